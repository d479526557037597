//! Measures three-step workflows whose results are all durable: throughput and latency for one client and for many, the
//! memory of sleeping workflows, and the time to resume unfinished ones.
//!
//! `state` changes three rows of keyed state, and `outside` records the results of three external side effects. Runs of
//! other libraries (`peers`) are interleaved with these. Each `--beside` command reads lines with a number of clients
//! and of seconds, runs that load, and prints workflows per second and the p50 and p99 latencies in milliseconds. One
//! small write with its `fdatasync` is timed before each run, since disks differ by a factor of 100.

use anabranch_workflows::{Ctx, Table, Workflow, Workflows};
use std::error::Error;
use std::fs::{self, File};
use std::future::{pending, ready};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const USAGE: &str = "usage: anabranch-workflows-load [--clients 1,64,1024] [--rounds N] [--seconds S] [--beside COMMAND].. [--folder DIR]\n\
                     \x20      anabranch-workflows-load --sleeping N [--folder DIR]\n\
                     \x20      anabranch-workflows-load --unfinished N [--folder DIR]";

const STATE: Workflow<u64, i64> = Workflow::new("state");
const OUTSIDE: Workflow<u64, i64> = Workflow::new("outside");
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

async fn outside(mut ctx: Ctx, n: u64) -> i64 {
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

async fn open(folder: &Path, gates: bool) -> Result<Arc<Workflows>, Box<dyn Error>> {
    let gate = move |ctx, n| gate(ctx, n, gates);
    let functions = [STATE.is(state), OUTSIDE.is(outside), SLEEP.is(sleep), GATE.is(gate)];
    Ok(Arc::new(Workflows::open(folder, functions).await?))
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
    let (start, mut took, mut in_flight, mut next) = (Instant::now(), Vec::new(), JoinSet::new(), 0);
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
        took.push(ended.expect("no run panics"));
        if start.elapsed() < time {
            begin(&mut in_flight);
        }
    }
    let rate = took.len() as f64 / start.elapsed().as_secs_f64();
    took.sort_unstable();
    let ms = |share: usize| took[(took.len() - 1) * share / 100].as_secs_f64() * 1e3;
    Figures([rate, ms(50), ms(99)])
}

