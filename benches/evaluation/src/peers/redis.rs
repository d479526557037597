//! The key-value store against one Redis process, under `redis-benchmark`.

use super::programs::{are_installed, build_kv, output};
use super::server::{Server, free_ports};
use crate::Context;
use crate::findings::thousands;
use anabranch_measure::report::median;
use serde_json::json;
use std::io::{Error, Result};
use std::path::Path;
use std::process::Command;

const STORES: [&str; 2] = ["Redis", "kv"];
/// The pipeline depth, the command, and the default number of requests.
type Load = (u32, &'static str, f64);
const WARM_UP: Load = (16, "SET", 2.5e5);
const LOADS: [Load; 4] = [(16, "SET", 1e6), (16, "GET", 1e6), (1, "SET", 1e5), (1, "GET", 1e5)];

pub fn run(context: &mut Context<'_>) -> Result<()> {
    if !are_installed(context, &["redis-server", "redis-benchmark"]) {
        return Ok(());
    }
    let (program, options) = (build_kv(context)?, context.options);
    for (storage, is_durable) in [("memory", false), ("disk", true)] {
        // By load, store and round.
        let mut rates: [[Vec<f64>; 2]; 4] = Default::default();
        for round in 1..=options.effort.store_rounds {
            for (i, store) in STORES.into_iter().enumerate() {
                context.progress.step(&format!("{store}, {storage}, round {round}"));
                let server = match store {
                    "kv" => Server::kv(&options.out, &program, is_durable)?,
                    _ => start_redis(&options.out, is_durable)?,
                };
                server.wait_until_listening()?;
                throughput(&server, WARM_UP, options.effort.length)?;
                for (load, rates) in LOADS.into_iter().zip(&mut rates) {
                    rates[i].push(throughput(&server, load, options.effort.length)?);
                }
            }
        }
        for ((pipeline, command, _), rates) in LOADS.into_iter().zip(rates) {
            context.findings.measurements.push(json!({
                "storage": storage, "pipeline": pipeline, "command": command, "redis": rates[0], "kv": rates[1],
            }));
            let [redis, kv] = rates.map(|rounds| median(rounds).unwrap_or_default());
            context.findings.row(
                "The key-value store against Redis: operations per second",
                [
                    ("Storage", storage.into()),
                    ("Pipeline", pipeline.to_string()),
                    ("Command", command.into()),
                    ("Redis", thousands(redis)),
                    ("`kv`", thousands(kv)),
                    ("Ratio", format!("{:.2}", kv / redis)),
                ],
            );
        }
    }
    Ok(())
}

fn start_redis(out: &Path, is_durable: bool) -> Result<Server> {
    let [port] = free_ports()?;
    let append = if is_durable { "yes" } else { "no" };
    // Without a value, `--save` turns snapshots off.
    let args = format!("--bind 127.0.0.1 --port {port} --appendonly {append} --appendfsync always --save");
    Server::start(out, port, Path::new("redis-server"), &args)
}

fn throughput(server: &Server, (pipeline, command, requests): Load, length: f64) -> Result<f64> {
    let args = format!(
        "-h 127.0.0.1 -p {} -d 256 -c 50 --csv -t {command} -P {pipeline} -n {:.0}",
        server.port,
        requests * length
    );
    rate(&args, command)
}

/// Runs `redis-benchmark --csv`, and returns the rate of `command`.
pub(super) fn rate(args: &str, command: &str) -> Result<f64> {
    let csv = output(Command::new("redis-benchmark").args(args.split(' ')))?;
    let prefix = format!("\"{command}\",\"");
    let rate = csv
        .lines()
        .find_map(|line| line.strip_prefix(prefix.as_str())?.split('"').next()?.parse::<f64>().ok());
    rate.ok_or_else(|| Error::other(format!("`redis-benchmark` printed no rate for {command}: {csv}")))
}
