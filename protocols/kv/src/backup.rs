//! Backups: all keys, taken while the store serves, and put back by ordinary commands. Those of one group of nodes are as of one moment.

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
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// What a backup begins with. It ends with the CRC-32 of what is between.
const MARK: &[u8] = b"anabranch kv 2\n";
/// Those that begin so have no checksum.
const FIRST_MARK: &[u8] = b"anabranch kv 1\n";
/// Requests that are longer wait for their replies before there are more.
const AT_ONCE: usize = 4 << 20;
/// What a restore leaves of a key that it has not finished goes after so many seconds.
const DAY: &[u8] = b"86400";

/// A backup asks again for so long what was not done.
const PATIENCE: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(100);

/// A connection to a store.
pub struct Store {
    socket: BufReader<TcpStream>,
    /// Requests that have not left yet.
    next: Requests,
    /// Those that may leave once these have succeeded.
    later: Requests,
}

#[derive(Default)]
struct Requests {
    /// A request is written as a reply is that has an array of byte strings.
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
    /// Connects, and says the password if there is one.
    pub fn connect(address: SocketAddr, password: Option<&[u8]>) -> io::Result<Store> {
        let socket = BufReader::new(TcpStream::connect(address)?);
        let mut store = Store { socket, next: Requests::default(), later: Requests::default() };
        if let Some(password) = password {
            store.next.push(&[b"AUTH", password]);
        }
        // So it says at once if it wants a password, or is a Redis, whose usual port is ours, too.
        store.next.push(&[b"SHARD"]);
        store.settle()?;
        Ok(store)
    }

    /// Writes all keys into a file, which has its name only once it is whole and on the disk. Gives its length.
    pub fn backup(&mut self, file: &Path) -> io::Result<u64> {
        // Another backup may be on its way to the same name.
        let part = file.with_added_extension(format!("{}.part", unique()));
        let length =
            self.write(File::create_new(&part)?).and_then(|length| fs::rename(&part, file).map(|()| length));
        let length = length.inspect_err(|_| drop(fs::remove_file(&part)))?;
        File::open(file.with_file_name("."))?.sync_all()?;
        Ok(length)
    }

