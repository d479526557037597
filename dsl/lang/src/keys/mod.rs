//! Infers functional dependencies: which columns determine which others. Checks, plans and rewrites all use this
//! analysis.
//!
//! It answers two questions, for a relation and for a rule: *which values do the given ones determine (fix)?*
//! ([`Keys::columns`], [`Bindings::fixed`]) and *is there at most one row?* ([`Keys::keyed`], [`Bindings::single`]).
//! Every answer holds for a [`Span`]: the rows of one tick, of one incarnation of a node, or of all nodes at all times.
//! A table's key holds for a tick, since rows can be replaced. An id from `unique()`, or a `Req`, determines its
//! associated values forever.
//!
//! # Method
//!
//! Time is treated as another column. [`NOW`] is *this tick of this node*, [`HERE`] is *this incarnation of this node*,
//! and a [`Span`] says which of them is given. One closure ([`body`]) then covers facts such as these:
//!
//! - For `t(k => v)`, `k` and the tick determine `v`.
//! - An id from `unique()` determines the tick that generated it and all variables bound at that point, and hence
//!   everything that those determine.
//! - A `Req` determines its arguments. If it arrives only once, it also determines the tick that
//!   takes it.
//! - `let P = e`, `if a == b` and constructors give dependencies in both directions. Functions are pure.
//!
//! The dependencies of a derived relation come from the same closure over the rules that write it. They are a least
//! fixpoint, so no claim depends on itself. If several rules write a relation, a claim must hold in each, and the given
//! columns must distinguish the rules (by different literals, or by ids generated at different places).
//!
//! # Assumptions
//!
//! Callers rely on:
//! - the declared keys of tables and events, which the node enforces by stopping;
//! - the declared keys of messages, which hold forever, and are assumed if written by hand (`verify` checks them);
//! - `Data` types whose `==` is equality, and pure functions.
//!
//! Keys of views are used only if their rules prove them. Everything else is conservatively *unknown*.
//! `tests/campaigns/src/random/claims.rs` checks the results against runs of random programs.

pub mod body;
mod derivations;
mod injective;
mod rule;
#[cfg(test)]
mod tests;

use crate::ir::{Head, Indexed, Literal, Protocol, RelId, Relation, RelationKind, Rule};
use body::{Columns, Dependency, HERE, NOW, Term, close};
use rule::{Compiled, Mark};
use std::cell::RefCell;
use std::collections::BTreeSet;

pub(crate) use injective::{is_lossless, is_range, recoverable_names};

/// The set of rows over which a dependency holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Span {
    /// The rows of one tick of one node.
    Tick,
    /// The rows of one incarnation of a node, from its start to its crash.
    Incarnation,
    /// The rows of all nodes at all times.
    Ever,
}

impl Span {
    fn given(self) -> Columns {
        match self {
            Span::Tick => Columns::NOW,
            Span::Incarnation => Columns::HERE,
            Span::Ever => Columns::default(),
        }
    }
}

/// All dependencies of a protocol's relations.
#[derive(Clone, Debug)]
pub struct Keys<'p> {
    p: &'p Protocol,
    known: Vec<Vec<Dependency>>,
    /// The rules that write each relation.
    writers: Vec<Vec<Compiled>>,
}

