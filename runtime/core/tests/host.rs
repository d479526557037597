//! Tests of hosts and clients over in-memory connections with a simulated clock. Mostly they check that one faulty
//! node, disk or connection cannot stop the others.

#[allow(dead_code)]
use crate::town;

use anabranch_core::code::{self, Minter};
use anabranch_core::host::client::{CallError, Completion};
use anabranch_core::host::{Host, Input, Sock};
use anabranch_core::id::Req;
use anabranch_core::link::frame::{self, Header, Kind};
use anabranch_core::link::hello::{Dialler, Hello, Refusal, layout_hash};
use anabranch_core::link::version::Version;
use anabranch_core::node::{Layout, NodeIndex, Setup, instance_of};
use anabranch_core::value::Value;
use std::io::IoSlice;
use std::time::Duration;
use town::mock::{ASK, Behaviour, Cx, Echo, Mock};
use town::{Desk, Town, pipe};

fn echo(nodes: &[u32]) -> Town {
    let mut town = Town::new(Mock::new(Echo, &["front", "back"]).shared(), nodes);
    (0..town.layout.nodes()).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
    town
}

/// A hung disk causes backpressure only briefly, in case it recovers.
#[test]
fn a_hung_disk_holds_the_others_up_for_half_a_second() {
    let mut town = echo(&[1, 1]);
    let client = town.client(7);
    town.pass(50);
    town.hosts[1].1.outside.hangs_with = 100 << 20;
    town.pass(5);
    let (done, ms) = town.ask(client, b"still there?", 2000).expect("an answer");
    assert!(done.outcome.is_ok() && (200..700).contains(&ms), "{done:?} after {ms} ms");
    let (_, ms) = town.ask(client, b"and now?", 2000).expect("an answer");
    assert!(ms < 10, "after {ms} ms");
}

/// A slow disk may cause backpressure for longer, but not forever.
#[test]
fn a_slow_disk_holds_the_others_up_for_some_seconds() {
    let mut town = echo(&[1, 1]);
    let client = town.client(7);
    town.pass(50);
    town.hosts[1].1.outside.hangs_with = 100 << 20;
    town.pass(5);
    let asked = town.now;
    town.clients[client].submit(ASK, b"still there?", None, 0, Duration::from_secs(60), asked);
    while town.clients[client].done.is_empty() {
        town.hosts[1].1.outside.durable += 1;
        town.pass(10);
    }
    let after = town.now - asked;
    assert!((4..7).contains(&after.as_secs()), "after {after:?}");
}

/// Backpressure also expires if the node that signalled it falls silent with its connections open.
#[test]
fn a_stopped_node_holds_nobody_up() {
    let mut town = echo(&[1, 1]);
    let client = town.client(7);
    town.pass(50);
    town.hosts[1].1.outside.hangs_with = 100 << 20;
    town.pass(5);
    // The node neither runs nor closes its connections.
    let stopped = town.hosts.pop().expect("two nodes");
    let (_, ms) = town.ask(client, b"still there?", 3000).expect("an answer");
    assert!(ms < 1200, "after {ms} ms");
    drop(stopped);
}

/// Slow responses lengthen the retry timeout, but not for a node that has missed its heartbeats.
#[test]
fn a_request_to_a_silent_node_is_repeated_soon() {
    let protocol = Mock { resend: true, ..Mock::new(Echo, &["front"]) };
    let mut town = Town::new(protocol.shared(), &[2]);
    (0..2).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
    let client = town.client(7);
    town.pass(50);
    let now = town.now;
    (0..32).for_each(|token| {
        town.clients[client].submit(ASK, b"late", None, token, Duration::from_secs(60), now)
    });
    town.still.push(0);
    town.pass(280);
    town.still.clear();
    town.pass(5);
    assert_eq!(std::mem::take(&mut town.clients[client].done).len(), 32);
    town.still.push(0);
    let (done, ms) = town.ask(client, b"anybody?", 3000).expect("an answer");
    assert!(done.outcome.is_ok() && (500..750).contains(&ms), "{done:?} after {ms} ms");
}

#[test]
fn a_long_request_is_repeated_later_than_a_short_one() {
    let answered_after = |bytes: usize| {
        let mut town = Town::new(Mock { resend: true, ..Mock::new(Echo, &["front"]) }.shared(), &[2]);
        (0..2).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
        let client = town.client(7);
        town.pass(50);
        // The node sends heartbeats, but its responses wait for a hung disk.
        let desk = &mut town.host(0).outside;
        (desk.contested, desk.log) = (true, Some(Vec::new()));
        town.ask(client, &vec![0; bytes], 3000).expect("an answer").1
    };
    assert_eq!([10, 500_000].map(|bytes| answered_after(bytes) / 100), [3, 10]);
}

