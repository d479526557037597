//! The estimate of availability in the report of `scale`, for the library's protocols.

use anabranch::core::node::Protocol;
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch_measure::worker::Outages;
use anabranch_protocols::multi_paxos::{multi_paxos, multi_paxos_scaled, multi_paxos_sharded};
use anabranch_protocols::two_pc::{two_pc, two_pc_scaled};
use anabranch_verifier::sim::Tester;
use anabranch_verifier::sim::outage::{REQUESTS, fatal_sets};

/// Returns a function from a derived protocol and its partitions to its hosts, fatal singles and fatal pairs. Each of the
/// latter comes with the number that stop only some keys.
fn estimate(
    original: &'static dyn Protocol,
    instances: &'static [u32],
    argument: &str,
) -> impl Fn(&dyn Protocol, u32) -> (u32, [u64; 2], [u64; 2]) + use<> {
    let (request, mut args) = (&original.requests[0], Vec::new());
    let value: Value = request.args[0].1.parse(argument, &[]).unwrap();
    request.args[0].1.encode(&value, &mut args).unwrap();
    let layout = (*Deployment::local(original, instances).layout()).clone();
    let tester = Tester::new(original, layout, Default::default()).unwrap();
    let fatal = fatal_sets(tester, &vec![(request.tag, args); REQUESTS]).unwrap();
    move |protocol, partitions| {
        let mut deployment = Deployment::local(protocol, instances);
        for (role, info) in deployment.roles.iter_mut().zip(protocol.role_infos) {
            role.partitions = if info.partitioned { partitions } else { 1 };
        }
        let Outages { hosts, singles, pairs } = Outages::of(original, &fatal, protocol, &deployment.layout());
        (hosts, [singles.sets, singles.partial], [pairs.sets, pairs.partial])
    }
}

#[test]
#[ignore = "slow; CI runs it"]
fn multi_paxos_stops_without_both_proposers_or_a_majority() {
    let of = estimate(multi_paxos::protocol(), &[2, 3, 3], r#"Put("key", "value")"#);
    assert_eq!(of(multi_paxos::protocol(), 1), (8, [0, 0], [7, 0]));
    assert_eq!(of(multi_paxos_scaled::multi_paxos_scaled::protocol(), 2), (18, [0, 0], [39, 0]));
    assert_eq!(of(multi_paxos_scaled::multi_paxos_scaled::protocol(), 5), (33, [0, 0], [147, 0]));
    assert_eq!(of(multi_paxos_sharded::multi_paxos_sharded::protocol(), 3), (24, [0, 0], [21, 21]));
}

#[test]
fn two_phase_commit_that_only_aborts_counts_as_stopped() {
    let of = estimate(two_pc::protocol(), &[1, 6], r#""pay""#);
    assert_eq!(of(two_pc::protocol(), 1), (7, [7, 0], [0, 0]));
    assert_eq!(of(two_pc_scaled::two_pc_scaled::protocol(), 2), (16, [16, 12], [0, 0]));
}

#[test]
#[ignore = "slow; CI runs it"]
fn five_acceptors_survive_any_two_failures() {
    let of = estimate(multi_paxos::protocol(), &[1, 5, 1], r#"Put("key", "value")"#);
    assert_eq!(of(multi_paxos::protocol(), 1), (7, [2, 0], [0, 0]));
}
