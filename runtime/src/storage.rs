//! A node's durable tables on files: the [log](anabranch_core::log) with a disk and threads under it.
//!
//! The node appends a record per tick and goes on; a thread writes and syncs everything that has come
//! together meanwhile (group commit) and reports how far the log is stable. So the slower the disk, the
//! larger the groups, and one sync is on its way at any time. Snapshots have a thread of their own: no group waits for one.

mod fs;

pub use anabranch_core::log::{Cut, Identity, LogError, OpenError, Recovered};
pub(crate) use fs::LOCK;
pub use fs::{FsDisk, sync_directories};

use anabranch_core::disk::{Disk, DiskError, DiskErrorKind};
use anabranch_core::log::{Batch, Log, LogOptions, Snapshot};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Called by the log's thread when there is news for [`Wal::poll`].
pub type Waker = Box<dyn Fn() + Send>;

/// Log bytes after which a snapshot is due, unless another number is said.
pub const SNAPSHOT_BYTES: u64 = 16 << 20;
/// So much is written though nobody waits for it. Longer groups save next to nothing, and hold up whatever else needs the disk.
const GROUP_BYTES: usize = 512 << 10;
/// How long a log that is dropped waits for its disk: one that hangs must not keep the process.
const PATIENCE: Duration = Duration::from_secs(5);

/// A log that has nothing to write looks so often whether its folder is still there.
const CHECK: Duration = Duration::from_secs(1);

/// How a log is run.
#[derive(Clone, Copy, Default)]
pub struct WalOptions {
    /// Sizes.
    pub log: LogOptions,
    /// Log bytes after which [`Wal::wants_snapshot`]; 0 for [`SNAPSHOT_BYTES`].
    pub snapshot_bytes: u64,
    /// The least incarnation.
    pub incarnation: u64,
    /// Every group takes so much longer: for experiments.
    pub delay: Duration,
}

/// What a log has done since it was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WalStats {
    /// Records appended.
    pub records: u64,
    /// Their bytes, headers included.
    pub bytes: u64,
    /// Groups written: one write and one sync each.
    pub groups: u64,
    /// Snapshots begun.
    pub snapshots: u64,
    /// Time spent writing and syncing.
    pub busy: Duration,
}

/// The log of a node that runs.
pub struct Wal {
    /// Records that no group holds yet.
    batch: Batch,
    spare: Option<Batch>,
    jobs: Sender<Job>,
    news: Receiver<News>,
    thread: Option<JoinHandle<()>>,
    /// The group that is on its way to the disk: since when, and its bytes.
    under_way: Option<(Instant, usize)>,
    snapshotting: bool,
    /// A snapshot that waits until its record is stable.
    due: Option<(u64, u64, Image)>,
    /// See [`Wal::sync_before_snapshots`].
    told: Option<Arc<File>>,
    stable: u64,
    /// Records up to this one are written as soon as the disk is free.
    wanted: u64,
    failed: Option<LogError>,
    since_snapshot: u64,
    snapshot_bytes: u64,
    last_image: u64,
    no_snapshot: Option<DiskError>,
    stats: WalStats,
}

enum Job {
    Group(Batch),
    Snapshot {
        record: u64,
        tick: u64,
        image: Image,
        told: Option<Arc<File>>,
    },
    /// From the snapshot's thread: the image's length, if it is on the disk.
    Written(Snapshot, Result<u64, DiskError>),
    /// From the same: events may be lost. Another sync would succeed without them, so the node ends, and tells them again.
    Untold(DiskError),
    Note {
        name: &'static str,
        text: String,
    },
    End(End),
}

/// How a log ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// As in a crash.
    Abrupt,
    /// It says on the disk that all its records are there.
    Orderly,
    /// The same, and the arbiter has vouched for all that counts, up to this record.
    Settled(u64),
    /// All records after this one are gone.
    At(u64),
}

/// Makes a snapshot's bytes piece by piece, on its thread.
type Image = Box<dyn FnOnce(&mut dyn FnMut(&[u8])) + Send>;

enum News {
    Group { batch: Batch, stable: Result<u64, LogError>, took: Duration },
    Snapshot(Result<u64, DiskError>),
    Failed(LogError),
    Closed(Result<(), LogError>),
}

