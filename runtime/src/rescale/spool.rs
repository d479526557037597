//! The spool: a temporary file in `data_dir`, which holds an agent's rows between export and import.
//!
//! It is one file for any number of partitions. It is unlinked as soon as it is open, so the operating system frees it
//! however the agent ends. It is not in `rescaling/`, which must not exist during a check.

use super::error::{RescaleError, Result, storage_error};
use crate::wal::fault;
use anabranch_core::disk::{DiskError, DiskErrorKind, Source};
use anabranch_core::wal::SnapshotChunks;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The name that the spool has while it is being created.
pub(super) const SPOOL: &str = "rescaling.spool";
/// The length at which a block ends. Its last entry may exceed that.
const BLOCK: usize = 256 << 10;
/// The most bytes that [`Streams`] buffers, for any number of streams.
const BUFFERED: usize = 8 << 20;
/// About how many hashes [`Keys`] sorts at a time.
const BUCKET: usize = 1 << 18;

/// A range of the spool.
#[derive(Clone, Copy, Debug)]
pub(super) struct Block {
    at: u64,
    pub length: usize,
    /// Whether it has whole entries. Otherwise it is a part of a state machine's snapshot.
    pub is_whole: bool,
}

/// An append-only file, which threads share.
#[derive(Debug)]
pub(super) struct Spool {
    file: File,
    end: AtomicU64,
    data_dir: PathBuf,
}

impl Spool {
    pub fn create(data_dir: &Path) -> Result<Arc<Spool>> {
        let path = data_dir.join(SPOOL);
        let file = File::create_new(&path).and_then(|file| fs::remove_file(&path).map(|()| file));
        let file = file.map_err(|error| unwritable(data_dir, &error))?;
        Ok(Arc::new(Spool { file, end: AtomicU64::new(0), data_dir: data_dir.into() }))
    }

    pub fn append(&self, bytes: &[u8], is_whole: bool) -> Result<Block> {
        let at = self.end.fetch_add(bytes.len() as u64, Relaxed);
        self.file.write_all_at(bytes, at).map_err(|error| unwritable(&self.data_dir, &error))?;
        Ok(Block { at, length: bytes.len(), is_whole })
    }

    pub fn load(&self, block: Block) -> Result<Vec<u8>> {
        self.read(block.at, block.length).map_err(storage_error(self.data_dir.display()))
    }

    /// Passes the bytes of each block to `put`.
    pub fn copy(&self, blocks: &[Block], put: &mut dyn FnMut(&[u8])) -> std::result::Result<(), DiskError> {
        blocks.iter().try_for_each(|block| self.read(block.at, block.length).map(|bytes| put(&bytes)))
    }

    /// The blocks as a snapshot, which a node reads as it restores it.
    pub fn snapshot(self: &Arc<Self>, blocks: &[Block]) -> SnapshotChunks {
        let mut snapshot = SnapshotChunks::default();
        for block in blocks {
            snapshot.push(self.clone(), block.at..block.at + block.length as u64);
        }
        snapshot
    }
}

impl Source for Spool {
    fn length(&self) -> u64 {
        self.end.load(Relaxed)
    }

    fn read(&self, at: u64, most: usize) -> std::result::Result<Vec<u8>, DiskError> {
        let mut bytes = vec![0; self.length().saturating_sub(at).min(most as u64) as usize];
        self.file.read_exact_at(&mut bytes, at).map_err(|error| fault("read", SPOOL, &error))?;
        Ok(bytes)
    }
}

fn unwritable(data_dir: &Path, error: &io::Error) -> RescaleError {
    let error = fault("write", SPOOL, error);
    let help = match error.kind {
        DiskErrorKind::Full => {
            "\n  help: a rescale needs free space in `data_dir` for a temporary copy of the old and the new \
             nodes' rows, and for the new data directories"
        }
        _ => "",
    };
    storage_error(data_dir.display())(format!("{error}{help}"))
}

/// Writes many sequences of entries to a spool at the same time.
pub(super) struct Streams<'a> {
    spool: &'a Spool,
    /// For each stream, its blocks and the entries that follow them.
    all: Vec<(Vec<Block>, Vec<u8>)>,
    buffered: usize,
}

