//! The comparison that `anabranch rewrite` runs must find wrong rewrites and accept correct ones, without being told
//! which requests to send.

use anabranch_campaigns::pairs;
use anabranch_lang::ir::{Protocol, RoleId};
use anabranch_rewriter::partial::force_partial;
use anabranch_rewriter::{Cut, Outcome, functional, monotone, state_machine};
use anabranch_soundness::items::{Forced, all};
use anabranch_verifier::equivalence::comparison::{Checked, Judgement, Options, QUICK, of_sources};
use anabranch_verifier::eval::Items;

/// The reason for most entries of [`UNSEEN`].
const STEPS: &str =
    "a sequencer's steps have many states: a tenth of the budget comes to some ten lists of requests";

/// Forced rewrites whose difference is not found within a tenth of the command's budget, each with the reason.
const UNSEEN: &[(&str, &str)] = &[
    ("echo.key", "of two requests the later one must cross first, in one of many orders"),
    ("cohash.agree", "needs neighbouring keys in different partitions, the smaller one asked first"),
    ("cohash.calls", "needs neighbouring keys in different partitions, the larger one asked first"),
    ("in_order.entries", "needs four particular requests, the last one to another role"),
    (
        "in_order.one-entry",
        "needs two entries for one position, in the other order, and then a request to another role",
    ),
    ("partial.timer", STEPS),
    ("partial.durable", STEPS),
    ("partial.draws", STEPS),
    ("partial.outputs", STEPS),
    ("partial.view", STEPS),
    ("sealing.aggregate", STEPS),
    ("sealing.lookup", STEPS),
    ("sealing.total", STEPS),
];

fn program(text: &str) -> anabranch_lang::ir::Protocol {
    let parsed = anabranch_lang::parse_str(&format!("protocol p;\n{text}"));
    parsed.protocol.unwrap_or_else(|| panic!("{text}: {:?}", parsed.diagnostics))
}

/// Compares with a tenth of the command's budget.
fn checked(base: &str, derived: &str) -> Checked {
    let options = Options { budget: QUICK / 10, ..Options::default() };
    of_sources(&program(base), &program(derived), &Items::default(), &options).expect("two programs")
}

#[test]
fn limits_that_no_scope_reaches_are_compared() {
    let with = |most: u64| {
        program(&format!(
            "role s; param most: u64 = {most}; request go() -> (full: bool) at s;
             at s {{ var c(n: u64) = 0; c(n + 1) <+ go(_), c(n); reply go(r, n > most) <~ go(r), c(n); }}"
        ))
    };
    let checked = of_sources(&with(100), &with(1000), &Items::default(), &Options::default());
    assert!(checked.is_err_and(|why| why.to_string().contains("`most`")));
}

/// In the original, the request and the response are one tick, so no crash can come between them.
#[test]
fn a_response_to_a_retry_after_a_crash_is_no_difference() {
    let base = program(
        "role s; request go() -> (v: s) at s, resend; message m() to s;
         at s {
             event e(r, me) <= go(r);
             reply go(r, n) <~ e(r, n);
             m() @ x <~ go(_), s(x), if x != me;
             on m() {}
         }",
    );
    let derived = state_machine(&base, &Cut::new("s", "part", &["go"])).expect("a stream").protocol;
    let options = Options { budget: QUICK, ..Options::default() };
    let checked = of_sources(&base, &derived, &Items::default(), &options).expect("two programs");
    assert_eq!(checked.judgement(), Judgement::Matched, "{checked}");
}

