//! Tests the simulator on the shipped two-phase commit: determinism, fault tolerance, vacuity and the interpreter
//! comparison.

use anabranch_core::node::Layout;
use anabranch_verifier::sim::campaign::{Options, campaign, must_pass};
use anabranch_verifier::sim::checks::AtomicCommit;
use anabranch_verifier::sim::{Faults, Kind, Shape, Tester, Workload};

anabranch::protocol! {
    /// What one node may have depends on what another has: properties must see both at one moment.
    protocol drawn;
    role leader;
    role replica;
    require leader.len() == 1;
    request draw() -> (n: u64) at leader;
    message hold(n: u64) to replica;
    at leader {
        durable var next(n: u64) = 1;
        event number(index(), req) <= draw(req);
        on number(i, req), next(n) {
            hold(n + i) @ r <~ replica(r);
            reply draw(req, n + i) <~;
            next(n + count(req)) <+;
        }
    }
    at replica {
        durable var held(n: Max<u64>);
        held(n) <= hold(n);
        view far(n) <= held(n), if n > 40;            // no rule reads it
    }
    never ahead(h) <= held(h) at _, next(n) at _, if h >= n;
    sometimes far_off(n) <= far(n) at _;
}

anabranch::protocol! {
    /// Ids drawn because of ids.
    protocol mints;
    role server;
    request open() -> (id: Id) at server;
    message again(from: Id, req: Req) to server;
    at server {
        event first(id: Id, req: Req);
        first(unique(), req) <= open(req);
        again(id, req) @ me <~ first(id, req);
        event second(id: Id, from: Id, req: Req);
        second(unique(), from, req) <= again(from, req);
        durable table kept(id: Id => from: Id);
        kept(id, from) <= second(id, from, _);
        reply open(req, id) <~ second(id, _, req);
    }
    never strays(a, b) <= kept(a, b) at _, if a.route != b.route;
    sometimes one(a) <= kept(a, _) at _;
}

anabranch::protocol! {
    /// The first server redirects everybody to the second, twice.
    protocol insistent;
    role server;
    request work() -> () at server;
    message again(req: Req) to server;
    at server {
        var done(n: u64) = 0;
        event elsewhere(req) <= work(req), if me == server.at(0);
        elsewhere(req) <= again(req);
        redirect work(req, server.at(1)) <~ elsewhere(req);
        again(req) @ me <~ work(req), if me == server.at(0);
        event here(req) <= work(req), if me == server.at(1);
        reply work(req) <~ here(req);
        done(n + count(req)) <+ here(req), done(n);
    }
    never twice(n) <= done(n) at _, if n > 12;
    sometimes all(n) <= done(n) at _, if n == 12;
}

#[test]
fn a_redirect_is_followed_once_however_often_it_comes() {
    let make = || Tester::new(insistent::protocol(), Layout::of(&[2]), Default::default());
    let workload = Workload::random(insistent::protocol(), make().unwrap().layout);
    let shape = Shape { clients: 3, requests: 12, faults: Faults::none(), ..Shape::default() };
    must_pass(&make, &workload, &Options { seeds: 20, shape, ..Options::default() });
}

#[test]
fn properties_see_all_nodes_at_one_moment() {
    let make = || Tester::new(drawn::protocol(), Layout::of(&[1, 3]), Default::default());
    let workload = Workload::random(drawn::protocol(), make().unwrap().layout);
    let options = Options { seeds: 100, compare: 20, shape: shape(Faults::all()), ..Options::default() };
    let report = must_pass(&make, &workload, &options);
    assert!(report.held.contains("far_off"), "views that no rule reads are seen, too");
}

#[test]
fn derived_ids_inherit_their_route() {
    let make = || Tester::new(mints::protocol(), Layout::of(&[1]), Default::default());
    let workload = Workload::random(mints::protocol(), make().unwrap().layout);
    let shape = Shape { clients: 3, requests: 12, faults: Faults::none(), ..Shape::default() };
    let report = must_pass(&make, &workload, &Options { seeds: 5, compare: 1, shape, ..Options::default() });
    assert_eq!(report.ticks, report.compared, "every tick is compared with the interpreter");
}

fn tester() -> Result<Tester, Vec<String>> {
    let protocol = anabranch_protocols::two_pc::two_pc::protocol();
    let tester = Tester::new(protocol, Layout::of(&[1, 3]), Default::default())?;
    Ok(tester.with_check(AtomicCommit::maker("commit", "applied", 1, "participant")))
}

fn workload(tester: &Tester) -> Workload {
    Workload::random(tester.protocol, tester.layout.clone())
}

fn shape(faults: Faults) -> Shape {
    Shape { clients: 16, requests: 80, faults, ..Shape::default() }
}

/// One payload is committed twice, and three participants apply it six times in all.
#[test]
fn atomic_commitment_counts_for_each_node() {
    use anabranch_core::value::Value;
    use anabranch_verifier::sim::RunEnd;
    let tester = tester().unwrap();
    let shape = Shape { clients: 1, requests: 8, faults: Faults::none(), ..Shape::default() };
    let plan = tester.plan(&shape, &workload(&tester), 0);
    let calls = tester.run(&plan).calls;
    let end = RunEnd { plan: &plan, calls: &calls, shapes: &tester.shapes };
    let call = calls.iter().find(|call| end.reply(call) == Some(vec![Value::Bool(true)])).expect("a commit");
    let judged = |times: [i128; 3]| {
        let mut check = AtomicCommit::maker("commit", "applied", 1, "participant")();
        for (node, times) in (1..).zip(times) {
            (0..times).for_each(|txn| {
                check.on_event(node, "applied", &[Value::Int(txn), end.args(call).remove(0)])
            });
        }
        check.end(&RunEnd { calls: &[call.clone(), call.clone()], ..end }).is_ok()
    };
    assert_eq!([[2, 2, 2], [3, 2, 1], [3, 3, 0], [1, 1, 1]].map(judged), [true, false, false, false]);
}

