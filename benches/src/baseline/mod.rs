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
pub mod mio_loop;
pub mod participant;
pub mod tokio_loop;
pub mod wire;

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

/// Which event loop drives a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loop {
    /// `mio::Poll`.
    Mio,
    /// tokio's current-thread runtime.
    Tokio,
}

impl Loop {
    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Loop::Mio => "mio",
            Loop::Tokio => "tokio",
        }
    }
}

/// Runs a node until its logic has finished.
pub fn run(
    kind: Loop,
    logic: &mut impl Logic,
    made: Vec<std::net::TcpStream>,
    listener: Option<std::net::TcpListener>,
) -> std::io::Result<()> {
    match kind {
        Loop::Mio => mio_loop::run(logic, made, listener),
        Loop::Tokio => tokio_loop::run(logic, made, listener),
    }
}
