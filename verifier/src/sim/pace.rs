//! How long things take: virtual time costs nothing, so runs last as long as the protocol's timers make them matter.
//!
//! A failure detector that waits for two seconds never sees a death of half a second, however many runs there are.

use super::faults::{Fault, FaultKind};
use crate::random::Dice;
use crate::workload::Constants;
use anabranch_core::sessions::REMEMBERED_FOR;
use anabranch_core::value::Value;
use anabranch_dsl::check::walk;
use anabranch_dsl::ir::{
    Constant, Delay, Head, Literal, Pattern, Protocol, RelId, RelationKind, Rule, Schedule, Timer, Tokens,
};
use std::collections::BTreeMap;
use std::time::Duration;
use syn::{BinOp, Expr, ExprBinary, ExprGroup, ExprLit, ExprParen, Lit, LitInt};

/// The times that a protocol's timers know.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Pace {
    /// For each timer, how long it takes until it and all that are quicker have fired one after the other.
    steps_us: Vec<u64>,
    /// No run lasts longer: something goes on for ever, and would fill it.
    most_us: u64,
    /// What a duration that a rule computes may come to, as a multiple of a parameter.
    computed_us: u64,
    /// Times that rules compare the clock with, and that no run would outlast.
    leaps_ms: Vec<u64>,
}

/// How long a run is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    /// Within so much virtual time requests are asked and faults begin.
    pub us: u64,
    /// Faults that last do so for up to half of this.
    pub longest_us: u64,
    /// Whether most of them last long, beyond the end of the span if need be.
    pub slow: bool,
}

/// So often at most does a timer fire in a run that fires whatever happens, and one that waits for something.
const FIRINGS: [u64; 2] = [2_000, 20_000];

/// What a duration is taken for that the text does not tell. With none, a run would have all its faults at its first moment.
const UNTOLD_MS: u64 = 500;

/// How long a timer takes until it first fires, as far as text and parameters tell it.
pub(crate) fn first_ms(protocol: &Protocol, params: &BTreeMap<String, Value>, timer: &Timer) -> u64 {
    Estimate::of(protocol, params, timer).delay(timer.schedule.delays()[0]).unwrap_or(UNTOLD_MS)
}

/// The unit of `Duration::from_secs` and its like.
pub(crate) fn unit_ms(function: &str) -> Option<u64> {
    let units = [("from_millis", 1), ("from_secs", 1000), ("from_mins", 60_000), ("from_hours", 3_600_000)];
    units.into_iter().find(|(name, _)| *name == function).map(|(_, unit)| unit)
}

/// Tells the durations that rules compute from params and literals, in milliseconds. A factor that only the rows tell counts as 1, as
/// that of a backoff does at first.
#[derive(Clone, Copy)]
struct Estimate<'p> {
    protocol: &'p Protocol,
    params: &'p BTreeMap<String, Value>,
    /// What binds the variables.
    body: &'p [Literal],
    /// How many more variables are followed: rules may be recursive.
    depth: u32,
}

