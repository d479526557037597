//! Explores the original exhaustively, and looks up the histories of the new protocol in the result.

use super::effects::Effects;
use super::history::{ClientHistory, Strongest};
use super::sample::{Runs, path_to, some_orders};
use super::shrink::shrink;
use super::walk::{End, Uniform};
use super::{Budget, Compared, Difference, Pair, Verdict, Worlds};
use crate::explore::search::search;
use crate::explore::{Options, Report};
use crate::model::local::SEEDS;
use crate::model::retries::resends;
use crate::model::{History, Move, STEP, Scope, SetupError, World};
use crate::random::Rng;
use anabranch_lang::ir::{Head, Rule};
use std::collections::BTreeSet;

/// Before a difference is reported, the original is explored again. This factor multiplies its budget, and the number
/// of seeds for its random choices (`choose` and `index()`).
pub(super) const WIDER: u32 = 8;

/// Compares all histories within the scope.
///
/// # Errors
/// As [`World::new`].
pub fn exhaustive(pair: &Pair, budget: Budget) -> Result<Compared, SetupError> {
    Ok(all_orders(&mut Worlds::new(pair)?, budget))
}

/// Compares all histories of two worlds.
pub(crate) fn all_orders(worlds: &mut Worlds, budget: Budget) -> Compared {
    confirmed(worlds, |Worlds { base, derived }| {
        Histories::of(base, budget.base).compare_all(base, derived, budget.derived)
    })
}

pub(super) fn options(max_states: usize) -> Options {
    Options { ends: true, all: true, max_states, without_properties: true, ..Options::default() }
}

/// Compares, and confirms a difference with a wider scope for the original.
fn confirmed(worlds: &mut Worlds, compare: impl Fn(&mut Worlds) -> Compared) -> Compared {
    let mut first = compare(worlds);
    if !first.verdict.refuted() || !widen(&mut worlds.base, &worlds.derived) {
        return first;
    }
    let limit = worlds.base.cost_limit;
    worlds.base.cost_limit = limit.saturating_mul(WIDER as usize);
    let again = compare(worlds);
    worlds.base.cost_limit = limit;
    // Keep the difference if the wider scope is too large to explore.
    if let Verdict::Counterexample(found) = &mut first.verdict
        && again.open[0]
        && worlds.base.seeded()
    {
        found.client_view += "  only some results of `choose` and `index()` were tried: if another choice explains this history, it is not a real difference\n";
    }
    Compared { cost: first.cost + again.cost, ..if again.open[0] { first } else { again } }
}

/// Widens the original's scope: more inputs in one tick, more seeds, earlier retries, and clients that keep waiting
/// after a crash. Returns whether the scope changed.
pub(super) fn widen(base: &mut World, derived: &World) -> bool {
    let mut wide = base.scope.clone();
    // Inputs may wait at a partition for a message from its sequencer or another partition. One tick then takes them all.
    let p = &derived.system.protocol;
    let releases = |rule: &Rule| match rule.head {
        Head::Send { rel, .. } => p
            .relation(rel)
            .role
            .is_some_and(|to| p.role(to).partitioned && p.family(to) == p.family(rule.role)),
        _ => false,
    };
    if p.rules.iter().any(releases) {
        wide.together = wide.together.max(wide.clients.iter().map(Vec::len).sum());
    }
    if base.seeded() {
        wide.seeds = wide.seeds.max(SEEDS * WIDER);
    }
    // A client retries when the system is idle, and a duplicate in flight counts as idle. At that point, the original
    // may still have a message in flight.
    if resends(&base.system.protocol) {
        wide.early_repeats = wide.early_repeats.max(wide.repeats);
    }
    // A crash of a part may lose the first of two responses. A crash of a node that redirected a client makes the
    // client time out.
    wide.persistent |= wide.crashes > 0;
    let width = |scope: &Scope| (scope.seeds, scope.early_repeats, scope.persistent, scope.together);
    width(&wide) != width(&base.scope) && base.again(wide).is_ok()
}

