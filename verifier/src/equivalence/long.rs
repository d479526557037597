//! Long runs, for protocols that are too large to be gone through while all their timers fire.
//!
//! Where timers fire a few times only, the base may leave any client waiting, and what takes a chain of them is never reached. So both
//! protocols also run as they would in time: timers fire by their durations for as long as it takes, some links are slow at first, a
//! node crashes, and one client asks and repeats.
//!
//! **This is evidence, not proof**, since the base is sampled, too. A run tells the two apart only if the derived protocol ends that way
//! [`AGAIN`] times more under the same [`Outline`], and the base never does in [`SAMPLE`] runs, in which it always says the same.

use super::shown::Shown;
use super::{Difference, Worlds, breaks, talk};
use crate::draw::hash;
use crate::random::Dice;
use crate::sim::pace::delay_ms;
use crate::world::{Call, Move, STEP, Scope, State, World};
use anabranch_core::value::Value;
use anabranch_dsl::ir::{RelId, RelationKind, RoleId};
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;

/// Runs of the base that a difference is held against.
pub const SAMPLE: usize = 200;
/// How often the derived protocol must show it again, and in how many runs.
const AGAIN: usize = 2;
const TRIES: usize = 24;
/// A run of more moves is not judged, nor one with more rows at a node, in flight, or values in a row: each state is kept.
const MOVES: usize = 6000;
const ROWS: usize = 500;
/// Nor is a difference, if it takes more macro-steps to make sure of it.
const STEPS: usize = 60_000;
/// To show again that a client waits, the derived protocol gets so many times as long as the base had.
const GRACE: usize = 3;
/// A message takes up to so long: far less than any timer.
const HOP: usize = 100;
/// No bound that a run reaches.
const OFTEN: u32 = u32::MAX / 2;

/// A duration in the time of these runs. Its root keeps timers in their order, and spares most heartbeats.
fn span(ms: u64) -> usize {
    (ms.clamp(10, 10_000) * 1_000_000).isqrt() as usize
}

/// What is the same in all runs that are held against each other.
struct Outline {
    /// Says which links are slow, and how long the client thinks before each request.
    seed: u64,
    /// The longest time that a timer of the base takes.
    longest: usize,
    /// From then on no link is slow.
    calm: usize,
    /// The instance that crashes, soon after requests were taken or answered so many times.
    crash: Option<(u64, usize)>,
}

/// How a run ends.
#[derive(Clone, PartialEq, Debug)]
enum Ending {
    /// All was answered.
    Answered(Shown),
    /// The client has given up on something, and was answered otherwise: that has too many right outcomes.
    Unknown,
    /// The client still waits when the slowest timer has long had its say.
    Waits,
    /// A rule broke.
    Broken(String),
    /// It grew too large.
    Unfinished,
}

impl Ending {
    fn like(&self, other: &Ending) -> bool {
        self == other || matches!((self, other), (Ending::Broken(_), Ending::Broken(_)))
    }
}

struct Run {
    ending: Ending,
    /// Up to shortly after the last thing that the client saw.
    moves: Vec<Move>,
    state: State,
}

/// What came of one list of requests.
#[derive(Default)]
pub(super) struct Outcome {
    pub different: Option<Difference>,
    /// Requests that the derived protocol answered.
    pub answered: BTreeSet<String>,
    /// Moves that were made, as [`super::Compared::looked`] counts them.
    pub looked: usize,
}

/// Lets both protocols run with one client's requests.
pub(super) fn compare(
    worlds: &mut Worlds,
    calls: Vec<Call>,
    may_crash: bool,
    dice: &mut Dice,
) -> Result<Outcome, String> {
    let (requests, before) = (calls.len(), worlds.steps());
    let (crashes, timers, repeats, hasty) = (u32::from(may_crash), OFTEN, OFTEN, OFTEN);
    let scope =
        Scope { clients: vec![calls], crashes, timers, repeats, hasty, histories: true, ..Scope::default() };
    worlds.base.again(scope.clone())?;
    worlds.derived.again(scope)?;
    let Worlds { base, derived } = worlds;
    let longest = (0..base.system.protocol.relations.len() as u32).filter_map(|rel| period(base, RelId(rel)));
    let longest = longest.fold(span(1000), usize::max);
    let crash = (instance(base, dice.below(base.seats.len()) as u32), dice.within(1, 2 * requests - 1));
    let calm = if dice.percent(40) { dice.below(2 * longest) } else { 0 };
    let outline =
        Outline { seed: dice.word(), longest, calm, crash: (may_crash && dice.percent(70)).then_some(crash) };

    let mut outcome = Outcome::default();
    let ours = run(derived, &outline, 1, dice, &mut outcome.looked);
    derived.answered_in(derived.history(ours.state.history), &mut outcome.answered);
    if let Some(usual) = odd(base, derived, &outline, &ours.ending, dice, &mut outcome.looked) {
        outcome.different = Some(difference(derived, &base.system.protocol.name, ours, usual));
    }
    outcome.looked += STEP * (worlds.steps() - before);
    Ok(outcome)
}

