//! Tests fencing and node removal under speculation, while other nodes depend on the affected node's WAL.

#[allow(dead_code)]
use crate::town;

use anabranch_core::link::directory::Directory;
use anabranch_core::link::points::ALL_RECORDS;
use anabranch_core::node::{NodeIndex, instance_of};
use anabranch_core::value::Value;
use std::time::Duration;
use town::Town;
use town::mock::{ASK, Mock, Relay};

/// Nodes 0 and 1 are fronts with a client each, and node 0 is the coordinator. Both forward the numbers that they store
/// to the back.
const FENCING_COORDINATOR: u32 = 0;
const FRONT: u32 = 1;
const BACK: u32 = 2;

fn town(change: impl FnOnce(&mut Town)) -> Town {
    let mut protocol = Mock::new(Relay::default(), &["front", "back"]);
    protocol.by = Some(0);
    let mut town = Town::new(protocol.shared(), &[2, 1]);
    town.cut_off = Some(Duration::from_secs(1));
    change(&mut town);
    (0..3).for_each(|node| town.speculate(node, 1, Vec::new(), &[]));
    (0..2).for_each(|front| _ = town.client(7 + front));
    serve(&mut town, 100);
    town
}

/// Advances time, and syncs the disks of all nodes that are not paused.
fn serve(town: &mut Town, ms: u64) {
    for _ in 0..ms / 5 {
        town.pass(5);
        let runs = |node: &u32| !town.still.contains(node);
        let run: Vec<u32> = town.hosts.iter().map(|(node, _)| *node).filter(runs).collect();
        run.into_iter().for_each(|node| town.sync(node));
    }
}

/// A front's client asks it to store a number.
fn ask(town: &mut Town, front: u32, number: u64) {
    let route = (0..).find(|&route| instance_of(route, 2) == front).map(u64::from);
    let (now, client) = (town.now, front as usize);
    town.clients[client].submit(ASK, &number.to_le_bytes(), route, number, Duration::from_secs(60), now);
}

/// The numbers that were answered since the last call.
fn answered(town: &mut Town, front: u32) -> Vec<u64> {
    let done = std::mem::take(&mut town.clients[front as usize].done);
    done.into_iter().filter(|done| done.outcome.is_ok()).map(|done| done.token).collect()
}

fn noted(town: &mut Town, node: u32) -> Vec<i128> {
    let number = |row: Value| match row {
        Value::Tuple(columns) => match columns[0] {
            Value::Int(n) => n,
            _ => panic!("a number"),
        },
        _ => panic!("a row"),
    };
    town.host(node).node().rows("state").expect("a table").into_iter().map(number).collect()
}

/// Pauses a front after the back has received a number from it that is not yet durable.
fn silent(change: impl FnOnce(&mut Town)) -> Town {
    let mut town = town(change);
    ask(&mut town, FRONT, 1);
    serve(&mut town, 50);
    assert_eq!(answered(&mut town, FRONT), [1]);
    ask(&mut town, FRONT, 2);
    town.pass(20);
    town.still.push(FRONT);
    ask(&mut town, FENCING_COORDINATOR, 3);
    serve(&mut town, 500);
    assert_eq!((answered(&mut town, FENCING_COORDINATOR), noted(&mut town, BACK)), (vec![], vec![1, 2, 3]));
    town
}

#[test]
fn a_silent_node_is_fenced_and_discards_its_later_records() {
    let mut town = silent(|_| {});
    assert_eq!(town.host(FENCING_COORDINATOR).waits_for().collect::<Vec<_>>(), [FRONT]);
    serve(&mut town, 1500);
    assert_eq!((answered(&mut town, FENCING_COORDINATOR), noted(&mut town, BACK)), (vec![3], vec![1, 3]));
    assert_eq!((town.host(FENCING_COORDINATOR).counted().cut_off, town.host(BACK).counted().undone), (1, 1));

    // The number becomes durable now, but must still be discarded.
    town.sync(FRONT);
    town.still.clear();
    town.pass(300);
    let [(FRONT, why)] = &town.ended[..] else { panic!("{:?}", town.ended) };
    assert!(why.contains("was silent for too long"), "{why}");
    let log = town.left.remove(&FRONT).expect("it had a log");
    let end = log.len() as u64;
    town.speculate(FRONT, 2, log, &[(1, end)]);
    serve(&mut town, 1000);
    assert_eq!(noted(&mut town, FRONT), [1]);
    ask(&mut town, FRONT, 4);
    serve(&mut town, 100);
    assert!(answered(&mut town, FRONT).contains(&4));
    assert!(
        !noted(&mut town, BACK).contains(&2) || noted(&mut town, FRONT).contains(&2),
        "or its client asked again"
    );
}

