//! Frames: what travels over a connection.
//!
//! A frame is a header, room for a dependency header, and a payload. Sequenced frames belong to a stream and
//! are resent until acknowledged; the others concern the connection only. Every header carries the
//! acknowledgement of what came the other way, and whether the sender is under pressure, so that busy
//! connections need no frames for either.
//!
//! ```text
//!  0  length of what follows the header   u32
//!  4  version                             u8
//!  5  kind                                u8
//!  6  flags: 1 pressed, 2 more follows    u8
//!  7  0
//!  8  position in the stream, from 1      u64
//! 16  acknowledged up to                  u64
//! 24  checksum of all but itself          u32
//! 28  length of the dependency header     u16    bytes right behind the header; skipped by who does not know them
//! 30  partition                           u16    reserved: 0
//! 32  a stable record of the sender's log u64    between nodes; see `extent`
//! ```
//!
//! The dependency header is empty, or says what the frame [came of](Cause): 1, trace (u128), span (u64); then, or only, on which
//! [log records](super::points) it rests: 2, the sender's last one (u64), and those of others.
//!
//! What is longer than a frame may be travels in several of one stream: all but the last say that more follows.
//!
//! Integers are little-endian. The checksum is not TCP's business alone: it also finds our own faults, in a
//! buffer that outlives its connection.

use crate::data::Bytes;
use std::fmt;
use std::sync::LazyLock;

/// The version of this format; checked in the handshake and in every frame.
pub const VERSION: u8 = 2;
/// Bytes of a header.
pub const HEADER: usize = 40;

/// What a frame holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// The dialling side introduces itself.
    Hello = 1,
    /// The accepting side agrees.
    Welcome = 2,
    /// The accepting side refuses, and closes.
    Reject = 3,
    /// Acknowledgement, pressure, heartbeat. A node's may have a payload: its clock, or a confirmation for the restart barrier.
    Beat = 4,
    /// A batch of messages between nodes. Sequenced.
    Messages = 5,
    /// Requests of a client. Sequenced.
    Requests = 6,
    /// Answers to a client. Sequenced.
    Replies = 7,
    /// A question to the driver: counters, tables.
    Ask = 8,
    /// Its answer.
    Tell = 9,
    /// The sender closes in good order.
    Bye = 10,
    /// How far the sender's log is stable ([`Known`](super::points::Known)).
    Stable = 11,
    /// What a node knows of the [directory](super::directory), if anything in it was ever changed.
    Directory = 12,
    /// A client that speculates asks whether what it rests on is certain, and is told ([`Barrier`](super::points::Barrier)).
    Barrier = 13,
    /// On which [log records](super::points) a node rests: whoever knows what has become of them says so.
    Wait = 14,
    /// How far the sender's log is on its disk, for the arbiter, who vouches for that with a word about the sender's log.
    Report = 15,
}

impl Kind {
    fn from(byte: u8) -> Option<Kind> {
        use Kind::*;
        [
            Hello, Welcome, Reject, Beat, Messages, Requests, Replies, Ask, Tell, Bye, Stable, Directory,
            Barrier, Wait, Report,
        ]
        .into_iter()
        .find(|&k| k as u8 == byte)
    }
    fn sequenced(self) -> bool {
        matches!(self, Kind::Messages | Kind::Requests | Kind::Replies)
    }
}

/// A frame's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// What it holds.
    pub kind: Kind,
    /// The sender takes no requests for now.
    pub pressed: bool,
    /// The payload goes on in the stream's next frame.
    pub more: bool,
    /// Position in the stream, from 1; 0 for frames that are not sequenced.
    pub seq: u64,
    /// All frames of the other direction up to this one have arrived. Of a greeting: [its number](Header::greeting).
    pub ack: u64,
    /// The sender's log is stable up to this record, at least, when the frame leaves.
    pub stable: u64,
}

impl Header {
    /// Of a frame that belongs to no stream.
    pub fn side(kind: Kind) -> Header {
        Header { kind, pressed: false, more: false, seq: 0, ack: 0, stable: 0 }
    }

    /// Of a sender's next greeting, which is counted. The system may deliver one long after its connection was given up, and after later
    /// ones: what it says of the stream is no longer true then. Tools, and versions that do not count, say 0.
    pub fn greeting(count: &mut u64) -> Header {
        *count += 1;
        Header { ack: *count, ..Header::side(Kind::Hello) }
    }
}

