//! `partial` with aggregates over all keys, and with rules that clear all keys.

use crate::rewrites::parse;
use crate::rewrites::relaxed::{accepted, refused};
use crate::rewrites::search::{search, within};

const PLAN: &str = "name = 's'\n[[step]]\nrewrite = 'partial'\nrole = 'gate'\nkey = 'k'\nsequencer = 'chief'";

fn program(rules: &str) -> String {
    format!(
        "protocol totals;
role gate;
request put(k: u64, v: u64) -> (before: Option<u64>) at gate;
request ask() -> (n: u64) at gate;
at gate {{
    table kv(k: u64 => v: u64);
    event stored(k => max(v)) <= put(_, k, v);
    kv(k, v) <+ stored(k, v);
    reply put(req, kv[k]) <~ put(req, k, _);
    {rules}
}}"
    )
}

const SUM: &str = "durable var all(n: u64) = 5;
    all(n + sum(v)) <+ stored(_, v), all(n);
    reply ask(req, n) <~ ask(req), all(n);";

#[test]
fn views_stay_in_the_partitions_and_are_combined_in_a_step() {
    for (aggregate, combined) in [
        ("max(v)", "max("),
        ("min(k)", "min("),
        ("sum(v)", "sum("),
        ("count()", "sum("),
        ("count(k)", "sum("),
    ] {
        let text = program(&format!(
            "view all(=> {aggregate}) <= kv(k, v); reply ask(req, all[].unwrap_or(0)) <~ ask(req);"
        ));
        let text = accepted(&text, PLAN, "sealing.total");
        let line = text.lines().find(|line| line.contains("all_total(") && line.contains("<=")).unwrap();
        assert!(line.contains(combined), "{line}");
        assert!(
            text.contains("request put(k: u64, v: u64) -> (before: Option<u64>) at gate routed by k;"),
            "{text}"
        );
    }
    let text = program("view all(=> count(k)) <= kv(k, v);\nreply ask(req, all[].unwrap_or(0)) <~ ask(req);");
    refused(&text, ("count(k)", "count(v)"), PLAN, "sealing.aggregate", "count(v)");
    refused(&text, ("count(k)", "count(k) + 1"), PLAN, "sealing.aggregate", "count(k) + 1");
}

#[test]
fn a_view_may_have_groups_and_several_aggregates() {
    let rules = "view all(v => count(), max(k)) <= kv(k, v); view ones(n: u64); ones(n.saturating_add(m)) <= all(1, n, m);
        event told(req, n) <= ask(req), ones(n); reply ask(req, n) <~ told(req, n); reply ask(req, 0) <~ ask(req), !told(req, _);";
    accepted(&program(rules), PLAN, "sealing.total");
}

#[test]
fn an_initial_value_counts_once_and_overflow_is_assumed() {
    let text = accepted(&program(SUM), PLAN, "sealing.total");
    assert!(text.contains("if partition == 0 { n } else { n - (5) }"), "{text}");
    let deployed = program(SUM).replace("role gate;", "role gate; param first: u64 = 5;");
    refused(&deployed, ("(n: u64) = 5", "(n: u64) = first"), PLAN, "partial.independent", "sum(v)");
    let done = anabranch_rewriter::plan::apply(
        &parse(&program(SUM)),
        &anabranch_rewriter::plan::parse(PLAN).unwrap(),
    )
    .unwrap();
    assert!(done.to_string().contains("`all` does not overflow"), "{done}");
}

#[test]
fn a_variable_may_be_fed_by_an_event_or_be_a_lattice() {
    let fed = SUM.replace(
        "all(n + sum(v)) <+ stored(_, v), all(n);",
        "event batch(=> sum(v)) <= stored(_, v); all(n + s) <+ batch(s), all(n);",
    );
    accepted(&program(&fed), PLAN, "sealing.total");
    accepted(
        &program("var all(n: Max<u64>); all(v) <= stored(_, v); reply ask(req, n) <~ ask(req), all(n);"),
        PLAN,
        "sealing.total",
    );
}

