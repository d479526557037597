//! A node's folder that lies in a log: `storage = "log://…"` in a deployment.
//!
//! What happens to the folder ([`Change`]) is appended to a log of the node's own, at each sync what has come together since
//! the last. The folder on this machine is a copy, for reading, and is made anew at each start. Each start is a [`Writer`], so
//! it fences the one before, wherever that runs: its next sync fails, and it ends.
//!
//! A file's changes are needed for as long as the file. So the log is trimmed up to the beginning of the oldest file that is
//! there: snapshots replace files, and the log stays as short as the folder is small.

use crate::client::{LogError, Logs, Writer, batch_bytes};
use anabranch::core::data::StableHasher;
use anabranch::core::disk::{Disk, DiskError, DiskErrorKind};
use anabranch::core::log::is_new;
use anabranch::core::wire::Reader;
use anabranch::deploy::Deployment;
use anabranch::storage::FsDisk;
use anabranch::{Bytes, Data};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::mpsc;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// Bytes of a record beside those of a file, at most.
const RECORD: usize = 80;
/// The log is trimmed when so many entries are needed no more, or any are and so many bytes were appended since the last time.
const TRIM_ENTRIES: u64 = 1000;
const TRIM_BYTES: usize = 16 << 20;
/// How long it waits when no majority of the log's stores is there.
const PAUSE: Duration = Duration::from_millis(200);

/// In the copy, and not in the log: the last entry that the log was seen to have.
const SEEN: &str = "seen";

/// An entry's offset, and a hash of how its records begin. Most have a random number there.
type Seen = [[u8; 8]; 2];

fn seen(offset: u64, records: &[Bytes]) -> Seen {
    let mut hasher = StableHasher::new(0);
    records.iter().for_each(|record| hasher.bytes(&record[..record.len().min(128)]));
    [offset, hasher.finish()].map(u64::to_le_bytes)
}

const FENCED: &str = "another incarnation of this node has taken over";

/// Lets the nodes of this program keep their folders in logs. Call it before any of them starts.
pub fn provide() {
    anabranch::storage::provide_logs(|file, node, cache| {
        let deployment = crate::load_running(file).map_err(|error| fault("open", node, &error))?;
        Ok(Box::new(LogDisk::open(deployment, node, cache)?))
    });
}

/// What is done to a folder.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Change {
    /// An empty file is there.
    Create(String),
    /// These bytes are at this place of a file.
    Write(String, u64, Bytes),
    /// A file has another name.
    Rename(String, String),
    /// It is gone.
    Remove(String),
}

/// By file: where in the log it begins.
type Born = BTreeMap<String, u64>;

/// Changes to be appended, and who waits for them.
type Job = (Vec<Change>, mpsc::Sender<Seen>);

/// A folder in a log.
pub struct LogDisk {
    cache: Box<dyn Disk>,
    /// Another handle on it, which keeps [`SEEN`] open.
    seen: Box<dyn Disk>,
    /// What was done since the last sync of this handle.
    changes: Vec<Change>,
    jobs: UnboundedSender<Job>,
    /// Of one append, at most.
    batch_bytes: usize,
}

fn fault(op: &'static str, name: &str, why: &dyn std::fmt::Display) -> DiskError {
    DiskError { op, name: name.to_string(), kind: DiskErrorKind::Other(why.to_string()) }
}

