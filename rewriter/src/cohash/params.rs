//! Keys that depend on a param, such as `t / width`.
//!
//! Clients compute routings and know no params, and stored rows stay where an earlier value put them. So the rewrite fixes
//! the param: its default replaces it in the role's arithmetic and in the key, and a `require` refuses deployments with
//! another value. In every deployment that remains, the rules compute what they computed before.

use crate::verdict::{Evidence, Item, Outcome};
use anabranch_lang::ir::visit::VisitMut;
use anabranch_lang::ir::{Constant, Expr, Param, Protocol, RoleId};
use anabranch_lang::resolve::types::INTEGERS;
use anabranch_lang::substitute::{Values, substitute};
use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// The item that a step establishes if it fixes params.
pub(crate) const ITEM: &str = "param";

/// An integer param with its default as a typed literal.
struct Fixed<'p> {
    param: &'p Param,
    value: TokenStream,
}

impl<'p> Fixed<'p> {
    fn of(param: &'p Param) -> Option<Fixed<'p>> {
        let Some(Constant::Rust(default)) = &param.default else { return None };
        let (number, ty) =
            (syn::parse2::<syn::LitInt>(default.stream().clone()).ok()?, param.ty.stream().to_string());
        let value = format!("{}{ty}", number.base10_digits()).parse().ok();
        Some(Fixed { param, value: value.filter(|_| INTEGERS.contains(&&*ty))? })
    }

    fn replace(&self, tokens: &TokenStream) -> TokenStream {
        substitute(tokens, &Values::from([(self.param.name.clone(), self.value.clone())]), is_operand)
    }

    /// The condition of its `require`.
    fn condition(&self) -> String {
        format!("{} == {}", self.param.name, self.value)
    }

    fn occurs_in(&self, tokens: &TokenStream) -> bool {
        self.replace(tokens).to_string() != tokens.to_string()
    }
}

/// Selects the operands of arithmetic outside closures and blocks, which keys are made of. Elsewhere the param stays, and has the
/// same value.
fn is_operand(trees: &[TokenTree], index: usize) -> bool {
    let is_among = |tree: Option<&TokenTree>, signs: &str| matches!(tree, Some(TokenTree::Punct(sign)) if signs.contains(sign.as_char()));
    let binds = |tree: &TokenTree| {
        is_among(Some(tree), "|") || matches!(tree, TokenTree::Ident(word) if word == "let")
    };
    let (before, after) = (index.checked_sub(1).map(|index| &trees[index]), trees.get(index + 1));
    let is_name =
        !is_among(before, ".:") && !is_among(after, ".:!") && !matches!(after, Some(TokenTree::Group(_)));
    match &trees[index] {
        _ if trees.iter().any(binds) => false,
        TokenTree::Group(group) => group.delimiter() == Delimiter::Parenthesis,
        _ => is_name && (is_among(before, "+-*/%") || is_among(after, "+-*/%")),
    }
}

impl VisitMut for Fixed<'_> {
    fn expr(&mut self, e: &mut Expr) {
        e.tokens = anabranch_lang::ir::Tokens::new(self.replace(e.tokens.stream()));
        self.walk_expr(e);
    }
}

/// The integer params with which a role calculates.
fn operands(p: &Protocol, role: RoleId) -> impl Iterator<Item = Fixed<'_>> {
    p.params.iter().filter_map(Fixed::of).filter(move |fixed| {
        let mut found = false;
        for e in p.rules_of(role).flat_map(|(_, rule)| crate::analysis::walk::exprs(rule)) {
            crate::analysis::rust::each(e, &mut |e| found |= fixed.occurs_in(e.tokens.stream()));
        }
        found
    })
}

/// Whether a key that co-hashing refuses may be accepted once a param is fixed.
pub(crate) fn may_help(p: &Protocol, role: RoleId) -> bool {
    operands(p, role).next().is_some()
}

/// A protocol in which the params of these names are fixed for a role.
pub(crate) fn fix(p: &Protocol, role: RoleId, names: &[String]) -> Protocol {
    let mut out = p.clone();
    for mut fixed in p.params.iter().filter(|param| names.contains(&param.name)).filter_map(Fixed::of) {
        out.rules.iter_mut().filter(|rule| rule.role == role).for_each(|rule| fixed.rule(rule));
        out.requires.extend(crate::routing::closed(&fixed.condition()));
    }
    anabranch_lang::ir::number_leaves(&mut out);
    out
}

/// The names of the params that a step has fixed, given the protocols before and after it.
pub(crate) fn fixed_by(before: &Protocol, after: &Protocol) -> Vec<String> {
    let added = after.requires.get(before.requires.len()..).unwrap_or_default();
    let is_required = |fixed: &Fixed<'_>| {
        crate::routing::closed(&fixed.condition())
            .is_some_and(|own| added.iter().any(|e| e.tokens == own.tokens))
    };
    before
        .params
        .iter()
        .filter_map(Fixed::of)
        .filter(is_required)
        .map(|fixed| fixed.param.name.clone())
        .collect()
}

/// Partitions a role with the params of the key fixed. If the key names none, and with `guess`, it fixes any one that helps, or
/// else all. Returns `None` if there is no such param.
pub(crate) fn with_fixed(
    p: &Protocol,
    role: RoleId,
    (rewrite, key): (&'static str, &str),
    guess: bool,
    partition: impl Fn(&Protocol, &str) -> Outcome,
) -> Option<Outcome> {
    let (relation, expression) = key.split_at(key.find(" by ").map_or(0, |at| at + " by ".len()));
    let expression: TokenStream = expression.parse().ok()?;
    let attempt = |fixed: &[Fixed<'_>]| {
        let names = Vec::from_iter(fixed.iter().map(|fixed| fixed.param.name.clone()));
        let conditions = Vec::from_iter(fixed.iter().map(Fixed::condition));
        let expression = fixed.iter().fold(expression.clone(), |key, fixed| fixed.replace(&key));
        let key = format!("{relation}{}", crate::routing::spaced(&expression));
        let mut done = partition(&fix(p, role, &names), &key)?;
        done.justification.established.push(Evidence {
            item: Item { rewrite, name: ITEM },
            because: format!(
                "the routing depends on a param, so deployments require {}",
                conditions.join(", ")
            ),
            rules: Vec::new(),
        });
        Ok(done)
    };
    let (named, others): (Vec<_>, Vec<_>) = operands(p, role).partition(|fixed| fixed.occurs_in(&expression));
    if !named.is_empty() {
        return Some(attempt(&named));
    }
    let choices = others.chunks(1).chain((others.len() > 1).then_some(&others[..]));
    choices.filter(|_| guess).map(attempt).find(Result::is_ok)
}
