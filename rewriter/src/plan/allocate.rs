//! Divides a budget of nodes among roles, so that the busiest node has the least to do.

/// Nanoseconds per operation for each other node that a node exchanges batches with: a read and a write for each batch.
const PEER: f64 = 12.0;
/// Beyond this share of its role's inputs, a node gets larger batches instead of more of them.
const LARGE_BATCHES: f64 = 1.0 / 3.0;
/// A role is given spare nodes while it has this share of the bottleneck's load, since the model may underestimate it.
const CLOSE: f64 = 0.75;
/// The load that remains with one more partition must be below this share.
const WORTHWHILE: f64 = 0.99;
/// How many partitions may be added at once to a role that has one.
const FIRST_PARTITIONS: u32 = 7;

/// A role or part, with the work of its busiest instance.
#[derive(Clone, Debug)]
pub(super) struct Demand {
    pub instances: u32,
    /// Of each node. Every replica counts like the primary, since any of them may become it.
    pub replicas: u32,
    pub ns: f64,
    /// The roles that it exchanges messages with, and with how many of their instances.
    pub peers: Vec<(usize, u32)>,
    /// `None` if it cannot be partitioned.
    pub(crate) sharding: Option<Sharding>,
}

/// How well a role's work divides among partitions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sharding {
    /// The share of the work that belongs to the most frequent key.
    pub commonest: f64,
    /// With a sequencer: the nanoseconds that its steps cost each node of the instance.
    pub(crate) steps_ns: Option<f64>,
    /// Whether the protocol has the sequencer, or carries rows, even with one partition.
    pub is_built: bool,
    /// With inputs that have two keys: what carrying rows costs.
    pub(crate) carrying: Option<Carrying>,
    /// With a sequencer or `carry`: the nanoseconds that all partitions together spend deciding whether inputs must
    /// wait.
    pub(crate) gate_ns: f64,
}

impl Sharding {
    /// Plain partitioning, which a plan may still leave out.
    pub fn by(commonest: f64) -> Sharding {
        Sharding { commonest, steps_ns: None, is_built: false, carrying: None, gate_ns: 0.0 }
    }
}

/// The costs of `carry`, in nanoseconds per operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Carrying {
    /// The added work of all partitions together.
    pub ns: f64,
    /// The time for which the most frequent key is away. No number of partitions gets below it.
    pub(crate) away_ns: f64,
}

impl Demand {
    /// The nanoseconds per operation of each node or replica of an instance, given those of the busiest.
    pub fn each_node(&self, partitions: u32, busiest: f64) -> impl Iterator<Item = f64> + use<> {
        let hottest_key = self.sharding.map_or(0.0, |sharding| sharding.commonest * self.ns);
        let others =
            std::iter::repeat_n((busiest - hottest_key).max(0.0), partitions.saturating_sub(1) as usize);
        let nodes = std::iter::once(busiest).chain(others).chain(self.steps_ns(partitions));
        std::iter::repeat_n(nodes, self.replicas as usize).flatten()
    }

    fn steps_ns(&self, partitions: u32) -> Option<f64> {
        self.sharding.filter(|sharding| sharding.is_built || partitions > 1)?.steps_ns
    }

    /// Its nodes or their replicas, sequencers included.
    pub fn nodes(&self, partitions: u32) -> u32 {
        let each = partitions + u32::from(self.steps_ns(partitions).is_some());
        self.instances.saturating_mul(self.replicas).saturating_mul(each)
    }
}

/// The nanoseconds per operation of the busiest node of each role.
pub(super) fn costs(demands: &[Demand], partitions: &[u32]) -> Vec<f64> {
    let cost = |(demand, n): (&Demand, &u32)| {
        let commonest = demand.sharding.map_or(1.0, |sharding| sharding.commonest);
        let share = commonest + (1.0 - commonest) / f64::from(*n);
        let peers: u32 = demand.peers.iter().map(|(role, instances)| instances * partitions[*role]).sum();
        let built = demand.sharding.filter(|sharding| sharding.is_built || *n > 1);
        let work = demand.ns + built.map_or(0.0, |sharding| sharding.gate_ns);
        let ns = share * work + share.min(LARGE_BATCHES) * PEER * f64::from(peers);
        match built.and_then(|sharding| sharding.carrying) {
            // Every partition exchanges rows with every other one.
            Some(carrying) => (ns + share * (carrying.ns + PEER * f64::from(*n))).max(carrying.away_ns),
            None => ns + demand.steps_ns(*n).unwrap_or(0.0),
        }
    };
    demands.iter().zip(partitions).map(cost).collect()
}

pub(super) fn nodes(demands: &[Demand], partitions: &[u32]) -> u32 {
    demands.iter().zip(partitions).fold(0, |sum, (demand, n)| sum.saturating_add(demand.nodes(*n)))
}

/// Partitions per instance of each role. `None` if one node for each instance already exceeds the budget.
pub(super) fn allocate(demands: &[Demand], budget: u32) -> Option<Vec<u32>> {
    growth(demands, budget).last()
}

/// Ever larger allocations within the budget. Each relieves one of the busiest roles of the one before it.
pub(super) fn growth(demands: &[Demand], budget: u32) -> impl Iterator<Item = Vec<u32>> {
    let smallest = vec![1; demands.len()];
    let smallest = (nodes(demands, &smallest) <= budget).then_some(smallest);
    std::iter::successors(smallest, move |partitions: &Vec<u32>| {
        let before = costs(demands, partitions);
        let mut order: Vec<usize> = (0..demands.len()).collect();
        order.sort_by(|a, b| before[*b].total_cmp(&before[*a]));
        let highest = order.first().map_or(0.0, |role| before[*role]);
        let close = order.into_iter().take_while(|role| before[*role] >= CLOSE * highest);
        let mut options = close.filter(|role| demands[*role].sharding.is_some()).filter_map(|role| {
            // The first partitions may not yet pay for the cost of the mechanism.
            let further = if partitions[role] == 1 { 1..=FIRST_PARTITIONS } else { 1..=1 };
            let with = |further: u32| {
                let mut more = partitions.clone();
                more[role] += further;
                more
            };
            further.map(with).find(|more| {
                nodes(demands, more) <= budget && costs(demands, more)[role] < WORTHWHILE * before[role]
            })
        });
        options.next()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn demand(instances: u32, ns: f64, commonest: Option<f64>) -> Demand {
        let sharding = commonest.map(Sharding::by);
        Demand { instances, replicas: 1, ns, peers: Vec::new(), sharding }
    }

    #[test]
    fn every_instance_counts_against_the_budget() {
        let demands = [demand(1, 900.0, Some(0.0)), demand(3, 300.0, Some(0.0))];
        assert_eq!(allocate(&demands, 12), Some(vec![6, 2]));
        assert_eq!(allocate(&demands, 4), Some(vec![1, 1]));
        assert_eq!(allocate(&demands, 3), None);
    }

    #[test]
    fn nodes_that_cannot_raise_throughput_stay_unused() {
        assert_eq!(allocate(&[demand(1, 400.0, None), demand(1, 800.0, Some(0.0))], 100), Some(vec![1, 3]));
        assert_eq!(allocate(&[demand(1, 400.0, Some(1.0))], 100), Some(vec![1]));
    }
}
