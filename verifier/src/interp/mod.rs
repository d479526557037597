//! The reference interpreter: the simplest executable definition of a tick.
//!
//! It recomputes everything in every tick, by nested loops over sets of rows. It has no indexes, deltas, maintained
//! derivation counts or join ordering, and keeps only the state that the language defines. It shares no code with
//! plans, not even stratification, because shared code could hide a bug from the comparison.
//!
//! # Versions of the state
//! `docs/language.md` defines three versions, and `new` needs one more. Between two ticks a node keeps:
//! - *before* ([`Interp::before`]): all state relations after the last tick's `<-` and `<+`;
//! - *last*: the state at the last tick's fixpoint;
//! - *kept*: that state after the deletions but before any `<+`. Deleted and replaced rows are removed from the tables,
//!   and views are evaluated again.
//!
//! A row is *carried over* if it is in both *last* and *kept*. `new r` is the rows that hold now and were not carried
//! over. Both versions are needed. A view row that a deletion makes true is only in *kept*, and is new in the next
//! tick. A row that a deletion makes false is only in *last*, and is new if it comes back.
//!
//! # A tick ([`Engine::tick`])
//! 1. *now* is the least fixpoint of *before*'s tables, the tick's events and the `<=` rules, stratum by stratum
//!    ([`fixpoint`]).
//! 2. The derivations of events in *now* are counted ([`derivations`]). All `<+`, `<-` and `<~` rules are evaluated once
//!    ([`schedule`]). They read *now*, and no rule of this tick sees their effects.
//! 3. The deletions produce *kept*. The `<+` rows then produce *after*, which is the next *before*. `<+` takes
//!    precedence over `<-`: a row that is both deleted and scheduled is unchanged.
//! 4. Timer rows are started and cancelled according to *after* ([`timers`]).
//!
//! The language lets `forget` rules see their events late. Here they see them immediately, or never ([`Interp::lazy`]).
//! The caller decides which partitions receive a message ([`crate::routing`]).

mod body;
mod derivations;
mod fixpoint;
mod head;
mod machines;
mod schedule;
mod strata;
mod table;
mod timers;
mod walk;

#[cfg(test)]
mod tests;

use crate::engine::{Engine, Facts, Failure, Input, Outcome, Row, tidy};
use crate::machines::MachineState;
use anabranch_core::node::{Broken, Env, Ids, Leaves, Setup};
use anabranch_core::value::Value;
use anabranch_lang::ir::*;
use derivations::Derivations;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use timers::Waits;

pub(crate) use crate::engine::MAX_DERIVATIONS;
pub(crate) use derivations::DerivationCounter;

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
    /// The event rows that the last tick scheduled with `<+`. `scheduled_derivations` has their derivation counts, where
    /// needed.
    scheduled: Facts,
    scheduled_derivations: Derivations,
    machines: BTreeMap<MachineId, MachineState>,
    waits: Waits,
    incarnation: u64,
    replaced: bool,
    /// Number of the next tick in this incarnation, from 0.
    tick: u64,
    counts: Option<BTreeMap<RuleId, u64>>,
    /// The rules that are watched until they first fire. `fired` holds those that did in the last tick.
    watched: BTreeSet<RuleId>,
    fired: Vec<RuleId>,
    /// If enabled: the origins of the last tick's rows, and of the rows that it scheduled.
    origins: Option<[Origins; 2]>,
    /// The expressions that have overflowed ever since the node recovered.
    recovered: BTreeSet<LeafId>,
}

/// Rows, each with a rule that derived or deleted it. A `None` column stands for `_` in a deletion.
pub(crate) type Origins = BTreeSet<(RuleId, Vec<Option<Value>>)>;

/// A copy of a node's durable state machines.
#[derive(Clone, Default)]
pub struct Machines(BTreeMap<MachineId, MachineState>);

/// The part of an interpreter that does not change between ticks.
pub(crate) struct Program {
    pub protocol: Arc<Protocol>,
    pub role: RoleId,
    pub leaves: Arc<dyn Leaves>,
    pub env: Env,
    pub node: u32,
    pub ids: Ids,
    /// `<=` rules by stratum.
    pub strata: Vec<strata::Stratum>,
    /// See [`body::same_generators`].
    pub(crate) same_generator: BTreeMap<LeafId, LeafId>,
    /// The events whose derivations are counted: see [`derivations`].
    pub counted: BTreeSet<RelId>,
    /// A tick fails if a relation has more rows than this.
    pub bound: usize,
    /// Whether `forget` rules skip some events: see [`anabranch_core::node::Node::lazy`].
    pub(crate) lazy: bool,
    /// See [`Interp::generate_from`].
    pub(crate) generating: Option<BTreeSet<String>>,
    /// The expressions whose arithmetic errors stop the node. The language defines them by an analysis, which plans share.
    pub stopping: OnceLock<BTreeSet<LeafId>>,
    /// Those whose overflows stop it if they last to the end of a macro-step.
    pub lasting: BTreeSet<LeafId>,
}

