//! Checks that each rule of a partitioned or sharded role finds its rows on the node that evaluates it.
//!
//! The check reads only the protocol, and shares no analysis with the rewriter, whose results it judges. It holds for all
//! contents of the tables, because it assumes of stored rows only what their declaration says: a routing, and the equations
//! after `where`. Every writer must keep both, and a node tests both on the rows that it recovers.
//!
//! 1. Each relation starts with what is [declared](rows::Rows::declared).
//! 2. For each [clause], [`meet`] finds the partition in which its rows meet.
//! 3. A derived relation keeps the facts that all its writers prove. Steps 2 and 3 repeat until nothing changes, which is an
//!    induction over the derivations of a row.
//! 4. A clause that lacks rows is an error, and so is one that derives a row away from its declared place.
//!
//! A clause may lack rows only if it derives a *share* that is *gathered*: sent in a message with the number of its partition.
//! The check does not show that the receiver combines the shares correctly, or that copies change at the same time.
//!
//! An exempt rule is trusted to derive its rows in the partitions where other rules read them.
//!
//! It assumes that equal expressions have equal values: functions are pure and do not panic, and no literal changes its value with its type.
//! Ghosts are not checked, since no deployed node has them.

mod clause;
mod meeting;
mod report;
mod rows;
mod rust;
mod terms;

use crate::diag::Diagnostic;
use crate::effects::{lasting, left_of, stopping};
use crate::expr::may_fail;
use crate::ir::query::exprs;
use crate::ir::{Head, Literal, Pattern, Protocol, RelId, RelationKind, Routing, Rule, is_exempt};
use clause::{Access, Clause};
use meeting::{Lack, Meeting, meet};
use rows::{Rows, Spread, is_partition, stays_in_partition};
use rust::Rust;
use std::collections::BTreeSet;

/// The errors in the placement of a protocol's rows. The protocol must have passed all other checks.
pub fn check(p: &Protocol) -> Vec<Diagnostic> {
    if p.roles.iter().all(|role| !role.partitioned) && p.relations.iter().all(|r| r.equations.is_empty()) {
        return Vec::new();
    }
    let (rust, mut errors) = (Rust::of(p), report::declarations(p));
    if errors.is_empty() {
        let rows = (0..p.relations.len() as u32).map(|rel| Rows::declared(&rust, RelId(rel))).collect();
        let mut check = Check { p, writers: writers(&rust), rows };
        check.infer();
        errors = check.errors();
        if errors.is_empty() {
            errors = check.stray_stops(&rust);
        }
    }
    errors.sort_by_key(|error| error.primary.0.start());
    errors.dedup_by(|a, b| a.primary.0.start() == b.primary.0.start() && a.message == b.message);
    errors
}

struct Writer<'a> {
    clause: Clause<'a>,
    rule: Option<&'a Rule>,
    /// `#[allow(placement)]`.
    is_exempt: bool,
}

impl Writer<'_> {
    /// The relation that it derives, sends or deletes from.
    fn target(&self) -> Option<RelId> {
        let deleted = self.clause.reads.iter().find(|read| read.access == Access::Delete);
        self.clause.head.as_ref().map(|(rel, _)| *rel).or(deleted.map(|read| read.rel))
    }

    fn forgets(&self) -> bool {
        matches!(self.rule, Some(Rule { head: Head::Delete { forget: true, .. }, .. }))
    }

    fn gathers(&self) -> bool {
        matches!(self.rule, Some(Rule { head: Head::Send { args, .. }, .. }) if args.iter().any(is_partition))
    }
}

fn writers<'a>(rust: &'a Rust<'a>) -> Vec<Writer<'a>> {
    let (p, mut all) = (rust.p, Vec::new());
    for (id, rule) in p.rules.iter().enumerate() {
        let Some(head) = rule.head.relation().map(|rel| p.relation(rel)).filter(|head| !head.ghost) else {
            continue;
        };
        let declares = head.declared_by.is_some_and(|by| by.index() == id);
        let clause = Clause::new(rust, rule.role, &rule.body, rule.place).with_head(&rule.head);
        let is_exempt = is_exempt(&rule.docs) || declares && is_exempt(&head.docs);
        all.push(Writer { clause, rule: Some(rule), is_exempt });
    }
    for (rel, relation) in (0..).map(RelId).zip(&p.relations) {
        let new = |role, body| Clause::new(rust, role, body, relation.place);
        let clause = match (relation.role, &relation.kind, p.cause(rel)) {
            (Some(role), RelationKind::Timer(timer), _) => new(role, &timer.rows).with_timer(rel),
            (Some(role), _, Some(cause)) => new(role, &[]).with_outcome(cause, rel),
            _ => continue,
        };
        all.push(Writer { clause, rule: None, is_exempt: is_exempt(&relation.docs) });
    }
    all
}

