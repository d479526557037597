//! Co-hashing, accepted and refused.

use super::parse;
use crate::accepted::{assuming, cohash_by};
use anabranch_lang::ir::{Protocol, RoleId, Routing};
use anabranch_rewriter::Assumption;
use anabranch_rewriter::cohash::*;
use anabranch_rewriter::routing::Routings;
use anabranch_rewriter::{Outcome, Rewritten};

const TWO_PC: &str = include_str!("../../../protocols/two_pc/src/lib.rs");
const MULTI_PAXOS: &str = include_str!("../../../protocols/multi_paxos/src/lib.rs");

fn shipped(text: &str) -> Protocol {
    anabranch_lang::parse_file(text).remove(0).outcome.protocol.expect("no errors")
}

fn role(p: &Protocol, name: &str) -> RoleId {
    RoleId(p.roles.iter().position(|r| r.name == name).expect("a role") as u32)
}

/// The outcome that `check` expects.
enum Expect<'a> {
    /// Accepted, with these routings of the inputs.
    Holds(&'a [&'a str]),
    /// Refused for this item, with this text at the primary location.
    Refused(&'a str, &'a str),
}
use Expect::{Holds, Refused};

fn check(text: &str, role_name: &str, key: &str, expect: Expect<'_>) {
    let p = parse(text);
    judge(&p, text, role_name, key, expect);
}

fn judge(p: &Protocol, text: &str, role_name: &str, key: &str, expect: Expect<'_>) {
    let got = cohash_by(p, role(p, role_name), key);
    match (got, expect) {
        (Ok(done), Holds(inputs)) => {
            let r = role(p, role_name);
            let written = Routings::written(&done.protocol, r).inputs(&done.protocol);
            let written: Vec<String> = written.into_iter().map(|(n, t)| format!("{n} {t}")).collect();
            assert_eq!(written, inputs, "{text}");
            assert!(done.protocol.role(r).partitioned);
        }
        (Err(refusal), Refused(item, at)) => {
            assert_eq!(refusal.item.to_string(), format!("cohash.{item}"), "{}", refusal.diagnostic);
            let found = refusal.diagnostic.primary.0.source_text().unwrap_or_default();
            assert!(found.contains(at), "at `{found}`: {}", refusal.diagnostic);
            assert!(refusal.diagnostic.help.is_some());
        }
        (Ok(_), Refused(item, _)) => panic!("accepted in spite of {item}: {text}"),
        (Err(refusal), Holds(_)) => panic!("{}\n{text}", refusal.diagnostic),
    }
}

#[test]
fn two_phase_commit() {
    let p = shipped(TWO_PC);
    let expect = Holds(&["prepare by txn", "decide by txn"]);
    judge(&p, TWO_PC, "participant", "txn", expect);
    let expect = ["commit by req", "vote by txn", "ack by txn", "inquire by txn"];
    judge(&p, TWO_PC, "coordinator", "txn", Holds(&expect));
    judge(&p, TWO_PC, "coordinator", "commit.req", Holds(&expect));
    let done = cohash_by(&p, role(&p, "coordinator"), "txn").unwrap();
    assert!(done.protocol.role(role(&p, "coordinator")).shares_fate, "`active` is volatile");
    let done = cohash_by(&p, role(&p, "participant"), "txn").unwrap();
    assert!(!done.protocol.role(role(&p, "participant")).shares_fate, "`prepared` is durable");
}

/// A program of a role `node`, its partner `peer` and the given declarations and rules.
fn node(globals: &str, rules: &str) -> String {
    format!(
        "protocol p; use crate::{{f, M}}; role node; role peer; message out(v: u64) to peer; {globals} at node {{ {rules} }}"
    )
}

const KV: &str =
    "request put(k: u64, v: u64) -> () at node; request get(k: u64) -> (v: Option<u64>) at node;";

#[test]
fn printed_and_read_again() {
    for (text, name, key) in [(TWO_PC, "participant", "txn"), (TWO_PC, "coordinator", "txn")] {
        let p = shipped(text);
        let done = cohash_by(&p, role(&p, name), key).unwrap().protocol;
        let printed =
            anabranch_lang::print::print(&anabranch_lang::driver::settle(&done).expect("a protocol"));
        assert!(printed.contains(&format!("role {name}, partitioned")), "{printed}");
        assert!(printed.contains("routed by txn"), "{printed}");
        let again = parse(&printed);
        let refusal = cohash_by(&again, role(&again, name), key).unwrap_err();
        assert_eq!(refusal.item.to_string(), "cohash.divided");
    }
}

#[test]
fn ranges_are_partitioned_by_their_equality_columns() {
    let requests = "request put(bucket: u64, key: String) -> () at node; \
        request list(bucket: u64, from: String) -> (keys: Vec<String>) at node;";
    let rules = "table objects(bucket: u64, key: String); on put(req, b, k) { objects(b, k) <=; reply put(req) <~; } \
        event page(req => least(100, k)) <= list(req, b, from), objects(b, k), if k > from; \
        reply list(req, page[req].unwrap_or_default()) <~ list(req, ..);";
    let p = parse(&node(requests, rules));
    judge(&p, rules, "node", "bucket", Holds(&["put by bucket", "list by bucket"]));
    assert!(cohash_by(&p, role(&p, "node"), "key").is_err());
}

#[test]
fn votes() {
    let rules = "table votes(b: u64, by: peer); votes(b, v) <= vote(b, v); view n(b => count(v)) <= votes(b, v); \
        view done(b) <= n(b, c), if c >= peer.majority(); out(b) @ v <~ new done(b), peer(v);";
    check(&node("message vote(b: u64, by: peer) to node;", rules), "node", "b", Holds(&["vote by b"]));
    let text = node("message vote(b: u64, by: peer) to node;", rules);
    check(&text, "node", "by", Refused("group", "n(b => count(v))"));
}

#[test]
fn a_store_by_key() {
    let text = node(
        KV,
        "table kv(k: u64 => v: u64); kv(k, v) <+ put(_, k, v); reply put(r) <~ put(r, _, _); reply get(r, kv[k]) <~ get(r, k);",
    );
    check(&text, "node", "k", Holds(&["put by k", "get by k"]));
    // Routing by `v` could give two rows for a key.
    check(&text, "node", "v", Refused("needs", "get(r, k)"));
    let p = parse(&text);
    let by_value = Routings::default().by(&p, role(&p, "node"), "kv", "v").unwrap();
    let refusal = cohash(&p, role(&p, "node"), &by_value).unwrap_err();
    assert_eq!(refusal.item.to_string(), "cohash.value");
}

