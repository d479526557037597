//! The protocol.
//!
//! A *run* is known by its key. It is either its function's turn (`turn`: a worker is to say what comes next), or a step is under way
//! (`step`). Both are durable, and one tick leads from one to the other, with the step's result in the `log`. So an answer
//! that comes twice, or late, finds that it is not its turn. Nodes tell each other in `logged` messages, each of which is taken once,
//! whatever crashes; there is nothing to recognise repeats by, and nothing to collect later.
//!
//! Transactions hold their rows until they end (strict two-phase locking), in durable tables. What they write lies with the function
//! until then, so the step that ends one decides it, and the rows follow. Until they have, they are locked: nobody sees half of it.
//!
//! A run that is cancelled gets `Given::Cancelled` in the place of a step, so that this is part of what its function is played again.

anabranch::protocol! {
    /// Functions whose effects are those of one run, and the rows that they share.
    protocol workflows;
    use crate::step::{Given, Job, Next, NoResult, Owner, Place, Run, State, Step, Text, Told, Write};
    use crate::step::{arrived, bad_key, begins_run, behind, child, differs, ends_transaction};
    use crate::step::{is_child, is_free, parent, portion};

    role shard;
    param first_pause: Duration = 1s;               // until a function that failed is tried again; then the pauses grow
    param longest_pause: Duration = 5min;
    param keep: Duration = 24h;                     // how long results are known

    /// Begins a run, unless there is one with this key. It is answered once that is on disk, and refused if that one was begun otherwise.
    request launch(key: Text, function: Text, args: Bytes) -> () else String at shard by key;
    /// The same, and waits for the result.
    request run(key: Text, function: Text, args: Bytes) -> (result: Bytes) else NoResult at shard by key;
    /// Mail for a run. The first of a name counts. `false`: there is no such run, it is over, or it has other mail of this name.
    request signal(key: Text, name: Text, value: Bytes) -> (taken: bool) at shard by key;

    /// Cancels a run and those that it has begun, once. Its function can undo what it did. With `force` it is not asked: the run
    /// ends, and lets go of its rows. `false`: there is no such run, or it is over.
    request cancel(key: Text, force: bool) -> (found: bool) at shard by key;
    /// Has a function that failed tried again at once. `false`: it is not its turn.
    request retry(key: Text) -> (found: bool) at shard by key;
    /// What a run does, and its steps so far.
    request show(key: Text) -> (run: Option<Run>) at shard by key;

    /// Has a worker run the function up to its step with the number `at`. Nothing is done outside meanwhile, so that this need not wait for
    /// the disk. `life` is the node's.
    call advance(run: Text, born: u64, at: u64 => life: u64, told: Told) -> (next: Next) at shard;
    /// The same, and this step may do something outside.
    call outside(run: Text, born: u64, at: u64 => life: u64, told: Told) -> (next: Next) at shard;

    message begin(key: Text, function: Text, args: Bytes) to shard logged;
    message post(key: Text, name: Text, value: Option<Bytes>) to shard logged;
    message stop(key: Text) to shard logged;
    message free(run: Text, born: u64, since: u64) to shard logged;
    message withdraw(run: Text, born: u64) to shard;
    message touch(place: Place, job: Job) to shard logged;
    message touched(key: Text, at: u64, given: Given) to shard logged;
    message release(place: Place, owner: Owner, write: Write) to shard logged;

    // Runs.
    at shard {
        durable table running(key: Text => function: Text, args: Bytes, born: u64);
        durable table turn(key: Text => at: u64);
        durable table step(key: Text => at: u64, name: Text);
        durable table log(key: Text, at: u64 => name: Text, given: Given, ms: u64);
        durable table done(key: Text => function: Text, args: Bytes, born: u64, result: Option<Bytes>);
        timer forget_result(key: Text) after keep while done(key, ..);
        done(key, ..) <- forget_result(key);

        event asks(req: Req, key: Text, function: Text, args: Bytes);
        asks(req, key, f, a) <= launch(req, key, f, a), if is_free(&key);
        asks(req, key, f, a) <= run(req, key, f, a), if is_free(&key);
        event wanted(key: Text, function: Text, args: Bytes);
        wanted(key, f, a) <= asks(_, key, f, a);
        wanted(key, f, a) <= begin(key, f, a);
        event first(key => min((f, a))) <= wanted(key, f, a), !old running(key, ..), !old done(key, ..);
        on first(key, (f, a)) {
            running(key, f, a, now_ms()) <=;
            turn(key, 0) <=;
        }
        event wrong(req: Req, why: String);
        wrong(req, why) <= asks(req, key, f, a), running(key, g, b, _),
            let Some(why) = differs(&key, (&f, &a), (&g, &b));
        wrong(req, why) <= asks(req, key, f, a), done(key, g, b, ..),
            let Some(why) = differs(&key, (&f, &a), (&g, &b));
        wrong(req, bad_key(&key)) <= launch(req, key, ..), if !is_free(&key);
        wrong(req, bad_key(&key)) <= run(req, key, ..), if !is_free(&key);
        reply launch(req) <~ launch(req, ..), !wrong(req, _);
        refuse launch(req, why) <~ launch(req, ..), wrong(req, why);
        refuse run(req, NoResult::Refused(why)) <~ run(req, ..), wrong(req, why);

        // Whose turn it is. A worker keeps a function from one step to the next, and needs to hear of that step only. One that has not
        // kept it is told everything. A call that failed, or that a crash forgot, is made again.
        table life(n: u64);
        life(n) <= start(n);
        table under_way(key: Text => at: u64);
        table trouble(key: Text => why: String);
        timer again(key: Text, at: u64) every first_pause..longest_pause while turn(key, at);
        event attempt(key: Text, at: u64, may: bool);
        attempt(key, 0, false) <= first(key, _);
        attempt(key, at, false) <= again(key, at), !old under_way(key, _);
        attempt(key, at, false) <= retry(_, key), turn(key, at), !old under_way(key, _);
        attempt(key, at, false) <= take_up(part), left(part, key, at), turn(key, at), !old under_way(key, _);
        attempt(key, at, false) <= advance.done(key, _, at, Next::Forgotten), turn(key, at);
        attempt(key, at, true) <= outside.done(key, _, at, Next::Forgotten), turn(key, at);
        // After a start they are taken up in portions, so that the first go on while the others still wait.
        table left(part: u64, key: Text, at: u64);
        left(part, key, at) <= start(_), turn(key, at), let part = portion(&key);
        view portions(=> min(part)) <= left(part, _, _);
        timer take_up(part: u64) after 1ms while portions(part);
        left(part, _, _) <- take_up(part);
        event history(key => collect((n, name, given))) <= attempt(key, _, _), log(key, n, name, given, _);
        on attempt(key, at, may), running(key, f, a, born), life(n), !stopping(key, true) {
            under_way(key, at) <+;
            advance(key, born, at, n, Told::All(f, a, history[key].unwrap_or_default())) <~ if !may;
            outside(key, born, at, n, Told::All(f, a, history[key].unwrap_or_default())) <~ if may;
        }
        event go_on(key: Text, at: u64, name: Text, given: Given);
        go_on(key, at + 1, name, given) <= ended(key, at, name, given), !stopping(key, true);
        on go_on(key, at, name, given), running(key, _, _, born), life(n) {
            under_way(key, at) <+;
            advance(key, born, at, n, Told::Last(name, given)) <~;
        }
        on answer(key, at, Next::Outside(_)), running(key, _, _, born), life(n), !stopping(key, true), !heeds(key, _) {
            under_way(key, at) <+;
            outside(key, born, at, n, Told::Go) <~;
        }
        event failed(key: Text, why: String);
        failed(key, why) <= advance.failed(key, _, _, why);
        failed(key, why) <= outside.failed(key, _, _, why);
        under_way(key, _) <- advance.done(key, ..);
        under_way(key, _) <- outside.done(key, ..);
        under_way(key, _) <- failed(key, _);
        trouble(key, max(why)) <+ failed(key, why), !stopped(key);
        trouble(key, max(format!("it was cancelled, and {why}"))) <+ failed(key, why), stopped(key);
        trouble(key, _) <- answer(key, _, next), if next.gets_on();
        reply retry(req, turn[key].is_some()) <~ retry(req, key);

        // What it does next.
        event said(key: Text, at: u64, next: Next);
        said(key, at, next) <= advance.done(key, _, at, next);
        said(key, at, next) <= outside.done(key, _, at, next);
        event answer(key, at => min(next)) <= said(key, at, next), turn(key, at);
        event asked(key: Text, at: u64, name: Text, what: Step);
        event ended(key: Text, at: u64, name: Text, given: Given);
        asked(key, at, name, what) <= answer(key, at, Next::Step(name, what, _)), !heeds(key, _);
        on asked(key, at, name, what) {
            turn(key, _) <-;
            step(key, at, name) <=;
            ended(key, at, name, given) <= let Some(given) = what.at_once();
        }
        // Rows that are here need no message: such a step is over in the same tick.
        touch(place, job) @ shard.of(place) <~ asked(_, _, _, Step::Touch(place, job)),
            if shard.of(place) != me;
        queue(place, job) <= asked(_, _, _, Step::Touch(place, job)), if shard.of(place) == me;
        ended(key, at, name, given) <= did(_, job, given, _), let (key, _, at) = job.step(),
            if shard.of(key) == me, step(key, at, name);
        event ends(place: Place, owner: Owner, write: Write);
        ends(place, owner, write) <= asked(_, _, _, Step::Release(owner, places)),
            for (place, write) in places;
        release(place, owner, write) @ shard.of(place) <~ ends(place, owner, write), if shard.of(place) != me;
        begin(child, f, a) @ shard.of(child) <~ asked(_, _, _, Step::Begin(child, f, a));
        ended(key, at, name, given) <= touched(key, at, given), step(key, at, name);
        on ended(key, at, name, given) {
            log(key, at, name, given, now_ms()) <=;
            turn(key, at + 1) <+;
            step(key, ..) <-;
        }

        // The end of a run. Whoever began it has the result by mail.
        event over(key: Text => result: Option<Bytes>);
        over(key, result) <= answer(key, _, Next::Done(result));
        on over(key, result), running(key, f, a, born) {
            done(key, f, a, born, result) <=;
            post(whose, key, result) @ shard.of(whose) <~ let Some(whose) = parent(&key);
            running(key, ..) <-;
            turn(key, _) <-;
            step(key, ..) <-;
            log(key, ..) <-;
            mail(key, ..) <-;
            awaits(key, ..) <-;
            alarm(_, key) <-;
            trouble(key, _) <-;
            stopping(key, _) <-;
            stopped(key) <-;
        }
        table waits(key: Text, req: Req);
        waits(key, req) <= run(req, key, ..), !wrong(req, _);
        // Clients ask anew before that.
        timer gone(key: Text, req: Req) after 10min while waits(key, req);
        waits(key, req) <- gone(key, req);
        on new (waits(key, req), done(key, _, _, _, result)) {
            reply run(req, value) <~ let Some(value) = result;
            refuse run(req, NoResult::Cancelled) <~ if result.is_none();
            waits(key, req) <-;
        }

        // Cancelling. What is done outside, or waits for a row, is waited for; then the function is told in the place of its next
        // step that can be cancelled. That happens once, so that it can undo things in peace. What was tried outside may have been done
        // though nobody has heard of it, so it is tried until it gives a result: else the function could not know what there is to undo.
        durable table stopping(key: Text, force: bool);
        durable table stopped(key: Text);
        stopping(key, true) <= cancel(_, key, true), running(key, ..);
        stopping(key, false) <= cancel(_, key, false), running(key, ..), !old stopped(key);
        stopping(key, false) <= stop(key), running(key, ..), !old stopped(key);
        reply cancel(req, running[key].is_some()) <~ cancel(req, key, _);
        table tried(key: Text => at: u64);
        tried(key, at) <= start(_), turn(key, at);
        tried(key, at) <+ outside.failed(key, _, at, _);
        tried(key, _) <- ended(key, ..);
        tried(key, _) <- over(key, _);
        attempt(key, at, false) <= cancel(_, key, false), turn(key, at), !old under_way(key, _);
        attempt(key, at, false) <= stop(key), turn(key, at), !old under_way(key, _);
        event heeds(key: Text, at: u64);
        heeds(key, at) <= answer(key, at, next), stopping(key, force), if next.heeds(force);
        heeds(key, at) <= answer(key, at, Next::Outside(false)), stopping(key, false), !tried(key, at);
        view idle(key, at) <= stopping(key, true), turn(key, at), !under_way(key, _);
        event cut(key: Text, at: u64);
        cut(key, at) <= heeds(key, at);
        cut(key, at) <= new idle(key, at);
        cut(key, at) <= start(_), idle(key, at);
        cut(key, at) <= new (stopping(key, force), awaits(key, what, deaf), step(key, at, _)),
            if force || !deaf && !is_child(&what), !mail(key, what, _), !rings(key);
        ended(key, at, Text::from("cancel"), Given::Cancelled) <= cut(key, at), !stopping(key, true);
        // So it does by a run that it waited for.
        on ended(key, _, _, Given::Cancelled) {
            stopped(key) <=;
            stopping(key, false) <-;
        }
        // A run that it waits for is cancelled and still waited for: only then is it known what there is to undo.
        event passes_on(key: Text);
        passes_on(key) <= cut(key, _);
        passes_on(key) <= over(key, None);
        passes_on(key) <= new (stopping(key, false), awaits(key, what, false)), if is_child(&what);
        stop(child) @ shard.of(child) <~ passes_on(key), running(key, _, _, born), log(key, at, name, given, _),
            if begins_run(&name, &given), let child = child(&key, born, at);
        // It may be stopped before it has begun.
        on stop(key), !running(key, ..), !old done(key, ..) {
            done(key, Text::default(), Bytes::new(), now_ms(), None) <=;
            post(whose, key, None) @ shard.of(whose) <~ let Some(whose) = parent(&key);
        }

        // By force: what its last transaction holds is free again. What an earlier one writes may still be on its way.
        event transactions(key => max(at)) <= cut(key, _), stopping(key, true), log(key, at, name, given, _),
            if ends_transaction(&name, &given);
        on cut(key, _), stopping(key, true), running(key, _, _, born) {
            over(key, None) <=;
            free(key, born, behind(transactions[key])) @ s <~ shard(s);
        }

        // It may wait for a row that is never free. Its job may not have come there yet, so this is said again.
        timer insist(key: Text) every 100ms while stopping(key, true), step(key, ..);
        withdraw(key, born) @ s <~ insist(key), running(key, _, _, born), shard(s);

        // For people.
        event story(key => collect((at, name, given, ms))) <= show(_, key), log(key, at, name, given, ms);
        reply show(req, Some(Run::going(f, a, born, State::of(step[key], trouble[key]), story[key]))) <~
            show(req, key), running(key, f, a, born), !done(key, ..), !stopping(key, _);
        reply show(req, Some(Run::going(f, a, born, State::stops(trouble[key]), story[key]))) <~
            show(req, key), running(key, f, a, born), !done(key, ..), stopping(key, _);
        reply show(req, Some(Run::over(f, a, born, result))) <~ show(req, key), done(key, f, a, born, result);
        reply show(req, None) <~ show(req, key), !running(key, ..), !done(key, ..);

        // Waiting for mail, for time to pass, or for what comes first.
        durable table mail(key: Text, name: Text => value: Option<Bytes>);
        durable table awaits(key: Text => mail: Text, deaf: bool);
        durable table alarm(until: u64, key: Text);
        event posted(key: Text, name: Text, value: Option<Bytes>);
        posted(key, name, value) <= post(key, name, value);
        // Who sleeps waits for mail without a name, and who waits for a run for mail with its key.
        posted(key, name, Some(value)) <= signal(_, key, name, value), if is_free(&name);
        mail(key, name, min(value)) <= posted(key, name, value), running(key, ..), !old mail(key, name, _);
        event contrary(req: Req);
        contrary(req) <= signal(req, key, name, value), mail(key, name, known), if known != Some(value);
        reply signal(req, running[key].is_some()) <~ signal(req, key, ..), !contrary(req);
        reply signal(req, false) <~ signal(req, ..), contrary(req);

        awaits(key, name, deaf) <= answer(key, _, Next::Step(_, Step::Wait(name, _), deaf)), !heeds(key, _);
        alarm(now_ms() + ms, key) <= asked(key, _, _, Step::Wait(_, ms)), if ms > 0;
        timer look(on: bool) every 10ms while alarm(_, _), let on = true;
        var clock(now: u64) = 0;
        clock(now_ms()) <+ look(_);
        view soonest(=> min(until)) <= alarm(until, _);
        view late(until) <= soonest(until), clock(now), if until <= now;
        event rings(key: Text);
        rings(key) <= new (late(until), alarm(until, key));
        ended(key, at, name, arrived(v)) <= new (awaits(key, what, _), mail(key, what, v), step(key, at, name));
        ended(key, at, name, Given::Late) <= rings(key), step(key, at, name), awaits(key, what, _),
            !mail(key, what, _);
        on ended(key, ..) {
            awaits(key, ..) <-;
            alarm(_, key) <-;
        }
    }

    // Rows. One job after the other has its turn at a row that nobody holds, the oldest first.
    at shard {
        durable table row(place: Place => value: Bytes);
        durable table lock(place: Place => owner: Owner);
        durable table queue(place: Place, job: Job);
        queue(place, job) <= touch(place, job);
        view ready(place => min(job)) <= queue(place, job), !lock(place, _);
        view doomed(place, job) <= queue(place, job), lock(place, owner), if job.dies(&owner);

        // What stood in the way may have gone in a tick that a crash cut off from the next: hence `start`.
        event go(place: Place, job: Job);
        go(place, job) <= new ready(place, job);
        go(place, job) <= start(_), ready(place, job);
        event die(place: Place, job: Job);
        die(place, job) <= new doomed(place, job);
        die(place, job) <= start(_), doomed(place, job);
        die(place, job) <= withdraw(run, born), queue(place, job), lock(place, _), if job.owner.is_of(&run, born, 0);

        event did(place: Place, job: Job, given: Given, write: Write);
        did(place, job, given, write) <= go(place, job), let (given, write) = job.apply(row[place]);
        did(place, job, Given::Died, Write::Keep) <= die(place, job);
        on did(place, job, given, _) {
            queue(place, job) <-;
            touched(job.run(), job.at, given) @ shard.of(job.run()) <~ if shard.of(job.run()) != me;
        }
        lock(place, owner) <+ go(place, job), let Some(owner) = job.holds();

        event wrote(place: Place, write: Write);
        wrote(place, write) <= did(place, _, _, write);
        event freed(place: Place, owner: Owner, write: Write);
        freed(place, owner, write) <= release(place, owner, write);
        freed(place, owner, write) <= ends(place, owner, write), if shard.of(place) == me;
        on freed(place, owner, write), lock(place, owner) {
            wrote(place, write) <=;
            lock(place, _) <-;
        }
        on free(run, born, since), lock(place, owner), if owner.is_of(&run, born, since) {
            lock(place, _) <-;
        }
        row(place, value) <+ wrote(place, Write::Put(value));
        row(place, _) <- wrote(place, Write::Remove);

        ghost table times(key: Text, born: u64, at: u64 => n: u64);
        times(key, born, at, 1) <= go(_, job), let (key, born, at) = job.step(), !old times(key, born, at, _);
        times(key, born, at, n + 1) <+ go(_, job), let (key, born, at) = job.step(),
            old times(key, born, at, n);
    }

    /// No step is carried out twice.
    never twice(key, at) <= times(key, _, at, n) at _, if n > 1;
    /// Nobody who is over holds a row for long, and every run ends.
    eventually all_free() within 60s <= let n = count(place <= lock(place, _) at _), if n == 0;
    eventually all_done() within 60s <= let n = count(key <= running(key, _, _, _) at _), if n == 0;
}
