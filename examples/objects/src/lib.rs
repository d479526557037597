//! The metadata of an object store: buckets with quotas, conditional writes, paged listing, and multipart uploads that
//! expire.
//!
//! A bucket applies one change per tick, so that each sees the quota and the objects that the previous one left. Reads
//! do not queue. Every rule concerns one bucket, which lets the rewriter partition the service.

use anabranch::{Data, Req};
use std::time::Duration;

/// A precondition on the object that a change replaces or deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Condition {
    /// Always holds.
    Any,
    /// There is no object.
    Absent,
    /// The object has this etag.
    Etag(u128),
}

/// A step of a multipart upload. A key has at most one open upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Step {
    /// Opens the upload, which expires after this time. A restart or failover starts the time again.
    Begin(Duration),
    /// Adds or replaces the part with this number and size. Parts count against the quota.
    Part(u64, u64),
    /// Turns the parts into an object with this etag.
    Complete(u128),
    /// Discards the parts.
    Abort,
}

/// Why a request was refused. A refused request changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Error {
    /// The key is empty, or longer than 1,024 bytes.
    InvalidKey,
    /// The bucket, object or upload does not exist.
    NotFound,
    /// The condition does not hold, or what the request would create exists.
    PreconditionFailed,
    /// The bucket's quota would be exceeded.
    OverQuota,
}

/// A change that waits for its bucket's turn, with the arguments of its request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Job {
    /// A `create` request.
    Create(Req, u64),
    /// A `put` request.
    Put(Req, String, u64, u128, Condition),
    /// A `delete` request.
    Delete(Req, String, Condition),
    /// A `rename` request.
    Rename(Req, String, String),
    /// An `upload` request. The abort of an expired upload has none.
    Upload(Option<Req>, String, Step),
}

/// `current` is the size and etag of the object, if there is one.
fn holds(condition: Condition, current: Option<(u64, u128)>) -> bool {
    match (condition, current) {
        (Condition::Any, _) | (Condition::Absent, None) => true,
        (Condition::Etag(etag), Some(object)) => object.1 == etag,
        _ => false,
    }
}

/// Checks that `size` bytes may replace `replaced` bytes under `key`. `free` is the unused quota, if the bucket exists.
fn may_store(key: &str, size: u64, replaced: u64, free: Option<u128>) -> Result<(), Error> {
    match free {
        None => Err(Error::NotFound),
        Some(_) if key.is_empty() || key.len() > 1024 => Err(Error::InvalidKey),
        Some(free) if u128::from(size.saturating_sub(replaced)) > free => Err(Error::OverQuota),
        Some(_) => Ok(()),
    }
}

/// Checks that an object of `size` bytes may replace the current one.
pub fn may_put(
    key: &str,
    size: u64,
    condition: Condition,
    current: Option<(u64, u128)>,
    free: Option<u128>,
) -> Result<(), Error> {
    match holds(condition, current) {
        true => may_store(key, size, current.map_or(0, |object| object.0), free),
        false => Err(Error::PreconditionFailed),
    }
}

/// Checks that the current object may be deleted.
pub fn may_delete(condition: Condition, current: Option<(u64, u128)>) -> Result<(), Error> {
    match current {
        None => Err(Error::NotFound),
        Some(_) if holds(condition, current) => Ok(()),
        Some(_) => Err(Error::PreconditionFailed),
    }
}

/// The number of the part that a step writes, or else 0.
pub fn part_number(step: Step) -> u64 {
    if let Step::Part(number, _) = step { number } else { 0 }
}

/// Checks a step of the upload under `key`. `replaced` is the present size of the part that it writes.
pub fn may_upload(
    key: &str,
    step: Step,
    is_open: bool,
    replaced: u64,
    free: Option<u128>,
) -> Result<(), Error> {
    match step {
        Step::Begin(_) if is_open => Err(Error::PreconditionFailed),
        Step::Begin(_) => may_store(key, 0, 0, free),
        _ if !is_open => Err(Error::NotFound),
        Step::Part(_, size) => may_store(key, size, replaced, free),
        Step::Complete(_) | Step::Abort => Ok(()),
    }
}

