//! The estimate of availability in the report of `scale`, for the library's protocols.

use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch_measure::worker::Outages;
use anabranch_protocols::multi_paxos::{multi_paxos, multi_paxos_scaled, multi_paxos_sharded};
use anabranch_protocols::two_pc::{two_pc, two_pc_scaled};
use anabranch_verifier::sim::Tester;
use anabranch_verifier::sim::outage::{REQUESTS, fatal_sets};

/// Returns a function from a derived protocol and its partitions to its hosts, fatal singles and fatal pairs. Each of the
/// latter comes with the number that stop only some keys. With a number of hosts, instance i of each role is on host i;
/// otherwise each node has a host.
fn estimate(
    original: &'static dyn Protocol,
    instances: &'static [u32],
    argument: &str,
) -> impl Fn(&dyn Protocol, u32, Option<u32>) -> (u32, [u64; 2], [u64; 2]) + use<> {
    let (request, mut args) = (&original.requests[0], Vec::new());
    let value: Value = request.args[0].1.parse(argument, &[]).unwrap();
    request.args[0].1.encode(&value, &mut args).unwrap();
    let layout = (*Deployment::local(original, instances).layout()).clone();
    let tester = Tester::new(original, layout, Default::default()).unwrap();
    let fatal = fatal_sets(tester, &vec![(request.tag, args); REQUESTS]).unwrap();
    move |protocol, partitions, hosts| {
        let mut deployment = Deployment::local(protocol, instances);
        for (role, info) in deployment.roles.iter_mut().zip(protocol.role_infos) {
            role.partitions = if info.partitioned { partitions } else { 1 };
        }
        let layout = deployment.layout();
        let mut placed = vec![Vec::new(); hosts.unwrap_or(layout.nodes()) as usize];
        for node in (0..layout.nodes()).map(NodeIndex) {
            placed[hosts.map_or(node.0, |n| layout.position(node).unwrap().instance % n) as usize].push(node);
        }
        let Outages { hosts, singles, pairs } = Outages::of(original, &fatal, protocol, &layout, &placed);
        (hosts, [singles.sets, singles.partial], [pairs.sets, pairs.partial])
    }
}

#[test]
#[ignore = "slow; `.ci/campaigns` runs it"]
fn multi_paxos_stops_without_both_proposers_or_a_majority() {
    let of = estimate(multi_paxos::protocol(), &[2, 3, 3], r#"Put("key", "value")"#);
    assert_eq!(of(multi_paxos::protocol(), 1, None), (8, [0, 0], [7, 0]));
    assert_eq!(of(multi_paxos_scaled::multi_paxos_scaled::protocol(), 2, None), (18, [0, 0], [39, 0]));
    assert_eq!(of(multi_paxos_scaled::multi_paxos_scaled::protocol(), 5, None), (33, [0, 0], [147, 0]));
    assert_eq!(of(multi_paxos_sharded::multi_paxos_sharded::protocol(), 3, None), (24, [0, 0], [21, 21]));
    for derived in [
        multi_paxos_scaled::multi_paxos_scaled::protocol(),
        multi_paxos_sharded::multi_paxos_sharded::protocol(),
    ] {
        assert_eq!(of(derived, 5, Some(3)), (3, [0, 0], [3, 0]));
        assert_eq!(of(derived, 5, Some(2)), (2, [1, 0], [0, 0]));
    }
}

#[test]
fn two_phase_commit_that_only_aborts_counts_as_stopped() {
    let of = estimate(two_pc::protocol(), &[1, 6], r#""pay""#);
    assert_eq!(of(two_pc::protocol(), 1, None), (7, [7, 0], [0, 0]));
    assert_eq!(of(two_pc_scaled::two_pc_scaled::protocol(), 2, None), (16, [16, 12], [0, 0]));
    assert_eq!(of(two_pc_scaled::two_pc_scaled::protocol(), 2, Some(3)), (3, [3, 0], [0, 0]));
}

#[test]
#[ignore = "slow; `.ci/campaigns` runs it"]
fn five_acceptors_survive_any_two_failures() {
    let of = estimate(multi_paxos::protocol(), &[1, 5, 1], r#"Put("key", "value")"#);
    assert_eq!(of(multi_paxos::protocol(), 1, None), (7, [2, 0], [0, 0]));
}
