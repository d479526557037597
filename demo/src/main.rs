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
    heading(out, "The original protocol: two-phase commit (protocols/two_pc/src/lib.rs)")?;
    writeln!(out, "{}", RULES.find("anabranch::protocol!").map_or(RULES, |at| &RULES[at..]).trim_end())?;
    let mut found = anabranch_lang::parse_file(RULES).into_iter();
    let base = found.find_map(|found| found.outcome.protocol).ok_or("the protocol has errors")?;

    heading(out, "Rewriting: the steps of the plan")?;
    let plan = plan::parse(PLAN)?;
    let derivation = plan::apply(&base, &plan).map_err(|stuck| {
        format!("step {} is refused: {}\n{}", stuck.step + 1, stuck.refusal.item, stuck.refusal.diagnostic)
    })?;
    write!(out, "{derivation}")?;
    if plan::emit::rust(&derivation, None) != SCALED {
        return Err("the result differs from the checked-in two_pc_scaled.rs\n  \
            help: regenerate it with `ANABRANCH_UPDATE=1 cargo inner emitted`"
            .into());
    }

    heading(out, "Checking: can clients tell the scaled protocol from the original, in a bounded scope?")?;
    let wanted = Wanted { budget: QUICK, ..Wanted::default() };
    let checked = of_sources(&base, &derivation.protocol, &Items::of_file(RULES), &wanted)?;
    write!(out, "{checked}")?;
    if checked.judgement() != Judgement::Matched {
        return Err("the comparison did not end with a match, so the benchmark is skipped".into());
    }

    heading(out, "Benchmark: both protocols over TCP on this machine, one process per node")?;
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
    Ok(found.ok_or("no transaction completed")?)
}

fn gain(found: &Comparison) -> String {
    let mut out =
        format!("{:14} {:>5} {:>8} {:>15}   busiest node\n", "", "nodes", "clients", "transactions/s");
    for side in [&found.base, &found.scaled] {
        let nodes: usize = side.roles.iter().map(|role| role.nodes).sum();
        out += &format!(
            "{:14} {nodes:>5} {:>8} {:>15.0}   {}, {:.2} µs of CPU per transaction\n",
            side.target, side.clients, side.throughput, side.busiest, side.busiest_cpu_us
        );
        if side.failed > 0 {
            out += &format!("{:14} {} transactions failed\n", "", side.failed);
        }
    }
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    out + &format!(
        "\nScaled protocol relative to the original:\n  \
         {:.2}× throughput as measured, with all nodes sharing {cores} cores\n  \
         {:.2}× throughput estimated for one machine per node, from the busiest node's CPU time\n  \
         {:.2}× total CPU time per transaction\n\n\
         This quick estimate is optimistic. benches/scaled.sh measures nodes at saturation;\n\
         docs/performance.md describes the method.",
        found.throughput, found.allowed, found.total_cpu
    )
}
