//! The main loop of the model checker: visits states, checks properties and reconstructs counterexamples.

use super::canon::{Canon, plain};
use super::{Bound, Found, Options, Order, Report, ends, keys, sleep};
use crate::model::intern::mix;
use crate::model::{History, Move, Moved, STEP, State, World};
use crate::property::Properties;
use anabranch_lang::ir::PropertyKind;
use rustc_hash::FxHashMap;
use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

/// The visited states, with their numbers.
pub(super) enum Seen {
    Hashes(FxHashMap<u128, u32>),
    Whole(FxHashMap<Vec<u32>, u32>),
}

/// What a [`Guide`] decides about a move.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    Follow,
    Skip,
    /// End the search or the walk.
    Stop,
}

/// Sees each move with its source and its result, and may set the result's [`State::effects`].
pub(crate) type Guide<'g> = dyn FnMut(&mut World, &State, &Move, &mut Moved) -> Decision + 'g;

/// A search in progress.
pub(super) struct Search<'w> {
    pub world: &'w mut World,
    pub options: Options,
    pub properties: Properties,
    seen: Seen,
    canon: Canon,
    words: Vec<u32>,
    /// For each state: its parent state, and the index of the parent's move that led to it.
    pub(crate) parents: Vec<(u32, u32)>,
    pub report: Report,
    /// The `sometimes` properties that have not held yet.
    waiting: BTreeSet<usize>,
    /// The `eventually` properties.
    pub(crate) liveness: Vec<usize>,
    /// For each state: a bit for each property in `liveness`, set if it holds there.
    pub live: Vec<u64>,
    /// For each state: its successors by mandatory moves, which a complete run must eventually make.
    pub edges: Vec<Vec<u32>>,
    /// The states in which a mandatory move makes a rule fail.
    pub breaks: BTreeSet<u32>,
    /// The states with a pending timer that has used up its firings.
    pub spent: BTreeSet<u32>,
    /// For each state: whether a timer is pending but need not fire, because messages are in flight. Computed only if
    /// there is an `eventually`.
    pub(crate) starved: Vec<bool>,
    /// For each state: its history and its effects.
    pub histories: Vec<(u32, u32)>,
    /// The histories and effects of the states in which complete runs end.
    pub ends: BTreeSet<(u32, u32)>,
    began: Instant,
    /// The number of macro-steps that the world had executed before this search.
    steps: usize,
}

/// Explores `world` from its initial state.
pub fn search(world: &mut World, options: &Options) -> Report {
    // An instance cannot be renamed once a response has revealed it. States that were merged before then may lead to
    // different responses, so repeat the search until no further instance is pinned.
    loop {
        let pinned = world.facts.pinned_instances();
        let first = world.first();
        let (report, _) = search_once(world, options, first, &mut |_, _, _, _| Decision::Follow);
        if !world.scope.histories || !options.symmetry || world.facts.pinned_instances() == pinned {
            return report;
        }
    }
}

/// Searches from the state `from`, without symmetry or properties, for at most `cost` [moves](World::patience). The
/// guide must not follow a move in which a rule fails. Also returns the history and the effects at each end of a
/// complete run.
pub(crate) fn guided(
    world: &mut World,
    options: Options,
    from: State,
    cost: usize,
    guide: &mut Guide<'_>,
) -> (Report, BTreeSet<(u32, u32)>) {
    let options = Options { symmetry: false, sleep: false, without_properties: true, ..options };
    let usual = std::mem::replace(&mut world.cost_limit, cost);
    let found = search_once(world, &options, from, guide);
    world.cost_limit = usual;
    found
}

