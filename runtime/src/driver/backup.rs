//! A node's side of a [backup](crate::backup). Each query renews a lease, so a tool that dies leaves nothing behind.

use super::Driver;
use crate::backup::{Listing, Step};
use crate::data_dir::{ROUTING, Store};
use anabranch_core::host::Cut;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

/// How long snapshots stay postponed after a query.
const LEASE: Duration = Duration::from_secs(30);
/// After this time a frozen node continues, and the backup fails.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// The most bytes that one round reads from a file.
const CHUNK: u64 = 256 << 10;

/// A backup in progress.
#[derive(Default)]
pub(super) struct Backup {
    id: String,
    incarnation: u64,
    expires_at: Duration,
    frozen_until: Option<Duration>,
    cut: Option<Cut>,
    /// The last record to copy from the node's own WAL, and the files that have it, with their lengths.
    last: Option<u64>,
    files: Vec<(String, u64)>,
}

impl Driver {
    /// Handles a [`Step`] of the backup `id`. Returns `None` if the tool must ask again.
    pub(super) fn back_up(
        &mut self,
        id: &str,
        step: &[&str],
        now: Duration,
    ) -> Result<Option<Vec<u8>>, String> {
        let step: Step = serde_json::from_str(&step.join(" ")).map_err(|_| "unknown question".to_string())?;
        if matches!(step, Step::Begin) {
            self.end_backup();
            self.backup =
                Some(Box::new(Backup { id: id.into(), incarnation: self.incarnation, ..Backup::default() }));
        }
        let Some(backup) = self.backup.as_deref_mut().filter(|backup| backup.id == id) else {
            return Err("it has abandoned the backup, which was too slow, or was displaced by another".into());
        };
        backup.expires_at = now + LEASE;
        let (host, when) = (&mut self.host, |is_done: bool| is_done.then(Vec::new));
        Ok(match step {
            Step::Begin | Step::Pin => {
                if host.outside.store.as_ref().is_some_and(Store::has_diverged) {
                    return Err("its state machine has diverged: stop it, or `replace` it".into());
                }
                host.cancel_snapshot();
                when(host.outside.store.as_mut().is_none_or(|store| store.wal().pin(true)))
            }
            Step::Freeze if self.incarnation == 0 => return Err("it is no longer the primary".into()),
            Step::Freeze => {
                backup.frozen_until = Some(now + LONGEST_PAUSE);
                host.freeze(true);
                when(true)
            }
            Step::Cut if !host.is_frozen() => return Err("it is not frozen".into()),
            Step::Cut => {
                let record = backup.cut.insert(host.cut()).record;
                backup.last = Some(record);
                self.remote.wake();
                Some(record.to_string().into_bytes())
            }
            Step::Commit => when(backup.cut.as_ref().is_some_and(|cut| host.is_committed(cut))),
            Step::List => {
                let store = host.outside.store.as_mut().ok_or("it has no data directory")?;
                let last = *backup.last.get_or_insert(store.wal().last());
                if !store.wal().has_written(last) {
                    return Ok(None);
                }
                let listing = list(&store.path(), last)
                    .map_err(|error| format!("its files cannot be listed: {error}"))?;
                backup.files.clone_from(&listing.files);
                Some(serde_json::to_vec(&listing).expect("plain data"))
            }
            Step::Read { file, offset } => {
                let found =
                    backup.files.iter().find(|(name, _)| *name == file).zip(host.outside.store.as_ref());
                let ((_, length), store) = found.ok_or("that file is not part of the backup")?;
                let mut chunk = vec![0; length.saturating_sub(offset).min(CHUNK) as usize];
                let read = File::open(store.path().join(&file))
                    .and_then(|open| open.read_exact_at(&mut chunk, offset));
                read.map_err(|error| format!("`{file}` cannot be read: {error}"))?;
                Some(chunk)
            }
            Step::End => {
                self.end_backup();
                when(true)
            }
        })
    }

    /// Runs after each round during a backup.
    #[cold]
    pub(super) fn tend_backup(&mut self, now: Duration) {
        let Some(backup) = self.backup.as_deref_mut() else { return };
        // At a primary, a further record might share a command with the cut, and standbys could not separate the two.
        let may_resume = |cut: &Cut| self.primary.is_none() || self.host.is_committed(cut);
        if backup.frozen_until.is_some() && backup.cut.as_ref().is_some_and(may_resume) {
            backup.frozen_until = None;
            self.host.freeze(false);
            self.remote.wake();
        }
        if backup.incarnation != self.incarnation || now > backup.frozen_until.unwrap_or(backup.expires_at) {
            tracing::warn!(node = %self.name, "a backup was abandoned");
            self.end_backup();
        }
    }

    fn end_backup(&mut self) {
        self.backup = None;
        self.host.freeze(false);
        self.host.outside.store.iter_mut().for_each(|store| _ = store.wal().pin(false));
        self.remote.wake();
    }
}

/// Lists a pinned data directory whose WAL has the record `last`.
fn list(node_dir: &Path, last: u64) -> io::Result<Listing> {
    // The file `node` names a segment that must exist, so it is read before the segments are listed.
    let mut small_files = vec![("node".to_string(), fs::read(node_dir.join("node"))?)];
    small_files.extend(fs::read(node_dir.join(ROUTING)).ok().map(|bytes| (ROUTING.to_string(), bytes)));
    let mut files = Vec::new();
    for entry in fs::read_dir(node_dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.ends_with(".log") || name.ends_with(".snap") {
            files.push((name, entry.metadata()?.len()));
        }
    }
    Ok(Listing { last, small_files, files })
}
