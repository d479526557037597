//! Tests the store as a state machine: it must behave the same on every replica, and after being saved, loaded or
//! cloned.

use anabranch::core::code::{PUT, log, read_log};
use anabranch::core::machine::{Machine, PIECE};
use anabranch::core::node::{Layout, NodeIndex, Setup};
use anabranch::core::sessions::Sessions;
use anabranch::core::tables::machine::Runner;
use anabranch::core::tables::sorted::{Place, Sorted};
use anabranch::core::wire::Reader;
use anabranch::{Bytes, Data, Req};
use anabranch_kv::commands::Op;
use anabranch_kv::kv::{Command, KvStore, Unit};
use anabranch_test_support::Rng;
use std::collections::{BTreeMap, BTreeSet};

fn batch(now: u64, commands: &[(Op, &[&str])]) -> Command {
    let mut unit = Unit::default();
    for (op, args) in commands {
        let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        unit.push(*op, &args);
    }
    let mut batch = Vec::new();
    unit.write(&mut batch);
    Command { now, batch: batch.into() }
}

fn ask(store: &mut KvStore, now: u64, op: Op, args: &[&str]) -> String {
    String::from_utf8(store.apply(0, &batch(now, &[(op, args)])).replies.to_vec()).expect("text")
}

const KEYS: [&str; 6] =
    ["a", "b", "c", "d", "a key that is too long to be kept in place", "another one of that length"];

/// A random command, with arguments that are often valid.
fn some_command(rng: &mut Rng) -> (Op, Vec<&'static str>) {
    let mut key = || KEYS[rng.below(6) as usize];
    let (a, b) = (key(), key());
    let number = ["1", "2", "17", "-3", "1000"][rng.below(5) as usize];
    match rng.below(24) {
        0 | 1 => (Op::Set, vec![a, number]),
        2 => (Op::Set, vec![a, b, "PX", "40"]),
        3 => (Op::Set, vec![a, b, "KEEPTTL"]),
        4 => (Op::IncrBy, vec![a, number]),
        5 => (Op::Append, vec![a, b]),
        6 => (Op::Del, vec![a, b]),
        7 => (Op::PExpire, vec![a, number]),
        8 => (Op::Persist, vec![a]),
        9 => (Op::Rename, vec![a, b]),
        10 | 11 => (Op::HSet, vec![a, b, number]),
        12 => (Op::HDel, vec![a, b]),
        13 => (Op::HIncrBy, vec![a, b, number]),
        14 | 15 => (Op::SAdd, vec![a, b, number]),
        16 => (Op::SRem, vec![a, b]),
        17 => (Op::SPop, vec![a]),
        18 => (Op::SMove, vec![a, b, number]),
        19 => (Op::SUnion, vec![a, b]),
        20 => (Op::SDiffStore, vec![a, a, b]),
        21 => (Op::RenameNx, vec![a, b]),
        22 => (Op::Scan, vec!["0", "COUNT", "2"]),
        _ => (Op::RandomKey, vec![]),
    }
}

#[test]
fn replicas_agree_with_and_without_a_snapshot() {
    for seed in 0..20 {
        let mut rng = Rng(seed);
        let (mut store, mut now) = (KvStore::default(), 1_000_000);
        let mut twin = store.clone();
        let (mut copies, mut most) = (Vec::new(), 0);
        for slot in 0..1000 {
            now += rng.below(10);
            let commands: Vec<_> = (0..rng.below(4)).map(|_| some_command(&mut rng)).collect();
            let commands: Vec<(Op, &[&str])> = commands.iter().map(|(op, args)| (*op, &args[..])).collect();
            let command = batch(now, &commands);
            assert_eq!(store.apply(slot, &command), twin.apply(slot, &command));
            assert_eq!(store.data_bytes(), twin.data_bytes(), "a snapshot is weighed afresh: {commands:?}");
            most = most.max(store.len());
            match rng.below(50) {
                0 => twin = KvStore::load(&store.save()).expect("an image that was saved"),
                1 => copies.push((store.clone(), store.save())),
                _ => {}
            }
            if slot % 20 == 0 {
                assert_eq!(store.save(), twin.save());
            }
        }
        assert!(most > 3 && copies.len() > 3, "{most} keys, {} copies", copies.len());
        ask(&mut store, now, Op::Del, &KEYS);
        assert_eq!(store.data_bytes(), 0);
        // Clones share only what has not changed.
        assert!(copies.iter().all(|(copy, image)| copy.save() == *image));
    }
}

