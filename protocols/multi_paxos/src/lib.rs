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
//! - A ballot *leads* from the moment at which a majority of acceptors holds it as their promise.
//! - The *floor* is a slot below which a majority of replicas has durably executed everything. Acceptors discard votes
//!   below it, and a replica that lacks those slots fetches them from another replica.
//! - A *configuration* (`Members`) is the set of acceptors and replicas that vote. Its first slot identifies it.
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
//! `docs/internals/protocols.md` has the safety arguments for the last three, and the one case that they do not cover.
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
mod replicate;

/// The size of a majority of `members`.
pub fn majority<A>(members: &[A]) -> u64 {
    members.len() as u64 / 2 + 1
}

/// The members after one reconfiguration step. If `count` is true, the first of `named` that is not in `now` joins.
/// Otherwise the first of `named` that is in `now` leaves.
pub fn toward<A: Copy + PartialEq>(now: &[A], named: &[A], count: bool) -> Vec<A> {
    let next = named.iter().find(|a| now.contains(a) != count);
    now.iter().filter(|a| Some(*a) != next).chain(next.filter(|_| count)).copied().collect()
}

/// Whether the service stays available if the members change from `now` to `next`, given the live nodes `there`.
///
/// A majority of `next` must be live, and so must a joining node. A dead one would enlarge the quorum, so that one more
/// lost disk could stop the service for good.
pub fn bears<A: PartialEq>(now: &[A], next: &[A], there: &[A]) -> bool {
    let away: Vec<&A> = next.iter().filter(|a| !there.contains(a)).collect();
    2 * away.len() < next.len() && away.iter().all(|a| now.contains(a))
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
    use crate::{bears, majority, nth_largest, toward};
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
    type Offer = (replica, u64, u64);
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
    // Asks whether the acceptor still holds its promise. `round` numbers these checks; it is not a ballot's round.
    message remember(ballot: Ballot, round: u64) to acceptor;
    // The promise still holds. With `round` 0, this is instead the response to `probe`.
    message remembered(ballot: Ballot, round: u64, by: acceptor) to proposer;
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
    message outbid(ballot: Ballot) to proposer;

    // --- Leader election ---
    message heartbeat(ballot: Ballot, beat: u64) to proposer;
    // Tells all proposers that a live leader lost its ballot, so the election timeout may be too short.
    message deposed(ballot: Ballot) to proposer;
    // The leader's heartbeat to acceptors.
    message alive(beat: Beat) to acceptor;
    // Pre-vote. On `misses(beat)`, a proposer sends `canvass` to the voting acceptors. Each forwards a later heartbeat,
    // or agrees with `vacant`. `deserted(beat)` holds once a majority agrees.
    use module pre_vote(proposer, acceptor, Beat, heartbeat, witnessed, misses, deserted, asks = voter,
            enough = members[].map_or(1, |now| majority(&now.1)), abstains = abstains, canvass = canvass,
            vacant = vacant);
    // `timeout(delay)` is the current election timeout: `election_timeout`, doubled after repeated `deposed`.
    use module backoff(proposer, Ballot, deposed, timeout, least = election_timeout);

    // --- Learning and catch-up ---
    message chosen(slot: u64, value: Value) to replica;
    // A replica has durably executed all slots below `upto`. `progress` tells its peers, and `pace` the proposers.
    message progress(by: replica, upto: u64) to replica;
    message pace(by: replica, upto: u64, members: Members) to proposer;
    // Asks a peer for the chosen values from slot `from` on.
    message fetch(by: replica, from: u64) to replica;
    // No replica knows the value of `slot`. Asks the leader to run phase 1 again.
    message relearn(slot: u64) to proposer;
    // The snapshot chunk at byte offset `at`. An empty chunk only offers a snapshot.
    message part(of: Offer, at: u64, bytes: Bytes, members: Members) to replica;
    // Acknowledges a snapshot up to byte `at`, and asks for more. With `at` 0, accepts an offer.
    message go_on(by: replica, upto: u64, at: u64) to replica;

    // --- Forwarding ---
    // A command that another proposer forwards to the leader. `once`: a tick sends at most one copy.
    message again(req: Req, command: Command) to proposer, once;

    // --- Recovery from a lost disk ---
    // A node has lost its disk. `life` is a unique id of that loss.
    message forgot(life: Id) to proposer;
    // The leader's responses: the node has recovered once its floor (acceptor) or its execution (replica) reaches
    // `upto`. An acceptor then promises `ballot`.
    message rejoin(life: Id, ballot: Ballot, upto: u64) to acceptor;
    message resume(life: Id, upto: u64) to replica;

    // --- Reads ---
    // Evaluates a read-only command without a slot.
    request read(command: Command) -> (outcome: Outcome) else String at replica, resend, early;
    // Asks the leader for a read index. `question` identifies a batch of reads.
    message inquire(by: replica, question: Id) to proposer;
    // The leader names the read index `upto`, and asks an acceptor to confirm its ballot to the replica `by`.
    message confirm(ballot: Ballot, upto: u64, by: replica, question: Id) to acceptor;
    message confirmed(question: Id, ballot: Ballot, upto: u64, by: acceptor) to replica;

    // --- Reconfiguration ---
    // Adds (`count` is true) or removes these voting members. Returns the resulting configuration.
    /// Has these count from now on, or no longer. The answer says who does.
    request membership(acceptors: Vec<acceptor>, replicas: Vec<replica>, count: bool)
        -> (acceptors: Vec<acceptor>, replicas: Vec<replica>) else String at proposer, resend;

    at acceptor {
        // --- Durable state ---
        durable var promised(ballot: Max<Ballot>);
        durable var floor(slot: Max<u64>);           // a majority of replicas has durably executed all lower slots
        durable table voted(slot: u64 => ballot: Ballot, value: Value);

        // --- Phase 1: promise ---
        // Only these rules and recovery raise the promise. Phase 2 just reads it, so slots are independent of each
        // other and can be partitioned. `bid` is a ballot that asks for a promise.
        event bid(b) <= phase1a(b);
        bid(b) <= adopt(b, _);                       // for acceptors that missed phase 1
        promised(b) <= bid(b), !absent(_);
        outbid(top) @ b.2 <~ bid(b), promised(top), if b < top;

        // Pre-vote: record the latest heartbeat. An acceptor that is recovering its disk (`absent`) abstains.
        witnessed(beat) <= alive(beat);
        abstains() <= absent(_);

        // A ballot gets a `phase1b` only once, in the tick that raises the promise to it. Each earlier vote is a
        // separate message, and their count tells the proposer when it has them all.
        event raised(b) <= phase1a(b), promised(b), old promised(p), if p < b;
        event report(b, slot, vb, v) <= raised(b), voted(slot, vb, v);
        event reports(b => count(slot)) <= report(b, slot, _, _);
        old_vote(b, me, slot, vb, v) @ b.2 <~ report(b, slot, vb, v);
        phase1b(b, me, low, reports[b].unwrap_or(0)) @ b.2 <~ raised(b), floor(low);
        remembered(b, n, me) @ b.2 <~ remember(b, n), promised(b);
        // Respond to a health check if able to vote. The probe carries a floor for the sake of rewrites that partition
        // the votes by slot. A floor must reach every partition, so the response then shows that all of them are up.
        on probe(b, low) {
            floor(low) <=;
            remembered(b, 0, me) @ b.2 <~ !absent(_);
        }
        // Reads: confirm to the replica that the leader's ballot is still the promised one.
        confirmed(q, b, n, me) @ r <~ confirm(b, n, r, q), promised(b);

        // --- Recovery from a lost disk ---
        // An acceptor is `absent` from the loss of its disk (`lost`) until it has recovered (`back`). Meanwhile it
        // promises nothing, and so cannot vote.
        durable table lost(life: Id);
        durable table back(life: Id);
        lost(unique()) <= replaced();
        view absent(life) <= lost(life), !back(life);
        view alarm(why: String);
        // Alarm: still recovering, which needs a majority of the voting acceptors without this one.
        alarm(String::from("it was replaced, and is recovering its votes: it needs a leader and a majority of the other voting acceptors, so start those that are down")) <=
            absent(_);
        timer recall(life: Id) every 100ms..1s while absent(life);
        forgot(life) @ p <~ recall(life), proposer(p);
        // Rejoin once the floor is above every slot that the lost votes may have helped to choose.
        event rejoined(life, b) <= rejoin(life, b, high), lost(life), floor(low), if low >= high;
        back(life) <= rejoined(life, _);
        promised(b) <= rejoined(_, b);

        // --- Phase 2: vote ---
        // Vote only in the promised ballot. A vote below the floor is acknowledged, but not stored.
        on phase2a(b, slot, v), promised(b), floor(low) {
            voted(slot, b, v) <+ if slot >= low;
            phase2b(b, slot, me) @ b.2 <~;
        }
        on phase2a(b, slot, _), promised(top), if b < top {
            stale(b, slot) @ b.2 <~;
            outbid(top) @ b.2 <~;
        }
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
        var mine(ballot: Ballot) = Ballot::default(); // the last ballot that this incarnation started
        // The latest heartbeat received, and the number of heartbeats sent.
        var heard(beat: Max<Beat>);
        var beats(n: u64) = 0;
        // `follows`: the latest heartbeat is from the highest ballot. `doubts`: that ballot has sent none yet.
        view follows(beat) <= heard(beat), top(t), if beat.0 == t;
        view doubts(t) <= heard(beat), top(t), if beat.0 != t;
        // Lengthen the election timeout if a live leader is replaced before its first progress check (`audit`). Load is
        // then delaying the heartbeats, and each election adds to the load.
        deposed(b) @ p <~ new top(t), if t.2 != me, old leading(b), !stood(b, ..), proposer(p);
        // Also lengthen it if a leader steps down with large commands in flight, although a majority of replicas still
        // sends it progress reports. The next leader must send those commands again.
        event pacers(b => count(r)) <= yields(b), paced(r);
        deposed(b) @ p <~ pacers(b, n), members(m), if n >= majority(&m.2), long(_, b, _), proposer(p);
        // The election timer. Each new heartbeat restarts it.
        timer election(beat: Beat) every delay..election_timeout * 12 jitter 100ms while follows(beat),
            timeout(delay);
        // `silence` is the election timer for a ballot that has sent no heartbeat yet. Phase 1 takes longer the more
        // votes there are to report, so each consecutive failed ballot (`attempts`) gives the next one more time.
        var attempts(n: u64) = 0;
        attempts(n + 1) <+ new doubts(t), top(t), attempts(n), if n < 5;
        attempts(0) <+ new follows(_), attempts(n), if n > 0;
        timer silence(top: Ballot) every election_timeout * (4u32 << n.saturating_sub(1)) jitter 300ms
            while doubts(top), attempts(n);
        // The heartbeat timer.
        timer pulse(b: Ballot) every 50ms while leading(b);
        // This proposer owns the highest ballot: it is a candidate or the leader.
        view running(b) <= mine(b), top(b), if b.2 == me && b.1 > 0;

        // --- Leader election: heartbeats ---
        // A leader receives its own heartbeats, so its election timer does not fire. After it steps down (`gave_way`),
        // it sends them only to itself.
        heard((b, n)) <= heartbeat(b, n);
        top(b) <= heartbeat(b, _);
        top(b) <= outbid(b);
        on pulse(b), beats(n) {
            heartbeat(b, n) @ p <~ proposer(p), if p == me || gave_way[] != Some(b);
            alive((b, n)) @ a <~ acceptor(a), if gave_way[] != Some(b);
            beats(n + 1) <+;
        }

        // --- Leader election: pre-vote and candidacy ---
        // `misses` starts a pre-vote, unless a heartbeat arrives in the same tick: then this proposer itself was
        // delayed. A proposer that knows a ballot but has not heard its leader, as after a restart, waits for the
        // longer `silence`.
        event misses(beat) <= election(beat), !heartbeat(..);
        misses((t, 0)) <= silence(t);
        // A majority of the voting acceptors must miss the leader too, so a partitioned proposer cannot depose it.
        view voter(who: acceptor);
        voter(a) <= members(m), for a in m.1;
        // `free`: the pre-vote succeeded, and is not outdated. `stand(t)`: start a ballot above `t`.
        event free(t, beat) <= new deserted(since), old top(t), heard(beat), if since == beat.max((t, 0));
        event stand(t) <= free(t, beat), if beat.0 == t;
        // The ballot `t` has sent no heartbeat. If another proposer owns `t`, that proposer may already have started
        // the next round without this one hearing of it. So skip one round number, to outbid that ballot too.
        stand((t.0, t.1 + u64::from(t.2 != me), t.2, t.3)) <= free(t, beat), if beat.0 != t, !nearly(t);
        // `nearly`: this proposer's ballot is receiving earlier votes. Pre-vote responses may have been queued behind
        // those votes, and are no reason to abandon the ballot.
        table nearly(ballot: Ballot);
        nearly(b) <= phase1b(b, _, _, n), if n > 0;
        nearly(_) <- silence(_);
        nearly(_) <- pulse(_);
        // For the alarm only: `unled` is a heartbeat that had no successor for four election timeouts.
        timer forlorn(beat: Beat) after election_timeout * 4 while follows(beat), members(m),
            if !m.1.is_empty();
        table unled(=> since: Beat);
        unled(beat) <+ forlorn(beat);
        // A leader also starts a new ballot in four cases:
        // 1. A replica needs a value again. Some replica must have reported progress (`paced`). Otherwise a recovering
        //    replica, which reports none, could restart phase 1 so often that no ballot would last until its `audit`.
        // 2. A node reports a lost disk that was unknown when the ballot started.
        // 3. The leader stepped down, and no other proposer took over.
        // 4. A new configuration has become active.
        stand(t) <= relearn(_), old leading(_), old paced(_), old top(t);
        stand(t) <= forgot(life), old leading(b), !old losses(b, life), old top(t);
        stand(t) <= retry(b), old top(t), if t == b;
        stand(t) <= pulse(b), members(m), if b.0 < m.0, old top(t);

        // --- Phase 1: prepare ---
        // Start one ballot, however many reasons there are, and send one `phase1a` to each voting acceptor.
        event campaign(max((m.0, t.1 + 1, me, majority(&m.1)))) <= stand(t), members(m),
            if t.0 <= m.0 && !m.1.is_empty();
        on campaign(b), members(m) {
            top(b) <=;
            mine(b) <+;
            phase1a(b) @ a <~ for a in m.1;
        }
        // Each heartbeat also spreads the ballot and the floor.
        adopt(b, low) @ a <~ pulse(b), settled(low), members(m), if m.0 == b.0, for a in m.1;

        // --- Phase 1: collect promises ---
        // `past` holds the reported votes. A promise is complete (`whole`) once all the votes that it announced have
        // arrived. `quorum` has the number of complete promises, and their highest floor.
        table promise(ballot: Ballot, by: acceptor => floor: u64, votes: u64);
        table past(ballot: Ballot, by: acceptor, slot: u64 => voted: Ballot, value: Value);
        promise(b, a, low, n) <= phase1b(b, a, low, n), running(b);
        past(b, a, slot, vb, v) <= old_vote(b, a, slot, vb, v), running(b);
        view arrived(b, a => count(slot)) <= past(b, a, slot, _, _);
        view whole(b, a, low) <= promise(b, a, low, n), if arrived[b, a].unwrap_or(0) == n;
        view quorum(b => count(a), max(low)) <= whole(b, a, low);

        // --- Phase 1: confirm promises ---
        // An acceptor may have lost its disk since it promised. So once a majority has promised (`elected`), ask those
        // acceptors whether they still hold the promise. Each further promise starts a new round of this check. The
        // proposer is `leading` once a majority confirms in the same round (`sure` counts them).
        view elected(b, n) <= running(b), quorum(b, n, _), if n >= b.3;
        remember(b, n) @ a <~ new (elected(b, n), whole(b, a, _));
        table remembers(ballot: Ballot, round: u64, by: acceptor);
        remembers(b, n, a) <= remembered(b, n, a), running(b);
        view sure(b, n => count(a)) <= remembers(b, n, a), if n > 0;
        view leading(b) <= elected(b, _), sure(b, _, n), if n >= b.3;
        view alarm(why: String);
        // Alarm: this proposer knows of no working leader.
        alarm(String::from("no leader is known: check that a majority of the acceptors and of the replicas are running, reachable and not recovering, and that links and disks keep up with the load")) <=
            leaderless(_);
        view leaderless(b) <= doubts(b), !leading(b);
        leaderless(beat.0) <= unled(beat), follows(beat);
        // For each slot, the reported value with the highest ballot; and the highest reported slot.
        view latest(b, slot => max(vb => v)) <= past(b, _, slot, vb, v);
        view last(b => max(slot)) <= past(b, _, slot, _, _);

        // --- Phase 1: take over the log ---
        // Propose again every value that may have been chosen, and fill the holes with no-ops. Start at the highest
        // reported floor, or at the configuration's first slot if that is higher. `next` is the next free slot.
        event propose(b: Ballot, slot: u64, v: Value);
        var next(ballot: Ballot, slot: u64) = (Ballot::default(), 0);
        on new leading(b), quorum(b, _, floor), let low = floor.max(b.0),
            let high = last[b].map_or(low, |s| low.max(s + 1)) {
            propose(b, slot, latest[b, slot].unwrap_or(Err(None))) <= for slot in low..high;
            long(req, b, slot) <+ for slot in low..high, let Some(Ok((req, c))) = latest[b, slot],
                if c.weight() > long_bytes;
            next(b, high) <+;
            begun(b, high) <=;
        }

        // --- Recovery of nodes that lost their disks ---
        // Respond only with a ballot that started after the loss was known. One ballot serves all known losses.
        table begun(ballot: Ballot => slot: u64);    // the ballot's first slot for new commands
        // `lives`: all reported losses. `losses`: those that were known when a ballot started.
        table lives(life: Id);
        lives(life) <= forgot(life);
        table losses(ballot: Ballot, life: Id);
        losses(b, life) <= campaign(b), lives(life);
        // A non-voting acceptor gets the ballot with quorum size 0. No proposer owns that ballot, which is just below
        // the leader's and above all earlier ones. So the acceptor recovers, but cannot vote.
        on forgot(life), losses(b, life), begun(b, high) {
            rejoin(life, if m.1.contains(&a) { b } else { (b.0, b.1, b.2, 0) }, high) @ a <~ members(m),
                if m.0 == b.0, acceptor(a);
            resume(life, high) @ r <~ replica(r);
        }

        // --- The active configuration and the floor ---
        // `newest` is the latest configuration that any replica reports. It becomes the active one (`members`) once a
        // majority of its replicas has executed all slots below its first.
        var newest(members: Max<Members>);
        newest(m) <= pace(_, _, m);
        durable var members(now: Max<Members>);
        members(m) <= new (newest(m), settled(low), if low >= m.0);
        // `m` also becomes active if a later configuration exists, or if the highest ballot belongs to `m` or a later
        // one. Either proves that another proposer saw a majority of the replicas of `m` catch up. Do not wait to see
        // that again: that proposer may be gone, along with one of those replicas.
        members(m) <= pace(_, _, m), newest(n), old top(t), if m.0 < n.0 || m.0 <= t.0;
        table discord(by: replica);                  // replicas whose deployment file gives other initial members
        discord(r) <= pace(r, _, m), members(now), if m.0 == now.0 && m != now;
        discord(r) <- pace(r, _, m), members(m);
        // Alarm: hosts disagree on the initial configuration, and may have chosen different values.
        alarm(String::from("replicas started with different initial members, and may have chosen different commands: stop them, give all nodes the same `acceptors` and `replicas` under [params], and `replace` all nodes of one side")) <=
            discord(_);
        // Each replica's reported progress. `settled` is the floor, computed from the replicas of `newest`.
        table reached(by: replica, upto: Max<u64>);
        reached(r, n) <= pace(r, n, _);
        view all_reached(m, collect(n)) <= newest(m), reached(r, n), if m.2.contains(&r);
        var settled(slot: Max<u64>);                 // a majority of replicas has durably executed all lower slots
        settled(nth_largest(&ns, majority(&m.2))) <= new all_reached(m, ns);

        // --- Progress check and stepping down ---
        // The leader checks its progress at each `audit`. If the floor is stuck, a `chosen` may have been lost on its
        // way to all replicas, and a new phase 1 will find the value. Or the leader cannot reach the replicas, or a
        // majority of acceptors. So it steps down: it stops its heartbeats, and lets other proposers try first.
        timer audit(b: Ballot) every delay * 8 while leading(b), timeout(delay);
        // The floor and the next free slot at the previous audit.
        var stood(ballot: Ballot, settled: u64, next: u64) = (Ballot::default(), 0, 0);
        stood(b, low, n) <+ audit(b), settled(low), next(b, n);
        // The replicas that reported in this audit period. If clients only read, no slots are outstanding, and missing
        // reports are the only sign that the leader is partitioned from the replicas.
        table paced(by: replica);
        paced(r) <= pace(r, ..);
        paced(_) <- audit(_);
        paced(_) <- campaign(_);
        // The ballot in which this proposer stepped down.
        table gave_way(=> ballot: Ballot);
        // Step down (`yields`) if the floor has not moved although slots were outstanding, or if no replica reported.
        event stalls(b, low) <= audit(b), settled(low), stood(b, low, n), if n > low;
        event yields(b) <= stalls(b, _);
        yields(b) <= audit(b), !paced(_);
        // Also step down if slots are outstanding and no majority of acceptors responded to the last probe (`heeded`
        // counts them). A slow link that is full of retries still makes some progress, but delays the probe too.
        event heeded(b => count(a)) <= audit(b), able(a);
        yields(b) <= audit(b), stood(b, ..), settled(low), next(b, n),
            if n > low && heeded[b].unwrap_or(0) < b.3;
        gave_way(b) <+ yields(b);
        // Run for election again if no other proposer takes over.
        timer retry(b: Ballot) after delay * 2 while gave_way(b), timeout(delay);
        // `stalled` is the floor at which progress stopped. It outlives the ballot, since the next leader may do no
        // better. It is cleared once a ballot `lasts` for three audit periods, and so has passed at least two audits.
        table stalled(=> settled: u64);
        stalled(low) <+ stalls(_, low);
        timer lasts(b: Ballot) after delay * 24 while top(b), stalled(_), timeout(delay);
        stalled(_) <- lasts(_);
        // Alarm: the floor is still where it stalled.
        alarm(String::from("no majority of replicas executes commands, so clients wait or soon will: check that the replicas are reachable, that their links and disks keep up, and that their data directories are not older than the acceptors'")) <=
            stalled(low), settled(low);

        // --- Admitting commands ---
        // A leader is `serving` after phase 1, while it is less than `window` slots ahead of the floor. Commands that
        // reach a proposer that is not serving are queued in `waiting`. A follower keeps them until the next heartbeat:
        // if the leader is dead, the follower may take over and already has them.
        view serving(b) <= running(b), next(b, n), settled(low), if n < low.saturating_add(window.max(1));
        // A value to propose that is not a `submit` of this tick: a forwarded or queued command, or a reconfiguration.
        event ready(req: Req, v: Value);
        ready(req, Ok((req, c))) <= again(req, c), serving(_);
        table waiting(req: Req => command: Command);
        view backlog(bytes: u64);
        backlog(sum(c.weight())) <= waiting(_, c);
        waiting(req, c) <= submit(req, c), !serving(_), !old crowded(_);
        // If the queue is full (`crowded`), redirect the client, even to this proposer: the client then retries later.
        redirect submit(req, b.2) <~ submit(req, _), !serving(_), old crowded(_), top(b);
        view crowded(bytes) <= backlog(bytes), if bytes > keep_bytes;
        on new (waiting(req, c), serving(_)) {
            ready(req, Ok((req, c))) <=;
            waiting(req, _) <-;
        }
        // On a heartbeat from another leader, redirect the queued commands, and forward them too.
        on heartbeat(b, _), top(b), if b.2 != me, waiting(req, c) {
            redirect submit(req, b.2) <~;
            again(req, c) @ b.2 <~;                  // the client may be unable to reach the leader
            waiting(req, _) <-;
            handed(b.2, n) <+ furthest(n);
        }

        // --- Replacing a leader that receives no commands ---
        // A leader's heartbeats may arrive although large commands do not reach it. So a proposer that has forwarded
        // commands (`handed`) watches the highest progress of any replica (`furthest`). If that does not move for six
        // timeouts, it marks the leader as `deaf`, and runs for election at the next report without progress.
        var furthest(slot: Max<u64>);
        furthest(n) <= pace(_, n, _);
        view ruler(t.2) <= top(t);                   // the leader; its further ballots do not restart the timer
        table handed(=> to: proposer, furthest: u64);
        timer unserved(to: proposer, slot: u64) after delay * 6 while handed(to, slot), ruler(to),
            furthest(slot), timeout(delay);
        table deaf(=> leader: proposer, furthest: u64);
        deaf(p, n) <+ unserved(p, n), ruler(p);
        stand(t) <= pace(_, n, _), furthest(n), old top(t), deaf(p, n), if t.2 == p;
        on new ruler(p) {
            handed(q, _) <- handed(q, _), if q != p;
            deaf(..) <-;
        }

        // --- Assigning slots ---
        // Number this tick's requests from 0, and propose them in consecutive slots.
        event taken(req) <= submit(req, _), serving(_); // ids only, to avoid copying large commands
        taken(req) <= ready(req, _);
        event assign(index(req), req) <= taken(req);
        on assign(i, req), next(b, n) {
            propose(b, n + i, Ok((req, c))) <= submit(req, c), !long(req, b, _);
            propose(b, n + i, v) <= ready(req, v), !long(req, b, _);
            propose(b, n + i, Err(None)) <= long(req, b, _); // a no-op, so that a forwarding proposer sees progress
        }
        // `long` tracks commands above `long_bytes` until the floor passes their slots. A retry of such a command is
        // not broadcast again in the same ballot. `weighs` marks this tick's large commands.
        table long(req: Req, ballot: Ballot, slot: u64);
        event weighs(req) <= submit(req, c), if c.weight() > long_bytes;
        weighs(req) <= ready(req, Ok((_, c))), if c.weight() > long_bytes;
        long(req, b, n + i) <+ weighs(req), assign(i, req), next(b, n), !long(req, b, _);
        long(req, b, slot) <- pace(..), settled(low), long(req, b, slot), if slot < low;
        event assigned(max(i)) <= assign(i, _);
        next(b, n + i + 1) <+ assigned(i), next(b, n);

        // --- Reconfiguration ---
        // `wishes` queues the `membership` requests, and `turn` is the one in progress. It advances by one acceptor and
        // one replica at a time. Each step waits until the previous configuration is active.
        table wishes(req: Req => acceptors: Vec<acceptor>, replicas: Vec<replica>, count: bool);
        // The request may name only instances that the deployment has. The refusal calls these instances "seats".
        event possible(req) <= membership(req, a, r, _),
            if a.iter().max() <= Some(&acceptor.at(acceptor.len() - 1)),
            if r.iter().max() <= Some(&replica.at(replica.len() - 1));
        refuse membership(req, String::from("the deployment has no such seats")) <~ membership(req, ..),
            !possible(req);
        wishes(req, a, r, c) <= membership(req, a, r, c), possible(req);
        view turn(min(req)) <= wishes(req, ..);
        // The live nodes: acceptors that responded to the last probe (`there`), and replicas that reported (`pacing`).
        view there(b, collect(a)) <= remembers(b, 0, a);
        table reporting(by: replica);
        reporting(r) <= pace(r, ..);
        view pacing(collect(r)) <= reporting(r);
        on new (turn(_), running(b)) {               // nodes that were live before the request may be down
            remembers(b, 0, _) <-;
            reporting(_) <-;
        }
        timer step(req: Req) every 100ms while turn(req);
        // `to` is the configuration after the next step. `few`: it would have fewer than `fewest` members in a role.
        on step(req), wishes(req, a, r, c), serving(b), members(m), newest(n), if m.0 == b.0 && n.0 <= m.0,
            let to = (m.0, toward(&m.1, &a, c), toward(&m.2, &r, c)),
            let few = to.1.len() < m.1.len().min(fewest as usize)
            || to.2.len() < m.2.len().min(fewest as usize) {
            // Propose it only if a majority of its members has just responded. Otherwise no ballot might ever lead
            // again.
            ready(req, Err(Some(to))) <= there(b, all), pacing(rs), if to != m && !few,
                if bears(&m.1, &to.1, &all) && bears(&m.2, &to.2, &rs);
            remembers(b, 0, _) <-;
            probe(b, low) @ x <~ settled(low), for x in to.1, if to != m;
            reply membership(req, m.1, m.2) <~ if to == m;
            refuse membership(req,
                    format!("at least {fewest} of each role must count: add another one first")) <~ if few;
            wishes(req, ..) <- if to == m || few;
        }
        // Abort a request (`vain`) after ten seconds, or when the leader steps down. A redirect in that case could pass
        // the request from leader to leader forever.
        timer patience(req: Req) after 10s while wishes(req, ..);
        event vain(req) <= patience(req);
        vain(req) <= yields(_), wishes(req, ..);
        on vain(req) {
            refuse membership(req,
                    String::from("too few of those who were to decide are there, or have caught up: start them; with a majority of the members running, remove who is down before anybody joins")) <~;
            wishes(req, ..) <-;
        }
        on heartbeat(b, _), top(b), if b.2 != me, wishes(req, ..) {
            redirect membership(req, b.2) <~;
            wishes(req, ..) <-;
        }

        // --- Warnings for `anabranch status` ---
        // Only the leader can see that the running nodes differ from the voting members. At each audit it probes all
        // acceptors; `able` holds those that could vote. `amiss` holds the last audit's warnings. In their texts, a
        // node "counts" if it is a voting member.
        table able(by: acceptor);
        able(a) <= remembered(_, 0, a);
        able(_) <- audit(_);
        probe(b, low) @ a <~ audit(b), settled(low), acceptor(a);
        table amiss(ballot: Ballot, why: String);
        amiss(..) <- audit(_);
        on audit(b), stood(b, ..), members(m) {
            amiss(b,
                    format!("acceptor.{} is a voting member, but does not vote: start it, fix its link to this node, or `member remove` it",
                    a.index())) <+ for a in m.1, !able(a);
            amiss(b,
                    format!("replica.{} is a voting member, but does not report: start it, fix its link to this node, or `member remove` it",
                    r.index())) <+ for r in m.2, !paced(r);
            amiss(b,
                    format!("acceptor.{} runs, but is not a voting member: `member add` or `remove` it",
                    a.index())) <+ able(a), if !m.1.contains(&a);
            amiss(b,
                    format!("replica.{} runs, but is not a voting member: `member add` or `remove` it",
                    r.index())) <+ paced(r), if !m.2.contains(&r);
        }
        view warning(why: String);
        warning(why) <= amiss(b, why), leading(b);
        warning(format!("a change of members, and all later ones, wait for a majority of the replicas {:?}: start them, or `replace` those that are lost",
                n.2.iter().map(|r| r.index()).collect::<Vec<_>>())) <= newest(n), members(m), if n.0 > m.0;
        warning(String::from("only two acceptors or replicas are voting members, so neither may fail: add a third")) <=
            leading(_), members(m), if m.1.len() == 2 || m.2.len() == 2;

        // --- Reads: name the read index ---
        // A reading replica must first execute all slots below the leader's next free slot `n`. That is enough if no higher
        // ballot leads, which the acceptors confirm directly to the replica.
        confirm(b, n, r, q) @ a <~ inquire(r, q), running(b), next(b, n), acceptor(a);

        // --- Phase 2: propose and count votes ---
        // Each proposal is independent. It stays in `open`, under its ballot and slot, until it is chosen or rejected.
        // `push` is its retry timer.
        table open(ballot: Ballot, slot: u64 => value: Value);
        table accepts(ballot: Ballot, slot: u64, by: acceptor);
        timer push(b: Ballot, slot: u64) every 200ms..2s while open(b, slot, _);
        on propose(b, slot, v) {
            open(b, slot, v) <=;
            phase2a(b, slot, v) @ a <~ acceptor(a);
        }
        // A `poll` follows the value on the same connection. If its response arrives before the vote, the value or the
        // vote was lost. Only then resend the value.
        poll(b, slot) @ a <~ push(b, slot), acceptor(a), !accepts(b, slot, a);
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
            forget promise(o, ..) <- promise(o, ..), if o < b;
            forget past(o, ..) <- past(o, ..), if o < b;
            forget remembers(o, ..) <- remembers(o, ..), if o < b;
            forget begun(o, ..) <- begun(o, ..), if o < b;
            forget losses(o, ..) <- losses(o, ..), if o < b;
        }
    }

    at replica {
        // --- Execution ---
        // The state machine executes slots in order, and `kv.next` is its first unexecuted slot. `Sessions`
        // deduplicates retries.
        durable replicated machine kv(slot: u64, taken: Option<(Req, Command)>)
            -> (done: Option<(Req, Outcome)>) = Sessions<KvStore>;
        // Recent chosen values, for lagging peers. The table is volatile, since the state machine already writes each
        // command to disk. After a restart, lagging peers get a snapshot instead.
        table log(slot: u64 => value: Value);           // two values for one slot violate the key, and stop the node
        durable table changes(slot: u64 => to: Members); // chosen reconfigurations, until they are executed
        // The timer for progress reports.
        timer gossip every 100ms;

        on chosen(slot, v), old kv.next(n), if slot >= n {
            log(slot, v) <=;
            changes(slot, to) <= let Err(Some(to)) = v;
            kv(slot, match v { Ok(taken) => Some(taken), Err(_) => None }) <= if slot - n < at_once.max(1);
        }
        // A tick keeps all its outputs in memory, and the node handles no messages while it runs. So a tick executes at
        // most `at_once` slots. The replica sends later slots to itself again when they come within that range, also
        // after a snapshot (`jump`).
        chosen(later, v) @ me <~ kv.done(slot, _), let Some(later) = slot.checked_add(at_once.max(1)),
            log(later, v);
        chosen(slot, v) @ me <~ jump(n), log(slot, v), if slot >= n && slot - n < at_once.max(1);

        // --- Trimming the log ---
        // Keep the last `keep` executed slots. `weight` is the size of the log's commands, in bytes.
        log(old, _) <- kv.done(slot, _), let Some(old) = slot.checked_sub(keep);
        view weight(bytes: u64);
        weight(sum(v.as_ref().map_or(0, |taken| taken.1.weight()))) <= log(_, v);
        view oldest(min(slot)) <= log(slot, _);
        // While the log exceeds `keep_bytes` (`heavy`), drop the oldest executed slots, a sixteenth at a time.
        view heavy(low, n) <= weight(bytes), if bytes > keep_bytes, oldest(low), kv.next(n), if low < n;
        log(slot, _) <- new heavy(low, n), for slot in low..low + 1 + (n - low) / 16;
        // A replica that executes more slowly than commands arrive accumulates unexecuted slots. It is `swamped` if the
        // log exceeds twice `keep_bytes` (`excess`) and grew between two reviews. It then drops slots that a peer has
        // already executed, and later catches up from that peer.
        view excess(bytes) <= weight(bytes), if bytes / 2 > keep_bytes;
        timer review every election_timeout * 20 while excess(_), !comes(_);
        var reviewed(bytes: u64) = u64::MAX;
        reviewed(bytes) <+ review(), old excess(bytes);
        reviewed(u64::MAX) <+ gossip(), !old excess(_);
        reviewed(u64::MAX) <+ gossip(), old comes(_), !review();
        event swamped(max(n)) <= review(), old excess(bytes), reviewed(before), if bytes > before,
            others(_, n);
        log(slot, _) <- swamped(done), kv.next(n), log(slot, _), if slot >= n + at_once.max(1) && slot < done;

        // --- Executing reconfigurations ---
        // `members` is the `latest` executed configuration, or else the initial one from the parameters. If several
        // changes replace the same configuration, only the first in the log takes effect.
        durable var latest(members: Max<Members>);
        latest(m) <= gossip(), old members(m);       // makes the initial configuration durable too
        view members(if !m.1.is_empty() { m } else {
                (0, (0..acceptors.min(acceptor.len())).map(|i| acceptor.at(i)).collect(),
                (0..replicas.min(replica.len())).map(|i| replica.at(i)).collect())
            }) <= latest(m);
        event changed(of: u64 => to: Members);
        changed(of, min((slot + 1, a, r))) <= kv.done(slot, None), changes(slot, to), let (of, a, r) = to,
            old members(m), if of >= m.0;
        changes(slot, _) <- kv.done(slot, None);
        latest(m) <= changed(_, m);

        // --- Progress reports ---
        // A replica that is recovering its disk reports nothing.
        event told(n) <= gossip(), kv.next(n), !lost(_);
        progress(me, n) @ r <~ told(n), replica(r), if r != me;
        pace(me, n, m) @ p <~ told(n), members(m), proposer(p);

        // --- Recovery from a lost disk ---
        // `lost` holds until the replica has executed again every slot that it may have reported before the loss.
        // `recall` is the retry timer.
        use module retry((life: Id), lost, recall, recovered, pause = 100ms, longest = 1s);
        lost(unique()) <= replaced();
        forgot(life) @ p <~ recall(life), proposer(p);
        event recovered(life) <= resume(life, high), kv.next(n), if n >= high;
        view alarm(why: String);
        // Alarm: still recovering, which needs a peer with the full state.
        alarm(String::from("it was replaced, and waits for a snapshot from another replica: start the other replicas, or restore a backup if none has the full state")) <=
            lost(_);

        // --- Responding to clients ---
        // Replicas take turns: `replica.of(slot)` responds. A peer is `late`, and may be dead, if it is still below
        // the slot at which this replica was three reports ago (`past`). `answers(r)`: this replica responds for `r`'s
        // slots. `others` is the progress that each peer has reported.
        table others(by: replica, upto: Max<u64>);
        others(r, n) <= progress(r, n);
        var past(older: u64, old: u64, last: u64) = (0, 0, 0);
        past(b, c, n) <+ gossip(), past(_, b, c), kv.next(n);
        event lags(r) <= gossip(), past(n, ..), replica(r), if r != me && others[r].unwrap_or(0) < n;
        table late(by: replica);
        late(r) <= lags(r);
        late(r) <- gossip(), late(r), !lags(r);
        view answers(r) <= replica(r), if r == me;
        answers(r) <= late(r);
        reply submit(req, out) <~ kv.done(slot, Some((req, out))), let r = replica.of(slot), answers(r);
        // When a peer becomes late, send the responses that it may have omitted (`owed`), from the record in
        // `Sessions`.
        event missed(r) <= new late(r);
        event owed(req: Req, command: Command);
        owed(req, c) <= missed(r), others(r, n), kv.next(m), for slot in n.max(m.saturating_sub(keep))..m,
            log(slot, Ok((req, c))), if replica.of(slot) == r;
        kv.ask(Some((req, c))) <= owed(req, c);
        reply submit(req, out) <~ kv.answer(_, Some((req, out))), owed(req, _);

        // --- Catch-up: fetch missing slots ---
        // A replica that is `behind` and makes no progress (`stuck`) asks a random peer that is ahead. The peer sends
        // the slots, or a snapshot if it has trimmed them.
        view behind(here) <= kv.next(here), others(_, n), if n > here;
        var newest(slot: Max<u64>);
        newest(max(slot)) <= chosen(slot, _);
        behind(here) <= kv.next(here), newest(s), if s > here;
        timer stuck(here: u64) every 200ms..5s while behind(here), !comes(_);
        event ask(here, choose(r)) <= stuck(here), others(r, n), if n > here;
        fetch(me, here) @ r <~ ask(here, r);
        // A replica is `fresh` from its start until its execution advances between two progress reports. If it is stuck
        // while fresh and no peer is ahead, the `chosen` was lost, and a new phase 1 finds the value. At other times
        // the message is more likely in flight, so leave that case to the leader's audit.
        var fresh(is: bool) = true;
        fresh(false) <+ gossip(), past(_, before, last), if 0 < before && before < last;
        relearn(here) @ p <~ stuck(here), !ask(here, _), fresh(true), proposer(p);
        // Do not resend slots (`covered`) while the peer makes progress: a slow link would fill up with copies. `sent`
        // expires if the peer is `idle`.
        table sent(to: replica, upto: u64);
        event covered(r, from) <= fetch(r, from), sent(r, upto), if from < upto;
        others(r, from) <= fetch(r, from);
        timer idle(to: replica, at: u64) every election_timeout * 8 while sent(to, _), others(to, at);
        sent(r, _) <- idle(r, _);
        sent(r, upto) <- progress(r, n), sent(r, upto), if n >= upto;
        on fetch(r, from), kv.next(n), if from < n, let end = n.min(from.saturating_add(20_000)) {
            chosen(slot, v) @ r <~ !covered(r, from), for slot in from..end, log(slot, v);
            sent(r, end) <+ !covered(r, from);
            part((me, n, 1), 0, Bytes::new(), m) @ r <~ !log(from, _), members(m);
        }

        // --- Catch-up: send a snapshot ---
        // Taking a snapshot may pause a replica. So the rule above only offers one, with an empty chunk, and the
        // snapshot is taken once the peer accepts. Otherwise the peer would ask the next replica during the pause, and
        // no replica would respond to clients.
        kv.save(r) <= go_on(r, _, 0);

        // A snapshot may have any size. It is sent in chunks, at most `pieces_ahead` beyond those that the receiver has
        // on disk. Producing, loading and writing chunks thus overlap, with little data in flight. `images` holds the
        // transfers in progress, `given` is the number of chunks sent, and `give` sends the chunks `first..end`.
        table images(to: replica => upto: u64, given: u64, state: Image, members: Members);
        event wants(r, n => max(at / piece_bytes.max(1))) <= go_on(r, n, at);
        event give(to: replica => upto: u64, first: u64, end: u64, state: Image, members: Members);
        give(r, n, 0, 1, state, m) <= kv.image(r, n, state), members(m);
        give(r, n, given, end, state, m) <= wants(r, n, have), old images(r, n, given, state, m),
            let end = have.min(given) + pieces_ahead.max(1), if end > given, !kv.image(r, ..);
        on give(r, n, first, end, state, m), let length = state.len() as u64, let size = piece_bytes.max(1) {
            part((me, n, length), i * size, state.read(i * size, size), m) @ r <~ for i in first..end,
                if i * size < length;
            images(r, n, end, state, m) <+ if end * size < length;
            images(r, ..) <- if end * size >= length;
        }
        // Drop a snapshot whose receiver has stopped asking for chunks.
        timer unwanted(to: replica, given: u64) after 10s while images(to, _, given, ..);
        images(r, ..) <- unwanted(r, _);

        // --- Catch-up: receive a snapshot ---
        // `coming` is the current transfer and the bytes received. `comes` holds while it is incomplete and still
        // useful, and `broken` abandons it after five seconds without progress.
        var coming(of: Offer, have: u64) = (Offer::default(), 0);
        view comes(have) <= coming(of, have), kv.next(here), if have < of.2 && of.1 > here;
        timer broken(have: u64) after 5s while comes(have);
        coming(Offer::default(), 0) <+ broken(_), !taken(_);
        // `fits`: a chunk that starts a transfer, or continues the current one. Of several snapshots, the last to start
        // wins. Of several offers, the first wins.
        event fits(of, at, bytes, m) <= part(of, at, bytes, m), old coming(now, have), kv.next(here),
            if of.1 > here && (at == 0 || now == of && at == have),
            if !bytes.is_empty() || have == now.2 || now.1 <= here;
        table pieces(of: Offer, at: u64 => piece: (Bytes, Members)); // chunks that arrived early
        pieces(of, at, max((bytes, m))) <+ part(of, at, bytes, m), old coming(of, have), if at > have;
        fits(of, have, bytes, m) <= loaded(..), old coming(of, have), pieces(of, have, (bytes, m));
        pieces(..) <- gossip(), !comes(_);
        // Load one chunk per tick.
        event taken(max((of, at, bytes, m))) <= fits(of, at, bytes, m);
        on taken(p), let end = p.1 + p.2.len() as u64 {
            pieces(of, at, _) <- pieces(of, at, _), if p.1 == 0 || at < end;
            coming(p.0, end) <+;
            go_on(me, p.0.1, end) @ p.0.0 <~ if end < p.0.2;
            latest(p.3) <= if end >= p.0.2;
            loaded(p.0, p.1, p.2) <+;                // next tick: `members` must be set before later slots run
        }
        event loaded(of: Offer, at: u64, bytes: Bytes);
        kv.part(of.1, of.2, at, bytes) <= loaded(of, at, bytes);
        // The snapshot is complete, and execution continues at the slot after it.
        event jump(of.1) <= loaded(of, at, bytes), if at + bytes.len() as u64 >= of.2;
        on jump(n) {
            log(slot, _) <- log(slot, _), if slot < n;
            changes(slot, _) <- changes(slot, _), if slot < n;
        }

        // --- Reads: request a read index ---
        // One request to the leader (`question`) is in flight at a time, and `press` retries it. It serves the reads
        // that arrived before it was first sent (`asked`). Later reads wait in `reads`.
        table reads(req: Req => command: Command);
        table question(id: Id);
        table asked(id: Id, req: Req => command: Command);
        timer press(id: Id) every 100ms while question(id);
        view backlog(bytes: u64);
        backlog(sum(c.weight())) <= reads(_, c);
        view crowded(bytes) <= backlog(bytes), if bytes > keep_bytes;
        reads(req, c) <= read(req, c), !old crowded(_);
        refuse read(req, String::from("too many reads wait here")) <~ read(req, _), old crowded(_);
        view wanted(req) <= reads(req, _), !question(_);
        event begin(id: Id);
        begin(unique()) <= new wanted(_);
        on begin(id) {
            question(id) <+;
            inquire(me, id) @ p <~ proposer(p);
            asked(id, req, c) <+ reads(req, c);
            reads(_, _) <-;
        }
        inquire(me, id) @ p <~ press(id), proposer(p);

        // --- Reads: confirm and respond ---
        // The read index is valid (`granted`) once a majority of acceptors has confirmed the leader's ballot.
        table grants(id: Id, ballot: Ballot, upto: u64, by: acceptor);
        grants(id, b, n, a) <= confirmed(id, b, n, a), question(id);
        use module quorum(grants, acceptor, (id, b, upto), granted, enough = b.3) as granting;
        event named(id, min(n)) <= new granted(id, _, n);
        table due(id: Id => upto: u64);              // respond once all slots below `upto` are executed
        on named(id, n) {
            due(id, n) <+;
            question(id) <-;
            grants(id, ..) <-;
        }
        view ready(id) <= due(id, n), kv.next(m), if m >= n;
        on new (ready(id), asked(id, req, c)) {
            kv.ask(Some((req, c))) <=;
            asked(id, req, _) <-;
            due(id, _) <-;
        }
        reply read(req, out) <~ kv.answer(_, Some((req, out))), !owed(req, _);
        refuse read(req, String::from("this command may change something: submit it")) <~
            kv.answer(Some((req, _)), None), !owed(req, _);

        // A leader that died may have named a read index that the log never reaches. So if execution stalls below the
        // index (`owing`), queue the reads again. The leader's audit handles the case that the last `chosen` was lost.
        view owing(id, here) <= due(id, n), kv.next(here), if n > here;
        timer overdue(id: Id, here: u64) every election_timeout * 8 while owing(id, here);
        on overdue(id, _) {
            reads(req, c) <= asked(id, req, c);
            asked(id, ..) <-;
            due(id, _) <-;
        }
    }

    // Agreement: no two replicas learn different values for one slot.
    never disagree(slot) <= log(slot, v) at _, log(slot, w) at _, if v != w;
}
