//! Runs a protocol one step at a time. A step is a request or a timer firing, and *settles* when no message is left in
//! flight.
//!
//! [`Runner::run`] takes one random schedule, and [`Runner::variants`] takes all. Both report what [`observe`] sees.

mod observe;
pub(super) mod stored;

pub(super) use observe::{Aspect, Observation, Observer};

use crate::engine::Row;
use crate::model::local::{Step as MacroStep, StepInput};
use crate::model::{STEP, World};
use crate::random::Rng;
use crate::workload::{BEGIN_MS, Call};
use anabranch_core::id::Id;
use anabranch_lang::ir;
use rustc_hash::FxHashSet;
use std::collections::BTreeSet;
use std::rc::Rc;

/// A step that takes more macro-steps than this does not settle.
const MACRO_STEPS: usize = 1000;
/// The most states that [`Runner::variants`] visits, the most inputs of one node, and the most variants of one tick.
const STATES: usize = 5000;
const INPUTS: usize = 8;
const VARIANTS: u32 = 128;

/// What begins a step. Ids have their [canonical names](observe).
#[derive(Clone, Debug)]
pub(super) enum Action {
    /// The nodes start.
    Start,
    Ask(Call),
    /// A row of a timer fires at all nodes of an instance that have it.
    Fire {
        instance: u64,
        timer: String,
        row: Row,
    },
}

#[derive(Clone, Debug)]
pub(super) struct Step {
    pub action: Action,
    /// The milliseconds by which the clock advances first.
    pub pause: u64,
    /// Determines the schedule of [`Runner::run`].
    pub seed: u64,
}

/// An input in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Input {
    node: u32,
    fact: u32,
    /// A further copy of a message, which need not arrive.
    is_optional: bool,
}

/// All nodes of a protocol, during or between steps.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub locals: Vec<u32>,
    inputs: Vec<Input>,
    /// The generated ids, in the order of their canonical names.
    ids: Vec<Id>,
    /// The number of steps so far, which is also the number of the current request.
    steps: u32,
    now_ms: u64,
    /// The steps whose requests have a response, as a bit set.
    answered: u64,
    /// What has happened during this step.
    outputs: BTreeSet<(Aspect, Row)>,
    pub(crate) has_stopped: bool,
}

/// One of the two protocols.
pub(super) struct Runner<'a> {
    pub world: &'a mut World,
    pub observer: &'a Observer,
    /// The cost so far, as in [`Compared::cost`](super::Compared::cost).
    pub cost: usize,
    /// The nodes before the first step, if they have [`stored`] rows.
    pub recovered: Option<Vec<u32>>,
}

