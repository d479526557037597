//! Caches the states of single nodes, and the macro-step that each input causes in each state.
//!
//! Two states of a node are identified if the node will behave the same in both. They have the same stored rows,
//! pending timer rows, state machine contents and incarnation, and will generate the same ids. (At the end of a
//! macro-step nothing is scheduled, so the stored rows are all that is carried over.)

use super::flow::Analyses;
use super::intern::{Facts, Interner, mix};
use super::state::Flight;
use super::{Message, Response, System, World};
use crate::engine::{Answer, Engine, Facts as Rows, Input, Outcome, Row};
use crate::eval::steps;
use crate::property::Properties;
use crate::tick_values::RANDOM_VALUES;
use anabranch_core::node::{NodePosition, TickArgs};
use anabranch_core::value::Value;
use anabranch_lang::ir::*;
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;
use std::rc::Rc;

/// The number of ticks after which a macro-step is considered non-terminating.
pub(crate) const ENDLESS: usize = 200;
/// A macro-step that leaves at most this number of rows counts as one macro-step in budgets.
const FEW_ROWS: usize = 200;
/// The number of additional rows that cost as much as another macro-step.
const ROWS_A_RUN: usize = 10;
/// The number of evaluator steps that cost as much as another macro-step.
const STEPS_A_RUN: u64 = 5000;
/// The memory overhead of a state, measured in rows.
const EMPTY_ROWS: usize = 10;

/// The error message for a non-terminating macro-step.
pub(crate) fn endless() -> String {
    format!("a macro-step did not end within {ENDLESS} ticks")
}

/// When histories are compared, a tick that uses its seed only for choices gets one of this number of seeds, and the
/// original tries them all. Otherwise the original might never make the same choice as the new protocol.
pub(crate) const SEEDS: u32 = 4;

/// The identity of a node state.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Key {
    pub node: u32,
    incarnation: u32,
    /// Whether `start` is still to come.
    starting: bool,
    /// How often the node has generated ids, by a hash of the input.
    minted: Vec<(u64, u32)>,
    /// The rows of state relations, as interned facts.
    pub rows: Vec<u32>,
    /// The pending timer rows.
    pub waiting: Vec<u32>,
    hidden: Vec<Value>,
}

impl Key {
    /// A hash of the fields that contain no atoms.
    pub fn rest(&self) -> u64 {
        use std::hash::{Hash, Hasher};
        let mut hasher = rustc_hash::FxHasher::default();
        (self.incarnation, self.starting, &self.minted, &self.hidden).hash(&mut hasher);
        hasher.finish()
    }
}

struct Local {
    engine: Box<dyn Engine>,
    key: Key,
    /// The state after a crash, computed on demand.
    crashed: Option<u32>,
    /// The interned set of this state's rows that properties read.
    view: Option<u32>,
}

/// A node's state and its input for one macro-step.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct StepInput {
    pub local: u32,
    /// Facts of messages, requests and timer rows, sorted.
    pub facts: Vec<u32>,
    /// Selects the seed, and the order in which a tick's different responses to one request arrive.
    pub choice: u32,
    pub now_ms: u64,
    /// If not 0, changes the seed further, and with it all ids and choices.
    pub salt: u64,
}

/// The result of a macro-step.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    /// The output of each tick.
    pub ticks: Vec<TickOut>,
    /// The resulting state, or the error of the last tick.
    pub next: Result<u32, String>,
    /// For each tick but the last: the state after a crash that follows it.
    pub(crate) crashed: Vec<u32>,
    /// The number of variants, such as which of a tick's responses to one request arrives first.
    pub orders: u32,
}

/// The output of one tick.
#[derive(Clone, Default, PartialEq, Debug)]
pub(crate) struct TickOut {
    /// The messages sent. The first copy of each must arrive; further copies are at risk.
    pub sent: Vec<Flight>,
    /// The responses: client, [attempt](World::op_of), and interned response.
    pub answered: Vec<(u32, u32, u32)>,
    /// The redirects: client, attempt, and target instance.
    pub(crate) redirected: Vec<(u32, u32, u32)>,
    /// Calls and durable events.
    pub(crate) effects: Vec<(RelId, Row)>,
}

