//! Which columns determine which others: the one place that knows, asked by checks, plans and rewrites alike.
//!
//! Two questions, for a relation and for a rule: *given these, which others are fixed?* ([`Keys::columns`],
//! [`Bindings::fixed`]) and *is there one row at most?* ([`Keys::keyed`], [`Bindings::single`]). Every answer holds for a
//! [`Span`]: among the rows of one tick, of one life of a node, or of all that ever happens anywhere. A table's
//! key holds for a tick, since its rows are replaced; what `unique()` drew, or a `Req`, tells for ever what it came with.
//!
//! # How
//!
//! A tick is one more column. [`NOW`] stands for *this tick of this node* and [`HERE`] for *this life of this node*;
//! a [`Span`] only says which of them is given. So there is one closure ([`body`]) over statements such as
//!
//! - `t(k => v)`: `k` and the tick fix `v`;
//! - an id from `unique()` fixes the tick that drew it and all variables that were bound there, hence everything
//!   that these and the tick fix;
//! - a `Req` fixes its arguments; and, where it comes once ([`Keys::comes_once`]), the tick that takes it;
//! - `let P = e`, `if a == b`, and constructors, both ways ([`told`]); functions are pure.
//!
//! What rows of a derived relation inherit is found by the same closure over the rules that write it, from
//! nothing upwards, so that no claim rests on itself. Where several rules write a relation, a claim must hold in each,
//! and the rules must be told apart by what is given (different literals, or ids drawn at different places).
//!
//! # Obligations
//!
//! Whoever asks relies on: declared keys of tables and events, which the node enforces by stopping; declared keys of
//! messages, which hold for ever and are an assumption where they were written by hand (`verify` looks after them); keys
//! of views only where the rule shows them. `Data` types whose `==` is equality, and pure functions. All else errs on the
//! side of *not known*. `verifier/campaigns/src/random/claims.rs` holds the answers against what random programs did.

pub mod body;
mod rule;
#[cfg(test)]
mod tests;
mod told;
mod ways;

use crate::ir::{Head, Indexed, Literal, Protocol, RelId, Relation, RelationKind, Rule};
use body::{Columns, Dependency, HERE, NOW, Term, close};
use rule::{Compiled, Mark};
use std::cell::RefCell;
use std::collections::BTreeSet;

pub use told::{is_range, told, whole};

/// Among which rows a claim holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Span {
    /// Those of one tick of one node.
    Tick,
    /// Those of one life of a node, from its start to its crash.
    Life,
    /// All, of all nodes.
    Ever,
}

impl Span {
    fn given(self) -> Columns {
        match self {
            Span::Tick => Columns::NOW,
            Span::Life => Columns::HERE,
            Span::Ever => Columns::default(),
        }
    }
}

/// All dependencies of a protocol's relations.
#[derive(Clone, Debug)]
pub struct Keys<'p> {
    p: &'p Protocol,
    known: Vec<Vec<Dependency>>,
    /// What writes each relation.
    writers: Vec<Vec<Compiled>>,
}

