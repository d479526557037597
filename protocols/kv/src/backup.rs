//! Online backup and restore. A backup holds a point-in-time snapshot of each shard. A restore uses ordinary commands.
//!
//! - `BACKUPSTART name` makes all replicas retain a snapshot of the keys, which takes memory only for later changes.
//! - `BACKUPREAD name cursor` returns the next cursor and a megabyte of data. The first and last cursors are 0.
//! - `BACKUPKEEP name ms` sets the snapshot's remaining lifetime. The default and the maximum are one minute.
//!
//! Snapshots are not written to disk, so a backup can fail if all replicas restart, or if four later backups start. It
//! needs all shards, and no key may reach 1 GiB. An incomplete file ends in `.part`.
//!
//! A restore verifies the checksum, rejects keys longer than 64 KiB, and writes each key atomically. It assembles
//! hashes, sets and long strings under temporary names, so `FLUSHALL` must not run meanwhile. After an interruption,
//! `KEYS {*}restoring:*` finds each shard's leftovers, most of which expire after a day.

use crate::commands::Op;
use crate::kv::{COPY_MS, NO_COPY, Row, Saved, rows};
use crate::resp::Replies;
use crate::slot::{SLOTS, slot};
use anabranch::core::wire::Reader;
use anabranch::{Bytes, Data};
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Error, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// The header of a backup file. The file ends with the CRC-32 of everything after the header.
const HEADER: &[u8] = b"anabranch kv 2\n";
/// The header of format 1, which has no checksum.
const HEADER_V1: &[u8] = b"anabranch kv 1\n";
/// Once this many bytes of requests are buffered, they are sent and their replies awaited.
const BATCH_BYTES: usize = 4 << 20;
/// TTL, in seconds, of the temporary keys that an interrupted restore leaves behind.
const DAY: &[u8] = b"86400";

/// How long a backup retries a request that gets `-TRYAGAIN`.
const RETRY_FOR: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(100);

/// A failure in one step of a backup or restore.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("group {0}: {1}")]
    Snapshot(u64, #[source] Error),
    #[error(
        "{0}\n  help: the file is intact, and some of its keys may already be restored: restore it again, with `--merge`"
    )]
    Restore(#[source] Error),
}

/// A connection to a store.
pub struct Store {
    socket: BufReader<TcpStream>,
    /// Requests that have not been sent yet.
    next: Requests,
    /// Requests to send once those in `next` have succeeded.
    later: Requests,
}

#[derive(Default)]
struct Requests {
    /// In RESP, a request is encoded like a reply that is an array of bulk strings.
    out: Replies,
    count: usize,
}

impl Requests {
    fn push(&mut self, words: &[&[u8]]) {
        self.out.array(words.len());
        words.iter().for_each(|word| self.out.bulk(word));
        self.count += 1;
    }
}

impl Store {
    /// Connects, and authenticates if `password` is given.
    pub fn connect(address: SocketAddr, password: Option<&[u8]>) -> io::Result<Store> {
        let socket = BufReader::new(TcpStream::connect(address)?);
        let mut store = Store { socket, next: Requests::default(), later: Requests::default() };
        if let Some(password) = password {
            store.next.push(&[b"AUTH", password]);
        }
        // Fails early if the server needs a password, or is a real Redis, which has the same default port.
        store.next.push(&[b"SHARD"]);
        store.flush()?;
        Ok(store)
    }

    /// Writes all keys to `file`, and returns its length. The file gets its name only once it is complete and fsynced.
    pub fn backup(&mut self, file: &Path) -> io::Result<u64> {
        // The name is unique, because a concurrent backup may have the same target.
        let prefix = format!("{}.", file.file_name().unwrap_or_default().display());
        let directory = file.with_file_name(".");
        let create = |path: &Path| {
            anabranch::private::open(path, File::options().read(true).write(true).create_new(true))
        };
        let mut part =
            tempfile::Builder::new().prefix(&prefix).suffix(".part").make_in(&directory, create)?;
        let length = self.write(part.as_file_mut())?;
        part.persist(file)?;
        File::open(directory)?.sync_all()?;
        Ok(length)
    }

