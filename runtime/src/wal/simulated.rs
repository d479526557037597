//! Replaces data directories with simulated disks, for tests of whole nodes.

use anabranch_core::disk::{Disk, DiskError, SimDisk};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

static DISKS: Mutex<BTreeMap<PathBuf, SimDisk>> = Mutex::new(BTreeMap::new());

/// Mounts a simulated disk at `dir` within this process, and returns a handle to it.
pub(crate) fn mount(dir: &Path) -> SimDisk {
    let disk = SimDisk::new();
    DISKS.lock().expect("no test panics here").insert(dir.to_owned(), disk.clone());
    disk
}

/// The simulated disk that is mounted at `dir`, if any.
pub(super) fn disk(dir: &Path) -> Option<Box<dyn Disk>> {
    let dirs = DISKS.lock().expect("no test panics here");
    dirs.get(dir).map(|disk| Box::new(Slow(disk.clone())) as Box<dyn Disk>)
}

/// Delays fsyncs, so that a crash has unsynced writes to lose.
struct Slow(SimDisk);

impl Disk for Slow {
    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        self.0.list()
    }
    fn read(&mut self, name: &str) -> Result<Vec<u8>, DiskError> {
        self.0.read(name)
    }
    fn create(&mut self, name: &str) -> Result<(), DiskError> {
        self.0.create(name)
    }
    fn write(&mut self, name: &str, at: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.0.write(name, at, bytes)
    }
    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        std::thread::sleep(Duration::from_micros(500));
        self.0.sync(name)
    }
    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.0.rename(from, to)
    }
    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.0.remove(name)
    }
    fn sync_dir(&mut self) -> Result<(), DiskError> {
        self.0.sync_dir()
    }
    fn beside(&self) -> Result<Box<dyn Disk>, DiskError> {
        Ok(Box::new(Slow(self.0.clone())))
    }
    fn nonce(&mut self) -> u64 {
        self.0.nonce()
    }
}
