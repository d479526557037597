//! Records a run's events as a [`Trace`], using the protocol's own names.
//!
//! The simulator calls this module at a few points, and otherwise runs as it would without a trace. Messages travel in
//! frames, but the trace numbers each message, and identifies it on arrival by its bytes. Of two equal messages the
//! earlier one is matched, unless a crash may have lost it.

use super::Violation;
use super::client::{Call, End};
use super::event_loop::World;
use super::host::answer;
use super::plan::Plan;
use super::shapes::{Shapes, single};
use crate::interp::Origins;
use crate::trace::{
    Answer, Derived, Fact, LogRecord, NodeName, Peer, Reply, RuleRef, Step, TickStep, Trace, What,
};
use anabranch_core::count;
use anabranch_core::data::Schema;
use anabranch_core::id::Req;
use anabranch_core::link::frame::{self, Kind as FrameKind};
use anabranch_core::link::points::Point;
use anabranch_core::node::{self, NodeIndex, Outbox, Protocol};
use anabranch_core::value::Value;
use anabranch_core::wire::Reader;
use anabranch_lang::ir;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Writes a trace.
pub(super) struct Tracer {
    protocol: &'static dyn Protocol,
    ir: Arc<ir::Protocol>,
    /// Each rule's location and text, computed on first use.
    rules: Vec<OnceCell<RuleRef>>,
    trace: Trace,
    next: u64,
    /// For each (sender, receiver), the messages that have not arrived, in send order.
    pending: BTreeMap<(u32, u32), Vec<Pending>>,
    /// The number of the last message that arrived with these bytes, for identifying duplicates.
    arrived: BTreeMap<(u32, u32, Vec<u8>), u64>,
    /// Requests and responses in flight, by client, request number, node, and whether it is the response.
    calls: BTreeMap<(u32, u64, u32, bool), u64>,
    nodes: Vec<NodeTrace>,
    /// By role and name: columns of state relations, messages and requests.
    columns: BTreeMap<(u16, String), Vec<Schema>>,
    /// State relations, by role and name.
    states: BTreeSet<(u16, &'static str)>,
    /// When nodes crashed.
    crashes: Vec<(u64, u32)>,
    sent_at: BTreeMap<u64, (u64, u32, u32)>,
    time_us: u64,
}

struct Pending {
    number: u64,
    bytes: Vec<u8>,
    fact: Fact,
    sent: bool,
    /// Whether the sender or the receiver has crashed since the message was sent.
    doubtful: bool,
}

/// The tracing state of one node.
#[derive(Default)]
struct NodeTrace {
    incarnation: u64,
    tick: u64,
    inputs: Vec<Fact>,
    last: BTreeMap<&'static str, Vec<Value>>,
}

impl Tracer {
    pub fn new(protocol: &'static dyn Protocol, ir: &Arc<ir::Protocol>, plan: &Plan) -> Tracer {
        let layout = &plan.layout;
        let nodes = (0..layout.nodes()).filter_map(|n| layout.position(NodeIndex(n)));
        let nodes: Vec<NodeName> = nodes
            .map(|position| NodeName {
                role: protocol.roles[usize::from(position.role)].to_string(),
                instance: position.instance,
                partition: (layout.roles[usize::from(position.role)].partitions > 1)
                    .then_some(position.partition),
            })
            .collect();
        let mut columns = BTreeMap::new();
        let only = |c: Vec<(&str, Schema)>| c.into_iter().map(|c| c.1).collect::<Vec<_>>();
        let mut states = BTreeSet::new();
        for t in &protocol.tables {
            states.insert((t.role, t.name));
            columns.insert((t.role, t.name.to_string()), only(t.columns.clone()));
        }
        for m in &protocol.messages {
            columns.insert((m.role, m.name.to_string()), only(m.columns.clone()));
        }
        for r in &protocol.requests {
            let mut all = vec![Schema::Req];
            all.extend(only(r.args.clone()));
            columns.insert((r.role, r.name.to_string()), all);
        }
        // Other relations have no schemas of their own: their columns get those of the same type.
        let key = |r: &ir::Relation| Some((r.role?.0 as u16, r.name.clone()));
        let mut by_type = BTreeMap::new();
        for relation in &ir.relations {
            let known = key(relation).and_then(|key| columns.get(&key)).into_iter().flatten();
            by_type.extend(relation.columns.iter().map(|c| c.ty.stream().to_string()).zip(known.cloned()));
        }
        for (key, relation) in ir.relations.iter().filter_map(|r| Some((key(r)?, r))) {
            let schema =
                |c: &ir::Column| by_type.get(&c.ty.stream().to_string()).cloned().unwrap_or(Schema::Unit);
            columns.entry(key).or_insert_with(|| relation.columns.iter().map(schema).collect());
        }
        let traces = nodes.iter().map(|_| NodeTrace::default()).collect();
        let about =
            vec![format!("delays generated from seed {}, which shrinking may have changed", plan.seed)];
        let trace = Trace {
            protocol: protocol.name.to_string(),
            about,
            nodes,
            clients: plan.clients.len(),
            steps: Vec::new(),
        };
        Tracer {
            protocol,
            ir: ir.clone(),
            rules: vec![OnceCell::new(); ir.rules.len()],
            trace,
            next: 0,
            pending: BTreeMap::new(),
            arrived: BTreeMap::new(),
            calls: BTreeMap::new(),
            nodes: traces,
            columns,
            states,
            crashes: Vec::new(),
            sent_at: BTreeMap::new(),
            time_us: 0,
        }
    }

