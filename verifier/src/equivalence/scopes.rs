//! Chooses the small scopes in which two protocols are compared: instance counts, crashes and timer firings.
//!
//! A rule is tested only if something triggers it, and a bug in it is visible only if nothing else masks the bug.
//! For example, a second election needs one more timer firing, but testing what that election must recover needs
//! a timer that does not fire again. So there are many small scopes. Each has a [`FaultProfile`]: how often each
//! timer fires, which role's nodes crash, and which timers fire after the crash. A correct rewrite keeps the timers
//! of the original, so whatever the original does without a timer, the new protocol must also do without it.
//!
//! The loss of in-flight work in a crash is visible only if the protocol has made enough progress first: a crash
//! before the only election leaves every client waiting, in the original too. A crash is therefore delayed until
//! the timers that cannot fire after it have fired ([`Scope::limits_after_crash`]).
//!
//! Fault profiles are computed from the program alone: the timers that are needed to answer requests
//! ([`required_timers`]), plus the other timers one at a time, before and after a crash of each role.

use super::Worlds;
use super::comparison::Options;
use super::exhaustive::Histories;
use crate::model::sizes::takes;
pub use crate::model::sizes::{counted, layout, timers};
use crate::model::{Scope, SetupError};
use crate::workload::Call;
use anabranch_lang::ir::Protocol;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of firings, by timer name.
pub(crate) type Firings = BTreeMap<String, u32>;

/// The crashes and timer firings that accompany a script.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct FaultProfile {
    /// The role whose nodes crash, including its parts. `None` means any role.
    pub crashing_role: Option<String>,
    /// Whether nodes crash only while nothing is in flight. This keeps the state space small, and still tests what
    /// a node must persist.
    pub(crate) quiescent_crashes: bool,
    /// Maximum number of rows that fire for each timer. Timers that are not listed are unlimited.
    pub firings: Firings,
    /// The limits that apply after a crash.
    pub limits_after_crash: Firings,
}

/// The instance counts to try, as far as `require` permits them. Counts that `options` specifies are kept.
/// - The default: one instance of each role that receives requests, and two of every other role.
/// - One instance of each role.
/// - Two instances of each role that receives requests, and one of every other role.
/// - Two instances of each role, unless the user gave a script, which must be explored exhaustively.
pub fn sizes(
    options: &Options,
    base: &Protocol,
    derived: &Protocol,
) -> Result<Vec<BTreeMap<String, u32>>, SetupError> {
    let each = |size: &dyn Fn(bool) -> u32| each_role(options, base, derived, size);
    let mut all = vec![each(&|takes| if takes { 1 } else { 2 })?];
    let largest = options.asks.is_empty().then(|| each(&|_| 2));
    for other in [each(&|_| 1), each(&|takes| if takes { 2 } else { 1 })].into_iter().chain(largest).flatten()
    {
        if !all.contains(&other) {
            all.push(other);
        }
    }
    Ok(all)
}

/// The largest number of instances of a role that can be compared.
const MOST_INSTANCES: u32 = 16;

/// Chooses an instance count for each role. `size` gives the preferred count, by whether the role receives requests.
/// Fails if no usable counts satisfy `require`: a verdict on a configuration that can never run would be meaningless.
pub(crate) fn each_role(
    options: &Options,
    base: &Protocol,
    derived: &Protocol,
    size: &dyn Fn(bool) -> u32,
) -> Result<BTreeMap<String, u32>, SetupError> {
    let chosen = |given, p: &Protocol| p.permitted_instances(&given, |role| size(takes(p, role.index())));
    let all = [base, derived].into_iter().fold(options.instances.clone(), chosen);
    if let Some(require) = base.forbids(&all).or_else(|| derived.forbids(&all)) {
        return Err(SetupError::Scope(format!(
            "`require {require}` does not hold with the default params and any numbers of instances that were tried"
        )));
    }
    match all.iter().find(|(role, n)| **n > MOST_INSTANCES && !options.instances.contains_key(*role)) {
        Some((role, n)) => Err(SetupError::Scope(format!(
            "`require` needs {n} instances of `{role}`, but at most {MOST_INSTANCES} can be compared"
        ))),
        None => Ok(all),
    }
}

/// The outcome of a single request to the original, without crashes.
#[derive(Clone, Copy)]
struct Fate {
    /// Whether the client may wait forever. `None` if the state space is too large to explore exhaustively.
    waits: Option<bool>,
    /// Whether the request is answered in some run.
    answered: bool,
}

fn fate(worlds: &mut Worlds, call: &Call, firings: &Firings, states: usize) -> Result<Fate, SetupError> {
    let clients = vec![vec![call.clone()]];
    let scope = Scope { clients, limits: firings.clone(), slow_clients: true, ..Scope::default() };
    worlds.again(&scope)?;
    let report = Histories::of(&mut worlds.base, states).report;
    let open = report.complete.iter().flat_map(|h| &h.0).any(|o| o.response.is_none() && !o.unknown);
    let answered = report.histories.iter().flat_map(|h| &h.0).any(|o| o.response.is_some());
    Ok(Fate { waits: report.stopped.is_none().then_some(open), answered })
}