impl Target {
    fn beside(command: &str) -> Result<Target, Box<dyn Error>> {
        let mut child =
            Command::new("sh").args(["-c", command]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let said = BufReader::new(child.stdout.take().ok_or("the command has no stdout")?);
        Ok(Target::Beside(child, said))
    }

    async fn load(
        &mut self,
        workflows: &Arc<Workflows>,
        name: &str,
        clients: usize,
        time: Duration,
    ) -> Result<Figures, Box<dyn Error>> {
        match self {
            Target::Own(function) => Ok(load(workflows, *function, name, clients, time).await),
            Target::Beside(child, said) => {
                let asks = child.stdin.as_mut().ok_or("the command has no stdin")?;
                writeln!(asks, "{clients} {}", time.as_secs_f64())?;
                let mut line = String::new();
                said.read_line(&mut line)?;
                let figures = line.split_whitespace().map(str::parse).collect::<Result<Vec<f64>, _>>()?;
                Ok(Figures(figures.try_into().map_err(|_| format!("the command printed {line:?}"))?))
            }
        }
    }
}

/// The median time of one small write and its fsync.
fn disk(folder: &Path) -> std::io::Result<Duration> {
    let (path, mut took) = (folder.join("disk"), Vec::new());
    let mut file = File::create(&path)?;
    for _ in 0..100 {
        let start = Instant::now();
        file.write_all(&[1; 256])?;
        file.sync_data()?;
        took.push(start.elapsed());
    }
    took.sort_unstable();
    fs::remove_file(path)?;
    Ok(took[took.len() / 2])
}

async fn compare(
    folder: &Path,
    clients: &[usize],
    rounds: usize,
    time: Duration,
    beside: &[String],
) -> Result<(), Box<dyn Error>> {
    let workflows = open(&folder.join("anabranch"), false).await?;
    let mut targets =
        vec![("state".to_string(), Target::Own(STATE)), ("outside".to_string(), Target::Own(OUTSIDE))];
    for command in beside {
        let name = command.rsplit('/').next().unwrap_or(command);
        targets.push((name.to_string(), Target::beside(command)?));
    }
    println!("{:<20} clients  round        /s    p50 ms    p99 ms  one sync ms", "workflow");
    for &clients in clients {
        let mut all = vec![Vec::new(); targets.len()];
        for round in 0..rounds {
            for place in 0..targets.len() {
                let target = (round + place) % targets.len();
                let (name, runs) = &mut targets[target];
                let sync = disk(folder)?.as_secs_f64() * 1e3;
                let key = format!("{name}-{clients}-{round}");
                let figures = runs.load(&workflows, &key, clients, time).await?;
                let Figures([rate, p50, p99]) = figures;
                println!("{name:<20} {clients:>7} {round:>6} {rate:>9.0} {p50:>9.3} {p99:>9.3} {sync:>12.3}");
                all[target].push(figures);
            }
        }
        for ((name, _), rounds) in targets.iter().zip(all) {
            let median = |column: usize| {
                let mut all: Vec<f64> = rounds.iter().map(|Figures(figures)| figures[column]).collect();
                all.sort_by(f64::total_cmp);
                all[all.len() / 2]
            };
            let [rate, p50, p99] = [0, 1, 2].map(median);
            println!("{name:<20} {clients:>7} median {rate:>9.0} {p50:>9.3} {p99:>9.3}");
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
async fn begin(
    workflows: &Arc<Workflows>,
    workflow: Workflow<u64, ()>,
    runs: u64,
) -> Result<(), Box<dyn Error>> {
    let mut in_flight = JoinSet::new();
    for n in 0..runs {
        let workflows = workflows.clone();
        in_flight
            .spawn(async move { workflows.start(workflow, &format!("{}-{n}", workflow.name()), n).await });
        if in_flight.len() >= 1000 {
            in_flight.join_next().await.expect("there are some")??;
        }
    }
    while let Some(begun) = in_flight.join_next().await {
        begun??;
    }
    Ok(())
}

/// This process's current (`VmRSS`) or peak (`VmHWM`) resident memory, in MiB.
fn memory(what: &str) -> f64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib =
        status.lines().find_map(|line| line.strip_prefix(what)?.split_whitespace().nth(1)?.parse().ok());
    kib.unwrap_or(0.0) / 1024.0
}

async fn sleeping(folder: &Path, runs: u64) -> Result<(), Box<dyn Error>> {
    let workflows = open(folder, false).await?;
    let (before, start) = (memory("VmRSS"), Instant::now());
    begin(&workflows, SLEEP, runs).await?;
    println!("{runs} begun in {:.1} s; memory {before:.0} MiB before", start.elapsed().as_secs_f64());
    tokio::time::sleep(Duration::from_secs(5)).await;
    println!("{:.0} MiB now, {:.0} MiB at most", memory("VmRSS"), memory("VmHWM"));
    Ok(())
}

async fn unfinished(folder: &Path, runs: u64) -> Result<(), Box<dyn Error>> {
    let workflows = open(folder, false).await?;
    begin(&workflows, GATE, runs).await?;
    Arc::into_inner(workflows).expect("nobody else uses it").close();
    let start = Instant::now();
    let workflows = open(folder, true).await?;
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
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut folder = std::env::temp_dir().join(format!("workflows-{}", std::process::id()));
    let (mut clients, mut rounds, mut seconds) = (vec![1, 64, 1024], 5, 1.0);
    let (mut asleep, mut left, mut beside) = (0, 0, Vec::new());
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        let value = args.next().ok_or(USAGE)?;
        match arg.as_str() {
            "--clients" => clients = value.split(',').map(str::parse).collect::<Result<_, _>>()?,
            "--rounds" => rounds = value.parse()?,
            "--seconds" => seconds = value.parse()?,
            "--beside" => beside.push(value),
            "--folder" => folder = PathBuf::from(value).join("workflows"),
            "--sleeping" => asleep = value.parse()?,
            "--unfinished" => left = value.parse()?,
            _ => return Err(USAGE.into()),
        }
    }
    fs::create_dir_all(&folder)?;
    let done = match (asleep, left) {
        (1.., _) => sleeping(&folder, asleep).await,
        (_, 1..) => unfinished(&folder, left).await,
        _ => compare(&folder, &clients, rounds.max(1), Duration::from_secs_f64(seconds), &beside).await,
    };
    fs::remove_dir_all(&folder)?;
    done
}
