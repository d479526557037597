//! The mechanism of partial partitioning: assigns rules to nodes, and connects them with the modules of
//! `sequencer.anabranch`.
//!
//! 1. Inputs of the sequencer that may affect partitions are queued until all partitions are frozen.
//! 2. The sequencer's rules run on all queued inputs in one tick, the *decision*.
//! 3. The resulting rows that partitions read are sent to them, with the step's number and a row count.
//! 4. Each partition applies the step once it has all rows, in a separate tick in which its own inputs are still
//!    queued.
//! 5. A partition thaws by a message to itself, so that the step's deferred facts do not share a tick with queued
//!    inputs.
//!
//! All partitions must acknowledge a step before the next one begins, so no message order is assumed. A partition is
//! frozen while the number of the last step that it was asked to freeze for is at least one plus the number of the last
//! step that it thawed after. The offset makes all partitions start frozen, until the sequencer has sent its stored
//! state.

use super::divide::{Division, Placement};
use super::totals::{self, Write};
use crate::analysis::rust::may_panic;
use crate::analysis::walk::{self, head_exprs_mut, rename_in, rename_in_expr};
use crate::routing::is_input;
use anabranch_lang::diag::Diagnostic;
use anabranch_lang::fresh;
use anabranch_lang::ir::{
    Aggregate, AggregateFn, Atom, Column, Combination, Delivery, Expr, Head, Hole, Literal, OnError, Pattern,
    Place, Protocol, RelId, Relation, RelationKind, Role, RoleId, Rule, Schedule, Tokens, Var, Version,
};
use anabranch_lang::use_module;
use quote::quote;
use std::collections::{BTreeMap, BTreeSet};

/// Why no protocol could be built.
#[derive(Debug, thiserror::Error)]
pub(super) enum BuildError {
    #[error("`{0}` is not available as a role name")]
    SequencerName(String),
    /// The generated text has errors. `uses` are its uses of modules.
    #[error("{}\n{}", lines(.errors), lines(.uses))]
    Invalid { errors: Vec<Diagnostic>, uses: Vec<String> },
}

fn lines(items: &[impl ToString]) -> String {
    Vec::from_iter(items.iter().map(ToString::to_string)).join("\n")
}

/// The rewritten protocol.
pub(super) fn build(
    p: &Protocol,
    role: RoleId,
    d: &Division,
    sequencer: &str,
) -> Result<Protocol, BuildError> {
    let mut b = Builder::new(p, role, d, sequencer)?;
    b.roles();
    b.copies();
    b.inputs();
    b.send_seen();
    b.rules();
    b.reset_once();
    b.sealing();
    b.steps();
    anabranch_lang::with_modules(&b.out, include_str!("sequencer.anabranch"), &b.uses)
        .map_err(|errors| BuildError::Invalid { errors, uses: b.uses })
}

/// The names that the modules share.
struct Names {
    role: String,
    sequencer: String,
    /// The name of the instance of the module `steps`.
    steps: String,
    requested: String,
    idle: String,
    decide: String,
    applied: String,
    thaw: String,
    frozen_at: String,
    thawed: String,
    complete: String,
    /// The column and variable for a step's number. It differs from the user's names.
    number: String,
    /// The column for a partition's number. It differs from the user's names.
    part_of: String,
    /// The prefix of the columns that are stored for a sealed response.
    kept: String,
}

struct Builder<'d> {
    p: &'d Protocol,
    out: Protocol,
    role: RoleId,
    new: RoleId,
    d: &'d Division,
    free: fresh::Names,
    names: Names,
    /// The events that the sequencer's rules read in place of queued inputs.
    decided: BTreeMap<RelId, RelId>,
    /// The copies that partitions read in place of the sequencer's relations.
    copy: BTreeMap<RelId, RelId>,
    /// The events that partitions read in place of their own inputs.
    released: BTreeMap<RelId, RelId>,
    /// The event of the decision.
    decide: RelId,
    /// The event that all partitions have applied the decision.
    complete: RelId,
    /// The event in which a partition applies the decision.
    applied: RelId,
    /// For each kind of row that a step sends to partitions: the relations that count the sent and the received rows.
    rows: Vec<[String; 2]>,
    /// The same for the partial results that partitions send back.
    parts: Vec<[String; 2]>,
    /// The text that follows each `use module`.
    uses: Vec<String>,
}

