//! Builds random scripts: lists of requests in which later ones reuse arguments and responses of earlier ones.

use super::call::{replaced, response_part};
use super::text::respelled;
use super::{After, Call, GeneratedRequest, Requests};
use crate::random::Rng;
use anabranch_core::data::Schema;
use anabranch_core::node::Layout;
use anabranch_core::value::Value;
use std::collections::BTreeSet;

/// Generates a long script for one client. Most scripts use very few values and keep some arguments constant, so that
/// the requests concern, for example, one course and several students, or two users who swap places.
/// (Groce et al., *Swarm Testing*, ISSTA 2012.)
pub(crate) fn long_script(
    requests: &Requests,
    length: usize,
    layout: &Layout,
    roles: &[usize],
    rng: &mut Rng,
) -> Vec<Call> {
    let (mut script, mut requests) = (Script::new(1, 60), requests.clone());
    if rng.percent(25) {
        requests = requests.some(rng);
    } else {
        requests = requests.narrow(rng);
        let columns: BTreeSet<&String> =
            requests.all.iter().flat_map(|r| &r.args).map(|(name, _)| name).collect();
        script.fixed = columns.into_iter().filter(|_| rng.percent(35)).cloned().collect();
        script.same = 0;
    }
    (0..length).for_each(|_| script.ask(&requests, None, layout, roles, rng, |_, _| {}));
    script.calls().remove(0)
}

/// A [`long_script`] whose strings also vary in case, or have a leading or trailing space.
pub(crate) fn respelled_script(
    requests: &Requests,
    length: usize,
    layout: &Layout,
    roles: &[usize],
    rng: &mut Rng,
) -> Vec<Call> {
    let mut calls = long_script(requests, length, layout, roles, rng);
    // Two spellings of the same string must occur together, so half of the scripts use a single alphabetic string.
    let only = rng.percent(50).then_some("a");
    let mut respell = |part: &Value| match part {
        Value::Str(text) => Some(Value::str(&respelled(only.unwrap_or(text), rng))),
        _ => None,
    };
    calls.iter_mut().flat_map(|call| &mut call.args).for_each(|arg| *arg = replaced(arg, &mut respell));
    calls
}

/// The request that is inserted between the repetitions of another. It may read or reset their counter.
pub(crate) enum Between {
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
pub(crate) fn repeated_script(
    requests: &Requests,
    (kind, between): (usize, &Between),
    times: usize,
    round: usize,
    layout: &Layout,
    roles: &[usize],
    rng: &mut Rng,
) -> Vec<Call> {
    let some = if round == 0 { requests.narrow(rng) } else { requests.some(rng) };
    let mut script = Script::new(1, 100);
    script.ask(&some, Some(kind), layout, roles, rng, |_, _| {});
    if let Between::Request(other) = between {
        script.ask(&some, Some(*other), layout, roles, rng, |_, _| {});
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
pub(crate) struct Script {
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
        rng: &mut Rng,
        amend: impl FnOnce(&mut [Value], &mut Rng),
    ) {
        let (number, clients) = (self.clients.iter().map(Vec::len).sum::<usize>(), self.clients.len());
        let own = &mut self.clients[number % clients];
        let asked = match kind {
            Some(request) => requests.one(request, rng, number as u32),
            None => requests.generate(rng, number as u32),
        };
        // Regenerate addresses: the value pool may have been built for other instance counts than this script.
        let mut readdressed = |part: &Value| {
            let Value::Addr(role, _) = *part else { return None };
            Some(Value::Addr(
                role,
                rng.below(layout.roles[usize::from(role)].instances.max(1) as usize) as u32,
            ))
        };
        let mut args = Vec::from_iter(asked.args.iter().map(|arg| replaced(arg, &mut readdressed)));
        // Constants that the program mentions are likely to be special cases in it.
        for (arg, (_, schema)) in args.iter_mut().zip(&requests.all[asked.request].args) {
            if rng.percent(30)
                && let Some(constant) = requests.constant(schema, rng)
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
                Some((_, value)) if rng.percent(same) || self.fixed.contains(&column.0) => {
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
                        false => response_part(operation, &path, place.clone()),
                    };
                });
            }
        }
        amend(&mut args, rng);
        let at = rng.below(layout.roles[roles[asked.request]].instances.max(1) as usize) as u32;
        let call = Call { request: requests.all[asked.request].name.clone(), at, args };
        own.push((asked, call));
    }

    /// The first request of a client, if it has one.
    pub fn first(&self, client: usize) -> Option<&Call> {
        self.clients[client].first().map(|(_, call)| call)
    }

    /// Returns the requests of each client.
    pub fn calls(self) -> Vec<Vec<Call>> {
        self.clients.into_iter().map(|script| script.into_iter().map(|(_, call)| call).collect()).collect()
    }
}
