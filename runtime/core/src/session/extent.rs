//! Whether a node has come back with all that it had.
//!
//! No node can tell that of its own folder: an empty one looks like the first, a copy like the original, half a log like one that a crash
//! has cut short. Others can. Every frame says how far its sender's log is stable, and the receiver remembers that ([`Life`]). Every greeting
//! says how far the log of its sender goes ([`Extent`]). Who comes with less is refused, however often it tries.
//!
//! A node that has heard too little may take a wrong folder all the same. It must not refuse the right one afterwards: so who comes with more
//! is taken, whatever the number of its start.

use super::points::{WHOLE, last_lost};

/// How far a node's log goes: records are numbered through all lives of a folder. The default is that of a node with nothing to lose.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Extent {
    /// The first incarnation after the last decision that the node begins anew; 1 if there was none.
    pub epoch: u64,
    /// The last record.
    pub record: u64,
}

impl Extent {
    /// Of a log with these [ends](super::points::Known::ends) of earlier lives, before the next one writes.
    pub fn of(ends: &[(u64, u64)]) -> Extent {
        let record = ends.last().map(|(_, record)| *record).filter(|record| *record != WHOLE);
        Extent { epoch: last_lost(ends) + 1, record: record.unwrap_or(0) }
    }

    /// Whether something is missing that the other has, if both are of a folder.
    pub fn lacks(self, other: Extent) -> bool {
        self.epoch > 0 && other.epoch > 0 && self < other
    }
}

/// One start of another node, as far as it was seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Life {
    /// Which one it is; 0 if none was met.
    pub incarnation: u64,
    /// What tells it from a start with the same number in another folder.
    pub boot: u64,
    /// The version of its seat in the directory when it was met.
    pub seat: u64,
    /// What its log, in this life or an earlier one, was said to have for certain.
    pub stable: Extent,
}
