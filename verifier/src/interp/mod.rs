//! The reference interpreter: what a tick means, in the plainest words that run.
//!
//! It recomputes everything every tick, by nested loops over sets of rows. No index, no delta, no derivation
//! count, no join order: nothing here remembers more than the language itself speaks of. It shares no
//! code with plans (its stratification is its own too), because twins can share a bug.
//!
//! # The versions of state
//! `docs/language.md` defines three, and one more that `new` needs. Between two ticks a node keeps
//! - *before* ([`Interp::before`]): all state relations as the last tick left them after `<-` and `<+`;
//! - *last* (`last`): the state at the last tick's fixpoint, and *kept* (`kept`): that state once the deletions
//!   were made (deleted and replaced rows taken out of the tables, views evaluated again), but no `<+` yet.
//!   A row is *carried over* if it is in both. `new r` is what is true now and not carried over. It
//!   takes both: a view's row that a deletion makes true is in *kept* only, and new in the next tick; a row
//!   that a deletion makes false is in *last* only, and new if it comes back.
//!
//! Then, in a tick ([`Engine::tick`]):
//! 1. *now* is the least fixpoint of *before*'s tables, the tick's events and the `<=` rules, stratum by stratum
//!    ([`fixpoint`]).
//! 2. In *now*, it is counted in how many ways events are given ([`ways`]), and all `<+`, `<-` and `<~` rules are evaluated, once ([`schedule`]). They see what is true now, and
//!    nothing that they do is seen by any rule of the tick.
//! 3. Deletions give *kept*, then the `<+` rows give *after*, which is the next *before*. `<+` beats `<-`:
//!    a row that is both deleted and scheduled is untouched.
//! 4. Timer rows begin and cease to wait by *after* ([`timers`]).
//!
//! Omitted: `forget` rules may see their events late; this one lets them see them at once, or never ([`Interp::lazy`]).
//! Which partitions take a message is for the caller ([`crate::routing`]).

mod body;
mod fixpoint;
mod head;
mod machines;
mod schedule;
mod strata;
mod table;
mod timers;
mod walk;
mod ways;

#[cfg(test)]
mod tests;

use crate::engine::{Engine, Facts, Input, Outcome, Row, tidy};
use crate::machines::MachineState;
use anabranch_core::node::{Broken, Env, Ids, Leaves, Setup};
use anabranch_core::value::Value;
use anabranch_lang::ir::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use timers::Waits;
use ways::Ways;

pub use crate::engine::MANY;
pub use ways::Onlooker;

/// The reference interpreter of one node.
#[derive(Clone)]
pub struct Interp {
    program: Arc<Program>,
    /// *Before*: the state between ticks.
    before: Arc<Facts>,
    /// The state at the last tick's fixpoint.
    last: Arc<Facts>,
    /// That state after its deletions, before its `<+`.
    kept: Arc<Facts>,
    /// Rows of events that the last tick scheduled by `<+`, and how often, where that matters.
    scheduled: Facts,
    scheduled_ways: Ways,
    machines: BTreeMap<MachineId, MachineState>,
    waits: Waits,
    incarnation: u64,
    replaced: bool,
    /// Number of the next tick in this incarnation, from 0.
    tick: u64,
    counts: Option<BTreeMap<RuleId, u64>>,
    /// Rules that are waited for until they give something, and those that did so in the last tick.
    watched: BTreeSet<RuleId>,
    fired: Vec<RuleId>,
    /// If they are noted: of the last tick's rows, and of those that it scheduled.
    origins: Option<[Origins; 2]>,
}

/// Rows, each with a rule that gave or deleted it; `None` for `_` in a deletion.
pub type Origins = BTreeSet<(RuleId, Vec<Option<Value>>)>;

/// Durable machines at some moment.
#[derive(Clone, Default)]
pub struct Machines(BTreeMap<MachineId, MachineState>);

/// What does not change from tick to tick.
pub(crate) struct Program {
    pub protocol: Arc<Protocol>,
    pub role: RoleId,
    pub leaves: Arc<dyn Leaves>,
    pub env: Env,
    pub node: u32,
    pub ids: Ids,
    /// `<=` rules by stratum.
    pub strata: Vec<strata::Stratum>,
    /// See [`body::same_draws`].
    pub same_draw: BTreeMap<LeafId, LeafId>,
    /// Events whose ways matter: see [`ways`].
    pub counted: BTreeSet<RelId>,
    /// More rows than this in a relation break a tick off.
    pub bound: usize,
    /// Whether `forget` rules let events pass by: see [`anabranch_core::node::Node::lazy`].
    pub lazy: bool,
    /// See [`Interp::generate_from`].
    pub generating: Option<BTreeSet<String>>,
}

