//! Chooses the next request, and the arguments that it takes from earlier responses.
//!
//! Many requests need another's result: `ack(job, token)` needs the job and the token that `lease` returned. So an
//! argument may refer to a part of an earlier response ([`After`]). The part is chosen by name and schema when the
//! workload is generated, and its value is filled in when the request is sent. A run therefore stays valid when it is
//! shrunk or replayed.

use super::pool::fits;
use super::{Constants, Pool, shape};
use crate::random::Rng;
use anabranch_core::data::Schema;
use anabranch_core::node::{self, Layout};
use anabranch_core::value::Value;
use anabranch_lang::ir::{self, RelationKind};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The description of a kind of request, for generating workloads.
#[derive(Clone, Debug)]
pub struct Request {
    /// Its name.
    pub name: String,
    /// Its arguments, without the `Req`.
    pub args: Vec<(String, Schema)>,
    /// The values within its arguments and its response that later requests can reuse.
    pub parts: Vec<Part>,
}

/// A value within a request's arguments or response.
#[derive(Clone, Debug)]
pub struct Part {
    /// The last name on the path to the value.
    pub name: String,
    /// The path as text: `jobs.token`, or `lease(queue)` for an argument.
    pub text: String,
    /// The value's schema.
    pub schema: Schema,
    /// Whether the value is an argument, rather than a part of the response.
    pub asked: bool,
    steps: Vec<Step>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A column, an item of a tuple, a field.
    Item(usize),
    /// The content of an `Option`.
    Inside,
    /// An element of a list.
    Element,
    /// A field of a variant.
    Variant(u32, usize),
}

/// The arguments that a request takes from an earlier response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct After {
    /// The kind of the earlier request, as an index among all requests.
    pub request: usize,
    /// Which response to that kind of request is used. The latest is 0.
    pub back: u32,
    /// Which item is used, if the response contains a list.
    pub item: u32,
    /// Pairs of an argument's index and the index of the part ([`Request::parts`]) that replaces it.
    pub takes: Vec<(usize, usize)>,
    /// The arguments that come from other responses. For example, a transfer needs two accounts.
    pub also: Vec<After>,
}

/// A generated request, ready for a client to send.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GeneratedRequest {
    /// The kind of request, as an index among all requests.
    pub request: usize,
    /// The arguments. Those named in `after` are fallbacks, for the case that there is no such response.
    pub args: Vec<Value>,
    /// The arguments to take from an earlier response.
    pub after: Option<After>,
}

impl Request {
    fn new(name: &str, args: Vec<(String, Schema)>, reply: Vec<(String, Schema)>) -> Request {
        let mut parts = Vec::new();
        for (i, (column, schema)) in args.iter().enumerate() {
            let text = format!("{name}({column})");
            let steps = vec![Step::Item(i)];
            parts.push(Part { name: column.clone(), text, schema: schema.clone(), asked: true, steps });
        }
        for (i, (column, schema)) in reply.iter().enumerate() {
            all_parts(column, column.clone(), schema, vec![Step::Item(i)], &mut parts);
        }
        Request { name: name.to_string(), args, parts }
    }

