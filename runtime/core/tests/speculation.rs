//! Step-by-step tests of speculative durability: when outputs leave, and how a node rolls back after another has lost
//! records.

#[allow(dead_code)]
use crate::cluster;

use anabranch_core::host::client::Completion;
use anabranch_core::id::Req;
use anabranch_core::link::directory::Directory;
use anabranch_core::link::points::{ALL_RECORDS, Point};
use anabranch_core::node::{Broken, Layout, instance_of};
use anabranch_core::value::Value;
use cluster::TestCluster;
use cluster::mock::{ASK, Behaviour, Cx, Mock, Relay};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const BACK: u32 = 2;

/// Two fronts with a client each, and one node of every other role. No disk syncs until the test says so.
fn cluster(
    behaviour: impl Behaviour,
    roles: &'static [&'static str],
    change: impl FnOnce(&mut TestCluster),
) -> TestCluster {
    let mut protocol = Mock::new(behaviour, roles);
    protocol.by = Some(0);
    let mut nodes = vec![1; roles.len()];
    nodes[0] = 2;
    let mut cluster = TestCluster::new(protocol.shared(), &nodes);
    change(&mut cluster);
    (0..cluster.layout.nodes()).for_each(|node| cluster.speculate(node, 1, Vec::new(), &[]));
    (0..2).for_each(|front| _ = cluster.client(7 + front));
    cluster.pass(100);
    cluster
}

fn relay() -> TestCluster {
    cluster(Relay::default(), &["front", "back"], |_| {})
}

/// A client sends its front some words.
fn send(cluster: &mut TestCluster, client: usize, words: &[u64]) {
    ask(cluster, client, client as u32, words);
}

/// Like `send`, to any front.
fn ask(cluster: &mut TestCluster, client: usize, front: u32, words: &[u64]) {
    let (now, args) = (cluster.now, bytes(words));
    let route = (0..).find(|&route| instance_of(route, 2) == front).map(u64::from);
    cluster.clients[client].submit(ASK, &args, route, client as u64, Duration::from_secs(60), now);
}

/// A client asks its front to store the client's index, and some time passes.
fn note(cluster: &mut TestCluster, client: usize) {
    send(cluster, client, &[client as u64]);
    cluster.pass(20);
}

/// Restarts a killed node, which announces where its last incarnation ended.
fn restart(
    cluster: &mut TestCluster,
    node: u32,
    incarnation: u64,
    log: Vec<Vec<u8>>,
    mut ends: Vec<(u64, u64)>,
) {
    ends.push((incarnation - 1, log.len() as u64));
    cluster.speculate(node, incarnation, log, &ends);
    cluster.pass(500);
}

