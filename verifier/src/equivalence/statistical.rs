//! Compares [timed runs](super::timed) of both protocols, where the original has too many states to explore.
//!
//! **A difference is evidence, not proof,** since the original is only sampled. All of the following must hold, so that
//! a rewrite which only makes a rare race of the original more frequent is *undecided*:
//!
//! - None of [`SAMPLE`] runs of the original ends like the run of the new protocol, although some have harsher
//!   schedules.
//! - The original is predictable. With one client it always gives the same responses. With concurrent clients it always
//!   responds as in some serial order.
//! - The outcome recurs in several more runs of the new protocol.
//!
//! Concurrent clients start at once, so a history is just their responses. Their [effects](super::effects) are compared, too.

use super::effects::{self, Effects};
use super::timed::{self, Faults, Profile};
use super::walk::{End, Run};
use super::{Difference, Worlds};
use crate::model::local::SEEDS;
use crate::model::{Scope, SetupError, World};
use crate::random::Rng;
use crate::workload::Call;
use std::collections::{BTreeMap, BTreeSet};

/// Runs of the original before a difference is reported. [`LEAST`] suffice if more would take over [`STEPS`] macro-steps.
const SAMPLE: usize = 200;
const LEAST: usize = 50;
const STEPS: usize = 150_000;
/// Runs of the original before the new protocol is rerun. An outcome that is rare in both is not worth the full sample.
const FIRST: usize = 8;
/// How often a difference must recur, and in how many runs. Both are doubled for concurrent clients.
const RECURS: usize = 2;
const TRIES: usize = 24;
/// Runs of the new protocol with one script of concurrent clients.
const RACES: usize = 8;
/// A script with more serial orders than this never shows a difference.
const ORDERS: usize = 24;

/// The result for one script.
#[derive(Default)]
pub(super) struct Outcome {
    /// Distinct histories with a response that the original has, too.
    pub compared: usize,
    pub undecided: usize,
    /// The requests with a response in those histories, and whether some response was not a refusal. `uncompared` is
    /// the same for undecided histories.
    pub answered: BTreeMap<String, bool>,
    pub(crate) uncompared: BTreeMap<String, bool>,
    /// The calls and durable events that were compared.
    pub(crate) effects: BTreeSet<String>,
    /// The difference, if any, and the number of runs of the original that it was compared with.
    pub different: Option<(Difference, Aspect, usize)>,
    pub cost: usize,
}

/// The aspect in which two runs are compared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Aspect {
    Responses,
    Effects,
}

/// Compares one run of a single client. Both worlds are [prepared](timed::prepare).
pub(super) fn single(
    worlds: &mut Worlds,
    profile: Profile<'_>,
    rng: &mut Rng,
) -> Result<Outcome, SetupError> {
    Sample { profile, ..Sample::default() }.compare(worlds, 0, rng)
}

/// Compares runs of concurrent clients: at least one, and more while `budget` lasts. With `warm`, the clients start after the
/// nodes have had time to elect a leader.
pub(super) fn concurrent(
    worlds: &mut Worlds,
    clients: &[Vec<Call>],
    effects: &Effects,
    warm: bool,
    budget: usize,
    rng: &mut Rng,
) -> Result<Outcome, SetupError> {
    timed::prepare(&mut worlds.derived, clients, 0, false)?;
    let (longest, start) =
        (timed::prepare(&mut worlds.base, clients, 0, false)?, usize::from(warm) * 2 * timed::span(1000));
    let (faults, effects) = (Faults::None, Some(effects));
    let profile = Profile { longest, start, faults, lenient: true, effects, ..Profile::default() };
    let mut orders = Vec::new();
    serial_orders(&mut Vec::from_iter(clients.iter().map(Vec::len)), &mut Vec::new(), &mut orders);
    let unpredictable = orders.len() > ORDERS;
    Sample { profile, concurrent: true, orders, unpredictable, ..Sample::default() }
        .compare(worlds, budget, rng)
}

/// Adds the interleavings of the requests that clients have `left`, but at most one more than [`ORDERS`].
fn serial_orders(left: &mut [usize], order: &mut Vec<usize>, all: &mut Vec<Vec<usize>>) {
    all.extend(left.iter().all(|requests| *requests == 0).then(|| order.clone()));
    for client in 0..left.len() {
        if left[client] > 0 && all.len() <= ORDERS {
            left[client] -= 1;
            order.push(client);
            serial_orders(left, order, all);
            order.pop();
            left[client] += 1;
        }
    }
}

/// The result of comparing a run of the new protocol with the sampled runs of the original.
enum Finding {
    Alike,
    /// No run of the original matches. Holds the number of runs.
    Different(usize),
    Undecided,
}

