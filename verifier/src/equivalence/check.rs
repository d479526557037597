//! Does a rewritten protocol behave as its base? Many small scopes, one after the other, within a budget.
//!
//! A single list of requests says little: two that never meet cannot tell a protocol from a broken one. So this tries many
//! *scripts* ([`super::script`]), each of them in many scopes ([`super::scopes`]). Arguments come from the workload generator
//! ([`crate::workload`]): the program's constants and their neighbours, few enough that keys meet, and parts of earlier answers.
//!
//! Of the base everything within a scope is seen; where that is too much, a smaller scope takes its place. The derived protocol
//! is gone through in all orders of events, too, or where it has too many in random ones, each held against all that the base
//! shows.
//!
//! These scripts are short. A fifth more goes to [long ones](super::deep), which grow for as long as they lead to something new, and a tenth
//! each to those that end with the same read twice, have one request from a second client, too, or meet a timer in one tick; and a fifth to [longer ones](super::lockstep) that are run once. If there are timers, another fifth goes to long runs of the long ones, with crashes.
//!
//! Where timers have to be held to a few firings, two thirds of the budget go to [long runs](super::long), in which they are not. There
//! are such runs, too, where instances send to each other or a majority is asked for: what can be gone through has one of them, or two.
//!
//! Last come [calls and durable events](super::effects), [random runs of concurrent clients](super::long::concurrent) where the
//! original is too large for two, lists with respelled texts, and lists that repeat a request to cross a constant.
//!
//! What is not known of the Rust around a program is read in several ways ([`crate::eval::symbol`]), one reading for each script.
//!
//! The budget is counted in what was looked at, not in time: a verdict is the same on every machine.
//!
//! **What is no pass.** If no run came to its end, or no request was ever answered, nothing was compared: that is *vacuous*. And
//! where timers fire a few times only, the base may leave any client waiting, so that a protocol which answers nobody shows nothing but
//! histories of the base. So it is *different*, too, if it never answers a request, not even in a scope of which all was seen and in which the base does.

mod stages;

use super::late::late;
use super::long::Trouble;
use super::scopes::layout;
use super::script::{Plan, script};
use super::{Compared, Difference, Verdict, Worlds, long};
use crate::eval::closed::none_guessed;
use crate::eval::ty::Ty;
use crate::eval::{Closed, Items, steps};
use crate::random::Dice;
use crate::workload::{Constants, Request, Requests};
use crate::world::coverage::{rule_text, silent, texts_of};
use crate::world::local::endless;
use crate::world::system::{plain, rules_of};
use crate::world::{Call, System, is_effect};
use anabranch_core::node::{self, Layout};
use anabranch_core::value::Value;
use anabranch_lang::expr::idents;
use anabranch_lang::ir::{Constant, Head, Protocol, Relation, RelationKind};
use anabranch_lang::print::print;
use stages::Stages;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// A protocol and the one that it was made from, as one reading has them.
#[derive(Clone)]
pub struct Two {
    /// What is permitted.
    pub base: System,
    /// What is asked about.
    pub derived: System,
    /// The base with `forget` rules that take their time, if it has any.
    pub late: Option<System>,
}

/// What is tried.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// How much is looked at in all: moves that are made in searches, a node's tick that was not met before for many.
    pub budget: usize,
    /// Other scripts.
    pub seed: u64,
    /// Instances by role. Others: see [`layout`].
    pub instances: BTreeMap<String, u32>,
    /// Partitions by role; two if nothing is said.
    pub partitions: BTreeMap<String, u32>,
    /// Requests in each script, if not as many as seem good.
    pub requests: Option<usize>,
    /// Clients in each script, if not one or two.
    pub clients: Option<usize>,
    /// Crashes in each script, if not none or one.
    pub crashes: Option<u32>,
    /// Timer rows that fire while anything else is under way.
    pub timers: Option<u32>,
    /// Timers of which at most so many rows fire in all.
    pub limits: BTreeMap<String, u32>,
    /// How often a client repeats a request that waits while nothing is under way.
    pub repeats: u32,
    /// A tick takes at most so many inputs.
    pub together: usize,
    /// At most so many scripts.
    pub scripts: Option<usize>,
    /// If there are any, these requests alone: of one client, unless there are to be more.
    pub asks: Vec<Call>,
    /// For sources: other defaults of params.
    pub defaults: BTreeMap<String, Constant>,
    /// For sources: params that are not made small.
    pub fixed: BTreeSet<String>,
}

/// Looked at in passing, as after each rewrite: some five seconds.
pub const QUICK: usize = 600_000;
/// Looked at where somebody asks for a comparison: less than a minute.
pub const USUAL: usize = 3_000_000;
/// Looked at where one asks for a long check: some minutes.
pub const LONG: usize = 20_000_000;

impl Default for Wanted {
    fn default() -> Wanted {
        Wanted {
            budget: QUICK,
            seed: 0,
            instances: BTreeMap::new(),
            partitions: BTreeMap::new(),
            requests: None,
            clients: None,
            crashes: None,
            timers: None,
            limits: BTreeMap::new(),
            repeats: 1,
            together: 1,
            scripts: None,
            defaults: BTreeMap::new(),
            fixed: BTreeSet::new(),
            asks: Vec::new(),
        }
    }
}

