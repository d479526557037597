//! Measures deployments under closed-loop or open-loop ([`mod@open`]) load: throughput, latency, and each node's CPU
//! time per operation.
//!
//! A [`Target`] is a running deployment that accepts load. [`interleave()`] measures several targets in turn, so that
//! noise on the machine affects all of them, and [`report`] takes medians. [`gains`] compares scaled protocols with
//! their original, on slowed nodes. A node's CPU time is read from this machine's `/proc`.
//!
//! The feature `worker` adds the part of `anabranch scale` that is compiled with a user's protocol.

pub mod compare;
pub mod deployed;
pub mod gain;
pub mod interleave;
pub mod load;
pub mod open;
pub mod page;
#[doc(hidden)]
pub mod process;
#[doc(hidden)]
pub mod random;
pub mod recorder;
pub mod report;
pub mod slowed;
pub mod sweep;
#[cfg(feature = "worker")]
pub mod worker;
pub mod workload;
pub mod workload_file;

pub use compare::{Comparison, comparisons};
pub use deployed::Deployed;
pub use gain::Gain;
pub use interleave::{Plan, interleave};
pub use load::Outcome;
pub use open::curve;
pub use process::{NodeProcess, Usage};
pub use recorder::Recorder;
pub use report::NodeFigures;
pub use report::{Measurement, Report};
pub use sweep::{Gains, Sweep, gains};
pub(crate) use workload::WorkloadError;
pub use workload::{Shape, Share, Workload};
pub use workload_file::WorkloadFile;
pub use workload_file::WorkloadFileError;

use std::collections::BTreeMap;

/// A running deployment under load.
pub trait Target {
    /// The target's name in reports.
    fn name(&self) -> String;
    /// Its node processes, or its workers if nodes share them.
    fn nodes(&self) -> Vec<NodeProcess>;
    /// Runs `recorder.clients` closed-loop clients while `recorder.running()` holds, then waits for the operations in
    /// flight.
    fn drive(&mut self, recorder: &mut Recorder) -> std::io::Result<()>;
    /// Each node's monotonic counters, such as `ticks`, `messages` and `log_writes`, by node name. They are read before
    /// and after a run, and only the differences are used.
    fn counters(&mut self) -> BTreeMap<String, BTreeMap<String, u64>> {
        BTreeMap::new()
    }
    /// Each node's self-reported resource usage so far, if the nodes may be on other hosts or share processes.
    fn reported_usage(&mut self) -> std::io::Result<Option<Vec<Usage>>> {
        Ok(None)
    }
}
