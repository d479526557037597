//! Measures the benefit and cost of speculative durability on a chain of services. Each service writes a step to its
//! disk and calls the next, and the last one responds.
//!
//! - `speculation chain`: request latency by chain length, without durability, under group commit, and with
//!   speculation. It uses the real disk and slower ones. `--svg FILE` draws the charts.
//! - `speculation kill`: repeatedly kills a service under load. Reports how far the others rolled back and how long
//!   that took, for several values of `syncs.every`.

use anabranch::client::{LoadClient, LoadOptions};
use anabranch::control::Control;
use anabranch::core::data::Data;
use anabranch::core::host::Counters;
use anabranch::core::node::{NodeIndex, Protocol, instance_of};
use anabranch::deploy::{Deployment, Durability};
use anabranch::launch::{Cluster, LaunchOptions, child};
use anabranch_benches::measure::chart::{self, Chart};
use anabranch_benches::measure::report::median;
use std::io::{Error, Result};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

anabranch::protocol! {
    /// Services in a row: each notes a step and asks the next one; the last answers.
    protocol chain;
    role service;
    request walk(length: u64) -> () at service;
    message step(req: Req, number: u64, length: u64) to service;
    at service {
        durable var noted(req: Max<Req>);
        event take(req: Req, number: u64, length: u64);
        take(req, 1, n) <= walk(req, n);
        take(req, i, n) <= step(req, i, n);
        on take(req, i, n) {
            noted(req) <=;
            step(req, i + 1, n) @ service.at(i) <~ if i < n;
            reply walk(req) <~ if i >= n;
        }
    }
}

const USAGE: &str = "usage: speculation chain [--rounds N] [--svg FILE] | speculation kill [--rounds N]";
/// The length of the longest chain.
const SERVICES: u32 = 16;
const LENGTHS: [u64; 7] = [1, 2, 4, 7, 10, 13, 16];
/// The extra latencies per fsync, in milliseconds.
const DELAYS: [u64; 3] = [0, 1, 10];
const MODES: [(Durability, &str); 3] = [
    (Durability::Off, "no durability"),
    (Durability::Speculative, "speculative"),
    (Durability::GroupCommit, "group commit"),
];

fn protocol() -> Arc<dyn Protocol> {
    Arc::new(chain::protocol())
}

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if args.first().is_some_and(|arg| arg == "node") {
        std::process::exit(child(|name| (name == "chain").then(protocol)));
    }
    let (mut rounds, mut svg) = (5, None);
    for pair in args.get(1..).unwrap_or_default().chunks(2) {
        match pair {
            [name, value] if name == "--svg" => svg = Some(PathBuf::from(value)),
            [name, value] if name == "--rounds" => rounds = value.parse().map_err(|_| Error::other(USAGE))?,
            _ => return Err(Error::other(USAGE)),
        }
    }
    let folder = std::env::temp_dir().join(format!("speculation-{}", std::process::id()));
    match args.first().map(String::as_str) {
        Some("chain") => rows(&folder, rounds, svg.as_deref())?,
        Some("kill") => kills(&folder, rounds)?,
        _ => return Err(Error::other(USAGE)),
    }
    std::fs::remove_dir_all(&folder)
}

/// A running chain of services, and a client.
struct Row {
    cluster: Cluster,
    client: LoadClient,
    next: u64,
}

impl Row {
    fn start(folder: &Path, services: u32, change: impl FnOnce(&mut Deployment)) -> Result<Row> {
        let protocol = protocol();
        let mut deployment = Deployment::local(protocol.as_ref(), &[services]).durable_in(folder);
        change(&mut deployment);
        let options = LaunchOptions::this_program(&["node"])?;
        let cluster = Cluster::launch(protocol.clone(), deployment, options, &mut |_| {});
        let cluster = cluster.map_err(Error::other)?;
        let client = LoadClient::connect(protocol.as_ref(), cluster.deployment(), LoadOptions::default());
        Ok(Row { cluster, client: client.map_err(Error::other)?, next: 0 })
    }

    /// Submits a request to the first service, to pass through `length` services.
    fn submit(&mut self, services: u32, length: u64) {
        let (mut args, protocol) = (Vec::new(), chain::protocol());
        length.encode(&mut args);
        let route = (0..).find(|&route| instance_of(route, services) == 0);
        self.client.submit(protocol.requests()[0].tag, &args, route.map(u64::from), self.next);
        self.next += 1;
    }

    /// The median latency in milliseconds of sequential requests that pass through `length` services.
    fn latency(&mut self, length: u64) -> Result<f64> {
        let (mut times, mut done) = (Vec::new(), Vec::new());
        for _ in 0..7 {
            let began = Instant::now();
            self.submit(SERVICES, length);
            while self.client.open() > 0 {
                self.client.poll(Duration::from_secs(10), &mut done)?;
            }
            times.push(began.elapsed().as_secs_f64() * 1e3);
            if let Some(Err(error)) = done.drain(..).map(|completion| completion.outcome).next_back() {
                return Err(Error::other(format!("{error:?}")));
            }
        }
        Ok(median(times).unwrap_or_default())
    }
}

/// By length, the latencies of each mode.
type Curves = Vec<[f64; MODES.len()]>;

