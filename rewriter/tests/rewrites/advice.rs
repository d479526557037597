//! Applies each kind of advice from `explain`, and checks that the refusal disappears.

use crate::rewrites::parse;
use anabranch_lang::ir::RoleId;
use anabranch_rewriter::explain::{Outlook, alternatives, outlook, table};
use anabranch_rewriter::plan;

fn first(text: &str) -> Outlook {
    outlook(&parse(text), RoleId(0))
}

fn partitions(text: &str, title: &str) -> bool {
    first(text).options.iter().any(|option| option.verdict.is_ok() && option.title == title)
}

#[track_caller]
fn apply(text: &str, step: &str) {
    let plan = plan::parse(&format!("name = 's'\n{step}")).unwrap();
    assert!(plan::apply(&parse(text), &plan).is_ok(), "{step}");
}

/// More relations have the counter `seq` than the key that clients send.
const VERSIONS: &str = "protocol versions;
role server;
request put(key: u64) -> (seq: u64) at server;
message done(seq: u64, key: u64) to server;
at server {
    var next(seq: u64) = 0;
    table kv(key: u64 => seq: u64);
    table open(seq: u64);
    timer again(seq: u64) every 1s while open(seq);
    event first(key => min(req)) <= put(req, key);
    on first(key, req), next(seq) {
        next(seq + 1) <+;
        kv(key, seq) <+;
        open(seq) <+;
        done(seq, key) @ me <~;
        reply put(req, seq) <~;
    }
    open(seq) <- done(seq, key), kv(key, _), open(seq);
    open(seq) <- again(seq);
}";

#[test]
fn all_obstacles_of_the_clients_key_are_listed_at_once() {
    let server = first(VERSIONS);
    assert_eq!(server.tried.as_deref(), Some("key"));
    let page = table("versions", "v.rs", &[server]);
    for obstacle in
        ["all keys share `next`", "which partition holds `open`", "the timer `again` lacks the key"]
    {
        assert!(page.contains(obstacle), "{obstacle}\n{page}");
    }
    assert!(page.contains("add the key as a column. That changes behaviour"), "{page}");

    let keyed = VERSIONS
        .replace("var next(seq: u64) = 0;", "table next(key: u64 => seq: u64);")
        .replace("next(seq) {", "let seq = next[key].unwrap_or(0) {")
        .replace("next(seq + 1)", "next(key, seq + 1)")
        .replace("open(seq", "open(key, seq")
        .replace("again(seq", "again(key, seq")
        .replace("(key, seq: u64)", "(key: u64, seq: u64)");
    assert!(partitions(&keyed, "partition server by key"));
}

#[test]
fn all_advice_that_edits_rules_says_that_behaviour_may_change() {
    for obstacle in first(VERSIONS).obstacles.iter().filter(|o| o.whole) {
        let text = format!("{:?} {:?}", obstacle.refusal.diagnostic.help, obstacle.refusal.caution());
        assert!(text.contains("behaviour"), "{text}");
    }
}

#[test]
fn a_timestamp_oracle_is_not_advised_to_divide_its_clock() {
    let text = "protocol p; role oracle; role front; request begin(key: u64) -> (ts: u64) at front;
        message stamp(from: front, txn: Req) to oracle, once; message stamped(txn: Req, ts: u64) to front;
        at front { stamp(me, req) @ o <~ begin(req, _), oracle(o); reply begin(req, ts) <~ stamped(req, ts); }
        at oracle { durable var clock(ts: u64) = 1; event numbered(index(), f, txn) <= stamp(f, txn);
        on numbered(i, f, txn), clock(t) { stamped(txn, t + i) @ f <~; clock(t + count()) <+; } }";
    let page = table("p", "p.rs", &[first(text)]);
    assert!(page.contains("all keys share `clock`") && page.contains("Keep the role on one node"), "{page}");
    assert!(!page.contains("add the key") && !page.contains("by `txn`"), "{page}");
}

#[test]
fn shards_are_offered_if_a_role_cannot_be_partitioned() {
    let offered = alternatives(&parse(VERSIONS), &[first(VERSIONS)]);
    let [shards] = &offered[..] else { panic!("{offered:?}") };
    assert!(shards.title.contains("by `key`") && shards.caution.contains("commute"), "{shards:?}");
    apply(VERSIONS, shards.step.as_ref().unwrap());

    let bank = crate::rewrites::carry::BANK;
    assert!(alternatives(&parse(bank), &[first(bank)]).is_empty());
}

#[test]
fn instances_are_offered_if_requests_are_spread_over_them() {
    let titles =
        |text: &str| Vec::from_iter(alternatives(&parse(text), &[first(text)]).into_iter().map(|a| a.title));
    let spread = VERSIONS.replace("-> (seq: u64) at server;", "-> (seq: u64) at server by key;");
    assert!(titles(&spread)[1].starts_with("run more instances of server"), "{:?}", titles(&spread));
    assert_eq!(parse(&spread).forbids(&[("server".to_string(), 5)].into()), None);
    assert_eq!(titles(&spread.replace("role server;", "role server; require server.len() == 3;")).len(), 1);
}

#[test]
fn two_keys_are_carried_or_the_obstacle_to_that_is_named() {
    let bank = crate::rewrites::carry::BANK;
    let carried = "partition shard by k, carrying rows between two keys";
    apply(bank, &first(bank).options.iter().find(|option| option.title == carried).unwrap().step());

    let watched = bank.replace("// more", "durable table seen(k: u64); seen(k) <= new acc(k, _);");
    let page = table("bank", "b.rs", &[first(&watched)]);
    assert!(page.contains("derive an event in the rules that write it"), "{page}");
    let derived = "durable table seen(k: u64); event written(k: u64); written(b) <= moved(_, _, b, _);
        written(k) <= add(req, k, _), winner(k, req); seen(k) <= written(k);";
    assert!(partitions(&bank.replace("// more", derived), carried));
}

#[test]
fn clearing_all_keys_is_sent_to_the_sequencer() {
    let text = "protocol p; role s; request put(k: u64) -> (had: bool) at s; request clear() -> () at s;
        at s { table t(k: u64 => yes: bool); t(k, true) <+ put(_, k); reply put(req, t[k].is_some()) <~ put(req, k);
        t(_, _) <- clear(_); reply clear(req) <~ clear(req); }";
    let refusal = anabranch_rewriter::cohash::cohash_by(&parse(text), RoleId(0), "k").unwrap_err();
    assert!(refusal.diagnostic.help.unwrap().contains("`partial`"));
    assert!(partitions(text, "partition s by k, with a sequencer"));
}
