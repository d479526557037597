//! CRAQ over TCP, with nodes in this process. Successive heads crash, and clients continue.

use anabranch::Bytes;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch_protocols::craq::craq::{self, Client};
use anabranch_test_support::TempDir;
use std::sync::Arc;

#[test]
fn one_of_three_is_enough() {
    let directory = TempDir::new("craq");
    let protocol: Arc<dyn Protocol> = Arc::new(craq::protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[1, 3]).durable_in(&directory);
    let mut cluster = LocalCluster::start(protocol, deployment).expect("start");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        let key = Bytes::from_static(b"key");
        let value = |n: u32| Bytes::from(format!("value {n}"));
        client.put(key.clone(), value(0)).await.expect("all are there");
        // Crash the head each time. Progress shows that the others have reconfigured, so the next head may crash.
        for server in 1..=2 {
            cluster.crash(NodeIndex(server));
            assert_eq!(client.get(key.clone()).await, Ok(Some(value(server - 1))));
            client.put(key.clone(), value(server)).await.expect("one is left");
        }
        for server in 1..=2 {
            cluster.restart(NodeIndex(server)).expect("restart");
        }
        client.put(key.clone(), value(3)).await.expect("all are there");
        assert_eq!(client.get(key).await, Ok(Some(value(3))));
    });
    cluster.stop();
}
