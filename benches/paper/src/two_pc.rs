//! Two-phase commit. A benchmark, not for deployment: it has no aborts, timeouts or recovery.
//!
//! The program in the paper (Chu et al., SIGMOD 2024) appends records to a file that it never syncs. Here these records
//! are durable events, which are not written when durability is off.

anabranch::protocol! {
    /// A benchmark, not for deployment. Every transaction commits, and the response follows the last acknowledgement.
    protocol paper_two_pc;

    role coordinator;
    role participant;

    request transact(payload: Bytes) -> (payload: Bytes) at coordinator;
    message prepare(from: coordinator, req: Req, payload: Bytes) to participant;
    message vote(req: Req, payload: Bytes, by: participant) to coordinator;
    message commit(from: coordinator, req: Req, payload: Bytes) to participant;
    message ack(req: Req, payload: Bytes, by: participant) to coordinator;

    at coordinator {
        // --- Phase 1: prepare, and commit once all have voted ---
        event begin(req, payload) <= transact(req, payload);
        prepare(me, req, payload) @ p <~ begin(req, payload), participant(p);

        table votes(req: Req, payload: Bytes, by: participant);
        durable event decided(req: Req, payload: Bytes);
        votes(req, payload, by) <= vote(req, payload, by);
        view vote_count(req, payload => count(by)) <= votes(req, payload, by);
        view all_voted(req, payload) <= vote_count(req, payload, n), if n == participant.len();
        on new all_voted(req, payload) {
            decided(req, payload) <=;
            commit(me, req, payload) @ p <~ participant(p);
            votes(req, payload, _) <-;
        }

        // --- Phase 2: collect acknowledgements ---
        table acks(req: Req, payload: Bytes, by: participant);
        durable event ended(req: Req);
        acks(req, payload, by) <= ack(req, payload, by);
        view ack_count(req, payload => count(by)) <= acks(req, payload, by);
        view all_acked(req, payload) <= ack_count(req, payload, n), if n == participant.len();
        on new all_acked(req, payload) {
            ended(req) <=;
            reply transact(req, payload) <~;
            acks(req, payload, _) <-;
        }
    }

    at participant {
        durable event prepared(req: Req, payload: Bytes);
        on prepare(from, req, payload) {
            prepared(req, payload) <=;
            vote(req, payload, me) @ from <~;
        }

        durable event committed(req: Req, payload: Bytes);
        on commit(from, req, payload) {
            committed(req, payload) <=;
            ack(req, payload, me) @ from <~;
        }
    }
}
