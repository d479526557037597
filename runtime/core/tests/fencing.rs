//! Tests fencing and node removal under speculation, while other nodes depend on the affected node's WAL.

#[allow(dead_code)]
use crate::cluster;

use anabranch_core::link::directory::Directory;
use anabranch_core::link::points::ALL_RECORDS;
use anabranch_core::node::{NodeIndex, instance_of};
use anabranch_core::value::Value;
use cluster::TestCluster;
use cluster::mock::{ASK, Mock, Relay};
use std::time::Duration;

/// Nodes 0 and 1 are fronts with a client each, and node 0 is the coordinator. Both forward the numbers that they store
/// to the back.
const FENCING_COORDINATOR: u32 = 0;
const FRONT: u32 = 1;
const BACK: u32 = 2;

fn cluster(change: impl FnOnce(&mut TestCluster)) -> TestCluster {
    let mut protocol = Mock::new(Relay::default(), &["front", "back"]);
    protocol.by = Some(0);
    let mut cluster = TestCluster::new(protocol.shared(), &[2, 1]);
    cluster.cut_off = Some(Duration::from_secs(1));
    change(&mut cluster);
    (0..3).for_each(|node| cluster.speculate(node, 1, Vec::new(), &[]));
    (0..2).for_each(|front| _ = cluster.client(7 + front));
    serve(&mut cluster, 100);
    cluster
}

/// Advances time, and syncs the disks of all nodes that are not paused.
fn serve(cluster: &mut TestCluster, ms: u64) {
    for _ in 0..ms / 5 {
        cluster.pass(5);
        let runs = |node: &u32| !cluster.still.contains(node);
        let run: Vec<u32> = cluster.hosts.iter().map(|(node, _)| *node).filter(runs).collect();
        run.into_iter().for_each(|node| cluster.sync(node));
    }
}

/// A front's client asks it to store a number.
fn ask(cluster: &mut TestCluster, front: u32, number: u64) {
    let route = (0..).find(|&route| instance_of(route, 2) == front).map(u64::from);
    let (now, client) = (cluster.now, front as usize);
    cluster.clients[client].submit(ASK, &number.to_le_bytes(), route, number, Duration::from_secs(60), now);
}

/// The numbers that were answered since the last call.
fn answered(cluster: &mut TestCluster, front: u32) -> Vec<u64> {
    let done = std::mem::take(&mut cluster.clients[front as usize].done);
    done.into_iter().filter(|done| done.outcome.is_ok()).map(|done| done.token).collect()
}

fn noted(cluster: &mut TestCluster, node: u32) -> Vec<i128> {
    let number = |row: Value| match row {
        Value::Tuple(columns) => match columns[0] {
            Value::Int(n) => n,
            _ => panic!("a number"),
        },
        _ => panic!("a row"),
    };
    cluster.host(node).node().rows("state").expect("a table").into_iter().map(number).collect()
}

/// Pauses a front after the back has received a number from it that is not yet durable.
fn silent(change: impl FnOnce(&mut TestCluster)) -> TestCluster {
    let mut cluster = cluster(change);
    ask(&mut cluster, FRONT, 1);
    serve(&mut cluster, 50);
    assert_eq!(answered(&mut cluster, FRONT), [1]);
    ask(&mut cluster, FRONT, 2);
    cluster.pass(20);
    cluster.still.push(FRONT);
    ask(&mut cluster, FENCING_COORDINATOR, 3);
    serve(&mut cluster, 500);
    assert_eq!(
        (answered(&mut cluster, FENCING_COORDINATOR), noted(&mut cluster, BACK)),
        (vec![], vec![1, 2, 3])
    );
    cluster
}

#[test]
fn a_silent_node_is_fenced_and_discards_its_later_records() {
    let mut cluster = silent(|_| {});
    assert_eq!(cluster.host(FENCING_COORDINATOR).waits_for().collect::<Vec<_>>(), [FRONT]);
    serve(&mut cluster, 1500);
    assert_eq!(
        (answered(&mut cluster, FENCING_COORDINATOR), noted(&mut cluster, BACK)),
        (vec![3], vec![1, 3])
    );
    assert_eq!(
        (cluster.host(FENCING_COORDINATOR).counted().cut_off, cluster.host(BACK).counted().undone),
        (1, 1)
    );

    // The number becomes durable now, but must still be discarded.
    cluster.sync(FRONT);
    cluster.still.clear();
    cluster.pass(300);
    let [(FRONT, why)] = &cluster.ended[..] else { panic!("{:?}", cluster.ended) };
    assert!(why.contains("was silent for too long"), "{why}");
    let log = cluster.left.remove(&FRONT).expect("it had a log");
    let end = log.len() as u64;
    cluster.speculate(FRONT, 2, log, &[(1, end)]);
    serve(&mut cluster, 1000);
    assert_eq!(noted(&mut cluster, FRONT), [1]);
    ask(&mut cluster, FRONT, 4);
    serve(&mut cluster, 100);
    assert!(answered(&mut cluster, FRONT).contains(&4));
    assert!(
        !noted(&mut cluster, BACK).contains(&2) || noted(&mut cluster, FRONT).contains(&2),
        "or its client asked again"
    );
}

