//! The data directories of replicas that do not run: writes those of a new group, and reads those of an old one.
//!
//! Reading needs no node, so it works without the program that wrote the records. A response may precede the fsync of
//! every standby, so [`complete_log`] completes the log from the acceptors' votes, as phase 1 would.

use super::rules;
use super::standby::{Command, Header, take_events};
use anabranch::core::code::{PUT, log};
use anabranch::core::link::points::ALL_RECORDS;
use anabranch::core::machine::Machine;
use anabranch::core::replica::{Notes, Seed, Slots};
use anabranch::core::tables::machine::Runner;
use anabranch::core::wal::{Contents, Migrations, RebuildError, Recovered};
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

pub fn seed(Seed { mut node, catalog, notes, incarnation, founders }: Seed) -> [Vec<Vec<u8>>; 3] {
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
    let mut image = vec![encoded(&header)];
    node.snapshot(&mut |piece| image.push(piece.to_vec()));
    let voting = Vec::from_iter(founders.iter().map(u32::from));
    let mut head = [entry("latest", &(0u64, voting.clone(), voting)), entry("kv.load", &FIRST_SLOT)].concat();
    put_varint(image.iter().map(|piece| piece.len() as u64).sum(), &mut head);
    image.insert(0, head);
    // Without the floor, the first leader would propose in a slot that the standbys ignore.
    [Vec::new(), vec![entry("floor", &FIRST_SLOT)], image]
}

/// A standby that collects the records that it accepts, instead of replaying them.
#[derive(Clone, Default)]
struct Collector {
    header: Header,
    /// These are as in [`Recovered`].
    snapshot: Option<Vec<u8>>,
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

    fn save(&self) -> Bytes {
        unreachable!("a collector is only read")
    }

    fn load(image: &[u8]) -> Option<Collector> {
        let mut input = Reader::new(image);
        let (header, mut snapshot) = (Header::decode(&mut input).ok()?, input.rest().to_vec());
        header.events.iter().for_each(|(_, entries)| snapshot.extend_from_slice(entries));
        let catalogs = [&header.catalog].into_iter().chain(header.primary.iter().map(|it| &it.catalog));
        let catalogs = catalogs.map(|catalog| (0, catalog.to_vec())).collect();
        Some(Collector { header, snapshot: Some(snapshot), catalogs, records: Vec::new() })
    }
}

/// The durable state of a part.
struct Tables(Contents);

impl Tables {
    fn of(role: &str, part: Recovered) -> Result<Tables, RebuildError> {
        let is_table = |name: &str| name.split('.').next() != Some("kv");
        part.contents(&Migrations::of(rules::standby::protocol(), role), &is_table, &|_, _, _| None)
            .map(Tables)
    }

    fn rows<T: Data>(&self, table: &str) -> Result<Vec<T>, WireError> {
        let found = self.0.catalog.relation_names().zip(&self.0.relations).filter(|(name, _)| *name == table);
        found.flat_map(|(_, rows)| rows.iter()).map(|row| T::decode(&mut Reader::new(row))).collect()
    }

    fn is_recovering(&self) -> Result<bool, WireError> {
        let back = self.rows::<anabranch::Id>("back")?;
        Ok(self.rows("lost")?.iter().any(|loss| !back.contains(loss)))
    }

    /// Executes a standby's log.
    fn execute(&self) -> Result<Runner<Collector>, WireError> {
        let (mut runner, names) = (Runner::default(), Vec::from_iter(self.0.catalog.relation_names()));
        let mut rest = Vec::from_iter(self.0.relations.iter().map(|rows| rows.iter()));
        for &relation in &self.0.order {
            let input = &mut Reader::new(rest[relation].next().expect("a row for each position"));
            let is_valid = match names[relation] {
                "kv.load" => runner.load(u64::decode(input)?, input.bytes()?),
                "kv.part" => runner.load_part(&Data::decode(input)?),
                _ => runner.feed(u64::decode(input)?, Data::decode(input)?).is_ok(),
            };
            is_valid.ok_or(WireError::Invalid("log of a standby"))?;
            runner.run(|_, ()| {});
        }
        Ok(runner)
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
    let (runner, mut votes) = (standby.execute()?, acceptor.rows::<Vote>("voted")?);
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

pub fn read(standby: Recovered, tail: Option<&[u8]>) -> Result<(Recovered, Notes), RebuildError> {
    let (least, mut runner) = (standby.incarnation, Tables::of("replica", standby)?.execute()?);
    // Execution stops at a slot without a vote. That slot was not chosen, so no later one was acknowledged.
    for (slot, taken) in tail.map_or(Ok(Vec::new()), |tail| Data::decode(&mut Reader::new(tail)))? {
        // A command that the standby has buffered is the chosen one.
        let _ = runner.feed(slot, taken);
    }
    runner.run(|_, ()| {});
    let Collector { header, snapshot, catalogs, records } = runner.into_machine();
    let recovered = Recovered {
        incarnation: least.max(header.epoch + 1),
        replaced: false,
        snapshot: snapshot.map(Into::into),
        records,
        catalogs,
        tick: header.record,
        cut: None,
        ends: vec![(header.origin, ALL_RECORDS), (header.epoch, header.record)],
    };
    Ok((recovered, header.notes.into_iter().collect()))
}
