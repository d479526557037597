//! Chooses the hosts of replicas, which balances the loads, and their member slots, which spreads the primaries.

use super::{Node, Place};
use anabranch_core::node::NodeIndex;
use anabranch_core::replica::SLOTS;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Replicated nodes that have the same slots on the same hosts: one node, or those that share fate.
#[derive(Default)]
struct Unit {
    nodes: BTreeSet<NodeIndex>,
    weight: u64,
    turn: usize,
    count: usize,
    /// The slots that were in use, with their hosts if these remain.
    old: BTreeMap<u8, Option<usize>>,
    hosts: Vec<usize>,
    /// The host of the preferred primary.
    primary: usize,
}

impl Unit {
    /// Gives slots to `hosts`, so that the preferred primary is on a host with few `primaries`. Returns that host too.
    fn arrange(&self, mut hosts: Vec<usize>, primaries: &[u64]) -> (usize, BTreeMap<u8, usize>) {
        let mut take = |old: Option<usize>| Some(hosts.remove(hosts.iter().position(|&it| Some(it) == old)?));
        let kept = BTreeMap::from_iter(self.old.iter().filter_map(|(&slot, &old)| Some((slot, take(old)?))));
        let mut free = Vec::from_iter((0..SLOTS).filter(|slot| !kept.contains_key(slot)));
        free.sort_by_key(|slot| self.old.contains_key(slot));
        let (added, unused) = (hosts.len(), usize::from(SLOTS) - self.old.len());
        let options = (0..(unused.saturating_sub(added) + 1) * added.max(1)).map(|option| {
            let mut slots = kept.clone();
            slots.extend((0..added).map(|at| (free[option / added + at], hosts[(option + at) % added])));
            (*slots.values().nth(self.turn % self.count).expect("each replica has a host"), slots)
        });
        // Ties rotate. Otherwise every third node, and so one of three workers, would have all primaries of a host.
        let rank = |host: usize| (primaries[host], (host + self.turn / self.count) % primaries.len());
        options.min_by_key(|(host, _)| rank(*host)).expect("there is an option")
    }

    fn moved(&self, from: usize, to: usize) -> Vec<usize> {
        self.hosts.iter().map(|&host| if host == from { to } else { host }).collect()
    }
}

/// Returns the host of each replica, in its new slot. `loads` has the weights of the nodes without replicas.
pub(super) fn assign(
    replicas: &[Node],
    previous: &BTreeMap<NodeIndex, Option<Place>>,
    mut loads: Vec<u64>,
) -> Vec<(NodeIndex, usize)> {
    let (mut units, all) = (BTreeMap::<_, Unit>::new(), loads.len());
    for group in replicas.chunk_by(|one, other| one.index.logical() == other.index.logical()) {
        let (Node { index, position, fate, weight, .. }, count) = (&group[0], group.len());
        let turn = fate.map_or(index.logical().0, |_| position.instance) as usize;
        let unit = units.entry((*fate, turn, count)).or_insert(Unit { turn, count, ..Unit::default() });
        unit.nodes.insert(index.logical());
        unit.weight += weight;
        let host = |slot| Some(previous.get(&index.replica(slot))?.map(|it| it.host).filter(|&it| it < all));
        unit.old.extend((0..SLOTS).filter_map(|slot| Some((slot, host(slot)?))));
    }
    let (mut units, mut primaries) = (Vec::from_iter(units.into_values()), vec![0u64; all]);
    units.sort_by_key(|unit| Reverse(unit.weight));
    for unit in &mut units {
        unit.hosts = (0..all).filter(|&host| unit.old.values().any(|&old| old == Some(host))).collect();
        unit.hosts.iter().for_each(|&host| loads[host] += unit.weight);
    }
    let is_new = Vec::from_iter(loads.iter().map(|&load| load == 0));
    for unit in &mut units {
        if unit.hosts.len() > unit.count {
            let (old, count) = (std::mem::take(&mut unit.hosts), unit.count as u32);
            let subset = |bits: u32| (0..old.len()).filter(|i| bits >> i & 1 == 1).map(|i| old[i]).collect();
            let subsets = (0..1u32 << old.len()).filter(|bits| bits.count_ones() == count).map(subset);
            let load = |hosts: &[usize]| hosts.iter().map(|&host| loads[host]).sum::<u64>();
            let cost = |it: &Vec<usize>| load(it) + primaries[unit.arrange(it.clone(), &primaries).0];
            unit.hosts = subsets.min_by_key(cost).expect("there is a subset");
            old.iter().filter(|host| !unit.hosts.contains(host)).for_each(|&it| loads[it] -= unit.weight);
        }
        while unit.hosts.len() < unit.count {
            let own = |host: usize| unit.hosts.iter().filter(|&&other| other == host).count();
            let host = (0..all).min_by_key(|&host| (own(host), loads[host])).expect("there is a host");
            unit.hosts.push(host);
            loads[host] += unit.weight;
        }
        unit.primary = unit.arrange(unit.hosts.clone(), &primaries).0;
        primaries[unit.primary] += unit.weight;
    }
    // Moves fill the new hosts, and reduce differences of more than a tenth. Each lowers the sum of the squared loads.
    let mut pairs = Vec::from_iter((0..all * all).map(|pair| (pair / all, pair % all)));
    loop {
        pairs.sort_by_key(|&(from, to)| (Reverse(loads[from]), loads[to]));
        let useful = |&&(from, to): &&(usize, usize)| is_new[to] || 10 * loads[from] > 11 * loads[to];
        let best = pairs.iter().filter(useful).find_map(|&(from, to)| {
            let may_move = |it: &Unit| loads[from] > loads[to] + it.weight && !it.hosts.contains(&to);
            let some = units.iter().enumerate().filter(|(_, it)| may_move(it) && it.hosts.contains(&from));
            // A few candidates suffice to spread the primaries.
            let costs = some.take(32).map(|(number, unit)| {
                let primary = unit.arrange(unit.moved(from, to), &primaries).0;
                (primaries[primary] as i64 - primaries[unit.primary] as i64, number, primary, from, to)
            });
            costs.min()
        });
        let Some((_, number, primary, from, to)) = best else { break };
        let unit = &mut units[number];
        (loads[from], loads[to]) = (loads[from] - unit.weight, loads[to] + unit.weight);
        primaries[unit.primary] -= unit.weight;
        primaries[primary] += unit.weight;
        (unit.hosts, unit.primary) = (unit.moved(from, to), primary);
    }
    let mut host_of = Vec::new();
    for unit in &units {
        primaries[unit.primary] -= unit.weight;
        let (primary, slots) = unit.arrange(unit.hosts.clone(), &primaries);
        primaries[primary] += unit.weight;
        for (slot, host) in slots {
            host_of.extend(unit.nodes.iter().map(|node| (node.replica(slot), host)));
        }
    }
    host_of
}