#[test]
fn a_req_stands_for_the_key_of_its_request() {
    let kv = "table kv(k: u64 => v: u64); event turn(k => choose(r)) <= put(r, k, _); event ok(r) <= turn(k, r), !kv(k, _);
        on ok(r), put(r, k, v) { kv(k, v) <+; reply put(r) <~; } reply put(r) <~ put(r, ..), !ok(r);";
    let with = |more: &str| node(&format!("{KV} message later(r: Req) to node;"), &format!("{kv} {more}"));
    let holds = || Holds(&["put by k", "get by k", "later by r"]);
    check(&with(""), "node", "k", holds());
    // Another argument may be a constant.
    check(&with("ok(r) <= put(r, _, 7);"), "node", "k", holds());
    let waits =
        "table waiting(r: Req); table line(k: u64, r: Req); on get(r, k) { waiting(r) <=; line(k, r) <=; }
        reply get(r, Some(v)) <~ put(_, k, v), line(k, r), waiting(r);";
    check(&with(waits), "node", "k", holds());
    let unnamed = "out(1) @ peer.at(0) <~ put(r, ..), !turn(_, r); line(_, r) <- put(r, ..); waiting(r) <- get.gone(r, _);";
    check(&with(&format!("{waits} {unnamed}")), "node", "k", holds());
    // `seen` has no column that its `Req` determines.
    let seen = "table seen(k: u64, r: Req); seen(k, r) <= put(_, k, _), line(k, _), put(r, k, _); seen(k, r) <= kv(k, _), asker(k, r);
        table asker(k: u64, r: Req); asker(k, r) <= from(k, r); out(1) @ peer.at(0) <~ get(r, _), !seen(_, r);";
    let seen = with(&format!("{waits} {seen}"))
        .replace("message later", "message from(k: u64, r: Req) to node; message later");
    check(&seen, "node", "k", Refused("agree", "seen(_, r)"));
    // No node could compute the partition of these rows.
    check(&with(&format!("durable {waits}")), "node", "k", Refused("needs", "waiting(r)"));
    check(&with("out(1) @ peer.at(0) <~ later(r), ok(r);"), "node", "k", Refused("needs", "later(r)"));
    check(
        &with("out(1) @ peer.at(0) <~ later(r), ok(r);"),
        "node",
        "later by r.__k",
        Refused("value", "later"),
    );
    // The request of another key.
    check(&with("ok(r) <= put(r, _, v), kv(v, _);"), "node", "k", Refused("agree", "kv(v, _)"));
    check(&with("table seen(k: u64, r: Req); seen(v, r) <= get(r, k), kv(k, v);"), "node", "k", holds());
}

#[test]
fn a_function_that_is_passed_by_name_is_assumed_pure() {
    let p = parse(&node(
        KV,
        "table kv(k: u64 => v: u64); kv(k, v) <+ put(_, k, v); reply get(r, kv[k].map(f)) <~ get(r, k);",
    ));
    let trusted = cohash_by(&p, role(&p, "node"), "k").unwrap().justification.assumptions;
    assert!(trusted.contains(&Assumption::Pure { function: "f".into() }), "{trusted:?}");
}

#[test]
fn joined_atoms_have_the_same_routing() {
    let globals = format!("{KV} request shift(a: u64, b: u64) -> () at node;");
    let kv = "table kv(k: u64 => v: u64); kv(k, v) <+ put(_, k, v);";
    let good = format!("{kv} reply get(r, Some(v)) <~ get(r, k), kv(k, v);");
    check(&node(&globals, &good), "node", "k", Holds(&["put by k", "get by k", "shift by req"]));
    let bad = format!("{kv} kv(b, v) <+ shift(_, a, b), kv(a, v), !kv(b, _);");
    check(&node(&globals, &bad), "node", "k", Refused("agree", "kv"));
    check(
        &node(&globals, &format!("{kv} kv(b, v) <+ shift(_, a, b), kv(a, v);")),
        "node",
        "k",
        Refused("head", "kv(b, v)"),
    );
    check(
        &node(&globals, &format!("{kv} out(v) @ p <~ shift(_, a, b), kv(a, v), !kv(b, _), peer(p);")),
        "node",
        "k",
        Refused("agree", "kv"),
    );
    check(
        &node(&globals, &format!("{kv} out(kv[b].unwrap_or(0)) @ p <~ shift(_, a, b), kv(a, _), peer(p);")),
        "node",
        "k",
        Refused("agree", "kv"),
    );
    // Equal by a condition: at the boundary.
    let meets = format!("{kv} out(v) @ p <~ shift(_, a, b), kv(a, v), !kv(b, 7), if a == b, peer(p);");
    check(&node(&globals, &meets), "node", "k", Holds(&["put by k", "get by k", "shift by a"]));
}

#[test]
fn heads_are_routed_like_their_readers() {
    let g = "message m(id: u64, v: u64) to node; message q(v: u64) to node;";
    check(
        &node(g, "table seen(v: u64); seen(v) <= m(_, v); out(v) @ p <~ new seen(v), peer(p);"),
        "node",
        "v",
        Holds(&["m by v", "q by v"]),
    );
    let by_id = |rules: &str, item: &str| {
        let text = node(g, rules);
        let p = parse(&text);
        let given = Routings::default().by(&p, role(&p, "node"), "m", "id").unwrap();
        let refusal = cohash(&p, role(&p, "node"), &given).unwrap_err();
        assert_eq!(refusal.item.to_string(), format!("cohash.{item}"), "{}", refusal.diagnostic);
    };
    // Two ids with one value would send it twice.
    by_id("table seen(v: u64); seen(v) <= m(_, v); out(v) @ p <~ new seen(v), peer(p);", "needs");
    by_id("table seen(v: u64); seen(v) <= m(_, v); out(v) @ p <~ q(v), seen(v), peer(p);", "needs");
    // Unread tables, and events that rules read alone, need no routing.
    let text =
        node(g, "table log(v: u64); log(v) <= m(_, v); event e(v) <= m(_, v); out(v) @ p <~ e(v), peer(p);");
    check(&text, "node", "id", Holds(&["m by id", "q by v"]));
    // Deletions without the key.
    let table = "table t(k: u64, v: u64); t(k, v) <= m(k, v); out(v) @ p <~ m(k, _), t(k, v), peer(p);";
    check(&node(g, &format!("{table} t(k, _) <- m(k, 0);")), "node", "k", Holds(&["m by id", "q by v"]));
    check(&node(g, &format!("{table} t(_, v) <- q(v);")), "node", "k", Refused("head", "t(_, v)"));
    check(&node(g, &format!("{table} t(k, v) <- q(v), t(k, v);")), "node", "k", Refused("needs", "q(v)"));
}

