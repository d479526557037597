//! Long runs, for protocols that are too large to be gone through while all their timers fire.
//!
//! Where timers fire a few times only, the base may leave any client waiting, and what takes a chain of them is never reached. So both
//! protocols also run as they would in time: timers fire by their durations for as long as it takes, some links are slow at first, a
//! node crashes, and one client asks and repeats.
//!
//! Other runs are *in turns*. During each request, the instance of a role that was busiest before is stopped, and what is sent to it
//! meanwhile stays under way when it goes on. So each request meets another leader, and nodes that have missed the request before.
//!
//! **This is evidence, not proof**, since the base is sampled, too. A run tells the two apart only if the derived protocol ends that way
//! [`AGAIN`] times more under the same [`Outline`], and the base never does in [`SAMPLE`] runs, in which it always says the same.
//! A run that neither does that, nor ends like one of the base, is *undecided*.

pub(super) mod concurrent;

use super::shown::Shown;
use super::{Difference, Worlds, breaks, talk};
use crate::draw::hash;
use crate::durations::first_ms;
use crate::random::Dice;
use crate::world::local::SEEDS;
use crate::world::state::Flight;
use crate::world::{Call, Message, Move, STEP, Scope, State, World};
use anabranch_core::value::Value;
use anabranch_lang::ir::{self, RelId, RelationKind, RoleId};
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet};

/// Runs of the base that a difference is held against.
const SAMPLE: usize = 200;
/// So many do, if more would take more than [`STEPS`].
const LEAST: usize = 50;
/// How often the derived protocol must show it again, and in how many runs.
const AGAIN: usize = 2;
const TRIES: usize = 24;
/// A run of more moves is not judged, nor one with more rows at a node, in flight, or values in a row: each state is kept.
const MOVES: usize = 6000;
pub(super) const ROWS: usize = 500;
/// Once a world [keeps](World::kept) so many rows, the next run begins without the states of earlier ones. Few of those come again.
const KEPT: usize = 1_000_000;
/// Macro-steps that it may take to make sure of a difference.
const STEPS: usize = 150_000;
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

/// What goes wrong in a run.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Trouble {
    /// Nothing, and the client does not think: runs are short, so many arguments can be tried.
    None,
    /// Links may be slow, and nodes stopped.
    #[default]
    Delays,
    /// Most often a node crashes, too.
    Any,
    /// A node crashes when a message between it and another instance is under way, and most of these are lost. Nothing else happens.
    Loss,
}

/// What is the same in all runs that are held against each other.
#[derive(Clone, Default)]
struct Outline {
    /// Says which links are slow, and how long the client thinks before each request.
    seed: u64,
    /// The longest time that a timer of the base takes.
    longest: usize,
    /// From then on no link is slow.
    calm: usize,
    /// The instance that crashes, soon after requests were taken or answered so many times.
    crash: Option<(u64, usize)>,
    trouble: Trouble,
    /// All nodes of this instance start again before each request of this name.
    restart: Option<(u64, String)>,
    /// The roles of the base whose instances are stopped in turns.
    turns: Vec<u64>,
    /// The client may repeat a request at once.
    hasty: bool,
}

/// Who is stopped in a run in turns.
#[derive(Default)]
struct Turns {
    /// The request whose turn it is, and until when: then all go on, and all that was held back arrives.
    op: Option<u32>,
    until: Option<usize>,
    stopped: Vec<u64>,
    /// Those of the turn that is over.
    before: Vec<u64>,
    /// By instance: how many of its messages others have taken in this turn.
    busy: FxHashMap<u64, usize>,
    /// Some request was not answered in its turn.
    stalled: bool,
}

impl Turns {
    /// Stops other instances than before.
    fn begin(&mut self, world: &World, outline: &Outline, op: u32, now: usize) {
        let busiest = |&of: &u64| {
            let all = (0..world.seats.len() as u32).filter(|&node| role(world, node) == of);
            let all = all.map(|node| instance(world, node)).filter(|one| !self.before.contains(one));
            all.max_by_key(|one| (self.busy.get(one), Dice::part(outline.seed, *one).word()))
        };
        self.stopped = outline.turns.iter().filter_map(busiest).collect();
        (self.op, self.until) = (Some(op), Some(now + 2 * outline.longest));
        self.busy.clear();
    }

