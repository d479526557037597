//! Validates a *local* step: a rewrite which promises that every tick of a node stays the same.
//!
//! The role runs before and after the step in the [reference interpreter](crate::interp), from the same [random states and
//! inputs](sampler). Each tick must derive the same rows, send the same messages and responses, and leave the same state and
//! timers. The states need not be reachable, since such a promise holds for all of them. So one trial reaches rules that take
//! a long history in a [comparison of whole protocols](crate::equivalence).

mod sampler;

use crate::engine::{Answer, Engine, Facts, Input, Outcome, ROWS, catch_quietly};
use crate::eval::{Closed, Items, closed, steps};
use crate::interp::Interp;
use crate::model::SetupError;
use crate::model::sizes::layout;
use crate::model::system::plain;
use crate::random::Rng;
use crate::workload::BEGIN_MS;
use anabranch_core::node::{Ids, Layout, NodePosition, Setup, TickArgs};
use anabranch_core::value::Value;
use anabranch_lang::ir::query::body_vars;
use anabranch_lang::ir::{Literal, Pattern, Protocol, RelId, RoleId, Rule, RuleId};
use anabranch_lang::print::rule_text;
use sampler::Sampler;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;

/// The minimum number of trials.
const TRIALS: usize = 200;
/// Trials continue up to this number while a changed rule has fired in fewer than [`FIRINGS`] of them.
const MAX_TRIALS: usize = 2000;
const FIRINGS: usize = 40;
/// Ticks in one trial. Only the first has `start`.
const TICKS: u64 = 3;
/// How many [interpretations](crate::eval::symbol) of uninterpreted functions are used.
const READINGS: u64 = 3;

/// The result of [`validate`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Validation {
    /// This number of ticks agreed, and every rule that the step changes fired.
    Same(usize),
    /// Describes a state and inputs for which the two versions differ.
    Different(String),
    /// No difference was found, but part of the step was not examined, for this reason.
    Incomplete(String),
}

/// Runs a role of two versions of a protocol on the same random states and inputs. `items` is the Rust around the protocol.
///
/// # Errors
/// If a version lacks the role, or cannot be run from source.
pub fn validate(
    before: &Protocol,
    after: &Protocol,
    role: &str,
    items: &Items,
    seed: u64,
) -> Result<Validation, SetupError> {
    let mut items = items.clone();
    (items.panics, items.guessed) = Default::default();
    let (before, after) = (plain(Arc::new(before.clone()))?, plain(Arc::new(after.clone()))?);
    [&before, &after].into_iter().for_each(|p| Closed::learn(p, &items));
    let layout = Arc::new(layout(&before, &BTreeMap::new(), &BTreeMap::new()));
    let validator = Validator {
        versions: [Version::new(&before, role, &items)?, Version::new(&after, role, &items)?],
        variables: common_variables(&before, &after),
        layout,
        items: &items,
    };
    Ok(steps::limited(|| validator.run(seed)).0)
}

/// The names of the variables before the step, except those that a `let` binds after it: the step may have added that `let`.
fn common_variables(before: &Protocol, after: &Protocol) -> BTreeSet<String> {
    let variables = before.rules.iter().flat_map(|rule| body_vars(&rule.body));
    let mut names = BTreeSet::from_iter(variables.map(|variable| variable.name.clone()));
    for literal in after.rules.iter().flat_map(|rule| &rule.body) {
        if let Literal::Let(Pattern::Var(variable), value) = literal
            && value.holes.is_empty()
        {
            names.remove(&variable.name);
        }
    }
    names
}

/// A role before or after the step.
struct Version {
    protocol: Arc<Protocol>,
    role: RoleId,
    /// The protocol's expressions, for each reading.
    leaves: Vec<Arc<Closed>>,
}

impl Version {
    fn new(protocol: &Arc<Protocol>, role: &str, items: &Items) -> Result<Version, SetupError> {
        let index = protocol.roles.iter().position(|r| r.name == role);
        let role = RoleId(index.ok_or_else(|| SetupError::UnknownRole(role.into()))? as u32);
        let leaves =
            Vec::from_iter((0..READINGS).map(|n| Arc::new(Closed::with_symbols(protocol, items, n))));
        match &leaves[0].unsupported {
            Some(what) => Err(SetupError::Unsupported(format!("{what} cannot be run from the source"))),
            None => Ok(Version { protocol: protocol.clone(), role, leaves }),
        }
    }

    fn rules(&self) -> impl Iterator<Item = (RuleId, &Rule, String)> {
        self.protocol.rules_of(self.role).map(|(id, rule)| (id, rule, rule_text(&self.protocol, rule)))
    }

