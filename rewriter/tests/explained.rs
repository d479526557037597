//! Tests the reports of `anabranch explain`.

use anabranch_lang::ir::RoleId;
use anabranch_rewriter::explain::{outlook, table};
use std::fs;
use std::path::Path;

#[test]
fn the_summaries_of_small_protocols() {
    pin_summaries(&["two_pc", "voting"]);
}

#[test]
#[ignore = "slow; CI runs it"]
fn the_summary_of_multi_paxos() {
    pin_summaries(&["multi_paxos"]);
}

fn pin_summaries(names: &[&str]) {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    for &name in names {
        let text = fs::read_to_string(here.join(format!("../protocols/{name}/src/lib.rs"))).expect("a file");
        let p = anabranch_lang::parse_file(&text).remove(0).outcome.protocol.expect("no errors");
        let roles: Vec<_> = (0..p.roles.len()).map(|n| outlook(&p, RoleId(n as u32))).collect();
        insta::with_settings!({
            snapshot_path => "snapshots/explained",
            prepend_module_to_snapshot => false,
            omit_expression => true,
        }, {
            insta::assert_snapshot!(name, table(&p.name, "mod.rs", &roles));
        });
    }
}

/// Without the rule for `ok`, nothing would determine the partition of its rows, and only `req` would appear to be a
/// key.
#[test]
fn a_clock_hides_no_key() {
    let text = "protocol p; role n; request save(k: u64) -> () else u64 at n;
        at n { durable table until(k: u64 => t: u64); until(k, now_ms() + 500) <= save(_, k), !old until(k, _);
        event ok(req, k) <= save(req, k), until(k, t), if now_ms() < t;
        reply save(req) <~ ok(req, _); refuse save(req, 0) <~ save(req, _), !ok(req, _); }";
    let p = anabranch_lang::parse_str(text).protocol.expect("no errors");
    let role = outlook(&p, RoleId(0));
    assert_eq!(role.nearly.as_deref(), Some("k"));
    assert!(role.obstacles.iter().filter(|o| o.whole).all(|o| o.refusal.item.name == "clock"));
}

/// All inputs have `txn`, but a separate lock for each transaction would provide no mutual exclusion.
#[test]
fn obstacles_are_those_of_the_key_that_requests_go_by() {
    let text = "protocol p; role n; request acquire(txn: u64, resource: u64) -> () at n by resource;
        message release(txn: u64) to n;
        at n { table holder(resource: u64 => txn: u64); table ended(txn: u64); table waiting(req: Req => txn: u64, resource: u64);
        waiting(req, t, r) <= acquire(req, t, r); ended(t) <= release(t); holder(r, t) <- release(t), holder(r, t);
        view next(r => min(t)) <= waiting(_, t, r), !ended(t), !holder(r, _); holder(r, t) <+ new next(r, t);
        reply acquire(req) <~ new (waiting(req, t, r), holder(r, t)); }";
    let p = anabranch_lang::parse_str(text).protocol.expect("no errors");
    assert_eq!(outlook(&p, RoleId(0)).tried.as_deref(), Some("resource"));
}