#[test]
fn forget_rules_may_miss_their_events() {
    let g = "message m(id: u64, v: u64) to node; message q(v: u64) to node;";
    let table = "table t(k: u64, v: u64); t(k, v) <= m(k, v); out(v) @ p <~ m(k, _), t(k, v), peer(p);";
    let reads_rows = node(g, &format!("{table} forget t(k, v) <- q(x), t(k, v), if v < x;"));
    check(&reads_rows, "node", "k", Holds(&["m by id", "q to all"]));
    // One partition may read rows that were written after another has seen `q`.
    let p = parse(&reads_rows);
    let assumed = cohash_by(&p, role(&p, "node"), "k").expect("it holds").justification.assumptions;
    assert!(matches!(assumed[..], [Assumption::Late { .. }]), "{assumed:?}");
    check(&node(g, &format!("{table} forget t(k, _) <- q(k);")), "node", "k", Holds(&["m by id", "q by v"]));
    // Its other atoms must be co-located.
    let two = format!(
        "{table} table u(k: u64, v: u64); u(k, v) <= m(k, v); out(v) @ p <~ m(k, _), u(k, v), peer(p); forget t(k, v) <- q(x), t(k, v), !u(x, v);"
    );
    check(&node(g, &two), "node", "k", Refused("agree", "u(x, v)"));
    // The message is sent to all partitions, but another rule reads it too.
    let text = node(
        g,
        "table t(k: u64, v: u64); t(k, v) <= m(k, v); forget t(k, v) <- q(x), t(k, v), if v < x; out(v) @ p <~ q(v), peer(p);",
    );
    let p = parse(&text);
    let mut given = Routings::default().by(&p, role(&p, "node"), "m", "id").unwrap();
    given.0.insert(anabranch_rewriter::routing::find(&p, role(&p, "node"), "q").unwrap(), Routing::All);
    let refusal = cohash(&p, role(&p, "node"), &given).unwrap_err();
    assert_eq!(refusal.item.to_string(), "cohash.all");
    assert_eq!(refusal.diagnostic.primary.0.source_text().unwrap(), "q(v)");
}

#[test]
fn groups_determine_the_key() {
    let g = "message ask(k: u64, c: u64) to node;";
    let won = |head: &str| {
        format!("table want(k: u64, c: u64); want(k, c) <= ask(k, c); table won(k: u64, c: u64); {head}")
    };
    let good = won("event grant(k, choose(c)) <= ask(k, _), want(k, c); out(c) @ p <~ grant(_, c), peer(p);");
    check(&node(g, &good), "node", "k", Holds(&["ask by k"]));
    let bad = won("event grant(choose(c)) <= ask(k, _), want(k, c); out(c) @ p <~ grant(c), peer(p);");
    check(&node(g, &bad), "node", "k", Refused("group", "grant(choose(c))"));
    let bad = won(
        "event grant(k, choose(c)) <= ask(k, _), want(k, c); out(c) @ p <~ grant(_, c), peer(p); view n(count(c)) <= want(_, c); out(n) @ p <~ new n(n), peer(p);",
    );
    check(&node(g, &bad), "node", "k", Refused("group", "n(count(c))"));
}

#[test]
fn edges_determine_the_key() {
    let g = "message m(k: u64, v: u64) to node;";
    let with = |edge: &str| {
        let t = "table t(k: u64, v: u64); t(k, v) <= m(k, v); view big(k) <= t(k, v), if v > 3;";
        node(g, &format!("{t} out(1) @ p <~ {edge}, peer(p);"))
    };
    for edge in ["new t(k, _)", "new (t(k, v), if v > 0)", "new big(k)", "new t(3, v)"] {
        check(&with(edge), "node", "k", Holds(&["m by k"]));
    }
    // Each partition would fire the edge for its own first row.
    for (edge, at) in [
        ("new t(_, v)", "t(_, v)"),
        ("new t(_, _)", "t(_, _)"),
        ("new (t(_, v), if v > 0)", "t(_, v)"),
        ("new big(_)", "big(_)"),
    ] {
        check(&with(edge), "node", "k", Refused("group", at));
    }
}

#[test]
fn routings_cannot_fail() {
    let kv = "table kv(k: u64 => v: u64); kv(k, max(v)) <+ put(_, k, v); reply put(r) <~ put(r, ..);";
    let get = |rules: &str| node(KV, &format!("{kv} {rules}"));
    check(
        &get("reply get(r, kv[100 / k]) <~ get(r, k);"),
        "node",
        "put.k",
        Holds(&["put by k", "get by (100 / k)"]),
    );
    let total = "reply get(r, kv[k / 2]) <~ get(r, k), if k > 0; reply get(r, None) <~ get(r, 0);";
    check(&get(total), "node", "put.k", Holds(&["put by k", "get by (k / 2)"]));
    let dropped = "reply get(r, kv[k]) <~ get(r, k); table u(k: u64); u((k, 1 / v).0) <= put(_, k, v);";
    check(&get(dropped), "node", "put by (k, 1 / v).0", Refused("total", "u((k"));
    for key in ["100 / k", "k - 1", "k % k"] {
        let guarded =
            format!("reply get(r, kv[{key}]) <~ get(r, k), if k > 0; reply get(r, None) <~ get(r, 0);");
        check(&get(&guarded), "node", "put.k", Refused("total", "reply get"));
    }
}

#[test]
fn timers_carry_the_key() {
    let g = "message ask(k: u64, c: u64) to node;";
    let t = "table want(k: u64, c: u64); want(k, c) <= ask(k, c); want(k, c) <- ask(k, 0), want(k, c);";
    let good = format!(
        "{t} timer again(k: u64) every 100ms while want(k, _); out(c) @ p <~ again(k), want(k, c), peer(p);"
    );
    check(&node(g, &good), "node", "k", Holds(&["ask by k"]));
    let bad =
        format!("{t} timer again(c: u64) every 100ms while want(_, c); out(c) @ p <~ again(c), peer(p);");
    check(&node(g, &bad), "node", "k", Refused("timer", "again"));
    let bad = format!("{t} timer pulse every 100ms; out(1) @ p <~ pulse(), peer(p);");
    check(&node(g, &bad), "node", "k", Refused("timer", "pulse"));
}

#[test]
fn an_alarm_depends_on_a_row_of_its_partition() {
    let with = |body: &str| {
        let rules = "table want(k: u64); want(k) <= ask(k, _); view alarm(why: String);";
        node("message ask(k: u64, c: u64) to node;", &format!("{rules} alarm(String::new()) <= {body};"))
    };
    check(&with("want(7)"), "node", "k", Holds(&["ask by k"]));
    check(&with("node(_), !want(7)"), "node", "k", Refused("same", "alarm"));
}

