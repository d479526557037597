use anabranch_core::value::Value;
use anabranch_verifier::explore::search::search;
use anabranch_verifier::explore::*;
use anabranch_verifier::model::{Scope, System, World};
use anabranch_verifier::workload::Call;
use std::collections::BTreeSet;

/// Two-phase commit as in the library, with numbers as payloads. Participants vote no for 0.
pub const TWO_PC: &str = include_str!("../../testdata/two_pc.anabranch");

pub fn commit(payload: i128) -> Call {
    Call { request: "commit".into(), at: 0, args: vec![Value::Int(payload)] }
}

fn run(text: &str, instances: &[u32], scope: Scope, options: Options) -> Report {
    let system = System::planned(text, instances).expect("a program");
    let mut world = World::new(system, scope).expect("a world");
    search(&mut world, &options)
}

#[test]
fn happy_path_in_all_orders() {
    let scope = Scope { clients: vec![vec![commit(1)]], quiet_timers: false, ..Scope::default() };
    let plain = Options { symmetry: false, exact: true, ..Options::default() };
    let report = run(TWO_PC, &[1, 3], scope.clone(), plain.clone());
    println!("{report}");
    // One initial state. Then each participant has three stages of voting, and three of applying the decision: 1 +
    // 3^3 + 3^3, minus the state in which all votes are in.
    assert!(report.passed(), "{report}");
    assert_eq!(report.states, 1 + 27 + 27 - 1);
    let hashed = run(TWO_PC, &[1, 3], scope.clone(), Options { exact: false, ..plain.clone() });
    assert_eq!(hashed.states, report.states);
    let asleep = run(TWO_PC, &[1, 3], scope.clone(), Options { sleep: true, ..plain });
    assert_eq!(asleep.states, report.states);
    assert!(asleep.transitions < report.transitions, "{} of {}", asleep.transitions, report.transitions);
    // With symmetry, three participants in three stages give 10 states per phase: 1 + 10 + 10 - 1.
    let symmetric = run(TWO_PC, &[1, 3], scope, Options::default());
    assert_eq!(symmetric.states, 1 + 10 + 10 - 1);
}

/// One coordinator, two participants, two transactions, one crash.
#[test]
fn two_transactions_and_a_crash() {
    let clients = vec![vec![commit(1)], vec![commit(0)]];
    for timers in [0, 1] {
        let scope = Scope { clients: clients.clone(), crashes: 1, timers, ..Scope::default() };
        let report = run(TWO_PC, &[1, 2], scope, Options { max_states: 3_000_000, ..Options::default() });
        println!("{timers} timer rows at any time: {report}");
        assert!(report.passed(), "{report}");
    }
}

/// Bugs in two-phase commit: a description, the text to replace, its replacement, the crashes needed, and the length of
/// a shortest path to a transaction that one participant applies and another drops.
const BROKEN: &[(&str, &str, &str, u32, usize)] = &[
    ("replies before all votes are in", "if n == participant.len();", "if n >= 1;", 0, 10),
    (
        "an inquiry is answered while the transaction is open",
        "event settled(txn, p) <= inquire(txn, p), !active(txn, _);",
        "event settled(txn, p) <= inquire(txn, p);",
        0,
        9,
    ),
    ("the coordinator forgets what it owes in a crash", "durable table owed", "table owed", 1, 10),
];

#[test]
fn bugs_are_found() {
    for (what, from, to, crashes, longest) in BROKEN {
        let text = TWO_PC.replace(from, to);
        assert_ne!(text, TWO_PC, "{what}");
        let scope =
            Scope { clients: vec![vec![commit(1)]], crashes: *crashes, timers: 1, ..Scope::default() };
        let report = run(&text, &[1, 2], scope, Options { max_states: 200_000, ..Options::default() });
        println!("{what}: {report}");
        let found = report.violations.first().unwrap_or_else(|| panic!("{what}: {report}"));
        assert_eq!(found.name, "torn", "{what}");
        assert!(found.moves.len() <= *longest, "{what}: {report}");
    }
}

/// The trace of a counterexample is well-formed, and shows the crash.
#[test]
fn counterexamples_become_traces() {
    let text = TWO_PC.replace("durable table owed", "table owed");
    let system = System::planned(&text, &[1, 2]).expect("a program");
    let scope = Scope { clients: vec![vec![commit(1)]], crashes: 1, timers: 1, ..Scope::default() };
    let mut world = World::new(system, scope).expect("a world");
    let report = search(&mut world, &Options::default());
    let found = report.violations.first().expect("a forgetful coordinator is found");
    let trace = world.trace(&found.moves, None);
    assert_eq!(trace.problems(), Vec::<String>::new());
    let has_step =
        |what: fn(&anabranch_verifier::trace::What) -> bool| trace.steps.iter().any(|s| what(&s.what));
    assert!(has_step(|w| matches!(w, anabranch_verifier::trace::What::Crash { .. })));
    assert!(has_step(|w| matches!(w, anabranch_verifier::trace::What::Return { .. })));
    assert!(world.describe_moves(&found.moves).contains("crashes"));
}

