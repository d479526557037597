//! The effects of a rule that matter when it moves to another node. All proof obligations read this table.

use crate::analysis::rust::{calls_method, each};
use crate::analysis::{sides, walk};
use anabranch_lang::expr;
use anabranch_lang::ir::query::head_exprs;
use anabranch_lang::ir::summary::{Generated, Summary};
use anabranch_lang::ir::{
    AggregateFn, Expr, GroupId, Head, Hole, Literal, Pattern, Place, Protocol, RelId, RelationKind, Rule,
    RuleId, Version,
};
use anabranch_lang::resolve::types::{INTEGERS, is_builtin};
use anabranch_lang::strata::fallible_prefix_exprs;
use anabranch_lang::token::cursor::{is_member, is_punct};
use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use std::collections::BTreeSet;
use syn::ext::IdentExt as _;

/// A rule's [`Summary`], extended by what depends on the rest of the protocol.
pub(crate) struct Effects<'p> {
    pub rule: &'p Rule,
    /// Its reads, including static relations and look-ups.
    pub reads: Vec<walk::Mention<'p>>,
    /// The local relation that it writes.
    pub writes: Option<RelId>,
    /// The message that it sends.
    pub sends: Option<RelId>,
    /// The request that it responds to. A redirection counts as a response.
    pub answers: Option<RelId>,
    /// Whether it redirects the client.
    pub(crate) redirects: bool,
    /// Where it reads `now_ms()`, which is the same in all rules of a tick.
    pub clock: Option<Place>,
    /// Where it calls `unique()` or `random()`, which give one value per binding.
    pub(crate) generates_value: Option<Place>,
    /// Its `on` block, if the block's rules share values that the prefix generates.
    pub shares: Option<GroupId>,
    /// Its `on` block, if that is all-or-nothing: one of its rules has arithmetic on the prefix that may fail.
    pub whole: Option<GroupId>,
    /// The types among whose values it chooses by the tick's seed, and so in the same way as all rules of a tick.
    /// `None` stands for any type, and for numbering the body's matches.
    pub(crate) choice_types: Vec<(Option<String>, Place)>,
    /// Where it numbers all bindings of the tick.
    pub numbers: Option<Place>,
    /// Where it detects a node's first tick without `start`: by `replaced`, by `new` or `old` of a row that needs no
    /// input, or by storing a fact that holds only until the first input.
    pub starts: Option<Place>,
    /// Whether it only records that the node was replaced, and no rule observes when that record appears.
    pub(crate) records_replacement: bool,
}

