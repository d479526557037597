//! Files that are read in pieces, so that they are never in memory as a whole.

use super::fault;
use anabranch_core::disk::{DiskError, Source};
use anabranch_core::wal::SnapshotChunks;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// An open file, with the length that it had at first.
pub(crate) struct FileSource {
    file: File,
    name: String,
    length: u64,
}

impl FileSource {
    pub fn new(file: File, name: &str) -> io::Result<FileSource> {
        Ok(FileSource { length: file.metadata()?.len(), file, name: name.into() })
    }
}

impl Source for FileSource {
    fn length(&self) -> u64 {
        self.length
    }
    fn read(&self, at: u64, most: usize) -> Result<Vec<u8>, DiskError> {
        let mut bytes = vec![0; most];
        self.file.read_exact_at(&mut bytes, at).map_err(|error| fault("read", &self.name, &error))?;
        Ok(bytes)
    }
}

/// Keeps what `write` produces in a nameless file of `dir`, until the result is dropped.
#[doc(hidden)]
pub fn spool(dir: &Path, write: impl FnOnce(&mut dyn FnMut(&[u8]))) -> io::Result<SnapshotChunks> {
    let name = format!("spool-{:016x}.tmp", crate::transport::fresh_boot());
    let mut file =
        crate::private::open(&dir.join(&name), File::options().read(true).write(true).create_new(true))?;
    std::fs::remove_file(dir.join(&name))?;
    let mut written = Ok(());
    write(&mut |piece| {
        if written.is_ok() {
            written = file.write_all(piece);
        }
    });
    written?;
    Ok(SnapshotChunks::of(Arc::new(FileSource::new(file, &name)?)))
}