#[test]
fn relations_that_are_the_same_in_every_partition() {
    let g = "message ask(k: u64, c: u64) to node;";
    let t = "table want(k: u64, c: u64); want(k, c) <= ask(k, c); table known(c: peer, x: u64); known(c, 1) <= peer(c); view pairs(c) <= known(c, x), if x > 0;";
    check(
        &node(g, &format!("{t} out(c) @ p <~ ask(k, _), want(k, c), pairs(p);")),
        "node",
        "k",
        Holds(&["ask by k"]),
    );
    let edge = format!("{t} out(c) @ p <~ ask(k, _), want(k, c), pairs(p); out(1) @ p <~ new pairs(p);");
    check(&node(g, &edge), "node", "k", Refused("same", "pairs(p)"));
    let mixed = format!("{t} want(5, 5) <= peer(_); out(c) @ p <~ ask(k, _), want(k, c), pairs(p);");
    check(&node(g, &mixed), "node", "k", Refused("same", "want(5, 5)"));
}

#[test]
fn obstacles_to_every_key() {
    let g = "message ask(k: u64, c: u64) to node;";
    let t =
        "table want(k: u64, c: u64); want(k, c) <= ask(k, c); out(c) @ p <~ ask(k, _), want(k, c), peer(p);";
    check(&node(g, t), "node", "k", Holds(&["ask by k"]));
    check(
        &node(g, &format!("{t} durable table kept(k: u64); kept(k) <= start(_), want(k, _);")),
        "node",
        "k",
        Refused("start", "start(_)"),
    );
    check(
        &node(g, &format!("{t} out(now_ms()) @ p <~ ask(k, 9), want(k, _), peer(p);")),
        "node",
        "k",
        Refused("clock", "now_ms"),
    );
    let machine = "machine m(slot: u64, v: u64) -> (done: u64) = M; m(k, c) <= ask(k, c);";
    check(&node(g, &format!("{t} {machine}")), "node", "k", Refused("machine", "m"));
    let shared = "var top(x: Max<u64>); top(c) <= ask(_, c); out(x) @ p <~ ask(_, 1), top(x), peer(p);";
    check(&node(g, &format!("{t} {shared}")), "node", "k", Refused("needs", "top(x)"));
}

#[test]
fn endless_steps_and_one_shot_timers() {
    let g = "message ask(k: u64, c: u64) to node;";
    let t =
        "table want(k: u64, c: u64); want(k, c) <= ask(k, c); out(c) @ p <~ ask(k, _), want(k, c), peer(p);";
    check(
        &node(g, &format!("{t} want(k, c + 1) <+ new want(k, c);")),
        "node",
        "k",
        Refused("ends", "want(k, c + 1)"),
    );
    let fate = |schedule: &str| {
        let rules = t.replace("table", "durable table");
        let text = node(
            g,
            &format!(
                "{rules} timer late(k: u64) {schedule} 1s while want(k, _); out(k) @ p <~ late(k), peer(p);"
            ),
        );
        let p = parse(&text);
        cohash_by(&p, role(&p, "node"), "k").unwrap().protocol.role(role(&p, "node")).shares_fate
    };
    assert!(fate("after"));
    assert!(!fate("every"));
}

#[test]
fn forget_rules_with_negation() {
    let program = |unless: &str| {
        format!(
            "protocol p; role node; request put(k: u64) -> () at node; at node {{ table kv(k: u64); table pinned(k: u64); \
             kv(k) <= put(_, k); pinned(k) <= put(_, k), old kv(k); reply put(r) <~ put(r, k), kv(k); forget kv(k) <- put(_, k), {unless}; }}"
        )
    };
    check(&program("!pinned(k)"), "node", "k", Holds(&["put by k"]));
    check(&program("!pinned(0)"), "node", "k", Refused("agree", "pinned(0)"));
}

#[test]
fn ordered_inputs() {
    let program = |own: &str, sender: &str| {
        format!(
            "protocol p; role feeder{sender}; role node; message feed(k: u64) to feeder{}; message unit(k: u64) to node, ordered; \
             message out(v: u64) to feeder{}; request get(k: u64) -> () at node; \
             at feeder {{ table s(k: u64); s(k) <= feed(k); unit(k) @ n <~ new s(k), node(n); }} \
             at node {{ table seen(k: u64); seen(k) <= unit(k); out(k) @ p <~ new seen(k), feeder(p); {own} }}",
            if sender.is_empty() { "" } else { " routed by k" },
            if sender.is_empty() { "" } else { " routed by v" },
        )
    };
    let own = "reply get(r) <~ get(r, k), seen(k);";
    check(&program("", ""), "node", "k", Refused("ordered", "unit(k) @ n"));
    check(&program(own, ", partitioned, held"), "node", "k", Holds(&["unit by k", "get by k"]));
    let reports = program(own, ", partitioned, held")
        .replace("at feeder { ", "at feeder { durable event told(k: u64); told(k) <= feed(k); ");
    check(&reports, "node", "k", Refused("ordered", "unit(k) @ n"));
    check(&program(own, ", partitioned"), "node", "k", Refused("ordered", "unit(k) @ n"));
    check(&program(own, ""), "node", "k", Refused("ordered", "unit(k) @ n"));
    let alone = program("", "").replace("request get(k: u64) -> () at node;", "");
    check(&alone, "node", "k", Holds(&["unit by k"]));
    // One unit of the original derives the message twice, so it may arrive twice, unless it is declared `once`.
    let same = alone.replace("out(k) @ p <~ new seen(k)", "out(7) @ p <~ new seen(k)");
    check(&same, "node", "k", Holds(&["unit by k"]));
    let once = same.replace("out(v: u64) to feeder;", "out(v: u64) to feeder, once;");
    check(&once, "node", "k", Refused("ordered", "out(7) @ p"));
    // A partitioned sender may only stream to a receiver that is partitioned by the same key.
    check(&alone, "feeder", "k", Refused("ordered", "unit(k) @ n"));
    let both = alone
        .replace("role node;", "role node, partitioned;")
        .replace("unit(k: u64) to node,", "unit(k: u64) to node routed by k,");
    check(&both, "feeder", "k", Holds(&["feed by k", "out by v"]));
    let other = alone
        .replace("role node;", "role node, partitioned;")
        .replace("unit(k: u64) to node,", "unit(k: u64) to node routed by k / 2,");
    check(&other, "feeder", "k", Refused("ordered", "unit(k) @ n"));
}