/// The cache of all node states seen so far, and of their macro-steps.
pub(crate) struct Locals {
    numbers: FxHashMap<Key, u32>,
    /// The initial state of each node.
    fresh: FxHashMap<usize, u32>,
    all: Vec<Local>,
    steps: FxHashMap<StepInput, Rc<Step>>,
    views: Interner<Vec<u32>>,
    analyses: Rc<Analyses>,
    /// For each node, whether it calls external functions.
    calling: Vec<bool>,
    /// The number of macro-steps that engines ran. One that leaves many rows, or interprets much Rust, counts as
    /// several.
    pub runs: usize,
    /// See [`World::kept`].
    pub kept: usize,
}

impl Locals {
    pub fn new(system: &System, positions: &[NodePosition]) -> Locals {
        Locals {
            numbers: FxHashMap::default(),
            fresh: FxHashMap::default(),
            all: Vec::new(),
            steps: FxHashMap::default(),
            views: Interner::default(),
            analyses: system.analyses().clone(),
            calling: positions.iter().map(|s| system.calls(RoleId(u32::from(s.role)))).collect(),
            runs: 0,
            kept: 0,
        }
    }

    /// Clears the cached macro-steps. They depend on the scope: crashes within a macro-step are recorded only if it
    /// allows crashes, and the meaning of a choice depends on its number of seeds.
    pub fn forget_steps(&mut self) {
        self.steps.clear();
    }

    /// Clears all cached states, which invalidates their numbers.
    pub(crate) fn forget_states(&mut self) {
        self.forget_steps();
        self.numbers.clear();
        self.fresh.clear();
        self.all.clear();
        self.kept = 0;
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether a node calls external functions.
    pub fn calls(&self, node: usize) -> bool {
        self.calling[node]
    }

    pub fn key(&self, local: u32) -> &Key {
        &self.all[local as usize].key
    }

    /// The rows of a state.
    pub fn resting(&self, local: u32, facts: &Facts) -> Rows {
        let mut rows = Rows::new();
        for fact in &self.key(local).rows {
            let fact = facts.get(*fact);
            rows.entry(fact.rel).or_default().insert(fact.row.clone());
        }
        rows
    }

    /// Interns the rows of a state that properties read, and returns their number.
    pub fn view(&mut self, local: u32, facts: &Facts, properties: &Properties) -> u32 {
        let known = &mut self.all[local as usize];
        if let Some(view) = known.view {
            return view;
        }
        let read = |fact: &&u32| properties.reads().contains(&facts.get(**fact).rel);
        let view = self.views.number(known.key.rows.iter().filter(read).copied().collect());
        known.view = Some(view);
        view
    }
}

impl World {
    /// The initial state of a node.
    pub(crate) fn fresh(&mut self, node: usize) -> u32 {
        if let Some(known) = self.locals.fresh.get(&node) {
            return *known;
        }
        let engine = self.system.engine(self.positions[node]);
        let fresh = self.intern_local(node, engine, 1, true, Vec::new(), &BTreeSet::new());
        self.locals.fresh.insert(node, fresh);
        fresh
    }

    /// The state of a node that restarts with these durable rows, if its engine [can](Engine::recover).
    pub(crate) fn recovered(&mut self, node: usize, durable: &Rows) -> Option<u32> {
        let fresh = self.fresh(node);
        let mut engine = self.locals.all[fresh as usize].engine.fork();
        engine
            .recover(durable)
            .then(|| self.intern_local(node, engine, 2, true, Vec::new(), &BTreeSet::new()))
    }

    /// Whether a node fails in a macro-step without inputs.
    pub(crate) fn fails_at_once(&mut self, local: u32) -> bool {
        let input =
            StepInput { local, facts: Vec::new(), choice: 0, now_ms: crate::workload::BEGIN_MS, salt: 0 };
        self.step(&input).next.is_err()
    }

