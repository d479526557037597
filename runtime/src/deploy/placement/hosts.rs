//! Chooses each node's host.

use super::Node;
use crate::deploy::Deployment;
use anabranch_core::node::Protocol;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Nodes that belong on one host: an instance in one shard. If a role has one instance, each node that does not share
/// fate is a group by itself.
#[derive(Default)]
struct Group {
    /// Its index in [`Hosts::rivals`].
    rivals: usize,
    is_spare: bool,
    /// Heaviest first.
    nodes: Vec<usize>,
    weight: u64,
    /// How many hosts it should have. More than one if it would overload a host.
    width: usize,
    hosts: Vec<usize>,
}

/// Groups that belong on different hosts: the instances of a role in one shard.
#[derive(Default)]
struct Rivals {
    initial: usize,
    all: usize,
    /// By host: how many of them have been given that host.
    placed: BTreeMap<usize, usize>,
    /// By host: how many of them were there in the previous placement.
    previous: BTreeMap<usize, usize>,
}

struct Hosts<'a> {
    nodes: &'a [Node],
    rivals: Vec<Rivals>,
    host_of: Vec<Option<usize>>,
    /// The weight on each host.
    loads: Vec<u64>,
    total: u64,
}

/// Returns the host of each node. `present` has the hosts on which nodes stay if they can.
pub(super) fn assign(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    nodes: &[Node],
    count: usize,
    present: Vec<Option<usize>>,
) -> Vec<usize> {
    let (mut groups, rivals) = groups(protocol, deployment, nodes);
    let total = nodes.iter().map(|node| node.weight).sum();
    let mut hosts = Hosts { nodes, rivals, host_of: present, loads: vec![0; count], total };
    // Up to this load, either other hosts have as much or the heaviest node is the bottleneck.
    let heaviest = nodes.iter().map(|node| node.weight).max().unwrap_or(1);
    let capacity = total.div_ceil(count as u64).max(heaviest * super::per_host(deployment) as u64);
    for group in &mut groups {
        let wanted = if 4 * group.weight > 5 * capacity { group.weight.div_ceil(capacity) } else { 1 };
        group.width = (wanted as usize).min(count / hosts.rivals[group.rivals].all).max(1);
        for (host, weight) in hosts.pieces(group) {
            hosts.loads[host] += weight;
            *hosts.rivals[group.rivals].previous.entry(host).or_default() += 1;
        }
    }
    let new = Vec::from_iter((0..count).filter(|&host| hosts.loads[host] == 0));
    for phase in groups.chunk_by_mut(|one, other| one.is_spare == other.is_spare) {
        phase.iter_mut().for_each(|group| hosts.keep(group));
        phase.iter_mut().filter(|group| group.hosts.is_empty()).for_each(|group| hosts.choose(group));
    }
    groups.iter_mut().for_each(|group| hosts.settle(group));
    if new.len() < count {
        groups.iter_mut().for_each(|group| hosts.fill(group, &new));
    }
    hosts.host_of.into_iter().map(|host| host.expect("each node is in a group")).collect()
}

/// All groups in the order in which they choose: initial members before spare slots, and then heaviest first.
fn groups(protocol: &dyn Protocol, deployment: &Deployment, nodes: &[Node]) -> (Vec<Group>, Vec<Rivals>) {
    let (mut groups, mut rivals) = (BTreeMap::<_, Group>::new(), Vec::<Rivals>::new());
    let mut indices = BTreeMap::new();
    for (number, Node { position, shard, weight, .. }) in nodes.iter().enumerate() {
        let whole = protocol.whole(position.role);
        let role = &deployment.roles[usize::from(whole)];
        let is_alone = role.instances == 1 && !protocol.role(position.role).shares_fate;
        let index = *indices.entry((whole, *shard, is_alone.then_some(number))).or_insert_with(|| {
            rivals.push(Rivals::default());
            rivals.len() - 1
        });
        let group = groups.entry((index, position.instance)).or_insert_with(|| {
            let is_spare = position.instance >= role.instances.saturating_sub(role.spare);
            rivals[index].all += 1;
            rivals[index].initial += usize::from(!is_spare);
            Group { rivals: index, is_spare, ..Group::default() }
        });
        group.nodes.push(number);
        group.weight += weight;
    }
    let mut groups = Vec::from_iter(groups.into_values());
    groups.iter_mut().for_each(|group| group.nodes.sort_by_key(|&node| Reverse(nodes[node].weight)));
    groups.sort_by_key(|group| (group.is_spare, Reverse(group.weight)));
    (groups, rivals)
}

