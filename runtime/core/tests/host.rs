//! Tests of hosts and clients over in-memory connections with a simulated clock. Mostly they check that one faulty
//! node, disk or connection cannot stop the others.

#[allow(dead_code)]
use crate::cluster;

use anabranch_core::code::{self, Minter};
use anabranch_core::data::Bytes;
use anabranch_core::host::client::{CallError, Completion};
use anabranch_core::host::{Host, Input, Sock};
use anabranch_core::id::Req;
use anabranch_core::link::frame::{self, Header, Kind};
use anabranch_core::link::hello::{Dialler, Hello, Refusal, layout_hash};
use anabranch_core::link::version::Version;
use anabranch_core::machine::Machine;
use anabranch_core::node::{Layout, NodeIndex, Protocol, RoleLayout, Setup, instance_of};
use anabranch_core::sessions::Sessions;
use anabranch_core::value::Value;
use cluster::mock::{ASK, Behaviour, Cx, Echo, Mock};
use cluster::{TestCluster, TestEnvironment, pipe};
use std::io::IoSlice;
use std::sync::{Arc, Mutex};
use std::time::Duration;

fn echo(nodes: &[u32]) -> TestCluster {
    let mut cluster = TestCluster::new(Mock::new(Echo, &["front", "back"]).shared(), nodes);
    (0..cluster.layout.nodes()).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    cluster
}

/// A hung disk causes backpressure only briefly, in case it recovers.
#[test]
fn a_hung_disk_holds_the_others_up_for_half_a_second() {
    let mut cluster = echo(&[1, 1]);
    let client = cluster.client(7);
    cluster.pass(50);
    cluster.hosts[1].1.outside.hangs_with = 100 << 20;
    cluster.pass(5);
    let (done, ms) = cluster.ask(client, b"still there?", 2000).expect("an answer");
    assert!(done.outcome.is_ok() && (200..700).contains(&ms), "{done:?} after {ms} ms");
    let (_, ms) = cluster.ask(client, b"and now?", 2000).expect("an answer");
    assert!(ms < 10, "after {ms} ms");
}

/// A slow disk may cause backpressure for longer, but not forever.
#[test]
fn a_slow_disk_holds_the_others_up_for_some_seconds() {
    let mut cluster = echo(&[1, 1]);
    let client = cluster.client(7);
    cluster.pass(50);
    cluster.hosts[1].1.outside.hangs_with = 100 << 20;
    cluster.pass(5);
    let asked = cluster.now;
    cluster.clients[client].submit(ASK, b"still there?", None, 0, Duration::from_secs(60), asked);
    while cluster.clients[client].done.is_empty() {
        cluster.hosts[1].1.outside.durable += 1;
        cluster.pass(10);
    }
    let after = cluster.now - asked;
    assert!((4..7).contains(&after.as_secs()), "after {after:?}");
}

/// Backpressure also expires if the node that signalled it falls silent with its connections open.
#[test]
fn a_stopped_node_holds_nobody_up() {
    let mut cluster = echo(&[1, 1]);
    let client = cluster.client(7);
    cluster.pass(50);
    cluster.hosts[1].1.outside.hangs_with = 100 << 20;
    cluster.pass(5);
    // The node neither runs nor closes its connections.
    let stopped = cluster.hosts.pop().expect("two nodes");
    let (_, ms) = cluster.ask(client, b"still there?", 3000).expect("an answer");
    assert!(ms < 1200, "after {ms} ms");
    drop(stopped);
}

/// Slow responses lengthen the retry timeout, but not for a node that has missed its heartbeats.
#[test]
fn a_request_to_a_silent_node_is_repeated_soon() {
    let protocol = Mock { resend: true, ..Mock::new(Echo, &["front"]) };
    let mut cluster = TestCluster::new(protocol.shared(), &[2]);
    (0..2).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    let client = cluster.client(7);
    cluster.pass(50);
    let now = cluster.now;
    (0..32).for_each(|token| {
        cluster.clients[client].submit(ASK, b"late", None, token, Duration::from_secs(60), now)
    });
    cluster.still.push(0);
    cluster.pass(280);
    cluster.still.clear();
    cluster.pass(5);
    assert_eq!(std::mem::take(&mut cluster.clients[client].done).len(), 32);
    cluster.still.push(0);
    let (done, ms) = cluster.ask(client, b"anybody?", 3000).expect("an answer");
    assert!(done.outcome.is_ok() && (500..750).contains(&ms), "{done:?} after {ms} ms");
}

#[test]
fn a_long_request_is_repeated_later_than_a_short_one() {
    let answered_after = |bytes: usize| {
        let mut cluster =
            TestCluster::new(Mock { resend: true, ..Mock::new(Echo, &["front"]) }.shared(), &[2]);
        (0..2).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
        let client = cluster.client(7);
        cluster.pass(50);
        // The node sends heartbeats, but its responses wait for a hung disk.
        let environment = &mut cluster.host(0).outside;
        (environment.contested, environment.log) = (true, Some(Vec::new()));
        cluster.ask(client, &vec![0; bytes], 3000).expect("an answer").1
    };
    assert_eq!([10, 500_000].map(|bytes| answered_after(bytes) / 100), [3, 10]);
}

