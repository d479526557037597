//! `split_message`, and the search that needs it.

use crate::rewrites::relaxed::{accepted, protocol, refused};
use crate::rewrites::search::search;
use anabranch_rewriter::plan::{self, file};

pub(crate) const VOTES: &str = "protocol votes;
role front;
role tally;
request cast(b: u64, p: u64) -> () at front;
request top() -> (p: u64) at tally;
request has(b: u64) -> (yes: bool) at tally;
message vote(b: u64, p: u64) to tally;
at front {
    vote(b, p) @ t <~ cast(_, b, p), tally(t);
    reply cast(req) <~ cast(req, ..);
}
at tally {
    var outbid(p: Max<u64>);
    table votes(b: u64 => yes: bool);
    outbid(p) <= vote(b, p), if b < p;
    votes(x, true) <= vote(x, y), if y <= x;
    reply top(req, p) <~ top(req), outbid(p);
    reply has(req, votes[b].is_some()) <~ has(req, b);
}";

const PLAN: &str = "name = 's'\n[[step]]\nrewrite = 'split_message'\nrole = 'tally'\nmessage = 'vote'\ninto = 'low'\nmove = ['outbid']";

#[test]
fn the_sender_tests_the_guard_and_the_readers_can_part() {
    let text = accepted(VOTES, PLAN, "split_message.guard");
    for rule in [
        "vote(b, p) @ t <~ cast(_, b, p), tally(t), if !(b < p);",
        "low(b, p) @ t <~ cast(_, b, p), tally(t), if b < p;",
        "outbid(p) <= low(b, p)",
    ] {
        assert!(text.contains(rule), "{rule}\n{text}");
    }
    let apart = format!(
        "{PLAN}\n[[step]]\nrewrite = 'independent'\nrole = 'tally'\npart = 'other'\nmove = ['votes', 'has']"
    );
    accepted(VOTES, &apart, "split_message.guard");
    let written = plan::parse(PLAN).unwrap();
    assert_eq!(plan::parse(&file::write(&written)).unwrap().steps[0].rewrite, written.steps[0].rewrite);
    let local = plan::apply(&protocol(VOTES), &written).unwrap().local_steps();
    assert_eq!(Vec::from_iter(local.iter().map(|step| &*step.role)), ["front", "tally"]);
}

#[test]
fn a_sender_that_implies_a_side_is_not_copied() {
    let text = accepted(&VOTES.replace("tally(t);", "tally(t), if p > b;"), PLAN, "split_message.guard");
    assert!(text.contains("low(b, p) @ t <~") && !text.contains("vote(b, p) @ t <~"), "{text}");
}

#[test]
fn readers_in_one_block_are_separated() {
    let block = "on vote(b, p) {\noutbid(p) <= if b < p;\nvotes(b, true) <= if b >= p; }";
    let text = VOTES
        .replace("outbid(p) <= vote(b, p), if b < p;", block)
        .replace("votes(x, true) <= vote(x, y), if y <= x;", "");
    assert!(accepted(&text, PLAN, "split_message.guard").contains("outbid(p) <= low(b, p), if b < p;"));
    refused(&text, ("votes(b, true)", "votes(b - 1, true)"), PLAN, "split_message.block", "outbid(p) <= if");
}

#[test]
fn guards_are_opposite_total_and_about_the_message() {
    for (from, to) in [("y <= x", "y >= x"), (", if y <= x", ""), ("b < p", "b <= p")] {
        refused(VOTES, (from, to), PLAN, "split_message.guard", "message vote");
    }
    for (low, high) in
        [("b - 1 < p", "y <= x - 1"), ("b < me.index()", "me.index() <= x"), ("f(b) < p", "y <= f(x)")]
    {
        let text = VOTES.replace("b < p", low).replace("role front;", "use crate::f; role front;");
        refused(&text, ("y <= x", high), PLAN, "split_message.guard", "message vote");
    }
}

#[test]
fn the_message_is_plain_and_its_senders_can_be_copied() {
    refused(VOTES, ("to tally;", "to tally, logged;"), PLAN, "split_message.plain", "message vote");
    refused(VOTES, ("if y <= x;", "if y <= x, !vote(0, 1);"), PLAN, "split_message.plain", "votes(x, true)");
    refused(
        VOTES,
        ("cast(_, b, p), tally(t)", "cast(_, b, _), tally(t), let p = random()"),
        PLAN,
        "split_message.sender",
        "random()",
    );
    refused(VOTES, ("vote(b, p) @ t", "vote(max(b), p) @ t"), PLAN, "split_message.sender", "max(b)");
}

#[test]
fn the_search_finds_the_collector_and_the_acceptors_of_paxos() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../benches/paper/src/paxos.rs");
    let found = search(&protocol(&std::fs::read_to_string(path).unwrap()), &Default::default(), |_| {});
    let text = file::write(&found.plan);
    for step in ["split_message", "independent", "\"partial\"\nrole = \"acceptor\""] {
        assert!(text.contains(step), "{step}\n{text}");
    }
}

#[test]
fn a_reader_may_forward_the_message() {
    let text = VOTES.replace("reply top(", "vote(p, b) @ me <~ vote(b, p), if b < p;\nreply top(");
    let text = accepted(&text, &PLAN.replace("'outbid'", "'outbid', 'vote'"), "split_message.guard");
    assert!(text.contains("<~ low(b, p)"), "{text}");
}

#[test]
fn an_error_in_a_sender_still_cancels_its_block() {
    let text = VOTES
        .replace("vote(b: u64, p: u64)", "vote(b: u64, p: Option<u64>)")
        .replace("outbid(p) <= vote(b, p), if b < p", "outbid(b) <= vote(b, p), if p.is_some()")
        .replace("if y <= x", "if y.is_none()")
        .replace("vote(b, p) @ t <~ cast(_, b, p), tally(t);", "table seen(b: u64);\non cast(_, b, _), tally(t), let p = b.checked_sub(1) {\nvote(b, p) @ t <~;\nseen(b) <=; }");
    accepted(&text, PLAN, "split_message.guard");
    refused(&text, ("vote(b, p) @ t", "vote(5 - b, p) @ t"), PLAN, "split_message.block", "vote(5 - b");
}
