//! Finds the columns whose values may depend on a generated id.
//!
//! Two protocols generate different ids for the same thing, so such a column cannot be compared, even if it holds only
//! a string or a hash derived from the id. The analysis is conservative: it may report too many columns.

use anabranch_lang::expr::idents;
use anabranch_lang::ir::query::{nested_literals, pattern_vars};
use anabranch_lang::ir::{
    AggregateFn, Call, Column, Expr, Head, Hole, Literal, Protocol, Relation, RelationKind,
};
use std::collections::{BTreeMap, BTreeSet};

/// The columns of one protocol that may depend on an id.
pub(super) struct IdColumns<'p> {
    protocol: &'p Protocol,
    /// By [`stem`] and name of the column: whether its type is `Id` itself.
    columns: BTreeMap<(&'p str, &'p str), bool>,
    /// The words in the types of such columns of responses. Clients pass these values to later requests.
    returned: BTreeSet<String>,
}

/// `charge` for `charge.done`: the relations of a call, request or state machine repeat each other's columns.
fn stem(relation: &Relation) -> &str {
    relation.name.split('.').next().unwrap_or_default()
}

impl<'p> IdColumns<'p> {
    pub fn of(protocol: &'p Protocol) -> IdColumns<'p> {
        let mut found = IdColumns { protocol, columns: BTreeMap::new(), returned: BTreeSet::new() };
        loop {
            let before = (found.columns.len(), found.returned.len());
            found.propagate();
            if before == (found.columns.len(), found.returned.len()) {
                return found;
            }
        }
    }

    pub fn contains(&self, relation: &Relation, column: &Column) -> bool {
        let own = stem(relation);
        // The output of a state machine or an external function may depend on any input, but not on the value of a
        // plain `Id`.
        let computed = relation.kind.machine().is_some() || relation.call == Some(Call::Done);
        self.columns
            .iter()
            .any(|((of, name), is_id)| *of == own && (*name == column.name || computed && !*is_id))
    }

    fn insert(&mut self, relation: &'p Relation, column: &'p Column) {
        self.columns.insert((stem(relation), column.name.as_str()), column.ty.stream().to_string() == "Id");
    }

    fn propagate(&mut self) {
        let protocol = self.protocol;
        for rule in &protocol.rules {
            let variables = self.variables(&rule.body);
            match &rule.head {
                Head::Now { rel, args } | Head::Next { rel, args } | Head::Send { rel, args, .. } => {
                    let relation = protocol.relation(*rel);
                    for (arg, column) in args.iter().zip(&relation.columns) {
                        if self.depends(arg, &variables) {
                            self.insert(relation, column);
                        }
                    }
                }
                Head::Reply { rel, args, .. } => {
                    let RelationKind::Request(request) = &protocol.relation(*rel).kind else { continue };
                    for (arg, column) in args.iter().zip(&request.reply) {
                        if self.depends(arg, &variables) {
                            idents(column.ty.stream(), &mut self.returned);
                            self.returned.insert("Id".into());
                        }
                    }
                }
                _ => {}
            }
        }
        for relation in &protocol.relations {
            for column in &relation.columns {
                let depends = match &relation.kind {
                    RelationKind::Timer(timer) => self.variables(&timer.rows).contains(column.name.as_str()),
                    RelationKind::Request(_) => {
                        let mut words = BTreeSet::new();
                        idents(column.ty.stream(), &mut words);
                        !words.is_disjoint(&self.returned)
                    }
                    _ => false,
                };
                if depends {
                    self.insert(relation, column);
                }
            }
        }
    }

    /// The variables of a body that may depend on an id.
    fn variables<'b>(&self, body: &'b [Literal]) -> BTreeSet<&'b str> {
        let mut found = BTreeSet::new();
        for literal in nested_literals(body) {
            match literal {
                Literal::Atom(atom) if !atom.negated => {
                    let relation = self.protocol.relation(atom.rel);
                    let args = atom.args.iter().zip(&relation.columns);
                    let args = args.filter(|(_, column)| self.contains(relation, column));
                    found.extend(args.flat_map(|(arg, _)| pattern_vars(arg)));
                }
                Literal::Let(pattern, value) | Literal::For(pattern, value)
                    if self.depends(value, &found) =>
                {
                    found.extend(pattern_vars(pattern));
                }
                _ => {}
            }
        }
        found
    }

    fn depends(&self, expr: &Expr, variables: &BTreeSet<&str>) -> bool {
        let in_hole = |hole: &Hole| match hole {
            Hole::Unique => true,
            Hole::Lookup { rel, args, .. } => {
                let relation = self.protocol.relation(*rel);
                relation.columns.iter().skip(args.len()).any(|column| self.contains(relation, column))
            }
            Hole::Aggregate(aggregate) => {
                !matches!(aggregate.function, AggregateFn::Count | AggregateFn::CountDistinct)
                    && aggregate.args.iter().any(|arg| self.depends(arg, variables))
            }
            Hole::NowMs | Hole::Random => false,
        };
        expr.vars.iter().any(|name| variables.contains(name.as_str())) || expr.holes.iter().any(in_hole)
    }
}