/// The node still sends heartbeats, but its disk hangs.
#[test]
fn others_go_on_without_a_node_whose_disk_hangs() {
    let mut cluster = cluster(|_| {});
    ask(&mut cluster, FRONT, 1);
    cluster.pass(20);
    ask(&mut cluster, FENCING_COORDINATOR, 2);
    let mut others_serve = |ms: u64| {
        for _ in 0..ms / 5 {
            cluster.pass(5);
            [FENCING_COORDINATOR, BACK].into_iter().for_each(|node| cluster.sync(node));
        }
        answered(&mut cluster, FENCING_COORDINATOR)
    };
    assert_eq!(others_serve(500), []);
    assert_eq!(others_serve(1500), [2]);
    assert_eq!(noted(&mut cluster, BACK), [2]);
    assert!(matches!(cluster.ended[..], [(FRONT, _)]), "{:?}", cluster.ended);
}

/// The back has sent the front a message from a state that it later rolled back. The front's new data directory has no
/// record of that.
#[test]
fn a_node_replaced_after_fencing_gets_no_rolled_back_messages() {
    let mut cluster = cluster(|_| {});
    cluster.still.push(BACK);
    ask(&mut cluster, FRONT, 1);
    cluster.pass(20);
    cluster.still = vec![FRONT];
    cluster.pass(20);
    assert_eq!(noted(&mut cluster, BACK), [1]);
    serve(&mut cluster, 2000);
    assert!(noted(&mut cluster, BACK).is_empty());
    cluster.kill(FRONT);
    cluster.still.clear();
    cluster.speculate(FRONT, 9, Vec::new(), &[(8, ALL_RECORDS)]);
    serve(&mut cluster, 1000);
    assert!(answered(&mut cluster, FRONT).is_empty() && cluster.ended.is_empty(), "{:?}", cluster.ended);
    assert_eq!(cluster.host(FRONT).counted().messages_in, 0);
    ask(&mut cluster, FRONT, 2);
    serve(&mut cluster, 500);
    assert_eq!((answered(&mut cluster, FRONT), noted(&mut cluster, BACK)), (vec![2], vec![2]));
}

/// The coordinator could not fence such an incarnation.
#[test]
fn no_node_depends_on_an_incarnation_unknown_to_the_fencing_coordinator() {
    let mut cluster = cluster(|_| {});
    let log = cluster.kill(FRONT);
    cluster.apart = vec![(FENCING_COORDINATOR, FRONT), (FRONT, FENCING_COORDINATOR)];
    cluster.speculate(FRONT, 2, log, &[(1, 0)]);
    serve(&mut cluster, 1000);
    ask(&mut cluster, FRONT, 1);
    serve(&mut cluster, 500);
    ask(&mut cluster, FENCING_COORDINATOR, 2);
    serve(&mut cluster, 2000);
    assert_eq!((answered(&mut cluster, FENCING_COORDINATOR), noted(&mut cluster, BACK)), (vec![2], vec![2]));
    cluster.apart.clear();
    serve(&mut cluster, 15_000);
    assert_eq!(noted(&mut cluster, BACK), [1, 2]);
}

/// All nodes pause, as on a suspended machine, and the coordinator resumes first.
#[test]
fn the_fencing_coordinator_does_not_take_its_own_pause_for_silence() {
    let mut cluster = cluster(|_| {});
    cluster.still = vec![FENCING_COORDINATOR, FRONT, BACK];
    cluster.pass(3000);
    cluster.still.remove(0);
    serve(&mut cluster, 200);
    cluster.still.clear();
    serve(&mut cluster, 2000);
    assert_eq!((cluster.host(FENCING_COORDINATOR).counted().cut_off, cluster.ended.len()), (0, 0));
}

