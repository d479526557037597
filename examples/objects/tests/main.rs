//! The tests of this crate. With `--objects N`, runs only the drill, at that size.

mod bulk;
mod clients;
mod cluster;
mod drill;
mod model;

use anabranch::core::node::Layout;
use anabranch_verifier::random::Rng;
use anabranch_verifier::sim::campaign::{Options, must_pass};
use anabranch_verifier::sim::kv::Linearizable;
use anabranch_verifier::sim::{Tester, Workload};
use clap::Parser;
use libtest_mimic::{Arguments, Trial};
use objects::objects::protocol;
use std::sync::Arc;

fn main() -> anyhow::Result<()> {
    if std::env::args().any(|word| word.starts_with("--objects") || word == "--no-replicas") {
        return drill::run(&drill::Options::parse());
    }
    let small =
        || drill::run(&drill::Options::parse_from(["drill", "--objects", "4000", "--partitions", "2"]));
    let tests = vec![
        Trial::test("buckets_are_linearizable", || {
            simulate();
            Ok(())
        }),
        Trial::test("the_drill_passes", move || small().map_err(|error| format!("{error:#}").into())),
    ];
    libtest_mimic::run(&Arguments::from_args(), tests).exit()
}

/// Checks the protocol's properties and the clients' history by deterministic simulation, with crashes and other faults.
fn simulate() {
    let make = || -> Result<Tester, Vec<String>> {
        let tester = Tester::new(protocol(), Layout::of(&[1]), Default::default())?;
        Ok(tester.with_check(Linearizable::maker(model::Buckets)))
    };
    let request = |rng: &mut Rng, number: u32| model::request(rng, number, 2);
    let workload = Workload::of(protocol(), Layout::of(&[1]).into(), Arc::new(request));
    must_pass(&make, &workload, &Options { seeds: 100, ..Options::default() });
}
