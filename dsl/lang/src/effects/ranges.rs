//! Estimates which values clients control, and which arithmetic they can make fail.
//!
//! A 64-bit number that grows only by bounded amounts is taken never to overflow.

use super::firings::{Calculation, Firing};
use super::guards::{ANY, COLUMN, Comparison, EQUAL, GREATER, Guards, LESS, bare};
use super::{Exposed, StateRule, state_rules};
use crate::expr::{arguments, may_fail};
use crate::ir::query::{body_vars, head_exprs};
use crate::ir::{Expr, Head, Protocol, RelId, Relation, RelationKind, RoleId, Rule, Tokens};
use quote::{ToTokens, quote};
use std::collections::{BTreeMap, BTreeSet};
use syn::visit::Visit;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Range {
    /// The protocol chooses the value.
    #[default]
    Own,
    /// It holds text, or a value of the user's types, from outside. Its fields may be unbounded.
    Opaque,
    /// The length of such a value. Sums of lengths, as in the positions of a log, are the protocol's own.
    Length,
    /// Clients choose it, but it is far from the limits of its type.
    Bounded,
    /// Clients can make it any value of its type.
    Unbounded,
}

/// The range of each column of a protocol.
pub struct Ranges<'p> {
    p: &'p Protocol,
    /// By relation and column, and also by field if rules write the column as a tuple.
    columns: BTreeMap<(RelId, usize, Option<u32>), Range>,
    /// Whether a value counts as unbounded unless it is known to be small.
    is_strict: bool,
}