    fn intern_local(
        &mut self,
        node: usize,
        engine: Box<dyn Engine>,
        incarnation: u32,
        starting: bool,
        minted: Vec<(u64, u32)>,
        waiting: &BTreeSet<(RelId, Vec<Value>)>,
    ) -> u32 {
        let role = usize::from(self.positions[node].role);
        let mut rows = Vec::new();
        let resting = engine.resting();
        for (rel, all) in &resting {
            rows.extend(all.iter().map(|row| self.facts.number(*rel, row)));
        }
        rows.sort_unstable();
        self.locals.runs += rows.len().saturating_sub(FEW_ROWS) / ROWS_A_RUN;
        let mut waits: Vec<u32> = waiting.iter().map(|(rel, row)| self.facts.number(*rel, row)).collect();
        waits.sort_unstable();
        let unique = self.locals.all.len() as i128;
        let hidden = engine.hidden().unwrap_or_else(|| vec![Value::Int(unique)]);
        let held = |rel: &RelId| resting.get(rel).is_some_and(|rows| !rows.is_empty());
        let due = || self.locals.analyses.timers[role].iter().any(|needs| needs.iter().all(held));
        let starting = starting && (self.locals.analyses.starting[role] || due());
        let key = Key { node: node as u32, incarnation, starting, minted, rows, waiting: waits, hidden };
        if let Some(number) = self.locals.numbers.get(&key) {
            return *number;
        }
        let number = self.locals.all.len() as u32;
        self.locals.kept += EMPTY_ROWS + key.rows.len();
        self.locals.numbers.insert(key.clone(), number);
        self.locals.all.push(Local { engine, key, crashed: None, view: None });
        number
    }

    /// The state after a crash between two macro-steps.
    pub(crate) fn crashed(&mut self, local: u32) -> u32 {
        if let Some(crashed) = self.locals.all[local as usize].crashed {
            return crashed;
        }
        let mut engine = self.locals.all[local as usize].engine.fork();
        engine.crash();
        let key = &self.locals.all[local as usize].key;
        let (node, incarnation, minted) = (key.node as usize, key.incarnation + 1, key.minted.clone());
        let crashed = self.intern_local(node, engine, incarnation, true, minted, &BTreeSet::new());
        self.locals.all[local as usize].crashed = Some(crashed);
        crashed
    }

    /// Whether the node must still run its first tick, even without input.
    pub(crate) fn has_tick_due(&self, local: u32) -> bool {
        self.locals.all[local as usize].key.starting
    }

    /// Whether the node's first tick is pending and takes no other input, as in a role that reads `start`.
    pub(crate) fn starts_alone(&self, node: usize, local: u32) -> bool {
        self.has_tick_due(local) && self.locals.analyses.alone[usize::from(self.positions[node].role)]
    }

    /// Whether some node's ticks depend on their seeds.
    pub(crate) fn seeded(&self) -> bool {
        self.locals.analyses.seeded.contains(&true)
    }

    /// Whether some node generates ids.
    pub(crate) fn generates_ids(&self) -> bool {
        self.locals.analyses.minting.iter().any(|inputs| !inputs.is_empty())
    }

    /// How many choices there are for the seed of a node's tick.
    pub(crate) fn choices(&self, node: usize) -> u32 {
        let role = usize::from(self.positions[node].role);
        let seeds = if self.locals.analyses.seeded[role] { self.scope.seeds.max(1) } else { 1 };
        seeds * self.random_values(role)
    }

    /// The number of values to try for a role's `random()`.
    fn random_values(&self, role: usize) -> u32 {
        if self.locals.analyses.calls_random[role] {
            self.scope.random_values.clamp(1, RANDOM_VALUES)
        } else {
            1
        }
    }

    /// The result of a macro-step, cached after the first call.
    pub(crate) fn step(&mut self, given: &StepInput) -> Rc<Step> {
        if let Some(step) = self.locals.steps.get(given) {
            return step.clone();
        }
        let before = steps::taken();
        let step = Rc::new(self.run(given, &mut |_, _| {}));
        self.locals.runs += ((steps::taken() - before) / STEPS_A_RUN) as usize;
        self.locals.steps.insert(given.clone(), step.clone());
        step
    }

