//! The same durable key-value store twice: in rules, and in Rust under `replicate!`.

use anabranch::Bytes;
use anabranch::core::machine::Machine;
use anabranch_multi_paxos::kv::{Command, KvStore, Outcome};

anabranch::protocol! {
    /// Values by key.
    protocol in_rules;
    role store, partitioned;
    request put(key: Bytes, value: Bytes) -> () at store routed by key, resend;
    request get(key: Bytes) -> (value: Option<Bytes>) at store routed by key, resend;
    at store {
        durable table entries(key: Bytes => value: Bytes) routed by key;
        entries(key, max(req => value)) <+ put(req, key, value);
        reply put(req) <~ put(req, ..);
        reply get(req, entries[key]) <~ get(req, key);
    }
}

/// The library's store, except that a write does not send the previous value back, which `put` does not do either.
#[derive(Clone, Debug, Default)]
pub struct RustStore(KvStore);

impl Machine for RustStore {
    type Command = Command;
    type Output = bool;

    fn apply(&mut self, slot: u64, command: &Command) -> bool {
        matches!(self.0.apply(slot, command), Outcome::Value(Some(_)))
    }

    fn save(&self) -> Bytes {
        self.0.save()
    }

    fn load(snapshot: &[u8]) -> Option<RustStore> {
        KvStore::load(snapshot).map(RustStore)
    }
}

anabranch_multi_paxos::replicate!(pub mod in_rust = RustStore);
