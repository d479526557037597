//! The output of `anabranch rewrite` behaves like the original, and its checks report what they examined.

#[path = "cases/constant_keys.rs"]
pub mod constant_keys;
#[path = "cases/constant_keys_scaled.rs"]
#[rustfmt::skip] // A test compares it with the output of the command.
mod constant_keys_scaled;
#[path = "cases/quota.rs"]
mod quota;
#[path = "cases/quota_scaled.rs"]
#[rustfmt::skip]
mod quota_scaled;

use crate::workdir::Workdir;
use anabranch::core::value::Value;
use anabranch_verifier::equivalence::comparison::{Judgement, Options, of_compiled};
use anabranch_verifier::workload::Call;

const CASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cases");

fn with(rules: &str, step: &str) -> Workdir {
    let dir = Workdir::new();
    dir.write("src/lib.rs", &format!("anabranch::protocol! {{ protocol p; role s; {rules} }}"));
    dir.write("plan.toml", &format!("name = 'p_scaled'\n[[step]]\nrole = 's'\n{step}"));
    dir
}

const REWRITE: &str = "anabranch rewrite src/lib.rs --plan plan.toml --out out";
const VERIFY: &str = "anabranch verify out/p_scaled.rs --against src/lib.rs";

#[test]
fn hoisted_groups_are_validated_and_match() {
    let dir = with(
        "request order(qty: u64, price: u64) -> () at s;
        request lines() -> (n: u64) at s;
        at s {
            table line(req: Req => qty: u64, price: u64);
            line(req, qty, price) <= order(req, qty, price), if qty > 0 && price >= 100;
            reply order(req) <~ order(req, ..);
            event kind(req: Req, total: u64, orders: u64);
            table seen(qty: u64);
            on lines(req), line(o, qty, price) { kind(req, qty * price, count(o)) <=; seen(qty) <=; }
            reply lines(req, max(n)) <~ kind(req, _, n);
        }",
        "rewrite = 'hoist'\nmove = ['kind']",
    );
    let output = dir.run(REWRITE);
    assert!(output.contains("validated step 1 (`hoist`)"), "{output}");
    let output = dir.run(&format!("{VERIFY} --ask 'order(1, 200)' --ask 'order(2, 100)' --ask 'lines()'"));
    assert!(output.starts_with("matched"), "{output}");
    let output = dir.run(&format!("{REWRITE} --check none"));
    assert!(!output.contains("validat"), "{output}");
}

