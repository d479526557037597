//! The library's MultiPaxos, with bugs that `build.rs` injects and the parameter `bug` switches on.

use anabranch::core::machine::Machine;
use anabranch::core::wire::Reader;
use anabranch::{Bytes, Data, Image};
use anabranch_multi_paxos::{kv, majority, next_members, nth_largest, stays_available};

/// An injected bug. The parameter value 0 selects none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    /// A new leader fills all slots found in phase 1 with no-ops.
    NoReproposal = 1,
    /// An acceptor that restarts remembers its votes, but not its promise.
    VolatilePromise,
    /// One vote chooses a value.
    QuorumOfOne,
    /// Replicas execute commands in the order in which they arrive.
    OutOfOrder,
    /// A snapshot lacks the session records, which hold the responses sent to clients.
    NoRecordsInImage,
    /// A single membership change adds two acceptors.
    TwoChangesAtOnce,
    /// A leader returns a read index without confirming that it is still the leader.
    UnconfirmedRead,
    /// A snapshot lacks one key of the store.
    NoKeyInImage,
}

impl Bug {
    fn is(self, bug: u64) -> bool {
        self as u64 == bug
    }
}

fn all_at_once<A: Copy + PartialEq>(now: &[A], named: &[A], count: bool, bug: u64) -> Vec<A> {
    let steps = if Bug::TwoChangesAtOnce.is(bug) { named.len() } else { 1 };
    (0..steps).fold(now.to_vec(), |members, _| next_members(&members, named, count))
}

/// Applies the snapshot bugs. A `Sessions` snapshot is the inner snapshot, the time, and a list of session records.
fn damaged(image: &Image, bug: u64) -> Image {
    let image = image.read(0, u64::MAX);
    let mut input = Reader::new(&image);
    let (mut machine, time) = <(Bytes, u64)>::decode(&mut input).expect("an image");
    if Bug::NoKeyInImage.is(bug) {
        let mut store = kv::KvStore::load(&machine).expect("an image of the store");
        store.apply(0, &kv::Command::Delete("c".into()));
        machine = store.save();
    }
    let mut out = Vec::new();
    (machine, time).encode(&mut out);
    match Bug::NoRecordsInImage.is(bug) {
        true => Vec::<u64>::new().encode(&mut out),
        false => out.extend_from_slice(input.rest()),
    }
    Bytes::from(out).into()
}

include!(concat!(env!("OUT_DIR"), "/rules.rs"));
