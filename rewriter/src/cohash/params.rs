//! Keys that depend on a param, such as `t / width`.
//!
//! Clients compute routings and know no params, and stored rows stay where an earlier value put them. So the rewrite fixes
//! the param: its default replaces it in the role's arithmetic and in the key, and a `require` refuses deployments with
//! another value. In every deployment that remains, the rules compute what they computed before.

use crate::verdict::{Evidence, Item, Outcome};
use anabranch_lang::ir::visit::VisitMut;
use anabranch_lang::ir::{Constant, Expr, Param, Protocol, RoleId};
use anabranch_lang::resolve::types::INTEGERS;
use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};

/// An integer param with its default as a typed literal.
struct Fixed<'p> {
    param: &'p Param,
    value: TokenStream,
}

impl<'p> Fixed<'p> {
    fn of(param: &'p Param) -> Option<Fixed<'p>> {
        let Some(Constant::Rust(default)) = &param.default else { return None };
        let (number, ty) = (syn::parse2::<syn::LitInt>(default.0.clone()).ok()?, param.ty.0.to_string());
        let value = format!("{}{ty}", number.base10_digits()).parse().ok();
        Some(Fixed { param, value: value.filter(|_| INTEGERS.contains(&&*ty))? })
    }

    /// Replaces the param where it is an operand. Closures and blocks may bind its name, so they are left alone.
    fn replace(&self, tokens: &TokenStream) -> TokenStream {
        let trees = Vec::from_iter(tokens.clone());
        let is_among = |tree: Option<&TokenTree>, signs: &str| matches!(tree, Some(TokenTree::Punct(sign)) if signs.contains(sign.as_char()));
        if trees
            .iter()
            .any(|tree| is_among(Some(tree), "|") || matches!(tree, TokenTree::Ident(word) if word == "let"))
        {
            return tokens.clone();
        }
        let replaced = trees.iter().enumerate().map(|(i, tree)| {
            let (before, after) = (i.checked_sub(1).map(|i| &trees[i]), trees.get(i + 1));
            let is_name = !is_among(before, ".:")
                && !is_among(after, ".:!")
                && !matches!(after, Some(TokenTree::Group(_)));
            let is_operand = is_name && (is_among(before, "+-*/%") || is_among(after, "+-*/%"));
            match tree {
                TokenTree::Ident(name) if *name == self.param.name && is_operand => self.value.clone(),
                TokenTree::Group(group) if group.delimiter() == Delimiter::Parenthesis => {
                    TokenTree::from(Group::new(group.delimiter(), self.replace(&group.stream()))).into()
                }
                other => other.clone().into(),
            }
        });
        replaced.collect()
    }

    fn occurs_in(&self, tokens: &TokenStream) -> bool {
        self.replace(tokens).to_string() != tokens.to_string()
    }
}

impl VisitMut for Fixed<'_> {
    fn expr(&mut self, e: &mut Expr) {
        e.tokens.0 = self.replace(&e.tokens.0);
        self.walk_expr(e);
    }
}

/// The integer params with which a role calculates.
fn operands(p: &Protocol, role: RoleId) -> impl Iterator<Item = Fixed<'_>> {
    p.params.iter().filter_map(Fixed::of).filter(move |fixed| {
        let mut found = false;
        for e in p.rules_of(role).flat_map(|(_, rule)| crate::analysis::walk::exprs(rule)) {
            crate::analysis::rust::each(e, &mut |e| found |= fixed.occurs_in(&e.tokens.0));
        }
        found
    })
}

/// Whether a key that co-hashing refuses may be accepted once a param is fixed.
pub(crate) fn may_help(p: &Protocol, role: RoleId) -> bool {
    operands(p, role).next().is_some()
}

/// Partitions a role with the params of the key fixed, or else with any one that helps. `None` if there is no such param.
pub(super) fn with_fixed(
    p: &Protocol,
    role: RoleId,
    key: &str,
    partition: impl Fn(&Protocol, &str) -> Outcome,
) -> Option<Outcome> {
    let (relation, expression) = key.split_at(key.find(" by ").map_or(0, |at| at + " by ".len()));
    let expression: TokenStream = expression.parse().ok()?;
    let attempt = |fixed: &mut [Fixed<'_>]| {
        let (mut text, mut expression) = (p.clone(), expression.clone());
        let mut conditions = Vec::new();
        for fixed in fixed {
            text.rules.iter_mut().filter(|rule| rule.role == role).for_each(|rule| fixed.rule(rule));
            expression = fixed.replace(&expression);
            conditions.push(format!("{} == {}", fixed.param.name, fixed.value));
        }
        text.requires.extend(conditions.iter().filter_map(|condition| crate::routing::closed(condition)));
        let mut done = partition(&text, &format!("{relation}{}", crate::routing::spaced(&expression)))?;
        done.justification.established.push(Evidence {
            item: Item { rewrite: super::NAME, name: "param" },
            because: format!(
                "the routing depends on a param, so deployments require {}",
                conditions.join(", ")
            ),
            rules: Vec::new(),
        });
        Ok(done)
    };
    let (mut named, others): (Vec<_>, Vec<_>) =
        operands(p, role).partition(|fixed| fixed.occurs_in(&expression));
    if !named.is_empty() {
        return Some(attempt(&mut named));
    }
    others.into_iter().map(|fixed| attempt(&mut [fixed])).find(Result::is_ok)
}
