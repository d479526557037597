//! `workflows`: workflows_base, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. cohash: partition shard, launch by key, run by key, signal by key, cancel by key, retry by key, show by
//!    key, work by lane, advance.done by key, advance.failed by key, outside.done by key, outside.failed by key,
//!    meet.done by lane, meet.failed by lane, begin by key, post by key, stop by key, touch by place, touched by
//!    key, release by place, withdraw by place, check_holder by key
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, calls, place, clock, draws, block, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `launch` by key, `run` by key, `signal` by key, `cancel`
//!      by key, `retry` by key, `show` by key, `work` by lane, `advance.done` by key, `advance.failed` by key,
//!      `outside.done` by key, `outside.failed` by key, `meet.done` by lane, `meet.failed` by lane, `begin` by
//!      key, `post` by key, `stop` by key, `touch` by place, `touched` by key, `release` by place, `withdraw` by
//!      place, `check_holder` by key
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `in_flight` is lost in a crash; partitions still restart independently, because the plan assumes
//!      `crashes`
//!
//! Assumptions (not checked from the rules):
//!
//! - `Arc::unwrap_or_clone` is pure, and does not panic
//! - `Run::of` is pure, and does not panic
//! - `State::finished` is pure, and does not panic
//! - `State::of` is pure, and does not panic
//! - `State::stopping` is pure, and does not panic
//! - `Text::default` is pure, and does not panic
//! - `Text::from` is pure, and does not panic
//! - `begins_run` is pure, and does not panic
//! - `child` is pure, and does not panic
//! - `index_result` is pure, and does not panic
//! - `is_child` is pure, and does not panic
//! - `mail_result` is pure, and does not panic
//! - `mismatch_message` is pure, and does not panic
//! - `parent` is pure, and does not panic
//! - nothing depends on the order of clock readings that `shard` takes for inputs with different keys: each
//!   partition has its own clock
//! - it is acceptable that a crash of `shard` loses the volatile state of only some keys, and `start` fires for
//!   those while the others continue
//! - `reply work(req, turns) <~ meet.done(_, req, turns)` answers a request only once, or always with the same
//!   response

