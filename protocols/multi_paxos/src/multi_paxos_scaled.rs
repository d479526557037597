//! `multi_paxos_scaled`: multi_paxos, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. echo: split proxy off proposer
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, block, pure, answers)
//!    - independent: facts cross the split in one direction only
//!    - event: only `propose` crosses the split
//!    - key: every rule of the part concerns a single (b, slot)
//!    - echo: the part receives only responses to its own messages: phase2b, polled, stale
//!    - durable: `pre_vote_grants` is lost in a crash, so the parts share fate
//!
//! 2. partial with sealing: partition acceptor, phase2a by slot, poll by slot
//!    - independent: the sequencer holds `phase1a`, `recheck_promise`, `probe`, `adopt`, `announce_leader`,
//!      `pre_vote_request`, `rejoin_acceptor`, `confirm_read_index`, `seen_heartbeat`, `abstains`, `promised`,
//!      `floor`, `lost`, `back`, `alarm`, `recovery_timer`, `promise_request`, `promise_raised`, `recovering`,
//!      `rejoined`, `replaced`, and reads nothing that is stored in partitions
//!    - replicated: partitions read `promised`, `floor`, which only grows, and never change it
//!    - outputs: on `promise_raised` each partition updates its own rows; only `forget` affects durable state
//!    - fate: queued, frozen and copied state is volatile, so the sequencer and the partitions share fate
//!    - aggregate: `vote_count` combined from the partial results of all partitions before anything is sent
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `phase2a` by slot, `poll` by slot
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!
//! 3. cohash: partition proxy, phase2b by slot, polled by slot, stale by slot, propose_to_proxy by slot
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `phase2b` by slot, `polled` by slot, `stale` by slot,
//!      `propose_to_proxy` by slot
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `open` is lost in a crash, so the partitions of an instance share fate
//!
//! Assumptions (not checked from the rules):
//!
//! - `propose` has at most one row for each (b, slot) over all time: the part starts its work for a key only
//!   once, across all instances and incarnations

