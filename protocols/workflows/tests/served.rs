//! Tests workflows as programs use them, with a data directory that is closed and reopened.

use anabranch::calls::CallId;
use anabranch::core::node::{NodeIndex, NodePosition, partition_of};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch::replace::replace;
use anabranch::rescale::{RescaleError, rescale};
use anabranch::{Data, kept};
use anabranch_test_support::TempDir;
use anabranch_workflows::step::{Place, State};
use anabranch_workflows::{Ctx, Definition, NoResult, Refused, Signal, Table, Workflow, Workflows};
use std::future::{pending, ready};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

const SEEN: Table<String, i64> = Table::new("seen");
const ORDER: Workflow<String, i64> = Workflow::new("order");
const APPROVED: Signal<bool> = Signal::new("approved");
const LOOK: Workflow<String, i64> = Workflow::new("look");

async fn look(mut ctx: Ctx, what: String) -> i64 {
    ctx.get(SEEN, what).await.unwrap_or(0)
}

/// A temporary data directory.
struct Directory(TempDir);

impl Directory {
    fn new(name: &str) -> Directory {
        Directory(TempDir::new(&format!("workflows-{name}")))
    }
    async fn open(&self, definitions: impl IntoIterator<Item = Definition>) -> Workflows {
        Workflows::open(&self.0, definitions).await.unwrap_or_else(|error| panic!("{error}"))
    }
}

fn run<T>(test: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime").block_on(test)
}

/// An order that charges once, and then waits for approval.
fn order(charged: Arc<AtomicU64>) -> Definition {
    ORDER.is(move |mut ctx: Ctx, item: String| {
        let charged = charged.clone();
        async move {
            let charge = |_| ready(Ok::<_, String>(charged.fetch_add(1, Ordering::SeqCst) + 1));
            let number: u64 = ctx.run("charge", charge).await;
            ctx.add(SEEN, &item, 1).await;
            if ctx.signal(APPROVED).await { ctx.add(SEEN, &item, number as i64).await } else { 0 }
        }
    })
}