/// A node that may have been replaced without noticing sends nothing until its WAL has accepted a record, even if it
/// has no changes to store.
#[test]
fn a_contested_node_waits_for_its_log() {
    let mut cluster = echo(&[1, 1]);
    let client = cluster.client(7);
    cluster.pass(50);
    let environment = &mut cluster.host(0).outside;
    (environment.contested, environment.log) = (true, Some(Vec::new()));
    assert!(cluster.ask(client, b"are you the one?", 100).is_none());
    assert_ne!(cluster.host(0).outside.log, Some(Vec::new()));
    cluster.sync(0);
    cluster.pass(10);
    let done = cluster.clients[client].done.pop().expect("an answer");
    assert!(done.outcome.is_ok(), "{done:?}");
}

/// Of two processes with the same incarnation, the first stays. A later incarnation takes over, and the earlier one
/// exits.
#[test]
fn a_node_that_runs_twice_is_notified() {
    let mut cluster = echo(&[1, 1]);
    cluster.pass(50);
    cluster.start(1, 1, 999);
    cluster.pass(300);
    let reason = |host: &Host<TestEnvironment>| host.counted().refused_reason;
    assert!(reason(&cluster.hosts[2].1).contains("was it started twice?"), "{}", reason(&cluster.hosts[2].1));
    assert!(cluster.hosts[0].1.peer(NodeIndex(1), cluster.now).connected && cluster.ended.is_empty());
    cluster.hosts.truncate(2);
    cluster.start(1, 2, 1000);
    cluster.pass(2000);
    assert_eq!(cluster.ended.len(), 1, "{:?}", cluster.ended);
    assert!(cluster.ended[0].1.contains("later incarnation"), "{:?}", cluster.ended);
    assert!(cluster.hosts[1].1.peer(NodeIndex(0), cluster.now).connected);
}

/// Whichever of the two dials, the survivor exits, and its next incarnation does not make the other exit.
#[test]
fn no_node_meets_two_incarnations_of_a_group_member() {
    for (restarted, left) in [(0, 1), (1, 0)] {
        let mut cluster =
            TestCluster::new(Mock { fate: true, ..Mock::new(Echo, &["front", "back"]) }.shared(), &[1, 1]);
        (0..2).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
        cluster.pass(50);
        cluster.kill(restarted);
        cluster.start(restarted, 2, 200);
        cluster.pass(2000);
        cluster.start(left, 2, 201);
        cluster.pass(2000);
        let [(ended, why)] = &cluster.ended[..] else { panic!("{:?}", cluster.ended) };
        assert!(*ended == left && why.contains("was restarted without it"), "{ended}: {why}");
        assert!(cluster.host(0).peer(NodeIndex(1), Duration::ZERO).connected);
    }
}

/// A start in an empty data directory looks like the first start in the lost one. A peer that met the lost one detects
/// this.
#[test]
fn a_second_start_as_incarnation_one_is_detected() {
    for durable in [true, false] {
        let mut cluster = echo(&[1, 1]);
        cluster.host(0).outside.log = durable.then(Vec::new);
        cluster.pass(50);
        cluster.hosts.truncate(1);
        cluster.pass(2000);
        cluster.start(1, 1, 999);
        cluster.pass(300);
        assert_eq!(cluster.ended.len(), usize::from(durable), "{:?}", cluster.ended);
        assert_eq!(cluster.host(0).peer(NodeIndex(1), Duration::ZERO).connected, !durable);
    }
}

/// A node with another fencing coordinator, or without a WAL, could roll back what others consider committed.
#[test]
fn nodes_that_differ_in_durability_do_not_talk() {
    let mut cluster = TestCluster::new(Mock::new(Echo, &["front", "back"]).shared(), &[1, 1]);
    cluster.start(0, 1, 100);
    cluster.durability = 1;
    cluster.start(1, 1, 101);
    cluster.pass(100);
    assert!(!cluster.hosts[0].1.peer(NodeIndex(1), cluster.now).connected);
    assert_eq!(cluster.hosts[1].1.counted().refused_reason, Refusal::Durability.to_string());
    let why = |host: usize, peer| cluster.hosts[host].1.peer(NodeIndex(peer), cluster.now).refusal;
    assert_eq!(why(0, 1), Some(&*format!("it is told: {}", Refusal::Durability)));
    assert_eq!(why(1, 0), Some(&*format!("it says: {}", Refusal::Durability)));
    let client = cluster.client(7);
    assert_eq!(cluster.ask(client, b"", 500), None, "it may be the one that is wrong");
}

