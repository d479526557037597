//! Transcript tests of the counter. `ANABRANCH_UPDATE=1` updates the transcripts.

use replicated_counter::replicated_counter::protocol;

#[test]
fn loss_and_retry() {
    anabranch::transcript::check(protocol(), "tests/loss_and_retry.transcript");
}

#[test]
fn leader_crash() {
    anabranch::transcript::check(protocol(), "tests/leader_crash.transcript");
}
