//! Clients of sharded MultiPaxos that write each key once, so that no later write hides a lost one.

use crate::Shared;
use anabranch::Bytes;
use anabranch::deploy::Deployment;
use anabranch_protocols::multi_paxos::kv::{Command, Outcome};
use anabranch_protocols::multi_paxos::multi_paxos_sharded::multi_paxos_sharded::Client;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::task::JoinSet;

const WRITERS: usize = 4;
const READS_IN_FLIGHT: usize = 256;

/// Writes until the run is over, and then reads every acknowledged write. Returns a report.
pub fn load(deployment: &Deployment, shared: &Arc<Shared>) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = Client::connect(deployment).await.expect("all are ready");
        let writers = (0..WRITERS).map(|writer| write(client.clone(), shared.clone(), writer));
        let acknowledged = JoinSet::from_iter(writers).join_all().await.concat();
        for keys in acknowledged.chunks(READS_IN_FLIGHT) {
            let reads = keys.iter().map(|key| check(client.clone(), shared.clone(), key.clone()));
            JoinSet::from_iter(reads).join_all().await;
        }
        format!("{} acknowledged writes of distinct keys were read at the end", acknowledged.len())
    })
}

/// Returns the keys whose writes were acknowledged. Each key is also its value.
async fn write(client: Client, shared: Arc<Shared>, writer: usize) -> Vec<Bytes> {
    let (mut acknowledged, mut number) = (Vec::new(), 0u64);
    while !shared.over.load(Relaxed) {
        number += 1;
        let key = Bytes::from(format!("writer {writer}, write {number}"));
        if client.submit(Command::Put(key.clone(), key.clone())).await.is_ok() {
            acknowledged.push(key);
            shared.written.fetch_add(1, Relaxed);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    acknowledged
}

async fn check(client: Client, shared: Arc<Shared>, key: Bytes) {
    let client = client.with_timeout(Duration::from_secs(60));
    let outcome = client.submit(Command::Get(key.clone())).await;
    if outcome != Ok(Outcome::Value(Some(key.clone()))) {
        shared.wrong(format!("the write of {key:?} was acknowledged, but its read returns {outcome:?}"));
    }
}
