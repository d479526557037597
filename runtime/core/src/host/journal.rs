//! What a node has taken since a state that nothing can undo: from a copy of that state it can be brought to any later one again.
//!
//! A node does the same whenever it gets the same inputs, seeds and times. So no state between has to be kept, only what went in. What
//! comes out is not sent again: the others have it.

use super::TIMERS_AT_ONCE;
use crate::id::Req;
use crate::log::Past;
use crate::node::{Node, NodeIndex, Outbox, TickArgs, TimerRow};
use crate::session::points::{Point, Points};
use crate::wire::Reader;
use std::collections::VecDeque;
use std::ops::Range;

/// A node between two rounds.
pub(super) struct State {
    pub node: Box<dyn Node>,
    /// Messages to itself that it has not taken, and how many they are.
    pub own: Vec<u8>,
    pub own_count: u64,
    /// The last record of its log, and the round that wrote it or a later one without a record.
    pub record: u64,
    pub round: u64,
    /// What it rests on beside its own log.
    pub on: Points,
}

/// Work that was done again gave something else than before.
pub(super) struct Differs;

/// Something that happened to the node.
enum Entry {
    /// Before this incarnation: the durable changes of a record's ticks, and what the state after it rests on.
    Logged(Vec<Vec<u8>>, Points),
    /// Recovery ended.
    Begun,
    /// It took messages of another node, which rest on something.
    Messages(Range<usize>, Points),
    /// It took requests of a client's session, which rest on something if the client speculates: number, tag, length and arguments of each.
    Requests(u64, Range<usize>, Points),
    /// Timer rows fired that were due, or these.
    Due(u64),
    Fired(TimerRow),
    /// It took its messages to itself.
    Own,
    /// A tick, how many bytes it gave, and whether long runs were shared: that decides the order of its messages to itself.
    Tick(TickArgs, usize, bool),
    /// Ids up to this number were drawn in a part that is void.
    Drawn(u64),
    /// A round ended, and this was the log's last record then.
    Round {
        round: u64,
        record: u64,
    },
}

/// An input that is to be taken again.
pub(super) enum Taken {
    Messages(Vec<u8>),
    Request(u16, Req, Vec<u8>),
}

pub(super) struct Journal {
    /// The inputs of macro-steps that were undone, and what each rests on.
    pub retaken: VecDeque<Vec<(Taken, Points)>>,
    me: u32,
    nodes: usize,
    base: State,
    /// What will be the base once nothing can undo it, and how many entries come before it.
    next: Option<(usize, State)>,
    entries: Vec<Entry>,
    /// What messages and requests hold.
    bytes: Vec<u8>,
}

impl State {
    fn copy(&self) -> State {
        let (own, on) = (self.own.clone(), self.on.clone());
        State { node: self.node.fork(), own, on, ..*self }
    }

    /// Lets something happen once more. Everything that is read here was read before.
    fn again(&mut self, me: u32, entry: &Entry, bytes: &[u8], out: &mut Outbox) -> Result<(), Differs> {
        let node = &mut *self.node;
        match entry {
            Entry::Logged(ticks, on) => {
                for changes in ticks {
                    node.replay(&mut Reader::new(changes)).expect("a record that was read before");
                }
                self.on.unite(on);
            }
            Entry::Begun => node.begin(),
            Entry::Messages(at, on) => {
                node.deliver(&mut Reader::new(&bytes[at.clone()])).expect("messages that were read before");
                self.on.unite(on);
            }
            Entry::Requests(session, at, on) => {
                for (tag, req, args) in requests(*session, &bytes[at.clone()]) {
                    node.request(tag, req, &mut Reader::new(args)).expect("a request that was read before");
                }
                self.on.unite(on);
            }
            Entry::Due(now_ms) => _ = node.fire_due(*now_ms, TIMERS_AT_ONCE),
            Entry::Fired(row) => _ = node.fire(row.timer, &row.row),
            Entry::Own => {
                node.deliver(&mut Reader::new(&self.own)).expect("a node understands its own messages");
                self.own.clear();
                self.own_count = 0;
            }
            Entry::Tick(args, gave, shares) => {
                out.shared = shares.then(Vec::new);
                node.tick(args, out).map_err(|_| Differs)?;
                let runs = out.shared.iter().flatten().filter(|(to, _)| to.iter().any(|to| to == me));
                for own in [&out.batches[me as usize]].into_iter().chain(runs.map(|(_, run)| run)) {
                    self.own.extend_from_slice(&own.bytes);
                    self.own_count += own.ends.len() as u64;
                }
                let same = weight(out) == *gave;
                empty(out);
                if !same {
                    return Err(Differs);
                }
            }
            Entry::Drawn(upto) => node.skip_ids(*upto),
            Entry::Round { round, record } => (self.round, self.record) = (*round, *record),
        }
        Ok(())
    }
}

