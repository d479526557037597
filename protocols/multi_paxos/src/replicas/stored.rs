//! The data directories of replicas that do not run: writes those of a new group, and reads those of an old one.
//!
//! Reading needs no node, so it works without the program that wrote the records. A response may precede the fsync of
//! every standby, so [`complete_log`] completes the log from the acceptors' votes, as phase 1 would.

use super::rules;
use super::standby::{Command, Header, take_events};
use anabranch::core::code::{PUT, log};
use anabranch::core::link::points::ALL_RECORDS;
use anabranch::core::machine::Machine;
use anabranch::core::replica::{Notes, Seed, Slots, WriteSnapshot};
use anabranch::core::tables::machine::Runner;
use anabranch::core::wal::{Migrations, RebuildError, Recovered, Row, SnapshotChunks};
use anabranch::core::wire::{Reader, WireError, put_varint};
use anabranch::{Bytes, Data, Req};
use std::collections::BTreeMap;

// The types of the rules, with member slots for addresses.
type Members = (u64, Vec<u32>, Vec<u32>);
type Ballot = (u64, u64, u32, u64);
type Vote = (u64, Ballot, Result<(Req, Command), Option<Members>>);
type Taken = Option<(Req, Command)>;

/// The first slot of a seeded group. A standby ignores a snapshot for slot 0.
const FIRST_SLOT: u64 = 1;

fn encoded(value: &impl Data) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.encode(&mut bytes);
    bytes
}

/// A WAL entry for a relation of the rules.
fn entry(relation: &str, row: &impl Data) -> Vec<u8> {
    let (mut logged, mut bytes) = (rules::standby::protocol().logged.iter(), Vec::new());
    log(&mut bytes, logged.find(|it| it.name == relation).expect("the rules log it").tag.into(), PUT);
    row.encode(&mut bytes);
    bytes
}

pub fn seed(Seed { mut node, catalog, notes, incarnation, founders }: Seed) -> [WriteSnapshot; 3] {
    let header = Header {
        catalog: catalog.into(),
        epoch: incarnation,
        origin: incarnation - 1,
        notes: notes.into_iter().collect(),
        // The first primary delivers them with its first record.
        events: take_events(&mut *node)
            .expect("a node's own events")
            .map(|all| (1, all))
            .into_iter()
            .collect(),
        ..Header::default()
    };
    let header = encoded(&header);
    let mut length = header.len();
    node.snapshot(&mut |piece| length += piece.len());
    let voting = Vec::from_iter(founders.iter().map(u32::from));
    let mut head = [entry("latest", &(0u64, voting.clone(), voting)), entry("kv.load", &FIRST_SLOT)].concat();
    put_varint(length as u64, &mut head);
    head.extend(header);
    let standby = move |put: &mut dyn FnMut(&[u8])| {
        put(&head);
        node.snapshot(put);
    };
    // Without the floor, the first leader would propose in a slot that the standbys ignore.
    [Box::new(|_| {}), Box::new(|put| put(&entry("floor", &FIRST_SLOT))), Box::new(standby)]
}

/// A standby that collects the records that it accepts, instead of replaying them.
#[derive(Clone, Default)]
struct Collector {
    header: Header,
    /// The last record of the snapshot that it has loaded.
    loaded: u64,
    /// These are as in [`Recovered`].
    snapshot: Option<SnapshotChunks>,
    catalogs: Vec<(usize, Vec<u8>)>,
    records: Vec<(u64, Vec<u8>)>,
}

impl Machine for Collector {
    type Command = Taken;
    type Output = ();

    fn apply(&mut self, _slot: u64, taken: &Taken) {
        let Header { epoch: current, record, notes: all, .. } = &mut self.header;
        match taken.as_ref().map(|(_, command)| command).filter(|it| it.follows(*current, *record)) {
            Some(Command::Takeover { epoch, primary, .. }) => {
                *current = *epoch;
                self.catalogs.push((self.records.len(), primary.catalog.to_vec()));
            }
            Some(Command::Records { last, notes, bytes, .. }) => {
                *record = *last;
                all.extend_from_slice(notes);
                self.records.push((*last, bytes.to_vec()));
            }
            None => {}
        }
    }