/// The node still sends heartbeats, but its disk hangs.
#[test]
fn others_go_on_without_a_node_whose_disk_hangs() {
    let mut town = town(|_| {});
    ask(&mut town, FRONT, 1);
    town.pass(20);
    ask(&mut town, FENCING_COORDINATOR, 2);
    let mut others_serve = |ms: u64| {
        for _ in 0..ms / 5 {
            town.pass(5);
            [FENCING_COORDINATOR, BACK].into_iter().for_each(|node| town.sync(node));
        }
        answered(&mut town, FENCING_COORDINATOR)
    };
    assert_eq!(others_serve(500), []);
    assert_eq!(others_serve(1500), [2]);
    assert_eq!(noted(&mut town, BACK), [2]);
    assert!(matches!(town.ended[..], [(FRONT, _)]), "{:?}", town.ended);
}

/// The back has sent the front a message from a state that it later rolled back. The front's new data directory has no
/// record of that.
#[test]
fn a_node_replaced_after_fencing_gets_no_rolled_back_messages() {
    let mut town = town(|_| {});
    town.still.push(BACK);
    ask(&mut town, FRONT, 1);
    town.pass(20);
    town.still = vec![FRONT];
    town.pass(20);
    assert_eq!(noted(&mut town, BACK), [1]);
    serve(&mut town, 2000);
    assert!(noted(&mut town, BACK).is_empty());
    town.kill(FRONT);
    town.still.clear();
    town.speculate(FRONT, 9, Vec::new(), &[(8, ALL_RECORDS)]);
    serve(&mut town, 1000);
    assert!(answered(&mut town, FRONT).is_empty() && town.ended.is_empty(), "{:?}", town.ended);
    assert_eq!(town.host(FRONT).counted().messages_in, 0);
    ask(&mut town, FRONT, 2);
    serve(&mut town, 500);
    assert_eq!((answered(&mut town, FRONT), noted(&mut town, BACK)), (vec![2], vec![2]));
}

/// The coordinator could not fence such an incarnation.
#[test]
fn no_node_depends_on_an_incarnation_unknown_to_the_fencing_coordinator() {
    let mut town = town(|_| {});
    let log = town.kill(FRONT);
    town.apart = vec![(FENCING_COORDINATOR, FRONT), (FRONT, FENCING_COORDINATOR)];
    town.speculate(FRONT, 2, log, &[(1, 0)]);
    serve(&mut town, 1000);
    ask(&mut town, FRONT, 1);
    serve(&mut town, 500);
    ask(&mut town, FENCING_COORDINATOR, 2);
    serve(&mut town, 2000);
    assert_eq!((answered(&mut town, FENCING_COORDINATOR), noted(&mut town, BACK)), (vec![2], vec![2]));
    town.apart.clear();
    serve(&mut town, 15_000);
    assert_eq!(noted(&mut town, BACK), [1, 2]);
}

/// All nodes pause, as on a suspended machine, and the coordinator resumes first.
#[test]
fn the_fencing_coordinator_does_not_take_its_own_pause_for_silence() {
    let mut town = town(|_| {});
    town.still = vec![FENCING_COORDINATOR, FRONT, BACK];
    town.pass(3000);
    town.still.remove(0);
    serve(&mut town, 200);
    town.still.clear();
    serve(&mut town, 2000);
    assert_eq!((town.host(FENCING_COORDINATOR).counted().cut_off, town.ended.len()), (0, 0));
}

