//! Finds, from the plans, the rules whose work can exceed the size of the change.
//!
//! The cost of a tick should be proportional to the facts that it takes and derives. That holds for reading rows by
//! key or by range, for reading a group in which every row yields a fact, and for reading a group with at most one row per
//! instance. Every other access is reported. This is not an error, since the table may be small or the event rare.

use super::lower::aggregate;
use super::{
    Access, AggregateSpec, Class, Col, Emit, InputKind, Op, PExpr, Pipeline, RelIx, Relation, RolePlan, Slot,
    Start, Step, Version, ViewKind,
};
use crate::ir::query;
use crate::ir::{AggregateFn, Head, Place, Protocol, RoleId, RuleId};
use std::collections::BTreeSet;

/// The help for a `least` or `greatest` that does not stop after its page.
const PAGE: &str = "a page stops early if it is the head's only aggregate, its values begin with columns of the table, and its group and length are bound before the atom";

/// A cost note: work that grows with the size of a relation.
#[derive(Clone, Debug)]
pub struct Costly {
    /// The span of the atom that reads the relation, or of the view.
    pub place: Place,
    /// A description of the work.
    pub what: String,
    /// The rule's join order, with the index columns of each access. Empty if that is irrelevant.
    pub order: String,
    /// A suggested fix.
    pub help: String,
}

/// All cost notes of a protocol, in source order.
pub fn costly(p: &Protocol) -> Vec<Costly> {
    let mut found = Vec::new();
    let indexed = crate::ir::Indexed::new(p);
    for role in (0..p.roles.len() as u32).map(RoleId) {
        let plan = super::lower(p, role);
        let mut costs = Costs { p: &indexed, plan: &plan, found: &mut found };
        for step in &plan.steps {
            match step {
                Step::Run(all) => all.iter().for_each(|pipeline| costs.pipeline(pipeline)),
                Step::Fixpoint(stratum) => stratum.seeds.iter().for_each(|pipeline| costs.pipeline(pipeline)),
                _ => {}
            }
        }
        for relation in &plan.relations {
            relation.deltas.iter().for_each(|pipeline| costs.pipeline(pipeline));
            costs.view(relation);
        }
    }
    found.sort_by_key(|costly| position(costly.place));
    found.dedup_by_key(|costly| position(costly.place));
    found
}

fn position(place: Place) -> (usize, usize) {
    (place.0.start().line, place.0.start().column)
}

struct Costs<'a> {
    p: &'a crate::ir::Indexed<'a>,
    plan: &'a RolePlan,
    found: &'a mut Vec<Costly>,
}

