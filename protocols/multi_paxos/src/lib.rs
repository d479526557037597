//! MultiPaxos (Lamport: *The part-time parliament*, ACM TOCS 16(2), 1998; van Renesse, Altinbuken: *Paxos made
//! moderately complex*, ACM Computing Surveys 47(3), 2015) with leader election, log truncation, catch-up,
//! reconfiguration and recovery from lost disks.
//!
//! The protocols of this crate replicate the small key-value store in [`kv`]. [`replicate!`] gives the same protocols
//! over your own state machine. Without the default feature `store`, they are compiled only where that macro is used.
//!
//! # The path of a command
//! 1. A client sends `submit` to a *proposer*. Proposers other than the leader redirect it.
//! 2. The leader assigns the next slot, and sends `phase2a` to the *acceptors*.
//! 3. Once a majority has voted, the leader sends `chosen` to the *replicas*.
//! 4. Every replica executes the slots in order. Replicas take turns to respond, and cover for a dead or slow peer.
//!
//! If a response is lost, the client retries. The retry is chosen in another slot, and `Sessions` returns the recorded
//! result of the first execution.
//!
//! # Terms
//! - A ballot *leads* from the moment at which a majority of acceptors holds it as their promise. Its owner is
//!   `leading` only later, once the acceptors have confirmed that.
//! - The *floor* is a slot below which a majority of replicas has durably executed everything. Acceptors discard votes
//!   below it, and a replica that lacks those slots fetches them from another replica.
//! - A *configuration* (`Members`) is the set of acceptors and replicas that vote. Its first slot identifies it.
//!
//! # Tuples in the rules
//! | type | usual variable | `.0` | `.1` | `.2` | `.3` |
//! |---|---|---|---|---|---|
//! | `Ballot` | `b`, or `t` for the highest | first slot of its configuration | round | owner | quorum size |
//! | `Members` | `m` | first slot | acceptors | replicas | |
//! | `Beat` | `beat` | ballot | sequence number | | |
//! | `SnapshotId` | `of` | sender | first slot not covered | length in bytes | |
//!
//! So `@ b.2` sends to the ballot's owner, and `m.0 == b.0` says that the ballot belongs to the configuration `m`.
//!
//! # Differences from textbook MultiPaxos
//! - **Pre-vote.** Before an election, a proposer asks the acceptors whether they still hear the leader. This decides
//!   only when a ballot starts, so safety does not depend on it.
//! - **Phase 1 has a second round trip.** An acceptor may lose its disk after it promised. So the proposer leads only
//!   once a majority has confirmed that it still holds the promise.
//! - **Phase 2 never raises a promise.** An acceptor votes only in exactly the ballot that it has promised.
//! - **The leader resends a value only if it was lost.** Under overload every message is late, and copies would add to
//!   the delay.
//! - **Responses do not wait for the replica's disk.** A chosen command is durable on a majority of acceptors until the
//!   floor passes it. A replica that crashes recomputes the same response.
//! - **Reconfiguration goes through the log,** one acceptor at a time. A new configuration takes over once a majority
//!   of its replicas has executed all earlier slots, so new acceptors need no state transfer.
//! - **A node that lost its disk** (`anabranch replace`) waits for a ballot that started after the loss. An acceptor
//!   does not vote, and a replica does not report progress, until all slots before that ballot's first new command are
//!   executed.
//! - **Reads need no slot.** As with Raft's ReadIndex, the leader names its next slot, a majority of acceptors confirms
//!   its ballot, and the replica responds once it has executed all earlier slots.
//!
//! `docs/internals/protocols.md` has the safety arguments for reconfiguration, lost disks and reads, and the one case
//! that they do not cover.
//!
//! # Memory bounds
//! These hold even if a minority of each role is down forever:
//! - Acceptors keep only the votes from the floor on, and the leader is at most about `window` slots ahead of the
//!   floor.
//! - Further commands wait, as do reads while there is no leader, up to `keep_bytes` on each node. Beyond that, clients
//!   must retry commands, and reads are refused.
//! - Replicas keep `keep` slots, with at most `keep_bytes` of commands. `Sessions` bounds the state kept for clients.

pub mod kv;
#[cfg(feature = "store")]
pub mod multi_paxos_scaled;
#[cfg(feature = "store")]
pub mod multi_paxos_sharded;
#[cfg(feature = "replicas")]
pub mod replicas;
mod replicate;

/// The size of a majority of `members`.
pub fn majority<A>(members: &[A]) -> u64 {
    members.len() as u64 / 2 + 1
}

/// The members after one reconfiguration step. If `add` is true, the first of `requested` that is not in `current`
/// joins. Otherwise the first of `requested` that is in `current` leaves.
pub fn next_members<A: Copy + PartialEq>(current: &[A], requested: &[A], add: bool) -> Vec<A> {
    let changed = requested.iter().find(|a| current.contains(a) != add);
    current.iter().filter(|a| Some(*a) != changed).chain(changed.filter(|_| add)).copied().collect()
}

/// Whether the service stays available if the members change from `current` to `next`, given the `live` nodes.
///
/// A majority of `next` must be live, and so must a joining node. A dead one would enlarge the quorum, so that one more
/// lost disk could stop the service for good.
pub fn stays_available<A: PartialEq>(current: &[A], next: &[A], live: &[A]) -> bool {
    let down: Vec<&A> = next.iter().filter(|a| !live.contains(a)).collect();
    2 * down.len() < next.len() && down.iter().all(|a| current.contains(a))
}

/// The `k`-th largest value, counting from 1, or 0 if there are fewer. `sorted` is ascending, as `collect` returns it.
pub fn nth_largest(sorted: &[u64], k: u64) -> u64 {
    usize::try_from(k).ok().and_then(|k| sorted.len().checked_sub(k)).map_or(0, |i| sorted[i])
}

