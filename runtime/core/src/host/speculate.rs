//! Speculative durability: frames between nodes leave at once and say on which log records they rest; what leaves the system waits
//! until all of those are stable.
//!
//! Every node keeps, as a set of [`Points`], what its state rests on. Nodes tell each other how far their logs are stable, and, when they
//! have restarted, where earlier incarnations ended. That decides for everybody what is lost, without anybody who
//! coordinates: a node whose state rests on a lost record goes back to the state before it took the first thing that does
//! (after Strom and Yemini 1985, and Damani and Garg 1996), by its [`Journal`].
//!
//! A disk works when somebody waits for it: the node that has something to say to the outside asks those whose logs that rests on. So what
//! comes of a request lies in one sync at each node, and who rests on nothing hears nothing. What nobody waits for is seen to every
//! few milliseconds. Where a node can tell that it will be asked, it begins at once (`ahead.rs`).
//!
//! Until a node has heard what was lost, its state may be one that no run of the program leads to: it holds what was lost beside what came
//! instead, by a third node, a client, or a node that does not speculate. So a fault of the program counts only in a state that is certain.
//!
//! How it gets known where an incarnation ended: `ends.rs`. What others may count on while a node is silent: `arbiter.rs`.
//!
//! A node that does not speculate is the outside to those that do, and sends only what is certain.

use super::ahead::Ahead;
use super::arbiter::{Arbiter, Breach};
use super::ends::Ends;
use super::journal::{Journal, State, Taken};
use super::{Config, Exit, Host, Limits, Onlooker, Outside, With};
use crate::log::{Note, Past, push_note};
use crate::node::{Broken, Node, TickArgs};
use crate::session::extent::Extent;
use crate::session::frame::{Header, Kind};
use crate::session::points::{Barrier, Known, Point, Points, Verdict, push_head};
use crate::wire::{WireError, put_varint};
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

/// A frame has room for so many points.
const MOST_POINTS: usize = 2000;

/// What has not waited for so long says nothing against the nodes that it waits for.
const LONG: Duration = Duration::from_secs(2);

/// A journal that is longer is shortened if that is cheap: its memory then stays in the processor's cache, and going back takes no time.
const SHORT_JOURNAL: usize = 128 << 10;
/// Cheap is a copy of the state that takes one part in so many of the node's time.
const COPY_SHARE: u32 = 200;

/// Behind the points that a node asks about: nothing waits for them.
pub(super) const NO_HURRY: u8 = 1;

/// How a node takes part. All of a deployment agree on which do: one that does not refuses those that do and think that it does.
pub struct Speculates {
    /// By node: whether it does.
    pub nodes: Vec<bool>,
    /// Where this node's earlier incarnations ended ([`Recovered::ends`](crate::log::Recovered::ends)).
    pub ends: Vec<(u64, u64)>,
    /// What it was recovered from, if it was.
    pub past: Option<Past>,
    /// After so long, what nobody waits for is written to the disk all the same.
    pub every: Duration,
    /// A node that is silent for so long is cut off, if any is: the others go on without what only it knows.
    pub cut_off: Option<Duration>,
    /// A deliberate fault.
    pub breach: Option<Breach>,
}