    /// The requests of a compiled protocol.
    pub fn all(protocol: &dyn node::Protocol) -> Vec<Request> {
        let owned = |columns: &[(&'static str, Schema)]| -> Vec<(String, Schema)> {
            columns.iter().map(|(name, schema)| (name.to_string(), schema.clone())).collect()
        };
        protocol.requests.iter().map(|r| Request::new(r.name, owned(&r.args), owned(&r.reply))).collect()
    }

    /// The requests of a program that is available only as source text.
    pub fn of_source(protocol: &ir::Protocol, constants: &Constants) -> Vec<Request> {
        Request::of_columns(protocol, &|column| shape::column(column, protocol, constants))
    }

    /// Like [`Request::of_source`], with a function that supplies the schema of each column.
    pub(crate) fn of_columns(
        protocol: &ir::Protocol,
        schema: &dyn Fn(&ir::Column) -> Schema,
    ) -> Vec<Request> {
        let columns = |all: &[ir::Column]| -> Vec<(String, Schema)> {
            all.iter().map(|c| (c.name.clone(), schema(c))).collect()
        };
        let request = |r: &ir::Relation| match &r.kind {
            RelationKind::Request(request) => {
                Some(Request::new(&r.name, columns(&r.columns[1..]), columns(&request.reply)))
            }
            _ => None,
        };
        protocol.relations.iter().filter_map(request).collect()
    }
}

fn all_parts(name: &str, text: String, schema: &Schema, steps: Vec<Step>, out: &mut Vec<Part>) {
    let part =
        Part { name: name.to_string(), text: text.clone(), schema: schema.clone(), asked: false, steps };
    let steps = part.steps.clone();
    out.push(part);
    let mut inside = |name: &str, text: String, schema: &Schema, step: Step| {
        all_parts(name, text, schema, [&steps[..], &[step]].concat(), out);
    };
    match schema {
        Schema::Tuple(items) => {
            for (i, item) in items.iter().enumerate() {
                inside(name, format!("{text}.{i}"), item, Step::Item(i));
            }
        }
        Schema::Struct(_, fields) => {
            for (i, (field, item)) in fields.iter().enumerate() {
                inside(field, format!("{text}.{field}"), item, Step::Item(i));
            }
        }
        // The item of a list gets the singular name: `jobs` holds a `job`.
        Schema::Option(item) => inside(name, format!("{text}?"), item, Step::Inside),
        Schema::List(item) => {
            let one = name.strip_suffix('s').unwrap_or(name);
            inside(one, format!("{text}[]"), item, Step::Element);
        }
        Schema::Enum(_, variants) => {
            for (v, (variant, fields)) in variants.iter().enumerate() {
                for (i, (field, item)) in fields.iter().enumerate() {
                    inside(field, format!("{text}.{variant}.{field}"), item, Step::Variant(v as u32, i));
                }
            }
        }
        _ => {}
    }
}

/// Visits all values that the path `steps` leads to.
fn follow(value: &mut Value, steps: &[Step], visit: &mut dyn FnMut(&mut Value)) {
    let Some((step, rest)) = steps.split_first() else { return visit(value) };
    match (step, value) {
        (Step::Inside, Value::Option(Some(item))) => follow(item, rest, visit),
        (Step::Element, Value::List(items)) => {
            Arc::make_mut(items).iter_mut().for_each(|item| follow(item, rest, visit))
        }
        (Step::Item(i), Value::Tuple(items)) => follow(&mut Arc::make_mut(items)[*i], rest, visit),
        (Step::Variant(v, i), Value::Variant(index, _, fields)) if v == index => {
            follow(&mut Arc::make_mut(fields)[*i], rest, visit);
        }
        _ => {}
    }
}

impl Part {
    /// This part's value in a request and its response. In a list, `item` is the index, modulo the length.
    fn value(&self, args: &[Value], reply: &[Value], item: u32) -> Option<Value> {
        let (first, rest) = self.steps.split_first()?;
        let Step::Item(column) = first else { return None };
        let mut at = if self.asked { args } else { reply }.get(*column)?;
        for step in rest {
            at = match (step, at) {
                (Step::Item(i), Value::Tuple(items)) => items.get(*i)?,
                (Step::Inside, Value::Option(inner)) => inner.as_deref()?,
                (Step::Element, Value::List(items)) if !items.is_empty() => {
                    &items[item as usize % items.len()]
                }
                (Step::Variant(v, i), Value::Variant(index, _, fields)) if v == index => fields.get(*i)?,
                _ => return None,
            };
        }
        Some(at.clone())
    }

    /// The path as indexes: a column, then items and fields. The index is 0 for an option's content, and `item` for a
    /// list.
    pub fn path(&self, item: u32) -> Vec<u32> {
        let number = |step: &Step| match step {
            Step::Item(i) | Step::Variant(_, i) => *i as u32,
            Step::Inside => 0,
            Step::Element => item,
        };
        self.steps.iter().map(number).collect()
    }

