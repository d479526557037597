//! The naming rewrite.

use super::*;
use crate::accepted::{functional, naming};
use anabranch_rewriter::*;

const BASE: &str = "protocol p;
role leader;
role follower;
request put(k: u64, v: u64) -> () at leader;
message tell(n: u64, k: u64, v: u64) to follower;
at follower { table log(n: u64, k: u64, v: u64); log(n, k, v) <= tell(n, k, v); }
at leader {
var next(n: u64) = 0;
next(n + 1) <+ put(_, _, _), next(n);
reply put(r) <~ put(r, ..);
";

fn program(rules: &str) -> String {
    format!("{BASE}{rules}\n}}\n")
}

fn step(rules: &[usize]) -> Naming {
    Naming { role: "leader".into(), head: "tell".into(), rules: rules.into(), event: "told".into() }
}

#[test]
fn a_broadcast_is_separated_from_its_contents() {
    let text = program("tell(n, k, v ^ 1) @ f <~ put(_, k, v), next(n), follower(f);");
    let out = fires(naming(&parse(&text), &step(&[])));
    let leader = block(&out, "leader");
    assert!(leader.contains("event told(n, k, v) <= put(_, k, v), next(n);"), "{leader}");
    assert!(leader.contains("tell(n, k, v ^ 1) @ f <~ told(n, k, v), follower(f);"), "{leader}");
    let part = fires(functional(&out.protocol, &Cut::new("leader", "proxy", &["tell"])));
    assert!(block(&part, "proxy").contains("told_to_proxy(n, k, v)"));
}

#[test]
fn rules_of_one_head_feed_one_event() {
    let text = program(
        "tell(n, k, v) @ f <~ put(_, k, v), next(n), follower(f); tell(0, k, 0) @ f <~ put(_, k, _), follower(f);",
    );
    let out = fires(naming(&parse(&text), &step(&[])));
    let leader = block(&out, "leader");
    assert!(leader.contains("event told(n, k, v) <= put(_, k, v), next(n);"), "{leader}");
    assert!(leader.contains("told(0, k, 0) <= put(_, k, _);"), "{leader}");
    assert!(leader.contains("tell(n, k, v) @ f <~ told(n, k, v), follower(f);"), "{leader}");
}

#[test]
fn a_generated_value_becomes_a_column() {
    let text = program("tell(random(), k, v) @ follower.at(0) <~ put(_, k, v);");
    let out = fires(naming(&parse(&text), &step(&[])));
    let leader = block(&out, "leader");
    assert!(
        leader.contains("event told(n, k, v) <= put(_, k, v);") || leader.contains("told(random(), k, v)"),
        "{leader}"
    );
    assert!(leader.contains("tell(n, k, v) @ follower.at(0) <~ told(n, k, v);"), "{leader}");
}

#[test]
fn refusals() {
    let text = program("tell(random(), k, v) @ f <~ put(_, k, v), follower(f);");
    refuses(&text, naming(&parse(&text), &step(&[])), "naming.draws", "random()");
    let text = program(
        "tell(n, k, v) @ f <~ put(_, k, v), next(n), follower(f); tell(0, k, 0) @ follower.at(0) <~ put(_, k, _);",
    );
    refuses(&text, naming(&parse(&text), &step(&[])), "naming.alike", "tell(0");
    refuses(&text, naming(&parse(&text), &step(&[7])), "naming.sends", "leader");
}

/// A block's value is generated only once, because its prefix becomes the event.
#[test]
fn a_generated_value_is_shared() {
    let text = program(
        "table open(id: Id, k: u64); on put(_, k, v), let id = unique(), next(n) { open(id, k) <=; \
         tell(n, k, v) @ follower.at(0) <~; }",
    );
    let out = fires(naming(&parse(&text), &step(&[])));
    let leader = block(&out, "leader");
    assert!(
        leader.contains("event told(k, v, id, n) <= put(_, k, v), let id = unique(), next(n);"),
        "{leader}"
    );
    assert!(leader.contains("on told(k, v, id, n) {\n        open(id, k) <=;"), "{leader}");
    let part = fires(functional(&out.protocol, &Cut::new("leader", "proxy", &["tell"])));
    assert_eq!(print(&part.protocol).matches("unique()").count(), 1);
    // Without naming, the sending rule cannot move.
    let refusal =
        functional(&parse(&text), &Cut::new("leader", "proxy", &["tell"])).expect_err("drawn apart");
    assert_eq!(refusal.item.to_string(), "functional.draws");
    let counts = text
        .replace("open(id, k) <=;", "next(n + count()) <+;")
        .replace("next(n + 1) <+ put(_, _, _), next(n);", "");
    refuses(&counts, naming(&parse(&counts), &step(&[])), "naming.draws", "count()");
}

/// A value that is generated before the receivers are bound is the same for all of them.
#[test]
fn a_value_generated_before_a_broadcast() {
    let text = program("tell(n, k, v) @ f <~ put(_, k, v), let n = random(), follower(f);");
    fires(naming(&parse(&text), &step(&[])));
    let text = program("tell(n, k, v) @ f <~ put(_, k, v), follower(f), let n = random();");
    refuses(&text, naming(&parse(&text), &step(&[])), "naming.draws", "random()");
}

/// An arithmetic error on the prefix cancels the whole block, also after naming.
#[test]
fn a_block_does_all_or_nothing() {
    let text =
        program("table left(k: u64); on put(_, k, v) { left(k - 1) <=; tell(v, k, v) @ follower.at(0) <~; }");
    let leader = block(&fires(naming(&parse(&text), &step(&[]))), "leader");
    assert!(leader.contains("event told(k, v) <= put(_, k, v);"), "{leader}");
    assert!(leader.contains("on told(k, v) {\n        left(k - 1) <=;"), "{leader}");
}

/// To rustc the literal is an `i32`.
#[test]
fn a_literal_without_a_type_becomes_no_column() {
    let text = program("tell((z - 2) as u64, k, v) @ follower.at(0) <~ put(_, k, v), let z = 1;");
    refuses(&text, naming(&parse(&text), &step(&[])), "naming.types", "(z - 2)");
    fires(naming(&parse(&text.replace("z = 1", "z = 1i32")), &step(&[])));
}

/// Inside the block and without its receivers, the rule's arithmetic could cancel the other rule too.
#[test]
fn a_rule_that_feeds_the_event_leaves_its_block() {
    let rules = "tell(0, k, v) @ f <~ put(_, k, v), follower(f); table t(k: u64); \
                 on put(_, k, v) { t(k) <=; tell(k - 1, k, v) @ f <~ follower(f); }";
    let leader = block(&fires(naming(&parse(&program(rules)), &step(&[]))), "leader");
    assert!(leader.contains("told(k - 1, k, v) <= put(_, k, v);"), "{leader}");
}
