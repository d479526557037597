//! Checks the histories in `testdata/histories`, each of which has an expected verdict and a written justification.

use anabranch_verifier::check::atomic::{Versions, read_atomic};
use anabranch_verifier::check::linear::{self, InjectedBug};
use anabranch_verifier::check::models::Builtin;
use anabranch_verifier::check::serial::{self, Consistency};
use anabranch_verifier::check::session::{self, Guarantee};
use anabranch_verifier::check::{Budget, Verdict, commit};
use anabranch_verifier::history::{History, edn, json, lanes};
use std::path::Path;

struct Case {
    name: String,
    verdict: String,
    check: String,
    budget: Budget,
    mentions: Option<String>,
    has_justification: bool,
    history: History,
}

fn cases() -> Vec<Case> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/histories");
    let mut files: Vec<_> = std::fs::read_dir(directory).unwrap().map(|f| f.unwrap().path()).collect();
    files.retain(|f| f.extension().is_some_and(|e| e == "txt"));
    files.sort();
    let mut cases = Vec::new();
    for file in files {
        let topic = file.file_stem().unwrap().to_str().unwrap().to_owned();
        let text = std::fs::read_to_string(&file).unwrap();
        for part in text.split("\n== ").map(|p| p.trim_start_matches("== ")) {
            let mut lines = part.lines();
            let (name, verdict) = lines.next().unwrap().split_once(": ").unwrap();
            let name = format!("{topic}/{name}");
            let mut case = Case {
                name,
                verdict: verdict.to_owned(),
                check: String::new(),
                budget: Budget::default(),
                mentions: None,
                has_justification: false,
                history: History::default(),
            };
            let mut diagram = String::new();
            for line in lines {
                if let Some(check) = line.strip_prefix("check: ") {
                    case.check = check.to_owned();
                } else if let Some(steps) = line.strip_prefix("steps: ") {
                    case.budget.steps = steps.parse().unwrap();
                } else if let Some(text) = line.strip_prefix("mentions: ") {
                    case.mentions = Some(text.to_owned());
                } else if line.starts_with('#') {
                    case.has_justification = true;
                } else {
                    diagram += line;
                    diagram.push('\n');
                }
            }
            case.history = lanes::read(&diagram).unwrap_or_else(|e| panic!("{}: {e}", case.name));
            cases.push(case);
        }
    }
    cases
}

fn judge(case: &Case, injected: Option<InjectedBug>) -> Verdict {
    let (check, by_value) = match case.check.strip_suffix(" by-value") {
        Some(check) => (check, Versions::ByValue),
        None => (case.check.as_str(), Versions::Inferred),
    };
    let history = &case.history;
    if let Some(model) = check.strip_prefix("linear ") {
        let model = Builtin::named(model).unwrap_or_else(|| panic!("{}: no model {model}", case.name));
        return linear::check_with(&model, history, case.budget, injected);
    }
    if let Some(names) = check.strip_prefix("session ") {
        let named = |name: &str| Guarantee::ALL.into_iter().find(|g| g.name() == name).unwrap();
        let guarantees: Vec<Guarantee> = names.split(", ").map(named).collect();
        return session::check(history, 10, &guarantees, by_value);
    }
    match check {
        "serializable" => serial::check_with(history, Consistency::Serializable, case.budget),
        "strict" => serial::check_with(history, Consistency::Strict, case.budget),
        "read-atomic" => read_atomic(history, by_value),
        "atomic-commit" => commit::atomic_commit(history),
        other => panic!("{}: no check {other}", case.name),
    }
}

#[test]
fn verdicts_match_the_expected_ones() {
    let cases = cases();
    assert!(cases.len() >= 50, "only {} histories", cases.len());
    let mut wrong = Vec::new();
    for case in &cases {
        assert!(case.has_justification, "{} has no argument", case.name);
        let verdict = judge(case, None);
        let text = verdict.to_string();
        if verdict.word() != case.verdict {
            wrong.push(format!("{}: expected {}, got {text}", case.name, case.verdict));
        } else if case.mentions.as_ref().is_some_and(|m| !text.contains(m.as_str())) {
            wrong.push(format!("{}: lacks `{}` in: {text}", case.name, case.mentions.as_ref().unwrap()));
        }
        if let Some(violation) = verdict.violation() {
            assert!(!violation.operations.is_empty(), "{} names no operation", case.name);
        }
        if std::env::var_os("SHOW").is_some() {
            println!("== {}\n{text}\n", case.name);
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Each injected bug changes the verdict of some case.
#[test]
fn injected_bugs_change_a_verdict() {
    let cases = cases();
    let injected = [
        InjectedBug::NoRealTime,
        InjectedBug::InfoIsFail,
        InjectedBug::SplitByArguments,
        InjectedBug::MemoryWithoutState,
    ];
    for fault in injected {
        let differ = |case: &&Case| judge(case, Some(fault)).word() != case.verdict;
        let detected: Vec<&str> = cases.iter().filter(differ).map(|c| c.name.as_str()).collect();
        assert!(!detected.is_empty(), "{fault:?} passes all cases");
    }
}

#[test]
fn all_histories_survive_their_files() {
    for case in cases() {
        let text = json::write(&case.history);
        assert_eq!(json::read(&text).unwrap(), case.history, "{}", case.name);
        assert_eq!(edn::write(&case.history).lines().count(), case.history.events.len(), "{}", case.name);
    }
}
