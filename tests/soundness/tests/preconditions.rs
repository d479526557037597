//! Each precondition refuses one program, and accepts a similar one.
//!
//! In `preconditions/*.toml`, a table names a precondition. It has the `rules` for [`in_template`] or a whole `program`, and
//! the `steps` of a plan. Each `§` in them stands for `refused` or for `accepted`.

use anabranch_rewriter::plan;
use anabranch_soundness::campaign::{Outcome, check};
use anabranch_soundness::items::{self, in_template};
use anabranch_soundness::pinned::parse;
use anabranch_verifier::equivalence::comparison::Options;
use std::collections::BTreeSet;

const FILES: [&str; 2] =
    [include_str!("../preconditions/decouple.toml"), include_str!("../preconditions/partition.toml")];

/// The tables of all files, by name.
pub fn tables() -> Vec<(String, toml::Value)> {
    FILES.iter().flat_map(|text| text.parse::<toml::Table>().unwrap()).collect()
}

#[test]
fn each_precondition_refuses_one_program_and_accepts_another() {
    let options = Options { budget: 10_000, only_settled: true, ..Options::default() };
    let mut wrong = Vec::new();
    for (item, entry) in tables().iter().filter(|(name, _)| name != "unreachable") {
        let outcome = |form: &str| {
            let text = |key: &str| Some(entry.get(key)?.as_str()?.replace('§', entry[form].as_str()?));
            let program = text("program").or(text("rules").map(|rules| in_template(&rules))).unwrap();
            let plan = plan::parse(&format!("name = \"scaled\"\nstep = {}", text("steps").unwrap())).unwrap();
            check(&parse(&program).unwrap_or_else(|error| panic!("{item}: {error}")), &plan, &options)
        };
        let (refused, accepted) = (outcome("refused"), outcome("accepted"));
        if refused != (Outcome::Refused, item.clone())
            || matches!(accepted.0, Outcome::Refused | Outcome::Wrong)
        {
            wrong.push(format!("{item}: {refused:?}\n{:?}: {}", accepted.0, accepted.1));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[test]
fn each_precondition_has_its_programs() {
    let (unreachable, entries): (Vec<_>, Vec<_>) =
        tables().into_iter().partition(|(name, _)| name == "unreachable");
    let entries = BTreeSet::from_iter(entries.iter().map(|(name, _)| name.as_str()));
    let mut known = BTreeSet::from_iter(entries.iter().filter_map(|name| Some(name.split_once('.')?.1)));
    known.extend(
        unreachable.iter().flat_map(|(_, reasons)| reasons.as_table().unwrap().keys().map(String::as_str)),
    );
    // These three describe facts for the model checker, and belong to no rewrite.
    known.extend(["column", "carried", "asked"]);
    let mut missing =
        Vec::from_iter(crate::items::of_the_source().into_iter().filter(|name| !known.contains(&**name)));
    missing.extend(
        items::all().iter().filter(|entry| !entries.contains(entry.item)).map(|entry| entry.item.into()),
    );
    assert!(missing.is_empty(), "{missing:?}");
}
