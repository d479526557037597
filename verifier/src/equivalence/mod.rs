//! Equivalence: whether everything that clients see of one protocol they could have seen of another.
//!
//! `derived` (typically emitted from `base`) is a correct rewrite of it if (a) every finite history of requests and
//! replies that it shows is one that `base` could show, and (b) every *complete* history, of runs in which all that
//! is under way arrives and timers go on firing, is a complete history of `base`. Without (b) a protocol that loses
//! replies would pass. Histories are compared up to the names of drawn ids.
//!
//! Searches keep only the strongest history of each run, in which operations begin when they are taken and end when they
//! are answered ([`crate::world::history`]); a history of `derived` is shown by `base` if `base` has one with the same
//! answers in which at least the same operations precede each other: begun earlier and ended later, that becomes
//! the other.
//!
//! [`exhaustive`] compares all histories of a small scope. [`sample::sampled`] takes random runs of `derived` and searches
//! `base` for one that matches. Three verdicts, and only the first is a pass: *matched*; *not matched* within the
//! budget; *counterexample*: all of `base` within the scope was seen, and nothing matches.

pub mod check;
mod course;
mod deep;
mod effects;
mod late;
mod lockstep;
pub mod long;
pub mod matching;
pub mod sample;
pub mod scopes;
pub mod script;
pub mod shown;
pub mod shrink;
pub mod speculative;
pub mod talk;

use crate::explore::command::resends;
use crate::explore::search::search;
use crate::explore::{Bound, Options, Order, Report};
use crate::interp::MANY;
use crate::random::Dice;
use crate::world::local::SEEDS;
use crate::world::{History, Move, STEP, Scope, System, World};
use sample::{Runs, some_orders, whole_run};
use shown::{Shown, Strongest};
use shrink::shrink;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Two systems under the same clients.
#[derive(Clone)]
pub struct Pair {
    /// What is permitted.
    pub base: System,
    /// What is asked about.
    pub derived: System,
    /// Clients and faults. `together` and `timers` of the base are one more each, so that a step of several parts
    /// can be one of the whole.
    pub scope: Scope,
}

/// How much to search.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// States of the derived system, or of all runs that are sampled.
    pub derived: usize,
    /// States of the base.
    pub base: usize,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget { derived: 300_000, base: 1_000_000 }
    }
}

/// A history that the base does not have.
#[derive(Clone, Debug)]
pub struct Difference {
    /// Whether it is the history of a complete run; otherwise of a finite one.
    pub complete: bool,
    /// The history, in words.
    pub history: String,
    /// What clients asked and were told, with what the base would have said.
    pub talk: String,
    /// How the derived system came to show it.
    pub moves: Vec<Move>,
    /// The moves, in words.
    pub story: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.complete { "complete history" } else { "history" };
        writeln!(f, "the original cannot produce this {kind}:\n{}", self.talk)?;
        write!(f, "steps that lead to it:\n{}", self.story)
    }
}

/// What a comparison found.
#[derive(Clone, Debug, Default)]
pub enum Verdict {
    /// Everything seen of the derived system is permitted by the base.
    #[default]
    Matched,
    /// A bound was reached first.
    NotMatched {
        /// Which one.
        why: String,
    },
    /// The base, all of which was seen, never shows this.
    Counterexample(Box<Difference>),
}

impl Verdict {
    /// Whether it is a pass.
    pub fn matched(&self) -> bool {
        matches!(self, Verdict::Matched)
    }
    /// Whether it is a counterexample.
    pub fn refuted(&self) -> bool {
        matches!(self, Verdict::Counterexample(_))
    }
    /// The exit code of a command that ends with it.
    pub fn exit_code(&self) -> u8 {
        match self {
            Verdict::Matched => 0,
            Verdict::Counterexample(_) => 1,
            Verdict::NotMatched { .. } => 5,
        }
    }
}