/// A node that may have been replaced without noticing sends nothing until its WAL has accepted a record, even if it
/// has no changes to store.
#[test]
fn a_contested_node_waits_for_its_log() {
    let mut town = echo(&[1, 1]);
    let client = town.client(7);
    town.pass(50);
    let desk = &mut town.host(0).outside;
    (desk.contested, desk.log) = (true, Some(Vec::new()));
    assert!(town.ask(client, b"are you the one?", 100).is_none());
    assert_ne!(town.host(0).outside.log, Some(Vec::new()));
    town.sync(0);
    town.pass(10);
    let done = town.clients[client].done.pop().expect("an answer");
    assert!(done.outcome.is_ok(), "{done:?}");
}

/// Of two processes with the same incarnation, the first stays. A later incarnation takes over, and the earlier one
/// exits.
#[test]
fn a_node_that_runs_twice_is_notified() {
    let mut town = echo(&[1, 1]);
    town.pass(50);
    town.start(1, 1, 999);
    town.pass(300);
    let reason = |host: &Host<Desk>| host.counted().refused_reason;
    assert!(reason(&town.hosts[2].1).contains("was it started twice?"), "{}", reason(&town.hosts[2].1));
    assert!(town.hosts[0].1.peer(NodeIndex(1), town.now).connected && town.ended.is_empty());
    town.hosts.truncate(2);
    town.start(1, 2, 1000);
    town.pass(2000);
    assert_eq!(town.ended.len(), 1, "{:?}", town.ended);
    assert!(town.ended[0].1.contains("later incarnation"), "{:?}", town.ended);
    assert!(town.hosts[1].1.peer(NodeIndex(0), town.now).connected);
}

/// Whichever of the two dials, the survivor exits, and its next incarnation does not make the other exit.
#[test]
fn no_node_meets_two_incarnations_of_a_group_member() {
    for (restarted, left) in [(0, 1), (1, 0)] {
        let mut town =
            Town::new(Mock { fate: true, ..Mock::new(Echo, &["front", "back"]) }.shared(), &[1, 1]);
        (0..2).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
        town.pass(50);
        town.kill(restarted);
        town.start(restarted, 2, 200);
        town.pass(2000);
        town.start(left, 2, 201);
        town.pass(2000);
        let [(ended, why)] = &town.ended[..] else { panic!("{:?}", town.ended) };
        assert!(*ended == left && why.contains("was restarted without it"), "{ended}: {why}");
        assert!(town.host(0).peer(NodeIndex(1), Duration::ZERO).connected);
    }
}

/// A start in an empty data directory looks like the first start in the lost one. A peer that met the lost one detects
/// this.
#[test]
fn a_second_start_as_incarnation_one_is_detected() {
    for durable in [true, false] {
        let mut town = echo(&[1, 1]);
        town.host(0).outside.log = durable.then(Vec::new);
        town.pass(50);
        town.hosts.truncate(1);
        town.pass(2000);
        town.start(1, 1, 999);
        town.pass(300);
        assert_eq!(town.ended.len(), usize::from(durable), "{:?}", town.ended);
        assert_eq!(town.host(0).peer(NodeIndex(1), Duration::ZERO).connected, !durable);
    }
}

/// A node with another fencing coordinator, or without a WAL, could roll back what others consider committed.
#[test]
fn nodes_that_differ_in_durability_do_not_talk() {
    let mut town = Town::new(Mock::new(Echo, &["front", "back"]).shared(), &[1, 1]);
    town.start(0, 1, 100);
    town.durability = 1;
    town.start(1, 1, 101);
    town.pass(100);
    assert!(!town.hosts[0].1.peer(NodeIndex(1), town.now).connected);
    assert_eq!(town.hosts[1].1.counted().refused_reason, Refusal::Durability.to_string());
    let why = |host: usize, peer| town.hosts[host].1.peer(NodeIndex(peer), town.now).refusal;
    assert_eq!(why(0, 1), Some(&*format!("it is told: {}", Refusal::Durability)));
    assert_eq!(why(1, 0), Some(&*format!("it says: {}", Refusal::Durability)));
    let client = town.client(7);
    assert_eq!(town.ask(client, b"", 500), None, "it may be the one that is wrong");
}

/// A peer that acknowledges frames which were never sent must restart, and is then accepted.
#[test]
fn contradictory_stream_positions_force_a_restart() {
    let mut town = Town::new(Mock::new(Echo, &["front", "back"]).shared(), &[1, 1]);
    town.start(0, 1, 100);
    let (mut near, far) = pipe();
    let hello = Hello {
        deployment: 0,
        version: Version { fingerprint: town.protocol.fingerprint, ..Version::default() },
        layout: layout_hash(&town.layout),
        durability: 0,
        at: 0,
        slot: Default::default(),
        extent: Default::default(),
        from: Dialler::Node(1),
        to: 0,
        incarnation: 1,
        boot: 5,
        peer_boot: 100,
        received: 99,
    };
    let mut bytes = Vec::new();
    frame::push(&mut bytes, Header::side(Kind::Hello), &hello.encode());
    near.write(&[IoSlice::new(&bytes)]).expect("a pipe");
    town.connect(0, far);
    town.pass(5);
    let mut answer = vec![0; 1000];
    let n = near.read(&mut answer).expect("an answer");
    let (header, payload, _) = frame::parse(&answer[..n], 1000).expect("sound").expect("whole");
    assert_eq!((header.kind, Refusal::decode(payload)), (Kind::Reject, Refusal::Evicted));
    town.start(1, 2, 6);
    town.pass(100);
    assert!(town.hosts[1].1.peer(NodeIndex(0), town.now).connected);
}