/// What the base always answers, if an ending tells the derived protocol from it.
fn odd(
    base: &mut World,
    derived: &mut World,
    outline: &Outline,
    ending: &Ending,
    dice: &mut Dice,
    looked: &mut usize,
) -> Option<Shown> {
    if matches!(ending, Ending::Unknown | Ending::Unfinished) {
        return None;
    }
    let (mut usual, most) = (None, base.effort().0 + STEPS);
    for number in 0..SAMPLE {
        if base.effort().0 > most {
            return None;
        }
        match run(base, outline, 1, dice, looked).ending {
            theirs if theirs.like(ending) => return None,
            Ending::Answered(shown) if *usual.get_or_insert_with(|| shown.clone()) == shown => {}
            Ending::Unknown if !matches!(ending, Ending::Answered(_)) => {}
            _ => return None,
        }
        // What is rare in both is not worth the whole sample.
        if number == SAMPLE / 25 {
            let most = derived.effort().0 + STEPS;
            let next =
                || (derived.effort().0 < most).then(|| run(derived, outline, GRACE, dice, looked).ending);
            let again = std::iter::from_fn(next).take(TRIES).filter(|again| again.like(ending));
            if again.take(AGAIN).count() < AGAIN {
                return None;
            }
        }
    }
    usual
}

fn difference(derived: &mut World, base: &str, run: Run, usual: Shown) -> Difference {
    let mut found = match &run.ending {
        Ending::Broken(message) => breaks(derived, message, &run.moves),
        ending => {
            let complete = *ending == Ending::Waits;
            Difference {
                complete,
                history: Shown::of(derived, derived.history(run.state.history)).tell(derived),
                talk: talk::tell(derived, base, &run.moves, complete, Some(&[usual])),
                story: derived.story(&run.moves),
                moves: run.moves,
            }
        }
    };
    let lines: Vec<&str> = found.story.lines().collect();
    if let Some(skipped @ 1..) = lines.len().checked_sub(80) {
        found.story = format!("  …\n{}\n", lines[skipped..].join("\n"));
    }
    found
}

/// How long a timer takes, if the relation is one.
fn period(world: &World, rel: RelId) -> Option<usize> {
    let RelationKind::Timer(timer) = &world.system.protocol.relation(rel).kind else { return None };
    Some(span(delay_ms(&world.system.protocol, &world.system.params, timer.schedule.delays()[0])))
}

/// A number for a node that its parts have, too, in whichever protocol.
fn instance(world: &World, node: u32) -> u64 {
    let (seat, p) = (world.seats[node as usize], &world.system.protocol);
    hash(&[Value::str(&p.role(p.family(RoleId(seat.role.into()))).name)], seat.instance.into())
}

/// When something happens that has become possible now; `None` for never. The client's request was due from `asked` on.
fn due(
    world: &World,
    state: &State,
    outline: &Outline,
    what: &Move,
    [now, asked]: [usize; 2],
    dice: &mut Dice,
) -> Option<usize> {
    let about = |time: usize, dice: &mut Dice| Some(now + time + dice.below(time / 3 + 1));
    let (node, flight) = match what {
        Move::Tick { fired, .. } if !fired.is_empty() => {
            return about(period(world, world.facts.get(fired[0]).rel)?, dice);
        }
        Move::Tick { node, flights, .. } if !flights.is_empty() => (*node, flights[0]),
        Move::Tick { .. } => return Some(now),
        Move::AskAgain { .. } => return about(span(1000) + asked.saturating_sub(now), dice),
        Move::GiveUp { .. } if state.clients[0].doubt => return about(outline.longest, dice),
        Move::GiveUp { .. } | Move::Crash { .. } => return None,
    };
    if flight.risk && dice.percent(50) {
        return None;
    }
    let from = world.messages.get(flight.message).from;
    let earliest = if from as usize >= world.seats.len() {
        asked
    } else {
        let link = [instance(world, from), instance(world, node)];
        let mut drawn = Dice::part(outline.seed, link[0] ^ link[1].rotate_left(1));
        if link[0] != link[1] && drawn.percent(25) { drawn.within(outline.calm / 2, outline.calm) } else { 0 }
    };
    Some(now.max(earliest) + 1 + dice.below(HOP))
}