/// Returns the timers without which the original may leave one of `calls` unanswered (or, where that cannot be
/// determined, does not answer it in any run). Also returns whether the original can be explored exhaustively when
/// timers fire freely.
pub(crate) fn required_timers(
    worlds: &mut Worlds,
    calls: &[Call],
    options: &Options,
    states: usize,
) -> Result<(BTreeSet<String>, bool), SetupError> {
    let timers = timers(&worlds.base.system.protocol);
    if timers.is_empty() {
        return Ok((timers, true));
    }
    let firings = |some: &BTreeSet<String>| -> Firings {
        let all = timers.iter().map(|name| (name.clone(), u32::from(some.contains(name))));
        all.chain(options.limits.clone()).collect()
    };
    let (mut needed, mut ends) = (BTreeSet::new(), true);
    for call in calls {
        let mut fate = |firings: &Firings| fate(worlds, call, firings, states);
        ends = ends && fate(&options.limits)?.waits.is_some();
        let with_these = fate(&firings(&needed))?;
        if with_these.waits == Some(false) {
            continue;
        }
        if fate(&firings(&timers))?.waits != Some(false) {
            // With all timers, the state space is too large or some run still has no response. Use the fewest timers
            // that lead to a response in some run.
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

/// All extensions of `needed` by one timer, followed by all extensions by two.
fn few(timers: &BTreeSet<String>, needed: &BTreeSet<String>) -> Vec<BTreeSet<String>> {
    let more: Vec<&String> = timers.difference(needed).collect();
    let with = |some: &[&String]| needed.iter().chain(some.iter().copied()).cloned().collect();
    let ones = more.iter().map(|one| with(&[one]));
    let twos = more.iter().enumerate().flat_map(|(i, one)| more[i + 1..].iter().map(move |two| (one, two)));
    ones.chain(twos.map(|(one, two)| with(&[*one, *two]))).collect()
}

impl FaultProfile {
    /// The maximum total number of timer rows that fire, or `usize::MAX` if timers fire freely.
    pub fn weight(&self, options: &Options) -> usize {
        let free = self.firings.len() == options.limits.len() && self.limits_after_crash.is_empty();
        let all = self.firings.values().chain(self.limits_after_crash.values()).sum::<u32>() as usize;
        if free { usize::MAX } else { all }
    }
}

/// Returns the fault profiles without a crash and those with a crash, each with the simplest first.
pub(crate) fn fault_profiles(
    base: &Protocol,
    needed: &BTreeSet<String>,
    ends: bool,
    options: &Options,
) -> [Vec<FaultProfile>; 2] {
    let timers: Vec<String> = timers(base).into_iter().filter(|t| !options.limits.contains_key(t)).collect();
    let plus = |some: &[&String]| -> Firings {
        let count = |t: &String| some.iter().filter(|s| **s == t).count() as u32;
        let all = timers.iter().map(|t| (t.clone(), u32::from(needed.contains(t)) + count(t)));
        all.chain(options.limits.clone()).collect()
    };
    let only = |some: &dyn Fn(&String) -> bool| -> Firings {
        timers.iter().map(|t| (t.clone(), u32::from(some(t)))).collect()
    };
    let free = FaultProfile { firings: options.limits.clone(), ..FaultProfile::default() };
    let calm = |firings: Firings| FaultProfile { firings, ..FaultProfile::default() };
    let mut calms = vec![calm(plus(&[]))];
    calms.extend(timers.iter().map(|t| calm(plus(&[t]))));
    // A required timer may be needed again after another timer has fired.
    let pairs = timers.iter().flat_map(|t| needed.iter().filter(move |n| *n != t).map(move |n| [t, n]));
    calms.extend(pairs.map(|pair| calm(plus(&pair))));
    let mut afters = vec![only(&|t| needed.contains(t))];
    afters.extend(timers.iter().map(|one| only(&|t| t == one)));
    afters.push(only(&|_| true));
    let roles = base.roles.iter().filter(|r| r.part_of.is_none()).map(|r| r.name.clone());
    let roles: Vec<String> = roles.collect();
    let with_crash = |limits_after_crash: &Firings, role: &String| FaultProfile {
        crashing_role: Some(role.clone()),
        firings: plus(&[]),
        limits_after_crash: limits_after_crash.clone(),
        quiescent_crashes: false,
    };
    let with_crash = &with_crash;
    let mut roughs: Vec<FaultProfile> = afters
        .iter()
        .flat_map(|limits_after_crash| roles.iter().map(move |role| with_crash(limits_after_crash, role)))
        .collect();
    if ends {
        calms.insert(0, free.clone());
        roughs.insert(0, free);
    }
    [calms, roughs].map(|all| {
        let mut once: Vec<FaultProfile> = Vec::new();
        for profile in all {
            if !once.contains(&profile) {
                once.push(profile);
            }
        }
        once
    })
}
