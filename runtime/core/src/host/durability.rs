//! Group commit: the WAL record of each round, and the outputs that wait for it.
//!
//! A round appends at most one record, and closes its frames without releasing them. The host keeps ticking meanwhile,
//! so that many rounds share one fsync.
//!
//! **Invariant.** A round's messages, responses, durable events and calls are released in order, and only when its
//! record and all earlier ones are durable. The exceptions are declared: `early` calls and responses, and frames that
//! carry their dependencies under [speculation](super::speculation).

use super::clients::Session;
use super::conn::Sock;
use super::network::Network;
use super::speculation::Speculation;
use super::{Config, Counters, Environment, Span};
use crate::code::append;
use crate::link::points::Points;
use crate::node::{Batch, Broken, Outbox};
use crate::wal::{Note, push_note, push_tick};
use crate::wire::{Reader, empty};
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

/// A record's length has 32 bits, and notes need some room.
const RECORD_BYTES: usize = 4_000_000_000;

/// The outputs of one round that wait for WALs.
struct Held {
    round: u64,
    at: Duration,
    /// The record of this node, and the records of other nodes, that the outputs wait for.
    record: u64,
    on: Points,
    /// Where the outputs end in the stream of each peer and client.
    peers: Vec<(u32, u64)>,
    clients: Vec<(usize, u64)>,
    events: Batch,
    spans: Vec<Span>,
    calls: Batch,
}

pub(super) struct Durability {
    /// The record, durable events and calls of the current round.
    record: Vec<u8>,
    events: Batch,
    calls: Batch,
    /// The last record that was appended, and the last that is known to be durable.
    appended: u64,
    durable: u64,
    /// The last record that outputs depend on. Later ones hold only notes.
    changed: u64,
    held: VecDeque<Held>,
    calls_started: u64,
    /// A snapshot waits until the application has received all durable events, so the node reads no input.
    blocks_input: bool,
}

fn clear(batch: &mut Batch) {
    batch.bytes.clear();
    batch.ends.clear();
}

impl Durability {
    /// For a WAL whose last record is `appended`. It counts as durable only if it is `accepted`.
    pub fn new(appended: u64, stateless: bool, accepted: bool) -> Durability {
        Durability {
            record: Vec::new(),
            events: Batch::default(),
            calls: Batch::default(),
            appended,
            durable: if accepted { appended } else { 0 },
            changed: if stateless { 0 } else { appended },
            held: VecDeque::new(),
            calls_started: 0,
            blocks_input: false,
        }
    }

    #[inline]
    pub fn appended(&self) -> u64 {
        self.appended
    }

    #[inline]
    pub fn durable(&self) -> u64 {
        self.durable
    }

    #[inline]
    pub fn changed(&self) -> u64 {
        self.changed
    }

    #[inline]
    pub(crate) fn blocks_input(&self) -> bool {
        self.blocks_input
    }

    pub(crate) fn held_rounds(&self) -> usize {
        self.held.len()
    }

    /// The time and the record of the oldest round whose outputs are held.
    pub(crate) fn oldest_held(&self) -> Option<(Duration, u64)> {
        self.held.front().map(|held| (held.at, held.record))
    }

    /// The dependencies of the last held round that `is_late`, or else of the first. Later rounds depend on all that
    /// earlier ones do.
    pub(crate) fn late_dependencies(&self, is_late: impl Fn(Duration) -> bool) -> Option<&Points> {
        let late = self.held.partition_point(|held| is_late(held.at));
        self.held.get(late.saturating_sub(1)).map(|held| &held.on)
    }

    /// Whether a record up to `record` has durable events that the application has not received.
    pub(crate) fn holds_events(&self, record: u64) -> bool {
        self.held.iter().any(|held| held.record <= record && !held.events.ends.is_empty())
    }

    /// Returns whether a snapshot may replace the WAL: the application has received all durable events in it.
    /// Otherwise input is blocked, because under load that might never happen.
    pub(crate) fn prepare_snapshot(&mut self) -> bool {
        self.blocks_input = !self.events.ends.is_empty() || self.holds_events(u64::MAX);
        !self.blocks_input
    }

    /// Reads input again, after [`Durability::prepare_snapshot`].
    pub(crate) fn cancel_snapshot(&mut self) {
        self.blocks_input = false;
    }

    /// Fails if a tick's changes do not fit into the round's record.
    #[inline]
    pub(crate) fn check_room(&self, out: &Outbox, outside: &impl Environment) -> Result<(), Broken> {
        #[cold]
        fn too_long() -> Broken {
            let message = "4 GB of durable rows or snapshots changed at once, which is more than one WAL record can hold";
            Broken { message: message.into() }
        }
        if self.record.len() + out.log.len() > RECORD_BYTES && !outside.is_volatile() {
            Err(too_long())
        } else {
            Ok(())
        }
    }

