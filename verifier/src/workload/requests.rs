//! Which request comes next, and what it takes from earlier answers.
//!
//! Many requests need what another one gave: `ack(job, token)` the job and the token that `lease` returned. So an argument
//! may stand for a part of an earlier answer ([`After`]). Which part is decided when a workload is drawn, by name and
//! shape; which value that is, when the request is sent. A run that is made smaller, or replayed, stays a run.

use super::pool::fits;
use super::{Constants, Pool, shape};
use crate::random::Dice;
use anabranch_core::data::Schema;
use anabranch_core::node::{self, Layout};
use anabranch_core::value::Value;
use anabranch_lang::ir::{self, RelationKind};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A request as workloads see it.
#[derive(Clone, Debug)]
pub struct Request {
    /// Its name.
    pub name: String,
    /// Its arguments, without the `Req`.
    pub args: Vec<(String, Schema)>,
    /// The values inside of its arguments and its answer.
    pub parts: Vec<Part>,
}

/// A value inside of a request's arguments or answer.
#[derive(Clone, Debug)]
pub struct Part {
    /// The last name on the way to it.
    pub name: String,
    /// The way to it: `jobs.token`, or for an argument `lease(queue)`.
    pub text: String,
    /// Its shape.
    pub schema: Schema,
    /// Whether it was asked, not answered.
    pub asked: bool,
    way: Vec<Step>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A column, an item of a tuple, a field.
    Item(usize),
    /// What is in an `Option`.
    Inside,
    /// One of a list.
    Element,
    /// A field of a variant.
    Variant(u32, usize),
}

/// What a request takes from an earlier answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct After {
    /// The request that was answered, by its place among all.
    pub request: usize,
    /// Which of its answers: the latest is 0.
    pub back: u32,
    /// Which item, where a list is in the answer.
    pub item: u32,
    /// By argument, which part ([`Request::parts`]) takes its place.
    pub takes: Vec<(usize, usize)>,
    /// What other arguments take from other answers: a transfer needs two accounts.
    pub also: Vec<After>,
}

/// A request that a client is to make.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Asked {
    /// Which, by its place among all.
    pub request: usize,
    /// Its arguments, as they are if there is no such answer.
    pub args: Vec<Value>,
    /// What it takes from an earlier answer.
    pub after: Option<After>,
}

