//! Reads a data directory of storage format 2 and replaces it with one of the current format.
//!
//! This module handles the files. The caller converts the rows in them, between [`read`] and [`install`].
//!
//! # Crash safety
//! The `node` file records the progress of a migration. Each change of it is an atomic rename, and everything that the
//! change depends on is fsynced first.
//!
//! | `node` holds | the format 2 snapshots and segments are in | next step |
//! |---|---|---|
//! | format 2 | their original files | copy `node` to `node.format2` |
//! | the first marker | their original files or their backups | rename each file to `NAME.format2` |
//! | the second marker | their backups | write the new snapshot and the new segment |
//! | the current format | their backups | none |
//!
//! No release starts a node on a marker. [`read`] returns the same contents in the first three stages, so running the
//! migration again completes it. No format 2 snapshot or segment is modified or removed.

use super::format::{self, Kind, NodeFile, Sum, number, segment_name, snapshot_name};
use super::write::write_node_file;
use super::{Batch, Identity, OpenError, is_new};
use crate::disk::{Disk, DiskError, DiskErrorKind};
use crate::node::NodePosition;

/// The suffix that [`install`] appends to the names of the format 2 files.
pub const BACKUP_SUFFIX: &str = ".format2";

const VERSION: u32 = 2;
const NODE: &str = "node";
/// How a format 2 `node` file starts. The markers start the same way, so a node that finds one reports format 2.
const NODE_PREFIX: &[u8] = b"anabnode\x02\0\0\0";
const RENAMING_MARKER: &[u8] = b"anabnode\x02\0\0\0 migration in progress: renaming the old files\n";
const WRITING_MARKER: &[u8] = b"anabnode\x02\0\0\0 migration in progress: writing the new files\n";

const NODE_HEADER: usize = 46;
const SNAPSHOT_HEADER: usize = 48;
const SEGMENT_HEADER: usize = 40;
const RECORD_HEADER: usize = 32;
const RECORD_MAGIC: [u8; 2] = 0xa96c_u16.to_le_bytes();

/// The node that wrote a format 2 data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Owner {
    /// The name of its protocol.
    pub protocol: String,
    /// The fingerprint of its protocol.
    pub fingerprint: u64,
    /// Its role, instance and partition.
    pub position: NodePosition,
}

/// The durable state of a node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Contents {
    /// The last incarnation of the node.
    pub incarnation: u64,
    /// The newest snapshot: its tick and its body.
    pub snapshot: Option<(u64, Vec<u8>)>,
    /// The WAL records after the snapshot, in order: tick and body.
    pub records: Vec<(u64, Vec<u8>)>,
}

/// What [`read`] found in a data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Found {
    /// No node has run in the directory.
    Empty,
    /// The directory has the current format.
    Current,
    /// The directory has format 2, or its migration was interrupted.
    Format2(Owner, Contents),
}

/// The rows of the table in the module documentation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Original,
    Renaming,
    Writing,
    Done,
}

fn stage(node_file: &[u8]) -> Result<Stage, OpenError> {
    if node_file == RENAMING_MARKER {
        Ok(Stage::Renaming)
    } else if node_file == WRITING_MARKER {
        Ok(Stage::Writing)
    } else if node_file.starts_with(NODE_PREFIX) {
        Ok(Stage::Original)
    } else {
        format::read_node_file(node_file).map(|_| Stage::Done)
    }
}

/// Reads a data directory without changing it.
///
/// As in format 2 recovery, a torn end of the WAL is ignored, and damage to anything that was durable is an error.
pub fn read<D: Disk>(disk: &mut D) -> Result<Found, OpenError> {
    if is_new(disk)? {
        return Ok(Found::Empty);
    }
    let stage = stage(&disk.read(NODE)?)?;
    if stage == Stage::Done {
        return Ok(Found::Current);
    }
    let files = old_files(disk, stage)?;
    let node_file = if stage == Stage::Original { NODE.to_owned() } else { backup_name(NODE) };
    let Some((owner, incarnation, newest_segment)) = parse_node_file(&disk.read(&node_file)?) else {
        return Err(corrupt(&node_file, 0, "wrong checksum"));
    };
    let salt = salt(&owner);

    let mut contents = Contents { incarnation, ..Contents::default() };
    let mut covered = 0;
    if let Some((last, file)) = files.snapshots.last() {
        let snapshot = parse_snapshot(salt, &disk.read(file)?, *last);
        contents.snapshot = Some(snapshot.ok_or_else(|| corrupt(file, 0, "wrong checksum"))?);
        covered = *last;
    }

    if files.segments.last().map_or(0, |(first, _)| *first) < newest_segment {
        return Err(corrupt(&segment_name(newest_segment), 0, "the segment is missing"));
    }
    // Segments that the snapshot covers entirely may still exist.
    let start = files.segments.iter().rposition(|(first, _)| *first <= covered + 1).unwrap_or(0);
    let segments = &files.segments[start..];
    let mut next = segments.first().map_or(covered + 1, |(first, _)| (covered + 1).min(*first));
    for (position, (first, file)) in segments.iter().enumerate() {
        if *first != next {
            return Err(corrupt(file, 0, "the records before this segment are missing or damaged"));
        }
        let (bytes, is_last) = (disk.read(file)?, position + 1 == segments.len());
        if !has_segment_header(salt, &bytes, *first) {
            // A crash may tear the header of the last segment before any record is written to it.
            if is_last && *first > newest_segment && !records_in(salt, &bytes).any(|r| r.index >= *first) {
                break;
            }
            return Err(corrupt(file, 0, "the segment's header is damaged"));
        }
        let mut offset = SEGMENT_HEADER;
        while let Some(record) = parse_record(salt, &bytes[offset..]).filter(|record| record.index == next) {
            offset += RECORD_HEADER + record.body.len();
            if record.kind == RecordKind::Tick && record.index > covered {
                contents.records.push((record.tick, record.body.to_vec()));
            }
            next += u64::from(record.kind != RecordKind::Mark);
        }
        if is_last && records_in(salt, &bytes[offset..]).any(|r| r.index > next && r.durable >= next) {
            return Err(corrupt(file, offset, "a record that was durable is damaged"));
        }
    }
    if next <= covered {
        return Err(corrupt(&snapshot_name(covered), 0, "the WAL ends before this snapshot"));
    }
    Ok(Found::Format2(owner, contents))
}

