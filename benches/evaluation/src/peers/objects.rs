//! `examples/objects` against the same logic in Rust. Each is one node with group commit.

pub mod in_rust;

use crate::Context;
use crate::object_store::objects;
use crate::setup::Setup;
use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch_measure::report::median;
use anabranch_measure::{Deployed, Target, Usage};
use anyhow::{Context as _, Result, ensure};
use in_rust::objects_in_rust;
use serde_json::json;
use std::path::Path;
use std::sync::Arc;

const OBJECTS: u64 = 500_000;
const BUCKET: (&str, &str) = ("bucket", "{ uniform = 16 }");
/// Random letters. Each phase generates the same ones.
const KEY: &str = "{ payload = 80 }";
const PHASES: [&str; 3] = ["Put, new key", "Put, overwrite", "Page of 100 keys"];

/// A request of the rules, or the command that stands for it, as the rest of a table of a workload file.
fn request(is_rust: bool, name: &str, args: &[(&str, &str)]) -> String {
    if !is_rust {
        let args = String::from_iter(args.iter().map(|(name, values)| format!("args.{name} = {values}\n")));
        return format!("name = '{}'\n{args}", name.to_lowercase());
    }
    let fields = Vec::from_iter(args.iter().map(|(_, values)| *values)).join(", ");
    let request = if name == "List" { "read" } else { "change" };
    format!("name = '{request}'\nargs.command = {{ variant = '{name}', fields = [{fields}] }}\n")
}

/// Starts a store, and returns its CPU time per request in each of the [`PHASES`], in microseconds.
pub fn cpu_us(is_rust: bool, count: u64, directory: &Path) -> Result<[f64; 3]> {
    let protocol: &dyn Protocol = if is_rust { objects_in_rust::protocol() } else { objects::protocol() };
    let list = |limit| {
        request(is_rust, "List", &[BUCKET, ("prefix", "{ payload = 0 }"), ("after", KEY), ("limit", limit)])
    };
    let put = |size| {
        let rest = [("size", size), ("etag", size), ("condition", "{ variant = 'Any' }")];
        request(is_rust, "Put", &[&[BUCKET, ("key", KEY)], &rest[..]].concat())
    };
    // Only setup requests are sent exactly once. A repeated put would change no row.
    let once = |count: u64, request: String| Setup {
        label: protocol.name.into(),
        protocol,
        deployment: Deployment::local(protocol, &[1]).durable_in(directory),
        workload: format!("[[setup]]\ncount = {count}\n{request}[[request]]\n{}", list("{ constant = 0 }")),
    };
    let mut store =
        once(16, request(is_rust, "Create", &[BUCKET, ("quota", "{ constant = 1000000000000 }")]))
            .launch()?;
    let used = || Usage::of(store.nodes()[0].pid).map(|usage| usage.cpu_ns).context("the store has exited");
    let phase = |count: u64, request: String| {
        let workload = once(count, request).workload()?;
        let mut load = Deployed::attach(protocol.name, Arc::new(protocol), store.deployment(), workload)?;
        let before = used()?;
        load.prepare()?;
        anyhow::Ok((used()? - before) as f64 / 1000.0 / count as f64)
    };
    let figures = [
        phase(count, put("{ constant = 1 }"))?,
        phase(count, put("{ constant = 2 }"))?,
        phase(count / 20, list("{ constant = 100 }"))?,
    ];
    let logged: u64 = store.counters().values().map(|counters| counters["log_bytes"]).sum();
    ensure!(logged > 2 * count * 80, "`{}` has not stored all objects", protocol.name);
    Ok(figures)
}

pub fn run(context: &mut Context<'_>) -> Result<()> {
    let (effort, mut rounds) = (context.options.effort(), Vec::new());
    let count = (OBJECTS as f64 * effort.length) as u64;
    for round in 1..=effort.store_rounds {
        context.progress.step(&format!("round {round}"));
        let measure = |is_rust| cpu_us(is_rust, count, context.options.data_directory()?.path());
        rounds.push([measure(true)?, measure(false)?]);
    }
    context.findings.measurements.push(json!({ "phases": PHASES, "rust_and_rules_cpu_us": rounds }));
    for (phase, name) in PHASES.into_iter().enumerate() {
        let of = |figure: fn(f64, f64) -> f64| {
            median(rounds.iter().map(|[rust, rules]| figure(rust[phase], rules[phase])).collect())
                .unwrap_or_default()
        };
        context.findings.row(
            "`examples/objects` against the same logic in Rust: CPU time per request",
            [
                ("Request", name.into()),
                ("Rust", format!("{:.1} µs", of(|rust, _| rust))),
                ("Rules", format!("{:.1} µs", of(|_, rules| rules))),
                ("Ratio", format!("{:.2}×", of(|rust, rules| rules / rust))),
            ],
        );
    }
    Ok(())
}