/// What came of it.
#[derive(Clone, Debug, Default)]
pub struct Checked {
    /// The first difference.
    pub different: Option<Difference>,
    /// Scripts that were gone through in all orders of events, and others.
    pub scripts: (usize, usize),
    /// They are those that were asked for.
    pub named: bool,
    /// Stages that options have switched off.
    pub left_out: Option<&'static str>,
    /// See [`System::unmodelled`].
    pub unmodelled: Vec<&'static str>,
    /// The most requests in one of them.
    pub longest: usize,
    /// The most clients in one of them.
    clients: usize,
    /// Histories of concurrent clients that were compared.
    concurrent: usize,
    /// Those of them that come from random runs of both protocols.
    raced: usize,
    /// Whether the options permit concurrent clients.
    expects_concurrency: bool,
    /// Whether the difference is one of calls or durable events.
    in_effects: bool,
    /// Constants of the rules that no list of repeated requests has crossed.
    not_crossed: BTreeSet<i128>,
    /// Functions that took too many steps to interpret. They are among the `symbols`.
    expensive: BTreeSet<String>,
    /// The most requests that nodes took in a history that was compared.
    taken: usize,
    /// What options have asked for, and no run had.
    pub missed: Vec<String>,
    /// Requests that were answered in long runs which stayed undecided. That compares nothing, but they are not withheld.
    uncompared: BTreeSet<String>,
    /// Requests after which a long run was too large to go on.
    too_large: BTreeSet<String>,
    /// Of the others: why the first was not.
    pub open: Option<String>,
    /// States of base and derived protocol.
    pub states: (usize, usize),
    /// Histories, and complete ones.
    pub histories: (usize, usize),
    /// By request: how often it was asked, and in how many histories it was answered.
    pub requests: BTreeMap<String, (usize, usize)>,
    /// Requests that the base answers in a scope in which all was seen of the derived protocol.
    pub answerable: BTreeSet<String>,
    /// Requests that got an answer other than a refusal.
    pub served: BTreeSet<String>,
    /// Pairs of requests, the lesser name first, that two clients never sent in a history that was compared.
    pub unmet: BTreeSet<(String, String)>,
    /// Crashes were part of it.
    pub crashes: bool,
    /// Timers fired a few times at most, since there is no end otherwise.
    pub limited: bool,
    /// Long runs that were compared beside these.
    pub long: usize,
    /// Random runs, long or short, that could be shown neither to be like one of the base, nor to differ.
    pub undecided: usize,
    /// [Long lists](super::lockstep) that were run once.
    pub lockstep: usize,
    /// Params that had other values than their own where it was found.
    pub params: BTreeMap<String, Value>,
    /// All values that params had.
    pub values: BTreeMap<String, BTreeSet<Value>>,
    /// What the difference rests on.
    pub evidence: Evidence,
    /// Rules of the derived protocol that never gave anything: role and text.
    pub silent: Vec<String>,
    /// The nodes were compiled ones, which do not tell of all rules.
    pub compiled: bool,
    /// Its messages that were never sent. That is known also where rules are compiled.
    pub unsent: BTreeSet<String>,
    /// Its durable events and calls that occurred in no run whose effects were compared.
    pub events: Vec<String>,
    /// By role of the base: the numbers of instances that were tried.
    pub sizes: BTreeMap<String, BTreeSet<u32>>,
    /// By role of the derived protocol that is partitioned: into how many.
    pub partitions: BTreeMap<String, u32>,
    /// The longest time that passed between two requests, in milliseconds.
    pub pause: u64,
    /// Among the silent rules are all that the rewrite has made: what it does was not seen.
    pub unused: bool,
    /// Functions and machines that could not be run.
    pub symbols: Vec<String>,
    /// Expressions that would panic in some run, and were given a value instead.
    pub panics: Vec<String>,
    /// Those that would in the derived protocol alone.
    pub new_panics: Vec<String>,
    /// A request that the base answers twice, and differently.
    pub contradicts: Option<String>,
    /// The rules that answer it.
    pub answering: Vec<String>,
    /// Moves that were made.
    pub looked: usize,
    /// All that stops a node of the base in some run.
    pub breaks: BTreeSet<String>,
    /// The same of the derived protocol.
    pub derived_breaks: BTreeSet<String>,
}

/// What was seen of the base, where it never showed what the derived protocol did.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Evidence {
    /// All orders of events.
    #[default]
    AllOrders,
    /// All in which the client lets the nodes come to rest before each request.
    AtRest,
    /// So many long runs.
    Sample(usize),
}

/// The judgement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Judgement {
    /// No difference.
    Matched,
    /// A difference.
    Different,
    /// Nothing was compared.
    Vacuous,
    /// Requests were named, and not all that may come of them was seen; or one sets off too much to be compared at all; or no
    /// history of concurrent clients was compared ([`Checked::lacks_only_concurrency`]).
    Incomplete,
}

impl Checked {
    /// The values that params had, in words, if there are params.
    pub fn params_text(&self) -> Option<String> {
        let one = |(name, values): (&String, &BTreeSet<Value>)| {
            format!(
                "{name} = {}",
                Vec::from_iter(values.iter().map(|value| format!("{value:?}"))).join(" or ")
            )
        };
        (!self.values.is_empty()).then(|| Vec::from_iter(self.values.iter().map(one)).join(", "))
    }

    /// What it comes to.
    pub fn judgement(&self) -> Judgement {
        if self.lacks_only_concurrency() { Judgement::Incomplete } else { self.judgement_of_compared() }
    }

    /// Whether the verdict is incomplete only because no history of concurrent clients was compared. All else matched.
    pub fn lacks_only_concurrency(&self) -> bool {
        self.lacks_concurrency() && self.judgement_of_compared() == Judgement::Matched
    }

    fn lacks_concurrency(&self) -> bool {
        self.expects_concurrency && self.concurrent == 0
    }

    /// The verdict, whether or not the histories that were compared include concurrent ones.
    fn judgement_of_compared(&self) -> Judgement {
        // Who names the requests may mean their refusal.
        let answered = !self.served.is_empty() || self.named && !self.refused().is_empty();
        match () {
            () if self.different.is_some() || !self.withheld().is_empty() => Judgement::Different,
            () if !self.new_panics.is_empty() || self.stops_alone().is_some() => Judgement::Different,
            () if self.endless() => Judgement::Vacuous,
            () if self.is_too_large() || self.named && self.open.is_some() => Judgement::Incomplete,
            () if self.histories.1 == 0 || !answered || self.unused => Judgement::Vacuous,
            () if !self.missed.is_empty() => Judgement::Vacuous,
            () => Judgement::Matched,
        }
    }

