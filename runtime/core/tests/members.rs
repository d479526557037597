//! Tests of membership changes: nodes join, leave and move while the others serve.

#[allow(dead_code)]
use crate::cluster;

use anabranch_core::id::Req;
use anabranch_core::link::directory::Directory;
use anabranch_core::node::NodeIndex;
use anabranch_core::value::Value;
use cluster::TestCluster;
use cluster::mock::{ASK, Behaviour, Cx, Echo, Keeper, Mock};
use std::net::SocketAddr;

/// A front sends the number in each request to all backs, which store it.
#[derive(Clone, Default)]
struct Spread(Keeper);

impl Behaviour for Spread {
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, args: &[u8]) {
        for back in 0..cx.layout.roles[1].instances {
            let to = cx.node(1, back);
            cx.send(to, args);
        }
        cx.reply(req, b"");
    }
    fn message(&mut self, _: &mut Cx<'_>, body: &[u8]) {
        self.0.replay(body);
    }
    fn rows(&self) -> Vec<Value> {
        self.0.rows()
    }
}

const FRONT: u32 = 0;
const NEW: u32 = 3;

fn at(port: u16) -> Option<SocketAddr> {
    Some(SocketAddr::from(([10, 0, 0, 7], port)))
}

/// A front, two backs, an empty member slot for a third, and a client.
fn spread() -> TestCluster {
    let mut cluster = TestCluster::new(Mock::new(Spread::default(), &["front", "back"]).shared(), &[1, 3]);
    cluster.directory = Directory::without([NEW]);
    (0..3).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    cluster.client(7);
    cluster.pass(50);
    assert!((0..3).all(|node| cluster.host(node).is_ready()), "nobody waits for an empty seat");
    cluster
}

fn send_event(cluster: &mut TestCluster, number: u64) {
    let (done, _) = cluster.ask(0, &number.to_le_bytes(), 1000).expect("an answer");
    assert!(done.outcome.is_ok(), "{done:?}");
    cluster.pass(20);
}

fn kept(cluster: &mut TestCluster, node: u32) -> Vec<Value> {
    cluster.host(node).node().rows("state").expect("a table")
}

fn numbers(all: &[u64]) -> Vec<Value> {
    all.iter().map(|&n| Value::tuple([Value::Int(n.into())])).collect()
}

/// The number of other nodes that `node` is connected to.
fn met(cluster: &mut TestCluster, node: u32) -> usize {
    let (now, nodes) = (cluster.now, cluster.layout.nodes());
    let host = cluster.host(node);
    (0..nodes).filter(|&other| other != node && host.peer(NodeIndex(other), now).connected).count()
}

#[test]
fn a_newcomer_is_let_in_and_hears_all_from_then_on() {
    let mut cluster = spread();
    send_event(&mut cluster, 1);
    cluster.start(NEW, 1, 900);
    cluster.pass(1500);
    assert_eq!(met(&mut cluster, NEW), 0, "nobody has decided that it may");
    let reason = cluster.host(FRONT).counted().refused_reason;
    assert!(reason.contains("not a member of the deployment"), "{reason}");

    // Any node can accept the change, not only the front.
    cluster.host(2).change(NEW, at(3)).expect("there is a seat");
    cluster.pass(1500);
    assert_eq!((met(&mut cluster, NEW), met(&mut cluster, FRONT)), (3, 3));
    assert_eq!(cluster.host(FRONT).directory().address(NEW), at(3));
    assert_eq!(
        (cluster.clients[0].directory().address(NEW), cluster.clients[0].connected()),
        (at(3), Ok((true, true)))
    );
    send_event(&mut cluster, 2);
    assert_eq!((kept(&mut cluster, 1), kept(&mut cluster, NEW)), (numbers(&[1, 2]), numbers(&[2])));
    assert!(cluster.ended.is_empty(), "{:?}", cluster.ended);
}

#[test]
fn a_removed_node_exits_and_cannot_rejoin_by_itself() {
    let mut cluster = spread();
    cluster.host(FRONT).change(2, None).expect("it is there");
    cluster.pass(200);
    assert_eq!(cluster.ended.len(), 1, "{:?}", cluster.ended);
    assert!(cluster.ended[0].0 == 2 && cluster.ended[0].1.contains("was removed"), "{:?}", cluster.ended);
    send_event(&mut cluster, 1);
    assert_eq!(cluster.clients[0].connected(), Ok((true, true)));
    // Its service manager starts it again.
    cluster.start(2, 2, 200);
    cluster.pass(1500);
    assert_eq!(met(&mut cluster, 2), 0);
    cluster.host(1).change(2, at(2)).expect("its seat is empty");
    cluster.pass(1500);
    assert_eq!(met(&mut cluster, 2), 2);
    send_event(&mut cluster, 2);
    assert_eq!(kept(&mut cluster, 2), numbers(&[2]));
}