pub(super) struct Speculation {
    pub me: u32,
    pub nodes: Vec<bool>,
    /// By node: what it has said of its log.
    pub known: Vec<Known>,
    /// By node: where the logs of those ended that had its seat before.
    pub left: Vec<Vec<(u64, u64)>>,
    pub ends: Ends,
    pub arbiter: Arbiter,
    /// What the present state rests on beside the node's own log, as far as it may still be lost.
    pub on: Points,
    /// Some incarnation has ended: a part of the state may be void.
    doubt: bool,
    /// The program broke its own rules in a state that rests on these, and on this record of its own: nothing more is worked on until it is known whether it is void.
    broken: Option<(Broken, Points, u64)>,
    pub journal: Journal,
    /// From when on another copy of the state is cheap.
    copy_at: Duration,
    /// What clients that speculate want to know, by their number in [`Host::clients`], and since when.
    pub barriers: Vec<(usize, Barrier, Duration)>,
    /// By node: the last record of this one's log that it waits for, and the last that it was told to be stable.
    waits: Vec<(u64, u64)>,
    /// By node: the last record of its log that it was asked for, behind the incarnation.
    asked: Vec<(u64, u64)>,
    /// The last record that somebody waits for, and the last that the disk was told to write.
    pub wanted: u64,
    pub written: u64,
    /// The last that it has written.
    pub on_disk: u64,
    /// Which of its records others will ask for.
    pub ahead: Ahead,
    /// Calls outside that began before it was certain what they rest on: the round in which, and that; nothing if that was lost.
    pub early: BTreeMap<u64, Option<(u64, Points)>>,
    /// When what nobody waits for is seen to, after so long, and which node was asked last.
    pub settle_at: Option<Duration>,
    every: Duration,
    turn: usize,
    /// What is seen to then: its own last record, unless the disk was at work, and those of others, as they were when that time was set. Under load they are stable by then, and
    /// a sync for later ones would be in the way of those that somebody waits for.
    unsettled: (u64, Points),
    /// The log's last record says that the state rests on others.
    unsure: bool,
    /// That is no longer so, and the next round is to say it: else the node would wait for them again after a crash.
    assures: bool,
    settled: Option<u64>,
    breach: Option<Breach>,
    /// For breaches: what the state rested on before, and what was not understood at once.
    before: Points,
    mixed: Vec<(u32, Known)>,
}

