//! The gain from rewriting, measured as `anabranch scale` measures it.

use crate::Context;
use crate::catalog::{self, Program};
use crate::findings::{Findings, thousands};
use crate::setup::{Pair, Setup};
use anabranch_measure::gain::{Spread, chart};
use anabranch_measure::page::bars;
use anabranch_measure::{Deployed, Gain, Plan, Report, Sweep, Target, gains, interleave};
use anyhow::Result;
use serde_json::json;

/// The loads at which the tables show a gain, besides the best.
const CLIENTS: [usize; 2] = [64, 1024];

pub fn paper(context: &mut Context<'_>, program: &Program) -> Result<()> {
    let Program { pair, searched, published } = program;
    let mut setups = pair.series()?;
    setups.push(pair.planned("plan of `scale`", *searched)?);
    let gains = measure(context, &setups, &[])?;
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
    context.findings.chart = Some(charts(pair, &gains));
    Ok(())
}

pub fn micro(context: &mut Context<'_>, pair: &Pair) -> Result<()> {
    let gains = measure(context, &[pair.original()?, pair.planned("scaled", pair.scaled)?], &[])?;
    tabulate(&mut context.findings, "Single rewrites", pair, &gains);
    Ok(())
}

pub fn complete(context: &mut Context<'_>, pair: &Pair) -> Result<()> {
    let gains = measure(context, &pair.series()?, &[])?;
    tabulate(&mut context.findings, "Complete protocols", pair, &gains);
    context.findings.chart = Some(charts(pair, &gains));
    Ok(())
}

pub fn bank(context: &mut Context<'_>) -> Result<()> {
    let pair = catalog::bank();
    let gains = measure(context, &[pair.original()?, pair.planned("`carry`", pair.scaled)?], &[])?;
    tabulate(&mut context.findings, "Complete protocols", &pair, &gains);
    Ok(())
}

pub fn sharded(context: &mut Context<'_>, pair: &Pair) -> Result<()> {
    const SHARDS: u32 = 5;
    for keys in ["uniform", "zipf"] {
        let sharded =
            pair.planned(&format!("{SHARDS} shards, {keys} keys"), pair.scaled)?.with_shards(SHARDS);
        let gains = measure(context, &[pair.original()?, sharded].map(|setup| setup.with_keys(keys)), &[])?;
        tabulate(&mut context.findings, "Sharded protocols", pair, &gains);
    }
    Ok(())
}

/// Checks the method. The two nodes of this protocol fit on two cores, so its gain can also be measured at full speed.
pub fn unslowed(context: &mut Context<'_>) -> Result<()> {
    let pair =
        catalog::micro().into_iter().find(|pair| pair.name == "functional").expect("it is in the catalog");
    let (setups, effort) =
        ([pair.original()?, pair.planned("scaled", pair.scaled)?], context.options.effort());
    let boxed = |deployed: Deployed| Box::new(deployed) as Box<dyn Target>;
    let mut running = setups.iter().map(|setup| setup.launch().map(boxed)).collect::<Result<Vec<_>>>()?;
    let (warm_up, duration) = (effort.millis(200), effort.millis(600));
    let plan = Plan { clients: CLIENTS.into(), rounds: effort.rounds, warm_up, duration, ..Plan::default() };
    let report: Report = interleave(&mut running, &plan, |step| context.progress.step(step))?;
    drop(running);
    let slowed = measure(context, &setups, &CLIENTS)?;
    context.findings.measurements.push(json!(report));
    for clients in CLIENTS {
        let as_run = report.ratio("scaled", "original", clients, |run| run.throughput);
        let as_run = as_run.map(|(value, low, high)| Spread { value, low, high }.to_string());
        context.findings.row(
            "Check of the method: the gain of `functional_scaled`",
            [
                ("Clients", thousands(clients as f64)),
                ("At full speed", as_run.unwrap_or_default()),
                ("Slowed", ratio(&slowed[1], &slowed[0], clients)),
            ],
        );
    }
    Ok(())
}

fn ratio(scaled: &Gain, original: &Gain, clients: usize) -> String {
    scaled.ratio_at(original, clients).map_or("-".into(), |ratio| format!("{ratio:.2}×"))
}

fn measure(context: &mut Context<'_>, setups: &[Setup], clients: &[usize]) -> Result<Vec<Gain>> {
    let effort = context.options.effort();
    context.progress.step(&format!("starting {} nodes", setups.iter().map(Setup::nodes).sum::<u32>()));
    let mut running = setups.iter().map(Setup::launch).collect::<Result<Vec<_>>>()?;
    let sweep = Sweep { clients: clients.into(), rounds: effort.rounds, duration: effort.millis(200) };
    let measured = gains(&mut running, &sweep, |step| context.progress.step(step))?;
    context.findings.notes.extend(measured.warning);
    let gains = measured.gains;
    for gain in &gains {
        context.findings.measurements.push(json!(gain));
        if gain.failed > 0.0 {
            let note = format!(
                "{}: up to {:.2}% of requests failed and are not counted",
                gain.name,
                100.0 * gain.failed
            );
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
                ("Open requests needed", thousands(gain.needed_clients() as f64)),
                ("With 64", ratio(gain, &gains[0], CLIENTS[0])),
                ("With 1,024", ratio(gain, &gains[0], CLIENTS[1])),
                ("Best op/s", thousands(gain.best().throughput)),
                ("Bottleneck", format!("`{}`, {:.2} µs", bottleneck.role, bottleneck.cpu_us)),
            ],
        );
    }
}

/// The curves of all deployments, and the CPU times of the original and of the one with most partitions.
fn charts(pair: &Pair, gains: &[Gain]) -> String {
    let group = |gain: &Gain| {
        (
            format!("{}, {}: CPU time per operation of each role's busiest node", pair.name, gain.name),
            gain.bars(),
        )
    };
    chart(pair.name, gains) + &bars(&[&gains[0], &gains[3]].map(group), "µs")
}
