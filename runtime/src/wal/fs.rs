//! Implements [`Disk`] on a directory of the file system.

use super::FileSource;
use anabranch_core::disk::{Disk, DiskError, DiskErrorKind, Source};
use anabranch_core::wal::journal::Entries;
use nix::dir::{Dir, Type};
use nix::fcntl::{OFlag, openat, renameat};
use nix::sys::stat::Mode;
use nix::unistd::{UnlinkatFlags, unlinkat};
use std::fs::{self, File};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The name of a directory's lock file.
pub(crate) const LOCK: &str = "lock";

/// A [`Disk`] backed by a directory, which is locked so that two nodes never share it.
#[derive(Debug)]
pub struct FsDisk {
    path: PathBuf,
    data_dir: Arc<DataDir>,
    current: Option<Current>,
    /// The lock, which is held while any handle exists.
    lock: Arc<File>,
    lock_id: FileId,
}

/// A file's device and inode numbers.
type FileId = (u64, u64);

fn id(file: &fs::Metadata) -> FileId {
    (file.dev(), file.ino())
}

/// The identity and length of the file at `path`.
fn look_up(path: &Path) -> io::Result<(FileId, u64)> {
    // Do not read timestamps: Linux would then record the next write's time exactly, and the fsync might write the
    // inode too.
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};
        if let Ok(file) = statx(CWD, path, AtFlags::empty(), StatxFlags::INO | StatxFlags::SIZE) {
            return Ok(((makedev(file.stx_dev_major, file.stx_dev_minor), file.stx_ino), file.stx_size));
        }
    }
    fs::metadata(path).map(|file| (id(&file), file.len()))
}

