//! Generates the scripts of requests on which two protocols are compared. Short scripts cover each request and pair.

use super::check::Options;
use crate::random::Rng;
use crate::workload::text::respelled;
use crate::workload::{After, GeneratedRequest, Requests};
use crate::world::ask::replaced;
use crate::world::{Call, told};
use anabranch_core::data::Schema;
use anabranch_core::node::Layout;
use anabranch_core::value::Value;
use std::collections::BTreeSet;

/// The shape of a script.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Template {
    /// The kinds of the first requests, as indexes into `Requests::all`. The other kinds are chosen at random.
    pub first: [Option<usize>; 3],
    /// Number of requests.
    pub requests: usize,
    /// Number of clients that share the requests.
    pub clients: usize,
    /// Maximum number of crashes.
    pub crashes: u32,
    /// Maximum number of timer rows that fire while anything else is in flight.
    pub timers: u32,
    /// If set, the first two requests go to different partitions: the routes of their first arguments differ in
    /// this bit.
    pub apart: Option<u32>,
}

impl Template {
    /// One request without faults.
    pub fn alone(request: usize) -> Template {
        Template {
            first: [Some(request), None, None],
            requests: 1,
            clients: 1,
            crashes: 0,
            timers: 0,
            apart: None,
        }
    }

    /// Overrides the counts that `options` specifies.
    pub(super) fn fixed(mut self, options: &Options) -> Template {
        self.requests = options.requests.unwrap_or(self.requests.max(options.clients.unwrap_or(1)));
        self.clients = options.clients.unwrap_or(self.clients).clamp(1, self.requests.max(1));
        self.crashes = options.crashes.unwrap_or(self.crashes);
        self.timers = options.timers.unwrap_or(self.timers);
        self
    }
}

/// All templates that specify their kinds of request:
/// - each request alone, with a crash and an early timer;
/// - each request after the request whose response it needs;
/// - every pair of requests, from one client and from two, with and without a crash.
pub fn templates(requests: &Requests, options: &Options) -> Vec<Template> {
    let kinds = requests.all.len();
    let plan = |first, requests, clients, crashes| Template {
        first,
        requests,
        clients,
        crashes,
        ..Template::alone(0)
    };
    let alone = |n| Template { timers: 1, ..plan([Some(n), None, None], 1, 1, 1) };
    let mut all: Vec<Template> = (0..kinds).map(alone).collect();
    // A request, preceded by one whose response it needs, preceded by any request that this one may need in turn.
    let chain = |last: usize| {
        let sources = requests.sources(last).into_iter().filter(move |from| *from != last);
        sources.flat_map(move |from| (0..kinds).filter(move |x| *x != last).map(move |x| [x, from, last]))
    };
    all.extend((0..kinds).flat_map(chain).map(|chain| plan(chain.map(Some), 3, 1, 0)));
    let pairs = kinds * kinds;
    let step = (0..).map(|i| pairs / 2 + 1 + i).find(|s| gcd(*s, pairs) == 1).unwrap_or(1);
    // Visit the pairs in a scrambled order that depends on the seed.
    all.extend((0..4 * pairs).map(|n| {
        let (round, n) = (n / pairs, (n % pairs * step + options.seed as usize) % pairs);
        plan([Some(n / kinds), Some(n % kinds), None], 2, [1, 2][(round + n) % 2], (round / 2) as u32)
    }));
    all.into_iter().map(|plan| plan.fixed(options)).collect()
}

/// Templates that send one kind of request to each of two partitions, then another kind, which may query both.
pub fn across(kinds: usize, bit: u32) -> Vec<Template> {
    let all = (0..kinds).flat_map(|twice| (0..kinds).map(move |last| [twice, twice, last]));
    let plan = |first: [usize; 3]| Template {
        first: first.map(Some),
        requests: 3,
        apart: Some(bit),
        ..Template::alone(0)
    };
    all.filter(|first| first[0] != first[2]).map(plan).collect()
}

/// Single-client templates that end with a request that is `unanswered` so far, after every pair of other requests.
pub fn ending_with(kinds: usize, unanswered: &[usize]) -> Vec<Template> {
    let before = |last: usize| {
        let others = move || (0..kinds).filter(move |other| *other != last);
        others().flat_map(move |one| others().map(move |other| [one, other, last].map(Some)))
    };
    let all = unanswered.iter().flat_map(|last| before(*last));
    all.map(|first| Template { first, requests: 3, ..Template::alone(0) }).collect()
}

/// Generates a random template.
pub fn any(options: &Options, dice: &mut Rng) -> Template {
    let (requests, clients) = (dice.within(2, 4), dice.within(1, 2));
    let (crashes, timers) = (dice.below(2) as u32, dice.below(2) as u32);
    Template { first: [None; 3], requests, clients, crashes, timers, apart: None }.fixed(options)
}

