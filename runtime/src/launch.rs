//! Runs nodes as processes on this machine: each in its own, or with `workers` those of a host together.
//! Contains both the supervisor's side and the node's.
//!
//! For each process, the supervisor starts its own program with arguments that lead to [`child()`]. The two communicate over
//! the node's standard input and output, which lets nodes pick free ports without a race:
//!
//! ```text
//! supervisor → node   one line of JSON: the node's configuration       (Spec)
//! node → supervisor   listening 127.0.0.1:23456 …                      (the address of each of its nodes)
//! supervisor → node   peers 127.0.0.1:23456 127.0.0.1:23457 …          (when all addresses are known)
//! node → supervisor   runs                                             (it has opened its data directory)
//! node → supervisor   ready 3                                          (with the node's number)
//! node → supervisor   down 3 1 the program broke …                     (with `workers`: it restarts the node in 1 s)
//! supervisor → node   slow 20                                          (only in measurements)
//! node → supervisor   reset                                            (a new incarnation starts in the same process)
//! node → supervisor   behind                                           (its peers have evicted it)
//! node → supervisor   left                                             (it was removed or moved)
//! node → supervisor   failed no space is left on the disk …            (before it exits with an error)
//! ```
//!
//! The supervisor ignores all other lines. A node stops gracefully when its standard input closes, which happens when
//! the supervisor stops it or dies. The supervisor kills only its own children, and only if they do not stop in time or
//! share fate with a node that exited.
//!
//! [`Cluster`] starts and stops nodes on request, for tests and measurements. [`Supervised`] keeps them running.

mod child;
mod nodes;
mod process;
mod spec;
mod supervised;
pub(crate) mod supervisor;

pub use child::{child, run_node};
pub use supervised::{Event, Supervised};
pub use supervisor::Restart;

use crate::deploy::{Deployment, NodeProcess};
use crate::start::{self, StartError};
use anabranch_core::node::{NodeIndex, Protocol};
use process::{OutputLine, Process, Stage};
use spec::Spec;
use std::collections::{BTreeMap, BTreeSet};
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
    /// The executable to run, usually the current one.
    pub program: PathBuf,
    /// Arguments that make it call [`child()`].
    pub args: Vec<OsString>,
    /// The timeout for methods that wait for nodes to become ready.
    pub timeout: Duration,
}

impl LaunchOptions {
    /// Options that start the current executable with `args`. Uses the running file, even if a newer one has replaced
    /// it on disk.
    pub fn this_program(args: &[&str]) -> std::io::Result<LaunchOptions> {
        let args = args.iter().map(OsString::from).collect();
        let own = PathBuf::from("/proc/self/exe");
        let program = if own.exists() { own } else { std::env::current_exe()? };
        Ok(LaunchOptions { program, args, timeout: Duration::from_secs(30) })
    }
}

/// A step of a launch, for progress displays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The node's process is listening.
    Listening {
        /// The node's name.
        node: String,
        /// Its address.
        address: SocketAddr,
        /// Its process id.
        pid: u32,
    },
    /// The node has recovered, and has connected to all its peers.
    Ready {
        /// The node's name.
        node: String,
    },
    /// With `workers`: the node has exited or cannot start, and its process goes on.
    Down {
        /// The node's name.
        node: String,
        /// The reason, for people.
        how: String,
        /// When the process starts the node again.
        after: Duration,
    },
}

/// How a node's process exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// Its first node.
    pub node: NodeIndex,
    /// The name of that node, or with `workers` of the host.
    pub name: String,
    /// All its nodes.
    pub nodes: Vec<NodeIndex>,
    /// Whether it exited gracefully, as it does on request.
    pub orderly: bool,
    /// A description of the exit, for people.
    pub how: String,
}

/// A deployment whose nodes are processes of this machine, started by this one.
pub struct Cluster {
    protocol: Arc<dyn Protocol>,
    deployment: Deployment,
    options: LaunchOptions,
    processes: Vec<Slot>,
    /// By node: the index of its process.
    process_of: BTreeMap<NodeIndex, usize>,
    /// The nodes' addresses, where known.
    addresses: BTreeMap<NodeIndex, Option<SocketAddr>>,
    /// Whether some nodes are started by other supervisors, perhaps on other hosts.
    apart: bool,
    heard: Receiver<OutputLine>,
    /// Cloned for each new process.
    hears: Sender<OutputLine>,
}

