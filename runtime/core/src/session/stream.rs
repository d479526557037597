//! Streams: one endpoint's side of a reliable exchange with another endpoint's incarnation.
//!
//! Outgoing frames are written into the end of one contiguous buffer and leave its beginning when they are
//! acknowledged, so that the steady path costs one copy and no allocation:
//!
//! ```text
//!   acked ≤ written ≤ released ≤ end      (positions in everything ever sent)
//! ```
//!
//! Between *released* and *end* lie frames whose log records are not stable yet. When a connection breaks,
//! `written` goes back to the first frame that the other side lacks. When the other side turns out to be a
//! new incarnation, frames that its predecessor may have seen are dropped (a crash loses what was in
//! flight) and the others are numbered anew.

use super::frame::{self, Cause, Header, Kind};
use super::points;
use std::borrow::Cow;
use std::collections::VecDeque;

/// One side of a two-way stream.
#[derive(Debug, Default)]
pub struct Stream {
    buf: Vec<u8>,
    /// Position of `buf[0]`.
    base: u64,
    acked: u64,
    written: u64,
    /// The furthest that `written` ever was for this incarnation of the other side.
    touched: u64,
    released: u64,
    /// Closed frames that are not acknowledged: number and end.
    frames: VecDeque<(u64, u64)>,
    last_seq: u64,
    acked_seq: u64,
    /// The last frame that left `frames` goes on in the first that is there.
    within: bool,
    open: Option<(u64, Kind)>,
    /// The dependency header of frames that are opened.
    head: Vec<u8>,
    /// The last log record that what they hold rests on.
    record: u64,
    /// The [`Header::stable`] of frames that are closed.
    pub(crate) stable: u64,

    received: u64,
    /// What has arrived of a payload that takes several frames.
    parts: Vec<u8>,
    /// The acknowledgement that the other side was last given.
    told: u64,
    /// Bytes received since then.
    untold: usize,
}

/// What to do with a sequenced frame that arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accept {
    /// Take it.
    New,
    /// It was taken before.
    Duplicate,
    /// A frame before it is missing: the connection must be closed.
    Gap,
}

impl Stream {
    fn end(&self) -> u64 {
        self.base + self.buf.len() as u64
    }

    /// The payload of the open frame, which is opened if there is none.
    #[inline]
    pub fn payload(&mut self, kind: Kind) -> &mut Vec<u8> {
        match self.open {
            Some((_, open)) => assert!(open == kind, "one kind of frame at a time"),
            None => {
                self.open = Some((self.end(), kind));
                frame::begin(&mut self.buf, &self.head);
            }
        }
        &mut self.buf
    }

    /// Frames that are opened from now on come of this. Gives how many were closed for that.
    #[inline]
    pub fn caused_by(&mut self, cause: Option<Cause>, pressed: bool) -> u64 {
        match cause {
            Some(cause) => self.headed(&cause.bytes(), pressed),
            None => self.headed(&[], pressed),
        }
    }

    /// Frames that are opened from now on have this dependency header. Gives how many were closed for that.
    #[inline]
    pub fn headed(&mut self, head: &[u8], pressed: bool) -> u64 {
        if self.head == head {
            return 0;
        }
        let closed = u64::from(self.open.is_some());
        self.close(pressed);
        self.head.clear();
        self.head.extend_from_slice(head);
        closed
    }

    /// All that has not been released rests on this record of the node's log, whatever frames it lies in: a round is stable whole or not
    /// at all.
    pub fn rests_on(&mut self, record: u64) {
        self.record = record;
        // Hardly ever has a round closed one.
        let first = self.frames.partition_point(|&(_, end)| end <= self.released);
        let mut start = first.checked_sub(1).map_or(self.acked, |last| self.frames[last].1);
        for &(seq, end) in self.frames.range(first..) {
            let frame = &mut self.buf[(start - self.base) as usize..(end - self.base) as usize];
            points::set_record(frame, record);
            frame::restamp(frame, seq, self.received);
            start = end;
        }
    }