impl Costs<'_> {
    fn view(&mut self, view: &Relation) {
        let (Class::View { kind, .. }, Some(source), false) = (&view.class, view.source, view.ghost) else {
            return;
        };
        let (what, help) = match kind {
            ViewKind::Recursive(unit) if !self.plan.recursive[*unit].insert_only => (
                "is recursive over rows that can be deleted, so each change recomputes all of it",
                "keep the result in a table, and let rules with events insert and delete its rows",
            ),
            ViewKind::Aggregate(spec) if self.collects_many(spec) => (
                "rebuilds a group's whole list when one of its rows changes",
                "if the list is read less often than it changes, collect it in the rule that needs it",
            ),
            _ => return,
        };
        let (place, what) = (self.p.relation(source).place, format!("`{}` {what}", view.name));
        self.found.push(Costly { place, what, order: String::new(), help: help.into() });
    }

    fn collects_many(&self, spec: &AggregateSpec) -> bool {
        let grouped =
            |pattern| query::vars(pattern).iter().any(|v| spec.group.iter().any(|(name, _)| name == v));
        spec.functions.iter().any(|f| f.function == AggregateFn::Collect)
            && query::atoms(&self.p.rules[spec.rule.index()].body).into_iter().any(|(atom, _)| {
                let given = (0..atom.args.len()).filter(|c| grouped(&atom.args[*c]));
                let rel = self.plan.of[&atom.rel];
                !atom.negated && !self.is_foreign(rel, atom.place) && !self.few(rel, given)
            })
    }

    /// Whether an atom was not written by the user. All items of an external module share one span.
    fn is_foreign(&self, rel: RelIx, read: Place) -> bool {
        self.plan
            .relation(rel)
            .source
            .is_none_or(|rel| position(self.p.relation(rel).place) == position(read))
    }

    /// Whether a rule or its block deletes from `table`, in which case each row is read only once.
    fn drains(&self, rule: RuleId, table: RelIx) -> bool {
        let rule = &self.p.rules[rule.index()];
        let mut block = self
            .p
            .in_block(rule.on.map(|(block, _)| block))
            .filter(|other| other.on == rule.on)
            .chain([rule]);
        block.any(|rule| matches!(rule.head, Head::Delete { rel, .. } if Some(rel) == self.plan.relation(table).source))
    }

    fn pipeline(&mut self, pipeline: &Pipeline) {
        let Start::Rows { rel: first, cols, .. } = &pipeline.start else { return };
        if matches!(self.plan.relation(*first).class, Class::Instances(_) | Class::Input(InputKind::Start)) {
            return; // once per incarnation
        }
        for tail in &pipeline.tails {
            let head = tail.rule.and_then(|rule| self.p.rules[rule.index()].head.relation());
            if head.is_some_and(|head| self.p.relation(head).ghost) {
                continue;
            }
            let ops: Vec<&Op> = pipeline.ops.iter().chain(&tail.ops).collect();
            for (at, op) in ops.iter().enumerate() {
                let (Op::Probe(access) | Op::Absent(access)) = op else { continue };
                let patterns = access.cols.iter().any(|col| matches!(col, Col::Match(..)));
                if (access.once || matches!(op, Op::Absent(_))) && !patterns {
                    continue;
                }
                if tail.rule.is_some_and(|rule| self.drains(rule, access.rel))
                    && !filtered(access, &ops[at + 1..])
                {
                    continue;
                }
                if let Some((what, help)) = self.diagnose_access(
                    (*first, cols, pipeline.negated),
                    &ops[..at],
                    access,
                    &ops[at + 1..],
                    &tail.emit,
                ) {
                    let what = format!("for each {} this {what}", self.cause(*first));
                    self.found.push(Costly {
                        place: access.place,
                        what,
                        order: self.order(*first, &ops),
                        help,
                    });
                }
            }
        }
    }

    /// If an access is costly, returns a description and a suggested fix.
    fn diagnose_access(
        &self,
        (first, cols, negated): (RelIx, &[Col], bool),
        before: &[&Op],
        access: &Access,
        after: &[&Op],
        emit: &Emit,
    ) -> Option<(String, String)> {
        let relation = self.plan.relation(access.rel);
        let (name, by) = (&relation.name, &relation.indexes[access.index.index()].columns);
        let is_page =
            emit.now().and_then(|head| aggregate(&self.plan.relation(head).class)).is_some_and(|spec| {
                spec.functions
                    .iter()
                    .any(|f| matches!(f.function, AggregateFn::Least | AggregateFn::Greatest))
            });
        let reads_page = before
            .iter()
            .any(|op| matches!(op, Op::Probe(a) if a.range.as_ref().is_some_and(|r| r.page.is_some())));
        if let Some(range) = &access.range {
            return (is_page && !reads_page && range.page.is_none())
                .then(|| (format!("reads a whole range of `{name}` for one page"), PAGE.into()));
        }
        if access.unique
            || self.is_foreign(access.rel, access.place)
            || self.few(access.rel, by.iter().copied())
        {
            return None;
        }
        let mut asked: Vec<Slot> = access.cols.iter().flat_map(needs).collect();
        // A join may go through a third relation.
        for op in before.iter().rev() {
            if let Op::Probe(via) = op
                && via.cols.iter().flat_map(binds).any(|slot| asked.contains(&slot))
            {
                asked.extend(via.cols.iter().flat_map(needs));
            }
        }
        let joined = (0..cols.len()).filter(|c| binds(&cols[*c]).iter().any(|slot| asked.contains(slot)));
        // For a negated atom, only the first insertion and the last deletion derive anything.
        let many = !negated && !self.few(first, joined);
        if access.version == Version::New || !matches!(relation.class, Class::Table | Class::View { .. }) {
            let help = "join the two by a column, or aggregate one of them into an event of its own first";
            return (by.is_empty() && many)
                .then(|| (format!("reads all of the tick's `{name}`"), help.into()));
        }
        let key = self.columns(access);
        let rows = match by.is_empty() {
            true => format!("reads all rows of `{name}`"),
            false => format!("reads all rows of `{name}` with one `{key}`"),
        };
        let used = (0..access.cols.len()).filter(|c| !matches!(access.cols[*c], Col::Skip));
        let kept =
            emit.now().is_some_and(|head| matches!(self.plan.relation(head).class, Class::View { .. }));
        let is_joined =
            |col: &Col| matches!(col, Col::Match(_, vars) if vars.iter().any(|(_, binds)| !binds));
        let (why, help) = if access.cols.iter().any(is_joined) {
            let help = format!(
                "no index looks into a pattern such as `Some(x)`: join a view of `{name}` that has the variable as a column"
            );
            (", and tests each", help)
        } else if is_page && !kept && !reads_page {
            (", for one page", PAGE.into())
        } else if filtered(access, after) {
            let help = "join on what is compared; in a rule with an event, compare a column alone with a value that is bound before the atom; or test only the row of a view with `min`";
            (", and tests each", help.to_owned())
        } else if matches!(emit, Emit::Contribute { .. }) && !kept {
            (", to aggregate them", "a view keeps `count`, `sum`, `min` and `max` up to date row by row; read long lists in pages, with `least(n, x)`".into())
        } else if !self.few(access.rel, used) {
            (
                ", though many give the same",
                format!("join a view of `{name}` that has only the columns which are needed"),
            )
        } else if kept && many {
            (
                ": a cross product",
                "pair the first of each, from views with `min`, or join by more columns".into(),
            )
        } else if by.is_empty() {
            ("", "join it by a column, or give each row its own event: `new`, or a timer with `while`".into())
        } else {
            return None;
        };
        Some((rows + why, help))
    }

    /// Whether the number of rows that agree in some columns is bounded by the deployment.
    fn few(&self, rel: RelIx, given: impl Iterator<Item = usize>) -> bool {
        let relation = self.plan.relation(rel);
        relation.has_few(self.p, &relation.dependencies, given)
    }

    fn cause(&self, rel: RelIx) -> String {
        let relation = self.plan.relation(rel);
        match relation.class {
            _ if relation.source.is_none() => "match".into(),
            Class::Table | Class::Var(_) | Class::View { .. } | Class::MachineNext(_) => {
                format!("change of `{}`", relation.name)
            }
            _ => format!("`{}`", relation.name),
        }
    }

    fn columns(&self, access: &Access) -> String {
        let relation = self.plan.relation(access.rel);
        let by = match &access.range {
            Some(range) => relation.ordered[range.index].iter(),
            None => relation.indexes[access.index.index()].columns.iter(),
        };
        by.map(|c| relation.columns[*c].name.as_str()).collect::<Vec<_>>().join(", ")
    }

    fn order(&self, first: RelIx, ops: &[&Op]) -> String {
        let name =
            |rel: RelIx| self.plan.relation(rel).source.map_or("(..)", |rel| &self.p.relation(rel).name);
        let read = |access: &Access| match self.columns(access) {
            by if by.is_empty() => name(access.rel).to_owned(),
            by => format!("{}[{by}]", name(access.rel)),
        };
        let steps = ops.iter().filter_map(|op| match op {
            Op::Probe(access) => Some(read(access)),
            Op::Absent(access) => Some(format!("!{}", read(access))),
            Op::If(PExpr::Sound(_)) => None,
            Op::If(_) => Some("if".into()),
            Op::For(..) => Some("for".into()),
            Op::Let(..) => None,
        });
        [name(first).to_owned()].into_iter().chain(steps).collect::<Vec<_>>().join(" -> ")
    }
}