    fn end(&mut self) {
        if self.until.take().is_some() {
            self.before = std::mem::take(&mut self.stopped);
        }
    }

    /// Whether a move takes something at a node that is stopped.
    fn holds(&self, world: &World, what: &Move) -> bool {
        let Move::Tick { node, flights, fired, .. } = what else { return false };
        !self.stopped.is_empty()
            && flights.len() + fired.len() > 0
            && self.stopped.contains(&instance(world, *node))
    }
}

/// The other instances whose messages a move takes; 0 stands for the client.
fn senders<'a>(world: &'a World, what: &'a Move) -> impl Iterator<Item = u64> + 'a {
    let (own, flights) = match what {
        Move::Tick { node, flights, .. } => (instance(world, *node), &flights[..]),
        _ => (0, &[][..]),
    };
    let nodes = flights.iter().map(|flight| world.messages.get(flight.message).from);
    let sender = |from: u32| if (from as usize) < world.seats.len() { instance(world, from) } else { 0 };
    nodes.map(sender).filter(move |from| *from != own)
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
    /// The states of its nodes may be forgotten when the next run begins.
    state: State,
    /// See [`Turns::stalled`].
    stalled: bool,
}

/// What came of one list of requests.
#[derive(Default)]
pub(super) struct Outcome {
    /// With the number of runs of the base that it was held against.
    pub different: Option<(Difference, usize)>,
    pub undecided: bool,
    /// Requests that the derived protocol answered, and whether by more than refusals.
    pub answered: BTreeMap<String, bool>,
    /// Moves that were made, as [`super::Compared::looked`] counts them.
    pub looked: usize,
}

/// Prepares a world for one client's requests. Gives the longest time that a timer takes.
fn prepare(world: &mut World, calls: Vec<Call>, pause: u64, may_crash: bool) -> Result<usize, String> {
    let (crashes, timers, repeats, hasty) = (u32::from(may_crash), OFTEN, OFTEN, OFTEN);
    let clients = vec![calls];
    world.again(Scope {
        clients,
        crashes,
        timers,
        repeats,
        hasty,
        pause,
        histories: true,
        ..Scope::default()
    })?;
    let periods =
        (0..world.system.protocol.relations.len() as u32).filter_map(|rel| period(world, RelId(rel)));
    Ok(periods.fold(span(1000), usize::max))
}

/// How things stand once all requests are answered.
pub(super) struct End {
    /// How many rows relations have, if any.
    pub rows: BTreeMap<RelId, usize>,
    /// Of the last request.
    pub refused: bool,
    pub answer: Vec<Value>,
}

/// Runs one client's requests once, without faults. Nothing if one stays without an answer.
pub(super) fn end(
    world: &mut World,
    calls: Vec<Call>,
    dice: &mut Dice,
    looked: &mut usize,
) -> Result<Option<End>, String> {
    let (longest, before) = (prepare(world, calls, 0, false)?, world.effort().0);
    let outline = Outline { seed: dice.word(), longest, ..Outline::default() };
    let Run { ending, state, .. } = run(world, &outline, 1, dice, looked);
    *looked += STEP * (world.effort().0 - before);
    let Ending::Answered(Shown(mut seen)) = ending else { return Ok(None) };
    let mut rows = BTreeMap::new();
    for row in state.locals.iter().flat_map(|local| &world.locals.key(*local).rows) {
        *rows.entry(world.facts.get(*row).rel).or_default() += 1;
    }
    Ok(seen.pop().and_then(|last| last.told).map(|(refused, answer)| End { rows, refused, answer }))
}

/// How a list of requests is run, so that it ends alike each time: each is asked when the nodes have come to rest.
#[derive(Clone, Debug)]
pub(super) struct Settled {
    /// As [`Scope::pause`].
    pub pause: u64,
    /// The instance of a node of the base, which starts again before each request of a name.
    pub restart: Option<(u64, String)>,
}

fn settle(world: &mut World, calls: &[Call], how: &Settled) -> Result<Outline, String> {
    let longest = prepare(world, calls.to_vec(), how.pause, false)?;
    world.scope.settled = true;
    Ok(Outline { longest, restart: how.restart.clone(), ..Outline::default() })
}