#[test]
fn a_variable_may_be_raised_or_reset_to_an_argument() {
    let raised = SUM.replace("n + sum(v)", "n.max(max(v))");
    let text = accepted(&program(&raised), PLAN, "sealing.total");
    assert!(text.contains("all_total(step_number, max(") && !text.contains("partition == 0"), "{text}");
    refused(
        &program(&raised),
        ("reply ask", "all(n + 1) <+ put(_, 0, 0), all(n);\nreply ask"),
        PLAN,
        "partial.independent",
        "max(v))",
    );
    accepted(
        &program("var all(n: Max<u64>); all(v) <= kv(_, v); reply ask(req, n) <~ ask(req), all(n);"),
        PLAN,
        "sealing.total",
    );
    let set = program(&SUM.replace("durable ", ""))
        .replace("ask() ->", "ask(to: u64) ->")
        .replace("ask(req), all(n);", "ask(req, _), all(n); all(max(to)) <+ ask(_, to);");
    assert!(accepted(&set, PLAN, "sealing.total").contains("if partition == 0 { max(to) } else { 5 }"));
}

#[test]
fn the_key_of_a_set_is_preferred_to_the_request_id() {
    let text = "protocol p; role n; request hit(k: u64, x: u64) -> () at n; request top() -> (x: u64) at n;
        request has(k: u64) -> () at n;
        at n { table seen(k: u64); var most(x: Max<u64>); on hit(req, k, x) { seen(k) <=; most(x) <=; reply hit(req) <~; }
        reply top(req, x) <~ top(req), most(x); reply has(req) <~ has(req, k), seen(k); }";
    let plan = anabranch_rewriter::plan::file::write(&search(&parse(text), &within(9), |_| {}).plan);
    assert!(plan.contains("key = \"k\""), "{plan}");
}

#[test]
fn a_variable_is_only_added_to_and_only_asked_for() {
    let text = program(SUM);
    for other in ["n - sum(v)", "n * sum(v)", "n + n + sum(v)"] {
        refused(&text, ("n + sum(v)", other), PLAN, "partial.independent", other);
    }
    refused(
        &text,
        ("stored(_, v), all(n);", "stored(_, v), all(n), if n < 9;"),
        PLAN,
        "partial.independent",
        "if n < 9",
    );
    refused(
        &text,
        (
            "reply put(req, kv[k]) <~ put(req, k, _);",
            "reply put(req, Some(n)) <~ put(req, k, _), kv(k, _), all(n);",
        ),
        PLAN,
        "partial.independent",
        "sum(v)",
    );
    refused(&text, ("ask(req), all(n)", "ask(req), old all(n)"), PLAN, "sealing.total", "old all");
    refused(
        &text,
        ("reply ask", "table asked(n: u64);\nasked(n) <= ask(_), all(n);\nreply ask"),
        PLAN,
        "sealing.head",
        "asked(n) <=",
    );
    refused(&text, ("reply ask", "all(0) <+ put(_, 0, 0);\nreply ask"), PLAN, "sealing.total", "all(0)");
    refused(
        &text.replace("durable ", ""),
        ("reply ask", "all(n + 1) <+ ask(_), all(n), kv(_, 7);\nreply ask"),
        PLAN,
        "sealing.total",
        "all(n + 1)",
    );
}

const CLEAR: &str = "kv(_, _) <- ask(_); reply ask(req, 0) <~ ask(req);";
const TIMED: &str = "timer reset every 1s;\nkv(_, _) <- reset(); reply ask(req, 0) <~ ask(req);";

#[test]
fn a_request_clears_volatile_rows_in_a_step() {
    let text = accepted(&program(CLEAR), PLAN, "partial.outputs");
    assert!(text.contains("kv(..) <- ask_seen(_);"), "{text}");
    refused(&program(CLEAR), ("table kv", "durable table kv"), PLAN, "partial.durable", "kv(_, _) <-");
}

#[test]
fn a_timer_clears_in_a_step_and_then_starts_its_next_period() {
    let text = accepted(&program(TIMED), PLAN, "partial.timed-step");
    assert!(text.contains("timer reset every 1s while reset_runs(_);"), "{text}");
    assert!(
        accepted(&program(&TIMED.replace("every", "after")), PLAN, "partial.timed-step")
            .contains("timer reset after 1s;")
    );
    refused(&program(TIMED), ("table kv", "durable table kv"), PLAN, "partial.durable", "kv(_, _) <-");
    refused(&program(TIMED), ("every 1s;", "every 1s..9s;"), PLAN, "partial.timer", "timer reset");
    refused(
        &program(TIMED),
        ("every 1s;", "every 1s while open(_); table open(yes: bool); open(true) <= ask(_);"),
        PLAN,
        "partial.independent",
        "timer reset",
    );
}

#[test]
fn the_search_finds_the_sequencer() {
    let found = search(&parse(&program(&SUM.replace("sum(v)", "count(v)"))), &within(9), |_| {});
    assert_eq!(Vec::from_iter(found.plan.steps.iter().map(|step| step.rewrite.name())), ["partial"]);
}