    /// The payload bytes of the open frame.
    #[inline]
    pub fn open_len(&self) -> usize {
        let head = frame::HEADER + self.head.len();
        self.open.map_or(0, |(start, _)| (self.end() - start) as usize - head)
    }

    /// Adds a message, in a frame of its own where the open one would grow beyond `most` bytes; one that is longer than
    /// that takes several. Gives how many frames were closed.
    #[inline(always)]
    pub fn put(&mut self, kind: Kind, message: &[u8], most: usize, pressed: bool) -> u64 {
        let fits = self.open_len() == 0 || self.open_len() + message.len() <= most;
        if !fits {
            self.close(pressed);
        }
        u64::from(!fits) + self.go_on(kind, message, most, pressed)
    }

    /// Goes on with a message: what the open frame has no room for comes in further ones, which belong to it.
    #[inline(always)]
    pub fn go_on(&mut self, kind: Kind, mut bytes: &[u8], most: usize, pressed: bool) -> u64 {
        let mut closed = 0;
        while self.open_len() + bytes.len() > most {
            let part;
            (part, bytes) = bytes.split_at(most - self.open_len());
            self.payload(kind).extend_from_slice(part);
            self.end_frame(pressed, true);
            closed += 1;
        }
        self.payload(kind).extend_from_slice(bytes);
        closed
    }

    /// Closes the open frame, if any; it is not released yet.
    #[inline]
    pub fn close(&mut self, pressed: bool) {
        self.end_frame(pressed, false);
    }

    fn end_frame(&mut self, pressed: bool, more: bool) {
        let Some((start, kind)) = self.open.take() else { return };
        self.last_seq += 1;
        let header =
            Header { kind, pressed, more, seq: self.last_seq, ack: self.received, stable: self.stable };
        let start = (start - self.base) as usize;
        points::set_record(&mut self.buf[start..], self.record);
        frame::finish(&mut self.buf, start, header);
        self.frames.push_back((self.last_seq, self.end()));
        self.tell();
    }

    fn tell(&mut self) {
        self.told = self.received;
        self.untold = 0;
    }

    /// Where the closed frames end: an argument for [`Stream::release`].
    pub fn mark(&self) -> u64 {
        assert!(self.open.is_none(), "frames are closed before they are held");
        self.end()
    }

    /// Lets everything up to a mark leave.
    pub fn release(&mut self, mark: u64) {
        self.released = self.released.max(mark.min(self.end()));
    }

    /// Lets everything leave.
    #[inline]
    pub fn release_all(&mut self) {
        self.released = self.mark();
    }

    /// Whether closed frames wait until they may leave.
    pub fn holds(&self) -> bool {
        self.released < self.end()
    }

    /// Takes back the frames that were closed after a mark, unless they may leave already.
    pub fn withdraw(&mut self, mark: u64) {
        assert!(self.open.is_none(), "frames are closed before they are held");
        let mark = mark.max(self.released);
        while let Some(&(_, end)) = self.frames.back()
            && end > mark
        {
            self.frames.pop_back();
            self.last_seq -= 1;
            let rest = self.frames.back().map_or(self.acked, |&(_, end)| end);
            self.buf.truncate((rest - self.base) as usize);
        }
    }

    /// What may be written now.
    #[inline]
    pub fn unwritten(&self) -> &[u8] {
        &self.buf[(self.written - self.base) as usize..(self.released - self.base) as usize]
    }

    /// Counts bytes as written.
    #[inline]
    pub fn wrote(&mut self, n: usize) {
        self.written += n as u64;
        assert!(self.written <= self.released, "only what was released is written");
        self.touched = self.touched.max(self.written);
    }

    /// Bytes that are kept: not acknowledged or not even written.
    #[inline]
    pub fn queued(&self) -> usize {
        (self.end() - self.acked) as usize
    }

    /// Of those, the ones that may leave.
    pub fn due(&self) -> usize {
        (self.released - self.acked) as usize
    }

