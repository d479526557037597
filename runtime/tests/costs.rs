//! Strings and payloads are cheap: rules move them without allocating or hashing, and a multicast encodes them once.

use anabranch::core::data::{Schema, StableHasher};
use anabranch::core::id::Req;
use anabranch::core::node::{Layout, Node, NodeIndex, Outbox, Protocol, Setup, TickArgs};
use anabranch::core::value::Value;
use anabranch::core::wire::{Reader, WireError};
use anabranch::{Bytes, Data};
use std::alloc::{self, GlobalAlloc, System};
use std::cell::Cell;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::thread::LocalKey;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    static HASHES: Cell<u64> = const { Cell::new(0) };
    static ENCODINGS: Cell<u64> = const { Cell::new(0) };
}

type Counter = &'static LocalKey<Cell<u64>>;

fn count(counter: Counter) {
    // A thread-local is unavailable while its thread exits.
    let _ = counter.try_with(|n| n.set(n.get() + 1));
}

struct Counting;

// SAFETY: everything is handed to the system's allocator unchanged; counting neither allocates nor panics.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: alloc::Layout) -> *mut u8 {
        count(&ALLOCATIONS);
        // SAFETY: the caller's promises are passed on.
        unsafe { System.alloc(layout) }
    }
    unsafe fn dealloc(&self, at: *mut u8, layout: alloc::Layout) {
        // SAFETY: as above.
        unsafe { System.dealloc(at, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// A payload that counts how often it is hashed and encoded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Blob(Bytes);

impl Hash for Blob {
    fn hash<H: Hasher>(&self, state: &mut H) {
        count(&HASHES);
        self.0.hash(state);
    }
}

impl Data for Blob {
    fn encode(&self, out: &mut Vec<u8>) {
        count(&ENCODINGS);
        self.0.encode(out);
    }
    fn decode(input: &mut Reader<'_>) -> Result<Blob, WireError> {
        Bytes::decode(input).map(Blob)
    }
    fn schema() -> Schema {
        Bytes::schema()
    }
    fn to_value(&self) -> Value {
        self.0.to_value()
    }
    fn from_value(value: &Value) -> Option<Blob> {
        Bytes::from_value(value).map(Blob)
    }
    fn stable_hash(&self, hasher: &mut StableHasher) {
        self.0.stable_hash(hasher);
    }
}

anabranch::protocol! {
    protocol costs;
    use crate::costs::Blob;
    role node;
    request pass(name: String, payload: Bytes) -> () at node;
    request keep(payload: Blob) -> () at node;
    request publish(payload: Blob) -> () at node;
    message passed(name: String, payload: Bytes) to node;
    message published(payload: Blob) to node;

    at node {
        table named(req: Req => name: String, payload: Bytes);
        named(req, name, payload) <= pass(req, name, payload);
        view shown(req, name, payload) <= named(req, name, payload), node(me);
        event next(req: Req, name: String, payload: Bytes);
        next(req, name, payload) <+ new shown(req, name, payload);
        on next(req, name, payload) {
            passed(name, payload) @ peer <~ node(peer), if peer != me;
            named(req, ..) <-;
            reply pass(req) <~;
        }

        table kept(req: Req => payload: Blob);
        kept(req, payload) <= keep(req, payload);
        view held(req, payload) <= kept(req, payload), node(me);
        event twice(req: Req, payload: Blob);
        twice(req, payload) <= keep(req, payload);
        twice(req, payload) <= new held(req, payload);
        on twice(req, payload), held(req, payload) {
            kept(req, _) <-;
            reply keep(req) <~;
        }

        on publish(req, payload) {
            published(payload) @ peer <~ node(peer), if peer != me;
            reply publish(req) <~;
        }
        on passed(..) {}
        on published(_) {}
    }
}

const REQUESTS: u64 = 200;

/// How much a counter grows in the ticks for a batch of requests, once the node's buffers have their size. Also returns
/// the number of messages.
fn cost(counter: Counter, request: &str, args: &[u8]) -> (u64, u64) {
    let protocol: &dyn Protocol = costs::protocol();
    let layout = Arc::new(Layout::of(&[4]));
    let position = layout.position(NodeIndex(0)).unwrap();
    let mut node: Box<dyn Node> = protocol.node(Setup::first(layout, position));
    let tag = protocol.requests.iter().find(|r| r.name == request).unwrap().tag;
    let mut out = Outbox::default();
    let mut batch = |first: u64| {
        // In descending order, which has no fast path.
        for number in (first..first + REQUESTS).rev() {
            node.request(tag, Req { session: 7, number }, &mut Reader::new(args)).unwrap();
        }
        let before = counter.get();
        while node.has_input() || node.deferred() {
            node.tick(&TickArgs { now_ms: 0, seed: 5 }, &mut out).unwrap();
        }
        let cost = counter.get() - before;
        assert_eq!(out.replies.drain(..).count() as u64, REQUESTS);
        out.dirty.clear();
        out.batches.iter_mut().for_each(|batch| batch.bytes.clear());
        (cost, out.batches.iter_mut().map(|batch| batch.ends.drain(..).count() as u64).sum())
    };
    (0..4).map(|round| batch(round * REQUESTS)).collect::<Vec<_>>()[3]
}

fn encoded(value: impl Data) -> Vec<u8> {
    let mut out = Vec::new();
    value.encode(&mut out);
    out
}

#[test]
fn strings_and_bytes_move_without_allocation() {
    for length in [5, 500] {
        let args = encoded(("n".repeat(length), Bytes::from(vec![1; 5])));
        let (allocations, messages) = cost(&ALLOCATIONS, "pass", &args);
        assert_eq!(messages, 3 * REQUESTS);
        assert!(allocations < REQUESTS / 10, "{allocations} allocations with names of {length} bytes");
    }
}

#[test]
fn a_payload_that_other_columns_determine_is_not_hashed() {
    assert_eq!(cost(&HASHES, "keep", &encoded(Bytes::from(vec![1; 500]))), (0, 0));
}

#[test]
fn a_message_to_several_instances_is_encoded_once() {
    assert_eq!(cost(&ENCODINGS, "publish", &encoded(Bytes::from(vec![1; 500]))), (REQUESTS, 3 * REQUESTS));
}
