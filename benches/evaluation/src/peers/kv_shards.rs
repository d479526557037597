//! The key-value store with one shard and with four, on pipelines of random keys.

use super::programs::{are_installed, build_kv};
use super::redis::rate;
use super::server::{Server, free_ports};
use crate::Context;
use crate::findings::thousands;
use anabranch_measure::report::median;
use anyhow::Result;
use serde_json::json;

/// The number of shards, and the value of `--order`.
const SETUPS: [(u32, &str); 3] = [(1, "connection"), (4, "connection"), (4, "shard")];
const COMMANDS: f64 = 2e6;

pub fn run(context: &mut Context<'_>) -> Result<()> {
    if !are_installed(context, &["redis-benchmark"]) {
        return Ok(());
    }
    let (program, options) = (build_kv(context)?, context.options);
    let mut rounds: [Vec<[f64; 2]>; 3] = Default::default();
    for round in 1..=options.effort().store_rounds {
        for ((shards, order), rounds) in SETUPS.into_iter().zip(&mut rounds) {
            context.progress.step(&format!("{shards} shards, order {order}, round {round}"));
            let [port] = free_ports()?;
            let server = Server::start(
                &options.out,
                port,
                &program,
                &format!("memory {port} --shards {shards} --order {order} --thread-per-node"),
            )?;
            server.wait_until_listening()?;
            measure(&server, COMMANDS * options.effort().length / 4.0)?;
            rounds.push(measure(&server, COMMANDS * options.effort().length)?);
        }
    }
    let medians = |rounds: &[[f64; 2]]| {
        [0, 1].map(|i| median(Vec::from_iter(rounds.iter().map(|round| round[i]))).unwrap_or_default())
    };
    let [one_rate, one_cpu] = medians(&rounds[0]);
    for ((shards, order), rounds) in SETUPS.into_iter().zip(&rounds) {
        context
            .findings
            .measurements
            .push(json!({ "shards": shards, "order": order, "rate_and_cpu_us": rounds }));
        let [rate, cpu] = medians(rounds);
        context.findings.row(
            "The key-value store on one machine: pipelines of 64 `SET` commands with random keys",
            [
                ("Shards", shards.to_string()),
                ("`--order`", order.into()),
                ("Op/s", format!("{} ({:.2})", thousands(rate), rate / one_rate)),
                ("Busiest replica, µs per command", format!("{cpu:.2} ({:.2})", cpu / one_cpu)),
            ],
        );
    }
    Ok(())
}

/// Commands per second, and the busiest replica's CPU time per command in microseconds.
fn measure(server: &Server, commands: f64) -> Result<[f64; 2]> {
    let before = server.thread_times()?;
    let args =
        format!("-h 127.0.0.1 -p {} -c 200 -P 64 -r 100000 --csv -t SET -n {commands:.0}", server.port);
    let rate = rate(&args, "SET")?;
    let replicas =
        before.iter().zip(server.thread_times()?).filter(|(_, (name, _))| name.starts_with("replica"));
    let busiest =
        replicas.map(|((_, before), (_, after))| after.saturating_sub(*before)).max().unwrap_or_default();
    Ok([rate, busiest.as_secs_f64() * 1e6 / commands])
}