/// A peer that acknowledges frames which were never sent must restart, and is then accepted.
#[test]
fn contradictory_stream_positions_force_a_restart() {
    let mut cluster = TestCluster::new(Mock::new(Echo, &["front", "back"]).shared(), &[1, 1]);
    cluster.start(0, 1, 100);
    let (mut near, far) = pipe();
    let hello = Hello {
        archive: 0,
        deployment: 0,
        version: Version { fingerprint: cluster.protocol.fingerprint, ..Version::default() },
        layout: layout_hash(&cluster.layout),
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
    cluster.connect(0, far);
    cluster.pass(5);
    let mut answer = vec![0; 1000];
    let n = near.read(&mut answer).expect("an answer");
    let (header, payload, _) = frame::parse(&answer[..n], 1000).expect("sound").expect("whole");
    assert_eq!((header.kind, Refusal::decode(payload)), (Kind::Reject, Refusal::Evicted));
    cluster.start(1, 2, 6);
    cluster.pass(100);
    assert!(cluster.hosts[1].1.peer(NodeIndex(0), cluster.now).connected);
}

/// The network may deliver a handshake long after its connection was abandoned.
#[test]
fn stale_handshakes_change_nothing() {
    let mut cluster = TestCluster::new(Mock::new(Swells, &["front", "back"]).shared(), &[1, 1]);
    cluster.tapped = Some(Vec::new());
    cluster.start(0, 1, 100);
    cluster.start(1, 1, 101);
    let client = cluster.client(7);
    let answered = |cluster: &mut TestCluster| {
        cluster.ask(client, b"?", 5000).is_some_and(|(done, _)| done.outcome.is_ok())
    };
    // The first handshakes name no peer incarnation. Those after a reconnect carry stream positions.
    for _ in 0..2 {
        assert!(answered(&mut cluster));
        for (_, halves) in cluster.tapped.iter().flatten() {
            halves.borrow_mut().iter_mut().for_each(|half| half.closed = true);
        }
        cluster.pass(100);
    }
    assert!(answered(&mut cluster));
    cluster.pass(1000);
    let (tapped, broken) = (cluster.tapped.take().expect("tapped"), cluster.host(0).counted().broken_links);
    assert!(tapped.len() >= 6, "three of the node, and of the client");
    for (node, halves) in tapped {
        let (mut near, far) = pipe();
        near.write(&[IoSlice::new(&halves.borrow()[1].first)]).expect("a pipe");
        cluster.connect(node, far);
        cluster.pass(5);
        assert_eq!(near.read(&mut [0; 100]).ok(), Some(0), "closed without a word");
        assert!(answered(&mut cluster));
    }
    assert_eq!((cluster.host(0).counted().broken_links, &cluster.ended[..]), (broken, &[][..]));
}

/// State machines expire sessions by the time in request numbers, so no client may advance that time.
#[test]
fn a_client_whose_clock_is_far_off_gets_an_error() {
    let minutes = |n: u64| Duration::from_secs(60 * n);
    for (clock, refusal) in [(56, None), (64, None), (66, Some("s ahead of")), (54, Some("s behind"))] {
        let protocol =
            Mock { numbers_are_timestamps: true, resend: true, ..Mock::new(Echo, &["front", "back"]) };
        let mut cluster = TestCluster::new(protocol.shared(), &[1, 1]);
        cluster.clocks = [(0, minutes(60)), (1, minutes(60))].into();
        (0..2).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
        let client = cluster.client(7);
        cluster.clients[client].number_by_time(minutes(clock));
        cluster.pass(50);
        let is_answered = cluster.ask(client, b"now?", 100).is_some_and(|(done, _)| done.outcome.is_ok());
        assert_eq!(is_answered, refusal.is_none(), "at {clock}");
        let problem =
            cluster.clients[client].connected().err().map(|(_, why)| why.to_string()).unwrap_or_default();
        assert!(refusal.is_none_or(|words| problem.contains(words)), "{problem}");
    }
}

/// The clock of the node that receives requests is an hour behind the two others, or an hour ahead.
#[test]
fn one_wrong_clock_neither_keeps_clients_out_nor_lets_the_future_in() {
    let hours = |n: u64| Duration::from_secs(3600 * n);
    for wrong in [0, 2] {
        let mut cluster = echo(&[1, 2]);
        cluster.clocks = [(0, hours(wrong)), (1, hours(1)), (2, hours(1))].into();
        let [right, ahead] = [1, 2].map(|n| {
            let client = cluster.client(n);
            cluster.clients[client].number_by_time(hours(n));
            client
        });
        cluster.pass(50);
        let mut answered =
            |client: usize| cluster.ask(client, b"now?", 100).is_some_and(|(done, _)| done.outcome.is_ok());
        assert_eq!((answered(right), answered(ahead)), (true, false), "with a clock at {wrong} h");
    }
}

/// Otherwise `Sessions` would expire the client's session as soon as another client writes.
#[test]
fn the_numbers_of_a_client_that_is_never_idle_keep_up_with_the_time() {
    for waits in [true, false] {
        let protocol =
            Mock { numbers_are_timestamps: waits, resend: true, ..Mock::new(Echo, &["front", "back"]) };
        let mut cluster = TestCluster::new(protocol.shared(), &[1, 1]);
        (0..2).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
        let client = cluster.client(7);
        cluster.pass(50);
        let submit = |cluster: &mut TestCluster, minutes: u64| {
            cluster.still = vec![0];
            cluster.clients[client].number_by_time(Duration::from_secs(60 * minutes));
            cluster.clients[client].submit(ASK, b"?", None, minutes, Duration::from_secs(9), cluster.now);
            cluster.pass(600);
            cluster.still.clear();
            cluster.clients[client].is_far_ahead()
        };
        assert_eq!([0, 1, 3].map(|minutes| submit(&mut cluster, minutes)), [false, false, waits]);
        cluster.pass(500);
        assert!(!cluster.clients[client].is_far_ahead() && !submit(&mut cluster, 3));
    }
}

/// Counts its commands, and responds to each with 4,000 bytes.
#[derive(Clone, Default)]
struct Verbose(u64);

impl Machine for Verbose {
    type Command = u64;
    type Output = Bytes;
    fn apply(&mut self, _: u64, _: &u64) -> Bytes {
        self.0 += 1;
        vec![0; 4000].into()
    }
    fn save(&self) -> Bytes {
        self.0.to_le_bytes().to_vec().into()
    }
    fn load(image: &[u8]) -> Option<Verbose> {
        Some(Verbose(u64::from_le_bytes(image.try_into().ok()?)))
    }
}

/// A replica of [`Verbose`] with the requests that it has received. Clones share both.
#[derive(Clone, Default)]
struct Deduplicates(Arc<Mutex<(Sessions<Verbose>, Vec<Req>)>>);

impl Behaviour for Deduplicates {
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, _: &[u8]) {
        let (sessions, received) = &mut *self.0.lock().expect("not poisoned");
        received.push(req);
        let (_, response) = sessions.apply(0, &Some((req, 0))).expect("an open request gets its response");
        cx.reply(req, &response);
    }
}