    fn write(&mut self, out: &mut File) -> io::Result<u64> {
        out.write_all(HEADER)?;
        let mut sum = crc32fast::Hasher::new();
        let groups = number(&self.request(&[b"SHARD"])?, ':')?;
        for group in 0..groups {
            self.request(&[b"SHARD", group.to_string().as_bytes()])?;
            // Reserves room for the shard's length, which is known only at the end.
            let at = out.metadata()?.len();
            out.write_all(&[0; 8])?;
            let of_group = self.write_group(out).map_err(|error| match groups {
                1 => error,
                _ => Error::new(error.kind(), StepError::Snapshot(group, error)),
            })?;
            let length = (out.metadata()?.len() - at - 8).to_le_bytes();
            out.write_all_at(&length, at)?;
            sum.update(&length);
            sum.combine(&of_group);
        }
        out.write_all(&sum.finalize().to_le_bytes())?;
        out.sync_all()?;
        Ok(out.metadata()?.len())
    }

    /// Makes all replicas retain a snapshot at one log position, and copies it to `out` in pieces. Returns its
    /// checksum.
    fn write_group(&mut self, out: &mut File) -> io::Result<crc32fast::Hasher> {
        let (name, mut sum, mut cursor) = (unique(), crc32fast::Hasher::new(), 0);
        let (name, mut renewed_at, mut piece, mut unsynced) =
            (name.as_bytes(), Instant::now(), Vec::new(), 0);
        self.request(&[b"BACKUPSTART", name])?;
        loop {
            self.request(&[b"BACKUPREAD", name, cursor.to_string().as_bytes()])?;
            cursor = number(&self.line()?, ':')?;
            piece.resize(number(&self.line()?, '$')? as usize, 0);
            self.socket.read_exact(&mut piece).map_err(disconnected)?;
            self.line()?;
            sum.update(&piece);
            out.write_all(&piece)?;
            if cursor == 0 {
                return self.request(&[b"BACKUPKEEP", name, b"0"]).map(|_| sum);
            }
            // One large fsync at the end would stall WALs on the same disk.
            unsynced += piece.len();
            if unsynced > 2 * BATCH_BYTES {
                out.sync_data()?;
                unsynced = 0;
            }
            if renewed_at.elapsed() > Duration::from_millis(COPY_MS / 10) {
                self.request(&[b"BACKUPKEEP", name, COPY_MS.to_string().as_bytes()])?;
                renewed_at = Instant::now();
            }
        }
    }

    /// Sends a request, retries it on `-TRYAGAIN`, and returns the first line of the reply.
    fn request(&mut self, words: &[&[u8]]) -> io::Result<String> {
        let began = Instant::now();
        loop {
            self.next.push(words);
            self.send()?;
            match self.line()? {
                line if line.starts_with("-TRYAGAIN") && began.elapsed() < RETRY_FOR => {
                    std::thread::sleep(PAUSE)
                }
                line if line.starts_with('-') => return Err(unexpected(&line)),
                line => return Ok(line),
            }
        }
    }

    /// The number of keys in all shards.
    pub fn keys(&mut self) -> io::Result<u64> {
        let mut keys = 0;
        for group in 0..number(&self.request(&[b"SHARD"])?, ':')? {
            self.request(&[b"SHARD", group.to_string().as_bytes()])?;
            keys += number(&self.request(&[b"DBSIZE"])?, ':')?;
        }
        Ok(keys)
    }

    /// The store's time, in milliseconds. By this machine's clock, keys that are still valid might look expired.
    fn time(&mut self) -> io::Result<u64> {
        self.request(&[b"TIME"])?;
        let mut part = || self.line().and_then(|_| number(&format!(":{}", self.line()?), ':'));
        Ok(part()? * 1000 + part()? / 1000)
    }

