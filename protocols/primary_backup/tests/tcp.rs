//! Primary-backup over TCP, with nodes in this process. Successive primaries crash, and clients continue.

use anabranch::Bytes;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch_protocols::primary_backup::kv::{Command, Outcome};
use anabranch_protocols::primary_backup::primary_backup::{self, Client};
use anabranch_test_support::TempDir;
use std::sync::Arc;

#[test]
fn one_of_three_is_enough() {
    let directory = TempDir::new("primary-backup");
    let protocol: Arc<dyn Protocol> = Arc::new(primary_backup::protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[1, 3]).durable_in(&directory);
    let mut cluster = LocalCluster::start(protocol, deployment).expect("start");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        let key = Bytes::from_static(b"key");
        let get = || client.submit(Command::Get(key.clone()));
        let put = |value: &Bytes| client.submit(Command::Put(key.clone(), value.clone()));
        let value = |n: u32| Bytes::from(format!("value {n}"));
        assert_eq!(put(&value(0)).await, Ok(Outcome::Value(None)));
        // Crash the primary each time. Progress shows that the others have reconfigured, so the next one may crash.
        for server in 1..=2 {
            cluster.crash(NodeIndex(server));
            // The previous value shows that no command was executed twice.
            assert_eq!(put(&value(server)).await, Ok(Outcome::Value(Some(value(server - 1)))));
        }
        for server in 1..=2 {
            cluster.restart(NodeIndex(server)).expect("restart");
        }
        assert_eq!(put(&value(3)).await, Ok(Outcome::Value(Some(value(2)))));
        assert_eq!(get().await, Ok(Outcome::Value(Some(value(3)))));
    });
    cluster.stop();
}
