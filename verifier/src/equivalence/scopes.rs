//! In which small scopes two protocols are compared: how many nodes there are, who crashes, and which timers fire.
//!
//! A rule is tried only where something leads to it, and a fault in it shows only where nothing else makes up for it. A second
//! election needs a timer that fires once more; what an election then has to find needs one that does not. So scopes are many
//! and small. Each has its [`Weather`]: which timers fire how often, the role whose nodes crash, and which timers fire after
//! that. A correct rewrite fires the timers of its base, so what the base does without a timer it must do, too.
//!
//! What a crash takes from what is under way shows only if the protocol did all that it had to before: a crash that comes before the
//! only election leaves every client waiting, in the base too. So it waits for timers that fire no more after it ([`Scope::anew`]).
//!
//! Weathers follow from the program alone: the timers without which a request is never answered ([`needed`]), and the others one
//! at a time, before and after a crash of each role.

use super::check::Wanted;
use super::{Shows, Worlds};
use crate::world::sizes::takes;
pub use crate::world::sizes::{counted, layout, timers};
use crate::world::{Call, Scope};
use anabranch_lang::ir::Protocol;
use std::collections::{BTreeMap, BTreeSet};

/// How often timers fire, by name.
pub type Firings = BTreeMap<String, u32>;

/// What happens beside the requests of a script.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Weather {
    /// The role whose nodes crash, with its parts; any if none is named.
    pub frail: Option<String>,
    /// Nodes crash only while nothing is under way: then there is little to see, and what a node must remember shows all the same.
    pub still: bool,
    /// How many rows of timers fire; those of others as often as they like.
    pub firings: Firings,
    /// How many fire after a crash.
    pub anew: Firings,
}

/// Sizes to try, as far as `require` permits them: the usual one, one instance of each role, two of those that take requests alone, and, unless
/// a named list has to be gone through, two of each. What is asked for stays.
pub fn sizes(
    wanted: &Wanted,
    base: &Protocol,
    derived: &Protocol,
) -> Result<Vec<BTreeMap<String, u32>>, String> {
    let each = |size: &dyn Fn(bool) -> u32| each_role(wanted, base, derived, size);
    let mut all = vec![each(&|takes| if takes { 1 } else { 2 })?];
    let largest = wanted.asks.is_empty().then(|| each(&|_| 2));
    for other in [each(&|_| 1), each(&|takes| if takes { 2 } else { 1 })].into_iter().chain(largest).flatten()
    {
        if !all.contains(&other) {
            all.push(other);
        }
    }
    Ok(all)
}

/// Nothing is seen of more instances of a role than these.
const MOST_INSTANCES: u32 = 16;

/// A size for each role, by whether it takes requests; or why there is none. What is said of a size that the protocol never runs in is no verdict.
pub fn each_role(
    wanted: &Wanted,
    base: &Protocol,
    derived: &Protocol,
    size: &dyn Fn(bool) -> u32,
) -> Result<BTreeMap<String, u32>, String> {
    let chosen = |given, p: &Protocol| p.permitted_instances(&given, |role| size(takes(p, role.index())));
    let all = [base, derived].into_iter().fold(wanted.instances.clone(), chosen);
    if let Some(require) = base.forbids(&all).or_else(|| derived.forbids(&all)) {
        return Err(format!(
            "`require {require}` does not hold with the default params and any numbers of instances that were tried"
        ));
    }
    match all.iter().find(|(role, n)| **n > MOST_INSTANCES && !wanted.instances.contains_key(*role)) {
        Some((role, n)) => Err(format!(
            "`require` needs {n} instances of `{role}`, but at most {MOST_INSTANCES} can be compared"
        )),
        None => Ok(all),
    }
}

/// What comes of a base under one client with one request, without crashes.
#[derive(Clone, Copy)]
struct Fate {
    /// Whether it may wait for ever. `None` if there was too much to see.
    waits: Option<bool>,
    /// Whether it is answered in some run.
    answered: bool,
}

fn fate(worlds: &mut Worlds, call: &Call, firings: &Firings, states: usize) -> Result<Fate, String> {
    let clients = vec![vec![call.clone()]];
    let scope = Scope { clients, limits: firings.clone(), unhurried: true, ..Scope::default() };
    worlds.again(&scope)?;
    let report = Shows::of(&mut worlds.base, states).report;
    let open = report.complete.iter().flat_map(|h| &h.0).any(|o| o.told.is_none() && !o.unknown);
    let answered = report.histories.iter().flat_map(|h| &h.0).any(|o| o.told.is_some());
    Ok(Fate { waits: report.stopped.is_none().then_some(open), answered })
}