impl<'p> Estimate<'p> {
    fn of(protocol: &'p Protocol, params: &'p BTreeMap<String, Value>, timer: &'p Timer) -> Estimate<'p> {
        Estimate { protocol, params, body: &timer.rows, depth: 6 }
    }

    fn delay(self, delay: &Delay) -> Option<u64> {
        match delay {
            Delay::Millis(ms) => Some(*ms),
            Delay::Param(name) | Delay::Column(name) => self.named(name),
        }
    }

    /// A param, or a variable.
    fn named(self, name: &str) -> Option<u64> {
        let next = Estimate { depth: self.depth.checked_sub(1)?, ..self };
        if let Some(param) = self.protocol.params.iter().find(|param| param.name == name) {
            let is_duration = param.ty.0.to_string().ends_with("Duration");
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

    /// A variable's first value, or the least that rules write into a column.
    fn column(self, of: RelId, at: usize) -> Option<u64> {
        if let RelationKind::Var(Some(first)) = &self.protocol.relation(of).kind {
            return Estimate { body: &[], ..self }.tokens(&first.tokens).filter(|ms| *ms > 0);
        }
        // Those that read it make it grow.
        let begins =
            |rule: &&Rule| walk::atoms(&rule.body).iter().all(|(atom, _)| atom.rel != of || atom.negated);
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
        self.duration(&syn::parse2(tokens.0.clone()).ok()?)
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
                        syn::parse2::<LitInt>(default.0.clone()).ok()?.base10_parse().ok()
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

/// The timer that takes longest until it first fires, of those whose duration is known.
pub fn longest_timer<'p>(
    protocol: &'p Protocol,
    params: &BTreeMap<String, Value>,
) -> Option<(Duration, &'p str)> {
    let timers = protocol.relations.iter().filter_map(|relation| {
        let RelationKind::Timer(timer) = &relation.kind else { return None };
        let ms = Estimate::of(protocol, params, timer).delay(timer.schedule.delays()[0])?;
        Some((Duration::from_millis(ms), &*relation.name))
    });
    timers.max()
}

impl Pace {
    /// The times of a protocol's timers, with the parameters of a deployment.
    pub fn of(protocol: &Protocol, params: &BTreeMap<String, Value>) -> Pace {
        let (mut delays, mut most_us, mut computed_us) = (Vec::new(), u64::MAX, 0);
        for relation in &protocol.relations {
            let RelationKind::Timer(timer) = &relation.kind else { continue };
            let estimate = Estimate::of(protocol, params, timer);
            let millis = |delay: &Delay| estimate.delay(delay).unwrap_or(UNTOLD_MS);
            if let Schedule::After { delay: Delay::Column(_), .. } = &timer.schedule {
                let longest =
                    protocol.params.iter().filter_map(|p| estimate.named(&p.name)).max().unwrap_or(0);
                computed_us = longest.saturating_mul(2000);
            }
            let (first, jitter) = match &timer.schedule {
                Schedule::After { delay, jitter } => (millis(delay), jitter),
                Schedule::Every { from, jitter, .. } if estimate.delay(from).is_none() => (UNTOLD_MS, jitter),
                Schedule::Every { from, jitter, .. } => {
                    let firings = FIRINGS[usize::from(!timer.rows.is_empty())];
                    most_us = most_us.min(millis(from).max(1).saturating_mul(1000 * firings));
                    (millis(from), jitter)
                }
            };
            let repeats = matches!(timer.schedule, Schedule::Every { .. });
            delays.push((first.saturating_add(jitter.as_ref().map_or(0, millis)), repeats));
        }
        delays.sort_unstable();
        // Periodic timers of one length run side by side. Others may follow each other: suspect, evict, purge.
        delays.dedup_by(|(ms, repeats), (before, _)| *repeats && ms == before);
        let delays: Vec<u64> = delays.into_iter().map(|(ms, _)| ms).collect();
        let mut constants = Constants::of(protocol);
        constants.set(params);
        // A leap fires all timers, and records of requests must outlast their repeats.
        let longest = delays.last().copied().unwrap_or(0);
        let may_leap = u128::from(longest) < REMEMBERED_FOR.as_millis() / 2;
        let leaps_ms =
            constants.spans().into_iter().filter(|ms| may_leap && *ms > longest.max(10_000)).collect();
        let mut sum = 0u64;
        let step = |ms: u64| {
            sum = sum.saturating_add(ms.saturating_mul(1000));
            sum
        };
        Pace { steps_us: delays.into_iter().map(step).collect(), most_us, computed_us, leaps_ms }
    }

    /// Makes most jumps of a clock so long that such a time is over.
    pub(super) fn leap(&self, faults: &mut [Fault], dice: &mut Dice) {
        for fault in faults.iter_mut().filter(|_| !self.leaps_ms.is_empty()) {
            if let FaultKind::Skew { by_ms, .. } = &mut fault.what
                && dice.percent(75)
            {
                *by_ms += dice.pick(&self.leaps_ms);
            }
        }
    }

    /// How long a run is in which timers have their say: every second time all of them, one after the other.
    pub fn span(&self, dice: &mut Dice) -> Option<Span> {
        let last = self.steps_us.last()?;
        let step = if dice.percent(50) { last } else { dice.pick(&self.steps_us) };
        let us = step.saturating_mul(4).min(self.most_us);
        Some(Span { us, longest_us: us, slow: true })
    }

    /// The longest timer that faults and the silence after them outlast: they take a part of a run's span.
    pub(super) fn most(&self) -> Duration {
        Duration::from_micros(self.most_us / 3)
    }

    /// Until all that waits for timers is over.
    pub fn whole_us(&self) -> u64 {
        self.steps_us.last().map_or(0, |last| (*last).max(self.computed_us).min(self.most_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn computed_durations_are_told_from_params() {
        for (delay, ms) in [
            ("mercy * 3", 6000),
            ("3 * mercy + mercy / 2", 7000),
            ("(mercy * (4u32 << x)).min(Duration::from_secs(60))", 8000),
            ("Duration::from_millis(count << x)", 1200),
            ("count as u32 * mercy", 2_400_000),
            ("grown * 6", 12_000),
            ("Duration::from_secs(x * 60)", 60_000),
            ("doubled", 4000),
            ("3 * asked", UNTOLD_MS),
            ("mercy.min(asked)", UNTOLD_MS),
        ] {
            let parsed = anabranch_dsl::parse_str(&format!(
                "protocol p; role n; param mercy: Duration = 2s; param count: u64 = 1_200;
                 request go(x: u64, d: Duration) -> () at n;
                 use module backoff(n, u64, late, timeout, least = mercy, memory = 1ms);
                 at n {{
                     table doubt(x: u64 => d: Duration);
                     timer late(x: u64) after {delay} while doubt(x, asked), timeout(grown), owed(x, doubled);
                     table owed(x: u64 => d: Duration);
                     owed(x, mercy * 2) <= go(_, x, _), !old owed(x, _);
                     owed(x, d * 2) <+ late(x), owed(x, d);
                     doubt(x, min(d)) <+ go(_, x, d);
                     reply go(req) <~ go(req, ..);
                 }}"
            ));
            let protocol = parsed.protocol.unwrap_or_else(|| panic!("{:?}", parsed.diagnostics));
            assert_eq!(Pace::of(&protocol, &BTreeMap::new()).steps_us, [1000, 1000 + ms * 1000], "{delay}");
        }
    }

    #[test]
    fn clocks_leap_over_multiples_of_params() {
        for time in ["ttl * 1000", "10 * ttl * 100", "Duration::from_secs(ttl).as_millis() as u64"] {
            let parsed = anabranch_dsl::parse_str(&format!(
                "protocol p; role n; param ttl: u64 = 60; request go() -> (until: u64) at n;
                 at n {{ reply go(req, now_ms() + {time}) <~ go(req); }}"
            ));
            let protocol = parsed.protocol.unwrap_or_else(|| panic!("{:?}", parsed.diagnostics));
            assert_eq!(Pace::of(&protocol, &BTreeMap::new()).leaps_ms, [60_000], "{time}");
            assert_eq!(
                Pace::of(&protocol, &[("ttl".into(), Value::Int(90))].into()).leaps_ms,
                [90_000],
                "{time}"
            );
        }
    }

    #[test]
    fn a_run_is_long_enough_for_a_chain_of_timers() {
        let parsed = anabranch_dsl::parse_str(
            "protocol p; role n; param mercy: Duration = 2s;
             at n {
                 table doubt(x: u64);
                 timer beat every 200ms jitter 100ms;
                 timer condemned(x: u64) after mercy while doubt(x);
                 doubt(now_ms()) <= beat();
                 doubt(x) <- condemned(x);
             }",
        );
        let protocol = parsed.protocol.unwrap_or_else(|| panic!("{:?}", parsed.diagnostics));
        let pace = Pace::of(&protocol, &BTreeMap::new());
        assert_eq!(
            pace,
            Pace { steps_us: vec![300_000, 2_300_000], most_us: 400_000_000, ..Pace::default() }
        );
        let spans = |pace: &Pace| -> BTreeSet<u64> {
            (0..20).filter_map(|seed| Some(pace.span(&mut Dice::new(seed))?.us)).collect()
        };
        assert_eq!(spans(&pace), [1_200_000, 9_200_000].into());
        let hour = BTreeMap::from([("mercy".to_string(), Value::Int(3_600_000))]);
        assert_eq!(spans(&Pace::of(&protocol, &hour)), [1_200_000, 400_000_000].into(), "no endless beats");
        assert!(spans(&Pace::default()).is_empty());
    }
}
