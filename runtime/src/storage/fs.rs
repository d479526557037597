//! A folder of the file system as a disk.

use anabranch_core::disk::{Disk, DiskError, DiskErrorKind};
use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::{self, ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file by which a folder is locked.
pub(crate) const LOCK: &str = "lock";

/// A folder. Locked, so that two nodes never share one.
#[derive(Debug)]
pub struct FsDisk {
    folder: PathBuf,
    current: Option<Current>,
    /// Held as long as any handle is.
    lock: Arc<File>,
    /// Its device and number.
    lock_id: (u64, u64),
}

/// The file that was used last, open for writing.
#[derive(Debug)]
struct Current {
    name: String,
    file: File,
    /// How long it was when it was last looked at.
    length: u64,
}

impl FsDisk {
    /// Opens a folder, making it if it is not there.
    pub fn open(folder: &Path) -> Result<FsDisk, DiskError> {
        let shown = folder.display().to_string();
        let dangles =
            io::Error::other("it is a link to something that is not there: mount that, or remove the link");
        let made =
            if folder.is_symlink() && !folder.exists() { Err(dangles) } else { fs::create_dir_all(folder) };
        made.map_err(|error| fault("make the folder", &shown, &error))?;
        // Else a power failure could take the folder with the first commits in it.
        if let Some(parent) = folder.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            let synced = File::open(parent).and_then(|parent| parent.sync_all());
            synced.map_err(|error| fault("sync the parent of", &shown, &error))?;
        }
        let path = folder.join(LOCK);
        let lock = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
        let lock = lock.map_err(|error| fault("open the lock of", &shown, &error))?;
        lock.try_lock().map_err(|error| match error {
            fs::TryLockError::WouldBlock => DiskError {
                op: "lock",
                name: shown.clone(),
                kind: DiskErrorKind::Other(match fs::read_to_string(&path).unwrap_or_default().trim() {
                    "" => "another process uses this folder".into(),
                    process => format!("process {process} uses this folder"),
                }),
            },
            fs::TryLockError::Error(error) => fault("lock", &shown, &error),
        })?;
        // For whoever finds it locked; nothing depends on it.
        let _ =
            lock.set_len(0).and_then(|()| lock.write_all_at(std::process::id().to_string().as_bytes(), 0));
        let file = lock.metadata().map_err(|error| fault("look at the lock of", &shown, &error))?;
        let lock_id = (file.dev(), file.ino());
        Ok(FsDisk { folder: folder.to_owned(), current: None, lock: Arc::new(lock), lock_id })
    }

    fn file(&mut self, op: &'static str, name: &str) -> Result<&mut File, DiskError> {
        if self.current.as_ref().is_none_or(|current| current.name != name) {
            let opened = OpenOptions::new().write(true).open(self.folder.join(name));
            let file = opened.map_err(|error| fault(op, name, &error))?;
            self.current = Some(Current { name: name.to_owned(), file, length: 0 });
        }
        Ok(&mut self.current.as_mut().expect("opened above").file)
    }
}

/// A system's error in the log's terms.
pub(super) fn fault(op: &'static str, name: &str, error: &io::Error) -> DiskError {
    let kind = match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => DiskErrorKind::Full,
        ErrorKind::NotFound => DiskErrorKind::NotFound,
        _ => DiskErrorKind::Other(error.to_string()),
    };
    DiskError { op, name: name.to_owned(), kind }
}

impl Disk for FsDisk {
    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        let entries = || -> io::Result<Vec<String>> {
            let mut names = Vec::new();
            for entry in fs::read_dir(&self.folder)? {
                let entry = entry?;
                // Names that are not text are not ours.
                if let (true, Ok(name)) = (entry.file_type()?.is_file(), entry.file_name().into_string()) {
                    names.push(name);
                }
            }
            names.sort();
            Ok(names)
        };
        entries().map_err(|error| fault("list", "the folder", &error))
    }
    fn read(&mut self, name: &str) -> Result<Vec<u8>, DiskError> {
        fs::read(self.folder.join(name)).map_err(|error| fault("read", name, &error))
    }
    fn create(&mut self, name: &str) -> Result<(), DiskError> {
        // An existing file is replaced, not emptied: its old contents must not return under a new length.
        let path = self.folder.join(name);
        self.current = None;
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(fault("replace", name, &error)),
            _ => {}
        }
        let file = OpenOptions::new().create_new(true).write(true).open(&path);
        let file = file.map_err(|error| fault("create", name, &error))?;
        self.current = Some(Current { name: name.to_owned(), file, length: 0 });
        Ok(())
    }
    fn write(&mut self, name: &str, at: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.file("write", name)?.write_all_at(bytes, at).map_err(|error| fault("write", name, &error))
    }
    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.file("sync", name)?.sync_data().map_err(|error| fault("sync", name, &error))?;
        self.check()
    }
    /// A file that is open takes writes and syncs, whatever has become of its name.
    fn check(&mut self) -> Result<(), DiskError> {
        let there = self.current.as_mut().is_none_or(|current| {
            // Not by its metadata: once somebody has read a file's times, Linux notes the next write's exactly, and the sync may write the inode, too.
            match File::open(self.folder.join(&current.name)).and_then(|mut file| file.seek(SeekFrom::End(0)))
            {
                // Nothing here makes a file shorter; `logrotate` does.
                Ok(length) => length >= std::mem::replace(&mut current.length, length),
                Err(error) => error.kind() != ErrorKind::NotFound,
            }
        });
        let lock = fs::metadata(self.folder.join(LOCK)).map(|lock| (lock.dev(), lock.ino()));
        let same = match lock {
            Ok(lock) => lock == self.lock_id,
            Err(error) => error.kind() != ErrorKind::NotFound,
        };
        if there && same {
            return Ok(());
        }
        let why =
            "it was removed or replaced while the node ran, or a file in it was, or was cut short".into();
        Err(DiskError { op: "use", name: self.folder.display().to_string(), kind: DiskErrorKind::Other(why) })
    }
    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.current = None;
        fs::rename(self.folder.join(from), self.folder.join(to))
            .map_err(|error| fault("rename", from, &error))
    }
    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        if self.current.as_ref().is_some_and(|current| current.name == name) {
            self.current = None;
        }
        fs::remove_file(self.folder.join(name)).map_err(|error| fault("remove", name, &error))
    }
    fn sync_dir(&mut self) -> Result<(), DiskError> {
        let synced = File::open(&self.folder).and_then(|folder| folder.sync_all());
        synced.map_err(|error| fault("sync", "the folder", &error))
    }
    fn beside(&self) -> Result<Box<dyn Disk>, DiskError> {
        Ok(Box::new(FsDisk { folder: self.folder.clone(), current: None, lock: self.lock.clone(), ..*self }))
    }
    fn nonce(&mut self) -> u64 {
        // Each of these hashers has keys from the system's source of random numbers.
        RandomState::new().build_hasher().finish()
    }
}
