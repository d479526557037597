//! How long 32 clients of durable MultiPaxos wait when one node is killed or paused.

mod run;

use crate::Context;
use anyhow::Result;
use run::{Fault, Run};
use serde_json::json;
use std::time::Duration;

const FAULTS: [(&str, &str, Fault); 5] = [
    ("The leader is killed", "leader", Fault::Kill),
    ("The leader is paused", "leader", Fault::Stop),
    ("An acceptor is killed", "acceptor.0", Fault::Kill),
    ("A replica is killed", "replica.0", Fault::Kill),
    ("A proxy of the leader is killed, in `multi_paxos_scaled`", "proxy", Fault::Kill),
];

pub fn run(context: &mut Context<'_>) -> Result<()> {
    for (name, node, fault) in FAULTS {
        context.progress.step(name);
        let data = context.options.data_directory()?;
        let mut run = Run::start(data.path(), node, fault, 32)?;
        let rounds = (0..context.options.effort().rounds).map(|_| run.round(Duration::from_secs(2)));
        let times = rounds.map(|round| round.map(|round| (round.silent_ms, round.recovered_ms)));
        let (mut silent, recovered): (Vec<u64>, Vec<u64>) = times.collect::<Result<_>>()?;
        context
            .findings
            .measurements
            .push(json!({ "fault": name, "silent_ms": silent, "recovered_ms": recovered }));
        silent.sort_unstable();
        let worst = |times: &[u64]| format!("{} ms", times.iter().max().unwrap_or(&0));
        context.findings.row(
            "Failover of MultiPaxos",
            [
                ("Fault", name.into()),
                ("No response, median", format!("{} ms", silent[silent.len() / 2])),
                ("Worst", worst(&silent)),
                ("80% of the throughput is back, worst", worst(&recovered)),
            ],
        );
    }
    Ok(())
}
