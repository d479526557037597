//! The comparison of a sharded protocol with its original, which tests that requests with different keys commute.

use anabranch_core::data::Bytes;
use anabranch_core::machine::Machine;
use anabranch_core::node::{Layout, Protocol};
use anabranch_core::value::Value;
use anabranch_verifier::equivalence::comparison::{Checked, Judgement, Options, of_compiled};
use anabranch_verifier::sim::campaign::{self, must_pass};
use anabranch_verifier::sim::kv::{Linearizable, Store, commands_and_reads};
use anabranch_verifier::sim::{Faults, Kind, Shape, Tester, Workload};

anabranch::protocol! {
    /// A write responds with the key's value, the number of keys, a neighbour's value, or the number of keys once it is large.
    protocol store;
    role server;
    param exposes: u64;
    request put(key: u64, value: u64) -> (result: Option<u64>) at server;
    request get(key: u64) -> (value: Option<u64>) at server;
    at server {
        table values(key: u64 => value: u64);
        view size(=> count(key)) <= values(key, _);
        values(key, max(value)) <+ put(_, key, value);
        reply put(req, [values[key], size[], values[key ^ 1], size[].filter(|n| *n > 500)][exposes as usize]) <~ put(req, key, _);
        reply get(req, values[key]) <~ get(req, key);
    }
}

anabranch::protocol! {
    /// The result of `shard`.
    protocol store_sharded;
    sharded;
    role server;
    param exposes: u64;
    request put(key: u64, value: u64) -> (result: Option<u64>) at server routed by key;
    request get(key: u64) -> (value: Option<u64>) at server routed by key;
    at server {
        table values(key: u64 => value: u64);
        view size(=> count(key)) <= values(key, _);
        values(key, max(value)) <+ put(_, key, value);
        reply put(req, [values[key], size[], values[key ^ 1], size[].filter(|n| *n > 500)][exposes as usize]) <~ put(req, key, _);
        reply get(req, values[key]) <~ get(req, key);
    }
}

anabranch::protocol! {
    /// Reads and writes of a key may go to different shards.
    protocol store_misrouted;
    sharded;
    role server;
    param exposes: u64;
    request put(key: u64, value: u64) -> (result: Option<u64>) at server routed by key;
    request get(key: u64) -> (value: Option<u64>) at server routed by (key, 1u8);
    at server {
        table values(key: u64 => value: u64);
        view size(=> count(key)) <= values(key, _);
        values(key, max(value)) <+ put(_, key, value);
        reply put(req, [values[key], size[], values[key ^ 1], size[].filter(|n| *n > 500)][exposes as usize]) <~ put(req, key, _);
        reply get(req, values[key]) <~ get(req, key);
    }
}

/// Responds with the slot of each command.
#[derive(Clone, Default)]
pub struct Slots;

impl Machine for Slots {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, slot: u64, _: &u64) -> u64 {
        slot
    }
    fn key(command: &u64) -> Option<Bytes> {
        Some(command.to_le_bytes().to_vec().into())
    }
    fn save(&self) -> Bytes {
        Bytes::new()
    }
    fn load(_: &[u8]) -> Option<Slots> {
        Some(Slots)
    }
}

anabranch::protocol! {
    protocol slots;
    use super::Slots;
    role server;
    request submit(command: u64) -> (slot: u64) at server;
    at server {
        machine log(slot: u64, command: u64) -> (done: u64) = Slots;
        event taken(max((req, command))) <= submit(req, command);
        log(slot, it.1) <= taken(it), old log.next(slot);
        reply submit(it.0, slot) <~ taken(it), log.done(_, slot);
    }
}

anabranch::protocol! {
    protocol slots_sharded;
    use super::Slots;
    sharded;
    role server;
    request submit(command: u64) -> (slot: u64) at server
        routed by anabranch::core::machine::key::<Slots>(&command);
    at server {
        machine log(slot: u64, command: u64) -> (done: u64) = Slots;
        event taken(max((req, command))) <= submit(req, command);
        log(slot, it.1) <= taken(it), old log.next(slot);
        reply submit(it.0, slot) <~ taken(it), log.done(_, slot);
    }
}

fn compare(
    original: &'static dyn Protocol,
    sharded: &'static dyn Protocol,
    exposes: Option<i128>,
) -> Checked {
    let options =
        Options { scripts: Some(24), instances: [("server".into(), 1)].into(), ..Options::default() };
    let params = exposes.into_iter().map(|what| ("exposes".to_string(), Value::Int(what))).collect();
    of_compiled(original, sharded, &params, &options).unwrap()
}

/// The report must show the requests.
#[track_caller]
fn differs(checked: Checked, requests: &[&str]) {
    let report = checked.to_string();
    assert_eq!(checked.judgement(), Judgement::Different, "{report}");
    assert!(requests.iter().all(|request| report.contains(request)), "{report}");
}

#[test]
fn independent_keys_match() {
    let checked = compare(store::protocol(), store_sharded::protocol(), Some(0));
    assert_eq!(checked.judgement(), Judgement::Matched, "{checked}");
    assert!(checked.to_string().contains("histories of concurrent clients"), "{checked}");
}

#[test]
fn a_response_with_a_slot_differs() {
    differs(compare(slots::protocol(), slots_sharded::protocol(), None), &["state machine"]);
}

#[test]
fn a_response_with_a_count_differs() {
    differs(compare(store::protocol(), store_sharded::protocol(), Some(1)), &["put("]);
}

#[test]
fn a_response_that_changes_with_many_keys_differs() {
    differs(compare(store::protocol(), store_sharded::protocol(), Some(3)), &["501"]);
}

#[test]
fn a_response_with_the_value_of_another_key_differs() {
    differs(compare(store::protocol(), store_sharded::protocol(), Some(2)), &["put("]);
}

#[test]
fn reads_that_are_routed_apart_from_writes_differ() {
    differs(compare(store::protocol(), store_misrouted::protocol(), Some(0)), &["put(", "get("]);
}

/// `SEEDS=1000` tries more.
#[test]
fn sharded_multi_paxos_is_linearizable_under_all_faults() {
    let protocol = anabranch_protocols::multi_paxos::multi_paxos_sharded::multi_paxos_sharded::protocol();
    let mut layout = Layout::of(&[2, 3, 3]);
    layout.roles.iter_mut().for_each(|role| role.partitions = 2);
    let make = || {
        let tester = Tester::new(protocol, layout.clone(), Default::default())?;
        Ok(tester.with_check(Linearizable::of(Store, &["submit", "read"])))
    };
    let workload = Workload::of(protocol, layout.clone().into(), commands_and_reads());
    let faults = Faults::all().with(Kind::Replace, 1.0);
    let options = campaign::Options {
        seeds: std::env::var("SEEDS").map_or(5, |seeds| seeds.parse().unwrap()),
        threads: 2,
        compare: 30,
        least_faults: 5,
        least_answered: 40,
        shape: Shape { clients: 8, requests: 80, faults, ..Shape::default() },
        ..campaign::Options::default()
    };
    println!("{}", must_pass(&make, &workload, &options));
}