fn binds(col: &Col) -> Vec<Slot> {
    match col {
        Col::Bind(slot) => vec![*slot],
        Col::Match(_, vars) => vars.iter().filter(|(_, binds)| *binds).map(|(slot, _)| *slot).collect(),
        _ => Vec::new(),
    }
}

fn needs(col: &Col) -> Vec<Slot> {
    if let Col::Check(e) = col { e.slots() } else { Vec::new() }
}

/// Whether a pattern, a condition or a negation may discard rows that an access finds.
fn filtered(access: &Access, after: &[&Op]) -> bool {
    let mut of_row: BTreeSet<Slot> = access.cols.iter().flat_map(binds).collect();
    let tests = |op: &&Op| {
        let (needed, bound, tests): (Vec<Slot>, Vec<Slot>, bool) = match op {
            Op::If(e) => (e.slots(), Vec::new(), !matches!(e, PExpr::Sound(_))),
            Op::Let(col, e) | Op::For(col, e) => (e.slots(), binds(col), matches!(col, Col::Check(_))),
            Op::Probe(a) | Op::Absent(a) => {
                let bound: Vec<Slot> = a.cols.iter().flat_map(binds).collect();
                let tests = bound.is_empty();
                (a.cols.iter().flat_map(needs).collect(), bound, tests)
            }
        };
        let depends = needed.iter().any(|slot| of_row.contains(slot));
        of_row.extend(bound.into_iter().filter(|_| depends));
        depends && tests
    };
    access.cols.iter().any(|col| matches!(col, Col::Match(..))) || after.iter().any(tests)
}