    /// Whether the size of runs is why no answer to some request was compared.
    fn is_too_large(&self) -> bool {
        self.unanswered().iter().any(|name| self.too_large.contains(*name))
    }

    /// What was asked for by number, and never happened.
    fn lacks(&self, wanted: &Wanted) -> Vec<String> {
        let (clients, asks) = (wanted.clients.unwrap_or(0), wanted.asks.len());
        let all = [
            (self.clients < clients, format!("{clients} clients")),
            (
                self.taken < asks,
                format!("more than {} of the {asks} requests, because a client waits forever", self.taken),
            ),
        ];
        all.into_iter().filter_map(|(lacks, what)| lacks.then_some(what)).collect()
    }

    /// Whether the base does something for ever, as far as one can see. That stops all of its rules, and the part that a rewrite makes goes on.
    fn endless(&self) -> bool {
        self.breaks.contains(&endless())
    }

    /// What stops a node of the derived protocol, if nothing has stopped one of the base.
    fn stops_alone(&self) -> Option<&String> {
        self.derived_breaks.first().filter(|_| self.breaks.is_empty())
    }

    /// The reason that is told if the base stops.
    fn stops(&self) -> Option<&String> {
        self.breaks.get(&endless()).or(self.breaks.first())
    }

    /// Requests that were never answered. Where a list was named, only its own count.
    pub fn unanswered(&self) -> Vec<&str> {
        self.requests
            .iter()
            .filter(|(_, (_, answered))| *answered == 0)
            .map(|(name, _)| name.as_str())
            .collect()
    }

    /// Requests whose only answers were refusals.
    pub fn refused(&self) -> Vec<&str> {
        let answered = self.requests.iter().filter(|(_, (_, answered))| *answered > 0);
        answered.map(|(name, _)| name.as_str()).filter(|name| !self.served.contains(*name)).collect()
    }

    /// Requests that only the base answers.
    fn withheld(&self) -> Vec<&str> {
        self.unanswered()
            .into_iter()
            .filter(|name| self.answerable.contains(*name) && !self.uncompared.contains(*name))
            .collect()
    }

    /// What was covered, in a line or two, without the verdict.
    pub fn covered(&self) -> String {
        self.coverage().join("; ")
    }

    /// What was covered, as one short phrase per aspect.
    fn coverage(&self) -> Vec<String> {
        let (all, some) = self.scripts;
        let mut out = vec![format!(
            "{} histories from {} selected sequences of up to {} requests",
            self.histories.0,
            all + some,
            self.longest
        )];
        let orders = match (all, some) {
            (_, 0) => "all interleavings".to_string(),
            (0, _) => "some interleavings".to_string(),
            _ => format!("all interleavings of {all} sequences, some of the other {some}"),
        };
        out.push(format!("{orders}, {} crashes", if self.crashes { "with" } else { "without" }));
        if self.limited {
            out.push("each timer fired at most a few times".to_string());
        }
        if self.long + self.lockstep > 0 {
            let timers = if self.limited { ", in which timers fire freely" } else { "" };
            out.push(format!("{} additional long runs{timers}", self.long + self.lockstep));
        }
        if self.raced > 0 {
            out.push(format!("{} histories of concurrent clients from random runs", self.raced));
        }
        if self.lacks_concurrency() {
            out.push("no history of concurrent clients".to_string());
        }
        if self.undecided > 0 {
            out.push(format!(
                "{} random runs were undecided, as is every run in which a crash makes the client time out",
                self.undecided
            ));
        }
        if let Some(why) = self.stops() {
            let unless = if self.symbols.is_empty() { "" } else { ", which your functions may rule out" };
            out.push(format!(
                "runs in which the original halts are compared up to that point ({why}){unless}"
            ));
        }
        out
    }

    /// How many instances of each role there were: `1 or 2 front, 3 witness`.
    pub fn instances(&self) -> String {
        let size = |(role, sizes): (&String, &BTreeSet<u32>)| {
            format!("{} {role}", sizes.iter().map(u32::to_string).collect::<Vec<_>>().join(" or "))
        };
        self.sizes.iter().map(size).collect::<Vec<_>>().join(", ")
    }

    /// For programs.
    pub fn json(&self) -> serde_json::Value {
        serde_json::json!({
            "verdict": match self.judgement() {
                Judgement::Matched => "matched",
                Judgement::Different => "counterexample",
                Judgement::Vacuous => "vacuous",
                Judgement::Incomplete => "incomplete",
            },
            "scripts": { "all_orders": self.scripts.0, "some_orders": self.scripts.1 },
            "longest_script": self.longest,
            "long_runs": self.long + self.lockstep,
            "undecided_runs": self.undecided,
            "states": { "base": self.states.0, "derived": self.states.1 },
            "histories": { "finite": self.histories.0, "complete": self.histories.1 },
            "concurrent_histories": self.concurrent,
            "constants_not_crossed": Vec::from_iter(self.not_crossed.iter().map(i128::to_string)),
            "never_answered": self.unanswered(),
            "never_from_two_clients": self.unmet,
            "too_large": self.too_large,
            "only_refused": self.refused(),
            "answered_by_base_alone": self.withheld(),
            "base_answers_twice": self.contradicts,
            "events_not_compared": self.events,
            "crashes": self.crashes,
            "timers_limited": self.limited,
            "missed": self.missed,
            "left_out": self.left_out,
            "left_to_random_runs": self.unmodelled,
            "report": self.to_string(),
            "silent_rules": self.silent,
            "never_sent": self.unsent,
            "instances": self.sizes,
            "partitions": self.partitions,
            "symbols": self.symbols,
            "panics": self.panics,
            "base_stops": self.stops(),
            "derived_stops": self.derived_breaks.first().or(self.new_panics.first()),
            "params": BTreeMap::from_iter(self.params.iter().map(|(name, value)| (name, format!("{value:?}")))),
            "difference": self.different.as_ref().map(|found| found.talk.clone()),
        })
    }