fn search_once(
    world: &mut World,
    options: &Options,
    from: State,
    guide: &mut Guide<'_>,
) -> (Report, BTreeSet<(u32, u32)>) {
    let properties =
        if options.without_properties { world.system.no_properties() } else { world.system.properties() };
    let of = |is_match: fn(PropertyKind) -> bool| {
        (0..properties.len()).filter(|i| is_match(properties.of(*i).1)).collect::<Vec<_>>()
    };
    let waiting = of(|k| k == PropertyKind::Sometimes).into_iter().collect();
    let liveness = of(|k| matches!(k, PropertyKind::Eventually { .. }));
    let mut options = options.clone();
    options.ends |= !liveness.is_empty();
    // Finding where runs end needs all transitions.
    options.sleep &= !options.ends;
    if options.sleep {
        options.symmetry = false;
    }
    if options.ends {
        options.keys.clear();
    }
    let seen = if options.exact && !options.symmetry {
        Seen::Whole(FxHashMap::default())
    } else {
        Seen::Hashes(FxHashMap::default())
    };
    let steps = world.effort().0;
    let mut search = Search {
        world,
        options,
        properties,
        seen,
        canon: Canon::default(),
        words: Vec::new(),
        parents: Vec::new(),
        report: Report::default(),
        waiting,
        liveness,
        live: Vec::new(),
        edges: Vec::new(),
        breaks: BTreeSet::new(),
        spent: BTreeSet::new(),
        starved: Vec::new(),
        histories: Vec::new(),
        ends: BTreeSet::new(),
        began: Instant::now(),
        steps,
    };
    if search.options.sleep {
        sleep::run(&mut search);
    } else {
        search.run(from, guide);
    }
    search.conclude()
}

