//! Generates inputs for compiled protocols from the schemas of their Rust types. Values are small, and often echo
//! values that the node has produced, so that votes refer to existing transactions and slots are near those in use.
//!
//! Inputs also include values that no other node of the protocol would send. A tick may then break an invariant, and
//! must do so in all engines.

use super::run::Program;
use super::script::Step;
use crate::random::Rng;
use anabranch_core::data::Bytes;
use anabranch_core::data::Schema;
use anabranch_core::id::{Id, Req};
use anabranch_core::machine::ErasedMachine;
use anabranch_core::node::{self, Env, Ids, Layout, Leaves, NodePosition, Setup};
use anabranch_core::value::Value;
use anabranch_lang::ir::Protocol;
use anabranch_verifier::engine::Outcome;
use anabranch_verifier::workload::compose;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The thunks of a compiled protocol.
struct Thunks(&'static dyn node::Protocol);

impl Leaves for Thunks {
    fn eval(&self, leaf: u32, values: &[Value], env: &Env) -> Result<Value, anabranch_core::arith::Error> {
        self.0.leaves().eval(leaf, values, env)
    }
    fn matches(&self, leaf: u32, value: &Value, env: &Env) -> Option<Option<Vec<Value>>> {
        self.0.leaves().matches(leaf, value, env)
    }
    fn machine(&self, machine: u32) -> Option<Box<dyn ErasedMachine>> {
        self.0.leaves().machine(machine)
    }
}

/// Prepares a compiled protocol for the interpreters: parses its text again, and evaluates its expressions by thunks.
pub fn program(
    descriptor: &'static dyn node::Protocol,
    layout: Layout,
    role: u16,
) -> anyhow::Result<Program> {
    let parsed = anabranch_lang::parse_str(descriptor.text);
    let protocol = parsed.protocol.ok_or_else(|| anyhow::anyhow!("{:?}", parsed.diagnostics))?;
    let params = descriptor.params.iter();
    let defaults = params.filter_map(|p| Some((p.name.to_string(), p.default.clone()?))).collect();
    let setup = Setup {
        ids: Ids::Hashed,
        ..Setup::first(Arc::new(layout), NodePosition { role, instance: 0, partition: 0 })
    };
    Ok(Program {
        protocol: Arc::new(protocol),
        leaves: Arc::new(Thunks(descriptor)),
        defaults,
        setup,
        bound: None,
    })
}

/// A generator of steps.
pub struct Echo {
    rng: Rng,
    left: usize,
    now_ms: u64,
    number: u64,
    /// The role's messages and requests: name, whether it is a request, and the schemas of its columns without `Req`.
    inputs: Vec<(String, bool, Vec<Schema>)>,
    instances: Vec<u32>,
    seen: VecDeque<Value>,
}

/// The number of recent values that are kept for echoing.
const SEEN: usize = 400;

impl Echo {
    /// Creates a generator of `steps` steps for the program's role.
    pub fn new(descriptor: &dyn node::Protocol, program: &Program, rng: Rng, steps: usize) -> Echo {
        let role = program.setup.position.role;
        let shapes = |columns: Vec<(&str, Schema)>| columns.into_iter().map(|c| c.1).collect::<Vec<_>>();
        let mut inputs = Vec::new();
        for m in descriptor.messages.iter().filter(|m| m.role == role) {
            inputs.push((m.name.to_string(), false, shapes(m.columns.clone())));
        }
        for r in descriptor.requests.iter().filter(|r| r.role == role) {
            inputs.push((r.name.to_string(), true, shapes(r.args.clone())));
        }
        let instances = program.setup.layout.roles.iter().map(|r| r.instances).collect();
        Echo { rng, left: steps, now_ms: 1000, number: 0, inputs, instances, seen: VecDeque::new() }
    }

    /// Generates the next step, given the node's `last` outcome. Returns `None` after the last step.
    pub fn step(&mut self, protocol: &Protocol, last: Option<&Outcome>) -> Option<Step> {
        self.left = self.left.checked_sub(1)?;
        self.now_ms += self.rng.below(400) as u64;
        for row in last.iter().flat_map(|o| o.facts.values().flatten().chain(o.sent.keys().map(|s| &s.row))) {
            for value in row {
                self.seen.push_back(value.clone());
            }
        }
        while self.seen.len() > SEEN {
            self.seen.pop_front();
        }
        let mut arrived = Vec::new();
        if !self.inputs.is_empty() {
            for _ in 0..[0, 1, 1, 2, 2, 3, 4, 8][self.rng.below(8)] {
                let (name, request, shapes) = self.rng.pick(&self.inputs).clone();
                let mut row: Vec<Value> = Vec::new();
                if request {
                    // A client never reuses a request id.
                    self.number += 1;
                    let session = 1 + self.rng.below(2) as u64;
                    row.push(Value::Req(Req { session, number: self.number }));
                }
                row.extend(shapes.iter().map(|shape| self.value(shape, 3)));
                arrived.push((name, row));
            }
        }
        let mut fired = Vec::new();
        for waiting in last.iter().flat_map(|o| &o.waiting) {
            if self.rng.percent(30) {
                fired.push((protocol.relation(waiting.timer).name.clone(), waiting.row.clone()));
            }
        }
        let crash = self.rng.percent(5).then(|| self.rng.within(1, 3));
        Some(Step { arrived, fired, now_ms: self.now_ms, seed: self.rng.word(), crash })
    }

    fn value(&mut self, shape: &Schema, depth: usize) -> Value {
        if self.rng.percent(70) {
            let fits: Vec<&Value> = (self.seen.iter())
                .filter(|v| !matches!(v, Value::Unit) && shape.encode(v, &mut Vec::new()).is_ok())
                .collect();
            if !fits.is_empty() {
                return (*self.rng.pick(&fits)).clone();
            }
        }
        let less = depth.saturating_sub(1);
        match shape {
            Schema::Bool => Value::Bool(self.rng.percent(50)),
            Schema::Int { .. } => Value::Int(self.rng.below(5) as i128),
            Schema::Duration => Value::Duration(Duration::from_micros(self.rng.below(5) as u64 * 500)),
            Schema::Str => Value::str(["a", "b", "key"][self.rng.below(3)]),
            Schema::Bytes => Value::Bytes(Bytes::from_static([&b"no"[..], b"yes", b""][self.rng.below(3)])),
            Schema::Addr(role) => {
                let n = self.instances[usize::from(*role)];
                Value::Addr(*role, self.rng.below(n as usize) as u32)
            }
            Schema::Id => Value::Id(Id { route: 1, node: 9, serial: self.rng.below(3) as u64 }),
            Schema::Req => Value::Req(Req { session: 1, number: self.rng.below(4) as u64 }),
            Schema::Unit | Schema::Tuple(_) => self.composed(shape, |_| 0, depth),
            Schema::Option(_) => self.composed(shape, |rng| usize::from(rng.percent(65)), depth),
            Schema::List(_) => self.composed(shape, |rng| if depth == 0 { 0 } else { rng.below(3) }, less),
            Schema::Struct(..) => self.composed(shape, |_| 0, less),
            Schema::Enum(_, variants) => self.composed(shape, |rng| rng.below(variants.len()), less),
        }
    }

    fn composed(&mut self, shape: &Schema, choose: impl FnOnce(&mut Rng) -> usize, depth: usize) -> Value {
        let choice = choose(&mut self.rng);
        compose(shape, choice, |part| self.value(part, depth))
    }
}
