//! Joins a property's body over the rows of all nodes.

use super::{Held, NodeState, Properties, Witness};
use crate::engine::Row;
use anabranch_core::value::Value;
use anabranch_lang::ir::*;
use std::collections::BTreeSet;

/// The starting point of a search: a positive atom, by its position in the body, and a row that it must match.
#[derive(Clone, Copy)]
pub(crate) struct Driver<'a> {
    pub atom: usize,
    pub node: usize,
    pub row: &'a Row,
}

#[derive(Clone, Default)]
struct Found<'p> {
    vars: Vec<(&'p str, Value)>,
    rows: Vec<Held>,
    /// The index of each role instance or `for` item that was chosen. Aggregates count these like rows.
    picks: Vec<usize>,
    totals: Vec<Value>,
}

impl<'p> Found<'p> {
    fn get(&self, name: &str) -> Option<&Value> {
        self.vars.iter().find(|(n, _)| *n == name).map(|(_, v)| v)
    }
    fn unify(&mut self, name: &'p str, value: &Value) -> bool {
        match self.get(name) {
            Some(bound) => bound == value,
            None => {
                self.vars.push((name, value.clone()));
                true
            }
        }
    }
}

fn of_shard<'a>(states: &[NodeState<'a>], shard: u32) -> Vec<NodeState<'a>> {
    states.iter().filter(|state| state.position.partition == shard).copied().collect()
}

