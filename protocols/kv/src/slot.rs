//! Maps keys to shards through 16384 hash slots, as Redis Cluster does.

/// The number of hash slots.
pub const SLOTS: usize = 16384;

/// The hash slot of a key. If the key has a hash tag (`{…}`), only the tag is hashed, so related keys can share a slot.
pub fn slot(key: &[u8]) -> usize {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        rest.iter().position(|byte| *byte == b'}').filter(|len| *len > 0).map(|len| &rest[..len])
    });
    usize::from(crc16(tag.unwrap_or(key))) % SLOTS
}

/// The shard that owns `slot`. Each of the `shards` shards owns a contiguous range of slots.
pub fn shard(slot: usize, shards: usize) -> usize {
    slot * shards / SLOTS
}

/// CRC-16 with the polynomial 0x1021 and the initial value 0.
fn crc16(bytes: &[u8]) -> u16 {
    const TABLE: [u16; 256] = {
        let mut table = [0; 256];
        let mut byte = 0;
        while byte < 256 {
            let (mut crc, mut bit) = ((byte as u16) << 8, 0);
            while bit < 8 {
                crc = if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 };
                bit += 1;
            }
            table[byte] = crc;
            byte += 1;
        }
        table
    };
    bytes.iter().fold(0, |crc, byte| crc << 8 ^ TABLE[usize::from((crc >> 8) as u8 ^ byte)])
}
