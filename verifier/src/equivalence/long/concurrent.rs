//! Random runs with concurrent clients, for protocols whose original has too many interleavings to explore.
//!
//! All clients start at once, so a history is just their responses. It is *compared* if a run of the original has the same
//! responses. Most have those of a serial run, in which the original takes the same requests one at a time.
//!
//! **A difference is evidence, not proof.** It takes all of the following, so that a rewrite which only makes a rare race of the
//! original more frequent is undecided:
//!
//! - The original gives the responses in no serial order, and in none of [`SAMPLE`] concurrent runs. Most of these have late
//!   messages, slow links or ticks that take several inputs.
//! - Except with slow links, the original always responds as in some serial order.
//! - The new protocol gives such responses [`RECURS`] more times.
//!
//! [Effects](crate::equivalence::effects) are compared in the same way.

use super::{
    GRACE, HOP, KEPT, LEAST, MOVES, Outline, ROWS, SAMPLE, STEPS, due, prepare, shortened, size, span,
};
use crate::equivalence::effects::{self, Effects, Emitted};
use crate::equivalence::shown::Shown;
use crate::equivalence::{Difference, Worlds, talk};
use crate::random::Dice;
use crate::world::local::SEEDS;
use crate::world::state::Flight;
use crate::world::{Call, Move, STEP, Scope, World};
use anabranch_lang::ir;
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet};

/// Runs of the new protocol with one list of requests.
const RUNS: usize = 8;
/// How often a difference must show again, and in how many runs.
const RECURS: usize = 4;
const TRIES: usize = 48;
/// Runs of the original before that is tested: what is rare in both protocols is not worth the whole sample.
const FIRST: usize = 8;
/// Requests with more serial orders than this never show a difference.
const ORDERS: usize = 24;

/// What came of one list of requests.
#[derive(Default)]
pub(crate) struct Raced {
    /// Distinct histories with a response that the original has, too.
    pub compared: usize,
    pub undecided: usize,
    /// The requests that were answered in those histories, and whether by more than refusals.
    pub answered: BTreeMap<String, bool>,
    /// The calls and durable events that were compared.
    pub effects: BTreeSet<String>,
    /// With the number of runs of the original that it was compared with.
    pub different: Option<(Difference, Aspect, usize)>,
    pub looked: usize,
}

/// What is compared of two runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Aspect {
    Responses,
    Effects,
}

/// How messages are delivered in a run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Schedule<'a> {
    /// Each takes a short random time.
    Plain,
    /// The same, and clients take turns in this order.
    Serial(&'a [usize]),
    /// Some are late, and a tick may take several.
    Rough,
    /// The same, and some links are slow for longer than any timer.
    Slow,
}

struct Run {
    run: effects::Run,
    /// A rule failed in the last move.
    failed: bool,
    answered: BTreeMap<String, bool>,
}

impl Run {
    fn is_like(&self, other: &Run, aspect: Aspect) -> bool {
        let (ours, theirs) = (&self.run, &other.run);
        match aspect {
            _ if self.failed || other.failed => self.failed == other.failed,
            Aspect::Responses => ours.shown.0.iter().zip(&theirs.shown.0).all(|(a, b)| a.told == b.told),
            Aspect::Effects => ours.emitted == theirs.emitted,
        }
    }
}

/// What runs of the original say of a run of the new protocol.
enum Finding {
    Alike,
    /// None of this number is like it.
    Different(usize),
    Undecided,
}

/// What all runs with one list of requests have in common.
struct Setting<'a> {
    effects: &'a Effects,
    /// The longest time that a timer of the original takes.
    longest: usize,
    /// When the clients start.
    start: usize,
}

/// The runs of the original so far.
#[derive(Default)]
struct Sample {
    /// Serial orders that have not been run.
    orders: Vec<Vec<usize>>,
    /// Whether some serial order has no run in the end.
    partial: bool,
    serial: Vec<Run>,
    concurrent: Vec<Run>,
    slow: Vec<Run>,
}

impl Sample {
    fn has(&self, run: &Run, aspect: Aspect) -> bool {
        self.serial.iter().chain(&self.concurrent).chain(&self.slow).any(|other| other.is_like(run, aspect))
    }

    /// Whether concurrent clients have seen nothing that serial ones do not.
    fn is_serial(&self, aspect: Aspect) -> bool {
        !self.partial
            && self.concurrent.iter().all(|run| self.serial.iter().any(|other| other.is_like(run, aspect)))
    }
}

