//! Scaled MultiPaxos over TCP. Partitioned proxy leaders and acceptors lose no command, also when a leader or an
//! acceptor restarts with all its parts.

use crate::counter;

use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch_multi_paxos::kv::{Command, Outcome};
use anabranch_multi_paxos::multi_paxos_scaled::multi_paxos_scaled::{self, Client};
use counter::{check_counter, directory, get, increments, number, runtime, stop, submit};
use std::sync::Arc;
use std::time::Duration;

const PROPOSERS: u32 = 2;
const PARTITIONS: u32 = 2;

fn protocol() -> Arc<dyn Protocol> {
    Arc::new(multi_paxos_scaled::protocol())
}

fn deployment(protocol: &dyn Protocol) -> Deployment {
    let sizes: Vec<u32> = protocol
        .roles
        .iter()
        .map(|role| if ["proposer", "proxy"].contains(role) { PROPOSERS } else { 3 })
        .collect();
    Deployment::local(protocol, &sizes)
        .with_partitions("acceptor", PARTITIONS)
        .with_partitions("proxy", PARTITIONS)
}

/// A node by its name: `proposer.0`, `acceptor.0.1`.
fn node(deployment: &Deployment, name: &str) -> NodeIndex {
    let all = 0..deployment.layout().nodes();
    let names: Vec<String> = all.clone().map(|n| deployment.node_name(NodeIndex(n))).collect();
    let at = names.iter().position(|n| n == name);
    NodeIndex(at.unwrap_or_else(|| panic!("`{name}` is none of {names:?}")) as u32)
}

#[test]
fn compare_and_set_loses_no_increment() {
    let protocol = protocol();
    let deployment = deployment(protocol.as_ref());
    let cluster = LocalCluster::start(protocol, deployment).expect("start");
    runtime().block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        increments(&client, "n", 8, 10).await;
        check_counter(&client, 80).await;
        // Use slots on all partitions: each command must see the previous write, whichever partition it went through.
        for n in 0..20u64 {
            let before = n.checked_sub(1).map(number);
            assert_eq!(submit(&client, Command::Put("m".into(), number(n))).await, Outcome::Value(before));
            assert_eq!(get(&client, "m").await, Some(n));
        }
    });
    stop(cluster);
}

#[test]
fn leaders_and_acceptors_die_with_all_their_parts() {
    let directory = directory("scaled");
    let protocol = protocol();
    let deployment = deployment(protocol.as_ref()).durable_in(&directory);
    let mut cluster = LocalCluster::start(protocol, deployment).expect("start");
    runtime().block_on(async {
        let client = Client::connect(cluster.deployment()).await.expect("connect");
        increments(&client, "n", 2, 5).await;
        // Crash a proxy of the first proposer, then the second proposer itself, each with an acceptor's partition or
        // sequencer. The new leader's phase 1 needs a step of every remaining sequencer, and its sealed counts.
        for (leader, voter) in [("proxy.0.1", "acceptor.0.0"), ("proposer.1", "arbiter.1")] {
            let [leader, voter] = [leader, voter].map(|name| node(cluster.deployment(), name));
            cluster.crash(leader);
            cluster.crash(voter);
            cluster.restart(leader).expect("restart");
            increments(&client, "n", 2, 5).await;
            cluster.restart(voter).expect("restart");
        }
        increments(&client, "n", 2, 5).await;
        check_counter(&client, 40).await;
    });
    stop(cluster);
    let _ = std::fs::remove_dir_all(&directory);
}

/// Only the sequencer learns of a lost disk. If it was not replaced, its partitions would vote despite their lost
/// votes.
#[test]
fn a_part_that_was_not_replaced_refuses_those_that_were() {
    let (directory, protocol) = (directory("apart"), protocol());
    let mut cluster =
        LocalCluster::start(protocol.clone(), deployment(protocol.as_ref()).durable_in(&directory))
            .expect("start");
    let deployment = cluster.deployment().clone();
    let parts = ["arbiter.0", "acceptor.0.0", "acceptor.0.1"].map(|name| node(&deployment, name));
    let position = deployment.layout().position(parts[0]).expect("a node");
    let (own, elsewhere) = (deployment.node_dir(position), directory.join("elsewhere"));
    let replace =
        || anabranch::replace::replace(protocol.as_ref(), &deployment, position).expect("none runs");

    parts.iter().for_each(|part| drop(cluster.stop_node(*part)));
    std::fs::rename(&own, &elsewhere).unwrap();
    replace();
    std::fs::remove_dir_all(&own).and_then(|()| std::fs::rename(&elsewhere, &own)).unwrap();
    cluster.restart(parts[0]).expect("restart");
    assert!(cluster.wait_ready(Duration::from_secs(2)).is_err(), "they never meet");

    parts.iter().for_each(|part| drop(cluster.stop_node(*part)));
    replace();
    cluster.restart(parts[0]).expect("restart");
    cluster.wait_ready(Duration::from_secs(60)).expect("now they do");
    stop(cluster);
    std::fs::remove_dir_all(directory).unwrap();
}
