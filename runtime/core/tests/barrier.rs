//! The restart barrier of nodes that share fate.

use crate::cluster::TestCluster;
use crate::cluster::mock::{Echo, Mock};
use anabranch_core::host::client::CallError;
use anabranch_core::node::NodeIndex;

fn group() -> TestCluster {
    TestCluster::new(Mock { fate: true, ..Mock::new(Echo, &["a", "b", "c"]) }.shared(), &[1, 1, 1])
}

fn serving_group() -> TestCluster {
    let mut cluster = group();
    (0..3).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    cluster.pass(100);
    assert!((0..3).all(|node| cluster.host(node).is_ready()));
    cluster
}

fn ticks(cluster: &mut TestCluster, node: u32) -> u64 {
    cluster.host(node).counted().ticks
}

/// Advances time, and resets the nodes that ask for it. Returns those nodes.
fn pass_with_resets(cluster: &mut TestCluster, ms: u64) -> Vec<u32> {
    let mut reset = Vec::new();
    for _ in 0..ms {
        cluster.turn();
        for (node, why) in std::mem::take(&mut cluster.ended) {
            assert!(why.contains("shares fate"), "{why}");
            let now = cluster.now.as_millis() as u64;
            cluster.start(node, now, 1000 * now + u64::from(node));
            reset.push(node);
        }
    }
    reset.sort_unstable();
    reset
}

#[test]
fn a_waiting_node_runs_no_tick_and_never_resets() {
    let mut cluster = group();
    cluster.start(0, 1, 100);
    let client = cluster.client(7);
    for incarnation in 1..4 {
        cluster.start(1, incarnation, 200 + incarnation);
        cluster.pass(200);
        assert_eq!(cluster.host(0).awaited_members(), [NodeIndex(2)]);
        cluster.kill(1);
    }
    let (done, _) = cluster.ask(client, b"early", 61_000).expect("it times out");
    assert!(
        matches!(&done.outcome, Err(CallError::NotSent(why)) if why.contains("share its fate")),
        "{done:?}"
    );
    assert!(ticks(&mut cluster, 0) == 0 && !cluster.host(0).is_ready());
    cluster.start(1, 4, 204);
    cluster.start(2, 1, 300);
    assert!(cluster.ask(client, b"late", 1000).expect("an answer").0.outcome.is_ok());
    assert_eq!(cluster.ended, []);
}

#[test]
fn each_survivor_resets_once() {
    for restarted in 0..3 {
        let mut cluster = serving_group();
        cluster.kill(restarted);
        assert_eq!(pass_with_resets(&mut cluster, 100), [], "survivors serve while a member is away");
        cluster.start(restarted, 2, 200);
        assert_eq!(
            pass_with_resets(&mut cluster, 8000),
            Vec::from_iter((0..3).filter(|node| *node != restarted))
        );
        assert!((0..3).all(|node| cluster.host(node).is_ready() && ticks(&mut cluster, node) > 0));
    }
}

#[test]
fn nobody_serves_beside_a_paused_member_of_the_old_group() {
    let mut cluster = serving_group();
    cluster.still.push(2);
    cluster.kill(0);
    cluster.start(0, 2, 200);
    assert_eq!(pass_with_resets(&mut cluster, 20_000), [1]);
    assert_eq!([ticks(&mut cluster, 0), ticks(&mut cluster, 1)], [0, 0]);
    cluster.still.clear();
    assert_eq!(pass_with_resets(&mut cluster, 8000), [2]);
    assert!((0..3).all(|node| cluster.host(node).is_ready()));
}

#[test]
fn meeting_all_members_is_not_enough_until_they_have_met_each_other() {
    let mut cluster = group();
    cluster.part(1, 2);
    (0..3).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    cluster.pass(2000);
    assert_eq!(
        (ticks(&mut cluster, 0), cluster.host(0).awaited_members()),
        (0, vec![NodeIndex(1), NodeIndex(2)])
    );
    cluster.apart.clear();
    cluster.pass(8000);
    assert!((0..3).all(|node| cluster.host(node).is_ready()));
}

#[test]
fn a_refused_handshake_resets_nobody() {
    for restarted in 0..3 {
        let mut cluster = serving_group();
        cluster.kill(restarted);
        cluster.durability = 1;
        cluster.start(restarted, 2, 200);
        assert_eq!(pass_with_resets(&mut cluster, 3000), []);
        assert_eq!(ticks(&mut cluster, restarted), 0);
    }
}