impl<'p> Ranges<'p> {
    /// Follows the arguments of requests, and the results of calls and state machines, through all rules.
    pub fn of(p: &'p Protocol) -> Ranges<'p> {
        Ranges::new(p, false)
    }

    /// Like [`Ranges::of`], but large numbers, parameters, constants, products and the results of functions are unbounded,
    /// and any unsigned subtraction may overflow.
    pub fn strict(p: &'p Protocol) -> Ranges<'p> {
        Ranges::new(p, true)
    }

    fn new(p: &'p Protocol, is_strict: bool) -> Ranges<'p> {
        let (mut ranges, mut rules) = (Ranges { p, columns: BTreeMap::new(), is_strict }, Vec::new());
        for (rel, relation) in (0..).map(RelId).zip(&p.relations) {
            let width = relation.columns.len();
            let outside = match &relation.kind {
                RelationKind::Request(_) => 0..width,
                RelationKind::Message if p.rules.iter().all(|rule| rule.head.relation() != Some(rel)) => {
                    0..width
                }
                RelationKind::MachineDone(_) | RelationKind::MachineAnswer(_) => 1..width,
                _ => 0..0,
            };
            // The result of a call repeats its key.
            let key = p.cause(rel).and_then(|call| p.relation(call).key).unwrap_or(0);
            ranges.columns.extend(outside.filter(|at| *at >= key).map(|at| {
                (
                    (rel, at, None),
                    if has_number(p, relation.columns[at].ty.stream()) {
                        Range::Unbounded
                    } else {
                        Range::Opaque
                    },
                )
            }));
            rules.extend(timer_rule(rel, relation));
            if let RelationKind::Var(Some(first)) = &relation.kind
                && is_strict
                && let Some(first) = first.tokens.expr()
            {
                let range = Scope::new(&ranges, &[]).range(first);
                ranges.columns.extend((0..width).map(|at| ((rel, at, None), range)));
            }
        }
        let mut flows = Vec::new();
        for rule in p.rules.iter().chain(&rules) {
            let (Head::Now { rel, .. } | Head::Next { rel, .. } | Head::Send { rel, .. }) = rule.head else {
                continue;
            };
            let Firing { row, guards, .. } = Firing::of_rule(p, rule);
            for (at, (term, e)) in row.into_iter().zip(head_exprs(&rule.head)).enumerate() {
                // Enough requests overflow a narrow counter.
                let is_narrow = ranges.bits(rel, at).is_some_and(|bits| bits < 64);
                if is_narrow
                    && p.relation(rel).is_table()
                    && may_fail(e.tokens.stream())
                    && e.tokens.stream().to_string().contains(['+', '*'])
                {
                    ranges.columns.insert((rel, at, None), Range::Unbounded);
                }
                let fields = match syn::parse_str(&ranges.type_of(rel, at)) {
                    Ok(syn::Type::Tuple(tuple)) => tuple.elems.len() as u32,
                    _ => 0,
                };
                for field in (0..fields).map(Some).chain([None]) {
                    let index = field.map(|field| syn::Index::from(field as usize)).into_iter();
                    ranges.columns.entry((rel, at, field)).or_default();
                    flows.extend(
                        syn::parse2(quote!(#term #(.#index)*))
                            .map(|term: syn::Expr| ((rel, at, field), term, guards.comparisons.clone())),
                    );
                }
            }
        }
        loop {
            let before = ranges.columns.clone();
            for (column, term, guards) in &flows {
                let range = Scope::new(&ranges, guards).range(term);
                let range = if range == Range::Length { Range::Opaque } else { range };
                ranges.columns.entry(*column).and_modify(|known| *known = range.max(*known));
            }
            if ranges.columns == before {
                return ranges;
            }
        }
    }

    /// Whether a column may be near the limits of its type.
    pub fn is_unbounded(&self, rel: RelId, column: usize) -> bool {
        self.column(rel, column) == Range::Unbounded || self.bits(rel, column).is_some_and(|bits| bits < 64)
    }

    /// The places in a role's rules over state where an overflow may [last](super::lasting()).
    pub fn overflows(&self, role: RoleId) -> Vec<Exposed> {
        let (stopping, mut found) = (super::lasting(self.p, role), BTreeMap::new());
        for StateRule { id, rule } in state_rules(self.p, role).iter().filter(|_| !stopping.is_empty()) {
            let firing = Firing::of_rule(self.p, rule);
            for Calculation { expr, term, guards } in &firing.calculations {
                let error = || self.error(None, term, &firing.guards.comparisons[..*guards], true);
                if let Some(error) = stopping.contains(&expr.leaf).then(error).flatten() {
                    found
                        .insert(expr.leaf, Exposed { rule: *id, is_lasting: true, place: expr.place, error });
                }
            }
        }
        found.into_values().collect()
    }

    /// The error that clients can cause in a term, where these comparisons hold.
    pub(super) fn error(
        &self,
        input: Option<RelId>,
        term: &proc_macro2::TokenStream,
        guards: &[Comparison],
        only_overflows: bool,
    ) -> Option<&'static str> {
        let term = syn::parse2(term.clone()).ok()?;
        let mut scope = Scope { input, only_overflows, ..Scope::new(self, guards) };
        scope.locals = scope.range(&term);
        scope.visit_expr(&term);
        scope.error
    }

    fn column(&self, rel: RelId, column: usize) -> Range {
        self.columns.get(&(rel, column, None)).copied().unwrap_or_default()
    }

    fn bits(&self, rel: RelId, column: usize) -> Option<u32> {
        bits(&self.type_of(rel, column))
    }

    fn type_of(&self, rel: RelId, column: usize) -> String {
        let ty = self
            .p
            .relation(rel)
            .columns
            .get(column)
            .map_or(String::new(), |column| column.ty.stream().to_string());
        self.p.aliases.iter().find(|alias| alias.name == ty).map_or(ty, |alias| alias.ty.stream().to_string())
    }
}

fn bits(ty: &str) -> Option<u32> {
    ty.strip_prefix(['u', 'i'])?.parse().ok()
}

fn has_number(p: &Protocol, ty: &proc_macro2::TokenStream) -> bool {
    let mut names = BTreeSet::new();
    crate::expr::idents(ty, &mut names);
    let mut aliases = p
        .aliases
        .iter()
        .filter(|alias| names.contains(&alias.name) && alias.ty.stream().to_string() != alias.name);
    names.iter().any(|name| name == "Duration" || bits(name).is_some())
        || aliases.any(|alias| has_number(p, alias.ty.stream()))
}

/// The rows of a timer, as a rule.
fn timer_rule(rel: RelId, relation: &Relation) -> Option<Rule> {
    let RelationKind::Timer(timer) = &relation.kind else { return None };
    let (bound, place) = (body_vars(&timer.rows), relation.place);
    let value = |name: &String| match bound.iter().any(|variable| variable.name == *name) {
        true => Expr::variable(name, place),
        false => Expr { tokens: Tokens::name("None"), ..Expr::me(place) },
    };
    let head = Head::Now { rel, args: relation.columns.iter().map(|column| value(&column.name)).collect() };
    Some(Rule { role: relation.role?, head, body: timer.rows.clone(), on: None, docs: Vec::new(), place })
}

/// What is known at a place in a term.
struct Scope<'a> {
    ranges: &'a Ranges<'a>,
    input: Option<RelId>,
    guards: Vec<Comparison>,
    /// The range of the names that closures and patterns bind.
    locals: Range,
    error: Option<&'static str>,
    /// Whether divisions and indexes are ignored.
    only_overflows: bool,
}

/// The range of a number that may be anything, and that comes from a value of this range.
fn opened_by(range: Range) -> Range {
    if range == Range::Own { Range::Own } else { Range::Unbounded }
}

fn text(e: &syn::Expr) -> String {
    bare(e).to_token_stream().to_string()
}

fn number(e: &syn::Expr) -> Option<u128> {
    let syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Int(number), .. }) = bare(e) else { return None };
    number.base10_parse().ok()
}

/// The methods whose results are small if their operands are.
const KEEPS_SMALL: &str = "abs abs_diff and_then at checked_add checked_div checked_sub clamp clone cloned copied count \
    count_ones div_ceil expect filter first get index into into_iter is_empty is_none is_some iter last len majority map map_or \
    max min of or rem_euclid saturating_add saturating_sub sum unsigned_abs unwrap unwrap_or unwrap_or_default";

/// Whether a term is a number of which a few billions overflow 64 bits.
fn is_large(e: &syn::Expr) -> bool {
    number(e).is_some_and(|n| n > 1 << 32)
}

/// Whether a term is the result of a user's function, or an item of one.
fn is_result(e: &syn::Expr) -> bool {
    let syn::Expr::Call(call) = bare(e) else { return false };
    let name = text(&call.func);
    if name.starts_with(ANY) {
        call.args.first().is_some_and(is_result)
    } else {
        name.starts_with(char::is_lowercase)
    }
}

/// Whether a pattern opens a value of the user's types.
fn is_user_pattern(shape: &str) -> bool {
    shape
        .split(|c: char| !c.is_alphanumeric())
        .any(|word| word.starts_with(char::is_uppercase) && !["Some", "Ok", "Err"].contains(&word))
}

impl<'a> Scope<'a> {
    fn new(ranges: &'a Ranges<'a>, guards: &[Comparison]) -> Scope<'a> {
        Scope {
            ranges,
            input: None,
            guards: guards.to_vec(),
            locals: Range::Own,
            error: None,
            only_overflows: false,
        }
    }

