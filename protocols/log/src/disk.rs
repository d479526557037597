//! Stores a node's data directory in a replicated log: `storage = "log://…"` in a deployment.
//!
//! Each node has its own log. Every sync appends the [`Change`]s made since the previous one. The local directory is
//! only a copy for reading, and is rebuilt at each start. Each start is a new [`Writer`], so it fences the previous
//! incarnation on any host: that incarnation's next sync fails, and it exits.
//!
//! A file's changes are needed as long as the file exists, so the log is trimmed up to the creation of the oldest
//! existing file. Snapshots replace files, which keeps the log's size in proportion to the directory's.
//!
//! # Operation
//! - A program without `anabranch-cli` calls [`provide`] first in `main`.
//! - A node's log is `disks/DEPLOYMENT/NODE`.
//! - The last start wins, even if it is then refused for what it finds in the log, such as another `cut_off`. Neither
//!   incarnation runs then, so start the node again.
//! - `member move` records the new address in the log `disks/DEPLOYMENT/NODE.address`, so it must reach the log
//!   service. A start at the old address is then refused before it fences the node. If that start began during the
//!   move, both processes may exit.
//! - Without a majority of stores, a node hangs even when told to stop, and a second Ctrl-C or SIGTERM kills it. A
//!   start or a `member move` times out after 10 to 40 seconds. With `cut_off`, a longer wait stops all writing nodes
//!   except the fencing coordinator.
//! - A node does not start if its log is empty or lacks the last entry that the local copy has seen, unless the log was
//!   trimmed beyond that entry. Nor does it start if its directory has state of its own.

use crate::client::{LogError, Logs, Writer, batch_bytes};
use anabranch::core::data::StableHasher;
use anabranch::core::disk::{Disk, DiskError, DiskErrorKind, Source};
use anabranch::core::wal::is_new;
use anabranch::core::wire::Reader;
use anabranch::deploy::Deployment;
use anabranch::wal::FsDisk;
use anabranch::{Bytes, Data};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// An upper bound on a record's size in bytes, without the file data.
const RECORD_OVERHEAD: usize = 80;
/// Trim once `TRIM_ENTRIES` entries are obsolete, or once any are and `TRIM_BYTES` were appended since the last trim.
const TRIM_ENTRIES: u64 = 1000;
const TRIM_BYTES: usize = 16 << 20;
/// The pause between retries while no majority of the stores is reachable.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A file that exists only in the local copy. It identifies the last entry that the log was seen to have.
const SEEN: &str = "seen";

/// An entry's offset, and a hash of its records' first bytes, which usually include a random number.
type Seen = [[u8; 8]; 2];

fn seen(offset: u64, records: &[Bytes]) -> Seen {
    let mut hasher = StableHasher::new(0);
    records.iter().for_each(|record| hasher.bytes(&record[..record.len().min(128)]));
    [offset, hasher.finish()].map(u64::to_le_bytes)
}

const FENCED: &str = "another incarnation of this node has taken over";

/// Lets this program's nodes keep their data directories in logs. Call it before any node starts.
pub fn provide() {
    anabranch::wal::provide_logs(|file, node, cache| {
        let deployment = crate::load_running(file).map_err(|error| disk_error("open", node, &error))?;
        Ok(Box::new(LogDisk::open(deployment, node, cache)?))
    });
}

/// A change to a data directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Change {
    /// Creates an empty file.
    Create(String),
    /// Writes bytes at an offset of a file.
    Write(String, u64, Bytes),
    /// Renames a file from the first name to the second.
    Rename(String, String),
    /// Removes a file.
    Remove(String),
}

/// For each file, the log offset at which it was created.
type CreatedAt = BTreeMap<String, u64>;

/// Changes to append, and the channel that reports their completion.
type Job = (Vec<Change>, mpsc::Sender<Seen>);