/// Runs one client's requests once. Gives the answers up to the first that does not come.
pub(super) fn answers(
    world: &mut World,
    calls: &[Call],
    how: &Settled,
    dice: &mut Dice,
    looked: &mut usize,
) -> Result<Vec<(bool, Vec<Value>)>, String> {
    let (outline, before) = (settle(world, calls, how)?, world.effort().0);
    let Run { state, .. } = run(world, &outline, 1, dice, looked);
    *looked += STEP * (world.effort().0 - before);
    let told = Shown::of(world, world.history(state.history)).0.into_iter().map_while(|seen| seen.told);
    Ok(told.collect())
}

/// The roles of which the base can do without an instance, for these requests.
pub(super) fn spare(base: &mut World, calls: Vec<Call>, dice: &mut Dice) -> Result<Vec<u64>, String> {
    let longest = prepare(base, calls, 0, false)?;
    let several = (0..base.seats.len() as u32).filter(|&node| base.seats[node as usize].instance > 0);
    let roles: BTreeSet<u64> = several.map(|node| role(base, node)).collect();
    let spare = |&role: &u64| {
        let outline = Outline { seed: dice.word(), longest, turns: vec![role], ..Outline::default() };
        let run = run(base, &outline, 1, dice, &mut 0);
        !run.stalled && matches!(run.ending, Ending::Answered(_))
    };
    Ok(roles.into_iter().filter(spare).collect())
}

/// Lets both protocols run with one client's requests; in turns, if some roles are [`spare`].
pub(super) fn compare(
    worlds: &mut Worlds,
    (calls, pause): (Vec<Call>, u64),
    trouble: Trouble,
    spare: &[u64],
    dice: &mut Dice,
) -> Result<Outcome, String> {
    let (may_crash, aimed) = (matches!(trouble, Trouble::Any | Trouble::Loss), trouble == Trouble::Loss);
    let delays = matches!(trouble, Trouble::Delays | Trouble::Any);
    let requests = calls.len();
    let Worlds { base, derived } = worlds;
    prepare(derived, calls.clone(), pause, may_crash)?;
    let longest = prepare(base, calls, pause, may_crash)?;
    let crash = (instance(base, dice.below(base.seats.len()) as u32), dice.within(1, 2 * requests - 1));
    let mut turns: Vec<u64> = spare.iter().copied().filter(|_| dice.percent(95)).collect();
    // Now and then one that is needed, so that the others lose their patience.
    if delays && spare.is_empty() && dice.percent(25) {
        turns.push(role(base, dice.below(base.seats.len()) as u32));
    }
    let calm = if delays && turns.is_empty() && dice.percent(40) { dice.below(2 * longest) } else { 0 };
    let seed = dice.word();
    let crashes = aimed || may_crash && dice.percent(if turns.is_empty() { 70 } else { 20 });
    let outline = Outline {
        seed,
        longest,
        calm,
        crash: crashes.then_some(crash),
        trouble,
        turns,
        ..Outline::default()
    };

    Ok(judge(worlds, &outline, dice))
}

/// The same for a list that is run as [`answers`] does.
pub(super) fn compare_settled(
    worlds: &mut Worlds,
    calls: &[Call],
    how: &Settled,
    dice: &mut Dice,
) -> Result<Outcome, String> {
    settle(&mut worlds.derived, calls, how)?;
    let outline = settle(&mut worlds.base, calls, how)?;
    Ok(judge(worlds, &outline, dice))
}

fn judge(worlds: &mut Worlds, outline: &Outline, dice: &mut Dice) -> Outcome {
    let (mut outcome, before) = (Outcome::default(), worlds.steps());
    let Worlds { base, derived } = worlds;
    let ours = run(derived, outline, 1, dice, &mut outcome.looked);
    derived.answered_in(derived.history(ours.state.history), &mut outcome.answered);
    let mut held = hold(base, derived, outline, &ours.ending, dice, &mut outcome.looked);
    // With one seed the base chooses alike in all runs.
    if matches!(held, Held::Odd(..))
        && base.seeded()
        && base.again(Scope { seeds: SEEDS, ..base.scope.clone() }).is_ok()
    {
        held = hold(base, derived, outline, &ours.ending, dice, &mut outcome.looked);
    }
    outcome.undecided = matches!(held, Held::Undecided);
    if let Held::Odd(usual, runs) = held {
        outcome.different = Some((difference(derived, &base.system.protocol.name, ours, usual), runs));
    }
    outcome.looked += STEP * (worlds.steps() - before);
    outcome
}