/// Why bytes are no frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameError {
    /// Another version of the format, or no frame at all.
    Version(u8),
    /// An unknown kind.
    Kind(u8),
    /// Longer than the limit.
    Oversized(usize),
    /// The checksum is wrong.
    Checksum,
    /// A number where there should be none, none where there should be one, or one too far on.
    Sequence,
    /// A dependency header longer than its frame.
    Dependencies,
    /// A record of TLS.
    Encrypted,
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FrameError::Version(v) => write!(f, "frame of version {v}, expected {VERSION}"),
            FrameError::Kind(k) => write!(f, "unknown kind of frame {k}"),
            FrameError::Oversized(n) => write!(f, "frame of {n} bytes is over the limit"),
            FrameError::Checksum => f.write_str("wrong checksum"),
            FrameError::Sequence => f.write_str("frame out of sequence"),
            FrameError::Dependencies => f.write_str("dependency header longer than its frame"),
            FrameError::Encrypted => f.write_str(
                "the other side encrypts, this one does not: use one deployment file, with its `tls`, for all",
            ),
        }
    }
}
impl std::error::Error for FrameError {}

/// What a frame came of: a request that is traced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cause {
    /// The trace: the session and the number that the request had first.
    pub trace: u128,
    /// The step that sent the frame; 0 if the client did.
    pub span: u64,
}

impl Cause {
    /// Bytes that it takes in a frame.
    pub const LEN: usize = 25;
    const KIND: u8 = 1;

    /// Of a whole frame.
    #[inline]
    pub fn of(frame: &[u8]) -> Option<Cause> {
        let head = frame.get(HEADER..HEADER + Cause::LEN)?;
        let known = dependencies(frame) >= Cause::LEN && head[0] == Cause::KIND;
        let (trace, span) = (head[1..17].try_into().ok()?, head[17..].try_into().ok()?);
        known.then_some(Cause { trace: u128::from_le_bytes(trace), span: u64::from_le_bytes(span) })
    }

    /// The beginning of a dependency header.
    pub fn bytes(self) -> [u8; Cause::LEN] {
        let mut bytes = [Cause::KIND; Cause::LEN];
        bytes[1..17].copy_from_slice(&self.trace.to_le_bytes());
        bytes[17..].copy_from_slice(&self.span.to_le_bytes());
        bytes
    }
}

/// The length of a dependency header.
fn dependencies(frame: &[u8]) -> usize {
    usize::from(u16::from_le_bytes([frame[28], frame[29]]))
}

/// Reserves a header at the end of `out`, with a dependency header behind it.
pub fn begin(out: &mut Vec<u8>, dependencies: &[u8]) -> usize {
    let start = out.len();
    out.resize(start + HEADER, 0);
    let length = u16::try_from(dependencies.len()).expect("a dependency header is less than 64 KB");
    out[start + 28..start + 30].copy_from_slice(&length.to_le_bytes());
    out.extend_from_slice(dependencies);
    start
}

/// The last bytes of a frame, where they are long. They stay in their own memory, and are summed once for all frames that end with them.
#[derive(Clone, Debug)]
pub struct Tail {
    bytes: Bytes,
    sum: crc32fast::Hasher,
}

impl Tail {
    /// Fewer bytes are cheaper to copy.
    pub const LEAST: usize = 32 << 10;

    /// Sums them.
    pub fn new(bytes: Bytes) -> Tail {
        let mut sum = crc32fast::Hasher::new();
        sum.update(&bytes);
        Tail { bytes, sum }
    }

