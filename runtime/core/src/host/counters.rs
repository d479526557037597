//! The counters that a host keeps for metrics and status.

use serde::{Deserialize, Serialize};

/// Counters of one incarnation of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counters {
    /// Iterations of the event loop. Each waits once for the network.
    pub rounds: u64,
    /// Ticks.
    pub ticks: u64,
    /// Ticks that took inputs: macro-steps.
    pub steps: u64,
    /// Messages received from other nodes.
    pub messages_in: u64,
    /// Messages to other nodes.
    pub messages_out: u64,
    /// Messages to itself.
    pub messages_self: u64,
    /// Requests accepted.
    pub requests_in: u64,
    /// Responses sent.
    pub replies_out: u64,
    /// Timer rows fired.
    pub timers_fired: u64,
    /// Rule matches discarded because of an arithmetic error, such as an overflow or a division by zero.
    pub no_value: u64,
    /// The source location of the rule with the last arithmetic error.
    pub no_value_rule: String,
    /// Frames received from other nodes and clients.
    pub frames_in: u64,
    /// Frames written to other nodes and clients, excluding heartbeats.
    pub frames_out: u64,
    /// Bytes read, from both open and closed connections.
    pub bytes_in: u64,
    /// Bytes written.
    pub bytes_out: u64,
    /// Socket reads.
    pub reads: u64,
    /// Socket writes.
    pub writes: u64,
    /// WAL records.
    pub log_records: u64,
    /// Bytes of WAL records.
    pub log_bytes: u64,
    /// Writes to the WAL file. One write may contain several records.
    pub log_writes: u64,
    /// Fsyncs of the WAL file. One fsync may cover several writes.
    pub syncs: u64,
    /// Snapshots taken.
    pub snapshots: u64,
    /// Connections closed because of malformed frames or messages.
    pub malformed: u64,
    /// The reason for the last such close.
    pub malformed_reason: String,
    /// Handshakes refused.
    pub refused: u64,
    /// The reason for the last refused handshake.
    pub refused_reason: String,
    /// Connections to other nodes that broke.
    pub broken_links: u64,
    /// Receivers evicted because they fell too far behind.
    pub given_up: u64,
    /// Nodes that this node has fenced as the fencing coordinator.
    pub cut_off: u64,
    /// Rollbacks, each because another node lost records that this node's state depended on.
    pub undone: u64,
    /// WAL records discarded by rollbacks.
    pub undone_records: u64,
    /// The total span of time that was rolled back, in milliseconds.
    pub undone_ms: u64,
    /// The total time spent on rollbacks, in microseconds.
    pub undoing_us: u64,
    /// Payloads dropped because they depended on lost records.
    pub void: u64,
    /// Rounds in which backpressure from a slow receiver blocked new requests.
    pub pressed_rounds: u64,
    /// The peak number of bytes queued for one peer.
    pub queued_peak: u64,
    /// A histogram of inputs per macro-step. Bucket i counts the steps with at least 2^(i-1) and fewer than 2^i inputs.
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