fn bytes(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

fn words(bytes: &[u8]) -> Vec<u64> {
    bytes.chunks(8).map(|word| u64::from_le_bytes(word.try_into().expect("eight bytes"))).collect()
}

fn noted(cluster: &mut TestCluster, node: u32) -> Vec<u64> {
    let rows = cluster.host(node).node().rows("state").expect("a table");
    let number = |row: Value| match row {
        Value::Tuple(columns) => match columns[0] {
            Value::Int(n) => n as u64,
            _ => panic!("a number"),
        },
        _ => panic!("a row"),
    };
    rows.into_iter().map(number).collect()
}

fn answers(cluster: &mut TestCluster, client: usize) -> Vec<Completion> {
    cluster.pass(20);
    std::mem::take(&mut cluster.clients[client].done)
}

#[test]
fn messages_leave_at_once_and_answers_when_all_logs_are_durable() {
    let mut cluster = relay();
    note(&mut cluster, 0);
    assert_eq!(noted(&mut cluster, BACK), [0]);
    assert!(answers(&mut cluster, 0).is_empty(), "neither log is stable");
    cluster.sync(BACK);
    assert!(answers(&mut cluster, 0).is_empty(), "the front's is not");
    assert_eq!(cluster.host(0).waits_for().count(), 0);
    cluster.sync(0);
    let [answer] = &answers(&mut cluster, 0)[..] else { panic!("one answer") };
    assert!(answer.outcome.is_ok(), "{answer:?}");

    note(&mut cluster, 0);
    cluster.sync(0);
    assert!(answers(&mut cluster, 0).is_empty(), "the back's is not");
    assert_eq!(cluster.host(0).waits_for().collect::<Vec<_>>(), [BACK]);
    cluster.sync(BACK);
    assert_eq!(answers(&mut cluster, 0).len(), 1);
}

/// The back responds before it knows that the new client speculates, so the response carries no dependencies.
#[test]
fn an_answer_that_was_made_for_a_plain_client_waits() {
    let mut cluster = cluster(Strict::default(), &["front", "back"], |_| {});
    cluster.still.push(BACK);
    cluster.quick = true;
    let thread = cluster.client(9);
    ask(&mut cluster, thread, 0, &[11, 0]);
    cluster.pass(50);
    cluster.still.clear();
    cluster.pass(50);
    ask(&mut cluster, thread, 0, &[12, 0]);
    assert!(answers(&mut cluster, thread).is_empty(), "no log is stable");
    (0..3).for_each(|node| cluster.sync(node));
    assert_eq!(answers(&mut cluster, thread).len(), 2);
    ask(&mut cluster, thread, 0, &[13, 0]);
    assert_eq!(answers(&mut cluster, thread).len(), 1, "from now on at once");
}

/// The back shuts down while the front keeps sending, and the back's disk always lags a little.
#[test]
fn no_node_waits_for_one_that_stopped_gracefully() {
    let mut cluster = relay();
    let began = cluster.now;
    cluster.host(BACK).stop(began);
    for n in 0.. {
        (0..3).for_each(|node| cluster.sync(node));
        send(&mut cluster, 0, &[n]);
        cluster.pass(20);
        let now = cluster.now;
        if cluster.host(BACK).drained(now) {
            break;
        }
    }
    assert!(cluster.host(BACK).dependencies().count() == 0 && cluster.now - began < Duration::from_secs(2));
    // Only the empty record that marks the state as committed may be left for the WAL's closing sync.
    let environment = &cluster.host(BACK).outside;
    let unstable = &environment.log.as_ref().expect("it has a log")[environment.durable as usize..];
    assert!(unstable.len() <= 1 && unstable.iter().all(Vec::is_empty), "{unstable:?}");
    cluster.kill(BACK);
    cluster.sync(0);
    cluster.pass(20);
    assert_eq!(cluster.host(0).dependencies().count(), 0);
}

/// A front loses its disk after a client got the response. The back's journal still has the input with its original
/// dependencies.
#[test]
fn what_was_answered_outlives_a_lost_disk() {
    let mut cluster = relay();
    note(&mut cluster, 0);
    cluster.sync(0);
    cluster.sync(BACK);
    assert_eq!(answers(&mut cluster, 0).len(), 1);
    cluster.kill(0);
    cluster.speculate(0, 9, Vec::new(), &[(8, ALL_RECORDS)]);
    cluster.pass(500);
    assert_eq!((noted(&mut cluster, BACK), cluster.host(BACK).counted().undone), (vec![0], 0));
}

/// The back logs where one front's incarnation ended, while it depends on the other front, which then stays down.
#[test]
fn a_stateless_node_restarts_without_its_dependencies() {
    #[derive(Clone, Default)]
    struct Passes(Relay);
    impl Behaviour for Passes {
        fn request(&mut self, cx: &mut Cx<'_>, req: Req, args: &[u8]) {
            self.0.request(cx, req, args);
        }
        fn message(&mut self, cx: &mut Cx<'_>, body: &[u8]) {
            match cx.me.role {
                0 => self.0.message(cx, body),
                _ => cx.send(cx.node(0, words(body)[2] as u32), body),
            }
        }
    }
    let mut cluster =
        cluster(Passes::default(), &["front", "back"], |cluster| cluster.stateless = vec![BACK]);
    note(&mut cluster, 0);
    let log = cluster.kill(1);
    restart(&mut cluster, 1, 2, log, Vec::new());
    cluster.sync(BACK);
    cluster.kill(0);
    let log = cluster.kill(BACK);
    assert!(!log.is_empty());
    restart(&mut cluster, BACK, 2, log, Vec::new());
    note(&mut cluster, 1);
    cluster.sync(1);
    assert_eq!(answers(&mut cluster, 1).len(), 1);
}

/// The back is down when a front announces its loss, and the front's data directory is lost before the back hears of
/// that.
#[test]
fn an_announced_end_survives_the_loss_of_its_data_directory() {
    let mut cluster = relay();
    note(&mut cluster, 0);
    cluster.sync(BACK);
    let (back, log) = (cluster.kill(BACK), cluster.kill(0));
    restart(&mut cluster, 0, 2, log, Vec::new());
    cluster.pass(2000);
    cluster.kill(0);
    cluster.sync(1);
    let log = cluster.kill(1);
    restart(&mut cluster, 1, 2, log, Vec::new());
    restart(&mut cluster, BACK, 2, back, Vec::new());
    cluster.speculate(0, 9, Vec::new(), &[(8, ALL_RECORDS)]);
    cluster.pass(2000);
    assert_eq!(noted(&mut cluster, BACK), []);
}

/// Only the back can detect that the front's data directory is an old copy, and it meets that incarnation late.
#[test]
fn an_old_copy_takes_nothing_from_a_node_that_refuses_it() {
    for late_ms in [500, 3000] {
        let mut cluster = relay();
        for number in [5, 6] {
            cluster.pass(100);
            send(&mut cluster, 0, &[number]);
            cluster.pass(20);
            cluster.sync(BACK);
            cluster.pass(5);
            cluster.sync(0);
        }
        let log = cluster.kill(0);
        cluster.apart = vec![(0, BACK), (BACK, 0)];
        cluster.speculate(0, 2, Vec::new(), &[(1, 0)]);
        cluster.pass(late_ms);
        cluster.apart.clear();
        cluster.pass(2000);
        assert!(matches!(&cluster.ended[..], [(0, why)] if why.contains("lacks")), "{:?}", cluster.ended);
        restart(&mut cluster, 0, 3, log, Vec::new());
        assert_eq!((noted(&mut cluster, BACK), cluster.host(BACK).counted().undone), (vec![5, 6], 0));
    }
}

/// The other front might still reject the data directory.
#[test]
fn an_end_is_announced_only_after_peers_accept_the_directory() {
    let mut cluster = relay();
    note(&mut cluster, 0);
    let log = cluster.kill(0);
    cluster.still.push(1);
    restart(&mut cluster, 0, 2, log, Vec::new());
    cluster.pass(1000);
    assert_eq!(noted(&mut cluster, BACK), [0]);
    cluster.pass(1000);
    assert_eq!(noted(&mut cluster, BACK), [], "the wait for a silent peer times out");
}

/// The back has received two numbers. It rolls back the lost one and keeps the other, whose client notices nothing.
#[test]
fn a_live_node_rolls_back_and_reprocesses_the_other_inputs() {
    let mut cluster = relay();
    note(&mut cluster, 0);
    note(&mut cluster, 1);
    assert_eq!(noted(&mut cluster, BACK), [0, 1]);
    // The back's durable record cannot preserve a write that the front has lost.
    cluster.sync(BACK);
    let log = cluster.kill(0);
    assert!(log.is_empty());
    cluster.speculate(0, 2, log, &[(1, 0)]);
    cluster.pass(500);
    assert_eq!(noted(&mut cluster, BACK), [1]);
    assert_eq!(cluster.host(BACK).counted().undone, 1);
    assert!(answers(&mut cluster, 1).is_empty());
    cluster.sync(1);
    cluster.sync(BACK);
    let [answer] = &answers(&mut cluster, 1)[..] else { panic!("one answer") };
    assert!(answer.outcome.is_ok(), "{answer:?}");
    assert!(answers(&mut cluster, 0).iter().all(|answer| answer.outcome.is_err()), "nobody knows");

    // The rollback is recorded in the WAL.
    let log = cluster.kill(BACK);
    let end = log.len() as u64;
    cluster.speculate(BACK, 2, log, &[(1, end)]);
    assert_eq!(noted(&mut cluster, BACK), [1]);
}

/// Rules may rely on this: `start` arrives alone, and `gone` after its request.
#[test]
fn reprocessed_inputs_keep_their_macro_steps() {
    let mut cluster = relay();
    note(&mut cluster, 0);
    // From the first response on, the second front depends on the first.
    (0..11).for_each(|_| note(&mut cluster, 1));
    let (log, before) = (cluster.kill(0), cluster.host(1).counted().steps);
    cluster.speculate(0, 2, log, &[(1, 0)]);
    cluster.pass(500);
    assert_eq!(noted(&mut cluster, BACK), [1]);
    let steps = cluster.host(1).counted().steps - before;
    assert!(steps >= 10, "ten requests in {steps} macro-steps");
}

/// A restarted node recovers a record from its disk, and only then learns that the record depends on lost state.
#[test]
fn a_recovered_node_rolls_back_when_it_learns_of_a_loss() {
    let mut cluster = relay();
    note(&mut cluster, 0);
    cluster.sync(BACK);
    let (front, back) = (cluster.kill(0), cluster.kill(BACK));
    let end = back.len() as u64;
    cluster.speculate(BACK, 2, back, &[(1, end)]);
    cluster.pass(50);
    assert_eq!(noted(&mut cluster, BACK), [0]);
    cluster.speculate(0, 2, front, &[(1, 0)]);
    cluster.pass(3000);
    assert_eq!((noted(&mut cluster, BACK), cluster.host(BACK).counted().undone), (vec![], 1));
    assert!(cluster.ended.is_empty(), "{:?}", cluster.ended);
}

/// Records that were durable at a crash are not lost, so no node rolls back.
#[test]
fn durable_records_cause_no_rollback() {
    let mut cluster = relay();
    note(&mut cluster, 0);
    cluster.sync(0);
    let log = cluster.kill(0);
    let end = log.len() as u64;
    assert!(end > 0);
    cluster.speculate(0, 2, log, &[(1, end)]);
    cluster.pass(500);
    assert_eq!((noted(&mut cluster, 0), noted(&mut cluster, BACK)), (vec![0], vec![0]));
    assert_eq!(cluster.host(BACK).counted().undone, 0);
}

/// The checkpoint advances over committed state, and later inputs can still be rolled back.
#[test]
fn a_node_rolls_back_past_its_proposed_checkpoint() {
    let mut cluster =
        cluster(Relay::default(), &["front", "back"], |cluster| cluster.limits.snapshot_bytes = 0);
    note(&mut cluster, 1);
    (0..3).for_each(|node| cluster.sync(node));
    cluster.pass(500);
    note(&mut cluster, 0);
    cluster.pass(500);
    let log = cluster.kill(0);
    restart(&mut cluster, 0, 2, log, Vec::new());
    assert_eq!((noted(&mut cluster, BACK), cluster.host(BACK).counted().undone), (vec![1], 1));
}

/// The back crashes again before the status of its dependencies is known. Inputs that it received in between count as
/// in flight at the crash: none is acknowledged, and all nodes continue.
#[test]
fn a_node_crashes_again_with_unresolved_dependencies() {
    let mut cluster = relay();
    note(&mut cluster, 0);
    cluster.sync(BACK);
    let (front, back) = (cluster.kill(0), cluster.kill(BACK));
    let first = back.len() as u64;
    restart(&mut cluster, BACK, 2, back, Vec::new());
    note(&mut cluster, 1);
    (1..3).for_each(|node| cluster.sync(node));
    assert!(answers(&mut cluster, 1).is_empty(), "it depends on what the front has lost");
    assert_eq!(noted(&mut cluster, BACK), [0, 1]);
    let back = cluster.kill(BACK);
    restart(&mut cluster, BACK, 3, back, vec![(1, first)]);
    restart(&mut cluster, 0, 2, front, Vec::new());
    assert!(noted(&mut cluster, BACK).is_empty());
    assert!(answers(&mut cluster, 1).iter().all(|answer| answer.outcome.is_err()));
    note(&mut cluster, 1);
    (0..3).for_each(|node| cluster.sync(node));
    assert!(answers(&mut cluster, 1).iter().any(|answer| answer.outcome.is_ok()));
    assert!(cluster.ended.is_empty(), "{:?}", cluster.ended);
}

/// One front cannot reach the other, on whose WAL its response depends. The back knows that WAL's durable position.
#[test]
fn other_nodes_report_on_an_unreachable_node() {
    let mut cluster = cluster(Relay::default(), &["front", "back"], |cluster| cluster.apart.push((1, 0)));
    note(&mut cluster, 0);
    note(&mut cluster, 1);
    (0..3).for_each(|node| cluster.sync(node));
    cluster.pass(300);
    let [answer] = &answers(&mut cluster, 1)[..] else { panic!("one answer") };
    assert!(answer.outcome.is_ok(), "{answer:?}");
}

/// One front joins when the others serve already.
#[test]
fn a_newcomer_takes_part() {
    const NEW: u32 = 1;
    let mut cluster = cluster(Relay::default(), &["front", "back"], |cluster| {
        cluster.directory = Directory::without([NEW])
    });
    note(&mut cluster, 0);
    (0..3).for_each(|node| cluster.sync(node));
    assert_eq!(answers(&mut cluster, 0).len(), 1);
    assert!(cluster.host(BACK).change(0, None).is_err(), "responses may depend on its WAL");
    cluster.host(BACK).change(NEW, "10.0.0.7:1".parse().ok()).expect("there is a seat");
    cluster.pass(1500);
    note(&mut cluster, NEW as usize);
    assert!(answers(&mut cluster, NEW as usize).is_empty(), "its log is not stable");
    (0..3).for_each(|node| cluster.sync(node));
    let [answer] = &answers(&mut cluster, NEW as usize)[..] else { panic!("one answer") };
    assert!(answer.outcome.is_ok(), "{answer:?}");
    assert_eq!(noted(&mut cluster, BACK), [0, 1]);
    // A speculative client learns of the change before it learns whether the node speculates.
    cluster.quick = true;
    let thread = cluster.client(9);
    ask(&mut cluster, thread, 0, &[2]);
    cluster.pass(100);
    assert_eq!(answers(&mut cluster, thread).len(), 1);
}

/// Fronts forward key-value pairs, and the back stores them. A second value for a key violates its invariant.
#[derive(Clone, Default)]
struct Strict(BTreeMap<u64, u64>);

/// For this key, the violation is a panic in user code.
const PANICS: u64 = 2;

impl Behaviour for Strict {
    const STARTS: bool = true;
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, args: &[u8]) {
        cx.log(args);
        let back = cx.node(1, 0);
        cx.send(back, &[&bytes(&[req.session, req.number])[..], args].concat());
    }
    fn message(&mut self, cx: &mut Cx<'_>, body: &[u8]) {
        let [session, number, key, value] = words(body)[..] else { panic!("four words") };
        if self.0.insert(key, value).is_some_and(|other| other != value) {
            assert!(key != PANICS, "two values for one key");
            cx.broken = Some(Broken { message: "two values for one key".into() });
        }
        cx.log(&body[16..]);
        cx.reply(Req { session, number }, b"");
    }
    fn rows(&self) -> Vec<Value> {
        self.0.values().map(|&n| Value::tuple([Value::Int(n.into())])).collect()
    }
    fn replay(&mut self, record: &[u8]) {
        self.0.extend(words(record).chunks(2).map(|pair| (pair[0], pair[1])));
    }
}

