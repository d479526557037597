//! A counter in a replicated key-value store, for any replication protocol. It is incremented by compare-and-set, and
//! no increment may be lost.

use anabranch::Bytes;
use anabranch::Exit;
use anabranch::client::CallError;
use anabranch::embed::LocalCluster;
use anabranch_multi_paxos::kv::{Command, Outcome};
use anabranch_multi_paxos::{multi_paxos, multi_paxos_scaled::multi_paxos_scaled};
use anabranch_test_support::fresh_path;
use std::future::Future;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

/// A client of a protocol that takes commands.
pub trait Submits: Clone + Send + Sync + 'static {
    /// Submits one command. Returns `None` if its outcome is unknown.
    fn command(&self, command: Command) -> impl Future<Output = Option<Outcome>> + Send;
}

impl Submits for multi_paxos::Client {
    async fn command(&self, command: Command) -> Option<Outcome> {
        match self.submit(command).await {
            Ok(outcome) => Some(outcome),
            Err(CallError::Unknown(_)) => None,
            Err(other) => panic!("{other:?}"),
        }
    }
}

impl Submits for multi_paxos_scaled::Client {
    async fn command(&self, command: Command) -> Option<Outcome> {
        match self.submit(command).await {
            Ok(outcome) => Some(outcome),
            Err(CallError::Unknown(_)) => None,
            Err(other) => panic!("{other:?}"),
        }
    }
}

pub fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime")
}

pub fn directory(name: &str) -> PathBuf {
    fresh_path(&format!("paxos-{name}"))
}

pub fn number(n: u64) -> Bytes {
    Bytes::copy_from_slice(&n.to_le_bytes())
}

pub fn number_of(value: Option<Bytes>) -> Option<u64> {
    value.map(|v| u64::from_le_bytes(v.as_ref().try_into().expect("eight bytes")))
}

/// The number of calls with an unknown outcome, over all tests of this process. Each may have taken effect in addition
/// to its retry.
static UNKNOWN: AtomicU64 = AtomicU64::new(0);

/// Submits a command until its outcome is known. The client retries with the same `Req` until its timeout. After an
/// unknown outcome, this function submits the command again with a new `Req`.
pub async fn submit(client: &impl Submits, command: Command) -> Outcome {
    loop {
        match client.command(command.clone()).await {
            Some(outcome) => return outcome,
            None => UNKNOWN.fetch_add(1, Ordering::Relaxed),
        };
    }
}

/// Checks that the counter has every acknowledged increment, and at most one more per unknown outcome.
pub async fn check_counter(client: &impl Submits, acknowledged: u64) {
    let n = get(client, "n").await.expect("written");
    let most = acknowledged + UNKNOWN.load(Ordering::Relaxed);
    assert!((acknowledged..=most).contains(&n), "{n} is not in {acknowledged}..={most}");
}

pub async fn get(client: &impl Submits, key: &'static str) -> Option<u64> {
    match submit(client, Command::Get(key.into())).await {
        Outcome::Value(value) => number_of(value),
        other => panic!("{other:?}"),
    }
}

/// Adds one to a counter by compare-and-set.
async fn increment(client: &impl Submits, key: &'static str) {
    loop {
        let seen = get(client, key).await;
        let next = number(seen.unwrap_or(0) + 1);
        let command = Command::CompareAndSet(key.into(), seen.map(number).into(), next.into());
        if submit(client, command).await == Outcome::Swapped(true) {
            return;
        }
    }
}

pub async fn increments(client: &impl Submits, key: &'static str, tasks: u64, each: u64) {
    let tasks = (0..tasks).map(|_| {
        let client = client.clone();
        tokio::spawn(async move {
            for _ in 0..each {
                increment(&client, key).await;
            }
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await.expect("task");
    }
}

pub fn stop(cluster: LocalCluster) {
    for exit in cluster.stop() {
        assert!(matches!(exit, Exit::Stopped), "{exit}");
    }
}
