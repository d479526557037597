//! A running Anabranch deployment as a target.

use super::process::{NodeProcess, Usage};
use super::{Recorder, Target, Workload};
use anabranch::client::{LoadClient, LoadOptions};
use anabranch::control::{Control, QueryError};
use anabranch::core::data::Schema;
use anabranch::core::node::Protocol;
use anabranch::core::wire::Reader;
use anabranch::deploy::Deployment;
use anabranch::launch::{Cluster, LaunchOptions};
use anabranch::members::Survey;
use anabranch::metrics::NodeStats;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, Result};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The argument that makes a program run as a node. See [`Deployed::launch`].
pub const NODE: &str = "deployed-node";
/// The least number of sessions that the load comes from. A single one would give nodes unusually large batches.
const CONNECTIONS: usize = 4;

/// A node did not report its statistics.
#[derive(Debug, thiserror::Error)]
#[error("{context}: {source}")]
struct StatsError {
    context: String,
    source: QueryError,
}

/// A running deployment with known addresses. It stops the nodes only if it launched them.
pub struct Deployed {
    name: String,
    protocol: Arc<dyn Protocol>,
    deployment: Deployment,
    pub(crate) workload: Workload,
    /// In the order of [`Deployment::nodes`], so with each replica.
    nodes: Vec<(NodeProcess, Control)>,
    /// The threads that run nodes, each with the indices of its nodes in `nodes`.
    workers: Vec<(NodeProcess, Vec<usize>)>,
    /// The load generator's client. It outlasts a run, because its clock must stay with those of slowed nodes.
    pub(crate) client: Option<LoadClient>,
    /// Stops the nodes when dropped.
    cluster: Option<Cluster>,
    /// Whether the nodes may be on other hosts, where their process ids mean nothing here.
    pub(crate) is_remote: bool,
    /// The least number of sessions.
    pub(crate) connections: usize,
    /// The requests of the workload that were sent so far.
    pub(crate) sent: u64,
    pub(crate) slowdown: u32,
}

impl Deployed {
    fn new(
        name: &str,
        protocol: Arc<dyn Protocol>,
        deployment: Deployment,
        workload: Workload,
        nodes: Vec<(NodeStats, Control)>,
        cluster: Option<Cluster>,
    ) -> Deployed {
        let mut workers = BTreeMap::<_, (NodeProcess, Vec<usize>)>::new();
        for (i, (stats, _)) in nodes.iter().enumerate() {
            let name = stats.worker.map_or_else(|| stats.node.clone(), |address| address.to_string());
            let worker = (NodeProcess { name, pid: stats.pid }, Vec::new());
            workers.entry(stats.worker.ok_or(i)).or_insert(worker).1.push(i);
        }
        let node =
            |(stats, control): (NodeStats, _)| (NodeProcess { name: stats.node, pid: stats.pid }, control);
        Deployed {
            name: name.to_owned(),
            protocol,
            deployment,
            workload,
            nodes: nodes.into_iter().map(node).collect(),
            workers: workers.into_values().collect(),
            client: None,
            is_remote: cluster.is_none(),
            cluster,
            connections: CONNECTIONS,
            sent: 0,
            slowdown: 1,
        }
    }

    /// Connects to a deployment that runs on any hosts. All nodes that have joined it must be ready.
    pub fn attach(
        name: &str,
        protocol: Arc<dyn Protocol>,
        deployment: &Deployment,
        workload: Workload,
    ) -> Result<Deployed> {
        let deployment = Survey::take(protocol.as_ref(), deployment).deployment().clone();
        let ask = |node| {
            let mut control = Control::connect(protocol.as_ref(), &deployment, node)?;
            control.stats().map(|stats| (stats, control))
        };
        let answers: Vec<_> = deployment.nodes().into_iter().map(ask).collect();
        let members = answers.iter().flatten().filter(|(stats, _)| stats.ready);
        let absent: Vec<String> = members.flat_map(|(stats, _)| stats.absent.clone()).collect();
        let mut nodes = Vec::new();
        for (node, answer) in
            deployment.nodes().into_iter().map(|node| deployment.node_name(node)).zip(answers)
        {
            if !absent.contains(&node) {
                let (stats, control) = answer.map_err(Error::other)?;
                stats.serves().map_err(|why| Error::other(format!("{node} is not ready: {why}")))?;
                nodes.push((stats, control));
            }
        }
        Ok(Deployed::new(name, protocol, deployment, workload, nodes, None))
    }

