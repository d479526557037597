//! Measures gains: runs [slowed] deployments with more and more clients, until none gets faster.
//!
//! The deployments take turns within each round, so that a disturbance of the machine affects them alike. The first
//! round finds the numbers of clients. Later rounds repeat them, and the last ones repeat only those that decide a gain.
//!
//! The factor of slowing starts at twice the number of nodes, or of workers in use, per core, and is at least 4. It is
//! raised if the machine or the load generator is more than half busy. Up to 256 clients, all deployments have the same
//! factor. Above that, each has the lowest that fits it, because long sleeps would cost the original its caches and so
//! inflate the gain.

use crate::gain::{AsRun, Gain, Load, RoleTime, Spread};
use crate::process::cpu_ns;
use crate::report::median;
use crate::slowed::{self, Run};
use crate::{Deployed, Target};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::Result;
use std::time::{Duration, Instant};

const CLIENTS: [usize; 8] = [1, 16, 64, 256, 1024, 4096, 16_384, 65_536];
/// Throughput may level off and rise again, or a run may be disturbed, so the sweep goes at least this far if that is cheap.
const MIN_CLIENTS: usize = 4096;
/// Throughput still rises if it exceeds that of all lower loads by this factor.
const RISE: f64 = 1.1;
/// A saturated deployment gets no more clients once their latency would exceed this many times a run's duration: before
/// its throughput has fallen, and after.
const LONGEST_LATENCY: [f64; 2] = [12.0, 3.0];
/// A load with a long latency is repeated only if it has this share of the best throughput.
const CONTENDING: f64 = 0.8;
/// Up to this many clients, all deployments are slowed alike. With more, a node's data outgrows what stays in the caches
/// during a long sleep. The original would then lose up to half of its throughput to a factor that it does not need,
/// and the gain would be too high. So each deployment gets the lowest factor that fits it.
const MAX_CLIENTS_SLOWED_EQUALLY: usize = 256;
/// How often the factor is raised by half, if the machine is too busy.
const RAISES: usize = 4;
/// Other programs disturb a measurement if they use this share of the machine.
const DISTURBING: f64 = 0.25;

/// The extent of a measurement.
#[derive(Clone, Debug)]
pub struct Sweep {
    /// Numbers of clients to measure in every round, besides the usual ones.
    pub clients: Vec<usize>,
    /// The runs of each deployment at its best load. Other loads get a third of them.
    pub rounds: usize,
    /// The least real time of a run.
    pub duration: Duration,
}

/// The result of a measurement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Gains {
    /// By deployment.
    pub gains: Vec<Gain>,
    /// Why the figures may be too low, if there is a reason.
    pub warning: Option<String>,
}

/// The runs with one number of clients.
struct Level {
    clients: usize,
    /// By deployment.
    slowdowns: Vec<u32>,
    /// By deployment and round.
    runs: Vec<Vec<Run>>,
}

impl Level {
    fn median(&self, target: usize, figure: impl Fn(&Run) -> f64) -> Option<f64> {
        median(self.runs[target].iter().map(figure).collect())
    }

    fn throughput(&self, target: usize) -> f64 {
        self.median(target, |run| run.throughput).unwrap_or(0.0)
    }

    /// The real seconds that `clients` would wait at this throughput. It is infinite if the deployment did not run.
    fn latency(&self, clients: usize, target: usize) -> f64 {
        clients as f64 * f64::from(self.slowdowns[target]) / self.throughput(target)
    }
}

