//! A seeded sample of the random campaign. `docs/internals/rewrites.md` has the results of a longer one.

use anabranch_soundness::campaign::{Outcome, Report};

#[test]
#[ignore = "takes a minute"]
fn random_programs_are_rewritten_correctly() {
    let mut report = Report::default();
    (0..300).for_each(|seed| report.run(seed));
    assert!(report.wrong.is_empty(), "{}", report.wrong.join("\n\n"));
    for rewrite in
        ["independent", "functional", "monotone", "state_machine", "cohash", "partial", "carry", "naming"]
    {
        assert!(
            report.outcomes[rewrite].contains_key(&Outcome::Matched),
            "`{rewrite}` was never compared:\n{report}"
        );
    }
}
