//! The state of one simulated run (nodes, clients, virtual time) and its event loop.

use super::channels::Writes;
use super::client::Client;
use super::copies::Copies;
use super::faults::{Fault, FaultKind, Kind, Point};
use super::host::Home;
use super::net::{Connection, Link};
use super::oracle::{Checks, View};
use super::plan::Plan;
use super::shadow::Shadow;
use super::shapes::Shapes;
use super::tracer::Tracer;
use super::workers::{Worker, placement};
use super::{Coverage, Outcome, Violation};
use crate::engine::Row;
use crate::workload::Pool;
use anabranch_core::id::Req;
use anabranch_core::node::{Batch, Ids, Node, NodeIndex, Protocol, Setup, fate_groups, shards};
use anabranch_core::wal::{Catalog, Identity};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

/// Within this time, all connections are reopened and have delivered their pending data.
const IDLE_US: u64 = 20_000_000;

/// A scheduled event.
#[derive(Debug)]
pub(super) enum Event {
    Arrive { link: u32, side: u8, epoch: u32 },
    Round { node: u32, crash_count: u32 },
    Flushed { node: u32, crash_count: u32 },
    Journaled { worker: u32, crash_count: u32 },
    Late { node: u32, crash_count: u32, from: u32, bytes: Vec<u8> },
    Held { node: u32, crash_count: u32, from: u32, bytes: Vec<u8> },
    Answer { node: u32, crash_count: u32, call: u64, bytes: Vec<u8> },
    Again { node: u32, crash_count: u32, tag: u16, req: Req, args: Vec<u8> },
    Restart { node: u32 },
    PendingCrash { node: u32, crash_count: u32, power: bool, down_us: u64 },
    Think { client: u32 },
    Alarm { client: u32 },
    Fault { index: u32 },
    Heal { index: u32 },
    Calm,
}

/// An event with its time. Events with equal times happen in the order in which they were scheduled.
pub(super) struct Entry {
    at: u64,
    number: u64,
    event: Event,
}

impl Entry {
    pub fn new(at: u64, number: &mut u64, event: Event) -> Entry {
        *number += 1;
        Entry { at, number: *number, event }
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Entry) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}
impl Eq for Entry {}
impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Entry) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Entry {
    /// Reversed, so that the max-heap yields the earliest event first.
    fn cmp(&self, other: &Entry) -> Ordering {
        (other.at, other.number).cmp(&(self.at, self.number))
    }
}

/// By shard and key.
type RowsByKey = BTreeMap<(u32, Row), Row>;

/// An active network partition.
pub(super) struct Cut {
    index: u32,
    pub from: Vec<u32>,
    pub to: Vec<u32>,
    pub both: bool,
    pub(crate) has_blocked: bool,
}

pub(super) struct World<'a> {
    pub protocol: &'a dyn Protocol,
    pub plan: &'a Plan,
    pub shapes: &'a Shapes,
    pub(crate) now_us: u64,
    pub(crate) heap: BinaryHeap<Entry>,
    pub number: u64,
    pub names: Arc<[String]>,
    pub(crate) homes: Vec<Home>,
    /// The worker of each node, as an index into `workers`.
    pub(super) placement: Vec<u32>,
    pub(super) workers: Vec<Worker>,
    pub(super) channel_writes: Writes,
    pub clients: Vec<Client>,
    /// For each client: its latest call, and the request numbers under which nodes received it and did not redirect it.
    pub taken: Vec<(u64, Vec<u64>)>,
    /// Requests that were answered, by client and number, in order.
    pub answered: Vec<(u32, u64)>,
    pub links: Vec<Link>,
    /// The index into `links` for each pair of endpoints. `u32::MAX` for pairs that never communicate.
    pub(crate) link_at: Vec<u32>,
    pub connections: Vec<Connection>,
    /// The number of active partitions between each pair of endpoints.
    pub cut: Vec<u16>,
    pub cuts: Vec<Cut>,
    /// Hold faults that have started.
    pub holds: Vec<&'a Fault>,
    pub outcome: Outcome,
    pub checks: Checks<'a>,
    pub(crate) tracer: Option<Tracer>,
    pub(crate) shadow: Option<Box<Shadow>>,
    pub copies: Option<Copies>,
    /// The run is stopped after this number of events.
    pub(crate) most_events: u64,
    /// For each keyed message: the key's length, and the row seen for each key. A key's row must never differ within a
    /// shard.
    pub keyed: BTreeMap<String, (usize, RowsByKey)>,
    pub shards: u32,
    /// Clients that are not done.
    pub busy: u32,
    /// Groups of nodes that share fate.
    pub(crate) fates: Vec<Vec<NodeIndex>>,
    /// An injected bug: nodes that share fate tick without waiting for each other.
    pub(crate) skips_barrier: bool,
    /// The pool of results for external calls, created at the first call.
    pub results: Option<Pool>,
    calm: bool,
    /// Whether faults have stopped, all nodes have been up since, and clients have started. `eventually` counts only
    /// then.
    settled: bool,
    /// The number of nodes that are down.
    down: u32,
}