/// The network may deliver a handshake long after its connection was abandoned.
#[test]
fn stale_handshakes_change_nothing() {
    let mut town = Town::new(Mock::new(Swells, &["front", "back"]).shared(), &[1, 1]);
    town.tapped = Some(Vec::new());
    town.start(0, 1, 100);
    town.start(1, 1, 101);
    let client = town.client(7);
    let answered =
        |town: &mut Town| town.ask(client, b"?", 5000).is_some_and(|(done, _)| done.outcome.is_ok());
    // The first handshakes name no peer incarnation. Those after a reconnect carry stream positions.
    for _ in 0..2 {
        assert!(answered(&mut town));
        for (_, halves) in town.tapped.iter().flatten() {
            halves.borrow_mut().iter_mut().for_each(|half| half.closed = true);
        }
        town.pass(100);
    }
    assert!(answered(&mut town));
    town.pass(1000);
    let (tapped, broken) = (town.tapped.take().expect("tapped"), town.host(0).counted().broken_links);
    assert!(tapped.len() >= 6, "three of the node, and of the client");
    for (node, halves) in tapped {
        let (mut near, far) = pipe();
        near.write(&[IoSlice::new(&halves.borrow()[1].first)]).expect("a pipe");
        town.connect(node, far);
        town.pass(5);
        assert_eq!(near.read(&mut [0; 100]).ok(), Some(0), "closed without a word");
        assert!(answered(&mut town));
    }
    assert_eq!((town.host(0).counted().broken_links, &town.ended[..]), (broken, &[][..]));
}

/// State machines expire sessions by the time in request numbers, so no client may advance that time.
#[test]
fn a_client_whose_clock_is_far_off_gets_an_error() {
    let minutes = |n: u64| Duration::from_secs(60 * n);
    for (clock, refusal) in [(56, None), (64, None), (66, Some("s ahead of")), (54, Some("s behind"))] {
        let protocol =
            Mock { numbers_are_timestamps: true, resend: true, ..Mock::new(Echo, &["front", "back"]) };
        let mut town = Town::new(protocol.shared(), &[1, 1]);
        town.clocks = [(0, minutes(60)), (1, minutes(60))].into();
        (0..2).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
        let client = town.client(7);
        town.clients[client].number_by_time(minutes(clock));
        town.pass(50);
        let is_answered = town.ask(client, b"now?", 100).is_some_and(|(done, _)| done.outcome.is_ok());
        assert_eq!(is_answered, refusal.is_none(), "at {clock}");
        let problem =
            town.clients[client].connected().err().map(|(_, why)| why.to_string()).unwrap_or_default();
        assert!(refusal.is_none_or(|words| problem.contains(words)), "{problem}");
    }
}

/// The clock of the node that receives requests is an hour behind the two others, or an hour ahead.
#[test]
fn one_wrong_clock_neither_keeps_clients_out_nor_lets_the_future_in() {
    let hours = |n: u64| Duration::from_secs(3600 * n);
    for wrong in [0, 2] {
        let mut town = echo(&[1, 2]);
        town.clocks = [(0, hours(wrong)), (1, hours(1)), (2, hours(1))].into();
        let [right, ahead] = [1, 2].map(|n| {
            let client = town.client(n);
            town.clients[client].number_by_time(hours(n));
            client
        });
        town.pass(50);
        let mut answered =
            |client: usize| town.ask(client, b"now?", 100).is_some_and(|(done, _)| done.outcome.is_ok());
        assert_eq!((answered(right), answered(ahead)), (true, false), "with a clock at {wrong} h");
    }
}

/// Otherwise `Sessions` would expire the client's session as soon as another client writes.
#[test]
fn the_numbers_of_a_client_that_is_never_idle_keep_up_with_the_time() {
    for waits in [true, false] {
        let protocol =
            Mock { numbers_are_timestamps: waits, resend: true, ..Mock::new(Echo, &["front", "back"]) };
        let mut town = Town::new(protocol.shared(), &[1, 1]);
        (0..2).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
        let client = town.client(7);
        town.pass(50);
        let submit = |town: &mut Town, minutes: u64| {
            town.still = vec![0];
            town.clients[client].number_by_time(Duration::from_secs(60 * minutes));
            town.clients[client].submit(ASK, b"?", None, minutes, Duration::from_secs(9), town.now);
            town.pass(600);
            town.still.clear();
            town.clients[client].is_far_ahead()
        };
        assert_eq!([0, 1, 3].map(|minutes| submit(&mut town, minutes)), [false, false, waits]);
        town.pass(500);
        assert!(!town.clients[client].is_far_ahead() && !submit(&mut town, 3));
    }
}