/// Random programs, with two nodes of one role that exchange messages, and two clients. Every reduction must find the
/// same states, or the same histories.
#[test]
fn reductions_lose_nothing() {
    let (mut compared, mut merged, mut spared) = (0, 0, 0);
    for seed in 0..400 {
        let source = anabranch_campaigns::random::program(seed).to_string();
        let Ok(system) = System::planned(&source, &[2, 1]) else { continue };
        if system.unsupported().is_some() {
            continue;
        }
        if !system.protocol.rules.iter().any(|r| matches!(r.head, anabranch_lang::ir::Head::Send { .. })) {
            continue;
        }
        let calls = calls(&system, seed);
        if calls.is_empty() {
            continue;
        }
        let half = calls.len() / 2;
        let clients = vec![calls[..half].to_vec(), calls[half..].to_vec()];
        let scope =
            Scope { clients, crashes: 1, timers: 1, together: 2, histories: true, ..Scope::default() };
        let search = |options: Options| {
            let mut world = World::new(system.clone(), scope.clone()).expect("a world");
            let report = search(&mut world, &Options { all: true, max_states: 1500, ends: false, ..options });
            let shown: BTreeSet<_> = report
                .histories
                .iter()
                .map(|h| anabranch_verifier::equivalence::history::ClientHistory::of(&world, h))
                .collect();
            (report, shown)
        };
        let (whole, histories) = search(Options { symmetry: false, exact: true, ..Options::default() });
        if whole.stopped.is_some() || whole.states < 10 {
            continue;
        }
        let broken = |r: &Report| r.violations.is_empty();
        let (asleep, same) = search(Options { sleep: true, ..Options::default() });
        assert_eq!(asleep.states, whole.states, "seed {seed}: sleep sets lost states\n{source}");
        assert_eq!(same, histories, "seed {seed}\n{source}");
        assert_eq!(broken(&asleep), broken(&whole), "seed {seed}\n{source}");
        let (symmetric, same) = search(Options::default());
        assert_eq!(same, histories, "seed {seed}: symmetry lost histories\n{source}");
        assert_eq!(broken(&symmetric), broken(&whole), "seed {seed}\n{source}");
        compared += 1;
        merged += usize::from(symmetric.states < whole.states);
        spared += usize::from(asleep.transitions < whole.transitions);
        if compared >= 30 && spared > 0 {
            break;
        }
    }
    println!("{compared} compared, symmetry merged in {merged}, sleep sets spared in {spared}");
    assert!(compared >= 20, "only {compared} programs were small enough");
    assert!(spared > 0, "sleep sets never spared anything");
}

/// Generates up to three requests for a program. Clients cannot send messages, so programs without requests are
/// skipped.
fn calls(system: &System, seed: u64) -> Vec<Call> {
    use anabranch_lang::ir::RelationKind;
    let mut rng = anabranch_verifier::random::Rng::part(seed, 7);
    let mut calls = Vec::new();
    for _ in 0..2 {
        for relation in &system.protocol.relations {
            if !matches!(relation.kind, RelationKind::Request(_)) || calls.len() >= 3 {
                continue;
            }
            let value = |ty: &str, rng: &mut anabranch_verifier::random::Rng| {
                Some(match ty.replace(' ', "").as_str() {
                    "u64" => Value::Int(rng.below(3) as i128),
                    "bool" => Value::Bool(rng.percent(50)),
                    "Option<u64>" => Value::Option(None),
                    "(u64,u64)" => Value::tuple([Value::Int(1), Value::Int(0)]),
                    "node" => Value::Addr(0, rng.below(2) as u32),
                    "peer" => Value::Addr(1, 0),
                    _ => return None,
                })
            };
            let args: Option<Vec<Value>> =
                relation.columns[1..].iter().map(|c| value(&c.ty.stream().to_string(), &mut rng)).collect();
            if let Some(args) = args {
                calls.push(Call { request: relation.name.clone(), at: rng.below(2) as u32, args });
            }
        }
    }
    calls
}

