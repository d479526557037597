//! A deployment whose nodes are kept running.

use super::process::Process;
use super::supervisor::{Order, Supervisor};
use super::{Cluster, Ended, LaunchOptions, Progress, Restart};
use crate::deploy::Deployment;
use crate::start::StartError;
use anabranch_core::node::{NodeIndex, Protocol};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// An event of a supervised node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A node has made progress in starting.
    Progress(Progress),
    /// A node has exited, with its planned restart. That is `None` if it was reported when another node of the group
    /// exited.
    Ended(Ended, Option<Restart>),
}

/// Runs nodes as processes on this machine, and restarts each whenever it exits. One node's exit stops another only if
/// the two share fate.
pub struct Supervised {
    cluster: Cluster,
    supervisor: Supervisor,
    began: Instant,
    /// Nodes that were stopped because another node of their group exited.
    stopped: Vec<NodeIndex>,
}

impl Supervised {
    /// Checks the deployment. [`Supervised::watch`] then starts all nodes that are members.
    pub fn new(
        protocol: Arc<dyn Protocol>,
        deployment: Deployment,
        options: LaunchOptions,
    ) -> Result<Supervised, StartError> {
        let all = deployment.present_nodes();
        let cluster = Cluster::new(protocol, deployment, options, &all)?;
        crate::data_dir::found_new_roles(&*cluster.protocol, &cluster.deployment);
        Ok(Supervised::of(&all, cluster))
    }

    /// Like [`Supervised::new`], for the processes of `nodes` only. Other supervisors start the rest, on this host or others.
    pub fn some(
        protocol: Arc<dyn Protocol>,
        deployment: Deployment,
        options: LaunchOptions,
        nodes: &[NodeIndex],
    ) -> Result<Supervised, StartError> {
        let mut cluster = Cluster::new(protocol, deployment, options, nodes)?;
        if cluster.addresses.values().any(Option::is_none) {
            let problem = cluster.deployment.lacks_addresses("nodes that are not started together");
            return Err(StartError::Invalid(Vec::from_iter(problem)));
        }
        cluster.apart = true;
        Ok(Supervised::of(nodes, cluster))
    }

    fn of(nodes: &[NodeIndex], cluster: Cluster) -> Supervised {
        let nodes = cluster.first_nodes(nodes);
        let local_members = |&node: &NodeIndex| -> Vec<NodeIndex> {
            cluster.restart_group(node).into_iter().filter(|member| nodes.contains(member)).collect()
        };
        let supervisor = Supervisor::new(nodes.iter().map(local_members).collect::<BTreeSet<_>>());
        Supervised { cluster, supervisor, began: Instant::now(), stopped: Vec::new() }
    }

    /// Starts and stops the nodes that are due, then waits up to `timeout` for events, and passes them to `notify`.
    pub fn watch(&mut self, timeout: Duration, notify: &mut dyn FnMut(Event)) {
        for order in self.supervisor.orders(self.began.elapsed()) {
            match order {
                Order::Start(node) => self.cluster.start(node),
                Order::Stop(node) => {
                    self.stopped.push(node);
                    self.cluster.slot(node).process.iter_mut().for_each(Process::kill);
                }
            }
        }
        self.cluster.hear(timeout, &mut |progress| notify(Event::Progress(progress)));
        for ended in self.cluster.take_ended() {
            let slot = self.cluster.slot(ended.node);
            let given_up = std::mem::take(&mut slot.given_up);
            if std::mem::take(&mut slot.has_left) {
                self.supervisor.left(ended.node);
            }
            let follows = self.supervisor.ended(ended.node, given_up, self.began.elapsed());
            match self.stopped.iter().position(|node| *node == ended.node) {
                Some(at) => drop(self.stopped.swap_remove(at)),
                None => notify(Event::Ended(ended, follows)),
            }
        }
    }

    /// The deployment, which has all addresses once every node is listening.
    pub fn deployment(&self) -> &Deployment {
        self.cluster.deployment()
    }

    /// Stops all nodes gracefully, and kills those that have not exited after `grace`.
    pub fn stop(self, grace: Duration) -> Vec<Ended> {
        self.cluster.stop(grace)
    }
}