/// A comparison with its figures.
#[derive(Clone, Debug, Default)]
pub struct Compared {
    /// What came out.
    pub verdict: Verdict,
    /// States of the base and of the derived system.
    pub states: (usize, usize),
    /// Different histories that were compared: finite and complete ones of the derived system.
    pub histories: (usize, usize),
    /// A request that the base answers twice, and differently: which answer comes first may then be told.
    pub contradicts: Option<String>,
    /// Requests that were answered in a complete history of the derived system, and whether by more than refusals.
    pub answered: BTreeMap<String, bool>,
    /// The most requests that nodes took in one history, where all orders of events were tried.
    pub taken: usize,
    /// Requests that were answered in a complete one of the base, if all of the derived system was seen.
    pub answerable: BTreeMap<String, bool>,
    /// Whether there was too much to see: of the base, and of the derived system.
    pub open: [bool; 2],
    /// Moves that were made; a macro-step that an engine had to run counts as [`STEP`].
    pub looked: usize,
    /// Histories of random runs that were neither found in the base, nor shown to be none of it.
    pub undecided: usize,
}

impl fmt::Display for Compared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.verdict {
            Verdict::Matched => writeln!(f, "matched")?,
            Verdict::NotMatched { why } => writeln!(f, "NOT MATCHED within the budget: {why}")?,
            Verdict::Counterexample(difference) => writeln!(f, "COUNTEREXAMPLE: {difference}")?,
        }
        let (base, derived) = self.states;
        let (finite, complete) = self.histories;
        write!(
            f,
            "{base} states of the original, {derived} of the scaled protocol; {finite} histories, {complete} complete ones"
        )
    }
}

/// The worlds of a base and of what was derived from it. One pair of them serves for many scopes.
pub struct Worlds {
    /// What is permitted.
    pub base: World,
    /// What is asked about.
    pub derived: World,
}

impl Worlds {
    /// Gives clients other sessions, or the usual ones, from the next scope on. Else a list's first request would always have the same partition.
    fn mirror(&mut self, mirrored: bool) {
        (self.base.system.mirrored, self.derived.system.mirrored) = (mirrored, mirrored);
    }

    /// Those of a pair.
    ///
    /// # Errors
    /// As [`World::new`].
    pub fn new(pair: &Pair) -> Result<Worlds, String> {
        let (base, derived) = scopes(&pair.scope);
        Ok(Worlds {
            base: World::new(pair.base.clone(), base)?,
            derived: World::new(pair.derived.clone(), derived)?,
        })
    }

    /// Macro-steps that engines have run.
    pub(crate) fn steps(&self) -> usize {
        self.base.effort().0 + self.derived.effort().0
    }

    /// The same for another scope.
    ///
    /// # Errors
    /// As [`World::again`].
    pub fn again(&mut self, scope: &Scope) -> Result<(), String> {
        let (mut base, derived) = scopes(scope);
        // What a part chooses by its own tick's seed, the whole may choose by some seed.
        base.seeds = SEEDS * scope.seeds;
        // Nodes that crash together now may have crashed one after the other before.
        if self.derived.apart() < self.base.apart() {
            base.crashes *= self.base.apart() as u32;
        }
        self.base.again(base)?;
        self.derived.again(derived)
    }
}

/// A scope as the base has it, and as the derived protocol has it. A step of several parts can be one of the whole, and
/// two copies of a message may meet in a part that stem from more in the base.
fn scopes(scope: &Scope) -> (Scope, Scope) {
    let derived = Scope { histories: true, ..scope.clone() };
    let (together, timers) = (scope.together + 1, scope.timers + 1);
    (Scope { together, timers, copies: MANY, ..derived.clone() }, Scope { spare_idle: true, ..derived })
}

/// Compares all histories within the scope.
///
/// # Errors
/// As [`World::new`].
pub fn exhaustive(pair: &Pair, budget: Budget) -> Result<Compared, String> {
    Ok(all_orders(&mut Worlds::new(pair)?, budget))
}

fn options(max_states: usize) -> Options {
    Options {
        order: Order::Breadth,
        ends: true,
        all: true,
        max_states,
        without_properties: true,
        ..Options::default()
    }
}

/// Compares all histories of two worlds.
pub fn all_orders(worlds: &mut Worlds, budget: Budget) -> Compared {
    surely(worlds, |Worlds { base, derived }| {
        compare(&Shows::of(base, budget.base), base, derived, budget.derived)
    })
}

