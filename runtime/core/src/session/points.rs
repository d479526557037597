//! What a state or a frame rests on beside the log of its own node: records of other nodes that may still be lost.
//!
//! A point names the incarnation, since a node that lost records numbers new ones like them. So two sets can be united without
//! asking what is lost already: whoever hears later where an incarnation ended finds it in the set.

use super::frame::{Cause, HEADER};
use crate::wire::{Reader, WireError, put_varint};

/// A log record: who rests on it is lost with it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Point {
    /// Whose record.
    pub node: u32,
    /// Which start of that node wrote it.
    pub incarnation: u64,
    /// Its number.
    pub record: u64,
}

/// A set of points, with the last record of each incarnation: it rests on all before, too.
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

    /// Its points, by node and incarnation.
    pub fn iter(&self) -> impl Iterator<Item = &Point> {
        self.0.iter()
    }

    /// Keeps those that satisfy the condition.
    pub fn retain(&mut self, keep: impl FnMut(&Point) -> bool) {
        self.0.retain(keep);
    }

    /// Whether whoever rests on these rests on a point, too.
    pub fn cover(&self, point: &Point) -> bool {
        let same = |other: &&Point| (other.node, other.incarnation) == (point.node, point.incarnation);
        self.0.iter().find(same).is_some_and(|other| other.record >= point.record)
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Appends them.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(self.0.len() as u64, out);
        for point in &self.0 {
            put_varint(point.node.into(), out);
            put_varint(point.incarnation, out);
            put_varint(point.record, out);
        }
    }

    /// Reads them.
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
pub const MOST_HEAD: usize = u16::MAX as usize;
/// In a dependency header: the sender's last record, a word, and what it rests on beside it.
const KIND: u8 = 2;

/// Appends what a frame's sender rests on to a dependency header. Its own last record is filled in when the frame is closed
/// ([`set_record`]).
pub fn push_head(points: &Points, head: &mut Vec<u8>) {
    head.push(KIND);
    head.extend_from_slice(&[0; 8]);
    points.encode(head);
}

/// Where that part begins in a frame's dependency header, if it has one.
fn place(frame: &[u8]) -> Option<std::ops::Range<usize>> {
    let end = HEADER + usize::from(u16::from_le_bytes([*frame.get(28)?, *frame.get(29)?]));
    let begin = HEADER + Cause::of(frame).map_or(0, |_| Cause::LEN);
    (begin + 9 <= end && *frame.get(begin)? == KIND).then_some(begin + 1..end)
}

/// Says which record of its sender a frame rests on, if it has room for that.
pub fn set_record(frame: &mut [u8], record: u64) {
    if let Some(place) = place(frame) {
        frame[place.start..place.start + 8].copy_from_slice(&record.to_le_bytes());
    }
}

/// What a whole frame rests on: the last record of its sender, and points of others. Nothing, if it does not say.
pub fn of(frame: &[u8]) -> Result<(u64, Points), WireError> {
    let Some(place) = place(frame) else { return Ok((0, Points::default())) };
    let mut input = Reader::new(frame.get(place).ok_or(WireError::Truncated)?);
    Ok((u64::from_le_bytes(input.array()?), Points::decode(&mut input)?))
}

/// What a node says of its log.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Known {
    /// Which start of the node it is about; 0 if nothing is known.
    pub incarnation: u64,
    /// Its last record that is stable.
    pub stable: u64,
    /// Where earlier incarnations ended: all up to one, and after the one before in this list, at this record. In order.
    pub ends: Vec<(u64, u64)>,
}

/// The end of incarnations whose folder is lost: all that they wrote counts. Clients were told what rests on some of it, and each node knows
/// another part to have been stable. Under group commit others keep what they took from such a node, too.
pub const WHOLE: u64 = u64::MAX;

/// The last incarnation among these [ends](Known::ends) whose folder is lost; 0 if none is.
pub(super) fn last_lost(ends: &[(u64, u64)]) -> u64 {
    ends.iter().rfind(|(_, record)| *record == WHOLE).map_or(0, |(upto, _)| *upto)
}

/// What is known of a point; of several, the greatest counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Verdict {
    /// It is stable.
    Certain,
    /// Nobody knows yet.
    Open,
    /// It is gone.
    Lost,
}

impl Known {
    /// What this says of a record.
    pub fn verdict(&self, incarnation: u64, record: u64) -> Verdict {
        if incarnation > self.incarnation {
            return Verdict::Open;
        }
        if incarnation == self.incarnation {
            return if record <= self.stable { Verdict::Certain } else { Verdict::Open };
        }
        if record <= self.end(incarnation) { Verdict::Certain } else { Verdict::Lost }
    }

    /// Where an earlier incarnation ended.
    pub fn end(&self, incarnation: u64) -> u64 {
        self.ends.iter().find(|(upto, _)| *upto >= incarnation).map_or(0, |(_, record)| *record)
    }

    /// Whether an earlier incarnation's folder is lost, so that nobody can say where it ended.
    pub fn is_replaced(&self, incarnation: u64) -> bool {
        self.end(incarnation) == WHOLE
    }

    /// Takes what the node says now. Whether an incarnation has ended that was not known to have.
    pub fn hear(&mut self, said: Known) -> bool {
        if said.incarnation < self.incarnation {
            return false; // by a process that is out of date
        }
        let ended = said.incarnation > self.incarnation;
        if ended && said.incarnation > 1 && said.ends.is_empty() {
            return false; // all of earlier ones would seem lost until their ends come
        }
        self.stable = if ended { said.stable } else { self.stable.max(said.stable) };
        self.incarnation = said.incarnation;
        // Ends are said once for each connection.
        if !said.ends.is_empty() {
            let mut heard = std::mem::replace(&mut self.ends, said.ends);
            // What the node has forgotten with its folder stays as it was heard.
            let gone = last_lost(&self.ends);
            heard.retain(|(upto, _)| *upto <= gone);
            self.follow(&heard);
        }
        ended
    }

