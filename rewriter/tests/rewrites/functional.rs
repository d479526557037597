//! Functional decoupling: accepted programs, and a refused program for every item.

use super::*;
use crate::accepted::functional;
use anabranch_rewriter::*;

const BASE: &str = "protocol p;
role server;
role sink;
request put(k: u64, v: u64) -> () at server;
request get(k: u64) -> (v: u64) at server;
message told(r: Req, v: u64) to sink;
message note(k: u64) to sink;
at sink { table log(r: Req, v: u64); log(r, v) <= told(r, v); var n(x: u64) = 0; n(x + 1) <+ note(_), n(x); }
at server {
table kv(k: u64 => v: u64);
kv(k, v) <+ put(_, k, v);
";

fn program(rules: &str) -> String {
    format!("{BASE}{rules}\n}}\n")
}

#[track_caller]
fn check(rules: &str, heads: &[&str]) -> Rewritten {
    fires(functional(&parse(&program(rules)), &Cut::new("server", "part", heads)))
}

#[track_caller]
fn against(rules: &str, heads: &[&str], item: &str, at: &str) {
    let text = program(rules);
    refuses(
        &text,
        functional(&parse(&text), &Cut::new("server", "part", heads)),
        &format!("functional.{item}"),
        at,
    );
    let forced = functional(&parse(&text), &Cut::new("server", "part", heads).forced());
    if !matches!(item, "start" | "cut" | "heads") {
        fires(forced);
    }
}

const GOT: &str = "event got(r: Req, v: u64); got(r, v) <= get(r, k), kv(k, v);";

#[test]
fn a_responder() {
    let out =
        check(&format!("{GOT} reply get(r, v) <~ got(r, v); reply put(r) <~ put(r, _, _);"), &["get", "put"]);
    assert_eq!(
        block(&out, "part"),
        "at part {
    reply get(r, v) <~ got_to_part(r, v);
    reply put(r) <~ put_to_part(r, ..);
}"
    );
}

#[test]
fn an_edge_is_evaluated_upstream() {
    let out = check(
        "view big(k) <= kv(k, v), if v > 9; note(k) @ sink.at(0) <~ new big(k); reply put(r) <~ put(r, ..); reply get(r, 0) <~ get(r, _);",
        &["note"],
    );
    assert_eq!(block(&out, "part"), "at part {\n    note(k) @ sink.at(0) <~ new_big_to_part(k);\n}");
    assert!(block(&out, "server").contains("new_big_to_part(k) @ me <~ new big(k);"));
}

#[test]
fn a_join_is_evaluated_upstream() {
    let out = check(
        "view big(k) <= kv(k, v), if v > 9; note(k) @ sink.at(0) <~ new (big(k), kv(k, 7)); reply put(r) <~ put(r, ..); reply get(r, 0) <~ get(r, _);",
        &["note"],
    );
    assert!(block(&out, "server").contains("new_big_to_part(k) @ me <~ new (big(k), kv(k, 7));"));
}

#[test]
fn one_atom() {
    let rest = "reply put(r) <~ put(r, ..);";
    against(&format!("reply get(r, v) <~ get(r, k), kv(k, v); {rest}"), &["get"], "one-atom", "kv(k, v)");
    against(&format!("{GOT} reply get(r, v) <~ got(r, v), !kv(v, _); {rest}"), &["get"], "one-atom", "!kv(v");
    against(
        &format!("{GOT} reply get(r, kv[v].unwrap_or(0)) <~ got(r, v); {rest}"),
        &["get"],
        "one-atom",
        "kv[v]",
    );
    against(
        &format!("{GOT} reply get(r, v) <~ got(r, v), put(_, v, _); {rest}"),
        &["get"],
        "one-atom",
        "put(_",
    );
}

#[test]
fn pure() {
    let rest = "reply put(r) <~ put(r, ..);";
    let reported = |what: &str| {
        format!("reply get(r, 0) <~ get(r, _); {rest} told(r, {what}) @ sink.at(0) <~ put(r, ..);")
    };
    against(&reported("random()"), &["told"], "pure", "random()");
    against(&reported("now_ms()"), &["told"], "pure", "now_ms()");
    against(
        &format!(
            "reply get(r, 0) <~ get(r, _); reply get(r, 0) <~ get(r, _); {rest} note(count()) @ sink.at(0) <~ get(_, _);"
        ),
        &["note"],
        "pure",
        "count()",
    );
}

