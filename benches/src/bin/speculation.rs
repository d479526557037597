//! Measures rollbacks under speculative durability. `speculation kill` repeatedly kills one of a chain of services under
//! load. It reports how far the others rolled back and how long that took, for several values of `syncs.every`.

use anabranch::control::Control;
use anabranch::core::host::Counters;
use anabranch::core::node::NodeIndex;
use anabranch::deploy::Durability;
use anabranch_benches::chain::{Chain, protocol};
use anabranch_benches::measure::{deployed, report::median};
use anabranch_benches::protocols;
use std::io::{Error, Result};
use std::path::Path;
use std::time::{Duration, Instant};

const USAGE: &str = "usage: speculation kill [--rounds N]";

fn main() -> Result<()> {
    deployed::maybe_node(protocols::find);
    let args: Vec<String> = std::env::args().skip(1).collect();
    let rounds = match Vec::from_iter(args.iter().map(String::as_str))[..] {
        ["kill"] => 5,
        ["kill", "--rounds", rounds] => rounds.parse().map_err(|_| Error::other(USAGE))?,
        _ => return Err(Error::other(USAGE)),
    };
    let folder = std::env::temp_dir().join(format!("speculation-{}", std::process::id()));
    kills(&folder, rounds)?;
    std::fs::remove_dir_all(&folder)
}

/// Kills the second of four services, while 16 closed-loop clients send requests through all four.
fn kills(folder: &Path, rounds: usize) -> Result<()> {
    const VICTIM: NodeIndex = NodeIndex(1);
    const ROW: u32 = 4;
    println!("synced every   went back   by, ms (median, most)   records   took, ms (median, most)");
    for every in [1, 10, 100] {
        let mut row = Chain::start(&folder.join(format!("every {every}")), ROW, |deployment| {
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

fn load(row: &mut Chain, services: u32, length: Duration) -> Result<()> {
    let (until, mut done) = (Instant::now() + length, Vec::new());
    while Instant::now() < until {
        while row.client.open() < 16 {
            row.submit(services.into());
        }
        row.client.poll(until.saturating_duration_since(Instant::now()), &mut done)?;
        done.clear();
    }
    Ok(())
}

/// The counters of all services except `without`.
fn counted(row: &Chain, without: NodeIndex, services: u32) -> Result<Vec<Counters>> {
    let others = (0..services).map(NodeIndex).filter(|&node| node != without);
    let counters = others.map(|node| {
        let control = Control::connect(protocol().as_ref(), row.cluster.deployment(), node);
        let stats = control.and_then(|mut control| control.stats());
        stats.map(|stats| stats.counters).map_err(Error::other)
    });
    counters.collect()
}
