//! The key-value store against three members of etcd. Both acknowledge a write once a majority has fsynced it.

use super::programs::{are_installed, build_kv, build_peer, output};
use super::server::{Server, free_ports};
use crate::Context;
use crate::findings::thousands;
use anabranch_measure::report::median;
use anyhow::{Result, bail};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

pub const CLIENTS: u64 = 256;
const CONNECTIONS: [u64; 2] = [8, 256];

#[derive(serde::Serialize)]
pub struct Writes {
    pub per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
}

pub fn run(context: &mut Context<'_>) -> Result<()> {
    // etcd's client library needs `protoc` to build.
    if !are_installed(context, &["etcd", "protoc"]) {
        return Ok(());
    }
    let Some(generator) = build_peer(context, "etcd", "etcd-puts")? else { return Ok(()) };
    let (kv, options) = (build_kv(context)?, context.options);
    let seconds = options.effort().millis(5000).as_secs().max(1);
    let mut results: BTreeMap<(u64, &str), Vec<Writes>> = BTreeMap::new();
    for round in 1..=options.effort().store_rounds {
        for store in ["etcd", "kv"] {
            context.progress.step(&format!("{store}, round {round}"));
            let (scheme, servers) = match store {
                "kv" => ("redis", vec![Server::kv(&options.out, &kv, true)?]),
                _ => ("http", start_etcd(&options.out)?),
            };
            let endpoints =
                Vec::from_iter(servers.iter().map(|server| format!("{scheme}://127.0.0.1:{}", server.port)));
            servers.iter().try_for_each(Server::wait_until_listening)?;
            // Writes fail until a leader is elected.
            servers[0].wait_until(|| write(&generator, &endpoints, CONNECTIONS[0], 1).map(drop))?;
            for connections in CONNECTIONS {
                let writes = write(&generator, &endpoints, connections, seconds)?;
                results.entry((connections, store)).or_default().push(writes);
            }
        }
    }
    for ((connections, store), rounds) in results {
        context
            .findings
            .measurements
            .push(json!({ "connections": connections, "store": store, "rounds": rounds }));
        let of = |figure: fn(&Writes) -> f64| median(rounds.iter().map(figure).collect()).unwrap_or_default();
        context.findings.row(
            "The key-value store against etcd",
            [
                ("Connections", connections.to_string()),
                ("Store", format!("`{store}`")),
                ("Writes/s", thousands(of(|writes| writes.per_second))),
                ("Median", format!("{:.1} ms", of(|writes| writes.p50_ms))),
                ("99th percentile", format!("{:.1} ms", of(|writes| writes.p99_ms))),
            ],
        );
    }
    Ok(())
}

pub fn start_etcd(out: &Path) -> Result<Vec<Server>> {
    let ports: [u16; 6] = free_ports()?;
    let urls = ports.map(|port| format!("http://127.0.0.1:{port}"));
    let members = [0, 1, 2].map(|i: usize| format!("n{i}={}", urls[3 + i])).join(",");
    let start = |i: usize| {
        let (clients, peers) = (&urls[i], &urls[3 + i]);
        let args = format!(
            "--name n{i} --data-dir data --initial-cluster {members} \
             --listen-client-urls {clients} --advertise-client-urls {clients} \
             --listen-peer-urls {peers} --initial-advertise-peer-urls {peers}"
        );
        Server::start(out, ports[i], Path::new("etcd"), &args)
    };
    (0..3).map(start).collect()
}

pub fn write(generator: &Path, endpoints: &[String], connections: u64, seconds: u64) -> Result<Writes> {
    let sizes = [CLIENTS, connections, seconds].map(|size| size.to_string());
    let text = output(Command::new(generator).args(sizes).args(endpoints))?;
    let figures: Vec<f64> = text.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    match figures[..] {
        [per_second, p50_ms, p99_ms] => Ok(Writes { per_second, p50_ms, p99_ms }),
        _ => bail!("`etcd-puts` did not print three figures: {text}"),
    }
}