#[cfg(feature = "store")]
anabranch::protocol! {
    /// MultiPaxos with leader election, executing replicas, truncation and catch-up.
    protocol multi_paxos;
    use crate::kv::{Command, Outcome, KvStore};
    use crate::{majority, next_members, nth_largest, stays_available};
    use anabranch::Image;

    role proposer;
    role acceptor;
    role replica;
    param keep: u64 = 10_000;                       // executed slots that a replica keeps for lagging peers
    param keep_bytes: u64 = 64_000_000;             // limit on the commands in those slots, and on queued commands
    param window: u64 = 100_000;                    // slots by which the leader may be ahead of the floor
    param long_bytes: u64 = 4096;                   // a larger command is in flight only once, despite retries
    // The shortest wait for a heartbeat before a pre-vote. Several other timeouts are multiples of it.
    param election_timeout: Duration = 250ms;
    param at_once: u64 = 1024;                      // most slots that a replica executes in one tick
    param piece_bytes: u64 = 500_000;               // size of a snapshot chunk
    // Snapshot chunks in flight. If their total size exceeds the deployment's `pressure_bytes`, they delay requests.
    param pieces_ahead: u64 = 7;
    agreed param acceptors: u64 = u64::MAX;         // initial voting acceptors: the first n instances (default: all)
    // The same for replicas.
    agreed param replicas: u64 = u64::MAX;
    param fewest: u64 = 2;                          // minimum members per role; a sole member cannot be replaced
    // A configuration: (its first slot, voting acceptors, voting replicas).
    type Members = (u64, Vec<acceptor>, Vec<replica>);
    // A ballot: (first slot of its configuration, round, owner, quorum size). Ballots compare in that order, so
    // those of a later configuration are higher. No proposer uses round 0.
    type Ballot = (u64, u64, proposer, u64);
    // A heartbeat: (the leader's ballot, sequence number).
    type Beat = (Ballot, u64);
    // Identifies a snapshot: (sender, first slot that it does not cover, length in bytes).
    type SnapshotId = (replica, u64, u64);
    // The content of a slot. `Ok` is a client's command, `Err(None)` a no-op, and `Err(Some(..))` a reconfiguration:
    // (first slot of the configuration that it replaces, new acceptors, new replicas).
    type Value = Result<(Req, Command), Option<Members>>;

    // --- Commands ---
    // Executes a command through the log. `resend`: the client retries with the same `Req`. `early`: the response need
    // not wait for the replica's disk.
    request submit(command: Command) -> (outcome: Outcome) at proposer, resend, early;

    // --- Phase 1: prepare and promise ---
    // Prepare.
    message phase1a(ballot: Ballot) to acceptor;
    // Promise, with the acceptor's floor and the number of `old_vote` messages that belong to it.
    message phase1b(ballot: Ballot, by: acceptor, floor: u64, votes: u64) to proposer;
    // One earlier vote: the acceptor accepted `value` for `slot` in the ballot `voted`.
    message old_vote(ballot: Ballot, by: acceptor, slot: u64, voted: Ballot, value: Value) to proposer;
    // Asks whether the acceptor still holds its promise. `round` identifies the check: it is the number of complete
    // promises that the proposer has, and so at least 1. It is unrelated to a ballot's round.
    message recheck_promise(ballot: Ballot, round: u64) to acceptor;
    // The promise still holds. With `round` 0, this is instead the response to `probe`.
    message promise_held(ballot: Ballot, round: u64, by: acceptor) to proposer;
    // The leader's health check of an acceptor.
    message probe(ballot: Ballot, floor: u64) to acceptor;
    // Sent with every heartbeat: the acceptor promises the ballot without reporting votes, and raises its floor.
    message adopt(ballot: Ballot, floor: u64) to acceptor;

    // --- Phase 2: accept and vote ---
    message phase2a(ballot: Ballot, slot: u64, value: Value) to acceptor;
    message phase2b(ballot: Ballot, slot: u64, by: acceptor) to proposer;
    // A ping that follows a `phase2a` on the same connection, and its response. They detect lost messages.
    message poll(ballot: Ballot, slot: u64) to acceptor;
    message polled(ballot: Ballot, slot: u64, by: acceptor) to proposer;
    // Rejects a `phase2a`: the acceptor has promised a higher ballot.
    message stale(ballot: Ballot, slot: u64) to proposer;
    // Tells a proposer the higher ballot that an acceptor has promised.
    message preempted(ballot: Ballot) to proposer;

    // --- Leader election ---
    message heartbeat(ballot: Ballot, beat: u64) to proposer;
    // Tells all proposers that a live leader lost its ballot, so the election timeout may be too short.
    message deposed(ballot: Ballot) to proposer;
    // The leader's heartbeat to acceptors, which answer pre-votes with it.
    message announce_leader(beat: Beat) to acceptor;
    // Pre-vote. On `heartbeat_missed(beat)`, a proposer sends `pre_vote_request` to the voting acceptors. Each forwards
    // a later heartbeat if it has one, or agrees with `pre_vote_granted`. `pre_vote_won(beat)` holds once a majority
    // agrees.
    use module pre_vote(proposer, acceptor, Beat, heartbeat, seen_heartbeat, heartbeat_missed, pre_vote_won,
            asks = voting_acceptor, enough = members[].map_or(1, |now| majority(&now.1)), abstains = abstains,
            canvass = pre_vote_request, vacant = pre_vote_granted);
    // `timeout(delay)` is the current election timeout: `election_timeout`, doubled after repeated `deposed`.
    use module backoff(proposer, Ballot, deposed, timeout, least = election_timeout);

    // --- Learning and catch-up ---
    message chosen(slot: u64, value: Value) to replica;
    // A replica has durably executed all slots below `upto`. `replica_progress` goes to its peers, and
    // `progress_report` to the proposers.
    message replica_progress(by: replica, upto: u64) to replica;
    message progress_report(by: replica, upto: u64, members: Members) to proposer;
    // Asks a peer for the chosen values from slot `from` on.
    message fetch(by: replica, from: u64) to replica;
    // No replica knows the value of `slot`. Asks the leader to run phase 1 again.
    message relearn(slot: u64) to proposer;
    // The snapshot chunk at byte offset `at`. An empty chunk only offers a snapshot.
    message snapshot_chunk(of: SnapshotId, at: u64, bytes: Bytes, members: Members) to replica;
    // Acknowledges a snapshot up to byte `at`, and asks for more. With `at` 0, accepts an offer.
    message snapshot_ack(by: replica, upto: u64, at: u64) to replica;

    // --- Forwarding ---
    // A command that another proposer forwards to the leader. `once`: a tick sends at most one copy.
    message forward(req: Req, command: Command) to proposer, once;

    // --- Recovery from a lost disk ---
    // A node has lost its disk. `loss_id` is a unique id of that loss.
    message disk_lost(loss_id: Id) to proposer;
    // The leader's responses: the node has recovered once its floor (acceptor) or its execution (replica) reaches
    // `upto`. An acceptor then promises `ballot`.
    message rejoin_acceptor(loss_id: Id, ballot: Ballot, upto: u64) to acceptor;
    message rejoin_replica(loss_id: Id, upto: u64) to replica;

    // --- Reads ---
    // Evaluates a read-only command without a slot.
    request read(command: Command) -> (outcome: Outcome) else String at replica, resend, early;
    // Asks the leader for a read index. `batch` identifies a batch of reads.
    message read_index_request(by: replica, batch: Id) to proposer;
    // The leader names the read index `upto`, and asks an acceptor to confirm its ballot to the replica `by`.
    message confirm_read_index(ballot: Ballot, upto: u64, by: replica, batch: Id) to acceptor;
    message read_index_confirmed(batch: Id, ballot: Ballot, upto: u64, by: acceptor) to replica;

    // --- Reconfiguration ---
    /// Adds these voting members if `count` is true, and otherwise removes them. Returns the resulting configuration.
    request membership(acceptors: Vec<acceptor>, replicas: Vec<replica>, count: bool)
        -> (acceptors: Vec<acceptor>, replicas: Vec<replica>) else String at proposer, resend;

    at acceptor {
        // --- Durable state ---
        durable var promised(ballot: Max<Ballot>);
        durable var floor(slot: Max<u64>);           // a majority of replicas has durably executed all lower slots
        durable table voted(slot: u64 => ballot: Ballot, value: Value);

        // --- Phase 1: promise ---
        // Only these rules and recovery raise the promise. Phase 2 just reads it, so slots are independent of each
        // other and can be partitioned. `promise_request` is a ballot that asks for a promise.
        event promise_request(b) <= phase1a(b);
        promise_request(b) <= adopt(b, _);           // for acceptors that missed phase 1
        promised(b) <= promise_request(b), !recovering(_);
        preempted(top) @ b.2 <~ promise_request(b), promised(top), if b < top;

        // Pre-vote: record the latest heartbeat. An acceptor that is `recovering` from a lost disk abstains.
        seen_heartbeat(beat) <= announce_leader(beat);
        abstains() <= recovering(_);

        // A ballot gets a `phase1b` only once, in the tick that raises the promise to it. Each earlier vote is a
        // separate message, and their count tells the proposer when it has them all.
        event promise_raised(b) <= phase1a(b), promised(b), old promised(p), if p < b;
        event reported_vote(b, slot, vb, v) <= promise_raised(b), voted(slot, vb, v);
        event vote_count(b => count(slot)) <= reported_vote(b, slot, _, _);
        old_vote(b, me, slot, vb, v) @ b.2 <~ reported_vote(b, slot, vb, v);
        phase1b(b, me, low, vote_count[b].unwrap_or(0)) @ b.2 <~ promise_raised(b), floor(low);
        promise_held(b, n, me) @ b.2 <~ recheck_promise(b, n), promised(b);
        // Respond to a health check if able to vote. The probe carries a floor for the sake of rewrites that partition
        // the votes by slot. A floor must reach every partition, so the response then shows that all of them are up.
        on probe(b, low) {
            floor(low) <=;
            promise_held(b, 0, me) @ b.2 <~ !recovering(_);
        }
        // Reads: confirm to the replica that the leader's ballot is still the promised one.
        read_index_confirmed(batch, b, n, me) @ r <~ confirm_read_index(b, n, r, batch), promised(b);

        // --- Recovery from a lost disk ---
        // An acceptor is `recovering` from the loss of its disk (`lost`) until it has recovered (`back`). Meanwhile it
        // promises nothing, and so cannot vote. The column `life` is the `loss_id`.
        durable table lost(life: Id);
        durable table back(life: Id);
        lost(unique()) <= replaced();
        view recovering(loss_id) <= lost(loss_id), !back(loss_id);
        view alarm(why: String);
        // Alarm: still recovering, which needs a majority of the voting acceptors without this one.
        alarm(String::from("it was replaced, and is recovering its votes: it needs a leader and a majority of the other voting acceptors, so start those that are down")) <=
            recovering(_);
        timer recovery_timer(loss_id: Id) every 100ms..1s while recovering(loss_id);
        disk_lost(loss_id) @ p <~ recovery_timer(loss_id), proposer(p);
        // Rejoin once the floor is above every slot that the lost votes may have helped to choose.
        event rejoined(loss_id, b) <= rejoin_acceptor(loss_id, b, high), lost(loss_id), floor(low),
            if low >= high;
        back(loss_id) <= rejoined(loss_id, _);
        promised(b) <= rejoined(_, b);

        // --- Phase 2: vote ---
        // Vote only in the promised ballot. A vote below the floor is acknowledged, but not stored.
        on phase2a(b, slot, v), promised(b), floor(low) {
            voted(slot, b, v) <+ if slot >= low;
            phase2b(b, slot, me) @ b.2 <~;
        }
        on phase2a(b, slot, _), promised(top), if b < top {
            stale(b, slot) @ b.2 <~;
            preempted(top) @ b.2 <~;
        }
        // Respond for a lower ballot too: the resent `phase2a` then gets `stale`, which ends the retries.
        polled(b, slot, me) @ b.2 <~ poll(b, slot), promised(top), if b <= top;

        // --- Log truncation ---
        floor(low) <= adopt(_, low);
        // Deleting late or never is harmless: a leader proposes nothing below the floors that phase 1 reports.
        forget voted(slot, ..) <- new floor(hi), old floor(lo), if hi - lo <= window, for slot in lo..hi;
        // After a large jump, as on a new or long absent acceptor, scan the votes instead of every slot in the range.
        forget voted(slot, ..) <- new floor(hi), old floor(lo), if hi - lo > window, voted(slot, ..),
            if slot < hi;
    }

    at proposer {
        // --- Leader election: state and timers ---
        durable var top(ballot: Max<Ballot>);        // highest ballot seen; durable, so that no ballot is reused
        var own_ballot(ballot: Ballot) = Ballot::default(); // the last ballot that this incarnation started
        // The latest heartbeat received, and the number of heartbeats sent.
        var latest_heartbeat(beat: Max<Beat>);
        var heartbeats_sent(n: u64) = 0;
        // `following`: the latest heartbeat is from the highest ballot. `awaiting_heartbeat`: that ballot has sent none
        // yet. At the first start, both variables hold the default ballot. So the proposer is `following` a leader that
        // does not exist, and `election_timer` starts the first election.
        view following(beat) <= latest_heartbeat(beat), top(t), if beat.0 == t;
        view awaiting_heartbeat(t) <= latest_heartbeat(beat), top(t), if beat.0 != t;
        // Lengthen the election timeout if a live leader is replaced before its first `progress_check`. Load is then
        // delaying the heartbeats, and each election adds to the load.
        deposed(b) @ p <~ new top(t), if t.2 != me, old leading(b), !previous_check(b, ..), proposer(p);
        // Also lengthen it if a leader steps down with large commands in flight, although a majority of replicas still
        // sends it progress reports. The next leader must send those commands again.
        event reporter_count(b => count(r)) <= step_down(b), recent_reporters(r);
        deposed(b) @ p <~ reporter_count(b, n), members(m), if n >= majority(&m.2), large_in_flight(_, b, _),
            proposer(p);
        // Each new heartbeat restarts this timer.
        timer election_timer(beat: Beat) every delay..election_timeout * 12 jitter 100ms
            while following(beat), timeout(delay);
        // `candidate_timer` is the election timer for a ballot that has sent no heartbeat yet. Phase 1 takes longer the
        // more votes there are to report, so each consecutive failed ballot (`failed_ballots`) gives the next one more
        // time.
        var failed_ballots(n: u64) = 0;
        failed_ballots(n + 1) <+ new awaiting_heartbeat(t), top(t), failed_ballots(n), if n < 5;
        failed_ballots(0) <+ new following(_), failed_ballots(n), if n > 0;
        timer candidate_timer(top: Ballot) every election_timeout * (4u32 << n.saturating_sub(1)) jitter 300ms
            while awaiting_heartbeat(top), failed_ballots(n);
        timer heartbeat_timer(b: Ballot) every 50ms while leading(b);
        // This proposer owns the highest ballot: it is a candidate or the leader.
        view owns_top(b) <= own_ballot(b), top(b), if b.2 == me && b.1 > 0;

        // --- Leader election: heartbeats ---
        // A leader receives its own heartbeats, so its election timer does not fire. Once it has `stepped_down`, it
        // sends them only to itself.
        latest_heartbeat((b, n)) <= heartbeat(b, n);
        top(b) <= heartbeat(b, _);
        top(b) <= preempted(b);
        on heartbeat_timer(b), heartbeats_sent(n) {
            heartbeat(b, n) @ p <~ proposer(p), if p == me || stepped_down[] != Some(b);
            announce_leader((b, n)) @ a <~ acceptor(a), if stepped_down[] != Some(b);
            heartbeats_sent(n + 1) <+;
        }

        // --- Leader election: pre-vote and candidacy ---
        // `heartbeat_missed` starts a pre-vote, unless a heartbeat arrives in the same tick: then this proposer itself
        // was delayed. A proposer that knows a ballot but has not heard its leader, as after a restart, waits for the
        // longer `candidate_timer`.
        event heartbeat_missed(beat) <= election_timer(beat), !heartbeat(..);
        heartbeat_missed((t, 0)) <= candidate_timer(t);
        // A majority of the voting acceptors must miss the leader too, so a partitioned proposer cannot depose it.
        view voting_acceptor(who: acceptor);
        voting_acceptor(a) <= members(m), for a in m.1;
        // `may_campaign`: the pre-vote succeeded, and is not outdated. `start_election(t)`: start a ballot above `t`.
        // A pre-vote is outdated if a later heartbeat or a higher ballot has arrived since it began.
        event may_campaign(t, beat) <= new pre_vote_won(since), old top(t), latest_heartbeat(beat),
            if since == beat.max((t, 0));
        event start_election(t) <= may_campaign(t, beat), if beat.0 == t;
        // The ballot `t` has sent no heartbeat. If another proposer owns `t`, that proposer may already have started
        // the next round without this one hearing of it. So skip one round number, to outbid that ballot too.
        start_election((t.0, t.1 + u64::from(t.2 != me), t.2, t.3)) <= may_campaign(t, beat), if beat.0 != t,
            !collecting_votes(t);
        // `collecting_votes`: this proposer's ballot is receiving earlier votes. Pre-vote responses may have been
        // queued behind those votes, and are no reason to abandon the ballot.
        table collecting_votes(ballot: Ballot);
        collecting_votes(b) <= phase1b(b, _, _, n), if n > 0;
        collecting_votes(_) <- candidate_timer(_);
        collecting_votes(_) <- heartbeat_timer(_);
        // For the alarm only: `expired_heartbeat` is a heartbeat that had no successor for four election timeouts.
        timer leaderless_timeout(beat: Beat) after election_timeout * 4 while following(beat), members(m),
            if !m.1.is_empty();
        table expired_heartbeat(=> since: Beat);
        expired_heartbeat(beat) <+ leaderless_timeout(beat);
        // A leader also starts a new ballot in four cases:
        // 1. A replica needs a value again. Some replica must have reported progress (`recent_reporters`). Otherwise a
        //    recovering replica, which reports none, could restart phase 1 so often that no ballot would last until its
        //    `progress_check`.
        // 2. A node reports a lost disk that was unknown when the ballot started.
        // 3. The leader stepped down, and no other proposer took over.
        // 4. A new configuration has become active.
        start_election(t) <= relearn(_), old leading(_), old recent_reporters(_), old top(t);
        start_election(t) <= disk_lost(loss_id), old leading(b), !old losses_before(b, loss_id), old top(t);
        start_election(t) <= reelection_timer(b), old top(t), if t == b;
        start_election(t) <= heartbeat_timer(b), members(m), if b.0 < m.0, old top(t);

        // --- Phase 1: prepare ---
        // Start one ballot, however many reasons there are, and send one `phase1a` to each voting acceptor. Wait
        // until a replica has reported a configuration, and until it is at least as new as that of `t`: a ballot of an
        // older one would be lower than `t`.
        event campaign(max((m.0, t.1 + 1, me, majority(&m.1)))) <= start_election(t), members(m),
            if t.0 <= m.0 && !m.1.is_empty();
        on campaign(b), members(m) {
            top(b) <=;
            own_ballot(b) <+;
            phase1a(b) @ a <~ for a in m.1;
        }
        // Each heartbeat also spreads the ballot and the floor.
        adopt(b, low) @ a <~ heartbeat_timer(b), known_floor(low), members(m), if m.0 == b.0, for a in m.1;

        // --- Phase 1: collect promises ---
        // `old_votes` holds the reported votes. A promise is complete once all the votes that it announced have
        // arrived. `promise_tally` has the number of complete promises, and their highest floor.
        table promises(ballot: Ballot, by: acceptor => floor: u64, votes: u64);
        table old_votes(ballot: Ballot, by: acceptor, slot: u64 => voted: Ballot, value: Value);
        promises(b, a, low, n) <= phase1b(b, a, low, n), owns_top(b);
        old_votes(b, a, slot, vb, v) <= old_vote(b, a, slot, vb, v), owns_top(b);
        view old_vote_count(b, a => count(slot)) <= old_votes(b, a, slot, _, _);
        view complete_promise(b, a, low) <= promises(b, a, low, n), if old_vote_count[b, a].unwrap_or(0) == n;
        view promise_tally(b => count(a), max(low)) <= complete_promise(b, a, low);

        // --- Phase 1: confirm promises ---
        // An acceptor may have lost its disk since it promised. So once a majority has promised (`promise_quorum`), ask
        // those acceptors whether they still hold the promise. Each further promise starts a new round of this check.
        // The proposer is `leading` once a majority confirms in the same round (`held_count` counts them).
        view promise_quorum(b, n) <= owns_top(b), promise_tally(b, n, _), if n >= b.3;
        recheck_promise(b, round) @ a <~ new (promise_quorum(b, round), complete_promise(b, a, _));
        // Rows with round 0 are responses to `probe`. They do not count here; only reconfiguration reads them.
        table held_promises(ballot: Ballot, round: u64, by: acceptor);
        held_promises(b, n, a) <= promise_held(b, n, a), owns_top(b);
        view held_count(b, n => count(a)) <= held_promises(b, n, a), if n > 0;
        view leading(b) <= promise_quorum(b, _), held_count(b, _, n), if n >= b.3;
        view alarm(why: String);
        // Alarm: this proposer knows of no working leader.
        alarm(String::from("no leader is known: check that a majority of the acceptors and of the replicas are running, reachable and not recovering, and that links and disks keep up with the load")) <=
            leaderless(_);
        view leaderless(b) <= awaiting_heartbeat(b), !leading(b);
        leaderless(beat.0) <= expired_heartbeat(beat), following(beat);
        // For each slot, the reported value with the highest ballot; and the highest reported slot.
        view highest_vote(b, slot => max(vb => v)) <= old_votes(b, _, slot, vb, v);
        view last_voted_slot(b => max(slot)) <= old_votes(b, _, slot, _, _);

        // --- Phase 1: take over the log ---
        // Propose again every value that may have been chosen, and fill the holes with no-ops. Start at the highest
        // reported floor, or at the configuration's first slot if that is higher.
        event propose(b: Ballot, slot: u64, v: Value);
        var next_slot(ballot: Ballot, slot: u64) = (Ballot::default(), 0);
        on new leading(b), promise_tally(b, _, floor), let low = floor.max(b.0),
            let high = last_voted_slot[b].map_or(low, |s| low.max(s + 1)) {
            propose(b, slot, highest_vote[b, slot].unwrap_or(Err(None))) <= for slot in low..high;
            large_in_flight(req, b, slot) <+ for slot in low..high,
                let Some(Ok((req, c))) = highest_vote[b, slot], if c.weight() > long_bytes;
            next_slot(b, high) <+;
            first_new_slot(b, high) <=;
        }

        // --- Recovery of nodes that lost their disks ---
        // Respond only with a ballot that started after the loss was known. One ballot serves all known losses.
        table first_new_slot(ballot: Ballot => slot: u64); // the ballot's first slot for new commands
        // `known_losses`: all reported losses. `losses_before`: those that were known when a ballot started.
        table known_losses(loss_id: Id);
        known_losses(loss_id) <= disk_lost(loss_id);
        table losses_before(ballot: Ballot, loss_id: Id);
        losses_before(b, loss_id) <= campaign(b), known_losses(loss_id);
        // A non-voting acceptor gets the ballot with quorum size 0. No proposer owns that ballot, which is just below
        // the leader's and above all earlier ones. So the acceptor recovers, but cannot vote.
        on disk_lost(loss_id), losses_before(b, loss_id), first_new_slot(b, high) {
            rejoin_acceptor(loss_id, if m.1.contains(&a) { b } else { (b.0, b.1, b.2, 0) }, high) @ a <~
                members(m), if m.0 == b.0, acceptor(a);
            rejoin_replica(loss_id, high) @ r <~ replica(r);
        }

        // --- The active configuration and the floor ---
        // `newest_members` is the latest configuration that any replica reports. It becomes the active one (`members`)
        // once a majority of its replicas has executed all slots below its first.
        var newest_members(members: Max<Members>);
        newest_members(m) <= progress_report(_, _, m);
        durable var members(now: Max<Members>);
        members(m) <= new (newest_members(m), known_floor(low), if low >= m.0);
        // `m` also becomes active if a later configuration exists, or if the highest ballot belongs to `m` or a later
        // one. Either proves that another proposer saw a majority of the replicas of `m` catch up. Do not wait to see
        // that again: that proposer may be gone, along with one of those replicas.
        members(m) <= progress_report(_, _, m), newest_members(n), old top(t), if m.0 < n.0 || m.0 <= t.0;
        table misconfigured(by: replica);            // replicas whose deployment file gives other initial members
        misconfigured(r) <= progress_report(r, _, m), members(now), if m.0 == now.0 && m != now;
        misconfigured(r) <- progress_report(r, _, m), members(m);
        // Alarm: hosts disagree on the initial configuration, and may have chosen different values.
        alarm(String::from("replicas started with different initial members, and may have chosen different commands: stop them, give all nodes the same `acceptors` and `replicas` under [params], and `replace` all nodes of one side")) <=
            misconfigured(_);
        // Each replica's reported progress. `known_floor` is the floor, computed from the replicas of `newest_members`.
        table executed_upto(by: replica, upto: Max<u64>);
        executed_upto(r, n) <= progress_report(r, n, _);
        view all_executed_upto(m, collect(n)) <= newest_members(m), executed_upto(r, n), if m.2.contains(&r);
        var known_floor(slot: Max<u64>);             // a majority of replicas has durably executed all lower slots
        known_floor(nth_largest(&ns, majority(&m.2))) <= new all_executed_upto(m, ns);

        // --- Progress check and stepping down ---
        // If the floor is stuck at a `progress_check`, a `chosen` may have been lost on its way to all replicas, and a
        // new phase 1 will find the value. Or the leader cannot reach the replicas, or a majority of acceptors.
        // So it steps down: it stops its heartbeats, and lets other proposers try first.
        timer progress_check(b: Ballot) every delay * 8 while leading(b), timeout(delay);
        // The floor and the next free slot at the previous check. `previous_check(b, ..)` holds once `b` has had one.
        var previous_check(ballot: Ballot, floor: u64, next: u64) = (Ballot::default(), 0, 0);
        previous_check(b, low, n) <+ progress_check(b), known_floor(low), next_slot(b, n);
        // The replicas that reported since the last check. If clients only read, no slots are outstanding, and missing
        // reports are the only sign that the leader is partitioned from the replicas.
        table recent_reporters(by: replica);
        recent_reporters(r) <= progress_report(r, ..);
        recent_reporters(_) <- progress_check(_);
        recent_reporters(_) <- campaign(_);
        // The ballot in which this proposer stepped down.
        table stepped_down(=> ballot: Ballot);
        // Step down if the floor has not moved although slots were outstanding, or if no replica reported.
        event floor_stuck(b, low) <= progress_check(b), known_floor(low), previous_check(b, low, n),
            if n > low;
        event step_down(b) <= floor_stuck(b, _);
        step_down(b) <= progress_check(b), !recent_reporters(_);
        // Also step down if slots are outstanding and no majority of acceptors responded to the last probe
        // (`responsive_count` counts them). A slow link that is full of retries still makes some progress, but delays
        // the probe too.
        event responsive_count(b => count(a)) <= progress_check(b), responsive(a);
        step_down(b) <= progress_check(b), previous_check(b, ..), known_floor(low), next_slot(b, n),
            if n > low && responsive_count[b].unwrap_or(0) < b.3;
        stepped_down(b) <+ step_down(b);
        // Run for election again if no other proposer takes over.
        timer reelection_timer(b: Ballot) after delay * 2 while stepped_down(b), timeout(delay);
        // For the alarm only: `stalled_floor` is the floor at which progress stopped. It outlives the ballot, since the
        // next leader may do no better. It is cleared once a ballot has lasted for three check intervals, and so has
        // passed at least two checks.
        table stalled_floor(=> floor: u64);
        stalled_floor(low) <+ floor_stuck(_, low);
        timer stable_ballot_timer(b: Ballot) after delay * 24 while top(b), stalled_floor(_), timeout(delay);
        stalled_floor(_) <- stable_ballot_timer(_);
        // Alarm: the floor is still where it stalled.
        alarm(String::from("no majority of replicas executes commands, so clients wait or soon will: check that the replicas are reachable, that their links and disks keep up, and that their data directories are not older than the acceptors'")) <=
            stalled_floor(low), known_floor(low);

        // --- Admitting commands ---
        // A leader is `serving` after phase 1, while it is less than `window` slots ahead of the floor. Commands that
        // reach a proposer that is not serving are queued in `waiting`. A follower keeps them until the next heartbeat:
        // if the leader is dead, the follower may take over and already has them.
        view serving(b) <= owns_top(b), next_slot(b, n), known_floor(low),
            if n < low.saturating_add(window.max(1));
        // A value to propose that is not a `submit` of this tick: a forwarded or queued command, or a reconfiguration.
        event to_propose(req: Req, v: Value);
        to_propose(req, Ok((req, c))) <= forward(req, c), serving(_);
        table waiting(req: Req => command: Command);
        view waiting_bytes(bytes: u64);
        waiting_bytes(sum(c.weight())) <= waiting(_, c);
        waiting(req, c) <= submit(req, c), !serving(_), !old queue_full(_);
        // If the queue is full, redirect the client, even to this proposer: the client then retries later.
        redirect submit(req, b.2) <~ submit(req, _), !serving(_), old queue_full(_), top(b);
        view queue_full(bytes) <= waiting_bytes(bytes), if bytes > keep_bytes;
        on new (waiting(req, c), serving(_)) {
            to_propose(req, Ok((req, c))) <=;
            waiting(req, _) <-;
        }
        // On a heartbeat from another leader, redirect the queued commands, and forward them too.
        on heartbeat(b, _), top(b), if b.2 != me, waiting(req, c) {
            redirect submit(req, b.2) <~;
            forward(req, c) @ b.2 <~;                // the client may be unable to reach the leader
            waiting(req, _) <-;
            forwarded_to(b.2, n) <+ max_executed(n); // starts `forward_timeout`, below
        }

        // --- Replacing a leader that receives no commands ---
        // A leader's heartbeats may arrive although large commands do not reach it. So a proposer that has forwarded
        // commands (`forwarded_to`) watches the highest progress of any replica (`max_executed`). If that does not move
        // for six timeouts, it marks the leader as unresponsive, and runs for election at the next report without
        // progress. It skips the pre-vote, which would fail while the acceptors hear the leader.
        var max_executed(slot: Max<u64>);
        max_executed(n) <= progress_report(_, n, _);
        view current_leader(t.2) <= top(t);          // the leader; its further ballots do not restart the timer
        table forwarded_to(=> to: proposer, executed: u64);
        timer forward_timeout(to: proposer, slot: u64) after delay * 6 while forwarded_to(to, slot),
            current_leader(to), max_executed(slot), timeout(delay);
        table unresponsive_leader(=> leader: proposer, executed: u64);
        unresponsive_leader(p, n) <+ forward_timeout(p, n), current_leader(p);
        start_election(t) <= progress_report(_, n, _), max_executed(n), old top(t), unresponsive_leader(p, n),
            if t.2 == p;
        on new current_leader(p) {
            forwarded_to(other, _) <- forwarded_to(other, _), if other != p;
            unresponsive_leader(..) <-;
        }

        // --- Assigning slots ---
        // Number this tick's requests from 0, and propose them in consecutive slots.
        event admitted(req) <= submit(req, _), serving(_); // ids only, to avoid copying large commands
        admitted(req) <= to_propose(req, _);
        event slot_offset(index(req), req) <= admitted(req);
        on slot_offset(i, req), next_slot(b, n) {
            propose(b, n + i, Ok((req, c))) <= submit(req, c), !large_in_flight(req, b, _);
            propose(b, n + i, v) <= to_propose(req, v), !large_in_flight(req, b, _);
            // A retry of a large command fills its slot with a no-op, so that a forwarding proposer sees progress.
            propose(b, n + i, Err(None)) <= large_in_flight(req, b, _);
        }
        // `large_in_flight` tracks commands above `long_bytes` until the floor passes their slots. A retry of such a
        // command is not broadcast again in the same ballot. `is_large` marks this tick's large commands.
        table large_in_flight(req: Req, ballot: Ballot, slot: u64);
        event is_large(req) <= submit(req, c), if c.weight() > long_bytes;
        is_large(req) <= to_propose(req, Ok((_, c))), if c.weight() > long_bytes;
        large_in_flight(req, b, n + i) <+ is_large(req), slot_offset(i, req), next_slot(b, n),
            !large_in_flight(req, b, _);
        large_in_flight(req, b, slot) <- progress_report(..), known_floor(low), large_in_flight(req, b, slot),
            if slot < low;
        event last_offset(max(i)) <= slot_offset(i, _);
        next_slot(b, n + i + 1) <+ last_offset(i), next_slot(b, n);

        // --- Reconfiguration ---
        // `change_requests` queues the `membership` requests, and `current_change` is the one in progress. It advances
        // by one acceptor and one replica at a time. Each step waits until the previous configuration is active.
        // In these rules, a request adds the acceptors `a` and the replicas `r` if `c` (`count`), or else removes them.
        table change_requests(req: Req => acceptors: Vec<acceptor>, replicas: Vec<replica>, count: bool);
        // The request may name only member slots that the deployment has.
        event valid_change(req) <= membership(req, a, r, _),
            if a.iter().max() <= Some(&acceptor.at(acceptor.len() - 1)),
            if r.iter().max() <= Some(&replica.at(replica.len() - 1));
        refuse membership(req, String::from("the deployment has no such seats")) <~ membership(req, ..),
            !valid_change(req);
        change_requests(req, a, r, c) <= membership(req, a, r, c), valid_change(req);
        view current_change(min(req)) <= change_requests(req, ..);
        // The live nodes: acceptors that responded to the last probe (`live_acceptors`), and replicas that reported
        // since this request became the current one (`live_replicas`). `responsive` and `recent_reporters` are similar,
        // but restart at each `progress_check`.
        view live_acceptors(b, collect(a)) <= held_promises(b, 0, a);
        table live_reporters(by: replica);
        live_reporters(r) <= progress_report(r, ..);
        view live_replicas(collect(r)) <= live_reporters(r);
        on new (current_change(_), owns_top(b)) {    // nodes that were live before the request may be down
            held_promises(b, 0, _) <-;
            live_reporters(_) <-;
        }
        timer change_timer(req: Req) every 100ms while current_change(req);
        // `to` has the members after the next step, under the first slot of the configuration that it replaces (see
        // `Value`). So `to == m` means that the request is complete. `too_few`: the step would leave fewer than
        // `fewest` members in a role.
        on change_timer(req), change_requests(req, a, r, c), serving(b), members(m), newest_members(newest),
            if m.0 == b.0 && newest.0 <= m.0,
            let to = (m.0, next_members(&m.1, &a, c), next_members(&m.2, &r, c)),
            let too_few = to.1.len() < m.1.len().min(fewest as usize)
            || to.2.len() < m.2.len().min(fewest as usize) {
            // Propose it only if a majority of its members has just responded. Otherwise no ballot might ever lead
            // again.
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
        // Abort a request after ten seconds, or when the leader steps down. A redirect in that case could pass the
        // request from leader to leader forever.
        timer change_timeout(req: Req) after 10s while change_requests(req, ..);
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

        // --- Warnings for `anabranch status` ---
        // Only the leader can see that the running nodes differ from the voting members. At each progress check it
        // probes all acceptors; `responsive` holds those that could vote. `member_warnings` holds the last check's
        // warnings.
        table responsive(by: acceptor);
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

        // --- Reads: name the read index ---
        // A reading replica must first execute all slots below the leader's next free slot `n`. That is enough if no higher
        // ballot leads, which the acceptors confirm directly to the replica.
        confirm_read_index(b, n, r, batch) @ a <~ read_index_request(r, batch), owns_top(b), next_slot(b, n),
            acceptor(a);

        // --- Phase 2: propose and count votes ---
        // Each proposal is independent. It stays in `open`, under its ballot and slot, until it is chosen or rejected.
        // It goes to all acceptors, and every vote counts: only those of the ballot's configuration ever promise the
        // ballot, so only they can vote.
        table open(ballot: Ballot, slot: u64 => value: Value);
        table accepts(ballot: Ballot, slot: u64, by: acceptor);
        timer resend_timer(b: Ballot, slot: u64) every 200ms..2s while open(b, slot, _);
        on propose(b, slot, v) {
            open(b, slot, v) <=;
            phase2a(b, slot, v) @ a <~ acceptor(a);
        }
        // A `poll` follows the value on the same connection. If its response arrives before the vote, the value or the
        // vote was lost. Only then resend the value.
        poll(b, slot) @ a <~ resend_timer(b, slot), acceptor(a), !accepts(b, slot, a);
        phase2a(b, slot, v) @ a <~ polled(b, slot, a), open(b, slot, v), !accepts(b, slot, a);
        accepts(b, slot, a) <= phase2b(b, slot, a), open(b, slot, _);
        // `won(b, slot)`: a majority of the ballot's acceptors has voted, so the value is chosen.
        use module quorum(accepts, acceptor, (b, slot), won, enough = b.3) as backing;
        on new won(b, slot), open(b, slot, v) {
            chosen(slot, v) @ r <~ replica(r);
            open(b, slot, _) <-;
            accepts(b, slot, _) <-;
        }
        on stale(b, slot) {                          // a higher ballot's phase 1 finds any accepted value
            open(b, slot, _) <-;
            accepts(b, slot, _) <-;
        }

        // Discard the phase 1 state of lower ballots.
        on new top(b) {
            forget promises(o, ..) <- promises(o, ..), if o < b;
            forget old_votes(o, ..) <- old_votes(o, ..), if o < b;
            forget held_promises(o, ..) <- held_promises(o, ..), if o < b;
            forget first_new_slot(o, ..) <- first_new_slot(o, ..), if o < b;
            forget losses_before(o, ..) <- losses_before(o, ..), if o < b;
        }
    }

    at replica {
        // --- Execution ---
        // The state machine executes slots in order, and `kv.next` is its first unexecuted slot. Its input `taken` is
        // the slot's command, or `None` for a no-op or a reconfiguration. `Sessions` deduplicates retries
        // (see `docs/modules.md`).
        durable replicated machine kv(slot: u64, taken: Option<(Req, Command)>)
            -> (done: Option<(Req, Outcome)>) = Sessions<KvStore>;
        // Recent chosen values, for lagging peers. The table is volatile, since the state machine already writes each
        // command to disk. After a restart, lagging peers get a snapshot instead.
        table log(slot: u64 => value: Value);           // two values for one slot violate the key, and stop the node
        durable table changes(slot: u64 => to: Members); // chosen reconfigurations, until they are executed
        timer progress_timer every 100ms;

        on chosen(slot, v), old kv.next(n), if slot >= n {
            log(slot, v) <=;
            changes(slot, to) <= let Err(Some(to)) = v;
            kv(slot, match v { Ok(command) => Some(command), Err(_) => None }) <=
                if slot - n < at_once.max(1);
        }
        // A tick keeps all its outputs in memory, and the node handles no messages while it runs. So a tick executes at
        // most `at_once` slots. The replica sends later slots to itself again when they come within that range, also
        // after it has installed a snapshot.
        chosen(later, v) @ me <~ kv.done(slot, _), let Some(later) = slot.checked_add(at_once.max(1)),
            log(later, v);
        chosen(slot, v) @ me <~ snapshot_installed(n), log(slot, v),
            if slot >= n && slot - n < at_once.max(1);

        // --- Trimming the log ---
        // Keep the last `keep` executed slots. `log_bytes` is the size of the log's commands, in bytes.
        log(old, _) <- kv.done(slot, _), let Some(old) = slot.checked_sub(keep);
        view log_bytes(bytes: u64);
        log_bytes(sum(v.as_ref().map_or(0, |command| command.1.weight()))) <= log(_, v);
        view oldest_slot(min(slot)) <= log(slot, _);
        // While the log exceeds `keep_bytes`, drop the oldest executed slots, a sixteenth at a time.
        view log_over_limit(low, n) <= log_bytes(bytes), if bytes > keep_bytes, oldest_slot(low), kv.next(n),
            if low < n;
        log(slot, _) <- new log_over_limit(low, n), for slot in low..low + 1 + (n - low) / 16;
        // A replica that executes more slowly than commands arrive accumulates unexecuted slots. It is `overloaded` if
        // the log exceeds twice `keep_bytes` (`log_over_double`) and grew between two checks. It then drops slots that
        // a peer has already executed, and later catches up from that peer.
        view log_over_double(bytes) <= log_bytes(bytes), if bytes / 2 > keep_bytes;
        timer overload_check every election_timeout * 20 while log_over_double(_), !receiving_snapshot(_);
        var previous_log_bytes(bytes: u64) = u64::MAX; // `u64::MAX`: there is no earlier check to compare with
        previous_log_bytes(bytes) <+ overload_check(), old log_over_double(bytes);
        previous_log_bytes(u64::MAX) <+ progress_timer(), !old log_over_double(_);
        previous_log_bytes(u64::MAX) <+ progress_timer(), old receiving_snapshot(_), !overload_check();
        event overloaded(max(n)) <= overload_check(), old log_over_double(bytes), previous_log_bytes(before),
            if bytes > before, peer_progress(_, n);
        log(slot, _) <- overloaded(peer_upto), kv.next(n), log(slot, _),
            if slot >= n + at_once.max(1) && slot < peer_upto;

        // --- Executing reconfigurations ---
        // `members` is the `latest` executed configuration, or else the initial one from the parameters. If several
        // changes replace the same configuration, only the first in the log takes effect.
        durable var latest(members: Max<Members>);
        latest(m) <= progress_timer(), old members(m); // makes the initial configuration durable too
        view members(if !m.1.is_empty() { m } else {
                (0, (0..acceptors.min(acceptor.len())).map(|i| acceptor.at(i)).collect(),
                (0..replicas.min(replica.len())).map(|i| replica.at(i)).collect())
            }) <= latest(m);
        // `of` is the first slot of the configuration that a change replaces. The change is ignored if an earlier tick
        // has replaced that one, and `min` picks the first of this tick. The new configuration starts at `slot + 1`.
        event executed_change(of: u64 => to: Members);
        executed_change(of, min((slot + 1, a, r))) <= kv.done(slot, None), changes(slot, to),
            let (of, a, r) = to, old members(m), if of >= m.0;
        changes(slot, _) <- kv.done(slot, None);
        latest(m) <= executed_change(_, m);

        // --- Progress reports ---
        // A replica that is recovering its disk reports nothing.
        event report_progress(n) <= progress_timer(), kv.next(n), !lost(_);
        replica_progress(me, n) @ r <~ report_progress(n), replica(r), if r != me;
        progress_report(me, n, m) @ p <~ report_progress(n), members(m), proposer(p);

        // --- Recovery from a lost disk ---
        // `lost` holds until the replica has executed again every slot that it may have reported before the loss.
        // Its column `life` is the `loss_id`.
        use module retry((life: Id), lost, recovery_timer, recovered, pause = 100ms, longest = 1s);
        lost(unique()) <= replaced();
        disk_lost(loss_id) @ p <~ recovery_timer(loss_id), proposer(p);
        event recovered(loss_id) <= rejoin_replica(loss_id, high), kv.next(n), if n >= high;
        view alarm(why: String);
        // Alarm: still recovering, which needs a peer with the full state.
        alarm(String::from("it was replaced, and waits for a snapshot from another replica: start the other replicas, or restore a backup if none has the full state")) <=
            lost(_);

        // --- Responding to clients ---
        // Replicas take turns: `replica.of(slot)` responds. A peer is `lagging`, and may be dead, if it is still below
        // the slot at which this replica was three reports ago (`recent_progress`). `responds_for(r)`: this replica
        // responds for `r`'s slots. `peer_progress` is the progress that each peer has reported.
        table peer_progress(by: replica, upto: Max<u64>);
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
        // When a peer starts to lag, send the responses that it may have omitted, from the record in `Sessions`.
        event newly_lagging(r) <= new lagging(r);
        event omitted_response(req: Req, command: Command);
        omitted_response(req, c) <= newly_lagging(r), peer_progress(r, n), kv.next(m),
            for slot in n.max(m.saturating_sub(keep))..m, log(slot, Ok((req, c))), if replica.of(slot) == r;
        kv.ask(Some((req, c))) <= omitted_response(req, c);
        reply submit(req, out) <~ kv.answer(_, Some((req, out))), omitted_response(req, _);

        // --- Catch-up: fetch missing slots ---
        // A replica that is `behind` and makes no progress until `catch_up_timer` fires asks a random peer that is
        // ahead. The peer sends the slots, or a snapshot if it has trimmed them.
        view behind(next) <= kv.next(next), peer_progress(_, n), if n > next;
        var highest_chosen(slot: Max<u64>);
        highest_chosen(max(slot)) <= chosen(slot, _);
        behind(next) <= kv.next(next), highest_chosen(s), if s > next;
        timer catch_up_timer(next: u64) every 200ms..5s while behind(next), !receiving_snapshot(_);
        event fetch_source(next, choose(r)) <= catch_up_timer(next), peer_progress(r, n), if n > next;
        fetch(me, next) @ r <~ fetch_source(next, r);
        // `just_started` holds until execution advances between two progress reports. If the replica is stuck during
        // that time and no peer is ahead, the `chosen` was lost, and a new phase 1 finds the value. At other times the
        // message is more likely in flight, so leave that case to the leader's `progress_check`.
        var just_started(yes: bool) = true;
        just_started(false) <+ progress_timer(), recent_progress(_, before, last),
            if 0 < before && before < last;
        relearn(next) @ p <~ catch_up_timer(next), !fetch_source(next, _), just_started(true), proposer(p);
        // Do not resend slots while the peer makes progress: a slow link would fill up with copies. `sent_upto` expires
        // if the peer makes no progress until `peer_idle_timer` fires.
        table sent_upto(to: replica, upto: u64);
        event already_sent(r, from) <= fetch(r, from), sent_upto(r, upto), if from < upto;
        peer_progress(r, from) <= fetch(r, from);
        // `at` is the peer's progress, so each advance restarts the timer.
        timer peer_idle_timer(to: replica, at: u64) every election_timeout * 8 while sent_upto(to, _),
            peer_progress(to, at);
        sent_upto(r, _) <- peer_idle_timer(r, _);
        sent_upto(r, upto) <- replica_progress(r, n), sent_upto(r, upto), if n >= upto;
        on fetch(r, from), kv.next(n), if from < n, let end = n.min(from.saturating_add(20_000)) {
            chosen(slot, v) @ r <~ !already_sent(r, from), for slot in from..end, log(slot, v);
            sent_upto(r, end) <+ !already_sent(r, from);
            // The slots are trimmed, so offer a snapshot. Its length is not known yet. Claiming 1 byte makes the offer
            // an incomplete transfer, so the peer acknowledges it and stops asking other replicas.
            snapshot_chunk((me, n, 1), 0, Bytes::new(), m) @ r <~ !log(from, _), members(m);
        }

        // --- Catch-up: send a snapshot ---
        // Taking a snapshot may pause a replica. So the rule above only offers one, with an empty chunk, and the
        // snapshot is taken once the peer accepts. Otherwise the peer would ask the next replica during the pause, and
        // no replica would respond to clients.
        kv.save(r) <= snapshot_ack(r, _, 0);

        // A snapshot may have any size. It is sent in chunks, at most `pieces_ahead` beyond those that the receiver has
        // on disk. Producing, loading and writing chunks thus overlap, with little data in flight. `outgoing_snapshots`
        // holds the transfers in progress, `sent` is the number of chunks sent, and `send_chunks` sends the chunks
        // `first..end`.
        table outgoing_snapshots(to: replica => upto: u64, sent: u64, state: Image, members: Members);
        event acked_chunks(r, n => max(at / piece_bytes.max(1))) <= snapshot_ack(r, n, at);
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
        // Drop a snapshot whose receiver has stopped asking for chunks.
        timer send_timeout(to: replica, sent: u64) after 10s while outgoing_snapshots(to, _, sent, ..);
        outgoing_snapshots(r, ..) <- send_timeout(r, _);

        // --- Catch-up: receive a snapshot ---
        // `incoming_snapshot` is the current transfer and the bytes received. `receiving_snapshot` holds while it is
        // incomplete and still useful, and `receive_timeout` abandons it after five seconds without progress.
        var incoming_snapshot(of: SnapshotId, received: u64) = (SnapshotId::default(), 0);
        view receiving_snapshot(received) <= incoming_snapshot(of, received), kv.next(next),
            if received < of.2 && of.1 > next;
        timer receive_timeout(received: u64) after 5s while receiving_snapshot(received);
        incoming_snapshot(SnapshotId::default(), 0) <+ receive_timeout(_), !next_chunk(_);
        // `usable_chunk`: a chunk that starts a transfer, or continues the current one. Of several snapshots, the last
        // to start wins. Of several offers, the first wins: an offer (an empty chunk) is usable only if the `current`
        // transfer is complete, or covers no unexecuted slot.
        event usable_chunk(of, at, bytes, m) <= snapshot_chunk(of, at, bytes, m),
            old incoming_snapshot(current, received), kv.next(next),
            if of.1 > next && (at == 0 || current == of && at == received),
            if !bytes.is_empty() || received == current.2 || current.1 <= next;
        table early_chunks(of: SnapshotId, at: u64 => piece: (Bytes, Members)); // arrived out of order
        early_chunks(of, at, max((bytes, m))) <+ snapshot_chunk(of, at, bytes, m),
            old incoming_snapshot(of, received), if at > received;
        // After each chunk, continue with its successor if that has already arrived.
        usable_chunk(of, received, bytes, m) <= load_chunk(..), old incoming_snapshot(of, received),
            early_chunks(of, received, (bytes, m));
        early_chunks(..) <- progress_timer(), !receiving_snapshot(_);
        // Load one chunk per tick. `p` is (snapshot id, byte offset, bytes, members), so `p.0.0` is the sender and
        // `p.0.2` the snapshot's length.
        event next_chunk(max((of, at, bytes, m))) <= usable_chunk(of, at, bytes, m);
        on next_chunk(p), let end = p.1 + p.2.len() as u64 {
            early_chunks(of, at, _) <- early_chunks(of, at, _), if p.1 == 0 || at < end;
            incoming_snapshot(p.0, end) <+;
            snapshot_ack(me, p.0.1, end) @ p.0.0 <~ if end < p.0.2;
            latest(p.3) <= if end >= p.0.2;
            load_chunk(p.0, p.1, p.2) <+;            // next tick: `members` must be set before later slots run
        }
        event load_chunk(of: SnapshotId, at: u64, bytes: Bytes);
        kv.part(of.1, of.2, at, bytes) <= load_chunk(of, at, bytes);
        // The snapshot is complete, and execution continues at the slot after it.
        event snapshot_installed(of.1) <= load_chunk(of, at, bytes), if at + bytes.len() as u64 >= of.2;
        on snapshot_installed(n) {
            log(slot, _) <- log(slot, _), if slot < n;
            changes(slot, _) <- changes(slot, _), if slot < n;
        }

        // --- Reads: request a read index ---
        // One request to the leader (`open_batch`) is in flight at a time, and `read_index_timer` retries it. It serves
        // the reads that arrived before it was first sent (`batched_reads`). Later reads wait in `queued_reads`.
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
            queued_reads(_, _) <-;
        }
        read_index_request(me, id) @ p <~ read_index_timer(id), proposer(p);

        // --- Reads: confirm and respond ---
        // The read index is valid once a majority of acceptors has confirmed the leader's ballot.
        table confirmations(id: Id, ballot: Ballot, upto: u64, by: acceptor);
        confirmations(id, b, n, a) <= read_index_confirmed(id, b, n, a), open_batch(id);
        use module quorum(confirmations, acceptor, (id, b, upto), confirmed_by_quorum,
                enough = b.3) as confirming;
        event read_index_known(id, min(n)) <= new confirmed_by_quorum(id, _, n);
        table read_index(id: Id => upto: u64);       // respond once all slots below `upto` are executed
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
        // `kv.answer` also carries the responses to `submit` that `omitted_response` asked for. Those are not reads.
        reply read(req, out) <~ kv.answer(_, Some((req, out))), !omitted_response(req, _);
        refuse read(req, String::from("this command may change something: submit it")) <~
            kv.answer(Some((req, _)), None), !omitted_response(req, _);

        // A leader that died may have named a read index that the log never reaches. So if execution stalls below the
        // index (`awaiting_execution`), queue the reads again. The leader's `progress_check` handles the case that the
        // last `chosen` was lost.
        view awaiting_execution(id, next) <= read_index(id, n), kv.next(next), if n > next;
        timer read_timeout(id: Id, next: u64) every election_timeout * 8 while awaiting_execution(id, next);
        on read_timeout(id, _) {
            queued_reads(req, c) <= batched_reads(id, req, c);
            batched_reads(id, ..) <-;
            read_index(id, _) <-;
        }
    }

    // Agreement: no two replicas learn different values for one slot.
    never disagree(slot) <= log(slot, v) at _, log(slot, w) at _, if v != w;
}
