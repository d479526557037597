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
//! enough peers to intersect every majority that it was in. Each loss starts a new *incarnation* of its disk, whose
//! number those peers include in their promises and votes. Leaders then ignore what the store sent before the loss.
//! `docs/internals/protocols.md` has the safety argument.

anabranch::protocol! {
    /// Replicated logs by name.
    protocol log;
    use crate::steps::{AppendRequest, Entry, Stands, admit, appended_by, first_missing, incarnation_of};
    use crate::steps::{kth_largest, quorum_size, recovery_quorum_size, refusal, truncate_response};
    use crate::steps::{truncate_votes, value_to_propose};

    role leader;
    role store;
    param silence: Duration = 600ms;                // failure timeout for a leader
    param absence: Duration = 2s;                   // failure timeout for a store, which may be waiting for its disk
    param patience: Duration = 1s;                  // how long a read waits for new entries
    param page: u64 = 256;                          // most entries in one response
    require page > 0;
    type Ballot = (u64, leader);                    // no leader uses round 0
    type Value = Option<Entry>;                     // `None` is a no-op that fills a hole
    type TermStart = (Ballot, u64);                 // a ballot, and its first offset for new entries
    type Incarnations = Vec<(store, u64)>;          // the latest incarnation of each store that has lost a disk
    // A store's state of one log: (name, promise, epoch, latest term start, trim point, commit index).
    type LogState = (String, Ballot, u64, TermStart, u64, u64);

    /// Appends one entry in a writer's epoch, at the offset `at` if one is given. Returns `None` if the outcome is
    /// unknown because the leader was replaced. A refusal has the log's current epoch and end.
    request append(log: String, epoch: u64, at: Option<u64>, records: Vec<Bytes>)
        -> (offset: Option<u64>) else Stands at leader;
    /// Returns the entries at the offsets `first..next`, except holes and trimmed entries.
    request read(log: String, from: u64, wait: bool)
        -> (first: u64, next: u64, entries: Vec<(u64, Entry)>) at store, resend;
    /// Trims the entries below an offset, and returns the log's first remaining offset.
    request trim(log: String, below: u64) -> (first: u64) at store, resend;
    /// Returns this store's commit index, and the offset after its highest vote.
    request end(log: String) -> (decided: u64, voted: u64) at store, resend;

    // --- Failure detection ---
    // A heartbeat between leaders, with the highest round that the sender knows.
    message heartbeat(by: leader, beat: u64, round: u64) to leader;
    message ping(by: leader) to store;
    message pong(by: store) to leader;

    // --- Phase 1: prepare and promise ---
    message prepare(ballot: Ballot, log: String) to store, once;    // a later vote would change a second response
    // The store reports its votes from offset `low` on, in `votes` separate `old_vote` messages.
    message promise(ballot: Ballot, log: String, by: store, low: u64, epoch: u64, term_start: TermStart,
            votes: u64, incarnations: Incarnations, floor: u64) to leader;
    message old_vote(ballot: Ballot, log: String, by: store, offset: u64, voted: Ballot,
            value: Value) to leader;

    // --- Phase 2: write and commit ---
    message write(ballot: Ballot, log: String, offset: u64, value: Value, term_start: TermStart) to store;
    message written(ballot: Ballot, log: String, offset: u64, by: store,
            incarnations: Incarnations) to leader;
    // A ping that follows a `write` or `prepare` on the same connection, and its response. They detect lost messages.
    message poll(ballot: Ballot, log: String, offset: u64) to store;
    message polled(ballot: Ballot, log: String, offset: u64, by: store) to leader;
    // Tells a leader of a higher ballot.
    message preempted(log: String, ballot: Ballot) to leader;
    // The ballot has decided the offsets `low..upto`. `first_new` is its first offset for new entries.
    message commit(ballot: Ballot, log: String, low: u64, upto: u64, first_new: u64, floor: u64) to store;
    // A store asks the leader to decide its pending votes, of which the highest is at offset `newest`.
    message request_decision(log: String, newest: u64) to leader;

    // --- Catch-up and trimming, between stores ---
    // A store has started, and asks for each peer's `status`: the commit index and trim point of every log.
    message request_status(by: store) to store;
    message status(log: String, by: store, upto: u64, floor: u64, term_start: TermStart) to store;
    // Replicates a trim, and acknowledges it.
    message replicate_trim(req: Req, log: String, below: u64, by: store, term_start: TermStart) to store;
    message trim_ack(req: Req, by: store, below: u64) to store;
    // A ping before a `fetch`, and its response.
    message fetch_ping(log: String, from: u64, by: store) to store;
    message fetch_pong(log: String, from: u64, by: store) to store;
    // Asks for a page of decided entries, and the response.
    message fetch(log: String, from: u64, by: store) to store;
    message fetched(log: String, by: store, votes: Vec<(u64, Ballot, Value)>, term_start: TermStart) to store;

    // --- Recovery from a lost disk ---
    // A store has lost its disk. The response has a peer's state of all logs, and its undecided votes.
    message recovery_request(by: store, incarnation: u64) to store;
    message recovery_response(incarnation: u64, by: store, logs: Vec<LogState>,
            votes: Vec<(String, u64, Ballot, Value)>, incarnations: Incarnations) to store;

    // --- Adaptive timeout ---
    // A leader lost its majority with work in flight. Repeated losses lengthen `timeout`, which starts at `absence`.
    message majority_lost(cause: (leader, u64)) to leader;
    use module backoff(leader, (leader, u64), majority_lost, timeout, least = absence, memory = 2min);

    at leader {
        // --- Leader election ---
        // The active leader is the first of those that send heartbeats. Two may briefly both be active, which costs
        // time but not safety.
        durable var round(n: Max<u64>);             // durable, so that no ballot is reused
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
        latest_heartbeat(l, 0) <= start(_), leader(l); // after a start, assume that all are live until they time out
        latest_heartbeat(l, max(n)) <+ heartbeat(l, n, _);
        timer leader_timeout(by: leader, beat: u64) after silence while latest_heartbeat(by, beat);
        latest_heartbeat(l, _) <- leader_timeout(l, _);
        view live_leader(l) <= latest_heartbeat(l, _);
        live_leader(me) <= has_majority(_);
        view active_leader(min(l)) <= live_leader(l);

        // --- Stepping down ---
        // A leader that does not reach a majority of stores stops its heartbeats, and redirects clients.
        // `store_responded` is any evidence that a store is live.
        table reachable(by: store => beat: u64, delay: Duration);
        reachable(s, 0, absence) <= start(_), store(s);
        event store_responded(s) <= pong(s);
        store_responded(s) <= written(_, _, _, s, _); // pings may be queued behind these messages
        store_responded(s) <= old_vote(_, _, s, ..);
        reachable(s, n, delay) <+ store_responded(s), heartbeats_sent(n), timeout(delay), !reachable(s, n, _);
        timer store_timeout(by: store, beat: u64) after delay while reachable(by, beat, delay);
        reachable(s, ..) <- store_timeout(s, _);
        view reachable_count(count(s)) <= reachable(s, ..);
        view has_majority(n) <= reachable_count(n), if n >= store.majority();
        // The pings may only have been queued behind entries. The next leader must resend those entries, so send
        // `majority_lost` to lengthen its timeout.
        view lacks_majority(l) <= leader(l), if l == me, !has_majority(_);
        event step_down(n) <= new lacks_majority(_), heartbeats_sent(n);
        on step_down(n), leader(l) {
            majority_lost((me, n)) @ l <~ open(..);
            majority_lost((me, n)) @ l <~ owns_highest(log, _), !leading(log, _);
        }
        // The leader to which clients are redirected.
        view redirect_target(l) <= active_leader(l), if l != me;
        redirect_target(leader.after(me)) <= leader(l), if l == me, !active_leader(_);
        view alarm(why: String);
        // Alarm: this leader reaches no majority of stores.
        alarm(String::from("no majority of stores responds, so this node does not lead: start the stores, and check the links and disks; on slow links it waits longer at each attempt")) <=
            lacks_majority(_);

        table waiting(req: Req => log: String, epoch: u64, at: Option<u64>, records: Vec<Bytes>);
        waiting(req, log, e, at, rs) <= append(req, log, e, at, rs);
        on new (waiting(req, ..), redirect_target(l)) {
            redirect append(req, l) <~;
            waiting(req, ..) <-;
        }

        // --- Phase 1: prepare ---
        // Each log has its own ballots. The active leader needs a ballot for a log if an append waits for it, or if
        // stores hold undecided entries.
        table highest_ballot(log: String, ballot: Max<Ballot>); // the highest ballot seen
        table own_ballot(log: String => ballot: Ballot);
        // The leader's term in a log, after phase 1: the first offset that it proposed again (`low`), its first offset
        // for new entries (`first_new`), the next free offset, and the writers' current epoch.
        table term(log: String => ballot: Ballot, low: u64, first_new: u64, next: u64, epoch: u64);
        highest_ballot(log, b) <= preempted(log, b);
        view owns_highest(log, b) <= own_ballot(log, b), highest_ballot(log, b);
        view leading(log, b) <= term(log, b, ..), highest_ballot(log, b);
        table has_undecided(log: String);
        has_undecided(log) <= request_decision(log, _), !leading(log, _), active_leader(l), if l == me;
        has_undecided(log) <- new leading(log, _);
        view needs_ballot(log) <= waiting(_, log, ..), active_leader(l), if l == me, !leading(log, _);
        needs_ballot(log) <= has_undecided(log), active_leader(l), if l == me, !leading(log, _);
        timer prepare_timer(log: String) every 300ms..3s jitter 100ms while needs_ballot(log);
        event start_ballot(log: String);
        start_ballot(log) <+ new needs_ballot(log), !owns_highest(log, _);
        start_ballot(log) <= prepare_timer(log), !old owns_highest(log, _);
        // Phase 1 takes longer the more votes there are to report, so poll before starting another ballot. A promise
        // that is still incomplete when the poll returns was lost.
        poll(b, log, u64::MAX) @ s <~ prepare_timer(log), old owns_highest(log, b), store(s);
        start_ballot(log) <+ polled(b, log, _, s), owns_highest(log, b), needs_ballot(log),
            !promise_quorum(log, b), !complete_promise(b, log, s, ..);
        event new_ballot(log: String, ballot: Ballot);
        new_ballot(log, (n + 1, me)) <= start_ballot(log), old round(n);
        on new_ballot(log, b) {
            round(b.0) <=;
            highest_ballot(log, b) <=;
            own_ballot(log, b) <+;
            prepare(b, log) @ s <~ store(s);
        }

        // --- Stores that lost their disks ---
        // `incarnations` has each store's latest incarnation. Promises and votes of an earlier one do not count.
        table incarnations(of: store, incarnation: Max<u64>);
        incarnations(s, l) <= promise(_, _, _, _, _, _, _, ls, _), for (s, l) in ls;
        incarnations(s, l) <= written(_, _, _, _, ls), for (s, l) in ls;
        // `sender_outdated(s, true)`: a message from `s` is of an earlier incarnation. This serves only the alarm.
        event sender_outdated(s, incarnation_of(s, &ls) < l) <= promise(_, _, s, _, _, _, _, ls, _),
            incarnations(s, l);
        sender_outdated(s, incarnation_of(s, &ls) < l) <= written(_, _, _, s, ls), incarnations(s, l);
        table outdated(by: store);
        outdated(s) <= sender_outdated(s, true);
        outdated(s) <- sender_outdated(s, false);
        timer outdated_expiry(by: store) after 30s while outdated(by); // it may only have been a delayed message
        outdated(s) <- outdated_expiry(s);
        // Alarm: a store runs on a data directory from before its `replace`.
        alarm(format!("store.{} runs on a data directory from before it was replaced, so its votes are ignored: `replace` it again",
                s.index())) <= outdated(s);

        // --- Phase 1: collect promises ---
        // `old_votes` holds the reported votes. A promise is complete once all the votes that it announced have
        // arrived. `promise_quorum` holds for a ballot with complete promises from a majority.
        table promises(ballot: Ballot, log: String, by: store => low: u64, epoch: u64, term_start: TermStart,
                votes: u64, incarnation: u64);
        table old_votes(ballot: Ballot, log: String, by: store, offset: u64 => voted: Ballot, value: Value);
        promises(b, log, s, low, e, term_start, n, incarnation_of(s, &ls)) <=
            promise(b, log, s, low, e, term_start, n, ls, _), owns_highest(log, b);
        old_votes(b, log, s, o, vb, v) <= old_vote(b, log, s, o, vb, v), owns_highest(log, b);
        view old_vote_count(b, log, s => count(o)) <= old_votes(b, log, s, o, _, _);
        view complete_promise(b, log, s, low, e, term_start) <=
            promises(b, log, s, low, e, term_start, n, incarnation),
            if incarnations[s].unwrap_or(0) <= incarnation, if old_vote_count[b, log, s].unwrap_or(0) == n;
        view promise_tally(b, log => count(s), max(low), max(e), max(term_start)) <=
            complete_promise(b, log, s, low, e, term_start);
        view promise_quorum(log, b) <= owns_highest(log, b), promise_tally(b, log, n, _, _, _),
            if n >= quorum_size(store.len());

        // A term may start at a trim point that only one store has, and that store may lose it. So the leader records
        // the trim point, and sends it with each `commit`.
        table trim_point(log: String, floor: Max<u64>);
        trim_point(log, f) <= promise(b, log, _, _, _, term_start, _, _, f), if term_start.0 <= b;

        // --- Phase 1: take over the log ---
        // Propose again every entry that may have been decided, and fill the holes with no-ops.
         event take_over(log: String, ballot: Ballot, low: u64, epoch: u64, term_start: TermStart);
        // Take over once per ballot. A lost disk can break the majority, which may then form again with votes that are
        // older than this term.
        take_over(log, b, low, e, term_start) <= new promise_quorum(log, b),
            promise_tally(b, log, _, low, e, term_start), !term(log, b, ..);
        // Use only the votes of complete promises, which also report the epoch.
        event inherited_vote(log: String, offset: u64, voted: Ballot, value: Value);
        inherited_vote(log, o, vb, v) <= take_over(log, b, low, _, term_start),
            complete_promise(b, log, s, ..), old_votes(b, log, s, o, vb, v),
            if o >= low && (o < term_start.1 || vb >= term_start.0);
        event highest_vote(log, o => max(vb), max(vb => v)) <= inherited_vote(log, o, vb, v);
        // No leader lets the epoch decrease along the log, and each leader keeps earlier decisions. So if the epoch
        // decreases between two votes, the vote of the lower ballot was not decided, and is dropped (`contradicted`).
        // `epoch_range` is the range of offsets that has votes of one ballot and epoch.
        event epoch_range(log: String, ballot: Ballot, epoch: u64 => from: u64, to: u64);
        epoch_range(log, vb, e, min(o), max(o)) <= highest_vote(log, o, vb, Some(x)), let e = x.epoch;
        event contradicted(log, o) <= highest_vote(log, o, vb, Some(x)), epoch_range(log, wb, e, from, to),
            if wb > vb && ((e > x.epoch && from < o) || (e < x.epoch && to > o));
        event inherited_value(log: String, offset: u64 => value: Value);
        inherited_value(log, o, v) <= highest_vote(log, o, _, v), !contradicted(log, o);
        event last_voted(log => max(o)) <= inherited_vote(log, o, _, _);
        event propose(log: String, ballot: Ballot, offset: u64, value: Value, term_start: TermStart);
        on take_over(log, b, low, e, term_start), let high = last_voted[log].map_or(low, |o| o + 1) {
            propose(log, b, o, value_to_propose(inherited_value[log, o]), term_start) <= for o in low..high;
            term(log, b, low, high, high, e) <+;
        }
        on new highest_ballot(log, t) {
            forget promises(b, log, ..) <- promises(b, log, ..), if b < t;
            forget old_votes(b, log, ..) <- old_votes(b, log, ..), if b < t;
        }

        // --- Assigning offsets ---
        // The leader serves a log once all inherited offsets are decided. It admits each tick's appends in the order of
        // their request ids, and refuses those with an old epoch or the wrong offset.
        table inherited_decided(log: String => ballot: Ballot);
        inherited_decided(log, b) <+ new decided_upto(log, b, n), term(log, b, _, first_new, _, _),
            if n >= first_new, !inherited_decided(log, b);
        view serving(log) <= leading(log, b), inherited_decided(log, b), active_leader(l), if l == me;
        event dequeued(req: Req, log: String, epoch: u64, at: Option<u64>, records: Vec<Bytes>);
        on new (waiting(req, log, e, at, rs), serving(log)) {
            dequeued(req, log, e, at, rs) <=;
            waiting(req, ..) <-;
        }
        event batch(log: String => requests: Vec<AppendRequest>);
        batch(log, collect((req, e, at, rs))) <= dequeued(req, log, e, at, rs);
        event admitted(log: String, req: Req, offset: u64, entry: Entry);
        admitted(log, req, o, e) <= batch(log, requests), term(log, _, _, _, next, epoch),
            for (req, o, e) in admit(next, epoch, requests);
        propose(log, b, o, Some(e), (b, first_new)) <= admitted(log, _, o, e),
            term(log, b, _, first_new, _, _);
        term(log, b, low, first_new, max(o) + 1, max(e.epoch)) <+ admitted(log, _, o, e),
            term(log, b, low, first_new, _, _);
        refuse append(req, refusal(epoch, next)) <~ dequeued(req, log, ..), term(log, _, _, _, next, epoch),
            !admitted(log, req, _, _);

        // A dead leader may have left a vote beyond the end. Fill the log with no-ops up to that offset, so that the
        // store stops sending `request_decision`.
        event stray_vote(log => max(o)) <= request_decision(log, o), serving(log), !batch(log, _);
        on stray_vote(log, last), term(log, b, low, first_new, next, e), if last >= next {
            propose(log, b, o, None, (b, first_new)) <= for o in next..last + 1;
            term(log, b, low, first_new, last + 1, e) <+;
        }

        // --- Phase 2: write and count votes ---
        // Each offset is independent. It stays in `open` until a majority has voted (`chosen`), or a higher ballot
        // takes over. `valid_accepts` excludes votes from before a lost disk, and `resend_timer` is the retry timer.
        table open(log: String, ballot: Ballot, offset: u64 => value: Value, term_start: TermStart);
        table accepts(log: String, ballot: Ballot, offset: u64, by: store, incarnation: Max<u64>);
        view valid_accepts(log, b, o, s) <= accepts(log, b, o, s, incarnation),
            if incarnations[s].unwrap_or(0) <= incarnation;
        timer resend_timer(log: String, ballot: Ballot, offset: u64) every 300ms..3s
            while open(log, ballot, offset, _, _);
        on propose(log, b, o, v, term_start) {
            open(log, b, o, v, term_start) <=;
            write(b, log, o, v, term_start) @ s <~ store(s);
        }
        // A `poll` follows the write on the same connection. If its response arrives before the vote, a message was
        // lost. Only then resend the write.
        poll(b, log, o) @ s <~ resend_timer(log, b, o), store(s), !valid_accepts(log, b, o, s);
        write(b, log, o, v, term_start) @ s <~ polled(b, log, o, s), open(log, b, o, v, term_start),
            !valid_accepts(log, b, o, s);
        accepts(log, b, o, s, incarnation_of(s, &ls)) <= written(b, log, o, s, ls), open(log, b, o, _, _);
        view accept_count(log, b, o => count(s)) <= valid_accepts(log, b, o, s);
        view chosen(log, b, o) <= accept_count(log, b, o, n), if n >= quorum_size(store.len());
        ghost table acked(log: String, offset: u64, req: Req, epoch: u64);
        on new chosen(log, b, o), open(log, b, o, v, term_start) {
            // An inherited entry without records gets an unknown outcome. Such an entry starts an epoch, and two failed
            // leaders may each have let a different writer start the same one.
            reply append(e.req, (term_start.0 == b || !e.records.is_empty()).then_some(o)) <~ let Some(e) = v;
            acked(log, o, e.req, e.epoch) <= let Some(e) = v;
            open(log, b, o, ..) <-;
            accepts(log, b, o, ..) <-;
        }

        // --- Commit ---
        // All offsets below the first open one are decided.
        view first_open(log, b => min(o)) <= open(log, b, o, _, _);
        view decided_upto(log, b, n) <= leading(log, b), first_open(log, b, n);
        decided_upto(log, b, n) <= leading(log, b), term(log, b, _, _, n, _), !open(log, b, _, _, _);
        event send_commit(log, b, n) <= new decided_upto(log, b, n);
        send_commit(log, b, n) <= request_decision(log, _), decided_upto(log, b, n);
        // A writer that expects a higher offset may have used another leader. A `commit` makes the stores report that
        // leader's ballot.
        send_commit(log, b, n) <= dequeued(_, log, _, Some(at), _), term(log, _, _, _, next, _), if at > next,
            decided_upto(log, b, n);
        // Send no `commit` until all inherited offsets are decided. Then the only votes of lower ballots that could be
        // revived are those from `first_new` on.
        commit(b, log, low, n, first_new, trim_point[log].unwrap_or(0)) @ s <~ send_commit(log, b, n),
            term(log, b, low, first_new, _, _), if n >= first_new, store(s);

        // --- Preemption by a higher ballot ---
        // The next leader responds for the open entries that it finds. An entry that it misses may still be found by a
        // later leader. So after two seconds, tell the clients of these entries (`in_doubt`) that the outcome is
        // unknown.
        view preempted_entry(log, b, o) <= open(log, b, o, _, _), highest_ballot(log, t), if b < t;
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
        // --- Durable state ---
        durable table promised(log: String, ballot: Max<Ballot>);
        durable table entry(log: String, offset: u64 => ballot: Ballot, value: Value);
        // The highest writer epoch in each log.
        durable table epochs(log: String, epoch: Max<u64>);
        durable table begun(log: String, since: Max<TermStart>);        // the start of the latest term
        // The commit index: this store has all decided entries below `upto`, except trimmed ones.
        durable table sure(log: String => upto: u64);
        durable table floor(log: String, offset: Max<u64>);             // the trim point
        durable table marks(log: String, by: store, upto: Max<u64>);    // each store's commit index
        view last_offset(log => max(o)) <= entry(log, o, _, _);
        view first_offset(log => min(o)) <= entry(log, o, _, _);

        // --- Ballots ---
        // A store that is `recovering` from a lost disk promises nothing. A message of a lower ballot gets `preempted`.
        pong(me) @ l <~ ping(l);
        polled(b, log, o, me) @ b.1 <~ poll(b, log, o), !recovering(_);
        promised(log, b) <= prepare(b, log), !recovering(_);
        promised(log, b) <= write(b, log, _, _, _), !recovering(_);
        event seen_ballot(log: String, ballot: Ballot);
        seen_ballot(log, b) <= prepare(b, log);
        seen_ballot(log, b) <= write(b, log, _, _, _);
        seen_ballot(log, b) <= commit(b, log, ..);
        preempted(log, t) @ b.1 <~ seen_ballot(log, b), promised(log, t), if b < t;
        // Also notify the previous leader. Otherwise, if it became active again, it would learn of the higher ballot
        // only through a client's append, whose outcome would then be unknown.
        preempted(log, t) @ b.1 <~ new promised(log, t), old promised(log, b), if b.1 != t.1;

        // --- Phase 1: promise ---
        // Below `low`, this store has all decided entries, and a majority has had them. It reports all votes from `low`
        // on. It promises each ballot only once, because a leader that lost its disk may reuse a ballot.
        view commit_indexes(log => collect(n)) <= marks(log, _, n);
        event new_promise(ballot: Ballot, log: String, low: u64);
        new_promise(b, log, low.max(floor[log].unwrap_or(0))) <= prepare(b, log), promised(log, b),
            !old promised(log, b), !recovering(_), let have = sure[log].unwrap_or(0),
            let low = commit_indexes[log].map_or(0, |ns| kth_largest(store.majority(), &ns)).min(have);
        event reported_vote(b, log, o, vb, v) <= new_promise(b, log, low), last_offset(log, last),
            for o in low..last + 1, entry(log, o, vb, v);
        event vote_count(b, log => count(o)) <= reported_vote(b, log, o, _, _);
        old_vote(b, log, me, o, vb, v) @ b.1 <~ reported_vote(b, log, o, vb, v);
        promise(b, log, me, low, epochs[log].unwrap_or(0), begun[log].unwrap_or_default(), n, ls, f) @ b.1 <~
            new_promise(b, log, low), let f = floor[log].unwrap_or(0),
            let n = vote_count[b, log].unwrap_or(0), let ls = incarnation_list[0].unwrap_or_default();

        // --- Phase 2: vote ---
        // `store_vote` stores a vote, whether it comes from a leader or from a peer.
        event store_vote(log: String, offset: u64, ballot: Ballot, value: Value);
        on write(b, log, o, v, term_start), promised(log, b), !recovering(_) {
            store_vote(log, o, b, v) <=;
            begun(log, term_start) <=;
            written(b, log, o, me, incarnation_list[0].unwrap_or_default()) @ b.1 <~;
        }
        entry(log, o, max(b), max(b => v)) <+ store_vote(log, o, b, v), if o >= floor[log].unwrap_or(0);
        epochs(log, e.epoch) <= store_vote(log, _, _, Some(e));

        // --- Advancing the commit index ---
        // `latest_commit` is the latest `commit`: (ballot, `low`, `upto`). In that range, a vote of that ballot or a
        // higher one has the decided value. `decided_offsets` collects such votes, `advance_commit` advances the commit
        // index to the first gap, and `apply_trim` applies a trim point.
        table latest_commit(log: String, upto: Max<(Ballot, u64, u64)>);
        event apply_trim(log: String, floor: u64);
        on commit(b, log, low, n, from, f) {
            latest_commit(log, (b, low, n)) <=;
            begun(log, (b, from)) <=;
            apply_trim(log, f) <=;
        }
        event check_commit(log) <= commit(_, log, ..);
        check_commit(log) <+ store_vote(log, _, _, _);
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

        // --- Catch-up ---
        // Stores send each other their commit indexes. A store that is `behind` and makes no progress until
        // `catch_up_timer` fires fetches entries from a random peer that is ahead.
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
        // Ping first. The response arrives after any page that is still in flight, so that page is not fetched twice.
        fetch_ping(log, have, me) @ s <~ fetch_source(log, have, s);
        fetch_pong(log, have, me) @ s <~ fetch_ping(log, have, s);
        fetch(log, have, me) @ s <~ fetch_pong(log, have, s), behind(log, have), !fetched(log, ..);
        // The page of entries for a peer.
        event page_for_peer(by: store, log: String => votes: Vec<(u64, Ballot, Value)>);
        page_for_peer(s, log, collect((o, b, v))) <= fetch(log, from, s), sure(log, n),
            let low = from.max(floor[log].unwrap_or(0)), for o in low..n.min(low + page), entry(log, o, b, v);
        fetched(log, me, truncate_votes(vs), begun[log].unwrap_or_default()) @ s <~ page_for_peer(s, log, vs);
        begun(log, term_start) <= fetched(log, _, _, term_start);
        event fetched_entry(log: String, offset: u64, ballot: Ballot, value: Value);
        fetched_entry(log, o, b, v) <= fetched(log, _, vs, _), for (o, b, v) in vs;
        store_vote(log, o, b, v) <= fetched_entry(log, o, b, v);
        promised(log, b) <= fetched_entry(log, _, b, _); // otherwise an older write could still replace the entry
        event fetched_offsets(log: String => offsets: Vec<u64>);
        fetched_offsets(log, collect(o)) <= fetched_entry(log, o, _, _);
        // The end of the contiguous entries in the page. Fetch the next page if the peer has more.
        event fetched_upto(log: String, upto: u64);
        fetched_upto(log, first_missing(sure[log].unwrap_or(0), &os)) <= fetched_offsets(log, os);
        advance_commit(log, n) <= fetched_upto(log, n);
        fetch(log, n, me) @ s <~ fetched(log, s, ..), fetched_upto(log, n), marks(log, s, m),
            if m > n && n > sure[log].unwrap_or(0);

        // --- Recovery from a lost disk: ask and respond ---
        // A store is `recovering` from the loss of its disk (`lost`) until it has recovered every promise and vote that
        // may have counted (`back`). `lives` has each store's latest incarnation (`life`), and `incarnation_list[0]` is
        // the same as a list.
        durable table lives(of: store, life: Max<u64>);
        durable table lost(life: u64);
        durable table back(life: u64);
        lost(n << 40) <= start(n), replaced();          // above id serials, which old data may use as incarnations
        lives(me, incarnation) <= lost(incarnation);
        view incarnation_list(0 => collect((s, incarnation))) <= lives(s, incarnation);
        view recovering(incarnation) <= lost(incarnation), !back(incarnation);
        view alarm(why: String);
        // Alarm: still recovering, which needs a majority of the other stores.
        alarm(String::from("it was replaced, and waits for its state from a majority of stores: start those that are down, and replace no other. If a majority was replaced, appends cannot resume: copy the output of `anabranch log read` to a new deployment")) <=
            recovering(_);
        timer recovery_timer(incarnation: u64) every 100ms..1s while recovering(incarnation);
        recovery_request(me, incarnation) @ s <~ recovery_timer(incarnation), store(s), if s != me,
            !responders(incarnation, s);
        // A peer records the loss first, and responds only to a later retry.
        lives(s, incarnation) <= recovery_request(s, incarnation);
        event recovering_peer(s, incarnation) <= recovery_request(s, incarnation), old lives(s, incarnation),
            !recovering(_);
        event log_states(to: store => all: Vec<LogState>);
        log_states(s, collect((log, b, e, term_start, f, n))) <= recovering_peer(s, _), promised(log, b),
            let e = epochs[log].unwrap_or(0), let term_start = begun[log].unwrap_or_default(),
            let f = floor[log].unwrap_or(0), let n = sure[log].unwrap_or(0);
        event undecided_votes(to: store => all: Vec<(String, u64, Ballot, Value)>);
        undecided_votes(s, collect((log, o, b, v))) <= recovering_peer(s, _), last_offset(log, last),
            for o in sure[log].unwrap_or(0)..last + 1, entry(log, o, b, v);
        recovery_response(incarnation, me, log_states[s].unwrap_or_default(),
                undecided_votes[s].unwrap_or_default(), ls) @ s <~ recovering_peer(s, incarnation),
            let ls = incarnation_list[0].unwrap_or_default();

        // --- Recovery from a lost disk: merge the responses ---
        table responders(incarnation: u64, by: store);
        table recovery_target(log: String, upto: Max<u64>);
        responders(incarnation, s) <= recovery_response(incarnation, s, ..);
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
        store_vote(log, o, b, v) <= recovered_vote(log, o, b, v), !entry(log, o, _, _);
        store_vote(log, o, b, v) <= recovered_vote(log, o, b, v), entry(log, o, c, _), if c < b;
        // Recovery is complete once enough peers have responded, and this store has all entries that they know to be
        // decided.
        view below_target(log) <= recovery_target(log, n), if sure[log].unwrap_or(0) < n;
        view responder_count(incarnation => count(s)) <= responders(incarnation, s);
        view recovery_complete(incarnation) <= lost(incarnation),
            if responder_count[incarnation].unwrap_or(0) >= recovery_quorum_size(store.len()),
            !below_target(_);
        back(incarnation) <+ new recovery_complete(incarnation);

        // --- Undecided entries ---
        // Entries stay undecided if their leader died, or if its `commit` was lost with the stores that received it.
        // Ask the leader to decide them.
        view undecided(log: String, have: u64);
        undecided(log, have) <= last_offset(log, n), let have = sure[log].unwrap_or(0), if n >= have;
        timer undecided_timer(log: String, have: u64) every 1s..10s jitter 200ms while undecided(log, have);
        request_decision(log, n) @ l <~ undecided_timer(log, _), last_offset(log, n), leader(l);
        // The store that knew the offsets below the leader's term to be decided may have lost its disk. Only a new
        // ballot can decide them again, so force one.
        preempted(log, (r + 1, l)) @ l <~ undecided_timer(log, have), latest_commit(log, k),
            let ((r, l), low, _) = k, if have < low, !catching_up(log, _);
        // A store that is still catching up must not keep interrupting the leader.
        table catching_up(log: String => upto: u64);
        catching_up(log, n) <+ fetched_upto(log, n), if n > sure[log].unwrap_or(0);
        timer catch_up_timeout(log: String, upto: u64) after 10s while catching_up(log, upto);
        catching_up(log, _) <- catch_up_timeout(log, _);

        // --- Trimming ---
        // Respond to a trim once it is durable on a majority, so that it survives the loss of this store.
        floor(log, below.min(sure[log].unwrap_or(0))) <= trim(_, log, below);
        table pending_trims(req: Req => log: String, below: u64);
        table trim_acks(req: Req, by: store);
        pending_trims(req, log, floor[log].unwrap_or(0)) <+ trim(req, log, _), !pending_trims(req, ..),
            !recovering(_);
        timer trim_timer(req: Req) every 300ms..3s while pending_trims(req, ..);
        replicate_trim(req, log, f, me, begun[log].unwrap_or_default()) @ s <~ new pending_trims(req, log, f),
            store(s);
        replicate_trim(req, log, f, me, begun[log].unwrap_or_default()) @ s <~ trim_timer(req),
            pending_trims(req, log, f), store(s);
        on replicate_trim(req, log, f, s, term_start) {
            begun(log, term_start) <=;
            apply_trim(log, f) <=;
            trim_ack(req, me, f) @ s <~;
        }
        // A retried request may have a higher trim point, so count only acknowledgements of the current one.
        trim_acks(req, s) <= trim_ack(req, s, f), pending_trims(req, _, f);
        use module quorum(trim_acks, store, (req), trim_durable);
        on new trim_durable(req), pending_trims(req, _, f) {
            reply trim(req, f) <~;
            pending_trims(req, ..) <-;
            trim_acks(req, _) <-;
        }
        entry(log, o, ..) <- new floor(log, high), old first_offset(log, low), for o in low..high;

        // --- Reads ---
        // Respond at once or, with `wait`, when there are new entries or `read_timeout` fires. Readers trust a majority
        // that reports no further entries, so a recovering store must not respond.
        table waiting_reads(req: Req => log: String, from: u64);
        waiting_reads(req, log, from) <= read(req, log, from, _), !recovering(_);
        on read(..), recovering(_) {} // the client asks another store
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
    sometimes appended(log) <= acked(log, _, _, _) at _;
}
