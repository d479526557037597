//! A small campaign for every build: the results of larger ones are in `docs/internals/rewrites.md`.

use anabranch_soundness::campaign::{Report, Table};
use anabranch_soundness::pairs::RELAXATIONS;
use anabranch_soundness::pinned::parse;
use anabranch_soundness::program::{ACROSS_KEYS, RELAXED, program};

#[test]
fn accepted_rewrites_cannot_be_told_from_the_original() {
    let mut report = Report::default();
    report.run(1..=8, true, &mut |failure| panic!("seed {}: {}", failure.seed, failure.text));
    println!("{}", report.table);
    assert!(report.problems.is_empty(), "{}", report.problems[0]);
    let matched: usize = report.table.0.values().map(|row| row.came[0]).sum();
    assert!(matched >= 100, "only {matched} pairs were compared to the end: {}", report.table);
    // The parts of a campaign are added up from their printed tables.
    let mut twice = Table::default();
    twice.read(&format!("{}\n{}", report.table, report.table));
    let row = |table: &Table| table.0["functional"];
    assert_eq!(row(&twice).accepted, 2 * row(&report.table).accepted);
    assert_eq!(row(&twice).came[0], 2 * row(&report.table).came[0]);
}

#[test]
fn every_relaxation_is_used_and_changes_nothing() {
    let mut report = Report::default();
    report.run((RELAXED..RELAXED + 60).chain(ACROSS_KEYS..ACROSS_KEYS + 24), true, &mut |failure| {
        panic!("seed {}: {}", failure.seed, failure.text)
    });
    assert!(report.problems.is_empty(), "{}", report.problems[0]);
    for relaxation in RELAXATIONS {
        assert!(
            report.relaxations.get(relaxation).is_some_and(|came| came[0] > 0),
            "{:?}",
            report.relaxations
        );
    }
}

/// These programs match only if the original's clients may do what real clients do: give up while rules read `gone`,
/// retry while a message is in flight, and keep waiting after a crash has lost a response.
#[test]
fn clients_of_the_original_are_as_free_as_real_ones() {
    let mut report = Report::default();
    report
        .run([402_160, 401_903, 401_615], true, &mut |failure| panic!("{}: {}", failure.seed, failure.text));
    assert_eq!((report.programs, report.problems.len()), (3, 0), "{:?}", report.problems);
}

/// A generator whose programs the checks refuse tests nothing.
#[test]
fn most_programs_pass_the_checks() {
    let refused: Vec<String> = (1..=200).filter_map(|seed| parse(&program(seed).to_string()).err()).collect();
    assert!(refused.len() < 60, "{} of 200, as: {}", refused.len(), refused[0]);
}