/// The decision is in the coordinator's WAL, so it survives a crash of all nodes.
#[test]
fn a_node_that_crashes_while_fenced_also_discards_its_later_records() {
    let mut cluster = silent(|_| {});
    serve(&mut cluster, 1500);
    cluster.sync(FRONT);
    let logs: Vec<_> = (0..3).map(|node| cluster.kill(node)).collect();
    for (node, log) in (0..).zip(logs) {
        let end = log.len() as u64;
        cluster.speculate(node, 2, log, &[(1, end)]);
    }
    cluster.still.clear();
    serve(&mut cluster, 1000);
    let [(FRONT, why)] = &cluster.ended[..] else { panic!("{:?}", cluster.ended) };
    assert!(why.contains("was silent for too long"), "{why}");
}

/// Only the back's WAL records the fencing decision.
#[test]
fn fencing_survives_the_loss_of_the_fencing_coordinators_data_directory() {
    let mut cluster = silent(|_| {});
    serve(&mut cluster, 1500);
    cluster.sync(FRONT);
    cluster.kill(FENCING_COORDINATOR);
    for node in [BACK, FRONT] {
        let log = cluster.kill(node);
        let end = log.len() as u64;
        cluster.speculate(node, 2, log, &[(1, end)]);
    }
    cluster.still.clear();
    serve(&mut cluster, 1000);
    assert!(
        matches!(&cluster.ended[..], [(FRONT, why)] if why.contains("was silent")),
        "{:?}",
        cluster.ended
    );
}

/// The old coordinator fenced all nodes while it was partitioned, and announces that to a node that has lost its disk.
#[test]
fn a_replaced_fencing_coordinator_cannot_roll_back_committed_records() {
    let restart =
        |cluster: &mut TestCluster, node: u32, incarnation: u64, log: Vec<Vec<u8>>, ends: &[(u64, u64)]| {
            let ends = [ends, &[(incarnation - 1, log.len() as u64)]].concat();
            cluster.speculate(node, incarnation, log, &ends);
        };
    for (is_down, misleads_coordinator) in [(false, false), (true, false), (true, true)] {
        let mut cluster = cluster(|_| {});
        [FRONT, BACK].into_iter().for_each(|node| cluster.part(FENCING_COORDINATOR, node));
        serve(&mut cluster, 2000);
        assert_eq!(cluster.host(FENCING_COORDINATOR).counted().cut_off, 2);
        let old = cluster.kill(FENCING_COORDINATOR);
        cluster.apart.clear();
        cluster.speculate(FENCING_COORDINATOR, 9, Vec::new(), &[(8, ALL_RECORDS)]);
        ask(&mut cluster, FRONT, 1);
        serve(&mut cluster, 12_000);
        assert_eq!(answered(&mut cluster, FRONT), [1]);

        let [new, _] = [FENCING_COORDINATOR, BACK].map(|node| cluster.kill(node));
        let front = is_down.then(|| cluster.kill(FRONT));
        cluster.part(FRONT, FENCING_COORDINATOR);
        restart(&mut cluster, FENCING_COORDINATOR, 2, old, &[]);
        cluster.speculate(BACK, 9, Vec::new(), &[(8, ALL_RECORDS)]);
        cluster.still.push(FRONT);
        serve(&mut cluster, 300);
        cluster.still.clear();
        serve(&mut cluster, 300);
        let front = front.unwrap_or_else(|| {
            assert!(cluster.host(FRONT).warnings().any(|why| why.starts_with("node.2 ignores")));
            cluster.kill(FRONT)
        });
        if misleads_coordinator {
            cluster.kill(FENCING_COORDINATOR);
            cluster.speculate(FENCING_COORDINATOR, 20, Vec::new(), &[(19, ALL_RECORDS)]);
            serve(&mut cluster, 3000);
        }
        restart(&mut cluster, FRONT, 2, front, &[]);
        serve(&mut cluster, 2000);
        assert!(cluster.ended.is_empty(), "{:?}", cluster.ended);

        cluster.apart.clear();
        if !misleads_coordinator {
            cluster.kill(FENCING_COORDINATOR);
            restart(&mut cluster, FENCING_COORDINATOR, 10, new, &[(8, ALL_RECORDS)]);
        }
        serve(&mut cluster, 12_000);
        ask(&mut cluster, FRONT, 2);
        serve(&mut cluster, 1000);
        assert_eq!((answered(&mut cluster, FRONT), noted(&mut cluster, FRONT)), (vec![2], vec![1, 2]));
        assert_eq!(cluster.host(FRONT).warnings().count(), 0);
    }
}

