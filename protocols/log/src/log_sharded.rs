//! `log_sharded`: log, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. shard: independent copies of `log`, by the argument `log`
//!    - whole: no role is partitioned or shares fate, and no rule reads its partition
//!    - keyed: the key routes `append`, `read`, `trim`, `end`
//!
//! Assumptions (not checked from the rules):
//!
//! - requests with different keys commute, where the key is the argument `log`: the original is linearizable,
//!   and a response depends only on requests with the same key. Shards also crash separately, and each has its
//!   own clocks
//!
//! What sharding changes:
//!
//! - Guarantees hold for each key. Nothing is atomic across keys, and stale reads of two keys may be of
//!   different times.
//! - Each shard raises its own alarms and warnings, and sees only its own rows: a limit applies to each.
//! - Once a deployment has data, its number of shards can only be multiplied.

anabranch::protocol! {
    /// Replicated logs by name.
    protocol log_sharded;
    use crate::steps::{Ask, Entry, Stands, admit, answer, gap, is_of, life_of, needed, others, reached_by,
            repeated};
    use crate::steps::{some, stands};

    sharded;
    role leader;
    role store;

    param silence: Duration = 600ms;
    param absence: Duration = 2s;
    param patience: Duration = 1s;
    param page: u64 = 256;

    type Ballot = (u64, leader);
    type Value = Option<Entry>;
    type Since = (Ballot, u64);
    type Lives = Vec<(store, u64)>;
    type Known = (String, Ballot, u64, Since, u64, u64);

    require page > 0;

    /// No offset: the leader was replaced before it knew. The entry may be there, or not.
    request append(log: String, epoch: u64, at: Option<u64>, records: Vec<Bytes>)
        -> (offset: Option<u64>) else Stands at leader routed by log;
    /// The entries of `first..next`. Holes and what was trimmed have none.
    request read(log: String, from: u64, wait: bool)
        -> (first: u64, next: u64, entries: Vec<(u64, Entry)>) at store routed by log, resend;
    /// Drops what is below an offset, and says from where on the log is kept.
    request trim(log: String, below: u64) -> (first: u64) at store routed by log, resend;
    /// How far this store knows the log to be decided, and how far it has voted.
    request end(log: String) -> (decided: u64, voted: u64) at store routed by log, resend;
    message alive(by: leader, beat: u64, round: u64) to leader;
    message ping(by: leader) to store;
    message pong(by: store) to leader;
    message prepare(ballot: Ballot, log: String) to store, once;
    message promise(ballot: Ballot, log: String, by: store, low: u64, epoch: u64, since: Since, votes: u64,
            lives: Lives, floor: u64) to leader;
    message old_vote(ballot: Ballot, log: String, by: store, offset: u64, voted: Ballot,
            value: Value) to leader;
    message write(ballot: Ballot, log: String, offset: u64, value: Value, since: Since) to store;
    message written(ballot: Ballot, log: String, offset: u64, by: store, lives: Lives) to leader;
    message poll(ballot: Ballot, log: String, offset: u64) to store;
    message polled(ballot: Ballot, log: String, offset: u64, by: store) to leader;
    message outbid(log: String, ballot: Ballot) to leader;
    message commit(ballot: Ballot, log: String, low: u64, upto: u64, begun: u64, floor: u64) to store;
    message settle(log: String, newest: u64) to leader;
    message hello(by: store) to store;
    message status(log: String, by: store, upto: u64, floor: u64, since: Since) to store;
    message discard(req: Req, log: String, below: u64, by: store, since: Since) to store;
    message discarded(req: Req, by: store, below: u64) to store;
    message knock(log: String, from: u64, by: store) to store;
    message knocked(log: String, from: u64, by: store) to store;
    message fetch(log: String, from: u64, by: store) to store;
    message given(log: String, by: store, votes: Vec<(u64, Ballot, Value)>, since: Since) to store;
    message forgot(by: store, life: u64) to store;
    message recalled(life: u64, by: store, logs: Vec<Known>, votes: Vec<(String, u64, Ballot, Value)>,
            lives: Lives) to store;
    message lapsed(cause: (leader, u64)) to leader;

    at leader {
        table backoff_recent(cause: (leader, u64));
        backoff_recent(c) <+ lapsed(c);

        timer backoff_forgiven(cause: (leader, u64)) every 2min while backoff_recent(cause);
        backoff_recent(c) <- backoff_forgiven(c);
        view backoff_setbacks(=> count(c)) <= backoff_recent(c);

        view timeout(=> delay: Duration);
        timeout(absence * (1u32 << (backoff_setbacks[].unwrap_or(1) - 1).min(3))) <= leader(m), if m == me;

        durable var round(n: Max<u64>);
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
        heard(l, 0) <= start(_), leader(l);
        heard(l, max(n)) <+ alive(l, n, _);

        timer silent(by: leader, beat: u64) after silence while heard(by, beat);
        heard(l, _) <- silent(l, _);
        view live(l) <= heard(l, _);
        live(me) <= able(_);
        view first(min(l)) <= live(l);

        table reached(by: store => beat: u64, delay: Duration);
        reached(s, 0, absence) <= start(_), store(s);
        event sign(s) <= pong(s);
        sign(s) <= written(_, _, _, s, _);
        sign(s) <= old_vote(_, _, s, ..);
        reached(s, n, delay) <+ sign(s), beats(n), timeout(delay), !reached(s, n, _);

        timer unreached(by: store, beat: u64) after delay while reached(by, beat, delay);
        reached(s, ..) <- unreached(s, _);
        view reaches(count(s)) <= reached(s, ..);
        view able(n) <= reaches(n), if n >= store.majority();
        view unable(l) <= leader(l), if l == me, !able(_);
        event lapse(n) <= new unable(_), beats(n);

        view alarm(why: String);
        table waiting(req: Req => log: String, epoch: u64, at: Option<u64>, records: Vec<Bytes>);
        table top(log: String, ballot: Max<Ballot>);
        table mine(log: String => ballot: Ballot);
        table turn(log: String => ballot: Ballot, low: u64, begun: u64, next: u64, epoch: u64);
        table unsettled(log: String);
        timer retry(log: String) every 300ms..3s jitter 100ms while wants(log);
        event seek(log: String);
        event bid(log: String, ballot: Ballot);
        table lives(of: store, life: Max<u64>);
        table outdated(by: store);
        timer doubted(by: store) after 30s while outdated(by);
        table promises(ballot: Ballot, log: String, by: store => low: u64, epoch: u64, since: Since,
                votes: u64, life: u64);
        table past(ballot: Ballot, log: String, by: store, offset: u64 => voted: Ballot, value: Value);
        table trimmed(log: String, floor: Max<u64>);
        event over(log: String, ballot: Ballot, low: u64, epoch: u64, since: Since);
        event vote(log: String, offset: u64, voted: Ballot, value: Value);
        event stretch(log: String, ballot: Ballot, epoch: u64 => from: u64, to: u64);
        event kept(log: String, offset: u64 => value: Value);
        event propose(log: String, ballot: Ballot, offset: u64, value: Value, since: Since);
        table settled(log: String => ballot: Ballot);
        event take(req: Req, log: String, epoch: u64, at: Option<u64>, records: Vec<Bytes>);
        event batch(log: String => asks: Vec<Ask>);
        event placed(log: String, req: Req, offset: u64, entry: Entry);
        table open(log: String, ballot: Ballot, offset: u64 => value: Value, since: Since);
        on lapse(n), leader(l) {
            lapsed((me, n)) @ l <~ open(..);
            lapsed((me, n)) @ l <~ running(log, _), !leads(log, _);
        }

        view other(l) <= first(l), if l != me;
        other(leader.after(me)) <= leader(l), if l == me, !first(_);
        alarm(String::from("no majority of stores responds, so this node does not lead: start the stores, and check the links and disks; on slow links it waits longer at each attempt")) <=
            unable(_);
        waiting(req, log, e, at, rs) <= append(req, log, e, at, rs);
        on new (waiting(req, ..), other(l)) {
            redirect append(req, l) <~;
            waiting(req, ..) <-;
        }

        top(log, b) <= outbid(log, b);
        view running(log, b) <= mine(log, b), top(log, b);
        view leads(log, b) <= turn(log, b, ..), top(log, b);
        unsettled(log) <= settle(log, _), !leads(log, _), first(l), if l == me;
        unsettled(log) <- new leads(log, _);
        view wants(log) <= waiting(_, log, ..), first(l), if l == me, !leads(log, _);
        wants(log) <= unsettled(log), first(l), if l == me, !leads(log, _);
        seek(log) <+ new wants(log), !running(log, _);
        seek(log) <= retry(log), !old running(log, _);
        poll(b, log, u64::MAX) @ s <~ retry(log), old running(log, b), store(s);
        seek(log) <+ polled(b, log, _, s), running(log, b), wants(log), !ready(log, b), !whole(b, log, s, ..);
        bid(log, (n + 1, me)) <= seek(log), old round(n);
        on bid(log, b) {
            round(b.0) <=;
            top(log, b) <=;
            mine(log, b) <+;
            prepare(b, log) @ s <~ store(s);
        }

        lives(s, l) <= promise(_, _, _, _, _, _, _, ls, _), for (s, l) in ls;
        lives(s, l) <= written(_, _, _, _, ls), for (s, l) in ls;
        event spoke(s, life_of(s, &ls) < l) <= promise(_, _, s, _, _, _, _, ls, _), lives(s, l);
        spoke(s, life_of(s, &ls) < l) <= written(_, _, _, s, ls), lives(s, l);
        outdated(s) <= spoke(s, true);
        outdated(s) <- spoke(s, false);
        outdated(s) <- doubted(s);
        alarm(format!("store.{} runs on a data directory from before it was replaced, so its votes are ignored: `replace` it again",
                s.index())) <= outdated(s);
        promises(b, log, s, low, e, since, n, life_of(s, &ls)) <= promise(b, log, s, low, e, since, n, ls, _),
            running(log, b);
        past(b, log, s, o, vb, v) <= old_vote(b, log, s, o, vb, v), running(log, b);
        view arrived(b, log, s => count(o)) <= past(b, log, s, o, ..);
        view whole(b, log, s, low, e, since) <= promises(b, log, s, low, e, since, n, life),
            if lives[s].unwrap_or(0) <= life, if arrived[b, log, s].unwrap_or(0) == n;
        view quorum(b, log => count(s), max(low), max(e), max(since)) <= whole(b, log, s, low, e, since);
        view ready(log, b) <= running(log, b), quorum(b, log, n, ..), if n >= needed(store.len());
        trimmed(log, f) <= promise(b, log, _, _, _, since, _, _, f), if since.0 <= b;
        over(log, b, low, e, since) <= new ready(log, b), quorum(b, log, _, low, e, since), !turn(log, b, ..);
        vote(log, o, vb, v) <= over(log, b, low, _, since), whole(b, log, s, ..), past(b, log, s, o, vb, v),
            if o >= low && (o < since.1 || vb >= since.0);
        event latest(log, o => max(vb), max(vb => v)) <= vote(log, o, vb, v);
        stretch(log, vb, e, min(o), max(o)) <= latest(log, o, vb, Some(x)), let e = x.epoch;
        event crossed(log, o) <= latest(log, o, vb, Some(x)), stretch(log, wb, e, from, to),
            if wb > vb && ((e > x.epoch && from < o) || (e < x.epoch && to > o));
        kept(log, o, v) <= latest(log, o, _, v), !crossed(log, o);
        event last(log => max(o)) <= vote(log, o, ..);
        on over(log, b, low, e, since), let high = last[log].map_or(low, |o| o + 1) {
            propose(log, b, o, repeated(kept[log, o]), since) <= for o in low..high;
            turn(log, b, low, high, high, e) <+;
        }

        on new top(log, t) {
            forget promises(b, log, ..) <- promises(b, log, ..), if b < t;
            forget past(b, log, ..) <- past(b, log, ..), if b < t;
        }

        settled(log, b) <+ new decided(log, b, n), turn(log, b, _, begun, ..), if n >= begun,
            !settled(log, b);
        view serves(log) <= leads(log, b), settled(log, b), first(l), if l == me;
        on new (waiting(req, log, e, at, rs), serves(log)) {
            take(req, log, e, at, rs) <=;
            waiting(req, ..) <-;
        }

        batch(log, collect((req, e, at, rs))) <= take(req, log, e, at, rs);
        placed(log, req, o, e) <= batch(log, asks), turn(log, _, _, _, next, epoch),
            for (req, o, e) in admit(next, epoch, asks);
        propose(log, b, o, Some(e), (b, begun)) <= placed(log, _, o, e), turn(log, b, _, begun, ..);
        turn(log, b, low, begun, max(o) + 1, max(e.epoch)) <+ placed(log, _, o, e),
            turn(log, b, low, begun, ..);
        refuse append(req, stands(epoch, next)) <~ take(req, log, ..), turn(log, _, _, _, next, epoch),
            !placed(log, req, ..);
        event stray(log => max(o)) <= settle(log, o), serves(log), !batch(log, _);
        on stray(log, last), turn(log, b, low, begun, next, e), if last >= next {
            propose(log, b, o, None, (b, begun)) <= for o in next..last + 1;
            turn(log, b, low, begun, last + 1, e) <+;
        }

        table accepts(log: String, ballot: Ballot, offset: u64, by: store, life: Max<u64>);
        view counts(log, b, o, s) <= accepts(log, b, o, s, life), if lives[s].unwrap_or(0) <= life;
        on propose(log, b, o, v, since) {
            open(log, b, o, v, since) <=;
            write(b, log, o, v, since) @ s <~ store(s);
        }

        timer push(log: String, ballot: Ballot, offset: u64) every 300ms..3s
            while open(log, ballot, offset, ..);
        poll(b, log, o) @ s <~ push(log, b, o), store(s), !counts(log, b, o, s);
        write(b, log, o, v, since) @ s <~ polled(b, log, o, s), open(log, b, o, v, since),
            !counts(log, b, o, s);
        accepts(log, b, o, s, life_of(s, &ls)) <= written(b, log, o, s, ls), open(log, b, o, ..);
        view backing(log, b, o => count(s)) <= counts(log, b, o, s);
        view won(log, b, o) <= backing(log, b, o, n), if n >= needed(store.len());

        ghost table acked(log: String, offset: u64, req: Req, epoch: u64);
        on new won(log, b, o), open(log, b, o, v, since) {
            reply append(e.req, (since.0 == b || !e.records.is_empty()).then_some(o)) <~ let Some(e) = v;
            acked(log, o, e.req, e.epoch) <= let Some(e) = v;
            open(log, b, o, ..) <-;
            accepts(log, b, o, ..) <-;
        }

        view least(log, b => min(o)) <= open(log, b, o, ..);
        view decided(log, b, n) <= leads(log, b), least(log, b, n);
        decided(log, b, n) <= leads(log, b), turn(log, b, _, _, n, _), !open(log, b, ..);
        event announce(log, b, n) <= new decided(log, b, n);
        announce(log, b, n) <= settle(log, _), decided(log, b, n);
        announce(log, b, n) <= take(_, log, _, Some(at), _), turn(log, _, _, _, next, _), if at > next,
            decided(log, b, n);
        commit(b, log, low, n, begun, trimmed[log].unwrap_or(0)) @ s <~ announce(log, b, n),
            turn(log, b, low, begun, ..), if n >= begun, store(s);
        view outdone(log, b, o) <= open(log, b, o, ..), top(log, t), if b < t;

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
        durable table promised(log: String, ballot: Max<Ballot>) routed by log;
        durable table entry(log: String, offset: u64 => ballot: Ballot, value: Value) routed by log;
        view newest(log => max(o)) <= entry(log, o, ..);
        view oldest(log => min(o)) <= entry(log, o, ..);
        pong(me) @ l <~ ping(l);
        polled(b, log, o, me) @ b.1 <~ poll(b, log, o), !absent(_);
        promised(log, b) <= prepare(b, log), !absent(_);
        promised(log, b) <= write(b, log, ..), !absent(_);

        durable table epochs(log: String, epoch: Max<u64>) routed by log;
        durable table begun(log: String, since: Max<Since>) routed by log;
        durable table sure(log: String => upto: u64) routed by log;
        durable table floor(log: String, offset: Max<u64>) routed by log;
        durable table marks(log: String, by: store, upto: Max<u64>) routed by log;
        event late(log: String, ballot: Ballot);
        late(log, b) <= prepare(b, log);
        late(log, b) <= write(b, log, ..);
        late(log, b) <= commit(b, log, ..);
        outbid(log, t) @ b.1 <~ late(log, b), promised(log, t), if b < t;
        outbid(log, t) @ b.1 <~ new promised(log, t), old promised(log, b), if b.1 != t.1;
        view all_marks(log => collect(n)) <= marks(log, _, n);

        event begin(ballot: Ballot, log: String, low: u64);
        begin(b, log, low.max(floor[log].unwrap_or(0))) <= prepare(b, log), promised(log, b),
            !old promised(log, b), !absent(_), let have = sure[log].unwrap_or(0),
            let low = all_marks[log].map_or(0, |ns| reached_by(store.majority(), &ns)).min(have);
        event report(b, log, o, vb, v) <= begin(b, log, low), newest(log, last), for o in low..last + 1,
            entry(log, o, vb, v);
        event reports(b, log => count(o)) <= report(b, log, o, ..);
        old_vote(b, log, me, o, vb, v) @ b.1 <~ report(b, log, o, vb, v);
        promise(b, log, me, low, epochs[log].unwrap_or(0), begun[log].unwrap_or_default(), n, ls, f) @ b.1 <~
            begin(b, log, low), let f = floor[log].unwrap_or(0), let n = reports[b, log].unwrap_or(0),
            let ls = losses[0].unwrap_or_default();

        event put(log: String, offset: u64, ballot: Ballot, value: Value);
        on write(b, log, o, v, since), promised(log, b), !absent(_) {
            put(log, o, b, v) <=;
            begun(log, since) <=;
            written(b, log, o, me, losses[0].unwrap_or_default()) @ b.1 <~;
        }

        entry(log, o, max(b), max(b => v)) <+ put(log, o, b, v), if o >= floor[log].unwrap_or(0);
        epochs(log, e.epoch) <= put(log, _, _, Some(e));

        table known(log: String, upto: Max<(Ballot, u64, u64)>);
        event cut(log: String, floor: u64);
        on commit(b, log, low, n, from, f) {
            known(log, (b, low, n)) <=;
            begun(log, (b, from)) <=;
            cut(log, f) <=;
        }

        event look(log) <= commit(_, log, ..);
        look(log) <+ put(log, ..);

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
        knock(log, have, me) @ s <~ ask(log, have, s);
        knocked(log, have, me) @ s <~ knock(log, have, s);
        fetch(log, have, me) @ s <~ knocked(log, have, s), behind(log, have), !given(log, ..);

        event lent(by: store, log: String => votes: Vec<(u64, Ballot, Value)>);
        lent(s, log, collect((o, b, v))) <= fetch(log, from, s), sure(log, n),
            let low = from.max(floor[log].unwrap_or(0)), for o in low..n.min(low + page), entry(log, o, b, v);
        given(log, me, some(vs), begun[log].unwrap_or_default()) @ s <~ lent(s, log, vs);
        begun(log, since) <= given(log, _, _, since);

        event got(log: String, offset: u64, ballot: Ballot, value: Value);
        got(log, o, b, v) <= given(log, _, vs, _), for (o, b, v) in vs;
        put(log, o, b, v) <= got(log, o, b, v);
        promised(log, b) <= got(log, _, b, _);

        event offered(log: String => offsets: Vec<u64>);
        offered(log, collect(o)) <= got(log, o, ..);

        event reach(log: String, upto: u64);
        reach(log, gap(sure[log].unwrap_or(0), &os)) <= offered(log, os);
        rise(log, n) <= reach(log, n);
        fetch(log, n, me) @ s <~ given(log, s, ..), reach(log, n), marks(log, s, m),
            if m > n && n > sure[log].unwrap_or(0);

        durable table lives(of: store, life: Max<u64>) routed to all;
        durable table lost(life: u64) routed to all;
        lost(n << 40) <= start(n), replaced();
        lives(me, life) <= lost(life);
        view losses(0 => collect((s, life))) <= lives(s, life);

        durable table back(life: u64) routed to all;
        view absent(life) <= lost(life), !back(life);

        view alarm(why: String);
        alarm(String::from("it was replaced, and waits for its state from a majority of stores: start those that are down, and replace no other. If a majority was replaced, appends cannot resume: copy the output of `anabranch log read` to a new deployment")) <=
            absent(_);

        timer recall(life: u64) every 100ms..1s while absent(life);
        event logs(to: store => all: Vec<Known>);
        event votes(to: store => all: Vec<(String, u64, Ballot, Value)>);
        table heard(life: u64, by: store);
        forgot(me, life) @ s <~ recall(life), store(s), if s != me, !heard(life, s);
        lives(s, life) <= forgot(s, life);
        event asked(s, life) <= forgot(s, life), old lives(s, life), !absent(_);
        logs(s, collect((log, b, e, since, f, n))) <= asked(s, _), promised(log, b),
            let e = epochs[log].unwrap_or(0), let since = begun[log].unwrap_or_default(),
            let f = floor[log].unwrap_or(0), let n = sure[log].unwrap_or(0);
        votes(s, collect((log, o, b, v))) <= asked(s, _), newest(log, last),
            for o in sure[log].unwrap_or(0)..last + 1, entry(log, o, b, v);
        recalled(life, me, logs[s].unwrap_or_default(), votes[s].unwrap_or_default(), ls) @ s <~
            asked(s, life), let ls = losses[0].unwrap_or_default();
        heard(life, s) <= recalled(life, s, ..);

        table decided(log: String, upto: Max<u64>);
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
        put(log, o, b, v) <= vote(log, o, b, v), !entry(log, o, ..);
        put(log, o, b, v) <= vote(log, o, b, v), entry(log, o, c, _), if c < b;
        view short(log) <= decided(log, n), if sure[log].unwrap_or(0) < n;
        view told(life => count(s)) <= heard(life, s);
        view whole(life) <= lost(life), if told[life].unwrap_or(0) >= others(store.len()), !short(_);
        back(life) <+ new whole(life);

        view loose(log: String, have: u64);
        loose(log, have) <= newest(log, n), let have = sure[log].unwrap_or(0), if n >= have;

        timer forgotten(log: String, have: u64) every 1s..10s jitter 200ms while loose(log, have);
        settle(log, n) @ l <~ forgotten(log, _), newest(log, n), leader(l);

        table copying(log: String => upto: u64);
        outbid(log, (r + 1, l)) @ l <~ forgotten(log, have), known(log, k), let ((r, l), low, _) = k,
            if have < low, !copying(log, _);
        copying(log, n) <+ reach(log, n), if n > sure[log].unwrap_or(0);

        timer stalled(log: String, upto: u64) after 10s while copying(log, upto);
        copying(log, _) <- stalled(log, _);
        floor(log, below.min(sure[log].unwrap_or(0))) <= trim(_, log, below);

        table trims(req: Req => log: String, below: u64);
        trims(req, log, floor[log].unwrap_or(0)) <+ trim(req, log, _), !trims(req, ..), !absent(_);
        discard(req, log, f, me, begun[log].unwrap_or_default()) @ s <~ new trims(req, log, f), store(s);

        table discards(req: Req, by: store);
        timer urge(req: Req) every 300ms..3s while trims(req, ..);
        discard(req, log, f, me, begun[log].unwrap_or_default()) @ s <~ urge(req), trims(req, log, f),
            store(s);
        on discard(req, log, f, s, since) {
            begun(log, since) <=;
            cut(log, f) <=;
            discarded(req, me, f) @ s <~;
        }

        discards(req, s) <= discarded(req, s, f), trims(req, _, f);
        view quorum_voters(req => count(m)) <= discards(req, m);
        view trimmed(req) <= quorum_voters(req, n), if n >= store.majority();
        on new trimmed(req), trims(req, _, f) {
            reply trim(req, f) <~;
            trims(req, ..) <-;
            discards(req, _) <-;
        }

        entry(log, o, ..) <- new floor(log, high), old oldest(log, low), for o in low..high;

        table readers(req: Req => log: String, from: u64);
        readers(req, log, from) <= read(req, log, from, _), !absent(_);
        on read(..), absent(_) {}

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

    /// All that may be read is the same everywhere.
    never disagree(log, o) <= entry(log, o, _, v) at p, sure(log, n) at p, entry(log, o, _, w) at q,
        sure(log, m) at q, if o < n && o < m && v != w;
    /// What was acknowledged is where the writer was told.
    never lost(log, o) <= acked(log, o, req, _) at _, entry(log, o, _, v) at p, sure(log, n) at p,
        if o < n && !is_of(&v, req);
    /// Once a later epoch has written, no earlier one does.
    never fenced(log, a, b) <= acked(log, a, _, e) at _, acked(log, b, _, f) at _, if a < b && e > f;
    /// One request, one entry.
    never twice(log, a, b) <= acked(log, a, req, _) at _, acked(log, b, req, _) at _, if a < b;
    sometimes appended(log) <= acked(log, ..) at _;
}