/// Compares; where something seems to differ once more, with a wider scope for the base.
fn surely(worlds: &mut Worlds, compare: impl Fn(&mut Worlds) -> Compared) -> Compared {
    let mut first = compare(worlds);
    if !first.verdict.refuted() || !widen(&mut worlds.base, &worlds.derived) {
        return first;
    }
    let patience = worlds.base.patience;
    worlds.base.patience = patience.saturating_mul(MORE as usize);
    let again = compare(worlds);
    worlds.base.patience = patience;
    let looked = first.looked + again.looked;
    // What could not be gone through takes nothing back.
    if let (Verdict::Counterexample(found), true) =
        (&mut first.verdict, again.open[0] && worlds.base.seeded())
    {
        found.talk += "  only some results of `choose` and `index()` were tried: if another choice explains this history, it is not a real difference\n";
    }
    Compared { looked, ..if again.open[0] { first } else { again } }
}

/// By how much more seeds are tried in a doubtful case.
const MORE: u32 = 8;

/// A scope has only some of what ticks may choose and clients may do. Before that tells two protocols apart, the base is given more.
/// Says whether that may help: it does once at most.
fn widen(base: &mut World, derived: &World) -> bool {
    let mut wide = base.scope.clone();
    // A partition takes all in one tick that it has kept while it was frozen.
    if derived.system.protocol.roles.iter().any(|role| role.sequencer) {
        wide.together = wide.together.max(wide.clients.iter().map(Vec::len).sum());
    }
    if base.seeded() {
        wide.seeds = wide.seeds.max(SEEDS * MORE);
    }
    // A client repeats once all is quiet, which it is with a copy under way. The base may have a message of its own in that place.
    if resends(&base.system.protocol) {
        wide.hasty = wide.hasty.max(wide.repeats);
    }
    // The crash of a part may lose the first of two answers. That of a node which has sent the client on makes it give up while a part has its answer.
    wide.persistent |= wide.crashes > 0;
    let width = |scope: &Scope| (scope.seeds, scope.hasty, scope.persistent, scope.together);
    width(&wide) != width(&base.scope) && base.again(wide).is_ok()
}

/// Compares all histories of two worlds, or if the derived protocol has too many those of random runs: as many as so many moves
/// (`runs`) come to. If the base has too many, nothing is
/// compared, unless it is the `last` chance: then random runs are, each with a search of its own.
fn some_or_all(worlds: &mut Worlds, budget: Budget, runs: usize, last: bool, seed: u64) -> Compared {
    let mut compared = surely(worlds, |worlds| some_or_all_once(worlds, budget, runs, last, seed));
    // The base had a wider scope, which may be why it answers more.
    if compared.answerable.keys().any(|name| !compared.answered.contains_key(name))
        && !compared.verdict.refuted()
    {
        compared.answerable.clear();
        if worlds.base.again(worlds.derived.scope.clone()).is_ok() {
            let alike = search(&mut worlds.base, &options(budget.base));
            alike
                .complete
                .iter()
                .for_each(|history| worlds.base.answered_in(history, &mut compared.answerable));
            compared.looked += alike.transitions;
        }
    }
    compared
}

fn some_or_all_once(worlds: &mut Worlds, budget: Budget, runs: usize, last: bool, seed: u64) -> Compared {
    let permitted = Shows::of(&mut worlds.base, budget.base);
    if permitted.report.stopped.is_some() {
        let runs = Runs { seed, count: if last { 4 } else { 0 }, moves: 30, ..Runs::default() };
        let mut compared = some_orders(worlds, runs, Budget { base: budget.base / 8, ..budget });
        if let Verdict::Matched = compared.verdict {
            compared.verdict = Verdict::NotMatched { why: "random runs were compared".into() };
        }
        compared.looked += permitted.looked;
        compared.states.0 += permitted.report.states;
        return Compared { open: [true, true], ..compared };
    }
    let Worlds { base, derived } = worlds;
    if budget.derived == 0 {
        return held_against(&permitted, base, derived, seed, runs);
    }
    let compared = compare(&permitted, base, derived, budget.derived);
    if !matches!(compared.verdict, Verdict::NotMatched { .. }) {
        return compared;
    }
    let mut more = held_against(&permitted, base, derived, seed, runs);
    more.looked += compared.looked - permitted.looked;
    more.states.1 += compared.states.1;
    more.histories.0 += compared.histories.0;
    more
}

