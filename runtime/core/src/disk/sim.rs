//! A simulated disk with deterministic faults: crashes, torn and reordered writes, lack of space, and bit rot.
//!
//! At a crash, each sector of each unsynced write is independently kept, lost (the old contents or zeros remain), or
//! replaced by garbage. A file may also end at any of its unsynced lengths. Each creation, rename and removal since the
//! last `sync_dir` is independently kept or lost. A failed sync damages the medium in the same way, while reads still
//! return the written data and the pages count as clean. Handles share the disk, so a test can keep one while the WAL
//! owns another.

use super::{Disk, DiskError, DiskErrorKind, Source};
use crate::data::StableHasher;
use crate::wal::journal::Entries;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

/// Writes reach the medium in units of this many bytes. Small, so that short records tear too.
const SECTOR: usize = 16;

/// A handle on a simulated disk.
#[derive(Clone, Debug, Default)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

/// How a crash affects unsynced data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Crash {
    /// Keeps all of it, as with `kill -9`: the page cache survives.
    Process,
    /// Keeps an arbitrary part of it, chosen by the seed.
    Power(u64),
}

#[derive(Debug, Default)]
struct State {
    files: Vec<File>,
    /// The directory as the running system sees it.
    names: BTreeMap<String, usize>,
    /// The directory as stored on the medium.
    durable: BTreeMap<String, usize>,
    /// Directory operations since the last `sync_dir`.
    pending: Vec<DirOp>,
    capacity: Option<usize>,
    /// How many more operations succeed. `None` means all.
    left: Option<u64>,
    /// How many file syncs succeed before one fails, and the seed for the resulting damage.
    fails: Option<(u64, u64)>,
    crashed: bool,
    ops: u64,
    syncs: u64,
    written: u64,
    /// The last journal that the directory was attached to.
    journal: Option<(String, SimDisk)>,
}

#[derive(Clone, Debug)]
enum DirOp {
    Link(String, usize),
    Rename(String, String, usize),
    Unlink(String),
}

#[derive(Clone, Debug, Default)]
struct File {
    data: Vec<u8>,
    synced: Vec<u8>,
    /// All changes since the last sync are within `durable_len..dirty_end`.
    durable_len: usize,
    dirty_end: usize,
    /// Lengths since the last sync, the synced one first.
    lengths: Vec<usize>,
}

impl SimDisk {
    /// An empty disk.
    pub fn new() -> SimDisk {
        SimDisk::default()
    }
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no test panics while it holds the simulated disk")
    }
    /// Makes writes fail once the total size of all files would exceed `bytes`.
    pub fn limit(&self, bytes: Option<usize>) {
        self.lock().capacity = bytes;
    }
    /// Lets `ops` more operations succeed. The next one is interrupted by a crash, and all later ones fail.
    pub fn crash_after(&self, ops: u64) {
        self.lock().left = Some(ops);
    }
    /// Makes one file sync fail, after `after` successful ones.
    pub fn fail_sync(&self, after: u64, seed: u64) {
        self.lock().fails = Some((after, seed));
    }
    /// Makes `disk` the directory of the journal with this name, in place of any earlier journal.
    pub fn set_journal(&self, name: &str, disk: SimDisk) {
        self.lock().journal = Some((name.to_owned(), disk));
    }
    /// Operations so far, for choosing a crash point.
    pub fn ops(&self) -> u64 {
        self.lock().ops
    }
    /// File and directory syncs so far.
    pub fn syncs(&self) -> u64 {
        self.lock().syncs
    }
    /// Bytes written so far.
    pub fn written(&self) -> u64 {
        self.lock().written
    }
    /// Crashes and restarts the process or the machine. Returns whether any data was lost.
    pub fn restart(&self, crash: Crash) -> bool {
        let mut state = self.lock();
        let state = &mut *state;
        let mut lost = false;
        if let Crash::Power(seed) = crash {
            lost = state.lose(&mut Rng(StableHasher::new(seed)));
            for file in &mut state.files {
                file.settle();
            }
            state.durable = state.names.clone();
        }
        (state.left, state.fails, state.crashed) = (None, None, false);
        lost
    }
    /// Flips one bit of a file on the medium. Returns false if there is no byte at `offset`.
    pub fn flip(&self, name: &str, offset: usize, bit: u8) -> bool {
        let mut state = self.lock();
        let Some(&file) = state.names.get(name) else { return false };
        let file = &mut state.files[file];
        let Some(byte) = file.data.get_mut(offset) else { return false };
        *byte ^= 1 << bit;
        (file.durable_len, file.dirty_end) = (0, file.data.len());
        file.settle();
        true
    }
    /// Creates or replaces a file, and makes it durable.
    pub fn put(&self, name: &str, bytes: &[u8]) {
        let mut state = self.lock();
        let index = state.files.len();
        state.files.push(File { data: bytes.to_vec(), dirty_end: bytes.len(), ..File::default() });
        state.files[index].settle();
        state.names.insert(name.to_owned(), index);
        state.durable.insert(name.to_owned(), index);
    }
    /// Names and lengths of all files.
    pub fn sizes(&self) -> Vec<(String, usize)> {
        let state = self.lock();
        state.names.iter().map(|(name, &file)| (name.clone(), state.files[file].data.len())).collect()
    }
}

