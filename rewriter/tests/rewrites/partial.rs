//! Partial partitioning and sealing, accepted and refused.

use super::parse;
use crate::accepted::partial;
use anabranch_lang::ir::{Protocol, RoleId};
use anabranch_rewriter::Assumption;

const MULTI_PAXOS: &str = include_str!("../../../protocols/multi_paxos/src/lib.rs");
const MICRO: &str = include_str!("../../../benches/paper/src/micro/partial.rs");

fn shipped(text: &str) -> Protocol {
    anabranch_lang::parse_file(text).remove(0).outcome.protocol.expect("no errors")
}

fn role(p: &Protocol, name: &str) -> RoleId {
    RoleId(p.roles.iter().position(|r| r.name == name).expect("a role") as u32)
}

/// Expects `Ok` with texts that the printed result contains, or `Err` with the item and the source text at the refusal.
fn check(text: &str, key: &str, expect: Result<&[&str], (&str, &str)>) {
    judge(&parse(text), "node", key, expect);
}

fn judge(p: &Protocol, name: &str, key: &str, expect: Result<&[&str], (&str, &str)>) {
    match (partial(p, role(p, name), key, "order"), expect) {
        (Ok(done), Ok(parts)) => {
            let text = anabranch_lang::print::print(&done.protocol);
            let again = parse(&text);
            assert!(again == done.protocol, "printed and read again");
            for part in parts {
                assert!(text.contains(part), "`{part}` is missing in\n{text}");
            }
        }
        (Err(refusal), Err((item, at))) => {
            assert_eq!(refusal.item.to_string(), item, "{}", refusal.diagnostic);
            let found = refusal.diagnostic.primary.0.source_text().unwrap_or_default();
            assert!(found.contains(at), "at `{found}`: {}", refusal.diagnostic);
            assert!(refusal.diagnostic.help.is_some());
        }
        (Ok(done), Err((item, _))) => {
            panic!("accepted in spite of {item}:\n{}", anabranch_lang::print::print(&done.protocol))
        }
        (Err(refusal), Ok(_)) => panic!("{}", refusal.diagnostic),
    }
}

/// A register file under a ballot: `raise` has no key, `set` and `get` have.
fn node(rules: &str) -> String {
    format!(
        "protocol p; role node; role peer; message raise(b: u64) to node; message set(k: u64, v: u64, b: u64) to node; message get(k: u64) to node; \
         message raised(b: u64) to peer; message told(k: u64, v: u64) to peer; message told_all(b: u64, n: u64) to peer; \
         at node {{ var top(b: Max<u64>); table kv(k: u64, v: u64); \
         kv(k, v) <= set(k, v, b), top(t), if b >= t; told(k, v) @ p <~ get(k), kv(k, v), peer(p); {rules} }}"
    )
}

const RAISE: &str = "top(b) <= raise(b); raised(t) @ p <~ raise(_), top(t), peer(p);";

#[test]
fn stamps() {
    let p = shipped(MICRO);
    let parts = [
        "role replica, partitioned, shares fate;",
        "role order of replica, shares fate;",
        "message announce(from: leader, req: Req, ballot: u64) to order;",
        "message store(from: leader, req: Req, payload: Bytes) to replica routed by req;",
        "on store_now(from, req, payload), top(b), let sealed",
        "announced(req, b) @ from <~ announce_now(from, req, _), top(b);",
    ];
    judge(&p, "replica", "req", Ok(&parts));
}

#[test]
fn acceptors_by_slot() {
    let p = shipped(MULTI_PAXOS);
    let parts = [
        "message phase2a(ballot: Ballot, slot: u64, value: Value) to acceptor routed by slot;",
        "message adopt(ballot: Ballot, floor: u64) to order;",
        "message promise_raised_seen_step_rows(number: u64, b: Ballot) to acceptor routed to all, once;",
        "durable var promised(ballot: Max<Ballot>);",
        "vote_count_total(step_number, b, sum(count_2)) <= vote_count_parts(step_number, _, b, count_2);",
        "promise_raised_seen_out(n, b) <= decide(n), promise_raised(b);",
        "lost(unique()) <= replaced();",
    ];
    judge(&p, "acceptor", "slot", Ok(&parts));
    // The other roles' sending rules are unchanged.
    let done = partial(&p, role(&p, "acceptor"), "slot", "order").unwrap();
    assert_eq!(
        done.justification.title,
        "partial with sealing: partition acceptor, phase2a by slot, poll by slot"
    );
}