fn variable(name: &str) -> Expr {
    Expr::variable(name, Place::default())
}

fn bind(name: &str) -> Pattern {
    Pattern::Var(Var { name: name.to_owned(), place: Place::default() })
}

fn atom(rel: RelId, version: Version, args: Vec<Pattern>) -> Literal {
    Literal::Atom(Atom { rel, version, negated: false, args, at: None, place: Place::default() })
}

/// Columns as the argument of a module.
fn row(columns: &[Column]) -> String {
    let one = |c: &Column| format!("{}: {}", c.name, c.ty.stream());
    format!("({})", columns.iter().map(one).collect::<Vec<_>>().join(", "))
}

/// A column of numbers.
fn counting(name: &str, place: Place) -> Column {
    Column { name: name.into(), ty: Tokens::name("u64"), lattice: None, first: None, place }
}

impl<'d> Builder<'d> {
    fn new(
        p: &'d Protocol,
        role: RoleId,
        d: &'d Division,
        sequencer: &str,
    ) -> Result<Builder<'d>, BuildError> {
        let mut free = fresh::Names::of(p);
        if !free.is_free(sequencer) {
            return Err(BuildError::SequencerName(sequencer.into()));
        }
        let steps = free.stem(sequencer);
        free.take(sequencer);
        let mut name = |requested: &str| free.stem(requested);
        let names = Names {
            role: p.role(role).name.clone(),
            sequencer: sequencer.to_owned(),
            requested: name("call_step"),
            idle: name("no_step"),
            decide: name("decide"),
            applied: name("applied_step"),
            thaw: name(&format!("{steps}_thaw")),
            steps,
            frozen_at: name("frozen_at"),
            thawed: name("thawed_to"),
            complete: name("complete"),
            number: name("step_number"),
            part_of: name("part_of"),
            kept: name("kept"),
        };
        Ok(Builder {
            p,
            out: p.clone(),
            role,
            new: RoleId(p.roles.len() as u32),
            d,
            free,
            names,
            decided: BTreeMap::new(),
            copy: BTreeMap::new(),
            released: BTreeMap::new(),
            decide: RelId(0),
            complete: RelId(0),
            applied: RelId(0),
            rows: Vec::new(),
            parts: Vec::new(),
            uses: Vec::new(),
        })
    }

    fn relation(&mut self, like: &Relation, name: String, role: RoleId, kind: RelationKind) -> RelId {
        let columns = like.columns.clone();
        self.out.relations.push(Relation {
            name,
            docs: Vec::new(),
            role: Some(role),
            kind,
            columns,
            key: None,
            durable: false,
            ghost: false,
            routing: None,
            equations: Vec::new(),
            delivery: Delivery::default(),
            replicated: false,
            call: None,
            declared_by: None,
            place: like.place,
        });
        RelId(self.out.relations.len() as u32 - 1)
    }

    /// Adds the sequencer as a part of the role, and partitions the role. Both share fate.
    fn roles(&mut self) {
        let old = self.p.role(self.role).clone();
        let of = |name: &str, ty: &str| Column {
            name: name.into(),
            ty: Tokens::name(ty),
            lattice: None,
            first: None,
            place: old.place,
        };
        let mut like = self.p.relation(old.relation).clone();
        like.columns = vec![of("instance", &self.names.sequencer)];
        let name = self.names.sequencer.clone();
        let instances = self.relation(&like, name.clone(), self.new, RelationKind::Instances(self.new));
        self.out.relations[instances.index()].role = None;
        like.columns = vec![of("n", "u64")];
        let start = self.relation(&like, "start".into(), self.new, RelationKind::Start);
        let docs = vec![format!(
            "Holds what all partitions of `{}` share, and takes what changes it in order.",
            old.name
        )];
        let mut part = Role::whole(name, docs, instances, start, old.place);
        part.part_of = Some(self.p.family(self.role));
        part.shares_fate = true;
        let moves = |rel: &RelId| self.d.at_sequencer.contains(rel);
        part.replaced = old.replaced.filter(moves);
        self.out.roles.push(part);
        let old = &mut self.out.roles[self.role.index()];
        old.partitioned = true;
        old.shares_fate = true;
        old.replaced = old.replaced.filter(|rel| !moves(rel));
        for rel in &self.d.at_sequencer {
            self.out.relations[rel.index()].role = Some(self.new);
        }
        for (rel, routing) in &self.d.routings.0 {
            let relation = &mut self.out.relations[rel.index()];
            if crate::routing::is_written(relation) {
                relation.routing =
                    Some(crate::routing::typed(self.d.typed_routings.0.get(rel).unwrap_or(routing)));
            }
        }
        self.decide = self.number(self.names.decide.clone(), self.new);
        self.complete = self.number(self.names.complete.clone(), self.new);
        self.applied = self.number(self.names.applied.clone(), self.role);
    }

    /// Instantiates the module `steps`, once all rows that travel in a step are known.
    fn steps(&mut self) {
        let Names {
            role,
            sequencer,
            steps,
            requested,
            idle,
            decide,
            applied,
            complete,
            thaw,
            frozen_at,
            thawed,
            ..
        } = &self.names;
        let [n, i] = ["n", "i"].map(|name| self.free.clone().variable(name));
        let total = |kinds: &[[String; 2]], end: usize, key: &str| {
            let each = kinds.iter().map(|counts| format!("{}[{key}].unwrap_or(0)", counts[end]));
            each.reduce(|all, one| format!("{all} + {one}")).unwrap_or_else(|| "0".into())
        };
        let (rows, parts) = (&self.rows, &self.parts);
        let [rows, rows_here, parts, parts_here] = [
            total(rows, 0, &n),
            total(rows, 1, &n),
            total(parts, 0, &n),
            total(parts, 1, &format!("{n}, {i}")),
        ];
        let module_use = use_module!("steps", steps;
            chief = sequencer, shard = role, requested, idle, decide, applied, complete, thaw, frozen_at,
            thawed_to = thawed, n = format!("({n})"), i = format!("({i})"), rows, rows_here, parts, parts_here);
        self.uses.insert(0, module_use);
    }

    /// Adds an event that rules read in place of a relation. It has that relation's key if rules look it up.
    fn stand_in(&mut self, like: &Relation, name: String, role: RoleId) -> RelId {
        let mut read = self.p.rules.iter().flat_map(walk::mentions);
        let looked_up =
            read.any(|m| m.form == walk::Form::Lookup && self.p.relation(m.rel).name == like.name);
        let event = self.relation(like, name, role, RelationKind::Event);
        self.out.relations[event.index()].key = like.key.filter(|_| looked_up);
        event
    }

    /// A relation with the columns that rules name: without the durations of a timer.
    fn as_read(&self, rel: RelId) -> Relation {
        let mut relation = self.p.relation(rel).clone();
        relation.columns.truncate(relation.named());
        relation
    }

    /// Adds the partitions' copies of the sequencer's tables and events.
    fn copies(&mut self) {
        for rel in &self.d.copied_state {
            let original = self.p.relation(*rel).clone();
            let mut copy = original.clone();
            copy.durable = false;
            copy.columns.iter_mut().for_each(|column| column.first = None);
            copy.declared_by = None;
            self.out.relations.push(copy);
            let copy = RelId(self.out.relations.len() as u32 - 1);
            self.copy.insert(*rel, copy);
            match is_switched(self.p, *rel) {
                true => self.switch(*rel, copy),
                false => self.bring("copied", *rel, copy),
            }
        }
        for rel in &self.d.forwarded_events {
            let original = self.as_read(*rel);
            let name = self.free.declare(&format!("{}_seen", original.name));
            let event = self.stand_in(&original, name, self.role);
            self.copy.insert(*rel, event);
        }
    }

    /// Copies a table that is written by `<+`. A decision sends the rows that it writes, and partitions write them by
    /// `<+` too.
    fn switch(&mut self, table: RelId, copy: RelId) {
        let mut like = self.p.relation(table).clone();
        like.columns.iter_mut().for_each(|column| (column.lattice, column.first) = (None, None));
        let names = self.free.columns(&like.columns);
        let args = || names.iter().map(|name| variable(name)).collect::<Vec<_>>();
        let read = |rel| atom(rel, Version::Now, names.iter().map(|name| bind(name)).collect());
        let event = |b: &mut Self, suffix: &str, role| {
            let name = b.free.declare(&format!("{}_{suffix}", like.name));
            b.relation(&like, name, role, RelationKind::Event)
        };
        let (sequencer, partitions) = (self.new, self.role);
        let (changed, brought) = (event(self, "changed", sequencer), event(self, "brought", partitions));
        for id in walk::writers(self.p, table) {
            // An event for each rule, since each may aggregate by itself.
            let written = event(self, "written", sequencer);
            let (Head::Now { args: given, .. } | Head::Next { args: given, .. }) =
                &self.p.rules[id.index()].head
            else {
                continue;
            };
            self.out.rules[id.index()].head = Head::Now { rel: written, args: given.clone() };
            self.push(sequencer, Head::Next { rel: table, args: args() }, vec![read(written)]);
            self.push(sequencer, Head::Now { rel: changed, args: args() }, vec![read(written)]);
        }
        let start = atom(self.out.role(sequencer).start, Version::Now, vec![Pattern::Wild(like.place)]);
        self.push(sequencer, Head::Now { rel: changed, args: args() }, vec![start, read(table)]);
        self.push(partitions, Head::Next { rel: copy, args: args() }, vec![read(brought)]);
        self.bring("switched", changed, brought);
    }

    /// Sends a decision's events along with it. Call this after `inputs`, which creates the stand-ins for queued
    /// inputs.
    fn send_seen(&mut self) {
        for rel in &self.d.forwarded_events {
            self.bring("seen", self.decided.get(rel).copied().unwrap_or(*rel), self.copy[rel]);
        }
    }

    /// Sends one kind of row with each step. The module `which` selects the rows.
    fn bring(&mut self, which: &str, from: RelId, into: RelId) {
        let row = row(&self.out.relation(from).columns);
        let [from, into] = [from, into].map(|rel| &self.out.relation(rel).name);
        let called = self.free.stem(&format!("{into}_step"));
        let [out, sent, here] =
            ["out", "sent", "here"].map(|name| self.free.fresh(&format!("{into}_{name}")));
        let Names { role, sequencer, decide, applied, .. } = &self.names;
        self.uses.push(use_module!(which, out; chief = sequencer, from, row, out, decide));
        self.uses.push(use_module!("bring", called;
            chief = sequencer, shard = role, row, out, into, sent, here, applied));
        self.rows.push([sent, here]);
    }

    fn push(&mut self, role: RoleId, head: Head, body: Vec<Literal>) {
        let place = self.p.role(self.role).place;
        self.out.rules.push(Rule { role, head, body, on: None, docs: Vec::new(), place });
    }

    /// Queues inputs: the sequencer's until a step, and a partition's while it is frozen.
    fn inputs(&mut self) {
        for rel in self.d.queued_inputs.clone() {
            let original = self.as_read(rel);
            let name = &original.name;
            let now = self.free.stem(&format!("{name}_now"));
            let event = self.stand_in(&original, now.clone(), self.new);
            self.decided.insert(rel, event);
            let (row, Names { sequencer, requested, idle, decide, .. }) =
                (row(&original.columns), &self.names);
            self.uses.push(use_module!("stepped", now;
                chief = sequencer, input = name, row, now, requested, idle, decide));
            if matches!(&original.kind, RelationKind::Timer(timer) if matches!(timer.schedule, Schedule::Every { .. }))
            {
                self.pause(rel, &now);
            }
        }
        let own: Vec<RelId> = (0..self.p.relations.len() as u32).map(RelId).collect();
        for rel in own {
            let original = self.as_read(rel);
            let read =
                self.p.rules.iter().any(|r| crate::analysis::walk::mentions(r).iter().any(|m| m.rel == rel));
            let timer = matches!(original.kind, RelationKind::Timer(_));
            if original.role != Some(self.role)
                || !(is_input(&original) || timer)
                || self.d.at_sequencer.contains(&rel)
                || !read
            {
                continue;
            }
            let name = &original.name;
            let now = self.free.stem(&format!("{name}_now"));
            let event = self.stand_in(&original, now.clone(), self.role);
            self.released.insert(rel, event);
            let (row, Names { role, frozen_at, thawed, thaw, .. }) = (row(&original.columns), &self.names);
            self.uses.push(use_module!("gate", format!("{now}_gate");
                shard = role, input = name, row, now, frozen_at, thawed_to = thawed));
            if !timer {
                self.uses.push(use_module!("keep", now;
                    shard = role, input = name, row, now, frozen_at, thawed_to = thawed, thaw));
            }
        }
    }

    /// Stops a periodic timer from its firing to the end of its step.
    fn pause(&mut self, timer: RelId, now: &str) {
        let mut like = self.p.relation(timer).clone();
        like.columns = vec![Column { ty: Tokens::name("bool"), ..counting("yes", like.place) }];
        let (name, paused) = (&like.name, self.free.stem(&format!("{}_paused", like.name)));
        let table = self.relation(&like, paused.clone(), self.new, RelationKind::Table);
        let running = self.free.fresh(&format!("{name}_runs"));
        let view = self.relation(&like, running.clone(), self.new, RelationKind::View);
        if let RelationKind::Timer(timer) = &mut self.out.relations[timer.index()].kind {
            timer.rows = vec![atom(view, Version::Now, vec![Pattern::Wild(like.place)])];
        }
        let (Names { sequencer, complete, .. }, paused) = (&self.names, &self.out.relation(table).name);
        self.uses.push(use_module!("pause", paused;
            chief = sequencer, fired = name, now, paused, runs = running, complete));
    }

    /// The value that a variable is reset to goes to one partition, if the variable is added to.
    fn reset_once(&mut self) {
        for total in self.d.totals.partial.iter().filter(|total| totals::is_sum(self.p, **total)) {
            for id in walk::writers(self.p, *total) {
                if Write::of(self.p, &self.p.rules[id.index()]) == Some(Write::Resets) {
                    head_exprs_mut(&mut self.out.rules[id.index()].head)
                        .into_iter()
                        .for_each(|e| *e = totals::reset(self.p.relation(*total), e));
                }
            }
        }
    }

    /// Moves each rule to its node, and makes it read that node's relations.
    fn rules(&mut self) {
        let number = &self.names.number;
        let name = Tokens::name(number).stream().clone();
        let positive = Expr { tokens: Tokens::new(quote!(#name > 0)), var: None, ..variable(number) };
        let stepping = [atom(self.applied, Version::Now, vec![bind(number)]), Literal::If(positive)];
        for (id, kind) in self.d.placements.clone() {
            let rule = &mut self.out.rules[id.index()];
            let edge = rule.body.iter().position(|l| fires(l, &self.d.copied_state));
            let map = match kind {
                Placement::Sequencer | Placement::Sealed => &self.decided,
                Placement::Partition | Placement::InStep | Placement::PartialResult => &self.copy,
            };
            if matches!(kind, Placement::Sequencer | Placement::Sealed) {
                rule.role = self.new;
            }
            let released = &self.released;
            rename(rule, &mut |rel| {
                if let Some(to) = map.get(rel).or_else(|| released.get(rel)) {
                    *rel = *to;
                }
            });
            for literal in &mut rule.body {
                if let Literal::Atom(atom) = literal {
                    atom.args.truncate(self.out.relations[atom.rel.index()].columns.len());
                }
            }
            // An edge of a copy counts only if a step caused it, and not the initial copying.
            if let (Some(at), Placement::InStep | Placement::PartialResult) = (edge, kind) {
                // A rule that read more than its prefix would no longer do all or nothing with the others.
                let prefix = rule.on.map_or(0, |(_, n)| n);
                let within = if at < prefix { 0..prefix } else { prefix..rule.body.len() };
                let stops = |e: &Expr| may_panic(e) || e.on_error == Some(OnError::Stop);
                let is_guarded = |i: &usize| walk::body_exprs(&rule.body[*i..=*i]).into_iter().any(stops);
                let place = within.clone().find(is_guarded).unwrap_or(within.end);
                rule.body.splice(place..place, stepping.clone());
                rule.on.iter_mut().filter(|_| at < prefix).for_each(|(_, n)| *n += stepping.len());
            }
            if kind == Placement::Sealed {
                rule.on = None;
            }
        }
        // A block whose rules run on different nodes is dissolved.
        let mut sides: BTreeMap<_, BTreeSet<bool>> = BTreeMap::new();
        for (i, rule) in self.out.rules.iter().enumerate() {
            if let Some((group, _)) = rule.on {
                let kind = self.d.placements.get(&anabranch_lang::ir::RuleId(i as u32));
                let there = matches!(kind, Some(Placement::Sequencer | Placement::Sealed));
                sides.entry(group).or_default().insert(there);
            }
        }
        for rule in &mut self.out.rules {
            if rule.on.is_some_and(|(group, _)| sides.get(&group).is_some_and(|s| s.len() > 1)) {
                rule.on = None;
            }
        }
    }

    /// Adds an event that holds a step's number, for the rules that are built in the IR.
    fn number(&mut self, name: String, role: RoleId) -> RelId {
        let mut like = self.p.relation(self.p.role(self.role).start).clone();
        like.columns[0].name = "number".into();
        self.relation(&like, name, role, RelationKind::Event)
    }

    /// Gathers the partial results of aggregates, and combines them for the sealed rules.
    fn sealing(&mut self) {
        let mut totals: BTreeMap<RelId, RelId> = BTreeMap::new();
        for rel in &self.d.totals.combined {
            // It is derived once for each step.
            let relation = &mut self.out.relations[rel.index()];
            relation.columns.insert(0, counting(&self.names.number, relation.place));
            (relation.role, relation.declared_by) = (Some(self.new), None);
            relation.key = relation.key.map(|key| key + 1);
            // The row of an event would count once for each of its derivations.
            if relation.kind == RelationKind::View {
                relation.kind = RelationKind::Table;
                self.clear_after_step(*rel);
            }
            totals.insert(*rel, *rel);
        }
        for rel in &self.d.aggregates - &self.d.totals.combined {
            let mut like = self.p.relation(rel).clone();
            like.columns.iter_mut().for_each(|column| (column.lattice, column.first) = (None, None));
            let (name, row, place) = (like.name.clone(), row(&like.columns), like.place);
            let called = self.free.stem(&format!("{name}_part"));
            let [kept, total, sent, here] =
                ["parts", "total", "sent", "here"].map(|what| self.free.fresh(&format!("{name}_{what}")));
            let Names { role, sequencer, applied, complete, .. } = &self.names;
            let mut share = name.clone();
            if let Some(initial) =
                totals::initial(self.p.relation(rel)).filter(|_| totals::is_sum(self.p, rel))
            {
                share = self.free.stem(&format!("{name}_share"));
                self.uses.push(use_module!("added", share;
                    shard = role, total = name, Sum = like.columns[0].ty.stream(),
                    initial = format!("({})", initial.tokens.stream()), share));
            }
            self.uses.push(use_module!("gather", called;
                chief = sequencer, shard = role, share, row, kept, sent, here, applied, complete));
            self.parts.push([sent, here]);

            let mut vars = self.free.columns(&like.columns);
            vars.insert(0, self.names.number.clone());
            like.columns.insert(0, counting(&self.names.number, place));
            let total = self.relation(&like, total, self.new, RelationKind::View);
            self.out.relations[total.index()].key = like.key.map(|k| k + 1);
            like.columns.insert(1, counting(&self.names.part_of, place));
            let kept = self.relation(&like, kept, self.new, RelationKind::Table);
            let mut patterns: Vec<Pattern> = vars.iter().map(|name| bind(name)).collect();
            patterns.insert(1, Pattern::Wild(place));
            let mut args: Vec<Expr> = vars.iter().map(|name| variable(name)).collect();
            for (at, combination) in self.merged(rel) {
                args[at + 1] = combined(&args[at + 1], combination, &like.columns[at + 2].ty);
            }
            self.push(self.new, Head::Now { rel: total, args }, vec![atom(kept, Version::Now, patterns)]);
            totals.insert(rel, total);
        }
        self.sealed_rules(&totals);
    }

    /// Deletes the rows that a table of the sequencer has for a step, when that step is complete.
    fn clear_after_step(&mut self, table: RelId) {
        let mut args = vec![None; self.out.relation(table).columns.len()];
        args[0] = Some(variable(&self.names.number));
        let body = vec![atom(self.complete, Version::Now, vec![bind(&self.names.number)])];
        self.push(self.new, Head::Delete { rel: table, args, forget: false }, body);
    }

    /// The aggregated columns of a relation, each with the function that combines its partial results.
    fn merged(&self, rel: RelId) -> Vec<(usize, Combination)> {
        if let Some(function) = totals::accumulated(self.p, rel) {
            return vec![(0, function)];
        }
        let function = |hole: &Hole| match hole {
            Hole::Aggregate(Aggregate { function: AggregateFn::Min, .. }) => Some(Combination::Min),
            Hole::Aggregate(Aggregate { function: AggregateFn::Max, .. }) => Some(Combination::Max),
            Hole::Aggregate(_) => Some(Combination::Sum),
            _ => None,
        };
        let rule = self.p.rules.iter().find(|rule| super::divide::local_head(rule) == Some(rel));
        let args = rule.into_iter().flat_map(|rule| anabranch_lang::ir::query::head_exprs(&rule.head));
        args.enumerate().filter_map(|(at, e)| Some((at, e.holes.iter().find_map(function)?))).collect()
    }

    /// Splits each sealed rule in two. The first half stores its bindings at the decision, and the second fires with
    /// the combined results.
    fn sealed_rules(&mut self, totals: &BTreeMap<RelId, RelId>) {
        let decide = self.decide;
        let complete = self.complete;
        let sealed: Vec<_> =
            self.d.placements.iter().filter(|(_, k)| **k == Placement::Sealed).map(|(id, _)| *id).collect();
        for (i, id) in sealed.into_iter().enumerate() {
            let rule = self.out.rules[id.index()].clone();
            let due = self.free.declare(&format!("due_{}", i + 1));
            let is_part = |l: &Literal| matches!(l, Literal::Atom(a) if totals.contains_key(&a.rel));
            // The stored bindings: one column for each argument of the atoms that are read at the decision.
            let mut columns = Vec::new();
            let mut values = Vec::new();
            let mut patterns = vec![bind(&self.names.number)];
            let mut first = vec![atom(decide, Version::Now, vec![bind(&self.names.number)])];
            let mut then = Vec::new();
            for literal in &rule.body {
                match literal {
                    Literal::Atom(a)
                        if !is_part(literal) && !a.negated && self.out.relation(a.rel).role.is_some() =>
                    {
                        let mut a = a.clone();
                        for (c, pattern) in a.args.iter_mut().enumerate() {
                            let of = self.out.relation(a.rel).columns[c].clone();
                            let name = format!("{}_{}", self.names.kept, columns.len());
                            columns.push(Column { name: name.clone(), ..of });
                            patterns.push(pattern.clone());
                            values.push(match pattern {
                                Pattern::Var(v) => variable(&v.name),
                                _ => {
                                    *pattern = bind(&name);
                                    variable(&name)
                                }
                            });
                        }
                        first.push(Literal::Atom(a));
                    }
                    Literal::Atom(a) if is_part(literal) => {
                        let mut a = a.clone();
                        a.args.insert(0, bind(&self.names.number));
                        a.rel = totals[&a.rel];
                        then.push(Literal::Atom(a));
                    }
                    Literal::Atom(a) if self.out.relation(a.rel).role.is_some() => {
                        first.push(literal.clone())
                    }
                    _ => then.push(literal.clone()),
                }
            }
            let mut like = self.p.relation(self.p.role(self.role).start).clone();
            like.columns = std::iter::once(counting(&self.names.number, like.place))
                .chain(columns.into_iter().map(|c| Column { lattice: None, first: None, ..c }))
                .collect();
            let table = self.relation(&like, due, self.new, RelationKind::Table);
            let args = std::iter::once(variable(&self.names.number)).chain(values).collect();
            self.push(self.new, Head::Now { rel: table, args }, first);
            self.clear_after_step(table);
            let mut rule = rule;
            rule.role = self.new;
            let mut body = vec![
                atom(complete, Version::Now, vec![bind(&self.names.number)]),
                atom(table, Version::Now, patterns),
            ];
            body.extend(then);
            rule.body = body;
            if let Head::Now { args, .. } = &mut rule.head {
                args.insert(0, variable(&self.names.number));
            }
            for e in head_exprs_mut(&mut rule.head) {
                lookups(e, totals, &self.names.number);
            }
            for literal in &mut rule.body {
                if let Literal::If(e) | Literal::Let(_, e) | Literal::For(_, e) = literal {
                    lookups(e, totals, &self.names.number);
                }
            }
            self.out.rules[id.index()] = rule;
        }
    }
}

/// The aggregate that combines the shares of a column.
fn combined(share: &Expr, combination: Combination, ty: &Tokens) -> Expr {
    let ty = ty.stream();
    let (name, hole) = (share.tokens.stream(), quote!(__hole0));
    let (function, share_tokens, tokens) = match combination {
        Combination::Max => (AggregateFn::Max, quote!(#name), hole),
        Combination::Min => (AggregateFn::Min, quote!(#name), hole),
        Combination::Sum => (AggregateFn::Sum, quote!(#name), hole),
        Combination::WrappingSum => (AggregateFn::Sum, quote!(#name as i128), quote!(#hole as #ty)),
        Combination::SaturatingSum => {
            (AggregateFn::Sum, quote!(#name as i128), quote!(#hole.min(#ty::MAX as i128) as #ty))
        }
    };
    let args = vec![Expr { tokens: Tokens::new(share_tokens), var: None, ..share.clone() }];
    let holes = vec![Hole::Aggregate(Aggregate { function, args, over: Vec::new(), place: share.place })];
    Expr { tokens: Tokens::new(tokens), holes, ..Expr::me(share.place) }
}

/// Makes look-ups in aggregates read the combined result of the step in the variable `number`.
fn lookups(e: &mut Expr, totals: &BTreeMap<RelId, RelId>, number: &str) {
    for hole in &mut e.holes {
        if let Hole::Lookup { rel, args, .. } = hole {
            if let Some(total) = totals.get(rel) {
                *rel = *total;
                args.insert(0, variable(number));
            }
            args.iter_mut().for_each(|a| lookups(a, totals, number));
        } else if let Hole::Aggregate(aggregate) = hole {
            aggregate.args.iter_mut().for_each(|a| lookups(a, totals, number));
        }
    }
}

/// Whether a table is written by `<+`. So is the copy of a plain variable, even if only an earlier version has set it.
pub(super) fn is_switched(p: &Protocol, table: RelId) -> bool {
    let relation = p.relation(table);
    matches!(relation.kind, RelationKind::Var(_))
        && relation.columns.iter().all(|column| column.lattice.is_none())
        || walk::writers(p, table).iter().any(|id| matches!(p.rules[id.index()].head, Head::Next { .. }))
}

/// Whether an edge of a copy is read.
pub(super) fn fires(literal: &Literal, copied: &BTreeSet<RelId>) -> bool {
    match literal {
        Literal::Atom(a) => a.version == Version::New && copied.contains(&a.rel),
        Literal::NewJoin(inner, _) => {
            inner.iter().any(|l| matches!(l, Literal::Atom(a) if copied.contains(&a.rel)) || fires(l, copied))
        }
        _ => false,
    }
}

fn rename(rule: &mut Rule, see: &mut dyn FnMut(&mut RelId)) {
    rename_in(&mut rule.body, see);
    for e in head_exprs_mut(&mut rule.head) {
        rename_in_expr(e, see);
    }
}