#[test]
fn sessions_drop_the_responses_that_a_busy_client_has_received() {
    let replica = Deduplicates::default();
    let mock = Mock::new(replica.clone(), &["front", "back"]);
    let protocol = Mock { numbers_are_timestamps: true, resend: true, ..mock };
    let mut cluster = TestCluster::new(protocol.shared(), &[1, 1]);
    (0..2).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    let client = cluster.client(7);
    cluster.clients[client].number_by_time(Duration::ZERO);
    cluster.pass(50);
    for token in 0..1200u64 {
        if token.is_multiple_of(8) {
            cluster.turn();
            assert!(token == 0 || cluster.clients[client].open() > 0, "the client is never idle");
        }
        cluster.clients[client].submit(ASK, b"?", None, token, Duration::from_secs(9), cluster.now);
    }
    cluster.pass(50);
    assert_eq!(cluster.clients[client].done.iter().filter(|done| done.outcome.is_ok()).count(), 1200);
    let (sessions, received) = &mut *replica.0.lock().expect("not poisoned");
    assert!(sessions.save().len() < 1 << 20, "{} bytes", sessions.save().len());
    assert!(received.iter().all(|req| u128::from(req.number) <= cluster.now.as_micros()));
    for &req in received.iter() {
        sessions.apply(0, &Some((req, 0)));
    }
    assert_eq!(sessions.machine().0, 1200, "late duplicates are not executed");
}

#[test]
fn ids_differ_beyond_forty_bits() {
    let layout = Arc::new(Layout::of(&[1]));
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
    let mut cluster = TestCluster::new(Mock::new(Echo, &["front", "back"]).shared(), &[1, 1]);
    cluster.guests = 2;
    cluster.start(0, 1, 100);
    cluster.pass(5);
    let clients: Vec<usize> = (0..3).map(|i| cluster.client(10 + i)).collect();
    cluster.pass(50);
    assert!(cluster.ask(clients[0], b"one", 100).is_some());
    assert!(matches!(cluster.clients[clients[2]].connected(), Err((_, Refusal::Full))));
    cluster.start(1, 1, 101);
    cluster.pass(100);
    assert!(cluster.hosts[0].1.peer(NodeIndex(1), cluster.now).connected);
    // One client leaves, and another connects.
    let now = cluster.now;
    cluster.clients[0].bye(now);
    cluster.clients.truncate(2);
    cluster.clients.remove(0);
    cluster.pass(200);
    let next = cluster.client(20);
    assert!(cluster.ask(next, b"another", 500).is_some());
}

/// A connection that waits to be accepted evicts the oldest unidentified one. Connections that have completed the
/// handshake are never evicted.
#[test]
fn silent_connections_are_evicted_before_the_accept_queue_times_out() {
    let mut cluster = TestCluster::new(Mock::new(Echo, &["front", "back"]).shared(), &[1, 1]);
    cluster.guests = 2;
    (0..2).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    let (client, status) = (cluster.client(7), tool(&mut cluster));
    cluster.pass(50);
    let mut silent = Vec::new();
    let mut flood = |cluster: &mut TestCluster| {
        let (now, before) = (cluster.now, silent.len());
        while cluster.host(0).make_room(now) {
            let (near, far) = pipe();
            cluster.connect(0, far);
            silent.push(near);
        }
        silent.len() - before
    };
    let room = flood(&mut cluster);
    cluster.pass(15);
    assert_eq!(flood(&mut cluster), 0, "they may be nodes that are about to greet");
    let mut accepted = 0;
    for _ in 0..1500 {
        cluster.pass(1);
        accepted += flood(&mut cluster);
    }
    assert!(room > 0 && accepted > 4096, "{accepted} of a full queue in a second and a half");
    assert!(!status.halves.borrow()[0].closed);
    assert!(cluster.ask(client, b"still there?", 100).is_some());
}