#[test]
fn a_view_of_shared_state_moves_to_the_sequencer() {
    let alarm = "view alarm(why: String); alarm(String::from(\"high\")) <= top(t), if t > 9;";
    check(&node(&format!("{RAISE} {alarm}")), "k", Ok(&["view alarm"]));
}

#[test]
fn blocks_stay_whole() {
    let with = |rules: &str| node(&format!("{RAISE} {rules}"));
    let sealed = |prefix: &str, reported: &str| {
        with(&format!(
            "event size(b => count(k)) <= raise(b), kv(k, _); \
             on raise(b), size(b, n){prefix} {{ told_all(b, n) @ peer.at(0) <~; told_all({reported}, n) @ peer.at(0) <~; }}"
        ))
    };
    check(&sealed("", "7"), "k", Ok(&["size_total"]));
    check(&sealed(", let lot = random()", "lot"), "k", Err(("partial.draws", "told_all(lot")));
    check(&sealed("", "n - b"), "k", Err(("partial.block", "told_all(n - b")));
    // The mechanism's additional conditions are added once for the whole block.
    let block = "{ told(k, t / 2) @ peer.at(0) <~; raised(k) @ peer.at(0) <~; }";
    for prefix in ["timer due(k: u64) every 1s while kv(k, _); on due(k), top(t)", "on new top(t), kv(k, _)"]
    {
        let parts = ["told(k, t / 2) @ peer.at(0) <~;", "raised(k) @ peer.at(0) <~;"];
        check(&with(&format!("{prefix} {block}")), "k", Ok(&parts));
    }
}

#[test]
fn a_step_leads_to_nothing_durable() {
    for (option, at) in [
        ("event doomed(k) <= raise(_), kv(k, _); kept(k) <- doomed(k);", "kept(k) <- doomed"),
        (
            "kv(k, v) <- raise(_), kv(k, v); view gone(k) <= kept(k), !kv(k, _); kept(k) <- new gone(k);",
            "kept(k) <- new",
        ),
    ] {
        let rules = format!("{RAISE} durable table kept(k: u64); kept(k) <= get(k); {option}");
        check(&node(&rules), "k", Err(("partial.durable", at)));
    }
}

#[test]
fn proposers_cannot_be_partitioned() {
    let p = shipped(MULTI_PAXOS);
    judge(&p, "proposer", "slot", Err(("partial.independent", "")));
}

#[test]
fn sequencers_are_independent() {
    check(&node(RAISE), "k", Ok(&["routed by k"]));
    let state = "var low(b: Max<u64>); low(v) <= set(k, v, _), kv(k, v); told(k, l) @ p <~ set(k, _, _), low(l), peer(p);";
    check(&node(&format!("{RAISE} {state}")), "k", Err(("partial.independent", "low(v) <= set")));
    // A keyed event that writes what all keys share.
    check(
        &node(&format!("{RAISE} top(b) <= set(_, _, b);")),
        "k",
        Err(("partial.keyed-event", "top(b) <= set(_, _, b)")),
    );
    let all = "protocol p; role node; message set(k: u64, v: u64) to node; at node { table kv(k: u64, v: u64); kv(k, v) <= set(k, _), old kv(k, v); }";
    check(all, "k", Err(("partial.needless", "node")));
}

#[test]
fn steps_take_one_tick() {
    check(
        &node(&format!(
            "{RAISE} table last(b: u64); last(b) <+ raise(b); raised(b) @ p <~ new last(b), peer(p);"
        )),
        "k",
        Err(("partial.deferred", "last(b) <+ raise(b)")),
    );
    check(
        &node(&format!(
            "{RAISE} table last(b: u64); last(b) <= raise(b); last(b) <- raise(b); raised(b) @ p <~ raise(_), last(b), peer(p);"
        )),
        "k",
        Err(("partial.deferred", "last(b) <- raise(b)")),
    );
}

