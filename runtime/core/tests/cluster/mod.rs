//! A test cluster: hosts and clients with in-memory connections and a simulated clock. Tests decide when each
//! host's WAL becomes durable.

#[path = "../../../src/tests/mock.rs"]
pub mod mock;

use anabranch_core::host::client::{Client, Completion};
use anabranch_core::host::{Breach, Config, Environment, Exit, Host, Limits, Sock, Span, SpeculationConfig};
use anabranch_core::link::directory::Directory;
use anabranch_core::link::extent::Extent;
use anabranch_core::node::{Batch, Layout, Node, NodeIndex, Protocol, Setup};
use anabranch_core::wal::{Catalog, Recovered};
use mock::ASK;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::io::{self, ErrorKind, IoSlice};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

thread_local! {
    /// The clock within rounds, which behaviours advance to simulate work.
    pub static WORKED: Cell<Duration> = Cell::default();
}

/// Earlier incarnations, each with its last record.
type Ends = Vec<(u64, u64)>;

#[derive(Default)]
pub struct Half {
    pub bytes: VecDeque<u8>,
    pub closed: bool,
    /// Whether writes are silently dropped.
    broken: bool,
    /// The capacity of the buffer in bytes. 0 means unlimited.
    pub room: usize,
    /// The bytes of the first write.
    pub first: Vec<u8>,
}

pub type Halves = Rc<RefCell<[Half; 2]>>;

/// One end of a connection.
pub struct Pipe {
    pub halves: Halves,
    pub side: usize,
}

pub fn pipe() -> (Pipe, Pipe) {
    let halves = Rc::default();
    (Pipe { halves: Rc::clone(&halves), side: 0 }, Pipe { halves, side: 1 })
}

impl Sock for Pipe {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let half = &mut self.halves.borrow_mut()[self.side];
        match half.bytes.is_empty() {
            true if half.closed => Ok(0),
            true => Err(ErrorKind::WouldBlock.into()),
            false => io::Read::read(&mut half.bytes, into),
        }
    }
    fn write(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
        let half = &mut self.halves.borrow_mut()[1 - self.side];
        let all: usize = from.iter().map(|slice| slice.len()).sum();
        if half.broken {
            return Ok(all);
        }
        let most = if half.room == 0 { all } else { half.room.saturating_sub(half.bytes.len()).min(all) };
        if most == 0 && all > 0 {
            return Err(ErrorKind::WouldBlock.into());
        }
        if half.first.is_empty() {
            half.first.extend(from.iter().flat_map(|slice| slice.iter()));
        }
        let end = half.bytes.len() + most;
        for slice in from {
            half.bytes.extend(&slice[..slice.len().min(end - half.bytes.len())]);
        }
        Ok(most)
    }
    fn connected(&mut self) -> io::Result<bool> {
        Ok(true)
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.halves.borrow_mut()[1 - self.side].closed = true;
    }
}

/// A host's simulated environment: a disk that may hang, and outgoing connections that are not yet accepted.
#[derive(Default)]
pub struct TestEnvironment {
    pub dialled: Vec<(u32, Pipe)>,
    /// The simulated disk backlog, in bytes.
    pub hangs_with: usize,
    pub spans: Vec<Span>,
    /// The WAL records, if the node has a WAL. `durable` is how many are durable.
    pub log: Option<Vec<Vec<u8>>>,
    pub durable: u64,
    /// An injected bug: all records are reported as durable.
    pub early: bool,
    /// Whether the node may have been replaced.
    pub contested: bool,
    /// Whether a snapshot is due.
    pub wants_snapshot: bool,
    /// The encoded external calls that the node has made.
    pub called: Vec<u8>,
}

