//! Small randomized simulations of speculating nodes, with power failures, lost data directories, pauses, partitions
//! and restarts. Some also have membership changes.
//!
//! They check that committed responses are never lost, that the surviving state is consistent, and that each injected
//! bug is detected.

use crate::cluster;
#[allow(dead_code)]
use anabranch_test_support::Rng;

use anabranch_core::host::Breach;
use anabranch_core::link::directory::Directory;
use anabranch_core::link::points::ALL_RECORDS;
use anabranch_core::node::{NodeIndex, instance_of};
use anabranch_core::value::Value;
use cluster::TestCluster;
use cluster::mock::{ASK, Mock, Relay};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

const NODES: u32 = 3;
const BACK: u32 = 2;
/// The index of the speculative client. Each front also has an ordinary client.
const THREAD: usize = 2;

/// The bug that is injected into all nodes of a simulation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    None,
    /// Records are reported as durable before they are on the disk.
    Early,
    /// A restarted node lacks its last durable record.
    Forgetful,
    /// A restarted node announces that it lost nothing.
    Hides,
    Breaks(Breach),
}

struct World {
    cluster: TestCluster,
    rng: Rng,
    fault: Fault,
    /// By node: its incarnation, where earlier incarnations ended, and its durable WAL while it is down.
    starts: [u64; NODES as usize],
    ends: [Vec<(u64, u64)>; NODES as usize],
    down: [Option<Vec<Vec<u8>>>; NODES as usize],
    next: u64,
    answered: BTreeSet<u64>,
    /// The responses that the speculative client has received, in order. A barrier's number is how many of them it
    /// covers.
    heard: Vec<u64>,
    cut_off: u64,
    /// The first front has lost its data directory, and is not yet replaced.
    lost: bool,
    /// The numbers sent to the first front, and how many of them may have been in a lost data directory.
    asked: (Vec<u64>, usize),
    /// With membership changes: the membership directory that each node has saved.
    directories: Option<[Directory; NODES as usize]>,
    /// The node that was told to leave and has not rejoined. Only one leaves at a time, so that some nodes remain.
    leaving: Option<u32>,
}

impl World {
    fn new(seed: u64, fault: Fault) -> World {
        let mut protocol = Mock::new(Relay::default(), &["front", "back"]);
        protocol.by = Some(0);
        let mut cluster = TestCluster::new(protocol.shared(), &[2, 1]);
        cluster.cut_off = (!seed.is_multiple_of(4)).then_some(Duration::from_secs(1));
        cluster.breach = if let Fault::Breaks(breach) = fault { Some(breach) } else { None };
        let mut world = World {
            cluster,
            rng: Rng(seed),
            fault,
            starts: [0; 3],
            ends: Default::default(),
            down: [const { Some(Vec::new()) }; 3],
            next: 0,
            answered: BTreeSet::new(),
            heard: Vec::new(),
            cut_off: 0,
            lost: false,
            asked: (Vec::new(), 0),
            directories: None,
            leaving: None,
        };
        (0..NODES).for_each(|node| world.start(node));
        (0..2).for_each(|front| _ = world.cluster.client(7 + front));
        world.cluster.quick = true;
        world.cluster.client(9);
        world.pass(100);
        world
    }

    fn start(&mut self, node: u32) {
        let at = node as usize;
        if let Some(directories) = &self.directories {
            self.cluster.directory = directories[at].clone();
        }
        if node == 0 && self.lost {
            return self.replace();
        }
        let Some(mut log) = self.down[at].take() else { return };
        self.starts[at] += 1;
        if self.starts[at] > 1 {
            let end = if self.fault == Fault::Hides { u64::MAX } else { log.len() as u64 };
            self.ends[at].push((self.starts[at] - 1, end));
        }
        if self.fault == Fault::Forgetful {
            log.pop();
        }
        self.cluster.speculate(node, self.starts[at], log, &self.ends[at]);
        self.cluster.host(node).outside.early = self.fault == Fault::Early;
    }

    fn kill(&mut self, node: u32) {
        if self.down[node as usize].is_none() {
            self.down[node as usize] = Some(self.cluster.kill(node));
            self.cluster.still.retain(|other| *other != node);
        }
    }

    /// Restarts the first front with empty state, if `anabranch replace` would allow it: the others run, reach each
    /// other, and can write.
    fn replace(&mut self) {
        self.pass(500);
        let (now, lately) = (self.cluster.now, Duration::from_millis(500));
        let mut hears = |one: u32, other: u32| {
            self.down[one as usize].is_none() && !self.cluster.still.contains(&one) && {
                let seen = self.cluster.host(one).peer(NodeIndex(other), now);
                seen.connected && seen.silent < lately
            }
        };
        if hears(1, BACK) && hears(BACK, 1) {
            [1, BACK].into_iter().for_each(|node| self.sync(node, true));
            (self.lost, self.asked.1, self.down[0]) = (false, self.asked.0.len(), None);
            self.ends[0] = vec![(self.starts[0] + 8, ALL_RECORDS)];
            self.starts[0] += 9;
            self.cluster.speculate(0, self.starts[0], Vec::new(), &self.ends[0]);
        }
    }

