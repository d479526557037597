//! Machines: deterministic state machines fed with commands in slot order.

mod image;

pub use image::Image;

use crate::data::{Bytes, Data};
use crate::value::Value;

/// A deterministic state machine. Slots start at 0, come once each and in order: the runner sees to it.
pub trait Machine: Clone + Default + Send + 'static {
    /// A command.
    type Command: Data;
    /// What a command gives.
    type Output: Data;
    /// Applies a command.
    fn apply(&mut self, slot: u64, command: &Self::Command) -> Self::Output;
    /// What a command gives that changes nothing, carried out now: without a slot, and without a trace in the state. `None` for
    /// commands that may change something, as all do unless the machine says otherwise.
    fn ask(&self, _command: &Self::Command) -> Option<Self::Output> {
        None
    }
    /// False for a command that only a later version of the machine can carry out. The node ends then, since whatever it did instead
    /// would part it from replicas that know better.
    fn knows(_command: &Self::Command) -> bool {
        true
    }
    /// The key by which a sharded protocol routes a command. A command's output must depend only on commands with the same key, and
    /// not on slots. `None` means that the command has no single key; a sharded protocol then does not accept it.
    ///
    /// The key decides where data is stored, so it must not change while a deployment has data.
    fn key(_command: &Self::Command) -> Option<Bytes> {
        None
    }
    /// The whole state.
    fn save(&self) -> Bytes;
    /// The length of what `save` gives, and the same bytes in pieces. A machine with much state makes them one at a time, from a
    /// copy that shares its memory, so that neither a snapshot nor an [`Image`] is ever there as a whole; its `save` is then [`whole`].
    fn pieces(&self) -> (usize, impl Pieces + use<Self>) {
        let image = self.save();
        (image.len(), std::iter::once(image))
    }
    /// The inverse of `save`; `None` if the bytes are not an image.
    fn load(image: &[u8]) -> Option<Self>;
    /// Loads the beginning of an image whose rest has yet to come (`kv.part`). The machine began as the default one, and has taken `at`
    /// bytes. Gives how many of these it takes; the others come again, with more. From the first byte on, `save` must give just
    /// the bytes that were taken.
    fn load_some(&mut self, _at: usize, _bytes: &[u8]) -> usize {
        0
    }
    /// Ends what `load_some` has begun, if that has taken anything.
    fn load_rest(self, _at: usize, _rest: &[u8]) -> Option<Self> {
        None
    }
}

/// [`Machine::key`], for routings, which have no trait in scope.
pub fn key<M: Machine>(command: &M::Command) -> Option<Bytes> {
    M::key(command)
}

/// See [`Machine::pieces`].
pub trait Pieces: Iterator<Item = Bytes> + Clone + Send + 'static {}
impl<I: Iterator<Item = Bytes> + Clone + Send + 'static> Pieces for I {}

/// A good length for a piece of an image: it stays in the processor's cache until it is written.
pub const PIECE: usize = 256 << 10;

/// The image that [`Machine::pieces`] are.
pub fn whole((length, pieces): (usize, impl Iterator<Item = Bytes>)) -> Bytes {
    let mut image = Vec::with_capacity(length);
    pieces.for_each(|piece| image.extend_from_slice(&piece));
    image.into()
}

/// A [`Machine`] over erased values.
pub trait ErasedMachine: Send {
    /// Applies a command; `None` if the value has another type.
    fn apply(&mut self, slot: u64, command: &Value) -> Option<Value>;
    /// What a command gives that changes nothing; `None` for others.
    fn ask(&self, command: &Value) -> Option<Value>;
    /// A command's [key](Machine::key); `None` also if the value has another type.
    fn key(&self, _command: &Value) -> Option<Bytes> {
        None
    }
    /// The whole state.
    fn save(&self) -> Bytes;
    /// Replaces the state; false if the bytes are not an image.
    fn load(&mut self, image: &[u8]) -> bool;
    /// A copy.
    fn fork(&self) -> Box<dyn ErasedMachine>;
}

/// Erases a machine.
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