impl<'a> World<'a> {
    pub fn new(
        protocol: &'a dyn Protocol,
        plan: &'a Plan,
        shapes: &'a Shapes,
        checks: Checks<'a>,
    ) -> World<'a> {
        let nodes = plan.layout.nodes();
        let places = nodes + plan.clients.len() as u32;
        let mut links = Vec::new();
        let mut link_at = vec![u32::MAX; (places * places) as usize];
        let placement = placement(plan);
        for high in 0..places {
            for low in 0..high.min(nodes) {
                let role = plan.layout.position(NodeIndex(low)).expect("a node of the layout").role;
                if high < nodes || shapes.meets_clients(role) {
                    // The nodes of two workers share the link of their first nodes.
                    let firsts = placement.get(high as usize).map(|&first| (placement[low as usize], first));
                    let (a, b) = firsts.map_or((low, high), |(a, b)| (a.min(b), a.max(b)));
                    let shared = &mut link_at[(a * places + b) as usize];
                    if *shared == u32::MAX {
                        *shared = links.len() as u32;
                        links.push(Link::new(plan.seed, a, b, *shared, plan.vary.uneven));
                    }
                    let number = *shared;
                    link_at[(low * places + high) as usize] = number;
                    link_at[(high * places + low) as usize] = number;
                }
            }
        }
        let names: Arc<[String]> = (0..nodes).map(|node| shapes.place(&plan.layout, node)).collect();
        let client = |number| Client::new(protocol, plan, &names, number);
        World {
            protocol,
            plan,
            shapes,
            now_us: 0,
            heap: BinaryHeap::with_capacity(256),
            number: 0,
            homes: (0..nodes).map(|n| Home::new(plan.seed, n)).collect(),
            placement,
            workers: (0..nodes).map(|_| Worker::default()).collect(),
            channel_writes: Writes::default(),
            clients: (0..plan.clients.len() as u32).map(client).collect(),
            names: names.clone(),
            taken: vec![(0, Vec::new()); plan.clients.len()],
            answered: Vec::new(),
            links,
            link_at,
            connections: Vec::new(),
            cut: vec![0; (places * places) as usize],
            cuts: Vec::new(),
            holds: Vec::new(),
            outcome: Outcome { coverage: Coverage::new(nodes), ..Outcome::default() },
            checks,
            tracer: None,
            shadow: None,
            copies: None,
            most_events: u64::MAX,
            keyed: BTreeMap::new(),
            shards: shards(protocol, &plan.layout),
            busy: 0,
            fates: fate_groups(protocol.role_infos, &plan.layout),
            skips_barrier: false,
            results: None,
            calm: false,
            settled: false,
            down: 0,
        }
    }

    pub fn nodes(&self) -> u32 {
        self.homes.len() as u32
    }
    pub fn places(&self) -> u32 {
        (self.homes.len() + self.clients.len()) as u32
    }

    /// The name of a node or client.
    pub fn place(&self, place: u32) -> String {
        self.shapes.place(&self.plan.layout, place)
    }

    pub fn identity(&self, node: u32) -> Identity {
        let catalog = Catalog::of(self.protocol, self.role(node)).encode();
        Identity { node: self.place(node), catalog, ..Identity::default() }
    }

    pub fn role(&self, node: u32) -> u16 {
        self.plan.layout.position(NodeIndex(node)).expect("a node of the layout").role
    }

    pub(crate) fn new_node(&self, node: u32, incarnation: u64, replaced: bool) -> Box<dyn Node> {
        let position = self.plan.layout.position(NodeIndex(node)).expect("a node of the layout");
        let (layout, params) = (self.plan.layout.clone(), self.plan.params.clone());
        // Use hashed ids, so that a run is the same with and without the interpreter.
        let mut made =
            self.protocol.node(Setup { layout, position, params, incarnation, replaced, ids: Ids::Hashed });
        made.ghosts(self.checks.wants_ghosts());
        made.lazy(self.plan.vary.forgets);
        let counted = self.copies.as_ref().is_some_and(|copies| copies.counts(node));
        let is_observed = self.tracer.is_some() || self.shadow.is_some() || counted;
        made.trace(is_observed || !self.checks.sees(position.role, &*made));
        made
    }

    pub fn schedule(&mut self, at: u64, event: Event) {
        self.heap.push(Entry::new(at.max(self.now_us), &mut self.number, event));
    }

    /// Mixes something that happened into the run's hash.
    pub fn fold(&mut self, word: u64) {
        let hash = (self.outcome.hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.outcome.hash = hash ^ hash >> 29;
    }

    /// Records a violation, which ends the run. Only the first one is kept.
    pub fn violation(&mut self, property: &str, text: String) {
        if self.outcome.violation.is_none() {
            self.outcome.violation = Some(Violation {
                property: property.to_string(),
                text,
                time_us: self.now_us,
                nodes: Vec::new(),
            });
        }
    }

    /// Runs to the end.
    pub fn run(&mut self) {
        for node in 0..self.nodes() {
            self.start(node);
        }
        for client in 0..self.clients.len() as u32 {
            self.client_begins(client);
        }
        for (index, fault) in self.plan.faults.iter().enumerate() {
            self.schedule(fault.at_us, Event::Fault { index: index as u32 });
        }
        self.schedule(self.plan.calm_us, Event::Calm);
        let last = self.plan.calm_us + self.plan.settle_us;
        // The end of the waiting period that starts once clients are done and faults have stopped.
        let mut rest_until = u64::MAX;
        let (mut checked_us, mut ticks) = (0, 0);
        while let Some(Entry { at, event, .. }) = self.heap.pop() {
            // Evaluate properties now, so that the current state is not attributed to a much later time.
            if self.settled && self.checks.is_timed(self.now_us..at) && self.is_certain() {
                (0..self.nodes()).for_each(|node| self.sample(node, None, true));
                self.checks.hold(at);
            }
            // A property may allow more time than the plan does.
            let continues = || rest_until < u64::MAX && self.checks.needs(at);
            if at > rest_until || at > last && !continues() {
                break;
            }
            if self.outcome.events >= self.most_events {
                return;
            }
            self.now_us = at;
            self.outcome.events += 1;
            self.event(event);
            if self.outcome.violation.is_some() {
                break;
            }
            let begun = !self.answered.is_empty() || self.busy == 0;
            self.settled =
                self.settled || self.calm && self.down == 0 && begun && self.waiting_node().is_none();
            if self.settled && !self.checks.is_calm && self.is_certain() {
                (0..self.nodes()).for_each(|node| self.sample(node, None, true));
                self.checks.calm(self.now_us);
            }
            if rest_until == u64::MAX && self.busy == 0 && self.settled {
                self.checks.rest_us = self.now_us;
                rest_until = self.now_us + self.checks.timeout_us().max(self.plan.vary.silence_us);
                checked_us = self.now_us;
            }
            // Stop when idle. Otherwise heartbeats would keep the run going for as long as a property allows.
            if rest_until < u64::MAX && self.now_us > checked_us + IDLE_US {
                if ticks == self.outcome.ticks && self.is_idle() {
                    break;
                }
                (checked_us, ticks) = (self.now_us, self.outcome.ticks);
            }
        }
        self.finish();
    }

    /// Whether no timer is waiting, and only connection traffic is scheduled.
    fn is_idle(&self) -> bool {
        let carried = |entry: &Entry| {
            matches!(entry.event, Event::Arrive { .. } | Event::Round { .. } | Event::Alarm { .. })
        };
        self.heap.iter().all(carried)
            && self
                .homes
                .iter()
                .all(|home| home.running.as_ref().is_some_and(|running| running.node().waiting().is_empty()))
    }

    fn event(&mut self, event: Event) {
        match event {
            Event::Arrive { link, side, epoch } => self.arrive(link, usize::from(side), epoch),
            Event::Round { node, crash_count } => {
                let host = &self.homes[node as usize];
                if host.crash_count == crash_count && host.round_at == Some(self.now_us) {
                    self.round(node);
                }
            }
            Event::Flushed { node, crash_count } => {
                if self.homes[node as usize].crash_count == crash_count {
                    self.flushed(node);
                }
            }
            Event::Journaled { worker, crash_count } => self.journaled(worker, crash_count),
            Event::Late { node, crash_count, from, bytes } => {
                if self.homes[node as usize].crash_count == crash_count {
                    self.late(node, from, &bytes);
                }
            }
            Event::Held { node, crash_count, from, bytes } => self.release(node, crash_count, from, &bytes),
            Event::Answer { node, crash_count, call, bytes } => {
                if self.homes[node as usize].crash_count == crash_count {
                    self.answer(node, call, &bytes);
                }
            }
            Event::Again { node, crash_count, tag, req, args } => {
                if self.homes[node as usize].crash_count == crash_count {
                    self.again(node, tag, req, &args);
                }
            }
            Event::Restart { node } => {
                let up_us = self.workers[self.worker(node) as usize].up_us;
                if self.now_us < up_us {
                    return self.schedule(up_us, Event::Restart { node });
                }
                self.down -= 1;
                if !self.settled {
                    self.checks.back_us = self.now_us;
                }
                self.start(node);
            }
            Event::PendingCrash { node, crash_count, power, down_us } => {
                if self.homes[node as usize].crash_count == crash_count {
                    self.crash(node, power, down_us);
                }
            }
            Event::Think { client } => self.client_asks(client),
            Event::Alarm { client } => self.client_alarm(client),
            Event::Fault { index } => self.fault(index),
            Event::Heal { index } => self.over(index),
            Event::Calm => {
                self.calm = true;
                // Cancel the pending crashes whose crash point never came.
                self.homes.iter_mut().for_each(|host| host.pending_crash = None);
                let but = if self.down > 0 { "; nodes that are down will restart" } else { "" };
                self.trace_note(format!("faults have stopped{but}"));
            }
        }
    }

    /// Crashes a node at once, or when it next reaches `point`.
    fn doom(&mut self, node: u32, point: Point, power: bool, down_us: u64) {
        let host = &mut self.homes[node as usize];
        if host.running.is_none() {
            return;
        }
        if point == Point::Now {
            self.crash(node, power, down_us);
        } else {
            host.pending_crash = Some((point, power, down_us));
        }
    }

    fn fault(&mut self, index: u32) {
        let fault = &self.plan.faults[index as usize];
        let until = self.now_us;
        match fault.what.clone() {
            FaultKind::Crash { node, point, power, down_us } => self.doom(node, point, power, down_us),
            FaultKind::Replace { node, down_us } => self.replace(node, down_us),
            FaultKind::Partition { from, to, both, broken, .. } => {
                let Some([from, to]) = self.whole_workers(&from, &to) else { return };
                self.trace_cut(index, &from, &to, both);
                self.cuts.push(Cut { index, from: from.clone(), to: to.clone(), both, has_blocked: false });
                self.cut(&from, &to, both, broken);
            }
            FaultKind::Break { a, b } => {
                if let Some(link) = self.link_of(a, b)
                    && self.links[link as usize].is_up()
                {
                    self.outcome.faults.count(Kind::Break);
                    let text = format!("the connection of {} and {} breaks", self.place(a), self.place(b));
                    self.trace_note(text);
                    self.break_link(link);
                }
            }
            FaultKind::Slow { node, by_us, for_us } => {
                self.homes[node as usize].slow = Some((until + for_us, by_us));
            }
            FaultKind::Disk { node, by_us, for_us } => {
                self.homes[node as usize].disk_slow = Some((until + for_us, by_us));
            }
            FaultKind::Reorder { node, by_us, for_us } => {
                self.homes[node as usize].reorder = Some((until + for_us, by_us));
            }
            FaultKind::Hold { .. } => {
                self.trace_note(fault.describe(&|place| self.place(*place)));
                self.holds.push(fault);
            }
            FaultKind::Delay { from, to, by_us, for_us } => {
                if let Some(link) = self.link_of(from, to) {
                    let side = self.side_towards(from, to);
                    self.links[link as usize].directions[side].lag = Some((until + for_us, by_us));
                }
            }
            FaultKind::Skew { node, by_ms, rate } => {
                let now = self.now_us;
                let host = &mut self.homes[node as usize];
                let reading_us = host.clock_us(now) + by_ms * 1000;
                host.clock = (now, reading_us, i64::from(rate));
                if host.running.is_some() {
                    self.outcome.faults.count(Kind::Skew);
                    let text = format!(
                        "the clock of {} jumps by {by_ms} ms, and its rate changes by {:+}%",
                        self.place(node),
                        f64::from(rate) / 10.0
                    );
                    self.trace_note(text);
                    self.wake(node);
                }
            }
        }
        if matches!(fault.what, FaultKind::Partition { .. }) {
            self.schedule(fault.ends_us(), Event::Heal { index });
        }
    }

    fn over(&mut self, index: u32) {
        let Some(at) = self.cuts.iter().position(|cut| cut.index == index) else { return };
        let cut = self.cuts.remove(at);
        self.trace_heal(index);
        self.heal(&cut.from, &cut.to, cut.both);
    }

    /// Passes a node's durable events to the checks, now that they are fsynced.
    pub(crate) fn deliver_events(&mut self, node: u32, events: &Batch) {
        let mut start = 0;
        for &end in &events.ends {
            let bytes = &events.bytes[start..end as usize];
            start = end as usize;
            self.outcome.durable_events += 1;
            self.checks.durable_event(node, bytes);
        }
    }

    /// Evaluates properties, if due, after a node's state has changed or before it is lost. During its own round the
    /// node is not in `homes`, and is passed as `working`.
    pub fn sample(&mut self, node: u32, working: Option<&dyn Node>, last: bool) {
        if self.outcome.violation.is_some() || !self.checks.due(node, last) {
            return;
        }
        // Under speculation, a state is checked only once it cannot be rolled back.
        if self.plan.vary.speculates && (working.is_some() || !self.is_certain()) {
            return;
        }
        let view = View { now_us: self.now_us, layout: &self.plan.layout };
        let resting = |number: usize| self.homes[number].running.as_ref().map(|running| running.node());
        let nodes = 0..self.homes.len();
        let nodes = nodes.map(|n| if n == node as usize { working.or(resting(n)) } else { resting(n) });
        if let Some(mut violation) = self.checks.look(&view, nodes) {
            let is_down =
                |n: &u32| self.homes[*n as usize].running.is_none() && (*n != node || working.is_none());
            for down in std::collections::BTreeSet::from_iter(violation.nodes.iter().copied().filter(is_down))
            {
                violation.text += &format!(
                    "\n  {} is down. Until it restarts, properties see its last state, as if it had stalled",
                    self.place(down)
                );
            }
            self.outcome.violation.get_or_insert(violation);
        }
    }

    fn is_certain(&self) -> bool {
        !self.plan.vary.speculates
            || self.homes.iter().all(|home| home.running.as_ref().is_some_and(|running| running.is_certain()))
    }

    fn finish(&mut self) {
        if !self.settled {
            self.check_convergence();
        }
        let hosts = self.homes.iter().filter_map(|home| home.running.as_ref());
        self.outcome.undone += hosts.map(|running| running.counted().undone).sum::<u64>();
        for node in 0..self.nodes() {
            if self.outcome.violation.is_none() {
                self.sample(node, None, true);
            }
        }
        self.outcome.coverage.uncertain += u64::from(!self.is_certain());
        self.outcome.coverage.never_certain += u64::from(self.plan.vary.speculates && !self.checks.is_calm);
        self.outcome.span_us = self.now_us;
        self.outcome.calls = self.clients.iter_mut().flat_map(|c| std::mem::take(&mut c.calls)).collect();
        self.outcome.calls.sort_by_key(|call| (call.invoked_us, call.client, call.number));
        if self.outcome.violation.is_none() {
            let view = View { now_us: self.now_us, layout: &self.plan.layout };
            let (calls, busy) = (&self.outcome.calls, self.busy > 0);
            self.outcome.violation = self.checks.end(&view, self.plan, calls, busy);
        }
        if let Some(violation) = self.outcome.violation.clone() {
            self.trace_violation(&violation);
        }
    }

    /// Records that a node is down until its restart.
    pub(crate) fn went_down(&mut self) {
        self.down += 1;
    }
}
