//! Derives the length of runs from the protocol's timers. Virtual time is free, so runs last long enough for the timers
//! to matter.
//!
//! For example, a failure detector with a timeout of two seconds never notices a crash of half a second, in any number
//! of runs.

use super::faults::{Fault, FaultKind};
use crate::durations::{Estimate, UNKNOWN_MS};
use crate::random::Rng;
use crate::workload::Constants;
use anabranch_core::sessions::REMEMBERED_FOR;
use anabranch_core::value::Value;
use anabranch_lang::ir::{Delay, Protocol, RelationKind, Schedule};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time scales of a protocol's timers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Pace {
    /// For each timer, the time until it and all shorter timers have fired in sequence.
    steps_us: Vec<u64>,
    /// The maximum length of a run. A periodic timer would fire too often in a longer one.
    most_us: u64,
    /// An estimate for delays that rules compute, as a multiple of the longest parameter.
    computed_us: u64,
    /// Durations that rules compare with the clock, and that are longer than a run.
    leaps_ms: Vec<u64>,
}

/// The length of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    /// Requests are sent and faults start within this much virtual time.
    pub us: u64,
    /// A fault lasts for up to about half of this time.
    pub longest_us: u64,
    /// Whether most faults are long, and may outlast the span.
    pub slow: bool,
}

/// Maximum firings of a periodic timer per run: for an unconditional timer, and for one with a `while` condition.
const FIRINGS: [u64; 2] = [2_000, 20_000];

/// The timer with the longest known delay before its first firing, as (delay, name).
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
    /// Estimates the time scales from a protocol's timers and a deployment's parameters.
    pub fn of(protocol: &Protocol, params: &BTreeMap<String, Value>) -> Pace {
        let (mut delays, mut most_us, mut computed_us) = (Vec::new(), u64::MAX, 0);
        for relation in &protocol.relations {
            let RelationKind::Timer(timer) = &relation.kind else { continue };
            let estimate = Estimate::of(protocol, params, timer);
            let millis = |delay: &Delay| estimate.delay(delay).unwrap_or(UNKNOWN_MS);
            if let Schedule::After { delay: Delay::Column(_), .. } = &timer.schedule {
                let longest =
                    protocol.params.iter().filter_map(|p| estimate.named(&p.name)).max().unwrap_or(0);
                computed_us = longest.saturating_mul(2000);
            }
            let (first, jitter) = match &timer.schedule {
                Schedule::After { delay, jitter } => (millis(delay), jitter),
                Schedule::Every { from, jitter, .. } if estimate.delay(from).is_none() => {
                    (UNKNOWN_MS, jitter)
                }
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
        // Periodic timers of equal period run in parallel. Other timers may form a chain: suspect, evict, purge.
        delays.dedup_by(|(ms, repeats), (before, _)| *repeats && ms == before);
        let delays: Vec<u64> = delays.into_iter().map(|(ms, _)| ms).collect();
        let mut constants = Constants::of(protocol);
        constants.set(params);
        // A clock jump fires all timers, and a request's session record must outlast its retries.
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

    /// Extends most clock jumps past one of the durations in `leaps_ms`.
    pub(super) fn leap(&self, faults: &mut [Fault], rng: &mut Rng) {
        for fault in faults.iter_mut().filter(|_| !self.leaps_ms.is_empty()) {
            if let FaultKind::Skew { by_ms, .. } = &mut fault.what
                && rng.percent(75)
            {
                *by_ms += rng.pick(&self.leaps_ms);
            }
        }
    }

    /// Picks a span in which timers matter. Half of the time, it is long enough for all timers to fire in sequence.
    pub fn span(&self, rng: &mut Rng) -> Option<Span> {
        let last = self.steps_us.last()?;
        let step = if rng.percent(50) { last } else { rng.pick(&self.steps_us) };
        let us = step.saturating_mul(4).min(self.most_us);
        Some(Span { us, longest_us: us, slow: true })
    }

    /// The longest timer that can expire during a fault or the silence after it, which take only part of a run's span.
    pub(super) fn most(&self) -> Duration {
        Duration::from_micros(self.most_us / 3)
    }

    /// The time for all timers to fire in sequence, limited to the maximum length of a run.
    pub fn whole_us(&self) -> u64 {
        self.steps_us.last().map_or(0, |last| (*last).max(self.computed_us).min(self.most_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn computed_durations_are_estimated_from_params() {
        for (delay, ms) in [
            ("mercy * 3", 6000),
            ("3 * mercy + mercy / 2", 7000),
            ("(mercy * (4u32 << x)).min(Duration::from_secs(60))", 8000),
            ("Duration::from_millis(count << x)", 1200),
            ("count as u32 * mercy", 2_400_000),
            ("grown * 6", 12_000),
            ("Duration::from_secs(x * 60)", 60_000),
            ("doubled", 4000),
            ("3 * asked", UNKNOWN_MS),
            ("mercy.min(asked)", UNKNOWN_MS),
        ] {
            let parsed = anabranch_lang::parse_str(&format!(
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
            let parsed = anabranch_lang::parse_str(&format!(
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
        let parsed = anabranch_lang::parse_str(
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
            (0..20).filter_map(|seed| Some(pace.span(&mut Rng::new(seed))?.us)).collect()
        };
        assert_eq!(spans(&pace), [1_200_000, 9_200_000].into());
        let hour = BTreeMap::from([("mercy".to_string(), Value::Int(3_600_000))]);
        assert_eq!(spans(&Pace::of(&protocol, &hour)), [1_200_000, 400_000_000].into(), "no endless beats");
        assert!(spans(&Pace::default()).is_empty());
    }
}
