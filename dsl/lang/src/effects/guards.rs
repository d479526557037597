//! The conditions of a rule, in a form that can be compared with those of another rule.
//!
//! Each variable is replaced by what it stands for: a column of one chosen row, or the value under a key. Conditions that mention any
//! other variable are left out, so two rules may exclude each other without that being noticed here.

use crate::ir::{Atom, Expr, Hole, Literal, NestedPattern, Pattern, Protocol, RelId, RelationKind, Version};
use crate::substitute::{Values, substitute_all};
use proc_macro2::TokenStream;
use quote::{ToTokens, format_ident, quote};
use syn::parse::Parser;

pub(super) const LESS: u8 = 1;
pub(super) const EQUAL: u8 = 2;
pub(super) const GREATER: u8 = 4;

/// The prefix of the names that may stand for several values in one tick. A condition on one excludes nothing.
pub(crate) const ANY: &str = "__any";

/// The prefix of the placeholder for a column of the chosen row. The column's index follows it.
pub const COLUMN: &str = "__column";

/// A comparison of two values, as the set of orderings that it allows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Comparison {
    left: String,
    right: String,
    orders: u8,
}

impl Comparison {
    /// If one of its sides is `own`: the orderings of that side, and the other side.
    pub(super) fn seen_from(&self, own: &str) -> Option<(u8, &str)> {
        let sides =
            [(&self.left, self.orders, &self.right), (&self.right, mirrored(self.orders), &self.left)];
        sides.into_iter().find(|(side, ..)| *side == own).map(|(_, orders, other)| (orders, &**other))
    }

    /// As a Rust condition.
    pub fn text(&self) -> String {
        let Comparison { left, right, orders } = self;
        let operator = ["<", "==", "<=", ">", "!=", ">="][usize::from(*orders) - 1];
        let operand = |text: &String| match syn::parse_str(text) {
            Ok(syn::Expr::Path(_) | syn::Expr::Lit(_) | syn::Expr::Field(_) | syn::Expr::MethodCall(_)) => {
                text.clone()
            }
            _ => format!("({text})"),
        };
        format!("{} {operator} {}", operand(left), operand(right))
    }
}

/// An atom with the patterns that are known; `None` for any other.
#[derive(Clone)]
struct Row {
    rel: RelId,
    version: Version,
    columns: Vec<Option<String>>,
}

/// The conditions that hold in every match of a body.
#[derive(Clone, Default)]
pub struct Guards {
    /// The comparisons, in the order of the body.
    pub comparisons: Vec<Comparison>,
    present: Vec<Row>,
    /// Here `None` is `_`.
    absent: Vec<Row>,
    /// Values, each with the variant or literal that it matches.
    variants: Vec<[String; 2]>,
    pub(super) values: Values,
}

impl Guards {
    /// The guards of a body, about the row that one of its atoms matches.
    pub fn of_atom(p: &Protocol, body: &[Literal], atom: &Atom) -> Guards {
        let mut guards = Guards::default();
        atom.args.iter().enumerate().for_each(|(index, pattern)| guards.bind(pattern, column(index)));
        guards.with(p, body)
    }

    /// The guards of a body, about the row that its head derives.
    pub fn of_head(p: &Protocol, body: &[Literal], args: &[Expr]) -> Guards {
        let mut guards = Guards::default();
        for (index, name) in args.iter().enumerate().filter_map(|(index, e)| Some((index, e.var.clone()?))) {
            guards.values.entry(name).or_insert(column(index));
        }
        guards.with(p, body)
    }

    /// What follows if a condition has this value.
    pub(super) fn of_condition(condition: &syn::Expr, holds: bool) -> Guards {
        let mut guards = Guards::default();
        guards.assume(condition, holds);
        guards
    }

    /// Adds the conditions of another body, whose variables are its own.
    pub(super) fn extend(&mut self, other: &Guards) {
        self.comparisons.extend_from_slice(&other.comparisons);
        self.present.extend_from_slice(&other.present);
        self.absent.extend_from_slice(&other.absent);
        self.variants.extend_from_slice(&other.variants);
    }

    /// Like `bind`, and also binds the variables of a nested pattern.
    pub(super) fn destructure(&mut self, pattern: &Pattern, value: &TokenStream) {
        self.bind(pattern, value.clone());
        let (Pattern::Value(Expr { tokens, .. }) | Pattern::Nested(NestedPattern { tokens, .. })) = pattern
        else {
            return;
        };
        let text = tokens.stream().to_string();
        let name = text
            .split(['(', '{'])
            .next()
            .and_then(|path| path.rsplit("::").next())
            .unwrap_or_default()
            .trim();
        let is_variant = name.starts_with(char::is_uppercase) && name.contains(char::is_lowercase);
        if (is_variant || ["true", "false"].contains(&name) || name.parse::<u64>().is_ok())
            && !text.contains(['|', '@'])
        {
            self.variants.push([value.to_string(), name.into()]);
        }
        if let Ok(parsed) = syn::Pat::parse_multi.parse2(tokens.stream().clone()) {
            self.bind_parts(&parsed, value);
        }
    }

