//! A durable job queue with expiring leases, delays, deduplication and dead letters.

use anabranch::core::id::Id;
use anabranch::{Bytes, Data};
use std::time::Duration;

/// A worker's hold on a job, until the worker settles the job or the lease expires.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Lease {
    /// The job.
    pub job: Id,
    /// The number of this lease among the job's leases, from 1. It serves as a fencing token.
    pub token: u64,
    /// The job's payload.
    pub payload: Bytes,
}

/// How a worker settles a job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum How {
    /// The job is done.
    Done,
    /// Retry the job after this delay.
    Again(Duration),
    /// The worker needs more time: restart the lease.
    Extend,
}

/// Why `settle` had no effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Lost {
    /// The lease expired. Another worker has the job, or will get it.
    Expired,
    /// The job is done, or never existed.
    Gone,
}

/// The counts of one queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Stats {
    /// Jobs that are ready to be leased.
    pub ready: u64,
    /// Jobs whose delay has not elapsed.
    pub delayed: u64,
    /// Jobs that are leased to workers.
    pub leased: u64,
    /// Dead letters: jobs that used up their tries.
    pub dead: u64,
    /// Workers that wait for a job.
    pub workers: u64,
}

anabranch::protocol! {
    /// Each job is delivered at least once, and is in one lease at a time.
    protocol job_queue;
    use crate::{How, Lease, Lost, Stats};

    role shard;                                     // each queue lives on one shard
    param tries: u64 = 5;                           // leases before a job becomes a dead letter
    param patience: Duration = 5s;                  // how long a worker waits for a job
    param remember: Duration = 5min;                // how long a deduplication key is kept

    request enqueue(queue: String, payload: Bytes, delay: Duration, key: Option<String>)
        -> (job: Id) at shard by queue;
    request lease(queue: String, hold: Duration) -> (lease: Option<Lease>) at shard by queue;
    request settle(queue: String, job: Id, token: u64, how: How) -> () else Lost at shard by queue;
    request redrive(queue: String) -> (jobs: u64) at shard by queue;
    request stats(queue: String) -> (stats: Stats) at shard by queue;

    at shard {
        durable table jobs(job: Id => queue: String, payload: Bytes);
        // How often a job has been leased, and its limit.
        durable table tried(job: Id => leases: u64, most: u64);

        // --- Enqueueing ---
        // Of several requests with the same key, the first creates the job, and all get its id.
        durable table known(queue: String, key: String => job: Id);
        timer forget_key(queue: String, key: String) after remember while known(queue, key, _);
        known(q, k, _) <- forget_key(q, k);
        event keyed(req, q, k) <= enqueue(req, q, _, _, Some(k));
        event first(q, k => min(req)) <= keyed(req, q, k), !old known(q, k, _);
        event needs_job(req) <= enqueue(req, _, _, _, None);
        needs_job(req) <= first(_, _, req);
        event create(unique(), req) <= needs_job(req);
        on create(j, req), enqueue(req, q, payload, delay, key) {
            jobs(j, q, payload) <=;
            tried(j, 0, tries) <=;
            schedule(j, q, delay) <=;
            known(q, k, j) <= let Some(k) = key;
            reply enqueue(req, j) <~ if key.is_none();
        }
        reply enqueue(req, j) <~ keyed(req, q, k), known(q, k, j);

        // --- Delays ---
        // A job becomes ready at once, or after its delay (`later`). A crash restarts the delays.
        event schedule(job: Id, queue: String, delay: Duration);
        event ready(queue: String, job: Id);
        durable table later(job: Id => queue: String, delay: Duration);
        timer due(job: Id) after delay while later(job, _, delay);
        ready(q, j) <= schedule(j, q, delay), if delay.is_zero();
        later(j, q, delay) <= schedule(j, q, delay), if !delay.is_zero();
        on due(j), later(j, q, _) {
            ready(q, j) <=;
            later(j, ..) <-;
        }

        // --- The queue of ready jobs ---
        // Jobs join `line` at the back and leave at the front, so its positions have no gaps.
        durable table line(queue: String, pos: u64 => job: Id);
        view front(q => min(pos)) <= line(q, pos, _);
        view back(q => max(pos)) <= line(q, pos, _);
        event arrivals(q => collect(j)) <= ready(q, j);
        line(q, pos, j) <+ arrivals(q, js), let next = back[q].map_or(0, |pos| pos + 1),
            for (pos, j) in (next..).zip(js);

        // --- Leasing ---
        // The n-th waiting worker gets the n-th job from the front.
        table waiting(queue: String, req: Req => hold: Duration);
        waiting(q, req, hold) <= lease(req, q, hold);
        waiting(q, req, _) <- lease.gone(req, q, _);
        view has_workers(q) <= waiting(q, ..);
        event can_lease(q) <= new (has_workers(q), front(q, _));
        event waiting_workers(q => collect(req)) <= can_lease(q), waiting(q, req, _);
        event grant(req, q, pos, j) <= waiting_workers(q, reqs), front(q, low),
            for (req, pos) in reqs.into_iter().zip(low..), line(q, pos, j);
        on grant(req, q, pos, j), waiting(q, req, hold), jobs(j, _, payload), tried(j, n, most) {
            leased(j, q, n + 1, hold, 0) <=;
            tried(j, n + 1, most) <+;
            line(q, pos, _) <-;
            waiting(q, req, _) <-;
            reply lease(req, Some(Lease { job: j, token: n + 1, payload })) <~;
        }
        timer wait_timeout(queue: String, req: Req) after patience while waiting(queue, req, _);
        on wait_timeout(q, req), !grant(req, q, ..) {
            waiting(q, req, _) <-;
            reply lease(req, None) <~;
        }

        // --- Settling ---
        // The worker settles the job, or the lease expires. `verdict` picks one of this tick's `settle` requests.
        durable table leased(job: Id => queue: String, token: u64, hold: Duration, extended: u64);
        timer expired(job: Id, token: u64, extended: u64) after hold
            while leased(job, _, token, hold, extended);
        event verdict(j => min(how)) <= settle(_, _, j, t, how), leased(j, _, t, ..);
        event settled(req) <= settle(req, _, j, t, how), leased(j, _, t, ..), verdict(j, how);
        reply settle(req) <~ settled(req);
        refuse settle(req, if jobs[j].is_some() { Lost::Expired } else { Lost::Gone }) <~
            settle(req, _, j, ..), !settled(req);

        event failed(job: Id, delay: Duration);
        failed(j, delay) <= verdict(j, How::Again(delay));
        failed(j, Duration::ZERO) <= expired(j, ..), !verdict(j, _);
        on failed(j, delay), leased(j, q, ..), tried(j, n, most) {
            leased(j, ..) <-;
            schedule(j, q, delay) <= if n < most;
            dead(q, j) <= if n >= most;
        }
        leased(j, q, t, hold, n + 1) <+ verdict(j, How::Extend), leased(j, q, t, hold, n);
        ghost table finished(job: Id);
        on verdict(j, How::Done) {
            finished(j) <=;
            jobs(j, ..) <-;
            tried(j, ..) <-;
            leased(j, ..) <-;
        }

        // --- Dead letters ---
        // `redrive` requeues dead jobs. Their tokens keep increasing, so an old lease stays invalid.
        durable table dead(queue: String, job: Id);
        on redrive(_, q), dead(q, j), tried(j, n, _) {
            dead(q, j) <-;
            tried(j, n, n + tries) <+;
            ready(q, j) <=;
        }
        view dead_count(q => count(j)) <= dead(q, j);
        reply redrive(req, dead_count[q].unwrap_or(0)) <~ redrive(req, q);

        // --- Statistics ---
        view ready_count(q => count(j)) <= line(q, _, j);
        view delayed(q => count(j)) <= later(j, q, _);
        view leased_count(q => count(j)) <= leased(j, q, ..);
        view workers(q => count(req)) <= waiting(q, req, _);
        reply stats(req, Stats {
                ready: ready_count[q].unwrap_or(0),
                delayed: delayed[q].unwrap_or(0),
                leased: leased_count[q].unwrap_or(0),
                dead: dead_count[q].unwrap_or(0),
                workers: workers[q].unwrap_or(0),
            }) <~ stats(req, q);
    }

    never lost(j) <= jobs(j, ..) at s, !line(_, _, j) at s, !leased(j, ..) at s, !later(j, ..) at s,
        !dead(_, j) at s;
    never twice(j) <= leased(j, ..) at _, line(_, _, j) at _;
    never idle_beside_work(q) <= waiting(q, ..) at s, line(q, ..) at s;
    never revived(j) <= finished(j) at _, jobs(j, ..) at _;
    sometimes done(j) <= finished(j) at _;
}