    /// The union of all nodes' membership directories.
    fn directory(&self) -> Directory {
        let mut all = Directory::default();
        self.directories.iter().flatten().for_each(|directory| _ = all.merge(directory));
        all
    }

    /// Makes the running node `by` change a member slot, as `anabranch member` does. Returns whether it did.
    fn change(&mut self, by: u32, node: u32, address: Option<SocketAddr>) -> bool {
        if self.down[by as usize].is_some()
            || self.cluster.still.contains(&by)
            || self.directory().is_absent(by)
        {
            return false;
        }
        let host = self.cluster.host(by);
        if host.change(node, address).is_err() {
            return false;
        }
        let next = host.next_directory();
        if address.is_some() {
            self.kill(node);
            self.leaving.take_if(|leaving| *leaving == node);
        }
        for knows in [by].into_iter().chain(address.map(|_| node)) {
            self.directories.iter_mut().for_each(|directories| _ = directories[knows as usize].merge(&next));
        }
        self.pass(1);
        true
    }

    /// Moves a node that is down to another address, with its data directory.
    fn place(&mut self, node: u32) {
        let address = Some(SocketAddr::from(([10, 0, 0, 7], 1 + self.rng.below(60_000) as u16)));
        if self.down[node as usize].is_some() || self.directory().is_absent(node) {
            _ = (0..NODES).any(|by| self.change(by, node, address));
        }
    }

    fn change_members(&mut self) {
        let node = self.rng.below(NODES.into()) as u32;
        match self.rng.below(16) {
            0 if self.leaving.is_none() => {
                self.leaving = (self.change(node, node, None) || self.change(0, node, None)).then_some(node);
            }
            1..3 => self.place(node),
            _ => {}
        }
    }

    /// Advances time. Nodes that exit by themselves are marked as down, with their remaining WALs.
    fn pass(&mut self, ms: u64) {
        self.cluster.pass(ms);
        if let Some(directories) = &mut self.directories {
            for (node, kept) in &self.cluster.directories {
                directories[*node as usize].merge(kept);
            }
        }
        for (node, log) in std::mem::take(&mut self.cluster.left) {
            if self.directory().since(node) > self.starts[node as usize] {
                // Its member slot was changed, so this exit is expected.
                let why = self.cluster.ended.iter().rposition(|(ended, _)| *ended == node);
                self.cluster.ended.remove(why.expect("it has ended"));
            }
            let last = log.len() as u64;
            let own = self.ends[node as usize].iter_mut().filter(|(_, end)| *end != ALL_RECORDS);
            own.for_each(|(_, end)| *end = last.min(*end));
            self.down[node as usize] = Some(log);
            self.cut_off += 1;
        }
        self.follow_thread();
        for client in &mut self.cluster.clients[..THREAD] {
            let done = client.done.drain(..).filter(|done| done.outcome.is_ok());
            self.answered.extend(done.map(|done| done.token));
        }
    }

    /// The speculative client starts a barrier after each response. After a rollback, a new session replaces it.
    fn follow_thread(&mut self) {
        let thread = &mut self.cluster.clients[THREAD];
        for done in std::mem::take(&mut thread.done).into_iter().filter(|done| done.outcome.is_ok()) {
            self.heard.push(done.token);
            thread.barrier(self.heard.len() as u64);
        }
        let (passed, session) = (std::mem::take(&mut thread.passed), thread.session());
        for (covered, _) in passed.iter().filter(|(_, certain)| *certain) {
            self.answered.extend(&self.heard[..*covered as usize]);
        }
        // Sometimes also replace it after a successful barrier, because nodes learn of a new session at different
        // times.
        let ends = |&(covered, certain): &(u64, bool)| !certain || covered == 3 && self.heard.len() == 3;
        if passed.iter().any(ends) {
            self.heard.clear();
            self.cluster.clients.pop();
            self.cluster.client(session + 1);
        }
    }

    /// Makes some or `all` of a node's written records durable.
    fn sync(&mut self, node: u32, all: bool) {
        if self.down[node as usize].is_some() {
            return;
        }
        let most = if all { u64::MAX } else { 1 + self.rng.below(4) };
        let environment = &mut self.cluster.host(node).outside;
        let last = environment.log.as_ref().map_or(0, |log| log.len() as u64);
        environment.durable = environment.durable.saturating_add(most).min(last);
    }

    fn ask(&mut self, client: usize, front: u32) {
        let route = (0..).find(|&route| instance_of(route, 2) == front).map(u64::from);
        let (now, number) = (self.cluster.now, self.next);
        self.next += 1;
        self.asked.0.extend((front == 0).then_some(number));
        let timeout = Duration::from_secs(30);
        self.cluster.clients[client].submit(ASK, &number.to_le_bytes(), route, number, timeout, now);
    }

