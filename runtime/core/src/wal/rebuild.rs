//! Rebuilds a node's state from its WAL, which another version of the program may have written.

use super::Recovered;
use super::catalog::Missed;
use super::upgrade::{Loader, Upgrade};
use crate::data::Data;
use crate::link::points::Points;
use crate::node::{Node, Protocol};
use crate::wire::{Reader, WireError, move_bytes, put_varint};
use std::sync::Arc;

/// Moves a tick's durable changes into `record`. All ticks of a round (one turn of the event loop) share one WAL
/// record, so recovery never sees only part of a macro-step.
pub fn push_tick(record: &mut Vec<u8>, changes: &mut Vec<u8>) {
    let len = u32::try_from(changes.len()).expect("a tick's durable changes are less than 4 GB");
    record.extend_from_slice(&len.to_le_bytes());
    move_bytes(changes, record);
}

/// Metadata that a record carries under speculative durability, in addition to the changes of ticks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Note {
    /// The dependencies of the resulting state on other nodes.
    On(Points),
    /// This number of records directly before this one were rolled back.
    Void(u64),
    /// A node's name (empty in the old encoding), and its encoded [`WalStatus`](crate::link::points::WalStatus). The
    /// note is valid even in a rolled-back record.
    ///
    /// - For another node, it gives the last surviving WAL record of each of that node's earlier incarnations.
    /// - For this node, it gives the last record that the fencing coordinator (the fencing coordinator) has
    ///   acknowledged.
    Ends(String, Vec<u8>),
}

/// Marks a note, in the position of a tick's length prefix.
const NOTE: u32 = u32::MAX;

/// Adds a note to a record.
pub fn push_note(record: &mut Vec<u8>, note: &Note) {
    let mut bytes = Vec::new();
    match note {
        Note::On(points) => {
            bytes.push(1);
            points.encode(&mut bytes);
        }
        Note::Void(count) => {
            bytes.push(2);
            put_varint(*count, &mut bytes);
        }
        Note::Ends(name, statement) => {
            bytes.push(4);
            name.encode(&mut bytes);
            bytes.extend_from_slice(statement);
        }
    }
    record.extend_from_slice(&NOTE.to_le_bytes());
    push_tick(record, &mut bytes);
}

enum Part<'a> {
    Tick(&'a [u8]),
    Note(Note),
}

fn part<'a>(input: &mut Reader<'a>) -> Result<Part<'a>, WireError> {
    let len = u32::from_le_bytes(input.array()?);
    if len != NOTE {
        return Ok(Part::Tick(input.take(len as usize)?));
    }
    let len = u32::from_le_bytes(input.array()?);
    let mut input = input.part(len as usize)?;
    Ok(Part::Note(match input.byte()? {
        1 => Note::On(Points::decode(&mut input)?),
        2 => Note::Void(input.varint()?),
        3 => Note::Ends(String::new(), input.rest().to_vec()),
        4 => Note::Ends(String::decode(&mut input)?, input.rest().to_vec()),
        _ => return Err(WireError::Invalid("note in a WAL record")),
    }))
}

/// The changes of each tick of a record.
pub(super) fn ticks(record: &[u8]) -> Result<Vec<&[u8]>, WireError> {
    let (mut input, mut ticks) = (Reader::new(record), Vec::new());
    while !input.is_empty() {
        if let Part::Tick(changes) = part(&mut input)? {
            ticks.push(changes);
        }
    }
    Ok(ticks)
}

/// Whether a record is well-formed, and has no notes.
pub(super) fn has_only_ticks(record: &[u8]) -> bool {
    let mut input = Reader::new(record);
    while !input.is_empty() && matches!(part(&mut input), Ok(Part::Tick(_))) {
        if input.is_empty() {
            return true;
        }
    }
    record.is_empty()
}

/// Applies concatenated records that the node's program has written.
pub fn replay_records(records: &[u8], node: &mut dyn Node) -> Result<(), WireError> {
    ticks(records)?.into_iter().try_for_each(|changes| node.replay(&mut Reader::new(changes)))
}

/// What the notes say about a record.
#[derive(Default)]
pub(super) struct Parts {
    has_changes: bool,
    on: Points,
    pub rolled_back: bool,
}

/// The contents of the [`Note::Ends`] notes, in order.
type Heard = Vec<(String, Vec<u8>)>;

/// Parses all records, and collects their [`Note::Ends`]. Rolled-back records become empty.
pub(super) fn parts(records: &[(u64, Vec<u8>)]) -> Result<(Vec<Parts>, Heard), WireError> {
    let (mut all, mut ends): (Vec<Parts>, _) = (Vec::with_capacity(records.len()), Vec::new());
    for (_, record) in records {
        let (mut input, mut parts) = (Reader::new(record), Parts::default());
        while !input.is_empty() {
            match part(&mut input)? {
                Part::Tick(changes) => parts.has_changes |= !changes.is_empty(),
                Part::Note(Note::On(points)) => parts.on = points,
                Part::Note(Note::Ends(name, statement)) => ends.push((name, statement)),
                Part::Note(Note::Void(count)) => {
                    let first = all.len().saturating_sub(count as usize);
                    let rolled_back = || Parts { rolled_back: true, ..Parts::default() };
                    all[first..].iter_mut().for_each(|parts| *parts = rolled_back());
                }
            }
        }
        all.push(parts);
    }
    Ok((all, ends))
}

/// The length of the committed prefix. A record without dependencies commits all earlier ones, because a dependency is
/// dropped only once it is durable.
pub(super) fn certain(records: &[Parts]) -> usize {
    records.iter().rposition(|parts| parts.on.is_empty() && !parts.rolled_back).map_or(0, |last| last + 1)
}