impl LogDisk {
    /// Takes a folder over from whoever had it, and copies what is in it to `cache`, which loses what it had. If the log is empty, or
    /// lacks what `cache` has seen in it, a node's state there stays, and this fails.
    pub fn open(logs: Deployment, name: &str, cache: FsDisk) -> Result<LogDisk, DiskError> {
        let (jobs, queue) = unbounded_channel();
        let (report, opened) = mpsc::channel();
        let (copy, log, batch_bytes) = (cache.beside()?, name.to_string(), batch_bytes(&logs));
        // The client lives on a thread of its own: its connections go on while the node has nothing to write.
        let live = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = match runtime {
                Ok(runtime) => runtime,
                Err(error) => return drop(report.send(Err(fault("open", &log, &error)))),
            };
            runtime.block_on(async {
                match begin(&logs, &log, copy).await {
                    Ok((logs, writer, born, bytes)) => {
                        let _ = report.send(Ok(()));
                        serve(&logs, &log, writer, born, bytes, queue).await;
                    }
                    Err(error) => drop(report.send(Err(error))),
                }
            });
        };
        let thread = std::thread::Builder::new().name("log-disk".into()).spawn(live);
        thread.map_err(|error| fault("open", name, &error))?;
        opened.recv().map_err(|_| fault("open", name, &"its thread ended"))??;
        Ok(LogDisk { seen: cache.beside()?, cache: Box::new(cache), changes: Vec::new(), jobs, batch_bytes })
    }

    fn flush(&mut self, op: &'static str, name: &str) -> Result<(), DiskError> {
        let mut changes = std::mem::take(&mut self.changes).into_iter().peekable();
        while changes.peek().is_some() {
            let (mut group, mut bytes) = (Vec::new(), 0);
            while bytes < self.batch_bytes / 2
                && let Some(change) = changes.next()
            {
                bytes += RECORD + if let Change::Write(_, _, piece) = &change { piece.len() } else { 0 };
                group.push(change);
            }
            let (done, outcome) = mpsc::channel();
            self.jobs.send((group, done)).map_err(|_| fault(op, name, &FENCED))?;
            let seen = outcome.recv().map_err(|_| fault(op, name, &FENCED))?;
            self.seen.write(SEEN, 0, seen.as_flattened())?;
        }
        Ok(())
    }
}

/// Fences the writer before, and brings the copy to where it was. Gives how many bytes the log has, too.
async fn begin(
    logs: &Deployment,
    log: &str,
    mut copy: Box<dyn Disk>,
) -> Result<(Logs, Writer, Born, usize), DiskError> {
    tracing::info!("reading {log} from its storage, which takes a majority of the stores there");
    let logs = Logs::connect(logs).await.map_err(|error| fault("open", log, &error))?.of_disks();
    let failed = |error: LogError| fault("open", log, &error);
    let noted: Option<Seen> = copy.read(SEEN).ok().and_then(|bytes| bytes.as_chunks().0.try_into().ok());
    let has_state = !is_new(&mut copy)?;
    let refuse = |amiss: &str| {
        let why = format!(
            "that log is {amiss}, and the node's copy in `data_dir` may be all that is left. Check that \
             `storage` names the right deployment, and that its stores have their latest data \
             directories. If those are lost, remove `storage` from the deployment file and delete the \
             `*.copy` marker files to continue from the local copies; or, to discard the local copies \
             too, empty `data_dir`"
        );
        if has_state { Err(fault("open", log, &why)) } else { Ok(()) }
    };
    let judge = async |undecided: Range<u64>| match noted.map(|noted| u64::from_le_bytes(noted[0])) {
        _ if undecided.end == 0 => refuse("empty"),
        Some(offset) if undecided.end <= offset => refuse("shorter than it was"),
        // Of one that is trimmed nothing can be said.
        Some(offset) if offset < undecided.start => match logs.last(log, offset + 1).await.map_err(failed)? {
            Some(there) if Some(seen(there.offset, &there.records)) != noted => {
                refuse("not the one that the node last wrote to")
            }
            _ => Ok(()),
        },
        _ => Ok(()),
    };
    // As far as can be told beforehand, a start that is refused does not end the one that runs.
    if has_state && let Ok(undecided) = logs.undecided(log).await {
        judge(undecided).await?;
    }
    let writer = logs.writer(log).await.map_err(failed)?;
    let last = logs.last(log, writer.next()).await.map_err(failed)?;
    let end = last.as_ref().map_or(0, |last| last.offset + 1);
    judge(end..end).await?;
    let (mut next, mut born, mut changes, mut bytes) = (0, Born::new(), Vec::new(), 0);
    while next < writer.next() {
        let page = logs.read(log, next, true).await.map_err(failed)?;
        next = page.next;
        for batch in page.batches {
            for record in batch.records.iter() {
                let change = Change::decode(&mut Reader::shared(record));
                let change = change.map_err(|error| fault("read", log, &error))?;
                note(&mut born, &change, batch.offset);
                changes.push(change);
                bytes += record.len();
            }
        }
    }
    if !born.contains_key("node") {
        refuse("trimmed too far")?;
    }
    changes.push(Change::Create(SEEN.into()));
    let last = last.map(|last| Bytes::copy_from_slice(seen(last.offset, &last.records).as_flattened()));
    changes.extend(last.map(|last| Change::Write(SEEN.into(), 0, last)));
    // Only now: the stores may fail for good while they are read.
    renew(copy.as_mut(), changes)?;
    Ok((logs, writer, born, bytes))
}

