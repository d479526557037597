//! The WAL thread, which does all disk work of one WAL in order.
//!
//! A WAL that shares a journal has little to do, so its thread runs only while it has jobs.

use super::journal::SharedJournal;
use super::{End, Image, Waker, fs, in_use, write_note};
use anabranch_core::disk::{Disk, DiskError};
use anabranch_core::wal::journal::Token;
use anabranch_core::wal::{Batch, Log, LogError, Snapshot};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How often an idle WAL checks that its directory still exists.
const CHECK: Duration = Duration::from_secs(1);

pub(super) enum Job {
    Group(Batch),
    Snapshot {
        record: u64,
        tick: u64,
        image: Image,
        event_file: Option<Arc<File>>,
    },
    /// From the snapshot thread: the snapshot's length, if it was written.
    Written(Snapshot, Result<u64, DiskError>),
    /// From the snapshot thread: the fsync of the event file failed. A retry would succeed without the lost events, so
    /// the node exits, and delivers them again after its restart.
    EventsUnsynced(DiskError),
    Note {
        name: &'static str,
        text: String,
    },
    /// Checks that the directory still exists, and renews its file `in-use` if the node `has_written`.
    Check {
        has_written: bool,
    },
    End(End),
}

pub(super) enum News {
    Group { batch: Batch, durable: Result<u64, LogError>, took: Duration },
    Snapshot(Result<u64, DiskError>),
    Failed(LogError),
    Closed(Result<(), LogError>),
}

/// A WAL's membership in a journal.
pub(super) type Member = (Arc<SharedJournal>, Token);

/// A server's queue, with the server itself while it has no thread.
#[derive(Clone)]
pub(super) struct Jobs {
    queue: Sender<Job>,
    parked: Arc<Mutex<Option<Server>>>,
}

impl Jobs {
    /// Queues a job. Returns false if the server has ended, or gets no thread.
    pub fn give(&self, job: Job) -> bool {
        let is_queued = self.queue.send(job).is_ok();
        let parked = self.parked.lock().unwrap_or_else(PoisonError::into_inner).take();
        let start = |server: Server| std::thread::Builder::new().name("log".into()).spawn(|| server.serve());
        is_queued && parked.is_none_or(|server| start(server).is_ok())
    }
}

pub(super) struct Server {
    log: Log<Box<dyn Disk>>,
    member: Option<Member>,
    queue: Receiver<Job>,
    jobs: Jobs,
    waker: Waker,
    snapshot: Option<JoinHandle<()>>,
    delay: Duration,
    renewed: Instant,
    /// Dropped last, so that the directory is unlocked when the channel closes.
    report: Sender<News>,
}

impl Server {
    /// Returns the new server's queue and reports. The first job starts its thread.
    pub fn start(
        log: Log<Box<dyn Disk>>,
        member: Option<Member>,
        waker: Waker,
        delay: Duration,
    ) -> (Jobs, Receiver<News>) {
        let ((sender, queue), (report, news)) = (channel(), channel());
        let (jobs, renewed) = (Jobs { queue: sender, parked: Arc::default() }, Instant::now());
        let server =
            Server { log, member, queue, jobs: jobs.clone(), waker, snapshot: None, delay, renewed, report };
        *jobs.parked.lock().unwrap_or_else(PoisonError::into_inner) = Some(server);
        (jobs, news)
    }

