//! Recovery: reads and validates a data directory.
//!
//! Everything is read and validated before anything is changed, so a failed recovery preserves the evidence.

use super::format::{self, Kind, NodeFile, SEGMENT, any_record, number, record, segment_name, snapshot_name};
use super::segment::StoredSegment;
use super::write::write_node_file;
use super::{Identity, Log, LogOptions, OpenError, SnapshotChunks, journal};
use crate::disk::{Disk, DiskError};
use crate::link::points::{ALL_RECORDS, push_end};
use std::collections::BTreeMap;

/// The state that a restarted node starts from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    /// The new incarnation, counted from 1. It is already durable.
    pub incarnation: u64,
    /// The node lost its state with an earlier data directory ([`claim`]), and has logged no changes since.
    pub replaced: bool,
    /// The newest snapshot.
    pub snapshot: Option<SnapshotChunks>,
    /// Records after it, in order: tick and body.
    pub records: Vec<(u64, Vec<u8>)>,
    /// The segments that were left on disk, each by the index of an empty record that stands for all of its records.
    #[doc(hidden)]
    pub segments: BTreeMap<usize, StoredSegment>,
    /// The catalogs that the records were written with, each with the index in `records` from which it applies. The
    /// first also applies to the snapshot.
    pub catalogs: Vec<(usize, Vec<u8>)>,
    /// The tick of the last record or of the snapshot; 0 if there is neither.
    pub tick: u64,
    /// The torn tail that was truncated, if any.
    pub cut: Option<TornTail>,
    /// Where earlier incarnations ended, the last one included
    /// ([`WalStatus::ends`](crate::link::points::WalStatus::ends)).
    pub ends: Vec<(u64, u64)>,
}

/// A torn tail: records that were being written at a crash, and that nothing depended on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TornTail {
    /// The segment.
    pub file: String,
    /// The byte offset of the truncation.
    pub offset: u64,
}

/// What recovery found.
struct Found {
    recovered: Recovered,
    /// Whether the data directory replaces one that was lost.
    replaces: bool,
    /// The number that the next record gets.
    next: u64,
    /// The last record that is known to be durable.
    durable: u64,
    /// The files that the snapshot and the new segment make obsolete.
    remove: Vec<String>,
}

/// Whether the directory contains no files of a node.
pub fn is_new<D: Disk>(disk: &mut D) -> Result<bool, DiskError> {
    let ours = |name: &String| name == "node" || name.ends_with(".log") || name.ends_with(".snap");
    Ok(!disk.list()?.iter().any(ours))
}

/// Initializes an empty data directory for a node. Its next incarnation follows `incarnation`, and does not continue
/// the WAL of any earlier one. `replaced` means that the node lost its state, which [`Recovered::replaced`] then
/// reports.
pub fn claim<D: Disk>(
    disk: &mut D,
    identity: &Identity,
    incarnation: u64,
    replaced: bool,
) -> Result<(), DiskError> {
    let ends = if replaced || incarnation > 0 { vec![(incarnation, ALL_RECORDS)] } else { Vec::new() };
    write_node_file(disk, identity, &NodeFile { incarnation, segment: 0, replaced, ends })
}

/// Fails if the data directory belongs to another node.
pub fn check_owner<D: Disk>(disk: &mut D, identity: &Identity) -> Result<(), OpenError> {
    match read_node_file(disk, identity) {
        Err(foreign @ OpenError::Foreign { .. }) => Err(foreign),
        _ => Ok(()),
    }
}

fn read_node_file<D: Disk>(disk: &mut D, identity: &Identity) -> Result<NodeFile, OpenError> {
    let (found, node_file) = format::read_node_file(&disk.read("node")?)?;
    if !found.is(identity) {
        return Err(OpenError::Foreign { found: found.into(), expected: identity.clone().into() });
    }
    Ok(node_file)
}

/// Whether the directory's last incarnation recorded the end of its own WAL ([`Log::settle`]).
pub fn is_settled<D: Disk>(disk: &mut D) -> bool {
    let node = disk.read("node").ok().and_then(|bytes| format::read_node_file(&bytes).ok());
    node.is_some_and(|(_, node_file)| {
        node_file.ends.last().is_some_and(|(upto, _)| *upto == node_file.incarnation)
    })
}

/// The last incarnation of a data directory, or 0 if it cannot be read.
pub fn incarnation<D: Disk>(disk: &mut D) -> u64 {
    let node = disk.read("node").ok().and_then(|bytes| format::read_node_file(&bytes).ok());
    node.map_or(0, |(_, node_file)| node_file.incarnation)
}

