//! The progress and the report of a simulation campaign.

use crate::args::Verify;
use crate::exit::Result;
use anabranch::core::node::Protocol;
use anabranch_verifier::sim::campaign::{Failure, Progress, Report};
use anabranch_verifier::sim::file::Counterexample;
use anabranch_verifier::sim::pace::longest_timer;
use anabranch_verifier::sim::{Tester, UntriedKind, WorkerCounts};
use anyhow::Context;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

/// The hint to print if a campaign takes long.
pub(super) fn slow_campaign_hint(tester: &Tester) -> String {
    let timers = longest_timer(tester.ir(), &tester.params).map_or(String::new(), |(time, name)| {
        format!("\n  long timers (`{name}` starts at {time:?}) and long `within` bounds make runs longer: shorten them, with `--param NAME=VALUE` if they are params")
    });
    format!(
        "still running\n  use fewer `--seeds` to finish sooner, or `--compare 0` to skip the slow comparison with the interpreter{timers}"
    )
}

pub(super) fn bar(args: &Verify) -> ProgressBar {
    if args.json || !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} seeds, {msg}, {eta} to go");
    ProgressBar::new(args.seeds.unwrap_or(1000)).with_style(style.expect("the template is well-formed"))
}

pub(super) fn show(bar: &ProgressBar, progress: &Progress<'_>) {
    match progress {
        Progress::Ran { done, messages, elapsed, .. } if done.is_multiple_of(16) => {
            let rate = *messages as f64 / elapsed.as_secs_f64().max(1e-3) / 1e3;
            bar.set_message(format!("{rate:.0} thousand messages/s"));
            bar.set_position(*done);
        }
        Progress::Smaller(run) => {
            let (requests, faults) = (run.plan.requests(), run.plan.faults.len());
            bar.set_message(format!(
                "shrinking: {requests} requests, {faults} faults, {} messages",
                run.messages
            ));
        }
        Progress::Ran { .. } | Progress::Found(_) => {}
    }
}

pub(super) fn save(dir: &Path, tester: &Tester, failure: &Failure) -> Result<PathBuf> {
    Counterexample::save(dir, tester, failure)
        .with_context(|| format!("a counterexample cannot be written to {}", dir.display()))
}

pub(super) fn print_report(report: &Report, saved: Option<&Path>) {
    println!("{report}");
    for name in report.held.intersection(&report.sometimes) {
        println!("held in some run: {name}");
    }
    for left in &report.left_out {
        println!("left out: {left}");
    }
    const SHOWN: usize = 12;
    for entry in report.untried.iter().take(SHOWN) {
        println!("not tried: {}", entry.text);
    }
    if report.untried.len() > SHOWN {
        println!("not tried: {} more items; `--json` lists them all", report.untried.len() - SHOWN);
    }
    if report.untried.iter().any(|entry| {
        !matches!(entry.kind, UntriedKind::Link | UntriedKind::Timer | UntriedKind::DisabledRule)
    }) {
        println!(
            "  help: to reach rules that need specific request values, give `--arg NAME=VALUE` once per value\n  help: to try a crash at every tick, use `--exhaustive --crashes 1` (without speculation)"
        );
    }
    for reason in &report.vacuous {
        println!("vacuous: {reason}");
    }
    if let (Some(failure), Some(path)) = (&report.failure, saved) {
        println!("\nviolated: {failure}");
        // The installed command does not contain the protocols of a user's crate.
        let command = if cfg!(feature = "protocols") { "anabranch" } else { "cargo anabranch" };
        println!("\ncounterexample saved; replay it with\n  {command} replay {}", path.display());
    } else if report.pass() {
        println!("no violation found");
    }
}

pub(super) fn to_json(protocol: &dyn Protocol, report: &Report, saved: Option<&Path>) -> serde_json::Value {
    let [ok, fail, unknown] = report.requests;
    let failure = report.failure.as_ref().map(|failure| {
        let (plan, violation) = failure.smallest();
        json!({
            "seed": failure.seed,
            "property": violation.property,
            "says": violation.text,
            "events": failure.events,
            "requests": plan.requests(),
            "faults": plan.faults.len(),
            "nodes": plan.layout.nodes(),
            "file": saved.map(|path| path.display().to_string()),
        })
    });
    let mut all = json!({
        "protocol": protocol.name,
        "verdict": match () {
            () if report.failure.is_some() => "violated",
            () if !report.vacuous.is_empty() => "vacuous",
            () => "no violation found",
        },
        "passed": report.passed,
        "messages": report.messages,
        "ticks": report.ticks,
        "compared": report.compared,
        "virtual_s": report.span_us as f64 / 1e6,
        "requests": { "answered": ok, "failed": fail, "unknown": unknown },
        "faults_in_a_run": report.fault_counts.range(),
        "answered_in_a_run": report.answered.range(),
        "faults": report.faults.0.iter().map(|(k, n)| (k.name(), *n)).collect::<BTreeMap<_, _>>(),
        "sometimes_held": report.held,
        "left_out": report.left_out,
        "not_tried": Vec::from_iter(report.untried.iter().map(|entry| &entry.text)),
        "vacuous": report.vacuous,
        "elapsed_s": report.elapsed.as_secs_f64(),
        "messages_per_s": report.rate(),
        "failure": failure,
    });
    if report.workers != WorkerCounts::default() {
        all["workers"] = json!(report.workers);
    }
    all
}
