//! The restart barrier of nodes that share fate.

use crate::town::Town;
use crate::town::mock::{Echo, Mock};
use anabranch_core::host::client::CallError;
use anabranch_core::node::NodeIndex;

fn group() -> Town {
    Town::new(Mock { fate: true, ..Mock::new(Echo, &["a", "b", "c"]) }.shared(), &[1, 1, 1])
}

fn serving_group() -> Town {
    let mut town = group();
    (0..3).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
    town.pass(100);
    assert!((0..3).all(|node| town.host(node).is_ready()));
    town
}

fn ticks(town: &mut Town, node: u32) -> u64 {
    town.host(node).counted().ticks
}

/// Advances time, and resets the nodes that ask for it. Returns those nodes.
fn pass_with_resets(town: &mut Town, ms: u64) -> Vec<u32> {
    let mut reset = Vec::new();
    for _ in 0..ms {
        town.turn();
        for (node, why) in std::mem::take(&mut town.ended) {
            assert!(why.contains("shares fate"), "{why}");
            let now = town.now.as_millis() as u64;
            town.start(node, now, 1000 * now + u64::from(node));
            reset.push(node);
        }
    }
    reset.sort_unstable();
    reset
}

#[test]
fn a_waiting_node_runs_no_tick_and_never_resets() {
    let mut town = group();
    town.start(0, 1, 100);
    let client = town.client(7);
    for incarnation in 1..4 {
        town.start(1, incarnation, 200 + incarnation);
        town.pass(200);
        assert_eq!(town.host(0).awaited_members(), [NodeIndex(2)]);
        town.kill(1);
    }
    let (done, _) = town.ask(client, b"early", 61_000).expect("it times out");
    assert!(
        matches!(&done.outcome, Err(CallError::NotSent(why)) if why.contains("share its fate")),
        "{done:?}"
    );
    assert!(ticks(&mut town, 0) == 0 && !town.host(0).is_ready());
    town.start(1, 4, 204);
    town.start(2, 1, 300);
    assert!(town.ask(client, b"late", 1000).expect("an answer").0.outcome.is_ok());
    assert_eq!(town.ended, []);
}

#[test]
fn each_survivor_resets_once() {
    for restarted in 0..3 {
        let mut town = serving_group();
        town.kill(restarted);
        assert_eq!(pass_with_resets(&mut town, 100), [], "survivors serve while a member is away");
        town.start(restarted, 2, 200);
        assert_eq!(
            pass_with_resets(&mut town, 8000),
            Vec::from_iter((0..3).filter(|node| *node != restarted))
        );
        assert!((0..3).all(|node| town.host(node).is_ready() && ticks(&mut town, node) > 0));
    }
}

#[test]
fn nobody_serves_beside_a_paused_member_of_the_old_group() {
    let mut town = serving_group();
    town.still.push(2);
    town.kill(0);
    town.start(0, 2, 200);
    assert_eq!(pass_with_resets(&mut town, 20_000), [1]);
    assert_eq!([ticks(&mut town, 0), ticks(&mut town, 1)], [0, 0]);
    town.still.clear();
    assert_eq!(pass_with_resets(&mut town, 8000), [2]);
    assert!((0..3).all(|node| town.host(node).is_ready()));
}

#[test]
fn meeting_all_members_is_not_enough_until_they_have_met_each_other() {
    let mut town = group();
    town.part(1, 2);
    (0..3).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
    town.pass(2000);
    assert_eq!((ticks(&mut town, 0), town.host(0).awaited_members()), (0, vec![NodeIndex(1), NodeIndex(2)]));
    town.apart.clear();
    town.pass(8000);
    assert!((0..3).all(|node| town.host(node).is_ready()));
}

#[test]
fn a_refused_handshake_resets_nobody() {
    for restarted in 0..3 {
        let mut town = serving_group();
        town.kill(restarted);
        town.durability = 1;
        town.start(restarted, 2, 200);
        assert_eq!(pass_with_resets(&mut town, 3000), []);
        assert_eq!(ticks(&mut town, restarted), 0);
    }
}