const ASK: &str = "reply ask(req, n) <~ ask(req), all(n);";

#[test]
fn a_standing_rule_aggregates_only_by_its_lattice() {
    let text = program(&format!("var all(n: Max<u64>);\nall(max(v)) <= kv(_, v);\n{ASK}"));
    accepted(&text, PLAN, "sealing.total");
    accepted(&text.replace("max(v)) <= kv", "v / 2) <= kv"), PLAN, "sealing.total");
    for other in ["sum(v)", "count()", "min(v)"] {
        refused(&text, ("all(max(v))", &format!("all({other})")), PLAN, "sealing.total", "<= kv(_, v)");
    }
    refused(&text, ("all(max(v))", "all(9 - max(v))"), PLAN, "sealing.aggregate", "<= kv(_, v)");
}

#[test]
fn an_event_without_the_key_selects_no_rows() {
    let text = program(&format!(
        "var all(n: u64) = 0; event wrote() <= put(..);\nall(n + 1) <+ wrote(), all(n);\n{ASK}"
    ));
    accepted(&text, PLAN, "sealing.total");
    for rows in ["kv(_, _)", "kv(k, v), if k < v", "!kv(1, _)", "if kv[1].is_some()"] {
        let text = text.replace("wrote(), all(n)", &format!("wrote(), {rows}, all(n)"));
        let done =
            anabranch_rewriter::plan::apply(&parse(&text), &anabranch_rewriter::plan::parse(PLAN).unwrap());
        assert!(done.is_err_and(|stuck| !stuck.refusal.is_bug()), "{rows}");
    }
}

#[test]
fn no_partition_reads_its_share() {
    let text = program(&format!("{SUM} var top(n: Max<u64>); top(v) <= stored(_, v);\n// more"));
    accepted(&text, PLAN, "sealing.total");
    refused(&text, ("// more", "top(n) <= all(n);"), PLAN, "sealing.total", "top(n) <= all(n)");
}

#[test]
fn shares_are_combined_by_the_operation_of_their_variable() {
    let text = |ty: &str, update: &str| {
        program(&format!(
            "var all(n: {ty}) = 0; all({update}) <+ stored(..), all(n); reply ask(req, n as u64) <~ ask(req), all(n);"
        ))
    };
    let apply = |text: &str| {
        anabranch_rewriter::plan::apply(&parse(text), &anabranch_rewriter::plan::parse(PLAN).unwrap())
    };
    for (ty, update, combined, assumes) in [
        ("u8", "n.wrapping_add(200)", "as i128) as u8", false),
        ("u8", "n.saturating_add(200)", ".min(u8::MAX as i128) as u8", false),
        ("i64", "n - 1", "sum(", false),
        ("u8", "n + 1", "sum(", true),
    ] {
        assert!(accepted(&text(ty, update), PLAN, "sealing.total").contains(combined), "{update}");
        let result = apply(&text(ty, update)).map(|done| done.to_string());
        assert!(result.is_ok_and(|done| done.contains("does not overflow") == assumes), "{update}");
    }
    for (ty, update) in [("u64", "n - 1"), ("i8", "n.saturating_add(100)"), ("u8", "(n + 1).wrapping_add(1)")]
    {
        assert!(apply(&text(ty, update)).is_err(), "{update}");
    }
}

#[test]
fn a_view_over_a_total_counts_once() {
    let rules = "view all(v => count(k)) <= kv(k, v); view busy(true) <= all(_, n), if n > 0; reply ask(req, 1) <~ ask(req), busy(_);";
    assert!(accepted(&program(rules), PLAN, "sealing.total").contains("table busy("));
}

#[test]
fn a_reply_may_aggregate() {
    accepted(&program("reply ask(req, count(k)) <~ ask(req), kv(k, _);"), PLAN, "sealing.aggregate");
}

#[test]
fn the_search_assumes_no_overflow_unasked() {
    use anabranch_rewriter::plan::search::{Grant, Limits};
    let p = parse(&program("view all(=> sum(v)) <= kv(_, v); reply ask(req, n) <~ ask(req), all(n);"));
    let plain = search(&p, &within(6), |_| {});
    assert!(plain.plan.steps.is_empty() && plain.withheld.contains(&[Grant::Overflow].into()), "{plain:?}");
    assert!(
        !search(&p, &Limits { grants: [Grant::Overflow].into(), ..within(6) }, |_| {}).plan.steps.is_empty()
    );
}
