//! Speculative durability against group commit: what clients are told in small simulated runs of nodes that speculate, they could have been
//! told in the abstract world, where a tick is on the disk when it ends.

use super::matching::{Matched, find};
use super::shown::{Seen, Shown, named};
use crate::interp::MANY;
use crate::sim::{self, End, Faults, Kind, Outcome, Runtime, Shape, Tester, Workload};
use crate::world::{Call, Scope, System, World};
use std::collections::{BTreeMap, BTreeSet};

/// Requests of a run. The abstract world has too many states for more.
const REQUESTS: u32 = 3;
/// Runs with more crashes are left out, for the same reason.
const CRASHES: u64 = 2;
/// Timers that a request may pass.
const TIMERS: u32 = 3;
/// States that are looked at for one run.
const STATES: usize = 100_000;

/// What a comparison came to.
#[derive(Clone, Debug, Default)]
pub struct Speculated {
    /// Different histories that the abstract world has, too.
    pub matched: usize,
    /// Those of them in whose runs a node went back.
    pub undone: usize,
    /// Histories for which the search was too long.
    pub open: usize,
    /// The first one that it does not have, or what else went wrong.
    pub wrong: Option<String>,
}

/// Compares the runs of so many seeds in which something crashed. Each role that takes requests without `by` must have one instance.
///
/// # Errors
/// If the abstract world cannot run the protocol.
pub fn against_group_commit(tester: &Tester, runtime: Runtime, seeds: u64) -> Result<Speculated, String> {
    let instances: Vec<u32> = tester.layout.roles.iter().map(|role| role.instances).collect();
    let system = System::compiled(tester.protocol, &instances, tester.params.clone())?;
    let mut world = World::new(system.sized((*tester.layout).clone()), Scope::default())?;
    let faults = Faults::none().with(Kind::Power, 1.5).with(Kind::Disk, 2.0).with(Kind::Delay, 1.0);
    let (clients, requests, span_us) = (2, REQUESTS, 40_000);
    let shape = Shape { clients, requests, span_us, faults, speculates: true, runtime, ..Shape::default() };
    let workload = Workload::random(tester.protocol, tester.layout.clone());
    let (mut came, mut known) = (Speculated::default(), BTreeSet::new());
    for seed in 0..seeds {
        let outcome = tester.run(&tester.plan(&shape, &workload, seed));
        if let Some(violation) = &outcome.violation {
            came.wrong = Some(format!("seed {seed}: {violation}"));
            break;
        }
        // Who is cut off starts again.
        let crashes = outcome.faults.0.iter().filter(|(kind, _)| matches!(kind, Kind::Crash | Kind::Power));
        let crashes: u64 = crashes.map(|(_, n)| n).sum();
        if !(1..=CRASHES).contains(&crashes) {
            continue;
        }
        let shown = shown(tester, &world, &outcome);
        let asked: Vec<_> = outcome.calls.iter().map(|call| (call.tag, call.args.clone())).collect();
        if !known.insert((asked, shown.clone(), outcome.undone > 0)) {
            continue;
        }
        world.again(scope(tester, &outcome, crashes as u32))?;
        match find(&mut world, &shown, false, seed, STATES).0 {
            Matched::Yes => {
                came.matched += 1;
                came.undone += usize::from(outcome.undone > 0);
            }
            Matched::NotFound => came.open += 1,
            Matched::Never => {
                came.wrong = Some(format!(
                    "seed {seed}: under group commit no client sees this history:\n{}",
                    shown.tell(&world)
                ));
                break;
            }
        }
    }
    Ok(came)
}

/// Each request has a client of its own: the history says which came after which.
fn scope(tester: &Tester, outcome: &Outcome, crashes: u32) -> Scope {
    let client = |call: &sim::Call| {
        let request = tester.shapes.request(call.tag).name.to_string();
        vec![Call { request, at: 0, args: tester.shapes.args(call.tag, &call.args) }]
    };
    Scope {
        clients: outcome.calls.iter().map(client).collect(),
        crashes,
        timers: REQUESTS * TIMERS,
        together: REQUESTS as usize,
        copies: MANY,
        histories: true,
        ..Scope::default()
    }
}

/// Replies, and which of them had come before a request was sent. Whatever else clients were told asks nothing of the other run.
fn shown(tester: &Tester, world: &World, outcome: &Outcome) -> Shown {
    let mut ids = BTreeMap::new();
    let seen = outcome.calls.iter().map(|call| {
        let before = |(_, other): &(usize, &sim::Call)| {
            matches!(other.end, End::Ok(_)) && other.ended_us < call.invoked_us
        };
        let after = outcome.calls.iter().enumerate().filter(before).fold(0, |bits, (i, _)| bits | 1 << i);
        let told = match &call.end {
            End::Ok(reply) => {
                let columns = tester.shapes.reply(call.tag, reply);
                Some((false, columns.iter().map(|value| named(world, value, &mut ids)).collect()))
            }
            _ => None,
        };
        Seen { told, taken: true, waits: false, after }
    });
    Shown(seen.collect())
}