    /// The columns that a name of a term stands for.
    fn columns(&self, e: &syn::Expr) -> Option<(RelId, std::ops::Range<usize>)> {
        let syn::Expr::Path(name) = (if let syn::Expr::Call(call) = bare(e) { &*call.func } else { bare(e) })
        else {
            return None;
        };
        let name = name.path.get_ident()?.to_string();
        if let Some(at) = name.strip_prefix(COLUMN).and_then(|at| at.parse::<usize>().ok()) {
            return Some((self.input?, at..at + 1));
        }
        let parts = Vec::from_iter(name.strip_prefix("__")?.split('_'));
        let (rel, at) =
            (RelId(parts.get(1)?.parse().ok()?), |part: usize| parts.get(part)?.parse::<usize>().ok());
        match parts[0] {
            "lookup" => {
                Some((rel, self.ranges.p.relation(rel).key?..self.ranges.p.relation(rel).columns.len()))
            }
            "value" => at(3).map(|at| (rel, at..at + 1)),
            _ => at(2).map(|at| (rel, at..at + 1)),
        }
    }

    /// The terms with which a guard compares `e`, allowing only these orders.
    fn compared(&self, e: &syn::Expr, allowed: u8) -> Vec<syn::Expr> {
        let own = text(e);
        let others = self.guards.iter().filter_map(|guard| guard.seen_from(&own));
        others
            .filter(|(orders, _)| orders & !allowed == 0)
            .filter_map(|(_, other)| syn::parse_str(other).ok())
            .collect()
    }

    fn range(&self, e: &syn::Expr) -> Range {
        match self.unguarded(e) {
            Range::Unbounded => {
                let unguarded = Scope { guards: Vec::new(), error: None, ..*self };
                let is_bound = |other: &syn::Expr| {
                    unguarded.range(other) < Range::Unbounded
                        && !text(other).contains("MAX ")
                        && !is_large(other)
                };
                let has_floor = !self.is_signed(e) || self.compared(e, GREATER | EQUAL).iter().any(is_bound);
                if has_floor && self.compared(e, LESS | EQUAL).iter().any(is_bound) {
                    Range::Bounded
                } else {
                    Range::Unbounded
                }
            }
            range => range,
        }
    }

