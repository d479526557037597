//! Hoisting: arithmetic that can cancel an `on` block moves into the block's prefix, so that its rules can be separated.
//!
//! ```text
//! on buy(req, n), stock(have)                      { stock(have - n) <+;  reply buy(req, have - n) <~; }
//! on buy(req, n), stock(have), let value = have - n { stock(value) <+;     reply buy(req, value) <~; }
//! ```
//!
//! **Precondition.**
//!
//! | item | requires |
//! |---|---|
//! | `unconditional` | each calculation that can cancel the block is evaluated for every match of the prefix |
//! | `types` | its type follows from its variables, and not from the column that it is written to |
//!
//! **Argument.** Such a calculation reads only variables of the prefix, and its failure cancels all rules of the block for
//! that match. A failing `let` at the end of the prefix does the same. If it succeeds, the variable has its value.
//!
//! An aggregate groups by the other variables of its head. Where `value` might merge groups, the head keeps its variables:
//! `qty * price` becomes `(qty, price, value).2`.

mod groups;

use crate::analysis::{Violation, walk};
use crate::cut::Moved;
use crate::keys::{is_untyped, takes_its_type};
use crate::obligations::all_or_nothing;
use crate::verdict::{Evidence, Item, Justification, Outcome, Rewritten};
use anabranch_lang::fresh::Names;
use anabranch_lang::ir::query::head_exprs;
use anabranch_lang::ir::{Expr, GroupId, Head, Literal, Pattern, Protocol, RelationKind, Rule, Tokens, Var};
use anabranch_lang::strata::fallible_prefix_exprs;
use quote::quote;
use std::collections::BTreeSet;

/// The rewrite's name in precondition items and plans.
pub(crate) const NAME: &str = "hoist";

/// The arguments of the rewrite.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Hoist {
    /// The role that has the blocks.
    pub role: String,
    /// The heads that a later step will move.
    pub heads: Vec<Moved>,
}

/// Hoists the arithmetic of the role's blocks that contain one of the step's heads.
pub fn hoist(p: &Protocol, step: &Hoist) -> Outcome {
    hoisted(p, step).map_err(|why| why.refuse(NAME))
}

/// The all-or-nothing blocks of a role in which a rule has this head.
pub(crate) fn blocks(p: &Protocol, role: &str, head: &str) -> BTreeSet<GroupId> {
    let has_head = |rule: &&Rule| {
        let name = rule.head.relation().and_then(|rel| p.relation(rel).name.split('.').next());
        p.role(rule.role).name == role && name == Some(head)
    };
    let blocks = p.rules.iter().filter(has_head).filter_map(|rule| Some(rule.on?.0));
    blocks.filter(|block| all_or_nothing(p, *block)).collect()
}

fn hoisted(p: &Protocol, step: &Hoist) -> Result<Rewritten, Violation> {
    let blocks: BTreeSet<GroupId> = step.heads.iter().flat_map(|h| blocks(p, &step.role, &h.head)).collect();
    if blocks.is_empty() {
        let message = format!("no `on` block of `{}` with these heads has arithmetic to hoist", step.role);
        return Err(Violation::new("cut", p.place, message).help("leave this step out"));
    }
    let (mut out, mut names) = (p.clone(), Names::of(p));
    for block in blocks {
        let is_member = |rule: &Rule| rule.on.is_some_and(|(id, _)| id == block);
        let mut values: Vec<(Expr, String)> = Vec::new();
        let members = Vec::from_iter(p.rules.iter().filter(|rule| is_member(rule)));
        // A `let` of a variable that the block has already would compare with it.
        let variables: BTreeSet<&str> =
            members.iter().flat_map(|rule| &rule.body).flat_map(walk::literal_vars).collect();
        for rule in &members {
            for guard in fallible_prefix_exprs(rule) {
                can_move(rule, guard)?;
                has_one_type(p, &members, guard)?;
                if values.iter().all(|(known, _)| known.tokens != guard.tokens) {
                    let name = std::iter::repeat_with(|| names.declare("value"))
                        .find(|name| !variables.contains(&**name));
                    values.push((guard.clone(), name.expect("numbers do not end")));
                }
            }
        }
        out.rules.iter_mut().filter(|rule| is_member(rule)).for_each(|rule| bind(p, rule, &values));
    }
    let heads: Vec<String> = step.heads.iter().map(|head| format!("`{head}`")).collect();
    let evidence = Evidence {
        item: Item { rewrite: NAME, name: "unconditional" },
        because: "each calculation is evaluated for every match of its block's prefix".into(),
        rules: Vec::new(),
    };
    let justification = Justification {
        tables: Vec::new(),
        title: format!("hoist: {} calculates before the block of {}", step.role, heads.join(", ")),
        established: vec![evidence],
        assumptions: Vec::new(),
    };
    Ok(Rewritten { protocol: crate::split::finish(&out)?, justification, queued_inputs: Vec::new() })
}

