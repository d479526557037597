//! Differences that the responses to short request lists do not show, each beside a correct variant.

use anabranch_lang::ir::{Protocol, Reconstruction, TableSource};
use anabranch_verifier::equivalence::comparison::{
    Checked, Evidence, Judgement, Options, QUICK, of_files, of_sources,
};
use anabranch_verifier::eval::Items;
use anabranch_verifier::workload::Call;

const PBFT: &str = include_str!("../../../benches/paper/src/pbft.rs");
const TRIM: &str = include_str!("../../testdata/comparison/trim.anabranch");
const TRIM_BROKEN: &str = include_str!("../../testdata/comparison/trim_broken.rs");
const LOCKOUT: &str = include_str!("../../testdata/comparison/lockout.anabranch");
const LOCKOUT_BROKEN: &str = include_str!("../../testdata/comparison/lockout_broken.rs");
const CALL: &str = include_str!("../../testdata/comparison/call.anabranch");
const CALL_BROKEN: &str = include_str!("../../testdata/comparison/call_broken.rs");

fn protocol(text: &str) -> Protocol {
    let parsed = match text.contains("protocol!") {
        true => anabranch_lang::parse_file(text).remove(0).outcome,
        false => anabranch_lang::parse_str(text),
    };
    parsed.protocol.unwrap_or_else(|| panic!("{text}: {:?}", parsed.diagnostics))
}

fn budget(budget: usize) -> Options {
    Options { budget, ..Options::default() }
}

/// Compares two program texts. `base` provides the Rust functions for both.
fn compare(base: &str, derived: &str, options: &Options) -> Checked {
    of_files(&protocol(base), &protocol(derived), &Items::of_file(base), options).expect("both can be run")
}

#[track_caller]
fn changed(text: &str, from: &str, to: &str) -> String {
    assert!(text.contains(from), "{from}");
    text.replace(from, to)
}

/// Asserts the verdict, and that the report contains `words`.
#[track_caller]
fn assert_verdict(checked: &Checked, judgement: Judgement, words: &str) {
    assert!(checked.judgement() == judgement && checked.to_string().contains(words), "{checked}");
}

#[test]
fn the_arguments_of_a_call_are_compared() {
    let wrong = compare(CALL, CALL_BROKEN, &budget(50_000));
    assert_verdict(&wrong, Judgement::Different, "`pay_s` emits: charge(");
    let right = compare(CALL, &changed(CALL_BROKEN, "max(c) * 100", "max(c)"), &budget(50_000));
    assert!(right.judgement() == Judgement::Matched && right.events.is_empty(), "{right}");
}

const AUDIT: &str = r#"protocol audit; role front; role back; role part of back;
    request put(k: u64) -> () at front;
    message note(label: String, k: u64) to back; message pass(label: String, k: u64) to part;
    at front {
        event named(id: Id, req: Req, k: u64); named(unique(), req, k) <= put(req, k);
        note(format!("{:?}", id), k) @ back.at(0) <~ named(id, _, k);
        reply put(req) <~ put(req, _);
    }
    at back { durable event noted(label: String, k: u64); noted(l, k) <= note(l, k); }
    at part { on pass(..) {} }"#;

/// The label is an uninterpreted function of an id, which `of_files` would refuse.
fn against_audit(derived: &str, options: &Options) -> Checked {
    of_sources(&protocol(AUDIT), &protocol(derived), &Items::default(), options).expect("both can be run")
}

#[test]
fn a_durable_event_that_is_wrong_or_missing_is_a_difference() {
    for rule in ["noted(l, k + 1) <= note(l, k)", "noted(l, k) <= note(l, k), if k > 1000"] {
        let wrong = changed(AUDIT, "noted(l, k) <= note(l, k)", rule);
        let asks =
            vec![Call { request: "put".into(), at: 0, args: vec![anabranch_core::value::Value::Int(1)] }];
        for options in [budget(20_000), Options { asks, ..budget(20_000) }] {
            assert_verdict(
                &against_audit(&wrong, &options),
                Judgement::Different,
                "`audit` emits: noted(_, ",
            );
        }
    }
}

