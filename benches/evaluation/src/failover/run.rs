//! Measures how long clients of MultiPaxos wait when a node fails. The nodes are local processes.

use anabranch::client::{CallError, LoadClient, LoadOptions};
use anabranch::control::Control;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::launch::{Cluster, LaunchOptions};
use anabranch_measure::deployed::NODE;
use anabranch_measure::{Shape, Workload};
use anabranch_multi_paxos::{multi_paxos, multi_paxos_scaled::multi_paxos_scaled};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::io::{Error, Result};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

const PROPOSERS: u32 = 2;

/// MultiPaxos, or its compartmentalized form.
pub fn protocol(is_scaled: bool) -> Arc<dyn Protocol> {
    if is_scaled { Arc::new(multi_paxos_scaled::protocol()) } else { Arc::new(multi_paxos::protocol()) }
}

/// What happens to the node.
#[derive(Clone, Copy, PartialEq)]
pub enum Fault {
    /// Its process is killed.
    Kill,
    /// Its process is paused.
    Stop,
    /// Its file system is frozen, which requires root.
    Hang,
}

/// The figures of one fault.
pub struct Round {
    /// The node's name.
    pub node: String,
    /// Responses per second before the fault.
    pub before: usize,
    /// Responses per second from one second after the fault on.
    pub after: usize,
    /// The longest time without a response.
    pub silent_ms: u64,
    /// The time until throughput was back at 80%.
    pub recovered_ms: u64,
    /// The number of ballots that were started.
    pub elections: i128,
}

/// A file system that is mounted at a node's data directory until this value is dropped.
struct Disk(PathBuf);

impl Disk {
    fn mount(folder: PathBuf) -> Result<Disk> {
        let disk = Disk(folder);
        disk.sh(
            r#"mkdir -p "$0"; truncate -s 2G "$0.img"; mkfs.ext4 -q "$0.img"; mount -o loop "$0.img" "$0""#,
        )?;
        Ok(disk)
    }

    /// Runs a script in which `$0` is the data directory.
    fn sh(&self, script: &str) -> Result<()> {
        let output = Command::new("sh").args(["-ec", script]).arg(&self.0).output()?;
        let failed = || format!("`{script}` failed: {}", String::from_utf8_lossy(&output.stderr));
        output.status.success().then_some(()).ok_or_else(|| Error::other(failed()))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = self.sh(r#"fsfreeze -u "$0" || true; umount -l "$0""#);
    }
}

/// A durable deployment under closed-loop load.
pub struct Run {
    /// Dropped before `cluster`, because a process that waits for a frozen disk cannot be killed.
    disks: Vec<Disk>,
    cluster: Cluster,
    protocol: Arc<dyn Protocol>,
    client: LoadClient,
    workload: Workload,
    clients: usize,
    node: String,
    fault: Fault,
    ballot: i128,
    /// The number of requests so far.
    pub next: u64,
    /// The number of requests without a response.
    pub failed: usize,
}

/// The milliseconds until `rate` is sustained for half a second, or the length of the run if it never is.
fn recovered(times: &[u64], rate: f64, length: Duration) -> u64 {
    let end = length.as_millis() as u64;
    let reached = |from: &u64| {
        let within = times.partition_point(|t| *t < from + 500) - times.partition_point(|t| t < from);
        within as f64 >= rate / 2.0
    };
    (0..end.saturating_sub(500)).step_by(20).find(reached).unwrap_or(end)
}

impl Run {
    /// Starts the nodes in `folder`. `node` is a node's name, `leader`, `proxy` (of the leader, in `multi_paxos_scaled`
    /// with two partitions), or `none`.
    pub fn start(folder: &Path, node: &str, fault: Fault, clients: usize) -> Result<Run> {
        let protocol = protocol(node == "proxy");
        let mut deployment = Deployment::local(protocol.as_ref(), &[PROPOSERS, 3, 3]).durable_in(folder);
        if node == "proxy" {
            deployment = deployment.with_partitions("proxy", 2).with_partitions("acceptor", 2);
        }
        let mount = |node| Disk::mount(folder.join(deployment.node_name(NodeIndex(node))));
        let nodes = (0..deployment.layout().nodes()).filter(|_| fault == Fault::Hang);
        let disks = nodes.map(mount).collect::<Result<_>>()?;
        let options = LaunchOptions::this_program(&[NODE])?;
        let cluster =
            Cluster::launch(protocol.clone(), deployment, options, &mut |_| {}).map_err(Error::other)?;
        let client = LoadClient::connect(protocol.as_ref(), cluster.deployment(), LoadOptions::default());
        let workload =
            Workload::new(protocol.as_ref(), &cluster.deployment().layout(), &[], &Shape::default());
        let (client, workload) = (client.map_err(Error::other)?, workload.map_err(Error::other)?);
        let node = node.to_owned();
        let mut run = Run {
            disks,
            cluster,
            protocol,
            client,
            workload,
            clients,
            node,
            fault,
            ballot: 0,
            next: 0,
            failed: 0,
        };
        run.load(Duration::from_secs(1))?;
        run.ballot = run.ballot()?;
        Ok(run)
    }