/// Waits until an order awaits approval. Its charge is recorded by then.
async fn waiting(workflows: &Workflows) {
    for i in 0.. {
        if workflows.run(LOOK, &format!("look-{i}"), "book".into()).await == Ok(1) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[test]
fn a_run_resumes_after_a_restart() {
    let directory = Directory::new("restart");
    let charged = Arc::new(AtomicU64::new(0));
    let functions = || [order(charged.clone()), LOOK.is(look)];
    run(async {
        let workflows = directory.open(functions()).await;
        assert_eq!(workflows.start(ORDER, "order-1", "book".into()).await, Ok(()));
        waiting(&workflows).await;
        workflows.close();
    });
    run(async {
        let workflows = directory.open(functions()).await;
        assert!(workflows.signal("order-1", APPROVED, true).await);
        workflows.signal("order-1", APPROVED, false).await; // the first value wins
        assert_eq!(workflows.run(ORDER, "order-1", "book".into()).await, Ok(2));
        assert!(!workflows.signal("order-1", APPROVED, true).await, "it is over");
        workflows.close();
    });
    assert_eq!(charged.load(Ordering::SeqCst), 1);
}

/// A program with different steps neither advances nor loses the runs of the previous program.
#[test]
fn a_changed_function_leaves_its_runs_alone() {
    let directory = Directory::new("changed");
    let charged = Arc::new(AtomicU64::new(0));
    run(async {
        let workflows = directory.open([order(charged.clone()), LOOK.is(look)]).await;
        assert_eq!(workflows.start(ORDER, "order-1", "book".into()).await, Ok(()));
        waiting(&workflows).await;
        workflows.close();
    });
    let changed = |mut ctx: Ctx, item: String| async move { ctx.add(SEEN, &item, 100).await };
    run(async {
        let workflows = directory.open([ORDER.is(changed), LOOK.is(look)]).await;
        workflows.signal("order-1", APPROVED, true).await;
        let ended =
            tokio::time::timeout(Duration::from_millis(200), workflows.run(ORDER, "order-1", "book".into()))
                .await;
        assert!(ended.is_err(), "{ended:?}");
        assert_eq!(workflows.run(LOOK, "after", "book".into()).await, Ok(1), "nothing was added");
        workflows.close();
    });
    run(async {
        let workflows = directory.open([order(charged.clone()), LOOK.is(look)]).await;
        assert_eq!(workflows.run(ORDER, "order-1", "book".into()).await, Ok(2));
        workflows.close();
    });
    assert_eq!(charged.load(Ordering::SeqCst), 1);
}

/// Waits until a run fails, and returns the error.
async fn wait_for_error(workflows: &Workflows, run: &str) -> String {
    loop {
        if let Some(why) = workflows.last_error(run).await {
            return why;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[test]
fn a_sum_that_overflows_fails_and_changes_nothing() {
    const ADD: Workflow<i64, i64> = Workflow::new("add");
    let directory = Directory::new("overflow");
    let add = |mut ctx: Ctx, n| async move { ctx.add(SEEN, "book", n).await };
    run(async {
        let workflows = directory.open([ADD.is(add)]).await;
        assert_eq!(workflows.run(ADD, "a", 2).await, Ok(2));
        assert_eq!(workflows.start(ADD, "b", i64::MAX).await, Ok(()));
        let why = wait_for_error(&workflows, "b").await;
        assert!(why.contains("overflows"), "{why}");
        assert_eq!(workflows.run(ADD, "c", 1).await, Ok(3));
        workflows.close();
    });
}

/// A row that was written with a different type is neither read nor overwritten.
#[test]
fn rows_of_another_type_are_left_alone() {
    const COUNTED: Table<String, u32> = Table::new("seen");
    const COUNT: Workflow<(), Option<u32>> = Workflow::new("count");
    const ADD: Workflow<(), i64> = Workflow::new("add");
    let directory = Directory::new("types");
    let add = |mut ctx: Ctx, _| async move { ctx.add(SEEN, "book", 1).await };
    let count = |mut ctx: Ctx, _| async move { ctx.get(COUNTED, "book").await };
    run(async {
        let workflows = directory.open([ADD.is(add), COUNT.is(count)]).await;
        assert_eq!(workflows.run(ADD, "a", ()).await, Ok(1));
        assert_eq!(workflows.start(COUNT, "b", ()).await, Ok(()));
        let why = wait_for_error(&workflows, "b").await;
        assert!(why.contains("it was not written as `u32`"), "{why}");
        assert_eq!(workflows.run(ADD, "c", ()).await, Ok(2));
        workflows.close();
    });
}

#[test]
fn a_table_with_another_key_type_pauses_the_run() {
    const NUMBERED: Table<u64, i64> = Table::new("seen");
    const ADD: Workflow<(), i64> = Workflow::new("add");
    let directory = Directory::new("key-types");
    let by_name = |mut ctx: Ctx, _| async move { ctx.add(SEEN, "book", 1).await };
    let by_number = |mut ctx: Ctx, _| async move { ctx.add(NUMBERED, 7u64, 1).await };
    run(async {
        let workflows = directory.open([ADD.is(by_name)]).await;
        assert_eq!(workflows.run(ADD, "a", ()).await, Ok(1));
        workflows.close();
        let workflows = directory.open([ADD.is(by_number)]).await;
        assert_eq!(workflows.start(ADD, "b", ()).await, Ok(()));
        let why = wait_for_error(&workflows, "b").await;
        assert!(why.contains("have another key type"), "{why}");
        workflows.close();
        let workflows = directory.open([ADD.is(by_name)]).await;
        assert_eq!(workflows.run(ADD, "b", ()).await, Ok(2));
        workflows.close();
    });
}

const PATIENT: Workflow<(), Option<String>> = Workflow::new("patient");
const NEVER: Signal<String> = Signal::new("never");
const PARENT: Workflow<(), Vec<i64>> = Workflow::new("parent");

async fn patient(mut ctx: Ctx, _: ()) -> Option<String> {
    ctx.sleep(Duration::from_millis(20)).await;
    ctx.signal_within(NEVER, Duration::from_millis(20)).await
}

/// Drops a transaction, and runs two children concurrently.
async fn parent(mut ctx: Ctx, _: ()) -> Vec<i64> {
    let mut tx = ctx.begin();
    tx.put(SEEN, "x", 7).await;
    assert_eq!(tx.get(SEEN, "x").await, Some(7));
    drop(tx);
    let a = ctx.spawn(LOOK, "x".into()).await;
    ctx.put(SEEN, "y", 3).await;
    let b = ctx.spawn(LOOK, "y".into()).await;
    let b = ctx.join(b).await;
    vec![ctx.join(a).await, b]
}

#[test]
fn steps_of_all_kinds() {
    let directory = Directory::new("steps");
    run(async {
        let workflows = directory.open([PATIENT.is(patient), PARENT.is(parent), LOOK.is(look)]).await;
        assert_eq!(workflows.run(PATIENT, "a", ()).await, Ok(None));
        assert_eq!(workflows.run(PARENT, "b", ()).await, Ok(vec![0, 3]));
        workflows.close();
    });
}

#[test]
fn wrong_keys_are_refused() {
    let directory = Directory::new("keys");
    run(async {
        let workflows = directory.open([PATIENT.is(patient), PARENT.is(parent), LOOK.is(look)]).await;
        assert_eq!(workflows.run(PARENT, "a", ()).await, Ok(vec![0, 3]));
        let other: Result<Option<String>, NoResult> = workflows.run(PATIENT, "a", ()).await;
        assert_eq!(other, Err(NoResult::Refused("the run \"a\" is one of `parent`".into())));
        let Err(Refused(why)) = workflows.start(LOOK, "a/1", "x".into()).await else {
            panic!("it was begun")
        };
        assert!(why.contains("contains a `/`"), "{why}");
        workflows.close();
    });
}

const LONG: Workflow<u64, i64> = Workflow::new("long");

/// The function is not replayed for each step, so a step's cost does not depend on the number of earlier steps.
#[test]
fn a_function_is_kept_between_its_steps() {
    let directory = Directory::new("kept");
    let begun = Arc::new(AtomicU64::new(0));
    let counted = begun.clone();
    let long = move |mut ctx: Ctx, steps: u64| {
        counted.fetch_add(1, Ordering::SeqCst);
        async move {
            let mut sum = 0;
            for _ in 0..steps {
                sum = ctx.add(SEEN, "long", 1).await;
            }
            sum
        }
    };
    run(async {
        let workflows = directory.open([LONG.is(long)]).await;
        assert_eq!(workflows.run(LONG, "a", 200).await, Ok(200));
        workflows.close();
    });
    assert_eq!(begun.load(Ordering::SeqCst), 1);
}

const TRIP: Workflow<(), String> = Workflow::new("trip");

/// Pays, waits for a signal, and refunds if it is cancelled.
async fn trip(mut ctx: Ctx, _: ()) -> String {
    let mut paid = None;
    let done = ctx.unless_cancelled(async |ctx| {
        paid = Some(ctx.add(SEEN, "paid", 5).await);
        ctx.signal(APPROVED).await
    });
    let Ok(approved) = done.await else {
        let back = ctx.add(SEEN, "paid", -paid.unwrap_or(0)).await;
        // A run is cancelled only once, so these steps are not interrupted.
        ctx.sleep(Duration::from_millis(20)).await;
        return format!("paid back, {back} left");
    };
    format!("approved: {approved}")
}

/// Waits until a run waits for a step of this name.
async fn waits(workflows: &Workflows, run: &str, step: &str) {
    while workflows.show(run).await.map(|run| run.state) != Some(State::Waits(step.into())) {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[test]
fn a_cancelled_run_compensates() {
    let directory = Directory::new("cancelled");
    run(async {
        let workflows = directory.open([TRIP.is(trip)]).await;
        assert_eq!(workflows.start(TRIP, "a", ()).await, Ok(()));
        waits(&workflows, "a", "signal approved").await;
        assert!(workflows.cancel("a").await);
        workflows.cancel("a").await; // a client that does not know the outcome retries
        assert_eq!(workflows.run(TRIP, "a", ()).await, Ok("paid back, 0 left".into()));
        assert!(!workflows.cancel("a").await, "it is over");
        assert!(!workflows.cancel("b").await, "there is none");
        workflows.close();
    });
}

/// The response to a charge is lost, and the run is then cancelled. It must learn the charge's result, under the same
/// ID.
#[test]
fn an_attempted_effect_is_retried_despite_cancellation() {
    let directory = Directory::new("carried");
    let (charges, notify) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Notify::new()));
    let (ids, tried) = (charges.clone(), notify.clone());
    let pays = move |mut ctx: Ctx, _: ()| {
        let (ids, tried) = (ids.clone(), tried.clone());
        async move {
            let mut paid = None;
            let charge = |id| async move {
                ids.lock().expect("no panic").push(id);
                tried.notify_one();
                if ids.lock().expect("no panic").len() == 1 { Err("the answer is lost") } else { Ok(5) }
            };
            let done = ctx.unless_cancelled(async |ctx| {
                paid = Some(ctx.run("charge", charge).await);
                ctx.signal(APPROVED).await
            });
            format!("{:?} after {:?}", done.await.is_ok(), paid)
        }
    };
    run(async {
        let workflows = directory.open([TRIP.is(pays)]).await;
        assert_eq!(workflows.start(TRIP, "a", ()).await, Ok(()));
        notify.notified().await;
        assert!(workflows.cancel("a").await);
        assert_eq!(workflows.run(TRIP, "a", ()).await, Ok("false after Some(5)".into()));
        workflows.close();
    });
    let charges: &[CallId] = &charges.lock().expect("no panic");
    assert_eq!((charges.len(), charges[0]), (2, charges[1]));
}

const ASKING: Workflow<(), bool> = Workflow::new("asking");
const BOSS: Workflow<(), bool> = Workflow::new("boss");
const CALM: Workflow<(), bool> = Workflow::new("calm");

/// Neither the parent nor the child compensates, so both end as cancelled.
#[test]
fn cancellation_propagates_to_children() {
    let directory = Directory::new("children");
    run(async {
        let asking = |mut ctx: Ctx, _: ()| async move { ctx.signal(APPROVED).await };
        let boss = |mut ctx: Ctx, _: ()| async move { ctx.call(ASKING, ()).await };
        let workflows = directory.open([ASKING.is(asking), BOSS.is(boss)]).await;
        assert_eq!(workflows.start(BOSS, "a", ()).await, Ok(()));
        waits(&workflows, "a", "join").await;
        assert!(workflows.cancel("a").await);
        assert_eq!(workflows.run(BOSS, "a", ()).await, Err(NoResult::Cancelled));
        loop {
            let all = workflows.list().await.runs;
            assert_eq!(all.len(), 2, "{all:?}");
            if all.iter().all(|(.., state)| *state == State::Cancelled) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        workflows.close();
    });
}

/// The awaited child is cancelled. The parent then ends, and its other child must not wait forever.
#[test]
fn a_cancelled_child_cancels_its_parent_and_siblings() {
    let directory = Directory::new("siblings");
    run(async {
        let asking = |mut ctx: Ctx, _: ()| async move { ctx.signal(APPROVED).await };
        let boss = |mut ctx: Ctx, _: ()| async move {
            ctx.spawn(ASKING, ()).await;
            ctx.call(ASKING, ()).await
        };
        let workflows = directory.open([ASKING.is(asking), BOSS.is(boss)]).await;
        assert_eq!(workflows.start(BOSS, "a", ()).await, Ok(()));
        waits(&workflows, "a", "join").await;
        let born = workflows.show("a").await.expect("it waits").born;
        let [begun, called] = [0, 1].map(|step| anabranch_workflows::step::child("a", born, step));
        waits(&workflows, &called, "signal approved").await;
        assert!(workflows.cancel(&called).await);
        assert_eq!(workflows.run(BOSS, "a", ()).await, Err(NoResult::Cancelled));
        while workflows.show(&begun).await.map(|run| run.state) != Some(State::Cancelled) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        workflows.close();
    });
}

/// Otherwise the parent would refund the money, and the goods would be shipped afterwards.
#[test]
fn a_cancelled_run_waits_for_its_called_child() {
    let directory = Directory::new("called");
    run(async {
        let (begun, resume) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let both = (begun.clone(), resume.clone());
        let ship = move |mut ctx: Ctx, _: ()| {
            let (begun, resume) = both.clone();
            let ship = async move |_| {
                begun.notify_one();
                resume.notified().await;
                Ok::<bool, String>(true)
            };
            async move { ctx.run("ship", ship).await }
        };
        let boss = |mut ctx: Ctx, _: ()| async move {
            ctx.unless_cancelled(async |ctx| ctx.call(ASKING, ()).await).await.unwrap_or(false)
        };
        let workflows = directory.open([ASKING.is(ship), BOSS.is(boss)]).await;
        assert_eq!(workflows.start(BOSS, "a", ()).await, Ok(()));
        begun.notified().await;
        assert!(workflows.cancel("a").await);
        resume.notify_one();
        assert_eq!(workflows.run(BOSS, "a", ()).await, Ok(true), "it has heard that the goods are gone");
        workflows.close();
    });
}

/// The bank may have booked the failed charge, and a fixed program may insert another step before it.
#[test]
fn a_step_keeps_its_id_when_the_function_changes() {
    let directory = Directory::new("ids");
    let ids: Arc<Mutex<Vec<CallId>>> = Arc::default();
    let version = |steps: &'static [&'static str], works: bool| {
        let ids = ids.clone();
        BOSS.is(move |mut ctx: Ctx, ()| {
            let ids = ids.clone();
            async move {
                for name in steps {
                    let step = |id| {
                        ids.lock().expect("no panic").push(id);
                        ready(if works { Ok(()) } else { Err("no answer") })
                    };
                    ctx.run(name, step).await;
                }
                true
            }
        })
    };
    run(async {
        let workflows = directory.open([version(&["charge"], false)]).await;
        assert_eq!(workflows.start(BOSS, "a", ()).await, Ok(()));
        while workflows.last_error("a").await.is_none() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        workflows.close();
        let workflows = directory.open([version(&["reserve", "charge", "charge"], true)]).await;
        assert_eq!(workflows.run(BOSS, "a", ()).await, Ok(true));
        workflows.close();
    });
    let [first, .., reserve, charge, second] = ids.lock().expect("no panic")[..] else {
        panic!("too few steps")
    };
    assert!(charge == first && reserve != first && second != first && second != reserve);
}

/// Compensation is not interrupted, even if a child run performs it.
#[test]
fn an_uninterrupted_child_is_not_cancelled_with_its_parent() {
    let directory = Directory::new("sheltered");
    run(async {
        let asking = |mut ctx: Ctx, _: ()| async move { ctx.signal(APPROVED).await };
        let boss = |mut ctx: Ctx, _: ()| async move {
            ctx.uninterrupted(async |ctx| ctx.call(ASKING, ()).await).await
        };
        // Handles the child's cancellation, and continues. Its own cancellation does not interrupt it afterwards.
        let calm = |mut ctx: Ctx, _: ()| async move {
            ctx.uninterrupted(async |ctx| {
                let asked = ctx.unless_cancelled(async |ctx| ctx.call(ASKING, ()).await).await;
                ctx.sleep(Duration::from_millis(50)).await;
                asked.is_err()
            })
            .await;
            ctx.signal(APPROVED).await
        };
        let workflows = directory.open([ASKING.is(asking), BOSS.is(boss), CALM.is(calm)]).await;
        let child = async |of: &str| loop {
            waits(&workflows, of, "join").await;
            let all = workflows.list().await.runs;
            if let Some((key, ..)) = all.into_iter().find(|(key, ..)| key.starts_with(&format!("{of}/"))) {
                break key;
            }
        };
        assert_eq!(workflows.start(BOSS, "a", ()).await, Ok(()));
        let a = child("a").await;
        assert!(workflows.cancel("a").await);
        assert!(workflows.signal(&a, APPROVED, true).await, "it goes on");
        assert_eq!(workflows.run(BOSS, "a", ()).await, Ok(true));
        // If the child is cancelled directly, the parent has no result to continue with.
        assert_eq!(workflows.start(BOSS, "b", ()).await, Ok(()));
        let b = child("b").await;
        assert!(workflows.cancel(&b).await);
        assert_eq!(workflows.run(BOSS, "b", ()).await, Err(NoResult::Cancelled));
        assert_eq!(workflows.start(CALM, "c", ()).await, Ok(()));
        let c = child("c").await;
        assert!(workflows.cancel(&c).await);
        waits(&workflows, "c", "sleep").await;
        assert!(workflows.cancel("c").await);
        waits(&workflows, "c", "signal approved").await;
        assert!(workflows.signal("c", APPROVED, true).await);
        assert_eq!(workflows.run(CALM, "c", ()).await, Ok(true));
        workflows.close();
    });
}

const BROKEN: Workflow<(), i64> = Workflow::new("broken");

async fn broken(mut ctx: Ctx, _: ()) -> i64 {
    let mut tx = ctx.begin();
    tx.put(SEEN, "x", 7).await;
    panic!("a mistake in the function")
}

/// Ending the run by force releases its locks, and its transaction writes nothing.
#[test]
fn a_run_that_fails_for_ever_can_be_ended() {
    let directory = Directory::new("broken");
    run(async {
        let workflows = directory.open([BROKEN.is(broken), LOOK.is(look)]).await;
        assert_eq!(workflows.start(BROKEN, "a", ()).await, Ok(()));
        let why = wait_for_error(&workflows, "a").await;
        assert!(why.contains("a mistake in the function"), "{why}");
        assert_eq!(workflows.start(LOOK, "b", "x".into()).await, Ok(()));
        waits(&workflows, "b", "get seen").await;
        assert!(workflows.end("a").await);
        assert_eq!(workflows.run(LOOK, "b", "x".into()).await, Ok(0));
        assert_eq!(workflows.run(BROKEN, "a", ()).await, Err(NoResult::Cancelled));
        workflows.close();
    });
}

/// The run holds one lock, and waits for another that is never released.
#[test]
fn a_run_that_waits_for_a_row_can_be_ended() {
    let directory = Directory::new("stuck");
    let stuck = |mut ctx: Ctx, _: ()| async move {
        ctx.signal(APPROVED).await;
        let mut tx = ctx.begin();
        tx.put(SEEN, "y", 1).await;
        tx.put(SEEN, "x", 1).await;
        tx.commit().await;
        String::new()
    };
    const SUM: Workflow<(), i64> = Workflow::new("sum");
    let sum = |mut ctx: Ctx, _: ()| async move { ctx.add(SEEN, "x", 5).await };
    run(async {
        let workflows = directory.open([TRIP.is(stuck), BROKEN.is(broken), SUM.is(sum), LOOK.is(look)]).await;
        // This run is the older one, so it waits while it holds its lock.
        assert_eq!(workflows.start(TRIP, "a", ()).await, Ok(()));
        assert_eq!(workflows.start(BROKEN, "b", ()).await, Ok(()));
        wait_for_error(&workflows, "b").await;
        assert!(workflows.signal("a", APPROVED, true).await);
        while workflows.show("a").await.is_some_and(|run| run.steps.len() < 2) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        waits(&workflows, "a", "lock seen").await;
        assert_eq!(workflows.start(SUM, "c", ()).await, Ok(()));
        waits(&workflows, "c", "add seen").await;

        assert!(workflows.end("a").await && workflows.end("c").await);
        assert_eq!(workflows.run(TRIP, "a", ()).await, Err(NoResult::Cancelled));
        assert_eq!(workflows.run(SUM, "c", ()).await, Err(NoResult::Cancelled));
        assert_eq!(workflows.run(LOOK, "y", "y".into()).await, Ok(0));
        assert!(workflows.end("b").await);
        assert_eq!(workflows.run(LOOK, "x", "x".into()).await, Ok(0));
        workflows.close();
    });
}

/// The run's arguments and result together exceed the size of a message.
#[test]
fn a_run_with_large_values_is_listed() {
    const ECHO: Workflow<String, String> = Workflow::new("echo");
    let directory = Directory::new("long");
    run(async {
        let workflows = directory.open([ECHO.is(|_: Ctx, text: String| async move { text })]).await;
        let text = "x".repeat(9 << 20);
        assert_eq!(workflows.run(ECHO, "a", text.clone()).await, Ok(text));
        let listed = workflows.list().await;
        assert_eq!((listed.runs.len(), listed.unresponsive), (1, Vec::new()));
        workflows.close();
    });
}

/// The run is ended while its function is computing, so the next step must not happen.
#[test]
fn a_run_ended_by_force_writes_nothing_more() {
    let directory = Directory::new("forced");
    let (began, go) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (begins, goes) = (began.clone(), go.clone());
    let computes = move |mut ctx: Ctx, _: ()| {
        let (begins, goes) = (begins.clone(), goes.clone());
        async move {
            let mut tx = ctx.begin();
            tx.put(SEEN, "a", 1).await;
            begins.notify_one();
            goes.notified().await;
            tx.commit().await;
            String::new()
        }
    };
    run(async {
        let workflows = directory.open([TRIP.is(computes), LOOK.is(look)]).await;
        assert_eq!(workflows.start(TRIP, "a", ()).await, Ok(()));
        began.notified().await;
        assert!(workflows.end("a").await);
        go.notify_one();
        assert_eq!(workflows.run(TRIP, "a", ()).await, Err(NoResult::Cancelled));
        assert_eq!(workflows.run(LOOK, "b", "a".into()).await, Ok(0));
        workflows.close();
    });
}

const LIMITED: Workflow<String, String> = Workflow::new("limited");
const SOON: Duration = Duration::from_millis(20);
const DAY: Duration = Duration::from_secs(86_400);

/// Reports how steps of one `kind` end under a timeout. It first waits for a signal, so that the test can force a
/// replay.
async fn limited(mut ctx: Ctx, kind: String) -> String {
    let fails = |_| ready(Err::<(), _>("no"));
    let limit = if kind.starts_with("in time") { DAY } else { SOON };
    let steps = async |ctx: &mut Ctx| {
        match &*kind {
            "sleep" => ctx.sleep(DAY).await,
            "signal" => _ = ctx.signal(APPROVED).await,
            "hangs" => ctx.run("hangs", |_| pending::<Result<(), String>>()).await,
            "fails" => ctx.run("fails", fails).await,
            "read" => ctx.read("fails", || ready(Err::<(), _>("no"))).await,
            "first" => _ = ctx.first(&[&APPROVED]).await,
            "spawn" => {
                ctx.uninterrupted(async |ctx| ctx.sleep(SOON * 2).await).await;
                ctx.spawn(LOOK, kind.clone()).await;
            }
            "outer" => _ = ctx.within(DAY, async |ctx| ctx.sleep(DAY).await).await,
            "in time" => assert_eq!(ctx.signal_within(APPROVED, SOON).await, None),
            "in time, inner" => assert!(ctx.within(SOON, async |ctx| ctx.sleep(DAY).await).await.is_err()),
            _ => ctx.uninterrupted(async |ctx| ctx.sleep(SOON * 2).await).await,
        }
        ctx.add(SEEN, &kind, 1).await
    };
    let ended = ctx.within(limit, steps).await.map_err(|late| late.unknown.is_some());
    ctx.signal(Signal::<()>::new("go on")).await;
    format!("{ended:?} {:?}", ctx.get(SEEN, &kind).await)
}

#[test]
fn time_limits() {
    let directory = Directory::new("limits");
    let all = [
        ("sleep", "Err(false) None"),
        ("signal", "Err(false) None"),
        ("hangs", "Err(true) None"),
        ("fails", "Err(true) None"),
        ("read", "Err(false) None"),
        ("first", "Err(false) None"),
        ("spawn", "Err(false) None"),
        ("outer", "Err(false) None"),
        ("in time", "Ok(1) Some(1)"),
        ("in time, inner", "Ok(1) Some(1)"),
        ("uninterrupted", "Ok(1) Some(1)"),
    ];
    run(async {
        let workflows = directory.open([LIMITED.is(limited)]).await;
        for (kind, _) in all {
            assert_eq!(workflows.start(LIMITED, kind, kind.into()).await, Ok(()));
            wait_for_step(&workflows, kind, "signal go on").await;
        }
        workflows.close();
        let workflows = directory.open([LIMITED.is(limited)]).await;
        for (kind, expected) in all {
            assert!(workflows.signal(kind, Signal::new("go on"), ()).await);
            assert_eq!(workflows.run(LIMITED, kind, kind.into()).await.as_deref(), Ok(expected), "{kind}");
        }
    });
}

/// Waits until a run waits for this step.
async fn wait_for_step(workflows: &Workflows, run: &str, step: &str) {
    while workflows.show(run).await.map(|run| run.state) != Some(State::Waits(step.into())) {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// A parent that cancels a child is not cancelled itself, and learns the child's outcome.
#[test]
fn a_run_cancels_its_children() {
    const BOTH: Workflow<(), (Option<i64>, Option<i64>)> = Workflow::new("both");
    let both = |mut ctx: Ctx, ()| async move {
        let (waits, ends) = (ctx.spawn(ORDER, "book".into()).await, ctx.spawn(LOOK, "pen".into()).await);
        assert_eq!(ctx.first(&[&APPROVED, &waits, &ends]).await, 2);
        // The child's result has already arrived.
        assert_eq!(ctx.first(&[&waits, &ends, &ends]).await, 1);
        (ctx.cancel(waits).await, ctx.cancel(ends).await)
    };
    let directory = Directory::new("cancels");
    run(async {
        let workflows = directory.open([BOTH.is(both), order(Arc::default()), LOOK.is(look)]).await;
        assert_eq!(workflows.run(BOTH, "both", ()).await, Ok((None, Some(0))));
        let steps = workflows.show("both").await.expect("it is known").steps;
        assert_eq!(steps.last().map(|(_, name, ..)| &**name), Some("cancel a run"));
    });
}

/// The node's program has no functions. A run waits for the first worker, and a second worker continues it.
#[test]
fn workers_come_and_go() {
    let directory = Directory::new("workers");
    let charged = Arc::new(AtomicU64::new(0));
    run(async {
        let workflows = directory.open([]).await;
        assert_eq!(workflows.start(ORDER, "order-1", "book".into()).await, Ok(()));
        assert!(wait_for_error(&workflows, "order-1").await.contains("nor a worker has a workflow `order`"));
        let waits = wait_for_step(&workflows, "order-1", "signal approved");
        workflows.work([order(charged.clone())], waits).await.expect("the node is there");
        assert!(workflows.signal("order-1", APPROVED, true).await);
        let ends = async { assert_eq!(workflows.run(ORDER, "order-1", "book".into()).await, Ok(2)) };
        workflows.work([order(charged.clone())], ends).await.expect("the node is there");
    });
    assert_eq!(charged.load(Ordering::SeqCst), 1);
}

#[test]
fn a_worker_finds_a_program_that_was_restarted() {
    let directory = Directory::new("again");
    let address = || std::fs::read_to_string(directory.0.join("workflows.toml")).expect("it is written");
    run(async {
        let workflows = directory.open([]).await;
        let (first, file) = (address(), directory.0.join("workflows.toml"));
        let deployment = Deployment::load(&file, anabranch_workflows::protocol([])).expect("a file");
        let worker = Workflows::connect(&deployment).await.expect("it runs");
        let restarts = async {
            assert_eq!(workflows.run(LOOK, "before", "book".into()).await, Ok(0));
            workflows.close();
            // Occasionally another test has taken the port.
            let mut workflows = directory.open([]).await;
            while address() != first {
                workflows.close();
                std::fs::write(&file, &first).expect("written");
                workflows = directory.open([]).await;
            }
            assert_eq!(workflows.run(LOOK, "after", "book".into()).await, Ok(0));
        };
        worker.work([LOOK.is(look)], restarts).await.expect("the node is there");
    });
}

/// A dead worker's step is retried on another worker, with the same ID.
#[test]
fn a_dead_worker_is_not_waited_for() {
    const PAY: Workflow<(), ()> = Workflow::new("pay");
    let directory = Directory::new("gone");
    let (ids, asked) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Notify::new()));
    let pay = |hangs: bool| {
        let (ids, asked) = (ids.clone(), asked.clone());
        PAY.is(move |mut ctx: Ctx, ()| {
            let (ids, asked) = (ids.clone(), asked.clone());
            let pay = move |id: CallId| async move {
                ids.lock().expect("no panic").push(id);
                asked.notify_one();
                if hangs { pending().await } else { Ok::<(), String>(()) }
            };
            async move { ctx.run("pay", pay).await }
        })
    };
    run(async {
        let workflows = directory.open([]).await;
        assert_eq!(workflows.start(PAY, "pay", ()).await, Ok(()));
        tokio::select! {
            ended = workflows.work([pay(true)], pending()) => panic!("{ended:?}"),
            () = asked.notified() => {}
        }
        let ends = async { assert_eq!(workflows.run(PAY, "pay", ()).await, Ok(())) };
        workflows.work([pay(false)], ends).await.expect("the node is there");
    });
    let ids = ids.lock().expect("no panic");
    assert!(ids.len() >= 2 && ids.iter().all(|id| *id == ids[0]), "{ids:?}");
}

#[test]
fn a_rescaled_data_directory_is_opened() {
    let directory = Directory::new("more");
    run(async {
        directory.open([LOOK.is(look)]).await.close();
        let (file, protocol) = (directory.0.join("workflows.toml"), anabranch_workflows::protocol([]));
        rescale(protocol, &Deployment::load(&file, protocol).expect("a file"), "shard", 2).expect("at rest");
        std::fs::write(&file, "protocol = 'workflows'\n[roles.shard]\ninstances = 1\npartitions = 2")
            .expect("written");
        for key in ["once", "again"] {
            assert_eq!(directory.open([LOOK.is(look)]).await.run(LOOK, key, key.into()).await, Ok(0));
        }
    });
}

#[test]
fn the_no_worker_error_clears_when_a_step_begins() {
    let (directory, ends) = (Directory::new("missed"), Arc::new(Notify::new()));
    let notify = ends.clone();
    let slow = move |mut ctx: Ctx, _: String| {
        let notify = notify.clone();
        async move {
            let waits = async |_| {
                notify.notified().await;
                Ok::<i64, String>(0)
            };
            ctx.run("slow", waits).await
        }
    };
    run(async {
        let workflows = directory.open([]).await;
        workflows.start(ORDER, "order-1", "book".into()).await.expect("it begins");
        while workflows.last_error("order-1").await.is_none() {}
        let stop = async {
            while workflows.last_error("order-1").await.is_some() {}
            assert_eq!(workflows.show("order-1").await.map(|run| run.state), Some(State::Runs));
            ends.notify_one();
        };
        workflows.work([ORDER.is(slow)], stop).await.expect("it connects");
    });
}

/// Runs on two nodes hold locks that other runs wait for. Then one node's data directory is lost.
#[test]
fn a_lost_data_directory_leaves_no_row_locked() {
    const HOLD: Workflow<String, ()> = Workflow::new("hold");
    let directory = Directory::new("lost");
    let nodes = |releases: bool| {
        let hold = move |mut ctx: Ctx, row: String| async move {
            let mut tx = ctx.begin();
            tx.get(SEEN, row).await;
            if !releases {
                pending::<()>().await;
            }
        };
        let protocol = anabranch_workflows::protocol([HOLD.is(hold), LOOK.is(look)]);
        let mut nodes =
            Deployment::local(protocol, &[1]).with_partitions("shard", 2).durable_in(&directory.0);
        nodes.params.insert("patience".into(), Value::Int(50));
        (protocol, nodes)
    };
    let rows = || (0..16).map(|n| format!("row-{n}"));
    let (protocol, deployment) = nodes(false);
    let cluster = LocalCluster::start(Arc::new(protocol), deployment).expect("they start");
    run(async {
        let workflows = Workflows::connect(cluster.deployment()).await.expect("they run");
        for row in rows() {
            let (holds, waits) = (format!("holds-{row}"), format!("waits-{row}"));
            workflows.start(HOLD, &holds, row.clone()).await.expect("it begins");
            while workflows.show(&holds).await.is_none_or(|run| run.steps.is_empty()) {}
            workflows.start(LOOK, &waits, row).await.expect("it begins");
            wait_for_step(&workflows, &waits, "get seen").await;
        }
    });
    cluster.stop();
    let (protocol, deployment) = nodes(true);
    replace(protocol, &deployment, NodePosition { role: 0, instance: 0, partition: 1 })
        .expect("it is stopped");
    let cluster = LocalCluster::start(Arc::new(protocol), deployment).expect("they start");
    run(async {
        let workflows = Workflows::connect(cluster.deployment()).await.expect("they run");
        for row in rows() {
            assert_eq!(workflows.run(LOOK, &format!("after-{row}"), row.clone()).await, Ok(0));
            while workflows.end(&format!("waits-{row}")).await {}
        }
    });
    cluster.stop();
}

/// A run is ended while it waits for a node that is down. Its key is not reusable until that node responds, whatever
/// `keep` is.
#[test]
fn a_run_that_timed_out_on_a_row_is_remembered() {
    const LOCK: Workflow<String, ()> = Workflow::new("lock");
    let lock = async |mut ctx: Ctx, row: String| {
        ctx.signal(APPROVED).await;
        ctx.begin().get(SEEN, row).await;
    };
    let (directory, protocol) =
        (Directory::new("gave-up"), anabranch_workflows::protocol([LOCK.is(lock), LOOK.is(look)]));
    let mut nodes = Deployment::local(protocol, &[1]).with_partitions("shard", 2).durable_in(&directory.0);
    nodes.params.extend(["patience", "keep"].map(|name| (name.into(), Value::Int(20))));
    let mut cluster = LocalCluster::start(Arc::new(protocol), nodes).expect("they start");
    let is_here = |key: &String| partition_of(key.route().into(), 2) == 0;
    let is_there = |row: &String| {
        partition_of(Place { table: "seen".into(), key: kept::encode(row) }.route().into(), 2) == 1
    };
    let mut keys = (0..).map(|n| format!("run-{n}")).filter(is_here);
    let (key, row) =
        (keys.next().expect("some key"), (0..).map(|n| format!("row-{n}")).find(is_there).expect("some row"));
    run(async {
        let workflows = Workflows::connect(cluster.deployment()).await.expect("they run");
        workflows.start(LOCK, &key, row.clone()).await.expect("it begins");
        cluster.crash(NodeIndex(1));
        assert!(workflows.signal(&key, APPROVED, true).await);
        wait_for_step(&workflows, &key, "lock seen").await;
        while workflows.end(&key).await {}
        // A run that ends later is forgotten first.
        let later = keys.next().expect("another key");
        workflows.start(LOCK, &later, row.clone()).await.expect("it begins");
        while workflows.end(&later).await || workflows.show(&later).await.is_some() {}
        assert_eq!(workflows.show(&key).await.map(|run| run.state), Some(State::Cancelled));
        cluster.restart(NodeIndex(1)).expect("it starts");
        while workflows.show(&key).await.is_some() {}
        assert_eq!(workflows.run(LOOK, &key, row).await, Ok(0));
    });
    cluster.stop();
}

/// Rescales from two nodes to three, with rows, waiting runs and a finished run.
#[test]
fn the_number_of_nodes_changes() {
    let directory = Directory::new("rescaled");
    let protocol = anabranch_workflows::protocol([order(Arc::default()), LOOK.is(look)]);
    let nodes = |n| Deployment::local(protocol, &[1]).with_partitions("shard", n).durable_in(&directory.0);
    let with = |n, asks: &dyn Fn(Workflows) -> Pin<Box<dyn Future<Output = ()>>>| {
        let cluster = LocalCluster::start(Arc::new(protocol), nodes(n)).expect("they start");
        run(async { asks(Workflows::connect(cluster.deployment()).await.expect("they run")).await });
        cluster.stop();
    };
    let orders = || (0..12).map(|n| (format!("order-{n}"), format!("item-{n}")));
    with(2, &|workflows| {
        Box::pin(async move {
            for (key, item) in orders() {
                assert_eq!(workflows.start(ORDER, &key, item).await, Ok(()));
                wait_for_step(&workflows, &key, "signal approved").await;
            }
            assert_eq!(workflows.run(LOOK, "before", "item-0".into()).await, Ok(1));
        })
    });
    // The last acknowledgements may still have been in flight.
    while let Err(error) = rescale(protocol, &nodes(2), "shard", 3) {
        assert!(matches!(error, RescaleError::InFlight { .. }), "{error}");
        with(2, &|_| Box::pin(tokio::time::sleep(SOON)));
    }
    with(3, &|workflows| {
        Box::pin(async move {
            for (n, (key, item)) in (1..).zip(orders()) {
                assert!(workflows.signal(&key, APPROVED, true).await);
                assert_eq!(workflows.run(ORDER, &key, item).await, Ok(1 + n));
            }
            assert_eq!(workflows.run(LOOK, "before", "item-0".into()).await, Ok(1));
        })
    });
}