    /// Restores the keys of a backup. Each key atomically replaces the current key of that name. Returns the number of
    /// keys that have not expired since the backup.
    pub fn restore(&mut self, file: &Path) -> io::Result<u64> {
        let malformed = || Error::new(ErrorKind::InvalidData, "this file is not a backup, or is damaged");
        let image = Bytes::from(fs::read(file)?);
        let summed = image.strip_prefix(HEADER).and_then(<[u8]>::split_last_chunk);
        let verified = summed.filter(|(rest, sum)| crc32fast::hash(rest).to_le_bytes() == **sum);
        let rest = verified.map(|(rest, _)| rest).or(image.strip_prefix(HEADER_V1)).ok_or_else(malformed)?;
        let rest = image.slice_ref(rest);
        let (mut rest, mut groups) = (Reader::shared(&rest), Vec::new());
        while !rest.is_empty() {
            let length = rest.array().map(u64::from_le_bytes);
            let mut group = length.and_then(|length| rest.part(length as usize)).map_err(|_| malformed())?;
            // Skips the time and the change counter: the target store keeps its own.
            <(u64, u64)>::decode(&mut group).map_err(|_| malformed())?;
            groups.push(group);
        }
        let all = || groups.iter().cloned().flat_map(rows).map(|row| row.map_err(|_| malformed()));
        let now = self.time()?;
        // Validates every key before writing any.
        for row in all() {
            let row = row?;
            let refused = |why| {
                Error::other(format!(
                    "the key {:.100} cannot be written: {why}",
                    row.key.escape_ascii().to_string()
                ))
            };
            commands(&row, b"aside", now, |_, op, args| op.check_size(args).map_err(refused))?;
        }
        self.restore_rows(all(), now).map_err(|error| Error::other(StepError::Restore(error)))
    }

    fn restore_rows(&mut self, mut rows: impl Iterator<Item = io::Result<Row>>, now: u64) -> io::Result<u64> {
        let (tags, own, mut keys) = (tags(), unique(), 0);
        // Sorts keys by slot, because a pipeline waits at each change of shard.
        let by_slot = std::iter::from_fn(|| {
            let mut some: Vec<_> = rows.by_ref().take(SLOTS).collect();
            some.sort_by_cached_key(|row| row.as_ref().map(|row| slot(&row.key)).ok());
            (!some.is_empty()).then_some(some)
        });
        for (number, row) in by_slot.flatten().enumerate() {
            let row = row?;
            let temporary = format!("{{{}}}restoring:{own}:{number}", tags[slot(&row.key)]);
            commands(&row, temporary.as_bytes(), now, |phase, op, args| {
                let requests = if phase == Phase::Next { &mut self.next } else { &mut self.later };
                requests.push(&[&[op.name().as_bytes()], args].concat());
                if requests.out.bytes.len() > BATCH_BYTES { self.flush() } else { Ok(()) }
            })?;
            keys += u64::from(row.due == 0 || row.due > now);
        }
        self.flush()?;
        Ok(keys)
    }

    /// Sends the requests in `next`, and returns the number of replies to expect.
    fn send(&mut self) -> io::Result<usize> {
        let requests = std::mem::replace(&mut self.next, std::mem::take(&mut self.later));
        self.socket.get_mut().write_all(&requests.out.bytes).map_err(disconnected)?;
        Ok(requests.count)
    }

    /// Sends all buffered requests and checks their replies, which must be one line each.
    fn flush(&mut self) -> io::Result<()> {
        while self.next.count + self.later.count > 0 {
            for _ in 0..self.send()? {
                let line = self.line()?;
                // A temporary key may expire before it is renamed.
                if !line.starts_with(['+', ':']) && line != "-ERR no such key" {
                    return Err(unexpected(&line));
                }
            }
        }
        Ok(())
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        match self.socket.read_line(&mut line).map_err(disconnected)? {
            0 => Err(disconnected(ErrorKind::UnexpectedEof.into())),
            _ => Ok(line.trim_end().to_string()),
        }
    }
}