#[test]
fn a_large_snapshot_comes_in_small_pieces() {
    let (mut store, value) = (KvStore::default(), "v".repeat(200));
    for n in 0..20_000 {
        let (key, ttl) = (format!("key {n}"), (1 + n % 2 * 1000).to_string());
        match n % 4 {
            0 => ask(&mut store, 0, Op::HSet, &[&key, "field", &value, "other", ""]),
            1 => ask(&mut store, 0, Op::SAdd, &[&key, &value, "other"]),
            _ => ask(&mut store, 0, Op::Set, &[&key, &value, "PX", &ttl]),
        };
    }
    let (length, pieces) = store.pieces();
    let lengths: Vec<usize> = pieces.map(|piece| piece.len()).collect();
    assert!(lengths.len() > 10 && lengths.iter().all(|length| *length <= PIECE), "{lengths:?}");
    assert_eq!(lengths.iter().sum::<usize>(), length);
    let mut twin = KvStore::load(&store.save()).expect("an image that was saved");
    for (now, left) in [(0, 20_000), (1, 15_000), (1001, 10_000)] {
        assert_eq!(ask(&mut twin, now, Op::DbSize, &[]), format!(":{left}\r\n"));
        ask(&mut store, now, Op::DbSize, &[]);
        assert!(twin.save() == store.save());
    }
}

#[test]
fn a_snapshot_loads_in_parts_of_any_length_across_restarts() {
    type Replica = Runner<Sessions<KvStore>>;
    let restarted = |replica: &Replica| {
        let (mut snapshot, mut again) = (Vec::new(), Replica::default());
        replica.snapshot_parts(0, &mut Vec::new(), &mut |piece| snapshot.extend_from_slice(piece));
        let mut input = Reader::new(&snapshot);
        read_log(&mut input).unwrap();
        assert!(again.load_part(&Data::decode_all(input.rest()).unwrap()));
        again
    };
    let (mut rng, mut sender) = (Rng(1), Replica::default());
    for slot in 0..900 {
        let ((op, args), key) = (some_command(&mut rng), slot.to_string());
        let command =
            batch(slot, &[(op, &args), (Op::Set, &[&key, "v", "PX", "5000"]), (Op::SAdd, &["long", &key])]);
        sender.feed(slot, Some((Req { session: 1, number: slot }, command))).unwrap();
    }
    sender.run(|_, _| {});
    let (image, whole) = (sender.image(), sender.save());
    for most in [2, 30, 1000, 100_000] {
        let (mut receiver, mut at, length) = (Replica::default(), 0, image.len() as u64);
        while at < length {
            let part = (900, length, at, image.read(at, 1 + rng.below(most)));
            assert!(receiver.next() == 0 && receiver.load_part(&part));
            assert!(at == 0 || !receiver.wants(&part), "a repeat");
            at += part.3.len() as u64;
            if at < length && (at < 40 || rng.below(2000) < most) {
                receiver = restarted(&receiver);
            }
        }
        assert!((receiver.next(), receiver.incoming(), receiver.save()) == (900, 0, whole.clone()));
        let left =
            [&sender, &receiver].map(|it| ask(&mut it.machine().machine().clone(), 5800, Op::DbSize, &[]));
        assert_eq!(left[0], left[1], "keys expire");
    }
    let half = &whole[..whole.len() / 4];
    assert!(Sessions::<KvStore>::default().load_some(0, half) > 0, "and it does not wait for the end");
}

