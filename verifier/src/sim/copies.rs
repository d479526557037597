//! Duplicates messages that a tick derives more than once.
//!
//! If a tick derives a message n times, the language permits between 1 and n copies. A compiled node sends few copies,
//! and they arrive together, where they merge into one fact. In runs with [`super::Vary::repeats`], the interpreter
//! counts each message's derivations, the node sends up to that number of copies, and the receiver gets them
//! separately. Only ticks that send a message which may repeat are examined.

use super::event_loop::{Event, World};
use super::faults::Kind;
use super::oracle::items;
use super::plan::Plan;
use super::tester::Thunks;
use crate::compiled::RoleShapes;
use crate::engine::{Facts, Sent};
use crate::interp::{DerivationCounter, Interp};
use anabranch_core::node::{Ids, Layout, Node, NodeIndex, Outbox, Protocol, Setup, TickArgs};
use anabranch_core::wire::Reader;
use anabranch_lang::ir::{self, RelId, RelationKind};
use anabranch_lang::keys::Keys;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The cost of examining one tick, in rows passed to properties.
const TICK: u64 = 400;

/// The messages that a tick may derive more than once.
pub(super) fn kinds(ir: &ir::Protocol) -> BTreeSet<RelId> {
    let mut kinds = Keys::of(ir).repeated();
    kinds.retain(|rel| {
        let relation = ir.relation(*rel);
        relation.kind == RelationKind::Message && !relation.delivery.is_once()
    });
    kinds
}

/// Counts the derivations of the messages that nodes send.
pub(super) struct Copies {
    protocol: &'static dyn Protocol,
    ir: Arc<ir::Protocol>,
    layout: Arc<Layout>,
    kinds: BTreeSet<RelId>,
    roles: Vec<RoleShapes>,
    /// By node. `None` for a node that sends no message which may repeat.
    nodes: Vec<Option<NodeCounter>>,
}

struct NodeCounter {
    role: u16,
    counter: DerivationCounter,
    before: Facts,
    incarnation: u64,
    tick: u64,
}

impl Copies {
    pub fn new(
        protocol: &'static dyn Protocol,
        ir: &Arc<ir::Protocol>,
        kinds: &BTreeSet<RelId>,
        plan: &Plan,
    ) -> Copies {
        let layout = plan.layout.clone();
        let defaults: BTreeMap<_, _> = protocol
            .params
            .clone()
            .into_iter()
            .filter_map(|p| Some((p.name.to_string(), p.default?)))
            .collect();
        let nodes = (0..layout.nodes()).filter_map(|n| layout.position(NodeIndex(n))).map(|position| {
            let (layout, params) = (layout.clone(), plan.params.clone());
            let setup = Setup { params, ids: Ids::Hashed, ..Setup::first(layout, position) };
            let interp = Interp::new(ir.clone(), Arc::new(Thunks(protocol)), &setup, &defaults);
            let counter = DerivationCounter::new(&interp, kinds)?;
            Some(NodeCounter { role: position.role, counter, before: Facts::new(), incarnation: 0, tick: 0 })
        });
        let nodes = nodes.collect();
        let roles = (0..layout.roles.len() as u16).map(|role| RoleShapes::new(ir, protocol, role)).collect();
        Copies { protocol, ir: ir.clone(), layout, kinds: kinds.clone(), roles, nodes }
    }

    /// Whether a node can send a message that may repeat.
    pub fn counts(&self, node: u32) -> bool {
        self.nodes[node as usize].is_some()
    }

    /// Saves the rows that counting needs, before a node runs a tick.
    pub fn before(&mut self, node: u32, incarnation: u64, compiled: &dyn Node) {
        let Some(tracked) = &mut self.nodes[node as usize] else { return };
        tracked.tick = if tracked.incarnation == incarnation { tracked.tick + 1 } else { 0 };
        tracked.incarnation = incarnation;
        let rows = |rel: &RelId| {
            let rows = compiled.rows(&self.ir.relation(*rel).name).unwrap_or_default();
            (*rel, rows.into_iter().map(items).collect())
        };
        tracked.before = tracked.counter.reads().iter().map(rows).collect();
    }

