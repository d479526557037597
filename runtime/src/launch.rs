//! A process per node on this machine: the launcher's side, and the node process's.
//!
//! The launcher starts its own program again for each node, with arguments that lead to [`child`], and
//! talks to it over standard input and output:
//!
//! ```text
//! launcher → node   one line of JSON: everything about the node      (Spec)
//! node → launcher   listening 127.0.0.1:23456
//! launcher → node   peers 127.0.0.1:23456 127.0.0.1:23457 …          (when all addresses are known)
//! node → launcher   runs                                             (it has its folder)
//! node → launcher   ready
//! node → launcher   reset                                            (a new incarnation starts in the same process)
//! node → launcher   behind                                           (others have given it up)
//! node → launcher   failed no space is left on the disk …            (before it ends, if it has to)
//! ```
//!
//! So free ports are chosen without a race. Other lines are the program's own and mean nothing here. When standard
//! input ends, the node stops in good order: that is how it is stopped, and also what happens if the launcher dies.
//! The launcher kills nothing but its own children, and those only if they do not stop in time, or share the
//! fate of one that ended.
//!
//! [`Cluster`] starts and stops nodes when it is told to, for tests and measurements; [`Supervised`] keeps them
//! running.

mod child;
mod incarnations;
mod process;
mod spec;
mod supervised;
pub(crate) mod supervisor;

pub use child::{child, run_node};
pub use supervised::{Event, Supervised};
pub use supervisor::Restart;

use crate::deploy::Deployment;
use crate::start::{self, StartError};
use anabranch_core::node::{NodeIndex, Protocol, fate_of};
use process::{Process, Said, Stage};
use spec::Spec;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

/// How node processes are started.
pub struct LaunchOptions {
    /// The program; this one unless told otherwise.
    pub program: PathBuf,
    /// Arguments that make it call [`child`].
    pub args: Vec<OsString>,
    /// How long nodes may take to become ready, where somebody waits for it.
    pub patience: Duration,
}

impl LaunchOptions {
    /// This program again, with some arguments: the very file that runs, also if a newer one has taken its place since.
    pub fn this_program(args: &[&str]) -> std::io::Result<LaunchOptions> {
        let args = args.iter().map(OsString::from).collect();
        let own = PathBuf::from("/proc/self/exe");
        let program = if own.exists() { own } else { std::env::current_exe()? };
        Ok(LaunchOptions { program, args, patience: Duration::from_secs(30) })
    }
}

/// What a launch is at, for progress displays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The node's process listens.
    Listening {
        /// The node.
        node: String,
        /// Its address.
        address: SocketAddr,
        /// Its process.
        pid: u32,
    },
    /// The node has recovered and met all others.
    Ready {
        /// The node.
        node: String,
    },
}

/// How a node's process ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// The node.
    pub node: NodeIndex,
    /// Its name.
    pub name: String,
    /// Whether it ended in good order, as when it is told to.
    pub orderly: bool,
    /// In words.
    pub how: String,
}

/// A deployment whose nodes are processes of this machine, started by this one.
pub struct Cluster {
    protocol: Arc<dyn Protocol>,
    deployment: Deployment,
    options: LaunchOptions,
    nodes: Vec<Slot>,
    /// Where nodes listen, as far as that is known.
    addresses: Vec<Option<SocketAddr>>,
    /// Some of the nodes are started by others, perhaps on other hosts.
    apart: bool,
    heard: Receiver<Said>,
    /// For the next process.
    hears: Sender<Said>,
}

struct Slot {
    name: String,
    /// The first incarnation of the current process, and the number of further ones in that process.
    incarnation: u64,
    resets: u64,
    /// Whether one of them has come as far as to open its folder.
    has_run: bool,
    /// Whether the last one ends since others have given it up.
    given_up: bool,
    /// Whether it ends since the node was removed or moved.
    has_left: bool,
    process: Option<Process>,
    /// How the last one ended, until somebody asks.
    ended: Option<Ended>,
}

