//! A scheduler with virtual time: timers fire according to their durations, and messages have short random delays.
//!
//! An exhaustive search must limit timers to a few firings. The original may then leave any client waiting, and behaviour that takes
//! a chain of timers is never reached. Timed runs have no such limit.
//!
//! In a run with *pauses*, the busiest instance of a role is paused during each request, and its messages stay in
//! flight. So each request sees a different leader, and nodes that missed the previous request.

use super::effects::Effects;
use super::walk::{End, Run, Scheduler, walk};
use crate::durations::first_ms;
use crate::model::state::Flight;
use crate::model::{Message, Move, Moved, Operation, Scope, SetupError, State, World};
use crate::random::Rng;
use crate::tick_values::hash;
use crate::workload::Call;
use anabranch_core::value::Value;
use anabranch_lang::ir::{self, RelId, RelationKind, RoleId};
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;

/// A run is stopped after this number of moves. `ROWS` limits the rows at a node or in flight, and the values in a row.
const MOVES: usize = 6000;
pub(super) const ROWS: usize = 500;
/// Once a world [caches](World::kept) this number of rows, the next run clears the cached states, which rarely recur.
const KEPT: usize = 1_000_000;
/// The factor by which a lenient run may take longer before a client counts as waiting forever.
const LENIENCE: usize = 3;
/// The longest delay of a message: far less than any timer.
const HOP: usize = 100;
/// A bound that no run reaches.
const UNLIMITED: u32 = u32::MAX / 2;

/// Converts a duration to virtual time. The square root preserves the order of timers, and avoids most heartbeats.
pub(super) fn span(ms: u64) -> usize {
    (ms.clamp(10, 10_000) * 1_000_000).isqrt() as usize
}

/// The faults of a run.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Faults {
    /// No faults, and clients send each request immediately. Such runs are short, which allows trying many arguments.
    None,
    /// Links may be slow, and instances paused.
    #[default]
    Delays,
    /// Like `Delays`, and usually with a crash.
    Any,
    /// A node crashes while a message between it and another instance is in flight. Most such messages are lost.
    Loss,
}

/// The schedule parameters shared by the runs that are compared with each other.
#[derive(Clone, Default)]
pub(super) struct Profile<'a> {
    /// Decides which links are slow, and how long a client waits before each request.
    pub seed: u64,
    /// The longest duration of the original's timers.
    pub longest: usize,
    pub faults: Faults,
    /// The time at which the clients start. From the time `calm`, no link is slow.
    pub start: usize,
    pub calm: usize,
    /// The instance that crashes, and the number of requests and responses after which the crash soon follows.
    pub crash: Option<(u64, usize)>,
    /// All nodes of this instance restart before each request of this name.
    pub restart: Option<(u64, String)>,
    /// The roles that have an instance paused during each request.
    pub pauses: Vec<u64>,
    /// The order in which clients take turns, if they do.
    pub serial: Option<Vec<usize>>,
    /// Clients may retry at once.
    pub(crate) eager: bool,
    /// Some messages are late, and a tick may take several.
    pub(crate) late_and_batched: bool,
    /// See [`LENIENCE`].
    pub(crate) lenient: bool,
    /// The effects to record. If there are any, a run continues after the last response.
    pub(crate) effects: Option<&'a Effects>,
}

