//! Independent Raft groups give the responses of one group.

use crate::raft_sharded::raft_sharded;
use anabranch_verifier::equivalence::comparison::{Judgement, Options, of_compiled};

#[test]
fn sharded_raft_matches_the_original() {
    let options = Options { scripts: Some(8), ..Options::default() };
    let checked =
        of_compiled(raft::raft::protocol(), raft_sharded::protocol(), &Default::default(), &options).unwrap();
    assert_eq!(checked.judgement(), Judgement::Matched, "{checked}");
    assert!(checked.to_string().contains("histories of concurrent clients"), "{checked}");
}
