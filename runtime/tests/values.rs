//! Arithmetic errors in rules, timers that take their durations from rows, and the cost of deletions.

use anabranch::Data;
use anabranch::core::id::Req;
use anabranch::core::node::{Layout, Node, NodeIndex, Outbox, Protocol, Reply, Setup, TickArgs};
use anabranch::core::value::Value;
use anabranch::core::wal::{Catalog, RebuildError, Recovered, push_tick};
use anabranch::core::wire::Reader;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A type with its own operator, which the compiler knows nothing about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Cents(pub u64);

impl std::ops::Add for Cents {
    type Output = Cents;
    fn add(self, other: Cents) -> Cents {
        Cents(self.0.saturating_add(other.0))
    }
}

anabranch::protocol! {
    protocol values;
    use crate::values::Cents;
    role node;
    request pay(owner: u64, cents: u64) -> (left: u64) at node;
    request calculate(x: u64, y: u64, list: Vec<u64>) -> () at node;
    request wait(job: u64, ms: u64) -> () at node;

    at node {
        table purse(owner: u64 => cents: u64);
        table paid(owner: u64, cents: u64);
        on pay(req, owner, n), let have = purse[owner].unwrap_or(100) {
            purse(owner, have - n) <+;
            paid(owner, n) <=;
            reply pay(req, have - n) <~;
        }

        table notes(what: String, n: u64);
        notes(String::from("sum"), or_cancel!(1 + x + y)) <= calculate(_, x, y, _);
        notes(String::from("difference"), or_cancel!(x - y)) <= calculate(_, x, y, _);
        notes(String::from("quotient"), or_cancel!(x / y + x % y)) <= calculate(_, x, y, _);
        notes(String::from("shift"), or_cancel!(x << y)) <= calculate(_, x, y, _);
        notes(String::from("power"), or_cancel!(x.pow(n))) <= calculate(_, x, y, _), let Some(n) = u32::try_from(y).ok();
        notes(String::from("place"), or_cancel!(list[y as usize])) <= calculate(_, _, y, list);
        notes(String::from("closure"), or_cancel!(list.iter().map(|n| n - y).max().unwrap_or(0))) <=
            calculate(_, _, y, list);
        notes(String::from("fold"), or_cancel!(list.iter().fold(0, |sum, n| sum + n))) <= calculate(_, .., list);
        notes(String::from("range"), z) <= calculate(_, x, y, _), for z in or_cancel!(y - 1..x.min(3));
        notes(String::from("minus"), or_cancel!((-s).unsigned_abs())) <= calculate(_, x, _, _),
            let Some(s) = i64::try_from(x).ok();
        notes(or_cancel!(String::from("own") + "!"), or_cancel!((Cents(x) + Cents(y)).0)) <= calculate(_, x, y, _);
        notes(String::from("match"), or_cancel!(2 * 3)) <= calculate(_, x, y, _), if or_cancel!(matches!(x - y, 1 | 2));
        notes(String::from("steps"), or_cancel!({ let mut all = 0; for n in &list { all += n * 2; } all })) <=
            calculate(_, .., list);
        view total(or_cancel!(sum(n))) <= notes(_, n);
        reply calculate(req) <~ calculate(req, ..);

        table owed(job: u64 => delay: Duration);
        table late(job: u64);
        owed(job, Duration::from_millis(ms)) <+ wait(_, job, ms);
        reply wait(req) <~ wait(req, ..);
        timer retry(job: u64) after delay while owed(job, delay);
        timer again(job: u64) every delay..delay * 4 while owed(job, delay), if job > 5;
        late(job) <= retry(job);
        late(job + 100) <= again(job);
    }
}

struct World {
    protocol: &'static dyn Protocol,
    node: Box<dyn Node>,
    now_ms: u64,
    asked: u64,
    log: Vec<u8>,
}