impl Profile<'_> {
    /// Prepares a world for a client that waits for all messages before each request.
    pub(crate) fn quiescent(
        world: &mut World,
        calls: &[Call],
        pause: u64,
    ) -> Result<Profile<'static>, SetupError> {
        let longest = prepare(world, &[calls.to_vec()], pause, false)?;
        world.scope.settled = true;
        Ok(Profile { longest, ..Profile::default() })
    }

    /// Chooses faults for the requests of a prepared original, which tolerates a paused instance in each `redundant`
    /// role.
    pub fn random(
        base: &World,
        longest: usize,
        faults: Faults,
        redundant: &[u64],
        rng: &mut Rng,
    ) -> Profile<'static> {
        let (delays, nodes) = (matches!(faults, Faults::Delays | Faults::Any), base.positions.len());
        let crash = (instance(base, rng.below(nodes) as u32), rng.within(1, 2 * base.calls[0].len() - 1));
        let mut pauses = Vec::from_iter(redundant.iter().copied().filter(|_| rng.percent(95)));
        // Sometimes pause an instance that is needed, so that the others time out.
        if delays && redundant.is_empty() && rng.percent(25) {
            pauses.push(role(base, rng.below(nodes) as u32));
        }
        let calm = if delays && pauses.is_empty() && rng.percent(40) { rng.below(2 * longest) } else { 0 };
        let seed = rng.word();
        let crashes = faults == Faults::Loss
            || faults == Faults::Any && rng.percent(if pauses.is_empty() { 70 } else { 20 });
        Profile { seed, longest, faults, calm, crash: crashes.then_some(crash), pauses, ..Profile::default() }
    }
}

/// Prepares a world for timed runs. Returns the longest duration of its timers.
pub(super) fn prepare(
    world: &mut World,
    clients: &[Vec<Call>],
    pause: u64,
    may_crash: bool,
) -> Result<usize, SetupError> {
    let (clients, crashes, [timers, repeats, early_repeats]) =
        (clients.to_vec(), u32::from(may_crash), [UNLIMITED; 3]);
    world.again(Scope {
        clients,
        crashes,
        timers,
        repeats,
        early_repeats,
        pause,
        histories: true,
        ..Scope::default()
    })?;
    let periods =
        (0..world.system.protocol.relations.len() as u32).filter_map(|rel| period(world, RelId(rel), &[]));
    Ok(periods.fold(span(1000), usize::max))
}

/// One run of a prepared world. It is [complete](End::Complete) if no client waits, and [idle](End::Idle) if one waits
/// forever.
pub(super) fn run(world: &mut World, profile: &Profile<'_>, rng: &mut Rng, cost: &mut usize) -> Run {
    Timed::run(world, profile, rng, cost).0
}

/// The roles in which one instance can be paused while the original still answers `calls`.
pub(super) fn redundant_roles(
    base: &mut World,
    calls: Vec<Call>,
    rng: &mut Rng,
) -> Result<Vec<u64>, SetupError> {
    let longest = prepare(base, &[calls], 0, false)?;
    let replicas =
        (0..base.positions.len() as u32).filter(|&node| base.positions[node as usize].instance > 0);
    let roles = BTreeSet::from_iter(replicas.map(|node| role(base, node)));
    let is_redundant = |&role: &u64| {
        let profile = Profile { seed: rng.word(), longest, pauses: vec![role], ..Profile::default() };
        let (run, stalled) = Timed::run(base, &profile, rng, &mut 0);
        !stalled && run.is_answered()
    };
    Ok(roles.into_iter().filter(is_redundant).collect())
}

/// An identifier of a node's instance that is the same for all its parts, and in both protocols.
pub(super) fn instance(world: &World, node: u32) -> u64 {
    identify(world, node, world.positions[node as usize].instance.into())
}

fn role(world: &World, node: u32) -> u64 {
    identify(world, node, 0)
}

fn identify(world: &World, node: u32, number: u64) -> u64 {
    let (position, p) = (world.positions[node as usize], &world.system.protocol);
    hash(&[Value::str(&p.role(p.family(RoleId(position.role.into()))).name)], number)
}

/// The duration of a timer, if the relation is one. A row may carry its own.
fn period(world: &World, rel: RelId, row: &[Value]) -> Option<usize> {
    let relation = world.system.protocol.relation(rel);
    let RelationKind::Timer(timer) = &relation.kind else { return None };
    Some(span(match timer.schedule.delays()[0] {
        ir::Delay::Column(name) if let Some(Value::Duration(own)) = row.get(relation.carried(name)) => {
            own.as_millis() as u64
        }
        _ => first_ms(&world.system.protocol, &world.system.params, timer),
    }))
}

