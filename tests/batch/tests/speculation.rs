//! Random programs under speculative durability: clients see only histories that group commit could also produce.

use anabranch_core::host::Breach;
use anabranch_core::node::Layout;
use anabranch_verifier::equivalence::speculative::{Speculated, against_group_commit};
use anabranch_verifier::sim::{Runtime, Tester};

fn compared(runtime: Runtime, seeds: u64) -> impl Iterator<Item = (&'static str, Speculated)> {
    anabranch_batch::RELAYS.iter().map(move |(text, protocol)| {
        let mut tester =
            Tester::new(protocol(), Layout::of(&[1, 1, 1]), Default::default()).expect("it fits");
        // A crash loses requests in flight.
        tester.answers = false;
        (*text, against_group_commit(&tester, runtime, seeds).expect("the model checker runs it"))
    })
}

#[test]
fn speculation_is_invisible_to_clients() {
    let seeds = std::env::var("SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(100);
    let [mut matched, mut undone, mut open] = [0; 3];
    for (text, came) in compared(Runtime::default(), seeds) {
        if let Some(wrong) = came.wrong {
            panic!("{wrong}\n{text}");
        }
        [matched, undone, open] = [matched + came.matched, undone + came.undone, open + came.open];
    }
    println!("{matched} histories matched, in {undone} a node rolled back; {open} not decided");
    assert!(undone > 0, "no node ever had to roll back");
    assert!(open * 10 < matched, "too many searches did not finish");
}

#[test]
fn forgotten_dependencies_are_visible_to_clients() {
    let runtime = Runtime { breach: Some(Breach::ForgetDependencies), ..Runtime::default() };
    let wrong = compared(runtime, 300).find_map(|(_, came)| came.wrong).expect("the bug is detected");
    assert!(wrong.contains("under group commit no client sees this history"), "{wrong}");
}