/// The owner of a data directory, without its catalog.
pub fn owner<D: Disk>(disk: &mut D) -> Result<Identity, OpenError> {
    Ok(format::read_node_file(&disk.read("node")?)?.0)
}

/// Returns what [`Log::open`] would recover, and changes nothing.
pub fn read<D: Disk>(disk: &mut D, identity: &Identity) -> Result<Recovered, OpenError> {
    read_some(disk, identity, None)
}

/// Like [`read`], for the state after the durable record `last`. The node may be running, unless it writes a snapshot.
pub fn read_until<D: Disk>(disk: &mut D, identity: &Identity, last: u64) -> Result<Recovered, OpenError> {
    read_some(disk, identity, Some(last))
}

fn read_some<D: Disk>(disk: &mut D, identity: &Identity, until: Option<u64>) -> Result<Recovered, OpenError> {
    let Found { mut recovered, next, .. } = validate(disk, identity, until)?;
    if until.is_some_and(|last| next - 1 != last) {
        let what = "the WAL does not have the requested record";
        return Err(OpenError::Corrupt { file: "node".into(), offset: 0, what });
    }
    if recovered.incarnation > 1 {
        push_end(&mut recovered.ends, recovered.incarnation - 1, next - 1);
    }
    Ok(recovered)
}

impl<D: Disk> Log<D> {
    /// Opens a data directory: reads its contents, repairs a torn tail, and starts the next incarnation.
    pub fn open(disk: D, identity: &Identity, options: LogOptions) -> Result<(Recovered, Log<D>), OpenError> {
        Log::open_from(disk, identity, options, 0)
    }

    /// Like [`Log::open`], but the new incarnation is at least `least`, so that it can exceed those of other
    /// directories.
    pub fn open_from(
        mut disk: D,
        identity: &Identity,
        options: LogOptions,
        least: u64,
    ) -> Result<(Recovered, Log<D>), OpenError> {
        let Found { mut recovered, replaces, next, durable, remove } = validate(&mut disk, identity, None)?;
        recovered.incarnation = recovered.incarnation.max(least);
        if recovered.incarnation > 1 {
            // This end becomes durable together with the new incarnation, and so before any peer hears of it.
            push_end(&mut recovered.ends, recovered.incarnation - 1, next - 1);
        }
        for name in disk.list()?.iter().filter(|name| name.ends_with(".tmp")) {
            disk.remove(name)?;
        }
        if is_new(&mut disk)? {
            // Write `node` first. Otherwise a lost `node` file would look like an interrupted initialization.
            claim(&mut disk, identity, 0, false)?;
        }
        // Records not known to be durable may have come from the page cache, which treats them as written after a
        // failed fsync. Rewrite them at the start of the new segment.
        let unproven = recovered.records.len() - (next - 1 - durable) as usize;
        let mut log = Log::start(disk, identity, &recovered, replaces, durable + 1, options);
        let mut opening = log.batch();
        let mut by = None;
        for (at, (tick, body)) in recovered.records.iter().enumerate().skip(unproven) {
            let catalog = recovered.catalogs.iter().rev().find(|(from, _)| *from <= at);
            let catalog = catalog.map(|(_, catalog)| catalog.as_slice());
            if by != catalog {
                opening.put(Kind::Catalog, 0, catalog.unwrap_or_default(), durable);
                by = catalog;
            }
            opening.push(*tick, &mut body.clone(), durable);
        }
        log.rotate(opening)?;
        // Only now is the snapshot that covers these files certain to survive a crash.
        log.remove(&remove)?;
        Ok((recovered, log))
    }
}