#[test]
fn heads_that_leave() {
    let rest = "reply put(r) <~ put(r, ..); reply get(r, 0) <~ get(r, _);";
    against(
        &format!("table seen(k: u64); seen(k) <= put(_, k, _); {rest} note(k) @ sink.at(0) <~ new seen(k);"),
        &["seen", "note"],
        "head",
        "seen(k) <=",
    );
    against(
        &format!("{rest} timer nag(k: u64) every 1s while kv(k, _); note(k) @ sink.at(0) <~ nag(k);"),
        &["note"],
        "head",
        "nag",
    );
    let line = |columns: &str| {
        format!(
            "{rest} event line({columns}); line(k, v) <= put(_, k, v); note(v) @ sink.at(0) <~ line(_, v);"
        )
    };
    check(&line("slot: u64, v: u64"), &["line", "note"]);
    against(&line("slot: u64 => v: u64"), &["line", "note"], "head", "line(k, v)");
}

#[test]
fn ordered_heads_stay() {
    let text = program(
        "reply put(r) <~ put(r, ..); reply get(r, 0) <~ get(r, _); told(r, v) @ sink.at(0) <~ put(r, _, v);",
    )
    .replace("told(r: Req, v: u64) to sink;", "told(r: Req, v: u64) to sink, ordered;");
    refuses(
        &text,
        functional(&parse(&text), &Cut::new("server", "part", &["told"])),
        "functional.ordered",
        "told(r, v)",
    );
}

/// If a map makes facts equal, the message has several derivations. It may then be duplicated in both protocols, unless
/// it is `once`.
#[test]
fn once_messages_stay() {
    let rest = "reply put(r) <~ put(r, ..); reply get(r, 0) <~ get(r, _);";
    let moved = format!("{rest} note(v) @ sink.at(0) <~ put(_, _, v); note(k) @ sink.at(0) <~ get(_, k);");
    assert!(assumed(&check(&moved, &["note"])).is_empty());
    check(&moved, &["note#0"]);
    let text = program(&moved).replace("note(k: u64) to sink;", "note(k: u64) to sink, once;");
    let refused = |heads: &[&str], at: &str| {
        refuses(&text, functional(&parse(&text), &Cut::new("server", "part", heads)), "functional.once", at)
    };
    refused(&["note"], "note(v)");
    refused(&["note#0"], "note(k)");
}

#[test]
fn answers() {
    let rest =
        "reply put(r) <~ put(r, ..); event got(r, v) <= get(r, v); table held(r: Req); held(r) <= got(r, _);
        timer late(r: Req) after 1s while held(r);";
    // The timer's answer may overtake the one that crosses.
    let two = "reply get(r, 0) <~ late(r); reply get(r, v) <~ got(r, v);";
    against(&format!("{rest} {two}"), &["get#1"], "answers", "reply get(r, v)");
    // If both cross, they may overtake each other.
    let both = "event said(r) <= late(r); reply get(r, 0) <~ said(r); reply get(r, v) <~ got(r, v);";
    against(&format!("{rest} {both}"), &["get"], "answers", "reply get(r, 0)");
    // Equal responses are indistinguishable, and the responses of one tick have no order.
    check(&format!("{rest} {}", two.replace("reply get(r, v)", "reply get(r, 0)")), &["get#1"]);
    let prompt = "reply get(r, v) <~ got(r, v), if v > 3; reply get(r, 0) <~ get(r, v), if v <= 3;";
    assert!(assumed(&check(&format!("{rest} {prompt}"), &["get#0"])).is_empty());
    // A single rule that may respond after the request's tick needs an assumption.
    let later = "event said(r, v) <= late(r), kv(_, v); reply get(r, v) <~ said(r, v);";
    assert_eq!(
        assumed(&check(&format!("{rest} {later}"), &["get"])),
        ["`reply get(r, v) <~ said(r, v)` answers a request only once, or always with the same response"]
    );
    // The analysis sees that the response deletes the row that holds the request.
    let gone = format!("{later} held(r) <- said(r, _);")
        .replace("said(r, v) <= late(r),", "said(r, v) <= late(r), held(r),");
    assert!(assumed(&check(&format!("{rest} {gone}"), &["get"])).is_empty());
    let twice = gone.replace("held(r) <- said(r, _)", "held(r) <- said(r, 7)");
    assert_eq!(assumed(&check(&format!("{rest} {twice}"), &["get"])).len(), 1);
    // The row may also survive if an arithmetic error can cancel the block that deletes it.
    let block = "table stats(n: u64); on said(r, v) { held(r) <-; stats(or_cancel!(v - 1)) <=; }";
    let unsure = gone.replace("held(r) <- said(r, _);", block);
    assert_eq!(assumed(&check(&format!("{rest} {unsure}"), &["get"])).len(), 1);
}

