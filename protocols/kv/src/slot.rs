//! Maps keys to shards through 16384 hash slots, as Redis Cluster does.

use crc::{CRC_16_XMODEM, Crc};

/// The number of hash slots.
pub(crate) const SLOTS: usize = 16384;

/// Redis Cluster's checksum, computed with a table of 256 entries.
static CRC16: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

/// The hash slot of a key. If the key has a hash tag (`{…}`), only the tag is hashed, so related keys can share a slot.
pub fn slot(key: &[u8]) -> usize {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        rest.iter().position(|byte| *byte == b'}').filter(|len| *len > 0).map(|len| &rest[..len])
    });
    usize::from(CRC16.checksum(tag.unwrap_or(key))) % SLOTS
}

/// The shard that owns `slot`. Each of the `shards` shards owns a contiguous range of slots.
pub fn shard(slot: usize, shards: usize) -> usize {
    slot * shards / SLOTS
}