impl Journal {
    /// For a node that is ready for its first tick, and whose log's last record is this. `past` is what it was recovered from.
    pub fn new(me: u32, nodes: usize, node: &dyn Node, past: Option<Past>, last: u64) -> Journal {
        let state = |node, record| State {
            node,
            own: Vec::new(),
            own_count: 0,
            record,
            round: 0,
            on: Points::default(),
        };
        let (mut entries, bytes) = (Vec::new(), Vec::new());
        let base = match past {
            None => state(node.fork(), last),
            Some(Past { node, records, .. }) => {
                let first = last - records.len() as u64;
                for (record, (ticks, on)) in (first + 1..).zip(records) {
                    entries.push(Entry::Logged(ticks, on));
                    entries.push(Entry::Round { round: 0, record });
                }
                entries.push(Entry::Begun);
                state(node, first)
            }
        };
        Journal { retaken: VecDeque::new(), me, nodes, base, next: None, entries, bytes }
    }

    fn keep(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        start..self.bytes.len()
    }
    /// Messages were taken.
    pub fn messages(&mut self, messages: &[u8], on: Points) {
        let at = self.keep(messages);
        self.entries.push(Entry::Messages(at, on));
    }
    /// A request was taken. Those of one frame are one entry.
    pub fn request(&mut self, tag: u16, req: Req, args: &[u8], on: &Points) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&req.number.to_le_bytes());
        self.bytes.extend_from_slice(&tag.to_le_bytes());
        self.bytes.extend_from_slice(&(args.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(args);
        let end = self.bytes.len();
        match self.entries.last_mut() {
            Some(Entry::Requests(session, at, was))
                if *session == req.session && at.end == start && was == on =>
            {
                at.end = end;
            }
            _ => self.entries.push(Entry::Requests(req.session, start..end, on.clone())),
        }
    }
    /// Timer rows fired: these, or all that were due.
    pub fn fired(&mut self, now_ms: u64, rows: Vec<TimerRow>) {
        match rows.is_empty() {
            true => self.entries.push(Entry::Due(now_ms)),
            false => self.entries.extend(rows.into_iter().map(Entry::Fired)),
        }
    }
    /// Messages to itself were taken: all there were.
    pub fn own(&mut self) {
        self.entries.push(Entry::Own);
    }
    /// A tick has run.
    pub fn tick(&mut self, args: TickArgs, out: &Outbox) {
        self.entries.push(Entry::Tick(args, weight(out), out.shared.is_some()));
    }
    /// A round has ended.
    pub fn round(&mut self, round: u64, record: u64) {
        if !matches!(self.entries.last(), None | Some(Entry::Round { .. })) {
            self.entries.push(Entry::Round { round, record });
        }
    }

    /// The number of entries up to the end of the last round.
    pub fn last_round(&self) -> usize {
        let ended = |entry: &Entry| matches!(entry, Entry::Round { .. });
        self.entries.iter().rposition(ended).map_or(0, |last| last + 1)
    }

    /// The number of entries before the round that took the first thing which rests on something lost.
    pub fn first_lost(&self, lost: impl Fn(&Point) -> bool) -> Option<usize> {
        let mut round = 0;
        for (at, entry) in self.entries.iter().enumerate() {
            match entry {
                Entry::Round { .. } => round = at + 1,
                Entry::Messages(_, on) | Entry::Logged(_, on) | Entry::Requests(.., on)
                    if on.iter().any(&lost) =>
                {
                    return Some(round);
                }
                _ => {}
            }
        }
        None
    }

    /// What the clock said at the first tick after so many entries.
    pub fn clock_ms(&self, after: usize) -> Option<u64> {
        self.entries[after..].iter().find_map(|entry| match entry {
            Entry::Tick(args, ..) => Some(args.now_ms),
            _ => None,
        })
    }

    /// An empty one.
    pub fn outbox(&self) -> Outbox {
        let mut out = Outbox::default();
        out.batches.resize_with(self.nodes, Default::default);
        out
    }

    /// The state after so many entries, once more.
    pub fn state(&self, upto: usize) -> Result<State, Differs> {
        let (mut state, mut out) = (self.base.copy(), self.outbox());
        for entry in &self.entries[..upto] {
            state.again(self.me, entry, &self.bytes, &mut out)?;
        }
        Ok(state)
    }

    /// Forgets what came after so many entries, of which `state` came. What was taken there [waits](Journal::retaken), macro-step by macro-step:
    /// rules may count on `start`, a request and its `gone` coming one after the other.
    pub fn cut(&mut self, upto: usize, state: &mut State, drawn: u64) {
        if self.next.as_ref().is_some_and(|(at, _)| *at > upto) {
            self.next = None;
        }
        let later = self.entries.split_off(upto);
        self.entries.push(Entry::Drawn(drawn));
        self.entries.push(Entry::Round { round: state.round, record: state.record });
        state.node.skip_ids(drawn);
        let (mut steps, mut step) = (VecDeque::new(), Vec::new());
        for entry in later {
            match entry {
                Entry::Begun => {
                    state.node.begin();
                    self.entries.push(entry);
                }
                Entry::Messages(at, on) => step.push((Taken::Messages(self.bytes[at].to_vec()), on)),
                Entry::Requests(session, at, on) => {
                    let all = requests(session, &self.bytes[at]);
                    step.extend(
                        all.map(|(tag, req, args)| (Taken::Request(tag, req, args.to_vec()), on.clone())),
                    );
                }
                Entry::Tick(..) if !step.is_empty() => steps.push_back(std::mem::take(&mut step)),
                _ => {}
            }
        }
        steps.extend((!step.is_empty()).then_some(step));
        steps.append(&mut self.retaken);
        self.retaken = steps;
    }

    /// Bytes that are kept.
    pub fn len(&self) -> usize {
        self.bytes.len() + self.entries.len() * size_of::<Entry>()
    }

    /// Whether a state waits to become the base.
    pub fn next(&self) -> Option<&State> {
        self.next.as_ref().map(|(_, state)| state)
    }

    /// The present state, between two rounds, shall be the base when nothing can undo it any more.
    pub fn propose(&mut self, state: State) {
        self.next = Some((self.entries.len(), state));
    }

    /// Nothing can undo the state that waits: what came before is forgotten. Gives that state.
    pub fn advance(&mut self) -> Option<&State> {
        let (at, state) = self.next.take()?;
        self.entries.drain(..at);
        // After a cut, requests lie behind messages that come later.
        let starts = self.entries.iter().filter_map(|entry| match entry {
            Entry::Messages(at, _) | Entry::Requests(_, at, _) => Some(at.start),
            _ => None,
        });
        let first = starts.min().unwrap_or(self.bytes.len());
        self.bytes.drain(..first);
        for entry in &mut self.entries {
            if let Entry::Messages(at, _) | Entry::Requests(_, at, _) = entry {
                *at = at.start - first..at.end - first;
            }
        }
        self.base = State { on: Points::default(), ..state };
        Some(&self.base)
    }
}

