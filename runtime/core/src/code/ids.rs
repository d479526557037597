//! Ids and random values, which depend only on a tick's seed and a rule's bindings.

use crate::data::StableHasher;
use crate::id::Id;
use crate::node::{Ids, Setup};
use rustc_hash::FxBuildHasher;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::{BuildHasher, Hash};

/// Generates the ids of `unique()`.
#[derive(Clone, Debug)]
pub struct Minter {
    node: u32,
    incarnation: u64,
    /// The tick's number within the incarnation, from 0.
    pub tick: u64,
    counter: u64,
    ids: Ids,
    /// The tick's seed.
    seed: u64,
    /// The counter value of each id of this tick whose binding may recur, by a stable hash of call site and binding. If
    /// ids are hashes, it holds how often each hash was generated.
    generated: BTreeMap<u64, u64>,
}

impl Minter {
    /// The generator for the node that `setup` describes.
    pub fn new(setup: &Setup) -> Minter {
        let name = if let Ids::Counted { name } = setup.ids { name } else { 0 };
        let node = u32::from(name) << 16 | setup.layout.index(setup.position).0;
        Minter {
            node,
            incarnation: setup.incarnation,
            tick: 0,
            counter: 0,
            ids: setup.ids,
            seed: 0,
            generated: BTreeMap::new(),
        }
    }
    /// Evaluates the `unique()` call `hole` of the expression `leaf`, for a binding that occurs once in the tick.
    /// `route` is the routing value of the driving event.
    #[inline]
    pub fn unique(
        &mut self,
        leaf: u32,
        hole: u64,
        route: u32,
        binding: impl FnOnce(&mut StableHasher),
    ) -> Id {
        let serial = match self.ids {
            Ids::Counted { .. } => {
                self.counter += 1;
                return self.counted(route, self.counter);
            }
            // If a faulty plan evaluates one binding twice, a counter gives two ids. A hash must do the same, or
            // simulation would hide the bug.
            Ids::Hashed | Ids::Seeded => {
                let hash = self.hash(leaf, hole, binding);
                let times = self.generated.entry(hash).or_default();
                hash.wrapping_add(std::mem::replace(times, *times + 1))
            }
        };
        Id { route, node: self.node, serial }
    }

    /// A busy node exhausts the serial's 40 counter bits within weeks. Higher bits are XORed into the random bits of
    /// `node`.
    #[inline]
    fn counted(&self, route: u32, count: u64) -> Id {
        let node = self.node ^ (((count >> 40) as u32) << 16);
        Id { route, node, serial: self.incarnation << 40 | (count & ((1 << 40) - 1)) }
    }

    fn hash(&self, leaf: u32, hole: u64, binding: impl FnOnce(&mut StableHasher)) -> u64 {
        let (epoch, tick) =
            if self.ids == Ids::Seeded { (self.seed, 0) } else { (self.incarnation, self.tick) };
        let mut hasher = StableHasher::new(epoch);
        hasher.word(tick);
        hasher.word(u64::from(leaf));
        hasher.word(hole);
        binding(&mut hasher);
        hasher.finish()
    }

    /// Like [`Minter::unique`], but returns the same id if the binding has already occurred in this tick.
    pub fn unique_again(
        &mut self,
        leaf: u32,
        hole: u64,
        route: u32,
        binding: impl FnOnce(&mut StableHasher),
    ) -> Id {
        if !matches!(self.ids, Ids::Counted { .. }) {
            return Id { route, node: self.node, serial: self.hash(leaf, hole, binding) };
        }
        let key = random(self.tick, leaf, hole, binding);
        if let Some(&count) = self.generated.get(&key) {
            return self.counted(route, count);
        }
        let id = self.unique(leaf, hole, route, |_| {});
        self.generated.insert(key, self.counter);
        id
    }
    /// The high-water mark: the number of ids generated, or of ticks if ids depend on the tick number.
    pub fn generated(&self) -> u64 {
        self.counter.max(self.tick)
    }
    /// Advances the counters to at least `upto`, a value of [`Minter::generated`].
    pub fn skip(&mut self, upto: u64) {
        (self.counter, self.tick) = (self.counter.max(upto), self.tick.max(upto));
    }
    /// Begins a tick.
    #[inline]
    pub fn begin(&mut self, seed: u64) {
        self.seed = seed;
    }
    /// Ends a tick.
    #[inline]
    pub fn end(&mut self) {
        self.tick += 1;
        if !self.generated.is_empty() {
            self.generated.clear();
        }
    }
}

/// Evaluates the `random()` call `hole` of the expression `leaf` for one binding.
pub fn random(seed: u64, leaf: u32, hole: u64, binding: impl FnOnce(&mut StableHasher)) -> u64 {
    let mut hasher = StableHasher::new(seed);
    hasher.word(u64::from(leaf));
    hasher.word(hole);
    binding(&mut hasher);
    hasher.finish()
}

/// Whether a lazy `forget` rule ([`crate::node::Node::lazy`]) sees the fact that gives this row's key; otherwise it
/// never does. True for half of the keys, and the same for every evaluator of the tick.
pub fn may_forget(seed: u64, relation: u32, key: impl FnOnce(&mut StableHasher)) -> bool {
    random(seed, u32::MAX, u64::from(relation), key) & 1 == 1
}

/// The stable hash of the data that `feed` writes.
pub fn hash(seed: u64, feed: impl FnOnce(&mut StableHasher)) -> u64 {
    let mut hasher = StableHasher::new(seed);
    feed(&mut hasher);
    hasher.finish()
}

/// The jitter of a timer's row, in `0..=most`. It comes from a hash that is the same in every process.
pub fn jitter(seed: u64, most: u64, row: &impl Hash) -> u64 {
    let mut hasher = StableHasher::new(seed);
    hasher.word(FxBuildHasher.hash_one(row));
    hasher.finish() % most.saturating_add(1).max(1)
}