/// After a move, only a later incarnation is accepted: the old process may still run, and another one may have an older
/// disk.
#[test]
fn a_moved_node_needs_a_later_incarnation() {
    let mut cluster = spread();
    cluster.host(FRONT).change(1, at(9)).expect("it is there");
    cluster.pass(200);
    assert_eq!(cluster.ended.iter().map(|(node, _)| *node).collect::<Vec<_>>(), [1]);
    cluster.start(1, 1, 201);
    cluster.pass(200);
    assert_eq!(cluster.ended.len(), 2, "it is no later one: {:?}", cluster.ended);
    cluster.start(1, 2, 202);
    cluster.pass(1500);
    assert_eq!(met(&mut cluster, 1), 2);
    send_event(&mut cluster, 1);
    assert_eq!(kept(&mut cluster, 1), numbers(&[1]));
}

/// The front's deployment file omits the newest node. Messages sent to that node before the front learns of it must
/// still arrive.
#[test]
fn an_old_deployment_file_loses_nothing() {
    let mut cluster = spread();
    cluster.start(NEW, 1, 900);
    cluster.host(1).change(NEW, at(3)).expect("there is a seat");
    cluster.pass(1500);
    cluster.kill(FRONT);
    // For a while, no node can tell the front.
    let others = std::mem::take(&mut cluster.hosts);
    cluster.pass(5);
    cluster.start(FRONT, 2, 300);
    send_event(&mut cluster, 1);
    cluster.pass(1000);
    cluster.hosts.extend(others);
    cluster.pass(2500);
    assert_eq!((met(&mut cluster, FRONT), kept(&mut cluster, NEW)), (3, numbers(&[1])));
}

#[test]
fn concurrent_changes_converge() {
    let mut cluster = spread();
    cluster.host(FRONT).change(NEW, at(1)).expect("there is a seat");
    cluster.host(2).change(NEW, at(2)).expect("there is a seat");
    cluster.pass(100);
    let all: Vec<Directory> = (0..3).map(|node| cluster.host(node).directory().clone()).collect();
    assert!(all.iter().all(|one| *one == all[0] && one.address(NEW) == at(2)), "{all:?}");
    assert!(cluster.host(FRONT).change(4, at(1)).is_err(), "there are four seats");
}

/// The later change wins, whichever address is greater, and however many changes the partitioned node has made.
#[test]
fn a_change_that_few_have_heard_of_does_not_undo_a_later_one() {
    let mut cluster = spread();
    cluster.kill(1);
    cluster.clients.clear();
    cluster.part(FRONT, 2);
    for (decider, port) in [(2, 8), (2, 9), (FRONT, 1)] {
        cluster.host(decider).change(1, at(port)).expect("it is there");
        cluster.pass(100);
    }
    assert_eq!([FRONT, 2].map(|node| cluster.host(node).directory().address(1)), [at(1), at(9)]);
    cluster.apart.clear();
    // A lost handshake times out after five seconds.
    cluster.pass(8000);
    assert_eq!([FRONT, 2].map(|node| cluster.host(node).directory().address(1)), [at(1); 2]);
}

/// All peers that the returning node knows have left. The new peer has a higher index in one case, and a lower one in
/// the other.
#[test]
fn a_returning_node_learns_that_all_its_peers_changed() {
    for (away, new) in [(0, 2), (2, 0)] {
        let mut cluster = TestCluster::new(Mock::new(Echo, &["front", "back"]).shared(), &[1, 2]);
        cluster.directory = Directory::without([new]);
        [1, new].into_iter().for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
        cluster.host(1).change(new, at(1)).expect("there is a seat");
        cluster.pass(1500);
        cluster.host(new).change(1, None).expect("it is there");
        cluster.pass(200);
        cluster.start(away, 1, 200);
        cluster.pass(2500);
        assert_eq!(met(&mut cluster, away), 1);
        assert!(cluster.host(away).directory().is_absent(1) && cluster.host(away).is_ready());
        assert_eq!(cluster.host(away).counted().refused, 0, "nobody is told of a fault");
    }
}

#[test]
fn a_node_cannot_move_to_an_empty_directory_even_if_never_met() {
    let mut cluster = TestCluster::new(Mock::new(Echo, &["front", "back"]).shared(), &[1, 1]);
    cluster.start(0, 2, 100);
    cluster.host(0).change(1, at(9)).expect("it is there");
    cluster.pass(10);
    cluster.start(1, 1, 200);
    cluster.pass(200);
    assert_eq!(cluster.ended.iter().map(|(node, _)| *node).collect::<Vec<_>>(), [1]);
}

