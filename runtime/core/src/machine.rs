//! Deterministic state machines, which rules feed with commands in slot order.

mod held;
mod history;
mod image;
mod map;

pub(crate) use held::Held;
#[doc(hidden)]
pub use held::set_spool;
pub use history::History;
pub use image::Image;
pub use map::SnapshotMap;

use crate::data::{Bytes, Data};
use crate::value::Value;

/// A deterministic state machine. The runtime applies each slot exactly once, in order, starting at 0.
pub trait Machine: Clone + Default + Send + 'static {
    /// A command.
    type Command: Data;
    /// The result of a command.
    type Output: Data;
    /// Applies a command.
    fn apply(&mut self, slot: u64, command: &Self::Command) -> Self::Output;
    /// Executes a read-only command immediately, without a slot. Returns `None` for a command that may change the
    /// state, which by default is every command.
    fn ask(&self, _command: &Self::Command) -> Option<Self::Output> {
        None
    }
    /// Returns false for a command that only a later version of the state machine can execute. The node then exits,
    /// because any other action would make it diverge from upgraded replicas.
    fn knows(_command: &Self::Command) -> bool {
        true
    }
    /// The key by which a sharded protocol routes a command. A command's output must depend only on commands with the same key, and
    /// not on slots. `None` means that the command has no single key; a sharded protocol then does not accept it.
    ///
    /// The key decides where data is stored. A node refuses to start if it has changed for commands that the node has seen.
    fn key(_command: &Self::Command) -> Option<Bytes> {
        None
    }
    /// Removes the data of each [key](Machine::key) for which `owns` is false. `anabranch rescale` calls this for each
    /// clone of a shard. Without it, `rescale` refuses to add shards.
    fn retain(&mut self, owns: impl Fn(&[u8]) -> bool) {
        owns(&NOT_IMPLEMENTED);
    }
    /// Encodes what replicas compare of one slot. A wrapper may leave out what the rest determines.
    #[doc(hidden)]
    fn digest(command: &Self::Command, output: &Self::Output, out: &mut Vec<u8>) {
        command.encode(out);
        output.encode(out);
    }
    /// Serializes the whole state as a snapshot.
    fn save(&self) -> Bytes;
    /// Returns the length of the snapshot that `save` gives, and its bytes in chunks. A large state machine should
    /// produce the chunks lazily from a copy that shares its memory, so that no snapshot or [`Image`] is ever fully in
    /// memory. It can then implement `save` with [`whole`]. [`SnapshotMap`] does this for a map of byte strings.
    fn pieces(&self) -> (usize, impl Pieces + use<Self>) {
        let image = self.save();
        (image.len(), std::iter::once(image))
    }
    /// The inverse of `save`. Returns `None` if the bytes are not a valid snapshot.
    fn load(image: &[u8]) -> Option<Self>;
    /// Loads the next bytes of a snapshot that arrives incrementally (`kv.part`). The state machine started as the
    /// default and has consumed `at` bytes. Returns how many of `bytes` it consumes; the rest are passed again, with
    /// more appended. Once it has consumed any bytes, `save` must return exactly the consumed bytes.
    fn load_some(&mut self, _at: usize, _bytes: &[u8]) -> usize {
        0
    }
    /// Completes an incremental load. Called only if `load_some` has consumed any bytes.
    fn load_rest(self, _at: usize, _rest: &[u8]) -> Option<Self> {
        None
    }
}

/// The default [`Machine::retain`] passes this address as a key. That also works through wrappers.
pub(crate) static NOT_IMPLEMENTED: [u8; 1] = [0];

/// [`Machine::key`] as a free function, for routing expressions, which do not have the trait in scope.
pub fn key<M: Machine>(command: &M::Command) -> Option<Bytes> {
    M::key(command)
}

/// See [`Machine::pieces`].
pub trait Pieces: Iterator<Item = Bytes> + Clone + Send + 'static {}
impl<I: Iterator<Item = Bytes> + Clone + Send + 'static> Pieces for I {}

/// A good length for a snapshot chunk: the chunk stays in the CPU cache until it is written.
pub const PIECE: usize = 256 << 10;

/// Concatenates the chunks from [`Machine::pieces`] into one snapshot.
pub fn whole((length, pieces): (usize, impl Iterator<Item = Bytes>)) -> Bytes {
    let mut image = Vec::with_capacity(length);
    pieces.for_each(|piece| image.extend_from_slice(&piece));
    image.into()
}

/// A [`Machine`] over erased values.
pub trait ErasedMachine: Send {
    /// Applies a command; `None` if the value has another type.
    fn apply(&mut self, slot: u64, command: &Value) -> Option<Value>;
    /// Executes a read-only command. Returns `None` for other commands.
    fn ask(&self, command: &Value) -> Option<Value>;
    /// A command's [key](Machine::key); `None` also if the value has another type.
    fn key(&self, _command: &Value) -> Option<Bytes> {
        None
    }
    /// Serializes the whole state as a snapshot.
    fn save(&self) -> Bytes;
    /// Replaces the state. Returns false if the bytes are not a valid snapshot.
    fn load(&mut self, image: &[u8]) -> bool;
    /// Clones the state machine.
    fn fork(&self) -> Box<dyn ErasedMachine>;
}

/// Adapts a [`Machine`] to [`ErasedMachine`].
pub struct Erased<M>(pub M);

impl<M: Machine> ErasedMachine for Erased<M> {
    fn apply(&mut self, slot: u64, command: &Value) -> Option<Value> {
        Some(self.0.apply(slot, &M::Command::from_value(command)?).to_value())
    }
    fn ask(&self, command: &Value) -> Option<Value> {
        Some(self.0.ask(&M::Command::from_value(command)?)?.to_value())
    }
    fn key(&self, command: &Value) -> Option<Bytes> {
        M::key(&M::Command::from_value(command)?)
    }
    fn save(&self) -> Bytes {
        self.0.save()
    }
    fn load(&mut self, image: &[u8]) -> bool {
        M::load(image).map(|m| self.0 = m).is_some()
    }
    fn fork(&self) -> Box<dyn ErasedMachine> {
        Box::new(Erased(self.0.clone()))
    }
}
