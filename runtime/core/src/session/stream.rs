//! Streams: one endpoint's side of a reliable exchange with another endpoint's incarnation.
//!
//! Outgoing frames are written into the end of one contiguous buffer and leave its beginning when they are
//! acknowledged, so that the steady path costs one copy and no allocation:
//!
//! ```text
//!   acked ≤ written ≤ released ≤ end      (positions in everything ever sent)
//! ```
//!
//! A frame may end with a [`Tail`], which has its positions but does not lie in the buffer.
//!
//! Between *released* and *end* lie frames whose log records are not stable yet. When a connection breaks,
//! `written` goes back to the first frame that the other side lacks. When the other side turns out to be a
//! new incarnation, frames that its predecessor may have seen are dropped (a crash loses what was in
//! flight) and the others are numbered anew.

use super::frame::{self, Cause, Header, Kind, Tail};
use super::points;
use std::borrow::Cow;
use std::collections::VecDeque;

/// One side of a two-way stream.
#[derive(Debug, Default)]
pub struct Stream {
    buf: Vec<u8>,
    /// How many bytes have left it.
    base: u64,
    /// Those of frames that are not acknowledged, and the bytes of all that there ever were.
    tails: VecDeque<Placed>,
    tail_bytes: u64,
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

/// A tail in a stream.
#[derive(Debug)]
struct Placed {
    tail: Tail,
    start: u64,
    end: u64,
    /// The bytes of all tails before it.
    before: u64,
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
        self.base + self.buf.len() as u64 + self.tail_bytes
    }

    /// The first tail that ends behind a position.
    #[inline]
    fn next_tail(&self, position: u64) -> Option<&Placed> {
        self.tails.back()?;
        self.tails.get(self.tails.partition_point(|placed| placed.end <= position))
    }

    /// Where a position is in the buffer that is not within a tail.
    #[inline]
    fn index(&self, position: u64) -> usize {
        let before = self.next_tail(position).map_or(self.tail_bytes, |placed| placed.before);
        (position - before - self.base) as usize
    }

    /// The frame between two positions: what the buffer has of it, and the rest.
    #[inline]
    fn frame(&mut self, start: u64, end: u64) -> (&mut [u8], Option<&Tail>) {
        let own = self.index(start)..self.index(end);
        let tail = self.tails.binary_search_by_key(&end, |placed| placed.end).ok();
        (&mut self.buf[own], tail.map(|at| &self.tails[at].tail))
    }

    /// Whether the open frame has its tail, so that nothing more can be added.
    #[inline]
    fn has_tail(&self) -> bool {
        self.open.zip(self.tails.back()).is_some_and(|((start, _), last)| last.start > start)
    }

    /// Whether so many bytes can be added to the open frame, or to a new one if there is none, without it growing beyond `most`.
    #[inline]
    pub fn has_room(&self, bytes: usize, most: usize) -> bool {
        self.open_len() + bytes <= most && !self.has_tail()
    }

