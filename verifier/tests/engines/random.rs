//! The compiler accepts random programs, and the dependencies that it infers hold for their rows.

use anabranch_campaigns::campaign::run::Program;
use anabranch_campaigns::random::claims::campaign;
use anabranch_campaigns::random::program;
use anabranch_lang::ir::{Protocol, RelId};
use anabranch_lang::keys::body::{Columns, Dependency};
use std::collections::BTreeMap;

#[test]
#[ignore = "slow; `.ci/campaigns` runs it"]
fn programs_are_accepted() {
    let mut codes: BTreeMap<String, (usize, String)> = BTreeMap::new();
    for seed in 0..2000 {
        let text = program(seed).to_string();
        if let Err(refused) = Program::new(&text)
            && refused.expected_code().is_none()
        {
            let first = || (0, format!("{refused}\n{text}"));
            codes.entry(refused.code.clone()).or_insert_with(first).0 += 1;
        }
    }
    for (code, (n, text)) in &codes {
        println!("== {code}: {n}\n{text}");
    }
    assert!(codes.is_empty());
}

#[test]
#[ignore = "slow; `.ci/campaigns` runs it"]
fn rows_do_not_contradict_what_is_claimed() {
    let report = campaign(0, 600, 10, &|_, _| vec![]);
    if let Some((seed, wrong)) = report.contradictions.first() {
        panic!("{} wrong; seed {seed}: {wrong}", report.contradictions.len());
    }
    assert!(report.tried > 500 && report.across_ticks > 300, "{report:?}");
}

#[test]
fn a_wrong_claim_is_noticed() {
    // A false claim: each relation has at most one row per tick.
    let wrong = |p: &Protocol, rel: RelId| {
        let columns = p.relation(rel).columns.len().min(Columns::WIDEST - 1);
        vec![Dependency { from: Columns::NOW, to: Columns::all(columns) }]
    };
    assert!(campaign(0, 20, 10, &wrong).contradictions.len() > 10);
}