impl Environment for TestEnvironment {
    type Sock = Pipe;
    type Error = Infallible;
    fn dial(&mut self, node: u32, _: usize) -> io::Result<Pipe> {
        let (near, far) = pipe();
        self.dialled.push((node, far));
        Ok(near)
    }
    fn is_volatile(&self) -> bool {
        self.log.is_none()
    }
    fn contested(&self) -> bool {
        self.contested
    }
    fn append(&mut self, record: &mut Vec<u8>) -> u64 {
        let log = self.log.as_mut().expect("only logs are written");
        log.push(record.to_vec());
        log.len() as u64
    }
    fn durable(&mut self) -> Result<u64, Infallible> {
        Ok(if self.early { self.log.as_ref().map_or(0, |log| log.len() as u64) } else { self.durable })
    }
    fn unsynced_bytes(&self) -> usize {
        self.hangs_with
    }
    fn wants_snapshot(&self, _: u64) -> bool {
        self.wants_snapshot
    }
    fn snapshot(&mut self, _: &dyn Node, _: u64) {}
    fn has_subscriber(&self) -> bool {
        false
    }
    fn deliver_events(&mut self, _: &Batch) -> Result<(), Infallible> {
        Ok(())
    }
    fn traces(&self) -> bool {
        true
    }
    fn clock(&self) -> Duration {
        WORKED.get()
    }
    fn traced(&mut self, span: &Span) {
        self.spans.push(span.clone());
    }
    fn call(&mut self, calls: &Batch) {
        self.called.extend_from_slice(&calls.bytes);
    }
}

/// Hosts and their clients.
pub struct TestCluster {
    pub protocol: Arc<dyn Protocol>,
    pub layout: Arc<Layout>,
    pub limits: Limits,
    pub guests: usize,
    pub durability: u64,
    /// The receive buffer of a client's connection, in bytes. 0 means unlimited.
    pub client_room: usize,
    /// The receive buffer of a connection between nodes, in bytes. 0 means unlimited.
    pub node_room: usize,
    /// The membership directory that nodes and clients start with.
    pub directory: Directory,
    /// Nodes that stay under group commit while others speculate.
    pub committing: Vec<u32>,
    /// Nodes whose behaviour logs nothing.
    pub stateless: Vec<u32>,
    /// The fencing timeout.
    pub cut_off: Option<Duration>,
    /// A bug that is injected into all nodes.
    pub breach: Option<Breach>,
    /// Whether clients speculate.
    pub quick: bool,
    /// Pairs of nodes in which the first cannot dial the second.
    pub apart: Vec<(u32, u32)>,
    /// The address that starting nodes announce as their own, if any.
    pub address: Option<std::net::SocketAddr>,
    /// If set, records every new connection with the node that it leads to.
    pub tapped: Option<Vec<(u32, Halves)>>,
    /// Connections between nodes.
    wires: Vec<((u32, u32), Weak<RefCell<[Half; 2]>>)>,
    /// The running hosts with their node indices, in order of start.
    pub hosts: Vec<(u32, Host<TestEnvironment>)>,
    pub clients: Vec<Client<Pipe>>,
    pub ended: Vec<(u32, String)>,
    /// The durable WALs of nodes that exited by themselves.
    pub left: BTreeMap<u32, Vec<Vec<u8>>>,
    /// The membership directory that each node has saved.
    pub directories: BTreeMap<u32, Directory>,
    /// Paused nodes: they do not run, but their connections stay open.
    pub still: Vec<u32>,
    /// By node: how far its clock is ahead of `now`.
    pub clocks: BTreeMap<u32, Duration>,
    pub now: Duration,
}

impl TestCluster {
    pub fn new(protocol: Arc<dyn Protocol>, nodes: &[u32]) -> TestCluster {
        let layout = Arc::new(Layout::of(nodes));
        let (hosts, clients, ended) = (Vec::new(), Vec::new(), Vec::new());
        let (limits, now, directory) = (Limits::default(), Duration::ZERO, Directory::default());
        let (committing, apart) = (Vec::new(), Vec::new());
        TestCluster {
            wires: Vec::new(),
            tapped: None,
            protocol,
            layout,
            limits,
            guests: usize::MAX,
            durability: 0,
            client_room: 0,
            node_room: 0,
            directory,
            cut_off: None,
            breach: None,
            quick: false,
            committing,
            stateless: Vec::new(),
            apart,
            address: None,
            hosts,
            clients,
            ended,
            left: BTreeMap::new(),
            directories: BTreeMap::new(),
            still: Vec::new(),
            clocks: BTreeMap::new(),
            now,
        }
    }

