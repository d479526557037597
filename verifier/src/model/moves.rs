//! The transition relation: which moves are enabled in a state, and which state each leads to.

use super::external::VARIANTS;
use super::local::{Step, StepInput, TickOut};
use super::state::{ClientState, Flight, State};
use super::{World, system::Scope};
use crate::random::Rng;
use crate::workload::BEGIN_MS;
use anabranch_core::node::instance_of;
use anabranch_core::value::Value;
use anabranch_lang::ir::{Call, Head, Relation, RelationKind, Request, RoleId, Rule};
use std::rc::Rc;

/// With more inputs than this at a node, a random run is offered only a [`SAMPLE`] of its messages, and of its timer rows.
const CROWD: usize = 16;
const SAMPLE: usize = 2;

/// A transition of the model.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Move {
    /// A node runs a macro-step, and may crash after any of its ticks except the last.
    Tick {
        /// The node.
        node: u32,
        /// The messages and requests that the node receives.
        flights: Vec<Flight>,
        /// Timer rows that fire, as facts.
        fired: Vec<u32>,
        /// Selects the seed, and which of a tick's different responses to one request comes first.
        choice: u32,
        /// The index of the tick after which the node crashes, if it does.
        crash: Option<u32>,
    },
    /// A node, or the parts of an instance that share fate, crash and restart.
    Crash {
        /// One of the nodes that crash.
        node: u32,
        /// Bit set of the operations whose responses were still in flight, and are lost.
        lost: u64,
    },
    /// A client times out and continues without a response. The outcome is unknown.
    GiveUp {
        /// The client.
        client: u32,
    },
    /// A client retries its request with the same `Req`.
    AskAgain {
        /// The client.
        client: u32,
        /// The node that the retry is sent to.
        to: u32,
    },
    /// The clock advances, while a client is between two requests or after its last.
    Pause,
}

/// The result of a move.
pub struct Moved {
    /// The next state, or the error that halted the node.
    pub state: Result<State, String>,
    /// Whether the move is mandatory: every complete run must eventually make it, unless another move disables it.
    pub must: bool,
    /// The macro-step that the node ran.
    pub(crate) step: Option<Rc<Step>>,
}

impl Move {
    /// The node that moves.
    pub fn node(&self) -> Option<u32> {
        match self {
            Move::Tick { node, .. } | Move::Crash { node, .. } => Some(*node),
            Move::GiveUp { .. } | Move::AskAgain { .. } | Move::Pause => None,
        }
    }

    /// Whether the move includes a crash.
    pub(crate) fn is_fault(&self) -> bool {
        matches!(self, Move::Crash { .. } | Move::Tick { crash: Some(_), .. })
    }
}

impl World {
    /// Whether nothing is in flight, so that timers may fire freely.
    pub fn quiet(&mut self, state: &State) -> bool {
        let slow_clients = self.scope.slow_clients;
        let idle = state.net.iter().all(|f| f.risk || slow_clients && self.is_unreceived(state, *f));
        let settled = |(c, a): (usize, &ClientState)| slow_clients || !a.doubt || self.finished(c, a.op);
        idle && state.clients.iter().enumerate().all(settled)
            && (0..state.locals.len()).all(|n| !self.has_tick_due(state.locals[n]))
    }

    /// Whether `flight` is a request that no node has received yet. Its client could equally have sent it later.
    fn is_unreceived(&self, state: &State, flight: Flight) -> bool {
        let client = (self.messages.get(flight.message).from as usize).checked_sub(self.positions.len());
        client.is_some_and(|client| {
            let number = self.offsets[client] + state.clients[client].op as usize;
            self.history(state.history).0.get(number).is_some_and(|operation| !operation.taken)
        })
    }

    fn finished(&self, client: usize, op: u32) -> bool {
        op as usize >= self.calls[client].len()
    }

    /// Whether a client is still waiting for the clock to advance. Its request may be in flight, but does not count as
    /// sent.
    fn rests(&self, state: &State, client: usize) -> bool {
        self.scope.pause > 0 && state.clients[client].op > state.pauses
    }

    /// Whether `flight` is a request that cannot be delivered yet: its client waits for the clock, or for quiescence.
    fn early(&self, state: &State, flight: Flight) -> bool {
        let message = self.messages.get(flight.message);
        let client = (message.from as usize).checked_sub(self.positions.len());
        client.is_some_and(|client| self.rests(state, client) && message.fact == state.clients[client].fact)
            || self.unsettled(state) && self.is_unreceived(state, flight)
    }

