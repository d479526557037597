//! `paper_paxos_searched`: paper_paxos, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. split_message: `phase2b` to proposer is sent as `phase2b_2` if `ballot < top`
//!    - guard: every reader of `phase2b` tests `ballot < top` or its opposite
//!
//! 2. independent: split proposer_phase2b off proposer
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - nothing-crosses: neither part reads what the other derives
//!    - own-inputs: no input is read by both parts
//!    - durable: `top` is lost in a crash, so the parts share fate
//!
//! 3. functional: split proposer_phase2a off proposer
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - passive: the new part has no inputs, so it does nothing before the role starts
//!    - independent: facts cross the split in one direction only
//!    - one-atom: each rule that depends on a crossing fact reads only that fact
//!    - head: each such rule derives an event, a message or a response
//!    - durable: `top` is lost in a crash, so the parts share fate
//!
//! 4. partial with sealing: partition acceptor, phase2a by cell_of(slot)
//!    - independent: the sequencer holds `phase1a`, `promised`, `raised`, and reads nothing that is stored in
//!      partitions
//!    - replicated: partitions read `promised`, which only grows, and never change it
//!    - outputs: on `raised` each partition updates its own rows; only `forget` affects durable state
//!    - fate: queued, frozen and copied state is volatile, so the sequencer and the partitions share fate
//!    - aggregate: `reports` combined from the partial results of all partitions before anything is sent
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `phase2a` by cell_of(slot)
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!
//! 5. dependencies: partition proposer_phase2b, phase2b by (ballot, slot)
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `phase2b` by (ballot, slot)
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `accepts` is lost in a crash, so the partitions of an instance share fate
//!
//! Assumptions (not checked from the rules):
//!
//! - `cell_of` is pure, and does not panic

