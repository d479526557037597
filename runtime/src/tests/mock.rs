//! Protocols without rules: nodes whose behaviour is a Rust type.

use anabranch_core::data::{Data, Schema};
use anabranch_core::id::Req;
use anabranch_core::node::*;
use anabranch_core::value::Value;
use anabranch_core::wire::{Reader, WireError, put_varint};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// The only request's tag.
pub const ASK: u16 = 7;

/// The only durable event's tag.
pub const EVENT: u16 = 9;

/// The tag of the message that a client has gone. A behaviour with `WATCHES` must send no body whose length reads as
/// this tag.
const GONE: u16 = 127;

/// A mock node's behaviour.
pub trait Behaviour: Clone + Send + Sync + 'static {
    /// Whether the node gets a `start` event, which must be alone in its tick.
    const STARTS: bool = false;
    /// Whether the node is notified of clients that have gone.
    const WATCHES: bool = false;
    /// Whether it has a timer that is always due, and does nothing.
    const TICKS: bool = false;
    fn gone(&mut self, _args: &[u8]) {}
    fn request(&mut self, _cx: &mut Cx<'_>, _req: Req, _args: &[u8]) {}
    fn message(&mut self, _cx: &mut Cx<'_>, _body: &[u8]) {}
    fn rows(&self) -> Vec<Value> {
        Vec::new()
    }
    fn replay(&mut self, _record: &[u8]) {}
    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }
    /// Zero or many, so that tests cover both ways of taking a snapshot.
    fn durable_rows(&self) -> usize {
        self.snapshot().len() % 16 * 1000
    }
    fn restore(&mut self, _snapshot: &[u8]) {}
}

/// A behaviour's context in a tick.
pub struct Cx<'a> {
    pub me: NodePosition,
    pub incarnation: u64,
    pub layout: &'a Layout,
    pub out: &'a mut Outbox,
    /// Why the tick breaks a rule of the program, if it does.
    pub broken: Option<Broken>,
}

impl Cx<'_> {
    pub fn node(&self, role: u16, instance: u32) -> NodeIndex {
        self.layout.index(NodePosition { role, instance, partition: 0 })
    }
    pub fn send(&mut self, to: NodeIndex, body: &[u8]) {
        let batch = &mut self.out.batches[to.0 as usize];
        if batch.ends.is_empty() {
            self.out.dirty.push(to);
        }
        batch.bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
        batch.bytes.extend_from_slice(body);
        batch.ends.push(batch.bytes.len() as u32);
    }
    pub fn answer(&mut self, req: Req, answer: Answer) {
        self.out.replies.push(Reply { req, request: ASK, answer });
    }
    pub fn reply(&mut self, req: Req, bytes: &[u8]) {
        self.answer(req, Answer::Reply(anabranch_core::data::Bytes::copy_from_slice(bytes)));
    }
    pub fn emit_event(&mut self, n: u64) {
        let events = &mut self.out.events;
        put_varint(EVENT.into(), &mut events.bytes);
        put_varint(n, &mut events.bytes);
        events.ends.push(events.bytes.len() as u32);
    }
    pub fn log(&mut self, bytes: &[u8]) {
        self.out.log.extend_from_slice(bytes);
    }
}

pub struct Mock<B> {
    pub behaviour: B,
    pub fingerprint: u64,
    pub roles: &'static [&'static str],
    pub numbers_are_timestamps: bool,
    /// The role whose votes are counted.
    pub voter: Option<usize>,
    pub resend: bool,
    /// Any instance can respond to the request.
    pub is_spread: bool,
    /// All roles are parts of the first and share its fate.
    pub fate: bool,
    pub by: Option<usize>,
    pub params: Vec<ParamInfo>,
    pub descriptor: OnceLock<Descriptor>,
}

