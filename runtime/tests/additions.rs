//! Which lists under `added` allow a rolling upgrade.

use anabranch::Data;
use anabranch::deploy::Deployment;
use std::path::Path;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Op {
    Put(String),
    Reap,
    Stat,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Outcome {
    Done,
    Late,
    Stat(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Size {
    Small,
    Large,
}

fn admit(key: &str) -> Outcome {
    if key.is_empty() { Outcome::Late } else { Outcome::Done }
}

fn measure(key: &str) -> Size {
    if key.len() < 10 { Size::Small } else { Size::Large }
}

anabranch::protocol! {
    protocol store;
    use crate::additions::{Op, Outcome, Size, admit, measure};
    role front;
    role back;
    message job(asked: (Option<Req>, Op)) to back;
    request put(key: String) -> (outcome: Outcome) at front;
    message sized(size: Size) to back;
    request stat() -> (outcome: Outcome) at front;
    message counted(n: u64) to front;
    message beat() to back;
    at front {
        event asked(who: Option<Req>, op: Op);
        asked(Some(r), Op::Put(key.to_uppercase())) <= put(r, key);
        asked(Some(r), Op::Stat) <= stat(r);
        timer sweep every 1s;
        asked(None, Op::Reap) <= sweep();
        job((who, op)) @ b <~ asked(who, op), back(b);
        sized(measure(&key)) @ b <~ put(_, key), back(b);
        beat() @ b <~ sweep(), back(b);
        on counted(_) {}
    }
    at back {
        event told(req: Req, op: Op, outcome: Outcome);
        told(r, op, admit(&key)) <= job((Some(r), op)), let Op::Put(key) = op;
        told(r, op, Outcome::Late) <= job((Some(r), op)), if op == Op::Reap;
        told(r, Op::Stat, Outcome::Stat(1)) <= job((Some(r), Op::Stat));
        reply put(r, o) <~ told(r, Op::Put(_), o);
        reply stat(r, o) <~ told(r, Op::Stat, o);
        counted(1) @ f <~ told(_, op, _), let Op::Stat = op, front(f);
        on sized(_) {}
        on beat() {}
    }
}

/// The error of a deployment file that is compatible with `version`, and has `added` in its third line.
fn problem(version: u64, added: &str) -> Option<String> {
    let file = format!(
        "protocol = \"store\"\ncompatible = [\"{version:016x}\"]\nadded = {:?}\n\
         roles.front.instances = 1\nroles.back.instances = 1\n",
        Vec::from_iter(added.split(' '))
    );
    Deployment::parse(Path::new("store.toml"), &file, store::protocol()).err().map(|error| error.to_string())
}

#[track_caller]
fn assert_problem(added: &str, words: &[&str]) {
    let problem = problem(1, added).expect("it is refused");
    assert!(problem.starts_with("store.toml:3:") && words.iter().all(|it| problem.contains(it)), "{problem}");
}

#[test]
fn what_only_a_new_request_causes_rolls() {
    assert_eq!(problem(1, "stat Op::Stat Outcome::Stat counted"), None);
}

#[test]
fn what_a_timer_or_an_old_request_causes_needs_a_full_stop() {
    assert_problem("beat", &["full stop", "`sweep` can cause `beat` at ", "additions.rs:"]);
    assert_problem("stat counted", &["full stop", "can cause `counted`"]);
    assert_problem("Op::Stat", &["`Op::Stat` is constructed", "after `stat`", "can reach `job`"]);
    assert_problem("stat Op::Stat Op::Reap", &["`Op::Reap` is constructed", "after `sweep`"]);
    assert_problem("stat Op::Stat Outcome::Stat Outcome::Late", &["`Outcome::Late` is", "can reach `put`"]);
}

#[test]
fn a_function_may_return_any_variant() {
    assert_problem("Size::Large", &["`measure` may return `Size::Large`", "can reach `sized`"]);
}

#[test]
fn additions_must_exist_and_come_last() {
    assert_problem("Stat", &["`Stat`, which is not", "`Enum::Variant`"]);
    assert_problem("Op::Reap", &["before the old variant `Op::Stat`"]);
    assert_problem("stat sized job", &["`job`, which is declared before the old request `put`"]);
    // The old version reads the same file.
    assert_eq!(problem(store::protocol().fingerprint, "scan Op::Scan"), None);
}