struct Check<'a> {
    p: &'a Protocol,
    writers: Vec<Writer<'a>>,
    /// By relation.
    rows: Vec<Rows>,
}

impl Check<'_> {
    /// Weakens what is known about each relation until all writers keep it.
    fn infer(&mut self) {
        let mut open = BTreeSet::from_iter(0..self.writers.len());
        // An exempt writer comes last, so that a relation has no spread only if it has no other writers.
        while let Some(at) = open.iter().copied().min_by_key(|at| self.writers[*at].is_exempt) {
            open.remove(&at);
            let Some(rel) = self.writers[at].target() else { continue };
            if let Some(rows) =
                self.written(&self.writers[at], rel).filter(|rows| *rows != self.rows[rel.index()])
            {
                self.rows[rel.index()] = rows;
                let reads = |writer: &Writer<'_>| writer.clause.reads.iter().any(|read| read.rel == rel);
                open.extend((0..self.writers.len()).filter(|at| reads(&self.writers[*at])));
            }
        }
    }

    /// What is known about a relation, given the rows of one more writer.
    fn written(&self, writer: &Writer<'_>, rel: RelId) -> Option<Rows> {
        let (p, relation, mut rows) = (self.p, self.p.relation(rel), self.rows[rel.index()].clone());
        let mut m = meet(p, &writer.clause, &self.rows, writer.forgets())?;
        let spread = match m.spread {
            _ if p.is_sharded() && (m.has_key || relation.kind != RelationKind::View) => Spread::Whole,
            _ if m.lack.is_some() => Spread::Shares,
            _ if p.cause(rel).is_some() && !p.is_sharded() => Spread::Local,
            Spread::Divided if matches!(relation.kind, RelationKind::Timer(_)) && m.terms.is_placed() => {
                Spread::Local
            }
            Spread::Divided if matches!(relation.kind, RelationKind::Timer(_)) => Spread::Shares,
            Spread::Local if !relation.is_event() => Spread::Divided,
            spread => spread,
        };
        if let Some((_, row)) = &writer.clause.head {
            let is_everywhere = spread == Spread::Whole && !p.is_sharded();
            rows.admit(relation, (&mut m.terms, row), (!writer.is_exempt).then_some(spread), is_everywhere);
        }
        if !writer.is_exempt && !rows.has_fixed_place && self.is_torn(writer, spread, &rows) {
            rows.spread = Some(Spread::Shares);
        }
        Some(rows)
    }

    /// Whether one partition changes a table in a way that should reach others: it deletes from its own copy, or writes a key
    /// that has no home.
    fn is_torn(&self, writer: &Writer<'_>, spread: Spread, rows: &Rows) -> bool {
        let Some(table) = writer.target().map(|rel| self.p.relation(rel)).filter(|r| r.is_table()) else {
            return false;
        };
        let has_key = table.key.is_some() || table.columns.iter().any(|column| column.lattice.is_some());
        spread != Spread::Whole
            && match writer.clause.head {
                Some(_) => has_key && rows.homes().is_empty(),
                None => matches!(rows.spread, Some(Spread::Whole | Spread::Shares)) && !writer.forgets(),
            }
    }

    /// The shares that reach a message with the number of their partition.
    fn gathered(&self) -> BTreeSet<RelId> {
        let mut found = BTreeSet::new();
        loop {
            let gathers = |w: &&Writer<'_>| w.gathers() || w.target().is_some_and(|rel| found.contains(&rel));
            let reads = self.writers.iter().filter(gathers).flat_map(|writer| &writer.clause.reads);
            let shares = reads
                .map(|read| read.rel)
                .filter(|rel| self.rows[rel.index()].spread == Some(Spread::Shares));
            let next = BTreeSet::from_iter(shares);
            if next == found {
                return found;
            }
            found = next;
        }
    }

    fn errors(&self) -> Vec<Diagnostic> {
        let (p, gathered, mut causes, mut effects) = (self.p, self.gathered(), Vec::new(), Vec::new());
        for writer in self.writers.iter().filter(|writer| !writer.is_exempt) {
            let Some(mut m) = meet(p, &writer.clause, &self.rows, writer.forgets()) else { continue };
            let may_be_share = writer.gathers() || writer.target().is_some_and(|rel| gathered.contains(&rel));
            // A shard is a copy of the protocol, so a rule without a key concerns only that shard's rows.
            match m.lack.filter(|_| m.has_key || !p.is_sharded()) {
                Some(lack @ (Lack::Elsewhere(_) | Lack::Edge(_))) => {
                    causes.push(report::lack(p, &writer.clause, lack))
                }
                _ if may_be_share && m.spread != Spread::AtHome && !p.is_sharded() => {}
                Some(Lack::Varies)
                    if writer.target().is_some_and(|rel| p.relation(rel).routing == Some(Routing::Own)) => {}
                Some(lack @ Lack::Share(_)) => effects.push(report::lack(p, &writer.clause, lack)),
                Some(lack) => causes.push(report::lack(p, &writer.clause, lack)),
                None => causes.extend(self.misplaced(writer, &mut m)),
            }
            if let Some((rel, row)) = &writer.clause.head {
                let stated =
                    p.relation(*rel).equations.iter().zip(self.rows[rel.index()].equations.iter().flatten());
                let broken = stated.filter(|(_, fact)| !m.terms.proves(fact, row));
                causes.extend(broken.map(|(equation, _)| report::broken(&writer.clause, equation)));
            }
        }
        // The readers of a wrong share only repeat its error.
        if causes.is_empty() { effects } else { causes }
    }

    /// The error if a clause that has all its rows derives or deletes a row in the wrong partitions.
    fn misplaced(&self, writer: &Writer<'_>, m: &mut Meeting<'_>) -> Option<Diagnostic> {
        let (p, clause) = (self.p, &writer.clause);
        let Some(rel) = writer.target().filter(|rel| !clause.is_output() || p.relation(*rel).is_table())
        else {
            let is_internal =
                writer.target().is_some_and(|rel| stays_in_partition(p, rel) || p.cause(rel).is_some());
            return (m.spread == Spread::AtHome && !is_internal).then(|| report::everywhere(clause));
        };
        let (relation, rows) = (p.relation(rel), &self.rows[rel.index()]);
        let is_right = match (&relation.routing, &clause.head) {
            (_, Some(_)) if m.spread == Spread::AtHome && relation.is_table() => {
                return Some(report::everywhere(clause));
            }
            (Some(Routing::By(_) | Routing::To(_)), Some((_, row))) => {
                (m.spread != Spread::Whole || p.is_sharded())
                    && rows.homes().iter().all(|at| m.terms.proves(at, row))
            }
            _ if p.is_sharded() => true,
            (Some(Routing::All), _) => m.spread == Spread::Whole || writer.forgets(),
            (None, _) if matches!(relation.kind, RelationKind::Timer(_)) => {
                rows.spread != Some(Spread::Shares)
            }
            _ => rows.has_fixed_place || !self.is_torn(writer, m.spread, rows),
        };
        (!is_right).then(|| report::misplaced(p, clause, rel))
    }

    /// An arithmetic error counts once the literals to its left match, so these must not match only because rows are elsewhere.
    fn stray_stops(&self, rust: &Rust<'_>) -> Vec<Diagnostic> {
        let (p, mut errors) = (self.p, Vec::new());
        let rules = self.writers.iter().filter(|writer| !writer.is_exempt).filter_map(|writer| writer.rule);
        for rule in rules.filter(|rule| p.role(rule.role).partitioned && !p.is_sharded()) {
            for e in exprs(rule).into_iter().filter(|e| may_fail(e.tokens.stream()) || !e.holes.is_empty()) {
                let mut body = Vec::from_iter(left_of(p, rule, e).into_iter().cloned());
                body.push(Literal::Let(Pattern::Wild(e.place), e.clone()));
                let clause = Clause::new(rust, rule.role, &body, rule.place);
                let is_stray =
                    |m: Meeting<'_>| m.spread == Spread::AtHome || matches!(m.lack, Some(Lack::Elsewhere(_)));
                let stops =
                    || stopping(p, rule.role).contains(&e.leaf) || lasting(p, rule.role).contains(&e.leaf);
                if meet(p, &clause, &self.rows, true).is_some_and(is_stray) && stops() {
                    errors.push(report::stops(e));
                }
            }
        }
        errors
    }
}
