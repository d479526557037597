//! A node's write-ahead log (WAL): the core's [log](anabranch_core::wal), with a disk and I/O threads.
//!
//! The node appends one record per tick, and continues. The WAL thread writes and fsyncs all records that have
//! accumulated (group commit), and reports the last durable one. At most one fsync is in flight, so a slower disk gets
//! larger groups. Snapshots are written on another thread, and never delay a group.
//!
//! The nodes of a worker get their fsyncs from a shared [`journal`] instead, and write their own WALs behind it.

mod fs;
pub(crate) mod in_use;
pub(crate) mod journal;
mod server;
mod source;
mod unlocked;

pub use anabranch_core::wal::{Identity, LogError, OpenError, Recovered, TornTail};
pub use fs::{FsDisk, sync_directories};
pub(crate) use fs::{LOCK, fault};
pub(crate) use source::FileSource;
pub use source::spool;
pub(crate) use unlocked::Unlocked;

use anabranch_core::disk::{Disk, DiskError, DiskErrorKind};
use anabranch_core::wal::{Batch, Log, LogOptions};
use journal::SharedJournal;
pub(crate) use server::sync_linked;
use server::{Job, Jobs, Member, News, Server};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// Called by the WAL thread when [`Wal::poll`] has something to report.
pub type Waker = Box<dyn Fn() + Send>;

/// The default number of WAL bytes after which a snapshot is due.
pub const SNAPSHOT_BYTES: u64 = 16 << 20;
/// A group of this size is written even if no output waits for it. Larger groups save almost nothing, and delay other
/// users of the disk.
const GROUP_BYTES: usize = 512 << 10;
/// How long dropping a WAL waits for its disk. A hung disk must not keep the process alive.
const DROP_TIMEOUT: Duration = Duration::from_secs(5);

/// A WAL that shares a journal, and has no new records, checks its directory at one in this many calls of [`Wal::tend`].
const IDLE_CHECKS: u32 = 10;

/// Options of a [`Wal`].
#[derive(Clone, Copy, Default)]
pub struct WalOptions {
    /// Segment and preallocation sizes.
    pub log: LogOptions,
    /// The number of WAL bytes after which [`Wal::wants_snapshot`] holds. 0 means [`SNAPSHOT_BYTES`].
    pub snapshot_bytes: u64,
    /// The lowest incarnation that may start.
    pub incarnation: u64,
    /// Extra latency added to every group, for experiments.
    pub delay: Duration,
}

/// A WAL's counters since it was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WalStats {
    /// Records appended.
    pub records: u64,
    /// Their bytes, headers included.
    pub bytes: u64,
    /// Groups written: one write and one sync each.
    pub groups: u64,
    /// Snapshots started.
    pub snapshots: u64,
    /// Time spent writing and syncing.
    pub busy: Duration,
}

/// The write-ahead log of a running node.
pub struct Wal {
    /// Records that are not yet in a group.
    batch: Batch,
    spare: Option<Batch>,
    jobs: Jobs,
    news: Receiver<News>,
    member: Option<Member>,
    /// The last record at the last check of the directory, and the calls of [`Wal::tend`] since.
    checked: (u64, u32),
    /// The group in flight: its start time and its size in bytes.
    in_flight: Option<(Instant, usize)>,
    snapshotting: bool,
    /// See [`Wal::pin`].
    is_pinned: bool,
    /// A snapshot that waits until its record is durable.
    due: Option<(u64, u64, Image)>,
    /// See [`Wal::sync_before_snapshots`].
    event_file: Option<Arc<File>>,
    /// The last record that is durable in this WAL itself.
    durable: u64,
    /// Records up to this one are written as soon as the disk is free.
    requested: u64,
    failed: Option<LogError>,
    since_snapshot: u64,
    snapshot_bytes: u64,
    last_image: u64,
    no_snapshot: Option<DiskError>,
    stats: WalStats,
}

/// How a WAL is closed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// Without any final write, as in a crash.
    Abrupt,
    /// Records on disk that the WAL is complete.
    Orderly,
    /// Like `Orderly`, and the fencing coordinator has acknowledged all valid records, up to this one.
    Settled(u64),
    /// Discards all records after this one.
    At(u64),
}

