//! The gain of a scaled protocol: its throughput relative to the original's, with a machine for each node.
//!
//! A deployment takes as many operations per second as its busiest node can. So the gain is the ratio of the CPU times per
//! operation of the two busiest nodes, measured at saturation. The nodes take turns on this machine, at several numbers of
//! clients. A node's cost is its lowest over these numbers, since on its own machine its batches would grow as it got busier.
//! All deployments are measured in every round, so that a disturbance of the machine affects them alike.

use crate::report::median;
use crate::turns::{Clients, Run};
use crate::{Deployed, Target};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::io::{Error, Result};
use std::time::Duration;

/// Operations per turn at which a node's cost is near its lowest.
const BATCH: usize = 1024;
/// Clients are not added beyond this latency, since retries and elections would then be measured.
const LONGEST_LATENCY: f64 = 0.12;
const PILOT_CLIENTS: usize = 128;
const MOST_CLIENTS: usize = 32 * BATCH;

/// A figure, and its range over the rounds.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Spread {
    /// The figure.
    pub value: f64,
    /// The lowest.
    pub low: f64,
    /// The highest.
    pub high: f64,
}

impl Spread {
    fn around(value: f64, rounds: impl Iterator<Item = f64>) -> Spread {
        let (low, high) = rounds.fold((value, value), |(low, high), x| (low.min(x), high.max(x)));
        Spread { value, low, high }
    }
}

/// As a ratio: `2.10× (1.95–2.31)`.
impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2}× ({:.2}–{:.2})", self.value, self.low, self.high)
    }
}

/// The figures of one deployment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Gain {
    /// The protocol.
    pub name: String,
    /// Its number of nodes.
    pub nodes: usize,
    /// Its throughput relative to the first deployment's, with a machine for each node.
    pub gain: Spread,
    /// Operations per second as it ran, with all nodes sharing this machine.
    pub throughput: Spread,
    /// Each role, in the protocol's order.
    pub roles: Vec<RoleTime>,
    /// The share of requests that were refused or got no response. They are not counted.
    pub failed: f64,
}

/// The busiest node of a role.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RoleTime {
    /// The role.
    pub role: String,
    /// Its number of nodes.
    pub nodes: usize,
    /// Microseconds of CPU time per operation of the whole deployment.
    pub cpu_us: f64,
}

impl Gain {
    /// The role that limits the throughput.
    pub fn bottleneck(&self) -> &RoleTime {
        self.roles.iter().max_by(|a, b| a.cpu_us.total_cmp(&b.cpu_us)).expect("a deployment has a role")
    }
}

/// Runs operations on one deployment, and keeps count of them.
pub struct Loaded<'a> {
    target: &'a Deployed,
    sent: u64,
    answered: u64,
    negative: u64,
    /// Seconds per operation while the nodes take turns.
    pace: f64,
    /// The duration of a wave in the last run, by its number of clients and whether the nodes took turns.
    waves: BTreeMap<(usize, bool), Duration>,
}