/// What runs of the base say of an ending.
enum Held {
    /// One of them ends so, too.
    Alike,
    /// In so many it always answers this instead.
    Odd(Shown, usize),
    Undecided,
}

/// Holds an ending of the derived protocol against the base.
fn hold(
    base: &mut World,
    derived: &mut World,
    outline: &Outline,
    ending: &Ending,
    dice: &mut Dice,
    looked: &mut usize,
) -> Held {
    // While nodes are stopped, what is refused depends on who loses his patience first.
    let refused = |shown: &Shown| shown.0.iter().any(|seen| matches!(seen.told, Some((true, _))));
    match ending {
        Ending::Unknown | Ending::Unfinished => return Held::Undecided,
        Ending::Answered(shown) if !outline.turns.is_empty() && refused(shown) => return Held::Undecided,
        _ => {}
    }
    let (mut usual, mut runs, mut silent, most) = (None, 0, 0, base.effort().0 + STEPS);
    while runs < SAMPLE && base.effort().0 <= most {
        runs += 1;
        // Turns may fall otherwise in the base. What it shows when others are stopped, and links are slow besides, is no difference either.
        if !outline.turns.is_empty() && runs % 4 == 0 {
            let harder = Outline { seed: dice.word(), calm: 2 * outline.longest, ..outline.clone() };
            if run(base, &harder, 1, dice, looked).ending.like(ending) {
                return Held::Alike;
            }
            continue;
        }
        // A crash makes the client repeat more often where the answer has a longer way. It may repeat in the base, too.
        if outline.crash.is_some() && runs % 4 == 2 {
            let hasty = Outline { hasty: true, ..outline.clone() };
            if run(base, &hasty, 1, dice, looked).ending.like(ending) {
                return Held::Alike;
            }
        }
        match run(base, outline, 1, dice, looked).ending {
            theirs if theirs.like(ending) => return Held::Alike,
            Ending::Answered(shown) if *usual.get_or_insert_with(|| shown.clone()) == shown => {}
            Ending::Unknown if !matches!(ending, Ending::Answered(_)) => {}
            // A run without all answers speaks neither for a wrong answer nor against it.
            Ending::Unknown | Ending::Waits | Ending::Unfinished
                if matches!(ending, Ending::Answered(_)) && silent < runs.max(LEAST) / 10 =>
            {
                silent += 1
            }
            _ => return Held::Undecided,
        }
        // What is rare in both is not worth the whole sample.
        if runs == SAMPLE / 25 + 1 {
            let most = derived.effort().0 + STEPS;
            let next =
                || (derived.effort().0 < most).then(|| run(derived, outline, GRACE, dice, looked).ending);
            let again = std::iter::from_fn(next).take(TRIES).filter(|again| again.like(ending));
            if again.take(AGAIN).count() < AGAIN {
                return Held::Undecided;
            }
        }
    }
    usual.filter(|_| runs >= LEAST).map_or(Held::Undecided, |usual| Held::Odd(usual, runs))
}

fn difference(derived: &mut World, base: &str, run: Run, usual: Shown) -> Difference {
    // Restarts are told as crashes, of which its scope had none.
    derived.scope.crashes = derived.scope.crashes.max(run.state.crashes);
    let found = match &run.ending {
        Ending::Broken(message) => breaks(derived, message, &run.moves),
        ending => {
            let complete = *ending == Ending::Waits;
            Difference {
                complete,
                history: Shown::of(derived, derived.history(run.state.history)).tell(derived),
                talk: talk::tell(derived, base, &run.moves, complete, Some(&[usual]), true),
                story: derived.story(&run.moves),
                moves: run.moves,
            }
        }
    };
    Difference { story: shortened(found.story), ..found }
}

/// The last lines of a story.
pub(super) fn shortened(story: String) -> String {
    match story.lines().count().checked_sub(80) {
        Some(skipped @ 1..) => format!("  …\n{}\n", Vec::from_iter(story.lines().skip(skipped)).join("\n")),
        _ => story,
    }
}

/// How long a timer takes, if the relation is one.
fn period(world: &World, rel: RelId) -> Option<usize> {
    let RelationKind::Timer(timer) = &world.system.protocol.relation(rel).kind else { return None };
    Some(span(first_ms(&world.system.protocol, &world.system.params, timer)))
}