    /// Returns the tick's messages that have more derivations than copies, with their number of derivations.
    fn derivations(
        &mut self,
        node: u32,
        args: &TickArgs,
        compiled: &dyn Node,
        out: &Outbox,
    ) -> BTreeMap<Sent, u32> {
        let Some(tracked) = &mut self.nodes[node as usize] else { return BTreeMap::new() };
        let sends = out.dirty.iter().any(|to| {
            let batch = &out.batches[to.0 as usize];
            let starts = [0].into_iter().chain(batch.ends.iter().copied()).take(batch.ends.len());
            let tag = |at: u32| Reader::new(&batch.bytes[at as usize..]).varint().expect("a tag") as u32;
            starts.map(tag).any(|tag| self.kinds.contains(&RelId(tag)))
        });
        if !sends && !compiled.deferred() {
            tracked.counter.rest();
            return BTreeMap::new();
        }
        let shapes = &self.roles[usize::from(tracked.role)];
        let outcome = shapes.outcome(&self.ir, self.protocol, &self.layout, compiled, out);
        let moment = (*args, tracked.incarnation, tracked.tick);
        let mut derivations = tracked.counter.look(&tracked.before, &outcome.facts, moment);
        if !outcome.deferred {
            tracked.counter.rest();
        }
        derivations.retain(|sent, n| outcome.sent.get(sent).is_some_and(|copies| copies < n));
        derivations
    }
}

impl World<'_> {
    /// Adds duplicates to a tick's outgoing messages.
    pub(super) fn copy(&mut self, node: u32, args: &TickArgs, compiled: &dyn Node, out: &mut Outbox) {
        let Some(copies) = &mut self.copies else { return };
        self.outcome.checking_cost += TICK;
        let rng = &mut self.homes[node as usize].rng;
        let derivations = copies.derivations(node, args, compiled, out);
        if derivations.is_empty() {
            return;
        }
        for to in &out.dirty {
            let batch = &mut out.batches[to.0 as usize];
            let (position, mut start) = (copies.layout.position(*to).expect("a node"), 0);
            let mut sent: BTreeMap<Sent, (Range<usize>, u32)> = BTreeMap::new();
            let facts = copies.roles[usize::from(position.role)].messages(&batch.bytes);
            for ((rel, row), end) in facts.into_iter().zip(&batch.ends) {
                let message = Sent { rel, to: position.instance, row };
                sent.entry(message).or_insert((start..*end as usize, 0)).1 += 1;
                start = *end as usize;
            }
            for (message, (bytes, there)) in sent {
                let most = derivations.get(&message).map_or(0, |n| n.saturating_sub(there));
                for _ in 0..rng.within(0, most as usize) {
                    batch.bytes.extend_from_within(bytes.clone());
                    batch.ends.push(batch.bytes.len() as u32);
                }
            }
        }
    }

    /// Returns the incoming messages that a node receives now. If the run duplicates messages, most copies are delayed.
    pub(super) fn apart<'b>(&mut self, node: u32, from: u32, messages: &'b [u8]) -> Cow<'b, [u8]> {
        let (Some(_), Ok(all)) = (&self.copies, self.shapes.split(messages)) else {
            return Cow::Borrowed(messages);
        };
        let mut seen = BTreeSet::new();
        let mut first = Vec::with_capacity(messages.len());
        for message in all {
            let home = &mut self.homes[node as usize];
            if seen.insert(message) || home.rng.percent(20) {
                first.extend_from_slice(message);
                continue;
            }
            // Deliver the copy almost at once, or much later.
            let longest = [100, 5_000, 100_000, 1_000_000][home.rng.below(4)];
            let (at, crash_count) = (self.now_us + home.rng.word() % longest, home.crash_count);
            self.outcome.faults.count(Kind::Repeat);
            self.schedule(at, Event::Late { node, crash_count, from, bytes: message.to_vec() });
        }
        Cow::Owned(first)
    }
}
