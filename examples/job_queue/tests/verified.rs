//! Checks the properties by deterministic simulation, with crashes and other faults.

use anabranch::core::node::Layout;
use anabranch_verifier::sim::campaign::{Options, must_pass};
use anabranch_verifier::sim::{Tester, Workload};
use job_queue::job_queue::protocol;

#[test]
fn no_job_is_lost() {
    let make = || Tester::new(protocol(), Layout::of(&[2]), Default::default());
    let workload = Workload::random(protocol(), Layout::of(&[2]).into());
    must_pass(&make, &workload, &Options { seeds: 200, ..Options::default() });
}
