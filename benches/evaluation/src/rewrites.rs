//! The gain from rewriting, measured as `anabranch scale` measures it.

use crate::Context;
use crate::catalog::Program;
use crate::findings::{Findings, thousands};
use crate::setup::{Pair, Setup};
use anabranch_measure::page::{Bar, bars};
use anabranch_measure::{Gain, gains};
use serde_json::json;
use std::io::Result;

pub fn paper(context: &mut Context<'_>, program: &Program) -> Result<()> {
    let Program { pair, searched, published } = program;
    let mut setups = pair.series()?;
    setups.push(pair.planned("plan of `scale`", *searched)?);
    let gains = measure(context, &setups)?;
    let beside = |i: usize| {
        format!("{:.2} / {:.2}", gains[i].gain.value, f64::from(published[i]) / f64::from(published[0]))
    };
    context.findings.row(
        "The paper's programs: our gain / the published gain",
        [
            ("Program", format!("`{}`", pair.name)),
            ("1 partition", beside(1)),
            ("3 partitions", beside(2)),
            ("5 partitions", beside(3)),
            ("Nodes", format!("{} → {}", gains[0].nodes, gains[3].nodes)),
            ("Plan of `scale`", format!("{:.2} on {} nodes", gains[4].gain.value, gains[4].nodes)),
        ],
    );
    for (measurement, published) in context.findings.measurements.iter_mut().zip(published) {
        measurement["published_throughput"] = json!(published);
    }
    tabulate(&mut context.findings, "The paper's programs: throughput and bottlenecks", pair, &gains);
    context.findings.chart = Some(cpu_chart(pair, [&gains[0], &gains[3]]));
    Ok(())
}

pub fn micro(context: &mut Context<'_>, pair: &Pair) -> Result<()> {
    let gains = measure(context, &[pair.original()?, pair.planned("scaled", pair.scaled)?])?;
    tabulate(&mut context.findings, "Single rewrites", pair, &gains);
    Ok(())
}

pub fn complete(context: &mut Context<'_>, pair: &Pair) -> Result<()> {
    let gains = measure(context, &pair.series()?)?;
    tabulate(&mut context.findings, "Complete protocols", pair, &gains);
    context.findings.chart = Some(cpu_chart(pair, [&gains[0], &gains[3]]));
    Ok(())
}

pub fn sharded(context: &mut Context<'_>, pair: &Pair) -> Result<()> {
    const SHARDS: u32 = 5;
    for keys in ["uniform", "zipf"] {
        let sharded =
            pair.planned(&format!("{SHARDS} shards, {keys} keys"), pair.scaled)?.with_shards(SHARDS);
        let gains = measure(context, &[pair.original()?, sharded].map(|setup| setup.with_keys(keys)))?;
        tabulate(&mut context.findings, "Sharded protocols", pair, &gains);
    }
    Ok(())
}

fn measure(context: &mut Context<'_>, setups: &[Setup]) -> Result<Vec<Gain>> {
    let effort = context.options.effort;
    context.progress.step(&format!("starting {} nodes", setups.iter().map(Setup::nodes).sum::<u32>()));
    let running = setups.iter().map(Setup::launch).collect::<Result<Vec<_>>>()?;
    context.progress.step("warming up");
    let begin = |round: usize| context.progress.step(&format!("round {round} of {}", effort.rounds));
    let gains = gains(&Vec::from_iter(&running), effort.rounds, effort.millis(200), begin)?;
    for gain in &gains {
        context.findings.measurements.push(json!(gain));
        if gain.failed > 0.0 {
            let note =
                format!("{}: {:.2}% of requests failed and are not counted", gain.name, 100.0 * gain.failed);
            context.findings.notes.push(note);
        }
    }
    Ok(gains)
}

fn tabulate(findings: &mut Findings, title: &'static str, pair: &Pair, gains: &[Gain]) {
    for (i, gain) in gains.iter().enumerate() {
        let bottleneck = gain.bottleneck();
        findings.row(
            title,
            [
                ("Protocol", format!("`{}`, {}", pair.name, gain.name)),
                ("Nodes", gain.nodes.to_string()),
                ("Gain", if i == 0 { "1".into() } else { gain.gain.to_string() }),
                ("Bottleneck", format!("`{}`, {:.2} µs", bottleneck.role, bottleneck.cpu_us)),
                ("Derived op/s", thousands(1e6 / bottleneck.cpu_us)),
                ("Op/s as run", thousands(gain.throughput.value)),
            ],
        );
    }
}

fn cpu_chart(pair: &Pair, gains: [&Gain; 2]) -> String {
    let group = |gain: &Gain| {
        let roles = gain.roles.iter().map(|role| Bar {
            name: format!("{} × {}", role.role, role.nodes),
            value: role.cpu_us,
            is_marked: role.role == gain.bottleneck().role,
        });
        (
            format!("{}, {}: CPU time per operation of each role's busiest node", pair.name, gain.name),
            Vec::from_iter(roles),
        )
    };
    bars(&gains.map(group), "µs")
}
