//! Switches off one stage of the comparison at a time, for each wrong protocol that the tests know.
//!
//! A stage that finds no protocol alone, here or among the `mutants` or in a test of its own, should be deleted.

use crate::items::{self, Forced};
use crate::pinned::{self, parse};
use anabranch_campaigns::mutants::Finders;
use anabranch_lang::ir::Protocol;
use anabranch_verifier::equivalence::comparison::{Options, of_sources};
use anabranch_verifier::eval::Items;
use anyhow::Result;

/// Each wrong protocol, after its name and its original.
fn known() -> Result<Vec<(String, Protocol, Protocol)>> {
    let mut all = Vec::new();
    for entry in pinned::read(include_str!("../programs.md"))? {
        if let Some(wrong) = &entry.wrong {
            all.push((entry.title.clone(), parse(&entry.program)?, parse(wrong)?));
        }
    }
    for entry in items::all().into_iter().filter(|entry| matches!(entry.forced, Forced::Differs(_))) {
        let base = parse(&entry.text())?;
        all.extend(entry.rewrite(&base, true).ok().map(|forced| (entry.item.to_owned(), base, forced)));
    }
    for pair in anabranch_campaigns::pairs::all().into_iter().filter(|pair| !pair.correct) {
        let [base, derived] = [pair.base, pair.derived].map(|text| parse(&format!("protocol p;\n{text}")));
        all.push((pair.name.to_owned(), base?, derived?));
    }
    Ok(all)
}

/// Prints a line for each wrong protocol, and then for each stage.
pub fn ablate(print: &mut dyn FnMut(String)) -> Result<()> {
    let mut finders = Finders::default();
    for (name, base, wrong) in known()? {
        let compare = |options: &Options| of_sources(&base, &wrong, &Items::default(), options);
        let found =
            compare(&Options::default()).map(|checked| finders.add(&checked, &Options::default(), &compare));
        print(format!("{name}: {}", found.unwrap_or_else(|error| error.to_string())));
    }
    print(finders.to_string());
    Ok(())
}