/// The moved node is restarted many times at its old address. Node 2 does not know of the move, and meets it first.
#[test]
fn only_the_process_at_the_old_address_exits() {
    let mut cluster = spread();
    [1, 2].into_iter().for_each(|node| drop(cluster.kill(node)));
    cluster.host(FRONT).change(1, at(9)).expect("it is there");
    cluster.pass(50);

    cluster.apart = vec![(1, FRONT), (2, FRONT)];
    cluster.address = at(1);
    cluster.start(1, 7, 201);
    cluster.address = None;
    cluster.start(2, 2, 202);
    cluster.pass(200);
    assert_eq!(met(&mut cluster, 2), 1);
    // A node that knows of the move dials the new address.
    cluster.apart = vec![(2, 1)];
    cluster.pass(8000);
    assert!(
        matches!(&cluster.ended[..], [(1, why)] if why.contains("another address")),
        "{:?}",
        cluster.ended
    );
    cluster.ended.clear();

    cluster.apart.clear();
    cluster.address = at(9);
    cluster.start(1, 2, 203);
    cluster.pass(8000);
    assert_eq!((met(&mut cluster, 1), &cluster.ended[..]), (2, &[][..]));
}

/// No peer dials the old address, and node 0 has no lower-numbered peer to dial.
#[test]
fn the_first_node_hears_that_it_has_moved() {
    let mut cluster = spread();
    cluster.kill(FRONT);
    cluster.host(1).change(FRONT, at(9)).expect("it is there");
    cluster.pass(50);
    (cluster.apart, cluster.address) = (vec![(1, FRONT), (2, FRONT)], at(1));
    cluster.start(FRONT, 2, 200);
    cluster.pass(6000);
    assert!(
        matches!(&cluster.ended[..], [(FRONT, why)] if why.contains("another address")),
        "{:?}",
        cluster.ended
    );
}

#[test]
fn a_node_waiting_to_join_ignores_the_removal_of_its_predecessor() {
    let mut cluster = spread();
    cluster.kill(1);
    cluster.host(FRONT).change(1, None).expect("it is there");
    cluster.pass(50);
    cluster.address = at(1);
    cluster.start(1, 9, 201);
    cluster.pass(6000);
    assert_eq!(cluster.ended, []);
}

/// The process's saved directory gives another address for its node, from which it may have been copied.
#[test]
fn a_process_that_knows_of_another_address_waits_until_its_node_moves_to_it() {
    let mut cluster = spread();
    cluster.kill(1);
    cluster.host(FRONT).change(1, at(9)).expect("it is there");
    cluster.pass(50);
    (cluster.address, cluster.directory) = (at(1), cluster.host(FRONT).directory().clone());
    cluster.start(1, 2, 201);
    cluster.host(1).ask(ASK, Req { session: 1, number: 1 }, &2u64.to_le_bytes()).expect("a request");
    cluster.pass(200);
    assert_eq!(cluster.host(1).counted().steps, 0);
    cluster.host(FRONT).change(1, at(1)).expect("it is there");
    cluster.pass(2500);
    assert!(cluster.host(1).counted().steps > 0 && cluster.ended.is_empty(), "{:?}", cluster.ended);
}

/// Clients stop waiting for a node that was removed.
#[test]
fn clients_forget_removed_nodes() {
    let mut cluster = TestCluster::new(Mock::new(Echo, &["front", "back"]).shared(), &[2, 1]);
    (0..3).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    let client = cluster.client(7);
    cluster.pass(50);
    cluster.kill(0);
    cluster.pass(50);
    assert_eq!(cluster.clients[client].connected(), Ok((true, false)));
    cluster.host(2).change(0, None).expect("it was there");
    cluster.pass(50);
    assert_eq!(cluster.clients[client].connected(), Ok((true, true)));
    for _ in 0..4 {
        let (done, ms) = cluster.ask(client, b"anybody?", 100).expect("an answer");
        assert!(done.outcome.is_ok() && ms < 10, "{done:?} after {ms} ms");
    }
}

/// The client has the original deployment file.
#[test]
fn a_client_finds_spare_nodes_when_all_others_have_left() {
    let mut cluster = TestCluster::new(Mock::new(Echo, &["front", "back"]).shared(), &[2, 2]);
    cluster.directory = Directory::without([1, 3]);
    (0..4).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    cluster.pass(50);
    for (node, address) in [(1, at(1)), (3, at(3))] {
        cluster.host(2).change(node, address).expect("a free seat");
        cluster.pass(2000);
    }
    for node in [0, 2] {
        cluster.kill(node);
        cluster.host(1).change(node, None).expect("it was there");
        cluster.pass(50);
    }
    let client = cluster.client(7);
    cluster.pass(2000);
    assert_eq!(cluster.clients[client].connected(), Ok((true, true)));
}

