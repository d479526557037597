//! Unit tests of the functions that the rules call, and transcripts for orders of events that the simulator rarely
//! generates.

use anabranch::Bytes;
use anabranch::core::id::Req;
use anabranch_log::steps::{AppendRequest, Entry, admit, first_missing, kth_largest, truncate_response};
use std::sync::Arc;

fn ask(number: u64, epoch: u64, at: Option<u64>) -> AppendRequest {
    (Req { session: 1, number }, epoch, at, vec![Bytes::from("x")])
}

#[test]
fn appends_of_one_tick_are_numbered_and_fenced_in_their_order() {
    let asks =
        vec![ask(1, 2, None), ask(2, 3, Some(6)), ask(3, 2, None), ask(4, 3, Some(6)), ask(5, 3, Some(7))];
    let admitted = admit(5, 2, asks);
    let brief: Vec<(u64, u64, u64)> =
        admitted.iter().map(|(req, at, entry)| (req.number, *at, entry.epoch)).collect();
    assert_eq!(brief, [(1, 5, 2), (2, 6, 3), (5, 7, 3)]);
}

#[test]
fn no_two_writers_begin_the_same_epoch() {
    let begin = |number, at| (Req { session: 1, number }, 3, Some(at), Vec::new());
    let admitted = admit(5, 2, vec![begin(1, 0), begin(2, 6)]);
    assert_eq!(admitted.iter().map(|(req, ..)| req.number).collect::<Vec<_>>(), [1]);
}

#[test]
fn first_missing_skips_consecutive_offsets() {
    assert_eq!(first_missing(4, &[4, 5, 6]), 7);
    assert_eq!(first_missing(4, &[1, 4, 5, 7]), 6);
    assert_eq!(first_missing(4, &[5]), 4);
    assert_eq!(first_missing(4, &[]), 4);
}

#[test]
fn an_answer_ends_where_the_next_one_begins() {
    let entry = |bytes: usize| {
        let records = Arc::new(vec![Bytes::from(vec![0; bytes])]);
        Entry { req: Req::default(), epoch: 0, records }
    };
    let large = vec![(3, entry(3 << 20)), (4, entry(3 << 20)), (6, entry(1))];
    let (next, entries) = truncate_response(9, large);
    assert_eq!((next, entries.len()), (6, 2));
    // A response has at least one entry, or readers could never advance.
    let (next, entries) = truncate_response(9, vec![(3, entry(9 << 20))]);
    assert_eq!((next, entries.len()), (9, 1));
    assert_eq!(truncate_response(9, Vec::new()), (9, Vec::new()));
}

#[test]
fn kth_largest_counts_from_one() {
    assert_eq!(kth_largest(2, &[3, 5, 9]), 5);
    assert_eq!(kth_largest(2, &[9]), 0);
}

#[test]
fn a_fence_that_is_proposed_again_keeps_older_votes_out() {
    anabranch::transcript::check(anabranch_log::log::protocol(), "tests/fence.transcript");
}

#[test]
fn a_leader_hears_of_a_later_one_when_a_writer_is_further() {
    anabranch::transcript::check(anabranch_log::log::protocol(), "tests/stale.transcript");
}

#[test]
fn a_repeated_trim_waits_for_a_majority_with_its_own_floor() {
    anabranch::transcript::check(anabranch_log::log::protocol(), "tests/trim.transcript");
}

#[test]
fn decisions_known_only_to_a_lost_disk_are_made_again() {
    anabranch::transcript::check(anabranch_log::log::protocol(), "tests/unsure.transcript");
}

#[test]
fn a_store_that_catches_up_leaves_the_leader_alone() {
    anabranch::transcript::check(anabranch_log::log::protocol(), "tests/slow.transcript");
}

#[test]
fn a_store_answers_no_reads_while_it_recovers() {
    anabranch::transcript::check(anabranch_log::log::protocol(), "tests/forgotten.transcript");
}

#[test]
fn only_what_is_lost_is_written_again() {
    anabranch::transcript::check(anabranch_log::log::protocol(), "tests/poll.transcript");
}
