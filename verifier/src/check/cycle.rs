//! Finds cycles in graphs whose edges are labelled with reasons.

use petgraph::algo::kosaraju_scc;
use petgraph::graph::{DiGraph, NodeIndex};
use std::collections::{BTreeMap, VecDeque};

/// A directed graph over `0..n`.
pub(super) struct Graph<E> {
    /// Each node's outgoing edges, by (target, rank). Only the first edge of each rank between two nodes is kept.
    out: Vec<BTreeMap<(usize, u8), E>>,
    rank: fn(&E) -> u8,
}

impl<E: Clone> Graph<E> {
    /// Creates a graph without edges. `rank` classifies the reasons; lower ranks give better explanations.
    pub fn new(nodes: usize, rank: fn(&E) -> u8) -> Graph<E> {
        Graph { out: (0..nodes).map(|_| BTreeMap::new()).collect(), rank }
    }

    /// Adds an edge. Self-loops are ignored.
    pub fn add(&mut self, from: usize, to: usize, why: E) {
        if from != to {
            let rank = (self.rank)(&why);
            self.out[from].entry((to, rank)).or_insert(why);
        }
    }

    /// The successors of a node, possibly with duplicates.
    pub fn after(&self, node: usize) -> impl Iterator<Item = usize> {
        self.out[node].keys().map(|(to, _)| *to)
    }

    /// A shortest cycle over edges of the allowed ranks, as a list of nodes with their outgoing edges.
    pub fn cycle(&self, allowed: impl Fn(u8) -> bool) -> Option<Vec<(usize, E)>> {
        let core = self.core(&allowed);
        let mut best: Option<Vec<(usize, E)>> = None;
        for &start in &core {
            if let Some(path) = self.back_to(start, &allowed)
                && best.as_ref().is_none_or(|b| path.len() < b.len())
            {
                best = Some(path);
            }
            if best.as_ref().is_some_and(|b| b.len() == 2) {
                break;
            }
        }
        best
    }

    /// A shortest cycle with exactly one edge of rank `kind`. All other edges have allowed ranks.
    pub(crate) fn cycle_with_one(&self, kind: u8, allowed: impl Fn(u8) -> bool) -> Option<Vec<(usize, E)>> {
        let mut best: Option<Vec<(usize, E)>> = None;
        for (from, out) in self.out.iter().enumerate() {
            for ((to, rank), why) in out {
                if *rank != kind {
                    continue;
                }
                let Some(rest) = self.path(*to, from, &allowed) else { continue };
                if best.as_ref().is_none_or(|b| rest.len() + 1 < b.len()) {
                    let mut cycle = vec![(from, why.clone())];
                    cycle.extend(rest);
                    best = Some(cycle);
                }
            }
        }
        best
    }

    /// The nodes that are on a cycle of allowed edges, in ascending order.
    fn core(&self, allowed: &impl Fn(u8) -> bool) -> Vec<usize> {
        let edges = self.out.iter().enumerate().flat_map(|(from, out)| {
            out.keys().filter(|(_, rank)| allowed(*rank)).map(move |(to, _)| (from as u32, *to as u32))
        });
        let components = kosaraju_scc(&DiGraph::<(), ()>::from_edges(edges));
        let cyclic = components.into_iter().filter(|component| component.len() > 1);
        let mut nodes: Vec<usize> = cyclic.flatten().map(NodeIndex::index).collect();
        nodes.sort_unstable();
        nodes
    }

    /// A shortest path of at least one edge, over edges of any rank.
    pub(crate) fn any_path(&self, from: usize, to: usize) -> Option<Vec<(usize, E)>> {
        self.search(from, to, &|_| true)
    }

    fn back_to(&self, start: usize, allowed: &impl Fn(u8) -> bool) -> Option<Vec<(usize, E)>> {
        self.search(start, start, allowed)
    }

    fn path(&self, from: usize, to: usize, allowed: &impl Fn(u8) -> bool) -> Option<Vec<(usize, E)>> {
        if from == to { Some(Vec::new()) } else { self.search(from, to, allowed) }
    }

    /// A shortest path of at least one edge.
    fn search(&self, from: usize, to: usize, allowed: &impl Fn(u8) -> bool) -> Option<Vec<(usize, E)>> {
        let mut reached: BTreeMap<usize, (usize, E)> = BTreeMap::new();
        let mut todo = VecDeque::from([from]);
        while let Some(node) = todo.pop_front() {
            for ((next, _), why) in self.out[node].iter().filter(|((_, rank), _)| allowed(*rank)) {
                if reached.contains_key(next) {
                    continue;
                }
                reached.insert(*next, (node, why.clone()));
                if *next == to {
                    let mut path = Vec::new();
                    let mut at = to;
                    while path.is_empty() || at != from {
                        let (before, why) = reached[&at].clone();
                        path.push((before, why));
                        at = before;
                    }
                    path.reverse();
                    return Some(path);
                }
                todo.push_back(*next);
            }
        }
        None
    }
}
