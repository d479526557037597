//! Nodes that share a worker: they share connections and fsyncs, and no node stops its neighbours.

use super::mock::*;
use crate::client::{Completion, LoadClient, LoadOptions};
use crate::control::Control;
use crate::deploy::Deployment;
use crate::embed::LocalCluster;
use crate::metrics::NodeStats;
use crate::{Exit, StartError};
use anabranch_core::data::Bytes;
use anabranch_core::id::Req;
use anabranch_core::node::{Broken, NodeIndex, Protocol, instance_of};
use anabranch_core::value::Value;
use anabranch_core::wal::journal::MARKER;
use anabranch_test_support::TempDir;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

// A request's first byte. The rest is a number to store, or the node to send to.
const WRITE: u8 = 0;
const PANIC: u8 = 1;
const CONFLICT: u8 = 2;
const FORWARD: u8 = 3;
const FLOOD: u8 = 4;

/// A node that has stored this number is large, and its recoveries and snapshots wait at the [`Gate`].
const GATED: u64 = u64::MAX;
const SNAPSHOT_BYTES: usize = 32 << 10;
/// The number of messages of 100 kB in a flood. They exceed a channel's window, and `pressure_bytes`.
const FLOOD_MESSAGES: u64 = 100;

/// Waits for a condition. The deadline exceeds the requests' timeout, so no gate times out before a request fails.
fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(40);
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[derive(Default)]
struct Gate {
    is_closed: AtomicBool,
    is_reached: AtomicBool,
}

#[derive(Clone)]
struct Server(Keeper, Arc<Gate>);

impl Server {
    fn pass_gate(&self) {
        let Server(keeper, gate) = self;
        if keeper.0.contains(&GATED) && gate.is_closed.load(SeqCst) {
            gate.is_reached.store(true, SeqCst);
            until("the gate opens", || !gate.is_closed.load(SeqCst));
        }
    }
}

impl Behaviour for Server {
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, args: &[u8]) {
        let receiver = || NodeIndex(args[1].into());
        match args[0] {
            WRITE => self.0.request(cx, req, &args[1..]),
            CONFLICT => cx.broken = Some(Broken { message: "two rows for one key".into() }),
            FORWARD => cx.send(receiver(), [req.session, req.number].map(u64::to_le_bytes).as_flattened()),
            FLOOD => {
                let body = vec![0; 100_000];
                (0..FLOOD_MESSAGES).for_each(|_| cx.send(receiver(), &body));
                cx.reply(req, b"");
            }
            _ => panic!("injected"),
        }
    }
    fn message(&mut self, cx: &mut Cx<'_>, body: &[u8]) {
        if let [session, number] = *body.as_chunks::<8>().0 {
            cx.reply(Req { session: u64::from_le_bytes(session), number: u64::from_le_bytes(number) }, b"");
        }
    }
    fn rows(&self) -> Vec<Value> {
        self.0.rows()
    }
    fn replay(&mut self, record: &[u8]) {
        self.0.replay(record);
        self.pass_gate();
    }
    fn snapshot(&self) -> Vec<u8> {
        self.pass_gate();
        self.0.snapshot()
    }
    fn durable_rows(&self) -> usize {
        if self.0.0.contains(&GATED) { 10_000 } else { 0 }
    }
    fn restore(&mut self, snapshot: &[u8]) {
        self.replay(snapshot);
    }
}

/// Four durable [`Server`]s on one host.
struct Servers {
    protocol: Arc<dyn Protocol>,
    gate: Arc<Gate>,
    /// As it was given, without addresses.
    deployment: Deployment,
    cluster: LocalCluster,
}

const NODES: u32 = 4;

impl Servers {
    fn start(dir: &Path, workers: u32) -> Servers {
        let gate = Arc::<Gate>::default();
        let mock = Mock::new(Server(Keeper::default(), gate.clone()), &["server"]);
        let protocol = Mock { by: Some(0), ..mock }.shared();
        let mut deployment = Deployment::local(&*protocol, &[NODES]).durable_in(dir).with_workers(workers);
        deployment.limits.snapshot_bytes = SNAPSHOT_BYTES as u64;
        let cluster = LocalCluster::start(protocol.clone(), deployment.clone()).expect("start");
        Servers { protocol, gate, deployment, cluster }
    }

    /// A client that is connected to all nodes.
    fn caller(&self) -> Caller {
        let options = LoadOptions { timeout: Duration::from_secs(20), ..LoadOptions::default() };
        let client = LoadClient::connect(&*self.protocol, self.cluster.deployment(), options);
        let mut caller = Caller { client: client.expect("connect"), submitted: 0, done: Vec::new() };
        caller.until("all nodes are connected", |caller| caller.client.is_connected());
        caller
    }

    fn control(&self, node: u32) -> Control {
        Control::connect(&*self.protocol, self.cluster.deployment(), NodeIndex(node)).expect("connect")
    }

    fn stats(&self, node: u32) -> NodeStats {
        self.control(node).stats().expect("stats")
    }

