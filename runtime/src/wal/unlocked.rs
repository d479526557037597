//! Reads a data directory without its lock.

use super::{FileSource, fault};
use anabranch_core::disk::{Disk, DiskError, DiskErrorKind, Source};
use anabranch_core::wal::journal::Entries;
use anabranch_core::wal::{self, Identity, OpenError, Recovered};
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

/// A read-only view of a data directory that a running node may hold.
pub(crate) struct Unlocked(pub PathBuf);

impl Unlocked {
    /// Reads the WAL. A snapshot may remove files meanwhile, so this takes several attempts.
    pub fn recover(&mut self, identity: &Identity) -> Result<Recovered, OpenError> {
        (0..4).fold(wal::read(self, identity), |read, _| read.or_else(|_| wal::read(self, identity)))
    }

    fn refuse<T>(&self, op: &'static str) -> Result<T, DiskError> {
        let kind = DiskErrorKind::Other("it is only being read".into());
        Err(DiskError { op, name: self.0.display().to_string(), kind })
    }
}

impl Disk for Unlocked {
    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        let names =
            fs::read_dir(&self.0).and_then(|entries| entries.map(name).collect::<io::Result<Vec<_>>>());
        let mut names = names.map_err(|error| fault("list", "the data directory", &error))?;
        names.sort();
        Ok(names)
    }
    fn read(&mut self, name: &str) -> Result<Vec<u8>, DiskError> {
        fs::read(self.0.join(name)).map_err(|error| fault("read", name, &error))
    }
    fn source(&mut self, name: &str) -> Result<Arc<dyn Source>, DiskError> {
        let source = fs::File::open(self.0.join(name)).and_then(|file| FileSource::new(file, name));
        Ok(Arc::new(source.map_err(|error| fault("read", name, &error))?))
    }
    fn create(&mut self, _: &str) -> Result<(), DiskError> {
        self.refuse("create a file in")
    }
    fn write(&mut self, _: &str, _: u64, _: &[u8]) -> Result<(), DiskError> {
        self.refuse("write to")
    }
    fn sync(&mut self, _: &str) -> Result<(), DiskError> {
        self.refuse("sync")
    }
    fn rename(&mut self, _: &str, _: &str) -> Result<(), DiskError> {
        self.refuse("rename a file in")
    }
    fn remove(&mut self, _: &str) -> Result<(), DiskError> {
        self.refuse("remove a file from")
    }
    fn sync_dir(&mut self) -> Result<(), DiskError> {
        self.refuse("sync")
    }
    fn journal(&mut self, name: &str) -> Result<Arc<Entries>, DiskError> {
        super::journal::read(&self.0, name, true)
    }
    fn beside(&self) -> Result<Box<dyn Disk>, DiskError> {
        Ok(Box::new(Unlocked(self.0.clone())))
    }
    fn nonce(&mut self) -> u64 {
        0
    }
}