/// What a world shows.
struct Shows {
    report: Report,
    finite: Strongest,
    complete: Strongest,
    /// Moves that were made. What its nodes do was found out once, for many searches.
    looked: usize,
}

impl Shows {
    fn of(world: &mut World, states: usize) -> Shows {
        let report = search(world, &options(states));
        let (finite, complete) = (strongest(world, &report, false), strongest(world, &report, true));
        let looked = report.transitions;
        Shows { report, finite, complete, looked }
    }

    /// Whether a history is one of these, or follows from one.
    fn permits(&self, shown: &Shown, complete: bool) -> bool {
        let all = if complete { &self.complete } else { &self.finite };
        all.permits(shown, complete)
    }
}

/// What a base shows within a scope: searched once, for all that is compared with it.
pub struct Permitted {
    world: World,
    shows: Shows,
    scope: Scope,
    /// States that a search of the base may have.
    states: usize,
}

impl Permitted {
    /// Searches a base; `states` bounds that.
    ///
    /// # Errors
    /// As [`World::new`].
    pub fn of(base: &System, scope: &Scope, states: usize) -> Result<Permitted, String> {
        let mut world = World::new(base.clone(), scopes(scope).0)?;
        let shows = Shows::of(&mut world, states);
        Ok(Permitted { world, shows, scope: scope.clone(), states })
    }

    /// Whether the base breaks a rule of its own in some run. Its nodes then stop, and those of a divided form apart.
    pub fn breaks(&self) -> bool {
        !self.shows.report.violations.is_empty()
    }

    /// Compares all histories of a derived system within the same scope; `states` bounds the search. Where something seems to
    /// differ, the base is searched in a wider scope, for this comparison and all later ones.
    ///
    /// # Errors
    /// As [`World::new`].
    pub fn compare(&mut self, derived: &System, states: usize) -> Result<Compared, String> {
        let mut derived = World::new(derived.clone(), scopes(&self.scope).1)?;
        let first = compare(&self.shows, &self.world, &mut derived, states);
        if !first.verdict.refuted() || !widen(&mut self.world, &derived) {
            return Ok(first);
        }
        let more = Shows::of(&mut self.world, self.states.saturating_mul(MORE as usize));
        if more.report.stopped.is_some() {
            return Ok(first);
        }
        self.shows = more;
        Ok(compare(&self.shows, &self.world, &mut derived, states))
    }
}

/// A rule that breaks stops a node for good: the base may do so too, but not the derived system alone.
fn breaks(derived: &mut World, message: &str, moves: &[Move]) -> Difference {
    Difference {
        complete: false,
        history: format!("  a rule fails: {message}"),
        talk: format!("  a rule of `{}` fails: {message}\n", derived.system.protocol.name),
        moves: moves.to_vec(),
        story: derived.story(moves),
    }
}

/// A history that is none of the base's, with the way to it.
fn differs(
    permitted: &Shows,
    base: &World,
    derived: &mut World,
    shown: &Shown,
    complete: bool,
    moves: Vec<Move>,
) -> Difference {
    let all = if complete { &permitted.report.complete } else { &permitted.report.histories };
    let all: Vec<Shown> = all.iter().map(|h| Shown::of(base, h)).collect();
    Difference {
        complete,
        history: shown.tell(derived),
        talk: talk::tell(derived, &base.system.protocol.name, &moves, complete, Some(&all), false),
        story: derived.story(&moves),
        moves,
    }
}