    fn write(&mut self, mut out: File) -> io::Result<u64> {
        out.write_all(MARK)?;
        let mut sum = crc32fast::Hasher::new();
        let groups = number(&self.ask(&[b"SHARD"])?, ':')?;
        for group in 0..groups {
            self.ask(&[b"SHARD", group.to_string().as_bytes()])?;
            // Its length comes first, and is known last.
            let at = out.metadata()?.len();
            out.write_all(&[0; 8])?;
            let of_group = self.write_group(&mut out).map_err(|error| match groups {
                1 => error,
                _ => Error::new(error.kind(), format!("group {group}: {error}")),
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

    /// Has all replicas keep a copy at one place in the log, and reads that piece by piece. Gives its checksum.
    fn write_group(&mut self, out: &mut File) -> io::Result<crc32fast::Hasher> {
        let (name, mut sum, mut cursor) = (unique(), crc32fast::Hasher::new(), 0);
        let (name, mut kept, mut piece, mut unsynced) = (name.as_bytes(), Instant::now(), Vec::new(), 0);
        self.ask(&[b"BACKUPSTART", name])?;
        loop {
            self.ask(&[b"BACKUPREAD", name, cursor.to_string().as_bytes()])?;
            cursor = number(&self.line()?, ':')?;
            piece.resize(number(&self.line()?, '$')? as usize, 0);
            self.socket.read_exact(&mut piece).map_err(gone)?;
            self.line()?;
            sum.update(&piece);
            out.write_all(&piece)?;
            if cursor == 0 {
                return self.ask(&[b"BACKUPKEEP", name, b"0"]).map(|_| sum);
            }
            // Logs on the same disk would wait for all of it at the end.
            unsynced += piece.len();
            if unsynced > 2 * AT_ONCE {
                out.sync_data()?;
                unsynced = 0;
            }
            if kept.elapsed() > Duration::from_millis(COPY_MS / 10) {
                self.ask(&[b"BACKUPKEEP", name, COPY_MS.to_string().as_bytes()])?;
                kept = Instant::now();
            }
        }
    }

    /// The first line of the reply to a request.
    fn ask(&mut self, words: &[&[u8]]) -> io::Result<String> {
        let began = Instant::now();
        loop {
            self.next.push(words);
            self.send()?;
            match self.line()? {
                line if line.starts_with("-TRYAGAIN") && began.elapsed() < PATIENCE => {
                    std::thread::sleep(PAUSE)
                }
                line if line.starts_with('-') => return Err(unexpected(&line)),
                line => return Ok(line),
            }
        }
    }

    /// Puts the keys of a backup back, each in the place of what is there under its name, and each at once. Gives how many there
    /// were that have not expired since.
    pub fn restore(&mut self, file: &Path) -> io::Result<u64> {
        let malformed = || Error::new(ErrorKind::InvalidData, "this file is not a backup, or is damaged");
        let image = Bytes::from(fs::read(file)?);
        let summed = image.strip_prefix(MARK).and_then(<[u8]>::split_last_chunk);
        let sound = summed.filter(|(rest, sum)| crc32fast::hash(rest).to_le_bytes() == **sum);
        let rest = sound.map(|(rest, _)| rest).or(image.strip_prefix(FIRST_MARK)).ok_or_else(malformed)?;
        let rest = image.slice_ref(rest);
        let (mut rest, mut groups) = (Reader::shared(&rest), Vec::new());
        while !rest.is_empty() {
            let length = rest.array().map(u64::from_le_bytes);
            let mut group = length.and_then(|length| rest.part(length as usize)).map_err(|_| malformed())?;
            // The time and the number of changes are the store's own.
            <(u64, u64)>::decode(&mut group).map_err(|_| malformed())?;
            groups.push(group);
        }
        let all = || groups.iter().cloned().flat_map(rows).map(|row| row.map_err(|_| malformed()));
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        // Nothing is written unless all can be.
        for row in all() {
            let row = row?;
            let refused = |why| {
                Error::other(format!(
                    "the key {:.100} cannot be written: {why}",
                    row.key.escape_ascii().to_string()
                ))
            };
            commands(&row, b"aside", now, |_, op, args| op.has_room(args).map_err(refused))?;
        }
        self.put_back(all(), now).map_err(|error| {
            Error::other(format!(
                "{error}\n  help: the file is intact, and some of its keys may already be restored: restore it again"
            ))
        })
    }

    fn put_back(&mut self, mut rows: impl Iterator<Item = io::Result<Row>>, now: u64) -> io::Result<u64> {
        let (tags, own, mut keys) = (tags(), unique(), 0);
        // A pipeline waits whenever it comes to a key of another group.
        let by_slot = std::iter::from_fn(|| {
            let mut some: Vec<_> = rows.by_ref().take(SLOTS).collect();
            some.sort_by_cached_key(|row| row.as_ref().map(|row| slot(&row.key)).ok());
            (!some.is_empty()).then_some(some)
        });
        for (number, row) in by_slot.flatten().enumerate() {
            let row = row?;
            let aside = format!("{{{}}}restoring:{own}:{number}", tags[slot(&row.key)]);
            commands(&row, aside.as_bytes(), now, |turn, op, args| {
                let requests = if turn == Turn::Next { &mut self.next } else { &mut self.later };
                requests.push(&[&[op.name().as_bytes()], args].concat());
                if requests.out.bytes.len() > AT_ONCE { self.settle() } else { Ok(()) }
            })?;
            keys += u64::from(row.due == 0 || row.due > now);
        }
        self.settle()?;
        Ok(keys)
    }

    /// Gives how many replies there will be.
    fn send(&mut self) -> io::Result<usize> {
        let requests = std::mem::replace(&mut self.next, std::mem::take(&mut self.later));
        self.socket.get_mut().write_all(&requests.out.bytes).map_err(gone)?;
        Ok(requests.count)
    }

    /// Has all requests done, whose replies are a line each.
    fn settle(&mut self) -> io::Result<()> {
        while self.next.count + self.later.count > 0 {
            for _ in 0..self.send()? {
                let line = self.line()?;
                // A key may expire before it gets its name.
                if !line.starts_with(['+', ':']) && line != "-ERR no such key" {
                    return Err(unexpected(&line));
                }
            }
        }
        Ok(())
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        match self.socket.read_line(&mut line).map_err(gone)? {
            0 => Err(gone(ErrorKind::UnexpectedEof.into())),
            _ => Ok(line.trim_end().to_string()),
        }
    }
}

/// When a command may leave.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    Next,
    /// Once those have succeeded.
    Later,
}

/// Gives the commands that write a key. One that takes several is put together `aside`, so that nobody finds a part of it.
fn commands(
    row: &Row,
    aside: &[u8],
    now: u64,
    mut give: impl FnMut(Turn, Op, &[&[u8]]) -> io::Result<()>,
) -> io::Result<()> {
    let (key, due) = (&row.key[..], row.due.to_string());
    let parts: Box<dyn Iterator<Item = (Op, Vec<&[u8]>)>> = match &row.value {
        _ if (1..=now).contains(&row.due) => return give(Turn::Next, Op::Del, &[key]),
        Saved::Text(text) if text.len() <= AT_ONCE => {
            let args = [key, text, b"PXAT", due.as_bytes()];
            return give(Turn::Next, Op::Set, if row.due == 0 { &args[..2] } else { &args });
        }
        // It may have grown beyond what a request takes.
        Saved::Text(text) => Box::new(text.chunks(AT_ONCE).map(|more| (Op::Append, vec![aside, more]))),
        Saved::Hash(fields) => {
            Box::new(fields.iter().map(|(field, value)| (Op::HSet, vec![aside, field, value])))
        }
        Saved::Set(members) => Box::new(members.iter().map(|member| (Op::SAdd, vec![aside, member]))),
    };
    for (number, (op, args)) in parts.enumerate() {
        give(Turn::Next, op, &args)?;
        if number == 0 {
            give(Turn::Next, Op::Expire, &[aside, DAY])?;
        }
    }
    match row.due {
        0 => give(Turn::Later, Op::Persist, &[aside])?,
        // If it expires before it gets its name, what has the name now goes with it.
        _ => [aside, key]
            .into_iter()
            .try_for_each(|key| give(Turn::Later, Op::PExpireAt, &[key, due.as_bytes()]))?,
    }
    give(Turn::Later, Op::Rename, &[aside, key])
}

/// For each slot a number that puts a key there, if it stands between braces.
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

/// A name that no other process uses.
fn unique() -> String {
    format!("{:016x}", RandomState::new().hash_one(()))
}

fn gone(error: Error) -> Error {
    Error::new(
        error.kind(),
        "the connection to the store has ended: the store has stopped, or its nodes did not respond; its \
         log output says which, and `anabranch status` why",
    )
}

/// The number behind this mark.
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
        line if line.starts_with("NOAUTH") => "\n  help: name its `--password-file`",
        _ => "",
    };
    Error::other(format!("the store says: {}{help}", line.trim_start_matches('-')))
}
