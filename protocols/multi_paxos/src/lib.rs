//! MultiPaxos (Lamport: *The part-time parliament*, ACM TOCS 16(2), 1998; van Renesse, Altinbuken: *Paxos made
//! moderately complex*, ACM Computing Surveys 47(3), 2015) with leader election, executing replicas,
//! truncation and catch-up.
//!
//! The protocols of this crate replicate the small key-value store in [`kv`]. [`replicate!`] gives the same protocols over a
//! state machine of your own; without the default feature `store`, only that is compiled.
//!
//! Slots below `floor` are executed durably by a majority of replicas: acceptors drop them, and whoever lacks
//! them asks a replica.
//!
//! One replica answers a slot; for one that is dead or slow, the others do. Where an answer is lost, the client repeats the request. It is chosen
//! again at another slot, and answered from the record of its first execution.
//!
//! **A leader sends a value again only if it was lost.** Under too much load everything is late, and copies would make it later still.
//!
//! **Answers do not wait for the replica's disk.** What it answers is chosen, so a majority of acceptors has it on theirs; and these keep it until
//! a majority of replicas has executed it durably. A replica that forgets an answer comes to the same one again.
//!
//! **Before an election** a proposer asks the acceptors whether they still hear the leader (the library's `pre_vote`).
//! That only decides when a ballot begins, so safety does not rest on it.
//!
//! # Members
//! Not every seat of a deployment decides, but the *members*: some acceptors and some replicas. The log says who: a change is a value
//! in it. It names the members that it changes, and of several that name the same ones the first counts. `from`, the slot behind it, tells the
//! new members from all others.
//!
//! A ballot belongs to members and asks them alone, so that a majority of these acceptors decides. Ballots of later members are
//! higher. They begin once a majority of the new replicas has executed all below `from`, and propose nothing there.
//! So new acceptors need to know nothing. Meanwhile the old members go on.
//!
//! **Why that is safe.** A change lets one acceptor join or leave, so a majority before it and one after it have somebody in common.
//! Between members further apart two things do instead:
//! 1. A change is proposed by a ballot of the members that it changes, which led. So before any ballot of new members begins, one of
//!    those before them has led, and by the same argument one of each members before these. None of them lets a lower ballot lead any more.
//! 2. That ballot's phase 1 had found what the members before it had chosen, and its own commands, the change among them, lie
//!    above. So all that was chosen two changes ago lies below `from`, where a majority of the replicas has it.
//!
//! Replicas may change as they like: the new ones have what they need before they count.
//!
//! # Lost disks
//! A node that begins without its disk (`anabranch replace`) asks the leader, who answers with a ballot that he begins after
//! he was asked, and with the slot from which on that ballot's commands are new. An acceptor is silent until its floor has
//! reached that slot, then it joins that ballot. A replica does not say how far it is until it has reached the slot.
//! Proposers ask nobody. An acceptor that is no member must not vote: it promises a ballot that nobody has, just below the leader's
//! and above all earlier ones. So it recovers before it counts, and its joining costs no tolerance.
//!
//! **Why acceptors lose nothing.** Say that a ballot *leads* from the moment at which a majority holds it as their promise.
//! 1. *Ballots that lead grow.* From that moment on a majority of its acceptors holds this ballot or a higher one, or is silent:
//!    promises grow, and who lost one is silent until it joins a ballot that began to lead later, without its help. Every
//!    majority that lets a later ballot lead has one of these acceptors, and not a silent one.
//! 2. *What was chosen is found.* Every majority that lets a later ballot lead has an acceptor that voted for the chosen
//!    value. Either it remembers that, or it has lost its disk since, and is back by a ballot between the two. That one
//!    knew the value, so its new commands began above this slot, and the acceptor is back with a floor that high: a
//!    majority of replicas has executed the slot durably.
//!
//! Neither counts lost disks. So they may be lost one after the other, again during recovery, and with a leader at work. If
//! half or more are silent at once, nothing is chosen any more, and nothing is contradicted either.
//!
//! Messages from before a loss may still come. An answer to an earlier loss has another `life`. A *vote* stays true, and
//! 2. holds for it. A *promise* does not: its giver may have lost it before the others gave theirs, and have joined a lower
//! ballot. So who has promises of a majority asks whether they are remembered, and leads when a majority says so: when he
//! asked, all of them held it.
//!
//! **Replicas.** What one had executed was chosen before the loss, so it lies below the slot that it is told. So a majority
//! has always executed what is below any floor, or is silent.
//!
//! **Proposers.** An acceptor promises a ballot once. If a proposer that forgot its ballots begins one again that led, it
//! finds no majority; if that one never led, nothing was proposed in it.
//!
//! One history is not covered: a proposer and an acceptor lose their disks during one ballot, the proposer begins it again, and both disks of
//! the acceptor promise it. If the second promise arrives, and differs, the proposer stops; so it must not be overtaken by what the acceptor says later, as over TCP it is not.
//!
//! # Reads
//! Commands that change nothing may take no slot (`read`). The replica that takes them asks who leads. He names the slot of his next
//! command, and has each acceptor tell the replica whether it still holds his ballot. Once a majority does, the replica answers from
//! its state, as soon as that has come to this slot.
//!
//! **Why that is linearizable.** Take a command that anybody had an answer to before the question. It was chosen in a ballot that led by
//! then. That was none above the leader's: a majority would hold it or a higher one ever since, or be silent, and so would one of those
//! who said later that they hold his. If it was a lower one, the leader's phase 1 has found the command, or a floor above it; if it was his own,
//! he had numbered it. Either way its slot is below the one that he names.
//!
//! # What is kept
//! Any minority of each role may be away for ever. Acceptors keep votes from the floor on, which a majority of replicas
//! moves. The leader is about `window` slots ahead of that majority at most; further commands wait, as do reads
//! without a leader: `keep_bytes` of them on each node, beyond which commands have to be repeated, and reads are refused. Replicas keep `keep` slots with at most `keep_bytes` in their commands, and of clients what `Sessions` says.