    fn unguarded(&self, e: &syn::Expr) -> Range {
        struct Parts<'s>(&'s Scope<'s>, Range);
        impl Visit<'_> for Parts<'_> {
            fn visit_expr(&mut self, e: &syn::Expr) {
                self.1 = self.1.max(self.0.range(e));
            }
            fn visit_macro(&mut self, call: &syn::Macro) {
                arguments(call).iter().for_each(|e| self.visit_expr(e));
            }
        }
        let e = bare(e);
        if let Some((rel, columns)) = self.columns(e) {
            return columns.map(|at| self.ranges.column(rel, at)).max().unwrap_or_default();
        }
        let parts = || {
            let mut parts = Parts(self, Range::Own);
            syn::visit::visit_expr(&mut parts, e);
            parts.1
        };
        let at_most = |limit: Range| parts().min(limit.max(Range::Bounded));
        let converted = |value: &syn::Expr, ty: &str| {
            let from =
                self.columns(value).and_then(|(rel, at)| self.ranges.bits(rel, at.start)).unwrap_or(64);
            // A negative number becomes a huge one.
            if ty.starts_with('u') && self.may_be_negative(value) {
                return if self.ranges.is_strict { Range::Unbounded } else { opened_by(self.range(value)) };
            }
            self.range(value).min(if bits(ty).is_some_and(|to| to >= 64 && to > from) {
                Range::Bounded
            } else {
                Range::Unbounded
            })
        };
        let opened = || opened_by(parts());
        if self.ranges.is_strict && self.may_be_large(e) {
            return Range::Unbounded;
        }
        match e {
            syn::Expr::Path(path) => {
                let is_own = |name: &syn::Ident| {
                    let (p, text) = (self.ranges.p, name.to_string());
                    crate::expr::is_constant(name)
                        || text.starts_with("__") && !text.starts_with("__hole")
                        || ["me", "partition"].contains(&&*text)
                        || p.params
                            .iter()
                            .map(|param| &param.name)
                            .chain(p.roles.iter().map(|role| &role.name))
                            .any(|own| *own == text)
                };
                if path.path.get_ident().is_none_or(is_own) { Range::Own } else { self.locals }
            }
            syn::Expr::Field(syn::ExprField { member: syn::Member::Named(_), .. }) => opened(),
            syn::Expr::Field(syn::ExprField { member: syn::Member::Unnamed(field), base, .. }) => {
                match (bare(base), self.columns(base)) {
                    (syn::Expr::Tuple(tuple), _) => {
                        tuple.elems.iter().nth(field.index as usize).map_or_else(parts, |e| self.range(e))
                    }
                    (_, Some((rel, at))) => self
                        .ranges
                        .columns
                        .get(&(rel, at.start, Some(field.index)))
                        .copied()
                        .unwrap_or_else(parts),
                    // Nothing shows which fields of a function's result come from which argument.
                    _ if is_result(base) => parts().min(Range::Opaque),
                    _ => parts(),
                }
            }
            syn::Expr::Call(call)
                if text(&call.func) == "__part"
                    && call.args.iter().nth(1).is_some_and(|shape| is_user_pattern(&text(shape))) =>
            {
                opened()
            }
            syn::Expr::Call(call)
                if let Some(ty) = text(&call.func).strip_suffix(" :: from")
                    && let Some(value) = call.args.first() =>
            {
                converted(value, ty)
            }
            syn::Expr::Call(call) => call.args.iter().map(|e| self.range(e)).max().unwrap_or_default(),
            syn::Expr::Binary(syn::ExprBinary { left, op, right, .. }) => match op {
                syn::BinOp::Rem(_) | syn::BinOp::BitAnd(_) => at_most(self.range(right)),
                syn::BinOp::Div(_) | syn::BinOp::Shr(_) | syn::BinOp::Sub(_) => at_most(self.range(left)),
                syn::BinOp::Add(_) | syn::BinOp::Mul(_) | syn::BinOp::Shl(_) => parts(),
                syn::BinOp::BitOr(_) | syn::BinOp::BitXor(_) => parts(),
                _ => at_most(Range::Own),
            },
            // A tuple in a list or an option does not show which of its fields clients choose.
            syn::Expr::Tuple(tuple) => tuple
                .elems
                .iter()
                .map(|e| self.range(e))
                .min()
                .unwrap_or_default()
                .max(parts().min(Range::Opaque)),
            syn::Expr::Cast(cast) => converted(&cast.expr, &cast.ty.to_token_stream().to_string()),
            syn::Expr::MethodCall(call) => match (&*call.method.to_string(), call.args.last()) {
                ("len" | "count", _) => opened().min(Range::Length),
                ("index" | "of" | "at", _) => parts().min(Range::Opaque),
                ("is_some" | "is_none" | "is_empty", _) => Range::Own,
                ("parse", _) => opened(),
                ("min" | "clamp", Some(limit)) if is_large(limit) => parts(),
                ("min" | "clamp", Some(limit)) => at_most(self.range(limit).min(self.range(&call.receiver))),
                ("saturating_sub" | "checked_sub", _) => at_most(self.range(&call.receiver)),
                _ => parts(),
            },
            _ => parts(),
        }
    }

