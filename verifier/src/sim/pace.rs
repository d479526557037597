//! How long things take: virtual time costs nothing, so runs last as long as the protocol's timers make them matter.
//!
//! A failure detector that waits for two seconds never sees a death of half a second, however many runs there are.

use super::faults::{Fault, FaultKind};
use crate::random::Dice;
use crate::workload::Constants;
use anabranch_core::sessions::REMEMBERED_FOR;
use anabranch_core::value::Value;
use anabranch_dsl::ir::{Constant, Delay, Protocol, RelationKind, Schedule};
use std::collections::BTreeMap;
use std::time::Duration;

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

/// A timer's duration, as far as text and parameters tell it.
pub(crate) fn delay_ms(protocol: &Protocol, params: &BTreeMap<String, Value>, delay: &Delay) -> u64 {
    match delay {
        Delay::Millis(ms) => *ms,
        Delay::Param(name) => match (params.get(name), protocol.params.iter().find(|p| p.name == *name)) {
            (Some(Value::Int(ms)), _) => u64::try_from(*ms).unwrap_or(0),
            (Some(Value::Duration(d)), _) => d.as_millis() as u64,
            (_, Some(param)) => match param.default {
                Some(Constant::Millis(ms)) => ms,
                _ => UNTOLD_MS,
            },
            _ => UNTOLD_MS,
        },
        // Only the rows tell.
        Delay::Column(_) => UNTOLD_MS,
    }
}

/// The timer that takes longest until it first fires, of those whose duration is known.
pub fn longest_timer<'p>(
    protocol: &'p Protocol,
    params: &BTreeMap<String, Value>,
) -> Option<(Duration, &'p str)> {
    let timers = protocol.relations.iter().filter_map(|relation| {
        let RelationKind::Timer(timer) = &relation.kind else { return None };
        let delay = Some(timer.schedule.delays()[0]).filter(|delay| !matches!(delay, Delay::Column(_)))?;
        Some((Duration::from_millis(delay_ms(protocol, params, delay)), &*relation.name))
    });
    timers.max()
}

impl Pace {
    /// The times of a protocol's timers, with the parameters of a deployment.
    pub fn of(protocol: &Protocol, params: &BTreeMap<String, Value>) -> Pace {
        let millis = |delay: &Delay| delay_ms(protocol, params, delay);
        let (mut delays, mut most_us, mut computed_us) = (Vec::new(), u64::MAX, 0);
        let durations = protocol.params.iter().filter(|p| matches!(p.default, Some(Constant::Millis(_))));
        let longest = durations.map(|p| millis(&Delay::Param(p.name.clone()))).max().unwrap_or(0);
        for relation in &protocol.relations {
            let RelationKind::Timer(timer) = &relation.kind else { continue };
            if let Schedule::After { delay: Delay::Column(_), .. } = &timer.schedule {
                computed_us = longest.saturating_mul(2000);
            }
            let (first, jitter) = match &timer.schedule {
                Schedule::After { delay, jitter } => (millis(delay), jitter),
                Schedule::Every { from: from @ Delay::Column(_), jitter, .. } => (millis(from), jitter),
                Schedule::Every { from, jitter, .. } => {
                    let firings = FIRINGS[usize::from(!timer.rows.is_empty())];
                    most_us = most_us.min(millis(from).max(1).saturating_mul(1000 * firings));
                    (millis(from), jitter)
                }
            };
            delays.push(first.saturating_add(jitter.as_ref().map_or(0, millis)));
        }
        delays.sort_unstable();
        delays.dedup();
        let mut constants = Constants::of(protocol);
        params.values().for_each(|value| constants.add(value));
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

    /// The longest span of a run.
    pub(super) fn most(&self) -> Duration {
        Duration::from_micros(self.most_us)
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
