//! The file format of a backup.
//!
//! [`MAGIC`] is followed by frames: a kind (1 byte), a length (4), a payload, and the CRC-32 of all frames so far (4).
//! The first frame is the [`Manifest`] as JSON. Each file is a frame with its path, and frames with its contents.

use super::{BackupError, Concerning, Manifest, Result, refused};
use crate::private;
use crate::wal::{FsDisk, sync_directories};
use crc32fast::Hasher;
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

const MAGIC: &[u8] = b"anabranch backup 1\n";

const MANIFEST: u8 = 1;
const FILE: u8 = 2;
const DATA: u8 = 3;
const END: u8 = 4;

/// A longer frame has a damaged length.
const LONGEST_FRAME: u32 = 64 << 20;
/// Unsynced data in the page cache would delay the fsyncs of nodes on the same disk.
const SYNC_BYTES: usize = 8 << 20;

/// An archive that has a temporary name until it is complete.
pub(super) struct Writer {
    path: PathBuf,
    partial: PathBuf,
    file: File,
    sum: Hasher,
    unsynced: usize,
}

impl Writer {
    pub fn create(path: &Path) -> Result<Writer> {
        Writer::check_absent(path)?;
        let partial = path.with_added_extension(format!("{}.part", hex::encode(private::random::<4>())));
        let file = private::open(&partial, File::options().write(true).create_new(true));
        let file = file.concerning(path.display())?;
        let mut writer = Writer { path: path.into(), partial, file, sum: Hasher::new(), unsynced: 0 };
        writer.file.write_all(MAGIC).concerning(path.display())?;
        Ok(writer)
    }

    fn check_absent(path: &Path) -> Result<()> {
        match path.symlink_metadata() {
            Ok(_) => refused(format!("{} already exists\n  help: choose another name", path.display())),
            Err(_) => Ok(()),
        }
    }

    fn frame(&mut self, kind: u8, payload: &[u8]) -> Result<()> {
        let mut frame = [&[kind][..], &(payload.len() as u32).to_le_bytes(), payload].concat();
        self.sum.update(&frame);
        frame.extend(self.sum.clone().finalize().to_le_bytes());
        self.file.write_all(&frame).concerning(self.path.display())?;
        self.unsynced += frame.len();
        if self.unsynced >= SYNC_BYTES || kind == END {
            self.unsynced = 0;
            self.file.sync_all().concerning(self.path.display())?;
        }
        Ok(())
    }

    pub fn manifest(&mut self, manifest: &Manifest) -> Result<()> {
        self.frame(MANIFEST, &serde_json::to_vec(manifest).concerning("the manifest")?)
    }

    pub fn begin_file(&mut self, directory: &str, name: &str) -> Result<()> {
        self.frame(FILE, format!("{directory}/{name}").as_bytes())
    }

    /// Appends to the current file.
    pub fn data(&mut self, bytes: &[u8]) -> Result<()> {
        self.frame(DATA, bytes)
    }

    pub fn finish(mut self) -> Result<()> {
        self.frame(END, &[])?;
        // Unlike a rename, a link never replaces a file. But not every file system has links.
        if fs::hard_link(&self.partial, &self.path).is_err() {
            Writer::check_absent(&self.path)?;
            fs::rename(&self.partial, &self.path).concerning(self.path.display())?;
        }
        sync_directories(&self.path).concerning(self.path.display())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.partial);
    }
}

pub(super) struct Reader {
    archive: String,
    file: BufReader<File>,
    sum: Hasher,
    offset: usize,
}