#[test]
fn ordered_outputs() {
    let program = |sender: &str, receiver: &str, sends: &str, takes: &str| {
        format!(
            "protocol p; role node, shares fate{sender}; role r of node, shares fate{receiver}; role q of node, shares fate; role peer; \
             message set(k: u64) to node; message m(k: u64) to r{}, ordered; message n(k: u64) to q, ordered; message out(k: u64) to peer; \
             at node {{ event later(k: u64); later(k) <+ set(k); m(k) @ me <~ set(k); {sends} }} \
             at r {{ {takes} }} at q {{ var last(k: u64) = 0; last(max(k)) <+ n(k); }}",
            if receiver.is_empty() { "" } else { " routed by k" },
        )
    };
    let by_key = "table seen(k: u64); seen(k) <= m(k); out(k) @ p <~ new seen(k), peer(p);";
    let across = "var last(k: u64) = 0; last(max(k)) <+ m(k); out(k) @ p <~ m(_), last(k), peer(p);";
    let (holds, refused) = (|| Holds(&["set by k"]), || Refused("ordered", "@ me <~"));
    let (second_tick, second_receiver) = ("m(k) @ me <~ later(k);", "n(k) @ me <~ set(k);");
    check(&program(", held", "", "", across), "node", "k", holds());
    // Effects that are not held reveal that one key was set before the other.
    for (declared, shows) in [
        ("call store(k: u64) -> () at node;", "store(k) <~ set(k);"),
        ("", "durable event told(k: u64); told(k) <= set(k);"),
    ] {
        let shown =
            program(", held", "", shows, across).replace("role peer;", &format!("role peer; {declared}"));
        check(&shown, "node", "k", refused());
    }
    check(&program(", held", "", second_tick, across), "node", "k", refused());
    check(&program(", held", "", second_tick, by_key), "node", "k", holds());
    check(&program(", held", "", second_receiver, by_key), "node", "k", refused());
    for sender in ["", ", held"] {
        check(&program(sender, ", partitioned", "", by_key), "node", "k", holds());
        check(&program(sender, ", partitioned", "", across), "node", "k", refused());
    }
    // A client could observe the later of two keys without the earlier one.
    let asked =
        program("", ", partitioned", "", &format!("{by_key} reply get(req) <~ get(req, k), seen(k);"))
            .replace("message set", "request get(k: u64) -> () at r routed by k; message set");
    check(&asked, "node", "k", refused());

    // Receivers that get several streams by another key, or that pass a stream on.
    let several =
        program(", held, partitioned", "", "", by_key).replace("to node;", "to node routed by k / 2;");
    check(&several, "r", "k", refused());
    check(&program("", "", "", by_key), "r", "k", Holds(&["m by k"]));
    check(
        &program("", "", "", "n(k) @ me <~ m(k);").replace("role r of node,", "role r of node, held,"),
        "r",
        "k",
        refused(),
    );
}

/// The candidate keys of a role in order. Refused keys have the item, and the source text at the refusal.
fn keys(p: &Protocol, name: &str) -> Vec<String> {
    let line = |c: Candidate| match c.verdict {
        Ok(_) => c.key,
        Err(e) => {
            let text = e.diagnostic.primary.0.source_text().unwrap_or_default();
            let others: usize = c.also.len();
            format!("{} and {others} more: {} at {text}", c.key, e.item)
        }
    };
    find_keys(p, role(p, name)).into_iter().map(line).collect()
}

#[test]
fn keys_found() {
    let p = shipped(TWO_PC);
    assert_eq!(keys(&p, "participant")[0], "txn");
    let coordinator = keys(&p, "coordinator");
    assert_eq!(coordinator[0], "txn");
    assert!(coordinator[1..].iter().all(|k| k.contains("cohash.")), "{coordinator:?}");
    let p = shipped(MULTI_PAXOS);
    for (role, why) in [
        ("proposer", "cohash.needs at timeout(delay)"),
        ("acceptor", "cohash.start at replaced()"),
        ("replica", "cohash.machine at kv"),
    ] {
        let refused = keys(&p, role);
        assert!(refused.len() == 1 && refused[0].ends_with(&format!(" more: {why}")), "{refused:?}");
    }
    // Pairs come before their columns.
    let p = parse(&node(
        "message m(a: u64, b: peer) to node;",
        "table t(a: u64, b: peer); t(a, b) <= m(a, b); out(a) @ p <~ m(a, b), !old t(a, b), peer(p);",
    ));
    assert_eq!(keys(&p, "node"), ["(a, b)", "a", "b"]);
}

#[test]
fn by_the_coarser_value() {
    let text = include_str!("../../../benches/paper/src/micro/dependencies.rs");
    let p = shipped(text);
    judge(&p, text, "replica", "hash", Holds(&["store by digest(&payload)"]));
    let done = cohash_by(&p, role(&p, "replica"), "hash").unwrap();
    assert_eq!(done.justification.title, "dependencies: partition replica, store by digest(&payload)");
    assert!(done.justification.assumptions.contains(&Assumption::Pure { function: "digest".into() }));
    // Routing by the finer value would separate two payloads with the same hash.
    judge(&p, text, "replica", "hashed.payload", Refused("group", "first("));
    assert_eq!(keys(&p, "replica")[0], "hash");
    let text = include_str!("../../../benches/paper/src/micro/cohash.rs");
    judge(&shipped(text), text, "replica", "req", Holds(&["store by req"]));
    let text = include_str!("../../../protocols/voting/src/lib.rs");
    judge(&shipped(text), text, "leader", "ballot", Holds(&["propose by req", "vote by ballot"]));
    judge(&shipped(text), text, "participant", "ballot", Holds(&["ask by ballot"]));
}

#[test]
fn dependencies_of_relations() {
    let g = "message m(v: u64) to node; message q(v: u64) to node;";
    let t = "table s(h: u64, v: u64); s(f(&v), v) <= m(v); table u(h: u64, v: u64); u(f(&v), v) <= q(v);";
    // They join on `v` and are routed by `h`.
    let good = format!("{t} view both(h, v) <= s(h, v), u(_, v); out(v) @ p <~ new both(_, v), peer(p);");
    check(&node(g, &good), "node", "h", Holds(&["m by f(&v)", "q by f(&v)"]));
    let other = good.replace("u(f(&v), v) <= q(v)", "u(f(&v) + 1, v) <= q(v)");
    check(&node(g, &other), "node", "h", Holds(&["m by f(&v)", "q by f(&v)"]));
    let text = node(g, &other);
    let p = parse(&text);
    let node = role(&p, "node");
    let given = Routings::default().by(&p, node, "s", "h").and_then(|r| r.by(&p, node, "u", "h")).unwrap();
    let refusal = cohash(&p, node, &given).unwrap_err();
    assert_eq!(refusal.item.to_string(), "cohash.agree", "{}", refusal.diagnostic);
    // A dependency through a table whose rows never change.
    let g = "message own(k: u64, s: u64) to node; message m(s: u64, k: u64, v: u64) to node; message q(s: u64, k: u64) to node;";
    let t = "durable table owner(s: u64, k: u64 => r: u64); owner(s, k, s) <= own(k, s); table data(k: u64, s: u64, v: u64); \
        data(k, s, v) <= m(s, k, v), owner(s, k, _); out(v) @ p <~ q(s, k), data(k, s, v), peer(p);";
    check(&self::node(g, t), "node", "s", Holds(&["own by s", "m by s", "q by s"]));
}

