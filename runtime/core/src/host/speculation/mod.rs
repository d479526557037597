//! Speculative durability: frames between nodes are sent at once, and name the WAL records that they depend on. Outputs
//! that leave the system wait until all those records are durable.
//!
//! Every node keeps the dependencies of its state as a set of [`Points`]. Nodes announce their durable positions and,
//! after a restart, where their earlier incarnations ended (`ends.rs`). That decides what is lost, without a
//! coordinator. A node that depends on a lost record rolls back to the state before the first input that did
//! (`rollback.rs`, after Strom and Yemini 1985, and Damani and Garg 1996). Silent nodes can be fenced (`fencing.rs`).
//!
//! An fsync starts when something waits for it: a node with an output for a client asks the nodes whose records that
//! output depends on. So a request costs one fsync at each node, and a node that depends on no unsynced records gets no
//! notifications. Records that nothing waits for are synced every few milliseconds. A node that expects to be asked
//! starts at once (`ahead.rs`), and one that expects clients to come back waits for them (`gather.rs`).
//!
//! A node that does not speculate is external to those that do, and sends only what is certain.

mod ahead;
mod ends;
mod fencing;
mod gather;
mod journal;
mod rollback;

pub use fencing::Breach;

use super::conn::Sock;
use super::durability::Durability;
use super::network::Network;
use super::{Config, Environment};
use crate::id::Req;
use crate::link::directory::Directory;
use crate::link::extent::Extent;
use crate::link::frame::{Header, Kind};
use crate::link::points::{Barrier, Point, Points, Verdict, WalStatus, push_head};
use crate::node::{Broken, Node};
use crate::wal::{Note, RecoveredHistory, push_note};
use crate::wire::{Reader, WireError, put_varint};
use ahead::Ahead;
use ends::Ends;
use fencing::Fencing;
use gather::Gather;
use journal::Journal;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The dependencies that fit into a frame.
const MOST_POINTS: usize = 2000;
/// A shorter wait is not blamed on the nodes that are waited for.
const LONG: Duration = Duration::from_secs(2);
/// A longer journal is compacted if that is cheap. It then stays in the CPU cache, and a rollback is fast.
const SHORT_JOURNAL: usize = 128 << 10;
/// Follows the points in a `Wait` frame if no output waits for them.
const NO_HURRY: u8 = 1;
/// The open barriers that are kept for one client. The client has abandoned older ones, or asks again.
const BARRIERS: usize = 1024;

/// The settings of speculative durability. All nodes of a deployment must agree on which of them speculate.
pub struct SpeculationConfig {
    /// By node: whether it speculates.
    pub nodes: Vec<bool>,
    /// Where this node's earlier incarnations ended ([`Recovered::ends`](crate::wal::Recovered::ends)).
    pub ends: Vec<(u64, u64)>,
    /// The snapshot and records that the node was recovered from.
    pub past: Option<RecoveredHistory>,
    /// The interval at which records are synced that nothing waits for.
    pub every: Duration,
    /// The fencing timeout. The other nodes continue without the unreported records of a node that is silent this long.
    pub cut_off: Option<Duration>,
    /// An injected bug.
    pub breach: Option<Breach>,
}

