//! Speculative durability, step by step: what leaves when, and what a node does when another one has lost what it took.

#[allow(dead_code)]
use crate::town;

use anabranch_core::host::client::Completion;
use anabranch_core::id::Req;
use anabranch_core::node::{Broken, Layout, instance_of};
use anabranch_core::session::directory::Directory;
use anabranch_core::session::points::{Point, WHOLE};
use anabranch_core::value::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use town::Town;
use town::mock::{ASK, Behaviour, Cx, Mock, Relay};

const BACK: u32 = 2;

/// Two fronts, each with a client, and whatever else there is, whose disks do nothing yet.
fn town(behaviour: impl Behaviour, roles: &'static [&'static str], change: impl FnOnce(&mut Town)) -> Town {
    let mut protocol = Mock::new(behaviour, roles);
    protocol.by = Some(0);
    let mut nodes = vec![1; roles.len()];
    nodes[0] = 2;
    let mut town = Town::new(protocol.shared(), &nodes);
    change(&mut town);
    (0..town.layout.nodes()).for_each(|node| town.speculate(node, 1, Vec::new(), &[]));
    (0..2).for_each(|front| _ = town.client(7 + front));
    town.pass(100);
    town
}

fn relay() -> Town {
    town(Relay::default(), &["front", "back"], |_| {})
}

/// A client sends its front some words.
fn send(town: &mut Town, client: usize, words: &[u64]) {
    ask(town, client, client as u32, words);
}

/// The same with either front.
fn ask(town: &mut Town, client: usize, front: u32, words: &[u64]) {
    let (now, args) = (town.now, bytes(words));
    let route = (0..).find(|&route| instance_of(route, 2) == front).map(u64::from);
    town.clients[client].submit(ASK, &args, route, client as u64, Duration::from_secs(60), now);
}

/// A client asks its front to note its own number, and some time passes.
fn note(town: &mut Town, client: usize) {
    send(town, client, &[client as u64]);
    town.pass(20);
}

/// A node that was killed starts again, and says where it ended.
fn restart(town: &mut Town, node: u32, incarnation: u64, log: Vec<Vec<u8>>, mut ends: Vec<(u64, u64)>) {
    ends.push((incarnation - 1, log.len() as u64));
    town.speculate(node, incarnation, log, &ends);
    town.pass(500);
}