    /// Of those that are kept, the ones of the payload that is under way. However long it is, that does not make the other side slow.
    pub fn under_way(&self) -> usize {
        let mut end = self.acked;
        for &(_, next) in &self.frames {
            let goes_on = frame::goes_on(&self.buf[(end - self.base) as usize..]);
            end = next;
            if !goes_on {
                break;
            }
        }
        (end - self.acked) as usize
    }

    /// Bytes that may leave and have to wait behind that payload: if they are many, the other side does not take them.
    pub fn overdue(&self) -> usize {
        self.due().saturating_sub(self.under_way())
    }

    /// The last frame that the other side has acknowledged.
    pub fn acked_seq(&self) -> u64 {
        self.acked_seq
    }

    /// Takes an acknowledgement; false if it is of a frame that was never sent.
    pub fn acked(&mut self, seq: u64) -> bool {
        if seq > self.last_seq {
            return false;
        }
        while let Some(&(first, end)) = self.frames.front()
            && first <= seq
        {
            if end > self.written {
                return false;
            }
            self.acked_seq = first;
            self.forget_first();
        }
        self.compact();
        true
    }

    fn forget_first(&mut self) {
        let Some((_, end)) = self.frames.pop_front() else { return };
        self.within = frame::goes_on(&self.buf[(self.acked - self.base) as usize..]);
        self.acked = end;
    }

    fn compact(&mut self) {
        let spent = (self.acked - self.base) as usize;
        if spent == self.buf.len() {
            self.buf.clear();
            // A burst's buffer is given back.
            if self.buf.capacity() > 1 << 20 {
                self.buf.shrink_to(1 << 16);
            }
            self.base = self.acked;
        } else if spent > 4096 && spent >= self.buf.len() / 2 {
            self.buf.drain(..spent);
            self.base = self.acked;
        }
    }

    /// A sequenced frame arrived.
    #[inline]
    pub fn accept(&mut self, seq: u64, bytes: usize) -> Accept {
        if seq <= self.received {
            return Accept::Duplicate;
        }
        if seq > self.received + 1 {
            return Accept::Gap;
        }
        self.received = seq;
        self.untold += bytes;
        Accept::New
    }

