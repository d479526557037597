//! `multi_paxos_sharded`: multi_paxos, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. shard: independent copies of `multi_paxos`, by `KvStore::key` of the command
//!    - whole: no role is partitioned or shares fate, and no rule reads its partition
//!    - keyed: the key routes `submit`, `read`
//!
//! Assumptions (not checked from the rules):
//!
//! - requests with different keys commute, where the key is `KvStore::key` of the command: the original is
//!   linearizable, and a response depends only on requests with the same key. Shards also crash separately, and
//!   each has its own clocks
//!
//! What sharding changes:
//!
//! - Guarantees hold for each key. Nothing is atomic across keys, and stale reads of two keys may be of
//!   different times.
//! - A command without a key (`Machine::key` gives `None`) fails with `NotSent`. That applies to `submit`,
//!   `read`.
//! - These requests take the number of a shard as their last argument, and concern only that shard:
//!   `membership`.
//! - Each shard raises its own alarms and warnings, and sees only its own rows: a limit applies to each.
//! - Once a deployment has data, its number of shards can only be multiplied.

anabranch::protocol! {
    /// MultiPaxos with leader election, executing replicas, truncation and catch-up.
    protocol multi_paxos_sharded;
    use crate::kv::{Command, Outcome, KvStore};
    use crate::{bears, majority, nth_largest, toward};
    use anabranch::Image;

    sharded;
    role proposer;
    role acceptor;
    role replica;

    param keep: u64 = 10_000;
    param keep_bytes: u64 = 64_000_000;
    param window: u64 = 100_000;
    param long_bytes: u64 = 4096;
    param election_timeout: Duration = 250ms;
    param at_once: u64 = 1024;
    param piece_bytes: u64 = 500_000;
    param pieces_ahead: u64 = 7;
    agreed param acceptors: u64 = u64::MAX;
    agreed param replicas: u64 = u64::MAX;
    param fewest: u64 = 2;

    type Members = (u64, Vec<acceptor>, Vec<replica>);
    type Ballot = (u64, u64, proposer, u64);
    type Beat = (Ballot, u64);
    type Offer = (replica, u64, u64);
    type Value = Result<(Req, Command), Option<Members>>;

    request submit(command: Command)
        -> (outcome: Outcome) at proposer routed by anabranch::core::machine::key::<KvStore>(&command),
        resend, early;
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
    message canvass(by: proposer, since: Beat) to acceptor;
    message vacant(since: Beat, by: acceptor) to proposer;
    message chosen(slot: u64, value: Value) to replica;
    message progress(by: replica, upto: u64) to replica;
    message pace(by: replica, upto: u64, members: Members) to proposer;
    message fetch(by: replica, from: u64) to replica;
    message relearn(slot: u64) to proposer;
    message part(of: Offer, at: u64, bytes: Bytes, members: Members) to replica;
    message go_on(by: replica, upto: u64, at: u64) to replica;
    message again(req: Req, command: Command) to proposer, once;
    message forgot(life: Id) to proposer;
    message rejoin(life: Id, ballot: Ballot, upto: u64) to acceptor;
    message resume(life: Id, upto: u64) to replica;
    request read(command: Command)
        -> (outcome: Outcome) else String at replica routed by anabranch::core::machine::key::<KvStore>(&command),
        resend, early;
    message inquire(by: replica, question: Id) to proposer;
    message confirm(ballot: Ballot, upto: u64, by: replica, question: Id) to acceptor;
    message confirmed(question: Id, ballot: Ballot, upto: u64, by: acceptor) to replica;
    /// Has these count from now on, or no longer. The answer says who does.
    request membership(acceptors: Vec<acceptor>, replicas: Vec<replica>, count: bool, shard: u64)
        -> (acceptors: Vec<acceptor>, replicas: Vec<replica>) else String at proposer routed to shard, resend;

    at proposer {
        table pre_vote_vacancies(since: Beat, by: acceptor);
        table backoff_recent(cause: Ballot);
        timer backoff_forgiven(cause: Ballot) every 1min while backoff_recent(cause);
        view timeout(=> delay: Duration);
        durable var top(ballot: Max<Ballot>);
        var mine(ballot: Ballot) = Ballot::default();
        var heard(beat: Max<Beat>);
        var beats(n: u64) = 0;
        timer election(beat: Beat) every delay..election_timeout * 12 jitter 100ms while follows(beat),
            timeout(delay);
        var attempts(n: u64) = 0;
        timer silence(top: Ballot) every election_timeout * (4u32 << n.saturating_sub(1)) jitter 300ms
            while doubts(top), attempts(n);
        timer pulse(b: Ballot) every 50ms while leading(b);
        view voter(who: acceptor);
        canvass(me, since) @ a <~ misses(since), voter(a);
        pre_vote_vacancies(since, a) <= vacant(since, a);
        pre_vote_vacancies(..) <- misses(_);
        view pre_vote_quorum_voters(since => count(m)) <= pre_vote_vacancies(since, m);

        table nearly(ballot: Ballot);
        timer forlorn(beat: Beat) after election_timeout * 4 while follows(beat), members(m),
            if !m.1.is_empty();
        table unled(=> since: Beat);
        table promise(ballot: Ballot, by: acceptor => floor: u64, votes: u64);
        table past(ballot: Ballot, by: acceptor, slot: u64 => voted: Ballot, value: Value);
        table remembers(ballot: Ballot, round: u64, by: acceptor);
        view alarm(why: String);
        event propose(b: Ballot, slot: u64, v: Value);
        var next(ballot: Ballot, slot: u64) = (Ballot::default(), 0);
        table begun(ballot: Ballot => slot: u64);
        table lives(life: Id);
        table losses(ballot: Ballot, life: Id);
        var newest(members: Max<Members>);
        durable var members(now: Max<Members>);
        view deserted(since) <= pre_vote_quorum_voters(since, n),
            if n >= members[].map_or(1, |now| majority(&now.1));
        backoff_recent(c) <+ deposed(c);
        backoff_recent(c) <- backoff_forgiven(c);
        view backoff_setbacks(=> count(c)) <= backoff_recent(c);
        timeout(election_timeout * (1u32 << (backoff_setbacks[].unwrap_or(1) - 1).min(3))) <= proposer(m),
            if m == me;
        view follows(beat) <= heard(beat), top(t), if beat.0 == t;
        view doubts(t) <= heard(beat), top(t), if beat.0 != t;

        table discord(by: replica);
        table reached(by: replica, upto: Max<u64>);
        var settled(slot: Max<u64>);
        timer audit(b: Ballot) every delay * 8 while leading(b), timeout(delay);
        var stood(ballot: Ballot, settled: u64, next: u64) = (Ballot::default(), 0, 0);
        deposed(b) @ p <~ new top(t), if t.2 != me, old leading(b), !stood(b, ..), proposer(p);

        table paced(by: replica);
        event pacers(b => count(r)) <= yields(b), paced(r);

        table gave_way(=> ballot: Ballot);
        timer retry(b: Ballot) after delay * 2 while gave_way(b), timeout(delay);
        table stalled(=> settled: u64);
        timer lasts(b: Ballot) after delay * 24 while top(b), stalled(_), timeout(delay);
        event ready(req: Req, v: Value);
        table waiting(req: Req => command: Command);
        view backlog(bytes: u64);
        var furthest(slot: Max<u64>);
        table handed(=> to: proposer, furthest: u64);
        timer unserved(to: proposer, slot: u64) after delay * 6 while handed(to, slot), ruler(to),
            furthest(slot), timeout(delay);
        table deaf(=> leader: proposer, furthest: u64);
        table long(req: Req, ballot: Ballot, slot: u64);
        deposed(b) @ p <~ pacers(b, n), members(m), if n >= majority(&m.2), long(_, b, _), proposer(p);
        attempts(n + 1) <+ new doubts(t), top(t), attempts(n), if n < 5;
        attempts(0) <+ new follows(_), attempts(n), if n > 0;
        view running(b) <= mine(b), top(b), if b.2 == me && b.1 > 0;
        heard((b, n)) <= heartbeat(b, n);
        top(b) <= heartbeat(b, _);
        top(b) <= outbid(b);
        on pulse(b), beats(n) {
            heartbeat(b, n) @ p <~ proposer(p), if p == me || gave_way[] != Some(b);
            alive((b, n)) @ a <~ acceptor(a), if gave_way[] != Some(b);
            beats(n + 1) <+;
        }

        event misses(beat) <= election(beat), !heartbeat(..);
        misses((t, 0)) <= silence(t);
        voter(a) <= members(m), for a in m.1;
        event free(t, beat) <= new deserted(since), old top(t), heard(beat), if since == beat.max((t, 0));
        event stand(t) <= free(t, beat), if beat.0 == t;
        stand((t.0, t.1 + u64::from(t.2 != me), t.2, t.3)) <= free(t, beat), if beat.0 != t, !nearly(t);
        nearly(b) <= phase1b(b, _, _, n), if n > 0;
        nearly(_) <- silence(_);
        nearly(_) <- pulse(_);
        unled(beat) <+ forlorn(beat);
        stand(t) <= relearn(_), old leading(_), old paced(_), old top(t);
        stand(t) <= forgot(life), old leading(b), !old losses(b, life), old top(t);
        stand(t) <= retry(b), old top(t), if t == b;
        stand(t) <= pulse(b), members(m), if b.0 < m.0, old top(t);
        event campaign(max((m.0, t.1 + 1, me, majority(&m.1)))) <= stand(t), members(m),
            if t.0 <= m.0 && !m.1.is_empty();
        on campaign(b), members(m) {
            top(b) <=;
            mine(b) <+;
            phase1a(b) @ a <~ for a in m.1;
        }

        adopt(b, low) @ a <~ pulse(b), settled(low), members(m), if m.0 == b.0, for a in m.1;
        promise(b, a, low, n) <= phase1b(b, a, low, n), running(b);
        past(b, a, slot, vb, v) <= old_vote(b, a, slot, vb, v), running(b);
        view arrived(b, a => count(slot)) <= past(b, a, slot, ..);
        view whole(b, a, low) <= promise(b, a, low, n), if arrived[b, a].unwrap_or(0) == n;
        view quorum(b => count(a), max(low)) <= whole(b, a, low);
        view elected(b, n) <= running(b), quorum(b, n, _), if n >= b.3;
        remember(b, n) @ a <~ new (elected(b, n), whole(b, a, _));
        remembers(b, n, a) <= remembered(b, n, a), running(b);
        view sure(b, n => count(a)) <= remembers(b, n, a), if n > 0;
        view leading(b) <= elected(b, _), sure(b, _, n), if n >= b.3;
        alarm(String::from("no leader is known: check that a majority of the acceptors and of the replicas are running, reachable and not recovering, and that links and disks keep up with the load")) <=
            leaderless(_);
        view leaderless(b) <= doubts(b), !leading(b);
        leaderless(beat.0) <= unled(beat), follows(beat);
        view latest(b, slot => max(vb => v)) <= past(b, _, slot, vb, v);
        view last(b => max(slot)) <= past(b, _, slot, ..);
        on new leading(b), quorum(b, _, floor), let low = floor.max(b.0),
            let high = last[b].map_or(low, |s| low.max(s + 1)) {
            propose(b, slot, latest[b, slot].unwrap_or(Err(None))) <= for slot in low..high;
            long(req, b, slot) <+ for slot in low..high, let Some(Ok((req, c))) = latest[b, slot],
                if c.weight() > long_bytes;
            next(b, high) <+;
            begun(b, high) <=;
        }

        lives(life) <= forgot(life);
        losses(b, life) <= campaign(b), lives(life);
        on forgot(life), losses(b, life), begun(b, high) {
            rejoin(life, if m.1.contains(&a) { b } else { (b.0, b.1, b.2, 0) }, high) @ a <~ members(m),
                if m.0 == b.0, acceptor(a);
            resume(life, high) @ r <~ replica(r);
        }

        newest(m) <= pace(_, _, m);
        members(m) <= new (newest(m), settled(low), if low >= m.0);
        members(m) <= pace(_, _, m), newest(n), old top(t), if m.0 < n.0 || m.0 <= t.0;
        discord(r) <= pace(r, _, m), members(now), if m.0 == now.0 && m != now;
        discord(r) <- pace(r, _, m), members(m);
        alarm(String::from("replicas started with different initial members, and may have chosen different commands: stop them, give all nodes the same `acceptors` and `replicas` under [params], and `replace` all nodes of one side")) <=
            discord(_);
        reached(r, n) <= pace(r, n, _);
        view all_reached(m, collect(n)) <= newest(m), reached(r, n), if m.2.contains(&r);
        settled(nth_largest(&ns, majority(&m.2))) <= new all_reached(m, ns);
        stood(b, low, n) <+ audit(b), settled(low), next(b, n);
        paced(r) <= pace(r, ..);
        paced(_) <- audit(_);
        paced(_) <- campaign(_);
        event stalls(b, low) <= audit(b), settled(low), stood(b, low, n), if n > low;
        event yields(b) <= stalls(b, _);
        yields(b) <= audit(b), !paced(_);

        table wishes(req: Req => acceptors: Vec<acceptor>, replicas: Vec<replica>, count: bool);
        table reporting(by: replica);
        timer step(req: Req) every 100ms while turn(req);
        timer patience(req: Req) after 10s while wishes(req, ..);
        table able(by: acceptor);
        event heeded(b => count(a)) <= audit(b), able(a);
        yields(b) <= audit(b), stood(b, ..), settled(low), next(b, n),
            if n > low && heeded[b].unwrap_or(0) < b.3;
        gave_way(b) <+ yields(b);
        stalled(low) <+ stalls(_, low);
        stalled(_) <- lasts(_);
        alarm(String::from("no majority of replicas executes commands, so clients wait or soon will: check that the replicas are reachable, that their links and disks keep up, and that their data directories are not older than the acceptors'")) <=
            stalled(low), settled(low);
        view serving(b) <= running(b), next(b, n), settled(low), if n < low.saturating_add(window.max(1));
        ready(req, Ok((req, c))) <= again(req, c), serving(_);
        backlog(sum(c.weight())) <= waiting(_, c);
        waiting(req, c) <= submit(req, c), !serving(_), !old crowded(_);
        redirect submit(req, b.2) <~ submit(req, _), !serving(_), old crowded(_), top(b);
        view crowded(bytes) <= backlog(bytes), if bytes > keep_bytes;
        on new (waiting(req, c), serving(_)) {
            ready(req, Ok((req, c))) <=;
            waiting(req, _) <-;
        }

        on heartbeat(b, _), top(b), if b.2 != me, waiting(req, c) {
            redirect submit(req, b.2) <~;
            again(req, c) @ b.2 <~;
            waiting(req, _) <-;
            handed(b.2, n) <+ furthest(n);
        }

        furthest(n) <= pace(_, n, _);
        view ruler(t.2) <= top(t);
        deaf(p, n) <+ unserved(p, n), ruler(p);
        stand(t) <= pace(_, n, _), furthest(n), old top(t), deaf(p, n), if t.2 == p;
        on new ruler(p) {
            handed(q, _) <- handed(q, _), if q != p;
            deaf(..) <-;
        }

        event taken(req) <= submit(req, _), serving(_);
        taken(req) <= ready(req, _);
        event assign(index(req), req) <= taken(req);
        on assign(i, req), next(b, n) {
            propose(b, n + i, Ok((req, c))) <= submit(req, c), !long(req, b, _);
            propose(b, n + i, v) <= ready(req, v), !long(req, b, _);
            propose(b, n + i, Err(None)) <= long(req, b, _);
        }

        event weighs(req) <= submit(req, c), if c.weight() > long_bytes;
        weighs(req) <= ready(req, Ok((_, c))), if c.weight() > long_bytes;
        long(req, b, n + i) <+ weighs(req), assign(i, req), next(b, n), !long(req, b, _);
        long(req, b, slot) <- pace(..), settled(low), long(req, b, slot), if slot < low;
        event assigned(max(i)) <= assign(i, _);
        next(b, n + i + 1) <+ assigned(i), next(b, n);
        event possible(req) <= membership(req, a, r, ..),
            if a.iter().max() <= Some(&acceptor.at(acceptor.len() - 1)),
            if r.iter().max() <= Some(&replica.at(replica.len() - 1));
        refuse membership(req, String::from("the deployment has no such seats")) <~ membership(req, ..),
            !possible(req);
        wishes(req, a, r, c) <= membership(req, a, r, c, _), possible(req);
        view turn(min(req)) <= wishes(req, ..);
        view there(b, collect(a)) <= remembers(b, 0, a);
        reporting(r) <= pace(r, ..);
        view pacing(collect(r)) <= reporting(r);
        on new (turn(_), running(b)) {
            remembers(b, 0, _) <-;
            reporting(_) <-;
        }

        on step(req), wishes(req, a, r, c), serving(b), members(m), newest(n), if m.0 == b.0 && n.0 <= m.0,
            let to = (m.0, toward(&m.1, &a, c), toward(&m.2, &r, c)),
            let few = to.1.len() < m.1.len().min(fewest as usize)
            || to.2.len() < m.2.len().min(fewest as usize) {
            ready(req, Err(Some(to))) <= there(b, all), pacing(rs), if to != m && !few,
                if bears(&m.1, &to.1, &all) && bears(&m.2, &to.2, &rs);
            remembers(b, 0, _) <-;
            probe(b, low) @ x <~ settled(low), for x in to.1, if to != m;
            reply membership(req, m.1, m.2) <~ if to == m;
            refuse membership(req,
                    format!("at least {fewest} of each role must count: add another one first")) <~ if few;
            wishes(req, ..) <- if to == m || few;
        }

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
        confirm(b, n, r, q) @ a <~ inquire(r, q), running(b), next(b, n), acceptor(a);

        table open(ballot: Ballot, slot: u64 => value: Value);
        on propose(b, slot, v) {
            open(b, slot, v) <=;
            phase2a(b, slot, v) @ a <~ acceptor(a);
        }

        table accepts(ballot: Ballot, slot: u64, by: acceptor);
        timer push(b: Ballot, slot: u64) every 200ms..2s while open(b, slot, _);
        poll(b, slot) @ a <~ push(b, slot), acceptor(a), !accepts(b, slot, a);
        phase2a(b, slot, v) @ a <~ polled(b, slot, a), open(b, slot, v), !accepts(b, slot, a);
        accepts(b, slot, a) <= phase2b(b, slot, a), open(b, slot, _);
        view backing_voters(b, slot => count(m)) <= accepts(b, slot, m);
        view won(b, slot) <= backing_voters(b, slot, n), if n >= b.3;
        on new won(b, slot), open(b, slot, v) {
            chosen(slot, v) @ r <~ replica(r);
            open(b, slot, _) <-;
            accepts(b, slot, _) <-;
        }

        on stale(b, slot) {
            open(b, slot, _) <-;
            accepts(b, slot, _) <-;
        }

        on new top(b) {
            forget promise(o, ..) <- promise(o, ..), if o < b;
            forget past(o, ..) <- past(o, ..), if o < b;
            forget remembers(o, ..) <- remembers(o, ..), if o < b;
            forget begun(o, _) <- begun(o, _), if o < b;
            forget losses(o, _) <- losses(o, _), if o < b;
        }
    }

    at acceptor {
        var witnessed(beat: Max<Beat>);
        view abstains();
        on canvass(p, since), witnessed(beat) {
            heartbeat(beat.0, beat.1) @ p <~ if beat > since;
            vacant(since, me) @ p <~ if beat <= since, !abstains();
        }

        event bid(b) <= phase1a(b);
        bid(b) <= adopt(b, _);

        durable var promised(ballot: Max<Ballot>);
        promised(b) <= bid(b), !absent(_);
        outbid(top) @ b.2 <~ bid(b), promised(top), if b < top;
        witnessed(beat) <= alive(beat);
        abstains() <= absent(_);
        event raised(b) <= phase1a(b), promised(b), old promised(p), if p < b;

        durable var floor(slot: Max<u64>);
        durable table voted(slot: u64 => ballot: Ballot, value: Value) routed to all;
        event report(b, slot, vb, v) <= raised(b), voted(slot, vb, v);
        event reports(b => count(slot)) <= report(b, slot, ..);
        old_vote(b, me, slot, vb, v) @ b.2 <~ report(b, slot, vb, v);
        phase1b(b, me, low, reports[b].unwrap_or(0)) @ b.2 <~ raised(b), floor(low);
        remembered(b, n, me) @ b.2 <~ remember(b, n), promised(b);
        on probe(b, low) {
            floor(low) <=;
            remembered(b, 0, me) @ b.2 <~ !absent(_);
        }

        confirmed(q, b, n, me) @ r <~ confirm(b, n, r, q), promised(b);

        durable table lost(life: Id) routed to all;
        lost(unique()) <= replaced();

        durable table back(life: Id) routed to all;
        view absent(life) <= lost(life), !back(life);

        view alarm(why: String);
        alarm(String::from("it was replaced, and is recovering its votes: it needs a leader and a majority of the other voting acceptors, so start those that are down")) <=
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
        forget voted(slot, ..) <- new floor(hi), old floor(lo), if hi - lo <= window, for slot in lo..hi;
        forget voted(slot, ..) <- new floor(hi), old floor(lo), if hi - lo > window, voted(slot, ..),
            if slot < hi;
    }

    at replica {
        durable replicated machine kv(slot: u64, taken: Option<(Req, Command)>)
            -> (done: Option<(Req, Outcome)>) = Sessions<KvStore>;
        table log(slot: u64 => value: Value);
        durable table changes(slot: u64 => to: Members) routed to all;
        on chosen(slot, v), old kv.next(n), if slot >= n {
            log(slot, v) <=;
            changes(slot, to) <= let Err(Some(to)) = v;
            kv(slot, match v { Ok(taken) => Some(taken), Err(_) => None }) <= if slot - n < at_once.max(1);
        }

        chosen(later, v) @ me <~ kv.done(slot, _), let Some(later) = slot.checked_add(at_once.max(1)),
            log(later, v);
        chosen(slot, v) @ me <~ jump(n), log(slot, v), if slot >= n && slot - n < at_once.max(1);
        log(old, _) <- kv.done(slot, _), let Some(old) = slot.checked_sub(keep);

        timer gossip every 100ms;
        view weight(bytes: u64);
        weight(sum(v.as_ref().map_or(0, |taken| taken.1.weight()))) <= log(_, v);
        view oldest(min(slot)) <= log(slot, _);
        view heavy(low, n) <= weight(bytes), if bytes > keep_bytes, oldest(low), kv.next(n), if low < n;
        log(slot, _) <- new heavy(low, n), for slot in low..low + 1 + (n - low) / 16;
        view excess(bytes) <= weight(bytes), if bytes / 2 > keep_bytes;

        timer review every election_timeout * 20 while excess(_), !comes(_);
        var reviewed(bytes: u64) = u64::MAX;
        reviewed(bytes) <+ review(), old excess(bytes);
        reviewed(u64::MAX) <+ gossip(), !old excess(_);
        reviewed(u64::MAX) <+ gossip(), old comes(_), !review();

        durable var latest(members: Max<Members>);
        event changed(of: u64 => to: Members);
        durable table lost(life: Id) routed to all;
        timer recall(life: Id) every 100ms..1s while lost(life);
        view alarm(why: String);
        table others(by: replica, upto: Max<u64>);
        event swamped(max(n)) <= review(), old excess(bytes), reviewed(before), if bytes > before,
            others(_, n);
        log(slot, _) <- swamped(done), kv.next(n), log(slot, _), if slot >= n + at_once.max(1) && slot < done;
        latest(m) <= gossip(), old members(m);
        view members(if !m.1.is_empty() { m } else { (0,
                (0..acceptors.min(acceptor.len())).map(|i| acceptor.at(i)).collect(),
                (0..replicas.min(replica.len())).map(|i| replica.at(i)).collect()) }) <= latest(m);
        changed(of, min((slot + 1, a, r))) <= kv.done(slot, None), changes(slot, to), let (of, a, r) = to,
            old members(m), if of >= m.0;
        changes(slot, _) <- kv.done(slot, None);
        latest(m) <= changed(_, m);
        event told(n) <= gossip(), kv.next(n), !lost(_);
        progress(me, n) @ r <~ told(n), replica(r), if r != me;
        pace(me, n, m) @ p <~ told(n), members(m), proposer(p);
        lost(life) <- recovered(life);
        lost(unique()) <= replaced();
        forgot(life) @ p <~ recall(life), proposer(p);
        event recovered(life) <= resume(life, high), kv.next(n), if n >= high;
        alarm(String::from("it was replaced, and waits for a snapshot from another replica: start the other replicas, or restore a backup if none has the full state")) <=
            lost(_);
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

        kv.save(r) <= go_on(r, _, 0);
        event wants(r, n => max(at / piece_bytes.max(1))) <= go_on(r, n, at);

        table images(to: replica => upto: u64, given: u64, state: Image, members: Members);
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

        var coming(of: Offer, have: u64) = (Offer::default(), 0);
        view comes(have) <= coming(of, have), kv.next(here), if have < of.2 && of.1 > here;

        timer broken(have: u64) after 5s while comes(have);
        coming(Offer::default(), 0) <+ broken(_), !taken(_);
        event fits(of, at, bytes, m) <= part(of, at, bytes, m), old coming(now, have), kv.next(here),
            if of.1 > here && (at == 0 || now == of && at == have),
            if !bytes.is_empty() || have == now.2 || now.1 <= here;

        table pieces(of: Offer, at: u64 => piece: (Bytes, Members));
        pieces(of, at, max((bytes, m))) <+ part(of, at, bytes, m), old coming(of, have), if at > have;

        event loaded(of: Offer, at: u64, bytes: Bytes);
        fits(of, have, bytes, m) <= loaded(..), old coming(of, have), pieces(of, have, (bytes, m));
        pieces(..) <- gossip(), !comes(_);
        event taken(max((of, at, bytes, m))) <= fits(of, at, bytes, m);
        on taken(p), let end = p.1 + p.2.len() as u64 {
            pieces(of, at, _) <- pieces(of, at, _), if p.1 == 0 || at < end;
            coming(p.0, end) <+;
            go_on(me, p.0.1, end) @ p.0.0 <~ if end < p.0.2;
            latest(p.3) <= if end >= p.0.2;
            loaded(p.0, p.1, p.2) <+;
        }

        kv.part(of.1, of.2, at, bytes) <= loaded(of, at, bytes);
        event jump(of.1) <= loaded(of, at, bytes), if at + bytes.len() as u64 >= of.2;
        on jump(n) {
            log(slot, _) <- log(slot, _), if slot < n;
            changes(slot, _) <- changes(slot, _), if slot < n;
        }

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
            reads(..) <-;
        }

        inquire(me, id) @ p <~ press(id), proposer(p);

        table grants(id: Id, ballot: Ballot, upto: u64, by: acceptor);
        grants(id, b, n, a) <= confirmed(id, b, n, a), question(id);
        view granting_voters(id, b, upto => count(m)) <= grants(id, b, upto, m);
        view granted(id, b, upto) <= granting_voters(id, b, upto, n), if n >= b.3;
        event named(id, min(n)) <= new granted(id, _, n);

        table due(id: Id => upto: u64);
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