fn bytes(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

fn words(bytes: &[u8]) -> Vec<u64> {
    bytes.chunks(8).map(|word| u64::from_le_bytes(word.try_into().expect("eight bytes"))).collect()
}

fn noted(town: &mut Town, node: u32) -> Vec<u64> {
    let rows = town.host(node).node().rows("state").expect("a table");
    let number = |row: Value| match row {
        Value::Tuple(columns) => match columns[0] {
            Value::Int(n) => n as u64,
            _ => panic!("a number"),
        },
        _ => panic!("a row"),
    };
    rows.into_iter().map(number).collect()
}

fn answers(town: &mut Town, client: usize) -> Vec<Completion> {
    town.pass(20);
    std::mem::take(&mut town.clients[client].done)
}

#[test]
fn messages_leave_at_once_and_answers_when_all_logs_are_stable() {
    let mut town = relay();
    note(&mut town, 0);
    assert_eq!(noted(&mut town, BACK), [0]);
    assert!(answers(&mut town, 0).is_empty(), "neither log is stable");
    town.sync(BACK);
    assert!(answers(&mut town, 0).is_empty(), "the front's is not");
    assert_eq!(town.host(0).waits_for().count(), 0);
    town.sync(0);
    let [answer] = &answers(&mut town, 0)[..] else { panic!("one answer") };
    assert!(answer.outcome.is_ok(), "{answer:?}");

    note(&mut town, 0);
    town.sync(0);
    assert!(answers(&mut town, 0).is_empty(), "the back's is not");
    assert_eq!(town.host(0).waits_for().collect::<Vec<_>>(), [BACK]);
    town.sync(BACK);
    assert_eq!(answers(&mut town, 0).len(), 1);
}

/// The back has its answer for a new thread before it knows that this is one, so the answer does not say what it rests on.
#[test]
fn an_answer_that_was_made_for_a_plain_client_waits() {
    let mut town = town(Strict::default(), &["front", "back"], |_| {});
    town.still.push(BACK);
    town.quick = true;
    let thread = town.client(9);
    ask(&mut town, thread, 0, &[11, 0]);
    town.pass(50);
    town.still.clear();
    town.pass(50);
    ask(&mut town, thread, 0, &[12, 0]);
    assert!(answers(&mut town, thread).is_empty(), "no log is stable");
    (0..3).for_each(|node| town.sync(node));
    assert_eq!(answers(&mut town, thread).len(), 2);
    ask(&mut town, thread, 0, &[13, 0]);
    assert_eq!(answers(&mut town, thread).len(), 1, "from now on at once");
}

/// The back is asked to end while the front goes on sending, and its disk is always a little behind.
#[test]
fn nobody_waits_for_a_node_that_has_ended_in_good_order() {
    let mut town = relay();
    let began = town.now;
    town.host(BACK).stop(began);
    for n in 0.. {
        (0..3).for_each(|node| town.sync(node));
        send(&mut town, 0, &[n]);
        town.pass(20);
        let now = town.now;
        if town.host(BACK).drained(now) {
            break;
        }
    }
    assert!(town.host(BACK).rests_on().count() == 0 && town.now - began < Duration::from_secs(2));
    // Only the empty record that says so may be left for the log's closing sync.
    let desk = &town.host(BACK).outside;
    let unstable = &desk.log.as_ref().expect("it has a log")[desk.stable as usize..];
    assert!(unstable.len() <= 1 && unstable.iter().all(Vec::is_empty), "{unstable:?}");
    town.kill(BACK);
    town.sync(0);
    town.pass(20);
    assert_eq!(town.host(0).rests_on().count(), 0);
}

/// A front loses its disk. The back has kept what it took in its journal, with what that rested on then, and a client has heard of it.
#[test]
fn what_was_answered_outlives_a_lost_disk() {
    let mut town = relay();
    note(&mut town, 0);
    town.sync(0);
    town.sync(BACK);
    assert_eq!(answers(&mut town, 0).len(), 1);
    town.kill(0);
    town.speculate(0, 9, Vec::new(), &[(8, WHOLE)]);
    town.pass(500);
    assert_eq!((noted(&mut town, BACK), town.host(BACK).counted().undone), (vec![0], 0));
}

/// The back logs where one front has ended, while it rests on the other one, which then stays away.
#[test]
fn a_stateless_node_restarts_without_what_it_rested_on() {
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
    let mut town = town(Passes::default(), &["front", "back"], |town| town.stateless = vec![BACK]);
    note(&mut town, 0);
    let log = town.kill(1);
    restart(&mut town, 1, 2, log, Vec::new());
    town.sync(BACK);
    town.kill(0);
    let log = town.kill(BACK);
    assert!(!log.is_empty());
    restart(&mut town, BACK, 2, log, Vec::new());
    note(&mut town, 1);
    town.sync(1);
    assert_eq!(answers(&mut town, 1).len(), 1);
}

/// The back is down when a front says what it has lost, and the front's folder is lost before the back hears of that.
#[test]
fn an_end_outlives_the_folder_that_had_it() {
    let mut town = relay();
    note(&mut town, 0);
    town.sync(BACK);
    let (back, log) = (town.kill(BACK), town.kill(0));
    restart(&mut town, 0, 2, log, Vec::new());
    town.pass(2000);
    town.kill(0);
    town.sync(1);
    let log = town.kill(1);
    restart(&mut town, 1, 2, log, Vec::new());
    restart(&mut town, BACK, 2, back, Vec::new());
    town.speculate(0, 9, Vec::new(), &[(8, WHOLE)]);
    town.pass(2000);
    assert_eq!(noted(&mut town, BACK), []);
}

/// Only the back can tell that the front's folder is an old copy, and it hears of that start late.
#[test]
fn an_old_copy_takes_nothing_from_a_node_that_refuses_it() {
    for late_ms in [500, 3000] {
        let mut town = relay();
        for number in [5, 6] {
            town.pass(100);
            send(&mut town, 0, &[number]);
            town.pass(20);
            town.sync(BACK);
            town.pass(5);
            town.sync(0);
        }
        let log = town.kill(0);
        town.apart = vec![(0, BACK), (BACK, 0)];
        town.speculate(0, 2, Vec::new(), &[(1, 0)]);
        town.pass(late_ms);
        town.apart.clear();
        town.pass(2000);
        assert!(matches!(&town.ended[..], [(0, why)] if why.contains("lacks")), "{:?}", town.ended);
        restart(&mut town, 0, 3, log, Vec::new());
        assert_eq!((noted(&mut town, BACK), town.host(BACK).counted().undone), (vec![5, 6], 0));
    }
}

/// The other front might refuse the folder.
#[test]
fn nobody_hears_where_a_log_ended_before_all_have_judged_its_folder() {
    let mut town = relay();
    note(&mut town, 0);
    let log = town.kill(0);
    town.still.push(1);
    restart(&mut town, 0, 2, log, Vec::new());
    town.pass(1000);
    assert_eq!(noted(&mut town, BACK), [0]);
    town.pass(1000);
    assert_eq!(noted(&mut town, BACK), [], "who is silent for long is not waited for");
}

/// The back lives and has taken two numbers. It gives up the one that is lost, keeps the other, and its client notices nothing.
#[test]
fn a_node_that_lives_goes_back_and_takes_the_rest_again() {
    let mut town = relay();
    note(&mut town, 0);
    note(&mut town, 1);
    assert_eq!(noted(&mut town, BACK), [0, 1]);
    // What the back has written cannot save what the front has lost.
    town.sync(BACK);
    let log = town.kill(0);
    assert!(log.is_empty());
    town.speculate(0, 2, log, &[(1, 0)]);
    town.pass(500);
    assert_eq!(noted(&mut town, BACK), [1]);
    assert_eq!(town.host(BACK).counted().undone, 1);
    assert!(answers(&mut town, 1).is_empty());
    town.sync(1);
    town.sync(BACK);
    let [answer] = &answers(&mut town, 1)[..] else { panic!("one answer") };
    assert!(answer.outcome.is_ok(), "{answer:?}");
    assert!(answers(&mut town, 0).iter().all(|answer| answer.outcome.is_err()), "nobody knows");

    // The log says what is void.
    let log = town.kill(BACK);
    let end = log.len() as u64;
    town.speculate(BACK, 2, log, &[(1, end)]);
    assert_eq!(noted(&mut town, BACK), [1]);
}

/// Rules may count on it: `start` comes alone, and `gone` after its request.
#[test]
fn what_came_in_several_macro_steps_is_taken_again_in_as_many() {
    let mut town = relay();
    note(&mut town, 0);
    // From the first answer on, the other front rests on the first one.
    (0..11).for_each(|_| note(&mut town, 1));
    let (log, before) = (town.kill(0), town.host(1).counted().steps);
    town.speculate(0, 2, log, &[(1, 0)]);
    town.pass(500);
    assert_eq!(noted(&mut town, BACK), [1]);
    let steps = town.host(1).counted().steps - before;
    assert!(steps >= 10, "ten requests in {steps} macro-steps");
}

/// A node that has restarted finds what it took on its disk, and learns only then that it is void.
#[test]
fn a_recovered_node_goes_back_when_it_hears_what_was_lost() {
    let mut town = relay();
    note(&mut town, 0);
    town.sync(BACK);
    let (front, back) = (town.kill(0), town.kill(BACK));
    let end = back.len() as u64;
    town.speculate(BACK, 2, back, &[(1, end)]);
    town.pass(50);
    assert_eq!(noted(&mut town, BACK), [0]);
    town.speculate(0, 2, front, &[(1, 0)]);
    town.pass(3000);
    assert_eq!((noted(&mut town, BACK), town.host(BACK).counted().undone), (vec![], 1));
    assert!(town.ended.is_empty(), "{:?}", town.ended);
}

/// What was on the disk when a node died is not lost, and nobody goes back.
#[test]
fn what_was_stable_stays_with_all() {
    let mut town = relay();
    note(&mut town, 0);
    town.sync(0);
    let log = town.kill(0);
    let end = log.len() as u64;
    assert!(end > 0);
    town.speculate(0, 2, log, &[(1, end)]);
    town.pass(500);
    assert_eq!((noted(&mut town, 0), noted(&mut town, BACK)), (vec![0], vec![0]));
    assert_eq!(town.host(BACK).counted().undone, 0);
}

/// What can never be undone is forgotten, and what came later can still be.
#[test]
fn a_node_goes_back_beyond_what_it_meant_to_forget_next() {
    let mut town = town(Relay::default(), &["front", "back"], |town| town.limits.snapshot_bytes = 0);
    note(&mut town, 1);
    (0..3).for_each(|node| town.sync(node));
    town.pass(500);
    note(&mut town, 0);
    town.pass(500);
    let log = town.kill(0);
    restart(&mut town, 0, 2, log, Vec::new());
    assert_eq!((noted(&mut town, BACK), town.host(BACK).counted().undone), (vec![1], 1));
}

/// The back dies again before anybody can say what its log rests on. What it took meanwhile was in flight when it died; nobody is told that
/// it was noted, and all go on.
#[test]
fn a_node_dies_while_it_does_not_know_what_it_has() {
    let mut town = relay();
    note(&mut town, 0);
    town.sync(BACK);
    let (front, back) = (town.kill(0), town.kill(BACK));
    let first = back.len() as u64;
    restart(&mut town, BACK, 2, back, Vec::new());
    note(&mut town, 1);
    (1..3).for_each(|node| town.sync(node));
    assert!(answers(&mut town, 1).is_empty(), "it rests on what the front has lost");
    assert_eq!(noted(&mut town, BACK), [0, 1]);
    let back = town.kill(BACK);
    restart(&mut town, BACK, 3, back, vec![(1, first)]);
    restart(&mut town, 0, 2, front, Vec::new());
    assert!(noted(&mut town, BACK).is_empty());
    assert!(answers(&mut town, 1).iter().all(|answer| answer.outcome.is_err()));
    note(&mut town, 1);
    (0..3).for_each(|node| town.sync(node));
    assert!(answers(&mut town, 1).iter().any(|answer| answer.outcome.is_ok()));
    assert!(town.ended.is_empty(), "{:?}", town.ended);
}

/// One front cannot reach the other, on whose log its answer waits. The back has heard.
#[test]
fn who_is_out_of_reach_is_asked_after() {
    let mut town = town(Relay::default(), &["front", "back"], |town| town.apart.push((1, 0)));
    note(&mut town, 0);
    note(&mut town, 1);
    (0..3).for_each(|node| town.sync(node));
    town.pass(300);
    let [answer] = &answers(&mut town, 1)[..] else { panic!("one answer") };
    assert!(answer.outcome.is_ok(), "{answer:?}");
}

/// One front joins when the others serve already.
#[test]
fn a_newcomer_takes_part() {
    const NEW: u32 = 1;
    let mut town =
        town(Relay::default(), &["front", "back"], |town| town.directory = Directory::without([NEW]));
    note(&mut town, 0);
    (0..3).for_each(|node| town.sync(node));
    assert_eq!(answers(&mut town, 0).len(), 1);
    assert!(town.host(BACK).change(0, None).is_err(), "answers may rest on its log");
    town.host(BACK).change(NEW, "10.0.0.7:1".parse().ok()).expect("there is a seat");
    town.pass(1500);
    note(&mut town, NEW as usize);
    assert!(answers(&mut town, NEW as usize).is_empty(), "its log is not stable");
    (0..3).for_each(|node| town.sync(node));
    let [answer] = &answers(&mut town, NEW as usize)[..] else { panic!("one answer") };
    assert!(answer.outcome.is_ok(), "{answer:?}");
    assert_eq!(noted(&mut town, BACK), [0, 1]);
    // A thread is told of the change before it is told whether the node speculates.
    town.quick = true;
    let thread = town.client(9);
    ask(&mut town, thread, 0, &[2]);
    town.pass(100);
    assert_eq!(answers(&mut town, thread).len(), 1);
}

/// Fronts pass pairs on, and the back keeps the second of each under the first, which must not change.
#[derive(Clone, Default)]
struct Strict(BTreeMap<u64, u64>);

/// The key for which a function of its says so, by a panic.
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

/// The back holds what one front has lost, and takes from the other what came instead. That is no fault of the program.
#[test]
fn a_fault_in_a_void_state_is_void() {
    for key in [1, PANICS] {
        let mut town = town(Strict::default(), &["front", "back"], |_| {});
        send(&mut town, 0, &[key, 10]);
        town.pass(20);
        send(&mut town, 1, &[key, 20]);
        town.pass(20);
        assert_eq!(noted(&mut town, BACK), [10], "{:?}", town.ended);
        let log = town.kill(0);
        restart(&mut town, 0, 2, log, Vec::new());
        assert_eq!(noted(&mut town, BACK), [20], "{:?}", town.ended);
        (1..3).for_each(|node| town.sync(node));
        let [answer] = &answers(&mut town, 1)[..] else { panic!("one answer") };
        assert!(answer.outcome.is_ok(), "{answer:?}");
    }
}

/// If nothing was lost it is one, and said as soon as that is known.
#[test]
fn a_fault_in_a_certain_state_ends_the_node() {
    for key in [1, PANICS] {
        let mut town = town(Strict::default(), &["front", "back"], |_| {});
        send(&mut town, 0, &[key, 10]);
        town.pass(20);
        send(&mut town, 1, &[key, 20]);
        town.pass(300);
        town.sync(0);
        town.pass(300);
        assert!(town.ended.is_empty(), "{:?}", town.ended);
        town.sync(1);
        town.pass(20);
        let [(BACK, reason)] = &town.ended[..] else { panic!("{:?}", town.ended) };
        assert!(reason.contains("two values for one key"), "{reason}");
    }
}

/// All that the back took is certain, but the arbiter could still cut off what it made of that.
#[test]
fn a_fault_waits_for_the_arbiters_word() {
    let mut town = town(Strict::default(), &["front", "back"], |town| {
        (town.cut_off, town.committing) = (Some(Duration::from_secs(5)), vec![1]);
    });
    for value in [10, 20] {
        send(&mut town, 1, &[1, value]);
        town.pass(20);
        (0..2).for_each(|front| town.sync(front));
        town.pass(300);
    }
    assert!(town.ended.is_empty() && town.host(BACK).is_in_doubt(), "{:?}", town.ended);
    town.sync(BACK);
    town.pass(300);
    assert!(matches!(&town.ended[..], [(BACK, _)]), "{:?}", town.ended);
}

/// Fronts pass numbers on; the back has each called outside, and tells the archive, which answers.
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

/// The archive is under group commit, and functions outside cannot take anything back: neither hears of what was lost, and both hear of the
/// rest, once.
#[test]
fn what_is_outside_hears_only_what_is_certain() {
    const ARCHIVE: u32 = 3;
    let roles = &["front", "back", "archive"];
    let mut town = town(Reports::default(), roles, |town| town.committing.push(ARCHIVE));
    note(&mut town, 0);
    note(&mut town, 1);
    town.sync(1);
    town.sync(BACK);
    town.pass(500);
    let heard = |town: &mut Town| (words(&town.host(BACK).outside.called), noted(town, ARCHIVE));
    assert_eq!(heard(&mut town), (vec![], vec![]));
    let log = town.kill(0);
    restart(&mut town, 0, 2, log, Vec::new());
    assert_eq!(heard(&mut town), (vec![], vec![]), "the back's log is not stable again");
    town.sync(BACK);
    town.pass(20);
    assert_eq!(heard(&mut town), (vec![1], vec![1]));
    assert!(answers(&mut town, 1).is_empty(), "the archive's log is not stable");
    town.sync(ARCHIVE);
    assert_eq!(answers(&mut town, 1).len(), 1);
    // Its frames are in order after some were taken back.
    note(&mut town, 1);
    (0..4).for_each(|node| town.sync(node));
    town.pass(20);
    town.sync(ARCHIVE);
    assert_eq!(answers(&mut town, 1).len(), 1);
    assert!(town.ended.is_empty(), "{:?}", town.ended);
}

/// The archive takes whatever it is sent. That nothing may leave yet is not its fault.
#[test]
fn nobody_is_given_up_for_what_could_not_leave() {
    let mut town = town(Relay::default(), &["front", "back"], |town| {
        town.committing.push(BACK);
        town.limits.queue_bytes = 1000;
    });
    (0..100).for_each(|_| send(&mut town, 0, &[0]));
    town.pass(500);
    assert!(noted(&mut town, BACK).is_empty());
    assert_eq!(town.host(0).counted().given_up, 0);
}

/// Fronts pass on what they are asked and keep nothing; the back answers.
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

/// A front that may have been replaced has nothing to store. What it says counts once its log has taken a record since.
#[test]
fn what_a_contested_node_says_rests_on_its_next_record() {
    let mut town = town(Passes, &["front", "back"], |_| {});
    note(&mut town, 1);
    assert_eq!(answers(&mut town, 1).len(), 1);
    town.host(0).outside.contested = true;
    note(&mut town, 0);
    assert!(answers(&mut town, 0).is_empty());
    assert_eq!(town.host(BACK).waits_for().collect::<Vec<_>>(), [0]);
    town.sync(0);
    assert_eq!(answers(&mut town, 0).len(), 1);
}

fn passed(town: &mut Town, client: usize) -> Vec<(u64, bool)> {
    town.pass(20);
    std::mem::take(&mut town.clients[client].passed)
}

/// A client that speculates does not wait for any log, and can ask later whether what it heard stands.
#[test]
fn a_barrier_says_when_quick_answers_are_certain() {
    let mut town = town(Relay::default(), &["front", "back"], |town| town.quick = true);
    town.clients[0].barrier(1);
    assert_eq!(passed(&mut town, 0), [(1, true)], "it has heard nothing");
    note(&mut town, 0);
    let [answer] = &answers(&mut town, 0)[..] else { panic!("one answer") };
    assert!(answer.outcome.is_ok(), "{answer:?}");
    town.clients[0].barrier(2);
    assert_eq!(passed(&mut town, 0), []);
    town.sync(0);
    assert_eq!(passed(&mut town, 0), [], "the back's log is not stable");
    town.sync(BACK);
    assert_eq!(passed(&mut town, 0), [(2, true)]);
}

/// The back has heard that the front's record is stable, and has had nothing to write since.
#[test]
fn what_was_certain_is_not_awaited_again_after_a_crash() {
    let mut town = relay();
    note(&mut town, 0);
    for _ in 0..10 {
        (0..3).for_each(|node| town.sync(node));
        town.pass(200);
    }
    town.kill(0);
    let log = town.kill(BACK);
    restart(&mut town, BACK, 2, log, Vec::new());
    assert_eq!(town.host(BACK).rests_on().next(), None);
}

#[test]
fn what_is_certain_is_forgotten_before_there_is_no_room() {
    let mut town = town(Relay::default(), &["front", "back"], |town| town.limits.queue_bytes = 20_000);
    for _ in 0..100 {
        (0..10).for_each(|_| send(&mut town, 0, &[0]));
        town.pass(100);
        (0..3).for_each(|node| town.sync(node));
        town.pass(100);
        assert_eq!(answers(&mut town, 0).len(), 10);
    }
}

/// The front is under group commit from its next start on.
#[test]
fn nobody_waits_for_the_word_of_a_node_that_speculates_no_more() {
    for committing in [vec![0], vec![0, 1, BACK]] {
        let mut town = town(Relay::default(), &["front", "back"], |town| town.quick = true);
        note(&mut town, 0);
        assert_eq!(answers(&mut town, 0).len(), 1);
        (0..3).for_each(|node| _ = town.kill(node));
        town.committing = committing;
        (0..3).for_each(|node| restart(&mut town, node, 2, Vec::new(), Vec::new()));
        town.pass(2000);
        town.clients[0].barrier(1);
        assert_eq!(passed(&mut town, 0), [(1, false)]);
    }
}

/// Nodes would judge by numbers that they are going to use again.
#[test]
fn a_thread_is_undone_when_all_nodes_go_back_to_copies() {
    let mut town = town(Relay::default(), &["front", "back"], |town| town.quick = true);
    let restart_all = |town: &mut Town, incarnation| {
        (0..3).for_each(|node| _ = town.kill(node));
        // Clients find that nobody listens.
        town.pass(200);
        (0..3).for_each(|node| restart(town, node, incarnation, Vec::new(), Vec::new()));
        town.pass(2000);
    };
    restart_all(&mut town, 3);
    note(&mut town, 0);
    assert!(answers(&mut town, 0)[0].outcome.is_ok());
    restart_all(&mut town, 2);
    (0..2).for_each(|client| town.clients[client].barrier(1));
    assert_eq!((passed(&mut town, 0), passed(&mut town, 1)), (vec![(1, false)], vec![(1, true)]));
}

/// What it asked for because of an answer is undone with the answer, wherever it asked.
#[test]
fn what_came_of_a_quick_answer_is_lost_with_it() {
    let mut town = town(Relay::default(), &["front", "back"], |town| town.quick = true);
    note(&mut town, 0);
    assert_eq!(answers(&mut town, 0).len(), 1);
    let log = town.kill(0);
    ask(&mut town, 0, 1, &[5]);
    note(&mut town, 1);
    assert_eq!(noted(&mut town, BACK), [0, 1, 5]);
    assert_eq!(answers(&mut town, 0).len(), 1);
    (1..3).for_each(|node| town.sync(node));
    town.clients[0].barrier(1);
    assert_eq!(passed(&mut town, 0), [], "nobody can say before the front is back");
    restart(&mut town, 0, 2, log, Vec::new());
    assert_eq!(passed(&mut town, 0), [(1, false)]);
    assert_eq!((noted(&mut town, 1), noted(&mut town, BACK)), (vec![1], vec![1]));
    note(&mut town, 0);
    assert!(answers(&mut town, 0).iter().all(|answer| answer.outcome.is_err()), "it has to begin anew");
}

/// A relay whose fronts note 100 more than the number of a client that has gone.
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
fn no_client_has_gone_from_a_request_that_is_void() {
    for goes_first in [false, true] {
        let mut town = town(Watcher::default(), &["front", "back"], |town| town.quick = true);
        note(&mut town, 0);
        let log = town.kill(0);
        town.still.push(BACK);
        ask(&mut town, 0, 1, &[5]);
        town.pass(20);
        town.clients[0].abandon(|_| goes_first);
        town.pass(20);
        assert_eq!(noted(&mut town, 1).contains(&105), goes_first);
        restart(&mut town, 0, 2, log, Vec::new());
        town.clients[0].abandon(|_| true);
        town.still.clear();
        town.pass(2000);
        assert_eq!(noted(&mut town, 1), []);
    }
}

/// Otherwise its request would wait for ever.
#[test]
fn a_client_has_gone_if_its_answer_is_taken_back() {
    for stands in [false, true] {
        let mut town = town(Watcher::default(), &["front", "back"], |town| town.quick = true);
        note(&mut town, 0);
        assert_eq!(answers(&mut town, 0).len(), 1);
        if stands {
            (0..3).for_each(|node| town.sync(node));
        } else {
            let log = town.kill(BACK);
            restart(&mut town, BACK, 2, log, Vec::new());
        }
        town.clients[0].barrier(1);
        assert_eq!(passed(&mut town, 0), [(1, stands)]);
        town.pass(20);
        assert_eq!(noted(&mut town, 0).contains(&100), !stands);
        town.clients.clear();
        town.pass(20);
        assert_eq!(noted(&mut town, 0).contains(&100), !stands, "after its connection has ended");
    }
}

#[test]
fn a_barrier_ends_when_the_nodes_were_rescaled() {
    let mut town = town(Relay::default(), &["front", "back"], |town| town.quick = true);
    note(&mut town, 0);
    (0..3).for_each(|node| _ = town.kill(node));
    town.clients[0].barrier(1);
    town.pass(2000);
    assert_eq!(passed(&mut town, 0), []);
    town.layout = Layout::of(&[3, 1]).into();
    (0..4).for_each(|node| restart(&mut town, node, 2, Vec::new(), Vec::new()));
    town.pass(2000);
    assert_eq!(passed(&mut town, 0), [(1, false)]);
}

/// The back goes back to before its start, a tick breaks once more, and a message comes while it stands still.
#[test]
fn a_start_comes_alone_after_a_void_fault() {
    let mut town = town(Strict::default(), &["front", "back"], |_| {});
    send(&mut town, 0, &[5, 50]);
    town.pass(20);
    town.sync(BACK);
    let log = town.kill(BACK);
    restart(&mut town, BACK, 2, log, Vec::new());
    for value in [10, 20] {
        send(&mut town, 1, &[1, value]);
        town.pass(20);
    }
    let log = town.kill(0);
    restart(&mut town, 0, 2, log, Vec::new());
    send(&mut town, 0, &[7, 70]);
    town.pass(2000);
    assert!(town.host(BACK).is_in_doubt() && noted(&mut town, BACK).is_empty());
    let log = town.kill(1);
    restart(&mut town, 1, 2, log, Vec::new());
    town.pass(2000);
    assert_eq!((noted(&mut town, BACK), town.host(BACK).is_in_doubt()), (vec![70], false));
}

/// As a participant does that is opened after a change of durability.
#[test]
fn who_comes_to_rest_on_nodes_that_speculate_no_more_is_undone() {
    let mut town = town(Relay::default(), &["front", "back"], |town| {
        (town.quick, town.committing) = (true, vec![0, 1, BACK]);
    });
    town.clients[0].rest_on(&Point { node: 0, incarnation: 1, record: 1 }.into());
    town.clients[0].barrier(1);
    assert_eq!(passed(&mut town, 0), [(1, false)]);
}

/// Fronts send so much that it is acknowledged at once; the back writes, and says nothing.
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
    let mut town = town(Swallows, &["front", "back"], |town| town.committing = vec![0, 1, BACK]);
    note(&mut town, 0);
    town.pass(50);
    let back = town.host(BACK);
    assert_eq!((back.counted().log_records, back.outside.stable, back.held()), (1, 0, 0));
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
    let mut town = town(Ticking::default(), &["front", "back"], |town| town.limits.queue_bytes = 5000);
    note(&mut town, 0);
    town.pass(1000);
    let before = town.host(BACK).counted().timers_fired;
    town.pass(100);
    assert_eq!(town.host(BACK).counted().timers_fired, before);
    (0..3).for_each(|node| town.sync(node));
    town.pass(500);
    assert!(town.host(BACK).counted().timers_fired > before, "they go on");
}

/// The other front is down, so the trial takes its time.
#[test]
fn a_replaced_node_takes_no_request_before_it_has_said_so() {
    let mut town = relay();
    town.kill(0);
    town.kill(1);
    town.speculate(0, 9, Vec::new(), &[(8, WHOLE)]);
    town.pass(500);
    note(&mut town, 0);
    town.pass(500);
    assert_eq!(noted(&mut town, BACK), []);
    town.pass(2000);
    assert_eq!(noted(&mut town, BACK), [0]);
}
