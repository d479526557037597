//! How the rules use each role: as voters, as the owners of keys, or as a sequencer.

use super::sent_to_self;
use crate::ir::query::{atoms, nested_exprs};
use crate::ir::visit::Visit;
use crate::ir::{
    Expr, Head, Literal, Machine, Pattern, Protocol, RelId, RelationKind, RoleId, Routing, Rule, Tokens,
};
use crate::token::cursor::{is_member, is_punct, is_word};
use proc_macro2::{TokenStream, TokenTree};

/// What the rules say about a role. A use of the role that it is a part of counts as its own, except for `is_chosen_by_key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoleFacts {
    /// An expression calls `role.majority()`.
    pub uses_majority: bool,
    /// The protocol counts votes of the role: it uses the role's majority, or declares a list of its members.
    pub votes: bool,
    /// `role.of(key)`, or a request `by` a key, chooses among its instances.
    pub is_chosen_by_key: bool,
    /// It freezes the partitions of its instance, to apply a change to all of them in one order.
    pub is_sequencer: bool,
}

impl RoleFacts {
    /// The facts about `role`.
    pub fn of(p: &Protocol, role: RoleId) -> RoleFacts {
        let (name, whole) = (&p.role(role).name, &p.role(p.family(role)).name);
        let expressions = expressions(p);
        let calls = |role: &str, method: &str| {
            let is_call = |tokens: &[TokenTree], at: usize| {
                is_name(tokens, at, role)
                    && is_punct(tokens.get(at + 1), '.')
                    && is_word(tokens.get(at + 2), method)
            };
            expressions.iter().any(|tokens| occurs(tokens.stream(), &is_call))
        };
        let is_list = |tokens: &[TokenTree], at: usize| {
            is_word(tokens.get(at), "Vec")
                && is_punct(tokens.get(at + 1), '<')
                && is_word(tokens.get(at + 2), whole)
                && is_punct(tokens.get(at + 3), '>')
        };
        let uses_majority = calls(name, "majority") || calls(whole, "majority");
        let has_keyed_request = p.relations.iter().any(|relation| {
            relation.role == Some(role)
                && matches!(&relation.kind, RelationKind::Request(r) if r.by.is_some())
        });
        RoleFacts {
            uses_majority,
            votes: uses_majority
                || declared_types(p)
                    .chain(expressions.iter().copied())
                    .any(|tokens| occurs(tokens.stream(), &is_list)),
            is_chosen_by_key: has_keyed_request || calls(name, "of"),
            is_sequencer: p.rules.iter().any(|rule| acknowledges_freeze(p, rule, role)),
        }
    }
}

/// Whether the protocol may use the numbers of requests as timestamps: in the sessions of a state machine, or in a rule.
pub fn request_numbers_are_timestamps(p: &Protocol) -> bool {
    let reads_number = |rule: &Rule| {
        let is_read = |tokens: &[TokenTree], at: usize| {
            let receiver = at.checked_sub(2).filter(|receiver| !is_member(tokens, *receiver));
            is_word(tokens.get(at), "number")
                && is_member(tokens, at)
                && !receiver.is_some_and(|receiver| has_another_type(p, rule, &tokens[receiver]))
        };
        nested_exprs(rule).iter().any(|e| occurs(e.tokens.stream(), &is_read))
    };
    !p.machines.is_empty() || p.rules.iter().any(reads_number)
}

/// The requests that any instance can respond to: clients may retry them anywhere, and no rule redirects them.
pub fn spread_requests(p: &Protocol) -> Vec<RelId> {
    let is_spread = |&id: &RelId| {
        matches!(&p.relation(id).kind, RelationKind::Request(request) if request.resend && request.by.is_none())
            && !p.rules.iter().any(|rule| matches!(rule.head, Head::Redirect { rel, .. } if rel == id))
    };
    (0..p.relations.len() as u32).map(RelId).filter(is_spread).collect()
}