#[test]
fn only_nodes_of_the_same_shard_are_admitted() {
    let mut mock = Mock::new(Echo, &["node"]);
    mock.descriptor();
    mock.descriptor.get_mut().expect("it is initialized").is_sharded = true;
    let mut cluster = TestCluster::new(mock.shared(), &[2]);
    cluster.layout = Layout { roles: vec![RoleLayout { instances: 2, partitions: 64 }] }.into();
    cluster.start(0, 1, 100);
    // Divided by the number of shards, 65 has the position of the peer 64. The layout ends before 128.
    for from in [1, 65, 128, u32::MAX] {
        let (mut near, mut response) = (handshake(&mut cluster, Dialler::Node(from)), vec![0; 1000]);
        cluster.pass(5);
        let n = near.read(&mut response).expect("a response");
        let (header, payload, _) = frame::parse(&response[..n], 1000).expect("sound").expect("whole");
        assert_eq!((header.kind, Refusal::decode(payload)), (Kind::Reject, Refusal::Malformed), "{from}");
    }
    assert_eq!(cluster.host(0).peer(NodeIndex(64), Duration::ZERO).refusal, None);
    cluster.host(0).change(65, None).expect("the directory covers all shards");
    cluster.start(64, 1, 164);
    cluster.pass(50);
    assert!(cluster.host(0).peer(NodeIndex(64), Duration::ZERO).connected);
    assert!(cluster.host(0).peer(NodeIndex(65), Duration::ZERO).absent);
}

/// Connects to the first node as a tool.
fn tool(cluster: &mut TestCluster) -> cluster::Pipe {
    handshake(cluster, Dialler::Tool)
}

/// Connects to the first node, and sends a handshake.
fn handshake(cluster: &mut TestCluster, from: Dialler) -> cluster::Pipe {
    let hello = Hello {
        archive: 0,
        deployment: 0,
        version: Version::new(&*cluster.protocol, from),
        layout: layout_hash(&cluster.layout),
        durability: 0,
        at: 0,
        slot: Default::default(),
        extent: Default::default(),
        from,
        to: 0,
        incarnation: 0,
        boot: 5,
        peer_boot: 0,
        received: 0,
    };
    let ((mut near, far), mut bytes) = (pipe(), Vec::new());
    frame::push(&mut bytes, Header::side(Kind::Hello), &hello.encode());
    near.write(&[IoSlice::new(&bytes)]).expect("a pipe");
    cluster.connect(0, far);
    near
}

/// A tool may be silent forever, so no timeout detects that its machine is gone.
#[test]
fn tools_hold_no_room_that_others_need() {
    let mut cluster = TestCluster::new(Mock::new(Echo, &["front", "back"]).shared(), &[1, 1]);
    cluster.guests = 2;
    cluster.start(0, 1, 100);
    let (now, mut tools) = (cluster.now, Vec::new());
    while cluster.host(0).make_room(now) {
        tools.push(tool(&mut cluster));
    }
    cluster.pass(6000);
    assert!(tools.iter().all(|tool| !tool.halves.borrow()[0].closed));
    let now = cluster.now;
    assert!(cluster.host(0).make_room(now));
}

#[test]
fn tools_hold_neither_time_nor_memory() {
    let mut cluster = echo(&[1, 1]);
    let mut tool = tool(&mut cluster);
    cluster.pass(5);
    let mut bytes = Vec::new();
    (0..8000).for_each(|_| frame::push(&mut bytes, Header::side(Kind::Ask), &[b'?'; 1000]));
    tool.write(&[IoSlice::new(&bytes)]).expect("a pipe");
    cluster.pass(20);
    let asked = cluster.host(0).questions();
    assert_eq!(asked.len(), 20, "one a round");
    assert!(tool.halves.borrow()[1].bytes.len() > bytes.len() / 2, "the rest is not read ahead");
    tool.halves.borrow_mut()[0].room = 1;
    let now = cluster.now;
    cluster.host(0).answer(asked[0].0, &[vec![0; 1 << 20]], now);
    cluster.pass(20);
    assert!(cluster.host(0).questions().is_empty(), "it has not read its answer");
}