    /// Runs a macro-step, and calls `watch` with each tick's input and outcome.
    pub(crate) fn run(&mut self, given: &StepInput, watch: &mut dyn FnMut(&Input, &Outcome)) -> Step {
        self.locals.runs += 1;
        let local = &self.locals.all[given.local as usize];
        let mut engine = local.engine.fork();
        let (node, incarnation) = (local.key.node as usize, local.key.incarnation);
        let mut minted = local.key.minted.clone();
        let role = RoleId(u32::from(self.positions[node].role));

        let (choice, mut order) = (given.choice % self.choices(node), given.choice / self.choices(node));
        // The seed depends on the inputs, and on how often the same inputs have generated ids before.
        let minting = &self.locals.analyses.minting[role.index()];
        let hash = |is_minting: bool| {
            let mut all: Vec<u64> = Vec::new();
            for fact in given.facts.iter().map(|f| self.facts.get(*f)) {
                if !is_minting || minting.contains(&fact.rel) {
                    all.push(crate::tick_values::hash(&fact.row, u64::from(fact.rel.0)));
                }
            }
            all.sort_unstable();
            all.iter().fold(u64::from(local.key.node), |h, w| mix(h, *w))
        };
        let is_minting = given.facts.iter().any(|f| minting.contains(&self.facts.get(*f).rel))
            || local.key.starting && minting.contains(&self.system.protocol.role(role).start);
        let mut seed = hash(is_minting);
        if is_minting {
            let place = match minted.binary_search_by_key(&seed, |m| m.0) {
                Ok(place) => place,
                Err(place) => {
                    minted.insert(place, (seed, 0));
                    place
                }
            };
            seed = mix(seed, u64::from(minted[place].1));
            minted[place].1 += 1;
        }
        // In a search from source, the seed modulo `RANDOM_VALUES` determines `random()` (see `tick_values::small_random`).
        let (random, random_values) =
            (self.locals.analyses.calls_random[role.index()], self.random_values(role.index()));
        let only_chooses = self.scope.histories && !is_minting && !random;
        let args = |tick: usize| {
            let seed = match only_chooses {
                // A rewrite may rename the candidates of a choice, and then the few seeds may all give the original the
                // same order.
                true if choice >= SEEDS * SEEDS => mix(tick as u64, u64::from(choice)),
                // Further choices vary one tick against the others.
                true => {
                    let turn = u64::from(choice) + tick as u64 * u64::from(1 + choice / SEEDS);
                    mix(0, seed.wrapping_add(turn) % u64::from(SEEDS))
                }
                false => mix(mix(seed, u64::from(choice)), tick as u64),
            };
            let seed = if given.salt == 0 { seed } else { mix(seed, given.salt) };
            let end = u64::from(choice % random_values);
            TickArgs {
                now_ms: given.now_ms,
                seed: if random { seed - seed % u64::from(RANDOM_VALUES) + end } else { seed },
            }
        };

        let mut input = Input::empty(args(0));
        for fact in given.facts.iter().map(|f| self.facts.get(*f)) {
            let timer = matches!(self.system.protocol.relation(fact.rel).kind, RelationKind::Timer(_));
            let into = if timer { &mut input.fired } else { &mut input.arrived };
            into.entry(fact.rel).or_default().insert(fact.row.clone());
        }
        // Count a macro-step only if it really generates an id. Otherwise ignored retries would create infinitely many
        // states.
        let before = is_minting.then(|| self.locals.resting(given.local, &self.facts));
        let mut has_minted = false;
        let mut step = Step { ticks: Vec::new(), next: Ok(0), crashed: Vec::new(), orders: 1 };
        loop {
            let outcome = match engine.tick(&input) {
                Ok(outcome) => outcome,
                Err(broken) => {
                    step.next = Err(broken.message);
                    return step;
                }
            };
            watch(&input, &outcome);
            if let Some(before) = before.as_ref().filter(|_| !has_minted) {
                let after = engine.resting();
                has_minted = self.locals.analyses.generated_into[role.index()].iter().any(|rel| {
                    let rows = [&outcome.facts, &after].into_iter().flat_map(|facts| facts.get(rel));
                    rows.flatten().any(|row| before.get(rel).is_none_or(|rows| !rows.contains(row)))
                        || outcome.sent.keys().any(|sent| sent.rel == *rel)
                        || outcome.answered.iter().any(|answered| answered.rel == *rel)
                });
            }
            let mut out = self.out(node, &outcome);
            step.orders *= turn(&mut out.answered, &mut order) * self.send_away(&mut out, &mut order);
            if self.locals.calls(node) {
                let (results, variants) = self.system.call_results(&outcome.facts, &mut order);
                step.orders = step.orders.saturating_mul(variants);
                for (rel, row) in results {
                    let (from, fact) = (node as u32, self.facts.number(rel, &row));
                    let message = self.messages.number(Message { from, to: from, fact });
                    out.sent.push(Flight { message, risk: false });
                }
            }
            // The client of a watched request may disconnect at any later time, or never.
            for (request, gone) in self.system.protocol.watched() {
                for row in input.arrived.get(&request).into_iter().flatten() {
                    let (from, fact) = (node as u32, self.facts.number(gone, row));
                    let message = self.messages.number(Message { from, to: from, fact });
                    out.sent.push(Flight { message, risk: true });
                }
            }
            step.ticks.push(out);
            if !outcome.deferred {
                let waiting = outcome.waiting.into_iter().map(|w| (w.timer, w.row)).collect();
                let minted = if has_minted { minted } else { self.locals.key(given.local).minted.clone() };
                step.next = Ok(self.intern_local(node, engine, incarnation, false, minted, &waiting));
                return step;
            }
            if step.ticks.len() >= ENDLESS {
                step.next = Err(endless());
                return step;
            }
            if self.scope.crashes > 0 {
                let mut fallen = engine.fork();
                fallen.crash();
                let none = BTreeSet::new();
                let fallen = self.intern_local(node, fallen, incarnation + 1, true, minted.clone(), &none);
                step.crashed.push(fallen);
            }
            input = Input::empty(args(step.ticks.len()));
        }
    }

