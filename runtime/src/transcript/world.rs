//! Executes a transcript's steps on its nodes and the messages in flight between them.

use super::TranscriptError;
use super::script::{before_and, call};
use super::text::{Names, request};
use crate::deploy::{Deployment, DeploymentFile};
use anabranch_core::count;
use anabranch_core::data::Schema;
use anabranch_core::id::Req;
use anabranch_core::node::{Answer, CallInfo, Node, NodeIndex, Outbox, Protocol, Setup, TickArgs, fate_of};
use anabranch_core::value::Value;
use anabranch_core::wire::{Reader, WireError};
use std::path::Path;

/// A step with more deliveries than this is assumed to loop forever.
const LIMIT: usize = 10_000;
/// A macro-step with more ticks than this is assumed to loop forever.
const DEFERRED: usize = 1_000;

/// The output of a step, or the message of its [`TranscriptError`].
type Step<T = Vec<String>> = Result<T, String>;

fn parse_value(names: &Names, schema: &Schema, text: &str) -> Step<Value> {
    names.parse(schema, text).map_err(|error| format!("`{text}` is no {schema}: {error}"))
}

pub(super) struct World {
    protocol: &'static dyn Protocol,
    deployment: Option<Deployment>,
    slots: Vec<Slot>,
    /// Messages in flight, oldest first.
    pending: Vec<Message>,
    /// External calls that have no result yet.
    called: Vec<Called>,
    calls: usize,
    names: Names,
    messages: usize,
    /// Each request's tag, its arguments, and the node that first received it.
    requests: Vec<(u16, Vec<u8>, usize)>,
    now_ms: u64,
    ticks: u64,
    /// The tables and views that some step will show.
    shown: Vec<String>,
}

struct Slot {
    name: String,
    node: Option<Box<dyn Node>>,
    incarnation: u64,
    /// The node's WAL records.
    log: Vec<Vec<u8>>,
    /// Whether the node has lost an earlier WAL.
    replaced: bool,
}

struct Message {
    number: usize,
    from: usize,
    to: usize,
    name: &'static str,
    text: String,
    bytes: Vec<u8>,
}

struct Called {
    number: usize,
    from: usize,
    call: CallInfo,
    key: Vec<u8>,
    args: Vec<u8>,
}

impl World {
    pub fn new(protocol: &'static dyn Protocol, shown: Vec<String>) -> World {
        World {
            protocol,
            deployment: None,
            slots: Vec::new(),
            pending: Vec::new(),
            called: Vec::new(),
            calls: 0,
            names: Names::new(protocol.roles),
            messages: 0,
            requests: Vec::new(),
            now_ms: 0,
            ticks: 0,
            shown,
        }
    }

    pub fn step(&mut self, line: usize, text: &str) -> Result<Vec<String>, TranscriptError> {
        self.execute(text).map_err(|message| TranscriptError { line, message })
    }

