//! `shard`: its preconditions, its result, and its place in the search.

use crate::rewrites::{assumed, block, fires, parse, refuses, shipped};
use anabranch_lang::ir::Protocol;
use anabranch_lang::print::print;
use anabranch_rewriter::plan::profile::{Profile, Values};
use anabranch_rewriter::plan::search::{Found, Grant, Limits, Search, Sizes, Subject};
use anabranch_rewriter::plan::{self, Rewrite, auto};
use anabranch_rewriter::shard::{Shard, ShardKey, candidates, consequences, shard};

/// One version counter for all keys, so `cohash` cannot partition it.
const STORE: &str = "protocol store;
role server;
request put(key: u64, value: u64) -> (old: Option<u64>) at server;
request get(key: u64) -> (value: Option<u64>) at server;
at server {
    var version(n: u64) = 0;
    table values(key: u64 => value: (u64, u64));
    values(k, max((version() + 1, v))) <+ put(_, k, v);
    version(n + 1) <+ put(..), version(n);
    reply put(r, values[k].map(|it| it.1)) <~ put(r, k, _);
    reply get(r, values[k].map(|it| it.1)) <~ get(r, k);
}";

/// [`STORE`] with more declarations and rules.
fn with(declarations: &str, rules: &str) -> String {
    STORE.replace("at server {", &format!("{declarations}\nat server {{\n{rules}"))
}

#[test]
fn requests_are_routed_and_rules_stay() {
    let original = parse(STORE);
    let done = fires(shard(&original, &Shard::by("key")));
    assert!(done.protocol.is_sharded());
    assert!(print(&original).contains(&block(&done, "server")));
    assert_eq!(print(&done.protocol).matches("routed by key").count(), 2);
    let [assumption] = &assumed(&done)[..] else { panic!("{:?}", assumed(&done)) };
    assert!(assumption.contains("commute") && assumption.contains("crash separately"), "{assumption}");
}

#[test]
fn a_request_without_the_key_must_be_listed() {
    let text = with("request size() -> (n: u64) at server;", "reply size(r, version()) <~ size(r);");
    refuses(&text, shard(&parse(&text), &Shard::by("key")), "shard.keyed", "size");
    assert!(candidates(&parse(&text)).is_empty());

    let mut listed = Shard::by("key");
    listed.per_shard = vec!["size".into()];
    let done = fires(shard(&parse(&text), &listed));
    assert!(print(&done.protocol).contains("size(shard: u64) -> (n: u64) at server routed to shard"));
    assert!(consequences(&done.protocol).iter().any(|line| line.contains("`size`")));

    let mut keyed = listed.clone();
    keyed.per_shard.push("put".into());
    refuses(&text, shard(&parse(&text), &keyed), "shard.keyed", "put");
    assert!(shard(&parse(&text), &Shard::by("kee")).unwrap_err().diagnostic.help.unwrap().contains("`key`"));

    listed.per_shard.push("sise".into());
    let refusal = shard(&parse(&text), &listed).unwrap_err();
    assert!(refusal.diagnostic.message.contains("`sise`, which is no request"), "{}", refusal.diagnostic);
}

#[test]
fn the_key_has_one_type() {
    let text = with("request has(key: u32) -> (yes: bool) at server;", "reply has(r, true) <~ has(r, _);");
    refuses(&text, shard(&parse(&text), &Shard::by("key")), "shard.keyed", "key: u32");
}

#[test]
fn partitions_are_refused() {
    let text = STORE.replace("version() + 1", "version() + partition");
    refuses(&text, shard(&parse(&text), &Shard::by("key")), "shard.whole", "(version() + partition");
    let once = fires(shard(&parse(STORE), &Shard::by("key"))).protocol;
    assert_eq!(shard(&once, &Shard::by("key")).unwrap_err().item.to_string(), "shard.whole");
}

