//! The store as a deterministic state machine.
//!
//! A log command is a batch of [`Unit`]s from several clients, so one log slot (a round of messages and a disk write)
//! serves many Redis commands. The outcome holds the replies in RESP, which the RESP proxy only has to copy.
//!
//! Replicas never read a clock. Each batch carries a time that a majority of nodes has reached: the proxy learns it
//! from the nodes, and they refuse a later one. The store's time is the greatest seen so far.
//! A key expires when the store's time reaches its deadline, so an idle store frees memory only at the next command.
//!
//! If a majority's clocks are set back, expiry is delayed, and if they are set ahead, keys expire early. A TTL starts
//! when the proxy receives the command.
//!
//! # Differences from Redis 7.0
//! - `SET` also takes `IFEQ`, and `DELIFEQ` exists, as in Valkey. `APPEND` copies the whole value.
//! - The `SCAN` commands return each key that exists throughout the scan exactly once. Cursors never expire, and are
//!   valid at every node.
//! - `SRANDMEMBER` takes no negative count.
//! - `WATCH` may count a write that changes nothing, or fails with `-WRONGTYPE`, as a change. A key that is absent at
//!   both `WATCH` and `EXEC` counts as unchanged. A transaction does nothing if a key could not be watched.
//! - `INCRBYFLOAT` and `HINCRBYFLOAT` add exact decimals, truncated to 17 places, up to 1.7 × 10²¹. `inf` is rejected,
//!   and more than 38 digits may be.
//! - A pattern has at most 1024 bytes. `**` matches the empty key, and ranges compare unsigned bytes.
//! - A command with several errors may report another one. These inputs are rejected: a repeated `EX`, wrong options
//!   for an absent key, hexadecimal floats, cursors above 32 bits or with leading zeros, and escapes or quotes inside a
//!   word of an inline command.
//! - `EVAL` runs only the increment scripts of django-redis. Any other script with `INCRBY` closes the connection.
//! - A refused `SELECT` aborts its transaction, and data commands get `-ERR` until `SELECT 0` or `RESET`.
//! - `CLIENT` has `ID`, `GETNAME`, `SETNAME`, `SETINFO`, `NO-EVICT` and `NO-TOUCH`. `COMMAND` has `COUNT`, `INFO` and
//!   `LIST`, without `FILTERBY`. `CONFIG GET` knows `save` and `appendonly`. `INFO` has no counters.
//! - `HELLO`, `AUTH`, `SHARD`, `CLIENT SETNAME` and unknown subcommands are not allowed in a transaction.

use crate::commands::{self, Op};
use crate::decimal;
use crate::glob::fits;
use crate::resp::{REPLIES_BYTES, Replies, integer};
use anabranch::Bytes;
use anabranch::Data;
use anabranch::core::data::StableHasher;
use anabranch::core::machine::{Machine, PIECE, Pieces, whole};
use anabranch::core::tables::sorted::{Place, Rows, Sorted};
use anabranch::core::wire::{Reader, WireError, put_varint, varint_len};
use anabranch::memory::Memory;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::hint::black_box;
use std::iter::{from_fn, once};

/// A batch of Redis commands, which takes one log slot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Data)]
pub struct Command {
    /// The nodes' time when the batch was sent, in milliseconds since 1970.
    pub now: u64,
    /// The encoded [`Unit`]s, concatenated.
    pub batch: Bytes,
}

// Tables and events hash their rows. Hashing only the time and the length is enough: two batches rarely share both.
impl Hash for Command {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.now.hash(state);
        self.batch.len().hash(state);
    }
}

impl Command {
    /// Encodes a `Command` directly from `units`, without an intermediate copy.
    pub fn encoded<'a>(now: u64, units: impl Iterator<Item = &'a Unit> + Clone) -> Bytes {
        let length: usize = units.clone().map(Unit::length).sum();
        // The extra bytes are for two varints, and for what `put_varint` writes past the end of a number.
        let mut out = Vec::with_capacity(length + 32);
        put_varint(now, &mut out);
        put_varint(length as u64, &mut out);
        units.for_each(|unit| unit.write(&mut out));
        out.into()
    }
    /// Approximate memory use, in bytes.
    pub fn weight(&self) -> u64 {
        (size_of::<Command>() + self.batch.len()) as u64
    }
}

/// The result of executing a batch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Outcome {
    /// The replies to all units.
    pub replies: Bytes,
    /// For each unit, the offset in `replies` at which its replies end.
    pub ends: Vec<u64>,
}

impl Outcome {
    /// Whether this is a `BACKUPREAD` that failed because the replica lacks the snapshot. Another replica may have it.
    pub(crate) fn lacks_copy(&self) -> bool {
        self.replies.strip_prefix(b"-").is_some_and(|why| why.starts_with(NO_COPY.as_bytes()))
    }
}

/// Commands of one client that are executed consecutively.
#[derive(Clone, Debug, Default)]
pub struct Unit {
    /// Whether the client uses RESP3.
    pub resp3: bool,
    /// The number of commands.
    pub count: u64,
    /// The encoded commands.
    pub commands: Vec<u8>,
    /// Whether any of the commands is not [read-only](Op::reads).
    pub writes: bool,
    /// Whether the unit has a `BACKUPREAD` or `Memory`. It then gets its own batch, because other reads may need to go
    /// through the log.
    pub backup: bool,
    /// The shard that owns the commands' keys.
    pub shard: usize,
}

impl Unit {
    /// Adds a command.
    pub fn push(&mut self, op: Op, args: &[&[u8]]) {
        self.count += 1;
        self.writes |= !op.reads();
        self.backup |= matches!(op, Op::BackupRead | Op::Memory);
        commands::write(op, args, &mut self.commands);
    }
    /// The unit's encoded size in bytes.
    fn length(&self) -> usize {
        1 + varint_len(self.count) + self.commands.len()
    }
    /// Appends the encoded unit to `batch`.
    pub fn write(&self, batch: &mut Vec<u8>) {
        batch.push(u8::from(self.resp3));
        put_varint(self.count, batch);
        batch.extend_from_slice(&self.commands);
    }
}

/// Returns the sort position of a key, which is based on a hash that is the same on all replicas. A `SCAN` cursor is
/// such a hash, so it stays valid across insertions and deletions, and on every replica.
fn place(key: &[u8]) -> Place<'_> {
    let mut hasher = StableHasher::new(0);
    hasher.bytes(key);
    (hasher.finish() & u64::from(u32::MAX), key)
}

/// Copies bytes that will be stored, because a slice would keep its whole batch in memory.
fn own(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

#[derive(Clone, Debug)]
enum Value {
    Text(Bytes),
    Hash(Sorted<Bytes>),
    Set(Sorted<()>),
}

impl Value {
    fn kind(&self) -> &'static str {
        match self {
            Value::Text(_) => "string",
            Value::Hash(_) => "hash",
            Value::Set(_) => "set",
        }
    }
    /// The estimated memory use, without the key.
    fn weight(&self) -> i64 {
        match self {
            Value::Text(text) => text.len() as i64,
            Value::Hash(fields) => {
                COLLECTION_BYTES + fields.iter().map(|((_, name), value)| weight(name, value)).sum::<i64>()
            }
            Value::Set(members) => {
                COLLECTION_BYTES + members.iter().map(|((_, name), ())| weight(name, &[])).sum::<i64>()
            }
        }
    }
}

/// The estimated overhead of a row in a [`Sorted`], and of the root of a hash or set.
const ROW_BYTES: i64 = 150;
const COLLECTION_BYTES: i64 = 300;