    /// Starts the deployment's processes. They run the current executable, which must call `launch::child` if its argument
    /// is [`NODE`]. The load comes over one connection, as that of peers does.
    pub fn launch(
        name: &str,
        protocol: Arc<dyn Protocol>,
        deployment: Deployment,
        workload: Workload,
    ) -> Result<Deployed> {
        let options = LaunchOptions::this_program(&[NODE])?;
        let mut deployed = Deployed::launch_with(name, protocol, deployment, workload, options)?;
        deployed.connections = 1;
        Ok(deployed)
    }

    /// Starts the deployment's processes with the given command, and loads it with a workload.
    pub fn launch_with(
        name: &str,
        protocol: Arc<dyn Protocol>,
        deployment: Deployment,
        workload: Workload,
        options: LaunchOptions,
    ) -> Result<Deployed> {
        if !cfg!(target_os = "linux") {
            return Err(Error::other("measuring needs Linux: the CPU time of nodes is read from /proc"));
        }
        let cluster =
            Cluster::launch(protocol.clone(), deployment, options, &mut |_| {}).map_err(Error::other)?;
        let deployment = cluster.deployment().clone();
        let mut nodes = Vec::new();
        for index in deployment.nodes() {
            let mut control =
                Control::connect(protocol.as_ref(), &deployment, index).map_err(Error::other)?;
            let stats = control.stats().map_err(Error::other)?;
            nodes.push((stats, control));
        }
        Ok(Deployed::new(name, protocol, deployment, workload, nodes, Some(cluster)))
    }

    pub(crate) fn connect(&self) -> Result<LoadClient> {
        self.check_alive()?;
        LoadClient::connect(self.protocol.as_ref(), &self.deployment, LoadOptions::default())
            .map_err(Error::other)
    }

    /// Fails if a node that was launched here has exited.
    pub(crate) fn check_alive(&self) -> Result<()> {
        let mut local = self.nodes.iter().filter(|_| !self.is_remote);
        local.find(|(node, _)| !node.is_alive()).map_or(Ok(()), |(node, _)| {
            Err(Error::other(format!(
                "{} exited under this workload\n  help: `anabranch verify` finds rules that stop a node, such as two rows for one key",
                node.name
            )))
        })
    }

    /// Slows the nodes and the client's clock.
    pub(crate) fn slow_down(&mut self, factor: u32) -> Result<()> {
        let mut client = self.client.take().map_or_else(|| self.connect(), Ok)?;
        let cluster = self.cluster.as_mut();
        cluster
            .ok_or_else(|| Error::other("only nodes that were started here can be slowed"))?
            .slow_down(factor);
        client.slow_down(factor);
        (self.client, self.slowdown) = (Some(client), factor);
        Ok(())
    }

    /// The ids of its processes.
    pub(crate) fn pids(&self) -> BTreeSet<u32> {
        self.workers.iter().map(|(worker, _)| worker.pid).collect()
    }

    /// The statistics of each node. A node that restarts within its process is noticed here, by its lost connection.
    fn stats(&mut self) -> Result<Vec<NodeStats>> {
        let ask = |(node, control): &mut (NodeProcess, Control)| {
            let stats = control.stats().or_else(|error| {
                // A replica also closes its connections when it becomes the primary, or hands over.
                let replica = self.deployment.find(&node.name).filter(|found| found.slot().is_some());
                *control = Control::connect(self.protocol.as_ref(), &self.deployment, replica.ok_or(error)?)?;
                control.stats()
            });
            stats.map_err(|source| {
                let context = format!("{} restarted or became unreachable during the measurement", node.name);
                Error::other(StatsError { context, source })
            })
        };
        let all = self.nodes.iter_mut().map(ask).collect();
        self.check_alive().and(all)
    }

    /// By node: the CPU time that its worker has used while slowed.
    pub(crate) fn slowed_cpu_ns(&mut self) -> Result<Vec<u64>> {
        let (stats, mut all) = (self.stats()?, vec![0; self.nodes.len()]);
        for (_, nodes) in &self.workers {
            nodes.iter().for_each(|node| all[*node] = stats[nodes[0]].slowed_cpu_ns);
        }
        Ok(all)
    }

    /// The error of a refused request, as text.
    pub(crate) fn refusal(&self, tag: u16, error: &[u8]) -> String {
        let schema = self
            .protocol
            .requests
            .clone()
            .into_iter()
            .find(|request| request.tag == tag)
            .and_then(|request| request.error);
        let print = |schema: Schema| {
            Some(schema.print(&schema.decode(&mut Reader::new(error)).ok()?, self.protocol.roles))
        };
        schema.and_then(print).unwrap_or_default()
    }

