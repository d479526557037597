//! The library's modules, each in a small protocol, with crashes and partitions.

use anabranch_core::node::{Layout, Protocol};
use anabranch_verifier::sim::campaign::{Options, must_pass};
use anabranch_verifier::sim::{Faults, Kind, Shape, Tester, Workload};

fn passes(protocol: &'static dyn Protocol, instances: &[u32], seeds: u64, faults: Faults) {
    let make = || Tester::new(protocol, Layout::of(instances), Default::default());
    let workload = Workload::random(protocol, make().unwrap().layout);
    let shape = Shape { clients: 4, requests: 40, faults, ..Shape::default() };
    must_pass(&make, &workload, &Options { seeds, compare: 25, shape, ..Options::default() });
}

mod copies {
    anabranch::protocol! {
        /// A value is answered once a majority of the stores has it.
        protocol copies;
        role front;
        role store;
        request put(value: u64) -> () at front;
        message keep(from: front, id: Id, value: u64) to store;
        message kept(id: Id, by: store) to front;
        at front {
            table open(id: Id => req: Req);
            table votes(id: Id, by: store);
            durable table answered(id: Id);
            event begin(unique(), req, value) <= put(req, value);
            on begin(id, req, value) {
                open(id, req) <=;
                keep(me, id, value) @ s <~ store(s);
            }
            votes(id, s) <= kept(id, s), open(id, _);
            use module quorum(votes, store, (id), safe);
            on new safe(id), open(id, req) {
                answered(id) <=;
                reply put(req) <~;
                open(id, _) <-;
                votes(id, _) <-;
            }
        }
        at store {
            durable table held(id: Id => value: u64);
            held(id, value) <= keep(_, id, value);
            kept(id, me) @ f <~ keep(f, id, _);
        }
        never lost(id) <= answered(id) at _, let n = count(s <= held(id, _) at s), if n < store.majority();
    }
}

#[test]
fn quorum() {
    passes(copies::copies::protocol(), &[1, 3], 100, Faults::all());
}

mod orders {
    anabranch::protocol! {
        /// What a shop has taken reaches the depot, whoever crashes.
        protocol orders;
        role shop;
        role depot;
        request order(item: u64) -> () at shop;
        use module deliver(shop, depot, (id: Id, item: u64), send, arrived);
        at shop {
            durable table ordered(id: Id => item: u64);
            event send(to: depot, id: Id, item: u64);
            event begin(unique(), req, item) <= order(req, item);
            on begin(id, req, item) {
                ordered(id, item) <=;
                send(d, id, item) <= depot(d);
                reply order(req) <~;
            }
        }
        at depot {
            durable table stock(id: Id => item: u64);
            stock(id, item) <= arrived(_, id, item);
        }
        never invented(id) <= stock(id, _) at _, !ordered(id, _) at _;
        eventually delivered() within 20s <= let all = count(id <= ordered(id, _) at _),
            let there = count(id <= stock(id, _) at _), if all == there;
        sometimes taken(id) <= stock(id, _) at _;
    }
}

#[test]
fn deliver() {
    passes(orders::orders::protocol(), &[2, 1], 100, Faults::all());
}

mod watch {
    anabranch::protocol! {
        /// Who is not heard of is suspected, and trusted again.
        protocol watch;
        role server;
        request ask() -> (down: u64) at server;
        use module failure_detector(server, suspected, patience = 2s);
        at server {
            view down(=> count(m)) <= suspected(m);
            reply ask(req, down[].unwrap_or(0)) <~ ask(req);
        }
        sometimes suspicion(m) <= suspected(m) at _;
        eventually always trusted() within 5s <= server(_), !suspected(_) at _;
    }
}

#[test]
fn failure_detector() {
    let faults = Faults::none().with(Kind::Crash, 2.0).with(Kind::Partition, 2.0);
    passes(watch::watch::protocol(), &[3], 100, faults);
}

