//! What one rule reads, writes, sends and generates, and which event drives it.
//!
//! Checks, plans, the rewriter and the verifier all use this module, so that they agree. The reference interpreter does
//! not.

use super::query::{exprs, holes};
use super::visit::Visit;
use super::{Atom, Expr, Head, Hole, Literal, Place, Protocol, RelId, RelationKind, Rule, Version};
use std::collections::BTreeSet;

/// The effects of one rule.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Summary<'p> {
    /// Every relation that the rule reads, static relations and lookups included.
    pub reads: Vec<Mention<'p>>,
    /// The relation of the rule's own node that it writes.
    pub writes: Option<RelId>,
    /// The message that it sends.
    pub sends: Option<RelId>,
    /// The request that it replies to, refuses or redirects.
    pub answers: Option<RelId>,
    /// The values that it generates.
    pub generates: Generated,
    /// The first literal that makes the rule fire; see [`driving_event`].
    pub driving_event: Option<&'p Literal>,
}

impl<'p> Summary<'p> {
    /// Summarises a rule of `p`.
    pub fn of(p: &Protocol, rule: &'p Rule) -> Summary<'p> {
        let head = rule.head.relation();
        let answers = matches!(rule.head, Head::Reply { .. } | Head::Refuse { .. } | Head::Redirect { .. });
        Summary {
            reads: mentions(rule),
            writes: local_head(p, rule),
            sends: head.filter(|_| matches!(rule.head, Head::Send { .. })),
            answers: head.filter(|_| answers),
            generates: Generated::by(exprs(rule)),
            driving_event: driving_event(p, &rule.body),
        }
    }
}

/// The uses of values that come from no relation. Each field is the span of the first such expression.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Generated {
    /// `unique()`.
    pub id: Option<Place>,
    /// `random()`.
    pub random: Option<Place>,
    /// `unique()` or `random()`: each binding of the rule's variables gets a value of its own.
    pub per_binding: Option<Place>,
    /// `now_ms()`, which is the same for all rules of a tick.
    pub clock: Option<Place>,
}

impl Generated {
    /// The values that `exprs` generate, at any depth.
    pub fn by<'e>(exprs: impl IntoIterator<Item = &'e Expr>) -> Generated {
        let mut found = Generated::default();
        exprs.into_iter().for_each(|expr| found.add(expr));
        found
    }

    fn add(&mut self, expr: &Expr) {
        for hole in holes(expr) {
            let first = match hole {
                Hole::Unique => &mut self.id,
                Hole::Random => &mut self.random,
                Hole::NowMs => &mut self.clock,
                Hole::Lookup { .. } | Hole::Aggregate(_) => continue,
            };
            first.get_or_insert(expr.place);
            self.per_binding = self.per_binding.or(self.id).or(self.random);
        }
    }
}

/// The first literal that makes a body hold in one tick only: a positive event, or `new` of state.
pub fn driving_event<'b>(p: &Protocol, body: &'b [Literal]) -> Option<&'b Literal> {
    body.iter().find(|literal| match literal {
        Literal::Atom(atom) => is_driver(p, atom),
        Literal::NewJoin(..) => true,
        Literal::If(_) | Literal::Let(..) | Literal::For(..) => false,
    })
}

/// Whether a body has a [`driving_event`].
pub fn has_event(p: &Protocol, body: &[Literal]) -> bool {
    driving_event(p, body).is_some()
}

/// Whether an atom is a positive event or `new` of state. (`old` of an event is an error of its own.)
pub(crate) fn is_driver(p: &Protocol, atom: &Atom) -> bool {
    !atom.negated && (atom.version == Version::New || p.relation(atom.rel).is_event())
}

/// The relation of the rule's own node that its head writes.
pub fn local_head(p: &Protocol, rule: &Rule) -> Option<RelId> {
    match &rule.head {
        Head::Now { rel, .. } | Head::Next { rel, .. } | Head::Delete { rel, .. } => {
            Some(*rel).filter(|r| p.relation(*r).role == Some(rule.role))
        }
        _ => None,
    }
}

/// How a rule or a timer mentions a relation that it reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    /// An atom of the body.
    Atom {
        /// The version that it reads.
        version: Version,
        /// `!`.
        negated: bool,
        /// Inside `new (..)`.
        joined: bool,
    },
    /// `r[k]`.
    Lookup,
}

/// One mention of a relation in a body or in a head's expressions.
#[derive(Clone, Copy, Debug)]
pub struct Mention<'a> {
    /// The relation.
    pub rel: RelId,
    /// Whether it is an atom or a lookup.
    pub form: Form,
    /// The atom, unless it is a lookup.
    pub atom: Option<&'a Atom>,
    /// Whether it is inside `new (..)`, where a change of a lookup also makes the join new.
    pub joined: bool,
    /// Its span.
    pub place: Place,
}

impl Mention<'_> {
    /// Whether this makes the rule fire: a positive event, or `new` of state.
    pub fn drives(&self, p: &Protocol) -> bool {
        match self.form {
            Form::Atom { negated: true, .. } | Form::Lookup => false,
            Form::Atom { version: Version::New, .. } | Form::Atom { joined: true, .. } => true,
            Form::Atom { .. } => p.relation(self.rel).is_event(),
        }
    }

    /// Whether this may hold when only the relations in `filled` have rows.
    pub fn may_hold(&self, filled: &BTreeSet<RelId>) -> bool {
        filled.contains(&self.rel) || !matches!(self.form, Form::Atom { negated: false, .. })
    }
}

/// All relations that a body reads, in order, with the lookups inside its expressions.
pub fn body_mentions(body: &[Literal]) -> Vec<Mention<'_>> {
    let mut found = Mentions::default();
    found.body(body);
    found.all
}

/// All relations that a rule reads: its body, then the lookups in its head.
pub fn mentions(rule: &Rule) -> Vec<Mention<'_>> {
    let mut found = Mentions::default();
    found.rule(rule);
    found.all
}

/// The relations that a timer's `while` clause reads. Empty for other relations.
pub fn timer_mentions(p: &Protocol, rel: RelId) -> Vec<Mention<'_>> {
    match &p.relation(rel).kind {
        RelationKind::Timer(timer) => body_mentions(&timer.rows),
        _ => Vec::new(),
    }
}

/// Collects mentions in the order of evaluation: the key of a lookup before the lookup.
#[derive(Default)]
struct Mentions<'ir> {
    all: Vec<Mention<'ir>>,
    joined: bool,
}

impl<'ir> Visit<'ir> for Mentions<'ir> {
    fn literal(&mut self, literal: &'ir Literal) {
        let outer = self.joined;
        self.joined |= matches!(literal, Literal::NewJoin(..));
        self.walk_literal(literal);
        self.joined = outer;
    }
    fn atom(&mut self, atom: &'ir Atom) {
        self.walk_atom(atom);
        let joined = self.joined;
        let form = Form::Atom { version: atom.version, negated: atom.negated, joined };
        self.all.push(Mention { rel: atom.rel, form, atom: Some(atom), joined, place: atom.place });
    }
    fn hole(&mut self, hole: &'ir Hole) {
        self.walk_hole(hole);
        if let Hole::Lookup { rel, place, .. } = *hole {
            self.all.push(Mention { rel, form: Form::Lookup, atom: None, joined: self.joined, place });
        }
    }
}
