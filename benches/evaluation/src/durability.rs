//! Group commit against speculative durability, on the disk as it is and with a delay added to each fsync.

pub mod chain;

use crate::Context;
use crate::findings::thousands;
use crate::peers::two_pc::{launch, measure};
use anabranch::deploy::{Deployment, Durability};
use anabranch_measure::gain::Spread;
use anabranch_measure::page::{Chart, to_svg};
use anabranch_measure::report::median;
use anabranch_protocols::two_pc::two_pc;
use anyhow::Result;
use chain::Chain;
use serde_json::json;
use std::time::Duration;

const MODES: [(Durability, &str); 3] = [
    (Durability::Off, "no durability"),
    (Durability::GroupCommit, "group commit"),
    (Durability::Speculative, "speculative"),
];
const CLIENTS: [usize; 3] = [1, 64, 1024];
/// The numbers of services that a request passes through. The table shows the last.
const LENGTHS: [u32; 5] = [1, 2, 4, 7, 10];

fn configure(deployment: &mut Deployment, durability: Durability, delay_ms: u64) {
    (deployment.durability, deployment.syncs.delay) = (durability, Duration::from_millis(delay_ms));
}

/// Two-phase commit with three participants. One transaction in 676 aborts.
pub fn two_pc(context: &mut Context<'_>) -> Result<()> {
    for delay_ms in [0, 1] {
        let data = context.options.data_directory()?;
        let start = |(durability, name)| {
            let deployment = Deployment::local(two_pc::protocol(), &[1, 3]);
            let mut deployment = deployment.durable_in(&data.path().join(name));
            configure(&mut deployment, durability, delay_ms);
            let aborts = true;
            launch(&format!("{name}, {delay_ms} ms"), deployment, aborts)
        };
        let mut targets = MODES.map(start).into_iter().collect::<Result<Vec<_>>>()?;
        let report = measure(context, &mut targets, &CLIENTS)?;
        let [volatile, durable, speculative] = [0, 1, 2].map(|mode| &report.targets[mode]);
        for clients in CLIENTS {
            let rate = |target| report.median(target, clients, |run| run.throughput).unwrap_or_default();
            let gain = report.ratio(speculative, durable, clients, |run| run.throughput).unwrap_or_default();
            context.findings.row(
                "Durability of two-phase commit: transactions per second",
                [
                    ("Added to each fsync", format!("{delay_ms} ms")),
                    ("Clients", clients.to_string()),
                    ("Not durable", thousands(rate(volatile))),
                    ("Group commit", thousands(rate(durable))),
                    ("Speculative", thousands(rate(speculative))),
                    (
                        "Speculative over group commit",
                        Spread { value: gain.0, low: gain.1, high: gain.2 }.to_string(),
                    ),
                ],
            );
        }
    }
    Ok(())
}

/// The latency of one client's requests through a chain of services.
pub fn chain(context: &mut Context<'_>) -> Result<()> {
    let [.., longest] = LENGTHS;
    let mut charts = Vec::new();
    for delay_ms in [0, 1, 10] {
        context.progress.step(&format!("{delay_ms} ms added to each fsync"));
        let data = context.options.data_directory()?;
        let start = |(durability, name)| {
            Chain::start(&data.path().join(name), longest, |deployment| {
                configure(deployment, durability, delay_ms)
            })
        };
        let mut chains = MODES.map(start).into_iter().collect::<Result<Vec<_>>>()?;
        let mut lines = MODES.map(|(_, name)| (name.to_owned(), Vec::new()));
        for length in LENGTHS {
            let mut times = MODES.map(|_| Vec::new());
            for _ in 0..context.options.effort().store_rounds {
                for (chain, times) in chains.iter_mut().zip(&mut times) {
                    times.push(chain.latency(length.into())?);
                }
            }
            for ((_, points), times) in lines.iter_mut().zip(times) {
                points.push((f64::from(length), median(times).unwrap_or_default()));
            }
        }
        let [volatile, durable, speculative] =
            lines.each_ref().map(|(_, points)| format!("{:.1} ms", points[LENGTHS.len() - 1].1));
        context.findings.row(
            "Latency of a request through ten services",
            [
                ("Added to each fsync", format!("{delay_ms} ms")),
                ("Not durable", volatile),
                ("Group commit", durable),
                ("Speculative", speculative),
            ],
        );
        context
            .findings
            .measurements
            .push(json!({ "delay_ms": delay_ms, "milliseconds_by_services": lines }));
        let y = format!("ms, with {delay_ms} ms added to each fsync");
        charts.push(Chart { x: "services".into(), y, lines: lines.into() });
    }
    context.findings.chart = Some(to_svg(&charts));
    Ok(())
}