#[test]
fn ids_differ_beyond_forty_bits() {
    let layout = std::sync::Arc::new(Layout::of(&[1]));
    let mut minter =
        Minter::new(&Setup::first(layout.clone(), layout.position(NodeIndex(0)).expect("a node")));
    let first = minter.unique(0, 0, 0, |_| {});
    minter.skip(1 << 40);
    let later = minter.unique_again(0, 0, 0, |_| {});
    assert!(later != first && later == minter.unique_again(0, 0, 0, |_| {}));
}

/// Clients beyond the connection limit are refused, and nodes can still connect.
#[test]
fn there_is_room_for_nodes_beside_clients() {
    let mut town = Town::new(Mock::new(Echo, &["front", "back"]).shared(), &[1, 1]);
    town.guests = 2;
    town.start(0, 1, 100);
    town.pass(5);
    let clients: Vec<usize> = (0..3).map(|i| town.client(10 + i)).collect();
    town.pass(50);
    assert!(town.ask(clients[0], b"one", 100).is_some());
    assert!(matches!(town.clients[clients[2]].connected(), Err((_, Refusal::Full))));
    town.start(1, 1, 101);
    town.pass(100);
    assert!(town.hosts[0].1.peer(NodeIndex(1), town.now).connected);
    // One client leaves, and another connects.
    let now = town.now;
    town.clients[0].bye(now);
    town.clients.truncate(2);
    town.clients.remove(0);
    town.pass(200);
    let next = town.client(20);
    assert!(town.ask(next, b"another", 500).is_some());
}

/// A connection that waits to be accepted evicts the oldest unidentified one. Connections that have completed the
/// handshake are never evicted.
#[test]
fn silent_connections_are_evicted_before_the_accept_queue_times_out() {
    let mut town = Town::new(Mock::new(Echo, &["front", "back"]).shared(), &[1, 1]);
    town.guests = 2;
    (0..2).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
    let (client, status) = (town.client(7), tool(&mut town));
    town.pass(50);
    let mut silent = Vec::new();
    let mut flood = |town: &mut Town| {
        let (now, before) = (town.now, silent.len());
        while town.host(0).make_room(now) {
            let (near, far) = pipe();
            town.connect(0, far);
            silent.push(near);
        }
        silent.len() - before
    };
    let room = flood(&mut town);
    town.pass(15);
    assert_eq!(flood(&mut town), 0, "they may be nodes that are about to greet");
    let mut accepted = 0;
    for _ in 0..1500 {
        town.pass(1);
        accepted += flood(&mut town);
    }
    assert!(room > 0 && accepted > 4096, "{accepted} of a full queue in a second and a half");
    assert!(!status.halves.borrow()[0].closed);
    assert!(town.ask(client, b"still there?", 100).is_some());
}

/// Connects to the first node as a tool.
fn tool(town: &mut Town) -> town::Pipe {
    let hello = Hello {
        deployment: 0,
        version: Version::new(&*town.protocol, Dialler::Tool),
        layout: layout_hash(&town.layout),
        durability: 0,
        at: 0,
        slot: Default::default(),
        extent: Default::default(),
        from: Dialler::Tool,
        to: 0,
        incarnation: 0,
        boot: 5,
        peer_boot: 0,
        received: 0,
    };
    let ((mut near, far), mut bytes) = (pipe(), Vec::new());
    frame::push(&mut bytes, Header::side(Kind::Hello), &hello.encode());
    near.write(&[IoSlice::new(&bytes)]).expect("a pipe");
    town.connect(0, far);
    near
}

/// A tool may be silent forever, so no timeout detects that its machine is gone.
#[test]
fn tools_hold_no_room_that_others_need() {
    let mut town = Town::new(Mock::new(Echo, &["front", "back"]).shared(), &[1, 1]);
    town.guests = 2;
    town.start(0, 1, 100);
    let (now, mut tools) = (town.now, Vec::new());
    while town.host(0).make_room(now) {
        tools.push(tool(&mut town));
    }
    town.pass(6000);
    assert!(tools.iter().all(|tool| !tool.halves.borrow()[0].closed));
    let now = town.now;
    assert!(town.host(0).make_room(now));
}

#[test]
fn tools_hold_neither_time_nor_memory() {
    let mut town = echo(&[1, 1]);
    let mut tool = tool(&mut town);
    town.pass(5);
    let mut bytes = Vec::new();
    (0..8000).for_each(|_| frame::push(&mut bytes, Header::side(Kind::Ask), &[b'?'; 1000]));
    tool.write(&[IoSlice::new(&bytes)]).expect("a pipe");
    town.pass(20);
    let asked = town.host(0).questions();
    assert_eq!(asked.len(), 20, "one a round");
    assert!(tool.halves.borrow()[1].bytes.len() > bytes.len() / 2, "the rest is not read ahead");
    tool.halves.borrow_mut()[0].room = 1;
    let now = town.now;
    town.host(0).answer(asked[0].0, &[vec![0; 1 << 20]], now);
    town.pass(20);
    assert!(town.host(0).questions().is_empty(), "it has not read its answer");
}