/// The back holds a value that one front has lost, and receives its replacement from the other. The conflict is not a
/// bug of the program.
#[test]
fn a_violation_in_a_rolled_back_state_is_ignored() {
    for key in [1, PANICS] {
        let mut cluster = cluster(Strict::default(), &["front", "back"], |_| {});
        send(&mut cluster, 0, &[key, 10]);
        cluster.pass(20);
        send(&mut cluster, 1, &[key, 20]);
        cluster.pass(20);
        assert_eq!(noted(&mut cluster, BACK), [10], "{:?}", cluster.ended);
        let log = cluster.kill(0);
        restart(&mut cluster, 0, 2, log, Vec::new());
        assert_eq!(noted(&mut cluster, BACK), [20], "{:?}", cluster.ended);
        (1..3).for_each(|node| cluster.sync(node));
        let [answer] = &answers(&mut cluster, 1)[..] else { panic!("one answer") };
        assert!(answer.outcome.is_ok(), "{answer:?}");
    }
}

/// If nothing was lost, the conflict is a bug, and is reported as soon as that is known.
#[test]
fn a_violation_in_a_committed_state_stops_the_node() {
    for key in [1, PANICS] {
        let mut cluster = cluster(Strict::default(), &["front", "back"], |_| {});
        send(&mut cluster, 0, &[key, 10]);
        cluster.pass(20);
        send(&mut cluster, 1, &[key, 20]);
        cluster.pass(300);
        cluster.sync(0);
        cluster.pass(300);
        assert!(cluster.ended.is_empty(), "{:?}", cluster.ended);
        cluster.sync(1);
        cluster.pass(20);
        let [(BACK, reason)] = &cluster.ended[..] else { panic!("{:?}", cluster.ended) };
        assert!(reason.contains("two values for one key"), "{reason}");
    }
}

