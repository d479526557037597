//! The summary that `explain` prints first.

use super::*;
use anabranch_lang::ir::RoleId;
use anabranch_rewriter::explain::{Outlook, outlook, table};

/// The outlook on the first role.
fn first(text: &str) -> Outlook {
    outlook(&parse(text), RoleId(0))
}

const ACCOUNTS: &str = "protocol accounts;
role bank;
request deposit(account: u64, n: u64) -> () at bank;
request transfer(from: u64, to: u64, n: u64) -> () at bank;
at bank {
    durable table free(a: u64 => n: u64);
    free(a, n) <+ deposit(_, a, n);
    reply deposit(req) <~ deposit(req, ..);
    on transfer(req, from, to, n), free(from, have), free(to, has) {
        free(from, have - n) <+;
        free(to, has + n) <+;
        reply transfer(req) <~;
    }
}
";

#[test]
fn ids_that_do_not_spread_are_named() {
    let reported = |columns: &str| {
        let text = format!(
            "protocol p; role host; role lobby; request join(mode: u64) -> () at lobby; message open(session: Id) to host;
             at lobby {{ event paired({columns}) <= join(req, mode); reply join(r) <~ join(r, _);
             open(unique()) @ host.at(0) <~ paired({columns}); }} at host {{ table running(session: Id); running(s) <= open(s); }}"
        );
        table("p", "p.rs", &[first(&text)])
    };
    assert!(reported("mode, req").contains("ids generated for the same `paired(mode)` go to one partition"));
    assert!(!reported("req, mode").contains("go to one partition"));
}

#[test]
fn a_rule_under_two_keys_is_named() {
    // With a row for each currency, the table cannot be carried.
    let text = ACCOUNTS.replace("a: u64 =>", "a: u64, euros: bool =>");
    let bank = first(
        &["a", "from", "to"]
            .iter()
            .fold(text, |text, k| text.replace(&format!("free({k}, "), &format!("free({k}, true, "))),
    );
    assert_eq!(bank.nearly.as_deref(), Some("a"), "{bank:#?}");
    let whole: Vec<_> = bank.obstacles.iter().filter(|o| o.whole).collect();
    let [transfer] = whole[..] else { panic!("one reason: {whole:#?}") };
    let message = &transfer.refusal.diagnostic.message;
    assert!(message.starts_with("this rule touches two keys, `from` and `to`"), "{message}");
    assert_eq!(transfer.places.iter().map(|(line, _)| *line).collect::<Vec<_>>(), [9]);
    let page = table("accounts", "accounts.rs", &[bank]);
    assert!(page.contains("almost: partition by `a`"), "{page}");
    assert!(page.contains("accounts.rs:9\n"), "{page}");
}

#[test]
fn one_account_at_a_time_can_be_partitioned() {
    let text = "protocol accounts;
role bank;
request deposit(account: u64, n: u64) -> () at bank;
request transfer(from: u64, to: u64, n: u64) -> () at bank;
message paid(account: u64, n: u64) to bank;
at bank {
    durable table free(a: u64 => n: u64);
    free(a, n) <+ deposit(_, a, n);
    reply deposit(req) <~ deposit(req, ..);
    on transfer(req, from, to, n), free(from, have) {
        free(from, have - n) <+;
        paid(to, n) @ me <~;
        reply transfer(req) <~;
    }
    free(a, have + n) <+ paid(a, n), free(a, have);
}
";
    let bank = first(text);
    assert!(bank.options.iter().any(|option| option.partitions() && option.verdict.is_ok()), "{bank:#?}");
    let page = table("accounts", "accounts.rs", &[bank]);
    assert!(page.contains("bank  partition by `account`"), "{page}");
    assert!(page.contains("all 6 rules are sharded by key"), "{page}");
    assert!(!page.contains("Obstacles"), "{page}");
}