    /// Moves a tick's changes, durable events and calls into the round.
    #[inline]
    pub fn collect(&mut self, out: &mut Outbox, outside: &impl Environment) {
        if !out.log.is_empty() {
            if !outside.is_volatile() {
                // The ticks of a round share a record, since their outputs wait together anyway.
                push_tick(&mut self.record, &mut out.log);
            }
            empty(&mut out.log);
        }
        if !out.events.ends.is_empty() {
            if outside.has_subscriber() {
                append(&mut out.events, &mut self.events);
            }
            clear(&mut out.events);
        }
        if !out.calls.ends.is_empty() {
            append(&mut out.calls, &mut self.calls);
        }
    }

    /// Appends the round's record, if it needs one.
    #[inline]
    pub fn append<O: Environment>(
        &mut self,
        net: &Network<O::Sock>,
        outside: &mut O,
        speculation: Option<&mut Speculation>,
        counters: &mut Counters,
    ) {
        let has_outputs = || {
            !self.events.ends.is_empty()
                || !self.calls.ends.is_empty()
                || net.peers.dirty().iter().any(|&peer| net.peers[peer].stream.open_len() > 0)
                || net.clients.dirty().any(|(_, client)| client.stream.open_len() > 0)
        };
        let changes = !self.record.is_empty() || outside.contested() && has_outputs();
        if !changes && !speculation.as_ref().is_some_and(|speculation| speculation.needs_record()) {
            return;
        }
        if let Some(speculation) = speculation {
            speculation.note(&mut self.record, self.appended + 1);
        }
        counters.log_records += 1;
        counters.log_bytes += self.record.len() as u64;
        self.appended = outside.append(&mut self.record);
        empty(&mut self.record);
        if changes {
            self.changed = self.appended;
        }
    }

    /// Appends a record without changes or dependencies, which says that the state is certain.
    pub(crate) fn append_empty(&mut self, outside: &mut impl Environment) {
        self.appended = outside.append(&mut Vec::new());
    }

    /// Appends a record without changes. Its durability proves that no other incarnation had taken over the storage.
    pub(crate) fn append_fence(
        &mut self,
        outside: &mut impl Environment,
        speculation: Option<&mut Speculation>,
    ) {
        let mut record = Vec::new();
        if let Some(speculation) = speculation {
            speculation.note(&mut record, self.appended + 1);
        }
        self.appended = outside.append(&mut record);
    }

    /// Starts the calls that need not wait for the WAL, and returns their numbers. A crash that loses what such a call
    /// depends on ends the call, too.
    #[inline]
    pub(crate) fn start_early_calls(
        &mut self,
        config: &Config,
        outside: &mut impl Environment,
    ) -> Range<u64> {
        let first = self.calls_started;
        if self.calls.ends.is_empty() || config.early.is_empty() {
            return first..first;
        }
        let calls = std::mem::take(&mut self.calls);
        let (mut early, mut start) = (Batch::default(), 0);
        for &end in &calls.ends {
            let row = &calls.bytes[start..end as usize];
            start = end as usize;
            let tag = Reader::new(row).varint().expect("a call's row begins with its tag");
            let is_early = config.early.iter().any(|early| u64::from(*early) == tag);
            let batch = if is_early { &mut early } else { &mut self.calls };
            batch.bytes.extend_from_slice(row);
            batch.ends.push(batch.bytes.len() as u32);
        }
        self.start_calls(&early, outside);
        first..self.calls_started
    }

    fn start_calls(&mut self, calls: &Batch, outside: &mut impl Environment) {
        if !calls.ends.is_empty() {
            self.calls_started += calls.ends.len() as u64;
            outside.call(calls);
        }
    }

    /// Records that the WAL is durable up to `record`, and returns whether that is progress.
    #[inline]
    pub fn advance(&mut self, record: u64) -> bool {
        let advances = record > self.durable;
        self.durable = self.durable.max(record);
        advances
    }

    /// Whether the round's outputs need not wait for this node's WAL.
    #[inline]
    pub(crate) fn is_caught_up(&self) -> bool {
        self.held.is_empty() && self.changed <= self.durable
    }

    /// Releases the outputs of the current round, which wait for nothing.
    #[inline]
    pub(crate) fn release_round<O: Environment>(
        &mut self,
        spans: Vec<Span>,
        net: &mut Network<O::Sock>,
        outside: &mut O,
    ) -> Result<(), O::Error> {
        net.peers.each_dirty(|_, stream| stream.release_all());
        net.clients.each_dirty(|client| {
            client.stream.release_all();
            client.waits = false;
        });
        spans.iter().for_each(|span| outside.traced(span));
        if !self.events.ends.is_empty() {
            outside.deliver_events(&self.events)?;
            clear(&mut self.events);
        }
        if !self.calls.ends.is_empty() {
            let mut calls = std::mem::take(&mut self.calls);
            self.start_calls(&calls, outside);
            clear(&mut calls);
            self.calls = calls;
        }
        Ok(())
    }