#[test]
fn a_node_that_does_not_read_holds_up_only_its_own_requests() {
    let mut protocol = Mock::new(Echo, &["front", "back"]);
    protocol.by = Some(0);
    let mut town = Town::new(protocol.shared(), &[2, 1]);
    (0..3).for_each(|node| town.start(node, 1, u64::from(node) + 1));
    let client = town.client(7);
    town.pass(100);
    town.still.push(0);
    let ask = |town: &mut Town, node: u32, token: u64, timeout_ms: u64| {
        let route = (0..).find(|&route| instance_of(route, 2) == node).map(u64::from);
        let (now, timeout) = (town.now, Duration::from_millis(timeout_ms));
        town.clients[client].submit(ASK, &vec![0; 900_000], route, token, timeout, now);
    };
    (0..8).for_each(|token| ask(&mut town, 0, token, 60_000));
    ask(&mut town, 0, 8, 50);
    ask(&mut town, 1, 9, 50);
    town.pass(100);
    let done = std::mem::take(&mut town.clients[client].done);
    let late = |done: &Completion| matches!(done.outcome, Err(CallError::NotSent(_)));
    assert_eq!(done.iter().map(|done| (done.token, late(done))).collect::<Vec<_>>(), [(9, false), (8, true)]);
    town.still.clear();
    town.pass(500);
    let answered = town.clients[client].done.iter().filter(|done| done.outcome.is_ok());
    assert!(answered.map(|done| done.token).eq(0..8));
}

#[test]
fn one_node_that_refuses_keeps_no_client_out() {
    let mut town = Town::new(Mock::new(Echo, &["front", "back"]).shared(), &[2, 1]);
    (1..3).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
    town.guests = 0;
    town.start(0, 1, 100);
    let client = town.client(7);
    town.pass(50);
    assert_eq!(town.clients[client].connected(), Ok((true, false)));
}

/// Amplifies a request, sends it to the back and back again, and replies with it.
#[derive(Clone)]
struct Swells;
impl Behaviour for Swells {
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, args: &[u8]) {
        let mut body = [req.session.to_le_bytes(), req.number.to_le_bytes()].concat();
        body.extend(args.repeat(100_000));
        let back = cx.node(1, 0);
        cx.send(back, &body);
    }
    fn message(&mut self, cx: &mut Cx<'_>, body: &[u8]) {
        if cx.me.role == 1 {
            let front = cx.node(0, 0);
            return cx.send(front, body);
        }
        let word = |at: usize| u64::from_le_bytes(body[at..at + 8].try_into().expect("eight bytes"));
        cx.reply(Req { session: word(0), number: word(8) }, &body[16..]);
    }
}

/// The frame limit applies to client requests. Messages and replies from rules are split over as many frames as
/// necessary.
#[test]
fn messages_and_replies_may_exceed_the_frame_limit() {
    let mut town = Town::new(Mock::new(Swells, &["front", "back"]).shared(), &[1, 1]);
    town.limits.frame_bytes = 10_000;
    (0..2).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
    let client = town.client(7);
    town.pass(50);
    let (done, _) = town.ask(client, b"ten bytes!", 1000).expect("an answer");
    assert!(done.outcome.expect("answered")[..] == b"ten bytes!".repeat(100_000));
    assert!(town.ended.is_empty());
}

/// Broadcasts messages to all nodes including itself, with the lengths given in the request. Records each on arrival.
#[derive(Clone, Default)]
struct ToAll(Vec<Value>);
impl Behaviour for ToAll {
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, args: &[u8]) {
        let (all, last) = (code::Route::new(cx.layout, 0), cx.node(0, 2));
        code::begin(cx.out);
        for (at, &kilobytes) in args.iter().enumerate() {
            let body = vec![at as u8; usize::from(kilobytes) * 1000];
            if kilobytes == 0 {
                code::finish(cx.out);
                cx.send(last, &body);
                continue;
            }
            code::broadcast(cx.out, all, |out| {
                out.extend_from_slice(&(body.len() as u32).to_le_bytes());
                out.extend_from_slice(&body);
            });
        }
        code::finish(cx.out);
        cx.reply(req, &[]);
    }
    fn message(&mut self, _: &mut Cx<'_>, body: &[u8]) {
        self.0.push(Value::Int(body.len() as i128 + body.iter().map(|&byte| i128::from(byte)).sum::<i128>()));
    }
    fn rows(&self) -> Vec<Value> {
        let mut all = self.0.clone();
        all.sort();
        vec![Value::List(all.into())]
    }
}

