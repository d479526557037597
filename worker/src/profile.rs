//! Profiles a protocol that was compiled with probes: one run times its rules, and another samples its inputs.

use crate::Measuring;
use crate::probe::{self, Counts, Sample};
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch_measure::Target;
use anabranch_measure::gain::Loaded;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

const TIMED_RUN: Duration = Duration::from_millis(1500);

/// What a protocol does for one operation.
#[derive(Debug, Serialize, Deserialize)]
pub struct Profiled {
    /// The requests that were sent, with their weights.
    pub mix: Vec<(String, u32)>,
    /// Every node.
    pub nodes: Vec<NodeProfile>,
    /// By event, over all nodes.
    pub columns: BTreeMap<String, Vec<Column>>,
}

/// What one node does for one operation of the whole deployment.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeProfile {
    /// Its role.
    pub role: String,
    /// Its instance.
    pub instance: usize,
    /// Its CPU time.
    pub cpu_ns: f64,
    /// By rule.
    pub firings: BTreeMap<usize, f64>,
    /// Rules that were timed together, and their nanoseconds.
    pub times: Vec<(Vec<usize>, f64)>,
    /// Rows by event, which includes messages and requests.
    pub rows: BTreeMap<String, f64>,
}

/// The values of a column.
#[derive(Debug, Serialize, Deserialize)]
pub struct Column {
    /// The share of the most frequent routing value.
    pub commonest: f64,
    /// The mean size.
    pub bytes: f64,
}

/// One run with probes.
struct Probed {
    answered: f64,
    /// By node: its role, its instance, its CPU time per operation, and its counts since it started.
    nodes: Vec<(String, usize, f64, Counts)>,
    mix: Vec<(String, u32)>,
}

pub(crate) fn profile(
    measuring: &Measuring,
    protocols: &[&'static dyn Protocol],
) -> Result<Profiled, String> {
    let timed = run(measuring, protocols, probe::TIME, TIMED_RUN)?;
    let sampled = run(measuring, protocols, probe::SAMPLE, Duration::ZERO)?;
    let mut samples: BTreeMap<String, Sample> = BTreeMap::new();
    let mut nodes = Vec::new();
    for ((role, instance, cpu_ns, counts), (.., rows)) in timed.nodes.into_iter().zip(&sampled.nodes) {
        nodes.push(NodeProfile {
            role,
            instance,
            cpu_ns: (cpu_ns - counts.overhead_ns / timed.answered).max(cpu_ns / 4.0),
            firings: counts.firings.into_iter().map(|(rule, n)| (rule, n as f64 / timed.answered)).collect(),
            times: counts.times.into_iter().map(|(rules, ns)| (rules, ns / timed.answered)).collect(),
            rows: rows
                .samples
                .iter()
                .map(|(name, sample)| (name.clone(), sample.rows as f64 / sampled.answered))
                .collect(),
        });
        rows.samples.iter().for_each(|(name, sample)| add(samples.entry(name.clone()).or_default(), sample));
    }
    let columns = samples.into_iter().map(|(name, sample)| (name, columns(&sample))).collect();
    Ok(Profiled { mix: timed.mix, nodes, columns })
}

fn run(
    measuring: &Measuring,
    protocols: &[&'static dyn Protocol],
    mode: &str,
    duration: Duration,
) -> Result<Probed, String> {
    let (protocol, mut deployed) =
        measuring.launch(0, protocols, &[mode, &measuring.directory.to_string_lossy()])?;
    let costs =
        Loaded::warm(&deployed).and_then(|mut loaded| Ok((loaded.cpu_ns(duration)?, loaded.answered())));
    let (processes, layout) = (deployed.nodes(), deployed.deployment().layout());
    deployed.stop();
    let (cpu_ns, answered) = costs.map_err(|error| error.to_string())?;
    let mut nodes = Vec::new();
    for ((index, process), cpu_ns) in (0..).map(NodeIndex).zip(processes).zip(cpu_ns) {
        let seat = layout.seat(index).expect("each process is a node of the layout");
        let counts = std::fs::read(probe::file(&measuring.directory, process.pid)).ok();
        let counts = counts.and_then(|json| serde_json::from_slice(&json).ok());
        let counts = counts.ok_or_else(|| format!("{} exited without writing its profile", process.name))?;
        nodes.push((
            protocol.roles()[usize::from(seat.role)].to_owned(),
            seat.instance as usize,
            cpu_ns,
            counts,
        ));
    }
    Ok(Probed { answered: answered as f64, nodes, mix: measuring.workload()?.mix(protocol) })
}

fn add(sum: &mut Sample, sample: &Sample) {
    sum.rows += sample.rows;
    sum.columns.resize_with(sample.columns.len(), Default::default);
    for ((bytes, routes), (more_bytes, more_routes)) in sum.columns.iter_mut().zip(&sample.columns) {
        *bytes += more_bytes;
        more_routes.iter().for_each(|(route, n)| *routes.entry(*route).or_default() += n);
    }
}

fn columns(sample: &Sample) -> Vec<Column> {
    let rows = sample.rows.max(1) as f64;
    let columns = sample.columns.iter().map(|(bytes, routes)| Column {
        commonest: routes.values().copied().max().unwrap_or(0) as f64 / rows,
        bytes: *bytes as f64 / rows,
    });
    columns.collect()
}