anabranch::protocol! {
    /// MultiPaxos with leader election, executing replicas, truncation and catch-up.
    protocol multi_paxos_scaled;
    use crate::kv::{Command, Outcome, KvStore};
    use crate::{majority, next_members, nth_largest, stays_available};
    use anabranch::Image;

    role proposer, shares fate;
    role acceptor, partitioned, shares fate;
    role replica;
    role proxy of proposer, partitioned, shares fate;
    /// Holds what all partitions of `acceptor` share, and takes what changes it in order.
    role arbiter of acceptor, shares fate;

    param keep: u64 = 10_000;
    param keep_bytes: u64 = 64_000_000;
    param window: u64 = 100_000;
    param long_bytes: u64 = 4096;
    param election_timeout: Duration = 250ms;
    param at_once: u64 = 1024;
    param piece_bytes: u64 = 500_000;
    param pieces_ahead: u64 = 7;
    agreed param acceptors: u64 = u64::MAX;
    agreed param replicas: u64 = u64::MAX;
    param fewest: u64 = 2;

    type Members = (u64, Vec<acceptor>, Vec<replica>);
    type Ballot = (u64, u64, proposer, u64);
    type Beat = (Ballot, u64);
    type SnapshotId = (replica, u64, u64);
    type Value = Result<(Req, Command), Option<Members>>;

    request submit(command: Command) -> (outcome: Outcome) at proposer, resend, early;
    message phase1a(ballot: Ballot) to arbiter;
    message phase1b(ballot: Ballot, by: acceptor, floor: u64, votes: u64) to proposer;
    message old_vote(ballot: Ballot, by: acceptor, slot: u64, voted: Ballot, value: Value) to proposer;
    message recheck_promise(ballot: Ballot, round: u64) to arbiter;
    message promise_held(ballot: Ballot, round: u64, by: acceptor) to proposer;
    message probe(ballot: Ballot, floor: u64) to arbiter;
    message adopt(ballot: Ballot, floor: u64) to arbiter;
    message phase2a(ballot: Ballot, slot: u64, value: Value) to acceptor routed by slot;
    message phase2b(ballot: Ballot, slot: u64, by: acceptor) to proxy routed by slot;
    message poll(ballot: Ballot, slot: u64) to acceptor routed by slot;
    message polled(ballot: Ballot, slot: u64, by: acceptor) to proxy routed by slot;
    message stale(ballot: Ballot, slot: u64) to proxy routed by slot;
    message preempted(ballot: Ballot) to proposer;
    message heartbeat(ballot: Ballot, beat: u64) to proposer;
    message deposed(ballot: Ballot) to proposer;
    message announce_leader(beat: Beat) to arbiter;
    message pre_vote_request(by: proposer, since: Beat) to arbiter;
    message pre_vote_granted(since: Beat, by: acceptor) to proposer;
    message chosen(slot: u64, value: Value) to replica;
    message replica_progress(by: replica, upto: u64) to replica;
    message progress_report(by: replica, upto: u64, members: Members) to proposer;
    message fetch(by: replica, from: u64) to replica;
    message relearn(slot: u64) to proposer;
    message snapshot_chunk(of: SnapshotId, at: u64, bytes: Bytes, members: Members) to replica;
    message snapshot_ack(by: replica, upto: u64, at: u64) to replica;
    message forward(req: Req, command: Command) to proposer, once;
    message disk_lost(loss_id: Id) to proposer;
    message rejoin_acceptor(loss_id: Id, ballot: Ballot, upto: u64) to arbiter;
    message rejoin_replica(loss_id: Id, upto: u64) to replica;
    request read(command: Command) -> (outcome: Outcome) else String at replica, resend, early;
    message read_index_request(by: replica, batch: Id) to proposer;
    message confirm_read_index(ballot: Ballot, upto: u64, by: replica, batch: Id) to arbiter;
    message read_index_confirmed(batch: Id, ballot: Ballot, upto: u64, by: acceptor) to replica;
    /// Adds these voting members if `count` is true, and otherwise removes them. Returns the resulting configuration.
    request membership(acceptors: Vec<acceptor>, replicas: Vec<replica>, count: bool)
        -> (acceptors: Vec<acceptor>, replicas: Vec<replica>) else String at proposer, resend;
    message propose_to_proxy(b: Ballot, slot: u64, v: Value) to proxy routed by slot, once;
    /// A step is to be decided: keep what comes.
    message arbiter_freeze(number: u64) to acceptor routed to all, once;
    message arbiter_frozen(number: u64, part: u64) to arbiter, once;
    /// A step was decided; so many rows come with it.
    message arbiter_apply(number: u64, size: u64) to acceptor routed to all, once;
    /// A partition has applied a step; so many parts come with it.
    message arbiter_done(number: u64, part: u64, size: u64) to arbiter, once;
    message arbiter_thaw(number: u64, part: u64) to acceptor routed to part, once;
    message promised_step_rows(number: u64, ballot: Ballot) to acceptor routed to all, once;
    message floor_step_rows(number: u64, slot: u64) to acceptor routed to all, once;
    message promise_raised_seen_step_rows(number: u64, b: Ballot) to acceptor routed to all, once;
    message vote_count_part_rows(number: u64, part: u64, b: Ballot, count: u64) to arbiter, once;

    at proposer {
        table pre_vote_grants(since: Beat, by: acceptor);
        table backoff_recent(cause: Ballot);
        timer backoff_expiry(cause: Ballot) every 1min while backoff_recent(cause);
        view timeout(=> delay: Duration);
        durable var top(ballot: Max<Ballot>);
        var own_ballot(ballot: Ballot) = Ballot::default();
        var latest_heartbeat(beat: Max<Beat>);
        var heartbeats_sent(n: u64) = 0;
        timer election_timer(beat: Beat) every delay..election_timeout * 12 jitter 100ms
            while following(beat), timeout(delay);
        var failed_ballots(n: u64) = 0;
        timer candidate_timer(top: Ballot) every election_timeout * (4u32 << n.saturating_sub(1)) jitter 300ms
            while awaiting_heartbeat(top), failed_ballots(n);
        timer heartbeat_timer(b: Ballot) every 50ms while leading(b);
        view voting_acceptor(who: acceptor);
        pre_vote_request(me, since) @ a <~ heartbeat_missed(since), voting_acceptor(a);
        pre_vote_grants(since, a) <= pre_vote_granted(since, a);
        pre_vote_grants(..) <- heartbeat_missed(_);
        view pre_vote_quorum_voters(since => count(m)) <= pre_vote_grants(since, m);

        table collecting_votes(ballot: Ballot);
        timer leaderless_timeout(beat: Beat) after election_timeout * 4 while following(beat), members(m),
            if !m.1.is_empty();
        table expired_heartbeat(=> since: Beat);
        table promises(ballot: Ballot, by: acceptor => floor: u64, votes: u64);
        table old_votes(ballot: Ballot, by: acceptor, slot: u64 => voted: Ballot, value: Value);
        table held_promises(ballot: Ballot, round: u64, by: acceptor);
        view alarm(why: String);
        event propose(b: Ballot, slot: u64, v: Value);
        var next_slot(ballot: Ballot, slot: u64) = (Ballot::default(), 0);
        table first_new_slot(ballot: Ballot => slot: u64);
        table known_losses(loss_id: Id);
        table losses_before(ballot: Ballot, loss_id: Id);
        var newest_members(members: Max<Members>);
        durable var members(now: Max<Members>);
        view pre_vote_won(since) <= pre_vote_quorum_voters(since, n),
            if n >= members[].map_or(1, |now| majority(&now.1));
        backoff_recent(c) <+ deposed(c);
        backoff_recent(c) <- backoff_expiry(c);
        view backoff_setbacks(=> count(c)) <= backoff_recent(c);
        timeout(election_timeout * (1u32 << (backoff_setbacks[].unwrap_or(1) - 1).min(3))) <= proposer(m),
            if m == me;
        view following(beat) <= latest_heartbeat(beat), top(t), if beat.0 == t;
        view awaiting_heartbeat(t) <= latest_heartbeat(beat), top(t), if beat.0 != t;

        table misconfigured(by: replica);
        table executed_upto(by: replica, upto: Max<u64>);
        var known_floor(slot: Max<u64>);
        timer progress_check(b: Ballot) every delay * 8 while leading(b), timeout(delay);
        var previous_check(ballot: Ballot, floor: u64, next: u64) = (Ballot::default(), 0, 0);
        deposed(b) @ p <~ new top(t), if t.2 != me, old leading(b), !previous_check(b, ..), proposer(p);

        table recent_reporters(by: replica);
        event reporter_count(b => count(r)) <= step_down(b), recent_reporters(r);

        table stepped_down(=> ballot: Ballot);
        timer reelection_timer(b: Ballot) after delay * 2 while stepped_down(b), timeout(delay);
        table stalled_floor(=> floor: u64);
        timer stable_ballot_timer(b: Ballot) after delay * 24 while top(b), stalled_floor(_), timeout(delay);
        event to_propose(req: Req, v: Value);
        table waiting(req: Req => command: Command);
        view waiting_bytes(bytes: u64);
        var max_executed(slot: Max<u64>);
        table forwarded_to(=> to: proposer, executed: u64);
        timer forward_timeout(to: proposer, slot: u64) after delay * 6 while forwarded_to(to, slot),
            current_leader(to), max_executed(slot), timeout(delay);
        table unresponsive_leader(=> leader: proposer, executed: u64);
        table large_in_flight(req: Req, ballot: Ballot, slot: u64);
        deposed(b) @ p <~ reporter_count(b, n), members(m), if n >= majority(&m.2), large_in_flight(_, b, _),
            proposer(p);
        failed_ballots(n + 1) <+ new awaiting_heartbeat(t), top(t), failed_ballots(n), if n < 5;
        failed_ballots(0) <+ new following(_), failed_ballots(n), if n > 0;
        view owns_top(b) <= own_ballot(b), top(b), if b.2 == me && b.1 > 0;
        latest_heartbeat((b, n)) <= heartbeat(b, n);
        top(b) <= heartbeat(b, _);
        top(b) <= preempted(b);
        on heartbeat_timer(b), heartbeats_sent(n) {
            heartbeat(b, n) @ p <~ proposer(p), if p == me || stepped_down[] != Some(b);
            announce_leader((b, n)) @ a <~ acceptor(a), if stepped_down[] != Some(b);
            heartbeats_sent(n + 1) <+;
        }

        event heartbeat_missed(beat) <= election_timer(beat), !heartbeat(..);
        heartbeat_missed((t, 0)) <= candidate_timer(t);
        voting_acceptor(a) <= members(m), for a in m.1;
        event may_campaign(t, beat) <= new pre_vote_won(since), old top(t), latest_heartbeat(beat),
            if since == beat.max((t, 0));
        event start_election(t) <= may_campaign(t, beat), if beat.0 == t;
        start_election((t.0, t.1 + u64::from(t.2 != me), t.2, t.3)) <= may_campaign(t, beat), if beat.0 != t,
            !collecting_votes(t);
        collecting_votes(b) <= phase1b(b, _, _, n), if n > 0;
        collecting_votes(_) <- candidate_timer(_);
        collecting_votes(_) <- heartbeat_timer(_);
        expired_heartbeat(beat) <+ leaderless_timeout(beat);
        start_election(t) <= relearn(_), old leading(_), old recent_reporters(_), old top(t);
        start_election(t) <= disk_lost(loss_id), old leading(b), !old losses_before(b, loss_id), old top(t);
        start_election(t) <= reelection_timer(b), old top(t), if t == b;
        start_election(t) <= heartbeat_timer(b), members(m), if b.0 < m.0, old top(t);
        event campaign(max((m.0, t.1 + 1, me, majority(&m.1)))) <= start_election(t), members(m),
            if t.0 <= m.0 && !m.1.is_empty();
        on campaign(b), members(m) {
            top(b) <=;
            own_ballot(b) <+;
            phase1a(b) @ a <~ for a in m.1;
        }

        adopt(b, low) @ a <~ heartbeat_timer(b), known_floor(low), members(m), if m.0 == b.0, for a in m.1;
        promises(b, a, low, n) <= phase1b(b, a, low, n), owns_top(b);
        old_votes(b, a, slot, vb, v) <= old_vote(b, a, slot, vb, v), owns_top(b);
        view old_vote_count(b, a => count(slot)) <= old_votes(b, a, slot, ..);
        view complete_promise(b, a, low) <= promises(b, a, low, n), if old_vote_count[b, a].unwrap_or(0) == n;
        view promise_tally(b => count(a), max(low)) <= complete_promise(b, a, low);
        view promise_quorum(b, n) <= owns_top(b), promise_tally(b, n, _), if n >= b.3;
        recheck_promise(b, round) @ a <~ new (promise_quorum(b, round), complete_promise(b, a, _));
        held_promises(b, n, a) <= promise_held(b, n, a), owns_top(b);
        view held_count(b, n => count(a)) <= held_promises(b, n, a), if n > 0;
        view leading(b) <= promise_quorum(b, _), held_count(b, _, n), if n >= b.3;
        alarm(String::from("no leader is known: check that a majority of the acceptors and of the replicas are running, reachable and not recovering, and that links and disks keep up with the load")) <=
            leaderless(_);
        view leaderless(b) <= awaiting_heartbeat(b), !leading(b);
        leaderless(beat.0) <= expired_heartbeat(beat), following(beat);
        view highest_vote(b, slot => max(vb => v)) <= old_votes(b, _, slot, vb, v);
        view last_voted_slot(b => max(slot)) <= old_votes(b, _, slot, ..);
        on new leading(b), promise_tally(b, _, floor), let low = floor.max(b.0),
            let high = last_voted_slot[b].map_or(low, |s| low.max(s + 1)) {
            propose(b, slot, highest_vote[b, slot].unwrap_or(Err(None))) <= for slot in low..high;
            large_in_flight(req, b, slot) <+ for slot in low..high,
                let Some(Ok((req, c))) = highest_vote[b, slot], if c.weight() > long_bytes;
            next_slot(b, high) <+;
            first_new_slot(b, high) <=;
        }

        known_losses(loss_id) <= disk_lost(loss_id);
        losses_before(b, loss_id) <= campaign(b), known_losses(loss_id);
        on disk_lost(loss_id), losses_before(b, loss_id), first_new_slot(b, high) {
            rejoin_acceptor(loss_id, if m.1.contains(&a) { b } else { (b.0, b.1, b.2, 0) }, high) @ a <~
                members(m), if m.0 == b.0, acceptor(a);
            rejoin_replica(loss_id, high) @ r <~ replica(r);
        }

        newest_members(m) <= progress_report(_, _, m);
        members(m) <= new (newest_members(m), known_floor(low), if low >= m.0);
        members(m) <= progress_report(_, _, m), newest_members(n), old top(t), if m.0 < n.0 || m.0 <= t.0;
        misconfigured(r) <= progress_report(r, _, m), members(now), if m.0 == now.0 && m != now;
        misconfigured(r) <- progress_report(r, _, m), members(m);
        alarm(String::from("replicas started with different initial members, and may have chosen different commands: stop them, give all nodes the same `acceptors` and `replicas` under [params], and `replace` all nodes of one side")) <=
            misconfigured(_);
        executed_upto(r, n) <= progress_report(r, n, _);
        view all_executed_upto(m, collect(n)) <= newest_members(m), executed_upto(r, n), if m.2.contains(&r);
        known_floor(nth_largest(&ns, majority(&m.2))) <= new all_executed_upto(m, ns);
        previous_check(b, low, n) <+ progress_check(b), known_floor(low), next_slot(b, n);
        recent_reporters(r) <= progress_report(r, ..);
        recent_reporters(_) <- progress_check(_);
        recent_reporters(_) <- campaign(_);
        event floor_stuck(b, low) <= progress_check(b), known_floor(low), previous_check(b, low, n),
            if n > low;
        event step_down(b) <= floor_stuck(b, _);
        step_down(b) <= progress_check(b), !recent_reporters(_);

        table change_requests(req: Req => acceptors: Vec<acceptor>, replicas: Vec<replica>, count: bool);
        table live_reporters(by: replica);
        timer change_timer(req: Req) every 100ms while current_change(req);
        timer change_timeout(req: Req) after 10s while change_requests(req, ..);
        table responsive(by: acceptor);
        event responsive_count(b => count(a)) <= progress_check(b), responsive(a);
        step_down(b) <= progress_check(b), previous_check(b, ..), known_floor(low), next_slot(b, n),
            if n > low && responsive_count[b].unwrap_or(0) < b.3;
        stepped_down(b) <+ step_down(b);
        stalled_floor(low) <+ floor_stuck(_, low);
        stalled_floor(_) <- stable_ballot_timer(_);
        alarm(String::from("no majority of replicas executes commands, so clients wait or soon will: check that the replicas are reachable, that their links and disks keep up, and that their data directories are not older than the acceptors'")) <=
            stalled_floor(low), known_floor(low);
        view serving(b) <= owns_top(b), next_slot(b, n), known_floor(low),
            if n < low.saturating_add(window.max(1));
        to_propose(req, Ok((req, c))) <= forward(req, c), serving(_);
        waiting_bytes(sum(c.weight())) <= waiting(_, c);
        waiting(req, c) <= submit(req, c), !serving(_), !old queue_full(_);
        redirect submit(req, b.2) <~ submit(req, _), !serving(_), old queue_full(_), top(b);
        view queue_full(bytes) <= waiting_bytes(bytes), if bytes > keep_bytes;
        on new (waiting(req, c), serving(_)) {
            to_propose(req, Ok((req, c))) <=;
            waiting(req, _) <-;
        }

        on heartbeat(b, _), top(b), if b.2 != me, waiting(req, c) {
            redirect submit(req, b.2) <~;
            forward(req, c) @ b.2 <~;
            waiting(req, _) <-;
            forwarded_to(b.2, n) <+ max_executed(n);
        }

        max_executed(n) <= progress_report(_, n, _);
        view current_leader(t.2) <= top(t);
        unresponsive_leader(p, n) <+ forward_timeout(p, n), current_leader(p);
        start_election(t) <= progress_report(_, n, _), max_executed(n), old top(t), unresponsive_leader(p, n),
            if t.2 == p;
        on new current_leader(p) {
            forwarded_to(other, _) <- forwarded_to(other, _), if other != p;
            unresponsive_leader(..) <-;
        }

        event admitted(req) <= submit(req, _), serving(_);
        admitted(req) <= to_propose(req, _);
        event slot_offset(index(req), req) <= admitted(req);
        on slot_offset(i, req), next_slot(b, n) {
            propose(b, n + i, Ok((req, c))) <= submit(req, c), !large_in_flight(req, b, _);
            propose(b, n + i, v) <= to_propose(req, v), !large_in_flight(req, b, _);
            propose(b, n + i, Err(None)) <= large_in_flight(req, b, _);
        }

        event is_large(req) <= submit(req, c), if c.weight() > long_bytes;
        is_large(req) <= to_propose(req, Ok((_, c))), if c.weight() > long_bytes;
        large_in_flight(req, b, n + i) <+ is_large(req), slot_offset(i, req), next_slot(b, n),
            !large_in_flight(req, b, _);
        large_in_flight(req, b, slot) <- progress_report(..), known_floor(low), large_in_flight(req, b, slot),
            if slot < low;
        event last_offset(max(i)) <= slot_offset(i, _);
        next_slot(b, n + i + 1) <+ last_offset(i), next_slot(b, n);
        event valid_change(req) <= membership(req, a, r, _),
            if a.iter().max() <= Some(&acceptor.at(acceptor.len() - 1)),
            if r.iter().max() <= Some(&replica.at(replica.len() - 1));
        refuse membership(req, String::from("the deployment has no such seats")) <~ membership(req, ..),
            !valid_change(req);
        change_requests(req, a, r, c) <= membership(req, a, r, c), valid_change(req);
        view current_change(min(req)) <= change_requests(req, ..);
        view live_acceptors(b, collect(a)) <= held_promises(b, 0, a);
        live_reporters(r) <= progress_report(r, ..);
        view live_replicas(collect(r)) <= live_reporters(r);
        on new (current_change(_), owns_top(b)) {
            held_promises(b, 0, _) <-;
            live_reporters(_) <-;
        }

        on change_timer(req), change_requests(req, a, r, c), serving(b), members(m), newest_members(newest),
            if m.0 == b.0 && newest.0 <= m.0,
            let to = (m.0, next_members(&m.1, &a, c), next_members(&m.2, &r, c)),
            let too_few = to.1.len() < m.1.len().min(fewest as usize)
            || to.2.len() < m.2.len().min(fewest as usize) {
            to_propose(req, Err(Some(to))) <= live_acceptors(b, acceptors_up), live_replicas(replicas_up),
                if to != m && !too_few,
                if stays_available(&m.1, &to.1, &acceptors_up) && stays_available(&m.2, &to.2, &replicas_up);
            held_promises(b, 0, _) <-;
            probe(b, low) @ x <~ known_floor(low), for x in to.1, if to != m;
            reply membership(req, m.1, m.2) <~ if to == m;
            refuse membership(req,
                    format!("at least {fewest} of each role must count: add another one first")) <~
                if too_few;
            change_requests(req, ..) <- if to == m || too_few;
        }

        event abort_change(req) <= change_timeout(req);
        abort_change(req) <= step_down(_), change_requests(req, ..);
        on abort_change(req) {
            refuse membership(req,
                    String::from("too few of those who were to decide are there, or have caught up: start them; with a majority of the members running, remove who is down before anybody joins")) <~;
            change_requests(req, ..) <-;
        }

        on heartbeat(b, _), top(b), if b.2 != me, change_requests(req, ..) {
            redirect membership(req, b.2) <~;
            change_requests(req, ..) <-;
        }

        responsive(a) <= promise_held(_, 0, a);
        responsive(_) <- progress_check(_);
        probe(b, low) @ a <~ progress_check(b), known_floor(low), acceptor(a);

        table member_warnings(ballot: Ballot, why: String);
        member_warnings(..) <- progress_check(_);
        on progress_check(b), previous_check(b, ..), members(m) {
            member_warnings(b,
                    format!("acceptor.{} is a voting member, but does not vote: start it, fix its link to this node, or `member remove` it",
                    a.index())) <+ for a in m.1, !responsive(a);
            member_warnings(b,
                    format!("replica.{} is a voting member, but does not report: start it, fix its link to this node, or `member remove` it",
                    r.index())) <+ for r in m.2, !recent_reporters(r);
            member_warnings(b,
                    format!("acceptor.{} runs, but is not a voting member: `member add` or `remove` it",
                    a.index())) <+ responsive(a), if !m.1.contains(&a);
            member_warnings(b,
                    format!("replica.{} runs, but is not a voting member: `member add` or `remove` it",
                    r.index())) <+ recent_reporters(r), if !m.2.contains(&r);
        }

        view warning(why: String);
        warning(why) <= member_warnings(b, why), leading(b);
        warning(format!("a change of members, and all later ones, wait for a majority of the replicas {:?}: start them, or `replace` those that are lost",
                n.2.iter().map(|r| r.index()).collect::<Vec<_>>())) <= newest_members(n), members(m),
            if n.0 > m.0;
        warning(String::from("only two acceptors or replicas are voting members, so neither may fail: add a third")) <=
            leading(_), members(m), if m.1.len() == 2 || m.2.len() == 2;
        confirm_read_index(b, n, r, batch) @ a <~ read_index_request(r, batch), owns_top(b), next_slot(b, n),
            acceptor(a);
        on new top(b) {
            forget promises(o, ..) <- promises(o, ..), if o < b;
            forget old_votes(o, ..) <- old_votes(o, ..), if o < b;
            forget held_promises(o, ..) <- held_promises(o, ..), if o < b;
            forget first_new_slot(o, _) <- first_new_slot(o, _), if o < b;
            forget losses_before(o, _) <- losses_before(o, _), if o < b;
        }

        propose_to_proxy(b, slot, v) @ me <~ propose(b, slot, v);
    }

    at acceptor {
        durable table voted(slot: u64 => ballot: Ballot, value: Value) routed by slot;
        event applied_step(number: u64);
        var promised(ballot: Max<Ballot>);
        var floor(slot: Max<u64>);
        event promise_raised_seen(b: Ballot);
        event reported_vote(b, slot, vb, v) <= promise_raised_seen(b), voted(slot, vb, v);
        event vote_count(b => count(slot)) <= reported_vote(b, slot, ..);
        old_vote(b, me, slot, vb, v) @ b.2 <~ reported_vote(b, slot, vb, v);

        event phase2a_now(ballot: Ballot, slot: u64, value: Value);
        on phase2a_now(b, slot, v), promised(b), floor(low) {
            voted(slot, b, v) <+ if slot >= low;
            phase2b(b, slot, me) @ b.2 <~;
        }

        on phase2a_now(b, slot, _), promised(top), if b < top {
            stale(b, slot) @ b.2 <~;
            preempted(top) @ b.2 <~;
        }

        event poll_now(ballot: Ballot, slot: u64);
        polled(b, slot, me) @ b.2 <~ poll_now(b, slot), promised(top), if b <= top;
        forget voted(slot, ..) <- new floor(hi), old floor(lo), if hi - lo <= window, for slot in lo..hi,
            applied_step(step_number), if step_number > 0;
        forget voted(slot, ..) <- new floor(hi), old floor(lo), if hi - lo > window, voted(slot, ..),
            if slot < hi, applied_step(step_number), if step_number > 0;

        var frozen_at(number: Max<u64>);
        frozen_at(n) <= arbiter_freeze(n);
        arbiter_frozen(n, partition) @ me <~ arbiter_freeze(n);

        table arbiter_expected(number: u64, size: u64);
        arbiter_expected(n, k) <= arbiter_apply(n, k);

        view arbiter_whole(number: u64);
        var thawed_to(number: Max<u64>);
        table promised_step_kept(number: u64, ballot: Ballot);
        view promised_here(number: u64 => size: u64);
        table floor_step_kept(number: u64, slot: u64);
        view floor_here(number: u64 => size: u64);
        table phase2a_now_late(ballot: Ballot, slot: u64, value: Value);
        table poll_now_late(ballot: Ballot, slot: u64);
        table promise_raised_seen_step_kept(number: u64, b: Ballot);
        view promise_raised_seen_here(number: u64 => size: u64);
        arbiter_whole(n) <= arbiter_expected(n, k),
            if (promised_here[n].unwrap_or(0) + floor_here[n].unwrap_or(0) + promise_raised_seen_here[n].unwrap_or(0)) == k;
        applied_step(n) <= new arbiter_whole(n);
        arbiter_expected(n, _) <- applied_step(n);

        event vote_count_sent(number: u64 => size: u64);
        arbiter_done(n, partition, vote_count_sent[n].unwrap_or(0)) @ me <~ applied_step(n);
        arbiter_thaw(n, partition) @ me <~ applied_step(n);
        thawed_to(n + 1) <= arbiter_thaw(n, _);
        promised_step_kept(n, ballot) <= promised_step_rows(n, ballot);
        promised_here(n, count()) <= promised_step_kept(n, ballot);
        promised(ballot) <= applied_step(n), promised_step_kept(n, ballot);
        promised_step_kept(n, _) <- applied_step(n);
        floor_step_kept(n, slot) <= floor_step_rows(n, slot);
        floor_here(n, count()) <= floor_step_kept(n, slot);
        floor(slot) <= applied_step(n), floor_step_kept(n, slot);
        floor_step_kept(n, _) <- applied_step(n);
        phase2a_now(ballot, slot, value) <= phase2a(ballot, slot, value), old frozen_at(f), old thawed_to(t),
            if t > f;
        phase2a_now_late(ballot, slot, value) <= phase2a(ballot, slot, value), old frozen_at(f),
            old thawed_to(t), if t <= f;
        on arbiter_thaw(f, _), frozen_at(f), phase2a_now_late(ballot, slot, value) {
            phase2a_now(ballot, slot, value) <+;
            phase2a_now_late(ballot, slot, value) <-;
        }

        poll_now(ballot, slot) <= poll(ballot, slot), old frozen_at(f), old thawed_to(t), if t > f;
        poll_now_late(ballot, slot) <= poll(ballot, slot), old frozen_at(f), old thawed_to(t), if t <= f;
        on arbiter_thaw(f, _), frozen_at(f), poll_now_late(ballot, slot) {
            poll_now(ballot, slot) <+;
            poll_now_late(ballot, slot) <-;
        }

        promise_raised_seen_step_kept(n, b) <= promise_raised_seen_step_rows(n, b);
        promise_raised_seen_here(n, count()) <= promise_raised_seen_step_kept(n, b);
        promise_raised_seen(b) <= applied_step(n), promise_raised_seen_step_kept(n, b);
        promise_raised_seen_step_kept(n, _) <- applied_step(n);
        vote_count_part_rows(n, partition, b, count) @ me <~ applied_step(n), vote_count(b, count);
        vote_count_sent(n, count()) <= applied_step(n), vote_count(b, count);
    }

    at replica {
        durable replicated machine kv(slot: u64, taken: Option<(Req, Command)>)
            -> (done: Option<(Req, Outcome)>) = Sessions<KvStore>;
        table log(slot: u64 => value: Value);
        durable table changes(slot: u64 => to: Members);
        on chosen(slot, v), old kv.next(n), if slot >= n {
            log(slot, v) <=;
            changes(slot, to) <= let Err(Some(to)) = v;
            kv(slot, match v { Ok(command) => Some(command), Err(_) => None }) <=
                if slot - n < at_once.max(1);
        }

        chosen(later, v) @ me <~ kv.done(slot, _), let Some(later) = slot.checked_add(at_once.max(1)),
            log(later, v);
        chosen(slot, v) @ me <~ snapshot_installed(n), log(slot, v),
            if slot >= n && slot - n < at_once.max(1);
        log(old, _) <- kv.done(slot, _), let Some(old) = slot.checked_sub(keep);

        timer progress_timer every 100ms;
        view log_bytes(bytes: u64);
        log_bytes(sum(v.as_ref().map_or(0, |command| command.1.weight()))) <= log(_, v);
        view oldest_slot(min(slot)) <= log(slot, _);
        view log_over_limit(low, n) <= log_bytes(bytes), if bytes > keep_bytes, oldest_slot(low), kv.next(n),
            if low < n;
        log(slot, _) <- new log_over_limit(low, n), for slot in low..low + 1 + (n - low) / 16;
        view log_over_double(bytes) <= log_bytes(bytes), if bytes / 2 > keep_bytes;

        timer overload_check every election_timeout * 20 while log_over_double(_), !receiving_snapshot(_);
        var previous_log_bytes(bytes: u64) = u64::MAX;
        previous_log_bytes(bytes) <+ overload_check(), old log_over_double(bytes);
        previous_log_bytes(u64::MAX) <+ progress_timer(), !old log_over_double(_);
        previous_log_bytes(u64::MAX) <+ progress_timer(), old receiving_snapshot(_), !overload_check();

        durable var latest(members: Max<Members>);
        event executed_change(of: u64 => to: Members);
        durable table lost(life: Id);
        timer recovery_timer(life: Id) every 100ms..1s while lost(life);
        view alarm(why: String);
        table peer_progress(by: replica, upto: Max<u64>);
        event overloaded(max(n)) <= overload_check(), old log_over_double(bytes), previous_log_bytes(before),
            if bytes > before, peer_progress(_, n);
        log(slot, _) <- overloaded(peer_upto), kv.next(n), log(slot, _),
            if slot >= n + at_once.max(1) && slot < peer_upto;
        latest(m) <= progress_timer(), old members(m);
        view members(if !m.1.is_empty() { m } else { (0,
                (0..acceptors.min(acceptor.len())).map(|i| acceptor.at(i)).collect(),
                (0..replicas.min(replica.len())).map(|i| replica.at(i)).collect()) }) <= latest(m);
        executed_change(of, min((slot + 1, a, r))) <= kv.done(slot, None), changes(slot, to),
            let (of, a, r) = to, old members(m), if of >= m.0;
        changes(slot, _) <- kv.done(slot, None);
        latest(m) <= executed_change(_, m);
        event report_progress(n) <= progress_timer(), kv.next(n), !lost(_);
        replica_progress(me, n) @ r <~ report_progress(n), replica(r), if r != me;
        progress_report(me, n, m) @ p <~ report_progress(n), members(m), proposer(p);
        lost(life) <- recovered(life);
        lost(unique()) <= replaced();
        disk_lost(loss_id) @ p <~ recovery_timer(loss_id), proposer(p);
        event recovered(loss_id) <= rejoin_replica(loss_id, high), kv.next(n), if n >= high;
        alarm(String::from("it was replaced, and waits for a snapshot from another replica: start the other replicas, or restore a backup if none has the full state")) <=
            lost(_);
        peer_progress(r, n) <= replica_progress(r, n);

        var recent_progress(older: u64, old: u64, last: u64) = (0, 0, 0);
        recent_progress(b, c, n) <+ progress_timer(), recent_progress(_, b, c), kv.next(n);
        event peer_lags(r) <= progress_timer(), recent_progress(n, ..), replica(r),
            if r != me && peer_progress[r].unwrap_or(0) < n;

        table lagging(by: replica);
        lagging(r) <= peer_lags(r);
        lagging(r) <- progress_timer(), lagging(r), !peer_lags(r);
        view responds_for(r) <= replica(r), if r == me;
        responds_for(r) <= lagging(r);
        reply submit(req, out) <~ kv.done(slot, Some((req, out))), let r = replica.of(slot), responds_for(r);
        event newly_lagging(r) <= new lagging(r);

        event omitted_response(req: Req, command: Command);
        omitted_response(req, c) <= newly_lagging(r), peer_progress(r, n), kv.next(m),
            for slot in n.max(m.saturating_sub(keep))..m, log(slot, Ok((req, c))), if replica.of(slot) == r;
        kv.ask(Some((req, c))) <= omitted_response(req, c);
        reply submit(req, out) <~ kv.answer(_, Some((req, out))), omitted_response(req, _);
        view behind(next) <= kv.next(next), peer_progress(_, n), if n > next;

        var highest_chosen(slot: Max<u64>);
        highest_chosen(max(slot)) <= chosen(slot, _);
        behind(next) <= kv.next(next), highest_chosen(s), if s > next;

        timer catch_up_timer(next: u64) every 200ms..5s while behind(next), !receiving_snapshot(_);
        event fetch_source(next, choose(r)) <= catch_up_timer(next), peer_progress(r, n), if n > next;
        fetch(me, next) @ r <~ fetch_source(next, r);

        var just_started(yes: bool) = true;
        just_started(false) <+ progress_timer(), recent_progress(_, before, last),
            if 0 < before && before < last;
        relearn(next) @ p <~ catch_up_timer(next), !fetch_source(next, _), just_started(true), proposer(p);

        table sent_upto(to: replica, upto: u64);
        event already_sent(r, from) <= fetch(r, from), sent_upto(r, upto), if from < upto;
        peer_progress(r, from) <= fetch(r, from);

        timer peer_idle_timer(to: replica, at: u64) every election_timeout * 8 while sent_upto(to, _),
            peer_progress(to, at);
        sent_upto(r, _) <- peer_idle_timer(r, _);
        sent_upto(r, upto) <- replica_progress(r, n), sent_upto(r, upto), if n >= upto;
        on fetch(r, from), kv.next(n), if from < n, let end = n.min(from.saturating_add(20_000)) {
            chosen(slot, v) @ r <~ !already_sent(r, from), for slot in from..end, log(slot, v);
            sent_upto(r, end) <+ !already_sent(r, from);
            snapshot_chunk((me, n, 1), 0, Bytes::new(), m) @ r <~ !log(from, _), members(m);
        }

        kv.save(r) <= snapshot_ack(r, _, 0);
        event acked_chunks(r, n => max(at / piece_bytes.max(1))) <= snapshot_ack(r, n, at);

        table outgoing_snapshots(to: replica => upto: u64, sent: u64, state: Image, members: Members);
        event send_chunks(to: replica => upto: u64, first: u64, end: u64, state: Image, members: Members);
        send_chunks(r, n, 0, 1, state, m) <= kv.image(r, n, state), members(m);
        send_chunks(r, n, sent, end, state, m) <= acked_chunks(r, n, received),
            old outgoing_snapshots(r, n, sent, state, m), let end = received.min(sent) + pieces_ahead.max(1),
            if end > sent, !kv.image(r, ..);
        on send_chunks(r, n, first, end, state, m), let length = state.len() as u64,
            let size = piece_bytes.max(1) {
            snapshot_chunk((me, n, length), i * size, state.read(i * size, size), m) @ r <~
                for i in first..end, if i * size < length;
            outgoing_snapshots(r, n, end, state, m) <+ if end * size < length;
            outgoing_snapshots(r, ..) <- if end * size >= length;
        }

        timer send_timeout(to: replica, sent: u64) after 10s while outgoing_snapshots(to, _, sent, ..);
        outgoing_snapshots(r, ..) <- send_timeout(r, _);

        var incoming_snapshot(of: SnapshotId, received: u64) = (SnapshotId::default(), 0);
        view receiving_snapshot(received) <= incoming_snapshot(of, received), kv.next(next),
            if received < of.2 && of.1 > next;

        timer receive_timeout(received: u64) after 5s while receiving_snapshot(received);
        incoming_snapshot(SnapshotId::default(), 0) <+ receive_timeout(_), !next_chunk(_);
        event usable_chunk(of, at, bytes, m) <= snapshot_chunk(of, at, bytes, m),
            old incoming_snapshot(current, received), kv.next(next),
            if of.1 > next && (at == 0 || current == of && at == received),
            if !bytes.is_empty() || received == current.2 || current.1 <= next;

        table early_chunks(of: SnapshotId, at: u64 => piece: (Bytes, Members));
        early_chunks(of, at, max((bytes, m))) <+ snapshot_chunk(of, at, bytes, m),
            old incoming_snapshot(of, received), if at > received;

        event load_chunk(of: SnapshotId, at: u64, bytes: Bytes);
        usable_chunk(of, received, bytes, m) <= load_chunk(..), old incoming_snapshot(of, received),
            early_chunks(of, received, (bytes, m));
        early_chunks(..) <- progress_timer(), !receiving_snapshot(_);
        event next_chunk(max((of, at, bytes, m))) <= usable_chunk(of, at, bytes, m);
        on next_chunk(p), let end = p.1 + p.2.len() as u64 {
            early_chunks(of, at, _) <- early_chunks(of, at, _), if p.1 == 0 || at < end;
            incoming_snapshot(p.0, end) <+;
            snapshot_ack(me, p.0.1, end) @ p.0.0 <~ if end < p.0.2;
            latest(p.3) <= if end >= p.0.2;
            load_chunk(p.0, p.1, p.2) <+;
        }

        kv.part(of.1, of.2, at, bytes) <= load_chunk(of, at, bytes);
        event snapshot_installed(of.1) <= load_chunk(of, at, bytes), if at + bytes.len() as u64 >= of.2;
        on snapshot_installed(n) {
            log(slot, _) <- log(slot, _), if slot < n;
            changes(slot, _) <- changes(slot, _), if slot < n;
        }

        table queued_reads(req: Req => command: Command);
        table open_batch(id: Id);
        table batched_reads(id: Id, req: Req => command: Command);
        timer read_index_timer(id: Id) every 100ms while open_batch(id);
        view queued_read_bytes(bytes: u64);
        queued_read_bytes(sum(c.weight())) <= queued_reads(_, c);
        view read_queue_full(bytes) <= queued_read_bytes(bytes), if bytes > keep_bytes;
        queued_reads(req, c) <= read(req, c), !old read_queue_full(_);
        refuse read(req, String::from("too many reads wait here")) <~ read(req, _), old read_queue_full(_);
        view unbatched_read(req) <= queued_reads(req, _), !open_batch(_);

        event start_batch(id: Id);
        start_batch(unique()) <= new unbatched_read(_);
        on start_batch(id) {
            open_batch(id) <+;
            read_index_request(me, id) @ p <~ proposer(p);
            batched_reads(id, req, c) <+ queued_reads(req, c);
            queued_reads(..) <-;
        }

        read_index_request(me, id) @ p <~ read_index_timer(id), proposer(p);

        table confirmations(id: Id, ballot: Ballot, upto: u64, by: acceptor);
        confirmations(id, b, n, a) <= read_index_confirmed(id, b, n, a), open_batch(id);
        view confirming_voters(id, b, upto => count(m)) <= confirmations(id, b, upto, m);
        view confirmed_by_quorum(id, b, upto) <= confirming_voters(id, b, upto, n), if n >= b.3;
        event read_index_known(id, min(n)) <= new confirmed_by_quorum(id, _, n);

        table read_index(id: Id => upto: u64);
        on read_index_known(id, n) {
            read_index(id, n) <+;
            open_batch(id) <-;
            confirmations(id, ..) <-;
        }

        view batch_ready(id) <= read_index(id, n), kv.next(m), if m >= n;
        on new (batch_ready(id), batched_reads(id, req, c)) {
            kv.ask(Some((req, c))) <=;
            batched_reads(id, req, _) <-;
            read_index(id, _) <-;
        }

        reply read(req, out) <~ kv.answer(_, Some((req, out))), !omitted_response(req, _);
        refuse read(req, String::from("this command may change something: submit it")) <~
            kv.answer(Some((req, _)), None), !omitted_response(req, _);
        view awaiting_execution(id, next) <= read_index(id, n), kv.next(next), if n > next;

        timer read_timeout(id: Id, next: u64) every election_timeout * 8 while awaiting_execution(id, next);
        on read_timeout(id, _) {
            queued_reads(req, c) <= batched_reads(id, req, c);
            batched_reads(id, ..) <-;
            read_index(id, _) <-;
        }
    }

    at proxy {
        table open(ballot: Ballot, slot: u64 => value: Value);
        on propose_to_proxy(b, slot, v) {
            open(b, slot, v) <=;
            phase2a(b, slot, v) @ a <~ acceptor(a);
        }

        table accepts(ballot: Ballot, slot: u64, by: acceptor);
        timer resend_timer(b: Ballot, slot: u64) every 200ms..2s while open(b, slot, _);
        poll(b, slot) @ a <~ resend_timer(b, slot), acceptor(a), !accepts(b, slot, a);
        phase2a(b, slot, v) @ a <~ polled(b, slot, a), open(b, slot, v), !accepts(b, slot, a);
        accepts(b, slot, a) <= phase2b(b, slot, a), open(b, slot, _);
        view backing_voters(b, slot => count(m)) <= accepts(b, slot, m);
        view won(b, slot) <= backing_voters(b, slot, n), if n >= b.3;
        on new won(b, slot), open(b, slot, v) {
            chosen(slot, v) @ r <~ replica(r);
            open(b, slot, _) <-;
            accepts(b, slot, _) <-;
        }

        on stale(b, slot) {
            open(b, slot, _) <-;
            accepts(b, slot, _) <-;
        }
    }

    at arbiter {
        var seen_heartbeat(beat: Max<Beat>);
        view abstains();
        on pre_vote_request(p, since), seen_heartbeat(beat) {
            heartbeat(beat.0, beat.1) @ p <~ if beat > since;
            pre_vote_granted(since, me) @ p <~ if beat <= since, !abstains();
        }

        durable var promised(ballot: Max<Ballot>);
        durable var floor(slot: Max<u64>);
        durable table lost(life: Id);
        durable table back(life: Id);
        view alarm(why: String);
        timer recovery_timer(loss_id: Id) every 100ms..1s while recovering(loss_id);
        event decide(number: u64);
        event complete_2(number: u64);
        event phase1a_now(ballot: Ballot);
        event promise_request(b) <= phase1a_now(b);

        event probe_now(ballot: Ballot, floor: u64);
        event adopt_now(ballot: Ballot, floor: u64);
        promise_request(b) <= adopt_now(b, _);
        promised(b) <= promise_request(b), !recovering(_);
        preempted(top) @ b.2 <~ promise_request(b), promised(top), if b < top;
        seen_heartbeat(beat) <= announce_leader(beat);
        abstains() <= recovering(_);
        event promise_raised(b) <= phase1a_now(b), promised(b), old promised(p), if p < b;

        event rejoin_acceptor_now(loss_id: Id, ballot: Ballot, upto: u64);
        view vote_count_total(step_number: u64, b: Ballot => count: u64);
        table vote_count_parts(step_number: u64, part_of: u64, b: Ballot, count: u64);
        table due_1(step_number: u64, kept_0: Ballot, kept_1: u64);
        phase1b(b, me, low, vote_count_total[step_number, b].unwrap_or(0)) @ b.2 <~ complete_2(step_number),
            due_1(step_number, b, low);
        promise_held(b, n, me) @ b.2 <~ recheck_promise(b, n), promised(b);
        on probe_now(b, low) {
            floor(low) <=;
            promise_held(b, 0, me) @ b.2 <~ !recovering(_);
        }

        read_index_confirmed(batch, b, n, me) @ r <~ confirm_read_index(b, n, r, batch), promised(b);
        lost(unique()) <= replaced();
        view recovering(loss_id) <= lost(loss_id), !back(loss_id);
        alarm(String::from("it was replaced, and is recovering its votes: it needs a leader and a majority of the other voting acceptors, so start those that are down")) <=
            recovering(_);
        disk_lost(loss_id) @ p <~ recovery_timer(loss_id), proposer(p);
        event rejoined(loss_id, b) <= rejoin_acceptor_now(loss_id, b, high), lost(loss_id), floor(low),
            if low >= high;
        back(loss_id) <= rejoined(loss_id, _);
        promised(b) <= rejoined(_, b);
        floor(low) <= adopt_now(_, low);
        vote_count_total(step_number, b, sum(count_2)) <= vote_count_parts(step_number, _, b, count_2);
        due_1(step_number, b, low) <= decide(step_number), promise_raised(b), floor(low);
        due_1(step_number, ..) <- complete_2(step_number);

        var arbiter_step(number: u64) = 0;
        table arbiter_asked(number: u64);
        view call_step(number: u64);
        view no_step(number: u64);
        no_step(n) <= arbiter_step(n), !arbiter_asked(_);
        on new call_step(n) {
            arbiter_step(n + 1) <+;
            arbiter_asked(n + 1) <+;
            arbiter_freeze(n + 1) @ me <~;
        }

        arbiter_asked(0) <= start(_);
        arbiter_asked(n) <- complete_2(n);

        table arbiter_cold(number: u64, part: u64);
        arbiter_cold(n, i) <= arbiter_frozen(n, i), arbiter_asked(n);
        view arbiter_freezing_voters(n_2 => count(m)) <= arbiter_cold(n_2, m);
        view arbiter_all_cold(n_2) <= arbiter_freezing_voters(n_2, n), if n >= acceptor.partitions();
        decide(n) <= new arbiter_all_cold(n);
        arbiter_cold(n, _) <- decide(n);

        table arbiter_reported(number: u64, part: u64, size: u64);
        view arbiter_full(number: u64, part: u64);
        event promised_out(number: u64, ballot: Ballot);
        event promised_sent(number: u64 => size: u64);
        event floor_out(number: u64, slot: u64);
        event floor_sent(number: u64 => size: u64);
        table phase1a_now_waits(ballot: Ballot);
        table probe_now_waits(ballot: Ballot, floor: u64);
        table adopt_now_waits(ballot: Ballot, floor: u64);
        table rejoin_acceptor_now_waits(loss_id: Id, ballot: Ballot, upto: u64);
        event promise_raised_seen_out(number: u64, b: Ballot);
        event promise_raised_seen_sent(number: u64 => size: u64);
        arbiter_apply(n,
                (promised_sent[n].unwrap_or(0) + floor_sent[n].unwrap_or(0) + promise_raised_seen_sent[n].unwrap_or(0))) @ me <~
            decide(n);
        arbiter_apply(n,
                (promised_sent[n].unwrap_or(0) + floor_sent[n].unwrap_or(0) + promise_raised_seen_sent[n].unwrap_or(0))) @ me <~
            start(_), let n = 0u64;
        arbiter_reported(n, i, k) <= arbiter_done(n, i, k);

        view vote_count_here(number: u64, part: u64 => size: u64);
        arbiter_full(n, i) <= arbiter_reported(n, i, k), if vote_count_here[n, i].unwrap_or(0) == k;
        view arbiter_applying_voters(n_2 => count(m)) <= arbiter_full(n_2, m);
        view arbiter_all_full(n_2) <= arbiter_applying_voters(n_2, n), if n >= acceptor.partitions();
        complete_2(n) <= new arbiter_all_full(n);
        arbiter_reported(n, ..) <- complete_2(n);
        promised_out(n, ballot) <= decide(n), new promised(ballot);
        promised_out(0, ballot) <= start(_), promised(ballot);
        promised_sent(n, count()) <= promised_out(n, ballot);
        promised_step_rows(n, ballot) @ me <~ promised_out(n, ballot);
        floor_out(n, slot) <= decide(n), new floor(slot);
        floor_out(0, slot) <= start(_), floor(slot);
        floor_sent(n, count()) <= floor_out(n, slot);
        floor_step_rows(n, slot) @ me <~ floor_out(n, slot);
        phase1a_now_waits(ballot) <= phase1a(ballot);
        call_step(n) <= phase1a_now_waits(_), no_step(n);
        on decide(_), phase1a_now_waits(ballot) {
            phase1a_now(ballot) <=;
            phase1a_now_waits(ballot) <-;
        }

        probe_now_waits(ballot, floor) <= probe(ballot, floor);
        call_step(n) <= probe_now_waits(..), no_step(n);
        on decide(_), probe_now_waits(ballot, floor) {
            probe_now(ballot, floor) <=;
            probe_now_waits(ballot, floor) <-;
        }

        adopt_now_waits(ballot, floor) <= adopt(ballot, floor);
        call_step(n) <= adopt_now_waits(..), no_step(n);
        on decide(_), adopt_now_waits(ballot, floor) {
            adopt_now(ballot, floor) <=;
            adopt_now_waits(ballot, floor) <-;
        }

        rejoin_acceptor_now_waits(loss_id, ballot, upto) <= rejoin_acceptor(loss_id, ballot, upto);
        call_step(n) <= rejoin_acceptor_now_waits(..), no_step(n);
        on decide(_), rejoin_acceptor_now_waits(loss_id, ballot, upto) {
            rejoin_acceptor_now(loss_id, ballot, upto) <=;
            rejoin_acceptor_now_waits(loss_id, ballot, upto) <-;
        }

        promise_raised_seen_out(n, b) <= decide(n), promise_raised(b);
        promise_raised_seen_sent(n, count()) <= promise_raised_seen_out(n, b);
        promise_raised_seen_step_rows(n, b) @ me <~ promise_raised_seen_out(n, b);
        vote_count_parts(n, i, b, count) <= vote_count_part_rows(n, i, b, count);
        vote_count_parts(n, ..) <- complete_2(n);
        vote_count_here(n, i, count()) <= vote_count_parts(n, i, b, count);
    }

    never disagree(slot) <= log(slot, v) at _, log(slot, w) at _, if v != w;
}