    #[track_caller]
    fn assert_holds(&self, node: u32, numbers: impl IntoIterator<Item = u64>) {
        let rows = Vec::from_iter(numbers.into_iter().map(|n| Value::tuple([Value::Int(n.into())])));
        assert_eq!(self.control(node).rows("state").expect("rows"), rows);
    }

    /// Makes a node block in a snapshot until the gate opens. Returns the token of the write that caused the snapshot.
    fn block_in_snapshot(&self, caller: &mut Caller, node: u32) -> u64 {
        caller.write(node, GATED);
        self.gate.is_closed.store(true, SeqCst);
        let token = caller.submit(node, WRITE, &[0; 2 * SNAPSHOT_BYTES]);
        caller.until("the snapshot starts", |_| self.gate.is_reached.load(SeqCst));
        token
    }
}

/// Sends requests to chosen nodes.
struct Caller {
    client: LoadClient,
    submitted: u64,
    done: Vec<Completion>,
}

impl Caller {
    /// Returns the request's token.
    fn submit(&mut self, node: u32, operation: u8, args: &[u8]) -> u64 {
        let route = (0..1000).find(|&route| instance_of(route, NODES) == node).expect("a route to the node");
        self.submitted += 1;
        self.client.submit(ASK, &[&[operation][..], args].concat(), Some(route.into()), self.submitted);
        self.submitted
    }

    fn until(&mut self, what: &str, holds: impl Fn(&Caller) -> bool) {
        until(what, || {
            self.client.poll(Duration::ZERO, &mut self.done).expect("poll");
            holds(self)
        });
    }

    fn response(&mut self, token: u64) -> Bytes {
        self.until("a request ends", |caller| caller.done.iter().any(|done| done.token == token));
        let done = self.done.extract_if(.., |done| done.token == token).next();
        done.expect("it has ended").outcome.expect("a response")
    }

    fn call(&mut self, node: u32, operation: u8, args: &[u8]) -> Bytes {
        let token = self.submit(node, operation, args);
        self.response(token)
    }

    /// Returns the node's incarnation.
    fn write(&mut self, node: u32, number: u64) -> u64 {
        let response = self.call(node, WRITE, &number.to_le_bytes());
        u64::from_le_bytes(response[..].try_into().expect("eight bytes"))
    }

    /// Asserts that all nodes but the first write and exchange messages, in their first incarnations.
    fn assert_neighbours_serve(&mut self) {
        for node in 1..NODES {
            assert_eq!(self.write(node, 7), 1, "server.{node} has restarted");
            self.call(node, FORWARD, &[(node % (NODES - 1) + 1) as u8]);
        }
    }
}

#[test]
fn a_node_that_fails_restarts_alone_with_its_acknowledged_writes() {
    let dir = TempDir::new("worker-exits");
    let mut servers = Servers::start(&dir, 1);
    for (round, failure) in (0..).zip([Some(PANIC), Some(CONFLICT), None]) {
        let mut caller = servers.caller();
        for number in 10 * round..10 * (round + 1) {
            assert_eq!(caller.write(0, number), round + 1);
        }
        if let Some(failure) = failure {
            caller.submit(0, failure, &[]);
            caller.until("the node exits", |_| servers.cluster.ended(NodeIndex(0)));
        }
        let exit = servers.cluster.crash(NodeIndex(0)).expect("it was running");
        assert_eq!(matches!(exit, Exit::Broken(_)), failure.is_some(), "{exit}");
        caller.assert_neighbours_serve();
        servers.cluster.restart(NodeIndex(0)).expect("restart");
        servers.cluster.wait_ready(Duration::from_secs(20)).expect("ready");
        servers.assert_holds(0, 0..10 * (round + 1));
    }
}

#[test]
fn a_blocked_recovery_stops_no_neighbour() {
    let dir = TempDir::new("worker-recovery");
    let mut servers = Servers::start(&dir, 1);
    let mut caller = servers.caller();
    caller.write(0, GATED);
    servers.cluster.crash(NodeIndex(0));
    servers.gate.is_closed.store(true, SeqCst);
    std::thread::scope(|scope| {
        let cluster = &mut servers.cluster;
        scope.spawn(move || cluster.restart(NodeIndex(0)).expect("restart"));
        caller.until("the recovery starts", |_| servers.gate.is_reached.load(SeqCst));
        caller.assert_neighbours_serve();
        servers.gate.is_closed.store(false, SeqCst);
    });
    servers.cluster.wait_ready(Duration::from_secs(20)).expect("ready");
    servers.assert_holds(0, [GATED]);
}

#[test]
fn a_blocked_snapshot_stops_no_neighbour() {
    let dir = TempDir::new("worker-snapshot");
    let servers = Servers::start(&dir, 1);
    let mut caller = servers.caller();
    let write = servers.block_in_snapshot(&mut caller, 0);
    caller.assert_neighbours_serve();
    servers.gate.is_closed.store(false, SeqCst);
    caller.response(write);
    assert_eq!(caller.write(0, 1), 1);
    servers.assert_holds(0, [0, 1, GATED]);
}

