//! Measures three-step workflows whose results are all durable: throughput and latency for one client and for many, the
//! memory of sleeping workflows, and the time to resume unfinished ones.
//!
//! The workflow `state` changes three rows of keyed state, and `outside` records the results of three external side
//! effects. Runs of other libraries (`benches/peers/workflows`) are interleaved with these. Each `--beside` command reads
//! lines with a number of clients and of seconds, runs that load, and prints workflows per second and the p50 and p99
//! latencies in milliseconds. One small write with its `fdatasync` is timed before each run, since disks differ by a
//! factor of 100.

use crate::Context;
use crate::findings::thousands;
use anabranch_measure::report::median;
use anabranch_workflows::{Ctx, Table, Workflow, Workflows};
use anyhow::{Context as _, Result, anyhow};
use serde_json::json;
use std::fs::{self, File};
use std::future::{pending, ready};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const STATE: Workflow<u64, i64> = Workflow::new("state");
const EXTERNAL_EFFECTS: Workflow<u64, i64> = Workflow::new("outside");
const SLEEP: Workflow<u64, ()> = Workflow::new("sleep");
const GATE: Workflow<u64, ()> = Workflow::new("gate");

const COUNTS: Table<u64, i64> = Table::new("counts");
const LAST: Table<u64, i64> = Table::new("last");
/// Runs reuse this many rows, so that few use the same row concurrently.
const ROWS: u64 = 100_000;

async fn state(mut ctx: Ctx, n: u64) -> i64 {
    let last = ctx.get(LAST, n % ROWS).await.unwrap_or(0);
    let count = ctx.add(COUNTS, n % ROWS, 1).await;
    ctx.put(LAST, n % ROWS, last + count).await;
    last
}

async fn external_effects(mut ctx: Ctx, n: u64) -> i64 {
    let mut sum = 0;
    for name in ["first", "second", "third"] {
        sum += ctx.run(name, |_| ready(Ok::<i64, String>(n as i64))).await;
    }
    sum
}

async fn sleep(mut ctx: Ctx, _: u64) {
    ctx.sleep(Duration::from_secs(86_400)).await;
}

/// When the first `gate` workflow resumed.
static FIRST: OnceLock<Instant> = OnceLock::new();

/// A workflow whose external step finishes only if `is_open`.
async fn gate(mut ctx: Ctx, n: u64, is_open: bool) {
    ctx.add(COUNTS, n, 1).await;
    ctx.run("gate", |_| async move {
        if !is_open {
            pending::<()>().await;
        }
        FIRST.get_or_init(Instant::now);
        Ok::<(), String>(())
    })
    .await;
}

async fn open(directory: &Path, is_gate_open: bool) -> Result<Arc<Workflows>> {
    let gate = move |ctx, n| gate(ctx, n, is_gate_open);
    let functions = [STATE.is(state), EXTERNAL_EFFECTS.is(external_effects), SLEEP.is(sleep), GATE.is(gate)];
    Ok(Arc::new(Workflows::open(directory, functions).await?))
}

/// The system that runs the three-step workflows.
enum Target {
    Own(Workflow<u64, i64>),
    Beside(Child, BufReader<ChildStdout>),
}

/// Workflows per second, and the p50 and p99 latencies in milliseconds.
#[derive(Clone, Copy)]
struct Figures([f64; 3]);

/// Runs `function` with `clients` closed-loop clients. The runs' keys start with `name`.
async fn load(
    workflows: &Arc<Workflows>,
    function: Workflow<u64, i64>,
    name: &str,
    clients: usize,
    time: Duration,
) -> Figures {
    let (start, mut latencies, mut in_flight, mut next) = (Instant::now(), Vec::new(), JoinSet::new(), 0);
    let mut begin = |in_flight: &mut JoinSet<Duration>| {
        let (begun, n, workflows, key) = (Instant::now(), next, workflows.clone(), format!("{name}-{next}"));
        next += 1;
        in_flight.spawn(async move {
            workflows.run(function, &key, n).await.expect("a result");
            begun.elapsed()
        });
    };
    (0..clients).for_each(|_| begin(&mut in_flight));
    while let Some(ended) = in_flight.join_next().await {
        latencies.push(ended.expect("no run panics"));
        if start.elapsed() < time {
            begin(&mut in_flight);
        }
    }
    let rate = latencies.len() as f64 / start.elapsed().as_secs_f64();
    latencies.sort_unstable();
    let ms = |share: usize| latencies[(latencies.len() - 1) * share / 100].as_secs_f64() * 1e3;
    Figures([rate, ms(50), ms(99)])
}