#[test]
fn a_replica_starts_from_a_snapshot_in_pieces_of_any_length() {
    let (protocol, layout) = (anabranch_kv::protocol(false), Layout::of(&[1, 1, 1]));
    let fresh = || protocol.node(Setup::first(layout.clone().into(), layout.position(NodeIndex(2)).unwrap()));
    let feed = protocol.logged.iter().find(|logged| logged.name == "kv").unwrap().tag;
    let (mut rng, mut replica, mut record) = (Rng(1), fresh(), Vec::new());
    // Commands after the gap stay pending, and follow the machine's state in the snapshot.
    for slot in (0..60u64).filter(|slot| *slot != 55) {
        let (op, args) = some_command(&mut rng);
        log(&mut record, feed.into(), PUT);
        (slot, Some((Req { session: 1, number: slot }, batch(slot, &[(op, &args)])))).encode(&mut record);
    }
    replica.replay(&mut Reader::new(&record)).unwrap();
    let image = replica.image();
    for length in 1..=image.len() {
        let restored = |image: &[u8]| {
            let mut twin = fresh();
            twin.restore(image.chunks(length).map(<[u8]>::to_vec).collect()).map(|()| twin.image())
        };
        assert!(restored(&image).unwrap() == image, "pieces of {length}");
        assert!(restored(&image[..image.len() / 3]).is_err() && restored(&image[..image.len() - 1]).is_err());
    }
}

/// A sort key that increases with `n`. Some leaves have a single number, and some numbers span several leaves.
fn place(n: u64) -> Place<'static> {
    // Equal numbers, numbers that differ in their last bits or in more, and those beyond 32 bits.
    match n {
        ..2000 => (n / 50, &[b'x'; 50][..n as usize % 50]),
        2000..4000 => (n * 20, b""),
        _ => (n << 20, b""),
    }
}

fn row<'a>((place, value): (&Place<'a>, &'a u64)) -> (Place<'a>, &'a u64) {
    (*place, value)
}

fn plain<'a>(((number, name), value): ((u64, &'a Bytes), &'a u64)) -> (Place<'a>, &'a u64) {
    ((number, name), value)
}

#[test]
fn a_sorted_map_is_made_of_rows_in_any_order() {
    let mut rng = Rng(4);
    let ascending: Vec<(u64, u64)> = (0..5000).map(|n| (2 * n, n)).collect();
    let mixed: Vec<(u64, u64)> = (0..5000).map(|n| (rng.below(12_000), n)).collect();
    for rows in
        [vec![], ascending.clone(), [&ascending[..], &mixed].concat(), [&mixed[..], &ascending].concat()]
    {
        let rows = rows.into_iter().map(|(key, value)| (place(key), value));
        let map: Sorted<u64> = rows.clone().map(|((n, name), value)| (n, name.into(), value)).collect();
        let twin: BTreeMap<Place, u64> = rows.collect();
        assert!(map.len() == twin.len() && map.iter().map(plain).eq(twin.iter().map(row)));
        assert!(twin.keys().enumerate().all(|(n, key)| map.nth(n).is_some_and(|name| name == key.1)));
        assert!((0..12_000).map(place).all(|key| map.get(key) == twin.get(&key)));
    }
}

#[test]
fn a_newer_command_is_distinguished_from_corruption() {
    let whole = batch(5, &[(Op::Set, &["a", "1"]), (Op::SPop, &["s"])]);
    assert!(KvStore::knows(&whole));
    let mut bytes = whole.batch.to_vec();
    *bytes.iter_mut().rfind(|byte| **byte == Op::SPop as u8).expect("its number") = u8::MAX;
    assert!(!KvStore::knows(&Command { now: 5, batch: bytes.clone().into() }));
    bytes.pop();
    assert!(
        KvStore::knows(&Command { now: 5, batch: bytes.into() }),
        "all versions end where it cannot be read"
    );
    assert!(KvStore::knows(&batch(5, &[(Op::Exec, &["\u{e9}", "\0\0"])])));
    assert!(!KvStore::knows(&batch(5, &[(Op::Exec, &["", "\u{10000}"])])), "within a transaction");
}

