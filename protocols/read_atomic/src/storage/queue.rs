//! For engines that do one thing at a time: what is asked of one while it is busy goes to it as one batch.

use super::{Answer, Change, Storage, only_removes};
use anabranch::Bytes;
use std::collections::BTreeMap;
use std::io::{self, Error, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Requests join a batch until it has so many bytes, or so many requests.
const BYTES: usize = 16 << 20;
const REQUESTS: usize = 4096;

/// Items, their size, and who waits for as many results.
struct Asked<T, R> {
    items: Vec<T>,
    bytes: usize,
    done: oneshot::Sender<io::Result<Vec<R>>>,
}

type Done<R> = Pin<Box<dyn Future<Output = io::Result<Vec<R>>> + Send>>;

/// Requests of one kind.
pub(super) struct Queue<T, R>(mpsc::UnboundedSender<Asked<T, R>>);

impl<T: Send + 'static, R: Send + 'static> Queue<T, R> {
    /// `run` does all items of a batch and gives a result for each, in their order. It is polled by a task of its own, so that it does not
    /// depend on who asks.
    pub fn new(run: impl Fn(Vec<T>) -> Done<R> + Send + 'static) -> Queue<T, R> {
        let (ask, mut asked) = mpsc::unbounded_channel::<Asked<T, R>>();
        tokio::spawn(async move {
            while let Some(first) = asked.recv().await {
                let (mut bytes, mut batch) = (first.bytes, vec![first]);
                while bytes < BYTES
                    && batch.len() < REQUESTS
                    && let Ok(next) = asked.try_recv()
                {
                    bytes += next.bytes;
                    batch.push(next);
                }
                // What nobody waits for any more must not be done now: storage that was away for minutes would take writes of that time.
                batch.retain(|asked| !asked.done.is_closed());
                if batch.is_empty() {
                    continue;
                }
                let (mut items, mut waiting) = (Vec::new(), Vec::new());
                for asked in batch {
                    waiting.push((asked.items.len(), asked.done));
                    items.extend(asked.items);
                }
                let mut results = run(items).await.map(Vec::into_iter);
                for (count, done) in waiting {
                    // Whoever does not wait any more need not know.
                    let _ = done.send(match &mut results {
                        Ok(results) => Ok(results.take(count).collect()),
                        Err(error) => Err(Error::new(error.kind(), error.to_string())),
                    });
                }
            }
        });
        Queue(ask)
    }

    /// Waits for the results of some items, which have so many bytes.
    pub fn ask(&self, items: Vec<T>, bytes: usize) -> Answer<'_, Vec<R>> {
        let (done, wait) = oneshot::channel();
        let sent = self.0.send(Asked { items, bytes, done }).is_ok();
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
    /// Waits until all of this is done.
    pub fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        let bytes =
            changes.iter().map(|(name, value)| name.len() + value.as_ref().map_or(0, |v| v.len())).sum();
        let changed = self.ask(changes, bytes);
        Box::pin(async { changed.await.map(drop) })
    }
}

/// A value, or what is wrong with its name.
type Read = Result<Option<Bytes>, String>;

/// Reads all at once. If one of them can never be read, the others are.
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
            Err(error) if error.kind() == ErrorKind::Unsupported => Err(error.to_string()),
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
            // Of several changes of a name the last one counts.
            let last: BTreeMap<String, Option<Bytes>> = changes.into_iter().collect();
            writer.change(last.into_iter().collect()).await.map(|()| results)
        })
    })
}

/// An engine over the network. Reads do not wait for writes: each have a connection.
pub(super) struct Queued {
    reads: Queue<String, Read>,
    lists: Queue<(String, String, usize), Vec<String>>,
    changes: Queue<Change, ()>,
    removals: Queue<Change, ()>,
}

impl Queued {
    /// Over two connections to the same storage.
    pub fn new(reader: impl Storage, writer: impl Storage) -> Queued {
        let reader = Arc::new(reader);
        let (lister, writer) = (reader.clone(), Arc::new(writer));
        Queued {
            reads: Queue::new(move |names| Box::pin(read(reader.clone(), names))),
            lists: Queue::new(move |asked| {
                let lister = lister.clone();
                Box::pin(async move {
                    let mut found = Vec::new();
                    for (prefix, after, most) in asked {
                        found.push(lister.list(prefix, after, most).await?);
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
        let read = self.reads.ask(names, 0);
        Box::pin(async {
            let values: Result<_, String> = read.await?.into_iter().collect();
            values.map_err(|why| Error::new(ErrorKind::Unsupported, why))
        })
    }
    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        if only_removes(&changes) { &self.removals } else { &self.changes }.change(changes)
    }
    fn list(&self, prefix: String, after: String, most: usize) -> Answer<'_, Vec<String>> {
        let found = self.lists.ask(vec![(prefix, after, most)], 0);
        Box::pin(async { Ok(found.await?.pop().unwrap_or_default()) })
    }
}
