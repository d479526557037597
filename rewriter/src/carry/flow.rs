//! Which columns of a role's inputs select the rows that its rules read and write.

use crate::analysis::{sides, walk};
use crate::routing::{is_input, routable};
use anabranch_lang::ir::query::{lookups, nested_literals};
use anabranch_lang::ir::{
    AggregateFn, Expr, Head, Hole, Literal, Pattern, Place, Protocol, RelId, RelationKind, RoleId, Rule,
    RuleId,
};
use quote::ToTokens;
use std::collections::{BTreeMap, BTreeSet};

/// Where a value comes from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Source {
    /// A column of an input of the same tick.
    Input(RelId, usize),
    /// `unique()` in the same tick.
    Fresh,
}

/// All sources that a value may have; `None` if it may be anything else.
pub(super) type Sources = Option<BTreeSet<Source>>;

/// A read or write of a table or view.
pub(super) struct Access {
    pub rel: RelId,
    pub rule: RuleId,
    /// The sources of the key.
    pub sources: Sources,
    pub place: Place,
}

pub(super) struct Flow<'p> {
    p: &'p Protocol,
    role: RoleId,
    /// The name of the key in a table that has several columns to choose from.
    key: Option<&'p str>,
    statics: BTreeSet<RelId>,
    /// By event and column.
    events: BTreeMap<(RelId, usize), Sources>,
}

fn union(a: Sources, b: Sources) -> Sources {
    Some(&a? | &b?)
}