pub(super) struct Speculation {
    me: u32,
    names: Arc<[String]>,
    nodes: Vec<bool>,
    /// By node: what is known of its WAL.
    known: Vec<WalStatus>,
    /// By node: where the WALs of the earlier holders of its member slot ended.
    left: Vec<Vec<(u64, u64)>>,
    pub ends: Ends,
    pub fencing: Fencing,
    /// The records of other nodes that the state depends on, and that may still be lost.
    pub on: Points,
    /// An incarnation has ended, so a rollback may be due.
    doubt: bool,
    /// The program broke its rules in a state with these dependencies and this record of its own. The node is suspended
    /// until it knows whether that state is rolled back.
    broken: Option<(Broken, Points, u64)>,
    pub journal: Journal,
    /// From when on another copy of the state is cheap.
    copy_at: Duration,
    /// The open questions of speculating clients, with the client's slot and the time of asking.
    barriers: Vec<(usize, Barrier, Duration)>,
    /// By node: the last record of this WAL that it waits for, and the last durable position that it was sent.
    waits: Vec<(u64, u64)>,
    /// By node: the incarnation and the last record that it was asked for.
    asked: Vec<(u64, u64)>,
    /// The last record that something waits for, the last whose fsync has started, and the last whose fsync has ended.
    requested: u64,
    written: u64,
    on_disk: u64,
    pub ahead: Ahead,
    gather: Gather,
    /// Calls that started while their dependencies were open: their round and dependencies, or `None` if rolled back.
    early: BTreeMap<u64, Option<(u64, Points)>>,
    /// When and how often records are settled that nothing waits for, and the node that was last asked about them.
    settle_at: Option<Duration>,
    every: Duration,
    turn: usize,
    /// What is settled then: this node's last record, unless an fsync was running, and the dependencies, both as of
    /// when that time was set. Under load they are durable by then, and an fsync for later ones would delay awaited
    /// ones.
    unsettled: (u64, Points),
    /// The WAL's last record has dependencies.
    unsure: bool,
    /// They are all durable, and the next round must record that. Otherwise recovery would wait for them again.
    assures: bool,
    settled: Option<u64>,
    breach: Option<Breach>,
    /// For injected bugs: the previous dependencies, and positions whose handling is delayed.
    before: Points,
    mixed: Vec<(u32, WalStatus)>,
}

impl Speculation {
    /// For a node whose WAL ends with the record `last`.
    pub fn new(
        speculates: SpeculationConfig,
        config: &Config,
        directory: &Directory,
        node: &dyn Node,
        last: u64,
    ) -> Speculation {
        let Config { me, incarnation, .. } = *config;
        let SpeculationConfig { nodes, ends, mut past, every, cut_off, breach } = speculates;
        let recorded_ends = past.iter().flat_map(|past| past.ends.clone()).collect::<Vec<_>>();
        let fencing = Fencing::new(me, &nodes, cut_off);
        let mut on = Points::default();
        past.iter().flat_map(|past| &past.records).for_each(|(_, points)| on.unite(points));
        let unsure = !on.is_empty();
        if config.stateless {
            on = Points::default();
            past.iter_mut().flat_map(|past| &mut past.records).for_each(|(_, on)| *on = Points::default());
        }
        let mut known = vec![WalStatus::default(); nodes.len()];
        // This node's state includes all records of its current incarnation, so they are no dependencies of it.
        known[me as usize] = WalStatus { incarnation, durable: u64::MAX, ends };
        let journal = Journal::new(me, nodes.len(), node, past, last);
        let mut speculation = Speculation {
            me,
            names: config.names.clone(),
            left: vec![Vec::new(); nodes.len()],
            ends: Ends::default(),
            fencing,
            waits: vec![(0, 0); nodes.len()],
            asked: vec![(0, 0); nodes.len()],
            requested: 0,
            written: last,
            on_disk: last,
            ahead: Ahead::default(),
            gather: Gather::new(every),
            unsettled: (0, Points::default()),
            early: BTreeMap::new(),
            settle_at: None,
            every,
            turn: me as usize,
            nodes,
            known,
            on,
            doubt: false,
            broken: None,
            journal,
            copy_at: Duration::ZERO,
            barriers: Vec::new(),
            unsure,
            assures: false,
            settled: None,
            breach,
            before: Points::default(),
            mixed: Vec::new(),
        };
        speculation.recall(&recorded_ends);
        speculation.ends.on_trial = incarnation > 1 && config.extent != Extent::default();
        speculation.follow(directory);
        speculation
    }

    /// Whether a node speculates.
    #[inline]
    pub fn with(&self, node: u32) -> bool {
        self.nodes[node as usize]
    }

    fn name(&self, node: u32) -> &str {
        &self.names[node as usize]
    }

    fn breaks(&self, breach: Breach) -> bool {
        self.breach == Some(breach)
    }

