//! Follows one input of a role through the rules of a tick, symbolically.
//!
//! Each value is a *term*: a Rust expression over the input's columns and the state of the tick. Equal terms are equal
//! values, unless they contain [`ANY`]. The names in a term say where it comes from:
//!
//! | name | value |
//! |---|---|
//! | `__column{i}` | a column of the input |
//! | `__value_{relation}_{version}_{column}(key)`, `__lookup_{relation}(key)` | what a relation holds under a key |
//! | `__any_{relation}_{column}_…`, `__any_…(term)` | a column, or something computed from a term, that may have several values for one input |
//! | `__let(term)` | a value that another expression has computed |

use super::guards::{ANY, Guards, column};
use crate::expr::may_fail;
use crate::ir::query::{aggregates, body_vars, bound, has_aggregate, head_exprs, holes, lookups};
use crate::ir::summary::is_driver;
use crate::ir::{
    AggregateFn, Atom, Expr, Head, Hole, Indexed, Literal, Protocol, RelId, RelationKind, RoleId, Rule,
    RuleId, Version,
};
use crate::strata::fallible_prefix_exprs;
use crate::substitute::{Values, substitute_all};
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use quote::{ToTokens, format_ident, quote};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// Beyond these numbers of derivations of an event, and of characters in a term, nothing is known about them.
const DERIVATIONS: usize = 32;
const CHARACTERS: usize = 4000;

/// One way in which a rule fires.
#[derive(Clone, Default)]
pub(crate) struct Firing<'p> {
    pub guards: Guards,
    /// The terms of the head's expressions.
    pub row: Vec<TokenStream>,
    /// What this rule computes that may fail.
    pub calculations: Vec<Calculation<'p>>,
    /// The terms whose failure cancels it: its own, those of its block, and those of the events that drive it.
    pub needs: BTreeSet<String>,
    /// Whether it depends on other events of the tick, as when one input of the tick is chosen.
    pub(crate) is_selective: bool,
}

/// An expression that may have an arithmetic error.
#[derive(Clone)]
pub(crate) struct Calculation<'p> {
    /// The outermost expression.
    pub expr: &'p Expr,
    pub term: TokenStream,
    /// The number of the firing's comparisons that are made before it.
    pub guards: usize,
}

/// The firings that one input causes.
pub(crate) struct Firings<'p> {
    /// `None` stands for what cannot be traced to one input: `new`, events from `<+`, and outputs of state machines.
    pub input: Option<RelId>,
    pub all: Vec<(RuleId, Firing<'p>)>,
}

impl<'p> Firings<'p> {
    /// The firings of each input of a role that leads to a rule that is `include`.
    pub fn of_role(p: &Indexed<'p>, role: RoleId, include: impl Fn(&Rule) -> bool) -> Vec<Firings<'p>> {
        let is_input = |rel: &RelId| {
            use RelationKind::{Message, Request, Start, Timer};
            let relation = p.relation(*rel);
            relation.role == Some(role) && matches!(relation.kind, Start | Message | Request(_) | Timer(_))
        };
        let inputs = (0..p.relations.len() as u32).map(RelId).filter(is_input).map(Some).chain([None]);
        let of = |input| {
            let mut walk = Walk { p, input, reached: BTreeSet::from_iter(input), fired: BTreeMap::new() };
            let rules = walk.reach(role);
            rules.iter().any(|id| include(&p.rules[id.index()])).then(|| {
                let fired =
                    |id: RuleId| Vec::from_iter(walk.fire(id).iter().map(|firing| (id, firing.clone())));
                Firings { input, all: rules.into_iter().flat_map(fired).collect() }
            })
        };
        inputs.filter_map(of).collect()
    }
}

struct Walk<'a, 'p> {
    p: &'a Indexed<'p>,
    input: Option<RelId>,
    /// The input, and the events that it may cause.
    reached: BTreeSet<RelId>,
    /// `None` while a rule is being followed.
    fired: BTreeMap<RuleId, Option<Rc<[Firing<'p>]>>>,
}

impl<'p> Walk<'_, 'p> {
    /// The rules that the input may drive.
    fn reach(&mut self, role: RoleId) -> BTreeSet<RuleId> {
        let (p, mut rules) = (self.p, BTreeSet::new());
        let mut open = match self.input {
            Some(input) => p.ids_with_atom(input).to_vec(),
            None => p.rules_of(role).map(|(id, _)| id).collect(),
        };
        while let Some(id) = open.pop() {
            let rule = p.rule(id);
            if rule.role == role
                && rule.body.iter().any(|literal| self.is_untraced(literal) || self.event(literal).is_some())
                && rules.insert(id)
                && let Some(event) = derived_event(p, rule)
                && self.reached.insert(event)
            {
                open.extend(p.ids_with_atom(event));
            }
        }
        rules
    }

