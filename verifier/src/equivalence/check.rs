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
//! to those that end with the same read twice, and a fifth to [longer ones](super::lockstep) that are run once. If there are timers, another fifth goes to long runs of the long ones, with crashes.
//!
//! Where timers have to be held to a few firings, two thirds of the budget go to [long runs](super::long), in which they are not. There
//! are such runs, too, where instances send to each other: what can be gone through has one of them, or two.
//!
//! What is not known of the Rust around a program is read in several ways ([`crate::eval::symbol`]), one reading for each script.
//!
//! The budget is counted in what was looked at, not in time: a verdict is the same on every machine.
//!
//! **What is no pass.** If no run came to its end, or no request was ever answered, nothing was compared: that is *vacuous*. And
//! where timers fire a few times only, the base may leave any client waiting, so that a protocol which answers nobody shows nothing but
//! histories of the base. So it is *different*, too, if it never answers a request, not even in a scope of which all was seen and in which the base does.

use super::course::{Course, Turn};
use super::late::late;
use super::lockstep::Parting;
use super::long::Trouble;
use super::scopes::{Weather, each_role, layout, needed, sizes, timers, weathers};
use super::script::{Plan, across, owed, plans, script};
use super::{Budget, Compared, Difference, Pair, Verdict, Worlds, deep, lockstep, long, some_or_all};
use crate::eval::items::schema;
use crate::eval::ty::Ty;
use crate::eval::{Closed, Items};
use crate::explore::command::{dealt, have_places, outlast_clients};
use crate::random::Dice;
use crate::workload::{Constants, Request, Requests};
use crate::world::flow::draws_apart;
use crate::world::local::endless;
use crate::world::system::{plain, rules_of};
use crate::world::{Call, Scope, System};
use anabranch_core::node::{self, Layout};
use anabranch_core::value::Value;
use anabranch_dsl::ir::{Head, Protocol, RelationKind, RoleId};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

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
    /// The most requests in one of them.
    pub longest: usize,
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
    /// Crashes were part of it.
    pub crashes: bool,
    /// Timers fired a few times at most, since there is no end otherwise.
    pub limited: bool,
    /// Long runs that were compared beside these.
    pub long: usize,
    /// [Long lists](super::lockstep) that were run once.
    pub lockstep: usize,
    /// The difference is one of long runs.
    pub sampled: bool,
    /// It is one only for a client that lets the nodes come to rest before each request.
    pub settled: bool,
    /// Rules of the derived protocol that never gave anything: role and text.
    pub silent: Vec<String>,
    /// The nodes were compiled ones, which do not tell of all rules.
    pub compiled: bool,
    /// Its messages that were never sent. That is known also where rules are compiled.
    pub unsent: BTreeSet<String>,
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
    /// Requests were named, and not all that may come of them was seen.
    Incomplete,
}

impl Checked {
    /// What it comes to.
    pub fn judgement(&self) -> Judgement {
        let answered = self.requests.values().any(|(_, answered)| *answered > 0);
        match () {
            () if self.different.is_some() || !self.withheld().is_empty() => Judgement::Different,
            () if !self.new_panics.is_empty() => Judgement::Different,
            () if self.endless() => Judgement::Vacuous,
            () if self.named && self.open.is_some() => Judgement::Incomplete,
            () if self.histories.1 == 0 || !answered || self.unused => Judgement::Vacuous,
            () => Judgement::Matched,
        }
    }

    /// Whether the base does something for ever, as far as one can see. That stops all of its rules, and the part that a rewrite makes goes on.
    fn endless(&self) -> bool {
        self.breaks.contains(&endless())
    }

    /// The reason that is told if the base stops.
    fn stops(&self) -> Option<&String> {
        self.breaks.get(&endless()).or(self.breaks.first())
    }

    /// Requests that were asked and never answered.
    pub fn unanswered(&self) -> Vec<&str> {
        self.requests
            .iter()
            .filter(|(_, (_, answered))| *answered == 0)
            .map(|(name, _)| name.as_str())
            .collect()
    }

    /// Those of them that the base answers.
    fn withheld(&self) -> Vec<&str> {
        self.unanswered().into_iter().filter(|name| self.answerable.contains(*name)).collect()
    }