/// A retried request is received again, and the second response may arrive first.
#[test]
fn retried_requests() {
    let text = |rules: &str| {
        program(&format!("reply put(r) <~ put(r, ..); event got(r, v) <= get(r, k), kv(k, v); {rules}"))
            .replace("-> (v: u64) at server;", "-> (v: u64) at server, resend;")
    };
    let cut = Cut::new("server", "part", &["get"]);
    let counts = text("reply get(r, v) <~ got(r, v);");
    refuses(&counts, functional(&parse(&counts), &cut), "functional.answers", "reply get(r, v)");
    // A response that follows from the request alone is the same each time.
    let echoes = text("reply get(r, k) <~ get(r, k); note(v) @ sink.at(0) <~ got(_, v);");
    assert!(assumed(&fires(functional(&parse(&echoes), &cut))).is_empty());
}

#[test]
fn late_redirections() {
    let rules = format!("{GOT} reply put(r) <~ put(r, ..); redirect get(r, server.at(0)) <~ got(r, _);");
    assert!(
        block(&check(&rules, &["get"]), "part")
            .contains("redirect get(r, server.at(0)) <~ got_to_part(r, _)")
    );
}

#[test]
fn first_ticks() {
    let rest = "reply put(r) <~ put(r, ..); reply get(r, 0) <~ get(r, _); view peers(s) <= sink(s);";
    against(&format!("{rest} note(1) @ s <~ new peers(s);"), &["note"], "start", "new peers(s)");
    // An input in the first tick may prevent a row that a table would get without an event.
    let rest = format!(
        "{rest} table asked(k: u64); asked(k) <= get(_, k); table t(k: u64); var v(k: u64) = 0; v(k) <+ get(_, k);"
    );
    // The part has an input of its own, so it could reveal that the role has had its first tick.
    let note = "note(k) @ sink.at(0) <~ poke(k); } message poke(k: u64) to server; at sink { poke(v) @ s <~ told(_, v), server(s);";
    against(&format!("{rest} t(0) <= sink(_), !asked(_); {note}"), &["note"], "start", "t(0)");
    let machine = "machine m(slot: u64, c: u64) -> (done: u64) = M; m(0, k) <= get(_, k);";
    against(&format!("{rest} {machine} t(n) <= m.next(n); {note}"), &["note"], "start", "t(n)");
    against(
        &format!("{rest} t(k) <= v(k); note(k) @ sink.at(0) <~ new t(k);"),
        &["note"],
        "start",
        "new t(k)",
    );
}

#[test]
fn me_is_not_the_same_at_two_nodes() {
    let rules = |value: &str| {
        format!(
            "reply put(r) <~ put(r, ..); event g(r) <= get(r, _); again(r) @ server.after(me) <~ get(r, _);
            reply get(r, {value}) <~ g(r); reply get(r, {value}) <~ again(r);"
        )
    };
    let cut = |value| {
        let text =
            program(&rules(value)).replace("role sink;", "role sink; message again(r: Req) to server;");
        functional(&parse(&text), &Cut::new("server", "part", &["get"]))
    };
    fires(cut("0"));
    assert_eq!(cut("me.index()").err().map(|refusal| refusal.item.name), Some("answers"));
}

/// The tick that responds to the first message sends the second, so the second response never counts.
#[test]
fn an_answer_stays_ahead_of_one_that_it_causes() {
    let cut = |second: &str| {
        let rules = format!(
            "reply put(r) <~ put(r, ..); one(r) @ me <~ get(r, _); two(r) @ me <~ {second};
            reply get(r, 1) <~ one(r); reply get(r, 2) <~ two(r);"
        );
        let messages = "role sink; message one(r: Req) to server; message two(r: Req) to server;";
        functional(
            &parse(&program(&rules).replace("role sink;", messages)),
            &Cut::new("server", "part", &["get"]),
        )
    };
    fires(cut("get(r, _)"));
    assert_eq!(cut("one(r)").err().map(|refusal| refusal.item.name), Some("answers"));
}

/// Columns whose names have a meaning in rules get other variables in generated rules.
#[test]
fn names_with_a_meaning() {
    let rules = "table base(k: u64); table base_(k: u64); base(k) <= put(_, k, _); base_(k) <= put(_, k, _);
        event got(partition: u64, base: u64, limit: u64); got(k, v, 7) <= put(_, k, v); note(a) @ sink.at(0) <~ got(a, _, _);
        reply put(r) <~ put(r, ..); reply get(r, 0) <~ get(r, _);";
    let text = program(rules).replace("role sink;", "role sink; param limit: u64 = 1;");
    let out = fires(functional(&parse(&text), &Cut::new("server", "part", &["note"])));
    let server = block(&out, "server");
    let rule = "got_to_part(partition_2, base_2, limit_2) @ me <~ got(partition_2, base_2, limit_2);";
    assert!(server.contains(rule), "{server}");
}

