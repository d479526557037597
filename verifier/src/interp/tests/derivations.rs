//! The derivation counts of messages, with a case for each rule in the language reference.

use super::node;

const M: &str = "message m(x: u64) to node; message d(x: u64) to node; message p(x: u64, y: u64) to node;
    message out(x: u64) to peer; message single(x: u64) to peer, once;";

#[track_caller]
fn check(rules: &str, facts: &str, sent: &str) {
    node(M, rules).tick(facts).sends(sent);
}

#[test]
fn each_rule_and_combination_of_rows_is_a_derivation() {
    check("out(x) @ peer.at(0) <~ m(x);", "m(1)", "out(1) @ 0");
    let two = "out(x) @ peer.at(0) <~ m(x); out(x) @ peer.at(0) <~ d(x);";
    check(two, "m(1), d(1), d(2)", "2 x out(1) @ 0 out(2) @ 0");
    check("out(0) @ peer.at(x) <~ m(x); out(0) @ peer.at(0) <~ d(_);", "m(1), d(1)", "out(0) @ 0 out(0) @ 1");
    check("out(x) @ peer.at(0) <~ p(x, _);", "p(1, 1), p(1, 2)", "2 x out(1) @ 0");
    check(
        "table t(x: u64, y: u64); t(x, y) <= p(x, y); out(x) @ peer.at(0) <~ d(x), t(x, _);",
        "p(1, 1), p(1, 2), d(1)",
        "2 x out(1) @ 0",
    );
    check("out(x) @ peer.at(0) <~ m(x), for _ in 0..3;", "m(1)", "3 x out(1) @ 0");
}

#[test]
fn events_count_as_often_as_they_were_derived() {
    let twice = "event e(x: u64); e(x) <= m(x); e(x) <= d(x);";
    check(&format!("{twice} out(x) @ peer.at(0) <~ e(x);"), "m(1), d(1)", "2 x out(1) @ 0");
    check(
        &format!(
            "{twice} event f(x) <= e(x), e(x); out(x) @ peer.at(0) <~ f(x); out(x) @ peer.at(0) <~ e(x);"
        ),
        "m(1), d(1)",
        "6 x out(1) @ 0",
    );
    // Counts also carry over through `<+`, and add to the next tick's own derivations.
    let mut n = node(
        M,
        "event e(x: u64); e(x) <+ m(x); e(x) <+ d(x); e(x) <= e(x), if x > 5; out(x) @ peer.at(0) <~ e(x);",
    );
    n.tick("m(1), d(1)").sends("").deferred(true);
    n.tick("").sends("2 x out(1) @ 0");
    // A recursive event has infinitely many derivations.
    n.tick("m(7)").sends("");
    n.tick("").sends("8 x out(7) @ 0");
}

#[test]
fn state_and_aggregates_merge_derivations() {
    check(
        "table t(x: u64, y: u64); t(x, y) <= p(x, y); view v(x) <= t(x, _); out(x) @ peer.at(0) <~ d(x), v(x);",
        "p(1, 1), p(1, 2), d(1)",
        "out(1) @ 0",
    );
    check(
        "event n(x, count(y)) <= p(x, y); out(n) @ peer.at(0) <~ n(1, n);",
        "p(1, 1), p(1, 2)",
        "out(2) @ 0",
    );
    // Each group counts as one derivation.
    check(
        "event n(x / 2, count(y)) <= p(x, y); out(n) @ peer.at(0) <~ n(_, n);",
        "p(2, 1), p(3, 1)",
        "2 x out(1) @ 0",
    );
}

#[test]
fn a_once_message_has_one_copy() {
    check("single(x) @ peer.at(0) <~ m(x); single(x) @ peer.at(0) <~ d(x);", "m(1), d(1)", "single(1) @ 0");
}

#[test]
fn a_block_that_calls_random_keeps_its_derivation_count() {
    let rules = "on p(x, _), let r = random() { out(r % 1 + x) @ peer.at(0) <~; }";
    check(rules, "p(1, 1), p(1, 2)", "2 x out(1) @ 0");
}