impl<'p> Keys<'p> {
    /// Finds them. Messages are those that the protocol's rules send.
    pub fn of(p: &'p Protocol) -> Keys<'p> {
        Keys::find(p, true)
    }

    /// As a node sees it that takes whatever comes: of a message it knows what the declaration says. So it does of a durable table, whose
    /// rows another version of the program may have written.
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
        // The order of dependencies reaches plans, so relations take turns in ascending rounds. A round skips the
        // relations for which nothing has changed.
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

    /// The columns that are fixed once some are, these included.
    pub fn columns(&self, rel: RelId, given: &BTreeSet<usize>, span: Span) -> BTreeSet<usize> {
        let from = given.iter().copied().fold(span.given(), Columns::with);
        let found = self.close(rel, from);
        (0..self.p.relation(rel).columns.len()).filter(|c| found.contains(*c)).collect()
    }

    /// Whether there is one row at most for each value of some columns.
    pub fn keyed(&self, rel: RelId, by: &[usize], span: Span) -> bool {
        let found = self.close(rel, by.iter().copied().fold(span.given(), Columns::with));
        found.has(Columns::all(self.p.relation(rel).columns.len()))
    }

    /// How many columns at the left determine the others, the least number; `None` if it takes all of them.
    pub fn leading(&self, rel: RelId, span: Span) -> Option<usize> {
        let width = self.p.relation(rel).columns.len();
        (1..width).find(|k| self.keyed(rel, &(0..*k).collect::<Vec<_>>(), span))
    }

    /// Whether rows of an event that agree in some columns all come in one tick.
    pub fn comes_once(&self, rel: RelId, by: &[usize], span: Span) -> bool {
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

    /// Adds what the rules show; whether anything was. `used` gets the relations whose dependencies were read.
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
            from.and(found.common(Columns::all(width).and(scope.tells)))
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

/// Whether no two of some rules ever give rows that agree in these columns.
fn alone(writers: &[Compiled], columns: Columns) -> bool {
    let apart = |a: &Compiled, b: &Compiled| {
        let marks = a.marks.iter().zip(&b.marks).enumerate();
        marks.filter(|(c, _)| columns.contains(*c)).any(|(_, (a, b))| Mark::apart(a, b))
    };
    writers.iter().enumerate().all(|(i, a)| writers[..i].iter().all(|b| apart(a, b)))
}

/// Up to two minimal sets of columns: one that prefers columns to the left, one that prefers those to the right.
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

/// Which place and time the rows of a relation share with the rule that writes them.
struct Scope {
    /// With what given claims are looked for, the strongest claims first.
    given: Vec<Columns>,
    /// Which of place and time the rows may tell.
    tells: Columns,
}

impl Scope {
    /// `None`: what a rule says of the relation is not looked at.
    fn of(relation: &Relation) -> Option<Scope> {
        let none = Columns::default();
        let (tick, life) = (Columns::NOW, Columns::HERE);
        Some(match relation.kind {
            RelationKind::Event => Scope { given: vec![none, life, tick], tells: tick },
            // The same row may be true in many ticks.
            RelationKind::View | RelationKind::Timer(_) => {
                Scope { given: vec![none, life, tick], tells: life }
            }
            RelationKind::Table => {
                // Rows are of any tick, and durable ones of any life. A merged row was never written.
                let merges = relation.columns.iter().any(|c| c.lattice.is_some());
                let lasts = relation.durable || relation.replicated;
                match (merges, lasts) {
                    (true, _) => return None,
                    (false, true) => Scope { given: vec![none], tells: none },
                    (false, false) => Scope { given: vec![none, life], tells: life },
                }
            }
            // From any node, after any time.
            RelationKind::Message => Scope { given: vec![none], tells: none },
            _ => return None,
        })
    }
}

/// What holds of a relation without looking at rules.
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
            // Only a client that is redirected, or that may ask again, comes back.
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

/// The bindings of a rule: all ways to satisfy its body.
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
            Span::Life => given.push(HERE),
            Span::Ever => {}
        }
        self.of.fixed(|rel| &self.keys[rel.index()], given)
    }

    /// The variables that are fixed once some are, these included.
    pub fn fixed<'v>(&self, given: impl IntoIterator<Item = &'v str>, span: Span) -> BTreeSet<String> {
        self.named(&self.close(given, span))
    }

    /// Whether one combination of matched rows at most is left once some variables are fixed.
    pub fn single<'v>(&self, given: impl IntoIterator<Item = &'v str>, span: Span) -> bool {
        self.of.body.single(&self.close(given, span))
    }

    /// The variables that a fact of the head fixes.
    pub fn of_head(&self, span: Span) -> BTreeSet<String> {
        self.named(&self.closed(self.of.head.clone(), span))
    }

    /// Whether a fact of the head comes of one combination of matched rows at most.
    pub fn head_single(&self, span: Span) -> bool {
        self.of.body.single(&self.closed(self.of.head.clone(), span))
    }

    /// What a head says, by position in [`crate::ir::query::head_exprs`], as far as some of it fixes the rest.
    pub fn head(&self, given: &[usize], span: Span) -> BTreeSet<usize> {
        let fixed = self.closed(given.iter().map(|i| self.of.head[*i]).collect(), span);
        (0..self.of.head.len()).filter(|i| fixed.has(self.of.head[*i])).collect()
    }

    fn named(&self, fixed: &body::Fixed) -> BTreeSet<String> {
        self.of.vars.iter().filter(|(_, t)| fixed.has(**t)).map(|(name, _)| name.clone()).collect()
    }
}
