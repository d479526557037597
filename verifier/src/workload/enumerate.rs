//! Enumerates the request lists that the model checker searches: every choice of requests, with systematic arguments.

use super::call::{replaced, response_part};
use super::explicit::{ANY, dealt};
use super::value::sample;
use super::{Call, Constants, Request};
use anabranch_core::data::Schema;
use anabranch_core::node::{Layout, instance_of, partition_of};
use anabranch_core::value::Value;
use anabranch_lang::ir::Protocol;
use std::collections::BTreeSet;

/// The request lists for one protocol and layout.
pub(crate) struct Enumeration<'a> {
    pub protocol: &'a Protocol,
    pub layout: &'a Layout,
    /// The number of low bits of a route that are ignored when choosing a partition.
    pub(crate) ignored_route_bits: u32,
    /// All kinds of request.
    pub requests: &'a [Request],
    /// The requests that the user named. If there are any, no others are generated.
    pub(crate) explicit: &'a [Call],
    /// The number of requests to generate, for all clients together.
    pub length: usize,
    pub clients: usize,
}

impl Enumeration<'_> {
    /// One batch of lists for each [choice](choices) of requests and each group of strategies, simplest first. A list
    /// has the requests of each client, and may occur in several batches.
    pub fn batches(&self, constants: &Constants) -> impl Iterator<Item = Vec<Vec<Vec<Call>>>> {
        use Arguments::{
            Absent, Apart, Different, Equal, Falling, FromResponses, Last, OneKey, OneKeyFalling, Swapped,
            Two, Zero,
        };
        let length = if self.explicit.is_empty() { self.length } else { 0 };
        let mixed = Arguments::mixed(self.requests);
        let near = [Two, Apart, Swapped].into_iter().chain(mixed.clone());
        let groups = [
            vec![Two, Equal],
            vec![FromResponses],
            Arguments::cases(self.requests, self.layout),
            vec![
                OneKey,
                Zero,
                Last,
                Different,
                Absent([true, true]),
                Absent([true, false]),
                Absent([false, true]),
            ],
            vec![OneKeyFalling, Falling],
            vec![Apart, Swapped],
            Arguments::constants(self.requests, constants),
            Arguments::pairs(self.requests, self.layout),
            mixed,
            near.map(|near| Arguments::Far(Box::new(near))).collect(),
        ];
        groups.into_iter().flat_map(move |group| {
            choices(self.requests.len(), length).map(move |kinds| self.scripts(&kinds, &group))
        })
    }

    /// Builds the request lists: from `explicit`, or else from `kinds` with each strategy in `arguments`. Each list is sent
    /// to the instances in turn, and then entirely to one instance.
    fn scripts(&self, kinds: &[usize], arguments: &[Arguments]) -> Vec<Vec<Vec<Call>>> {
        let (requests, mut scripts) = (self.requests, Vec::new());
        for arguments in arguments {
            let mut all = self.explicit.to_vec();
            for (number, request) in kinds.iter().map(|kind| &requests[*kind]).enumerate() {
                let falls = matches!(arguments, Arguments::OneKeyFalling | Arguments::Falling);
                let number = if falls { kinds.len() - 1 - number } else { number };
                let args = request.args.iter().enumerate().map(|(place, (_, schema))| {
                    let value = arguments.value(&request.args, number, place);
                    let moves = matches!(arguments, Arguments::Far(_)) && value == sample(schema, 1);
                    if moves { self.elsewhere(schema) } else { value }
                });
                all.push(Call { request: request.name.clone(), at: ANY, args: args.collect() });
            }
            let deal = |all: &[Call], clients| dealt(all, clients, self.protocol, self.layout);
            let mut lists = deal(&all, self.clients);
            if matches!(arguments, Arguments::FromResponses) && self.explicit.is_empty() {
                // A client can use only responses that it has already received, so try both orders of the requests.
                lists.extend(deal(&all, 1));
                all.reverse();
                lists.extend([self.clients, 1].into_iter().flat_map(|clients| deal(&all, clients)));
                // A client's first request has no id from a response to use. For example, a first comment has no
                // parent.
                let mut without_ids = lists.clone();
                for arg in without_ids
                    .iter_mut()
                    .flatten()
                    .flat_map(|calls| calls.first_mut())
                    .flat_map(|call| &mut call.args)
                {
                    if replaced(arg, &mut |part| matches!(part, Value::Id(_)).then_some(Value::Unit)) != *arg
                    {
                        *arg = emptied(arg);
                    }
                }
                lists.extend(without_ids);
                lists.retain_mut(|clients| {
                    clients.iter_mut().fold(false, |any, calls| use_responses(requests, calls) | any)
                });
            }
            for script in lists {
                if !scripts.contains(&script) {
                    scripts.push(script);
                }
            }
        }
        scripts
    }

    /// The sample that shares the fewest instances and partitions with the first one.
    fn elsewhere(&self, schema: &Schema) -> Value {
        let places = |value: &Value| {
            let route = value.route();
            let by = u64::from(route >> self.ignored_route_bits);
            let sizes = self.layout.roles.iter();
            Vec::from_iter(
                sizes
                    .flat_map(|size| [instance_of(route, size.instances), partition_of(by, size.partitions)]),
            )
        };
        let first = places(&sample(schema, 0));
        let shared = |value: &Value| places(value).iter().zip(&first).filter(|(a, b)| a == b).count();
        (1..26).map(|number| sample(schema, number)).min_by_key(shared).expect("there are some")
    }
}