/// The decision is in the coordinator's WAL, so it survives a crash of all nodes.
#[test]
fn a_node_that_crashes_while_fenced_also_discards_its_later_records() {
    let mut town = silent(|_| {});
    serve(&mut town, 1500);
    town.sync(FRONT);
    let logs: Vec<_> = (0..3).map(|node| town.kill(node)).collect();
    for (node, log) in (0..).zip(logs) {
        let end = log.len() as u64;
        town.speculate(node, 2, log, &[(1, end)]);
    }
    town.still.clear();
    serve(&mut town, 1000);
    let [(FRONT, why)] = &town.ended[..] else { panic!("{:?}", town.ended) };
    assert!(why.contains("was silent for too long"), "{why}");
}

/// Only the back's WAL records the fencing decision.
#[test]
fn fencing_survives_the_loss_of_the_fencing_coordinators_data_directory() {
    let mut town = silent(|_| {});
    serve(&mut town, 1500);
    town.sync(FRONT);
    town.kill(FENCING_COORDINATOR);
    for node in [BACK, FRONT] {
        let log = town.kill(node);
        let end = log.len() as u64;
        town.speculate(node, 2, log, &[(1, end)]);
    }
    town.still.clear();
    serve(&mut town, 1000);
    assert!(matches!(&town.ended[..], [(FRONT, why)] if why.contains("was silent")), "{:?}", town.ended);
}

/// The old coordinator fenced all nodes while it was partitioned, and announces that to a node that has lost its disk.
#[test]
fn a_replaced_fencing_coordinator_cannot_roll_back_committed_records() {
    let restart = |town: &mut Town, node: u32, incarnation: u64, log: Vec<Vec<u8>>, ends: &[(u64, u64)]| {
        let ends = [ends, &[(incarnation - 1, log.len() as u64)]].concat();
        town.speculate(node, incarnation, log, &ends);
    };
    for (is_down, misleads_coordinator) in [(false, false), (true, false), (true, true)] {
        let mut town = town(|_| {});
        [FRONT, BACK].into_iter().for_each(|node| town.part(FENCING_COORDINATOR, node));
        serve(&mut town, 2000);
        assert_eq!(town.host(FENCING_COORDINATOR).counted().cut_off, 2);
        let old = town.kill(FENCING_COORDINATOR);
        town.apart.clear();
        town.speculate(FENCING_COORDINATOR, 9, Vec::new(), &[(8, ALL_RECORDS)]);
        ask(&mut town, FRONT, 1);
        serve(&mut town, 12_000);
        assert_eq!(answered(&mut town, FRONT), [1]);

        let [new, _] = [FENCING_COORDINATOR, BACK].map(|node| town.kill(node));
        let front = is_down.then(|| town.kill(FRONT));
        town.part(FRONT, FENCING_COORDINATOR);
        restart(&mut town, FENCING_COORDINATOR, 2, old, &[]);
        town.speculate(BACK, 9, Vec::new(), &[(8, ALL_RECORDS)]);
        town.still.push(FRONT);
        serve(&mut town, 300);
        town.still.clear();
        serve(&mut town, 300);
        let front = front.unwrap_or_else(|| {
            assert!(town.host(FRONT).warnings().any(|why| why.starts_with("node.2 ignores")));
            town.kill(FRONT)
        });
        if misleads_coordinator {
            town.kill(FENCING_COORDINATOR);
            town.speculate(FENCING_COORDINATOR, 20, Vec::new(), &[(19, ALL_RECORDS)]);
            serve(&mut town, 3000);
        }
        restart(&mut town, FRONT, 2, front, &[]);
        serve(&mut town, 2000);
        assert!(town.ended.is_empty(), "{:?}", town.ended);

        town.apart.clear();
        if !misleads_coordinator {
            town.kill(FENCING_COORDINATOR);
            restart(&mut town, FENCING_COORDINATOR, 10, new, &[(8, ALL_RECORDS)]);
        }
        serve(&mut town, 12_000);
        ask(&mut town, FRONT, 2);
        serve(&mut town, 1000);
        assert_eq!((answered(&mut town, FRONT), noted(&mut town, FRONT)), (vec![2], vec![1, 2]));
        assert_eq!(town.host(FRONT).warnings().count(), 0);
    }
}

