//! `logged` messages: data sent to another part survives a crash of either side, as it would within one node.
//!
//! Small scopes are compared exhaustively with the unsplit node, and compiled nodes run in the simulator under all
//! faults. Both checks must find a difference if `logged` is missing.

use anabranch_core::node::Layout;
use anabranch_core::value::Value;
use anabranch_verifier::equivalence::{Budget, Pair, exhaustive};
use anabranch_verifier::model::{Scope, System};
use anabranch_verifier::random::Rng;
use anabranch_verifier::sim::campaign::{Options, Report, campaign};
use anabranch_verifier::sim::{Check, Faults, RunEnd, Shape, Tester, Workload};
use anabranch_verifier::workload::Call;
use std::collections::BTreeSet;
use std::sync::Arc;

/// `seen` and `work` are written in one tick. A timer retries each recorded `get`, so it eventually gets a response.
const WHOLE: &str = "protocol p; role c;
    request put(x: u64) -> () at c; request get(x: u64) -> () at c; request asks() -> () at c;
    at c {
        durable table seen(x: u64); durable table work(x: u64); durable table asked(r: Req, x: u64);
        seen(x) <= put(_, x); event did(x: u64); did(x) <= put(_, x); reply put(r) <~ put(r, _);
        work(x) <= did(x);
        asked(r, x) <= get(r, x), seen(x);
        timer again(r: Req, x: u64) every 1s while asked(r, x);
        event got(r: Req, x: u64); got(r, x) <= again(r, x);
        reply get(r) <~ got(r, x), work(x);
        reply asks(r) <~ asks(r), asked(_, _);
    }";

/// `WHOLE`, split into two parts.
fn parts(word: &str) -> String {
    format!(
        "protocol p; role c; role d of c;
        request put(x: u64) -> () at c; request get(x: u64) -> () at c; request asks() -> () at c;
        message did(x: u64) to d{word}; message got(r: Req, x: u64) to d;
        at c {{
            durable table seen(x: u64); durable table asked(r: Req, x: u64);
            seen(x) <= put(_, x); did(x) @ me <~ put(_, x); reply put(r) <~ put(r, _);
            asked(r, x) <= get(r, x), seen(x);
            timer again(r: Req, x: u64) every 1s while asked(r, x);
            got(r, x) @ me <~ again(r, x);
            reply asks(r) <~ asks(r), asked(_, _);
        }}
        at d {{
            durable table work(x: u64);
            work(x) <= did(x);
            reply get(r) <~ got(r, x), work(x);
        }}"
    )
}

fn pair(word: &str) -> Pair {
    let call = |request: &str, args: &[i128]| Call {
        request: request.into(),
        at: 0,
        args: args.iter().map(|n| Value::Int(*n)).collect(),
    };
    let clients = vec![vec![call("put", &[1]), call("get", &[1])], vec![call("asks", &[])]];
    Pair {
        base: System::planned(WHOLE, &[1]).expect("a program"),
        derived: System::in_plain_rules(&parts(word), &[1, 1]).expect("a program"),
        scope: Scope { clients, crashes: 1, ..Scope::default() },
    }
}

#[test]
fn nothing_that_was_written_is_lost() {
    let compared = exhaustive(&pair(", logged"), Budget::default()).expect("worlds");
    println!("{compared}");
    assert!(compared.verdict.matched(), "{compared}");
    let compared = exhaustive(&pair(""), Budget::default()).expect("worlds");
    println!("{compared}");
    assert!(compared.verdict.refuted(), "{compared}");
}

anabranch::protocol! {
    /// Each number is worked on by another node than the one that took it.
    protocol crossing;
    role taker, partitioned;
    role worker of taker, partitioned;
    request put(x: u64) -> () at taker routed by x;
    message work(from: taker, x: u64) to worker routed by x + 1, logged;
    at taker {
        durable event took(x: u64);
        on put(req, x) { took(x) <=; work(me, x) @ me <~; reply put(req) <~; }
    }
    at worker {
        durable event worked(x: u64);
        durable table times(x: u64 => n: u64) routed to partition;
        worked(x) <= work(_, x);
        times(x, 1) <= work(_, x), !old times(x, _);
        times(x, n + 1) <+ work(_, x), old times(x, n);
    }
    never twice(x) <= times(x, n) at _, if n > 1;
}

