//! Finds the parts of a condition that bound the columns of a probe from below or above.
//!
//! A bound compares columns with a value that is known before the probe. It is evaluated on other rows than the
//! condition itself, and without the guards to its left, so it may contain only what cannot panic.

use super::super::pipeline::{Hole, RustExpr, Slot};
use super::builder::Builder;
use super::ranges::Probe;
use crate::expr::{free, may_fail};
use crate::ir;
use crate::resolve::types::{INTEGERS, is_builtin};
use proc_macro2::TokenStream;
use quote::{ToTokens, quote};
use syn::{BinOp, Expr};

/// The methods that a known value may call.
const TOTAL: [&str; 11] = [
    "clone",
    "as_str",
    "is_none",
    "is_some",
    "is_empty",
    "unwrap_or",
    "unwrap_or_default",
    "min",
    "max",
    "saturating_add",
    "saturating_sub",
];

/// A condition that holds for a suffix (if `is_lower`) or a prefix of the rows, when they are sorted by `columns`.
pub(super) struct Bound {
    pub columns: Vec<usize>,
    pub is_lower: bool,
    pub condition: RustExpr,
}

/// The search for bounds in one condition.
pub(super) struct Bounds<'a> {
    pub b: &'a Builder<'a>,
    pub probe: &'a Probe<'a>,
    pub condition: &'a RustExpr,
}

impl RustExpr {
    /// The variable that a part of the expression is, or is a clone of.
    pub(super) fn variable(&self, e: &Expr) -> Option<Slot> {
        match e {
            Expr::Path(path) => self.slot(&path.path.get_ident()?.to_string()),
            Expr::MethodCall(call) if call.method == "clone" => self.variable(&call.receiver),
            _ => None,
        }
    }

    fn slot(&self, name: &str) -> Option<Slot> {
        Some(self.vars[self.expr.vars.iter().position(|var| var == name)?])
    }
}

