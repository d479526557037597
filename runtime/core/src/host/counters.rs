//! What a host counts.

use serde::{Deserialize, Serialize};

/// Counters of one incarnation of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counters {
    /// Turns of the event loop: each is one wait for the network.
    pub rounds: u64,
    /// Ticks.
    pub ticks: u64,
    /// Ticks that took inputs: macro-steps.
    pub steps: u64,
    /// Messages taken from other nodes.
    pub messages_in: u64,
    /// Messages to other nodes.
    pub messages_out: u64,
    /// Messages to itself.
    pub messages_self: u64,
    /// Requests taken.
    pub requests_in: u64,
    /// Answers given.
    pub replies_out: u64,
    /// Timer rows fired.
    pub timers_fired: u64,
    /// Matches of rules that were given up since their arithmetic had no value: an overflow, a division by zero.
    pub no_value: u64,
    /// Where the rule of the last of them stands.
    pub no_value_rule: String,
    /// Frames taken from other nodes and clients.
    pub frames_in: u64,
    /// Frames written for other nodes and clients, beats aside.
    pub frames_out: u64,
    /// Bytes read from connections that are closed, and from open ones.
    pub bytes_in: u64,
    /// Bytes written.
    pub bytes_out: u64,
    /// Reads and writes of sockets.
    pub reads: u64,
    /// Writes of sockets.
    pub writes: u64,
    /// Log records.
    pub log_records: u64,
    /// Bytes of log records.
    pub log_bytes: u64,
    /// Writes to the log file: records share them.
    pub log_writes: u64,
    /// Syncs of the log file: writes share them.
    pub syncs: u64,
    /// Snapshots taken.
    pub snapshots: u64,
    /// Connections closed because of malformed frames or messages.
    pub malformed: u64,
    /// Why the last of them was.
    pub malformed_reason: String,
    /// Handshakes refused.
    pub refused: u64,
    /// Why the last of them was.
    pub refused_reason: String,
    /// Connections to other nodes that broke.
    pub broken_links: u64,
    /// Receivers given up because they fell too far behind.
    pub given_up: u64,
    /// Silent nodes that it cut off, as the arbiter.
    pub cut_off: u64,
    /// Times that it went back to an earlier state, since another node had lost what a later one rested on.
    pub undone: u64,
    /// Log records that it gave up then.
    pub undone_records: u64,
    /// By how many milliseconds it went back, all times together.
    pub undone_ms: u64,
    /// How many microseconds that took.
    pub undoing_us: u64,
    /// Payloads that were not taken, since their senders had lost what they rested on.
    pub void: u64,
    /// Rounds in which no requests were taken because a receiver was slow.
    pub pressed_rounds: u64,
    /// The most bytes that ever waited for one other node.
    pub queued_peak: u64,
    /// Macro-steps by number of inputs: bucket i counts those with fewer than 2^i, and not fewer than half.
    pub batches: Vec<u64>,
}

impl Counters {
    #[inline]
    pub(super) fn batch(&mut self, inputs: u64) {
        let bucket = (u64::BITS - inputs.leading_zeros()) as usize;
        if self.batches.len() <= bucket {
            self.batches.resize(bucket + 1, 0);
        }
        self.batches[bucket] += 1;
    }
}