impl Runner<'_> {
    pub fn first(&mut self) -> State {
        State {
            locals: self.recovered.clone().unwrap_or_else(|| self.world.first().locals),
            inputs: Vec::new(),
            ids: Vec::new(),
            steps: 0,
            now_ms: BEGIN_MS,
            answered: 0,
            outputs: BTreeSet::new(),
            has_stopped: false,
        }
    }

    /// Takes a step with the schedule of its seed. `salt` varies ids and choices. Returns `None` if it does not settle.
    pub fn run(&mut self, from: &State, step: &Step, salt: u64) -> Option<(State, Observation)> {
        let (mut state, mut rng) = (self.begin(from, step), Rng::new(step.seed));
        let (has_copies, mut outcome_of_call) = (rng.percent(25), rng.below(3) as u32);
        // All partitions take a timer's firing before any takes its consequences.
        let mut first = std::mem::take(&mut state.inputs);
        for _ in 0..MACRO_STEPS {
            state.inputs.retain(|input| has_copies || !input.is_optional);
            let starting = (0..).zip(&state.locals).find(|(_, local)| self.world.has_tick_due(**local));
            let (node, facts) = match (starting, state.inputs.len()) {
                _ if state.has_stopped => return Some(self.observer.observe(self.world, state)),
                (Some((node, _)), _) => (node, Vec::new()),
                _ if let Some(input) = first.pop() => (input.node, vec![input.fact]),
                (None, 0) => return Some(self.observer.observe(self.world, state)),
                (None, inputs) => {
                    let input = state.inputs.swap_remove(rng.below(inputs));
                    (input.node, vec![input.fact])
                }
            };
            // Later calls succeed, so that a retry ends.
            let choice = outcome_of_call * self.world.choices(node as usize);
            if self.tick(&mut state, node, facts, choice, salt).orders > 1 {
                outcome_of_call = 0;
            }
        }
        None
    }

    /// What the last step of a sequence shows with the schedules of its seeds.
    pub fn replay(&mut self, steps: &[Step], salt: u64) -> Option<Observation> {
        let first = (self.first(), Observation::default());
        steps.iter().try_fold(first, |(state, _), step| self.run(&state, step, salt)).map(|(_, seen)| seen)
    }

    /// What the last step of a sequence may show, in all orders and batches of messages. `None` if there are too many.
    pub fn variants(&mut self, steps: &[Step]) -> Option<Vec<Observation>> {
        let (mut states, mut variants, mut visited) = (vec![self.first()], Vec::new(), FxHashSet::default());
        for step in steps {
            let mut open = Vec::from_iter(states.drain(..).map(|state| self.begin(&state, step)));
            variants.clear();
            while let Some(mut state) = open.pop() {
                state.inputs.sort_unstable();
                if !visited.insert(state.clone()) {
                    continue;
                }
                if visited.len() > STATES {
                    return None;
                }
                let is_starting = state.locals.iter().any(|local| self.world.has_tick_due(*local));
                if !state.has_stopped {
                    self.successors(&state, &mut open)?;
                }
                if state.has_stopped || !is_starting && state.inputs.iter().all(|input| input.is_optional) {
                    let (state, seen) = self.observer.observe(self.world, state);
                    states.push(state);
                    variants.push(seen);
                }
            }
        }
        Some(variants)
    }

    /// Adds the states after each batch of inputs that a node may take next.
    fn successors(&mut self, state: &State, out: &mut Vec<State>) -> Option<()> {
        for (node, local) in (0..).zip(&state.locals) {
            let own = Vec::from_iter((0..state.inputs.len()).filter(|at| state.inputs[*at].node == node));
            let batches = match self.world.starts_alone(node as usize, *local) {
                true => 0..1,
                false => {
                    usize::from(!self.world.has_tick_due(*local))
                        ..(own.len() <= INPUTS).then(|| 1 << own.len())?
                }
            };
            for batch in batches {
                let mut rest = state.clone();
                let taken = own.iter().enumerate().rev().filter(|(bit, _)| batch >> bit & 1 == 1);
                let facts = BTreeSet::from_iter(taken.map(|(_, at)| rest.inputs.remove(*at).fact));
                let (mut choice, mut variants) = (0, 1);
                while choice < variants {
                    let mut next = rest.clone();
                    let orders = self.tick(&mut next, node, Vec::from_iter(facts.clone()), choice, 0).orders;
                    variants = variants.max(orders.saturating_mul(self.world.choices(node as usize)));
                    (variants <= VARIANTS).then(|| out.push(next))?;
                    choice += 1;
                }
            }
        }
        Some(())
    }

    /// Puts the inputs of a step in flight.
    fn begin(&mut self, from: &State, step: &Step) -> State {
        let mut state = State { steps: from.steps + 1, now_ms: from.now_ms + step.pause, ..from.clone() };
        let input = |(node, fact)| Input { node, fact, is_optional: false };
        state.inputs = match &step.action {
            Action::Start => Vec::new(),
            Action::Ask(call) => {
                let call = Call { args: observe::actual(&call.args, &state.ids), ..call.clone() };
                let asked = self.world.system.call(0, from.steps as usize, &call, &mut self.world.facts);
                asked.into_iter().map(input).collect()
            }
            Action::Fire { instance, timer, row } => {
                let row = observe::actual(row, &state.ids);
                let is_it = |(node, fact): &(u32, u32)| {
                    let fact = self.world.facts.get(*fact);
                    fact.row == row
                        && self.world.system.protocol.relation(fact.rel).name == *timer
                        && super::timed::instance(self.world, *node) == *instance
                };
                self.timers(from).filter(is_it).map(input).collect()
            }
        };
        (0..state.locals.len()).for_each(|node| self.observer.note_alarms(self.world, &mut state, node));
        state
    }

    /// The pending timer rows, each with its node.
    fn timers<'s>(&'s self, state: &'s State) -> impl Iterator<Item = (u32, u32)> + 's {
        let rows = |(node, local): (u32, &u32)| {
            self.world.locals.key(*local).waiting.iter().map(move |row| (node, *row))
        };
        (0..).zip(&state.locals).flat_map(rows)
    }

    /// The firings that are possible in a settled state.
    pub fn firings(&self, state: &State) -> Vec<Action> {
        let firing = |(node, fact): (u32, u32)| {
            let fact = self.world.facts.get(fact);
            Action::Fire {
                instance: super::timed::instance(self.world, node),
                timer: self.world.system.protocol.relation(fact.rel).name.clone(),
                row: observe::canonical(&fact.row, &state.ids),
            }
        };
        self.timers(state).map(firing).collect()
    }

    /// Runs one macro-step of a node.
    fn tick(
        &mut self,
        state: &mut State,
        node: u32,
        facts: Vec<u32>,
        choice: u32,
        salt: u64,
    ) -> Rc<MacroStep> {
        let (world, node) = (&mut *self.world, node as usize);
        let runs = world.effort().0;
        let step =
            world.step(&StepInput { local: state.locals[node], facts, choice, now_ms: state.now_ms, salt });
        self.cost += 1 + STEP * (world.effort().0 - runs);
        let Ok(next) = step.next else {
            state.has_stopped = true;
            return step;
        };
        state.locals[node] = next;
        self.observer.note_alarms(world, state, node);
        for tick in &step.ticks {
            self.observer.note_outputs(world, state, tick);
            for flight in &tick.sent {
                let message = world.messages.get(flight.message);
                // The client stays connected.
                if world.system.protocol.relation(world.facts.get(message.fact).rel).call
                    != Some(ir::Call::Gone)
                {
                    state.inputs.push(Input {
                        node: message.to,
                        fact: message.fact,
                        is_optional: flight.risk,
                    });
                }
            }
        }
        step
    }
}
