//! The evaluation that `cargo bench` runs. `docs/internals/benchmarks.md` describes its methods.

mod baseline;
mod catalog;
mod commands;
mod durability;
mod failover;
mod findings;
#[path = "../../../tests/cases/ledger.rs"]
mod ledger;
#[path = "../../../tests/cases/ledger_scaled.rs"]
#[rustfmt::skip]
mod ledger_scaled;
mod machine;
// As a dependency, the example would bring the whole command with it.
#[path = "../../../examples/objects/src/lib.rs"]
#[allow(dead_code)]
mod object_store;
mod options;
mod output;
mod peers;
mod progress;
mod replicas;
mod rewrites;
mod services;
mod setup;
mod workers;

use anyhow::{Result, anyhow};
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use findings::{Findings, Status};
use object_store::{Condition, Error, Job, Step, may_delete, may_put, may_upload, part_number};
use options::{Node, Options};
use output::Output;
use progress::Progress;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::Instant;

/// The context of one part of the evaluation.
struct Context<'a> {
    options: &'a Options,
    progress: Progress,
    findings: Findings,
}

/// A part of the evaluation, which succeeds or fails by itself.
struct Part {
    name: String,
    measure: Box<dyn Fn(&mut Context<'_>) -> Result<()>>,
}

impl Part {
    fn new(group: &str, name: &str, measure: impl Fn(&mut Context<'_>) -> Result<()> + 'static) -> Part {
        Part { name: format!("{group}/{name}"), measure: Box::new(measure) }
    }

    /// A part that fails keeps what it has measured until then.
    fn run(&self, options: &Options, progress: Progress) -> Findings {
        let mut context = Context { options, progress, findings: Findings::new(&self.name) };
        context.findings.status = Status::Measured;
        let started = Instant::now();
        match catch_unwind(AssertUnwindSafe(|| (self.measure)(&mut context))) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => context.findings.status = Status::Failed(error.to_string()),
            Err(_) => context.findings.status = Status::Failed("the benchmark panicked".into()),
        }
        context.findings.seconds = started.elapsed().as_secs();
        context.findings.notes.iter().for_each(|note| context.progress.line(note));
        context.progress.line(&context.findings.status.to_string());
        context.findings
    }
}

fn parts() -> Vec<Part> {
    let mut parts = Vec::new();
    for program in catalog::paper() {
        parts.push(Part::new("paper", program.pair.name, move |context| rewrites::paper(context, &program)));
    }
    parts.push(Part::new("unslowed", "functional", rewrites::unslowed));
    for pair in catalog::micro() {
        parts.push(Part::new("micro", pair.name, move |context| rewrites::micro(context, &pair)));
    }
    for pair in catalog::complete() {
        parts.push(Part::new("complete", pair.name, move |context| rewrites::complete(context, &pair)));
    }
    for pair in catalog::sharded() {
        parts.push(Part::new("sharded", pair.name, move |context| rewrites::sharded(context, &pair)));
    }
    parts.extend([
        Part::new("complete", "bank", rewrites::bank),
        Part::new("sharded", "kv", peers::kv_shards::run),
        Part::new("workers", "shards", workers::shards),
        Part::new("workers", "partitions", workers::partitions),
        Part::new("workers", "idle", workers::idle),
        Part::new("durability", "two_pc", durability::two_pc),
        Part::new("durability", "chain", durability::chain),
        Part::new("failover", "multi_paxos", failover::run),
        Part::new("replicas", "failover", replicas::outage::failover),
        Part::new("replicas", "cut_off", replicas::outage::cut_off),
        Part::new("replicas", "handover", replicas::outage::handover),
        Part::new("replicas", "cpu", replicas::cpu),
        Part::new("replicas", "etcd", replicas::against_etcd),
        Part::new("replicas", "idle", replicas::idle),
        Part::new("services", "workflows", services::workflows::three_steps),
        Part::new("services", "read_atomic", services::read_atomic),
        Part::new("peers", "handwritten", peers::two_pc::against_handwritten),
        Part::new("peers", "hydro", peers::two_pc::against_hydro),
        Part::new("peers", "objects", peers::objects::run),
        Part::new("peers", "redis", peers::redis::run),
        Part::new("peers", "etcd", peers::etcd::run),
    ]);
    for (name, options) in commands::ALL {
        parts.push(Part::new("commands", name, move |context| commands::run(context, name, options)));
    }
    parts
}

fn main() -> ExitCode {
    run(&Options::parse()).unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::FAILURE
    })
}

fn run(options: &Options) -> Result<ExitCode> {
    anabranch_multi_paxos::replicas::provide();
    match (&options.node, options.sleeping, options.unfinished) {
        (Some(Node::Protocol), ..) => std::process::exit(anabranch::launch::child(catalog::find)),
        (Some(Node::Replica { slot, ports }), ..) => replicas::outage::serve(*slot, ports)?,
        (Some(Node::Baseline { role }), ..) => {
            role.serve().map_err(|error| anyhow!("baseline node: {error}"))?
        }
        (None, Some(runs), _) => services::workflows::sleeping(options.data_directory()?.path(), runs)?,
        (None, None, Some(runs)) => services::workflows::unfinished(options.data_directory()?.path(), runs)?,
        (None, None, None) => {
            let mut parts = parts();
            if let Err(error) = options.select(&mut parts, |part| &part.name) {
                usage_error(&error.to_string());
            }
            if options.list {
                parts.iter().for_each(|part| println!("{}", part.name));
            } else if parts.is_empty() {
                usage_error("`--skip` leaves no part to run");
            } else {
                return evaluate(options, &parts)
                    .map_err(|error| anyhow!("cannot write to {}: {error}", options.out.display()));
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn usage_error(message: &str) -> ! {
    Options::command().error(ErrorKind::InvalidValue, message).exit()
}

fn evaluate(options: &Options, parts: &[Part]) -> Result<ExitCode> {
    let started = Instant::now();
    let mut output = Output::new(options, parts.iter().map(|part| Findings::new(&part.name)).collect());
    output.write(&options.out)?;
    for (i, part) in parts.iter().enumerate() {
        let progress = Progress { started, label: format!("{}/{} {}", i + 1, parts.len(), part.name) };
        output.parts[i] = part.run(options, progress);
        output.write(&options.out)?;
    }
    println!("\n{}\nThe report is {}", output.markdown(), options.out.join(output::REPORT).display());
    let has_failed = output.parts.iter().any(|part| matches!(part.status, Status::Failed(_)));
    Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_that_panics_fails_and_keeps_its_rows() {
        let part = Part::new("test", "panic", |context| {
            context.findings.row("Table", [("Column", "cell".into())]);
            panic!("injected");
        });
        let options = Options::parse_from(["evaluation"]);
        let findings = part.run(&options, Progress { started: Instant::now(), label: String::new() });
        let markdown = Output::new(&options, vec![findings]).markdown();
        assert!(markdown.contains("| Column |\n|---|\n| cell |\n"), "{markdown}");
        assert!(markdown.contains("| `test/panic` | failed: the benchmark panicked |"), "{markdown}");
    }
}
