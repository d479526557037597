//! Transcript tests of CRAQ. `ANABRANCH_UPDATE=1` updates the transcripts.

use anabranch_protocols::craq::craq::protocol;

#[test]
fn writes_and_reads() {
    anabranch::transcript::check(protocol(), "craq/tests/writes_and_reads.transcript");
}