impl Speculation {
    pub fn new(speculates: Speculates, config: &Config, node: &dyn Node, last: u64) -> Speculation {
        let Config { me, incarnation, .. } = *config;
        let Speculates { nodes, ends, mut past, every, cut_off, breach } = speculates;
        let heard = past.iter().flat_map(|past| past.ends.clone()).collect::<Vec<_>>();
        let arbiter = Arbiter::new(me, &nodes, cut_off);
        let mut on = Points::default();
        past.iter().flat_map(|past| &past.records).for_each(|(_, points)| on.unite(points));
        let unsure = !on.is_empty();
        if config.stateless {
            on = Points::default();
            past.iter_mut().flat_map(|past| &mut past.records).for_each(|(_, on)| *on = Points::default());
        }
        let mut known = vec![Known::default(); nodes.len()];
        // Whoever rests on this node's present incarnation is within it.
        known[me as usize] = Known { incarnation, stable: u64::MAX, ends };
        let journal = Journal::new(me, nodes.len(), node, past, last);
        let mut speculation = Speculation {
            me,
            left: vec![Vec::new(); nodes.len()],
            ends: Ends::default(),
            arbiter,
            waits: vec![(0, 0); nodes.len()],
            asked: vec![(0, 0); nodes.len()],
            wanted: 0,
            written: last,
            on_disk: last,
            ahead: Ahead::default(),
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
        speculation.recall(&heard, &config.names);
        speculation.ends.on_trial = incarnation > 1 && config.extent != Extent::default();
        speculation
    }

    /// Whether a round needs a record though it has changed nothing.
    pub fn writes(&self) -> bool {
        self.assures || self.ends.writes
    }

    /// Whether the journal is worth shortening.
    pub fn has_grown(&self, now: Duration) -> bool {
        self.journal.len() > SHORT_JOURNAL && (now >= self.copy_at || self.journal.next().is_some())
    }

    /// From time to time: has the log say that the state is certain by now, if no record has come that does.
    pub fn assure(&mut self) {
        self.assures = self.unsure && self.on.is_empty();
    }

    /// Adds to the record with this number what the state after it rests on, and ends that are not in the log.
    pub fn note(&mut self, record: &mut Vec<u8>, number: u64, names: &[String]) {
        (self.unsure, self.assures) = (!self.on.is_empty(), false);
        if self.unsure {
            push_note(record, &Note::On(self.on.clone()));
        }
        self.note_ends(record, number, names);
    }

    /// Whether this is the rule that it breaks.
    pub fn breaks(&self, breach: Breach) -> bool {
        self.breach == Some(breach)
    }

    /// Whether another node takes part.
    pub fn with(&self, node: u32) -> bool {
        self.nodes[node as usize]
    }

    fn verdict(&self, point: &Point) -> Verdict {
        match self.known.get(point.node as usize) {
            // A client may rest on what a node did when it still speculated. Nobody can say any more whether that stands.
            Some(_) if !self.with(point.node) => Verdict::Lost,
            // Others may know that such a life was cut off. What was on its way to it is lost with the folder anyway.
            Some(known) if point.node == self.me && known.is_replaced(point.incarnation) => Verdict::Lost,
            Some(known) => known.verdict(point.incarnation, point.record),
            None => Verdict::Lost,
        }
    }

    /// Whether what rests on these can never be undone.
    pub fn certain(&self, on: &Points) -> bool {
        on.iter().all(|point| self.verdict(point) == Verdict::Certain)
    }

    /// Takes in what is said of another node's log.
    pub fn learn(&mut self, node: u32, said: Known) {
        for (node, late) in std::mem::take(&mut self.mixed) {
            self.doubt |= self.known[node as usize].hear(late);
        }
        let known = &mut self.known[node as usize];
        if known.incarnation < said.incarnation && !said.ends.is_empty() {
            self.ends.untold.insert(node);
            self.ends.writes = true;
        }
        if self.breach == Some(Breach::Mixed) && 0 < known.incarnation && known.incarnation < said.incarnation
        {
            known.stable = said.stable;
            self.mixed.push((node, said));
        } else {
            if known.hear(said) {
                self.doubt = true;
                self.arbiter.has_ended(node);
            }
            known.follow(&self.left[node as usize]);
        }
        self.forget();
    }

    /// Begins the dependency header of what the next macro-step sends.
    pub fn push_head(&mut self, head: &mut Vec<u8>) {
        if self.breaks(Breach::Order) {
            let before = std::mem::replace(&mut self.before, self.on.clone());
            return push_head(&before, head);
        }
        push_head(&self.on, head);
    }

    /// Another node rests on these: gives what there is to say of them. It will be told when more of this log is stable, which is in a hurry
    /// only if something `waits` for that.
    pub fn asked_by(&mut self, peer: u32, on: &Points, waits: bool, stable: u64) -> Vec<Vec<u8>> {
        let mut said = Vec::new();
        for point in on.iter() {
            let Some(known) = self.known.get(point.node as usize) else { continue };
            if waits && (point.node, point.incarnation) == (self.me, known.incarnation) {
                self.ahead.asked(point.record);
                self.wanted = point.record.max(self.wanted);
            }
            if point.node != self.me {
                if self.verdict(point) != Verdict::Open {
                    said.push(about(point.node, known));
                }
            } else if point.incarnation == known.incarnation && point.record > stable {
                let last = &mut self.waits[peer as usize].0;
                *last = point.record.max(*last);
            } else {
                said.push(self.say(stable, false));
            }
        }
        said
    }

    /// Everything that it would like to know of other nodes' logs.
    fn open(&self) -> Points {
        let mut open = self.on.clone();
        self.barriers.iter().for_each(|(_, barrier, _)| open.unite(&barrier.on));
        self.broken.iter().for_each(|(_, on, _)| open.unite(on));
        open.retain(|point| point.node != self.me && self.verdict(point) == Verdict::Open);
        open
    }

    /// Forgets what is certain.
    fn forget(&mut self) {
        let mut on = std::mem::take(&mut self.on);
        on.retain(|point| self.verdict(point) != Verdict::Certain);
        self.on = on;
    }

    /// What a frame rests on, by what it says; `None` if something of it is lost, so that it was never sent.
    pub fn rests(&self, from: u32, incarnation: u64, (record, mut on): (u64, Points)) -> Option<Points> {
        if self.breaks(Breach::Forgets) {
            return Some(Points::default());
        }
        if record > 0 {
            on.add(Point { node: from, incarnation, record });
        }
        if on.iter().any(|point| self.verdict(point) == Verdict::Lost) && !self.breaks(Breach::Void) {
            return None;
        }
        on.retain(|point| self.verdict(point) == Verdict::Open);
        Some(on)
    }

    /// What is known of all that a client rests on: also of this node's own log, which is stable up to a record.
    fn fate(&self, on: &Points, stable: u64) -> Verdict {
        let own = self.known[self.me as usize].incarnation;
        let verdict = |point: &Point| match (point.node, point.incarnation) == (self.me, own) {
            true if point.record > stable => Verdict::Open,
            // The arbiter may yet end an earlier life before its disk does, or others may refuse its folder.
            _ if point.node == self.me && self.is_unheard() => Verdict::Open,
            // Nodes keep what they took from a life whose folder is lost. A client is not told that it stands.
            _ if self
                .known
                .get(point.node as usize)
                .is_some_and(|known| known.is_replaced(point.incarnation)) =>
            {
                Verdict::Lost
            }
            _ => self.verdict(point),
        };
        on.iter().map(verdict).max().unwrap_or(Verdict::Certain)
    }

    /// What the answer to a call rests on; `None` if the call is void.
    pub fn answered(&mut self, call: u64) -> Option<Points> {
        let early = self.early.remove(&call).filter(|_| !self.breaks(Breach::Answers));
        let Some(early) = early else { return Some(Points::default()) };
        let (_, mut on) = early?;
        on.retain(|point| self.verdict(point) != Verdict::Certain);
        Some(on)
    }

    /// Whether no frame could say any more on what the state rests, if another one with these points were taken.
    pub fn is_full(&self, on: &Points) -> bool {
        !on.is_empty() && self.on.len() + on.len() > MOST_POINTS
    }

    /// What it says of its own log.
    pub fn say(&self, stable: u64, ends: bool) -> Vec<u8> {
        if self.is_unheard() {
            return about(self.me, &Known::default());
        }
        let Known { incarnation, ends: all, .. } = &self.known[self.me as usize];
        let ends = if ends { all.clone() } else { Vec::new() };
        about(self.me, &Known { incarnation: *incarnation, stable, ends })
    }
}

/// A node keeps so many open barriers of a client. Older ones were given up, or are asked again.
const BARRIERS: usize = 1024;

/// What is said of a node's log.
pub(super) fn about(node: u32, known: &Known) -> Vec<u8> {
    let mut said = Vec::new();
    put_varint(node.into(), &mut said);
    said.extend(known.encode());
    said
}

impl<O: Outside> Host<O> {
    /// The nodes whose logs hold up what this one has to say to clients next, or has had to say for long.
    pub fn waits_for(&self) -> impl Iterator<Item = u32> {
        let on = self.speculation.iter().flat_map(|speculation| {
            // Later rounds rest on all that earlier ones do.
            let late = self.held.partition_point(|held| held.at + LONG < self.now);
            let held = self.held.get(late.saturating_sub(1)).into_iter().flat_map(|held| held.on.iter());
            let asked = speculation.barriers.iter().filter(|(.., since)| *since + LONG < self.now);
            let asked = asked.flat_map(|(_, barrier, _)| barrier.on.iter());
            held.chain(asked).filter(|point| speculation.verdict(point) == Verdict::Open)
        });
        let others = on.map(|point| point.node).filter(|&node| node != self.config.me);
        let arbiter = self.speculation.iter().zip(self.held.front());
        let others = others.chain(arbiter.filter_map(|(s, held)| s.arbiter.awaited(held.record, s.on_disk)));
        others.collect::<BTreeSet<u32>>().into_iter()
    }