anabranch::protocol! {
    /// Buckets of objects. Each bucket is linearizable, and stays within its quota.
    protocol objects;
    use crate::{Condition, Error, Job, Step, may_delete, may_put, may_upload, part_number};

    role store;

    /// Creates a bucket that holds up to `quota` bytes.
    request create(bucket: String, quota: u64) -> () else Error at store by bucket;
    /// Creates or replaces an object. `etag` is a digest of its contents, such as MD5.
    request put(bucket: String, key: String, size: u64, etag: u128, condition: Condition)
        -> () else Error at store by bucket;
    /// Reads an object.
    request get(bucket: String, key: String) -> (size: u64, etag: u128) else Error at store by bucket;
    /// Deletes an object.
    request delete(bucket: String, key: String, condition: Condition) -> () else Error at store by bucket;
    /// Moves an object to an unused key, atomically.
    request rename(bucket: String, key: String, to: String) -> () else Error at store by bucket;
    /// Lists up to `limit` objects, and at most 1,000, in key order. `after` is the last key of the previous page.
    request list(bucket: String, prefix: String, after: String, limit: u64)
        -> (page: Vec<(String, u64, u128)>) at store by bucket;
    /// Runs a step of a multipart upload.
    request upload(bucket: String, key: String, step: Step) -> () else Error at store by bucket;

    at store {
        durable table quota(bucket: String => bytes: u64);
        durable table object(bucket: String, key: String => size: u64, etag: u128);
        durable table open(bucket: String, key: String => lifetime: Duration);
        durable table part(bucket: String, key: String, number: u64 => size: u64);
        view stored(bucket => sum(size as u128)) <= object(bucket, _, size, _);
        view staged(bucket => sum(size as u128)) <= part(bucket, _, _, size);
        view gathered(bucket, key => sum(size as u128)) <= part(bucket, key, _, size);

        // --- Reads ---
        reply get(req, size, etag) <~ get(req, b, key), object(b, key, size, etag);
        refuse get(req, Error::NotFound) <~ get(req, b, key), !object(b, key, ..);

        event page(b, req => least(n, (key, size, etag))) <= list(req, b, prefix, after, limit),
            let n = limit.min(1000), object(b, key, size, etag), if key.starts_with(&prefix) && key > after;
        reply list(req, page[b, req].unwrap_or_default()) <~ list(req, b, ..);

        // --- Scheduling: one change per bucket and tick ---
        use module turns((bucket: String), Job, jobs, turn);
        // With `after`, partitions would have to restart together, since a restart fires such a timer again.
        timer expire(bucket: String, key: String) every lifetime while open(bucket, key, lifetime);
        jobs(b, Job::Create(req, bytes)) <= create(req, b, bytes);
        jobs(b, Job::Put(req, key, size, etag, condition)) <= put(req, b, key, size, etag, condition);
        jobs(b, Job::Delete(req, key, condition)) <= delete(req, b, key, condition);
        jobs(b, Job::Rename(req, key, to)) <= rename(req, b, key, to);
        jobs(b, Job::Upload(Some(req), key, step)) <= upload(req, b, key, step);
        jobs(b, Job::Upload(None, key, Step::Abort)) <= expire(b, key);

        event free(bucket: String => bytes: u128);
        free(b, u128::from(bytes).saturating_sub(used)) <= turn(b, _), quota(b, bytes),
            let used = stored[b].unwrap_or(0).saturating_add(staged[b].unwrap_or(0));

        // --- Buckets and objects ---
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

        // --- Multipart uploads ---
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
            let Some(size) = u64::try_from(gathered[b, key].unwrap_or(0)).ok();     // it is within the quota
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

#[rustfmt::skip]
pub mod objects_scaled;