#[test]
fn reading_partition_numbers_is_refused() {
    let g = "message ask(k: u64, c: u64) to node;";
    let t =
        "table want(k: u64, c: u64); want(k, c) <= ask(k, c); out(c) @ p <~ ask(k, _), want(k, c), peer(p);";
    let own = format!("{t} out(partition) @ p <~ ask(k, 9), want(k, _), peer(p);");
    check(&node(g, &own), "node", "k", Refused("place", "partition"));
    let own = own.replace("out(partition)", "out(format!(\"{partition}\").len() as u64)");
    check(&node(g, &own), "node", "k", Refused("place", "partition"));
    for (hidden, at) in
        [("(1..partition).count() as u64", "(1..partition)"), ("(node).partitions()", "(node)")]
    {
        let own = format!("{t} out({hidden}) @ p <~ ask(k, 9), want(k, _), peer(p);");
        check(&node(g, &own), "node", "k", Refused("place", at));
    }
    let many = format!("{t} out(node.partitions()) @ p <~ ask(k, 9), want(k, _), peer(p);");
    check(&node(g, &many), "node", "k", Refused("place", "node.partitions()"));
    let other = format!("{t} out(peer.partitions()) @ p <~ ask(k, 9), want(k, _), peer(p);");
    check(&node(g, &other), "node", "k", Holds(&["ask by k"]));
}

/// A variable that a format string captures counts as a column too.
#[test]
fn keys_in_format_strings() {
    let text = node(
        "message put(a: u64, b: u64) to node;",
        "table t(x: String); t(format!(\"{b}-{}\", a)) <= put(a, b);",
    );
    let p = parse(&text);
    let routed =
        Routings::default().by(&p, role(&p, "node"), "put", "format!(\"{b}-{}\", a)").expect("a routing");
    let Some(Routing::By(e)) = routed.0.values().next() else { panic!("by an expression") };
    assert_eq!(e.vars, ["b", "a"]);
}

/// If no input can carry a `Req`, this partition received the request, whatever lists and functions the `Req` passed
/// through.
#[test]
fn stored_requests_are_answered_by_their_own_partition() {
    let rules = "table waiting(k: u64, req: Req); waiting(k, r) <= get(r, k); timer late(k: u64, r: Req) every 1s while waiting(k, r); \
        reply put(r) <~ put(r, ..); event turn(k => collect(r)) <= put(_, k, _), waiting(k, r); \
        reply get(r, None) <~ late(_, r); reply get(r, Some(v)) <~ put(_, k, v), turn(k, all), for r in all;";
    check(&node(KV, rules), "node", "k", Holds(&["put by k", "get by k"]));
    let reported = format!("{KV} message join(k: u64, r: Req) to node;");
    let joined = format!("{rules} waiting(k, r) <= join(k, r);");
    check(&node(&reported, &joined), "node", "k", Refused("answers", "reply get(r, None)"));
    // Every partition has a copy of the sequencer's requests, so two partitions may respond.
    let globals = "role order of node, sequencer; request ask(x: u64) -> (v: u64) at order; message tell(k: u64) to node; \
        at order { replicated table open(r: Req); open(r) <= ask(r, _); }";
    let p = parse(&node(globals, "reply ask(r, k) <~ tell(k), open(r);"));
    let done = cohash_by(&p, role(&p, "node"), "k").unwrap_or_else(|r| panic!("{}", r.diagnostic));
    let assumed = done.justification.assumptions;
    assert!(assumed.iter().any(|a| a.to_string().contains("answers a request only once")), "{assumed:#?}");
}

/// A row that is absent from its own partition is absent from all others too, so a timer over an absence would fire in
/// each.
#[test]
fn an_absence_belongs_to_no_partition() {
    let seen = "table seen(c: peer); seen(c) <= hello(c);";
    let text = |rules: &str| node("message hello(c: peer) to node;", &format!("{seen} {rules}"));
    let everywhere = "timer nag(c: peer) every 1s while peer(c), !seen(c); out(1) @ c <~ nag(c);";
    check(&text(everywhere), "node", "c", Refused("same", "out(1) @ c"));
    let placed = "timer nag(c: peer) every 1s while seen(c); out(1) @ c <~ nag(c);";
    check(&text(placed), "node", "c", Holds(&["hello by c"]));
}

#[test]
fn partitions_call_under_their_own_keys() {
    let rules = "table t(k: u64 => v: u64); on put(r, k, v) { t(k, v) <+; note(k) <~; reply put(r) <~; } \
        on note.done(_) {} on note.failed(..) {} reply get(r, t[k]) <~ get(r, k);";
    let program = node(&format!("{KV} call note(k: u64) -> () at node;"), rules);
    check(&program, "node", "k", Holds(&["put by k", "get by k"]));
    let other =
        program.replace("note(k) <~", "note(v) <~").replace("on note.done(_) {}", "t(k, _) <- note.done(k);");
    check(&other, "node", "k", Refused("calls", "note(v)"));
}

