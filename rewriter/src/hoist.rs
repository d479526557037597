//! Hoisting: arithmetic that can cancel an `on` block moves into the block's prefix, so that its rules can be separated.
//!
//! ```text
//! on buy(req, n), stock(have)                      { stock(have - n) <+;  reply buy(req, have - n) <~; }
//! on buy(req, n), stock(have), let value = have - n { stock(value) <+;     reply buy(req, value) <~; }
//! ```
//!
//! **Precondition.**
//!
//! | item | asks |
//! |---|---|
//! | `unconditional` | each calculation that can cancel the block is evaluated for every match of the prefix |
//! | `types` | its type follows from its variables, and not from the column that it is written to |
//!
//! **Argument.** Such a calculation reads only variables of the prefix, and its failure cancels all rules of the block for
//! that match. A failing `let` at the end of the prefix does the same. If it succeeds, the variable has its value.

use crate::analysis::{Against, walk};
use crate::cut::Cut;
use crate::obligations::all_or_nothing;
use crate::verdict::{Evidence, Item, Justification, Outcome, Rewritten};
use anabranch_lang::fresh::Names;
use anabranch_lang::ir::{Expr, GroupId, Literal, Pattern, Protocol, Rule, Var};
use anabranch_lang::strata::guarding;
use std::collections::BTreeSet;

/// The rewrite's name in items and plans.
pub const NAME: &str = "hoist";

/// Hoists the arithmetic of the role's blocks that contain one of the cut's heads. The cut's `part` is not used.
pub fn hoist(p: &Protocol, cut: &Cut) -> Outcome {
    hoisted(p, cut).map_err(|why| why.refuse(NAME))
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

fn hoisted(p: &Protocol, cut: &Cut) -> Result<Rewritten, Against> {
    let blocks: BTreeSet<GroupId> = cut.heads.iter().flat_map(|h| blocks(p, &cut.role, &h.head)).collect();
    if blocks.is_empty() {
        let message = format!("no `on` block of `{}` with these heads has arithmetic to hoist", cut.role);
        return Err(Against::new("cut", p.place, message).help("leave this step out"));
    }
    let (mut out, mut names) = (p.clone(), Names::of(p));
    for block in blocks {
        let is_member = |rule: &Rule| rule.on.is_some_and(|(id, _)| id == block);
        let mut values: Vec<(Expr, String)> = Vec::new();
        for rule in p.rules.iter().filter(|rule| is_member(rule)) {
            for guard in guarding(rule) {
                if !cut.force {
                    can_move(rule, guard)?;
                }
                if values.iter().all(|(known, _)| known.tokens != guard.tokens) {
                    values.push((guard.clone(), names.declare("value")));
                }
            }
        }
        out.rules.iter_mut().filter(|rule| is_member(rule)).for_each(|rule| bind(rule, &values));
    }
    let heads: Vec<String> = cut.heads.iter().map(|head| format!("`{head}`")).collect();
    let evidence = Evidence {
        item: Item { rewrite: NAME, name: "unconditional" },
        because: "each calculation is evaluated for every match of its block's prefix".into(),
        rules: Vec::new(),
    };
    let justification = Justification {
        title: format!("hoist: {} calculates before the block of {}", cut.role, heads.join(", ")),
        established: vec![evidence],
        assumptions: Vec::new(),
    };
    Ok(Rewritten { protocol: crate::split::finish(&out)?, justification })
}

fn can_move(rule: &Rule, guard: &Expr) -> Result<(), Against> {
    let own = &rule.body[rule.on.map_or(0, |(_, prefix)| prefix)..];
    if own.first().is_some_and(|first| !matches!(first, Literal::If(e) if std::ptr::eq(e, guard))) {
        let message = "this calculation cancels its `on` block only if the conditions before it hold";
        return Err(Against::new("unconditional", guard.place, message)
            .here("in the prefix it would be evaluated for every match")
            .help("write this rule outside the block, or use `checked_sub` and its like"));
    }
    let is_open = syn::parse2(guard.tokens.0.clone()).is_ok_and(|e| crate::keys::takes_its_type(&e));
    if is_open || guard.vars.is_empty() {
        return Err(Against::new("types", guard.place, "the type of this calculation depends on its column")
            .here("in the prefix it has no column")
            .help("write the type of its numbers: `1u64`"));
    }
    Ok(())
}

/// Binds the values at the end of a rule's prefix, and reads their variables in the rest of the rule.
fn bind(rule: &mut Rule, values: &[(Expr, String)]) {
    let Some((block, prefix)) = rule.on else { return };
    let guards: Vec<Expr> = guarding(rule).into_iter().cloned().collect();
    let conditions = rule.body[prefix..].iter_mut().filter_map(|literal| match literal {
        Literal::If(e) => Some(e),
        _ => None,
    });
    for e in conditions.chain(walk::head_exprs_mut(&mut rule.head)) {
        let is_guard = e.holes.is_empty() && guards.iter().any(|guard| guard.tokens == e.tokens);
        if let Some((_, name)) = values.iter().find(|(value, _)| is_guard && value.tokens == e.tokens) {
            *e = Expr::variable(name, e.place);
        }
    }
    let binding = |(value, name): &(Expr, String)| {
        Literal::Let(Pattern::Var(Var { name: name.clone(), place: value.place }), value.clone())
    };
    rule.body.splice(prefix..prefix, values.iter().map(binding));
    rule.on = Some((block, prefix + values.len()));
}