#[test]
fn a_node_that_does_not_read_holds_up_only_its_own_requests() {
    let mut protocol = Mock::new(Echo, &["front", "back"]);
    protocol.by = Some(0);
    let mut cluster = TestCluster::new(protocol.shared(), &[2, 1]);
    (0..3).for_each(|node| cluster.start(node, 1, u64::from(node) + 1));
    let client = cluster.client(7);
    cluster.pass(100);
    cluster.still.push(0);
    let ask = |cluster: &mut TestCluster, node: u32, token: u64, timeout_ms: u64| {
        let route = (0..).find(|&route| instance_of(route, 2) == node).map(u64::from);
        let (now, timeout) = (cluster.now, Duration::from_millis(timeout_ms));
        cluster.clients[client].submit(ASK, &vec![0; 900_000], route, token, timeout, now);
    };
    (0..8).for_each(|token| ask(&mut cluster, 0, token, 60_000));
    ask(&mut cluster, 0, 8, 50);
    ask(&mut cluster, 1, 9, 50);
    cluster.pass(100);
    let done = std::mem::take(&mut cluster.clients[client].done);
    let late = |done: &Completion| matches!(done.outcome, Err(CallError::NotSent(_)));
    assert_eq!(done.iter().map(|done| (done.token, late(done))).collect::<Vec<_>>(), [(9, false), (8, true)]);
    cluster.still.clear();
    cluster.pass(500);
    let answered = cluster.clients[client].done.iter().filter(|done| done.outcome.is_ok());
    assert!(answered.map(|done| done.token).eq(0..8));
}

#[test]
fn one_node_that_refuses_keeps_no_client_out() {
    let mut cluster = TestCluster::new(Mock::new(Echo, &["front", "back"]).shared(), &[2, 1]);
    (1..3).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    cluster.guests = 0;
    cluster.start(0, 1, 100);
    let client = cluster.client(7);
    cluster.pass(50);
    assert_eq!(cluster.clients[client].connected(), Ok((true, false)));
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
    let mut cluster = TestCluster::new(Mock::new(Swells, &["front", "back"]).shared(), &[1, 1]);
    cluster.limits.frame_bytes = 10_000;
    (0..2).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    let client = cluster.client(7);
    cluster.pass(50);
    let (done, _) = cluster.ask(client, b"ten bytes!", 1000).expect("an answer");
    assert!(done.outcome.expect("answered")[..] == b"ten bytes!".repeat(100_000));
    assert!(cluster.ended.is_empty());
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
        let mut cluster = TestCluster::new(Mock::new(ToAll::default(), &["node"]).shared(), &[3]);
        (cluster.limits.frame_bytes, cluster.node_room) = (100_000, 30_000);
        (0..3).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
        let client = cluster.client(7);
        cluster.pass(50);
        (0..3).for_each(|_| _ = cluster.ask(client, kilobytes, 1000).expect("an answer"));
        cluster.pass(500);
        for node in 0..3 {
            let sent = (1..).zip(kilobytes).filter(|(_, kilobytes)| **kilobytes > 0 || node == 2);
            let sent = sent.map(|(factor, kilobytes)| Value::Int(i128::from(*kilobytes) * 1000 * factor));
            let mut sent = Vec::from_iter(sent.flat_map(|message| vec![message; 3]));
            let got = cluster.host(node).node().rows("state").expect("it has rows");
            sent.sort();
            assert_eq!(got, [Value::List(sent.into())], "{kilobytes:?} at {node}");
        }
    }
}

/// Twelve megabytes are sent at once, with a queue limit of three. Only a receiver that makes no progress is evicted.
#[test]
fn a_burst_does_not_evict_its_receiver() {
    for takes in [true, false] {
        let mut cluster = TestCluster::new(Mock::new(Swells, &["front", "back"]).shared(), &[1, 1]);
        (cluster.limits.queue_bytes, cluster.limits.pressure_bytes) = (3_000_000, 1_000_000);
        cluster.limits.batch_bytes = 30_000;
        (0..2).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
        let client = cluster.client(7);
        cluster.pass(50);
        cluster.still.extend((!takes).then_some(1));
        let now = cluster.now;
        for token in 0..12 {
            cluster.clients[client].submit(ASK, b"ten bytes!", None, token, Duration::from_secs(60), now);
        }
        cluster.pass(4000);
        assert_eq!(cluster.hosts[0].1.counted().given_up, u64::from(!takes));
        assert_eq!(cluster.clients[client].done.len(), if takes { 12 } else { 0 });
    }
}

/// The sender of a burst pauses, either briefly or until its connections time out.
#[test]
fn a_pause_of_the_sender_does_not_evict_its_receiver() {
    for (sender, pause) in [(0, 4900), (0, 20_000), (2, 20_000)] {
        let mut cluster =
            TestCluster::new(Mock::new(Swells, &["front", "back", "other"]).shared(), &[1, 1, 1]);
        (cluster.limits.queue_bytes, cluster.limits.pressure_bytes) = (3_000_000, 1_000_000);
        (cluster.limits.batch_bytes, cluster.node_room) = (30_000, 30_000);
        (0..3).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
        cluster.pass(2000);
        for number in 0..12 {
            cluster.host(sender).ask(ASK, Req { session: 7, number }, b"ten bytes!").expect("a request");
        }
        cluster.pass(5);
        cluster.still.push(sender);
        cluster.pass(pause);
        let now = cluster.now;
        assert!(cluster.host(sender).peer(NodeIndex(1), now).queued > 3_000_000);
        cluster.still.clear();
        cluster.pass(7000);
        let now = cluster.now;
        assert_eq!(cluster.host(sender).counted().given_up, 0, "after {pause} ms");
        assert_eq!((cluster.host(sender).peer(NodeIndex(1), now).queued, cluster.ended.len()), (0, 0));
    }
}

