//! The key-value store against one Redis process, under `redis-benchmark`.

use super::programs::{are_installed, build_kv, output};
use super::server::{Server, free_ports};
use crate::Context;
use crate::findings::thousands;
use anabranch_measure::report::median;
use anyhow::{Result, anyhow};
use serde_json::json;
use std::path::Path;
use std::process::Command;

const STORES: [&str; 2] = ["Redis", "kv"];
/// The pipeline depth, the command, and the default number of requests.
type Load = (u32, &'static str, f64);
/// The numbers of keys, each with the load that precedes its measurements. The second writes 95% of its keys.
const KEYS: [(u32, Load); 2] = [(1, (16, "SET", 2.5e5)), (1_000_000, (64, "SET", 3e6))];
const LOADS: [Load; 4] = [(16, "SET", 1e6), (16, "GET", 1e6), (1, "SET", 1.5e5), (1, "GET", 1.5e5)];
/// Further inputs without pipelining: the name, the bytes of a key and of a value, and the numbers of connections, of keys
/// and of requests.
type Case = (&'static str, usize, usize, u32, u32, f64);
const CASES: [Case; 3] = [
    ("keys of 200 bytes", 200, 256, 50, 10_000, 6e4),
    ("values of 64 KiB", 16, 64 << 10, 50, 1000, 8e3),
    ("1,000 connections", 16, 256, 1000, 10_000, 6e4),
];
const COMMANDS: [&str; 2] = ["SET", "GET"];

pub fn run(context: &mut Context<'_>) -> Result<()> {
    if !are_installed(context, &["redis-server", "redis-benchmark"]) {
        return Ok(());
    }
    let (program, options) = (build_kv(context)?, context.options);
    for (storage, is_durable) in [("memory", false), ("disk", true)] {
        // By load, number of keys, store and round.
        let mut rates: [[[Vec<f64>; 2]; 2]; 4] = Default::default();
        // By case, command, store and round.
        let mut case_rates: [[[Vec<f64>; 2]; 2]; 3] = Default::default();
        for round in 1..=options.effort().store_rounds {
            for (i, store) in STORES.into_iter().enumerate() {
                context.progress.step(&format!("{store}, {storage}, round {round}"));
                let server = match store {
                    "kv" => Server::kv(&options.out, &program, is_durable)?,
                    _ => start_redis(&options.out, is_durable)?,
                };
                server.wait_until_listening()?;
                for (k, (keys, warm_up)) in KEYS.into_iter().enumerate() {
                    throughput(&server, warm_up, keys, options.effort().length)?;
                    for (load, rates) in LOADS.into_iter().zip(&mut rates) {
                        rates[k][i].push(throughput(&server, load, keys, options.effort().length)?);
                    }
                }
                for (case, rates) in CASES.into_iter().zip(&mut case_rates) {
                    for (command, rates) in COMMANDS.into_iter().zip(rates) {
                        rates[i].push(case_throughput(&server, case, command, options.effort().length)?);
                    }
                }
            }
        }
        for ((pipeline, command, _), rates) in LOADS.into_iter().zip(rates) {
            context.findings.measurements.extend(KEYS.iter().zip(&rates).map(|((keys, _), [redis, kv])| json!({
                "storage": storage, "keys": keys, "pipeline": pipeline, "command": command, "redis": redis, "kv": kv,
            })));
            let [one_key, [redis, kv]] =
                rates.map(|stores| stores.map(|rounds| median(rounds).unwrap_or_default()));
            context.findings.row(
                "The key-value store against Redis: operations per second, with a million keys",
                [
                    ("Storage", storage.into()),
                    ("Pipeline", pipeline.to_string()),
                    ("Command", command.into()),
                    ("Redis", thousands(redis)),
                    ("`kv`", thousands(kv)),
                    ("Ratio", format!("{:.2}", kv / redis)),
                    ("Ratio with one key", format!("{:.2}", one_key[1] / one_key[0])),
                ],
            );
        }
        for ((input, ..), rates) in CASES.into_iter().zip(case_rates) {
            for (command, [redis, kv]) in COMMANDS.into_iter().zip(rates) {
                context.findings.measurements.push(
                    json!({ "storage": storage, "input": input, "command": command, "redis": redis, "kv": kv }),
                );
                let [redis, kv] = [redis, kv].map(|rounds| median(rounds).unwrap_or_default());
                context.findings.row(
                    "The key-value store against Redis: operations per second, with other inputs",
                    [
                        ("Storage", storage.into()),
                        ("Input", input.into()),
                        ("Command", command.into()),
                        ("Redis", thousands(redis)),
                        ("`kv`", thousands(kv)),
                        ("Ratio", format!("{:.2}", kv / redis)),
                    ],
                );
            }
        }
    }
    Ok(())
}

pub fn start_redis(out: &Path, is_durable: bool) -> Result<Server> {
    let [port] = free_ports()?;
    let append = if is_durable { "yes" } else { "no" };
    // Without a value, `--save` turns snapshots off.
    let args = format!("--bind 127.0.0.1 --port {port} --appendonly {append} --appendfsync always --save");
    Server::start(out, port, Path::new("redis-server"), &args)
}

fn throughput(server: &Server, (pipeline, command, requests): Load, keys: u32, length: f64) -> Result<f64> {
    let args = format!(
        "-h 127.0.0.1 -p {} -d 256 -c 50 --csv -r {keys} -t {command} -P {pipeline} -n {:.0}",
        server.port,
        requests * length
    );
    rate(&args, command)
}

fn case_throughput(server: &Server, case: Case, command: &str, length: f64) -> Result<f64> {
    let (_, key_bytes, value_bytes, connections, keys, requests) = case;
    // `redis-benchmark` replaces the placeholder by as many digits.
    let mut words = format!("{command} {:k>key_bytes$}", "__rand_int__");
    if command == "SET" {
        words = format!("{words} {}", "v".repeat(value_bytes));
    }
    let (port, requests) = (server.port, requests * length);
    rate(
        &format!("-h 127.0.0.1 -p {port} -c {connections} --csv -r {keys} -n {requests:.0} {words}"),
        command,
    )
}

/// Runs `redis-benchmark --csv`, and returns the rate of `command`.
pub(super) fn rate(args: &str, command: &str) -> Result<f64> {
    let csv = output(Command::new("redis-benchmark").args(args.split(' ')))?;
    // A row begins with the quoted command, perhaps with its arguments, and the quoted rate.
    let prefix = format!("\"{command}");
    let rate = csv
        .lines()
        .find_map(|line| line.strip_prefix(prefix.as_str())?.split('"').nth(2)?.parse::<f64>().ok());
    rate.ok_or_else(|| anyhow!("`redis-benchmark` printed no rate for {command}: {csv}"))
}
