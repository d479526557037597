//! The storage interface of the write-ahead log: one directory of files.
//!
//! Crash semantics are those of POSIX: unsynced writes may be kept, lost or torn, in any order. [`SimDisk`] injects all
//! of these faults. The real implementation is in the crate `anabranch`.

mod sim;

pub use sim::{Crash, SimDisk};

use crate::wal::journal::Entries;
use std::sync::Arc;

/// A data directory. Names are plain file names.
///
/// An implementation must provide these semantics:
/// - After `sync(name)`, the file's current contents and length survive a crash, if the file itself does.
/// - After `sync_dir`, existing files and their names survive a crash, and removed files do not reappear.
/// - A crash may keep any subset of the changes since those calls.
/// - After a failed `sync`, the contents on disk are unknown, and a later `sync` does not repair them. Operating
///   systems mark the pages that they could not write as clean, so the data must be written again.
pub trait Disk: Send {
    /// All files, sorted by name.
    fn list(&mut self) -> Result<Vec<String>, DiskError>;
    /// A file's contents.
    fn read(&mut self, name: &str) -> Result<Vec<u8>, DiskError>;
    /// A file's contents, to be read later and in pieces. They stay readable if the file is removed.
    fn source(&mut self, name: &str) -> Result<Arc<dyn Source>, DiskError> {
        Ok(Arc::new(self.read(name)?))
    }
    /// Creates an empty file, or truncates an existing one.
    fn create(&mut self, name: &str) -> Result<(), DiskError>;
    /// Writes `bytes` at the offset `at`, which is at most the file's length, and extends the file if necessary. After
    /// an error, any part of `bytes` may have been written.
    fn write(&mut self, name: &str, at: u64, bytes: &[u8]) -> Result<(), DiskError>;
    /// Makes a file's contents durable.
    fn sync(&mut self, name: &str) -> Result<(), DiskError>;
    /// Renames a file, replacing another atomically.
    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError>;
    /// Removes a file.
    fn remove(&mut self, name: &str) -> Result<(), DiskError>;
    /// Makes creations, renames and removals durable.
    fn sync_dir(&mut self) -> Result<(), DiskError>;
    /// Fails if the next start would not find the data written here, for example because the directory was removed.
    fn check(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
    /// A text that stays the same while a file exists, and that a copy of the file does not have. `None` if unknown.
    fn identity(&mut self, _name: &str) -> Option<String> {
        None
    }
    /// Reads the [journal](crate::wal::journal) that this directory names.
    fn journal(&mut self, name: &str) -> Result<Arc<Entries>, DiskError> {
        Err(DiskError { op: "read the journal", name: name.to_owned(), kind: DiskErrorKind::NotFound })
    }
    /// Another handle to the same directory, for another thread.
    fn beside(&self) -> Result<Box<dyn Disk>, DiskError>;
    /// A number that the node's clients and peers cannot guess.
    fn nonce(&mut self) -> u64;
}

impl<D: Disk + ?Sized> Disk for Box<D> {
    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        (**self).list()
    }
    fn read(&mut self, name: &str) -> Result<Vec<u8>, DiskError> {
        (**self).read(name)
    }
    fn source(&mut self, name: &str) -> Result<Arc<dyn Source>, DiskError> {
        (**self).source(name)
    }
    fn create(&mut self, name: &str) -> Result<(), DiskError> {
        (**self).create(name)
    }
    fn write(&mut self, name: &str, at: u64, bytes: &[u8]) -> Result<(), DiskError> {
        (**self).write(name, at, bytes)
    }
    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        (**self).sync(name)
    }
    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        (**self).rename(from, to)
    }
    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        (**self).remove(name)
    }
    fn sync_dir(&mut self) -> Result<(), DiskError> {
        (**self).sync_dir()
    }
    fn check(&mut self) -> Result<(), DiskError> {
        (**self).check()
    }
    fn identity(&mut self, name: &str) -> Option<String> {
        (**self).identity(name)
    }
    fn journal(&mut self, name: &str) -> Result<Arc<Entries>, DiskError> {
        (**self).journal(name)
    }
    fn beside(&self) -> Result<Box<dyn Disk>, DiskError> {
        (**self).beside()
    }
    fn nonce(&mut self) -> u64 {
        (**self).nonce()
    }
}

/// Bytes that may be too many for memory.
pub trait Source: Send + Sync {
    /// Their number.
    fn length(&self) -> u64;
    /// Reads at least one byte and at most `most`, from the offset `at`. The caller asks only for bytes that exist.
    fn read(&self, at: u64, most: usize) -> Result<Vec<u8>, DiskError>;
}

impl Source for Vec<u8> {
    fn length(&self) -> u64 {
        self.len() as u64
    }
    fn read(&self, at: u64, most: usize) -> Result<Vec<u8>, DiskError> {
        Ok(self[at as usize..][..most].to_vec())
    }
}

/// Replaces a small file atomically and durably.
pub fn replace_file<D: Disk>(disk: &mut D, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
    let new = format!("{name}.tmp");
    disk.create(&new)?;
    disk.write(&new, 0, bytes)?;
    disk.sync(&new)?;
    disk.rename(&new, name)?;
    disk.sync_dir()
}

/// A failed disk operation.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot {op} `{name}`: {kind}")]
pub struct DiskError {
    /// The operation, as a verb such as `write` or `sync`.
    pub op: &'static str,
    /// The file.
    pub name: String,
    /// The cause.
    pub kind: DiskErrorKind,
}

/// Kinds of disk errors.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DiskErrorKind {
    /// No space is left.
    #[error("no space is left on the disk")]
    Full,
    /// There is no such file.
    #[error("there is no such file")]
    NotFound,
    /// The simulated machine has crashed. All operations fail until [`SimDisk::restart`].
    #[error("the machine has crashed")]
    Crashed,
    /// Any other error, with the operating system's message.
    #[error("{0}")]
    Other(String),
}