    fn step(&mut self, what: What) {
        self.trace.steps.push(Step { time_us: self.time_us, what });
    }

    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn peer(&self, place: u32) -> Peer {
        match (place as usize).checked_sub(self.trace.nodes.len()) {
            None => Peer::Node(place as usize),
            Some(client) => Peer::Client(client),
        }
    }

    fn send(&mut self, number: u64, from: u32, to: u32, fact: Fact) {
        self.sent_at.insert(number, (self.time_us, from, to));
        let (from, to) = (self.peer(from), self.peer(to));
        self.step(What::Send { message: number, from, to, fact });
    }

    fn deliver(&mut self, number: u64) {
        self.sent_at.remove(&number);
        self.step(What::Deliver { message: number });
    }

    /// The rules that derived a row, or deleted it if `deleted`. Without the interpreter's `gave`, all rules that could
    /// have.
    fn rules(
        &self,
        role: u16,
        name: &str,
        row: &Value,
        deleted: bool,
        gave: Option<&Origins>,
    ) -> Vec<RuleRef> {
        let ir = &self.ir;
        let own = |r: &ir::Relation| r.name == name && r.role.is_some_and(|r| r.0 == u32::from(role));
        let Some(rel) = ir.relations.iter().position(own) else { return Vec::new() };
        let writes = |rule: &ir::Rule| match &rule.head {
            ir::Head::Now { rel: head, .. } | ir::Head::Next { rel: head, .. } => {
                !deleted && head.index() == rel
            }
            ir::Head::Delete { rel: head, .. } => deleted && head.index() == rel,
            _ => false,
        };
        let fits = |head: &[Option<Value>]| {
            head.iter().zip(row_of(row)).all(|(a, b)| a.as_ref().is_none_or(|a| a == b))
        };
        let first = |i: usize| (ir::RuleId(i as u32), Vec::new());
        let gave =
            |i: usize| gave.is_none_or(|all| all.range(first(i)..first(i + 1)).any(|(_, head)| fits(head)));
        let writers = ir.rules.iter().enumerate().filter(|(i, rule)| writes(rule) && gave(*i));
        writers.map(|(i, rule)| self.rule(i, rule)).collect()
    }

