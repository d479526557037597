//! Throughput against latency. An equal share of a CPU for each node stands in for a machine for each node.

use crate::Context;
use crate::findings::thousands;
use crate::machine::cores;
use crate::setup::{Pair, Setup};
use anabranch_measure::interleave::measure;
use anabranch_measure::page::{Line, Point, lines};
use anabranch_measure::slice::Slices;
use anabranch_measure::{Deployed, Plan, Slice, Target};
use serde_json::json;
use std::io::{Error, Result};

const CLIENTS: [usize; 6] = [8, 32, 128, 512, 2048, 8192];
/// No clients are added beyond this median latency, since retries would then be measured.
const LONGEST_LATENCY_MS: f64 = 150.0;
/// The share of the machine that the nodes get together. The load generator needs the rest.
const NODES_SHARE: f64 = 0.75;
/// With more than this for a node, one load generator could not saturate the scaled protocols.
const LARGEST_SLICE: f64 = 0.05;

pub fn run(context: &mut Context<'_>, pair: &Pair) -> Result<()> {
    let setups = pair.series()?;
    let most_nodes = setups.iter().map(Setup::nodes).max().unwrap_or(1);
    let share = (NODES_SHARE * cores() as f64 / f64::from(most_nodes)).min(LARGEST_SLICE);
    let mut slice = Slice::of(share).filter(|_| context.options.throttle);
    let mut curves = Vec::new();
    for setup in &setups {
        context.progress.step(&format!("starting {} nodes", setup.nodes()));
        let mut deployed = setup.launch()?;
        // Elections and the first allocations happen before the throttle applies.
        measure(&mut deployed, CLIENTS[2], &plan(context, 200))?;
        let _groups = match slice.map(|slice| throttle(&deployed, slice)).transpose() {
            Err(error) if curves.is_empty() => {
                context
                    .findings
                    .notes
                    .push(format!("throttling was left out, so the curves show no gain: {error}"));
                slice = None;
                None
            }
            groups => groups?,
        };
        let points = sweep(context, &mut deployed, slice)?;
        let peak = points.iter().max_by(|a, b| a.x.total_cmp(&b.x));
        let peak = peak.ok_or_else(|| Error::other(format!("{}: no request got a response", setup.label)))?;
        context.findings.row(
            "Throughput against latency",
            [
                ("Program", format!("`{}`, {}", pair.name, setup.label)),
                ("Each node", describe(slice)),
                ("Highest op/s measured", thousands(peak.x)),
                ("Its median latency", format!("{:.1} ms", peak.y)),
            ],
        );
        curves.push(Line { name: setup.label.clone(), points, is_joined: true });
    }
    let title = format!("{}: median latency in ms (each node: {})", pair.name, describe(slice));
    context.findings.chart = Some(lines(&title, "operations per second", &curves));
    Ok(())
}

/// Limits every node until the result is dropped.
fn throttle(deployed: &Deployed, slice: Slice) -> Result<Slices> {
    let mut groups = Slices::new().map_err(Error::other)?;
    for node in deployed.nodes() {
        groups.hold(node.pid, Some(slice)).map_err(Error::other)?;
    }
    Ok(groups)
}

fn sweep(context: &mut Context<'_>, deployed: &mut Deployed, slice: Option<Slice>) -> Result<Vec<Point>> {
    let mut points = Vec::new();
    for clients in CLIENTS {
        context.progress.step(&format!("{}, {clients} clients", deployed.name()));
        let run = measure(deployed, clients, &plan(context, 900))?;
        context.findings.measurements.push(json!({ "cpu_share": slice.map(Slice::fraction), "run": run }));
        if run.refused + run.unknown > 0 {
            context
                .findings
                .notes
                .push(format!("{}: the curve ends because requests fail at {clients} clients", run.target));
            break;
        }
        let latency = run.latency_us.p50 / 1000.0;
        if run.operations > 0 {
            points.push(Point { x: run.throughput, y: latency, range: None });
        }
        if latency > LONGEST_LATENCY_MS || (run.operations == 0 && !points.is_empty()) {
            break;
        }
    }
    Ok(points)
}

fn plan(context: &Context<'_>, millis: u64) -> Plan {
    let duration = context.options.effort.millis(millis);
    Plan { warm_up: duration / 3, duration, ..Plan::default() }
}

fn describe(slice: Option<Slice>) -> String {
    slice.map_or_else(|| "not throttled".into(), |slice| format!("{:.1}% of a CPU", 100.0 * slice.fraction()))
}
