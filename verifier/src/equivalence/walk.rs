//! The random walk: one run of a world, in which a [`Scheduler`] picks each move.
//!
//! [`Uniform`] picks any possible move. The [timed](super::timed) scheduler picks the one that is due first.

use super::effects::{Effects, Emitted};
use super::history::ClientHistory;
use crate::explore::search::{Decision, Guide, guided};
use crate::explore::{Options, Order};
use crate::model::{Move, Moved, STEP, State, World};
use crate::random::Rng;

/// The maximum number of states explored to decide whether a run has [`settled`].
pub(super) const SETTLING: usize = 2000;
/// The maximum number of rows that one search may add to a world's [cache](World::kept).
pub(super) const ROOM: usize = 400_000;

/// Why a walk ended.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum End {
    /// No mandatory move is left.
    Complete,
    /// The history has not changed for a long time, but timers may fire forever.
    Idle,
    /// A rule failed in the last move.
    Halted(String),
    /// The guide stopped the walk, or the run grew too large.
    Stopped,
}

pub(super) struct Run {
    pub moves: Vec<Move>,
    /// The last state. The next timed run may evict its nodes' rows from the world's cache.
    pub state: State,
    pub history: ClientHistory,
    pub(crate) emitted: Emitted,
    pub end: End,
    /// The number of moves after which the history or the effects last changed.
    pub changed: usize,
}

impl Run {
    /// Whether every request has a response.
    pub fn is_answered(&self) -> bool {
        self.end == End::Complete && self.history.0.iter().all(|operation| operation.response.is_some())
    }

    /// Whether no remaining mandatory move can change the history.
    pub fn is_complete(&self, world: &mut World) -> bool {
        self.end == End::Complete || self.end == End::Idle && settled(world, &self.state, SETTLING)
    }
}

pub(super) trait Scheduler {
    /// Picks the next move and makes it, or says why the run ends.
    fn next(&mut self, world: &mut World, run: &mut Run, rng: &mut Rng) -> Result<(Move, Moved), End>;
}

/// Walks from a state, and adds the cost to `cost`. Only the given `effects` are recorded.
pub(super) fn walk(
    world: &mut World,
    from: State,
    scheduler: &mut dyn Scheduler,
    effects: &Effects,
    rng: &mut Rng,
    cost: &mut usize,
) -> Run {
    let (history, emitted, steps) = (ClientHistory(Vec::new()), Emitted::new(), world.effort().0);
    let mut run = Run { moves: Vec::new(), state: from, history, emitted, end: End::Stopped, changed: 0 };
    run.end = loop {
        let (chosen, moved) = match scheduler.next(world, &mut run, rng) {
            Ok(made) => made,
            Err(end) => break end,
        };
        let before = (run.state.history, run.emitted.len());
        effects.add(world, &chosen, &moved, &mut run.emitted);
        run.moves.push(chosen);
        match moved.state {
            Ok(next) => run.state = next,
            Err(message) => break End::Halted(message),
        }
        if before != (run.state.history, run.emitted.len()) {
            run.changed = run.moves.len();
        }
    };
    run.history = ClientHistory::of(world, world.history(run.state.history));
    *cost += run.moves.len() + STEP * (world.effort().0 - steps);
    run
}

/// Picks a random move among those that its guide follows.
pub(super) struct Uniform<'g> {
    /// While the scope has crashes left, the next one comes within this number of moves. `None`: no node crashes.
    pub(crate) crash_within: Option<usize>,
    /// The probability, in percent, that an optional move is made.
    pub(crate) optional: usize,
    /// The run is [idle](End::Idle) after this number of moves without a change.
    pub idle: usize,
    /// Whether to leave out the variants of a tick, such as the orders of its responses. That is cheaper.
    pub brief: bool,
    pub(crate) guide: Option<&'g mut Guide<'g>>,
    /// The number of moves before the next crash, once it is chosen.
    crash_at: Option<usize>,
}

impl<'g> Uniform<'g> {
    /// Creates a scheduler for a run of about `length` moves.
    pub fn new(length: usize) -> Uniform<'g> {
        Uniform {
            crash_within: Some(length),
            optional: 50,
            idle: 300,
            brief: true,
            guide: None,
            crash_at: None,
        }
    }

    /// Creates a scheduler that includes all variants of ticks, and lets `guide` accept or reject each move.
    pub(crate) fn guided(crash_within: Option<usize>, idle: usize, guide: &'g mut Guide<'g>) -> Uniform<'g> {
        Uniform { crash_within, optional: 100, idle, brief: false, guide: Some(guide), crash_at: None }
    }

    /// Walks from the first state.
    pub fn run(mut self, world: &mut World, effects: &Effects, rng: &mut Rng, cost: &mut usize) -> Run {
        let first = world.first();
        walk(world, first, &mut self, effects, rng, cost)
    }
}

impl Scheduler for Uniform<'_> {
    fn next(&mut self, world: &mut World, run: &mut Run, rng: &mut Rng) -> Result<(Move, Moved), End> {
        if run.moves.len() > run.changed + self.idle {
            return Err(End::Idle);
        }
        let made = run.moves.len();
        self.crash_at = self.crash_at.or_else(|| Some(made + rng.below(self.crash_within? + 1)));
        let is_due = self.crash_at.is_some_and(|at| made >= at) && run.state.crashes < world.scope.crashes;
        let mut moves = Vec::new();
        world.brief = self.brief && !is_due;
        world.some_moves(&run.state, rng, &mut moves);
        world.brief = false;
        // A crash that is due comes first. If the scope permits none in this state, it waits.
        let (faults, others): (Vec<Move>, Vec<Move>) = moves.into_iter().partition(Move::is_fault);
        for mut candidates in [if is_due { faults } else { Vec::new() }, others] {
            while !candidates.is_empty() {
                let chosen = candidates.swap_remove(rng.below(candidates.len()));
                let Some(mut moved) = world.make(&run.state, &chosen) else { continue };
                if !moved.must && !chosen.is_fault() && !rng.percent(self.optional) {
                    continue;
                }
                match self.guide.as_mut().map(|guide| guide(world, &run.state, &chosen, &mut moved)) {
                    Some(Decision::Skip) => continue,
                    Some(Decision::Stop) => return Err(End::Stopped),
                    Some(Decision::Follow) | None => {}
                }
                self.crash_at.take_if(|_| chosen.is_fault());
                return Ok((chosen, moved));
            }
        }
        Err(End::Complete)
    }
}

/// A guide that follows the mandatory moves from `state`. It stops if a move changes the history, halts a node, or
/// exceeds the memory limit.
pub(super) fn unchanged(world: &World, state: &State) -> Box<Guide<'static>> {
    let (history, full) = (state.history, world.kept() + ROOM);
    Box::new(move |world, _, chosen, moved| match &moved.state {
        _ if chosen.is_fault() || !moved.must => Decision::Skip,
        Ok(next) if next.history == history && world.kept() <= full => Decision::Follow,
        _ => Decision::Stop,
    })
}

/// Whether no sequence of mandatory moves from `state` changes its history. At most `most` states are explored.
pub fn settled(world: &mut World, state: &State, most: usize) -> bool {
    let options = Options { order: Order::Depth, max_states: most + 1, ..Options::default() };
    let mut guide = unchanged(world, state);
    guided(world, options, state.clone(), usize::MAX, &mut *guide).0.stopped.is_none()
}