/// Compares all histories of two worlds. If the new protocol has too many, compares random runs with a total cost of
/// `moves`.
///
/// If the original has too many, nothing is compared, unless `last` says that this scope is the last resort. Then a few
/// runs are [sampled](super::sample).
pub(super) fn all_or_some(
    worlds: &mut Worlds,
    budget: Budget,
    moves: usize,
    last: bool,
    seed: u64,
) -> Compared {
    let sampled = || Verdict::NotMatched { why: "random runs were compared".into() };
    let mut compared = confirmed(worlds, |worlds| {
        let permitted = Histories::of(&mut worlds.base, budget.base);
        if permitted.report.stopped.is_some() {
            let runs = Runs { seed, count: if last { 4 } else { 0 }, moves: 30, ..Runs::default() };
            let mut some = some_orders(worlds, runs, Budget { base: budget.base / 8, ..budget });
            some.cost += permitted.report.transitions;
            some.states.0 += permitted.report.states;
            return Compared {
                open: [true; 2],
                verdict: if some.verdict.matched() { sampled() } else { some.verdict },
                ..some
            };
        }
        let Worlds { base, derived } = worlds;
        let all = match budget.derived {
            0 => Compared { verdict: sampled(), ..permitted.nothing_compared(base) },
            states => permitted.compare_all(base, derived, states),
        };
        let Verdict::NotMatched { .. } = all.verdict else { return all };
        let mut some =
            Compared { verdict: sampled(), open: [false, true], ..permitted.nothing_compared(base) };
        (some.cost, some.states.1, some.histories.0) = (all.cost, all.states.1, all.histories.0);
        permitted.compare_some(base, derived, seed, moves, some)
    });
    // The original had a wider scope, which may be why it answers more requests.
    if compared.answerable.keys().any(|name| !compared.answered.contains_key(name))
        && !compared.verdict.refuted()
    {
        compared.answerable.clear();
        if worlds.base.again(worlds.derived.scope.clone()).is_ok() {
            let narrow = search(&mut worlds.base, &options(budget.base));
            narrow
                .complete
                .iter()
                .for_each(|history| worlds.base.answered_in(history, &mut compared.answerable));
            compared.cost += narrow.transitions;
        }
    }
    compared
}

/// The histories of the original within a scope.
pub(super) struct Histories {
    pub report: Report,
    finite: Strongest,
    complete: Strongest,
}

impl Histories {
    pub fn of(world: &mut World, states: usize) -> Histories {
        let report = search(world, &options(states));
        let strongest = |all: &BTreeSet<History>| all.iter().map(|h| ClientHistory::of(world, h)).collect();
        Histories { finite: strongest(&report.histories), complete: strongest(&report.complete), report }
    }

    fn permits(&self, history: &ClientHistory, complete: bool) -> bool {
        if complete { &self.complete } else { &self.finite }.permits(history, complete)
    }

    /// Describes a run whose history is not among these.
    pub fn difference(
        &self,
        base: &World,
        derived: &mut World,
        moves: Vec<Move>,
        complete: bool,
    ) -> Difference {
        let all = if complete { &self.report.complete } else { &self.report.histories };
        let all = Vec::from_iter(all.iter().map(|history| ClientHistory::of(base, history)));
        Difference::new(derived, base, moves, complete, Some(&all), false)
    }

    /// An empty result. The original's ticks are not charged to the budget, because many scopes reuse them.
    fn nothing_compared(&self, base: &World) -> Compared {
        let (states, cost) = ((self.report.states, 0), self.report.transitions);
        Compared { states, cost, ambiguous_request: base.ambiguous_request.clone(), ..Compared::default() }
    }