pub(super) fn gcd(a: usize, b: usize) -> usize {
    if b == 0 { a } else { gcd(b, a % b) }
}

/// Generates each client's requests from a template. `roles` gives the role that receives each kind of request.
pub fn script(
    requests: &Requests,
    plan: Template,
    layout: &Layout,
    roles: &[usize],
    dice: &mut Rng,
) -> Vec<Vec<Call>> {
    let (all, requests) = (requests, requests.some(dice));
    let mut script = Script::new(plan.clients, 60);
    for number in 0..plan.requests {
        let kind = plan.first.get(number).copied().flatten();
        let own = script.clients[number % plan.clients].first();
        let before = own.and_then(|(_, call)| call.args.first().cloned());
        script.ask(&requests, kind, layout, roles, dice, |args, dice| {
            let (Some(bit), 1, Some(kind), Some(before)) = (plan.apart, number, kind, before) else { return };
            let partition = |key: &Value| (key.route() >> bit) & 1;
            let mut keys = (0..16).map(|_| all.one(kind, dice, 1).args.remove(0));
            args[0] = keys.find(|key| partition(key) != partition(&before)).unwrap_or(before.clone());
        });
    }
    script.calls()
}

/// Generates a long script for one client. Most scripts use very few values and keep some arguments constant, so that
/// the requests concern, for example, one course and several students, or two users who swap places.
/// (Groce et al., *Swarm Testing*, ISSTA 2012.)
pub fn long_script(
    requests: &Requests,
    length: usize,
    layout: &Layout,
    roles: &[usize],
    dice: &mut Rng,
) -> Vec<Call> {
    let (mut script, mut requests) = (Script::new(1, 60), requests.clone());
    if dice.percent(25) {
        requests = requests.some(dice);
    } else {
        requests = requests.narrow(dice);
        let columns: BTreeSet<&String> =
            requests.all.iter().flat_map(|r| &r.args).map(|(name, _)| name).collect();
        script.fixed = columns.into_iter().filter(|_| dice.percent(35)).cloned().collect();
        script.same = 0;
    }
    (0..length).for_each(|_| script.ask(&requests, None, layout, roles, dice, |_, _| {}));
    script.calls().remove(0)
}

/// A [`long_script`] whose strings also vary in case, or have a leading or trailing space.
pub(super) fn respelled_script(
    requests: &Requests,
    length: usize,
    layout: &Layout,
    roles: &[usize],
    dice: &mut Rng,
) -> Vec<Call> {
    let mut calls = long_script(requests, length, layout, roles, dice);
    // Two spellings of the same string must occur together, so half of the scripts use a single alphabetic string.
    let only = dice.percent(50).then_some("a");
    let mut respell = |part: &Value| match part {
        Value::Str(text) => Some(Value::str(&respelled(only.unwrap_or(text), dice))),
        _ => None,
    };
    calls.iter_mut().flat_map(|call| &mut call.args).for_each(|arg| *arg = replaced(arg, &mut respell));
    calls
}

/// The request that is inserted between the repetitions of another. It may read or reset their counter.
pub(super) enum Between {
    /// A request of this kind, with the same values for arguments of the same name.
    Request(usize),
    /// The repeated request, with the argument at this index replaced by a constant from the rules.
    Argument(usize, Value),
}

impl Between {
    /// All candidates to insert between the repetitions of request `kind`.
    pub fn all(requests: &Requests, kind: usize) -> Vec<Between> {
        let kinds = requests.all.len();
        let mut all = Vec::from_iter((1..=kinds).map(|next| Between::Request((kind + next) % kinds)));
        for (place, (_, schema)) in requests.all[kind].args.iter().enumerate().rev() {
            all.extend(
                requests.constants_of(schema).into_iter().map(|value| Between::Argument(place, value)),
            );
        }
        all
    }
}