impl<B: Behaviour> Mock<B> {
    pub fn new(behaviour: B, roles: &'static [&'static str]) -> Mock<B> {
        Mock {
            behaviour,
            fingerprint: 42,
            roles,
            numbers_are_timestamps: false,
            voter: None,
            resend: false,
            is_spread: false,
            fate: false,
            by: None,
            params: Vec::new(),
            descriptor: OnceLock::new(),
        }
    }
    pub fn shared(self) -> Arc<dyn Protocol> {
        Arc::new(self)
    }
    fn describe(&self) -> Descriptor {
        let roles = 0..self.roles.len() as u16;
        let role = |role| RoleInfo {
            whole: (self.fate && role > 0).then_some(0),
            shares_fate: self.fate,
            votes: self.voter == Some(role),
            ..RoleInfo::default()
        };
        let request = RequestInfo {
            gone: B::WATCHES.then_some(GONE),
            name: "ask",
            docs: "",
            declaration: "",
            tag: ASK,
            role: 0,
            resend: self.resend,
            early: false,
            by: self.by,
            route: None,
            args: vec![("text", Schema::Bytes)],
            reply: vec![("text", Schema::Bytes)],
            error: Some(Schema::Str),
            answered_by: roles.clone().collect(),
        };
        let table = |role| TableInfo {
            name: "state",
            tag: 0,
            role,
            durable: false,
            ghost: false,
            routing: TableRouting::Undeclared,
            equations: &[],
            columns: vec![("n", U64)],
        };
        Descriptor {
            name: "mock",
            fingerprint: self.fingerprint,
            roles: self.roles,
            role_infos: Vec::from_iter((0..self.roles.len()).map(role)).leak(),
            request_numbers_are_timestamps: self.numbers_are_timestamps,
            requests: vec![request],
            spread_requests: if self.is_spread { &[ASK] } else { &[] },
            params: self.params.clone(),
            tables: roles.map(table).collect(),
            events: vec![MessageInfo {
                name: "told",
                declaration: "",
                tag: EVENT,
                role: 0,
                columns: vec![("n", U64)],
            }],
            ..Descriptor::default()
        }
    }
}

impl<B: Behaviour> Protocol for Mock<B> {
    fn descriptor(&self) -> &Descriptor {
        self.descriptor.get_or_init(|| self.describe())
    }
    fn check(&self, layout: &Layout, _: &BTreeMap<String, Value>) -> Vec<String> {
        match layout.roles.iter().any(|r| r.instances > 100) {
            true => vec!["`require node.len() <= 100` does not hold".into()],
            false => Vec::new(),
        }
    }
    fn node(&self, setup: Setup) -> Box<dyn Node> {
        Box::new(MockNode { behaviour: self.behaviour.clone(), setup, inbox: Vec::new() })
    }
    fn leaves(&self) -> &dyn Leaves {
        unreachable!("no expressions")
    }
}

pub const U64: Schema = Schema::Int { signed: false, bits: 64 };

#[derive(Clone)]
enum Input {
    Start,
    Request(Req, Vec<u8>),
    Message(Vec<u8>),
    Gone(Vec<u8>),
}

#[derive(Clone)]
struct MockNode<B> {
    behaviour: B,
    setup: Setup,
    inbox: Vec<Input>,
}

impl<B: Behaviour> Node for MockNode<B> {
    fn deliver(&mut self, messages: &mut Reader<'_>) -> Result<u32, WireError> {
        let mut found = Vec::new();
        if B::WATCHES && messages.clone().varint() == Ok(GONE.into()) {
            <(u64, Req)>::decode(messages)?;
            found.push(Input::Gone(messages.take(messages.rest().len())?.to_vec()));
        }
        while !messages.rest().is_empty() {
            let len = u32::from_le_bytes(messages.take(4)?.try_into().expect("four bytes"));
            found.push(Input::Message(messages.take(len as usize)?.to_vec()));
        }
        let count = found.len() as u32;
        self.inbox.extend(found);
        Ok(count)
    }
    fn request(&mut self, tag: u16, req: Req, args: &mut Reader<'_>) -> Result<(), WireError> {
        if tag != ASK {
            return Err(WireError::UnknownTag(tag));
        }
        let all = args.take(args.rest().len())?;
        self.inbox.push(Input::Request(req, all.to_vec()));
        Ok(())
    }
    fn tick(&mut self, _: &TickArgs, out: &mut Outbox) -> Result<(), Broken> {
        let Setup { position: me, incarnation, layout, .. } = &self.setup;
        let mut cx = Cx { me: *me, incarnation: *incarnation, layout, out, broken: None };
        let alone = self.inbox.len() == 1;
        for input in std::mem::take(&mut self.inbox) {
            match input {
                Input::Start if alone => {}
                Input::Start => cx.broken = Some(Broken { message: "start is not alone".into() }),
                Input::Request(req, args) => self.behaviour.request(&mut cx, req, &args),
                Input::Message(body) => self.behaviour.message(&mut cx, &body),
                Input::Gone(args) => self.behaviour.gone(&args),
            }
        }
        cx.broken.map_or(Ok(()), Err)
    }
    fn deferred(&self) -> bool {
        false
    }
    fn has_input(&self) -> bool {
        !self.inbox.is_empty()
    }
    fn next_due_ms(&mut self) -> Option<u64> {
        B::TICKS.then_some(0)
    }
    fn fire_due(&mut self, _: u64, _: usize) -> usize {
        usize::from(B::TICKS)
    }
    fn waiting(&self) -> Vec<TimerRow> {
        Vec::new()
    }
    fn fire(&mut self, _: u16, _: &Value) -> bool {
        false
    }
    fn snapshot(&self, put: &mut dyn FnMut(&[u8])) {
        put(&self.behaviour.snapshot());
    }
    fn durable_rows(&self) -> usize {
        self.behaviour.durable_rows()
    }
    fn restore(&mut self, snapshot: anabranch_core::wal::SnapshotChunks) -> Result<(), WireError> {
        self.behaviour.restore(&snapshot.whole().expect("readable"));
        Ok(())
    }
    fn replay(&mut self, record: &mut Reader<'_>) -> Result<(), WireError> {
        let all = record.take(record.rest().len())?;
        self.behaviour.replay(all);
        Ok(())
    }
    fn begin(&mut self) {
        self.inbox.extend(B::STARTS.then_some(Input::Start));
    }
    fn fork(&self) -> Box<dyn Node> {
        Box::new(self.clone())
    }
    fn some_rows(&self, relation: &str, skip: usize, most: usize) -> Option<Vec<Value>> {
        (relation == "state").then(|| self.behaviour.rows().into_iter().skip(skip).take(most).collect())
    }
    fn facts(&self) -> BTreeMap<&'static str, Vec<Value>> {
        BTreeMap::new()
    }
    fn trace(&mut self, _: bool) {}
}