/// After `routed by`, Rust would infer an `i32` here, and larger keys would be looked up in the wrong partition.
#[test]
fn a_key_has_a_type_of_its_own() {
    let program = |key: &str| {
        parse(&format!(
            "protocol p; role s; request put(k: u64) -> () at s; request get(name: String) -> (found: bool) at s;
            at s {{ table keys(k: u64); keys(k) <= put(_, k); reply put(r) <~ put(r, _);
            event e(r: Req, k: u64); e(r, {key}) <= get(r, name); reply get(r, true) <~ e(r, k), keys(k); }}"
        ))
    };
    let holds = |p: Protocol| cohash_by(&p, role(&p, "s"), "keys.k").is_ok();
    for (typed, untyped) in [
        ("name.parse::<u64>().unwrap_or(0)", "name.parse().unwrap_or(0)"),
        ("u64::from(name.is_empty())", "From::from(name.is_empty())"),
    ] {
        assert!(holds(program(typed)), "{typed}");
        assert!(!holds(program(untyped)), "{untyped}");
    }
    // 254 or 255 in the rule, and below 0 in the routing.
    for (one, typed) in [("1u8", true), ("1", false)] {
        let key = format!("!(if x {{ {one} }} else {{ 0 }})");
        let p = parse(&format!(
            "protocol p; role s; request put(x: bool) -> () at s; request get(k: u8) -> (v: Option<bool>) at s;
            at s {{ table t(k: u8 => b: bool); t({key}, true) <= put(_, x); reply put(r) <~ put(r, _); reply get(r, t[k]) <~ get(r, k); }}"
        ));
        let refusal = cohash_by(&p, role(&p, "s"), &format!("put by {key}")).err();
        assert_eq!(refusal.is_none(), typed, "{key}");
        assert_eq!(
            refusal
                .is_some_and(|refusal| refusal.diagnostic.message.contains("is inferred from its context")),
            !typed,
            "{key}"
        );
    }
}

const KEPT: &str = "durable table t(k: u64 => c: u64); t(k, min(c)) <= ask(_, k, c), !old t(k, _);";
const ASK: &str = "request ask(k: u64, c: u64) -> () at node;";

/// The role with a durable table and these rules, partitioned.
#[track_caller]
fn by_k(globals: &str, rules: &str) -> Rewritten {
    let p = parse(&node(&format!("{ASK} {globals}"), &format!("{KEPT} {rules}")));
    cohash_by(&p, RoleId(0), "k").unwrap_or_else(|refusal| panic!("{}", refusal.diagnostic))
}

#[test]
fn a_start_may_act_on_each_key() {
    assert!(by_k("", "out(c) @ p <~ start(_), t(_, c), peer(p);").protocol.roles[0].shares_fate);
    let refused =
        |rules: &str, item, at| check(&node(ASK, &format!("{KEPT} {rules}")), "node", "k", Refused(item, at));
    // Each of these is unsound, because all keys share the tick of `start`.
    let u = "table u(k: u64 => x: u64);";
    refused(&format!("{u} u(k, index(k)) <= start(_), t(k, _);"), "start", "start(_)");
    refused(&format!("{u} on start(_), let x = random() {{ u(k, x) <= t(k, _); }}"), "start", "start(_)");
    let once = node(ASK, &format!("{KEPT} out(1) @ p <~ start(_), t(..), peer(p);"))
        .replace("to peer;", "to peer, once;");
    check(&once, "node", "k", Refused("start", "start(_)"));
    refused("out(1) @ p <~ start(_), peer(p);", "same", "out(1)");
    refused("event e(n: u64); e(1) <= start(_); out(n) @ p <~ e(n), peer(p);", "same", "out(n)");
    refused(&format!("{u} u(k, n) <= start(n), t(k, _);"), "start", "start(n)");
    refused("event e(k: u64); e(k) <+ start(_), t(k, _); t(k, _) <- e(k);", "start", "start(_)");
}

#[test]
fn gone_arrives_at_the_partition_of_its_request() {
    assert!(by_k("", "t(k, _) <- ask.gone(_, k, _);").protocol.roles[0].shares_fate);
    let other = node(ASK, &format!("{KEPT} t(c, _) <- ask.gone(_, _, c);"));
    assert!(cohash_by(&parse(&other), RoleId(0), "k").is_err());
}

#[test]
fn partitions_restart_apart_if_no_timer_can_fire_again() {
    let together = |rules: &str| {
        by_k("", &format!("timer due(k: u64) after 1s while t(k, _); {rules}")).protocol.roles[0].shares_fate
    };
    assert!(!together("t(k, _) <- due(k);"));
    assert!(!together("on due(x), t(x, c) { out(c) @ p <~ peer(p); t(x, c) <-; }"));
    assert!(together("out(k) @ p <~ due(k), peer(p);"));
    assert!(together("t(k, _) <- due(k), if k > 1;"));
    assert!(together("t(k, k) <- due(k);"));
    assert!(together("t(k, _) <- due(k), t(k, k);"));
    assert!(together("t(k, _) <- due(k); t(k, 1) <+ ask(_, k, 1);"));
}

#[test]
fn ghosts_over_several_keys_are_left_out() {
    let done = by_k(
        "never much(n) <= over(n) at _; never odd(k) <= ever(k) at _, if k == 9;",
        "ghost view total(sum(c)) <= t(_, c); ghost view over(n) <= total(n), if n > 9; ghost view ever(k) <= t(k, _);",
    );
    let text = anabranch_lang::print::print(&done.protocol);
    assert!(!text.contains("total") && !text.contains("much") && text.contains("never odd"), "{text}");
    let text = done.justification.assumptions.last().expect("it says so").to_string();
    assert!(text.contains("`total`") && text.contains("(much)"), "{text}");
}

#[test]
fn a_request_may_travel_if_it_is_answered_where_it_was_taken() {
    let rules = "use module transactions(node, u64, (Req, u64), jobs, turn, Req, begin, asked, accept, settled);
        jobs(k, (r, to)) <= go(r, k, to); begin(k, to, r) <= turn(k, (r, to)), if to > 0; accept(k) <= asked(k, ..);
        reply go(r, false) <~ turn(_, (r, 0)); reply go(r, ok) <~ settled(_, r, ok);";
    let program = node("request go(k: u64, to: u64) -> (ok: bool) at node by k;", rules);
    cohash_by(&parse(&program), RoleId(0), "k").unwrap_or_else(|refusal| panic!("{}", refusal.diagnostic));
    let elsewhere = program.replace("turn(_, (r, 0))", "asked(_, _, r)");
    check(&elsewhere, "node", "k", Refused("answers", "reply go(r, false)"));
}

#[test]
fn unread_durable_tables_get_a_routing() {
    let done = by_k("", "durable table sold(c: u64, k: u64); sold(c, k) <= ask(_, k, c);");
    let text = anabranch_lang::print::print(&done.protocol);
    assert!(text.contains("sold(c: u64, k: u64) routed by k;"), "{text}");
}

#[test]
fn an_answer_aggregates_where_its_request_is() {
    let rules = "table t(k: u64, v: u64); t(k, v) <= put(_, k, v); reply put(req) <~ put(req, ..);";
    let one = format!("{rules} reply get(req, Some(max(v))) <~ get(req, k), t(k, v);");
    check(&node(KV, &one), "node", "k", Holds(&["put by k", "get by k"]));
    let all = format!("{rules} reply get(req, Some(max(v))) <~ get(req, _), t(_, v);");
    check(&node(KV, &all), "node", "k", Refused("agree", "t"));
}