    /// What was covered, in a line or two, without the verdict.
    pub fn covered(&self) -> String {
        let (all, some) = self.scripts;
        let mut out = format!(
            "{} histories of {} chosen lists of up to {} requests",
            self.histories.0,
            all + some,
            self.longest
        );
        out += match (all, some) {
            (_, 0) => " in all orders of events",
            (0, _) => " in some orders of events",
            _ => "",
        };
        if all > 0 && some > 0 {
            out += &format!(" ({all} of them in all orders of events)");
        }
        out += if self.crashes { ", with crashes" } else { ", without crashes" };
        out += if self.limited { ", each timer firing a few times at most" } else { "" };
        if self.long + self.lockstep > 0 {
            out += &format!(", and {} long runs", self.long + self.lockstep);
            out += if self.limited { " in which timers fire freely" } else { "" };
        }
        if let Some(why) = self.stops() {
            out += &format!("; runs in which the base itself stops are compared up to there ({why})");
            out += if self.symbols.is_empty() { "" } else { ", which your functions may rule out" };
        }
        out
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
            "states": { "base": self.states.0, "derived": self.states.1 },
            "histories": { "finite": self.histories.0, "complete": self.histories.1 },
            "never_answered": self.unanswered(),
            "answered_by_base_alone": self.withheld(),
            "silent_rules": self.silent,
            "never_sent": self.unsent,
            "instances": self.sizes,
            "partitions": self.partitions,
            "symbols": self.symbols,
            "panics": self.panics,
            "base_stops": self.stops(),
            "difference": self.different.as_ref().map(|found| found.talk.clone()),
        })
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
        if in_turns && self.looked < until && self.different.is_none() {
            let (mut dice, layout) = (Dice::new(wanted.seed), &pair.base.system.layout);
            let calls = script(requests, Plan::alone(0), layout, roles, &mut dice).remove(0);
            spare = long::spare(&mut pair.base, calls, &mut dice)?;
        }
        while self.looked < until && self.different.is_none() {
            let (mut dice, kinds) = (Dice::part(!wanted.seed, self.long as u64), requests.all.len());
            let first = [Some(self.long % kinds), Some(self.long / kinds % kinds), None];
            let plan =
                Plan { first, requests: wanted.requests.unwrap_or(dice.within(2, 3)), ..Plan::alone(0) };
            let calls = script(requests, plan, &pair.base.system.layout, roles, &mut dice).remove(0);
            let trouble = if wanted.crashes == Some(0) { Trouble::Delays } else { Trouble::Any };
            self.long_run(&mut pair, (calls, requests.pause(&mut dice)), trouble, &spare, &mut dice)?;
        }
        Ok(())
    }

    fn long_run(
        &mut self,
        pair: &mut Worlds,
        (calls, pause): (Vec<Call>, u64),
        trouble: Trouble,
        spare: &[u64],
        dice: &mut Dice,
    ) -> Result<(), String> {
        let asked: Vec<String> = calls.iter().map(|call| call.request.clone()).collect();
        let outcome = long::compare(pair, (calls, pause), trouble, spare, dice)?;
        self.count(asked, &outcome.answered);
        self.saw(pair);
        self.long += 1;
        self.looked += outcome.looked + FIXED;
        (self.sampled, self.different) = (outcome.different.is_some(), outcome.different);
        Ok(())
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
            if self.looked >= until || self.different.is_some() {
                break;
            }
            pair.mirror(dice.percent(50));
            self.long_run(pair, (calls.clone(), 0), Trouble::Loss, &[], dice)?;
        }
        Ok(())
    }

    /// Notes the size of a pair that has been compared, and what was sent.
    fn saw(&mut self, Worlds { base, derived }: &Worlds) {
        self.pause = self.pause.max(base.scope.pause);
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

    fn count(&mut self, asked: impl IntoIterator<Item = String>, answered: &BTreeSet<String>) {
        for request in asked {
            let answered = answered.contains(&request);
            let count = self.requests.entry(request).or_default();
            *count = (count.0 + 1, count.1 + usize::from(answered));
        }
    }

    fn add(&mut self, script: &[Vec<Call>], compared: Compared) {
        self.looked += compared.looked + FIXED;
        self.longest = self.longest.max(script.iter().map(Vec::len).sum());
        self.states.0 += compared.states.0;
        self.states.1 += compared.states.1;
        self.histories.0 += compared.histories.0;
        self.histories.1 += compared.histories.1;
        self.contradicts = self.contradicts.take().or(compared.contradicts.clone());
        self.answerable.extend(compared.answerable);
        self.breaks.extend(compared.breaks);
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
            Judgement::Matched => writeln!(f, "matched: no difference in {}", self.covered())?,
            Judgement::Different => match &self.different {
                Some(found) => {
                    let base = match self.sampled {
                        true => format!(
                            "showed in none of {} runs with the same pauses of the client, in which timers fire, and the same faults",
                            long::SAMPLE
                        ),
                        false if self.settled => {
                            "never shows, if all messages arrive before the client asks again".into()
                        }
                        false => "never shows".into(),
                    };
                    writeln!(f, "DIFFERENT: what clients see here, the base {base}")?;
                    write!(f, "{}", found.talk)?;
                    writeln!(f, "how it came about:\n{}", found.story)?;
                }
                None if !self.new_panics.is_empty() => {
                    let panics = self.new_panics.join("`, `");
                    writeln!(f, "DIFFERENT: `{panics}` panics in some run, and did in no run of the base")?;
                }
                None => {
                    let requests = self.withheld().join("`, `");
                    writeln!(f, "DIFFERENT: the base answers `{requests}`, and this protocol did in no run")?;
                }
            },
            Judgement::Incomplete => writeln!(
                f,
                "INCOMPLETE: these requests have too many orders of events, so only a few were compared: raise `--max-states`, or bound timers by `--firings`"
            )?,
            Judgement::Vacuous if self.endless() => {
                writeln!(f, "VACUOUS: {} of the base, so what comes after it was not compared", endless())?;
            }
            Judgement::Vacuous if self.unused => {
                writeln!(
                    f,
                    "VACUOUS: no rule that the rewrite has made or partitioned gave anything, so it was not compared"
                )?;
            }
            Judgement::Vacuous => {
                writeln!(
                    f,
                    "VACUOUS: no request was answered in a run that came to its end, so nothing was compared"
                )?;
            }
        }
        let size = |(role, sizes): (&String, &BTreeSet<u32>)| {
            format!("{} {role}", sizes.iter().map(u32::to_string).collect::<Vec<_>>().join(" or "))
        };
        if self.different.is_none() {
            let ((base, derived), sizes) = (self.states, self.sizes.iter().map(size).collect::<Vec<_>>());
            writeln!(
                f,
                "  looked at: {}; {base} states of the base, {derived} of the derived protocol; {} complete histories",
                sizes.join(", "),
                self.histories.1
            )?;
            if !self.partitions.is_empty() {
                let each: Vec<String> =
                    self.partitions.iter().map(|(role, n)| format!("{n} of {role}")).collect();
                writeln!(f, "  partitions: {}", each.join(", "))?;
            }
            if self.pause > 0 {
                writeln!(f, "  `now_ms()` went on between requests only, by up to {} ms", self.pause)?;
            }
            if !self.unsent.is_empty() {
                writeln!(f, "  never sent: {}", Vec::from_iter(self.unsent.iter().cloned()).join(", "))?;
            }
        }
        if self.different.is_none() && !self.unanswered().is_empty() {
            let ended = if self.histories.1 == 0 { " in a run that came to its end" } else { "" };
            writeln!(f, "  never answered{ended}: {}", self.unanswered().join(", "))?;
        }
        if self.different.is_none() && !self.silent.is_empty() {
            let which = if self.compiled { " (those with `<=` are not watched)" } else { "" };
            writeln!(f, "  rules that never gave anything{which}: {}", self.silent.len())?;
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
                "  what never happened was not compared: name requests that reach it by `verify --against --ask`"
            )?;
        }
        if !self.symbols.is_empty() {
            writeln!(f, "  taken for any function of their arguments: {}", self.symbols.join(", "))?;
        }
        for expression in &self.panics {
            writeln!(f, "  would panic in some runs, which is taken on trust not to happen: {expression}")?;
        }
        if let (Some(why), Judgement::Different) = (self.stops(), self.judgement()) {
            writeln!(
                f,
                "  the base itself stops in some runs ({why}): mend that first, since its parts stop apart"
            )?;
        }
        if let Some(request) = &self.contradicts {
            writeln!(
                f,
                "  the base may answer a `{request}` twice and differently (with `resend`: a repeat), and which answer comes first is taken on trust"
            )?;
            self.answering.iter().try_for_each(|rule| writeln!(f, "    {rule}"))?;
        }
        Ok(())
    }
}

