//! Checks the properties by deterministic simulation, with crashes and other faults.

use anabranch::core::node::Layout;
use anabranch_verifier::sim::campaign::{Options, must_pass};
use anabranch_verifier::sim::{Tester, Workload};
use membership::membership::protocol;

#[test]
fn members_agree_in_the_end() {
    let make = || Tester::new(protocol(), Layout::of(&[3]), Default::default());
    let workload = Workload::random(protocol(), Layout::of(&[3]).into());
    must_pass(&make, &workload, &Options { seeds: 20, ..Options::default() });
}