#[test]
fn copies_only_grow_and_have_no_views() {
    let derived = "top(b) <= raise(b); table seen(b: u64); seen(b) <= raise(b); view high(max(b)) <= seen(b); told(k, h) @ p <~ set(k, _, _), high(h), peer(p);";
    check(&node(derived), "k", Err(("partial.replicated", "high(h)")));
    let view = format!(
        "{RAISE} view fresh(k, v) <= kv(k, v), top(t), if v >= t; told(k, v) @ p <~ set(k, _, _), fresh(k, v), peer(p);"
    );
    check(&node(&view), "k", Err(("partial.view", "fresh(k, v)")));
    let event = format!("{RAISE} told(k, v) @ p <~ set(k, _, _), kv(k, v), top(t), if v >= t, peer(p);");
    check(&node(&event), "k", Ok(&["set_now"]));
    for copy in ["top(t), if v >= t", "if top[].is_some_and(|t| v >= t)"] {
        let joined = format!("{RAISE} told(k, v) @ p <~ new (kv(k, v), {copy}), peer(p);");
        check(&node(&joined), "k", Err(("partial.view", "told(k, v) @ p <~ new")));
    }
}

/// Each partition has a copy of the request, so several may respond.
#[test]
fn a_request_of_the_sequencer_belongs_to_no_partition() {
    let watched = |answers: &str| {
        let rules = format!("table waiting(r: Req); waiting(r) <= watch(r); {answers}");
        node(&rules).replace("role peer;", "role peer; request watch() -> (k: u64) at node;")
    };
    let two = "reply watch(r, 0) <~ get(0), waiting(r); reply watch(r, 1) <~ get(1), waiting(r);";
    check(&watched(two), "k", Err(("partial.answers", "reply watch")));
    let p = parse(&watched("reply watch(r, k) <~ get(k), waiting(r);"));
    let assumed = partial(&p, role(&p, "node"), "k", "order").unwrap().justification.assumptions;
    assert!(assumed.iter().any(|a| matches!(a, Assumption::Answers { .. })), "{assumed:?}");
}

