//! Predicts which fsyncs to start before a peer asks for them.
//!
//! A vote of two-phase commit is always waited for: a round trip later its receiver asks for the record behind it, and
//! the disk could have worked meanwhile. An acknowledgement never is, and an fsync for it would delay the next one. The
//! rules do not say which is which, so a node learns it for each kind of message. A wrong guess costs only time.

use crate::wire::Reader;
use rustc_hash::FxHashMap;
use std::collections::VecDeque;

/// The consecutive right guesses after which a kind of message is predicted.
const SURE: u8 = 3;
/// The number of records that are remembered until a peer asks.
const KEPT: usize = 64;

#[derive(Default)]
pub(in crate::host) struct Ahead {
    /// The tag of a message that this round sends.
    sends: Option<u64>,
    /// The WAL's last record before this round.
    last: u64,
    /// The records of rounds that sent a message, each with the message's tag.
    sent: VecDeque<(u64, u64)>,
    /// By tag: how often in a row a peer asked for exactly such a record, and not for a later one.
    right: FxHashMap<u64, u8>,
}

impl Ahead {
    /// The round sends these messages to a node that speculates.
    pub fn sends(&mut self, messages: &[u8]) {
        self.sends = Reader::new(messages).varint().ok();
    }

    /// Ends a round, after which `record` is the WAL's last. Returns whether a peer is expected to ask for it.
    pub fn round(&mut self, record: u64) -> bool {
        let wrote = std::mem::replace(&mut self.last, record) < record;
        let Some(tag) = self.sends.take().filter(|_| wrote) else { return false };
        if self.sent.len() == KEPT {
            self.judge(0);
        }
        self.sent.push_back((record, tag));
        self.right.get(&tag) == Some(&SURE)
    }

    /// Another node asks for this record.
    pub fn asked(&mut self, record: u64) {
        while self.sent.front().is_some_and(|(sent, _)| *sent <= record) {
            self.judge(record);
        }
    }

    fn judge(&mut self, asked: u64) {
        let Some((record, tag)) = self.sent.pop_front() else { return };
        let right = self.right.entry(tag).or_default();
        *right = if record == asked { SURE.min(*right + 1) } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn votes_are_synced_ahead_and_acknowledgements_are_not() {
        let (mut ahead, mut record) = (Ahead::default(), 0);
        let mut transaction = |asks: bool| {
            let guesses = [1, 2].map(|tag| {
                let mut message = Vec::new();
                crate::wire::put_varint(tag, &mut message);
                record += 1;
                ahead.sends(&message);
                ahead.round(record)
            });
            if asks {
                ahead.asked(record - 1);
            }
            guesses
        };
        assert!((0..SURE).all(|_| transaction(true) == [false, false]));
        assert!((0..100).all(|_| transaction(true) == [true, false]));
        (0..KEPT).for_each(|_| _ = transaction(false));
        assert_eq!(transaction(false), [false, false], "nobody asks any more");
    }
}