/// Generates one request `times - 1` times, the `between` request, the first request three more times, and `between`
/// again. A counter therefore crosses `times`, unless `between` resets it.
///
/// The repeated request has small arguments in round 0, and arbitrary ones in later rounds. In round 2, its last
/// argument differs in each repetition, so that a set grows.
pub(super) fn repeated_script(
    requests: &Requests,
    (kind, between): (usize, &Between),
    times: usize,
    round: usize,
    layout: &Layout,
    roles: &[usize],
    dice: &mut Rng,
) -> Vec<Call> {
    let some = if round == 0 { requests.narrow(dice) } else { requests.some(dice) };
    let mut script = Script::new(1, 100);
    script.ask(&some, Some(kind), layout, roles, dice, |_, _| {});
    if let Between::Request(other) = between {
        script.ask(&some, Some(*other), layout, roles, dice, |_, _| {});
    }
    let calls = script.calls().remove(0);
    let mut other = calls[calls.len() - 1].clone();
    if let Between::Argument(place, value) = between {
        other.args[*place] = value.clone();
        requests.shorten(kind, &mut other.args);
    }
    let repetition = |number: usize| {
        let mut call = calls[0].clone();
        match call.args.last_mut().filter(|_| round == 2) {
            Some(Value::Int(n)) => *n = number as i128,
            Some(Value::Str(text)) => *text = format!("{text}{number}").into(),
            _ => {}
        }
        call
    };
    let mut all = Vec::from_iter((0..times + 2).map(repetition));
    all.insert(times - 1, other.clone());
    all.push(other);
    all
}

/// A script under construction. Requests are assigned to clients round-robin.
#[derive(Clone)]
pub(super) struct Script {
    clients: Vec<Vec<(GeneratedRequest, Call)>>,
    /// The argument values used so far, with their names and schemas.
    met: Vec<((String, Schema), Value)>,
    /// Probability, in percent, that an argument reuses the latest value with the same name and schema.
    same: usize,
    /// Names of the arguments that always reuse that value.
    fixed: BTreeSet<String>,
}

impl Script {
    pub fn new(clients: usize, same: usize) -> Script {
        Script { clients: vec![Vec::new(); clients], met: Vec::new(), same, fixed: BTreeSet::new() }
    }

    /// Appends a request of the given kind, or of a random kind. `amend` makes the final changes to its arguments.
    pub fn ask(
        &mut self,
        requests: &Requests,
        kind: Option<usize>,
        layout: &Layout,
        roles: &[usize],
        dice: &mut Rng,
        amend: impl FnOnce(&mut [Value], &mut Rng),
    ) {
        let (number, clients) = (self.clients.iter().map(Vec::len).sum::<usize>(), self.clients.len());
        let own = &mut self.clients[number % clients];
        let asked = match kind {
            Some(request) => requests.one(request, dice, number as u32),
            None => requests.generate(dice, number as u32),
        };
        // Regenerate addresses: the value pool may have been built for other instance counts than this script.
        let mut seated = |part: &Value| {
            let Value::Addr(role, _) = *part else { return None };
            Some(Value::Addr(
                role,
                dice.below(layout.roles[usize::from(role)].instances.max(1) as usize) as u32,
            ))
        };
        let mut args = Vec::from_iter(asked.args.iter().map(|arg| replaced(arg, &mut seated)));
        // Constants that the program mentions are likely to be special cases in it.
        for (arg, (_, schema)) in args.iter_mut().zip(&requests.all[asked.request].args) {
            if dice.percent(30)
                && let Some(constant) = requests.constant(schema, dice)
            {
                *arg = constant;
            }
        }
        requests.shorten(asked.request, &mut args);
        // Usually reuse an earlier argument with the same name and schema: unrelated requests reveal little.
        for (arg, column) in args.iter_mut().zip(&requests.all[asked.request].args) {
            // An enum variant selects an action, and repeating the same action reveals the least.
            let same = if matches!(column.1, Schema::Enum(..)) { 25 } else { self.same };
            match self.met.iter().rev().find(|(known, _)| known == column) {
                Some((_, value)) if dice.percent(same) || self.fixed.contains(&column.0) => {
                    *arg = value.clone()
                }
                _ => self.met.push((column.clone(), arg.clone())),
            }
        }
        for after in asked.after.iter().flat_map(After::all) {
            // This client's earlier requests of that kind, latest first.
            let earlier =
                Vec::from_iter(own.iter().enumerate().rev().filter(|(_, (a, _))| a.request == after.request));
            for (arg, part) in after.takes.iter().filter(|_| !earlier.is_empty()) {
                let part = &requests.all[after.request].parts[*part];
                part.places(&requests.all[asked.request].args[*arg], &mut args[*arg], |number, place| {
                    let (operation, (_, call)) = earlier[after.which(earlier.len(), number)];
                    let path = part.path(after.item + number);
                    *place = match part.asked {
                        true => call.args[path[0] as usize].clone(),
                        false => told(operation, &path, place.clone()),
                    };
                });
            }
        }
        amend(&mut args, dice);
        let at = dice.below(layout.roles[roles[asked.request]].instances.max(1) as usize) as u32;
        let call = Call { request: requests.all[asked.request].name.clone(), at, args };
        own.push((asked, call));
    }

    /// Returns the requests of each client.
    pub fn calls(self) -> Vec<Vec<Call>> {
        self.clients.into_iter().map(|script| script.into_iter().map(|(_, call)| call).collect()).collect()
    }
}