    /// Records of other nodes that its state rests on, and that may still be lost.
    pub fn rests_on(&self) -> impl Iterator<Item = &Point> {
        self.speculation.iter().flat_map(|speculation| speculation.on.iter())
    }

    /// Ends a round: notes it, and lets frames leave that go to nodes which take part.
    pub(super) fn speculate(&mut self) {
        let Some(speculation) = &mut self.speculation else { return };
        // All the time in doubt is one round, which is taken back at its end.
        if speculation.broken.is_none() {
            speculation.journal.round(self.counters.rounds, self.appended);
        }
        if speculation.ahead.round(self.changed) {
            speculation.wanted = speculation.wanted.max(self.changed);
        }
        for &peer in &self.dirty_peers {
            if speculation.with(peer) {
                self.peers[peer as usize].stream.release_all();
            }
        }
        for &slot in &self.dirty_clients {
            if let Some(client) = self.clients[slot].as_mut().filter(|client| client.at_once) {
                client.stream.release_all();
            }
        }
    }

    /// A client that speculates makes itself known, or asks whether something is certain. Gives the answer, if there is one already.
    pub(super) fn barrier(&mut self, slot: usize, asked: &[u8]) -> Result<Option<Vec<u8>>, WireError> {
        let barrier = Barrier::decode(asked)?;
        let Some(speculation) = &mut self.speculation else {
            // What this node says is certain. Of others it knows nothing.
            return Ok((barrier.number == 0).then(|| Barrier::answer(0, Verdict::Certain)));
        };
        if barrier.number == 0 {
            self.clients[slot].as_mut().expect("a link's client is known").speculates = true;
            return Ok(Some(Barrier::answer(0, Verdict::Open)));
        }
        let on = barrier.on.clone();
        let all = &mut speculation.barriers;
        let own = Vec::from_iter((0..all.len()).filter(|at| all[*at].0 == slot));
        if own.iter().all(|at| all[*at].1.number != barrier.number) {
            if own.len() == BARRIERS {
                all.remove(own[0]);
            }
            all.push((slot, barrier, self.now));
        }
        self.wait_for(0, &on);
        Ok(None)
    }