/// The same for a row that carries its duration.
fn own_period(world: &World, rel: RelId, row: &[Value]) -> Option<usize> {
    let relation = world.system.protocol.relation(rel);
    let RelationKind::Timer(timer) = &relation.kind else { return None };
    let ir::Delay::Column(name) = timer.schedule.delays()[0] else { return None };
    match row.get(relation.columns.iter().position(|column| column.name == *name)?)? {
        Value::Duration(delay) => Some(span(delay.as_millis() as u64)),
        _ => None,
    }
}

/// A number for a node that its parts have, too, in whichever protocol.
pub(super) fn instance(world: &World, node: u32) -> u64 {
    named(world, node, world.seats[node as usize].instance.into())
}

/// The same for its role.
fn role(world: &World, node: u32) -> u64 {
    named(world, node, 0)
}

fn named(world: &World, node: u32, number: u64) -> u64 {
    let (seat, p) = (world.seats[node as usize], &world.system.protocol);
    hash(&[Value::str(&p.role(p.family(RoleId(seat.role.into()))).name)], number)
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
            let fact = world.facts.get(fired[0]);
            let own = own_period(world, fact.rel, &fact.row).map(|time| time.min(outline.longest));
            return about(own.or_else(|| period(world, fact.rel))?, dice);
        }
        Move::Tick { node, flights, .. } if !flights.is_empty() => (*node, flights[0]),
        Move::Tick { .. } => return Some(now),
        // It may have asked one that is stopped, and the others should not have caught up when it tries them.
        Move::AskAgain { .. } if !outline.turns.is_empty() && now == asked => return Some(now + HOP),
        Move::AskAgain { .. } if outline.hasty && dice.percent(30) => return Some(now.max(asked)),
        Move::AskAgain { .. } => return about(span(1000) + asked.saturating_sub(now), dice),
        Move::Pause => return Some(now + 4 * HOP),
        Move::GiveUp { .. } if state.clients[0].doubt => return about(outline.longest, dice),
        Move::GiveUp { .. } | Move::Crash { .. } => return None,
    };
    let Message { from, fact, .. } = *world.messages.get(flight.message);
    let rel = world.facts.get(fact).rel;
    let lost = match outline.trouble {
        _ if world.scope.settled => {
            if from as usize >= world.seats.len() {
                0
            } else {
                100
            }
        }
        // A run in which the client goes is not judged.
        _ if world.system.protocol.relation(rel).call == Some(ir::Call::Gone) => 90,
        Trouble::Loss => 75,
        _ => 50,
    };
    if flight.risk && dice.percent(lost) {
        return None;
    }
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
    if world.kept() > KEPT {
        world.locals.forget_states();
    }
    let mut state = world.first();
    let (mut way, mut moves) = (Vec::new(), Vec::new());
    let mut agenda: FxHashMap<Move, Option<usize>> = FxHashMap::default();
    // Timers get to see the new time.
    let pause = if world.scope.pause > 0 { 4 * HOP + span(world.scope.pause) } else { 0 };
    let (settled, mut restarted) = (world.scope.settled, None);
    let thinks = |op: u32| {
        let mut drawn = Dice::part(outline.seed, op.into());
        pause
            + match outline.turns.is_empty() {
                _ if settled || outline.trouble == Trouble::None => 0,
                true if drawn.percent(40) => drawn.below(outline.longest),
                // Time for a first leader.
                false if op == 0 && drawn.percent(85) => 2 * span(1000),
                _ => 0,
            }
    };
    let mut turns = Turns::default();
    let (mut now, mut asked) = (0, thinks(0));
    // How often the client has seen something, and the last time and move at which it did.
    let (mut seen, mut last) = (0, (0, 0));
    let (mut crashes_at, mut armed, mut known) = (None, false, world.facts.all().len());
    let ending = loop {
        if state.clients[0].op as usize == world.calls[0].len() {
            let history = world.history(state.history);
            let known = history.0.iter().all(|operation| operation.told.is_some());
            break if known { Ending::Answered(Shown::of(world, history)) } else { Ending::Unknown };
        }
        let large = |local: &u32| world.locals.key(*local).rows.len() > ROWS;
        if state.net.len() > ROWS || state.locals.iter().any(large) {
            let last = world.history(state.history).0.iter().rposition(|operation| operation.taken);
            world.too_large.extend(last.map(|last| world.scope.clients[0][last].request.clone()));
            break Ending::Unfinished;
        }
        let swollen = world.facts.all()[known..].iter().any(|fact| size(&fact.row) > ROWS);
        known = world.facts.all().len();
        if way.len() == times * MOVES || swollen {
            break Ending::Unfinished;
        }
        world.brief = true;
        world.moves(&state, &mut moves);
        world.brief = false;
        let mut before = std::mem::take(&mut agenda);
        for what in &moves {
            let planned = before.remove(what);
            let plan = || planned.unwrap_or_else(|| due(world, &state, outline, what, [now, asked], dice));
            agenda.insert(what.clone(), (!turns.holds(world, what)).then(plan).flatten());
        }
        let mut next = moves.iter().filter_map(|what| Some((agenda[what]?, what))).min();
        let has_come = |time: usize| next.is_none_or(|(next, _)| time <= next);
        if !outline.turns.is_empty() && turns.op != Some(state.clients[0].op) && has_come(asked) {
            now = now.max(asked);
            turns.begin(world, outline, state.clients[0].op, now);
            // Timers begin again, or who was stopped would at once hear what he has missed. The base has no messages between the parts of
            // an instance, so those are not held back any longer.
            agenda.retain(|what, _| senders(world, what).next().is_some());
            continue;
        }
        if let Some(until) = turns.until.filter(|until| has_come(*until)) {
            (now, asked, turns.stalled) = (until, until, true);
            turns.end();
            agenda.retain(|_, at| at.is_some());
            continue;
        }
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
        let op = state.clients[0].op;
        if let Some((victim, before)) = &outline.restart
            && *before == world.scope.clients[0][op as usize].request
            && senders(world, what).any(|from| from == 0)
            && restarted.replace(op) != Some(op)
        {
            for node in 0..world.seats.len() {
                if world.fates[node][0] == node && instance(world, node as u32) == *victim {
                    world.crash(&mut state, node as u32, None, 0);
                    way.push(Move::Crash { node: node as u32, lost: 0 });
                }
            }
            continue;
        }
        agenda.remove(what);
        way.push(what.clone());
        if !outline.turns.is_empty() {
            senders(world, what).for_each(|from| *turns.busy.entry(from).or_default() += 1);
        }
        let to = match world.make(&state, what).map(|moved| moved.state) {
            Some(Ok(to)) => to,
            Some(Err(message)) => break Ending::Broken(message),
            None => break Ending::Unfinished,
        };
        if to.clients[0].op != state.clients[0].op {
            asked = now + thinks(to.clients[0].op);
            turns.end();
            agenda.retain(|what, _| what.node().is_some());
        }
        if to.history != state.history {
            // One tick may take a request and answer it.
            let events = |o: &crate::world::Operation| usize::from(o.taken) + usize::from(o.told.is_some());
            let events = world.history(to.history).0.iter().map(events).sum();
            if outline.crash.is_some_and(|(_, after)| (seen + 1..=events).contains(&after)) && to.crashes == 0
            {
                let within = *dice.pick(&[HOP, 4 * HOP, 4 * HOP, span(1000)]);
                armed = outline.trouble == Trouble::Loss;
                crashes_at = (!armed).then(|| now + dice.below(within));
            }
            (seen, last) = (events, (now, way.len()));
        }
        if let Some((victim, _)) = outline.crash.filter(|_| armed) {
            let is_lost = |flight: &Flight| {
                let message = world.messages.get(flight.message);
                let ends = [message.from, message.to];
                ends.iter().all(|end| (*end as usize) < world.seats.len())
                    && ends.iter().filter(|end| instance(world, **end) == victim).count() == 1
            };
            if to.net.iter().any(is_lost) && dice.percent(35) {
                (crashes_at, armed) = (Some(now), false);
            }
        }
        state = to;
    };
    *looked += way.len();
    if ending == Ending::Waits {
        let crashed = way.iter().rposition(Move::is_fault).map_or(0, |at| at + 1);
        way.truncate(last.1.max(crashed) + 20);
    }
    Run { ending, moves: way, state, stalled: turns.stalled }
}
