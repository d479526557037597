//! The records of an invocation's steps, as its requests carry them.

use super::command::completed;
use crate::failure::Failure;
use serde_json::{Value, json};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// A function is offered to cache a history from this size on.
const CACHED_FROM: usize = 4096;
/// A record below this size is kept even above the limit. The function itself takes no step once it has no room.
const SMALL: usize = 1024;

pub(super) struct History {
    /// Each as JSON. Records are only appended, so a function may cache them under `id`.
    records: Vec<String>,
    id: [u64; 2],
    /// How many of them the function has cached, according to its last response.
    cached: AtomicUsize,
    /// The size of the arguments and the records; see [`escaped_size`].
    pub bytes: usize,
    /// The most `bytes` that the function's host accepts.
    pub limit: Option<usize>,
}

/// The size of JSON as a string inside other JSON, which is how serverless platforms pass a body on.
fn escaped_size(json: &str) -> usize {
    json.len() + json.bytes().filter(|byte| matches!(byte, b'"' | b'\\')).count()
}

impl History {
    pub fn new(arguments: &Value) -> History {
        let (random, bytes) = (RandomState::new(), escaped_size(&arguments.to_string()));
        let id = [random.hash_one(0), random.hash_one(1)];
        History { records: Vec::new(), id, cached: AtomicUsize::new(0), bytes, limit: None }
    }

    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Appends a record that the function has seen already.
    pub fn push(&mut self, record: &Value) {
        self.append(record.to_string());
    }

    /// Appends a record. If no request could carry it, the step gets an error in place of its outcome.
    pub(crate) fn push_within_limit(&mut self, mut record: Value) {
        let json = record.to_string();
        let size = escaped_size(&json);
        let Some(limit) = self.limit.filter(|limit| size >= SMALL && self.bytes + size > *limit) else {
            return self.append(json);
        };
        let outcome = ["value", "error", "detail"];
        record
            .as_object_mut()
            .into_iter()
            .for_each(|fields| fields.retain(|name, _| !outcome.contains(&&**name)));
        let message = format!(
            "the result of `{}` has {size} bytes, so the run's history would exceed the host's request limit, which leaves \
             room for {limit} bytes: keep large values elsewhere, or divide the work among child runs",
            record["step"].as_str().unwrap_or_default()
        );
        self.push(&completed(
            record,
            Err(Failure { message, detail: Some(json!({ "unrecordable": true })) }),
        ));
    }

    fn append(&mut self, json: String) {
        self.bytes += escaped_size(&json) + 1;
        self.records.push(json);
    }

    /// Notes how many records the function has cached. Returns whether the next request will differ.
    pub(crate) fn set_cached(&self, count: usize) -> bool {
        let count = count.min(self.len());
        self.cached.swap(count, Relaxed) != count
    }

    /// The fields of a request that hold the history.
    pub fn fields(&self) -> String {
        let skipped = self.cached.load(Relaxed);
        let steps = format!(r#""bytes":{},"steps":[{}]"#, self.bytes, self.records[skipped..].join(","));
        match self.bytes < CACHED_FROM && skipped == 0 {
            true => steps,
            false => format!(r#""history":"{:x}-{:x}","skipped":{skipped},{steps}"#, self.id[0], self.id[1]),
        }
    }
}