#[test]
fn outputs_determine_the_key_or_are_sealed() {
    let each = format!("{RAISE} told(k, v) @ p <~ raise(_), kv(k, v), peer(p);");
    check(&node(&each), "k", Ok(&["order_raise(ballot", "on"][1..]));
    // Each row derives the message, so it may arrive as often in the original, unless it is declared `once`.
    let ack = format!("{RAISE} raised(b) @ p <~ raise(b), kv(_, _), peer(p);");
    check(&node(&ack), "k", Ok(&["raised(b) @ p"]));
    let once = node(&ack).replace("raised(b: u64) to peer;", "raised(b: u64) to peer, once;");
    check(&once, "k", Err(("partial.once", "raised(b) @ p")));
    // The same holds if the step triggers the message indirectly.
    let far = format!("{RAISE} event some(k) <= raise(_), kv(k, _); told(1, 1) @ p <~ some(_), peer(p);");
    check(&node(&far), "k", Ok(&["told(1, 1) @ p"]));
    let once = node(&far).replace("told(k: u64, v: u64) to peer;", "told(k: u64, v: u64) to peer, once;");
    check(&once, "k", Err(("partial.once", "told(1, 1) @ p")));
    // An absence belongs to no partition, so every partition without the row would send the message.
    let none = format!("{RAISE} raised(b) @ p <~ raise(b), !kv(_, b), peer(p);");
    check(&node(&none), "k", Err(("partial.outputs", "raised(b) @ p")));
    let sum = |head: &str| {
        format!(
            "{RAISE} event all(b => {head}) <= raise(b), kv(k, v); told_all(b, all[b].unwrap_or(0)) @ p <~ raise(b), peer(p);"
        )
    };
    check(&node(&sum("count(k)")), "k", Ok(&["all_total(step_number, b, sum(count_2))"]));
    check(&node(&sum("max(v)")), "k", Ok(&["all_total(step_number, b, max(max_2))"]));
    check(&node(&sum("count(v)")), "k", Err(("sealing.aggregate", "count(v)")));
    check(&node(&sum("first_gap(v)")), "k", Err(("sealing.aggregate", "first_gap(v)")));
    let parity = |head: &str, body: &str| {
        let rule = format!("event all(odd: u64, n: u64); all({head}, count(k)) <= raise(_), kv(k, v){body};");
        node(&format!("{RAISE} {rule} raised(n) @ p <~ raise(_), all(0, n), peer(p);"))
    };
    check(&parity("v % 2", ""), "k", Err(("sealing.aggregate", "count(k)")));
    check(&parity("odd", ", let odd = v % 2"), "k", Ok(&["all_total"]));
    // Without the key an event is one row, and may be in each partition.
    for (columns, head, expect) in [
        ("v", "count()", None),
        ("v", "sum(v)", None),
        ("v", "count(v)", None),
        ("v", "max(v)", Some(())),
        ("k, v", "sum(v)", Some(())),
    ] {
        let rules = sum(head).replace(
            "raise(b), kv(k, v);",
            &format!("e(b, {columns}); event e(b, {columns}) <= raise(b), kv(k, v);"),
        );
        check(&node(&rules), "k", expect.map(|()| &["all_total"][..]).ok_or(("sealing.aggregate", head)));
    }
    let within = format!("{} table totals(b: u64, n: u64); totals(b, n) <= all(b, n);", sum("count(k)"));
    check(&node(&within), "k", Err(("sealing.head", "totals(b, n)")));
    // All partitions see the event, and would add it up.
    let same = sum("count(k)").replace("raise(b), kv(k, v);", "raise(b), for k in 0..b;");
    check(&node(&same), "k", Err(("partial.outputs", "all(b => count(k)) <= raise(b)")));
    let keyed = format!("{} told(k, n) @ p <~ set(k, _, b), all(b, n), peer(p);", sum("count(k)"));
    check(&node(&keyed), "k", Err(("sealing.keyless", "told(k, n)")));
    // When the partial results are complete, only the matches of atoms remain of the decision.
    let late = |body: &str| {
        let tables = "table one(b: u64); one(b) <= raise(b); table other(b: u64); other(b) <= raise(b);";
        node(&format!("{} {tables} raised(n) @ p <~ {body}, peer(p);", sum("count(k)")))
    };
    check(&late("raise(b), all(b, n), !one(b)"), "k", Ok(&["raised(n) @ p <~ complete("]));
    check(&late("raise(b), all(b, n), !one(n)"), "k", Err(("sealing.lookup", "one(n)")));
    check(&late("new (one(b), other(b)), all(b, n)"), "k", Err(("sealing.lookup", "one(b)")));
    let logged = node(&sum("count(k)")).replace("n: u64) to peer;", "n: u64) to peer, logged;");
    check(&logged, "k", Err(("partial.durable", "told_all(b")));
}

#[test]
fn a_ghost_that_would_be_copied_is_left_out() {
    let ghosts = "ghost table tops(b: u64); tops(b) <= raise(b);
        ghost table under(k: u64, b: u64); under(k, b) <= set(k, ..), tops(b);";
    let p = parse(&node(&format!("{RAISE} {ghosts}")));
    let done = partial(&p, role(&p, "node"), "k", "order").unwrap_or_else(|why| panic!("{}", why.diagnostic));
    let left_out = |text: &Assumption| matches!(text, Assumption::Unchecked { state, .. } if state == "tops");
    assert!(done.justification.assumptions.iter().any(left_out));
    assert!(!anabranch_lang::print::print(&done.protocol).contains("under(k, b) <="));
}

