//! Nodes that fall silent, and nodes that leave, while others rest on their logs.

#[allow(dead_code)]
use crate::town;

use anabranch_core::node::{NodeIndex, instance_of};
use anabranch_core::session::directory::Directory;
use anabranch_core::session::points::WHOLE;
use anabranch_core::value::Value;
use std::time::Duration;
use town::Town;
use town::mock::{ASK, Mock, Relay};

/// Two fronts, of which the first is the arbiter, each with a client, and a back that both tell what they are asked to note.
const ARBITER: u32 = 0;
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

/// Time passes, and disks work, but for those of nodes that are stopped.
fn serve(town: &mut Town, ms: u64) {
    for _ in 0..ms / 5 {
        town.pass(5);
        let runs = |node: &u32| !town.still.contains(node);
        let run: Vec<u32> = town.hosts.iter().map(|(node, _)| *node).filter(runs).collect();
        run.into_iter().for_each(|node| town.sync(node));
    }
}

/// The client of a front asks it to note a number.
fn ask(town: &mut Town, front: u32, number: u64) {
    let route = (0..).find(|&route| instance_of(route, 2) == front).map(u64::from);
    let (now, client) = (town.now, front as usize);
    town.clients[client].submit(ASK, &number.to_le_bytes(), route, number, Duration::from_secs(60), now);
}

/// Which numbers have been answered since the last look.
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

/// A front falls silent after the back has taken a number from it that is on no disk.
fn silent(change: impl FnOnce(&mut Town)) -> Town {
    let mut town = town(change);
    ask(&mut town, FRONT, 1);
    serve(&mut town, 50);
    assert_eq!(answered(&mut town, FRONT), [1]);
    ask(&mut town, FRONT, 2);
    town.pass(20);
    town.still.push(FRONT);
    ask(&mut town, ARBITER, 3);
    serve(&mut town, 500);
    assert_eq!((answered(&mut town, ARBITER), noted(&mut town, BACK)), (vec![], vec![1, 2, 3]));
    town
}