    /// The role's relation of this name.
    fn find(&self, name: &str) -> Option<RelId> {
        let index = self.protocol.relations.iter().position(|r| r.role == Some(self.role) && r.name == name);
        index.map(|index| RelId(index as u32))
    }

    /// Translates facts of another version, whose relations have other numbers.
    fn import(&self, other: &Version, facts: &Facts) -> Facts {
        let own = |rel: &RelId| self.find(&other.protocol.relation(*rel).name);
        facts.iter().filter_map(|(rel, rows)| Some((own(rel)?, rows.clone()))).collect()
    }

    fn lines(&self, facts: &Facts) -> Vec<(RelId, String)> {
        let rows = facts.iter().flat_map(|(rel, rows)| rows.iter().map(move |row| (*rel, row)));
        rows.map(|(rel, row)| (rel, self.fact(rel, row))).collect()
    }

    fn fact(&self, rel: RelId, row: &[Value]) -> String {
        let values = Vec::from_iter(row.iter().map(|value| format!("{value:?}")));
        format!("{}({})", self.protocol.relation(rel).name, values.join(", "))
    }

    /// Describes a tick's effects, one line for each fact. Relations that the `other` version lacks are left out.
    fn effects(&self, other: &Version, outcome: &Outcome, node: &Interp) -> BTreeSet<String> {
        let mut lines = BTreeSet::from_iter(outcome.deferred.then(|| "needs a deferred tick".to_string()));
        for (verb, facts) in [("derives", &outcome.facts), ("stores", &node.resting())] {
            let is_shared = |rel: &RelId| other.find(&self.protocol.relation(*rel).name).is_some();
            let shared = self.lines(facts).into_iter().filter(|(rel, _)| is_shared(rel));
            lines.extend(shared.map(|(_, fact)| format!("{verb} {fact}")));
        }
        for (sent, copies) in &outcome.sent {
            let copies = if *copies > 1 { format!(", up to {copies} times") } else { String::new() };
            lines.insert(format!("sends {} to instance {}{copies}", self.fact(sent.rel, &sent.row), sent.to));
        }
        for answered in &outcome.answered {
            let (verb, values) = match &answered.answer {
                Answer::Reply(row) => ("replies", row.clone()),
                Answer::Refuse(error) => ("refuses", vec![error.clone()]),
                Answer::Redirect(to) => ("redirects", vec![Value::Int((*to).into())]),
            };
            let row = [vec![Value::Req(answered.req)], values].concat();
            lines.insert(format!("{verb} {}", self.fact(answered.rel, &row)));
        }
        let timers = outcome.waiting.iter();
        lines.extend(timers.map(|w| format!("sets {} for {} ms", self.fact(w.timer, &w.row), w.due_ms)));
        lines
    }
}

struct Validator<'a> {
    versions: [Version; 2],
    /// Generated values depend on these variables alone.
    variables: BTreeSet<String>,
    layout: Arc<Layout>,
    items: &'a Items,
}

