//! Random numbers and temporary directories for the tests of all packages.

use std::ops::Deref;
use std::path::{Path, PathBuf};

/// SplitMix64, so that a seed gives the same numbers on every machine and with every version of a dependency.
pub struct Rng(pub u64);

impl Rng {
    /// A number in `0..n`.
    pub fn below(&mut self, n: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let x = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (x ^ (x >> 31)) % n
    }

    /// An index into `len` items.
    pub fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// True with a probability of `percent`.
    pub fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

/// A path for a temporary directory, which does not exist yet. It is removed on drop, unless the test has failed.
pub struct TempDir(PathBuf);

impl TempDir {
    /// `name` must be unique among the tests of a process.
    pub fn new(name: &str) -> TempDir {
        TempDir(fresh_path(name))
    }

    /// Like [`TempDir::new`], and creates the directory.
    pub fn create(name: &str) -> TempDir {
        let dir = TempDir::new(name);
        std::fs::create_dir_all(&dir).expect("the directory for temporary files is writable");
        dir
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

/// The path of a [`TempDir`], for a caller that removes the directory itself.
pub fn fresh_path(name: &str) -> PathBuf {
    let path = std::env::temp_dir().join(format!("anabranch-{name}-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&path);
    path
}

impl Deref for TempDir {
    type Target = PathBuf;

    fn deref(&self) -> &PathBuf {
        &self.0
    }
}

impl AsRef<Path> for TempDir {
    fn as_ref(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }
}
