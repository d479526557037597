//! Runs each node as a process on this machine. Contains both the supervisor's side and the node's.
//!
//! For each node, the supervisor starts its own program with arguments that lead to [`child()`]. The two communicate over
//! the node's standard input and output, which lets nodes pick free ports without a race:
//!
//! ```text
//! supervisor → node   one line of JSON: the node's configuration       (Spec)
//! node → supervisor   listening 127.0.0.1:23456
//! supervisor → node   peers 127.0.0.1:23456 127.0.0.1:23457 …          (when all addresses are known)
//! node → supervisor   runs                                             (it has opened its data directory)
//! node → supervisor   ready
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
use process::{OutputLine, Process, Stage};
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
}

/// How a node's process exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// The node.
    pub node: NodeIndex,
    /// Its name.
    pub name: String,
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
    nodes: Vec<Slot>,
    /// The nodes' addresses, where known.
    addresses: Vec<Option<SocketAddr>>,
    /// Whether some nodes are started by other supervisors, perhaps on other hosts.
    apart: bool,
    heard: Receiver<OutputLine>,
    /// Cloned for each new process.
    hears: Sender<OutputLine>,
}

struct Slot {
    name: String,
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
        for &node in &all {
            cluster.start(node);
        }
        cluster.wait(&all, Stage::Ready, progress)?;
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
        let layout = deployment.layout();
        let positions =
            (0..layout.nodes()).map(|i| layout.position(NodeIndex(i)).expect("a node of the layout"));
        // The address of an empty member slot need not be known.
        let present = deployment.present_nodes();
        let given = |position| {
            let address = start::address_of(&deployment, &layout, position);
            let node = layout.index(position);
            (address.port() != 0 || deployment.is_spare(node) || !present.contains(&node)).then_some(address)
        };
        let addresses = positions.clone().map(given).collect();
        let slot = |position| Slot {
            name: deployment.node_name(position),
            incarnation: 0,
            resets: 0,
            has_run: false,
            given_up: false,
            has_left: false,
            process: None,
            ended: None,
        };
        let nodes = positions.map(slot).collect();
        let (hears, heard) = channel();
        Ok(Cluster { protocol, deployment, options, nodes, addresses, apart: false, heard, hears })
    }

    /// The deployment, which has all addresses once every node is listening.
    pub fn deployment(&self) -> &Deployment {
        &self.deployment
    }

    /// A node's process id, if the node is running.
    pub fn pid(&self, node: NodeIndex) -> Option<u32> {
        self.nodes[node.0 as usize].process.as_ref().map(Process::pid)
    }

    /// The nodes that have exited since the last call.
    pub fn ended(&mut self) -> Vec<Ended> {
        self.hear(Duration::ZERO, &mut |_| {});
        self.take_ended()
    }

    fn take_ended(&mut self) -> Vec<Ended> {
        self.nodes.iter_mut().filter_map(|slot| slot.ended.take()).collect()
    }

    /// The nodes that share a node's fate, itself included.
    pub fn fate_of(&self, node: NodeIndex) -> Vec<NodeIndex> {
        fate_of(self.protocol.role_infos, &self.deployment.layout(), node)
    }

    /// Restarts a node that has exited, with all nodes that share its fate. Those still running are killed first, and
    /// none starts until all have exited.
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

    /// Makes nodes that start from now on run another version of the program, compatible with the current one.
    pub fn upgrade(&mut self, protocol: Arc<dyn Protocol>, options: LaunchOptions) {
        self.deployment.compatible.push(self.protocol.fingerprint);
        (self.protocol, self.options) = (protocol, options);
    }

    /// Waits until a restarted node, and the nodes restarted with it, have connected to their peers.
    pub fn wait_ready(&mut self, node: NodeIndex) -> Result<(), StartError> {
        self.wait(&self.fate_of(node), Stage::Ready, &mut |_| {})
    }

    /// Makes the running nodes and their clocks `factor` times slower than normal, so that in a measurement each
    /// behaves as if it had a machine of its own. Their clients must be [slowed](crate::client::LoadClient::slow_down)
    /// too.
    pub fn slow_down(&mut self, factor: u32) {
        // If the write fails, the process has exited, and the end of its output reports that.
        self.running().for_each(|process| _ = process.send_line(&format!("slow {factor}")));
    }

    /// Kills a node as `kill -9` does, for fault tests.
    pub fn kill(&mut self, node: NodeIndex) {
        if let Some(mut process) = self.nodes[node.0 as usize].process.take() {
            process.kill();
            process.end();
        }
    }

    /// Stops all nodes gracefully, and kills those that have not exited after `grace`.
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
        // Stop all nodes at once, so that each can still reach its peers while it drains.
        self.running().for_each(Process::stop);
        self.hear_ends(grace);
        // The grace period is over.
        self.running().for_each(Process::kill);
        self.hear_ends(grace);
    }

    fn running(&mut self) -> impl Iterator<Item = &mut Process> {
        self.nodes.iter_mut().filter_map(|slot| slot.process.as_mut())
    }

    fn hear_ends(&mut self, timeout: Duration) {
        let until = Instant::now() + timeout;
        while self.running().next().is_some() && Instant::now() < until {
            self.hear(until.saturating_duration_since(Instant::now()), &mut |_| {});
        }
    }

    /// Starts a node's next incarnation. A failure to start is recorded as an exit.
    fn start(&mut self, node: NodeIndex) {
        let number = node.0 as usize;
        let slot = &mut self.nodes[number];
        slot.incarnation += std::mem::take(&mut slot.resets);
        // Peers may remember incarnations of this node that another supervisor started.
        slot.incarnation = slot.incarnation.max(if self.apart { child::clock_incarnation() } else { 0 }) + 1;
        let monitor = match self.apart {
            true => self.deployment.monitor_address(node),
            // All nodes are on this host.
            false => self.deployment.monitor.map(|at| SocketAddr::new(at.ip(), at.port() + number as u16)),
        };
        let mut spec =
            Spec::new(self.protocol.as_ref(), &self.deployment, &slot.name, slot.incarnation, monitor);
        spec.has_run = slot.has_run;
        let spec = serde_json::to_string(&spec).expect("a spec is plain data");
        let mut command = Command::new(&self.options.program);
        // In `ps`, each node shows the supervisor's program name and its own node name.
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

    /// Waits until `nodes` have reached `stage`. Fails if one of them exits.
    fn wait(
        &mut self,
        nodes: &[NodeIndex],
        stage: Stage,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(), StartError> {
        let until = Instant::now() + self.options.timeout;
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

    /// Waits up to `timeout` for a line from any node, then handles all pending lines.
    fn hear(&mut self, timeout: Duration, progress: &mut dyn FnMut(Progress)) {
        let mut next = self.heard.recv_timeout(timeout).ok();
        while let Some(output) = next {
            self.take(output, progress);
            next = self.heard.try_recv().ok();
        }
    }

    fn take(&mut self, output: OutputLine, progress: &mut dyn FnMut(Progress)) {
        let slot = &mut self.nodes[output.node];
        let current = slot.incarnation == output.incarnation;
        let Some(process) = slot.process.as_mut().filter(|_| current) else { return };
        let name = slot.name.clone();
        let Some(line) = output.line else {
            let (orderly, how) = slot.process.take().expect("seen above").end();
            slot.ended = Some(Ended { node: NodeIndex(output.node as u32), name, orderly, how });
            return;
        };
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("listening", address) if process.stage == Stage::Started => {
                let Ok(address) = address.parse() else { return };
                process.stage = Stage::Listening;
                self.addresses[output.node] = Some(address);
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

    /// Sends all addresses to the listening nodes, once every address is known.
    fn introduce(&mut self) {
        let Some(addresses) = self.addresses.iter().copied().collect::<Option<Vec<SocketAddr>>>() else {
            return;
        };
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