    /// Whether the scope makes clients wait until the nodes are quiescent, and they are not yet.
    fn unsettled(&self, state: &State) -> bool {
        let sure =
            |f: &Flight| !f.risk && (self.messages.get(f.message).from as usize) < self.positions.len();
        self.scope.settled
            && (state.net.iter().any(sure) || state.locals.iter().any(|local| self.has_tick_due(*local)))
    }

    fn may_pause(&self, state: &State) -> bool {
        (0..state.clients.len()).any(|client| self.rests(state, client)) && !self.unsettled(state)
    }

    /// Whether a client may continue without a response: after a crash, or if rules watch for clients that disconnect.
    /// A response counts as soon as it is sent, so a client that disconnects while it is in flight is modelled as doing
    /// so before its request is received.
    fn may_give_up(&self, state: &State, client: usize) -> bool {
        let asking = &state.clients[client];
        let watched = |(request, _)| request == self.facts.get(asking.fact).rel;
        !self.finished(client, asking.op)
            && !self.rests(state, client)
            && (asking.doubt || self.system.protocol.watched().any(watched))
    }

    /// The inputs available to a node: distinct messages, timer rows, and the number of those rows that may fire.
    fn inputs(&self, state: &State, node: usize, quiet: bool) -> (Vec<Flight>, Vec<u32>, u32) {
        let mut flights: Vec<Flight> = Vec::new();
        for flight in &state.net {
            let own = self.messages.get(flight.message).to == node as u32;
            if own && flights.last() != Some(flight) && !self.early(state, *flight) {
                flights.push(*flight);
            }
        }
        let Scope { timers, quiet_timers, .. } = self.scope;
        let left = if quiet && quiet_timers { u32::MAX } else { timers.saturating_sub(state.firings) };
        let may_fire = |row: &u32| left > 0 && self.spend(&mut state.spent.clone(), state.crashes, &[*row]);
        let waiting = self.locals.key(state.locals[node]).waiting.iter().copied().filter(may_fire);
        (flights, waiting.collect(), left)
    }

    /// Whether a node with over [`CROWD`] inputs can receive them in more than `most` combinations. A search with a
    /// budget checks this first, because [`World::moves`] runs and caches a macro-step for each combination, and a
    /// thousand messages form half a million pairs.
    pub(crate) fn is_wider(&mut self, state: &State, most: usize) -> bool {
        let waiting = state.locals.iter().map(|local| self.locals.key(*local).waiting.len());
        if state.net.len() + waiting.max().unwrap_or(0) <= CROWD {
            return false;
        }
        let quiet = self.quiet(state);
        (0..state.locals.len()).any(|node| {
            let (flights, mut waiting, left) = self.inputs(state, node, quiet);
            // Rows that can only fire alone do not multiply the combinations.
            waiting.retain(|row| left > 1 && self.spend(&mut state.spent.clone(), state.crashes, &[*row; 2]));
            let items = flights.len() + waiting.len();
            items > CROWD && count_subsets(items, self.scope.together.max(1)) > most
        })
    }

    /// Lists all enabled moves of a state, in a fixed order.
    pub fn moves(&mut self, state: &State, out: &mut Vec<Move>) {
        self.offer(state, None, out);
    }

    /// Like [`World::moves`], for a random run, which makes only one move. If a node has many inputs, only a sample is
    /// offered. If a node has a mandatory input, the sample includes one.
    pub(crate) fn some_moves(&mut self, state: &State, rng: &mut Rng, out: &mut Vec<Move>) {
        self.offer(state, Some(rng), out);
    }