/// The event comes from a part, later and twice. A further message shifts the numbers of relations, and with them the ids.
#[test]
fn effects_may_repeat_move_and_carry_other_ids() {
    let moved = changed(AUDIT, "request put", "message again(label: String, k: u64) to part; request put");
    let moved = changed(
        &moved,
        "durable event noted(label: String, k: u64); noted(l, k) <= note(l, k);",
        "pass(l, k) @ me <~ note(l, k); again(l, k) @ me <~ note(l, k);",
    );
    let moved = changed(
        &moved,
        "on pass(..) {}",
        "durable event noted(label: String, k: u64); noted(l, k) <= pass(l, k); noted(l, k) <= again(l, k);",
    );
    let right = against_audit(&moved, &budget(50_000));
    assert!(right.judgement() == Judgement::Matched && right.events.is_empty(), "{right}");
}

#[test]
fn texts_differ_in_spaces_and_in_case() {
    for normalise in ["trim().to_string()", "to_lowercase()"] {
        let base = changed(TRIM, "trim().to_string()", normalise);
        assert_verdict(
            &compare(&base, TRIM_BROKEN, &budget(200_000)),
            Judgement::Different,
            "could only answer",
        );
        let right = changed(TRIM_BROKEN, "to_string()", normalise);
        assert_verdict(&compare(&base, &right, &budget(50_000)), Judgement::Matched, "");
    }
}

#[test]
fn a_counter_that_is_not_reset_reaches_its_threshold() {
    assert_verdict(&compare(LOCKOUT, LOCKOUT_BROKEN, &budget(200_000)), Judgement::Different, "locked");
    let right = changed(LOCKOUT_BROKEN, "reply login", "fails(u, _) <- if pin == 1234; reply login");
    let right = compare(LOCKOUT, &right, &budget(200_000));
    assert_verdict(&right, Judgement::Matched, "constants not crossed by repeating a request: 1234\n");
}

#[test]
fn constants_are_crossed_up_to_a_hundred_and_larger_ones_are_named() {
    let limited = |limit: u32| {
        let base = format!(
            "protocol quota; role node; request take() -> (ok: bool) at node;
             at node {{ var used(n: u64) = 0; used(n + 1) <+ take(_), used(n); reply take(r, n < {limit}) <~ take(r), used(n); }}"
        );
        compare(&base, &changed(&base, "n < ", "n <= "), &budget(200_000))
    };
    assert_verdict(&limited(100), Judgement::Different, "could only answer: false");
    assert_verdict(&limited(101), Judgement::Matched, "constants not crossed by repeating a request: 101\n");
}

