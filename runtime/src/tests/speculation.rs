//! Speculative durability over TCP: a surviving node rolls back when a peer has lost writes that it depends on.

use super::mock::*;
use crate::client::{CallError, Client, LoadClient, LoadOptions};
use crate::control::Control;
use crate::deploy::{Deployment, Durability};
use crate::embed::LocalCluster;
use crate::wal::simulated;
use anabranch_core::data::Bytes;
use anabranch_core::disk::Crash;
use anabranch_core::node::{NodeIndex, NodePosition};
use anabranch_core::value::Value;
use anabranch_test_support::TempDir;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The disk of `front` fails repeatedly under load, and keeps an arbitrary part of the unsynced writes.
#[test]
fn survivors_roll_back_and_keep_acknowledged_writes() {
    const FRONT: NodeIndex = NodeIndex(0);
    const BACK: NodeIndex = NodeIndex(1);
    let dir = TempDir::new("speculation");
    let protocol = Mock::new(Relay::default(), &["front", "back"]).shared();
    let mut deployment = Deployment::local(protocol.as_ref(), &[1, 1]).durable_in(dir.path());
    deployment.durability = Durability::Speculative;
    deployment.limits.snapshot_bytes = 20_000;
    let disk = simulated::mount(&deployment.node_dir(NodePosition { role: 0, instance: 0, partition: 0 }));
    let mut cluster = LocalCluster::start(protocol.clone(), deployment).expect("start");
    let mut client = LoadClient::connect(protocol.as_ref(), cluster.deployment(), LoadOptions::default())
        .expect("connect");
    let control = |cluster: &LocalCluster, node| {
        Control::connect(protocol.as_ref(), cluster.deployment(), node).expect("it runs")
    };
    let numbers = |cluster: &LocalCluster, node| -> BTreeSet<Value> {
        control(cluster, node).rows("state").expect("rows").into_iter().collect()
    };
    let (mut done, mut next, mut answered) = (Vec::new(), 0u64, BTreeSet::new());
    for incarnation in 0..10 {
        let target = answered.len() + 300;
        let mut failing = false;
        while !cluster.ended(FRONT) {
            while client.open() < 64 {
                client.submit(ASK, &next.to_le_bytes(), None, next);
                next += 1;
            }
            client.poll(Duration::from_millis(2), &mut done).expect("poll");
            let succeeded = done.drain(..).filter(|completion| completion.outcome.is_ok());
            answered.extend(succeeded.map(|completion| completion.token));
            if answered.len() >= target && !failing {
                disk.crash_after(incarnation % 4);
                failing = true;
            }
        }
        cluster.crash(FRONT);
        disk.restart(Crash::Power(incarnation));
        cluster.restart(FRONT).expect("restart");
        while client.open() > 0 {
            client.poll(Duration::from_secs(5), &mut done).expect("poll");
        }
        let succeeded = done.drain(..).filter(|completion| completion.outcome.is_ok());
        answered.extend(succeeded.map(|completion| completion.token));

        // `back` rolls back the writes that `front` has lost, as soon as it learns of the loss.
        let since = Instant::now();
        while !numbers(&cluster, BACK).is_subset(&numbers(&cluster, FRONT)) {
            assert!(since.elapsed() < Duration::from_secs(10), "the back knows what the front has lost");
        }
        let kept = numbers(&cluster, BACK);
        let gone = |n: &&u64| !kept.contains(&Value::tuple([Value::Int((**n).into())]));
        assert_eq!(answered.iter().find(gone), None, "answered, and lost");
    }
    let stats = control(&cluster, BACK).stats().expect("stats");
    assert_eq!(stats.incarnation, 1);
    assert!(stats.counters.undone > 0, "the back never had to go back: nothing was tried");
    drop(client);
    cluster.stop();
}