anabranch::protocol! {
    /// Durable workflows: functions whose steps take effect once, and the rows that they share.
    protocol workflows;
    use crate::step::{CANCEL, Given, Job, Next, NoResult, Owner, Place, Run, State, Step, Text, Told, Write};
    use crate::step::{NO_LIMIT, NO_WORKER, Report, Turn, WORKER_GONE};
    use crate::step::{begins_run, child, index_result, invalid_key_message, is_child, is_valid_name,
            mail_result};
    use crate::step::{mismatch_message, parent, stagger, time_between, without_mark};
    use std::sync::Arc;

    role shard, partitioned;

    param first_pause: Duration = 1s;
    param longest_pause: Duration = 5min;
    param keep: Duration = 24h;
    param keep_steps: Duration = 1h;
    param patience: Duration = 90s;

    /// Starts a run, and responds once that is durable. Refused if the key exists with another function or other arguments.
    request launch(key: Text, function: Text, args: Bytes) -> () else String at shard by key routed by key;
    /// Like `launch`, but waits for the result.
    request run(key: Text, function: Text, args: Bytes)
        -> (result: Bytes) else NoResult at shard by key routed by key;
    /// Delivers a signal. The first value of a name wins. `taken` is false if the run is not running, or has another value.
    request signal(key: Text, name: Text, value: Bytes) -> (taken: bool) at shard by key routed by key;
    /// Cancels a run and its children, and lets the function compensate. `force` ends the run without compensation.
    /// `found` is false if the run is not running.
    request cancel(key: Text, force: bool) -> (found: bool) at shard by key routed by key;
    /// Retries a failed function now, instead of after its backoff. `found` is false unless the run waits for its function.
    request retry(key: Text) -> (found: bool) at shard by key routed by key;
    /// Returns the state of a run, and its steps so far.
    request show(key: Text) -> (run: Option<Run>) at shard by key routed by key;
    /// A remote worker polls for turns, or reports one. `lane` is a number that routes the request to one particular node.
    request work(lane: u64, report: Report) -> (turns: Vec<(u64, Turn)>) at shard by lane routed by lane;
    /// Runs the function up to its step `at`, without external side effects, and so need not wait for the WAL.
    /// `born` is the start time of the run, and `told` has its earlier steps.
    call advance(key: Text, born: u64, at: u64 => now: u64, told: Told) -> (next: Next) at shard;
    /// Like `advance`, but permits one external side effect, and so waits until all earlier steps are durable.
    call outside(key: Text, born: u64, at: u64 => now: u64, told: Told) -> (next: Next) at shard;
    /// Passes the report of a remote worker to the pending calls, and returns its next turns; see `workers.rs`.
    call meet(lane: u64, req: Req => report: Report) -> (turns: Vec<(u64, Turn)>) at shard;
    message begin(key: Text, function: Text, args: Bytes) to shard routed by key, logged;
    message post(key: Text, name: Text, value: Option<Bytes>) to shard routed by key, logged;
    message stop(key: Text) to shard routed by key, logged;
    message touch(place: Place, job: Arc<Job>) to shard routed by place, logged;
    message touched(key: Text, at: u64, given: Given) to shard routed by key, logged;
    message release(place: Place, owner: Owner, write: Write) to shard routed by place, logged;
    message withdraw(place: Place, step: (Text, u64, u64)) to shard routed by place;
    message check_holder(key: Text, place: Place, owner: Owner) to shard routed by key;

    at shard {
        durable table running(key: Text => function: Text, args: Bytes, born: u64) routed by key;
        durable table turn(key: Text => at: u64) routed by key;
        durable table step(key: Text => at: u64, name: Text) routed by key;
        durable table log(key: Text, at: u64 => name: Text, given: Given, ms: u64) routed by key;
        durable table done(key: Text => function: Text, args: Bytes, born: u64,
                result: Option<Bytes>) routed by key;
        timer forget_result(key: Text) every keep while done(key, ..);
        timer forget_steps(key: Text) after keep_steps while done(key, ..);
        event valid_request(req: Req, key: Text, function: Text, args: Bytes);
        event start_request(key: Text, function: Text, args: Bytes);
        event rejection(key: Text, req: Req, why: String);
        table in_flight(key: Text => at: u64);
        table last_error(key: Text => why: String);
        timer backoff(key: Text, at: u64) every first_pause..longest_pause while turn(key, at);
        event attempt(key: Text, at: u64, effect_allowed: bool);
        table early_retry(key: Text => delay: Duration);
        timer early_retry_due(key: Text) after delay while early_retry(key, delay);
        event resume(key: Text, at: u64, name: Text, given: Given);
        event failed(key: Text, why: String);
        view warning(why: String);
        event worker_response(key: Text, at: u64, next: Next);
        event step_requested(key: Text, at: u64, name: Text, what: Step);
        event step_completed(key: Text, at: u64, name: Text, given: Given);
        durable table wants(key: Text => place: Arc<Place>) routed by key;
        done(key, ..) <- forget_result(key), !wants(key, _);
        log(key, ..) <- forget_result(key);
        log(key, ..) <- forget_steps(key);
        valid_request(req, key, function, args) <= launch(req, key, function, args), if is_valid_name(&key);
        valid_request(req, key, function, args) <= run(req, key, function, args), if is_valid_name(&key);
        start_request(key, function, args) <= valid_request(_, key, function, args);
        start_request(key, function, args) <= begin(key, function, args);
        event started(key => min((function, args))) <= start_request(key, function, args),
            !old running(key, ..), !old done(key, ..);
        on started(key, (function, args)) {
            running(key, function, args, now_ms()) <=;
            turn(key, 0) <=;
        }

        rejection(key, req, why) <= valid_request(req, key, function, args),
            running(key, other_function, other_args, _),
            let Some(why) = mismatch_message(&key, (&function, &args), (&other_function, &other_args));
        rejection(key, req, why) <= valid_request(req, key, function, args),
            done(key, other_function, other_args, ..),
            let Some(why) = mismatch_message(&key, (&function, &args), (&other_function, &other_args));
        rejection(key, req, invalid_key_message(&key)) <= launch(req, key, ..), if !is_valid_name(&key);
        rejection(key, req, invalid_key_message(&key)) <= run(req, key, ..), if !is_valid_name(&key);
        reply launch(req) <~ launch(req, key, ..), !rejection(key, req, _);
        refuse launch(req, why) <~ launch(req, key, ..), rejection(key, req, why);
        refuse run(req, NoResult::Refused(why)) <~ run(req, key, ..), rejection(key, req, why);
        attempt(key, 0, false) <= started(key, _);
        attempt(key, at, false) <= backoff(key, at), !old in_flight(key, _);
        attempt(key, at, false) <= retry(_, key), turn(key, at), !old in_flight(key, _);
        attempt(key, at, false) <= advance.done(key, _, at, Next::Forgotten), turn(key, at);
        attempt(key, at, true) <= outside.done(key, _, at, Next::Forgotten), turn(key, at);
        early_retry(key, stagger(&key)) <= start(_), turn(key, _);
        early_retry(key, time_between(now_ms(), until)) <+ next_action(key, _, Next::Fails(_, until)),
            if until < NO_LIMIT;
        attempt(key, at, false) <= early_retry_due(key), turn(key, at), !old in_flight(key, _);
        early_retry(key, _) <- early_retry_due(key);
        event history(key => collect((n, name, given))) <= attempt(key, ..), log(key, n, name, given, _);

        durable table holds(key: Text, lock: Arc<(Place, Owner)>) routed by key;
        event finished(key: Text => result: Option<Bytes>);
        table waiting_client(key: Text, req: Req);
        timer client_timeout(key: Text, req: Req) after 10min while waiting_client(key, req);
        durable table stopping(key: Text, force: bool) routed by key;
        on attempt(key, at, effect_allowed), running(key, function, args, born), !stopping(key, true) {
            in_flight(key, at) <+;
            advance(key, born, at, now_ms(), Told::All(function, args, history[key].unwrap_or_default())) <~
                if !effect_allowed;
            outside(key, born, at, now_ms(), Told::All(function, args, history[key].unwrap_or_default())) <~
                if effect_allowed;
        }

        resume(key, at + 1, name, given) <= step_completed(key, at, name, given), !stopping(key, true);
        on resume(key, at, name, given), running(key, _, _, born) {
            in_flight(key, at) <+;
            advance(key, born, at, now_ms(), Told::Last(name, given)) <~;
        }

        durable table stopped(key: Text) routed by key;
        table effect_attempted(key: Text => at: u64);
        event yields_to_cancel(key: Text, at: u64);
        on next_action(key, at, Next::Outside(_)), running(key, _, _, born), !stopping(key, true),
            !yields_to_cancel(key, _) {
            in_flight(key, at) <+;
            outside(key, born, at, now_ms(), Told::Go) <~;
        }

        failed(key, why) <= advance.failed(key, _, _, why);
        failed(key, why) <= outside.failed(key, _, _, why);
        failed(key, why) <= next_action(key, _, Next::Fails(why, _)), !yields_to_cancel(key, _);
        in_flight(key, _) <- advance.done(key, ..);
        in_flight(key, _) <- outside.done(key, ..);
        in_flight(key, _) <- failed(key, _);
        last_error(key, max(why)) <+ failed(key, why), !stopped(key);
        last_error(key, max(format!("it was cancelled, and {why}"))) <+ failed(key, why), stopped(key);
        last_error(key, _) <- next_action(key, _, next), if next.made_progress();
        last_error(key, _) <- next_action(key, _, Next::Outside(_)), last_error(key, why),
            if why.starts_with(NO_WORKER) || why == WORKER_GONE;
        warning(why) <= last_error(_, why), if why.starts_with(NO_WORKER);
        warning(format!("runs of `{function}` fail, and are tried again: `anabranch workflows list` says why")) <=
            last_error(key, why), running(key, function, ..), if !why.starts_with(NO_WORKER);
        reply retry(req, turn[key].is_some()) <~ retry(req, key);
        meet(lane, req, report) <~ work(req, lane, report);
        reply work(req, turns) <~ meet.done(_, req, turns);
        on meet.failed(..) {}

        worker_response(key, at, next) <= advance.done(key, _, at, next);
        worker_response(key, at, next) <= outside.done(key, _, at, next);
        event next_action(key, at => min(next)) <= worker_response(key, at, next), turn(key, at);
        step_requested(key, at, name, what) <= next_action(key, at, Next::Step(name, what, _)),
            !yields_to_cancel(key, _);
        on step_requested(key, at, name, what) {
            turn(key, _) <-;
            step(key, at, name) <=;
            step_completed(key, at, name, given) <= let Some(given) = what.immediate_result();
        }

        on step_requested(key, _, _, Step::Touch(place, job)) {
            touch(place, job) @ shard.of(place) <~;
            wants(key, Arc::new(place)) <=;
            holds(key, Arc::new((place, owner))) <= let Some(owner) = job.holds();
        }

        on step_requested(key, _, _, Step::Release(owner, places)) {
            release(place, owner, write) @ shard.of(place) <~ for (place, write) in places;
            holds(key, _) <-;
        }

        begin(child, function, args) @ shard.of(child) <~
            step_requested(_, _, _, Step::Begin(child, function, args));
        stop(child) @ shard.of(child) <~ step_requested(_, _, name, Step::Wait(child, ..)),
            if without_mark(&name) == CANCEL;
        step_completed(key, at, name, given) <= touched(key, at, given), step(key, at, name);
        on step_completed(key, at, name, given) {
            log(key, at, name, given, now_ms()) <=;
            turn(key, at + 1) <+;
            step(key, ..) <-;
            wants(key, _) <-;
        }

        finished(key, result) <= next_action(key, _, Next::Done(result));

        event interrupt(key: Text, at: u64);
        event cancel_children(key: Text);
        timer withdraw_retry(key: Text) every 100ms while stopping(key, true), wants(key, _);
        timer row_timeout(key: Text) after patience while stopping(key, true), wants(key, _);
        durable table mail(key: Text, name: Text => value: Option<Bytes>) routed by key;
        on finished(key, result), running(key, function, args, born) {
            done(key, function, args, born, result) <=;
            post(parent_key, key, result) @ shard.of(parent_key) <~ let Some(parent_key) = parent(&key);
            release(place, owner, Write::Keep) @ shard.of(place) <~ holds(key, lock),
                let (place, owner) = Arc::unwrap_or_clone(lock);
            holds(key, _) <- !wants(key, _);
            running(key, ..) <-;
            turn(key, _) <-;
            step(key, ..) <-;
            mail(key, ..) <-;
            last_error(key, _) <-;
            stopping(key, _) <-;
            stopped(key) <-;
        }

        waiting_client(key, req) <= run(req, key, ..), !rejection(key, req, _);
        waiting_client(key, req) <- client_timeout(key, req);
        on new (waiting_client(key, req), done(key, _, _, _, result)) {
            reply run(req, value) <~ let Some(value) = result;
            refuse run(req, NoResult::Cancelled) <~ if result.is_none();
            waiting_client(key, req) <-;
        }

        stopping(key, true) <= cancel(_, key, true), running(key, ..);
        stopping(key, false) <= cancel(_, key, false), running(key, ..), !old stopped(key);
        stopping(key, false) <= stop(key), running(key, ..), !old stopped(key);
        reply cancel(req, running[key].is_some()) <~ cancel(req, key, _);
        effect_attempted(key, at) <= attempt(key, at, _), early_retry(key, _), !old effect_attempted(key, _);
        effect_attempted(key, at) <+ outside.failed(key, _, at, _);
        effect_attempted(key, at) <+ outside.done(key, _, at, Next::Fails(..)), !yields_to_cancel(key, _);
        effect_attempted(key, _) <- step_completed(key, ..);
        effect_attempted(key, _) <- finished(key, _);
        attempt(key, at, false) <= cancel(_, key, false), turn(key, at), !old in_flight(key, _);
        attempt(key, at, false) <= stop(key), turn(key, at), !old in_flight(key, _);
        yields_to_cancel(key, at) <= next_action(key, at, next), stopping(key, force),
            if next.yields_to_cancel(force);
        yields_to_cancel(key, at) <= next_action(key, at, Next::Outside(false)), stopping(key, false),
            !effect_attempted(key, at);
        view forced(key, at) <= stopping(key, true), turn(key, at);
        view forced_idle(key, at) <= forced(key, at), !in_flight(key, _);
        interrupt(key, at) <= yields_to_cancel(key, at);
        interrupt(key, at) <= new forced_idle(key, at);
        interrupt(key, at) <= start(_), forced_idle(key, at);

        durable table awaits(key: Text => mail: Text, deaf: bool) routed by key;
        durable table alarm(until: u64, key: Text) routed by key;
        event delivered(key: Text, name: Text, value: Option<Bytes>);
        event conflicting_signal(key: Text, req: Req);
        table wait_remaining(key: Text => left: Duration, until: u64);
        timer wait_timeout(key: Text) after left while wait_remaining(key, left, _);
        interrupt(key, at) <= new (stopping(key, force), awaits(key, what, deaf), step(key, at, _)),
            if force || !deaf && !is_child(&what), !mail(key, what, _), !wait_timeout(key),
            !first_ready(key, _);
        step_completed(key, at, Text::from("cancel"), Given::Cancelled) <= interrupt(key, at),
            !stopping(key, true);
        on step_completed(key, _, _, Given::Cancelled) {
            stopped(key) <=;
            stopping(key, false) <-;
        }

        cancel_children(key) <= interrupt(key, _);
        cancel_children(key) <= finished(key, None);
        cancel_children(key) <= new (stopping(key, false), awaits(key, what, false)), if is_child(&what);
        stop(child) @ shard.of(child) <~ cancel_children(key), running(key, _, _, born),
            log(key, at, name, given, _), if begins_run(&name, &given), let child = child(&key, born, at);
        on stop(key), !running(key, ..), !old done(key, ..) {
            done(key, Text::default(), Bytes::new(), now_ms(), None) <=;
            post(parent_key, key, None) @ shard.of(parent_key) <~ let Some(parent_key) = parent(&key);
        }

        finished(key, None) <= interrupt(key, _), stopping(key, true);
        withdraw(place, (key, born, at)) @ shard.of(place) <~ withdraw_retry(key), wants(key, row),
            let place = Arc::unwrap_or_clone(row), running(key, _, _, born), step(key, at, _);
        interrupt(key, at) <= row_timeout(key), step(key, at, _), !touched(key, at, _);
        on touched(key, ..), !running(key, ..) {
            release(place, owner, Write::Keep) @ shard.of(place) <~ holds(key, lock),
                let (place, owner) = Arc::unwrap_or_clone(lock);
            holds(key, _) <-;
            wants(key, _) <-;
        }

        release(place, owner, Write::Keep) @ shard.of(place) <~ check_holder(key, place, owner),
            let born = owner.born, !running(key, _, _, born), !done(key, _, _, born, _);
        event recorded_steps(key => collect((at, name, given, ms))) <= show(_, key),
            log(key, at, name, given, ms);
        reply show(req,
                Some(Run::of(function, args, born, State::of(step[key], last_error[key]),
                recorded_steps[key]))) <~ show(req, key), running(key, function, args, born), !done(key, ..),
            !stopping(key, _);
        reply show(req,
                Some(Run::of(function, args, born, State::stopping(last_error[key]), recorded_steps[key]))) <~
            show(req, key), running(key, function, args, born), !done(key, ..), stopping(key, _);
        reply show(req, Some(Run::of(function, args, born, State::finished(result), recorded_steps[key]))) <~
            show(req, key), done(key, function, args, born, result);
        reply show(req, None) <~ show(req, key), !running(key, ..), !done(key, ..);
        delivered(key, name, value) <= post(key, name, value);
        delivered(key, name, Some(value)) <= signal(_, key, name, value), if is_valid_name(&name);
        mail(key, name, min(value)) <= delivered(key, name, value), running(key, ..), !old mail(key, name, _);
        conflicting_signal(key, req) <= signal(req, key, name, value), mail(key, name, known),
            if known != Some(value);
        reply signal(req, running[key].is_some()) <~ signal(req, key, ..), !conflicting_signal(key, req);
        reply signal(req, false) <~ signal(req, key, ..), conflicting_signal(key, req);
        awaits(key, name, deaf) <= next_action(key, _, Next::Step(_, Step::Wait(name, ..), deaf)),
            !yields_to_cancel(key, _);
        on step_requested(key, _, _, Step::Wait(_, ms, _)), if ms > 0, let until = now_ms().saturating_add(ms) {
            alarm(until, key) <=;
            wait_remaining(key, time_between(0, ms), until) <=;
        }

        wait_remaining(key, time_between(now_ms(), until), until) <= start(_), alarm(until, key);
        step_completed(key, at, name, mail_result(&name, value)) <=
            new (awaits(key, what, _), mail(key, what, value), step(key, at, name));
        step_completed(key, at, name, Given::Late) <= wait_timeout(key), step(key, at, name),
            awaits(key, what, _), !mail(key, what, _), !first_ready(key, _);

        durable table either(key: Text, mail: Text => number: u64) routed by key;
        either(key, name, min(n)) <= step_requested(key, _, _, Step::Wait(_, _, names)),
            for (n, name) in (0_u64..).zip(names);
        event first_ready(key => min(n)) <= new (either(key, name, n), mail(key, name, _));
        step_completed(key, at, name, index_result(n)) <= first_ready(key, n), step(key, at, name);

        event wait_ended(key: Text);
        wait_ended(key) <= step_completed(key, ..);
        wait_ended(key) <= finished(key, _);
        on wait_ended(key) {
            awaits(key, ..) <-;
            alarm(until, key) <- wait_remaining(key, _, until);
            wait_remaining(key, ..) <-;
            either(key, ..) <-;
        }

        durable table row(place: Place => value: Bytes) routed by place;
        durable table lock(place: Place => owner: Owner) routed by place;
        durable table queue(place: Place, job: Arc<Job>) routed by place;
        event uncontended(place => min(job)) <= touch(place, job), !lock(place, _), !queue(place, _);
        queue(place, job) <+ touch(place, job), !uncontended(place, job);
        view ready(place => min(job)) <= queue(place, job), !lock(place, _);
        view must_abort(place, job) <= queue(place, job), lock(place, owner), if job.must_abort(&owner);

        event execute(place: Place, job: Arc<Job>);
        execute(place, job) <= uncontended(place, job);
        execute(place, job) <= new ready(place, job);
        execute(place, job) <= start(_), ready(place, job);

        event abort(place: Place, job: Arc<Job>);
        abort(place, job) <= new must_abort(place, job);
        abort(place, job) <= start(_), must_abort(place, job);
        abort(place, job) <= withdraw(place, step), queue(place, job), lock(place, _), if job.step() == step;

        event executed(place: Place, job: Arc<Job>, given: Given, write: Write);
        executed(place, job, given, write) <= execute(place, job), let (given, write) = job.apply(row[place]);
        executed(place, job, Given::Died, Write::Keep) <= abort(place, job);
        on executed(place, job, given, _) {
            queue(place, job) <-;
            touched(job.run(), job.at, given) @ shard.of(job.run()) <~;
        }

        lock(place, owner) <+ execute(place, job), let Some(owner) = job.holds();

        timer holder_check(place: Place) every patience while lock(place, _), queue(place, _);
        check_holder(key, place, owner) @ shard.of(key) <~ holder_check(place), lock(place, owner),
            let key = owner.run.clone();

        event row_write(place: Place, write: Write);
        row_write(place, write) <= executed(place, _, _, write);
        on release(place, owner, write), lock(place, owner) {
            row_write(place, write) <=;
            lock(place, _) <-;
        }

        row(place, value) <+ row_write(place, Write::Put(value));
        row(place, _) <- row_write(place, Write::Remove);

        ghost table executions(place: Place, step: (Text, u64, u64) => n: u64);
        executions(place, step, 1) <= execute(place, job), let step = job.step(),
            !old executions(place, step, _);
        executions(place, step, n + 1) <+ execute(place, job), let step = job.step(),
            old executions(place, step, n);
    }

    /// Safety: each step executes at most once on its row.
    never twice(step) <= executions(_, step, n) at _, if n > 1;
    /// Liveness: all locks are eventually released, and all runs finish.
    eventually all_free() within 1min <= let n = count(place <= lock(place, _) at _), if n == 0;
    eventually all_done() within 1min <= let n = count(key <= running(key, ..) at _), if n == 0;
}
