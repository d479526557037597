//! The exceptions to the preconditions: for each, a program that needs it and a neighbour that stays refused.

use crate::rewrites::parse;
use anabranch_lang::ir::Protocol;
use anabranch_lang::print::print;
use anabranch_rewriter::plan::{self, Derivation, RefusedStep};

pub(crate) fn case(file: &str) -> String {
    std::fs::read_to_string(format!("{}/tests/cases/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

pub(crate) fn protocol(text: &str) -> Protocol {
    match text.contains("protocol!") {
        true => anabranch_lang::parse_file(text).remove(0).outcome.protocol.unwrap(),
        false => parse(text),
    }
}

fn apply(text: &str, plan: &str) -> Result<Derivation, RefusedStep> {
    crate::accepted::apply(&protocol(text), &plan::parse(plan).unwrap())
}

/// The result's text. The plan must have used this item.
#[track_caller]
pub(crate) fn accepted(text: &str, plan: &str, item: &str) -> String {
    let done = apply(text, plan)
        .unwrap_or_else(|stuck| panic!("{}: {}", stuck.refusal.item, stuck.refusal.diagnostic));
    let items: Vec<String> =
        done.steps.iter().flat_map(|s| &s.justification.established).map(|e| e.item.to_string()).collect();
    assert!(items.iter().any(|used| used == item), "{items:?}");
    print(&done.protocol)
}

/// The refusal must point at the user's line that contains `at`.
#[track_caller]
pub(crate) fn refused(text: &str, (from, to): (&str, &str), plan: &str, item: &str, at: &str) {
    assert!(text.contains(from), "{from}");
    let text = text.replace(from, to);
    let Err(stuck) = apply(&text, plan) else { panic!("accepted") };
    assert_eq!(
        (stuck.refusal.item.to_string(), &stuck.text),
        (item.into(), &None),
        "{}",
        stuck.refusal.diagnostic
    );
    let line = text.lines().nth(stuck.refusal.diagnostic.primary.0.start().line - 1).unwrap();
    assert!(line.contains(at), "{line}");
}

pub(crate) fn named(name: &str) -> (String, String) {
    (case(&format!("{name}.anabranch")), case(&format!("{name}.toml")))
}

pub(crate) fn split(rewrite: &str, role: &str, heads: &str) -> String {
    format!("name = 's'\n[[step]]\nrewrite = '{rewrite}'\nrole = '{role}'\npart = 'other'\nmove = {heads}")
}

const SEED: &str = "kv(0, 1) <= start(_), !old kv(0, _);";
const COUNT_STARTS: &str = "kv(0, kv[0].unwrap_or(0) + 1) <+ start(_);";

#[test]
fn a_passive_part_allows_any_durable_start() {
    let (text, plan) = named("durable_seed");
    accepted(&text, &plan, "functional.passive");
    accepted(&text.replace(SEED, COUNT_STARTS), &plan, "functional.passive");
}

#[test]
fn a_part_with_inputs_allows_only_seeds() {
    let text =
        named("durable_seed").0 + "request ping() -> () at node; at node { reply ping(r) <~ ping(r); }";
    let plan = split("independent", "node", "['ping']");
    accepted(&text, &plan, "independent.seed");
    refused(&text, (SEED, COUNT_STARTS), &plan, "independent.start", "start(_)");
    let noticed = format!("{SEED} table fresh(k: u64); fresh(k) <= new kv(k, _);");
    refused(&text, (SEED, &noticed), &plan, "independent.start", "start(_)");
}

/// `node` caches a seeded row at each start. The other part's volatile counter shows clients a restart.
fn cached_seed() -> (String, String) {
    let more = "request enabled() -> (on: bool) at node; request count() -> (n: u64) at node;
        at node {
            var cached(on: bool) = false;
            cached(true) <+ start(_), kv(0, 1);
            reply enabled(r, on) <~ enabled(r), cached(on);
            var calls(n: u64) = 0;
            on count(r), calls(n) { calls(n + 1) <+; reply count(r, n) <~; }
        }";
    (named("durable_seed").0 + more, split("independent", "node", "['calls', 'count']"))
}

#[test]
fn other_rules_of_the_first_tick_may_read_a_seed() {
    let (text, plan) = cached_seed();
    accepted(&text, &plan, "independent.seed");
}

#[test]
fn no_rule_may_tell_which_start_wrote_a_seed() {
    let (text, plan) = cached_seed();
    let text = text + "at node { view seeded(k: u64); seeded(k) <= kv(k, 1); }";
    accepted(&text, &plan, "independent.seed");
    for read in ["!new kv(0, 1)", "new kv(0, 1)", "old kv(0, 1)", "!old kv(0, 1)", "!new seeded(0)"] {
        refused(
            &text,
            ("start(_), kv(0, 1)", &format!("start(_), {read}")),
            &plan,
            "independent.start",
            "start(_)",
        );
    }
}

#[test]
fn arithmetic_is_hoisted_where_a_plan_needs_it() {
    let (text, plan) = named("reply_in_block");
    let scaled = accepted(&text, &plan, "hoist.unconditional");
    assert!(scaled.contains("let value = have - n"), "{scaled}");
    let conditional = ("stock(i, have - n) <+;", "stock(i, have - n) <+ if n > 1;");
    refused(&text, conditional, &plan, "hoist.unconditional", "if n > 1");
    let explicit = "name = 's'\n[[step]]\nrewrite = 'hoist'\nrole = 'shop'\nmove = ['buy']";
    accepted(&text, explicit, "hoist.unconditional");
    refused(&text, conditional, explicit, "hoist.unconditional", "if n > 1");
    let parsed = plan::parse(explicit).unwrap();
    assert_eq!(plan::parse(&plan::file::write(&parsed)).unwrap().steps[0].rewrite, parsed.steps[0].rewrite);
}

#[test]
fn the_senders_of_raft_move() {
    accepted(
        include_str!("../../../verifier/testdata/programs/raft.rs"),
        &case("raft.plan.toml"),
        "hoist.unconditional",
    );
}

#[test]
fn a_param_in_a_key_is_fixed() {
    let (text, plan) = named("param_in_key");
    let scaled = accepted(&text, &plan, "cohash.param");
    assert!(
        scaled.contains("require width == 100u64;") && scaled.contains("routed by t / 100u64"),
        "{scaled}"
    );
    accepted(&text, &plan.replace("add by t / width", "b"), "cohash.param");
    refused(&text, ("width: u64 = 100", "width: u64"), &plan, "cohash.key", "role s");
    refused(&text, ("slot[t / width]", "slot[t / width].or(slot[t])"), &plan, "cohash.agree", "reply seen");
}

#[test]
fn a_request_for_one_constant_key_goes_to_its_partition() {
    let (text, plan) = named("constant_key");
    let scaled = accepted(&text, &plan, "cohash.constant");
    assert!(scaled.contains("routed by 7u64") && scaled.contains("routed by 1u64"), "{scaled}");
    refused(&text, ("kv[7]", "kv[7].or(kv[8])"), &plan, "cohash.agree", "reply motd");
    let texts = text
        .replace("k: u64", "k: String")
        .replace("kv[7]", "kv[String::from(\"motd\")]")
        .replace(", kv(1, v)", ", let v = 0u64");
    assert!(accepted(&texts, &plan, "cohash.constant").contains("routed by String::from(\"motd\")"));
}

#[test]
fn shared_state_may_be_replaced_if_no_rule_fires_on_the_change() {
    let (text, plan) = named("shared_switch");
    accepted(&text, &plan, "partial.switched");
    let noticed =
        ("reply set(req) <~ set(req, _);", "reply set(req) <~ set(req, _); kv(k) <- new ro(true), kv(k);");
    refused(&text, noticed, &plan, "partial.deferred", "ro(max(b))");
}

#[test]
fn a_reply_and_its_timeout_may_part_if_both_delete_the_request() {
    let (text, plan) = named("reply_or_timeout");
    accepted(&text, &plan, "functional.one-answer");
    refused(
        &text,
        ("waiting(t, _) <- news(t, _);", "waiting(t, _) <- news(t, 1);"),
        &plan,
        "functional.answers",
        "wake(req, v)",
    );
    refused(&text, ("waiting(t, req) <-; ", ""), &plan, "functional.answers", "wake(req, v)");
}

#[test]
fn an_executor_that_follows_a_cursor_moves() {
    let (text, plan) = (
        case("../../../benches/paper/src/pbft.rs"),
        split("in_order", "replica", "['runnable', 'done', 'result']"),
    );
    let scaled = accepted(&text, &plan, "in_order.cursor");
    assert!(scaled.contains("committed_to_other"), "{scaled}");
    refused(
        &text,
        ("done(seq, v), committed(seq,", "done(_, v), committed(seq,"),
        &plan,
        "in_order.cursor",
        "view runnable",
    );
    refused(
        &text,
        ("table log(seq: u64 =>", "table log(seq: u64,"),
        &plan,
        "in_order.one-entry",
        "view runnable",
    );
    refused(&text, ("var done(", "durable var done("), &plan, "in_order.volatile", "var done");
}

const REDIRECTED: &str = "protocol chain;
role server;
request put(k: u64) -> (had: bool) at server;
message update(k: u64, req: Req) to server;
at server {
    table kv(k: u64);
    table closed(k: u64);
    redirect put(req, server.at(0)) <~ put(req, _), if me.index() != 0;
    update(k, req) @ server.after(me) <~ put(req, k), if me.index() == 0;
    kv(k) <= update(k, _), !old kv(k);
    closed(k) <+ update(k, _), old kv(k);
    reply put(req, true) <~ update(_, req);
}";
const BY_KEY: &str = "name = 's'\n[[step]]\nrewrite = 'cohash'\nrole = 'server'\nkey = 'k'";

#[test]
fn a_redirection_on_arrival_races_no_reply() {
    let with = |redirected: &str, served: &str| {
        REDIRECTED
            .replace("put(req, _), if me.index() != 0", redirected)
            .replace("put(req, k), if me.index() == 0", served)
    };
    accepted(REDIRECTED, BY_KEY, "cohash.redirect");
    for (redirected, served) in [
        ("put(req, j), closed(j)", "put(req, k), !closed(k)"),
        ("put(req, j), let i = me.index(), if j < i", "put(req, k), if k > 0 && me.index() <= k"),
        ("put(req, 0)", "put(req, k), if k != 0"),
    ] {
        accepted(&with(redirected, served), BY_KEY, "cohash.redirect");
    }
    for (redirected, served) in [
        ("put(req, _), if me.index() != 0", "put(req, k)"),
        ("put(req, _), if me.index() != 0", "put(req, k), if me.index() != 1"),
        ("put(req, j), closed(j)", "put(req, k), !old closed(k)"),
        ("put(req, _), if random() < 9", "put(req, k), if random() >= 9"),
    ] {
        refused(&with(redirected, served), ("", ""), BY_KEY, "cohash.answers", "redirect put");
    }
    refused(REDIRECTED, ("at server;", "at server, resend;"), BY_KEY, "cohash.answers", "redirect put");
}
