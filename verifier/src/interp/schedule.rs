//! Evaluates the rules that take effect after the tick: `<+`, `<-` and `<~`.

use super::Program;
use super::body::{Moment, World, is_idle, rows_of};
use super::derivations::{Derivations, add};
use super::head::rows;
use super::table::{Conflict, is_lattice, same_key};
use crate::engine::{Answer, Answered, Facts, Row, Sent};
use crate::eval::symbol;
use anabranch_core::code::may_forget;
use anabranch_core::data::StableHasher;
use anabranch_core::node::Broken;
use anabranch_core::value::Value;
use anabranch_lang::ir::*;
use std::collections::{BTreeMap, BTreeSet};

/// The insertions, deletions, messages and responses that a tick's rules request.
#[derive(Default, Debug)]
pub(crate) struct Effects {
    /// Rows of *now* that `<-` rules match.
    deleted: Facts,
    /// `<+` rows of tables.
    pub(crate) inserted: Facts,
    /// `<+` rows of events: events of the next tick.
    pub events: Facts,
    /// The derivation counts of `events`, where needed.
    pub(crate) derivations: Derivations,
    /// The messages, each with its number of derivations.
    pub sent: BTreeMap<Sent, u32>,
    pub answered: BTreeSet<Answered>,
}

impl Program {
    /// Evaluates in *now* the rules that `which` selects, except for `<=` rules.
    pub(crate) fn effects(
        &self,
        world: &World<'_>,
        moment: Moment,
        which: impl Fn(&Rule) -> bool,
    ) -> Result<Effects, Broken> {
        let mut effects = Effects::default();
        for (_, rule) in
            self.protocol.rules_of(self.role).filter(|(_, rule)| which(rule) && !is_idle(rule, world.now))
        {
            let derivations = |args: &[Expr], more: &[&Expr]| {
                let exprs: Vec<Option<&Expr>> = args.iter().chain(more.iter().copied()).map(Some).collect();
                rows(self.head_rows(rule, &exprs, world, moment))
            };
            let plain = |args: &[Expr], more: &[&Expr]| derivations(args, more).map(|(row, _)| row);
            match &rule.head {
                Head::Now { .. } | Head::Nothing => {}
                Head::Next { rel, args } => {
                    let table = self.protocol.relation(*rel).is_table();
                    let into = if table { &mut effects.inserted } else { &mut effects.events };
                    for (row, n) in derivations(args, &[]) {
                        if self.counted.contains(rel) {
                            add(
                                effects.derivations.entry(*rel).or_default().entry(row.clone()).or_default(),
                                n,
                            );
                        }
                        self.insert(into, *rel, row.clone()).map_err(|Conflict(other)| {
                            let name = &self.protocol.relation(*rel).name;
                            let place = rule.place;
                            let message = format!(
                                "two `<+` rows for a key of `{name}`: {other:?}, and {row:?} by {place:?}"
                            );
                            Broken { message }
                        })?;
                    }
                }
                Head::Delete { rel, args, forget } => {
                    let patterns: Vec<Option<&Expr>> = args.iter().map(Option::as_ref).collect();
                    for pattern in self.head_rows(rule, &patterns, world, moment).into_keys() {
                        let seen =
                            |h: &mut StableHasher| pattern.iter().flatten().for_each(|v| v.stable_hash(h));
                        if *forget && self.lazy && !may_forget(moment.args.seed, rel.0, seen) {
                            continue;
                        }
                        let matches = |row: &&Row| {
                            row.iter().zip(&pattern).all(|(v, p)| p.as_ref().is_none_or(|p| p == v))
                        };
                        let hit = rows_of(world.now, *rel).iter().filter(matches).cloned();
                        effects.deleted.entry(*rel).or_default().extend(hit);
                    }
                }
                Head::Send { rel, args, to } => {
                    let once = self.protocol.relation(*rel).delivery.is_once();
                    for (mut row, n) in derivations(args, &[to]) {
                        let to = instance(row.pop());
                        let known = effects.sent.entry(Sent { rel: *rel, to, row }).or_default();
                        if once { *known = 1 } else { add(known, n) }
                    }
                }
                Head::Reply { rel, req, args } => {
                    for mut row in plain(args, &[req]) {
                        let req = request(row.pop());
                        effects.answered.insert(Answered { rel: *rel, req, answer: Answer::Reply(row) });
                    }
                }
                Head::Refuse { rel, req, error } => {
                    for mut row in plain(&[], &[error, req]) {
                        let req = request(row.pop());
                        let error = row.pop().expect("two expressions");
                        effects.answered.insert(Answered { rel: *rel, req, answer: Answer::Refuse(error) });
                    }
                }
                Head::Redirect { rel, req, to } => {
                    for mut row in plain(&[], &[to, req]) {
                        let req = request(row.pop());
                        let to = instance(row.pop());
                        effects.answered.insert(Answered { rel: *rel, req, answer: Answer::Redirect(to) });
                    }
                }
            }
        }
        Ok(effects)
    }

    /// The number of rows that each rule selected by `which` derives.
    pub(crate) fn row_counts(
        &self,
        world: &World<'_>,
        moment: Moment,
        which: impl Fn(RuleId) -> bool,
    ) -> BTreeMap<RuleId, u64> {
        let rules = self.protocol.rules_of(self.role).filter(|(id, _)| which(*id));
        let counts = rules.map(|(id, rule)| {
            let exprs: Vec<Option<&Expr>> = match &rule.head {
                Head::Now { args, .. } | Head::Next { args, .. } => args.iter().map(Some).collect(),
                Head::Delete { args, .. } => args.iter().map(Option::as_ref).collect(),
                Head::Send { args, to, .. } => args.iter().chain([to]).map(Some).collect(),
                Head::Reply { req, args, .. } => args.iter().chain([req]).map(Some).collect(),
                Head::Refuse { req, error: other, .. } | Head::Redirect { req, to: other, .. } => {
                    vec![Some(req), Some(other)]
                }
                Head::Nothing => vec![],
            };
            (id, self.head_rows(rule, &exprs, world, moment).len() as u64)
        });
        counts.collect()
    }

    /// Removes deleted and replaced rows from the tables.
    ///
    /// A row that is both matched by a `<-` and scheduled by a `<+` is left unchanged, so it is not new in the next
    /// tick and causes no deferred tick. A `<+` row of a keyed table replaces the row with its key. In a lattice the
    /// rows are merged instead, so nothing is removed.
    pub fn without(&self, mut tables: Facts, effects: &Effects) -> Facts {
        for (rel, rows) in &mut tables {
            let relation = self.protocol.relation(*rel);
            let (deleted, inserted) = (rows_of(&effects.deleted, *rel), rows_of(&effects.inserted, *rel));
            let keyed = relation.key.is_some() && !is_lattice(relation);
            rows.retain(|row| {
                let replaced = keyed && inserted.iter().any(|new| same_key(relation, new, row));
                inserted.contains(row) || !(deleted.contains(row) || replaced)
            });
        }
        tables
    }

    /// Inserts the scheduled rows into the tables.
    pub fn with(&self, mut tables: Facts, effects: &Effects) -> Facts {
        for (rel, rows) in &effects.inserted {
            for row in rows {
                self.insert(&mut tables, *rel, row.clone())
                    .expect("replaced rows are out, and `<+` rows agree");
            }
        }
        tables
    }
}

fn instance(value: Option<Value>) -> u32 {
    symbol::instance(&value.expect("an address"))
}

fn request(value: Option<Value>) -> anabranch_core::id::Req {
    symbol::request(&value.expect("a request's identity"))
}
