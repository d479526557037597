//! Runs nodes inside the current process, one thread each: for tests, tools, and programs that embed their own
//! replicas.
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

use crate::deploy::Deployment;
use crate::driver::{Exit, Remote};
use crate::launch::Restart;
use crate::launch::supervisor::{Order, Supervisor};
use crate::observe::Observer;
use crate::start::{self, StartError};
use anabranch_core::node::{NodeIndex, NodePosition, Protocol, fate_of};
use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// A deployment whose nodes are threads of this process.
pub struct LocalCluster {
    protocol: Arc<dyn Protocol>,
    deployment: Deployment,
    nodes: Vec<Slot>,
    observers: Observers,
}

/// Creates a node's observer at each start.
type Observers = Box<dyn Fn(NodePosition) -> Option<Box<dyn Observer>> + Send>;

struct Slot {
    incarnation: u64,
    running: Option<(Remote, JoinHandle<Exit>)>,
    /// Why the node last exited on its own, or failed to start.
    why_ended: Option<String>,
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
        let layout = deployment.layout();
        let (mut listeners, mut addresses) = (Vec::new(), Vec::new());
        for i in 0..layout.nodes() {
            let position = layout.position(NodeIndex(i)).expect("a node of the layout");
            let address = start::address_of(&deployment, &layout, position);
            let listener = start::listen(&deployment, &deployment.node_name(position), address)?;
            addresses.push(start::bound(&listener, address)?);
            listeners.push(listener);
        }
        deployment.set_addresses(&addresses);
        crate::data_dir::found_new_roles(&*protocol, &deployment);
        let nodes =
            (0..layout.nodes()).map(|_| Slot { incarnation: 0, running: None, why_ended: None }).collect();
        let mut cluster = LocalCluster { protocol, deployment, nodes, observers: Box::new(observers) };
        for (i, listener) in listeners.into_iter().enumerate() {
            if !cluster.deployment.is_spare(NodeIndex(i as u32)) {
                cluster.run(i, listener)?;
            }
        }
        cluster.wait_ready(Duration::from_secs(20))?;
        Ok(cluster)
    }

    fn run(&mut self, node: usize, listener: TcpListener) -> Result<(), StartError> {
        let layout = self.deployment.layout();
        let position = layout.position(NodeIndex(node as u32)).expect("a node of the layout");
        let addresses = self.deployment.addresses().expect("filled in at the start");
        let observer = (self.observers)(position);
        let slot = &mut self.nodes[node];
        slot.incarnation += 1;
        let driver = start::driver(
            &self.protocol,
            &self.deployment,
            position,
            listener,
            addresses,
            slot.incarnation,
            true,
            observer,
        )?;
        let remote = driver.remote();
        let name = self.deployment.node_name(position);
        let thread = std::thread::Builder::new().name(name.clone()).spawn(move || {
            let exit = driver.run();
            if !matches!(exit, Exit::Stopped) {
                tracing::error!(node = %name, "{exit}");
            }
            exit
        })?;
        slot.running = Some((remote, thread));
        Ok(())
    }

    /// Waits until all running nodes have connected to their peers.
    pub fn wait_ready(&self, timeout: Duration) -> Result<(), StartError> {
        let start = Instant::now();
        loop {
            let late = |(i, slot): (usize, &Slot)| match &slot.running {
                Some((remote, thread)) if !remote.ready() || thread.is_finished() => Some(i),
                _ => None,
            };
            let late: Vec<usize> = self.nodes.iter().enumerate().filter_map(late).collect();
            if late.is_empty() {
                return Ok(());
            }
            if start.elapsed() > timeout {
                let names = late.iter().map(|&i| self.deployment.node_name(NodeIndex(i as u32)));
                return Err(StartError::NotReady(names.collect()));
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// The deployment with all addresses.
    pub fn deployment(&self) -> &Deployment {
        &self.deployment
    }

    /// Stops a node immediately, as if its process had been killed. Returns its exit reason, or `None` if it was not
    /// running.
    pub fn crash(&mut self, node: NodeIndex) -> Option<Exit> {
        let (remote, thread) = self.nodes[node.0 as usize].running.take()?;
        remote.abort();
        Some(joined(thread))
    }

    /// Stops a node gracefully. Returns its exit reason, or `None` if it was not running.
    pub fn stop_node(&mut self, node: NodeIndex) -> Option<Exit> {
        let (remote, thread) = self.nodes[node.0 as usize].running.take()?;
        remote.stop();
        Some(joined(thread))
    }

    /// Starts a new incarnation of a node that crashed, exited or is joining. All nodes that share its fate are crashed
    /// first, and restart once all of them have exited.
    pub fn restart(&mut self, node: NodeIndex) -> Result<(), StartError> {
        let group = self.group(node);
        for &node in &group {
            self.crash(node);
        }
        group.into_iter().try_for_each(|node| self.run_again(node))
    }

    /// The nodes that share fate with `node`, including `node`.
    fn group(&self, node: NodeIndex) -> Vec<NodeIndex> {
        fate_of(self.protocol.role_infos, &self.deployment.layout(), node)
    }

    /// A supervisor that considers all nodes already started.
    fn supervisor(&self) -> Supervisor {
        let nodes = (0..self.nodes.len() as u32).map(NodeIndex);
        let groups: BTreeSet<Vec<NodeIndex>> = nodes.map(|node| self.group(node)).collect();
        let mut supervisor = Supervisor::new(groups);
        supervisor.orders(Duration::ZERO);
        supervisor
    }

    /// Fails if a node that has run has lost its data directory.
    fn check_present(&self, node: NodeIndex) -> Result<(), StartError> {
        let position = self.deployment.layout().position(node).expect("a node of the layout");
        crate::data_dir::check_present(self.protocol.as_ref(), &self.deployment, position, true)
            .map_err(|error| StartError::Store { node: self.deployment.node_name(node), error })
    }

    fn run_again(&mut self, node: NodeIndex) -> Result<(), StartError> {
        let address = self.deployment.addresses().expect("filled in at the start")[node.0 as usize];
        let listener = start::listen(&self.deployment, &self.deployment.node_name(node), address)?;
        self.run(node.0 as usize, listener)
    }

    /// Supervises the cluster: restarts nodes that exit on their own, as `anabranch deploy` does, since a cause such as
    /// a full disk may go away. Use this only for nodes that keep their promises on disk.
    pub fn supervised(self) -> std::io::Result<SupervisedCluster> {
        let cluster = Arc::new(Mutex::new(Some(self)));
        let shared = cluster.clone();
        std::thread::Builder::new().name("restarts".into()).spawn(move || tend(&shared))?;
        Ok(SupervisedCluster(cluster))
    }

    /// Whether a node's thread has exited.
    pub fn ended(&self, node: NodeIndex) -> bool {
        self.nodes[node.0 as usize].running.as_ref().is_none_or(|(_, thread)| thread.is_finished())
    }

    /// Stops all nodes gracefully, and returns their exit reasons.
    pub fn stop(mut self) -> Vec<Exit> {
        self.end()
    }

    fn end(&mut self) -> Vec<Exit> {
        for (remote, _) in self.nodes.iter().filter_map(|slot| slot.running.as_ref()) {
            remote.stop();
        }
        self.nodes
            .iter_mut()
            .filter_map(|slot| slot.running.take())
            .map(|(_, thread)| joined(thread))
            .collect()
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
        cluster.as_ref()?.nodes[node.0 as usize].why_ended.clone()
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
        let finished = |slot: &Slot| slot.running.as_ref().is_some_and(|(_, thread)| thread.is_finished());
        let numbered = cluster.nodes.iter().zip(0..);
        let mut ended: Vec<NodeIndex> =
            numbered.filter(|(slot, _)| finished(slot)).map(|(_, i)| NodeIndex(i)).collect();
        let mut evicted = Vec::new();
        for &node in &ended {
            let exit = cluster.crash(node);
            evicted.extend(matches!(exit, Some(Exit::Evicted { .. })).then_some(node));
            cluster.nodes[node.0 as usize].why_ended = exit.map(|exit| exit.to_string());
        }
        for order in supervisor.orders(now) {
            match order {
                Order::Stop(node) => {
                    cluster.crash(node);
                    ended.push(node);
                }
                Order::Start(node) => {
                    if let Err(error) = cluster.check_present(node).and_then(|()| cluster.run_again(node)) {
                        tracing::error!(node = %cluster.deployment.node_name(node), "cannot be started: {error}");
                        cluster.nodes[node.0 as usize].why_ended = Some(error.to_string());
                        ended.push(node);
                    }
                }
            }
        }
        for node in ended {
            if let Some(Restart { after, .. }) = supervisor.ended(node, evicted.contains(&node), now) {
                let when = if after.is_zero() { "at once".into() } else { format!("in {after:?}") };
                tracing::warn!(node = %cluster.deployment.node_name(node), "is started again {when}");
            }
        }
    }
}

fn joined(thread: JoinHandle<Exit>) -> Exit {
    thread.join().unwrap_or_else(|_| Exit::Io(std::io::Error::other("the node's thread panicked")))
}
