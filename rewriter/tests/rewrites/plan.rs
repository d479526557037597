//! Plan files, and plans applied to minimal programs.

use crate::accepted::apply;
use anabranch_rewriter::Decoupling;
use anabranch_rewriter::plan::*;

const PLAN: &str = r#"protocol = "counter"
name = "counter_scaled"

[[step]]
rewrite = "naming"
role = "leader"
head = "tell"
rules = [0, 1]
event = "told"

[[step]]
rewrite = "functional"
role = "leader"
part = "teller"
move = ["tell", "add#1"]

[[step]]
rewrite = "cohash"
role = "follower"
key = "tell by hash(&x)"

[roles.follower]
instances = 2
partitions = 3
"#;

#[test]
fn a_plan_file_round_trips() {
    let plan = parse(PLAN).expect("a plan");
    assert_eq!(file::write(&plan), PLAN);
    let Rewrite::Split(Decoupling::Functional, cut) = &plan.steps[1].rewrite else { panic!("{plan:?}") };
    assert_eq!(cut.heads.iter().map(ToString::to_string).collect::<Vec<_>>(), ["tell", "add#1"]);
}

#[test]
fn errors_have_locations() {
    let wrong = |from: &str, to: &str| {
        let text = PLAN.replacen(from, to, 1);
        let error = parse(&text).expect_err("wrong");
        let (line, column) = error.line_column(&text).expect("a place");
        format!("{line}:{column}: {error}")
    };
    assert_eq!(
        wrong("\"naming\"", "\"nameing\""),
        "5:11: there is no rewrite `nameing`: write `naming`, `hoist`, `split_message`, `independent`, `functional`, `monotone`, `echo`, `in_order`, `state_machine`, `asymmetric`, `cohash`, `carry`, `partial` or `shard`"
    );
    assert_eq!(
        wrong("head = \"tell\"\n", ""),
        "5:11: `naming` needs `head`: it takes role, head, rules, event"
    );
    assert_eq!(
        wrong("key =", "part = \"x\"\nkey ="),
        "20:8: `cohash` takes no `part`: it takes role, key, assume"
    );
    assert!(wrong("key =", "assume = [\"luck\"]\nkey =").starts_with("20:11: `luck` cannot be assumed"));
    assert_eq!(
        wrong("\"add#1\"", "\"add#one\""),
        "15:17: `add#one` is not a rule head: write a relation's name, or `name#1` for its second rule"
    );
    assert_eq!(
        wrong("partitions = 3", "partitions = 0"),
        "24:14: the `partitions` of `follower` cannot be 0"
    );
    assert_eq!(
        wrong("counter_scaled", "counter scaled"),
        "2:8: `counter scaled` is not a valid name for a protocol"
    );
    assert!(wrong("rules", "rule").starts_with("8:1: unknown field `rule`"), "{}", wrong("rules", "rule"));
}

/// A protocol of the library.
fn shipped(text: &str) -> anabranch_lang::ir::Protocol {
    anabranch_lang::parse_file(text).remove(0).outcome.protocol.expect("no errors")
}

/// Chooses and applies a plan, and returns the title of each step.
fn chosen(text: &str) -> Vec<String> {
    let original = shipped(text);
    let plan = auto::choose(&original);
    let derivation = apply(&original, &plan).unwrap_or_else(|stuck| panic!("{}", stuck.refusal.diagnostic));
    derivation.steps.iter().map(|step| step.justification.title.clone()).collect()
}

#[test]
#[ignore = "slow; CI runs it"]
fn a_plan_is_found() {
    // The proposer is the bottleneck, and only an assumption relieves it. Partitioning the acceptors would gain nothing.
    assert_eq!(chosen(include_str!("../../../protocols/multi_paxos/src/lib.rs")), [""; 0]);
    // Each role has a key.
    let two_pc = chosen(include_str!("../../../protocols/two_pc/src/lib.rs"));
    assert!(two_pc.len() == 2 && two_pc.iter().all(|step| step.contains(": partition ")), "{two_pc:#?}");
    // The role has no key, so a stream of ticks is worthwhile.
    assert_eq!(
        chosen(include_str!("../../../benches/paper/src/micro/state_machine.rs"))[..2],
        [
            "state_machine: split leader_next off leader",
            "functional: split leader_next_answer off leader_next"
        ]
    );
    let partial = chosen(include_str!("../../../benches/paper/src/micro/partial.rs"));
    assert!(partial.contains(&"partial: partition replica, store by req".to_string()), "{partial:#?}");
}

