//! Scripts of a node's inputs and crashes, by macro-step. They refer to relations by name, so that a script still
//! applies to a shrunk program.

use crate::random::Rng;
use anabranch_core::id::{Id, Req};
use anabranch_core::node::TickArgs;
use anabranch_core::value::Value;
use anabranch_lang::ir::{Protocol, RelId, Relation, RelationKind};
use anabranch_verifier::engine::{Facts, Input, Outcome, Row};
use std::collections::BTreeMap;
use std::fmt;

/// A script.
#[derive(Clone, Default, Debug)]
pub struct Script(pub Vec<Step>);

/// A macro-step: a tick with inputs, and deferred ticks after it.
#[derive(Clone, Debug)]
pub struct Step {
    /// Messages and requests by name.
    pub arrived: Vec<(String, Row)>,
    /// Timer rows that fire.
    pub fired: Vec<(String, Row)>,
    /// The clock.
    pub now_ms: u64,
    /// The seed; each deferred tick takes the next number.
    pub seed: u64,
    /// Crash after this number of ticks of the macro-step, even if deferred ticks remain.
    pub crash: Option<usize>,
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, step) in self.0.iter().enumerate() {
            write!(f, "{i}: at {} ms, seed {}:", step.now_ms, step.seed)?;
            for (name, row) in step.arrived.iter().chain(&step.fired) {
                write!(f, " {name}{:?}", Value::tuple(row.iter().cloned()))?;
            }
            if let Some(n) = step.crash {
                write!(f, ", crash after {n}")?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

impl Script {
    /// Returns all scripts that have one step, fact or crash fewer.
    pub fn smaller(&self) -> Vec<Script> {
        let mut all = Vec::new();
        let with = |change: &dyn Fn(&mut Script)| {
            let mut copy = self.clone();
            change(&mut copy);
            copy
        };
        for i in 0..self.0.len() {
            all.push(with(&|s| drop(s.0.remove(i))));
        }
        for i in 0..self.0.len() {
            for k in 0..self.0[i].arrived.len() {
                all.push(with(&|s| drop(s.0[i].arrived.remove(k))));
            }
            for k in 0..self.0[i].fired.len() {
                all.push(with(&|s| drop(s.0[i].fired.remove(k))));
            }
            if self.0[i].crash.is_some() {
                all.push(with(&|s| s.0[i].crash = None));
            }
        }
        all
    }
}

/// The first row seen for each keyed message, by name and key.
#[derive(Clone, Default, Debug)]
pub struct KeyedRows(BTreeMap<(String, Row), Row>);

impl KeyedRows {
    /// Makes the keyed messages of `step` obey their declaration: a key always arrives with the same values.
    pub fn keep(&mut self, protocol: &Protocol, step: &mut Step) {
        for (name, row) in &mut step.arrived {
            let message = |r: &&Relation| r.kind == RelationKind::Message && r.name == *name;
            if let Some(key) = protocol.relations.iter().find(message).and_then(|r| r.key) {
                let first = self.0.entry((name.clone(), row[..key].to_vec())).or_insert_with(|| row.clone());
                row.clone_from(first);
            }
        }
    }
}

impl Step {
    /// A step without inputs.
    pub fn idle() -> Step {
        Step { arrived: vec![], fired: vec![], now_ms: 0, seed: 0, crash: None }
    }

    /// The input of the first tick. Facts of relations that the program does not have are left out.
    pub fn input(&self, protocol: &Protocol, role: u16) -> Input {
        let mut input = Input::empty(TickArgs { now_ms: self.now_ms, seed: self.seed });
        let add = |into: &mut Facts, facts: &[(String, Row)]| {
            for (name, row) in facts {
                let own = |r: &anabranch_lang::ir::Relation| {
                    r.name == *name
                        && r.role.is_some_and(|r| r.0 == u32::from(role))
                        && r.columns.len() == row.len()
                };
                if let Some(rel) = protocol.relations.iter().position(own) {
                    into.entry(RelId(rel as u32)).or_default().insert(row.clone());
                }
            }
        };
        add(&mut input.arrived, &self.arrived);
        add(&mut input.fired, &self.fired);
        input
    }
}

/// Generates the next step of a script, given the node's `last` outcome.
pub fn generate(
    rng: &mut Rng,
    protocol: &Protocol,
    last: Option<&Outcome>,
    number: usize,
    now_ms: u64,
) -> Step {
    let mut arrived = Vec::new();
    let inputs: Vec<&anabranch_lang::ir::Relation> = (protocol.relations.iter())
        .filter(|r| r.role.is_some_and(|r| r.0 == 0))
        .filter(|r| matches!(r.kind, RelationKind::Message | RelationKind::Request(_)))
        .collect();
    if !inputs.is_empty() {
        for _ in 0..[0, 1, 1, 1, 2, 2, 3, 5][rng.below(8)] {
            let relation = *rng.pick(&inputs);
            // A client never reuses a request id.
            let req = 100 * number + arrived.len();
            let row = relation.columns.iter().map(|c| value(rng, &c.ty.stream().to_string(), req)).collect();
            arrived.push((relation.name.clone(), row));
        }
    }
    let mut fired = Vec::new();
    for waiting in last.iter().flat_map(|o| &o.waiting) {
        if rng.percent(30) {
            fired.push((protocol.relation(waiting.timer).name.clone(), waiting.row.clone()));
        }
    }
    let crash = rng.percent(7).then(|| rng.within(1, 3));
    Step { arrived, fired, now_ms, seed: rng.word(), crash }
}

/// A value of a type, from a tiny domain.
fn value(rng: &mut Rng, ty: &str, req: usize) -> Value {
    let small = |rng: &mut Rng| Value::Int(rng.below(3) as i128);
    match ty.replace(' ', "").as_str() {
        "u64" => small(rng),
        "bool" => Value::Bool(rng.percent(50)),
        "Option<u64>" => Value::Option(rng.percent(65).then(|| Box::new(small(rng)))),
        "(u64,u64)" => Value::tuple([small(rng), small(rng)]),
        "String" => Value::str(["a", "bc", ""][rng.below(3)]),
        "i64" => Value::Int(rng.below(3) as i128 - 1),
        "Alias" => Value::tuple([small(rng), Value::Addr(0, rng.below(2) as u32)]),
        "node" => Value::Addr(0, rng.below(2) as u32),
        "peer" => Value::Addr(1, rng.below(3) as u32),
        "Id" => Value::Id(Id { route: 0, node: 9, serial: rng.below(2) as u64 }),
        "Req" => Value::Req(Req { session: 1 + rng.below(2) as u64, number: req as u64 }),
        other => panic!("no values of type `{other}` are drawn"),
    }
}