    /// Whether a term may be large, however small its parts are.
    fn may_be_large(&self, e: &syn::Expr) -> bool {
        match e {
            syn::Expr::Path(path) => path.path.segments.last().is_some_and(|last| {
                let is_param = self.ranges.p.params.iter().any(|param| last.ident == param.name);
                is_param
                    || last.ident.to_string().starts_with(char::is_uppercase)
                        && !last.ident.to_string().contains(char::is_lowercase)
            }),
            syn::Expr::Binary(product) if matches!(product.op, syn::BinOp::Mul(_)) => {
                [&product.left, &product.right]
                    .iter()
                    .all(|factor| number(factor).is_none_or(|n| n > 1 << 10))
            }
            syn::Expr::Binary(shift) => matches!(shift.op, syn::BinOp::Shl(_)),
            syn::Expr::Unary(unary) => matches!(unary.op, syn::UnOp::Not(_)),
            syn::Expr::Cast(cast) => cast.ty.to_token_stream().to_string().starts_with('f'),
            syn::Expr::MethodCall(call) => !KEEPS_SMALL.split(' ').any(|name| call.method == name),
            syn::Expr::Call(call) if text(&call.func).contains(":: from_") => true,
            _ => is_large(e) || is_result(e) && !text(e).contains(":: from"),
        }
    }

    /// The type of a term that is a column.
    fn type_of(&self, e: &syn::Expr) -> String {
        self.columns(e).map_or(String::new(), |(rel, at)| self.ranges.type_of(rel, at.start))
    }

    fn is_signed(&self, e: &syn::Expr) -> bool {
        self.type_of(e).starts_with('i')
    }

    /// Whether a term has a signed part, and no guard gives it a floor.
    fn may_be_negative(&self, e: &syn::Expr) -> bool {
        struct Signed<'s>(&'s Scope<'s>, bool);
        impl Visit<'_> for Signed<'_> {
            fn visit_expr(&mut self, e: &syn::Expr) {
                let is_signed = |ty: &str| {
                    ty.split(|c: char| !c.is_alphanumeric())
                        .any(|word| word.starts_with('i') && bits(word).is_some())
                };
                match (e, self.0.columns(e)) {
                    (_, Some((rel, mut at))) => {
                        self.1 |= at.any(|at| is_signed(&self.0.ranges.type_of(rel, at)))
                    }
                    (syn::Expr::Cast(cast), _) => self.1 |= is_signed(&cast.ty.to_token_stream().to_string()),
                    (syn::Expr::MethodCall(call), _)
                        if ["len", "unsigned_abs", "abs_diff"].iter().any(|name| call.method == name) => {}
                    (syn::Expr::Unary(syn::ExprUnary { op: syn::UnOp::Neg(_), .. }), _) => self.1 = true,
                    (syn::Expr::Path(path), _) => self.1 |= is_signed(&path.to_token_stream().to_string()),
                    _ => syn::visit::visit_expr(self, e),
                }
            }
        }
        let mut signed = Signed(self, false);
        signed.visit_expr(e);
        signed.1 && self.compared(e, GREATER | EQUAL).iter().all(|floor| number(floor).is_none())
    }