/// After the coordinator crashes, only the silent node knows what was acknowledged. All nodes wait, and report for
/// which node.
#[test]
fn while_both_are_down_others_wait() {
    let mut town = silent(|_| {});
    let log = town.kill(FENCING_COORDINATOR);
    let end = log.len() as u64;
    serve(&mut town, 300);
    ask(&mut town, FENCING_COORDINATOR, 5);
    town.speculate(FENCING_COORDINATOR, 2, log, &[(1, end)]);
    serve(&mut town, 4000);
    assert!(
        answered(&mut town, FENCING_COORDINATOR).is_empty(),
        "it depends on what the front may have promised"
    );
    assert_eq!(town.host(FENCING_COORDINATOR).waits_for().collect::<Vec<_>>(), [FRONT]);
    assert_eq!(noted(&mut town, BACK).len(), 4);
    town.still.clear();
    serve(&mut town, 1000);
    assert!(!answered(&mut town, FENCING_COORDINATOR).is_empty());
    assert!(town.ended.is_empty(), "{:?}", town.ended);
}

/// The coordinator's absence delays only responses.
#[test]
fn without_the_fencing_coordinator_answers_wait_for_it() {
    let mut town = town(|_| {});
    town.still.push(FENCING_COORDINATOR);
    ask(&mut town, FRONT, 1);
    serve(&mut town, 3000);
    assert_eq!((answered(&mut town, FRONT), noted(&mut town, BACK)), (vec![], vec![1]));
    assert!(town.host(FRONT).waits_for().any(|node| node == FENCING_COORDINATOR));
    town.still.clear();
    serve(&mut town, 500);
    assert_eq!(answered(&mut town, FRONT), [1]);
}

/// After a while the front logs that its state is committed. That record does not count as a change.
#[test]
fn a_read_of_committed_state_does_not_wait_for_the_fencing_coordinator() {
    let mut town = town(|_| {});
    // The second record depends on the back.
    for number in [0, 1] {
        ask(&mut town, FRONT, number);
        town.pass(10);
    }
    serve(&mut town, 30);
    town.kill(FENCING_COORDINATOR);
    serve(&mut town, 500);
    let (route, now) = ((0..).find(|&route| instance_of(route, 2) == FRONT).map(u64::from), town.now);
    town.clients[FRONT as usize].submit(ASK, &[], route, 2, Duration::from_secs(60), now);
    serve(&mut town, 50);
    assert_eq!(answered(&mut town, FRONT), [0, 1, 2]);
}

/// Other nodes depend on the leaving node's last write, and one of them is down when it leaves.
#[test]
fn a_leaving_node_announces_where_its_wal_ends() {
    for cut_off in [None, Some(Duration::from_secs(1))] {
        let mut town = town(|town| town.cut_off = cut_off);
        ask(&mut town, FRONT, 1);
        town.pass(20);
        town.sync(BACK);
        let log = town.kill(BACK);
        assert_eq!(log.len(), 1);
        assert!(
            town.host(FENCING_COORDINATOR).change(FRONT, None).is_err(),
            "only it knows where its log ends"
        );
        town.host(FRONT).change(FRONT, None).expect("it may leave");
        serve(&mut town, 500);
        let [(FRONT, why)] = &town.ended[..] else { panic!("{:?}", town.ended) };
        assert!(why.contains("this node was removed"), "{why}");
        let directory: Directory = town.host(FENCING_COORDINATOR).directory().clone();
        assert!(directory.is_absent(FRONT));

        // The back keeps what it received from the removed node, and no node waits.
        town.speculate(BACK, 2, log, &[(1, 1)]);
        serve(&mut town, 1000);
        ask(&mut town, FENCING_COORDINATOR, 2);
        serve(&mut town, 500);
        assert_eq!((answered(&mut town, FENCING_COORDINATOR), noted(&mut town, BACK)), (vec![2], vec![1, 2]));
        assert_eq!(town.host(BACK).dependencies().count(), 0);
    }
}