anabranch::protocol! {
    /// The same without the word.
    protocol careless;
    role taker, partitioned;
    role worker of taker, partitioned;
    request put(x: u64) -> () at taker routed by x;
    message work(from: taker, x: u64) to worker routed by x + 1;
    at taker {
        durable event took(x: u64);
        on put(req, x) { took(x) <=; work(me, x) @ me <~; reply put(req) <~; }
    }
    at worker {
        durable event worked(x: u64);
        worked(x) <= work(_, x);
    }
}

anabranch::protocol! {
    /// Each number goes round one node for longer than a round of its host lasts, and then to any partition.
    protocol looping;
    role node, partitioned;
    request put(x: u64) -> () at node routed by x;
    message work(x: u64, left: u64) to node routed by x + u64::from(left == 0), logged;
    at node {
        durable event took(x: u64);
        durable event worked(x: u64);
        durable table times(x: u64 => n: u64) routed to partition;
        on put(req, x) { took(x) <=; work(x, 40) @ me <~; reply put(req) <~; }
        work(x, left - 1) @ me <~ work(x, left), if left > 0;
        on work(x, 0) {
            worked(x) <=;
            times(x, 1) <= !old times(x, _);
            times(x, n + 1) <+ old times(x, n);
        }
    }
    never twice(x) <= times(x, n) at _, if n > 1;
}

/// Checks that the `worked` events have exactly the values of the `took` events.
#[derive(Default)]
struct AllWorked {
    took: BTreeSet<Value>,
    worked: BTreeSet<Value>,
}

impl Check for AllWorked {
    fn name(&self) -> &'static str {
        "all_worked"
    }
    fn rest_us(&self) -> u64 {
        20_000_000
    }
    fn on_event(&mut self, _: u32, event: &str, row: &[Value]) {
        let seen = if event == "took" { &mut self.took } else { &mut self.worked };
        seen.insert(row[0].clone());
    }
    fn end(&mut self, _: &RunEnd<'_>) -> Result<(), String> {
        if self.took == self.worked {
            return Ok(());
        }
        Err(format!(
            "taken and not worked on: {:?}; the other way round: {:?}",
            self.took.difference(&self.worked).collect::<Vec<_>>(),
            self.worked.difference(&self.took).collect::<Vec<_>>()
        ))
    }
}

fn run(protocol: &'static dyn anabranch_core::node::Protocol, faults: Faults, seeds: u64) -> Report {
    let mut layout = Layout::of(&vec![1; protocol.roles.len()]);
    layout.roles.iter_mut().zip(2..).for_each(|(role, partitions)| role.partitions = partitions);
    let tester = || -> Result<Tester, Vec<String>> {
        let tester = Tester::new(protocol, layout.clone(), Default::default())?;
        Ok(tester.with_check(Arc::new(|| Box::new(AllWorked::default()))))
    };
    let put = |_: &mut Rng, number: u32| ("put".to_string(), vec![Value::Int(i128::from(number))]);
    let workload = Workload::of(protocol, Arc::new(layout.clone()), Arc::new(put));
    let shape = Shape { clients: 8, requests: 60, faults, ..Shape::default() };
    let options = Options { seeds, threads: 2, compare: 20, shrink: 0, shape, ..Options::default() };
    let report = campaign(&tester, &workload, &options, &|_| {}).expect("a campaign");
    println!("{report}");
    report
}

#[test]
fn crashes_lose_nothing_and_repeat_nothing() {
    for (protocol, seeds) in [(crossing::protocol(), 150), (looping::protocol(), 15)] {
        let report = run(protocol, Faults::all(), seeds);
        if let Some(failure) = &report.failure {
            panic!("{failure}");
        }
        assert_eq!(report.vacuous, [""; 0]);
    }
}

#[test]
fn without_logged_messages_are_lost() {
    let report = run(careless::protocol(), Faults::all(), 50);
    let failure = report.failure.expect("something is lost");
    assert_eq!(failure.smallest().1.property, "all_worked");
}