    /// What it was made of.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// Fills in the header of the frame that began at `start` and ends at the end of `out`.
pub fn finish(out: &mut [u8], start: usize, header: Header) {
    finish_with(&mut out[start..], None, header);
}

/// Fills in the header of a frame that may go on in a tail.
pub(super) fn finish_with(frame: &mut [u8], tail: Option<&Tail>, header: Header) {
    let len = frame.len() - HEADER + tail.map_or(0, |tail| tail.bytes.len());
    let len = u32::try_from(len).expect("a frame is less than 4 GB");
    frame[0..4].copy_from_slice(&len.to_le_bytes());
    frame[4] = VERSION;
    frame[5] = header.kind as u8;
    frame[6] = u8::from(header.pressed) | u8::from(header.more) << 1;
    frame[8..16].copy_from_slice(&header.seq.to_le_bytes());
    frame[16..24].copy_from_slice(&header.ack.to_le_bytes());
    frame[32..40].copy_from_slice(&header.stable.to_le_bytes());
    seal(frame, tail);
}

fn seal(frame: &mut [u8], tail: Option<&Tail>) {
    let sum = checksum(frame, tail);
    frame[24..28].copy_from_slice(&sum.to_le_bytes());
}

fn checksum(frame: &[u8], tail: Option<&Tail>) -> u32 {
    // A new one asks what the processor can do, which for a short frame takes half as long as the sum.
    static NEW: LazyLock<crc32fast::Hasher> = LazyLock::new(crc32fast::Hasher::new);
    let mut hasher = NEW.clone();
    hasher.update(&frame[..24]);
    hasher.update(&frame[28..]);
    if let Some(tail) = tail {
        hasher.combine(&tail.sum);
    }
    hasher.finalize()
}

/// Appends a whole frame.
pub fn push(out: &mut Vec<u8>, header: Header, payload: &[u8]) {
    let start = begin(out, &[]);
    out.extend_from_slice(payload);
    finish(out, start, header);
}

/// How many bytes the frame at the beginning of `bytes` says that it takes, once [`parse`] can judge that.
pub(crate) fn length(bytes: &[u8]) -> Option<usize> {
    Some(HEADER.saturating_add(u32::from_le_bytes(*bytes.get(..HEADER)?.first_chunk()?) as usize))
}

/// A frame's header and payload, and how many bytes it took.
pub type Parsed<'a> = (Header, &'a [u8], usize);

/// Takes one frame from the beginning of `bytes`: header, payload, bytes used; `None` if it is not whole.
/// Judges the header as soon as it is there, so that a lie about the length costs no memory.
pub fn parse(bytes: &[u8], limit: usize) -> Result<Option<Parsed<'_>>, FrameError> {
    // The first bytes of an alert and of a greeting of TLS. Such a frame would have flags that there are not, or be a
    // `Hello` of 64 KB.
    if let [0x15, 3, _, 0, 2, _, 10..=255, ..] | [0x16, 3, 1..=4, _, _, 1, 0, ..] = bytes {
        return Err(FrameError::Encrypted);
    }
    // The first bytes already tell strangers from friends.
    if let Some(&version) = bytes.get(4)
        && version != VERSION
    {
        return Err(FrameError::Version(version));
    }
    let Some(head) = bytes.first_chunk::<HEADER>() else { return Ok(None) };
    let word = |at: usize| u64::from_le_bytes(head[at..at + 8].try_into().expect("eight bytes"));
    let half = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("four bytes"));
    let kind = Kind::from(head[5]).ok_or(FrameError::Kind(head[5]))?;
    let len = half(0) as usize;
    if len > limit {
        return Err(FrameError::Oversized(len));
    }
    let (pressed, more) = (head[6] & 1 == 1, goes_on(head));
    let header = Header { kind, pressed, more, seq: word(8), ack: word(16), stable: word(32) };
    if kind.sequenced() != (header.seq != 0) {
        return Err(FrameError::Sequence);
    }
    let dependencies = dependencies(head);
    if dependencies > len {
        return Err(FrameError::Dependencies);
    }
    let Some(frame) = bytes.get(..HEADER + len) else { return Ok(None) };
    if checksum(frame, None) != half(24) {
        return Err(FrameError::Checksum);
    }
    Ok(Some((header, &frame[HEADER + dependencies..], HEADER + len)))
}

/// Whether the payload of the frame at the beginning of `bytes` goes on in the next one.
pub(super) fn goes_on(bytes: &[u8]) -> bool {
    bytes[6] & 2 == 2
}

/// Renumbers a frame in place and sets its acknowledgement.
pub fn restamp(frame: &mut [u8], tail: Option<&Tail>, seq: u64, ack: u64) {
    frame[8..16].copy_from_slice(&seq.to_le_bytes());
    frame[16..24].copy_from_slice(&ack.to_le_bytes());
    seal(frame, tail);
}