    /// Tells clients what has become of what they asked about.
    pub(super) fn answer_barriers(&mut self) {
        let Some(speculation) = &mut self.speculation else { return };
        for (slot, barrier, since) in std::mem::take(&mut speculation.barriers) {
            let verdict = speculation.fate(&barrier.on, self.stable);
            if verdict == Verdict::Open {
                speculation.barriers.push((slot, barrier, since));
                continue;
            }
            let Some(client) = &mut self.clients[slot] else { continue };
            // Whoever is not connected asks again.
            let Some(number) = client.link else { continue };
            let Some(link) = &mut self.links[number] else { continue };
            link.conn.push(Header::side(Kind::Barrier), &Barrier::answer(barrier.number, verdict));
            if !client.dirty {
                client.dirty = true;
                self.dirty_clients.push(slot);
            }
        }
    }

    /// Tells the nodes that wait for it how far the log is stable.
    pub(super) fn tell_stable(&mut self) {
        for peer in 0..self.peers.len() {
            let Some(speculation) = &mut self.speculation else { return };
            let (waits, told) = speculation.waits[peer];
            if waits > told && self.stable > told {
                speculation.waits[peer].1 = self.stable;
                let said = speculation.say(self.stable, false);
                self.tell_node(peer, Kind::Stable, &said);
            }
        }
    }

    /// Says something to a node beside its stream. Whether they are connected.
    pub(super) fn tell_node(&mut self, peer: usize, kind: Kind, said: &[u8]) -> bool {
        let Some(number) = self.peers[peer].link else { return false };
        let Some(link) = &mut self.links[number] else { return false };
        let connected = link.with == With::Node(peer as u32);
        if connected {
            link.conn.push(Header::side(kind), said);
            self.dirty_peers.push(peer as u32);
        }
        connected
    }

    /// Something waits for a record of its own, and for these of others: sees to it that their disks work.
    pub(super) fn wait_for(&mut self, record: u64, on: &Points) {
        let Some(speculation) = &mut self.speculation else { return };
        speculation.wanted = speculation.wanted.max(record);
        for &point in on.iter() {
            let Some(speculation) = &mut self.speculation else { return };
            let (node, last) = (point.node as usize, (point.incarnation, point.record));
            if point.node == self.config.me {
                speculation.wanted = speculation.wanted.max(point.record);
            } else if speculation.verdict(&point) == Verdict::Open && speculation.asked[node] < last {
                let mut asks = Vec::new();
                Points::from(point).encode(&mut asks);
                if self.tell_node(node, Kind::Wait, &asks)
                    && let Some(speculation) = &mut self.speculation
                {
                    speculation.asked[node] = last;
                }
            }
        }
    }

