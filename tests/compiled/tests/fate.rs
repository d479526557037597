//! The restart barrier in the simulator, where members of a group crash singly.

use anabranch_core::node::Layout;
use anabranch_verifier::sim::campaign::{Options, must_pass};
use anabranch_verifier::sim::checks::AtomicCommit;
use anabranch_verifier::sim::{Faults, Shape, Tester, Workload};

pub fn scaled() -> Result<Tester, Vec<String>> {
    let protocol = anabranch_protocols::two_pc::two_pc_scaled::two_pc_scaled::protocol();
    let mut layout = Layout::of(&[1, 2, 1]);
    (layout.roles[0].partitions, layout.roles[2].partitions) = (2, 2);
    let tester = Tester::new(protocol, layout, Default::default())?;
    Ok(tester.with_check(AtomicCommit::maker("commit", "applied", 1, "participant")))
}

fn shape(speculates: bool) -> Shape {
    let faults = Faults::parse("crash=4,power=2,slow=2,partition=2,oneway=2,break=2,delay").unwrap();
    Shape { faults, speculates, ..Shape::default() }
}

fn workload() -> Workload {
    let tester = scaled().unwrap();
    Workload::random(tester.protocol, tester.layout)
}

#[test]
fn a_group_converges_and_never_mixes_incarnations() {
    for speculates in [false, true] {
        let options = Options { seeds: 150, shape: shape(speculates), ..Options::default() };
        must_pass(&scaled, &workload(), &options);
    }
}

#[test]
fn a_runtime_without_the_barrier_is_caught() {
    let (mutant, workload) = (scaled().unwrap().without_barrier(), workload());
    let found = (0..20).find_map(|seed| mutant.run(&mutant.plan(&shape(false), &workload, seed)).violation);
    let found = found.expect("the mutant survived");
    assert!(found.property == "fate" && found.text.contains("has not restarted"), "{}", found.text);
}
