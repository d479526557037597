//! Backups: all keys, taken while the store serves, and put back by ordinary commands. Those of one group of nodes are as of one moment.

use crate::commands::Op;
use crate::kv::{Row, Saved, rows};
use anabranch::Data;
use anabranch::core::wire::Reader;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Error, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// What a backup begins with. It ends with the CRC-32 of what is between.
const MARK: &[u8] = b"anabranch kv 2\n";
/// Those that begin so have no checksum.
const FIRST_MARK: &[u8] = b"anabranch kv 1\n";
/// Requests that are longer wait for their replies before there are more.
const AT_ONCE: usize = 4 << 20;

/// A connection to a store.
pub struct Store {
    socket: BufReader<TcpStream>,
    /// Requests that have not left yet.
    requests: Vec<u8>,
    /// How many there are.
    open: usize,
}

impl Store {
    /// Connects, and says the password if there is one.
    pub fn connect(address: SocketAddr, password: Option<&[u8]>) -> io::Result<Store> {
        let socket = BufReader::new(TcpStream::connect(address)?);
        let mut store = Store { socket, requests: Vec::new(), open: 0 };
        if let Some(password) = password {
            store.ask(&[b"AUTH", password])?;
            store.settle()?;
        }
        Ok(store)
    }

    /// Writes all keys into a file, which has its name only once it is whole and on the disk. Gives its length.
    pub fn backup(&mut self, file: &Path) -> io::Result<u64> {
        let part = file.with_added_extension("part");
        let mut out = File::create(&part)?;
        out.write_all(MARK)?;
        let mut out = Summed(out, crc32fast::Hasher::new());
        let groups = self.number(&[b"SHARD"], ':')?;
        for group in 0..groups {
            self.ask(&[b"SHARD", group.to_string().as_bytes()])?;
            self.settle()?;
            let length = self.number(&[b"BACKUP"], '$')?;
            out.write_all(&length.to_le_bytes())?;
            if io::copy(&mut (&mut self.socket).take(length), &mut out)? < length {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            self.line()?;
        }
        let Summed(mut out, sum) = out;
        out.write_all(&sum.finalize().to_le_bytes())?;
        out.sync_all()?;
        fs::rename(&part, file)?;
        Ok(out.metadata()?.len())
    }

    /// Asks what is answered with a number behind this mark.
    fn number(&mut self, words: &[&[u8]], mark: char) -> io::Result<u64> {
        self.ask(words)?;
        self.send()?;
        self.open = 0;
        let line = self.line()?;
        line.strip_prefix(mark).and_then(|number| number.parse().ok()).ok_or_else(|| unexpected(&line))
    }

    /// Puts the keys of a backup back, each in the place of what is there under its name. Gives how many there were that
    /// have not expired since.
    pub fn restore(&mut self, file: &Path) -> io::Result<u64> {
        let malformed = || Error::new(ErrorKind::InvalidData, "this is no backup, or a damaged one");
        let image = fs::read(file)?;
        let summed = image.strip_prefix(MARK).and_then(<[u8]>::split_last_chunk);
        let sound = summed.filter(|(rest, sum)| crc32fast::hash(rest).to_le_bytes() == **sum);
        let mut rest =
            sound.map(|(rest, _)| rest).or(image.strip_prefix(FIRST_MARK)).ok_or_else(malformed)?;
        let mut groups = Vec::new();
        while !rest.is_empty() {
            let (length, behind) = rest.split_first_chunk::<8>().ok_or_else(malformed)?;
            let length = usize::try_from(u64::from_le_bytes(*length)).map_err(|_| malformed())?;
            let (group, others) = behind.split_at_checked(length).ok_or_else(malformed)?;
            let mut input = Reader::new(group);
            // The time and the number of changes are the store's own.
            for _ in 0..2 {
                u64::decode(&mut input).map_err(|_| malformed())?;
            }
            groups.push(input);
            rest = others;
        }
        let all = || groups.iter().cloned().flat_map(rows).map(|row| row.map_err(|_| malformed()));
        // Nothing is written unless all can be.
        for row in all() {
            let row = row?;
            let refused = |why| {
                Error::other(format!(
                    "the key {:.100} cannot be written: {why}",
                    row.key.escape_ascii().to_string()
                ))
            };
            commands(&row, |op, args| op.has_room(args).map_err(refused))?;
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let mut keys = 0;
        for row in all() {
            let row = row?;
            commands(&row, |op, args| self.ask(&[&[op.name().as_bytes()], args].concat()))?;
            keys += u64::from(row.due == 0 || row.due > now);
        }
        self.settle()?;
        Ok(keys)
    }

    fn ask(&mut self, words: &[&[u8]]) -> io::Result<()> {
        write!(self.requests, "*{}\r\n", words.len())?;
        for word in words {
            write!(self.requests, "${}\r\n", word.len())?;
            self.requests.extend_from_slice(word);
            self.requests.extend_from_slice(b"\r\n");
        }
        self.open += 1;
        if self.requests.len() > AT_ONCE { self.settle() } else { Ok(()) }
    }

    fn send(&mut self) -> io::Result<()> {
        self.socket.get_mut().write_all(&self.requests)?;
        self.requests.clear();
        Ok(())
    }

    /// Has all requests done, whose replies are a line each.
    fn settle(&mut self) -> io::Result<()> {
        self.send()?;
        for _ in 0..std::mem::take(&mut self.open) {
            let line = self.line()?;
            if !line.starts_with(['+', ':']) {
                return Err(unexpected(&line));
            }
        }
        Ok(())
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        match self.socket.read_line(&mut line)? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(line.trim_end().to_string()),
        }
    }
}

/// Gives the commands that write a key.
fn commands(row: &Row, mut give: impl FnMut(Op, &[&[u8]]) -> io::Result<()>) -> io::Result<()> {
    let key: &[u8] = &row.key;
    match &row.value {
        Saved::Text(text) => {
            // It may have grown beyond what a request takes.
            let (first, rest) = text.split_at(text.len().min(AT_ONCE));
            give(Op::Set, &[key, first])?;
            rest.chunks(AT_ONCE).try_for_each(|more| give(Op::Append, &[key, more]))?;
        }
        Saved::Hash(fields) => {
            give(Op::Del, &[key])?;
            fields.iter().try_for_each(|(field, value)| give(Op::HSet, &[key, field, value]))?;
        }
        Saved::Set(members) => {
            give(Op::Del, &[key])?;
            members.iter().try_for_each(|member| give(Op::SAdd, &[key, member]))?;
        }
    }
    match row.due {
        0 => Ok(()),
        due => give(Op::PExpireAt, &[key, due.to_string().as_bytes()]),
    }
}

/// A file, and the checksum of what is written.
struct Summed(File, crc32fast::Hasher);

impl Write for Summed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).inspect(|&written| self.1.update(&bytes[..written]))
    }
    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn unexpected(line: &str) -> Error {
    Error::other(format!("the store says: {}", line.trim_start_matches('-')))
}