    /// Lets the disk work if somebody waits for it. When it has rested for a while it writes the rest, too, and another node is asked what has become of what
    /// the state rests on: each time the next one, since some may be out of reach, and each may have heard of many.
    pub(super) fn settle(&mut self, now: Duration) {
        let Some(speculation) = &mut self.speculation else { return };
        let due = speculation.settle_at.is_some_and(|at| at <= now);
        if due {
            speculation.wanted = speculation.wanted.max(speculation.unsettled.0);
        }
        if speculation.written < speculation.wanted.min(self.appended) {
            speculation.written = self.appended;
            self.outside.sync();
        }
        if !due && speculation.settle_at.is_some() {
            return;
        }
        let idle = speculation.written <= speculation.on_disk;
        let next = (if idle { self.appended } else { 0 }, speculation.open());
        let unsettled = speculation.written < self.appended || !next.1.is_empty();
        speculation.settle_at = unsettled.then(|| now + speculation.every);
        let (_, mut open) = std::mem::replace(&mut speculation.unsettled, next);
        open.retain(|point| speculation.verdict(point) == Verdict::Open);
        if !open.is_empty() {
            let (nodes, last) = (speculation.nodes.clone(), speculation.turn);
            let mut asks = Vec::new();
            open.encode(&mut asks);
            asks.push(NO_HURRY);
            let mut others = (1..=nodes.len()).map(|i| (last + i) % nodes.len()).filter(|&peer| nodes[peer]);
            let asked = others.find(|&peer| self.tell_node(peer, Kind::Wait, &asks));
            if let (Some(asked), Some(speculation)) = (asked, &mut self.speculation) {
                speculation.turn = asked;
            }
        }
    }

    /// Whether the state may be void while this node lives: by another one's crash, or since the arbiter cuts its own records off.
    fn may_be_void(&self) -> bool {
        self.speculation.as_ref().is_some_and(|speculation| {
            !speculation.on.is_empty() || speculation.arbiter.other().is_some() && self.changed > self.stable
        })
    }

    /// Runs a tick. A function that panics in a state which may be void has only broken the program's rules, as two values for a key do.
    pub(super) fn tick(&mut self, args: &TickArgs) -> Result<(), Broken> {
        let may_be_void = self.may_be_void();
        let mut tick = || self.node.tick(args, &mut self.out);
        if !may_be_void {
            return tick();
        }
        // What it leaves is not used: the node is made anew from the journal.
        catch_unwind(AssertUnwindSafe(tick)).unwrap_or_else(|panic| {
            let said =
                panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
            Err(Broken { message: format!("a function panicked: {}", said.unwrap_or("it did not say why")) })
        })
    }

    /// The program broke its own rules. Where the state may be void that says nothing yet: the round is taken back, and its inputs wait.
    #[cold]
    pub(super) fn broken(&mut self, broken: Broken) -> Result<(), Exit<O::Error>> {
        let may_be_void = self.may_be_void();
        let Some(mut speculation) = self.speculation.take_if(|_| may_be_void) else {
            return Err(broken.into());
        };
        tracing::warn!(
            node = %self.name(),
            "the program broke its own rules, perhaps because another node lost changes that this node \
             depends on: waiting to learn whether to roll back"
        );
        self.close_frames();
        // What the tick gave in part is gone with it.
        self.out = speculation.journal.outbox();
        self.record.clear();
        self.spans.clear();
        for batch in [&mut self.events, &mut self.calls] {
            batch.bytes.clear();
            batch.ends.clear();
        }
        let (on, own) = (speculation.on.clone(), speculation.arbiter.other().map_or(0, |_| self.changed));
        let cut = speculation.journal.last_round();
        let undone = self.undo(&mut speculation, cut);
        speculation.broken = Some((broken, on.clone(), own));
        self.speculation = Some(speculation);
        self.wait_for(own, &on);
        undone.map(drop)
    }

    /// Such a fault was one if the state that it came of is certain by now. If that is void, so is the fault.
    pub(super) fn judge_broken(&mut self) -> Result<(), Exit<O::Error>> {
        let Some(speculation) = &mut self.speculation else { return Ok(()) };
        let Some((broken, on, own)) = speculation.broken.take() else { return Ok(()) };
        if speculation.certain(&on) && own <= self.stable {
            return Err(broken.into());
        }
        if !on.iter().any(|point| speculation.verdict(point) == Verdict::Lost) {
            speculation.broken = Some((broken, on, own));
            return Ok(());
        }
        // What came meanwhile gets a macro-step of its own: the inbox may hold a start.
        let mut speculation = self.speculation.take().expect("as before");
        let cut = speculation.journal.last_round();
        let undone = self.undo(&mut speculation, cut);
        self.speculation = Some(speculation);
        undone.map(drop)
    }

