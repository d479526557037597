//! Models a state machine without its Rust code, as the list of its commands.
//!
//! The output of a deterministic state machine depends only on the sequence of its commands. So the output is modelled
//! as an uninterpreted function of that sequence (a [symbol](super::symbol)), and a lost, duplicated or reordered
//! command shows in all later outputs. `Sessions` is the runtime's real implementation, wrapped around this model: it
//! answers a retried request from its record.

use super::symbol::{Interpretation, symbol};
use super::ty::Ty;
use anabranch_core::data::{Bytes, Data, Schema, StableHasher};
use anabranch_core::id::{Id, Req};
use anabranch_core::machine::{Erased, ErasedMachine, Machine};
use anabranch_core::sessions::Sessions;
use anabranch_core::value::Value;
use anabranch_core::wire::{Reader, WireError};
use std::sync::Arc;

/// The built-in state machine called `name`, if there is one.
///
/// `Tally` mixes its commands (`u64`) and their slots into a checksum, and outputs that checksum. So a lost, duplicated
/// or reordered command shows in all later outputs. A query with an even command returns what that command would output
/// at slot 0. A query with an odd command returns nothing.
pub fn named(name: &str) -> Option<Box<dyn ErasedMachine>> {
    match name {
        "Tally" => Some(Box::new(Erased(Tally(0)))),
        _ => None,
    }
}

/// See [`named`].
#[derive(Clone, Default, Debug)]
pub struct Tally(u64);

impl Machine for Tally {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, slot: u64, command: &u64) -> u64 {
        self.0 = (self.0 * 3 + slot + command) % 1009;
        self.0
    }
    fn ask(&self, command: &u64) -> Option<u64> {
        command.is_multiple_of(2).then(|| self.clone().apply(0, command))
    }
    fn save(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_le_bytes())
    }
    fn load(image: &[u8]) -> Option<Tally> {
        Some(Tally(u64::from_le_bytes(image.try_into().ok()?)))
    }
}

/// An uninterpreted state machine. The interpretation `reading` converts its outputs to concrete values of type
/// `output`.
pub fn listed(sessions: bool, output: Ty, reading: Arc<Interpretation>) -> Box<dyn ErasedMachine> {
    let machine: Box<dyn ErasedMachine> = match sessions {
        true => Box::new(Erased(Sessions::<Listed>::default())),
        false => Box::new(Erased(Listed::default())),
    };
    Box::new(Settled { machine, output, reading })
}

struct Settled {
    machine: Box<dyn ErasedMachine>,
    output: Ty,
    reading: Arc<Interpretation>,
}

impl ErasedMachine for Settled {
    fn apply(&mut self, slot: u64, command: &Value) -> Option<Value> {
        Some(self.reading.settle(&self.output, self.machine.apply(slot, command)?))
    }
    fn ask(&self, command: &Value) -> Option<Value> {
        Some(self.reading.settle(&self.output, self.machine.ask(command)?))
    }
    fn save(&self) -> Bytes {
        self.machine.save()
    }
    fn load(&mut self, image: &[u8]) -> bool {
        self.machine.load(image)
    }
    fn fork(&self) -> Box<dyn ErasedMachine> {
        let (output, reading) = (self.output.clone(), self.reading.clone());
        Box::new(Settled { machine: self.machine.fork(), output, reading })
    }
}

/// The commands so far.
#[derive(Clone, Default)]
struct Listed(Vec<Any>);

impl Machine for Listed {
    type Command = Any;
    type Output = Any;

    fn apply(&mut self, _: u64, command: &Any) -> Any {
        self.0.push(command.clone());
        Any(symbol("after", self.0.iter().map(|c| c.0.clone()).collect()))
    }
    fn ask(&self, command: &Any) -> Option<Any> {
        let all = self.0.iter().chain([command]);
        Some(Any(symbol("asked", all.map(|c| c.0.clone()).collect())))
    }
    fn save(&self) -> Bytes {
        let mut image = Vec::new();
        self.0.encode(&mut image);
        image.into()
    }
    fn load(image: &[u8]) -> Option<Listed> {
        Vec::decode_all(image).ok().map(Listed)
    }
}

/// Any value, with a self-describing encoding.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
struct Any(Value);

impl Data for Any {
    fn encode(&self, out: &mut Vec<u8>) {
        let all = |items: &[Value]| items.iter().cloned().map(Any).collect::<Vec<_>>();
        match &self.0 {
            Value::Unit => 0u8.encode(out),
            Value::Bool(b) => (1u8, *b).encode(out),
            Value::Int(n) => (2u8, *n).encode(out),
            Value::Str(s) => (3u8, s.to_string()).encode(out),
            Value::Bytes(b) => (4u8, b.clone()).encode(out),
            Value::Addr(role, instance) => (5u8, *role, *instance).encode(out),
            Value::Id(id) => (6u8, *id).encode(out),
            Value::Req(req) => (7u8, *req).encode(out),
            Value::Tuple(items) => (8u8, all(items)).encode(out),
            Value::Option(item) => {
                let item: Vec<Any> = item.iter().map(|v| Any((**v).clone())).collect();
                (9u8, item).encode(out);
            }
            Value::List(items) => (10u8, all(items)).encode(out),
            Value::Variant(place, name, items) => (11u8, *place, name.to_string(), all(items)).encode(out),
            Value::Duration(time) => (12u8, *time).encode(out),
        }
    }
    fn decode(input: &mut Reader<'_>) -> Result<Any, WireError> {
        let all = |items: Vec<Any>| -> Vec<Value> { items.into_iter().map(|any| any.0).collect() };
        Ok(Any(match u8::decode(input)? {
            0 => Value::Unit,
            1 => Value::Bool(bool::decode(input)?),
            2 => Value::Int(i128::decode(input)?),
            12 => Value::Duration(std::time::Duration::decode(input)?),
            3 => Value::str(&String::decode(input)?),
            4 => Value::Bytes(Bytes::decode(input)?),
            5 => Value::Addr(u16::decode(input)?, u32::decode(input)?),
            6 => Value::Id(Id::decode(input)?),
            7 => Value::Req(Req::decode(input)?),
            8 => Value::tuple(all(Vec::decode(input)?)),
            9 => Value::Option(all(Vec::decode(input)?).pop().map(Box::new)),
            10 => Value::List(all(Vec::decode(input)?).into()),
            _ => {
                let (place, name) = <(u32, String)>::decode(input)?;
                Value::Variant(place, name.into(), all(Vec::decode(input)?).into())
            }
        }))
    }
    fn schema() -> Schema {
        Schema::Unit
    }
    fn to_value(&self) -> Value {
        self.0.clone()
    }
    fn from_value(value: &Value) -> Option<Any> {
        Some(Any(value.clone()))
    }
    fn stable_hash(&self, hasher: &mut StableHasher) {
        self.0.stable_hash(hasher);
    }
}