#[test]
fn long_messages_to_all_arrive_once_at_each() {
    for kilobytes in [&[40][..], &[1, 0, 20, 20, 20, 0, 1], &[90, 0, 250, 1, 70, 70, 0, 100]] {
        let mut town = Town::new(Mock::new(ToAll::default(), &["node"]).shared(), &[3]);
        (town.limits.frame_bytes, town.node_room) = (100_000, 30_000);
        (0..3).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
        let client = town.client(7);
        town.pass(50);
        (0..3).for_each(|_| _ = town.ask(client, kilobytes, 1000).expect("an answer"));
        town.pass(500);
        for node in 0..3 {
            let sent = (1..).zip(kilobytes).filter(|(_, kilobytes)| **kilobytes > 0 || node == 2);
            let sent = sent.map(|(factor, kilobytes)| Value::Int(i128::from(*kilobytes) * 1000 * factor));
            let mut sent = Vec::from_iter(sent.flat_map(|message| vec![message; 3]));
            let got = town.host(node).node().rows("state").expect("it has rows");
            sent.sort();
            assert_eq!(got, [Value::List(sent.into())], "{kilobytes:?} at {node}");
        }
    }
}

/// Twelve megabytes are sent at once, with a queue limit of three. Only a receiver that makes no progress is evicted.
#[test]
fn a_burst_does_not_evict_its_receiver() {
    for takes in [true, false] {
        let mut town = Town::new(Mock::new(Swells, &["front", "back"]).shared(), &[1, 1]);
        (town.limits.queue_bytes, town.limits.pressure_bytes) = (3_000_000, 1_000_000);
        town.limits.batch_bytes = 30_000;
        (0..2).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
        let client = town.client(7);
        town.pass(50);
        town.still.extend((!takes).then_some(1));
        let now = town.now;
        for token in 0..12 {
            town.clients[client].submit(ASK, b"ten bytes!", None, token, Duration::from_secs(60), now);
        }
        town.pass(4000);
        assert_eq!(town.hosts[0].1.counted().given_up, u64::from(!takes));
        assert_eq!(town.clients[client].done.len(), if takes { 12 } else { 0 });
    }
}

/// The sender of a burst pauses, either briefly or until its connections time out.
#[test]
fn a_pause_of_the_sender_does_not_evict_its_receiver() {
    for (sender, pause) in [(0, 4900), (0, 20_000), (2, 20_000)] {
        let mut town = Town::new(Mock::new(Swells, &["front", "back", "other"]).shared(), &[1, 1, 1]);
        (town.limits.queue_bytes, town.limits.pressure_bytes) = (3_000_000, 1_000_000);
        (town.limits.batch_bytes, town.node_room) = (30_000, 30_000);
        (0..3).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
        town.pass(2000);
        for number in 0..12 {
            town.host(sender).ask(ASK, Req { session: 7, number }, b"ten bytes!").expect("a request");
        }
        town.pass(5);
        town.still.push(sender);
        town.pass(pause);
        let now = town.now;
        assert!(town.host(sender).peer(NodeIndex(1), now).queued > 3_000_000);
        town.still.clear();
        town.pass(7000);
        let now = town.now;
        assert_eq!(town.host(sender).counted().given_up, 0, "after {pause} ms");
        assert_eq!((town.host(sender).peer(NodeIndex(1), now).queued, town.ended.len()), (0, 0));
    }
}

/// Messages to an unreachable node are dropped. An incarnation that started before the drop must exit. For a later one,
/// they count as lost in a crash.
#[test]
fn a_node_that_begins_after_a_drop_stays() {
    for (receiver_dials, later) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut town = Town::new(Mock::new(Swells, &["front", "back", "other"]).shared(), &[1, 1, 1]);
        town.limits.queue_bytes = 1_000_000;
        (0..3).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
        town.pass(2000);
        let (sender, receiver) = if receiver_dials { (0, 1) } else { (2, 1) };
        town.kill(receiver);
        town.apart = vec![(sender, receiver), (receiver, sender)];
        if !later {
            town.start(receiver, 2, 200);
        }
        town.pass(50);
        for number in 0..3 {
            town.host(sender).ask(ASK, Req { session: 7, number }, b"ten bytes!").expect("a request");
        }
        town.pass(500);
        assert_eq!(town.host(sender).counted().given_up, 1);
        if later {
            town.start(receiver, 2, 200);
        }
        town.apart.clear();
        town.pass(7000);
        assert_eq!(town.ended.is_empty(), later, "{:?}", town.ended);
        let now = town.now;
        assert_eq!(town.host(sender).peer(NodeIndex(receiver), now).connected, later);
        // The next incarnation does not count as evicted, even while it is unreachable.
        town.hosts.retain(|(node, _)| *node != receiver);
        town.start(receiver, 3, 300);
        town.pass(2000);
        town.kill(receiver);
        town.pass(50);
        let now = town.now;
        assert!(!town.host(sender).peer(NodeIndex(receiver), now).given_up);
    }
}

