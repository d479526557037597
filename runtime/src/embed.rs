//! Runs nodes inside the current process: for tests, tools, and programs that embed their own replicas. Each node has a
//! thread, unless the deployment has [workers](Deployment::with_workers).
//!
//! ```
//! use anabranch::core::node::Protocol;
//! use anabranch::deploy::Deployment;
//! use anabranch::embed::LocalCluster;
//! use std::sync::Arc;
//!
//! anabranch::protocol! {
//!     protocol hello;
//!     role greeter;
//!     request greet(name: String) -> (text: String) at greeter;
//!     at greeter {
//!         reply greet(req, format!("hello, {name}")) <~ greet(req, name);
//!     }
//! }
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() {
//!     let protocol: Arc<dyn Protocol> = Arc::new(hello::protocol());
//!     let deployment = Deployment::local(protocol.as_ref(), &[1]);
//!     let cluster = LocalCluster::start(protocol, deployment).expect("the node starts");
//!     let client = hello::Client::connect(cluster.deployment()).await.expect("it connects");
//!     assert_eq!(client.greet("Ada".to_string()).await, Ok("hello, Ada".to_string()));
//! }
//! ```

use crate::deploy::{Deployment, NodeProcess};
use crate::driver::{Exit, Remote};
use crate::launch::Restart;
use crate::launch::supervisor::{Order, Supervisor};
use crate::observe::Observer;
use crate::replicas::{restarted_with, with_parts};
use crate::start::{self, Site, StartError};
use crate::wal::journal;
use crate::worker::Worker;
use anabranch_core::node::{NodeIndex, NodePosition, Protocol};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A deployment whose nodes are threads of this process.
pub struct LocalCluster {
    site: Site,
    /// With the parts of replicas.
    nodes: BTreeMap<NodeIndex, Slot>,
    /// The nodes of each worker, and the worker while any of them runs.
    workers: Vec<(Vec<NodeIndex>, Option<Worker>)>,
    observers: Observers,
}

/// Creates a node's observer at each start.
type Observers = Box<dyn Fn(NodePosition) -> Option<Box<dyn Observer>> + Send>;

struct Slot {
    incarnation: u64,
    worker: usize,
    running: Option<Running>,
    /// Why the node last exited on its own, or failed to start.
    why_ended: Option<String>,
}

struct Running {
    remote: Remote,
    /// The exit, if there is one, arrives first. The other channel then closes.
    exit: Receiver<Exit>,
    is_running: Receiver<()>,
}

impl Running {
    fn has_exited(&self) -> bool {
        self.is_running.try_recv() == Err(TryRecvError::Disconnected)
    }
}

impl LocalCluster {
    /// Starts all nodes except the spare ones, and waits until they have connected to each other. Fills in missing
    /// addresses.
    pub fn start(protocol: Arc<dyn Protocol>, deployment: Deployment) -> Result<LocalCluster, StartError> {
        LocalCluster::start_observed(protocol, deployment, |_| None)
    }

    /// Like [`LocalCluster::start`]. `observers` may return an [`Observer`] for each node, which receives its durable
    /// events.
    pub fn start_observed(
        protocol: Arc<dyn Protocol>,
        deployment: Deployment,
        observers: impl Fn(NodePosition) -> Option<Box<dyn Observer>> + Send + 'static,
    ) -> Result<LocalCluster, StartError> {
        start::check(protocol.as_ref(), &deployment)?;
        let mut deployment = Deployment { secret: deployment.create_secret()?, ..deployment };
        let processes = deployment.processes(protocol.as_ref());
        let workers = Vec::from_iter(processes.iter().flat_map(|process| process.workers.clone()));
        let mut located =
            BTreeMap::from_iter(deployment.nodes().into_iter().zip(deployment.given_addresses()));
        let (mut listeners, mut nodes) = (Vec::new(), BTreeMap::new());
        for (worker, members) in workers.iter().enumerate() {
            let given = located[&members[0]];
            let listener = start::listen(&deployment, &deployment.node_name(members[0]), given)?;
            for &node in members {
                located.insert(node, start::bound(&listener, given)?);
                nodes.extend(
                    with_parts(node)
                        .map(|node| (node, Slot { incarnation: 0, worker, running: None, why_ended: None })),
                );
            }
            listeners.push(listener);
        }
        let addresses = Vec::from_iter(deployment.nodes().iter().map(|node| located[node]));
        deployment.set_addresses(&addresses);
        crate::data_dir::found_new_roles(&*protocol, &deployment);
        // Without `workers`, each node counts as if it had the process to itself.
        let shared = if deployment.workers.is_some() { &workers[..] } else { &workers[..1] };
        let process = NodeProcess { name: processes[0].name.clone(), workers: shared.to_vec() };
        let site = Site::new(protocol, deployment, &addresses, &process, true)?;
        let workers = workers.into_iter().map(|nodes| (nodes, None)).collect();
        let mut cluster = LocalCluster { site, nodes, workers, observers: Box::new(observers) };
        for (worker, listener) in listeners.into_iter().enumerate() {
            let mut members = cluster.workers[worker].0.clone();
            members.retain(|node| !cluster.deployment().is_spare(*node));
            if !members.is_empty() {
                cluster.workers[worker].1 = Some(cluster.site.worker(listener, &cluster.workers[worker].0)?);
            }
            members.into_iter().flat_map(with_parts).try_for_each(|node| cluster.run(node))?;
        }
        journal::remove_unused(&cluster.deployment().data_dir);
        cluster.wait_ready(Duration::from_secs(20))?;
        Ok(cluster)
    }

    /// Starts a node's next incarnation, and its worker if that does not run.
    fn run(&mut self, node: NodeIndex) -> Result<(), StartError> {
        let (site, slot) = (&self.site, self.nodes.get_mut(&node).expect("a node that runs, or a replica"));
        let (name, (members, worker)) = (site.name(node), &mut self.workers[slot.worker]);
        let worker = match worker {
            Some(worker) => worker,
            None => {
                let listener = start::listen(&site.deployment, &name, site.located[&node.whole()])?;
                worker.insert(site.worker(listener, members)?)
            }
        };
        let observer =
            site.deployment.position(node).filter(|_| node.whole() == node).and_then(&self.observers);
        slot.incarnation += 1;
        let driver = match site.start(&worker.station, node, slot.incarnation, observer) {
            Ok(driver) => driver,
            Err(error) => {
                worker.station.report_down(node, error.without_node());
                self.release_worker(node);
                return Err(error);
            }
        };
        let ((exited, exit), (runs, is_running)) = (channel(), channel());
        let remote = driver.run(move |exit| {
            if !matches!(exit, Exit::Stopped) {
                tracing::error!(node = %name, "{exit}");
            }
            let _ = exited.send(exit);
            drop(runs);
        });
        slot.running = Some(Running { remote, exit, is_running });
        Ok(())
    }

    /// Ends a node's worker, and so closes its port, unless one of its nodes runs.
    fn release_worker(&mut self, node: NodeIndex) {
        let (members, worker) = &mut self.workers[self.nodes[&node].worker];
        if members.iter().copied().flat_map(with_parts).all(|member| self.nodes[&member].running.is_none()) {
            *worker = None;
        }
    }

    /// Tells a node to exit, and waits for that. Returns `None` if it was not running.
    fn end_node(&mut self, node: NodeIndex, tell: fn(&Remote)) -> Option<Exit> {
        let running = Vec::from_iter(with_parts(node).map(|node| self.slot(node).running.take()));
        running.iter().flatten().for_each(|running| tell(&running.remote));
        let exits =
            Vec::from_iter(running.into_iter().flatten().filter_map(|running| running.exit.recv().ok()));
        self.release_worker(node);
        exits.into_iter().min_by_key(|exit| matches!(exit, Exit::Stopped))
    }

    fn slot(&mut self, node: NodeIndex) -> &mut Slot {
        self.nodes.get_mut(&node).expect("a node that runs, or a replica")
    }

    /// The replica that is a node's primary now, if there is one.
    pub fn primary(&self, node: NodeIndex) -> Option<NodeIndex> {
        let is_primary = |replica: &NodeIndex| {
            let worker = self.workers[self.nodes[replica].worker]
                .1
                .as_ref()
                .filter(|_| replica.slot().is_some() && !self.ended(*replica));
            let local = worker.and_then(|worker| self.site.local(&worker.station, *replica).ok());
            local.is_some_and(|local| local.replica.status().is_primary)
        };
        self.deployment().replicas_of(node).into_iter().find(is_primary)
    }

    /// Waits until all running nodes have connected to their peers.
    pub fn wait_ready(&self, timeout: Duration) -> Result<(), StartError> {
        let start = Instant::now();
        loop {
            let late = |(node, slot): (&NodeIndex, &Slot)| match &slot.running {
                Some(running) if !running.remote.ready() || running.has_exited() => Some(*node),
                _ => None,
            };
            let late = Vec::from_iter(self.nodes.iter().filter_map(late));
            if late.is_empty() {
                return Ok(());
            }
            if start.elapsed() > timeout {
                let names = late.iter().map(|&node| self.site.name(node));
                return Err(StartError::NotReady(names.collect()));
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// The deployment with all addresses.
    pub fn deployment(&self) -> &Deployment {
        &self.site.deployment
    }

    /// Stops a node immediately, as if its process had been killed. Returns its exit reason, or `None` if it was not
    /// running.
    pub fn crash(&mut self, node: NodeIndex) -> Option<Exit> {
        self.end_node(node, Remote::abort)
    }

    /// Stops a node gracefully. Returns its exit reason, or `None` if it was not running.
    pub fn stop_node(&mut self, node: NodeIndex) -> Option<Exit> {
        self.end_node(node, Remote::stop)
    }

    /// Starts a new incarnation of a node that crashed, exited or is joining. All nodes that share its fate are crashed
    /// first, and restart once all of them have exited.
    pub fn restart(&mut self, node: NodeIndex) -> Result<(), StartError> {
        let group = self.group(node);
        for &node in &group {
            self.crash(node);
        }
        group.into_iter().flat_map(with_parts).try_for_each(|node| self.run(node))
    }

    /// Makes nodes that start from now on run another version of the program, compatible with the current one.
    #[doc(hidden)]
    pub fn upgrade(&mut self, protocol: Arc<dyn Protocol>) {
        Arc::make_mut(&mut self.site.deployment).compatible.push(self.site.protocol.fingerprint);
        self.site.protocol = protocol;
    }

    /// The nodes that share fate with `node`, including `node`.
    fn group(&self, node: NodeIndex) -> Vec<NodeIndex> {
        restarted_with(&*self.site.protocol, self.deployment(), node)
    }

    /// A supervisor that considers all nodes already started.
    fn supervisor(&self) -> Supervisor {
        let groups = BTreeSet::from_iter(self.deployment().nodes().into_iter().map(|node| self.group(node)));
        let mut supervisor = Supervisor::new(groups);
        supervisor.orders(Duration::ZERO);
        supervisor
    }

    /// Supervises the cluster: restarts nodes that exit on their own, as `anabranch deploy` does, since a cause such as
    /// a full disk may go away. Use this only for nodes that keep their promises on disk.
    pub fn supervised(self) -> std::io::Result<SupervisedCluster> {
        let cluster = Arc::new(Mutex::new(Some(self)));
        let shared = cluster.clone();
        std::thread::Builder::new().name("restarts".into()).spawn(move || tend(&shared))?;
        Ok(SupervisedCluster(cluster))
    }

    /// Whether a node has exited.
    pub fn ended(&self, node: NodeIndex) -> bool {
        with_parts(node).any(|node| self.nodes[&node].running.as_ref().is_none_or(Running::has_exited))
    }

    /// Stops all nodes gracefully, and returns their exit reasons.
    pub fn stop(mut self) -> Vec<Exit> {
        self.end()
    }

    fn end(&mut self) -> Vec<Exit> {
        self.nodes
            .values()
            .filter_map(|slot| slot.running.as_ref())
            .for_each(|running| running.remote.stop());
        let nodes = self.deployment().nodes().into_iter();
        let exits = nodes.filter_map(|node| self.end_node(node, Remote::stop)).collect();
        journal::remove_unused(&self.deployment().data_dir);
        exits
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        self.end();
    }
}

/// A supervised cluster, whose nodes are restarted when they exit on their own. Dropping it stops them gracefully.
pub struct SupervisedCluster(Arc<Mutex<Option<LocalCluster>>>);

impl SupervisedCluster {
    /// Why a node last exited on its own, or failed to start.
    pub fn exit_reason(&self, node: NodeIndex) -> Option<String> {
        let cluster = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cluster.as_ref()?.nodes.get(&node)?.why_ended.clone()
    }
}

impl Drop for SupervisedCluster {
    fn drop(&mut self) {
        // The supervising thread exits when it finds `None`.
        drop(self.0.lock().unwrap_or_else(PoisonError::into_inner).take());
    }
}

/// How often the supervising thread checks for nodes that have exited.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

fn tend(cluster: &Mutex<Option<LocalCluster>>) {
    let (began, mut supervisor) = (Instant::now(), None);
    loop {
        std::thread::sleep(CHECK_INTERVAL);
        let mut cluster = cluster.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(cluster) = cluster.as_mut() else { return };
        let supervisor = supervisor.get_or_insert_with(|| cluster.supervisor());
        let now = began.elapsed();
        let finished = |slot: &Slot| slot.running.as_ref().is_some_and(Running::has_exited);
        let ended = cluster.nodes.iter().filter(|(_, slot)| finished(slot)).map(|(node, _)| node.whole());
        let mut ended = Vec::from_iter(BTreeSet::from_iter(ended));
        let mut evicted = Vec::new();
        for &node in &ended {
            let exit = cluster.crash(node);
            evicted.extend(matches!(exit, Some(Exit::Evicted { .. })).then_some(node));
            cluster.slot(node).why_ended = exit.map(|exit| exit.to_string());
        }
        for order in supervisor.orders(now) {
            match order {
                Order::Stop(node) => {
                    cluster.crash(node);
                    ended.push(node);
                }
                Order::Start(node) => {
                    if let Err(error) = cluster
                        .site
                        .check_present(node, true)
                        .and_then(|()| with_parts(node).try_for_each(|node| cluster.run(node)))
                    {
                        tracing::error!(node = %cluster.deployment().node_name(node), "cannot be started: {error}");
                        cluster.crash(node);
                        cluster.slot(node).why_ended = Some(error.to_string());
                        ended.push(node);
                    }
                }
            }
        }
        for node in ended {
            if let Some(Restart { after, .. }) = supervisor.ended(node, evicted.contains(&node), now) {
                let when = if after.is_zero() { "at once".into() } else { format!("in {after:?}") };
                tracing::warn!(node = %cluster.deployment().node_name(node), "is started again {when}");
            }
        }
    }
}
