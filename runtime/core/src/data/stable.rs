//! The hash that decides routing, `choose`, `index()` and `random()`.

use super::Data;
use crate::value::Value;

/// A hash function that never changes: the same on all machines and in all versions.
#[derive(Clone, Debug)]
pub struct StableHasher {
    state: u64,
}

impl StableHasher {
    /// A hasher that starts from a seed.
    pub fn new(seed: u64) -> StableHasher {
        StableHasher { state: seed ^ 0x9e37_79b9_7f4a_7c15 }
    }
    /// The hash of a text.
    pub fn of_text(seed: u64, text: &str) -> u64 {
        let mut hasher = StableHasher::new(seed);
        text.bytes().for_each(|byte| hasher.word(byte.into()));
        hasher.finish()
    }
    /// Feeds one word.
    #[inline]
    pub fn word(&mut self, word: u64) {
        self.state = mix(self.state ^ mix(word));
    }
    /// Feeds bytes, with their length.
    #[inline]
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.word(bytes.len() as u64);
        let (whole, rest) = bytes.as_chunks::<8>();
        whole.iter().for_each(|word| self.word(u64::from_le_bytes(*word)));
        if !rest.is_empty() {
            self.word(rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)));
        }
    }
    /// Feeds an integer of any width.
    #[inline]
    pub fn int(&mut self, n: i128) {
        self.word(n as u64);
        if n != i128::from(n as u64) {
            self.word((n >> 64) as u64);
        }
    }
    /// The result.
    #[inline]
    pub fn finish(&self) -> u64 {
        mix(self.state)
    }
}

/// The finaliser of SplitMix64 (Steele, Lea, Flood 2014).
#[inline]
pub(crate) fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

impl Value {
    /// Feeds the same data as the typed value's `stable_hash`. A tuple feeds its items in order, so a one-column tuple
    /// hashes like its column. An address feeds only its instance, so a role and its parts agree.
    pub fn stable_hash(&self, hasher: &mut StableHasher) {
        match self {
            Value::Unit => hasher.word(0),
            Value::Bool(b) => hasher.word(u64::from(*b)),
            Value::Int(n) => hasher.int(*n),
            Value::Duration(d) => d.stable_hash(hasher),
            Value::Str(s) => hasher.bytes(s.as_bytes()),
            Value::Bytes(b) => hasher.bytes(b),
            Value::Addr(_, instance) => hasher.word(u64::from(*instance)),
            Value::Id(id) => {
                hasher.word(u64::from(id.route) << 32 | u64::from(id.node));
                hasher.word(id.serial);
            }
            Value::Req(req) => {
                hasher.word(req.session);
                hasher.word(req.number);
            }
            Value::Tuple(items) => items.iter().for_each(|item| item.stable_hash(hasher)),
            Value::Option(None) => hasher.word(0),
            Value::Option(Some(item)) => {
                hasher.word(1);
                item.stable_hash(hasher);
            }
            Value::List(items) => {
                hasher.word(items.len() as u64);
                items.iter().for_each(|item| item.stable_hash(hasher));
            }
            Value::Variant(index, _, fields) => {
                hasher.word(u64::from(*index));
                fields.iter().for_each(|field| field.stable_hash(hasher));
            }
        }
    }

    /// The [`Data::route`] of the typed value.
    pub fn route(&self) -> u32 {
        if let Value::Id(id) = self {
            return id.route;
        }
        let mut hasher = StableHasher::new(0);
        self.stable_hash(&mut hasher);
        hasher.finish() as u32
    }
}