/// All inputs of the back are committed, but the fencing coordinator could still fence the back before its resulting
/// records.
#[test]
fn a_violation_waits_for_the_fencing_coordinators_acknowledgement() {
    let mut cluster = cluster(Strict::default(), &["front", "back"], |cluster| {
        (cluster.cut_off, cluster.committing) = (Some(Duration::from_secs(5)), vec![1]);
    });
    for value in [10, 20] {
        send(&mut cluster, 1, &[1, value]);
        cluster.pass(20);
        (0..2).for_each(|front| cluster.sync(front));
        cluster.pass(300);
    }
    assert!(cluster.ended.is_empty() && cluster.host(BACK).is_in_doubt(), "{:?}", cluster.ended);
    cluster.sync(BACK);
    cluster.pass(300);
    assert!(matches!(&cluster.ended[..], [(BACK, _)]), "{:?}", cluster.ended);
}

/// Fronts forward numbers. The back makes an external call for each and forwards it to the archive, which responds.
#[derive(Clone, Default)]
struct Reports(BTreeSet<u64>);

impl Behaviour for Reports {
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, args: &[u8]) {
        cx.log(args);
        let back = cx.node(1, 0);
        cx.send(back, &[&bytes(&[req.session, req.number])[..], args].concat());
    }
    fn message(&mut self, cx: &mut Cx<'_>, body: &[u8]) {
        let [session, number, n] = words(body)[..] else { panic!("three words") };
        self.0.insert(n);
        cx.log(&body[16..]);
        if cx.me.role == 2 {
            return cx.reply(Req { session, number }, b"");
        }
        let calls = &mut cx.out.calls;
        calls.bytes.extend_from_slice(&body[16..]);
        calls.ends.push(calls.bytes.len() as u32);
        let archive = cx.node(2, 0);
        cx.send(archive, body);
    }
    fn rows(&self) -> Vec<Value> {
        self.0.iter().map(|&n| Value::tuple([Value::Int(n.into())])).collect()
    }
    fn replay(&mut self, record: &[u8]) {
        self.0.extend(words(record));
    }
}