#[test]
fn malformed_batches_are_handled_deterministically() {
    let whole = batch(5, &[(Op::Set, &["a", "1"]), (Op::MSet, &["a", "1", "b", "2"]), (Op::Get, &["a"])]);
    let mut rng = Rng(1);
    for _ in 0..20_000 {
        let mut bytes = whole.batch.to_vec();
        let at = rng.below(bytes.len() as u64) as usize;
        bytes[at] = rng.below(256) as u8;
        bytes.truncate(bytes.len() - rng.below(3) as usize);
        let command = Command { now: rng.below(u64::MAX), batch: bytes.into() };
        let (mut one, mut other) = (KvStore::default(), KvStore::default());
        assert_eq!(one.apply(0, &command), other.apply(0, &command));
        assert_eq!(one.save(), other.save());
    }
    let image = {
        let mut store = KvStore::default();
        store.apply(0, &whole);
        store.save()
    };
    assert!(KvStore::load(&image[..image.len() - 1]).is_none());
}

#[test]
fn keys_expire_by_the_time_in_the_log() {
    let mut store = KvStore::default();
    assert_eq!(ask(&mut store, 1000, Op::Set, &["a", "1", "PX", "100"]), "+OK\r\n");
    assert_eq!(ask(&mut store, 1099, Op::PTtl, &["a"]), ":1\r\n");
    // Another proxy's clock is behind, so the store's time does not advance.
    assert_eq!(ask(&mut store, 500, Op::PTtl, &["a"]), ":1\r\n");
    assert_eq!(ask(&mut store, 500, Op::Time, &[]), "*2\r\n$1\r\n1\r\n$5\r\n99000\r\n");
    assert_eq!(ask(&mut store, 1100, Op::Get, &["a"]), "$-1\r\n");
    assert_eq!(ask(&mut store, 500, Op::Get, &["a"]), "$-1\r\n");
    assert!(store.is_empty());
}

#[test]
fn locks_are_released_by_their_holders_only() {
    let mut store = KvStore::default();
    let mut ask = |now, op, args: &[&str]| ask(&mut store, now, op, args);
    assert_eq!(ask(1, Op::Set, &["lock", "mine", "NX", "PX", "100"]), "+OK\r\n");
    assert_eq!(ask(2, Op::Set, &["lock", "yours", "NX", "PX", "100"]), "$-1\r\n");
    assert_eq!(ask(3, Op::DelIfEq, &["lock", "yours"]), ":0\r\n");
    assert_eq!(ask(4, Op::Set, &["lock", "yours", "IFEQ", "yours", "PX", "100"]), "$-1\r\n");
    assert_eq!(ask(90, Op::Set, &["lock", "mine", "IFEQ", "mine", "PX", "100"]), "+OK\r\n");
    assert_eq!(ask(189, Op::DelIfEq, &["lock", "mine"]), ":1\r\n");
    assert_eq!(ask(189, Op::Exists, &["lock"]), ":0\r\n");
}