/// Produces a snapshot's bytes in chunks, on the snapshot thread.
type Image = Box<dyn FnOnce(&mut dyn FnMut(&[u8])) -> Result<(), DiskError> + Send>;

impl Wal {
    /// Opens or creates a node's WAL. The new incarnation is durable when this returns. `waker` is called from another
    /// thread when [`Wal::poll`] has something to report.
    pub fn open(
        disk: Box<dyn Disk>,
        identity: &Identity,
        options: WalOptions,
        waker: Waker,
    ) -> Result<(Recovered, Wal), OpenError> {
        Wal::open_shared(disk, identity, options, waker, None)
    }

    /// Like [`Wal::open`]. With a journal, and the number by which it wakes this node, records become durable there.
    pub(crate) fn open_shared(
        disk: Box<dyn Disk>,
        identity: &Identity,
        options: WalOptions,
        waker: Waker,
        journal: Option<(Arc<SharedJournal>, usize)>,
    ) -> Result<(Recovered, Wal), OpenError> {
        let (recovered, mut log) = Log::open_from(disk, identity, options.log, options.incarnation)?;
        let (batch, durable) = (log.batch(), log.durable());
        let restored = recovered.wal_bytes();
        let mut member = None;
        if let Some((journal, owner)) = journal {
            let token = journal.lock().join(owner, durable);
            if let Err(LogError::Disk(error)) = log.attach(&journal.name, token) {
                journal.lock().leave(token);
                return Err(error.into());
            }
            member = Some((journal, token));
        }
        let (jobs, news) = Server::start(log, member.clone(), waker, options.delay);
        if member.is_none() && !jobs.give(Job::Check { has_written: false }) {
            return Err(fs::fault("start", "the WAL's thread", &io::ErrorKind::OutOfMemory.into()).into());
        }
        let wal = Wal {
            batch,
            spare: None,
            jobs,
            news,
            member,
            checked: (durable, 0),
            in_flight: None,
            snapshotting: false,
            is_pinned: false,
            due: None,
            event_file: None,
            durable,
            requested: durable,
            failed: None,
            since_snapshot: restored,
            snapshot_bytes: if options.snapshot_bytes == 0 { SNAPSHOT_BYTES } else { options.snapshot_bytes },
            last_image: recovered.snapshot.as_ref().map_or(0, |image| image.length() as u64),
            no_snapshot: None,
            stats: WalStats::default(),
        };
        Ok((recovered, wal))
    }

    /// Moves a tick's durable changes from `body` into a new record, and returns its number. The record is not yet
    /// durable.
    pub fn append(&mut self, tick: u64, body: &mut Vec<u8>) -> u64 {
        let before = self.batch.bytes().len();
        let record = self.batch.push(tick, body, self.durable);
        let bytes = (self.batch.bytes().len() - before) as u64;
        self.stats.records += 1;
        self.stats.bytes += bytes;
        self.since_snapshot += bytes;
        if let Some((journal, token)) = &self.member {
            journal.lock().members.append(*token, record, &self.batch.bytes()[before..]);
        }
        if self.batch.bytes().len() >= GROUP_BYTES {
            self.write(record);
        }
        record
    }

    /// The number of the last appended record. It must be durable before any output that depends on the current state
    /// is sent.
    pub fn last(&self) -> u64 {
        self.batch.next() - 1
    }

    /// The number of bytes that are appended but not yet durable.
    pub fn unsynced_bytes(&self) -> usize {
        let own = self.batch.bytes().len() + self.in_flight.map_or(0, |(_, bytes)| bytes);
        let Some((journal, token)) = &self.member else { return own };
        // Its own WAL lags by two groups unless the disk is too slow.
        journal.lock().members.unsynced_bytes(*token).max(own.saturating_sub(2 * GROUP_BYTES))
    }

    /// How long the write in flight has taken so far.
    pub(crate) fn busy_for(&self) -> Duration {
        let own = self.in_flight.map_or(Duration::ZERO, |(since, _)| since.elapsed());
        self.member.as_ref().map_or(own, |(journal, _)| own.max(journal.lock().busy_for()))
    }

