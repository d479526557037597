//! One run of closed-loop load on slowed nodes.
//!
//! Workers that are slowed by a factor S (see `anabranch::slow`) behave as if each had a core of its own, provided that
//! this machine stays mostly idle. All figures are in their time: latencies are divided by S, and throughput is
//! multiplied by it. The load generator is not slowed, since it stands for any number of clients' machines.

use crate::load::mostly_failed;
use crate::process::cpu_ns;
use crate::{Deployed, Recorder, Target};
use std::io::{Error, Result};
use std::time::{Duration, Instant};

/// With a lower factor, the load generator could not keep up with a cheap protocol.
const MIN_SLOWDOWN: usize = 4;
/// The share of the machine, and of the load generator's core, above which nodes would delay each other.
const MAX_UTILISATION: f64 = 0.5;

/// The figures of a run.
#[derive(Clone, Debug, Default)]
pub struct Run {
    /// Successful operations per second.
    pub throughput: f64,
    /// The median latency in microseconds.
    pub latency_us: f64,
    /// By node: the CPU time of its worker per operation, in nanoseconds.
    pub cpu_ns: Vec<f64>,
    /// The operations that `cpu_ns` covers, which include the warm-up.
    pub operations: u64,
    /// The share of operations that were refused or got no response.
    pub failed: f64,
    /// The share that was in use of the machine, or of the load generator's core if that is higher.
    pub busy: f64,
    /// The share of a core that the load generator used.
    pub load_generator: f64,
}

impl Run {
    /// Whether the machine was so busy that the run must be repeated with a higher factor.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.busy > MAX_UTILISATION
    }
}

pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The factor at which this many workers keep this machine at most half busy. A node with its own process is one worker.
pub fn slowdown(workers: usize) -> u32 {
    (2 * workers).div_ceil(cores()).max(MIN_SLOWDOWN) as u32
}

/// Loads a [prepared](Deployed::prepare) deployment for at least `duration` of real time. It stays slowed afterwards.
///
/// # Errors
/// If a node exits, or most requests fail.
pub fn run(target: &mut Deployed, factor: u32, clients: usize, duration: Duration) -> Result<Run> {
    target.slow_down(factor)?;
    let pids = Vec::from_iter(target.pids());
    let used = || {
        [&pids[..], &[std::process::id()]].map(|pids| pids.iter().filter_map(|pid| cpu_ns(*pid)).sum::<u64>())
    };
    let mut recorder = Recorder::new(clients, duration / 4, duration, Vec::new());
    recorder.whole_waves = true;
    let (slowed_before, before, started) = (target.slowed_cpu_ns()?, used(), Instant::now());
    target.drive(&mut recorder)?;
    let (after, elapsed) = (used(), started.elapsed().as_nanos() as f64);
    let [nodes, own] = [0, 1].map(|i| after[i].saturating_sub(before[i]) as f64 / elapsed);
    let Recorder { answered, refused, unknown, total, .. } = recorder;
    let per_operation = |(after, before): (u64, u64)| after.saturating_sub(before) as f64 / total as f64;
    let cpu_ns = target.slowed_cpu_ns()?.into_iter().zip(slowed_before).map(per_operation).collect();
    if refused + unknown > answered {
        return Err(Error::other(mostly_failed(&target.name(), answered, refused, unknown)));
    }
    Ok(Run {
        throughput: answered as f64 * f64::from(factor) / recorder.measured.as_secs_f64().max(1e-9),
        latency_us: recorder.latency.value_at_quantile(0.5) as f64 / 1000.0 / f64::from(factor),
        cpu_ns,
        operations: total,
        failed: (refused + unknown) as f64 / recorder.operations() as f64,
        busy: ((nodes + own) / cores() as f64).max(own),
        load_generator: own,
    })
}
