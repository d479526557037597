//! Clients of two-phase commit. Each transaction must be applied at all participants or at none, as its client was told.

use crate::{CLIENTS, Shared};
use anabranch::client::{CallError, Client};
use anabranch::control::{Control, QueryError};
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::replica::SLOTS;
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
    // `place --running` may have rewritten the file since the clients connected.
    let file = deployment.data_dir.with_file_name("d.toml");
    let applied = applied(protocol, &Deployment::load(&file, protocol).expect("as written"));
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
        let response = client.call("commit", &[Value::Bytes(payload.clone().into())]).await;
        let outcome = match response.inspect(|_| shared.answer(number as usize)) {
            Ok(reply) => Some(reply == Value::tuple([Value::Bool(true)])),
            Err(CallError::Unknown(_)) => None,
            Err(_) => Some(false),
        };
        shared.answered.fetch_add(u64::from(outcome == Some(true)), Relaxed);
        shared.written.fetch_add(u64::from(outcome == Some(true)), Relaxed);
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
            let is_empty = || -> Result<bool, QueryError> {
                let mut control = Control::connect(protocol, deployment, node)?;
                // A primary that has just handed over shows no rows.
                Ok(control.rows(table)?.is_empty() && control.stats()?.replica.is_none_or(|it| it.is_primary))
            };
            while !is_empty().unwrap_or(false) {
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
        // Each replica has written the events of its times as the primary.
        let names =
            (0..SLOTS).map(|slot| node.replica(slot)).chain([node]).map(|it| deployment.node_name(it));
        let file = |name: String| deployment.events_dir.as_ref().expect("it is set").join(name + ".events");
        let events = Vec::from_iter(names.map(file).flat_map(std::fs::read_to_string)).join("\n");
        let payloads = events.lines().filter_map(|line| line.rsplit('"').nth(1)).map(String::from);
        applied.entry(layout.position(node).expect("a node").instance).or_default().extend(payloads);
    }
    applied
}