    fn rule(&self, number: usize, rule: &ir::Rule) -> RuleRef {
        let known = self.rules[number].get_or_init(|| {
            let place = super::tester::place(self.protocol, &self.ir, number);
            RuleRef { place, text: anabranch_lang::print::rule_text(&self.ir, rule) }
        });
        known.clone()
    }

    /// Finishes the trace. A message that never arrived is marked as lost when its sender or receiver crashed.
    pub fn finish(mut self) -> Trace {
        let mut drops = Vec::new();
        for (&number, &(at, from, to)) in &self.sent_at {
            let crash = self.crashes.iter().find(|&&(when, node)| when >= at && (node == from || node == to));
            if let Some(&(when, _)) = crash {
                drops.push(Step { time_us: when, what: What::Drop { message: number, why: "crash".into() } });
            }
        }
        for drop in drops {
            let at = self.trace.steps.partition_point(|step| step.time_us <= drop.time_us);
            self.trace.steps.insert(at, drop);
        }
        self.trace
    }
}

/// A value as text, with the names of roles.
fn show(schema: Option<&Schema>, value: &Value, roles: &[&str]) -> String {
    schema
        .filter(|schema| **schema != Schema::Unit)
        .map_or_else(|| value.named(roles), |schema| schema.print(value, roles))
}

fn fact(name: &str, columns: Option<&Vec<Schema>>, row: &[Value], roles: &[&str]) -> Fact {
    let text = |(i, value): (usize, &Value)| show(columns.and_then(|c| c.get(i)), value, roles);
    Fact::new(name, row.iter().enumerate().map(text))
}

fn row_of(value: &Value) -> &[Value] {
    match value {
        Value::Tuple(items) => items,
        Value::Unit => &[],
        other => std::slice::from_ref(other),
    }
}

impl World<'_> {
    fn tracer(&mut self) -> Option<(&mut Tracer, &Shapes)> {
        let now = self.now_us;
        let shapes = self.shapes;
        self.tracer.as_mut().map(|tracer| {
            tracer.time_us = now;
            (tracer, shapes)
        })
    }

    pub(super) fn trace_note(&mut self, text: String) {
        if let Some((tracer, _)) = self.tracer() {
            tracer.step(What::Note { at: None, text });
        }
    }

    /// Records the inputs of a tick that failed, and so has no result.
    pub(super) fn trace_broken(&mut self, node: u32) {
        if let Some((tracer, _)) = self.tracer() {
            let inputs: Vec<String> =
                tracer.nodes[node as usize].inputs.iter().map(Fact::to_string).collect();
            let with = if inputs.is_empty() { "no input".into() } else { inputs.join(", ") };
            tracer.step(What::Note {
                at: Some(Peer::Node(node as usize)),
                text: format!("a tick with {with} fails"),
            });
        }
    }

    pub(super) fn trace_start(&mut self, node: u32, incarnation: u64) {
        let (Some(_), Some(running)) = (&self.tracer, &self.homes[node as usize].running) else { return };
        let role = self.plan.layout.position(NodeIndex(node)).map_or(0, |position| position.role);
        let tables: Vec<_> = self.protocol.tables.iter().filter(|t| t.role == role).collect();
        // A node's initial rows are not new in its first tick.
        let mut last: BTreeMap<&'static str, Vec<Value>> =
            tables.iter().filter_map(|t| Some((t.name, running.node().rows(t.name)?))).collect();
        last.values_mut().for_each(|rows| rows.sort());
        let Some((tracer, shapes)) = self.tracer() else { return };
        if incarnation > 1 {
            let mut facts = Vec::new();
            for name in tables.iter().filter(|t| t.durable).map(|t| t.name) {
                let columns = tracer.columns.get(&(role, name.to_string()));
                let rows = last.get(name).into_iter().flatten();
                facts.extend(rows.map(|row| fact(name, columns, row_of(row), shapes.roles())));
            }
            tracer.step(What::Restart { node: node as usize, incarnation, durable: facts });
        }
        tracer.nodes[node as usize] = NodeTrace { incarnation, last, ..NodeTrace::default() };
    }

