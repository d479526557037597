//! Sequential models: how an object behaves if its operations run one at a time.

use anabranch_core::value::Value;
use std::collections::BTreeMap;
use std::hash::Hash;

/// A sequential object.
///
/// An implementation must meet two requirements, which are not checked:
/// - [`Model::apply`] depends only on its arguments.
/// - Operations with different keys neither read nor change each other's state.
///
/// If the history is split by key, each key has its own state, which starts as [`Model::initial`].
pub trait Model {
    /// The object's state.
    type State: Clone + Eq + Hash + std::fmt::Debug;
    /// The initial state.
    fn initial(&self) -> Self::State;
    /// Returns the next state and the response. Returns `None` if the operation is unknown, or cannot happen in `state`
    /// (such as acquiring a lock that is held).
    fn apply(&self, state: &Self::State, f: &str, args: &Value) -> Option<(Self::State, Value)>;
    /// The key that an operation accesses, or `None` if it accesses the whole object. If any operation has no key, the
    /// history is not split.
    fn key(&self, f: &str, args: &Value) -> Option<Value> {
        let _ = (f, args);
        None
    }
    /// The response that stands for a refusal of `f` with `error`. [`Model::apply`] must then give that response, as for
    /// any other operation. With `None`, the refusal is possible in every state and has no effect.
    fn refusal(&self, f: &str, error: &Value) -> Option<Value> {
        let _ = (f, error);
        None
    }
}

/// The built-in models, by name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Builtin {
    /// `write(v) -> ()`, `read -> Option`.
    Register,
    /// A register with `cas(old, new) -> bool`, which writes if the value is `old`.
    CasRegister,
    /// `put(k, v) -> ()`, `get(k) -> Option`, `delete(k) -> ()`, `cas(k, old, new) -> bool`. If `old` is an `Option`, `None`
    /// means that the key is absent. Splits by key.
    Map,
    /// `acquire(lock, owner) -> ()` and `release(lock, owner) -> ()`, which block until they can happen, and
    /// `try_acquire(lock, owner) -> bool`. Splits by lock.
    Lock,
    /// `add(n) -> ()`, `read -> int`, `add_and_get(n) -> int`.
    Counter,
    /// `append(k, v) -> ()`, `read(k) -> Vec`. Splits by key.
    AppendList,
}

/// All built-in models with their names.
pub(crate) const BUILTIN: [(&str, Builtin); 6] = [
    ("register", Builtin::Register),
    ("cas-register", Builtin::CasRegister),
    ("map", Builtin::Map),
    ("lock", Builtin::Lock),
    ("counter", Builtin::Counter),
    ("append-list", Builtin::AppendList),
];

impl Builtin {
    /// Looks up a model by name.
    pub fn named(name: &str) -> Option<Builtin> {
        BUILTIN.into_iter().find(|(n, _)| *n == name).map(|(_, model)| model)
    }
    fn splits(self) -> bool {
        matches!(self, Builtin::Map | Builtin::Lock | Builtin::AppendList)
    }

    /// Unpacks a tuple into several arguments, unless the operation takes only one.
    fn arguments<'a>(self, f: &str, args: &'a Value) -> &'a [Value] {
        let takes_one = if self.splits() { matches!(f, "get" | "delete" | "read") } else { f == "write" };
        match args {
            Value::Tuple(items) if !takes_one || items.len() < 2 => items,
            Value::Unit => &[],
            one => std::slice::from_ref(one),
        }
    }
}

fn some(value: &Value) -> Value {
    Value::Option(Some(Box::new(value.clone())))
}

const NONE: Value = Value::Option(None);

impl Model for Builtin {
    type State = Value;

    fn initial(&self) -> Value {
        match self {
            Builtin::Register | Builtin::CasRegister | Builtin::Map | Builtin::Lock => NONE,
            Builtin::Counter => Value::Int(0),
            Builtin::AppendList => Value::List([].into()),
        }
    }

    fn key(&self, f: &str, args: &Value) -> Option<Value> {
        self.splits().then(|| self.arguments(f, args).first().unwrap_or(args).clone())
    }

    fn apply(&self, state: &Value, f: &str, args: &Value) -> Option<(Value, Value)> {
        let stay = |reply: Value| Some((state.clone(), reply));
        let done = |state: Value| Some((state, Value::Unit));
        // If the model splits by key, the first argument is the key, and `state` is that key's state.
        let items = self.arguments(f, args);
        let items = if self.splits() { items.get(1..)? } else { items };
        match (self, f, items) {
            (Builtin::Register | Builtin::CasRegister, "write", [v]) => done(some(v)),
            (Builtin::Register | Builtin::CasRegister, "read", []) => stay(state.clone()),
            (Builtin::Map, "put", [v]) => done(some(v)),
            (Builtin::Map, "get", []) => stay(state.clone()),
            (Builtin::Map, "delete", []) => done(NONE),
            (Builtin::CasRegister | Builtin::Map, "cas", [old, new]) => {
                let same = *state == some(old) || matches!(old, Value::Option(_)) && state == old;
                Some((if same { some(new) } else { state.clone() }, Value::Bool(same)))
            }
            (Builtin::Lock, "acquire", [owner]) if *state == NONE => done(some(owner)),
            (Builtin::Lock, "release", [owner]) if *state == some(owner) => done(NONE),
            (Builtin::Lock, "try_acquire", [owner]) => {
                let free = *state == NONE;
                Some((if free { some(owner) } else { state.clone() }, Value::Bool(free)))
            }
            (Builtin::Counter, _, _) => {
                let Value::Int(n) = state else { return None };
                match (f, items) {
                    ("read", []) => stay(state.clone()),
                    ("add", [Value::Int(by)]) => done(Value::Int(n + by)),
                    ("add_and_get", [Value::Int(by)]) => Some((Value::Int(n + by), Value::Int(n + by))),
                    _ => None,
                }
            }
            (Builtin::AppendList, "read", []) => stay(state.clone()),
            (Builtin::AppendList, "append", [v]) => {
                let Value::List(items) = state else { return None };
                done(Value::List(items.iter().chain([v]).cloned().collect()))
            }
            _ => None,
        }
    }
}

/// Wraps a model so that histories are not split by key. For tests, and for models whose keys may not be independent.
#[derive(Clone, Copy, Debug)]
pub struct Whole<M>(pub M);

impl<M: Model<State = Value>> Model for Whole<M> {
    type State = BTreeMap<Value, Value>;

    fn initial(&self) -> Self::State {
        BTreeMap::new()
    }
    fn apply(&self, state: &Self::State, f: &str, args: &Value) -> Option<(Self::State, Value)> {
        let key = self.0.key(f, args).unwrap_or(Value::Unit);
        let part = state.get(&key).cloned().unwrap_or_else(|| self.0.initial());
        let (part, reply) = self.0.apply(&part, f, args)?;
        let mut state = state.clone();
        state.insert(key, part);
        Some((state, reply))
    }
    fn refusal(&self, f: &str, error: &Value) -> Option<Value> {
        self.0.refusal(f, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cas_can_expect_an_absent_key() {
        let swap = |state: &Value, old: Value| {
            Builtin::Map.apply(state, "cas", &Value::tuple([Value::Int(0), old, Value::Int(7)]))
        };
        let seven = Value::Option(Some(Box::new(Value::Int(7))));
        assert_eq!(swap(&NONE, NONE), Some((seven.clone(), Value::Bool(true))));
        assert_eq!(swap(&seven, NONE), Some((seven.clone(), Value::Bool(false))));
        assert_eq!(swap(&seven, seven.clone()), Some((seven.clone(), Value::Bool(true))));
    }
}
