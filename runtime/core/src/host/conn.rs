//! One non-blocking connection, with its buffers for unparsed input and for control frames.

use crate::data::Bytes;
use crate::link::frame::{self, Cause, FrameError, Header};
use crate::link::hello::{Dialler, Refusal};
use crate::link::points::{self, Points};
use crate::link::stream::Stream;
use crate::wire::WireError;
use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::time::Duration;

/// Small, because a process with many shards has thousands of idle connections.
const FIRST_BUFFER: usize = 4 << 10;
const BUSY_BUFFER: usize = 256 << 10;
const LEAST_ROOM: usize = 4 << 10;
/// The most that one call of [`append_by`] reads.
const APPEND_ROOM: usize = 32 << 10;
/// Frames of these lengths are read into their own allocation, which a node can keep without a copy.
const LONG_FRAMES: Range<usize> = 64 << 10..2 << 20;
/// The buffers that one vectored write takes.
const SLICES: usize = 8;

/// One side of a connection has rejected the other's certificate. The text says why, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct WrongPeer(pub String);

/// A non-blocking socket.
pub trait Sock {
    /// Reads available bytes. Returns 0 at the end of the stream, and `WouldBlock` if there are none yet.
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize>;
    /// Reads into a buffer's spare capacity. Override it if the socket can do so without zeroing the memory first.
    fn append(&mut self, to: &mut Vec<u8>) -> io::Result<Fill> {
        append_by(to, |into| self.read(into))
    }
    /// Writes as much as the socket accepts now.
    fn write(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize>;
    /// Whether a non-blocking connect has succeeded.
    fn connected(&mut self) -> io::Result<bool>;
    /// Writes what the socket itself buffers, as TLS does. Returns whether nothing is left.
    fn flush(&mut self) -> io::Result<bool> {
        Ok(true)
    }
    /// Checks that the other side may have this identity in its handshake.
    fn permits(&self, _who: Dialler) -> Result<(), Refusal> {
        Ok(())
    }
    /// Checks that the other side of an outgoing connection is `node`, if the socket has not required that itself.
    fn verify(&self, _node: u32) -> Result<(), WrongPeer> {
        Ok(())
    }
    /// The address of the other side, for log output.
    fn other_end(&self) -> Option<std::net::SocketAddr> {
        None
    }
}

/// Implements [`Sock::append`] with a [`Sock::read`].
pub fn append_by(to: &mut Vec<u8>, read: impl FnOnce(&mut [u8]) -> io::Result<usize>) -> io::Result<Fill> {
    // Not the whole capacity, which a slow link would have zeroed again for each packet.
    let (length, room) = (to.len(), (to.capacity() - to.len()).min(APPEND_ROOM));
    to.resize(length + room, 0);
    let read = read(&mut to[length..]);
    to.truncate(length + read.as_ref().unwrap_or(&0));
    Ok(Fill::of(read?, room))
}

/// The outcome of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fill {
    /// The socket has no more input for now.
    Drained,
    /// The read reached its limit, and there may be more input.
    More,
    /// The other side has closed the connection.
    Closed,
}

impl Fill {
    /// Classifies a read of `read` bytes into `room`. A short read has drained the socket, which saves a system call.
    pub fn of(read: usize, room: usize) -> Fill {
        match read {
            0 => Fill::Closed,
            _ if read < room => Fill::Drained,
            _ => Fill::More,
        }
    }
}

