//! Simulated clients. Each uses the production [`Client`](anabranch_core::host::client::Client), and follows a script
//! of sequential requests with think times in between.

use super::event_loop::{Event, World};
use super::host::{PACE, answer};
use super::net::Sock;
use super::plan::{Ask, Plan};
use super::workload::encoded;
use crate::random::Rng;
use anabranch_core::data::Bytes;
use anabranch_core::host::client::{CallError, Client as Core, Completion, shard_session};
use anabranch_core::host::{HEARD, Limits};
use anabranch_core::id::Req;
use anabranch_core::link::frame::{self, Kind as FrameKind};
use anabranch_core::node::{NodeIndex, Protocol, shard_of};
use anabranch_core::wire::Reader;
use std::collections::BTreeMap;
use std::time::Duration;

/// How a request ended for its client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum End {
    /// The request got this response.
    Ok(Bytes),
    /// The protocol refused the request. It was not executed, and never will be.
    Refused(String),
    /// The request was never sent.
    NotSent(String),
    /// The outcome is unknown.
    Unknown(String),
    /// The run ended first.
    Open,
}

/// A request as its client saw it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Call {
    /// The client's number.
    pub client: u32,
    /// Position in the client's session, from 1.
    pub number: u64,
    /// The request's tag.
    pub tag: u16,
    /// The encoded arguments, including values taken from earlier responses.
    pub args: Bytes,
    /// When it was sent.
    pub invoked_us: u64,
    /// When it ended.
    pub ended_us: u64,
    /// The outcome.
    pub end: End,
    /// The encoded error, if the request was refused.
    pub refusal: Bytes,
}

/// A client's session id: distinct from nodes' incarnation numbers, and short enough to read in traces.
fn session(client: u32) -> u64 {
    0xc0 + u64::from(client)
}

pub(super) struct Client {
    pub session: u64,
    pub core: Core<Sock>,
    /// The next request of its script.
    next: usize,
    pub calls: Vec<Call>,
    /// Maps a session and request number (from 1) to its call. A redirected request gets a new number.
    asked: BTreeMap<u64, Vec<u64>>,
    /// Nodes that it has dialled.
    dialled: Vec<usize>,
    alarm_us: Option<u64>,
}

impl Client {
    pub fn new(protocol: &dyn Protocol, plan: &Plan, names: &[String], number: u32) -> Client {
        let mut rng = Rng::part(plan.seed, 4 << 32 | u64::from(number));
        let first = plan.layout.roles.iter().map(|r| rng.below(r.instances.max(1) as usize) as u32).collect();
        let session = session(number);
        let frame_bytes = Limits::default().frame_bytes;
        let mut core =
            Core::new(protocol, plan.layout.clone(), names, 0, frame_bytes, session, Duration::ZERO);
        core.set_preferred_instances(first);
        core.pace = PACE;
        let (calls, asked, dialled) = (Vec::new(), BTreeMap::new(), Vec::new());
        Client { session, core, next: 0, calls, asked, dialled, alarm_us: None }
    }

    /// The call that a request was sent for.
    pub fn call(&self, req: Req) -> Option<u64> {
        self.asked.get(&req.session)?.get(usize::try_from(req.number).ok()?.checked_sub(1)?).copied()
    }

    /// Whether a request is from this client. Its sessions differ only in their upper half.
    pub(crate) fn has_sent(&self, req: Req) -> bool {
        u64::from(req.session as u32) == self.session
    }

    /// The request that a node knows by this number.
    pub fn req(&self, node: u32, number: u64) -> Req {
        let shard = shard_of(NodeIndex(node), self.core.windows() as u32);
        Req { session: shard_session(self.session, shard), number }
    }
}

