//! Exchanges the old data directories of one host for the new ones, and back.
//!
//! A plain directory is renamed. One that is a link, a mount point or in the log service stays in place, and its files
//! are copied. Each operation can be repeated after a crash, as long as the journal has not moved on.

use super::journal::Journal;
use super::{BEFORE, RescaleError};
use crate::data_dir::{self, Nodes, RESCALING, SUPERSEDED};
use crate::deploy::Deployment;
use crate::replace::journal_of;
use crate::wal::journal::JOURNALS;
use crate::wal::{self, FsDisk, LOCK, write_atomically};
use anabranch_core::disk::{Disk, DiskError};
use anabranch_core::link::directory::Directory;
use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The most bytes that are copied between two fsyncs. The log service holds unsynced writes in memory.
const BLOCK: usize = 1 << 20;

pub(super) struct Directories<'a> {
    pub deployment: &'a Deployment,
    pub data_dir: &'a Path,
}

impl Directories<'_> {
    /// Where a new data directory is written first.
    pub(crate) fn staged(&self, node: &str) -> PathBuf {
        self.data_dir.join(RESCALING).join("new").join(node)
    }

    fn before(&self) -> PathBuf {
        self.data_dir.join(BEFORE)
    }

    /// Opens and locks a node's data directory.
    pub fn open(&self, node: &str) -> std::result::Result<Box<dyn Disk>, DiskError> {
        self.open_as(node, &self.data_dir.join(node))
    }

    /// Opens the copy of a data directory that stays in place.
    fn open_retired(&self, node: &str) -> std::result::Result<Box<dyn Disk>, DiskError> {
        self.open_as(&format!("{node}.{BEFORE}"), &self.before().join(node))
    }

    fn open_as(&self, name: &str, node_dir: &Path) -> std::result::Result<Box<dyn Disk>, DiskError> {
        match &self.deployment.storage {
            None => wal::open_disk(node_dir),
            Some(logs) => wal::open_in_log(logs, &format!("{}/{name}", self.deployment.name), node_dir),
        }
    }

    fn stays_in_place(&self, node: &str) -> bool {
        let device = fs::metadata(self.data_dir).map(|data| data.dev()).ok();
        let found = self.data_dir.join(node).symlink_metadata();
        let is_elsewhere = found.is_ok_and(|it| it.is_symlink() || Some(it.dev()) != device);
        self.deployment.storage.is_some() || is_elsewhere || is_bind_mount(&self.data_dir.join(node))
    }

    /// Renames the directory of an earlier rescale, so that [`BEFORE`] holds only the old directories of this one.
    pub fn make_room(&self) -> Result<()> {
        if self.before().exists() {
            let free =
                (1..).map(|n| self.before().with_extension(n.to_string())).find(|older| !older.exists());
            fs::rename(self.before(), free.expect("numbers do not end"))?;
        }
        Ok(sync(self.data_dir)?)
    }

    /// Moves or copies the old data directories aside, with the node list, the membership files and the workers'
    /// journals that they need.
    pub(crate) fn retire(&self, journal: &Journal) -> Result<()> {
        fs::create_dir_all(self.before())?;
        write_atomically(&self.before().join("nodes"), Nodes::of(self.data_dir)?.text())?;
        move_membership(self.data_dir, &self.before())?;
        // Journals move first, and return last: a process deletes those that no directory in `data_dir` names.
        let needed = journal.old.iter().filter_map(|node| journal_of(&self.data_dir.join(node)));
        move_journals(needed, self.data_dir, &self.before())?;
        for node in &journal.old {
            if self.stays_in_place(node) {
                replace_files(&mut self.open(node)?, &mut self.open_retired(node)?)?;
            } else if self.data_dir.join(node).exists() {
                fs::rename(self.data_dir.join(node), self.before().join(node))?;
            }
        }
        self.sync_both()
    }

    /// Puts the staged data directories in place.
    pub fn install(&self, journal: &Journal) -> Result<()> {
        for node in journal.old.iter().filter(|node| !journal.new.contains(node) && self.stays_in_place(node))
        {
            clear(&mut self.open(node)?)?;
        }
        let membership: Directory = journal.membership.parse()?;
        let deployment = Deployment { data_dir: self.data_dir.into(), ..self.deployment.clone() };
        for node in &journal.new {
            let (staged, node_dir) = (self.staged(node), self.data_dir.join(node));
            if self.stays_in_place(node) {
                if self.deployment.storage.is_some() {
                    File::create(data_dir::copy_mark(&node_dir))?;
                }
                let mut staged: Box<dyn Disk> = Box::new(FsDisk::open(&staged)?);
                replace_files(&mut staged, &mut self.open(node)?)?;
            } else if staged.exists() {
                fs::rename(staged, node_dir)?;
            }
            let file = deployment
                .find(node)
                .and_then(|index| deployment.directory_file(index, deployment.node_names().into()));
            file.filter(|_| !membership.is_empty()).map_or(Ok(()), |file| file.keep(&membership))?;
        }
        if !journal.listed.is_empty() {
            Nodes::of(self.data_dir)?.add(&journal.listed.join("\n"), 0)?;
        }
        self.sync_both()
    }

    /// Fails if something that was moved aside is gone. The new directories are then the only copy of the data.
    pub(crate) fn check_retired(&self, journal: &Journal) -> Result<()> {
        let files = journal.old.iter().map(|node| match journal.whole.contains(node) {
            true => self.before().join(node).join("node"),
            false => self.before().join(node),
        });
        match files.chain([self.before().join("nodes")]).find(|file| !file.exists()) {
            Some(file) => Err(Box::new(RescaleError::Impossible(vec![format!(
                "{} is gone, so the rescale cannot be undone\n  help: keep the new deployment, or rescale it back",
                file.display()
            )]))),
            None => Ok(()),
        }
    }

    /// Reverses [`Directories::install`].
    pub(crate) fn uninstall(&self, journal: &Journal) -> Result<()> {
        self.check_retired(journal)?;
        for node in &journal.new {
            match self.stays_in_place(node) {
                true => clear(&mut self.open(node)?)?,
                false => remove(&self.data_dir.join(node))?,
            }
            remove(&self.data_dir.join(format!("{node}.directory")))?;
            remove(&self.data_dir.join(format!("{node}.primary.directory")))?;
        }
        for node in journal.old.iter().filter(|node| self.stays_in_place(node)) {
            replace_files(&mut self.open_retired(node)?, &mut self.open(node)?)?;
        }
        write_atomically(&self.data_dir.join("nodes"), Nodes::of(&self.before())?.text())?;
        self.sync_both()
    }

    /// Reverses [`Directories::retire`].
    pub fn restore(&self, journal: &Journal) -> Result<()> {
        if !self.before().exists() {
            return Ok(());
        }
        for node in
            journal.old.iter().filter(|node| !self.stays_in_place(node) && self.before().join(node).exists())
        {
            fs::rename(self.before().join(node), self.data_dir.join(node))?;
        }
        move_membership(&self.before(), self.data_dir)?;
        self.sync_both()?;
        let needed = journal.old.iter().filter_map(|node| journal_of(&self.data_dir.join(node)));
        move_journals(needed, &self.before(), self.data_dir)?;
        Ok(remove(&self.before())?)
    }

    fn sync_both(&self) -> Result<()> {
        Ok(sync(&self.before()).and_then(|()| sync(self.data_dir))?)
    }
}