#[test]
fn calls_of_two_shards_have_different_keys() {
    let calling = |columns: &str, arguments: &str| {
        with(
            &format!("call audit({columns}) -> (ok: bool) at server;"),
            &format!("audit({arguments}) <~ put(r, k, v), if r.number + k + v > 0;"),
        )
    };
    fires(shard(&parse(&calling("key: u64 => value: u64", "k, v")), &Shard::by("key")));
    fires(shard(&parse(&calling("req: Req => value: u64", "r, v")), &Shard::by("key")));
    let text = calling("value: u64 => key: u64", "v, k");
    refuses(&text, shard(&parse(&text), &Shard::by("key")), "shard.call-ids", "audit");
}

#[test]
fn a_state_machine_gives_the_key_and_membership_names_its_shard() {
    let paxos = shipped("multi_paxos");
    assert_eq!(candidates(&paxos), [ShardKey::Machine("kv".into())]);
    let sharded = fires(shard(&paxos, &Shard::by("kv.key"))).protocol;
    let text = consequences(&sharded).join("\n");
    assert!(text.contains("`NotSent`. That applies to `submit`, `read`") && text.contains("`membership`"));
    // Responses still leave before the replica's sync.
    assert_eq!(print(&sharded).matches(" early;").count(), 2);
}

#[test]
fn a_plan_has_no_other_step() {
    let text = "name = 'p'\n[[step]]\nrewrite = 'shard'\nkey = 'key'\nper_shard = ['get']\n";
    let written = plan::parse(text).unwrap();
    let again = plan::parse(&plan::file::write(&written)).unwrap();
    assert!(matches!(&again.steps[0].rewrite, Rewrite::Shard(step) if step.per_shard == ["get"]));
    let two = format!("{text}[[step]]\nrewrite = 'cohash'\nrole = 'server'\nkey = 'key'\n");
    assert!(plan::parse(&two).ok().is_none_or(|two| plan::apply(&parse(STORE), &two).is_err()));
}

fn search(p: &Protocol, grants: &[Grant], measured: impl Fn(&mut Profile)) -> Found {
    let instances = auto::instances(p, &Default::default());
    let mut profile = Profile::estimate(p, &instances);
    measured(&mut profile);
    let limits = Limits { nodes: Some(5), grants: grants.iter().copied().collect(), ..Limits::default() };
    Search::new(&Subject::new(p, profile, Sizes { instances, ..Sizes::default() })).best(&limits)
}

#[test]
fn the_search_shards_only_with_the_grant() {
    let store = parse(STORE);
    let is_sharded =
        |found: &Found| found.plan.steps.iter().any(|step| matches!(step.rewrite, Rewrite::Shard(_)));
    let plain = search(&store, &[], |_| {});
    assert!(!is_sharded(&plain) && plain.withheld.contains(&[Grant::Commute].into()), "{plain:?}");

    let granted = search(&store, &[Grant::Commute], |_| {});
    assert!(is_sharded(&granted) && granted.prediction.nodes == 5, "{granted:?}");
    assert!((4.0..=5.0).contains(&granted.prediction.gain), "{granted:?}");

    let one_key = |profile: &mut Profile| {
        let constant = Values { commonest: 1.0, bytes: 4.0 };
        profile.inputs.values_mut().for_each(|input| input.columns = vec![constant; 3]);
    };
    assert!(!is_sharded(&search(&store, &[Grant::Commute], one_key)));
}

#[test]
fn durable_events_of_two_shards_have_different_keys() {
    let text = with("", "durable event changed(key: u64 => n: u64); changed(k, version()) <= put(_, k, _);");
    fires(shard(&parse(&text), &Shard::by("key")));
    let text = text.replace("changed(k, version())", "changed(version(), k)");
    refuses(&text, shard(&parse(&text), &Shard::by("key")), "shard.call-ids", "changed");
}

#[test]
fn a_per_shard_request_creates_no_key() {
    let mut listed = Shard::by("key");
    listed.per_shard = vec!["create".into()];
    let text = with(
        "request create(value: u64) -> (chosen: u64) at server;",
        "values(version(), (0, max(v))) <+ create(_, v);\nreply create(r, version()) <~ create(r, _);",
    );
    refuses(&text, shard(&parse(&text), &listed), "shard.created-key", "values(version()");
}
