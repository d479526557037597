//! The simulator: compiled nodes in a simulated world, decided by one seed.
//!
//! [`Tester`] holds a protocol with its properties, [`Plan`] says all that decides a run, [`Tester::run`] runs it.
//! [`campaign`](mod@campaign) runs many; [`shrink`](mod@shrink) makes a failing plan small, [`file`](mod@file) keeps it, [`Tester::replay`] tells it.
//!
//! # What is real
//! Nodes and clients with all that keeps them safe among others ([`anabranch_core::host`]: what serves over TCP), the log with its
//! recovery ([`anabranch_core::log`]), and the disk's way of failing ([`anabranch_core::disk::SimDisk`]): unsynced writes are kept,
//! dropped, torn and reordered.
//!
//! # What is modelled
//! - When a node has a round, and how much of what has arrived it reads; group commit.
//! - Connections: whole writes travel in order after a delay; a break loses a tail of what is under way.
//! - Time. Clocks of nodes start together, jump forwards and run fast or slow; they never go back.
//!
//! # What is left out
//! Full disks and rotting bits, which the log's own tests have.
//! `forget` rules see their events at once or never, not late.
//!
//! # Speculation
//! Where nodes speculate ([`plan::Vary::speculates`]) a state may turn out void. So properties look at nodes only at moments when all are up
//! and nothing can undo their states: that they hold then over all nodes says that what survived is a consistent cut. What
//! clients and applications were told counts always. In some runs some roles stay under group commit.
//!
//! # How runs differ
//! What is no fault varies as well ([`plan::Vary`]), some places are much farther apart than others, and requests and faults
//! are spread over seconds, over milliseconds, or over as long as the protocol's timers take ([`pace`], [`Plan::draw`]).
//!
//! Messages of one connection keep their order, as TCP has it, unless [`faults::Kind::Reorder`] takes it away, as the
//! language allows.

pub mod campaign;
mod check;
pub mod checks;

mod client;
mod copies;
mod fate;
pub mod faults;
pub mod file;
pub mod kv;

mod host;
mod net;
pub mod pace;
pub mod plan;
pub mod reach;
mod shadow;
mod shapes;
pub mod shrink;

mod storm;
mod tell;
mod tester;
pub mod workload;
mod world;

pub use check::{Check, RunEnd, history};
pub use client::{Call, End};
pub use faults::{Fault, FaultKind, Faults, Kind, Tally};
pub use plan::{Ask, Plan, Runtime, Shape, Vary};
pub use reach::Reach;
pub use shapes::Shapes;
pub use tester::{CheckMaker, Tester};
pub use workload::Workload;

/// What a run showed.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// A hash of everything that happened: equal plans give equal ones.
    pub hash: u64,
    /// Events of the world.
    pub events: u64,
    /// Rows that properties were shown, and what else looked on, in rows.
    pub looked: u64,
    /// Messages that nodes took, requests and replies included.
    pub messages: u64,
    /// Ticks of all nodes.
    pub ticks: u64,
    /// Requests that the protocol refused. Others that failed were never taken.
    pub refused: u64,
    /// Times that a node went back, since its state rested on what another had lost.
    pub undone: u64,
    /// Times that a node was cut off, and gave up what it had done since.
    pub cut_off: u64,
    /// Durable events that applications were told.
    pub told: u64,
    /// Ticks that were compared with the interpreter.
    pub compared: u64,
    /// Faults that really happened.
    pub faults: Tally,
    /// Virtual time.
    pub span_us: u64,
    /// What clients asked and were told.
    pub calls: Vec<Call>,
    /// What it reached of the protocol.
    pub reach: Reach,
    /// `sometimes` and `eventually` that held, by their place in the protocol's list.
    pub held: Vec<usize>,
    /// What went wrong.
    pub violation: Option<Violation>,
}

/// Something that must not be.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The property's name; for what every protocol owes: `broken`, `panic`, `answered`, `interpreter` …
    pub property: String,
    /// What is wrong, in words.
    pub text: String,
    /// When it was noticed.
    pub time_us: u64,
    /// The nodes whose state shows it.
    pub nodes: Vec<u32>,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.property, self.text)
    }
}
