//! The implementation of `anabranch verify --exhaustive`: builds a scope from the options, model-checks many request
//! lists, and reports the result as text, JSON and an exit code.
//!
//! Exit codes: 0 passed; 1 violation; 4 vacuous, as when a `sometimes` never held; 5 incomplete.

use super::search::search;
use super::{Bound, Options, Report};
use crate::durations::first_ms;
use crate::engine::catch_quietly;
use crate::workload::{self, Constants};
use crate::world::ask::{reference, replaced};
use crate::world::coverage::{silent, texts_of};
use crate::world::local::SEEDS;
use crate::world::sizes::{counted, timers};
use crate::world::{Call, Scope, System, World, flow, told};
use anabranch_core::data::Schema;
use anabranch_core::id::Id;
use anabranch_core::node::{Layout, instance_of, partition_of};
use anabranch_core::sessions::REMEMBERED_FOR;
use anabranch_core::value::Value;
use anabranch_lang::ir::{Protocol as Rules, Relation, RelationKind, RoleId, Timer};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

/// The options of `anabranch verify --exhaustive`.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Instances per role. By default, a part has those of its original role, a role that serves alone has one, and
    /// other roles have two.
    pub instances: BTreeMap<String, u32>,
    /// Partitions per role. Partitioned roles have two by default.
    pub partitions: BTreeMap<String, u32>,
    /// The values of the protocol's params.
    pub params: BTreeMap<String, Value>,
    /// The total number of requests, which are distributed over the clients.
    pub requests: usize,
    /// Explicit requests such as `put("a", 1)`. If this is empty, requests are generated.
    pub asks: Vec<String>,
    /// The number of clients.
    pub clients: usize,
    /// The maximum number of crashes.
    pub crashes: u32,
    /// The maximum number of timer rows that fire while anything else is in flight.
    pub timers: u32,
    /// The maximum total number of rows that fire, by timer name.
    pub limits: BTreeMap<String, u32>,
    /// How often a client retries a pending request while nothing is in flight.
    pub repeats: u32,
    /// The maximum number of inputs per tick.
    pub together: usize,
    /// If nothing is found, a bounded search follows with up to this many crashes, and inputs per tick.
    pub wider: Option<(u32, usize)>,
    /// Finds the protocol's keys for the key reduction.
    pub keys: Option<super::keys::Finder>,
    /// The maximum number of states.
    pub max_states: usize,
    /// The time limit in seconds.
    pub max_seconds: Option<f64>,
    /// See [`Options::seen`].
    pub seen: Arc<AtomicUsize>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            instances: BTreeMap::new(),
            partitions: BTreeMap::new(),
            params: BTreeMap::new(),
            requests: 2,
            asks: Vec::new(),
            clients: 2,
            crashes: 0,
            timers: 0,
            limits: BTreeMap::new(),
            repeats: 1,
            together: 1,
            wider: None,
            keys: None,
            max_states: 10_000_000,
            max_seconds: None,
            seen: Arc::default(),
        }
    }
}

/// The bound on the states of each wider scope.
const WIDER_STATES: usize = 100_000;

/// The outcome of model checking.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The report as text.
    pub text: String,
    /// The report as JSON.
    pub json: serde_json::Value,
    /// The exit code: 0, 1, 4 or 5.
    pub code: u8,
}

/// A wider scope that was searched.
struct Wider {
    crashes: u32,
    together: usize,
    is_complete: bool,
    text: String,
}

impl Outcome {
    pub(super) fn panic(what: &str) -> Outcome {
        let text = format!(
            "VIOLATION: a rule or a property panics: {what}\n  help: simulate the compiled protocol to get a trace\n"
        );
        Outcome {
            text,
            json: serde_json::json!({ "verdict": "violation", "violations": ["panic"] }),
            code: 1,
        }
    }
}

