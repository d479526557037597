//! Transcript tests of a shard. `ANABRANCH_UPDATE=1` updates the transcripts.

use job_queue::job_queue::protocol;

#[test]
fn a_job_fails_and_dies() {
    anabranch::transcript::check(protocol(), "tests/fails_and_dies.transcript");
}

#[test]
fn delays_and_crashes() {
    anabranch::transcript::check(protocol(), "tests/delays_and_crashes.transcript");
}