/// Compares random runs with one list of requests for each client: at least one run, and more while `budget` lasts. With
/// `warm`, the clients start after a time in which the nodes can elect a leader.
pub(in crate::equivalence) fn compare(
    worlds: &mut Worlds,
    clients: &[Vec<Call>],
    effects: &Effects,
    warm: bool,
    budget: usize,
    dice: &mut Dice,
) -> Result<Raced, String> {
    prepare(&mut worlds.derived, Vec::new(), 0, false)?;
    let longest = prepare(&mut worlds.base, Vec::new(), 0, false)?;
    for world in [&mut worlds.base, &mut worlds.derived] {
        world.again(Scope { clients: clients.to_vec(), ..world.scope.clone() })?;
    }
    let setting = Setting { effects, longest, start: if warm { 2 * span(1000) } else { 0 } };
    let (mut raced, mut sample, mut seen) = (Raced::default(), Sample::default(), Vec::<Run>::new());
    serial_orders(&mut Vec::from_iter(clients.iter().map(Vec::len)), &mut Vec::new(), &mut sample.orders);
    sample.partial = sample.orders.len() > ORDERS;
    for number in 0..RUNS {
        if number > 0 && raced.looked >= budget {
            break;
        }
        let mut same_delays = dice.clone();
        let Some(ours) = setting.run(&mut worlds.derived, Schedule::Plain, dice, &mut raced.looked) else {
            raced.undecided += 1;
            break;
        };
        // Protocols that send the same messages then have the same run, however many results are possible.
        if number == 0 {
            sample.concurrent.extend(setting.run(
                &mut worlds.base,
                Schedule::Plain,
                &mut same_delays,
                &mut raced.looked,
            ));
        }
        for aspect in [Aspect::Responses, Aspect::Effects] {
            if seen.iter().any(|other| other.is_like(&ours, aspect)) {
                continue;
            }
            match setting.judge(worlds, &mut sample, &ours, aspect, dice, &mut raced.looked)? {
                Finding::Alike if ours.failed => break,
                Finding::Alike if aspect == Aspect::Effects => {
                    raced.effects.extend(ours.run.emitted.iter().map(|(name, _)| name.clone()));
                }
                Finding::Alike => {
                    raced.compared += usize::from(!ours.answered.is_empty());
                    for (request, served) in &ours.answered {
                        *raced.answered.entry(request.clone()).or_default() |= *served;
                    }
                }
                Finding::Undecided => {
                    raced.undecided += 1;
                    break;
                }
                Finding::Different(runs) => {
                    raced.different = Some((difference(worlds, &sample, ours, aspect), aspect, runs));
                    return Ok(raced);
                }
            }
        }
        seen.push(ours);
    }
    Ok(raced)
}

/// Adds the ways to interleave the requests that clients have `left`, but at most one more than [`ORDERS`].
fn serial_orders(left: &mut [usize], order: &mut Vec<usize>, all: &mut Vec<Vec<usize>>) {
    let waiting = Vec::from_iter((0..left.len()).filter(|client| left[*client] > 0));
    if waiting.is_empty() {
        all.push(order.clone());
    }
    for client in waiting {
        if all.len() > ORDERS {
            return;
        }
        left[client] -= 1;
        order.push(client);
        serial_orders(left, order, all);
        order.pop();
        left[client] += 1;
    }
}

fn difference(worlds: &mut Worlds, sample: &Sample, ours: Run, aspect: Aspect) -> Difference {
    let (base, derived) = (worlds.base.system.protocol.name.as_str(), &mut worlds.derived);
    let serial = sample.serial.iter().map(|serial| &serial.run);
    if aspect == Aspect::Effects {
        return effects::difference(
            derived,
            base,
            &ours.run,
            &Vec::from_iter(serial.map(|run| &run.emitted)),
        );
    }
    let (usual, run) = (Vec::from_iter(serial.map(|run| run.shown.clone())), ours.run);
    let waits = run.shown.0.iter().any(|seen| seen.waits);
    Difference {
        complete: waits,
        history: run.shown.tell(derived),
        talk: talk::tell(derived, base, &run.moves, waits, Some(&usual), true),
        story: shortened(derived.story(&run.moves)),
        moves: run.moves,
    }
}