    /// Whether a stage that may look at so much in all is over.
    fn is_done(&self, until: usize) -> bool {
        self.looked >= until || self.different.is_some()
    }

    /// Compares long runs until so much was looked at. Every pair of requests has its turn, and one more follows now and then.
    fn long_runs(
        &mut self,
        mut pair: Worlds,
        requests: &Requests,
        roles: &[usize],
        wanted: &Wanted,
        until: usize,
        in_turns: bool,
    ) -> Result<(), String> {
        let mut spare = Vec::new();
        if in_turns && !self.is_done(until) {
            let (mut dice, layout) = (Dice::new(wanted.seed), &pair.base.system.layout);
            let calls = script(requests, Plan::alone(0), layout, roles, &mut dice).remove(0);
            spare = long::spare(&mut pair.base, calls, &mut dice)?;
        }
        while !self.is_done(until) {
            let (mut dice, kinds) = (Dice::part(!wanted.seed, self.long as u64), requests.all.len());
            let first = [Some(self.long % kinds), Some(self.long / kinds % kinds), None];
            let plan =
                Plan { first, requests: wanted.requests.unwrap_or(dice.within(2, 3)), ..Plan::alone(0) };
            let calls = script(requests, plan, &pair.base.system.layout, roles, &mut dice).remove(0);
            let trouble = if wanted.crashes == Some(0) { Trouble::Delays } else { Trouble::Any };
            self.long_run(&mut pair, calls, requests.pause(&mut dice), trouble, &spare, &mut dice)?;
        }
        Ok(())
    }

    fn long_run(
        &mut self,
        pair: &mut Worlds,
        calls: Vec<Call>,
        pause: u64,
        trouble: Trouble,
        spare: &[u64],
        dice: &mut Dice,
    ) -> Result<(), String> {
        let outcome = long::compare(pair, (calls, pause), trouble, spare, dice)?;
        self.add_long(pair, outcome);
        Ok(())
    }

    fn add_long(&mut self, pair: &Worlds, mut outcome: long::Outcome) {
        if outcome.undecided {
            self.uncompared.extend(std::mem::take(&mut outcome.answered).into_keys());
        }
        self.count(pair.derived.scope.clients[0].iter().map(|call| call.request.clone()), &outcome.answered);
        self.saw(pair);
        self.long += 1;
        self.undecided += usize::from(outcome.undecided);
        self.looked += outcome.looked + FIXED;
        if let Some((found, runs)) = outcome.different {
            (self.evidence, self.different) = (Evidence::Sample(runs), Some(found));
        }
    }

    /// Long runs of some lists, in turn, each with a crash, until so much more was looked at. Where timers are held to a few firings the base
    /// may leave a client waiting, too: so only here it shows that what a crash took is not repaired.
    fn repairs(
        &mut self,
        pair: &mut Worlds,
        lists: &[Vec<Call>],
        more: usize,
        dice: &mut Dice,
    ) -> Result<(), String> {
        let until = self.looked + more;
        for calls in lists.iter().cycle() {
            if self.is_done(until) {
                break;
            }
            pair.mirror(dice.percent(50));
            self.long_run(pair, calls.clone(), 0, Trouble::Loss, &[], dice)?;
        }
        Ok(())
    }

    /// Notes the size of a pair that has been compared, and what was sent.
    fn saw(&mut self, Worlds { base, derived }: &Worlds) {
        self.too_large.extend(base.too_large.union(&derived.too_large).cloned());
        self.pause = self.pause.max(base.scope.pause);
        self.params.clone_from(&base.system.params);
        self.params.extend(derived.system.params.clone());
        for (role, size) in base.system.protocol.roles.iter().zip(&base.system.layout.roles) {
            self.sizes.entry(role.name.clone()).or_default().insert(size.instances);
        }
        let roles = derived.system.protocol.roles.iter().zip(&derived.system.layout.roles);
        for (role, size) in roles.filter(|(role, _)| role.partitioned) {
            self.partitions.insert(role.name.clone(), size.partitions);
        }
        if !self.unsent.is_empty() {
            let sent: BTreeSet<_> =
                derived.messages.all().iter().map(|m| derived.facts.get(m.fact).rel).collect();
            sent.iter().for_each(|rel| _ = self.unsent.remove(&derived.system.protocol.relation(*rel).name));
        }
    }

    fn count(&mut self, asked: impl IntoIterator<Item = String>, answered: &BTreeMap<String, bool>) {
        self.served.extend(answered.iter().filter(|(_, served)| **served).map(|(name, _)| name.clone()));
        for request in asked {
            let answered = answered.contains_key(&request);
            let count = self.requests.entry(request).or_default();
            *count = (count.0 + 1, count.1 + usize::from(answered));
        }
    }

    /// Notes the pairs of requests that different clients have sent in a compared history.
    fn met(&mut self, script: &[Vec<Call>]) {
        let [one, others @ ..] = script else { return };
        for (a, b) in one.iter().flat_map(|a| others.iter().flatten().map(|b| (&a.request, &b.request))) {
            self.unmet.remove(&(a.min(b).clone(), a.max(b).clone()));
        }
    }

