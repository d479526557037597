//! `objects_scaled`: objects, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. cohash: partition store, create by bucket, put by bucket, get by bucket, delete by bucket, rename by
//!    bucket, list by bucket, upload by bucket
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `create` by bucket, `put` by bucket, `get` by bucket,
//!      `delete` by bucket, `rename` by bucket, `list` by bucket, `upload` by bucket
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: no other partition depends on state that a crash loses, so partitions may restart independently
//!
//! Assumptions (not checked from the rules):
//!
//! - `may_delete` is pure, and does not panic
//! - `may_put` is pure, and does not panic
//! - `may_upload` is pure, and does not panic
//! - `part_number` is pure, and does not panic
//! - functions called by rules do not construct a `Req`
//! - the program's own types carry no `Req` inside requests

anabranch::protocol! {
    /// Buckets of objects. Each bucket is linearizable, and stays within its quota.
    protocol objects_scaled;
    use crate::{Condition, Error, Job, Step, may_delete, may_put, may_upload, part_number};

    role store, partitioned;

    /// Creates a bucket that holds up to `quota` bytes.
    request create(bucket: String, quota: u64) -> () else Error at store by bucket routed by bucket;
    /// Creates or replaces an object. `etag` is a digest of its contents, such as MD5.
    request put(bucket: String, key: String, size: u64, etag: u128, condition: Condition)
        -> () else Error at store by bucket routed by bucket;
    /// Reads an object.
    request get(bucket: String, key: String)
        -> (size: u64, etag: u128) else Error at store by bucket routed by bucket;
    /// Deletes an object.
    request delete(bucket: String, key: String, condition: Condition)
        -> () else Error at store by bucket routed by bucket;
    /// Moves an object to an unused key, atomically.
    request rename(bucket: String, key: String, to: String)
        -> () else Error at store by bucket routed by bucket;
    /// Lists up to `limit` objects, and at most 1,000, in key order. `after` is the last key of the previous page.
    request list(bucket: String, prefix: String, after: String, limit: u64)
        -> (page: Vec<(String, u64, u128)>) at store by bucket routed by bucket;
    /// Runs a step of a multipart upload.
    request upload(bucket: String, key: String, step: Step)
        -> () else Error at store by bucket routed by bucket;

    at store {
        durable table quota(bucket: String => bytes: u64) routed by bucket;
        durable table object(bucket: String, key: String => size: u64, etag: u128) routed by bucket;
        view stored(bucket => sum(size as u128)) <= object(bucket, _, size, _);

        durable table open(bucket: String, key: String => lifetime: Duration) routed by bucket;
        durable table part(bucket: String, key: String, number: u64 => size: u64) routed by bucket;
        view staged(bucket => sum(size as u128)) <= part(bucket, _, _, size);
        view gathered(bucket, key => sum(size as u128)) <= part(bucket, key, _, size);
        reply get(req, size, etag) <~ get(req, b, key), object(b, key, size, etag);
        refuse get(req, Error::NotFound) <~ get(req, b, key), !object(b, key, ..);
        event page(b, req => least(n, (key, size, etag))) <= list(req, b, prefix, after, limit),
            let n = limit.min(1000), object(b, key, size, etag), if key.starts_with(&prefix) && key > after;
        reply list(req, page[b, req].unwrap_or_default()) <~ list(req, b, ..);

        table jobs(bucket: String, job: Job);
        view turns_busy(bucket: String);
        view turns_least(bucket: String, job: Job);
        turns_least(bucket, min(j)) <= jobs(bucket, j);

        view turns_first(bucket: String, job: Job);
        turns_first(bucket, j) <= turns_least(bucket, j), !turns_busy(bucket);

        event turn(bucket: String, job: Job);
        turn(bucket, j) <= new turns_first(bucket, j);
        jobs(bucket, j) <- turn(bucket, j);
        jobs(b, Job::Create(req, bytes)) <= create(req, b, bytes);
        jobs(b, Job::Put(req, key, size, etag, condition)) <= put(req, b, key, size, etag, condition);
        jobs(b, Job::Delete(req, key, condition)) <= delete(req, b, key, condition);
        jobs(b, Job::Rename(req, key, to)) <= rename(req, b, key, to);
        jobs(b, Job::Upload(Some(req), key, step)) <= upload(req, b, key, step);

        timer expire(bucket: String, key: String) every lifetime while open(bucket, key, lifetime);
        jobs(b, Job::Upload(None, key, Step::Abort)) <= expire(b, key);

        event free(bucket: String => bytes: u128);
        free(b, u128::from(bytes).saturating_sub(used)) <= turn(b, _), quota(b, bytes),
            let used = stored[b].unwrap_or(0).saturating_add(staged[b].unwrap_or(0));
        on turn(b, Job::Create(req, bytes)) {
            quota(b, bytes) <+ !quota(b, _);
            reply create(req) <~ !quota(b, _);
            refuse create(req, Error::PreconditionFailed) <~ quota(b, _);
        }

        event write(bucket: String => key: String, size: u64, etag: u128);
        object(b, key, size, etag) <+ write(b, key, size, etag);
        on turn(b, Job::Put(req, key, size, etag, condition)),
            let result = may_put(&key, size, condition, object[b, key], free[b]) {
            write(b, key, size, etag) <= if result.is_ok();
            reply put(req) <~ if result.is_ok();
            refuse put(req, error) <~ let Err(error) = result;
        }

        on turn(b, Job::Delete(req, key, condition)), let result = may_delete(condition, object[b, key]) {
            object(b, key, ..) <- if result.is_ok();
            reply delete(req) <~ if result.is_ok();
            refuse delete(req, error) <~ let Err(error) = result;
        }

        on turn(b, Job::Rename(req, key, to)), object(b, key, size, etag),
            let result = may_put(&to, 0, Condition::Absent, object[b, to], free[b]) {
            object(b, key, ..) <- if result.is_ok();
            write(b, to, size, etag) <= if result.is_ok();
            reply rename(req) <~ if result.is_ok();
            refuse rename(req, error) <~ let Err(error) = result;
        }

        refuse rename(req, Error::NotFound) <~ turn(b, Job::Rename(req, key, _)), !object(b, key, ..);

        event accepted(bucket: String => key: String, step: Step);
        on turn(b, Job::Upload(who, key, step)), let number = part_number(step),
            let result = may_upload(&key, step, open[b, key].is_some(), part[b, key, number].unwrap_or(0),
                free[b]) {
            accepted(b, key, step) <= if result.is_ok();
            reply upload(req) <~ let Some(req) = who, if result.is_ok();
            refuse upload(req, error) <~ let Some(req) = who, let Err(error) = result;
        }

        open(b, key, lifetime) <+ accepted(b, key, Step::Begin(lifetime));
        part(b, key, number, size) <+ accepted(b, key, Step::Part(number, size));
        write(b, key, size, etag) <= accepted(b, key, Step::Complete(etag)),
            let Some(size) = u64::try_from(gathered[b, key].unwrap_or(0)).ok();
        on accepted(b, key, Step::Complete(_) | Step::Abort) {
            open(b, key, _) <-;
            part(b, key, ..) <-;
        }
    }

    never over_quota(b) <= quota(b, bytes) at p,
        let used = sum(n <= stored(b, n) at p) + sum(n <= staged(b, n) at p), if used > bytes as u128;
    never without_bucket(b, key) <= object(b, key, ..) at p, !quota(b, _) at p;
    never orphan(b, key) <= part(b, key, ..) at p, !open(b, key, _) at p;
    sometimes replacing(b, key) <= part(b, key, ..) at p, object(b, key, ..) at p;
}
