//! The values that a tick generates: `unique()`, `random()`, and the order used by `choose` and `index()`.
//!
//! These functions define the values, so the interpreter and the executor share them. Generated code must compute the
//! same numbers.

use anabranch_core::data::StableHasher;
use anabranch_core::id::Id;
use anabranch_core::node::Ids;
use anabranch_core::value::Value;
use anabranch_lang::ir::LeafId;

/// The stable hash of `values` under `seed`.
pub fn hash(values: &[Value], seed: u64) -> u64 {
    let mut hasher = StableHasher::new(seed);
    values.iter().for_each(|v| v.stable_hash(&mut hasher));
    hasher.finish()
}

/// The value of the `random()` call numbered `hole` in an expression, for one binding of the rule's named variables.
pub fn random(seed: u64, leaf: LeafId, hole: usize, binding: &[Value]) -> u64 {
    let mut hasher = StableHasher::new(seed);
    hasher.word(u64::from(leaf.0));
    hasher.word(hole as u64);
    binding.iter().for_each(|v| v.stable_hash(&mut hasher));
    hasher.finish()
}

/// Identifies the node and the tick that generate an id.
#[derive(Clone, Copy, Debug)]
pub struct Minter {
    /// The node's dense index.
    pub node: u32,
    /// The node's incarnation.
    pub incarnation: u64,
    /// The tick's number within the incarnation, from 0.
    pub tick: u64,
}

impl Minter {
    /// Creates a minter. Under `Ids::Seeded`, the tick's seed replaces the incarnation and the tick number.
    pub fn new(ids: Ids, node: u32, incarnation: u64, tick: u64, seed: u64) -> Minter {
        match ids {
            Ids::Seeded => Minter { node, incarnation: seed, tick: 0 },
            Ids::Counted { .. } | Ids::Hashed => Minter { node, incarnation, tick },
        }
    }
}

/// The value of `unique()` under `Ids::Hashed`. `key` is the first column of the driving event. The new id inherits the
/// route of `key`, so it is routed to the same partition.
pub fn unique(minter: Minter, leaf: LeafId, hole: usize, binding: &[Value], key: Option<&Value>) -> Id {
    let mut hasher = StableHasher::new(minter.incarnation);
    hasher.word(minter.tick);
    hasher.word(u64::from(leaf.0));
    hasher.word(hole as u64);
    binding.iter().for_each(|v| v.stable_hash(&mut hasher));
    let route = key.map_or(0, Value::route);
    Id { route, node: minter.node, serial: hasher.finish() }
}

/// The number of distinct values of `random()` that a search tries.
pub(crate) const RANDOM_VALUES: u32 = 2;

/// The value of `random()` in a search from source. It depends only on the seed modulo [`RANDOM_VALUES`], so two protocols can
/// generate the same value.
pub(crate) fn small_random(seed: u64) -> Value {
    Value::Int(4 + i128::from(seed % u64::from(RANDOM_VALUES)))
}
