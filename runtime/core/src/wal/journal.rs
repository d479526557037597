//! The journal that the nodes of a worker share, so that one fsync makes the records of all of them durable.
//!
//! Each *member* keeps its own WAL, and writes it rarely, in large groups. A copy of each record goes to the journal,
//! which is a [`Log`] in a directory of its own. A record is durable once either of the two has it. A *checkpoint*
//! makes all members write their WALs, and then trims the journal.
//!
//! **Invariant.** A member's own WAL, followed by its records in the journal, has every record that was reported as
//! durable, without a gap. From [`Log::attach`] to [`Log::detach`] the data directory names the journal in the file
//! [`MARKER`], and recovery fails unless it can read that journal ([`Disk::journal`]).

use super::format;
use super::{Identity, Log, LogError, OpenError};
use crate::disk::{Disk, replace_file};
use crate::wire::{Reader, WireError, empty, put_varint};
use std::collections::BTreeMap;

/// The file in a member's data directory that names its journal.
pub const MARKER: &str = "journal";
/// A longer group goes only to the member's own WAL. Writing it twice would cost more than a second fsync.
pub const LONG_GROUP: usize = 256 << 10;
/// How many members write their WALs for a checkpoint at once. More would delay the journal's fsyncs.
const CHECKPOINT_WIDTH: usize = 4;

/// Identifies one incarnation of a node in a journal.
pub type Token = u64;

#[derive(Debug, Default)]
struct Member {
    /// The records that the journal does not have yet, up to `appended`.
    records: Vec<u8>,
    appended: u64,
    /// The last record that an output waits for.
    requested: u64,
    /// The last record that only the own WAL gets. Later ones wait for it, so that there is no gap.
    bypassed: u64,
    /// The last record and the bytes in the journal's write in flight.
    in_flight: (u64, usize),
    /// The last durable record in the journal, and in the own WAL.
    journaled: u64,
    written: u64,
}

/// What a journal's members have appended, and how far that is durable. The shell does the I/O.
#[derive(Debug)]
pub struct Journal {
    members: BTreeMap<Token, Member>,
    next: Token,
    long_group: usize,
    /// The members that have requested a sync, and those in the write in flight.
    requests: Vec<Token>,
    in_flight: Vec<Token>,
    /// The members that the checkpoint waits for, each with the record that its own WAL must reach.
    awaited: Vec<(Token, u64)>,
}

impl Journal {
    /// `long_group` is [`LONG_GROUP`], except in tests.
    pub fn new(long_group: usize) -> Journal {
        let (members, requests, in_flight, awaited) = Default::default();
        Journal { members, next: 0, long_group, requests, in_flight, awaited }
    }

    fn member(&mut self, token: Token) -> &mut Member {
        self.members.get_mut(&token).expect("the member has joined, and not left")
    }

    /// Adds a member whose WAL ends at the durable record `last`. [`Log::attach`] must precede its first record.
    pub fn join(&mut self, last: u64) -> Token {
        self.next += 1;
        self.members.insert(self.next, Member { appended: last, written: last, ..Member::default() });
        self.next
    }

    /// Removes a member after [`Log::detach`].
    pub fn leave(&mut self, token: Token) {
        self.members.remove(&token);
        self.awaited.retain(|(other, _)| *other != token);
    }

    /// Copies a member's next record, which has the `number`, as its [`Batch`](super::Batch) encodes it.
    pub fn append(&mut self, token: Token, number: u64, record: &[u8]) {
        let long_group = self.long_group;
        let member = self.member(token);
        member.appended = number;
        if member.records.len() + record.len() > long_group {
            member.records.clear();
            member.bypassed = number;
        } else {
            member.records.extend_from_slice(record);
        }
    }

    /// Requests that all records of a member become durable.
    pub fn sync(&mut self, token: Token) {
        let member = self.member(token);
        member.requested = member.appended;
        if !self.requests.contains(&token) {
            self.requests.push(token);
        }
    }

    /// Reports that a member's own WAL is durable up to `record`.
    pub fn written(&mut self, token: Token, record: u64) {
        self.member(token).written = record;
        self.awaited.retain(|&(other, needed)| other != token || needed > record);
    }

    /// The record up to which a member must write its own WAL now, for a long group or a checkpoint.
    pub fn must_write(&self, token: Token) -> u64 {
        let awaited = self.awaited.iter().take(CHECKPOINT_WIDTH).find(|(other, _)| *other == token);
        self.members[&token].bypassed.max(awaited.map_or(0, |(_, needed)| *needed))
    }

    /// A member's last durable record.
    pub fn durable(&self, token: Token) -> u64 {
        let member = &self.members[&token];
        member.journaled.max(member.written)
    }

    /// The bytes of a member that wait for the journal.
    pub fn unsynced_bytes(&self, token: Token) -> usize {
        let member = &self.members[&token];
        member.records.len() + member.in_flight.1
    }

    /// Fills `body` with the journal's next record, unless a write is in flight or nothing waits. Returns whether it
    /// did. [`Journal::end_write`] must follow when the record is durable.
    pub fn begin_write(&mut self, body: &mut Vec<u8>) -> bool {
        if !self.in_flight.is_empty() {
            return false;
        }
        self.requests.retain(|token| {
            let Some(member) = self.members.get_mut(token) else { return false };
            if member.requested <= member.journaled.max(member.written) {
                return false;
            }
            if member.bypassed > member.written {
                return true;
            }
            put_varint(*token, body);
            put_varint(member.records.len() as u64, body);
            body.extend_from_slice(&member.records);
            member.in_flight = (member.appended, member.records.len());
            empty(&mut member.records);
            self.in_flight.push(*token);
            false
        });
        !self.in_flight.is_empty()
    }