    fn add(&mut self, script: &[Vec<Call>], compared: Compared) {
        self.looked += compared.looked + FIXED;
        self.longest = self.longest.max(script.iter().map(Vec::len).sum());
        self.clients = self.clients.max(script.len());
        self.taken = self.taken.max(compared.taken);
        if !compared.open[0] {
            self.met(script);
        }
        if script.len() > 1 && !compared.answered.is_empty() {
            self.concurrent += compared.histories.0.saturating_sub(compared.undecided);
        }
        self.states.0 += compared.states.0;
        self.states.1 += compared.states.1;
        self.histories.0 += compared.histories.0;
        self.histories.1 += compared.histories.1;
        self.contradicts = self.contradicts.take().or(compared.contradicts.clone());
        self.answerable.extend(compared.answerable.into_keys());
        self.undecided += compared.undecided;
        self.count(script.iter().flatten().map(|call| call.request.clone()), &compared.answered);
        match compared.verdict {
            Verdict::Matched => self.scripts.0 += 1,
            Verdict::NotMatched { why } => {
                self.scripts.1 += 1;
                self.open.get_or_insert(why);
            }
            Verdict::Counterexample(found) => self.different = Some(*found),
        }
    }
}

impl fmt::Display for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.judgement() {
            Judgement::Matched => {
                writeln!(f, "matched: no difference found in a bounded scope")?;
                self.coverage().iter().try_for_each(|line| writeln!(f, "  {line}"))?;
            }
            Judgement::Different => match &self.different {
                Some(found) => {
                    let base = match self.evidence {
                        Evidence::Sample(runs) => format!(
                            "in any of {runs} runs with the same client pauses (in which timers fire) and the same faults"
                        ),
                        Evidence::AtRest => {
                            "in any run in which all messages arrive before the client's next request".into()
                        }
                        Evidence::AllOrders => "in any run of this scope".into(),
                    };
                    let what = match self.in_effects {
                        true => "calls or durable events distinguish",
                        false => "clients can distinguish",
                    };
                    writeln!(
                        f,
                        "DIFFERENT: {what} this protocol from the original\n  the original did not produce the following history {base}"
                    )?;
                    write!(f, "{}", found.talk)?;
                    if !self.params.is_empty() {
                        let each =
                            self.params.iter().map(|(name, value)| format!(" --param {name}={value:?}"));
                        writeln!(
                            f,
                            "  large params were reduced in both protocols:{}",
                            each.collect::<String>()
                        )?;
                    }
                    writeln!(f, "steps that lead to it:\n{}", found.story)?;
                }
                None if let Some(why) = self.stops_alone() => {
                    writeln!(
                        f,
                        "DIFFERENT: a node halts in some run, but no node of the original did\n  cause: {why}\n  help: run `verify` on each protocol to see how, and whether the original has the same bug"
                    )?;
                }
                None if !self.new_panics.is_empty() => {
                    let panics = self.new_panics.join("`, `");
                    writeln!(
                        f,
                        "DIFFERENT: an expression panics in some run, but in no run of the original\n  expression: `{panics}`"
                    )?;
                }
                None => {
                    let requests = self.withheld().join("`, `");
                    writeln!(f, "DIFFERENT: the original answers `{requests}`, but this protocol never did")?;
                }
            },
            Judgement::Incomplete if self.lacks_only_concurrency() => {
                writeln!(
                    f,
                    "INCOMPLETE: no difference found, but no history of concurrent clients was compared"
                )?;
                self.coverage().iter().try_for_each(|line| writeln!(f, "  {line}"))?;
                writeln!(
                    f,
                    "  help: name concurrent requests with `verify --against --ask --clients 2`, or raise `--max-states` and omit `--seeds`"
                )?;
            }
            Judgement::Incomplete if self.is_too_large() => writeln!(
                f,
                "INCOMPLETE: a request causes too much work to compare\n  help: bound the work with a param, and give that param a small value"
            )?,
            Judgement::Incomplete => writeln!(
                f,
                "INCOMPLETE: these requests have too many interleavings, so only some were compared\n  help: raise `--max-states`, or bound timers with `--firings`"
            )?,
            Judgement::Vacuous if self.endless() => {
                writeln!(
                    f,
                    "VACUOUS: in the original, {}\n  nothing after that point was compared",
                    endless()
                )?;
            }
            Judgement::Vacuous if self.unused => {
                writeln!(f, "VACUOUS: no rule that the rewrite added or partitioned ever fired")?;
            }
            Judgement::Vacuous if !self.missed.is_empty() && !self.served.is_empty() => {
                writeln!(f, "VACUOUS: no compared run had {}", self.missed.join(", or "))?;
            }
            Judgement::Vacuous if !self.refused().is_empty() => {
                writeln!(
                    f,
                    "VACUOUS: all responses were refusals\n  help: use `--ask` to give requests that succeed"
                )?;
            }
            Judgement::Vacuous => {
                writeln!(f, "VACUOUS: no request was answered in a complete run, so nothing was compared")?;
            }
        }
        if self.different.is_none() {
            let (base, derived) = self.states;
            writeln!(
                f,
                "  instances: {}\n  explored: {base} states of the original, {derived} of the scaled protocol; {} complete histories",
                self.instances(),
                self.histories.1
            )?;
            if !self.partitions.is_empty() {
                let each: Vec<String> =
                    self.partitions.iter().map(|(role, n)| format!("{n} of {role}")).collect();
                writeln!(f, "  partitions: {}", each.join(", "))?;
            }
            self.left_out.iter().try_for_each(|what| writeln!(f, "  left out: {what}"))?;
            if !self.too_large.is_empty() {
                let requests = Vec::from_iter(self.too_large.iter().cloned()).join(", ");
                writeln!(f, "  runs were truncated at {} rows or messages, after: {requests}", long::ROWS)?;
            }
            if !self.unmet.is_empty() {
                let some = Vec::from_iter(self.unmet.iter().take(8).map(|(a, b)| format!("{a} with {b}")));
                let more = self.unmet.len() - some.len();
                let more = if more > 0 { format!(", and {more} more") } else { String::new() };
                writeln!(f, "  never sent concurrently by two clients: {}{more}", some.join(", "))?;
            }
            self.params_text().iter().try_for_each(|text| writeln!(f, "  params: {text}"))?;
            if !self.unmodelled.is_empty() {
                writeln!(f, "  covered only by simulation (`verify`): {}", self.unmodelled.join("; "))?;
            }
            if self.pause > 0 {
                writeln!(f, "  `now_ms()` advanced only between requests, by up to {} ms", self.pause)?;
            }
            if !self.events.is_empty() {
                writeln!(f, "  durable events and calls that were not compared: {}", self.events.join(", "))?;
            }
            if !self.not_crossed.is_empty() {
                let some = Vec::from_iter(self.not_crossed.iter().take(8).map(i128::to_string));
                let more = self.not_crossed.len() - some.len();
                let more = if more > 0 { format!(", and {more} more") } else { String::new() };
                writeln!(f, "  constants not crossed by repeating a request: {}{more}", some.join(", "))?;
            }
            if !self.unsent.is_empty() {
                writeln!(f, "  never sent: {}", Vec::from_iter(self.unsent.iter().cloned()).join(", "))?;
            }
        }
        if self.different.is_none() && !self.refused().is_empty() {
            writeln!(f, "  only refused: {}", self.refused().join(", "))?;
        }
        if self.different.is_none() && !self.unanswered().is_empty() {
            let ended = if self.histories.1 == 0 { " in a complete run" } else { "" };
            writeln!(f, "  never answered{ended}: {}", self.unanswered().join(", "))?;
        }
        if self.different.is_none() && !self.silent.is_empty() {
            let which = if self.compiled { " (`<=` rules are not tracked)" } else { "" };
            writeln!(f, "  rules that never fired{which}: {}", self.silent.len())?;
            for rule in self.silent.iter().take(8) {
                writeln!(f, "    {rule}")?;
            }
            if self.silent.len() > 8 {
                writeln!(f, "    and {} more", self.silent.len() - 8)?;
            }
        }
        if self.judgement() == Judgement::Matched && !self.unsent.is_empty() && !self.named {
            writeln!(
                f,
                "  help: behaviour that never occurred was not compared; reach it with `verify --against --ask`"
            )?;
        }
        if !self.symbols.is_empty() {
            writeln!(f, "  treated as uninterpreted functions: {}", self.symbols.join(", "))?;
        }
        for expression in &self.panics {
            writeln!(f, "  assumed not to panic, although it would in some runs: {expression}")?;
        }
        if let Some(why) = self.stops() {
            let unless = if self.symbols.is_empty() { "" } else { ", unless your functions rule it out" };
            writeln!(
                f,
                "  warning: the original itself halts in some runs ({why}). Its parts would halt separately, so fix that first{unless}"
            )?;
        }
        if let Some(request) = &self.contradicts {
            writeln!(
                f,
                "  the original may give two different responses to a request such as `{request}` (with `resend`: to its retry)\n  assumed: it does not matter which response arrives first"
            )?;
            self.answering.iter().try_for_each(|rule| writeln!(f, "    {rule}"))?;
        }
        Ok(())
    }
}