    pub(super) fn trace_crash(&mut self, node: u32, incarnation: u64, held: usize) {
        let role = self.plan.layout.position(NodeIndex(node)).map_or(0, |position| position.role);
        let Some((tracer, shapes)) = self.tracer() else { return };
        let mut lost = Vec::new();
        let own = tracer.ir.relations.iter().filter(|r| r.role == Some(ir::RoleId(role.into())));
        for table in own.filter(|r| r.kind == ir::RelationKind::Table && !r.durable && !r.ghost) {
            let Some([first, more @ ..]) =
                tracer.nodes[node as usize].last.get(&*table.name).map(|rows| &rows[..])
            else {
                continue;
            };
            let first = fact(
                &table.name,
                tracer.columns.get(&(role, table.name.clone())),
                row_of(first),
                shapes.roles(),
            );
            let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
            lost.push(format!("{first}{more}: the table is not durable"));
        }
        lost.extend(
            (held > 0).then(|| format!("outputs of {} that waited for the WAL", count(held, "round"))),
        );
        tracer.crashes.push((tracer.time_us, node));
        for ((from, to), pending) in &mut tracer.pending {
            if *from == node {
                pending.retain(|p| p.sent);
            }
            pending.iter_mut().for_each(|p| p.doubtful |= p.sent && [*from, *to].contains(&node));
        }
        tracer.step(What::Crash { node: node as usize, incarnation, lost });
    }

    pub(super) fn trace_tick(&mut self, node: u32, compiled: &dyn node::Node, out: &Outbox, deferred: bool) {
        if self.tracer.is_none() {
            return;
        }
        let position = self.plan.layout.position(NodeIndex(node)).expect("a node of the layout");
        let facts = compiled.facts();
        let gave = self.shadow.as_ref().map(|shadow| shadow.origins(node).clone());
        let mut sent = Vec::new();
        for to in &out.dirty {
            let mut start = 0;
            let batch = &out.batches[to.0 as usize];
            for &end in &batch.ends {
                sent.push((to.0, batch.bytes[start..end as usize].to_vec()));
                start = end as usize;
            }
        }
        let replies = out.replies.clone();
        let ops: Vec<Option<u64>> = replies.iter().map(|reply| self.op_of(reply.req)).collect();
        let Some((tracer, shapes)) = self.tracer() else { return };
        let roles = shapes.roles();
        let (mut sends, mut own) = (Vec::new(), Vec::new());
        for (to, bytes) in sent {
            let number = tracer.number();
            let mut input = Reader::new(&bytes);
            let fact = match shapes.message(&mut input) {
                Ok((info, row)) => {
                    let schemas: Vec<Schema> = info.columns.iter().map(|c| c.1.clone()).collect();
                    fact(info.name, Some(&schemas), &row, roles)
                }
                Err(_) => Fact::new("?", [""; 0]),
            };
            sends.push(number);
            if to == node {
                own.push((number, fact.clone()));
            }
            let pending = Pending { number, bytes, fact, sent: to == node, doubtful: false };
            tracer.pending.entry((node, to)).or_default().push(pending);
        }
        let replies = replies
            .iter()
            .zip(ops)
            .map(|(reply, op)| {
                let name = shapes.request(reply.request).name;
                let text = match &reply.answer {
                    node::Answer::Reply(bytes) => {
                        let values = shapes.reply(reply.request, bytes);
                        let columns = &shapes.request(reply.request).reply;
                        format!("{name}({})", shapes.texts(columns, &values).join(", "))
                    }
                    node::Answer::Refuse(bytes) => shapes.refusal(reply.request, bytes),
                    node::Answer::Redirect(to) => format!("redirect to instance {to}"),
                };
                Reply { op, text }
            })
            .collect();
        let traced = &mut tracer.nodes[node as usize];
        let inputs = std::mem::take(&mut traced.inputs);
        let (incarnation, tick) = (traced.incarnation, traced.tick);
        traced.tick += 1;
        let last = std::mem::replace(&mut traced.last, facts.clone());
        let mut derived = Vec::new();
        let mut gone = Vec::new();
        let arrived: BTreeSet<String> = inputs.iter().map(|f| f.relation.clone()).collect();
        let none = Vec::new();
        for (name, rows) in &facts {
            let before = last.get(name).unwrap_or(&none);
            let state = tracer.states.contains(&(position.role, *name));
            let columns = tracer.columns.get(&(position.role, name.to_string()));
            for row in rows {
                let fresh = !state || before.binary_search(row).is_err();
                if fresh && !arrived.contains(*name) {
                    let fact = fact(name, columns, row_of(row), roles);
                    derived.push(Derived {
                        fact,
                        rules: tracer.rules(position.role, name, row, false, gave.as_ref()),
                    });
                }
            }
        }
        for (name, rows) in &last {
            if tracer.states.contains(&(position.role, *name)) {
                let now = facts.get(name).unwrap_or(&none);
                let columns = tracer.columns.get(&(position.role, name.to_string()));
                let left = rows.iter().filter(|row| now.binary_search(row).is_err());
                gone.extend(left.map(|row| Derived {
                    fact: fact(name, columns, row_of(row), roles),
                    rules: tracer.rules(position.role, name, row, true, gave.as_ref()),
                }));
            }
        }
        let step = TickStep {
            node: node as usize,
            incarnation,
            tick,
            deferred,
            inputs,
            derived,
            gone,
            kept: Vec::new(),
            sends,
            replies,
        };
        tracer.step(What::Tick(step));
        own.into_iter().for_each(|(number, fact)| tracer.send(number, node, node, fact));
    }