/// Responds with the request's arguments.
#[derive(Clone)]
pub struct Echo;

impl Behaviour for Echo {
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, args: &[u8]) {
        cx.reply(req, args);
    }
}

/// A `front` node stores a number and forwards it to the `back` node, which stores it too. The client then gets its
/// response. The request's argument is the number.
#[derive(Clone, Default)]
pub struct Relay(Keeper);

impl Behaviour for Relay {
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, args: &[u8]) {
        // A read.
        if args.is_empty() {
            return cx.reply(req, b"");
        }
        self.replay(args);
        cx.log(args);
        let (back, words) = (cx.node(1, 0), [req.session, req.number, cx.me.instance.into()]);
        let head: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        cx.send(back, &[&head, args].concat());
    }
    fn message(&mut self, cx: &mut Cx<'_>, body: &[u8]) {
        let word = |at: usize| u64::from_le_bytes(body[at..at + 8].try_into().expect("eight bytes"));
        if cx.me.role == 1 {
            self.replay(&body[24..]);
            cx.log(&body[24..]);
            let front = cx.node(0, word(16) as u32);
            return cx.send(front, body);
        }
        cx.reply(Req { session: word(0), number: word(8) }, b"");
    }
    fn rows(&self) -> Vec<Value> {
        self.0.rows()
    }
    fn replay(&mut self, record: &[u8]) {
        self.0.replay(record);
    }
    fn snapshot(&self) -> Vec<u8> {
        self.0.snapshot()
    }
    fn restore(&mut self, snapshot: &[u8]) {
        self.0.restore(snapshot);
    }
}

/// Durably stores each request's number, then responds. The arguments are the number, once or repeated.
#[derive(Clone, Default)]
pub struct Keeper(pub BTreeSet<u64>);

impl Behaviour for Keeper {
    fn request(&mut self, cx: &mut Cx<'_>, req: Req, args: &[u8]) {
        let n = u64::from_le_bytes(args[..8].try_into().expect("eight bytes"));
        self.0.insert(n);
        cx.log(args);
        cx.emit_event(n);
        cx.reply(req, &cx.incarnation.to_le_bytes());
    }
    fn rows(&self) -> Vec<Value> {
        self.0.iter().map(|&n| Value::tuple([Value::Int(n.into())])).collect()
    }
    fn replay(&mut self, record: &[u8]) {
        self.0.extend(record.chunks(8).map(|c| u64::from_le_bytes(c.try_into().expect("eight bytes"))));
    }
    fn snapshot(&self) -> Vec<u8> {
        self.0.iter().flat_map(|n| n.to_le_bytes()).collect()
    }
    fn restore(&mut self, snapshot: &[u8]) {
        self.replay(snapshot);
    }
}