impl Wal {
    /// Opens or makes a node's folder. When this returns, the new incarnation is durable. `waker` is called from another
    /// thread when there is news for [`Wal::poll`].
    pub fn open(
        disk: Box<dyn Disk>,
        identity: &Identity,
        options: WalOptions,
        waker: Waker,
    ) -> Result<(Recovered, Wal), OpenError> {
        let (recovered, log) = Log::open_from(disk, identity, options.log, options.incarnation)?;
        let (batch, stable) = (log.batch(), log.stable());
        let restored: usize = recovered.records.iter().map(|(_, body)| body.len() + 32).sum();
        let ((jobs, queue), (report, news)) = (channel(), channel());
        let server = Server { log, jobs: jobs.clone(), report, waker, snapshot: None, delay: options.delay };
        let thread = std::thread::Builder::new().name("log".into()).spawn(move || server.serve(&queue));
        let thread = thread.map_err(|error| fs::fault("start", "the log's thread", &error))?;
        let wal = Wal {
            batch,
            spare: None,
            jobs,
            news,
            thread: Some(thread),
            under_way: None,
            snapshotting: false,
            due: None,
            told: None,
            stable,
            wanted: stable,
            failed: None,
            since_snapshot: restored as u64,
            snapshot_bytes: if options.snapshot_bytes == 0 { SNAPSHOT_BYTES } else { options.snapshot_bytes },
            last_image: recovered.snapshot.as_ref().map_or(0, |image| image.length() as u64),
            no_snapshot: None,
            stats: WalStats::default(),
        };
        Ok((recovered, wal))
    }

    /// Moves a tick's durable changes into a record, and gives its number. It is not stable yet.
    pub fn append(&mut self, tick: u64, body: &mut Vec<u8>) -> u64 {
        let before = self.batch.bytes().len();
        let record = self.batch.push(tick, body, self.stable);
        let bytes = (self.batch.bytes().len() - before) as u64;
        self.stats.records += 1;
        self.stats.bytes += bytes;
        self.since_snapshot += bytes;
        if self.batch.bytes().len() >= GROUP_BYTES {
            self.sync();
        }
        record
    }

    /// The number of the last record appended: what must be stable before anything leaves that depends on
    /// the state so far.
    pub fn last(&self) -> u64 {
        self.batch.next() - 1
    }

    /// Bytes appended and not stable: what a slow disk makes the node wait for.
    pub fn unstable_bytes(&self) -> usize {
        self.batch.bytes().len() + self.under_way.map_or(0, |(_, bytes)| bytes)
    }

    /// How long the write that is under way has taken.
    pub fn busy_for(&self) -> Duration {
        self.under_way.map_or(Duration::ZERO, |(since, _)| since.elapsed())
    }

    /// Begins to write what was appended, unless the disk is busy: then [`Wal::poll`] begins when it is
    /// done. What is appended later waits for another call, or goes along.
    pub fn sync(&mut self) {
        self.wanted = self.last();
        self.begin_group();
    }

    /// Writes a small file beside the log, when the disk has time.
    pub(crate) fn note(&mut self, name: &'static str, text: String) {
        self.give(Job::Note { name, text });
    }

    fn begin_group(&mut self) {
        if self.failed.is_some() || self.under_way.is_some() || self.wanted <= self.stable {
            return;
        }
        let batch = self.batch.take(self.spare.take());
        self.under_way = Some((Instant::now(), batch.bytes().len()));
        self.stats.groups += 1;
        self.give(Job::Group(batch));
    }

    fn give(&mut self, job: Job) {
        if self.jobs.send(job).is_err() {
            self.failed = Some(LogError::Failed);
        }
    }