    fn serve(mut self) {
        let parked = self.jobs.parked.clone();
        loop {
            let job = if self.member.is_none() {
                // This thread holds a sender, so the only possible error is a timeout.
                self.queue.recv_timeout(CHECK).unwrap_or(Job::Check { has_written: false })
            } else {
                let mut place = parked.lock().unwrap_or_else(PoisonError::into_inner);
                let Ok(job) = self.queue.try_recv() else { return *place = Some(self) };
                job
            };
            match job {
                Job::Group(batch) => self.commit(batch),
                Job::Snapshot { record, tick, image, event_file } => {
                    let snapshot = self.log.begin_snapshot(record, tick);
                    let started = self
                        .log
                        .beside()
                        .and_then(|disk| write_beside(disk, snapshot, image, event_file, self.jobs.clone()));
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
                Job::EventsUnsynced(error) => self.report_news(News::Failed(error.into())),
                Job::Note { name, text } => {
                    if let Err(error) =
                        self.log.beside().and_then(|mut disk| write_note(&mut disk, name, &text))
                    {
                        tracing::warn!("the file `{name}` stays as it was: {error}");
                    }
                }
                Job::Check { has_written } => match self.log.check() {
                    Ok(()) if has_written => self.renew(),
                    Ok(()) => {}
                    Err(error) => self.report_news(News::Failed(error)),
                },
                Job::End(end) => return self.end(end),
            }
        }
    }

    fn commit(&mut self, batch: Batch) {
        let (begun, segment) = (Instant::now(), self.log.first());
        let durable = self.log.commit(&batch);
        if !self.delay.is_zero() {
            std::thread::sleep(self.delay);
        }
        if crate::slow::is_slowed() {
            std::thread::sleep(crate::slow::delay(begun.elapsed()));
        }
        self.report_news(News::Group { batch, durable, took: begun.elapsed() });
        // Mark after reporting, since no output waits for the mark.
        self.log.mark();
        if self.log.first() != segment || begun >= self.renewed + in_use::RENEWAL {
            self.renew();
        }
    }

    fn renew(&mut self) {
        self.renewed = Instant::now();
        if let Err(error) = self.log.beside().and_then(|mut disk| in_use::refresh(&mut disk)) {
            tracing::warn!("the file `{}` stays as it was: {error}", in_use::FILE);
        }
    }

    fn end(mut self, end: End) {
        // Release the directory only after the snapshot thread has stopped writing.
        let _ = self.snapshot.take().map(JoinHandle::join);
        if let Some((journal, token)) = self.member.take() {
            match self.log.detach() {
                Ok(()) => journal.lock().leave(token),
                // The journal must keep this node's records, so it could never be trimmed again.
                Err(error) => journal.lock().failed = Some(error),
            }
        }
        if end == End::Abrupt {
            return;
        }
        let ended = close(self.log, end);
        if self.report.send(News::Closed(ended)).is_ok() {
            (self.waker)();
        }
    }

    fn written(&mut self, written: Result<u64, DiskError>) {
        if let Err(error) = &written {
            tracing::warn!("the snapshot failed, so the WAL keeps growing: {error}");
        }
        self.report_news(News::Snapshot(written));
    }

    fn report_news(&self, news: News) {
        if self.report.send(news).is_ok() {
            (self.waker)();
        }
    }
}

fn close(mut log: Log<Box<dyn Disk>>, end: End) -> Result<(), LogError> {
    let mut disk = log.beside()?;
    match end {
        End::At(record) => return in_use::renew(&mut disk, false).map(|()| log.end_at(record))?,
        End::Settled(record) => log.settle(record)?,
        End::Abrupt | End::Orderly => {}
    }
    log.close()?;
    Ok(in_use::release(&mut disk)?)
}

fn write_beside(
    mut disk: Box<dyn Disk>,
    snapshot: Snapshot,
    image: Image,
    event_file: Option<Arc<File>>,
    jobs: Jobs,
) -> Result<JoinHandle<()>, DiskError> {
    let write = move || {
        let done = match event_file.map_or(Ok(()), |file| sync_linked(&file)) {
            Ok(()) => {
                let written = snapshot.try_write(&mut disk, image);
                Job::Written(snapshot, written)
            }
            Err(error) => Job::EventsUnsynced(fs::fault("sync its file in", "events_dir", &error)),
        };
        // The handle holds the directory's lock.
        drop(disk);
        jobs.give(done);
    };
    let thread = std::thread::Builder::new().name("snapshot".into()).spawn(write);
    thread.map_err(|error| fs::fault("start", "the snapshot's thread", &error))
}

/// Fsyncs a file. Fails if the file has been deleted.
pub(crate) fn sync_linked(file: &File) -> io::Result<()> {
    match file.metadata()?.nlink() {
        0 => Err(io::Error::other(
            "it was removed; a start writes the rows since the last snapshot to a new one",
        )),
        _ => file.sync_data(),
    }
}
