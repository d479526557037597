//! Uninterpreted functions: a model of the Rust code that the evaluator cannot run.
//!
//! An unknown function, method or constant returns a *symbol*: a term made of its name and arguments. Equal arguments
//! give equal symbols on all nodes, in all ticks, and in all programs that share the same [`Items`](super::Items).
//!
//! Where a concrete value is needed (in a condition, a column of known type, or a refutable pattern), [`Interpretation::concrete_value`]
//! derives one from the term and from the number of an interpretation, called a *reading*. So each reading replaces an
//! unknown function with one fixed function, and any difference found is real for that function. Every condition is
//! true in reading 0, false in reading 1, and decided by a hash in later readings. Comparing two programs under several
//! readings thus tries both values of a `bool` without mixing them.
//!
//! A string or byte string is the printed term, so different arguments give different results. Numbers are small,
//! because rules count up to them. Two arguments may therefore give the same number, as with a real hash.
//!
//! Relations between unknown functions are not modelled, such as that one inverts another or preserves an order. A
//! program that relies on them still equals itself in every reading, but a reported difference may depend on a function
//! that does not behave as its name says. The report therefore lists the uninterpreted functions.

use super::items::{Fields, Shape};
use super::ty::{Ty, Width};
use anabranch_core::data::Bytes;
use anabranch_core::id::{Id, Req};
use anabranch_core::value::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

/// A symbol's variant index is this value minus the number of its reading. No real enum has that many variants.
const SYMBOL: u32 = u32::MAX;
/// The maximum number of readings.
pub(crate) const READINGS: u64 = 64;

/// The symbol of a function on some arguments, in the first reading.
pub(crate) fn symbol(name: &str, args: Vec<Value>) -> Value {
    Interpretation::default().symbol(name, args)
}

/// Whether a value is a symbol.
pub(crate) fn is_symbol(value: &Value) -> bool {
    matches!(value, Value::Variant(place, ..) if *place > SYMBOL - READINGS as u32)
}

/// Converts a symbol to a concrete value of type `ty`, under the reading stored in the symbol. For callers that have no
/// [`Interpretation`].
pub fn plain(ty: &Ty, value: Value) -> Value {
    match &value {
        Value::Variant(place, ..) if is_symbol(&value) => {
            Interpretation { number: u64::from(SYMBOL - place), ..Interpretation::default() }
                .concrete_value(ty, &value)
        }
        _ => value,
    }
}

/// Converts a value, which must be an integer or a symbol, to an integer.
pub fn number(value: &Value) -> i128 {
    match plain(&Ty::Int(Width::U64), value.clone()) {
        Value::Int(n) => n,
        other => panic!("a number was expected, not {other:?}"),
    }
}

/// One interpretation of a program's uninterpreted functions.
#[derive(Clone, Debug, Default)]
pub struct Interpretation {
    /// The number that selects the interpretation.
    pub number: u64,
    /// The fields and variants of known types.
    pub shapes: BTreeMap<String, Shape>,
    /// The number of low bits of a route that are ignored when choosing a partition. See [`IGNORED_ROUTE_BITS`].
    pub ignored_route_bits: u32,
    /// The names that were passed to [`Interpretation::guess`].
    pub guessed: Arc<Mutex<BTreeSet<String>>>,
}

/// The number of low bits of a route that runs from source ignore. Any function of a key is a valid choice of
/// partition. Compiled code uses the low bits, which put 0, 1, 2 and 3 in the same partition. Ignoring them spreads the
/// small numbers that programs mention.
pub(crate) const IGNORED_ROUTE_BITS: u32 = 13;

impl Interpretation {
    /// The symbol of a function on some arguments.
    pub(crate) fn symbol(&self, name: &str, args: Vec<Value>) -> Value {
        assert!(self.number < READINGS, "the reading number is too large");
        Value::Variant(SYMBOL - self.number as u32, name.into(), args.into())
    }

    /// Invents a result for code that could not be evaluated on `args`, and records its name for the verdict.
    pub(super) fn guess(&self, ty: &Ty, name: &str, args: Vec<Value>) -> Value {
        self.guessed.lock().expect("the lock is not poisoned").insert(name.into());
        self.concrete_value(ty, &self.symbol(name, args))
    }

    /// Hashes a term without its ids. Two programs generate different ids for the same thing, so functions are assumed
    /// not to depend on an id's value.
    fn hash(&self, term: &Value, salt: u64) -> u64 {
        self.exact(&nameless(term, false), salt)
    }

    fn exact(&self, term: &Value, salt: u64) -> u64 {
        crate::tick_values::hash(std::slice::from_ref(term), self.number << 8 | salt)
    }

    /// The string that represents a symbol. Long strings are hashed, because nesting would double their length each
    /// time.
    fn text(&self, term: &Value) -> String {
        let text = format!("{term:?}");
        if text.len() > 500 { format!("#{:016x}", self.exact(term, 8)) } else { text }
    }

    /// The truth value of a term in this reading.
    pub(crate) fn truth_value(&self, term: &Value) -> bool {
        match self.number {
            0 => true,
            1 => false,
            _ => self.hash(term, 1) & 1 == 1,
        }
    }

