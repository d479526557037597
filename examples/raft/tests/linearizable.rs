//! Three servers stay linearizable under crashes, partitions and lost messages.

use anabranch::core::node::Layout;
use anabranch::core::value::Value;
use anabranch_verifier::sim::campaign::{Options, must_pass};
use anabranch_verifier::sim::kv::{Linearizable, Store, commands};
use anabranch_verifier::sim::{Tester, Workload};
use raft::raft::protocol;

#[test]
fn the_store_is_linearizable() {
    // Keep so few entries that lagging followers need snapshots.
    let params = [("keep".to_string(), Value::Int(5))];
    let make = || -> Result<Tester, Vec<String>> {
        let tester = Tester::new(protocol(), Layout::of(&[3]), params.clone().into())?;
        Ok(tester.with_check(Linearizable::maker(Store)))
    };
    let workload = Workload::of(protocol(), Layout::of(&[3]).into(), commands());
    must_pass(&make, &workload, &Options { seeds: 20, ..Options::default() });
}
