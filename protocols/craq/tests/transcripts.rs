//! Transcript tests of CRAQ. `ANABRANCH_UPDATE=1` updates the transcripts.

use anabranch_craq::craq::protocol;

#[test]
fn writes_and_reads() {
    anabranch::transcript::check(protocol(), "tests/writes_and_reads.transcript");
}
