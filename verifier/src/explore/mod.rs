//! Exhaustive search of small scopes: every order of events that a [`World`](crate::world::World) permits.
//!
//! States are kept as 128-bit hashes, or whole ([`Options::exact`]); breadth first by default, so that the way to what
//! it finds is a shortest one. Three reductions, each tested against the search without it:
//!
//! - **Symmetry** ([`canon`]): instances of a role that neither rules nor clients tell apart, and drawn ids, may
//!   change their names; of the states that differ in names only, one is searched.
//! - **Sleep sets** (Godefroid, *Partial-Order Methods for the Verification of Concurrent Systems*, 1996): of two moves of
//!   different nodes one order is followed. They spare transitions, not states, so they hide no state
//!   from a property. They go depth first and not together with symmetry.
//!
//! - **Keys** ([`keys`]): what a rewriter knows of a protocol, that deliveries that concern different keys do not meet,
//!   spares transitions of the one, and states where one key after the other is followed.
//!
//! What a search reports is what it saw: [`Report::stopped`] says which bound ended it, and a search that was stopped
//! is *incomplete*, never a pass. `sometimes` must have held in some state. `eventually` is asked where runs end:
//! in each set of states that a run cannot leave except by further faults, some state must satisfy it.

pub mod canon;
pub mod command;
mod ends;
pub mod keys;
pub mod search;
mod sleep;
mod subject;

use crate::world::{History, Move};
use anabranch_core::count;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

/// In which order states are searched.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Order {
    /// The shortest way to everything.
    #[default]
    Breadth,
    /// Little memory for states that still wait.
    Depth,
}

/// How to search.
#[derive(Clone, Debug)]
pub struct Options {
    /// In which order.
    pub order: Order,
    /// Whether states that differ in names only are one.
    pub symmetry: bool,
    /// Whether of two orders of independent moves one is followed. Sets `order` to depth and `symmetry`
    /// off; has no effect together with `ends`.
    pub sleep: bool,
    /// Deliveries that concern different keys are followed in one order.
    pub keys: keys::Keys,
    /// Whether states are kept whole, not as hashes (without symmetry only).
    pub exact: bool,
    /// Stop after so many states.
    pub max_states: usize,
    /// Do not go beyond so many moves.
    pub max_depth: usize,
    /// Stop after so many seconds.
    pub max_seconds: Option<f64>,
    /// Grows by one for each state, for whoever waits.
    pub seen: Arc<AtomicUsize>,
    /// Whether to find out where runs end: for `eventually` and for complete histories.
    pub ends: bool,
    /// Whether to go on after the first violation.
    pub all: bool,
    /// Whether the protocol's properties are left out.
    pub without_properties: bool,
    /// A history that the way is wanted to: of a complete run, if `ends` is set.
    pub goal: Option<History>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            order: Order::Breadth,
            symmetry: true,
            sleep: false,
            keys: keys::Keys::new(),
            exact: false,
            max_states: 10_000_000,
            max_depth: usize::MAX,
            max_seconds: None,
            seen: Arc::default(),
            ends: false,
            all: false,
            without_properties: false,
            goal: None,
        }
    }
}

/// What to try where a search does not end.
pub const ENDLESS: &str = "Use fewer nodes, requests, crashes or `--timers` to reduce the state space. It is infinite if rules count the firings of a timer that no `--firings TIMER=N` bounds.";

/// What ended a search before everything was seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bound {
    /// [`Options::max_states`].
    States,
    /// [`Options::max_depth`].
    Depth,
    /// [`Options::max_seconds`].
    Time,
    /// It found what it looked for.
    Found,
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Bound::States => "the bound on states",
            Bound::Depth => "the bound on depth",
            Bound::Time => "the bound on time",
            Bound::Found => "a violation",
        })
    }
}

/// What is wrong, and how to get there from the first state.
#[derive(Clone, Debug)]
pub struct Found {
    /// The property, or `broken` for a rule's fault.
    pub name: String,
    /// In the protocol's words.
    pub message: String,
    /// The moves.
    pub moves: Vec<Move>,
}

/// What a search saw.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Different states.
    pub states: usize,
    /// Moves that were made.
    pub transitions: usize,
    /// The greatest number of moves to a state, as it was first reached.
    pub depth: usize,
    /// What ended the search early; `None` if it finished.
    pub stopped: Option<Bound>,
    /// Violations of `never` and broken rules; the first one, or all.
    pub violations: Vec<Found>,
    /// `sometimes` properties that never held. Of a finished search.
    pub never_held: Vec<String>,
    /// Those of them that rest on `now_ms()`.
    pub timed: Vec<String>,
    /// Atoms of `never` properties that no row has fitted, in words. Of a finished search.
    pub unasked: Vec<String>,
    /// Properties of which that holds for all atoms.
    pub untested: Vec<String>,
    /// `eventually` properties that some run never satisfies, with a way to where it cannot any more.
    pub not_reached: Vec<Found>,
    /// Others that had not come about where a timer waited whose firings were used up: the scope does not tell.
    pub cut_short: Vec<Found>,
    /// States in which one key's moves were followed alone.
    pub divided: usize,
    /// Hashes of states without a move, the same in every search. (With symmetry of one state for all that differ in names.)
    pub last: BTreeSet<u128>,
    /// Moves by kind: ticks, ticks in which timers fired, crashes, clients that gave up or asked again.
    pub kinds: [usize; 4],
    /// Whether clients ask something.
    pub asked: bool,
    /// Requests that were answered in some run, not by a refusal: by client and place in its list.
    pub answered: BTreeSet<(u32, u32)>,
    /// Whether some run ends with a client that waits.
    pub waits: bool,
    /// Histories of states, if the scope keeps them.
    pub histories: BTreeSet<History>,
    /// Histories of complete runs, if ends were asked for.
    pub complete: BTreeSet<History>,
    /// The way to the goal.
    pub way: Option<Vec<Move>>,
    /// Macro-steps that engines ran, and different states of nodes.
    pub effort: (usize, usize),
}

