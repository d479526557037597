//! Raft (Ongaro, Ousterhout: *In search of an understandable consensus algorithm*, 2014), replicating a key-value
//! store.

pub mod store;

/// The `k`-th largest value, or 0 if there are fewer. `sorted` is ascending, as `collect` returns it.
pub fn kth_largest(k: u64, sorted: &[u64]) -> u64 {
    usize::try_from(k).ok().and_then(|k| sorted.len().checked_sub(k)).map_or(0, |i| sorted[i])
}

anabranch::protocol! {
    /// Raft: the leader replicates its log, and every server applies the entries that a majority has.
    protocol raft;
    use crate::kth_largest;
    use crate::store::{Command, Outcome, Store};

    role server;
    param keep: u64 = 1000;                         // applied entries that stay in the log, at least 1
    type Term = (u64, server);                      // includes the leader, so no two servers have the same term
    type LogPosition = (Term, u64);                 // an entry's term and index
    type Entry = Option<(Req, Command)>;            // `None` is the no-op that starts a term

    request submit(command: Command) -> (outcome: Outcome) at server, resend;
    // AppendEntries, its two responses, and InstallSnapshot.
    message append_entries(term: Term, after: LogPosition, entries: Vec<(u64, Term, Entry)>,
            commit: u64) to server;
    message append_ok(term: Term, by: server, upto: u64) to server;
    message append_rejected(term: Term, by: server, after: u64, last: u64) to server;
    message install_snapshot(term: Term, last: LogPosition, state: Bytes) to server;

    // --- Leader election ---
    // A server votes only for a log at least as up to date as its own, so a leader has all that a majority has.
    use module election(server, leads, follows = leader, top = term, Rank = Option<LogPosition>,
            rank = last_entry[]);

    at server {
        durable table log(index: u64 => term: Term, entry: Entry);
        durable replicated machine kv(index: u64, entry: Entry) -> (done: Option<(Req, Outcome)>) = Sessions<Store>;
        var commit_index(index: Max<u64>);          // volatile: the leader sends it again

        log(0, Term::default(), None) <= start(_), !old log(..);
        view last_entry(=> max((t, i))) <= log(i, t, _);
        view first_index(min(i)) <= log(i, ..);
        term(t) <= append_entries(t, ..);
        term(t) <= install_snapshot(t, ..);

        // --- Leader: append commands ---
        // A server that knows no leader drops the request, and the client retries.
        event elected(t) <= new leads(t);
        event new_entry(e: Entry);
        new_entry(None) <= elected(_);
        new_entry(Some((req, c))) <= submit(req, c);
        event numbered(index(e), e) <= new_entry(e), leads(_);
        log(n + 1 + i, t, e) <+ numbered(i, e), leads(t), last_entry((_, n));
        redirect submit(req, s) <~ submit(req, _), leader(s), if s != me;

        // --- Leader: replicate the log ---
        // `replicate` sends a follower the entries from its `next_index` on: when there are new ones, and as a
        // heartbeat, which also carries the commit index.
        table next_index(term: Term, to: server => index: u64);
        event set_next_index(term: Term, to: server, index: u64);
        next_index(t, s, min(i)) <+ set_next_index(t, s, i);
        set_next_index(t, s, n + 1) <= elected(t), last_entry((_, n)), server(s), if s != me;
        set_next_index(t, s, after.min(n + 1).max(1)) <= append_rejected(t, s, after, n), leads(t);
        timer heartbeat_timer(term: Term) every 50ms while leads(term);
        view follower_behind(t, s, i, n) <= leads(t), next_index(t, s, i), last_entry((_, n)), if i <= n;
        event replicate(t, s, i) <= new follower_behind(t, s, i, _);
        replicate(t, s, i) <= heartbeat_timer(t), next_index(t, s, i);
        event batch(s => collect((j, t, e))) <= replicate(_, s, i), last_entry((_, n)), for j in i..n + 1,
            log(j, t, e);
        on replicate(t, s, i), last_entry((_, n)), let p = i - 1 {
            append_entries(t, (pt, p), batch[s].unwrap_or_default(), c) @ s <~ log(p, pt, _), commit_index(c);
            kv.save(s) <= !log(p, ..);              // the entry is compacted: send a snapshot instead
            set_next_index(t, s, n + 1) <=;
        }
        install_snapshot(t, (pt, p), state) @ s <~ kv.saved(s, n, state), leads(t), let p = n - 1,
            log(p, pt, _);

        // --- Follower: append entries ---
        // Accept entries that continue the log, and truncate the log at the first conflict.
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
            leader_commit(c.min(upto)) <+;          // next tick, once the entries are in the log
        }
        commit_index(i) <= leader_commit(i);

        // --- Leader: advance the commit index ---
        // An entry of the leader's own term is committed, with all earlier ones, once a majority has it.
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

        // --- Apply committed entries ---
        // `Sessions` executes each request once, and responds to retries from its record.
        ghost table applied(index: u64, entry: Entry);
        on new commit_index(c), old kv.next(n) {
            kv(i, e) <= for i in n..c + 1, log(i, _, e);
            applied(i, e) <= for i in n..c + 1, log(i, _, e);
        }
        reply submit(req, out) <~ kv.done(_, Some((req, out))), leads(_);

        // --- Log compaction and snapshots ---
        // A follower that lacks compacted entries gets a snapshot, which replaces all entries up to `i`.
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