/// Compares two protocols in many small scopes. `two` gives them as a reading of their symbols has them; where all is known there
/// is one reading. `requests` are those of the base.
///
/// # Errors
/// What does not fit: a timer's or a role's name, or a construct that the abstract world does not know.
pub fn check(
    two: &dyn Fn(u64) -> Two,
    readings: u64,
    requests: &Requests,
    wanted: &Wanted,
) -> Result<Checked, String> {
    // Made when first needed: a large protocol takes a while.
    let all: Vec<OnceCell<Two>> = (0..readings.max(1)).map(|_| OnceCell::new()).collect();
    let read = |variant: usize| all[variant].get_or_init(|| two(variant as u64));
    let (base, derived) = (read(0).base.protocol.clone(), read(0).derived.protocol.clone());
    fits(&base, &derived, wanted)?;
    // Small scopes do not reach large limits, and would not tell two of them apart.
    let Two { base: System { params: ours, .. }, derived: System { params: theirs, .. }, .. } = read(0);
    if let Some(name) = ours.keys().find(|name| theirs.get(*name).is_some_and(|value| *value != ours[*name]))
    {
        return Err(format!(
            "the param `{name}` has different defaults in `{}` and `{}`: rewrite again, or set it for both with `--param`",
            base.name, derived.name
        ));
    }
    let mut checked = Checked { named: !wanted.asks.is_empty(), ..Checked::default() };
    checked.unmodelled = read(0).derived.unmodelled();
    if requests.all.is_empty() {
        return Ok(checked);
    }
    let sends = derived.rules.iter().filter_map(|rule| match rule.head {
        Head::Send { rel, .. } => Some(derived.relation(rel)),
        _ => None,
    });
    checked.unsent = sends.filter(|r| r.call.is_none()).map(|r| r.name.clone()).collect();
    checked.events = derived.relations.iter().filter(|r| is_effect(r)).map(|r| r.name.clone()).collect();
    checked.expects_concurrency = !checked.named && wanted.clients != Some(1) && wanted.requests != Some(1);
    if !checked.named {
        let names = || requests.all.iter().map(|request| &request.name);
        checked.unmet =
            names().flat_map(|a| names().map(move |b| (a.min(b).clone(), a.max(b).clone()))).collect();
    }
    // Rules of which nodes do not tell count as fired from the beginning.
    let watched = silent([&read(0).derived].into_iter());
    Stages::new(&read, all.len(), requests, wanted)?.run(&mut checked)?;
    checked.missed = checked.lacks(wanted);
    if !checked.named {
        requests.all.iter().for_each(|request| _ = checked.requests.entry(request.name.clone()).or_default());
    }
    for Two { base, derived, late } in all.iter().filter_map(OnceCell::get) {
        let breaks = |system: &System| system.breaks.lock().expect("nothing panics with it").clone();
        checked.breaks.extend([base].into_iter().chain(late).flat_map(breaks));
        checked.derived_breaks.extend(breaks(derived));
        for (name, value) in base.params.iter().chain(&derived.params) {
            checked.values.entry(name.clone()).or_default().insert(value.clone());
        }
    }
    let differs = checked.different.is_some();
    checked.params.retain(|name, value| differs && ours.get(name).or(theirs.get(name)) != Some(value));
    let answers = |rule: &usize| {
        let request = base.rules[*rule].head.relation().map(|rel| &base.relation(rel).name);
        request.is_some() && request == checked.contradicts.as_ref()
    };
    checked.answering = (0..base.rules.len()).filter(answers).map(|rule| rule_text(&base, rule)).collect();
    let silent = silent(all.iter().filter_map(OnceCell::get).map(|two| &two.derived));
    let mut made: Vec<usize> =
        watched.iter().copied().filter(|rule| is_made(&base, &derived, *rule)).collect();
    if made.is_empty() {
        // Partitioning makes no rule; it changes where those of its role run.
        let divided = |role: &anabranch_lang::ir::Role| {
            role.partitioned && base.roles.iter().any(|r| r.name == role.name && !r.partitioned)
        };
        made.extend(watched.into_iter().filter(|rule| divided(derived.role(derived.rules[*rule].role))));
    }
    checked.unused = !made.is_empty() && made.iter().all(|rule| silent.contains(rule));
    checked.silent = texts_of(&derived, silent);
    Ok(checked)
}

