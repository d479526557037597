//! `place --running`: changes the members of the running groups until they match the deployment file.
//!
//! Each step is decided from what the group's primary reports, so the command may be killed at any point. Members that
//! the file no longer has are found through the others, or through the copies of earlier files.

use super::addresses::{Host, present};
use super::report::event;
use crate::args::Place;
use crate::deployment::{read, read_file};
use crate::exit::{Exit, OrUsage, Result, describe};
use anabranch::control::Control;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::replica::{ReplicaStatus, SLOTS, Slots};
use anabranch::deploy::{Deployment, DeploymentFile};
use anyhow::{Context, anyhow, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

/// The most groups that change at once. Each may be sending a snapshot.
const AT_ONCE: usize = 32;
/// A replica has caught up once it lags by fewer records.
const CAUGHT_UP: u64 = 5000;
const TIMEOUT: Duration = Duration::from_secs(2);
const DONE: &str = "matches the file";

type Located = (NodeIndex, SocketAddr);

pub(super) struct Groups<'a> {
    protocol: &'a dyn Protocol,
    file: &'a DeploymentFile,
    deployment: Deployment,
    wanted: BTreeMap<NodeIndex, SocketAddr>,
    /// The addresses in earlier files, oldest first.
    pub earlier: Vec<(NodeIndex, (Host, u16))>,
}

impl<'a> Groups<'a> {
    pub fn new(protocol: &'a dyn Protocol, file: &'a DeploymentFile) -> Result<Self> {
        let deployment = file.resolve(protocol).or_usage()?;
        let copies = super::copies(file.path()).map_while(|path| read_file(&path).ok());
        let earlier = copies.flat_map(|copy| present(&copy, &deployment)).collect();
        Ok(Groups { protocol, file, wanted: deployment.located(), deployment, earlier })
    }

    fn nodes(&self) -> BTreeSet<NodeIndex> {
        self.wanted.keys().filter(|node| node.slot().is_some()).map(|node| node.logical()).collect()
    }

    /// The nodes and the running members, at their latest addresses in earlier files.
    pub fn members(&self) -> Result<BTreeMap<NodeIndex, (Host, u16)>> {
        let mut members = BTreeMap::from_iter(self.earlier.iter().cloned());
        for node in self.nodes() {
            let (_, status) = self.find(node).context("the file was not changed")?;
            members.retain(|it, _| {
                it.logical() != node || it.slot().is_some_and(|it| status.present.contains(it))
            });
        }
        Ok(members)
    }

    /// Steps all groups until they are done, or none has advanced for `timeout`.
    pub fn converge(&self, args: &Place, timeout: Duration) -> Result {
        let (path, mut queue) = (self.file.path(), Vec::from_iter(self.nodes()));
        let (text, mut since, mut shown, mut last) =
            (read(path)?, Instant::now(), BTreeSet::new(), BTreeMap::new());
        while !queue.is_empty() {
            // Two commands with different files would undo each other's steps.
            ensure!(read(path)? == text, "{} has changed: run this command again", path.display());
            let window = queue.drain(..queue.len().min(AT_ONCE));
            let steps: Vec<_> = std::thread::scope(|scope| {
                let all = Vec::from_iter(window.map(|node| scope.spawn(move || (node, self.step(node)))));
                all.into_iter().map(|thread| thread.join().expect("it does not panic")).collect()
            });
            for (node, step) in steps {
                let is_ok = step.is_ok();
                let (subject, what) = step.map_or_else(
                    |error| (node, format!("waits: {}", describe(&error))),
                    |(it, what)| (it, what.into()),
                );
                let line = format!("{} {what}", self.deployment.node_name(subject));
                if what != DONE {
                    queue.insert(if is_ok { 0 } else { queue.len() }, node);
                }
                // Many groups wait for the same host, which is said once.
                if shown.insert((is_ok.then_some(subject), what)) {
                    event(args.format, if is_ok { "progress" } else { "waiting" }, &line);
                    since = if is_ok { Instant::now() } else { since };
                }
                last.insert(node, line);
            }
            let missing =
                String::from_iter(queue.iter().filter_map(|it| Some(format!("\n  {}", last.get(it)?))));
            let help = "help: fix that, then run this command again";
            ensure!(missing.is_empty() || since.elapsed() < timeout, "no progress{missing}\n  {help}");
            std::thread::sleep(Duration::from_millis(250));
        }
        event(args.format, "done", "done: give the file to all hosts and clients, and stop what it omits");
        Ok(Exit::Ok)
    }

    fn connect(&self, node: NodeIndex, address: SocketAddr) -> Result<(Control, ReplicaStatus)> {
        let mut deployment = self.deployment.clone();
        deployment.set_located(&self.wanted.clone().into_iter().chain([(node, address)]).collect());
        let mut control = Control::connect_within(self.protocol, &deployment, node, TIMEOUT)?;
        Ok(control.stats().map(|stats| (control, stats.replica.unwrap_or_default()))?)
    }

    /// The addresses in the file, and then in earlier ones, of the nodes and ports that `keep` accepts.
    fn known(&self, keep: impl Fn(NodeIndex, u16) -> bool + Copy) -> impl Iterator<Item = Located> {
        let resolve = |at: &(Host, u16)| format!("{}:{}", at.0.0, at.1).to_socket_addrs().ok()?.next();
        let earlier = self.earlier.iter().rev().filter(move |(node, at)| keep(*node, at.1));
        let wanted = self.wanted.clone().into_iter().filter(move |(node, at)| keep(*node, at.port()));
        wanted.chain(earlier.filter_map(move |(node, at)| Some((*node, resolve(at)?))))
    }