/// The coordinator's WAL records the fencing, but not the node's return.
#[test]
fn a_restarted_fencing_coordinator_does_not_treat_a_returned_node_as_fenced() {
    let mut town = silent(|_| {});
    serve(&mut town, 1500);
    town.still.clear();
    town.pass(300);
    let log = town.left.remove(&FRONT).expect("it was cut off");
    let end = log.len() as u64;
    town.speculate(FRONT, 2, log, &[(1, end)]);
    serve(&mut town, 1000);
    ask(&mut town, FRONT, 4);
    serve(&mut town, 100);
    assert!(answered(&mut town, FRONT).contains(&4));
    town.kill(FRONT);
    let log = town.kill(FENCING_COORDINATOR);
    let end = log.len() as u64;
    town.speculate(FENCING_COORDINATOR, 2, log, &[(1, end)]);
    serve(&mut town, 2000);
    let now = town.now;
    assert!(!town.host(FENCING_COORDINATOR).peer(NodeIndex(FRONT), now).cut_off);
    assert!(town.host(FENCING_COORDINATOR).change(FRONT, None).is_err(), "its second life is not void");
}

/// Removing a fenced node does not need its cooperation.
#[test]
fn a_fenced_node_can_be_removed() {
    let mut town = silent(|_| {});
    serve(&mut town, 1500);
    town.host(FENCING_COORDINATOR).change(FRONT, None).expect("the arbiter knows where its log ends");
    serve(&mut town, 300);
    assert!(town.host(BACK).directory().is_absent(FRONT));
    assert!(town.host(FRONT).change(FENCING_COORDINATOR, None).is_err(), "the arbiter stays");
}

/// While the back is down, each incarnation of the front crashes before its data directory is accepted. So none
/// announces where the first one ended.
#[test]
fn incarnations_that_never_report_do_not_delay_fencing() {
    let mut town = silent(|town| town.cut_off = Some(Duration::from_secs(3)));
    let mut log = town.kill(FRONT);
    town.still = vec![BACK];
    for incarnation in 2..7 {
        let end = log.len() as u64;
        town.speculate(FRONT, incarnation, log, &[(incarnation - 1, end)]);
        serve(&mut town, 800);
        log = town.left.remove(&FRONT).unwrap_or_else(|| town.kill(FRONT));
    }
    assert!(town.host(FENCING_COORDINATOR).peer(NodeIndex(FRONT), Duration::ZERO).cut_off);
}

/// Under a replaced coordinator, nodes log how far they are acknowledged. The back's disk always lags by 300 ms, so its
/// last such record is never durable.
#[test]
fn a_slow_disk_gets_snapshots_under_a_replaced_fencing_coordinator() {
    let mut town = town(|_| {});
    town.kill(FENCING_COORDINATOR);
    town.speculate(FENCING_COORDINATOR, 9, Vec::new(), &[(8, ALL_RECORDS)]);
    serve(&mut town, 3000);
    let mut written = std::collections::VecDeque::new();
    for number in 0..200 {
        ask(&mut town, FRONT, number);
        town.pass(20);
        [FENCING_COORDINATOR, FRONT].into_iter().for_each(|node| town.sync(node));
        let desk = &mut town.host(BACK).outside;
        written.push_back(desk.log.as_ref().expect("it logs").len() as u64);
        if written.len() > 15 {
            desk.durable = written.pop_front().expect("there are some");
        }
        desk.wants_snapshot = number > 50;
    }
    assert!(town.host(BACK).counted().snapshots > 0, "{:?}", town.ended);
}

#[test]
fn graceful_stops_raise_no_warning() {
    for orderly in [false, true] {
        let (mut town, mut ends) = (town(|_| {}), Vec::new());
        for incarnation in 1..3 {
            if orderly {
                let now = town.now;
                town.host(BACK).stop(now);
                serve(&mut town, 500);
                let now = town.now;
                assert!(town.host(BACK).drained(now));
                town.pass(5);
            }
            let log = town.kill(BACK);
            serve(&mut town, 2000);
            ends.push((incarnation, log.len() as u64));
            town.speculate(BACK, incarnation + 1, log, &ends);
            serve(&mut town, 3000);
        }
        assert_eq!(town.host(FENCING_COORDINATOR).counted().cut_off, 2);
        assert_eq!(town.host(FENCING_COORDINATOR).warnings().count(), usize::from(!orderly));
    }
}