impl File {
    fn settle(&mut self) {
        // Copy only the dirty range, so that a sync's cost is proportional to the writes since the last one.
        self.synced.resize(self.data.len(), 0);
        let end = self.dirty_end.min(self.data.len());
        let written = self.durable_len.min(end)..end;
        self.synced[written.clone()].copy_from_slice(&self.data[written]);
        (self.durable_len, self.dirty_end) = (self.data.len(), 0);
        self.lengths.clear();
    }

    /// Generates contents that the medium may hold if nothing more is flushed.
    fn left(&self, rng: &mut Rng) -> Vec<u8> {
        let mut lengths = self.lengths.clone();
        lengths.push(self.data.len());
        lengths.push(self.synced.len());
        let len = lengths[rng.below(lengths.len())];
        let mut kept = vec![0; len];
        // The medium has the old contents, and sectors of the new where something was written.
        let style = rng.below(4);
        let torn = rng.below(len / SECTOR + 1) * SECTOR;
        for (at, sector) in kept.chunks_mut(SECTOR).enumerate() {
            let at = at * SECTOR;
            for (i, byte) in sector.iter_mut().enumerate() {
                *byte = self.synced.get(at + i).copied().unwrap_or(0);
            }
            let fate = match style {
                0 => 0,
                1 => usize::from(at >= torn) * 2,
                _ => rng.below(4),
            };
            let unsynced = self.durable_len.saturating_sub(at);
            let written = self.dirty_end.saturating_sub(at);
            for (i, byte) in sector.iter_mut().enumerate().take(written).skip(unsynced) {
                match fate {
                    0 | 1 => *byte = self.data.get(at + i).copied().unwrap_or(0),
                    2 => {}
                    _ => *byte = rng.below(256) as u8,
                }
            }
        }
        kept
    }

    /// Simulates a power failure. Returns whether the contents changed.
    fn lose(&mut self, rng: &mut Rng) -> bool {
        let kept = self.left(rng);
        let lost = kept != self.data;
        self.data = kept;
        lost
    }

    /// Simulates a failed sync: data that did not reach the medium is still marked as clean.
    fn fail(&mut self, rng: &mut Rng) {
        self.synced = self.left(rng);
        (self.durable_len, self.dirty_end) = (self.data.len(), 0);
        self.lengths.clear();
    }
}

impl State {
    fn lose(&mut self, rng: &mut Rng) -> bool {
        let mut names = self.durable.clone();
        for op in self.pending.drain(..) {
            if rng.below(2) == 0 {
                continue;
            }
            match op {
                DirOp::Link(name, file) => {
                    names.insert(name, file);
                }
                DirOp::Rename(from, to, file) => {
                    names.retain(|name, other| *name != from || *other != file);
                    names.insert(to, file);
                }
                DirOp::Unlink(name) => {
                    names.remove(&name);
                }
            }
        }
        let mut lost = names != self.names;
        self.names = names;
        for file in &mut self.files {
            lost |= file.lose(rng);
            (file.durable_len, file.dirty_end) = (0, file.data.len());
        }
        lost
    }

    fn used(&self) -> usize {
        self.names.values().map(|&file| self.files[file].data.len()).sum()
    }

    /// Counts an operation. Returns true if the crash comes right after it, so that it takes effect but reports an
    /// error.
    fn op(&mut self, op: &'static str, name: &str) -> Result<bool, DiskError> {
        if self.crashed {
            return Err(error(op, name, DiskErrorKind::Crashed));
        }
        self.crashed = self.left == Some(0);
        self.left = self.left.map(|left| left.saturating_sub(1));
        self.ops += 1;
        Ok(self.crashed)
    }

    fn file(&mut self, op: &'static str, name: &str) -> Result<&mut File, DiskError> {
        match self.names.get(name) {
            Some(&file) => Ok(&mut self.files[file]),
            None => Err(error(op, name, DiskErrorKind::NotFound)),
        }
    }
}

fn error(op: &'static str, name: &str, kind: DiskErrorKind) -> DiskError {
    DiskError { op, name: name.to_owned(), kind }
}

/// The result of an operation: `value`, or an error if it was the `last` before a crash.
fn answer<T>(last: bool, op: &'static str, name: &str, value: T) -> Result<T, DiskError> {
    if last { Err(error(op, name, DiskErrorKind::Crashed)) } else { Ok(value) }
}

/// Returns short pieces, so that rows and snapshots span several.
struct ShortReads(Vec<u8>);