    fn is_untraced(&self, literal: &Literal) -> bool {
        let is_deferred = |rel| self.p.with_head(rel).any(|rule| matches!(rule.head, Head::Next { .. }));
        self.input.is_none()
            && match literal {
                Literal::Atom(atom) if is_driver(self.p, atom) => {
                    let kind = &self.p.relation(atom.rel).kind;
                    atom.version == Version::New || kind.machine().is_some() || is_deferred(atom.rel)
                }
                other => matches!(other, Literal::NewJoin(..)),
            }
    }

    /// The literal as an atom of an event that the input may cause.
    fn event<'l>(&self, literal: &'l Literal) -> Option<&'l Atom> {
        let Literal::Atom(atom) = literal else { return None };
        Some(atom).filter(|atom| !atom.negated && self.reached.contains(&atom.rel))
    }

    /// The derivations of an event. One without a row stands for any derivation.
    fn derivations(&mut self, event: RelId) -> Vec<Firing<'p>> {
        let p = self.p;
        if Some(event) == self.input {
            return vec![Firing {
                row: (0..p.relation(event).named()).map(column).collect(),
                ..Firing::default()
            }];
        }
        let writers = p.ids_with_head(event).iter().filter(|id| derived_event(p, p.rule(**id)).is_some());
        let all = Vec::from_iter(writers.flat_map(|id| self.fire(*id).to_vec()));
        if all.len() > DERIVATIONS { vec![Firing::default()] } else { all }
    }

    fn fire(&mut self, id: RuleId) -> Rc<[Firing<'p>]> {
        if let Some(known) = self.fired.get(&id) {
            return known.clone().unwrap_or_else(|| Rc::new([Firing::default()]));
        }
        self.fired.insert(id, None);
        let (p, rule, mut all) = (self.p, self.p.rule(id), Vec::new());
        for (driver, literal) in rule.body.iter().enumerate() {
            let mut open = Vec::from_iter(self.is_untraced(literal).then(Firing::default));
            if let Some(atom) = self.event(literal) {
                open.extend(
                    self.derivations(atom.rel).iter().map(|from| Firing::default().joined(atom, from)),
                );
            }
            for (at, literal) in rule.body.iter().enumerate() {
                let mut next = Vec::new();
                open.retain(|firing| !self.is_other_request(firing, literal));
                for mut firing in open {
                    firing.end_prefix(p, rule, at);
                    let tied = self.event(literal).filter(|atom| at != driver && self.is_tied(&firing, atom));
                    match tied.map(|atom| (atom, self.derivations(atom.rel))) {
                        // The same firing is found from that atom.
                        Some(_) if at < driver => {}
                        Some((atom, from)) if next.len() < DERIVATIONS && !from.is_empty() => {
                            next.extend(from.iter().map(|from| firing.clone().joined(atom, from)));
                        }
                        _ => {
                            firing.is_selective |= at != driver && self.event(literal).is_some();
                            next.push(firing);
                        }
                    }
                }
                next.iter_mut().for_each(|firing| firing.literal(p, rule, literal));
                open = next;
            }
            for mut firing in open {
                firing.end_prefix(p, rule, rule.body.len());
                all.push(firing.with_head(rule));
            }
        }
        let all: Rc<[Firing<'p>]> = all.into();
        self.fired.insert(id, Some(all.clone()));
        all
    }

    /// Whether an atom has the `Req` of the input, so that its row comes from that input too.
    fn is_tied(&self, firing: &Firing<'_>, atom: &Atom) -> bool {
        let is_req = |pattern| firing.guards.pattern(pattern).is_some_and(|term| is_column(&term, 0));
        self.input.is_some_and(|input| matches!(self.p.relation(input).kind, RelationKind::Request(_)))
            && atom.args.iter().any(is_req)
    }

    /// Whether a literal asks for another kind of request under the `Req` of the input, which nothing matches.
    fn is_other_request(&self, firing: &Firing<'_>, literal: &Literal) -> bool {
        let Literal::Atom(atom) = literal else { return false };
        let is_req = |pattern| firing.guards.pattern(pattern).is_some_and(|term| is_column(&term, 0));
        let is_request = |rel| matches!(self.p.relation(rel).kind, RelationKind::Request(_));
        self.input.is_some_and(|input| is_request(input) && input != atom.rel)
            && is_request(atom.rel)
            && !atom.negated
            && atom.args.first().is_some_and(is_req)
    }
}

