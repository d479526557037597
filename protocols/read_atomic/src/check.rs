//! Checks a transaction's reads for read atomicity: if it saw one write of another transaction, it must see all of that
//! transaction's writes, or newer ones.
//!
//! An absent key has version `(0, 0)`, which is older than all others. Seeing a key absent, and also a value that was
//! written together with that key, is therefore a fractured read.

use crate::Version;
use std::fmt;

/// A read of a key that the transaction had not written itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadVersion {
    /// The key that was read.
    pub key: String,
    /// The version that was read; `(0, 0)` if there was none.
    pub version: Version,
    /// All keys that this version's transaction wrote.
    pub write_set: Vec<String>,
}

/// A fractured read: a transaction saw only some of another transaction's writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fracture {
    /// The read that saw a write of the other transaction.
    pub seen: ReadVersion,
    /// The read that returned an older version than the other transaction wrote.
    pub missed: ReadVersion,
}

impl fmt::Display for Fracture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seen, missed) = (&self.seen, &self.missed);
        write!(
            f,
            "{:?} was read at version {:?}, whose transaction wrote {:?} too; but that was read at {:?}, which is older",
            seen.key, seen.version, missed.key, missed.version
        )
    }
}

/// Returns the first fractured read among the reads of one transaction.
pub fn fracture(reads: &[ReadVersion]) -> Option<Fracture> {
    let pairs = reads.iter().flat_map(|seen| reads.iter().map(move |missed| (seen, missed)));
    let mut torn =
        pairs.filter(|(seen, missed)| missed.version < seen.version && seen.write_set.contains(&missed.key));
    torn.next().map(|(seen, missed)| Fracture { seen: seen.clone(), missed: missed.clone() })
}