/// The other instances whose messages a move delivers. 0 stands for a client.
fn senders<'a>(world: &'a World, what: &'a Move) -> impl Iterator<Item = u64> + 'a {
    let (own, flights) = match what {
        Move::Tick { node, flights, .. } => (instance(world, *node), &flights[..]),
        _ => (0, &[][..]),
    };
    let nodes = flights.iter().map(|flight| world.messages.get(flight.message).from);
    let sender = |from: u32| if (from as usize) < world.positions.len() { instance(world, from) } else { 0 };
    nodes.map(sender).filter(move |from| *from != own)
}

/// The number of values, including nested ones.
fn size(values: &[Value]) -> usize {
    let inside = |value: &Value| match value {
        Value::Tuple(items) | Value::List(items) | Value::Variant(_, _, items) => size(items),
        Value::Option(Some(item)) => size(std::slice::from_ref(item)),
        _ => 0,
    };
    values.len() + values.iter().map(inside).sum::<usize>()
}

/// The number of requests that have ended.
fn ended(state: &State) -> usize {
    state.clients.iter().map(|client| client.op as usize).sum()
}

/// The instances that are paused during a request.
#[derive(Default)]
struct Pause {
    /// The current request. At `until`, the paused instances resume even if it has no response.
    request: Option<usize>,
    until: Option<usize>,
    paused: Vec<u64>,
    previous: Vec<u64>,
    /// By instance: how many of its messages others have received since the request began.
    load: FxHashMap<u64, usize>,
    /// Some request got no response during its pause.
    stalled: bool,
}

impl Pause {
    /// Pauses the busiest instances, excluding those of the previous pause.
    fn begin(&mut self, world: &World, profile: &Profile<'_>, request: usize, now: usize) {
        let busiest = |&of: &u64| {
            let all = (0..world.positions.len() as u32).filter(|&node| role(world, node) == of);
            let all = all.map(|node| instance(world, node)).filter(|one| !self.previous.contains(one));
            all.max_by_key(|one| (self.load.get(one), Rng::part(profile.seed, *one).word()))
        };
        self.paused = profile.pauses.iter().filter_map(busiest).collect();
        (self.request, self.until) = (Some(request), Some(now + 2 * profile.longest));
        self.load.clear();
    }

    fn end(&mut self) {
        if self.until.take().is_some() {
            self.previous = std::mem::take(&mut self.paused);
        }
    }

    fn blocks(&self, world: &World, what: &Move) -> bool {
        let Move::Tick { node, flights, fired, .. } = what else { return false };
        !self.paused.is_empty()
            && flights.len() + fired.len() > 0
            && self.paused.contains(&instance(world, *node))
    }
}

#[derive(Default)]
struct Timed<'a> {
    profile: Profile<'a>,
    /// The possible moves. `agenda` has the time at which each is due, or `None` for never.
    moves: Vec<Move>,
    agenda: FxHashMap<Move, Option<usize>>,
    now: usize,
    /// When the clients' current requests were sent, and when the history last changed.
    sent: usize,
    changed: usize,
    /// The number of requests and responses in the history.
    events: usize,
    pause: Pause,
    /// The time of the crash. With `awaits_message`, the crash instead waits for a message that it can lose.
    crash_at: Option<usize>,
    awaits_message: bool,
    /// The request before which the instance last restarted.
    restarted: Option<usize>,
    /// The number of the world's facts whose size has been checked.
    checked: usize,
}

