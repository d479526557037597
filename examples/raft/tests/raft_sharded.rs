//! `raft_sharded`: raft, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. shard: independent copies of `raft`, by `Store::key` of the command
//!    - whole: no role is partitioned or shares fate, and no rule reads its partition
//!    - keyed: the key routes `submit`
//!
//! Assumptions (not checked from the rules):
//!
//! - requests with different keys commute, where the key is `Store::key` of the command: the original is
//!   linearizable, and a response depends only on requests with the same key. Shards also crash separately, and
//!   each has its own clocks
//!
//! What sharding changes:
//!
//! - Guarantees hold for each key. Nothing is atomic across keys, and stale reads of two keys may be of
//!   different times.
//! - A command without a key (`Machine::key` gives `None`) fails with `NotSent`. That applies to `submit`.
//! - Once a deployment has data, its number of shards can only be multiplied.

anabranch::protocol! {
    /// Raft: the leader replicates its log, and every server applies the entries that a majority has.
    protocol raft_sharded;
    use crate::kth_largest;
    use crate::store::{Command, Outcome, Store};

    sharded;
    role server;

    param keep: u64 = 1000;

    type Term = (u64, server);
    type LogPosition = (Term, u64);
    type Entry = Option<(Req, Command)>;
    type ElectionBallot = (u64, server);

    request submit(command: Command)
        -> (outcome: Outcome) at server routed by anabranch::core::machine::key::<Store>(&command), resend;
    message append_entries(term: Term, after: LogPosition, entries: Vec<(u64, Term, Entry)>,
            commit: u64) to server;
    message append_ok(term: Term, by: server, upto: u64) to server;
    message append_rejected(term: Term, by: server, after: u64, last: u64) to server;
    message install_snapshot(term: Term, last: LogPosition, state: Bytes) to server;
    message election_request_vote(ballot: ElectionBallot, candidate_rank: Option<LogPosition>) to server,
        once;
    message election_vote(ballot: ElectionBallot, by: server) to server;
    message election_heartbeat(ballot: ElectionBallot, number: u64) to server;
    message election_pre_canvass(by: server, since: (ElectionBallot, u64)) to server;
    message election_pre_vacant(since: (ElectionBallot, u64), by: server) to server;

    at server {
        var election_latest_heartbeat(beat: Max<(ElectionBallot, u64)>);
        view election_pre_abstains();
        on election_pre_canvass(p, since), election_latest_heartbeat(beat) {
            election_heartbeat(beat.0, beat.1) @ p <~ if beat > since;
            election_pre_vacant(since, me) @ p <~ if beat <= since, !election_pre_abstains();
        }

        table election_pre_grants(since: (ElectionBallot, u64), by: server);
        durable var term(ballot: Max<ElectionBallot>);
        var election_own_ballot(ballot: ElectionBallot) = ElectionBallot::default();
        var election_timer_resets(n: u64) = 0;
        event election_reset_timer();
        timer election_follower_timer(n: u64) every 300ms jitter 300ms while election_not_leading(n);
        event election_heartbeat_missed(since: (ElectionBallot, u64));
        election_pre_canvass(me, since) @ a <~ election_heartbeat_missed(since), server(a);
        election_pre_grants(since, a) <= election_pre_vacant(since, a);
        election_pre_grants(..) <- election_heartbeat_missed(_);
        view election_pre_quorum_voters(since => count(m)) <= election_pre_grants(since, m);
        view election_pre_vote_won(since) <= election_pre_quorum_voters(since, n), if n >= server.majority();
        election_reset_timer() <= new election_latest_heartbeat(last), term(t), if last.0 == t;
        election_reset_timer() <= election_grant_vote(_);
        election_timer_resets(n + 1) <+ election_reset_timer(), election_timer_resets(n);
        view election_not_leading(n) <= election_timer_resets(n), !leads(_);
        election_heartbeat_missed(last.max((t, 0))) <= election_follower_timer(_),
            election_latest_heartbeat(last), old term(t);
        event election_campaign((t.0 + 1, me)) <= new election_pre_vote_won(since),
            election_latest_heartbeat(last), old term(t), if since == last.max((t, 0));
        on election_campaign(b) {
            term(b) <=;
            election_own_ballot(b) <+;
            election_request_vote(b, last_entry[]) @ m <~ server(m);
        }

        term(b) <= election_request_vote(b, _);
        term(b) <= election_heartbeat(b, _);
        event election_grant_vote(b) <= election_request_vote(b, theirs), term(b), let ours = last_entry[],
            if theirs >= ours;
        election_vote(b, me) @ b.1 <~ election_grant_vote(b);

        table election_votes(ballot: ElectionBallot, by: server);
        election_votes(b, m) <= election_vote(b, m), election_own_ballot(b);
        election_votes(o, m) <- new election_own_ballot(b), election_votes(o, m), if o != b;
        view election_quorum_voters(ballot => count(m)) <= election_votes(ballot, m);
        view election_elected(ballot) <= election_quorum_voters(ballot, n), if n >= server.majority();
        view leads(b) <= election_own_ballot(b), term(b), election_elected(b);

        timer election_heartbeat_timer(ballot: ElectionBallot) every 50ms while leads(ballot);
        on election_heartbeat_timer(b), old election_latest_heartbeat(last), let n = last.1 + 1 {
            election_latest_heartbeat((b, n)) <=;
            election_heartbeat(b, n) @ m <~ server(m), if m != me;
        }

        election_latest_heartbeat((b, n)) <= election_heartbeat(b, n);

        var election_leader_ballot(ballot: Max<ElectionBallot>);
        election_leader_ballot(b) <= election_heartbeat(b, _), if b.1 != me;

        view leader(who: server);
        leader(m) <= election_leader_ballot(b), term(b), let m = b.1, if b.0 > 0;
        leader(me) <= leads(_);

        durable table log(index: u64 => term: Term, entry: Entry) routed to all;
        log(0, Term::default(), None) <= start(_), !old log(..);
        view last_entry(=> max((t, i))) <= log(i, t, _);
        view first_index(min(i)) <= log(i, ..);
        term(t) <= append_entries(t, ..);
        term(t) <= install_snapshot(t, ..);
        event elected(t) <= new leads(t);

        durable replicated machine kv(index: u64, entry: Entry)
            -> (done: Option<(Req, Outcome)>) = Sessions<Store>;
        var commit_index(index: Max<u64>);
        event new_entry(e: Entry);
        new_entry(None) <= elected(_);
        new_entry(Some((req, c))) <= submit(req, c);
        event numbered(index(e), e) <= new_entry(e), leads(_);
        log(n + 1 + i, t, e) <+ numbered(i, e), leads(t), last_entry((_, n));
        redirect submit(req, s) <~ submit(req, _), leader(s), if s != me;

        table next_index(term: Term, to: server => index: u64);
        event set_next_index(term: Term, to: server, index: u64);
        next_index(t, s, min(i)) <+ set_next_index(t, s, i);
        set_next_index(t, s, n + 1) <= elected(t), last_entry((_, n)), server(s), if s != me;
        set_next_index(t, s, after.min(n + 1).max(1)) <= append_rejected(t, s, after, n), leads(t);
        view follower_behind(t, s, i, n) <= leads(t), next_index(t, s, i), last_entry((_, n)), if i <= n;
        event replicate(t, s, i) <= new follower_behind(t, s, i, _);

        timer heartbeat_timer(term: Term) every 50ms while leads(term);
        replicate(t, s, i) <= heartbeat_timer(t), next_index(t, s, i);
        event batch(s => collect((j, t, e))) <= replicate(_, s, i), last_entry((_, n)), for j in i..n + 1,
            log(j, t, e);
        on replicate(t, s, i), last_entry((_, n)), let p = i - 1 {
            append_entries(t, (pt, p), batch[s].unwrap_or_default(), c) @ s <~ log(p, pt, _), commit_index(c);
            kv.save(s) <= !log(p, ..);
            set_next_index(t, s, n + 1) <=;
        }

        install_snapshot(t, (pt, p), state) @ s <~ kv.saved(s, n, state), leads(t), let p = n - 1,
            log(p, pt, _);

        event accepted(t: Term, after: u64, entries: Vec<(u64, Term, Entry)>, commit: u64);
        accepted(t, p, es, c) <= append_entries(t, (pt, p), es, c), term(t), log(p, pt, _),
            !snapshot_loaded(_);
        accepted(t, p, es, c) <= append_entries(t, (_, p), es, c), term(t), first_index(low), if p < low,
            !snapshot_loaded(_);
        append_rejected(t, me, p, n) @ t.1 <~ append_entries(t, (_, p), ..), term(t), last_entry((_, n)),
            !accepted(t, p, ..);

        event received(index: u64, term: Term, entry: Entry);
        received(i, t, e) <= accepted(_, _, es, _), first_index(low), for (i, t, e) in es, if i >= low;
        log(i, t, e) <+ received(i, t, e), !log(i, t, _);
        event conflict(min(i)) <= received(i, t, _), log(i, other, _), if t != other;
        log(i, ..) <- conflict(from), log(i, ..), if i >= from;

        event leader_commit(index: u64);
        on accepted(t, p, es, c), let upto = p + es.len() as u64 {
            append_ok(t, me, upto) @ t.1 <~;
            leader_commit(c.min(upto)) <+;
        }

        commit_index(i) <= leader_commit(i);

        table match_index(term: Term, by: server, upto: Max<u64>);
        match_index(t, s, i) <= append_ok(t, s, i), leads(t);
        match_index(t, me, i) <= leads(t), last_entry((_, i));
        view match_indexes(t => collect(i)) <= match_index(t, _, i);
        commit_index(i) <= leads(t), match_indexes(t, all), let i = kth_largest(server.majority(), &all),
            log(i, t, _);
        on elected(t) {
            next_index(o, ..) <- next_index(o, ..), if o != t;
            match_index(o, ..) <- match_index(o, ..), if o != t;
        }

        ghost table applied(index: u64, entry: Entry);
        on new commit_index(c), old kv.next(n) {
            kv(i, e) <= for i in n..c + 1, log(i, _, e);
            applied(i, e) <= for i in n..c + 1, log(i, _, e);
        }

        reply submit(req, out) <~ kv.done(_, Some((req, out))), leads(_);
        log(i, ..) <- kv.done(now, _), let Some(i) = now.checked_sub(keep);
        event snapshot_loaded(max((t, i))) <= install_snapshot(now, (t, i), _), term(now), old kv.next(n),
            if i >= n;
        on install_snapshot(t, (_, i), state), term(t) {
            kv.load(i + 1, state) <=;
            append_ok(t, me, i) @ t.1 <~;
        }

        on snapshot_loaded((t, i)) {
            log(j, ..) <- log(j, ..), if j < i;
            log(j, ..) <- log(j, ..), !log(i, t, _);
            log(i, t, None) <+ !log(i, t, _);
        }
    }

    never logs_differ(i) <= log(i, t, e) at _, log(i, t, f) at _, if e != f && e.is_some() && f.is_some();
    never stores_differ(i) <= applied(i, e) at _, applied(i, f) at _, if e != f;
    sometimes replaced(t) <= leads(t) at _, if t.0 > 1;
    eventually led() within 10s <= leads(_) at _;
}
