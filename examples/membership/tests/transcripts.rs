//! Transcript test of suspicion and refutation. `ANABRANCH_UPDATE=1` updates the transcript.

#[test]
fn a_member_is_suspected_and_objects() {
    anabranch::transcript::check(membership::membership::protocol(), "tests/objects.transcript");
}
