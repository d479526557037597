//! `workflows`: workflows_base, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. cohash: partition shard, launch by key, run by key, signal by key, cancel by key, retry by key, show by
//!    key, work by lane, advance.done by key, advance.failed by key, outside.done by key, outside.failed by key,
//!    meet.done by lane, meet.failed by lane, begin by key, post by key, stop by key, touch by place, touched by
//!    key, release by place, withdraw by place, vouch by key
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, calls, place, clock, draws, block, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `launch` by key, `run` by key, `signal` by key, `cancel`
//!      by key, `retry` by key, `show` by key, `work` by lane, `advance.done` by key, `advance.failed` by key,
//!      `outside.done` by key, `outside.failed` by key, `meet.done` by lane, `meet.failed` by lane, `begin` by
//!      key, `post` by key, `stop` by key, `touch` by place, `touched` by key, `release` by place, `withdraw` by
//!      place, `vouch` by key
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `under_way` is lost in a crash; partitions still restart independently, because the plan assumes
//!      `crashes`
//!
//! Assumptions (not checked from the rules):
//!
//! - `Arc::unwrap_or_clone` is pure, and does not panic
//! - `Run::of` is pure, and does not panic
//! - `State::of` is pure, and does not panic
//! - `State::over` is pure, and does not panic
//! - `State::stops` is pure, and does not panic
//! - `Text::default` is pure, and does not panic
//! - `Text::from` is pure, and does not panic
//! - `arrived` is pure, and does not panic
//! - `begins_run` is pure, and does not panic
//! - `child` is pure, and does not panic
//! - `differs` is pure, and does not panic
//! - `is_child` is pure, and does not panic
//! - `parent` is pure, and does not panic
//! - `which` is pure, and does not panic
//! - nothing depends on the order of clock readings that `shard` takes for inputs with different keys: each
//!   partition has its own clock
//! - it is acceptable that a crash of `shard` loses the volatile state of only some keys, and `start` fires for
//!   those while the others continue
//! - `reply work(req, turns) <~ meet.done(_, req, turns)` answers a request only once, or always with the same
//!   response

