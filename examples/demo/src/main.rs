//! The protocol that `cargo demo` scales: a copy of the library's two-phase commit, which a test keeps equal.

anabranch_cli::main!(two_pc::protocol());

use anabranch::Bytes;

/// The application's hook that decides a participant's vote. This one rejects payloads that start with `no`.
pub fn acceptable(payload: &Bytes) -> bool {
    !payload.starts_with(b"no")
}

anabranch::protocol! {
    /// Two-phase commit, presumed abort: only yes votes and commit decisions reach the disk.
    protocol two_pc;
    use crate::acceptable;                          // fn(&Bytes) -> bool, pure

    role coordinator;
    role participant;
    // How long the coordinator waits for votes before it aborts.
    param patience: Duration = 500ms;

    request commit(payload: Bytes) -> (committed: bool) at coordinator;
    message prepare(from: coordinator, txn: Id, payload: Bytes) to participant;
    message vote(txn: Id, by: participant, yes: bool) to coordinator;
    message decide(from: coordinator, txn: Id, commit: bool) to participant;
    message ack(txn: Id, by: participant) to coordinator;
    // A prepared participant asks for the decision.
    message inquire(txn: Id, by: participant) to coordinator;

    at coordinator {
        // --- Phase 1: prepare and collect votes ---
        table active(txn: Id => req: Req);            // lost in a crash: presumed aborted
        table yes(txn: Id, by: participant);
        event begin(txn: Id, req: Req, payload: Bytes);
        event end(txn: Id, ok: bool);
        timer vote_timeout(txn: Id) after patience while active(txn, _);

        // Each attempt gets a fresh transaction id, so that it cannot be confused with an earlier attempt's decision.
        begin(unique(), req, payload) <= commit(req, payload);
        on begin(txn, req, payload) {
            active(txn, req) <=;
            prepare(me, txn, payload) @ p <~ participant(p);
        }

        // Count votes only while the transaction is active. After a crash or an abort, they must not revive it.
        yes(txn, by) <= vote(txn, by, true), active(txn, _);
        use module quorum(yes, participant, (txn), unanimous, enough = participant.len());

        // --- Phase 2: decide ---
        // Commit if all vote yes. Abort on a no vote or a timeout.
        end(txn, true) <= new unanimous(txn);
        end(txn, false) <= vote(txn, _, false), active(txn, _);
        end(txn, false) <= vote_timeout(txn), !unanimous(txn);
        event decided(txn, ok, req) <= end(txn, ok), active(txn, req);
        on decided(txn, ok, req) {
            owed(txn, p) <= participant(p), if ok;
            decide(me, txn, ok) @ p <~ participant(p);
            reply commit(req, ok) <~;
            active(txn, _) <-;
            yes(txn, _) <-;
        }

        ghost table refused(txn: Id);                 // for the invariant only
        refused(txn) <= end(txn, false);

        // --- Recovery ---
        // The durable table `owed` is the commit record, with a row for each participant that has not acknowledged.
        // `commit_timer` is its retry timer.
        use module retry((txn: Id, to: participant), owed, commit_timer, done = ack);
        decide(me, txn, true) @ p <~ commit_timer(txn, p);

        // Respond to participants in doubt: without a commit record, presume abort. An inquiry about an active
        // transaction gets no response, and the participant asks again.
        event inquiry(txn, p) <= inquire(txn, p), !active(txn, _);
        decide(me, txn, true) @ p <~ inquiry(txn, p), owed(txn, p);
        decide(me, txn, false) @ p <~ inquiry(txn, p), !owed(txn, p);
    }

    at participant {
        durable table prepared(txn: Id => from: coordinator, payload: Bytes);
        durable event applied(txn: Id, payload: Bytes); // delivered to the application
        // Fires while a prepared transaction is in doubt, to ask the coordinator.
        timer inquiry_timer(txn: Id, c: coordinator) every 500ms..10s while prepared(txn, c, _);

        // --- Phase 1: vote ---
        on prepare(c, txn, payload), let ok = acceptable(&payload) {
            prepared(txn, c, payload) <= if ok;
            vote(txn, me, ok) @ c <~;
        }

        // --- Phase 2: apply the decision ---
        on decide(_, txn, commit), prepared(txn, _, payload) {
            applied(txn, payload) <= if commit;
            prepared(txn, ..) <-;
        }
        ack(txn, me) @ c <~ decide(c, txn, true);     // also for a transaction that was applied earlier
        inquire(txn, me) @ c <~ inquiry_timer(txn, c);

        ghost table done(txn: Id);                    // for the invariant only
        done(txn) <= applied(txn, _);
    }

    // Atomicity: no transaction is both applied and aborted.
    never split(txn) <= done(txn) at _, refused(txn) at _;
}