    pub fn names(&self) -> Vec<String> {
        (0..self.layout.nodes()).map(|node| format!("node.{node}")).collect()
    }

    pub fn start(&mut self, node: u32, incarnation: u64, boot: u64) {
        self.open(node, incarnation, boot, None);
    }

    /// Starts a node from the durable records `log`, with `ends` as the ends of its earlier incarnations. It speculates
    /// unless it is in `committing`.
    pub fn speculate(&mut self, node: u32, incarnation: u64, log: Vec<Vec<u8>>, ends: &[(u64, u64)]) {
        self.open(node, incarnation, u64::from(node) << 32 | incarnation, Some((log, ends.to_vec())));
    }

    fn open(&mut self, node: u32, incarnation: u64, boot: u64, log: Option<(Vec<Vec<u8>>, Ends)>) {
        let position = self.layout.position(NodeIndex(node)).expect("a node");
        let layout = self.layout.clone();
        let setup = Setup { incarnation, ..Setup::first(layout, position) };
        let names = self.names().into();
        let mut config = Config::new(&*self.protocol, &self.layout, position, names, incarnation, boot);
        (config.limits, config.guests, config.durability) = (self.limits, self.guests, self.durability);
        config.directory = self.directory.clone();
        config.address = self.address;
        config.numbers_are_timestamps = true;
        let (mut fresh, mut environment) = (self.protocol.node(setup), TestEnvironment::default());
        if let Some((log, ends)) = log {
            let recovered = Recovered {
                segments: Default::default(),
                incarnation,
                replaced: false,
                snapshot: None,
                records: (1..).zip(log.iter().cloned()).collect(),
                catalogs: vec![(0, Catalog::of(&*self.protocol, position.role).encode())],
                tick: log.len() as u64,
                cut: None,
                ends: ends.clone(),
            };
            let rebuilt = recovered.rebuild_past(&*self.protocol, position.role, &mut *fresh);
            let (_, past) = rebuilt.expect("what was logged is understood");
            config.stateless = self.stateless.contains(&node);
            config.extent = if config.stateless { Extent::default() } else { Extent::of(&ends) };
            let nodes = (0..self.layout.nodes()).map(|node| !self.committing.contains(&node)).collect();
            let every = Duration::from_millis(10);
            let (cut_off, breach) = (self.cut_off, self.breach);
            let speculates = SpeculationConfig { nodes, ends, past: Some(past), every, cut_off, breach };
            config.speculates = Some(speculates).filter(|speculates| speculates.nodes[node as usize]);
            (environment.durable, environment.log) = (log.len() as u64, Some(log));
        }
        let host = Host::new(config, fresh, environment, self.now).expect("nothing fails");
        self.hosts.push((node, host));
    }

    /// The host of a running node.
    pub fn host(&mut self, node: u32) -> &mut Host<TestEnvironment> {
        let found = self.hosts.iter_mut().find(|(number, _)| *number == node);
        &mut found.expect("it runs").1
    }

    /// Makes all of a node's WAL durable.
    pub fn sync(&mut self, node: u32) {
        let environment = &mut self.host(node).outside;
        environment.durable = environment.log.as_ref().map_or(0, |log| log.len() as u64);
    }

    /// Kills a node, and returns its durable records.
    pub fn kill(&mut self, node: u32) -> Vec<Vec<u8>> {
        let at = self.hosts.iter().position(|(number, _)| *number == node).expect("it runs");
        let environment = self.hosts.remove(at).1.outside;
        let mut log = environment.log.unwrap_or_default();
        log.truncate(environment.durable as usize);
        log
    }