    /// Reports that the write in flight is durable. Calls `wake` for each member that had records in it.
    pub fn end_write(&mut self, mut wake: impl FnMut(Token)) {
        for token in self.in_flight.drain(..) {
            let Some(member) = self.members.get_mut(&token) else { continue };
            member.journaled = std::mem::take(&mut member.in_flight).0;
            wake(token);
        }
    }

    /// Starts a checkpoint of the journal's durable records. They may be trimmed once no member is
    /// [`lagging`](Journal::lagging).
    pub fn begin_checkpoint(&mut self) {
        let behind = self.members.iter().filter(|(_, member)| member.written < member.journaled);
        self.awaited = behind.map(|(token, member)| (*token, member.journaled)).collect();
    }

    /// The members that [must write](Journal::must_write) their own WALs for the checkpoint now.
    pub fn lagging(&self) -> impl Iterator<Item = Token> {
        self.awaited.iter().take(CHECKPOINT_WIDTH).map(|(token, _)| *token)
    }
}

/// The owner of the journal's directory.
pub fn identity(name: &str) -> Identity {
    Identity { node: name.to_owned(), ..Identity::default() }
}

/// The records in a journal, by member.
#[derive(Debug, Default)]
pub struct Entries(BTreeMap<Token, Vec<u8>>);

impl Entries {
    /// Reads the journal with this name from its directory, and changes nothing.
    pub fn read<D: Disk>(disk: &mut D, name: &str) -> Result<Entries, OpenError> {
        let corrupt = |what| OpenError::Corrupt { file: name.into(), offset: 0, what };
        if super::is_new(disk)? {
            return Err(corrupt("it is empty"));
        }
        let mut entries = Entries::default();
        for (_, body) in super::read(disk, &identity(name))?.records {
            entries.add(&mut Reader::new(&body)).map_err(|_| corrupt("a record is malformed"))?;
        }
        Ok(entries)
    }

    fn add(&mut self, input: &mut Reader<'_>) -> Result<(), WireError> {
        while !input.is_empty() {
            let (token, length) = (input.varint()?, input.length()?);
            self.0.entry(token).or_default().extend_from_slice(input.take(length)?);
        }
        Ok(())
    }
}

/// The contents of [`MARKER`].
#[derive(Debug)]
pub struct Marker {
    /// The journal's name.
    pub journal: String,
    token: Token,
    incarnation: u64,
    nonce: u64,
}

impl Marker {
    /// Parses the file. Returns `None` if it is damaged.
    pub fn parse(bytes: &[u8]) -> Option<Marker> {
        let (text, sum) = str::from_utf8(bytes).ok()?.rsplit_once(' ')?;
        let [journal, token, incarnation, nonce] = Vec::from_iter(text.split(' '))[..] else { return None };
        (sum.parse() == Ok(crc32fast::hash(text.as_bytes()))).then_some(Marker {
            journal: journal.to_owned(),
            token: token.parse().ok()?,
            incarnation: incarnation.parse().ok()?,
            nonce: nonce.parse().ok()?,
        })
    }
}

/// The records from `next` on, each as its tick and body, that the directory's `incarnation` has left in its journal.
pub(super) fn recover<D: Disk>(
    disk: &mut D,
    incarnation: u64,
    next: u64,
) -> Result<Vec<(u64, Vec<u8>)>, OpenError> {
    let corrupt = |what| OpenError::Corrupt { file: MARKER.into(), offset: 0, what };
    let marker = Marker::parse(&disk.read(MARKER)?).ok_or_else(|| corrupt("wrong checksum"))?;
    // A later start has copied the records.
    if marker.incarnation < incarnation {
        return Ok(Vec::new());
    }
    let entries = disk.journal(&marker.journal)?;
    let (mut bytes, mut records) = (entries.0.get(&marker.token).map_or(&[][..], Vec::as_slice), Vec::new());
    while !bytes.is_empty() {
        let record =
            format::record(marker.nonce, bytes).ok_or_else(|| corrupt("it names another journal"))?;
        bytes = &bytes[format::RECORD + record.body.len()..];
        match record.index.cmp(&(next + records.len() as u64)) {
            std::cmp::Ordering::Less => {}
            std::cmp::Ordering::Equal => records.push((record.tick, record.body.to_vec())),
            std::cmp::Ordering::Greater => return Err(corrupt("the WAL ends before the journal's records")),
        }
    }
    Ok(records)
}

impl<D: Disk> Log<D> {
    /// Records that this incarnation's latest records may be only in the journal with this name, which has no spaces.
    pub fn attach(&mut self, journal: &str, token: Token) -> Result<(), LogError> {
        let text = format!("{journal} {token} {} {}", self.node_file.incarnation, self.nonce);
        let text = format!("{text} {}", crc32fast::hash(text.as_bytes()));
        self.guard(|log| replace_file(&mut log.disk, MARKER, text.as_bytes()))
    }

    /// Makes the data directory independent of the journal. All records in the journal must have been committed here.
    pub fn detach(&mut self) -> Result<(), LogError> {
        self.guard(|log| log.disk.remove(MARKER).and_then(|()| log.disk.sync_dir()))
    }
}
