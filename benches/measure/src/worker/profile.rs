//! Profiles a protocol that was compiled with probes: one run times its rules, and another samples its inputs.

use super::probe::{self, Counts, Sample};
use super::{Experiment, JobError};
use crate::{Target, slowed};
use anabranch::Req;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::core::wire::Reader;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The entry of [`Profiled::columns`] for [`Profiled::command_keys`]. No event can have this name.
const COMMAND_KEYS: &str = "Machine::key";
/// The number of requests whose keys are sampled.
const KEYS_SAMPLED: u64 = 20_000;
/// A profile has as many clients as the original serves in this time, so that its nodes are saturated.
const SATURATING: Duration = Duration::from_millis(5);
const SAMPLED_RUN: Duration = Duration::from_millis(300);
const TIMED_RUN: Duration = Duration::from_millis(1500);

/// A protocol's profile, per operation.
#[derive(Debug, Serialize, Deserialize)]
pub struct Profiled {
    /// The requests that were sent, with their weights.
    pub mix: Vec<(String, u32)>,
    /// Every node.
    pub nodes: Vec<NodeProfile>,
    /// For each event, statistics on the values in each of its columns, over all nodes.
    pub columns: BTreeMap<String, Vec<Column>>,
}

impl Profiled {
    /// Of the workload's commands for state machines: the share with the most frequent `Machine::key`, and the share without a key.
    pub fn command_keys(&self) -> [f64; 2] {
        [0, 1].map(|i| {
            self.columns
                .get(COMMAND_KEYS)
                .and_then(|shares| shares.get(i))
                .map_or(0.0, |share| share.commonest)
        })
    }
}

/// One node's work per operation of the whole deployment.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeProfile {
    /// Its role.
    pub role: String,
    /// Its instance.
    pub instance: usize,
    /// Its CPU time.
    pub cpu_ns: f64,
    /// Firings, by rule.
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
    /// By node: its role, its instance, its CPU time per operation, and its counts.
    nodes: Vec<(String, usize, f64, Counts)>,
    mix: Vec<(String, u32)>,
}

pub(crate) fn profile(
    experiment: &Experiment,
    protocols: &[&'static dyn Protocol],
) -> Result<Profiled, JobError> {
    let timed = run(experiment, protocols, probe::TIME, TIMED_RUN)?;
    let sampled = run(experiment, protocols, probe::SAMPLE, SAMPLED_RUN)?;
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
    let mut columns = BTreeMap::from_iter(samples.into_iter().map(|(name, sample)| (name, columns(&sample))));
    let keys = command_keys(experiment, protocols)?;
    columns.insert(COMMAND_KEYS.into(), keys.map(|commonest| Column { commonest, bytes: 0.0 }).into());
    Ok(Profiled { mix: timed.mix, nodes, columns })
}

/// See [`Profiled::command_keys`]. An argument is a command if the state machine can apply it.
fn command_keys(experiment: &Experiment, protocols: &[&'static dyn Protocol]) -> Result<[f64; 2], JobError> {
    let (protocol, deployment) = experiment.parse(0, protocols)?;
    let workload = experiment.workload()?.workload(protocol, &deployment.layout())?;
    let machines = Vec::from_iter((0..).map_while(|number| protocol.leaves().machine(number)));
    let (requests, mut keys) = (protocol.requests.clone(), BTreeMap::<_, f64>::new());
    for prepared in (0..KEYS_SAMPLED).map(|n| workload.nth(n)).filter(|_| !machines.is_empty()) {
        let columns =
            requests.iter().filter(|request| request.tag == prepared.tag).flat_map(|request| &request.args);
        let mut input = Reader::new(&prepared.args);
        // `Sessions` takes a command together with its `Req`.
        let req = Value::Req(Req { session: 1, number: 1 });
        let forms =
            |arg: Value| [Value::Option(Some(Box::new(Value::tuple([req.clone(), arg.clone()])))), arg];
        let commands =
            Vec::from_iter(columns.filter_map(|(_, schema)| schema.decode(&mut input).ok()).flat_map(forms));
        let mut pairs =
            machines.iter().flat_map(|machine| commands.iter().map(move |command| (machine, command)));
        let key = pairs.clone().find_map(|(machine, command)| machine.key(command));
        if key.is_some() || pairs.any(|(machine, command)| machine.fork().apply(0, command).is_some()) {
            *keys.entry(key).or_default() += 1.0 / KEYS_SAMPLED as f64;
        }
    }
    let keyless = keys.remove(&None).unwrap_or(0.0);
    Ok([keys.into_values().fold(0.0, f64::max), keyless])
}

fn run(
    experiment: &Experiment,
    protocols: &[&'static dyn Protocol],
    mode: &str,
    duration: Duration,
) -> Result<Probed, JobError> {
    let (protocol, mut deployed) =
        experiment.launch(0, protocols, &[mode, &experiment.directory.to_string_lossy()])?;
    let (processes, deployment) = (deployed.nodes(), deployed.deployment().clone());
    let run = deployed.prepare().and_then(|throughput| {
        let clients = ((throughput * SATURATING.as_secs_f64()) as usize).clamp(16, 8192);
        slowed::run(&mut deployed, slowed::slowdown(processes.len()), clients, duration)
    });
    deployed.stop();
    let slowed::Run { cpu_ns, operations, .. } = run.map_err(JobError::Run)?;
    let mut nodes = BTreeMap::<NodeIndex, (String, usize, f64, Counts)>::new();
    for ((index, process), cpu_ns) in deployment.nodes().into_iter().zip(processes).zip(cpu_ns) {
        let position = deployment.position(index).expect("each process is a node of the layout");
        let counts = std::fs::read(probe::file(&experiment.directory, process.pid)).ok();
        let counts = counts.and_then(|json| serde_json::from_slice(&json).ok());
        let counts = counts.ok_or_else(|| JobError::NoProfile(process.name.clone()))?;
        // A replicated node has the figures of its primary, which runs the rules. Its CPU time includes the consensus.
        let work = |counts: &Counts| counts.firings.values().sum::<u64>();
        if nodes.get(&index.logical()).is_none_or(|(.., other)| work(other) < work(&counts)) {
            let role = protocol.roles[usize::from(position.role)].to_owned();
            nodes.insert(index.logical(), (role, position.instance as usize, cpu_ns, counts));
        }
    }
    let nodes = nodes.into_values().collect();
    Ok(Probed { answered: operations as f64, nodes, mix: experiment.workload()?.mix(protocol) })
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