impl<'p> Keys<'p> {
    /// Infers the dependencies, assuming that all messages come from the protocol's rules.
    pub fn of(p: &'p Protocol) -> Keys<'p> {
        Keys::find(p, true)
    }

    /// Infers the dependencies that one node can rely on without trusting its inputs. For messages it uses only the
    /// declarations. The same applies to durable tables, whose rows another version of the program may have written.
    pub fn of_nodes(p: &'p Protocol) -> Keys<'p> {
        Keys::find(p, false)
    }

    fn find(p: &'p Protocol, senders: bool) -> Keys<'p> {
        let all = || (0..p.relations.len() as u32).map(RelId);
        let indexed = &Indexed::new(p);
        let mut keys = Keys { p, known: all().map(|rel| declared(indexed, rel)).collect(), writers: vec![] };
        let writers = |rel: RelId| match p.relation(rel).kind {
            RelationKind::Message if !senders => vec![],
            RelationKind::Table if !senders && p.relation(rel).durable => vec![],
            _ => rule::writers(indexed, rel),
        };
        let writers: Vec<Vec<Compiled>> = all().map(writers).collect();
        // The order of dependencies affects plans, so relations are processed in ascending rounds. A round skips the
        // relations whose inputs have not changed.
        let mut open: BTreeSet<RelId> = all().collect();
        let mut dependents: Vec<BTreeSet<RelId>> = all().map(|rel| BTreeSet::from([rel])).collect();
        let mut next = RelId(0);
        while let Some(rel) = open.range(next..).next().or(open.first()).copied() {
            open.remove(&rel);
            next = RelId(rel.0 + 1);
            let used: RefCell<BTreeSet<RelId>> = RefCell::default();
            let more = keys.derive(rel, &writers[rel.index()], &used);
            for source in used.into_inner() {
                dependents[source.index()].insert(rel);
            }
            if more {
                open.extend(&dependents[rel.index()]);
            }
        }
        keys.writers = writers;
        keys
    }

    /// The columns that `given` determines, including `given` itself.
    pub fn columns(&self, rel: RelId, given: &BTreeSet<usize>, span: Span) -> BTreeSet<usize> {
        let from = given.iter().copied().fold(span.given(), Columns::with);
        let found = self.close(rel, from);
        (0..self.p.relation(rel).columns.len()).filter(|c| found.contains(*c)).collect()
    }

    /// Whether there is at most one row for each value of the columns `by`.
    pub fn keyed(&self, rel: RelId, by: &[usize], span: Span) -> bool {
        let found = self.close(rel, by.iter().copied().fold(span.given(), Columns::with));
        found.has(Columns::all(self.p.relation(rel).columns.len()))
    }

    /// The least number of leading columns that determine the rest. `None` if all columns are needed.
    pub fn leading(&self, rel: RelId, span: Span) -> Option<usize> {
        let width = self.p.relation(rel).columns.len();
        (1..width).find(|k| self.keyed(rel, &(0..*k).collect::<Vec<_>>(), span))
    }

    /// Whether rows of an event that agree in the columns `by` all occur in one tick.
    #[cfg(test)]
    pub(crate) fn comes_once(&self, rel: RelId, by: &[usize], span: Span) -> bool {
        self.close(rel, by.iter().copied().fold(span.given(), Columns::with)).has(Columns::NOW)
    }

    /// The dependencies of a relation.
    pub fn dependencies(&self, rel: RelId) -> &[Dependency] {
        &self.known[rel.index()]
    }

    /// The bindings of a rule.
    pub fn rule(&self, rule: &Rule) -> Bindings<'_> {
        Bindings { keys: &self.known, of: Compiled::rule(self.p, 0, rule) }
    }

    /// The bindings of a body without a head.
    pub fn body(&self, body: &[Literal]) -> Bindings<'_> {
        Bindings { keys: &self.known, of: Compiled::rows(self.p, body, std::iter::empty()) }
    }

    fn close(&self, rel: RelId, from: Columns) -> Columns {
        close(&self.known[rel.index()], from)
    }

    /// Adds the dependencies that the rules imply, and returns whether there were new ones. `used` collects the
    /// relations whose dependencies were read.
    fn derive(&mut self, rel: RelId, writers: &[Compiled], used: &RefCell<BTreeSet<RelId>>) -> bool {
        let relation = self.p.relation(rel);
        let (width, scope) = (relation.columns.len(), Scope::of(relation));
        let Some(scope) = scope.filter(|_| width < Columns::WIDEST && !writers.is_empty()) else {
            return false;
        };
        let known = |rel: RelId| {
            used.borrow_mut().insert(rel);
            &self.known[rel.index()][..]
        };
        let follows = |from: Columns| {
            if !alone(writers, from) {
                return from;
            }
            let each = writers.iter().map(|w| {
                let place = [(Columns::HERE, HERE), (Columns::NOW, NOW)];
                let times = place.iter().filter(|(c, _)| from.has(*c)).map(|(_, t)| *t);
                let columns = (0..width).filter(|c| from.contains(*c)).map(|c| w.head[c]);
                let fixed = w.fixed(known, times.chain(columns).collect());
                let columns =
                    (0..width).filter(|c| fixed.has(w.head[*c])).fold(Columns::default(), Columns::with);
                place.iter().filter(|(_, t)| fixed.has(*t)).fold(columns, |all, (c, _)| all.and(*c))
            });
            let found = each.reduce(Columns::common).unwrap_or_default();
            from.and(found.common(Columns::all(width).and(scope.determines)))
        };
        let mut found = self.known[rel.index()].clone();
        let before = found.len();
        let mut add = |from: Columns, to: Columns| {
            if !close(&found, from).has(to) {
                found.push(Dependency { from, to });
            }
        };
        for given in scope.given {
            add(given, follows(given));
            for column in 0..width {
                add(given.with(column), follows(given.with(column)));
            }
            let all = Columns::all(width);
            for key in smallest(width, |columns| follows(columns.and(given)).has(all)) {
                add(key.and(given), all);
            }
        }
        let more = found.len() > before;
        self.known[rel.index()] = found;
        more
    }
}

/// Whether no two of `writers` ever derive rows that agree in `columns`.
fn alone(writers: &[Compiled], columns: Columns) -> bool {
    let apart = |a: &Compiled, b: &Compiled| {
        let marks = a.marks.iter().zip(&b.marks).enumerate();
        marks.filter(|(c, _)| columns.contains(*c)).any(|(_, (a, b))| Mark::apart(a, b))
    };
    writers.iter().enumerate().all(|(i, a)| writers[..i].iter().all(|b| apart(a, b)))
}

/// Up to two minimal sets of columns that satisfy `determines`: one prefers columns to the left, the other to the
/// right.
pub fn smallest(width: usize, determines: impl Fn(Columns) -> bool) -> Vec<Columns> {
    let shrink = |order: &mut dyn Iterator<Item = usize>| {
        order.fold(Columns::all(width), |key, column| {
            let less = key.without(column);
            if determines(less) { less } else { key }
        })
    };
    let (left, right) = (shrink(&mut (0..width).rev()), shrink(&mut (0..width)));
    if left == right { vec![left] } else { vec![left, right] }
}

/// The incarnation and tick that a relation's rows share with the rule that writes them.
struct Scope {
    /// The contexts in which to look for dependencies, strongest first.
    given: Vec<Columns>,
    /// Which of incarnation and tick a row may determine.
    determines: Columns,
}

impl Scope {
    /// Returns `None` if no dependencies are inferred from the relation's rules.
    fn of(relation: &Relation) -> Option<Scope> {
        let none = Columns::default();
        let (tick, incarnation) = (Columns::NOW, Columns::HERE);
        Some(match relation.kind {
            RelationKind::Event => Scope { given: vec![none, incarnation, tick], determines: tick },
            // The same row may be true in many ticks.
            RelationKind::View | RelationKind::Timer(_) => {
                Scope { given: vec![none, incarnation, tick], determines: incarnation }
            }
            RelationKind::Table => {
                // Rows come from any tick, and durable rows from any incarnation. No single rule wrote a merged row.
                let merges = relation.columns.iter().any(|c| c.lattice.is_some());
                let is_persistent = relation.durable || relation.replicated;
                match (merges, is_persistent) {
                    (true, _) => return None,
                    (false, true) => Scope { given: vec![none], determines: none },
                    (false, false) => Scope { given: vec![none, incarnation], determines: incarnation },
                }
            }
            // From any node, after any time.
            RelationKind::Message => Scope { given: vec![none], determines: none },
            _ => return None,
        })
    }
}

/// The dependencies that follow from a relation's declaration, without analysing rule bodies.
fn declared(p: &Indexed<'_>, rel: RelId) -> Vec<Dependency> {
    let relation = p.relation(rel);
    let width = relation.columns.len();
    if width >= Columns::WIDEST {
        return vec![];
    }
    let (all, req) = (Columns::all(width), Columns::default().with(0));
    let heads = || p.with_head(rel).map(|r| &r.head);
    match &relation.kind {
        RelationKind::Request(request) => {
            // A request arrives again only if its client is redirected or may retry.
            let again = request.resend || heads().any(|h| matches!(h, Head::Redirect { .. }));
            vec![Dependency { from: req, to: if again { all } else { all.and(Columns::NOW) } }]
        }
        RelationKind::Start => vec![Dependency { from: Columns::HERE, to: all.and(Columns::NOW) }],
        RelationKind::MachineDone(_) | RelationKind::MachineSaved(_) | RelationKind::MachineAnswer(_) => {
            vec![Dependency { from: req.and(Columns::NOW), to: all }]
        }
        RelationKind::Message => {
            relation.key.map(|k| Dependency { from: Columns::all(k), to: all }).into_iter().collect()
        }
        RelationKind::Table => {
            let merges = relation.columns.iter().any(|c| c.lattice.is_some());
            let touched = |h: &Head| matches!(h, Head::Delete { .. } | Head::Next { .. });
            let stays = !merges && !relation.replicated && !heads().any(touched);
            let span = if stays { Columns::HERE } else { Columns::NOW };
            relation
                .key
                .map(|k| Dependency { from: Columns::all(k).and(span), to: all })
                .into_iter()
                .collect()
        }
        RelationKind::Event | RelationKind::Var(_) | RelationKind::MachineNext(_) => {
            relation.key.map(|k| Dependency::key(k, width)).into_iter().collect()
        }
        _ => vec![],
    }
}

/// The bindings of a rule, which are all matches of its body.
pub struct Bindings<'k> {
    keys: &'k [Vec<Dependency>],
    of: Compiled,
}

