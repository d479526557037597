//! Transcript test of the calls and their retries. `ANABRANCH_UPDATE=1` updates the transcript.

#[test]
fn a_receiver_that_is_down() {
    anabranch::transcript::check(webhooks::protocol(), "tests/receiver_down.transcript");
}