impl Settings {
    /// Builds the request lists: from `asks`, or else from `kinds` with each strategy in `arguments`. Each list is sent
    /// to the instances in turn, and then entirely to one instance.
    fn scripts(
        &self,
        requests: &[workload::Request],
        kinds: &[usize],
        arguments: &[Arguments],
        system: &System,
    ) -> Result<Vec<Vec<Vec<Call>>>, String> {
        let mut scripts = Vec::new();
        for arguments in arguments {
            let mut all = parse_requests(&system.protocol, requests, &self.asks, self.clients)?;
            for (number, request) in kinds.iter().map(|kind| &requests[*kind]).enumerate() {
                let falls = matches!(arguments, Arguments::OneKeyFalling | Arguments::Falling);
                let number = if falls { kinds.len() - 1 - number } else { number };
                let args = request.args.iter().enumerate().map(|(place, (_, schema))| {
                    let value = arguments.value(&request.args, number, place);
                    let moves = matches!(arguments, Arguments::Far(_)) && value == sample(schema, 1);
                    if moves { elsewhere(schema, system) } else { value }
                });
                all.push(Call { request: request.name.clone(), at: ANY, args: args.collect() });
            }
            let deal = |all: &[Call], clients| dealt(all, clients, &system.protocol, &system.layout);
            let mut lists = deal(&all, self.clients);
            if matches!(arguments, Arguments::Heard) && self.asks.is_empty() {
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
        Ok(scripts)
    }

    /// Searches all request lists, and reports the result. `left` lists what this kind of system cannot check.
    pub(super) fn search_all(
        &self,
        system: &System,
        requests: &[workload::Request],
        left: &[&str],
    ) -> Result<Outcome, String> {
        for arg in parse_requests(&system.protocol, requests, &self.asks, self.clients)?
            .iter()
            .flat_map(|call| &call.args)
        {
            system.layout.has_all(arg, &role_names(&system.protocol))?;
        }
        let (searches, wider) =
            match catch_quietly(|| self.widening(requests, &system.clone().halting_on_arithmetic_errors())) {
                Ok(searches) => searches?,
                Err(panic) => return Ok(Outcome::panic(&panic)),
            };
        let Searches { all, skipped, .. } = &searches;
        let wrong = |wanted: u8| all.iter().find(|searched| code(&searched.report) == wanted);
        let (told, report) = match wrong(1).or(wrong(5)) {
            Some(Searched { asked, notes, report, story, .. }) => {
                (format!("{asked}\n{notes}{report}{story}"), report.clone())
            }
            None => searches.together(),
        };
        let mut text =
            format!("{}\n{told}", counted(role_names(&system.protocol).into_iter(), &system.layout));
        let code = code(&report);
        text.extend(wider.iter().map(|scope| format!("{}\n", scope.text)));
        let is_covered =
            |is_in: fn(&Wider) -> bool| wider.iter().any(|scope| scope.is_complete && is_in(scope));
        let free = Vec::from_iter(
            timers(&system.protocol).into_iter().filter(|name| !self.limits.contains_key(name)),
        );
        if report.stopped == Some(Bound::States) && !free.is_empty() {
            text += &format!("timers without `--firings`: {}\n", free.join(", "));
        }
        let mut roles = (0..system.protocol.roles.len() as u32).map(RoleId);
        let spared = [
            (self.crashes == 0 && !is_covered(|scope| scope.crashes > 0), "crashes (--crashes 1)"),
            (
                system
                    .protocol
                    .relations
                    .iter()
                    .any(|r| r.kind == RelationKind::Message && r.call.is_none() && r.key.is_some()),
                "violations of message keys (simulation checks them)",
            ),
            (
                self.repeats < 2 && resends(&system.protocol),
                "a retry that arrives with its request, or after the response (--repeats 2)",
            ),
            (
                roles.any(|role| !flow::minting(&system.protocol, role).is_empty())
                    && !flow::ids_are_opaque(&system.protocol),
                "other orderings and placements of ids (simulation covers them)",
            ),
            (
                self.together < 2 && !is_covered(|scope| scope.together > 1),
                "two inputs in one tick (--together 2)",
            ),
            (
                self.timers == 0 && !timers(&system.protocol).is_empty(),
                "timers that fire while requests or messages are in flight (--timers 1)",
            ),
        ];
        let mut spared: Vec<String> =
            spared.iter().filter(|(is, _)| *is).map(|(_, what)| what.to_string()).collect();
        for ((role, size), id) in system.protocol.roles.iter().zip(&system.layout.roles).zip(0..) {
            let (name, several) = (&role.name, system.protocol.several_instances(&role.name));
            let shares = role.part_of.is_none() && system.protocol.is_named_to_others(RoleId(id));
            if shares && size.instances < several && !self.instances.contains_key(name) {
                spared.push(format!("several instances of `{name}` (--nodes {name}={several})"));
            }
        }
        spared.extend(left.iter().map(ToString::to_string));
        if !spared.is_empty() && code != 1 {
            text += &format!("not tried: {}\n", spared.join(", "));
        }
        let unmodelled = system.unmodelled();
        if code != 1 && !unmodelled.is_empty() {
            text += &format!("covered only by simulation: {}\n", unmodelled.join("; "));
        }
        let silent = texts_of(&system.protocol, silent([system].into_iter()));
        if code != 1 && !silent.is_empty() {
            text += &format!("rules that never fired: {}, such as\n", silent.len());
            text.extend(silent.iter().take(3).map(|rule| format!("  {rule}\n")));
        }
        if let Some(asked) = skipped {
            text += &format!(
                "not tried: further request sequences (raise --max-states, or use --ask); the next is: {asked}\n"
            );
        }
        let mut json = wrong(code).unwrap_or(&all[0]).json(&report);
        json["searches"] = all.iter().map(|searched| searched.json(&searched.report)).collect();
        json["left_to_random_runs"] = unmodelled.into();
        json["silent_rules"] = silent.into();
        json["not_tried"] = spared.into();
        json["wider"] = wider.iter().map(|scope| scope.text.clone()).collect();
        json["all_choices"] =
            (skipped.is_none() && code != 1 && all.iter().all(|one| one.report.stopped.is_none())).into();
        Ok(Outcome { text, json, code })
    }

    /// Searches the scope, and then the wider ones. Only a violation in one of those replaces the first result.
    fn widening(
        &self,
        kinds: &[workload::Request],
        system: &System,
    ) -> Result<(Searches, Vec<Wider>), String> {
        let (first, mut tried) = (self.searches(kinds, system)?, Vec::<Wider>::new());
        let is_violated =
            |searches: &Searches| searches.all.iter().any(|searched| code(&searched.report) == 1);
        let is_stopped =
            |searches: &Searches| searches.all.iter().any(|searched| searched.report.stopped.is_some());
        let Some((crashes, together)) = self.wider.filter(|_| !is_violated(&first) && !is_stopped(&first))
        else {
            return Ok((first, tried));
        };
        for (crashes, together) in [(self.crashes, together), (crashes, self.together), (crashes, together)] {
            let is_known = |scope: &Wider| {
                crashes >= scope.crashes
                    && together >= scope.together
                    && (!scope.is_complete || (crashes, together) == (scope.crashes, scope.together))
            };
            if (crashes, together) == (self.crashes, self.together) || tried.iter().any(is_known) {
                continue;
            }
            let max_states = self.max_states.min(WIDER_STATES);
            let searches =
                Settings { crashes, together, max_states, ..self.clone() }.searches(kinds, system)?;
            let options = format!("`--crashes {crashes} --together {together}`");
            if is_violated(&searches) {
                return Ok((
                    searches,
                    vec![Wider {
                        crashes,
                        together,
                        is_complete: true,
                        text: format!("found with {options}"),
                    }],
                ));
            }
            let (states, is_complete) = (
                searches.all.iter().map(|searched| searched.report.states).sum::<usize>(),
                !is_stopped(&searches) && searches.skipped.is_none(),
            );
            let rest = if is_complete { "" } else { "; incomplete: pass these options to search further" };
            tried.push(Wider {
                crashes,
                together,
                is_complete,
                text: format!("also with {options}: no violation in {states} states{rest}"),
            });
        }
        Ok((first, tried))
    }

    /// Searches the request lists of each [choice](choices) of requests, up to the first violation. If rules read the
    /// clock, searches each list again with pauses longer than any duration in the rules.
    fn searches(&self, kinds: &[workload::Request], system: &System) -> Result<Searches, String> {
        use Arguments::{
            Absent, Apart, Different, Equal, Falling, Heard, Last, OneKey, OneKeyFalling, Swapped, Two, Zero,
        };
        let mut constants = Constants::of(&system.protocol);
        constants.set(&system.params);
        let requests = if self.asks.is_empty() { self.requests } else { 0 };
        let with = |arguments: &[Arguments]| {
            let arguments = arguments.to_vec();
            choices(kinds.len(), requests).map(move |choice| (choice, arguments.clone()))
        };
        let mixed = Arguments::mixed(kinds);
        let near = [Two, Apart, Swapped].into_iter().chain(mixed.clone());
        let far = Vec::from_iter(near.map(|near| Arguments::Far(Box::new(near))));
        let (mut done, mut known) = (Searches::default(), Vec::new());
        // A user who lowers the bound wants the search to terminate, not to try fewer lists.
        let mut left =
            (self.max_states / FURTHER).max(self.max_states.min(Settings::default().max_states / FURTHER));
        for (number, (choice, arguments)) in with(&[Two, Equal])
            .chain(with(&[Heard]))
            .chain(with(&Arguments::cases(kinds, &system.layout)))
            .chain(with(&[
                OneKey,
                Zero,
                Last,
                Different,
                Absent([true, true]),
                Absent([true, false]),
                Absent([false, true]),
            ]))
            .chain(with(&[OneKeyFalling, Falling]))
            .chain(with(&[Apart, Swapped]))
            .chain(with(&Arguments::constants(kinds, &constants)))
            .chain(with(&Arguments::pairs(kinds, &system.layout)))
            .chain(with(&mixed))
            .chain(with(&far))
            .enumerate()
        {
            let mut scripts = self.scripts(kinds, &choice, &arguments, system)?;
            scripts.retain(|script| !known.contains(script));
            for (pause, clients) in
                constants.pauses().into_iter().flat_map(|pause| scripts.iter().map(move |s| (pause, s)))
            {
                let most = if number == 0 { self.max_states } else { left };
                let mut searched = self.search(system, kinds, clients, pause, most)?;
                let states = searched.report.states + SEARCH;
                if number == 0 {
                    done.first += 1;
                } else if searched.report.stopped == Some(Bound::States) {
                    return Ok(Searches { skipped: Some(searched.asked), ..done });
                } else {
                    left = left.saturating_sub(states);
                }
                // Prefer a counterexample without crashes, because an irrelevant crash would mislead the reader.
                if code(&searched.report) == 1 && self.crashes > 0 {
                    let plain = Settings { crashes: 0, ..self.clone() }.search(
                        system,
                        kinds,
                        clients,
                        pause,
                        2 * states,
                    )?;
                    searched = if code(&plain.report) == 1 { plain } else { searched };
                }
                if code(&done.all.push_mut(searched).report) == 1 {
                    return Ok(done);
                }
            }
            if done.all.iter().any(|searched| searched.report.stopped.is_some()) {
                break;
            }
            known.extend(scripts);
        }
        Ok(done)
    }

    fn search(
        &self,
        system: &System,
        kinds: &[workload::Request],
        clients: &[Vec<Call>],
        pause: u64,
        max_states: usize,
    ) -> Result<Searched, String> {
        let mut scope = Scope {
            clients: clients.to_vec(),
            pause,
            crashes: self.crashes,
            timers: self.timers,
            limits: self.limits.clone(),
            repeats: self.repeats,
            hasty: self.repeats.saturating_sub(1),
            together: self.together,
            ..Scope::default()
        };
        let lists = self.texts(kinds, clients, system);
        let asks = lists.iter().enumerate().map(|(i, list)| format!("client.{i} asks {}", list.join(", ")));
        let waits =
            (pause > 0).then(|| format!("`now_ms()` advances by {pause} ms after each round of responses"));
        let asked = asks.chain(waits).collect::<Vec<_>>().join("; ");
        let late = outlast_clients(system, &scope);
        scope.limits.extend(late.iter().map(|name| (name.clone(), 0)));
        let mut notes = String::from_iter(late.iter().map(|name| {
            format!("`{name}` does not fire, because clients have stopped retrying by then; `--firings {name}=1` lets it fire\n")
        }));
        if system.protocol.relations.iter().any(|r| r.call == Some(anabranch_lang::ir::Call::Made)) {
            notes += "each call fails or returns one of two results, which differ in every column; no other results are tried\n";
        }
        if (0..system.protocol.roles.len() as u32).any(|role| flow::seeded(&system.protocol, RoleId(role))) {
            scope.seeds = SEEDS;
            notes += &format!(
                "`random()`, `choose` and `index()` are tried with {SEEDS} seeds in each tick, and no others\n"
            );
        }
        let mut world = World::new(system.clone(), scope)?;
        let options = Options {
            keys: self
                .keys
                .filter(|_| world.scope.hasty == 0)
                .map(|find| find(&world.system.protocol))
                .unwrap_or_default(),
            max_states,
            max_seconds: self.max_seconds,
            seen: self.seen.clone(),
            ..Options::default()
        };
        let report = search(&mut world, &options);
        let mut requests = Vec::new();
        for (client, (calls, texts)) in (0..).zip(clients.iter().zip(&lists)) {
            for (op, (call, text)) in (0..).zip(calls.iter().zip(texts)) {
                let request = if self.asks.is_empty() {
                    (None, call.request.clone())
                } else {
                    (Some((client, op)), placed(text).0.into())
                };
                requests.push((request, report.answered.contains(&(client, op))));
            }
        }
        let mut story = String::new();
        for found in report.violations.iter().chain(&report.not_reached).chain(&report.cut_short) {
            story += &world.describe_moves(&found.moves);
            story += &world.rows_after(&found.moves);
        }
        Ok(Searched { lists, pause, asked, notes, report, requests, story })
    }

    /// Formats each client's requests in the syntax of `--ask`, except for arguments that come from responses.
    fn texts(
        &self,
        requests: &[workload::Request],
        clients: &[Vec<Call>],
        system: &System,
    ) -> Vec<Vec<String>> {
        let roles = &role_names(&system.protocol);
        let call = |call: &Call| {
            let columns = requests.iter().filter(|r| r.name == call.request).flat_map(|r| &r.args);
            let text = |((_, schema), arg): (&(_, Schema), &Value)| {
                let mut heard = None;
                replaced(arg, &mut |part| {
                    heard = heard.or(reference(part).map(|(op, ..)| op + 1));
                    None
                });
                heard.map_or_else(|| schema.print(arg, roles), |op| format!("<from its answer {op}>"))
            };
            let args: Vec<String> = columns.zip(&call.args).map(text).collect();
            format!("{}({})", call.request, args.join(", "))
        };
        let place = |call: &Call| {
            let free = taker(&system.protocol, &call.request)
                .filter(|_| choice(&system.protocol, &system.layout, &call.request) > 1);
            free.map_or(String::new(), |role| format!(" at {}.{}", roles[role.index()], call.at))
        };
        let texts = |(i, calls): (usize, &Vec<Call>)| -> Vec<String> {
            let mut given = self.asks.iter().skip(i).step_by(clients.len());
            let text = |one: &Call| {
                given.next().map_or_else(|| call(one), |text| placed(text).0.into()) + &place(one)
            };
            calls.iter().map(text).collect()
        };
        clients.iter().enumerate().map(texts).collect()
    }
}

/// All choices of requests after the first share `max_states / FURTHER` states, which take a few seconds by default.
const FURTHER: usize = 50;
/// The fixed cost of starting a search, in states.
const SEARCH: usize = 200;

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
    Heard,
    /// Like `OneKey`, with decreasing values. `Falling` is the same for `Different`.
    OneKeyFalling,
    Falling,
    /// Arguments of one type differ within a request, like the two accounts of a transfer. `Swapped` also swaps them in
    /// every second request.
    Apart,
    Swapped,
    /// Like `OneKey`, but this argument alternates between these two values.
    Given(Argument, [Value; 2]),
    /// This argument is the only one that is equal in all requests (`true`), or the only one that differs (`false`).
    Mixed(Argument, bool),
    /// Like the inner strategy, but the second value of each type is routed to other nodes than the first
    /// ([`elsewhere`]).
    Far(Box<Arguments>),
}

type Argument = (String, Schema);

/// Each distinct argument, with its [`variations`].
fn varied(
    requests: &[workload::Request],
    leaves: &dyn Fn(&Schema) -> Vec<Value>,
) -> Vec<(Argument, Vec<Value>)> {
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
        values.into_iter().map(move |value| Arguments::Given(argument.clone(), [value.clone(), value]))
    }