/// How large a search is, roughly: the place of its size among all; requests, clients, at how many moments nodes may crash, and how
/// often timers fire.
type Shape = (usize, [usize; 4]);

/// Whether what was too large is no larger than something.
fn too_large(known: &[Shape], shape: &Shape) -> bool {
    known.iter().any(|(size, all)| *size == shape.0 && all.iter().zip(&shape.1).all(|(a, b)| a <= b))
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
    let mut checked = Checked { named: !wanted.asks.is_empty(), ..Checked::default() };
    if requests.all.is_empty() {
        return Ok(checked);
    }
    let sends = derived.rules.iter().filter_map(|rule| match rule.head {
        Head::Send { rel, .. } => Some(derived.relation(rel)),
        _ => None,
    });
    checked.unsent = sends.filter(|r| r.call.is_none()).map(|r| r.name.clone()).collect();
    let place = |name: &str| {
        let found =
            base.relations.iter().find(|r| r.name == name && matches!(r.kind, RelationKind::Request(_)));
        found.and_then(|r| r.role).map_or(0, RoleId::index)
    };
    let roles: Vec<usize> = requests.all.iter().map(|r| place(&r.name)).collect();
    let sizes = sizes(wanted, &base, &derived)?;
    let sized = |size: &BTreeMap<String, u32>, base: &System, derived: &System| {
        let sized =
            |system: &System| system.clone().sized(layout(&system.protocol, size, &wanted.partitions));
        Worlds::new(&Pair { base: sized(base), derived: sized(derived), scope: Scope::default() })
    };
    let made = |(size, variant): (usize, usize), late: bool| {
        let two = read(variant);
        let base = if late { two.late.as_ref()? } else { &two.base };
        Some(sized(&sizes[size], base, &two.derived))
    };
    let worlds = |same| made(same, false).expect("each has a base");
    let states = (wanted.budget / 20).clamp(3000, 30_000);
    // A search of a base goes no further. What its nodes do is found out once, so this is not said in states alone.
    let patience = wanted.budget.clamp(50_000, 500_000);

    // What it takes to find out about timers is bounded, and does not count.
    let smallest = sizes.iter().position(|size| size.values().all(|n| *n == 1)).unwrap_or(0);
    let mut small = worlds((smallest, 0))?;
    small.base.patience = patience;
    let of_layout = |size: usize| layout(&base, &sizes[size], &wanted.partitions);
    let alone = (0..requests.all.len().min(4)).map(|request| {
        let mut dice = Dice::new(wanted.seed);
        script(requests, Plan::alone(request), &of_layout(smallest), &roles, &mut dice).remove(0).remove(0)
    });
    let (needed, ends) = needed(&mut small, &alone.collect::<Vec<Call>>(), wanted, states / 4)?;
    let course = Course::new(plans(requests, wanted), weathers(&base, &needed, ends, wanted), wanted);
    checked.limited = !ends;
    drop(small);

    let mut budget = wanted.budget;
    let free = wanted.asks.is_empty() && wanted.scripts.is_none() && wanted.clients.is_none_or(|n| n == 1);
    let peers = base.roles.iter().zip(0..).any(|(role, id)| {
        base.has_peers(RoleId(id))
            && !wanted.instances.contains_key(&role.name)
            && base.several_instances(&role.name) > 1
    });
    if (!ends || peers) && free {
        let sixteenth = if ends { budget / 48 } else { budget / 24 };
        budget /= if ends { 1 } else { 3 };
        // Instances of each role, the reading, whether in turns, and the share in sixteenths. Where a node is alone, no other makes up for it.
        let other = 1 % all.len();
        let kinds = [
            (2, 0, false, 2),
            (1, 0, false, 2),
            (2, 0, true, 7),
            (3, 0, true, 1),
            (3, 0, false, 2),
            (2, other, false, 2),
        ];
        let mut until = 0;
        for (size, reading, in_turns, share) in kinds {
            let size = each_role(wanted, &base, &derived, &|_| size).unwrap_or_else(|_| sizes[0].clone());
            let pair = sized(&size, &read(reading).base, &read(reading).derived)?;
            until += share * sixteenth;
            checked.long_runs(pair, requests, &roles, wanted, until, in_turns)?;
        }
    }
    let long = std::mem::take(&mut checked.looked);

    let draws = if draws_apart(&base) { 2 } else { 1 };
    let scope = |clients: &[Vec<Call>], plan: Plan, weather: &Weather| Scope {
        clients: clients.to_vec(),
        crashes: plan.crashes,
        timers: plan.timers,
        limits: weather.firings.clone(),
        anew: weather.anew.clone(),
        frail: weather.frail.clone(),
        still: weather.still,
        unhurried: true,
        draws,
        repeats: wanted.repeats,
        // Requests of two clients may come together: whoever counts or numbers them tells the difference.
        together: if plan.clients > 1 && plan.crashes == 0 {
            wanted.together.max(2)
        } else {
            wanted.together
        },
        ..Scope::default()
    };
    let forgets: Vec<String> = outlast_clients(&read(0).base, &Scope::default());
    // `same` is the size and the reading of the pair.
    let compare = |pair: &mut Worlds, same, scope: &Scope, budget: Budget, last: bool, seed: u64| {
        pair.again(scope)?;
        let mut compared = some_or_all(pair, budget, states / 3, last, seed);
        // A crash that has no part in it would send the reader the wrong way.
        if compared.verdict.refuted() && scope.crashes > 0 {
            pair.again(&Scope { crashes: 0, anew: BTreeMap::new(), ..scope.clone() })?;
            let plain = some_or_all(pair, budget, states / 3, false, seed);
            if plain.verdict.refuted() {
                compared = plain;
            }
        }
        if compared.verdict.refuted()
            && let Some(late) = made(same, true)
        {
            let mut late = late?;
            late.mirror(pair.base.system.mirrored);
            // A `forget` may never happen, also when all has come to rest.
            late.again(&Scope { settled: false, ..scope.clone() })?;
            let budget = Budget { base: 8 * budget.base, ..budget };
            let again = some_or_all(&mut late, budget, states / 3, false, seed);
            compared.looked += again.looked;
            // What could not be gone through takes nothing back.
            if !again.open[0] {
                compared = Compared { looked: compared.looked, ..again };
            }
        }
        // Rules that have forgotten a request answer it anew, which no client lives to see.
        let may_fire =
            |timer: &String| scope.limits.get(timer) != Some(&0) || scope.anew.get(timer) > Some(&0);
        let repeated = |name: &str| {
            base.relations
                .iter()
                .any(|r| r.name == name && matches!(&r.kind, RelationKind::Request(q) if q.resend))
        };
        compared.contradicts.take_if(|request| repeated(request) && forgets.iter().any(may_fire));
        Ok::<Compared, String>(compared)
    };
    // Requests that were chosen are compared in the first weather: with the timers that it takes to answer.
    let chosen = |clients: &[Vec<Call>], crashes: u32, pause: u64| {
        let timers = wanted.timers.unwrap_or(0);
        let plan = Plan { clients: clients.len(), crashes, timers, ..Plan::alone(0) };
        Scope { pause, ..scope(clients, plan, &course.weathers(&plan)[0]) }
    };
    let partitioned = derived.roles.iter().any(|role| role.partitioned);
    let named = |size: &usize| checked.named && have_places(&wanted.asks, &base, &of_layout(*size));
    let named: Vec<usize> = (0..sizes.len()).filter(named).collect();
    if checked.named && named.is_empty() {
        return Err(
            "a request names an instance that is not there\n  help: `--nodes ROLE=N` gives more".into()
        );
    }
    let pauses: Vec<u64> = [0].into_iter().chain(requests.spans().last().map(|span| span + 1)).collect();
    for size in named {
        let lists = dealt(&wanted.asks, wanted.clients.unwrap_or(1), &base, &of_layout(size));
        let ways = [false, true].into_iter().take(1 + usize::from(partitioned));
        let ways = ways.flat_map(|way| pauses.iter().map(move |pause| (way, *pause)));
        for ((mirrored, pause), clients) in
            ways.flat_map(|way| lists.iter().map(move |list| (way, list.clone())))
        {
            if checked.different.is_some() {
                break;
            }
            let (scope, most) = (chosen(&clients, wanted.crashes.unwrap_or(0), pause), wanted.budget / 10);
            let budget = Budget { derived: most, base: most };
            checked.crashes |= scope.crashes > 0;
            let mut pair = worlds((size, 0))?;
            pair.mirror(mirrored);
            (pair.base.patience, pair.derived.patience) = (4 * wanted.budget, 4 * wanted.budget);
            let compared = compare(&mut pair, (size, 0), &scope, budget, true, wanted.seed)?;
            let too_large = compared.open[0];
            checked.add(&clients, compared);
            checked.saw(&pair);
            if too_large && clients.len() == 1 && scope.crashes > 0 {
                checked.repairs(&mut pair, &clients, most, &mut Dice::new(wanted.seed))?;
            }
        }
    }
    // What could not be gone through, of the base and of the derived protocol.
    let (mut large, mut many): (Vec<Shape>, Vec<Shape>) = (Vec::new(), Vec::new());
    let mut known: BTreeMap<(usize, usize, bool), Worlds> = BTreeMap::new();
    // What pairs do not answer, or cannot show, has the second half of the budget.
    let mut unanswered: Option<Vec<Plan>> = None;
    'scripts: for number in 0..wanted.scripts.unwrap_or(usize::MAX) {
        if checked.looked >= budget || checked.different.is_some() || !wanted.asks.is_empty() {
            break;
        }
        if unanswered.is_none() && wanted.requests.is_none() && checked.looked >= budget / 2 {
            let found = checked.unanswered();
            let kinds = 0..requests.all.len();
            let found: Vec<usize> = kinds.filter(|n| found.contains(&&*requests.all[*n].name)).collect();
            let across = across(if partitioned { requests.all.len() } else { 0 }, read(0).derived.parting);
            unanswered = Some([across, owed(requests.all.len(), &found)].concat());
        }
        let besides = unanswered.as_mut().and_then(Vec::pop).map(|plan| course.besides(number, plan));
        let Some(turn) = besides.or_else(|| course.turn(number)) else { continue };
        let Turn { number, mut plan, weather, dice, step } = turn;
        let start = if course.timed { smallest } else { 0 };
        let mut tried = 0;
        let (clients, compared) = loop {
            let size = (start + step + tried) % sizes.len();
            let crashes = plan.crashes as usize * if weather.still { 1 } else { 2 };
            let shape = (size, [plan.requests, plan.clients, crashes, weather.weight(wanted)]);
            let last = tried + 1 >= sizes.len() && (plan.requests < 2 || wanted.requests.is_some());
            if too_large(&large, &shape) && !last {
                tried += 1;
                if tried == sizes.len() {
                    tried = 0;
                    plan.requests -= 1;
                    plan.clients = plan.clients.min(plan.requests);
                }
                continue;
            }
            if too_large(&large, &shape) && checked.histories.1 > 0 {
                checked.looked += FIXED;
                continue 'scripts;
            }
            // Scripts in one size and under one reading share what is known of single nodes.
            let same = (size, step % all.len(), plan.crashes > 0);
            if known.values().map(|worlds| worlds.derived.effort().1).sum::<usize>() > MOST {
                known.clear();
            }
            let mut pair = match known.remove(&same) {
                Some(worlds) => worlds,
                None => worlds((same.0, same.1))?,
            };
            let mut dice = dice.clone();
            let clients = script(requests, plan, &of_layout(size), &roles, &mut dice);
            let scope = Scope { pause: requests.pause(&mut dice), ..scope(&clients, plan, &weather) };
            (pair.base.patience, pair.derived.patience) = (patience, 2 * states);
            let derived = if too_large(&many, &shape) { 0 } else { states / 5 };
            let seed = wanted.seed ^ number as u64;
            let budget = Budget { derived, base: states };
            let compared = compare(&mut pair, (same.0, same.1), &scope, budget, last, seed)?;
            if !compared.open[0] || last {
                checked.saw(&pair);
            }
            known.insert(same, pair);
            match compared.open {
                // To find a size costs nothing: it is bounded.
                [true, _] if !last => large.push(shape),
                [_, open] => {
                    if open && derived > 0 {
                        many.push(shape);
                    }
                    checked.crashes |= plan.crashes > 0;
                    break (clients, compared);
                }
            }
        };
        checked.add(&clients, compared);
    }
    if free && wanted.requests.is_none() && checked.different.is_none() {
        let (mut pair, mut dice) = (worlds((smallest, 0))?, Dice::new(wanted.seed));
        let (until, mut lists) = (checked.looked + wanted.budget / 5, Vec::new());
        // Once the base is too large to be gone through, long runs have to do.
        let (mut fits, mut pairs, mut watched, mut leading) = (ends, false, Vec::new(), Vec::new());
        // Whether all of the base could be seen, so that the list counts.
        let in_all_orders = |checked: &mut Checked, pair: &mut Worlds, same, scope: Scope| {
            (pair.base.patience, pair.derived.patience) = (patience, 2 * states);
            let compared = compare(
                pair,
                same,
                &scope,
                Budget { derived: states / 5, base: states },
                false,
                wanted.seed,
            )?;
            let fits = !compared.open[0];
            if fits {
                checked.add(&scope.clients, compared);
                checked.saw(pair);
            }
            Ok::<bool, String>(fits)
        };
        while checked.looked < until && checked.different.is_none() {
            // An unlucky argument bars a way, so lists grow anew while there is time.
            if lists.is_empty() {
                let most = checked.looked + (until - checked.looked) / 3;
                let found = deep::lists(
                    &mut pair.base,
                    requests,
                    &roles,
                    pairs,
                    &mut dice,
                    &mut checked.looked,
                    most,
                )?;
                pairs = !pairs;
                lists = found.deep;
                leading.extend(lists.iter().cloned());
                watched.extend(found.watched);
                lists.retain(|calls| calls.len() > 2);
                lists.reverse();
            }
            let Some(calls) = lists.pop() else { break };
            pair.mirror(partitioned && !pair.base.system.mirrored);
            fits = fits
                && in_all_orders(
                    &mut checked,
                    &mut pair,
                    (smallest, 0),
                    chosen(std::slice::from_ref(&calls), 0, 0),
                )?;
            if !fits {
                checked.long_run(&mut pair, (calls, 0), Trouble::Delays, &[], &mut dice)?;
            }
        }
        // No long run would come upon the one order that matters here.
        let until = checked.looked + wanted.budget / 10;
        watched.sort_by_key(Vec::len);
        for calls in watched {
            pair.mirror(partitioned && !pair.base.system.mirrored);
            let over = checked.looked >= until || checked.different.is_some();
            if over
                || !in_all_orders(
                    &mut checked,
                    &mut pair,
                    (smallest, 0),
                    chosen(std::slice::from_ref(&calls), 0, 0),
                )?
            {
                break;
            }
        }
        if ends && wanted.crashes != Some(0) && !timers(&base).is_empty() {
            checked.repairs(&mut pair, &leading, wanted.budget / 5, &mut dice)?;
        }
        // Whether the base could be gone through so far: with any client, and with one that lets it come to rest.
        let (until, mut fit) = (checked.looked + wanted.budget / 5, [ends, true]);
        while checked.looked < until && checked.different.is_none() {
            // Few states of nodes come twice, so each list has worlds of its own.
            let same = (dice.below(sizes.len()), dice.below(all.len()));
            let (mut pair, may_crash) = (worlds(same)?, wanted.crashes != Some(0));
            let parting =
                lockstep::parting(&mut pair, requests, &roles, may_crash, &mut dice, &mut checked.looked)?;
            checked.looked += FIXED;
            checked.lockstep += 1;
            checked.saw(&pair);
            let Some(Parting { calls, how }) = parting else { continue };
            let crashes = u32::from(how.restart.is_some());
            let scope = Scope {
                frail: None,
                still: true,
                ..chosen(std::slice::from_ref(&calls), crashes, how.pause)
            };
            // In some order the base, too, answers without a change that is still on its way. It does not when all has come to rest.
            for (settled, fits) in [false, true].into_iter().zip(&mut fit) {
                if *fits && checked.different.is_none() {
                    *fits = in_all_orders(&mut checked, &mut pair, same, Scope { settled, ..scope.clone() })?;
                    checked.settled = settled && checked.different.is_some();
                }
            }
            if !fit[1] && checked.different.is_none() {
                checked.long_run(&mut pair, (calls, how.pause), Trouble::Delays, &[], &mut dice)?;
            }
        }
    }
    // Single requests never meet. Where two were too much to go through, long runs have to do.
    if free && wanted.requests.is_none() && checked.longest < 2 && checked.long == 0 {
        let until = checked.looked + wanted.budget / 3;
        checked.long_runs(worlds((0, 0))?, requests, &roles, wanted, until, false)?;
    }
    checked.looked += long;
    let answers = |rule: &usize| {
        let request = base.rules[*rule].head.relation().map(|rel| &base.relation(rel).name);
        request.is_some() && request == checked.contradicts.as_ref()
    };
    checked.answering = (0..base.rules.len()).filter(answers).map(|rule| rule_text(&base, rule)).collect();
    let silent = silent(all.iter().filter_map(OnceCell::get).map(|two| &two.derived));
    let mut made: Vec<usize> =
        (0..derived.rules.len()).filter(|rule| is_made(&base, &derived, *rule)).collect();
    if made.is_empty() {
        // Partitioning makes no rule; it changes where those of its role run.
        let divided = |role: &anabranch_dsl::ir::Role| {
            role.partitioned && base.roles.iter().any(|r| r.name == role.name && !r.partitioned)
        };
        made.extend((0..derived.rules.len()).filter(|rule| divided(derived.role(derived.rules[*rule].role))));
    }
    checked.unused = !made.is_empty() && made.iter().all(|rule| silent.contains(rule));
    let does = |rule: &usize| derived.rules[*rule].head != Head::Nothing;
    checked.silent = silent.into_iter().filter(does).map(|rule| rule_text(&derived, rule)).collect();
    Ok(checked)
}