/// Measures deployments against the first one, which is the original. They must be [prepared](Deployed::prepare), and
/// stay slowed afterwards. `begin` is called with the name of each step.
pub fn gains(targets: &mut [Deployed], sweep: &Sweep, mut begin: impl FnMut(&str)) -> Result<Gains> {
    let (started, others, rounds) = (Instant::now(), other_cpu_seconds(targets), sweep.rounds.max(1));
    let mut begin = |round: usize, clients: usize| {
        begin(&format!("round {} of {rounds}, {}", round + 1, anabranch::core::count(clients, "client")));
    };
    let mut levels: Vec<Level> = Vec::new();
    let mut active = Vec::from_iter(0..targets.len());
    for clients in BTreeSet::from_iter(CLIENTS.iter().chain(&sweep.clients).copied()) {
        if sweep.clients.contains(&clients) {
            active = Vec::from_iter(0..targets.len());
        } else {
            active = next_targets(&levels, &active, clients, sweep.duration);
        }
        if !active.is_empty() {
            begin(0, clients);
            levels.push(first_runs(targets, &active, clients, sweep.duration)?);
        }
    }
    for round in 1..rounds {
        let best = (0..targets.len()).map(|i| best(&levels, i).throughput(i));
        let best = Vec::from_iter(best);
        for level in &mut levels {
            for (i, target) in targets.iter_mut().enumerate() {
                let throughput = level.throughput(i);
                let is_short = level.latency(level.clients, i) < sweep.duration.as_secs_f64();
                let is_on_curve = 3 * round < rounds && (is_short || throughput > CONTENDING * best[i]);
                if is_on_curve || throughput >= best[i] || sweep.clients.contains(&level.clients) {
                    begin(round, level.clients);
                    level.runs[i].push(slowed::run(
                        target,
                        level.slowdowns[i],
                        level.clients,
                        sweep.duration,
                    )?);
                }
            }
        }
    }
    let others = others.zip(other_cpu_seconds(targets));
    let others = others.map_or(0.0, |(before, after)| (after - before) / started.elapsed().as_secs_f64());
    let warning = (others > DISTURBING * slowed::cores() as f64).then(|| {
        format!("Other programs used {others:.1} cores during the measurement. Repeat it on an idle machine.")
    });
    let gains = targets.iter().enumerate().map(|(i, target)| gain(&levels, i, target)).collect();
    Ok(Gains { gains, warning })
}

/// Adds [`Gain::as_run`] to the result of [`gains`]. The deployments take turns at full speed, with the sweep's own
/// numbers of clients, or else each with those at which it was best when slowed.
pub fn add_as_run(targets: &mut [Deployed], sweep: &Sweep, gains: &mut [Gain]) -> Result<()> {
    let mut loads: Vec<(usize, usize, Vec<Run>)> = Vec::new();
    for (i, gain) in gains.iter().enumerate() {
        let own = [gain.needed_clients(), gain.best().clients];
        let clients =
            BTreeSet::from_iter(if sweep.clients.is_empty() { &own[..] } else { &sweep.clients[..] });
        loads.extend(clients.into_iter().map(|clients| (i, *clients, Vec::new())));
    }
    for _ in 0..sweep.rounds.max(1) {
        for (i, clients, runs) in &mut loads {
            runs.push(slowed::run(&mut targets[*i], 1, *clients, sweep.duration)?);
        }
    }
    let middle =
        |runs: &[Run], figure: fn(&Run) -> f64| median(runs.iter().map(figure).collect()).unwrap_or(0.0);
    let throughput = |runs: &[Run]| middle(runs, |run| run.throughput);
    loads.sort_by(|a, b| a.0.cmp(&b.0).then(throughput(&b.2).total_cmp(&throughput(&a.2))));
    loads.dedup_by_key(|load| load.0);
    for (gain, (_, clients, runs)) in gains.iter_mut().zip(&loads) {
        let original = &loads[0].2;
        let rounds =
            runs.iter().zip(original).map(|(scaled, original)| scaled.throughput / original.throughput);
        gain.as_run = Some(AsRun {
            gain: Spread::around(throughput(runs) / throughput(original), rounds),
            clients: *clients,
            throughput: throughput(runs),
            load_generator: middle(runs, |run| run.load_generator),
        });
    }
    Ok(())
}

/// Of the deployments that were `active` so far, those that are measured with this many `clients`.
fn next_targets(levels: &[Level], active: &[usize], clients: usize, duration: Duration) -> Vec<usize> {
    let Some(last) = levels.last() else { return active.to_vec() };
    let rises = |target: usize| {
        // A load that was asked for may be close to the one before it.
        let mut lower = levels.iter().filter(|level| 2 * level.clients <= last.clients);
        lower.all(|level| last.throughput(target) > RISE * level.throughput(target))
    };
    let is_needed = clients <= MIN_CLIENTS || active.iter().copied().any(rises);
    let is_cheap = |target: usize| {
        let has_fallen = best(levels, target).clients < last.clients;
        last.latency(clients, target) < LONGEST_LATENCY[usize::from(has_fallen)] * duration.as_secs_f64()
    };
    active.iter().copied().filter(|&target| rises(target) || is_needed && is_cheap(target)).collect()
}