/// Replaces the format 2 files of a data directory with `contents`, whose rows must match `identity.catalog`.
///
/// The format 2 files stay in the directory, with [`BACKUP_SUFFIX`] appended to their names. After an error or a crash,
/// call [`read`] and this function again. A directory of the current format is not changed.
pub fn install<D: Disk>(disk: &mut D, identity: &Identity, contents: &Contents) -> Result<(), OpenError> {
    // An interrupted run may have renamed `node` without making the rename durable.
    disk.sync_dir()?;
    let node_file = disk.read(NODE)?;
    let stage = stage(&node_file)?;
    if stage == Stage::Done {
        return Ok(());
    }
    if stage == Stage::Original {
        write_file(disk, &backup_name(NODE), &[&node_file])?;
        write_marker(disk, RENAMING_MARKER)?;
    }
    if stage != Stage::Writing {
        for name in disk.list()? {
            if number(&name, ".log").or(number(&name, ".snap")).is_some() {
                disk.rename(&name, &backup_name(&name))?;
            }
        }
        write_marker(disk, WRITING_MARKER)?;
    }

    // Records are renumbered from 1, so the new files have fixed names and replace those of an interrupted run.
    if let Some((tick, body)) = &contents.snapshot {
        let mut sum = Sum::default();
        sum.add(body);
        let header = format::snapshot_header(identity, 0, *tick, &identity.catalog, &sum);
        write_file(disk, &snapshot_name(0), &[&header, body])?;
    }
    let nonce = disk.nonce();
    let mut batch = Batch::new(nonce, 1);
    batch.put(Kind::Catalog, 0, &identity.catalog, 0);
    for (tick, body) in &contents.records {
        batch.push(*tick, &mut body.clone(), 0);
    }
    batch.put(Kind::Mark, 0, &[], contents.records.len() as u64);
    let header = format::segment_header(identity, nonce, contents.incarnation, 1);
    write_file(disk, &segment_name(1), &[&header, batch.bytes()])?;
    disk.sync_dir()?;
    let node_file = NodeFile { incarnation: contents.incarnation, segment: 1, ..NodeFile::default() };
    Ok(write_node_file(disk, identity, &node_file)?)
}

fn backup_name(name: &str) -> String {
    format!("{name}{BACKUP_SUFFIX}")
}

fn write_file<D: Disk>(disk: &mut D, name: &str, parts: &[&[u8]]) -> Result<(), DiskError> {
    disk.create(name)?;
    let mut offset = 0;
    for part in parts {
        disk.write(name, offset, part)?;
        offset += part.len() as u64;
    }
    disk.sync(name)
}

/// Makes all earlier changes of the directory durable, then replaces the `node` file with a marker.
fn write_marker<D: Disk>(disk: &mut D, marker: &[u8]) -> Result<(), DiskError> {
    write_file(disk, "node.tmp", &[marker])?;
    disk.sync_dir()?;
    disk.rename("node.tmp", NODE)?;
    disk.sync_dir()
}

/// The format 2 files of a directory, sorted: the record number in each name, and the present name.
#[derive(Default)]
struct OldFiles {
    snapshots: Vec<(u64, String)>,
    segments: Vec<(u64, String)>,
}