    /// Looks up all histories of the new protocol, exploring at most `states` of its states.
    fn compare_all(&self, base: &World, derived: &mut World, states: usize) -> Compared {
        let (steps, mut compared) = (derived.effort().0, self.nothing_compared(base));
        let (ours, theirs) = (search(derived, &options(states)), &self.report);
        let received = |history: &History| history.0.iter().filter(|operation| operation.taken).count();
        compared.taken = ours.histories.iter().chain(&ours.complete).map(received).max().unwrap_or(0);
        (compared.states.1, compared.histories) = (ours.states, (ours.histories.len(), ours.complete.len()));
        compared.open = [theirs.stopped.is_some(), ours.stopped.is_some()];
        compared.cost += ours.transitions + STEP * (derived.effort().0 - steps);
        if ours.stopped.is_none() {
            theirs.complete.iter().for_each(|history| base.answered_in(history, &mut compared.answerable));
        }
        // The smallest history that the original lacks, finite ones first.
        let mut lacking = Vec::new();
        for (complete, histories) in [(false, &ours.histories), (true, &ours.complete)] {
            for history in histories {
                let seen = ClientHistory::of(derived, history);
                match self.permits(&seen, complete) {
                    false => lacking.push((complete, seen.size(), history)),
                    true if complete => derived.answered_in(history, &mut compared.answered),
                    true => {}
                }
            }
        }
        let unfinished = |report: &Report, which: &str| {
            let why = |bound| {
                format!("the search of the {which} was stopped by {bound} after {} states", report.states)
            };
            report.stopped.map(|bound| Verdict::NotMatched { why: why(bound) })
        };
        let halt =
            ours.violations.first().filter(|_| theirs.violations.is_empty() && theirs.stopped.is_none());
        compared.verdict = match (halt, lacking.into_iter().min()) {
            (Some(halt), _) => Verdict::Counterexample(Box::new(Difference::halt(
                derived,
                &halt.message,
                halt.moves.clone(),
            ))),
            (None, Some((complete, _, history))) => unfinished(theirs, "base").unwrap_or_else(|| {
                let moves = path_to(derived, history, complete, states);
                Verdict::Counterexample(Box::new(self.difference(base, derived, moves, complete)))
            }),
            (None, None) => unfinished(&ours, "scaled protocol").unwrap_or_default(),
        };
        compared
    }

    /// Looks up the histories of random runs that cost `moves` in all, and adds them to `compared`.
    fn compare_some(
        &self,
        base: &World,
        derived: &mut World,
        seed: u64,
        moves: usize,
        mut compared: Compared,
    ) -> Compared {
        let (mut known, mut length, until) = (BTreeSet::new(), 30, compared.cost + moves);
        for number in 0.. {
            if compared.cost >= until {
                break;
            }
            let mut rng = Rng::part(seed, number);
            let run = Uniform::new(length).run(derived, &Effects::NONE, &mut rng, &mut compared.cost);
            length = length.max(run.moves.len());
            compared.cost += 1;
            compared.states.1 += run.moves.len() + 1;
            let complete = run.is_complete(derived);
            let mut lacks = |history: &ClientHistory, complete: bool| !self.permits(history, complete);
            let found = match &run.end {
                End::Halted(why) if self.report.violations.is_empty() => {
                    Difference::halt(derived, why, run.moves)
                }
                End::Halted(_) => continue,
                _ if !known.insert((complete, run.history.clone())) => continue,
                _ if lacks(&run.history, false) || complete && lacks(&run.history, true) => {
                    let small = shrink(derived, run.moves.clone(), 400, &mut lacks);
                    let (moves, _, complete) = small.unwrap_or((run.moves, run.history, complete));
                    self.difference(base, derived, moves, complete)
                }
                _ => {
                    compared.histories.0 += 1;
                    compared.histories.1 += usize::from(complete);
                    if complete {
                        derived.answered_in(derived.history(run.state.history), &mut compared.answered);
                    }
                    continue;
                }
            };
            return Compared { verdict: Verdict::Counterexample(Box::new(found)), ..compared };
        }
        compared
    }
}