    fn offer(&mut self, state: &State, mut rng: Option<&mut Rng>, out: &mut Vec<Move>) {
        out.clear();
        let quiet = self.quiet(state);
        let Scope { together, crashes, .. } = self.scope;
        for node in 0..state.locals.len() {
            let local = state.locals[node];
            let (mut flights, mut waiting, left) = self.inputs(state, node, quiet);
            if let Some(rng) = rng.as_deref_mut().filter(|_| flights.len() + waiting.len() > CROWD) {
                let (at_risk, sure) = flights.into_iter().partition(|flight| flight.risk);
                flights = [sample(at_risk, rng), sample(sure, rng)].concat();
                waiting = sample(waiting, rng);
            }
            let choices = self.choices(node);
            if self.has_tick_due(local) {
                self.tick(node, Vec::new(), Vec::new(), choices, state, out);
            }
            if self.starts_alone(node, local) {
                continue;
            }
            let items = flights.len() + waiting.len();
            let mut chosen: Vec<usize> = Vec::new();
            subsets(items, together.max(1), &mut chosen, &mut |chosen| {
                let some: Vec<Flight> =
                    chosen.iter().filter(|i| **i < flights.len()).map(|i| flights[*i]).collect();
                let fired: Vec<u32> = chosen
                    .iter()
                    .filter(|i| **i >= flights.len())
                    .map(|i| waiting[i - flights.len()])
                    .collect();
                if fired.len() as u64 > u64::from(left)
                    || !self.spend(&mut state.spent.clone(), state.crashes, &fired)
                {
                    return;
                }
                // Equal messages that arrive together merge into one. For those at risk, that is the same as losing all
                // but one.
                let equal = |f: &Flight| state.net.iter().filter(|g| *g == f).count();
                if some.iter().any(|f| !f.risk && equal(f) > 1) {
                    let all =
                        some.iter().flat_map(|f| std::iter::repeat_n(*f, if f.risk { 1 } else { equal(f) }));
                    self.tick(node, all.collect(), fired.clone(), choices, state, out);
                }
                self.tick(node, some, fired, choices, state, out);
            });
        }
        if state.crashes < crashes && (quiet || !self.scope.quiescent_crashes) && self.is_crash_allowed(state)
        {
            for node in 0..state.locals.len() {
                if self.fates[node][0] == node && self.crashable[node] {
                    self.lost(state, node, &mut |lost| out.push(Move::Crash { node: node as u32, lost }));
                }
            }
        }
        out.extend(self.may_pause(state).then_some(Move::Pause));
        for (client, asking) in state.clients.iter().enumerate() {
            let most = if quiet { self.scope.repeats } else { self.scope.early_repeats };
            let may_repeat = !asking.doubt && asking.repeats < most;
            // A response counts as soon as it is sent, so a retry while it is in flight is modelled as an earlier
            // retry.
            let early_repeats = may_repeat && asking.repeats < self.scope.early_repeats;
            if self.may_give_up(state, client) {
                out.push(Move::GiveUp { client: client as u32 });
            }
            if (asking.doubt || may_repeat) && !self.finished(client, asking.op) && !self.rests(state, client)
            {
                let client = client as u32;
                let fact = asking.fact;
                let rel = self.facts.get(fact).rel;
                let relation = self.system.protocol.relation(rel);
                if let RelationKind::Request(Request { resend: true, by, .. }) = &relation.kind {
                    let size = relation.role.map_or(0, |r| self.system.layout.roles[r.index()].instances);
                    let row = &self.facts.get(fact).row;
                    // A request `by` a key stays with that key's instance, unless it is redirected.
                    let redirects =
                        |rule: &Rule| matches!(rule.head, Head::Redirect { rel: of, .. } if of == rel);
                    let by = by.filter(|_| !self.system.protocol.rules.iter().any(redirects));
                    let asked = |i: &u32| by.is_none_or(|by| *i == instance_of(row[by].route(), size));
                    let receivers: Vec<u32> =
                        (0..size).filter(asked).flat_map(|i| self.system.receivers(rel, i, row)).collect();
                    for to in receivers {
                        let mine = |f: &Flight| {
                            let m = self.messages.get(f.message);
                            m.to == to && m.fact == fact && !f.risk
                        };
                        let sent = !early_repeats && state.net.iter().any(mine);
                        if (may_repeat || asking.taken >> to & 1 == 0) && !sent {
                            out.push(Move::AskAgain { client, to });
                        }
                    }
                }
            }
        }
    }

    /// Adds the moves for a macro-step: each of its variants, with each crash point between its ticks.
    fn tick(
        &mut self,
        node: usize,
        flights: Vec<Flight>,
        fired: Vec<u32>,
        choices: u32,
        state: &State,
        out: &mut Vec<Move>,
    ) {
        let orders = |world: &mut World, choice: u32| -> Vec<u32> {
            if world.brief {
                let variants = if world.locals.calls(node) { VARIANTS } else { 1 };
                return (0..variants).map(|variant| choice + variant * choices).collect();
            }
            let given = world.given_of(state, node as u32, &flights, &fired, choice);
            let orders = world.step(&given).orders;
            (0..orders).map(move |order| choice + order * choices).collect()
        };
        let all: Vec<u32> = (0..choices).flat_map(|choice| orders(self, choice)).collect();
        for choice in all {
            let whole = Move::Tick {
                node: node as u32,
                flights: flights.clone(),
                fired: fired.clone(),
                choice,
                crash: None,
            };
            let may = self.crashable[node]
                && !self.brief
                && !self.scope.quiescent_crashes
                && self.is_crash_allowed(state);
            if state.crashes < self.scope.crashes && may {
                let given = self.given_of(state, node as u32, &flights, &fired, choice);
                let crashes = self.step(&given).crashed.len() as u32;
                for k in 0..crashes {
                    out.push(Move::Tick {
                        node: node as u32,
                        flights: flights.clone(),
                        fired: fired.clone(),
                        choice,
                        crash: Some(k),
                    });
                }
            }
            out.push(whole);
        }
    }