impl<'p> Effects<'p> {
    /// The effects of all rules of a protocol.
    pub fn of(p: &'p Protocol) -> Vec<Effects<'p>> {
        let initial = sides::initial(p);
        let first =
            FirstTick { statics: sides::statics(p), spontaneous: sides::spontaneous(p, &initial), initial };
        walk::ids(p).map(|id| Effects::of_rule(p, &first, id)).collect()
    }

    /// Whether the rule acts once per tick, so that splitting the tick would repeat the effect.
    pub(crate) fn is_of_tick(&self, p: &Protocol) -> bool {
        self.generates_value.is_some()
            || self.numbers.is_some()
            || !self.choice_types.is_empty()
            || self.sends.is_some_and(|rel| p.relation(rel).delivery.once)
    }

    fn of_rule(p: &'p Protocol, first: &FirstTick, id: RuleId) -> Effects<'p> {
        let rule = &p.rules[id.index()];
        let Summary { reads, writes, sends, answers, generates, .. } = Summary::of(p, rule);
        let prefix = rule.on.filter(|(_, n)| {
            let shared = Generated::by(walk::body_exprs(&rule.body[..*n]));
            shared.per_binding.or(shared.clock).is_some()
        });
        let mut effects = Effects {
            rule,
            writes,
            sends,
            answers,
            redirects: matches!(rule.head, Head::Redirect { .. }),
            clock: generates.clock,
            generates_value: generates.per_binding,
            shares: prefix.map(|(group, _)| group),
            whole: rule.on.map(|(group, _)| group).filter(|group| all_or_nothing(p, *group)),
            choice_types: Vec::new(),
            numbers: None,
            starts: first.detected_by(p, rule),
            records_replacement: records_replacement(p, rule),
            reads,
        };
        effects.choice_types(p);
        effects
    }

    /// Records the uses of `choose` and `index`.
    fn choice_types(&mut self, p: &Protocol) {
        for hole in head_exprs(&self.rule.head).into_iter().flat_map(walk::holes) {
            let Hole::Aggregate(a) = hole else { continue };
            match a.function {
                AggregateFn::Choose => {
                    self.choice_types.push((choice_type(p, self.rule, &a.args[0]), a.place))
                }
                AggregateFn::Index | AggregateFn::IndexBy => {
                    self.numbers = Some(a.place);
                    self.choice_types.push((None, a.place));
                }
                _ => {}
            }
        }
    }
}

/// The type among whose values a rule chooses, if no other type shares its choices. All integer types count as one,
/// since 1 is the same value in each.
fn choice_type(p: &Protocol, rule: &Rule, what: &Expr) -> Option<String> {
    let chosen = |x: &Pattern| matches!(x, Pattern::Var(v) if Some(&v.name) == what.var.as_ref());
    let bound = rule.body.iter().find_map(|literal| match literal {
        Literal::Atom(a) if !a.negated => {
            let column = a.args.iter().position(chosen)?;
            Some(p.relation(a.rel).columns[column].ty.stream().to_string())
        }
        _ => None,
    });
    let ty = bound.filter(|ty| is_builtin(p, ty))?;
    match ty.as_str() {
        "Req" | "Id" => Some(ty),
        number if INTEGERS.contains(&number) => Some("u64".into()),
        _ => None,
    }
}

/// The relations that a node has or derives without any input.
struct FirstTick {
    statics: BTreeSet<RelId>,
    initial: BTreeSet<RelId>,
    spontaneous: BTreeSet<RelId>,
}

impl FirstTick {
    /// Where a rule detects a node's first tick.
    fn detected_by(&self, p: &Protocol, rule: &Rule) -> Option<Place> {
        let keeps = sides::derived_without_input(p, rule, &self.initial)
            .is_some_and(|rel| p.relation(rel).is_table());
        // An input in the first tick may prevent a row that a first tick without input would have stored.
        if keeps && !sides::only_gains_matches(p, rule, &self.statics) {
            return Some(rule.place);
        }
        rule.body.iter().find_map(|literal| self.read(p, literal))
    }

    fn read(&self, p: &Protocol, literal: &Literal) -> Option<Place> {
        let inside = walk::body_mentions(std::slice::from_ref(literal));
        // A join becomes true with the last of its rows.
        let may_hold = |m: &walk::Mention<'_>| m.may_hold(&self.initial);
        let fixed = inside.iter().all(|m| self.statics.contains(&m.rel));
        let first = |m: &&walk::Mention<'_>| {
            let comes = self.spontaneous.contains(&m.rel);
            match m.form {
                _ if m.joined => fixed || comes && inside.iter().all(may_hold),
                walk::Form::Atom { version: Version::New, .. } => comes || self.statics.contains(&m.rel),
                walk::Form::Atom { version: Version::Old, .. } => comes,
                _ => p.roles.iter().any(|role| role.replaced == Some(m.rel)),
            }
        };
        inside.iter().find(first).map(|m| m.place)
    }
}

/// Whether an `on` block is cancelled for some matches of its prefix, because one of its rules has arithmetic on the
/// prefix that may fail.
pub(crate) fn all_or_nothing(p: &Protocol, group: GroupId) -> bool {
    let rules = || p.rules.iter().filter(|r| r.on.is_some_and(|(g, _)| g == group));
    rules().count() > 1 && rules().any(|rule| !fallible_prefix_exprs(rule).is_empty())
}

/// Whether a rule is `t(..) <= replaced()`, where `t` is durable and never read with `old` or `new`. The row could then
/// equally have been written in a separate tick, before any input. If `t` were volatile, that would depend on which
/// nodes have a disk, and which writes to it first: until then, `replaced` fires again after each crash.
fn records_replacement(p: &Protocol, rule: &Rule) -> bool {
    let ([Literal::Atom(atom)], Head::Now { rel, args }) = (&rule.body[..], &rule.head) else { return false };
    // A generated id does not depend on when it is generated.
    let ignores_time = !args.iter().any(|e| takes(e, |hole| *hole != Hole::Unique));
    let note = p.role(rule.role).replaced == Some(atom.rel) && !atom.negated && ignores_time;
    note && p.relation(*rel).is_table() && p.relation(*rel).durable && !change_is_observed(p, *rel)
}

/// Whether a rule reads `old` or `new` of a table, or of a relation derived from it without an event.
fn change_is_observed(p: &Protocol, table: RelId) -> bool {
    let mut over = BTreeSet::from([table]);
    loop {
        let before = over.len();
        for rule in &p.rules {
            let read = walk::mentions(rule);
            if let Head::Now { rel, .. } = &rule.head
                && read.iter().any(|m| over.contains(&m.rel))
                && !read.iter().any(|m| m.drives(p))
            {
                over.insert(*rel);
            }
        }
        if over.len() == before {
            break;
        }
    }
    let change = |m: &walk::Mention<'_>| {
        over.contains(&m.rel) && (m.joined || m.atom.is_some_and(|atom| atom.version != Version::Now))
    };
    p.rules.iter().any(|rule| walk::mentions(rule).iter().any(change))
}