    pub fn is_in_doubt(&self) -> bool {
        self.broken.is_some()
    }

    pub(crate) fn settle_at(&self) -> Option<Duration> {
        self.settle_at.into_iter().chain(self.gather.deadline()).min()
    }

    pub fn settled(&self) -> Option<u64> {
        self.settled
    }

    /// Whether a round needs a record even if it has changed nothing.
    pub(crate) fn needs_record(&self) -> bool {
        self.assures || self.ends.writes
    }

    /// Whether the journal is worth compacting.
    pub(crate) fn has_grown(&self, now: Duration) -> bool {
        self.journal.len() > SHORT_JOURNAL && (now >= self.copy_at || self.journal.next().is_some())
    }

    /// Whether WALs show an incarnation of the peer that is later than both this one and the one after a cut of it.
    pub(crate) fn knows_later(&self, peer: u32, incarnation: u64) -> bool {
        incarnation.saturating_add(1) < self.known[peer as usize].incarnation
    }

    /// Periodically asks for a record that says that the state is certain, or how far the fencing coordinator has
    /// acknowledged it.
    pub(crate) fn note_progress(&mut self, changed: u64) {
        self.assures = self.unsure && self.on.is_empty();
        self.note_kept(changed);
    }

    /// Adds the state's dependencies, and incarnation ends that are not in the WAL, to the record with this number.
    pub fn note(&mut self, record: &mut Vec<u8>, number: u64) {
        (self.unsure, self.assures) = (!self.on.is_empty(), false);
        if self.unsure {
            push_note(record, &Note::On(self.on.clone()));
        }
        self.note_ends(record, number);
    }

    /// At a graceful shutdown in a certain state: records that, so that the WAL can be opened without the other nodes.
    pub fn seal(&mut self, durability: &mut Durability, outside: &mut impl Environment) {
        self.settled = self.fencing.other().map(|_| durability.appended());
        if std::mem::take(&mut self.unsure) {
            durability.append_empty(outside);
        }
    }

    fn verdict(&self, point: &Point) -> Verdict {
        match self.known.get(point.node as usize) {
            // A client may depend on records from when that node still speculated. Their fate is no longer known.
            Some(_) if !self.with(point.node) => Verdict::Lost,
            // Peers may know that this incarnation was fenced. Messages to it are lost with its data directory anyway.
            Some(known) if point.node == self.me && known.is_replaced(point.incarnation) => Verdict::Lost,
            Some(known) => known.verdict(point.incarnation, point.record),
            None => Verdict::Lost,
        }
    }

    /// Whether none of these records can be lost.
    pub fn certain(&self, on: &Points) -> bool {
        on.iter().all(|point| self.verdict(point) == Verdict::Certain)
    }

    /// Merges a statement about another node's WAL.
    fn learn(&mut self, node: u32, reported: WalStatus) {
        for (node, late) in std::mem::take(&mut self.mixed) {
            self.doubt |= self.known[node as usize].hear(late);
        }
        let known = &mut self.known[node as usize];
        if known.incarnation < reported.incarnation && !reported.ends.is_empty() {
            self.ends.unannounced.insert(node);
            self.ends.writes = true;
        }
        if self.breach == Some(Breach::ConfuseIncarnations)
            && 0 < known.incarnation
            && known.incarnation < reported.incarnation
        {
            known.durable = reported.durable;
            self.mixed.push((node, reported));
        } else {
            if known.hear(reported) {
                self.doubt = true;
                self.fencing.has_ended(node);
            }
            known.follow(&self.left[node as usize]);
        }
        self.prune();
    }

    /// Removes the dependencies that are certain.
    fn prune(&mut self) {
        let mut on = std::mem::take(&mut self.on);
        on.retain(|point| self.verdict(point) != Verdict::Certain);
        self.on = on;
    }