fn validate<D: Disk>(disk: &mut D, identity: &Identity, until: Option<u64>) -> Result<Found, OpenError> {
    let is_wanted = |record: u64| until.is_none_or(|last| record <= last);
    let names = disk.list()?;
    let mut segments: Vec<u64> = names.iter().filter_map(|name| number(name, ".log")).collect();
    let mut snapshots: Vec<u64> = names.iter().filter_map(|name| number(name, ".snap")).collect();
    let node_file = if names.iter().any(|name| name == "node") {
        read_node_file(disk, identity)?
    } else if segments.is_empty() && snapshots.is_empty() {
        NodeFile::default()
    } else {
        let what = "it is missing, but there are WAL files";
        return Err(OpenError::Corrupt { file: "node".into(), offset: 0, what });
    };

    if until.is_none() && segments.last().copied().unwrap_or(0) < node_file.segment {
        let what = "the segment is missing";
        return Err(OpenError::Corrupt { file: segment_name(node_file.segment), offset: 0, what });
    }
    let base = snapshots.pop();
    let mut remove: Vec<String> = snapshots.into_iter().map(snapshot_name).collect();
    let (mut tick, mut snapshot, mut catalogs) = (0, None, Vec::new());
    if let Some(last) = base {
        let found = format::snapshot(identity, SnapshotChunks::of(disk.source(&snapshot_name(last))?), last)?;
        (tick, snapshot) = (found.tick, Some(found.image));
        catalogs.push((0, found.catalog));
    }
    let base = base.unwrap_or(0);

    // Segments before the snapshot are leftovers whose removal was not yet durable. Any of them may be missing.
    let begin = segments.iter().rposition(|&first| first <= base + 1).unwrap_or(0);
    remove.extend(segments.drain(..begin).map(segment_name));
    let mut next = base + 1;
    if let Some(&first) = segments.first() {
        if first > base + 1 {
            let what = "the segment before it is missing, or a snapshot";
            return Err(OpenError::Corrupt { file: segment_name(first), offset: 0, what });
        }
        next = first;
    }

    let (mut records, mut stored) = (Vec::new(), BTreeMap::new());
    let (mut durable, mut cut) = (base, None);
    for (i, &first) in segments.iter().enumerate() {
        let file = segment_name(first);
        let end = segments.get(i + 1).copied();
        let bytes = disk.read(&file)?;
        let corrupt =
            |offset: usize, what| OpenError::Corrupt { file: file.clone(), offset: offset as u64, what };
        let Some(nonce) = format::segment(identity, &bytes, first) else {
            return Err(corrupt(0, "the segment's header is damaged"));
        };
        // A segment is started only when all earlier records are durable.
        durable = durable.max(first - 1);
        let (mut at, earlier) = (SEGMENT, records.len());
        // A segment ends where the next one begins, even if it contains more records.
        while end != Some(next)
            && is_wanted(next)
            && let Some(found) = record(nonce, &bytes[at..]).filter(|found| found.index == next)
        {
            durable = durable.max(found.durable);
            at += format::RECORD + found.body.len();
            match found.kind {
                Kind::Mark => continue,
                Kind::Catalog if catalogs.last().is_none_or(|(_, last)| last != found.body) => {
                    catalogs.push((records.len(), found.body.to_vec()));
                }
                Kind::Catalog => {}
                Kind::Tick => {
                    if found.index > base {
                        tick = found.tick;
                        records.push((found.tick, found.body.to_vec()));
                    }
                    next += 1;
                }
            }
        }
        let has_one_catalog = catalogs.last().is_some_and(|(from, it)| *from <= earlier && !it.is_empty());
        if end == Some(next) && has_one_catalog && StoredSegment::is_worthwhile(&records[earlier..]) {
            let segment = StoredSegment::new(disk.source(&file)?, nonce, &records[earlier..], next);
            records.splice(earlier.., [(tick, Vec::new())]);
            stored.insert(earlier, segment);
        }
        match end {
            _ if !is_wanted(next) => break,
            Some(end) if next == end => continue,
            Some(_) => return Err(corrupt(at, "a record is damaged, and later records exist")),
            None => {}
        }
        if next <= base {
            return Err(corrupt(at, "a record is damaged, and a snapshot shows that it was durable"));
        }
        // After its last record, the last segment may contain an unsynced mark, zeros, and records from before it was
        // recycled.
        let mut torn = format::begins(nonce, &bytes[at..], next);
        let claims_durable = |later: &format::Record<'_>| {
            torn |= later.index > next;
            later.index > next && later.durable >= next
        };
        if any_record(nonce, &bytes[at..], claims_durable) {
            return Err(corrupt(at, "a record is damaged, and a later record shows that it was durable"));
        }
        if torn {
            cut = Some(TornTail { file: file.clone(), offset: at as u64 });
        }
    }
    if is_wanted(next) && names.iter().any(|name| name == journal::MARKER) {
        let mut later = journal::recover(disk, node_file.incarnation, next)?;
        later.truncate(until.map_or(usize::MAX, |last| (last + 1 - next) as usize));
        tick = later.last().map_or(tick, |(tick, _)| *tick);
        next += later.len() as u64;
        records.extend(later);
        remove.push(journal::MARKER.to_owned());
    }
    // Recomputed at each start, because the records in which the node reacted to the loss may be rolled back later.
    let replaced = node_file.replaced
        && snapshot.is_none()
        && stored.is_empty()
        && super::rebuild::change_nothing(&records);
    let incarnation = node_file.incarnation + 1;
    let ends = node_file.ends;
    let recovered =
        Recovered { incarnation, replaced, snapshot, records, segments: stored, catalogs, tick, cut, ends };
    Ok(Found { recovered, replaces: node_file.replaced, next, durable, remove })
}
