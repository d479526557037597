//! The `file:` engine: a single file managed by `redb`, a copy-on-write B-tree.
//!
//! Changes that arrive during an fsync join the next transaction, so commits share one fsync (group commit). After
//! an I/O error, such as a full disk, `redb` rejects further writes until the file is reopened.

use super::queue::Queue;
use super::{Answer, Change, Storage, Warning};
use crate::error::with_source;
use anabranch::Bytes;
use redb::{Database, DatabaseError, ReadableDatabase, ReadableTable, TableDefinition};
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

/// The size of `redb`'s page cache. Frequently read versions are already in the version cache.
const CACHE: usize = 64 << 20;

const ALL: TableDefinition<&str, &[u8]> = TableDefinition::new("all");

/// Storage in one file.
pub(crate) struct Embedded {
    file: Arc<File>,
    changes: Queue<Change, ()>,
}

struct File {
    path: PathBuf,
    /// The file's inode number when it was opened.
    inode: Option<u64>,
    /// `None` if reopening failed.
    database: RwLock<Option<Database>>,
}

impl File {
    fn with<T>(&self, act: impl FnOnce(&Database) -> io::Result<T>) -> io::Result<T> {
        let database = self.database.read().unwrap_or_else(PoisonError::into_inner);
        act(database.as_ref().ok_or_else(|| io::Error::other("the file cannot be opened"))?)
    }

    /// Fails if the file was deleted or replaced, for example by a backup. Writes to the open file would then be lost.
    fn check_not_replaced(&self) -> io::Result<()> {
        if inode_of(&self.path) == self.inode {
            return Ok(());
        }
        let why = "was deleted, or replaced by another file, while it was in use: start this process again";
        Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{} {why}", self.path.display())))
    }

    fn reopen(&self) {
        let mut database = self.database.write().unwrap_or_else(PoisonError::into_inner);
        // Closes the file first, because `redb` cannot open it twice.
        *database = None;
        *database = database_at(&self.path)
            .inspect_err(|error| tracing::warn!("{} cannot be reopened: {error}", self.path.display()))
            .ok();
    }
}

/// The inode number, which distinguishes a file from a replacement with the same name.
fn inode_of(path: &Path) -> Option<u64> {
    #[cfg(unix)]
    return std::fs::metadata(path).ok().map(|found| std::os::unix::fs::MetadataExt::ino(&found));
    #[cfg(not(unix))]
    return path.exists().then_some(0);
}

#[cfg(target_os = "linux")]
fn is_in_memory(path: &Path) -> nix::Result<bool> {
    use nix::sys::statfs::{TMPFS_MAGIC, statfs};
    Ok(statfs(path)?.filesystem_type() == TMPFS_MAGIC)
}

#[cfg(not(target_os = "linux"))]
fn is_in_memory(_: &Path) -> nix::Result<bool> {
    Ok(false)
}

fn database_at(path: &Path) -> Result<Database, DatabaseError> {
    anabranch::private::open(path, std::fs::File::options().write(true).create(true))?;
    Database::builder().set_cache_size(CACHE).create(path)
}

fn failed(error: impl Into<redb::Error>) -> io::Error {
    match error.into() {
        redb::Error::Io(error) => error,
        other => io::Error::other(other),
    }
}

impl Embedded {
    /// Opens the file at `path`, and creates it if needed.
    pub fn open(path: &Path) -> io::Result<Embedded> {
        let cannot_open =
            |e: io::Error| with_source(e.kind(), format!("{} cannot be opened: {e}", path.display()), e);
        let database = database_at(path).map_err(|error| {
            let used = matches!(error, DatabaseError::DatabaseAlreadyOpen);
            let help = if used { "\n  help: end the process that uses it: a service, say" } else { "" };
            let error = cannot_open(failed(error));
            with_source(error.kind(), format!("{error}{help}"), error)
        })?;
        // Creates the table, because reads fail without it.
        apply(&database, &[]).map_err(cannot_open)?;
        // `redb` fsyncs the file, but not its directory entry.
        anabranch::wal::sync_directories(path).map_err(cannot_open)?;
        let inode = inode_of(path);
        let file = Arc::new(File { path: path.to_path_buf(), inode, database: RwLock::new(Some(database)) });
        let written = file.clone();
        let changes = Queue::new(move |changes: Vec<Change>| {
            let file = written.clone();
            let write = move || {
                file.check_not_replaced()?;
                let result = file.with(|database| apply(database, &changes));
                if result.is_err() {
                    file.reopen();
                }
                result.map(|()| vec![(); changes.len()])
            };
            Box::pin(async { tokio::task::spawn_blocking(write).await.map_err(io::Error::other)? })
        });
        Ok(Embedded { file, changes })
    }

    /// Why commits would not survive a power failure, as far as that can be detected.
    pub fn warnings(&self) -> Vec<Warning> {
        let path = self.file.path.display();
        match is_in_memory(&self.file.path) {
            Ok(false) => Vec::new(),
            Ok(true) => {
                vec![Warning::Lossy(format!(
                    "{path} is on a tmpfs, so a reboot loses all commits: put the file on a disk"
                ))]
            }
            Err(error) => {
                vec![Warning::Unreadable(format!("cannot tell whether {path} is on a disk: {error}"))]
            }
        }
    }
}

fn apply(database: &Database, changes: &[Change]) -> io::Result<()> {
    let transaction = database.begin_write().map_err(failed)?;
    {
        let mut table = transaction.open_table(ALL).map_err(failed)?;
        for (name, value) in changes {
            match value {
                Some(value) => table.insert(name.as_str(), &value[..]).map_err(failed)?,
                None => table.remove(name.as_str()).map_err(failed)?,
            };
        }
    }
    transaction.commit().map_err(failed)
}

impl Storage for Embedded {
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>> {
        let read = |database: &Database| -> io::Result<Vec<Option<Bytes>>> {
            let table = database.begin_read().map_err(failed)?.open_table(ALL).map_err(failed)?;
            let mut values = Vec::with_capacity(names.len());
            for name in &names {
                let value = table.get(name.as_str()).map_err(failed)?;
                values.push(value.map(|value| Bytes::copy_from_slice(value.value())));
            }
            Ok(values)
        };
        Box::pin(std::future::ready(self.file.with(read)))
    }
    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        self.changes.change(changes)
    }
    fn list(&self, prefix: String, after: String, limit: usize) -> Answer<'_, Vec<String>> {
        let list = |database: &Database| -> io::Result<Vec<String>> {
            let table = database.begin_read().map_err(failed)?.open_table(ALL).map_err(failed)?;
            let start = if after < prefix {
                Bound::Included(prefix.as_str())
            } else {
                Bound::Excluded(after.as_str())
            };
            let mut found = Vec::new();
            for entry in table.range((start, Bound::Unbounded)).map_err(failed)? {
                let (name, _) = entry.map_err(failed)?;
                if found.len() == limit || !name.value().starts_with(&prefix) {
                    break;
                }
                found.push(name.value().to_string());
            }
            Ok(found)
        };
        Box::pin(std::future::ready(self.file.with(list)))
    }
}