    /// Whether the program has broken its own rules in a state that may be void.
    pub fn is_in_doubt(&self) -> bool {
        self.speculation.as_ref().is_some_and(|speculation| speculation.broken.is_some())
    }

    /// Whether nothing is worked on: until such a fault is judged, or since the node is not to act any more.
    pub(super) fn stands_still(&self) -> bool {
        self.leaves || self.misplaced || self.is_waiting() || self.is_in_doubt() || self.has_finished()
    }

    /// Goes back to the state before it took the first thing that rests on something lost, if there is any. Between taking things in and
    /// working on them. Gives the last record that stays.
    pub(super) fn undo_lost(&mut self) -> Result<Option<u64>, Exit<O::Error>> {
        let doubts = |speculation: &mut Box<Speculation>| std::mem::take(&mut speculation.doubt);
        let Some(mut speculation) = self.speculation.take_if(doubts) else { return Ok(None) };
        let lost = |point: &Point| speculation.verdict(point) == Verdict::Lost;
        let undone = match speculation.journal.first_lost(lost) {
            Some(cut) => {
                let peer = speculation.on.iter().find(|point| lost(point)).map(|point| point.node);
                let peer = peer.filter(|&peer| (peer as usize) < self.peers.len());
                tracing::warn!(
                    node = %self.name(), peer = peer.map(|peer| self.peer_name(peer).to_string()),
                    "another node lost changes that this node's state depends on: rolling back to the state before them"
                );
                self.counters.undone += 1;
                self.undo(&mut speculation, cut).map(Some)
            }
            None => Ok(None),
        };
        self.speculation = Some(speculation);
        undone
    }

    /// Goes back to the state after so many entries of the journal, and leaves what came later [to be taken again](Host::take_again). Gives the
    /// last record before that.
    #[cold]
    fn undo(&mut self, speculation: &mut Speculation, cut: usize) -> Result<u64, Exit<O::Error>> {
        let began = self.outside.clock();
        let mut state = speculation.journal.state(cut).map_err(|_| Exit::Differs)?;
        let since = speculation.journal.clock_ms(cut).unwrap_or(self.clock_ms);
        // What came of the void part and has not left never will.
        self.held.retain(|held| held.round <= state.round);
        let void = |early: &&mut Option<(u64, Points)>| early.as_ref().is_some_and(|e| e.0 > state.round);
        speculation.early.values_mut().filter(void).for_each(|early| *early = None);
        let (mut peers, mut clients) = (FxHashMap::default(), FxHashMap::default());
        for held in &self.held {
            peers.extend(held.peers.iter().map(|&(peer, mark)| (peer as usize, mark)));
            clients.extend(held.clients.iter().copied());
        }
        for (peer, state) in self.peers.iter_mut().enumerate() {
            state.stream.withdraw(peers.get(&peer).copied().unwrap_or(0));
        }
        for (slot, client) in self.clients.iter_mut().enumerate() {
            if let Some(client) = client {
                client.stream.withdraw(clients.get(&slot).copied().unwrap_or(0));
            }
        }
        let stays = state.record;
        let void = self.appended - stays;
        speculation.on = std::mem::take(&mut state.on);
        speculation.forget();
        if void > 0 {
            let mut record = Vec::new();
            push_note(&mut record, &Note::Void(void));
            speculation.note(&mut record, self.appended + 1, &self.config.names);
            self.appended = self.outside.append(&mut record);
            if self.changed > stays {
                self.changed = self.appended;
            }
            state.record = self.appended;
        }
        speculation.journal.cut(cut, &mut state, self.node.ids_drawn());
        self.inputs = 0;
        (self.node, self.self_inbox, self.self_count) = (state.node, state.own, state.own_count);
        // It is taken again with others.
        self.traced = None;
        self.counters.undone_records += void;
        self.counters.undone_ms += self.clock_ms.saturating_sub(since);
        self.counters.undoing_us += self.outside.clock().saturating_sub(began).as_micros() as u64;
        Ok(stays)
    }

