//! Runs real functions under deterministic simulation. Nodes crash, messages and calls are lost, clients send duplicate
//! requests, and functions are interrupted after any step.

use anabranch::core::host::Breach;
use anabranch::core::node::{Layout, Protocol, RoleLayout};
use anabranch::core::value::Value;
use anabranch::kept;
use anabranch_verifier::random::Rng;
use anabranch_verifier::sim::campaign::{AtEnd, Options, Report, campaign};
use anabranch_verifier::sim::{RunEnd, Runtime, Shape, Tester, Workload};
use anabranch_workflows::{Ctx, Definition, Signal, Table, Tx, Workflow, protocol, with_rules};
use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

const COUNTS: Table<String, i64> = Table::new("counts");
const COUNT: Workflow<(), i64> = Workflow::new("count");
const ADD: Workflow<String, i64> = Workflow::new("add");
const WAIT: Workflow<(), ()> = Workflow::new("wait");

const LIMITS: Workflow<(), bool> = Workflow::new("limits");

/// Timeouts end a failing step and a wait for a child, which is then cancelled. Returns whether all behaved correctly.
async fn limits(mut ctx: Ctx, _: ()) -> bool {
    let soon = Duration::from_millis(30);
    let failed = ctx.within(soon, async |ctx| ctx.run("fails", |_| ready(Err::<(), _>("no"))).await).await;
    let (waits, ends) = (ctx.spawn(WAIT, ()).await, ctx.spawn(ADD, ctx.key()).await);
    let first = ctx.first(&[&waits, &ends]).await;
    let joined = ctx.within(soon, async |ctx| ctx.join(waits.clone()).await).await;
    failed.is_err() && first == 1 && joined.is_err() && ctx.cancel(waits).await.is_none()
}

/// Waits for a signal that is never sent.
async fn wait(mut ctx: Ctx, _: ()) {
    ctx.signal(Signal::new("never")).await
}

/// Increments a private counter five times, with all kinds of steps in between.
async fn count(mut ctx: Ctx, _: ()) -> i64 {
    let key = ctx.key();
    ctx.add(COUNTS, &key, 1).await;
    let two = ctx.run("outside", |_| ready(Ok::<i64, String>(2))).await;
    ctx.add(COUNTS, &key, two - 1).await;
    ctx.sleep(Duration::from_millis(20)).await;
    let mut tx = ctx.begin();
    let n = tx.get(COUNTS, &key).await.unwrap_or(0);
    tx.put(COUNTS, &key, n + 1).await;
    tx.commit().await;
    let (a, b) = (ctx.spawn(ADD, key.clone()).await, ctx.spawn(ADD, key.clone()).await);
    ctx.join(b).await;
    ctx.join(a).await;
    ctx.get(COUNTS, &key).await.unwrap_or(0)
}

async fn add(mut ctx: Ctx, key: String) -> i64 {
    ctx.add(COUNTS, &key, 1).await
}

const ACCOUNTS: u64 = 4;
const START: i64 = 100;
const MONEY: Table<u64, i64> = Table::new("money");
const TRANSFER: Workflow<(u64, u64, i64), bool> = Workflow::new("transfer");
const AUDIT: Workflow<(), Vec<i64>> = Workflow::new("audit");

async fn transfer(mut ctx: Ctx, (from, to, n): (u64, u64, i64)) -> bool {
    let mut tx = ctx.begin();
    let left = balance(&mut tx, from).await - n;
    tx.put(MONEY, from, left).await;
    let sum = balance(&mut tx, to).await + n;
    tx.put(MONEY, to, sum).await;
    if left < 0 {
        return false; // dropping the transaction discards its writes
    }
    tx.commit().await;
    true
}

/// An injected bug: `transfer` without a transaction.
async fn careless(mut ctx: Ctx, (from, to, n): (u64, u64, i64)) -> bool {
    let left = ctx.get(MONEY, from).await.unwrap_or(START) - n;
    if left < 0 {
        return false;
    }
    ctx.put(MONEY, from, left).await;
    let sum = ctx.get(MONEY, to).await.unwrap_or(START) + n;
    ctx.put(MONEY, to, sum).await;
    true
}

