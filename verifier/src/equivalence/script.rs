//! What clients ask while two protocols are compared: short scripts, of which each request and each pair has its turn.

use super::check::Wanted;
use crate::random::Dice;
use crate::workload::text::respelled;
use crate::workload::{After, Asked, Requests};
use crate::world::ask::replaced;
use crate::world::{Call, told};
use anabranch_core::data::Schema;
use anabranch_core::node::Layout;
use anabranch_core::value::Value;
use std::collections::BTreeSet;

/// What a script is like.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Plan {
    /// The first requests, by place among all; others are drawn.
    pub first: [Option<usize>; 3],
    /// How many requests there are.
    pub requests: usize,
    /// Clients that share them.
    pub clients: usize,
    /// Crashes.
    pub crashes: u32,
    /// Timer rows that fire while anything else is under way.
    pub timers: u32,
    /// The first argument of the second request leads to the other one of two partitions, which this bit of its route chooses.
    pub apart: Option<u32>,
}

impl Plan {
    /// One request without faults.
    pub fn alone(request: usize) -> Plan {
        Plan {
            first: [Some(request), None, None],
            requests: 1,
            clients: 1,
            crashes: 0,
            timers: 0,
            apart: None,
        }
    }

    /// The same with the numbers that options fix.
    pub(super) fn fixed(mut self, wanted: &Wanted) -> Plan {
        self.requests = wanted.requests.unwrap_or(self.requests.max(wanted.clients.unwrap_or(1)));
        self.clients = wanted.clients.unwrap_or(self.clients).clamp(1, self.requests.max(1));
        self.crashes = wanted.crashes.unwrap_or(self.crashes);
        self.timers = wanted.timers.unwrap_or(self.timers);
        self
    }
}

/// All plans that say which requests come: each by itself, while a node crashes and timers fire early; each after the one whose answer it needs, and every pair, from one
/// client and from two, without a crash and with one.
pub fn plans(requests: &Requests, wanted: &Wanted) -> Vec<Plan> {
    let kinds = requests.all.len();
    let plan =
        |first, requests, clients, crashes| Plan { first, requests, clients, crashes, ..Plan::alone(0) };
    let alone = |n| Plan { timers: 1, ..plan([Some(n), None, None], 1, 1, 1) };
    let mut all: Vec<Plan> = (0..kinds).map(alone).collect();
    // What a request needs of an earlier answer, and whatever that may need.
    let chain = |last: usize| {
        let sources = requests.sources(last).into_iter().filter(move |from| *from != last);
        sources.flat_map(move |from| (0..kinds).filter(move |x| *x != last).map(move |x| [x, from, last]))
    };
    all.extend((0..kinds).flat_map(chain).map(|chain| plan(chain.map(Some), 3, 1, 0)));
    let pairs = kinds * kinds;
    let step = (0..).map(|i| pairs / 2 + 1 + i).find(|s| gcd(*s, pairs) == 1).unwrap_or(1);
    // In an order of their own.
    all.extend((0..4 * pairs).map(|n| {
        let (round, n) = (n / pairs, (n % pairs * step + wanted.seed as usize) % pairs);
        plan([Some(n / kinds), Some(n % kinds), None], 2, [1, 2][(round + n) % 2], (round / 2) as u32)
    }));
    all.into_iter().map(|plan| plan.fixed(wanted)).collect()
}

/// Plans in which one request comes twice, for two partitions, and then another one, which may ask both.
pub fn across(kinds: usize, bit: u32) -> Vec<Plan> {
    let all = (0..kinds).flat_map(|twice| (0..kinds).map(move |last| [twice, twice, last]));
    let plan =
        |first: [usize; 3]| Plan { first: first.map(Some), requests: 3, apart: Some(bit), ..Plan::alone(0) };
    all.filter(|first| first[0] != first[2]).map(plan).collect()
}

/// Plans that end with requests which nothing has answered so far: each after every two others, by one client.
pub fn owed(kinds: usize, unanswered: &[usize]) -> Vec<Plan> {
    let before = |last: usize| {
        let others = move || (0..kinds).filter(move |other| *other != last);
        others().flat_map(move |one| others().map(move |other| [one, other, last].map(Some)))
    };
    let all = unanswered.iter().flat_map(|last| before(*last));
    all.map(|first| Plan { first, requests: 3, ..Plan::alone(0) }).collect()
}

/// A plan that leaves all to chance.
pub fn any(wanted: &Wanted, dice: &mut Dice) -> Plan {
    let (requests, clients) = (dice.within(2, 4), dice.within(1, 2));
    let (crashes, timers) = (dice.below(2) as u32, dice.below(2) as u32);
    Plan { first: [None; 3], requests, clients, crashes, timers, apart: None }.fixed(wanted)
}

pub(super) fn gcd(a: usize, b: usize) -> usize {
    if b == 0 { a } else { gcd(b, a % b) }
}

