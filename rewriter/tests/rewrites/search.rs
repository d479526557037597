//! The search for a plan, with estimated and with given profiles.

use crate::rewrites::relaxed::{case, protocol};
use crate::rewrites::{parse, shipped};
use anabranch_lang::ir::{Protocol, RoleId};
use anabranch_rewriter::explain;
use anabranch_rewriter::plan::profile::{Profile, Values};
use anabranch_rewriter::plan::search::{Found, Grant, Hosts, Limits, Search, Sizes, Subject};
use anabranch_rewriter::plan::{Rewrite, auto};

pub(crate) fn search(p: &Protocol, limits: &Limits, measured: impl Fn(&mut Profile)) -> Found {
    let instances = auto::instances(p, &Default::default());
    let mut profile = Profile::estimate(p, &instances);
    measured(&mut profile);
    let found = Search::new(&Subject::new(p, profile, Sizes { instances, ..Sizes::default() })).best(limits);
    crate::accepted::record(p, found.plan.steps.iter().map(|step| step.rewrite.clone()));
    found
}

pub(crate) fn within(nodes: u32) -> Limits {
    Limits { nodes: Some(nodes), ..Limits::default() }
}

fn keys(found: &Found) -> Vec<String> {
    let keys = found.plan.steps.iter().filter_map(|step| match &step.rewrite {
        Rewrite::Cohash { role, key, .. }
        | Rewrite::Carry { role, key, .. }
        | Rewrite::Partial { role, key, .. } => Some(format!("{role} by {key}")),
        _ => None,
    });
    keys.collect()
}

#[test]
fn the_budget_counts_the_parts_of_every_instance() {
    let two_pc = shipped("two_pc");
    let mut gains = Vec::new();
    for nodes in [5, 12, 30] {
        let Found { plan, prediction, .. } = search(&two_pc, &within(nodes), |_| {});
        let size =
            |role: &str| plan.roles[role].instances.unwrap() * plan.roles[role].partitions.unwrap_or(1);
        assert_eq!(plan.roles["participant"].instances, Some(3));
        assert_eq!(size("coordinator") + size("participant"), prediction.nodes);
        assert!(prediction.nodes <= nodes && prediction.nodes + 3 > nodes, "{prediction:?}");
        gains.push(prediction.gain);
    }
    assert!(gains.is_sorted() && gains[0] > 1.0, "{gains:?}");
    assert_eq!(search(&two_pc, &within(4), |_| {}).plan.steps, []);
}

/// The best plan for hosts, with a WAL, if the nodes of these roles have these numbers of instances and nanoseconds.
fn on_hosts(p: &Protocol, [count, cores]: [u32; 2], roles: &[(&str, u32, f64)], grants: &[Grant]) -> Found {
    let instances = roles.iter().map(|(role, n, _)| (role.to_string(), *n)).collect();
    let mut profile = Profile::estimate(p, &instances);
    // Only the first instance works, as a leader does.
    profile.cpu_ns = roles.iter().map(|(role, _, ns)| (role.to_string(), vec![*ns, 0.0, 0.0])).collect();
    profile.durable = true;
    let sizes = Sizes { instances, hosts: Some(Hosts { count, cores }), ..Sizes::default() };
    let limits = Limits { grants: grants.iter().copied().collect(), ..Limits::default() };
    Search::new(&Subject::new(p, profile, sizes)).best(&limits)
}

#[test]
fn two_cores_get_two_partitions_only_if_one_would_be_idle() {
    let store = parse(
        "protocol p; role s; request put(k: u64) -> (known: bool) at s;
         at s { durable table t(k: u64 => yes: bool); t(k, true) <+ put(_, k); reply put(r, t[k].is_some()) <~ put(r, k); }",
    );
    let costly = on_hosts(&store, [1, 2], &[("s", 1, 20_000.0)], &[]);
    assert!(costly.prediction.nodes == 2 && costly.prediction.gain > 1.8, "{costly:?}");
    for coordinator in [1000.0, 1500.0, 2000.0, 3000.0] {
        let roles = [("coordinator", 1, coordinator), ("participant", 3, 1000.0)];
        let cheap = on_hosts(&shipped("two_pc"), [1, 2], &roles, &[]);
        assert!(cheap.plan.steps.is_empty() && cheap.prediction.nodes == 4, "{cheap:?}");
    }
}

#[test]
fn shards_fill_the_cores_of_the_hosts() {
    let replicated = parse(
        "protocol p; role leader; role follower;
         request put(k: u64) -> (n: u64) at leader; message copy(n: u64) to follower;
         at leader {
             durable var last(n: u64) = 0;
             on put(r, _), last(n) { last(n + 1) <+; reply put(r, n) <~; copy(n) @ f <~ follower(f); }
         }
         at follower { durable var newest(n: u64) = 0; newest(n) <+ copy(n); }",
    );
    let roles = [("leader", 2, 4000.0), ("follower", 3, 3000.0)];
    let grants = [Grant::Commute, Grant::Clocks, Grant::Crashes];
    // A shard needs 4.25 cores if both leaders count, and the journals leave 39 of 48.
    let Found { plan, prediction, .. } = on_hosts(&replicated, [3, 16], &roles, &grants);
    assert!(matches!(plan.steps[0].rewrite, Rewrite::Shard(_)), "{plan:?}");
    assert_eq!(plan.roles["leader"].partitions, Some(9), "{prediction:?}");
    assert!((8.5..9.1).contains(&prediction.gain), "{prediction:?}");
    assert_eq!(on_hosts(&replicated, [1, 2], &roles, &grants).plan.steps, []);
}