/// The estimated memory use of a key, field, member or expiry time.
fn weight(name: &[u8], value: &[u8]) -> i64 {
    ROW_BYTES + (name.len() + value.len()) as i64
}

/// Writes a field, and adds the change in memory use to `weights`. Returns whether the field is new.
fn insert_field(fields: &mut Sorted<Bytes>, name: &[u8], value: Bytes, weights: &mut i64) -> bool {
    *weights += weight(name, &value);
    let old = fields.insert(place(name), value);
    *weights -= old.as_ref().map_or(0, |old| weight(name, old));
    old.is_none()
}

/// Removes members from a set, and returns their weight.
fn remove_members(set: &mut Sorted<()>, members: &[&[u8]]) -> i64 {
    members.iter().filter_map(|member| set.remove(place(member)).map(|()| weight(member, &[]))).sum()
}

#[derive(Clone, Debug)]
struct Entry {
    value: Value,
    /// Expiry time, in milliseconds since 1970; 0 if the key does not expire.
    due: u64,
    /// The value of the change counter at the key's last change. `WATCH` compares it.
    version: u64,
}

/// The state machine: all keys and their values.
#[derive(Clone, Debug, Default)]
pub struct KvStore {
    now: u64,
    changes: u64,
    keys: Sorted<Entry>,
    /// The estimated memory use of `keys` and `due`. No command in the log depends on it.
    weight: i64,
    /// The keys that expire, ordered by expiry time.
    due: Sorted<()>,
    /// Collects the rows of `due` while a snapshot loads. Sorting once at the end is faster than inserting each.
    loaded_due: Vec<(u64, Bytes, ())>,
    /// The shard's encoded [place in its store](crate::placement), or nothing.
    placement: Bytes,
    /// RNG state, seeded with the slot number for each batch.
    rng: u64,
    /// Snapshots for backups in progress. They are not saved with the state, so commands in the log must not depend on
    /// them.
    copies: Vec<BackupSnapshot>,
}

/// A snapshot of the keys at the start of a backup. It shares memory with the keys that have not changed since.
#[derive(Clone, Debug)]
struct BackupSnapshot {
    name: Bytes,
    /// When the snapshot is dropped.
    due: u64,
    head: Vec<u8>,
    keys: Sorted<Entry>,
}

/// At most `COPIES` backup snapshots are retained, each for at most `COPY_MS` after its last renewal.
const COPIES: usize = 4;
pub(crate) const COPY_MS: u64 = 60_000;

static NO_FIELDS: Sorted<Bytes> = Sorted::new();
static NO_MEMBERS: Sorted<()> = Sorted::new();

/// The error of a rejected command, in Redis' wording, which clients recognize.
type Refused = Cow<'static, str>;
type Done<T = ()> = Result<T, Refused>;

const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
const SYNTAX: &str = "ERR syntax error";
const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
const NOT_A_FLOAT: &str = "ERR value is not a valid float";
const NOT_POSITIVE: &str = "ERR value is out of range, must be positive";
const OVERFLOW: &str = "ERR increment or decrement would overflow";
const TOO_LONG: &str = "TRYAGAIN not done: the replies before it are too long; send fewer requests at a time";
const REPLY_DROPPED: &str = "ERR carried out, but the replies before it are too long for its own";
const LONG_PATTERN: &str = "ERR a pattern takes at most 1024 bytes here";
pub(crate) const NO_COPY: &str = "TRYAGAIN no replica within reach has the copy for this backup";
const MALFORMED: &str = "ERR malformed command";

/// The error message for a command with too few or too many arguments.
pub(crate) fn wrong_number(name: &str) -> String {
    format!("ERR wrong number of arguments for '{name}' command")
}

impl Machine for KvStore {
    type Command = Command;
    type Output = Outcome;

    fn apply(&mut self, slot: u64, command: &Command) -> Outcome {
        self.now = self.now.max(command.now);
        self.rng = slot;
        self.copies.retain(|copy| copy.due > self.now);
        self.expire();
        let mut ahead = self.ahead(&command.batch);
        each(&command.batch, |op, args, out| {
            ahead.step(&self.keys);
            self.run(op, args, out, false);
        })
    }

    /// Serves a read-only batch outside the log. Returns `None` if a key is due to expire, because expiry is decided in
    /// log order.
    fn ask(&self, command: &Command) -> Option<Outcome> {
        let is_due = self.due.first().is_some_and(|(due, _)| due <= command.now);
        let (mut reads, mut ahead) = (true, self.ahead(&command.batch));
        let outcome = each(&command.batch, |op, args, out| {
            ahead.step(&self.keys);
            // Backups are exempt, because they record each key's expiry time.
            reads &= op.reads()
                && (!is_due || matches!(op, Op::Backup | Op::BackupRead | Op::Placement | Op::Memory));
            if !reads {
                return;
            }
            let done = if op.has_unbounded_reply() && out.is_long() {
                Err(TOO_LONG.into())
            } else {
                self.read(op, args, out)
            };
            if let Err(why) = done {
                out.error(&why);
            }
        });
        reads.then_some(outcome)
    }

    /// Returns false for a well-formed batch with an unknown opcode, which must come from a newer RESP proxy.
    fn knows(command: &Command) -> bool {
        let later = || -> Result<bool, WireError> {
            let (mut input, mut later) = (Reader::new(&command.batch), false);
            while !input.is_empty() {
                input.byte()?;
                for _ in 0..input.varint()? {
                    later |= !commands::skip(&mut input)?;
                }
            }
            Ok(later)
        };
        later() != Ok(true)
    }

    fn save(&self) -> Bytes {
        whole(self.pieces())
    }

    fn pieces(&self) -> (usize, impl Pieces + use<>) {
        let mut head = self.head();
        if !self.placement.is_empty() {
            Row { key: self.placement.clone(), value: Saved::Placement, due: 0, version: 0 }
                .encode(&mut head);
        }
        let mut length = Length(head.len());
        self.keys.iter().for_each(|((_, key), entry)| entry.write(key, &mut length));
        let (keys, mut from) = (self.keys.clone(), 0);
        let piece = move || {
            let mut piece = Vec::with_capacity(PIECE.min(length.0));
            // Leaves headroom, because a row that exceeds the capacity reallocates the piece.
            from = write_rows(&keys, from, PIECE - PIECE / 8, &mut piece);
            (!piece.is_empty()).then(|| piece.into())
        };
        (length.0, once(head.into()).chain(from_fn(piece)))
    }

    fn load(image: &[u8]) -> Option<KvStore> {
        KvStore::default().load_rest(0, image)
    }

    fn load_some(&mut self, at: usize, bytes: &[u8]) -> usize {
        let mut input = Reader::new(bytes);
        if at == 0 {
            let Ok(head) = Data::decode(&mut input) else { return 0 };
            (self.now, self.changes) = head;
        }
        let mut after = input.clone();
        if at + bytes.len() - input.rest().len() == self.head().len()
            && let Ok(Row { key, value: Saved::Placement, .. }) = Row::decode(&mut after)
        {
            (self.placement, input) = (key, after);
        }
        let mut left = input.rest().len();
        self.keys.extend(from_fn(|| {
            let Row { key, value, due, version } = Row::decode(&mut input).ok()?;
            left = input.rest().len();
            if due != 0 {
                self.loaded_due.push((due, key.clone(), ()));
            }
            let value = value.into_value()?;
            self.weight += weight(&key, &[]) * (1 + i64::from(due != 0)) + value.weight();
            Some((place(&key).0, key, Entry { value, due, version }))
        }));
        bytes.len() - left
    }

