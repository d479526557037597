//! Seeded hash functions that treat a key as a sequence of words. In sequential keys, the counter is the last word.
//!
//! Table hashes depend on a random per-process secret, so that clients cannot choose keys that collide. A program's
//! behaviour must not depend on these hashes.

use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The odd number that seeds all table hashes. It is 0 until it is set or first used.
static SECRET: AtomicU64 = AtomicU64::new(0);
/// The default secret. Simulations use it to be reproducible, since a tick's messages leave in the order of rows.
const KNOWN: u64 = 0xf135_7aea_2e62_a9c5;

/// Seeds the table hashes of this process with a random number. The seed cannot change while tables exist, so only the
/// first call has an effect, and only before any table has a row.
pub fn seed_hashes(random: u64) {
    let mut secret = random | 1;
    while !scatters(secret) {
        secret = secret.wrapping_mul(KNOWN).wrapping_add(2);
    }
    settle(secret);
}

/// Whether the small multiples of `secret` are far apart, so that sequential keys spread well. True for most numbers.
fn scatters(secret: u64) -> bool {
    let from_zero = |n: u64| u128::from((secret.wrapping_mul(n) as i64).unsigned_abs());
    (1..1 << 12).all(|n| from_zero(n) * u128::from(n) >= 1 << 55)
}

#[cold]
fn settle(secret: u64) -> u64 {
    SECRET.compare_exchange(0, secret, Relaxed, Relaxed).err().unwrap_or(secret)
}

#[inline(always)]
pub(super) fn secret() -> u64 {
    match SECRET.load(Relaxed) {
        0 => settle(KNOWN),
        secret => secret,
    }
}

/// Mixes a word so that collisions cannot be predicted without the secret. The secret is in both factors, because a
/// factor of 0 or `u64::MAX` would make the result independent of the other.
#[inline(always)]
pub(super) fn mix(word: u64, secret: u64) -> u64 {
    fold(word ^ secret.rotate_left(32), secret)
}

/// Both halves of a product, combined.
#[inline(always)]
fn fold(a: u64, b: u64) -> u64 {
    let product = u128::from(a) * u128::from(b);
    product as u64 ^ (product >> 64) as u64
}

/// A hash function of words.
pub trait Words: Default {
    /// Takes the next word.
    fn word(&mut self, word: u64);
    /// The hash of the words so far.
    fn hash(&self) -> u64;
}

/// The hash of a key.
#[inline(always)]
pub fn hash_by<W: Words>(key: &(impl Hash + ?Sized)) -> u64 {
    let mut words = ByWords(W::default());
    key.hash(&mut words);
    words.0.hash()
}

#[inline(never)]
fn hash_bytes(bytes: &[u8]) -> u64 {
    let (secret, length) = (secret(), (bytes.len() as u64) << 56);
    let (blocks, words) = bytes.as_chunks::<8>().0.as_chunks::<4>();
    let next = |hash: u64, word: &[u8; 8]| mix(hash ^ u64::from_le_bytes(*word), secret);
    let mut start = length;
    if !blocks.is_empty() {
        // Two independent chains, whose multiplications overlap. Each takes two words at once.
        let pair = |hash: u64, a: &[u8; 8], b: &[u8; 8]| {
            fold(hash ^ u64::from_le_bytes(*a), secret ^ u64::from_le_bytes(*b))
        };
        let seeds = (mix(length, secret), mix(!length, secret));
        let (x, y) = blocks.iter().fold(seeds, |(x, y), [a, b, c, d]| (pair(x, a, b), pair(y, c, d)));
        start = mix(x, secret) ^ y;
    }
    let whole = words.iter().fold(start, next);
    mix(whole ^ crate::wire::last_word(bytes), secret)
}

/// Feeds a key as words: an integer is one word, and a byte string is hashed into one.
struct ByWords<W>(W);

impl<W: Words> Hasher for ByWords<W> {
    #[inline(always)]
    fn finish(&self) -> u64 {
        self.0.hash()
    }
    #[inline(always)]
    fn write(&mut self, bytes: &[u8]) {
        self.0.word(hash_bytes(bytes));
    }
    #[inline(always)]
    fn write_u8(&mut self, n: u8) {
        self.0.word(u64::from(n));
    }
    #[inline(always)]
    fn write_u16(&mut self, n: u16) {
        self.0.word(u64::from(n));
    }
    #[inline(always)]
    fn write_u32(&mut self, n: u32) {
        self.0.word(u64::from(n));
    }
    #[inline(always)]
    fn write_u64(&mut self, n: u64) {
        self.0.word(n);
    }
    #[inline(always)]
    fn write_u128(&mut self, n: u128) {
        self.0.word((n >> 64) as u64);
        self.0.word(n as u64);
    }
    #[inline(always)]
    fn write_usize(&mut self, n: usize) {
        self.0.word(n as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_that_spread_badly_are_detected() {
        assert!(scatters(KNOWN));
        // The multiples of this number by 4, 8, 12 … are adjacent.
        assert!(!scatters((1 << 62) + 1));
        let good = (0..1000u64).filter(|n| scatters(n.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)).count();
        assert!(good > 500, "{good}");
    }

    /// Words that collide under one secret do not under another.
    #[test]
    fn collisions_depend_on_the_secret() {
        let words = |secret| (0..1u64 << 16).map(move |word| mix(word, secret) >> 50);
        let meet: Vec<u64> =
            words(KNOWN).zip(0..).filter(|(hash, _)| *hash == 7).map(|(_, word)| word).collect();
        assert!(meet.len() > 1);
        let mut others: Vec<u64> = meet.iter().map(|word| mix(*word, KNOWN + 2) >> 50).collect();
        others.sort_unstable();
        others.dedup();
        assert!(others.len() > 1);
    }
}
