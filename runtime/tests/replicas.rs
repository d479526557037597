//! Replicas whose state machines have diverged do not serve.

use anabranch::Bytes;
use anabranch::control::Control;
use anabranch::core::machine::Machine;
use anabranch::core::node::NodeIndex;
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch_test_support::TempDir;
use std::sync::Arc;
use std::time::{Duration, Instant};

#[derive(Clone, Default)]
pub struct Sum(u64);

impl Machine for Sum {
    type Command = u64;
    type Output = u64;
    fn apply(&mut self, _: u64, n: &u64) -> u64 {
        self.0 += n;
        self.0
    }
    fn save(&self) -> Bytes {
        self.0.to_le_bytes().to_vec().into()
    }
    fn load(image: &[u8]) -> Option<Sum> {
        Some(Sum(u64::from_le_bytes(image.try_into().ok()?)))
    }
}

anabranch::protocol! {
    /// The client decides what each replica applies.
    protocol sums;
    use crate::replicas::Sum;
    role replica;
    request add(slot: u64, n: u64) -> (sum: u64) at replica;
    at replica {
        durable replicated machine total(slot: u64, n: u64) -> (done: u64) = Sum;
        total(slot, max(n)) <= add(_, slot, n), old total.next(slot);
        reply add(req, sum) <~ add(req, slot, _), total.done(slot, sum);
    }
}

fn start(name: &str, replicas: u32) -> (TempDir, LocalCluster) {
    let dir = TempDir::new(name);
    let deployment = Deployment::local(sums::protocol(), &[replicas]).durable_in(&dir);
    (dir, LocalCluster::start(Arc::new(sums::protocol()), deployment).unwrap())
}

fn add(cluster: &LocalCluster, replica: u32, slot: u64, n: u64) -> Option<u64> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = anabranch::client::Client::connect(sums::protocol(), cluster.deployment());
        let client = client.await.ok()?.at(replica).with_timeout(Duration::from_secs(3));
        let reply = client.call("add", &[slot, n].map(|n| Value::Int(n.into()))).await.ok()?;
        anabranch::Data::from_value(&reply.columns()[0])
    })
}

fn alarms(cluster: &LocalCluster, replica: u32) -> String {
    let control = Control::connect(sums::protocol(), cluster.deployment(), NodeIndex(replica));
    control.unwrap().stats().unwrap().alarms.join("\n")
}

#[track_caller]
fn eventually(condition: impl Fn() -> bool) {
    let until = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < until, "the condition never held");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_replica_that_the_majority_contradicts_stops_for_good() {
    let (_dir, mut cluster) = start("replicas-minority", 3);
    for replica in 0..3 {
        assert_eq!(add(&cluster, replica, 0, 5), Some(5));
    }
    for (replica, n) in [(0, 1), (1, 1), (2, 2)] {
        add(&cluster, replica, 1, n);
    }
    eventually(|| alarms(&cluster, 2).contains("diverged from those of the majority"));
    assert_eq!(add(&cluster, 2, 2, 1), None);
    for replica in 0..2 {
        eventually(|| alarms(&cluster, replica).is_empty());
        assert_eq!(add(&cluster, replica, 2, 1), Some(7));
    }
    cluster.stop_node(NodeIndex(2));
    cluster.restart(NodeIndex(2)).unwrap();
    assert!(alarms(&cluster, 2).contains("anabranch replace"));
    assert_eq!(add(&cluster, 2, 2, 1), None);
}

#[test]
fn without_a_majority_neither_side_serves() {
    let (_dir, cluster) = start("replicas-tie", 3);
    for replica in 0..2 {
        add(&cluster, replica, 0, 1 + u64::from(replica));
    }
    for replica in 0..2 {
        eventually(|| alarms(&cluster, replica).contains("so that a majority decides"));
        assert_eq!(add(&cluster, replica, 1, 1), None);
    }
    add(&cluster, 2, 0, 1);
    eventually(|| alarms(&cluster, 0).is_empty() && alarms(&cluster, 1).contains("those of the majority"));
    assert_eq!(add(&cluster, 0, 1, 1), Some(2));
}