mod lead {
    anabranch::protocol! {
        /// There is a leader, and after his crash another one.
        protocol lead;
        role server;
        request ask() -> (leads: bool) at server;
        use module election(server, leads, follows = leader);
        at server {
            reply ask(req, true) <~ ask(req), leads(_);
            reply ask(req, false) <~ ask(req), !leads(_);
        }
        sometimes replaced(b) <= leads(b) at _, if b.0 > 1;
        eventually led() within 10s <= leads(_) at _;
        eventually known() within 10s <= leader(s) at _, leader(s) at every server;
    }
}

#[test]
fn election() {
    passes(lead::lead::protocol(), &[3], 100, Faults::all());
}

mod seats {
    anabranch::protocol! {
        /// Who serves is agreed on, and in the end all do.
        protocol seats;
        role keeper;
        role server;
        require keeper.len() == 1;
        request ask() -> (serving: u64) at server;
        use module configuration(keeper, server, config, full);
        at server {
            view full(epoch: (u64, u64));
            full(e) <= config(e, _, s, false), if s == me;    // there is nothing to copy
            view serving(=> count(s)) <= config(_, _, s, _);
            reply ask(req, serving[].unwrap_or(0)) <~ ask(req);
        }
        never disagree(e, p) <= config(e, p, s, _) at _, config(e, p, t, _) at _, if s != t;
        sometimes back(e) <= config(e, ..) at _, if e.1 > 3;
        eventually always complete() within 10s <= let all = count(s <= config(_, _, s, true) at _),
            if all == server.len();
    }
}

#[test]
fn configuration() {
    passes(seats::seats::protocol(), &[1, 3], 50, Faults::all());
    // Any node may also lose its disk: no other node needs its contents.
    passes(seats::seats::protocol(), &[1, 3], 50, Faults::all().with(Kind::Replace, 1.0));
}

mod shared {
    anabranch::protocol! {
        /// A module that stands in a file.
        protocol shared;
        use "modules/largest.anabranch";
        role server;
        request put(value: u64) -> (largest: u64) at server;
        at server {
            event given(value: u64);
            given(v) <= put(_, v);
            use module largest(given, u64, top);
            reply put(req, n) <~ put(req, _), top(n);
        }
        sometimes kept(n) <= top(n) at _, if n > 0;
    }
}

#[test]
fn a_module_in_a_file() {
    passes(shared::shared::protocol(), &[1], 30, Faults::all());
    let places = shared::shared::protocol().rule_places;
    assert!(places.iter().any(|place| place.ends_with("tests/modules/largest.anabranch:4")), "{places:?}");
}

mod tickets {
    anabranch::protocol! {
        /// Each request draws one number of its queue, however often it is repeated.
        protocol tickets;
        role desk;
        request draw(queue: bool) -> (number: u64) at desk by queue, resend;
        at desk {
            use module sessions(draw, (queue: bool), (), first, (number: u64), done);
            use module turns((queue: bool), Req, jobs, turn);
            durable table next(queue: bool => number: u64);
            durable ghost table drawn(req: Req, queue: bool, number: u64);
            ghost table repeated(req: Req);
            jobs(q, req) <= first(req, q);
            on turn(q, req), let n = next[q].unwrap_or(0) {
                next(q, n + 1) <+;
                done(req, q, n) <=;
                drawn(req, q, n) <=;
            }
            repeated(req) <= draw(req, _), old drawn(req, ..);
        }
        never twice(req) <= drawn(req, _, a) at _, drawn(req, _, b) at _, if a != b;
        never shared(n) <= drawn(a, q, n) at _, drawn(b, q, n) at _, if a != b;
        sometimes again(req) <= repeated(req) at _;
    }
}

/// The examples `membership` and `ledger` cover `pick`, `gossip` and `transactions`.
#[test]
fn sessions_and_turns() {
    passes(tickets::tickets::protocol(), &[2], 100, Faults::all());
}
