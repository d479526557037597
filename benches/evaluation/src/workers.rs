//! Nodes that share processes and threads. All figures are as run, with group commit.

use crate::Context;
use crate::catalog;
use crate::findings::thousands;
use crate::setup::Setup;
use anabranch::control::Control;
use anabranch::core::node::NodeIndex;
use anabranch::deploy::placement::{Place, place};
use anabranch::deploy::{Deployment, Workers};
use anabranch::launch::{Cluster, LaunchOptions};
use anabranch_measure::deployed::NODE;
use anabranch_measure::gain::Spread;
use anabranch_measure::report::median;
use anabranch_measure::{
    Deployed, Measurement, NodeProcess, Plan, Recorder, Report, Target, Usage, interleave,
};
use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

const CLIENTS: [usize; 2] = [64, 1024];
const IDLE_SHARDS: u32 = 256;
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// A deployment that lists each process once, so that its CPU time is counted once.
struct Processes(Deployed);

impl Target for Processes {
    fn name(&self) -> String {
        self.0.name()
    }

    fn nodes(&self) -> Vec<NodeProcess> {
        let mut seen = BTreeSet::new();
        self.0.nodes().into_iter().filter(|node| seen.insert(node.pid)).collect()
    }

    fn drive(&mut self, recorder: &mut Recorder) -> std::io::Result<()> {
        self.0.drive(recorder)
    }
}

fn multi_paxos(label: &str, shards: u32) -> Result<Setup> {
    let [pair, _] = catalog::sharded();
    Ok(pair.planned(label, pair.scaled)?.with_shards(shards))
}

/// Places the nodes on three loopback hosts with one worker each.
fn on_three_workers(mut setup: Setup) -> Setup {
    setup.deployment.workers = Some(Workers::new(1));
    let address = |place: Place| SocketAddr::from(([127, 0, 0, place.host as u8 + 1], 0));
    let addresses = Vec::from_iter(place(setup.protocol, &setup.deployment, 3, &[]).into_iter().map(address));
    setup.deployment.set_addresses(&addresses);
    setup
}

fn measure(context: &mut Context<'_>, setups: [Setup; 2]) -> Result<Report> {
    let (data, effort) = (context.options.data_directory()?, context.options.effort());
    let mut running: Vec<Box<dyn Target>> = Vec::new();
    for mut setup in setups {
        context.progress.step(&format!("starting {}", setup.label));
        setup.deployment = setup.deployment.durable_in(&data.path().join(&setup.label));
        running.push(Box::new(Processes(setup.launch()?)));
    }
    let (warm_up, duration) = (effort.millis(300), effort.millis(1000));
    let plan = Plan { clients: CLIENTS.into(), rounds: effort.rounds, warm_up, duration, ..Plan::default() };
    let report = interleave(&mut running, &plan, |step| context.progress.step(step))?;
    let failed: u64 = report.runs.iter().map(|run| run.refused + run.unknown).sum();
    context
        .findings
        .notes
        .extend((failed > 0).then(|| format!("{failed} requests failed and are not counted")));
    context.findings.measurements.push(json!(report));
    Ok(report)
}

/// The medians of a figure for the report's two targets, and the second's ratio to the first.
fn compare(report: &Report, clients: usize, figure: fn(&Measurement) -> f64) -> ([f64; 2], String) {
    let targets = [&report.targets[0], &report.targets[1]];
    let ratio = report.ratio(targets[1], targets[0], clients, figure);
    (
        targets.map(|target| report.median(target, clients, figure).unwrap_or_default()),
        ratio.map(|(value, low, high)| Spread { value, low, high }.to_string()).unwrap_or_default(),
    )
}

/// Five shards of MultiPaxos on three workers, against a process for each node.
pub fn shards(context: &mut Context<'_>) -> Result<()> {
    let setups = [multi_paxos("40 processes", 5)?, on_three_workers(multi_paxos("3 workers", 5)?)];
    let title = "Five shards of MultiPaxos: CPU time of all node processes per command";
    cpu_of(context, [title, "40 processes", "3 workers", "Workers over processes"], setups)
}

/// Compares the CPU time of two deployments. `names` are the title, and the columns of both and of their ratio.
pub fn cpu_of(context: &mut Context<'_>, names: [&'static str; 4], setups: [Setup; 2]) -> Result<()> {
    let report = measure(context, setups)?;
    for clients in CLIENTS {
        let (cpu_us, ratio) = compare(&report, clients, |run| run.nodes.iter().map(|node| node.cpu_us).sum());
        let (rates, _) = compare(&report, clients, |run| run.throughput);
        context.findings.row(
            names[0],
            [
                ("Clients", thousands(clients as f64)),
                (names[1], format!("{:.1} µs", cpu_us[0])),
                (names[2], format!("{:.1} µs", cpu_us[1])),
                (names[3], ratio),
                ("Op/s", rates.map(thousands).join(" → ")),
            ],
        );
    }
    Ok(())
}

