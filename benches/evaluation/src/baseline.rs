//! Two-phase commit written directly in Rust: the baseline for the compiled protocol.
//!
//! It has the DSL program's messages (commit request, prepare, vote, decide and reply, ack), presumed abort, no durable
//! state, and timers for timeouts and retransmission. Each node is one process with one event loop. A round reads all
//! available input, and writes once per destination. The state is one `FxHashMap` entry per transaction.
//!
//! It deliberately omits reconnection, backpressure, heartbeats, checksums and all generality, so its cost is a lower
//! bound.

pub mod cluster;
pub mod coordinator;
pub mod drive;
pub mod participant;
mod tokio_loop;
pub mod wire;

pub use tokio_loop::run;

use std::time::{Duration, Instant};

/// A protocol's side of the event loop.
pub trait Logic {
    /// Handles the complete messages at the front of `bytes`, and returns the number of bytes consumed.
    fn take(&mut self, from: usize, bytes: &[u8], out: &mut Out) -> usize;
    /// Ends a round, after all available input was handled. Returns the longest time to sleep.
    fn end_round(&mut self, now: Instant, out: &mut Out) -> Option<Duration>;
    /// Whether to leave the loop.
    fn finished(&self) -> bool {
        false
    }
}

/// Pending output for each connection: first the outgoing connections, then the accepted ones, in order.
#[derive(Default, Debug)]
pub struct Out {
    /// Bytes that the next write carries.
    pub to: Vec<Vec<u8>>,
}