/// Whether the protocols have the roles and timers that are spoken of.
fn fits(base: &Protocol, derived: &Protocol, wanted: &Wanted) -> Result<(), String> {
    let role = |name: &String| base.roles.iter().chain(&derived.roles).any(|r| r.name == *name);
    if let Some(name) = wanted.instances.keys().chain(wanted.partitions.keys()).find(|name| !role(name)) {
        return Err(format!("there is no role `{name}`"));
    }
    crate::world::sizes::have_timers(&[base, derived], &wanted.limits)
}

/// Whether a rule runs in a role, or writes a relation, that the base does not have.
fn is_made(base: &Protocol, derived: &Protocol, rule: usize) -> bool {
    let rule = &derived.rules[rule];
    let role = &derived.role(rule.role).name;
    let head = rule.head.relation().map(|head| &derived.relation(head).name);
    !base.roles.iter().any(|known| known.name == *role)
        || head.is_some_and(|head| !base.relations.iter().any(|known| known.name == *head))
}

/// Compares two compiled protocols. Parameters that have no default get their values from `params`.
///
/// # Errors
/// As [`check`].
pub fn of_compiled(
    base: &'static dyn node::Protocol,
    derived: &'static dyn node::Protocol,
    params: &BTreeMap<String, Value>,
    wanted: &Wanted,
) -> Result<Checked, String> {
    let system = |descriptor: &'static dyn node::Protocol, params: &BTreeMap<String, Value>| {
        let (mut params, declared) = (params.clone(), descriptor.params());
        params.retain(|name, _| declared.iter().any(|param| param.name == name));
        let layout = layout(&rules_of(descriptor, &params)?, &wanted.instances, &wanted.partitions);
        let sizes: Vec<u32> = layout.roles.iter().map(|r| r.instances).collect();
        let system = System::compiled(descriptor, &sizes, params)?.sized(layout);
        // Compiled nodes draw by the place of an expression, which is another in each protocol.
        Ok::<System, String>(if system.draws() { system.on_executor() } else { system })
    };
    let two = Two { base: system(base, params)?, derived: system(derived, params)?, late: None };
    let both = [&*two.base.protocol, &*two.derived.protocol];
    let defaults = two.base.params.clone().into_iter().chain(two.derived.params.clone());
    let few = few(&both, defaults.filter(|(name, _)| !params.contains_key(name)).collect());
    let other = few.into_iter().chain(params.clone()).collect();
    let other = Two { base: system(base, &other)?, derived: system(derived, &other)?, late: None };
    // One that was changed by hand may have numbers of its own.
    let mut constants = Constants::of(both[0]).and(both[1]);
    constants.set(params);
    let places = places(&two.base.protocol, &two.derived.protocol, wanted);
    let requests = Requests::new(Request::all(base), &constants, places);
    let compiled = !two.derived.draws();
    let readings =
        1 + u64::from(other.base.params != two.base.params || other.derived.params != two.derived.params);
    let two = |reading| if reading == 0 { two.clone() } else { other.clone() };
    Ok(Checked { compiled, ..check(&two, readings, &requests, wanted)? })
}

/// The places over which keys are to spread: those of the base, and after them those of the derived protocol, whose partitions are
/// told apart by keys alone.
fn places(base: &Protocol, derived: &Protocol, wanted: &Wanted) -> Arc<Layout> {
    let mut all = layout(base, &wanted.instances, &wanted.partitions);
    all.roles.extend(layout(derived, &wanted.instances, &wanted.partitions).roles);
    Arc::new(all)
}

/// Parameters that count to more than small scopes come to, with a number that these reach: `keep = 10_000` slots are never more
/// than was kept. It is the least that every `require` is known to permit.
fn few(protocols: &[&Protocol], defaults: BTreeMap<String, Value>) -> BTreeMap<String, Value> {
    const SMALL: i128 = 8;
    let large = defaults.into_iter().filter(|(_, value)| matches!(value, Value::Int(n) if *n > SMALL));
    let least = |name: &str| (1..=SMALL).find(|n| protocols.iter().all(|p| p.permits(name, *n)));
    large.filter_map(|(name, _)| least(&name).map(|n| (name, Value::Int(n)))).collect()
}