fn can_move(rule: &Rule, guard: &Expr) -> Result<(), Violation> {
    let own = &rule.body[rule.on.map_or(0, |(_, prefix)| prefix)..];
    if own.first().is_some_and(|first| !matches!(first, Literal::If(e) if std::ptr::eq(e, guard))) {
        let message = "this calculation cancels its `on` block only if the conditions before it hold";
        return Err(Violation::new("unconditional", guard.place, message)
            .here("in the prefix it would be evaluated for every match")
            .help("write this rule outside the block, or use `checked_sub` and its like"));
    }
    let takes_type = guard.tokens.expr().is_some_and(takes_its_type);
    if takes_type || guard.vars.is_empty() {
        return Err(Violation::new(
            "types",
            guard.place,
            "the type of this calculation depends on its column",
        )
        .here("in the prefix it has no column")
        .help("write the type of its numbers: `1u64`"));
    }
    Ok(())
}

/// Equal calculations get one variable, although `256 >> x` has the type of each column that it is written to.
fn has_one_type(p: &Protocol, block: &[&Rule], guard: &Expr) -> Result<(), Violation> {
    let uses = block.iter().flat_map(|rule| typed_head(p, &rule.head));
    let types: BTreeSet<String> =
        uses.filter(|(e, _)| e.tokens == guard.tokens).map(|(_, ty)| ty.stream().to_string()).collect();
    if types.len() > 1 && guard.tokens.expr().is_some_and(is_open) {
        let message = format!(
            "this calculation has several types in its block: `{}`",
            Vec::from_iter(types).join("`, `")
        );
        return Err(Violation::new("types", guard.place, message)
            .here("in the prefix it would have one")
            .help("write the type of its numbers: `1u64`"));
    }
    Ok(())
}

/// The arguments of a head, each with the type of its column.
fn typed_head<'p>(p: &'p Protocol, head: &'p Head) -> Vec<(&'p Expr, &'p Tokens)> {
    let Some(relation) = head.relation().map(|rel| p.relation(rel)) else { return Vec::new() };
    let types = relation.columns.iter().map(|column| &column.ty);
    match (head, &relation.kind) {
        (Head::Delete { args, .. }, _) => {
            args.iter().zip(types).filter_map(|(e, ty)| Some((e.as_ref()?, ty))).collect()
        }
        (Head::Reply { args, .. }, RelationKind::Request(request)) => {
            args.iter().zip(request.reply.iter().map(|column| &column.ty)).collect()
        }
        (Head::Refuse { error, .. }, RelationKind::Request(request)) => {
            request.error.iter().map(|ty| (error, ty)).collect()
        }
        (Head::Now { args, .. } | Head::Next { args, .. } | Head::Send { args, .. }, _) => {
            args.iter().zip(types).collect()
        }
        _ => Vec::new(),
    }
}

/// Binds the values at the end of a rule's prefix, and reads their variables in the rest of the rule.
fn bind(p: &Protocol, rule: &mut Rule, values: &[(Expr, String)]) {
    let Some((block, prefix)) = rule.on else { return };
    let before = rule.clone();
    let variable = |e: &Expr| {
        let is_guard =
            e.holes.is_empty() && fallible_prefix_exprs(&before).iter().any(|guard| guard.tokens == e.tokens);
        values
            .iter()
            .find(|(value, _)| is_guard && value.tokens == e.tokens)
            .map(|(_, name)| Expr::variable(name, e.place))
    };
    let conditions = rule.body[prefix..].iter_mut().filter_map(|literal| match literal {
        Literal::If(e) => Some(e),
        _ => None,
    });
    for e in conditions.chain(walk::head_exprs_mut(&mut rule.head)) {
        if let Some(variable) = variable(e) {
            *e = variable;
        }
    }
    let binding = |(value, name): &(Expr, String)| {
        Literal::Let(Pattern::Var(Var { name: name.clone(), place: value.place }), value.clone())
    };
    rule.body.splice(prefix..prefix, values.iter().map(binding));
    rule.on = Some((block, prefix + values.len()));
    if !groups::are_same(p, &before, rule) {
        for (e, old) in walk::head_exprs_mut(&mut rule.head).into_iter().zip(head_exprs(&before.head)) {
            if e.tokens != old.tokens {
                let vars = Vec::from_iter(old.vars.iter().chain(&e.vars).cloned());
                let (parts, last) = (
                    vars.iter().map(|name| Tokens::name(name).stream().clone()),
                    syn::Index::from(old.vars.len()),
                );
                *e = Expr { tokens: Tokens::new(quote!((#(#parts),*).#last)), vars, var: None, ..e.clone() };
            }
        }
    }
}

/// Whether an expression leaves its type, or that of a part, to its column.
fn is_open(e: &syn::Expr) -> bool {
    match e {
        syn::Expr::Paren(inner) => is_open(&inner.expr),
        syn::Expr::Tuple(parts) => parts.elems.iter().any(is_open),
        syn::Expr::Array(items) => items.elems.iter().all(is_open),
        syn::Expr::Path(name) => name.path.is_ident("None"),
        syn::Expr::Call(call) => match &*call.func {
            syn::Expr::Path(name) if name.path.is_ident("Some") => call.args.iter().any(is_open),
            syn::Expr::Path(name) => name.path.is_ident("Ok") || name.path.is_ident("Err"),
            _ => false,
        },
        _ => is_untyped(e),
    }
}