    /// Injects the fault for `length`, which must exceed a second, and lets the node recover.
    pub fn round(&mut self, length: Duration) -> Result<Round> {
        let victim = self.find(&self.node.clone())?;
        let before = self.load(Duration::from_secs(1))?.len();
        let start = Instant::now();
        if let Some(victim) = victim {
            self.disturb(victim, self.fault)?;
        }
        let answers = self.load(length)?;
        if let Some(victim) = victim {
            self.restore(victim, self.fault)?;
        }
        let times =
            Vec::from_iter(answers.iter().map(|t| t.saturating_duration_since(start).as_millis() as u64));
        let marks = [&[0], &times[..], &[length.as_millis() as u64]].concat();
        let after =
            (times.iter().filter(|t| **t >= 1000).count() as f64 / (length.as_secs_f64() - 1.0)) as usize;
        let ballot = self.ballot()?;
        let elections = ballot - std::mem::replace(&mut self.ballot, ballot);
        if self.node == "leader" && self.fault != Fault::Hang && elections == 0 && after > 0 {
            return Err(Error::other("clients are answered, and no election was seen: the count is wrong"));
        }
        Ok(Round {
            node: victim.map_or("none".into(), |victim| self.cluster.deployment().node_name(victim)),
            before,
            after,
            silent_ms: marks.windows(2).map(|two| two[1].saturating_sub(two[0])).max().expect("two marks"),
            recovered_ms: recovered(&times, before as f64 * 0.8, length),
            elections,
        })
    }

    /// Runs closed-loop load for `length`, and returns the times of the responses.
    fn load(&mut self, length: Duration) -> Result<Vec<Instant>> {
        let (until, mut answers, mut done) = (Instant::now() + length, Vec::new(), Vec::new());
        while Instant::now() < until {
            while self.client.open() < self.clients && !self.client.is_backlogged() {
                let request = self.workload.nth(self.next);
                self.client.submit(request.tag, &request.args, request.route, self.next);
                self.next += 1;
            }
            self.client.poll(until.saturating_duration_since(Instant::now()), &mut done)?;
            for completion in done.drain(..) {
                match completion.outcome {
                    Ok(_) | Err(CallError::Refused(_)) => answers.push(Instant::now()),
                    Err(_) => self.failed += 1,
                }
            }
        }
        Ok(answers)
    }

    fn rows(&self, node: u32, table: &str) -> Result<Vec<Value>> {
        let mut control =
            Control::connect(self.protocol.as_ref(), self.cluster.deployment(), NodeIndex(node))
                .map_err(Error::other)?;
        control.rows(table).map_err(Error::other)
    }

    /// Finds a node by name. `leader` means the current leader, and `proxy` one of its proxies.
    fn find(&mut self, name: &str) -> Result<Option<NodeIndex>> {
        if name == "none" {
            return Ok(None);
        }
        if name == "proxy" {
            let leader = self.find("leader")?.map_or(0, |leader| leader.0);
            return self.find(&format!("proxy.{leader}.0"));
        }
        loop {
            for node in 0..self.cluster.deployment().layout().nodes() {
                let found = match name {
                    "leader" => node < PROPOSERS && !self.rows(node, "leading")?.is_empty(),
                    _ => self.cluster.deployment().node_name(NodeIndex(node)) == name,
                };
                if found {
                    return Ok(Some(NodeIndex(node)));
                }
            }
            if name != "leader" {
                return Err(Error::other(format!("there is no node `{name}`")));
            }
            self.load(Duration::from_millis(100))?;
        }
    }

    /// The highest ballot round that any running proposer has seen.
    fn ballot(&self) -> Result<i128> {
        let known = (0..PROPOSERS).filter_map(|node| self.rows(node, "top").ok());
        known
            .flatten()
            .filter_map(|row| round(&row))
            .max()
            .ok_or_else(|| Error::other("no proposer tells its ballot"))
    }

    fn disturb(&mut self, victim: NodeIndex, fault: Fault) -> Result<()> {
        match fault {
            Fault::Kill => self.cluster.kill(victim),
            Fault::Stop => self.signal(victim, Signal::SIGSTOP)?,
            Fault::Hang => self.disks[victim.0 as usize].sh(r#"fsfreeze -f "$0""#)?,
        }
        Ok(())
    }

    fn restore(&mut self, victim: NodeIndex, fault: Fault) -> Result<()> {
        match fault {
            Fault::Kill => {
                self.cluster.restart(victim).map_err(Error::other)?;
                self.cluster.wait_ready(victim).map_err(Error::other)?;
            }
            Fault::Stop => self.signal(victim, Signal::SIGCONT)?,
            Fault::Hang => self.disks[victim.0 as usize].sh(r#"fsfreeze -u "$0""#)?,
        }
        self.load(Duration::from_secs(1)).map(drop)
    }

    fn signal(&self, victim: NodeIndex, signal: Signal) -> Result<()> {
        let pid = self.cluster.pid(victim).ok_or_else(|| Error::other("the node has ended"))?;
        Ok(kill(Pid::from_raw(pid as i32), signal)?)
    }
}

/// The round of the ballot in a row of `top`.
fn round(row: &Value) -> Option<i128> {
    let Value::Tuple(columns) = row else { return None };
    let [Value::Tuple(ballot)] = &columns[..] else { return None };
    let [_members, Value::Int(round), _whose, _majority] = &ballot[..] else { return None };
    Some(*round)
}