    /// Lets `order` decide whether a redirect arrives before the responses of the same tick. A client without `resend`
    /// then receives none of those responses. Returns the number of variants.
    fn send_away(&self, out: &mut TickOut, order: &mut u32) -> u32 {
        let mut variants = 1;
        for &(client, attempt, _) in &out.redirected {
            let name = &self.scope.clients[client as usize][self.op_of(attempt) as usize].request;
            let once =
                |r: &Relation| r.name == *name && matches!(&r.kind, RelationKind::Request(r) if !r.resend);
            let rival = |answer: &(u32, u32, u32)| (answer.0, answer.1) == (client, attempt);
            if out.answered.iter().any(rival) && self.system.protocol.relations.iter().any(once) {
                variants *= 2;
                if turned(order, 2) == 1 {
                    out.answered.retain(|answer| !rival(answer));
                }
            }
        }
        variants
    }

    fn out(&mut self, node: usize, outcome: &Outcome) -> TickOut {
        let mut out = TickOut { effects: self.system.effects(&outcome.facts), ..TickOut::default() };
        // A message of a sharded protocol has no routing, and stays in its sender's shard.
        let position = self.system.layout.position(anabranch_core::node::NodeIndex(node as u32));
        let shard =
            position.filter(|_| self.system.protocol.is_sharded()).map_or(0, |position| position.partition);
        for (sent, variants) in &outcome.sent {
            let fact = self.facts.number(sent.rel, &sent.row);
            let copies = (*variants).min(self.scope.copies.max(1));
            for to in
                self.system.receivers(sent.rel, sent.to, &sent.row).into_iter().map(|first| first + shard)
            {
                let message = self.messages.number(Message { from: node as u32, to, fact });
                out.sent.extend((0..copies).map(|copy| Flight { message, risk: copy > 0 }));
            }
        }
        for answered in &outcome.answered {
            let (client, attempt) =
                (super::system::client_of(answered.req), answered.req.number.wrapping_sub(1));
            let script = self.calls.get(client).map_or(0, Vec::len) as u64;
            if attempt >= script * u64::from(self.attempts) {
                continue;
            }
            let (client, attempt) = (client as u32, attempt as u32);
            let given = match &answered.answer {
                Answer::Reply(row) => Response { refused: false, values: row.clone() },
                Answer::Refuse(error) => Response { refused: true, values: vec![error.clone()] },
                Answer::Redirect(to) => {
                    out.redirected.push((client, attempt, *to));
                    continue;
                }
            };
            self.facts.pin(&given.values);
            out.answered.push((client, attempt, self.answers.number(given)));
        }
        out
    }
}

/// A tick's responses to one request are unordered. Consumes a part of `order` to choose which comes first, and leaves
/// the rest for later ticks. Returns the number of variants.
fn turn(answered: &mut [(u32, u32, u32)], order: &mut u32) -> u32 {
    let mut variants = 1;
    for same in answered.chunk_by_mut(|a, b| (a.0, a.1) == (b.0, b.1)) {
        let n = same.len() as u32;
        same.rotate_left(turned(order, n) as usize);
        variants *= n;
    }
    variants
}

/// Removes the lowest digit, in base `n`, from the mixed-radix number `order`, and returns it.
pub(super) fn turned(order: &mut u32, n: u32) -> u32 {
    let variant = *order % n;
    *order /= n;
    variant
}