    fn hear(&mut self, news: News) {
        match news {
            News::Group { batch, stable, took } => {
                self.stats.busy += took;
                (self.under_way, self.spare) = (None, Some(batch));
                match stable {
                    Ok(stable) => self.stable = stable,
                    Err(error) => self.failed = Some(error),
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

    /// The last stable record. Takes news from the thread and gives it what has come together meanwhile.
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
        match &self.failed {
            Some(error) => Err(error.clone()),
            None => Ok(self.stable),
        }
    }

    /// Waits until all that was appended is stable.
    pub fn flush(&mut self) -> Result<(), LogError> {
        self.sync();
        while self.poll()? < self.last() {
            let news = self.news.recv().map_err(|_| LogError::Failed)?;
            self.hear(news);
        }
        Ok(())
    }

    /// Whether the log has grown enough since the last snapshot to be worth another: by that one's length. A start takes
    /// longer over a log than over an image, and has both in memory. Bytes that are `coming` do not count.
    pub fn wants_snapshot(&self, coming: u64) -> bool {
        !self.snapshotting
            && self.since_snapshot.saturating_sub(coming) > self.snapshot_bytes.max(self.last_image)
    }

    /// What a start would read: the last image, and the log since. The next image is no longer than that.
    pub fn replayed_bytes(&self) -> u64 {
        self.last_image + self.since_snapshot
    }

    /// Why the last snapshot was not written, if it was not.
    pub fn no_snapshot(&self) -> Option<&DiskError> {
        self.no_snapshot.as_ref()
    }

    /// Has records stay until what was written of them to this file is on its disk. The log fails if that cannot be.
    pub(crate) fn sync_before_snapshots(&mut self, told: Arc<File>) {
        self.told = Some(told);
    }

    /// Makes a snapshot due.
    pub fn want_snapshot(&mut self) {
        self.since_snapshot = u64::MAX / 2;
    }

    /// Replaces all records up to this one, of this tick, by an image of the durable state after them, which another thread makes
    /// and writes once they are stable. Groups go on meanwhile. If the disk does not take it, the records stay, and another one is
    /// due later.
    pub fn snapshot(&mut self, record: u64, tick: u64, image: Image) {
        assert!(!self.snapshotting, "one at a time");
        (self.since_snapshot, self.snapshotting) = (0, true);
        self.stats.snapshots += 1;
        self.due = Some((record, tick, image));
        self.begin_snapshot();
    }

    fn begin_snapshot(&mut self) {
        if let Some((record, tick, image)) = self.due.take_if(|(record, ..)| *record <= self.stable) {
            self.give(Job::Snapshot { record, tick, image, told: self.told.clone() });
        }
    }

    /// Counters.
    pub fn stats(&self) -> WalStats {
        self.stats
    }

    /// Writes everything, says on the disk that it is all there, and ends the threads.
    pub fn close(mut self) -> Result<(), LogError> {
        self.flush()?;
        self.end(End::Orderly)
    }

    /// Ends the log in this way, once a write that is under way is done.
    pub fn end(mut self, end: End) -> Result<(), LogError> {
        self.give(Job::End(end));
        loop {
            match self.news.recv().map_err(|_| LogError::Failed)? {
                News::Closed(closed) => return closed,
                news => self.hear(news),
            }
        }
    }
}

/// Dropped without [`Wal::close`], as in a crash: the thread ends after the group that it is writing.
impl Drop for Wal {
    fn drop(&mut self) {
        let _ = self.jobs.send(Job::End(End::Abrupt));
        let until = Instant::now() + PATIENCE;
        loop {
            match self.news.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(_) => {}
                Err(RecvTimeoutError::Timeout) => return,
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// The log's thread.
struct Server {
    log: Log<Box<dyn Disk>>,
    /// For the snapshot's thread to answer.
    jobs: Sender<Job>,
    report: Sender<News>,
    waker: Waker,
    snapshot: Option<JoinHandle<()>>,
    delay: Duration,
}

impl Server {
    fn serve(mut self, queue: &Receiver<Job>) {
        loop {
            // It can send to itself, so the queue does not end.
            let Ok(job) = queue.recv_timeout(CHECK) else {
                if let Err(error) = self.log.check() {
                    self.tell(News::Failed(error));
                }
                continue;
            };
            match job {
                Job::Group(batch) => {
                    let begun = Instant::now();
                    let stable = self.log.commit(&batch);
                    if !self.delay.is_zero() {
                        std::thread::sleep(self.delay);
                    }
                    self.tell(News::Group { batch, stable, took: begun.elapsed() });
                    // Nobody waits for it.
                    self.log.mark();
                }
                Job::Snapshot { record, tick, image, told } => {
                    let snapshot = self.log.begin_snapshot(record, tick);
                    let started = self
                        .log
                        .beside()
                        .and_then(|disk| write_beside(disk, snapshot, image, told, self.jobs.clone()));
                    match started {
                        Ok(thread) => self.snapshot = Some(thread),
                        Err(error) => self.written(Err(error)),
                    }
                }
                Job::Written(snapshot, written) => {
                    if written.is_ok() {
                        self.log.end_snapshot(snapshot);
                    }
                    self.written(written);
                }
                Job::Untold(error) => self.tell(News::Failed(error.into())),
                Job::Note { name, text } => {
                    if let Err(error) =
                        self.log.beside().and_then(|mut disk| write_note(&mut disk, name, &text))
                    {
                        tracing::warn!("the file `{name}` stays as it was: {error}");
                    }
                }
                Job::End(end) => {
                    // The folder is free when nobody writes there.
                    let _ = self.snapshot.take().map(JoinHandle::join);
                    let Server { mut log, report, waker, .. } = self;
                    let ended = match end {
                        End::Abrupt => return,
                        End::Orderly => log.close(),
                        End::Settled(record) => log.settle(record).and_then(|()| log.close()),
                        End::At(record) => log.end_at(record),
                    };
                    if report.send(News::Closed(ended)).is_ok() {
                        waker();
                    }
                    return;
                }
            }
        }
    }

    fn written(&mut self, written: Result<u64, DiskError>) {
        if let Err(error) = &written {
            tracing::warn!("the snapshot failed, so the WAL keeps growing: {error}");
        }
        self.tell(News::Snapshot(written));
    }

    fn tell(&self, news: News) {
        if self.report.send(news).is_ok() {
            (self.waker)();
        }
    }
}

fn write_beside(
    mut disk: Box<dyn Disk>,
    snapshot: Snapshot,
    image: Image,
    told: Option<Arc<File>>,
    jobs: Sender<Job>,
) -> Result<JoinHandle<()>, DiskError> {
    let write = move || {
        let done = match told.map_or(Ok(()), |file| sync_linked(&file)) {
            Ok(()) => {
                let written = snapshot.write(&mut disk, image);
                Job::Written(snapshot, written)
            }
            Err(error) => Job::Untold(fs::fault("sync its file in", "events_dir", &error)),
        };
        // The folder's lock goes with the handle.
        drop(disk);
        let _ = jobs.send(done);
    };
    let thread = std::thread::Builder::new().name("snapshot".into()).spawn(write);
    thread.map_err(|error| fs::fault("start", "the snapshot's thread", &error))
}

/// Syncs a file, unless nobody could open it any more.
fn sync_linked(file: &File) -> io::Result<()> {
    match file.metadata()?.nlink() {
        0 => Err(io::Error::other(
            "it was removed; a start writes the rows since the last snapshot to a new one",
        )),
        _ => file.sync_data(),
    }
}

/// A small file beside the log.
pub(crate) fn read_note(disk: &mut Box<dyn Disk>, name: &str) -> Result<Option<String>, DiskError> {
    match disk.read(name) {
        Err(DiskError { kind: DiskErrorKind::NotFound, .. }) => Ok(None),
        read => Ok(Some(String::from_utf8_lossy(&read?).into_owned())),
    }
}

/// Writes one, whole or not at all.
pub(crate) fn write_note(disk: &mut Box<dyn Disk>, name: &str, text: &str) -> Result<(), DiskError> {
    let new = format!("{name}.tmp");
    disk.create(&new)?;
    disk.write(&new, 0, text.as_bytes())?;
    disk.sync(&new)?;
    disk.rename(&new, name)?;
    disk.sync_dir()
}

/// Writes a file that no log owns: whole or not at all, and on the disk when this returns.
pub fn write_whole(file: &Path, text: &str) -> io::Result<()> {
    let path = file.with_added_extension("new");
    let mut new = File::create(&path)?;
    new.write_all(text.as_bytes())?;
    new.sync_all()?;
    std::fs::rename(path, file)?;
    File::open(file.with_file_name("."))?.sync_all()
}

/// Names the file: its disk may be another than that of the log.
pub(crate) fn unwritten(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{} cannot be written: {error}", path.display()))
}

/// Opens a file of lines for appending, and makes it if it is not there. What a crash has left of a last line goes: the next one would
/// become a part of it.
pub(crate) fn open_lines(path: &Path) -> io::Result<File> {
    std::fs::create_dir_all(path.parent().unwrap_or(Path::new("")))?;
    let file = File::options().create(true).append(true).open(path)?;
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

/// A text behind a line with its checksum: for files of which a wrong line would have healthy nodes refused.
pub(crate) fn summed(text: &str) -> String {
    format!("# {:016x}\n{text}", anabranch_core::data::StableHasher::of_text(4, text))
}

/// The text of such a file, unless it is damaged.
pub(crate) fn unsummed(file: &str) -> Option<&str> {
    file.split_once('\n').map(|(_, text)| text).filter(|text| summed(text) == file)
}

/// The disk of a folder, made if it is not there.
pub(crate) fn open_disk(folder: &Path) -> Result<Box<dyn Disk>, DiskError> {
    #[cfg(test)]
    if let Some(disk) = simulated::disk(folder) {
        return Ok(disk);
    }
    Ok(Box::new(FsDisk::open(folder)?))
}

/// Opens a node's folder that lies in a log. Given are the deployment file of the logs, the log's name, and the folder on this
/// machine, for a copy.
pub type OpenInLog = fn(&Path, &str, FsDisk) -> Result<Box<dyn Disk>, DiskError>;

static IN_LOGS: OnceLock<OpenInLog> = OnceLock::new();

/// Says how nodes of this process keep their folders in logs. The crate `anabranch-log` does so, which is built on this one.
pub fn provide_logs(open: OpenInLog) {
    // The first one stays.
    let _ = IN_LOGS.set(open);
}

/// How the names of logs begin that are folders of nodes.
pub const DISKS: &str = "disks/";

/// The disk of a folder that lies in a log.
pub(crate) fn open_in_log(logs: &Path, name: &str, folder: &Path) -> Result<Box<dyn Disk>, DiskError> {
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
    open(logs, name, FsDisk::open(folder)?)
}

#[cfg(test)]
pub(crate) mod simulated;
#[cfg(test)]
mod tests;
