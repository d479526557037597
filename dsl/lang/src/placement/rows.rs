//! What is known about the rows of a relation: what its declaration says, and what all its writers have in common.

use super::rust::Rust;
use super::terms::{Fact, Formula, Op, Term, Terms, home};
use crate::ir::{Expr, Head, Protocol, RelId, Relation, RelationKind, Routing, Tokens};

/// How the rows that one node would have are spread over the partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Spread {
    /// Each partition has all rows that concern it.
    Whole,
    /// An event that follows from an input of one partition. That partition has all rows of the tick.
    Local,
    /// Each row is in one partition, which all its homes give.
    Divided,
    /// Each home of a row knows whether the row holds. Other partitions may be wrong, as after a negation.
    AtHome,
    /// Each partition has a share, which it has derived from its own rows.
    Shares,
}

impl Spread {
    fn join(self, other: Spread) -> Spread {
        use Spread::{AtHome, Divided, Local, Shares};
        match (self, other) {
            _ if self == other => self,
            (Shares, _) | (_, Shares) => Shares,
            (Local, Divided) | (Divided, Local) => Divided,
            _ => AtHome,
        }
    }
}

/// `None` means that no writer has been seen that limits it.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Rows {
    pub spread: Option<Spread>,
    pub homes: Option<Vec<Fact>>,
    pub equations: Option<Vec<Fact>>,
    /// Whether the declaration fixes the spread and the homes, and whether it fixes the equations.
    pub has_fixed_place: bool,
    pub has_fixed_equations: bool,
}

impl Rows {
    /// What holds before any rule has run. Stored rows may come from any earlier rules, so only their declaration counts.
    pub fn declared(rust: &Rust<'_>, rel: RelId) -> Rows {
        use RelationKind::{Event, Message, Request, Table, Timer, Var, View};
        let (p, relation) = (rust.p, rust.p.relation(rel));
        let names = Vec::from_iter(relation.columns.iter().map(|column| column.name.clone()));
        let formula = |e: &Expr| rust.expr(e, (&names, None));
        let is_derived = matches!(relation.kind, Event | Table | View | Timer(_))
            || p.cause(rel).is_some()
            || relation.kind == Message && senders(p, rel).next().is_some();
        let has_fixed_equations = !is_derived
            || relation.durable && relation.is_table()
            || relation.delivery.logged
            || !relation.equations.is_empty();
        let mut equations = Vec::from_iter(relation.equations.iter().map(|e| equation(formula(e))));
        if matches!(relation.kind, Request(_)) {
            // A `Req` determines the arguments of its request.
            let argument = |at| Formula::leaf(Op::Argument(at));
            let of_request = |name| Formula(Op::Pure(format!("argument {name}").into()), vec![argument(0)]);
            equations
                .extend(names.iter().enumerate().skip(1).map(|(at, name)| [argument(at), of_request(name)]));
        }
        let rows = Rows {
            equations: has_fixed_equations.then_some(equations),
            has_fixed_equations,
            ..Rows::default()
        };

        let (is_sharded, is_input) = (p.is_sharded(), matches!(relation.kind, Message | Request(_)));
        let routed = match (is_input, is_sharded) {
            (true, true) => Spread::Whole,
            (true, false) => Spread::Local,
            (false, _) => Spread::Divided,
        };
        let (spread, at) = match &relation.routing {
            _ if relation.role.is_none_or(|role| !p.role(role).partitioned) => (Spread::Whole, None),
            _ if p.cause(rel).is_some() || stays_in_partition(p, rel) => return rows,
            Some(Routing::By(e)) => (routed, Some(formula(e).routed())),
            Some(Routing::To(e)) if !p.is_per_shard(relation) => {
                (routed, Some(Formula(Op::Partition, vec![formula(e)])))
            }
            None if matches!(relation.kind, Var(_)) && !is_sharded => {
                return Rows {
                    spread: Some(if relation.durable { Spread::Shares } else { Spread::Whole }),
                    ..rows
                };
            }
            None if is_derived && !(relation.durable && relation.is_table()) => return rows,
            _ => (Spread::Whole, None),
        };
        Rows {
            spread: Some(spread),
            homes: Some(Vec::from_iter(at.map(home))),
            has_fixed_place: true,
            ..rows
        }
    }