    /// Strategies that try, for each argument, every variant, address and `bool` in it.
    fn cases(requests: &[workload::Request], layout: &Layout) -> Vec<Arguments> {
        varied(requests, &|leaf| finite(leaf, layout)).into_iter().flat_map(Arguments::each).collect()
    }

    /// Strategies that make each argument the only equal one, and the only different one.
    fn mixed(requests: &[workload::Request]) -> Vec<Arguments> {
        let both = |argument: Argument| [true, false].map(|equal| Arguments::Mixed(argument.clone(), equal));
        varied(requests, &|_| Vec::new()).into_iter().flat_map(|(argument, _)| both(argument)).collect()
    }

    /// Strategies that alternate between any two cases. The second may also have other numbers and strings.
    fn pairs(requests: &[workload::Request], layout: &Layout) -> Vec<Arguments> {
        let mut all = Vec::new();
        for (argument, cases) in varied(requests, &|leaf| finite(leaf, layout)) {
            for second in
                variations(&argument.1, &|leaf| [finite(leaf, layout), vec![sample(leaf, 1)]].concat())
            {
                all.extend(
                    cases
                        .iter()
                        .map(|first| Arguments::Given(argument.clone(), [first.clone(), second.clone()])),
                );
            }
        }
        all
    }

    /// Strategies that try the rules' strings and numbers, and each number plus one, for each argument that does not
    /// determine a number of rows.
    fn constants(requests: &[workload::Request], constants: &Constants) -> Vec<Arguments> {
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
            (Arguments::Given(argument, values), ..) if *argument == all[place] => values[number % 2].clone(),
            (Arguments::Given(..), ..) => Arguments::OneKey.value(all, number, place),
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
            | (Arguments::OneKey | Arguments::OneKeyFalling | Arguments::Heard | Arguments::Zero, _, 0) => {
                sample(schema, 0)
            }
            (Arguments::Zero, Schema::Int { .. }, _) => Value::Int(0),
            (Arguments::Two, ..) => sample(schema, number % 2),
            _ => sample(schema, number),
        }
    }
}