/// Applies random changes at random nodes, and restarts exited nodes with an old deployment file. In the end all
/// members must agree, be connected exactly to each other, and receive every message.
#[test]
fn changes_settle_in_any_order() {
    for seed in 0..20 {
        let mut state: u64 = seed;
        let mut draw = |below: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % below
        };
        let mut cluster =
            TestCluster::new(Mock::new(Spread::default(), &["front", "back"]).shared(), &[1, 4]);
        let mut incarnations = [0; 5];
        let mut revive = |cluster: &mut TestCluster| {
            for node in 0..5 {
                if !cluster.hosts.iter().any(|(running, _)| *running == node) {
                    incarnations[node as usize] += 1;
                    let incarnation = incarnations[node as usize];
                    cluster.start(node, incarnation, u64::from(node) << 32 | incarnation);
                }
            }
        };
        revive(&mut cluster);
        cluster.client(7);
        cluster.pass(50);
        for _ in 0..12 {
            let there = |node: &u32| !cluster.hosts[0].1.directory().is_absent(*node);
            let members: Vec<u32> = (0..5).filter(there).collect();
            let decider = members[draw(members.len() as u64) as usize];
            // The front stays, and is the first of the hosts.
            let (node, port) = (1 + draw(4) as u32, draw(9) as u16);
            let address = if port < 4 { None } else { at(port) };
            cluster.host(decider).change(node, address).expect("there is a seat");
            cluster.pass(draw(300));
            revive(&mut cluster);
        }
        for _ in 0..20 {
            cluster.pass(200);
            revive(&mut cluster);
        }
        send_event(&mut cluster, 1);
        let directory = cluster.host(FRONT).directory().clone();
        let (members, gone): (Vec<u32>, Vec<u32>) = (0..5).partition(|&node| !directory.is_absent(node));
        for &node in &members {
            let now = cluster.now;
            let host = cluster.host(node);
            assert_eq!(*host.directory(), directory, "seed {seed}, node {node}");
            let connected = |other: &u32| *other != node && host.peer(NodeIndex(*other), now).connected;
            assert_eq!(
                members.iter().filter(|other| connected(other)).count() + 1,
                members.len(),
                "seed {seed}"
            );
            assert!(!gone.iter().any(connected), "seed {seed}, node {node}");
            if node != FRONT {
                assert_eq!(kept(&mut cluster, node), numbers(&[1]), "seed {seed}, node {node}");
            }
        }
    }
}

#[test]
fn nothing_is_lost_between_nodes_that_share_fate_and_join_one_after_the_other() {
    // The new node is the part of the second front.
    let protocol = Mock { fate: true, ..Mock::new(Spread::default(), &["front", "back"]) };
    let mut cluster = TestCluster::new(protocol.shared(), &[2, 2]);
    cluster.directory = Directory::without([NEW]);
    (0..=NEW).for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    cluster.client(7);
    cluster.pass(50);
    (0..2).for_each(|_| send_event(&mut cluster, 1));
    cluster.pass(1500);
    assert_eq!(cluster.host(1).counted().ticks, 0, "it sends nothing before its part has joined");
    cluster.host(FRONT).change(NEW, at(3)).expect("there is a seat");
    cluster.pass(1500);
    // The client uses the fronts round robin.
    (2..4).for_each(|number| send_event(&mut cluster, number));
    assert_eq!((cluster.host(1).counted().requests_in, kept(&mut cluster, NEW)), (1, numbers(&[2, 3])));
}

#[test]
fn messages_to_a_waiting_node_arrive_once_its_group_is_complete() {
    let protocol = Mock { fate: true, ..Mock::new(Spread::default(), &["front", "back"]) };
    let mut cluster = TestCluster::new(protocol.shared(), &[2, 2]);
    [0, 2, 3].into_iter().for_each(|node| cluster.start(node, 1, 100 + u64::from(node)));
    cluster.client(7);
    cluster.pass(100);
    (1..4).for_each(|number| send_event(&mut cluster, number));
    assert_eq!(kept(&mut cluster, 3), []);
    cluster.start(1, 1, 101);
    cluster.pass(8000);
    assert_eq!((cluster.host(3).counted().messages_in, kept(&mut cluster, 3)), (3, numbers(&[1, 2, 3])));
}
