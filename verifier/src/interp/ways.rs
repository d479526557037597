//! In how many ways a tick gives its messages: how often each may arrive.
//!
//! A way is a rule with a combination of rows that satisfy it. A row of a derived event counts as often as it was itself
//! given, in this tick or by `<+` in the last one; every other row counts once, and so does each group of an aggregate.

use super::body::{Moment, World};
use super::head::rows;
use super::walk::{atoms, exprs_of, lookups};
use super::{Interp, Program};
use crate::engine::MANY;
use crate::engine::{Facts, Row, Sent};
use anabranch_core::node::TickArgs;
use anabranch_lang::ir::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// By event: how often each row is given. Rows of relations that are not here count once.
pub type Ways = BTreeMap<RelId, BTreeMap<Row, u32>>;

/// Adds ways up to [`MANY`].
pub fn add(to: &mut u32, more: u32) {
    *to = to.saturating_add(more).min(MANY);
}

/// The events of a role that plain messages come from: those whose ways matter.
pub fn counted(protocol: &Protocol, role: RoleId) -> BTreeSet<RelId> {
    let mut found = BTreeSet::new();
    loop {
        let known = found.len();
        for (_, rule) in protocol.rules_of(role) {
            let matters = match &rule.head {
                Head::Send { rel, .. } => !protocol.relation(*rel).delivery.is_once(),
                Head::Now { rel, .. } | Head::Next { rel, .. } => found.contains(rel),
                _ => false,
            };
            for literal in rule.body.iter().filter(|_| matters) {
                if let Literal::Atom(atom) = literal
                    && !atom.negated
                    && protocol.relation(atom.rel).kind == RelationKind::Event
                {
                    found.insert(atom.rel);
                }
            }
        }
        if found.len() == known {
            return found;
        }
    }
}

impl Program {
    /// Whether a rule has a part in how often messages are given.
    fn matters(&self, rule: &Rule) -> bool {
        match &rule.head {
            Head::Send { rel, .. } => !self.protocol.relation(*rel).delivery.is_once(),
            Head::Now { rel, .. } | Head::Next { rel, .. } => self.counted.contains(rel),
            _ => false,
        }
    }

    /// How often each event is given in a tick whose fixpoint is known; `scheduled`: by the last tick.
    pub fn ways(&self, scheduled: &Ways, world: &World<'_>, moment: Moment) -> Ways {
        let nothing = || self.counted.iter().map(|rel| (*rel, BTreeMap::new())).collect::<Ways>();
        let mut ways = nothing();
        if !self.counted.iter().any(|rel| world.now.contains_key(rel)) {
            return ways;
        }
        loop {
            let mut next = nothing();
            next.extend(scheduled.iter().map(|(rel, rows)| (*rel, rows.clone())));
            for (_, rule) in self.protocol.rules_of(self.role) {
                if let Head::Now { rel, args } = &rule.head
                    && let Some(into) = next.get_mut(rel)
                {
                    let exprs: Vec<Option<&Expr>> = args.iter().map(Some).collect();
                    let world = World { ways: &ways, ..*world };
                    for (row, n) in rows(self.head_rows(rule, &exprs, &world, moment)) {
                        add(into.entry(row).or_default(), n);
                    }
                }
            }
            if next == ways {
                return ways;
            }
            ways = next;
        }
    }
}

/// Tells in how many ways a node gives its messages from what it derived, without deriving it again.
///
/// What a macro-step's later ticks carried over is known but for views that a deletion made false and an insertion true
/// again in one tick: these are not seen to be new, so that a way may be missed.
#[derive(Clone)]
pub struct Onlooker {
    program: Arc<Program>,
    /// State of which earlier versions are read.
    reads: BTreeSet<RelId>,
    /// The state at the fixpoint of the macro-step's last tick.
    last: Option<Facts>,
    scheduled: Ways,
}

impl Onlooker {
    /// Looks on a node like this one. `repeated`: the messages that may be given in several ways
    /// ([`Keys::repeated`](anabranch_lang::keys::Keys::repeated)).
    ///
    /// `None` if it never gives a message in several ways.
    pub fn new(like: &Interp, repeated: &BTreeSet<RelId>) -> Option<Onlooker> {
        let program = like.program.clone();
        let sends = |rule: &Rule| {
            matches!(&rule.head, Head::Send { rel, .. } if repeated.contains(rel)) && program.matters(rule)
        };
        if !program.protocol.rules_of(program.role).any(|(_, rule)| sends(rule)) {
            return None;
        }
        let mut reads = BTreeSet::new();
        for (_, rule) in program.protocol.rules_of(program.role) {
            for (atom, joined) in atoms(&rule.body) {
                if program.matters(rule) && (joined || atom.version != Version::Now) {
                    reads.insert(atom.rel);
                }
            }
            for literal in rule.body.iter().filter(|l| matches!(l, Literal::NewJoin(..))) {
                let mut exprs = Vec::new();
                exprs_of(std::slice::from_ref(literal), &mut exprs);
                reads.extend(exprs.into_iter().flat_map(lookups).map(|l| l.0));
            }
        }
        Some(Onlooker { program, reads, last: None, scheduled: Ways::new() })
    }

    /// The state relations that it has to be told of as they were before a tick.
    pub fn reads(&self) -> &BTreeSet<RelId> {
        &self.reads
    }

    /// A macro-step has ended.
    pub fn rest(&mut self) {
        (self.last, self.scheduled) = (None, Ways::new());
    }

    /// The messages of a tick with their ways. `before`: what [`Onlooker::reads`] names, as the last tick left it; `facts`:
    /// this one's fixpoint.
    pub fn look(
        &mut self,
        before: &Facts,
        facts: &Facts,
        (args, incarnation, tick): (TickArgs, u64, u64),
    ) -> BTreeMap<Sent, u32> {
        let program = self.program.clone();
        let with_instances = |facts: &Facts| {
            let mut all = program.instances();
            all.extend(facts.iter().map(|(rel, rows)| (*rel, rows.clone())));
            all
        };
        let (now, before) = (with_instances(facts), with_instances(before));
        let last = self.last.take().unwrap_or_else(|| before.clone());
        let moment = Moment { args, incarnation, tick };
        let world = World { now: &now, before: &before, last: &last, kept: &before, ways: &Ways::new() };
        let ways = program.ways(&std::mem::take(&mut self.scheduled), &world, moment);
        let world = World { ways: &ways, ..world };
        let Ok(wish) = program.wishes(&world, moment, |rule| program.matters(rule)) else {
            return BTreeMap::new();
        };
        self.scheduled = wish.ways;
        self.last = Some(program.state_of(now));
        wish.sent
    }
}