impl<'a> Loaded<'a> {
    /// Warms a deployment up.
    ///
    /// # Errors
    /// If most requests are refused or get no response.
    pub fn warm(target: &'a Deployed) -> Result<Loaded<'a>> {
        let mut loaded =
            Loaded { target, sent: 0, answered: 0, negative: 0, pace: 0.0, waves: BTreeMap::new() };
        let pilot =
            |loaded: &mut Loaded<'_>| loaded.run(&mut Clients::connect(target, PILOT_CLIENTS)?, 1, false);
        // The first requests may fail while a leader is elected.
        if pilot(&mut loaded).is_err() {
            std::thread::sleep(Duration::from_secs(2));
            pilot(&mut loaded)?;
        }
        // A wave also has a fixed cost, so the pace improves as clients are added.
        let mut clients = PILOT_CLIENTS;
        loop {
            let run = loaded.warmed(clients, Duration::ZERO, true)?;
            loaded.pace = run.elapsed.as_secs_f64() / (run.answered + run.refused) as f64;
            let more = loaded.at_most(4 * clients);
            if more < clients + clients / 4 {
                break;
            }
            clients = more;
        }
        Ok(loaded)
    }

    /// The number of successful requests so far.
    pub fn answered(&self) -> u64 {
        self.answered
    }

    /// By node, the nanoseconds of CPU time per operation in one saturated run.
    pub fn cpu_ns(&mut self, duration: Duration) -> Result<Vec<f64>> {
        self.costs(self.at_most(2 * BATCH), duration)
    }

    fn at_most(&self, clients: usize) -> usize {
        clients.min(((LONGEST_LATENCY / self.pace) as usize).clamp(16, MOST_CLIENTS))
    }

    /// A run of about this duration, after one wave that lets the nodes allocate buffers for the new connections.
    fn warmed(&mut self, clients: usize, duration: Duration, in_turns: bool) -> Result<Run> {
        let (kind, clients) = ((clients, in_turns), &mut Clients::connect(self.target, clients)?);
        let first = self.run(clients, 1, in_turns)?.elapsed;
        let wave = self.waves.get(&kind).copied().unwrap_or(first);
        let waves = ((duration.as_secs_f64() / wave.as_secs_f64().max(1e-4)) as u32).max(1);
        let run = self.run(clients, waves.into(), in_turns)?;
        self.waves.insert(kind, run.elapsed / waves);
        Ok(run)
    }

    fn costs(&mut self, clients: usize, duration: Duration) -> Result<Vec<f64>> {
        let run = self.warmed(clients, duration, true)?;
        // A disturbed warm-up must not keep the batches of all rounds small.
        self.pace = self.pace.min(run.elapsed.as_secs_f64() / (run.answered + run.refused) as f64);
        Ok(run.cpu_ns.iter().map(|ns| ns / run.answered as f64).collect())
    }

    fn throughput(&mut self, duration: Duration) -> Result<f64> {
        let run = self.warmed(self.at_most(BATCH), duration / 2, false)?;
        Ok(run.answered as f64 / run.elapsed.as_secs_f64().max(1e-9))
    }

    fn run(&mut self, clients: &mut Clients<'_>, waves: u64, in_turns: bool) -> Result<Run> {
        let run = clients.run(self.sent, waves, in_turns)?;
        let Run { answered, refused, unanswered, .. } = run;
        self.sent += answered + refused + unanswered;
        self.answered += answered;
        self.negative += run.negative;
        match refused + unanswered > answered || answered == 0 {
            true => Err(Error::other(mostly_failed(&self.target.name(), answered, refused, unanswered))),
            false => Ok(run),
        }
    }
}

/// The error message for a workload whose requests mostly fail.
pub fn mostly_failed(protocol: &str, answered: u64, refused: u64, unanswered: u64) -> String {
    format!(
        "most requests to `{protocol}` fail, so there is nothing to measure: {answered} answered, {refused} refused, \
         {unanswered} without a response\n  help: choose valid requests and arguments with `--workload FILE`"
    )
}

/// Measures deployments against the first one. Each run takes about `duration`. `begin` is called with the number of
/// each round.
pub fn gains(
    targets: &[&Deployed],
    rounds: usize,
    duration: Duration,
    begin: impl FnMut(usize),
) -> Result<Vec<Gain>> {
    tallied(targets, rounds, duration, begin).map(|(gains, _)| gains)
}

/// The numbers of a deployment's requests, and of its responses that are just `false`.
pub(crate) type Tally = (f64, f64);

pub(crate) fn tallied(
    targets: &[&Deployed],
    rounds: usize,
    duration: Duration,
    mut begin: impl FnMut(usize),
) -> Result<(Vec<Gain>, Vec<Tally>)> {
    let mut loaded: Vec<Loaded<'_>> =
        targets.iter().map(|target| Loaded::warm(target)).collect::<Result<_>>()?;
    let levels = |loaded: &Loaded<'_>| {
        let partitions =
            loaded.target.deployment().roles.iter().map(|role| role.partitions).max().unwrap_or(1);
        // The lower level is there in case the higher one's latency already sets off retries.
        let most = loaded.at_most(2 * BATCH * partitions.max(2) as usize);
        [most * 2 / 5, most]
    };
    // By deployment, level and round: the cost of each node.
    let mut costs: Vec<Vec<Vec<Vec<f64>>>> = vec![vec![Vec::new(); 2]; targets.len()];
    let mut throughputs = vec![Vec::new(); targets.len()];
    for round in 0..rounds.max(1) {
        begin(round + 1);
        for (i, loaded) in loaded.iter_mut().enumerate() {
            for (level, clients) in levels(loaded).iter().enumerate() {
                costs[i][level].push(loaded.costs(*clients, duration)?);
            }
            throughputs[i].push(loaded.throughput(duration)?);
        }
    }
    let roles: Vec<_> = targets.iter().zip(&costs).map(|(target, costs)| by_role(target, costs)).collect();
    let busiest =
        |target: usize, round: usize| roles[target].iter().map(|(_, ns)| ns[round]).fold(1e-9, f64::max);
    let cost = |target: usize| roles[target].iter().map(|(role, _)| role.cpu_us).fold(1e-9, f64::max);
    let gain = |(i, loaded): (usize, &Loaded<'_>)| Gain {
        name: loaded.target.name(),
        nodes: loaded.target.nodes().len(),
        gain: Spread::around(
            cost(0) / cost(i),
            (0..rounds.max(1)).map(|round| busiest(0, round) / busiest(i, round)),
        ),
        throughput: Spread::around(
            median(throughputs[i].clone()).unwrap_or(0.0),
            throughputs[i].iter().copied(),
        ),
        roles: roles[i].iter().map(|(role, _)| role.clone()).collect(),
        failed: 1.0 - loaded.answered as f64 / loaded.sent as f64,
    };
    let tallies = loaded.iter().map(|loaded| (loaded.sent as f64, loaded.negative as f64)).collect();
    Ok((loaded.iter().enumerate().map(gain).collect(), tallies))
}

