//! What Anabranch does, in one run: the rules of two-phase commit go in; a plan is carried out on them, with the reasons why it
//! may; the result is compared with the rules; and both are measured.

use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch_measure::deployed::{self, Deployed};
use anabranch_measure::interleave::measure;
use anabranch_measure::{Comparison, Plan, Report, Target, comparisons};
use anabranch_rewriter::plan;
use anabranch_two_pc::two_pc;
use anabranch_two_pc::two_pc_scaled::two_pc_scaled;
use anabranch_verifier::equivalence::check::{Judgement, QUICK, Wanted, of_sources};
use anabranch_verifier::eval::Items;
use std::error::Error;
use std::io::Write;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

const RULES: &str = include_str!("../../protocols/two_pc/src/lib.rs");
const PLAN: &str = include_str!("../../protocols/two_pc/src/two_pc_scaled.plan.toml");
/// What this program is compiled with and measures.
const SCALED: &str = include_str!("../../protocols/two_pc/src/two_pc_scaled.rs");

/// Closed-loop clients of the base.
const CLIENTS: usize = 64;
/// Of each role of the scaled form.
const PARTITIONS: u32 = 5;
const ROUNDS: usize = 3;

fn main() -> ExitCode {
    // The nodes that are measured are this program again.
    deployed::maybe_node(|name| {
        let all: [Arc<dyn Protocol>; 2] = [Arc::new(two_pc::protocol()), Arc::new(two_pc_scaled::protocol())];
        all.into_iter().find(|protocol| protocol.name() == name)
    });

    match show(&mut std::io::stdout()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("error: {why}");
            ExitCode::FAILURE
        }
    }
}

fn show(out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    heading(out, "The rules (protocols/two_pc/src/lib.rs)")?;
    writeln!(out, "{}", RULES.find("anabranch::protocol!").map_or(RULES, |at| &RULES[at..]).trim_end())?;
    let mut found = anabranch_lang::parse_file(RULES).into_iter();
    let base = found.find_map(|found| found.outcome.protocol).ok_or("the rules have mistakes")?;

    heading(out, "What the plan beside them does, and why it may")?;
    let plan = plan::parse(PLAN)?;
    let derivation = plan::apply(&base, &plan).map_err(|stuck| {
        format!("step {} is refused: {}\n{}", stuck.step + 1, stuck.refusal.item, stuck.refusal.diagnostic)
    })?;
    write!(out, "{derivation}")?;
    if plan::emit::rust(&derivation, None) != SCALED {
        return Err("this is not the protocol that is checked in as two_pc_scaled.rs\n  help: \
                    `ANABRANCH_UPDATE=1 cargo test -p anabranch-rewriter --test emitted` writes it anew"
            .into());
    }

    heading(out, "Can clients tell the result from the rules? Both are run in many small worlds")?;
    let wanted = Wanted { budget: QUICK, ..Wanted::default() };
    let checked = of_sources(&base, &derivation.protocol, &Items::of_file(RULES), &wanted)?;
    write!(out, "{checked}")?;
    if checked.judgement() != Judgement::Matched {
        return Err("so there is nothing to measure".into());
    }

    heading(out, "What it gains: both run over TCP on this machine, a process for each node")?;
    writeln!(out, "{}", gain(&measured()?))?;
    Ok(())
}

fn heading(out: &mut impl Write, text: &str) -> std::io::Result<()> {
    writeln!(out, "\n== {text}\n")
}

/// Three participants and one instance of each other role, nothing durable.
fn launch(protocol: &'static dyn Protocol) -> std::io::Result<Deployed> {
    let sizes: Vec<u32> =
        protocol.roles().iter().map(|role| if *role == "participant" { 3 } else { 1 }).collect();
    let mut deployment = Deployment::local(protocol, &sizes);
    for (role, info) in protocol.roles().iter().zip(protocol.role_infos()) {
        if info.partitioned {
            deployment = deployment.with_partitions(role, PARTITIONS);
        }
    }
    Deployed::launch(protocol.name(), Arc::new(protocol), deployment)
}

/// Both in turn. The scaled form has more clients as well, so that its many nodes find as much to do in a tick as those of the
/// base: the runs compared are those where they do.
fn measured() -> Result<Comparison, Box<dyn Error>> {
    let (mut base, mut scaled) = (launch(two_pc::protocol())?, launch(two_pc_scaled::protocol())?);
    let plan =
        Plan { warm_up: Duration::from_millis(300), duration: Duration::from_secs(1), ..Plan::default() };
    let mut report = Report { targets: vec![base.name(), scaled.name()], runs: Vec::new() };
    for _ in 0..ROUNDS {
        report.runs.push(measure(&mut base, CLIENTS, &plan)?);
        for times in [1, PARTITIONS as usize, 2 * PARTITIONS as usize] {
            report.runs.push(measure(&mut scaled, CLIENTS * times, &plan)?);
        }
    }
    let found = comparisons(&report, &base.name(), &scaled.name()).pop();
    Ok(found.ok_or("no transaction ended")?)
}

fn gain(found: &Comparison) -> String {
    let mut out =
        format!("{:14} {:>5} {:>8} {:>15}   busiest node\n", "", "nodes", "clients", "transactions/s");
    for side in [&found.base, &found.scaled] {
        let nodes: usize = side.roles.iter().map(|role| role.nodes).sum();
        out += &format!(
            "{:14} {nodes:>5} {:>8} {:>15.0}   {}, {:.2} µs of CPU a transaction\n",
            side.target, side.clients, side.throughput, side.busiest, side.busiest_cpu_us
        );
        if side.failed > 0 {
            out += &format!("{:14} {} transactions failed\n", "", side.failed);
        }
    }
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    out + &format!(
        "\nAs it ran, with {cores} cores for all nodes: {:.2} times as many transactions.\n\
         With a machine for each node, the busiest one is the limit: {:.2} times as many.\n\
         All nodes together use {:.2} times as much CPU for a transaction.\n\n\
         This is a quick estimate, and a friendly one; benches/scaled.sh measures nodes at saturation, and\n\
         docs/performance.md says how.",
        found.throughput, found.allowed, found.total_cpu
    )
}