impl Report {
    /// Whether nothing could happen at all, or nothing that a client hears of.
    pub fn is_empty(&self) -> bool {
        self.stopped.is_none() && (self.kinds[0] == 0 || self.asked && self.answered.is_empty())
    }

    /// What two searches that finished without a finding saw together.
    fn and(mut self, other: &Report) -> Report {
        self.states += other.states;
        self.transitions += other.transitions;
        self.depth = self.depth.max(other.depth);
        self.divided += other.divided;
        self.kinds = std::array::from_fn(|kind| self.kinds[kind] + other.kinds[kind]);
        self.effort = (self.effort.0 + other.effort.0, self.effort.1 + other.effort.1);
        self.never_held.retain(|name| other.never_held.contains(name));
        self.unasked.retain(|atom| other.unasked.contains(atom));
        self.untested.retain(|name| other.untested.contains(name));
        self.answered.extend(&other.answered);
        self.waits |= other.waits;
        self
    }

    /// Whether everything in scope was seen and nothing is wrong.
    pub fn passed(&self) -> bool {
        self.is_sound() && self.untested.is_empty()
    }

    /// The same, though some `never` may have met no row.
    fn is_sound(&self) -> bool {
        self.stopped.is_none()
            && self.violations.is_empty()
            && self.never_held.is_empty()
            && self.not_reached.is_empty()
            && self.cut_short.is_empty()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [ticks, timers, crashes, clients] = self.kinds;
        writeln!(f, "{} states, {} transitions, depth {}", self.states, self.transitions, self.depth)?;
        writeln!(
            f,
            "{ticks} ticks ({timers} with timers), {crashes} crashes, {clients} client timeouts or retries"
        )?;
        writeln!(f, "{} macro-steps executed, {} distinct node states", self.effort.0, self.effort.1)?;
        if self.divided > 0 {
            writeln!(
                f,
                "partial-order reduction: in {} states only one key's moves were explored",
                self.divided
            )?;
        }
        // What did not happen matters only if all else is well: other lists may have had it, and it leads away from what was found.
        let well = self.violations.is_empty() && self.not_reached.is_empty() && self.cut_short.is_empty();
        match self.stopped {
            None if self.kinds[0] == 0 => writeln!(f, "VACUOUS: nothing happens in this scope")?,
            None if well && self.is_empty() => writeln!(
                f,
                "VACUOUS: no request is answered in this scope, except by a refusal\n  help: give other requests with --ask"
            )?,
            None if !self.cut_short.is_empty() => {
                writeln!(f, "finished, but this scope is too small for a verdict")?
            }
            None => writeln!(f, "finished: explored all interleavings of these requests in this scope")?,
            Some(Bound::Found) => writeln!(f, "stopped at the first violation")?,
            Some(Bound::States) => {
                writeln!(f, "INCOMPLETE: stopped by {}\n  help: {ENDLESS}", Bound::States)?
            }
            Some(bound) => writeln!(f, "INCOMPLETE: stopped by {bound}")?,
        }
        if self.waits && !self.is_empty() {
            writeln!(
                f,
                "in some runs a request is never answered, so its client's later requests are not tried\n  help: to see such a run, add an `eventually` property that no request is pending"
            )?;
        }
        for name in self.never_held.iter().filter(|_| well && self.stopped.is_none()) {
            writeln!(
                f,
                "VACUOUS: `sometimes {name}` never held\n  help: it may need more --requests, --crashes or --timers, or other arguments (--ask)"
            )?;
            if self.timed.contains(name) {
                writeln!(
                    f,
                    "  help: it depends on `now_ms()`, which in model checking advances only after a response"
                )?;
            }
        }
        if self.is_sound() && !self.is_empty() {
            self.unasked
                .iter()
                .try_for_each(|atom| writeln!(f, "not tried: {atom}: no such row ever existed"))?;
            match &self.untested[..] {
                [] => writeln!(f, "no violation found")?,
                names => writeln!(
                    f,
                    "VACUOUS: `{}` matched no row\n  help: give other requests with --ask",
                    names.join("`, `")
                )?,
            }
        }
        for found in self.violations.iter().chain(&self.not_reached).chain(&self.cut_short) {
            let verdict = if self.cut_short.iter().any(|short| std::ptr::eq(short, found)) {
                ""
            } else {
                "VIOLATION: "
            };
            writeln!(f, "{verdict}{}\n  after {}", found.message, count(found.moves.len(), "move"))?;
        }
        Ok(())
    }
}