    /// Whether the timers that cannot fire after a crash have fired. If the crash came first, all clients would wait
    /// for those timers forever, which would mask other bugs.
    fn is_crash_allowed(&self, state: &State) -> bool {
        let over = |name: &String| self.scope.limits_after_crash.get(name) == Some(&0);
        self.scope.limits.iter().zip(&state.spent).all(|((name, most), spent)| spent >= most || !over(name))
    }

    /// Calls `each` with every set of responses that a crash of `node` may lose.
    fn lost(&self, state: &State, node: usize, each: &mut dyn FnMut(u64)) {
        let losable = if self.scope.histories { self.losable(state, node) } else { 0 };
        let mut lost = losable;
        loop {
            each(lost);
            if lost == 0 {
                return;
            }
            lost = (lost - 1) & losable;
        }
    }

    /// The operations whose responses, sent by `node` or by a node that shares its fate, may still be in flight. That
    /// is possible as long as no node has received the client's next request.
    fn losable(&self, state: &State, node: usize) -> u64 {
        let history = self.history(state.history);
        let mut bits = 0;
        for (client, asking) in state.clients.iter().enumerate() {
            let Some(last) = asking.op.checked_sub(1) else { continue };
            let number = self.offsets[client] + last as usize;
            let by = |(_, by): (u32, u32)| self.scope.persistent || self.fates[node].contains(&(by as usize));
            let next = !self.finished(client, asking.op) && history.0[number + 1].taken;
            if history.0[number].response.is_some_and(by) && !next {
                bits |= 1 << number;
            }
        }
        bits
    }

    pub(crate) fn given_of(
        &self,
        state: &State,
        node: u32,
        flights: &[Flight],
        fired: &[u32],
        choice: u32,
    ) -> StepInput {
        let arrived = flights.iter().map(|f| self.messages.get(f.message).fact);
        let mut facts: Vec<u32> = arrived.chain(fired.iter().copied()).collect();
        facts.sort_unstable();
        facts.dedup();
        let now_ms = BEGIN_MS + self.scope.pause * u64::from(state.pauses);
        StepInput { local: state.locals[node as usize], facts, choice, now_ms, salt: 0 }
    }

    /// Whether a tick receives a request, and whether it responds to one.
    pub(crate) fn shows(
        &mut self,
        state: &State,
        node: u32,
        flights: &[Flight],
        choice: u32,
    ) -> (bool, bool) {
        let nodes = self.positions.len() as u32;
        let asks = flights.iter().any(|f| self.messages.get(f.message).from >= nodes);
        let step = self.step(&self.given_of(state, node, flights, &[], choice));
        let responds = step.ticks.iter().any(|t| !t.answered.is_empty() || !t.redirected.is_empty());
        (asks, responds)
    }

    /// Makes a move that [`World::moves`] offered. `None` if it is not possible in this state.
    pub fn make(&mut self, state: &State, chosen: &Move) -> Option<Moved> {
        let moved = self.moved(state, chosen)?;
        if let Err(why) = &moved.state {
            self.system.halt_errors.lock().expect("the lock is not poisoned").insert(why.clone());
        }
        Some(moved)
    }

