//! Estimates the load of the busiest worker, if nodes share hosts with a worker for each core.
//!
//! A node stays on its worker, so the estimate packs nodes greedily, under the constraints that the runtime's placement
//! keeps. Every instance of a role counts like the busiest one, since any of them may become the leader.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// One of this many cores is left to the journal and the kernel, if nodes have a WAL.
const CORES_PER_JOURNAL_CORE: f64 = 5.0;
/// Further nodes have smaller batches, which the cost model does not see. So twice as many must gain 7%.
const SIZE_EXPONENT: f64 = 0.1;

/// Equal machines that the nodes share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hosts {
    /// How many there are; at least one.
    pub count: u32,
    /// The cores of each; at least one.
    pub cores: u32,
}

/// A role with its parts, in one shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Family {
    pub instances: u32,
    /// The nanoseconds per operation of each node of one instance.
    pub nodes: Vec<f64>,
}

impl Hosts {
    /// The workers of all hosts.
    pub fn workers(self) -> u32 {
        self.count.saturating_mul(self.cores)
    }

    /// The nanoseconds per operation that limit the throughput.
    pub(super) fn busiest_worker(self, mut families: Vec<Family>, has_wal: bool) -> f64 {
        let count = self.count as usize;
        let total = |family: &Family| family.nodes.iter().sum::<f64>();
        // A role with one instance comes last, since its nodes may use any host.
        families
            .sort_by(|a, b| (a.instances == 1).cmp(&(b.instances == 1)).then(total(b).total_cmp(&total(a))));
        let (mut totals, mut placed) = (vec![0.0_f64; count], vec![Vec::new(); count]);
        for mut family in families {
            family.nodes.sort_by(|a, b| b.total_cmp(a));
            let mut by_load = Vec::from_iter(0..count);
            by_load.sort_by(|a, b| totals[*a].total_cmp(&totals[*b]));
            // Instances share no host if there are enough, and have several only if there are enough for all of them.
            let instances = family.instances as usize;
            for instance in 0..instances {
                for ns in &family.nodes {
                    let own = by_load[instance % count..].iter().copied().step_by(instances);
                    let own = own.take((count / instances).max(1));
                    let host = own.min_by(|a, b| totals[*a].total_cmp(&totals[*b])).unwrap_or(0);
                    totals[host] += ns;
                    placed[host].push(*ns);
                }
            }
        }
        let cores = f64::from(self.cores);
        let usable = if has_wal { cores - (cores / CORES_PER_JOURNAL_CORE).round() } else { cores };
        let of_host = |(nodes, total): (Vec<f64>, f64)| self.pack(nodes).max(total / usable);
        placed.into_iter().zip(totals).map(of_host).fold(0.0, f64::max)
    }

    /// The load of a host's busiest worker, if each node joins the least busy one, and the most expensive comes first.
    fn pack(self, mut nodes: Vec<f64>) -> f64 {
        nodes.sort_by(|a, b| b.total_cmp(a));
        // The bits of floats that are not negative have their order.
        let mut workers = BinaryHeap::from(vec![Reverse(0_u64); nodes.len().min(self.cores as usize)]);
        for ns in nodes {
            if let Some(mut least) = workers.peek_mut() {
                least.0 = (f64::from_bits(least.0) + ns).to_bits();
            }
        }
        workers.into_iter().map(|load| f64::from_bits(load.0)).fold(0.0, f64::max)
    }
}

/// Ranks deployments on the same hosts by their busiest worker and their size. Lower is better.
pub(super) fn score(busiest_ns: f64, nodes: u32) -> f64 {
    busiest_ns * f64::from(nodes).powf(SIZE_EXPONENT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_stay_whole_and_instances_stay_apart() {
        let busiest = |count, cores, has_wal, instances, nodes: &[f64]| {
            let family = Family { instances, nodes: nodes.into() };
            Hosts { count, cores }.busiest_worker(vec![family], has_wal)
        };
        assert_eq!(busiest(1, 2, false, 1, &[1.0; 3]), 2.0);
        assert_eq!(busiest(3, 2, false, 1, &[1.0; 6]), 1.0);
        // One of two instances cannot use the third host.
        assert_eq!(busiest(3, 2, false, 2, &[1.0; 3]), 2.0);
        assert_eq!(busiest(3, 10, false, 3, &[1.0; 10]), 1.0);
        assert_eq!(busiest(3, 10, true, 3, &[1.0; 10]), 1.25);
    }
}