impl Target {
    fn beside(command: &str) -> Result<Target> {
        let mut child =
            Command::new("sh").args(["-c", command]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let stdout = BufReader::new(child.stdout.take().context("the command has no stdout")?);
        Ok(Target::Beside(child, stdout))
    }

    async fn load(
        &mut self,
        workflows: &Arc<Workflows>,
        name: &str,
        clients: usize,
        time: Duration,
    ) -> Result<Figures> {
        match self {
            Target::Own(function) => Ok(load(workflows, *function, name, clients, time).await),
            Target::Beside(child, stdout) => {
                let stdin = child.stdin.as_mut().context("the command has no stdin")?;
                writeln!(stdin, "{clients} {}", time.as_secs_f64())?;
                let mut line = String::new();
                stdout.read_line(&mut line)?;
                let figures = line.split_whitespace().map(str::parse).collect::<Result<Vec<f64>, _>>()?;
                Ok(Figures(figures.try_into().map_err(|_| anyhow!("the command printed {line:?}"))?))
            }
        }
    }
}

/// The median time of one small write and its fsync.
fn fsync_latency(directory: &Path) -> std::io::Result<Duration> {
    let (path, mut latencies) = (directory.join("disk"), Vec::new());
    let mut file = File::create(&path)?;
    for _ in 0..100 {
        let start = Instant::now();
        file.write_all(&[1; 256])?;
        file.sync_data()?;
        latencies.push(start.elapsed());
    }
    latencies.sort_unstable();
    fs::remove_file(path)?;
    Ok(latencies[latencies.len() / 2])
}

/// Runs a future on one thread.
fn block_on(future: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(future)
}

/// Workflows of three durable steps.
pub fn three_steps(context: &mut Context<'_>) -> Result<()> {
    let data = context.options.data_directory()?;
    block_on(compare(context, data.path()))
}

async fn compare(context: &mut Context<'_>, directory: &Path) -> Result<()> {
    let options = context.options;
    let (rounds, time) = (options.effort().rounds, options.effort().millis(1000));
    let workflows = open(&directory.join("anabranch"), false).await?;
    let mut targets = vec![
        ("state".to_string(), Target::Own(STATE)),
        ("outside".to_string(), Target::Own(EXTERNAL_EFFECTS)),
    ];
    for command in &options.beside {
        let name = command.rsplit('/').next().unwrap_or(command);
        targets.push((name.to_string(), Target::beside(command)?));
    }
    for &clients in &options.workflow_clients {
        let mut all = vec![Vec::new(); targets.len()];
        for round in 0..rounds {
            for place in 0..targets.len() {
                let target = (round + place) % targets.len();
                let (name, runs) = &mut targets[target];
                context.progress.step(&format!("{name}, {clients} clients, round {}", round + 1));
                let sync = fsync_latency(directory)?.as_secs_f64() * 1e3;
                let key = format!("{name}-{clients}-{round}");
                let Figures([rate, p50, p99]) = runs.load(&workflows, &key, clients, time).await?;
                all[target].push([rate, p50, p99, sync]);
            }
        }
        for ((name, _), rounds) in targets.iter().zip(all) {
            let [rate, p50, p99, sync] = [0, 1, 2, 3].map(|column: usize| {
                median(rounds.iter().map(|round| round[column]).collect()).unwrap_or_default()
            });
            context.findings.measurements.push(json!({
                "workflow": name, "clients": clients, "per_second": rate, "p50_ms": p50, "p99_ms": p99,
                "fsync_ms": sync,
            }));
            let steps = match name.as_str() {
                "state" => "row updates",
                "outside" => "external effects",
                peer => peer,
            };
            context.findings.row(
                "Workflows of three durable steps",
                [
                    ("Clients", clients.to_string()),
                    ("Steps", steps.into()),
                    ("Workflows/s", thousands(rate)),
                    ("Median", format!("{p50:.2} ms")),
                    ("99th percentile", format!("{p99:.2} ms")),
                ],
            );
        }
    }
    for (_, target) in targets {
        if let Target::Beside(mut child, _) = target {
            // The child exits when its input is closed.
            drop(child.stdin.take());
            child.wait()?;
        }
    }
    Ok(())
}

/// Starts `runs` workflows, 1,000 at a time.
async fn begin(workflows: &Arc<Workflows>, workflow: Workflow<u64, ()>, runs: u64) -> Result<()> {
    let mut in_flight = JoinSet::new();
    for n in 0..runs {
        let workflows = workflows.clone();
        in_flight
            .spawn(async move { workflows.start(workflow, &format!("{}-{n}", workflow.name()), n).await });
        if in_flight.len() >= 1000 {
            in_flight.join_next().await.expect("runs are in flight")??;
        }
    }
    while let Some(begun) = in_flight.join_next().await {
        begun??;
    }
    Ok(())
}

/// This process's current (`VmRSS`) or peak (`VmHWM`) resident memory, in MiB.
fn memory(field: &str) -> f64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib =
        status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().nth(1)?.parse().ok());
    kib.unwrap_or(0.0) / 1024.0
}

/// Prints the memory that `runs` sleeping workflows take.
pub fn sleeping(directory: &Path, runs: u64) -> Result<()> {
    block_on(async {
        let workflows = open(directory, false).await?;
        let (before, start) = (memory("VmRSS"), Instant::now());
        begin(&workflows, SLEEP, runs).await?;
        println!("{runs} begun in {:.1} s; memory {before:.0} MiB before", start.elapsed().as_secs_f64());
        tokio::time::sleep(Duration::from_secs(5)).await;
        println!("{:.0} MiB now, {:.0} MiB at most", memory("VmRSS"), memory("VmHWM"));
        Ok(())
    })
}

/// Prints how long `runs` unfinished workflows take to resume after a restart.
pub fn unfinished(directory: &Path, runs: u64) -> Result<()> {
    block_on(async {
        let workflows = open(directory, false).await?;
        begin(&workflows, GATE, runs).await?;
        Arc::into_inner(workflows).expect("nobody else uses it").close();
        let start = Instant::now();
        let workflows = open(directory, true).await?;
        println!("open after {:.3} s", start.elapsed().as_secs_f64());
        let first = loop {
            match FIRST.get() {
                Some(first) => break first.duration_since(start),
                None => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        };
        println!("the first goes on after {:.3} s", first.as_secs_f64());
        let mut all: JoinSet<_> = (0..runs)
            .map(|n| {
                let workflows = workflows.clone();
                async move { workflows.run(GATE, &format!("gate-{n}"), n).await }
            })
            .collect();
        let mut ended = 0;
        while let Some(result) = all.join_next().await {
            result??;
            ended += 1;
            if ended == 1 || ended == runs {
                println!("{ended} of {runs} over after {:.3} s", start.elapsed().as_secs_f64());
            }
        }
        Ok(())
    })
}
