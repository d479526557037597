//! Checks by deterministic simulation, with crashes and other faults, that money is neither created nor lost.

use anabranch::Data;
use anabranch::core::node::Layout;
use anabranch::core::value::Value;
use anabranch_verifier::random::Rng;
use anabranch_verifier::sim::campaign::{Options, must_pass};
use anabranch_verifier::sim::{Tester, Workload};
use ledger::Op;
use ledger::ledger::protocol;
use std::sync::Arc;
use std::time::Duration;

/// Generates a request on four accounts, some of which may never be opened. Keys are occasionally reused.
fn ask(rng: &mut Rng, number: u32) -> (String, Vec<Value>) {
    let account = |rng: &mut Rng| ["ada", "bob", "eve", "kim"][rng.below(4)].to_string();
    let (from, to) = (account(rng), account(rng));
    let n = rng.below(20) as i64;
    let op = match rng.below(if number < 12 { 6 } else { 12 }) {
        0..3 => return ("open".into(), vec![from.to_value()]),
        3..6 => Op::Deposit(n),
        6..9 => Op::Transfer(to, n),
        9 => Op::Hold(n, Duration::from_millis(300)),
        10 => Op::Capture(to),
        _ => Op::Release,
    };
    let key = format!("k{}", rng.below(30));
    ("change".into(), vec![from.to_value(), key.to_value(), op.to_value()])
}

#[test]
fn the_books_balance() {
    let make = || Tester::new(protocol(), Layout::of(&[3]), Default::default());
    let workload = Workload::of(protocol(), Layout::of(&[3]).into(), Arc::new(ask));
    must_pass(&make, &workload, &Options { seeds: 200, ..Options::default() });
}