    /// Holds the outputs of the current round until its record is durable, and the records `on` of other nodes are.
    /// Returns whether the round has any such outputs.
    #[inline(never)]
    pub fn hold<S: Sock>(
        &mut self,
        round: u64,
        on: Points,
        spans: Vec<Span>,
        net: &Network<S>,
        now: Duration,
    ) -> bool {
        // An acknowledgement makes a peer dirty, too, and waits for nothing.
        let peers = net.peers.dirty().iter().filter(|&&peer| net.peers[peer].stream.holds());
        let waits = |(_, client): &(usize, &Session)| !client.at_once && client.stream.holds();
        let held = Held {
            round,
            at: now,
            record: self.changed,
            on,
            peers: peers.map(|&peer| (peer, net.peers[peer].stream.mark())).collect(),
            clients: net
                .clients
                .dirty()
                .filter(waits)
                .map(|(slot, client)| (slot, client.stream.mark()))
                .collect(),
            events: std::mem::take(&mut self.events),
            calls: std::mem::take(&mut self.calls),
            spans,
        };
        let is_empty = held.peers.is_empty()
            && held.clients.is_empty()
            && held.events.ends.is_empty()
            && held.calls.ends.is_empty()
            && held.spans.is_empty();
        if !is_empty {
            self.held.push_back(held);
        }
        !is_empty
    }

    /// Releases the held rounds whose record is durable and whose dependencies are certain.
    #[inline(never)]
    pub(crate) fn release_held<O: Environment>(
        &mut self,
        is_certain: impl Fn(&Points) -> bool,
        net: &mut Network<O::Sock>,
        outside: &mut O,
    ) -> Result<(), O::Error> {
        while let Some(held) =
            self.held.pop_front_if(|held| held.record <= self.durable && is_certain(&held.on))
        {
            if !held.events.ends.is_empty() {
                outside.deliver_events(&held.events)?;
            }
            held.spans.iter().for_each(|span| outside.traced(span));
            self.start_calls(&held.calls, outside);
            for (peer, mark) in held.peers {
                net.peers[peer].stream.release(mark);
                net.peers.mark_dirty(peer);
            }
            for (slot, mark) in held.clients {
                let Some(client) = net.clients.get_mut(slot) else { continue };
                client.stream.release(mark);
                client.waits = client.stream.holds();
                net.clients.mark_dirty(slot);
            }
        }
        net.peers.sort_dirty();
        Ok(())
    }

    /// Forgets the outputs for a peer whose stream was dropped.
    pub(crate) fn forget_peer(&mut self, peer: u32) {
        self.held.iter_mut().for_each(|held| held.peers.retain(|&(other, _)| other != peer));
    }

    /// Forgets the outputs for the clients in these sorted slots, which other clients may get.
    pub(crate) fn forget_clients(&mut self, slots: &[usize]) {
        for held in &mut self.held {
            held.clients.retain(|(slot, _)| slots.binary_search(slot).is_err());
        }
    }

    /// Discards the record, durable events and calls of the current round.
    pub(crate) fn discard_round(&mut self) {
        self.record.clear();
        clear(&mut self.events);
        clear(&mut self.calls);
    }

    /// Withdraws all unreleased outputs of the rounds after `round`.
    pub(crate) fn withdraw_after<S>(&mut self, round: u64, net: &mut Network<S>) {
        self.held.retain(|held| held.round <= round);
        let peers: FxHashMap<u32, u64> = self.held.iter().flat_map(|held| &held.peers).copied().collect();
        let clients: FxHashMap<usize, u64> =
            self.held.iter().flat_map(|held| &held.clients).copied().collect();
        for peer in net.peers.numbers() {
            net.peers[peer].stream.withdraw(peers.get(&peer).copied().unwrap_or(0));
        }
        for slot in net.clients.slots() {
            if let Some(client) = net.clients.get_mut(slot) {
                client.stream.withdraw(clients.get(&slot).copied().unwrap_or(0));
                client.timing.withdraw(client.stream.end());
            }
        }
    }

    /// Marks the records after `kept` as rolled back, by appending a note. Returns their number.
    pub fn roll_back(
        &mut self,
        kept: u64,
        speculation: &mut Speculation,
        outside: &mut impl Environment,
    ) -> u64 {
        let count = self.appended - kept;
        if count > 0 {
            let mut record = Vec::new();
            push_note(&mut record, &Note::Void(count));
            speculation.note(&mut record, self.appended + 1);
            self.appended = outside.append(&mut record);
            if self.changed > kept {
                self.changed = self.appended;
            }
        }
        count
    }
}