/// A client sends several requests in sequence, and waits once.
#[test]
fn a_barrier_covers_all_that_was_answered() {
    let dir = TempDir::new("barrier");
    let protocol = Mock::new(Relay::default(), &["front", "back"]).shared();
    let mut deployment = Deployment::local(protocol.as_ref(), &[1, 1]).durable_in(dir.path());
    deployment.durability = Durability::Speculative;
    let cluster = LocalCluster::start(protocol.clone(), deployment).expect("start");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let client = Client::connect(protocol.as_ref(), cluster.deployment()).await.expect("connect");
        let thread = client.speculate().await.expect("a thread");
        let asked = thread.run(async |client| {
            for n in 0..20u64 {
                client.call_raw(ASK, Bytes::copy_from_slice(&n.to_le_bytes()), None).await?;
            }
            Ok::<(), CallError<Bytes>>(())
        });
        assert_eq!(asked.await.barrier().await, Ok(Ok(())));

        // A nested session must be the same one, or it would lack the outer dependencies. A retained client must stop
        // working, or its responses would bypass the barrier.
        let kept = thread.run(async |client| {
            let inner = client.speculate().await.expect("a thread");
            let session = inner.run(async |client| client.session()).await.barrier().await;
            assert_eq!(session, Ok(client.session()));
            client
        });
        let kept = kept.await.barrier().await.expect("certain");
        let asked = kept.call_raw(ASK, Bytes::copy_from_slice(&20u64.to_le_bytes()), None).await;
        assert!(matches!(asked, Err(CallError::NotSent(_))), "{asked:?}");
    });
    cluster.stop();
}

/// Roles that vote stay under group commit.
#[test]
fn roles_speculate_unless_a_majority_is_asked() {
    let path = std::path::Path::new("two.toml");
    let protocol = Mock::new(Echo, &["front", "back"]);
    let nodes = |durability: &str, back: &str| {
        let text = format!(
            "protocol = \"mock\"\ndurability = \"{durability}\"\n[roles.front]\ninstances = 1\n[roles.back]\ninstances = 2\n{back}"
        );
        Deployment::parse(path, &text, &protocol)
            .map(|deployment| deployment.speculates(&protocol))
            .map_err(|errors| errors.to_string())
    };
    assert_eq!(nodes("speculative", ""), Ok(vec![true; 3]));
    assert_eq!(nodes("speculative", "durability = \"group-commit\""), Ok(vec![true, false, false]));
    assert_eq!(nodes("group-commit", ""), Ok(vec![false; 3]));
    let problem =
        nodes("group-commit", "durability = \"speculative\"").expect_err("it contradicts the deployment");
    assert!(problem.to_string().contains(":5:8: `back` has a durability of its own"), "{problem}");
}

/// The fencing coordinator's decision must not discard writes that were acknowledged while it was not in use.
#[test]
fn a_fencing_coordinator_is_left_only_when_nothing_is_to_be_decided() {
    const BACK: NodeIndex = NodeIndex(1);
    let protocol = Mock::new(Relay::default(), &["front", "back"]).shared();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    let dir = TempDir::new("arbiter");
    let plain = Deployment::local(protocol.as_ref(), &[1, 1]).durable_in(dir.path());
    let mut cutting = Deployment { durability: Durability::Speculative, ..plain.clone() };
    cutting.syncs.cut_off = Some(Duration::from_millis(500));
    let start = |deployment: &Deployment| LocalCluster::start(protocol.clone(), deployment.clone());
    let control = |cluster: &LocalCluster, node| {
        Control::connect(protocol.as_ref(), cluster.deployment(), node).expect("it runs")
    };
    let note = |cluster: &LocalCluster, n: u64| {
        runtime.block_on(async {
            let client = Client::connect(protocol.as_ref(), cluster.deployment()).await.expect("connect");
            client.call_raw(ASK, Bytes::copy_from_slice(&n.to_le_bytes()), None).await.expect("an answer");
        });
    };

    let mut cluster = start(&cutting).expect("start");
    note(&cluster, 1);
    cluster.crash(BACK);
    cluster.stop();
    let refused = start(&plain).err().expect("the back may have been cut off");
    assert!(refused.to_string().contains("front.0, the fencing coordinator"), "{refused}");

    // `back` stops gracefully, and is then fenced.
    let mut cluster = start(&cutting).expect("start");
    note(&cluster, 2);
    cluster.stop_node(BACK);
    let began = Instant::now();
    while control(&cluster, NodeIndex(0)).stats().expect("stats").counters.cut_off == 0 {
        assert!(began.elapsed() < Duration::from_secs(30), "it is never cut off");
        std::thread::sleep(Duration::from_millis(20));
    }
    cluster.stop();
    for (n, deployment) in [(3, &plain), (4, &cutting)] {
        let cluster = start(deployment).expect("start");
        note(&cluster, n);
        assert_eq!(control(&cluster, BACK).rows("state").expect("rows").len() as u64, n);
        cluster.stop();
    }
}
