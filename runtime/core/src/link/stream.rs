//! Streams: one end of a reliable, ordered exchange with one incarnation of a peer.
//!
//! Outgoing frames are appended to one contiguous buffer, and removed from its front once acknowledged. The steady
//! state thus costs one copy and no allocation:
//!
//! ```text
//!   acked ≤ written ≤ released ≤ end      (positions in everything ever sent)
//! ```
//!
//! A frame may end with a [`Tail`], which occupies positions but is stored outside the buffer.
//!
//! The frames between *released* and *end* wait for their WAL records to become durable. When a connection breaks,
//! `written` rewinds to the first frame that the peer lacks. If the peer is a new incarnation, the frames that its
//! predecessor may have seen are dropped (a crash loses messages in flight), and the others are renumbered.

use super::frame::{self, Cause, Header, Kind, Tail};
use super::points;
use std::borrow::Cow;
use std::collections::VecDeque;

/// One side of a two-way stream.
#[derive(Debug, Default)]
pub struct Stream {
    buf: Vec<u8>,
    /// How many bytes have been removed from the front of `buf`.
    base: u64,
    /// The tails of unacknowledged frames. `tail_bytes` is the total length of all tails so far.
    tails: VecDeque<Placed>,
    tail_bytes: u64,
    acked: u64,
    written: u64,
    /// The maximum of `written` for the peer's current incarnation.
    touched: u64,
    released: u64,
    /// Closed frames that are not acknowledged: number and end.
    frames: VecDeque<(u64, u64)>,
    last_seq: u64,
    acked_seq: u64,
    /// Whether the first of `frames` continues the payload of a frame that was removed.
    within: bool,
    open: Option<(u64, Kind)>,
    /// The dependency header for new frames.
    head: Vec<u8>,
    /// The last WAL record that the contents of new frames depend on.
    record: u64,
    /// The [`Header::durable`] for frames that are closed from now on.
    pub(crate) durable: u64,

    received: u64,
    /// The received prefix of a payload that spans several frames.
    parts: Vec<u8>,
    /// The bytes that were processed of the frame after `received`. See [`Stream::pause`].
    offset: usize,
    /// The last acknowledgement sent to the peer.
    last_ack: u64,
    /// Bytes received after that acknowledgement.
    bytes_since_ack: usize,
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
    /// The frame is new: process it.
    New,
    /// The frame was already processed.
    Duplicate,
    /// A frame before it is missing: the connection must be closed.
    Gap,
}

impl Stream {
    /// The position of the next byte.
    #[inline]
    pub(crate) fn end(&self) -> u64 {
        self.base + self.buf.len() as u64 + self.tail_bytes
    }

    /// The position up to which frames may be sent.
    #[inline]
    pub(crate) fn released(&self) -> u64 {
        self.released
    }

    /// The first tail that ends after `position`.
    #[inline]
    fn next_tail(&self, position: u64) -> Option<&Placed> {
        self.tails.back()?;
        self.tails.get(self.tails.partition_point(|placed| placed.end <= position))
    }

    /// The buffer index of `position`, which must not be inside a tail.
    #[inline]
    fn index(&self, position: u64) -> usize {
        let before = self.next_tail(position).map_or(self.tail_bytes, |placed| placed.before);
        (position - before - self.base) as usize
    }

    /// The frame between two positions: its part in the buffer, and its tail.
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

