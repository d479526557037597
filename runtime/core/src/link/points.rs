//! Dependency tracking for speculative durability. A *point* names a WAL record of another node that may still be lost.
//!
//! A point includes the incarnation, because a node that lost records reuses their numbers. Two sets can therefore be
//! merged without knowing what is already lost: a node that later learns where an incarnation ended still finds the
//! affected points in the set.

use super::frame::{Cause, HEADER};
use crate::wire::{Reader, WireError, put_varint};

/// Names one WAL record. A state that depends on the record is rolled back if the record is lost.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Point {
    /// The node that wrote the record.
    pub node: u32,
    /// The incarnation that wrote the record.
    pub incarnation: u64,
    /// The record number.
    pub record: u64,
}

/// A set of dependencies. It keeps only the last record of each incarnation, which implies all earlier ones.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Points(Vec<Point>);

impl From<Point> for Points {
    fn from(point: Point) -> Points {
        Points(vec![point])
    }
}

impl Points {
    /// Adds a point.
    pub fn add(&mut self, point: Point) {
        let key = |point: &Point| (point.node, point.incarnation);
        match self.0.binary_search_by_key(&key(&point), key) {
            Ok(at) => self.0[at].record = self.0[at].record.max(point.record),
            Err(at) => self.0.insert(at, point),
        }
    }

    /// Adds all points of another set.
    pub fn unite(&mut self, other: &Points) {
        other.0.iter().for_each(|&point| self.add(point));
    }

    /// The points, sorted by node and incarnation.
    pub fn iter(&self) -> impl Iterator<Item = &Point> {
        self.0.iter()
    }

    /// Keeps those that satisfy the condition.
    pub fn retain(&mut self, keep: impl FnMut(&Point) -> bool) {
        self.0.retain(keep);
    }

    /// Whether a dependency on this set implies one on `point`.
    pub(crate) fn cover(&self, point: &Point) -> bool {
        let same = |other: &&Point| (other.node, other.incarnation) == (point.node, point.incarnation);
        self.0.iter().find(same).is_some_and(|other| other.record >= point.record)
    }

    /// The number of points.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Appends the wire form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(self.0.len() as u64, out);
        for point in &self.0 {
            put_varint(point.node.into(), out);
            put_varint(point.incarnation, out);
            put_varint(point.record, out);
        }
    }

    /// Reads the wire form.
    pub fn decode(input: &mut Reader<'_>) -> Result<Points, WireError> {
        let mut points = Points::default();
        for _ in 0..input.length()? {
            let node = input.varint()?;
            let node =
                u32::try_from(node).map_err(|_| WireError::Invalid("node: its number is too large"))?;
            points.add(Point { node, incarnation: input.varint()?, record: input.varint()? });
        }
        Ok(points)
    }
}

/// The longest dependency header that a frame may have.
pub(crate) const MAX_DEPENDENCY_HEADER: usize = u16::MAX as usize;
/// The tag of the dependency header's part that holds the sender's last record (8 bytes) and its points.
const KIND: u8 = 2;

/// Appends the sender's dependencies to a dependency header. Its own last record is filled in when the frame is closed
/// ([`set_record`]).
pub(crate) fn push_head(points: &Points, head: &mut Vec<u8>) {
    head.push(KIND);
    head.extend_from_slice(&[0; 8]);
    points.encode(head);
}

/// The byte range of that part in `frame`, without its tag, if the frame has one.
fn place(frame: &[u8]) -> Option<std::ops::Range<usize>> {
    let end = HEADER + usize::from(u16::from_le_bytes([*frame.get(28)?, *frame.get(29)?]));
    let begin = HEADER + Cause::of(frame).map_or(0, |_| Cause::LEN);
    (begin + 9 <= end && *frame.get(begin)? == KIND).then_some(begin + 1..end)
}

/// Sets the record of its sender that a frame depends on, if the frame has such a field.
pub(crate) fn set_record(frame: &mut [u8], record: u64) {
    if let Some(place) = place(frame) {
        frame[place.start..place.start + 8].copy_from_slice(&record.to_le_bytes());
    }
}