/// Each role with the cost of its busiest node in each round, at the number of clients where that is lowest.
fn by_role(target: &Deployed, levels: &[Vec<Vec<f64>>]) -> Vec<(RoleTime, Vec<f64>)> {
    let mut first = 0;
    let of_role = |role: &anabranch::deploy::RoleDeployment| {
        let nodes = first..first + (role.instances * role.partitions) as usize;
        first = nodes.end;
        let (ns, rounds) = lowest(levels, nodes.clone());
        (RoleTime { role: role.name.clone(), nodes: nodes.len(), cpu_us: ns / 1000.0 }, rounds)
    };
    target.deployment().roles.iter().map(of_role).collect()
}

/// The busiest of some nodes is chosen over all rounds: the highest of many noisy figures would be too high.
fn lowest(levels: &[Vec<Vec<f64>>], nodes: std::ops::Range<usize>) -> (f64, Vec<f64>) {
    let busiest = |rounds: &Vec<Vec<f64>>| {
        let of_node = |node: usize| Vec::from_iter(rounds.iter().map(|costs| costs[node]));
        let all = nodes.clone().map(of_node).map(|costs| (undisturbed(costs.clone()), costs));
        all.max_by(|a, b| a.0.total_cmp(&b.0))
    };
    levels.iter().filter_map(busiest).min_by(|a, b| a.0.total_cmp(&b.0)).unwrap_or_default()
}

/// The lower quartile. Other work on the processor only adds time, and on a shared host it may do so in half of the rounds.
fn undisturbed(mut costs: Vec<f64>) -> f64 {
    costs.sort_by(f64::total_cmp);
    costs.get(costs.len() / 4).copied().unwrap_or(0.0)
}

/// A table of gains.
pub fn table(gains: &[Gain]) -> String {
    let width = gains.iter().map(|gain| gain.name.len()).max().unwrap_or(0);
    let mut out =
        format!("{:width$}  nodes  {:22}  {:>11}  busiest node\n", "", "gain (range)", "op/s as run");
    for (i, gain) in gains.iter().enumerate() {
        let (ratio, busiest) = (if i == 0 { "1".into() } else { gain.gain.to_string() }, gain.bottleneck());
        let Gain { name, nodes, throughput, .. } = gain;
        let _ = write!(out, "{name:width$}  {nodes:>5}  {ratio:22}  {:>11.0}  ", throughput.value);
        let _ = write!(out, "{}, {:.2} µs per operation", busiest.role, busiest.cpu_us);
        if gain.failed >= 0.005 {
            let _ = write!(out, "; {:.0}% of requests failed and are not counted", 100.0 * gain.failed);
        }
        out.push('\n');
    }
    out + "The gain is the ratio of throughputs with a machine for each node, from the CPU time of the busiest node.\n\
           As run, all nodes shared this machine.\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_costs_what_its_busiest_node_costs_at_the_best_level() {
        let small_batches = vec![vec![9.0, 8.0], vec![9.0, 8.0], vec![9.0, 8.0]];
        // One disturbed round does not make node 0 the busiest.
        let large_batches = vec![vec![2.0, 3.0], vec![7.0, 3.5], vec![2.0, 3.1]];
        assert_eq!(lowest(&[small_batches, large_batches], 0..2), (3.0, vec![3.0, 3.5, 3.1]));
    }

    #[test]
    fn disturbed_rounds_and_one_low_reading_do_not_count() {
        assert_eq!(undisturbed(vec![2.0, 1.0, 1.9, 0.2, 2.1, 1.0, 1.8]), 1.0);
    }
}