#[test]
fn others_go_on_without_who_is_silent_and_it_drops_the_rest() {
    let mut town = silent(|_| {});
    assert_eq!(town.host(ARBITER).waits_for().collect::<Vec<_>>(), [FRONT]);
    serve(&mut town, 1500);
    assert_eq!((answered(&mut town, ARBITER), noted(&mut town, BACK)), (vec![3], vec![1, 3]));
    assert_eq!((town.host(ARBITER).counted().cut_off, town.host(BACK).counted().undone), (1, 1));

    // Its disk has taken the number meanwhile, which is void all the same.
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

/// It talks, and its disk does not work.
#[test]
fn others_go_on_without_a_node_whose_disk_hangs() {
    let mut town = town(|_| {});
    ask(&mut town, FRONT, 1);
    town.pass(20);
    ask(&mut town, ARBITER, 2);
    let mut others_serve = |ms: u64| {
        for _ in 0..ms / 5 {
            town.pass(5);
            [ARBITER, BACK].into_iter().for_each(|node| town.sync(node));
        }
        answered(&mut town, ARBITER)
    };
    assert_eq!(others_serve(500), []);
    assert_eq!(others_serve(1500), [2]);
    assert_eq!(noted(&mut town, BACK), [2]);
    assert!(matches!(town.ended[..], [(FRONT, _)]), "{:?}", town.ended);
}

/// The back has sent the front something that it has given up since. The front's new folder knows nothing of that.
#[test]
fn who_is_replaced_after_it_was_cut_off_takes_nothing_void() {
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
    town.speculate(FRONT, 9, Vec::new(), &[(8, WHOLE)]);
    serve(&mut town, 1000);
    assert!(answered(&mut town, FRONT).is_empty() && town.ended.is_empty(), "{:?}", town.ended);
    assert_eq!(town.host(FRONT).counted().messages_in, 0);
    ask(&mut town, FRONT, 2);
    serve(&mut town, 500);
    assert_eq!((answered(&mut town, FRONT), noted(&mut town, BACK)), (vec![2], vec![2]));
}

/// It could not cut such a life off.
#[test]
fn nobody_rests_on_a_life_that_the_arbiter_has_not_heard_of() {
    let mut town = town(|_| {});
    let log = town.kill(FRONT);
    town.apart = vec![(ARBITER, FRONT), (FRONT, ARBITER)];
    town.speculate(FRONT, 2, log, &[(1, 0)]);
    serve(&mut town, 1000);
    ask(&mut town, FRONT, 1);
    serve(&mut town, 500);
    ask(&mut town, ARBITER, 2);
    serve(&mut town, 2000);
    assert_eq!((answered(&mut town, ARBITER), noted(&mut town, BACK)), (vec![2], vec![2]));
    town.apart.clear();
    serve(&mut town, 15_000);
    assert_eq!(noted(&mut town, BACK), [1, 2]);
}

/// All stand still, as on a machine that is paused, and the arbiter goes on first.
#[test]
fn the_arbiter_does_not_take_its_own_pause_for_silence() {
    let mut town = town(|_| {});
    town.still = vec![ARBITER, FRONT, BACK];
    town.pass(3000);
    town.still.remove(0);
    serve(&mut town, 200);
    town.still.clear();
    serve(&mut town, 2000);
    assert_eq!((town.host(ARBITER).counted().cut_off, town.ended.len()), (0, 0));
}

/// The decision is in the arbiter's log, so that it stands when all have died, too.
#[test]
fn who_dies_while_it_is_cut_off_drops_the_rest_too() {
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

/// Only the back's log has the cut.
#[test]
fn a_cut_outlives_the_folder_of_the_arbiter() {
    let mut town = silent(|_| {});
    serve(&mut town, 1500);
    town.sync(FRONT);
    town.kill(ARBITER);
    for node in [BACK, FRONT] {
        let log = town.kill(node);
        let end = log.len() as u64;
        town.speculate(node, 2, log, &[(1, end)]);
    }
    town.still.clear();
    serve(&mut town, 1000);
    assert!(matches!(&town.ended[..], [(FRONT, why)] if why.contains("was silent")), "{:?}", town.ended);
}

/// It has cut off everybody while it was out of reach, and tells a node that has lost its disk.
#[test]
fn a_replaced_arbiter_takes_nothing_that_was_answered() {
    let restart = |town: &mut Town, node: u32, life: u64, log: Vec<Vec<u8>>, ends: &[(u64, u64)]| {
        let ends = [ends, &[(life - 1, log.len() as u64)]].concat();
        town.speculate(node, life, log, &ends);
    };
    for (is_down, misleads_arbiter) in [(false, false), (true, false), (true, true)] {
        let mut town = town(|_| {});
        [FRONT, BACK].into_iter().for_each(|node| town.part(ARBITER, node));
        serve(&mut town, 2000);
        assert_eq!(town.host(ARBITER).counted().cut_off, 2);
        let old = town.kill(ARBITER);
        town.apart.clear();
        town.speculate(ARBITER, 9, Vec::new(), &[(8, WHOLE)]);
        ask(&mut town, FRONT, 1);
        serve(&mut town, 12_000);
        assert_eq!(answered(&mut town, FRONT), [1]);

        let [new, _] = [ARBITER, BACK].map(|node| town.kill(node));
        let front = is_down.then(|| town.kill(FRONT));
        town.part(FRONT, ARBITER);
        restart(&mut town, ARBITER, 2, old, &[]);
        town.speculate(BACK, 9, Vec::new(), &[(8, WHOLE)]);
        town.still.push(FRONT);
        serve(&mut town, 300);
        town.still.clear();
        serve(&mut town, 300);
        let front = front.unwrap_or_else(|| {
            assert!(town.host(FRONT).warnings().any(|why| why.starts_with("node.2 ignores")));
            town.kill(FRONT)
        });
        if misleads_arbiter {
            town.kill(ARBITER);
            town.speculate(ARBITER, 20, Vec::new(), &[(19, WHOLE)]);
            serve(&mut town, 3000);
        }
        restart(&mut town, FRONT, 2, front, &[]);
        serve(&mut town, 2000);
        assert!(town.ended.is_empty(), "{:?}", town.ended);

        town.apart.clear();
        if !misleads_arbiter {
            town.kill(ARBITER);
            restart(&mut town, ARBITER, 10, new, &[(8, WHOLE)]);
        }
        serve(&mut town, 12_000);
        ask(&mut town, FRONT, 2);
        serve(&mut town, 1000);
        assert_eq!((answered(&mut town, FRONT), noted(&mut town, FRONT)), (vec![2], vec![1, 2]));
        assert_eq!(town.host(FRONT).warnings().count(), 0);
    }
}

/// What was vouched for, only the silent node still knows when the arbiter has died: so all wait, and are told for whom.
#[test]
fn while_both_are_down_others_wait() {
    let mut town = silent(|_| {});
    let log = town.kill(ARBITER);
    let end = log.len() as u64;
    serve(&mut town, 300);
    ask(&mut town, ARBITER, 5);
    town.speculate(ARBITER, 2, log, &[(1, end)]);
    serve(&mut town, 4000);
    assert!(answered(&mut town, ARBITER).is_empty(), "it rests on what the front may have promised");
    assert_eq!(town.host(ARBITER).waits_for().collect::<Vec<_>>(), [FRONT]);
    assert_eq!(noted(&mut town, BACK).len(), 4);
    town.still.clear();
    serve(&mut town, 1000);
    assert!(!answered(&mut town, ARBITER).is_empty());
    assert!(town.ended.is_empty(), "{:?}", town.ended);
}

/// Its absence delays answers, and nothing else.
#[test]
fn without_the_arbiter_answers_wait_for_it() {
    let mut town = town(|_| {});
    town.still.push(ARBITER);
    ask(&mut town, FRONT, 1);
    serve(&mut town, 3000);
    assert_eq!((answered(&mut town, FRONT), noted(&mut town, BACK)), (vec![], vec![1]));
    assert!(town.host(FRONT).waits_for().any(|node| node == ARBITER));
    town.still.clear();
    serve(&mut town, 500);
    assert_eq!(answered(&mut town, FRONT), [1]);
}

/// After a while the front's log says that its state is certain. That record is no change.
#[test]
fn what_rests_on_no_change_does_not_wait_for_the_arbiter() {
    let mut town = town(|_| {});
    // The second record rests on the back.
    for number in [0, 1] {
        ask(&mut town, FRONT, number);
        town.pass(10);
    }
    serve(&mut town, 30);
    town.kill(ARBITER);
    serve(&mut town, 500);
    let (route, now) = ((0..).find(|&route| instance_of(route, 2) == FRONT).map(u64::from), town.now);
    town.clients[FRONT as usize].submit(ASK, &[], route, 2, Duration::from_secs(60), now);
    serve(&mut town, 50);
    assert_eq!(answered(&mut town, FRONT), [0, 1, 2]);
}

/// Others have taken what it noted last, and one of them is down when it leaves.
#[test]
fn who_leaves_says_where_its_log_ends() {
    for cut_off in [None, Some(Duration::from_secs(1))] {
        let mut town = town(|town| town.cut_off = cut_off);
        ask(&mut town, FRONT, 1);
        town.pass(20);
        town.sync(BACK);
        let log = town.kill(BACK);
        assert_eq!(log.len(), 1);
        assert!(town.host(ARBITER).change(FRONT, None).is_err(), "only it knows where its log ends");
        town.host(FRONT).change(FRONT, None).expect("it may leave");
        serve(&mut town, 500);
        let [(FRONT, why)] = &town.ended[..] else { panic!("{:?}", town.ended) };
        assert!(why.contains("this node was removed"), "{why}");
        let directory: Directory = town.host(ARBITER).directory().clone();
        assert!(directory.is_absent(FRONT));

        // What the back took from it stands, and nobody waits.
        town.speculate(BACK, 2, log, &[(1, 1)]);
        serve(&mut town, 1000);
        ask(&mut town, ARBITER, 2);
        serve(&mut town, 500);
        assert_eq!((answered(&mut town, ARBITER), noted(&mut town, BACK)), (vec![2], vec![1, 2]));
        assert_eq!(town.host(BACK).rests_on().count(), 0);
    }
}

/// The arbiter's log has the cut, and not the return.
#[test]
fn who_came_back_is_not_taken_for_cut_off_by_a_restarted_arbiter() {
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
    let log = town.kill(ARBITER);
    let end = log.len() as u64;
    town.speculate(ARBITER, 2, log, &[(1, end)]);
    serve(&mut town, 2000);
    let now = town.now;
    assert!(!town.host(ARBITER).peer(NodeIndex(FRONT), now).cut_off);
    assert!(town.host(ARBITER).change(FRONT, None).is_err(), "its second life is not void");
}

/// Who was cut off needs not be asked.
#[test]
fn who_is_silent_can_be_removed() {
    let mut town = silent(|_| {});
    serve(&mut town, 1500);
    town.host(ARBITER).change(FRONT, None).expect("the arbiter knows where its log ends");
    serve(&mut town, 300);
    assert!(town.host(BACK).directory().is_absent(FRONT));
    assert!(town.host(FRONT).change(ARBITER, None).is_err(), "the arbiter stays");
}

/// While the back is down, no life of the front lasts until its folder is accepted: so none says where the first has ended.
#[test]
fn lives_that_report_nothing_do_not_put_off_a_cut() {
    let mut town = silent(|town| town.cut_off = Some(Duration::from_secs(3)));
    let mut log = town.kill(FRONT);
    town.still = vec![BACK];
    for life in 2..7 {
        let end = log.len() as u64;
        town.speculate(FRONT, life, log, &[(life - 1, end)]);
        serve(&mut town, 800);
        log = town.left.remove(&FRONT).unwrap_or_else(|| town.kill(FRONT));
    }
    assert!(town.host(ARBITER).peer(NodeIndex(FRONT), Duration::ZERO).cut_off);
}

/// Under a second arbiter, nodes note how far they are vouched for. The back's disk is always 300 ms behind, so the last note is never stable.
#[test]
fn a_slow_disk_gets_snapshots_under_a_replaced_arbiter() {
    let mut town = town(|_| {});
    town.kill(ARBITER);
    town.speculate(ARBITER, 9, Vec::new(), &[(8, WHOLE)]);
    serve(&mut town, 3000);
    let mut written = std::collections::VecDeque::new();
    for number in 0..200 {
        ask(&mut town, FRONT, number);
        town.pass(20);
        [ARBITER, FRONT].into_iter().for_each(|node| town.sync(node));
        let desk = &mut town.host(BACK).outside;
        written.push_back(desk.log.as_ref().expect("it logs").len() as u64);
        if written.len() > 15 {
            desk.stable = written.pop_front().expect("there are some");
        }
        desk.wants_snapshot = number > 50;
    }
    assert!(town.host(BACK).counted().snapshots > 0, "{:?}", town.ended);
}

#[test]
fn orderly_stops_raise_no_warning() {
    for orderly in [false, true] {
        let (mut town, mut ends) = (town(|_| {}), Vec::new());
        for life in 1..3 {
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
            ends.push((life, log.len() as u64));
            town.speculate(BACK, life + 1, log, &ends);
            serve(&mut town, 3000);
        }
        assert_eq!(town.host(ARBITER).counted().cut_off, 2);
        assert_eq!(town.host(ARBITER).warnings().count(), usize::from(!orderly));
    }
}

fn at(port: u16) -> Option<std::net::SocketAddr> {
    Some(([10, 0, 0, 7], port).into())
}

/// The front leaves in this life, and joins again with its folder.
fn rejoin(town: &mut Town, life: u64, mut ends: Vec<(u64, u64)>) {
    town.host(FRONT).change(FRONT, None).expect("it may leave");
    serve(town, 500);
    let log = town.left.remove(&FRONT).expect("it has left");
    town.host(ARBITER).change(FRONT, at(1)).expect("its seat is empty");
    serve(town, 100);
    town.directory = town.host(ARBITER).directory().clone();
    ends.push((life, log.len() as u64));
    town.speculate(FRONT, life + 1, log, &ends);
    serve(town, 3000);
}

#[test]
fn a_move_from_a_seat_that_was_left_before_undoes_nothing() {
    let mut town = town(|town| town.cut_off = None);
    rejoin(&mut town, 1, Vec::new());
    ask(&mut town, FRONT, 1);
    serve(&mut town, 500);
    assert_eq!(answered(&mut town, FRONT), [1]);
    town.host(ARBITER).change(FRONT, at(2)).expect("it is there");
    serve(&mut town, 500);
    assert_eq!((noted(&mut town, BACK), town.host(BACK).counted().undone), (vec![1], 0));
}

/// The arbiter has no report of the life that comes after the one that left.
#[test]
fn who_joins_again_with_its_folder_is_not_cut_off_before_it_has_reported() {
    let mut town = town(|_| {});
    ask(&mut town, FRONT, 1);
    serve(&mut town, 100);
    assert_eq!(answered(&mut town, FRONT), [1]);
    town.host(FRONT).change(FRONT, None).expect("it may leave");
    serve(&mut town, 2000);
    let log = town.left.remove(&FRONT).expect("it has left");
    town.ended.clear();
    town.host(ARBITER).change(FRONT, at(1)).expect("its seat is empty");
    serve(&mut town, 300);
    town.directory = town.host(ARBITER).directory().clone();
    let end = log.len() as u64;
    town.speculate(FRONT, 2, log, &[(1, end)]);
    serve(&mut town, 3000);
    assert!(town.ended.is_empty(), "{:?}", town.ended);
    assert_eq!((noted(&mut town, FRONT), town.host(ARBITER).counted().cut_off), (vec![1], 0));
}

/// Its new folder knows nothing of the cut, and the back has yet to hear of it.
#[test]
fn who_leaves_after_it_was_replaced_takes_no_cut_away() {
    let mut town = silent(|_| {});
    let log = town.kill(BACK);
    serve(&mut town, 1500);
    town.kill(FRONT);
    town.still.clear();
    town.speculate(FRONT, 9, Vec::new(), &[(8, WHOLE)]);
    serve(&mut town, 3000);
    town.host(FRONT).change(FRONT, None).expect("it may leave");
    serve(&mut town, 500);
    assert!(town.host(ARBITER).directory().is_absent(FRONT));
    let end = log.len() as u64;
    town.speculate(BACK, 2, log, &[(1, end)]);
    serve(&mut town, 3000);
    assert!(!noted(&mut town, BACK).contains(&2), "it was cut off");
}

#[test]
fn who_was_restarted_often_can_join_again() {
    let mut town = town(|town| town.cut_off = None);
    let log = town.kill(FRONT);
    let ends = Vec::from_iter((1..=4000).map(|life| (life, log.len() as u64)));
    town.speculate(FRONT, 4001, log, &ends);
    serve(&mut town, 3000);
    rejoin(&mut town, 4001, ends);
    let now = town.now;
    assert!(town.host(ARBITER).peer(NodeIndex(FRONT), now).connected);
}