impl Hosts<'_> {
    /// The hosts on which the group's nodes are, with their weights there, heaviest first.
    fn pieces(&self, group: &Group) -> Vec<(usize, u64)> {
        let mut pieces = BTreeMap::new();
        for &node in &group.nodes {
            if let Some(host) = self.host_of[node] {
                *pieces.entry(host).or_insert(0) += self.nodes[node].weight;
            }
        }
        let mut pieces = Vec::from_iter(pieces);
        pieces.sort_by_key(|&(_, weight)| Reverse(weight));
        pieces
    }

    /// How many of the group and its rivals have been given `host`.
    fn crowd(&self, group: &Group, host: usize) -> usize {
        self.rivals[group.rivals].placed.get(&host).copied().unwrap_or(0)
    }

    fn claim(&mut self, group: &mut Group, host: usize) {
        *self.rivals[group.rivals].placed.entry(host).or_default() += 1;
        group.hosts.push(host);
    }

    fn put(&mut self, node: usize, host: usize) {
        if let Some(old) = self.host_of[node].replace(host) {
            self.loads[old] -= self.nodes[node].weight;
        }
        self.loads[host] += self.nodes[node].weight;
    }

    /// Gives a group one of its present hosts, if its rivals can then still be spread evenly.
    fn keep(&mut self, group: &mut Group) {
        let rivals = &self.rivals[group.rivals];
        let members = if group.is_spare { rivals.all } else { rivals.initial };
        let (each, extra) = (members / self.loads.len(), members % self.loads.len());
        let has_extra = rivals.placed.values().filter(|&&placed| placed > each).count() < extra;
        let has_room = |host: &usize| self.crowd(group, *host) < each + usize::from(has_extra);
        if let Some(host) = self.pieces(group).into_iter().map(|(host, _)| host).find(has_room) {
            self.claim(group, host);
        }
    }

    /// Gives hosts to a group that has none.
    fn choose(&mut self, group: &mut Group) {
        for _ in 0..group.width {
            // A rival that has not chosen yet would have to leave its present host.
            let previous = &self.rivals[group.rivals].previous;
            let key = |&host: &usize| (self.crowd(group, host), previous.get(&host), self.loads[host]);
            let host = (0..self.loads.len()).min_by_key(key).expect("there is a host");
            if group.hosts.is_empty() || (self.crowd(group, host) == 0 && !previous.contains_key(&host)) {
                self.claim(group, host);
            }
        }
        self.gather(group);
    }

    /// Lets a group also keep its other present hosts, unless a rival is there.
    fn settle(&mut self, group: &mut Group) {
        for (host, _) in self.pieces(group) {
            if self.crowd(group, host) == 0 {
                self.claim(group, host);
            }
        }
        self.gather(group);
    }

    /// Puts each node that is not on a host of its group on the least loaded of these.
    fn gather(&mut self, group: &Group) {
        for &node in &group.nodes {
            if self.host_of[node].is_none_or(|host| !group.hosts.contains(&host)) {
                let least = group.hosts.iter().min_by_key(|&&host| self.loads[host]);
                self.put(node, *least.expect("the group has a host"));
            }
        }
    }

    /// Whether a move brings `to` closer to the average load, and takes `from` no further from it.
    fn balances(&self, weight: u64, from: usize, to: usize) -> bool {
        let twice_fair = 2.0 * self.total as f64 / self.loads.len() as f64;
        (2 * self.loads[from] - weight) as f64 >= twice_fair
            && ((2 * self.loads[to] + weight) as f64) < twice_fair
    }

    /// Moves nodes to the `new` hosts while that improves the balance: single nodes if the group should have more
    /// hosts, and otherwise all its nodes of one host.
    fn fill(&mut self, group: &mut Group, new: &[usize]) {
        let free = |hosts: &Self, group: &Group| {
            let unclaimed = new.iter().copied().filter(|&host| hosts.crowd(group, host) == 0);
            unclaimed.min_by_key(|&host| hosts.loads[host])
        };
        while group.hosts.len() < group.width
            && let Some(to) = free(self, group)
        {
            self.claim(group, to);
            for &node in &group.nodes {
                if self.host_of[node].is_some_and(|from| self.balances(self.nodes[node].weight, from, to)) {
                    self.put(node, to);
                }
            }
        }
        for (from, weight) in self.pieces(group) {
            let Some(to) = free(self, group).filter(|&to| self.balances(weight, from, to)) else { continue };
            self.claim(group, to);
            for &node in &group.nodes {
                if self.host_of[node] == Some(from) {
                    self.put(node, to);
                }
            }
        }
    }
}
