//! Workloads and a linearizability check for a key-value store behind one request, `submit(command) -> outcome`, as
//! replicated state machines offer it.
//!
//! Commands and outcomes are those of `anabranch_protocols::kv`, as erased values. Any protocol whose variants have the
//! same names and fields works.

use super::oracle::{Check, RunEnd};
use super::tester::CheckMaker;
use super::workload::Generator;
use crate::check::{Model, Verdict, linear};
use crate::random::Rng;
use anabranch_core::data::Bytes;
use anabranch_core::value::Value;
use std::sync::Arc;

/// The sequential model of the store. Splits by key.
#[derive(Clone, Copy, Debug)]
pub struct Store;

impl Model for Store {
    /// The value of a key: an option.
    type State = Value;

    fn initial(&self) -> Value {
        Value::Option(None)
    }

    fn key(&self, _: &str, args: &Value) -> Option<Value> {
        match args {
            Value::Variant(_, _, fields) => fields.first().cloned(),
            _ => None,
        }
    }

    fn apply(&self, state: &Value, _: &str, args: &Value) -> Option<(Value, Value)> {
        let Value::Variant(_, name, fields) = args else { return None };
        let before = Value::Variant(0, "Value".into(), [state.clone()].into());
        let some = |value: &Value| Value::Option(Some(Box::new(value.clone())));
        match (&**name, &**fields) {
            ("Get", [_]) => Some((state.clone(), before)),
            ("Put", [_, value]) => Some((some(value), before)),
            ("Delete", [_]) => Some((Value::Option(None), before)),
            ("CompareAndSet", [_, expected, value]) => {
                let equal = state == expected;
                let swapped = Value::Variant(1, "Swapped".into(), [Value::Bool(equal)].into());
                Some((if equal { some(value) } else { state.clone() }, swapped))
            }
            _ => None,
        }
    }
}

/// Generates commands on four keys. Seven in eight written values are unique, so that a read identifies its writer. A
/// compare-and-set often expects a recently written value.
pub fn commands() -> Arc<Generator> {
    Arc::new(|rng: &mut Rng, number: u32| {
        let key = Value::Bytes(Bytes::from_static([b"a", b"b", b"c", b"d"][rng.below(4)]));
        let bytes = |n: u32| Value::Bytes(Bytes::from(format!("v{n}")));
        let fresh = if rng.below(8) == 0 { bytes(0) } else { bytes(number) };
        let command = match rng.below(8) {
            0..3 => Value::Variant(0, "Get".into(), [key].into()),
            3..6 => Value::Variant(1, "Put".into(), [key, fresh].into()),
            6 => {
                let guess = number.saturating_sub(1 + rng.below(12) as u32);
                let expected = rng.percent(80).then(|| Box::new(bytes(guess)));
                Value::Variant(2, "CompareAndSet".into(), [key, Value::Option(expected), fresh].into())
            }
            _ => Value::Variant(3, "Delete".into(), [key].into()),
        };
        ("submit".to_string(), vec![command])
    })
}

/// Like [`commands`], but sends half of the reads as a separate request, `read(command) -> outcome`.
pub fn commands_and_reads() -> Arc<Generator> {
    let commands = commands();
    Arc::new(move |rng: &mut Rng, number: u32| {
        let (submit, command) = commands(rng, number);
        let reads = matches!(&command[..], [Value::Variant(_, name, _)] if &**name == "Get");
        let request = if reads && rng.percent(50) { "read".to_string() } else { submit };
        (request, command)
    })
}

/// Generates `put(key, value)` and `get(key)` on four keys, for [`Builtin::Map`](crate::check::models::Builtin). All
/// values are unique.
pub fn puts_and_gets() -> Arc<Generator> {
    Arc::new(|rng: &mut Rng, number: u32| {
        let key = Value::Bytes(Bytes::from_static([b"a", b"b", b"c", b"d"][rng.below(4)]));
        match rng.percent(50) {
            true => ("put".to_string(), vec![key, Value::Bytes(Bytes::from(format!("v{number}")))]),
            false => ("get".to_string(), vec![key]),
        }
    })
}

/// Checks a run's history for linearizability against a model. An operation with an unknown outcome may or may not have
/// taken effect.
pub struct Linearizable<M>(pub M);

impl<M: Model + Clone + Send + Sync + 'static> Linearizable<M> {
    /// Creates the check for each run of a campaign.
    pub fn maker(model: M) -> CheckMaker {
        Arc::new(move || Box::new(Linearizable(model.clone())))
    }

    /// Like [`Linearizable::maker`], for a model of only `requests`. Other requests are dropped from the history.
    pub fn of(model: M, requests: &'static [&'static str]) -> CheckMaker {
        Arc::new(move || Box::new(Among(Linearizable(model.clone()), requests)))
    }
}

struct Among<C>(C, &'static [&'static str]);

impl<C: Check> Check for Among<C> {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn requests(&self) -> &[&'static str] {
        self.1
    }

    fn end(&mut self, end: &RunEnd<'_>) -> Result<(), String> {
        let known = end.calls.iter().filter(|call| self.1.contains(&end.shapes.request(call.tag).name));
        let calls: Vec<_> = known.cloned().collect();
        self.0.end(&RunEnd { calls: &calls, ..*end })
    }
}

impl<M: Model> Check for Linearizable<M> {
    fn name(&self) -> &'static str {
        "linearizable"
    }

    fn is_about_all(&self) -> bool {
        true
    }

    fn end(&mut self, end: &RunEnd<'_>) -> Result<(), String> {
        match linear::check(&self.0, &end.history()) {
            Verdict::Ok => Ok(()),
            // An undecided verdict is a failure.
            verdict => Err(verdict.to_string()),
        }
    }
}