/// A data directory stored in a replicated log.
pub struct LogDisk {
    cache: Box<dyn Disk>,
    /// A second handle on the local copy, which keeps [`SEEN`] open.
    seen: Box<dyn Disk>,
    /// The changes since this handle's last sync.
    changes: Vec<Change>,
    jobs: UnboundedSender<Job>,
    /// The size limit of one append.
    batch_bytes: usize,
}

fn disk_error(op: &'static str, name: &str, why: &dyn std::fmt::Display) -> DiskError {
    DiskError { op, name: name.to_string(), kind: DiskErrorKind::Other(why.to_string()) }
}

impl LogDisk {
    /// Fences the previous owner of the log `name`, and replaces the contents of `cache` with the directory in the log.
    ///
    /// Fails without changing `cache` if it holds a node's state, and the log is empty or lacks an entry that `cache`
    /// has seen.
    pub fn open(logs: Deployment, name: &str, cache: FsDisk) -> Result<LogDisk, DiskError> {
        let (jobs, queue) = unbounded_channel();
        let (report, opened) = mpsc::channel();
        let (copy, log, batch_bytes) = (cache.beside()?, name.to_string(), batch_bytes(&logs));
        // The client has its own thread, so that its connections stay served while the node writes nothing.
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = match runtime {
                Ok(runtime) => runtime,
                Err(error) => return drop(report.send(Err(disk_error("open", &log, &error)))),
            };
            runtime.block_on(async {
                match recover(&logs, &log, copy).await {
                    Ok((logs, writer, created_at, bytes)) => {
                        let _ = report.send(Ok(()));
                        serve(&logs, &log, writer, created_at, bytes, queue).await;
                    }
                    Err(error) => drop(report.send(Err(error))),
                }
            });
        };
        let thread = std::thread::Builder::new().name("log-disk".into()).spawn(run);
        thread.map_err(|error| disk_error("open", name, &error))?;
        opened.recv().map_err(|_| disk_error("open", name, &"its thread ended"))??;
        Ok(LogDisk { seen: cache.beside()?, cache: Box::new(cache), changes: Vec::new(), jobs, batch_bytes })
    }

    fn flush(&mut self, op: &'static str, name: &str) -> Result<(), DiskError> {
        let mut changes = std::mem::take(&mut self.changes).into_iter().peekable();
        while changes.peek().is_some() {
            let (mut group, mut bytes) = (Vec::new(), 0);
            while bytes < self.batch_bytes / 2
                && let Some(change) = changes.next()
            {
                bytes +=
                    RECORD_OVERHEAD + if let Change::Write(_, _, piece) = &change { piece.len() } else { 0 };
                group.push(change);
            }
            let (done, outcome) = mpsc::channel();
            self.jobs.send((group, done)).map_err(|_| disk_error(op, name, &FENCED))?;
            let seen = outcome.recv().map_err(|_| disk_error(op, name, &FENCED))?;
            self.seen.write(SEEN, 0, seen.as_flattened())?;
        }
        Ok(())
    }
}