    /// The payload that a frame just accepted ends, if it ends one.
    pub fn whole<'a>(&mut self, header: &Header, payload: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        if !header.more && self.parts.is_empty() {
            return Some(Cow::Borrowed(payload));
        }
        self.parts.extend_from_slice(payload);
        (!header.more).then(|| Cow::Owned(std::mem::take(&mut self.parts)))
    }

    /// Takes back [`Stream::accept`] of the last frame: it was malformed.
    pub fn unaccept(&mut self) {
        self.received -= 1;
    }

    /// The last frame received.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Bytes received that the other side does not know to have arrived.
    #[inline]
    pub fn untold(&self) -> usize {
        if self.told == self.received { 0 } else { self.untold.max(1) }
    }

    /// The header of a frame without payload that says how far this side is.
    pub fn beat(&mut self, pressed: bool) -> Header {
        self.tell();
        Header { kind: Kind::Beat, pressed, more: false, seq: 0, ack: self.received, stable: 0 }
    }

    /// Whether nothing has ever arrived, in either direction.
    pub fn untouched(&self) -> bool {
        self.received == 0 && self.acked_seq == 0
    }

    /// A new connection to the same incarnation, which has everything up to `seq`; false if that cannot be.
    #[must_use]
    pub fn resume(&mut self, seq: u64) -> bool {
        // Nobody can have a frame that was not wholly written once.
        let known = self.frames.iter().take_while(|&&(first, _)| first <= seq).last();
        let unseen = known.is_some_and(|&(_, end)| end > self.touched);
        if seq > self.last_seq || seq < self.acked_seq || unseen {
            return false;
        }
        while let Some(&(first, _)) = self.frames.front()
            && first <= seq
        {
            self.acked_seq = first;
            self.forget_first();
        }
        self.written = self.acked;
        self.compact();
        true
    }

    /// The other side is a new incarnation.
    pub fn restart(&mut self) {
        assert!(self.open.is_none(), "handshakes happen between rounds");
        // Frames of which a byte was written may have arrived; and nobody can use the rest of a payload.
        while !self.frames.is_empty() && (self.acked < self.touched || self.within) {
            self.forget_first();
        }
        self.within = false;
        self.released = self.released.max(self.acked);
        self.written = self.acked;
        self.touched = self.acked;
        self.received = 0;
        self.parts = Vec::new();
        self.told = 0;
        self.untold = 0;
        self.last_seq = 0;
        self.acked_seq = 0;
        let mut start = (self.acked - self.base) as usize;
        for (seq, end) in &mut self.frames {
            self.last_seq += 1;
            *seq = self.last_seq;
            frame::restamp(&mut self.buf[start..], self.last_seq, 0);
            start = (*end - self.base) as usize;
        }
        self.compact();
    }

    /// Drops everything unsent and unacknowledged. What the other side sends still counts, so that the next
    /// handshake's accounts agree.
    pub fn drop_outgoing(&mut self) {
        (self.open, self.within) = (None, false);
        let end = self.end();
        self.touched = end;
        self.frames.clear();
        (self.acked, self.written, self.released) = (end, end, end);
        self.compact();
    }

    /// Forgets both directions: for clients, who would rather know than wait.
    pub fn clear(&mut self) {
        self.drop_outgoing();
        self.restart();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send(stream: &mut Stream, text: &str) {
        stream.payload(Kind::Messages).extend_from_slice(text.as_bytes());
        stream.close(false);
        stream.release_all();
    }

    /// Hands all that is unwritten over, and gives the payloads that are new to the receiver.
    fn pump(from: &mut Stream, to: &mut Stream) -> Vec<String> {
        let bytes = from.unwritten().to_vec();
        from.wrote(bytes.len());
        let (mut rest, mut got) = (&bytes[..], Vec::new());
        while let Some((header, payload, used)) = frame::parse(rest, 1000).expect("frame") {
            match to.accept(header.seq, used) {
                Accept::New => got.push(String::from_utf8(payload.to_vec()).expect("text")),
                Accept::Duplicate => {}
                Accept::Gap => panic!("gap"),
            }
            rest = &rest[used..];
        }
        got
    }

    #[test]
    fn arrives_once_over_broken_connections() {
        let (mut a, mut b) = (Stream::default(), Stream::default());
        send(&mut a, "one");
        send(&mut a, "two");
        assert_eq!(pump(&mut a, &mut b), ["one", "two"]);
        send(&mut a, "three");
        // The connection breaks in the middle of the third frame.
        let half = a.unwritten().len() / 2;
        a.wrote(half);
        assert!(a.resume(b.received()));
        send(&mut a, "four");
        assert_eq!(pump(&mut a, &mut b), ["three", "four"]);
        assert!(a.acked(4));
        assert_eq!(a.queued(), 0);
        assert!(!a.acked(5), "of a frame never sent");
    }

    #[test]
    fn a_new_incarnation_gets_what_its_predecessor_cannot_have_seen() {
        let (mut a, mut b) = (Stream::default(), Stream::default());
        send(&mut a, "one");
        assert_eq!(pump(&mut a, &mut b), ["one"]);
        send(&mut a, "two");
        send(&mut a, "three");
        a.wrote(1);
        let mut reborn = Stream::default();
        a.restart();
        assert_eq!(pump(&mut a, &mut reborn), ["three"]);
        assert!(a.acked(1));
        assert_eq!(a.queued(), 0);
    }

    /// What was closed while the round went on is lost with the rest of it.
    #[test]
    fn all_frames_of_a_round_rest_on_its_record() {
        let (mut stream, mut head) = (Stream::default(), Vec::new());
        points::push_head(&points::Points::default(), &mut head);
        stream.headed(&head, false);
        stream.put(Kind::Messages, b"more than a frame may hold", 8, false);
        stream.rests_on(7);
        stream.close(false);
        stream.release_all();
        let (mut rest, mut records) = (stream.unwritten(), Vec::new());
        while let Some((_, _, used)) = frame::parse(rest, 1000).expect("sound") {
            records.push(points::of(rest).expect("sound").0);
            rest = &rest[used..];
        }
        assert_eq!(records, [7; 4]);
    }

    /// What is too long for a frame goes on in the next; a successor never gets the rest of it.
    #[test]
    fn a_long_payload_takes_several_frames() {
        let (mut a, mut b) = (Stream::default(), Stream::default());
        let long = |stream: &mut Stream| {
            stream.put(Kind::Messages, b"head ", 8, false);
            let closed = stream.put(Kind::Messages, b"a message of some length", 8, false);
            stream.put(Kind::Messages, b"!", 8, false);
            stream.close(false);
            stream.release_all();
            closed
        };
        assert_eq!(long(&mut a), 3, "one for what was open");
        let (bytes, mut got) = (a.unwritten().to_vec(), Vec::new());
        let mut rest = &bytes[..];
        while let Some((header, payload, used)) = frame::parse(rest, 8).expect("frame") {
            assert_eq!(b.accept(header.seq, used), Accept::New);
            got.extend(b.whole(&header, payload).map(Cow::into_owned));
            rest = &rest[used..];
        }
        assert_eq!(got, [b"head ".to_vec(), b"a message of some length".to_vec(), b"!".to_vec()]);
        a.wrote(bytes.len());
        assert!(a.acked(5));

        // The other side ends while the first part is on its way.
        long(&mut a);
        send(&mut a, "next");
        let head = frame::HEADER + 5;
        a.wrote(head + 1);
        a.restart();
        assert_eq!(pump(&mut a, &mut Stream::default()), ["!", "next"]);
        assert!(a.acked(2));
        // Or when it has said that it has the first part, and nothing else was written.
        long(&mut a);
        send(&mut a, "next");
        a.wrote(head + frame::HEADER + 8);
        assert!(a.acked(4));
        a.restart();
        assert_eq!(pump(&mut a, &mut Stream::default()), ["!", "next"]);
    }

    #[test]
    fn what_waits_is_what_lies_behind_the_payload_under_way() {
        let mut stream = Stream::default();
        stream.put(Kind::Messages, &[7; 100], 8, false);
        stream.close(false);
        send(&mut stream, "next");
        let all = stream.unwritten().len();
        stream.wrote(all);
        for seq in 0..13 {
            assert!(stream.acked(seq));
            assert_eq!(stream.overdue(), frame::HEADER + 4, "after frame {seq} of 13");
        }
        assert!(stream.acked(13));
        assert_eq!((stream.queued(), stream.overdue()), (frame::HEADER + 4, 0));
    }

    /// What is taken back was never there: the next frame has its number.
    #[test]
    fn held_frames_can_be_taken_back() {
        let (mut a, mut b) = (Stream::default(), Stream::default());
        let close = |stream: &mut Stream, text: &str| {
            stream.payload(Kind::Messages).extend_from_slice(text.as_bytes());
            stream.close(false);
            stream.mark()
        };
        let first = close(&mut a, "one");
        a.release(first);
        let second = close(&mut a, "two");
        close(&mut a, "three");
        close(&mut a, "four");
        a.withdraw(second);
        assert_eq!(pump(&mut a, &mut b), ["one"]);
        a.release(second);
        send(&mut a, "five");
        assert_eq!(pump(&mut a, &mut b), ["two", "five"]);
        assert!(a.acked(3));
        close(&mut a, "six");
        a.withdraw(0);
        assert_eq!((a.queued(), pump(&mut a, &mut b).len()), (0, 0));
    }

    #[test]
    fn held_frames_stay() {
        let (mut a, mut b) = (Stream::default(), Stream::default());
        a.payload(Kind::Messages).extend_from_slice(b"one");
        a.close(false);
        let mark = a.mark();
        a.payload(Kind::Messages).extend_from_slice(b"two");
        a.close(false);
        assert!(a.unwritten().is_empty());
        a.release(mark);
        assert_eq!(pump(&mut a, &mut b), ["one"]);
        a.release_all();
        assert_eq!(pump(&mut a, &mut b), ["two"]);
    }
}
