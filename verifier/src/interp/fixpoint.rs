//! Computes a tick's fixpoint (*now*), and the views over given tables.

use super::Program;
use super::body::{Moment, Versions, World, is_idle};
use super::derivations::Derivations;
use super::head::rows;
use super::strata::Stratum;
use super::table::Conflict;
use super::walk::atoms;
use crate::engine::{Facts, Row, endless};
use crate::machines::MachineState;
use anabranch_core::arith::Error;
use anabranch_core::node::{Broken, TickArgs};
use anabranch_core::value::Value;
use anabranch_lang::ir::*;
use std::collections::{BTreeMap, BTreeSet};

/// The rule that inserted each keyed row, for error messages. `None` for inputs.
type Origins = Vec<(RelId, Row, Option<Place>)>;

impl Program {
    /// Evaluates a stratum's `<=` rules until nothing changes: first all of them, then repeatedly those that read a
    /// relation that has grown. Relations that they read strictly are in lower strata, and so are final. `give` inserts
    /// a rule's rows, and returns whether any was new.
    fn until_nothing_changes<'p>(
        &'p self,
        stratum: &Stratum,
        mut give: impl FnMut(&'p Rule, RelId, &'p [Expr]) -> Result<bool, Broken>,
    ) -> Result<(), Broken> {
        let mut grown: Option<BTreeSet<RelId>> = None;
        loop {
            let mut changed = BTreeSet::new();
            for id in &stratum.rules {
                let rule = &self.protocol.rules[id.index()];
                let Head::Now { rel, args } = &rule.head else { continue };
                let reads = |grown: &BTreeSet<RelId>| {
                    atoms(&rule.body).into_iter().any(|(atom, _)| grown.contains(&atom.rel))
                };
                if grown.as_ref().is_none_or(reads) && give(rule, *rel, args)? {
                    changed.insert(*rel);
                }
            }
            if changed.is_empty() {
                return Ok(());
            }
            grown = Some(changed);
        }
    }

    /// The rows that a `<=` rule derives.
    fn derived(&self, rule: &Rule, args: &[Expr], world: &World<'_>, moment: Moment) -> Vec<Row> {
        if is_idle(rule, world.now) {
            return Vec::new();
        }
        let exprs: Vec<Option<&Expr>> = args.iter().map(Some).collect();
        rows(self.head_rows(rule, &exprs, world, moment)).map(|(row, _)| row).collect()
    }

    /// The fixpoint of *before*'s tables, the tick's events and the `<=` rules.
    pub fn fixpoint(
        &self,
        events: &Facts,
        versions: &Versions<'_>,
        machines: &BTreeMap<MachineId, MachineState>,
        moment: Moment,
    ) -> Result<Facts, Broken> {
        let mut now = self.instances();
        now.extend(self.tables_of(versions.before));
        let mut origins = Origins::new();
        for (rel, rows) in events {
            for row in rows {
                self.put(&mut now, *rel, row.clone(), None, &mut origins)?;
            }
        }
        let (Versions { before, last, kept, errors }, derivations) = (*versions, &Derivations::new());
        for stratum in &self.strata {
            self.give_outputs(&stratum.outputs, machines, &mut now)?;
            self.until_nothing_changes(stratum, |rule, rel, exprs| {
                let world = World { now: &now, before, last, kept, derivations, errors };
                let mut changed = false;
                for row in self.derived(rule, exprs, &world, moment) {
                    changed |= self.put(&mut now, rel, row, Some(rule.place), &mut origins)?;
                }
                Ok(changed)
            })?;
        }
        Ok(now)
    }

    /// Inserts a row, and returns whether that changed anything. Fails on a second value for a key.
    fn put(
        &self,
        now: &mut Facts,
        rel: RelId,
        row: Row,
        origin: Option<Place>,
        origins: &mut Origins,
    ) -> Result<bool, Broken> {
        let relation = self.protocol.relation(rel);
        let known = now.get(&rel).is_some_and(|rows| rows.contains(&row));
        let put = if known { Ok(false) } else { self.insert(now, rel, row.clone()) };
        match put {
            Ok(changed) => {
                if now[&rel].len() > self.bound {
                    return Err(endless(&relation.name, self.bound));
                }
                if changed && relation.key.is_some() {
                    origins.push((rel, row, origin));
                }
                Ok(changed)
            }
            Err(Conflict(other)) => {
                let by = |origin: Option<Place>| {
                    origin.map_or("what arrived or was scheduled".into(), |place| {
                        format!("the rule at {place:?}")
                    })
                };
                let first = origins.iter().find(|put| put.0 == rel && put.1 == other);
                let first = first.map_or("an earlier tick".into(), |put| by(put.2));
                let name = &relation.name;
                let message = format!(
                    "two values for a key of `{name}`: {other:?} by {first}, {row:?} by {}",
                    by(origin)
                );
                Err(Broken { message })
            }
        }
    }

    /// The expressions of rules without an event that overflow in a state, and may stop the node by that.
    pub fn overflows(&self, state: &Facts) -> BTreeSet<LeafId> {
        if self.lasting.is_empty() {
            return BTreeSet::new();
        }
        let (none, derivations, errors) = (&Facts::new(), &Derivations::new(), &Default::default());
        let world = World { now: state, before: none, last: none, kept: none, derivations, errors };
        let moment = Moment { args: TickArgs { now_ms: 0, seed: 0 }, incarnation: 0, tick: 0 };
        for (_, rule) in self.protocol.rules_of(self.role) {
            let is_event = |literal: &Literal| match literal {
                Literal::Atom(atom) => {
                    atom.version == Version::New || self.protocol.relation(atom.rel).is_event()
                }
                other => matches!(other, Literal::NewJoin(..)),
            };
            if let (Head::Now { args, .. }, false) = (&rule.head, rule.body.iter().any(is_event)) {
                self.derived(rule, args, &world, moment);
            }
            for literal in &rule.body {
                if let Literal::NewJoin(inner, _) = literal {
                    self.solve(inner, &world, moment);
                }
            }
        }
        for (_, relation) in self.relations() {
            if let RelationKind::Timer(timer) = &relation.kind {
                self.solve(&timer.rows, &world, moment);
            }
        }
        let overflows = errors.take().into_iter().filter(|(_, error)| *error == Error::Overflow);
        overflows.map(|(leaf, _)| leaf).filter(|leaf| self.lasting.contains(leaf)).collect()
    }

    /// Completes tables to a whole state, with the views over them, the state machines' `next`, and the instances. Keys
    /// of views are not enforced here, because they need not hold between two ticks.
    pub fn state(&self, tables: Facts, machines: &BTreeMap<MachineId, MachineState>) -> Facts {
        let mut state = self.instances();
        state.extend(tables);
        for (id, machine) in machines {
            let next = self.protocol.machines[id.index()].next;
            state.insert(next, [vec![Value::Int(i128::from(machine.next))]].into());
        }
        let (none, derivations) = (&Facts::new(), &Derivations::new());
        let moment = Moment { args: TickArgs { now_ms: 0, seed: 0 }, incarnation: 0, tick: 0 };
        for stratum in &self.strata {
            let evaluated = self.until_nothing_changes(stratum, |rule, rel, exprs| {
                if self.protocol.relation(rel).kind != RelationKind::View {
                    return Ok(false);
                }
                let world = World {
                    now: &state,
                    before: none,
                    last: none,
                    kept: none,
                    derivations,
                    errors: &Default::default(),
                };
                let mut changed = false;
                for row in self.derived(rule, exprs, &world, moment) {
                    changed |= state.entry(rel).or_default().insert(row);
                }
                Ok(changed)
            });
            evaluated.expect("evaluating views cannot fail");
        }
        state
    }
}