    pub fn client(&mut self, session: u64) -> usize {
        let (protocol, layout) = (&*self.protocol, self.layout.clone());
        let mut client = Client::new(protocol, layout, &self.names(), 0, 1 << 20, session, self.now);
        client.learn(&self.directory, self.now);
        if self.quick {
            client.speculate();
        }
        self.clients.push(client);
        self.clients.len() - 1
    }

    pub fn connect(&mut self, node: u32, pipe: Pipe) {
        let now = self.now;
        self.tapped.iter_mut().for_each(|all| all.push((node, pipe.halves.clone())));
        if let Some((_, host)) = self.hosts.iter_mut().find(|(n, _)| *n == node) {
            host.accept(now, |_, _| Ok(pipe)).expect("there is a pipe");
        }
    }

    /// Partitions two nodes from each other silently: their connections stay open.
    #[allow(dead_code)]
    pub fn part(&mut self, one: u32, other: u32) {
        let both = [(one, other), (other, one)];
        self.apart.extend(both);
        let wires = self.wires.iter().filter(|(ends, _)| both.contains(ends));
        for halves in wires.filter_map(|(_, halves)| halves.upgrade()) {
            halves.borrow_mut().iter_mut().for_each(|half| half.broken = true);
        }
    }

    /// A millisecond passes.
    pub fn turn(&mut self) {
        self.now += Duration::from_millis(1);
        let now = self.now;
        let mut dialled = Vec::new();
        for client in &mut self.clients {
            for node in client.dials(now) {
                let (near, far) = pipe();
                near.halves.borrow_mut()[0].room = self.client_room;
                client.dialled(node, Ok(near), now);
                dialled.push((node as u32, far));
            }
            client.flush(now);
            (0..client.nodes()).for_each(|node| client.ready(node, now));
            client.alarms(now);
        }
        let mut i = 0;
        while i < self.hosts.len() {
            let (node, host) = &mut self.hosts[i];
            if self.still.contains(node) {
                i += 1;
                continue;
            }
            (0..100).for_each(|link| host.ready(link, true, now));
            let clock = now + self.clocks.get(node).copied().unwrap_or_default();
            let ended = host.round(now, clock.as_millis() as u64, &mut ()).err();
            if !host.directory().is_empty() {
                self.directories.insert(*node, host.directory().clone());
            }
            let reached = |(to, _): &(u32, Pipe)| !self.apart.contains(&(*node, *to));
            for (to, pipe) in std::mem::take(&mut host.outside.dialled).into_iter().filter(reached) {
                pipe.halves.borrow_mut().iter_mut().for_each(|half| half.room = self.node_room);
                self.wires.push(((*node, to), Rc::downgrade(&pipe.halves)));
                dialled.push((to, pipe));
            }
            match ended {
                Some(exit) => {
                    let (node, text) = (*node, exit.to_string());
                    let mut log = self.kill(node);
                    if let Exit::Fenced { record } = exit {
                        log.truncate(record as usize);
                    }
                    self.left.insert(node, log);
                    self.ended.push((node, text));
                }
                None => i += 1,
            }
        }
        dialled.into_iter().for_each(|(node, pipe)| self.connect(node, pipe));
    }

    pub fn pass(&mut self, ms: u64) {
        (0..ms).for_each(|_| self.turn());
    }

    /// Sends a request, and returns its completion with the latency in milliseconds.
    pub fn ask(&mut self, client: usize, text: &[u8], timeout_ms: u64) -> Option<(Completion, u64)> {
        let now = self.now;
        self.clients[client].submit(ASK, text, None, 0, Duration::from_secs(60), now);
        for ms in 0..timeout_ms {
            self.turn();
            if let Some(done) = self.clients[client].done.pop() {
                return Some((done, ms));
            }
        }
        None
    }
}
