//! The entries of WAL records and snapshots.

use crate::data::Bytes;
use crate::data::Data;
use crate::wire::{Reader, WireError, put_varint};

/// Passes the buffered `rows` to a snapshot's `put`, once they fill a chunk.
#[inline]
pub fn pass_on(rows: &mut Vec<u8>, put: &mut dyn FnMut(&[u8])) {
    if rows.len() >= crate::machine::PIECE {
        put(rows);
        rows.clear();
    }
}

/// Appends a WAL entry which records that a state machine has installed the snapshot `image`.
pub fn log_image(record: &mut Vec<u8>, tag: u64, next: u64, image: &Bytes) {
    // Leave room for what is appended before the record is written, to avoid another copy. Untouched capacity uses no
    // physical memory.
    record.reserve(image.len() + image.len() / 2);
    log(record, tag, PUT);
    next.encode(record);
    image.encode(record);
}

/// Marks an inserted row in a WAL record.
pub const PUT: u8 = 1;

/// Marks a deleted row in a WAL record.
pub const DELETE: u8 = 0;

/// Begins an entry of a WAL record.
#[inline]
pub fn log(out: &mut Vec<u8>, table: u64, operation: u8) {
    put_varint(table << 1 | u64::from(operation), out);
}

/// Reads the table and the operation that [`log`] wrote.
#[inline]
pub fn read_log(input: &mut Reader<'_>) -> Result<(u64, u8), WireError> {
    let word = input.varint()?;
    Ok((word >> 1, (word & 1) as u8))
}