/// The benchmark's PBFT with cheap MACs. Each replica sends committed requests to itself, so they can arrive out of order.
fn pbft_with_queue() -> String {
    let edits = [
        ("0..1200", "0..1"),
        (
            "message result(",
            "message decided(seq: u64, from: client, req: Req, op: u64) to replica; message result(",
        ),
        (
            "view runnable(",
            "decided(seq, c, req, op) @ me <~ new committed(seq, c, req, op);
             table queue(seq: u64, c: client, req: Req, op: u64);
             queue(seq, c, req, op) <= decided(seq, c, req, op);
             view runnable(",
        ),
        ("done(seq, v), committed(", "done(seq, v), queue("),
        ("new runnable(seq, c, req, op, v) {", "new runnable(seq, c, req, op, v), let after = seq + 1 {"),
        ("done(seq + 1, op) <+;", "done(after, op) <+; queue(seq, ..) <-;"),
    ];
    edits.iter().fold(PBFT.to_string(), |text, (from, to)| changed(&text, from, to))
}

#[test]
#[ignore = "slow; `.ci/campaigns` runs it"]
fn concurrent_clients_are_compared_in_random_runs() {
    let pbft = pbft_with_queue();
    // Executes in order of arrival, not by `seq`.
    let ordered = &pbft[pbft.find("table queue").unwrap()..pbft.rfind("result(req").unwrap()];
    let unordered = "event run(choose(req)) <= decided(_, _, req, _);
        on run(req), decided(seq, c, req, op), done(_, v) { done(seq, op) <+;";
    let wrong = compare(&pbft, &changed(&pbft, ordered, unordered), &budget(QUICK));
    assert_verdict(&wrong, Judgement::Different, "client.1 asks invoke(");
    assert!(matches!(wrong.evidence, Evidence::Sample(_)), "{wrong}");
    // Executes in order, without the message to itself.
    let right = changed(&pbft, "<= decided(seq, c, req, op)", "<= new committed(seq, c, req, op)");
    let right = compare(&pbft, &right, &budget(QUICK / 3));
    assert_verdict(&right, Judgement::Matched, "histories of concurrent clients from random runs");
}

#[test]
fn without_a_concurrent_history_the_verdict_is_incomplete() {
    let one_list = Options { scripts: Some(1), ..budget(20_000) };
    let checked = compare(LOCKOUT, LOCKOUT, &one_list);
    assert_verdict(&checked, Judgement::Incomplete, "no history of concurrent clients was compared");
    assert!(checked.lacks_only_concurrency());
    let one_client = compare(LOCKOUT, LOCKOUT, &Options { clients: Some(1), ..one_list });
    assert!(
        one_client.judgement() == Judgement::Matched && !one_client.lacks_only_concurrency(),
        "{one_client}"
    );
    // However small the budget, a random run is compared.
    assert_verdict(&compare(LOCKOUT, LOCKOUT, &budget(2)), Judgement::Matched, "from random runs");
}

const SIGNED: &str = "
    fn mac(x: u64) -> u64 { let mut h = x; for _ in 0..1200u64 { h = h.wrapping_add(1); } h }
    anabranch::protocol! {
        protocol signed; use crate::mac; role node; request sign(x: u64) -> (tag: u64) at node;
        at node { reply sign(r, mac(x)) <~ sign(r, x); }
    }";

#[test]
fn an_expensive_function_is_uninterpreted() {
    let against = |to: &str| compare(SIGNED, &changed(SIGNED, "r, mac(x)", to), &budget(5000));
    assert_verdict(&against("r, mac(x)"), Judgement::Matched, "treated as uninterpreted functions: mac\n");
    assert_verdict(&against("r, mac(x) + 1"), Judgement::Different, "could only answer");
    // Only the real results show that a protocol without the function agrees.
    let inlined = changed(&changed(SIGNED, "use crate::mac;", ""), "r, mac(x)", "r, x.wrapping_add(1200)");
    let right = compare(SIGNED, &inlined, &budget(5000));
    assert!(right.judgement() == Judgement::Matched && right.symbols.is_empty(), "{right}");
}

/// Compares a rewrite of `node` that keeps its table `t`.
fn rewritten(base: &str, derived: &str) -> Checked {
    let [role, table] = ["node", "t"].map(String::from);
    let source = TableSource { holders: vec![role.clone()], role, table, how: Reconstruction::Union };
    let options = Options { tables: Some(vec![source]), only_settled: true, ..budget(100_000) };
    compare(base, derived, &options)
}

#[test]
fn rewrites_start_from_stored_rows_and_keep_them_in_place() {
    let base = "protocol p; role node; request get(a: u64, b: u64) -> (v: Option<u64>) at node;
        at node { durable table t(a: u64, b: u64 => v: u64); reply get(r, t[a, b]) <~ get(r, a, b); }";
    let routed = |base: &str, table: &str| {
        let derived = changed(
            &changed(base, "role node;", "role node, partitioned;"),
            "at node;",
            "at node routed by a;",
        );
        rewritten(base, &changed(&derived, "v: u64);", &format!("v: u64) routed by {table};")))
    };
    assert_verdict(&routed(base, "b"), Judgement::Different, "node.0 starts with the stored row t(");
    for table in ["a", "b where a == b"] {
        let right = routed(base, table);
        assert!(
            right.different.is_none() && right.settled.as_ref().is_some_and(|settled| settled.stored > 0),
            "{right}"
        );
    }
    let unread = changed(base, "reply get(r, t[a, b])", "t(a, b, 1) <+ get(_, a, b); reply get(r, None)");
    assert_verdict(&routed(&unread, "b"), Judgement::Different, "not where their routing says");
}

/// No name or type says that the response to `hint` is the argument of `guess`.
#[test]
fn a_request_succeeds_with_an_earlier_response_or_is_named() {
    let text = "protocol p; role node; request hint(k: u64) -> (n: u64) at node; request guess(word: u64) -> () else u8 at node;
        at node { table t(n: u64); on hint(r, k), let n = (k % 8 + 3) * 7919 * 31 { t(n) <=; reply hint(r, n) <~; }
        reply guess(r) <~ guess(r, n), t(n); refuse guess(r, 0) <~ guess(r, n), !t(n); }";
    assert_verdict(&compare(text, text, &budget(100_000)), Judgement::Matched, "");
    let secret = changed(text, "hint(r, n) <~", "hint(r, 0) <~");
    assert_verdict(
        &compare(&secret, &secret, &budget(100_000)),
        Judgement::Incomplete,
        "`guess` was only ever refused",
    );
}