    /// The paths within an argument at which this part fits: the whole argument, or else every nested value of the same
    /// schema that is an id or has the same name.
    fn paths_into(&self, name: &str, schema: &Schema) -> Vec<Vec<Step>> {
        if self.schema == *schema {
            return vec![Vec::new()];
        }
        let mut inside = Vec::new();
        all_parts(name, String::new(), schema, Vec::new(), &mut inside);
        // Fields without a name have a number.
        let named = |part: &Part| part.name == self.name && !self.name.starts_with(char::is_numeric);
        inside.retain(|part| part.schema == self.schema && (self.schema == Schema::Id || named(part)));
        inside.into_iter().map(|part| part.steps).collect()
    }

    /// Whether this part fits anywhere in an argument.
    pub(crate) fn goes_into(&self, name: &str, schema: &Schema) -> bool {
        !self.paths_into(name, schema).is_empty()
    }

    /// Visits each position in an argument's value at which this part fits, with its index. `None` and an empty list
    /// have no positions.
    pub fn places(
        &self,
        (name, schema): &(String, Schema),
        arg: &mut Value,
        mut visit: impl FnMut(u32, &mut Value),
    ) {
        let mut number = 0;
        for steps in self.paths_into(name, schema) {
            follow(arg, &steps, &mut |place| {
                visit(number, place);
                number += 1;
            });
        }
    }

    /// Whether this part is a tuple or a struct that contains an id.
    fn has_ids(&self) -> bool {
        match &self.schema {
            Schema::Tuple(items) => items.contains(&Schema::Id),
            Schema::Struct(_, fields) => fields.iter().any(|(_, field)| *field == Schema::Id),
            _ => false,
        }
    }

    /// Whether this part fits the argument, and is an id or has the argument's name.
    pub(crate) fn is_meant_for(&self, name: &str, schema: &Schema) -> bool {
        self.fits(name, schema) >= 3
    }

    /// Rates how well this part fits an argument: 4 for ids, which a client cannot invent; 3 for the same name; 2 for
    /// the same struct type; 1 for the same schema only; 0 if it does not fit.
    fn fits(&self, name: &str, schema: &Schema) -> usize {
        if matches!(self.schema, Schema::Bool | Schema::Unit) || !self.goes_into(name, schema) {
            return 0;
        }
        match self.schema {
            Schema::Id | Schema::Req => 4,
            _ if self.has_ids() => 4,
            _ if self.name == name || self.schema != *schema => 3,
            _ if self.asked => 0,
            Schema::Struct(..) => 2,
            _ => 1,
        }
    }
}

impl After {
    /// Copies parts of an earlier response into `args`. Returns whether some response had all the parts.
    ///
    /// `answers` holds the responses to [`After::request`], latest first, each with the arguments of its request. If an
    /// argument has several positions for a part, they get successive list items and earlier responses.
    pub fn fill(
        &self,
        requests: &[Request],
        columns: &[(String, Schema)],
        args: &mut [Value],
        answers: impl Iterator<Item = (Vec<Value>, Vec<Value>)>,
    ) -> bool {
        let parts = &requests[self.request].parts;
        let has_all = |(asked, reply): &(Vec<Value>, Vec<Value>)| {
            self.takes.iter().all(|(_, part)| parts[*part].value(asked, reply, self.item).is_some())
        };
        let found: Vec<_> = answers.filter(has_all).take(self.back as usize + 3).collect();
        for (arg, part) in self.takes.iter().filter(|_| !found.is_empty()) {
            parts[*part].places(&columns[*arg], &mut args[*arg], |number, place| {
                let (asked, reply) = &found[self.which(found.len(), number)];
                if let Some(value) = parts[*part].value(asked, reply, self.item + number) {
                    *place = value;
                }
            });
        }
        !found.is_empty()
    }