/// The rewrites are applied without their preconditions.
#[test]
fn forced_rewrites_are_found_out_without_a_hint() {
    let options = Options { budget: QUICK / 10, ..Options::default() };
    let mut missed = Vec::new();
    let unseen = |item: &str| UNSEEN.iter().any(|(known, _)| *known == item);
    for entry in all().into_iter().filter(|e| matches!(e.forced, Forced::Differs(_)) && !unseen(e.item)) {
        let program = anabranch_lang::parse_str(&entry.text()).protocol.expect("a program");
        let derived =
            entry.rewrite(&program, true).unwrap_or_else(|r| panic!("{}: {}", entry.item, r.diagnostic));
        let checked = of_sources(&program, &derived, &Items::default(), &options);
        let checked = checked.unwrap_or_else(|what| panic!("{}: {what}", entry.item));
        if checked.judgement() != Judgement::Different {
            println!("{}: {checked}", entry.item);
            missed.push(entry.item);
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}

/// The difference needs a row in each partition, and then a `size` request.
#[test]
fn double_counting_is_found_without_a_hint() {
    let base = program(
        "role s; request put(k: u64) -> () at s; request size() -> (n: u64) at s;
        at s {
            table kv(k: u64); kv(k) <= put(_, k); reply put(r) <~ put(r, _);
            event any(r) <= size(r), kv(_); event n(r => count()) <= any(r);
            reply size(r, n[r].unwrap_or(0)) <~ size(r);
        }",
    );
    let derived = force_partial(&base, RoleId(0), "k", "order").expect("it can be built");
    let checked = of_sources(&base, &derived, &Items::default(), &Options::default()).expect("two programs");
    assert_eq!(checked.judgement(), Judgement::Different, "{checked}");
}

/// Wrong rewrites are found without given requests, and correct ones pass.
#[test]
fn wrong_rewrites_are_found_without_a_hint() {
    let mut wrong = Vec::new();
    for case in pairs::all() {
        let checked = checked(&case.base, &case.derived);
        if (checked.judgement() == Judgement::Matched) != case.correct {
            wrong.push(format!(
                "{} ({}): {checked}",
                case.name,
                if case.correct { "right" } else { "wrong" }
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

const QUEUE: &str = "role shard;
    request add(queue: u64, what: u64) -> (job: Id) at shard; request take(queue: u64) -> (what: Option<u64>) at shard;
    request done(job: Id) -> (known: bool) at shard;
    at shard {
        table job(id: Id => queue: u64, what: u64);
        event make(unique(), req, q, w) <= add(req, q, w);
        job(id, q, w) <= make(id, _, q, w);
        reply add(req, id) <~ make(id, req, ..);
        view first(q => min(w)) <= job(_, q, w);
        reply take(req, first[q]) <~ take(req, q);
        DONE
    }";

/// Differences that show only if requests share a key, pass a constant, or use an id from an earlier response.
#[test]
fn requests_share_keys_and_use_earlier_responses() {
    let right = "reply done(req, job[id].is_some()) <~ done(req, id);";
    let base = QUEUE.replace("DONE", right);
    let same = checked(&base, &base);
    assert_eq!(same.judgement(), Judgement::Matched, "{same}");
    assert!(same.unanswered().is_empty() && same.unfired_rules.is_empty(), "{same}");
    for (from, to) in [
        // The id of an existing job.
        (right, "reply done(req, false) <~ done(req, _);"),
        // Another queue's job.
        ("first[q]) <~", "first[q + 1]) <~"),
        // A job whose value equals a constant of the program.
        ("job(id, q, w) <= make(id, _, q, w);", "job(id, q, w) <= make(id, _, q, w), if w != 77;"),
    ] {
        let base = base.replace(
            "take(req, q);",
            "take(req, q), if q != 77;\n        reply take(req, None) <~ take(req, 77);",
        );
        let checked = checked(&base, &base.replace(from, to));
        assert_eq!(checked.judgement(), Judgement::Different, "{to}: {checked}");
        let talk = &checked.different.as_ref().expect("a difference").client_view;
        assert!(talk.contains("could only answer") && talk.contains("asks "), "{talk}");
    }
}

/// If no request is ever answered, nothing was compared.
#[test]
fn silence_is_no_pass() {
    let text = "role n; request ask(x: u64) -> () at n; at n { table t(x: u64); t(x) <= ask(_, x); reply ask(r) <~ ask(r, _), if 1 > 2; }";
    let checked = checked(text, text);
    assert_eq!(checked.judgement(), Judgement::Vacuous, "{checked}");
}

/// The original may also leave `ask` waiting forever, if its timer fires too early.
#[test]
fn never_responding_differs_from_sometimes_responding() {
    let base = "role n; request ping() -> () at n; request ask() -> () at n;
        at n { timer beat after 1s; table up(x: u64); up(1) <= beat(); reply ping(r) <~ ping(r); reply ask(r) <~ ask(r), up(1); }";
    let checked = checked(base, &base.replace("up(1) <=", "up(2) <="));
    assert!(checked.to_string().starts_with("DIFFERENT: the original answers `ask`,"), "{checked}");
}

/// A crash may lose a response even if the client's next request would use a value from it. That request then goes
/// without the value.
#[test]
fn a_lost_response_is_not_used_in_later_requests() {
    let text = "role n; request put(x: u64) -> (x: u64) at n;
        at n { var top(x: Max<u64>); top(x) <= put(_, x); reply put(r, t) <~ put(r, _), top(t); }";
    let split = "role n, shares fate; role part of n, shares fate; request put(x: u64) -> (x: u64) at n;
        message over(r: Req, t: u64) to part;
        at n { var top(x: Max<u64>); top(x) <= put(_, x); over(r, t) @ me <~ put(r, _), top(t); }
        at part { reply put(r, t) <~ over(r, t); }";
    let checked = checked(text, split);
    assert_eq!(checked.judgement(), Judgement::Matched, "{checked}");
}

/// Apparent differences: a late `forget` rule, ids that are returned in another order, and a part that halts where the
/// original may.
#[test]
fn right_rewrites_are_not_found_wrong() {
    let forgets = "role n; request put(a: u64, m: u64) -> (v: u64) at n; request off(a: u64) -> () at n; request get(a: u64) -> (v: Option<u64>) at n;
        at n {
            table t(a: u64 => m: Max<u64>);
            t(a, m) <= put(_, a, m);
            reply put(req, m) <~ put(req, a, _), t(a, m);
            forget t(a, _) <- off(_, a);
            reply off(req) <~ off(req, _);
            reply get(req, t[a]) <~ get(req, a);
        }";
    let names = "role n; request open(k: u64) -> (id: Id) at n; request who(k: u64) -> (n: u64) at n;
        at n {
            table s(id: Id => k: u64);
            event o(unique(), req, k) <= open(req, k);
            s(id, k) <= o(id, _, k);
            reply open(req, id) <~ o(id, req, _);
            view c(k => count(id)) <= s(id, k);
            reply who(req, c[k].unwrap_or(0)) <~ who(req, k);
        }";
    let stops =
        "role n; request put(k: u64, v: u64) -> () at n; request get(k: u64) -> (v: Option<u64>) at n;
        at n {
            table kv(k: u64 => v: u64);
            on put(req, k, v) { kv(k, v) <+; reply put(req) <~; }
            reply get(req, kv[k]) <~ get(req, k);
        }";
    let cut = |heads: &[&str]| Cut::new("n", "part", heads);
    let all: [(&str, fn(&Protocol, &Cut) -> Outcome, Cut); 3] = [
        (forgets, monotone, cut(&["get", "put", "t"])),
        (names, functional, cut(&["open"])),
        (stops, state_machine, cut(&["get", "kv"])),
    ];
    for (text, rewrite, cut) in all {
        let base = program(text);
        let derived = rewrite(&base, &cut).unwrap_or_else(|r| panic!("{text}: {}", r.diagnostic)).protocol;
        for seed in 0..4 {
            let options = Options { budget: QUICK / 10, seed, ..Options::default() };
            let checked = of_sources(&base, &derived, &Items::default(), &options).expect("two programs");
            assert_eq!(checked.judgement(), Judgement::Matched, "{text}\n{checked}");
        }
    }
}