    /// A collector is only read, so nothing keeps its snapshot.
    fn save(&self) -> Bytes {
        Bytes::new()
    }

    fn load(image: &[u8]) -> Option<Collector> {
        Collector::default().load_rest(0, image)
    }

    fn load_some(&mut self, at: usize, bytes: &[u8]) -> usize {
        let mut input = Reader::new(bytes);
        if at == 0 {
            let Ok(header) = Header::decode(&mut input) else { return 0 };
            self.records.extend(header.backlog.iter().map(|(last, records)| (*last, records.to_vec())));
            self.catalogs.push((0, header.catalog.to_vec()));
            self.catalogs.extend(header.primary.iter().map(|it| (self.records.len(), it.catalog.to_vec())));
            (self.loaded, self.header) = (header.record, Header { backlog: Vec::new(), ..header });
        }
        self.snapshot.get_or_insert_default().append(input.rest().to_vec().into());
        bytes.len()
    }

    fn load_rest(mut self, at: usize, rest: &[u8]) -> Option<Collector> {
        self.load_some(at, rest);
        self.snapshot
            .as_mut()?
            .append(self.header.events.iter().map(|(_, entries)| entries.to_vec()).collect());
        Some(self)
    }
}

/// The durable state of a part.
#[derive(Default)]
struct Tables {
    /// The encoded rows, by table.
    rows: BTreeMap<String, Vec<Vec<u8>>>,
    /// At a standby: the state machine, after its log.
    runner: Runner<Collector>,
}

impl Tables {
    fn of(role: &str, part: Recovered) -> Result<Tables, RebuildError> {
        let is_table = |name: &str| name.split('.').next() != Some("kv");
        let migrations = Migrations::of(rules::standby::protocol(), role);
        let contents = part.contents(&migrations, &is_table, &|_, _, _| None)?;
        let (names, mut tables) = (Vec::from_iter(contents.catalog.relation_names()), Tables::default());
        contents.for_each(|relation, row| {
            let runner = &mut tables.runner;
            let is_valid = match (names[relation], row) {
                (_, Row::Image { next, length, at, bytes }) => {
                    runner.load_part(&(next, length, at, Bytes::copy_from_slice(bytes)))
                }
                ("kv.part", Row::Whole(row)) => runner.load_part(&Data::decode(&mut Reader::new(row))?),
                (name, Row::Whole(row)) if is_table(name) => {
                    tables.rows.entry(name.into()).or_default().push(row.to_vec());
                    return Ok(());
                }
                (_, Row::Whole(row)) => {
                    let (slot, taken) = Data::decode(&mut Reader::new(row))?;
                    runner.feed(slot, taken).is_ok()
                }
            };
            runner.run(|_, ()| {});
            is_valid.ok_or(RebuildError::from(WireError::Invalid("log of a standby")))
        })?;
        Ok(tables)
    }

    fn rows<T: Data>(&self, table: &str) -> Result<Vec<T>, WireError> {
        self.rows.get(table).into_iter().flatten().map(|row| T::decode(&mut Reader::new(row))).collect()
    }

    fn is_recovering(&self) -> Result<bool, WireError> {
        let back = self.rows::<anabranch::Id>("back")?;
        Ok(self.rows("lost")?.iter().any(|loss| !back.contains(loss)))
    }
}

/// What one replica knows of the end of the log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
struct LogEnd {
    /// Of the standby: the epoch in which its group was founded, its next slot, and the voting acceptors.
    origin: u64,
    next: u64,
    voting: Vec<u32>,
    /// Of the acceptor: its floor, and its votes from `next` on.
    floor: u64,
    votes: Vec<Vote>,
}