/// The first request is dropped, so only a retry gets a response.
#[test]
fn a_waiting_client_retries() {
    let text = "protocol deaf; role server;
        request ask() -> (n: u64) at server, resend;
        at server {
            var heard(n: u64) = 0;
            heard(n + 1) <+ ask(_), heard(n);
            reply ask(req, n) <~ ask(req), heard(n), if n > 0;
        }";
    for (repeats, expected) in [(0, false), (1, true), (2, true)] {
        let ask = Call { request: "ask".into(), at: 0, args: vec![] };
        let scope = Scope { clients: vec![vec![ask]], repeats, histories: true, ..Scope::default() };
        let report = run(text, &[1], scope, Options { ends: true, all: true, ..Options::default() });
        assert!(report.stopped.is_none(), "{report}");
        let complete: Vec<bool> = report.complete.iter().map(|h| h.ended() != 0).collect();
        assert_eq!(complete, [expected], "{repeats} repeats: {report}");
    }
}

#[test]
fn a_redirect_is_followed_under_a_new_req_also_to_the_same_node() {
    let text = "protocol cold; role server;
        request ask() -> () at server;
        message later(req: Req) to server;
        at server {
            table seen(req: Req);
            seen(req) <= ask(req);
            view tries(count(req)) <= seen(req);
            later(req) @ me <~ ask(req);
            redirect ask(req, me) <~ ask(req), tries(n), if n < 4;
            reply ask(req) <~ later(req);
        }
        eventually warm() within 1s <= tries(4) at _;";
    let ask = Call { request: "ask".into(), at: 0, args: vec![] };
    let report = run(text, &[1], Scope { clients: vec![vec![ask]], ..Scope::default() }, Options::default());
    assert!(report.passed(), "{report}");
}

/// A program that counts timer firings has no end, unless the scope limits the firings.
#[test]
fn firings_may_be_limited() {
    let text = "protocol ticking; role clock;
        request look() -> (n: u64) at clock;
        at clock {
            var count(n: u64) = 0;
            timer tick every 1s;
            count(n + 1) <+ tick(), count(n);
            reply look(req, n) <~ look(req), count(n);
        }";
    let scope = Scope { quiet_timers: true, ..Scope::default() };
    let some = Options { max_states: 1_000, ..Options::default() };
    let endless = run(text, &[1], scope.clone(), some.clone());
    assert_eq!(endless.stopped, Some(Bound::States));
    let limited = run(text, &[1], Scope { limits: [("tick".to_string(), 3)].into(), ..scope.clone() }, some);
    assert!(limited.passed() && limited.states >= 4 && limited.states < 8, "{limited}");
    let system = System::planned(text, &[1]).expect("a program");
    let unknown = Scope { limits: [("tock".to_string(), 3)].into(), ..scope };
    assert_eq!(
        World::new(system, unknown).err().map(|error| error.to_string()).as_deref(),
        Some("there is no timer `tock`\n  help: timers: tick")
    );
}

/// The receiver counts messages. One reading derives the alarm twice; with `once` it arrives once.
#[test]
fn counting_messages_needs_once() {
    let text = |once: &str| {
        format!(
            "protocol alarm; role sensor; role siren;
            request read(heat: u64, smoke: u64) -> () at sensor; message fire() to siren{once};
            at sensor {{
                reply read(req) <~ read(req, ..);
                fire() @ s <~ read(_, heat, _), if heat > 80, siren(s);
                fire() @ s <~ read(_, _, smoke), if smoke > 5, siren(s);
            }}
            at siren {{ var fires(n: u64) = 0; fires(n + 1) <+ fire(), fires(n); }}
            never counted_twice(n) <= fires(n) at _, if n > 1;"
        )
    };
    let read =
        |heat, smoke| Call { request: "read".into(), at: 0, args: vec![Value::Int(heat), Value::Int(smoke)] };
    let search = |once: &str, call: Call| {
        run(&text(once), &[1, 1], Scope { clients: vec![vec![call]], ..Scope::default() }, Options::default())
    };
    assert!(search("", read(90, 0)).passed() && search(", once", read(90, 9)).passed());
    let found = search("", read(90, 9));
    assert_eq!(found.violations.first().map(|v| v.name.as_str()), Some("counted_twice"), "{found}");
    // The interpreter must reach as many states as the plan executor.
    let system = System::interpreted(&text(""), &[1, 1]).expect("a program");
    let scope = Scope { clients: vec![vec![read(90, 9)]], ..Scope::default() };
    let report = anabranch_verifier::explore::search::search(
        &mut World::new(system, scope).expect("a world"),
        &Options::default(),
    );
    assert_eq!(report.states, found.states);
}