impl Interp {
    /// A fresh node. `setup.params` must hold all parameters without default; `defaults` the others.
    ///
    /// # Panics
    /// If the role's rules are not stratified, which the checks of the language exclude.
    pub fn new(
        protocol: Arc<Protocol>,
        leaves: Arc<dyn Leaves>,
        setup: &Setup,
        defaults: &BTreeMap<String, Value>,
    ) -> Interp {
        let role = RoleId(u32::from(setup.seat.role));
        let mut params = defaults.clone();
        params.extend(setup.params.clone());
        let env = Env { layout: setup.layout.clone(), seat: setup.seat, params };
        let strata = strata::strata(&protocol, role).unwrap_or_else(|e| panic!("{e}"));
        let node = setup.layout.index(setup.seat).0;
        let same_draw = body::same_draws(&protocol);
        let counted = ways::counted(&protocol, role);
        let program = Arc::new(Program {
            protocol,
            role,
            leaves,
            env,
            node,
            ids: setup.ids,
            strata,
            same_draw,
            counted,
            bound: usize::MAX,
            lazy: false,
            generating: None,
        });
        let machines = program.fresh_machines();
        let mut interp = Interp {
            program,
            before: Arc::default(),
            last: Arc::default(),
            kept: Arc::default(),
            scheduled: Facts::new(),
            scheduled_ways: Ways::new(),
            machines,
            waits: Waits::default(),
            incarnation: setup.incarnation,
            replaced: setup.replaced,
            tick: 0,
            counts: None,
            watched: BTreeSet::new(),
            fired: Vec::new(),
            origins: None,
        };
        interp.begin(Facts::new());
        interp
    }

    /// Whether `forget` rules let some of their events pass by: see [`anabranch_core::node::Node::lazy`]. To be said
    /// before the first copy is made.
    pub fn lazy(&mut self, on: bool) {
        Arc::get_mut(&mut self.program).expect("no copy has been made").lazy = on;
    }

    /// Lets `unique()`, `random()` and `index()` depend only on the tick and on the variables of these names. Two versions of
    /// a rule then generate the same values, wherever the expression stands. Call it before the first copy is made.
    pub(crate) fn generate_from(&mut self, variables: BTreeSet<String>) {
        Arc::get_mut(&mut self.program).expect("no copy has been made").generating = Some(variables);
    }

    /// The durable machines as they are now, for [`Interp::restart`].
    pub fn machines(&self) -> Machines {
        let durable = |id: &MachineId| self.program.protocol.machines[id.index()].durable;
        Machines(self.machines.iter().filter(|(id, _)| durable(id)).map(|(id, m)| (*id, m.clone())).collect())
    }

    /// Starts an incarnation from durable tables that were recovered elsewhere, and from durable machines as they were
    /// when these tables were; others start afresh.
    pub fn restart(&mut self, incarnation: u64, durable: Facts, machines: Machines) {
        self.machines = self.program.fresh_machines();
        self.machines.extend(machines.0);
        (self.incarnation, self.replaced) = (incarnation, false);
        self.begin(durable);
    }

    /// Says of an incarnation whose first tick is still to come that the node lost its state before.
    pub fn replaced(&mut self) {
        self.replaced = true;
    }

    /// Starts or stops counting the rows that each rule gives.
    pub fn count(&mut self, on: bool) {
        self.counts = on.then(BTreeMap::new);
    }

    /// How many rows each rule gave at the last tick's fixpoint; empty if nobody counts.
    pub fn counts(&self) -> &BTreeMap<RuleId, u64> {
        static NONE: BTreeMap<RuleId, u64> = BTreeMap::new();
        self.counts.as_ref().unwrap_or(&NONE)
    }

    /// Notes from now on which rule gives which row.
    pub fn note_origins(&mut self) {
        self.origins = Some(Default::default());
    }

    /// What gave the rows of the last tick: `<=` in it, and `<+` and `<-` in the one before.
    pub fn origins(&self) -> &Origins {
        static NONE: Origins = Origins::new();
        self.origins.as_ref().map_or(&NONE, |[now, _]| now)
    }

