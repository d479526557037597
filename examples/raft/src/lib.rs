//! Raft (Ongaro, Ousterhout: *In search of an understandable consensus algorithm*, 2014), replicating a key-value
//! store.

pub mod store;

/// The highest index that `k` servers have reached. `reached` is ascending, as `collect` returns it.
pub fn reached_by(k: u64, reached: &[u64]) -> u64 {
    usize::try_from(k).ok().and_then(|k| reached.len().checked_sub(k)).map_or(0, |i| reached[i])
}

anabranch::protocol! {
    /// Raft: a leader's log is copied to the others, and what a majority has is carried out everywhere.
    protocol raft;
    use crate::reached_by;
    use crate::store::{Command, Outcome, Store};

    role server;
    param keep: u64 = 1000;                         // applied entries that stay in the log, at least 1
    type Term = (u64, server);                      // includes the leader, so no two servers have the same term
    type At = (Term, u64);                          // an entry's term and index
    type Entry = Option<(Req, Command)>;            // `None` is the no-op that starts a term

    request submit(command: Command) -> (outcome: Outcome) at server, resend;
    // AppendEntries, its two responses, and InstallSnapshot.
    message append(term: Term, after: At, entries: Vec<(u64, Term, Entry)>, commit: u64) to server;
    message appended(term: Term, by: server, upto: u64) to server;
    message refused(term: Term, by: server, after: u64, last: u64) to server;
    message install(term: Term, last: At, state: Bytes) to server;

    // --- Leader election ---
    // A server votes only for a log at least as up to date as its own, so a leader has all that a majority has.
    use module election(server, leads, follows = leader, top = term, Rank = Option<At>, rank = last[]);

    at server {
        durable table log(index: u64 => term: Term, entry: Entry);
        durable replicated machine kv(index: u64, entry: Entry) -> (done: Option<(Req, Outcome)>) = Sessions<Store>;
        var commit(index: Max<u64>);                // volatile: the leader sends it again

        log(0, Term::default(), None) <= start(_), !old log(..);
        view last(=> max((t, i))) <= log(i, t, _);
        view first(min(i)) <= log(i, ..);
        term(t) <= append(t, ..);
        term(t) <= install(t, ..);

        // --- Leader: append commands ---
        // A server that knows no leader drops the request, and the client retries.
        event begun(t) <= new leads(t);
        event entry(e: Entry);
        entry(None) <= begun(_);
        entry(Some((req, c))) <= submit(req, c);
        event numbered(index(e), e) <= entry(e), leads(_);
        log(n + 1 + i, t, e) <+ numbered(i, e), leads(t), last((_, n));
        redirect submit(req, s) <~ submit(req, _), leader(s), if s != me;

        // --- Leader: replicate the log ---
        // `next` is nextIndex, and `turn` sets it. `feed` sends a follower the entries from there on: when there are
        // new ones, and with each `pulse`, which also carries the commit index.
        table next(term: Term, to: server => index: u64);
        event turn(term: Term, to: server, index: u64);
        next(t, s, min(i)) <+ turn(t, s, i);
        turn(t, s, n + 1) <= begun(t), last((_, n)), server(s), if s != me;
        turn(t, s, after.min(n + 1).max(1)) <= refused(t, s, after, n), leads(t);
        timer pulse(term: Term) every 50ms while leads(term);
        view lacks(t, s, i, n) <= leads(t), next(t, s, i), last((_, n)), if i <= n;
        event feed(t, s, i) <= new lacks(t, s, i, _);
        feed(t, s, i) <= pulse(t), next(t, s, i);
        event batch(s => collect((j, t, e))) <= feed(_, s, i), last((_, n)), for j in i..n + 1, log(j, t, e);
        on feed(t, s, i), last((_, n)), let p = i - 1 {
            append(t, (pt, p), batch[s].unwrap_or_default(), c) @ s <~ log(p, pt, _), commit(c);
            kv.save(s) <= !log(p, ..);              // the entry is compacted: send a snapshot instead
            turn(t, s, n + 1) <=;
        }
        install(t, (pt, p), state) @ s <~ kv.saved(s, n, state), leads(t), let p = n - 1, log(p, pt, _);

        // --- Follower: append entries ---
        // Accept entries that continue the log (`fits`), and truncate the log at the first conflict (`clash`).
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
            allowed(c.min(upto)) <+;                // next tick, once the entries are in the log
        }
        commit(i) <= allowed(i);

        // --- Leader: advance the commit index ---
        // An entry of the leader's own term is committed, with all earlier ones, once a majority has it.
        table matched(term: Term, by: server, upto: Max<u64>);
        matched(t, s, i) <= appended(t, s, i), leads(t);
        matched(t, me, i) <= leads(t), last((_, i));
        view reached(t => collect(i)) <= matched(t, _, i);
        commit(i) <= leads(t), reached(t, all), let i = reached_by(server.majority(), &all), log(i, t, _);
        on begun(t) {
            next(o, ..) <- next(o, ..), if o != t;
            matched(o, ..) <- matched(o, ..), if o != t;
        }

        // --- Apply committed entries ---
        // `Sessions` executes each request once, and responds to retries from its record.
        ghost table ran(index: u64, entry: Entry);
        on new commit(c), old kv.next(n) {
            kv(i, e) <= for i in n..c + 1, log(i, _, e);
            ran(i, e) <= for i in n..c + 1, log(i, _, e);
        }
        reply submit(req, out) <~ kv.done(_, Some((req, out))), leads(_);

        // --- Log compaction and snapshots ---
        // A follower that lacks compacted entries gets a snapshot, which replaces all entries up to `i`.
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