    /// Records the bytes that a node or client sends.
    pub(super) fn trace_written(&mut self, from: u32, to: u32, bytes: &[u8]) {
        let nodes = self.nodes();
        let client = to.checked_sub(nodes).filter(|_| self.tracer.is_some());
        let session = client.map_or(0, |client| self.clients[client as usize].req(from, 0).session);
        let Some((tracer, shapes)) = self.tracer() else { return };
        let mut rest = bytes;
        while let Ok(Some((header, payload, used))) = frame::parse(rest, 1 << 24) {
            rest = &rest[used..];
            if header.kind == FrameKind::Messages {
                for message in shapes.split(payload).unwrap_or_default() {
                    let pending = tracer.pending.entry((from, to)).or_default();
                    let Some(found) = pending.iter_mut().find(|p| !p.sent && p.bytes == message) else {
                        continue;
                    };
                    found.sent = true;
                    let (number, fact) = (found.number, found.fact.clone());
                    tracer.send(number, from, to, fact);
                }
            }
            if header.kind == FrameKind::Replies {
                let mut input = Reader::new(payload);
                while !input.rest().is_empty() {
                    let (number, kind, _) = answer(&mut input);
                    let client = to - nodes;
                    let message = tracer.number();
                    if tracer.calls.contains_key(&(client, number, from, true)) {
                        continue;
                    }
                    tracer.calls.insert((client, number, from, true), message);
                    let name = ["reply", "refusal", "redirect"][usize::from(kind.min(2))];
                    tracer.send(
                        message,
                        from,
                        to,
                        Fact::new(name, [format!("{:?}", Req { session, number })]),
                    );
                }
            }
        }
    }

    /// Records an external call's result, or the notice that a client has gone, as a message from the node to itself
    /// that no tick sent.
    pub(super) fn trace_answer(&mut self, node: u32, bytes: &[u8]) {
        let Some((tracer, shapes)) = self.tracer() else { return };
        let Ok((info, row)) = shapes.message(&mut Reader::new(bytes)) else { return };
        let schemas: Vec<Schema> = info.columns.iter().map(|c| c.1.clone()).collect();
        let fact = fact(info.name, Some(&schemas), &row, shapes.roles());
        let number = tracer.number();
        tracer.send(number, node, node, fact.clone());
        let pending = Pending { number, bytes: bytes.to_vec(), fact, sent: true, doubtful: false };
        tracer.pending.entry((node, node)).or_default().push(pending);
    }