anabranch::protocol! {
    /// A benchmark, not for deployment. Replicas execute writes to one register, in the leader's order.
    protocol paper_paxos_searched;
    use crate::paxos::{WINDOW, cell_of};
    use crate::register::Register;

    role proposer, shares fate;
    role acceptor, partitioned, shares fate;
    role replica;
    role proposer_phase2b of proposer, partitioned, shares fate;
    role proposer_phase2a of proposer, shares fate;
    /// Holds what all partitions of `acceptor` share, and takes what changes it in order.
    role acceptor_sequencer of acceptor, shares fate;

    type Ballot = (u64, proposer);
    type Value = Option<(Req, Bytes)>;

    require proposer.len() == 2;

    request write(payload: Bytes) -> (previous: Bytes) at proposer, resend;
    message heartbeat(ballot: Ballot, beat: u64) to proposer;
    message phase1a(ballot: Ballot) to acceptor_sequencer;
    message phase1b(ballot: Ballot, by: acceptor, votes: u64) to proposer;
    message old_vote(ballot: Ballot, by: acceptor, slot: u64, voted: Ballot, value: Value) to proposer;
    message phase2a(ballot: Ballot, slot: u64, value: Value) to acceptor routed by cell_of(slot);
    message phase2b(ballot: Ballot, slot: u64, value: Value, by: acceptor,
            top: Ballot) to proposer_phase2b routed by (ballot, slot);
    message chosen(slot: u64, value: Value) to replica;
    message phase2b_2(ballot: Ballot, slot: u64, value: Value, by: acceptor, top: Ballot) to proposer;
    message propose_to_proposer_phase2a(ballot: Ballot, slot: u64, value: Value) to proposer_phase2a;
    /// A step is to be decided: keep what comes.
    message acceptor_sequencer_freeze(number: u64) to acceptor routed to all, once;
    message acceptor_sequencer_frozen(number: u64, part: u64) to acceptor_sequencer, once;
    /// A step was decided; so many rows come with it.
    message acceptor_sequencer_apply(number: u64, size: u64) to acceptor routed to all, once;
    /// A partition has applied a step; so many parts come with it.
    message acceptor_sequencer_done(number: u64, part: u64, size: u64) to acceptor_sequencer, once;
    message acceptor_sequencer_thaw(number: u64, part: u64) to acceptor routed to part, once;
    message promised_step_rows(number: u64, ballot: Ballot) to acceptor routed to all, once;
    message raised_seen_step_rows(number: u64, b: Ballot) to acceptor routed to all, once;
    message reports_part_rows(number: u64, part: u64, b: Ballot, count: u64) to acceptor_sequencer, once;

    at proposer {
        var top(ballot: Max<Ballot>);
        var heard(beat: Max<(Ballot, u64)>);
        timer pulse(b: Ballot) every 500ms while leading(b);
        heartbeat(b, beat.1 + 1) @ p <~ pulse(b), heard(beat), proposer(p);
        heard((b, n)) <= heartbeat(b, n);
        top(b) <= heartbeat(b, _);
        event preempted(p) <= phase2b_2(b, _, _, _, p), if b < p;
        top(b) <= preempted(b);

        timer silence(beat: (Ballot, u64)) every 5s jitter 1s while heard(beat);
        event campaign(ballot: Ballot);
        campaign((1, me)) <= start(_), if me.index() == 0;
        campaign((t.0 + 1, me)) <= silence(_), old top(t);
        top(b) <= campaign(b);
        phase1a(b) @ a <~ campaign(b), acceptor(a);

        table promises(ballot: Ballot, by: acceptor => votes: u64);
        promises(b, a, n) <= phase1b(b, a, n);

        table past(ballot: Ballot, by: acceptor, slot: u64, voted: Ballot, value: Value);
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

        event numbered(index(req), req) <= write(req, _);
        event batch(max(i)) <= numbered(i, _);
        propose(b, n + i, Some((req, payload))) <= write(req, payload), numbered(i, req), top(b), next(b, n);
        next(b, n + i + 1) <+ batch(i), top(b), next(b, n);
        redirect write(req, b.1) <~ write(req, _), top(b), !next(b, _);
        propose_to_proposer_phase2a(ballot, slot, value) @ me <~ propose(ballot, slot, value);
    }

    at acceptor {
        table ring(cell: u64, vote: Max<(u64, Ballot, Value)>);
        event applied_step(number: u64);
        var promised(ballot: Max<Ballot>);
        event raised_seen(b: Ballot);
        event report(b, cell, vote) <= raised_seen(b), ring(cell, vote);
        event reports(b => count(cell)) <= report(b, cell, _);
        old_vote(b, me, vote.0, vote.1, vote.2) @ b.1 <~ report(b, _, vote);

        event phase2a_now(ballot: Ballot, slot: u64, value: Value);
        on phase2a_now(b, slot, v), promised(p), if b >= p {
            ring(cell_of(slot), (slot, b, v)) <=;
            phase2b(b, slot, v, me, p) @ b.1 <~;
        }

        phase2b_2(b, slot, v, me, p) @ b.1 <~ phase2a_now(b, slot, v), promised(p), if b < p;

        var frozen_at(number: Max<u64>);
        frozen_at(n) <= acceptor_sequencer_freeze(n);
        acceptor_sequencer_frozen(n, partition) @ me <~ acceptor_sequencer_freeze(n);

        table acceptor_sequencer_expected(number: u64, size: u64);
        acceptor_sequencer_expected(n, k) <= acceptor_sequencer_apply(n, k);

        view acceptor_sequencer_whole(number: u64);
        var thawed_to(number: Max<u64>);
        table promised_step_kept(number: u64, ballot: Ballot);
        view promised_here(number: u64 => size: u64);
        table phase2a_now_late(ballot: Ballot, slot: u64, value: Value);
        table raised_seen_step_kept(number: u64, b: Ballot);
        view raised_seen_here(number: u64 => size: u64);
        acceptor_sequencer_whole(n) <= acceptor_sequencer_expected(n, k),
            if (promised_here[n].unwrap_or(0) + raised_seen_here[n].unwrap_or(0)) == k;
        applied_step(n) <= new acceptor_sequencer_whole(n);
        acceptor_sequencer_expected(n, _) <- applied_step(n);

        event reports_sent(number: u64 => size: u64);
        acceptor_sequencer_done(n, partition, reports_sent[n].unwrap_or(0)) @ me <~ applied_step(n);
        acceptor_sequencer_thaw(n, partition) @ me <~ applied_step(n);
        thawed_to(n + 1) <= acceptor_sequencer_thaw(n, _);
        promised_step_kept(n, ballot) <= promised_step_rows(n, ballot);
        promised_here(n, count()) <= promised_step_kept(n, ballot);
        promised(ballot) <= applied_step(n), promised_step_kept(n, ballot);
        promised_step_kept(n, _) <- applied_step(n);
        phase2a_now(ballot, slot, value) <= phase2a(ballot, slot, value), old frozen_at(f), old thawed_to(t),
            if t > f;
        phase2a_now_late(ballot, slot, value) <= phase2a(ballot, slot, value), old frozen_at(f),
            old thawed_to(t), if t <= f;
        on acceptor_sequencer_thaw(f, _), frozen_at(f), phase2a_now_late(ballot, slot, value) {
            phase2a_now(ballot, slot, value) <+;
            phase2a_now_late(ballot, slot, value) <-;
        }

        raised_seen_step_kept(n, b) <= raised_seen_step_rows(n, b);
        raised_seen_here(n, count()) <= raised_seen_step_kept(n, b);
        raised_seen(b) <= applied_step(n), raised_seen_step_kept(n, b);
        raised_seen_step_kept(n, _) <- applied_step(n);
        reports_part_rows(n, partition, b, count) @ me <~ applied_step(n), reports(b, count);
        reports_sent(n, count()) <= applied_step(n), reports(b, count);
    }

    at replica {
        machine state(slot: u64, value: Value) -> (done: Value) = Sessions<Register>;
        state(slot, v) <= chosen(slot, v);
        reply write(req, previous) <~ state.done(slot, Some((req, previous))), if replica.at(slot) == me;

        ghost table learned(slot: u64, value: Value);
        learned(slot, v) <= chosen(slot, v);
    }

    at proposer_phase2b {
        table accepts(ballot: Ballot, slot: u64, value: Value, by: acceptor);
        accepts(b, slot, v, a) <= phase2b(b, slot, v, a, p), if b >= p;
        view tally(b, slot, v => count(a)) <= accepts(b, slot, v, a);
        view accepted(b, slot, v) <= tally(b, slot, v, n), if n == acceptor.len();
        on new accepted(b, slot, v) {
            chosen(slot, v) @ r <~ replica(r);
            accepts(b, slot, v, _) <-;
        }
    }

    at proposer_phase2a {
        phase2a(b, slot, v) @ a <~ propose_to_proposer_phase2a(b, slot, v), acceptor(a);
    }

    at acceptor_sequencer {
        var promised(ballot: Max<Ballot>);
        event decide(number: u64);
        event complete_2(number: u64);
        event phase1a_now(ballot: Ballot);
        promised(b) <= phase1a_now(b);
        event raised(b) <= phase1a_now(b), promised(b), old promised(p), if p < b;

        view reports_total(step_number: u64, b: Ballot => count: u64);
        table reports_parts(step_number: u64, part_of: u64, b: Ballot, count: u64);
        table due_1(step_number: u64, kept_0: Ballot);
        phase1b(b, me, reports_total[step_number, b].unwrap_or(0)) @ b.1 <~ complete_2(step_number),
            due_1(step_number, b);
        reports_total(step_number, b, sum(count_2)) <= reports_parts(step_number, _, b, count_2);
        due_1(step_number, b) <= decide(step_number), raised(b);
        due_1(step_number, _) <- complete_2(step_number);

        var acceptor_sequencer_step(number: u64) = 0;
        table acceptor_sequencer_asked(number: u64);
        view call_step(number: u64);
        view no_step(number: u64);
        no_step(n) <= acceptor_sequencer_step(n), !acceptor_sequencer_asked(_);
        on new call_step(n) {
            acceptor_sequencer_step(n + 1) <+;
            acceptor_sequencer_asked(n + 1) <+;
            acceptor_sequencer_freeze(n + 1) @ me <~;
        }

        acceptor_sequencer_asked(0) <= start(_);
        acceptor_sequencer_asked(n) <- complete_2(n);

        table acceptor_sequencer_cold(number: u64, part: u64);
        acceptor_sequencer_cold(n, i) <= acceptor_sequencer_frozen(n, i), acceptor_sequencer_asked(n);
        view acceptor_sequencer_freezing_voters(n_2 => count(m)) <= acceptor_sequencer_cold(n_2, m);
        view acceptor_sequencer_all_cold(n_2) <= acceptor_sequencer_freezing_voters(n_2, n),
            if n >= acceptor.partitions();
        decide(n) <= new acceptor_sequencer_all_cold(n);
        acceptor_sequencer_cold(n, _) <- decide(n);

        table acceptor_sequencer_reported(number: u64, part: u64, size: u64);
        view acceptor_sequencer_full(number: u64, part: u64);
        event promised_out(number: u64, ballot: Ballot);
        event promised_sent(number: u64 => size: u64);
        table phase1a_now_waits(ballot: Ballot);
        event raised_seen_out(number: u64, b: Ballot);
        event raised_seen_sent(number: u64 => size: u64);
        acceptor_sequencer_apply(n,
                (promised_sent[n].unwrap_or(0) + raised_seen_sent[n].unwrap_or(0))) @ me <~ decide(n);
        acceptor_sequencer_apply(n,
                (promised_sent[n].unwrap_or(0) + raised_seen_sent[n].unwrap_or(0))) @ me <~ start(_),
            let n = 0u64;
        acceptor_sequencer_reported(n, i, k) <= acceptor_sequencer_done(n, i, k);

        view reports_here(number: u64, part: u64 => size: u64);
        acceptor_sequencer_full(n, i) <= acceptor_sequencer_reported(n, i, k),
            if reports_here[n, i].unwrap_or(0) == k;
        view acceptor_sequencer_applying_voters(n_2 => count(m)) <= acceptor_sequencer_full(n_2, m);
        view acceptor_sequencer_all_full(n_2) <= acceptor_sequencer_applying_voters(n_2, n),
            if n >= acceptor.partitions();
        complete_2(n) <= new acceptor_sequencer_all_full(n);
        acceptor_sequencer_reported(n, ..) <- complete_2(n);
        promised_out(n, ballot) <= decide(n), new promised(ballot);
        promised_out(0, ballot) <= start(_), promised(ballot);
        promised_sent(n, count()) <= promised_out(n, ballot);
        promised_step_rows(n, ballot) @ me <~ promised_out(n, ballot);
        phase1a_now_waits(ballot) <= phase1a(ballot);
        call_step(n) <= phase1a_now_waits(_), no_step(n);
        on decide(_), phase1a_now_waits(ballot) {
            phase1a_now(ballot) <=;
            phase1a_now_waits(ballot) <-;
        }

        raised_seen_out(n, b) <= decide(n), raised(b);
        raised_seen_sent(n, count()) <= raised_seen_out(n, b);
        raised_seen_step_rows(n, b) @ me <~ raised_seen_out(n, b);
        reports_parts(n, i, b, count) <= reports_part_rows(n, i, b, count);
        reports_parts(n, ..) <- complete_2(n);
        reports_here(n, i, count()) <= reports_parts(n, i, b, count);
    }

    never disagreement(slot) <= learned(slot, a) at _, learned(slot, b) at _, if a != b;
}