/// After the coordinator crashes, only the silent node knows what was acknowledged. All nodes wait, and report for
/// which node.
#[test]
fn while_both_are_down_others_wait() {
    let mut cluster = silent(|_| {});
    let log = cluster.kill(FENCING_COORDINATOR);
    let end = log.len() as u64;
    serve(&mut cluster, 300);
    ask(&mut cluster, FENCING_COORDINATOR, 5);
    cluster.speculate(FENCING_COORDINATOR, 2, log, &[(1, end)]);
    serve(&mut cluster, 4000);
    assert!(
        answered(&mut cluster, FENCING_COORDINATOR).is_empty(),
        "it depends on what the front may have promised"
    );
    assert_eq!(cluster.host(FENCING_COORDINATOR).waits_for().collect::<Vec<_>>(), [FRONT]);
    assert_eq!(noted(&mut cluster, BACK).len(), 4);
    cluster.still.clear();
    serve(&mut cluster, 1000);
    assert!(!answered(&mut cluster, FENCING_COORDINATOR).is_empty());
    assert!(cluster.ended.is_empty(), "{:?}", cluster.ended);
}

/// The coordinator's absence delays only responses.
#[test]
fn without_the_fencing_coordinator_answers_wait_for_it() {
    let mut cluster = cluster(|_| {});
    cluster.still.push(FENCING_COORDINATOR);
    ask(&mut cluster, FRONT, 1);
    serve(&mut cluster, 3000);
    assert_eq!((answered(&mut cluster, FRONT), noted(&mut cluster, BACK)), (vec![], vec![1]));
    assert!(cluster.host(FRONT).waits_for().any(|node| node == FENCING_COORDINATOR));
    cluster.still.clear();
    serve(&mut cluster, 500);
    assert_eq!(answered(&mut cluster, FRONT), [1]);
}

/// After a while the front logs that its state is committed. That record does not count as a change.
#[test]
fn a_read_of_committed_state_does_not_wait_for_the_fencing_coordinator() {
    let mut cluster = cluster(|_| {});
    // The second record depends on the back.
    for number in [0, 1] {
        ask(&mut cluster, FRONT, number);
        cluster.pass(10);
    }
    serve(&mut cluster, 30);
    cluster.kill(FENCING_COORDINATOR);
    serve(&mut cluster, 500);
    let (route, now) = ((0..).find(|&route| instance_of(route, 2) == FRONT).map(u64::from), cluster.now);
    cluster.clients[FRONT as usize].submit(ASK, &[], route, 2, Duration::from_secs(60), now);
    serve(&mut cluster, 50);
    assert_eq!(answered(&mut cluster, FRONT), [0, 1, 2]);
}

/// Other nodes depend on the leaving node's last write, and one of them is down when it leaves.
#[test]
fn a_leaving_node_announces_where_its_wal_ends() {
    for cut_off in [None, Some(Duration::from_secs(1))] {
        let mut cluster = cluster(|cluster| cluster.cut_off = cut_off);
        ask(&mut cluster, FRONT, 1);
        cluster.pass(20);
        cluster.sync(BACK);
        let log = cluster.kill(BACK);
        assert_eq!(log.len(), 1);
        assert!(
            cluster.host(FENCING_COORDINATOR).change(FRONT, None).is_err(),
            "only it knows where its log ends"
        );
        cluster.host(FRONT).change(FRONT, None).expect("it may leave");
        serve(&mut cluster, 500);
        let [(FRONT, why)] = &cluster.ended[..] else { panic!("{:?}", cluster.ended) };
        assert!(why.contains("this node was removed"), "{why}");
        let directory: Directory = cluster.host(FENCING_COORDINATOR).directory().clone();
        assert!(directory.is_absent(FRONT));

        // The back keeps what it received from the removed node, and no node waits.
        cluster.speculate(BACK, 2, log, &[(1, 1)]);
        serve(&mut cluster, 1000);
        ask(&mut cluster, FENCING_COORDINATOR, 2);
        serve(&mut cluster, 500);
        assert_eq!(
            (answered(&mut cluster, FENCING_COORDINATOR), noted(&mut cluster, BACK)),
            (vec![2], vec![1, 2])
        );
        assert_eq!(cluster.host(BACK).dependencies().count(), 0);
    }
}

