//! The `memory:` engine, for tests.

use super::{Answer, Change, Storage};
use anabranch::Bytes;
use std::collections::BTreeMap;
use std::future::ready;
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// An in-memory storage. It responds immediately, and is lost when the process exits.
#[derive(Default)]
pub struct Memory(Mutex<BTreeMap<String, Bytes>>);

impl Memory {
    /// Locks and returns the contents.
    pub fn all(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Storage for Memory {
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>> {
        let all = self.all();
        Box::pin(ready(Ok(names.iter().map(|name| all.get(name).cloned()).collect())))
    }
    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        let mut all = self.all();
        for (name, value) in changes {
            match value {
                Some(value) => all.insert(name, value),
                None => all.remove(&name),
            };
        }
        Box::pin(ready(Ok(())))
    }
    fn list(&self, prefix: String, after: String, limit: usize) -> Answer<'_, Vec<String>> {
        let start = if after < prefix { Bound::Included(prefix.clone()) } else { Bound::Excluded(after) };
        let all = self.all();
        let found = all.range((start, Bound::Unbounded)).map(|(name, _)| name);
        Box::pin(ready(Ok(found.take_while(|name| name.starts_with(&prefix)).take(limit).cloned().collect())))
    }
}
