//! A rescale gives a deployment replicas, changes its partitions, and takes the replicas away again.

use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch::rescale::rescale_roles;
use anabranch_test_support::TempDir;
use std::sync::Arc;

anabranch::protocol! {
    protocol shelf;
    role store, partitioned;
    request put(key: u64) -> () at store routed by key;
    request has(key: u64) -> (is_there: bool) at store routed by key;
    at store {
        durable table kept(key: u64 => is_there: bool) routed by key;
        on put(req, key) {
            kept(key, true) <=;
            reply put(req) <~;
        }
        reply has(req, kept[key].is_some()) <~ has(req, key);
    }
}

/// Starts the deployment, checks all keys, and adds some. Then all nodes crash.
fn run(deployment: &Deployment, keys: &mut u64) {
    let mut cluster = LocalCluster::start(Arc::new(shelf::protocol()), deployment.clone()).unwrap();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let client = shelf::Client::connect(cluster.deployment()).await.unwrap();
        for key in 0..*keys {
            assert!(client.has(key).await.unwrap(), "{key} of {keys} is lost");
        }
        for _ in 0..10 {
            client.put(*keys).await.unwrap();
            *keys += 1;
        }
    });
    deployment.nodes().into_iter().for_each(|node| _ = cluster.crash(node));
}

#[test]
fn acknowledged_writes_survive_each_change_of_replicas_and_partitions() {
    anabranch_multi_paxos::replicas::provide();
    let (dir, protocol, mut keys) = (TempDir::new("rescale-replicas"), shelf::protocol(), 0);
    let plain = Deployment::local(protocol, &[1]).durable_in(&dir);
    run(&plain, &mut keys);
    for (replicas, partitions) in [(3, 1), (3, 2), (1, 2)] {
        let new = plain.clone().with_replicas("store", replicas).with_partitions("store", partitions);
        assert!(anabranch::preflight(protocol, &new)[0].1.to_string().contains("anabranch rescale"));
        rescale_roles(protocol, &new, &[("store", partitions)], false).unwrap();
        (0..2).for_each(|_| run(&new, &mut keys));
        assert!(anabranch::preflight(protocol, &new).is_empty());
        // A minority may be lost.
        _ = std::fs::remove_dir_all(dir.join("store.0a"));
    }
}
