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
    /// Raft: a leader's log is copied to the others, and what a majority has is carried out everywhere.
    protocol raft_sharded;
    use crate::reached_by;
    use crate::store::{Command, Outcome, Store};

    sharded;
    role server;

    param keep: u64 = 1000;

    type Term = (u64, server);
    type At = (Term, u64);
    type Entry = Option<(Req, Command)>;
    type ElectionBallot = (u64, server);

    request submit(command: Command)
        -> (outcome: Outcome) at server routed by anabranch::core::machine::key::<Store>(&command), resend;
    message append(term: Term, after: At, entries: Vec<(u64, Term, Entry)>, commit: u64) to server;
    message appended(term: Term, by: server, upto: u64) to server;
    message refused(term: Term, by: server, after: u64, last: u64) to server;
    message install(term: Term, last: At, state: Bytes) to server;
    message election_ask(ballot: ElectionBallot, has: Option<At>) to server, once;
    message election_vote(ballot: ElectionBallot, by: server) to server;
    message election_beat(ballot: ElectionBallot, number: u64) to server;
    message election_pre_canvass(by: server, since: (ElectionBallot, u64)) to server;
    message election_pre_vacant(since: (ElectionBallot, u64), by: server) to server;

    at server {
        var election_heard(beat: Max<(ElectionBallot, u64)>);
        view election_pre_abstains();
        on election_pre_canvass(p, since), election_heard(beat) {
            election_beat(beat.0, beat.1) @ p <~ if beat > since;
            election_pre_vacant(since, me) @ p <~ if beat <= since, !election_pre_abstains();
        }

        table election_pre_vacancies(since: (ElectionBallot, u64), by: server);
        durable var term(ballot: Max<ElectionBallot>);
        var election_mine(ballot: ElectionBallot) = ElectionBallot::default();
        var election_signs(n: u64) = 0;
        event election_sign();
        timer election_silence(n: u64) every 300ms jitter 300ms while election_waiting(n);
        event election_misses(since: (ElectionBallot, u64));
        election_pre_canvass(me, since) @ a <~ election_misses(since), server(a);
        election_pre_vacancies(since, a) <= election_pre_vacant(since, a);
        election_pre_vacancies(..) <- election_misses(_);
        view election_pre_quorum_voters(since => count(m)) <= election_pre_vacancies(since, m);
        view election_deserted(since) <= election_pre_quorum_voters(since, n), if n >= server.majority();
        election_sign() <= new election_heard(last_2), term(t), if last_2.0 == t;
        election_sign() <= election_fit(_);
        election_signs(n + 1) <+ election_sign(), election_signs(n);
        view election_waiting(n) <= election_signs(n), !leads(_);
        election_misses(last_2.max((t, 0))) <= election_silence(_), election_heard(last_2), old term(t);
        event election_stand((t.0 + 1, me)) <= new election_deserted(since), election_heard(last_2),
            old term(t), if since == last_2.max((t, 0));
        on election_stand(b) {
            term(b) <=;
            election_mine(b) <+;
            election_ask(b, last[]) @ m <~ server(m);
        }

        term(b) <= election_ask(b, _);
        term(b) <= election_beat(b, _);
        event election_fit(b) <= election_ask(b, theirs), term(b), let ours = last[], if theirs >= ours;
        election_vote(b, me) @ b.1 <~ election_fit(b);

        table election_votes(ballot: ElectionBallot, by: server);
        election_votes(b, m) <= election_vote(b, m), election_mine(b);
        election_votes(o, m) <- new election_mine(b), election_votes(o, m), if o != b;
        view election_quorum_voters(ballot => count(m)) <= election_votes(ballot, m);
        view election_elected(ballot) <= election_quorum_voters(ballot, n), if n >= server.majority();
        view leads(b) <= election_mine(b), term(b), election_elected(b);

        timer election_pulse(ballot: ElectionBallot) every 50ms while leads(ballot);
        on election_pulse(b), old election_heard(last_2), let n = last_2.1 + 1 {
            election_heard((b, n)) <=;
            election_beat(b, n) @ m <~ server(m), if m != me;
        }

        election_heard((b, n)) <= election_beat(b, n);

        var election_led(ballot: Max<ElectionBallot>);
        election_led(b) <= election_beat(b, _), if b.1 != me;

        view leader(who: server);
        leader(m) <= election_led(b), term(b), let m = b.1, if b.0 > 0;
        leader(me) <= leads(_);

        durable table log(index: u64 => term: Term, entry: Entry) routed to all;
        log(0, Term::default(), None) <= start(_), !old log(..);
        view last(=> max((t, i))) <= log(i, t, _);
        view first(min(i)) <= log(i, ..);
        term(t) <= append(t, ..);
        term(t) <= install(t, ..);
        event begun(t) <= new leads(t);

        durable replicated machine kv(index: u64, entry: Entry)
            -> (done: Option<(Req, Outcome)>) = Sessions<Store>;
        var commit(index: Max<u64>);
        event entry(e: Entry);
        entry(None) <= begun(_);
        entry(Some((req, c))) <= submit(req, c);
        event numbered(index(e), e) <= entry(e), leads(_);
        log(n + 1 + i, t, e) <+ numbered(i, e), leads(t), last((_, n));
        redirect submit(req, s) <~ submit(req, _), leader(s), if s != me;

        table next(term: Term, to: server => index: u64);
        event turn(term: Term, to: server, index: u64);
        next(t, s, min(i)) <+ turn(t, s, i);
        turn(t, s, n + 1) <= begun(t), last((_, n)), server(s), if s != me;
        turn(t, s, after.min(n + 1).max(1)) <= refused(t, s, after, n), leads(t);
        view lacks(t, s, i, n) <= leads(t), next(t, s, i), last((_, n)), if i <= n;
        event feed(t, s, i) <= new lacks(t, s, i, _);

        timer pulse(term: Term) every 50ms while leads(term);
        feed(t, s, i) <= pulse(t), next(t, s, i);
        event batch(s => collect((j, t, e))) <= feed(_, s, i), last((_, n)), for j in i..n + 1, log(j, t, e);
        on feed(t, s, i), last((_, n)), let p = i - 1 {
            append(t, (pt, p), batch[s].unwrap_or_default(), c) @ s <~ log(p, pt, _), commit(c);
            kv.save(s) <= !log(p, ..);
            turn(t, s, n + 1) <=;
        }

        install(t, (pt, p), state) @ s <~ kv.saved(s, n, state), leads(t), let p = n - 1, log(p, pt, _);

        event fits(t: Term, after: u64, entries: Vec<(u64, Term, Entry)>, commit: u64);
        fits(t, p, es, c) <= append(t, (pt, p), es, c), term(t), log(p, pt, _), !loaded(_);
        fits(t, p, es, c) <= append(t, (_, p), es, c), term(t), first(low), if p < low, !loaded(_);
        refused(t, me, p, n) @ t.1 <~ append(t, (_, p), ..), term(t), last((_, n)), !fits(t, p, ..);

        event told(index: u64, term: Term, entry: Entry);
        told(i, t, e) <= fits(_, _, es, _), first(low), for (i, t, e) in es, if i >= low;
        log(i, t, e) <+ told(i, t, e), !log(i, t, _);
        event clash(min(i)) <= told(i, t, _), log(i, other, _), if t != other;
        log(i, ..) <- clash(from), log(i, ..), if i >= from;

        event allowed(index: u64);
        on fits(t, p, es, c), let upto = p + es.len() as u64 {
            appended(t, me, upto) @ t.1 <~;
            allowed(c.min(upto)) <+;
        }

        commit(i) <= allowed(i);

        table matched(term: Term, by: server, upto: Max<u64>);
        matched(t, s, i) <= appended(t, s, i), leads(t);
        matched(t, me, i) <= leads(t), last((_, i));
        view reached(t => collect(i)) <= matched(t, _, i);
        commit(i) <= leads(t), reached(t, all), let i = reached_by(server.majority(), &all), log(i, t, _);
        on begun(t) {
            next(o, ..) <- next(o, ..), if o != t;
            matched(o, ..) <- matched(o, ..), if o != t;
        }

        ghost table ran(index: u64, entry: Entry);
        on new commit(c), old kv.next(n) {
            kv(i, e) <= for i in n..c + 1, log(i, _, e);
            ran(i, e) <= for i in n..c + 1, log(i, _, e);
        }

        reply submit(req, out) <~ kv.done(_, Some((req, out))), leads(_);
        log(i, ..) <- kv.done(now, _), let Some(i) = now.checked_sub(keep);
        event loaded(max((t, i))) <= install(now, (t, i), _), term(now), old kv.next(n), if i >= n;
        on install(t, (_, i), state), term(t) {
            kv.load(i + 1, state) <=;
            appended(t, me, i) @ t.1 <~;
        }

        on loaded((t, i)) {
            log(j, ..) <- log(j, ..), if j < i;
            log(j, ..) <- log(j, ..), !log(i, t, _);
            log(i, t, None) <+ !log(i, t, _);
        }
    }

    never logs_differ(i) <= log(i, t, e) at _, log(i, t, f) at _, if e != f && e.is_some() && f.is_some();
    never stores_differ(i) <= ran(i, e) at _, ran(i, f) at _, if e != f;
    sometimes replaced(t) <= leads(t) at _, if t.0 > 1;
    eventually led() within 10s <= leads(_) at _;
}