#[derive(Debug)]
pub(super) struct Conn<S> {
    pub sock: S,
    input: Vec<u8>,
    start: usize,
    end: usize,
    /// The next frame, if it is one of the [`LONG_FRAMES`]: incomplete, and then complete. `input` has what follows.
    arriving: Vec<u8>,
    arrived: Option<Bytes>,
    /// Whether the last frame was long. The next one may be too, so little is read before its length is known.
    was_long: bool,
    /// Control frames, which belong to no stream.
    side: Vec<u8>,
    /// The last write ended inside a frame of the stream.
    within: bool,
    /// The last write was short. A readiness event reports when the socket accepts more.
    pub blocked: bool,
    pub last_heard: Duration,
    pub(crate) last_wrote: Duration,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

impl<S: Sock> Conn<S> {
    pub fn new(sock: S, now: Duration) -> Conn<S> {
        Conn {
            sock,
            input: Vec::new(),
            start: 0,
            end: 0,
            arriving: Vec::new(),
            arrived: None,
            was_long: false,
            side: Vec::new(),
            within: false,
            blocked: false,
            last_heard: now,
            last_wrote: now,
            bytes_in: 0,
            bytes_out: 0,
        }
    }

    /// Reads up to about `limit` bytes, and nothing while that much is buffered. Otherwise a fast sender would fill the
    /// node's memory.
    pub fn fill(&mut self, limit: usize, now: Duration) -> io::Result<Fill> {
        let waiting = self.end - self.start;
        if self.arrived.is_some() || waiting >= limit && matches!(self.frame(waiting), Ok(Some(_))) {
            self.last_heard = now;
            return Ok(Fill::More);
        }
        let fill = self.read(limit, now)?;
        // A TLS handshake responds to what it reads.
        self.blocked |= !self.sock.flush()?;
        Ok(fill)
    }

    fn read(&mut self, limit: usize, now: Duration) -> io::Result<Fill> {
        let before = self.bytes_in;
        loop {
            let (next, so_far) = (self.next(), self.bytes_in);
            let long =
                frame::length(next).filter(|length| LONG_FRAMES.contains(length) && *length > next.len());
            let fill = match long {
                Some(length) => self.read_long(length),
                None => self.read_some(),
            };
            if self.bytes_in > so_far {
                self.last_heard = now;
            }
            match fill {
                Ok(Fill::More) if self.arrived.is_none() && self.bytes_in - before < limit as u64 => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Fill::Drained),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                fill => return fill,
            }
        }
    }

