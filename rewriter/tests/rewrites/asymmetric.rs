//! Asymmetric decoupling.

use super::*;
use crate::accepted::{asymmetric, functional, monotone};
use anabranch_rewriter::*;

const BASE: &str = "protocol p;
role server;
role sink;
request write(v: u64) -> (n: u64) at server;
message p2b(b: u64, max: u64) to server;
message told(v: u64) to sink;
at sink { table log(v: u64); log(v) <= told(v); }
at server {
";

/// One part collects and reports votes. The ballots that it receives determine the other part's responses.
const RULES: &str = "table votes(b: u64, max: u64);
votes(b, m) <= p2b(b, m);
view top(b: u64); top(b) <= votes(b, m), if m >= 2;
told(b) @ sink.at(0) <~ new top(b);
event ballot(m: u64);
ballot(m) <= p2b(_, m), if m > 3;
var lead(n: u64) = 0;
lead(max(m)) <+ ballot(m);
reply write(r, n) <~ write(r, _), lead(n);
";

/// The upstream part.
const FEEDS: &[&str] = &["votes", "top", "told", "ballot"];

fn program(rules: &str) -> String {
    format!("{BASE}{rules}\n}}\n")
}

fn split(text: &str, heads: &[&str], general: bool) -> Outcome {
    asymmetric(&parse(text), &Cut { general, ..Cut::new("server", "part", heads) })
}

#[track_caller]
fn against(rules: &str, item: &str, at: &str) {
    let text = program(rules);
    refuses(&text, split(&text, FEEDS, true), &format!("asymmetric.{item}"), at);
}

#[test]
fn the_new_part_is_upstream() {
    let out = fires(split(&program(RULES), FEEDS, false));
    let whole = print(&out.protocol);
    for line in [
        "role server, shares fate;",
        "role part of server, shares fate, held;",
        "message p2b(b: u64, max: u64) to part;",
        "message ballot_to_server(m: u64) to server, ordered;",
        "lead(max(m)) <+ ballot_to_server(m);",
    ] {
        assert!(whole.contains(line), "{line}\nis not in\n{whole}");
    }
    let plain = anabranch_lang::expand::expand(&out.protocol);
    plain.unwrap_or_else(|e| panic!("{}", e.iter().map(|e| e.to_string()).collect::<Vec<_>>().join("\n")));
}

#[test]
fn the_remaining_part_is_upstream() {
    let out = fires(split(&program(RULES), &["lead", "write"], false));
    let whole = print(&out.protocol);
    for line in [
        "role server, shares fate, held;",
        "role part of server, shares fate;",
        "request write(v: u64) -> (n: u64) at part;",
        "message ballot_to_part(m: u64) to part, ordered;",
    ] {
        assert!(whole.contains(line), "{line}\nis not in\n{whole}");
    }
}

#[test]
fn inputs_of_both_halves_cross() {
    let rules = RULES.replace("lead(max(m)) <+ ballot(m)", "lead(max(m)) <+ p2b(_, m), ballot(_)");
    let out = fires(split(&program(&rules), FEEDS, false));
    assert!(print(&out.protocol).contains("message p2b_to_server(b: u64, max: u64) to server, ordered;"));
}

#[test]
fn one_direction() {
    against(&format!("{RULES}told(n) @ sink.at(0) <~ ballot(_), lead(n);"), "independent", "ballot(m);");
}

#[test]
fn state_that_crosses() {
    against(&RULES.replace("lead(n);\n", "lead(n), votes(0, _);\n"), "level", "votes(0, _)");
}

#[test]
fn later_ticks() {
    let deferred = RULES.replace("ballot(m) <= p2b(_, m), if m > 3;", "ballot(m) <+ p2b(_, m);");
    against(&deferred, "first-tick", "ballot(m);");
    // A deletion cannot make a monotone condition true, but it can make a negation true.
    let edge = RULES
        .replace("ballot(m) <= p2b(_, m), if m > 3;", "ballot(m) <= new top(m); votes(b, _) <- new top(b);");
    fires(split(&program(&edge), FEEDS, true));
    let negated = edge.replace("top(b) <= votes(b, m), if m >= 2;", "top(b) <= votes(b, _), !votes(b, 9);");
    against(&negated, "first-tick", "ballot(m);");
    let counted = edge.replace(
        "top(b) <= votes(b, m), if m >= 2;",
        "top(m) <= seen(_, m); view seen(b => count(m)) <= votes(b, m);",
    );
    let text = program(&counted);
    let heads = ["votes", "top", "told", "ballot", "seen"];
    refuses(&text, split(&text, &heads, true), "asymmetric.first-tick", "ballot(m);");
    // `<+` rows come in later ticks.
    against(&edge.replace("votes(b, m) <= p2b", "votes(b, m) <+ p2b"), "first-tick", "ballot(m);");
    // An edge may cross as an edge.
    let crossing = RULES.replace("lead(max(m)) <+ ballot(m)", "lead(max(m)) <+ new top(m)");
    fires(split(&program(&crossing), FEEDS, true));
}

#[test]
fn durable_state_upstream_is_refused() {
    against(&RULES.replace("table votes", "durable table votes"), "kept", "votes(b, m) <=");
    // The downstream part may have durable state.
    fires(split(&program(&RULES.replace("var lead", "durable var lead")), FEEDS, false));
}

#[test]
fn durable_state_behind_a_machine_is_refused() {
    let rules =
        "event e(v) <= write(_, v); reply write(r, 0) <~ write(r, _); event later(v: u64); later(v) <+ e(v);
        machine kv(slot: u64, c: u64) -> (done: u64) = K; kv.save(v) <= later(v);
        durable table t(v: u64); t(v) <= kv.saved(v, _, _);";
    let text = program(rules).replace("role sink;", "role sink; use crate::K;");
    refuses(&text, split(&text, &["later", "kv", "t"], true), "asymmetric.durable", "t(v) <=");
}

#[test]
fn clocks() {
    against(&RULES.replace("told(b) @", "told(b + now_ms()) @"), "clock", "b + now_ms()");
}

/// The downstream part may learn at the same time that a lease has begun and that it has expired.
#[test]
fn a_timer_that_feeds_may_seem_short() {
    let rules = format!("{RULES}timer over(b: u64) after 10s while top(b); ballot(b) <= over(b);");
    let listed = assumed(&fires(split(&program(&rules), FEEDS, true)));
    assert!(listed.iter().any(|text| text.contains("how soon `over` fires")), "{listed:?}");
    against(&rules.replace("write(r, n) <~", "write(r, n + now_ms()) <~"), "clock", "lead(max(m))");
}

/// The upstream part's responses are held, but the downstream part's are not.
#[test]
fn first_answers() {
    let rules = format!(
        "{RULES}table held(r: Req); held(r) <= write(r, _); timer late(r: Req) after 1s while held(r); \
         reply write(r, 0) <~ late(r);"
    )
    .replace("reply write(r, n) <~ write(r, _), lead(n);", "reply write(r, n) <~ write(r, _), lead(n);");
    let heads = ["lead", "write#0"];
    let text = program(&rules);
    refuses(&text, split(&text, &heads, true), "asymmetric.answers", "reply write(r, 0)");
}

#[test]
fn streams_of_its_own() {
    let text =
        program(RULES).replace("message told(v: u64) to sink;", "message told(v: u64) to sink ordered;");
    refuses(&text, split(&text, FEEDS, true), "asymmetric.ordered", "told(b)");
}

#[test]
fn neither_monotone_nor_functional() {
    let text = program(&format!("{RULES}votes(b, _) <- new top(b);"));
    refuses(&text, split(&text, FEEDS, false), "asymmetric.general", "votes(b, _) <-");
    let out = fires(split(&text, FEEDS, true));
    assert!(assumed(&out)[0].contains("need not be monotone"), "{:?}", assumed(&out));
    let text = program(
        &RULES.replace("told(b) @ sink.at(0) <~ new top(b)", "told(b) @ sink.at(0) <~ p2b(b, _), !top(b)"),
    );
    refuses(&text, split(&text, FEEDS, false), "asymmetric.general", "!top(b)");
}

#[test]
fn a_held_part_is_not_split_again() {
    let out = fires(split(&program(RULES), FEEDS, false));
    let refusal = functional(&out.protocol, &Cut::new("part", "other", &["told"])).expect_err("held");
    assert_eq!(refusal.item.to_string(), "functional.cut");
}

/// Two-phase commit: acknowledgements and inquiries from in-doubt participants move to a separate part.
#[test]
fn the_ender() {
    let p = shipped("two_pc");
    let cut = Cut::new("coordinator", "ender", &["owed", "decide#1", "decide#2", "decide#3"]);
    let refusal = asymmetric(&p, &cut).expect_err("it forgets");
    assert_eq!(refusal.item.to_string(), "asymmetric.general");
    let out = fires(asymmetric(&p, &cut.clone().generally()));
    let whole = print(&out.protocol);
    for line in [
        "role coordinator, shares fate, held;",
        "message ack(txn: Id, by: participant) to ender;",
        "to ender, ordered;",
    ] {
        assert!(whole.contains(line), "{line}\nis not in\n{whole}");
    }
    assert!(block(&out, "ender").contains("timer commit_timer"), "{whole}");
    // The monotone rewrite cannot do this: an inquiry must not reach the part before the decision does.
    let refusal = monotone(&p, &cut).expect_err("order matters");
    assert!(refusal.item.to_string().starts_with("monotone."));
}