/// Whether a directory is a mount point, even of its parent's file system.
#[cfg(target_os = "linux")]
fn is_bind_mount(node_dir: &Path) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
    let found = statx(CWD, node_dir, AtFlags::empty(), StatxFlags::empty());
    found.is_ok_and(|it| it.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

#[cfg(not(target_os = "linux"))]
fn is_bind_mount(_: &Path) -> bool {
    false
}

pub(super) fn sync(node_dir: &Path) -> io::Result<()> {
    File::open(node_dir)?.sync_all()
}

/// Removes a file or directory, if it exists.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn move_membership(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        if name.to_string_lossy().ends_with(".directory") {
            fs::rename(from.join(&name), to.join(&name))?;
        }
    }
    Ok(())
}

/// Moves the workers' journals with these names from beside the data directories in `from` to beside those in `to`.
/// Skips a journal that has already moved.
fn move_journals(names: impl Iterator<Item = String>, from: &Path, to: &Path) -> Result<()> {
    let (from, to) = (from.join(JOURNALS), to.join(JOURNALS));
    for name in names.filter(|name| from.join(name).exists()) {
        fs::create_dir_all(&to).and_then(|()| wal::sync_directories(&to))?;
        fs::rename(from.join(&name), to.join(&name)).map_err(|error| {
            format!(
                "{} cannot be moved: {error}\n  help: run this command with `--undo`, start the old deployment, stop \
                 it gracefully, and rescale again",
                from.join(&name).display()
            )
        })?;
        sync(&to).and_then(|()| sync(&from))?;
    }
    Ok(())
}

/// Removes all files but a marker, with which no node starts. An empty directory would look like a first start.
fn clear(disk: &mut Box<dyn Disk>) -> Result<()> {
    wal::write_note(disk, SUPERSEDED, "`anabranch rescale`")?;
    for name in disk.list()?.iter().filter(|name| ![SUPERSEDED, LOCK].contains(&name.as_str())) {
        disk.remove(name)?;
    }
    Ok(disk.sync_dir()?)
}

/// Gives `to` the files of `from`.
fn replace_files(from: &mut Box<dyn Disk>, to: &mut Box<dyn Disk>) -> Result<()> {
    clear(to)?;
    let mut names = from.list()?;
    names.retain(|name| name != LOCK && name != wal::in_use::FILE && !name.ends_with(".tmp"));
    for name in &names {
        to.create(name)?;
        let (source, mut at) = (from.source(name)?, 0);
        while at < source.length() {
            let block = source.read(at, BLOCK.min((source.length() - at) as usize))?;
            to.write(name, at, &block)?;
            at += block.len() as u64;
            to.sync(name)?;
        }
    }
    to.sync_dir()?;
    if !names.iter().any(|name| name == SUPERSEDED) {
        to.remove(SUPERSEDED)?;
    }
    Ok(to.sync_dir()?)
}