#[test]
fn parts_must_take_work_with_them() {
    // Moving only a response would cost one message to save one.
    let text = "protocol p; role node; request put(k: u64) -> (n: u64) at node;
        at node { var sum(n: u64) = 0; event took(choose(req)) <= put(req, _);
        on took(req), put(req, k), sum(n) { sum(n ^ k) <+; } event done(req, n) <= took(req), sum(n);
        reply put(req, n) <~ done(req, n); }";
    let original = anabranch_lang::parse_str(text).protocol.expect("no errors");
    assert_eq!(auto::choose(&original).steps, []);
    // An expensive function makes the split worthwhile.
    let text = text.replace("reply put(req, n)", "reply put(req, slowly(n))");
    let original = anabranch_lang::parse_str(&text).protocol.expect("no errors");
    let steps = auto::choose(&original).steps;
    assert!(steps.iter().any(|s| s.rewrite.name() != "cohash"), "{steps:#?}");
}

#[test]
fn each_request_has_one_answer() {
    // One event carries the responses to two kinds of request. Moving them saves as many messages as it costs.
    let text = "protocol p; role node; request put(k: u64) -> (n: u64) at node; request add(k: u64) -> (n: u64) at node;
        at node { event done(add: bool, req: Req, n: u64);
        done(false, req, k) <= put(req, k); done(true, req, k) <= add(req, k);
        reply put(req, n) <~ done(false, req, n); reply add(req, n) <~ done(true, req, n); }";
    let original = anabranch_lang::parse_str(text).protocol.expect("no errors");
    let steps = auto::choose(&original).steps;
    assert!(steps.iter().all(|s| s.rewrite.name() == "cohash"), "{steps:#?}");
}

/// `echo` is sound only if each key occurs once, which is unknown for keys that clients choose.
#[test]
fn auto_makes_no_assumption_about_keys() {
    let text =
        "protocol p; role shop; role sink; request hit(k: u64) -> () at shop; message third(k: u64) to sink;
        at shop { reply hit(req) <~ hit(req, _); event got(k) <= hit(_, k);
        table hits(k: u64 => n: u64); hits(k, 1) <+ got(k), !hits(k, _);
        on got(k), hits(k, n), let m = n + 1 { hits(k, m) <+; third(k) @ s <~ sink(s), if n == 2; } }
        at sink { table all(k: u64); all(k) <= third(k); }";
    let original = anabranch_lang::parse_str(text).protocol.expect("no errors");
    let steps = auto::choose(&original).steps;
    assert!(steps.iter().all(|s| s.rewrite.name() != "echo"), "{steps:#?}");
}

/// Outside the block, the response would infer `i32` for `z`.
#[test]
fn a_block_whose_rules_share_the_type_of_a_number_stays_whole() {
    let plan = parse("name = 'q'\n[[step]]\nrewrite = 'functional'\nrole = 's'\npart = 't'\nmove = ['m']")
        .expect("a plan");
    let larger = "on p(r), let z = 200 { m(z) @ me <~; n(z) @ me <~; reply p(r, z) <~; }";
    for (binding, more, refused) in [
        ("let z = match k { 0 => 1, _ => 200 }", "", true),
        ("for z in vec![200]", "", true),
        ("let Some(z) = k.to_string().parse().ok()", "", true),
        ("let z = 200", larger, true),
        ("for z in vec![200u8]", "", false),
        ("let z = f(k, 200)", "", false),
    ] {
        let text = format!(
            "protocol b; role s; request o(k: u64) -> (n: u64) at s; request p() -> (n: u8) at s; message m(z: u8) to s; message n(z: u8) to s;
             at s {{ on m(_) {{}} on n(_) {{}} on o(r, k), {binding} {{ m(z) @ me <~; reply o(r, !z as u64) <~; }} {more} }}"
        );
        let stuck = apply(&anabranch_lang::reparse(&text).expect("a program"), &plan).err();
        assert_eq!(stuck.map(|stuck| stuck.refusal.item.name), refused.then_some("block"), "{binding}");
    }
}