/// Makes one client's requests take ids, and values named like an argument, from the latest responses that have them.
/// Returns whether any request does.
fn use_responses(requests: &[workload::Request], calls: &mut [Call]) -> bool {
    let kind = |call: &Call| requests.iter().find(|request| request.name == call.request).expect("its own");
    let kinds: Vec<&workload::Request> = calls.iter().map(kind).collect();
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
                (*place, any) = (told(op, &part.path(item), place.clone()), true)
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

/// An explicit request with its client and position, or else the name of a kind of request.
type Request = (Option<(u32, u32)>, String);

/// All searches of one invocation.
#[derive(Default)]
struct Searches {
    all: Vec<Searched>,
    /// The number of searches that belong to the first choice of requests.
    first: usize,
    /// The request list at which the budget of [`FURTHER`] ran out.
    skipped: Option<String>,
}

impl Searches {
    /// Merges the reports. Requires that no search found a violation or was stopped.
    fn together(&self) -> (String, Report) {
        let (shown, others) = self.all.split_at(self.first);
        let mut text = String::from_iter(shown.iter().map(|searched| format!("{}\n", searched.asked)));
        if !others.is_empty() {
            let which = if self.skipped.is_some() { "some other choices" } else { "every other choice" };
            text += &format!(
                "and {} more request sequences, with other arguments and {which} of requests\n",
                others.len()
            );
        }
        let report = self.all[1..].iter().fold(shown[0].report.clone(), |sum, one| sum.and(&one.report));
        text += &format!("{}{report}", shown[0].notes);
        let mut answered: BTreeMap<&Request, bool> = BTreeMap::new();
        for (request, was) in self.all.iter().flat_map(|searched| &searched.requests) {
            *answered.entry(request).or_default() |= was;
        }
        for ((_, request), _) in answered.iter().filter(|(_, was)| !**was && !report.is_vacuous()) {
            text += &format!("never answered, except by a refusal: {request}\n");
        }
        (text, report)
    }
}

/// One search, with the texts that describe it.
struct Searched {
    lists: Vec<Vec<String>>,
    pause: u64,
    /// `lists` and `pause` as one line of text.
    asked: String,
    /// Notes on what the scope leaves out.
    notes: String,
    report: Report,
    /// Each request, and whether it got a response in some run.
    requests: Vec<(Request, bool)>,
    /// The traces of the counterexamples.
    story: String,
}

impl Searched {
    fn json(&self, report: &Report) -> serde_json::Value {
        let names = |all: &[super::Found]| all.iter().map(|f| f.name.clone()).collect::<Vec<_>>();
        serde_json::json!({
            "verdict": match code(report) { 0 => "passed", 1 => "violation", 4 => "vacuous", _ => "incomplete" },
            "asks": self.lists,
            "pause_ms": self.pause,
            "states": report.states,
            "transitions": report.transitions,
            "depth": report.depth,
            "divided": report.divided,
            "stopped_by": report.stopped.map(|b| b.to_string()),
            "never_asked": report.unasked,
            "violations": names(&report.violations),
            "not_reached": names(&report.not_reached),
            "cut_short": names(&report.cut_short),
            "never_held": report.never_held,
            "crashes": report.kinds[2],
        })
    }
}

fn role_names(p: &Rules) -> Vec<&str> {
    p.roles.iter().map(|role| role.name.as_str()).collect()
}

/// Whether any request is declared `resend`, so that clients retry it.
pub(crate) fn resends(p: &Rules) -> bool {
    p.relations.iter().any(|r| matches!(&r.kind, RelationKind::Request(request) if request.resend))
}

/// The timers that fire only after clients have stopped retrying. The model has no time, so it could fire them before a
/// retry, and would falsely report that a deduplication record expires too early.
pub(crate) fn outlast_clients(system: &System, scope: &Scope) -> Vec<String> {
    let p = &system.protocol;
    let repeats = resends(p);
    let is_late =
        |timer: &Timer| u128::from(first_ms(p, &system.params, timer)) > REMEMBERED_FOR.as_millis() / 2;
    let late = p
        .relations
        .iter()
        .filter(|r| repeats && matches!(&r.kind, RelationKind::Timer(timer) if is_late(timer)));
    late.map(|r| r.name.clone()).filter(|name| !scope.limits.contains_key(name)).collect()
}

/// Parses requests for `clients` clients in the syntax of `--ask`, such as `put("a", 1)`. `id2` stands for the first id
/// in the response to the second request. A trailing `at store.1` names the instance.
///
/// # Errors
/// Fails if a text is not a valid request of the protocol, or uses an id that its client has not received.
pub fn parse_requests(
    p: &Rules,
    requests: &[workload::Request],
    texts: &[String],
    clients: usize,
) -> Result<Vec<Call>, String> {
    // No node generates this id. The request uses it if the response contains no id.
    let stand_in = |serial: usize| Id { route: 0, node: u32::MAX, serial: serial as u64 };
    let (roles, clients) = (&role_names(p), clients.max(1));
    let call = |(place, text): (usize, &String)| {
        let (text, instance) = placed(text);
        let (name, args) = text.split_at(text.find('(').unwrap_or(text.len()));
        let request = requests.iter().find(|r| r.name == name);
        let request = request.ok_or_else(|| format!("there is no request `{name}`"))?;
        let at = match (instance, taker(p, name).map(|role| roles[role.index()])) {
            (None, _) => ANY,
            (Some(_), None) => {
                return Err(format!("`{name}` is routed by its key, so `at` cannot choose an instance"));
            }
            (Some(instance), Some(role)) => {
                let number = || instance.strip_prefix(role)?.strip_prefix('.')?.parse::<u16>().ok();
                number().map(u32::from).ok_or_else(|| {
                    format!("`{instance}` is not an instance that receives `{name}`: write `at {role}.0`")
                })?
            }
        };
        let schema = Schema::Tuple(request.args.iter().map(|(_, schema)| schema.clone()).collect());
        let mut args = args.to_string();
        // The parser fails at each `id2`, which is then replaced. The same text inside a string is not affected.
        let args = loop {
            let error = match schema.parse(&args, roles) {
                Ok(args) => break args,
                Err(error) => error,
            };
            let word = args[error.at..].split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
            let Some(number) = word.strip_prefix("id").and_then(|n| n.parse::<usize>().ok()) else {
                return Err(format!(
                    "the arguments of `{text}` do not match {}: {error}",
                    schema.named(roles)
                ));
            };
            if !(1..=place).contains(&number) || (number - 1) % clients != place % clients {
                return Err(format!(
                    "`{word}` in `{text}`: request {number} is not an earlier request of this client"
                ));
            }
            let word = error.at..error.at + word.len();
            args.replace_range(word, &Schema::Id.print(&Value::Id(stand_in(number - 1)), roles));
        };
        let mut heard = |part: &Value| match part {
            Value::Id(id) if id.node == u32::MAX => {
                Some(told(id.serial as usize / clients, &[], part.clone()))
            }
            _ => None,
        };
        Ok(Call { request: name.into(), at, args: replaced(&args, &mut heard).columns().to_vec() })
    };
    texts.iter().enumerate().map(call).collect()
}

/// Splits a request's text from the instance that a trailing `at` names.
fn placed(text: &str) -> (&str, Option<&str>) {
    let end = text.rfind(')').map_or(text.len(), |at| at + 1);
    text[end..]
        .trim()
        .strip_prefix("at ")
        .map_or((text, None), |instance| (&text[..end], Some(instance.trim())))
}

/// The value of [`Call::at`] if no instance is named, until [`dealt`] assigns one.
const ANY: u32 = u32::MAX;

/// The number of instances among which a client can choose for a request.
fn choice(p: &Rules, layout: &Layout, request: &str) -> u32 {
    taker(p, request).map_or(1, |role| layout.roles[role.index()].instances)
}

/// The role that takes a request, if the client chooses the instance.
fn taker(p: &Rules, request: &str) -> Option<RoleId> {
    let free = |r: &&Relation| {
        r.name == request && matches!(&r.kind, RelationKind::Request(request) if request.by.is_none())
    };
    p.relations.iter().find(free)?.role
}

/// Whether all instances that the requests name exist in `layout`.
pub(crate) fn have_places(calls: &[Call], p: &Rules, layout: &Layout) -> bool {
    let has_all = |call: &Call| call.args.iter().all(|arg| layout.has_all(arg, &role_names(p)).is_ok());
    calls.iter().all(|call| has_all(call) && (call.at == ANY || call.at < choice(p, layout, &call.request)))
}

/// Distributes requests round-robin over `clients` clients. Returns a list that sends them to the instances in turn
/// and, if that is different, one that sends all of them to the first instance.
pub(crate) fn dealt(calls: &[Call], clients: usize, p: &Rules, layout: &Layout) -> Vec<Vec<Vec<Call>>> {
    let places = clients.clamp(1, calls.len().max(1));
    let among = |most: u32| {
        let mut all = vec![Vec::new(); places];
        for (number, call) in calls.iter().enumerate() {
            let turn = number as u32 % choice(p, layout, &call.request).clamp(1, most);
            all[number % places]
                .push(Call { at: if call.at == ANY { turn } else { call.at }, ..call.clone() });
        }
        all
    };
    let mut both = vec![among(u32::MAX), among(1)];
    both.dedup();
    both
}

/// The exit code of a search.
pub fn code(report: &Report) -> u8 {
    let wrong = !report.violations.is_empty() || !report.not_reached.is_empty();
    match (wrong, report.stopped) {
        (true, _) => 1,
        (false, Some(_)) => 5,
        (false, None) if !report.cut_short.is_empty() => 5,
        (false, None)
            if !report.never_held.is_empty() || !report.untested.is_empty() || report.is_vacuous() =>
        {
            4
        }
        (false, None) => 0,
    }
}

/// The sample that shares the fewest instances and partitions with the first one.
fn elsewhere(schema: &Schema, system: &System) -> Value {
    let places = |value: &Value| {
        let route = value.route();
        let by = u64::from(route >> system.parting);
        let sizes = system.layout.roles.iter();
        Vec::from_iter(
            sizes.flat_map(|size| [instance_of(route, size.instances), partition_of(by, size.partitions)]),
        )
    };
    let first = places(&sample(schema, 0));
    let shared = |value: &Value| places(value).iter().zip(&first).filter(|(a, b)| a == b).count();
    (1..26).map(|number| sample(schema, number)).min_by_key(shared).expect("there are some")
}

/// A small value of a type. Every second payload of bytes begins with `no`, which two-phase commit refuses.
fn sample(schema: &Schema, number: usize) -> Value {
    match schema {
        Schema::Unit => Value::Unit,
        Schema::Bool => Value::Bool(number.is_multiple_of(2)),
        Schema::Int { .. } => Value::Int(number as i128 % 100 + 1),
        Schema::Duration => Value::Duration(std::time::Duration::from_millis(number as u64 + 1)),
        Schema::Str => Value::str(&char::from(b'a' + (number % 26) as u8).to_string()),
        Schema::Bytes => Value::Bytes(
            (["yes", "no!"][number % 2].to_owned() + &"!".repeat(number / 2)).into_bytes().into(),
        ),
        Schema::Id => workload::made_up_id(number),
        Schema::Req => Value::Req(anabranch_core::id::Req { session: 0, number: number as u64 }),
        Schema::Addr(role) => Value::Addr(*role, 0),
        Schema::Tuple(items) => Value::tuple(items.iter().map(|s| sample(s, number))),
        Schema::Struct(_, fields) => Value::tuple(fields.iter().map(|(_, s)| sample(s, number))),
        Schema::Option(item) => Value::Option(Some(Box::new(sample(item, number)))),
        Schema::List(item) => Value::List(vec![sample(item, number)].into()),
        Schema::Enum(_, variants) if variants.is_empty() => Value::Unit,
        Schema::Enum(_, variants) => {
            let place = number % variants.len();
            let (name, fields) = &variants[place];
            // All commands of a store use the same key, because otherwise their order could not be observed.
            let fields: Vec<Value> = fields.iter().map(|(_, s)| sample(s, 0)).collect();
            Value::Variant(place as u32, name.as_str().into(), fields.into())
        }
    }
}