/// Messages to an unreachable node are dropped. An incarnation that started before the drop must exit. For a later one,
/// they count as lost in a crash.
#[test]
fn a_node_that_begins_after_a_drop_stays() {
    for (receiver_dials, later) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut cluster =
            TestCluster::new(Mock::new(Swells, &["front", "back", "other"]).shared(), &[1, 1, 1]);
        cluster.limits.queue_bytes = 1_000_000;
        (0..3).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
        cluster.pass(2000);
        let (sender, receiver) = if receiver_dials { (0, 1) } else { (2, 1) };
        cluster.kill(receiver);
        cluster.apart = vec![(sender, receiver), (receiver, sender)];
        if !later {
            cluster.start(receiver, 2, 200);
        }
        cluster.pass(50);
        for number in 0..3 {
            cluster.host(sender).ask(ASK, Req { session: 7, number }, b"ten bytes!").expect("a request");
        }
        cluster.pass(500);
        assert_eq!(cluster.host(sender).counted().given_up, 1);
        if later {
            cluster.start(receiver, 2, 200);
        }
        cluster.apart.clear();
        cluster.pass(7000);
        assert_eq!(cluster.ended.is_empty(), later, "{:?}", cluster.ended);
        let now = cluster.now;
        assert_eq!(cluster.host(sender).peer(NodeIndex(receiver), now).connected, later);
        // The next incarnation does not count as evicted, even while it is unreachable.
        cluster.hosts.retain(|(node, _)| *node != receiver);
        cluster.start(receiver, 3, 300);
        cluster.pass(2000);
        cluster.kill(receiver);
        cluster.pass(50);
        let now = cluster.now;
        assert!(!cluster.host(sender).peer(NodeIndex(receiver), now).given_up);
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
        let mut cluster =
            TestCluster::new(Mock::new(Shouts, &["front", "back", "other"]).shared(), &[1, 3, 1]);
        (cluster.limits.queue_bytes, cluster.limits.pressure_bytes) = (1_000_000, 500_000);
        (0..5).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
        cluster.pass(2000);
        away.iter().for_each(|node| cluster.part(sender, *node));
        cluster.pass(if broken { 7000 } else { 0 });
        for number in 0..3 {
            cluster.host(sender).ask(ASK, Req { session: 7, number }, b"ten bytes!").expect("a request");
        }
        cluster.pass(2000);
        cluster.apart.clear();
        cluster.pass(7000);
        assert_eq!(
            cluster.ended.iter().map(|(node, _)| *node).collect::<Vec<_>>(),
            [ends],
            "{:?}",
            cluster.ended
        );
        cluster.start(ends, 2, 200);
        cluster.pass(2000);
        let now = cluster.now;
        assert!((1..4).all(|node| cluster.host(sender).peer(NodeIndex(node), now).connected));
        assert_eq!(cluster.ended.len(), 1);
    }
}

/// The same holds for a node that started while partitioned, and has never met its peers.
#[test]
fn a_node_that_starts_partitioned_does_not_evict_a_majority() {
    let mut cluster = TestCluster::new(Mock::new(Shouts, &["front", "back"]).shared(), &[1, 3]);
    (cluster.limits.queue_bytes, cluster.limits.pressure_bytes) = (1_000_000, 500_000);
    (1..4).for_each(|node| cluster.part(0, node));
    (0..4).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    cluster.pass(3000);
    for number in 0..3 {
        cluster.host(0).ask(ASK, Req { session: 7, number }, b"ten bytes!").expect("a request");
    }
    cluster.pass(2000);
    cluster.apart.clear();
    cluster.pass(7000);
    assert!(matches!(&cluster.ended[..], [(0, _)]), "{:?}", cluster.ended);
}

/// Nodes or their disks stall repeatedly, and catch up each time. They cause backpressure only if a quorum needs them.
#[test]
fn a_slow_minority_does_not_set_the_pace() {
    let votes = Some(1);
    let cases = [(votes, &[3][..], false), (votes, &[2, 3], true), (None, &[3], true)];
    for (disk, (voter, slow, waited_for)) in
        [false, true].into_iter().flat_map(|disk| cases.map(|case| (disk, case)))
    {
        let mut cluster =
            TestCluster::new(Mock { voter, ..Mock::new(Shouts, &["front", "back"]) }.shared(), &[1, 3]);
        (cluster.limits.pressure_bytes, cluster.limits.batch_bytes, cluster.node_room) =
            (200_000, 10_000, 100_000);
        (0..4).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
        let client = cluster.client(7);
        cluster.pass(2000);
        let mut early = 0;
        // They stall for 400 ms of every 450 ms.
        for step in 0..200 {
            let stands = step % 9 < 8;
            if disk {
                slow.iter()
                    .for_each(|node| cluster.host(*node).outside.hangs_with = usize::from(stands) << 20);
            } else {
                cluster.still = slow.iter().copied().filter(|_| stands).collect();
            }
            let (now, before) = (cluster.now, cluster.host(0).counted().requests_in);
            cluster.clients[client].submit(ASK, b"x", None, step, Duration::from_secs(60), now);
            cluster.pass(50);
            early += u64::from(cluster.host(0).counted().requests_in > before);
        }
        assert!(if waited_for { early < 120 } else { early > 160 }, "{disk}, {voter:?}, {slow:?}: {early}");
        assert!(cluster.ended.is_empty());
    }
}

