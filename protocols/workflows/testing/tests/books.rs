//! Checks the external effects of functions after all simulations.

#[path = "books/sold.rs"]
mod sold;

use anabranch_workflows::{Ctx, Workflow};
use anabranch_workflows_testing::{Ask, Simulations};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

const REFUSED: Workflow<i64, ()> = Workflow::new("refused");

/// The bank's balance after many orders that were all refused.
fn kept(refunds: bool) -> i64 {
    let books: Arc<Mutex<BTreeMap<String, i64>>> = Arc::default();
    let bank = books.clone();
    let order = move |mut ctx: Ctx, cents: i64| {
        let bank = bank.clone();
        // The mock bank is idempotent: it books each id once.
        let pay = move |id: String, cents| {
            bank.lock().unwrap().insert(id, cents);
            Ok::<(), String>(())
        };
        async move {
            ctx.run("charge", async |id| pay(id.to_string(), cents)).await;
            if refunds {
                ctx.run("refund", async |id| pay(id.to_string(), -cents)).await;
            }
        }
    };
    Simulations::new([REFUSED.is(order)], |_, n| Ask::run(REFUSED, &format!("order-{n}"), 1200), |_| Ok(()))
        .pass(10);
    books.lock().unwrap().values().sum()
}

#[test]
fn refused_orders_are_refunded() {
    assert_eq!(kept(true), 0);
}

#[test]
fn a_forgotten_refund_is_found() {
    assert_ne!(kept(false), 0);
}

#[test]
fn the_page_has_this_test() {
    let (_, rest) = include_str!("books/sold.rs").split_once("// From here\n").expect("its beginning");
    let (test, _) = rest.split_once("// to here").expect("its end");
    assert!(include_str!("../../../../docs/workflows.md").contains(test), "put it there:\n{test}");
}

/// A node may crash before it has recorded a start or a signal. The client then retries its request.
#[test]
fn requests_lost_in_a_crash_are_retried() {
    use anabranch_workflows::Signal;
    use anabranch_workflows_testing::Rng;
    const WAITS: Workflow<u32, bool> = Workflow::new("waits");
    const GO: Signal<bool> = Signal::new("go");
    let waits = |mut ctx: Ctx, _: u32| async move { ctx.signal(GO).await };
    let ask = |_: &mut Rng, n: u32| match n {
        0 => Ask::start(WAITS, "w", 1),
        1 => Ask::signal("w", GO, true),
        _ => Ask::run(WAITS, "w", 1),
    };
    Simulations::new([WAITS.is(waits)], ask, |_| Ok(())).requests(3).crash_at_every_step();
}

#[test]
#[should_panic(expected = "run forgotten waits")]
fn a_run_that_never_gets_its_signal_is_reported() {
    const WAITS: Workflow<(), bool> = Workflow::new("waits");
    let waits = |mut ctx: Ctx, _: ()| async move { ctx.signal(anabranch_workflows::Signal::new("go")).await };
    Simulations::new([WAITS.is(waits)], |_, _| Ask::run(WAITS, "forgotten", ()), |_| Ok(()))
        .requests(1)
        .crash_at_every_step();
}