#[test]
fn a_counterexample_keeps_which_requests_may_wait() {
    use anabranch_verifier::sim::{Violation, file::Counterexample};
    let mut tester = tester().unwrap();
    tester.answers = false;
    let plan = tester.plan(&shape(Faults::none()), &workload(&tester), 0);
    let violation = Violation { property: "any".into(), text: String::new(), time_us: 0, nodes: Vec::new() };
    let file = Counterexample::parse(&Counterexample::new(&tester, &plan, &violation).text()).unwrap();
    assert_eq!(file.tester(tester.protocol, &[]).unwrap().may_wait, ["commit"]);
}

#[test]
fn only_equal_seeds_give_equal_hashes() {
    let tester = tester().unwrap();
    let workload = workload(&tester);
    let shape = shape(Faults::all());
    let mut hashes = std::collections::BTreeSet::new();
    for seed in 0..20 {
        let first = tester.run(&tester.plan(&shape, &workload, seed));
        let plan = tester.plan(&shape, &workload, seed);
        let (second, trace) = tester.replay(&plan);
        assert_eq!(first.hash, second.hash, "seed {seed}: telling a run changes it");
        assert_eq!(trace.problems(), [""; 0], "seed {seed}");
        assert_eq!(first.hash, tester.run_compared(&plan).hash, "seed {seed}: comparing a run changes it");
        hashes.insert(first.hash);
    }
    assert_eq!(hashes.len(), 20);
}

/// Each run has at least five faults and fifty answered transactions.
fn two_phase_commit_survives(seeds: u64, first: u64, threads: usize) {
    let tester_ = tester().unwrap();
    let options = Options {
        seeds,
        first,
        threads,
        compare: 60,
        shape: Shape { requests: 96, ..shape(Faults::all()) },
        least_faults: 5,
        least_answered: 50,
        ..Options::default()
    };
    let report = must_pass(&tester, &workload(&tester_), &options);
    println!("{report}");
    assert!(report.compared > 0);
    assert!(report.answered.range().unwrap()[0] >= 50, "{} answered", report.answered);
    assert!(report.fault_counts.range().unwrap()[0] >= 5, "{} faults", report.fault_counts);
}

#[test]
fn two_phase_commit_survives_all_faults() {
    two_phase_commit_survives(300, 0, 2);
}

/// `cargo test -p anabranch-compiled-tests sim:: -- --ignored --nocapture`: some minutes.
#[test]
#[ignore = "a campaign by hand"]
fn two_phase_commit_survives_ten_thousand_runs() {
    two_phase_commit_survives(10_000, 1_000, 1);
}

#[test]
fn without_faults_every_request_is_answered() {
    let tester_ = tester().unwrap();
    let options = Options { seeds: 50, compare: 0, shape: shape(Faults::none()), ..Options::default() };
    let report = campaign(&tester, &workload(&tester_), &options, &|_| {}).unwrap();
    assert!(report.pass(), "{report}");
    assert_eq!(report.requests, [50 * 80, 0, 0]);
    assert_eq!(report.faults.total(), 0);
}

#[test]
fn a_fault_that_never_happens_makes_a_campaign_vacuous() {
    let tester_ = tester().unwrap();
    let faults = Faults::none().with(Kind::Crash, 1.0).with(Kind::Skew, 0.000_001);
    let options = Options { seeds: 10, compare: 0, shape: shape(faults), ..Options::default() };
    let report = campaign(&tester, &workload(&tester_), &options, &|_| {}).unwrap();
    assert!(!report.pass());
    assert_eq!(report.vacuous, ["no fault of kind `skew` ever happened"]);
}

/// Every tick matches the interpreter, with partitions that restart separately or together, and streams between parts.
#[test]
fn partitions_agree_with_the_interpreter() {
    let protocol = anabranch_protocols::two_pc::two_pc_scaled::two_pc_scaled::protocol();
    let make = || {
        let of = |role: &str| if role == "participant" { 3 } else { 1 };
        let mut layout = Layout::of(&protocol.roles.iter().map(|r| of(r)).collect::<Vec<_>>());
        for (role, info) in layout.roles.iter_mut().zip(protocol.role_infos) {
            role.partitions = if info.partitioned { 2 } else { 1 };
        }
        Tester::new(protocol, layout, Default::default())
    };
    let workload = Workload::random(protocol, make().unwrap().layout);
    let options = Options { seeds: 20, compare: 4, shape: shape(Faults::all()), ..Options::default() };
    let report = must_pass(&make, &workload, &options);
    assert!(report.compared > 0);
}

anabranch::protocol! {
    /// Its property fails by what a request names, however many nodes there are.
    protocol naming;
    role peer;
    request name(who: peer) -> () at peer;
    at peer {
        table named(who: peer);
        named(who) <= name(_, who);
        reply name(req) <~ name(req, _);
    }
    never third(who) <= named(who) at _, if who.index() == 2;
}

#[test]
fn shrinking_keeps_the_instances_that_requests_name() {
    let make = || Tester::new(naming::protocol(), Layout::of(&[5]), Default::default());
    let workload = Workload::random(naming::protocol(), make().unwrap().layout);
    let report = campaign(&make, &workload, &Options { seeds: 50, ..Options::default() }, &|_| {}).unwrap();
    let failure = report.failure.expect("somebody names the third");
    assert_eq!(failure.smallest().0.layout.nodes(), 3);
}