    pub fn homes(&self) -> &[Fact] {
        self.homes.as_deref().unwrap_or_default()
    }

    /// Keeps what also holds for the rows of another writer. A writer without a `spread` says nothing about places, and one
    /// that `is_everywhere` derives its rows at any home.
    pub fn admit(
        &mut self,
        relation: &Relation,
        (terms, row): (&mut Terms, &[Term]),
        spread: Option<Spread>,
        is_everywhere: bool,
    ) {
        let mut earlier = Terms::new();
        let any = Vec::from_iter(row.iter().map(|_| earlier.unknown()));
        self.equations.iter().chain(&self.homes).for_each(|facts| earlier.assume(facts, &any));
        let mut meet =
            |known: &mut Option<Vec<Fact>>, terms: &mut Terms, new: &dyn Fn(&mut Terms) -> Vec<Fact>| {
                let is_of_sender =
                    |op: &Op| matches!(op, Op::OfNode(_)) && relation.kind == RelationKind::Message;
                let new = |terms: &mut Terms| {
                    new(terms).into_iter().filter(|fact| !fact.iter().any(|side| side.has(&is_of_sender)))
                };
                let Some(known) = known else { return *known = Some(new(terms).collect()) };
                if known.extract_if(.., |fact| !terms.proves(fact, row)).count() > 0 {
                    // A fact may have followed from one that is gone.
                    known.extend(new(terms).filter(|fact| earlier.proves(fact, &any)));
                    known.sort();
                    known.dedup();
                }
            };
        let plain = Vec::from_iter((0..row.len()).filter(|at| relation.columns[*at].lattice.is_none()));
        if !self.has_fixed_equations {
            meet(&mut self.equations, terms, &|terms| terms.equations(row, &plain));
        }
        if let Some(spread) = spread.filter(|_| !self.has_fixed_place) {
            self.spread = Some(self.spread.map_or(spread, |known| known.join(spread)));
            // All rows with one key must meet, to replace each other or to merge.
            let key = relation.key.filter(|_| relation.is_table()).unwrap_or(row.len());
            let columns = Vec::from_iter(plain.iter().copied().filter(|at| *at < key));
            if !is_everywhere {
                meet(&mut self.homes, terms, &|terms| terms.homes(row, &columns));
            }
        }
    }
}

/// The sides of `a == b`. Any other condition says nothing here, and cannot be proved.
pub fn equation(condition: Formula) -> Fact {
    match (condition.0, <Fact>::try_from(condition.1)) {
        (Op::Pure(name), Ok(sides)) if &*name == "==" => sides,
        _ => [Op::Unknown, Op::Unknown].map(Formula::leaf),
    }
}

fn senders(p: &Protocol, message: RelId) -> impl Iterator<Item = (&crate::ir::Rule, &[Expr])> {
    p.rules.iter().filter_map(move |rule| match &rule.head {
        Head::Send { rel, args, .. } if *rel == message => Some((rule, &args[..])),
        _ => None,
    })
}

pub fn is_partition(e: &Expr) -> bool {
    e.tokens == Tokens::name("partition")
}

/// Whether each partition sends a message only to itself, so that it is like an event.
pub fn stays_in_partition(p: &Protocol, message: RelId) -> bool {
    let relation = p.relation(message);
    let Some(Routing::To(number)) = &relation.routing else { return false };
    let column = relation.columns.iter().position(|column| number.var.as_ref() == Some(&column.name));
    let is_own = |(rule, args): (&crate::ir::Rule, &[Expr])| {
        Some(rule.role) == relation.role && column.is_some_and(|at| is_partition(&args[at]))
    };
    !relation.delivery.logged && senders(p, message).next().is_some() && senders(p, message).all(is_own)
}
