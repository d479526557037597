//! Reads the state of a node from a WAL, and writes it to a new data directory.

use super::archive::{Scratch, is_name};
use super::{BoxResult, Source};
use crate::data_dir::{self, ROUTING, Samples};
use crate::deploy::Deployment;
use crate::replicas::replication;
use crate::wal::{Unlocked, read_note, write_note};
use anabranch_core::code::{PUT, log};
use anabranch_core::disk::Disk;
use anabranch_core::node::{Node, NodePosition, Protocol, Setup};
use anabranch_core::replica::{Notes, WriteSnapshot};
use anabranch_core::wal::{self, Identity, Log, LogOptions, Recovered};
use anabranch_core::wire::Reader;

/// The WAL of a node, and the notes that must stay with its state.
pub(super) struct Stored {
    pub recovered: Recovered,
    pub notes: Notes,
}

impl Stored {
    /// From the WAL of a node without replicas, and its data directory.
    pub fn of_node(recovered: Recovered, disk: &mut Box<dyn Disk>) -> BoxResult<Stored> {
        let notes = read_note(disk, ROUTING)?.map(|text| (ROUTING.to_string(), text));
        Ok(Stored { recovered, notes: Notes::from_iter(notes) })
    }

    /// From the WAL of a standby, up to the record `until` of its node.
    pub fn of_standby(standby: Recovered, until: Option<u64>) -> BoxResult<Stored> {
        let (recovered, mut notes) = replication()?.read(standby, None, until)?;
        notes.retain(|name, _| name == ROUTING);
        Ok(Stored { recovered, notes })
    }
}

/// Reads a source from an unpacked archive. Returns `None` if it has no WAL.
pub(super) fn read(scratch: &Scratch, source: &Source) -> BoxResult<Option<Stored>> {
    let Source::Wal { directory, last, replicated } = source else { return Ok(None) };
    if !is_name(directory) {
        return Err("the name of its directory is invalid".into());
    }
    let mut disk: Box<dyn Disk> = Box::new(Unlocked(scratch.directory(directory)));
    let owner = wal::owner(&mut disk)?;
    let recovered = wal::read_until(&mut disk, &owner, *last)?;
    match replicated {
        Some(_) => Stored::of_standby(recovered, *replicated).map(Some),
        None => Stored::of_node(recovered, &mut disk).map(Some),
    }
}

/// Creates a node with the stored state, or else an empty one. Returns it with its notes.
pub(super) fn rebuild(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    position: NodePosition,
    stored: Option<Stored>,
) -> BoxResult<(Box<dyn Node>, Notes)> {
    let setup = Setup { params: deployment.params.clone(), ..Setup::first(deployment.layout(), position) };
    let mut node = protocol.node(setup);
    let Some(Stored { recovered, notes }) = stored else { return Ok((node, Notes::new())) };
    // The records of a cut are committed, but only later records may say so.
    match recovered.is_uncertain() {
        true => recovered.rebuild_past(protocol, position.role, &mut *node).map(drop),
        false => recovered.rebuild(protocol, position.role, &mut *node).map(drop),
    }?;
    let partitions = deployment.roles[usize::from(position.role)].partitions;
    let samples = Samples::parse(notes.get(ROUTING).map(String::as_str));
    data_dir::check_routing(protocol, position, partitions, &*node, &samples)?;
    Ok((node, notes))
}

/// Takes the durable events that a node has replayed, as WAL entries. Its snapshot omits them.
pub(super) fn take_events(node: &mut dyn Node) -> BoxResult<Vec<u8>> {
    let (events, mut entries, mut start) = (node.take_replayed_events(), Vec::new(), 0);
    for end in events.ends {
        let mut row = Reader::new(&events.bytes[start..end as usize]);
        log(&mut entries, row.varint()?, PUT);
        entries.extend_from_slice(row.rest());
        start = end as usize;
    }
    Ok(entries)
}

/// What a new data directory holds.
pub(super) enum Contents<'a> {
    /// Nothing, and whether the node has lost its state.
    Empty { is_replaced: bool },
    /// A snapshot.
    State(&'a WriteSnapshot),
}

/// Writes an empty data directory, whose next start exceeds `incarnation`.
pub(super) fn write(
    mut disk: Box<dyn Disk>,
    identity: &Identity,
    incarnation: u64,
    notes: &Notes,
    contents: &Contents<'_>,
) -> BoxResult<()> {
    wal::claim(&mut disk, identity, incarnation, matches!(contents, Contents::Empty { is_replaced: true }))?;
    notes.iter().try_for_each(|(name, text)| write_note(&mut disk, name, text))?;
    let (_, mut log) = Log::open(disk, identity, LogOptions { reserve_bytes: 0, ..LogOptions::default() })?;
    if let Contents::State(write) = contents {
        let snapshot = log.begin_snapshot(0, 0);
        snapshot.write(&mut log.beside()?, write)?;
        log.end_snapshot(snapshot);
    }
    Ok(log.close()?)
}
