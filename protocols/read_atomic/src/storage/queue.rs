//! Batching for engines that handle one request at a time: requests that arrive while the engine is busy form one
//! batch.

use super::{Answer, Change, Storage, only_removes};
use anabranch::Bytes;
use std::collections::BTreeMap;
use std::io::{self, Error, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Limits on a batch: its size in bytes, and its number of requests.
const MAX_BYTES: usize = 16 << 20;
const MAX_REQUESTS: usize = 4096;

/// A request: its items, their size, and the channel that receives one result per item.
struct Request<T, R> {
    items: Vec<T>,
    bytes: usize,
    done: oneshot::Sender<io::Result<Vec<R>>>,
}

type BatchFuture<R> = Pin<Box<dyn Future<Output = io::Result<Vec<R>>> + Send>>;

/// A queue of requests of one kind.
pub(super) struct Queue<T, R>(mpsc::UnboundedSender<Request<T, R>>);

impl<T: Send + 'static, R: Send + 'static> Queue<T, R> {
    /// Creates a queue. `run` executes a batch, and returns one result per item, in order. It runs in its own task, so
    /// that it does not depend on any caller.
    pub fn new(run: impl Fn(Vec<T>) -> BatchFuture<R> + Send + 'static) -> Queue<T, R> {
        let (sender, mut receiver) = mpsc::unbounded_channel::<Request<T, R>>();
        tokio::spawn(async move {
            while let Some(first) = receiver.recv().await {
                let (mut bytes, mut batch) = (first.bytes, vec![first]);
                while bytes < MAX_BYTES
                    && batch.len() < MAX_REQUESTS
                    && let Ok(next) = receiver.try_recv()
                {
                    bytes += next.bytes;
                    batch.push(next);
                }
                // Drops abandoned requests. Otherwise a storage that returns after minutes would receive stale writes.
                batch.retain(|request| !request.done.is_closed());
                if batch.is_empty() {
                    continue;
                }
                let (mut items, mut waiting) = (Vec::new(), Vec::new());
                for request in batch {
                    waiting.push((request.items.len(), request.done));
                    items.extend(request.items);
                }
                let mut results = run(items).await.map(Vec::into_iter).map_err(Arc::new);
                for (count, done) in waiting {
                    // The caller may have stopped waiting.
                    let _ = done.send(match &mut results {
                        Ok(results) => Ok(results.take(count).collect()),
                        Err(error) => Err(Error::new(error.kind(), Arc::clone(error))),
                    });
                }
            }
        });
        Queue(sender)
    }

    /// Submits `items`, whose total size is `bytes`, and waits for their results.
    pub fn submit(&self, items: Vec<T>, bytes: usize) -> Answer<'_, Vec<R>> {
        let (done, wait) = oneshot::channel();
        let sent = self.0.send(Request { items, bytes, done }).is_ok();
        Box::pin(async move {
            let ended = || Error::other("the connection to storage has ended");
            if !sent {
                return Err(ended());
            }
            wait.await.unwrap_or_else(|_| Err(ended()))
        })
    }
}

impl Queue<Change, ()> {
    /// Submits `changes`, and waits until all are applied.
    pub fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        let bytes =
            changes.iter().map(|(name, value)| name.len() + value.as_ref().map_or(0, |v| v.len())).sum();
        let changed = self.submit(changes, bytes);
        Box::pin(async { changed.await.map(drop) })
    }
}

/// A value, or the reason why its name cannot be read.
type Read = io::Result<Option<Bytes>>;

/// Reads all names in one batch. If a name is permanently unreadable, reads them one by one, so that the others
/// succeed.
async fn read(engine: Arc<impl Storage>, names: Vec<String>) -> io::Result<Vec<Read>> {
    match engine.read(names.clone()).await {
        Ok(values) => return Ok(values.into_iter().map(Ok).collect()),
        Err(error) if error.kind() != ErrorKind::Unsupported => return Err(error),
        Err(_) => {}
    }
    let mut values = Vec::new();
    for name in names {
        values.push(match engine.read(vec![name]).await {
            Ok(mut values) => Ok(values.pop().flatten()),
            Err(error) if error.kind() == ErrorKind::Unsupported => Err(error),
            Err(error) => return Err(error),
        });
    }
    Ok(values)
}

fn changes(writer: Arc<impl Storage>) -> Queue<Change, ()> {
    Queue::new(move |changes| {
        let writer = writer.clone();
        Box::pin(async move {
            let results = vec![(); changes.len()];
            // If a name is changed several times, the last change wins.
            let last: BTreeMap<String, Option<Bytes>> = changes.into_iter().collect();
            writer.change(last.into_iter().collect()).await.map(|()| results)
        })
    })
}

/// A networked engine with batching. Reads and writes have separate connections, so reads do not wait for writes.
pub(super) struct Queued {
    reads: Queue<String, Read>,
    lists: Queue<(String, String, usize), Vec<String>>,
    changes: Queue<Change, ()>,
    removals: Queue<Change, ()>,
}

impl Queued {
    /// Wraps two connections to the same storage.
    pub fn new(reader: impl Storage, writer: impl Storage) -> Queued {
        let reader = Arc::new(reader);
        let (lister, writer) = (reader.clone(), Arc::new(writer));
        Queued {
            reads: Queue::new(move |names| Box::pin(read(reader.clone(), names))),
            lists: Queue::new(move |requests| {
                let lister = lister.clone();
                Box::pin(async move {
                    let mut found = Vec::new();
                    for (prefix, after, limit) in requests {
                        found.push(lister.list(prefix, after, limit).await?);
                    }
                    Ok(found)
                })
            }),
            changes: changes(writer.clone()),
            removals: changes(writer),
        }
    }
}

impl Storage for Queued {
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>> {
        let read = self.reads.submit(names, 0);
        Box::pin(async { read.await?.into_iter().collect::<io::Result<Vec<_>>>() })
    }
    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        if only_removes(&changes) { &self.removals } else { &self.changes }.change(changes)
    }
    fn list(&self, prefix: String, after: String, limit: usize) -> Answer<'_, Vec<String>> {
        let found = self.lists.submit(vec![(prefix, after, limit)], 0);
        Box::pin(async { Ok(found.await?.pop().unwrap_or_default()) })
    }
}
