//! Clients of two-phase commit. Each transaction must be applied at all participants or at none, as its client was told.

use crate::{CLIENTS, Shared};
use anabranch::client::{CallError, Client};
use anabranch::control::Control;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch_verifier::check::{Verdict, commit::atomic_commit};
use anabranch_verifier::history::Recorder;
use anabranch_verifier::random::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// The payload of a transaction, and whether it committed if its client knows.
type Transaction = (String, Option<bool>);

/// Commits until the run is over, and checks the history. Returns a report.
pub fn load(protocol: &dyn Protocol, deployment: &Deployment, shared: &Arc<Shared>, seed: u64) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let transactions = runtime.block_on(async {
        let client = Client::connect(protocol, deployment)
            .await
            .expect("all are ready")
            .with_timeout(Duration::from_secs(2));
        let clients = (0..CLIENTS as u64).map(|number| commit(client.clone(), shared.clone(), number, seed));
        tokio::task::JoinSet::from_iter(clients).join_all().await.concat()
    });
    let applied = applied(protocol, deployment);
    // The checker does not depend on times.
    let mut history = Recorder::new(1);
    let mut record = |name: &str, args: Value, outcome: Option<bool>| {
        history.invoke(0, 0, name, args);
        match outcome {
            Some(committed) => history.ok(0, 0, Value::Bool(committed)),
            None => history.info(0, 0, "no response"),
        }
    };
    for (number, (payload, outcome)) in (0..).zip(&transactions) {
        record("commit", Value::Int(number), *outcome);
        for (participant, payloads) in &applied {
            let args = Value::tuple([Value::Int(number), Value::Int((*participant).into())]);
            record("vote", args.clone(), Some(!payload.starts_with("no")));
            record("decide", args, Some(payloads.contains(payload)));
        }
    }
    match atomic_commit(&history.finish()) {
        Verdict::Ok => {}
        verdict => shared.wrong(format!("commits are not atomic: {verdict}")),
    }
    let [committed, aborted, unknown] = [Some(true), Some(false), None]
        .map(|outcome| transactions.iter().filter(|one| one.1 == outcome).count());
    format!(
        "{committed} committed, {aborted} aborted, {unknown} with unknown outcome; checked at {} participants",
        applied.len()
    )
}

async fn commit(client: Client, shared: Arc<Shared>, number: u64, seed: u64) -> Vec<Transaction> {
    let (mut rng, mut transactions) = (Rng::part(seed, 1 + number), Vec::new());
    while !shared.over.load(Relaxed) {
        tokio::time::sleep(Duration::from_millis(rng.below(20) as u64)).await;
        let payload =
            format!("{}-{number}-{}", if rng.percent(10) { "no" } else { "yes" }, transactions.len());
        let outcome = match client.call("commit", &[Value::Bytes(payload.clone().into())]).await {
            Ok(reply) => Some(reply == Value::tuple([Value::Bool(true)])),
            Err(CallError::Unknown(_)) => None,
            Err(_) => Some(false),
        };
        shared.answered.fetch_add(u64::from(outcome == Some(true)), Relaxed);
        transactions.push((payload, outcome));
    }
    transactions
}

/// The payloads that each participant has applied, read once no transaction is in doubt.
fn applied(protocol: &dyn Protocol, deployment: &Deployment) -> BTreeMap<u32, BTreeSet<String>> {
    let (layout, deadline) = (deployment.layout(), Instant::now() + Duration::from_secs(120));
    let of_role = |role: &'static str| {
        (0..layout.nodes()).map(NodeIndex).filter(move |node| deployment.node_name(*node).starts_with(role))
    };
    // A participant acknowledges a commit only after it has written the event.
    for (role, table) in [("coordinator", "active"), ("participant", "prepared"), ("coordinator", "owed")] {
        for node in of_role(role) {
            let mut control = Control::connect(protocol, deployment, node).expect("it is ready");
            while !control.rows(table).expect("a table").is_empty() {
                assert!(
                    Instant::now() < deadline,
                    "`{table}` of {} never empties",
                    deployment.node_name(node)
                );
                std::thread::sleep(Duration::from_millis(100));
            }
        }
    }
    let mut applied: BTreeMap<u32, BTreeSet<String>> = BTreeMap::new();
    for node in of_role("participant") {
        let file =
            deployment.events_dir.as_ref().expect("it is set").join(deployment.node_name(node) + ".events");
        let events = std::fs::read_to_string(file).expect("its events");
        let payloads = events.lines().filter_map(|line| line.rsplit('"').nth(1)).map(String::from);
        applied.entry(layout.position(node).expect("a node").instance).or_default().extend(payloads);
    }
    applied
}