    /// Starts writing the appended records. If the disk is busy, [`Wal::poll`] starts the write once it is free.
    /// Records that are appended later may join that write, or else need another call.
    pub fn sync(&mut self) {
        match &self.member {
            Some((journal, token)) => journal.lock().members.sync(*token),
            None => self.write(self.last()),
        }
    }

    /// Starts writing to this WAL itself, unless it has `record`.
    fn write(&mut self, record: u64) {
        self.requested = self.requested.max(record);
        self.begin_group();
    }

    /// Whether this WAL itself has `record`, and so needs no journal for it. If not, starts writing it.
    pub(crate) fn has_written(&mut self, record: u64) -> bool {
        self.write(record);
        self.durable >= record
    }

    /// Postpones snapshots, which remove and recycle files, or allows them again. Returns whether none is in progress.
    pub(crate) fn pin(&mut self, is_pinned: bool) -> bool {
        self.is_pinned = is_pinned;
        !self.snapshotting
    }

    /// Must be called every second. A WAL that shares a journal has no thread that would look after its directory.
    pub(crate) fn tend(&mut self) {
        self.checked.1 += 1;
        let has_written = self.checked.0 < self.last();
        if self.member.is_some() && (has_written || self.checked.1 >= IDLE_CHECKS) {
            self.checked = (self.last(), 0);
            self.give(Job::Check { has_written });
        }
    }

    /// Queues the write of a small file next to the WAL.
    pub(crate) fn note(&mut self, name: &'static str, text: String) {
        self.give(Job::Note { name, text });
    }

    fn begin_group(&mut self) {
        if self.failed.is_some() || self.in_flight.is_some() || self.requested <= self.durable {
            return;
        }
        let batch = self.batch.take(self.spare.take());
        self.in_flight = Some((Instant::now(), batch.bytes().len()));
        self.stats.groups += 1;
        self.give(Job::Group(batch));
    }

    fn give(&mut self, job: Job) {
        if !self.jobs.give(job) {
            self.failed = Some(LogError::Failed);
        }
    }

    fn hear(&mut self, news: News) {
        match news {
            News::Group { batch, durable, took } => {
                self.stats.busy += took;
                (self.in_flight, self.spare) = (None, Some(batch));
                match durable {
                    Ok(durable) => self.durable = durable,
                    Err(error) => self.failed = Some(error),
                }
                if let Some((journal, token)) = &self.member {
                    journal.lock().members.written(*token, self.durable);
                }
                self.begin_group();
                self.begin_snapshot();
            }
            News::Snapshot(image) => {
                self.snapshotting = false;
                self.last_image = *image.as_ref().unwrap_or(&self.last_image);
                self.no_snapshot = image.err();
            }
            News::Failed(error) => self.failed = Some(error),
            News::Closed(_) => {}
        }
    }

    /// Returns the last durable record. Handles the WAL thread's reports, and passes it the next group.
    pub fn poll(&mut self) -> Result<u64, LogError> {
        loop {
            match self.news.try_recv() {
                Ok(news) => self.hear(news),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => {
                    self.failed.get_or_insert(LogError::Failed);
                    break;
                }
            }
        }
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let Some((journal, token)) = &self.member else { return Ok(self.durable) };
        let state = journal.lock();
        let (must_write, durable) = (state.members.must_write(*token), state.members.durable(*token));
        let result = state.failed.clone().map_or(Ok(durable), Err);
        drop(state);
        self.write(must_write);
        result
    }

    /// Waits until all appended records are durable in this WAL itself.
    pub fn flush(&mut self) -> Result<(), LogError> {
        self.write(self.last());
        while self.poll().map(|_| self.durable)? < self.last() {
            let news = self.news.recv().map_err(|_| LogError::Failed)?;
            self.hear(news);
        }
        Ok(())
    }