    /// Which of the `answers` responses, latest first, fills position `place`. If `item` is even, all positions use the
    /// same.
    pub fn which(&self, answers: usize, place: u32) -> usize {
        ((self.back as usize).min(answers - 1) + (place * (self.item % 2)) as usize) % answers
    }

    /// Iterates over this value and those in `also`.
    pub fn all(&self) -> impl Iterator<Item = &After> {
        std::iter::once(self).chain(&self.also)
    }

    /// Excludes the argument at index `place` from being replaced.
    pub fn spare(&mut self, place: usize) {
        self.takes.retain(|(arg, _)| *arg != place);
        self.also.iter_mut().for_each(|other| other.spare(place));
    }
}

/// Generates random requests.
#[derive(Clone, Debug)]
pub struct Requests {
    /// All kinds of request.
    pub all: Arc<[Request]>,
    pool: Pool,
    constants: Arc<Constants>,
    /// The relative frequency of each kind of request.
    weights: Vec<usize>,
    /// For each request, the requests whose responses it can use, each with the sum and the maximum of its arguments'
    /// ratings.
    sources: Arc<[Vec<(usize, usize, usize)>]>,
    /// Whether responses are usually reused even if only their schema fits, such as a revision for an argument `base`.
    pub(crate) eager: bool,
    /// The seed of the few values, if [`Requests::with_few_values`] was called.
    subjects: Option<u64>,
}

impl Requests {
    /// Creates a generator for all requests, with the full pool of values.
    pub fn new(all: Vec<Request>, constants: &Constants, layout: Arc<Layout>) -> Requests {
        let best = |args: &[(String, Schema)], from: &Request| {
            let fit = |(name, schema): &(String, Schema)| {
                from.parts.iter().filter(|p| !p.asked).map(|p| p.fits(name, schema)).max().unwrap_or(0)
            };
            (args.iter().map(fit).sum::<usize>(), args.iter().map(fit).max().unwrap_or(0))
        };
        let sources = all.iter().map(|request| {
            let fits = all.iter().enumerate().map(|(i, from)| (i, best(&request.args, from)));
            fits.map(|(i, (sum, most))| (i, sum, most)).filter(|(_, _, most)| *most > 0).collect()
        });
        let sources = sources.collect();
        let weights = vec![1; all.len()];
        let (pool, constants) = (Pool::new(constants, layout), Arc::new(constants.clone()));
        Requests { all: all.into(), pool, constants, weights, sources, eager: false, subjects: None }
    }

    /// A generator for one run: it has a subset of the values, so that requests conflict, and a random mix of requests.
    pub fn some(&self, rng: &mut Rng) -> Requests {
        let mut weights: Vec<usize> =
            self.all.iter().map(|_| [0, 1, 1, 1, 2, 2, 4, 8][rng.below(8)]).collect();
        // If a request is enabled, also enable the requests whose responses it needs.
        for (request, sources) in self.sources.iter().enumerate() {
            if weights[request] > 0 {
                sources
                    .iter()
                    .filter(|(_, _, most)| *most > 1)
                    .for_each(|(from, ..)| weights[*from] = weights[*from].max(1));
            }
        }
        if weights.iter().all(|w| *w == 0) {
            weights.fill(1);
        }
        Requests { pool: self.pool.some(rng), weights, ..self.clone() }
    }

    /// Restricts all arguments of one name to between one and three values, which change slowly. Requests then agree in
    /// several arguments at once, as the successive steps of one order or lease do.
    pub(crate) fn with_few_values(self, rng: &mut Rng) -> Requests {
        Requests { subjects: Some(rng.word()), ..self }
    }

