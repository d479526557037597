//! Finds the sets of one or two instances whose failure stops a protocol, by leaving them down in simulated runs.
//!
//! A run serves some requests, loses the instances, waits for a failover, and then sends the rest. Its responses are
//! compared with those of a run without failures, because a protocol may respond although it cannot work: two-phase
//! commit aborts. An alarm counts too, because the protocol may stall only under more load. The result is an estimate,
//! for one workload and one schedule.

use super::faults::{Fault, FaultKind, Faults, Point};
use super::plan::{Ask, Plan, Shape, Vary};
use super::{End, Tester, Workload};
use anabranch_core::node::NodeIndex;
use anabranch_core::value::Value;
use std::collections::BTreeMap;

/// A role that is not a part, and one of its instances.
pub type Instance = (u16, u32);

/// The requests before the failure, and after it.
const EARLY: usize = 4;
const LATE: usize = 30;
/// The number of requests that [`fatal_sets`] needs.
pub const REQUESTS: usize = EARLY + LATE;

/// The time between two requests, which makes them sequential.
const GAP_US: u64 = 100_000;
/// The range of the time that a start, a failover or a request may take. Within it, the protocol's timers decide.
const WAIT_US: [u64; 2] = [10_000_000, 60_000_000];
/// Instances from this number on are assumed to be interchangeable.
const DISTINCT: u32 = 3;

/// Too few requests get a response even without failures, so there is no baseline.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("without any failure, only {served} of {total} simulated requests got a response", total = LATE)]
pub struct Unresponsive {
    served: usize,
}

/// The minimal sets of one or two instances without which more than a tenth of the requests fail, or an alarm is
/// raised. Each of the [`REQUESTS`] is a tag with its encoded arguments.
///
/// Fails if half of the requests get no response even without failures.
pub fn fatal_sets(tester: Tester, requests: &[(u16, Vec<u8>)]) -> Result<Vec<Vec<Instance>>, Unresponsive> {
    let tester = tester.for_comparison();
    let (healthy, always_alarms) = responses(&tester, requests, &[]);
    let served = healthy.iter().flatten().count();
    if 2 * served <= LATE {
        return Err(Unresponsive { served });
    }
    let mut known = BTreeMap::new();
    let mut is_fatal = |set: &[Instance]| {
        // Two instances of a role must stay two.
        let second = |(role, number): Instance| {
            u32::from(set[0].0 == role && set[0].1 >= DISTINCT && set[0].1 < number)
        };
        let alike = Vec::from_iter(set.iter().map(|&one| (one.0, one.1.min(DISTINCT + second(one)))));
        *known.entry(alike).or_insert_with_key(|alike| {
            let (now, has_alarm) = responses(&tester, requests, alike);
            let failed =
                healthy.iter().zip(&now).filter(|(before, after)| before.is_some() && before != after);
            10 * failed.count() > served || has_alarm && !always_alarms
        })
    };
    let infos = tester.protocol.role_infos;
    let wholes =
        (0..).zip(&tester.layout.roles).filter(|(role, _)| infos[usize::from(*role)].whole.is_none());
    let all = wholes.flat_map(|(role, size)| (0..size.instances).map(move |number| (role, number)));
    let (alone, rest): (Vec<Instance>, Vec<Instance>) = all.partition(|one| is_fatal(&[*one]));
    let pairs = rest
        .iter()
        .enumerate()
        .flat_map(|(i, &one)| rest[i + 1..].iter().map(move |&other| vec![one, other]));
    Ok(alone.into_iter().map(|one| vec![one]).chain(pairs.filter(|pair| is_fatal(pair))).collect())
}

/// The [`outline`] of the response to each late request, if it got one, and whether there is an alarm at the end.
fn responses(
    tester: &Tester,
    requests: &[(u16, Vec<u8>)],
    down: &[Instance],
) -> (Vec<Option<Vec<u32>>>, bool) {
    let wait_us = (2 * tester.pace.whole_us()).clamp(WAIT_US[0], WAIT_US[1]);
    let (fails_us, end_us) = (wait_us, 3 * wait_us + GAP_US * REQUESTS as u64);
    let script = |(number, (tag, args)): (usize, &(u16, Vec<u8>))| {
        let think_us = GAP_US * number as u64 + if number < EARLY { wait_us / 2 } else { 2 * wait_us };
        vec![Ask { tag: *tag, args: args.clone(), after: None, think_us }]
    };
    let infos = tester.protocol.role_infos;
    let crash = |node: u32| {
        let position = tester.layout.position(NodeIndex(node))?;
        let instance = (infos[usize::from(position.role)].whole.unwrap_or(position.role), position.instance);
        let what = FaultKind::Crash { node, point: Point::Now, power: false, down_us: 2 * end_us };
        down.contains(&instance).then_some(Fault { at_us: fails_us, what })
    };
    let shape = Shape { requests: 0, faults: Faults::none(), speculates: false, ..Shape::default() };
    let plain = tester.plan(&shape, &Workload::random(tester.protocol, tester.layout.clone()), 0);
    let steady =
        Vary { delays: false, timers: false, forgets: false, uneven: false, repeats: false, ..Vary::ALL };
    let plan = Plan {
        clients: requests.iter().enumerate().map(script).collect(),
        faults: (0..tester.layout.nodes()).filter_map(crash).collect(),
        // The run ends before any node restarts.
        calm_us: end_us,
        settle_us: 0,
        timeout_us: wait_us,
        vary: steady,
        ..plain
    };
    let (outcome, has_alarm) = tester.run_for_alarm(&plan);
    let response = |client: usize| {
        let call = outcome.calls.iter().find(|call| call.client as usize == client)?;
        let End::Ok(reply) = &call.end else { return None };
        Some(tester.shapes.reply(call.tag, reply).iter().flat_map(outline).collect())
    };
    ((EARLY..requests.len()).map(response).collect(), has_alarm)
}

/// The parts of a value that may say whether a request succeeded. Numbers and texts may differ after a failover.
fn outline(value: &Value) -> Vec<u32> {
    match value {
        Value::Bool(flag) => vec![u32::from(*flag)],
        Value::Option(inner) => vec![u32::from(inner.is_some())],
        Value::Variant(index, ..) => vec![*index],
        Value::Tuple(items) => items.iter().flat_map(outline).collect(),
        _ => Vec::new(),
    }
}