    fn moved(&mut self, state: &State, chosen: &Move) -> Option<Moved> {
        let mut next = state.clone();
        match chosen {
            Move::Tick { node, flights, fired, choice, crash } => {
                if flights.iter().any(|f| !next.take(*f) || self.early(state, *f)) {
                    return None;
                }
                let local = state.locals[*node as usize];
                if !fired.iter().all(|f| self.locals.key(local).waiting.contains(f)) {
                    return None;
                }
                let empty = flights.is_empty() && fired.is_empty();
                if empty && !self.has_tick_due(local) || !empty && self.starts_alone(*node as usize, local) {
                    return None;
                }
                let mut must = crash.is_none() && flights.iter().all(|f| !f.risk);
                // No property may rely on two inputs arriving in the same tick.
                must &= self.scope.histories || flights.chunk_by(|a, b| a == b).count() + fired.len() <= 1;
                if !self.spend(&mut next.spent, next.crashes, fired) {
                    return None;
                }
                if !fired.is_empty() {
                    let quiet = self.quiet(state) && self.scope.quiet_timers;
                    if !quiet {
                        next.firings += fired.len() as u32;
                        must = false;
                        if next.firings > self.scope.timers {
                            return None;
                        }
                    }
                }
                for flight in flights {
                    self.requested(&mut next, *node, *flight);
                    self.left(&mut next, flight.message);
                }
                let given = self.given_of(state, *node, flights, fired, *choice);
                let step = self.step(&given);
                let counted = next.firings > state.firings && next.spent != state.spent;
                if counted
                    && self.scope.spare_idle
                    && self.is_as_without_timers(&step, state, *node, flights, *choice)
                {
                    next.spent.clone_from(&state.spent);
                }
                let state = self.finish(next, *node, &step, *crash)?;
                Some(Moved { state, must, step: Some(step) })
            }
            Move::Crash { node, lost } => {
                if next.crashes >= self.scope.crashes {
                    return None;
                }
                self.crash(&mut next, *node, None, *lost);
                Some(Moved { state: Ok(next), must: false, step: None })
            }
            Move::GiveUp { client } => {
                let client = *client as usize;
                if !self.may_give_up(state, client) {
                    return None;
                }
                if self.scope.histories {
                    let number = self.offsets[client] + next.clients[client].op as usize;
                    next.history = self.histories.change(next.history, |h| h.0[number].unknown = true);
                }
                self.proceed(&mut next, client);
                Some(Moved { state: Ok(next), must: state.clients[client].doubt, step: None })
            }
            Move::AskAgain { client, to } => {
                let quiet = self.quiet(state);
                let asking = &mut next.clients[*client as usize];
                if self.finished(*client as usize, asking.op) {
                    return None;
                }
                let fact = asking.fact;
                if !asking.doubt {
                    asking.repeats += 1;
                    let most = if quiet { self.scope.repeats } else { self.scope.early_repeats };
                    if asking.repeats > most {
                        return None;
                    }
                }
                self.ask_at(&mut next, *client as usize, *to, fact);
                Some(Moved { state: Ok(next), must: quiet, step: None })
            }
            Move::Pause => {
                next.pauses += 1;
                self.may_pause(state).then_some(Moved { state: Ok(next), must: true, step: None })
            }
        }
    }

    /// Whether a macro-step would have the same result without the timer rows that fire in it.
    fn is_as_without_timers(
        &mut self,
        step: &Step,
        state: &State,
        node: u32,
        flights: &[Flight],
        choice: u32,
    ) -> bool {
        if flights.is_empty() {
            return step.next == Ok(state.locals[node as usize])
                && step.ticks.iter().all(|out| *out == TickOut::default());
        }
        let without = self.step(&self.given_of(state, node, flights, &[], choice));
        step.next == without.next && step.ticks == without.ticks
    }

    /// Whether a client keeps waiting if a crash loses the response to operation `op`.
    fn waits_on(&self, client: usize, op: usize) -> bool {
        self.scope.persistent
            || self.scope.histories && self.scope.crashes > 0 && self.calls[client][op].resend
    }

    /// Advances a client to its next request.
    fn proceed(&mut self, state: &mut State, client: usize) {
        let asking = &mut state.clients[client];
        let waits_on = self.waits_on(client, asking.op as usize);
        asking.op += 1;
        asking.taken = 0;
        asking.doubt = false;
        asking.repeats = 0;
        let op = asking.op as usize;
        let ahead = &self.calls[client][op - usize::from(waits_on)..];
        asking.responses.retain(|(earlier, _)| ahead.iter().any(|a| a.needs(*earlier)));
        self.ask(state, client);
    }

    /// Moves a client back to operation `number`. No node may have received its next request.
    fn wait_again(&mut self, state: &mut State, client: usize, number: usize) {
        state.history = self.histories.change(state.history, |h| h.0[number].unknown = false);
        let asking = &mut state.clients[client];
        if !self.finished(client, asking.op) {
            state.net.retain(|flight| self.messages.get(flight.message).fact != asking.fact);
        }
        asking.op -= 1;
        (asking.doubt, asking.repeats) = (true, 0);
        (_, asking.fact) = self.asked(client, asking).expect("the client has sent this request before");
    }