#[test]
fn a_scan_returns_each_existing_key_once() {
    let mut store = KvStore::default();
    let keys: BTreeSet<String> = (0..5000).map(|n| format!("key {n}")).collect();
    for key in &keys {
        ask(&mut store, 0, Op::Set, &[key, "1"]);
    }
    let (mut cursor, mut found, mut steps) = ("0".to_string(), BTreeSet::new(), 0);
    loop {
        let reply = ask(&mut store, 0, Op::Scan, &[&cursor, "MATCH", "key*", "COUNT", "50"]);
        let lines: Vec<&str> = reply.split("\r\n").collect();
        // The reply is `*2`, the cursor, the number of keys, and then each key after its length.
        for key in lines[4..].as_chunks::<2>().0 {
            assert!(found.insert(key[1].to_string()), "{} was found again", key[1]);
        }
        cursor = lines[2].to_string();
        steps += 1;
        // Other keys are added and deleted during the scan.
        ask(&mut store, 0, Op::Set, &[&format!("other {steps}"), "1"]);
        ask(&mut store, 0, Op::Del, &[&format!("other {}", steps / 2)]);
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(found, keys);
    assert!(steps >= 100, "{steps}");
}

#[test]
fn patterns() {
    for (pattern, fits, does_not) in [
        ("*", "anything", ""),
        ("a*c", "abbc", "abcd"),
        ("a*b*c", "aXbXbXc", "aXcXb"),
        ("?b", "ab", "b"),
        ("[a-c]x", "bx", "dx"),
        ("[^a-c]x", "dx", "bx"),
        ("[c-a]", "b", "d"),
        ("a\\*", "a*", "ab"),
        ("[\\]]", "]", "\\"),
        ("a[b", "ab", "a"),
    ] {
        let mut store = KvStore::default();
        ask(&mut store, 0, Op::MSet, &[fits, "1", does_not, "1"]);
        let expected = if pattern == "*" { 2 } else { 1 };
        let reply = ask(&mut store, 0, Op::Keys, &[pattern]);
        assert!(reply.starts_with(&format!("*{expected}\r\n")) && reply.contains(fits), "{pattern}: {reply}");
    }
}

#[test]
fn a_sorted_map_behaves_like_a_btree_map() {
    let (mut rng, mut map, mut twin) = (Rng(3), Sorted::new(), BTreeMap::new());
    let mut copies: Vec<(Sorted<u64>, BTreeMap<Place, u64>)> = Vec::new();
    for step in 0..100_000 {
        // The map grows, and then shrinks until it is empty.
        let (key, grows) = (place(rng.below(5000)), step < 60_000);
        match rng.below(4) {
            0 if grows => assert_eq!(map.remove(key), twin.remove(&key)),
            _ if grows => assert_eq!(map.insert(key, step), twin.insert(key, step)),
            _ => {
                let first = twin.first_key_value().map(|(key, _)| *key);
                assert_eq!(map.first().map(|(number, name)| (number, &name[..])), first);
                let key = first.filter(|_| step % 2 == 0).unwrap_or(key);
                assert_eq!(map.remove(key), twin.remove(&key));
            }
        }
        map.prefetch(&[0, key.0, u64::MAX]);
        assert_eq!((map.len(), map.get(key)), (twin.len(), twin.get(&key)));
        if let Some(value) = map.get_mut(key) {
            *value += 1;
            twin.entry(key).and_modify(|value| *value += 1);
        }
        if step % 1000 == 0 {
            copies.push((map.clone(), twin.clone()));
            assert!((0..).map_while(|n| map.nth(n)).eq(map.iter().map(|((_, name), _)| name)));
            assert!(map.rows_from(key.0).map(plain).eq(twin.range((key.0, &[][..])..).map(row)));
        }
    }
    assert!(map.is_empty() && map.first().is_none());
    assert!(copies.iter().all(|(map, twin)| map.iter().map(plain).eq(twin.iter().map(row))));
}

#[test]
fn random_choices_are_uniform() {
    let mut store = KvStore::default();
    KEYS.iter().for_each(|key| drop(ask(&mut store, 0, Op::SAdd, &[&[*key][..], &KEYS].concat())));
    let choices: [(Op, &[&str], usize); 4] = [
        (Op::RandomKey, &[], 6),
        (Op::SPop, &["a"], 6),
        (Op::SRandMember, &["a"], 6),
        (Op::SRandMember, &["a", "3"], 120),
    ];
    for (op, args, outcomes) in choices {
        let mut counts = BTreeMap::<Bytes, u32>::new();
        for slot in 0..200 * outcomes as u64 {
            *counts.entry(store.clone().apply(slot, &batch(0, &[(op, args)])).replies).or_default() += 1;
        }
        assert!(
            counts.len() == outcomes && counts.values().all(|n| (145..255).contains(n)),
            "{op:?}: {counts:?}"
        );
    }
}

/// Replaying an existing log must pop the same members that the client received.
#[test]
fn a_legacy_pop_replays_with_the_same_members() {
    let mut store = KvStore::default();
    ask(&mut store, 0, Op::SAdd, &["s", "a", "b", "c", "d", "e", "f"]);
    assert_eq!(Op::SPopByHash as u8, 60);
    let command = batch(0, &[(Op::SPopByHash, &["s", "3"])]);
    assert_eq!(&store.apply(7, &command).replies[..], b"*3\r\n$1\r\nc\r\n$1\r\nf\r\n$1\r\na\r\n");
}

/// Cursors and snapshots outlive program versions, and replicas of two versions must make the same random choices.
#[test]
fn keys_are_ordered_by_their_routing_hash() {
    let (mut store, mut keys) = (KvStore::default(), KEYS);
    keys.iter().for_each(|key| drop(ask(&mut store, 0, Op::Set, &[key, ""])));
    keys.sort_by_key(|key| Bytes::from(*key).route());
    let cursor = Bytes::from(keys[4]).route().to_string();
    let found = ask(&mut store, 0, Op::Scan, &[&cursor]);
    assert_eq!(found.lines().skip(5).step_by(2).collect::<Vec<_>>(), keys[4..]);
}

#[test]
fn an_outcome_delimits_the_replies_of_each_unit() {
    let mut batch = Vec::new();
    for (resp3, key) in [(false, "none"), (true, "none"), (false, "none")] {
        let mut unit = Unit { resp3, ..Unit::default() };
        unit.push(Op::Get, &[key.as_bytes()]);
        unit.write(&mut batch);
    }
    let outcome = KvStore::default().apply(0, &Command { now: 0, batch: Bytes::from(batch) });
    assert_eq!(&outcome.replies[..], b"$-1\r\n_\r\n$-1\r\n");
    assert_eq!(outcome.ends, [5, 8, 13]);
}

#[test]
fn reads_outside_the_log_give_the_same_replies() {
    let mut store = KvStore::default();
    let writes: &[(Op, &[&str])] =
        &[(Op::Set, &["a", "1"]), (Op::Set, &["b", "2", "PX", "50"]), (Op::SAdd, &["s", "x"])];
    store.apply(0, &batch(1000, writes));
    let reads: &[(Op, &[&str])] =
        &[(Op::Get, &["a"]), (Op::MGet, &["a", "b", "c"]), (Op::Get, &["s"]), (Op::SCard, &["s"])];
    let question = batch(1049, reads);
    let answer = store.ask(&question).expect("nothing is due");
    assert_eq!(answer, store.clone().apply(1, &question));
    // Expiry is decided in log order, so a later read with a slow clock must not find the key again.
    assert_eq!(store.ask(&batch(1050, reads)), None);
    store.apply(1, &batch(1050, &[]));
    let left = store.ask(&batch(1049, &[(Op::Exists, &["a", "b"])])).expect("nothing is due any more");
    assert_eq!(&left.replies[..], b":1\r\n");
    for (op, args) in [(Op::Incr, &["a"][..]), (Op::Ttl, &["a"][..]), (Op::RandomKey, &[][..])] {
        assert_eq!(store.ask(&batch(0, &[(Op::Get, &["a"]), (op, args)])), None, "{op:?}");
    }
}

#[test]
fn the_replies_to_a_batch_are_bounded() {
    let mut store = KvStore::default();
    let long = "x".repeat(4 << 20);
    store.apply(0, &batch(0, &[(Op::Set, &["a", long.as_str()])]));
    let mut many: Vec<(Op, &[&str])> = vec![(Op::Get, &["a"][..]); 100];
    many.push((Op::Set, &["b", "1"]));
    let outcome = store.apply(1, &batch(0, &many));
    assert!(outcome.replies.len() < 80 << 20, "{}", outcome.replies.len());
    // The reads that were not executed get an error, and the write is still executed.
    assert!(outcome.replies.ends_with(b"at a time\r\n+OK\r\n"));
    assert_eq!(ask(&mut store, 0, Op::Get, &["b"]), "$1\r\n1\r\n");
}

#[test]
fn a_value_that_is_named_many_times_makes_no_endless_reply() {
    let mut store = KvStore::default();
    let long = "x".repeat(1 << 20);
    store.apply(0, &batch(0, &[(Op::Set, &["a", long.as_str()]), (Op::HSet, &["h", "h", long.as_str()])]));
    assert!(ask(&mut store, 0, Op::MGet, &["a"; 100]).starts_with("-ERR the reply would be longer"));
    assert!(ask(&mut store, 0, Op::HMGet, &["h"; 100]).starts_with("-ERR the reply would be longer"));
    assert!(ask(&mut store, 0, Op::MGet, &["a"; 3]).starts_with("*3\r\n$1048576"));
    ask(&mut store, 0, Op::SAdd, &["s", "1"]);
    assert_eq!(ask(&mut store, 0, Op::SDiff, &["s", "s", "s"]), "*0\r\n");
}

/// A store with enough keys to enable prefetching.
fn large() -> KvStore {
    let (mut store, value) = (KvStore::default(), "x".repeat(100));
    let keys: Vec<String> = (0..30_000).map(|n| n.to_string()).collect();
    let pairs: Vec<&str> = keys.iter().flat_map(|key| [key.as_str(), &value]).collect();
    ask(&mut store, 0, Op::MSet, &pairs);
    store
}

#[test]
fn a_backup_is_a_snapshot_of_its_start() {
    let mut store = large();
    ask(&mut store, 1, Op::BackupStart, &["b"]);
    let (image, mut backup, mut cursors) = (store.save(), Vec::new(), vec!["0".to_string()]);
    while let Some(cursor) = cursors.last().filter(|cursor| *cursor != "0" || backup.is_empty()) {
        store
            .apply(0, &batch(2, &[(Op::Del, &["7"]), (Op::Append, &["8", "y"]), (Op::PExpire, &["9", "1"])]));
        let read =
            store.ask(&batch(9, &[(Op::BackupRead, &["b", cursor])])).expect("though a key is due").replies;
        let lines: Vec<&[u8]> = read.splitn(4, |byte| *byte == b'\n').collect();
        backup.extend_from_slice(&lines[3][..lines[3].len() - 2]);
        cursors.push(String::from_utf8_lossy(&lines[1][1..]).trim().to_string());
    }
    assert!(image == backup[..] && cursors.len() > 3);
}

#[test]
fn backup_snapshots_expire_and_change_no_outcome() {
    let has = |store: &KvStore, name| {
        store.ask(&batch(0, &[(Op::BackupRead, &[name, "0"])])).expect("it reads").replies.starts_with(b"*")
    };
    let mut store = KvStore::default();
    KEYS[..5].iter().for_each(|name| drop(ask(&mut store, 0, Op::BackupStart, &[name])));
    assert!(!has(&store, "a") && has(&store, "b"), "four are kept");
    let mut restarted = KvStore::load(&store.save()).expect("an image");
    let uses = batch(
        50_000,
        &[(Op::BackupRead, &["b", "0"]), (Op::BackupKeep, &["b", "60000"]), (Op::BackupKeep, &["c", "0"])],
    );
    assert_eq!(store.apply(0, &uses), restarted.apply(0, &uses));
    assert!(!has(&store, "c") && has(&store, "d"));
    ask(&mut store, 60_000, Op::Time, &[]);
    assert!(has(&store, "b") && !has(&store, "d"));
}