    /// The primary of a group, or else a healthy member.
    fn find(&self, node: NodeIndex) -> Result<(Control, ReplicaStatus)> {
        let mut queue = Vec::from_iter(self.known(|other, _| other.logical() == node));
        let (name, mut tried) = (self.deployment.node_name(node), BTreeSet::new());
        let mut found = Err(anyhow!("no healthy replica of {name} responds: see `anabranch status`"));
        while let Some(&(replica, address)) = queue.iter().find(|it| tried.insert(**it)) {
            match self.connect(replica, address) {
                Ok((control, status)) if status.is_primary => return Ok((control, status)),
                Ok((mut control, status)) if status.is_healthy => {
                    let all = control.directory()?.of_group(node);
                    queue.extend(all.iter().filter_map(|(it, entry)| Some((NodeIndex(it), entry.address?))));
                    queue.sort_by_key(|(replica, _)| replica.slot() != status.primary);
                    found = Ok((control, status));
                }
                _ => {}
            }
        }
        found
    }

    /// Makes at most one change to a group. An error means that it waits for the operator, or for a failover.
    fn step(&self, node: NodeIndex) -> Result<(NodeIndex, &'static str)> {
        let (mut control, status) = self.find(node)?;
        let ReplicaStatus { is_primary, primary, present, voting, live, .. } = status;
        ensure!(
            is_primary,
            "no primary responds yet; if that lasts, start a majority of the present replicas"
        );
        let slots = |test: &dyn Fn(u8) -> bool| Slots::from_iter((0..SLOTS).filter(|&slot| test(slot)));
        let address = |slot: u8| self.wanted.get(&node.replica(slot)).copied();
        let wanted = slots(&|slot| address(slot).is_some());
        // Of the members that follow a primary at the file's address. A host name may have had another address.
        let lags = BTreeMap::from_iter(live.iter().filter_map(|slot| {
            let (_, status) = self.connect(node.replica(slot), address(slot)?).ok()?;
            (status.is_healthy && status.primary.is_some()).then_some((slot, status.lag))
        }));
        let mut directory = control.directory()?.of_group(node);
        if directory.is_empty() && (present != wanted || voting != wanted || lags.len() < wanted.len()) {
            // The first change records the addresses of all members.
            let vacant = (0..SLOTS).rfind(|&slot| !present.contains(slot)).context("no slot is empty")?;
            directory = control.set_replica(vacant, None)?;
        }
        let is_there = |it| lags.contains_key(&it) || directory.address(node.replica(it).0) == address(it);
        let stays = slots(&|slot| wanted.contains(slot) && present.contains(slot) && is_there(slot));
        for slot in wanted.iter().filter(|&slot| !stays.contains(slot) || !voting.contains(slot)) {
            let (replica, at) = (node.replica(slot), self.wanted[&node.replica(slot)]);
            if TcpStream::connect_timeout(&at, TIMEOUT).is_err() {
                let mut all = self.deployment.processes(self.protocol).into_iter();
                let name = all.find(|it| it.nodes().contains(&replica)).context("it has no process")?.name;
                let command = format!("anabranch node {} {name}", self.file.path().display());
                return Err(anyhow!(
                    "nothing listens at {at}: run `{command}` with the new file, without `init`"
                ));
            } else if stays.contains(slot) && !live.contains(slot) {
                // Any node of a process can start a replica that the process's own file lacks.
                let mut all = [(replica, at)].into_iter().chain(self.known(|_, port| port == at.port()));
                let found = all.find_map(|it| (it.1 == at).then(|| self.connect(it.0, at).ok())?);
                found.with_context(|| format!("no node responds at {at}"))?.0.join(replica, &directory)?;
            }
        }
        if let Some(slot) = stays.iter().find(|&it| !voting.contains(it) || lags.get(&it) >= Some(&CAUGHT_UP))
        {
            return Ok((node.replica(slot), "is catching up"));
        } else if [stays, present, voting] == [wanted; 3] {
            return Ok((node, DONE));
        } else if let Some(slot) = voting.iter().find(|&slot| voting.len() > 3 && !present.contains(slot)) {
            return Ok((node.replica(slot), "is losing its vote"));
        } else if present.len() <= wanted.len()
            && let Some(slot) = wanted.iter().find(|&slot| !present.contains(slot) && !voting.contains(slot))
        {
            return Ok(control.set_replica(slot, address(slot)).map(|_| (node.replica(slot), "joins"))?);
        }
        // The least useful member leaves first. A group keeps three votes.
        let rank =
            |&it: &u8| (voting.contains(it), live.contains(it), !wanted.contains(it), primary == Some(it));
        let slot = present.iter().filter(|&slot| !stays.contains(slot)).min_by_key(rank);
        let help = "one of three replicas cannot move within its slot: write \"-\" there, and append it";
        let slot = slot.filter(|&slot| voting.len() > 3 || !voting.contains(slot)).context(help)?;
        // A removed replica stops at once, so the others must be a majority while it still has its vote.
        let others = slots(&|other| other != slot && present.contains(other) && live.contains(other));
        ensure!(voting.tolerance(others) >= 0, "a removal would leave no healthy majority: see `status`");
        if primary == Some(slot) {
            control.hand_over(lags.keys().cycle().nth(node.0 as usize % lags.len().max(1)).copied())?;
            return Ok((node.replica(slot), "hands over"));
        }
        Ok(control.set_replica(slot, None).map(|_| (node.replica(slot), "leaves"))?)
    }
}
