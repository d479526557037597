//! The replicated state: a deterministic state machine in plain Rust, which is opaque to Raft.

use anabranch::core::machine::Machine;
use anabranch::core::wire::Reader;
use anabranch::{Bytes, Data};
use std::collections::BTreeMap;

/// A client's command.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Command {
    /// Reads a key.
    Get(Bytes),
    /// Writes a key.
    Put(Bytes, Bytes),
    /// Writes a key if it has the expected value; `None`: if it is absent.
    CompareAndSet(Bytes, Option<Bytes>, Bytes),
    /// Removes a key.
    Delete(Bytes),
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Outcome {
    /// The value before the command.
    Value(Option<Bytes>),
    /// Whether `CompareAndSet` wrote.
    Swapped(bool),
}

/// Values by key.
#[derive(Clone, Debug, Default)]
pub struct Store(BTreeMap<Bytes, Bytes>);

impl Machine for Store {
    type Command = Command;
    type Output = Outcome;

    fn apply(&mut self, _index: u64, command: &Command) -> Outcome {
        match command.clone() {
            Command::Get(key) => Outcome::Value(self.0.get(&key).cloned()),
            Command::Put(key, value) => Outcome::Value(self.0.insert(key, value)),
            Command::Delete(key) => Outcome::Value(self.0.remove(&key)),
            Command::CompareAndSet(key, expected, value) => {
                let equal = self.0.get(&key) == expected.as_ref();
                if equal {
                    self.0.insert(key, value);
                }
                Outcome::Swapped(equal)
            }
        }
    }

    /// A sharded deployment routes each command by this key.
    fn key(command: &Command) -> Option<Bytes> {
        let (Command::Get(key)
        | Command::Put(key, _)
        | Command::CompareAndSet(key, ..)
        | Command::Delete(key)) = command;
        Some(key.clone())
    }

    /// Drops the keys of other shards, after `anabranch rescale` has cloned this shard.
    fn retain(&mut self, owns: impl Fn(&[u8]) -> bool) {
        self.0.retain(|key, _| owns(key));
    }

    fn save(&self) -> Bytes {
        let mut snapshot = Vec::new();
        self.0.iter().map(|(k, v)| (k.clone(), v.clone())).collect::<Vec<_>>().encode(&mut snapshot);
        snapshot.into()
    }

    fn load(snapshot: &[u8]) -> Option<Store> {
        let mut input = Reader::new(snapshot);
        let entries = Vec::<(Bytes, Bytes)>::decode(&mut input).ok()?;
        input.rest().is_empty().then(|| Store(entries.into_iter().collect()))
    }
}