/// Neither the archive, which uses group commit, nor external functions can roll back. They must never see lost data,
/// and must see the rest once.
#[test]
fn external_effects_see_only_committed_state() {
    const ARCHIVE: u32 = 3;
    let roles = &["front", "back", "archive"];
    let mut cluster = cluster(Reports::default(), roles, |cluster| cluster.committing.push(ARCHIVE));
    note(&mut cluster, 0);
    note(&mut cluster, 1);
    cluster.sync(1);
    cluster.sync(BACK);
    cluster.pass(500);
    let heard =
        |cluster: &mut TestCluster| (words(&cluster.host(BACK).outside.called), noted(cluster, ARCHIVE));
    assert_eq!(heard(&mut cluster), (vec![], vec![]));
    let log = cluster.kill(0);
    restart(&mut cluster, 0, 2, log, Vec::new());
    assert_eq!(heard(&mut cluster), (vec![], vec![]), "the back's log is not stable again");
    cluster.sync(BACK);
    cluster.pass(20);
    assert_eq!(heard(&mut cluster), (vec![1], vec![1]));
    assert!(answers(&mut cluster, 1).is_empty(), "the archive's log is not stable");
    cluster.sync(ARCHIVE);
    assert_eq!(answers(&mut cluster, 1).len(), 1);
    // The stream stays in sequence after some frames were withdrawn.
    note(&mut cluster, 1);
    (0..4).for_each(|node| cluster.sync(node));
    cluster.pass(20);
    cluster.sync(ARCHIVE);
    assert_eq!(answers(&mut cluster, 1).len(), 1);
    assert!(cluster.ended.is_empty(), "{:?}", cluster.ended);
}