/// The runs of the original with one script.
#[derive(Default)]
struct Sample<'a> {
    profile: Profile<'a>,
    concurrent: bool,
    /// Serial orders that have not been run.
    orders: Vec<Vec<usize>>,
    /// Some serial order has no run.
    unpredictable: bool,
    /// The runs in serial orders, or a single client's first run with all responses.
    reference: Vec<Run>,
    /// Runs that must match a reference run. The `harsh` runs have harsher schedules, and need not match.
    usual: Vec<Run>,
    harsh: Vec<Run>,
}

impl Sample<'_> {
    fn compare(mut self, worlds: &mut Worlds, budget: usize, rng: &mut Rng) -> Result<Outcome, SetupError> {
        let (mut outcome, mut seen) = (Outcome::default(), Vec::<Run>::new());
        while seen.is_empty() || seen.len() < RACES && outcome.cost < budget {
            let mut same_delays = rng.clone();
            let ours = timed::run(&mut worlds.derived, &self.profile, rng, &mut outcome.cost);
            // Protocols that send the same messages then have the same run, however many results are possible.
            if seen.is_empty() && self.concurrent && ours.end != End::Stopped {
                self.usual.push(timed::run(
                    &mut worlds.base,
                    &self.profile,
                    &mut same_delays,
                    &mut outcome.cost,
                ));
            }
            let history = worlds.derived.history(ours.state.history).clone();
            let aspects = [Aspect::Responses].into_iter().chain(self.concurrent.then_some(Aspect::Effects));
            for aspect in Vec::from_iter(
                aspects.filter(|aspect| !seen.iter().any(|run| self.alike(run, &ours, *aspect))),
            ) {
                match self.judge(worlds, &ours, aspect, rng, &mut outcome.cost)? {
                    Finding::Alike if aspect == Aspect::Effects => {
                        outcome.effects.extend(ours.emitted.iter().map(|(name, _)| name.clone()));
                    }
                    Finding::Alike if self.concurrent && matches!(ours.end, End::Halted(_)) => break,
                    Finding::Alike => {
                        outcome.compared +=
                            usize::from(history.0.iter().any(|operation| operation.response.is_some()));
                        worlds.derived.answered_in(&history, &mut outcome.answered);
                    }
                    Finding::Undecided => {
                        outcome.undecided += 1;
                        worlds.derived.answered_in(&history, &mut outcome.uncompared);
                        break;
                    }
                    Finding::Different(runs) => {
                        outcome.different = Some((self.difference(worlds, ours, aspect), aspect, runs));
                        return Ok(outcome);
                    }
                }
            }
            if ours.end == End::Stopped {
                break;
            }
            seen.push(ours);
        }
        Ok(outcome)
    }

    fn alike(&self, a: &Run, b: &Run, aspect: Aspect) -> bool {
        match (&a.end, &b.end, aspect) {
            (End::Halted(_), End::Halted(_), _) => true,
            (End::Halted(_) | End::Stopped, ..) | (_, End::Halted(_) | End::Stopped, _) => false,
            (.., Aspect::Effects) => a.emitted == b.emitted,
            // With faults, a single client may get stuck at any request.
            (End::Idle, End::Idle, _) if !self.concurrent => true,
            _ => {
                a.end == b.end && a.history.0.iter().zip(&b.history.0).all(|(a, b)| a.response == b.response)
            }
        }
    }

    fn has(&self, run: &Run, aspect: Aspect) -> bool {
        self.reference
            .iter()
            .chain(&self.usual)
            .chain(&self.harsh)
            .any(|other| self.alike(other, run, aspect))
    }

    /// Whether the usual runs match reference runs. With a single client, a few may lack a response, if that is no
    /// evidence.
    fn is_predictable(&self, ours: &Run, aspect: Aspect) -> bool {
        let odd = self
            .usual
            .iter()
            .filter(|run| !self.reference.iter().any(|other| self.alike(other, run, aspect)));
        let mut tolerated = self.usual.len().max(LEAST) / 10;
        let mut is_tolerated = |run: &Run| match run.end {
            _ if self.concurrent || run.is_answered() => false,
            End::Halted(_) => false,
            _ if !ours.is_answered() => run.end == End::Complete,
            _ => tolerated.checked_sub(1).map(|left| tolerated = left).is_some(),
        };
        !self.unpredictable && odd.into_iter().all(&mut is_tolerated)
    }

    /// The schedule of a run of the original, and whether it is harsh.
    fn schedule(&self, number: usize, rng: &mut Rng) -> (Profile<'_>, bool) {
        let usual = Profile {
            late_and_batched: self.concurrent && !number.is_multiple_of(4),
            ..self.profile.clone()
        };
        match number % 4 {
            // Slow links. Pauses may also hit other instances in the original than in the new protocol.
            3 if self.concurrent || !usual.pauses.is_empty() => {
                (Profile { seed: rng.word(), calm: usual.start + 2 * usual.longest, ..usual }, true)
            }
            // After a crash, a client retries more often where the response has a longer path.
            1 if usual.crash.is_some() => (Profile { eager: true, ..usual }, true),
            _ => (usual, false),
        }
    }

    /// Runs the original until it has a run like `ours`, or there is enough evidence that it has none.
    fn judge(
        &mut self,
        Worlds { base, derived }: &mut Worlds,
        ours: &Run,
        aspect: Aspect,
        rng: &mut Rng,
        cost: &mut usize,
    ) -> Result<Finding, SetupError> {
        // A client's timeout has too many valid outcomes, and refusals during a pause depend on which node times out
        // first.
        let is_refused = ours.history.0.iter().any(|operation| matches!(operation.response, Some((true, _))));
        let has_timeout = ours.end == End::Complete && !ours.is_answered();
        if ours.end == End::Stopped
            || has_timeout
            || ours.is_answered() && is_refused && !self.profile.pauses.is_empty()
        {
            return Ok(Finding::Undecided);
        }
        while !self.has(ours, aspect)
            && let serial @ Some(_) = self.orders.pop()
        {
            let run = timed::run(base, &Profile { serial, ..self.profile.clone() }, rng, cost);
            self.unpredictable |= run.end == End::Stopped;
            self.reference.push(run);
        }
        let (mut runs, most, is_halted) = (0, base.effort().0 + STEPS, matches!(ours.end, End::Halted(_)));
        while !self.has(ours, aspect) && runs < SAMPLE && base.effort().0 <= most {
            // A halt of the new protocol alone is a difference in itself, so the original gets every chance to halt.
            let may_give_up = !is_halted && (runs >= FIRST || !self.concurrent);
            let is_stopped = self.concurrent && self.usual.last().is_some_and(|run| run.end == End::Stopped);
            if is_stopped
                || may_give_up
                    && (!self.is_predictable(ours, aspect)
                        || runs == FIRST && !self.recurs(derived, ours, aspect, rng, cost))
            {
                return Ok(Finding::Undecided);
            }
            // With one seed, the original would choose alike in all runs.
            if (runs == FIRST || self.concurrent) && base.seeded() && base.scope.seeds < SEEDS {
                base.again(Scope { seeds: SEEDS, ..base.scope.clone() })?;
            }
            let (profile, is_harsh) = self.schedule(runs, rng);
            let run = timed::run(base, &profile, rng, cost);
            match () {
                () if is_harsh => self.harsh.push(run),
                () if self.reference.is_empty() && run.is_answered() => self.reference.push(run),
                () => self.usual.push(run),
            }
            runs += 1;
        }
        let is_certain = runs >= LEAST
            && !self.reference.is_empty()
            && self.is_predictable(ours, aspect)
            && (!is_halted || !self.concurrent && self.recurs(derived, ours, aspect, rng, cost));
        Ok(match () {
            () if self.has(ours, aspect) => Finding::Alike,
            () if is_certain => Finding::Different(runs),
            () => Finding::Undecided,
        })
    }

    /// Whether the new protocol often has such a run. For concurrent clients, any run that the original lacks counts.
    fn recurs(
        &self,
        derived: &mut World,
        ours: &Run,
        aspect: Aspect,
        rng: &mut Rng,
        cost: &mut usize,
    ) -> bool {
        let (profile, most) = (Profile { lenient: true, ..self.profile.clone() }, derived.effort().0 + STEPS);
        let factor = 1 + usize::from(self.concurrent);
        let next = || (derived.effort().0 < most).then(|| timed::run(derived, &profile, rng, cost));
        let counts = |run: &Run| match self.concurrent {
            true => run.end != End::Stopped && !self.has(run, aspect),
            false => self.alike(run, ours, aspect),
        };
        std::iter::from_fn(next).take(factor * TRIES).filter(counts).nth(factor * RECURS - 1).is_some()
    }

    fn difference(&self, Worlds { base, derived }: &mut Worlds, ours: Run, aspect: Aspect) -> Difference {
        // Restarts are described as crashes, of which the scope had none.
        derived.scope.crashes = derived.scope.crashes.max(ours.state.crashes);
        let difference = match (&ours.end, aspect) {
            (End::Halted(message), _) => Difference::halt(derived, message, ours.moves),
            (_, Aspect::Effects) => {
                let instead = Vec::from_iter(self.reference.iter().map(|run| &run.emitted));
                return effects::difference(derived, &base.system.protocol.name, &ours, true, &instead);
            }
            (end, Aspect::Responses) => {
                let usual = Vec::from_iter(self.reference.iter().map(|run| run.history.clone()));
                Difference::new(derived, base, ours.moves, *end == End::Idle, Some(&usual), true)
            }
        };
        difference.shortened()
    }
}