    /// Records that messages arrive in a node's inbox.
    pub(super) fn trace_taken(&mut self, node: u32, from: u32, bytes: &[u8]) {
        let Some((tracer, shapes)) = self.tracer() else { return };
        for message in shapes.split(bytes).unwrap_or_default() {
            let pending = tracer.pending.entry((from, node)).or_default();
            let equal = (0..pending.len()).filter(|at| pending[*at].sent && pending[*at].bytes == message);
            let at = equal.min_by_key(|at| pending[*at].doubtful);
            let key = (from, node, message.to_vec());
            let number = match at {
                Some(at) => {
                    let found = pending.remove(at);
                    tracer.arrived.insert(key, found.number);
                    found.number
                }
                None => {
                    let Some(&message) = tracer.arrived.get(&key) else { continue };
                    let copy = tracer.number();
                    tracer.step(What::Duplicate { message, copy });
                    copy
                }
            };
            tracer.deliver(number);
            if let Ok((info, row)) = shapes.message(&mut Reader::new(message)) {
                let schemas: Vec<Schema> = info.columns.iter().map(|c| c.1.clone()).collect();
                let fact = fact(info.name, Some(&schemas), &row, shapes.roles());
                tracer.nodes[node as usize].inputs.push(fact);
            }
        }
    }

    pub(super) fn trace_fired(&mut self, node: u32, timer: u16, row: &Value) {
        let protocol = self.protocol;
        let Some((tracer, shapes)) = self.tracer() else { return };
        let Some(info) = protocol.timers.iter().find(|t| t.tag == timer) else { return };
        let schemas: Vec<Schema> = info.columns.clone().into_iter().map(|c| c.1).collect();
        let timer = fact(info.name, Some(&schemas), row_of(row), shapes.roles());
        tracer.nodes[node as usize].inputs.push(timer.clone());
        tracer.step(What::Fire { node: node as usize, timer });
    }

    /// The operation that a request belongs to.
    fn op_of(&self, req: Req) -> Option<u64> {
        let client = self.clients.iter().position(|c| c.has_sent(req))?;
        Some(op(client as u32, self.clients[client].call(req)?))
    }

    pub(super) fn trace_invoke(&mut self, client: u32, number: u64, tag: u16, args: &[u8]) {
        let Some((tracer, shapes)) = self.tracer() else { return };
        let values = shapes.args(tag, args);
        let info = shapes.request(tag);
        let request = Fact::new(info.name, shapes.texts(&info.args, &values));
        let op = op(client, number);
        tracer.step(What::Invoke { client: client as usize, op, request, args: single(values) });
    }

    pub(super) fn trace_asked(&mut self, client: u32, number: u64, tag: u16, node: u32) {
        let (from, req) = (self.nodes() + client, self.clients[client as usize].req(node, number));
        let Some((tracer, shapes)) = self.tracer() else { return };
        if tracer.calls.contains_key(&(client, number, node, false)) {
            return; // a retransmission on another connection
        }
        let message = tracer.number();
        tracer.calls.insert((client, number, node, false), message);
        let fact = Fact::new(shapes.request(tag).name, [format!("{req:?}")]);
        tracer.send(message, from, node, fact);
    }

    pub(super) fn trace_requested(&mut self, node: u32, client: usize, req @ Req { number, .. }: Req) {
        if self.tracer.is_none() {
            return;
        }
        let call = self.clients[client].call(req).expect("it was asked");
        let ask = self.clients[client].calls[call as usize - 1].clone();
        let Some((tracer, shapes)) = self.tracer() else { return };
        let info = shapes.request(ask.tag);
        let mut texts = vec![format!("{req:?}")];
        texts.extend(shapes.texts(&info.args, &shapes.args(ask.tag, &ask.args)));
        tracer.nodes[node as usize].inputs.push(Fact::new(info.name, texts));
        if let Some(message) = tracer.calls.remove(&(client as u32, number, node, false)) {
            tracer.deliver(message);
        }
    }