fn at(port: u16) -> Option<std::net::SocketAddr> {
    Some(([10, 0, 0, 7], port).into())
}

/// The front leaves in `incarnation`, and rejoins with its data directory.
fn rejoin(town: &mut Town, incarnation: u64, mut ends: Vec<(u64, u64)>) {
    town.host(FRONT).change(FRONT, None).expect("it may leave");
    serve(town, 500);
    let log = town.left.remove(&FRONT).expect("it has left");
    town.host(FENCING_COORDINATOR).change(FRONT, at(1)).expect("its seat is empty");
    serve(town, 100);
    town.directory = town.host(FENCING_COORDINATOR).directory().clone();
    ends.push((incarnation, log.len() as u64));
    town.speculate(FRONT, incarnation + 1, log, &ends);
    serve(town, 3000);
}

#[test]
fn moving_a_rejoined_node_rolls_nothing_back() {
    let mut town = town(|town| town.cut_off = None);
    rejoin(&mut town, 1, Vec::new());
    ask(&mut town, FRONT, 1);
    serve(&mut town, 500);
    assert_eq!(answered(&mut town, FRONT), [1]);
    town.host(FENCING_COORDINATOR).change(FRONT, at(2)).expect("it is there");
    serve(&mut town, 500);
    assert_eq!((noted(&mut town, BACK), town.host(BACK).counted().undone), (vec![1], 0));
}

/// The coordinator has no report from the incarnation after the one that left.
#[test]
fn a_rejoining_node_is_not_fenced_before_it_reports() {
    let mut town = town(|_| {});
    ask(&mut town, FRONT, 1);
    serve(&mut town, 100);
    assert_eq!(answered(&mut town, FRONT), [1]);
    town.host(FRONT).change(FRONT, None).expect("it may leave");
    serve(&mut town, 2000);
    let log = town.left.remove(&FRONT).expect("it has left");
    town.ended.clear();
    town.host(FENCING_COORDINATOR).change(FRONT, at(1)).expect("its seat is empty");
    serve(&mut town, 300);
    town.directory = town.host(FENCING_COORDINATOR).directory().clone();
    let end = log.len() as u64;
    town.speculate(FRONT, 2, log, &[(1, end)]);
    serve(&mut town, 3000);
    assert!(town.ended.is_empty(), "{:?}", town.ended);
    assert_eq!((noted(&mut town, FRONT), town.host(FENCING_COORDINATOR).counted().cut_off), (vec![1], 0));
}

/// The front's new data directory has no record of the fencing, and the back has not yet heard of it.
#[test]
fn removing_a_replaced_node_preserves_its_fencing() {
    let mut town = silent(|_| {});
    let log = town.kill(BACK);
    serve(&mut town, 1500);
    town.kill(FRONT);
    town.still.clear();
    town.speculate(FRONT, 9, Vec::new(), &[(8, ALL_RECORDS)]);
    serve(&mut town, 3000);
    town.host(FRONT).change(FRONT, None).expect("it may leave");
    serve(&mut town, 500);
    assert!(town.host(FENCING_COORDINATOR).directory().is_absent(FRONT));
    let end = log.len() as u64;
    town.speculate(BACK, 2, log, &[(1, end)]);
    serve(&mut town, 3000);
    assert!(!noted(&mut town, BACK).contains(&2), "it was cut off");
}

#[test]
fn a_node_with_many_incarnations_can_rejoin() {
    let mut town = town(|town| town.cut_off = None);
    let log = town.kill(FRONT);
    let ends = Vec::from_iter((1..=4000).map(|incarnation| (incarnation, log.len() as u64)));
    town.speculate(FRONT, 4001, log, &ends);
    serve(&mut town, 3000);
    rejoin(&mut town, 4001, ends);
    let now = town.now;
    assert!(town.host(FENCING_COORDINATOR).peer(NodeIndex(FRONT), now).connected);
}
