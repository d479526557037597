//! Measuring deployments: closed-loop load, latency, CPU time per operation of every node, ratios; and open-loop load ([`mod@open`]).
//!
//! A [`Target`] is a running deployment that can be loaded. [`interleave()`] loads several in turn, so that whatever
//! disturbs the machine disturbs all of them, and [`report`] takes medians. [`gain`] estimates the throughput of a scaled
//! protocol with a machine for each node. A node's CPU time is read from this machine's `/proc`.

pub mod chart;
pub mod compare;
#[cfg_attr(not(target_os = "linux"), path = "cores_unsupported.rs")]
pub mod cores;
pub mod deployed;
pub mod gain;
pub mod interleave;
pub mod load;
pub mod observed;
pub mod open;
pub mod page;
pub mod process;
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
    /// What it is called in reports.
    fn name(&self) -> String;
    /// Its node processes.
    fn nodes(&self) -> Vec<NodeProcess>;
    /// Keeps `recorder.clients` logical clients busy, each with one operation at a time, while
    /// `recorder.running()` holds, then waits for what is under way.
    fn drive(&mut self, recorder: &mut Recorder) -> std::io::Result<()>;
    /// Counters by node name that grow with time: `ticks`, `messages`, `log_writes` and the like. Read before
    /// and after; only differences count.
    fn counters(&mut self) -> BTreeMap<String, BTreeMap<String, u64>> {
        BTreeMap::new()
    }
    /// What each node reports to have used so far, if its process may be on another host.
    fn reported_usage(&mut self) -> std::io::Result<Option<Vec<Usage>>> {
        Ok(None)
    }
}
