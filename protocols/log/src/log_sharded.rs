//! `log_sharded`: log, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. shard: independent copies of `log`, by the argument `log`
//!    - whole: no role is partitioned or shares fate, and no rule reads its partition
//!    - keyed: the key routes `append`, `read`, `trim`, `end`
//!
//! Assumptions (not checked from the rules):
//!
//! - requests with different keys commute, where the key is the argument `log`: the original is linearizable,
//!   and a response depends only on requests with the same key. Shards also crash separately, and each has its
//!   own clocks
//!
//! What sharding changes:
//!
//! - Guarantees hold for each key. Nothing is atomic across keys, and stale reads of two keys may be of
//!   different times.
//! - Each shard raises its own alarms and warnings, and sees only its own rows: a limit applies to each.
//! - Once a deployment has data, its number of shards can only be multiplied.

anabranch::protocol! {
    /// Replicated logs by name.
    protocol log_sharded;
    use crate::steps::{AppendRequest, Entry, Stands, admit, appended_by, first_missing, incarnation_of};
    use crate::steps::{kth_largest, quorum_size, recovery_quorum_size, refusal, truncate_response};
    use crate::steps::{truncate_votes, value_to_propose};

    sharded;
    role leader;
    role store;

    param silence: Duration = 600ms;
    param absence: Duration = 2s;
    param patience: Duration = 1s;
    param page: u64 = 256;

    type Ballot = (u64, leader);
    type Value = Option<Entry>;
    type TermStart = (Ballot, u64);
    type Incarnations = Vec<(store, u64)>;
    type LogState = (String, Ballot, u64, TermStart, u64, u64);

    require page > 0;

    /// Appends one entry in a writer's epoch, at the offset `at` if one is given. Returns `None` if the outcome is
    /// unknown because the leader was replaced. A refusal has the log's current epoch and end.
    request append(log: String, epoch: u64, at: Option<u64>, records: Vec<Bytes>)
        -> (offset: Option<u64>) else Stands at leader routed by log;
    /// Returns the entries at the offsets `first..next`, except holes and trimmed entries.
    request read(log: String, from: u64, wait: bool)
        -> (first: u64, next: u64, entries: Vec<(u64, Entry)>) at store routed by log, resend;
    /// Trims the entries below an offset, and returns the log's first remaining offset.
    request trim(log: String, below: u64) -> (first: u64) at store routed by log, resend;
    /// Returns this store's commit index, and the offset after its highest vote.
    request end(log: String) -> (decided: u64, voted: u64) at store routed by log, resend;
    message heartbeat(by: leader, beat: u64, round: u64) to leader;
    message ping(by: leader) to store;
    message pong(by: store) to leader;
    message prepare(ballot: Ballot, log: String) to store, once;
    message promise(ballot: Ballot, log: String, by: store, low: u64, epoch: u64, term_start: TermStart,
            votes: u64, incarnations: Incarnations, floor: u64) to leader;
    message old_vote(ballot: Ballot, log: String, by: store, offset: u64, voted: Ballot,
            value: Value) to leader;
    message write(ballot: Ballot, log: String, offset: u64, value: Value, term_start: TermStart) to store;
    message written(ballot: Ballot, log: String, offset: u64, by: store,
            incarnations: Incarnations) to leader;
    message poll(ballot: Ballot, log: String, offset: u64) to store;
    message polled(ballot: Ballot, log: String, offset: u64, by: store) to leader;
    message preempted(log: String, ballot: Ballot) to leader;
    message commit(ballot: Ballot, log: String, low: u64, upto: u64, first_new: u64, floor: u64) to store;
    message request_decision(log: String, newest: u64) to leader;
    message request_status(by: store) to store;
    message status(log: String, by: store, upto: u64, floor: u64, term_start: TermStart) to store;
    message replicate_trim(req: Req, log: String, below: u64, by: store, term_start: TermStart) to store;
    message trim_ack(req: Req, by: store, below: u64) to store;
    message fetch_ping(log: String, from: u64, by: store) to store;
    message fetch_pong(log: String, from: u64, by: store) to store;
    message fetch(log: String, from: u64, by: store) to store;
    message fetched(log: String, by: store, votes: Vec<(u64, Ballot, Value)>, term_start: TermStart) to store;
    message recovery_request(by: store, incarnation: u64) to store;
    message recovery_response(incarnation: u64, by: store, logs: Vec<LogState>,
            votes: Vec<(String, u64, Ballot, Value)>, incarnations: Incarnations) to store;
    message majority_lost(cause: (leader, u64)) to leader;

    at leader {
        table backoff_recent(cause: (leader, u64));
        backoff_recent(c) <+ majority_lost(c);

        timer backoff_expiry(cause: (leader, u64)) every 2min while backoff_recent(cause);
        backoff_recent(c) <- backoff_expiry(c);
        view backoff_setbacks(=> count(c)) <= backoff_recent(c);

        view timeout(=> delay: Duration);
        timeout(absence * (1u32 << (backoff_setbacks[].unwrap_or(1) - 1).min(3))) <= leader(m), if m == me;

        durable var round(n: Max<u64>);
        round(r) <= heartbeat(_, _, r);
        round(b.0) <= preempted(_, b);

        var heartbeats_sent(n: u64) = 1;
        timer heartbeat_timer every 100ms;
        on heartbeat_timer(), heartbeats_sent(n), round(r) {
            heartbeat(me, n, r) @ l <~ has_majority(_), leader(l);
            ping(me) @ s <~ if n % 4 == 0, store(s);
            heartbeats_sent(n + 1) <+;
        }

        table latest_heartbeat(by: leader => beat: u64);
        latest_heartbeat(l, 0) <= start(_), leader(l);
        latest_heartbeat(l, max(n)) <+ heartbeat(l, n, _);

        timer leader_timeout(by: leader, beat: u64) after silence while latest_heartbeat(by, beat);
        latest_heartbeat(l, _) <- leader_timeout(l, _);
        view live_leader(l) <= latest_heartbeat(l, _);
        live_leader(me) <= has_majority(_);
        view active_leader(min(l)) <= live_leader(l);

        table reachable(by: store => beat: u64, delay: Duration);
        reachable(s, 0, absence) <= start(_), store(s);
        event store_responded(s) <= pong(s);
        store_responded(s) <= written(_, _, _, s, _);
        store_responded(s) <= old_vote(_, _, s, ..);
        reachable(s, n, delay) <+ store_responded(s), heartbeats_sent(n), timeout(delay), !reachable(s, n, _);

        timer store_timeout(by: store, beat: u64) after delay while reachable(by, beat, delay);
        reachable(s, ..) <- store_timeout(s, _);
        view reachable_count(count(s)) <= reachable(s, ..);
        view has_majority(n) <= reachable_count(n), if n >= store.majority();
        view lacks_majority(l) <= leader(l), if l == me, !has_majority(_);
        event step_down(n) <= new lacks_majority(_), heartbeats_sent(n);

        view alarm(why: String);
        table waiting(req: Req => log: String, epoch: u64, at: Option<u64>, records: Vec<Bytes>);
        table highest_ballot(log: String, ballot: Max<Ballot>);
        table own_ballot(log: String => ballot: Ballot);
        table term(log: String => ballot: Ballot, low: u64, first_new: u64, next: u64, epoch: u64);
        table has_undecided(log: String);
        timer prepare_timer(log: String) every 300ms..3s jitter 100ms while needs_ballot(log);
        event start_ballot(log: String);
        event new_ballot(log: String, ballot: Ballot);
        table incarnations(of: store, incarnation: Max<u64>);
        table outdated(by: store);
        timer outdated_expiry(by: store) after 30s while outdated(by);
        table promises(ballot: Ballot, log: String, by: store => low: u64, epoch: u64, term_start: TermStart,
                votes: u64, incarnation: u64);
        table old_votes(ballot: Ballot, log: String, by: store, offset: u64 => voted: Ballot, value: Value);
        table trim_point(log: String, floor: Max<u64>);
        event take_over(log: String, ballot: Ballot, low: u64, epoch: u64, term_start: TermStart);
        event inherited_vote(log: String, offset: u64, voted: Ballot, value: Value);
        event epoch_range(log: String, ballot: Ballot, epoch: u64 => from: u64, to: u64);
        event inherited_value(log: String, offset: u64 => value: Value);
        event propose(log: String, ballot: Ballot, offset: u64, value: Value, term_start: TermStart);
        table inherited_decided(log: String => ballot: Ballot);
        event dequeued(req: Req, log: String, epoch: u64, at: Option<u64>, records: Vec<Bytes>);
        event batch(log: String => requests: Vec<AppendRequest>);
        event admitted(log: String, req: Req, offset: u64, entry: Entry);
        table open(log: String, ballot: Ballot, offset: u64 => value: Value, term_start: TermStart);
        on step_down(n), leader(l) {
            majority_lost((me, n)) @ l <~ open(..);
            majority_lost((me, n)) @ l <~ owns_highest(log, _), !leading(log, _);
        }

        view redirect_target(l) <= active_leader(l), if l != me;
        redirect_target(leader.after(me)) <= leader(l), if l == me, !active_leader(_);
        alarm(String::from("no majority of stores responds, so this node does not lead: start the stores, and check the links and disks; on slow links it waits longer at each attempt")) <=
            lacks_majority(_);
        waiting(req, log, e, at, rs) <= append(req, log, e, at, rs);
        on new (waiting(req, ..), redirect_target(l)) {
            redirect append(req, l) <~;
            waiting(req, ..) <-;
        }

        highest_ballot(log, b) <= preempted(log, b);
        view owns_highest(log, b) <= own_ballot(log, b), highest_ballot(log, b);
        view leading(log, b) <= term(log, b, ..), highest_ballot(log, b);
        has_undecided(log) <= request_decision(log, _), !leading(log, _), active_leader(l), if l == me;
        has_undecided(log) <- new leading(log, _);
        view needs_ballot(log) <= waiting(_, log, ..), active_leader(l), if l == me, !leading(log, _);
        needs_ballot(log) <= has_undecided(log), active_leader(l), if l == me, !leading(log, _);
        start_ballot(log) <+ new needs_ballot(log), !owns_highest(log, _);
        start_ballot(log) <= prepare_timer(log), !old owns_highest(log, _);
        poll(b, log, u64::MAX) @ s <~ prepare_timer(log), old owns_highest(log, b), store(s);
        start_ballot(log) <+ polled(b, log, _, s), owns_highest(log, b), needs_ballot(log),
            !promise_quorum(log, b), !complete_promise(b, log, s, ..);
        new_ballot(log, (n + 1, me)) <= start_ballot(log), old round(n);
        on new_ballot(log, b) {
            round(b.0) <=;
            highest_ballot(log, b) <=;
            own_ballot(log, b) <+;
            prepare(b, log) @ s <~ store(s);
        }

        incarnations(s, l) <= promise(_, _, _, _, _, _, _, ls, _), for (s, l) in ls;
        incarnations(s, l) <= written(_, _, _, _, ls), for (s, l) in ls;
        event sender_outdated(s, incarnation_of(s, &ls) < l) <= promise(_, _, s, _, _, _, _, ls, _),
            incarnations(s, l);
        sender_outdated(s, incarnation_of(s, &ls) < l) <= written(_, _, _, s, ls), incarnations(s, l);
        outdated(s) <= sender_outdated(s, true);
        outdated(s) <- sender_outdated(s, false);
        outdated(s) <- outdated_expiry(s);
        alarm(format!("store.{} runs on a data directory from before it was replaced, so its votes are ignored: `replace` it again",
                s.index())) <= outdated(s);
        promises(b, log, s, low, e, term_start, n, incarnation_of(s, &ls)) <=
            promise(b, log, s, low, e, term_start, n, ls, _), owns_highest(log, b);
        old_votes(b, log, s, o, vb, v) <= old_vote(b, log, s, o, vb, v), owns_highest(log, b);
        view old_vote_count(b, log, s => count(o)) <= old_votes(b, log, s, o, ..);
        view complete_promise(b, log, s, low, e, term_start) <=
            promises(b, log, s, low, e, term_start, n, incarnation),
            if incarnations[s].unwrap_or(0) <= incarnation, if old_vote_count[b, log, s].unwrap_or(0) == n;
        view promise_tally(b, log => count(s), max(low), max(e), max(term_start)) <=
            complete_promise(b, log, s, low, e, term_start);
        view promise_quorum(log, b) <= owns_highest(log, b), promise_tally(b, log, n, ..),
            if n >= quorum_size(store.len());
        trim_point(log, f) <= promise(b, log, _, _, _, term_start, _, _, f), if term_start.0 <= b;
        take_over(log, b, low, e, term_start) <= new promise_quorum(log, b),
            promise_tally(b, log, _, low, e, term_start), !term(log, b, ..);
        inherited_vote(log, o, vb, v) <= take_over(log, b, low, _, term_start),
            complete_promise(b, log, s, ..), old_votes(b, log, s, o, vb, v),
            if o >= low && (o < term_start.1 || vb >= term_start.0);
        event highest_vote(log, o => max(vb), max(vb => v)) <= inherited_vote(log, o, vb, v);
        epoch_range(log, vb, e, min(o), max(o)) <= highest_vote(log, o, vb, Some(x)), let e = x.epoch;
        event contradicted(log, o) <= highest_vote(log, o, vb, Some(x)), epoch_range(log, wb, e, from, to),
            if wb > vb && ((e > x.epoch && from < o) || (e < x.epoch && to > o));
        inherited_value(log, o, v) <= highest_vote(log, o, _, v), !contradicted(log, o);
        event last_voted(log => max(o)) <= inherited_vote(log, o, ..);
        on take_over(log, b, low, e, term_start), let high = last_voted[log].map_or(low, |o| o + 1) {
            propose(log, b, o, value_to_propose(inherited_value[log, o]), term_start) <= for o in low..high;
            term(log, b, low, high, high, e) <+;
        }

        on new highest_ballot(log, t) {
            forget promises(b, log, ..) <- promises(b, log, ..), if b < t;
            forget old_votes(b, log, ..) <- old_votes(b, log, ..), if b < t;
        }

        inherited_decided(log, b) <+ new decided_upto(log, b, n), term(log, b, _, first_new, ..),
            if n >= first_new, !inherited_decided(log, b);
        view serving(log) <= leading(log, b), inherited_decided(log, b), active_leader(l), if l == me;
        on new (waiting(req, log, e, at, rs), serving(log)) {
            dequeued(req, log, e, at, rs) <=;
            waiting(req, ..) <-;
        }

        batch(log, collect((req, e, at, rs))) <= dequeued(req, log, e, at, rs);
        admitted(log, req, o, e) <= batch(log, requests), term(log, _, _, _, next, epoch),
            for (req, o, e) in admit(next, epoch, requests);
        propose(log, b, o, Some(e), (b, first_new)) <= admitted(log, _, o, e), term(log, b, _, first_new, ..);
        term(log, b, low, first_new, max(o) + 1, max(e.epoch)) <+ admitted(log, _, o, e),
            term(log, b, low, first_new, ..);
        refuse append(req, refusal(epoch, next)) <~ dequeued(req, log, ..), term(log, _, _, _, next, epoch),
            !admitted(log, req, ..);
        event stray_vote(log => max(o)) <= request_decision(log, o), serving(log), !batch(log, _);
        on stray_vote(log, last), term(log, b, low, first_new, next, e), if last >= next {
            propose(log, b, o, None, (b, first_new)) <= for o in next..last + 1;
            term(log, b, low, first_new, last + 1, e) <+;
        }

        table accepts(log: String, ballot: Ballot, offset: u64, by: store, incarnation: Max<u64>);
        view valid_accepts(log, b, o, s) <= accepts(log, b, o, s, incarnation),
            if incarnations[s].unwrap_or(0) <= incarnation;
        on propose(log, b, o, v, term_start) {
            open(log, b, o, v, term_start) <=;
            write(b, log, o, v, term_start) @ s <~ store(s);
        }

        timer resend_timer(log: String, ballot: Ballot, offset: u64) every 300ms..3s
            while open(log, ballot, offset, ..);
        poll(b, log, o) @ s <~ resend_timer(log, b, o), store(s), !valid_accepts(log, b, o, s);
        write(b, log, o, v, term_start) @ s <~ polled(b, log, o, s), open(log, b, o, v, term_start),
            !valid_accepts(log, b, o, s);
        accepts(log, b, o, s, incarnation_of(s, &ls)) <= written(b, log, o, s, ls), open(log, b, o, ..);
        view accept_count(log, b, o => count(s)) <= valid_accepts(log, b, o, s);
        view chosen(log, b, o) <= accept_count(log, b, o, n), if n >= quorum_size(store.len());

        ghost table acked(log: String, offset: u64, req: Req, epoch: u64);
        on new chosen(log, b, o), open(log, b, o, v, term_start) {
            reply append(e.req, (term_start.0 == b || !e.records.is_empty()).then_some(o)) <~ let Some(e) = v;
            acked(log, o, e.req, e.epoch) <= let Some(e) = v;
            open(log, b, o, ..) <-;
            accepts(log, b, o, ..) <-;
        }

        view first_open(log, b => min(o)) <= open(log, b, o, ..);
        view decided_upto(log, b, n) <= leading(log, b), first_open(log, b, n);
        decided_upto(log, b, n) <= leading(log, b), term(log, b, _, _, n, _), !open(log, b, ..);
        event send_commit(log, b, n) <= new decided_upto(log, b, n);
        send_commit(log, b, n) <= request_decision(log, _), decided_upto(log, b, n);
        send_commit(log, b, n) <= dequeued(_, log, _, Some(at), _), term(log, _, _, _, next, _), if at > next,
            decided_upto(log, b, n);
        commit(b, log, low, n, first_new, trim_point[log].unwrap_or(0)) @ s <~ send_commit(log, b, n),
            term(log, b, low, first_new, ..), if n >= first_new, store(s);
        view preempted_entry(log, b, o) <= open(log, b, o, ..), highest_ballot(log, t), if b < t;

        table in_doubt(req: Req);
        on new preempted_entry(log, b, o), open(log, b, o, v, _) {
            in_doubt(e.req) <= let Some(e) = v;
            open(log, b, o, ..) <-;
            accepts(log, b, o, ..) <-;
        }

        timer in_doubt_timeout(req: Req) after 2s while in_doubt(req);
        on in_doubt_timeout(req) {
            reply append(req, None) <~;
            in_doubt(req) <-;
        }
    }

    at store {
        durable table promised(log: String, ballot: Max<Ballot>) routed by log;
        durable table entry(log: String, offset: u64 => ballot: Ballot, value: Value) routed by log;
        view last_offset(log => max(o)) <= entry(log, o, ..);
        view first_offset(log => min(o)) <= entry(log, o, ..);
        pong(me) @ l <~ ping(l);
        polled(b, log, o, me) @ b.1 <~ poll(b, log, o), !recovering(_);
        promised(log, b) <= prepare(b, log), !recovering(_);
        promised(log, b) <= write(b, log, ..), !recovering(_);

        durable table epochs(log: String, epoch: Max<u64>) routed by log;
        durable table begun(log: String, since: Max<TermStart>) routed by log;
        durable table sure(log: String => upto: u64) routed by log;
        durable table floor(log: String, offset: Max<u64>) routed by log;
        durable table marks(log: String, by: store, upto: Max<u64>) routed by log;
        event seen_ballot(log: String, ballot: Ballot);
        seen_ballot(log, b) <= prepare(b, log);
        seen_ballot(log, b) <= write(b, log, ..);
        seen_ballot(log, b) <= commit(b, log, ..);
        preempted(log, t) @ b.1 <~ seen_ballot(log, b), promised(log, t), if b < t;
        preempted(log, t) @ b.1 <~ new promised(log, t), old promised(log, b), if b.1 != t.1;
        view commit_indexes(log => collect(n)) <= marks(log, _, n);

        event new_promise(ballot: Ballot, log: String, low: u64);
        new_promise(b, log, low.max(floor[log].unwrap_or(0))) <= prepare(b, log), promised(log, b),
            !old promised(log, b), !recovering(_), let have = sure[log].unwrap_or(0),
            let low = commit_indexes[log].map_or(0, |ns| kth_largest(store.majority(), &ns)).min(have);
        event reported_vote(b, log, o, vb, v) <= new_promise(b, log, low), last_offset(log, last),
            for o in low..last + 1, entry(log, o, vb, v);
        event vote_count(b, log => count(o)) <= reported_vote(b, log, o, ..);
        old_vote(b, log, me, o, vb, v) @ b.1 <~ reported_vote(b, log, o, vb, v);
        promise(b, log, me, low, epochs[log].unwrap_or(0), begun[log].unwrap_or_default(), n, ls, f) @ b.1 <~
            new_promise(b, log, low), let f = floor[log].unwrap_or(0),
            let n = vote_count[b, log].unwrap_or(0), let ls = incarnation_list[0].unwrap_or_default();

        event store_vote(log: String, offset: u64, ballot: Ballot, value: Value);
        on write(b, log, o, v, term_start), promised(log, b), !recovering(_) {
            store_vote(log, o, b, v) <=;
            begun(log, term_start) <=;
            written(b, log, o, me, incarnation_list[0].unwrap_or_default()) @ b.1 <~;
        }

        entry(log, o, max(b), max(b => v)) <+ store_vote(log, o, b, v), if o >= floor[log].unwrap_or(0);
        epochs(log, e.epoch) <= store_vote(log, _, _, Some(e));

        table latest_commit(log: String, upto: Max<(Ballot, u64, u64)>);
        event apply_trim(log: String, floor: u64);
        on commit(b, log, low, n, from, f) {
            latest_commit(log, (b, low, n)) <=;
            begun(log, (b, from)) <=;
            apply_trim(log, f) <=;
        }

        event check_commit(log) <= commit(_, log, ..);
        check_commit(log) <+ store_vote(log, ..);

        event decided_offsets(log: String, from: u64 => offsets: Vec<u64>);
        decided_offsets(log, from, collect(o)) <= check_commit(log), latest_commit(log, k),
            let from = sure[log].unwrap_or(0), if from >= k.1, entry(log, from, vb, _), if vb >= k.0,
            for o in from..k.2, entry(log, o, c, _), if c >= k.0;

        event advance_commit(log: String, upto: u64);
        advance_commit(log, first_missing(from, &os)) <= decided_offsets(log, from, os);
        on apply_trim(log, f), if f > 0 {
            floor(log, f) <=;
            advance_commit(log, f) <=;
        }

        sure(log, max(n)) <+ advance_commit(log, n), if n > sure[log].unwrap_or(0);

        table status_changed(log: String);
        status_changed(log) <+ new sure(log, n), if n > 0;
        status_changed(log) <+ new floor(log, n), if n > 0;

        timer status_timer(log: String) every 100ms while status_changed(log);
        status_changed(log) <- status_timer(log);

        event send_status(log: String, to: store);
        send_status(log, s) <= status_timer(log), store(s);
        send_status(log, s) <= start(_), sure(log, _), store(s);
        send_status(log, s) <= request_status(s), sure(log, _);
        request_status(me) @ s <~ start(_), store(s), if s != me;
        status(log, me, sure[log].unwrap_or(0), floor[log].unwrap_or(0), term_start) @ s <~
            send_status(log, s), let term_start = begun[log].unwrap_or_default();
        on status(log, s, n, f, term_start) {
            marks(log, s, n) <=;
            begun(log, term_start) <=;
            apply_trim(log, f) <=;
        }

        view behind(log: String, have: u64);
        behind(log, have) <= marks(log, _, n), let have = sure[log].unwrap_or(0), if n > have;

        timer catch_up_timer(log: String, have: u64) every 100ms..5s while behind(log, have);
        event fetch_source(log, have, choose(s)) <= catch_up_timer(log, have), marks(log, s, n), if n > have;
        fetch_ping(log, have, me) @ s <~ fetch_source(log, have, s);
        fetch_pong(log, have, me) @ s <~ fetch_ping(log, have, s);
        fetch(log, have, me) @ s <~ fetch_pong(log, have, s), behind(log, have), !fetched(log, ..);

        event page_for_peer(by: store, log: String => votes: Vec<(u64, Ballot, Value)>);
        page_for_peer(s, log, collect((o, b, v))) <= fetch(log, from, s), sure(log, n),
            let low = from.max(floor[log].unwrap_or(0)), for o in low..n.min(low + page), entry(log, o, b, v);
        fetched(log, me, truncate_votes(vs), begun[log].unwrap_or_default()) @ s <~ page_for_peer(s, log, vs);
        begun(log, term_start) <= fetched(log, _, _, term_start);

        event fetched_entry(log: String, offset: u64, ballot: Ballot, value: Value);
        fetched_entry(log, o, b, v) <= fetched(log, _, vs, _), for (o, b, v) in vs;
        store_vote(log, o, b, v) <= fetched_entry(log, o, b, v);
        promised(log, b) <= fetched_entry(log, _, b, _);

        event fetched_offsets(log: String => offsets: Vec<u64>);
        fetched_offsets(log, collect(o)) <= fetched_entry(log, o, ..);

        event fetched_upto(log: String, upto: u64);
        fetched_upto(log, first_missing(sure[log].unwrap_or(0), &os)) <= fetched_offsets(log, os);
        advance_commit(log, n) <= fetched_upto(log, n);
        fetch(log, n, me) @ s <~ fetched(log, s, ..), fetched_upto(log, n), marks(log, s, m),
            if m > n && n > sure[log].unwrap_or(0);

        durable table lives(of: store, life: Max<u64>) routed to all;
        durable table lost(life: u64) routed to all;
        lost(n << 40) <= start(n), replaced();
        lives(me, incarnation) <= lost(incarnation);
        view incarnation_list(0 => collect((s, incarnation))) <= lives(s, incarnation);

        durable table back(life: u64) routed to all;
        view recovering(incarnation) <= lost(incarnation), !back(incarnation);

        view alarm(why: String);
        alarm(String::from("it was replaced, and waits for its state from a majority of stores: start those that are down, and replace no other. If a majority was replaced, appends cannot resume: copy the output of `anabranch log read` to a new deployment")) <=
            recovering(_);

        timer recovery_timer(incarnation: u64) every 100ms..1s while recovering(incarnation);
        event log_states(to: store => all: Vec<LogState>);
        event undecided_votes(to: store => all: Vec<(String, u64, Ballot, Value)>);
        table responders(incarnation: u64, by: store);
        recovery_request(me, incarnation) @ s <~ recovery_timer(incarnation), store(s), if s != me,
            !responders(incarnation, s);
        lives(s, incarnation) <= recovery_request(s, incarnation);
        event recovering_peer(s, incarnation) <= recovery_request(s, incarnation), old lives(s, incarnation),
            !recovering(_);
        log_states(s, collect((log, b, e, term_start, f, n))) <= recovering_peer(s, _), promised(log, b),
            let e = epochs[log].unwrap_or(0), let term_start = begun[log].unwrap_or_default(),
            let f = floor[log].unwrap_or(0), let n = sure[log].unwrap_or(0);
        undecided_votes(s, collect((log, o, b, v))) <= recovering_peer(s, _), last_offset(log, last),
            for o in sure[log].unwrap_or(0)..last + 1, entry(log, o, b, v);
        recovery_response(incarnation, me, log_states[s].unwrap_or_default(),
                undecided_votes[s].unwrap_or_default(), ls) @ s <~ recovering_peer(s, incarnation),
            let ls = incarnation_list[0].unwrap_or_default();
        responders(incarnation, s) <= recovery_response(incarnation, s, ..);

        table recovery_target(log: String, upto: Max<u64>);
        on recovery_response(_, s, all, _, ls) {
            lives(t, incarnation) <= for (t, incarnation) in ls;
            promised(log, b) <= for (log, b, ..) in all;
            epochs(log, e) <= for (log, _, e, ..) in all;
            begun(log, term_start) <= for (log, _, _, term_start, ..) in all;
            apply_trim(log, f) <= for (log, _, _, _, f, _) in all;
            marks(log, s, n) <= for (log, _, _, _, _, n) in all;
            recovery_target(log, n) <= for (log, _, _, _, _, n) in all;
        }

        event recovered_vote(log: String, offset: u64, ballot: Ballot, value: Value);
        recovered_vote(log, o, b, v) <= recovery_response(_, _, _, vs, _), for (log, o, b, v) in vs;
        store_vote(log, o, b, v) <= recovered_vote(log, o, b, v), !entry(log, o, ..);
        store_vote(log, o, b, v) <= recovered_vote(log, o, b, v), entry(log, o, c, _), if c < b;
        view below_target(log) <= recovery_target(log, n), if sure[log].unwrap_or(0) < n;
        view responder_count(incarnation => count(s)) <= responders(incarnation, s);
        view recovery_complete(incarnation) <= lost(incarnation),
            if responder_count[incarnation].unwrap_or(0) >= recovery_quorum_size(store.len()),
            !below_target(_);
        back(incarnation) <+ new recovery_complete(incarnation);

        view undecided(log: String, have: u64);
        undecided(log, have) <= last_offset(log, n), let have = sure[log].unwrap_or(0), if n >= have;

        timer undecided_timer(log: String, have: u64) every 1s..10s jitter 200ms while undecided(log, have);
        request_decision(log, n) @ l <~ undecided_timer(log, _), last_offset(log, n), leader(l);

        table catching_up(log: String => upto: u64);
        preempted(log, (r + 1, l)) @ l <~ undecided_timer(log, have), latest_commit(log, k),
            let ((r, l), low, _) = k, if have < low, !catching_up(log, _);
        catching_up(log, n) <+ fetched_upto(log, n), if n > sure[log].unwrap_or(0);

        timer catch_up_timeout(log: String, upto: u64) after 10s while catching_up(log, upto);
        catching_up(log, _) <- catch_up_timeout(log, _);
        floor(log, below.min(sure[log].unwrap_or(0))) <= trim(_, log, below);

        table pending_trims(req: Req => log: String, below: u64);
        pending_trims(req, log, floor[log].unwrap_or(0)) <+ trim(req, log, _), !pending_trims(req, ..),
            !recovering(_);
        replicate_trim(req, log, f, me, begun[log].unwrap_or_default()) @ s <~ new pending_trims(req, log, f),
            store(s);

        table trim_acks(req: Req, by: store);
        timer trim_timer(req: Req) every 300ms..3s while pending_trims(req, ..);
        replicate_trim(req, log, f, me, begun[log].unwrap_or_default()) @ s <~ trim_timer(req),
            pending_trims(req, log, f), store(s);
        on replicate_trim(req, log, f, s, term_start) {
            begun(log, term_start) <=;
            apply_trim(log, f) <=;
            trim_ack(req, me, f) @ s <~;
        }

        trim_acks(req, s) <= trim_ack(req, s, f), pending_trims(req, _, f);
        view quorum_voters(req => count(m)) <= trim_acks(req, m);
        view trim_durable(req) <= quorum_voters(req, n), if n >= store.majority();
        on new trim_durable(req), pending_trims(req, _, f) {
            reply trim(req, f) <~;
            pending_trims(req, ..) <-;
            trim_acks(req, _) <-;
        }

        entry(log, o, ..) <- new floor(log, high), old first_offset(log, low), for o in low..high;

        table waiting_reads(req: Req => log: String, from: u64);
        waiting_reads(req, log, from) <= read(req, log, from, _), !recovering(_);
        on read(..), recovering(_) {}

        on end(..), recovering(_) {}

        reply end(req, sure[log].unwrap_or(0), last_offset[log].map_or(0, |o| o + 1)) <~ end(req, log),
            !recovering(_);

        event serve_read(req: Req, log: String, from: u64);
        serve_read(req, log, from) <= read(req, log, from, false), !recovering(_);
        serve_read(req, log, from) <= new (waiting_reads(req, log, from), sure(log, n), if n > from);

        timer read_timeout(req: Req) after patience while waiting_reads(req, ..);
        serve_read(req, log, from) <= read_timeout(req), waiting_reads(req, log, from);
        waiting_reads(req, ..) <- serve_read(req, ..);

        event read_range(req: Req, log: String, first: u64, next: u64);
        read_range(req, log, first, first.max(end.min(first.saturating_add(page)))) <=
            serve_read(req, log, from), let first = from.max(floor[log].unwrap_or(0)),
            let end = sure[log].unwrap_or(0);

        event read_entries(req: Req => entries: Vec<(u64, Entry)>);
        read_entries(req, collect((o, e))) <= read_range(req, log, first, next), for o in first..next,
            entry(log, o, _, Some(e));
        reply read(req, first, part.0, part.1) <~ read_range(req, _, first, next),
            let part = truncate_response(next, read_entries[req].unwrap_or_default());
    }

    /// Stores agree on every entry below their commit indexes.
    never disagree(log, o) <= entry(log, o, _, v) at p, sure(log, n) at p, entry(log, o, _, w) at q,
        sure(log, m) at q, if o < n && o < m && v != w;
    /// An acknowledged entry is at its acknowledged offset.
    never lost(log, o) <= acked(log, o, req, _) at _, entry(log, o, _, v) at p, sure(log, n) at p,
        if o < n && !appended_by(&v, req);
    /// The epochs of acknowledged entries never decrease along a log.
    never fenced(log, a, b) <= acked(log, a, _, e) at _, acked(log, b, _, f) at _, if a < b && e > f;
    /// No request is acknowledged at two offsets.
    never twice(log, a, b) <= acked(log, a, req, _) at _, acked(log, b, req, _) at _, if a < b;
    sometimes appended(log) <= acked(log, ..) at _;
}