impl Request {
    fn new(name: &str, args: Vec<(String, Schema)>, reply: Vec<(String, Schema)>) -> Request {
        let mut parts = Vec::new();
        for (i, (column, schema)) in args.iter().enumerate() {
            let text = format!("{name}({column})");
            let way = vec![Step::Item(i)];
            parts.push(Part { name: column.clone(), text, schema: schema.clone(), asked: true, way });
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
        protocol.requests().iter().map(|r| Request::new(r.name, owned(&r.args), owned(&r.reply))).collect()
    }

    /// The requests of a program that is known as text.
    pub fn of_source(protocol: &ir::Protocol, constants: &Constants) -> Vec<Request> {
        Request::of_columns(protocol, &|column| shape::column(column, protocol, constants))
    }

    /// The same, if more is known of its columns.
    pub fn of_columns(protocol: &ir::Protocol, schema: &dyn Fn(&ir::Column) -> Schema) -> Vec<Request> {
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

fn all_parts(name: &str, text: String, schema: &Schema, way: Vec<Step>, out: &mut Vec<Part>) {
    let part = Part { name: name.to_string(), text: text.clone(), schema: schema.clone(), asked: false, way };
    let way = part.way.clone();
    out.push(part);
    let mut inside = |name: &str, text: String, schema: &Schema, step: Step| {
        all_parts(name, text, schema, [&way[..], &[step]].concat(), out);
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
        // One of several: `jobs` holds a `job`.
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

/// Visits all that a way leads to.
fn follow(value: &mut Value, way: &[Step], visit: &mut dyn FnMut(&mut Value)) {
    let Some((step, rest)) = way.split_first() else { return visit(value) };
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
    /// Its value in a request with its answer; of a list, the item with a number (counted round).
    fn value(&self, args: &[Value], reply: &[Value], item: u32) -> Option<Value> {
        let (first, rest) = self.way.split_first()?;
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

    /// The way to it as numbers: a column, then items and fields; what is in an option at 0, and of a list this item.
    pub fn path(&self, item: u32) -> Vec<u32> {
        let number = |step: &Step| match step {
            Step::Item(i) | Step::Variant(_, i) => *i as u32,
            Step::Inside => 0,
            Step::Element => item,
        };
        self.way.iter().map(number).collect()
    }

    /// The ways to its places in an argument: that as a whole, or at any depth each id, and what has its name and shape.
    fn ways_into(&self, name: &str, schema: &Schema) -> Vec<Vec<Step>> {
        if self.schema == *schema {
            return vec![Vec::new()];
        }
        let mut inside = Vec::new();
        all_parts(name, String::new(), schema, Vec::new(), &mut inside);
        // Fields without a name have a number.
        let named = |part: &Part| part.name == self.name && !self.name.starts_with(char::is_numeric);
        inside.retain(|part| part.schema == self.schema && (self.schema == Schema::Id || named(part)));
        inside.into_iter().map(|part| part.way).collect()
    }

    /// Whether an argument can take it.
    pub fn goes_into(&self, name: &str, schema: &Schema) -> bool {
        !self.ways_into(name, schema).is_empty()
    }

    /// Visits its places in the value of an argument, each with its number. `None` and an empty list have none.
    pub fn places(
        &self,
        (name, schema): &(String, Schema),
        arg: &mut Value,
        mut visit: impl FnMut(u32, &mut Value),
    ) {
        let mut number = 0;
        for way in self.ways_into(name, schema) {
            follow(arg, &way, &mut |place| {
                visit(number, place);
                number += 1;
            });
        }
    }

    /// Whether it is a tuple or a struct with an id in it.
    fn has_ids(&self) -> bool {
        match &self.schema {
            Schema::Tuple(items) => items.contains(&Schema::Id),
            Schema::Struct(_, fields) => fields.iter().any(|(_, field)| *field == Schema::Id),
            _ => false,
        }
    }

    /// Whether it is an id, or has the argument's name.
    pub fn is_meant_for(&self, name: &str, schema: &Schema) -> bool {
        self.fits(name, schema) >= 3
    }

    /// How well it fits an argument: nobody makes up an id; else by name, by a type that says what it is, by its shape
    /// alone, or not.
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
    /// Puts the parts of an earlier answer in their places. `answers` are those to [`After::request`], the latest first, each with
    /// the arguments of its request. Whether there was one that has the parts.
    /// Further places in one argument get further items and earlier answers.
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

    /// Which of so many answers, the latest first, goes to the place with a number. With an even item all get the same one.
    pub fn which(&self, answers: usize, place: u32) -> usize {
        ((self.back as usize).min(answers - 1) + (place * (self.item % 2)) as usize) % answers
    }

    /// This, and what is taken from other answers.
    pub fn all(&self) -> impl Iterator<Item = &After> {
        std::iter::once(self).chain(&self.also)
    }

    /// Leaves an argument as it is.
    pub fn spare(&mut self, place: usize) {
        self.takes.retain(|(arg, _)| *arg != place);
        self.also.iter_mut().for_each(|other| other.spare(place));
    }
}

/// Draws requests.
#[derive(Clone, Debug)]
pub struct Requests {
    /// All that there are.
    pub all: Arc<[Request]>,
    pool: Pool,
    constants: Arc<Constants>,
    /// By request, how often it comes.
    weights: Vec<usize>,
    /// By request, whose answers it can use, with how well all its arguments fit together, and the best of them.
    sources: Arc<[Vec<(usize, usize, usize)>]>,
    /// Whether answers are used also where only their shape fits: a revision for `base`, say.
    pub eager: bool,
    /// See [`Requests::about_few`]: the seed of their values.
    subjects: Option<u64>,
}

impl Requests {
    /// All requests with all values.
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

    /// Those of one run: some values only, so that requests meet, and another mix of requests.
    pub fn some(&self, dice: &mut Dice) -> Requests {
        let mut weights: Vec<usize> =
            self.all.iter().map(|_| [0, 1, 1, 1, 2, 2, 4, 8][dice.below(8)]).collect();
        // Whoever takes part finds what it needs.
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
        Requests { pool: self.pool.some(dice), weights, ..self.clone() }
    }

    /// The same about few things at a time: all arguments of one name have one to three values, which change slowly. So requests agree
    /// in several arguments at once, as the steps in the life of one order or lease do.
    pub fn about_few(self, dice: &mut Dice) -> Requests {
        Requests { subjects: Some(dice.word()), ..self }
    }

    fn argument(&self, name: &str, schema: &Schema, dice: &mut Dice, number: u32) -> Value {
        match (self.subjects, schema) {
            (Some(seed), Schema::Int { .. } | Schema::Str | Schema::Bytes) if dice.percent(90) => {
                let mut named = Dice::part(seed, Value::str(name).route().into());
                let (values, lasts) = (named.within(1, 3), *named.pick(&[20, u32::MAX]));
                let which = u64::from(number / lasts) + dice.below(values) as u64;
                self.pool.draw(schema, &mut Dice::part(named.word(), which), which as u32)
            }
            _ => self.pool.draw(schema, dice, number),
        }
    }

    /// The same with so few values that any two arguments are often equal, and without the program's constants.
    pub fn narrow(&self, dice: &mut Dice) -> Requests {
        Requests { pool: self.pool.narrow(dice), constants: Arc::default(), ..self.clone() }
    }

    /// A number or a text that the program mentions, of a shape.
    pub fn constant(&self, schema: &Schema, dice: &mut Dice) -> Option<Value> {
        let all = self.constants_of(schema);
        (!all.is_empty()).then(|| dice.pick(&all).clone())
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

    /// How long a client pauses between requests, in milliseconds: not at all, or so that a time of the program is over after one or two.
    pub fn pause(&self, dice: &mut Dice) -> u64 {
        let spans = self.constants.spans();
        if spans.is_empty() || dice.percent(35) {
            return 0;
        }
        let span = *dice.pick(&spans);
        *dice.pick(&Requests::pauses_for(span))
    }

    /// All of those but 0.
    pub fn all_pauses(&self) -> impl Iterator<Item = u64> {
        self.constants.spans().into_iter().flat_map(Requests::pauses_for)
    }

    fn pauses_for(span: u64) -> [u64; 3] {
        [span / 2 + 1, span, span + 1]
    }

    /// See [`Constants::pauses`].
    pub fn pauses(&self) -> Vec<u64> {
        self.constants.pauses()
    }

    /// The requests whose answers fit a request best: by the names of its arguments, or by types that say what they are.
    pub fn sources(&self, request: usize) -> Vec<usize> {
        let all = &self.sources[request];
        let best = all.iter().map(|(_, _, most)| *most).max().unwrap_or(0).max(2);
        all.iter().filter(|(_, _, most)| *most == best).map(|(from, ..)| *from).collect()
    }

    /// The request with a number.
    ///
    /// # Panics
    /// If there are no requests.
    pub fn draw(&self, dice: &mut Dice, number: u32) -> Asked {
        let mut at = dice.below(self.weights.iter().sum());
        let chosen = self.weights.iter().position(|w| match at.checked_sub(*w) {
            Some(rest) => {
                at = rest;
                false
            }
            None => true,
        });
        self.one(chosen.expect("the number drawn is below the sum"), dice, number)
    }

    /// The request with a number, if it is known which.
    pub fn one(&self, request: usize, dice: &mut Dice, number: u32) -> Asked {
        let mut args: Vec<Value> =
            self.all[request].args.iter().map(|(name, s)| self.argument(name, s, dice, number)).collect();
        self.shorten(request, &mut args);
        Asked { request, args, after: self.after(request, dice) }
    }

    /// Keeps ranges short: a limit such as `if seats <= 10_000` is a constant too, and no run would end with so many rows.
    pub fn shorten(&self, request: usize, args: &mut [Value]) {
        for (arg, (name, _)) in args.iter_mut().zip(&self.all[request].args) {
            if let Value::Int(n @ 101..) = arg
                && self.constants.lengths.contains(name)
            {
                *n = 1 + *n % 4;
            }
        }
    }

    fn after(&self, request: usize, dice: &mut Dice) -> Option<After> {
        let sources = &self.sources[request];
        let best = sources.iter().map(|(_, _, most)| *most).max()?;
        if !dice.percent([0, if self.eager { 90 } else { 25 }, 80, 80, 90][best]) {
            return None;
        }
        let most = sources.iter().map(|(_, sum, _)| *sum).max()?;
        let any = dice.percent(15);
        let good: Vec<usize> =
            sources.iter().filter(|(_, sum, _)| any || *sum == most).map(|s| s.0).collect();
        let from = *dice.pick(&good);
        let parts = &self.all[from].parts;
        let mut takes: Vec<(usize, usize)> = Vec::new();
        for (arg, (name, schema)) in self.all[request].args.iter().enumerate() {
            let fits = || parts.iter().map(|p| p.fits(name, schema));
            let fit = fits().max().unwrap_or(0);
            // Mostly all that belongs together; now and then something else beside it, as a mistaken client has it.
            if dice.percent([0, if best > 1 || self.eager { 80 } else { 40 }, 95, 95, 95][fit]) {
                let same = fits().enumerate().filter(|(_, f)| *f == fit).map(|(i, _)| i);
                // What was answered says more than what was asked. Several ids go each to its own argument.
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
        let back = [0, 0, 0, 1, 2, 5][dice.below(6)];
        let mut after = answered.then(|| After {
            request: from,
            back,
            item: dice.below(4) as u32,
            takes,
            also: Vec::new(),
        })?;
        (0..self.all[request].args.len()).for_each(|arg| self.also(request, arg, &mut after, dice));
        Some(after)
    }

    /// Mostly gives an argument another answer if this one has nothing of its own for it.
    fn also(&self, request: usize, arg: usize, after: &mut After, dice: &mut Dice) {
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
        if meant.is_empty() || dice.percent(15) {
            return;
        }
        let (from, part, _) = *dice.pick(&meant);
        let back = u32::from(from == after.request && after.back == 0) + [0, 0, 0, 1][dice.below(4)];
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
            let mut ask = requests.draw(&mut Dice::part(1, number), 0);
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
            let mut dice = Dice::new(seed);
            let drawn: Vec<Asked> = (0..10).map(|number| requests.draw(&mut dice, number)).collect();
            drawn.windows(2).filter(|pair| pair[0] == pair[1]).count()
        };
        let few: usize =
            (0..100).map(|seed| repeats(any.clone().about_few(&mut Dice::new(seed)), seed)).sum();
        let others: usize = (0..100).map(|seed| repeats(any.clone(), seed)).sum();
        assert!(few > 100 && others < 10, "{few} and {others} of 900");
    }

    #[test]
    fn a_limit_is_no_length_to_try() {
        let text = "protocol p; role s; request open(show: u64, seats: u64) -> () at s; at s { table free(show: u64, seat: u64);
            free(k, i) <= open(_, k, n), if n <= 10_000, for i in 0..n; reply open(r) <~ open(r, ..); }";
        let program = anabranch_lang::parse_str(text).protocol.expect("a protocol");
        let constants = Constants::of(&program);
        let requests =
            Requests::new(Request::of_source(&program, &constants), &constants, Arc::new(Layout::of(&[1])));
        let large =
            |i: usize| (0..100).any(|n| requests.draw(&mut Dice::part(1, n), 0).args[i] > Value::Int(100));
        assert!(large(0) && !large(1));
    }

    #[test]
    fn two_ids_of_an_answer_stay_together() {
        let id = |serial| Value::Id(anabranch_core::id::Id { route: 0, node: 7, serial });
        let named = |names: [&str; 2]| names.map(|name| (name.to_string(), Schema::Id)).to_vec();
        let pair = |name: &str| vec![(name.to_string(), Schema::Tuple(vec![Schema::Id; 2]))];
        let (two, one) = (vec![id(8), id(9)], vec![Value::tuple([id(8), id(9)])]);
        for (given, wanted, values) in [
            (named(["a", "b"]), named(["a", "b"]), &two),
            (named(["a", "b"]), named(["x", "y"]), &two),
            (pair("p"), pair("q"), &one),
        ] {
            let all = vec![Request::new("issue", vec![], given), Request::new("redeem", wanted, vec![])];
            let requests = Requests::new(all, &Constants::default(), Arc::new(Layout::of(&[1])));
            let together = |number: &u64| {
                let mut ask = requests.one(1, &mut Dice::part(1, *number), 0);
                let answers = [(vec![], values.clone())].into_iter();
                ask.after.is_some_and(|after| {
                    after.fill(&requests.all, &requests.all[ask.request].args, &mut ask.args, answers)
                }) && ask.args == *values
            };
            assert!((0..50).filter(together).count() > 25);
        }
    }

    /// `ack` needs the token that `lease` gave, for the job of the same lease, in the queue that it was asked of.
    #[test]
    fn a_request_takes_what_belongs_together_from_one_answer() {
        let parsed = anabranch_lang::parse_str(QUEUE);
        let program = parsed.protocol.unwrap_or_else(|| panic!("{:?}", parsed.diagnostics));
        let constants = Constants::of(&program);
        let all = Request::of_source(&program, &constants);
        let requests = Requests::new(all, &constants, Arc::new(Layout::of(&[3])));
        let id = |serial| Value::Id(anabranch_core::id::Id { route: 0, node: 7, serial });
        let pair = |job, token| Value::tuple([Value::Int(job), id(token)]);
        let asked = vec![Value::str("here")];
        let reply = vec![Value::List([pair(10, 1), pair(11, 2)].into())];
        let (mut whole, mut drawn) = (0, 0);
        for number in 0..2000 {
            let mut ask = requests.draw(&mut Dice::part(1, number), number as u32);
            let Some(after) = &ask.after else { continue };
            if ask.request != 2 {
                continue;
            }
            drawn += 1;
            // The token's type says whose it is, mostly.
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
        assert!(drawn > 300 && whole > drawn / 2, "{whole} of {drawn}");
    }
}