    /// Whether a snapshot is due: the WAL has grown by more than both the configured size and the last snapshot's
    /// length.
    ///
    /// Recovery is slower from the WAL than from a snapshot. The `incoming` bytes, which a snapshot would only write
    /// again, do not count.
    pub fn wants_snapshot(&self, incoming: u64) -> bool {
        !self.snapshotting
            && !self.is_pinned
            && self.since_snapshot.saturating_sub(incoming) > self.snapshot_bytes.max(self.last_image)
    }

    /// The bytes that recovery would read: the last snapshot, and the WAL since. This bounds the next snapshot's
    /// length.
    pub(crate) fn replayed_bytes(&self) -> u64 {
        self.last_image + self.since_snapshot
    }

    /// The length of the last snapshot.
    pub(crate) fn last_snapshot_bytes(&self) -> u64 {
        self.last_image
    }

    /// The error of the last snapshot, if it failed.
    pub(crate) fn snapshot_error(&self) -> Option<&DiskError> {
        self.no_snapshot.as_ref()
    }

    /// Makes each snapshot fsync `event_file` before it replaces any records. The WAL fails if that fsync
    /// fails.
    pub(crate) fn sync_before_snapshots(&mut self, event_file: Arc<File>) {
        self.event_file = Some(event_file);
    }

    /// Makes a snapshot due.
    pub fn want_snapshot(&mut self) {
        self.since_snapshot = u64::MAX / 2;
    }

    /// Replaces all records up to `record`, which belongs to `tick`, with a snapshot of the durable state after them.
    ///
    /// Another thread builds and writes the snapshot once those records are durable, while group commit continues. If
    /// the write fails, the records stay, and another snapshot becomes due later.
    pub fn snapshot(&mut self, record: u64, tick: u64, image: Image) {
        assert!(!self.snapshotting, "one at a time");
        (self.since_snapshot, self.snapshotting) = (0, true);
        self.stats.snapshots += 1;
        self.due = Some((record, tick, image));
        if self.member.is_some() {
            self.write(record);
        }
        self.begin_snapshot();
    }

    fn begin_snapshot(&mut self) {
        if let Some((record, tick, image)) = self.due.take_if(|(record, ..)| *record <= self.durable) {
            self.give(Job::Snapshot { record, tick, image, event_file: self.event_file.clone() });
        }
    }

    /// The WAL's counters.
    pub fn stats(&self) -> WalStats {
        self.stats
    }

    /// Flushes all records, marks the WAL as complete, and stops its threads.
    pub fn close(mut self) -> Result<(), LogError> {
        self.flush()?;
        self.end(End::Orderly)
    }

    /// Closes the WAL as `end` specifies, after any write in flight.
    pub fn end(mut self, end: End) -> Result<(), LogError> {
        self.begin_end(end);
        self.news
            .iter()
            .find_map(|news| if let News::Closed(closed) = news { Some(closed) } else { None })
            .unwrap_or(Err(LogError::Failed))
    }

    fn begin_end(&mut self, end: End) {
        // The journal goes on without this node, so the WAL needs all that it has there.
        if self.member.take().is_some() {
            let rest = self.batch.take(None);
            self.give(Job::Group(rest));
        }
        self.give(Job::End(end));
    }
}

/// Without [`Wal::close`], this acts like a crash: the thread exits after the group that it is writing.
impl Drop for Wal {
    fn drop(&mut self) {
        self.begin_end(End::Abrupt);
        let until = Instant::now() + DROP_TIMEOUT;
        while self.news.recv_timeout(until.saturating_duration_since(Instant::now())).is_ok() {}
    }
}

/// Reads a small file next to the WAL.
pub(crate) fn read_note(disk: &mut Box<dyn Disk>, name: &str) -> Result<Option<String>, DiskError> {
    match disk.read(name) {
        Err(DiskError { kind: DiskErrorKind::NotFound, .. }) => Ok(None),
        read => Ok(Some(String::from_utf8_lossy(&read?).into_owned())),
    }
}

/// Atomically writes a small file next to the WAL.
pub(crate) fn write_note(disk: &mut Box<dyn Disk>, name: &str, text: &str) -> Result<(), DiskError> {
    anabranch_core::disk::replace_file(disk, name, text.as_bytes())
}