    pub(super) fn trace_answered(&mut self, client: u32, from: u32, number: u64) {
        let Some((tracer, _)) = self.tracer() else { return };
        if let Some(message) = tracer.calls.remove(&(client, number, from, true)) {
            tracer.deliver(message);
        }
    }

    pub(super) fn trace_return(&mut self, call: &Call) {
        let Some((tracer, shapes)) = self.tracer() else { return };
        let answer = match &call.end {
            End::Ok(bytes) => {
                let values = shapes.reply(call.tag, bytes);
                let text = shapes.texts(&shapes.request(call.tag).reply, &values).join(", ");
                Answer::Ok { value: single(values), text }
            }
            End::Refused(error) => {
                Answer::Refused { value: shapes.error(call.tag, &call.refusal), error: error.clone() }
            }
            End::NotSent(error) => Answer::Fail { error: error.clone() },
            End::Unknown(error) => Answer::Unknown { error: error.clone() },
            End::Open => return,
        };
        let (client, op) = (call.client as usize, op(call.client, call.number));
        tracer.step(What::Return { client, op, answer });
    }

    pub(super) fn trace_undone(&mut self, node: u32, record: u64) {
        if let Some((tracer, _)) = self.tracer() {
            tracer.step(What::Undo { node: node as usize, record });
        }
    }

    pub(super) fn trace_appended(&mut self, node: u32, record: u64) {
        let point = |point: &Point| LogRecord { node: point.node as usize, record: point.record };
        let running = self.homes[node as usize].running.as_ref().filter(|_| self.tracer.is_some());
        let on: Vec<LogRecord> =
            running.map_or(Vec::new(), |running| running.dependencies().map(point).collect());
        if let Some((tracer, _)) = self.tracer() {
            if !on.is_empty() {
                tracer.step(What::Rests { node: node as usize, record, on });
            }
            tracer.step(What::Append { node: node as usize, record, changes: Vec::new() });
        }
    }

    pub(super) fn trace_flush(&mut self, node: u32, upto: u64) {
        if let Some((tracer, _)) = self.tracer() {
            tracer.step(What::Flush { node: node as usize, upto });
        }
    }

    pub(super) fn trace_stable(&mut self, node: u32, upto: u64) {
        if let Some((tracer, _)) = self.tracer() {
            tracer.step(What::Stable { node: node as usize, upto });
        }
    }

    pub(super) fn trace_cut(&mut self, index: u32, from: &[u32], to: &[u32], both_ways: bool) {
        let Some((tracer, _)) = self.tracer() else { return };
        let peers =
            |tracer: &Tracer, places: &[u32]| places.iter().map(|&p| tracer.peer(p)).collect::<Vec<_>>();
        let (from, to) = (peers(tracer, from), peers(tracer, to));
        tracer.step(What::Cut { cut: u64::from(index), from, to, both_ways });
    }

    pub(super) fn trace_heal(&mut self, index: u32) {
        if let Some((tracer, _)) = self.tracer() {
            tracer.step(What::Heal { cut: u64::from(index) });
        }
    }

    pub(super) fn trace_violation(&mut self, violation: &Violation) {
        let Some((tracer, _)) = self.tracer() else { return };
        tracer.step(What::Violation {
            property: violation.property.clone(),
            text: violation.text.clone(),
            nodes: violation.nodes.iter().map(|&n| n as usize).collect(),
            facts: Vec::new(),
        });
    }
}

/// An operation's number in the run.
fn op(client: u32, number: u64) -> u64 {
    u64::from(client) << 32 | number
}