/// Whether these records contain only notes and rolled-back changes.
pub(super) fn change_nothing(records: &[(u64, Vec<u8>)]) -> bool {
    parts(records).is_ok_and(|(all, _)| !all.iter().any(|parts| parts.has_changes))
}

/// A recovered state, split into a committed part and records that may still be rolled back.
pub struct RecoveredHistory {
    /// The node in its last committed state, before `begin`.
    pub node: Box<dyn Node>,
    /// All later records: the durable changes of each tick, and the dependencies of the resulting state.
    pub records: Vec<(Vec<Vec<u8>>, Points)>,
    /// The incarnation ends of other nodes that this node learned or decided ([`Note::Ends`]).
    pub ends: Heard,
}

/// Why a node cannot start from its WAL.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RebuildError {
    /// The program cannot decode the WAL.
    #[error("the WAL does not fit this program: {0}")]
    Unreadable(#[from] WireError),
    /// Another version of the program wrote the WAL, and its tables are incompatible. Has one message per problem.
    #[error("another version of the program wrote this data directory, and its rows do not fit:\n  {}", .0.join("\n  "))]
    Changed(Vec<String>),
    /// The WAL depends on records that other nodes may have lost, and the node does not speculate, so it cannot ask
    /// them.
    #[error(
        "the node's last changes depend on changes that other nodes may have lost: start the deployment once \
         more with `durability = \"speculative\"`, for the same roles as before and with the same nodes, and \
         stop it gracefully"
    )]
    Uncertain,
}

impl Recovered {
    /// Whether the last records depend on records that other nodes may have lost.
    pub fn is_uncertain(&self) -> bool {
        parts(&self.records).is_ok_and(|(all, _)| certain(&all) < all.len())
    }

    /// Whether any record depends on other nodes, which it identifies by node index.
    pub fn has_dependencies(&self) -> bool {
        let has_points = |one| parts(one).is_ok_and(|(all, _)| all.iter().any(|parts| !parts.on.is_empty()));
        self.records.chunks(1).any(has_points)
    }

    /// Loads this state into a new node. Returns a message for each stored relation or column that this version of the
    /// program renames or drops. Fails if rows would be dropped without a `drop` statement.
    pub fn rebuild(
        self,
        protocol: &dyn Protocol,
        role: u16,
        node: &mut dyn Node,
    ) -> Result<Vec<String>, RebuildError> {
        Ok(self.replay(protocol, role, node, false)?.0)
    }

    /// Like [`Recovered::rebuild`], for speculative durability. Also returns the part that may still be rolled back.
    pub fn rebuild_past(
        self,
        protocol: &dyn Protocol,
        role: u16,
        node: &mut dyn Node,
    ) -> Result<(Vec<String>, RecoveredHistory), RebuildError> {
        let (dropped, past) = self.replay(protocol, role, node, true)?;
        Ok((dropped, past.expect("it was asked for")))
    }

    /// The catalogs that any data was written with. A version that failed to start leaves one that applies to none.
    pub(super) fn used_catalogs(&self) -> Vec<&(usize, Vec<u8>)> {
        let is_used = |(at, (from, _)): &(usize, &(usize, Vec<u8>))| {
            let until = self.catalogs.get(at + 1).map_or(self.records.len(), |next| next.0);
            *from < until || *at == 0 && self.snapshot.is_some()
        };
        self.catalogs.iter().enumerate().filter(is_used).map(|(_, catalog)| catalog).collect()
    }

    fn replay(
        mut self,
        protocol: &dyn Protocol,
        role: u16,
        node: &mut dyn Node,
        speculates: bool,
    ) -> Result<(Vec<String>, Option<RecoveredHistory>), RebuildError> {
        let mut upgrades = Vec::new();
        for (from, written) in self.used_catalogs() {
            upgrades.push((*from, Arc::new(Upgrade::new(written, protocol, role, node)?)));
        }

        let mut missed = Missed::default();
        if let Some(image) = self.snapshot.take() {
            match upgrades.first().filter(|(_, upgrade)| upgrade.translates()) {
                Some((_, upgrade)) => {
                    let mut loader = Loader::new(upgrade.clone());
                    image.feed(|bytes| loader.load(bytes, node))?;
                    missed = loader.into_missed()?;
                    node.set_restoring(false);
                }
                None => node.restore(image)?,
            }
        }
        let (records, ends) = parts(&self.records)?;
        let certain = certain(&records);
        if !speculates && certain < records.len() {
            return Err(RebuildError::Uncertain);
        }
        let certainly =
            |node: &dyn Node| RecoveredHistory { node: node.fork(), records: Vec::new(), ends: ends.clone() };
        let mut past = (speculates && certain == 0).then(|| certainly(node));
        for (at, parts) in records.into_iter().enumerate() {
            let (upgrade, record) = (upgrades.iter().rfind(|(from, _)| *from <= at), self.body(at)?);
            let mut replayed = Vec::new();
            for changes in ticks(&record)?.into_iter().filter(|_| !parts.rolled_back) {
                let changes = match upgrade {
                    Some((_, upgrade)) => upgrade.translate(changes, at < certain, &mut missed)?,
                    None => changes.into(),
                };
                node.replay(&mut Reader::new(&changes))?;
                if past.is_some() {
                    replayed.push(changes.into_owned());
                }
            }
            // Later rows can reuse the record's memory.
            self.records[at].1 = Vec::new();
            if let Some(past) = &mut past {
                past.records.push((replayed, parts.on));
            } else if speculates && at + 1 == certain {
                past = Some(certainly(node));
            }
        }
        missed.check()?;
        let mut changes = Vec::from_iter(upgrades.iter().flat_map(|(_, upgrade)| upgrade.changes()));
        changes.sort_unstable();
        changes.dedup();
        Ok((changes, past))
    }
}