/// The ending of a new copy's files until all are whole.
const NEW: &str = ".copy.tmp";

/// Makes the copy anew, beside the old one: the beginning of a log would pass for an earlier state if the start ended there.
fn renew(copy: &mut dyn Disk, changes: Vec<Change>) -> Result<(), DiskError> {
    let (unfinished, mut old): (Vec<_>, Vec<_>) =
        copy.list()?.into_iter().partition(|name| name.ends_with(NEW));
    unfinished.iter().try_for_each(|name| copy.remove(name))?;
    changes.into_iter().try_for_each(|change| carry_out(copy, change))?;
    for new in copy.list()? {
        let Some(name) = new.strip_suffix(NEW) else { continue };
        copy.rename(&new, name)?;
        old.retain(|old| old != name);
    }
    old.iter().filter(|name| *name != "lock").try_for_each(|old| copy.remove(old))
}

/// Changes of a file whose beginning was trimmed mean nothing: it is gone in the end.
fn carry_out(copy: &mut dyn Disk, change: Change) -> Result<(), DiskError> {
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

fn note(born: &mut Born, change: &Change, offset: u64) {
    match change {
        Change::Create(name) => {
            born.insert(name.clone(), offset);
        }
        Change::Write(..) => {}
        Change::Rename(from, to) => {
            if let Some(offset) = born.remove(from) {
                born.insert(to.clone(), offset);
            }
        }
        Change::Remove(name) => {
            born.remove(name);
        }
    }
}

/// Appends until it is fenced.
async fn serve(
    logs: &Logs,
    log: &str,
    mut writer: Writer,
    mut born: Born,
    mut appended: usize,
    mut queue: UnboundedReceiver<Job>,
) {
    let mut kept = logs.read(log, 0, false).await.map_or(0, |page| page.first);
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
                // Also if the outcome is unknown: its successor may have trimmed the offset. To end now is an ordinary crash.
                Err(_) if writer.fenced => return,
                // As with a disk that hangs, the node waits, and others go on without it.
                Err(error) => tracing::warn!("{log} cannot be written, retrying: {error}"),
            }
            tokio::time::sleep(PAUSE).await;
        };
        changes.iter().for_each(|change| note(&mut born, change, offset));
        // Nobody may wait any more.
        let _ = done.send(seen(offset, &records));
        let needed = born.values().min().copied().unwrap_or(writer.next());
        appended += records.iter().map(|record| record.len()).sum::<usize>();
        if needed >= kept + TRIM_ENTRIES || needed > kept && appended >= TRIM_BYTES {
            appended = 0;
            // If it fails, the log is longer than it must be, until the next time.
            kept = logs.trim(log, needed).await.unwrap_or(kept);
        }
    }
}

impl Disk for LogDisk {
    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        self.cache.list()
    }
    fn read(&mut self, name: &str) -> Result<Vec<u8>, DiskError> {
        self.cache.read(name)
    }
    fn read_pieces(&mut self, name: &str) -> Result<Vec<Vec<u8>>, DiskError> {
        self.cache.read_pieces(name)
    }
    fn create(&mut self, name: &str) -> Result<(), DiskError> {
        self.cache.create(name)?;
        self.changes.push(Change::Create(name.to_string()));
        Ok(())
    }
    fn write(&mut self, name: &str, at: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.cache.write(name, at, bytes)?;
        let most = self.batch_bytes / 4;
        for (i, piece) in bytes.chunks(most).enumerate() {
            let at = at + (i * most) as u64;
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
        // Nobody syncs after it, and the log is kept for as long as it has the file.
        self.flush("remove", name)
    }
    fn sync_dir(&mut self) -> Result<(), DiskError> {
        self.flush("sync", "the data directory")
    }
    /// Another handle may have heard of the fence.
    fn check(&mut self) -> Result<(), DiskError> {
        if self.jobs.is_closed() {
            Err(fault("use", "the data directory", &FENCED))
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