/// Makes the name of a new file or directory durable, by fsyncing each directory on its path. A file's contents are not
/// synced.
///
/// Ancestors that already existed are included, because the process that created them may not have synced them yet.
pub fn sync_directories(path: &Path) -> io::Result<()> {
    // A link to a pipe has no canonical path.
    let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    let mut device = None;
    for directory in path.ancestors().skip(usize::from(!path.is_dir())) {
        let found = fs::metadata(directory)?.dev();
        // A mount point is older than anything below it.
        if *device.get_or_insert(found) != found {
            break;
        }
        // Nothing can be done about an ancestor that is not readable, or a file system that cannot sync directories.
        let impossible = [ErrorKind::PermissionDenied, ErrorKind::InvalidInput, ErrorKind::Unsupported];
        match File::open(directory).and_then(|directory| directory.sync_all()) {
            Err(error) if !impossible.contains(&error.kind()) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// An open directory. Files are opened relative to this handle, not by path, so a directory that is mounted or renamed
/// into its place stays untouched.
#[derive(Debug)]
struct DataDir(File);

impl DataDir {
    fn open(&self, name: &str, flags: OFlag) -> io::Result<File> {
        Ok(openat(&self.0, name, flags | OFlag::O_CLOEXEC, Mode::from_bits_truncate(0o600))?.into())
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open(name, OFlag::O_RDONLY)?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        Ok(unlinkat(&self.0, name, UnlinkatFlags::NoRemoveDir)?)
    }

    fn files(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::from_fd(self.open(".", OFlag::O_RDONLY)?.into())? {
            let entry = entry?;
            // The runtime creates only UTF-8 names.
            let Ok(name) = entry.file_name().to_str() else { continue };
            // Not every file system reports the entry's type.
            let is_not_directory =
                || self.open(name, OFlag::O_DIRECTORY).is_err_and(|e| e.kind() == ErrorKind::NotADirectory);
            if entry.file_type().map_or_else(is_not_directory, |kind| kind == Type::File) {
                names.push(name.to_owned());
            }
        }
        names.sort();
        Ok(names)
    }
}

/// The most recently used file, open for writing.
#[derive(Debug)]
struct Current {
    name: String,
    file: File,
    id: FileId,
    /// The expected length, unless another process has changed the file.
    length: u64,
}

impl Current {
    fn new(name: &str, file: File) -> io::Result<Current> {
        let found = file.metadata()?;
        Ok(Current { name: name.to_owned(), file, id: id(&found), length: found.len() })
    }
}

impl FsDisk {
    /// Opens and locks a directory, and creates it if necessary.
    pub fn open(path: &Path) -> Result<FsDisk, DiskError> {
        let shown = path.display().to_string();
        let dangles =
            io::Error::other("it is a link to something that is not there: mount that, or remove the link");
        let made =
            if path.is_symlink() && !path.exists() { Err(dangles) } else { crate::private::create_dir(path) };
        made.map_err(|error| fault("create the directory", &shown, &error))?;
        // Otherwise a power failure could lose the directory, with the first commits in it.
        sync_directories(path).map_err(|error| fault("sync the parent of", &shown, &error))?;
        let data_dir = Arc::new(DataDir(File::open(path).map_err(|error| fault("open", &shown, &error))?));
        let lock = data_dir.open(LOCK, OFlag::O_CREAT | OFlag::O_WRONLY);
        let lock = lock.map_err(|error| fault("open the lock of", &shown, &error))?;
        lock.try_lock().map_err(|error| match error {
            fs::TryLockError::WouldBlock => DiskError {
                op: "lock",
                name: shown.clone(),
                kind: DiskErrorKind::Other(
                    match String::from_utf8_lossy(&data_dir.read(LOCK).unwrap_or_default()).trim() {
                        "" => "another process uses this data directory".into(),
                        process => format!("process {process} uses this data directory"),
                    },
                ),
            },
            fs::TryLockError::Error(error) => fault("lock", &shown, &error),
        })?;
        // Record the process id for the error message above. Nothing else depends on it.
        let _ =
            lock.set_len(0).and_then(|()| lock.write_all_at(std::process::id().to_string().as_bytes(), 0));
        let file = lock.metadata().map_err(|error| fault("look at the lock of", &shown, &error))?;
        let lock_id = id(&file);
        Ok(FsDisk { path: path.to_owned(), data_dir, current: None, lock: Arc::new(lock), lock_id })
    }

    fn changed(&self) -> DiskError {
        let why =
            "the directory or one of its files was removed, replaced or truncated while the node was running";
        DiskError { op: "use", name: self.path.display().to_string(), kind: DiskErrorKind::Other(why.into()) }
    }

    fn file(&mut self, op: &'static str, name: &str) -> Result<&mut Current, DiskError> {
        if self.current.as_ref().is_none_or(|current| current.name != name) {
            let file = self.data_dir.open(name, OFlag::O_WRONLY).and_then(|file| Current::new(name, file));
            self.current = Some(file.map_err(|error| fault(op, name, &error))?);
        }
        Ok(self.current.as_mut().expect("opened above"))
    }
}

/// Converts an I/O error to a [`DiskError`].
pub(crate) fn fault(op: &'static str, name: &str, error: &io::Error) -> DiskError {
    let kind = match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => DiskErrorKind::Full,
        ErrorKind::NotFound => DiskErrorKind::NotFound,
        _ => DiskErrorKind::Other(error.to_string()),
    };
    DiskError { op, name: name.to_owned(), kind }
}

impl Disk for FsDisk {
    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        self.data_dir.files().map_err(|error| fault("list", "the data directory", &error))
    }
    fn read(&mut self, name: &str) -> Result<Vec<u8>, DiskError> {
        self.data_dir.read(name).map_err(|error| fault("read", name, &error))
    }
    fn source(&mut self, name: &str) -> Result<Arc<dyn Source>, DiskError> {
        let source = self.data_dir.open(name, OFlag::O_RDONLY).and_then(|file| FileSource::new(file, name));
        Ok(Arc::new(source.map_err(|error| fault("read", name, &error))?))
    }
    fn create(&mut self, name: &str) -> Result<(), DiskError> {
        // An existing file is replaced, not emptied: its old contents must not return under a new length.
        self.current = None;
        match self.data_dir.remove(name) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(fault("replace", name, &error)),
            _ => {}
        }
        let file = self.data_dir.open(name, OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_WRONLY);
        let file = file.and_then(|file| Current::new(name, file));
        self.current = Some(file.map_err(|error| fault("create", name, &error))?);
        Ok(())
    }
    fn write(&mut self, name: &str, at: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let (current, end) = (self.file("write", name)?, at + bytes.len() as u64);
        // This write would hide that the file was truncated.
        if end >= current.length && current.file.seek(SeekFrom::End(0)).is_ok_and(|is| is < current.length) {
            return Err(self.changed());
        }
        current.file.write_all_at(bytes, at).map_err(|error| fault("write", name, &error))?;
        current.length = current.length.max(end);
        Ok(())
    }
    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.file("sync", name)?.file.sync_data().map_err(|error| fault("sync", name, &error))?;
        self.check()
    }
    /// Detects removed, replaced or truncated files. Writes and fsyncs to an open file would succeed regardless.
    fn check(&mut self) -> Result<(), DiskError> {
        let is_there = |name: &str, id: FileId, least: u64| match look_up(&self.path.join(name)) {
            // The runtime never truncates a file, but `logrotate` does.
            Ok((found, length)) => found == id && length >= least,
            Err(error) => error.kind() != ErrorKind::NotFound,
        };
        let whole = self.current.as_ref().is_none_or(|file| is_there(&file.name, file.id, file.length));
        if whole && is_there(LOCK, self.lock_id, 0) { Ok(()) } else { Err(self.changed()) }
    }
    /// The time of creation, where the file system records it. Inode numbers are reused, and not always stable.
    fn identity(&mut self, name: &str) -> Option<String> {
        let file = self.data_dir.open(name, OFlag::O_RDONLY).and_then(|file| file.metadata()).ok()?;
        let created = file.created().ok().and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
        Some(
            created.map_or_else(
                || format!("inode {}", file.ino()),
                |time| format!("created {}", time.as_nanos()),
            ),
        )
    }
    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.current = None;
        renameat(&self.data_dir.0, from, &self.data_dir.0, to)
            .map_err(|error| fault("rename", from, &error.into()))
    }
    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        if self.current.as_ref().is_some_and(|current| current.name == name) {
            self.current = None;
        }
        self.data_dir.remove(name).map_err(|error| fault("remove", name, &error))
    }
    fn sync_dir(&mut self) -> Result<(), DiskError> {
        self.data_dir.0.sync_all().map_err(|error| fault("sync", "the data directory", &error))
    }
    fn journal(&mut self, name: &str) -> Result<Arc<Entries>, DiskError> {
        super::journal::read(&self.path, name, false)
    }
    fn beside(&self) -> Result<Box<dyn Disk>, DiskError> {
        let (path, data_dir, lock) = (self.path.clone(), self.data_dir.clone(), self.lock.clone());
        Ok(Box::new(FsDisk { path, data_dir, current: None, lock, ..*self }))
    }
    fn nonce(&mut self) -> u64 {
        // `RandomState` is seeded from the system's random number generator.
        RandomState::new().build_hasher().finish()
    }
}