    /// If `fact` is a row of a limited timer, returns the timer's index in the limits, and how many rows may fire.
    fn limited(&self, fact: u32, crashed: bool) -> Option<(usize, u32)> {
        if self.scope.limits.is_empty() {
            return None;
        }
        let name = &self.system.protocol.relation(self.facts.get(fact).rel).name;
        let mut all = self.scope.limits.iter().enumerate();
        let (place, (_, most)) = all.find(|(_, (limited, _))| *limited == name)?;
        let limits_after_crash = self.scope.limits_after_crash.get(name).filter(|_| crashed);
        Some((place, *limits_after_crash.unwrap_or(most)))
    }

    /// Whether a timer row is pending that the scope's limits prevent from firing.
    pub(crate) fn holds_back(&self, state: &State) -> bool {
        let mut waiting = state.locals.iter().flat_map(|local| &self.locals.key(*local).waiting);
        waiting.any(|row| !self.spend(&mut state.spent.clone(), state.crashes, &[*row]))
    }

    /// Whether a timer row is pending that need not fire, because something is in flight.
    pub(crate) fn starves(&mut self, state: &State) -> bool {
        state.locals.iter().any(|local| !self.locals.key(*local).waiting.is_empty()) && !self.quiet(state)
    }

    /// Counts the firings of limited timers. Returns false if a limit is exceeded.
    fn spend(&self, spent: &mut [u32], crashes: u32, fired: &[u32]) -> bool {
        fired.iter().filter_map(|f| self.limited(*f, crashes > 0)).all(|(place, most)| {
            spent[place] += 1;
            spent[place] <= most
        })
    }

    /// If `message` tells a node that a client has disconnected, lets that client continue without a response.
    fn left(&self, state: &mut State, message: u32) {
        let gone = self.facts.get(self.messages.get(message).fact);
        if self.system.protocol.relation(gone.rel).call != Some(Call::Gone) {
            return;
        }
        for (client, asking) in state.clients.iter_mut().enumerate() {
            asking.doubt |= !self.finished(client, asking.op) && self.facts.get(asking.fact).row == gone.row;
        }
    }

    /// Records that a node receives a request, if the message is one.
    fn requested(&mut self, state: &mut State, node: u32, Flight { message, risk, .. }: Flight) {
        let from = self.messages.get(message).from as usize;
        let Some(client) = from.checked_sub(self.positions.len()) else { return };
        let fact = self.messages.get(message).fact;
        let Some(Value::Req(req)) = self.facts.get(fact).row.first() else { return };
        let op = self.op_of(req.number as u32 - 1) as usize;
        if state.clients[client].op as usize == op {
            state.clients[client].taken |= 1 << node;
        }
        if self.scope.histories {
            let number = self.offsets[client] + op;
            let history = self.histories.get(state.history);
            let is_first = !history.0[number].taken;
            // The request survived a crash in flight, or was sent or retried after it. A client in doubt would have
            // timed out before this move.
            if state.clients[client].op as usize == op && (is_first || !risk && self.calls[client][op].resend)
            {
                state.clients[client].doubt = false;
            }
            if is_first {
                let ended = history.ended();
                state.history = self.histories.change(state.history, |h| {
                    h.0[number].taken = true;
                    h.0[number].after = ended;
                });
            }
        }
    }

    /// The state after a macro-step, or after a crash between two of its ticks.
    fn finish(
        &mut self,
        mut next: State,
        node: u32,
        step: &Step,
        crash: Option<u32>,
    ) -> Option<Result<State, String>> {
        let ticks = crash.map_or(step.ticks.len(), |k| k as usize + 1);
        for tick in step.ticks.get(..ticks)? {
            tick.sent.iter().for_each(|flight| next.send(*flight));
            for &(client, attempt, answer) in &tick.answered {
                if !self.is_superseded(&next.clients[client as usize], attempt) {
                    self.answered(&mut next, node, client as usize, self.op_of(attempt), answer);
                }
            }
            for &(client, attempt, to) in &tick.redirected {
                if !self.is_superseded(&next.clients[client as usize], attempt) {
                    self.redirected(&mut next, client as usize, attempt, to);
                }
            }
        }
        Some(match (crash, &step.next) {
            (Some(k), _) => {
                let fallen = *step.crashed.get(k as usize)?;
                self.crash(&mut next, node, Some(fallen), 0);
                Ok(next)
            }
            (None, Err(broken)) => Err(broken.clone()),
            (None, Ok(local)) => {
                next.locals[node as usize] = *local;
                Ok(next)
            }
        })
    }