    fn load_rest(mut self, at: usize, rest: &[u8]) -> Option<KvStore> {
        let taken = self.load_some(at, rest);
        self.loaded_due.sort_unstable();
        self.due.extend(std::mem::take(&mut self.loaded_due));
        (taken == rest.len() && at + taken > 0).then_some(self)
    }
}

/// Writes snapshot rows, starting at the hash `from`, until `out` has `enough` bytes. Returns the hash to continue
/// from.
fn write_rows(keys: &Sorted<Entry>, mut from: u64, enough: usize, out: &mut Vec<u8>) -> u64 {
    for ((number, key), entry) in prefetched(keys.rows_from(from)) {
        // Rows with the same hash must be in the same piece.
        if out.len() >= enough && number >= from {
            break;
        }
        entry.write(key, out);
        from = number + 1;
    }
    from
}

/// Yields `rows` unchanged, but prefetches their string values in groups, because these are scattered in memory.
fn prefetched<'a>(mut rows: Rows<'a, Entry>) -> impl Iterator<Item = ((u64, &'a Bytes), &'a Entry)> {
    let group = move || {
        let group: Vec<_> = rows.by_ref().take(Prefetcher::GROUP).collect();
        for (_, entry) in &group {
            if let Value::Text(text) = &entry.value {
                black_box((text.first().copied(), text.last().copied()));
            }
        }
        (!group.is_empty()).then_some(group)
    };
    from_fn(group).flatten()
}

/// A sink for snapshot rows.
trait Out {
    fn number(&mut self, n: u64);
    fn bytes(&mut self, bytes: &[u8]);
}

impl Out for Vec<u8> {
    fn number(&mut self, n: u64) {
        put_varint(n, self);
    }
    fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.extend_from_slice(bytes);
    }
}

/// A sink that only counts bytes.
#[derive(Clone, Copy)]
struct Length(usize);

impl Out for Length {
    fn number(&mut self, n: u64) {
        self.0 += varint_len(n);
    }
    fn bytes(&mut self, bytes: &[u8]) {
        self.0 += varint_len(bytes.len() as u64) + bytes.len();
    }
}

impl Entry {
    /// Writes the encoding of a [`Row`] without building one.
    fn write(&self, key: &[u8], out: &mut impl Out) {
        out.bytes(key);
        match &self.value {
            Value::Text(text) => {
                out.number(0);
                out.bytes(text);
            }
            Value::Hash(fields) => {
                out.number(1);
                out.number(fields.len() as u64);
                for ((_, field), value) in fields.iter() {
                    out.bytes(field);
                    out.bytes(value);
                }
            }
            Value::Set(members) => {
                out.number(2);
                out.number(members.len() as u64);
                members.iter().for_each(|((_, member), ())| out.bytes(member));
            }
        }
        out.number(self.due);
        out.number(self.version);
    }
}

/// Decodes the rows that follow a snapshot's header of two numbers. Stops after the first error.
pub(crate) fn rows(mut input: Reader<'_>) -> impl Iterator<Item = Result<Row, WireError>> {
    let mut sound = true;
    from_fn(move || {
        let row = (sound && !input.is_empty()).then(|| Row::decode(&mut input))?;
        sound = row.is_ok();
        Some(row)
    })
}

/// A key in a snapshot. Rows are sorted by [`place`], so equal stores have equal snapshots.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub(crate) struct Row {
    pub(crate) key: Bytes,
    pub(crate) value: Saved,
    pub(crate) due: u64,
    version: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub(crate) enum Saved {
    Text(Bytes),
    Hash(Vec<(Bytes, Bytes)>),
    Set(Vec<Bytes>),
    /// Not a key, but the shard's placement. Only the first row of a snapshot may be one, and no row of a backup.
    Placement,
}

impl Saved {
    fn into_value(self) -> Option<Value> {
        Some(match self {
            Saved::Text(text) => Value::Text(text),
            Saved::Hash(rows) => {
                Value::Hash(rows.into_iter().map(|(field, value)| (place(&field).0, field, value)).collect())
            }
            Saved::Set(rows) => {
                Value::Set(rows.into_iter().map(|member| (place(&member).0, member, ())).collect())
            }
            Saved::Placement => return None,
        })
    }
}

/// Calls `run` for each command of a batch. A malformed batch stops at the first decoding error, on all replicas alike.
fn each(batch: &[u8], mut run: impl FnMut(Op, &[&[u8]], &mut Replies)) -> Outcome {
    let (mut out, mut ends, mut args) = (Replies::default(), Vec::new(), Vec::new());
    let mut input = Reader::new(batch);
    while !input.is_empty() && unit(&mut input, &mut args, &mut out, &mut run).is_ok() {
        ends.push(out.bytes.len() as u64);
    }
    Outcome { replies: out.bytes.into(), ends }
}

fn unit<'a>(
    input: &mut Reader<'a>,
    args: &mut Vec<&'a [u8]>,
    out: &mut Replies,
    run: &mut impl FnMut(Op, &[&[u8]], &mut Replies),
) -> Result<(), WireError> {
    out.resp3 = input.byte()? != 0;
    for _ in 0..input.varint()? {
        let op = commands::read(input, args)?;
        run(op, args, out);
    }
    Ok(())
}

/// Up to this many keys fit in the CPU cache, and need no prefetching.
const CACHED_KEYS: usize = 20_000;

/// The hashes of the keys that will be accessed next, in order, for prefetching.
#[derive(Default)]
struct Prefetcher {
    numbers: Vec<u64>,
    used: usize,
}

impl Prefetcher {
    const GROUP: usize = 32;

    /// Call this before each access. It prefetches a group of keys when that group begins.
    fn step(&mut self, keys: &Sorted<Entry>) {
        if self.used.is_multiple_of(Prefetcher::GROUP)
            && let Some(group @ [_, _, ..]) =
                self.numbers.chunks(Prefetcher::GROUP).nth(self.used / Prefetcher::GROUP)
        {
            keys.prefetch(group);
        }
        self.used += 1;
    }
}

type Found<'a, V> = Vec<(&'a Bytes, &'a V)>;

/// The options of `SCAN`, `HSCAN` and `SSCAN`.
struct Filter<'a> {
    count: usize,
    pattern: Option<&'a [u8]>,
    kind: Option<Vec<u8>>,
}

impl Filter<'_> {
    fn new<'a>(options: &[&'a [u8]], of_keys: bool) -> Done<Filter<'a>> {
        let mut filter = Filter { count: 10, pattern: None, kind: None };
        for option in options.chunks(2) {
            let [name, value] = option else { return Err(SYNTAX.into()) };
            match name.to_ascii_uppercase().as_slice() {
                b"MATCH" => filter.pattern = Some(checked(value)?),
                b"COUNT" => match integer(value) {
                    Some(n @ 1..) => filter.count = n as usize,
                    Some(_) => return Err(SYNTAX.into()),
                    None => return Err(NOT_AN_INTEGER.into()),
                },
                b"TYPE" if of_keys => filter.kind = Some(value.to_ascii_lowercase()),
                _ => return Err(SYNTAX.into()),
            }
        }
        Ok(filter)
    }
    /// Returns some rows from `cursor` on, and the next cursor. A row that exists throughout a scan is returned exactly
    /// once.
    fn scan<'a, V: Clone>(&self, dict: &'a Sorted<V>, cursor: &[u8]) -> Done<(u64, Found<'a, V>)> {
        let cursor = integer(cursor).and_then(|n| u32::try_from(n).ok()).ok_or("ERR invalid cursor")?;
        let (mut found, mut seen, mut last) = (Vec::new(), 0, u64::from(cursor));
        for ((hash, key), value) in dict.rows_from(last) {
            // Rows with the same hash share a cursor, so they must be returned together.
            if seen >= self.count && hash != last {
                return Ok((hash, found));
            }
            (seen, last) = (seen + 1, hash);
            if self.pattern.is_none_or(|pattern| fits(pattern, key)) {
                found.push((key, value));
            }
        }
        Ok((0, found))
    }
}

