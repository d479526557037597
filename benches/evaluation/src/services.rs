//! Workflows and read-atomic transactions.

use crate::Context;
use crate::findings::thousands;
use crate::machine::first_line;
use crate::peers::programs::{build_member, output};
use crate::peers::redis::start_redis;
use anabranch_read_atomic::anomalies::{AccessPath, Counted, Load, count};
use anabranch_read_atomic::service::{CACHE, Service, connect_lossy};
use anabranch_read_atomic::storage::Retrying;
use serde_json::json;
use std::io::{Error, Result};
use std::process::Command;
use std::sync::Arc;

const WORKFLOWS: &str = "anabranch-workflows-load";

/// Workflows of three durable steps.
pub fn workflows(context: &mut Context<'_>) -> Result<()> {
    let (program, data) = (build_member(context, WORKFLOWS, WORKFLOWS)?, context.data_directory()?);
    let effort = context.options.effort;
    let args = ["--rounds", &effort.rounds.to_string(), "--seconds", &effort.length.to_string(), "--folder"];
    let printed = output(Command::new(program).args(args).arg(data.path()))?;
    for line in printed.lines() {
        let [name, clients, "median", rate, p50, p99] = Vec::from_iter(line.split_whitespace())[..] else {
            continue;
        };
        let [rate, p50, p99] = [rate, p50, p99].map(|figure| figure.parse::<f64>().map_err(Error::other));
        let (rate, p50, p99) = (rate?, p50?, p99?);
        let figures =
            json!({ "workflow": name, "clients": clients, "per_second": rate, "p50_ms": p50, "p99_ms": p99 });
        context.findings.measurements.push(figures);
        context.findings.row(
            "Workflows of three durable steps",
            [
                ("Clients", clients.into()),
                ("Steps", if name == "state" { "row updates" } else { "external effects" }.into()),
                ("Workflows/s", thousands(rate)),
                ("Median", format!("{p50:.2} ms")),
                ("99th percentile", format!("{p99:.2} ms")),
            ],
        );
    }
    match context.findings.rows.is_empty() {
        true => Err(Error::other(format!("`{WORKFLOWS}` printed no medians: {printed}"))),
        false => Ok(()),
    }
}

/// The workload of `anabranch read-atomic --anomalies`, on a file and on Redis.
pub fn read_atomic(context: &mut Context<'_>) -> Result<()> {
    let data = context.data_directory()?;
    anomalies(context, "File", &format!("file:{}", data.path().join("storage.redb").display()))?;
    if first_line("redis-server", &["--version"]).is_none() {
        context.findings.notes.push("Redis is left out: `redis-server` is not on PATH".into());
        return Ok(());
    }
    let redis = start_redis(&context.options.out, true)?;
    redis.wait_until_listening()?;
    anomalies(context, "Redis", &format!("redis://127.0.0.1:{}", redis.port))
}

fn anomalies(context: &mut Context<'_>, name: &str, url: &str) -> Result<()> {
    context.progress.step(name);
    let transactions = (f64::from(Load::default().transactions) * context.options.effort.length) as u32;
    let (load, storage) = (Load { transactions, ..Load::default() }, connect_lossy(url)?);
    let service = Service::start(storage.clone(), 1, CACHE).map_err(Error::other)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let direct = AccessPath::Plain(Arc::new(Retrying::new(storage)));
    let shim = AccessPath::Shim(runtime.block_on(service.client()).map_err(Error::other)?);
    for (access, path) in [("direct", direct), ("transactions", shim)] {
        let counted = runtime.block_on(count(&path, &load)).map_err(Error::other)?;
        let [p50, p99] = [50, 99].map(|percent| counted.percentile(percent).as_secs_f64() * 1e3);
        let Counted { own, fractured, .. } = counted;
        context.findings.measurements.push(json!({
            "storage": name, "access": access, "requests": transactions, "missed_own_writes": own,
            "fractured_reads": fractured, "p50_ms": p50, "p99_ms": p99,
        }));
        context.findings.row(
            "Read-atomic transactions",
            [
                ("Storage", name.into()),
                ("Access", access.into()),
                ("Missed own writes", thousands(own.into())),
                ("Fractured reads", thousands(fractured.into())),
                ("Median", format!("{p50:.1} ms")),
                ("99th percentile", format!("{p99:.1} ms")),
            ],
        );
    }
    Ok(())
}