/// Sends a large message to every node of the second role.
#[derive(Clone)]
struct Shouts;
impl Behaviour for Shouts {
    fn request(&mut self, cx: &mut Cx<'_>, _: Req, args: &[u8]) {
        for instance in 0..3 {
            let to = cx.node(1, instance);
            cx.send(to, &args.repeat(100_000));
        }
    }
    fn message(&mut self, _: &mut Cx<'_>, _: &[u8]) {}
}

/// The minority exits: either a receiver that makes no progress, or a sender that cannot reach most receivers.
#[test]
fn a_partitioned_node_does_not_evict_a_majority() {
    // Whether connections break before the drop, the sender, the unreachable receivers, and the node that exits.
    for (broken, sender, away, ends) in
        [(true, 0, &[1, 2, 3][..], 0), (true, 4, &[1, 3], 4), (false, 0, &[1, 2, 3], 0), (true, 0, &[2], 2)]
    {
        let mut town = Town::new(Mock::new(Shouts, &["front", "back", "other"]).shared(), &[1, 3, 1]);
        (town.limits.queue_bytes, town.limits.pressure_bytes) = (1_000_000, 500_000);
        (0..5).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
        town.pass(2000);
        away.iter().for_each(|node| town.part(sender, *node));
        town.pass(if broken { 7000 } else { 0 });
        for number in 0..3 {
            town.host(sender).ask(ASK, Req { session: 7, number }, b"ten bytes!").expect("a request");
        }
        town.pass(2000);
        town.apart.clear();
        town.pass(7000);
        assert_eq!(town.ended.iter().map(|(node, _)| *node).collect::<Vec<_>>(), [ends], "{:?}", town.ended);
        town.start(ends, 2, 200);
        town.pass(2000);
        let now = town.now;
        assert!((1..4).all(|node| town.host(sender).peer(NodeIndex(node), now).connected));
        assert_eq!(town.ended.len(), 1);
    }
}

/// The same holds for a node that started while partitioned, and has never met its peers.
#[test]
fn a_node_that_starts_partitioned_does_not_evict_a_majority() {
    let mut town = Town::new(Mock::new(Shouts, &["front", "back"]).shared(), &[1, 3]);
    (town.limits.queue_bytes, town.limits.pressure_bytes) = (1_000_000, 500_000);
    (1..4).for_each(|node| town.part(0, node));
    (0..4).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
    town.pass(3000);
    for number in 0..3 {
        town.host(0).ask(ASK, Req { session: 7, number }, b"ten bytes!").expect("a request");
    }
    town.pass(2000);
    town.apart.clear();
    town.pass(7000);
    assert!(matches!(&town.ended[..], [(0, _)]), "{:?}", town.ended);
}

/// Nodes or their disks stall repeatedly, and catch up each time. They cause backpressure only if a quorum needs them.
#[test]
fn a_slow_minority_does_not_set_the_pace() {
    let votes = Some(1);
    let cases = [(votes, &[3][..], false), (votes, &[2, 3], true), (None, &[3], true)];
    for (disk, (voter, slow, waited_for)) in
        [false, true].into_iter().flat_map(|disk| cases.map(|case| (disk, case)))
    {
        let mut town = Town::new(Mock { voter, ..Mock::new(Shouts, &["front", "back"]) }.shared(), &[1, 3]);
        (town.limits.pressure_bytes, town.limits.batch_bytes, town.node_room) = (200_000, 10_000, 100_000);
        (0..4).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
        let client = town.client(7);
        town.pass(2000);
        let mut early = 0;
        // They stall for 400 ms of every 450 ms.
        for step in 0..200 {
            let stands = step % 9 < 8;
            if disk {
                slow.iter().for_each(|node| town.host(*node).outside.hangs_with = usize::from(stands) << 20);
            } else {
                town.still = slow.iter().copied().filter(|_| stands).collect();
            }
            let (now, before) = (town.now, town.host(0).counted().requests_in);
            town.clients[client].submit(ASK, b"x", None, step, Duration::from_secs(60), now);
            town.pass(50);
            early += u64::from(town.host(0).counted().requests_in > before);
        }
        assert!(if waited_for { early < 120 } else { early > 160 }, "{disk}, {text}, {slow:?}: {early}");
        assert!(town.ended.is_empty());
    }
}

/// A node on a slow link may be restarted repeatedly.
#[test]
fn a_slow_node_is_not_waited_for_in_each_incarnation() {
    let mut town = Town::new(Mock::new(Swells, &["front", "back"]).shared(), &[1, 1]);
    (town.limits.pressure_bytes, town.limits.batch_bytes, town.node_room) = (500_000, 1000, 1000);
    town.start(0, 1, 100);
    for (incarnation, after, waited_for) in [(1, 0, true), (2, 0, false), (3, 61_000, true)] {
        town.pass(after);
        town.start(1, incarnation, 200 + incarnation);
        town.pass(1500);
        for number in 0..3 {
            town.host(0).ask(ASK, Req { session: incarnation, number }, b"ten bytes!").expect("a request");
        }
        let before = town.host(0).counted().pressed_rounds;
        town.pass(50);
        assert_eq!(town.host(0).counted().pressed_rounds > before, waited_for, "life {incarnation}");
        town.kill(1);
        town.pass(50);
    }
}

/// A proxy sends requests for many clients at once, and reads as fast as it can. Only a client that reads nothing is
/// dropped.
#[test]
fn a_client_may_ask_for_more_than_it_can_read_at_once() {
    for reads in [true, false] {
        let mut town = Town::new(Mock::new(Swells, &["front", "back"]).shared(), &[1, 1]);
        (town.limits.queue_bytes, town.client_room) = (4_000_000, 100_000);
        (0..2).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
        let client = town.client(7);
        // A long idle time does not count as failing to read.
        town.pass(10_000);
        for token in 0..12 {
            let now = town.now;
            town.clients[client].submit(ASK, b"ten bytes!", None, token, Duration::from_secs(60), now);
            town.turn();
        }
        // The client is busy for most of the time, or for all of it.
        for _ in 0..if reads { 200 } else { 1 } {
            let busy = town.clients.remove(client);
            town.pass(if reads { 300 } else { 8000 });
            town.clients.push(busy);
            town.turn();
        }
        town.pass(3000);
        let done = &town.clients[client].done;
        assert_eq!(done.iter().filter(|done| done.outcome.is_ok()).count() == 12, reads, "{}", done.len());
    }
}

/// A traced request gets its own macro-step at every node, and each span names its parent.
#[test]
fn a_traced_request_is_followed_from_node_to_node() {
    let mut town = Town::new(Mock::new(Swells, &["front", "back"]).shared(), &[1, 1]);
    (0..2).for_each(|node| town.start(node, 1, 100 + u64::from(node)));
    let (traced, other) = (town.client(7), town.client(8));
    town.clients[traced].trace(1);
    town.pass(50);
    let now = town.now;
    for token in 0..5 {
        town.clients[other].submit(ASK, b"x", None, token, Duration::from_secs(60), now);
    }
    let (done, _) = town.ask(traced, b"!", 1000).expect("an answer");
    assert!(done.outcome.is_ok());
    town.pass(50);
    assert_eq!(town.clients[other].done.len(), 5, "nobody is held up");

    let spans = |node: usize| town.hosts[node].1.outside.spans.clone();
    let (front, back) = (spans(0), spans(1));
    let ([asked, answered], [between]) = (&front[..], &back[..]) else { panic!("{front:?} {back:?}") };
    assert_eq!(asked.input, Input::Requests(ASK, 1));
    assert!(matches!((between.input, answered.input), (Input::Messages(_, 1), Input::Messages(_, 1))));
    let parents = (asked.parent, between.parent, answered.parent);
    assert_eq!(parents, (0, asked.cause.span, between.cause.span));
    assert_eq!((asked.answers, between.answers, answered.answers), (0, 0, 1));
    let trace = asked.cause.trace;
    assert_eq!(trace >> 64, 7, "the client's session");
    assert!(between.cause.trace == trace && answered.cause.trace == trace);
}

/// A client sends many requests and disconnects. Requests that a round leaves for the next one are still processed.
#[test]
fn requests_that_arrived_before_a_disconnect_are_processed() {
    let mut town = echo(&[1, 1]);
    let client = town.client(7);
    town.pass(50);
    let mut client = town.clients.remove(client);
    for _ in 0..2000 {
        client.submit(ASK, &[0; 100], None, 0, Duration::from_secs(60), town.now);
    }
    client.bye(town.now);
    drop(client);
    town.pass(50);
    assert_eq!(town.host(0).counted().requests_in, 2000);
}

/// A request without arguments is answered when another one comes.
#[derive(Clone, Default)]
struct Polls(Option<Req>);
impl Behaviour for Polls {
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, args: &[u8]) {
        match args.is_empty() {
            true => self.0 = Some(req),
            false => self.0.take().into_iter().chain([req]).for_each(|req| cx.reply(req, args)),
        }
    }
}

#[test]
fn a_late_answer_does_not_hide_that_a_session_was_forgotten() {
    let mut town = Town::new(Mock::new(Polls::default(), &["front"]).shared(), &[1]);
    town.tapped = Some(Vec::new());
    town.start(0, 1, 100);
    let client = town.client(7);
    town.pass(50);
    let mut away = town.clients.remove(client);
    away.submit(ASK, b"", None, 0, Duration::from_secs(600), town.now);
    away.flush(town.now);
    town.pass(2);
    assert_eq!(town.host(0).counted().requests_in, 1);
    // The acknowledgement is lost with the connection.
    for (_, halves) in town.tapped.take().expect("tapped") {
        for half in halves.borrow_mut().iter_mut() {
            half.bytes.clear();
            half.closed = true;
        }
    }
    town.pass(61_000);
    let other = town.client(8);
    town.ask(other, b"news", 500).expect("an answer");
    town.clients.push(away);
    town.pass(500);
    assert_eq!(town.host(0).counted().requests_in, 2, "each is taken once");
}