impl<'a> Streams<'a> {
    pub fn new(spool: &'a Spool, count: usize) -> Streams<'a> {
        Streams { spool, all: vec![(Vec::new(), Vec::new()); count], buffered: 0 }
    }

    /// Appends an entry, which stays within one block.
    pub fn put(&mut self, stream: usize, entry: &[u8]) -> Result<()> {
        self.all[stream].1.extend_from_slice(entry);
        self.buffered += entry.len();
        if self.all[stream].1.len() >= BLOCK {
            self.flush(stream)
        } else if self.buffered >= BUFFERED {
            self.flush_all()
        } else {
            Ok(())
        }
    }

    /// Appends a part of an entry that may be too long for memory.
    pub fn put_part(&mut self, stream: usize, part: &[u8]) -> Result<()> {
        self.flush(stream)?;
        for bytes in part.chunks(BLOCK) {
            self.all[stream].0.push(self.spool.append(bytes, false)?);
        }
        Ok(())
    }

    /// The blocks of each stream.
    pub fn finish(mut self) -> Result<Vec<Vec<Block>>> {
        self.flush_all()?;
        Ok(self.all.into_iter().map(|(blocks, _)| blocks).collect())
    }

    fn flush_all(&mut self) -> Result<()> {
        (0..self.all.len()).try_for_each(|stream| self.flush(stream))
    }

    fn flush(&mut self, stream: usize) -> Result<()> {
        // The buffer is freed, or else a thousand streams could each keep the capacity of a block.
        let buffer = std::mem::take(&mut self.all[stream].1);
        if !buffer.is_empty() {
            self.buffered -= buffer.len();
            self.all[stream].0.push(self.spool.append(&buffer, true)?);
        }
        Ok(())
    }
}

/// Finds equal keys by their 128-bit hashes, which it spools in buckets that are small enough to sort in memory.
pub(super) struct Keys<'a> {
    buckets: Streams<'a>,
    hashers: [RandomState; 2],
}

impl<'a> Keys<'a> {
    /// For about `count` keys.
    pub fn new(spool: &'a Spool, count: usize) -> Keys<'a> {
        Keys { buckets: Streams::new(spool, count / BUCKET + 1), hashers: Default::default() }
    }

    pub fn add(&mut self, key: &[u8]) -> Result<()> {
        let hash = self.hashers.each_ref().map(|hasher| hasher.hash_one(key));
        let bucket = hash[0] as usize % self.buckets.all.len();
        self.buckets.put(bucket, hash.map(u64::to_le_bytes).as_flattened())
    }

    pub fn has_duplicate(self) -> Result<bool> {
        let spool = self.buckets.spool;
        for bucket in self.buckets.finish()? {
            let mut hashes = Vec::new();
            for block in bucket {
                let bytes = spool.load(block)?;
                hashes.extend(bytes.as_chunks::<16>().0.iter().copied().map(u128::from_le_bytes));
            }
            hashes.sort_unstable();
            if !hashes.is_sorted_by(|one, next| one < next) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_test_support::TempDir;

    #[test]
    fn a_thousand_streams_keep_their_order_in_bounded_memory_and_leave_no_file() {
        let dir = TempDir::create("spool-streams");
        let spool = Spool::create(dir.path()).unwrap();
        let (mut streams, mut expected) = (Streams::new(&spool, 1000), vec![Vec::new(); 1000]);
        for n in 0..12_000 {
            let (stream, entry) = (n % 1000, vec![(n % 251) as u8; 1000]);
            streams.put(stream, &entry).unwrap();
            expected[stream].extend_from_slice(&entry);
            assert!((n + 1) * 1000 - spool.length() as usize <= BUFFERED);
        }
        let part = vec![255; 2 * BLOCK + 1];
        streams.put_part(7, &part).and_then(|()| streams.put(7, b"last")).unwrap();
        expected[7].extend_from_slice(&[&part[..], b"last"].concat());
        for (blocks, expected) in streams.finish().unwrap().iter().zip(expected) {
            let mut bytes = Vec::new();
            spool.copy(blocks, &mut |piece| bytes.extend_from_slice(piece)).unwrap();
            assert!(bytes == expected && blocks.iter().all(|block| block.length <= BLOCK));
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_repeated_key_is_found_in_any_bucket() {
        let dir = TempDir::create("spool-keys");
        let spool = Spool::create(dir.path()).unwrap();
        for last in [0, 1, 500, 999, 1000] {
            let mut keys = Keys::new(&spool, 10 * BUCKET);
            (0..1000_u32).chain([last]).for_each(|key| keys.add(&key.to_le_bytes()).unwrap());
            assert_eq!(keys.has_duplicate().unwrap(), last < 1000, "{last}");
        }
    }

    #[test]
    fn a_full_disk_is_reported_with_its_remedy() {
        let error = unwritable(Path::new("data"), &io::ErrorKind::StorageFull.into()).to_string();
        assert!(error.starts_with("data: cannot write") && error.contains("needs free space"), "{error}");
    }
}