    fn argument(&self, name: &str, schema: &Schema, rng: &mut Rng, number: u32) -> Value {
        match (self.subjects, schema) {
            (Some(seed), Schema::Int { .. } | Schema::Str | Schema::Bytes) if rng.percent(90) => {
                let mut named = Rng::part(seed, Value::str(name).route().into());
                let (values, lasts) = (named.within(1, 3), *named.pick(&[20, u32::MAX]));
                let which = u64::from(number / lasts) + rng.below(values) as u64;
                self.pool.generate(schema, &mut Rng::part(named.word(), which), which as u32)
            }
            _ => self.pool.generate(schema, rng, number),
        }
    }

    /// A generator without the program's constants, and with so few values that any two arguments are often equal.
    pub fn narrow(&self, rng: &mut Rng) -> Requests {
        Requests { pool: self.pool.narrow(rng), constants: Arc::default(), ..self.clone() }
    }

    /// If `requested`, also generates the extremes of integer types, unless such a value could become the length of a `for`.
    pub(crate) fn with_extremes(mut self, requested: bool) -> Requests {
        self.pool.has_extremes = requested && self.constants.lengths.is_empty();
        self
    }

    /// A random value from the pool.
    pub(crate) fn value(&self, schema: &Schema, rng: &mut Rng, number: u32) -> Value {
        self.pool.generate(schema, rng, number)
    }

    /// Copies values from an earlier request and its reply into the arguments of `request`. An argument usually gets the
    /// value of its name, and sometimes another of its type.
    pub(crate) fn reuse(
        &self,
        request: &mut GeneratedRequest,
        (kind, asked, reply): (usize, &[Value], &[Value]),
        rng: &mut Rng,
    ) {
        for ((name, schema), arg) in self.all[request.request].args.iter().zip(&mut request.args) {
            let typed = Vec::from_iter(self.all[kind].parts.iter().filter(|part| part.schema == *schema));
            let named = Vec::from_iter(typed.iter().copied().filter(|part| part.name == *name));
            let (parts, percent) =
                if named.is_empty() || rng.percent(15) { (typed, 50) } else { (named, 100) };
            if !parts.is_empty()
                && rng.percent(percent)
                && let Some(value) = rng.pick(&parts).value(asked, reply, rng.below(4) as u32)
            {
                *arg = value;
            }
        }
        self.shorten(request.request, &mut request.args);
    }

    /// A random number or string of the given schema that the program mentions.
    pub fn constant(&self, schema: &Schema, rng: &mut Rng) -> Option<Value> {
        let all = self.constants_of(schema);
        (!all.is_empty()).then(|| rng.pick(&all).clone())
    }

    /// The integers that the program mentions.
    pub(crate) fn integers(&self) -> &BTreeSet<i128> {
        &self.constants.ints
    }

    /// The numbers or texts of a schema that the program mentions.
    pub(crate) fn constants_of(&self, schema: &Schema) -> Vec<Value> {
        match schema {
            Schema::Int { signed, bits } => {
                let fit = self.constants.ints.iter().filter(|n| fits(**n, *signed, *bits));
                fit.map(|n| Value::Int(*n)).collect()
            }
            Schema::Str => self.constants.strs.iter().map(|s| Value::str(s)).collect(),
            _ => Vec::new(),
        }
    }

    /// A random pause between requests, in milliseconds: zero, or such that one of the program's time spans ends after
    /// one or two pauses.
    pub fn pause(&self, rng: &mut Rng) -> u64 {
        let spans = self.constants.spans();
        if spans.is_empty() || rng.percent(35) {
            return 0;
        }
        let span = *rng.pick(&spans);
        *rng.pick(&Requests::pauses_for(span))
    }

    /// All non-zero values that [`Requests::pause`] can return.
    pub(crate) fn all_pauses(&self) -> impl Iterator<Item = u64> {
        self.constants.spans().into_iter().flat_map(Requests::pauses_for)
    }

    fn pauses_for(span: u64) -> [u64; 3] {
        [span / 2 + 1, span, span + 1]
    }

    /// See [`Constants::pauses`].
    pub fn pauses(&self) -> Vec<u64> {
        self.constants.pauses()
    }