impl World<'_> {
    pub(super) fn client_begins(&mut self, client: u32) {
        self.busy += 1;
        self.client_moves(client);
        self.client_thinks(client);
    }

    fn client_thinks(&mut self, client: u32) {
        let script = &self.plan.clients[client as usize];
        let next = self.clients[client as usize].next;
        match script.get(next) {
            Some(ask) => {
                let at = (self.now_us + ask.think_us).next_multiple_of(self.plan.vary.beat_us.max(1));
                let at = self.at_a_timer(ask.think_us).unwrap_or(at);
                self.schedule(at, Event::Think { client });
            }
            None => self.busy -= 1,
        }
    }

    /// Returns a send time that makes a request arrive in the same tick as a timer that is due soon. Applies to most
    /// requests of runs with synchronized clients. The RNG is seeded by `think_us`, so that the choice survives
    /// shrinking.
    fn at_a_timer(&mut self, think_us: u64) -> Option<u64> {
        let (vary, mut rng) = (self.plan.vary, Rng::new(think_us));
        if vary.beat_us == 0 || !rng.percent(75) {
            return None;
        }
        let (gather, soon) = (vary.gather_us(), self.now_us..self.now_us + vary.wait_for_timer_us());
        let due = (0..self.nodes()).filter_map(|node| self.next_timer_us(node));
        let before = due.map(|due| due.next_multiple_of(gather) - gather + 1);
        let times: Vec<u64> = before.filter(|at| soon.contains(at)).collect();
        (!times.is_empty()).then(|| *rng.pick(&times))
    }

    /// Sends the next request of the client's script.
    pub(super) fn client_asks(&mut self, client: u32) {
        let now = self.now_us;
        let plan = self.plan;
        let state = &mut self.clients[client as usize];
        let ask = &plan.clients[client as usize][state.next];
        state.next += 1;
        let (number, tag) = (state.calls.len() as u64 + 1, ask.tag);
        let args = self.filled(ask);
        let call = Call {
            client,
            number,
            tag,
            args: args.clone(),
            invoked_us: now,
            ended_us: now,
            end: End::Open,
            refusal: Bytes::from_static(b""),
        };
        self.trace_invoke(client, number, tag, &args);
        let route = self.shapes.route(tag, &args).map(u64::from);
        // If rules react to a client that has gone, some clients leave early: at once, or after up to a second.
        let mut rng = Rng::part(plan.seed, 6 << 32 | u64::from(client) << 20 | number);
        let leaves = self.shapes.request(tag).gone.is_some() && rng.percent(20);
        let timeout = if leaves {
            (1 << rng.within(4, 20)).min(plan.timeout_us / 2)
        } else {
            plan.timeout_at(now, self.shapes.request(tag).resend)
        };
        let timeout = Duration::from_micros(timeout);
        let state = &mut self.clients[client as usize];
        state.calls.push(call);
        state.core.submit(tag, &args, route, number, timeout, Duration::from_micros(now));
        self.client_moves(client);
    }

    /// Returns a request's arguments, with values from earlier responses filled in.
    fn filled(&self, ask: &Ask) -> Bytes {
        let Some(after) = &ask.after else { return Bytes::copy_from_slice(&ask.args) };
        let shapes = self.shapes;
        let name = shapes.request(ask.tag).name;
        let columns = &shapes.asked.iter().find(|request| request.name == name).expect("it is asked").args;
        let mut args = shapes.args(ask.tag, &ask.args);
        for after in after.all() {
            let from = shapes.request_at(after.request).tag;
            let answers = self.answered.iter().rev().filter_map(|(client, number)| {
                let call = &self.clients[*client as usize].calls[*number as usize - 1];
                match &call.end {
                    End::Ok(reply) if call.tag == from => {
                        Some((shapes.args(from, &call.args), shapes.reply(from, reply)))
                    }
                    _ => None,
                }
            });
            after.fill(&shapes.asked, columns, &mut args, answers);
        }
        Bytes::from(encoded(shapes.request(ask.tag), &args))
    }

    /// Drives a client: opens connections, writes, and handles completed requests.
    fn client_moves(&mut self, client: u32) {
        let (place, now) = (self.nodes() + client, Duration::from_micros(self.now_us));
        let state = &mut self.clients[client as usize];
        for node in state.core.dials(now) {
            state.core.dialled(node, Ok(Sock::eager()), now);
            state.dialled.push(node);
        }
        state.core.flush(now);
        self.carry(place);
        for Completion { token, outcome } in std::mem::take(&mut self.clients[client as usize].core.done) {
            self.client_ends(client, token, outcome);
        }
        let state = &mut self.clients[client as usize];
        if state.next == self.plan.clients[client as usize].len() && state.core.open() == 0 {
            return; // the script is finished
        }
        let at = (state.core.next_alarm().as_micros() as u64).max(self.now_us + 1);
        if state.alarm_us != Some(at) {
            state.alarm_us = Some(at);
            self.schedule(at, Event::Alarm { client });
        }
    }

    pub(super) fn client_alarm(&mut self, client: u32) {
        let state = &mut self.clients[client as usize];
        if state.alarm_us == Some(self.now_us) {
            state.alarm_us = None;
            state.core.alarms(Duration::from_micros(self.now_us));
            self.client_moves(client);
        }
    }

    /// The nodes that the client has dialled since the last call.
    pub(super) fn client_dials(&mut self, place: u32) -> Vec<usize> {
        let nodes = self.nodes();
        std::mem::take(&mut self.clients[(place - nodes) as usize].dialled)
    }

    /// Handles an event on the client's connection to `node`.
    pub(super) fn client_looks(&mut self, place: u32, node: usize) {
        let (client, now) = (place - self.nodes(), Duration::from_micros(self.now_us));
        let core = &mut self.clients[client as usize].core;
        core.ready(node, now);
        while core.socket(node).is_some_and(|sock| sock.waiting() > 0 || sock.ends()) {
            core.ready(node, now);
        }
        self.client_moves(client);
    }

    /// Records the requests that a client writes to a node.
    pub(super) fn client_sent(&mut self, place: u32, node: u32, bytes: &[u8]) {
        let client = place - self.nodes();
        each(bytes, FrameKind::Requests, |payload| {
            // Skip the lowest pending number. Each request then has a number, a tag, a length and its arguments.
            let mut input = Reader::new(&payload[8..]);
            while let Ok(head) = input.take(14) {
                let number = u64::from_le_bytes(head[..8].try_into().expect("eight bytes"));
                let tag = u16::from_le_bytes([head[8], head[9]]);
                let len = u32::from_le_bytes(head[10..].try_into().expect("four bytes"));
                input.take(len as usize).expect("clients write whole requests");
                if tag >= HEARD {
                    continue;
                }
                let state = &mut self.clients[client as usize];
                let call = state.calls.len() as u64;
                let asked = state.asked.entry(state.req(node, number).session).or_default();
                asked.resize(asked.len().max(number as usize), call);
                self.trace_asked(client, number, tag, node);
            }
        });
    }

    /// Records the responses that arrive at a client from a node.
    pub(super) fn client_hears(&mut self, place: u32, node: u32, bytes: &[u8]) {
        let client = place - self.nodes();
        each(bytes, FrameKind::Replies, |payload| {
            let mut input = Reader::new(payload);
            while !input.rest().is_empty() {
                let (number, kind, _) = answer(&mut input);
                self.outcome.messages += 1;
                self.trace_answered(client, node, number);
                if kind == 2 {
                    // A node that redirects a request has not executed it.
                    self.taken[client as usize].1.retain(|taken| *taken != number);
                }
            }
        });
    }

    fn client_ends(&mut self, client: u32, number: u64, outcome: Result<Bytes, CallError<Bytes>>) {
        let now = self.now_us;
        let call = &mut self.clients[client as usize].calls[number as usize - 1];
        let end = match outcome {
            Ok(reply) => End::Ok(reply),
            Err(CallError::Refused(error)) => {
                self.outcome.refused += 1;
                call.refusal = error;
                End::Refused(self.shapes.refusal(call.tag, &call.refusal))
            }
            Err(CallError::NotSent(why)) => End::NotSent(why),
            Err(CallError::Unknown(why)) => End::Unknown(why),
        };
        (call.ended_us, call.end) = (now, end);
        let call = call.clone();
        match call.end {
            End::Ok(_) => self.answered.push((client, call.number)),
            End::Unknown(_) if self.plan.vary.insists => self.clients[client as usize].next -= 1,
            _ => {}
        }
        self.fold(call.number << 20 ^ u64::from(client));
        self.trace_return(&call);
        self.client_thinks(client);
    }
}

/// Calls `with` on the payload of each complete frame of `kind` in `bytes`.
fn each(bytes: &[u8], kind: FrameKind, mut with: impl FnMut(&[u8])) {
    let mut rest = bytes;
    while let Ok(Some((header, payload, used))) = frame::parse(rest, usize::MAX) {
        rest = &rest[used..];
        if header.kind == kind {
            with(payload);
        }
    }
}