impl Cluster {
    /// Starts all nodes that do not join later and waits until they are ready. If one fails, the others are stopped again.
    pub fn launch(
        protocol: Arc<dyn Protocol>,
        deployment: Deployment,
        options: LaunchOptions,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Cluster, StartError> {
        let all = deployment.present_nodes();
        let mut cluster = Cluster::new(protocol, deployment, options, &all)?;
        for &node in &all {
            cluster.start(node);
        }
        cluster.wait(&all, Stage::Ready, progress)?;
        Ok(cluster)
    }

    /// A cluster of which nothing runs yet. Fails if none of the nodes could start.
    fn new(
        protocol: Arc<dyn Protocol>,
        deployment: Deployment,
        options: LaunchOptions,
        nodes: &[NodeIndex],
    ) -> Result<Cluster, StartError> {
        start::check(protocol.as_ref(), &deployment)?;
        // A certificate that cannot be used keeps its own node down. Only if all are such is there nothing to start.
        let unusable: Option<Vec<_>> =
            nodes.iter().map(|&node| start::security(&deployment, node).err()).collect();
        if let Some(error) = unusable.into_iter().flatten().next() {
            return Err(error);
        }
        let layout = deployment.layout();
        let seats = (0..layout.nodes()).map(|i| layout.seat(NodeIndex(i)).expect("a node of the layout"));
        // Nobody needs to know where a node is before it joins, or after it has left.
        let present = deployment.present_nodes();
        let given = |seat| {
            let address = start::address_of(&deployment, &layout, seat);
            let node = layout.index(seat);
            (address.port() != 0 || deployment.is_spare(node) || !present.contains(&node)).then_some(address)
        };
        let addresses = seats.clone().map(given).collect();
        let slot = |seat| Slot {
            name: deployment.seat_name(seat),
            incarnation: 0,
            resets: 0,
            has_run: false,
            given_up: false,
            has_left: false,
            process: None,
            ended: None,
        };
        let nodes = seats.map(slot).collect();
        let (hears, heard) = channel();
        Ok(Cluster { protocol, deployment, options, nodes, addresses, apart: false, heard, hears })
    }

    /// The deployment with all addresses, once all nodes have listened.
    pub fn deployment(&self) -> &Deployment {
        &self.deployment
    }

    /// A node's process, if it runs.
    pub fn pid(&self, node: NodeIndex) -> Option<u32> {
        self.nodes[node.0 as usize].process.as_ref().map(Process::pid)
    }

    /// Nodes that have ended since the last call.
    pub fn ended(&mut self) -> Vec<Ended> {
        self.hear(Duration::ZERO, &mut |_| {});
        self.take_ended()
    }

    fn take_ended(&mut self) -> Vec<Ended> {
        self.nodes.iter_mut().filter_map(|slot| slot.ended.take()).collect()
    }

    /// The nodes that share a node's fate, itself included.
    pub fn fate_of(&self, node: NodeIndex) -> Vec<NodeIndex> {
        fate_of(&self.protocol.role_infos(), &self.deployment.layout(), node)
    }

    /// Starts a node again that has ended, and with it all that share its fate: those that still run are killed
    /// first, and none starts before all have ended.
    pub fn restart(&mut self, node: NodeIndex) -> Result<(), StartError> {
        assert!(self.pid(node).is_none(), "{} runs", self.nodes[node.0 as usize].name);
        let group = self.fate_of(node);
        for &node in &group {
            self.kill(node);
        }
        for &node in &group {
            self.start(node);
        }
        self.wait(&group, Stage::Introduced, &mut |_| {})
    }

    /// Lets nodes that start from now on run another version of the program, beside those of this one.
    pub fn upgrade(&mut self, protocol: Arc<dyn Protocol>, options: LaunchOptions) {
        self.deployment.compatible.push(self.protocol.fingerprint());
        (self.protocol, self.options) = (protocol, options);
    }

    /// Waits until a node that was restarted, and those that were restarted with it, have met the others.
    pub fn wait_ready(&mut self, node: NodeIndex) -> Result<(), StartError> {
        self.wait(&self.fate_of(node), Stage::Ready, &mut |_| {})
    }

    /// Kills a node as `kill -9` does: for tests of what then happens.
    pub fn kill(&mut self, node: NodeIndex) {
        if let Some(mut process) = self.nodes[node.0 as usize].process.take() {
            process.kill();
            process.end();
        }
    }

    /// Stops all nodes in good order; those that do not end within the grace time are killed.
    pub fn stop(mut self, grace: Duration) -> Vec<Ended> {
        self.end(grace);
        let mut ended = self.take_ended();
        let left = self.nodes.drain(..).zip(0..).filter(|(slot, _)| slot.process.is_some());
        ended.extend(left.map(|(slot, node)| Ended {
            node: NodeIndex(node),
            name: slot.name,
            orderly: false,
            how: "was killed, but has not exited: check whether its disk hangs".into(),
        }));
        ended
    }

    fn end(&mut self, grace: Duration) {
        // All at once, so that each still finds the others while it drains.
        self.running().for_each(Process::stop);
        self.hear_ends(grace);
        // They are ours, and had their time.
        self.running().for_each(Process::kill);
        self.hear_ends(grace);
    }

    fn running(&mut self) -> impl Iterator<Item = &mut Process> {
        self.nodes.iter_mut().filter_map(|slot| slot.process.as_mut())
    }

    fn hear_ends(&mut self, patience: Duration) {
        let until = Instant::now() + patience;
        while self.running().next().is_some() && Instant::now() < until {
            self.hear(until.saturating_duration_since(Instant::now()), &mut |_| {});
        }
    }

    /// Starts a node's next incarnation. If that fails, the node has ended.
    fn start(&mut self, node: NodeIndex) {
        let number = node.0 as usize;
        let slot = &mut self.nodes[number];
        slot.incarnation += std::mem::take(&mut slot.resets);
        // The others may remember lives of this node that somebody else has started.
        slot.incarnation = slot.incarnation.max(if self.apart { child::clock_incarnation() } else { 0 }) + 1;
        let monitor = match self.apart {
            true => self.deployment.monitor_address(node),
            // All are on this host.
            false => self.deployment.monitor.map(|at| SocketAddr::new(at.ip(), at.port() + number as u16)),
        };
        let mut spec =
            Spec::new(self.protocol.as_ref(), &self.deployment, &slot.name, slot.incarnation, monitor);
        spec.has_run = slot.has_run;
        let spec = serde_json::to_string(&spec).expect("a spec is plain data");
        let mut command = Command::new(&self.options.program);
        // `ps` finds all of them by the name that this one was called by, and each by its own.
        let mut title = std::env::args_os().next().unwrap_or_default();
        title.push(format!(" [{}]", slot.name));
        command.args(&self.options.args).arg0(title);
        match Process::start(command, &spec, number, slot.incarnation, self.hears.clone()) {
            Ok(process) => (slot.process, slot.ended) = (Some(process), None),
            Err(error) => {
                let how = format!("cannot start {}: {error}", self.options.program.display());
                slot.ended = Some(Ended { node, name: slot.name.clone(), orderly: false, how });
            }
        }
    }

    /// Waits until nodes have got so far; fails if one of them ends.
    fn wait(
        &mut self,
        nodes: &[NodeIndex],
        stage: Stage,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(), StartError> {
        let until = Instant::now() + self.options.patience;
        loop {
            let mut late = Vec::new();
            for node in nodes {
                let slot = &mut self.nodes[node.0 as usize];
                match (&slot.process, slot.ended.take()) {
                    (Some(process), _) if process.stage >= stage => {}
                    (Some(_), _) => late.push(slot.name.clone()),
                    (None, ended) => {
                        let reason = ended.map_or("does not run".to_string(), |ended| ended.how);
                        return Err(StartError::Process { node: slot.name.clone(), reason });
                    }
                }
            }
            let rest = until.saturating_duration_since(Instant::now());
            match (late.is_empty(), rest.is_zero()) {
                (true, _) => return Ok(()),
                (false, true) => return Err(StartError::NotReady(late)),
                (false, false) => self.hear(rest, progress),
            }
        }
    }

    /// Waits until a node says something, and takes all that was said.
    fn hear(&mut self, patience: Duration, progress: &mut dyn FnMut(Progress)) {
        let mut next = self.heard.recv_timeout(patience).ok();
        while let Some(said) = next {
            self.take(said, progress);
            next = self.heard.try_recv().ok();
        }
    }

    fn take(&mut self, said: Said, progress: &mut dyn FnMut(Progress)) {
        let slot = &mut self.nodes[said.node];
        let current = slot.incarnation == said.incarnation;
        let Some(process) = slot.process.as_mut().filter(|_| current) else { return };
        let name = slot.name.clone();
        let Some(line) = said.line else {
            let (orderly, how) = slot.process.take().expect("seen above").end();
            slot.ended = Some(Ended { node: NodeIndex(said.node as u32), name, orderly, how });
            return;
        };
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("listening", address) if process.stage == Stage::Started => {
                let Ok(address) = address.parse() else { return };
                process.stage = Stage::Listens;
                self.addresses[said.node] = Some(address);
                progress(Progress::Listening { node: name, address, pid: process.pid() });
                self.introduce();
            }
            ("behind", "") => slot.given_up = true,
            ("reset", "") => slot.resets += 1,
            ("left", "") => slot.has_left = true,
            ("runs", "") => slot.has_run = true,
            ("ready", "") => {
                process.stage = Stage::Ready;
                progress(Progress::Ready { node: name });
            }
            ("failed", reason) => process.reason = Some(reason.to_string()),
            _ => {}
        }
    }

    /// Tells nodes that listen where the others are, if that is known of all.
    fn introduce(&mut self) {
        let Some(addresses) = self.addresses.iter().copied().collect::<Option<Vec<SocketAddr>>>() else {
            return;
        };
        if self.deployment.addresses().as_ref() != Some(&addresses) {
            self.deployment.set_addresses(&addresses);
        }
        let addresses: Vec<String> = addresses.iter().map(SocketAddr::to_string).collect();
        let line = format!("peers {}", addresses.join(" "));
        for process in self.running().filter(|process| process.stage == Stage::Listens) {
            process.stage = Stage::Introduced;
            // If it does not take it, it has ended, which its output tells.
            let _ = process.say(&line);
        }
    }
}

/// Nothing is left behind, also after a failure half-way.
impl Drop for Cluster {
    fn drop(&mut self) {
        self.end(Duration::from_secs(5));
    }
}