    /// Whether the client has made a later attempt at the same operation.
    fn is_superseded(&self, asking: &ClientState, attempt: u32) -> bool {
        let Some(Value::Req(req)) = self.facts.get(asking.fact).row.first() else { return false };
        let last = req.number as u32 - 1;
        attempt < last && self.op_of(attempt) == self.op_of(last)
    }

    fn redirected(&mut self, state: &mut State, client: usize, attempt: u32, to: u32) {
        let (op, asking) = (self.op_of(attempt), &mut state.clients[client]);
        if asking.op != op {
            // The redirect may overtake the response. A client without `resend` would then have its request executed
            // again.
            let number = self.offsets[client] + op as usize;
            let is_answered =
                self.scope.histories && self.histories.get(state.history).0[number].response.is_some();
            let request = &self.scope.clients[client][op as usize].request;
            let once =
                |r: &Relation| r.name == *request && matches!(&r.kind, RelationKind::Request(r) if !r.resend);
            if is_answered && self.system.protocol.relations.iter().any(once) {
                self.ambiguous_request.get_or_insert_with(|| request.clone());
            }
            return;
        }
        asking.repeats = asking.repeats.saturating_sub(1);
        let fact = self.facts.get(asking.fact);
        let (rel, mut row) = (fact.rel, fact.row.clone());
        if self.system.is_asked_once(rel) {
            if self.op_of(attempt + 1) != op {
                return;
            }
            row[0] = Value::Req(self.system.req(client, attempt + 1));
            (asking.fact, asking.taken) = (self.facts.number(rel, &row), 0);
        }
        // With an unchanged `Req`, the request goes only to nodes that have not received it. Otherwise the client waits
        // and retries.
        let (taken, fact) = (asking.taken, asking.fact);
        for to in self.system.receivers(rel, to, &row).into_iter().filter(|to| taken >> to & 1 == 0) {
            self.ask_at(state, client, to, fact);
        }
    }

    fn answered(&mut self, state: &mut State, node: u32, client: usize, op: u32, answer: u32) {
        if state.clients[client].op != op {
            let number = self.offsets[client] + op as usize;
            let response = self.histories.get(state.history).0[number].response;
            if response.is_some_and(|(first, _)| first != answer) {
                self.ambiguous_request
                    .get_or_insert_with(|| self.scope.clients[client][op as usize].request.clone());
            }
            return;
        }
        if self.scope.histories {
            let number = self.offsets[client] + op as usize;
            state.history =
                self.histories.change(state.history, |h| h.0[number].response = Some((answer, node)));
        }
        if self.calls[client][op as usize + 1..].iter().any(|later| later.needs(op)) {
            state.clients[client].responses.push((op, answer));
        }
        self.proceed(state, client);
    }

    /// Whether role `whole`, or a part of it, responds to a request without `resend` that another role receives.
    fn answers_once(&self, whole: RoleId, fact: u32) -> bool {
        let (p, asked) = (&self.system.protocol, self.facts.get(fact).rel);
        let request = p.relation(asked);
        let answers = |rule: &Rule| {
            p.family(rule.role) == whole
                && matches!(rule.head, Head::Reply { rel, .. } | Head::Refuse { rel, .. } if rel == asked)
        };
        self.system.is_asked_once(asked)
            && request.role.is_some_and(|role| p.family(role) != whole)
            && p.rules.iter().any(answers)
    }