/// Whether the type of a state machine is built from `Sessions`.
pub fn has_sessions(p: &Protocol, machine: &Machine) -> bool {
    let mut types = p.aliases.iter().map(|alias| &alias.ty).chain(&p.uses).chain([&machine.implementation]);
    types.any(|ty| occurs(ty.stream(), &|tokens, at| is_word(tokens.get(at), "Sessions")))
}

/// Whether `token` is a variable that the rule binds to a column that is no `Req`.
fn has_another_type(p: &Protocol, rule: &Rule, token: &TokenTree) -> bool {
    let is_req = |ty: &Tokens| {
        let alias = p.aliases.iter().find(|alias| Tokens::name(&alias.name) == *ty);
        occurs(alias.map_or(ty, |alias| &alias.ty).stream(), &|tokens, at| is_word(tokens.get(at), "Req"))
    };
    let mut columns = atoms(&rule.body)
        .into_iter()
        .flat_map(|(atom, _)| atom.args.iter().zip(&p.relation(atom.rel).columns));
    columns.any(|(pattern, column)| {
        matches!(pattern, Pattern::Var(var) if is_word(Some(token), &var.name)) && !is_req(&column.ty)
    })
}

/// Whether the rule is `frozen(n, partition) @ me <~ freeze(n)`, by which each partition responds to `sequencer`.
fn acknowledges_freeze(p: &Protocol, rule: &Rule, sequencer: RoleId) -> bool {
    let (Head::Send { rel, args, .. }, [Literal::Atom(freeze)]) = (&rule.head, &rule.body[..]) else {
        return false;
    };
    sent_to_self(rule).is_some()
        && rule.role != sequencer
        && p.relation(*rel).role == Some(sequencer)
        && p.relation(freeze.rel).routing == Some(Routing::All)
        && matches!(&args[..], [_, partition] if partition.tokens == Tokens::name("partition"))
        && p.rules_of(sequencer).any(|(_, rule)| sent_to_self(rule) == Some(freeze.rel))
}

/// The tokens of all expressions.
fn expressions(p: &Protocol) -> Vec<&Tokens> {
    struct Collect<'p>(Vec<&'p Tokens>);
    impl<'p> Visit<'p> for Collect<'p> {
        fn expr(&mut self, expr: &'p Expr) {
            self.0.push(&expr.tokens);
            self.walk_expr(expr);
        }
    }
    let mut all = Collect(Vec::new());
    all.protocol(p);
    all.0
}

/// The types that the protocol spells out. A list that a rule only collects is not a declared list of members.
fn declared_types(p: &Protocol) -> impl Iterator<Item = &Tokens> {
    let of_relations = p.relations.iter().filter(|r| r.declared_by.is_none()).flat_map(|relation| {
        let request = if let RelationKind::Request(request) = &relation.kind { Some(request) } else { None };
        let columns = relation.columns.iter().chain(request.into_iter().flat_map(|request| &request.reply));
        columns.map(|column| &column.ty).chain(request.and_then(|request| request.error.as_ref()))
    });
    of_relations.chain(p.aliases.iter().map(|alias| &alias.ty)).chain(p.params.iter().map(|param| &param.ty))
}

/// Whether the token at `at` is `name`, and not a field or a later segment of a path.
fn is_name(tokens: &[TokenTree], at: usize, name: &str) -> bool {
    is_word(tokens.get(at), name) && !is_member(tokens, at)
}

/// Whether `matches` holds at some position of the stream or of a group in it. Tokens also show the arguments of macros,
/// which a syntax tree does not.
fn occurs(stream: &TokenStream, matches: &dyn Fn(&[TokenTree], usize) -> bool) -> bool {
    let tokens = Vec::from_iter(stream.clone());
    tokens.iter().enumerate().any(|(at, token)| match token {
        TokenTree::Group(group) => occurs(&group.stream(), matches),
        _ => matches(&tokens, at),
    })
}
