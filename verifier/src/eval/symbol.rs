//! Symbols: results of Rust that nobody here can run.
//!
//! A function, method or constant that is not known gives a *symbol*: a term of its name and arguments. Equal arguments
//! give equal symbols, everywhere: on all nodes, in all ticks, and in every program that shares the same [`Items`](super::Items).
//!
//! Where a plain value is needed (a condition, a column of a known type, a pattern that may not match) the symbol becomes one:
//! [`Reading::draw`] takes it from the term and from the number of a *reading*. So in each reading an unknown function is some
//! function, the same one throughout, and whatever is found with it is a real difference for that function. Reading 0 says yes
//! wherever there is a question, reading 1 says no, later ones say what a hash says. Comparing two programs under several readings
//! tries a `bool` both ways without ever mixing the two.
//!
//! Texts and byte strings become texts of the term: different arguments give different ones. Numbers are small, since rules
//! count up to them; so two arguments may share one, as they may for a real hash.
//!
//! Omitted: what unknown functions promise each other (that one undoes another, that an order is kept). A program that
//! relies on it may differ from itself in no reading, but a difference may rest on a function that does not do what its
//! name says; the report lists what was taken for a symbol.

use super::items::{Fields, Shape};
use super::ty::{Ty, Width};
use anabranch_core::data::Bytes;
use anabranch_core::id::{Id, Req};
use anabranch_core::value::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

/// The variant number of symbols, less the number of the reading that they are from; no enum has so many.
const SYMBOL: u32 = u32::MAX;
/// How many readings there may be.
pub const READINGS: u64 = 64;

/// The symbol of a function on some arguments, in the first reading.
pub fn symbol(name: &str, args: Vec<Value>) -> Value {
    Reading::default().symbol(name, args)
}

/// Whether a value is a symbol.
pub fn is_symbol(value: &Value) -> bool {
    matches!(value, Value::Variant(place, ..) if *place > SYMBOL - READINGS as u32)
}

/// A value made plain for a place of a type, by the reading that its symbols are from. For those who have values alone.
pub fn plain(ty: &Ty, value: Value) -> Value {
    match &value {
        Value::Variant(place, ..) if is_symbol(&value) => {
            Reading { number: u64::from(SYMBOL - place), ..Reading::default() }.draw(ty, &value)
        }
        _ => value,
    }
}

/// The number that a value is, where only a number can stand.
pub fn number(value: &Value) -> i128 {
    match plain(&Ty::Int(Width::U64), value.clone()) {
        Value::Int(n) => n,
        other => panic!("a number was expected, not {other:?}"),
    }
}

/// How a reading of a program takes what is not known.
#[derive(Clone, Debug, Default)]
pub struct Reading {
    /// Its number.
    pub number: u64,
    /// The parts of types that are known.
    pub shapes: BTreeMap<String, Shape>,
    /// How many bits of a route do not count for the partition: see [`PARTING`].
    pub parting: u32,
    /// What [`Reading::guess`] was asked for.
    pub guessed: Arc<Mutex<BTreeSet<String>>>,
}

/// Any function of a key may choose its partition. Compiled code takes the last bits of the route, by which 0, 1, 2 and 3 lie
/// together; where nothing is compiled these are left out, and the small numbers that programs mention lie apart.
pub const PARTING: u32 = 13;

impl Reading {
    /// The symbol of a function on some arguments.
    pub fn symbol(&self, name: &str, args: Vec<Value>) -> Value {
        assert!(self.number < READINGS, "no more readings than that");
        Value::Variant(SYMBOL - self.number as u32, name.into(), args.into())
    }

    /// A value for what could not be run on these arguments. Verdicts say so.
    pub(super) fn guess(&self, ty: &Ty, name: &str, args: Vec<Value>) -> Value {
        self.guessed.lock().expect("nothing panics with it").insert(name.into());
        self.draw(ty, &self.symbol(name, args))
    }

    /// Two programs draw different ids for the same thing, so no function is taken to go by an id's name.
    fn hash(&self, term: &Value, salt: u64) -> u64 {
        self.exact(&nameless(term, false), salt)
    }

    fn exact(&self, term: &Value, salt: u64) -> u64 {
        crate::draw::hash(std::slice::from_ref(term), self.number << 8 | salt)
    }

    /// A text that stands for a symbol. Texts of texts would double in length each time.
    fn text(&self, term: &Value) -> String {
        let text = format!("{term:?}");
        if text.len() > 500 { format!("#{:016x}", self.exact(term, 8)) } else { text }
    }

    /// What this reading answers to a question.
    pub fn says(&self, term: &Value) -> bool {
        match self.number {
            0 => true,
            1 => false,
            _ => self.hash(term, 1) & 1 == 1,
        }
    }

    /// The value of a type that a symbol stands for. Of a type that is not known, the symbol itself.
    pub fn draw(&self, ty: &Ty, term: &Value) -> Value {
        let part = |name: &str| self.symbol(name, vec![term.clone()]);
        let parts = |all: &[(String, Ty)]| -> Vec<Value> {
            all.iter().map(|(name, ty)| self.draw(ty, &part(&format!(".{name}")))).collect()
        };
        match ty {
            Ty::Unit => Value::Unit,
            Ty::Bool => Value::Bool(self.says(term)),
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
            Ty::Tuple(items) => {
                Value::tuple(items.iter().enumerate().map(|(i, ty)| self.draw(ty, &part(&format!(".{i}")))))
            }
            Ty::Option(item) => Value::Option(self.says(term).then(|| Box::new(self.draw(item, &part("?"))))),
            Ty::List(item) => {
                let len = usize::from(self.says(term)) + usize::from(self.hash(term, 6).is_multiple_of(4));
                Value::List((0..len).map(|i| self.draw(item, &part(&format!("[{i}]")))).collect())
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

    /// A value with the symbols in it made plain as far as its type says how.
    pub fn settle(&self, ty: &Ty, value: Value) -> Value {
        let each = |items: &[Value], ty: &dyn Fn(usize) -> Ty| -> Vec<Value> {
            items.iter().enumerate().map(|(i, v)| self.settle(&ty(i), v.clone())).collect()
        };
        match (ty, &value) {
            (Ty::Unknown, _) => value,
            _ if is_symbol(&value) => self.draw(ty, &value),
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

/// The instance that an address names. A symbol whose type nothing has told is drawn as [`Reading::draw`] would.
pub(crate) fn instance(value: &Value) -> u32 {
    match value {
        Value::Addr(_, instance) => *instance,
        other if is_symbol(other) => 0,
        other => panic!("an address was expected, not {other:?}"),
    }
}

/// The same for a request's identity: a symbol is that of no client.
pub(crate) fn request(value: &Value) -> Req {
    match value {
        Value::Req(req) => *req,
        other if is_symbol(other) => {
            Req { session: u64::MAX, number: crate::draw::hash(std::slice::from_ref(other), 5) }
        }
        other => panic!("a request's identity was expected, not {other:?}"),
    }
}

/// A value without the names of ids, and perhaps of instances.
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
