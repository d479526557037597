//! Paxos with a stable leader. A benchmark, not for deployment: nothing is durable, so no node may restart, and a
//! command needs the votes of all acceptors.
//!
//! The published acceptors keep every vote. To bound memory, these keep a ring of [`WINDOW`] slots. A new leader proposes
//! only the last [`WINDOW`] slots again, since an earlier vote may have been overwritten.

/// The number of slots whose votes an acceptor keeps.
pub const WINDOW: u64 = 65_536;

/// The position of a slot in the ring.
pub fn cell_of(slot: u64) -> u64 {
    slot % WINDOW
}

anabranch::protocol! {
    /// A benchmark, not for deployment. Replicas execute writes to one register, in the leader's order.
    protocol paper_paxos;
    use crate::paxos::{WINDOW, cell_of};
    use crate::register::Register;

    type Ballot = (u64, proposer);
    type Value = Option<(Req, Bytes)>; // `None` fills a gap

    role proposer;
    role acceptor;
    role replica;
    require proposer.len() == 2;

    request write(payload: Bytes) -> (previous: Bytes) at proposer, resend;
    message heartbeat(ballot: Ballot, beat: u64) to proposer;
    message phase1a(ballot: Ballot) to acceptor;
    message phase1b(ballot: Ballot, by: acceptor, votes: u64) to proposer;
    message old_vote(ballot: Ballot, by: acceptor, slot: u64, voted: Ballot, value: Value) to proposer;
    message phase2a(ballot: Ballot, slot: u64, value: Value) to acceptor;
    message phase2b(ballot: Ballot, slot: u64, value: Value, by: acceptor, top: Ballot) to proposer;
    message chosen(slot: u64, value: Value) to replica;

    at proposer {
        // --- Leader election ---
        // Proposer 0 starts, and any proposer takes over when the heartbeats stop. `top` is the highest ballot seen.
        var top(ballot: Max<Ballot>);
        var heard(beat: Max<(Ballot, u64)>);
        timer pulse(b: Ballot) every 500ms while leading(b);
        timer silence(beat: (Ballot, u64)) every 5s jitter 1s while heard(beat);
        heartbeat(b, beat.1 + 1) @ p <~ pulse(b), heard(beat), proposer(p);
        heard((b, n)) <= heartbeat(b, n);
        top(b) <= heartbeat(b, _);
        event preempted(p) <= phase2b(b, _, _, _, p), if b < p;
        top(b) <= preempted(b);
        event campaign(ballot: Ballot);
        campaign((1, me)) <= start(_), if me.index() == 0;
        campaign((t.0 + 1, me)) <= silence(_), old top(t);
        top(b) <= campaign(b);
        phase1a(b) @ a <~ campaign(b), acceptor(a);

        // --- Phase 1: prepare and promise ---
        // A promise counts once all the earlier votes that it announces have arrived in `past`.
        table promises(ballot: Ballot, by: acceptor => votes: u64);
        table past(ballot: Ballot, by: acceptor, slot: u64, voted: Ballot, value: Value);
        promises(b, a, n) <= phase1b(b, a, n);
        past(b, a, slot, voted, v) <= old_vote(b, a, slot, voted, v);
        view arrived(b, a => count(slot)) <= past(b, a, slot, ..);
        view complete(b => count(a)) <= promises(b, a, n), if arrived[b, a].unwrap_or(0) == n;
        view leading(b) <= top(b), complete(b, n), if n >= acceptor.majority();
        view latest(b, slot => max(voted => v)) <= past(b, _, slot, voted, v);
        view last(b => max(slot)) <= past(b, _, slot, ..);

        event propose(ballot: Ballot, slot: u64, value: Value);
        table next(ballot: Ballot => slot: u64);
        on new leading(b), let end = last[b].map_or(0, |slot| slot + 1) {
            propose(b, slot, latest[b, slot].unwrap_or(None)) <=
                for slot in u64::saturating_sub(end, WINDOW)..end;
            next(b, end) <+;
        }

        // --- Phase 2: accept and vote ---
        event numbered(index(req), req) <= write(req, _);
        event batch(max(i)) <= numbered(i, _);
        propose(b, n + i, Some((req, payload))) <= write(req, payload), numbered(i, req), top(b), next(b, n);
        next(b, n + i + 1) <+ batch(i), top(b), next(b, n);
        redirect write(req, b.1) <~ write(req, _), top(b), !next(b, _);
        phase2a(b, slot, v) @ a <~ propose(b, slot, v), acceptor(a);

        table accepts(ballot: Ballot, slot: u64, value: Value, by: acceptor);
        accepts(b, slot, v, a) <= phase2b(b, slot, v, a, p), if b >= p;
        view tally(b, slot, v => count(a)) <= accepts(b, slot, v, a);
        view accepted(b, slot, v) <= tally(b, slot, v, n), if n == acceptor.len();
        on new accepted(b, slot, v) {
            chosen(slot, v) @ r <~ replica(r);
            accepts(b, slot, v, _) <-;
        }
    }

    at acceptor {
        var promised(ballot: Max<Ballot>);
        table ring(cell: u64, vote: Max<(u64, Ballot, Value)>);

        // --- Phase 1: promise ---
        promised(b) <= phase1a(b);
        event raised(b) <= phase1a(b), promised(b), old promised(p), if p < b;
        event report(b, cell, vote) <= raised(b), ring(cell, vote);
        event reports(b => count(cell)) <= report(b, cell, _);
        old_vote(b, me, vote.0, vote.1, vote.2) @ b.1 <~ report(b, _, vote);
        phase1b(b, me, reports[b].unwrap_or(0)) @ b.1 <~ raised(b);

        // --- Phase 2: vote ---
        on phase2a(b, slot, v), promised(p), if b >= p {
            ring(cell_of(slot), (slot, b, v)) <=;
            phase2b(b, slot, v, me, p) @ b.1 <~;
        }
        phase2b(b, slot, v, me, p) @ b.1 <~ phase2a(b, slot, v), promised(p), if b < p;
    }

    at replica {
        machine state(slot: u64, value: Value) -> (done: Value) = Sessions<Register>;
        state(slot, v) <= chosen(slot, v);
        reply write(req, previous) <~ state.done(slot, Some((req, previous))), if replica.at(slot) == me;

        ghost table learned(slot: u64, value: Value);
        learned(slot, v) <= chosen(slot, v);
    }

    never disagreement(slot) <= learned(slot, a) at _, learned(slot, b) at _, if a != b;
}
