//! A poll whose votes are collected on a separate node.

anabranch::protocol! {
    /// A vote may reach the collector before the message that opens its poll.
    protocol keeping;
    role opener;
    role collector;
    role voter;
    require collector.len() == 1;
    request poll(question: u64) -> (votes: u64) at opener;
    message vote_please(id: Id, question: u64) to voter;
    message opened(id: Id, req: Req) to collector;
    message vote(id: Id, by: voter) to collector;
    at opener {
        event open(id: Id, req: Req, question: u64);
        open(unique(), req, q) <= poll(req, q);
        on open(id, req, q) {
            vote_please(id, q) @ v <~ voter(v);
            opened(id, req) @ c <~ collector(c);
        }
    }
    at voter {
        vote(id, me) @ c <~ vote_please(id, _), collector(c);
    }
    at collector {
        table polls(id: Id => req: Req);
        table votes(id: Id, by: voter);
        polls(id, req) <= opened(id, req);
        votes(id, v) <= vote(id, v);
        view tally(id => count(v)) <= votes(id, v);
        view full(id, n) <= tally(id, n), if n == voter.len();
        reply poll(req, n) <~ new (full(id, n), polls(id, req));
    }
}

// The variants that `build.rs` derives from this protocol.
include!(concat!(env!("OUT_DIR"), "/poll.rs"));