/// Atomically and durably writes a file that belongs to no WAL.
pub fn write_atomically(file: &Path, text: &str) -> io::Result<()> {
    replace_file(file, text, true)
}

/// Replaces a file so that readers see the old or the new text. Only a `durable` replacement survives a power failure.
pub(crate) fn replace_file(file: &Path, text: &str, durable: bool) -> io::Result<()> {
    let path = file.with_added_extension("new");
    let mut new = File::create(&path)?;
    new.write_all(text.as_bytes())?;
    if !durable {
        return std::fs::rename(path, file);
    }
    new.sync_all()?;
    std::fs::rename(path, file)?;
    File::open(file.with_file_name("."))?.sync_all()
}

/// Adds the path to a write error, since the file may be on another disk than the WAL.
pub(crate) fn unwritten(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{} cannot be written: {error}", path.display()))
}

/// Opens or creates a file of lines for appending. Removes a last line that a crash has torn, which the next line would
/// otherwise extend.
pub(crate) fn open_lines(path: &Path) -> io::Result<File> {
    std::fs::create_dir_all(path.parent().unwrap_or(Path::new("")))?;
    let file = crate::private::open(path, File::options().create(true).append(true))?;
    let (length, mut piece) = (file.metadata()?.len(), [0; 4096]);
    let mut whole = length;
    while whole > 0 {
        let piece = &mut piece[..whole.min(4096) as usize];
        whole -= piece.len() as u64;
        File::open(path)?.read_exact_at(piece, whole)?;
        if let Some(last) = piece.iter().rposition(|byte| *byte == b'\n') {
            whole += last as u64 + 1;
            break;
        }
    }
    if whole < length {
        file.set_len(whole)?;
    }
    Ok(file)
}

/// Prefixes `text` with a checksum line. For files in which a corrupt line would get healthy nodes rejected.
pub(crate) fn summed(text: &str) -> String {
    format!("# {:016x}\n{text}", anabranch_core::data::StableHasher::of_text(4, text))
}

/// The inverse of [`summed`]. Returns `None` if the checksum does not match.
pub(crate) fn unsummed(file: &str) -> Option<&str> {
    file.split_once('\n').map(|(_, text)| text).filter(|text| summed(text) == file)
}

/// Opens a directory as a [`Disk`], and creates it if necessary.
pub(crate) fn open_disk(dir: &Path) -> Result<Box<dyn Disk>, DiskError> {
    #[cfg(test)]
    if let Some(disk) = simulated::disk(dir) {
        return Ok(disk);
    }
    Ok(Box::new(FsDisk::open(dir)?))
}

/// Opens a node's data directory in the log service. The arguments are the service's deployment file, the log's name,
/// and a local directory for the copy.
pub(crate) type OpenInLog = fn(&Path, &str, FsDisk) -> Result<Box<dyn Disk>, DiskError>;

static IN_LOGS: OnceLock<OpenInLog> = OnceLock::new();

/// Registers how this process's nodes keep their data directories in the log service. The crate `anabranch-log`, which
/// depends on this one, calls it.
pub fn provide_logs(open: OpenInLog) {
    // The first registration wins.
    let _ = IN_LOGS.set(open);
}

/// The name prefix of the logs that hold nodes' data directories.
pub const DISKS: &str = "disks/";

/// Opens a data directory in the log service as a [`Disk`].
pub(crate) fn open_in_log(logs: &Path, name: &str, dir: &Path) -> Result<Box<dyn Disk>, DiskError> {
    let name = &format!("{DISKS}{name}");
    let open = IN_LOGS.get().ok_or_else(|| DiskError {
        op: "open",
        name: name.to_owned(),
        kind: DiskErrorKind::Other(
            "this program cannot use the log service as `storage`: enable the feature `log-storage` of \
             `anabranch-cli`, or call `anabranch_log::disk::provide()` first in `main`"
                .into(),
        ),
    })?;
    open(logs, name, FsDisk::open(dir)?)
}

#[cfg(test)]
pub(crate) mod simulated;
#[cfg(test)]
mod tests;
