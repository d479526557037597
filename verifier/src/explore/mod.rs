//! The bounded model checker: explores every order of events that a [`World`](crate::model::World) permits.
//!
//! Visited states are stored as 128-bit hashes, or in full ([`Options::exact`]). The search is breadth-first by
//! default, so counterexamples are shortest. There are three reductions, each tested against the search without it:
//!
//! - **Symmetry** ([`canon`]): generated ids, and instances of a role that neither rules nor clients distinguish, may
//!   be renamed. Of the states that differ only in names, one is explored.
//! - **Sleep sets** (Godefroid, *Partial-Order Methods for the Verification of Concurrent Systems*, 1996): two moves at
//!   different nodes are explored in one order only. This saves transitions, not states, so it hides no state from a
//!   property. It needs a depth-first search, and excludes symmetry.
//! - **Keys** ([`keys`]): the rewriter can show that deliveries with different keys are independent. This saves further
//!   transitions with sleep sets, and saves states where the keys are explored one after the other.
//!
//! If a bound stops the search, [`Report::stopped`] names it, and the result is *incomplete*, never a pass. `sometimes`
//! must hold in some state. `eventually` is checked where runs end: each set of states that a run can leave only by
//! further faults must contain a state that satisfies it.

pub(crate) mod canon;
mod ends;
pub mod keys;
mod outcome;
pub mod search;
mod session;
mod settings;
mod sleep;
mod subject;

pub use outcome::{Exploration, Outcome, Searched, Searches, WiderScope};
pub use settings::Settings;

use crate::model::{History, Move};
use anabranch_core::count;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

/// The order in which states are explored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Order {
    /// Breadth-first, which finds a shortest path to each state.
    #[default]
    Breadth,
    /// Depth-first, which needs little memory for unexplored states.
    Depth,
}

/// The settings of a search.
#[derive(Clone, Debug)]
pub struct Options {
    /// The search order.
    pub order: Order,
    /// Whether to merge states that differ only in names.
    pub symmetry: bool,
    /// Whether to use sleep sets, which explore independent moves in one order only. Implies a depth-first search
    /// without `symmetry`. Has no effect together with `ends`.
    pub sleep: bool,
    /// The keys for the key reduction: deliveries with different keys are explored in one order only.
    pub keys: keys::Keys,
    /// Whether to store full states instead of hashes. Has no effect with `symmetry`.
    pub exact: bool,
    /// The maximum number of states.
    pub max_states: usize,
    /// The maximum number of moves from the initial state.
    pub max_depth: usize,
    /// The time limit in seconds.
    pub max_seconds: Option<f64>,
    /// Counts the visited states, so that another thread can show progress.
    pub seen: Arc<AtomicUsize>,
    /// Whether to compute where runs end, which `eventually` and complete histories need.
    pub ends: bool,
    /// Whether to continue after the first violation.
    pub all: bool,
    /// Whether to skip the protocol's properties.
    pub without_properties: bool,
    /// A history to find a path to ([`Report::path`]). If `ends` is set, it must be the history of a complete run.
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

/// Advice for a search that does not finish.
pub const STATE_SPACE_ADVICE: &str = "Use fewer nodes, requests, crashes or `--timers` to reduce the state space. It is infinite if rules count the firings of a timer that no `--firings TIMER=N` bounds.";

/// The reason why a search stopped before it had explored all states.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bound {
    /// [`Options::max_states`].
    States,
    /// [`Options::max_depth`].
    Depth,
    /// [`Options::max_seconds`].
    Time,
    /// The search found a violation or its goal.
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

/// A counterexample: a violation, and the path to it from the initial state.
#[derive(Clone, Debug)]
pub struct Found {
    /// The name of the property, or `broken` if a rule failed.
    pub name: String,
    /// A description of the violation in the protocol's terms.
    pub message: String,
    /// The moves from the initial state.
    pub moves: Vec<Move>,
}

/// What follows from a [`Report`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The whole scope was explored, and all properties were tested and hold.
    Passed,
    /// A property is violated, or a rule failed.
    Violation,
    /// Something that had to be tested never happened, as when a `sometimes` never held.
    Vacuous,
    /// A bound stopped the search, or the scope is too small for an `eventually`.
    Incomplete,
}