#[test]
fn an_uninterpreted_value_is_the_same_in_a_head_and_in_a_let() {
    let dir = with(
        "request f(a: String, b: String) -> (y: String) at s;
        request last() -> (y: String) at s;
        at s {
            table g(x: String);
            on f(req, a, b) { g(a + &b) <=; reply f(req, a + \"!\") <~; }
            reply last(req, max(x)) <~ last(req), g(x);
        }",
        "rewrite = 'functional'\npart = 'other'\nmove = ['f']",
    );
    let output = dir.run(REWRITE);
    assert!(output.contains("matched"), "{output}");
}

#[test]
fn a_param_is_fixed_to_its_deployed_value() {
    for require in ["", "require width > 0;", "require width == 10 || width == 100;", "require width == 10;"]
    {
        let rules = "request add(t: u64) -> () at s;
            request seen(t: u64) -> (yes: bool) at s;
            at s {
                table slot(b: u64 => yes: bool);
                slot(t / width, true) <= add(_, t);
                reply add(req) <~ add(req, _);
                reply seen(req, slot[t / width].is_some()) <~ seen(req, t);
            }";
        let dir = with(
            &format!("param width: u64 = 100; {require} {rules}"),
            "rewrite = 'cohash'\nkey = 'add by t / width'",
        );
        dir.write("deployment.toml", "protocol = 'p'\n[params]\nwidth = 10\n[roles.s]\ninstances = 1\n");
        dir.write("Cargo.toml", "[package]\nname = 'p'\n");
        let output = dir.run(REWRITE);
        assert!(output.contains("validated step 1 (fixing `width`)"), "{output}");
        let scaled = dir.read("out/p_scaled.rs");
        assert!(
            scaled.contains("param width: u64 = 10;") && scaled.contains("require width == 10u64;"),
            "{scaled}"
        );
        let output = dir.run(&format!("{VERIFY} --max-states 20000"));
        assert!(output.starts_with("matched"), "{output}");
    }
}

#[test]
fn auto_does_not_split_a_node_that_distinguishes_its_incarnations() {
    let command = format!("anabranch rewrite {CASES}/seed_retried.anabranch --auto");
    Workdir::new().fails(&command, "no plan raises the throughput of `seed_retried`");
}

#[test]
fn compiled_requests_for_a_constant_key_reach_its_partition() {
    let dir = Workdir::new();
    dir.run(&format!("cp {CASES}/constant_keys.* .; anabranch rewrite constant_keys.rs --plan constant_keys.plan.toml --check none --out ."));
    assert_eq!(dir.read("constant_keys_scaled.rs"), include_str!("cases/constant_keys_scaled.rs"));

    let (base, scaled) =
        (constant_keys::constant_keys::protocol(), constant_keys_scaled::constant_keys_scaled::protocol());
    let call = |request: &str, args| Call { request: request.into(), at: 0, args };
    for asks in [
        vec![call("put", vec![Value::Int(7), Value::Int(1)]), call("motd", vec![])],
        vec![call("put_large", vec![Value::Int(5_000_000_000), Value::Int(1)]), call("get_large", vec![])],
        vec![
            call("put_named", vec![Value::Str("motd".into()), Value::Int(1), Value::Int(1)]),
            call("get_named", vec![]),
        ],
    ] {
        let options = Options { asks, budget: 20_000, ..Options::default() };
        let checked = of_compiled(base, scaled, &Default::default(), &options).unwrap();
        assert_eq!(checked.judgement(), Judgement::Matched, "{checked}");
    }
}

/// Applies the plan of a case, whose result must be the one that is checked in.
fn is_checked_in(name: &str) {
    let dir = Workdir::new();
    dir.run(&format!(
        "cp {CASES}/{name}.* .; anabranch rewrite {name}.rs --plan {name}.plan.toml --check none --out ."
    ));
    dir.run(&format!("diff {name}_scaled.rs {CASES}"));
}

#[test]
fn the_cases_of_rescale_are_checked_in() {
    ["club", "till"].into_iter().for_each(is_checked_in);
}

#[test]
fn the_carried_ledger_matches() {
    is_checked_in("ledger");
    let output =
        Workdir::new().run(&format!("anabranch rewrite {CASES}/ledger.rs --plan {CASES}/ledger.plan.toml"));
    assert!(output.contains("matched"), "{output}");
}

#[test]
fn the_ledger_with_a_new_column_is_checked_in() {
    let edit = "s/used(account: String)/used(account: String => is_payer: bool = true)/; s/used(from)/used(from, true)/";
    Workdir::new().run(&format!(
        "sed '{edit}' {CASES}/ledger.rs > ledger.rs; anabranch rewrite ledger.rs --plan {CASES}/ledger.plan.toml --check none --out .; \
         diff ledger_scaled.rs {CASES}/ledger_next_scaled.rs"
    ));
}

#[test]
fn a_request_that_is_only_refused_needs_an_example() {
    let dir = with(
        "request open(k: u64, code: u64) -> () else u8 at s;
        request peek(k: u64) -> (is_open: bool) at s;
        at s {
            durable table opened(k: u64);
            event right(req, k) <= open(req, k, code), if code.wrapping_mul(2_654_435_761) % 1_000_003 == 897_048;
            on right(req, k) { opened(k) <=; reply open(req) <~; }
            refuse open(req, 1) <~ open(req, ..), !right(req, _);
            reply peek(req, count(k) > 0) <~ peek(req, k), opened(k);
        }",
        "rewrite = 'cohash'\nkey = 'k'",
    );
    dir.fails(REWRITE, "`open` was only ever refused");
    let output = dir.run(&format!("{REWRITE} --ask 'open(1, 31337)'"));
    let report = output.split_once("compared with").unwrap().1.split_once("wrote").unwrap().0;
    assert!(
        report.contains("matched") && report.contains("from stored rows") && report.lines().count() == 5,
        "{report}"
    );
}

#[test]
fn compiled_totals_are_those_of_all_keys() {
    is_checked_in("quota");
    let (base, scaled) = (quota::quota::protocol(), quota_scaled::quota_scaled::protocol());
    let options = Options { budget: 600_000, ..Options::default() };
    let checked = of_compiled(base, scaled, &Default::default(), &options).unwrap();
    assert_eq!(checked.judgement(), Judgement::Matched, "{checked}");
}

#[test]
fn a_split_message_is_validated_at_its_senders_and_readers() {
    let dir = with(
        "role t; request cast(b: u64, p: u64) -> () at t; request has(b: u64) -> (yes: bool) at s; message vote(b: u64, p: u64) to s;
        at t { vote(b, p) @ x <~ cast(_, b, p), s(x); reply cast(req) <~ cast(req, ..); }
        at s { table low(b: u64 => yes: bool); table high(b: u64 => yes: bool);
            low(b, true) <= vote(b, p), if b < p; high(b, true) <= vote(b, p), if b >= p;
            reply has(req, low[b] == high[b]) <~ has(req, b); }",
        "rewrite = 'split_message'\nmessage = 'vote'\ninto = 'outbid'\nmove = ['low']",
    );
    let output = dir.run(REWRITE);
    assert_eq!(output.matches("validated step 1 (`split_message`)").count(), 2, "{output}");
    assert!(output.contains("matched"), "{output}");
}

/// Requests that waited at a frozen partition run in one tick, so the original must be allowed such a tick.
#[test]
fn a_limiter_that_admits_one_request_in_a_tick_matches() {
    let dir = with(
        "request enter(user: u64) -> (ok: bool) at s;
        at s { table used(user: u64 => n: u64); timer over every 1s; used(_, _) <- over();
            event turn(u => min(req)) <= enter(req, u);
            event ok(req, u, n) <= turn(u, req), let n = used[u].unwrap_or(0), if n < 2;
            on ok(req, u, n) { used(u, n + 1) <+; reply enter(req, true) <~; }
            reply enter(req, false) <~ enter(req, _), !ok(req, ..); }",
        "rewrite = 'partial'\nkey = 'user'\nsequencer = 'chief'",
    );
    let output = dir.run(REWRITE);
    assert!(output.contains("matched"), "{output}");
}

#[test]
fn carried_keys_may_be_lists() {
    let dir = with(
        "request put(k: Vec<u8>, v: u64) -> (before: Option<u64>) at s; request copy(a: Vec<u8>, b: Vec<u8>) -> () at s;
        at s { table kv(k: Vec<u8> => v: u64); event write(k: Vec<u8>, v: u64);
            write(k, v) <= put(_, k, v); write(b, v) <= copy(_, a, b), kv(a, v); kv(k, max(v)) <+ write(k, v);
            reply put(req, kv[k]) <~ put(req, k, _); reply copy(req) <~ copy(req, ..); }",
        "rewrite = 'carry'\nkey = 'k'",
    );
    let output = dir.run(REWRITE);
    assert!(output.contains("matched") && !output.contains("uninterpreted"), "{output}");
}

#[test]
fn a_result_is_tested_on_its_state() {
    let dir = with(
        "request put(k: u64, v: u8) -> () at s;
        request all() -> (n: u8) at s;
        at s {
            table kv(k: u64 => v: u8);
            var checksum(n: u8) = 0;
            kv(k, max(v)) <+ put(_, k, v);
            checksum(n.wrapping_add(max(v))) <+ put(_, _, v), checksum(n);
            reply put(req) <~ put(req, ..);
            reply all(req, n) <~ all(req), checksum(n);
        }",
        "rewrite = 'partial'\nkey = 'k'\nsequencer = 'chief'",
    );
    let output = dir.run(REWRITE);
    assert!(output.contains("equal rows in 2 tables") && !output.contains("overflow"), "{output}");
}

#[test]
fn the_model_checker_widens_its_scope() {
    for (rules, found) in [
        ("durable var n(v: u64) = 0; n(v) <+ put(_, v); }", "--crashes 0 --together 2"),
        (
            "var n(v: Max<u64>); durable var m(v: Max<u64>); n(v) <= put(_, v); m(v) <= put(_, v); }
            never lost(a) <= n(a) at _, m(b) at _, if a < b;",
            "--crashes 1 --together 1",
        ),
    ] {
        let dir = with(
            &format!("request put(v: u64) -> () at s; at s {{ reply put(req) <~ put(req, _); {rules}"),
            "",
        );
        dir.fails("anabranch verify src/lib.rs --exhaustive", &format!("found with `{found}`"));
        dir.run("anabranch verify src/lib.rs --exhaustive --crashes 0 --together 1");
    }
}