/// The coordinator's WAL records the fencing, but not the node's return.
#[test]
fn a_restarted_fencing_coordinator_does_not_treat_a_returned_node_as_fenced() {
    let mut cluster = silent(|_| {});
    serve(&mut cluster, 1500);
    cluster.still.clear();
    cluster.pass(300);
    let log = cluster.left.remove(&FRONT).expect("it was cut off");
    let end = log.len() as u64;
    cluster.speculate(FRONT, 2, log, &[(1, end)]);
    serve(&mut cluster, 1000);
    ask(&mut cluster, FRONT, 4);
    serve(&mut cluster, 100);
    assert!(answered(&mut cluster, FRONT).contains(&4));
    cluster.kill(FRONT);
    let log = cluster.kill(FENCING_COORDINATOR);
    let end = log.len() as u64;
    cluster.speculate(FENCING_COORDINATOR, 2, log, &[(1, end)]);
    serve(&mut cluster, 2000);
    let now = cluster.now;
    assert!(!cluster.host(FENCING_COORDINATOR).peer(NodeIndex(FRONT), now).cut_off);
    assert!(cluster.host(FENCING_COORDINATOR).change(FRONT, None).is_err(), "its second life is not void");
}

/// Removing a fenced node does not need its cooperation.
#[test]
fn a_fenced_node_can_be_removed() {
    let mut cluster = silent(|_| {});
    serve(&mut cluster, 1500);
    cluster.host(FENCING_COORDINATOR).change(FRONT, None).expect("the arbiter knows where its log ends");
    serve(&mut cluster, 300);
    assert!(cluster.host(BACK).directory().is_absent(FRONT));
    assert!(cluster.host(FRONT).change(FENCING_COORDINATOR, None).is_err(), "the arbiter stays");
}

/// While the back is down, each incarnation of the front crashes before its data directory is accepted. So none
/// announces where the first one ended.
#[test]
fn incarnations_that_never_report_do_not_delay_fencing() {
    let mut cluster = silent(|cluster| cluster.cut_off = Some(Duration::from_secs(3)));
    let mut log = cluster.kill(FRONT);
    cluster.still = vec![BACK];
    for incarnation in 2..7 {
        let end = log.len() as u64;
        cluster.speculate(FRONT, incarnation, log, &[(incarnation - 1, end)]);
        serve(&mut cluster, 800);
        log = cluster.left.remove(&FRONT).unwrap_or_else(|| cluster.kill(FRONT));
    }
    assert!(cluster.host(FENCING_COORDINATOR).peer(NodeIndex(FRONT), Duration::ZERO).cut_off);
}

/// Under a replaced coordinator, nodes log how far they are acknowledged. The back's disk always lags by 300 ms, so its
/// last such record is never durable.
#[test]
fn a_slow_disk_gets_snapshots_under_a_replaced_fencing_coordinator() {
    let mut cluster = cluster(|_| {});
    cluster.kill(FENCING_COORDINATOR);
    cluster.speculate(FENCING_COORDINATOR, 9, Vec::new(), &[(8, ALL_RECORDS)]);
    serve(&mut cluster, 3000);
    let mut written = std::collections::VecDeque::new();
    for number in 0..200 {
        ask(&mut cluster, FRONT, number);
        cluster.pass(20);
        [FENCING_COORDINATOR, FRONT].into_iter().for_each(|node| cluster.sync(node));
        let environment = &mut cluster.host(BACK).outside;
        written.push_back(environment.log.as_ref().expect("it logs").len() as u64);
        if written.len() > 15 {
            environment.durable = written.pop_front().expect("there are some");
        }
        environment.wants_snapshot = number > 50;
    }
    assert!(cluster.host(BACK).counted().snapshots > 0, "{:?}", cluster.ended);
}

#[test]
fn graceful_stops_raise_no_warning() {
    for orderly in [false, true] {
        let (mut cluster, mut ends) = (cluster(|_| {}), Vec::new());
        for incarnation in 1..3 {
            if orderly {
                let now = cluster.now;
                cluster.host(BACK).stop(now);
                serve(&mut cluster, 500);
                let now = cluster.now;
                assert!(cluster.host(BACK).drained(now));
                cluster.pass(5);
            }
            let log = cluster.kill(BACK);
            serve(&mut cluster, 2000);
            ends.push((incarnation, log.len() as u64));
            cluster.speculate(BACK, incarnation + 1, log, &ends);
            serve(&mut cluster, 3000);
        }
        assert_eq!(cluster.host(FENCING_COORDINATOR).counted().cut_off, 2);
        assert_eq!(cluster.host(FENCING_COORDINATOR).warnings().count(), usize::from(!orderly));
    }
}