    /// Waits for rules to give something.
    pub fn watch(&mut self, rules: BTreeSet<RuleId>) {
        self.watched = rules;
    }

    /// The watched rules that gave something in the last tick, for the first time.
    pub fn fired(&self) -> &[RuleId] {
        &self.fired
    }

    /// Starts an incarnation from durable tables. What is there counts as carried over, and so do the first
    /// values of variables: nothing is new, and all of it is old.
    fn begin(&mut self, durable: Facts) {
        let program = &self.program;
        let mut tables = durable;
        for (id, relation) in program.relations() {
            if let RelationKind::Var(first) = &relation.kind {
                tables
                    .entry(id)
                    .or_insert_with(|| BTreeSet::from([program.first_value(relation, first.as_ref())]));
            }
        }
        self.before = Arc::new(program.state(tables, &self.machines));
        self.last = self.before.clone();
        self.kept = self.before.clone();
        (self.scheduled, self.scheduled_ways) = (Facts::new(), Ways::new());
        self.waits = Waits::default();
        self.tick = 0;
    }
}

impl Engine for Interp {
    fn tick(&mut self, input: &Input) -> Result<Outcome, Broken> {
        let program = &self.program;
        let moment = body::Moment { args: input.args, incarnation: self.incarnation, tick: self.tick };

        // The tick's events: what arrived, what fired, what the last tick scheduled, and the start.
        let mut events = input.arrived.clone();
        for (rel, rows) in self.waits.accept(&input.fired) {
            events.entry(rel).or_default().extend(rows);
        }
        for (rel, rows) in &self.scheduled {
            events.entry(*rel).or_default().extend(rows.iter().cloned());
        }
        if self.tick == 0 {
            let start = program.protocol.role(program.role).start;
            events.entry(start).or_default().insert(vec![Value::Int(i128::from(self.incarnation))]);
            if let Some(replaced) = program.protocol.role(program.role).replaced.filter(|_| self.replaced) {
                events.entry(replaced).or_default().insert(Vec::new());
            }
        }

        // Now.
        let (before, last, kept) = (&self.before, &self.last, &self.kept);
        let versions = body::Versions { before, last, kept };
        let now = program.fixpoint(&events, &versions, &self.machines, moment)?;
        let world = body::World { now: &now, before, last, kept, ways: &Ways::new() };
        let ways = program.ways(&self.scheduled_ways, &world, moment);
        let world = body::World { ways: &ways, ..world };

        // What the tick wants: evaluated in now, carried out below.
        let wish = program.wishes(&world, moment, |_| true)?;

        // Deletions give `kept`, insertions then give `after`. Both are tables with views evaluated again.
        let machines = program.advance_machines(&self.machines, &now);
        let less = program.without(program.tables_of(&now), &wish);
        let more = (!wish.inserted.is_empty()).then(|| program.with(less.clone(), &wish));
        let changed = !program.same_tables(more.as_ref().unwrap_or(&less), &now);
        // A state is a function of its tables and machines, and most ticks change neither.
        let stay = machines.iter().all(|(id, machine)| machine.next == self.machines[id].next);
        let state = |tables: Facts| match stay && program.same_tables(&tables, before) {
            true => before.clone(),
            false => Arc::new(program.state(tables, &machines)),
        };
        let kept = state(less);
        let after = more.map_or_else(|| kept.clone(), state);

        if self.counts.is_some() {
            self.counts = Some(program.row_counts(&world, moment, |_| true));
        }
        if let Some([now, next]) = &mut self.origins {
            *now = std::mem::take(next);
            for (id, rule) in program.protocol.rules_of(program.role) {
                let (exprs, into): (Vec<_>, _) = match &rule.head {
                    Head::Now { args, .. } => (args.iter().map(Some).collect(), &mut *now),
                    Head::Next { args, .. } => (args.iter().map(Some).collect(), &mut *next),
                    Head::Delete { args, .. } => (args.iter().map(Option::as_ref).collect(), &mut *next),
                    _ => continue,
                };
                into.extend(program.head_rows(rule, &exprs, &world, moment).into_keys().map(|row| (id, row)));
            }
        }
        self.fired.clear();
        if !self.watched.is_empty() {
            let rows = program.row_counts(&world, moment, |id| self.watched.contains(&id));
            self.fired.extend(rows.into_iter().filter(|(_, n)| *n > 0).map(|(id, _)| id));
            self.fired.iter().for_each(|id| _ = self.watched.remove(id));
        }

        let deferred = changed || wish.events.values().any(|rows| !rows.is_empty());
        let waiting = self.waits.settle(program, &after, &input.fired, input.args);
        let facts = program.facts(&now);

        self.last = Arc::new(program.state_of(now));
        self.kept = kept;
        self.before = after;
        (self.scheduled, self.scheduled_ways) = (wish.events, wish.ways);
        self.machines = machines;
        self.tick += 1;
        Ok(Outcome { facts, sent: wish.sent, answered: wish.answered, deferred, waiting })
    }