/// What a script costs besides its moves.
const FIXED: usize = 100;

/// How many readings of symbols are tried.
const READINGS: u64 = 5;

/// [`of_sources`] for two files that may differ in anything, so that nothing can be taken for the same unknown function in both.
///
/// # Errors
/// As there; and what cannot be run.
pub fn of_files(
    base: &Protocol,
    derived: &Protocol,
    items: &Items,
    wanted: &Wanted,
) -> Result<Checked, String> {
    let [ours, theirs] = [base, derived].map(|p| {
        let types = |r: &Relation| {
            let RelationKind::Request(request) = &r.kind else { return None };
            let all = r.columns.iter().chain(&request.reply).map(|column| &column.ty).chain(&request.error);
            Some((r.name.clone(), Vec::from_iter(all.map(|ty| Ty::parse(ty, p)))))
        };
        Vec::from_iter(p.relations.iter().filter_map(types))
    });
    if let Some((name, _)) = ours.iter().find(|request| !theirs.contains(request)) {
        return Err(format!(
            "`{}` has no request `{name}` with the same types as in the original protocol",
            derived.name
        ));
    }
    for p in [base, derived] {
        Closed::require_exact(p, items)?;
        let layout = layout(p, &wanted.instances, &wanted.partitions);
        System::with_symbols(plain(Arc::new(p.clone()))?, items, 0, layout, &BTreeMap::new())
            .meets_requirements()?;
    }
    let mut checked = of_sources(base, derived, items, wanted)?;
    // One file may call an expensive function whose work the other does in another way. Only its real results tell whether they agree.
    let [ours, theirs] = [base, derived].map(|p| {
        let mut words = BTreeSet::new();
        idents(&print(p).parse().unwrap_or_default(), &mut words);
        words
    });
    let one_sided = |path: &String| path.split("::").any(|name| ours.contains(name) != theirs.contains(name));
    if checked.judgement() == Judgement::Different && checked.expensive.iter().any(one_sided) {
        checked = interpreted(base, derived, items, wanted)?;
    }
    none_guessed(checked.symbols.iter().filter(|name| !checked.expensive.contains(*name))).map(|()| checked)
}

/// Compares two protocols as they are written, without compiling anything. `items` is the Rust around them. A function
/// is uninterpreted for the arguments on which it takes too many steps.
///
/// # Errors
/// As [`check`]; and what the protocols say that does not run yet.
pub fn of_sources(
    base: &Protocol,
    derived: &Protocol,
    items: &Items,
    wanted: &Wanted,
) -> Result<Checked, String> {
    let (checked, expensive) = steps::limited(|| interpreted(base, derived, items, wanted));
    let mut checked = checked?;
    checked.symbols =
        BTreeSet::from_iter(checked.symbols.iter().chain(&expensive).cloned()).into_iter().collect();
    Ok(Checked { expensive, ..checked })
}

/// [`of_sources`] without a bound on the steps of a function.
fn interpreted(
    base: &Protocol,
    derived: &Protocol,
    items: &Items,
    wanted: &Wanted,
) -> Result<Checked, String> {
    let deployed = |mut p: Protocol| {
        for param in &mut p.params {
            param.default = wanted.defaults.get(&param.name).cloned().or(param.default.take());
        }
        plain(Arc::new(p))
    };
    let (base, derived) = (deployed(base.clone())?, deployed(derived.clone())?);
    [&base, &derived].into_iter().for_each(|p| Closed::learn(p, items));
    let all = items.requests(&base);
    let sizes = layout(&base, &wanted.instances, &wanted.partitions);
    let mut constants = Constants::of(&base).and(&derived);
    [&base, &derived].into_iter().flat_map(|p| items.used_by(p)).for_each(|body| constants.tokens(body));
    let requests = Requests::new(all, &constants, places(&base, &derived, wanted));
    let closed = Closed::with_symbols(&base, items, 0);
    if let Some(what) = &closed.unsupported {
        return Err(format!(
            "{what} cannot be run from the source; `verify --against` compares compiled protocols"
        ));
    }
    let mut defaults = Closed::with_symbols(&derived, items, 0).defaults();
    defaults.extend(closed.defaults());
    let mut few = few(&[&base, &derived], defaults);
    few.retain(|name, _| !wanted.fixed.contains(name));
    let late = late(&base).map(Arc::new);
    late.iter().for_each(|p| Closed::learn(p, items));
    let mut own = items.clone();
    own.panics = Arc::default();
    let two = |reading: u64| {
        let given = if reading % 2 == 1 { few.clone() } else { BTreeMap::new() };
        let system =
            |p: &Arc<Protocol>, items, sizes| System::with_symbols(p.clone(), items, reading, sizes, &given);
        let late = late.as_ref().map(|late| system(late, items, sizes.clone()));
        Two {
            base: system(&base, items, sizes.clone()),
            derived: system(&derived, &own, Layout::default()),
            late,
        }
    };
    let symbols = closed.symbols();
    let readings = if symbols.is_empty() { 1 + u64::from(!few.is_empty()) } else { READINGS };
    let mut checked = check(&two, readings, &requests, wanted)?;
    let [before, after, guessed] = [&items.panics, &own.panics, &items.guessed]
        .map(|seen| seen.lock().map(|mut seen| std::mem::take(&mut *seen)).unwrap_or_default());
    checked.symbols = symbols.union(&guessed).cloned().collect();
    // Rules are rewritten, and their texts with them: one that is missing may be any of the others.
    if before.is_subset(&after) {
        checked.new_panics = after.difference(&before).cloned().collect();
    }
    checked.panics = before.union(&after).filter(|e| !checked.new_panics.contains(e)).cloned().collect();
    Ok(checked)
}