    /// Whether `bytes` more bytes fit in the open frame, or in a new one if none is open, within the limit `most`.
    #[inline]
    pub(crate) fn has_room(&self, bytes: usize, most: usize) -> bool {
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

    /// Sets the tracing context for new frames. Returns how many frames this closed.
    #[inline]
    pub(crate) fn caused_by(&mut self, cause: Option<Cause>, pressed: bool) -> u64 {
        match cause {
            Some(cause) => self.headed(&cause.bytes(), pressed),
            None => self.headed(&[], pressed),
        }
    }

    /// Sets the dependency header for new frames. Returns how many frames this closed.
    #[inline]
    pub(crate) fn headed(&mut self, head: &[u8], pressed: bool) -> u64 {
        // On some CPUs, a zero-length `memcmp` with a dangling pointer takes a hundred nanoseconds.
        if self.head.is_empty() && head.is_empty() || self.head == head {
            return 0;
        }
        let closed = u64::from(self.open.is_some());
        self.close(pressed);
        self.head.clear();
        self.head.extend_from_slice(head);
        closed
    }

    /// Makes all unreleased frames depend on `record` of this node's WAL, since a round becomes durable atomically.
    pub(crate) fn depends_on(&mut self, record: u64) {
        self.record = record;
        // This loop is usually empty: a round rarely has closed a frame already.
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
    pub(crate) fn open_len(&self) -> usize {
        let head = frame::HEADER + self.head.len();
        self.open.map_or(0, |(start, _)| (self.end() - start) as usize - head)
    }

    /// Appends a message. Starts a new frame if the open one would exceed `most` bytes, and splits a longer message
    /// over several. Returns how many frames were closed.
    #[inline(always)]
    pub fn put(&mut self, kind: Kind, message: &[u8], most: usize, pressed: bool) -> u64 {
        self.make_room(message.len(), most, pressed) + self.continue_message(kind, message, most, pressed)
    }

    /// Closes the open frame unless `bytes` more bytes fit. Returns how many frames were closed.
    #[inline(always)]
    fn make_room(&mut self, bytes: usize, most: usize, pressed: bool) -> u64 {
        let fits = self.open_len() == 0 || self.has_room(bytes, most);
        if !fits {
            self.close(pressed);
        }
        u64::from(!fits)
    }

    /// Appends messages without copying, with each piece as the tail of a frame. No piece may exceed `most` bytes, and
    /// the last must end a message. Returns how many frames were closed.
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

    /// Continues a message. Bytes that do not fit in the open frame go into continuation frames.
    #[inline(always)]
    pub(crate) fn continue_message(
        &mut self,
        kind: Kind,
        mut bytes: &[u8],
        most: usize,
        pressed: bool,
    ) -> u64 {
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
            Header { kind, pressed, more, seq: self.last_seq, ack: self.received, durable: self.durable };
        let (end, record) = (self.end(), self.record);
        let (frame, tail) = self.frame(start, end);
        points::set_record(frame, record);
        frame::finish_with(frame, tail, header);
        self.frames.push_back((self.last_seq, end));
        self.mark_ack_sent();
    }

    fn mark_ack_sent(&mut self) {
        self.last_ack = self.received;
        self.bytes_since_ack = 0;
    }

    /// Where the closed frames end: an argument for [`Stream::release`].
    pub fn mark(&self) -> u64 {
        assert!(self.open.is_none(), "frames are closed before they are held");
        self.end()
    }

    /// Allows the frames up to `mark` to be sent.
    pub fn release(&mut self, mark: u64) {
        self.released = self.released.max(mark.min(self.end()));
    }

    /// Allows all frames to be sent.
    #[inline]
    pub fn release_all(&mut self) {
        self.released = self.mark();
    }

    /// Whether any frames wait to be released.
    pub fn holds(&self) -> bool {
        self.released < self.end()
    }

    /// Removes the frames that were closed after `mark`, except those already released.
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

    /// The bytes that may be written now, as non-empty slices.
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

    /// The number of buffered bytes: unacknowledged, or not yet written.
    #[inline]
    pub fn queued(&self) -> usize {
        (self.end() - self.acked) as usize
    }

    /// The number of buffered bytes that are released.
    pub fn due(&self) -> usize {
        (self.released - self.acked) as usize
    }

    /// The buffered bytes of the oldest payload in flight. Its length alone does not show that the peer is slow.
    pub(crate) fn oldest_payload_bytes(&self) -> usize {
        let mut end = self.acked;
        for &(_, next) in &self.frames {
            let continues = frame::continues(&self.buf[self.index(end)..]);
            end = next;
            if !continues {
                break;
            }
        }
        (end - self.acked) as usize
    }

    /// The released bytes that wait behind the oldest payload. A large number means that the peer is not receiving.
    pub fn overdue(&self) -> usize {
        self.due().saturating_sub(self.oldest_payload_bytes())
    }

    /// The last frame that the other side has acknowledged.
    pub(crate) fn acked_seq(&self) -> u64 {
        self.acked_seq
    }

    /// Handles an acknowledgement. Returns false if it covers a frame that was never sent.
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
        self.within = frame::continues(&self.buf[self.index(self.acked)..]);
        self.tails.pop_front_if(|placed| placed.end == end);
        self.acked = end;
    }

    fn compact(&mut self) {
        let spent = self.index(self.acked);
        if spent == self.buf.len() {
            self.buf.clear();
            // Free the memory that a burst needed.
            if self.buf.capacity() > 1 << 20 {
                self.buf.shrink_to(1 << 16);
            }
            self.base += spent as u64;
        } else if spent > 4096 && spent >= self.buf.len() / 2 {
            self.buf.drain(..spent);
            self.base += spent as u64;
        }
    }

    /// Checks the sequence number of an arriving frame, and counts the frame if it is new.
    #[inline]
    pub fn accept(&mut self, seq: u64, bytes: usize) -> Accept {
        if seq <= self.received {
            return Accept::Duplicate;
        }
        if seq > self.received + 1 {
            return Accept::Gap;
        }
        self.received = seq;
        self.bytes_since_ack += bytes;
        Accept::New
    }

    /// Reassembles payloads. Returns the complete payload if the frame just accepted is its last.
    pub fn whole<'a>(&mut self, header: &Header, payload: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        if !header.more && self.parts.is_empty() {
            return Some(Cow::Borrowed(payload));
        }
        self.parts.extend_from_slice(payload);
        (!header.more).then(|| Cow::Owned(std::mem::take(&mut self.parts)))
    }

    /// Undoes [`Stream::accept`] for the last frame, because it was malformed.
    pub(crate) fn unaccept(&mut self) {
        self.received -= 1;
    }

    /// Undoes [`Stream::accept`] for the last frame, of `bytes`, because only `offset` bytes of its payload were
    /// processed. The offset outlasts the connection, since the peer sends the same frame again.
    pub fn pause(&mut self, offset: usize, bytes: usize) {
        self.unaccept();
        (self.offset, self.bytes_since_ack) = (offset, self.bytes_since_ack - bytes);
    }

    /// The bytes that were processed of the frame just accepted, before it was [paused](Stream::pause).
    #[inline]
    pub(crate) fn take_offset(&mut self) -> usize {
        std::mem::take(&mut self.offset)
    }

    /// The last frame received.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// The last frame of which anything was processed.
    pub(crate) fn last_begun(&self) -> u64 {
        self.received + u64::from(self.offset > 0)
    }

    /// The position of the open frame, or else of the next one.
    #[inline]
    pub(crate) fn next_seq(&self) -> u64 {
        self.last_seq + 1
    }

    /// The number of bytes received but not yet acknowledged.
    #[inline]
    pub(crate) fn unacknowledged_bytes(&self) -> usize {
        if self.last_ack == self.received { 0 } else { self.bytes_since_ack.max(1) }
    }

    /// The header of a heartbeat, which acknowledges all frames received.
    pub fn beat(&mut self, pressed: bool) -> Header {
        self.mark_ack_sent();
        Header { kind: Kind::Beat, pressed, more: false, seq: 0, ack: self.received, durable: 0 }
    }

    /// Whether nothing has ever arrived, in either direction.
    pub fn untouched(&self) -> bool {
        self.received == 0 && self.offset == 0 && self.acked_seq == 0
    }

    /// Resumes on a new connection to the same incarnation, which has all frames up to `seq`. Returns false if that is
    /// impossible.
    #[must_use]
    pub fn resume(&mut self, seq: u64) -> bool {
        // The peer cannot have a frame that was never completely written.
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

    /// Resets the stream for a new incarnation of the peer.
    pub fn restart(&mut self) {
        assert!(self.open.is_none(), "handshakes happen between rounds");
        // Drop partly written frames too, since they may have arrived, and the useless remainder of a split payload.
        while !self.frames.is_empty() && (self.acked < self.touched || self.within) {
            self.forget_first();
        }
        self.within = false;
        self.released = self.released.max(self.acked);
        self.written = self.acked;
        self.touched = self.acked;
        self.received = 0;
        self.parts = Vec::new();
        self.offset = 0;
        self.last_ack = 0;
        self.bytes_since_ack = 0;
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

    /// Drops all unsent and unacknowledged frames. Keeps the receive position, so that both sides agree in the next
    /// handshake.
    pub(crate) fn drop_outgoing(&mut self) {
        (self.open, self.within) = (None, false);
        let end = self.end();
        self.touched = end;
        self.frames.clear();
        self.tails.clear();
        (self.acked, self.written, self.released) = (end, end, end);
        self.compact();
    }

    /// Resets both directions. For clients, which report an error instead of waiting.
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

    /// Transfers all unwritten bytes, and returns the payloads that are new to the receiver.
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

    /// A frame that was closed in the middle of a round must be lost together with the rest of the round.
    #[test]
    fn all_frames_of_a_round_depend_on_its_record() {
        let (mut stream, mut head) = (Stream::default(), Vec::new());
        points::push_head(&points::Points::default(), &mut head);
        stream.headed(&head, false);
        stream.put(Kind::Messages, b"more than a frame may hold", 8, false);
        stream.depends_on(7);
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

    /// A new incarnation of the peer must never get the remainder of a split payload.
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

        // The peer crashes while the first part is in flight.
        long(&mut a);
        send(&mut a, "next");
        let head = frame::HEADER + 5;
        a.wrote(head + 1);
        a.restart();
        assert_eq!(pump(&mut a, &mut Stream::default()), ["!", "next"]);
        assert!(a.acked(2));
        // The peer crashes after it has acknowledged the first part, and nothing else was written.
        long(&mut a);
        send(&mut a, "next");
        a.wrote(head + frame::HEADER + 8);
        assert!(a.acked(4));
        a.restart();
        assert_eq!(pump(&mut a, &mut Stream::default()), ["!", "next"]);
    }

    #[test]
    fn overdue_bytes_exclude_the_oldest_payload() {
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

    /// The next frame reuses the sequence number of a withdrawn one.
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

    /// Applies the same operations to two streams. One copies every message, and the other uses tails for some.
    #[test]
    fn tails_are_written_as_copies_would_be() {
        let (mut rng, mut head) = (anabranch_test_support::Rng(3), Vec::new());
        points::push_head(&points::Points::default(), &mut head);
        let mut both = [Stream::default(), Stream::default()];
        both.iter_mut().for_each(|stream| _ = stream.headed(&head, false));
        let (mut marks, most) = (vec![0], 500);
        for step in 0..20_000 {
            let (what, n) = (rng.below(16), rng.below(1200) as usize + 1);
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
                        stream.depends_on(step as u64);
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