/// All ways to choose `requests` requests from `kinds` kinds: first the kinds in turn, then every other choice, each in
/// declaration order.
fn choices(kinds: usize, requests: usize) -> impl Iterator<Item = Vec<usize>> {
    let first: Vec<usize> = (0..kinds).cycle().take(requests).collect();
    let next = move |last: &Vec<usize>| {
        let place = last.iter().rposition(|kind| kind + 1 < kinds)?;
        Some([&last[..place], &vec![last[place] + 1; requests - place]].concat())
    };
    let all = std::iter::successors(Some(vec![0; first.len()]), next);
    [first.clone()].into_iter().chain(all.filter(move |choice| *choice != first))
}

/// A strategy for generating the arguments of a request list.
#[derive(Clone)]
enum Arguments {
    /// Two values alternate.
    Two,
    Equal,
    Different,
    /// The first argument is equal in all requests, and the others differ.
    OneKey,
    /// Like `OneKey`, but the other integers are 0, where versions and counters start.
    Zero,
    /// Only the last argument differs, since the others may form a composite key.
    Last,
    /// Like `OneKey`, but options and lists are empty in the even-numbered requests, the odd-numbered ones, or both.
    Absent([bool; 2]),
    /// Like `OneKey`, but with values from the client's earlier responses where they fit.
    FromResponses,
    /// Like `OneKey`, with decreasing values. `Falling` is the same for `Different`.
    OneKeyFalling,
    Falling,
    /// Arguments of one type differ within a request, like the two accounts of a transfer. `Swapped` also swaps them in
    /// every second request.
    Apart,
    Swapped,
    /// Like `OneKey`, but this argument alternates between these two values.
    Alternating(Argument, [Value; 2]),
    /// This argument is the only one that is equal in all requests (`true`), or the only one that differs (`false`).
    Mixed(Argument, bool),
    /// Like the inner strategy, but the second value of each type is routed to other nodes than the first
    /// ([`Enumeration::elsewhere`]).
    Far(Box<Arguments>),
}

type Argument = (String, Schema);

/// Each distinct argument, with its [`variations`].
fn varied(requests: &[Request], leaves: &dyn Fn(&Schema) -> Vec<Value>) -> Vec<(Argument, Vec<Value>)> {
    let mut all: Vec<(Argument, Vec<Value>)> = Vec::new();
    for argument in requests.iter().flat_map(|request| &request.args) {
        if all.iter().all(|(known, _)| known != argument) {
            all.push((argument.clone(), variations(&argument.1, leaves)));
        }
    }
    all
}

