//! External calls in the simulator: a protocol that relies on a single call fails, and one that retries passes.

use anabranch::calls::{Function, equip};
use anabranch_core::id::Id;
use anabranch_core::node::{Layout, Protocol};
use anabranch_verifier::sim::campaign::{Options, Report, campaign};
use anabranch_verifier::sim::{Faults, Shape, Tester, Workload};

fn run(protocol: &'static dyn Protocol, faults: Faults) -> Report {
    let make = || Tester::new(protocol, Layout::of(&[1]), Default::default());
    let workload = Workload::random(protocol, make().unwrap().layout);
    let shape = Shape { clients: 4, requests: 40, faults, ..Shape::default() };
    campaign(&make, &workload, &Options { seeds: 40, compare: 4, shape, ..Options::default() }, &|_| {})
        .unwrap()
}

#[track_caller]
fn never_settles(report: &Report) {
    let failure = report.failure.as_ref().unwrap_or_else(|| panic!("nothing was found: {report}"));
    assert_eq!(failure.smallest().1.property, "settled", "{report}");
}

mod patient {
    anabranch::protocol! {
        protocol patient;
        role shop;
        request order(cents: u64) -> (order: Id) at shop;
        call charge(order: Id => cents: u64) -> (charged: bool) at shop;
        at shop {
            durable table owed(order: Id => cents: u64);
            timer again(order: Id) every 50ms..1s while owed(order, _);
            event begin(order: Id, req: Req, cents: u64);
            begin(unique(), req, cents) <= order(req, cents);
            on begin(o, req, cents) {
                owed(o, cents) <=;
                reply order(req, o) <~;
            }
            event attempt(order: Id);
            attempt(o) <= begin(o, ..);
            attempt(o) <= again(o);
            charge(o, cents) <~ attempt(o), owed(o, cents);
            owed(o, _) <- charge.done(o, _);
            on charge.failed(..) {}
        }
        eventually settled() within 30s <= let n = count(o <= owed(o, _) at _), if n == 0;
    }
}

mod trusting {
    anabranch::protocol! {
        /// The mistake: a call that fails, or that a crash forgets, is not made again.
        protocol trusting;
        role shop;
        request order(cents: u64) -> (order: Id) at shop;
        call charge(order: Id => cents: u64) -> (charged: bool) at shop;
        at shop {
            durable table owed(order: Id => cents: u64);
            event begin(order: Id, req: Req, cents: u64);
            begin(unique(), req, cents) <= order(req, cents);
            on begin(o, req, cents) {
                owed(o, cents) <=;
                charge(o, cents) <~;
                reply order(req, o) <~;
            }
            owed(o, _) <- charge.done(o, _);
            on charge.failed(..) {}
        }
        eventually settled() within 30s <= let n = count(o <= owed(o, _) at _), if n == 0;
    }
}

#[test]
fn a_retried_call_eventually_succeeds() {
    let report = run(patient::patient::protocol(), Faults::all());
    assert!(report.pass(), "{report}\n{:?}\n{:?}", report.vacuous, report.failure);
}

#[test]
fn one_call_is_not_enough() {
    never_settles(&run(trusting::trusting::protocol(), Faults::all()));
}

/// Without faults, `trusting` is correct unless the function's model returns an error.
#[test]
fn function_models_are_used() {
    let charge = || Function::new("charge", |_, (_, _): (Id, u64)| async move { Ok::<bool, String>(true) });
    let open = charge().model(|_: (Id, u64)| Ok(true));
    let report = run(equip(trusting::trusting::protocol(), [open]), Faults::none());
    assert!(report.pass(), "{report}\n{:?}\n{:?}", report.vacuous, report.failure);
    let closed = charge().model(|_: (Id, u64)| Err::<bool, String>("closed".into()));
    never_settles(&run(equip(trusting::trusting::protocol(), [closed]), Faults::none()));
}