    fn happens(&mut self) {
        if self.directories.is_some() {
            self.change_members();
        }
        let node = self.rng.below(NODES.into()) as u32;
        match self.rng.below(40) {
            0 if self.down[node as usize].is_none() => self.kill(node),
            1..3 => self.start(node),
            26 if self.down[0].is_some() && self.fault == Fault::None => self.lost = true,
            3 => self.cluster.still.push(node),
            4..6 => self.cluster.still.retain(|other| *other != node),
            6 => self.pass(700),
            7..20 => self.sync(node, false),
            20 if self.cluster.apart.is_empty() => {
                let other = (node + 1) % NODES;
                self.cluster.part(node, other);
            }
            20 => self.cluster.apart.clear(),
            21..26 => {
                let front = self.rng.below(2) as u32;
                self.ask(THREAD, front);
            }
            _ => {
                let front = self.rng.below(2) as u32;
                self.ask(front as usize, front);
            }
        }
        let ms = self.rng.below(20);
        self.pass(ms);
    }

    fn noted(&mut self, node: u32) -> BTreeSet<u64> {
        let number = |row: Value| match row {
            Value::Tuple(columns) => match columns[0] {
                Value::Int(n) => n as u64,
                _ => panic!("a number"),
            },
            _ => panic!("a row"),
        };
        self.cluster.host(node).node().rows("state").expect("a table").into_iter().map(number).collect()
    }

    /// Runs without faults: all nodes are up, and their disks work.
    fn rest(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            for node in 0..NODES {
                if self.directory().is_absent(node) {
                    self.place(node);
                }
                self.start(node);
            }
            self.pass(10);
            (0..NODES).for_each(|node| self.sync(node, true));
        }
    }

    /// Runs until quiescence. Returns the violation, if any, and the number of fenced nodes.
    fn run(mut self) -> (Option<String>, u64) {
        (0..150).for_each(|_| self.happens());
        self.cluster.still.clear();
        self.cluster.apart.clear();
        // A silent connection times out after five seconds.
        self.rest(7000);
        let last = self.next;
        (0..2).for_each(|front| self.ask(front as usize, front));
        self.rest(2000);
        let odd = |(_, why): &&(u32, String)| !why.contains("was silent for too long");
        if let Some((node, why)) = self.cluster.ended.iter().find(odd) {
            return (Some(format!("node {node} ended: {why}")), self.cut_off);
        }
        if let Some(node) = self.down.iter().position(Option::is_some) {
            return (Some(format!("node {node} does not come back")), self.cut_off);
        }
        let (mut one, other, back) = (self.noted(0), self.noted(1), self.noted(BACK));
        one.extend(&self.asked.0[..self.asked.1]);
        let is_lost = |n: &&u64| !back.contains(n) || !one.contains(n) && !other.contains(n);
        let wrong = if let Some(lost) = self.answered.iter().find(is_lost) {
            Some(format!("{lost} was answered, and is lost"))
        } else if let Some(odd) = back.iter().find(|n| !one.contains(n) && !other.contains(n)) {
            Some(format!("the back has {odd}, which no front knows"))
        } else {
            let open = (last..self.next).find(|n| !self.answered.contains(n));
            open.map(|open| format!("{open} has no answer, though nothing is wrong any more"))
        };
        (wrong, self.cut_off)
    }
}

#[test]
fn committed_responses_survive_and_state_is_consistent() {
    let mut cut_off = 0;
    let seeds = std::env::var("SEEDS").map_or(300, |seeds| seeds.parse().expect("a number"));
    for seed in 0..seeds {
        let (wrong, times) = World::new(seed, Fault::None).run();
        assert_eq!(wrong, None, "seed {seed}");
        cut_off += times;
    }
    assert!(cut_off > 0, "nobody was ever cut off");
}

#[test]
fn state_is_consistent_while_nodes_leave_join_and_move() {
    let seeds = std::env::var("SEEDS").map_or(100, |seeds| seeds.parse().expect("a number"));
    for seed in 0..seeds {
        let world = World { directories: Some(Default::default()), ..World::new(seed, Fault::None) };
        assert_eq!(world.run().0, None, "seed {seed}");
    }
}

#[test]
fn injected_bugs_are_detected() {
    let faults = [
        Fault::Breaks(Breach::IgnoreFencing),
        Fault::Breaks(Breach::ForgetDependencies),
        Fault::Breaks(Breach::SendOldDependencies),
        Fault::Breaks(Breach::AcceptLostDependencies),
        Fault::Breaks(Breach::ConfuseIncarnations),
        Fault::Early,
        Fault::Forgetful,
        Fault::Hides,
    ];
    let mut escaped = Vec::new();
    for fault in faults {
        let found = (0..1000).find_map(|seed| Some((seed, World::new(seed, fault).run().0?)));
        match found {
            Some((seed, wrong)) => println!("{fault:?}: after {seed} worlds: {wrong}"),
            None => escaped.push(fault),
        }
    }
    assert!(escaped.is_empty(), "{escaped:?} got away");
}