/// Fences the previous writer, and rebuilds the local copy from the log. Also returns the log's size in bytes.
async fn recover(
    logs: &Deployment,
    log: &str,
    mut copy: Box<dyn Disk>,
) -> Result<(Logs, Writer, CreatedAt, usize), DiskError> {
    tracing::info!("reading {log} from its storage, which takes a majority of the stores there");
    let logs = Logs::connect(logs).await.map_err(|error| disk_error("open", log, &error))?.for_disks();
    let failed = |error: LogError| disk_error("open", log, &error);
    let last_seen: Option<Seen> = copy.read(SEEN).ok().and_then(|bytes| bytes.as_chunks().0.try_into().ok());
    let has_state = !is_new(&mut copy)?;
    let refuse = |problem: &str| {
        let why = format!(
            "that log is {problem}, and the node's copy in `data_dir` may be all that is left. Check that \
             `storage` names the right deployment, and that its stores have their latest data \
             directories. If those are lost, remove `storage` from the deployment file and delete the \
             `*.copy` marker files to continue from the local copies; or, to discard the local copies \
             too, empty `data_dir`"
        );
        if has_state { Err(disk_error("open", log, &why)) } else { Ok(()) }
    };
    let seen_offset = last_seen.map(|[offset, _]| u64::from_le_bytes(offset));
    let check_log = async |undecided: Range<u64>| match seen_offset {
        _ if undecided.end == 0 => refuse("empty"),
        Some(offset) if undecided.end <= offset => refuse("shorter than it was"),
        // A trimmed entry cannot be compared.
        Some(offset) if offset < undecided.start => match logs.last(log, offset + 1).await.map_err(failed)? {
            Some(batch) if Some(seen(batch.offset, &batch.records)) != last_seen => {
                refuse("not the one that the node last wrote to")
            }
            _ => Ok(()),
        },
        _ => Ok(()),
    };
    // Check before fencing too, so that a refused start does not stop the running incarnation, where that can be known.
    if has_state && let Ok(undecided) = logs.undecided(log).await {
        check_log(undecided).await?;
    }
    let writer = logs.writer(log).await.map_err(failed)?;
    let last = logs.last(log, writer.next()).await.map_err(failed)?;
    let end = last.as_ref().map_or(0, |last| last.offset + 1);
    check_log(end..end).await?;
    let (mut next, mut created_at, mut changes, mut bytes) = (0, CreatedAt::new(), Vec::new(), 0);
    while next < writer.next() {
        let page = logs.read(log, next, true).await.map_err(failed)?;
        next = page.next;
        for batch in page.batches {
            for record in batch.records.iter() {
                let change = Change::decode(&mut Reader::shared(record));
                let change = change.map_err(|error| disk_error("read", log, &error))?;
                track_creation(&mut created_at, &change, batch.offset);
                changes.push(change);
                bytes += record.len();
            }
        }
    }
    if !created_at.contains_key("node") {
        refuse("trimmed too far")?;
    }
    changes.push(Change::Create(SEEN.into()));
    let last = last.map(|last| Bytes::copy_from_slice(seen(last.offset, &last.records).as_flattened()));
    changes.extend(last.map(|last| Change::Write(SEEN.into(), 0, last)));
    // Replace the copy only after the whole log is read, since the stores may fail permanently during the read.
    rebuild_copy(copy.as_mut(), changes)?;
    Ok((logs, writer, created_at, bytes))
}

/// The suffix of a new copy's files until all are complete.
const NEW: &str = ".copy.tmp";

/// Rebuilds the copy beside the old one. In place, an interrupted start would leave a prefix of the log that looks like
/// a valid earlier state.
fn rebuild_copy(copy: &mut dyn Disk, changes: Vec<Change>) -> Result<(), DiskError> {
    let (unfinished, mut old): (Vec<_>, Vec<_>) =
        copy.list()?.into_iter().partition(|name| name.ends_with(NEW));
    unfinished.iter().try_for_each(|name| copy.remove(name))?;
    changes.into_iter().try_for_each(|change| apply_change(copy, change))?;
    for new in copy.list()? {
        let Some(name) = new.strip_suffix(NEW) else { continue };
        copy.rename(&new, name)?;
        old.retain(|old| old != name);
    }
    old.iter().filter(|name| *name != "lock").try_for_each(|old| copy.remove(old))
}

/// Applies a change to the new copy. Ignores changes to a file whose creation was trimmed, since a later change removes
/// it.
fn apply_change(copy: &mut dyn Disk, change: Change) -> Result<(), DiskError> {
    let done = match change {
        Change::Create(name) => copy.create(&(name + NEW)),
        Change::Write(name, at, bytes) => copy.write(&(name + NEW), at, &bytes),
        Change::Rename(from, to) => copy.rename(&(from + NEW), &(to + NEW)),
        Change::Remove(name) => copy.remove(&(name + NEW)),
    };
    match done {
        Err(DiskError { kind: DiskErrorKind::NotFound, .. }) => Ok(()),
        other => other,
    }
}