/// The dependencies of a complete frame: its sender's last record, and points of other nodes. Empty if the frame lists
/// none.
pub fn of(frame: &[u8]) -> Result<(u64, Points), WireError> {
    let Some(place) = place(frame) else { return Ok((0, Points::default())) };
    let mut input = Reader::new(frame.get(place).ok_or(WireError::Truncated)?);
    Ok((u64::from_le_bytes(input.array()?), Points::decode(&mut input)?))
}

/// What is known of a node's WAL: its durable position, and where its earlier incarnations ended.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct WalStatus {
    /// The node's latest known incarnation, or 0 if nothing is known.
    pub incarnation: u64,
    /// The last durable record.
    pub durable: u64,
    /// Where earlier incarnations ended, as sorted pairs `(upto, record)`. The incarnations after the previous pair's
    /// `upto`, up to this `upto`, ended at `record`.
    pub ends: Vec<(u64, u64)>,
}

/// The end of incarnations whose data directory is lost: all their records count as durable. Clients have seen
/// responses that depend on some of them, and each peer knows a different prefix to be durable. Under group commit,
/// peers also keep what they received from such a node.
pub const ALL_RECORDS: u64 = u64::MAX;

/// The last incarnation in these [ends](WalStatus::ends) whose data directory is lost, or 0 if there is none.
pub(super) fn last_lost(ends: &[(u64, u64)]) -> u64 {
    ends.iter().rfind(|(_, record)| *record == ALL_RECORDS).map_or(0, |(upto, _)| *upto)
}

/// The status of a point. The status of a set of points is their maximum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Verdict {
    /// The record is committed.
    Certain,
    /// The status is not known yet.
    Open,
    /// The record is lost.
    Lost,
}

impl WalStatus {
    /// The status of `record` of `incarnation`.
    pub fn verdict(&self, incarnation: u64, record: u64) -> Verdict {
        if incarnation > self.incarnation {
            return Verdict::Open;
        }
        if incarnation == self.incarnation {
            return if record <= self.durable { Verdict::Certain } else { Verdict::Open };
        }
        if record <= self.end(incarnation) { Verdict::Certain } else { Verdict::Lost }
    }

    /// Where an earlier incarnation ended.
    pub fn end(&self, incarnation: u64) -> u64 {
        self.ends.iter().find(|(upto, _)| *upto >= incarnation).map_or(0, |(_, record)| *record)
    }

    /// Whether an earlier incarnation's data directory is lost, so that its end is unknown.
    pub fn is_replaced(&self, incarnation: u64) -> bool {
        self.end(incarnation) == ALL_RECORDS
    }

    /// Merges a newer statement about the node. Returns whether it reveals that an incarnation has ended.
    pub fn hear(&mut self, reported: WalStatus) -> bool {
        if reported.incarnation < self.incarnation {
            return false; // the statement is from a stale process
        }
        let ended = reported.incarnation > self.incarnation;
        if ended && reported.incarnation > 1 && reported.ends.is_empty() {
            return false; // without the ends, all records of earlier incarnations would seem lost
        }
        self.durable = if ended { reported.durable } else { self.durable.max(reported.durable) };
        self.incarnation = reported.incarnation;
        // Ends are sent only once per connection.
        if !reported.ends.is_empty() {
            let mut heard = std::mem::replace(&mut self.ends, reported.ends);
            // Keep the ends that the node lost with its data directory.
            let gone = last_lost(&self.ends);
            heard.retain(|(upto, _)| *upto <= gone);
            self.follow(&heard);
        }
        ended
    }

    /// The record at which others have ended the node's WAL, if the node's own view `own` has it continue beyond that.
    pub fn cuts(&self, own: &WalStatus) -> Option<u64> {
        let continues = |(upto, record): &&(u64, u64)| {
            !own.is_replaced(*upto) && own.verdict(*upto, record.saturating_add(1)) != Verdict::Lost
        };
        self.ends.iter().filter(continues).map(|(_, record)| *record).min()
    }