struct Slot {
    plan: NodeProcess,
    nodes: Vec<NodeIndex>,
    /// The nodes that are ready, or have been reported as down, with the reason.
    reported: BTreeMap<NodeIndex, Result<(), String>>,
    /// The first incarnation of the current process, and the number of further ones in that process.
    incarnation: u64,
    resets: u64,
    /// Whether any incarnation has opened the node's data directory.
    has_run: bool,
    /// Whether the last incarnation exits because its peers evicted it.
    given_up: bool,
    /// Whether it exits because the node was removed or moved.
    has_left: bool,
    process: Option<Process>,
    /// How the last process exited, until the caller takes it.
    ended: Option<Ended>,
}

impl Slot {
    fn exit(&self, orderly: bool, how: String) -> Ended {
        Ended { node: self.nodes[0], name: self.plan.name.clone(), nodes: self.nodes.clone(), orderly, how }
    }
}

impl Cluster {
    /// Starts all nodes that are members, and waits until they are ready. If one fails, the others are stopped.
    pub fn launch(
        protocol: Arc<dyn Protocol>,
        deployment: Deployment,
        options: LaunchOptions,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Cluster, StartError> {
        let all = deployment.present_nodes();
        let mut cluster = Cluster::new(protocol, deployment, options, &all)?;
        crate::data_dir::found_new_roles(&*cluster.protocol, &cluster.deployment);
        cluster.first_nodes(&all).into_iter().for_each(|node| cluster.start(node));
        cluster.wait(&all, true, progress)?;
        Ok(cluster)
    }

    /// Creates a cluster without starting any node. Fails if none of `nodes` could start.
    fn new(
        protocol: Arc<dyn Protocol>,
        deployment: Deployment,
        options: LaunchOptions,
        nodes: &[NodeIndex],
    ) -> Result<Cluster, StartError> {
        start::check(protocol.as_ref(), &deployment)?;
        let deployment = Deployment { secret: deployment.create_secret()?, ..deployment };
        // Each node takes two pipes, and a measurement adds connections to it.
        start::raise_file_limit();
        // An unusable certificate keeps only its own node down. Fail only if every node's is unusable.
        let unusable: Option<Vec<_>> =
            nodes.iter().map(|&node| start::security(&deployment, node).err()).collect();
        if let Some(error) = unusable.into_iter().flatten().next() {
            return Err(error);
        }
        let present = BTreeSet::from_iter(deployment.present_nodes());
        let given = BTreeMap::from_iter(deployment.nodes().into_iter().zip(deployment.given_addresses()));
        let (mut processes, mut process_of, mut addresses) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        for plan in deployment.processes(protocol.as_ref()) {
            let nodes = plan.nodes();
            // The address of an empty member slot need not be known, unless it shares a process with a member.
            let is_member = |node: &NodeIndex| present.contains(node) && !deployment.is_spare(*node);
            let is_needed = nodes.iter().any(is_member);
            for &node in &nodes {
                process_of.insert(node, processes.len());
                addresses
                    .insert(node, Some(given[&node]).filter(|address| address.port() != 0 || !is_needed));
            }
            processes.push(Slot {
                plan,
                nodes,
                reported: BTreeMap::new(),
                incarnation: 0,
                resets: 0,
                has_run: false,
                given_up: false,
                has_left: false,
                process: None,
                ended: None,
            });
        }
        let (hears, heard) = channel();
        Ok(Cluster {
            protocol,
            deployment,
            options,
            processes,
            process_of,
            addresses,
            apart: false,
            heard,
            hears,
        })
    }

    /// The deployment, which has all addresses once every node is listening.
    pub fn deployment(&self) -> &Deployment {
        &self.deployment
    }

    /// A node's process id, if the node is running.
    pub fn pid(&self, node: NodeIndex) -> Option<u32> {
        self.processes[self.process_of[&node]].process.as_ref().map(Process::pid)
    }

    /// The nodes that have exited since the last call.
    pub fn ended(&mut self) -> Vec<Ended> {
        self.hear(Duration::ZERO, &mut |_| {});
        self.take_ended()
    }

    fn take_ended(&mut self) -> Vec<Ended> {
        self.processes.iter_mut().filter_map(|slot| slot.ended.take()).collect()
    }

    /// The nodes that share a node's fate, itself included.
    pub fn fate_of(&self, node: NodeIndex) -> Vec<NodeIndex> {
        crate::replicas::restarted_with(&*self.protocol, &self.deployment, node)
    }

    fn slot(&mut self, node: NodeIndex) -> &mut Slot {
        &mut self.processes[self.process_of[&node]]
    }

    /// The first node of each process that has one of `nodes`. It stands for that process.
    fn first_nodes(&self, nodes: &[NodeIndex]) -> BTreeSet<NodeIndex> {
        nodes.iter().map(|node| self.processes[self.process_of[node]].nodes[0]).collect()
    }

    /// The processes that are restarted together with that of `node`. A host's process resets its own nodes.
    fn restart_group(&self, node: NodeIndex) -> Vec<NodeIndex> {
        match self.deployment.workers {
            Some(_) => Vec::from_iter(self.first_nodes(&[node])),
            None => self.fate_of(node),
        }
    }

    /// Restarts a node that has exited, with all nodes that share its fate. Those still running are killed first, and
    /// none starts until all have exited. With `workers`, this restarts the node's process.
    pub fn restart(&mut self, node: NodeIndex) -> Result<(), StartError> {
        assert!(self.pid(node).is_none(), "{} runs", self.deployment.node_name(node));
        let group = self.restart_group(node);
        for &node in &group {
            self.kill(node);
        }
        for &node in &group {
            self.start(node);
        }
        self.wait(&group, false, &mut |_| {})
    }

    /// Makes nodes that start from now on run another version of the program, compatible with the current one.
    pub fn upgrade(&mut self, protocol: Arc<dyn Protocol>, options: LaunchOptions) {
        self.deployment.compatible.push(self.protocol.fingerprint);
        (self.protocol, self.options) = (protocol, options);
    }

    /// Waits until a restarted node, and the nodes restarted with it, have connected to their peers.
    pub fn wait_ready(&mut self, node: NodeIndex) -> Result<(), StartError> {
        let (mut nodes, present) = (self.fate_of(node), self.deployment.present_nodes());
        nodes.extend(self.slot(node).nodes.iter().filter(|&other| *other != node && present.contains(other)));
        self.wait(&nodes, true, &mut |_| {})
    }

    /// Makes the running nodes and their clocks `factor` times slower than normal, so that in a measurement each
    /// behaves as if it had a machine of its own. Their clients must be [slowed](crate::client::LoadClient::slow_down)
    /// too.
    pub fn slow_down(&mut self, factor: u32) {
        // If the write fails, the process has exited, and the end of its output reports that.
        self.running().for_each(|process| _ = process.send_line(&format!("slow {factor}")));
    }

    /// Kills a node's process as `kill -9` does, for fault tests.
    pub fn kill(&mut self, node: NodeIndex) {
        if let Some(mut process) = self.slot(node).process.take() {
            process.kill();
            process.end();
        }
    }

    /// Stops all nodes gracefully, and kills those that have not exited after `grace`.
    pub fn stop(mut self, grace: Duration) -> Vec<Ended> {
        self.end(grace);
        let mut ended = self.take_ended();
        let left = self.processes.drain(..).filter(|slot| slot.process.is_some());
        let how = "was killed, but has not exited: check whether its disk hangs";
        ended.extend(left.map(|slot| slot.exit(false, how.into())));
        ended
    }

    fn end(&mut self, grace: Duration) {
        // Stop all nodes at once, so that each can still reach its peers while it drains.
        self.running().for_each(Process::stop);
        self.hear_ends(grace);
        // The grace period is over.
        self.running().for_each(Process::kill);
        self.hear_ends(grace);
    }

    fn running(&mut self) -> impl Iterator<Item = &mut Process> {
        self.processes.iter_mut().filter_map(|slot| slot.process.as_mut())
    }

    fn hear_ends(&mut self, timeout: Duration) {
        let until = Instant::now() + timeout;
        while self.running().next().is_some() && Instant::now() < until {
            self.hear(until.saturating_duration_since(Instant::now()), &mut |_| {});
        }
    }

    /// Starts a node's process. A failure to start is recorded as an exit.
    fn start(&mut self, node: NodeIndex) {
        let number = self.process_of[&node];
        let slot = &mut self.processes[number];
        slot.reported.clear();
        slot.incarnation += std::mem::take(&mut slot.resets);
        // Peers may remember incarnations of this node that another supervisor started.
        slot.incarnation = slot.incarnation.max(if self.apart { child::clock_incarnation() } else { 0 }) + 1;
        let monitor = match self.apart {
            true => self.deployment.monitor_address(node),
            // All nodes are on this host.
            false => self.deployment.monitor.map(|at| SocketAddr::new(at.ip(), at.port() + number as u16)),
        };
        let mut spec =
            Spec::new(self.protocol.as_ref(), &self.deployment, slot.plan.clone(), slot.incarnation, monitor);
        spec.has_run = slot.has_run;
        let spec = serde_json::to_string(&spec).expect("a spec is plain data");
        let mut command = Command::new(&self.options.program);
        // In `ps`, each node shows the supervisor's program name and its own name.
        let mut title = std::env::args_os().next().unwrap_or_default();
        title.push(format!(" [{}]", slot.plan.name));
        command.args(&self.options.args).arg0(title);
        match Process::start(command, &spec, number, slot.incarnation, self.hears.clone()) {
            Ok(process) => (slot.process, slot.ended) = (Some(process), None),
            Err(error) => {
                let how = format!("cannot start {}: {error}", self.options.program.display());
                slot.ended = Some(slot.exit(false, how));
            }
        }
    }

    /// Waits until `nodes` know their peers' addresses, or with `until_ready` are ready. Fails if one of them exits.
    fn wait(
        &mut self,
        nodes: &[NodeIndex],
        until_ready: bool,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(), StartError> {
        let until = Instant::now() + self.options.timeout;
        loop {
            let mut late = Vec::new();
            for node in nodes {
                let (name, slot) = (self.deployment.node_name(*node), self.slot(*node));
                match (&slot.process, slot.reported.get(node).filter(|_| until_ready)) {
                    (Some(_), Some(Ok(()))) => {}
                    (Some(_), Some(Err(reason))) => {
                        return Err(StartError::Process { node: name, reason: reason.clone() });
                    }
                    (Some(process), None) if !until_ready && process.stage == Stage::Introduced => {}
                    (Some(_), None) => late.push(name),
                    (None, _) => {
                        let reason = slot.ended.take().map_or("does not run".to_string(), |ended| ended.how);
                        return Err(StartError::Process { node: name, reason });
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

    /// Waits up to `timeout` for a line from any node, then handles all pending lines.
    fn hear(&mut self, timeout: Duration, progress: &mut dyn FnMut(Progress)) {
        let mut next = self.heard.recv_timeout(timeout).ok();
        while let Some(output) = next {
            self.take(output, progress);
            next = self.heard.try_recv().ok();
        }
    }

    fn take(&mut self, output: OutputLine, progress: &mut dyn FnMut(Progress)) {
        let slot = &mut self.processes[output.process];
        let current = slot.incarnation == output.incarnation;
        let Some(process) = slot.process.as_mut().filter(|_| current) else { return };
        let Some(line) = output.line else {
            let (orderly, how) = slot.process.take().expect("seen above").end();
            slot.ended = Some(slot.exit(orderly, how));
            return;
        };
        let own_node =
            |number: &str| number.parse().ok().map(NodeIndex).filter(|node| slot.nodes.contains(node));
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("listening", addresses) if process.stage == Stage::Started => {
                let Ok(addresses) = addresses.split(' ').map(str::parse).collect::<Result<Vec<_>, _>>()
                else {
                    return;
                };
                process.stage = Stage::Listening;
                for (&node, address) in slot.nodes.iter().zip(addresses) {
                    self.addresses.insert(node, Some(address));
                    progress(Progress::Listening {
                        node: self.deployment.node_name(node),
                        address,
                        pid: process.pid(),
                    });
                }
                self.introduce();
            }
            ("behind", "") => slot.given_up = true,
            ("reset", "") => slot.resets += 1,
            ("left", "") => slot.has_left = true,
            ("runs", "") => slot.has_run = true,
            ("ready", number) if let Some(node) = own_node(number) => {
                if slot.reported.insert(node, Ok(())) != Some(Ok(())) {
                    progress(Progress::Ready { node: self.deployment.node_name(node) });
                }
            }
            ("down", rest)
                if let [number, seconds, how] = Vec::from_iter(rest.splitn(3, ' '))[..]
                    && let (Some(node), Ok(seconds)) = (own_node(number), seconds.parse()) =>
            {
                slot.reported.insert(node, Err(how.into()));
                let (node, after) = (self.deployment.node_name(node), Duration::from_secs(seconds));
                progress(Progress::Down { node, how: how.into(), after });
            }
            ("failed", reason) => process.reason = Some(reason.to_string()),
            _ => {}
        }
    }

    /// Sends all addresses to the listening nodes, once every address is known.
    fn introduce(&mut self) {
        let known = (!self.addresses.values().any(Option::is_none)).then(|| self.deployment.nodes());
        let Some(nodes) = known else { return };
        let addresses = Vec::from_iter(nodes.iter().filter_map(|node| self.addresses[node]));
        if self.deployment.addresses().as_ref() != Some(&addresses) {
            self.deployment.set_addresses(&addresses);
        }
        let addresses: Vec<String> = addresses.iter().map(SocketAddr::to_string).collect();
        let line = format!("peers {}", addresses.join(" "));
        for process in self.running().filter(|process| process.stage == Stage::Listening) {
            process.stage = Stage::Introduced;
            // If the write fails, the process has exited, and the end of its output reports that.
            let _ = process.send_line(&line);
        }
    }
}

/// Stops all processes, even after a partly failed launch.
impl Drop for Cluster {
    fn drop(&mut self) {
        self.end(Duration::from_secs(5));
    }
}