impl Search<'_> {
    /// Looks up or assigns the number of a state. Also returns whether the state is new.
    pub fn note(&mut self, state: &State) -> (u32, bool) {
        let next = self.parents.len() as u32;
        let number = match &mut self.seen {
            Seen::Whole(seen) => {
                state.words(&mut self.words);
                match seen.get(&self.words) {
                    Some(number) => *number,
                    None => {
                        seen.insert(self.words.clone(), next);
                        next
                    }
                }
            }
            Seen::Hashes(seen) => {
                let hash = if self.options.symmetry {
                    self.canon.hash(self.world, state)
                } else {
                    plain(state, &mut self.words)
                };
                *seen.entry(hash).or_insert(next)
            }
        };
        (number, number == next)
    }

    /// A hash of a state's contents that is the same in every search.
    fn content(&self, state: &State) -> u128 {
        let world = &*self.world;
        let fact = |f: u32, tag: u64| {
            let fact = world.facts.get(f);
            mix(crate::tick_values::hash(&fact.row, u64::from(fact.rel.0)), tag)
        };
        let mut sum: (u64, u64) = (0, 0);
        let mut feed = |word: u64| sum = (mix(sum.0, word), mix(sum.1, !word));
        for local in &state.locals {
            let key = world.locals.key(*local);
            feed(key.rest());
            feed(key.rows.iter().fold(0, |all, row| all.wrapping_add(fact(*row, 1))));
            feed(key.waiting.iter().fold(0, |all, row| all.wrapping_add(fact(*row, 2))));
        }
        feed(state.net.iter().fold(0, |all, flight| {
            let m = world.messages.get(flight.message);
            let ends = u64::from(m.from) << 33 | u64::from(m.to) << 1 | u64::from(flight.risk);
            all.wrapping_add(fact(m.fact, ends))
        }));
        for client in &state.clients {
            feed(u64::from(client.op) << 1 | u64::from(client.doubt));
            feed(u64::from(client.repeats));
            client.responses.iter().for_each(|(op, answer)| {
                feed(crate::tick_values::hash(&world.answers.get(*answer).values, u64::from(*op)));
            });
        }
        state.spent.iter().for_each(|n| feed(u64::from(*n)));
        feed(u64::from(state.pauses) << 48 | u64::from(state.crashes) << 32 | u64::from(state.firings));
        u128::from(sum.0) << 64 | u128::from(sum.1)
    }

    /// Records a new state, and checks the properties and bounds. Returns false if the search must stop.
    pub fn enter(&mut self, state: &State, parent: (u32, u32), depth: usize) -> bool {
        self.parents.push(parent);
        self.report.states += 1;
        self.options.seen.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        self.report.depth = self.report.depth.max(depth);
        let number = self.parents.len() as u32 - 1;
        if self.world.scope.histories {
            self.histories.push((state.history, state.effects));
        }
        if self.options.ends {
            self.edges.push(Vec::new());
            let holds = |i: &usize| self.world.holds(state, &self.properties, self.liveness[*i]);
            let bits = (0..self.liveness.len()).filter(holds).fold(0, |bits, i| bits | 1 << i);
            self.live.push(bits);
            self.starved.push(!self.liveness.is_empty() && self.world.starves(state));
            if !self.liveness.is_empty() && self.world.holds_back(state) {
                self.spent.insert(number);
            }
        }
        let held: Vec<usize> =
            self.waiting.iter().copied().filter(|i| self.world.holds(state, &self.properties, *i)).collect();
        self.waiting.retain(|i| !held.contains(i));
        if let Some(violation) = self.world.violation(state, &self.properties) {
            let moves = self.path(number);
            self.report.violations.push(Found { name: violation.name, message: violation.message, moves });
            if !self.options.all {
                self.report.stopped = Some(Bound::Found);
                return false;
            }
        }
        let is_match = |goal: &History| !self.options.ends && self.world.history(state.history) == goal;
        if self.options.goal.as_ref().is_some_and(is_match) {
            self.report.path = Some(self.path(number));
            self.report.stopped = Some(Bound::Found);
            return false;
        }
        let cost = self.report.transitions + STEP * (self.world.effort().0 - self.steps);
        if self.report.states >= self.options.max_states || cost > self.world.cost_limit {
            self.report.stopped = Some(Bound::States);
            return false;
        }
        if self.report.states.is_multiple_of(4096)
            && self.options.max_seconds.is_some_and(|s| self.began.elapsed().as_secs_f64() > s)
        {
            self.report.stopped = Some(Bound::Time);
            return false;
        }
        true
    }

    /// Records that a rule failed. Returns false if the search must stop.
    pub fn broken(&mut self, from: u32, chosen: &Move, message: String) -> bool {
        let known = self.report.violations.iter().any(|f| f.message == message);
        if !known {
            let mut moves = self.path(from);
            moves.push(chosen.clone());
            self.report.violations.push(Found { name: "broken".into(), message, moves });
        }
        if !self.options.all {
            self.report.stopped = Some(Bound::Found);
        }
        self.options.all
    }

    /// Counts a move.
    pub fn count(&mut self, chosen: &Move) {
        self.report.transitions += 1;
        let [ticks, timers, crashes, clients] = &mut self.report.kinds;
        match chosen {
            Move::Tick { fired, crash, .. } => {
                *ticks += 1;
                *timers += usize::from(!fired.is_empty());
                *crashes += usize::from(crash.is_some());
            }
            Move::Crash { .. } => *crashes += 1,
            Move::GiveUp { .. } | Move::AskAgain { .. } | Move::Pause => *clients += 1,
        }
    }

    fn run(&mut self, first: State, guide: &mut Guide<'_>) {
        self.report.asked = self.world.scope.clients.iter().any(|asks| !asks.is_empty());
        self.note(&first);
        if !self.enter(&first, (0, 0), 0) {
            return;
        }
        let mut work = VecDeque::from([(0u32, first, 0usize)]);
        let mut moves = Vec::new();
        loop {
            let next = match self.options.order {
                Order::Breadth => work.pop_front(),
                Order::Depth => work.pop_back(),
            };
            let Some((number, state, depth)) = next else { return };
            if self.world.is_wider(&state, self.options.max_states.min(self.world.cost_limit / STEP)) {
                self.report.stopped = Some(Bound::States);
                return;
            }
            self.world.moves(&state, &mut moves);
            if depth >= self.options.max_depth {
                if !moves.is_empty() {
                    self.report.stopped = Some(Bound::Depth);
                }
                continue;
            }
            if moves.is_empty() {
                let hash = self.content(&state);
                self.report.last.insert(hash);
                let mut clients = state.clients.iter().zip(&self.world.scope.clients);
                self.report.waits |= clients.any(|(client, asks)| (client.op as usize) < asks.len());
            }
            let chosen = match self.options.keys.is_empty() {
                true => None,
                false => keys::chosen(self.world, &state, &self.options.keys, &moves),
            };
            let mut todo: Vec<usize> = (0..moves.len()).collect();
            if let Some(chosen) = &chosen {
                todo.sort_by_key(|i| !chosen[*i]);
            }
            // Whether an explored move leads to a state that is not yet expanded (the cycle proviso in `keys`).
            let mut onwards = false;
            for i in todo {
                if onwards && chosen.as_ref().is_some_and(|chosen| !chosen[i]) {
                    self.report.divided += 1;
                    break;
                }
                let chosen = &moves[i];
                let mut moved = self.world.make(&state, chosen).expect("a move that was offered");
                self.count(chosen);
                match guide(self.world, &state, chosen, &mut moved) {
                    Decision::Follow => {}
                    Decision::Skip => continue,
                    Decision::Stop => {
                        self.report.stopped = Some(Bound::Found);
                        return;
                    }
                }
                match moved.state {
                    Err(message) => {
                        // The run neither continues nor counts as ending here.
                        if self.options.ends && moved.must {
                            self.breaks.insert(number);
                        }
                        if !self.broken(number, chosen, message) {
                            return;
                        }
                    }
                    Ok(next) => {
                        if let Some(step) = moved.step.filter(|_| next.answers(&state, chosen)) {
                            let all = step.ticks.iter().flat_map(|tick| &tick.answered);
                            let given = all.filter(|(.., answer)| !self.world.answers.get(*answer).refused);
                            self.report.answered.extend(
                                given.map(|(client, attempt, _)| (*client, self.world.op_of(*attempt))),
                            );
                        }
                        let (to, new) = self.note(&next);
                        // A breadth-first search expands states in the order of their numbers.
                        onwards |= new || self.options.order == Order::Breadth && to > number;
                        if new && !self.enter(&next, (number, i as u32), depth + 1) {
                            return;
                        }
                        if self.options.ends && moved.must {
                            self.edges[number as usize].push(to);
                        }
                        if new {
                            work.push_back((to, next, depth + 1));
                        }
                    }
                }
            }
        }
    }

    /// The path from the initial state to the visited state `number`.
    pub fn path(&mut self, number: u32) -> Vec<Move> {
        let mut places = Vec::new();
        let mut at = number;
        while at != 0 {
            let (parent, place) = self.parents[at as usize];
            places.push(place);
            at = parent;
        }
        let mut state = self.world.first();
        let (mut path, mut moves) = (Vec::new(), Vec::new());
        for place in places.iter().rev() {
            self.world.moves(&state, &mut moves);
            let chosen = moves[*place as usize].clone();
            let moved = self.world.make(&state, &chosen).expect("it was made before");
            state = moved.state.expect("it led to a state");
            path.push(chosen);
        }
        path
    }

    fn conclude(mut self) -> (Report, BTreeSet<(u32, u32)>) {
        for found in &mut self.report.violations {
            let fires =
                found.moves.iter().any(|one| matches!(one, Move::Tick { fired, .. } if !fired.is_empty()));
            if fires && ends::depends_on_clock(&self.world.system.protocol, &found.name) {
                found.message += "\n  note: the property depends on `now_ms()`, and in model checking timers fire without time passing; simulation uses real durations";
            }
        }
        if self.report.stopped.is_none() {
            let name = |i: &usize| self.properties.of(*i).0.to_string();
            self.report.never_held = self.waiting.iter().map(name).collect();
            let timed = |name: &&String| ends::depends_on_clock(&self.world.system.protocol, name);
            self.report.timed = self.report.never_held.iter().filter(timed).cloned().collect();
            for (i, matched) in self.world.matched.iter().enumerate().take(self.properties.len()) {
                let Some(name) = self.properties.needs_rows(i) else { continue };
                let atoms = self.properties.unmatched_atoms(i, *matched).into_iter();
                self.report.untested.extend(self.properties.is_untested(i, *matched).then(|| name.clone()));
                self.report.unasked.extend(atoms.map(|atom| format!("`{name}` reads `{atom}`")));
            }
            if self.options.ends {
                ends::conclude(&mut self);
            }
        }
        let histories: BTreeSet<u32> = self.histories.iter().map(|(history, _)| *history).collect();
        self.report.histories = histories.into_iter().map(|h| self.world.history(h).clone()).collect();
        self.report.effort = self.world.effort();
        (self.report, self.ends)
    }
}