fn takes(e: &Expr, what: impl Fn(&Hole) -> bool) -> bool {
    walk::holes(e).into_iter().any(what)
}

/// Where a protocol reads a value that changes when a role is partitioned: the partition number in that role's own
/// rules, or, anywhere, its number of partitions or the partition of a value.
pub(crate) fn counts_partitions(p: &Protocol, role: anabranch_lang::ir::RoleId) -> Option<(String, Place)> {
    let name = &p.role(role).name;
    let asks = |e: &Expr, own: bool| {
        let mut found = None;
        each(e, &mut |e| found = found.take().or_else(|| partitions(e.tokens.stream().clone(), name, own)));
        found.map(|what| (what, e.place))
    };
    let rules = p.rules.iter().flat_map(|r| walk::exprs(r).into_iter().map(move |e| (e, r.role == role)));
    let timers = p.relations.iter().filter_map(|r| match &r.kind {
        RelationKind::Timer(t) => Some((r.role == Some(role), &t.rows)),
        _ => None,
    });
    let rows = timers.flat_map(|(own, rows)| walk::body_exprs(rows).into_iter().map(move |e| (e, own)));
    let rest = anabranch_lang::ir::query::other_exprs(p).into_iter().map(|e| (e, false));
    rules.chain(rows).chain(rest).find_map(|(e, own)| asks(e, own))
}

fn partitions(tokens: TokenStream, role: &str, own: bool) -> Option<String> {
    const HARMLESS: [&str; 8] = ["len", "is_empty", "majority", "at", "of", "after", "iter", "contains"];
    // A function that receives the role may call these methods, so every other use counts.
    let free = expr::free(&syn::parse2(without_calls(tokens.clone(), role, &HARMLESS)).ok()?);
    let is_used = |name: &str| free.iter().any(|f| f.ident.unraw() == name);
    if own && is_used("partition") {
        return Some("partition".into());
    }
    let mut methods = ["partitions", "partition_of"].into_iter();
    let called = methods.find(|method| calls_method(&tokens, role, method));
    is_used(role).then(|| called.map_or_else(|| role.into(), |method| format!("{role}.{method}")))
}

/// Replaces a name by `()` wherever one of these methods is called on it.
fn without_calls(tokens: TokenStream, name: &str, methods: &[&str]) -> TokenStream {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    let at = |i: usize| match &tokens[i..] {
        [TokenTree::Group(g), ..] => {
            Group::new(g.delimiter(), without_calls(g.stream(), name, methods)).into()
        }
        [TokenTree::Ident(of), dot, TokenTree::Ident(method), ..]
            if of == name
                && !is_member(&tokens, i)
                && is_punct(Some(dot), '.')
                && methods.iter().any(|m| method == m) =>
        {
            Group::new(Delimiter::Parenthesis, TokenStream::new()).into()
        }
        _ => tokens[i].clone(),
    };
    (0..tokens.len()).map(at).collect()
}