impl Validator<'_> {
    fn run(&self, seed: u64) -> Validation {
        let [before, after] = &self.versions;
        let kept = BTreeSet::from_iter(after.rules().map(|(.., text)| text));
        let changed = Vec::from_iter(before.rules().filter(|(.., text)| !kept.contains(text)));
        let mut firings = BTreeMap::from_iter(changed.iter().map(|(id, ..)| (*id, 0)));
        let rules = Vec::from_iter(changed.iter().map(|(_, rule, _)| *rule));
        let mut sampler = Sampler::new(&before.protocol, before.role, &rules, self.items, &self.layout);
        // An uninterpreted expression is known by its text, which the step may have changed.
        let same_symbols = before.leaves[0].symbols() == after.leaves[0].symbols();
        let (mut ticks, mut undecided) = (0, false);
        for trial in 0..MAX_TRIALS {
            if trial >= TRIALS && firings.values().all(|n| *n >= FIRINGS) {
                break;
            }
            let mut rng = Rng::part(seed, trial as u64);
            sampler.choose_values(&mut rng);
            let watched = firings.keys().copied().collect();
            // The evaluator panics on values that fit no declared type, which a random state may hold.
            let Ok(result) = catch_quietly(|| self.trial(&sampler, watched, &mut rng)) else { continue };
            ticks += result.ticks;
            result.fired.iter().for_each(|rule| *firings.entry(*rule).or_default() += 1);
            match result.difference {
                Some(text) if same_symbols && !result.guessed => return Validation::Different(text),
                difference => undecided |= difference.is_some(),
            }
        }
        match changed.iter().find(|(id, ..)| firings[id] == 0) {
            _ if undecided => {
                Validation::Incomplete("it changes an expression that cannot be interpreted".into())
            }
            Some((.., text)) => {
                let text = Vec::from_iter(text.split_whitespace()).join(" ");
                Validation::Incomplete(format!("`{text}` never fired"))
            }
            None => Validation::Same(ticks),
        }
    }

    fn node(&self, version: &Version, reading: usize, instance: u32) -> Interp {
        let (protocol, leaves) = (&version.protocol, &version.leaves[reading]);
        let mut params = leaves.defaults();
        for param in &protocol.params {
            params.entry(param.name.clone()).or_insert_with(|| closed::usual(&param.ty, protocol));
        }
        let position = NodePosition { role: version.role.0 as u16, instance, partition: 0 };
        let setup = Setup { ids: Ids::Hashed, ..Setup::first(self.layout.clone(), position) };
        let mut node = Interp::new(protocol.clone(), leaves.clone(), &setup, &params);
        node.bound(ROWS);
        node.generate_from(self.variables.clone());
        node
    }

    /// Runs both versions for a few ticks from one state.
    fn trial(&self, sampler: &Sampler<'_>, watched: BTreeSet<RuleId>, rng: &mut Rng) -> Trial {
        let [before, after] = &self.versions;
        let instances = self.layout.roles[before.role.index()].instances as usize;
        let (reading, instance) = (rng.below(READINGS as usize), rng.below(instances) as u32);
        let [mut old, mut new] = [before, after].map(|version| self.node(version, reading, instance));
        let (state, incarnation) = (sampler.state(rng), rng.within(1, 2) as u64);
        self.guesses();
        new.restart(incarnation, after.import(before, &state), Default::default());
        let mut guessed_after = self.guesses();
        old.restart(incarnation, state.clone(), Default::default());
        let mut guessed_before = self.guesses();
        old.watch(watched);
        let listed = |facts: &Facts| {
            let facts = Vec::from_iter(before.lines(facts).into_iter().map(|(_, fact)| fact));
            if facts.is_empty() { "nothing".into() } else { facts.join(", ") }
        };
        let (mut trial, mut inputs, mut deferred) = (Trial::default(), Vec::new(), false);
        for tick in 0..TICKS {
            let args = TickArgs { now_ms: BEGIN_MS + tick, seed: rng.word() };
            let arrived = if deferred { Facts::new() } else { sampler.inputs(&old.resting(), rng) };
            let ours = new.tick(&Input { arrived: after.import(before, &arrived), ..Input::empty(args) });
            guessed_after.extend(self.guesses());
            let input = Input { arrived, ..Input::empty(args) };
            let theirs = old.tick(&input);
            inputs.push(input.arrived);
            guessed_before.extend(self.guesses());
            trial.guessed = !guessed_before.is_empty() && guessed_before != guessed_after;
            // A random state may violate a key. The step promises nothing about a node that halts.
            let Ok(theirs) = theirs else { break };
            let expected = before.effects(after, &theirs, &old);
            let found = match ours {
                Ok(ours) => after.effects(before, &ours, &new),
                // A new event may exceed the bound on rows, which only this test has.
                Err(broken) if crate::engine::is_endless(&broken) => break,
                Err(broken) => BTreeSet::from([format!("halts: {}", broken.message)]),
            };
            if expected != found {
                let mut text = format!("  state: {}\n", listed(&state));
                for (number, input) in inputs.iter().enumerate() {
                    let _ = writeln!(text, "  inputs of tick {}: {}", number + 1, listed(input));
                }
                for (when, only) in [("before", &expected - &found), ("after", &found - &expected)] {
                    only.iter().take(4).for_each(|line| _ = writeln!(text, "  only {when} the step: {line}"));
                }
                trial.difference = Some(text);
                break;
            }
            trial.ticks += 1;
            trial.fired.extend(old.fired());
            deferred = theirs.deferred;
        }
        trial
    }

    /// The expressions for which the evaluator has invented a value since the last call, because they panic or cannot
    /// be run.
    fn guesses(&self) -> BTreeSet<String> {
        let taken = [&self.items.panics, &self.items.guessed]
            .map(|seen| seen.lock().map(|mut seen| std::mem::take(&mut *seen)).unwrap_or_default());
        taken.into_iter().flatten().collect()
    }
}

#[derive(Default)]
struct Trial {
    /// Ticks that agreed.
    ticks: usize,
    /// The changed rules that fired in them.
    fired: Vec<RuleId>,
    difference: Option<String>,
    /// Whether values were invented for different expressions in the two versions, which may explain the difference.
    guessed: bool,
}