/// Compares random runs with a base of which all is known, until so many moves were looked at.
fn held_against(permitted: &Shows, base: &World, derived: &mut World, seed: u64, most: usize) -> Compared {
    let before = derived.effort().0;
    let mut compared = Compared {
        verdict: Verdict::NotMatched { why: "random runs were compared".into() },
        states: (permitted.report.states, 0),
        contradicts: base.contradicted.clone(),
        open: [false, true],
        ..Compared::default()
    };
    let (mut known, mut length) = (BTreeSet::new(), 30);
    for number in 0.. {
        let looked = compared.states.1 + STEP * (derived.effort().0 - before);
        compared.looked = permitted.looked + looked;
        if looked >= most {
            break;
        }
        let run = whole_run(derived, length, &mut Dice::part(seed, number));
        length = length.max(run.moves.len());
        compared.states.1 += run.moves.len() + 1;
        if let Some(message) = &run.broken {
            if permitted.report.violations.is_empty() {
                compared.verdict = Verdict::Counterexample(Box::new(breaks(derived, message, &run.moves)));
                return compared;
            }
            continue;
        }
        let history = derived.history(run.state.history).clone();
        let shown = Shown::of(derived, &history);
        if !known.insert((run.ended, shown.clone())) {
            continue;
        }
        compared.histories.0 += 1;
        compared.histories.1 += usize::from(run.ended);
        let odd = |shown: &Shown, complete: bool| !permitted.permits(shown, complete);
        if odd(&shown, false) || run.ended && odd(&shown, true) {
            let small = shrink(derived, run.moves.clone(), 400, &mut &odd);
            let (moves, shown, complete) = small.unwrap_or((run.moves, shown, run.ended));
            let found = differs(permitted, base, derived, &shown, complete, moves);
            compared.verdict = Verdict::Counterexample(Box::new(found));
            return compared;
        }
        if run.ended {
            derived.answered_in(&history, &mut compared.answered);
        }
    }
    compared
}

fn compare(permitted: &Shows, base: &World, derived: &mut World, states: usize) -> Compared {
    let before = derived.effort().0;
    let (ours, theirs) = (search(derived, &options(states)), &permitted.report);
    let mut compared = Compared {
        verdict: Verdict::Matched,
        states: (theirs.states, ours.states),
        histories: (ours.histories.len(), ours.complete.len()),
        contradicts: base.contradicted.clone(),
        answered: BTreeMap::new(),
        taken: ours
            .histories
            .iter()
            .chain(&ours.complete)
            .map(|h| h.0.iter().filter(|op| op.taken).count())
            .max()
            .unwrap_or(0),
        answerable: BTreeMap::new(),
        open: [theirs.stopped.is_some(), ours.stopped.is_some()],
        looked: permitted.looked + ours.transitions + STEP * (derived.effort().0 - before),
        undecided: 0,
    };
    if ours.stopped.is_none() {
        theirs.complete.iter().for_each(|history| base.answered_in(history, &mut compared.answerable));
    }
    if let (Some(found), true) =
        (ours.violations.first(), theirs.violations.is_empty() && theirs.stopped.is_none())
    {
        compared.verdict = Verdict::Counterexample(Box::new(breaks(derived, &found.message, &found.moves)));
        return compared;
    }
    for (complete, histories) in [(false, &ours.histories), (true, &ours.complete)] {
        // Of several that differ the plainest is told.
        let mut odd: Option<(usize, &History, Shown)> = None;
        for history in histories {
            let shown = Shown::of(derived, history);
            if !permitted.permits(&shown, complete) {
                let size = shown.size();
                if odd.as_ref().is_none_or(|(least, ..)| size < *least) {
                    odd = Some((size, history, shown));
                }
            } else if complete {
                derived.answered_in(history, &mut compared.answered);
            }
        }
        if let Some((_, history, shown)) = odd {
            if let Some(why) = unfinished(theirs, "base") {
                compared.verdict = Verdict::NotMatched { why };
                continue;
            }
            let moves = sample::way_to(derived, history, complete, states);
            let found = differs(permitted, base, derived, &shown, complete, moves);
            compared.verdict = Verdict::Counterexample(Box::new(found));
            return compared;
        }
    }
    if let (Verdict::Matched, Some(why)) = (&compared.verdict, unfinished(&ours, "scaled protocol")) {
        compared.verdict = Verdict::NotMatched { why };
    }
    compared
}

fn unfinished(report: &Report, which: &str) -> Option<String> {
    let bound: Bound = report.stopped?;
    Some(format!("the search of the {which} was stopped by {bound} after {} states", report.states))
}

fn strongest(world: &World, report: &Report, complete: bool) -> Strongest {
    let histories = if complete { &report.complete } else { &report.histories };
    histories.iter().map(|h| Shown::of(world, h)).collect()
}
