//! The library's MultiPaxos, with mistakes that the parameter `mistake` switches on. `build.rs` plants them.

use anabranch::core::machine::Machine;
use anabranch::core::wire::Reader;
use anabranch::{Bytes, Data, Image};
use anabranch_multi_paxos::{bears, kv, majority, nth_largest, toward};

/// What can be wrong; 0 is nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mistake {
    /// A new leader fills all slots that phase 1 has found with nothing.
    NoReproposal = 1,
    /// An acceptor that restarts knows its votes, and not its promise.
    VolatilePromise,
    /// One vote chooses a value.
    QuorumOfOne,
    /// Replicas execute commands in the order in which they arrive.
    OutOfOrder,
    /// An image lacks the record of what clients were told.
    NoRecordsInImage,
    /// One change lets two acceptors join.
    TwoChangesAtOnce,
    /// A leader says how far a read must be without asking whether he still leads.
    UnconfirmedRead,
    /// An image lacks one key of the store.
    NoKeyInImage,
}

impl Mistake {
    fn is(self, mistake: u64) -> bool {
        self as u64 == mistake
    }
}

fn all_at_once<A: Copy + PartialEq>(now: &[A], named: &[A], count: bool, mistake: u64) -> Vec<A> {
    let steps = if Mistake::TwoChangesAtOnce.is(mistake) { named.len() } else { 1 };
    (0..steps).fold(now.to_vec(), |members, _| toward(&members, named, count))
}

/// An image of `Sessions` is that of its machine, the time, and a list of records.
fn damaged(image: &Image, mistake: u64) -> Image {
    let image = image.read(0, u64::MAX);
    let mut input = Reader::new(&image);
    let (mut machine, time) = <(Bytes, u64)>::decode(&mut input).expect("an image");
    if Mistake::NoKeyInImage.is(mistake) {
        let mut store = kv::KvStore::load(&machine).expect("an image of the store");
        store.apply(0, &kv::Command::Delete("c".into()));
        machine = store.save();
    }
    let mut out = Vec::new();
    (machine, time).encode(&mut out);
    match Mistake::NoRecordsInImage.is(mistake) {
        true => Vec::<u64>::new().encode(&mut out),
        false => out.extend_from_slice(input.rest()),
    }
    Bytes::from(out).into()
}

include!(concat!(env!("OUT_DIR"), "/rules.rs"));