    /// Where the log ended for others, if `own`, which the node says itself, takes it to have gone on.
    pub fn cuts(&self, own: &Known) -> Option<u64> {
        let goes_on = |(upto, record): &&(u64, u64)| {
            !own.is_replaced(*upto) && own.verdict(*upto, record.saturating_add(1)) != Verdict::Lost
        };
        self.ends.iter().filter(goes_on).map(|(_, record)| *record).min()
    }

    /// Whoever had the seat before ended there, whatever the one that has it now says.
    pub fn follow(&mut self, left: &[(u64, u64)]) {
        let (Some(first), Some(last)) = (left.first(), left.last()) else { return };
        // What that one had forgotten with a folder stays as it was heard.
        let earlier = self.ends.iter().filter(|end| first.1 == WHOLE && end.0 < first.0);
        let later = self.ends.iter().filter(|end| end.0 > last.0);
        self.ends = earlier.chain(left).chain(later).copied().collect();
    }

    /// The wire form.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(self.incarnation, &mut out);
        put_varint(self.stable, &mut out);
        for (upto, record) in &self.ends {
            put_varint(*upto, &mut out);
            put_varint(*record, &mut out);
        }
        out
    }

    /// Reads the wire form.
    pub fn decode(bytes: &[u8]) -> Result<Known, WireError> {
        let mut input = Reader::new(bytes);
        let mut known = Known { incarnation: input.varint()?, stable: input.varint()?, ends: Vec::new() };
        while !input.is_empty() {
            known.ends.push((input.varint()?, input.varint()?));
        }
        Ok(known)
    }
}

/// What a client that speculates asks a node: whether these points are certain. With number 0 it asks about none, and makes itself known.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Barrier {
    /// The client's number for it.
    pub number: u64,
    /// What it rests on.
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

    /// The wire form of an answer. To number 0 it says whether what the node tells may still be lost; later, that something is which a request
    /// of the client's rested on.
    pub fn answer(number: u64, verdict: Verdict) -> Vec<u8> {
        let mut out = vec![verdict as u8];
        put_varint(number, &mut out);
        out
    }

    /// Reads an answer.
    pub fn answered(bytes: &[u8]) -> Result<(u64, Verdict), WireError> {
        let mut input = Reader::new(bytes);
        let byte = input.byte()?;
        let verdict = [Verdict::Certain, Verdict::Open, Verdict::Lost].into_iter().find(|v| *v as u8 == byte);
        Ok((input.varint()?, verdict.ok_or(WireError::Invalid("verdict"))?))
    }
}

/// Adds the end of all incarnations up to one to a list of [`Known::ends`]. Nodes that keep dying before they write anything do not
/// make it longer.
pub fn push_end(ends: &mut Vec<(u64, u64)>, upto: u64, record: u64) {
    match ends.last_mut() {
        Some((last, same)) if *same == record => *last = upto.max(*last),
        _ => ends.push((upto, record)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::frame::{self, Header, Kind};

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
    fn a_frame_says_what_it_rests_on_with_and_without_a_trace() {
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
    fn who_was_cut_off_learns_where() {
        let cut = Known { incarnation: 4, stable: 10, ends: vec![(2, 5), (3, 10)] };
        let own = |incarnation, ends: &[(u64, u64)]| Known { incarnation, stable: 12, ends: ends.to_vec() };
        assert_eq!(cut.cuts(&own(3, &[(2, 5)])), Some(10), "it was only silent");
        assert_eq!(cut.cuts(&own(4, &[(2, 5), (3, 12)])), Some(10), "it has died since");
        assert_eq!(cut.cuts(&own(5, &[(2, 5), (4, 10)])), None, "it knows");
        assert_eq!(cut.cuts(&own(9, &[(8, WHOLE)])), None, "its folder is another one");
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
        let mut known = Known::default();
        assert_eq!(known.verdict(1, 1), Verdict::Open);
        assert!(known.hear(Known { incarnation: 1, stable: 5, ends: Vec::new() }));
        assert_eq!((known.verdict(1, 5), known.verdict(1, 6)), (Verdict::Certain, Verdict::Open));
        assert!(!known.hear(Known { incarnation: 4, stable: 15, ends: Vec::new() }));
        assert_eq!(known.verdict(1, 5), Verdict::Certain);
        let later = Known { incarnation: 4, stable: 15, ends };
        assert_eq!(Known::decode(&later.encode()), Ok(later.clone()));
        assert!(known.hear(later));
        assert!(!known.hear(Known { incarnation: 4, stable: 16, ends: Vec::new() }));
        let points = [(1, 10), (1, 11), (2, 11), (3, 15), (3, 16), (4, 16), (4, 17), (5, 1)];
        let (certain, open, lost) = (Verdict::Certain, Verdict::Open, Verdict::Lost);
        let verdicts = points.map(|(incarnation, record)| known.verdict(incarnation, record));
        assert_eq!(verdicts, [certain, lost, lost, certain, lost, certain, open, open]);
        // What an old process still says counts for nothing.
        assert!(!known.hear(Known { incarnation: 3, stable: 99, ends: Vec::new() }));
        assert_eq!(known.verdict(3, 16), lost);
        // A lost folder changes no verdict, and what was open counts.
        assert!(known.hear(Known { incarnation: 9, stable: 0, ends: vec![(8, WHOLE)] }));
        let verdicts = points.map(|(incarnation, record)| known.verdict(incarnation, record));
        assert_eq!(verdicts, [certain, lost, lost, certain, lost, certain, certain, certain]);
    }
}