    /// The open dependencies of a frame, from its header. `None` if one is lost, so that the frame counts as never
    /// sent.
    pub fn dependencies(
        &self,
        from: u32,
        incarnation: u64,
        (record, mut on): (u64, Points),
    ) -> Option<Points> {
        if self.breaks(Breach::ForgetDependencies) {
            return Some(Points::default());
        }
        if record > 0 {
            on.add(Point { node: from, incarnation, record });
        }
        if on.iter().any(|point| self.verdict(point) == Verdict::Lost)
            && !self.breaks(Breach::AcceptLostDependencies)
        {
            return None;
        }
        on.retain(|point| self.verdict(point) == Verdict::Open);
        Some(on)
    }

    /// Whether the state's dependencies would no longer fit into a frame if these were added.
    pub(crate) fn has_no_room_for(&self, on: &Points) -> bool {
        !on.is_empty() && self.on.len() + on.len() > MOST_POINTS
    }

    pub(crate) fn took_messages(&mut self, messages: &[u8], on: Points) {
        self.on.unite(&on);
        self.journal.messages(messages, on);
    }

    pub(crate) fn took_request(&mut self, tag: u16, req: Req, args: &[u8], on: &Points) {
        self.on.unite(on);
        self.journal.request(tag, req, args, on);
    }

    /// The dependencies of a call's result, or `None` if the call was rolled back.
    pub(crate) fn call_returned(&mut self, call: u64) -> Option<Points> {
        let early = self.early.remove(&call).filter(|_| !self.breaks(Breach::AcceptRolledBackResults));
        let Some(early) = early else { return Some(Points::default()) };
        let (_, mut on) = early?;
        on.retain(|point| self.verdict(point) != Verdict::Certain);
        Some(on)
    }

    /// Appends the dependency header for the frames of the next macro-step.
    pub(crate) fn push_head(&mut self, head: &mut Vec<u8>) {
        if self.breaks(Breach::SendOldDependencies) {
            let before = std::mem::replace(&mut self.before, self.on.clone());
            return push_head(&before, head);
        }
        push_head(&self.on, head);
    }

    /// Journals the end of a round, and releases its frames to receivers that speculate.
    pub fn end_round<S>(
        &mut self,
        round: u64,
        early_calls: Range<u64>,
        durability: &Durability,
        net: &mut Network<S>,
    ) {
        // A rollback can undo what an early call depends on without a crash, so its result has the same dependencies.
        for call in early_calls {
            self.early.insert(call, Some((round, self.on.clone())));
        }
        // All the time in doubt is one round, which is rolled back at its end.
        if self.broken.is_none() {
            self.journal.round(round, durability.appended());
        }
        if self.ahead.round(durability.changed()) {
            self.requested = self.requested.max(durability.changed());
        }
        net.peers.each_dirty(|peer, stream| {
            if self.with(peer) {
                stream.release_all();
            }
        });
        net.clients.each_dirty(|client| {
            if client.at_once {
                client.stream.release_all();
            }
        });
    }

    /// The statement about this node's own WAL, with or without the ends of its earlier incarnations.
    fn position(&self, durable: u64, ends: bool) -> Vec<u8> {
        if self.is_unheard() {
            return about(self.me, &WalStatus::default());
        }
        let WalStatus { incarnation, ends: all, .. } = &self.known[self.me as usize];
        let ends = if ends { all.clone() } else { Vec::new() };
        about(self.me, &WalStatus { incarnation: *incarnation, durable, ends })
    }

    /// Handles a peer's question about records that it depends on, and returns the statements that are known now. The
    /// peer is notified when more of this WAL is durable.
    pub(crate) fn on_wait(
        &mut self,
        peer: u32,
        payload: &[u8],
        durable: u64,
    ) -> Result<Vec<Vec<u8>>, WireError> {
        let mut input = Reader::new(payload);
        let on = Points::decode(&mut input)?;
        let is_urgent = input.rest() != [NO_HURRY];
        let mut statements = Vec::new();
        for point in on.iter() {
            let Some(known) = self.known.get(point.node as usize) else { continue };
            if is_urgent && (point.node, point.incarnation) == (self.me, known.incarnation) {
                self.ahead.asked(point.record);
                self.requested = point.record.max(self.requested);
            }
            if point.node != self.me {
                if self.verdict(point) != Verdict::Open {
                    statements.push(about(point.node, known));
                }
            } else if point.incarnation == known.incarnation && point.record > durable {
                let last = &mut self.waits[peer as usize].0;
                *last = point.record.max(*last);
            } else {
                statements.push(self.position(durable, false));
            }
        }
        Ok(statements)
    }