fn at(port: u16) -> Option<std::net::SocketAddr> {
    Some(([10, 0, 0, 7], port).into())
}

/// The front leaves in `incarnation`, and rejoins with its data directory.
fn rejoin(cluster: &mut TestCluster, incarnation: u64, mut ends: Vec<(u64, u64)>) {
    cluster.host(FRONT).change(FRONT, None).expect("it may leave");
    serve(cluster, 500);
    let log = cluster.left.remove(&FRONT).expect("it has left");
    cluster.host(FENCING_COORDINATOR).change(FRONT, at(1)).expect("its seat is empty");
    serve(cluster, 100);
    cluster.directory = cluster.host(FENCING_COORDINATOR).directory().clone();
    ends.push((incarnation, log.len() as u64));
    cluster.speculate(FRONT, incarnation + 1, log, &ends);
    serve(cluster, 3000);
}

#[test]
fn moving_a_rejoined_node_rolls_nothing_back() {
    let mut cluster = cluster(|cluster| cluster.cut_off = None);
    rejoin(&mut cluster, 1, Vec::new());
    ask(&mut cluster, FRONT, 1);
    serve(&mut cluster, 500);
    assert_eq!(answered(&mut cluster, FRONT), [1]);
    cluster.host(FENCING_COORDINATOR).change(FRONT, at(2)).expect("it is there");
    serve(&mut cluster, 500);
    assert_eq!((noted(&mut cluster, BACK), cluster.host(BACK).counted().undone), (vec![1], 0));
}

/// The coordinator has no report from the incarnation after the one that left.
#[test]
fn a_rejoining_node_is_not_fenced_before_it_reports() {
    let mut cluster = cluster(|_| {});
    ask(&mut cluster, FRONT, 1);
    serve(&mut cluster, 100);
    assert_eq!(answered(&mut cluster, FRONT), [1]);
    cluster.host(FRONT).change(FRONT, None).expect("it may leave");
    serve(&mut cluster, 2000);
    let log = cluster.left.remove(&FRONT).expect("it has left");
    cluster.ended.clear();
    cluster.host(FENCING_COORDINATOR).change(FRONT, at(1)).expect("its seat is empty");
    serve(&mut cluster, 300);
    cluster.directory = cluster.host(FENCING_COORDINATOR).directory().clone();
    let end = log.len() as u64;
    cluster.speculate(FRONT, 2, log, &[(1, end)]);
    serve(&mut cluster, 3000);
    assert!(cluster.ended.is_empty(), "{:?}", cluster.ended);
    assert_eq!(
        (noted(&mut cluster, FRONT), cluster.host(FENCING_COORDINATOR).counted().cut_off),
        (vec![1], 0)
    );
}

/// The front's new data directory has no record of the fencing, and the back has not yet heard of it.
#[test]
fn removing_a_replaced_node_preserves_its_fencing() {
    let mut cluster = silent(|_| {});
    let log = cluster.kill(BACK);
    serve(&mut cluster, 1500);
    cluster.kill(FRONT);
    cluster.still.clear();
    cluster.speculate(FRONT, 9, Vec::new(), &[(8, ALL_RECORDS)]);
    serve(&mut cluster, 3000);
    cluster.host(FRONT).change(FRONT, None).expect("it may leave");
    serve(&mut cluster, 500);
    assert!(cluster.host(FENCING_COORDINATOR).directory().is_absent(FRONT));
    let end = log.len() as u64;
    cluster.speculate(BACK, 2, log, &[(1, end)]);
    serve(&mut cluster, 3000);
    assert!(!noted(&mut cluster, BACK).contains(&2), "it was cut off");
}

#[test]
fn a_node_with_many_incarnations_can_rejoin() {
    let mut cluster = cluster(|cluster| cluster.cut_off = None);
    let log = cluster.kill(FRONT);
    let ends = Vec::from_iter((1..=4000).map(|incarnation| (incarnation, log.len() as u64)));
    cluster.speculate(FRONT, 4001, log, &ends);
    serve(&mut cluster, 3000);
    rejoin(&mut cluster, 4001, ends);
    let now = cluster.now;
    assert!(cluster.host(FENCING_COORDINATOR).peer(NodeIndex(FRONT), now).connected);
}
