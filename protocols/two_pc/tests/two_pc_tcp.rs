//! Two-phase commit over TCP, nodes in this process: the typed client, aborts, durable restarts.

use anabranch::Bytes;
use anabranch::Exit;
use anabranch::client::CallError;
use anabranch::control::Control;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch::observe::{DurableEvent, Observer};
use anabranch_protocols::two_pc::two_pc::{self, Client};
use anabranch_test_support::TempDir;
use std::sync::{Arc, Mutex};
use std::time::Duration;

fn protocol() -> Arc<dyn Protocol> {
    Arc::new(two_pc::protocol())
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime")
}

fn payload(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// A deployment with a long timeout, so that a busy host causes no aborts.
fn patient(protocol: &dyn Protocol, participants: u32) -> Deployment {
    Deployment::local(protocol, &[1, participants]).with_param("patience", Value::Int(60_000))
}

#[test]
fn commits_and_aborts() {
    let protocol = protocol();
    let deployment = patient(protocol.as_ref(), 3);
    let cluster = LocalCluster::start(protocol, deployment).expect("start");
    runtime().block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        assert_eq!(client.commit(payload("yes")).await, Ok(true));
        assert_eq!(client.commit(payload("no thanks")).await, Ok(false));
        let many = (0..200).map(|i| {
            let client = client.clone();
            tokio::spawn(async move { client.commit(payload(if i % 2 == 0 { "yes" } else { "no" })).await })
        });
        for (i, call) in many.collect::<Vec<_>>().into_iter().enumerate() {
            assert_eq!(call.await.expect("task"), Ok(i % 2 == 0));
        }
    });
    for exit in cluster.stop() {
        assert!(matches!(exit, Exit::Stopped), "{exit}");
    }
}

#[test]
fn a_dead_participant_aborts() {
    let protocol = protocol();
    let deployment = Deployment::local(protocol.as_ref(), &[1, 2]).with_param("patience", Value::Int(100));
    let mut cluster = LocalCluster::start(protocol, deployment).expect("start");
    runtime().block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        cluster.crash(NodeIndex(2));
        assert_eq!(
            client.commit(payload("yes")).await,
            Ok(false),
            "aborted after the coordinator's patience"
        );
    });
}

#[test]
fn a_dead_coordinator_leaves_it_unknown() {
    let protocol = protocol();
    let mut cluster = LocalCluster::start(protocol.clone(), patient(protocol.as_ref(), 2)).expect("start");
    runtime().block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        cluster.crash(NodeIndex(2));
        let open = tokio::spawn(async move { client.commit(payload("yes")).await });
        let mut coordinator =
            Control::connect(protocol.as_ref(), cluster.deployment(), NodeIndex(0)).expect("connect");
        while coordinator.stats().expect("stats").counters.requests_in == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        cluster.crash(NodeIndex(0));
        let outcome = open.await.expect("task");
        assert!(matches!(outcome, Err(CallError::Unknown(_))), "{outcome:?}");
    });
}

#[test]
fn applied_events_are_delivered_again_after_a_restart() {
    let directory = TempDir::new("two-pc");
    let protocol = protocol();
    let deployment = patient(protocol.as_ref(), 2).durable_in(&directory);
    let delivered: Arc<Mutex<Vec<(u32, Value)>>> = Arc::default();
    let shared = delivered.clone();
    let observer = move |_| {
        let delivered = shared.clone();
        let observer = move |row: &DurableEvent<'_>| {
            let Value::Tuple(columns) = row.decode().expect("a row") else { panic!("a tuple") };
            delivered.lock().expect("lock").push((row.position.instance, columns[1].clone()));
        };
        Some(Box::new(observer) as Box<dyn Observer>)
    };
    let mut cluster = LocalCluster::start_observed(protocol, deployment, observer).expect("start");
    runtime().block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        assert_eq!(client.commit(payload("one")).await, Ok(true));
        let all = || {
            let mut all = delivered.lock().expect("lock").clone();
            all.sort();
            all
        };
        let one = Value::Bytes(payload("one"));
        while all().len() < 2 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(all(), [(0, one.clone()), (1, one.clone())]);
        cluster.restart(NodeIndex(1)).expect("restart");
        cluster.wait_ready(Duration::from_secs(10)).expect("ready");
        while all().len() < 3 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(all(), [(0, one.clone()), (0, one.clone()), (1, one.clone())], "at least once");
        assert_eq!(client.commit(payload("two")).await, Ok(true));
    });
    cluster.stop();
}