    /// The greatest value of a term, if a number in the term or in a guard gives it.
    fn limit(&self, e: &syn::Expr) -> Option<u128> {
        let below = |orders: u8| self.compared(e, orders).iter().filter_map(number).min();
        let own = match bare(e) {
            syn::Expr::Cast(cast) => self.limit(&cast.expr),
            _ => number(e),
        };
        [own, below(LESS | EQUAL), below(LESS).map(|n| n.saturating_sub(1))].into_iter().flatten().min()
    }

    /// Whether the limits of two terms allow a result that the type of the first cannot hold.
    fn exceeds(&self, a: &syn::Expr, b: &syn::Expr, result: fn(u128, u128) -> Option<u128>) -> bool {
        let width = bits(&self.type_of(a)).unwrap_or(64).min(127) - u32::from(self.is_signed(a));
        let is_chosen = self.range(a).max(self.range(b)) >= Range::Bounded;
        is_chosen
            && self
                .limit(a)
                .zip(self.limit(b))
                .is_some_and(|(a, b)| result(a, b).is_none_or(|n| n >> width > 0))
    }

    /// Whether a guard mentions one of these texts.
    fn is_tested(&self, texts: &[String]) -> bool {
        self.guards.iter().any(|guard| texts.iter().any(|text| guard.text().contains(text)))
    }

    fn overflows(&self, a: &syn::Expr, method: &str, b: &syn::Expr) -> bool {
        let is_below_limit =
            |e: &syn::Expr| self.compared(e, LESS | EQUAL).iter().any(|limit| text(limit).contains("MAX"));
        let checked = [(a, b), (b, a)].map(|(a, b)| format!("{} . checked_{method} ({})", text(a), text(b)));
        let exceeds = self.exceeds(a, b, if method == "add" { u128::checked_add } else { u128::checked_mul });
        (exceeds || self.range(a).max(self.range(b)) == Range::Unbounded)
            && !(is_below_limit(a) || is_below_limit(b) || self.is_tested(&checked))
            && (number(b) != Some(1) || self.compared(a, LESS).is_empty())
    }

    fn underflows(&self, a: &syn::Expr, b: &syn::Expr) -> bool {
        let (floors, least) = (self.compared(a, GREATER | EQUAL), number(b));
        let is_method = |e: &syn::Expr, method: &str, with: &syn::Expr| {
            matches!(bare(e), syn::Expr::MethodCall(call) if call.method == method
                && call.args.iter().chain([&*call.receiver]).any(|e| text(e) == text(with)))
        };
        let is_signed = self.is_signed(a);
        // Subtracting a negative number overflows at the other end.
        let is_natural =
            !is_signed || self.compared(b, GREATER | EQUAL).iter().any(|floor| number(floor).is_some());
        let chosen = match (is_signed, self.ranges.is_strict) {
            (true, _) => Range::Unbounded,
            (false, true) => Range::Own,
            (false, false) => Range::Length,
        };
        self.range(a).max(self.range(b)) >= chosen
            && !floors.iter().any(|floor| {
                is_natural && text(floor) == text(b)
                    || least.is_some_and(|least| number(floor) >= Some(least))
            })
            && !(least == Some(1) && self.is_positive(a) || text(a).ends_with("MAX"))
            && !(is_method(a, "max", b) || is_method(b, "min", a))
            && !self.is_tested(&[format!("{} . checked_sub ({})", text(a), text(b))])
    }

    fn is_positive(&self, e: &syn::Expr) -> bool {
        let is_above_zero = |e: &syn::Expr| number(e).is_some_and(|n| n > 0);
        !self.compared(e, GREATER).is_empty()
            || self.compared(e, LESS | GREATER).iter().any(|other| number(other) == Some(0))
            || self.compared(e, GREATER | EQUAL).iter().any(is_above_zero)
            || matches!(bare(e), syn::Expr::MethodCall(call) if call.method == "max" && call.args.iter().any(is_above_zero))
            || matches!(bare(e), syn::Expr::Binary(sum) if matches!(sum.op, syn::BinOp::Add(_)) && is_above_zero(&sum.right))
            || text(e)
                .strip_suffix("len ()")
                .is_some_and(|list| self.is_tested(&[format!("{list}is_empty ()")]))
    }