/// The timers without which the base may never answer some of the requests (where that cannot be found out: does not answer them in
/// any run); and whether its states come to an end if all timers fire as often as they like.
pub fn needed(
    worlds: &mut Worlds,
    calls: &[Call],
    wanted: &Wanted,
    states: usize,
) -> Result<(BTreeSet<String>, bool), String> {
    let timers = timers(&worlds.base.system.protocol);
    if timers.is_empty() {
        return Ok((timers, true));
    }
    let firings = |some: &BTreeSet<String>| -> Firings {
        let all = timers.iter().map(|name| (name.clone(), u32::from(some.contains(name))));
        all.chain(wanted.limits.clone()).collect()
    };
    let (mut needed, mut ends) = (BTreeSet::new(), true);
    for call in calls {
        let mut fate = |firings: &Firings| fate(worlds, call, firings, states);
        ends = ends && fate(&wanted.limits)?.waits.is_some();
        let with_these = fate(&firings(&needed))?;
        if with_these.waits == Some(false) {
            continue;
        }
        if fate(&firings(&timers))?.waits != Some(false) {
            // There is too much to see with all of them, or they do not suffice in every run: the fewest that lead to an answer.
            if !with_these.answered {
                for some in few(&timers, &needed) {
                    if fate(&firings(&some))?.answered {
                        needed = some;
                        break;
                    }
                }
            }
            continue;
        }
        let mut all = timers.clone();
        for name in timers.difference(&needed.clone()) {
            all.remove(name);
            if fate(&firings(&all))?.waits != Some(false) {
                all.insert(name.clone());
            }
        }
        needed = all;
    }
    Ok((needed, ends))
}

/// Some timers with one more, then with two more.
fn few(timers: &BTreeSet<String>, needed: &BTreeSet<String>) -> Vec<BTreeSet<String>> {
    let more: Vec<&String> = timers.difference(needed).collect();
    let with = |some: &[&String]| needed.iter().chain(some.iter().copied()).cloned().collect();
    let ones = more.iter().map(|one| with(&[one]));
    let twos = more.iter().enumerate().flat_map(|(i, one)| more[i + 1..].iter().map(move |two| (one, two)));
    ones.chain(twos.map(|(one, two)| with(&[*one, *two]))).collect()
}

impl Weather {
    /// How many rows of timers fire at most, if that is bounded.
    pub fn weight(&self, wanted: &Wanted) -> usize {
        let free = self.firings.len() == wanted.limits.len() && self.anew.is_empty();
        let all = self.firings.values().chain(self.anew.values()).sum::<u32>() as usize;
        if free { usize::MAX } else { all }
    }
}

/// The weathers without a crash, and those with one. The plainest come first.
pub fn weathers(
    base: &Protocol,
    needed: &BTreeSet<String>,
    ends: bool,
    wanted: &Wanted,
) -> [Vec<Weather>; 2] {
    let timers: Vec<String> = timers(base).into_iter().filter(|t| !wanted.limits.contains_key(t)).collect();
    let plus = |some: &[&String]| -> Firings {
        let count = |t: &String| some.iter().filter(|s| **s == t).count() as u32;
        let all = timers.iter().map(|t| (t.clone(), u32::from(needed.contains(t)) + count(t)));
        all.chain(wanted.limits.clone()).collect()
    };
    let only = |some: &dyn Fn(&String) -> bool| -> Firings {
        timers.iter().map(|t| (t.clone(), u32::from(some(t)))).collect()
    };
    let free = Weather { firings: wanted.limits.clone(), ..Weather::default() };
    let calm = |firings: Firings| Weather { firings, ..Weather::default() };
    let mut calms = vec![calm(plus(&[]))];
    calms.extend(timers.iter().map(|t| calm(plus(&[t]))));
    // What was needed once is needed again after something else has happened.
    let pairs = timers.iter().flat_map(|t| needed.iter().filter(move |n| *n != t).map(move |n| [t, n]));
    calms.extend(pairs.map(|pair| calm(plus(&pair))));
    let mut afters = vec![only(&|t| needed.contains(t))];
    afters.extend(timers.iter().map(|one| only(&|t| t == one)));
    afters.push(only(&|_| true));
    let roles = base.roles.iter().filter(|r| r.part_of.is_none()).map(|r| r.name.clone());
    let roles: Vec<String> = roles.collect();
    let rough = |anew: &Firings, role: &String| Weather {
        frail: Some(role.clone()),
        firings: plus(&[]),
        anew: anew.clone(),
        still: false,
    };
    let rough = &rough;
    let mut roughs: Vec<Weather> =
        afters.iter().flat_map(|anew| roles.iter().map(move |role| rough(anew, role))).collect();
    if ends {
        calms.insert(0, free.clone());
        roughs.insert(0, free);
    }
    [calms, roughs].map(|all| {
        let mut once: Vec<Weather> = Vec::new();
        for weather in all {
            if !once.contains(&weather) {
                once.push(weather);
            }
        }
        once
    })
}
