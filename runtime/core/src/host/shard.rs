//! The nodes of a host's own shard, and tables with an entry for each of them.
//!
//! Nodes of different shards never connect, so a host spends neither memory nor time on the other shards. A deployment
//! of a protocol that is not sharded is one shard.

use crate::node::{Batch, NodeIndex, shard_of};
use std::cell::Cell;
use std::ops::{Index, IndexMut};

thread_local! {
    /// Empty [batches](crate::node::Outbox::batches) for all nodes of a deployment. Only a macro-step needs them, so
    /// the hosts of a sharded protocol that run on one thread take turns with one table.
    pub(super) static SPARE_BATCHES: Cell<Vec<Batch>> = const { Cell::new(Vec::new()) };
}

/// The node numbers `first`, `first + step` and so on.
#[derive(Clone, Copy)]
pub(super) struct Shard {
    first: u32,
    step: u32,
    count: u32,
}

impl Shard {
    /// The shard of node `me`, in a deployment with these numbers of nodes and shards.
    pub fn of(me: u32, nodes: u32, shards: u32) -> Shard {
        let first = shard_of(NodeIndex(me), shards);
        Shard { first, step: shards, count: nodes.saturating_sub(first).div_ceil(shards) }
    }

    /// Whether the deployment has no other shard.
    #[inline]
    pub fn is_only(self) -> bool {
        self.step == 1
    }

    #[inline]
    pub fn numbers(self) -> impl Iterator<Item = u32> + Clone {
        (0..self.count).map(move |at| self.first + at * self.step)
    }

    #[inline]
    fn position(self, node: u32) -> Option<usize> {
        (node % self.step == self.first).then_some((node / self.step) as usize)
    }
}

/// A table by node number. Indexing panics for a node outside the shard, so use `get` for unchecked numbers.
pub(super) struct ByNode<T> {
    shard: Shard,
    /// The entries, if there is only one shard. An access then costs only the bounds check.
    dense: Vec<T>,
    /// The entries otherwise, by position in the shard.
    sparse: Vec<T>,
}

impl<T> ByNode<T> {
    pub fn new(shard: Shard, entry: impl FnMut(u32) -> T) -> ByNode<T> {
        let entries = shard.numbers().map(entry).collect();
        let (dense, sparse) = if shard.is_only() { (entries, Vec::new()) } else { (Vec::new(), entries) };
        ByNode { shard, dense, sparse }
    }

    #[inline]
    pub fn shard(&self) -> Shard {
        self.shard
    }

    #[inline]
    pub fn get(&self, node: u32) -> Option<&T> {
        if (node as usize) < self.dense.len() {
            return Some(&self.dense[node as usize]);
        }
        std::hint::cold_path();
        self.sparse.get(self.shard.position(node)?)
    }

    #[inline]
    pub fn get_mut(&mut self, node: u32) -> Option<&mut T> {
        if (node as usize) < self.dense.len() {
            return Some(&mut self.dense[node as usize]);
        }
        std::hint::cold_path();
        self.sparse.get_mut(self.shard.position(node)?)
    }

    /// The entries with their node numbers, in ascending order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.shard.numbers().zip(if self.shard.is_only() { &self.dense } else { &self.sparse })
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (u32, &mut T)> {
        self.shard.numbers().zip(self.dense.iter_mut().chain(&mut self.sparse))
    }
}

impl<T> Index<u32> for ByNode<T> {
    type Output = T;

    #[inline]
    fn index(&self, node: u32) -> &T {
        self.get(node).expect("a node of this shard")
    }
}

impl<T> IndexMut<u32> for ByNode<T> {
    #[inline]
    fn index_mut(&mut self, node: u32) -> &mut T {
        self.get_mut(node).expect("a node of this shard")
    }
}