impl Source for ShortReads {
    fn length(&self) -> u64 {
        self.0.length()
    }
    fn read(&self, at: u64, most: usize) -> Result<Vec<u8>, DiskError> {
        self.0.read(at, most.min(1 + self.0.len() % 61 + self.0.len() / 1000))
    }
}

impl Disk for SimDisk {
    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        let mut state = self.lock();
        let last = state.op("list", "the data directory")?;
        answer(last, "list", "the data directory", state.names.keys().cloned().collect())
    }
    fn read(&mut self, name: &str) -> Result<Vec<u8>, DiskError> {
        let mut state = self.lock();
        let last = state.op("read", name)?;
        let data = state.file("read", name)?.data.clone();
        answer(last, "read", name, data)
    }
    fn source(&mut self, name: &str) -> Result<Arc<dyn Source>, DiskError> {
        Ok(Arc::new(ShortReads(self.read(name)?)))
    }
    fn create(&mut self, name: &str) -> Result<(), DiskError> {
        let mut state = self.lock();
        let last = state.op("create", name)?;
        let index = state.files.len();
        state.files.push(File::default());
        state.names.insert(name.to_owned(), index);
        state.pending.push(DirOp::Link(name.to_owned(), index));
        answer(last, "create", name, ())
    }
    fn write(&mut self, name: &str, at: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let mut state = self.lock();
        let last = state.op("write", name)?;
        let room = state.capacity.map_or(usize::MAX, |capacity| capacity.saturating_sub(state.used()));
        let file = state.file("write", name)?;
        let (at, len) = (at as usize, file.data.len());
        assert!(at <= len, "a write begins within the file or at its end");
        // Overwrite existing bytes, and extend the file as far as the capacity allows.
        let done = &bytes[..bytes.len().min((len - at).saturating_add(room))];
        let end = at + done.len();
        if end > len {
            file.lengths.push(len);
            file.data.resize(end, 0);
        }
        file.data[at..end].copy_from_slice(done);
        (file.durable_len, file.dirty_end) = (file.durable_len.min(at), file.dirty_end.max(end));
        state.written += done.len() as u64;
        if done.len() < bytes.len() {
            return Err(error("write", name, DiskErrorKind::Full));
        }
        answer(last, "write", name, ())
    }
    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        let mut state = self.lock();
        // A sync that the crash interrupts guarantees nothing.
        answer(state.op("sync", name)?, "sync", name, ())?;
        state.syncs += 1;
        match &mut state.fails {
            Some((0, seed)) => {
                let mut rng = Rng(StableHasher::new(*seed));
                state.fails = None;
                state.file("sync", name)?.fail(&mut rng);
                Err(error("sync", name, DiskErrorKind::Other("input/output error".into())))
            }
            Some((after, _)) => {
                *after -= 1;
                state.file("sync", name).map(File::settle)
            }
            None => state.file("sync", name).map(File::settle),
        }
    }
    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        let mut state = self.lock();
        let last = state.op("rename", from)?;
        let file = state.names.remove(from).ok_or_else(|| error("rename", from, DiskErrorKind::NotFound))?;
        state.names.insert(to.to_owned(), file);
        state.pending.push(DirOp::Rename(from.to_owned(), to.to_owned(), file));
        answer(last, "rename", from, ())
    }
    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        let mut state = self.lock();
        let last = state.op("remove", name)?;
        state.names.remove(name).ok_or_else(|| error("remove", name, DiskErrorKind::NotFound))?;
        state.pending.push(DirOp::Unlink(name.to_owned()));
        answer(last, "remove", name, ())
    }
    fn sync_dir(&mut self) -> Result<(), DiskError> {
        let mut state = self.lock();
        answer(state.op("sync", "the data directory")?, "sync", "the data directory", ())?;
        state.syncs += 1;
        state.durable = state.names.clone();
        state.pending.clear();
        Ok(())
    }
    fn beside(&self) -> Result<Box<dyn Disk>, DiskError> {
        Ok(Box::new(self.clone()))
    }
    /// Derived from the operation count, so that runs are reproducible.
    fn journal(&mut self, name: &str) -> Result<Arc<Entries>, DiskError> {
        let failed = |kind| DiskError { op: "read the journal", name: name.to_owned(), kind };
        let journal = self.lock().journal.clone().filter(|(known, _)| known == name);
        let (_, mut disk) = journal.ok_or_else(|| failed(DiskErrorKind::NotFound))?;
        let entries = Entries::read(&mut disk, name);
        entries.map(Arc::new).map_err(|error| failed(DiskErrorKind::Other(error.to_string())))
    }
    fn nonce(&mut self) -> u64 {
        let mut hasher = StableHasher::new(self.lock().ops);
        hasher.word(0x006e_6f6e_6365);
        hasher.finish()
    }
}

/// A seeded random number generator.
struct Rng(StableHasher);

impl Rng {
    fn below(&mut self, n: usize) -> usize {
        self.0.word(n as u64);
        (self.0.finish() % n as u64) as usize
    }
}