#[test]
fn a_full_channel_stops_no_other_channel_of_its_connection() {
    let dir = TempDir::new("worker-backpressure");
    let servers = Servers::start(&dir, 2);
    let (mut caller, addresses) = (servers.caller(), servers.cluster.deployment().addresses().expect("set"));
    let (near, far): (Vec<u32>, Vec<u32>) =
        (1..NODES).partition(|&node| addresses[node as usize] == addresses[0]);
    let (&[neighbour], &[sender, _]) = (&near[..], &far[..]) else { panic!("unbalanced: {addresses:?}") };
    servers.block_in_snapshot(&mut caller, 0);
    caller.call(sender, FLOOD, &[0]);
    until("the sender applies backpressure", || servers.stats(sender).counters.pressed_rounds > 0);

    caller.assert_neighbours_serve();
    caller.call(sender, FORWARD, &[neighbour as u8]);
    caller.call(neighbour, FORWARD, &[sender as u8]);
    let blocked = servers.stats(sender).peers.into_iter().find(|peer| peer.node == "server.0");
    assert!(blocked.expect("a peer").queued_bytes > servers.deployment.limits.pressure_bytes as u64);

    servers.gate.is_closed.store(false, SeqCst);
    caller.call(sender, FORWARD, &[0]);
    assert_eq!(servers.stats(0).counters.messages_in, FLOOD_MESSAGES + 1);
}

#[cfg(target_os = "linux")]
#[test]
fn two_workers_share_one_connection() {
    const ESTABLISHED: &str = "01";
    let dir = TempDir::new("worker-connection");
    let servers = Servers::start(&dir, 2);
    let addresses = servers.cluster.deployment().addresses().expect("set");
    let listeners = addresses.iter().map(|address| format!("0100007F:{:04X}", address.port()));
    let listeners = std::collections::BTreeSet::from_iter(listeners);
    assert_eq!(listeners.len(), 2);
    // All nodes are ready, so each is connected to all others. No client has connected.
    until("the workers have accepted one connection in all", || {
        let sockets = std::fs::read_to_string("/proc/self/net/tcp").expect("read");
        let rows = sockets.lines().map(|line| Vec::from_iter(line.split_whitespace()));
        rows.filter(|row| listeners.contains(row[1]) && row[3] == ESTABLISHED).count() == 1
    });
}

#[test]
fn the_nodes_of_a_worker_share_fsyncs() {
    const WRITES: u64 = 40;
    let dir = TempDir::new("worker-fsyncs");
    let servers = Servers::start(&dir, 2);
    let mut caller = servers.caller();
    // Each write waits for the previous one, so a node without a journal would fsync its WAL for each.
    for number in 0..WRITES {
        (0..NODES).for_each(|node| _ = caller.write(node, number));
    }
    for node in 0..NODES {
        let counters = servers.stats(node).counters;
        assert!(counters.log_records >= WRITES && counters.syncs < WRITES / 2, "{counters:?}");
    }
    let entries = std::fs::read_dir(dir.join("journals")).expect("read");
    assert_eq!(entries.filter(|entry| entry.as_ref().expect("an entry").path().is_dir()).count(), 2);
}

/// Copies a `data_dir` as a crash of its process would leave it, but without the files that would reveal the copy.
fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("created");
    for entry in std::fs::read_dir(from).expect("read") {
        let name = entry.expect("an entry").file_name();
        let (from, to) = (from.join(&name), to.join(&name));
        if from.is_dir() {
            copy(&from, &to);
        } else if !name.to_string_lossy().starts_with("in-use") {
            // A running node may have renamed a temporary file.
            assert!(std::fs::copy(&from, to).is_ok() || !from.exists(), "{}", from.display());
        }
    }
}

#[test]
fn recovery_needs_the_journal_unless_the_stop_was_graceful() {
    let dir = TempDir::create("worker-copies");
    let [original, complete, incomplete] = ["original", "complete", "incomplete"].map(|name| dir.join(name));
    let servers = Servers::start(&original, 1);
    let mut caller = servers.caller();
    (0..10).for_each(|number| _ = caller.write(0, number));
    copy(&original, &complete);
    copy(&original, &incomplete);
    let Servers { protocol, deployment, cluster, .. } = servers;
    cluster.stop();

    std::fs::remove_dir_all(incomplete.join("journals")).expect("removed");
    match LocalCluster::start(protocol, Deployment { data_dir: incomplete, ..deployment }) {
        Err(error @ StartError::Store { .. }) => assert!(error.to_string().contains("journal"), "{error}"),
        other => panic!("{:?}", other.err()),
    }
    Servers::start(&complete, 1).assert_holds(0, 0..10);

    assert!(!original.join("server.0").join(MARKER).exists());
    // The worker may have deleted its journal already.
    let _ = std::fs::remove_dir_all(original.join("journals"));
    Servers::start(&original, 1).assert_holds(0, 0..10);
}