    /// The requests whose responses best fit the arguments of `request`, by name or by a distinctive type.
    pub fn sources(&self, request: usize) -> Vec<usize> {
        let all = &self.sources[request];
        let best = all.iter().map(|(_, _, most)| *most).max().unwrap_or(0).max(2);
        all.iter().filter(|(_, _, most)| *most == best).map(|(from, ..)| *from).collect()
    }

    /// Generates a request of a random kind. `number` is its position in the run.
    ///
    /// # Panics
    /// If there are no requests.
    pub fn generate(&self, rng: &mut Rng, number: u32) -> GeneratedRequest {
        let mut at = rng.below(self.weights.iter().sum());
        let chosen = self.weights.iter().position(|w| match at.checked_sub(*w) {
            Some(rest) => {
                at = rest;
                false
            }
            None => true,
        });
        self.one(chosen.expect("the number drawn is below the sum"), rng, number)
    }

    /// Generates a request of the kind `request`. `number` is its position in the run.
    pub fn one(&self, request: usize, rng: &mut Rng, number: u32) -> GeneratedRequest {
        let mut args: Vec<Value> =
            self.all[request].args.iter().map(|(name, s)| self.argument(name, s, rng, number)).collect();
        self.shorten(request, &mut args);
        GeneratedRequest { request, args, after: self.after(request, rng) }
    }

    /// Reduces arguments that bound a range. A limit such as `if seats <= 10_000` is a constant too, and a run with
    /// that many rows would not finish.
    pub fn shorten(&self, request: usize, args: &mut [Value]) {
        for (arg, (name, _)) in args.iter_mut().zip(&self.all[request].args) {
            if let Value::Int(n @ 101..) = arg
                && self.constants.lengths.contains(name)
            {
                *n = 1 + *n % 4;
            }
        }
    }

    fn after(&self, request: usize, rng: &mut Rng) -> Option<After> {
        let sources = &self.sources[request];
        let best = sources.iter().map(|(_, _, most)| *most).max()?;
        if !rng.percent([0, if self.eager { 90 } else { 25 }, 80, 80, 90][best]) {
            return None;
        }
        let most = sources.iter().map(|(_, sum, _)| *sum).max()?;
        let any = rng.percent(15);
        let good: Vec<usize> =
            sources.iter().filter(|(_, sum, _)| any || *sum == most).map(|s| s.0).collect();
        let from = *rng.pick(&good);
        let parts = &self.all[from].parts;
        let mut takes: Vec<(usize, usize)> = Vec::new();
        for (arg, (name, schema)) in self.all[request].args.iter().enumerate() {
            let fits = || parts.iter().map(|p| p.fits(name, schema));
            let fit = fits().max().unwrap_or(0);
            // Usually take all related arguments. Sometimes leave one unrelated, as a buggy client would.
            if rng.percent([0, if best > 1 || self.eager { 80 } else { 40 }, 95, 95, 95][fit]) {
                let same = fits().enumerate().filter(|(_, f)| *f == fit).map(|(i, _)| i);
                // Prefer parts of the response to earlier arguments. If there are several ids, each goes to its own
                // argument.
                let best = same.min_by_key(|i| {
                    let part = &parts[*i];
                    let other = part.name != *name;
                    let elsewhere =
                        other && self.all[request].args.iter().any(|(name, _)| *name == part.name);
                    (elsewhere, part.asked, !part.has_ids(), other, takes.iter().any(|(_, taken)| taken == i))
                });
                takes.extend(best.map(|part| (arg, part)));
            }
        }
        let answered = takes.iter().any(|(_, part)| !parts[*part].asked);
        let back = [0, 0, 0, 1, 2, 5][rng.below(6)];
        let mut after = answered.then(|| After {
            request: from,
            back,
            item: rng.below(4) as u32,
            takes,
            also: Vec::new(),
        })?;
        (0..self.all[request].args.len()).for_each(|arg| self.also(request, arg, &mut after, rng));
        Some(after)
    }

