//! A worker's [journal](anabranch_core::wal::journal) on disk, in `data_dir/journals/NAME`.
//!
//! Each start of a worker makes a new journal. An earlier one stays until no data directory can need it.

use super::{FsDisk, LOCK, Unlocked, Waker, Wal, WalOptions, fault};
use crate::data_dir::Nodes;
use anabranch_core::disk::{DiskError, DiskErrorKind, replace_file};
use anabranch_core::wal::journal::{self, Entries, Journal, LONG_GROUP, MARKER, Marker, Token};
use anabranch_core::wal::{LogError, OpenError};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The directory in `data_dir` that holds the journals.
pub(crate) const JOURNALS: &str = "journals";
/// The file in a journal that lists the nodes of its worker.
const NODES: &str = "nodes";
/// How long tools reuse what they have read from the journal of a running worker.
const FRESH: Duration = Duration::from_secs(2);

/// The journals that were read, since all their nodes need them. A journal that was still being written has the time.
static READ: Mutex<BTreeMap<PathBuf, (Arc<Entries>, Option<Instant>)>> = Mutex::new(BTreeMap::new());

/// The journal of a running worker.
pub(crate) struct SharedJournal {
    pub name: String,
    state: Mutex<State>,
}

pub(crate) struct State {
    pub members: Journal,
    wal: Wal,
    body: Vec<u8>,
    /// The worker's number for the node behind each member.
    owners: BTreeMap<Token, usize>,
    /// The record up to which the checkpoint in progress trims, and the members that it has woken.
    checkpoint: Option<(u64, Vec<Token>)>,
    pub failed: Option<LogError>,
}

impl State {
    /// Adds a member, for which [`SharedJournal::turn`] wakes `owner`.
    pub fn join(&mut self, owner: usize, last: u64) -> Token {
        let token = self.members.join(last);
        self.owners.insert(token, owner);
        token
    }

    pub fn leave(&mut self, token: Token) {
        self.members.leave(token);
        self.owners.remove(&token);
    }

    /// How long the write in flight has taken so far.
    pub fn busy_for(&self) -> Duration {
        self.wal.busy_for()
    }
}

impl SharedJournal {
    /// Creates a journal for `nodes`. `waker` is called from another thread when it needs a [turn](Self::turn).
    pub fn create(
        data_dir: &Path,
        nodes: &[&str],
        options: WalOptions,
        waker: Waker,
    ) -> Result<SharedJournal, OpenError> {
        let name = format!("{:016x}", crate::transport::fresh_boot());
        let mut disk = FsDisk::open(&data_dir.join(JOURNALS).join(&name))?;
        replace_file(&mut disk, NODES, nodes.join("\n").as_bytes())?;
        let (_, wal) = Wal::open(Box::new(disk), &journal::identity(&name), options, waker)?;
        let (body, owners) = Default::default();
        let state =
            State { members: Journal::new(LONG_GROUP), wal, body, owners, checkpoint: None, failed: None };
        Ok(SharedJournal { name, state: Mutex::new(state) })
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends and starts writes, and advances the checkpoint. Calls `wake` for the nodes that must poll their WALs.
    pub fn turn(&self, mut wake: impl FnMut(usize)) {
        let State { members, wal, body, owners, checkpoint, failed } = &mut *self.lock();
        let durable = match failed.clone().map_or_else(|| wal.poll(), Err) {
            Ok(durable) => durable,
            Err(error) => {
                *failed = Some(error);
                return std::mem::take(owners).into_values().for_each(wake);
            }
        };
        if durable == wal.last() {
            members.end_write(|token| wake(owners[&token]));
            if members.begin_write(body) {
                wal.append(0, body);
                wal.sync();
            }
        }
        if checkpoint.is_none() && wal.wants_snapshot(0) {
            members.begin_checkpoint();
            *checkpoint = Some((durable, Vec::new()));
        }
        let Some((record, woken)) = checkpoint else { return };
        let lagging = Vec::from_iter(members.lagging());
        lagging.iter().filter(|token| !woken.contains(token)).for_each(|token| wake(owners[token]));
        *woken = lagging;
        if woken.is_empty() {
            wal.snapshot(*record, 0, Box::new(|_| Ok(())));
            *checkpoint = None;
        }
    }
}

/// Whether a worker holds the lock of the journal in `dir`.
fn is_running(dir: &Path) -> io::Result<bool> {
    match File::open(dir.join(LOCK)) {
        Err(error) if error.kind() == ErrorKind::NotFound && dir.is_dir() => Ok(false),
        lock => Ok(lock?.try_lock_shared().is_err()),
    }
}

/// Reads a journal for the data directory `node_dir`. Only a reader that `may_lag` accepts a slightly outdated state.
pub(super) fn read(node_dir: &Path, name: &str, may_lag: bool) -> Result<Arc<Entries>, DiskError> {
    let dir = node_dir.with_file_name(JOURNALS).join(name);
    let failed = |why: &dyn std::fmt::Display| DiskError {
        op: "read the journal",
        name: dir.display().to_string(),
        kind: DiskErrorKind::Other(format!(
            "{why}; the node did not stop gracefully, so its latest writes may be only there\n  \
             help: if you have moved the node's directory, move this one too; if it is lost or damaged, run \
             `anabranch replace`"
        )),
    };
    let is_running = is_running(&dir).map_err(|error| failed(&fault("open", name, &error).kind))?;
    let mut all = READ.lock().unwrap_or_else(PoisonError::into_inner);
    let is_valid = |at: &Option<Instant>| at.is_none_or(|at| is_running && may_lag && at.elapsed() < FRESH);
    if let Some((entries, _)) = all.get(&dir).filter(|(_, at)| is_valid(at)) {
        return Ok(entries.clone());
    }
    let entries = Entries::read(&mut Unlocked(dir.clone()), name).map_err(|error| match error {
        OpenError::Corrupt { file, offset, what } => {
            failed(&format!("`{file}` is corrupt at byte {offset}: {what}"))
        }
        other => failed(&other),
    });
    let entries = Arc::new(entries?);
    all.insert(dir, (entries.clone(), is_running.then(Instant::now)));
    Ok(entries)
}

/// Deletes the journals in `data_dir` that no worker writes and no node needs, and forgets those that were read.
pub(crate) fn remove_unused(data_dir: &Path) {
    READ.lock().unwrap_or_else(PoisonError::into_inner).retain(|dir, _| !dir.starts_with(data_dir));
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    for journal in entries(&data_dir.join(JOURNALS)) {
        let names_it = |bytes: Vec<u8>| {
            Marker::parse(&bytes).is_none_or(|marker| *marker.journal == journal.file_name())
        };
        let needs_it = |node: &str| match fs::read(data_dir.join(node).join(MARKER)) {
            Ok(bytes) => names_it(bytes),
            // A missing directory may be on a volume that is not mounted.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                !data_dir.join(node).join("node").exists()
                    && Nodes::of(data_dir).map_or(true, |list| list.has(node))
            }
            Err(_) => true,
        };
        // The list is written under the lock, so read it first. It may be damaged, so all directories count.
        if let Ok(nodes) = fs::read_to_string(journal.path().join(NODES))
            && is_running(&journal.path()).is_ok_and(|is_running| !is_running)
            && !nodes.is_empty()
            && !nodes.lines().any(needs_it)
            && !entries(data_dir).any(|dir| fs::read(dir.path().join(MARKER)).is_ok_and(names_it))
        {
            // The next start tries again.
            let _ = fs::remove_dir_all(journal.path());
        }
    }
}