    /// Adopts `left`, the ends of the member slot's previous node. They override what its current node says.
    pub fn follow(&mut self, left: &[(u64, u64)]) {
        let (Some(first), Some(last)) = (left.first(), left.last()) else { return };
        // Keep the ends that the previous node had lost with a data directory.
        let earlier = self.ends.iter().filter(|end| first.1 == ALL_RECORDS && end.0 < first.0);
        let later = self.ends.iter().filter(|end| end.0 > last.0);
        self.ends = earlier.chain(left).chain(later).copied().collect();
    }

    /// The wire form.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(self.incarnation, &mut out);
        put_varint(self.durable, &mut out);
        for (upto, record) in &self.ends {
            put_varint(*upto, &mut out);
            put_varint(*record, &mut out);
        }
        out
    }

    /// Reads the wire form.
    pub fn decode(bytes: &[u8]) -> Result<WalStatus, WireError> {
        let mut input = Reader::new(bytes);
        let mut known =
            WalStatus { incarnation: input.varint()?, durable: input.varint()?, ends: Vec::new() };
        while !input.is_empty() {
            known.ends.push((input.varint()?, input.varint()?));
        }
        Ok(known)
    }
}

/// A speculative client's query whether some points are committed. Barrier 0 has no points, and announces that the
/// client speculates.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Barrier {
    /// The client's number for the barrier.
    pub number: u64,
    /// The client's dependencies.
    pub on: Points,
}

impl Barrier {
    /// The wire form.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(self.number, &mut out);
        self.on.encode(&mut out);
        out
    }

    /// Reads the wire form.
    pub fn decode(bytes: &[u8]) -> Result<Barrier, WireError> {
        let mut input = Reader::new(bytes);
        Ok(Barrier { number: input.varint()?, on: Points::decode(&mut input)? })
    }

    /// Encodes the response to a barrier. The first response for number 0 says whether the node speculates. A later one
    /// says that a dependency of one of the client's requests is lost.
    pub fn answer(number: u64, verdict: Verdict) -> Vec<u8> {
        let mut out = vec![verdict as u8];
        put_varint(number, &mut out);
        out
    }

    /// Decodes the response to a barrier.
    pub fn answered(bytes: &[u8]) -> Result<(u64, Verdict), WireError> {
        let mut input = Reader::new(bytes);
        let byte = input.byte()?;
        let verdict = [Verdict::Certain, Verdict::Open, Verdict::Lost].into_iter().find(|v| *v as u8 == byte);
        Ok((input.varint()?, verdict.ok_or(WireError::Invalid("verdict"))?))
    }
}

