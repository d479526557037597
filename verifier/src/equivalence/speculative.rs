//! Checks speculative durability against group commit. Every client history from a small simulated run with
//! speculating nodes must also be possible in the model checker, where a tick is durable as soon as it ends.

use super::history::{ClientHistory, ClientOperation, named};
use super::matching::{Matched, find};
use crate::interp::MAX_DERIVATIONS;
use crate::model::{Scope, SetupError, System, World};
use crate::sim::{self, End, Faults, Kind, Outcome, Runtime, Shape, Tester, Workload};
use crate::workload::Call;
use std::collections::{BTreeMap, BTreeSet};

/// Requests per run. With more, the model checker has too many states.
const REQUESTS: u32 = 3;
/// Runs with more crashes are skipped, for the same reason.
const CRASHES: u64 = 2;
/// Timer firings allowed per request.
const TIMERS: u32 = 3;
/// Maximum number of states to explore for one run.
const STATES: usize = 100_000;

/// The result of a comparison.
#[derive(Clone, Debug, Default)]
pub struct Speculated {
    /// Number of distinct histories that the model checker also produces.
    pub matched: usize,
    /// Number of matched histories from runs in which a node rolled back.
    pub undone: usize,
    /// Number of histories for which the search exceeded its budget.
    pub open: usize,
    /// The first history that the model checker cannot produce, or a violation found by the simulation.
    pub wrong: Option<String>,
}

/// Simulates `seeds` runs, and checks those in which a node crashed. Each role that receives requests without `by`
/// must have one instance.
///
/// # Errors
/// If the model checker cannot run the protocol.
pub fn against_group_commit(tester: &Tester, runtime: Runtime, seeds: u64) -> Result<Speculated, SetupError> {
    let instances: Vec<u32> = tester.layout.roles.iter().map(|role| role.instances).collect();
    let system = System::compiled(tester.protocol, &instances, tester.params.clone())?;
    let mut world = World::new(system.sized((*tester.layout).clone()), Scope::default())?;
    let faults = Faults::none().with(Kind::Power, 1.5).with(Kind::Disk, 2.0).with(Kind::Delay, 1.0);
    let (clients, requests, span_us) = (2, REQUESTS, 40_000);
    let shape = Shape { clients, requests, span_us, faults, speculates: true, runtime, ..Shape::default() };
    let workload = Workload::random(tester.protocol, tester.layout.clone());
    let (mut result, mut known) = (Speculated::default(), BTreeSet::new());
    for seed in 0..seeds {
        let outcome = tester.run(&tester.plan(&shape, &workload, seed));
        if let Some(violation) = &outcome.violation {
            result.wrong = Some(format!("seed {seed}: {violation}"));
            break;
        }
        // A fenced node restarts, which counts as a crash.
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
                result.matched += 1;
                result.undone += usize::from(outcome.undone > 0);
            }
            Matched::NotFound => result.open += 1,
            Matched::Never => {
                result.wrong = Some(format!(
                    "seed {seed}: under group commit no client sees this history:\n{}",
                    shown.describe(&world)
                ));
                break;
            }
        }
    }
    Ok(result)
}

/// Builds the scope for a run. Each request gets its own client, because the history already records their order.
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
        copies: MAX_DERIVATIONS,
        histories: true,
        ..Scope::default()
    }
}

/// The history of a run: the successful responses, and which of them arrived before each request was sent. Other
/// outcomes do not constrain the matching run.
fn shown(tester: &Tester, world: &World, outcome: &Outcome) -> ClientHistory {
    let mut ids = BTreeMap::new();
    let seen = outcome.calls.iter().map(|call| {
        let before = |(_, other): &(usize, &sim::Call)| {
            matches!(other.end, End::Ok(_)) && other.ended_us < call.invoked_us
        };
        let after = outcome.calls.iter().enumerate().filter(before).fold(0, |bits, (i, _)| bits | 1 << i);
        let response = match &call.end {
            End::Ok(reply) => {
                let columns = tester.shapes.reply(call.tag, reply);
                Some((false, columns.iter().map(|value| named(world, value, &mut ids)).collect()))
            }
            _ => None,
        };
        ClientOperation { response, taken: true, waits: false, after }
    });
    ClientHistory(seen.collect())
}