    fn execute(&mut self, text: &str) -> Step {
        let (verb, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        let rest = rest.trim();
        if verb == "deploy" {
            return self.deploy(rest);
        }
        if self.deployment.is_none() {
            return Err("a transcript begins with `> deploy role=N …`".into());
        }
        match verb {
            "request" => self.request(rest),
            "gone" => self.request(&format!("gone {rest}")),
            "deliver" => self.deliver(rest, false),
            "together" => self.deliver(rest, true),
            "drop" => {
                let chosen = self.choose(rest)?;
                self.pending.retain(|m| !chosen.contains(&m.number));
                Ok(Vec::new())
            }
            "answer" => self.answer_call(rest),
            "fail" => self.fail_call(rest),
            "pass" => self.pass(rest),
            "fire" => self.fire(rest),
            "crash" => self.crash(rest),
            "restart" => self.restart(rest, false),
            "replace" => self.restart(rest, true),
            "show" => self.show(rest),
            "waiting" => self.waiting(rest),
            "pending" => Ok(self.pending.iter().map(|message| self.line(message)).collect()),
            _ => Err(format!(
                "there is no step `{verb}`; there are deploy, request, gone, deliver, together, drop, answer, fail, pass, fire, crash, restart, replace, show, waiting and pending"
            )),
        }
    }

    /// Builds a deployment file, so that parameters have the same syntax and checks.
    fn deploy(&mut self, rest: &str) -> Step {
        let mut file = DeploymentFile::new(Path::new("deploy"), self.protocol.name);
        let literal = |text: &str| text.parse::<toml_edit::Value>().unwrap_or_else(|_| text.into());
        for word in rest.split_whitespace() {
            let (name, value) =
                word.split_once('=').ok_or_else(|| format!("expected `name=value`, found `{word}`"))?;
            if self.protocol.roles.contains(&name) {
                // `role=2`, `role=2x3` with partitions, `part=x3`.
                let (instances, partitions) = value.split_once('x').unwrap_or((value, "1"));
                file.set(&["roles", name, "partitions"], literal(partitions));
                if !instances.is_empty() {
                    file.set(&["roles", name, "instances"], literal(instances));
                }
            } else if value.parse::<f64>().is_ok()
                || value == "true"
                || value == "false"
                || value.starts_with(['"', '['])
            {
                file.set(&["params", name], literal(value));
            } else {
                file.set(&["params", name], value);
            }
        }
        let deployment = file
            .resolve(self.protocol)
            .map_err(|e| e.errors.iter().map(|e| e.message.clone()).collect::<Vec<_>>().join("; "))?;
        let nodes = deployment.layout().nodes();
        *self = World::new(self.protocol, std::mem::take(&mut self.shown));
        for i in 0..nodes {
            let name = deployment.node_name(NodeIndex(i));
            self.slots.push(Slot { name, node: None, incarnation: 0, log: Vec::new(), replaced: false });
        }
        self.deployment = Some(deployment);
        let mut lines = Vec::new();
        for i in 0..nodes as usize {
            lines.extend(self.start(i)?);
        }
        Ok(lines)
    }

    /// Starts a node from its WAL.
    fn start(&mut self, i: usize) -> Step {
        let deployment = self.deployment.as_ref().expect("deployed before nodes start");
        let layout = deployment.layout();
        let position = layout.position(NodeIndex(i as u32)).ok_or("no such node")?;
        let place = &mut self.slots[i];
        place.incarnation += 1;
        let setup = Setup {
            params: deployment.params.clone(),
            incarnation: place.incarnation,
            replaced: place.replaced && place.log.is_empty(),
            ..Setup::first(layout, position)
        };
        let mut node = self.protocol.node(setup);
        // Some views have rows only in a node that is traced. Other nodes run as they do when deployed.
        let mut tables = self.protocol.tables.iter().filter(|t| t.role == position.role);
        let lacks =
            tables.any(|t| self.shown.iter().any(|name| name == t.name) && node.rows(t.name).is_none());
        node.trace(lacks);
        for record in &place.log {
            node.replay(&mut Reader::new(record))
                .map_err(|e| format!("{} cannot read its log: {e}", place.name))?;
        }
        node.begin();
        place.node = Some(node);
        self.macro_step(i)
    }

    fn find_node(&self, name: &str) -> Step<usize> {
        self.slots.iter().position(|s| s.name == name).ok_or_else(|| format!("there is no node `{name}`"))
    }

    fn live(&mut self, i: usize) -> Step<&mut Box<dyn Node>> {
        let place = &mut self.slots[i];
        place.node.as_mut().ok_or_else(|| format!("{} has crashed", place.name))
    }

    /// Runs ticks until none is deferred. Returns their output, under the node's name.
    fn macro_step(&mut self, i: usize) -> Step {
        let mut lines = Vec::new();
        for deferred in 0.. {
            if deferred > DEFERRED {
                return Err(format!("{}: a step that never ends", self.slots[i].name));
            }
            self.ticks += 1;
            let args = TickArgs { now_ms: self.now_ms, seed: self.ticks };
            let mut out = Outbox::default();
            let broken = self.live(i)?.tick(&args, &mut out).err();
            if let Some(broken) = broken {
                self.slots[i].node = None;
                lines.push(format!("  stops: {broken}"));
                break;
            }
            if !out.log.is_empty() {
                self.slots[i].log.push(std::mem::take(&mut out.log));
            }
            lines.extend(self.take(i, &out)?);
            if !self.live(i)?.deferred() {
                break;
            }
        }
        if !lines.is_empty() {
            lines.insert(0, self.slots[i].name.clone());
        }
        Ok(lines)
    }

    /// Collects a tick's outputs, sorted.
    fn take(&mut self, from: usize, out: &Outbox) -> Step {
        let infos = &self.protocol.messages;
        let mut sent = Vec::new();
        for to in &out.dirty {
            let batch = &out.batches[to.0 as usize];
            let mut start = 0;
            for end in &batch.ends {
                let bytes = &batch.bytes[start..*end as usize];
                start = *end as usize;
                let mut reader = Reader::new(bytes);
                let tag = reader.varint().map_err(|e| e.to_string())?;
                let info = infos.iter().find(|m| u64::from(m.tag) == tag).ok_or("an unknown message")?;
                let row = columns(&info.columns, &mut reader).map_err(|e| format!("{}: {e}", info.name))?;
                sent.push((info.name, to.0 as usize, row, bytes.to_vec()));
            }
        }
        sent.sort_by(|a, b| (a.0, a.1, &a.2).cmp(&(b.0, b.1, &b.2)));
        let mut lines = Vec::new();
        for (name, to, row, bytes) in sent {
            let info = infos.iter().find(|m| m.name == name).expect("found above");
            self.messages += 1;
            let text = format!("{name}{}", self.names.row(&info.columns, &row));
            let message = Message { number: self.messages, from, to, name, text, bytes };
            lines.push(self.line(&message));
            self.pending.push(message);
        }
        lines.extend(self.describe_outputs(out)?);
        lines.extend(self.made(from, out)?);
        let mut answers: Vec<String> = Vec::new();
        for reply in &out.replies {
            answers.push(self.answer(reply.request, reply.req, &reply.answer)?);
        }
        answers.sort();
        lines.extend(answers);
        Ok(lines)
    }

    /// Durable events, which go to the application.
    fn describe_outputs(&mut self, out: &Outbox) -> Step {
        let infos = &self.protocol.events;
        let mut lines = Vec::new();
        let mut start = 0;
        for end in &out.events.ends {
            let mut reader = Reader::new(&out.events.bytes[start..*end as usize]);
            start = *end as usize;
            let tag = reader.varint().map_err(|e| e.to_string())?;
            let info = infos.iter().find(|m| u64::from(m.tag) == tag).ok_or("an unknown durable event")?;
            let row = columns(&info.columns, &mut reader).map_err(|e| format!("{}: {e}", info.name))?;
            lines.push(format!("  tells {}{}", info.name, self.names.row(&info.columns, &row)));
        }
        lines.sort();
        Ok(lines)
    }

    /// Calls of external functions.
    fn made(&mut self, from: usize, out: &Outbox) -> Step {
        let infos = &self.protocol.calls;
        let mut made = Vec::new();
        let mut start = 0;
        for end in &out.calls.ends {
            let row = &out.calls.bytes[start..*end as usize];
            start = *end as usize;
            let (call, key, args) = CallInfo::of(infos, row).map_err(|e| e.to_string())?;
            let values =
                columns(&call.args, &mut Reader::new(args)).map_err(|e| format!("{}: {e}", call.name))?;
            made.push((call, values, key.to_vec(), args.to_vec()));
        }
        made.sort_by(|a, b| (a.0.name, &a.1).cmp(&(b.0.name, &b.1)));
        let mut lines = Vec::new();
        for (call, values, key, args) in made {
            self.calls += 1;
            lines.push(format!(
                "  calls c{} {}{}",
                self.calls,
                call.name,
                self.names.row(&call.args, &values)
            ));
            self.called.push(Called { number: self.calls, from, call: call.clone(), key, args });
        }
        Ok(lines)
    }

    fn take_call(&mut self, name: &str) -> Step<Called> {
        let number: Option<usize> = name.strip_prefix('c').and_then(|n| n.parse().ok());
        let at = self.called.iter().position(|called| Some(called.number) == number);
        Ok(self.called.remove(at.ok_or_else(|| format!("`{name}` is no call that waits for an answer"))?))
    }

    fn answer_call(&mut self, rest: &str) -> Step {
        let Some((name, results, _)) = call(rest) else {
            let called = self.take_call(rest)?;
            let functions = self.protocol.functions.as_deref();
            let modelled = functions.and_then(|f| f.model(called.call.name, &called.args));
            let modelled = modelled.or(called.call.reply.is_empty().then(|| Ok(Vec::new())));
            let result = modelled.ok_or_else(|| {
                format!("there is no model of `{}`: write `answer {rest} (result)`", called.call.name)
            })?;
            return self.end_call(&called, result.as_deref().map_err(String::as_str));
        };
        let called = self.take_call(name)?;
        let reply = &called.call.reply;
        if reply.len() != results.len() {
            let (function, n) = (called.call.name, reply.len());
            return Err(format!("`{function}` gives {}, not {}", count(n, "value"), results.len()));
        }
        let mut bytes = Vec::new();
        for ((_, schema), text) in reply.iter().zip(results) {
            schema.encode(&parse_value(&self.names, schema, text)?, &mut bytes).map_err(|e| e.to_string())?;
        }
        self.end_call(&called, Ok(&bytes))
    }

    fn fail_call(&mut self, rest: &str) -> Step {
        let (name, why) = rest.split_once(' ').ok_or("expected `fail c1 \"why\"`")?;
        let Value::Str(why) = parse_value(&self.names, &Schema::Str, why.trim())? else {
            return Err("a reason is text".into());
        };
        let called = self.take_call(name)?;
        self.end_call(&called, Err(&why))
    }

    fn end_call(&mut self, called: &Called, result: Result<&[u8], &str>) -> Step {
        let answer = called.call.answer(&called.key, result);
        self.live(called.from)?.deliver(&mut Reader::new(&answer)).map_err(|e| e.to_string())?;
        self.macro_step(called.from)
    }

    fn answer(&mut self, tag: u16, req: Req, answer: &Answer) -> Step<String> {
        let requests = &self.protocol.requests;
        let info = requests.iter().find(|r| r.tag == tag).ok_or("an answer to an unknown request")?;
        let name = self.names.value(&Schema::Req, &Value::Req(req));
        Ok(match answer {
            Answer::Reply(bytes) => {
                let row = columns(&info.reply, &mut Reader::new(bytes)).map_err(|e| e.to_string())?;
                format!("  reply {name} {}", self.names.row(&info.reply, &row))
            }
            Answer::Refuse(bytes) => {
                let shape = info.error.clone().unwrap_or(Schema::Unit);
                let error = shape.decode(&mut Reader::new(bytes)).map_err(|e| e.to_string())?;
                format!("  refuse {name} {}", self.names.value(&shape, &error))
            }
            Answer::Redirect(to) => {
                format!("  redirect {name} to {}.{to}", self.protocol.roles[usize::from(info.role)])
            }
        })
    }

    /// Sends requests that are separated by `and`. Each node receives its requests in one tick.
    fn request(&mut self, mut rest: &str) -> Step {
        let mut nodes = Vec::new();
        while !rest.is_empty() {
            let one;
            (one, rest) = before_and(rest);
            let node = match one.strip_prefix("gone ") {
                Some(which) => self.gone(which)?,
                None => self.one_request(one.strip_prefix("request ").unwrap_or(one))?,
            };
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        Ok(nodes.into_iter().map(|node| self.macro_step(node)).collect::<Step<Vec<_>>>()?.concat())
    }

    /// Notifies a node that a request's client has gone, and returns that node.
    fn gone(&mut self, rest: &str) -> Step<usize> {
        let number: u64 = rest.strip_prefix('r').and_then(|n| n.parse().ok()).ok_or("expected `gone r1`")?;
        let (tag, args, at) =
            self.requests.get(number.wrapping_sub(1) as usize).cloned().ok_or("no such request")?;
        let info = self.protocol.requests.iter().find(|r| r.tag == tag).expect("it was made");
        let tag = info.gone.ok_or_else(|| format!("no rule reads `{}.gone`", info.name))?;
        let message = anabranch_core::node::gone(tag, request(number), &args);
        self.live(at)?.deliver(&mut Reader::new(&message)).map_err(|e| e.to_string())?;
        Ok(at)
    }

    /// Puts a request into a node's inbox, and returns that node.
    fn one_request(&mut self, rest: &str) -> Step<usize> {
        let again = rest.strip_prefix('r').and_then(|r| r.split_once(" at "));
        if let Some((number, at)) = again.and_then(|(n, at)| Some((n.trim().parse::<u64>().ok()?, at))) {
            let at = self.find_node(at.trim())?;
            let (tag, bytes, _) =
                self.requests.get(number.wrapping_sub(1) as usize).cloned().ok_or("no such request")?;
            return self.ask(at, tag, number, &bytes);
        }
        let (name, args, at) = call(rest).ok_or("expected `request name(args) at node`")?;
        let place = at.strip_prefix("at ").ok_or("expected `at node` after the request")?.trim();
        let requests = &self.protocol.requests;
        let info = requests
            .iter()
            .find(|r| r.name == name)
            .ok_or_else(|| format!("there is no request `{name}`"))?;
        if info.args.len() != args.len() {
            return Err(format!("`{name}` takes {}, not {}", count(info.args.len(), "argument"), args.len()));
        }
        let mut bytes = Vec::new();
        for ((_, schema), text) in info.args.iter().zip(args) {
            schema.encode(&parse_value(&self.names, schema, text)?, &mut bytes).map_err(|e| e.to_string())?;
        }
        let number = self.requests.len() as u64 + 1;
        let at = match info.route {
            // For a partitioned instance, pick the partition as a client would.
            Some(by) if !self.slots.iter().any(|s| s.name == place) => {
                let role = usize::from(info.role);
                let deployed = &self.deployment.as_ref().expect("deployed before requests").roles[role];
                let by = by(request(number), &mut Reader::new(&bytes)).ok_or("malformed arguments")?;
                self.find_node(&format!(
                    "{place}.{}",
                    anabranch_core::node::partition_of(by, deployed.partitions)
                ))?
            }
            _ => self.find_node(place)?,
        };
        self.requests.push((info.tag, bytes.clone(), at));
        self.ask(at, info.tag, self.requests.len() as u64, &bytes)
    }

    fn ask(&mut self, at: usize, tag: u16, number: u64, bytes: &[u8]) -> Step<usize> {
        self.live(at)?.request(tag, request(number), &mut Reader::new(bytes)).map_err(|e| e.to_string())?;
        Ok(at)
    }

    /// The numbers of the messages that the selector `rest` matches.
    fn choose(&self, rest: &str) -> Step<Vec<usize>> {
        let words: Vec<&str> = rest.split_whitespace().collect();
        let fits: Box<dyn Fn(&Message) -> bool> = match words[..] {
            [] => Box::new(|_| true),
            ["to", name] => {
                let to = self.find_node(name)?;
                Box::new(move |m| m.to == to)
            }
            ["from", name] => {
                let from = self.find_node(name)?;
                Box::new(move |m| m.from == from)
            }
            ["from", a, "to", b] => {
                let ends = (self.find_node(a)?, self.find_node(b)?);
                Box::new(move |m| (m.from, m.to) == ends)
            }
            [name] if self.protocol.messages.iter().any(|m| m.name == name) => {
                let name = name.to_string();
                Box::new(move |m| m.name == name)
            }
            _ => return self.numbered(&words),
        };
        Ok(self.pending.iter().filter(|m| fits(m)).map(|m| m.number).collect())
    }

    fn numbered(&self, words: &[&str]) -> Step<Vec<usize>> {
        let number = |word: &&str| {
            let number = word.strip_prefix('m').and_then(|n| n.parse().ok());
            let known = number.filter(|n| self.pending.iter().any(|m| m.number == *n));
            known.ok_or_else(|| {
                let names: Vec<&str> = self.protocol.messages.iter().map(|m| m.name).collect();
                format!("`{word}` is neither a message in flight nor a message name: {}", names.join(", "))
            })
        };
        words.iter().map(number).collect()
    }

    fn deliver(&mut self, rest: &str, together: bool) -> Step {
        let mut lines = Vec::new();
        for round in 0.. {
            // Without a selector, the resulting messages are delivered too.
            if round > 0 && !rest.is_empty() {
                return Ok(lines);
            }
            let chosen = self.choose(rest)?;
            if chosen.is_empty() {
                return Ok(lines);
            }
            if round > LIMIT {
                return Err("messages without end".into());
            }
            let mut ready: Vec<Message> = Vec::new();
            let limit = if rest.is_empty() && !together { 1 } else { chosen.len() };
            for number in &chosen[..limit] {
                let at =
                    self.pending.iter().position(|m| m.number == *number).expect("chosen among the pending");
                ready.push(self.pending.remove(at));
            }
            if together {
                ready.sort_by_key(|m| m.to);
            }
            for (i, message) in ready.iter().enumerate() {
                let name = self.slots[message.to].name.clone();
                let Ok(node) = self.live(message.to) else {
                    lines.push(format!("m{} is lost: {name} has crashed", message.number));
                    continue;
                };
                let taken = node.deliver(&mut Reader::new(&message.bytes)).map_err(|e| e.to_string());
                taken.map_err(|e| format!("{name} cannot read m{}: {e}", message.number))?;
                if !together || ready.get(i + 1).is_none_or(|next| next.to != message.to) {
                    lines.extend(self.macro_step(message.to)?);
                }
            }
        }
        Ok(lines)
    }

    fn pass(&mut self, rest: &str) -> Step {
        let time = crate::deploy::parse_duration(rest).ok_or_else(|| format!("`{rest}` is no duration"))?;
        let until = self.now_ms + time;
        let mut lines = Vec::new();
        loop {
            let mut nodes = self.slots.iter_mut().enumerate();
            let due = nodes.by_ref().filter_map(|(i, s)| Some((s.node.as_mut()?.next_due_ms()?, i))).min();
            let Some((due, i)) = due.filter(|(due, _)| *due <= until) else { break };
            self.now_ms = self.now_ms.max(due);
            let now = self.now_ms;
            if self.live(i)?.fire_due(now, usize::MAX) == 0 {
                return Err(format!("{}: a timer is due and does not fire", self.slots[i].name));
            }
            let at = lines.len();
            lines.extend(self.macro_step(i)?);
            if lines.len() > at {
                lines[at] += &format!(" at {now} ms");
            }
            if lines.len() > LIMIT {
                return Err("timers without end".into());
            }
        }
        self.now_ms = until;
        Ok(lines)
    }

    fn fire(&mut self, rest: &str) -> Step {
        let (name, timer) = rest.split_once(' ').ok_or("expected `fire node timer`")?;
        let i = self.find_node(name)?;
        let timers = &self.protocol.timers;
        let tags: Vec<u16> = timers.iter().filter(|t| t.name == timer.trim()).map(|t| t.tag).collect();
        let rows = self.live(i)?.waiting();
        let mut fired = 0;
        for row in rows.iter().filter(|r| tags.contains(&r.timer)) {
            fired += usize::from(self.live(i)?.fire(row.timer, &row.row));
        }
        if fired == 0 {
            return Err(format!("no row of `{}` waits at {name}", timer.trim()));
        }
        self.macro_step(i)
    }

    fn crash(&mut self, rest: &str) -> Step {
        let i = self.find_node(rest)?;
        self.live(i)?;
        let group = self.fate(i);
        group.iter().for_each(|&i| self.slots[i].node = None);
        self.pending.retain(|m| group.len() == 1 || !(group.contains(&m.from) && group.contains(&m.to)));
        // Results of pending calls do not reach the next incarnation.
        self.called.retain(|called| !group.contains(&called.from));
        Ok(Vec::new())
    }

    /// A node and the nodes that share its fate.
    fn fate(&self, i: usize) -> Vec<usize> {
        let layout = self.deployment.as_ref().expect("there are nodes").layout();
        let group = fate_of(self.protocol.role_infos, &layout, NodeIndex(i as u32));
        group.iter().map(|node| node.0 as usize).collect()
    }

    fn restart(&mut self, rest: &str, without_disk: bool) -> Step {
        let i = self.find_node(rest)?;
        if self.slots[i].node.is_some() {
            return Err(format!("{rest} runs: `crash` it first"));
        }
        let mut lines = Vec::new();
        for i in self.fate(i) {
            if without_disk {
                (self.slots[i].log, self.slots[i].replaced) = (Vec::new(), true);
            }
            lines.extend(self.start(i)?);
        }
        Ok(lines)
    }

    fn show(&mut self, rest: &str) -> Step {
        let (name, table) = rest.split_once(' ').ok_or("expected `show node table`")?;
        let i = self.find_node(name)?;
        let table = table.trim();
        let role = self.names.roles.iter().position(|r| name.starts_with(&format!("{r}.")));
        let tables = &self.protocol.tables;
        let own = || tables.iter().filter(|t| Some(usize::from(t.role)) == role);
        let info = own().find(|t| t.name == table).ok_or_else(|| {
            let all: Vec<&str> = own().filter(|t| !t.ghost).map(|t| t.name).collect();
            format!("there is no table `{table}` at {name}; it has {}", all.join(", "))
        })?;
        if info.ghost {
            return Err(format!("`{table}` is a ghost: only `verify` keeps its rows"));
        }
        let rows = self.live(i)?.rows(table).ok_or_else(|| format!("{name} keeps no rows of `{table}`"))?;
        Ok(rows.iter().map(|row| format!("  {table}{}", self.names.row(&info.columns, row))).collect())
    }

    fn waiting(&mut self, rest: &str) -> Step {
        let i = self.find_node(rest)?;
        let timers = &self.protocol.timers;
        let rows = self.live(i)?.waiting();
        let line = |row: &anabranch_core::node::TimerRow| match timers.iter().find(|t| t.tag == row.timer) {
            Some(info) => {
                format!("  {}{} due at {} ms", info.name, self.names.row(&info.columns, &row.row), row.due_ms)
            }
            None => format!("  timer {} {:?} due at {} ms", row.timer, row.row, row.due_ms),
        };
        Ok(rows.iter().map(line).collect())
    }

    fn line(&self, message: &Message) -> String {
        format!("  m{} {} to {}", message.number, message.text, self.slots[message.to].name)
    }
}

/// Decodes a row. A row without columns has no bytes, unlike an empty tuple.
fn columns(columns: &[(&'static str, Schema)], input: &mut Reader<'_>) -> Result<Value, WireError> {
    let items: Result<Vec<Value>, WireError> =
        columns.iter().map(|(_, schema)| schema.decode(input)).collect();
    items.map(Value::tuple)
}