    /// Sends the durable position to the peers that wait for it.
    pub(crate) fn announce_durable<S: Sock>(&mut self, durable: u64, net: &mut Network<S>) {
        for peer in net.peers.numbers() {
            let (waits, sent) = self.waits[peer as usize];
            if waits > sent && durable > sent {
                self.waits[peer as usize].1 = durable;
                net.notify(peer, Kind::Durable, &self.position(durable, false));
            }
        }
    }

    /// Handles a client that announces that it speculates, or asks whether records are certain. Returns the response,
    /// if there is one already.
    pub(crate) fn on_barrier<S: Sock>(
        &mut self,
        slot: usize,
        barrier: Barrier,
        now: Duration,
        net: &mut Network<S>,
    ) -> Option<Vec<u8>> {
        if barrier.number == 0 {
            net.clients[slot].speculates = true;
            return Some(Barrier::answer(0, Verdict::Open));
        }
        self.wait_for(0, &barrier.on, net);
        let all = &mut self.barriers;
        let own = Vec::from_iter((0..all.len()).filter(|at| all[*at].0 == slot));
        if own.iter().all(|at| all[*at].1.number != barrier.number) {
            if own.len() == BARRIERS {
                all.remove(own[0]);
            }
            all.push((slot, barrier, now));
        }
        None
    }

    /// Responds to the clients' barriers that are decided.
    pub(crate) fn answer_barriers<S: Sock>(&mut self, durable: u64, net: &mut Network<S>) {
        for (slot, barrier, since) in std::mem::take(&mut self.barriers) {
            let verdict = self.verdict_for_client(&barrier.on, durable);
            if verdict == Verdict::Open {
                self.barriers.push((slot, barrier, since));
                continue;
            }
            // A client that is not connected asks again.
            let Some(link) = net.clients.get(slot).and_then(|client| net.links.get_mut(client.link?)) else {
                continue;
            };
            link.conn.push(Header::side(Kind::Barrier), &Barrier::answer(barrier.number, verdict));
            net.clients.mark_dirty(slot);
        }
    }

    /// Forgets the barriers of the clients in these sorted slots.
    pub(crate) fn forget_clients(&mut self, slots: &[usize]) {
        self.barriers.retain(|(slot, ..)| slots.binary_search(slot).is_err());
    }

    /// The worst verdict on a client's dependencies, which may include this node's own records.
    fn verdict_for_client(&self, on: &Points, durable: u64) -> Verdict {
        let own = self.known[self.me as usize].incarnation;
        let is_replaced = |point: &Point| {
            self.known.get(point.node as usize).is_some_and(|known| known.is_replaced(point.incarnation))
        };
        let verdict = |point: &Point| match (point.node, point.incarnation) == (self.me, own) {
            true if point.record > durable => Verdict::Open,
            // The fencing coordinator may yet end an earlier incarnation before its last record, or peers may refuse
            // this directory.
            _ if point.node == self.me && self.is_unheard() => Verdict::Open,
            // Nodes keep what they took from an incarnation whose data directory is lost, but clients get no guarantee.
            _ if is_replaced(point) => Verdict::Lost,
            _ => self.verdict(point),
        };
        on.iter().map(verdict).max().unwrap_or(Verdict::Certain)
    }