impl Reader {
    /// The path `-` means standard input.
    pub fn open(path: &Path) -> Result<(Manifest, Reader)> {
        let archive = path.display().to_string();
        let file = match &archive[..] {
            "-" => io::stdin().as_fd().try_clone_to_owned().map(File::from),
            _ => File::open(path),
        };
        let (mut file, mut magic) = (BufReader::new(file.concerning(&archive)?), Vec::new());
        file.by_ref().take(MAGIC.len() as u64).read_to_end(&mut magic).concerning(&archive)?;
        if magic != MAGIC {
            return refused(format!(
                "{archive} is not an archive of this release of `anabranch backup`, or its start is damaged\n  \
                 help: for a file of `anabranch kv backup`, run `anabranch kv restore`"
            ));
        }
        let mut reader = Reader { archive, file, sum: Hasher::new(), offset: MAGIC.len() };
        match reader.frame()? {
            (MANIFEST, text) if let Ok(manifest) = serde_json::from_slice(&text) => Ok((manifest, reader)),
            _ => Err(reader.damaged("it has no manifest")),
        }
    }

    fn damaged(&self, what: &str) -> BackupError {
        BackupError::Damaged {
            archive: self.archive.clone(),
            why: format!("{what}, after byte {}", self.offset),
        }
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<()> {
        match self.file.read_exact(bytes) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(self.damaged("it ends early")),
            read => read.concerning(&self.archive),
        }
    }

    fn frame(&mut self) -> Result<(u8, Vec<u8>)> {
        let (mut head, mut sum) = ([0; 5], [0; 4]);
        self.fill(&mut head)?;
        let [kind, length @ ..] = head;
        let length = u32::from_le_bytes(length);
        if length > LONGEST_FRAME {
            return Err(self.damaged("a length is wrong"));
        }
        let mut payload = vec![0; length as usize];
        self.fill(&mut payload)?;
        self.fill(&mut sum)?;
        self.sum.update(&head);
        self.sum.update(&payload);
        if self.sum.clone().finalize() != u32::from_le_bytes(sum) {
            return Err(self.damaged("a checksum is wrong"));
        }
        self.offset += head.len() + payload.len() + sum.len();
        Ok((kind, payload))
    }

    /// Checks the whole archive, and unpacks the directories that `is_wanted` selects.
    pub fn unpack(mut self, scratch: &Scratch, is_wanted: &dyn Fn(&str) -> bool) -> Result<()> {
        let mut current: Option<File> = None;
        loop {
            let written = match self.frame()? {
                (FILE, path) => {
                    let path = String::from_utf8_lossy(&path);
                    let names = path.split_once('/').filter(|(one, other)| is_name(one) && is_name(other));
                    let (directory, name) = names.ok_or_else(|| self.damaged("a file name is invalid"))?;
                    let created = is_wanted(directory).then(|| scratch.create(directory, name));
                    created.transpose().map(|file| current = file)
                }
                (DATA, bytes) => current.iter_mut().try_for_each(|file| file.write_all(&bytes)),
                (END, _) if self.file.read(&mut [0]).concerning(&self.archive)? == 0 => return Ok(()),
                (END, _) => return Err(self.damaged("more data follows its end")),
                _ => return Err(self.damaged("a frame has an unknown kind")),
            };
            written.concerning(format_args!("unpacking into {}", scratch.path.display()))?;
        }
    }
}

/// Whether `text` names an entry of a directory, and nothing outside it.
pub(super) fn is_name(text: &str) -> bool {
    !text.is_empty() && !text.starts_with('.') && !text.contains('/')
}

/// A private, locked directory for temporary data directories.
pub(super) struct Scratch {
    path: PathBuf,
    _lock: FsDisk,
}

impl Scratch {
    pub fn new(path: PathBuf) -> Result<Scratch> {
        let scratch = Scratch { _lock: FsDisk::open(&path).concerning(path.display())?, path };
        // A killed process has left it behind.
        if scratch.directory("").exists() {
            fs::remove_dir_all(scratch.directory("")).concerning(scratch.path.display())?;
        }
        Ok(scratch)
    }

    pub fn directory(&self, name: &str) -> PathBuf {
        self.path.join("files").join(name)
    }

    fn create(&self, directory: &str, name: &str) -> io::Result<File> {
        fs::create_dir_all(self.directory(directory))?;
        File::create_new(self.directory(directory).join(name))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}
