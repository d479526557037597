//! Voting. A benchmark, not for deployment: a lost message leaves its request without a response.

anabranch::protocol! {
    /// A benchmark, not for deployment. The leader responds once every participant has voted.
    protocol paper_voting;

    role leader;
    role participant;

    request propose(payload: Bytes) -> () at leader;
    message ask(from: leader, req: Req, payload: Bytes) to participant;
    message vote(req: Req, by: participant) to leader;

    at leader {
        event begin(req, payload) <= propose(req, payload);
        ask(me, req, payload) @ p <~ begin(req, payload), participant(p);

        table votes(req: Req, by: participant);
        votes(req, by) <= vote(req, by);
        view tally(req => count(by)) <= votes(req, by);
        view unanimous(req) <= tally(req, n), if n == participant.len();
        on new unanimous(req) {
            reply propose(req) <~;
            votes(req, _) <-;
        }
    }

    at participant {
        vote(req, me) @ from <~ ask(from, req, _);
    }
}