    /// Crashes `node` and all nodes that share its fate. If `node` crashed within a macro-step, `fallen` is its state
    /// after the restart.
    pub(crate) fn crash(&mut self, state: &mut State, node: u32, fallen: Option<u32>, lost: u64) {
        state.crashes += 1;
        for (place, name) in self.scope.limits.keys().enumerate() {
            if self.scope.limits_after_crash.contains_key(name) {
                state.spent[place] = 0;
            }
        }
        if !self.scope.limits_after_crash.is_empty() {
            state.clients.iter_mut().for_each(|asking| asking.repeats = 0);
        }
        let group = self.fates[node as usize].clone();
        for member in &group {
            state.locals[*member] = match fallen {
                Some(fallen) if *member == node as usize => fallen,
                _ => self.crashed(state.locals[*member]),
            };
        }
        // A client sees an instance as one node: any part that received its request may have needed the part that
        // crashed.
        let position = |n: usize| {
            let position = self.positions[n];
            (self.system.protocol.family(RoleId(u32::from(position.role))), position.instance)
        };
        let whole: Vec<usize> =
            (0..self.positions.len()).filter(|n| position(*n) == position(node as usize)).collect();
        let hit = |n: u32| group.contains(&(n as usize));
        let logged =
            |m: &super::Message| self.system.protocol.relation(self.facts.get(m.fact).rel).delivery.logged;
        // Parts restart behind a barrier, so earlier messages from a part to another or to itself are lost. So are the
        // results of external calls.
        let barrier =
            self.system.protocol.role(RoleId(u32::from(self.positions[node as usize].role))).shares_fate;
        let is_received =
            |m: &super::Message| self.system.protocol.relation(self.facts.get(m.fact).rel).call.is_some();
        state.net.retain(|flight| {
            let m = self.messages.get(flight.message);
            !(hit(m.from) && hit(m.to) && (m.from != m.to || barrier || is_received(m))) || logged(m)
        });
        for flight in &mut state.net {
            let message = *self.messages.get(flight.message);
            if (hit(message.from) || hit(message.to)) && !logged(&message) {
                flight.risk = true;
            }
        }
        state.net.sort_unstable();
        for client in 0..state.clients.len() {
            let me = self.client(client);
            let waits = !self.finished(client, state.clients[client].op);
            let fact = waits.then_some(state.clients[client].fact);
            let sent = state.net.iter().any(|f| {
                let m = self.messages.get(f.message);
                f.risk && m.from == me && Some(m.fact) == fact
            });
            let asking = &mut state.clients[client];
            let held = whole.iter().any(|n| asking.taken >> n & 1 == 1);
            // A client without `resend` also does not wait forever for a response that the crashed role would send.
            let owed = asking.taken != 0
                && fact.is_some_and(|fact| self.answers_once(position(node as usize).0, fact));
            asking.doubt |= sent || held || owed;
            for n in &whole {
                asking.taken &= !(1 << n);
            }
        }
        for number in 0..64 {
            if lost >> number & 1 == 1 {
                state.history = self.histories.change(state.history, |h| h.lose(number));
                // The client sent its next request only after the crash, so that request is not at risk. Requests on
                // which it timed out earlier still are.
                let client = self.offsets.partition_point(|first| *first <= number) - 1;
                let (me, lost) = (self.client(client), (number - self.offsets[client]) as u32);
                for flight in &mut state.net {
                    let message = self.messages.get(flight.message);
                    let before = matches!(self.facts.get(message.fact).row.first(),
                        Some(Value::Req(req)) if self.op_of((req.number as u32).saturating_sub(1)) < lost);
                    flight.risk &= message.from != me || before;
                }
                state.net.sort_unstable();
                state.clients[client].doubt = false;
                state.clients[client].responses.retain(|(operation, _)| *operation != lost);
                if self.waits_on(client, lost as usize) {
                    self.wait_again(state, client, number);
                    continue;
                }
                // Rebuild the current request without the lost response.
                let asks = self.calls[client].get(state.clients[client].op as usize);
                if asks.is_some_and(|ask| ask.needs(lost)) {
                    state.net.retain(|flight| self.messages.get(flight.message).from != me);
                    self.ask(state, client);
                }
            }
        }
    }
}

/// Calls `each` with every subset of `0..n` that has 1 to `most` elements.
fn subsets(n: usize, most: usize, chosen: &mut Vec<usize>, each: &mut dyn FnMut(&[usize])) {
    fn go(from: usize, n: usize, most: usize, chosen: &mut Vec<usize>, each: &mut dyn FnMut(&[usize])) {
        for i in from..n {
            chosen.push(i);
            each(chosen);
            if chosen.len() < most {
                go(i + 1, n, most, chosen, each);
            }
            chosen.pop();
        }
    }
    go(0, n, most, chosen, each);
}

/// The number of sets that [`subsets`] enumerates, or a very large number on overflow.
fn count_subsets(n: usize, most: usize) -> usize {
    let sizes = (0..most.min(n)).scan(1usize, |sets, k| {
        *sets = sets.saturating_mul(n - k) / (k + 1);
        Some(*sets)
    });
    sizes.fold(0, usize::saturating_add)
}

fn sample<T>(mut all: Vec<T>, rng: &mut Rng) -> Vec<T> {
    (0..all.len().min(SAMPLE)).map(|_| all.swap_remove(rng.below(all.len()))).collect()
}
