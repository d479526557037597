//! Observations during a measurement of gains, which may explain a surprising figure.

use crate::gain::{Gain, tallied};
use crate::{Deployed, Target, Usage};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io::Result;
use std::time::{Duration, Instant};

/// Other processes disturb a measurement if they use this many cores.
const BUSY: f64 = 0.2;

/// The circumstances of one measurement.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Observed {
    /// The mean number of cores that other processes, or other guests of the host, used. `None` if that cannot be read.
    pub other_load: Option<f64>,
    /// By deployment.
    pub deployments: Vec<Events>,
}

/// One deployment's events, per request that clients sent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Events {
    /// Requests that arrived again, after a timeout or a redirection.
    pub retries: f64,
    /// Timers that fired, as they do for retransmissions and elections.
    pub timers: f64,
    /// Requests that were refused or got no response.
    pub failed: f64,
    /// Responses that are just `false`, as that of an aborted transaction usually is.
    pub negative: f64,
}

impl Observed {
    /// Whether other work kept the machine busy.
    pub fn is_disturbed(&self) -> bool {
        self.other_load.is_some_and(|cores| cores >= BUSY)
    }
}

impl fmt::Display for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [retries, timers, failed, negative] =
            [self.retries, self.timers, self.failed, self.negative].map(|share| 1000.0 * share);
        write!(
            f,
            "{retries:.1} retries or redirections, {timers:.1} timer firings (retransmissions, elections), {failed:.1} failures, \
             {negative:.1} responses `false` (aborts)"
        )
    }
}

/// [`gains`](crate::gains), with what was observed meanwhile.
pub fn observed_gains(
    targets: &mut [Deployed],
    rounds: usize,
    duration: Duration,
    begin: impl FnMut(usize),
) -> Result<(Vec<Gain>, Observed)> {
    let count = |target: &mut Deployed| {
        let counters = target.counters();
        ["requests_in", "timers_fired"]
            .map(|name| counters.values().filter_map(|node| node.get(name)).sum::<u64>() as f64)
    };
    let before = Vec::from_iter(targets.iter_mut().map(count));
    let (started, others) = (Instant::now(), other_cpu_seconds(targets));
    let (gains, tallies) = tallied(&Vec::from_iter(targets.iter()), rounds, duration, begin)?;
    let others = others.zip(other_cpu_seconds(targets));
    let other_load =
        others.map(|(before, after)| (after - before).max(0.0) / started.elapsed().as_secs_f64());
    let events = |(index, target): (usize, &mut Deployed)| {
        let ([requests, timers], (sent, negative)) = (count(target), tallies[index]);
        Events {
            retries: ((requests - before[index][0]) / sent - 1.0).max(0.0),
            timers: (timers - before[index][1]) / sent,
            failed: gains[index].failed,
            negative: negative / sent,
        }
    };
    let deployments = targets.iter_mut().enumerate().map(events).collect();
    Ok((gains, Observed { other_load, deployments }))
}

/// The CPU time of the whole machine, less that of the nodes and of this process.
fn other_cpu_seconds(targets: &[Deployed]) -> Option<f64> {
    let pids = targets.iter().flat_map(Target::nodes).map(|node| node.pid).chain([std::process::id()]);
    let own: u64 = pids.map(|pid| Some(Usage::of(pid)?.cpu_ns)).sum::<Option<_>>()?;
    Some(busy_seconds(&std::fs::read_to_string("/proc/stat").ok()?)? - own as f64 / 1e9)
}

/// The user, nice, system and steal times of `/proc/stat`, which counts hundredths of a second.
fn busy_seconds(stat: &str) -> Option<f64> {
    let fields = Vec::from_iter(stat.lines().next()?.split_ascii_whitespace());
    [1, 2, 3, 8].iter().map(|at| Some(fields.get(*at)?.parse::<f64>().ok()? / 100.0)).sum()
}

#[cfg(test)]
mod tests {
    #[test]
    fn idle_time_is_not_busy() {
        assert_eq!(super::busy_seconds("cpu  100 200 300 9000 700 0 50 400 0 0\ncpu0 1 2"), Some(10.0));
        assert_eq!(super::busy_seconds("cpu 1 2"), None);
    }
}