/// Whether the protocols have the roles and timers that are spoken of.
fn fits(base: &Protocol, derived: &Protocol, wanted: &Wanted) -> Result<(), String> {
    let role = |name: &String| base.roles.iter().chain(&derived.roles).any(|r| r.name == *name);
    if let Some(name) = wanted.instances.keys().chain(wanted.partitions.keys()).find(|name| !role(name)) {
        return Err(format!("there is no role `{name}`"));
    }
    let known = |name: &String| timers(base).contains(name) || timers(derived).contains(name);
    match wanted.limits.keys().find(|name| !known(name)) {
        Some(name) => Err(format!("there is no timer `{name}`")),
        None => Ok(()),
    }
}

/// Whether a rule runs in a role, or writes a relation, that the base does not have.
fn is_made(base: &Protocol, derived: &Protocol, rule: usize) -> bool {
    let rule = &derived.rules[rule];
    let role = &derived.role(rule.role).name;
    let head = rule.head.relation().map(|head| &derived.relation(head).name);
    !base.roles.iter().any(|known| known.name == *role)
        || head.is_some_and(|head| !base.relations.iter().any(|known| known.name == *head))
}

/// The rules that never gave anything, in none of the systems of a protocol, where that is known.
fn silent<'s>(systems: impl Iterator<Item = &'s System>) -> Vec<usize> {
    let fired: Vec<_> = systems.filter_map(|system| system.fired.as_ref()).collect();
    let rules = fired.first().map_or(0, |fired| fired.len());
    (0..rules).filter(|rule| !fired.iter().any(|fired| fired[*rule].load(Relaxed))).collect()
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
        let layout = layout(&rules_of(descriptor, params)?, &wanted.instances, &wanted.partitions);
        let sizes: Vec<u32> = layout.roles.iter().map(|r| r.instances).collect();
        let system = System::compiled(descriptor, &sizes, params.clone())?.sized(layout);
        // Compiled nodes draw by the place of an expression, which is another in each protocol.
        Ok::<System, String>(if system.draws() { system.on_executor() } else { system })
    };
    let two = Two { base: system(base, params)?, derived: system(derived, params)?, late: None };
    let mut few = few(&two.base.protocol, &two.base.params);
    few.retain(|name, _| !params.contains_key(name));
    let other = few.into_iter().chain(params.clone()).collect();
    let other = Two { base: system(base, &other)?, derived: system(derived, &other)?, late: None };
    let mut constants = Constants::of(&two.base.protocol);
    params.values().for_each(|value| constants.add(value));
    let places = places(&two.base.protocol, &two.derived.protocol, wanted);
    let requests = Requests::new(Request::all(base), &constants, places);
    let compiled = !two.derived.draws();
    let readings = 1 + u64::from(other.base.params != two.base.params);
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
/// than was kept. Those that a `require` speaks of stay as they are.
fn few(p: &Protocol, defaults: &BTreeMap<String, Value>) -> BTreeMap<String, Value> {
    let large = defaults.iter().filter(|(_, value)| matches!(value, Value::Int(n) if *n > 8));
    let required = p.required_names();
    large
        .filter(|(name, _)| !required.contains(*name))
        .map(|(name, _)| (name.clone(), Value::Int(1)))
        .collect()
}