impl Timed<'_> {
    /// Also returns [`Pause::stalled`].
    fn run(world: &mut World, profile: &Profile<'_>, rng: &mut Rng, cost: &mut usize) -> (Run, bool) {
        if world.kept() > KEPT {
            world.locals.forget_states();
        }
        let (first, none) = (world.first(), Effects::NONE);
        let mut timed =
            Timed { profile: profile.clone(), checked: world.facts.all().len(), ..Timed::default() };
        timed.sent = profile.start + timed.think_time(world, 0);
        let mut run = walk(world, first, &mut timed, profile.effects.unwrap_or(&none), rng, cost);
        if matches!(run.end, End::Idle | End::Complete) {
            let crashed = run.moves.iter().rposition(Move::is_fault).map_or(0, |at| at + 1);
            run.moves.truncate(run.changed.max(crashed) + 20);
        }
        (run, timed.pause.stalled)
    }

    /// How long a client waits before a request.
    fn think_time(&self, world: &World, request: usize) -> usize {
        let mut rng = Rng::part(self.profile.seed, request as u64);
        // Timers must see the advanced clock.
        let pause = if world.scope.pause > 0 { 4 * HOP + span(world.scope.pause) } else { 0 };
        pause
            + match self.profile.pauses.is_empty() {
                _ if world.scope.settled || self.profile.faults == Faults::None => 0,
                true if rng.percent(40) => rng.below(self.profile.longest),
                // Time to elect a first leader.
                false if request == 0 && rng.percent(85) => 2 * span(1000),
                _ => 0,
            }
    }

    fn is_too_large(&mut self, world: &mut World, state: &State) -> bool {
        if state.net.len() > ROWS
            || state.locals.iter().any(|local| world.locals.key(*local).rows.len() > ROWS)
        {
            let last = world.history(state.history).0.iter().rposition(|operation| operation.taken);
            let request = last.and_then(|last| world.scope.clients.iter().flatten().nth(last));
            world.too_large.extend(request.map(|call| call.request.clone()));
            return true;
        }
        let unchecked = std::mem::replace(&mut self.checked, world.facts.all().len());
        world.facts.all()[unchecked..].iter().any(|fact| size(&fact.row) > ROWS)
    }

    /// Assigns a time to each new move. Only one variant of each tick is scheduled, and represents all its variants.
    fn plan(&mut self, world: &mut World, state: &State, rng: &mut Rng) {
        world.brief = true;
        world.moves(state, &mut self.moves);
        world.brief = false;
        let must_wait = |client: usize| {
            self.profile.serial.as_ref().is_some_and(|order| order.get(ended(state)) != Some(&client))
        };
        let client = |flight: &Flight| {
            (world.messages.get(flight.message).from as usize).checked_sub(world.positions.len())
        };
        let is_held = |what: &&Move| match what {
            Move::Tick { flights, choice, .. } => {
                *choice > 0 || flights.iter().filter_map(client).any(must_wait)
            }
            Move::AskAgain { client, .. } => must_wait(*client as usize),
            _ => false,
        };
        let mut planned = std::mem::take(&mut self.agenda);
        for what in self.moves.iter().filter(|what| !is_held(what)) {
            let time = match planned.remove(what) {
                _ if self.pause.blocks(world, what) => None,
                Some(time) => time,
                None if self.profile.late_and_batched && rng.percent(10) => {
                    self.due(world, state, what, rng).map(|time| time + rng.below(10 * HOP))
                }
                None => self.due(world, state, what, rng),
            };
            self.agenda.insert(what.clone(), time);
        }
    }

    /// The time at which a move that has just become possible is due.
    fn due(&self, world: &World, state: &State, what: &Move, rng: &mut Rng) -> Option<usize> {
        let Timed { ref profile, now, sent, .. } = *self;
        let about = |time: usize, rng: &mut Rng| Some(now + time + rng.below(time / 3 + 1));
        let (node, flight) = match what {
            Move::Tick { fired, .. } if !fired.is_empty() => {
                let fact = world.facts.get(fired[0]);
                let usual = period(world, fact.rel, &[])?;
                return about(period(world, fact.rel, &fact.row)?.min(profile.longest.max(usual)), rng);
            }
            Move::Tick { node, flights, .. } if !flights.is_empty() => (*node, flights[0]),
            Move::Tick { .. } => return Some(now),
            // The client may have called a paused instance, and must try the others before they have caught up.
            Move::AskAgain { .. } if !profile.pauses.is_empty() && now == sent => return Some(now + HOP),
            Move::AskAgain { .. } if profile.eager && rng.percent(30) => return Some(now.max(sent)),
            Move::AskAgain { .. } => return about(span(1000) + sent.saturating_sub(now), rng),
            Move::Pause => return Some(now + 4 * HOP),
            Move::GiveUp { client } if state.clients[*client as usize].doubt => {
                return about(profile.longest, rng);
            }
            Move::GiveUp { .. } | Move::Crash { .. } => return None,
        };
        let Message { from, fact, .. } = *world.messages.get(flight.message);
        let is_request = from as usize >= world.positions.len();
        // A run in which a client disconnects is undecided.
        let is_gone = world.system.protocol.relation(world.facts.get(fact).rel).call == Some(ir::Call::Gone);
        let percent_lost = match profile.faults {
            _ if world.scope.settled => 100 * usize::from(!is_request),
            Faults::None if is_gone => return None,
            _ if is_gone => 90,
            Faults::Loss => 75,
            _ => 50,
        };
        if flight.risk && rng.percent(percent_lost) {
            return None;
        }
        let earliest = if is_request {
            sent
        } else {
            let link = [instance(world, from), instance(world, node)];
            let mut own = Rng::part(profile.seed, link[0] ^ link[1].rotate_left(1));
            if link[0] != link[1] && own.percent(25) { own.within(profile.calm / 2, profile.calm) } else { 0 }
        };
        Some(now.max(earliest) + 1 + rng.below(HOP))
    }

    /// Begins or ends a pause, if that is due by the time of the next move. Returns whether it did.
    fn change_pause(&mut self, world: &World, request: usize, next: Option<usize>) -> bool {
        let has_come = |time: &usize| next.is_none_or(|next| *time <= next);
        if !self.profile.pauses.is_empty() && self.pause.request != Some(request) && has_come(&self.sent) {
            self.now = self.now.max(self.sent);
            self.pause.begin(world, &self.profile, request, self.now);
            // Restart the timers, or the resuming instance would immediately learn what it missed. Also release the
            // messages between the parts of an instance, because the original has no such messages.
            self.agenda.retain(|what, _| senders(world, what).next().is_some());
        } else if let Some(until) = self.pause.until.filter(has_come) {
            (self.now, self.sent, self.pause.stalled) = (until, until, true);
            self.pause.end();
            self.agenda.retain(|_, time| time.is_some());
        } else {
            return false;
        }
        true
    }

    /// Restarts the instance in [`Profile::restart`] if the move delivers the request named there. Returns whether it
    /// did.
    fn restart_before(&mut self, what: &Move, world: &mut World, run: &mut Run) -> bool {
        let (Some((victim, name)), request) = (&self.profile.restart, ended(&run.state)) else {
            return false;
        };
        let is_due = *name == world.scope.clients[0][request].request
            && senders(world, what).any(|from| from == 0)
            && self.restarted.replace(request) != Some(request);
        for node in (0..world.positions.len() as u32).filter(|_| is_due) {
            if world.fates[node as usize][0] == node as usize && instance(world, node) == *victim {
                world.crash(&mut run.state, node, None, 0);
                run.moves.push(Move::Crash { node, lost: 0 });
            }
        }
        is_due
    }

    /// Removes a move from the agenda. A tick gets a random variant and, in a rough run, sometimes the other due
    /// inputs.
    fn take(&mut self, first: Move, rng: &mut Rng) -> Move {
        self.agenda.remove(&first);
        let Move::Tick { node, mut flights, mut fired, crash, .. } = first else { return first };
        let variant = |other: &Move| match other {
            Move::Tick { node: at, flights: taken, fired: rows, choice, .. } => {
                (*at == node && *taken == flights && *rows == fired).then_some(*choice)
            }
            _ => None,
        };
        let variants = Vec::from_iter(self.moves.iter().filter_map(variant));
        let choice = if variants.len() > 1 { *rng.pick(&variants) } else { 0 };
        if self.profile.late_and_batched && rng.percent(30) {
            for other in &self.moves {
                if let Move::Tick { node: at, flights: more, fired: rows, .. } = other
                    && *at == node
                    && self.agenda.get(other).copied().flatten().is_some_and(|time| time <= self.now + HOP)
                {
                    self.agenda.remove(other);
                    flights.extend(more);
                    fired.extend(rows);
                }
            }
            flights.sort_unstable();
            flights.dedup();
        }
        Move::Tick { node, flights, fired, choice, crash }
    }

    /// Schedules the next request and the crash, after a move.
    fn observe(&mut self, world: &World, from: &State, to: &State, rng: &mut Rng) {
        if ended(to) != ended(from) {
            self.sent = self.now + self.think_time(world, ended(to));
            self.pause.end();
            self.agenda.retain(|what, _| what.node().is_some());
        }
        if to.history != from.history {
            // One tick may receive a request and respond to it.
            let count = |operation: &Operation| {
                usize::from(operation.taken) + usize::from(operation.response.is_some())
            };
            let events = world.history(to.history).0.iter().map(count).sum();
            if self.profile.crash.is_some_and(|(_, after)| (self.events + 1..=events).contains(&after))
                && to.crashes == 0
            {
                let within = *rng.pick(&[HOP, 4 * HOP, 4 * HOP, span(1000)]);
                self.awaits_message = self.profile.faults == Faults::Loss;
                self.crash_at = (!self.awaits_message).then(|| self.now + rng.below(within));
            }
            (self.events, self.changed) = (events, self.now);
        }
        if let Some((victim, _)) = self.profile.crash.filter(|_| self.awaits_message) {
            let may_be_lost = |flight: &Flight| {
                let Message { from, to, .. } = *world.messages.get(flight.message);
                (from.max(to) as usize) < world.positions.len()
                    && (instance(world, from) == victim) != (instance(world, to) == victim)
            };
            if to.net.iter().any(may_be_lost) && rng.percent(35) {
                (self.crash_at, self.awaits_message) = (Some(self.now), false);
            }
        }
    }
}