impl Interp {
    /// Creates a node with empty state. `setup.params` must hold all parameters without a default, and `defaults` the
    /// others.
    ///
    /// # Panics
    /// If the role's rules are not stratified, which the checks of the language exclude.
    pub fn new(
        protocol: Arc<Protocol>,
        leaves: Arc<dyn Leaves>,
        setup: &Setup,
        defaults: &BTreeMap<String, Value>,
    ) -> Interp {
        let role = RoleId(u32::from(setup.position.role));
        let mut params = defaults.clone();
        params.extend(setup.params.clone());
        let env = Env { layout: setup.layout.clone(), position: setup.position, params };
        let strata = strata::strata(&protocol, role).unwrap_or_else(|e| panic!("{e}"));
        let node = setup.layout.index(setup.position).0;
        let same_generator = body::same_generators(&protocol);
        let counted = derivations::counted(&protocol, role);
        let program = Arc::new(Program {
            lasting: anabranch_lang::effects::lasting(&protocol, role),
            protocol,
            role,
            leaves,
            env,
            node,
            ids: setup.ids,
            strata,
            same_generator,
            counted,
            bound: usize::MAX,
            lazy: false,
            generating: None,
            stopping: OnceLock::new(),
        });
        let machines = program.fresh_machines();
        let mut interp = Interp {
            program,
            before: Arc::default(),
            last: Arc::default(),
            kept: Arc::default(),
            scheduled: Facts::new(),
            scheduled_derivations: Derivations::new(),
            machines,
            waits: Waits::default(),
            incarnation: setup.incarnation,
            replaced: setup.replaced,
            tick: 0,
            counts: None,
            watched: BTreeSet::new(),
            fired: Vec::new(),
            origins: None,
            recovered: BTreeSet::new(),
        };
        interp.begin(Facts::new());
        interp
    }

    /// Sets whether `forget` rules skip some of their events: see [`anabranch_core::node::Node::lazy`]. Call it before
    /// the first copy is made.
    pub(crate) fn lazy(&mut self, on: bool) {
        Arc::get_mut(&mut self.program).expect("no copy has been made").lazy = on;
    }

    /// Lets `unique()`, `random()` and `index()` depend only on the tick and on the variables of these names. Two versions of
    /// a rule then generate the same values, wherever the expression occurs. Call it before the first copy is made.
    pub(crate) fn generate_from(&mut self, variables: BTreeSet<String>) {
        Arc::get_mut(&mut self.program).expect("no copy has been made").generating = Some(variables);
    }

    /// A copy of the current durable state machines, for [`Interp::restart`].
    pub fn machines(&self) -> Machines {
        let durable = |id: &MachineId| self.program.protocol.machines[id.index()].durable;
        Machines(self.machines.iter().filter(|(id, _)| durable(id)).map(|(id, m)| (*id, m.clone())).collect())
    }

    /// Starts an incarnation from durable tables that were recovered elsewhere, and from the durable state machines as
    /// of the same tick. Other state machines start empty.
    pub fn restart(&mut self, incarnation: u64, durable: Facts, machines: Machines) {
        self.machines = self.program.fresh_machines();
        self.machines.extend(machines.0);
        (self.incarnation, self.replaced) = (incarnation, false);
        self.begin(durable);
    }

    /// Marks the node as a replacement that has lost its state. Call it before the incarnation's first tick.
    pub fn replaced(&mut self) {
        self.replaced = true;
    }

    /// Starts or stops counting the rows that each rule derives.
    pub fn count(&mut self, on: bool) {
        self.counts = on.then(BTreeMap::new);
    }

    /// The number of rows that each rule derived at the last tick's fixpoint. Empty unless counting is on.
    pub fn counts(&self) -> &BTreeMap<RuleId, u64> {
        static NONE: BTreeMap<RuleId, u64> = BTreeMap::new();
        self.counts.as_ref().unwrap_or(&NONE)
    }

    /// Starts recording which rule derives which row.
    pub(crate) fn note_origins(&mut self) {
        self.origins = Some(Default::default());
    }

    /// The origins of the last tick's rows: its own `<=` rules, and the `<+` and `<-` rules of the tick before.
    pub(crate) fn origins(&self) -> &Origins {
        static NONE: Origins = Origins::new();
        self.origins.as_ref().map_or(&NONE, |[now, _]| now)
    }