/// A node on a slow link may be restarted repeatedly.
#[test]
fn a_slow_node_is_not_waited_for_in_each_incarnation() {
    let mut cluster = TestCluster::new(Mock::new(Swells, &["front", "back"]).shared(), &[1, 1]);
    (cluster.limits.pressure_bytes, cluster.limits.batch_bytes, cluster.node_room) = (500_000, 1000, 1000);
    cluster.start(0, 1, 100);
    for (incarnation, after, waited_for) in [(1, 0, true), (2, 0, false), (3, 61_000, true)] {
        cluster.pass(after);
        cluster.start(1, incarnation, 200 + incarnation);
        cluster.pass(1500);
        for number in 0..3 {
            cluster.host(0).ask(ASK, Req { session: incarnation, number }, b"ten bytes!").expect("a request");
        }
        let before = cluster.host(0).counted().pressed_rounds;
        cluster.pass(50);
        assert_eq!(cluster.host(0).counted().pressed_rounds > before, waited_for, "life {incarnation}");
        cluster.kill(1);
        cluster.pass(50);
    }
}

/// A proxy sends requests for many clients at once, and reads as fast as it can. Only a client that reads nothing is
/// dropped.
#[test]
fn a_client_may_ask_for_more_than_it_can_read_at_once() {
    for reads in [true, false] {
        let mut cluster = TestCluster::new(Mock::new(Swells, &["front", "back"]).shared(), &[1, 1]);
        (cluster.limits.queue_bytes, cluster.client_room) = (4_000_000, 100_000);
        (0..2).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
        let client = cluster.client(7);
        // A long idle time does not count as failing to read.
        cluster.pass(10_000);
        for token in 0..12 {
            let now = cluster.now;
            cluster.clients[client].submit(ASK, b"ten bytes!", None, token, Duration::from_secs(60), now);
            cluster.turn();
        }
        // The client is busy for most of the time, or for all of it.
        for _ in 0..if reads { 200 } else { 1 } {
            let busy = cluster.clients.remove(client);
            cluster.pass(if reads { 300 } else { 8000 });
            cluster.clients.push(busy);
            cluster.turn();
        }
        cluster.pass(3000);
        let done = &cluster.clients[client].done;
        assert_eq!(done.iter().filter(|done| done.outcome.is_ok()).count() == 12, reads, "{}", done.len());
    }
}

/// A traced request gets its own macro-step at every node, and each span names its parent.
#[test]
fn a_traced_request_is_followed_from_node_to_node() {
    let mut cluster = TestCluster::new(Mock::new(Swells, &["front", "back"]).shared(), &[1, 1]);
    (0..2).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    let (traced, other) = (cluster.client(7), cluster.client(8));
    cluster.clients[traced].trace(1);
    cluster.pass(50);
    let now = cluster.now;
    for token in 0..5 {
        cluster.clients[other].submit(ASK, b"x", None, token, Duration::from_secs(60), now);
    }
    let (done, _) = cluster.ask(traced, b"!", 1000).expect("an answer");
    assert!(done.outcome.is_ok());
    cluster.pass(50);
    assert_eq!(cluster.clients[other].done.len(), 5, "nobody is held up");

    let spans = |node: usize| cluster.hosts[node].1.outside.spans.clone();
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
    let mut cluster = echo(&[1, 1]);
    let client = cluster.client(7);
    cluster.pass(50);
    let mut client = cluster.clients.remove(client);
    for _ in 0..2000 {
        client.submit(ASK, &[0; 100], None, 0, Duration::from_secs(60), cluster.now);
    }
    client.bye(cluster.now);
    drop(client);
    cluster.pass(50);
    assert_eq!(cluster.host(0).counted().requests_in, 2000);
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
    let mut cluster = TestCluster::new(Mock::new(Polls::default(), &["front"]).shared(), &[1]);
    cluster.tapped = Some(Vec::new());
    cluster.start(0, 1, 100);
    let client = cluster.client(7);
    cluster.pass(50);
    let mut away = cluster.clients.remove(client);
    away.submit(ASK, b"", None, 0, Duration::from_secs(600), cluster.now);
    away.flush(cluster.now);
    cluster.pass(2);
    assert_eq!(cluster.host(0).counted().requests_in, 1);
    // The acknowledgement is lost with the connection.
    for (_, halves) in cluster.tapped.take().expect("tapped") {
        for half in halves.borrow_mut().iter_mut() {
            half.bytes.clear();
            half.closed = true;
        }
    }
    cluster.pass(61_000);
    let other = cluster.client(8);
    cluster.ask(other, b"news", 500).expect("an answer");
    cluster.clients.push(away);
    cluster.pass(500);
    assert_eq!(cluster.host(0).counted().requests_in, 2, "each is taken once");
}
