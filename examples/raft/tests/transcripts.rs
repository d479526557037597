//! Transcript tests of Raft. `ANABRANCH_UPDATE=1` updates the transcripts.

use raft::raft::protocol;

#[test]
fn a_leader_crashes() {
    anabranch::transcript::check(protocol(), "tests/leader_crashes.transcript");
}

#[test]
fn a_server_lags_behind() {
    anabranch::transcript::check(protocol(), "tests/lagging.transcript");
}