impl Properties {
    /// The first witness for a body, or the first that uses the driver. All its rows are in one shard.
    pub(super) fn solve(
        &self,
        property: usize,
        states: &[NodeState<'_>],
        driver: Option<Driver<'_>>,
    ) -> Option<Witness> {
        let driver = driver.map(|driver| (states[driver.node].position, driver));
        if !self.protocol.is_sharded() {
            return self.solve_among(property, states, driver);
        }
        let shards =
            driver.map_or(0..self.shards(), |(position, _)| position.partition..position.partition + 1);
        shards.into_iter().find_map(|shard| self.solve_among(property, &of_shard(states, shard), driver))
    }

    /// The number of shards; 1 unless the protocol is sharded.
    pub(super) fn shards(&self) -> u32 {
        self.env.layout.roles.first().filter(|_| self.protocol.is_sharded()).map_or(1, |role| role.partitions)
    }

    /// A witness for a property's body in one shard of a sharded protocol.
    pub(super) fn holds_in(&self, shard: u32, property: usize, states: &[NodeState<'_>]) -> Option<Witness> {
        self.solve_among(property, &of_shard(states, shard), None)
    }

    fn solve_among(
        &self,
        property: usize,
        states: &[NodeState<'_>],
        driver: Option<(anabranch_core::node::NodePosition, Driver<'_>)>,
    ) -> Option<Witness> {
        let invariant = &self.protocol.invariants[property];
        let mut found = Found::default();
        if let Some((position, Driver { atom, row, .. })) = driver {
            let Literal::Atom(atom) = &invariant.body[atom] else { return None };
            if !self.take(atom, position, row, &mut found) {
                return None;
            }
        }
        let mut solved = None;
        self.search(&invariant.body, 0, driver.map(|(_, d)| d.atom), states, found, &mut |found| {
            solved = Some(found);
            true
        });
        let found = solved?;
        let args = invariant.args.iter().map(|e| self.eval(e, states, &found)).collect();
        let binding = found.vars.iter().map(|(n, v)| (n.to_string(), v.clone())).collect();
        Some(Witness { binding, args, rows: found.rows, totals: found.totals })
    }

    /// Describes some of the matches that a property's counts and sums range over. `given` may fix the values of
    /// variables.
    pub(super) fn counted(
        &self,
        property: usize,
        states: &[NodeState<'_>],
        given: &[(String, Value)],
    ) -> Option<String> {
        const MOST: usize = 5;
        let body = &self.protocol.invariants[property].body;
        let given =
            Found { vars: given.iter().map(|(name, v)| (&**name, v.clone())).collect(), ..Found::default() };
        let mut all = Vec::new();
        for (place, literal) in body.iter().enumerate() {
            let (Literal::If(e) | Literal::Let(_, e)) = literal else { continue };
            for a in
                e.holes.iter().filter_map(|hole| if let Hole::Aggregate(a) = hole { Some(a) } else { None })
            {
                self.search(&body[..place], 0, None, states, given.clone(), &mut |found| {
                    let start = Found { vars: found.vars, ..Found::default() };
                    self.search(&a.over, 0, None, states, start, &mut |found| {
                        if !found.rows.is_empty() && !all.contains(&found.rows) {
                            all.push(found.rows);
                        }
                        all.len() > MOST
                    })
                });
            }
        }
        let one =
            |rows: &Vec<Held>| rows.iter().map(|held| self.show_row(held)).collect::<Vec<_>>().join(" with ");
        let some: Vec<String> = all.iter().take(MOST).map(one).collect();
        (!all.is_empty()).then(|| some.join(", ") + if all.len() > MOST { " …" } else { "" })
    }

    /// Describes the first condition of a property that rejects all matches of the literals before it, with one such
    /// match.
    pub(super) fn obstacle(&self, property: usize, states: &[NodeState<'_>]) -> Option<String> {
        let body = &self.protocol.invariants[property].body;
        let first = |literals: usize| {
            let mut first = None;
            self.search(&body[..literals], 0, None, states, Found::default(), &mut |found| {
                first.replace(found).is_none()
            });
            first
        };
        let place = (0..body.len()).find(|place| first(place + 1).is_none())?;
        let (Literal::If(e), found) = (&body[place], first(place)?) else { return None };
        let named = e.vars.iter().filter_map(|var| Some(format!("{var} = {}", self.show(found.get(var)?))));
        let totals = e.holes.iter().filter_map(|hole| match hole {
            Hole::Aggregate(a) => {
                Some(format!("a total of {}", self.show(&self.aggregate(a, states, &found))))
            }
            _ => None,
        });
        let values: Vec<String> = named.chain(totals).collect();
        let condition = anabranch_lang::print::body_text(&self.protocol, &body[place..=place]);
        (!values.is_empty()).then(|| format!("`{condition}` fails for {}", values.join(", ")))
    }

    /// Searches depth first through the literals from `next` on. Passes each solution to `enough` until it returns
    /// true, and returns whether it did.
    fn search<'p>(
        &'p self,
        body: &'p [Literal],
        next: usize,
        done: Option<usize>,
        states: &[NodeState<'_>],
        found: Found<'p>,
        enough: &mut dyn FnMut(Found<'p>) -> bool,
    ) -> bool {
        let Some(literal) = body.get(next) else {
            let negated = body.iter().filter_map(|l| match l {
                Literal::Atom(atom) if atom.negated => Some(atom),
                _ => None,
            });
            let mut all = negated.into_iter();
            return all.all(|atom| !self.any(atom, states, &found)) && enough(found);
        };
        let mut search_rest = |found| self.search(body, next + 1, done, states, found, enough);
        match literal {
            _ if done == Some(next) => search_rest(found),
            Literal::Atom(atom) if atom.negated => {
                // A negated atom guards the expressions after it, unless it must wait for one of their variables.
                let is_bound = |pattern: &Pattern| match pattern {
                    Pattern::Var(var) => found.get(&var.name).is_some(),
                    Pattern::Nested(nested) => nested.vars.iter().all(|var| found.get(&var.name).is_some()),
                    Pattern::Wild(_) | Pattern::Value(_) => true,
                };
                !(atom.args.iter().chain(&atom.at).all(is_bound) && self.any(atom, states, &found))
                    && search_rest(found)
            }
            Literal::Atom(atom) => {
                self.instances(atom).iter().enumerate().any(|(i, row)| {
                    let mut more = found.clone();
                    more.picks.push(i);
                    atom.args.iter().zip(row).all(|(p, v)| self.unify(p, v, &mut more)) && search_rest(more)
                }) || states.iter().any(|state| {
                    self.candidates(atom, state, &found).any(|row| {
                        let mut more = found.clone();
                        self.take(atom, state.position, row, &mut more) && search_rest(more)
                    })
                })
            }
            Literal::NewJoin(..) => unreachable!("the checks keep `new` out of properties"),
            Literal::If(e) if self.eval(e, states, &found) != Value::Bool(true) => false,
            Literal::If(e) => {
                let mut more = found;
                for hole in &e.holes {
                    if let Hole::Aggregate(a) = hole {
                        more.totals.push(self.aggregate(a, states, &more));
                    }
                }
                search_rest(more)
            }
            Literal::Let(pattern, e) => {
                let value = self.eval(e, states, &found);
                let mut more = found;
                self.unify(pattern, &value, &mut more) && search_rest(more)
            }
            Literal::For(pattern, e) => {
                let Value::List(items) = self.eval(e, states, &found) else { panic!("`for` on no list") };
                items.iter().enumerate().any(|(i, item)| {
                    let mut more = found.clone();
                    more.picks.push(i);
                    self.unify(pattern, item, &mut more) && search_rest(more)
                })
            }
        }
    }

    /// The rows of `role(r)`, which no node keeps: all instances. None for other relations.
    fn instances(&self, atom: &Atom) -> Vec<Row> {
        let RelationKind::Instances(role) = self.protocol.relation(atom.rel).kind else { return Vec::new() };
        let whole = self.protocol.family(role).0 as u16;
        let count = self.env.layout.roles[role.index()].instances;
        (0..count).map(|i| vec![Value::Addr(whole, i)]).collect()
    }

    /// Evaluates `sum(n <= ..)` or `count(..)` over the rows of all nodes. Each combination of rows counts once, even
    /// if several partitions of an instance have a copy.
    fn aggregate(&self, a: &Aggregate, states: &[NodeState<'_>], found: &Found<'_>) -> Value {
        type Located = (Value, RelId, Row);
        let mut seen: BTreeSet<(Vec<Located>, Vec<usize>, Option<Value>)> = BTreeSet::new();
        let start = Found { vars: found.vars.clone(), ..Found::default() };
        self.search(&a.over, 0, None, states, start, &mut |found| {
            let value = a.args.first().map(|e| self.eval(e, states, &found));
            let rows = found.rows.into_iter().map(|held| (self.location(held.position), held.rel, held.row));
            seen.insert((rows.collect(), found.picks, value));
            false
        });
        let values = seen.into_iter().map(|(.., value)| value);
        Value::Int(match a.function {
            AggregateFn::Sum => values
                .map(|value| match value {
                    Some(Value::Int(n)) => n,
                    other => panic!("{:?}: {other:?} is no number to add", a.place),
                })
                .sum(),
            AggregateFn::CountDistinct => values.collect::<BTreeSet<_>>().len() as i128,
            _ => values.count() as i128,
        })
    }

    /// Whether some row of some node matches a negated atom.
    fn any(&self, atom: &Atom, states: &[NodeState<'_>], found: &Found<'_>) -> bool {
        let instance = |row: &Row| {
            let mut more = Found { vars: found.vars.clone(), ..Found::default() };
            atom.args.iter().zip(row).all(|(p, v)| self.unify(p, v, &mut more))
        };
        self.instances(atom).iter().any(instance)
            || states.iter().any(|state| {
                self.candidates(atom, state, found).any(|row| {
                    let mut more = Found { vars: found.vars.clone(), ..Found::default() };
                    self.take(atom, state.position, row, &mut more)
                })
            })
    }

    /// The rows of a node that an atom may match. Rows are sorted, so a bound prefix of the columns narrows the range.
    fn candidates<'a>(
        &self,
        atom: &Atom,
        state: &NodeState<'a>,
        found: &Found<'_>,
    ) -> impl Iterator<Item = &'a Row> + use<'a> {
        static NONE: BTreeSet<Row> = BTreeSet::new();
        let own = self.protocol.relation(atom.rel).role.is_none_or(|r| r.0 == u32::from(state.position.role));
        let rows = state.rows.get(&atom.rel).filter(|_| own).unwrap_or(&NONE);
        let bound = |pattern: &Pattern| match pattern {
            Pattern::Var(var) => found.get(&var.name).cloned(),
            Pattern::Value(e) => self.leaves.eval(e.leaf.0, &[], &self.env).ok(),
            Pattern::Wild(_) | Pattern::Nested(_) => None,
        };
        let prefix: Vec<Value> = atom.args.iter().map_while(bound).collect();
        rows.range(prefix.clone()..).take_while(move |row| row.starts_with(&prefix))
    }

    /// Whether an atom matches a row, ignoring the rest of its property.
    pub(super) fn fits(&self, atom: &Atom, position: anabranch_core::node::NodePosition, row: &Row) -> bool {
        self.take(atom, position, row, &mut Found::default())
    }

    /// Matches an atom against a row and the address of its node, and binds the atom's variables.
    fn take<'p>(
        &'p self,
        atom: &'p Atom,
        position: anabranch_core::node::NodePosition,
        row: &Row,
        found: &mut Found<'p>,
    ) -> bool {
        let here = atom.at.as_ref().is_none_or(|at| self.unify(at, &self.location(position), found));
        let fits = here && atom.args.iter().zip(row).all(|(p, v)| self.unify(p, v, found));
        if fits {
            found.rows.push(Held { position, rel: atom.rel, row: row.clone() });
        }
        fits
    }

    fn unify<'p>(&'p self, pattern: &'p Pattern, value: &Value, found: &mut Found<'p>) -> bool {
        match pattern {
            Pattern::Wild(_) => true,
            Pattern::Var(var) => found.unify(&var.name, value),
            Pattern::Value(e) => {
                let constant = self.leaves.eval(e.leaf.0, &[], &self.env).ok();
                constant.unwrap_or_else(|| panic!("{:?}: no constant", e.place)) == *value
            }
            Pattern::Nested(nested) => {
                let matched = self.leaves.matches(nested.leaf.0, value, &self.env);
                let matched = matched
                    .unwrap_or_else(|| panic!("{:?}: the pattern does not fit {value:?}", nested.place));
                matched.is_some_and(|values| {
                    nested.vars.iter().zip(&values).all(|(var, value)| found.unify(&var.name, value))
                })
            }
        }
    }

    fn eval(&self, e: &Expr, states: &[NodeState<'_>], found: &Found<'_>) -> Value {
        let var =
            |v: &String| found.get(v).cloned().unwrap_or_else(|| panic!("{:?}: `{v}` is not bound", e.place));
        let hole = |hole: &Hole| match hole {
            Hole::Aggregate(a) => self.aggregate(a, states, found),
            _ => panic!("{:?}: look-ups in properties are not part of the language", e.place),
        };
        let values: Vec<Value> = e.vars.iter().map(var).chain(e.holes.iter().map(hole)).collect();
        let value = self.leaves.eval(e.leaf.0, &values, &self.env).ok();
        value.unwrap_or_else(|| panic!("{:?}: {:?} cannot be evaluated on {values:?}", e.place, e.tokens))
    }
}