/// Runs each of the deployments `active` once, with a factor at which the machine is not too busy.
fn first_runs(
    targets: &mut [Deployed],
    active: &[usize],
    clients: usize,
    duration: Duration,
) -> Result<Level> {
    let (mut slowdowns, mut runs) = (vec![1; targets.len()], vec![Vec::new(); targets.len()]);
    for group in active.chunks(if clients <= MAX_CLIENTS_SLOWED_EQUALLY { active.len() } else { 1 }) {
        let workers = group.iter().map(|&i| targets[i].nodes().len()).max().unwrap_or(1);
        let (mut factor, mut raises) = (slowed::slowdown(workers), 0..RAISES);
        // The last deployments are usually the largest, and decide the factor.
        while let Some(&i) = group.iter().rfind(|&&i| runs[i].is_empty()) {
            let run = slowed::run(&mut targets[i], factor, clients, duration)?;
            if run.is_overloaded() && raises.next().is_some() {
                factor += factor / 2;
                group.iter().for_each(|&i| runs[i].clear());
            } else {
                (slowdowns[i], runs[i]) = (factor, vec![run]);
            }
        }
    }
    Ok(Level { clients, slowdowns, runs })
}

fn best(levels: &[Level], target: usize) -> &Level {
    let best = levels.iter().max_by(|a, b| a.throughput(target).total_cmp(&b.throughput(target)));
    best.expect("one client is always measured")
}

fn gain(levels: &[Level], index: usize, target: &Deployed) -> Gain {
    let (original, best) = (best(levels, 0), best(levels, index));
    let load = |level: &Level| {
        Some(Load {
            clients: level.clients,
            throughput: level.throughput(index),
            latency_us: level.median(index, |run| run.latency_us)?,
            slowdown: level.slowdowns[index],
        })
    };
    let rounds = best.runs[index].iter().rev().zip(original.runs[0].iter().rev());
    let mut first = 0;
    let role = |role: &anabranch::deploy::RoleDeployment| {
        let nodes = first..first + role.size();
        first = nodes.end;
        // The busiest node is chosen after the medians, since the highest of many noisy figures would be too high.
        let cpu_ns = nodes.clone().filter_map(|node| best.median(index, |run| run.cpu_ns[node]));
        RoleTime { role: role.name.clone(), nodes: nodes.len(), cpu_us: cpu_ns.fold(0.0, f64::max) / 1000.0 }
    };
    Gain {
        name: target.name(),
        nodes: target.deployment().nodes().len(),
        workers: target.deployment().workers.as_ref().map(|_| target.nodes().len()),
        as_run: None,
        gain: Spread::around(
            best.throughput(index) / original.throughput(0),
            rounds.map(|(scaled, original)| scaled.throughput / original.throughput),
        ),
        curve: levels.iter().filter_map(load).collect(),
        roles: target.deployment().roles.iter().map(role).collect(),
        failed: levels.iter().filter_map(|level| level.median(index, |run| run.failed)).fold(0.0, f64::max),
    }
}

/// The CPU time of the whole machine, less that of the nodes and of this process.
fn other_cpu_seconds(targets: &[Deployed]) -> Option<f64> {
    let pids = targets.iter().flat_map(Deployed::pids).chain([std::process::id()]);
    let own: u64 = pids.map(cpu_ns).sum::<Option<_>>()?;
    Some(busy_seconds(&std::fs::read_to_string("/proc/stat").ok()?)? - own as f64 / 1e9)
}

/// The user, nice, system and steal times of `/proc/stat`, which counts hundredths of a second.
fn busy_seconds(stat: &str) -> Option<f64> {
    let fields = Vec::from_iter(stat.lines().next()?.split_ascii_whitespace());
    [1, 2, 3, 8].iter().map(|at| Some(fields.get(*at)?.parse::<f64>().ok()? / 100.0)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The highest number of clients that each deployment gets, if a request takes 100 µs and its peak is given.
    fn swept(peaks: [f64; 2]) -> [usize; 2] {
        let (mut levels, mut active, mut reached) = (Vec::new(), vec![0, 1], [0; 2]);
        for clients in CLIENTS {
            active = next_targets(&levels, &active, clients, Duration::from_millis(250));
            let mut runs = vec![Vec::new(); 2];
            for &i in &active {
                let throughput = peaks[i].min(10_000.0 * clients as f64);
                runs[i].push(Run { throughput, ..Run::default() });
                reached[i] = clients;
            }
            levels.push(Level { clients, slowdowns: vec![20; 2], runs });
        }
        reached
    }

    #[test]
    fn the_sweep_passes_each_peak_and_spares_slow_deployments_long_queues() {
        assert_eq!(swept([1e6, 8e6]), [4096, 4096]);
        assert_eq!(swept([1e6, 1e8]), [65_536, 65_536]);
        assert_eq!(swept([500.0, 1e6]), [64, 4096]);
    }

    #[test]
    fn idle_time_is_not_busy() {
        assert_eq!(busy_seconds("cpu  100 200 300 9000 700 0 50 400 0 0\ncpu0 1 2"), Some(10.0));
        assert_eq!(busy_seconds("cpu 1 2"), None);
    }
}