impl Scheduler for Timed<'_> {
    fn next(&mut self, world: &mut World, run: &mut Run, rng: &mut Rng) -> Result<(Move, Moved), End> {
        let clients_wait = ended(&run.state) < world.calls.iter().map(Vec::len).sum();
        if !clients_wait && self.profile.effects.is_none_or(Effects::is_empty) {
            return Err(End::Complete);
        }
        let factor = if self.profile.lenient { LENIENCE } else { 1 };
        let first = loop {
            if self.is_too_large(world, &run.state) || run.moves.len() >= factor * MOVES {
                return Err(End::Stopped);
            }
            self.plan(world, &run.state, rng);
            let mut next = self
                .agenda
                .iter()
                .filter_map(|(what, time)| Some(((*time)?, what)))
                .min()
                .map(|(time, what)| (time, what.clone()));
            if self.change_pause(world, ended(&run.state), next.as_ref().map(|(time, _)| *time)) {
                continue;
            }
            if let (Some(at), Some((victim, _))) = (self.crash_at, self.profile.crash)
                && next.as_ref().is_none_or(|(time, _)| at <= *time)
            {
                let hits = |what: &&Move| matches!(what, Move::Crash { node, .. } if instance(world, *node) == victim);
                let crashes = Vec::from_iter(self.moves.iter().filter(hits));
                (next, self.crash_at) = (Some((at, (*rng.pick(&crashes)).clone())), None);
            }
            // Effects may follow the last response. If they depend on how long the run continues, rough runs of the
            // original show that.
            let timeout = if clients_wait || self.profile.late_and_batched { factor } else { 1 }
                * 5
                * self.profile.longest
                / 2;
            let deadline = self.changed.max(self.sent).max(self.profile.calm) + timeout;
            let (time, first) = next.filter(|(time, _)| *time < deadline).ok_or(if clients_wait {
                End::Idle
            } else {
                End::Complete
            })?;
            self.now = self.now.max(time);
            if !self.restart_before(&first, world, run) {
                break first;
            }
        };
        let chosen = self.take(first, rng);
        if !self.profile.pauses.is_empty() {
            senders(world, &chosen).for_each(|from| *self.pause.load.entry(from).or_default() += 1);
        }
        let moved = world.make(&run.state, &chosen).ok_or(End::Stopped)?;
        if let Ok(to) = &moved.state {
            self.observe(world, &run.state, to, rng);
        }
        Ok((chosen, moved))
    }
}
