//! Simulated runs of a sharded protocol and its original, with the responses that their clients get.

use crate::model::SetupError;
use crate::sim::{Ask, Call, End, Plan, Runtime, Tester, Vary, Workload};
use crate::workload::RequestError;
use crate::workload::call::{has_placeholder, replaced};
use anabranch_core::id::{Id, Req};
use anabranch_core::node::{Layout, Protocol, RequestInfo, partition_of, shards};
use anabranch_core::value::Value;
use anabranch_core::wire::Reader;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

/// The time before the first request, in which leaders are elected.
const START_US: u64 = 4_000_000;
/// The time between a response and the next request.
const SETTLE_US: u64 = 250_000;
/// In a race, the time allowed for one request, including the time to settle.
const TURN_US: u64 = 2 * SETTLE_US;
/// A client's timeout follows the protocol's timers, within these bounds.
const TIMEOUT_US: [u64; 2] = [5_000_000, 30_000_000];
/// The requests of a race: three before, three at once, and two afterwards that show their effects.
pub(super) const RACE: usize = 8;
/// How many integers and texts of a request are tried as its key.
const LEAVES: usize = 16;
/// Events of the simulator that cost as much as a move of a search.
const EVENTS_PER_MOVE: u64 = 4;

/// The requests of each client, with the tags of the original.
pub(super) struct Script(Vec<Vec<Ask>>);

impl Script {
    pub fn sequential(asks: &[Ask]) -> Script {
        Script(vec![starting_at(START_US, asks)])
    }

    /// With `turns`, the three concurrent requests are sent in these turns instead. `None` if there are too few requests.
    pub(crate) fn race(asks: &[Ask], turns: Option<[usize; 3]>) -> Option<Script> {
        let (before, rest) = asks.get(..RACE)?.split_at(3);
        let (concurrent, after) = rest.split_at(3);
        let turn = |n: usize| START_US + (before.len() + n) as u64 * TURN_US;
        let racing =
            concurrent.chunks(1).zip(turns.unwrap_or_default()).map(|(ask, n)| starting_at(turn(n), ask));
        Some(Script(
            [starting_at(START_US, before)]
                .into_iter()
                .chain(racing)
                .chain([starting_at(turn(3), after)])
                .collect(),
        ))
    }
}