/// The archive receives everything that is sent. Frames that are held until they commit must not count towards evicting
/// it.
#[test]
fn held_frames_do_not_evict_their_receiver() {
    let mut cluster = cluster(Relay::default(), &["front", "back"], |cluster| {
        cluster.committing.push(BACK);
        cluster.limits.queue_bytes = 1000;
    });
    (0..100).for_each(|_| send(&mut cluster, 0, &[0]));
    cluster.pass(500);
    assert!(noted(&mut cluster, BACK).is_empty());
    assert_eq!(cluster.host(0).counted().given_up, 0);
}

/// Fronts forward requests and store nothing. The back responds.
#[derive(Clone)]
struct Passes;

impl Behaviour for Passes {
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, _: &[u8]) {
        let back = cx.node(1, 0);
        cx.send(back, &bytes(&[req.session, req.number]));
    }
    fn message(&mut self, cx: &mut Cx<'_>, body: &[u8]) {
        let [session, number] = words(body)[..] else { panic!("two words") };
        cx.reply(Req { session, number }, b"");
    }
}

/// A front that may have been replaced has no changes to store. Its outputs commit once its WAL has accepted a later
/// record.
#[test]
fn outputs_of_a_contested_node_depend_on_its_next_record() {
    let mut cluster = cluster(Passes, &["front", "back"], |_| {});
    note(&mut cluster, 1);
    assert_eq!(answers(&mut cluster, 1).len(), 1);
    cluster.host(0).outside.contested = true;
    note(&mut cluster, 0);
    assert!(answers(&mut cluster, 0).is_empty());
    assert_eq!(cluster.host(BACK).waits_for().collect::<Vec<_>>(), [0]);
    cluster.sync(0);
    assert_eq!(answers(&mut cluster, 0).len(), 1);
}

fn passed(cluster: &mut TestCluster, client: usize) -> Vec<(u64, bool)> {
    cluster.pass(20);
    std::mem::take(&mut cluster.clients[client].passed)
}

/// A speculative client waits for no WAL, and can ask later whether its responses are committed.
#[test]
fn a_barrier_says_when_quick_answers_are_certain() {
    let mut cluster = cluster(Relay::default(), &["front", "back"], |cluster| cluster.quick = true);
    cluster.clients[0].barrier(1);
    assert_eq!(passed(&mut cluster, 0), [(1, true)], "it has heard nothing");
    note(&mut cluster, 0);
    let [answer] = &answers(&mut cluster, 0)[..] else { panic!("one answer") };
    assert!(answer.outcome.is_ok(), "{answer:?}");
    cluster.clients[0].barrier(2);
    assert_eq!(passed(&mut cluster, 0), []);
    cluster.sync(0);
    assert_eq!(passed(&mut cluster, 0), [], "the back's log is not stable");
    cluster.sync(BACK);
    assert_eq!(passed(&mut cluster, 0), [(2, true)]);
}

/// The back has learned that the front's record is durable, and has had no changes to write since.
#[test]
fn what_was_certain_is_not_awaited_again_after_a_crash() {
    let mut cluster = relay();
    note(&mut cluster, 0);
    for _ in 0..10 {
        (0..3).for_each(|node| cluster.sync(node));
        cluster.pass(200);
    }
    cluster.kill(0);
    let log = cluster.kill(BACK);
    restart(&mut cluster, BACK, 2, log, Vec::new());
    assert_eq!(cluster.host(BACK).dependencies().next(), None);
}

#[test]
fn the_journal_is_trimmed_before_it_is_full() {
    let mut cluster =
        cluster(Relay::default(), &["front", "back"], |cluster| cluster.limits.queue_bytes = 20_000);
    for _ in 0..100 {
        (0..10).for_each(|_| send(&mut cluster, 0, &[0]));
        cluster.pass(100);
        (0..3).for_each(|node| cluster.sync(node));
        cluster.pass(100);
        assert_eq!(answers(&mut cluster, 0).len(), 10);
    }
}

/// The front is under group commit from its next start on.
#[test]
fn a_barrier_fails_if_its_node_no_longer_speculates() {
    for committing in [vec![0], vec![0, 1, BACK]] {
        let mut cluster = cluster(Relay::default(), &["front", "back"], |cluster| cluster.quick = true);
        note(&mut cluster, 0);
        assert_eq!(answers(&mut cluster, 0).len(), 1);
        (0..3).for_each(|node| _ = cluster.kill(node));
        cluster.committing = committing;
        (0..3).for_each(|node| restart(&mut cluster, node, 2, Vec::new(), Vec::new()));
        cluster.pass(2000);
        cluster.clients[0].barrier(1);
        assert_eq!(passed(&mut cluster, 0), [(1, false)]);
    }
}