impl Bindings<'_> {
    fn close<'v>(&self, given: impl IntoIterator<Item = &'v str>, span: Span) -> body::Fixed {
        let terms = given.into_iter().filter_map(|v| self.of.vars.get(v).copied());
        self.closed(terms.collect(), span)
    }

    fn closed(&self, mut given: Vec<Term>, span: Span) -> body::Fixed {
        match span {
            Span::Tick => given.push(NOW),
            Span::Incarnation => given.push(HERE),
            Span::Ever => {}
        }
        self.of.fixed(|rel| &self.keys[rel.index()], given)
    }

    /// The variables that `given` determines, including `given` itself.
    pub fn fixed<'v>(&self, given: impl IntoIterator<Item = &'v str>, span: Span) -> BTreeSet<String> {
        self.named(&self.close(given, span))
    }

    /// Whether `given` determines the combination of matched rows.
    pub fn single<'v>(&self, given: impl IntoIterator<Item = &'v str>, span: Span) -> bool {
        self.of.body.single(&self.close(given, span))
    }

    /// The variables that a fact of the head determines.
    pub fn of_head(&self, span: Span) -> BTreeSet<String> {
        self.named(&self.closed(self.of.head.clone(), span))
    }

    /// The head's expressions that the `given` ones determine, by position in [`crate::ir::query::head_exprs`].
    pub fn head(&self, given: &[usize], span: Span) -> BTreeSet<usize> {
        let fixed = self.closed(given.iter().map(|i| self.of.head[*i]).collect(), span);
        (0..self.of.head.len()).filter(|i| fixed.has(self.of.head[*i])).collect()
    }

    fn named(&self, fixed: &body::Fixed) -> BTreeSet<String> {
        self.of.vars.iter().filter(|(_, t)| fixed.has(**t)).map(|(name, _)| name.clone()).collect()
    }
}
