//! Two-phase commit against other implementations: three participants, 16-byte payloads, no aborts, no durability.

use super::hydro::Hydro;
use super::programs::build_peer;
use crate::Context;
use crate::baseline::cluster::Cluster;
use crate::findings::thousands;
use anabranch::deploy::Deployment;
use anabranch_measure::gain::Spread;
use anabranch_measure::{Deployed, Measurement, Plan, Report, Shape, Share, Target, Workload, interleave};
use anabranch_protocols::two_pc::two_pc;
use anyhow::{Result, bail};
use serde_json::json;
use std::sync::Arc;

pub fn against_handwritten(context: &mut Context<'_>) -> Result<()> {
    let mut targets: [Box<dyn Target>; 2] = [Box::new(Cluster::start(3)?), launch_compared()?];
    compare(context, "Two-phase commit against hand-written Rust", &mut targets, &[1, 64, 1024])
}

pub fn against_hydro(context: &mut Context<'_>) -> Result<()> {
    let Some(program) = build_peer(context, "hydro", "hydro-two-pc")? else { return Ok(()) };
    context
        .findings
        .notes
        .push("Hydro runs in embedded mode, over our TCP transport, without timeouts or retries".into());
    let mut targets: [Box<dyn Target>; 2] = [launch_compared()?, Box::new(Hydro::start(&program)?)];
    compare(context, "Two-phase commit against Hydro", &mut targets, &[100, 1000])
}

fn launch_compared() -> Result<Box<dyn Target>> {
    launch("Anabranch", Deployment::local(two_pc::protocol(), &[1, 3]), false)
}

/// Starts two-phase commit, with 16-byte payloads. With `aborts` they are random letters, and the participants reject
/// one in 676. The other implementations never abort, so comparisons with them go without.
pub fn launch(name: &str, deployment: Deployment, aborts: bool) -> Result<Box<dyn Target>> {
    let fixed = (!aborts).then(|| ("payload".to_owned(), "\"sixteen letters.\"".to_owned()));
    let mix = [Share { request: "commit".into(), weight: 1, fixed: fixed.into_iter().collect() }];
    let workload = Workload::new(two_pc::protocol(), &deployment.layout(), &mix, &Shape::default())?;
    Ok(Box::new(Deployed::launch(name, Arc::new(two_pc::protocol()), deployment, workload)?))
}

/// Interleaves the targets. Fails if a request does.
pub fn measure(
    context: &mut Context<'_>,
    targets: &mut [Box<dyn Target>],
    clients: &[usize],
) -> Result<Report> {
    let effort = context.options.effort();
    let plan = Plan {
        clients: clients.to_vec(),
        rounds: effort.rounds,
        warm_up: effort.millis(200),
        duration: effort.millis(800),
        ..Plan::default()
    };
    let report = interleave(targets, &plan, |what| context.progress.step(what))?;
    context.findings.measurements.extend(report.runs.iter().map(|run| json!(run)));
    if let Some(run) = report.runs.iter().find(|run| run.operations == 0 || run.refused + run.unknown > 0) {
        bail!("requests to {} fail at {} clients", run.target, run.clients);
    }
    Ok(report)
}

/// Ratios are relative to the first target.
fn compare(
    context: &mut Context<'_>,
    title: &'static str,
    targets: &mut [Box<dyn Target>],
    clients: &[usize],
) -> Result<()> {
    let report = measure(context, targets, clients)?;
    for &clients in clients {
        for (i, target) in report.targets.iter().enumerate() {
            let median =
                |figure: fn(&Measurement) -> f64| report.median(target, clients, figure).unwrap_or_default();
            let ratio = |figure: fn(&Measurement) -> f64| match report.ratio(
                target,
                &report.targets[0],
                clients,
                figure,
            ) {
                Some((value, low, high)) if i > 0 => Spread { value, low, high }.to_string(),
                _ => "1".to_owned(),
            };
            context.findings.row(
                title,
                [
                    ("Clients", clients.to_string()),
                    ("Implementation", target.clone()),
                    ("Transactions/s", thousands(median(|run| run.throughput))),
                    ("Median latency", format!("{} µs", thousands(median(|run| run.latency_us.p50)))),
                    ("Coordinator CPU", format!("{:.2} µs", median(coordinator_cpu_us))),
                    ("Throughput ratio", ratio(|run| run.throughput)),
                    ("CPU ratio", ratio(coordinator_cpu_us)),
                ],
            );
        }
    }
    Ok(())
}

fn coordinator_cpu_us(run: &Measurement) -> f64 {
    run.nodes.iter().find(|node| node.name.starts_with("coordinator")).map_or(f64::NAN, |node| node.cpu_us)
}