/// The costly role of `cohash` in two partitions, against one node. Both run on one host with two workers.
pub fn partitions(context: &mut Context<'_>) -> Result<()> {
    let pair = catalog::micro().into_iter().find(|pair| pair.name == "cohash").expect("it is in the catalog");
    let mut setups = [pair.original()?, pair.planned("2 partitions", pair.scaled)?];
    setups[1].deployment = setups[1].deployment.clone().with_partitions("replica", 2);
    for setup in &mut setups {
        // The leader only relays, so each partition gets a worker.
        setup.deployment.workers = Some(Workers { per_host: 2, weights: [("replica".into(), 100)].into() });
    }
    let report = measure(context, setups)?;
    for clients in CLIENTS {
        let (rates, gain) = compare(&report, clients, |run| run.throughput);
        context.findings.row(
            "A partitioned role on one host with two workers: `cohash`, op/s",
            [
                ("Clients", thousands(clients as f64)),
                ("One node", thousands(rates[0])),
                ("Two partitions", thousands(rates[1])),
                ("Gain", gain),
            ],
        );
    }
    Ok(())
}

/// The start-up time and the cost of idle shards of MultiPaxos on three workers.
pub fn idle(context: &mut Context<'_>) -> Result<()> {
    let setup = on_three_workers(multi_paxos("idle", IDLE_SHARDS)?);
    idle_of(context, "Idle shards of MultiPaxos on three workers", &setup)
}

/// The same for any deployment of MultiPaxos, or with `replicas`, whose partitions count as shards.
pub fn idle_of(context: &mut Context<'_>, title: &'static str, setup: &Setup) -> Result<()> {
    let (effort, shards) = (context.options.effort(), setup.deployment.roles[0].partitions);
    let mut rounds = Vec::new();
    for round in 1..=effort.store_rounds {
        context.progress.step(&format!("{shards} idle shards, round {round}"));
        let data = context.options.data_directory()?;
        let deployment = setup.deployment.clone().durable_in(data.path());
        let options = LaunchOptions { timeout: START_TIMEOUT, ..LaunchOptions::this_program(&[NODE])? };
        let started = Instant::now();
        let cluster = Cluster::launch(Arc::new(setup.protocol), deployment, options, &mut |_| {})?;
        let ready_s = started.elapsed().as_secs_f64();
        // A replica is ready only once its group has a primary.
        for shard in (0..shards).filter(|_| !setup.deployment.has_replicas()) {
            while !has_leader(setup, cluster.deployment(), shard)? {
                ensure!(started.elapsed() < START_TIMEOUT, "shard {shard} elects no leader");
                std::thread::sleep(Duration::from_millis(10));
            }
        }
        let elected_s = started.elapsed().as_secs_f64();
        let pids = BTreeSet::from_iter(setup.deployment.nodes().iter().filter_map(|node| cluster.pid(*node)));
        std::thread::sleep(effort.millis(1000));
        let (since, (before_ns, _)) = (Instant::now(), cpu_ns_and_rss_kib(&pids)?);
        std::thread::sleep(effort.millis(4000));
        let (after_ns, rss_kib) = cpu_ns_and_rss_kib(&pids)?;
        let cores = (after_ns - before_ns) as f64 / since.elapsed().as_nanos() as f64;
        let [mib, percent] = [rss_kib as f64 / 1024.0, 100.0 * cores].map(|all| all / f64::from(shards));
        context.findings.measurements.push(json!({
            "mib_per_shard": mib, "core_percent_per_shard": percent, "ready_s": ready_s, "elected_s": elected_s,
        }));
        rounds.push([mib, percent, ready_s, elected_s]);
    }
    let [mib, percent, ready_s, elected_s] =
        [0, 1, 2, 3].map(|i| median(rounds.iter().map(|round| round[i]).collect()).unwrap_or_default());
    context.findings.row(
        title,
        [
            ("Shards", shards.to_string()),
            ("Memory per shard", format!("{mib:.2} MiB")),
            ("Share of a core per shard", format!("{percent:.3}%")),
            ("All nodes are ready", format!("{ready_s:.1} s")),
            ("All shards have leaders", format!("{elected_s:.1} s")),
        ],
    );
    Ok(())
}

fn has_leader(setup: &Setup, deployment: &Deployment, shard: u32) -> Result<bool> {
    // The proposers are the first role.
    for instance in 0..deployment.roles[0].instances {
        let proposer = NodeIndex(instance * IDLE_SHARDS + shard);
        if Control::connect(setup.protocol, deployment, proposer)?.has_rows("leading")? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn cpu_ns_and_rss_kib(pids: &BTreeSet<u32>) -> Result<(u64, u64)> {
    pids.iter().try_fold((0, 0), |(cpu_ns, rss_kib), &pid| {
        let usage = Usage::of(pid).context("a host's process has exited")?;
        Ok((cpu_ns + usage.cpu_ns, rss_kib + usage.rss_kib))
    })
}
