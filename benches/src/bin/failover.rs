//! Measures how long clients of MultiPaxos wait when a node fails. The nodes are local processes under closed-loop
//! load. In each round, one node is killed or stopped, or its disk hangs, and then it recovers.
//!
//! Each round reports the longest time without a response, the time until throughput was back at 80%, the throughput
//! from one second after the fault, and the number of elections. `--node none` injects no fault, and only counts
//! elections.
//!
//! `--node proxy` runs `multi_paxos_scaled` with two partitions, and picks a proxy of the leader.
//!
//! `--fault hang` gives each node its own file system and freezes that, which requires root.

use anabranch_benches::failover::{Fault, Round, Run};
use anabranch_benches::{measure::deployed, protocols};
use std::io::{Error, Result};
use std::time::Duration;

const USAGE: &str = "usage: failover [--node leader|proxy|none|NAME] [--fault kill|stop|hang] [--rounds N] [--clients N] [--seconds S]";

fn main() -> Result<()> {
    deployed::maybe_node(protocols::find);
    let (mut node, mut rounds, mut clients, mut seconds, mut fault) =
        ("leader".to_owned(), 20, 32, 2.0, Fault::Kill);
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        let value = args.next().ok_or_else(|| Error::other(USAGE))?;
        let wrong = |_| Error::other(format!("{arg} wants a number; {USAGE}"));
        match arg.as_str() {
            "--node" => node = value,
            "--fault" if value == "kill" => fault = Fault::Kill,
            "--fault" if value == "stop" => fault = Fault::Stop,
            "--fault" if value == "hang" => fault = Fault::Hang,
            "--rounds" => rounds = value.parse().map_err(wrong)?,
            "--clients" => clients = value.parse().map_err(wrong)?,
            "--seconds" => seconds = value.parse().map_err(|_| Error::other(USAGE))?,
            _ => return Err(Error::other(USAGE)),
        }
    }
    if rounds == 0 || seconds <= 1.0 {
        return Err(Error::other(format!("it takes a round of more than a second; {USAGE}")));
    }
    let folder = std::env::temp_dir().join(format!("failover-{}", std::process::id()));
    let mut run = Run::start(&folder, &node, fault, clients)?;
    println!("round  node          before/s  after/s  silent ms  at 80% after ms  elections");
    let (mut silent, mut back, mut kept) = (Vec::new(), Vec::new(), Vec::new());
    for round in 1..=rounds {
        let Round { node, before, after, silent_ms, recovered_ms, elections } =
            run.round(Duration::from_secs_f64(seconds))?;
        println!(
            "{round:>5}  {node:<12} {before:>9} {after:>8} {silent_ms:>10} {recovered_ms:>16} {elections:>10}"
        );
        silent.push(silent_ms);
        back.push(recovered_ms);
        kept.push(100 * after / before.max(1));
    }
    for (what, mut all) in [("silent", silent), ("at 80% after", back)] {
        all.sort_unstable();
        println!("{what}: median {} ms, worst {} ms", all[all.len() / 2], all[all.len() - 1]);
    }
    kept.sort_unstable();
    println!(
        "throughput from a second after the fault on: median {}%, worst {}%",
        kept[kept.len() / 2],
        kept[0]
    );
    println!("{} requests of {} had no answer", run.failed, run.next);
    drop(run);
    std::fs::remove_dir_all(&folder)
}