/// Variations of a type's first sample, each changed in one position: to each variant of an enum, or to each value that
/// `leaves` gives for a scalar type.
fn variations(schema: &Schema, leaves: &dyn Fn(&Schema) -> Vec<Value>) -> Vec<Value> {
    let rows = |parts: Vec<&Schema>| {
        let first = Vec::from_iter(parts.iter().map(|part| sample(part, 0)));
        let mut all = vec![first.clone()];
        for (place, part) in parts.iter().enumerate() {
            for value in variations(part, leaves).into_iter().filter(|value| *value != first[place]) {
                all.push_mut(first.clone())[place] = value;
            }
        }
        all.into_iter()
    };
    match schema {
        Schema::Tuple(items) => rows(items.iter().collect()).map(Value::tuple).collect(),
        Schema::Struct(_, fields) => {
            rows(fields.iter().map(|field| &field.1).collect()).map(Value::tuple).collect()
        }
        Schema::Option(item) => {
            rows(vec![item]).map(|mut one| Value::Option(one.pop().map(Box::new))).collect()
        }
        Schema::List(item) => rows(vec![item]).map(|one| Value::List(one.into())).collect(),
        Schema::Enum(_, variants) => {
            Vec::from_iter((0..).zip(variants).flat_map(|(place, (name, fields))| {
                let all = rows(fields.iter().map(|field| &field.1).collect());
                all.map(move |fields| Value::Variant(place, name.as_str().into(), fields.into()))
            }))
        }
        _ => leaves(schema),
    }
}

/// All values of a `bool` or an address type. Empty for other types.
fn finite(schema: &Schema, layout: &Layout) -> Vec<Value> {
    match schema {
        Schema::Bool => vec![Value::Bool(true), Value::Bool(false)],
        Schema::Addr(role) => (0..layout.roles[usize::from(*role)].instances)
            .map(|instance| Value::Addr(*role, instance))
            .collect(),
        _ => Vec::new(),
    }
}

impl Arguments {
    fn each((argument, values): (Argument, Vec<Value>)) -> impl Iterator<Item = Arguments> {
        values.into_iter().map(move |value| Arguments::Alternating(argument.clone(), [value.clone(), value]))
    }

    /// Strategies that try, for each argument, every variant, address and `bool` in it.
    fn cases(requests: &[Request], layout: &Layout) -> Vec<Arguments> {
        varied(requests, &|leaf| finite(leaf, layout)).into_iter().flat_map(Arguments::each).collect()
    }

    /// Strategies that make each argument the only equal one, and the only different one.
    fn mixed(requests: &[Request]) -> Vec<Arguments> {
        let both = |argument: Argument| [true, false].map(|equal| Arguments::Mixed(argument.clone(), equal));
        varied(requests, &|_| Vec::new()).into_iter().flat_map(|(argument, _)| both(argument)).collect()
    }

    /// Strategies that alternate between any two cases. The second may also have other numbers and strings.
    fn pairs(requests: &[Request], layout: &Layout) -> Vec<Arguments> {
        let mut all = Vec::new();
        for (argument, cases) in varied(requests, &|leaf| finite(leaf, layout)) {
            for second in
                variations(&argument.1, &|leaf| [finite(leaf, layout), vec![sample(leaf, 1)]].concat())
            {
                all.extend(
                    cases.iter().map(|first| {
                        Arguments::Alternating(argument.clone(), [first.clone(), second.clone()])
                    }),
                );
            }
        }
        all
    }