fn starting_at(start_us: u64, asks: &[Ask]) -> Vec<Ask> {
    let timed =
        |(i, ask): (usize, &Ask)| Ask { think_us: if i == 0 { start_us } else { SETTLE_US }, ..ask.clone() };
    asks.iter().enumerate().map(timed).collect()
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Response {
    /// Ids are numbered in the order in which they occur.
    Reply(Vec<Value>),
    Refusal(String),
    Missing,
}

/// The requests of a run, by client, with the tags of the original.
pub(super) struct Run {
    pub calls: Vec<Call>,
    pub responses: Vec<Response>,
}

impl Run {
    /// Whether every request of a race was answered in its turn.
    pub(crate) fn is_on_schedule(&self) -> bool {
        self.calls.len() == RACE
            && !self.responses.contains(&Response::Missing)
            && self.calls.iter().all(|call| call.ended_us - call.invoked_us <= TURN_US - SETTLE_US)
    }
}

/// Both protocols, for one number of shards. Arrays have the original first.
pub(super) struct Pair {
    testers: [Tester; 2],
    /// The description of each request in both protocols.
    requests: Vec<[RequestInfo; 2]>,
    events: Cell<u64>,
    halts: RefCell<[BTreeSet<String>; 2]>,
}

impl Pair {
    pub fn new(
        protocols: [&'static dyn Protocol; 2],
        layouts: [Layout; 2],
        params: &BTreeMap<String, Value>,
    ) -> Result<Pair, SetupError> {
        let tester = |side: usize| {
            let (mut params, declared) = (params.clone(), protocols[side].params.clone());
            params.retain(|name, _| declared.iter().any(|param| param.name == name));
            let tester = Tester::new(protocols[side], layouts[side].clone(), params);
            tester.map(Tester::for_comparison).map_err(|problems| SetupError::Scope(problems.join("\n")))
        };
        let [theirs, ours] = protocols.map(|protocol| protocol.requests.clone());
        let fits = |(a, b): (&RequestInfo, &RequestInfo)| {
            a.name == b.name
                && a.reply == b.reply
                && (a.args == b.args || protocols[1].per_shard_requests.contains(&b.tag))
        };
        if theirs.len() != ours.len() || !theirs.iter().zip(&ours).all(fits) {
            return Err(SetupError::Incomparable(format!(
                "`{}` must have the requests of `{}`, in the same order",
                protocols[1].name, protocols[0].name
            )));
        }
        let requests = theirs.into_iter().zip(ours).map(<[_; 2]>::from).collect();
        Ok(Pair {
            testers: [tester(0)?, tester(1)?],
            requests,
            events: Cell::new(0),
            halts: RefCell::default(),
        })
    }

    pub fn original(&self) -> &'static dyn Protocol {
        self.testers[0].protocol
    }

    pub fn cost(&self) -> usize {
        (self.events.get() / EVENTS_PER_MOVE) as usize
    }

    /// The violations that ended runs early, for each protocol.
    pub(crate) fn halts(&self) -> [BTreeSet<String>; 2] {
        self.halts.borrow().clone()
    }

    /// Requests for the original, whose keys spread over the shards.
    pub fn workload(&self, params: &BTreeMap<String, Value>) -> Workload {
        Workload::with_params(self.original(), self.testers[1].layout.clone(), params)
    }

    fn request(&self, tag: u16) -> &[RequestInfo; 2] {
        self.requests.iter().find(|both| both[0].tag == tag).expect("a request of the original")
    }

    pub fn name(&self, tag: u16) -> &'static str {
        self.request(tag)[0].name
    }

    pub fn args(&self, ask: &Ask) -> Vec<Value> {
        self.testers[0].shapes.args(ask.tag, &ask.args)
    }

    pub(crate) fn is_per_shard(&self, tag: u16) -> bool {
        self.testers[1].protocol.per_shard_requests.contains(&self.request(tag)[1].tag)
    }

    /// The names of the requests that are routed by a key.
    pub fn keyed(&self) -> impl Iterator<Item = &'static str> {
        self.requests.iter().filter(|both| !self.is_per_shard(both[0].tag)).map(|both| both[0].name)
    }

    fn route(&self, tag: u16, args: &[u8]) -> Option<u64> {
        self.request(tag)[1].route?(Req { session: 0, number: 0 }, &mut Reader::new(args))
    }

    /// The shard that takes a request; `None` if the request has no key.
    pub fn shard(&self, tag: u16, args: &[u8]) -> Option<u32> {
        Some(partition_of(self.route(tag, args)?, shards(self.testers[1].protocol, &self.testers[1].layout)))
    }

    /// Puts `number` into the first integer or string that the request's routing depends on. If there is none, returns
    /// the request unchanged.
    pub(crate) fn with_key(&self, ask: &Ask, number: usize) -> Ask {
        let values = self.args(ask);
        let changed = |leaf: usize, number: usize| {
            let (mut leaves, mut args) = (0.., Vec::new());
            let mut other = |value: &Value| {
                let new = match value {
                    Value::Int(_) => Value::Int(number as i128),
                    Value::Str(_) => Value::str(&format!("k{number}")),
                    Value::Bytes(_) => Value::Bytes(format!("k{number}").into_bytes().into()),
                    _ => return None,
                };
                (leaves.next() == Some(leaf)).then_some(new)
            };
            for ((_, schema), value) in self.request(ask.tag)[0].args.iter().zip(&values) {
                schema.encode(&replaced(value, &mut other), &mut args).ok()?;
            }
            Some((self.route(ask.tag, &args)?, args))
        };
        let is_key = |leaf: &usize| changed(*leaf, 0).zip(changed(*leaf, 1)).is_some_and(|(a, b)| a.0 != b.0);
        let args = (0..LEAVES).find(is_key).and_then(|leaf| changed(leaf, number));
        args.map_or_else(|| ask.clone(), |(_, args)| Ask { args, after: None, ..ask.clone() })
    }

    /// A request with the variants of its arguments, such as `submit(Clear)`.
    pub fn kind(&self, ask: &Ask) -> String {
        let variant =
            |value: Value| if let Value::Variant(_, name, _) = value { name.to_string() } else { "_".into() };
        format!(
            "{}({})",
            self.name(ask.tag),
            Vec::from_iter(self.args(ask).into_iter().map(variant)).join(", ")
        )
    }

    /// The requests that a user has named.
    pub fn named(&self, calls: &[crate::workload::Call]) -> Result<Vec<Ask>, RequestError> {
        let ask = |call: &crate::workload::Call| {
            let [info, _] = self.requests.iter().find(|both| both[0].name == call.request)?;
            let mut args = Vec::new();
            for ((_, schema), value) in info.args.iter().zip(&call.args) {
                schema.encode(value, &mut args).ok().filter(|()| !has_placeholder(value))?;
            }
            let has_key = !self.is_per_shard(info.tag) && self.shard(info.tag, &args).is_some();
            has_key.then_some(Ask { tag: info.tag, args, after: None, think_us: 0 })
        };
        let why = |name| {
            RequestError::Invalid(format!(
                "`{name}` cannot be compared across shards: name only requests that have a key, with literal arguments"
            ))
        };
        calls.iter().map(|call| ask(call).ok_or_else(|| why(&call.request))).collect()
    }

    pub(crate) fn run_original(&self, script: &Script, seed: u64) -> Run {
        self.run(0, script, seed)
    }

    pub(crate) fn run_sharded(&self, script: &Script, seed: u64) -> Run {
        self.run(1, script, seed)
    }

    fn run(&self, side: usize, script: &Script, seed: u64) -> Run {
        let tester = &self.testers[side];
        let own = |ask: &Ask| Ask { tag: self.request(ask.tag)[side].tag, ..ask.clone() };
        let timeout_us = (2 * self.testers[0].pace.whole_us()).clamp(TIMEOUT_US[0], TIMEOUT_US[1]);
        let plan = Plan {
            seed,
            layout: tester.layout.clone(),
            workers: 0,
            params: tester.params.clone(),
            clients: script.0.iter().map(|asks| asks.iter().map(own).collect()).collect(),
            faults: Vec::new(),
            calm_us: 0,
            settle_us: script.0.iter().flatten().map(|ask| ask.think_us + timeout_us).sum(),
            timeout_us,
            vary: Vary { timers: false, forgets: false, uneven: false, repeats: false, ..Vary::ALL },
            runtime: Runtime::default(),
        };
        let outcome = tester.run(&plan);
        // Starting the nodes costs something even if nothing happens.
        self.events.set(self.events.get() + outcome.events + 1000);
        self.halts.borrow_mut()[side].extend(outcome.violation.map(|violation| violation.to_string()));
        let (mut calls, mut seen) = (outcome.calls, Vec::new());
        calls.sort_by_key(|call| (call.client, call.number));
        let mut rename = |value: &Value| {
            let mut number = || {
                seen.extend((!seen.contains(value)).then(|| value.clone()));
                seen.iter().position(|other| other == value).unwrap_or(0) as u64
            };
            match value {
                Value::Id(_) => Some(Value::Id(Id { route: 0, node: 0, serial: number() })),
                // A request that is redirected more often in one protocol gets another number there.
                Value::Req(req) => Some(Value::Req(Req { number: number(), ..*req })),
                _ => None,
            }
        };
        let mut response = |call: &Call| match &call.end {
            End::Ok(reply) => Response::Reply(
                tester.shapes.reply(call.tag, reply).iter().map(|v| replaced(v, &mut rename)).collect(),
            ),
            End::Refused(why) => Response::Refusal(why.clone()),
            _ => Response::Missing,
        };
        let responses = calls.iter().map(&mut response).collect();
        for call in &mut calls {
            call.tag = self
                .requests
                .iter()
                .find(|both| both[side].tag == call.tag)
                .map_or(call.tag, |both| both[0].tag);
        }
        Run { calls, responses }
    }

    /// The index of the first request that gets different responses. The comparison ends at a request that has no key
    /// because it took an argument from an earlier response.
    pub(crate) fn first_difference(&self, one: &Run, other: &Run) -> Option<usize> {
        let keyed = other.calls.iter().take_while(|call| self.shard(call.tag, &call.args).is_some()).count();
        one.responses.iter().zip(&other.responses).take(keyed).position(|(a, b)| a != b)
    }

    /// Describes a run of the sharded protocol, one request per line. `theirs` is the original's run of a sequence.
    pub fn describe(&self, ours: &Run, theirs: Option<&Run>) -> String {
        let (shapes, mut out) = (&self.testers[0].shapes, String::new());
        let [base, derived] = self.testers.each_ref().map(|tester| tester.protocol.name);
        for (i, (call, response)) in ours.calls.iter().zip(&ours.responses).enumerate() {
            let info = shapes.request(call.tag);
            let text = |response: &Response| match response {
                Response::Reply(values) if values.is_empty() => "done".into(),
                Response::Reply(values) => shapes.texts(&info.reply, values).join(", "),
                Response::Refusal(why) => why.clone(),
                Response::Missing => "no response".into(),
            };
            let args = shapes.texts(&info.args, &shapes.args(call.tag, &call.args)).join(", ");
            let (shard, when) = (
                self.shard(call.tag, &call.args).unwrap_or(0),
                if (1..=3).contains(&call.client) { ", concurrently" } else { "" },
            );
            let _ = write!(out, "  {}({args}) in shard {shard}{when}", info.name);
            let _ = match theirs.and_then(|run| run.responses.get(i)).filter(|other| *other != response) {
                Some(other) => writeln!(
                    out,
                    "\n      `{base}` answers: {}\n      `{derived}` answers: {}",
                    text(other),
                    text(response)
                ),
                None => writeln!(out, ": {}", text(response)),
            };
        }
        if theirs.is_none() {
            let _ =
                writeln!(out, "      `{base}` gives these responses in no order of the concurrent requests");
        }
        out
    }
}
