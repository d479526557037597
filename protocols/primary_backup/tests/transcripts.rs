//! How a backup takes over, as a script with recorded behaviour. `ANABRANCH_UPDATE=1` records anew.

use anabranch_primary_backup::primary_backup::protocol;

#[test]
fn takeover() {
    anabranch::transcript::check(protocol(), "tests/takeover.transcript");
}

#[test]
fn a_slot_that_was_won_early_waits_for_who_joins() {
    anabranch::transcript::check(protocol(), "tests/early.transcript");
}

#[test]
fn an_image_has_all_that_an_earlier_primary_answered() {
    anabranch::transcript::check(protocol(), "tests/inherited.transcript");
}