/// The nodes would decide by record numbers that they are going to reuse.
#[test]
fn a_session_is_rolled_back_when_all_nodes_are_restored() {
    let mut cluster = cluster(Relay::default(), &["front", "back"], |cluster| cluster.quick = true);
    let restart_all = |cluster: &mut TestCluster, incarnation| {
        (0..3).for_each(|node| _ = cluster.kill(node));
        // Clients notice that no node is listening.
        cluster.pass(200);
        (0..3).for_each(|node| restart(cluster, node, incarnation, Vec::new(), Vec::new()));
        cluster.pass(2000);
    };
    restart_all(&mut cluster, 3);
    note(&mut cluster, 0);
    assert!(answers(&mut cluster, 0)[0].outcome.is_ok());
    restart_all(&mut cluster, 2);
    (0..2).for_each(|client| cluster.clients[client].barrier(1));
    assert_eq!((passed(&mut cluster, 0), passed(&mut cluster, 1)), (vec![(1, false)], vec![(1, true)]));
}

/// Requests that follow from a response are rolled back with it, on any node.
#[test]
fn effects_of_a_speculative_response_are_rolled_back_with_it() {
    let mut cluster = cluster(Relay::default(), &["front", "back"], |cluster| cluster.quick = true);
    note(&mut cluster, 0);
    assert_eq!(answers(&mut cluster, 0).len(), 1);
    let log = cluster.kill(0);
    ask(&mut cluster, 0, 1, &[5]);
    note(&mut cluster, 1);
    assert_eq!(noted(&mut cluster, BACK), [0, 1, 5]);
    assert_eq!(answers(&mut cluster, 0).len(), 1);
    (1..3).for_each(|node| cluster.sync(node));
    cluster.clients[0].barrier(1);
    assert_eq!(passed(&mut cluster, 0), [], "nobody can say before the front is back");
    restart(&mut cluster, 0, 2, log, Vec::new());
    assert_eq!(passed(&mut cluster, 0), [(1, false)]);
    assert_eq!((noted(&mut cluster, 1), noted(&mut cluster, BACK)), (vec![1], vec![1]));
    note(&mut cluster, 0);
    assert!(
        answers(&mut cluster, 0).iter().all(|answer| answer.outcome.is_err()),
        "the client must start over"
    );
}

/// A relay whose fronts store the request's number plus 100 when its client has gone.
#[derive(Clone, Default)]
struct Watcher(Relay);

impl Behaviour for Watcher {
    const WATCHES: bool = true;
    fn gone(&mut self, args: &[u8]) {
        self.0.replay(&bytes(&[100 + words(args)[0]]));
    }
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, args: &[u8]) {
        self.0.request(cx, req, args);
    }
    fn message(&mut self, cx: &mut Cx<'_>, body: &[u8]) {
        self.0.message(cx, body);
    }
    fn rows(&self) -> Vec<Value> {
        self.0.rows()
    }
}

#[test]
fn a_rolled_back_request_causes_no_gone_event() {
    for goes_first in [false, true] {
        let mut cluster = cluster(Watcher::default(), &["front", "back"], |cluster| cluster.quick = true);
        note(&mut cluster, 0);
        let log = cluster.kill(0);
        cluster.still.push(BACK);
        ask(&mut cluster, 0, 1, &[5]);
        cluster.pass(20);
        cluster.clients[0].abandon(|_| goes_first);
        cluster.pass(20);
        assert_eq!(noted(&mut cluster, 1).contains(&105), goes_first);
        restart(&mut cluster, 0, 2, log, Vec::new());
        cluster.clients[0].abandon(|_| true);
        cluster.still.clear();
        cluster.pass(2000);
        assert_eq!(noted(&mut cluster, 1), []);
    }
}

/// Otherwise its request would wait for ever.
#[test]
fn a_client_has_gone_if_its_answer_is_taken_back() {
    for stands in [false, true] {
        let mut cluster = cluster(Watcher::default(), &["front", "back"], |cluster| cluster.quick = true);
        note(&mut cluster, 0);
        assert_eq!(answers(&mut cluster, 0).len(), 1);
        if stands {
            (0..3).for_each(|node| cluster.sync(node));
        } else {
            let log = cluster.kill(BACK);
            restart(&mut cluster, BACK, 2, log, Vec::new());
        }
        cluster.clients[0].barrier(1);
        assert_eq!(passed(&mut cluster, 0), [(1, stands)]);
        cluster.pass(20);
        assert_eq!(noted(&mut cluster, 0).contains(&100), !stands);
        cluster.clients.clear();
        cluster.pass(20);
        assert_eq!(noted(&mut cluster, 0).contains(&100), !stands, "after its connection has ended");
    }
}