    /// Watches `rules` until each has fired: see [`Interp::fired`].
    pub fn watch(&mut self, rules: BTreeSet<RuleId>) {
        self.watched = rules;
    }

    /// The watched rules that fired for the first time in the last tick.
    pub fn fired(&self) -> &[RuleId] {
        &self.fired
    }

    /// Starts an incarnation from durable tables. Their rows and the initial values of variables count as carried over,
    /// so `new` sees none of them and `old` sees all.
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
        self.recovered = program.overflows(&self.before);
        self.last = self.before.clone();
        self.kept = self.before.clone();
        (self.scheduled, self.scheduled_derivations) = (Facts::new(), Derivations::new());
        self.waits = Waits::default();
        self.tick = 0;
    }
}

impl Engine for Interp {
    fn tick(&mut self, input: &Input) -> Result<Outcome, Broken> {
        let program = &self.program;
        let moment = body::Moment { args: input.args, incarnation: self.incarnation, tick: self.tick };

        // The tick's events: messages and requests, fired timers, events that the last tick scheduled, and `start`.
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

        // Compute *now*.
        let (before, last, kept) = (&self.before, &self.last, &self.kept);
        let errors = &body::Errors::default();
        let versions = body::Versions { before, last, kept, errors };
        let now = program.fixpoint(&events, &versions, &self.machines, moment)?;
        let world = body::World { now: &now, before, last, kept, derivations: &Derivations::new(), errors };
        let derivations = program.derivations(&self.scheduled_derivations, &world, moment);
        let world = body::World { derivations: &derivations, ..world };

        // Evaluate the `<+`, `<-` and `<~` rules in *now*. Their effects are applied below.
        let effects = program.effects(&world, moment, |_| true)?;
        let stopping = || {
            program
                .stopping
                .get_or_init(|| anabranch_lang::effects::stopping(&program.protocol, program.role))
        };
        if let Some((leaf, _)) = errors.take().into_iter().find(|(leaf, _)| stopping().contains(leaf)) {
            return Err(Failure { stops: true, leaf }.broken(&program.protocol));
        }

        // Deletions produce `kept`, and insertions then produce `after`. Views are evaluated again for both.
        let machines = program.advance_machines(&self.machines, &now);
        let less = program.without(program.tables_of(&now), &effects);
        let more = (!effects.inserted.is_empty()).then(|| program.with(less.clone(), &effects));
        let changed = !program.same_tables(more.as_ref().unwrap_or(&less), &now);
        // A state is a function of its tables and state machines, and most ticks change neither.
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

        let deferred = changed || effects.events.values().any(|rows| !rows.is_empty());
        if !deferred {
            let overflows = program.overflows(&after);
            if let Some(leaf) = overflows.difference(&self.recovered).next() {
                return Err(crate::engine::lasting_overflow(&program.protocol, *leaf));
            }
            self.recovered = overflows;
        }
        let waiting = self.waits.settle(program, &after, &input.fired, input.args);
        let facts = program.facts(&now);

        self.last = Arc::new(program.state_of(now));
        self.kept = kept;
        self.before = after;
        (self.scheduled, self.scheduled_derivations) = (effects.events, effects.derivations);
        self.machines = machines;
        self.tick += 1;
        Ok(Outcome { facts, sent: effects.sent, answered: effects.answered, deferred, waiting })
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
        // Copies share the program, so this works only before the first copy is made.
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

    /// The rows of the role's own named relations, which is what comparisons look at.
    fn facts(&self, rows: &Facts) -> Facts {
        let own = |id: &RelId| self.protocol.relation(*id).role == Some(self.role);
        tidy(rows.iter().filter(|(id, _)| own(id)).map(|(id, rows)| (*id, rows.clone())).collect())
    }

    /// Keeps only tables and variables.
    fn tables_of(&self, rows: &Facts) -> Facts {
        let table = |id: &RelId| self.protocol.relation(*id).is_table();
        rows.iter().filter(|(id, _)| table(id)).map(|(id, rows)| (*id, rows.clone())).collect()
    }

    /// Keeps only state relations.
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

    /// The initial value of a variable.
    fn first_value(&self, relation: &Relation, first: Option<&Expr>) -> Row {
        match first {
            None => crate::eval::closed::bottom(relation, &self.protocol),
            Some(first) => {
                let value = self.leaves.eval(first.leaf.0, &[], &self.env);
                let value = value.unwrap_or_else(|_| panic!("the first value of `{}`", relation.name));
                match value {
                    Value::Tuple(items) if relation.columns.len() > 1 => items.to_vec(),
                    value => vec![value],
                }
            }
        }
    }
}