    fn bind_parts(&mut self, pattern: &syn::Pat, value: &TokenStream) {
        if let syn::Pat::Tuple(tuple) = pattern
            && !tuple.elems.iter().any(|part| matches!(part, syn::Pat::Rest(_)))
        {
            let fields = (0..).map(syn::Index::from).zip(&tuple.elems);
            return fields.for_each(|(field, part)| self.bind_parts(part, &quote!(#value.#field)));
        }
        let (names, mut shape) = (crate::expr::bound(pattern), pattern.to_token_stream().to_string());
        // The names of a pattern's variables do not matter.
        if !shape.contains('{') {
            let is_variable = |word: &&str| names.iter().any(|name| name == word);
            shape = Vec::from_iter(
                shape
                    .replace(['(', ')', ','], " . ")
                    .split(' ')
                    .map(|word| if is_variable(&word) { "?" } else { word }),
            )
            .concat();
        }
        for (number, name) in names.iter().enumerate() {
            let part = if shape == "?" { value.clone() } else { quote!(__part(#value, #shape, #number)) };
            self.values.entry(name.to_string()).or_insert(part);
        }
    }

    /// Whether every match satisfies a comparison.
    pub fn implies(&self, required: &Comparison) -> bool {
        self.about(required).any(|orders| orders & !required.orders == 0)
    }

    /// Whether no match satisfies a comparison.
    pub fn contradicts(&self, other: &Comparison) -> bool {
        self.about(other).any(|orders| orders & other.orders == 0)
    }

    /// Whether at most one of two bodies matches a given row in a tick.
    pub fn excludes(&self, other: &Guards) -> bool {
        let covers = |absent: &Row, present: &Row| {
            (absent.rel, absent.version) == (present.rel, present.version)
                && absent
                    .columns
                    .iter()
                    .zip(&present.columns)
                    .all(|(a, b)| a.as_ref().is_none_or(|text| a == b && !text.contains(ANY)))
        };
        let negates = |one: &Guards, other: &Guards| {
            one.absent.iter().any(|absent| other.present.iter().any(|present| covers(absent, present)))
        };
        let is_single =
            |comparison: &&Comparison| !comparison.left.contains(ANY) && !comparison.right.contains(ANY);
        let differs = |[value, name]: &[String; 2]| {
            !value.contains(ANY) && self.variants.iter().any(|own| own[0] == *value && own[1] != *name)
        };
        other.comparisons.iter().filter(is_single).any(|comparison| self.contradicts(comparison))
            || other.variants.iter().any(differs)
            || negates(self, other)
            || negates(other, self)
    }

    fn about<'a>(&'a self, other: &'a Comparison) -> impl Iterator<Item = u8> + 'a {
        let same =
            self.comparisons.iter().filter(|own| (&own.left, &own.right) == (&other.left, &other.right));
        same.map(|own| own.orders)
    }

    fn with(mut self, p: &Protocol, body: &[Literal]) -> Guards {
        for literal in body {
            match literal {
                Literal::Atom(atom) => self.atom(p, atom),
                Literal::If(e) => {
                    self.value(e).and_then(|e| syn::parse2(e).ok()).iter().for_each(|e| self.condition(e))
                }
                Literal::Let(pattern, e) => {
                    self.value(e).into_iter().for_each(|value| self.bind(pattern, quote!((#value))))
                }
                Literal::NewJoin(..) | Literal::For(..) => {}
            }
        }
        self
    }

    pub(super) fn atom(&mut self, p: &Protocol, atom: &Atom) {
        let relation = p.relation(atom.rel);
        // Only the keys of local relations are enforced.
        let key = relation.key.filter(|_| {
            !atom.negated && !matches!(relation.kind, RelationKind::Message | RelationKind::Request(_))
        });
        let known =
            key.and_then(|key| atom.args[..key].iter().map(|x| self.pattern(x)).collect::<Option<Vec<_>>>());
        if let Some(known) = known {
            for (index, pattern) in atom.args.iter().enumerate().skip(known.len()) {
                let name = format_ident!("__value_{}_{}_{index}", atom.rel.0, atom.version as u8);
                self.bind(pattern, quote!(#name(#(#known),*)));
            }
        }
        let columns = Vec::from_iter(atom.args.iter().map(|x| Some(self.pattern(x)?.to_string())));
        let is_exact =
            atom.args.iter().zip(&columns).all(|(x, known)| known.is_some() || matches!(x, Pattern::Wild(_)));
        let row = Row { rel: atom.rel, version: atom.version, columns };
        match atom.negated {
            true => self.absent.extend(is_exact.then_some(row)),
            false => self.present.push(row),
        }
    }

    /// Notes that a pattern matches a value.
    fn bind(&mut self, pattern: &Pattern, value: TokenStream) {
        match (self.pattern(pattern), pattern) {
            (Some(known), _) => self.compare(&known, &value, EQUAL),
            (None, Pattern::Var(variable)) => _ = self.values.insert(variable.name.clone(), value),
            _ => {}
        }
    }

    pub(super) fn pattern(&self, pattern: &Pattern) -> Option<TokenStream> {
        match pattern {
            Pattern::Var(variable) => self.values.get(&variable.name).cloned(),
            Pattern::Value(e) => self.value(e),
            Pattern::Wild(_) | Pattern::Nested(_) => None,
        }
    }

    fn value(&self, e: &Expr) -> Option<TokenStream> {
        let known = e.vars.iter().map(|name| Some((name.clone(), self.values.get(name)?.clone())));
        let mut values: Values = known.collect::<Option<_>>()?;
        for (number, hole) in e.holes.iter().enumerate() {
            let Hole::Lookup { rel, args, .. } = hole else { return None };
            let name = format_ident!("__lookup_{}", rel.0);
            let args: Vec<TokenStream> = args.iter().map(|e| self.value(e)).collect::<Option<_>>()?;
            values.insert(format!("__hole{number}"), quote!(#name(#(#args),*)));
        }
        substitute_all(e.tokens.stream(), &values)
    }

    pub(super) fn condition(&mut self, e: &syn::Expr) {
        self.assume(e, true);
    }

    fn assume(&mut self, e: &syn::Expr, is_true: bool) {
        use syn::BinOp::{And, Eq, Ge, Gt, Le, Lt, Ne, Or};
        if let syn::Expr::Unary(syn::ExprUnary { op: syn::UnOp::Not(_), expr, .. }) = bare(e)
            && matches!(bare(expr), syn::Expr::Binary(_))
        {
            return self.assume(expr, !is_true);
        }
        if let syn::Expr::Binary(syn::ExprBinary { left, op, right, .. }) = bare(e) {
            let orders = match op {
                And(_) | Or(_) if is_true == matches!(op, And(_)) => {
                    return [left, right].into_iter().for_each(|part| self.assume(part, is_true));
                }
                Lt(_) => LESS,
                Le(_) => LESS | EQUAL,
                Eq(_) => EQUAL,
                Ne(_) => LESS | GREATER,
                Ge(_) => EQUAL | GREATER,
                Gt(_) => GREATER,
                _ => 0,
            };
            if orders != 0 {
                let orders = if is_true { orders } else { orders ^ (LESS | EQUAL | GREATER) };
                self.compare(&bare(left).to_token_stream(), &bare(right).to_token_stream(), orders);
            }
        }
        let (value, holds) = match bare(e) {
            syn::Expr::Unary(syn::ExprUnary { op: syn::UnOp::Not(_), expr, .. }) => {
                (bare(expr).to_token_stream(), false)
            }
            syn::Expr::MethodCall(syn::ExprMethodCall { receiver, method, .. }) if method == "is_none" => {
                (quote!(#receiver.is_some()), false)
            }
            other => (other.to_token_stream(), true),
        };
        self.compare(&value, &(holds == is_true).to_token_stream(), EQUAL);
    }

    fn compare(&mut self, left: &TokenStream, right: &TokenStream, mut orders: u8) {
        let (mut left, mut right) = (left.to_string(), right.to_string());
        let is_bool = |text: &str| matches!(text, "true" | "false");
        if (is_bool(&left), &left) > (is_bool(&right), &right) {
            (left, right) = (right, left);
            orders = mirrored(orders);
        }
        if right == "false" && orders == EQUAL {
            (right, orders) = ("true".into(), LESS | GREATER);
        }
        self.comparisons.extend((left != right).then_some(Comparison { left, right, orders }));
    }
}

fn mirrored(orders: u8) -> u8 {
    orders & EQUAL | (orders & LESS) << 2 | (orders & GREATER) >> 2
}

pub(super) fn column(index: usize) -> TokenStream {
    format_ident!("{COLUMN}{index}").into_token_stream()
}

pub(super) fn bare(e: &syn::Expr) -> &syn::Expr {
    match e {
        syn::Expr::Paren(inner) => bare(&inner.expr),
        syn::Expr::Call(call) if matches!(&*call.func, syn::Expr::Path(name) if name.path.is_ident("__let")) => {
            call.args.first().map_or(e, bare)
        }
        other => other,
    }
}
