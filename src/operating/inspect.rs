//! `anabranch inspect`: tables and counters of running nodes.

use crate::Protocols;
use crate::args::{Format, Inspect};
use crate::deployment::{nodes, running};
use crate::exit::{Exit, Result, usage};
use crate::operating::status::groups::duty;
use crate::table;
use anabranch::control::QueryError;
use anabranch::core::count;
use anabranch::core::data::Schema;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::json::object;
use anabranch::members::connect;
use anabranch::metrics::NodeStats;
use serde_json::json;

/// Runs the subcommand.
pub fn run(args: &Inspect, protocols: &Protocols) -> Result {
    let (protocol, deployment) = running(&args.deployment, protocols)?;
    let mut exit = Exit::Ok;
    // Each replica has counters, but only a primary shows tables.
    let chosen = match (args.node.as_deref(), &args.table) {
        (None, None) => deployment.nodes(),
        (name, _) => nodes(&deployment, name)?,
    };
    for node in chosen {
        let name = deployment.node_name(node);
        let shown = match &args.table {
            Some(table) => rows(args, protocol, &deployment, node, table)?,
            None => counters(args, protocol, &deployment, node),
        };
        let is_spare = || deployment.directory().is_ok_and(|directory| directory.is_absent(node.0));
        if let Err(error) = shown
            && (args.node.is_some() || !is_spare())
        {
            // Continue with the other nodes.
            eprintln!("error: {name}: {error}");
            exit = Exit::Failure;
        }
    }
    Ok(exit)
}

fn counters(
    args: &Inspect,
    protocol: &dyn Protocol,
    deployment: &Deployment,
    node: NodeIndex,
) -> std::result::Result<(), QueryError> {
    let stats = connect(protocol, deployment, node)?.stats()?;
    match args.format {
        Format::Json => println!("{}", serde_json::to_value(&stats).expect("counters are plain data")),
        Format::Text => println!("{}", describe(&stats)),
    }
    Ok(())
}

fn describe(stats: &NodeStats) -> String {
    let mut out = format!(
        "{}: incarnation {}, {}, up {:.1} s, process {}, CPU {:.2} s user {:.2} s system, {} MiB\n",
        stats.node,
        stats.incarnation,
        if stats.serves().is_ok() { "ready" } else { "not ready" },
        stats.uptime_ms as f64 / 1e3,
        stats.pid,
        stats.cpu_user_us as f64 / 1e6,
        stats.cpu_system_us as f64 / 1e6,
        stats.rss_bytes >> 20,
    );
    if let Some(worker) = stats.worker {
        let cpu = stats.worker_cpu_us as f64 / 1e6;
        out += &format!(
            "  its host's nodes share that process; its worker {worker} has used {cpu:.2} s of CPU\n"
        );
    }
    if let Some(status) = &stats.replica {
        out += &format!("  {}; epoch {}, record {}\n", duty(status), status.epoch, status.record);
    }
    stats.health_problems().iter().for_each(|problem| out += &format!("  ! {}\n", problem.text));
    let counters = serde_json::to_value(&stats.counters).expect("counters are plain data");
    let mut rows = Vec::new();
    for (name, value) in counters.as_object().into_iter().flatten() {
        let text = match value {
            serde_json::Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        if !text.is_empty() && text != "0" && text != "[]" {
            rows.push(vec![name.clone(), text]);
        }
    }
    out + &table::columns(&rows)
}

fn rows(
    args: &Inspect,
    protocol: &dyn Protocol,
    deployment: &Deployment,
    node: NodeIndex,
    table: &str,
) -> Result<std::result::Result<(), QueryError>> {
    let role = deployment.position(node).map_or(0, |position| position.role);
    let tables = &protocol.tables;
    let Some(info) = tables.iter().find(|t| t.name == table && t.role == role) else {
        // If no node is named, skip the nodes whose role does not have this table.
        if args.node.is_none() && tables.iter().any(|t| t.name == table) {
            return Ok(Ok(()));
        }
        let all: Vec<&str> = tables.iter().filter(|t| t.role == role && !t.ghost).map(|t| t.name).collect();
        let role = protocol.roles[usize::from(role)];
        let all = if all.is_empty() { "none".into() } else { all.join(", ") };
        let message = format!("`{role}` has no table or view `{table}`\n  help: its tables and views: {all}");
        return Err(usage(message));
    };
    if info.ghost {
        return Err(usage(format!("`{table}` is a ghost: only `verify` keeps its rows")));
    }
    let found = connect(protocol, deployment, node).and_then(|mut c| c.rows(table));
    let rows = match found {
        Ok(rows) => rows,
        Err(error) => return Ok(Err(error)),
    };
    let roles = protocol.roles;
    let shown = &rows[..rows.len().min(args.limit)];
    match args.format {
        Format::Json => {
            let list: Vec<_> = shown.iter().map(|row| object(&info.columns, row, roles)).collect();
            let name = deployment.node_name(node);
            println!("{}", json!({ "node": name, "table": table, "count": rows.len(), "rows": list }));
        }
        Format::Text => {
            println!("{} {table}: {}", deployment.node_name(node), count(rows.len(), "row"));
            print!("{}", aligned(&info.columns, shown, roles));
            if shown.len() < rows.len() {
                println!("  … and {} more (--limit)", rows.len() - shown.len());
            }
        }
    }
    Ok(Ok(()))
}

/// Formats rows as a table with a header line.
fn aligned(columns: &[(&'static str, Schema)], rows: &[Value], roles: &[&str]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut lines: Vec<Vec<String>> = vec![columns.iter().map(|c| c.0.to_string()).collect()];
    for row in rows {
        let Value::Tuple(items) = row else { continue };
        lines.push(columns.iter().zip(items.iter()).map(|((_, s), v)| s.print(v, roles)).collect());
    }
    table::columns(&lines)
}