impl Setting<'_> {
    /// Runs the original until it has a run like `ours`, or there is enough evidence that it has none.
    fn judge(
        &self,
        Worlds { base, derived }: &mut Worlds,
        sample: &mut Sample,
        ours: &Run,
        aspect: Aspect,
        dice: &mut Dice,
        looked: &mut usize,
    ) -> Result<Finding, String> {
        while !sample.has(ours, aspect) {
            let Some(order) = sample.orders.pop() else { break };
            match self.run(base, Schedule::Serial(&order), dice, looked) {
                Some(run) => sample.serial.push(run),
                None => sample.partial = true,
            }
        }
        let (mut runs, most) = (0, base.effort().0 + STEPS);
        while !sample.has(ours, aspect) && runs < SAMPLE && base.effort().0 <= most {
            // A rule that fails in the new protocol alone is a difference in itself, so the original gets every chance to fail.
            if runs >= FIRST && !ours.failed {
                let rare = runs == FIRST
                    && sample.is_serial(aspect)
                    && !self.recurs(derived, sample, aspect, dice, looked);
                if rare || !sample.is_serial(aspect) {
                    return Ok(Finding::Undecided);
                }
            }
            // With one seed, the original would choose alike in all runs.
            if base.seeded() && base.scope.seeds < SEEDS {
                base.again(Scope { seeds: SEEDS, ..base.scope.clone() })?;
            }
            let schedule = [Schedule::Plain, Schedule::Rough, Schedule::Rough, Schedule::Slow][runs % 4];
            match (self.run(base, schedule, dice, looked), schedule) {
                (run, Schedule::Slow) => sample.slow.extend(run),
                (Some(run), _) => sample.concurrent.push(run),
                (None, _) => return Ok(Finding::Undecided),
            }
            runs += 1;
        }
        Ok(match () {
            () if sample.has(ours, aspect) => Finding::Alike,
            () if runs >= LEAST && !ours.failed && sample.is_serial(aspect) => Finding::Different(runs),
            () => Finding::Undecided,
        })
    }

    /// Whether the new protocol often has runs that are like none of the sample.
    fn recurs(
        &self,
        derived: &mut World,
        sample: &Sample,
        aspect: Aspect,
        dice: &mut Dice,
        looked: &mut usize,
    ) -> bool {
        let most = derived.effort().0 + STEPS;
        let next = || (derived.effort().0 < most).then(|| self.run(derived, Schedule::Plain, dice, looked));
        let runs = std::iter::from_fn(next).take(TRIES).flatten();
        runs.filter(|run| !sample.has(run, aspect)).take(RECURS).count() == RECURS
    }

    /// One run; `None` if it grows too large.
    fn run(
        &self,
        world: &mut World,
        schedule: Schedule<'_>,
        dice: &mut Dice,
        looked: &mut usize,
    ) -> Option<Run> {
        if world.kept() > KEPT {
            world.locals.forget_states();
        }
        let (before, mut moves_made) = (world.effort().0, 0);
        let run = self.play(world, schedule, dice, &mut moves_made);
        *looked += moves_made + STEP * (world.effort().0 - before);
        run
    }

    /// Makes the move that is due first, again and again.
    fn play(
        &self,
        world: &mut World,
        schedule: Schedule<'_>,
        dice: &mut Dice,
        moves_made: &mut usize,
    ) -> Option<Run> {
        let rough = matches!(schedule, Schedule::Rough | Schedule::Slow);
        let calm = if schedule == Schedule::Slow { self.start + 2 * self.longest } else { 0 };
        let outline = Outline { seed: dice.word(), longest: self.longest, calm, ..Outline::default() };
        let requests: usize = world.calls.iter().map(Vec::len).sum();
        let (mut state, mut emitted, mut failed) = (world.first(), Emitted::new(), false);
        let (mut way, mut moves, mut agenda) =
            (Vec::new(), Vec::new(), FxHashMap::<Move, Option<usize>>::default());
        // The time, and the time and number of moves at which the history or the effects last changed.
        let (mut now, mut progress, mut relevant) = (0, self.start.max(calm), 0);
        let mut known = world.facts.all().len();
        loop {
            let answered: usize = state.clients.iter().map(|client| client.op as usize).sum();
            if answered == requests && self.effects.is_empty() {
                break;
            }
            let crowded = state.locals.iter().any(|local| world.locals.key(*local).rows.len() > ROWS);
            let swollen = world.facts.all()[known..].iter().any(|fact| size(&fact.row) > ROWS);
            known = world.facts.all().len();
            if crowded || swollen || state.net.len() > ROWS || way.len() == GRACE * MOVES {
                return None;
            }
            world.brief = true;
            world.moves(&state, &mut moves);
            world.brief = false;
            let mut planned = std::mem::take(&mut agenda);
            for what in moves.iter().filter(|what| is_allowed(world, what, schedule, answered)) {
                let time = planned.remove(what).unwrap_or_else(|| {
                    let late = if rough && dice.percent(10) { dice.below(10 * HOP) } else { 0 };
                    due(world, &state, &outline, what, [now, self.start], dice).map(|time| time + late)
                });
                agenda.insert(what.clone(), time);
            }
            // Effects may follow the last response. If they depend on how long one waits for them, the original must show that.
            let patience = if answered < requests || rough { GRACE } else { 1 } * 5 * self.longest / 2;
            let next = agenda.iter().filter_map(|(what, time)| Some(((*time)?, what))).min();
            let Some((time, first)) = next.filter(|(time, _)| *time < progress + patience) else { break };
            let first = first.clone();
            now = now.max(time);
            agenda.remove(&first);
            let mut chosen = with_any_choice(&first, &moves, dice);
            if rough && dice.percent(30) {
                batch(&mut chosen, &moves, &mut agenda, now + HOP);
            }
            let moved = world.make(&state, &chosen)?;
            *moves_made += 1;
            let effects = emitted.len();
            self.effects.add(world, &chosen, &moved, &mut emitted);
            way.push(chosen);
            let Ok(next) = moved.state else {
                failed = true;
                break;
            };
            if next.history != state.history {
                progress = progress.max(now);
                // A client that has its response starts to wait again before it retries.
                agenda.retain(|what, _| what.node().is_some());
            }
            if next.history != state.history || emitted.len() > effects {
                relevant = way.len();
            }
            state = next;
        }
        way.truncate(relevant + 20);
        let (history, mut answered) = (world.history(state.history), BTreeMap::new());
        world.answered_in(history, &mut answered);
        let run = effects::Run { moves: way, shown: Shown::of(world, history), emitted, complete: true };
        Some(Run { run, failed, answered })
    }
}

