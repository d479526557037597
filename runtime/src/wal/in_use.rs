//! The file `in-use`, which tells a copy of a data directory from the original.
//!
//! A node that returns from a copy lacks its later writes, and its peers do not always know of those. So from a start
//! until the next graceful stop, this file holds the [identities](Disk::identity) of itself and of the newest segment.
//! A tool that restores files, or only the changed ones, gives them other identities. One that overwrites files in place
//! does not, so a node that writes replaces this file every second.
//!
//! A copy that overwrites the files in place can therefore go unnoticed if it was made within a second of the last
//! write.

use super::read_note;
use anabranch_core::disk::{Disk, DiskError};
use std::time::Duration;

pub(crate) const FILE: &str = "in-use";

/// How often a node that writes replaces the file.
pub(crate) const RENEWAL: Duration = Duration::from_secs(1);

/// Writes the file. `with_segment` is false while the newest segment may be replaced by another of the same name.
pub(crate) fn mark(disk: &mut Box<dyn Disk>, with_segment: bool) -> Result<(), DiskError> {
    let new = write_new(disk, with_segment)?;
    disk.sync(&new)?;
    disk.rename(&new, FILE)?;
    disk.sync_dir()
}

/// Replaces the file if it exists, without waiting for the disk. After a power failure it may be the earlier one or
/// empty, and neither refuses the original.
pub(crate) fn refresh(disk: &mut Box<dyn Disk>) -> Result<(), DiskError> {
    read_note(disk, FILE)?.map_or(Ok(()), |_| write_new(disk, true).and_then(|new| disk.rename(&new, FILE)))
}

/// Writes the content to a temporary file, and returns its name.
fn write_new(disk: &mut Box<dyn Disk>, with_segment: bool) -> Result<String, DiskError> {
    let new = format!("{FILE}.tmp");
    let segment = disk.list()?.into_iter().rfind(|name| with_segment && name.ends_with(".log"));
    disk.create(&new)?;
    let files = [(FILE, &*new)].into_iter().chain(segment.as_deref().map(|name| (name, name)));
    let text: String =
        files.filter_map(|(name, file)| Some(format!("{name} {}\n", disk.identity(file)?))).collect();
    disk.write(&new, 0, text.as_bytes()).map(|()| new)
}

/// Like [`mark`], if the file exists.
pub(crate) fn renew(disk: &mut Box<dyn Disk>, with_segment: bool) -> Result<(), DiskError> {
    read_note(disk, FILE)?.map_or(Ok(()), |_| mark(disk, with_segment))
}

/// Removes the file, if it exists.
pub(crate) fn release(disk: &mut Box<dyn Disk>) -> Result<(), DiskError> {
    read_note(disk, FILE)?.map_or(Ok(()), |_| disk.remove(FILE).and_then(|()| disk.sync_dir()))
}

/// Whether the directory was copied while its node ran, or after a crash.
pub(crate) fn is_copy(disk: &mut Box<dyn Disk>) -> Result<bool, DiskError> {
    let text = read_note(disk, FILE)?.unwrap_or_default();
    let mut files = text.lines().filter_map(|line| line.split_once(' '));
    Ok(files.any(|(name, then)| disk.identity(name).is_some_and(|now| now != then)))
}
