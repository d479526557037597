//! Durable nodes: acknowledged writes survive a crash at any time.

use super::calls::cluster;
use super::mock::*;
use crate::client::{LoadClient, LoadOptions};
use crate::control::Control;
use crate::deploy::Deployment;
use crate::embed::LocalCluster;
use crate::observe::{DurableEvent, Observer};
use crate::{Exit, StartError};
use anabranch_core::node::NodeIndex;
use anabranch_core::value::Value;
use anabranch_test_support::TempDir;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

#[test]
fn acknowledged_writes_survive_crashes() {
    let dir = TempDir::new("answered");
    let protocol = Mock::new(Keeper::default(), &["server"]).shared();
    let mut deployment = Deployment::local(protocol.as_ref(), &[1]).durable_in(dir.path());
    // Make snapshots and WAL truncation happen during the test.
    deployment.limits.snapshot_bytes = 20_000;
    let heard = Arc::new(Mutex::new(BTreeSet::new()));
    let hearer = heard.clone();
    let observer = move |_| {
        let heard = hearer.clone();
        let observer = move |row: &DurableEvent<'_>| {
            assert_eq!(row.name, "told");
            heard.lock().expect("lock").insert(number(row.decode().expect("a row")));
        };
        Some(Box::new(observer) as Box<dyn Observer>)
    };
    let mut cluster = LocalCluster::start_observed(protocol.clone(), deployment, observer).expect("start");
    let mut client = LoadClient::connect(protocol.as_ref(), cluster.deployment(), LoadOptions::default())
        .expect("connect");
    let (mut done, mut next, mut answered) = (Vec::new(), 0u64, BTreeSet::new());
    for incarnation in 1..=5u64 {
        let target = answered.len() + 1_500;
        while answered.len() < target {
            while client.open() < 64 {
                client.submit(ASK, &next.to_le_bytes(), None, next);
                next += 1;
            }
            client.poll(Duration::from_secs(5), &mut done).expect("poll");
            for completion in done.drain(..) {
                if let Ok(reply) = completion.outcome {
                    assert_eq!(reply[..], incarnation.to_le_bytes(), "incarnations are counted");
                    answered.insert(completion.token);
                }
            }
        }
        // Crash with requests in flight.
        cluster.crash(NodeIndex(0));
        while client.open() > 0 {
            client.poll(Duration::from_secs(5), &mut done).expect("poll");
        }
        for completion in done.drain(..) {
            if completion.outcome.is_ok() {
                answered.insert(completion.token);
            }
        }
        cluster.restart(NodeIndex(0)).expect("restart");
        let rows = Control::connect(protocol.as_ref(), cluster.deployment(), NodeIndex(0))
            .and_then(|mut c| c.rows("state"));
        let kept: BTreeSet<u64> = rows.expect("rows").into_iter().map(number).collect();
        let lost: Vec<&u64> = answered.difference(&kept).collect();
        assert!(lost.is_empty(), "answered and lost: {lost:?}");
        let heard = heard.lock().expect("lock");
        let unannounced: Vec<&u64> = answered.difference(&heard).collect();
        assert!(unannounced.is_empty(), "answered, and the application was not told: {unannounced:?}");
        let early: Vec<&u64> = heard.difference(&kept).collect();
        assert!(early.is_empty(), "told, and then lost: {early:?}");
    }
    let stats = Control::connect(protocol.as_ref(), cluster.deployment(), NodeIndex(0))
        .and_then(|mut c| c.stats())
        .expect("stats");
    assert_eq!(stats.incarnation, 6);
    drop(client);
    for exit in cluster.stop() {
        assert!(matches!(exit, Exit::Stopped), "{exit}");
    }
}

fn number(row: Value) -> u64 {
    match row {
        Value::Tuple(columns) => match columns[0] {
            Value::Int(n) => n as u64,
            _ => panic!("a number"),
        },
        _ => panic!("a row"),
    }
}

/// All machines restart after a power failure, and one has not mounted the volume with its `data_dir`.
#[test]
fn an_empty_data_directory_is_noticed_though_all_were_restarted() {
    let dir = TempDir::new("unmounted");
    let protocol = Mock::new(Keeper::default(), &["server"]).shared();
    let deployment = Deployment::local(protocol.as_ref(), &[2]).durable_in(dir.path());
    let mut cluster = LocalCluster::start(protocol, deployment).expect("start");
    while !dir.join("server.0/met").exists() {
        std::thread::sleep(Duration::from_millis(10));
    }
    let nodes = [NodeIndex(0), NodeIndex(1)];
    nodes.into_iter().for_each(|node| _ = cluster.crash(node));
    std::fs::remove_dir_all(dir.join("server.1")).expect("removed");
    std::fs::remove_file(dir.join("nodes")).expect("removed");
    nodes.into_iter().for_each(|node| cluster.restart(node).expect("nothing on its machine tells"));
    let began = std::time::Instant::now();
    while !cluster.ended(NodeIndex(1)) {
        assert!(began.elapsed() < Duration::from_secs(20), "it serves");
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(matches!(cluster.crash(NodeIndex(1)), Some(Exit::Superseded { .. })));
    // A node also refuses to start if its file `met` is damaged.
    cluster.crash(NodeIndex(0));
    std::fs::write(dir.join("server.0/met"), "").expect("written");
    let error = cluster.restart(NodeIndex(0)).expect_err("it is refused");
    assert!(error.to_string().contains("met is damaged"), "{error}");
}

#[test]
fn another_deployments_data_directory_is_refused() {
    let dir = TempDir::new("foreign");
    let protocol = Mock::new(Keeper::default(), &["server"]).shared();
    let deployment = Deployment::local(protocol.as_ref(), &[1]).durable_in(dir.path());
    LocalCluster::start(protocol.clone(), deployment.clone()).expect("start").stop();
    match LocalCluster::start(protocol, Deployment { name: "other".into(), ..deployment }) {
        Err(StartError::Store { node, .. }) => assert_eq!(node, "server.0"),
        other => panic!("{:?}", other.err()),
    }
}

#[test]
fn without_durability_nothing_is_written() {
    let protocol = Mock::new(Keeper::default(), &["server"]).shared();
    let cluster = cluster(&protocol, &[1]);
    assert!(!cluster.deployment().data_dir.join("server.0").exists());
}
