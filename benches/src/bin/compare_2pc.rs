//! Compares two-phase commit in the DSL with the same protocol in plain Rust, in one interleaved run: one coordinator,
//! three participants (or `--participants N`), and payloads of 16 bytes. Ratios are relative to the first target.
//!
//! | Target | Runs |
//! |---|---|
//! | `tokio` | the baseline |
//! | `node` | the rules in plain Rust, on Anabranch's runtime |
//! | `dsl` | the compiled protocol, without durability |
//! | `durable` | `dsl` with group commit, and its WALs under `--data` |
//! | `speculative` | `dsl` with speculative durability |
//! | `arbiter` | `speculative` with `cut_off` set |
//!
//! One transaction in 676 aborts, unless `tokio` or `node` takes part, which never abort. `--aborts` overrides that.
//!
//! `--delay MS` adds latency to every fsync, since nodes on one machine share a disk. `--memory N,N,…` instead runs the
//! first target with the first number of clients, and prints every node's resident memory after `N` transactions.

use anabranch::deploy::{Deployment, Durability};
use anabranch_benches::baseline::cluster;
use anabranch_benches::measure::deployed;
use anabranch_benches::measure::{Plan, Report, Target, interleave, interleave::measure};
use anabranch_benches::protocols;
use std::io::{Error, Result};
use std::time::Duration;

const USAGE: &str = "usage: compare_2pc [--targets tokio,node,dsl,durable,speculative,arbiter] [--clients N,N,…] [--rounds N] [--seconds S] [--participants N] [--delay MS] [--aborts on|off] [--json FILE]";

fn main() -> Result<()> {
    cluster::maybe_node();
    deployed::maybe_node(protocols::find);
    let mut plan = Plan::default();
    let mut names = "tokio,node,dsl".to_owned();
    let (mut json, mut participants, mut delay) = (None, 3, Duration::ZERO);
    let mut data = std::env::temp_dir().join(format!("compare-2pc-{}", std::process::id()));
    let mut aborts = None;
    let mut memory_after: Vec<u64> = Vec::new();
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        let value = args.next().unwrap_or_default();
        let number =
            || value.parse::<f64>().map_err(|_| Error::other(format!("{arg} wants a number; {USAGE}")));
        match arg.as_str() {
            "--targets" => names = value,
            "--clients" => plan.clients = value.split(',').filter_map(|n| n.parse().ok()).collect(),
            "--rounds" => plan.rounds = number()? as usize,
            "--participants" => participants = number()? as u32,
            "--delay" => delay = Duration::from_secs_f64(number()? / 1e3),
            "--seconds" => plan.duration = Duration::from_secs_f64(number()?),
            "--data" => data = value.into(),
            "--memory" => memory_after = value.split(',').filter_map(|n| n.parse().ok()).collect(),
            "--aborts" if value == "on" || value == "off" => aborts = Some(value == "on"),
            "--json" => json = Some(value),
            _ => return Err(Error::other(USAGE)),
        }
    }
    let aborts = aborts.unwrap_or_else(|| !names.split(',').any(|name| matches!(name, "tokio" | "node")));
    let mut targets = Vec::new();
    for name in names.split(',') {
        targets.push(target(name, &data, participants, delay, aborts)?);
    }
    if !memory_after.is_empty() {
        let clients = plan.clients.first().copied().unwrap_or(1024);
        return memory(targets[0].as_mut(), clients, &memory_after);
    }
    let report = interleave(&mut targets, &plan, |what| eprintln!("{what}"))?;
    println!("{}", report.table());
    for other in &report.targets[1..] {
        println!("{}", report.ratios(other, &report.targets[0]));
    }
    logs(&report);
    drop(targets);
    if data.exists() {
        std::fs::remove_dir_all(&data)?;
    }
    if let Some(path) = json {
        std::fs::write(path, report.json())?;
    }
    Ok(())
}

/// Prints the cost of durability: WAL records, writes and fsyncs per transaction.
fn logs(report: &Report) {
    for clients in report.clients() {
        for target in &report.targets {
            let Some(run) = report.runs_of(target, clients).last() else { continue };
            for node in &run.nodes {
                let of = |name: &str| node.counters.get(name).copied().unwrap_or(0.0);
                if of("syncs") > 0.0 {
                    println!(
                        "{target} {clients:>6} clients {:>14}: {:.4} records, {:.4} writes, {:.4} syncs, {:.0} bytes of log a transaction",
                        node.name,
                        of("log_records"),
                        of("log_writes"),
                        of("syncs"),
                        of("log_bytes")
                    );
                }
            }
        }
    }
}

/// Resident memory after growing numbers of transactions.
fn memory(target: &mut dyn Target, clients: usize, after: &[u64]) -> Result<()> {
    let mut done = 0;
    for &total in after {
        let plan = Plan {
            warm_up: Duration::ZERO,
            duration: Duration::from_secs(3600),
            at_most: Some(total - done),
            ..Plan::default()
        };
        let run = measure(target, clients, &plan)?;
        done += run.operations;
        let rss: Vec<String> = run.nodes.iter().map(|n| format!("{} {:.1} MiB", n.name, n.rss_mib)).collect();
        println!("after {done} transactions: {}", rss.join(", "));
    }
    Ok(())
}

fn target(
    name: &str,
    data: &std::path::Path,
    participants: u32,
    delay: Duration,
    aborts: bool,
) -> Result<Box<dyn Target>> {
    let compiled = |name: &str, protocol: &str| -> Result<Box<dyn Target>> {
        let protocol = protocols::find(protocol)
            .ok_or_else(|| Error::other(format!("there is no protocol `{protocol}`")))?;
        let mut deployment = Deployment::local(protocol.as_ref(), &[1, participants]);
        if matches!(name, "durable" | "speculative" | "arbiter") {
            deployment = deployment.durable_in(&data.join(name));
        }
        if matches!(name, "speculative" | "arbiter") {
            deployment.durability = Durability::Speculative;
        }
        deployment.syncs.cut_off = (name == "arbiter").then_some(Duration::from_secs(5));
        deployment.syncs.delay = delay;
        protocols::launch_two_pc(name, protocol, deployment, aborts)
    };
    match name {
        "tokio" => Ok(Box::new(cluster::Cluster::start(participants as usize)?)),
        "node" => compiled("node by hand", "two_pc_by_hand"),
        "dsl" | "durable" | "speculative" | "arbiter" => compiled(name, "two_pc"),
        _ => Err(Error::other(format!("no target is called `{name}`; {USAGE}"))),
    }
}
