//! The rules of the replicated log.
//!
//! Each log is a sequence of offsets, and each offset is decided separately, by ballots (Lamport: *The part-time
//! parliament*, ACM TOCS 16(2), 1998). As in CORFU (Balakrishnan et al., NSDI 2012) and LogDevice, a *leader* assigns
//! offsets, *stores* keep the entries, and a new leader seals the log at a majority of stores before it writes. In
//! Paxos terms, leaders are proposers and stores are acceptors. There are no executing replicas: the votes *are* the
//! log, and each disk holds them once.
//!
//! Ballots order leaders. *Epochs* are separate: they order and fence the clients that write to a log.
//!
//! `sure` is a store's commit index: the store has every decided entry below it, except trimmed ones. Reads return only
//! these entries.
//!
//! # Lost disks
//! A store that starts without its disk (`anabranch replace`) neither promises nor votes until it has recovered from
//! enough peers to intersect every majority that it was in. Each loss has a number (`life`), which those peers include
//! in their promises and votes. Leaders then ignore what the store sent before the loss. `docs/internals/protocols.md`
//! has the safety argument.

anabranch::protocol! {
    /// Replicated logs by name.
    protocol log;
    use crate::steps::{Ask, Entry, Stands, admit, answer, gap, is_of, life_of, needed, others, reached_by,
            repeated};
    use crate::steps::{some, stands};

    role leader;
    role store;
    param silence: Duration = 600ms;                // failure timeout for a leader
    param absence: Duration = 2s;                   // failure timeout for a store, which may be waiting for its disk
    param patience: Duration = 1s;                  // how long a read waits for new entries
    param page: u64 = 256;                          // most entries in one response
    require page > 0;
    type Ballot = (u64, leader);                    // no leader uses round 0
    type Value = Option<Entry>;                     // `None` is a no-op that fills a hole
    type Since = (Ballot, u64);                     // a ballot, and its first offset for new entries
    type Lives = Vec<(store, u64)>;                 // for each store that has lost its disk, the latest loss number
    // A store's state of one log: (name, promise, epoch, `begun`, `floor`, `sure`).
    type Known = (String, Ballot, u64, Since, u64, u64);

    // Appends one entry in a writer's epoch, at the offset `at` if one is given. Returns `None` if the outcome is
    // unknown because the leader was replaced. A refusal has the log's current epoch and end.
    /// No offset: the leader was replaced before it knew. The entry may be there, or not.
    request append(log: String, epoch: u64, at: Option<u64>, records: Vec<Bytes>)
        -> (offset: Option<u64>) else Stands at leader;
    /// The entries of `first..next`. Holes and what was trimmed have none.
    request read(log: String, from: u64, wait: bool)
        -> (first: u64, next: u64, entries: Vec<(u64, Entry)>) at store, resend;
    // Trims the entries below an offset, and returns the log's first remaining offset.
    /// Drops what is below an offset, and says from where on the log is kept.
    request trim(log: String, below: u64) -> (first: u64) at store, resend;
    // Returns this store's commit index, and the offset after its highest vote.
    /// How far this store knows the log to be decided, and how far it has voted.
    request end(log: String) -> (decided: u64, voted: u64) at store, resend;

    // --- Failure detection ---
    // A heartbeat between leaders, with the highest round that the sender knows.
    message alive(by: leader, beat: u64, round: u64) to leader;
    message ping(by: leader) to store;
    message pong(by: store) to leader;

    // --- Phase 1: prepare and promise ---
    message prepare(ballot: Ballot, log: String) to store, once;    // a later vote would change a second response
    // The store reports its votes from offset `low` on, in `votes` separate `old_vote` messages.
    message promise(ballot: Ballot, log: String, by: store, low: u64, epoch: u64, since: Since, votes: u64,
            lives: Lives, floor: u64) to leader;
    message old_vote(ballot: Ballot, log: String, by: store, offset: u64, voted: Ballot,
            value: Value) to leader;

    // --- Phase 2: write and commit ---
    message write(ballot: Ballot, log: String, offset: u64, value: Value, since: Since) to store;
    message written(ballot: Ballot, log: String, offset: u64, by: store, lives: Lives) to leader;
    // A ping that follows a `write` or `prepare` on the same connection, and its response. They detect lost messages.
    message poll(ballot: Ballot, log: String, offset: u64) to store;
    message polled(ballot: Ballot, log: String, offset: u64, by: store) to leader;
    // Tells a leader of a higher ballot.
    message outbid(log: String, ballot: Ballot) to leader;
    // The ballot has decided the offsets `low..upto`. `begun` is its first offset for new entries.
    message commit(ballot: Ballot, log: String, low: u64, upto: u64, begun: u64, floor: u64) to store;
    // A store asks the leader to decide its pending votes, of which the highest is at offset `newest`.
    message settle(log: String, newest: u64) to leader;

    // --- Catch-up and trimming, between stores ---
    // A store has started, and asks for each peer's `status`: the commit index and trim point of every log.
    message hello(by: store) to store;
    message status(log: String, by: store, upto: u64, floor: u64, since: Since) to store;
    // Replicates a trim, and acknowledges it.
    message discard(req: Req, log: String, below: u64, by: store, since: Since) to store;
    message discarded(req: Req, by: store, below: u64) to store;
    // A ping before a `fetch`, and its response.
    message knock(log: String, from: u64, by: store) to store;
    message knocked(log: String, from: u64, by: store) to store;
    // Asks for a page of decided entries, and the response (`given`).
    message fetch(log: String, from: u64, by: store) to store;
    message given(log: String, by: store, votes: Vec<(u64, Ballot, Value)>, since: Since) to store;

    // --- Recovery from a lost disk ---
    // A store has lost its disk. The response `recalled` has a peer's state of all logs, and its undecided votes.
    message forgot(by: store, life: u64) to store;
    message recalled(life: u64, by: store, logs: Vec<Known>, votes: Vec<(String, u64, Ballot, Value)>,
            lives: Lives) to store;

    // --- Adaptive timeout ---
    // A leader lost its majority with work in flight. Repeated lapses lengthen `timeout`, which starts at `absence`.
    message lapsed(cause: (leader, u64)) to leader;
    use module backoff(leader, (leader, u64), lapsed, timeout, least = absence, memory = 2min);

    at leader {
        // --- Leader election ---
        // The active leader is the `first` of those that send heartbeats. Two may briefly both be active, which costs
        // time but not safety.
        durable var round(n: Max<u64>);             // durable, so that no ballot is reused
        round(r) <= alive(_, _, r);
        round(b.0) <= outbid(_, b);
        var beats(n: u64) = 1;
        timer pulse every 100ms;
        on pulse(), beats(n), round(r) {
            alive(me, n, r) @ l <~ able(_), leader(l);
            ping(me) @ s <~ if n % 4 == 0, store(s);
            beats(n + 1) <+;
        }
        table heard(by: leader => beat: u64);
        heard(l, 0) <= start(_), leader(l);         // after a start, assume that all are live until they time out
        heard(l, max(n)) <+ alive(l, n, _);
        timer silent(by: leader, beat: u64) after silence while heard(by, beat);
        heard(l, _) <- silent(l, _);
        view live(l) <= heard(l, _);
        live(me) <= able(_);
        view first(min(l)) <= live(l);

        // --- Stepping down ---
        // A leader is `able` while it reaches a majority of stores. Otherwise it stops its heartbeats, and redirects
        // clients. `sign` is any evidence that a store is live.
        table reached(by: store => beat: u64, delay: Duration);
        reached(s, 0, absence) <= start(_), store(s);
        event sign(s) <= pong(s);
        sign(s) <= written(_, _, _, s, _);          // pings may be queued behind these messages
        sign(s) <= old_vote(_, _, s, ..);
        reached(s, n, delay) <+ sign(s), beats(n), timeout(delay), !reached(s, n, _);
        timer unreached(by: store, beat: u64) after delay while reached(by, beat, delay);
        reached(s, ..) <- unreached(s, _);
        view reaches(count(s)) <= reached(s, ..);
        view able(n) <= reaches(n), if n >= store.majority();
        // The pings may only have been queued behind entries. The next leader must resend those entries, so report a
        // `lapse` to lengthen its timeout.
        view unable(l) <= leader(l), if l == me, !able(_);
        event lapse(n) <= new unable(_), beats(n);
        on lapse(n), leader(l) {
            lapsed((me, n)) @ l <~ open(..);
            lapsed((me, n)) @ l <~ running(log, _), !leads(log, _);
        }
        // The leader to which clients are redirected.
        view other(l) <= first(l), if l != me;
        other(leader.after(me)) <= leader(l), if l == me, !first(_);
        view alarm(why: String);
        // Alarm: this leader reaches no majority of stores.
        alarm(String::from("no majority of stores responds, so this node does not lead: start the stores, and check the links and disks; on slow links it waits longer at each attempt")) <=
            unable(_);

        table waiting(req: Req => log: String, epoch: u64, at: Option<u64>, records: Vec<Bytes>);
        waiting(req, log, e, at, rs) <= append(req, log, e, at, rs);
        on new (waiting(req, ..), other(l)) {
            redirect append(req, l) <~;
            waiting(req, ..) <-;
        }

        // --- Phase 1: prepare ---
        // Each log has its own ballots. The active leader `wants` a log if an append waits for it, or if stores hold
        // undecided entries (`unsettled`). `seek` then starts a ballot (`bid`).
        table top(log: String, ballot: Max<Ballot>);    // the highest ballot seen
        table mine(log: String => ballot: Ballot);
        // The leader's term in a log, after phase 1: the first offset that it proposed again (`low`), its first offset
        // for new entries (`begun`), the next free offset, and the writers' current epoch.
        table turn(log: String => ballot: Ballot, low: u64, begun: u64, next: u64, epoch: u64);
        top(log, b) <= outbid(log, b);
        view running(log, b) <= mine(log, b), top(log, b);
        view leads(log, b) <= turn(log, b, ..), top(log, b);
        table unsettled(log: String);
        unsettled(log) <= settle(log, _), !leads(log, _), first(l), if l == me;
        unsettled(log) <- new leads(log, _);
        view wants(log) <= waiting(_, log, ..), first(l), if l == me, !leads(log, _);
        wants(log) <= unsettled(log), first(l), if l == me, !leads(log, _);
        timer retry(log: String) every 300ms..3s jitter 100ms while wants(log);
        event seek(log: String);
        seek(log) <+ new wants(log), !running(log, _);
        seek(log) <= retry(log), !old running(log, _);
        // Phase 1 takes longer the more votes there are to report, so poll before starting another ballot. A promise
        // that is still incomplete when the poll returns was lost.
        poll(b, log, u64::MAX) @ s <~ retry(log), old running(log, b), store(s);
        seek(log) <+ polled(b, log, _, s), running(log, b), wants(log), !ready(log, b), !whole(b, log, s, ..);
        event bid(log: String, ballot: Ballot);
        bid(log, (n + 1, me)) <= seek(log), old round(n);
        on bid(log, b) {
            round(b.0) <=;
            top(log, b) <=;
            mine(log, b) <+;
            prepare(b, log) @ s <~ store(s);
        }

        // --- Stores that lost their disks ---
        // `lives` has each store's latest loss number. Promises and votes with a lower number do not count.
        table lives(of: store, life: Max<u64>);
        lives(s, l) <= promise(_, _, _, _, _, _, _, ls, _), for (s, l) in ls;
        lives(s, l) <= written(_, _, _, _, ls), for (s, l) in ls;
        // `spoke(s, true)`: a message from `s` has an outdated loss number. This serves only the alarm.
        event spoke(s, life_of(s, &ls) < l) <= promise(_, _, s, _, _, _, _, ls, _), lives(s, l);
        spoke(s, life_of(s, &ls) < l) <= written(_, _, _, s, ls), lives(s, l);
        table outdated(by: store);
        outdated(s) <= spoke(s, true);
        outdated(s) <- spoke(s, false);
        timer doubted(by: store) after 30s while outdated(by); // it may only have been a delayed message
        outdated(s) <- doubted(s);
        // Alarm: a store runs on a data directory from before its `replace`.
        alarm(format!("store.{} runs on a data directory from before it was replaced, so its votes are ignored: `replace` it again",
                s.index())) <= outdated(s);

        // --- Phase 1: collect promises ---
        // `past` holds the reported votes. A promise is complete (`whole`) once all the votes that it announced have
        // arrived. A ballot is `ready` with complete promises from a majority.
        table promises(ballot: Ballot, log: String, by: store => low: u64, epoch: u64, since: Since,
                votes: u64, life: u64);
        table past(ballot: Ballot, log: String, by: store, offset: u64 => voted: Ballot, value: Value);
        promises(b, log, s, low, e, since, n, life_of(s, &ls)) <= promise(b, log, s, low, e, since, n, ls, _),
            running(log, b);
        past(b, log, s, o, vb, v) <= old_vote(b, log, s, o, vb, v), running(log, b);
        view arrived(b, log, s => count(o)) <= past(b, log, s, o, _, _);
        view whole(b, log, s, low, e, since) <= promises(b, log, s, low, e, since, n, life),
            if lives[s].unwrap_or(0) <= life, if arrived[b, log, s].unwrap_or(0) == n;
        view quorum(b, log => count(s), max(low), max(e), max(since)) <= whole(b, log, s, low, e, since);
        view ready(log, b) <= running(log, b), quorum(b, log, n, _, _, _), if n >= needed(store.len());

        // A term may start at a trim point that only one store has, and that store may lose it. So the leader records
        // the trim point, and sends it with each `commit`.
        table trimmed(log: String, floor: Max<u64>);
        trimmed(log, f) <= promise(b, log, _, _, _, since, _, _, f), if since.0 <= b;

        // --- Phase 1: take over the log ---
        // Propose again every entry that may have been decided, and fill the holes with no-ops.
        //
        // `since` is the latest ballot known to have assigned new offsets, with the first of them. A vote of a lower
        // ballot at or above that offset was not found by that ballot, so it was not decided. It must not be revived,
        // because its writer may have been fenced since. Every message that reports later decisions also carries
        // `since`.
        event over(log: String, ballot: Ballot, low: u64, epoch: u64, since: Since);
        // Take over (`over`) once per ballot. A lost disk can break the majority, which may then form again with votes
        // that are older than this term.
        over(log, b, low, e, since) <= new ready(log, b), quorum(b, log, _, low, e, since), !turn(log, b, ..);
        // Use only the votes of complete promises, which also report the epoch.
        event vote(log: String, offset: u64, voted: Ballot, value: Value);
        vote(log, o, vb, v) <= over(log, b, low, _, since), whole(b, log, s, ..), past(b, log, s, o, vb, v),
            if o >= low && (o < since.1 || vb >= since.0);
        event latest(log, o => max(vb), max(vb => v)) <= vote(log, o, vb, v);
        // No leader lets the epoch decrease along the log, and each leader keeps earlier decisions. So if the epoch
        // decreases between two votes, the vote of the lower ballot was not decided, and is dropped (`crossed`).
        // `stretch` is the range of offsets that has votes of one ballot and epoch.
        event stretch(log: String, ballot: Ballot, epoch: u64 => from: u64, to: u64);
        stretch(log, vb, e, min(o), max(o)) <= latest(log, o, vb, Some(x)), let e = x.epoch;
        event crossed(log, o) <= latest(log, o, vb, Some(x)), stretch(log, wb, e, from, to),
            if wb > vb && ((e > x.epoch && from < o) || (e < x.epoch && to > o));
        event kept(log: String, offset: u64 => value: Value);
        kept(log, o, v) <= latest(log, o, _, v), !crossed(log, o);
        event last(log => max(o)) <= vote(log, o, _, _);
        event propose(log: String, ballot: Ballot, offset: u64, value: Value, since: Since);
        on over(log, b, low, e, since), let high = last[log].map_or(low, |o| o + 1) {
            propose(log, b, o, repeated(kept[log, o]), since) <= for o in low..high;
            turn(log, b, low, high, high, e) <+;
        }
        on new top(log, t) {
            forget promises(b, log, ..) <- promises(b, log, ..), if b < t;
            forget past(b, log, ..) <- past(b, log, ..), if b < t;
        }

        // --- Assigning offsets ---
        // The leader `serves` a log once all inherited offsets are decided (`settled`). It admits each tick's appends
        // in the order of their request ids, and refuses those with an old epoch or the wrong offset.
        table settled(log: String => ballot: Ballot);
        settled(log, b) <+ new decided(log, b, n), turn(log, b, _, begun, _, _), if n >= begun,
            !settled(log, b);
        view serves(log) <= leads(log, b), settled(log, b), first(l), if l == me;
        event take(req: Req, log: String, epoch: u64, at: Option<u64>, records: Vec<Bytes>);
        on new (waiting(req, log, e, at, rs), serves(log)) {
            take(req, log, e, at, rs) <=;
            waiting(req, ..) <-;
        }
        event batch(log: String => asks: Vec<Ask>);
        batch(log, collect((req, e, at, rs))) <= take(req, log, e, at, rs);
        event placed(log: String, req: Req, offset: u64, entry: Entry);
        placed(log, req, o, e) <= batch(log, asks), turn(log, _, _, _, next, epoch),
            for (req, o, e) in admit(next, epoch, asks);
        propose(log, b, o, Some(e), (b, begun)) <= placed(log, _, o, e), turn(log, b, _, begun, _, _);
        turn(log, b, low, begun, max(o) + 1, max(e.epoch)) <+ placed(log, _, o, e),
            turn(log, b, low, begun, _, _);
        refuse append(req, stands(epoch, next)) <~ take(req, log, ..), turn(log, _, _, _, next, epoch),
            !placed(log, req, _, _);

        // A dead leader may have left a vote beyond the end (`stray`). Fill the log with no-ops up to that offset, so
        // that the store stops sending `settle`.
        event stray(log => max(o)) <= settle(log, o), serves(log), !batch(log, _);
        on stray(log, last), turn(log, b, low, begun, next, e), if last >= next {
            propose(log, b, o, None, (b, begun)) <= for o in next..last + 1;
            turn(log, b, low, begun, last + 1, e) <+;
        }

        // --- Phase 2: write and count votes ---
        // Each offset is independent. It stays in `open` until a majority has voted (`won`), or a higher ballot takes
        // over. `counts` excludes votes from before a lost disk, and `push` is the retry timer.
        table open(log: String, ballot: Ballot, offset: u64 => value: Value, since: Since);
        table accepts(log: String, ballot: Ballot, offset: u64, by: store, life: Max<u64>);
        view counts(log, b, o, s) <= accepts(log, b, o, s, life), if lives[s].unwrap_or(0) <= life;
        timer push(log: String, ballot: Ballot, offset: u64) every 300ms..3s
            while open(log, ballot, offset, _, _);
        on propose(log, b, o, v, since) {
            open(log, b, o, v, since) <=;
            write(b, log, o, v, since) @ s <~ store(s);
        }
        // A `poll` follows the write on the same connection. If its response arrives before the vote, a message was
        // lost. Only then resend the write.
        poll(b, log, o) @ s <~ push(log, b, o), store(s), !counts(log, b, o, s);
        write(b, log, o, v, since) @ s <~ polled(b, log, o, s), open(log, b, o, v, since),
            !counts(log, b, o, s);
        accepts(log, b, o, s, life_of(s, &ls)) <= written(b, log, o, s, ls), open(log, b, o, _, _);
        view backing(log, b, o => count(s)) <= counts(log, b, o, s);
        view won(log, b, o) <= backing(log, b, o, n), if n >= needed(store.len());
        ghost table acked(log: String, offset: u64, req: Req, epoch: u64);
        on new won(log, b, o), open(log, b, o, v, since) {
            // An inherited entry without records gets an unknown outcome. Such an entry starts an epoch, and two failed
            // leaders may each have let a different writer start the same one.
            reply append(e.req, (since.0 == b || !e.records.is_empty()).then_some(o)) <~ let Some(e) = v;
            acked(log, o, e.req, e.epoch) <= let Some(e) = v;
            open(log, b, o, ..) <-;
            accepts(log, b, o, ..) <-;
        }

        // --- Commit ---
        // All offsets below the first open one are decided.
        view least(log, b => min(o)) <= open(log, b, o, _, _);
        view decided(log, b, n) <= leads(log, b), least(log, b, n);
        decided(log, b, n) <= leads(log, b), turn(log, b, _, _, n, _), !open(log, b, _, _, _);
        event announce(log, b, n) <= new decided(log, b, n);
        announce(log, b, n) <= settle(log, _), decided(log, b, n);
        // A writer that expects a higher offset may have used another leader. A `commit` makes the stores report that
        // leader's ballot.
        announce(log, b, n) <= take(_, log, _, Some(at), _), turn(log, _, _, _, next, _), if at > next,
            decided(log, b, n);
        // Send no `commit` until all inherited offsets are decided. Then the only votes of lower ballots that could be
        // revived are those from `begun` on.
        commit(b, log, low, n, begun, trimmed[log].unwrap_or(0)) @ s <~ announce(log, b, n),
            turn(log, b, low, begun, _, _), if n >= begun, store(s);

        // --- Preemption by a higher ballot ---
        // The next leader responds for the open entries that it finds. An entry that it misses may still be found by a
        // later leader. So after two seconds (`unsure`), tell the clients in `doubt` that the outcome is unknown.
        view outdone(log, b, o) <= open(log, b, o, _, _), top(log, t), if b < t;
        table doubt(req: Req);
        on new outdone(log, b, o), open(log, b, o, v, _) {
            doubt(e.req) <= let Some(e) = v;
            open(log, b, o, ..) <-;
            accepts(log, b, o, ..) <-;
        }
        timer unsure(req: Req) after 2s while doubt(req);
        on unsure(req) {
            reply append(req, None) <~;
            doubt(req) <-;
        }
    }

    at store {
        // --- Durable state ---
        durable table promised(log: String, ballot: Max<Ballot>);
        durable table entry(log: String, offset: u64 => ballot: Ballot, value: Value);
        // The highest writer epoch in each log.
        durable table epochs(log: String, epoch: Max<u64>);
        durable table begun(log: String, since: Max<Since>);            // the latest ballot that assigned new offsets
        // The commit index: this store has all decided entries below `upto`, except trimmed ones.
        durable table sure(log: String => upto: u64);
        durable table floor(log: String, offset: Max<u64>);             // the trim point
        durable table marks(log: String, by: store, upto: Max<u64>);    // each store's commit index
        view newest(log => max(o)) <= entry(log, o, _, _);
        view oldest(log => min(o)) <= entry(log, o, _, _);

        // --- Ballots ---
        // A store that is recovering its disk (`absent`) promises nothing. A message of a lower ballot gets `outbid`.
        pong(me) @ l <~ ping(l);
        polled(b, log, o, me) @ b.1 <~ poll(b, log, o), !absent(_);
        promised(log, b) <= prepare(b, log), !absent(_);
        promised(log, b) <= write(b, log, _, _, _), !absent(_);
        event late(log: String, ballot: Ballot);
        late(log, b) <= prepare(b, log);
        late(log, b) <= write(b, log, _, _, _);
        late(log, b) <= commit(b, log, ..);
        outbid(log, t) @ b.1 <~ late(log, b), promised(log, t), if b < t;
        // Also notify the previous leader. Otherwise, if it became active again, it would learn of the higher ballot
        // only through a client's append, whose outcome would then be unknown.
        outbid(log, t) @ b.1 <~ new promised(log, t), old promised(log, b), if b.1 != t.1;

        // --- Phase 1: promise ---
        // Below `low`, this store has all decided entries, and a majority has had them. It reports all votes from `low`
        // on. It promises each ballot only once, because a leader that lost its disk may reuse a ballot.
        view all_marks(log => collect(n)) <= marks(log, _, n);
        event begin(ballot: Ballot, log: String, low: u64);
        begin(b, log, low.max(floor[log].unwrap_or(0))) <= prepare(b, log), promised(log, b),
            !old promised(log, b), !absent(_), let have = sure[log].unwrap_or(0),
            let low = all_marks[log].map_or(0, |ns| reached_by(store.majority(), &ns)).min(have);
        event report(b, log, o, vb, v) <= begin(b, log, low), newest(log, last), for o in low..last + 1,
            entry(log, o, vb, v);
        event reports(b, log => count(o)) <= report(b, log, o, _, _);
        old_vote(b, log, me, o, vb, v) @ b.1 <~ report(b, log, o, vb, v);
        promise(b, log, me, low, epochs[log].unwrap_or(0), begun[log].unwrap_or_default(), n, ls, f) @ b.1 <~
            begin(b, log, low), let f = floor[log].unwrap_or(0), let n = reports[b, log].unwrap_or(0),
            let ls = losses[0].unwrap_or_default();

        // --- Phase 2: vote ---
        // `put` stores a vote, whether it comes from a leader or from a peer.
        event put(log: String, offset: u64, ballot: Ballot, value: Value);
        on write(b, log, o, v, since), promised(log, b), !absent(_) {
            put(log, o, b, v) <=;
            begun(log, since) <=;
            written(b, log, o, me, losses[0].unwrap_or_default()) @ b.1 <~;
        }
        entry(log, o, max(b), max(b => v)) <+ put(log, o, b, v), if o >= floor[log].unwrap_or(0);
        epochs(log, e.epoch) <= put(log, _, _, Some(e));

        // --- Advancing the commit index ---
        // `known` is the latest `commit`: (ballot, `low`, `upto`). In that range, a vote of that ballot or a higher one
        // has the decided value. `found` collects such votes, `rise` advances the commit index to the first gap, and
        // `cut` applies a trim point.
        table known(log: String, upto: Max<(Ballot, u64, u64)>);
        event cut(log: String, floor: u64);
        on commit(b, log, low, n, from, f) {
            known(log, (b, low, n)) <=;
            begun(log, (b, from)) <=;
            cut(log, f) <=;
        }
        event look(log) <= commit(_, log, ..);
        look(log) <+ put(log, _, _, _);
        event found(log: String, from: u64 => offsets: Vec<u64>);
        found(log, from, collect(o)) <= look(log), known(log, k), let from = sure[log].unwrap_or(0),
            if from >= k.1, entry(log, from, vb, _), if vb >= k.0, for o in from..k.2, entry(log, o, c, _),
            if c >= k.0;
        event rise(log: String, upto: u64);
        rise(log, gap(from, &os)) <= found(log, from, os);
        on cut(log, f), if f > 0 {
            floor(log, f) <=;
            rise(log, f) <=;
        }
        sure(log, max(n)) <+ rise(log, n), if n > sure[log].unwrap_or(0);

        // --- Catch-up ---
        // Stores send each other their commit indexes. A store that is `behind` and makes no progress (`stuck`) fetches
        // entries from a random peer that is ahead.
        table changed(log: String);
        changed(log) <+ new sure(log, n), if n > 0;
        changed(log) <+ new floor(log, n), if n > 0;
        timer tell(log: String) every 100ms while changed(log);
        changed(log) <- tell(log);
        event telling(log: String, to: store);
        telling(log, s) <= tell(log), store(s);
        telling(log, s) <= start(_), sure(log, _), store(s);
        telling(log, s) <= hello(s), sure(log, _);
        hello(me) @ s <~ start(_), store(s), if s != me;
        status(log, me, sure[log].unwrap_or(0), floor[log].unwrap_or(0), since) @ s <~ telling(log, s),
            let since = begun[log].unwrap_or_default();
        on status(log, s, n, f, since) {
            marks(log, s, n) <=;
            begun(log, since) <=;
            cut(log, f) <=;
        }
        view behind(log: String, have: u64);
        behind(log, have) <= marks(log, _, n), let have = sure[log].unwrap_or(0), if n > have;
        timer stuck(log: String, have: u64) every 100ms..5s while behind(log, have);
        event ask(log, have, choose(s)) <= stuck(log, have), marks(log, s, n), if n > have;
        // Ping first. The response arrives after any page that is still in flight, so that page is not fetched twice.
        knock(log, have, me) @ s <~ ask(log, have, s);
        knocked(log, have, me) @ s <~ knock(log, have, s);
        fetch(log, have, me) @ s <~ knocked(log, have, s), behind(log, have), !given(log, ..);
        // The page of entries for a peer.
        event lent(by: store, log: String => votes: Vec<(u64, Ballot, Value)>);
        lent(s, log, collect((o, b, v))) <= fetch(log, from, s), sure(log, n),
            let low = from.max(floor[log].unwrap_or(0)), for o in low..n.min(low + page), entry(log, o, b, v);
        given(log, me, some(vs), begun[log].unwrap_or_default()) @ s <~ lent(s, log, vs);
        begun(log, since) <= given(log, _, _, since);
        event got(log: String, offset: u64, ballot: Ballot, value: Value);
        got(log, o, b, v) <= given(log, _, vs, _), for (o, b, v) in vs;
        put(log, o, b, v) <= got(log, o, b, v);
        promised(log, b) <= got(log, _, b, _);          // otherwise an older write could still replace the entry
        event offered(log: String => offsets: Vec<u64>);
        offered(log, collect(o)) <= got(log, o, _, _);
        // The end of the contiguous entries in the page. Fetch the next page if the peer has more.
        event reach(log: String, upto: u64);
        reach(log, gap(sure[log].unwrap_or(0), &os)) <= offered(log, os);
        rise(log, n) <= reach(log, n);
        fetch(log, n, me) @ s <~ given(log, s, ..), reach(log, n), marks(log, s, m),
            if m > n && n > sure[log].unwrap_or(0);

        // --- Recovery from a lost disk: ask and respond ---
        // A store is `absent` from the loss of its disk (`lost`) until it has recovered every promise and vote that may
        // have counted (`back`). `lives` has each store's latest loss number, and `losses[0]` is the same as a list.
        durable table lives(of: store, life: Max<u64>);
        durable table lost(life: u64);
        durable table back(life: u64);
        lost(n << 40) <= start(n), replaced();          // above id serials, which old data may use as loss numbers
        lives(me, life) <= lost(life);
        view losses(0 => collect((s, life))) <= lives(s, life);
        view absent(life) <= lost(life), !back(life);
        view alarm(why: String);
        // Alarm: still recovering, which needs a majority of the other stores.
        alarm(String::from("it was replaced, and waits for its state from a majority of stores: start those that are down, and replace no other. If a majority was replaced, appends cannot resume: copy the output of `anabranch log read` to a new deployment")) <=
            absent(_);
        timer recall(life: u64) every 100ms..1s while absent(life);
        forgot(me, life) @ s <~ recall(life), store(s), if s != me, !heard(life, s);
        // A peer records the loss first, and responds only to a later retry.
        lives(s, life) <= forgot(s, life);
        event asked(s, life) <= forgot(s, life), old lives(s, life), !absent(_);
        event logs(to: store => all: Vec<Known>);
        logs(s, collect((log, b, e, since, f, n))) <= asked(s, _), promised(log, b),
            let e = epochs[log].unwrap_or(0), let since = begun[log].unwrap_or_default(),
            let f = floor[log].unwrap_or(0), let n = sure[log].unwrap_or(0);
        event votes(to: store => all: Vec<(String, u64, Ballot, Value)>);
        votes(s, collect((log, o, b, v))) <= asked(s, _), newest(log, last),
            for o in sure[log].unwrap_or(0)..last + 1, entry(log, o, b, v);
        recalled(life, me, logs[s].unwrap_or_default(), votes[s].unwrap_or_default(), ls) @ s <~
            asked(s, life), let ls = losses[0].unwrap_or_default();

        // --- Recovery from a lost disk: merge the responses ---
        table heard(life: u64, by: store);
        table decided(log: String, upto: Max<u64>);
        heard(life, s) <= recalled(life, s, ..);
        on recalled(_, s, all, _, ls) {
            lives(t, life) <= for (t, life) in ls;
            promised(log, b) <= for (log, b, ..) in all;
            epochs(log, e) <= for (log, _, e, ..) in all;
            begun(log, since) <= for (log, _, _, since, ..) in all;
            cut(log, f) <= for (log, _, _, _, f, _) in all;
            marks(log, s, n) <= for (log, _, _, _, _, n) in all;
            decided(log, n) <= for (log, _, _, _, _, n) in all;
        }
        event vote(log: String, offset: u64, ballot: Ballot, value: Value);
        vote(log, o, b, v) <= recalled(_, _, _, vs, _), for (log, o, b, v) in vs;
        put(log, o, b, v) <= vote(log, o, b, v), !entry(log, o, _, _);
        put(log, o, b, v) <= vote(log, o, b, v), entry(log, o, c, _), if c < b;
        // Recovery is complete (`whole`) once enough peers have responded, and no log is `short` of entries that they
        // know to be decided.
        view short(log) <= decided(log, n), if sure[log].unwrap_or(0) < n;
        view told(life => count(s)) <= heard(life, s);
        view whole(life) <= lost(life), if told[life].unwrap_or(0) >= others(store.len()), !short(_);
        back(life) <+ new whole(life);

        // --- Undecided entries ---
        // Entries stay undecided (`loose`) if their leader died, or if its `commit` was lost with the stores that
        // received it. Ask the leader to decide them.
        view loose(log: String, have: u64);
        loose(log, have) <= newest(log, n), let have = sure[log].unwrap_or(0), if n >= have;
        timer forgotten(log: String, have: u64) every 1s..10s jitter 200ms while loose(log, have);
        settle(log, n) @ l <~ forgotten(log, _), newest(log, n), leader(l);
        // The store that knew the offsets below the leader's term to be decided may have lost its disk. Only a new
        // ballot can decide them again, so force one.
        outbid(log, (r + 1, l)) @ l <~ forgotten(log, have), known(log, k), let ((r, l), low, _) = k,
            if have < low, !copying(log, _);
        // A store that is still catching up (`copying`) must not keep interrupting the leader.
        table copying(log: String => upto: u64);
        copying(log, n) <+ reach(log, n), if n > sure[log].unwrap_or(0);
        timer stalled(log: String, upto: u64) after 10s while copying(log, upto);
        copying(log, _) <- stalled(log, _);

        // --- Trimming ---
        // Respond to a trim once it is durable on a majority, so that it survives the loss of this store. `urge` is the
        // retry timer.
        floor(log, below.min(sure[log].unwrap_or(0))) <= trim(_, log, below);
        table trims(req: Req => log: String, below: u64);
        table discards(req: Req, by: store);
        trims(req, log, floor[log].unwrap_or(0)) <+ trim(req, log, _), !trims(req, ..), !absent(_);
        timer urge(req: Req) every 300ms..3s while trims(req, ..);
        discard(req, log, f, me, begun[log].unwrap_or_default()) @ s <~ new trims(req, log, f), store(s);
        discard(req, log, f, me, begun[log].unwrap_or_default()) @ s <~ urge(req), trims(req, log, f),
            store(s);
        on discard(req, log, f, s, since) {
            begun(log, since) <=;
            cut(log, f) <=;
            discarded(req, me, f) @ s <~;
        }
        // A retried request may have a higher trim point, so count only acknowledgements of the current one.
        discards(req, s) <= discarded(req, s, f), trims(req, _, f);
        use module quorum(discards, store, (req), trimmed);
        on new trimmed(req), trims(req, _, f) {
            reply trim(req, f) <~;
            trims(req, ..) <-;
            discards(req, _) <-;
        }
        entry(log, o, ..) <- new floor(log, high), old oldest(log, low), for o in low..high;

        // --- Reads ---
        // Respond at once or, with `wait`, when there are new entries or the timer `enough` fires. Readers trust a
        // majority that reports no further entries, so a recovering store must not respond.
        table readers(req: Req => log: String, from: u64);
        readers(req, log, from) <= read(req, log, from, _), !absent(_);
        on read(..), absent(_) {} // the client asks another store
        on end(..), absent(_) {}
        reply end(req, sure[log].unwrap_or(0), newest[log].map_or(0, |o| o + 1)) <~ end(req, log), !absent(_);
        event serve(req: Req, log: String, from: u64);
        serve(req, log, from) <= read(req, log, from, false), !absent(_);
        serve(req, log, from) <= new (readers(req, log, from), sure(log, n), if n > from);
        timer enough(req: Req) after patience while readers(req, ..);
        serve(req, log, from) <= enough(req), readers(req, log, from);
        readers(req, ..) <- serve(req, ..);
        event span(req: Req, log: String, first: u64, next: u64);
        span(req, log, first, first.max(end.min(first.saturating_add(page)))) <= serve(req, log, from),
            let first = from.max(floor[log].unwrap_or(0)), let end = sure[log].unwrap_or(0);
        event shown(req: Req => entries: Vec<(u64, Entry)>);
        shown(req, collect((o, e))) <= span(req, log, first, next), for o in first..next,
            entry(log, o, _, Some(e));
        reply read(req, first, part.0, part.1) <~ span(req, _, first, next),
            let part = answer(next, shown[req].unwrap_or_default());
    }

    // Stores agree on every entry below their commit indexes.
    /// All that may be read is the same everywhere.
    never disagree(log, o) <= entry(log, o, _, v) at p, sure(log, n) at p, entry(log, o, _, w) at q,
        sure(log, m) at q, if o < n && o < m && v != w;
    // An acknowledged entry is at its acknowledged offset.
    /// What was acknowledged is where the writer was told.
    never lost(log, o) <= acked(log, o, req, _) at _, entry(log, o, _, v) at p, sure(log, n) at p,
        if o < n && !is_of(&v, req);
    // The epochs of acknowledged entries never decrease along a log.
    /// Once a later epoch has written, no earlier one does.
    never fenced(log, a, b) <= acked(log, a, _, e) at _, acked(log, b, _, f) at _, if a < b && e > f;
    // No request is acknowledged at two offsets.
    /// One request, one entry.
    never twice(log, a, b) <= acked(log, a, req, _) at _, acked(log, b, req, _) at _, if a < b;
    sometimes appended(log) <= acked(log, _, _, _) at _;
}