async fn audit(mut ctx: Ctx, _: ()) -> Vec<i64> {
    let mut tx = ctx.begin();
    let mut all = Vec::new();
    for account in 0..ACCOUNTS {
        all.push(balance(&mut tx, account).await);
    }
    all
}

async fn balance(tx: &mut Tx<'_>, account: u64) -> i64 {
    tx.get(MONEY, account).await.unwrap_or(START)
}

/// Every fifth request duplicates the previous one, and so names the same run.
fn ask(_: &mut Rng, number: u32) -> (String, Vec<Value>) {
    let run = if number % 5 == 4 { number - 1 } else { number };
    let (function, args) = match run % 5 {
        0 | 3 => (COUNT.name(), kept::encode(&())),
        1 => (AUDIT.name(), kept::encode(&())),
        _ => {
            let from = u64::from(run / 5) % ACCOUNTS;
            let to = (from + 1 + u64::from(run / 20) % (ACCOUNTS - 1)) % ACCOUNTS;
            (TRANSFER.name(), kept::encode(&(from, to, i64::from(run % 70))))
        }
    };
    ("run".into(), vec![Value::str(&format!("run-{run}")), Value::str(function), Value::Bytes(args)])
}

fn ask_limits(_: &mut Rng, number: u32) -> (String, Vec<Value>) {
    let key = Value::str(&format!("run-{}", number / 4));
    ("run".into(), vec![key, Value::str(LIMITS.name()), Value::Bytes(kept::encode(&()))])
}

/// Every third request cancels the run of the previous request, or ends it by force.
fn ask_and_cancel(rng: &mut Rng, number: u32) -> (String, Vec<Value>) {
    if number % 3 != 2 {
        return ask(rng, number);
    }
    let (_, args) = ask(rng, number - 1);
    ("cancel".into(), vec![args[0].clone(), Value::Bool(number.is_multiple_of(2))])
}

fn check(end: &RunEnd<'_>) -> Result<(), String> {
    for call in end.calls {
        let (args, Some(reply)) = (end.args(call), end.reply(call)) else { continue };
        let [_, Value::Str(_), _] = &args[..] else { continue }; // a `cancel` request
        let Value::Bytes(result) = &reply[0] else { return Err(format!("{reply:?} is no result")) };
        if args[1] == Value::str(COUNT.name()) {
            let n = kept::decode::<i64>(result).map_err(|error| error.to_string())?;
            if n != 5 {
                return Err(format!("{:?} counted to {n} instead of 5", args[0]));
            }
        } else if args[1] == Value::str(LIMITS.name())
            && !kept::decode::<bool>(result).map_err(|error| error.to_string())?
        {
            return Err(format!("{:?} had no limits", args[0]));
        } else if args[1] == Value::str(AUDIT.name()) {
            let all = kept::decode::<Vec<i64>>(result).map_err(|error| error.to_string())?;
            if all.iter().sum::<i64>() != ACCOUNTS as i64 * START || all.iter().any(|n| *n < 0) {
                return Err(format!("{:?} found {all:?}", args[0]));
            }
        }
    }
    Ok(())
}

fn layout() -> Layout {
    Layout { roles: vec![RoleLayout { instances: 1, partitions: 2 }] }
}

struct Case {
    transfer: Definition,
    keep_ms: i128,
    /// The parameter that enables an injected bug in the rules.
    fault: Option<&'static str>,
    runtime: Runtime,
    speculates: bool,
    ask: fn(&mut Rng, u32) -> (String, Vec<Value>),
    /// One in this many simulations is compared with the interpreter; see [`Options::compare`].
    compare: u64,
    /// The number of seeds to skip.
    skip: u64,
}

impl Case {
    fn right() -> Case {
        Case {
            transfer: TRANSFER.is(transfer),
            keep_ms: 3_600_000,
            fault: None,
            runtime: Runtime::default(),
            speculates: false,
            ask,
            compare: 50,
            skip: 0,
        }
    }

