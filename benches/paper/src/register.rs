//! The state machine of the Paxos benchmark.

use anabranch::Bytes;
use anabranch::core::machine::Machine;

/// One value, initially empty. A write returns the previous value.
#[derive(Clone, Debug, Default)]
pub struct Register(Bytes);

impl Machine for Register {
    type Command = Bytes;
    type Output = Bytes;

    fn apply(&mut self, _slot: u64, value: &Bytes) -> Bytes {
        std::mem::replace(&mut self.0, value.clone())
    }

    fn save(&self) -> Bytes {
        self.0.clone()
    }

    fn load(snapshot: &[u8]) -> Option<Register> {
        Some(Register(Bytes::copy_from_slice(snapshot)))
    }
}