/// Whether a move is put on the agenda, after a given number of responses. Clients never give up. One choice stands for all of a tick.
fn is_allowed(world: &World, what: &Move, schedule: Schedule<'_>, answered: usize) -> bool {
    let has_turn = |client: usize| match schedule {
        Schedule::Serial(order) => order.get(answered) == Some(&client),
        _ => true,
    };
    let may_arrive = |flight: &Flight| {
        let message = world.messages.get(flight.message);
        world.system.protocol.relation(world.facts.get(message.fact).rel).call != Some(ir::Call::Gone)
            && (message.from as usize).checked_sub(world.seats.len()).is_none_or(has_turn)
    };
    match what {
        Move::Tick { flights, choice, .. } => *choice == 0 && flights.iter().all(may_arrive),
        Move::AskAgain { client, .. } => has_turn(*client as usize),
        Move::Crash { .. } | Move::GiveUp { .. } | Move::Pause => false,
    }
}

/// One of the offered moves that differ from `first` only in their seed, or in the results of their calls.
fn with_any_choice(first: &Move, offered: &[Move], dice: &mut Dice) -> Move {
    let is_variant = |other: &&Move| match (first, *other) {
        (
            Move::Tick { node, flights, fired, .. },
            Move::Tick { node: at, flights: taken, fired: rows, .. },
        ) => node == at && flights == taken && fired == rows,
        (first, other) => first == other,
    };
    let variants = Vec::from_iter(offered.iter().filter(is_variant));
    variants[dice.below(variants.len())].clone()
}

/// Lets a tick also take all other inputs of its node that are due by some time.
fn batch(chosen: &mut Move, offered: &[Move], agenda: &mut FxHashMap<Move, Option<usize>>, by: usize) {
    let Move::Tick { node, flights, fired, .. } = chosen else { return };
    for other in offered {
        if let Move::Tick { node: at, flights: more, fired: rows, .. } = other
            && *at == *node
            && agenda.get(other).copied().flatten().is_some_and(|time| time <= by)
        {
            agenda.remove(other);
            flights.extend(more);
            fired.extend(rows);
        }
    }
    flights.sort_unstable();
    flights.dedup();
}