pub mod kv;
#[cfg(feature = "store")]
pub mod multi_paxos_scaled;
#[cfg(feature = "store")]
pub mod multi_paxos_sharded;
mod replicate;

/// How many of them are more than half.
pub fn majority<A>(members: &[A]) -> u64 {
    members.len() as u64 / 2 + 1
}

/// The members after one step: one of those named joins, if they are to count, or else leaves.
pub fn toward<A: Copy + PartialEq>(now: &[A], named: &[A], count: bool) -> Vec<A> {
    let next = named.iter().find(|a| now.contains(a) != count);
    now.iter().filter(|a| Some(*a) != next).chain(next.filter(|_| count)).copied().collect()
}

/// Whether the service goes on with the next members, if only these are there. One that is not there does not join: it would make
/// the majority larger, and one more lost disk could be the last.
pub fn bears<A: PartialEq>(now: &[A], next: &[A], there: &[A]) -> bool {
    let away: Vec<&A> = next.iter().filter(|a| !there.contains(a)).collect();
    2 * away.len() < next.len() && away.iter().all(|a| now.contains(a))
}

/// The k-th largest of the values, counting from 1; 0 if there are fewer. The values are sorted upwards, as
/// `collect` gives them.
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
    param keep: u64 = 10_000;                       // slots a replica keeps for laggards
    param keep_bytes: u64 = 64_000_000;             // the most that the commands in them weigh, and those that wait
    param window: u64 = 100_000;                    // slots by which the leader may be ahead of a majority of replicas
    param long_bytes: u64 = 4096;                   // a command that weighs more has one slot at a time, however often it comes
    param election_timeout: Duration = 250ms;       // a command has six times as long to get through
    param at_once: u64 = 1024;                      // slots that a replica executes in one tick
    param piece_bytes: u64 = 500_000;               // an image is sent in pieces of this length
    param pieces_ahead: u64 = 7;                    // under way at most; beyond `pressure_bytes` they would hold requests up
    param acceptors: u64 = u64::MAX;                // how many of the seats are members at the beginning
    param replicas: u64 = u64::MAX;
    param fewest: u64 = 2;                          // members of each role that must stay: one lets none in that was replaced
    type Members = (u64, Vec<acceptor>, Vec<replica>); // the slot from which on they decide, and who
    type Ballot = (u64, u64, proposer, u64);        // its members' slot, a round (0 is nobody's), whose, its members' majority
    type Beat = (Ballot, u64);
    type Offer = (replica, u64, u64);               // whose image, the slot that it leads to, its length
    type Value = Result<(Req, Command), Option<Members>>; // Err(None) fills a hole; a change has the slot of those before

    request submit(command: Command) -> (outcome: Outcome) at proposer, resend, early;
    message phase1a(ballot: Ballot) to acceptor;
    message phase1b(ballot: Ballot, by: acceptor, floor: u64, votes: u64) to proposer;
    message old_vote(ballot: Ballot, by: acceptor, slot: u64, voted: Ballot, value: Value) to proposer;
    message remember(ballot: Ballot, round: u64) to acceptor;
    message remembered(ballot: Ballot, round: u64, by: acceptor) to proposer;
    message probe(ballot: Ballot, floor: u64) to acceptor;
    message adopt(ballot: Ballot, floor: u64) to acceptor;
    message phase2a(ballot: Ballot, slot: u64, value: Value) to acceptor;
    message phase2b(ballot: Ballot, slot: u64, by: acceptor) to proposer;
    message poll(ballot: Ballot, slot: u64) to acceptor;
    message polled(ballot: Ballot, slot: u64, by: acceptor) to proposer;
    message stale(ballot: Ballot, slot: u64) to proposer;
    message outbid(ballot: Ballot) to proposer;
    message heartbeat(ballot: Ballot, beat: u64) to proposer;
    message deposed(ballot: Ballot) to proposer;
    message alive(beat: Beat) to acceptor;
    use module pre_vote(proposer, acceptor, Beat, heartbeat, witnessed, misses, deserted, asks = voter,
            enough = members[].map_or(1, |now| majority(&now.1)), abstains = abstains, canvass = canvass,
            vacant = vacant);
    use module backoff(proposer, Ballot, deposed, timeout, least = election_timeout);
    message chosen(slot: u64, value: Value) to replica;
    message progress(by: replica, upto: u64) to replica;
    message pace(by: replica, upto: u64, members: Members) to proposer;
    message fetch(by: replica, from: u64) to replica;
    message relearn(slot: u64) to proposer;
    message part(of: Offer, at: u64, bytes: Bytes, members: Members) to replica;
    message go_on(by: replica, upto: u64, at: u64) to replica;
    message again(req: Req, command: Command) to proposer, once;
    message forgot(life: Id) to proposer;           // a disk is lost; each loss has an id
    message rejoin(life: Id, ballot: Ballot, upto: u64) to acceptor;
    message resume(life: Id, upto: u64) to replica;
    request read(command: Command) -> (outcome: Outcome) else String at replica, resend, early;
    message inquire(by: replica, question: Id) to proposer;
    message confirm(ballot: Ballot, upto: u64, by: replica, question: Id) to acceptor;
    message confirmed(question: Id, ballot: Ballot, upto: u64, by: acceptor) to replica;
    /// Has these count from now on, or no longer. The answer says who does.
    request membership(acceptors: Vec<acceptor>, replicas: Vec<replica>, count: bool)
        -> (acceptors: Vec<acceptor>, replicas: Vec<replica>) else String at proposer, resend;

    at acceptor {
        durable var promised(ballot: Max<Ballot>);
        durable var floor(slot: Max<u64>);           // below: executed durably by a majority of replicas
        durable table voted(slot: u64 => ballot: Ballot, value: Value);

        // Phase 2 compares with the promise and never raises it: slots then have nothing in common.
        event bid(b) <= phase1a(b);
        bid(b) <= adopt(b, _);                       // for those whom phase 1 missed
        promised(b) <= bid(b), !absent(_);
        outbid(top) @ b.2 <~ bid(b), promised(top), if b < top;

        // To a proposer that hears no leader it passes on a later heartbeat, or says that there was none.
        witnessed(beat) <= alive(beat);
        abstains() <= absent(_);

        // Each vote travels by itself; the count tells the proposer when it has them all. A ballot is promised once.
        event raised(b) <= phase1a(b), promised(b), old promised(p), if p < b;
        event report(b, slot, vb, v) <= raised(b), voted(slot, vb, v);
        event reports(b => count(slot)) <= report(b, slot, _, _);
        old_vote(b, me, slot, vb, v) @ b.2 <~ report(b, slot, vb, v);
        phase1b(b, me, low, reports[b].unwrap_or(0)) @ b.2 <~ raised(b), floor(low);
        remembered(b, n, me) @ b.2 <~ remember(b, n), promised(b);
        // Round 0 says who could vote. A floor concerns all slots: so where votes are partitioned, all partitions must be there for it.
        on probe(b, low) {
            floor(low) <=;
            remembered(b, 0, me) @ b.2 <~ !absent(_);
        }
        confirmed(q, b, n, me) @ r <~ confirm(b, n, r, q), promised(b);

        // Without its disk it promises nothing, and so votes for nothing, until what it may have said is settled.
        durable table lost(life: Id);
        durable table back(life: Id);
        lost(unique()) <= replaced();
        view absent(life) <= lost(life), !back(life);
        view alarm(why: String);
        alarm(String::from("it was replaced, and can vote again once a majority of those who count does without it")) <=
            absent(_);
        timer recall(life: Id) every 100ms..1s while absent(life);
        forgot(life) @ p <~ recall(life), proposer(p);
        event rejoined(life, b) <= rejoin(life, b, high), lost(life), floor(low), if low >= high;
        back(life) <= rejoined(life, _);
        promised(b) <= rejoined(_, b);

        on phase2a(b, slot, v), promised(b), floor(low) {
            voted(slot, b, v) <+ if slot >= low;
            phase2b(b, slot, me) @ b.2 <~;
        }
        on phase2a(b, slot, _), promised(top), if b < top {
            stale(b, slot) @ b.2 <~;
            outbid(top) @ b.2 <~;
        }
        polled(b, slot, me) @ b.2 <~ poll(b, slot), promised(top), if b <= top;

        floor(low) <= adopt(_, low);
        // Late or never is harmless: whoever leads proposes nothing below the floor that it is told.
        forget voted(slot, ..) <- new floor(hi), old floor(lo), if hi - lo <= window, for slot in lo..hi;
        // One that is new, or was away, would count through all slots that there ever were.
        forget voted(slot, ..) <- new floor(hi), old floor(lo), if hi - lo > window, voted(slot, ..),
            if slot < hi;
    }

    at proposer {
        durable var top(ballot: Max<Ballot>);        // highest ballot heard of; never reuse one of ours
        var mine(ballot: Ballot) = Ballot::default(); // ours in this incarnation
        var heard(beat: Max<Beat>);
        var beats(n: u64) = 0;
        view follows(beat) <= heard(beat), top(t), if beat.0 == t;
        view doubts(t) <= heard(beat), top(t), if beat.0 != t;
        // If new leaders are deposed while they live, the load delays their heartbeats, and each election adds to it.
        deposed(b) @ p <~ new top(t), if t.2 != me, old leading(b), !stood(b, ..), proposer(p);
        // So it is if they give way with long commands under way, though the replicas are there: the next one has to send those again.
        event pacers(b => count(r)) <= yields(b), paced(r);
        deposed(b) @ p <~ pacers(b, n), members(m), if n >= majority(&m.2), long(_, b, _), proposer(p);
        timer election(beat: Beat) every delay..election_timeout * 12 jitter 100ms while follows(beat),
            timeout(delay);
        // Phase 1 takes as long as there are votes to report. So each ballot in a row that does not lead gives the next one more time.
        var attempts(n: u64) = 0;
        attempts(n + 1) <+ new doubts(t), top(t), attempts(n), if n < 5;
        attempts(0) <+ new follows(_), attempts(n), if n > 0;
        timer silence(top: Ballot) every election_timeout * (4u32 << n.saturating_sub(1)) jitter 300ms
            while doubts(top), attempts(n);
        timer pulse(b: Ballot) every 50ms while leading(b);
        view running(b) <= mine(b), top(b), if b.2 == me && b.1 > 0;

        // Leader election. A leader hears its own heartbeat, so its election timer rests.
        heard((b, n)) <= heartbeat(b, n);
        top(b) <= heartbeat(b, _);
        top(b) <= outbid(b);
        on pulse(b), beats(n) {
            heartbeat(b, n) @ p <~ proposer(p), if p == me || gave_way[] != Some(b);
            alive((b, n)) @ a <~ acceptor(a), if gave_way[] != Some(b);
            beats(n + 1) <+;
        }
        // Whoever was held up himself finds heartbeats waiting. Whoever knows of a ballot and has not heard its leader, as
        // after a restart, leaves him the time to reach him.
        event misses(beat) <= election(beat), !heartbeat(..);
        misses((t, 0)) <= silence(t);
        // He stands if a majority of acceptors misses the leader, too: so one that is cut off deposes nobody.
        view voter(who: acceptor);
        voter(a) <= members(m), for a in m.1;
        event free(t, beat) <= new deserted(since), old top(t), heard(beat), if since == beat.max((t, 0));
        event stand(t) <= free(t, beat), if beat.0 == t;
        // Another one who does not get through may have tried again meanwhile: a round is left out for that.
        stand((t.0, t.1 + u64::from(t.2 != me), t.2, t.3)) <= free(t, beat), if beat.0 != t, !nearly(t);
        // An answer that has waited behind the votes for his own ballot is no reason to give that up.
        table nearly(ballot: Ballot);
        nearly(b) <= phase1b(b, _, _, n), if n > 0;
        nearly(_) <- silence(_);
        nearly(_) <- pulse(_);
        timer forlorn(beat: Beat) after election_timeout * 4 while follows(beat), members(m),
            if !m.1.is_empty();
        table unled(=> since: Beat);
        unled(beat) <+ forlorn(beat);
        // Not for a replica without its state alone: ballots that follow each other would never be audited.
        stand(t) <= relearn(_), old leading(_), old paced(_), old top(t);
        stand(t) <= forgot(life), old leading(b), !old losses(b, life), old top(t);
        stand(t) <= retry(b), old top(t), if t == b;
        stand(t) <= pulse(b), members(m), if b.0 < m.0, old top(t);
        // However many reasons there are, one ballot begins, and asks each acceptor once.
        event campaign(max((m.0, t.1 + 1, me, majority(&m.1)))) <= stand(t), members(m),
            if t.0 <= m.0 && !m.1.is_empty();
        on campaign(b), members(m) {
            top(b) <=;
            mine(b) <+;
            phase1a(b) @ a <~ for a in m.1;
        }
        adopt(b, low) @ a <~ pulse(b), settled(low), members(m), if m.0 == b.0, for a in m.1;

        // Phase 1: a promise is whole when all the votes that it announced are here.
        table promise(ballot: Ballot, by: acceptor => floor: u64, votes: u64);
        table past(ballot: Ballot, by: acceptor, slot: u64 => voted: Ballot, value: Value);
        promise(b, a, low, n) <= phase1b(b, a, low, n), running(b);
        past(b, a, slot, vb, v) <= old_vote(b, a, slot, vb, v), running(b);
        view arrived(b, a => count(slot)) <= past(b, a, slot, _, _);
        view whole(b, a, low) <= promise(b, a, low, n), if arrived[b, a].unwrap_or(0) == n;
        view quorum(b => count(a), max(low)) <= whole(b, a, low);
        // Then those who promised say whether they still know. Each further promise begins another round.
        view elected(b, n) <= running(b), quorum(b, n, _), if n >= b.3;
        remember(b, n) @ a <~ new (elected(b, n), whole(b, a, _));
        table remembers(ballot: Ballot, round: u64, by: acceptor);
        remembers(b, n, a) <= remembered(b, n, a), running(b);
        view sure(b, n => count(a)) <= remembers(b, n, a), if n > 0;
        view leading(b) <= elected(b, _), sure(b, _, n), if n >= b.3;
        view alarm(why: String);
        alarm(String::from("nobody leads whom it hears: no majority of acceptors is within its reach and has its promises, or leaders give way since replicas are missing, or links or disks are too slow for the commands under way")) <=
            leaderless(_);
        view leaderless(b) <= doubts(b), !leading(b);
        leaderless(beat.0) <= unled(beat), follows(beat);
        view latest(b, slot => max(vb => v)) <= past(b, _, slot, vb, v);
        view last(b => max(slot)) <= past(b, _, slot, _, _);

        // Take over: propose again what may have been chosen, no-ops in the holes.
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

        // Who lost a disk hears of a ballot that began when its loss was known, or later. One ballot does for all losses.
        table begun(ballot: Ballot => slot: u64);    // from here on its commands are new
        table lives(life: Id);
        lives(life) <= forgot(life);
        table losses(ballot: Ballot, life: Id);
        losses(b, life) <= campaign(b), lives(life);
        on forgot(life), losses(b, life), begun(b, high) {
            rejoin(life, if m.1.contains(&a) { b } else { (b.0, b.1, b.2, 0) }, high) @ a <~ members(m),
                if m.0 == b.0, acceptor(a);
            resume(life, high) @ r <~ replica(r);
        }

        // New members decide once a majority of their replicas has come to the slot from which on they do.
        var newest(members: Max<Members>);
        newest(m) <= pace(_, _, m);
        durable var members(now: Max<Members>);
        members(m) <= new (newest(m), settled(low), if low >= m.0);
        // Their ballots, or their successors, show that another proposer has seen that. He may be gone, and one of the replicas with him.
        members(m) <= pace(_, _, m), newest(n), old top(t), if m.0 < n.0 || m.0 <= t.0;
        table discord(by: replica);                  // it has other first members, by another deployment file
        discord(r) <= pace(r, _, m), members(now), if m.0 == now.0 && m != now;
        discord(r) <- pace(r, _, m), members(m);
        alarm(String::from("replicas began with different `acceptors` or `replicas` under [params], and may have decided apart: stop them, use one file, and `replace` all nodes of one side")) <=
            discord(_);
        table reached(by: replica, upto: Max<u64>);
        reached(r, n) <= pace(r, n, _);
        view all_reached(m, collect(n)) <= newest(m), reached(r, n), if m.2.contains(&r);
        var settled(slot: Max<u64>);                 // below: executed durably by a majority of replicas
        settled(nth_largest(&ns, majority(&m.2))) <= new all_reached(m, ns);

        // If they stand still behind him, what they need may have been lost on its way to all of them, and a new phase 1 finds
        // it. Or he does not reach them, or no majority of acceptors: so he falls silent, and lets the others try first.
        timer audit(b: Ballot) every delay * 8 while leading(b), timeout(delay);
        var stood(ballot: Ballot, settled: u64, next: u64) = (Ballot::default(), 0, 0); // at the last audit
        stood(b, low, n) <+ audit(b), settled(low), next(b, n);
        table paced(by: replica);                    // since then; reads leave no other trace
        paced(r) <= pace(r, ..);
        paced(_) <- audit(_);
        paced(_) <- campaign(_);
        table gave_way(=> ballot: Ballot);
        event stalls(b, low) <= audit(b), settled(low), stood(b, low, n), if n > low;
        event yields(b) <= stalls(b, _);
        yields(b) <= audit(b), !paced(_);
        // Behind a slow link something still gets through, and repeats fill it up. His last probe waits there with them.
        event heeded(b => count(a)) <= audit(b), able(a);
        yields(b) <= audit(b), stood(b, ..), settled(low), next(b, n),
            if n > low && heeded[b].unwrap_or(0) < b.3;
        gave_way(b) <+ yields(b);
        timer retry(b: Ballot) after delay * 2 while gave_way(b), timeout(delay);
        // It may be that no leader does better. One whose ballot outlasts two audits does.
        table stalled(=> settled: u64);
        stalled(low) <+ stalls(_, low);
        timer lasts(b: Ballot) after delay * 24 while top(b), stalled(_), timeout(delay);
        stalled(_) <- lasts(_);
        alarm(String::from("no majority of replicas executes the commands, so clients wait, or soon will: too few nodes are within reach, links or disks are too slow, or the replicas have older folders than the acceptors")) <=
            stalled(low), settled(low);

        // New commands, numbered within the tick. Before phase 1 is over they wait; and elsewhere than at the leader until
        // he is heard, since he may be dead: then they are here when they are needed.
        view serving(b) <= running(b), next(b, n), settled(low), if n < low.saturating_add(window.max(1));
        event ready(req: Req, v: Value);
        ready(req, Ok((req, c))) <= again(req, c), serving(_);
        table waiting(req: Req => command: Command);
        view backlog(bytes: u64);
        backlog(sum(c.weight())) <= waiting(_, c);
        waiting(req, c) <= submit(req, c), !serving(_), !old crowded(_);
        redirect submit(req, b.2) <~ submit(req, _), !serving(_), old crowded(_), top(b); // to himself, too: later
        view crowded(bytes) <= backlog(bytes), if bytes > keep_bytes;
        on new (waiting(req, c), serving(_)) {
            ready(req, Ok((req, c))) <=;
            waiting(req, _) <-;
        }
        on heartbeat(b, _), top(b), if b.2 != me, waiting(req, c) {
            redirect submit(req, b.2) <~;
            again(req, c) @ b.2 <~;                  // the client may not reach him
            waiting(req, _) <-;
            handed(b.2, n) <+ furthest(n);
        }
        // A leader may be heard, and get nothing long. Who has handed commands on, and then hears that nothing is executed, stands.
        var furthest(slot: Max<u64>);
        furthest(n) <= pace(_, n, _);
        view ruler(t.2) <= top(t);                   // his further ballots change nothing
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
        event taken(req) <= submit(req, _), serving(_); // commands are long, and stay where they are
        taken(req) <= ready(req, _);
        event assign(index(req), req) <= taken(req);
        on assign(i, req), next(b, n) {
            propose(b, n + i, Ok((req, c))) <= submit(req, c), !long(req, b, _);
            propose(b, n + i, v) <= ready(req, v), !long(req, b, _);
            propose(b, n + i, Err(None)) <= long(req, b, _); // who has handed it on waits for a slot
        }
        // A long command that is repeated while it is under way is not sent to everybody again.
        table long(req: Req, ballot: Ballot, slot: u64);
        event weighs(req) <= submit(req, c), if c.weight() > long_bytes;
        weighs(req) <= ready(req, Ok((_, c))), if c.weight() > long_bytes;
        long(req, b, n + i) <+ weighs(req), assign(i, req), next(b, n), !long(req, b, _);
        long(req, b, slot) <- pace(..), settled(low), long(req, b, slot), if slot < low;
        event assigned(max(i)) <= assign(i, _);
        next(b, n + i + 1) <+ assigned(i), next(b, n);

        // One wish after the other, and for each one member after the other: the next one once the last change holds.
        table wishes(req: Req => acceptors: Vec<acceptor>, replicas: Vec<replica>, count: bool);
        event possible(req) <= membership(req, a, r, _),
            if a.iter().max() <= Some(&acceptor.at(acceptor.len() - 1)),
            if r.iter().max() <= Some(&replica.at(replica.len() - 1));
        refuse membership(req, String::from("the deployment has no such seats")) <~ membership(req, ..),
            !possible(req);
        wishes(req, a, r, c) <= membership(req, a, r, c), possible(req);
        view turn(min(req)) <= wishes(req, ..);
        view there(b, collect(a)) <= remembers(b, 0, a);
        table reporting(by: replica);
        reporting(r) <= pace(r, ..);
        view pacing(collect(r)) <= reporting(r);
        on new (turn(_), running(b)) {               // who was there before the wish may be gone
            remembers(b, 0, _) <-;
            reporting(_) <-;
        }
        timer step(req: Req) every 100ms while turn(req);
        on step(req), wishes(req, a, r, c), serving(b), members(m), newest(n), if m.0 == b.0 && n.0 <= m.0,
            let to = (m.0, toward(&m.1, &a, c), toward(&m.2, &r, c)),
            let few = to.1.len() < m.1.len().min(fewest as usize)
            || to.2.len() < m.2.len().min(fewest as usize) {
            // Only if a majority of the next ones has just answered: or nobody might ever lead again.
            ready(req, Err(Some(to))) <= there(b, all), pacing(rs), if to != m && !few,
                if bears(&m.1, &to.1, &all) && bears(&m.2, &to.2, &rs);
            remembers(b, 0, _) <-;
            probe(b, low) @ x <~ settled(low), for x in to.1, if to != m;
            reply membership(req, m.1, m.2) <~ if to == m;
            refuse membership(req,
                    format!("at least {fewest} of each role must count: add another one first")) <~ if few;
            wishes(req, ..) <- if to == m || few;
        }
        // Who gives way would hand the wish on, and it would go round for ever.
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

        // Seats and members may differ, which only the leader sees. He asks at each audit who could vote.
        table able(by: acceptor);
        able(a) <= remembered(_, 0, a);
        able(_) <- audit(_);
        probe(b, low) @ a <~ audit(b), settled(low), acceptor(a);
        table amiss(ballot: Ballot, why: String);
        amiss(..) <- audit(_);
        on audit(b), stood(b, ..), members(m) {
            amiss(b,
                    format!("acceptor.{} counts, and does not vote: start it, mend its link to this node, or `member remove` it",
                    a.index())) <+ for a in m.1, !able(a);
            amiss(b,
                    format!("replica.{} counts, and does not report: start it, mend its link to this node, or `member remove` it",
                    r.index())) <+ for r in m.2, !paced(r);
            amiss(b,
                    format!("acceptor.{} runs, and does not count: `member add` or `remove` it",
                    a.index())) <+ able(a), if !m.1.contains(&a);
            amiss(b,
                    format!("replica.{} runs, and does not count: `member add` or `remove` it", r.index())) <+
                paced(r), if !m.2.contains(&r);
        }
        view warning(why: String);
        warning(why) <= amiss(b, why), leading(b);
        warning(format!("a change of members, and all later ones, wait for a majority of the replicas {:?}: start them, or `replace` those that are lost",
                n.2.iter().map(|r| r.index()).collect::<Vec<_>>())) <= newest(n), members(m), if n.0 > m.0;
        warning(String::from("only two acceptors or replicas count, and both are needed: add a third")) <=
            leading(_), members(m), if m.1.len() == 2 || m.2.len() == 2;

        // Whoever reads must have come to here, if nobody else leads.
        confirm(b, n, r, q) @ a <~ inquire(r, q), running(b), next(b, n), acceptor(a);

        // Phase 2: each proposal lives by itself, under its ballot and slot, until it is chosen or stale.
        table open(ballot: Ballot, slot: u64 => value: Value);
        table accepts(ballot: Ballot, slot: u64, by: acceptor);
        timer push(b: Ballot, slot: u64) every 200ms..2s while open(b, slot, _);
        on propose(b, slot, v) {
            open(b, slot, v) <=;
            phase2a(b, slot, v) @ a <~ acceptor(a);
        }
        // A poll goes the same way as the value. If it comes back before the vote, one of them was lost.
        poll(b, slot) @ a <~ push(b, slot), acceptor(a), !accepts(b, slot, a);
        phase2a(b, slot, v) @ a <~ polled(b, slot, a), open(b, slot, v), !accepts(b, slot, a);
        accepts(b, slot, a) <= phase2b(b, slot, a), open(b, slot, _);
        use module quorum(accepts, acceptor, (b, slot), won, enough = b.3) as backing;
        on new won(b, slot), open(b, slot, v) {
            chosen(slot, v) @ r <~ replica(r);
            open(b, slot, _) <-;
            accepts(b, slot, _) <-;
        }
        on stale(b, slot) {                          // a higher ballot's phase 1 finds what was accepted
            open(b, slot, _) <-;
            accepts(b, slot, _) <-;
        }

        on new top(b) {
            forget promise(o, ..) <- promise(o, ..), if o < b;
            forget past(o, ..) <- past(o, ..), if o < b;
            forget remembers(o, ..) <- remembers(o, ..), if o < b;
            forget begun(o, ..) <- begun(o, ..), if o < b;
            forget losses(o, ..) <- losses(o, ..), if o < b;
        }
    }

    at replica {
        durable machine kv(slot: u64, taken: Option<(Req, Command)>)
            -> (done: Option<(Req, Outcome)>) = Sessions<KvStore>;
        // For those that are behind. The machine has each command on the disk already: after a restart they get an image.
        table log(slot: u64 => value: Value);           // two values for one slot stop the node
        durable table changes(slot: u64 => to: Members); // until they are executed
        timer gossip every 100ms;

        on chosen(slot, v), old kv.next(n), if slot >= n {
            log(slot, v) <=;
            changes(slot, to) <= let Err(Some(to)) = v;
            kv(slot, match v { Ok(taken) => Some(taken), Err(_) => None }) <= if slot - n < at_once.max(1);
        }
        // A tick has all its outcomes in memory, and hears nobody. So slots that came too early come again in their turn.
        chosen(later, v) @ me <~ kv.done(slot, _), let Some(later) = slot.checked_add(at_once.max(1)),
            log(later, v);
        chosen(slot, v) @ me <~ jump(n), log(slot, v), if slot >= n && slot - n < at_once.max(1);
        log(old, _) <- kv.done(slot, _), let Some(old) = slot.checked_sub(keep);
        view weight(bytes: u64);
        weight(sum(v.as_ref().map_or(0, |taken| taken.1.weight()))) <= log(_, v);
        view oldest(min(slot)) <= log(slot, _);
        // The oldest go, some at a time, until the others are light enough.
        view heavy(low, n) <= weight(bytes), if bytes > keep_bytes, oldest(low), kv.next(n), if low < n;
        log(slot, _) <- new heavy(low, n), for slot in low..low + 1 + (n - low) / 16;
        // One that executes more slowly than commands come drops what others have executed. Then it is stuck, and asks them.
        view excess(bytes) <= weight(bytes), if bytes / 2 > keep_bytes;
        timer review every election_timeout * 20 while excess(_), !comes(_);
        var reviewed(bytes: u64) = u64::MAX;
        reviewed(bytes) <+ review(), old excess(bytes);
        reviewed(u64::MAX) <+ gossip(), !old excess(_);
        reviewed(u64::MAX) <+ gossip(), old comes(_), !review();
        event swamped(max(n)) <= review(), old excess(bytes), reviewed(before), if bytes > before,
            others(_, n);
        log(slot, _) <- swamped(done), kv.next(n), log(slot, _), if slot >= n + at_once.max(1) && slot < done;

        // Of several changes of the same members the first in the log counts.
        durable var latest(members: Max<Members>);
        latest(m) <= gossip(), old members(m);       // the first ones, too
        view members(if !m.1.is_empty() { m } else {
                (0, (0..acceptors.min(acceptor.len())).map(|i| acceptor.at(i)).collect(),
                (0..replicas.min(replica.len())).map(|i| replica.at(i)).collect())
            }) <= latest(m);
        event changed(of: u64 => to: Members);
        changed(of, min((slot + 1, a, r))) <= kv.done(slot, None), changes(slot, to), let (of, a, r) = to,
            old members(m), if of >= m.0;
        changes(slot, _) <- kv.done(slot, None);
        latest(m) <= changed(_, m);

        event told(n) <= gossip(), kv.next(n), !lost(_);
        progress(me, n) @ r <~ told(n), replica(r), if r != me;
        pace(me, n, m) @ p <~ told(n), members(m), proposer(p);

        // Without its disk it says nothing of the kind until it has executed again what it may have said that it had.
        use module retry((life: Id), lost, recall, recovered, pause = 100ms, longest = 1s);
        lost(unique()) <= replaced();
        forgot(life) @ p <~ recall(life), proposer(p);
        event recovered(life) <= resume(life, high), kv.next(n), if n >= high;
        view alarm(why: String);
        alarm(String::from("it was replaced, and waits for its state from another replica: if none has all of it, only a backup helps")) <=
            lost(_);

        // Replicas answer in turn. One that has not reached where this one was three gossips ago may be dead: others answer
        // for it from now on. What it may have left unanswered is in the record of `Sessions`.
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
        event missed(r) <= new late(r);
        event owed(req: Req, command: Command);
        owed(req, c) <= missed(r), others(r, n), kv.next(m), for slot in n.max(m.saturating_sub(keep))..m,
            log(slot, Ok((req, c))), if replica.of(slot) == r;
        kv.ask(Some((req, c))) <= owed(req, c);
        reply submit(req, out) <~ kv.answer(_, Some((req, out))), owed(req, _);

        // Stuck: ask one that is ahead; it sends slots, or its state where those are gone. If nobody
        // is, and this one has just started, the announcement was lost, and a new phase 1 finds the value. Later it is more
        // likely on its way: that is left to the leader's audit.
        view behind(here) <= kv.next(here), others(_, n), if n > here;
        var newest(slot: Max<u64>);
        newest(max(slot)) <= chosen(slot, _);
        behind(here) <= kv.next(here), newest(s), if s > here;
        timer stuck(here: u64) every 200ms..5s while behind(here), !comes(_);
        event ask(here, choose(r)) <= stuck(here), others(r, n), if n > here;
        fetch(me, here) @ r <~ ask(here, r);
        var fresh(is: bool) = true;
        fresh(false) <+ gossip(), past(_, before, last), if 0 < before && before < last;
        relearn(here) @ p <~ stuck(here), !ask(here, _), fresh(true), proposer(p);
        // Slots are not sent again while the other gets on: a slow link would fill up with copies.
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
        // Whoever makes an image may be silent for a while. So he first offers one, by an empty piece: else the other would ask the
        // next replica meanwhile, and none would answer clients.
        kv.save(r) <= go_on(r, _, 0);

        // An image may be of any length. It goes in pieces, a few ahead of what the other has on its disk: so one is made while
        // another is loaded and a third is written, and little is under way. Whoever is no longer asked for more drops it.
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
        timer unwanted(to: replica, given: u64) after 10s while images(to, _, given, ..);
        images(r, ..) <- unwanted(r, _);

        // Of several images the last one that begins is taken, and of several offers the first.
        var coming(of: Offer, have: u64) = (Offer::default(), 0);
        view comes(have) <= coming(of, have), kv.next(here), if have < of.2 && of.1 > here;
        timer broken(have: u64) after 5s while comes(have);
        coming(Offer::default(), 0) <+ broken(_), !taken(_);
        event fits(of, at, bytes, m) <= part(of, at, bytes, m), old coming(now, have), kv.next(here),
            if of.1 > here && (at == 0 || now == of && at == have),
            if !bytes.is_empty() || have == now.2 || now.1 <= here;
        table pieces(of: Offer, at: u64 => piece: (Bytes, Members)); // they came before their turn
        pieces(of, at, max((bytes, m))) <+ part(of, at, bytes, m), old coming(of, have), if at > have;
        fits(of, have, bytes, m) <= loaded(..), old coming(of, have), pieces(of, have, (bytes, m));
        pieces(..) <- gossip(), !comes(_);
        event taken(max((of, at, bytes, m))) <= fits(of, at, bytes, m);
        on taken(p), let end = p.1 + p.2.len() as u64 {
            pieces(of, at, _) <- pieces(of, at, _), if p.1 == 0 || at < end;
            coming(p.0, end) <+;
            go_on(me, p.0.1, end) @ p.0.0 <~ if end < p.0.2;
            latest(p.3) <= if end >= p.0.2;
            loaded(p.0, p.1, p.2) <+;                // a tick later: members are known before slots behind the image are executed
        }
        event loaded(of: Offer, at: u64, bytes: Bytes);
        kv.part(of.1, of.2, at, bytes) <= loaded(of, at, bytes);
        event jump(of.1) <= loaded(of, at, bytes), if at + bytes.len() as u64 >= of.2;
        on jump(n) {
            log(slot, _) <- log(slot, _), if slot < n;
            changes(slot, _) <- changes(slot, _), if slot < n;
        }

        // Reads. One question is under way at a time, for all that had come when it left.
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

        table grants(id: Id, ballot: Ballot, upto: u64, by: acceptor);
        grants(id, b, n, a) <= confirmed(id, b, n, a), question(id);
        use module quorum(grants, acceptor, (id, b, upto), granted, enough = b.3) as granting;
        event named(id, min(n)) <= new granted(id, _, n);
        table due(id: Id => upto: u64);              // answered once this replica is there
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

        // A leader that died may have named slots that nobody fills. (If nobody has heard what was chosen last, the audit sees to it.)
        view owing(id, here) <= due(id, n), kv.next(here), if n > here;
        timer overdue(id: Id, here: u64) every election_timeout * 8 while owing(id, here);
        on overdue(id, _) {
            reads(req, c) <= asked(id, req, c);
            asked(id, ..) <-;
            due(id, _) <-;
        }
    }

    never disagree(slot) <= log(slot, v) at _, log(slot, w) at _, if v != w;
}