impl<'p> Flow<'p> {
    pub fn of(p: &'p Protocol, role: RoleId, key: Option<&'p str>) -> Flow<'p> {
        let mut events = BTreeMap::new();
        for (rel, relation) in
            (0..).map(RelId).zip(&p.relations).filter(|(_, r)| r.role == Some(role) && r.call.is_none())
        {
            for column in 0..relation.columns.len() {
                if is_input(relation) {
                    events.insert((rel, column), Some([Source::Input(rel, column)].into()));
                } else if relation.kind == RelationKind::Event {
                    events.insert((rel, column), Some(BTreeSet::new()));
                }
            }
        }
        let mut flow = Flow { p, role, key, statics: sides::statics(p), events };
        loop {
            let before = flow.events.clone();
            for (_, rule) in p.rules_of(role) {
                let (Head::Now { rel, args } | Head::Next { rel, args }) = &rule.head else { continue };
                for (column, e) in args.iter().enumerate() {
                    let found = flow.expr(&rule.body, e).filter(|_| matches!(rule.head, Head::Now { .. }));
                    flow.events.entry((*rel, column)).and_modify(|known| *known = union(known.take(), found));
                }
            }
            if flow.events == before {
                return flow;
            }
        }
    }

    /// Whether a relation is a table or view that can change.
    pub(crate) fn is_state(&self, rel: RelId) -> bool {
        !self.p.relation(rel).is_event() && !self.statics.contains(&rel)
    }

    /// The column that holds the key. A view has one if each of its rows depends only on rows with the same key.
    pub(crate) fn key_column(&self, rel: RelId) -> Option<usize> {
        self.key_within(rel, &[])
    }

    fn key_within(&self, rel: RelId, outer: &[RelId]) -> Option<usize> {
        let relation = self.p.relation(rel);
        if relation.kind != RelationKind::View {
            let columns = routable(relation);
            let named =
                columns.iter().copied().find(|i| self.key == Some(relation.columns[*i].name.as_str()));
            return named.or((columns.len() == 1).then(|| columns[0])).filter(|_| relation.is_table());
        }
        let inner = [outer, &[rel]].concat();
        let is_key = |column: &usize| {
            walk::writers(self.p, rel).iter().map(|id| &self.p.rules[id.index()]).all(|rule| {
                let Head::Now { args, .. } = &rule.head else { return false };
                let is_same = |(other, key, _): &(RelId, Keyed<'_>, Place)| {
                    let name = self.key_within(*other, &inner).and_then(|at| key.variable(at));
                    name.is_some() && name == args[*column].var.as_deref()
                };
                self.reads(rule).iter().all(is_same)
            })
        };
        (0..relation.columns.len()).filter(|_| !outer.contains(&rel)).find(is_key)
    }

    /// The state that a rule reads.
    fn reads<'r>(&self, rule: &'r Rule) -> Vec<(RelId, Keyed<'r>, Place)> {
        let atoms = walk::mentions(rule)
            .into_iter()
            .filter_map(|m| Some((m.rel, Keyed::Patterns(&m.atom?.args), m.place)));
        let looked_up = walk::exprs(rule).into_iter().flat_map(lookups);
        let looked_up =
            looked_up.map(|(rel, args, place)| (rel, Keyed::Values(args.iter().map(Some).collect()), place));
        atoms.chain(looked_up).filter(|(rel, ..)| self.is_state(*rel)).collect()
    }

    /// The accesses of all rules but those that define views.
    pub(crate) fn accesses(&self) -> Vec<Access> {
        let mut all = Vec::new();
        for (id, rule) in self.p.rules_of(self.role) {
            let written = match &rule.head {
                Head::Now { rel, .. } if self.p.relation(*rel).kind == RelationKind::View => continue,
                Head::Now { rel, args } | Head::Next { rel, args } => {
                    Some((*rel, args.iter().map(Some).collect()))
                }
                Head::Delete { rel, args, .. } => Some((*rel, args.iter().map(Option::as_ref).collect())),
                _ => None,
            };
            let written = written
                .filter(|(rel, _)| self.is_state(*rel))
                .map(|(rel, args)| (rel, Keyed::Values(args), rule.place));
            for (rel, key, place) in self.reads(rule).into_iter().chain(written) {
                let sources = self.key_column(rel).and_then(|at| match &key {
                    Keyed::Patterns(_) => self.variable(&rule.body, key.variable(at)?),
                    Keyed::Values(args) => self.expr(&rule.body, (*args.get(at)?)?),
                });
                all.push(Access { rel, rule: id, sources, place });
            }
        }
        all
    }

    /// Of all the literals that bind a variable, the one with the fewest sources counts.
    fn variable(&self, body: &[Literal], name: &str) -> Sources {
        let is_it = |pattern: &Pattern| matches!(pattern, Pattern::Var(v) if v.name == name);
        let mut found: Vec<BTreeSet<Source>> = Vec::new();
        for (at, literal) in body.iter().enumerate() {
            match literal {
                Literal::Atom(atom) if !atom.negated => {
                    let columns = (0..atom.args.len()).filter(|i| is_it(&atom.args[*i]));
                    found.extend(columns.filter_map(|i| self.events.get(&(atom.rel, i))?.clone()));
                }
                Literal::Let(pattern, e) if is_it(pattern) => found.extend(self.expr(&body[..at], e)),
                Literal::For(pattern, e) if is_it(pattern) => {
                    if let Some(syn::Expr::Array(items)) = e.tokens.expr() {
                        let each = items.elems.iter().map(|item| self.chosen(&body[..at], e, item));
                        found.extend(each.reduce(union).flatten());
                    }
                }
                _ => {}
            }
        }
        found.into_iter().min_by_key(BTreeSet::len)
    }

    fn expr(&self, body: &[Literal], e: &Expr) -> Sources {
        match &e.var {
            Some(name) => self.variable(body, name),
            None => self.chosen(body, e, e.tokens.expr()?),
        }
    }

    /// The sources of a part of an expression that only chooses among variables.
    fn chosen(&self, body: &[Literal], whole: &Expr, part: &syn::Expr) -> Sources {
        let of = |part: &syn::Expr| self.chosen(body, whole, part);
        let of_block = |block: &syn::Block| match &block.stmts[..] {
            [syn::Stmt::Expr(value, None)] => of(value),
            _ => None,
        };
        match part {
            syn::Expr::Paren(inner) => of(&inner.expr),
            syn::Expr::Block(block) => of_block(&block.block),
            syn::Expr::Path(path) => {
                let name = path.path.get_ident()?.to_string();
                match name.strip_prefix("__hole").and_then(|n| whole.holes.get(n.parse::<usize>().ok()?)) {
                    None => self.variable(body, &name),
                    Some(Hole::Unique) => Some([Source::Fresh].into()),
                    Some(Hole::Aggregate(a))
                        if matches!(
                            a.function,
                            AggregateFn::Choose | AggregateFn::Min | AggregateFn::Max
                        ) =>
                    {
                        self.expr(body, &a.args[0])
                    }
                    Some(_) => None,
                }
            }
            syn::Expr::MethodCall(call) => match (&*call.method.to_string(), call.args.first()) {
                ("clone", None) => of(&call.receiver),
                ("min" | "max", Some(other)) => union(of(&call.receiver), of(other)),
                _ => None,
            },
            // `if let` could shadow a variable.
            syn::Expr::If(branch)
                if !crate::analysis::rust::words(&branch.cond.to_token_stream()).contains("let") =>
            {
                union(of_block(&branch.then_branch), of(&branch.else_branch.as_ref()?.1))
            }
            _ => None,
        }
    }

    /// The rules that read an input, or an event that depends on it.
    pub(crate) fn dependent(&self, input: RelId) -> BTreeSet<RuleId> {
        let (mut rules, mut events, mut open) = (BTreeSet::new(), BTreeSet::from([input]), vec![input]);
        while let Some(event) = open.pop() {
            for id in walk::readers(self.p, event) {
                rules.insert(id);
                let head = crate::analysis::local_head(self.p, &self.p.rules[id.index()]);
                open.extend(head.filter(|head| self.p.relation(*head).is_event() && events.insert(*head)));
            }
        }
        rules
    }

    /// The rules that cannot fire without one of these inputs.
    pub(crate) fn needing(&self, mut events: BTreeSet<RelId>) -> BTreeSet<RuleId> {
        loop {
            let needs = |rule: &Rule| {
                nested_literals(&rule.body)
                    .iter()
                    .any(|l| matches!(l, Literal::Atom(a) if !a.negated && events.contains(&a.rel)))
            };
            let rules: BTreeSet<RuleId> =
                self.p.rules_of(self.role).filter(|(_, rule)| needs(rule)).map(|(id, _)| id).collect();
            let heads = rules.iter().filter_map(|id| self.p.rules[id.index()].head.relation());
            let mut more = heads
                .filter(|head| self.p.relation(*head).kind == RelationKind::Event && !events.contains(head));
            match more.find(|head| walk::writers(self.p, *head).iter().all(|id| rules.contains(id))) {
                Some(event) => events.insert(event),
                None => return rules,
            };
        }
    }

    /// The tables that a table or view consists of.
    pub fn tables(&self, rel: RelId) -> BTreeSet<RelId> {
        let (mut seen, mut open) = (BTreeSet::new(), vec![rel]);
        let is_view = |rel: RelId| self.p.relation(rel).kind == RelationKind::View;
        while let Some(rel) = open.pop() {
            if self.is_state(rel) && seen.insert(rel) && is_view(rel) {
                let rules = walk::writers(self.p, rel).into_iter().map(|id| &self.p.rules[id.index()]);
                open.extend(rules.flat_map(walk::mentions).map(|m| m.rel));
            }
        }
        seen.into_iter().filter(|rel| !is_view(*rel)).collect()
    }
}

/// The arguments of an atom, or those of a lookup or head, where `None` is `_`.
enum Keyed<'r> {
    Patterns(&'r [Pattern]),
    Values(Vec<Option<&'r Expr>>),
}

impl<'r> Keyed<'r> {
    fn variable(&self, column: usize) -> Option<&'r str> {
        match self {
            Keyed::Patterns(patterns) => match patterns.get(column)? {
                Pattern::Var(variable) => Some(&variable.name),
                _ => None,
            },
            Keyed::Values(args) => (*args.get(column)?)?.var.as_deref(),
        }
    }
}
