//! A key-value store as a deterministic state machine, for replicated protocols.

use anabranch::Bytes;
use anabranch::Data;
use anabranch::core::machine::{Machine, Pieces, SnapshotMap, whole};
use std::sync::Arc;

/// A client's command. Keys and values share the bytes of the message that carried them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Command {
    /// Reads a key.
    Get(Bytes),
    /// Writes a key.
    Put(Bytes, Bytes),
    /// Writes a key if it has the expected value (`None`: if it is absent). The values are in `Arc`s to keep `Command`
    /// small, since many tables hold commands.
    CompareAndSet(Bytes, Arc<Option<Bytes>>, Arc<Bytes>),
    /// Removes a key.
    Delete(Bytes),
}

impl Command {
    /// The command's approximate size in memory, in bytes.
    pub fn weight(&self) -> u64 {
        let bytes = match self {
            Command::Get(key) | Command::Delete(key) => key.len(),
            Command::Put(key, value) => key.len() + value.len(),
            Command::CompareAndSet(key, expected, value) => {
                key.len() + Option::as_ref(expected).map_or(0, |value| value.len()) + value.len()
            }
        };
        (size_of::<Command>() + bytes) as u64
    }
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Outcome {
    /// The value before the command.
    Value(Option<Bytes>),
    /// Whether `CompareAndSet` wrote.
    Swapped(bool),
}

/// The store.
#[derive(Clone, Debug, Default)]
pub struct KvStore {
    entries: SnapshotMap,
}

impl Machine for KvStore {
    type Command = Command;
    type Output = Outcome;

    fn apply(&mut self, _slot: u64, command: &Command) -> Outcome {
        match command {
            Command::Get(key) => Outcome::Value(self.entries.get(key).cloned()),
            Command::Put(key, value) => Outcome::Value(self.entries.insert(key, value.clone())),
            Command::Delete(key) => Outcome::Value(self.entries.remove(key)),
            Command::CompareAndSet(key, expected, value) => {
                let equal = self.entries.get(key) == Option::as_ref(expected);
                if equal {
                    self.entries.insert(key, Bytes::clone(value));
                }
                Outcome::Swapped(equal)
            }
        }
    }

    fn ask(&self, command: &Command) -> Option<Outcome> {
        match command {
            Command::Get(key) => Some(Outcome::Value(self.entries.get(key).cloned())),
            _ => None,
        }
    }

    fn key(command: &Command) -> Option<Bytes> {
        let (Command::Get(key)
        | Command::Put(key, _)
        | Command::CompareAndSet(key, ..)
        | Command::Delete(key)) = command;
        Some(key.clone())
    }

    fn retain(&mut self, owns: impl Fn(&[u8]) -> bool) {
        self.entries.retain(owns);
    }

    fn save(&self) -> Bytes {
        whole(self.pieces())
    }

    fn pieces(&self) -> (usize, impl Pieces + use<>) {
        self.entries.pieces()
    }

    fn load(snapshot: &[u8]) -> Option<KvStore> {
        SnapshotMap::load(snapshot).map(|entries| KvStore { entries })
    }

    fn load_some(&mut self, at: usize, bytes: &[u8]) -> usize {
        self.entries.load_some(at, bytes)
    }

    fn load_rest(self, at: usize, rest: &[u8]) -> Option<KvStore> {
        self.entries.load_rest(at, rest).map(|entries| KvStore { entries })
    }
}
