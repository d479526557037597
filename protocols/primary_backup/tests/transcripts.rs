//! Transcript tests of failover and joining. `ANABRANCH_UPDATE=1` updates the transcripts.

use anabranch_protocols::primary_backup::primary_backup::protocol;

#[test]
fn takeover() {
    anabranch::transcript::check(protocol(), "primary_backup/tests/takeover.transcript");
}

#[test]
fn a_slot_committed_out_of_order_waits_for_a_joining_server() {
    anabranch::transcript::check(protocol(), "primary_backup/tests/early.transcript");
}

#[test]
fn a_snapshot_has_all_commands_that_an_earlier_primary_acknowledged() {
    anabranch::transcript::check(protocol(), "primary_backup/tests/inherited.transcript");
}