    fn run(self, seeds: u64) -> Report {
        let functions =
            [self.transfer, COUNT.is(count), ADD.is(add), WAIT.is(wait), LIMITS.is(limits), AUDIT.is(audit)];
        let protocol: &'static dyn Protocol = match self.fault {
            None => protocol(functions),
            Some(_) => with_rules(anabranch_mutants::workflows::protocol(), functions),
        };
        let params = [("first_pause", 20), ("longest_pause", 500), ("patience", 200), ("keep", self.keep_ms)];
        let params = params.map(|(name, ms)| (name.to_string(), Value::Int(ms))).into_iter();
        let fault = self.fault.map(|name| (name.to_string(), Value::Bool(true)));
        let params: BTreeMap<String, Value> = params.chain(fault).collect();
        let make = || -> Result<Tester, Vec<String>> {
            let tester = Tester::new(protocol, layout(), params.clone())?;
            Ok(tester.with_check(Arc::new(|| Box::new(AtEnd { name: "once", rest_us: 0, check }))))
        };
        let workload = Workload::of(protocol, Arc::new(layout()), Arc::new(self.ask));
        let shape =
            Shape { requests: 40, runtime: self.runtime, speculates: self.speculates, ..Shape::default() };
        let options = Options { seeds, shrink: 0, shape, compare: self.compare, ..Options::default() };
        let options = Options { first: options.first + self.skip, ..options };
        let report = campaign(&make, &workload, &options, &|_| {}).expect("a campaign");
        println!("{report}");
        report
    }
}

#[test]
fn effects_apply_once() {
    let report = Case::right().run(20);
    if let Some(failure) = &report.failure {
        panic!("{failure}");
    }
    assert_eq!(report.vacuous, [""; 0]);
}

/// Functions take further steps before the earlier ones are durable, and nodes roll back.
#[test]
fn effects_apply_once_under_speculation() {
    let seeds = std::env::var("SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(20);
    for ask in [ask, ask_and_cancel] {
        let report = Case { speculates: true, ask, compare: 0, ..Case::right() }.run(seeds);
        if let Some(failure) = &report.failure {
            panic!("{failure}");
        }
        assert!(report.undone > 0, "no node ever had to roll back");
    }
}

/// Whenever a run is cancelled or ended, it holds no locks afterwards, and its transactions are atomic.
#[test]
fn cancelled_runs_leave_nothing_half_done() {
    let report = Case { ask: ask_and_cancel, ..Case::right() }.run(20);
    if let Some(failure) = &report.failure {
        panic!("{failure}");
    }
}

#[test]
fn time_limits_end_what_fails_and_what_waits() {
    let report = Case { ask: ask_limits, compare: 0, ..Case::right() }.run(6);
    if let Some(failure) = &report.failure {
        panic!("{failure}");
    }
}

/// Asserts that some property fails. Which one fails first depends on the run.
#[track_caller]
fn caught(case: Case) {
    let report = Case { compare: 0, ..case }.run(300);
    assert!(report.failure.is_some(), "it got away: {report}");
}

#[test]
fn money_is_lost_without_a_transaction() {
    caught(Case { transfer: TRANSFER.is(careless), ..Case::right() });
}

/// Results must be retained for as long as a client may retry.
#[test]
fn results_forgotten_too_early_are_caught() {
    caught(Case { keep_ms: 1, ..Case::right() });
}

#[test]
fn a_log_that_loses_a_step_is_caught() {
    caught(Case {
        runtime: Runtime { loses_a_record: true, ..Runtime::default() },
        skip: 18,
        ..Case::right()
    });
}

#[test]
fn steps_executed_before_they_are_durable_are_caught() {
    // Few seeds have a crash at the right moment, and the first 60 take two minutes.
    caught(Case {
        runtime: Runtime { releases_early: true, ..Runtime::default() },
        skip: 60,
        ..Case::right()
    });
}

#[test]
fn steps_from_a_rolled_back_state_are_caught() {
    let runtime = Runtime { breach: Some(Breach::AcceptRolledBackResults), ..Runtime::default() };
    caught(Case { runtime, speculates: true, ..Case::right() });
}

/// A finished run may be forgotten, so its parent must have the result by then.
#[test]
fn a_result_sent_after_the_end_is_caught() {
    caught(Case { fault: Some("tells_late"), ..Case::right() });
}

#[test]
fn locks_that_a_restart_loses_are_caught() {
    caught(Case { fault: Some("loses_locks"), ..Case::right() });
}