/// The result of a search.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The number of distinct states.
    pub states: usize,
    /// The number of executed moves.
    pub transitions: usize,
    /// The length of the longest path by which a state was first reached.
    pub depth: usize,
    /// The reason why the search stopped early; `None` if it finished.
    pub stopped: Option<Bound>,
    /// Violations of `never` properties, and failed rules. Only the first, unless [`Options::all`] is set.
    pub violations: Vec<Found>,
    /// The `sometimes` properties that never held. Filled only if the search finished.
    pub never_held: Vec<String>,
    /// The properties in `never_held` that depend on `now_ms()`.
    pub timed: Vec<String>,
    /// Descriptions of the atoms in `never` properties that matched no row. Filled only if the search finished.
    pub unasked: Vec<String>,
    /// The `never` properties in which no atom matched a row.
    pub untested: Vec<String>,
    /// The `eventually` properties that some run never satisfies, each with a path to a state from which it cannot
    /// hold.
    pub not_reached: Vec<Found>,
    /// The `eventually` properties without a verdict: they did not hold at the end of a run, but the scope blocked a
    /// pending timer or stopped the clock.
    pub cut_short: Vec<Found>,
    /// The number of states in which only one key's moves were explored.
    pub divided: usize,
    /// Hashes of the terminal states, which are the same in every search. With symmetry, one state represents all its
    /// renamings.
    pub last: BTreeSet<u128>,
    /// The number of moves by kind: ticks, ticks in which timers fired, crashes, and client timeouts or retries.
    pub kinds: [usize; 4],
    /// Whether the clients send any request.
    pub asked: bool,
    /// The requests that got a response other than a refusal in some run, as client and position in its list.
    pub answered: BTreeSet<(u32, u32)>,
    /// Whether some run ends with a client still waiting for a response.
    pub waits: bool,
    /// The histories of all states, if the scope records histories.
    pub histories: BTreeSet<History>,
    /// The histories of complete runs, if [`Options::ends`] is set.
    pub complete: BTreeSet<History>,
    /// The path to [`Options::goal`], if one was found.
    pub path: Option<Vec<Move>>,
    /// The number of macro-steps that engines executed, and the number of distinct node states.
    pub effort: (usize, usize),
}

impl Report {
    /// The verdict of the search.
    pub fn verdict(&self) -> Verdict {
        if !self.violations.is_empty() || !self.not_reached.is_empty() {
            Verdict::Violation
        } else if self.stopped.is_some() || !self.cut_short.is_empty() {
            Verdict::Incomplete
        } else if !self.never_held.is_empty() || !self.untested.is_empty() || self.is_vacuous() {
            Verdict::Vacuous
        } else {
            Verdict::Passed
        }
    }

    /// Whether the search is vacuous: it finished, but no tick ran, or no request got a response other than a refusal.
    pub fn is_vacuous(&self) -> bool {
        self.stopped.is_none() && (self.kinds[0] == 0 || self.asked && self.answered.is_empty())
    }

    /// Merges the reports of two searches that finished without a violation.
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

    /// Whether the whole scope was explored, and all properties were tested and hold.
    pub fn passed(&self) -> bool {
        self.is_sound() && self.untested.is_empty()
    }

    /// Like [`Report::passed`], but allows a `never` that matched no row.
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
        // Report vacuity only if nothing failed: other request lists may cover the gap, and it distracts from the
        // finding.
        let well = self.violations.is_empty() && self.not_reached.is_empty() && self.cut_short.is_empty();
        match self.stopped {
            None if self.kinds[0] == 0 => writeln!(f, "VACUOUS: nothing happens in this scope")?,
            None if well && self.is_vacuous() => writeln!(
                f,
                "VACUOUS: no request is answered in this scope, except by a refusal\n  help: give other requests with --ask"
            )?,
            None if !self.cut_short.is_empty() => {
                writeln!(f, "finished, but this scope is too small for a verdict")?
            }
            None => writeln!(f, "finished: explored all interleavings of these requests in this scope")?,
            Some(Bound::Found) => writeln!(f, "stopped at the first violation")?,
            Some(Bound::States) => {
                writeln!(f, "INCOMPLETE: stopped by {}\n  help: {STATE_SPACE_ADVICE}", Bound::States)?
            }
            Some(bound) => writeln!(f, "INCOMPLETE: stopped by {bound}")?,
        }
        if self.waits && !self.is_vacuous() {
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
        if self.is_sound() && !self.is_vacuous() {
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
