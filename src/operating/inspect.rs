//! `anabranch inspect`: tables and counters of running nodes.
//!
//! The whole key of a table is a hash lookup. For fewer columns, or for a view, the node may scan, and sends only the
//! matches. Only a transcript can show views that store no rows.

use crate::Protocols;
use crate::args::{Format, Inspect};
use crate::deployment::{nodes, running};
use crate::exit::{Exit, Result, usage};
use crate::operating::call::parse_values;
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
use anabranch::metrics::{NodeStats, ResponseStats, Responses};
use serde_json::json;

/// Runs the subcommand.
pub fn run(args: &Inspect, protocols: &Protocols) -> Result {
    let (protocol, deployment) = running(&args.deployment, protocols)?;
    let is_table =
        |name: &str| deployment.find(name).is_none() && protocol.tables.iter().any(|t| t.name == name);
    let (named, table) = match (args.node.as_deref(), args.table.as_deref()) {
        (Some(name), None) if is_table(name) => (None, Some(name)),
        both => both,
    };
    // Each replica has counters, but only a primary shows tables.
    let chosen = match (named, table) {
        (None, None) => deployment.nodes(),
        (name, _) => nodes(&deployment, name)?,
    };
    if table.is_none() && !args.key.is_empty() {
        return Err(usage("`--key` needs a table\n  help: write `inspect FILE [NODE] TABLE --key VALUE…`"));
    }
    let (mut exit, mut printed) = (Exit::Ok, false);
    for node in chosen {
        let name = deployment.node_name(node);
        let shown = match table {
            Some(table) => {
                rows(args, protocol, &deployment, node, table, named.is_some())?.map(|any| printed |= any)
            }
            None => counters(args, protocol, &deployment, node),
        };
        let is_spare = || deployment.directory().is_ok_and(|directory| directory.is_absent(node.0));
        if let Err(error) = shown
            && (named.is_some() || !is_spare())
        {
            // Continue with the other nodes.
            eprintln!("error: {name}: {error}");
            exit = Exit::Failure;
        }
    }
    if let (Some(table), false, Exit::Ok, Format::Text) = (table, printed, exit, args.format) {
        println!("{table}: {}", count(0, "row"));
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
    let tables = stats.table_rows.iter().filter(|(_, rows)| **rows > 0);
    rows.extend(tables.map(|(name, &rows)| vec![format!("table {name}"), count(rows as usize, "row")]));
    for ResponseStats { request, outcome, responses } in &stats.responses {
        if responses.count > 0 {
            rows.push(vec![format!("{request} {outcome}"), summary(responses)]);
        }
    }
    out + &table::columns(&rows)
}

/// The number of responses, with their mean latency and the bucket of the 99th percentile if those are known.
fn summary(responses: &Responses) -> String {
    let (count, timed, ms) = (responses.count, responses.timed(), |us: u64| us as f64 / 1e3);
    let Some(mean) = responses.sum_us.checked_div(timed) else { return count.to_string() };
    let covers = |last: &usize| responses.buckets[..=*last].iter().sum::<u64>() >= timed - timed / 100;
    let bounds = Responses::BOUNDS_US;
    match (0..bounds.len()).find(covers) {
        Some(bucket) => format!("{count}, mean {} ms, 99% within {} ms", ms(mean), ms(bounds[bucket])),
        None => format!("{count}, mean {} ms, over 1% above {} ms", ms(mean), ms(bounds[bounds.len() - 1])),
    }
}

/// Prints a node's rows of `table`, and returns whether it did. Unless the node `is_named`, it is skipped if it lacks the
/// table or the key.
fn rows(
    args: &Inspect,
    protocol: &dyn Protocol,
    deployment: &Deployment,
    node: NodeIndex,
    table: &str,
    is_named: bool,
) -> Result<std::result::Result<bool, QueryError>> {
    let role = deployment.position(node).map_or(0, |position| position.role);
    let tables = &protocol.tables;
    let Some(info) = tables.iter().find(|t| t.name == table && t.role == role) else {
        if !is_named {
            return Ok(Ok(false));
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
    if args.key.len() > info.columns.len() {
        let columns = Vec::from_iter(info.columns.iter().map(|column| column.0)).join(", ");
        let values = count(args.key.len(), "value");
        return Err(usage(format!("`--key` has {values}, but `{table}({columns})` has fewer columns")));
    }
    let key = parse_values(protocol, "column", &info.columns, &args.key)?;
    let found = connect(protocol, deployment, node)
        .and_then(|mut c| if key.is_empty() { c.rows(table) } else { c.find(table, &key) });
    let rows = match found {
        Ok(rows) if rows.is_empty() && !key.is_empty() && !is_named => return Ok(Ok(false)),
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
    Ok(Ok(true))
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