impl Bounds<'_> {
    /// All bounds that the condition implies.
    pub fn all(&self) -> Vec<Bound> {
        syn::parse2(self.condition.expr.tokens.stream().clone()).map_or(Vec::new(), |e| self.implied_by(&e))
    }

    fn implied_by(&self, e: &Expr) -> Vec<Bound> {
        match e {
            Expr::Paren(inner) => self.implied_by(&inner.expr),
            Expr::Binary(syn::ExprBinary { left, op, right, .. }) => match op {
                BinOp::And(_) => [left, right].into_iter().flat_map(|e| self.implied_by(e)).collect(),
                BinOp::Or(_) if self.is_known(left) => self.unless(left, right),
                BinOp::Or(_) if self.is_known(right) => self.unless(right, left),
                BinOp::Lt(_) | BinOp::Le(_) => {
                    Vec::from_iter(self.comparison(left, right, e.to_token_stream()))
                }
                BinOp::Gt(_) | BinOp::Ge(_) => {
                    Vec::from_iter(self.comparison(right, left, e.to_token_stream()))
                }
                _ => Vec::new(),
            },
            Expr::MethodCall(call) if call.args.len() == 1 => match call.method.to_string().as_str() {
                "starts_with" => self.prefix(&call.receiver, &call.args[0]).unwrap_or_default(),
                "contains" => self.interval(&call.receiver, &call.args[0]).unwrap_or_default(),
                _ => Vec::new(),
            },
            _ => Vec::new(),
        }
    }

    /// The bounds of `known || e`.
    fn unless(&self, known: &Expr, e: &Expr) -> Vec<Bound> {
        let weaken = |bound: Bound| {
            let condition = bound.condition.expr.tokens.stream();
            self.bound(bound.columns, bound.is_lower, quote!(#known || #condition))
        };
        self.implied_by(e).into_iter().map(weaken).collect()
    }

    /// The bound of a `condition` that says that `low` is below `high`.
    fn comparison(&self, low: &Expr, high: &Expr, condition: TokenStream) -> Option<Bound> {
        if !self.compare_in_order(low, high) {
            return None;
        }
        match (self.is_known(low), self.is_known(high)) {
            (true, false) => Some(self.bound(self.columns(high)?, true, condition)),
            (false, true) => Some(self.bound(self.columns(low)?, false, condition)),
            _ => None,
        }
    }

    /// Whether comparing two values follows the order of their types. A user's `PartialOrd` between two types need not, so
    /// they must have equal types, or only built-in ones.
    fn compare_in_order(&self, a: &Expr, b: &Expr) -> bool {
        let declared = |e: &Expr| match (self.condition.variable(e), e) {
            (Some(slot), _) => self.probe.rule.vars[slot.index()].ty.clone(),
            (None, Expr::Path(path)) => self
                .b
                .protocol
                .params
                .iter()
                .find(|param| path.path.is_ident(&param.name))
                .map(|param| param.ty.clone()),
            _ => None,
        };
        let type_of = |e: &Expr| declared(e).map(|ty| self.b.protocol.resolved(&ty));
        // `Option` and tuples compare only with their own type.
        let is_closed = |e: &Expr| match e {
            Expr::Call(call) => is_some(call),
            Expr::Tuple(_) => true,
            _ => type_of(e).is_some_and(|ty| ty.starts_with('(') || ty.starts_with("Option <")),
        };
        let is_plain = |e: &Expr| {
            let is_built_in = |ty: String| {
                let mut words = ty.split(' ').filter(|word| word.starts_with(char::is_alphabetic));
                words.all(|word| is_builtin(self.b.protocol, word))
            };
            // A constant or a field may have any type.
            let has_type = |name: &String| {
                name.starts_with("__hole")
                    || syn::parse_str(name).ok().and_then(|e| type_of(&e)).is_some_and(is_built_in)
            };
            matches!(e, Expr::Cast(_)) || names(e).iter().all(has_type) && !has_other_path(e)
        };
        match (a, b) {
            (Expr::Paren(inner), other) | (other, Expr::Paren(inner)) => {
                self.compare_in_order(&inner.expr, other)
            }
            _ => {
                is_closed(a)
                    || is_closed(b)
                    || type_of(a).is_some() && type_of(a) == type_of(b)
                    || is_plain(a) && is_plain(b)
            }
        }
    }

    /// The bounds of `(low..high).contains(&x)`.
    fn interval(&self, range: &Expr, x: &Expr) -> Option<Vec<Bound>> {
        let (Expr::Paren(range), Expr::Reference(syn::ExprReference { expr: x, .. })) = (range, x) else {
            return None;
        };
        let Expr::Range(range) = &*range.expr else { return None };
        let below = if matches!(range.limits, syn::RangeLimits::Closed(_)) { quote!(<=) } else { quote!(<) };
        let lower = range.start.iter().filter_map(|low| self.comparison(low, x, quote!((#low) <= #x)));
        let upper = range.end.iter().filter_map(|high| self.comparison(x, high, quote!(#x #below (#high))));
        Some(lower.chain(upper).collect())
    }

    /// The bounds of `x.starts_with(argument)`. The values with a prefix follow it directly in the order of their type.
    fn prefix(&self, x: &Expr, argument: &Expr) -> Option<Vec<Bound>> {
        let column = self.probe.column(self.condition.variable(x)?)?;
        let ty = self.built_in(self.b.at(self.probe.atom.rel).columns[column].ty.as_ref()?)?;
        let is_same_type = |e: &Expr| {
            let Expr::Path(path) = e else { return false };
            path.path.get_ident().is_some_and(|name| self.type_of(&name.to_string()).as_ref() == Some(&ty))
        };
        let is_sequence = ty == "String" || ty == "Bytes" || ty.starts_with("Vec <");
        let lower = match argument {
            _ if !is_sequence || !self.is_known(argument) => return None,
            Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(text), .. }) => quote!(#x.as_str() >= #text),
            Expr::Reference(syn::ExprReference { expr: prefix, .. }) if is_same_type(prefix) => {
                quote!(#x >= #prefix)
            }
            Expr::MethodCall(syn::ExprMethodCall { receiver: prefix, method, .. })
                if method == "as_str" && is_same_type(prefix) =>
            {
                quote!(#x >= #prefix)
            }
            _ => return None,
        };
        let upper = quote!(#x.starts_with(#argument) || !(#lower));
        Some(vec![self.bound(vec![column], true, lower), self.bound(vec![column], false, upper)])
    }

    /// The columns by whose order the values of `e` are ordered.
    fn columns(&self, e: &Expr) -> Option<Vec<usize>> {
        match e {
            Expr::Paren(inner) => self.columns(&inner.expr),
            Expr::Call(call) if is_some(call) => self.columns(&call.args[0]),
            Expr::MethodCall(call) if call.method == "as_str" => {
                let column = self.probe.column(self.condition.variable(&call.receiver)?)?;
                let ty = self.built_in(self.b.at(self.probe.atom.rel).columns[column].ty.as_ref()?)?;
                (ty == "String").then(|| vec![column])
            }
            Expr::Tuple(tuple) => {
                let all = tuple.elems.iter().map(|e| self.columns(e)).collect::<Option<Vec<_>>>()?.concat();
                let are_distinct = all.iter().enumerate().all(|(at, column)| !all[..at].contains(column));
                (are_distinct && !all.is_empty()).then_some(all)
            }
            _ => Some(vec![self.probe.column(self.condition.variable(e)?)?]),
        }
    }

    /// Whether a value is known before the probe, and cannot panic.
    fn is_known(&self, e: &Expr) -> bool {
        // Only the arithmetic of integers is checked for errors.
        let is_integer = |name: &String| self.type_of(name).is_some_and(|ty| INTEGERS.contains(&ty.as_str()));
        let is_typed = |name: &String| {
            self.condition.slot(name).is_some()
                || self.b.protocol.params.iter().any(|param| param.name == *name)
        };
        self.is_total(e)
            && (!may_fail(&e.to_token_stream())
                || names(e).iter().all(|name| !is_typed(name) || is_integer(name)))
    }

    fn is_total(&self, e: &Expr) -> bool {
        match e {
            Expr::Lit(_) => true,
            Expr::Path(path) => path.path.get_ident().map(ToString::to_string).is_none_or(|name| match name
                .strip_prefix("__hole")
                .and_then(|number| number.parse::<usize>().ok())
            {
                Some(hole) => matches!(self.condition.holes[hole], Hole::NowMs),
                None => self.condition.slot(&name).is_none_or(|slot| self.probe.known.contains(&slot)),
            }),
            Expr::Paren(syn::ExprParen { expr, .. })
            | Expr::Unary(syn::ExprUnary { expr, .. })
            | Expr::Cast(syn::ExprCast { expr, .. })
            | Expr::Reference(syn::ExprReference { expr, .. })
            | Expr::Field(syn::ExprField { base: expr, .. }) => self.is_total(expr),
            Expr::Binary(binary) => self.is_total(&binary.left) && self.is_total(&binary.right),
            Expr::Tuple(tuple) => tuple.elems.iter().all(|e| self.is_total(e)),
            Expr::Call(call) => is_some(call) && self.is_total(&call.args[0]),
            Expr::MethodCall(call) => {
                TOTAL.iter().any(|method| call.method == method)
                    && call.args.iter().chain([&*call.receiver]).all(|e| self.is_total(e))
            }
            _ => false,
        }
    }

    /// The type of a variable or param, if it is [built in](Self::built_in).
    fn type_of(&self, name: &str) -> Option<String> {
        self.built_in(match self.condition.slot(name) {
            Some(slot) => self.probe.rule.vars[slot.index()].ty.as_ref()?,
            None => &self.b.protocol.params.iter().find(|param| param.name == name)?.ty,
        })
    }

    /// The text of a type without aliases, unless the protocol imports a type of that name.
    fn built_in(&self, ty: &ir::Tokens) -> Option<String> {
        let text = self.b.protocol.resolved(ty);
        let imported = self.b.protocol.uses.iter().flat_map(|path| crate::names::imported(path.stream()));
        let name = text.split(' ').next()?;
        imported.into_iter().all(|imported| imported != name).then_some(text)
    }

    /// A bound with a part of the condition. Its only holes are `now_ms()`, and it does not report errors.
    fn bound(&self, columns: Vec<usize>, is_lower: bool, tokens: TokenStream) -> Bound {
        let used = syn::parse2(tokens.clone()).map_or(Vec::new(), |e| names(&e));
        let whole = self.condition;
        let all = whole.expr.vars.iter().cloned().zip(whole.vars.iter().copied());
        let (names, vars) = all.filter(|(name, _)| used.contains(name)).unzip();
        let expr = ir::Expr { tokens: ir::Tokens::new(tokens), vars: names, ..whole.expr.clone() };
        let holes = vec![Hole::NowMs; whole.holes.len()];
        Bound { columns, is_lower, condition: RustExpr { expr, vars, holes, early: true, stops: false } }
    }
}

fn is_some(call: &syn::ExprCall) -> bool {
    call.args.len() == 1 && matches!(&*call.func, Expr::Path(path) if path.path.is_ident("Some"))
}

/// Whether an expression has a path with several segments, other than a constant of an integer type.
fn has_other_path(e: &Expr) -> bool {
    struct Paths(bool);
    impl syn::visit::Visit<'_> for Paths {
        fn visit_expr_path(&mut self, e: &syn::ExprPath) {
            let is_of_integer = INTEGERS.iter().any(|ty| e.path.segments[0].ident == ty);
            self.0 |= e.path.segments.len() > 1 && !is_of_integer;
        }
    }
    let mut paths = Paths(false);
    syn::visit::Visit::visit_expr(&mut paths, e);
    paths.0
}

/// The names that an expression uses as values.
fn names(e: &Expr) -> Vec<String> {
    free(e).iter().map(|free| free.ident.to_string()).collect()
}
