//! Tests the scaling plans that the examples document.

use anabranch_rewriter::plan;

#[test]
fn the_ledger_is_partitioned_by_account() {
    let found = anabranch_lang::parse_file(include_str!("../../examples/ledger/src/lib.rs"));
    let original = found.into_iter().find_map(|f| f.outcome.protocol).expect("a protocol without errors");
    let plan = plan::parse(include_str!("../../examples/ledger/ledger_scaled.plan.toml")).expect("a plan");
    let derived = crate::accepted::apply(&original, &plan)
        .unwrap_or_else(|stuck| panic!("{}: {}", stuck.refusal.item, stuck.refusal.diagnostic));
    assert!(derived.protocol.roles[0].partitioned);
}
