use anabranch_core::node::{Layout, NodePosition};
use anabranch_core::value::Value;
use anabranch_lang::ir::RelId;
use anabranch_verifier::engine::Facts;
use anabranch_verifier::eval::Closed;
use anabranch_verifier::property::*;
use anabranch_verifier::random::Rng;
use std::collections::BTreeMap;
use std::sync::Arc;

const TEXT: &str = "protocol p; role a; role b; message m(x: u64) to a; message n(x: u64) to b;
    at a { table t(x: u64, y: u64); t(x, x) <= m(x); }
    at b { table s(x: u64); s(x) <= n(x); }
    never both(x) <= t(x, _) at _, s(x) at _;
    never twice(x) <= t(x, _) at p, t(x, _) at q, if p != q;
    never lonely(x) <= s(x) at _, !t(x, _) at _;";

fn properties() -> Properties {
    properties_of(TEXT)
}

fn properties_of(text: &str) -> Properties {
    let parsed = anabranch_lang::parse_str(text);
    assert!(parsed.protocol.is_some(), "{:?}", parsed.diagnostics.first().map(|d| &d.message));
    let protocol = Arc::new(parsed.protocol.unwrap_or_else(|| unreachable!()));
    let leaves = Arc::new(Closed::new(&protocol).expect("a closed program"));
    Properties::new(protocol, leaves, Arc::new(Layout::of(&[2, 1])), BTreeMap::new())
}

fn positions() -> Vec<NodePosition> {
    let position = |role, instance| NodePosition { role, instance, partition: 0 };
    vec![position(0, 0), position(0, 1), position(1, 0)]
}

fn rel(p: &Properties, name: &str) -> RelId {
    RelId(p.protocol().relations.iter().position(|r| r.name == name).expect("declared") as u32)
}

fn names(states: &[Facts], p: &Properties) -> Vec<String> {
    let states: Vec<_> =
        positions().into_iter().zip(states).map(|(position, rows)| NodeState { position, rows }).collect();
    p.check(&states).into_iter().map(|v| v.name).collect()
}

#[test]
fn joins_rows_of_different_nodes() {
    let p = properties();
    let (t, s) = (rel(&p, "t"), rel(&p, "s"));
    let int = |n| Value::Int(n);
    let mut states = vec![Facts::new(), Facts::new(), Facts::new()];
    assert!(names(&states, &p).is_empty());
    states[0].insert(t, [vec![int(1), int(7)]].into());
    states[2].insert(s, [vec![int(2)]].into());
    assert_eq!(names(&states, &p), ["lonely"]);
    states[1].insert(t, [vec![int(2), int(9)]].into());
    assert_eq!(names(&states, &p), ["both"]);
    states[1].insert(t, [vec![int(1), int(9)]].into());
    assert_eq!(names(&states, &p), ["twice", "lonely"]);
}

#[test]
fn a_violation_names_binding_rows_and_rules() {
    let p = properties();
    let (t, s) = (rel(&p, "t"), rel(&p, "s"));
    let a = Facts::from([(t, [vec![Value::Int(3), Value::Int(4)]].into())]);
    let b = Facts::from([(s, [vec![Value::Int(3)]].into())]);
    let states =
        [NodeState { position: positions()[1], rows: &a }, NodeState { position: positions()[2], rows: &b }];
    let found = p.check(&states);
    assert_eq!(
        found[0].message,
        "`both(3)` holds, but is declared `never`\n  t(3, 4) at a.1, by the rule at 2:37\n  s(3) at b.0, by the rule at 3:29"
    );
    assert_eq!(found[0].witness.binding, [("x".to_string(), Value::Int(3))]);
}

/// Covers `at every`, sums and counts over all nodes, and instances that have no rows.
#[test]
fn a_property_counts_and_adds_up_over_all_nodes() {
    let p = properties_of(&TEXT.replace(
        "never both",
        "never all(x) <= s(x) at _, t(x, _) at every a;
         never much(n) <= let n = sum(y <= t(_, y) at _), if n > 10;
         never one(n) <= let n = count(x <= t(x, _) at _), let m = count(<= t(_, _) at _), if n == 1 && m == 2;
         never bare(i) <= a(i), s(9) at _, !t(_, _) at i;
         never both",
    ));
    let (t, s) = (rel(&p, "t"), rel(&p, "s"));
    let row = |all: &[i128]| all.iter().map(|n| Value::Int(*n)).collect::<Vec<_>>();
    let own = |states: &[Facts]| -> Vec<String> {
        names(states, &p).into_iter().filter(|n| ["all", "much", "one", "bare"].contains(&&**n)).collect()
    };
    let mut states = vec![Facts::new(), Facts::new(), Facts::new()];
    states[0].insert(t, [row(&[1, 5])].into());
    states[2].insert(s, [row(&[1])].into());
    assert!(own(&states).is_empty());
    states[1].insert(t, [row(&[1, 6])].into());
    assert_eq!(own(&states), ["all", "much", "one"]);
    states[1].clear();
    states[2].insert(s, [row(&[9])].into());
    assert_eq!(own(&states), ["bare"]);
}