#[test]
fn steps_write_nothing_durable() {
    let wipe = |qualifier: &str, forget: &str| {
        node(&format!("{RAISE} {forget} kv(k, v) <- raise(b), kv(k, v), if v < b;"))
            .replace("table kv", &format!("{qualifier} table kv"))
    };
    check(&wipe("", ""), "k", Ok(&["kv(k, v) <-"]));
    check(
        &node(&format!("{RAISE} durable ghost table was(k: u64); was(k) <= raise(_), kv(k, _);")),
        "k",
        Ok(&["was(k) <="]),
    );
    check(&wipe("durable", "forget"), "k", Ok(&["forget kv"]));
    check(&wipe("durable", ""), "k", Err(("partial.durable", "kv(k, v) <- raise(b)")));
}

#[test]
fn timers_and_the_rest() {
    let every = format!(
        "{RAISE} timer again(k: u64) every 1s while kv(k, _); told(k, t) @ p <~ again(k), top(t), peer(p);"
    );
    check(
        &node(&every),
        "k",
        Ok(&["again_now(k) <= again(k), old frozen_at(f),", "<~ again_now(k), top(t)"]),
    );
    // While a step is applied, the timer has not fired.
    let unless = format!("{every} kv(k, v) <- raise(_), kv(k, v), !again(k);");
    check(&node(&unless), "k", Ok(&["<- raise_seen(_), kv(k, v), !again_now(k);"]));
    check(&node(&every.replace("every", "after")), "k", Err(("partial.timer", "again")));
    let far = format!("{RAISE} timer tick every 1s; event late() <= tick(); top(9) <= late();");
    check(&node(&far), "k", Ok(&["timer tick every 1s while tick_runs(_);"]));
    check(&node(&far.replace("every 1s", "every 1s..9s")), "k", Err(("partial.timer", "tick")));
    let shared = format!(
        "{RAISE} timer bump(t: u64) every 1s while top(t); told(k, v) @ p <~ bump(_), kv(k, v), peer(p);"
    );
    check(&node(&shared), "k", Err(("partial.timer", "bump")));
    let negated = format!("{RAISE} told(k, v) @ p <~ set(k, v, b), !raise(b), top(_), peer(p);");
    check(&node(&negated), "k", Ok(&["!raise_seen(b)"]));
    let start = format!("{RAISE} told(k, v) @ p <~ start(_), kv(k, v), peer(p);");
    check(&node(&start), "k", Err(("partial.start", "start(_)")));
}

/// A sequencer may record the loss of the disks, since partitions take no input before it starts. No rule may observe
/// when.
#[test]
fn losses_are_noted_by_the_sequencer() {
    let note = format!(
        "{RAISE} durable table lost(yes: bool); lost(true) <= replaced(); raised(b) @ p <~ raise(b), !lost(_), peer(p);"
    );
    check(&node(&note), "k", Ok(&["lost(true) <= replaced();"]));
    // The sequencer would have no disk to lose, though the partitions have.
    check(&node(&note.replace("durable ", "")), "k", Err(("partial.start", "replaced()")));
    let follows = format!(
        "{note} table worse(yes: bool); worse(y) <= lost(y); raised(0) @ p <~ new worse(_), peer(p);"
    );
    check(&node(&follows), "k", Err(("partial.start", "replaced()")));
    let seen = format!("{note} raised(0) @ p <~ new lost(_), peer(p);");
    check(&node(&seen), "k", Err(("partial.start", "replaced()")));
    let does = format!("{note} raised(0) @ p <~ replaced(), peer(p);");
    check(&node(&does), "k", Err(("partial.start", "replaced()")));
}

/// A block that is split would generate two ids, and a block that runs everywhere would generate one per partition.
#[test]
fn shared_values_are_generated_once() {
    let parts = format!(
        "{RAISE} table ids(b: u64, id: u64); on raise(b), let id = random() {{ top(id) <=; told(k, id) @ p <~ kv(k, _), peer(p); }}"
    );
    check(&node(&parts), "k", Err(("partial.draws", "told(k, id)")));
    let each = format!("{RAISE} told(k, id) @ p <~ raise(_), let id = random(), kv(k, _), peer(p);");
    check(&node(&each), "k", Err(("partial.draws", "random()")));
    // A sealed message leaves in a later tick than the one that stores the value.
    let all = "event all(b => count(k)) <= raise(b), kv(k, _);";
    let later = format!(
        "{RAISE} {all} on raise(b), let id = random() {{ top(id) <=; told_all(id, all[b].unwrap_or(0)) @ peer.at(0) <~; }}"
    );
    check(&node(&later), "k", Err(("partial.draws", "told_all(id")));
}