#[test]
fn a_key_that_spreads_in_the_workload_is_preferred() {
    let p = parse(
        "protocol p; role s; request put(a: u64, b: u64) -> (known: bool) at s;
         at s { table t(a: u64, b: u64 => yes: bool); t(a, b, true) <+ put(_, a, b); reply put(r, t[a, b].is_some()) <~ put(r, a, b); }",
    );
    let with = |a: f64, b: f64| {
        let columns = [0.0, a, b].map(|commonest| Values { commonest, bytes: 4.0 });
        keys(&search(&p, &within(4), |profile| {
            profile.inputs.get_mut("put").unwrap().columns = columns.into()
        }))
    };
    assert!(with(1.0, 0.0)[0].contains('b') && with(0.0, 1.0)[0].contains('a'));
    assert_eq!(with(1.0, 1.0), [""; 0]);
}

#[test]
fn assumptions_need_a_grant() {
    let dynamo = protocol(&case("dynamo.rs"));
    let plain = search(&dynamo, &within(12), |_| {});
    assert!(plain.withheld.contains(&[Grant::Clocks].into()), "{:?}", plain.withheld);
    assert!(plain.assumptions.iter().all(|assumption| Grant::of(assumption).is_none()));
    let granted = search(&dynamo, &Limits { grants: [Grant::Clocks].into(), ..within(12) }, |_| {});
    assert!(granted.prediction.gain > 2.0 && granted.prediction.gain > plain.prediction.gain, "{granted:?}");
}

#[test]
fn pbft_is_split_around_a_core_that_is_partitioned_by_sequence_number() {
    let pbft = protocol(&case("../../../benches/paper/src/pbft.rs"));
    let found = search(&pbft, &within(40), |_| {});
    assert!(found.plan.steps.iter().any(|step| step.rewrite.name() == "in_order"), "{:?}", found.plan);
    assert!(keys(&found).iter().any(|key| key.ends_with(" by seq")), "{:?}", found.plan);
    let replica = explain::outlook(&pbft, RoleId(1));
    assert_eq!(replica.nearly.or(replica.tried).as_deref(), Some("seq"));
}

#[test]
fn a_key_may_be_computed_from_the_inputs() {
    assert_eq!(
        keys(&search(&parse(&case("auto_misses_key.anabranch")), &Limits::default(), |_| {})),
        ["s by kv.k"]
    );
}

#[test]
fn plans_that_leave_the_bottleneck_as_busy_are_not_chosen() {
    assert_eq!(auto::choose(&parse(&case("auto_forwards_everything.anabranch"))).steps, []);
    // It needs no sequencer. With `resend` its `redirect` races the reply, and only a sequencer for every write would remain.
    let primary = case("auto_freezes_on_write.anabranch");
    assert_eq!(keys(&search(&parse(&primary), &Limits::default(), |_| {})), ["db by k"]);
    assert_eq!(auto::choose(&parse(&primary.replace("-> () at db;", "-> () at db, resend;"))).steps, []);
}

#[test]
fn a_refuted_step_is_not_taken_again() {
    let voting = shipped("voting");
    let first = search(&voting, &within(12), |_| {}).plan.steps.remove(0).rewrite;
    let next = search(&voting, &Limits { refuted_steps: vec![first.clone()], ..within(12) }, |_| {});
    assert!(
        !next.plan.steps.is_empty() && next.plan.steps.iter().all(|step| step.rewrite != first),
        "{:?}",
        next.plan
    );
}

#[test]
fn a_refuted_split_is_not_taken_behind_other_steps() {
    let p = parse(
        "protocol counters; role s;
        request a() -> (n: u64) at s; request b() -> (n: u64) at s; request c() -> (n: u64) at s;
        at s {
            var x(n: u64) = 0; var y(n: u64) = 0; var z(n: u64) = 0;
            event turn_a(choose(r)) <= a(r); on turn_a(r), x(n) { x(n + 1) <+; reply a(r, n) <~; }
            event turn_b(choose(r)) <= b(r); on turn_b(r), y(n) { y(n + 1) <+; reply b(r, n) <~; }
            event turn_c(choose(r)) <= c(r); on turn_c(r), z(n) { z(n + 1) <+; reply c(r, n) <~; }
        }",
    );
    let instances = auto::instances(&p, &Default::default());
    let subject =
        Subject::new(&p, Profile::estimate(&p, &instances), Sizes { instances, ..Sizes::default() });
    // The numbers of counters that share a node with `x`, itself included.
    let beside_x = |search: &Search<'_>| {
        let scaled = anabranch_rewriter::plan::apply(&p, &search.best(&within(12)).plan).unwrap().protocol;
        let role = |name: &str| scaled.relations.iter().find(|r| r.name == name).unwrap().role;
        ["x", "y", "z"].into_iter().filter(|name| role(name) == role("x")).count()
    };
    let search = Search::new(&subject);
    assert_eq!(beside_x(&search), 1);
    // The same cut as the search would make, with another name, another order of heads, and behind another step.
    let step = |part: &str, heads: &str| {
        format!("[[step]]\nrewrite = 'independent'\nrole = 's'\npart = '{part}'\nmove = {heads}\n")
    };
    let plan = format!(
        "name = 's'\n{}{}",
        step("second", "['y', 'turn_b', 'b']"),
        step("first", "['a', 'turn_a', 'x']")
    );
    let steps = anabranch_rewriter::plan::parse(&plan).unwrap().steps;
    search.refute(&Vec::from_iter(steps.into_iter().map(|step| step.rewrite)));
    assert_eq!(beside_x(&search), 2, "`x` stays with `z`, and `y` may still move");
}