    /// The deployment, with the nodes' actual addresses.
    pub fn deployment(&self) -> &Deployment {
        &self.deployment
    }

    /// Stops the nodes, if they were launched here.
    pub fn stop(&mut self) {
        self.nodes.clear();
        self.workers.clear();
        self.client = None;
        if let Some(mut cluster) = self.cluster.take() {
            cluster.slow_down(1);
            cluster.stop(Duration::from_secs(5));
        }
    }
}

/// Slowed nodes would take long to stop.
impl Drop for Deployed {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Target for Deployed {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn nodes(&self) -> Vec<NodeProcess> {
        self.workers.iter().map(|(worker, _)| worker.clone()).collect()
    }

    fn drive(&mut self, recorder: &mut Recorder) -> Result<()> {
        self.closed_loop(recorder)
    }

    fn reported_usage(&mut self) -> Result<Option<Vec<Usage>>> {
        if !self.is_remote && self.deployment.workers.is_none() {
            return Ok(None);
        }
        let stats = self.stats()?;
        let of_worker =
            self.workers.iter().map(|(_, nodes)| Vec::from_iter(nodes.iter().map(|i| &stats[*i])));
        Ok(Some(usage(&Vec::from_iter(of_worker))))
    }

    fn counters(&mut self) -> BTreeMap<String, BTreeMap<String, u64>> {
        let mut all = BTreeMap::<String, BTreeMap<String, u64>>::new();
        for (worker, nodes) in &self.workers {
            for node in nodes {
                let Ok(stats) = self.nodes[*node].1.stats() else { continue };
                // Take every numeric counter, so that a new one needs no change here.
                let Ok(serde_json::Value::Object(counters)) = serde_json::to_value(&stats.counters) else {
                    continue;
                };
                let sums = all.entry(worker.name.clone()).or_default();
                for (name, n) in counters.into_iter().filter_map(|(k, v)| Some((k, v.as_u64()?))) {
                    *sums.entry(name).or_default() += n;
                }
            }
        }
        all
    }
}

/// The usage of each worker, given its nodes' statistics. The workers of a host get equal shares of its memory, and of the
/// CPU time of its other threads, such as the journals'. So each process counts once in their sum.
fn usage(workers: &[Vec<&NodeStats>]) -> Vec<Usage> {
    let host = |stats: &NodeStats| stats.worker.as_ref().map(SocketAddr::ip);
    let of_worker = |nodes: &Vec<&NodeStats>| {
        let own = nodes[0];
        let others = workers.iter().map(|nodes| nodes[0]);
        let siblings = match host(own) {
            Some(_) => Vec::from_iter(others.filter(|other| host(other) == host(own))),
            None => vec![own],
        };
        let process_us = siblings.iter().map(|stats| stats.cpu_user_us + stats.cpu_system_us).max();
        let workers_us: u64 = siblings.iter().map(|stats| stats.worker_cpu_us).sum();
        let (rest_us, shares) = (process_us.unwrap_or(0).saturating_sub(workers_us), siblings.len() as u64);
        Usage {
            cpu_ns: 1000 * own.worker_cpu_us + 1000 * rest_us / shares,
            user_ticks: own.cpu_user_us,
            system_ticks: own.cpu_system_us,
            wakeups: nodes.iter().map(|stats| stats.counters.rounds).max().unwrap_or(0),
            preemptions: 0,
            rss_kib: own.rss_bytes / 1024 / shares,
        }
    };
    workers.iter().map(of_worker).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_workers_of_a_host_add_up_to_its_process() {
        let stats = |worker: &str, worker_cpu_us| NodeStats {
            worker: worker.parse().ok(),
            worker_cpu_us,
            cpu_user_us: 100,
            rss_bytes: 8192,
            ..NodeStats::default()
        };
        let [a, b, c, alone] = [("127.0.0.1:1", 60), ("127.0.0.1:2", 20), ("127.0.0.2:1", 90), ("", 0)]
            .map(|(worker, cpu_us)| stats(worker, cpu_us));
        let used = usage(&[vec![&a, &a], vec![&b], vec![&c], vec![&alone]]);
        let used = Vec::from_iter(used.iter().map(|usage| (usage.cpu_ns / 1000, usage.rss_kib)));
        assert_eq!(used, [(70, 4), (30, 4), (100, 8), (100, 8)]);
    }
}