anabranch::protocol! {
    /// Functions whose effects are those of one run, and the rows that they share.
    protocol workflows;
    use crate::step::{CANCEL, Given, Job, Next, NoResult, Owner, Place, Run, State, Step, Text, Told, Write};
    use crate::step::{arrived, bad_key, begins_run, between, child, differs, is_child, is_free, parent, shown,
            spread};
    use crate::step::{NO_LIMIT, NO_WORKER, Report, Turn, WORKER_GONE, which};
    use std::sync::Arc;

    role shard, partitioned;

    param first_pause: Duration = 1s;
    param longest_pause: Duration = 5min;
    param keep: Duration = 24h;
    param keep_steps: Duration = 1h;
    param patience: Duration = 90s;

    /// Begins a run, unless there is one with this key. It is answered once that is on disk, and refused if that one was begun otherwise.
    request launch(key: Text, function: Text, args: Bytes) -> () else String at shard by key routed by key;
    /// The same, and waits for the result.
    request run(key: Text, function: Text, args: Bytes)
        -> (result: Bytes) else NoResult at shard by key routed by key;
    /// Mail for a run. The first of a name counts. `false`: there is no such run, it is over, or it has other mail of this name.
    request signal(key: Text, name: Text, value: Bytes) -> (taken: bool) at shard by key routed by key;
    /// Cancels a run and those that it has begun, once. Its function can undo what it did. With `force` it is not asked: the run
    /// ends, and lets go of its rows. `false`: there is no such run, or it is over.
    request cancel(key: Text, force: bool) -> (found: bool) at shard by key routed by key;
    /// Has a function that failed tried again at once. `false`: it is not its turn.
    request retry(key: Text) -> (found: bool) at shard by key routed by key;
    /// What a run does, and its steps so far.
    request show(key: Text) -> (run: Option<Run>) at shard by key routed by key;
    /// A worker in another process says what it has done, or asks for more. It has a `lane` for each node.
    request work(lane: u64, report: Report) -> (turns: Vec<(u64, Turn)>) at shard by lane routed by lane;
    /// Has a worker run the function up to its step with the number `at`. Nothing is done outside meanwhile, so that this need not wait for
    /// the disk.
    call advance(key: Text, born: u64, at: u64 => now: u64, told: Told) -> (next: Next) at shard;
    /// The same, and this step may do something outside.
    call outside(key: Text, born: u64, at: u64 => now: u64, told: Told) -> (next: Next) at shard;
    /// Brings a worker together with the calls that wait for one.
    call meet(lane: u64, req: Req => report: Report) -> (turns: Vec<(u64, Turn)>) at shard;
    message begin(key: Text, function: Text, args: Bytes) to shard routed by key, logged;
    message post(key: Text, name: Text, value: Option<Bytes>) to shard routed by key, logged;
    message stop(key: Text) to shard routed by key, logged;
    message touch(place: Place, job: Arc<Job>) to shard routed by place, logged;
    message touched(key: Text, at: u64, given: Given) to shard routed by key, logged;
    message release(place: Place, owner: Owner, write: Write) to shard routed by place, logged;
    message withdraw(place: Place, step: (Text, u64, u64)) to shard routed by place;
    message vouch(key: Text, place: Place, owner: Owner) to shard routed by key;

    at shard {
        durable table running(key: Text => function: Text, args: Bytes, born: u64) routed by key;
        durable table turn(key: Text => at: u64) routed by key;
        durable table step(key: Text => at: u64, name: Text) routed by key;
        durable table log(key: Text, at: u64 => name: Text, given: Given, ms: u64) routed by key;
        durable table done(key: Text => function: Text, args: Bytes, born: u64,
                result: Option<Bytes>) routed by key;
        timer forget_result(key: Text) every keep while done(key, ..);
        timer forget_steps(key: Text) after keep_steps while done(key, ..);
        event asks(req: Req, key: Text, function: Text, args: Bytes);
        event wanted(key: Text, function: Text, args: Bytes);
        event wrong(key: Text, req: Req, why: String);
        table under_way(key: Text => at: u64);
        table trouble(key: Text => why: String);
        timer again(key: Text, at: u64) every first_pause..longest_pause while turn(key, at);
        event attempt(key: Text, at: u64, may: bool);
        table soon(key: Text => delay: Duration);
        timer due(key: Text) after delay while soon(key, delay);
        event go_on(key: Text, at: u64, name: Text, given: Given);
        event failed(key: Text, why: String);
        view warning(why: String);
        event said(key: Text, at: u64, next: Next);
        event asked(key: Text, at: u64, name: Text, what: Step);
        event ended(key: Text, at: u64, name: Text, given: Given);
        durable table wants(key: Text => place: Arc<Place>) routed by key;
        done(key, ..) <- forget_result(key), !wants(key, _);
        log(key, ..) <- forget_result(key);
        log(key, ..) <- forget_steps(key);
        asks(req, key, f, a) <= launch(req, key, f, a), if is_free(&key);
        asks(req, key, f, a) <= run(req, key, f, a), if is_free(&key);
        wanted(key, f, a) <= asks(_, key, f, a);
        wanted(key, f, a) <= begin(key, f, a);
        event first(key => min((f, a))) <= wanted(key, f, a), !old running(key, ..), !old done(key, ..);
        on first(key, (f, a)) {
            running(key, f, a, now_ms()) <=;
            turn(key, 0) <=;
        }

        wrong(key, req, why) <= asks(req, key, f, a), running(key, g, b, _),
            let Some(why) = differs(&key, (&f, &a), (&g, &b));
        wrong(key, req, why) <= asks(req, key, f, a), done(key, g, b, ..),
            let Some(why) = differs(&key, (&f, &a), (&g, &b));
        wrong(key, req, bad_key(&key)) <= launch(req, key, ..), if !is_free(&key);
        wrong(key, req, bad_key(&key)) <= run(req, key, ..), if !is_free(&key);
        reply launch(req) <~ launch(req, key, ..), !wrong(key, req, _);
        refuse launch(req, why) <~ launch(req, key, ..), wrong(key, req, why);
        refuse run(req, NoResult::Refused(why)) <~ run(req, key, ..), wrong(key, req, why);
        attempt(key, 0, false) <= first(key, _);
        attempt(key, at, false) <= again(key, at), !old under_way(key, _);
        attempt(key, at, false) <= retry(_, key), turn(key, at), !old under_way(key, _);
        attempt(key, at, false) <= advance.done(key, _, at, Next::Forgotten), turn(key, at);
        attempt(key, at, true) <= outside.done(key, _, at, Next::Forgotten), turn(key, at);
        soon(key, spread(&key)) <= start(_), turn(key, _);
        soon(key, between(now_ms(), until)) <+ answer(key, _, Next::Fails(_, until)), if until < NO_LIMIT;
        attempt(key, at, false) <= due(key), turn(key, at), !old under_way(key, _);
        soon(key, _) <- due(key);
        event history(key => collect((n, name, given))) <= attempt(key, ..), log(key, n, name, given, _);

        durable table holds(key: Text, lock: Arc<(Place, Owner)>) routed by key;
        event over(key: Text => result: Option<Bytes>);
        table waits(key: Text, req: Req);
        timer gone(key: Text, req: Req) after 10min while waits(key, req);
        durable table stopping(key: Text, force: bool) routed by key;
        on attempt(key, at, may), running(key, f, a, born), !stopping(key, true) {
            under_way(key, at) <+;
            advance(key, born, at, now_ms(), Told::All(f, a, history[key].unwrap_or_default())) <~ if !may;
            outside(key, born, at, now_ms(), Told::All(f, a, history[key].unwrap_or_default())) <~ if may;
        }

        go_on(key, at + 1, name, given) <= ended(key, at, name, given), !stopping(key, true);
        on go_on(key, at, name, given), running(key, _, _, born) {
            under_way(key, at) <+;
            advance(key, born, at, now_ms(), Told::Last(name, given)) <~;
        }

        durable table stopped(key: Text) routed by key;
        table tried(key: Text => at: u64);
        event heeds(key: Text, at: u64);
        on answer(key, at, Next::Outside(_)), running(key, _, _, born), !stopping(key, true), !heeds(key, _) {
            under_way(key, at) <+;
            outside(key, born, at, now_ms(), Told::Go) <~;
        }

        failed(key, why) <= advance.failed(key, _, _, why);
        failed(key, why) <= outside.failed(key, _, _, why);
        failed(key, why) <= answer(key, _, Next::Fails(why, _)), !heeds(key, _);
        under_way(key, _) <- advance.done(key, ..);
        under_way(key, _) <- outside.done(key, ..);
        under_way(key, _) <- failed(key, _);
        trouble(key, max(why)) <+ failed(key, why), !stopped(key);
        trouble(key, max(format!("it was cancelled, and {why}"))) <+ failed(key, why), stopped(key);
        trouble(key, _) <- answer(key, _, next), if next.gets_on();
        trouble(key, _) <- answer(key, _, Next::Outside(_)), trouble(key, why),
            if why.starts_with(NO_WORKER) || why == WORKER_GONE;
        warning(why) <= trouble(_, why), if why.starts_with(NO_WORKER);
        warning(format!("runs of `{f}` fail, and are tried again: `anabranch workflows list` says why")) <=
            trouble(key, why), running(key, f, ..), if !why.starts_with(NO_WORKER);
        reply retry(req, turn[key].is_some()) <~ retry(req, key);
        meet(lane, req, report) <~ work(req, lane, report);
        reply work(req, turns) <~ meet.done(_, req, turns);
        on meet.failed(..) {}

        said(key, at, next) <= advance.done(key, _, at, next);
        said(key, at, next) <= outside.done(key, _, at, next);
        event answer(key, at => min(next)) <= said(key, at, next), turn(key, at);
        asked(key, at, name, what) <= answer(key, at, Next::Step(name, what, _)), !heeds(key, _);
        on asked(key, at, name, what) {
            turn(key, _) <-;
            step(key, at, name) <=;
            ended(key, at, name, given) <= let Some(given) = what.at_once();
        }

        on asked(key, _, _, Step::Touch(place, job)) {
            touch(place, job) @ shard.of(place) <~;
            wants(key, Arc::new(place)) <=;
            holds(key, Arc::new((place, owner))) <= let Some(owner) = job.holds();
        }

        on asked(key, _, _, Step::Release(owner, places)) {
            release(place, owner, write) @ shard.of(place) <~ for (place, write) in places;
            holds(key, _) <-;
        }

        begin(child, f, a) @ shard.of(child) <~ asked(_, _, _, Step::Begin(child, f, a));
        stop(child) @ shard.of(child) <~ asked(_, _, name, Step::Wait(child, ..)), if shown(&name) == CANCEL;
        ended(key, at, name, given) <= touched(key, at, given), step(key, at, name);
        on ended(key, at, name, given) {
            log(key, at, name, given, now_ms()) <=;
            turn(key, at + 1) <+;
            step(key, ..) <-;
            wants(key, _) <-;
        }

        over(key, result) <= answer(key, _, Next::Done(result));

        event cut(key: Text, at: u64);
        event passes_on(key: Text);
        timer insist(key: Text) every 100ms while stopping(key, true), wants(key, _);
        timer gives_up(key: Text) after patience while stopping(key, true), wants(key, _);
        durable table mail(key: Text, name: Text => value: Option<Bytes>) routed by key;
        on over(key, result), running(key, f, a, born) {
            done(key, f, a, born, result) <=;
            post(whose, key, result) @ shard.of(whose) <~ let Some(whose) = parent(&key);
            release(place, owner, Write::Keep) @ shard.of(place) <~ holds(key, lock),
                let (place, owner) = Arc::unwrap_or_clone(lock);
            holds(key, _) <- !wants(key, _);
            running(key, ..) <-;
            turn(key, _) <-;
            step(key, ..) <-;
            mail(key, ..) <-;
            trouble(key, _) <-;
            stopping(key, _) <-;
            stopped(key) <-;
        }

        waits(key, req) <= run(req, key, ..), !wrong(key, req, _);
        waits(key, req) <- gone(key, req);
        on new (waits(key, req), done(key, _, _, _, result)) {
            reply run(req, value) <~ let Some(value) = result;
            refuse run(req, NoResult::Cancelled) <~ if result.is_none();
            waits(key, req) <-;
        }

        stopping(key, true) <= cancel(_, key, true), running(key, ..);
        stopping(key, false) <= cancel(_, key, false), running(key, ..), !old stopped(key);
        stopping(key, false) <= stop(key), running(key, ..), !old stopped(key);
        reply cancel(req, running[key].is_some()) <~ cancel(req, key, _);
        tried(key, at) <= attempt(key, at, _), soon(key, _), !old tried(key, _);
        tried(key, at) <+ outside.failed(key, _, at, _);
        tried(key, at) <+ outside.done(key, _, at, Next::Fails(..)), !heeds(key, _);
        tried(key, _) <- ended(key, ..);
        tried(key, _) <- over(key, _);
        attempt(key, at, false) <= cancel(_, key, false), turn(key, at), !old under_way(key, _);
        attempt(key, at, false) <= stop(key), turn(key, at), !old under_way(key, _);
        heeds(key, at) <= answer(key, at, next), stopping(key, force), if next.heeds(force);
        heeds(key, at) <= answer(key, at, Next::Outside(false)), stopping(key, false), !tried(key, at);
        view forced(key, at) <= stopping(key, true), turn(key, at);
        view idle(key, at) <= forced(key, at), !under_way(key, _);
        cut(key, at) <= heeds(key, at);
        cut(key, at) <= new idle(key, at);
        cut(key, at) <= start(_), idle(key, at);

        durable table awaits(key: Text => mail: Text, deaf: bool) routed by key;
        durable table alarm(until: u64, key: Text) routed by key;
        event posted(key: Text, name: Text, value: Option<Bytes>);
        event contrary(key: Text, req: Req);
        table sleeps(key: Text => left: Duration, until: u64);
        timer rings(key: Text) after left while sleeps(key, left, _);
        cut(key, at) <= new (stopping(key, force), awaits(key, what, deaf), step(key, at, _)),
            if force || !deaf && !is_child(&what), !mail(key, what, _), !rings(key), !came(key, _);
        ended(key, at, Text::from("cancel"), Given::Cancelled) <= cut(key, at), !stopping(key, true);
        on ended(key, _, _, Given::Cancelled) {
            stopped(key) <=;
            stopping(key, false) <-;
        }

        passes_on(key) <= cut(key, _);
        passes_on(key) <= over(key, None);
        passes_on(key) <= new (stopping(key, false), awaits(key, what, false)), if is_child(&what);
        stop(child) @ shard.of(child) <~ passes_on(key), running(key, _, _, born),
            log(key, at, name, given, _), if begins_run(&name, &given), let child = child(&key, born, at);
        on stop(key), !running(key, ..), !old done(key, ..) {
            done(key, Text::default(), Bytes::new(), now_ms(), None) <=;
            post(whose, key, None) @ shard.of(whose) <~ let Some(whose) = parent(&key);
        }

        over(key, None) <= cut(key, _), stopping(key, true);
        withdraw(place, (key, born, at)) @ shard.of(place) <~ insist(key), wants(key, row),
            let place = Arc::unwrap_or_clone(row), running(key, _, _, born), step(key, at, _);
        cut(key, at) <= gives_up(key), step(key, at, _), !touched(key, at, _);
        on touched(key, ..), !running(key, ..) {
            release(place, owner, Write::Keep) @ shard.of(place) <~ holds(key, lock),
                let (place, owner) = Arc::unwrap_or_clone(lock);
            holds(key, _) <-;
            wants(key, _) <-;
        }

        release(place, owner, Write::Keep) @ shard.of(place) <~ vouch(key, place, owner),
            let born = owner.born, !running(key, _, _, born), !done(key, _, _, born, _);
        event story(key => collect((at, name, given, ms))) <= show(_, key), log(key, at, name, given, ms);
        reply show(req, Some(Run::of(f, a, born, State::of(step[key], trouble[key]), story[key]))) <~
            show(req, key), running(key, f, a, born), !done(key, ..), !stopping(key, _);
        reply show(req, Some(Run::of(f, a, born, State::stops(trouble[key]), story[key]))) <~ show(req, key),
            running(key, f, a, born), !done(key, ..), stopping(key, _);
        reply show(req, Some(Run::of(f, a, born, State::over(result), story[key]))) <~ show(req, key),
            done(key, f, a, born, result);
        reply show(req, None) <~ show(req, key), !running(key, ..), !done(key, ..);
        posted(key, name, value) <= post(key, name, value);
        posted(key, name, Some(value)) <= signal(_, key, name, value), if is_free(&name);
        mail(key, name, min(value)) <= posted(key, name, value), running(key, ..), !old mail(key, name, _);
        contrary(key, req) <= signal(req, key, name, value), mail(key, name, known), if known != Some(value);
        reply signal(req, running[key].is_some()) <~ signal(req, key, ..), !contrary(key, req);
        reply signal(req, false) <~ signal(req, key, ..), contrary(key, req);
        awaits(key, name, deaf) <= answer(key, _, Next::Step(_, Step::Wait(name, ..), deaf)), !heeds(key, _);
        on asked(key, _, _, Step::Wait(_, ms, _)), if ms > 0, let until = now_ms().saturating_add(ms) {
            alarm(until, key) <=;
            sleeps(key, between(0, ms), until) <=;
        }

        sleeps(key, between(now_ms(), until), until) <= start(_), alarm(until, key);
        ended(key, at, name, arrived(&name, v)) <=
            new (awaits(key, what, _), mail(key, what, v), step(key, at, name));
        ended(key, at, name, Given::Late) <= rings(key), step(key, at, name), awaits(key, what, _),
            !mail(key, what, _), !came(key, _);

        durable table either(key: Text, mail: Text => number: u64) routed by key;
        either(key, name, min(n)) <= asked(key, _, _, Step::Wait(_, _, names)),
            for (n, name) in (0_u64..).zip(names);
        event came(key => min(n)) <= new (either(key, name, n), mail(key, name, _));
        ended(key, at, name, which(n)) <= came(key, n), step(key, at, name);

        event wakes(key: Text);
        wakes(key) <= ended(key, ..);
        wakes(key) <= over(key, _);
        on wakes(key) {
            awaits(key, ..) <-;
            alarm(until, key) <- sleeps(key, _, until);
            sleeps(key, ..) <-;
            either(key, ..) <-;
        }

        durable table row(place: Place => value: Bytes) routed by place;
        durable table lock(place: Place => owner: Owner) routed by place;
        durable table queue(place: Place, job: Arc<Job>) routed by place;
        event direct(place => min(job)) <= touch(place, job), !lock(place, _), !queue(place, _);
        queue(place, job) <+ touch(place, job), !direct(place, job);
        view ready(place => min(job)) <= queue(place, job), !lock(place, _);
        view doomed(place, job) <= queue(place, job), lock(place, owner), if job.dies(&owner);

        event go(place: Place, job: Arc<Job>);
        go(place, job) <= direct(place, job);
        go(place, job) <= new ready(place, job);
        go(place, job) <= start(_), ready(place, job);

        event die(place: Place, job: Arc<Job>);
        die(place, job) <= new doomed(place, job);
        die(place, job) <= start(_), doomed(place, job);
        die(place, job) <= withdraw(place, step), queue(place, job), lock(place, _), if job.step() == step;

        event did(place: Place, job: Arc<Job>, given: Given, write: Write);
        did(place, job, given, write) <= go(place, job), let (given, write) = job.apply(row[place]);
        did(place, job, Given::Died, Write::Keep) <= die(place, job);
        on did(place, job, given, _) {
            queue(place, job) <-;
            touched(job.run(), job.at, given) @ shard.of(job.run()) <~;
        }

        lock(place, owner) <+ go(place, job), let Some(owner) = job.holds();

        timer doubt(place: Place) every patience while lock(place, _), queue(place, _);
        vouch(key, place, owner) @ shard.of(key) <~ doubt(place), lock(place, owner),
            let key = owner.run.clone();

        event wrote(place: Place, write: Write);
        wrote(place, write) <= did(place, _, _, write);
        on release(place, owner, write), lock(place, owner) {
            wrote(place, write) <=;
            lock(place, _) <-;
        }

        row(place, value) <+ wrote(place, Write::Put(value));
        row(place, _) <- wrote(place, Write::Remove);

        ghost table times(place: Place, step: (Text, u64, u64) => n: u64);
        times(place, step, 1) <= go(place, job), let step = job.step(), !old times(place, step, _);
        times(place, step, n + 1) <+ go(place, job), let step = job.step(), old times(place, step, n);
    }

    /// No step is carried out twice.
    never twice(step) <= times(_, step, n) at _, if n > 1;
    /// Nobody who is over holds a row for long, and every run ends.
    eventually all_free() within 1min <= let n = count(place <= lock(place, _) at _), if n == 0;
    eventually all_done() within 1min <= let n = count(key <= running(key, ..) at _), if n == 0;
}