#[test]
fn an_obstacle_to_all_rewrites_is_reported_once() {
    let node = first(
        "protocol p;
role node;
role peer;
request put(k: u64, v: u64) -> () at node;
message tell(k: u64, v: u64) to peer;
message hello(from: node) to peer;
at peer {
    table seen(k: u64, v: u64);
    seen(k, v) <= tell(k, v);
    on hello(_) {}
}
at node {
    table kv(k: u64, v: u64);
    kv(k, v) <= put(_, k, v);
    reply put(req) <~ put(req, ..);
    tell(k, v) @ p <~ new kv(k, v), peer(p);
    hello(me) @ p <~ replaced(), peer(p);
}
",
    );
    let start = &node.obstacles[0];
    let splits = node.options.iter().filter(|option| !option.partitions()).count();
    assert_eq!(start.refusal.item.name, "start", "{node:#?}");
    assert!(start.whole && splits > 1 && start.splits.len() == splits, "{start:#?}");
    assert!(node.nearly.is_some(), "without that rule there is a key");
    let page = table("p", "p.rs", &[node]);
    assert_eq!(page.matches("starts without its disk").count(), 1, "{page}");
    assert!(
        page.contains(&format!("prevents  partitioning node; all {splits} ways to split node")),
        "{page}"
    );
}

#[test]
fn possible_rewrites_come_first() {
    let p = shipped("two_pc");
    let coordinator = outlook(&p, RoleId(0));
    let asks = "functional: split `prepare` off coordinator";
    assert!(
        coordinator.options.iter().any(|option| option.relieves() && option.title == asks),
        "{coordinator:#?}"
    );
    let page = table("two_pc", "two_pc.rs", &[coordinator]);
    let rows: Vec<&str> = page.lines().skip(2).take(2).collect();
    assert!(rows[0].trim_start().starts_with("ROLE"), "{page}");
    assert!(rows[1].trim_start().starts_with("coordinator  partition by `txn`"), "{page}");
}

/// By `req`, the first rule would be an obstacle, although it has the key that the user wants.
#[test]
fn obstacles_concern_the_key_that_spreads_requests() {
    let text = "protocol p; role node; request add(name: String) -> () at node by name; at node {
        event batch(name => count(req)) <= add(req, name); durable table seen(name: String, n: u64); seen(name, n) <= batch(name, n);
        event known(req) <= add(req, name), old seen(name, _); reply add(req) <~ add(req, _), !known(req);
        timer round every 1s; seen(name, n) <- round(), seen(name, n); }";
    let p = anabranch_lang::parse_str(text).protocol.expect("a protocol");
    let node = anabranch_rewriter::explain::outlook(&p, anabranch_lang::ir::RoleId(0));
    assert_eq!(node.tried.as_deref(), Some("name"), "{node:#?}");
}

#[test]
fn only_obstacles_to_the_tried_key_are_listed() {
    let text = "protocol p; role store; request set(series: u64, limit: u32) -> () at store;
        request get(series: u64) -> (rows: Vec<u32>) at store;
        at store { table limits(series: u64 => limit: u32); reply set(req) <~ set(req, ..);
        limits(s, max(req => l)) <+ set(req, s, l); limits(s, _) <- set(_, s, 0);
        reply get(req, collect(l)) <~ get(req, s), limits(s, l), limits(0, _); }";
    let lines = |key| {
        let store = anabranch_rewriter::explain::outlook_by(&parse(text), RoleId(0), key);
        let whole = store.obstacles.iter().filter(|o| o.whole).flat_map(|o| &o.places);
        (store.tried.clone(), whole.map(|(line, _)| *line).collect::<Vec<_>>())
    };
    assert_eq!(lines(None), (Some("series".into()), vec![5]));
    assert_eq!(lines(Some("req")), (Some("req".into()), vec![4, 5]));
}

#[test]
fn an_alias_may_have_the_name_of_its_type() {
    let s = first(
        "protocol p; role s; type A = crate::A; request put(k: A) -> () at s;
        at s { table t(k: A); t(k) <= put(_, k); reply put(r) <~ put(r, k), t(k); }",
    );
    assert!(s.options.iter().any(|option| option.verdict.is_ok()));
}