    /// The payload of the open frame, which is opened if there is none.
    #[inline]
    pub fn payload(&mut self, kind: Kind) -> &mut Vec<u8> {
        match self.open {
            Some((_, open)) => assert!(open == kind && !self.has_tail(), "the open frame takes this"),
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
        // `memcmp` of nothing at an address that is none takes some processors a hundred nanoseconds.
        if self.head.is_empty() && head.is_empty() || self.head == head {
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
        for at in first..self.frames.len() {
            let ((seq, end), received) = (self.frames[at], self.received);
            let (frame, tail) = self.frame(start, end);
            points::set_record(frame, record);
            frame::restamp(frame, tail, seq, received);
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
        self.make_room(message.len(), most, pressed) + self.go_on(kind, message, most, pressed)
    }

    /// Closes the open frame unless so many bytes fit into it. Gives how many were closed.
    #[inline(always)]
    fn make_room(&mut self, bytes: usize, most: usize, pressed: bool) -> u64 {
        let fits = self.open_len() == 0 || self.has_room(bytes, most);
        if !fits {
            self.close(pressed);
        }
        u64::from(!fits)
    }

    /// Adds messages without a copy, each piece as the tail of a frame. None is longer than `most`, and the last ends a message. Gives how many
    /// frames were closed.
    pub fn put_shared(&mut self, kind: Kind, pieces: &[Tail], most: usize, pressed: bool) -> u64 {
        let mut closed = 0;
        for (at, piece) in pieces.iter().enumerate() {
            if at > 0 {
                self.end_frame(pressed, true);
                closed += 1;
            }
            closed += self.make_room(piece.bytes().len(), most, pressed);
            self.payload(kind);
            let (start, before, length) = (self.end(), self.tail_bytes, piece.bytes().len() as u64);
            assert!(length > 0, "a tail has a position of its own");
            self.tails.push_back(Placed { tail: piece.clone(), start, end: start + length, before });
            self.tail_bytes += length;
        }
        closed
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
        let (end, record) = (self.end(), self.record);
        let (frame, tail) = self.frame(start, end);
        points::set_record(frame, record);
        frame::finish_with(frame, tail, header);
        self.frames.push_back((self.last_seq, end));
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
            if let Some(placed) = self.tails.pop_back_if(|placed| placed.end == end) {
                self.tail_bytes = placed.before;
            }
            self.buf.truncate(self.index(rest));
        }
    }

    /// How many bytes may be written now.
    #[inline]
    pub fn unwritten(&self) -> usize {
        (self.released - self.written) as usize
    }

    /// Those bytes, in pieces that are not empty.
    #[inline]
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        let mut at = self.written;
        std::iter::from_fn(move || {
            let piece = match self.next_tail(at) {
                _ if at == self.released => return None,
                Some(placed) if placed.start <= at => &placed.tail.bytes()[(at - placed.start) as usize..],
                next => {
                    let end = next.map_or(self.released, |placed| placed.start.min(self.released));
                    &self.buf[self.index(at)..][..(end - at) as usize]
                }
            };
            at += piece.len() as u64;
            Some(piece)
        })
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
            let goes_on = frame::goes_on(&self.buf[self.index(end)..]);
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

    #[inline]
    fn forget_first(&mut self) {
        let Some((_, end)) = self.frames.pop_front() else { return };
        self.within = frame::goes_on(&self.buf[self.index(self.acked)..]);
        self.tails.pop_front_if(|placed| placed.end == end);
        self.acked = end;
    }

    fn compact(&mut self) {
        let spent = self.index(self.acked);
        if spent == self.buf.len() {
            self.buf.clear();
            // A burst's buffer is given back.
            if self.buf.capacity() > 1 << 20 {
                self.buf.shrink_to(1 << 16);
            }
            self.base += spent as u64;
        } else if spent > 4096 && spent >= self.buf.len() / 2 {
            self.buf.drain(..spent);
            self.base += spent as u64;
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
        let mut start = self.acked;
        for at in 0..self.frames.len() {
            self.last_seq += 1;
            let (seq, end) = (self.last_seq, self.frames[at].1);
            self.frames[at].0 = seq;
            let (frame, tail) = self.frame(start, end);
            frame::restamp(frame, tail, seq, 0);
            start = end;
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
        self.tails.clear();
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

    fn bytes(stream: &Stream) -> Vec<u8> {
        stream.pieces().flatten().copied().collect()
    }

    /// Hands all that is unwritten over, and gives the payloads that are new to the receiver.
    fn pump(from: &mut Stream, to: &mut Stream) -> Vec<String> {
        let bytes = bytes(from);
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
        let half = a.unwritten() / 2;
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
        let bytes = bytes(&stream);
        let (mut rest, mut records) = (&bytes[..], Vec::new());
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
        let (bytes, mut got) = (bytes(&a), Vec::new());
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
        let all = stream.unwritten();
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

    /// Two streams go through the same; one copies all, the other only some.
    #[test]
    fn tails_are_written_as_copies_would_be() {
        let (mut dice, mut head) = (crate::store::tests::Dice::new(3), Vec::new());
        points::push_head(&points::Points::default(), &mut head);
        let mut both = [Stream::default(), Stream::default()];
        both.iter_mut().for_each(|stream| _ = stream.headed(&head, false));
        let (mut marks, most) = (vec![0], 500);
        for step in 0..20_000 {
            let (what, n) = (dice.below(16), dice.below(1200) as usize + 1);
            let message = Vec::from_iter((0..n).map(|at| (at + step) as u8));
            let mark = marks[marks.len() - 1 - n % marks.len().min(3)];
            for (shares, stream) in [false, true].into_iter().zip(&mut both) {
                let whole = stream.frames.iter().take_while(|(_, end)| *end <= stream.written).last();
                let arrived = whole.map_or(stream.acked_seq, |(seq, _)| *seq);
                match what {
                    0..5 => {
                        stream.put(Kind::Messages, &message[..1 + n / 100], most, false);
                        if shares && what > 0 {
                            let tail = |piece: &[u8]| Tail::new(piece.to_vec().into());
                            let pieces = Vec::from_iter(message.chunks(most).map(tail));
                            stream.put_shared(Kind::Messages, &pieces, most, false);
                        } else {
                            stream.put(Kind::Messages, &message, most, false);
                        }
                        stream.rests_on(step as u64);
                        stream.close(false);
                    }
                    5..7 => stream.release(mark),
                    7..11 => stream.wrote(stream.unwritten().min(3 * n)),
                    11..13 => assert!(stream.acked(arrived)),
                    13 => stream.withdraw(mark),
                    14 => assert!(stream.resume(arrived)),
                    _ if n % 8 == 0 => stream.clear(),
                    _ => stream.restart(),
                }
            }
            let [copies, shares] = &both;
            marks.retain(|mark| *mark <= copies.mark());
            marks.push(copies.mark());
            marks.drain(..marks.len().saturating_sub(3));
            assert_eq!(bytes(copies), bytes(shares), "step {step}");
            assert_eq!((copies.queued(), copies.overdue()), (shares.queued(), shares.overdue()));
            assert!(shares.tails.len() <= shares.frames.len());
        }
    }

    #[test]
    fn held_frames_stay() {
        let (mut a, mut b) = (Stream::default(), Stream::default());
        a.payload(Kind::Messages).extend_from_slice(b"one");
        a.close(false);
        let mark = a.mark();
        a.payload(Kind::Messages).extend_from_slice(b"two");
        a.close(false);
        assert_eq!(a.unwritten(), 0);
        a.release(mark);
        assert_eq!(pump(&mut a, &mut b), ["one"]);
        a.release_all();
        assert_eq!(pump(&mut a, &mut b), ["two"]);
    }
}