/// The requests of an entry.
fn requests(session: u64, mut bytes: &[u8]) -> impl Iterator<Item = (u16, Req, &[u8])> {
    std::iter::from_fn(move || {
        let (number, rest) = bytes.split_first_chunk()?;
        let (tag, rest) = rest.split_first_chunk()?;
        let (len, rest) = rest.split_first_chunk()?;
        let (args, rest) = rest.split_at(u32::from_le_bytes(*len) as usize);
        bytes = rest;
        Some((u16::from_le_bytes(*tag), Req { session, number: u64::from_le_bytes(*number) }, args))
    })
}

/// How many bytes a tick gave: enough to notice that it gives something else.
fn weight(out: &Outbox) -> usize {
    let sent = out.dirty.iter().map(|&NodeIndex(to)| out.batches[to as usize].bytes.len());
    let shared = out.shared.iter().flatten().map(|(to, run)| to.iter().len() * run.bytes.len());
    sent.chain(shared).sum::<usize>() + out.log.len() + out.replies.len()
}

fn empty(out: &mut Outbox) {
    for NodeIndex(to) in out.dirty.drain(..) {
        let batch = &mut out.batches[to as usize];
        batch.bytes.clear();
        batch.ends.clear();
    }
    out.replies.clear();
    out.flooded.clear();
    out.log.clear();
    for batch in [&mut out.events, &mut out.calls] {
        batch.bytes.clear();
        batch.ends.clear();
    }
    out.lost.take();
}