#[test]
fn a_barrier_ends_when_the_nodes_were_rescaled() {
    let mut cluster = cluster(Relay::default(), &["front", "back"], |cluster| cluster.quick = true);
    note(&mut cluster, 0);
    (0..3).for_each(|node| _ = cluster.kill(node));
    cluster.clients[0].barrier(1);
    cluster.pass(2000);
    assert_eq!(passed(&mut cluster, 0), []);
    cluster.layout = Layout::of(&[3, 1]).into();
    (0..4).for_each(|node| restart(&mut cluster, node, 2, Vec::new(), Vec::new()));
    cluster.pass(2000);
    assert_eq!(passed(&mut cluster, 0), [(1, false)]);
}

/// The back rolls back to before its start, a tick violates the invariant again, and a message arrives while the back
/// is paused.
#[test]
fn start_arrives_alone_after_a_rolled_back_violation() {
    let mut cluster = cluster(Strict::default(), &["front", "back"], |_| {});
    send(&mut cluster, 0, &[5, 50]);
    cluster.pass(20);
    cluster.sync(BACK);
    let log = cluster.kill(BACK);
    restart(&mut cluster, BACK, 2, log, Vec::new());
    for value in [10, 20] {
        send(&mut cluster, 1, &[1, value]);
        cluster.pass(20);
    }
    let log = cluster.kill(0);
    restart(&mut cluster, 0, 2, log, Vec::new());
    send(&mut cluster, 0, &[7, 70]);
    cluster.pass(2000);
    assert!(cluster.host(BACK).is_in_doubt() && noted(&mut cluster, BACK).is_empty());
    let log = cluster.kill(1);
    restart(&mut cluster, 1, 2, log, Vec::new());
    cluster.pass(2000);
    assert_eq!((noted(&mut cluster, BACK), cluster.host(BACK).is_in_doubt()), (vec![70], false));
}

/// This happens to a `Participant` that is opened after a change of durability.
#[test]
fn a_new_dependency_on_a_non_speculating_node_fails_the_barrier() {
    let mut cluster = cluster(Relay::default(), &["front", "back"], |cluster| {
        (cluster.quick, cluster.committing) = (true, vec![0, 1, BACK]);
    });
    cluster.clients[0].depend_on(&Point { node: 0, incarnation: 1, record: 1 }.into());
    cluster.clients[0].barrier(1);
    assert_eq!(passed(&mut cluster, 0), [(1, false)]);
}

/// Fronts send enough to trigger an immediate acknowledgement. The back logs each message, and sends nothing.
#[derive(Clone)]
struct Swallows;

impl Behaviour for Swallows {
    fn request(&mut self, cx: &mut Cx<'_>, _: Req, _: &[u8]) {
        let back = cx.node(1, 0);
        cx.send(back, &vec![0; 300 << 10]);
    }
    fn message(&mut self, cx: &mut Cx<'_>, body: &[u8]) {
        cx.log(&body[..8]);
    }
}

#[test]
fn an_acknowledgement_waits_for_no_record() {
    let mut cluster = cluster(Swallows, &["front", "back"], |cluster| cluster.committing = vec![0, 1, BACK]);
    note(&mut cluster, 0);
    cluster.pass(50);
    let back = cluster.host(BACK);
    assert_eq!((back.counted().log_records, back.outside.durable, back.held()), (1, 0, 0));
}

#[derive(Clone, Default)]
struct Ticking(Relay);

impl Behaviour for Ticking {
    const TICKS: bool = true;
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, args: &[u8]) {
        self.0.request(cx, req, args);
    }
    fn message(&mut self, cx: &mut Cx<'_>, body: &[u8]) {
        self.0.message(cx, body);
    }
}

#[test]
fn timers_wait_while_the_journal_is_full() {
    let mut cluster =
        cluster(Ticking::default(), &["front", "back"], |cluster| cluster.limits.queue_bytes = 5000);
    note(&mut cluster, 0);
    cluster.pass(1000);
    let before = cluster.host(BACK).counted().timers_fired;
    cluster.pass(100);
    assert_eq!(cluster.host(BACK).counted().timers_fired, before);
    (0..3).for_each(|node| cluster.sync(node));
    cluster.pass(500);
    assert!(cluster.host(BACK).counted().timers_fired > before, "they go on");
}

/// The other front is down, so the wait for peers to accept the data directory runs to its timeout.
#[test]
fn a_replaced_node_takes_no_request_before_it_has_said_so() {
    let mut cluster = relay();
    cluster.kill(0);
    cluster.kill(1);
    cluster.speculate(0, 9, Vec::new(), &[(8, ALL_RECORDS)]);
    cluster.pass(500);
    note(&mut cluster, 0);
    cluster.pass(500);
    assert_eq!(noted(&mut cluster, BACK), []);
    cluster.pass(2000);
    assert_eq!(noted(&mut cluster, BACK), [0]);
}
