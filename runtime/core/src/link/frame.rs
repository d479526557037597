//! The wire format of frames, the units sent over a connection.
//!
//! A frame is a header, an optional dependency header, and a payload. Sequenced frames belong to a stream and are
//! resent until acknowledged; the others concern only the connection. Every header piggybacks the acknowledgement for
//! the opposite direction and the sender's backpressure flag, so a busy connection needs no extra frames for them.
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
//! 28  length of the dependency header     u16    it follows the header; receivers skip parts that they do not know
//! 30  partition                           u16    reserved: 0
//! 32  the sender's durable WAL position   u64    between nodes; see `extent`
//! ```
//!
//! The dependency header has two optional parts, in this order:
//! - the [`Cause`] of a traced frame: the byte 1, trace (u128), span (u64);
//! - the [WAL records](super::points) that the frame depends on: the byte 2, the sender's last record (u64), and the
//!   records of other nodes.
//!
//! A payload that exceeds the frame limit is split over several frames of one stream. All but the last have the flag
//! "more follows".
//!
//! Integers are little-endian. The checksum goes beyond TCP's: it also catches our own bugs in stream buffers, which
//! outlive their connections.

use crate::data::Bytes;
use std::sync::LazyLock;

/// The version of this format; checked in the handshake and in every frame.
pub const VERSION: u8 = 2;
/// Bytes of a header.
pub const HEADER: usize = 40;

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// The dialling side's handshake.
    Hello = 1,
    /// The accepting side completes the handshake.
    Welcome = 2,
    /// The accepting side refuses, and closes.
    Reject = 3,
    /// A heartbeat, with the acknowledgement and the backpressure flag. A node's may have a payload: a clock
    /// reading, a confirmation for the restart barrier, or hashes of its state machines.
    Beat = 4,
    /// A batch of messages between nodes. Sequenced.
    Messages = 5,
    /// Requests of a client. Sequenced.
    Requests = 6,
    /// Responses to a client. Sequenced.
    Replies = 7,
    /// A tool's query to the driver, such as for counters or tables.
    Ask = 8,
    /// The response to `Ask`.
    QueryReply = 9,
    /// The sender closes the connection gracefully.
    Bye = 10,
    /// The durable position of the sender's WAL ([`WalStatus`](super::points::WalStatus)).
    Durable = 11,
    /// The sender's membership [directory](super::directory). Sent only if it has ever changed. Before a
    /// `Reject`, the [placement](super::placement).
    Directory = 12,
    /// A speculative client's query whether its dependencies are committed, or the response
    /// ([`Barrier`](super::points::Barrier)).
    Barrier = 13,
    /// The [WAL records](super::points) that the sender depends on. A receiver that knows their status reports it.
    Wait = 14,
    /// Reports the sender's durable position to the fencing coordinator (the fencing coordinator), which acknowledges
    /// it.
    Report = 15,
    /// How far the sender is in an [upgrade](super::additions). Only a node whose handshake asks for it gets one.
    Upgrade = 16,
}

impl Kind {
    fn from(byte: u8) -> Option<Kind> {
        use Kind::*;
        [
            Hello, Welcome, Reject, Beat, Messages, Requests, Replies, Ask, QueryReply, Bye, Durable,
            Directory, Barrier, Wait, Report, Upgrade,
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
    /// The frame's type.
    pub kind: Kind,
    /// Backpressure: the sender currently accepts no requests. In a node's `Hello`, it reads `Upgrade` frames.
    pub pressed: bool,
    /// The payload continues in the stream's next frame.
    pub more: bool,
    /// Position in the stream, from 1; 0 for frames that are not sequenced.
    pub seq: u64,
    /// The cumulative acknowledgement for the opposite direction. In a `Hello`, the
    /// [handshake number](Header::hello).
    pub ack: u64,
    /// When the frame leaves, the sender's WAL is durable at least up to this record. In a `Hello`, the hash of a
    /// node's `agreed` parameters, or 0. In a `Welcome`, the fingerprint if either side lists `compatible` versions.
    pub durable: u64,
}

impl Header {
    /// The header of an unsequenced frame.
    pub fn side(kind: Kind) -> Header {
        Header { kind, pressed: false, more: false, seq: 0, ack: 0, durable: 0 }
    }

    /// The header of the sender's next `Hello`, numbered by incrementing `count`. The network may deliver a `Hello`
    /// long after its connection was abandoned, and after later ones; the number shows that its stream position is
    /// stale. Tools, and versions that do not number handshakes, send 0.
    pub fn hello(count: &mut u64) -> Header {
        *count += 1;
        Header { ack: *count, ..Header::side(Kind::Hello) }
    }
}

/// Why bytes are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// Another version of the format, or no frame at all.
    #[error("frame of version {0}, expected {expected}", expected = VERSION)]
    Version(u8),
    /// An unknown kind.
    #[error("unknown kind of frame {0}")]
    Kind(u8),
    /// Longer than the limit.
    #[error("frame of {0} bytes is over the limit")]
    Oversized(usize),
    /// The checksum is wrong.
    #[error("wrong checksum")]
    Checksum,
    /// The sequence number is unexpected, missing, or too far ahead.
    #[error("frame out of sequence")]
    Sequence,
    /// A dependency header longer than its frame.
    #[error("dependency header longer than its frame")]
    Dependencies,
    /// The bytes are a TLS record.
    #[error("the other side encrypts, this one does not: use one deployment file, with its `tls`, for all")]
    Encrypted,
}

/// The tracing context of a frame that results from a traced request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cause {
    /// The trace id: the request's session and original number.
    pub trace: u128,
    /// The step that sent the frame; 0 if the client did.
    pub span: u64,
}

