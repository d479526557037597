//! Workflows and read-atomic transactions.

pub mod workflows;

use crate::Context;
use crate::findings::thousands;
use crate::machine::first_line;
use crate::peers::redis::start_redis;
use anabranch_read_atomic::anomalies::{AccessPath, Counted, Load, count};
use anabranch_read_atomic::service::{CACHE, Service, connect_lossy};
use anabranch_read_atomic::storage::Retrying;
use anyhow::Result;
use serde_json::json;
use std::sync::Arc;

/// The workload of `anabranch read-atomic --anomalies`, on a file and on Redis.
pub fn read_atomic(context: &mut Context<'_>) -> Result<()> {
    let data = context.options.data_directory()?;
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
    let transactions = (f64::from(Load::default().transactions) * context.options.effort().length) as u32;
    let (load, storage) = (Load { transactions, ..Load::default() }, connect_lossy(url)?);
    let service = Service::start(storage.clone(), 1, CACHE)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let direct = AccessPath::Plain(Arc::new(Retrying::new(storage)));
    let shim = AccessPath::Shim(runtime.block_on(service.client())?);
    for (access, path) in [("direct", direct), ("transactions", shim)] {
        let counted = runtime.block_on(count(&path, &load))?;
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
