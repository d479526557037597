//! Deterministic simulation of compiled nodes. One seed determines a whole run.
//!
//! A [`Tester`] holds a protocol and its properties, a [`Plan`] holds everything that determines a run, and
//! [`Tester::run`] runs a plan. [`campaign`](mod@campaign) runs many plans, [`shrink`](mod@shrink) minimizes a failing
//! one, [`file`](mod@file) saves it, and [`Tester::replay`] traces it.
//!
//! # Production code that runs unchanged
//! Nodes and clients use the same [`anabranch_core::host`] as over TCP, and the same write-ahead log (WAL) and recovery
//! ([`anabranch_core::wal`]). The disk is an [`anabranch_core::disk::SimDisk`], which keeps, drops, tears or reorders
//! unsynced writes in a crash.
//!
//! # What is modelled
//! - Scheduling: when a node runs a round, how much of its input it reads, and group commit.
//! - Connections: whole writes arrive in order after a delay. A break loses a suffix of the writes in flight.
//! - Time: the nodes' clocks start equal, and may jump forwards and drift. A running node's clock never goes back.
//!
//! # What is not modelled
//! - Full disks and bit rot, which the WAL's own tests cover.
//! - Late events for `forget` rules: these rules see an event immediately or never.
//!
//! # Speculation
//! Under speculative durability ([`plan::Vary::speculates`]) a state may be rolled back. Properties are therefore
//! evaluated only when all nodes are up and no state can be rolled back. If they hold then, the surviving states form a
//! consistent cut. Outputs to clients and applications are always checked. In some runs, some roles use group commit.
//!
//! # Workers
//! With [`Plan::workers`], nodes share the production [multiplexer](anabranch_core::link::mux) and
//! [journal](anabranch_core::wal::journal). A fault then hits a whole worker, or a whole shared connection.
//!
//! # How runs differ
//! Timing varies even without faults ([`plan::Vary`]), and some links are much slower than others. Requests and faults
//! are spread over milliseconds, over seconds, or over the duration of the protocol's timers ([`pace`],
//! [`Plan::generate`]).
//!
//! Messages on one connection stay in order, as in TCP, except under [`faults::Kind::Reorder`], which the language
//! permits.

pub mod campaign;
pub mod checks;
mod oracle;

mod channels;
mod client;
mod copies;
mod fate;
pub mod faults;
#[doc(hidden)]
pub mod file;
pub mod kv;

pub(crate) mod coverage;
mod host;
mod net;
#[doc(hidden)]
pub mod outage;
#[doc(hidden)]
pub mod pace;
pub mod plan;
mod shadow;
mod shapes;
#[doc(hidden)]
pub mod shrink;

mod event_loop;
mod storm;
mod tester;
mod tracer;
mod workers;
pub mod workload;

pub use client::{Call, End};
pub(crate) use coverage::Coverage;
pub use coverage::{Untried, UntriedKind};
pub use faults::{Fault, FaultKind, Faults, Kind, Tally};
pub use oracle::{Check, RunEnd, history};
pub use plan::{Ask, Plan, Runtime, Shape, Vary};
pub use shapes::Shapes;
pub use tester::{CheckMaker, Tester};
pub use workers::WorkerCounts;
pub use workload::Workload;

/// The results of a run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// A hash of everything that happened. Equal plans give equal hashes.
    pub hash: u64,
    /// Simulation events processed.
    pub events: u64,
    /// The cost of checking, in rows: the rows passed to properties, plus an equivalent for counting derivations.
    pub checking_cost: u64,
    /// Messages received, including requests and replies.
    pub messages: u64,
    /// Ticks of all nodes.
    pub ticks: u64,
    /// Requests that the protocol refused. Other failed requests never reached a node.
    pub refused: u64,
    /// Rollbacks of a node whose state depended on records that another node had lost.
    pub undone: u64,
    /// Times that a node was fenced, and discarded its later records.
    pub cut_off: u64,
    /// What happened on workers.
    pub workers: WorkerCounts,
    /// Durable events delivered to applications.
    pub durable_events: u64,
    /// Ticks that were compared with the interpreter.
    pub compared: u64,
    /// Faults that actually happened.
    pub faults: Tally,
    /// The run's length in virtual time.
    pub span_us: u64,
    /// The clients' requests and their outcomes.
    pub calls: Vec<Call>,
    /// The run's coverage of the protocol.
    pub coverage: Coverage,
    /// The `sometimes` and `eventually` properties that held, as indices into the protocol's list.
    pub held: Vec<usize>,
    /// The violation that ended the run, if any.
    pub violation: Option<Violation>,
}

/// A violated property or failed check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The name of the property, or of a built-in check such as `broken`, `panic`, `answered` or `interpreter`.
    pub property: String,
    /// A description of the violation.
    pub text: String,
    /// The virtual time at which the violation was detected.
    pub time_us: u64,
    /// The nodes whose state shows the violation.
    pub nodes: Vec<u32>,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.property, self.text)
    }
}