#[test]
fn one_direction() {
    let rules = format!(
        "{GOT} reply get(r, v) <~ got(r, v); reply put(r) <~ put(r, ..); event twice(k) <= got(_, k); note(k) @ sink.at(0) <~ twice(k);"
    );
    against(&rules, &["got", "note"], "independent", "got(r, v)");
}

#[test]
fn common_items() {
    let rest = "reply put(r) <~ put(r, ..); reply get(r, 0) <~ get(r, _);";
    against(
        &format!("{rest} kv(k, 0) <+ get(_, k); note(k) @ sink.at(0) <~ get(_, k);"),
        &["kv#1", "note"],
        "heads",
        "kv(k, 0)",
    );
    against(&format!("{rest} note(n) @ sink.at(0) <~ start(n);"), &["note"], "start", "start(n)");
    against(
        &format!(
            "{rest} note(now_ms()) @ sink.at(0) <~ put(_, _, _); told(r, now_ms()) @ sink.at(0) <~ put(r, ..);"
        ),
        &["note"],
        "clock",
        "told(r",
    );
    against(
        &format!(
            "{rest} on put(r, _, _), let n = random() {{ note(n) @ sink.at(0) <~; told(r, n) @ sink.at(0) <~; }}"
        ),
        &["note"],
        "draws",
        "told(r, n)",
    );
    against(
        &format!("{rest} on put(r, k, _) {{ note(k - 1) @ sink.at(0) <~; told(r, k) @ sink.at(0) <~; }}"),
        &["note"],
        "block",
        "told(r, k)",
    );
    against(
        &format!(
            "{rest} event again(n: u64); again(n) <= put(_, _, n); again(n + 1) <+ again(n); note(k) @ sink.at(0) <~ put(_, k, _);"
        ),
        &["note"],
        "ends",
        "again(n + 1)",
    );
    against(rest, &["nothing"], "cut", "server");
    against(rest, &["get#3"], "cut", "server");
    against(&format!("{rest} view others(s) <= server(s), if s != me;"), &["others"], "cut", "server");
    against(rest, &["kv", "put", "get"], "cut", "server");
}

/// The remaining part records the loss of the disk, and the new part then also starts without its disk.
#[test]
fn a_lost_disk_is_noted() {
    let rules = format!(
        "durable table lost(yes: bool); lost(true) <= replaced(); reply put(r) <~ put(r, ..), !lost(_); {GOT} reply get(r, v) <~ got(r, v);"
    );
    let text = program(&rules).replace("table kv", "durable table kv");
    let out = fires(functional(&parse(&text), &Cut::new("server", "part", &["get"])));
    assert_eq!(out.protocol.roles.iter().filter(|r| r.shares_fate).count(), 2);
    against(&rules.replace("durable ", ""), &["get"], "start", "replaced()");
}

#[test]
fn a_rule_without_event_is_no_program_but_would_be_refused() {
    let mut p = parse(&program(
        "reply put(r) <~ put(r, ..); reply get(r, 0) <~ get(r, _); note(k) @ sink.at(0) <~ put(_, k, _);",
    ));
    let rule = p
        .rules
        .iter_mut()
        .find(|r| r.head.relation().is_some_and(|h| p.relations[h.index()].name == "put"))
        .expect("the rule");
    rule.body.clear();
    let refusal = functional(&p, &Cut::new("server", "part", &["note"])).expect_err("no event");
    assert_eq!(refusal.item.to_string(), "functional.event-driven");
}

#[test]
fn crashes() {
    // All state is durable: the parts may restart apart, and nothing needs a log.
    let durable = program("reply put(r) <~ put(r, ..); reply get(r, 0) <~ get(r, _);")
        .replace("table kv", "durable table kv");
    let out = fires(functional(&parse(&durable), &Cut::new("server", "part", &["put"])));
    assert!(out.protocol.roles.iter().all(|r| !r.shares_fate));
    let lost = program("reply put(r) <~ put(r, ..); reply get(r, 0) <~ get(r, _);");
    let out = fires(functional(&parse(&lost), &Cut::new("server", "part", &["put"])));
    assert_eq!(out.protocol.roles.iter().filter(|r| r.shares_fate).count(), 2);
}
