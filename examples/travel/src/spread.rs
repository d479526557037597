//! Measures the latency of a run whose rows are on many nodes: without durability, with speculative durability, and
//! with group commit.

use anabranch::deploy::{Deployment, Durability};
use anabranch::embed::LocalCluster;
use anabranch_measure::page::{Chart, to_svg};
use anabranch_measure::report::median;
use anabranch_workflows::{Ctx, Table, Workflow, Workflows, protocol};
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use travel::{BOOK, OPEN, Trip, functions};

const NODES: u32 = 10;
/// The delays added to each fsync, in milliseconds.
const DELAYS: [u64; 3] = [0, 1, 10];
const MODES: [(&str, Durability); 3] = [
    ("no durability", Durability::Off),
    ("speculative", Durability::Speculative),
    ("group commit", Durability::GroupCommit),
];
const LENGTHS: [u64; 5] = [1, 2, 4, 7, 10];
/// Runs of each kind; the modes take turns.
const RUNS: u64 = 21;

const STEPS: Workflow<(u64, u64), ()> = Workflow::new("steps");
const VISITS: Table<(u64, u64), i64> = Table::new("visits");

/// Writes `length` rows in sequence, each on the node that owns it.
async fn steps(mut ctx: Ctx, (run, length): (u64, u64)) {
    for step in 0..length {
        ctx.add(VISITS, (run, step), 1).await;
    }
}

/// Prints median latencies in milliseconds, and plots them in the file `picture`.
pub async fn measure(picture: Option<&String>) -> Result<(), Box<dyn Error>> {
    let directory = std::env::temp_dir().join(format!("travel-{}", std::process::id()));
    let mut charts = Vec::new();
    for delay in DELAYS {
        let mut all = Vec::new();
        for (name, durability) in MODES {
            all.push(start(&directory.join(format!("{name} {delay}")), durability, delay).await?);
        }
        println!(
            "{delay:>2} ms added to each sync {}",
            MODES.map(|(name, _)| format!("{name:>15}")).join("")
        );
        let mut lines = MODES.map(|(name, _)| (name.to_string(), Vec::new()));
        for length in LENGTHS {
            let run = async |workflows: &Workflows, n| {
                workflows.run(STEPS, &format!("steps-{length}-{n}"), (n, length)).await.map(drop)
            };
            let medians = in_turns(&all, &format!("{length} steps"), run).await?;
            lines.iter_mut().zip(medians).for_each(|((_, points), ms)| points.push((length as f64, ms)));
        }
        let book = async |workflows: &Workflows, n: u64| {
            let (who, hotel, flight) = (format!("user {n}"), format!("hotel {n}"), format!("flight {n}"));
            workflows.run(BOOK, &format!("order-{n}"), Trip { who, hotel, flight, day: 1 }).await.map(drop)
        };
        in_turns(&all, "a booking", book).await?;
        let y = format!("ms, with {delay} ms more for each sync");
        charts.push(Chart { x: "steps".into(), y, lines: lines.into() });
    }
    std::fs::remove_dir_all(directory)?;
    picture.map_or(Ok(()), |file| Ok(std::fs::write(file, to_svg(&charts))?))
}

async fn start(
    directory: &Path,
    mode: Durability,
    delay: u64,
) -> Result<(Workflows, LocalCluster), Box<dyn Error>> {
    let protocol = protocol(functions().into_iter().chain([STEPS.is(steps)]));
    let mut deployment =
        Deployment::local(protocol, &[1]).with_partitions("shard", NODES).durable_in(directory);
    (deployment.durability, deployment.syncs.delay) = (mode, Duration::from_millis(delay));
    let cluster = LocalCluster::start(Arc::new(protocol), deployment)?;
    let workflows = Workflows::connect(cluster.deployment()).await?;
    workflows.run(OPEN, "open", (RUNS as u32, RUNS as u32)).await?;
    Ok((workflows, cluster))
}

/// The median latency of `run` in each mode.
async fn in_turns<E>(
    all: &[(Workflows, LocalCluster)],
    name: &str,
    run: impl AsyncFn(&Workflows, u64) -> Result<(), E>,
) -> Result<[f64; MODES.len()], E> {
    let mut took = [const { Vec::new() }; MODES.len()];
    for n in 0..RUNS {
        for ((workflows, _), took) in all.iter().zip(&mut took) {
            let began = Instant::now();
            run(workflows, n).await?;
            took.push(began.elapsed().as_secs_f64() * 1e3);
        }
    }
    let medians = took.map(|took| median(took).unwrap_or_default());
    println!("{name:>24} {}", medians.map(|ms| format!("{ms:>12.2} ms")).join(""));
    Ok(medians)
}