/// `once` applies to one tick, and a sealed message leaves in a later tick.
#[test]
fn once_is_in_one_tick() {
    let text = node(&format!(
        "{RAISE} event all(b => count(k)) <= raise(b), kv(k, _); told_all(b, 0) @ p <~ raise(b), peer(p); \
         told_all(b, all[b].unwrap_or(0)) @ p <~ raise(b), peer(p);"
    ));
    check(&text, "k", Ok(&["all_total"]));
    let once = text.replace("told_all(b: u64, n: u64) to peer;", "told_all(b: u64, n: u64) to peer, once;");
    check(&once, "k", Err(("partial.once", "told_all(b, all[b]")));
}

/// An arithmetic error must cancel the whole block, on both nodes.
#[test]
fn blocks_do_all_or_nothing() {
    let block = |calculated: &str, prefix: &str| {
        node(&format!(
            "{RAISE} on raise(b){prefix} {{ raised({calculated}) @ peer.at(0) <~; told(k, b) @ peer.at(0) <~ kv(k, _); }}"
        ))
    };
    check(&block("b - 1", ""), "k", Err(("partial.block", "told(k, b)")));
    check(&block("less", ", let less = b - 1"), "k", Err(("partial.arithmetic", "b - 1")));
    check(&block("less", ", if b > 0, let less = b - 1"), "k", Ok(&["let less = b - 1"]));
    check(&block("b", ""), "k", Ok(&["told(k, b)"]));
}

/// A sum may overflow in one partition, and the others' results would then pass for the total.
#[test]
fn sealed_sums_are_assumed_not_to_overflow() {
    let assumed = |aggregate: &str| {
        let text = node(&format!(
            "{RAISE} event all(b => {aggregate}) <= raise(b), kv(k, v); told_all(b, all[b].unwrap_or(0)) @ p <~ raise(b), peer(p);"
        ));
        let p = parse(&text);
        let done = partial(&p, role(&p, "node"), "k", "order").unwrap_or_else(|r| panic!("{}", r.diagnostic));
        done.justification.assumptions.iter().any(|a| a.to_string().contains("does not overflow"))
    };
    assert!(assumed("sum(v)"));
    assert!(!assumed("count(k)") && !assumed("max(v)"));
}

/// The user's names may clash with those that generated rules would use.
#[test]
fn generated_names_capture_nothing() {
    let text = node(&format!(
        "{RAISE} table step(n: u64); step(n) <= set(n, _, _); told(k, v) @ p <~ get(k), kv(k, v), step(k), peer(p), if v != x1 + c0 + n;"
    ))
    .replace("role node;", "role node; param x1: u64 = 1; param c0: u64 = 0; param n: u64 = 0;")
    .replace("table step(n: u64); step(n) <= set(n, _, _);", "table step(k: u64); step(k) <= set(k, _, _);");
    let p = parse(&text);
    let done = partial(&p, role(&p, "node"), "k", "order").unwrap_or_else(|r| panic!("{}", r.diagnostic));
    let whole = anabranch_lang::print::print(&done.protocol);
    assert!(whole.contains("(n_2") && !whole.contains("(n)") && !whole.contains("(x1"), "{whole}");
}

#[test]
fn a_property_over_copied_state_is_left_out_and_named() {
    let p = parse(&(node(RAISE) + " never high(b) <= top(b) at _, if b > 9; never odd(k) <= kv(k, 1) at _;"));
    let done = partial(&p, role(&p, "node"), "k", "order").expect("it is partitioned");
    let left_out =
        Assumption::Unchecked { state: "top".into(), why: "spans keys", properties: vec!["high".into()] };
    assert!(done.justification.assumptions.contains(&left_out), "{:?}", done.justification.assumptions);
    assert!(done.protocol.invariants.iter().map(|property| &property.name).eq(["odd"]));
}