impl<'p> Firing<'p> {
    /// A rule's firing for any input.
    pub fn of_rule(p: &Protocol, rule: &'p Rule) -> Firing<'p> {
        let mut firing = Firing::default();
        rule.body.iter().for_each(|literal| firing.literal(p, rule, literal));
        firing.with_head(rule)
    }

    fn joined(mut self, atom: &Atom, from: &Firing<'_>) -> Firing<'p> {
        self.guards.extend(&from.guards);
        self.needs.extend(from.needs.iter().cloned());
        self.is_selective |= from.is_selective;
        atom.args.iter().zip(&from.row).for_each(|(pattern, term)| self.guards.destructure(pattern, term));
        self
    }

    fn literal(&mut self, p: &Protocol, rule: &Rule, literal: &'p Literal) {
        match literal {
            Literal::Atom(atom) => {
                self.is_selective |= atom.negated && p.relation(atom.rel).is_event();
                self.guards.atom(p, atom);
                for (index, pattern) in atom.args.iter().enumerate() {
                    for variable in bound(pattern) {
                        let name = format_ident!("{ANY}_{}_{index}_{}", atom.rel.0, variable.name);
                        self.guards.values.entry(variable.name.clone()).or_insert(quote!(#name));
                    }
                }
            }
            Literal::NewJoin(inner, _) => {
                // It is evaluated like a view.
                let known = self.calculations.len();
                inner.iter().for_each(|literal| self.literal(p, rule, literal));
                self.calculations.truncate(known);
            }
            Literal::If(e) => {
                let term = self.calculate(rule, e, None);
                syn::parse2(term).iter().for_each(|condition| self.guards.condition(condition));
            }
            Literal::Let(pattern, e) => {
                let term = self.calculate(rule, e, None);
                self.guards.destructure(pattern, &computed(term));
            }
            Literal::For(pattern, e) => {
                let items = computed(self.calculate(rule, e, None));
                self.guards.destructure(pattern, &any(e, items));
            }
        }
    }

    /// At the end of an `on` block's prefix, notes the calculations that cancel all rules of the block.
    fn end_prefix(&mut self, p: &Indexed<'p>, rule: &Rule, at: usize) {
        let Some((block, _)) = rule.on.filter(|(_, prefix)| *prefix == at) else { return };
        for other in p.in_block(Some(block)) {
            for e in fallible_prefix_exprs(other) {
                let own = other.body[at..]
                    .iter()
                    .filter_map(|l| if let Literal::If(e) = l { Some(e) } else { None });
                let conditions = own.take_while(|condition| !std::ptr::eq(*condition, e));
                let parts = conditions.chain([e]).map(|part| self.term(part, None));
                self.note(e, quote!(#((#parts))&&*));
            }
        }
    }

    fn with_head(mut self, rule: &'p Rule) -> Firing<'p> {
        let exprs = head_exprs(&rule.head);
        let group = exprs.iter().any(|e| has_aggregate(e)).then(|| {
            let numbers = aggregates(rule)
                .iter()
                .any(|a| matches!(a.function, AggregateFn::Index | AggregateFn::IndexBy));
            let keys = exprs.iter().flat_map(|e| lookups(e)).flat_map(|(_, key, _)| key);
            let mut names = Vec::from_iter(exprs.iter().copied().chain(keys).flat_map(|e| &e.vars));
            names
                .extend(body_vars(&rule.body).into_iter().map(|variable| &variable.name).filter(|_| numbers));
            let terms = names.into_iter().filter_map(|name| self.guards.values.get(name));
            quote!(#(#terms),*)
        });
        self.is_selective |= group.is_some();
        self.row = exprs.into_iter().map(|e| computed(self.calculate(rule, e, group.as_ref()))).collect();
        self
    }

    /// The term of an outermost expression. `group` has the terms that an aggregated head groups by.
    fn calculate(&mut self, rule: &Rule, e: &'p Expr, group: Option<&TokenStream>) -> TokenStream {
        let term = self.term(e, group);
        let mut sums = Vec::new();
        for hole in holes(e) {
            let Hole::Aggregate(aggregate) = hole else { continue };
            for argument in aggregate.args.iter().filter(|argument| is_fallible(argument)) {
                self.note(e, self.term(argument, None));
            }
            if aggregate.function == AggregateFn::Sum {
                sums.push(of_group(computed(self.term(&aggregate.args[0], None))));
            }
        }
        let is_of_block = || fallible_prefix_exprs(rule).iter().any(|other| std::ptr::eq(*other, e));
        if (is_fallible(e) || !sums.is_empty()) && !is_of_block() {
            let leaf = e.leaf.0;
            self.note(
                e,
                group.map_or(
                    term.clone(),
                    |group| quote!([#term, #(#sums + #sums,)* __let((#leaf, #group).is_empty())]),
                ),
            );
        }
        term
    }

    fn note(&mut self, expr: &'p Expr, term: TokenStream) {
        self.needs.insert(identity(&term));
        self.calculations.push(Calculation { expr, term, guards: self.guards.comparisons.len() });
    }

    fn term(&self, e: &Expr, group: Option<&TokenStream>) -> TokenStream {
        let value = |name: &String| self.guards.values.get(name).cloned().unwrap_or_else(|| any(e, quote!()));
        if let Some(name) = &e.var {
            return value(name);
        }
        let mut values = Values::from_iter(e.vars.iter().map(|name| (name.clone(), value(name))));
        for (number, hole) in e.holes.iter().enumerate() {
            let term = match hole {
                Hole::Lookup { rel, args, .. } => {
                    let (name, key) =
                        (format_ident!("__lookup_{}", rel.0), args.iter().map(|e| self.term(e, None)));
                    quote!(#name(#(#key),*))
                }
                Hole::Aggregate(aggregate) => {
                    use AggregateFn::{Choose, Collect, Greatest, Least, Max, MaxBy, Min, MinBy, Sum};
                    let (leaf, last) =
                        (e.leaf.0, aggregate.args.last().map(|e| computed(self.term(e, None))));
                    match (aggregate.function, last) {
                        // If another input's value is chosen, this input causes nothing here.
                        (Choose | Min | Max | MinBy | MaxBy, Some(value)) => value,
                        // The group tells the results apart, but does not add to their range.
                        (Sum | Collect | Least | Greatest, Some(value)) => {
                            let value = of_group(value);
                            quote!(__let([#value, (#leaf, #number, #group).is_empty()]))
                        }
                        _ => quote!(__let((#leaf, #number, #group).is_empty())),
                    }
                }
                Hole::NowMs => quote!(__now),
                Hole::Unique | Hole::Random => any(e, quote!()),
            };
            values.insert(format!("__hole{number}"), term);
        }
        let (tokens, terms) = (e.tokens.stream(), values.values());
        let term = substitute_all(tokens, &values).unwrap_or_else(|| quote!([#tokens, #(#terms),*]));
        if term.to_string().len() > CHARACTERS { any(e, quote!()) } else { term }
    }
}

/// Whether an expression, or the key of one of its lookups, may have an arithmetic error.
fn is_fallible(e: &Expr) -> bool {
    e.var.is_none() && may_fail(e.tokens.stream())
        || lookups(e).iter().flat_map(|(_, key, _)| *key).any(is_fallible)
}

/// The event that a rule derives in this tick.
pub(super) fn derived_event(p: &Protocol, rule: &Rule) -> Option<RelId> {
    let Head::Now { rel, .. } = rule.head else { return None };
    Some(rel).filter(|rel| p.relation(*rel).kind == RelationKind::Event)
}

/// The text by which terms are compared.
pub(super) fn identity(term: &TokenStream) -> String {
    let mut trees = term.clone().into_iter();
    match (trees.next(), trees.next()) {
        (Some(TokenTree::Group(only)), None) if only.delimiter() == Delimiter::Parenthesis => {
            only.stream().to_string()
        }
        _ => term.to_string(),
    }
}

pub(crate) fn is_column(term: &TokenStream, index: usize) -> bool {
    term.to_string() == column(index).to_string()
}

fn computed(term: TokenStream) -> TokenStream {
    let is_name = term.clone().into_iter().count() == 1 && syn::parse2::<syn::Ident>(term.clone()).is_ok();
    if is_name { term } else { quote!(__let(#term)) }
}

fn any(e: &Expr, from: TokenStream) -> TokenStream {
    let name = format_ident!("{ANY}_of{}", e.leaf.0);
    quote!(#name(#from))
}

/// An aggregate over all values of a term has one value.
fn of_group(term: TokenStream) -> TokenStream {
    term.to_string().replace(ANY, "__all").parse().unwrap_or_else(|_| term.into_token_stream())
}
