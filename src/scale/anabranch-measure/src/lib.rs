//! Measures deployments under closed-loop or open-loop ([`mod@open`]) load: throughput, latency, and each node's CPU
//! time per operation.
//!
//! A [`Target`] is a running deployment that accepts load. [`interleave()`] measures several targets in turn, so that
//! noise on the machine affects all of them, and [`report`] takes medians. [`gain`] estimates the throughput of a
//! scaled protocol with a machine for each node. A node's CPU time is read from this machine's `/proc`.

pub mod chart;
pub mod compare;
#[cfg_attr(not(target_os = "linux"), path = "cores_unsupported.rs")]
#[doc(hidden)]
pub mod cores;
pub mod deployed;
pub mod gain;
pub mod interleave;
pub mod load;
pub mod observed;
pub mod open;
pub mod page;
#[doc(hidden)]
pub mod process;
#[doc(hidden)]
pub mod random;
pub mod recorder;
pub mod report;
pub mod saturated;
pub mod slice;
mod turns;
pub mod workload;
pub mod workload_file;

pub use compare::{Comparison, comparisons};
pub use deployed::Deployed;
pub use gain::{Gain, gains};
pub use interleave::{Plan, interleave};
pub use load::{Outcome, closed_loop};
pub use open::{Arrivals, curve, open_loop};
pub use process::{NodeProcess, Usage};
pub use recorder::Recorder;
pub use report::{Measurement, NodeFigures, Report};
pub use saturated::{Saturated, saturated};
pub use slice::Slice;
pub use workload::{Shape, Share, Workload, WorkloadError};
pub use workload_file::WorkloadFile;

use std::collections::BTreeMap;

/// A running deployment under load.
pub trait Target {
    /// The target's name in reports.
    fn name(&self) -> String;
    /// Its node processes.
    fn nodes(&self) -> Vec<NodeProcess>;
    /// Runs `recorder.clients` closed-loop clients while `recorder.running()` holds, then waits for the operations in
    /// flight.
    fn drive(&mut self, recorder: &mut Recorder) -> std::io::Result<()>;
    /// Each node's monotonic counters, such as `ticks`, `messages` and `log_writes`, by node name. They are read before
    /// and after a run, and only the differences are used.
    fn counters(&mut self) -> BTreeMap<String, BTreeMap<String, u64>> {
        BTreeMap::new()
    }
    /// Each node's self-reported resource usage so far, if the nodes may be on other hosts.
    fn reported_usage(&mut self) -> std::io::Result<Option<Vec<Usage>>> {
        Ok(None)
    }
}
