//! Rewrites keep stored rows reachable, and add no way to stop a node, raise an alarm or turn a clock back.

use crate::rewrites::parse;
use crate::rewrites::relaxed::split;
use Expected::{Emits, Refused};
use anabranch_lang::print::print;
use anabranch_rewriter::plan;

enum Expected {
    /// The plan is refused for this item.
    Refused(&'static str),
    /// The result, or one of its assumptions, contains this text.
    Emits(&'static str),
}

const SHOP: &str = "protocol p; role shop;
    request buy(user: u64, item: u64) -> () at shop;
    request ask(user: u64, item: u64) -> (n: Option<u64>) at shop;
    at shop { reply buy(req) <~ buy(req, ..); }";

/// A plan of one step that routes by `key`.
fn by(rewrite: &str, key: &str) -> String {
    let more = match rewrite {
        "shard" => "",
        "partial" => "role = 'shop'\nsequencer = 'chief'",
        "carry" => "role = 'shop'\nassume = ['clocks']",
        _ => "role = 'shop'",
    };
    format!("name = 's'\n[[step]]\nrewrite = '{rewrite}'\nkey = '{key}'\n{more}")
}

/// Applies each plan to [`SHOP`] with these declarations and rules.
#[track_caller]
fn judge(declarations: &str, cases: &[(String, &str, Expected)]) {
    for (written, rules, expected) in cases {
        let original = parse(&format!("{SHOP}\n{declarations}\nat shop {{ {rules} }}"));
        match (crate::accepted::apply(&original, &plan::parse(written).expect("a plan")), expected) {
            (Ok(done), Emits(part)) => {
                let text = format!("{done}{}", print(&done.protocol));
                // The printer may break a line anywhere.
                let text = Vec::from_iter(text.split_whitespace()).join(" ");
                assert!(text.contains(*part), "{rules}: no `{part}` in\n{text}");
            }
            (Ok(done), Refused(item)) => {
                panic!("{rules}: not refused for {item}:\n{}", print(&done.protocol))
            }
            (Err(stuck), _) => {
                let found = stuck.refusal.item.to_string();
                assert!(
                    matches!(expected, Refused(item) if *item == found),
                    "{rules}: {found}\n{}",
                    stuck.refusal.diagnostic
                );
            }
        }
    }
}

#[test]
fn a_table_without_writers_is_routed_like_its_readers() {
    judge(
        "at shop { durable table legacy(item: u64, user: u64 => n: u64); }",
        &[
            (
                by("cohash", "user"),
                "event free(req, 0u64) <= ask(req, u, i), !legacy(i, u, _); event price(req: Req => n: u64);
            price(req, n) <= free(req, n); reply ask(req, price[req]) <~ ask(req, ..);",
                Emits("n: u64) routed by user"),
            ),
            (
                by("cohash", "user"),
                "view owned(u => count(i)) <= legacy(i, u, _); reply ask(req, owned[u]) <~ ask(req, u, _);",
                Emits("n: u64) routed by user"),
            ),
            (
                by("cohash", "user"),
                "reply ask(req, legacy[i, u].or(legacy[u, i])) <~ ask(req, u, i);",
                Refused("cohash.agree"),
            ),
        ],
    );
}

#[test]
fn a_routing_relies_only_on_equations_that_nodes_test() {
    const SHELVES: &str = "stock(u, u % 16) <+ buy(_, u, _); view load(s => count(u)) <= stock(u, s);
        reply ask(req, load[u % 16]) <~ ask(req, u, _);";
    const VACANT: &str = "stock(u, u % 16) <+ buy(_, u, _); view used(s) <= stock(_, s);
        event vacant(req => s) <= ask(req, u, _), let s = u % 16, !used(s); reply ask(req, vacant[req]) <~ ask(req, ..);";
    judge(
        "at shop { durable table stock(user: u64 => shelf: u64); }",
        &[
            (by("cohash", "user % 16"), SHELVES, Emits("where shelf == (user % 16)")),
            (by("cohash", "user % 16"), VACANT, Emits("where shelf == (user % 16)")),
        ],
    );
    judge(
        "at shop { durable table stock(user: u64 => shelf: u64 = 0); }",
        &[
            (by("cohash", "user % 16"), SHELVES, Refused("cohash.group")),
            (by("cohash", "user % 16"), VACANT, Refused("cohash.head")),
        ],
    );
}

#[test]
fn a_table_of_a_shard_is_routed_by_what_its_column_holds() {
    judge("at shop { durable table gifts(user: u64, giver: u64); }", &[
        (by("shard", "user"), "event gave(u, i) <= buy(_, u, i); gifts(i, u) <= gave(u, i);
            view given(u => count(i)) <= gifts(i, u); reply ask(req, given[u]) <~ ask(req, u, _);",
         Emits("giver: u64) routed by giver")),
        (by("shard", "user"), "gifts(i, u ^ 1) <= buy(_, u, i);
            event lacks(req => i) <= ask(req, u, i), let g = u ^ 1, !gifts(i, g); reply ask(req, lacks[req]) <~ ask(req, ..);",
         Emits("giver: u64) routed to partition")),
        (by("shard", "user"), "gifts(i, u) <= buy(_, u, i); gifts(u, i) <= ask(_, u, i); reply ask(req, None) <~ ask(req, ..);",
         Emits("giver: u64) routed to partition")),
    ]);
}

#[test]
fn a_deletion_reaches_rows_that_no_rule_reads() {
    judge("at shop { reply ask(req, None) <~ ask(req, ..); }", &[
        (by("cohash", "user"), "table cart(item: u64, user: u64); cart(i, u) <= buy(_, u, i); cart(_, u) <- ask(_, u, _);",
         Emits("(n: Option<u64>) at shop routed by user")),
        (by("cohash", "user"), "table last(user: u64 => item: u64); last(u, max(i)) <+ buy(_, u, i);
            durable table sold(item: u64); sold(i) <= buy(_, _, i); event recalled(i) <= ask(_, _, i); sold(i) <- recalled(i);",
         Refused("cohash.needs")),
        (by("cohash", "user"), "table last(user: u64 => item: u64); last(u, max(i)) <+ buy(_, u, i);
            table alarm(why: String); alarm(\"no such item\") <= buy(_, _, 0); alarm(_) <- ask(..);",
         Refused("cohash.needs")),
    ]);
}

#[test]
fn an_error_in_a_view_over_a_total_does_not_stop_the_sequencer() {
    const COUNTED: &str = "request stats() -> (n: Option<u64>) at shop;
        at shop {
            table last(user: u64 => item: u64); last(u, max(i)) <+ buy(_, u, i); view size(=> count(u)) <= last(u, _);
            reply ask(req, last[u]) <~ ask(req, u, _); reply stats(req, answer[]) <~ stats(req);
        }";
    judge(
        COUNTED,
        &[
            (
                by("partial", "user"),
                "view answer(=> 100 % (n / 2)) <= size(n);",
                Emits("or_cancel!(100 % (n / 2))"),
            ),
            (
                by("partial", "user"),
                "view half(=> n / 2) <= size(n); view answer(=> each) <= half(n), let each = 60 / n;",
                Emits("or_cancel!(60 / n)"),
            ),
            (by("partial", "user"), "view answer(=> 250 - n) <= size(n);", Refused("partial.arithmetic")),
            (
                by("partial", "user"),
                "view answer(=> n) <= size(n), if 250 - n > 9;",
                Refused("partial.arithmetic"),
            ),
            (
                by("partial", "user"),
                "view answer(=> or_cancel!(250 - n)) <= size(n);",
                Emits("or_cancel!(250 - n)"),
            ),
        ],
    );
}

#[test]
fn an_error_does_not_stop_the_partitions_without_the_key() {
    const FEATURED: &str = "request review() -> () at shop; message promote(user: u64) to shop;
        at shop {
            table orders(user: u64, req: Req); orders(u, req) <= buy(req, u, _); view bought(u => count(r)) <= orders(u, r);
            promote(u) @ me <~ buy(_, u, 0); var star(user: u64) = 0; star(max(u)) <+ promote(u);
            table bonus(user: u64 => n: u64); reply ask(req, bonus[u]) <~ ask(req, u, _); reply review(req) <~ review(req);
        }";
    judge(
        FEATURED,
        &[
            (
                by("partial", "user"),
                "bonus(u, 1) <+ review(_), star(u), if bought[u].unwrap_or(0) - 1 > 2, orders(u, _);",
                Refused("partial.placement"),
            ),
            (
                by("partial", "user"),
                "bonus(u, n) <+ review(_), star(u), !bonus(u, _), let n = 9 / bought[u].unwrap_or(0), orders(u, _);",
                Refused("partial.placement"),
            ),
            (
                by("partial", "user"),
                "bonus(u, n) <+ review(_), star(u), orders(u, _), let n = 9 / bought[u].unwrap_or(0);",
                Emits("orders(u, _), let n = 9 / bought[u]"),
            ),
        ],
    );
}

#[test]
fn a_copy_that_is_new_after_a_crash_causes_no_error() {
    const SEASONS: &str = "request advance() -> () at shop;
        at shop {
            durable var season(n: Max<u64>); season(n + 1) <= advance(_), old season(n); reply advance(req) <~ advance(req);
            durable table joined(user: u64 => season: u64); joined(u, s) <+ buy(_, u, _), season(s), !joined(u, _);
            table rank(user: u64 => n: Max<u64>); reply ask(req, rank[u]) <~ ask(req, u, _);
        }";
    judge(
        SEASONS,
        &[
            (
                by("partial", "user"),
                "rank(u, n) <= new season(s), joined(u, j), let n = s - j - 1;",
                Emits("if step_number > 0, let n"),
            ),
            (
                by("partial", "user"),
                "event began(s) <= new season(s); rank(u, 12 / (s - j)) <= began(s), joined(u, j);",
                Emits("<= began_seen(s), joined(u, j)"),
            ),
            (
                by("partial", "user"),
                "table late(user: u64); on new season(s), joined(u, j), let n = 12 % (s - j) {
            rank(u, n) <=; late(u) <=; }",
                Emits("if step_number > 0, let n"),
            ),
        ],
    );
}

#[test]
fn a_sum_of_numbers_that_were_negative_may_overflow() {
    const RATED: &str = "request rate(user: u64, stars: i8) -> () at shop; request stats() -> (n: Option<u64>) at shop;
        at shop {
            table rating(user: u64 => stars: i8); rating(u, max(s)) <+ rate(_, u, s);
            reply rate(req) <~ rate(req, ..); reply ask(req, None) <~ ask(req, ..); reply stats(req, score[]) <~ stats(req);
        }";
    const ASSUMED: &str = "`score` does not overflow";
    judge(
        RATED,
        &[
            (by("partial", "user"), "view score(=> sum(s as i32 as u64)) <= rating(_, s);", Emits(ASSUMED)),
            (
                by("partial", "user"),
                "view wide(u => s as u64) <= rating(u, s); view score(=> sum(w)) <= wide(_, w);",
                Emits(ASSUMED),
            ),
            (
                by("partial", "user"),
                "var score(n: u64) = 0; score(n + sum(s as u64)) <+ rate(_, _, s), score(n);",
                Emits(ASSUMED),
            ),
        ],
    );
}

#[test]
fn a_part_raises_no_alarm_within_a_macro_step() {
    const ANSWER: &str = "at shop { reply ask(req, None) <~ ask(req, ..); }";
    const PACKED: &str = "event opened(u) <= buy(_, u, _); event closed(user: u64); closed(u) <+ opened(u);
        table open(user: u64); open(u) <= opened(u); open(u) <- closed(u);
        view busy(=> count(u)) <= open(u); view warning(why: String); warning(\"an order is open\") <= busy(_);";
    const QUEUED: &str = "table queue(seq: u64, user: u64); queue(i, i) <= buy(_, _, i);
        var next(seq: u64) = 0; view runnable(s, u) <= next(s), queue(s, u); next(s + 1) <+ new runnable(s, _);
        view alarm(why: String); alarm(\"half of a pair has run\") <= next(s), if s % 2 == 1;";
    judge(
        ANSWER,
        &[
            (
                split("state_machine", "shop", "['open', 'busy', 'warning']"),
                PACKED,
                Refused("state_machine.sub-ticks"),
            ),
            (split("in_order", "shop", "['next', 'runnable', 'alarm']"), QUEUED, Refused("in_order.steps")),
        ],
    );
}

#[test]
fn a_carried_key_gets_its_times_from_one_clock() {
    const GIVEN: &str = "request give(from: u64, to: u64) -> () at shop;
        at shop {
            table seen(user: u64 => ms: Max<u64>); seen(u, now_ms()) <= buy(_, u, _);
            reply give(req) <~ give(req, ..); reply ask(req, seen[u]) <~ ask(req, u, _);
        }";
    judge(
        GIVEN,
        &[
            (
                by("carry", "user"),
                "event met(a, b, now_ms()) <= give(_, a, b); on met(a, b, t) { seen(a, t) <=; seen(b, t) <=; }",
                Refused("carry.one-clock"),
            ),
            (
                by("carry", "user"),
                "on give(_, a, b), seen(a, t), if t < now_ms() { seen(b, t) <+; }",
                Refused("carry.one-clock"),
            ),
            (
                by("carry", "user"),
                "on give(_, a, b), seen(a, t) { seen(b, t) <+; }",
                Emits("each partition has its own clock"),
            ),
        ],
    );
}
