//! Clients of a store that write each key once, so that no later write hides a lost one.

use crate::Shared;
use anabranch::client::{CallError, Client};
use anabranch::core::node::Protocol;
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::task::JoinSet;

const WRITERS: usize = 4;
const READS_IN_FLIGHT: usize = 256;

/// Writes until the run is over, and then reads every acknowledged write. Returns a report.
pub fn load(protocol: &dyn Protocol, deployment: &Deployment, shared: &Arc<Shared>, _: u64) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = Client::connect(protocol, deployment).await.expect("all are ready");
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
async fn write(client: Client, shared: Arc<Shared>, writer: usize) -> Vec<Value> {
    let (mut acknowledged, mut number) = (Vec::new(), 0u64);
    while !shared.over.load(Relaxed) {
        number += 1;
        let key = Value::Bytes(format!("writer {writer}, write {number}").into());
        let put = Value::Variant(1, "Put".into(), [key.clone(), key.clone()].into());
        if client.call("submit", &[put]).await.is_ok() {
            acknowledged.push(key);
            shared.written.fetch_add(1, Relaxed);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    acknowledged
}

async fn check(client: Client, shared: Arc<Shared>, key: Value) {
    let client = client.with_timeout(Duration::from_secs(60));
    let get = [Value::Variant(0, "Get".into(), [key.clone()].into())];
    let mut outcome = client.call("submit", &get).await;
    // A busy machine can cause a failover at any time, and the outcome of a read is then unknown.
    for _ in 0..3 {
        if matches!(outcome, Err(CallError::Unknown(_))) {
            outcome = client.call("submit", &get).await;
        }
    }
    let expected = Value::Variant(0, "Value".into(), [Value::Option(Some(Box::new(key.clone())))].into());
    if outcome.as_ref().ok() != Some(&Value::tuple([expected])) {
        shared.wrong(format!("the write of {key:?} was acknowledged, but its read returns {outcome:?}"));
    }
}