fn rows(folder: &Path, rounds: usize, svg: Option<&Path>) -> Result<()> {
    let mut all = Vec::new();
    for delay in DELAYS {
        let mut rows = Vec::new();
        for (durability, name) in MODES {
            rows.push(Row::start(&folder.join(format!("{name} {delay}")), SERVICES, |deployment| {
                deployment.durability = durability;
                deployment.syncs.delay = Duration::from_millis(delay);
            })?);
        }
        let mut curves: Curves = Vec::new();
        println!(
            "{delay} ms added to each sync\nservices  {}",
            MODES.map(|(_, name)| format!("{name:>14}")).join("")
        );
        for length in LENGTHS {
            let mut times = [const { Vec::new() }; MODES.len()];
            for _ in 0..rounds {
                for (row, times) in rows.iter_mut().zip(&mut times) {
                    times.push(row.latency(length)?);
                }
            }
            let medians = times.map(|times| median(times).unwrap_or_default());
            println!("{length:>8}  {}", medians.map(|ms| format!("{ms:>11.2} ms")).join(""));
            curves.push(medians);
        }
        let ten = LENGTHS.iter().position(|&length| length == 10).expect("it is one of them");
        println!("group commit / speculative at 10 services: {:.1}\n", curves[ten][2] / curves[ten][1]);
        all.push(curves);
        rows.into_iter().for_each(|row| _ = row.cluster.stop(Duration::from_secs(10)));
    }
    match svg {
        Some(path) => std::fs::write(path, drawn(&all)),
        None => Ok(()),
    }
}

/// Draws one chart for each disk latency, side by side.
fn drawn(all: &[Curves]) -> String {
    let chart = |(curves, delay): (&Curves, u64)| {
        let y = match delay {
            0 => "ms, with the disk as it is".to_owned(),
            _ => format!("ms, with {delay} ms more for each sync"),
        };
        let points =
            |mode: usize| LENGTHS.iter().zip(curves).map(move |(&length, ms)| (length as f64, ms[mode]));
        let lines =
            MODES.iter().enumerate().map(|(mode, (_, name))| (name.to_string(), points(mode).collect()));
        Chart { x: "services".into(), y, lines: lines.collect() }
    };
    chart::to_svg(&all.iter().zip(DELAYS).map(chart).collect::<Vec<_>>())
}

/// Kills the second of four services, while 16 closed-loop clients send requests through all four.
fn kills(folder: &Path, rounds: usize) -> Result<()> {
    const VICTIM: NodeIndex = NodeIndex(1);
    const ROW: u32 = 4;
    println!("synced every   went back   by, ms (median, most)   records   took, ms (median, most)");
    for every in [1, 10, 100] {
        let mut row = Row::start(&folder.join(format!("every {every}")), ROW, |deployment| {
            deployment.durability = Durability::Speculative;
            deployment.syncs.every = Duration::from_millis(every);
        })?;
        let (mut back, mut took, mut records) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..rounds {
            load(&mut row, ROW, Duration::from_millis(300))?;
            let before = counted(&row, VICTIM, ROW)?;
            row.cluster.kill(VICTIM);
            load(&mut row, ROW, Duration::from_millis(50))?;
            row.cluster.restart(VICTIM).map_err(Error::other)?;
            row.cluster.wait_ready(VICTIM).map_err(Error::other)?;
            load(&mut row, ROW, Duration::from_millis(200))?;
            for (before, after) in before.iter().zip(counted(&row, VICTIM, ROW)?) {
                if after.undone > before.undone {
                    back.push((after.undone_ms - before.undone_ms) as f64);
                    took.push((after.undoing_us - before.undoing_us) as f64 / 1e3);
                    records.push((after.undone_records - before.undone_records) as f64);
                }
            }
        }
        let most = |all: &[f64]| all.iter().copied().fold(0.0, f64::max);
        let (back_most, took_most, times) = (most(&back), most(&took), back.len());
        println!(
            "{every:>9} ms {times:>5} of {:<3} {:>12.0} {back_most:>10.0} {:>9.0} {:>14.2} {took_most:>10.2}",
            rounds * (ROW as usize - 1),
            median(back).unwrap_or_default(),
            median(records).unwrap_or_default(),
            median(took).unwrap_or_default(),
        );
        row.cluster.stop(Duration::from_secs(10));
    }
    Ok(())
}

fn load(row: &mut Row, services: u32, length: Duration) -> Result<()> {
    let (until, mut done) = (Instant::now() + length, Vec::new());
    while Instant::now() < until {
        while row.client.open() < 16 {
            row.submit(services, services.into());
        }
        row.client.poll(until.saturating_duration_since(Instant::now()), &mut done)?;
        done.clear();
    }
    Ok(())
}

/// The counters of all services except `without`.
fn counted(row: &Row, without: NodeIndex, services: u32) -> Result<Vec<Counters>> {
    let others = (0..services).map(NodeIndex).filter(|&node| node != without);
    let counters = others.map(|node| {
        let control = Control::connect(protocol().as_ref(), row.cluster.deployment(), node);
        let stats = control.and_then(|mut control| control.stats());
        stats.map(|stats| stats.counters).map_err(Error::other)
    });
    counters.collect()
}
