//! Estimates how long a protocol's timers wait, from its text and its parameters.

use anabranch_core::value::Value;
use anabranch_lang::ir::{
    Constant, Delay, Head, Literal, Pattern, Protocol, RelId, RelationKind, Rule, Timer, Tokens, query,
};
use std::collections::BTreeMap;
use syn::{BinOp, Expr, ExprBinary, ExprGroup, ExprLit, ExprParen, Lit, LitInt};

/// The value assumed for a duration that cannot be estimated. Zero would put all faults at the start of a run.
pub(crate) const UNKNOWN_MS: u64 = 500;

/// Estimates the delay before a timer first fires.
pub(crate) fn first_ms(protocol: &Protocol, params: &BTreeMap<String, Value>, timer: &Timer) -> u64 {
    Estimate::of(protocol, params, timer).delay(timer.schedule.delays()[0]).unwrap_or(UNKNOWN_MS)
}

/// The unit, in milliseconds, of a constructor such as `Duration::from_secs`.
pub(crate) fn unit_ms(function: &str) -> Option<u64> {
    let units = [("from_millis", 1), ("from_secs", 1000), ("from_mins", 60_000), ("from_hours", 3_600_000)];
    units.into_iter().find(|(name, _)| *name == function).map(|(_, unit)| unit)
}

/// Estimates, in milliseconds, the durations that rules compute from parameters and literals. A factor that comes from
/// a row counts as 1, which is the initial factor of a backoff.
#[derive(Clone, Copy)]
pub(crate) struct Estimate<'p> {
    protocol: &'p Protocol,
    params: &'p BTreeMap<String, Value>,
    /// The literals that bind the variables.
    body: &'p [Literal],
    /// How many more variables may be resolved. The limit is needed because rules may be recursive.
    depth: u32,
}

impl<'p> Estimate<'p> {
    pub fn of(protocol: &'p Protocol, params: &'p BTreeMap<String, Value>, timer: &'p Timer) -> Estimate<'p> {
        Estimate { protocol, params, body: &timer.rows, depth: 6 }
    }

    pub fn delay(self, delay: &Delay) -> Option<u64> {
        match delay {
            Delay::Millis(ms) => Some(*ms),
            Delay::Param(name) | Delay::Column(name) => self.named(name),
        }
    }

    /// Estimates the value of a parameter or a variable.
    pub fn named(self, name: &str) -> Option<u64> {
        let next = Estimate { depth: self.depth.checked_sub(1)?, ..self };
        if let Some(param) = self.protocol.params.iter().find(|param| param.name == name) {
            let is_duration = param.ty.stream().to_string().ends_with("Duration");
            return match self.params.get(name) {
                Some(Value::Duration(d)) => Some(d.as_millis() as u64),
                Some(Value::Int(ms)) => u64::try_from(*ms).ok().filter(|_| is_duration),
                _ => match param.default.as_ref()? {
                    Constant::Millis(ms) => Some(*ms),
                    Constant::Rust(default) => next.tokens(default),
                },
            };
        }
        let is_it = |pattern: &Pattern| matches!(pattern, Pattern::Var(var) if var.name == name);
        self.body.iter().find_map(|literal| match literal {
            Literal::Let(pattern, e) if is_it(pattern) => next.tokens(&e.tokens),
            Literal::Atom(atom) if !atom.negated => next.column(atom.rel, atom.args.iter().position(is_it)?),
            _ => None,
        })
    }

    /// The initial value of a `var`, or else the smallest value that rules write to column `at`.
    fn column(self, of: RelId, at: usize) -> Option<u64> {
        if let RelationKind::Var(Some(first)) = &self.protocol.relation(of).kind {
            return Estimate { body: &[], ..self }.tokens(&first.tokens).filter(|ms| *ms > 0);
        }
        // Skip rules that read the relation, because they increase the duration.
        let begins =
            |rule: &&Rule| query::atoms(&rule.body).iter().all(|(atom, _)| atom.rel != of || atom.negated);
        let written = self.protocol.rules.iter().filter(begins).filter_map(|rule| match &rule.head {
            Head::Now { rel, args } | Head::Next { rel, args } | Head::Send { rel, args, .. }
                if *rel == of =>
            {
                Some(Estimate { body: &rule.body, ..self }.tokens(&args[at].tokens))
            }
            _ => None,
        });
        written.min()?
    }

    fn tokens(self, tokens: &Tokens) -> Option<u64> {
        self.duration(tokens.expr()?)
    }

    fn duration(self, e: &Expr) -> Option<u64> {
        match e {
            Expr::Paren(ExprParen { expr, .. }) | Expr::Group(ExprGroup { expr, .. }) => self.duration(expr),
            Expr::Path(name) => self.named(&name.path.get_ident()?.to_string()),
            Expr::Call(call) => {
                let Expr::Path(function) = &*call.func else { return None };
                unit_ms(&function.path.segments.last()?.ident.to_string())?
                    .checked_mul(self.number(call.args.first()?)?)
            }
            Expr::MethodCall(call) if call.method == "min" => {
                self.duration(&call.receiver).min(self.duration(call.args.first()?))
            }
            Expr::Binary(ExprBinary { left, op, right, .. }) => {
                let times =
                    |duration, factor| self.duration(duration)?.checked_mul(self.number(factor).unwrap_or(1));
                match op {
                    BinOp::Mul(_) => times(left, right).or_else(|| times(right, left)),
                    BinOp::Div(_) => self.duration(left)?.checked_div(self.number(right)?),
                    BinOp::Add(_) => self.duration(left)?.checked_add(self.duration(right)?),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    fn number(self, e: &Expr) -> Option<u64> {
        match e {
            Expr::Paren(ExprParen { expr, .. }) | Expr::Group(ExprGroup { expr, .. }) => self.number(expr),
            Expr::Cast(cast) => self.number(&cast.expr),
            Expr::Lit(ExprLit { lit: Lit::Int(n), .. }) => n.base10_parse().ok(),
            Expr::Path(name) => {
                let param = self.protocol.params.iter().find(|param| name.path.is_ident(&param.name))?;
                match (self.params.get(&param.name), &param.default) {
                    (Some(Value::Int(n)), _) => u64::try_from(*n).ok(),
                    (_, Some(Constant::Rust(default))) => {
                        syn::parse2::<LitInt>(default.stream().clone()).ok()?.base10_parse().ok()
                    }
                    _ => None,
                }
            }
            Expr::Binary(ExprBinary { left, op, right, .. }) => match op {
                BinOp::Mul(_) => {
                    self.number(left).into_iter().chain(self.number(right)).reduce(u64::saturating_mul)
                }
                BinOp::Shl(_) => self.number(left)?.checked_mul(1 << self.number(right).unwrap_or(0).min(63)),
                _ => None,
            },
            _ => None,
        }
    }
}