/// How many values these are, with all inside of them.
fn size(values: &[Value]) -> usize {
    let inside = |value: &Value| match value {
        Value::Tuple(items) | Value::List(items) | Value::Variant(_, _, items) => size(items),
        Value::Option(Some(item)) => size(std::slice::from_ref(item)),
        _ => 0,
    };
    values.len() + values.iter().map(inside).sum::<usize>()
}

/// One run: of all that may happen, what is due first. It may take `times` as long as usual.
fn run(world: &mut World, outline: &Outline, times: usize, dice: &mut Dice, looked: &mut usize) -> Run {
    let mut state = world.first();
    let (mut way, mut moves) = (Vec::new(), Vec::new());
    let mut agenda: FxHashMap<Move, Option<usize>> = FxHashMap::default();
    let thinks = |op: u32| {
        let mut drawn = Dice::part(outline.seed, op.into());
        if drawn.percent(40) { drawn.below(outline.longest) } else { 0 }
    };
    let (mut now, mut asked) = (0, thinks(0));
    // How often the client has seen something, and the last time and move at which it did.
    let (mut seen, mut last) = (0, (0, 0));
    let (mut crashes_at, mut known) = (None, world.facts.all().len());
    let ending = loop {
        if state.clients[0].op as usize == world.calls[0].len() {
            let history = world.history(state.history);
            let known = history.0.iter().all(|operation| operation.told.is_some());
            break if known { Ending::Answered(Shown::of(world, history)) } else { Ending::Unknown };
        }
        let large = |local: &u32| world.locals.key(*local).rows.len() > ROWS;
        let swollen = world.facts.all()[known..].iter().any(|fact| size(&fact.row) > ROWS);
        known = world.facts.all().len();
        if way.len() == times * MOVES || swollen || state.net.len() > ROWS || state.locals.iter().any(large) {
            break Ending::Unfinished;
        }
        world.brief = true;
        world.moves(&state, &mut moves);
        world.brief = false;
        let mut before = std::mem::take(&mut agenda);
        for what in &moves {
            let planned = before.remove(what);
            agenda.insert(
                what.clone(),
                planned.unwrap_or_else(|| due(world, &state, outline, what, [now, asked], dice)),
            );
        }
        let mut next = moves.iter().filter_map(|what| Some((agenda[what]?, what))).min();
        if let (Some(at), Some((victim, _))) = (crashes_at, outline.crash)
            && next.is_none_or(|(time, _)| at <= time)
        {
            let hits =
                |what: &&Move| matches!(what, Move::Crash { node, .. } if instance(world, *node) == victim);
            let all: Vec<&Move> = moves.iter().filter(hits).collect();
            (next, crashes_at) = (Some((at, *dice.pick(&all))), None);
        }
        let patience = last.0.max(asked).max(outline.calm) + times * 5 * outline.longest / 2;
        let Some((time, what)) = next.filter(|(time, _)| *time < patience) else { break Ending::Waits };
        now = time.max(now);
        agenda.remove(what);
        way.push(what.clone());
        let to = match world.make(&state, what).map(|moved| moved.state) {
            Some(Ok(to)) => to,
            Some(Err(message)) => break Ending::Broken(message),
            None => break Ending::Unfinished,
        };
        if to.clients[0].op != state.clients[0].op {
            asked = now + thinks(to.clients[0].op);
            agenda.retain(|what, _| what.node().is_some());
        }
        if to.history != state.history {
            // One tick may take a request and answer it.
            let events = |o: &crate::world::Operation| usize::from(o.taken) + usize::from(o.told.is_some());
            let events = world.history(to.history).0.iter().map(events).sum();
            if outline.crash.is_some_and(|(_, after)| (seen + 1..=events).contains(&after)) && to.crashes == 0
            {
                let within = *dice.pick(&[HOP, 4 * HOP, 4 * HOP, span(1000)]);
                crashes_at = Some(now + dice.below(within));
            }
            (seen, last) = (events, (now, way.len()));
        }
        state = to;
    };
    *looked += way.len();
    if ending == Ending::Waits {
        let crashed = way.iter().rposition(Move::is_fault).map_or(0, |at| at + 1);
        way.truncate(last.1.max(crashed) + 20);
    }
    Run { ending, moves: way, state }
}