/// Worlds that know more states of nodes than this begin anew: each holds a whole engine.
const MOST: usize = 20_000;

/// What a script costs besides its moves.
const FIXED: usize = 100;

fn rule_text(p: &Protocol, rule: usize) -> String {
    let text = anabranch_dsl::print::rule_text(p, &p.rules[rule]);
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// How many readings of symbols are tried.
const READINGS: u64 = 5;

/// Compares two protocols as they are written, without compiling anything. `items` is the Rust around them.
///
/// # Errors
/// As [`check`]; and what the protocols say that does not run yet.
pub fn of_sources(
    base: &Protocol,
    derived: &Protocol,
    items: &Items,
    wanted: &Wanted,
) -> Result<Checked, String> {
    let (base, derived) = (plain(Arc::new(base.clone()))?, plain(Arc::new(derived.clone()))?);
    [&base, &derived].into_iter().for_each(|p| Closed::learn(p, items));
    let shapes = items.shapes(&base);
    let all = Request::of_columns(&base, &|column| schema(&Ty::parse(&column.ty, &base), &shapes));
    let sizes = layout(&base, &wanted.instances, &wanted.partitions);
    let mut constants = Constants::of(&base);
    items.used_by(&base).into_iter().for_each(|body| constants.tokens(body));
    let requests = Requests::new(all, &constants, places(&base, &derived, wanted));
    let closed = Closed::with_symbols(&base, items, 0);
    let few = few(&base, &closed.defaults());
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
    checked.symbols = symbols.into_iter().collect();
    let [before, after] = [items, &own]
        .map(|items| items.panics.lock().map(|mut seen| std::mem::take(&mut *seen)).unwrap_or_default());
    // Rules are rewritten, and their texts with them: one that is missing may be any of the others.
    if before.is_subset(&after) {
        checked.new_panics = after.difference(&before).cloned().collect();
    }
    checked.panics = before.into_iter().collect();
    Ok(checked)
}