/// The responses, and the number of matches with arithmetic errors, with a rule's position.
type Done = (Vec<Reply>, Option<(u64, &'static str)>);

impl World {
    fn new() -> World {
        World::of(values::protocol(), &[])
    }
    fn of(protocol: &'static dyn Protocol, params: &[(&str, i128)]) -> World {
        let layout = Arc::new(Layout::of(&[1]));
        let position = layout.position(NodeIndex(0)).expect("the only node");
        let params = params.iter().map(|(name, n)| (name.to_string(), Value::Int(*n))).collect();
        World {
            protocol,
            node: protocol.node(Setup { params, ..Setup::first(layout, position) }),
            now_ms: 0,
            asked: 0,
            log: Vec::new(),
        }
    }
    fn ask(&mut self, name: &str, args: &[u8]) -> Done {
        self.attempt(name, args).expect("no broken rule")
    }
    fn attempt(&mut self, name: &str, args: &[u8]) -> Result<Done, String> {
        let requests = &self.protocol.requests;
        let tag = requests.iter().find(|r| r.name == name).expect("a request").tag;
        self.asked += 1;
        let req = Req { session: 7, number: self.asked };
        self.node.request(tag, req, &mut Reader::new(args)).expect("its own arguments");
        self.macro_step()
    }
    fn tick(&mut self) -> Done {
        self.macro_step().expect("no broken rule")
    }
    fn macro_step(&mut self) -> Result<Done, String> {
        let mut out = Outbox::default();
        loop {
            self.node
                .tick(&TickArgs { now_ms: self.now_ms, seed: 5 }, &mut out)
                .map_err(|broken| broken.message)?;
            if !self.node.deferred() {
                self.log.append(&mut out.log);
                return Ok((std::mem::take(&mut out.replies), out.lost.take()));
            }
        }
    }
    fn rows(&self, table: &str) -> Vec<Value> {
        self.node.rows(table).expect("a table")
    }
}

fn numbers(all: &[u64]) -> Vec<u8> {
    let mut out = Vec::new();
    all.iter().for_each(|n| n.encode(&mut out));
    out
}

#[test]
fn a_block_does_all_or_nothing() {
    let mut world = World::new();
    let (answers, lost) = world.ask("pay", &numbers(&[1, 30]));
    assert_eq!((answers.len(), lost), (1, None));
    let before = (world.rows("purse"), world.rows("paid"));
    assert_eq!((before.0.len(), before.1.len()), (1, 1));
    // An overdraft underflows, so it gets no response and is not recorded as paid.
    let (answers, lost) = world.ask("pay", &numbers(&[1, 71]));
    assert!(answers.is_empty(), "{answers:?}");
    let (count, place) = lost.expect("it is counted");
    assert!(count > 0 && place.contains("values.rs:"), "{count} at {place}");
    assert_eq!((world.rows("purse"), world.rows("paid")), before);
    assert_eq!(world.ask("pay", &numbers(&[1, 70])).0.len(), 1, "the node goes on");
}

#[test]
fn each_operation_has_a_value_or_gives_nothing() {
    const ALL: [&str; 13] = [
        "sum",
        "difference",
        "quotient",
        "shift",
        "power",
        "place",
        "closure",
        "fold",
        "range",
        "minus",
        "own!",
        "match",
        "steps",
    ];
    let check = |x: u64, y: u64, list: &[u64], missing: &[&str], total: usize| {
        let mut world = World::new();
        let mut args = numbers(&[x, y]);
        list.to_vec().encode(&mut args);
        let (answers, lost) = world.ask("calculate", &args);
        assert_eq!(answers.len(), 1);
        let name = |row: Value| match row {
            Value::Tuple(items) => match &items[0] {
                Value::Str(name) => name.to_string(),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        };
        let found: BTreeSet<String> = world.rows("notes").into_iter().map(name).collect();
        let expected = ALL.iter().filter(|name| !missing.contains(name)).map(|name| name.to_string());
        assert_eq!(found, expected.collect::<BTreeSet<_>>(), "{x}, {y}, {list:?}");
        assert_eq!(world.rows("total").len(), total, "{x}, {y}, {list:?}");
        lost.map_or(0, |(count, _)| count)
    };
    assert_eq!(check(3, 1, &[5, 7], &[], 1), 0);
    // 0 / 0, no first item, 0 - 1; and 0 is neither 1 nor 2.
    assert!(check(0, 0, &[], &["quotient", "place", "range", "match"], 1) >= 3);
    let over = ["sum", "shift", "power", "place", "closure", "fold", "range", "minus", "match", "steps"];
    assert!(check(u64::MAX, 64, &[u64::MAX, 1], &over, 0) >= 7);
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Price {
    currency: u64,
    cents: u64,
}

impl PartialEq<u64> for Price {
    fn eq(&self, cents: &u64) -> bool {
        self.cents == *cents
    }
}

impl PartialOrd<u64> for Price {
    fn partial_cmp(&self, cents: &u64) -> Option<std::cmp::Ordering> {
        self.cents.partial_cmp(cents)
    }
}

anabranch::protocol! {
    protocol till;
    use crate::values::Price;
    role node;
    param factor: u64 = 1;
    request buy(amount: u64) -> (charged: u64) at node;
    request may(spent: u64, more: u64) -> (allowed: bool) at node;
    request book(k: u64, n: u64) -> () at node;
    request offer(currency: u64, cents: u64) -> () at node;
    request below(limit: u64) -> () at node;

    #[allow(arithmetic)]
    at node {
        table sold(charged: u64);
        event price(req => amount * 250) <= buy(req, amount);
        on buy(req, _), let cents = price[req].unwrap_or(0) { sold(cents) <+; reply buy(req, cents) <~; }

        event over(req) <= may(req, spent, more), if spent + more > 100;
        reply may(req, false) <~ over(req);
        reply may(req, true) <~ may(req, ..), !over(req);

        durable table booked(k: u64 => n: u64);
        booked(k, max(n)) <+ book(_, k, n);
        reply book(req) <~ book(req, ..);
        view total(=> sum(n * factor)) <= booked(_, n);
        table share(k: u64, percent: u64);
        share(k, 100 / n) <= booked(k, n);

        table prices(price: Price);
        table cheap(price: Price);
        on offer(req, currency, cents) { prices(Price { currency, cents }) <=; reply offer(req) <~; }
        cheap(p) <= below(_, limit), prices(p), if p < limit;
        reply below(req) <~ below(req, _);
    }
}

#[test]
fn no_effect_follows_from_a_value_that_failed() {
    for (request, args) in [("buy", &[1 << 63][..]), ("may", &[50, u64::MAX])] {
        let error = World::of(till::protocol(), &[]).attempt(request, &numbers(args)).unwrap_err();
        assert!(error.contains("arithmetic error"), "{request}: {error}");
    }
}

#[test]
fn an_overflow_in_a_view_fails_its_input_but_no_recovery() {
    let mut world = World::of(till::protocol(), &[]);
    // A division by zero drops its match.
    assert!(world.ask("book", &numbers(&[1, 0])).1.is_some() && world.rows("share").is_empty());
    world.log.clear();
    world.ask("book", &numbers(&[1, 1 << 63]));
    let error = world.attempt("book", &numbers(&[2, 1 << 63])).unwrap_err();
    assert!(error.contains("would leave a row missing"), "{error}");

    let mut later = World::of(till::protocol(), &[("factor", 2)]);
    later.node.replay(&mut Reader::new(&world.log)).expect("its own log");
    assert!(later.tick().1.is_some() && later.rows("total").is_empty());
    later.ask("book", &numbers(&[1, 3]));
    assert_eq!(later.rows("total"), [Value::tuple([Value::Int(6)])]);
    assert!(later.attempt("book", &numbers(&[1, 1 << 63])).is_err());
}

#[test]
fn a_comparison_with_another_type_sees_all_rows() {
    let mut world = World::of(till::protocol(), &[]);
    for offer in [[1, 5], [1, 900], [2, 7], [3, 8]] {
        world.ask("offer", &numbers(&offer));
    }
    world.ask("below", &numbers(&[100]));
    assert_eq!(world.rows("cheap").len(), 3);
}

#[test]
fn rows_have_their_own_delays() {
    let mut world = World::new();
    world.ask("wait", &numbers(&[1, 50]));
    world.ask("wait", &numbers(&[2, 20]));
    world.ask("wait", &numbers(&[3, u64::MAX]));
    assert_eq!(world.node.next_due_ms(), Some(20));
    for (now_ms, late) in [(20, 1), (50, 2)] {
        world.now_ms = now_ms;
        assert_eq!(world.node.fire_due(now_ms, 10), 1);
        world.tick();
        assert_eq!(world.rows("late").len(), late);
    }
    assert_eq!(world.node.next_due_ms(), Some(u64::MAX));
    // A different delay makes a different timer row. A repeating timer's delay doubles, up to four times the first.
    world.ask("wait", &numbers(&[6, 10]));
    world.ask("wait", &numbers(&[1, 5]));
    assert_eq!(world.node.next_due_ms(), Some(55));
    let mut fired = Vec::new();
    for now_ms in 51..200 {
        world.now_ms = now_ms;
        for _ in 0..world.node.fire_due(now_ms, 10) {
            fired.push(now_ms);
        }
        if world.node.has_input() {
            world.tick();
        }
    }
    assert_eq!(fired, [55, 60, 60, 80, 120, 160]);
}

/// Counts how often it is copied.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Heavy(pub u64);

static COPIES: AtomicU64 = AtomicU64::new(0);

impl Clone for Heavy {
    fn clone(&self) -> Heavy {
        COPIES.fetch_add(1, Ordering::Relaxed);
        Heavy(self.0)
    }
}

anabranch::protocol! {
    protocol rounds;
    use crate::values::Heavy;
    role node;
    request fill(round: u64, rows: u64) -> () at node;
    request begin(round: u64) -> (left: u64) at node;

    at node {
        table past(round: u64, slot: u64 => value: Heavy);
        view arrived(round => count(slot)) <= past(round, slot, _);
        view latest(slot => max(round => v)) <= past(round, slot, v);
        past(round, slot, Heavy(slot)) <= fill(_, round, rows), for slot in 0..rows;
        reply fill(req) <~ fill(req, ..);
        past(before, ..) <- begin(_, round), past(before, slot, _), if before < round && slot < u64::MAX;
        reply begin(req, arrived[round].unwrap_or(0) + u64::from(latest[0].is_some())) <~ begin(req, round);
    }
}

/// Each row of the group triggers the deletion of the whole group.
#[test]
fn a_deleted_group_is_scanned_once() {
    const ROWS: u64 = 500;
    let script = format!(
        "> deploy node=1\n> request fill(1, {ROWS}) at node.0\n> request begin(2) at node.0\n> request begin(1) at node.0\n"
    );
    let output = anabranch::transcript::run(rounds::protocol(), &script).expect("it runs");
    assert!(output.ends_with("reply r3 (0)\n"), "{output}");
    let copies = COPIES.load(Ordering::Relaxed);
    assert!(copies < 50 * ROWS, "{copies}");
}

anabranch::protocol! {
    protocol texts;
    use crate::values::values::node;
    role node;
    param word: String = "hi";
    param sizes: Vec<u64> = vec![1, 2];
    require sizes.into_iter().all(|n| n > 0);
    require sizes.len() == 2;
    request list_texts(x: u64) -> (all: Vec<(String, Option<String>)>) at node;

    at node {
        var first(n: u64, text: String) = (0, "first");
        event text_row(req: Req, text: String, more: Option<String>);
        on list_texts(req, x), if match x { 0 => false, _ => true } && me == crate::values::values::node::new(0) {
            text_row(req, word, Some(if n == 1 { "one" } else { "two" })) <= for n in sizes;
            text_row(req, word + &text, None) <= first(_, text);
        }
        event all(req => collect((text, more))) <= text_row(req, text, more);
        reply list_texts(req, all[req].unwrap_or_default()) <~ list_texts(req, _);
    }
}

#[test]
fn params_texts_and_the_addresses_of_another_protocol() {
    let output =
        anabranch::transcript::run(texts::protocol(), "> deploy node=1\n> request list_texts(1) at node.0\n")
            .expect("it runs");
    assert!(output.contains(r#"[("hi", Some("one")), ("hi", Some("two")), ("hifirst", None)]"#), "{output}");
}

anabranch::protocol! {
    protocol named;
    role node;
    request name(a: String, b: String) -> (first: (String, u64), known: bool, twins: u64) at node;
    request recall(n: u64) -> (pair: (String, u64)) at node;

    at node {
        durable table pairs(n: u64 => pair: (String, u64));
        table wrapped(pair: (String, u64), again: Option<(String, u64)>);
        view lowest(=> min(pair)) <= pairs(_, pair);
        view short(pair: (String, u64));
        short((text, n)) <= pairs(_, (text, n)), if text.len() < 2;
        event given(req: Req, low: String, high: String);
        given(req, a.min(b), a.max(b)) <= name(req, a, b);
        on given(_, low, high) {
            pairs(low.len() as u64, (low, 1)) <=;
            wrapped((low, 1), Some((high, 1))) <=;
        }
        event twins(req => count(pair)) <= given(req, ..), wrapped(pair, Some(pair));
        event known(req) <= given(req, _, high), let pair = (high, 1), short(pair);
        reply name(req, lowest[].unwrap_or_default(), true, twins[req].unwrap_or(0)) <~ known(req);
        reply name(req, pair, false, twins[req].unwrap_or(0)) <~ given(req, ..), lowest(pair), !known(req);
        reply recall(req, pairs[n].unwrap_or_default()) <~ recall(req, n);
    }
}

#[test]
fn tuples_with_texts_are_stored_compared_and_matched() {
    let requests = [r#"name("zz", "yy")"#, r#"name("b", "b")"#, "recall(2)", "recall(3)"];
    let script = String::from_iter(requests.map(|request| format!("> request {request} at node.0\n")));
    let output = anabranch::transcript::run(named::protocol(), &format!("> deploy node=1\n{script}"))
        .expect("it runs");
    let replies = Vec::from_iter(output.lines().filter_map(|line| line.trim().strip_prefix("reply ")));
    let expected =
        [r#"r1 (("yy", 1), false, 0)"#, r#"r2 (("b", 1), true, 1)"#, r#"r3 (("yy", 1))"#, r#"r4 (("", 0))"#];
    assert_eq!(replies, expected);
}

anabranch::protocol! {
    protocol limits;
    role node;
    param first: u64 = 10;
    request set(k: u64, n: u64) -> () at node;
    request nth(all: std::sync::Arc<Vec<u64>>, at: u64) -> (n: u64) at node;
    request cell(all: std::sync::Arc<[u64; 2]>, at: u64) -> (n: u64) at node;

    at node {
        durable var limit(n: u64) = first;
        table used(k: u64 => n: u64);
        used(k, max(n)) <+ set(_, k, n);
        view over(n: u64);
        over(or_cancel!(sum(n) - 10)) <= used(_, n);
        limit(n) <+ set(_, 0, _), over(n);
        reply set(req) <~ set(req, ..);
        reply nth(req, all[i as usize]) <~ nth(req, all, i);
        reply cell(req, all[i as usize]) <~ cell(req, all, i);

        durable var root(n: u64) = first;
        view reach(n: u64);
        reach(n) <= root(n);
        reach(n) <= reach(k), used(k, n);
    }
}

#[test]
fn a_durable_variable_outlives_the_param_that_it_began_with() {
    let mut out = Outbox::default();
    World::of(limits::protocol(), &[])
        .node
        .tick(&TickArgs { now_ms: 0, seed: 0 }, &mut out)
        .expect("it starts");
    let mut later = World::of(limits::protocol(), &[("first", 20)]);
    later.node.replay(&mut Reader::new(&out.log)).expect("its own log");
    later.tick();
    assert_eq!(later.rows("limit"), [Value::tuple([Value::Int(10)])]);
    assert_eq!(later.rows("reach"), later.rows("limit"), "also one that no rule writes, in a recursive view");
}

#[test]
fn an_aggregate_is_blamed_only_for_what_a_tick_shows() {
    let mut world = World::of(limits::protocol(), &[]);
    let lost = [[1, 20], [2, 1], [1, 30], [1, 2]].map(|args| world.ask("set", &numbers(&args)).1.is_some());
    assert_eq!(lost, [false, false, false, true]);
}

#[test]
fn an_index_beyond_a_shared_list_has_no_value() {
    let mut args = Vec::new();
    (vec![1u64], 5u64).encode(&mut args);
    assert!(World::of(limits::protocol(), &[]).ask("nth", &args).1.is_some());
    args.clear();
    ([1u64, 2], 5u64).encode(&mut args);
    assert!(World::of(limits::protocol(), &[]).ask("cell", &args).1.is_some());
}

fn length(text: &str) -> u64 {
    text.len() as u64
}

anabranch::protocol! {
    protocol twice;
    use crate::values::length;
    role store, partitioned;
    request put(s: String) -> () at store routed by (s, length(&s));
    at store {
        reply put(req) <~ put(req, _);
    }
}

/// The test is that the protocol compiles.
#[test]
fn each_part_of_a_routing_may_consume_a_column() {
    let _ = twice::protocol();
}

anabranch::protocol! {
    protocol wide;
    role node;
    request ask(a: u64, b: u64, c: u64, d: u64, e: u64, f: u64) -> (place: u64) at node;
    at node {
        table seen(a: u64, b: u64, c: u64, d: u64, e: u64, f: u64);
        event placed(req: Req, place: u64);
        seen(a, b, c, d, e, f) <= ask(_, a, b, c, d, e, f);
        placed(req, index()) <= ask(req, a, b, c, d, e, f), seen(g, h, i, j, k, l),
            if (a, b, c, d, e, f) == (g, h, i, j, k, l);
        reply ask(req, min(n)) <~ placed(req, n);
    }
}

/// The test is that the protocol compiles.
#[test]
fn bindings_of_thirteen_variables_are_numbered() {
    let _ = wide::protocol();
}

/// A state machine without state.
#[derive(Clone, Debug, Default)]
pub struct Idle;

impl anabranch::core::machine::Machine for Idle {
    type Command = u64;
    type Output = u64;
    fn apply(&mut self, _: u64, command: &u64) -> u64 {
        *command
    }
    fn save(&self) -> anabranch::Bytes {
        "x".into()
    }
    fn load(_: &[u8]) -> Option<Idle> {
        Some(Idle)
    }
}

anabranch::protocol! {
    protocol earlier;
    use crate::values::Idle;
    role node;
    request jump(n: u64) -> () at node;
    request take(who: u64) -> () at node;
    request free(who: u64) -> () at node;
    at node {
        durable machine kv(slot: u64, command: u64) -> (done: u64) = Idle;
        kv.part(n, 1, 0, Bytes::from("x")) <= jump(_, n);
        reply jump(req) <~ jump(req, _);

        durable table owner(=> who: u64);
        owner(max(who)) <+ take(_, who);
        owner(who) <- free(_, who);
        reply take(req) <~ take(req, _);
        reply free(req) <~ free(req, _);
    }
}

anabranch::protocol! {
    protocol later;
    use crate::values::Idle;
    role node;
    request jump(n: u64) -> (who: u64) at node;
    at node {
        durable machine kv(slot: u64, command: u64) -> (done: u64) = Idle;
        kv.load(n, Bytes::from("x")) <= jump(_, n);
        durable var owner(who: u64) = 0;
        reply jump(req, who) <~ jump(req, _), owner(who);
    }
}

/// Recovers the protocol `later` from the WAL that `earlier` wrote for these requests.
fn upgraded(asked: &[&str]) -> Result<World, RebuildError> {
    let (mut world, mut record) = (World::of(earlier::protocol(), &[]), Vec::new());
    for (number, name) in (1..).zip(asked) {
        let tag = world.protocol.requests.iter().find(|r| r.name == *name).expect("a request").tag;
        let (req, mut out) = (Req { session: 7, number }, Outbox::default());
        world.node.request(tag, req, &mut Reader::new(&numbers(&[5]))).expect("a number");
        world.node.tick(&TickArgs { now_ms: 0, seed: 0 }, &mut out).expect("no broken rule");
        push_tick(&mut record, &mut out.log);
    }
    let recovered = Recovered {
        segments: Default::default(),
        incarnation: 2,
        replaced: false,
        snapshot: None,
        records: vec![(1, record)],
        catalogs: vec![(0, Catalog::of(earlier::protocol(), 0).encode())],
        tick: 1,
        cut: None,
        ends: Vec::new(),
    };
    let mut world = World::of(later::protocol(), &[]);
    recovered.rebuild(later::protocol(), 0, world.node.as_mut())?;
    world.tick();
    Ok(world)
}

#[test]
fn a_snapshot_that_came_in_parts_is_not_dropped() {
    assert!(upgraded(&["jump"]).is_err_and(|why| why.to_string().contains("no `kv.part`")));
}

#[test]
fn a_variable_that_was_a_table_has_a_row() {
    for (asked, who) in [(&["take"][..], 5), (&["take", "free"], 0)] {
        assert_eq!(upgraded(asked).expect("it fits").rows("owner"), [Value::tuple([Value::Int(who)])]);
    }
}

/// A key that counts how often it is compared.
#[derive(Clone, Debug, Eq, PartialOrd, Ord, Data)]
pub struct Counted(pub u64);

static COMPARED: AtomicU64 = AtomicU64::new(0);

impl PartialEq for Counted {
    fn eq(&self, other: &Counted) -> bool {
        COMPARED.fetch_add(1, Ordering::Relaxed);
        self.0 == other.0
    }
}

impl std::hash::Hash for Counted {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        state.write_u64(self.0);
    }
}

anabranch::protocol! {
    protocol rising;
    use crate::values::Counted;
    role node;
    request raise(keys: u64, to: u64) -> (rose: u64) at node;
    at node {
        table best(k: Counted => v: Max<u64>);
        event put(k: Counted, v: u64);
        put(Counted(k), v) <= raise(_, keys, v), for k in 0..keys;
        best(k, v) <= put(k, v);
        event rose(n: u64);
        rose(count(k)) <= put(k, _), best(k, now), old best(k, before), if now > before;
        reply raise(req, n) <~ raise(req, ..), rose(n);
    }
}

#[test]
fn an_old_row_is_found_by_its_key_however_many_have_changed() {
    const KEYS: u64 = 2000;
    let script = format!(
        "> deploy node=1\n> request raise({KEYS}, 1) at node.0\n> request raise({KEYS}, 2) at node.0\n"
    );
    let output = anabranch::transcript::run(rising::protocol(), &script).expect("it runs");
    assert!(output.contains(&format!("reply r2 ({KEYS})")), "{output}");
    let compared = COMPARED.load(Ordering::Relaxed);
    assert!(compared < 200 * KEYS, "{compared}");
}

anabranch::protocol! {
    protocol lagging;
    role node;
    request put(k: u64) -> () at node;
    message got(k: u64) to node;
    at node {
        durable table requested(k: u64);
        table acked(k: u64);
        requested(k) <= put(_, k);
        reply put(req) <~ put(req, _);
        view behind(k, to) <= requested(k), node(to), !acked(k);
        timer again(k: u64, to: node) every 200ms while behind(k, to);
        got(k) @ to <~ again(k, to);
        acked(k) <= got(k);
    }
}

#[test]
fn a_transcript_shows_a_view_of_which_a_deployed_node_keeps_no_rows() {
    let show = "> show node.0 behind\n";
    let script = format!(
        "> deploy node=1\n> request put(7) at node.0\n{show}> crash node.0\n> restart node.0\n{show}"
    );
    let output = anabranch::transcript::run(lagging::protocol(), &script).expect("it runs");
    assert_eq!(output.matches("  behind(7, node.0)\n").count(), 2, "{output}");
}

anabranch::protocol! {
    protocol carried;
    role node;
    request put(k: u64) -> () at node;
    message kept(k: u64) to node, logged;
    at node {
        durable table all(k: u64);
        kept(k) @ me <~ put(_, k);
        all(k) <= kept(k);
        reply put(req) <~ put(req, _);
    }
}
const SENDS_KEPT: u32 = line!() - 5;

#[test]
fn a_rule_that_sends_a_logged_message_keeps_its_place() {
    let places = Vec::from_iter(carried::protocol().rule_places.iter().copied().take(3));
    assert!(places.iter().any(|place| place.ends_with(&format!(":{SENDS_KEPT}"))), "{places:?}");
}