    /// The concrete value of type `ty` that a symbol stands for. For an unknown type, returns the symbol itself.
    pub(crate) fn concrete_value(&self, ty: &Ty, term: &Value) -> Value {
        let part = |name: &str| self.symbol(name, vec![term.clone()]);
        let parts = |all: &[(String, Ty)]| -> Vec<Value> {
            all.iter().map(|(name, ty)| self.concrete_value(ty, &part(&format!(".{name}")))).collect()
        };
        match ty {
            Ty::Unit => Value::Unit,
            Ty::Bool => Value::Bool(self.truth_value(term)),
            Ty::Int(_) => {
                let size = if self.number.is_multiple_of(2) { 61 } else { 3 };
                Value::Int(i128::from(self.hash(term, 2) % size))
            }
            Ty::Duration => Value::Duration(std::time::Duration::from_millis(self.hash(term, 2) % 61)),
            Ty::Str => Value::str(&self.text(term)),
            Ty::Bytes => Value::Bytes(Bytes::from(self.text(term).into_bytes())),
            Ty::Addr(role) => Value::Addr(*role, 0),
            Ty::Id => {
                Value::Id(Id { route: self.exact(term, 3) as u32, node: 0, serial: self.exact(term, 4) })
            }
            Ty::Req => Value::Req(Req { session: u64::MAX, number: self.exact(term, 5) }),
            Ty::Tuple(items) => Value::tuple(
                items.iter().enumerate().map(|(i, ty)| self.concrete_value(ty, &part(&format!(".{i}")))),
            ),
            Ty::Option(item) => {
                Value::Option(self.truth_value(term).then(|| Box::new(self.concrete_value(item, &part("?")))))
            }
            Ty::List(item) => {
                let len =
                    usize::from(self.truth_value(term)) + usize::from(self.hash(term, 6).is_multiple_of(4));
                Value::List((0..len).map(|i| self.concrete_value(item, &part(&format!("[{i}]")))).collect())
            }
            Ty::Named(name) => match self.shapes.get(name) {
                Some(Fields::Struct(fields)) => Value::tuple(parts(fields)),
                Some(Fields::Enum(variants)) if !variants.is_empty() => {
                    let place = match self.number {
                        0 => 0,
                        1 => variants.len() - 1,
                        _ => self.hash(term, 7) as usize % variants.len(),
                    };
                    let (name, fields) = &variants[place];
                    Value::Variant(place as u32, name.as_str().into(), parts(fields).into())
                }
                _ => term.clone(),
            },
            Ty::Unknown => term.clone(),
        }
    }

    /// Replaces the symbols in a value with concrete values, as far as `ty` determines their types.
    pub fn settle(&self, ty: &Ty, value: Value) -> Value {
        let each = |items: &[Value], ty: &dyn Fn(usize) -> Ty| -> Vec<Value> {
            items.iter().enumerate().map(|(i, v)| self.settle(&ty(i), v.clone())).collect()
        };
        match (ty, &value) {
            (Ty::Unknown, _) => value,
            _ if is_symbol(&value) => self.concrete_value(ty, &value),
            (Ty::Tuple(types), Value::Tuple(items)) if types.len() == items.len() => {
                Value::tuple(each(items, &|i| types[i].clone()))
            }
            (Ty::List(ty), Value::List(items)) => Value::List(each(items, &|_| (**ty).clone()).into()),
            (Ty::Option(ty), Value::Option(Some(item))) => {
                Value::Option(Some(Box::new(self.settle(ty, (**item).clone()))))
            }
            _ => value,
        }
    }
}

/// The instance that an address names. A symbol of unknown type is converted as [`Interpretation::concrete_value`] would.
pub(crate) fn instance(value: &Value) -> u32 {
    match value {
        Value::Addr(_, instance) => *instance,
        other if is_symbol(other) => 0,
        other => panic!("an address was expected, not {other:?}"),
    }
}

/// The `Req` that a value holds. A symbol becomes a `Req` that belongs to no client.
pub(crate) fn request(value: &Value) -> Req {
    match value {
        Value::Req(req) => *req,
        other if is_symbol(other) => {
            Req { session: u64::MAX, number: crate::tick_values::hash(std::slice::from_ref(other), 5) }
        }
        other => panic!("a request's identity was expected, not {other:?}"),
    }
}

/// Replaces all ids in a value with a constant, and also all addresses if `instances` is set.
pub(crate) fn nameless(value: &Value, instances: bool) -> Value {
    let all = |items: &[Value]| items.iter().map(|item| nameless(item, instances)).collect();
    match value {
        Value::Id(_) => Value::str("id"),
        Value::Addr(role, _) if instances => Value::Addr(*role, 0),
        Value::Tuple(items) => Value::Tuple(all(items)),
        Value::List(items) => Value::List(all(items)),
        Value::Option(Some(item)) => Value::Option(Some(Box::new(nameless(item, instances)))),
        Value::Variant(place, name, items) => Value::Variant(*place, name.clone(), all(items)),
        plain => plain.clone(),
    }
}