    /// If this response has no part specifically for an argument, usually fills the argument from another response.
    fn also(&self, request: usize, arg: usize, after: &mut After, rng: &mut Rng) {
        let (args, parts) = (&self.all[request].args, &self.all[after.request].parts);
        let (name, schema) = &args[arg];
        if parts.iter().any(|part| part.name == *name && part.is_meant_for(name, schema)) {
            return;
        }
        let all =
            self.all.iter().enumerate().flat_map(|(from, other)| {
                other.parts.iter().enumerate().map(move |(i, part)| (from, i, part))
            });
        let mut meant =
            Vec::from_iter(all.filter(|(.., part)| !part.asked && part.is_meant_for(name, schema)));
        let own = after.takes.iter().find(|take| take.0 == arg).map(|take| take.1);
        if meant.iter().any(|(.., part)| part.name == *name) {
            meant.retain(|(.., part)| part.name == *name);
        } else if after.takes.iter().filter(|take| Some(take.1) == own).count() == 1 {
            return;
        }
        if meant.is_empty() || rng.percent(15) {
            return;
        }
        let (from, part, _) = *rng.pick(&meant);
        let back = u32::from(from == after.request && after.back == 0) + [0, 0, 0, 1][rng.below(4)];
        after.takes.retain(|take| take.0 != arg);
        after.also.push(After {
            request: from,
            back,
            item: after.item + 1,
            takes: vec![(arg, part)],
            also: Vec::new(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUE: &str = "
        protocol q; use x::Lease; role shard;
        request enqueue(queue: String, payload: Bytes) -> (job: u64) at shard by queue;
        request lease(queue: String) -> (jobs: Vec<(u64, Id)>) at shard by queue;
        request ack(queue: String, job: u64, token: Id) -> () at shard by queue;
        at shard { reply enqueue(r, 1) <~ enqueue(r, ..); reply lease(r, Vec::new()) <~ lease(r, _); reply ack(r) <~ ack(r, ..); }";

    #[test]
    fn an_id_goes_into_an_option() {
        let request = Request::new(
            "post",
            vec![("parent".into(), Schema::Option(Box::new(Schema::Id)))],
            vec![("id".into(), Schema::Id)],
        );
        let requests = Requests::new(vec![request], &Constants::default(), Arc::new(Layout::of(&[1])));
        let id = Value::Id(anabranch_core::id::Id { route: 0, node: 7, serial: 9 });
        let parent = |number| {
            let mut ask = requests.generate(&mut Rng::part(1, number), 0);
            ask.after?.fill(
                &requests.all,
                &requests.all[ask.request].args,
                &mut ask.args,
                [(vec![], vec![id.clone()])].into_iter(),
            );
            ask.args.pop()
        };
        let parents: BTreeSet<Value> = (0..50).filter_map(parent).collect();
        assert_eq!(parents, [Value::Option(None), Value::Option(Some(Box::new(id)))].into());
    }

    #[test]
    fn requests_about_few_things_agree_in_all_arguments() {
        let args = ["place", "unit", "patient"]
            .map(|name| (name.to_string(), Schema::Int { signed: false, bits: 64 }));
        let all = vec![Request::new("reserve", args.to_vec(), vec![])];
        let any = Requests::new(all, &Constants::default(), Arc::new(Layout::of(&[8])));
        let repeats = |requests: Requests, seed: u64| {
            let mut rng = Rng::new(seed);
            let generated: Vec<GeneratedRequest> =
                (0..10).map(|number| requests.generate(&mut rng, number)).collect();
            generated.windows(2).filter(|pair| pair[0] == pair[1]).count()
        };
        let few: usize =
            (0..100).map(|seed| repeats(any.clone().with_few_values(&mut Rng::new(seed)), seed)).sum();
        let others: usize = (0..100).map(|seed| repeats(any.clone(), seed)).sum();
        assert!(few > 100 && others < 10, "{few} and {others} of 900");
    }

    #[test]
    fn a_large_limit_is_not_used_as_a_range_length() {
        let text = "protocol p; role s; request open(show: u64, seats: u64) -> () at s; at s { table free(show: u64, seat: u64);
            free(k, i) <= open(_, k, n), if n <= 10_000, for i in 0..n; reply open(r) <~ open(r, ..); }";
        let program = anabranch_lang::parse_str(text).protocol.expect("a protocol");
        let constants = Constants::of(&program);
        let requests =
            Requests::new(Request::of_source(&program, &constants), &constants, Arc::new(Layout::of(&[1])));
        let large =
            |i: usize| (0..100).any(|n| requests.generate(&mut Rng::part(1, n), 0).args[i] > Value::Int(100));
        assert!(large(0) && !large(1));
    }

    #[test]
    fn two_ids_of_a_response_stay_together() {
        let id = |serial| Value::Id(anabranch_core::id::Id { route: 0, node: 7, serial });
        let named = |names: [&str; 2]| names.map(|name| (name.to_string(), Schema::Id)).to_vec();
        let pair = |name: &str| vec![(name.to_string(), Schema::Tuple(vec![Schema::Id; 2]))];
        let (two, one) = (vec![id(8), id(9)], vec![Value::tuple([id(8), id(9)])]);
        for (given, requested, values) in [
            (named(["a", "b"]), named(["a", "b"]), &two),
            (named(["a", "b"]), named(["x", "y"]), &two),
            (pair("p"), pair("q"), &one),
        ] {
            let all = vec![Request::new("issue", vec![], given), Request::new("redeem", requested, vec![])];
            let requests = Requests::new(all, &Constants::default(), Arc::new(Layout::of(&[1])));
            let together = |number: &u64| {
                let mut ask = requests.one(1, &mut Rng::part(1, *number), 0);
                let answers = [(vec![], values.clone())].into_iter();
                ask.after.is_some_and(|after| {
                    after.fill(&requests.all, &requests.all[ask.request].args, &mut ask.args, answers)
                }) && ask.args == *values
            };
            assert!((0..50).filter(together).count() > 25);
        }
    }

    /// `ack` needs the token that `lease` returned, the job of the same lease, and the queue that the lease was
    /// requested from.
    #[test]
    fn related_arguments_come_from_one_response() {
        let parsed = anabranch_lang::parse_str(QUEUE);
        let program = parsed.protocol.unwrap_or_else(|| panic!("{:?}", parsed.diagnostics));
        let constants = Constants::of(&program);
        let all = Request::of_source(&program, &constants);
        let requests = Requests::new(all, &constants, Arc::new(Layout::of(&[3])));
        let id = |serial| Value::Id(anabranch_core::id::Id { route: 0, node: 7, serial });
        let pair = |job, token| Value::tuple([Value::Int(job), id(token)]);
        let asked = vec![Value::str("here")];
        let reply = vec![Value::List([pair(10, 1), pair(11, 2)].into())];
        let (mut whole, mut generated) = (0, 0);
        for number in 0..2000 {
            let mut ask = requests.generate(&mut Rng::part(1, number), number as u32);
            let Some(after) = &ask.after else { continue };
            if ask.request != 2 {
                continue;
            }
            generated += 1;
            // The token's type usually identifies `lease` as its source.
            if requests.all[after.request].name != "lease" {
                continue;
            }
            assert!(after.fill(
                &requests.all,
                &requests.all[ask.request].args,
                &mut ask.args,
                [(asked.clone(), reply.clone())].into_iter()
            ));
            let together =
                [(10, 1), (11, 2)].map(|(job, token)| vec![asked[0].clone(), Value::Int(job), id(token)]);
            whole += usize::from(together.contains(&ask.args));
            assert!(!after.fill(
                &requests.all,
                &requests.all[ask.request].args,
                &mut ask.args,
                [(asked.clone(), vec![Value::List([].into())])].into_iter()
            ));
        }
        assert!(generated > 300 && whole > generated / 2, "{whole} of {generated}");
    }
}