    fn resting(&self) -> Facts {
        self.program.facts(&self.before)
    }

    fn fork(&self) -> Box<dyn Engine> {
        Box::new(self.clone())
    }

    fn hidden(&self) -> Option<Vec<Value>> {
        Some(self.machines.values().flat_map(MachineState::image).collect())
    }

    fn bound(&mut self, rows: usize) -> bool {
        // Copies share the program; they are made later.
        Arc::get_mut(&mut self.program).map(|program| program.bound = rows).is_some()
    }

    fn crash(&mut self) {
        let program = &self.program;
        let durable = |id: &RelId| program.protocol.relation(*id).durable;
        let tables = program.tables_of(&self.before).into_iter().filter(|(id, _)| durable(id)).collect();
        let mut machines = program.fresh_machines();
        for (id, machine) in &mut machines {
            if program.protocol.machines[id.index()].durable {
                *machine = self.machines[id].clone();
            }
        }
        self.machines = machines;
        (self.incarnation, self.replaced) = (self.incarnation + 1, false);
        self.begin(tables);
    }
}

impl Program {
    /// The relations of the role.
    fn relations(&self) -> impl Iterator<Item = (RelId, &Relation)> {
        let all = self.protocol.relations.iter().enumerate();
        all.filter(|(_, r)| r.role == Some(self.role)).map(|(i, r)| (RelId(i as u32), r))
    }

    /// Named relations of the role with their rows: what observers compare.
    fn facts(&self, rows: &Facts) -> Facts {
        let own = |id: &RelId| self.protocol.relation(*id).role == Some(self.role);
        tidy(rows.iter().filter(|(id, _)| own(id)).map(|(id, rows)| (*id, rows.clone())).collect())
    }

    /// Tables and variables alone.
    fn tables_of(&self, rows: &Facts) -> Facts {
        let table = |id: &RelId| self.protocol.relation(*id).is_table();
        rows.iter().filter(|(id, _)| table(id)).map(|(id, rows)| (*id, rows.clone())).collect()
    }

    /// State relations alone.
    fn state_of(&self, mut rows: Facts) -> Facts {
        rows.retain(|id, _| !self.protocol.relation(*id).is_event());
        rows
    }

    /// Whether two states agree in their tables and variables.
    fn same_tables(&self, a: &Facts, b: &Facts) -> bool {
        let counts = |(id, rows): &(&RelId, &BTreeSet<Row>)| {
            !rows.is_empty() && self.protocol.relation(**id).is_table()
        };
        a.iter().filter(counts).eq(b.iter().filter(counts))
    }

    /// The instances of all roles: static relations.
    fn instances(&self) -> Facts {
        let mut facts = Facts::new();
        for (i, relation) in self.protocol.relations.iter().enumerate() {
            if let RelationKind::Instances(role) = relation.kind {
                let n = self.env.layout.roles[role.index()].instances;
                let whole = self.protocol.family(role).0 as u16;
                facts.insert(RelId(i as u32), (0..n).map(|k| vec![Value::Addr(whole, k)]).collect());
            }
        }
        facts
    }

    /// The first value of a variable.
    fn first_value(&self, relation: &Relation, first: Option<&Expr>) -> Row {
        match first {
            None => crate::eval::closed::bottom(relation, &self.protocol),
            Some(first) => {
                let value = self.leaves.eval(first.leaf.0, &[], &self.env);
                let value = value.unwrap_or_else(|| panic!("the first value of `{}`", relation.name));
                match value {
                    Value::Tuple(items) if relation.columns.len() > 1 => items.to_vec(),
                    value => vec![value],
                }
            }
        }
    }
}