fn track_creation(created_at: &mut CreatedAt, change: &Change, offset: u64) {
    match change {
        Change::Create(name) => {
            created_at.insert(name.clone(), offset);
        }
        Change::Write(..) => {}
        Change::Rename(from, to) => {
            if let Some(offset) = created_at.remove(from) {
                created_at.insert(to.clone(), offset);
            }
        }
        Change::Remove(name) => {
            created_at.remove(name);
        }
    }
}

/// Appends the queued changes until the writer is fenced.
async fn serve(
    logs: &Logs,
    log: &str,
    mut writer: Writer,
    mut created_at: CreatedAt,
    mut appended: usize,
    mut queue: UnboundedReceiver<Job>,
) {
    let mut trim_point = logs.read(log, 0, false).await.map_or(0, |page| page.first);
    while let Some((changes, done)) = queue.recv().await {
        let record = |change: &Change| {
            let mut record = Vec::new();
            change.encode(&mut record);
            Bytes::from(record)
        };
        let records: Vec<Bytes> = changes.iter().map(record).collect();
        let offset = loop {
            match writer.append(records.clone()).await {
                Ok(offset) => break offset,
                // Even if the outcome is unknown: the successor may have trimmed the offset. Exiting here is an
                // ordinary crash.
                Err(_) if writer.fenced => return,
                // As with a hung disk, this node waits, and the others continue without it.
                Err(error) => tracing::warn!("{log} cannot be written, retrying: {error}"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        changes.iter().for_each(|change| track_creation(&mut created_at, change, offset));
        // The receiver may be gone.
        let _ = done.send(seen(offset, &records));
        let needed = created_at.values().min().copied().unwrap_or(writer.next());
        appended += records.iter().map(|record| record.len()).sum::<usize>();
        if needed >= trim_point + TRIM_ENTRIES || needed > trim_point && appended >= TRIM_BYTES {
            appended = 0;
            // A failed trim only leaves the log longer until the next one.
            trim_point = logs.trim(log, needed).await.unwrap_or(trim_point);
        }
    }
}

impl Disk for LogDisk {
    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        Ok(self.cache.list()?.into_iter().filter(|name| name != SEEN).collect())
    }
    fn read(&mut self, name: &str) -> Result<Vec<u8>, DiskError> {
        self.cache.read(name)
    }
    fn source(&mut self, name: &str) -> Result<Arc<dyn Source>, DiskError> {
        self.cache.source(name)
    }
    fn create(&mut self, name: &str) -> Result<(), DiskError> {
        self.cache.create(name)?;
        self.changes.push(Change::Create(name.to_string()));
        Ok(())
    }
    fn write(&mut self, name: &str, at: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.cache.write(name, at, bytes)?;
        let chunk_bytes = self.batch_bytes / 4;
        for (i, piece) in bytes.chunks(chunk_bytes).enumerate() {
            let at = at + (i * chunk_bytes) as u64;
            self.changes.push(Change::Write(name.to_string(), at, Bytes::copy_from_slice(piece)));
        }
        Ok(())
    }
    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.flush("sync", name)
    }
    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.cache.rename(from, to)?;
        self.changes.push(Change::Rename(from.to_string(), to.to_string()));
        Ok(())
    }
    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.cache.remove(name)?;
        self.changes.push(Change::Remove(name.to_string()));
        // No sync follows a removal, and the log cannot be trimmed while it has the file.
        self.flush("remove", name)
    }
    fn sync_dir(&mut self) -> Result<(), DiskError> {
        self.flush("sync", "the data directory")
    }
    /// Also fails if another handle has found the writer fenced.
    fn check(&mut self) -> Result<(), DiskError> {
        if self.jobs.is_closed() {
            Err(disk_error("use", "the data directory", &FENCED))
        } else {
            self.cache.check()
        }
    }
    fn beside(&self) -> Result<Box<dyn Disk>, DiskError> {
        let (cache, jobs) = (self.cache.beside()?, self.jobs.clone());
        Ok(Box::new(LogDisk { seen: cache.beside()?, cache, changes: Vec::new(), jobs, ..*self }))
    }
    fn nonce(&mut self) -> u64 {
        self.cache.nonce()
    }
}