/// Limits a pattern's length. Matching can cost the pattern's length times the size of all keys, and blocks all
/// clients.
fn checked(pattern: &[u8]) -> Done<&[u8]> {
    if pattern.len() <= 1024 { Ok(pattern) } else { Err(LONG_PATTERN.into()) }
}

/// Writes the reply to `MGET` or `HMGET`. The size needs a limit, because a request can name one long value many times.
fn named<'a>(out: &mut Replies, values: impl Iterator<Item = Option<&'a Bytes>>) -> Done {
    let values: Vec<Option<&Bytes>> = values.collect();
    if values.iter().flatten().map(|value| value.len()).sum::<usize>() > REPLIES_BYTES {
        return Err("ERR the reply would be longer than 64 MiB: ask for fewer at a time".into());
    }
    out.array(values.len());
    values.into_iter().for_each(|value| out.maybe(value));
    Ok(())
}

/// Writes the start of a scan's reply. The caller appends the items.
fn scanned(out: &mut Replies, next: u64, items: usize) {
    out.array(2);
    out.bulk(next.to_string().as_bytes());
    out.array(items);
}

/// Returns the next pseudorandom number, which is the same on all replicas (Steele, Lea, Flood: *Fast splittable
/// pseudorandom number generators*, OOPSLA 2014).
fn next_random(rng: &mut u64) -> u64 {
    *rng = rng.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (*rng ^ *rng >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ z >> 31
}

/// Yields all names in random order. This is a lazy Fisher-Yates shuffle that stores only the swapped positions.
fn shuffled<V>(dict: &Sorted<V>, mut rng: u64) -> impl Iterator<Item = &Bytes> {
    let mut moved = BTreeMap::new();
    (0..dict.len()).rev().filter_map(move |last| {
        let at = (next_random(&mut rng) % (last as u64 + 1)) as usize;
        let spare = moved.remove(&last).unwrap_or(last);
        dict.nth(if at == last { spare } else { moved.insert(at, spare).unwrap_or(at) })
    })
}

/// Removes and returns a random member.
fn pop(op: Op, members: &mut Sorted<()>, rng: u64) -> Option<Bytes> {
    let member = match op {
        Op::SPopByHash => {
            members.rows_from(rng & u64::from(u32::MAX)).chain(members.iter()).next()?.0.1.clone()
        }
        _ => shuffled(members, rng).next()?.clone(),
    };
    members.remove(place(&member));
    Some(member)
}

fn natural(text: &[u8]) -> Done<u64> {
    Ok(integer(text).and_then(|n| u64::try_from(n).ok()).ok_or(NOT_POSITIVE)?)
}

/// Treats an absent key as an empty string.
fn bytes(text: Option<&Bytes>) -> &[u8] {
    match text {
        Some(text) => text,
        None => &[],
    }
}

/// The byte range that `GETRANGE` selects. Both ends are inclusive, and negative indices count from the end.
fn range(len: usize, start: i64, end: i64) -> std::ops::Range<usize> {
    let len = len as i64;
    let from_front = |n: i64| if n < 0 { n.saturating_add(len).max(0) } else { n };
    if (start < 0 && end < 0 && start > end) || len == 0 {
        return 0..0;
    }
    let (start, end) = (from_front(start), from_front(end).min(len - 1));
    if start > end { 0..0 } else { start as usize..end as usize + 1 }
}

impl KvStore {
    /// The number of keys.
    pub fn len(&self) -> usize {
        self.keys.len()
    }
    /// Whether the store has no keys.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The estimated memory use of the keys and values, in bytes.
    pub fn data_bytes(&self) -> u64 {
        self.weight.max(0) as u64
    }

    /// Encodes the snapshot header: the time and the change counter.
    fn head(&self) -> Vec<u8> {
        let mut head = Vec::new();
        (self.now, self.changes).encode(&mut head);
        head
    }

    /// Prepares to prefetch the first argument of each command, which is nearly always its key.
    fn ahead(&self, batch: &[u8]) -> Prefetcher {
        let mut ahead = Prefetcher::default();
        if self.len() > CACHED_KEYS {
            each(batch, |_, args, _| ahead.numbers.push(args.first().map_or(0, |key| place(key).0)));
        }
        ahead
    }

    /// Executes a command, and writes its reply or error. In a transaction (`within`), a command takes effect even if
    /// its reply is too long to send, and the error does not invite a retry.
    fn run(&mut self, op: Op, args: &[&[u8]], out: &mut Replies, within: bool) {
        let done = match op {
            Op::GetEx | Op::SPop | Op::SPopByHash if within && out.is_long() => {
                self.execute(op, args, &mut Replies::default()).and(Err(TOO_LONG.into()))
            }
            _ if op.has_unbounded_reply() && out.is_long() => Err(TOO_LONG.into()),
            _ => self.execute(op, args, out),
        };
        if let Err(why) = done {
            out.error(if within && why == TOO_LONG { REPLY_DROPPED } else { &why });
        }
        self.expire();
    }

    /// Removes the expired keys.
    fn expire(&mut self) {
        while let Some((due, key)) = self.due.first()
            && due <= self.now
        {
            let key = key.clone();
            self.remove(&key);
            // `remove` has already done this, unless a snapshot was corrupt. The loop must end in that case too.
            self.due.remove((due, &key));
        }
    }

    fn entry(&self, key: &[u8]) -> Option<&Entry> {
        self.keys.get(place(key))
    }
    fn text(&self, key: &[u8]) -> Done<Option<&Bytes>> {
        match self.entry(key).map(|entry| &entry.value) {
            None => Ok(None),
            Some(Value::Text(text)) => Ok(Some(text)),
            Some(_) => Err(WRONG_TYPE.into()),
        }
    }
    fn fields(&self, key: &[u8]) -> Done<&Sorted<Bytes>> {
        match self.entry(key).map(|entry| &entry.value) {
            None => Ok(&NO_FIELDS),
            Some(Value::Hash(fields)) => Ok(fields),
            Some(_) => Err(WRONG_TYPE.into()),
        }
    }
    fn members(&self, key: &[u8]) -> Done<&Sorted<()>> {
        match self.entry(key).map(|entry| &entry.value) {
            None => Ok(&NO_MEMBERS),
            Some(Value::Set(members)) => Ok(members),
            Some(_) => Err(WRONG_TYPE.into()),
        }
    }

    /// Writes a key, and replaces any previous value.
    fn put(&mut self, key: &[u8], value: Value, due: u64) {
        self.weight += value.weight();
        self.attach(key, value, due);
    }
    /// Like `put`, for a value whose weight is already counted. Weighing a hash or set takes linear time.
    fn attach(&mut self, key: &[u8], value: Value, due: u64) {
        self.changes += 1;
        let old = self.keys.insert(place(key), Entry { value, due, version: self.changes });
        self.weight += old.as_ref().map_or(weight(key, &[]), |old| -old.value.weight());
        self.reschedule(key, old.map_or(0, |old| old.due), due);
    }
    fn put_text(&mut self, key: &[u8], text: &[u8], due: u64) {
        self.put(key, Value::Text(own(text)), due);
    }
    fn put_texts(&mut self, pairs: &[&[u8]]) {
        let mut ahead = Prefetcher::default();
        if self.len() > CACHED_KEYS {
            ahead.numbers.extend(pairs.chunks(2).map(|pair| place(pair[0]).0));
        }
        for pair in pairs.chunks(2) {
            ahead.step(&self.keys);
            self.put_text(pair[0], pair[1], 0);
        }
    }
    /// Writes a string, and keeps the key's expiry time.
    fn change_text(&mut self, key: &[u8], text: Bytes) {
        let due = self.entry(key).map_or(0, |entry| entry.due);
        self.put(key, Value::Text(text), due);
    }
    fn remove(&mut self, key: &[u8]) -> Option<Entry> {
        let old = self.detach(key)?;
        self.weight -= old.value.weight();
        Some(old)
    }
    /// Like `remove`, but the value's weight stays counted.
    fn detach(&mut self, key: &[u8]) -> Option<Entry> {
        let old = self.keys.remove(place(key))?;
        self.weight -= weight(key, &[]);
        self.changes += 1;
        self.reschedule(key, old.due, 0);
        Some(old)
    }
    fn reschedule(&mut self, key: &[u8], old: u64, due: u64) {
        if old == due {
            return;
        }
        self.weight += weight(key, &[]) * (i64::from(due != 0) - i64::from(old != 0));
        if old != 0 {
            self.due.remove((old, key));
        }
        if due != 0 {
            self.due.insert((due, key), ());
        }
    }
    /// Sets the expiry time of an existing key.
    fn set_due(&mut self, key: &[u8], due: u64) {
        let Some(entry) = self.keys.get_mut(place(key)) else { return };
        self.changes += 1;
        entry.version = self.changes;
        let old = std::mem::replace(&mut entry.due, due);
        self.reschedule(key, old, due);
    }

    /// Returns a key's value for modification, inserting `empty` if it is absent. The caller must remove a value left
    /// empty.
    fn open(&mut self, key: &[u8], empty: Value) -> &mut Value {
        if self.entry(key).is_none() {
            self.weight += weight(key, &[]) + empty.weight();
            self.keys.insert(place(key), Entry { value: empty, due: 0, version: 0 });
        }
        self.changes += 1;
        let entry = self.keys.get_mut(place(key)).expect("it is there by now");
        entry.version = self.changes;
        &mut entry.value
    }
    fn open_hash(&mut self, key: &[u8]) -> Done<&mut Sorted<Bytes>> {
        match self.open(key, Value::Hash(Sorted::new())) {
            Value::Hash(fields) => Ok(fields),
            _ => Err(WRONG_TYPE.into()),
        }
    }
    fn open_set(&mut self, key: &[u8]) -> Done<&mut Sorted<()>> {
        match self.open(key, Value::Set(Sorted::new())) {
            Value::Set(members) => Ok(members),
            _ => Err(WRONG_TYPE.into()),
        }
    }

    fn set_field(&mut self, key: &[u8], field: &[u8], value: Bytes) -> Done<bool> {
        let mut change = 0;
        let is_new = insert_field(self.open_hash(key)?, field, value, &mut change);
        self.weight += change;
        Ok(is_new)
    }
    /// Returns how many of the members are new.
    fn add_members(&mut self, key: &[u8], members: &[&[u8]]) -> Done<usize> {
        let set = self.open_set(key)?;
        let new = members.iter().filter(|member| set.insert(place(member), ()).is_none());
        let (count, added) = new.fold((0, 0), |(count, sum), member| (count + 1, sum + weight(member, &[])));
        self.weight += added;
        Ok(count)
    }
    /// Adds `changes` to the change counter, and updates the key's version. Each field or member must count as one
    /// change, because existing logs contain versions that were computed this way.
    fn count_changes(&mut self, key: &[u8], changes: usize) {
        if changes > 0
            && let Some(entry) = self.keys.get_mut(place(key))
        {
            self.changes += changes as u64;
            entry.version = self.changes;
        }
    }
    /// Lets `take` remove members from a set and report their weight. Returns how many it removed. Looks up the key
    /// once, since it may be long.
    fn shrink(&mut self, key: &[u8], take: impl FnOnce(&mut Sorted<()>, &mut u64) -> i64) -> Done<usize> {
        let members = match self.keys.get_mut(place(key)).map(|entry| &mut entry.value) {
            Some(Value::Set(members)) => members,
            Some(_) => return Err(WRONG_TYPE.into()),
            None => &mut Sorted::new(),
        };
        let before = members.len();
        self.weight -= take(members, &mut self.rng);
        let left = members.len();
        self.count_changes(key, before - left);
        if left == 0 {
            self.remove(key);
        }
        Ok(before - left)
    }
    /// The union, intersection or difference of sets.
    fn combine(&self, op: Op, keys: &[&[u8]]) -> Done<Sorted<()>> {
        // Deduplicates all keys but the first, because `SDIFF` may subtract the first set from itself.
        let others: BTreeSet<&&[u8]> = keys.iter().skip(1).collect();
        let keys = keys.first().into_iter().chain(others);
        let sets = keys.map(|key| self.members(key)).collect::<Done<Vec<&Sorted<()>>>>()?;
        let mut found = Sorted::new();
        let union = matches!(op, Op::SUnion | Op::SUnionStore);
        let sources = if union { sets.len() } else { 1 };
        for ((hash, member), ()) in sets.iter().take(sources).flat_map(|set| set.iter()) {
            let (place, mut others) = ((hash, &member[..]), sets.iter().skip(1));
            let included = match op {
                _ if union => true,
                Op::SInter | Op::SInterStore => others.all(|other| other.get(place).is_some()),
                _ => others.all(|other| other.get(place).is_none()),
            };
            if included {
                found.insert_shared((hash, member), ());
            }
        }
        Ok(found)
    }
    /// Converts a time argument to milliseconds since 1970. `EX` and `PX` are relative to now; `EXAT` and `PXAT` are
    /// absolute.
    fn moment(&self, op: Op, unit: &[u8], time: &[u8]) -> Done<i64> {
        let now = i64::try_from(self.now).unwrap_or(i64::MAX);
        let (scale, from) = match unit {
            b"EX" => (1000, now),
            b"PX" => (1, now),
            b"EXAT" => (1000, 0),
            b"PXAT" => (1, 0),
            _ => return Err(SYNTAX.into()),
        };
        let time = integer(time).ok_or(NOT_AN_INTEGER)?;
        let moment = time.checked_mul(scale).and_then(|time| time.checked_add(from));
        moment.ok_or_else(|| invalid_time(op))
    }
    /// Like `moment`, but rejects an argument that is not positive.
    fn end(&self, op: Op, unit: &[u8], time: &[u8]) -> Done<u64> {
        let moment = self.moment(op, unit, time)?;
        if integer(time).is_some_and(|time| time > 0) { Ok(moment as u64) } else { Err(invalid_time(op)) }
    }

    fn set(&mut self, key: &[u8], value: &[u8], options: &[&[u8]], out: &mut Replies) -> Done {
        enum When<'a> {
            Always,
            Absent,
            Present,
            Equal(&'a [u8]),
        }
        let (mut when, mut get, mut keep, mut due) = (When::Always, false, false, None);
        let mut rest = options.iter();
        while let Some(option) = rest.next() {
            let free = matches!(when, When::Always);
            match option.to_ascii_uppercase().as_slice() {
                b"NX" if free || matches!(when, When::Absent) => when = When::Absent,
                b"XX" if free || matches!(when, When::Present) => when = When::Present,
                b"IFEQ" if free => when = When::Equal(rest.next().ok_or(SYNTAX)?),
                b"GET" => get = true,
                b"KEEPTTL" if due.is_none() => keep = true,
                unit if due.is_none() && !keep => {
                    due = Some(self.end(Op::Set, unit, rest.next().ok_or(SYNTAX)?)?);
                }
                _ => return Err(SYNTAX.into()),
            }
        }
        let done = match when {
            When::Always => true,
            When::Absent => self.entry(key).is_none(),
            When::Present => self.entry(key).is_some(),
            When::Equal(expected) => self.text(key)?.is_some_and(|text| text == expected),
        };
        if keep {
            due = self.entry(key).map(|old| old.due);
        }
        if get && !done && out.is_long() {
            return Err(TOO_LONG.into());
        }
        if get {
            out.maybe(self.text(key)?);
        } else if done {
            out.ok();
        } else {
            out.null();
        }
        if done {
            self.put_text(key, value, due.unwrap_or(0));
        }
        Ok(())
    }

    fn add(&mut self, key: &[u8], by: i64) -> Done<i64> {
        let old = self.text(key)?.map_or(Some(0), |text| integer(text)).ok_or(NOT_AN_INTEGER)?;
        let sum = old.checked_add(by).ok_or(OVERFLOW)?;
        self.change_text(key, sum.to_string().into());
        Ok(sum)
    }

    fn expire_at(&mut self, key: &[u8], moment: i64, options: &[&[u8]]) -> Done<bool> {
        let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
        for option in options {
            match option.to_ascii_uppercase().as_slice() {
                b"NX" => nx = true,
                b"XX" => xx = true,
                b"GT" => gt = true,
                b"LT" => lt = true,
                _ => {
                    return Err(format!("ERR Unsupported option {}", String::from_utf8_lossy(option)).into());
                }
            }
        }
        if nx && (xx || gt || lt) {
            return Err("ERR NX and XX, GT or LT options at the same time are not compatible".into());
        }
        if gt && lt {
            return Err("ERR GT and LT options at the same time are not compatible".into());
        }
        let Some(entry) = self.entry(key) else { return Ok(false) };
        // 0 means "never", so earlier times are clamped to 1. The key then expires with this command.
        let due = u64::try_from(moment).unwrap_or(0).max(1);
        let never = entry.due == 0;
        let old = if never { u64::MAX } else { entry.due };
        if (nx && !never) || (xx && never) || (gt && due <= old) || (lt && due >= old) {
            return Ok(false);
        }
        self.set_due(key, due);
        Ok(true)
    }

    /// The version that `WATCH` records for a key; 0 if the key is absent.
    fn version(&self, key: &[u8]) -> u64 {
        self.entry(key).map_or(0, |entry| entry.version)
    }

    /// Executes a transaction, unless a watched key has changed.
    fn transact(&mut self, watched: &[u8], commands: &[&[u8]], out: &mut Replies) -> Done {
        let watched = Vec::<(Bytes, u64)>::decode_all(watched).map_err(|_| MALFORMED)?;
        if watched.iter().any(|(key, version)| self.version(key) != *version) {
            out.null_array();
            return Ok(());
        }
        out.array(commands.len());
        let mut args = Vec::new();
        for command in commands {
            match commands::read(&mut Reader::new(command), &mut args) {
                Ok(op) if !matches!(op, Op::Exec | Op::Versions) => self.run(op, &args, out, true),
                _ => out.error(MALFORMED),
            }
        }
        Ok(())
    }

    /// Executes one command. Either writes a reply, or returns an error without any effect.
    fn execute(&mut self, op: Op, args: &[&[u8]], out: &mut Replies) -> Done {
        match (op, args) {
            (Op::BackupStart, [name]) => {
                let due = self.now.saturating_add(COPY_MS);
                self.copies.retain(|copy| copy.name != *name);
                self.copies.insert(
                    0,
                    BackupSnapshot { name: own(name), due, head: self.head(), keys: self.keys.clone() },
                );
                self.copies.truncate(COPIES);
                out.ok();
            }
            (Op::BackupKeep, [name, ms]) => {
                let due = self.now.saturating_add(natural(ms)?.min(COPY_MS));
                self.copies.iter_mut().filter(|copy| copy.name == *name).for_each(|copy| copy.due = due);
                self.copies.retain(|copy| copy.due > self.now);
                out.ok();
            }
            (Op::BackupRead, _) => return Err("TRYAGAIN not done: send BACKUPREAD by itself".into()),
            // The reply differs between replicas, so only `ask` gives it.
            (Op::Memory, _) => return Err(MALFORMED.into()),
            _ if op.reads() => self.read(op, args, out)?,
            (Op::Exec, [watched, commands @ ..]) => self.transact(watched, commands, out)?,
            (Op::Set, [key, value]) => {
                self.put_text(key, value, 0);
                out.ok();
            }
            (Op::Set, [key, value, options @ ..]) => self.set(key, value, options, out)?,
            (Op::SetNx, [key, value]) => {
                let free = self.entry(key).is_none();
                if free {
                    self.put_text(key, value, 0);
                }
                out.int(free.into());
            }
            (Op::SetEx | Op::PSetEx, [key, time, value]) => {
                let unit: &[u8] = if op == Op::SetEx { b"EX" } else { b"PX" };
                let due = self.end(op, unit, time)?;
                self.put_text(key, value, due);
                out.ok();
            }
            (Op::GetSet, [key, value]) => {
                out.maybe(self.text(key)?);
                self.put_text(key, value, 0);
            }
            (Op::GetDel, [key]) => {
                out.maybe(self.text(key)?);
                self.remove(key);
            }
            (Op::GetEx, [key, options @ ..]) => {
                let due = match options {
                    [] => None,
                    [word] if word.eq_ignore_ascii_case(b"PERSIST") => Some(0),
                    [unit, time] => Some(self.end(op, &unit.to_ascii_uppercase(), time)?),
                    _ => return Err(SYNTAX.into()),
                };
                out.maybe(self.text(key)?);
                if let Some(due) = due {
                    self.set_due(key, due);
                }
            }
            (Op::MSet, pairs) if pairs.len() % 2 == 0 => {
                self.put_texts(pairs);
                out.ok();
            }
            (Op::MSetNx, pairs) if pairs.len() % 2 == 0 => {
                let free = pairs.chunks(2).all(|pair| self.entry(pair[0]).is_none());
                if free {
                    self.put_texts(pairs);
                }
                out.int(free.into());
            }
            (Op::Incr, [key]) => out.int(self.add(key, 1)?),
            (Op::Decr, [key]) => out.int(self.add(key, -1)?),
            (Op::IncrBy, [key, by]) => out.int(self.add(key, integer(by).ok_or(NOT_AN_INTEGER)?)?),
            (Op::DecrBy, [key, by]) => {
                let by =
                    integer(by).ok_or(NOT_AN_INTEGER)?.checked_neg().ok_or("ERR decrement would overflow")?;
                out.int(self.add(key, by)?);
            }
            (Op::IncrByFloat, [key, by]) => {
                let old = self.text(key)?.map_or(Some(0), |text| decimal::parse(text)).ok_or(NOT_A_FLOAT)?;
                let sum = old.checked_add(decimal::parse(by).ok_or(NOT_A_FLOAT)?).ok_or(OVERFLOW)?;
                let sum = Bytes::from(decimal::print(sum));
                out.bulk(&sum);
                self.change_text(key, sum);
            }
            (Op::Append, [key, more]) => {
                let text = [bytes(self.text(key)?), more].concat();
                out.count(text.len());
                self.change_text(key, text.into());
            }
            (Op::Del | Op::Unlink, keys) => {
                out.count(keys.iter().filter(|key| self.remove(key).is_some()).count());
            }
            (Op::DelIfEq, [key, expected]) => {
                let equal = self.text(key)?.is_some_and(|text| text == expected);
                if equal {
                    self.remove(key);
                }
                out.int(equal.into());
            }
            (Op::Rename, [from, to]) => {
                let entry = self.detach(from).ok_or("ERR no such key")?;
                self.attach(to, entry.value, entry.due);
                out.ok();
            }
            (Op::RenameNx, [from, to]) => {
                self.entry(from).ok_or("ERR no such key")?;
                let free = self.entry(to).is_none();
                if free && let Some(entry) = self.detach(from) {
                    self.attach(to, entry.value, entry.due);
                }
                out.int(free.into());
            }
            (Op::RandomKey, []) => {
                let rng = next_random(&mut self.rng);
                out.maybe(shuffled(&self.keys, rng).next());
            }
            (Op::FlushDb | Op::FlushAll, options) => {
                let known =
                    |word: &&[u8]| word.eq_ignore_ascii_case(b"SYNC") || word.eq_ignore_ascii_case(b"ASYNC");
                if options.len() > 1 || !options.iter().all(known) {
                    return Err(SYNTAX.into());
                }
                self.keys = Sorted::new();
                self.due = Sorted::new();
                self.weight = 0;
                out.ok();
            }
            (Op::Place, [expected, new]) => {
                if self.placement == *expected {
                    self.placement = own(new);
                }
                self.read(Op::Placement, &[], out)?;
            }
            (Op::IncrByIfExists, [key, _]) if self.entry(key).is_none() => out.null(),
            (Op::IncrByIfExists, _) => self.execute(Op::IncrBy, args, out)?,
            (Op::Time, []) => {
                out.array(2);
                out.bulk((self.now / 1000).to_string().as_bytes());
                // In microseconds.
                out.bulk((self.now % 1000 * 1000).to_string().as_bytes());
            }
            (Op::Ttl | Op::PTtl, [key]) => out.int(match self.entry(key) {
                None => -2,
                Some(Entry { due: 0, .. }) => -1,
                Some(Entry { due, .. }) => in_unit((due - self.now) as i64, op == Op::PTtl),
            }),
            (Op::Expire | Op::PExpire | Op::ExpireAt | Op::PExpireAt, [key, time, options @ ..]) => {
                let unit: &[u8] = match op {
                    Op::Expire => b"EX",
                    Op::PExpire => b"PX",
                    Op::ExpireAt => b"EXAT",
                    _ => b"PXAT",
                };
                let moment = self.moment(op, unit, time)?;
                out.int(self.expire_at(key, moment, options)?.into());
            }
            (Op::Persist, [key]) => {
                let expires = self.entry(key).is_some_and(|entry| entry.due != 0);
                if expires {
                    self.set_due(key, 0);
                }
                out.int(expires.into());
            }
            (Op::HSet | Op::HMSet, [key, pairs @ ..]) if pairs.len() % 2 == 0 && !pairs.is_empty() => {
                let (fields, mut change) = (self.open_hash(key)?, 0);
                let added = pairs
                    .chunks(2)
                    .filter(|pair| insert_field(fields, pair[0], own(pair[1]), &mut change))
                    .count();
                self.weight += change;
                self.count_changes(key, pairs.len() / 2 - 1);
                if op == Op::HSet { out.count(added) } else { out.ok() }
            }
            (Op::HSetNx, [key, field, value]) => {
                let free = self.fields(key)?.get(place(field)).is_none();
                if free {
                    self.set_field(key, field, own(value))?;
                }
                out.int(free.into());
            }
            (Op::HDel, [key, names @ ..]) => {
                let mut gone = 0;
                if !self.fields(key)?.is_empty() {
                    let fields = self.open_hash(key)?;
                    let mut freed = 0;
                    for name in names {
                        if let Some(value) = fields.remove(place(name)) {
                            gone += 1;
                            freed += weight(name, &value);
                        }
                    }
                    if fields.is_empty() {
                        self.remove(key);
                    }
                    self.weight -= freed;
                }
                out.count(gone);
            }
            (Op::HIncrBy, [key, field, by]) => {
                let by = integer(by).ok_or(NOT_AN_INTEGER)?;
                let old = self.fields(key)?.get(place(field)).map_or(Some(0), |value| integer(value));
                let sum = old.ok_or("ERR hash value is not an integer")?.checked_add(by).ok_or(OVERFLOW)?;
                self.set_field(key, field, sum.to_string().into())?;
                out.int(sum);
            }
            (Op::HIncrByFloat, [key, field, by]) => {
                let by = decimal::parse(by).ok_or(NOT_A_FLOAT)?;
                let old = self.fields(key)?.get(place(field)).map_or(Some(0), |value| decimal::parse(value));
                let sum = old.ok_or("ERR hash value is not a float")?.checked_add(by).ok_or(OVERFLOW)?;
                let sum = Bytes::from(decimal::print(sum));
                out.bulk(&sum);
                self.set_field(key, field, sum)?;
            }
            (Op::SAdd, [key, members @ ..]) if !members.is_empty() => {
                out.count(self.add_members(key, members)?);
                self.count_changes(key, members.len() - 1);
            }
            (Op::SRem, [key, members @ ..]) => {
                out.count(self.shrink(key, |set, _| remove_members(set, members))?);
            }
            (Op::SPop | Op::SPopByHash, [key]) => {
                let rng = next_random(&mut self.rng);
                self.shrink(key, |set, _| {
                    let member = pop(op, set, rng);
                    out.maybe(member.as_ref());
                    member.map_or(0, |member| weight(&member, &[]))
                })?;
            }
            (Op::SPop | Op::SPopByHash, [key, count]) => {
                let (count, mut popped) = (natural(count)? as usize, Vec::<Bytes>::new());
                self.shrink(key, |set, rng| {
                    popped.extend(from_fn(|| pop(op, set, next_random(rng))).take(count));
                    popped.iter().map(|member| weight(member, &[])).sum()
                })?;
                out.set(popped.len());
                popped.iter().for_each(|member| out.bulk(member));
            }
            (Op::SRandMember, [key]) => {
                let rng = next_random(&mut self.rng);
                out.maybe(shuffled(self.members(key)?, rng).next());
            }
            (Op::SRandMember, [key, count]) => {
                let count = natural(count)? as usize;
                let rng = next_random(&mut self.rng);
                let members = self.members(key)?;
                out.array(count.min(members.len()));
                shuffled(members, rng).take(count).for_each(|member| out.bulk(member));
            }
            (Op::SMove, [from, to, member]) => {
                let there = self.members(from)?.get(place(member)).is_some();
                if self.entry(from).is_some() {
                    self.members(to)?;
                }
                if there && from != to {
                    self.shrink(from, |set, _| remove_members(set, &[*member]))?;
                    self.add_members(to, &[*member])?;
                }
                out.int(there.into());
            }
            (Op::SUnionStore | Op::SInterStore | Op::SDiffStore, [to, keys @ ..]) => {
                let found = self.combine(op, keys)?;
                out.count(found.len());
                self.remove(to);
                if !found.is_empty() {
                    self.put(to, Value::Set(found), 0);
                }
            }
            _ => return Err(wrong_number(&op.name()).into()),
        }
        Ok(())
    }

    /// Like `execute`, for a [read-only](Op::reads) command.
    fn read(&self, op: Op, args: &[&[u8]], out: &mut Replies) -> Done {
        match (op, args) {
            (Op::Versions, keys) => keys.iter().for_each(|key| put_varint(self.version(key), &mut out.bytes)),
            // A reply that the RESP proxy computed, inserted at its position in a transaction.
            (Op::Reply, [reply]) => out.bytes.extend_from_slice(reply),
            (Op::Get, [key]) => out.maybe(self.text(key)?),
            (Op::MGet, keys) => named(out, keys.iter().map(|key| self.text(key).unwrap_or(None)))?,
            (Op::StrLen, [key]) => out.count(self.text(key)?.map_or(0, |text| text.len())),
            (Op::GetRange | Op::SubStr, [key, start, end]) => {
                let (start, end) = integer(start).zip(integer(end)).ok_or(NOT_AN_INTEGER)?;
                let text = bytes(self.text(key)?);
                out.bulk(&text[range(text.len(), start, end)]);
            }
            (Op::Exists | Op::Touch, keys) => {
                out.count(keys.iter().filter(|key| self.entry(key).is_some()).count());
            }
            (Op::ExpireTime | Op::PExpireTime, [key]) => out.int(match self.entry(key) {
                None => -2,
                Some(Entry { due: 0, .. }) => -1,
                Some(Entry { due, .. }) => in_unit(*due as i64, op == Op::PExpireTime),
            }),
            (Op::Type, [key]) => out.simple(self.entry(key).map_or("none", |entry| entry.value.kind())),
            (Op::Keys, [pattern]) => {
                let keys = self.keys.iter().map(|((_, key), _)| key);
                let pattern = checked(pattern)?;
                let found: Vec<&Bytes> = keys.filter(|key| fits(pattern, key)).collect();
                out.array(found.len());
                found.iter().for_each(|key| out.bulk(key));
            }
            (Op::Scan, [cursor, options @ ..]) => {
                let filter = Filter::new(options, true)?;
                let (next, mut found) = filter.scan(&self.keys, cursor)?;
                if let Some(kind) = &filter.kind {
                    found.retain(|(_, entry)| entry.value.kind().as_bytes() == kind);
                }
                scanned(out, next, found.len());
                found.iter().for_each(|(key, _)| out.bulk(key));
            }
            (Op::Backup, []) => out.bulk(&self.save()),
            (Op::BackupRead, [name, cursor]) => {
                let copy = self.copies.iter().find(|copy| copy.name == *name).ok_or(NO_COPY)?;
                let from = natural(cursor)?;
                let mut piece = if from == 0 { copy.head.clone() } else { Vec::new() };
                let next = write_rows(&copy.keys, from, 4 * PIECE, &mut piece);
                out.array(2);
                out.int(if next == from { 0 } else { next as i64 });
                out.bulk(&piece);
            }
            (Op::Placement, []) => {
                let slots = self.keys.iter().take(1000).map(|((_, key), _)| crate::slot::slot(key) as u64);
                (self.placement.clone(), Vec::from_iter(BTreeSet::from_iter(slots))).encode(&mut out.bytes);
            }
            (Op::Memory, []) => {
                let (host, process) = Memory::latest().lowest_limits();
                (self.data_bytes(), host, process).encode(&mut out.bytes);
            }
            (Op::DbSize, []) => out.count(self.keys.len()),
            (Op::HGet, [key, field]) => out.maybe(self.fields(key)?.get(place(field))),
            (Op::HMGet, [key, names @ ..]) => {
                let fields = self.fields(key)?;
                named(out, names.iter().map(|name| fields.get(place(name))))?;
            }
            (Op::HGetAll, [key]) => {
                let fields = self.fields(key)?;
                out.map(fields.len());
                for ((_, field), value) in fields.iter() {
                    out.bulk(field);
                    out.bulk(value);
                }
            }
            (Op::HKeys, [key]) => {
                let fields = self.fields(key)?;
                out.array(fields.len());
                fields.iter().for_each(|((_, field), _)| out.bulk(field));
            }
            (Op::HVals, [key]) => {
                let fields = self.fields(key)?;
                out.array(fields.len());
                fields.iter().for_each(|(_, value)| out.bulk(value));
            }
            (Op::HExists, [key, field]) => {
                out.int(self.fields(key)?.get(place(field)).is_some().into());
            }
            (Op::HLen, [key]) => out.count(self.fields(key)?.len()),
            (Op::HStrLen, [key, field]) => {
                out.count(self.fields(key)?.get(place(field)).map_or(0, |value| value.len()));
            }
            (Op::HScan, [key, cursor, options @ ..]) => {
                let (next, found) = Filter::new(options, false)?.scan(self.fields(key)?, cursor)?;
                scanned(out, next, 2 * found.len());
                for (field, value) in found {
                    out.bulk(field);
                    out.bulk(value);
                }
            }
            (Op::SMembers, [key]) => {
                let members = self.members(key)?;
                out.set(members.len());
                members.iter().for_each(|((_, member), ())| out.bulk(member));
            }
            (Op::SIsMember, [key, member]) => {
                out.int(self.members(key)?.get(place(member)).is_some().into());
            }
            (Op::SMIsMember, [key, names @ ..]) => {
                let members = self.members(key)?;
                out.array(names.len());
                names.iter().for_each(|name| out.int(members.get(place(name)).is_some().into()));
            }
            (Op::SCard, [key]) => out.count(self.members(key)?.len()),
            (Op::SScan, [key, cursor, options @ ..]) => {
                let (next, found) = Filter::new(options, false)?.scan(self.members(key)?, cursor)?;
                scanned(out, next, found.len());
                found.iter().for_each(|(member, ())| out.bulk(member));
            }
            (Op::SInterCard, [count, rest @ ..]) => {
                let count = integer(count).and_then(|n| usize::try_from(n).ok()).filter(|n| *n > 0);
                let count = count.ok_or("ERR numkeys should be greater than 0")?;
                let Some((keys, options)) = rest.split_at_checked(count) else {
                    return Err("ERR Number of keys can't be greater than number of args".into());
                };
                let limit = match options {
                    [] => 0,
                    [word, limit] if word.eq_ignore_ascii_case(b"LIMIT") => integer(limit)
                        .and_then(|n| usize::try_from(n).ok())
                        .ok_or("ERR LIMIT can't be negative")?,
                    _ => return Err(SYNTAX.into()),
                };
                let found = self.combine(Op::SInter, keys)?.len();
                out.count(if limit == 0 { found } else { found.min(limit) });
            }
            (Op::SUnion | Op::SInter | Op::SDiff, keys) => {
                let found = self.combine(op, keys)?;
                out.set(found.len());
                found.iter().for_each(|((_, member), ())| out.bulk(member));
            }
            _ => return Err(wrong_number(&op.name()).into()),
        }
        Ok(())
    }
}

/// Returns `time` in milliseconds, or rounded to the nearest second.
fn in_unit(time: i64, milliseconds: bool) -> i64 {
    if milliseconds { time } else { time.saturating_add(500) / 1000 }
}

fn invalid_time(op: Op) -> Refused {
    format!("ERR invalid expire time in '{}' command", op.name()).into()
}