    fn error_in(&self, e: &syn::Expr) -> Option<&'static str> {
        use syn::BinOp::{Add, Div, Mul, Rem, Shl, Shr, Sub};
        let is_zero = |divisor: &syn::Expr| self.range(divisor) > Range::Opaque && !self.is_positive(divisor);
        let (fails, error) = match e {
            _ if self.only_overflows && !super::lasting::is_overflowing(e) => return None,
            syn::Expr::Binary(syn::ExprBinary { left, op, right, .. }) => match op {
                Add(_) => (self.overflows(left, "add", right), "this sum may overflow"),
                Mul(_) => (self.overflows(left, "mul", right), "this product may overflow"),
                Sub(_) => (self.underflows(left, right), "this subtraction may overflow"),
                Div(_) | Rem(_) if is_zero(right) => (true, "this may divide by zero"),
                Div(_) | Rem(_) => {
                    let is_any = |e: &syn::Expr| {
                        self.is_signed(e)
                            && self.range(e) == Range::Unbounded
                            && self.compared(e, GREATER | EQUAL).is_empty()
                    };
                    (is_any(left) && is_any(right), "this overflows for the least number and -1")
                }
                Shl(_) | Shr(_) => {
                    let width = bits(&self.type_of(left)).unwrap_or(64).into();
                    let is_far = self.range(right) == Range::Bounded && self.limit(right) >= Some(width);
                    (is_far || self.range(right) == Range::Unbounded, "this shift may overflow")
                }
                _ => return None,
            },
            syn::Expr::Unary(syn::ExprUnary { op: syn::UnOp::Neg(_), expr, .. }) => {
                (self.range(expr) == Range::Unbounded, "this negation may overflow")
            }
            syn::Expr::MethodCall(call) => match &*call.method.to_string() {
                "pow" | "abs" | "next_multiple_of" => {
                    let power = |a: u128, b: u128| a.checked_pow(b.try_into().ok()?);
                    let exceeds = call.method == "pow"
                        && call.args.iter().any(|n| self.exceeds(&call.receiver, n, power));
                    (exceeds || self.range(e) == Range::Unbounded, "this may overflow")
                }
                "div_ceil" | "div_euclid" | "rem_euclid" => {
                    (call.args.iter().any(is_zero), "this may divide by zero")
                }
                _ => return None,
            },
            syn::Expr::Index(syn::ExprIndex { expr, index, .. }) => {
                let tests = ["len", "is_empty"].map(|method| format!("{} . {method} ()", text(expr)));
                let index = if let syn::Expr::Cast(cast) = bare(index) { &cast.expr } else { index };
                let is_below_length = |orders| {
                    self.compared(index, orders)
                        .iter()
                        .any(|e| text(e).starts_with(&tests[0]) && !text(e).contains('-'))
                };
                let is_guarded =
                    self.is_tested(&tests) && is_below_length(LESS) == is_below_length(LESS | EQUAL);
                (self.range(e) > Range::Own && !is_guarded, "this index may be out of range")
            }
            _ => return None,
        };
        fails.then_some(error)
    }

    /// Visits a part of a term that is evaluated only if a condition has this value.
    fn given(&mut self, condition: &syn::Expr, holds: bool, visit: impl FnOnce(&mut Self)) {
        let known = self.guards.len();
        self.guards.extend(Guards::of_condition(condition, holds).comparisons);
        visit(self);
        self.guards.truncate(known);
    }
}

impl Visit<'_> for Scope<'_> {
    fn visit_expr(&mut self, e: &syn::Expr) {
        self.error = self.error.or_else(|| self.error_in(e));
        match e {
            // An error in it belongs to another expression.
            syn::Expr::Call(call)
                if text(&call.func).starts_with("__") && !text(&call.func).starts_with("__lookup") => {}
            syn::Expr::Binary(syn::ExprBinary {
                left,
                op: op @ (syn::BinOp::And(_) | syn::BinOp::Or(_)),
                right,
                ..
            }) => {
                self.visit_expr(left);
                self.given(left, matches!(op, syn::BinOp::And(_)), |scope| scope.visit_expr(right));
            }
            syn::Expr::If(branch) => {
                self.visit_expr(&branch.cond);
                self.given(&branch.cond, true, |scope| scope.visit_block(&branch.then_branch));
                self.given(&branch.cond, false, |scope| {
                    branch.else_branch.iter().for_each(|(_, e)| scope.visit_expr(e))
                });
            }
            _ => syn::visit::visit_expr(self, e),
        }
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        arguments(call).iter().for_each(|e| self.visit_expr(e));
    }
}