#[test]
fn instances_and_items_count_like_rows() {
    let p = properties_of(&TEXT.replace(
        "never both",
        "never two(n) <= s(_) at _, let n = count(<= a(i), !t(_, _) at i), if n == 2;
         never ten(n) <= let n = sum(y <= s(x) at _, for y in [x, x]), if n == 10;
         never both",
    ));
    let states = [Facts::new(), Facts::new(), [(rel(&p, "s"), [vec![Value::Int(5)]].into())].into()];
    assert!(["two", "ten"].iter().all(|name| names(&states, &p).contains(&name.to_string())));
}

#[test]
fn a_negated_atom_guards_what_follows_it() {
    let p = properties_of(
        &TEXT.replace("never both", "never odd(x) <= s(x) at _, !s(0) at _, if 10 / x > 1; never both"),
    );
    let states = [Facts::new(), Facts::new(), [(rel(&p, "s"), [vec![Value::Int(0)]].into())].into()];
    assert!(!names(&states, &p).contains(&"odd".to_string()));
}

/// An invalid property gets a diagnostic, and is not silently ignored.
#[test]
fn invalid_properties_are_errors() {
    for (property, message) in [
        ("never x(y) <= t(y, _) at every a;", "`y` is not bound"),
        ("never x(y) <= s(y) at _, t(y, _) at every b;", "`t` is kept by `a`"),
        ("never x(n) <= let n = max(y <= t(_, y) at _), if n > 1;", "not `max`"),
        ("never x(n) <= let n = sum(n), if n > 1;", "`sum` cannot stand"),
    ] {
        let parsed = anabranch_lang::parse_str(&format!("{TEXT}\n{property}"));
        let all: Vec<&String> = parsed.diagnostics.iter().map(|d| &d.message).collect();
        assert!(all.iter().any(|text| text.contains(message)), "{property}: {all:?}");
    }
}

/// Along random runs of insertions and deletions, a monitor reports a property when it begins to hold, and only
/// properties that hold.
#[test]
fn a_monitor_agrees_with_looking_at_everything() {
    let p = properties();
    let rels = [rel(&p, "t"), rel(&p, "s")];
    let mut begun = 0;
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let mut states = vec![Facts::new(), Facts::new(), Facts::new()];
        let mut monitor = Monitor::new(&p, positions());
        monitor.states_are(states.iter().enumerate());
        let mut last = names(&states, &p);
        for _ in 0..30 {
            let node = rng.below(3);
            let int = |rng: &mut Rng| Value::Int(rng.below(3) as i128);
            let (rel, row) = match node {
                2 => (rels[1], vec![int(&mut rng)]),
                _ => (rels[0], vec![int(&mut rng), int(&mut rng)]),
            };
            let rows = states[node].entry(rel).or_default();
            if !rows.remove(&row) {
                rows.insert(row);
            }
            let reported: Vec<String> =
                monitor.tick(node, &states[node]).into_iter().map(|v| v.name).collect();
            let holds = names(&states, &p);
            assert!(reported.iter().all(|n| holds.contains(n)), "{reported:?} of {holds:?}");
            let new = holds.iter().filter(|n| !last.contains(n)).collect::<Vec<_>>();
            assert!(new.iter().all(|n| reported.contains(n)), "{new:?} in {reported:?}");
            begun += new.len();
            last = holds;
        }
    }
    assert!(begun > 100, "only {begun} properties ever began to hold");
}

/// All nodes that have changed since the last evaluation are updated together. One node's new state beside another's
/// old state would be a global state that never existed.
#[test]
fn states_of_one_moment_are_looked_at_together() {
    let p = properties();
    let (t, s) = (rel(&p, "t"), rel(&p, "s"));
    let row = |all: &[i128]| all.iter().map(|n| Value::Int(*n)).collect::<Vec<_>>();
    let t1 = Facts::from([(t, [row(&[1, 7])].into())]);
    let s1 = Facts::from([(s, [row(&[1])].into())]);
    let t2 = Facts::from([(t, [row(&[2, 7])].into())]);
    let s2 = Facts::from([(s, [row(&[2])].into())]);
    let names = |found: Vec<anabranch_verifier::property::Violation>| {
        found.into_iter().map(|v| v.name).filter(|n| n == "lonely").collect::<Vec<_>>()
    };
    let mut monitor = Monitor::new(&p, positions());
    assert!(names(monitor.states_are([(0, &t1), (1, &Facts::new()), (2, &s1)])).is_empty());
    assert!(names(monitor.states_are([(2, &s2), (0, &t2)])).is_empty(), "`s(2)` never was without `t(2, _)`");
    // Updating one node at a time does report a violation.
    let mut monitor = Monitor::new(&p, positions());
    monitor.tick(0, &t1);
    monitor.tick(1, &Facts::new());
    monitor.tick(2, &s1);
    assert_eq!(names(monitor.tick(2, &s2)), ["lonely"]);
}