/// The clients' requests. `roles`: who takes each of them.
pub fn script(
    requests: &Requests,
    plan: Plan,
    layout: &Layout,
    roles: &[usize],
    dice: &mut Dice,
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

/// Many requests of one client. Most lists have very few values, and some arguments that never change: then the requests are about
/// one course and several students, or two users who change places. (Groce and others, *Swarm Testing*, ISSTA 2012.)
pub fn long_script(
    requests: &Requests,
    length: usize,
    layout: &Layout,
    roles: &[usize],
    dice: &mut Dice,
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

/// A [`long_script`] whose texts also come in another case, or with a space before or after them.
pub(super) fn respelled_script(
    requests: &Requests,
    length: usize,
    layout: &Layout,
    roles: &[usize],
    dice: &mut Dice,
) -> Vec<Call> {
    let mut calls = long_script(requests, length, layout, roles, dice);
    // Two spellings of one text must meet, so every other list has only one text, which has letters.
    let only = dice.percent(50).then_some("a");
    let mut respell = |part: &Value| match part {
        Value::Str(text) => Some(Value::str(&respelled(only.unwrap_or(text), dice))),
        _ => None,
    };
    calls.iter_mut().flat_map(|call| &mut call.args).for_each(|arg| *arg = replaced(arg, &mut respell));
    calls
}

/// The request that comes between the repetitions of another. It may read or reset what they count.
pub(super) enum Between {
    /// One of this kind, with the same values for arguments of the same name.
    Request(usize),
    /// The repeated one, with a constant of the rules as this argument.
    Argument(usize, Value),
}

impl Between {
    /// All for the repetitions of one kind of request.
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

/// One request `times - 1` times, another one, the first three more times, and the other again. So a counter crosses `times`,
/// unless the other request has reset it.
///
/// In round 0 the repeated request has small arguments, and later any. In round 2 its last argument differs each time, so that a
/// set grows.
pub(super) fn repeated_script(
    requests: &Requests,
    (kind, between): (usize, &Between),
    times: usize,
    round: usize,
    layout: &Layout,
    roles: &[usize],
    dice: &mut Dice,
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

/// Requests that clients take in turn, while more are added.
#[derive(Clone)]
pub(super) struct Script {
    clients: Vec<Vec<(Asked, Call)>>,
    /// Arguments so far, by name and shape.
    met: Vec<((String, Schema), Value)>,
    /// Of a hundred arguments that are like an earlier one, so many are the same.
    same: usize,
    /// Names of those that always are.
    fixed: BTreeSet<String>,
}

impl Script {
    pub fn new(clients: usize, same: usize) -> Script {
        Script { clients: vec![Vec::new(); clients], met: Vec::new(), same, fixed: BTreeSet::new() }
    }

    /// Adds a request of a kind, or of any. `amend` has the last word on its arguments.
    pub fn ask(
        &mut self,
        requests: &Requests,
        kind: Option<usize>,
        layout: &Layout,
        roles: &[usize],
        dice: &mut Dice,
        amend: impl FnOnce(&mut [Value], &mut Dice),
    ) {
        let (number, clients) = (self.clients.iter().map(Vec::len).sum::<usize>(), self.clients.len());
        let own = &mut self.clients[number % clients];
        let asked = match kind {
            Some(request) => requests.one(request, dice, number as u32),
            None => requests.draw(dice, number as u32),
        };
        // The pool is for one size, and the script may be for another.
        let mut seated = |part: &Value| {
            let Value::Addr(role, _) = *part else { return None };
            Some(Value::Addr(
                role,
                dice.below(layout.roles[usize::from(role)].instances.max(1) as usize) as u32,
            ))
        };
        let mut args = Vec::from_iter(asked.args.iter().map(|arg| replaced(arg, &mut seated)));
        // What the program mentions it treats in a way of its own.
        for (arg, (_, schema)) in args.iter_mut().zip(&requests.all[asked.request].args) {
            if dice.percent(30)
                && let Some(constant) = requests.constant(schema, dice)
            {
                *arg = constant;
            }
        }
        requests.shorten(asked.request, &mut args);
        // What has the name and the shape of an earlier argument is mostly the same: requests about nothing in common say little.
        for (arg, column) in args.iter_mut().zip(&requests.all[asked.request].args) {
            // A variant says what to do, and the same again says least.
            let same = if matches!(column.1, Schema::Enum(..)) { 25 } else { self.same };
            match self.met.iter().rev().find(|(known, _)| known == column) {
                Some((_, value)) if dice.percent(same) || self.fixed.contains(&column.0) => {
                    *arg = value.clone()
                }
                _ => self.met.push((column.clone(), arg.clone())),
            }
        }
        for after in asked.after.iter().flat_map(After::all) {
            // The client's own requests of that kind, the latest first.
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

    /// What each client asks.
    pub fn calls(self) -> Vec<Vec<Call>> {
        self.clients.into_iter().map(|script| script.into_iter().map(|(_, call)| call).collect()).collect()
    }
}