    /// Strategies that try the rules' strings and numbers, and each number plus one, for each argument that does not
    /// determine a number of rows.
    fn constants(requests: &[Request], constants: &Constants) -> Vec<Arguments> {
        // A large number might become the bound of a loop that is not visible in the rules.
        let small = constants.ints.range(-1000..=1000);
        let numbers = small.flat_map(|n| [*n, n + 1]);
        let values = BTreeSet::from_iter(
            numbers.map(Value::Int).chain(constants.strs.iter().map(|text| Value::str(text))),
        );
        let fitting = |leaf: &Schema| {
            let fits = |value: &&Value| {
                matches!(leaf, Schema::Int { .. } | Schema::Str)
                    && leaf.encode(value, &mut Vec::new()).is_ok()
            };
            values.iter().filter(fits).cloned().collect()
        };
        let all = varied(requests, &fitting).into_iter();
        all.filter(|((name, _), _)| !constants.lengths.contains(name)).flat_map(Arguments::each).collect()
    }

    /// The value of argument `place` in request `number` of a list. `all` are the request's arguments.
    fn value(&self, all: &[(String, Schema)], number: usize, place: usize) -> Value {
        let (schema, of) = (&all[place].1, all.len());
        let rank = all[..place].iter().filter(|(_, other)| other == schema).count();
        match (self, schema, place) {
            (Arguments::Alternating(argument, values), ..) if *argument == all[place] => {
                values[number % 2].clone()
            }
            (Arguments::Alternating(..), ..) => Arguments::OneKey.value(all, number, place),
            (Arguments::Far(near), ..) => near.value(all, number, place),
            (Arguments::Mixed(argument, equal), ..) => {
                sample(schema, if (*argument == all[place]) == *equal { 0 } else { number })
            }
            (Arguments::Apart, ..) => sample(schema, rank),
            (Arguments::Swapped, ..) => sample(schema, (rank + number) % 2),
            (Arguments::Absent(which), ..) => {
                let value = Arguments::OneKey.value(all, number, place);
                if which[number % 2] { emptied(&value) } else { value }
            }
            (Arguments::Last, ..) if place == 0 || place + 1 < of => sample(schema, 0),
            (Arguments::Equal, ..)
            | (
                Arguments::OneKey | Arguments::OneKeyFalling | Arguments::FromResponses | Arguments::Zero,
                _,
                0,
            ) => sample(schema, 0),
            (Arguments::Zero, Schema::Int { .. }, _) => Value::Int(0),
            (Arguments::Two, ..) => sample(schema, number % 2),
            _ => sample(schema, number),
        }
    }
}

/// Makes one client's requests take ids, and values named like an argument, from the latest responses that have them.
/// Returns whether any request does.
fn use_responses(requests: &[Request], calls: &mut [Call]) -> bool {
    let kind = |call: &Call| requests.iter().find(|request| request.name == call.request).expect("its own");
    let kinds: Vec<&Request> = calls.iter().map(kind).collect();
    let mut any = false;
    for (number, call) in calls.iter_mut().enumerate() {
        let mut taken = Vec::new();
        for (arg, column @ (name, schema)) in call.args.iter_mut().zip(&kinds[number].args) {
            let parts = (0..number).flat_map(|op| kinds[op].parts.iter().map(move |part| (op, part)));
            let fitting = parts.filter(|(_, part)| !part.asked && part.is_meant_for(name, schema));
            let best = fitting
                .max_by_key(|(op, part)| (part.name == *name, !taken.contains(&(*op, &part.text)), *op));
            let Some((op, part)) = best else { continue };
            taken.push((op, &part.text));
            part.places(column, arg, |item, place| {
                (*place, any) = (response_part(op, &part.path(item), place.clone()), true)
            });
        }
    }
    any
}

/// `value` with all its options and lists emptied.
fn emptied(value: &Value) -> Value {
    match value {
        Value::Option(_) => Value::Option(None),
        Value::List(_) => Value::List([].into()),
        Value::Tuple(items) => Value::tuple(items.iter().map(emptied)),
        Value::Variant(index, name, fields) => {
            Value::Variant(*index, name.clone(), fields.iter().map(emptied).collect())
        }
        other => other.clone(),
    }
}