impl Cause {
    /// The encoded length in bytes.
    pub(crate) const LEN: usize = 25;
    const KIND: u8 = 1;

    /// Reads the cause from a complete frame, if it has one.
    #[inline]
    pub fn of(frame: &[u8]) -> Option<Cause> {
        let head = frame.get(HEADER..HEADER + Cause::LEN)?;
        let known = dependencies(frame) >= Cause::LEN && head[0] == Cause::KIND;
        let (trace, span) = (head[1..17].try_into().ok()?, head[17..].try_into().ok()?);
        known.then_some(Cause { trace: u128::from_le_bytes(trace), span: u64::from_le_bytes(span) })
    }

    /// The encoding, which starts a dependency header.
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

/// Reserves a header at the end of `out`, and appends the dependency header. Returns the frame's offset.
pub fn begin(out: &mut Vec<u8>, dependencies: &[u8]) -> usize {
    let start = out.len();
    out.resize(start + HEADER, 0);
    let length = u16::try_from(dependencies.len()).expect("a dependency header is less than 64 KB");
    out[start + 28..start + 30].copy_from_slice(&length.to_le_bytes());
    out.extend_from_slice(dependencies);
    start
}

/// A long suffix of a frame. It is shared instead of copied, and checksummed once for all frames that end with it.
#[derive(Clone, Debug)]
pub struct Tail {
    bytes: Bytes,
    sum: crc32fast::Hasher,
}

impl Tail {
    /// The minimum length of a tail. Shorter data is cheaper to copy.
    pub const LEAST: usize = 32 << 10;

    /// Wraps `bytes`, and computes their checksum.
    pub fn new(bytes: Bytes) -> Tail {
        let mut sum = crc32fast::Hasher::new();
        sum.update(&bytes);
        Tail { bytes, sum }
    }

    /// The tail's bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// Fills in the header of the frame that began at `start` and ends at the end of `out`.
pub fn finish(out: &mut [u8], start: usize, header: Header) {
    finish_with(&mut out[start..], None, header);
}

/// Fills in the header of a frame that may continue in `tail`.
pub(super) fn finish_with(frame: &mut [u8], tail: Option<&Tail>, header: Header) {
    let len = frame.len() - HEADER + tail.map_or(0, |tail| tail.bytes.len());
    let len = u32::try_from(len).expect("a frame is less than 4 GB");
    frame[0..4].copy_from_slice(&len.to_le_bytes());
    frame[4] = VERSION;
    frame[5] = header.kind as u8;
    frame[6] = u8::from(header.pressed) | u8::from(header.more) << 1;
    frame[8..16].copy_from_slice(&header.seq.to_le_bytes());
    frame[16..24].copy_from_slice(&header.ack.to_le_bytes());
    frame[32..40].copy_from_slice(&header.durable.to_le_bytes());
    seal(frame, tail);
}

fn seal(frame: &mut [u8], tail: Option<&Tail>) {
    let sum = checksum(frame, tail);
    frame[24..28].copy_from_slice(&sum.to_le_bytes());
}

fn checksum(frame: &[u8], tail: Option<&Tail>) -> u32 {
    // Creating a hasher detects CPU features, which takes half as long as checksumming a short frame.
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

/// The total length that the frame at the start of `bytes` declares, once its header is complete.
pub(crate) fn length(bytes: &[u8]) -> Option<usize> {
    Some(HEADER.saturating_add(u32::from_le_bytes(*bytes.get(..HEADER)?.first_chunk()?) as usize))
}

/// A frame's header and payload, and its total length.
pub type Parsed<'a> = (Header, &'a [u8], usize);

/// Parses the frame at the start of `bytes`, or returns `None` if it is incomplete. Validates the header as soon as it
/// has arrived, so that a bogus length costs no memory.
pub fn parse(bytes: &[u8], limit: usize) -> Result<Option<Parsed<'_>>, FrameError> {
    // These are the first bytes of a TLS alert and of a TLS handshake. Read as a frame, they would have undefined
    // flags, or be a `Hello` of 64 KB.
    if let [0x15, 3, _, 0, 2, _, 10..=255, ..] | [0x16, 3, 1..=4, _, _, 1, 0, ..] = bytes {
        return Err(FrameError::Encrypted);
    }
    // Reject other protocols without waiting for a whole header.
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
    let (pressed, more) = (head[6] & 1 == 1, continues(head));
    let header = Header { kind, pressed, more, seq: word(8), ack: word(16), durable: word(32) };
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

/// Whether the payload of the frame at the start of `bytes` continues in the next frame.
pub(super) fn continues(bytes: &[u8]) -> bool {
    bytes[6] & 2 == 2
}

/// Renumbers a frame in place and sets its acknowledgement.
pub fn restamp(frame: &mut [u8], tail: Option<&Tail>, seq: u64, ack: u64) {
    frame[8..16].copy_from_slice(&seq.to_le_bytes());
    frame[16..24].copy_from_slice(&ack.to_le_bytes());
    seal(frame, tail);
}