fn old_files<D: Disk>(disk: &mut D, stage: Stage) -> Result<OldFiles, DiskError> {
    let mut files = OldFiles::default();
    for name in disk.list()? {
        let original = match name.strip_suffix(BACKUP_SUFFIX) {
            // After the first marker, this file would be taken for a part of the present WAL.
            Some(original) if stage == Stage::Original && original != NODE => {
                let reason = "it is the backup of an earlier migration; move it out of the data directory";
                return Err(DiskError { op: "migrate", name, kind: DiskErrorKind::Other(reason.into()) });
            }
            Some(original) => original,
            None if stage == Stage::Writing => continue,
            None => name.as_str(),
        };
        if let Some(last) = number(original, ".snap") {
            files.snapshots.push((last, name));
        } else if let Some(first) = number(original, ".log") {
            files.segments.push((first, name));
        }
    }
    Ok(files)
}

fn corrupt(file: &str, offset: usize, what: &'static str) -> OpenError {
    OpenError::Corrupt { file: file.to_owned(), offset: offset as u64, what }
}

/// Returns the owner, its last incarnation, and the first record of the newest segment that must exist.
fn parse_node_file(bytes: &[u8]) -> Option<(Owner, u64, u64)> {
    let (fields, checksum) = bytes.split_last_chunk::<4>()?;
    let protocol = String::from_utf8_lossy(fields.get(NODE_HEADER..)?).into_owned();
    let position = NodePosition {
        role: u16_at(fields, 20),
        instance: u32_at(fields, 22),
        partition: u32_at(fields, 26),
    };
    let owner = Owner { protocol, fingerprint: u64_at(fields, 12), position };
    let valid = fields.starts_with(NODE_PREFIX) && crc(0, &[fields]) == u32::from_le_bytes(*checksum);
    valid.then_some((owner, u64_at(fields, 30), u64_at(fields, 38)))
}

/// The initial value of all checksums in the snapshots and segments of a node.
fn salt(owner: &Owner) -> u32 {
    let NodePosition { role, instance, partition } = owner.position;
    let mut fields = owner.fingerprint.to_le_bytes().to_vec();
    fields.extend(role.to_le_bytes());
    fields.extend(instance.to_le_bytes());
    fields.extend(partition.to_le_bytes());
    crc(0, &[&fields])
}

/// Returns the tick and the body of a valid snapshot that covers the records up to `last`.
fn parse_snapshot(salt: u32, bytes: &[u8], last: u64) -> Option<(u64, Vec<u8>)> {
    let (header, body) = bytes.split_at_checked(SNAPSHOT_HEADER)?;
    let valid = header.starts_with(b"anabsnap")
        && u32_at(header, 8) == VERSION
        && u64_at(header, 20) == last
        && u64_at(header, 36) == body.len() as u64
        && u32_at(header, 44) == crc(salt, &[&header[..44], body]);
    valid.then(|| (u64_at(header, 28), body.to_vec()))
}

fn has_segment_header(salt: u32, bytes: &[u8], first: u64) -> bool {
    bytes.len() >= SEGMENT_HEADER
        && bytes.starts_with(b"anab-log")
        && u32_at(bytes, 8) == VERSION
        && u64_at(bytes, 28) == first
        && u32_at(bytes, 36) == crc(salt, &[&bytes[..36]])
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RecordKind {
    /// Durable changes.
    Tick,
    /// A graceful shutdown.
    Closed,
    /// States that all earlier records are durable. It has the index of the record that follows it.
    Mark,
}

struct Record<'a> {
    kind: RecordKind,
    index: u64,
    tick: u64,
    /// The last record that was durable when this record was written.
    durable: u64,
    body: &'a [u8],
}

/// The record at the start of `bytes`, if it is valid.
fn parse_record(salt: u32, bytes: &[u8]) -> Option<Record<'_>> {
    let (header, rest) = bytes.split_at_checked(RECORD_HEADER)?;
    if !header.starts_with(&RECORD_MAGIC) {
        return None;
    }
    let kind = match u16_at(header, 2) {
        1 => RecordKind::Tick,
        2 => RecordKind::Closed,
        3 => RecordKind::Mark,
        _ => return None,
    };
    let body = rest.get(..u32_at(header, 4) as usize)?;
    let index = u64_at(header, 16);
    let durable = index.saturating_sub(u32_at(header, 12).into());
    let valid = u32_at(header, 8) == crc(salt, &[&header[..8], &header[12..], body]);
    valid.then_some(Record { kind, index, tick: u64_at(header, 24), durable, body })
}

/// All valid records in `bytes`, at any offset.
fn records_in(salt: u32, bytes: &[u8]) -> impl Iterator<Item = Record<'_>> {
    (0..bytes.len()).filter_map(move |offset| parse_record(salt, &bytes[offset..]))
}

fn crc(salt: u32, parts: &[&[u8]]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(salt);
    parts.iter().for_each(|part| hasher.update(part));
    hasher.finalize()
}

fn u16_at(bytes: &[u8], offset: usize) -> u16 {
    u16::from_le_bytes([bytes[offset], bytes[offset + 1]])
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(bytes[offset..offset + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(bytes[offset..offset + 8].try_into().expect("eight bytes"))
}