    fn read_some(&mut self) -> io::Result<Fill> {
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        }
        if self.input.len() - self.end < LEAST_ROOM {
            self.input.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
            if self.input.len() - self.end < LEAST_ROOM {
                let size = (self.input.len() * 2).max(FIRST_BUFFER);
                self.input.resize(size, 0);
            }
        }
        let room = if self.was_long && self.end - self.start < frame::HEADER {
            LEAST_ROOM
        } else {
            self.input.len() - self.end
        };
        let n = self.sock.read(&mut self.input[self.end..][..room])?;
        self.end += n;
        self.bytes_in += n as u64;
        // Busy connections get larger buffers, so that a round's input takes one call.
        if self.end == self.input.len() && self.end < BUSY_BUFFER {
            self.input.resize(self.end * 2, 0);
        }
        Ok(Fill::of(n, room))
    }

    /// Continues to read a long frame.
    #[cold]
    fn read_long(&mut self, length: usize) -> io::Result<Fill> {
        if self.arriving.is_empty() {
            // With a little more room the read that completes it is a short one.
            self.arriving.reserve_exact(length + 1);
            self.arriving.extend_from_slice(&self.input[self.start..self.end]);
            (self.start, self.end) = (0, 0);
        }
        let before = self.arriving.len();
        let fill = self.sock.append(&mut self.arriving)?;
        self.bytes_in += (self.arriving.len() - before) as u64;
        if let Some(behind) = self.arriving.get(length..) {
            self.end = behind.len();
            self.input[..self.end].copy_from_slice(behind);
            self.arriving.truncate(length);
            self.arrived = Some(std::mem::take(&mut self.arriving).into());
        }
        Ok(fill)
    }

    /// The buffered bytes, from the start of the next frame.
    fn next(&self) -> &[u8] {
        match &self.arrived {
            Some(arrived) => arrived,
            None if self.arriving.is_empty() => &self.input[self.start..self.end],
            None => &self.arriving,
        }
    }

    /// The next frame, if it has its own allocation.
    pub(crate) fn own_frame(&self) -> Option<&Bytes> {
        self.arrived.as_ref()
    }

    /// The next whole frame that was read. Call [`Conn::consume`] with its length after use.
    pub fn frame(&self, limit: usize) -> Result<Option<frame::Parsed<'_>>, FrameError> {
        frame::parse(self.next(), limit)
    }

    /// The cause of the next frame, if it is traced.
    pub fn cause(&self) -> Option<Cause> {
        Cause::of(self.next())
    }

    /// The WAL records that the next frame depends on: its sender's, and those of other nodes.
    pub fn dependencies(&self) -> Result<(u64, Points), WireError> {
        points::of(self.next())
    }

    pub(crate) fn consume(&mut self, n: usize) {
        self.was_long = LONG_FRAMES.contains(&n);
        if self.arrived.take().is_some() {
            return;
        }
        self.start += n;
        // Free the buffer of a large frame.
        if self.start == self.end && self.input.len() > 2 * BUSY_BUFFER {
            self.input = Vec::new();
            (self.start, self.end) = (0, 0);
        }
    }

    /// Queues a control frame.
    pub fn push(&mut self, header: Header, payload: &[u8]) {
        frame::push(&mut self.side, header, payload);
    }

    /// The bytes of control frames that are not written yet.
    pub fn unsent(&self) -> usize {
        self.side.len()
    }

    /// Writes as much as the socket takes, in one system call where possible.
    pub fn flush(&mut self, mut stream: Option<&mut Stream>, now: Duration) -> io::Result<()> {
        loop {
            let (side_len, body_len) = (self.side.len(), stream.as_deref().map_or(0, Stream::unwritten));
            if side_len == 0 && body_len == 0 {
                self.blocked = !self.sock.flush()?;
                return Ok(());
            }
            // A partly written frame is finished first, and for simplicity the rest of its stream too.
            let side = Some(&self.side[..]).filter(|side| !side.is_empty());
            let (before, behind) = if self.within { (None, side) } else { (side, None) };
            let (mut slices, mut count, mut offered) = ([IoSlice::new(&[]); SLICES], 0, 0);
            let mut offer = |piece| {
                if let Some(slice) = slices.get_mut(count) {
                    *slice = IoSlice::new(piece);
                    (count, offered) = (count + 1, offered + slice.len());
                }
            };
            before.into_iter().for_each(&mut offer);
            if let Some(stream) = stream.as_deref() {
                stream.pieces().take(SLICES).for_each(&mut offer);
            }
            behind.into_iter().for_each(&mut offer);
            let n = match self.sock.write(&slices[..count]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(n) => n,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.blocked = true;
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            self.last_wrote = now;
            self.bytes_out += n as u64;
            let body_first = self.within || side_len == 0;
            let body_wrote = if body_first { n.min(body_len) } else { n.saturating_sub(side_len) };
            let side_wrote = n - body_wrote;
            if let Some(stream) = &mut stream
                && body_wrote > 0
            {
                stream.wrote(body_wrote);
                self.within = body_wrote < body_len;
            }
            self.side.drain(..side_wrote);
            if n < offered {
                self.blocked = true;
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::frame::Kind;

    /// A socket that takes a few bytes at a time.
    struct Narrow {
        taken: Vec<u8>,
        at_once: usize,
        room: usize,
    }

    impl Sock for Narrow {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(ErrorKind::WouldBlock.into())
        }
        fn write(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
            let all: Vec<u8> = from.iter().flat_map(|s| s.iter().copied()).collect();
            let n = all.len().min(self.at_once).min(self.room);
            if n == 0 {
                return Err(ErrorKind::WouldBlock.into());
            }
            self.room -= n;
            self.taken.extend_from_slice(&all[..n]);
            Ok(n)
        }
        fn connected(&mut self) -> io::Result<bool> {
            Ok(true)
        }
    }

    /// A socket with its remaining input, and the number of bytes that have arrived.
    struct Dripping<'a>(&'a [u8], usize);

    impl Sock for Dripping<'_> {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            let n = into.len().min(self.1).min(self.0.len());
            into[..n].copy_from_slice(&self.0[..n]);
            *self = Dripping(&self.0[n..], self.1 - n);
            if n == 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(n) }
        }
        fn write(&mut self, _: &[IoSlice<'_>]) -> io::Result<usize> {
            Err(ErrorKind::WouldBlock.into())
        }
        fn connected(&mut self) -> io::Result<bool> {
            Ok(true)
        }
    }

    #[test]
    fn long_and_short_frames_come_in_order_however_they_arrive() {
        let lengths = [9, 70_000, 100_000, 0, 5, 300_000, 65_536 - frame::HEADER, 3 << 20, 65_000, 80_000, 1];
        let payloads = Vec::from_iter(lengths.map(|n| Vec::from_iter((0..n).map(|at| (at * 7 + n) as u8))));
        let mut bytes = Vec::new();
        payloads.iter().for_each(|payload| frame::push(&mut bytes, Header::side(Kind::QueryReply), payload));
        for at_once in [37, 1448, 70_089, 70_090, 200_000, bytes.len()] {
            let (mut conn, mut taken, mut own) = (Conn::new(Dripping(&bytes, 0), Duration::ZERO), 0, 0);
            while !conn.sock.0.is_empty() {
                conn.sock.1 = at_once;
                loop {
                    let fill = conn.fill(100_000, Duration::ZERO).expect("it reads");
                    while let Some((_, payload, used)) = conn.frame(4 << 20).expect("sound") {
                        assert!(payload == payloads[taken], "frame {taken}, {at_once} bytes at a time");
                        (taken, own) = (taken + 1, own + usize::from(conn.own_frame().is_some()));
                        conn.consume(used);
                    }
                    if fill == Fill::Drained {
                        break;
                    }
                }
                assert!(conn.sock.1 == 0 || conn.sock.0.is_empty(), "no event would tell of the rest");
            }
            assert_eq!((taken, conn.bytes_in), (lengths.len(), bytes.len() as u64));
            assert!(own > 0, "{at_once} bytes at a time");
        }
    }

    /// Stream frames and control frames never interleave, wherever a write stops.
    #[test]
    fn frames_stay_whole() {
        for at_once in 1..100 {
            let now = Duration::ZERO;
            let mut conn = Conn::new(Narrow { taken: Vec::new(), at_once, room: 0 }, now);
            let mut stream = Stream::default();
            for i in 0..5u8 {
                stream.payload(Kind::Messages).extend_from_slice(&[i; 7]);
                if at_once % 2 == 0 {
                    stream.put_shared(Kind::Messages, &[frame::Tail::new(vec![i; 9].into())], 100, false);
                }
                stream.close(false);
                stream.release_all();
                let beat = stream.beat(false);
                conn.push(beat, b"");
                conn.sock.room = 50;
                conn.flush(Some(&mut stream), now).expect("flush");
            }
            while conn.blocked {
                conn.sock.room = 50;
                conn.flush(Some(&mut stream), now).expect("flush");
            }
            let (mut rest, mut seqs, mut beats) = (&conn.sock.taken[..], Vec::new(), 0);
            while let Some((header, _, used)) = frame::parse(rest, 100).expect("whole frames") {
                match header.kind {
                    Kind::Beat => beats += 1,
                    _ => seqs.push(header.seq),
                }
                rest = &rest[used..];
            }
            assert_eq!((seqs, beats, rest.len()), (vec![1, 2, 3, 4, 5], 5, 0), "{at_once} bytes at a time");
        }
    }
}
