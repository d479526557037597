//! Estimates how many failures of hosts stop a deployment. Without `workers`, each node has its own host.
//!
//! The simulator finds the instances that the original protocol cannot do without. A node's failure disables its
//! instance: for all keys if the node shares fate or is not partitioned, and otherwise for the keys of its partition.
//! A node with replicas fails only with a majority of them.
//!
//! The simulation sends no `[[setup]]` requests, so the estimate is incomplete if all requests need them.

use super::{Experiment, JobError};
use anabranch::core::node::{Layout, NodeIndex, NodePosition, Protocol};
use anabranch_verifier::sim::Tester;
use anabranch_verifier::sim::outage::{Instance, REQUESTS, fatal_sets};
use serde::{Deserialize, Serialize};

/// A job that estimates the [`Outages`] of each deployment. The first is the original's.
#[derive(Debug, Serialize, Deserialize)]
pub struct Availability {
    /// The deployments, and the workload.
    pub availability_of: Experiment,
}

/// The failures that stop a deployment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outages {
    /// The number of hosts that have nodes.
    pub hosts: u32,
    /// Single hosts.
    pub singles: Fatal,
    /// Pairs of hosts, neither of which stops the service alone.
    pub pairs: Fatal,
}

/// A number of sets of hosts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fatal {
    /// All sets that stop the service.
    pub sets: u64,
    /// Those of them that stop it only for some keys.
    pub partial: u64,
}

impl Availability {
    pub(crate) fn run(&self, protocols: &[&'static dyn Protocol]) -> Result<Vec<Outages>, JobError> {
        let experiment = &self.availability_of;
        let (original, deployment) = experiment.parse(0, protocols)?;
        let layout = deployment.layout();
        let workload = experiment.workload()?.workload(original, &layout)?;
        let requests = (0..REQUESTS as u64).map(|n| workload.nth(n)).map(|one| (one.tag, one.args.to_vec()));
        let tester = Tester::new(original, Layout::clone(&layout), deployment.params)
            .map_err(|all| JobError::verifier(all.join("\n")))?;
        let fatal = fatal_sets(tester, &Vec::from_iter(requests)).map_err(JobError::verifier)?;
        let count = |number| {
            let (protocol, deployment) = experiment.parse(number, protocols)?;
            let layout = deployment.layout();
            let hosts = Vec::from_iter(deployment.processes(protocol).iter().map(|host| host.nodes()));
            Ok(Outages::of(original, &fatal, protocol, &layout, &hosts))
        };
        (0..experiment.deployments.len()).map(count).collect()
    }
}

impl Outages {
    /// Maps the `fatal` sets of the `original` to the `hosts` of a protocol that is derived from it.
    pub fn of(
        original: &dyn Protocol,
        fatal: &[Vec<Instance>],
        protocol: &dyn Protocol,
        layout: &Layout,
        hosts: &[Vec<NodeIndex>],
    ) -> Outages {
        let infos = protocol.role_infos;
        let nodes = |down: &[NodePosition], (role, instance): Instance| {
            let is_of = |node: &NodePosition| {
                let whole = infos[usize::from(node.role)].whole.unwrap_or(node.role);
                node.instance == instance
                    && protocol.roles[usize::from(whole)] == original.roles[usize::from(role)]
            };
            Vec::from_iter(down.iter().copied().filter(is_of))
        };
        let is_partial = |node: &NodePosition| {
            let role = usize::from(node.role);
            layout.roles[role].partitions > 1 && (protocol.is_sharded || !infos[role].shares_fate)
        };
        // Partitions of different roles may have different keys.
        let share_keys = |one: &NodePosition, other: &NodePosition| {
            let is_comparable = is_partial(one) && (protocol.is_sharded || one.role == other.role);
            !is_comparable || one.partition == other.partition
        };
        let has_all_keys = |lost: &Vec<NodePosition>| {
            lost.iter().any(|node| {
                let partitions = lost.iter().filter(|other| other.role == node.role).count();
                !is_partial(node) || partitions == layout.roles[usize::from(node.role)].partitions as usize
            })
        };
        let mut replicas = vec![0; layout.nodes() as usize];
        hosts.iter().flatten().for_each(|node| replicas[node.logical().0 as usize] += 1);
        // If the failure of these hosts stops the service: whether it does so only for some keys.
        let outage = |failed: &[usize]| {
            let mut down =
                Vec::from_iter(failed.iter().flat_map(|host| &hosts[*host]).map(|node| node.logical()));
            down.sort_unstable();
            let down =
                down.chunk_by(|a, b| a == b).filter(|lost| 2 * lost.len() >= replicas[lost[0].0 as usize]);
            let down = Vec::from_iter(down.filter_map(|lost| layout.position(lost[0])));
            let outage_of = |set: &Vec<Instance>| {
                let lost = Vec::from_iter(set.iter().map(|instance| nodes(&down, *instance)));
                let (first, last) = (lost.first()?, lost.last()?);
                let overlaps = first.iter().any(|one| last.iter().any(|other| share_keys(one, other)));
                overlaps.then(|| !lost.iter().all(has_all_keys))
            };
            fatal.iter().filter_map(outage_of).min()
        };
        let (mut singles, mut pairs, mut survived) =
            (Fatal::default(), Fatal::default(), Vec::<usize>::new());
        for host in 0..hosts.len() {
            if let Some(is_partial) = outage(&[host]) {
                singles.add(is_partial);
                continue;
            }
            let with_earlier = survived.iter().filter_map(|other| outage(&[*other, host]));
            with_earlier.for_each(|is_partial| pairs.add(is_partial));
            survived.push(host);
        }
        Outages { hosts: hosts.len() as u32, singles, pairs }
    }
}

impl Fatal {
    fn add(&mut self, is_partial: bool) {
        self.sets += 1;
        self.partial += u64::from(is_partial);
    }
}