    /// The nodes whose WALs delay this node's next responses, or have delayed responses for long.
    pub fn awaited(&self, durability: &Durability, now: Duration) -> BTreeSet<u32> {
        let held = durability.late_dependencies(|at| at + LONG < now);
        let asked =
            self.barriers.iter().filter(|(.., since)| *since + LONG < now).map(|(_, barrier, _)| &barrier.on);
        let points = held.into_iter().chain(asked).flat_map(|on| on.iter());
        let open = points.filter(|point| point.node != self.me && self.verdict(point) == Verdict::Open);
        let coordinator =
            durability.oldest_held().and_then(|(_, record)| self.fencing.awaited(record, self.on_disk));
        open.map(|point| point.node).chain(coordinator).collect()
    }

    /// Requests the fsyncs for this node's `record` and for the dependencies of its state.
    pub(crate) fn wait_for_state<S: Sock>(&mut self, record: u64, net: &mut Network<S>) {
        let on = std::mem::take(&mut self.on);
        self.wait_for(record, &on, net);
        self.on = on;
    }

    /// Requests the fsyncs for this node's `record`, and for the records `on`.
    fn wait_for<S: Sock>(&mut self, record: u64, on: &Points, net: &mut Network<S>) {
        self.requested = self.requested.max(record);
        for &point in on.iter() {
            let last = (point.incarnation, point.record);
            if point.node == self.me {
                self.requested = self.requested.max(point.record);
            } else if self.verdict(&point) == Verdict::Open && self.asked[point.node as usize] < last {
                let mut question = Vec::new();
                Points::from(point).encode(&mut question);
                if net.notify(point.node, Kind::Wait, &question) {
                    self.asked[point.node as usize] = last;
                }
            }
        }
    }

    /// The records of other nodes whose fate this node needs to know.
    fn open(&self) -> Points {
        let mut open = self.on.clone();
        self.barriers.iter().for_each(|(_, barrier, _)| open.unite(&barrier.on));
        self.broken.iter().for_each(|(_, on, _)| open.unite(on));
        open.retain(|point| point.node != self.me && self.verdict(point) == Verdict::Open);
        open
    }

    /// Starts an fsync if something waits for one. Periodically it also syncs the remaining records, and asks a peer
    /// about the open dependencies. The peers take turns, since some may be unreachable, and each knows of many WALs.
    pub fn settle<O: Environment>(
        &mut self,
        appended: u64,
        now: Duration,
        net: &mut Network<O::Sock>,
        outside: &mut O,
    ) {
        let due = self.settle_at.is_some_and(|at| at <= now);
        if due {
            self.requested = self.requested.max(self.unsettled.0);
        }
        let requested = Some(self.requested.min(appended)).filter(|requested| self.written < *requested);
        if self.written <= self.on_disk && self.gather.starts(requested, now) {
            self.written = appended;
            outside.sync();
        }
        if !due && self.settle_at.is_some() {
            return;
        }
        let next = (if self.written <= self.on_disk { appended } else { 0 }, self.open());
        self.settle_at = (self.written < appended || !next.1.is_empty()).then(|| now + self.every);
        let (_, mut open) = std::mem::replace(&mut self.unsettled, next);
        open.retain(|point| self.verdict(point) == Verdict::Open);
        if !open.is_empty() {
            let mut question = Vec::new();
            open.encode(&mut question);
            question.push(NO_HURRY);
            let mut peers = (1..=self.nodes.len()).map(|i| (self.turn + i) % self.nodes.len());
            let asked =
                peers.find(|&peer| self.nodes[peer] && net.notify(peer as u32, Kind::Wait, &question));
            self.turn = asked.unwrap_or(self.turn);
        }
    }
}

/// Encodes a statement about a node's WAL.
fn about(node: u32, known: &WalStatus) -> Vec<u8> {
    let mut statement = Vec::new();
    put_varint(node.into(), &mut statement);
    statement.extend(known.encode());
    statement
}

/// Decodes a statement about a node's WAL.
fn read(statement: &[u8]) -> Result<(u32, WalStatus), WireError> {
    let mut input = Reader::new(statement);
    let node = u32::try_from(input.varint()?).map_err(|_| WireError::Invalid("a node that there is not"))?;
    Ok((node, WalStatus::decode(input.rest())?))
}