/// When a command may be sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Next,
    /// After the `Next` commands have succeeded.
    Later,
}

/// Passes the commands that restore one key to `emit`. A value that needs several commands is assembled under the
/// temporary name `temporary`, so that clients never see a partial value.
fn commands(
    row: &Row,
    temporary: &[u8],
    now: u64,
    mut emit: impl FnMut(Phase, Op, &[&[u8]]) -> io::Result<()>,
) -> io::Result<()> {
    let (key, due) = (&row.key[..], row.due.to_string());
    let parts: Box<dyn Iterator<Item = (Op, Vec<&[u8]>)>> = match &row.value {
        Saved::Placement => return Ok(()),
        _ if (1..=now).contains(&row.due) => return emit(Phase::Next, Op::Del, &[key]),
        Saved::Text(text) if text.len() <= BATCH_BYTES => {
            let args = [key, text, b"PXAT", due.as_bytes()];
            return emit(Phase::Next, Op::Set, if row.due == 0 { &args[..2] } else { &args });
        }
        // `APPEND` can grow a string beyond the size limit of a request.
        Saved::Text(text) => {
            Box::new(text.chunks(BATCH_BYTES).map(|more| (Op::Append, vec![temporary, more])))
        }
        Saved::Hash(fields) => {
            Box::new(fields.iter().map(|(field, value)| (Op::HSet, vec![temporary, field, value])))
        }
        Saved::Set(members) => Box::new(members.iter().map(|member| (Op::SAdd, vec![temporary, member]))),
    };
    for (number, (op, args)) in parts.enumerate() {
        emit(Phase::Next, op, &args)?;
        if number == 0 {
            emit(Phase::Next, Op::Expire, &[temporary, DAY])?;
        }
    }
    match row.due {
        0 => emit(Phase::Later, Op::Persist, &[temporary])?,
        // If the temporary key expires before it is renamed, the key that it would replace must expire too.
        _ => [temporary, key]
            .into_iter()
            .try_for_each(|key| emit(Phase::Later, Op::PExpireAt, &[key, due.as_bytes()]))?,
    }
    emit(Phase::Later, Op::Rename, &[temporary, key])
}

/// Returns, for each slot, a number that maps to that slot when used as a hash tag (`{number}`).
fn tags() -> Vec<u32> {
    let (mut tags, mut missing) = (vec![0; SLOTS], SLOTS);
    for number in 1u32.. {
        missing -=
            usize::from(std::mem::replace(&mut tags[slot(number.to_string().as_bytes())], number) == 0);
        if missing == 0 {
            break;
        }
    }
    tags
}

/// Returns a random name that no other process uses.
fn unique() -> String {
    format!("{:016x}", RandomState::new().hash_one(()))
}

fn disconnected(error: Error) -> Error {
    Error::new(
        error.kind(),
        "the connection to the store has ended: the store has stopped, or its nodes did not respond; its \
         log output says which, and `anabranch status` why",
    )
}

/// Parses the number that follows the RESP type marker `mark`.
fn number(line: &str, mark: char) -> io::Result<u64> {
    line.strip_prefix(mark).and_then(|number| number.parse().ok()).ok_or_else(|| unexpected(line))
}

fn unexpected(line: &str) -> Error {
    let help = match line.trim_start_matches('-') {
        NO_COPY => {
            "\n  help: start the backup again; the replicas have restarted, this backup paused for a minute, or four later backups have started"
        }
        line if line.starts_with("ERR unknown command 'SHARD'") => {
            return Error::other(
                "it is another server than `anabranch kv`\n  help: name the store's `--port`",
            );
        }
        line if line.starts_with("OOM") => {
            "\n  help: give the replicas more memory, or raise the store's `--maxmemory`"
        }
        line if line.starts_with("NOAUTH") => "\n  help: name its `--password-file`",
        _ => "",
    };
    Error::other(format!("the store says: {}{help}", line.trim_start_matches('-')))
}