    /// Works on the inputs of macro-steps that were undone, as far as they are not lost.
    #[cold]
    pub(super) fn take_again<L: Onlooker>(
        &mut self,
        now_ms: u64,
        look: &mut L,
    ) -> Result<(), Exit<O::Error>> {
        let Some(speculation) = &mut self.speculation else { return self.steps(now_ms, look) };
        let mut retaken = std::mem::take(&mut speculation.journal.retaken);
        for step in &mut retaken {
            step.retain_mut(|(_, on)| {
                on.retain(|point| speculation.verdict(point) != Verdict::Certain);
                on.iter().all(|point| speculation.verdict(point) == Verdict::Open)
            });
            // A round is one record, which is undone as a whole: so its first macro-step rests on what its last one takes.
            step.iter().for_each(|(_, on)| speculation.on.unite(on));
        }
        // Each waits there until its turn, since a tick before it may break.
        speculation.journal.retaken = retaken;
        // At first on what the inbox has: a start.
        self.steps(now_ms, look)?;
        while let Some(step) = self.speculation.as_mut().and_then(|s| s.journal.retaken.pop_front()) {
            for (taken, on) in step {
                let again = match taken {
                    Taken::Messages(messages) => self.hand_on(&messages, on).map(drop),
                    Taken::Request(tag, req, args) => self.ask_on(tag, req, &args, &on),
                };
                again.expect("it was read before");
            }
            self.steps(now_ms, look)?;
        }
        Ok(())
    }

    /// Moves the state that nothing can undo forwards, when the journal has grown. That is also the one whose image may replace records.
    pub(super) fn advance(&mut self) {
        // Requests wait for that now.
        if let Some(on) = self.speculation.as_ref().filter(|_| self.is_full()).map(|s| s.on.clone()) {
            self.wait_for(self.appended, &on);
        }
        let works = !self.stands_still();
        let Some(speculation) = &mut self.speculation else { return };
        let wanted = self.outside.wants_snapshot(self.node.coming_bytes());
        // With `queue_bytes` in the journal the node takes no more.
        let Limits { snapshot_bytes, queue_bytes, .. } = self.config.limits;
        if let Some(next) = speculation.journal.next() {
            let untold = |held: &super::Held| held.record <= next.record && !held.events.ends.is_empty();
            if next.record > self.stable || !speculation.certain(&next.on) || self.held.iter().any(untold) {
                return;
            }
            let upto = next.record;
            if wanted && !speculation.outlives(upto, self.stable) {
                return;
            }
            if let Some(base) = speculation.journal.advance()
                && wanted
            {
                self.outside.snapshot(&*base.node, base.record);
                self.counters.snapshots += 1;
            }
        } else if works
            && (wanted
                || speculation.has_grown(self.now)
                || speculation.journal.len() as u64 > snapshot_bytes.min(queue_bytes as u64 / 4))
        {
            let (began, node) = (self.outside.clock(), self.node.fork());
            speculation.copy_at = self.now + COPY_SHARE * self.outside.clock().saturating_sub(began);
            speculation.journal.propose(State {
                node,
                own: self.self_inbox.clone(),
                own_count: self.self_count,
                record: self.appended,
                round: self.counters.rounds,
                on: speculation.on.clone(),
            });
        }
    }

    /// Whether nothing can undo the present state: the log is stable, and so is what it rests on of other nodes. Without speculation it
    /// never comes to that.
    pub fn is_certain(&self) -> bool {
        let settled = |s: &Speculation| s.on.is_empty() && self.stable >= self.appended;
        self.speculation.as_deref().is_none_or(settled)
    }

    /// After an orderly end under an arbiter: the last record that counts, if it has vouched for all of them.
    pub fn settled(&self) -> Option<u64> {
        self.speculation.as_ref().and_then(|speculation| speculation.settled)
    }

    /// In an orderly end: notes that the state is certain, so that the log may be opened without the others.
    pub(super) fn make_certain(&mut self) {
        if self.is_certain()
            && let Some(speculation) = &mut self.speculation
        {
            speculation.settled = speculation.arbiter.other().map(|_| self.appended);
            if std::mem::take(&mut speculation.unsure) {
                self.appended = self.outside.append(&mut Vec::new());
            }
        }
    }
}
