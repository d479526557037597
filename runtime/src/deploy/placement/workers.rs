//! Chooses each node's worker on its host.

use super::{Node, Place};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Nodes that get the same worker index: one node, or a shard's nodes on several hosts.
struct Item {
    nodes: Vec<usize>,
    /// Their weight on each of their hosts, by the host's row in the loads.
    weights: BTreeMap<usize, u64>,
    /// The workers that they may get.
    workers: Range<usize>,
}

/// Spreads the nodes of each host over at most `count` workers. Nodes stay in their `previous` places if they can.
pub(super) fn assign(
    nodes: &[Node],
    count: usize,
    host_of: &[usize],
    previous: &[Option<Place>],
) -> Vec<Place> {
    let kept = |node: usize| {
        let place = previous.get(node).copied().flatten()?;
        (place.host == host_of[node] && place.worker < count).then_some(place.worker)
    };
    let mut hosts = BTreeMap::<usize, BTreeMap<u32, Vec<usize>>>::new();
    for (number, (node, &host)) in nodes.iter().zip(host_of).enumerate() {
        hosts.entry(host).or_default().entry(node.shard).or_default().push(number);
    }
    let mut worker_of = Vec::from_iter((0..host_of.len()).map(|node| kept(node).unwrap_or(0)));
    let (mut whole_shards, mut all_loads) = (BTreeMap::<u32, Item>::new(), Vec::new());
    for shards in hosts.values() {
        let (mut loads, members) = (vec![0; count], Vec::from_iter(shards.values().flatten().copied()));
        for &node in &members {
            kept(node).into_iter().for_each(|worker| loads[worker] += nodes[node].weight);
        }
        if shards.len() >= count {
            for &node in &members {
                let new = || Item { nodes: Vec::new(), weights: BTreeMap::new(), workers: 0..count };
                let item = whole_shards.entry(nodes[node].shard).or_insert_with(new);
                match kept(node) {
                    Some(worker) => item.workers = worker..worker + 1,
                    None => {
                        item.nodes.push(node);
                        *item.weights.entry(all_loads.len()).or_default() += nodes[node].weight;
                    }
                }
            }
            all_loads.push(loads);
            continue;
        }
        let is_new = loads.iter().all(|&load| load == 0);
        let weight = |shard: &Vec<usize>| shard.iter().map(|&node| nodes[node].weight).sum::<u64>();
        let mut items = Vec::new();
        for (shard, own) in shards.values().zip(divide(count, &Vec::from_iter(shards.values().map(weight)))) {
            items.extend(shard.iter().filter(|&&node| kept(node).is_none()).map(|&node| Item {
                nodes: vec![node],
                weights: BTreeMap::from([(0, nodes[node].weight)]),
                workers: if is_new { own.clone() } else { 0..count },
            }));
        }
        pack(items, &[loads], &mut worker_of);
        if is_new {
            // A shard may not need all its workers.
            let used = Vec::from_iter(BTreeSet::from_iter(members.iter().map(|&node| worker_of[node])));
            for &node in &members {
                worker_of[node] = used.partition_point(|&worker| worker < worker_of[node]);
            }
        }
    }
    let items = whole_shards.into_values().filter(|item| !item.nodes.is_empty());
    pack(items.collect(), &all_loads, &mut worker_of);
    host_of.iter().zip(worker_of).map(|(&host, worker)| Place { host, worker }).collect()
}

/// Divides `count` workers among fewer shards, in proportion to their weights.
fn divide(count: usize, weights: &[u64]) -> Vec<Range<usize>> {
    let mut shares = vec![1usize; weights.len()];
    for _ in weights.len()..count {
        let load = |&shard: &usize| Reverse((weights[shard] << 10) / shares[shard] as u64);
        let busiest = (0..weights.len()).min_by_key(load).expect("a host has a shard");
        shares[busiest] += 1;
    }
    let mut end = 0;
    let next = |share: usize| {
        end += share;
        end - share..end
    };
    shares.into_iter().map(next).collect()
}

/// Gives each item a worker, heaviest first, and uses fewer workers if the busiest is then no busier. `loads` has the
/// weight that is already on each worker of each host.
fn pack(mut items: Vec<Item>, loads: &[Vec<u64>], worker_of: &mut [usize]) {
    items.sort_by_cached_key(|item| Reverse(item.weights.values().sum::<u64>()));
    // An item gets the first worker whose load stays within `limit`, or else the least loaded one.
    let attempt = |limit: u64| {
        let (mut loads, mut chosen) = (loads.to_vec(), Vec::new());
        for item in &items {
            let load_with = |&worker: &usize| {
                item.weights.iter().map(|(&row, weight)| loads[row][worker] + weight).fold(limit, u64::max)
            };
            let worker = item.workers.clone().min_by_key(load_with).expect("an item may get a worker");
            item.weights.iter().for_each(|(&row, weight)| loads[row][worker] += weight);
            chosen.push(worker);
        }
        let used = loads.iter().flatten().copied().filter(|&load| load > 0);
        ((used.clone().max().unwrap_or(0), used.count()), chosen)
    };
    let (cost, even) = attempt(0);
    let (tight_cost, tight) = attempt(cost.0);
    for (item, worker) in items.iter().zip(if tight_cost < cost { tight } else { even }) {
        item.nodes.iter().for_each(|&node| worker_of[node] = worker);
    }
}
