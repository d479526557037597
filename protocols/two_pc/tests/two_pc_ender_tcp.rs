//! Two-phase commit with the part `ender`, over TCP. It gives the right responses, its coordinator handles fewer
//! messages than without that part, and crashes of single parts lose nothing.

use anabranch::Bytes;
use anabranch::Exit;
use anabranch::control::Control;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch::observe::{DurableEvent, Observer};
use anabranch_protocols::two_pc::two_pc_ender::two_pc_ender::{self, Client};
use anabranch_protocols::two_pc::two_pc_scaled::two_pc_scaled;
use anabranch_test_support::TempDir;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const PARTICIPANTS: u32 = 3;
const PARTITIONS: u32 = 2;

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime")
}

fn payload(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// A deployment in which every role is partitioned.
fn deployment(protocol: &dyn Protocol, patience: i128) -> Deployment {
    let roles = protocol.roles;
    let sizes: Vec<u32> =
        roles.iter().map(|role| if *role == "participant" { PARTICIPANTS } else { 1 }).collect();
    let whole = Deployment::local(protocol, &sizes).with_param("patience", Value::Int(patience));
    roles.iter().fold(whole, |d, role| d.with_partitions(role, PARTITIONS))
}

fn stop(cluster: LocalCluster) {
    for exit in cluster.stop() {
        assert!(matches!(exit, Exit::Stopped), "{exit}");
    }
}

/// The messages, requests and responses that all nodes of a role received and sent, per transaction.
fn busiest(protocol: &dyn Protocol, deployment: &Deployment, role: &str, transactions: u64) -> f64 {
    let nodes = (0..deployment.layout().nodes()).map(NodeIndex);
    let mine = nodes.filter(|n| deployment.node_name(*n).starts_with(&format!("{role}.")));
    let all: u64 = mine
        .map(|node| {
            let stats =
                Control::connect(protocol, deployment, node).and_then(|mut c| c.stats()).expect("stats");
            let c = stats.counters;
            c.messages_in + c.messages_out + c.requests_in + c.replies_out
        })
        .sum();
    all as f64 / transactions as f64
}

macro_rules! commit_many {
    ($module:ident, $count:expr) => {{
        let protocol: Arc<dyn Protocol> = Arc::new($module::protocol());
        let cluster =
            LocalCluster::start(protocol.clone(), deployment(protocol.as_ref(), 60_000)).expect("start");
        runtime().block_on(async {
            let client = $module::Client::connect(cluster.deployment()).await.expect("connect");
            let many = (0..$count).map(|_| {
                let client = client.clone();
                tokio::spawn(async move { client.commit(payload("yes")).await })
            });
            for call in many.collect::<Vec<_>>() {
                assert_eq!(call.await.expect("task"), Ok(true));
            }
            assert_eq!(client.commit(payload("no")).await, Ok(false));
        });
        let at = |role: &str| busiest(protocol.as_ref(), cluster.deployment(), role, $count);
        let counts: BTreeMap<String, f64> =
            protocol.roles.iter().map(|role| (role.to_string(), at(role))).collect();
        stop(cluster);
        counts
    }};
}

#[test]
fn it_answers_and_the_coordinator_carries_less() {
    let ender = commit_many!(two_pc_ender, 400);
    let without = commit_many!(two_pc_scaled, 400);
    println!(
        "messages a transaction, all partitions of a role: {ender:.2?}; without the ender: {without:.2?}"
    );
    // In theory 7, plus the ender's acknowledgement of each batch, against 9.
    assert!(ender["coordinator"] < without["coordinator"], "{ender:?} against {without:?}");
}

#[test]
fn parts_crash_and_nothing_is_lost() {
    let directory = TempDir::new("ender");
    let protocol: Arc<dyn Protocol> = Arc::new(two_pc_ender::protocol());
    let deployment = deployment(protocol.as_ref(), 300).durable_in(&directory);
    let delivered: Arc<Mutex<BTreeMap<Value, BTreeSet<u32>>>> = Arc::default();
    let shared = delivered.clone();
    let observer = move |_| {
        let delivered = shared.clone();
        let observer = move |row: &DurableEvent<'_>| {
            let Value::Tuple(columns) = row.decode().expect("a row") else { panic!("a tuple") };
            delivered
                .lock()
                .expect("lock")
                .entry(columns[1].clone())
                .or_default()
                .insert(row.position.instance);
        };
        Some(Box::new(observer) as Box<dyn Observer>)
    };
    let mut cluster = LocalCluster::start_observed(protocol, deployment, observer).expect("start");
    let node = |cluster: &LocalCluster, name: &str| {
        let deployment = cluster.deployment();
        let found = (0..deployment.layout().nodes()).find(|n| deployment.node_name(NodeIndex(*n)) == name);
        NodeIndex(found.unwrap_or_else(|| panic!("no node {name}")))
    };
    let (mut committed, mut ended) = (BTreeSet::new(), 0);
    runtime().block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        for (round, victim) in
            ["ender.0.1", "coordinator.0.0", "participant.1.0", "announcer.0.1"].iter().enumerate()
        {
            let calls: Vec<_> = (0..40)
                .map(|i| {
                    let (client, text) = (client.clone(), format!("{round}-{i}"));
                    tokio::spawn(async move { (text.clone(), client.commit(payload(&text)).await) })
                })
                .collect();
            tokio::task::yield_now().await;
            tokio::time::sleep(Duration::from_millis(3)).await;
            let victim = node(&cluster, victim);
            cluster.crash(victim);
            cluster.restart(victim).expect("restart");
            for call in calls {
                let (text, outcome) = call.await.expect("task");
                ended += 1;
                if outcome == Ok(true) {
                    committed.insert(Value::Bytes(payload(&text)));
                }
            }
            cluster.wait_ready(Duration::from_secs(20)).expect("ready");
        }
        // The service recovers.
        let mut last = client.commit(payload("last")).await;
        while last != Ok(true) {
            last = client.commit(payload("last")).await;
        }
        committed.insert(Value::Bytes(payload("last")));
        let whole = || {
            let delivered = delivered.lock().expect("lock");
            let all = delivered.values().all(|at| at.len() == PARTICIPANTS as usize);
            all && committed.iter().all(|c| delivered.contains_key(c))
        };
        while !whole() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    println!("{ended} ended, {} answered committed", committed.len());
    stop(cluster);
}

/// The new partitions have lower incarnation numbers than the coordinator.
#[test]
fn streams_flow_after_a_rescale() {
    let directory = TempDir::new("ender-rescaled");
    let protocol: Arc<dyn Protocol> = Arc::new(two_pc_ender::protocol());
    let serve = |deployment| {
        let cluster = LocalCluster::start(protocol.clone(), deployment).expect("start");
        runtime().block_on(async {
            let client = Client::connect(cluster.deployment()).await.expect("connect");
            assert_eq!(client.commit(payload("yes")).await, Ok(true));
        });
        stop(cluster);
    };
    let deployment = deployment(protocol.as_ref(), 60_000).durable_in(&directory);
    serve(deployment.clone());
    anabranch::rescale::rescale(protocol.as_ref(), &deployment, "ender", 3).expect("rescaled");
    serve(deployment.with_partitions("ender", 3));
}
