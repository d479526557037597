//! The test that docs/histories.md shows.

use anabranch_docs as theatre;

// The manual shows the rest of this file.
use anabranch::core::node::Layout;
use anabranch::core::value::Value;
use anabranch_verifier::check::Model;
use anabranch_verifier::sim::campaign::{Options, must_pass};
use anabranch_verifier::sim::kv::Linearizable;
use anabranch_verifier::sim::{Tester, Workload};
use theatre::seats;

/// A sequential model of the theatre.
#[derive(Clone)]
struct OneByOne;

impl Model for OneByOne {
    /// The seat's holder, if any.
    type State = Option<Value>;

    fn initial(&self) -> Option<Value> {
        None
    }

    /// Seats are independent.
    fn key(&self, _request: &str, args: &Value) -> Option<Value> {
        args.columns().first().cloned()
    }

    /// `book(seat, guest) -> (yours: bool)`: the seat's new holder, and the response.
    fn apply(&self, state: &Option<Value>, _request: &str, args: &Value) -> Option<(Option<Value>, Value)> {
        let [_seat, guest] = args.columns() else { return None };
        let holder = state.as_ref().unwrap_or(guest);
        Some((Some(holder.clone()), Value::Bool(holder == guest)))
    }
}

#[test]
fn bookings_are_linearizable() {
    let make = || -> Result<Tester, Vec<String>> {
        let tester = Tester::new(seats::protocol(), Layout::of(&[1, 3]), Default::default())?;
        Ok(tester.with_check(Linearizable::maker(OneByOne)))
    };
    let layout = make().expect("one office, three archives").layout;
    let workload = Workload::random(seats::protocol(), layout);
    must_pass(&make, &workload, &Options { seeds: 200, ..Options::default() });
}