pub fn log_end(acceptor: Recovered, standby: Recovered) -> Result<Option<Vec<u8>>, RebuildError> {
    let is_replaced = acceptor.replaced || standby.replaced;
    let (acceptor, standby) = (Tables::of("acceptor", acceptor)?, Tables::of("replica", standby)?);
    if is_replaced || acceptor.is_recovering()? || standby.is_recovering()? {
        return Ok(None);
    }
    let (runner, mut votes) = (&standby.runner, acceptor.rows::<Vote>("voted")?);
    votes.retain(|(slot, ..)| *slot >= runner.next());
    Ok(Some(encoded(&LogEnd {
        origin: runner.machine().header.origin,
        next: runner.next(),
        voting: standby.rows::<Members>("latest")?.pop().unwrap_or_default().1,
        floor: acceptor.rows("floor")?.pop().unwrap_or(0),
        votes,
    })))
}

/// A majority of the furthest standby's configuration intersects every majority of the previous one, and of the next.
/// So it has a vote for each command that was chosen since, and the next configuration is not active: one of these
/// standbys would have executed the change.
pub fn complete_log(log_ends: &[(u8, &[u8])], is_stopped: bool) -> Option<(u8, Vec<u8>)> {
    let decoded = |&(slot, bytes): &(u8, &[u8])| Some((slot, LogEnd::decode(&mut Reader::new(bytes)).ok()?));
    let all = Vec::from_iter(log_ends.iter().filter_map(decoded));
    let (member, furthest) = all.iter().max_by_key(|(_, it)| (it.origin, it.next))?;
    // A replica with an earlier origin has missed a rescale.
    let group = all.iter().filter(|(_, it)| it.origin == furthest.origin);
    let voting = Slots::from_iter(furthest.voting.iter().map(|&slot| slot as u8));
    let is_truncated = is_stopped && group.clone().any(|(_, it)| it.floor > furthest.next);
    if is_truncated || voting.tolerance(group.clone().map(|(slot, _)| *slot).collect()) < 0 {
        return None;
    }
    let mut votes =
        Vec::from_iter(group.flat_map(|(_, it)| &it.votes).filter(|vote| vote.0 >= furthest.next));
    votes.sort_by_key(|(slot, ballot, _)| (*slot, *ballot));
    let highest = BTreeMap::from_iter(votes.into_iter().map(|(slot, _, value)| (*slot, value.clone().ok())));
    Some((*member, encoded(&Vec::from_iter(highest))))
}

pub fn read(
    standby: Recovered,
    tail: Option<&[u8]>,
    until: Option<u64>,
) -> Result<(Recovered, Notes), RebuildError> {
    let (least, mut runner) = (standby.incarnation, Tables::of("replica", standby)?.runner);
    // Execution stops at a slot without a vote. That slot was not chosen, so no later one was acknowledged.
    for (slot, taken) in tail.map_or(Ok(Vec::new()), |tail| Data::decode(&mut Reader::new(tail)))? {
        // A command that the standby has buffered is the chosen one.
        let _ = runner.feed(slot, taken);
    }
    runner.run(|_, ()| {});
    let Collector { mut header, loaded, snapshot, mut catalogs, mut records } = runner.into_machine();
    if let Some(until) = until {
        records.retain(|(last, _)| *last <= until);
        catalogs.retain(|(from, _)| *from <= records.len());
        if until < loaded || records.last().map_or(loaded, |(last, _)| *last) != until {
            return Err(WireError::Invalid("log of a standby: it does not have the requested record").into());
        }
        header.record = until;
    }
    let recovered = Recovered {
        incarnation: least.max(header.epoch + 1),
        replaced: false,
        snapshot,
        records,
        segments: BTreeMap::new(),
        catalogs,
        tick: header.record,
        cut: None,
        ends: vec![(header.origin, ALL_RECORDS), (header.epoch, header.record)],
    };
    Ok((recovered, header.notes.into_iter().collect()))
}