/// Leases by key, and counters by name, which have nothing to do with them.
const LEASES: &str = "protocol p; role node; request take(k: u64) -> (until: u64) at node; request hit(name: String) -> () at node; \
    at node { durable table lease(k: u64 => until: Max<u64>); durable table seen(name: String); durable table doubted(k: u64); \
    lease(k, now_ms() + 10) <= take(_, k); reply take(req, until) <~ take(req, k), lease(k, until); \
    doubted(k) <= start(_), lease(k, _); seen(name) <= hit(_, name); reply hit(req) <~ hit(req, name), seen(name); }";

#[test]
fn assumptions_are_listed_and_waive_nothing_else() {
    let p = parse(LEASES);
    let with = |p: &Protocol, key, clocks, crashes| assuming(p, RoleId(0), key, Assume { clocks, crashes });
    let refused = |outcome: Outcome| outcome.expect_err("refused").item.name;
    assert_eq!(refused(with(&p, "k, name", true, false)), "start");
    assert_eq!(refused(with(&p, "k, name", false, true)), "clock");
    assert_eq!(refused(with(&p, "k", true, true)), "needs");
    assert_eq!(refused(with(&p, "k, nmae", true, true)), "key");
    let done = with(&p, "k, name", true, true).unwrap_or_else(|refusal| panic!("{}", refusal.diagnostic));
    assert!(!done.protocol.role(RoleId(0)).shares_fate);
    for assumption in
        [Assumption::Clocks { role: "node".into() }, Assumption::Crashes { role: "node".into() }]
    {
        assert!(done.justification.assumptions.contains(&assumption), "{assumption}");
    }
    // Rules that join different keys are still refused.
    let meets =
        parse(&LEASES.replace("hit(req, name), seen(name)", "hit(req, name), seen(name), !doubted(_)"));
    assert!(with(&meets, "k, name", true, true).is_err());
}

/// A row of `open` belongs to the sender's partition, although its column `user` holds the other user.
#[test]
fn a_name_may_be_that_of_another_key() {
    let text = "protocol p; role shard;
        request like(user: u64, other: u64) -> () at shard;
        use module deliver(shard, shard, (user: u64, other: u64), tell, told);
        at shard {
            durable table said(user: u64, other: u64);
            event tell(to: shard, user: u64, other: u64);
            said(u, o) <= like(_, u, o);
            tell(shard.of(o), o, u) <= like(_, u, o), !old said(u, o);
            reply like(req) <~ like(req, ..);
            durable event heard(u, o) <= told(_, u, o);
        }";
    let p = parse(text);
    let done = cohash_by(&p, role(&p, "shard"), "like.user").expect("it holds").protocol;
    let inputs = Routings::written(&done, role(&p, "shard")).inputs(&done);
    assert!(inputs.iter().any(|(name, by)| name == "deliver_confirm" && by == "by other"), "{inputs:?}");
}

#[test]
fn a_queue_that_drains_needs_no_shared_fate() {
    let shares_fate = |more: &str| {
        let p = parse(&format!(
            "protocol p; role n; request add(k: u64) -> () at n;
            at n {{
                use module turns((k: u64), Req, jobs, turn, busy);
                durable table done(k: u64);
                jobs(k, req) <= add(req, k);
                on turn(k, req) {{ done(k) <+; reply add(req) <~; }}
                {more}
            }}"
        ));
        cohash_by(&p, RoleId(0), "k").unwrap().protocol.roles[0].shares_fate
    };
    assert!(!shares_fate(""));
    assert!(shares_fate("busy(k) <= done(k);"));
    assert!(shares_fate("jobs(k, req) <+ turn(k, req);"));
}

#[test]
fn a_property_over_an_absence_is_left_out() {
    let p = parse(
        "protocol p; role n; request put(k: u64) -> () at n;
        at n {
            table t(k: u64);
            t(k) <= put(_, k);
            view missing(k: u64);
            missing(k) <= n(_), for k in 0..2u64, !t(k);
            reply put(r) <~ put(r, k), !missing(k);
        }
        never both(k) <= t(k) at x, missing(k) at x;",
    );
    let done = cohash_by(&p, RoleId(0), "k").unwrap();
    assert!(done.protocol.invariants.is_empty());
    assert!(matches!(done.justification.assumptions[..], [Assumption::Unchecked { .. }]));
}

#[test]
fn similar_expressions_are_not_routed_alike() {
    for (ty, args, rule) in [
        ("String", "", r#"reply get(r, t["a::b"]) <~ get(r, "a :: b")"#),
        (
            "u64",
            ", a: u8, b: u16",
            "reply get(r, t[!(b % 2) as u64]) <~ get(r, k, a, b), if a % 2 == 1 && b % 2 == 1 && k == !(a % 2) as u64",
        ),
    ] {
        let p = parse(&format!(
            "protocol p; role s; request put(k: {ty}) -> () at s; request get(k: {ty}{args}) -> (v: Option<u64>) at s;
             at s {{ table t(k: {ty} => v: u64); t(k, 1) <= put(_, k); reply put(r) <~ put(r, _); {rule}; }}"
        ));
        assert!(cohash_by(&p, role(&p, "s"), "k").is_err(), "{rule}");
    }
}

#[test]
fn a_routing_is_written_with_the_types_of_its_rule() {
    for (ty, body, expect) in [
        ("String", "let _ = f(b, a), let h = f(&a, &b)", Holds(&["put by f(&a, &b)"])),
        // `2.wrapping_mul(b)` would not compile.
        ("u64", "if a == 2, let h = a.wrapping_mul(b)", Refused("head", "t(h")),
    ] {
        let text = format!(
            "protocol p; use crate::f; role s; request put(a: {ty}, b: {ty}) -> () at s;
             at s {{ table t(h: {ty} => n: u64); t(h, 1) <= put(_, a, b), {body}; reply put(r) <~ put(r, ..); }}"
        );
        check(&text, "s", "t.h", expect);
    }
}

#[test]
fn a_ghost_that_reads_the_clock_is_left_out_for_that_reason() {
    let p = parse(
        "protocol p; role n; request put(k: u64) -> () at n;
        at n {
            table t(k: u64); t(k) <= put(_, k); reply put(r) <~ put(r, _);
            ghost table seen(k: u64 => at: Max<u64>); seen(k, now_ms()) <= put(_, k);
        }
        never lost(k) <= seen(k, _) at _, !t(k) at _;",
    );
    let text = cohash_by(&p, RoleId(0), "k").unwrap().justification.assumptions[0].to_string();
    assert!(text.contains("`seen` reads the clock"), "{text}");
}