/// Appends to [`WalStatus::ends`] that the incarnations up to `upto` ended at `record`. Equal ends are merged, so a
/// crash loop without writes does not grow the list.
pub(crate) fn push_end(ends: &mut Vec<(u64, u64)>, upto: u64, record: u64) {
    match ends.last_mut() {
        Some((last, same)) if *same == record => *last = upto.max(*last),
        _ => ends.push((upto, record)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::frame::{self, Header, Kind};

    fn point(node: u32, incarnation: u64, record: u64) -> Point {
        Point { node, incarnation, record }
    }

    #[test]
    fn sets_keep_the_last_record_of_each_incarnation() {
        let mut points = Points::default();
        for added in [point(2, 1, 9), point(1, 1, 4), point(2, 1, 7), point(2, 2, 8)] {
            points.add(added);
        }
        let all: Vec<Point> = points.iter().copied().collect();
        assert_eq!(all, [point(1, 1, 4), point(2, 1, 9), point(2, 2, 8)]);
        let mut bytes = Vec::new();
        points.encode(&mut bytes);
        assert_eq!(Points::decode(&mut Reader::new(&bytes)), Ok(points));
    }

    #[test]
    fn a_frame_carries_its_dependencies_with_and_without_a_trace() {
        let mut points = Points::default();
        points.add(point(3, 1, 12));
        for cause in [None, Some(Cause { trace: 5, span: 6 })] {
            let mut head = cause.map_or(Vec::new(), |cause| cause.bytes().to_vec());
            push_head(&points, &mut head);
            let mut bytes = Vec::new();
            frame::begin(&mut bytes, &head);
            bytes.extend_from_slice(b"payload");
            set_record(&mut bytes, 77);
            frame::finish(&mut bytes, 0, Header { seq: 1, ..Header::side(Kind::Messages) });
            let (_, payload, _) = frame::parse(&bytes, 1000).expect("sound").expect("whole");
            assert_eq!(payload, b"payload");
            assert_eq!(Cause::of(&bytes), cause);
            assert_eq!(of(&bytes), Ok((77, points.clone())));
        }
        let mut plain = Vec::new();
        frame::push(&mut plain, Header::side(Kind::Beat), b"");
        assert_eq!(of(&plain), Ok((0, Points::default())));
    }

    #[test]
    fn a_fenced_node_learns_where_its_wal_ends() {
        let cut = WalStatus { incarnation: 4, durable: 10, ends: vec![(2, 5), (3, 10)] };
        let own =
            |incarnation, ends: &[(u64, u64)]| WalStatus { incarnation, durable: 12, ends: ends.to_vec() };
        assert_eq!(cut.cuts(&own(3, &[(2, 5)])), Some(10), "it was only silent");
        assert_eq!(cut.cuts(&own(4, &[(2, 5), (3, 12)])), Some(10), "it has died since");
        assert_eq!(cut.cuts(&own(5, &[(2, 5), (4, 10)])), None, "it knows");
        assert_eq!(cut.cuts(&own(9, &[(8, ALL_RECORDS)])), None, "its folder is another one");
        let mut heir = own(9, &[(8, 0)]);
        heir.follow(&cut.ends);
        assert_eq!(heir.ends, [(2, 5), (3, 10), (8, 0)]);
    }

    #[test]
    fn an_end_decides_what_was_lost() {
        let mut ends = Vec::new();
        push_end(&mut ends, 1, 10);
        push_end(&mut ends, 2, 10);
        push_end(&mut ends, 3, 15);
        assert_eq!(ends, [(2, 10), (3, 15)]);
        let mut known = WalStatus::default();
        assert_eq!(known.verdict(1, 1), Verdict::Open);
        assert!(known.hear(WalStatus { incarnation: 1, durable: 5, ends: Vec::new() }));
        assert_eq!((known.verdict(1, 5), known.verdict(1, 6)), (Verdict::Certain, Verdict::Open));
        assert!(!known.hear(WalStatus { incarnation: 4, durable: 15, ends: Vec::new() }));
        assert_eq!(known.verdict(1, 5), Verdict::Certain);
        let later = WalStatus { incarnation: 4, durable: 15, ends };
        assert_eq!(WalStatus::decode(&later.encode()), Ok(later.clone()));
        assert!(known.hear(later));
        assert!(!known.hear(WalStatus { incarnation: 4, durable: 16, ends: Vec::new() }));
        let points = [(1, 10), (1, 11), (2, 11), (3, 15), (3, 16), (4, 16), (4, 17), (5, 1)];
        let (certain, open, lost) = (Verdict::Certain, Verdict::Open, Verdict::Lost);
        let verdicts = points.map(|(incarnation, record)| known.verdict(incarnation, record));
        assert_eq!(verdicts, [certain, lost, lost, certain, lost, certain, open, open]);
        // A statement from a stale process is ignored.
        assert!(!known.hear(WalStatus { incarnation: 3, durable: 99, ends: Vec::new() }));
        assert_eq!(known.verdict(3, 16), lost);
        // A lost data directory changes no final verdict, and open records become committed.
        assert!(known.hear(WalStatus { incarnation: 9, durable: 0, ends: vec![(8, ALL_RECORDS)] }));
        let verdicts = points.map(|(incarnation, record)| known.verdict(incarnation, record));
        assert_eq!(verdicts, [certain, lost, lost, certain, lost, certain, certain, certain]);
    }
}
