//! Taking in what has arrived: frames of nodes, clients and strangers.
//!
//! A payload of messages is taken whole or not at all; of a client's frame, requests before a malformed one
//! count, and nothing more is taken from that client. Anything malformed closes the connection it came by, is counted and
//! logged with its reason, and touches nothing else.

use super::conn::{Fill, Sock as _};
use super::speculate::NO_HURRY;
use super::{Exit, HEARD, Host, Input, Link, Onlooker, Outside, PATIENCE, With};
use crate::data::Bytes;
use crate::id::Req;
use crate::session::directory::Directory;
use crate::session::frame::{FrameError, Header, Kind};
use crate::session::hello::{Hello, Refusal, Who};
use crate::session::points::{Barrier, MOST_HEAD, Points, Verdict};
use crate::session::stream::{Accept, Stream};
use crate::wire::{Reader, WireError};
use std::borrow::Cow;
use std::io::ErrorKind;
use std::time::Duration;

/// Before it has introduced itself, nobody may send more than this.
const STRANGER_BYTES: usize = 16 << 10;
/// A traced frame waits for so many rounds at most to be worked on by itself: the node may never be without other work.
const TRACE_WAITS: u32 = 64;
/// Bytes received after which an acknowledgement is sent even if nothing else is.
pub(super) const ACK_BYTES: usize = 256 << 10;

/// After so many inputs the rest of a client's frames waits for the next round, at a node that keeps a log.
const REQUESTS_AT_ONCE: u64 = 256;

/// Why a connection ends.
pub(super) enum End {
    /// The other side closed it, or it broke.
    Closed,
    Malformed(String),
    /// A handshake is refused; the other side, which may be a node, is told.
    Refused(Option<u32>, Refusal),
    /// The other side refuses.
    RefusedBy(u32, Refusal),
}

impl From<FrameError> for End {
    fn from(error: FrameError) -> End {
        End::Malformed(error.to_string())
    }
}

impl<O: Outside> Host<O> {
    /// A connection's socket may hold more.
    pub fn ready(&mut self, number: usize, writable: bool, now: Duration) {
        let Some(Some(link)) = self.links.get_mut(number) else { return };
        if let With::Dialled(peer) = link.with {
            match link.conn.sock.connected() {
                Ok(true) => self.greet(number, peer, now),
                Ok(false) => return,
                Err(error) => {
                    tracing::debug!(node = %self.name(), peer = %self.peer_name(peer), %error, "not reached");
                    return self.close(number, now);
                }
            }
        }
        if let Some(Some(link)) = self.links.get_mut(number) {
            if !link.readable {
                link.readable = true;
                self.readable.push(number);
            }
            if writable && link.conn.blocked {
                self.flush(number, now);
            }
        }
    }

    /// Whether a link waits to be read that may be.
    pub(super) fn may_read(&self, now: Duration) -> bool {
        if self.readable.is_empty() {
            return false;
        }
        let admit = self.admits(now);
        self.readable.iter().any(|&number| match &self.links[number] {
            Some(link) => self.takes(link, admit),
            None => true,
        })
    }

    /// Whether a link may be read. Other nodes are always heard, unless the disk is so far behind that memory would run out.
    fn takes(&self, link: &Link<O::Sock>, admit: bool) -> bool {
        match link.with {
            With::Client(_) | With::Node(_) if self.telling => false,
            // What the host itself answers must not pile up for one that does not read.
            With::Client(_) | With::Tool if link.conn.unsent() > self.config.limits.batch_bytes => false,
            With::Client(_) => admit,
            With::Node(_) => !self.behind || self.outside.unstable_bytes() < self.config.limits.queue_bytes,
            _ => true,
        }
    }

    /// Whether a node has this one take no requests. Whoever was not heard of lately does not hold others up.
    pub(super) fn holds_up(&self, peer: usize, now: Duration) -> bool {
        let lately = |link: &Link<O::Sock>| now.saturating_sub(link.conn.last_heard) < 2 * PATIENCE;
        self.peers[peer].pressed
            && self.connection(peer as u32).is_some_and(lately)
            && !self.is_passed_over(peer, now)
    }

    /// Whether requests are taken.
    pub(super) fn admits(&self, now: Duration) -> bool {
        !self.pressed
            && !self.behind
            && !self.stands_still()
            && !self.is_odd_one_out()
            && !self.speculation.as_ref().is_some_and(|speculation| speculation.hides_a_loss())
            && self.stopping.is_none()
            && !(0..self.peers.len()).any(|peer| self.holds_up(peer, now))
    }

    /// Reads all links that may hold something, once each and up to a bound.
    pub(super) fn take_all<L: Onlooker>(
        &mut self,
        now: Duration,
        look: &mut L,
    ) -> Result<(), Exit<O::Error>> {
        if self.readable.is_empty() {
            return Ok(());
        }
        let admit = self.admits(now);
        let queue = std::mem::take(&mut self.readable);
        for &number in &queue {
            let Some(mut link) = self.links[number].take() else { continue };
            if !self.takes(&link, admit) {
                self.links[number] = Some(link);
                self.readable.push(number);
                continue;
            }
            match self.take(number, &mut link, now, look) {
                Ok(more) => {
                    link.readable = more;
                    if more {
                        self.readable.push(number);
                    }
                    self.links[number] = Some(link);
                }
                Err(end) => self.end(number, *link, end, now)?,
            }
        }
        // What is traced must not wait for a connection that always has something.
        if let Some(next) = self.traced_next.take()
            && let Some(at) = self.readable.iter().position(|&number| number == next)
        {
            self.readable.swap(0, at);
        }
        // Keeps the longer of the two buffers.
        if self.readable.is_empty() {
            self.readable = queue;
            self.readable.clear();
        }
        Ok(())
    }

    /// Reads a link that is out of the table; says whether there may be more.
    fn take<L: Onlooker>(
        &mut self,
        number: usize,
        link: &mut Link<O::Sock>,
        now: Duration,
        look: &mut L,
    ) -> Result<bool, End> {
        self.counters.reads += 1;
        let fill = link.conn.fill(self.config.limits.batch_bytes, now);
        // Frames that arrived before the end still count.
        let waits = self.frames(number, link, now, look)?;
        match fill {
            Ok(Fill::Drained) => Ok(waits),
            Ok(Fill::More) => Ok(true),
            // The next read finds the end again.
            Ok(Fill::Closed) if waits => Ok(true),
            Ok(Fill::Closed) => Err(End::Closed),
            // It is not whom it should be, or does not encrypt.
            Err(error) if error.kind() == ErrorKind::InvalidData => Err(End::Malformed(error.to_string())),
            Err(error) => {
                tracing::debug!(node = %self.name(), %error, "connection broke");
                Err(End::Closed)
            }
        }
    }

    /// Takes the frames that a link has read; says whether some must wait for the next round.
    fn frames<L: Onlooker>(
        &mut self,
        number: usize,
        link: &mut Link<O::Sock>,
        now: Duration,
        look: &mut L,
    ) -> Result<bool, End> {
        loop {
            let limit = match link.with {
                With::Stranger | With::Dialled(_) | With::Greeted(_) => STRANGER_BYTES,
                With::Node(_) => self.config.limits.frame_bytes + MOST_HEAD,
                With::Client(slot) if self.clients[slot].as_ref().is_some_and(|c| c.speculates) => {
                    self.config.limits.frame_bytes + MOST_HEAD
                }
                _ => self.config.limits.frame_bytes,
            };
            let Some((header, payload, used)) = link.conn.frame(limit)? else { return Ok(false) };
            let mut cause = None;
            if matches!(header.kind, Kind::Messages | Kind::Requests) {
                // The first macro-step takes nothing.
                if self.counters.steps == 0 && !self.stands_still() {
                    return Ok(true);
                }
                // What is traced is worked on by itself.
                cause = self
                    .traced_frame(link.conn.cause(), header.kind == Kind::Requests, now)
                    .filter(|_| link.waited < TRACE_WAITS);
                if cause.is_some() && (self.node.has_input() || !self.self_inbox.is_empty()) {
                    (self.traced_next, link.waited) = (Some(number), link.waited + 1);
                    return Ok(true);
                }
                if self.traced.is_some() {
                    return Ok(true);
                }
                link.waited = 0;
            }
            match (link.with, header.kind) {
                (With::Stranger, Kind::Hello) => {
                    let payload = payload.to_vec();
                    link.conn.consume(used);
                    let hello = Hello::decode(&payload).ok_or(End::Refused(None, Refusal::Malformed))?;
                    let from = if let Who::Node(from) = hello.from { Some(from) } else { None };
                    if self.last_greeting(&hello).is_some_and(|last| (1..=*last).contains(&header.ack)) {
                        return Err(End::Closed);
                    }
                    self.introduced(number, link, &hello, now).map_err(|why| End::Refused(from, why))?;
                    self.last_greeting(&hello).into_iter().for_each(|last| *last = header.ack);
                    self.flush_link(link, now).map_err(|_| End::Closed)?;
                    continue;
                }
                (With::Greeted(peer), Kind::Welcome) => {
                    let payload = payload.to_vec();
                    link.conn.consume(used);
                    self.welcomed(number, link, peer, &payload, now)
                        .map_err(|why| End::Refused(Some(peer), why))?;
                    continue;
                }
                (With::Greeted(peer) | With::Node(peer), Kind::Reject) => match Refusal::decode(payload) {
                    Refusal::Dropped { ago_ms } if self.has_crashed_since(ago_ms, now) => {}
                    refusal => return Err(End::RefusedBy(peer, refusal)),
                },
                (With::Greeted(_) | With::Node(_), Kind::Directory) => {
                    let Some(said) = Directory::decode(payload, self.peers.len() as u32) else {
                        return Err(End::Malformed("malformed directory".into()));
                    };
                    self.news.merge(&said);
                }
                // The process may be one that its node has left behind. The next round decides whether the connection stays.
                (With::Node(peer), _)
                    if !self.news.is_empty() && self.news.entry(peer) > self.config.directory.entry(peer) =>
                {
                    return Ok(true);
                }
                // They are lost with this node, as those that come a moment later.
                (With::Node(_), Kind::Messages) if self.has_finished() => {}
                (With::Node(peer), Kind::Messages) if let Some(waiting) = &mut self.waiting => {
                    waiting.skipped.insert(peer);
                }
                (With::Node(peer), kind) => {
                    let state = &mut self.peers[peer as usize];
                    state.pressed = header.pressed;
                    state.life.stable.record = state.life.stable.record.max(header.stable);
                    if header.ack > state.acked {
                        (state.acked, state.moved_at) = (header.ack, now);
                    }
                    match kind {
                        Kind::Messages => {
                            let mut on = Some(Points::default());
                            if let Some(speculation) = &self.speculation {
                                let says = link.conn.rests().map_err(|e| End::Malformed(e.to_string()))?;
                                on = speculation.rests(peer, state.life.incarnation, says);
                                // It comes again, when others have said what is stable.
                                if on.as_ref().is_some_and(|on| speculation.is_full(on)) {
                                    return Err(End::Closed);
                                }
                            }
                            if let Some(payload) = fresh(&mut state.stream, &header, payload, used)? {
                                self.counters.frames_in += 1;
                                self.counters.void += u64::from(on.is_none());
                                let taken = match on {
                                    Some(_) => look.messages(peer, &payload),
                                    None => Cow::Borrowed(&[][..]),
                                };
                                match self.node.deliver(&mut Reader::within(&taken, link.conn.own_frame())) {
                                    Ok(count) => {
                                        if let (1.., Some(on), Some(speculation)) =
                                            (count, on, &mut self.speculation)
                                        {
                                            speculation.on.unite(&on);
                                            speculation.journal.messages(&taken, on);
                                        }
                                        look.taken(peer, count);
                                        self.counters.messages_in += u64::from(count);
                                        self.inputs += u64::from(count);
                                        if let (Some(cause), 1..) = (cause, count) {
                                            let tag = Reader::new(&taken).varint().unwrap_or_default();
                                            let input = Input::Messages(tag as u16, count.into());
                                            self.trace(cause, input, now);
                                        }
                                    }
                                    Err(error) => {
                                        self.peers[peer as usize].stream.unaccept();
                                        return Err(End::Malformed(format!("message: {error}")));
                                    }
                                }
                            }
                        }
                        Kind::Beat => {
                            acknowledged(&mut state.stream, &header)?;
                            self.hear_clock(peer, payload);
                            self.hear_confirmation(peer, payload);
                        }
                        Kind::Stable => {
                            // The first that a node says which speculates, before any message.
                            if self.speculation.is_none() {
                                return Err(End::Refused(Some(peer), Refusal::Durability));
                            }
                            let heard = self.hear_log(peer, payload);
                            heard.map_err(|error| End::Malformed(format!("log: {error}")))?;
                        }
                        Kind::Report => {
                            let Some(speculation) = &mut self.speculation else {
                                return Err(End::Refused(Some(peer), Refusal::Durability));
                            };
                            let answer = speculation.reported(peer, payload, now);
                            self.remember_stable(peer);
                            if let Some(answer) =
                                answer.map_err(|error| End::Malformed(format!("log: {error}")))?
                            {
                                link.conn.push(Header::side(Kind::Stable), &answer);
                                self.dirty_peers.push(peer);
                            }
                        }
                        Kind::Wait => {
                            let Some(speculation) = &mut self.speculation else {
                                return Err(End::Refused(Some(peer), Refusal::Durability));
                            };
                            let mut input = Reader::new(payload);
                            let on = Points::decode(&mut input);
                            let on = on.map_err(|error| End::Malformed(format!("log: {error}")))?;
                            for said in
                                speculation.asked_by(peer, &on, input.rest() != [NO_HURRY], self.stable)
                            {
                                link.conn.push(Header::side(Kind::Stable), &said);
                                self.dirty_peers.push(peer);
                            }
                        }
                        Kind::Bye => {
                            self.speculation
                                .iter_mut()
                                .for_each(|speculation| speculation.arbiter.stops(peer));
                            return Err(End::Closed);
                        }
                        kind => return Err(End::Malformed(format!("unexpected {kind:?} from a node"))),
                    }
                    let stream = &mut self.peers[peer as usize].stream;
                    if stream.untold() > ACK_BYTES {
                        let beat = stream.beat(self.pressed);
                        link.conn.push(beat, &[]);
                        self.dirty_peers.push(peer);
                    }
                }
                (With::Client(slot), kind) => {
                    let client = self.clients[slot].as_mut().expect("a link's client is known");
                    match kind {
                        // Limits bind what clients send.
                        Kind::Requests if header.more => {
                            client.banned = true;
                            return Err(End::Malformed("a request that takes several frames".into()));
                        }
                        Kind::Requests => {
                            let mut on = Some(Points::default());
                            if let (true, Some(speculation)) = (client.speculates, &self.speculation) {
                                let says = link.conn.rests().map_err(|e| End::Malformed(e.to_string()))?;
                                on = speculation.rests(self.config.me, 0, (0, says.1));
                                if on.as_ref().is_some_and(|on| speculation.is_full(on)) {
                                    return Err(End::Closed);
                                }
                            }
                            let taken = fresh(&mut client.stream, &header, payload, used)?;
                            if on.is_none() {
                                self.counters.void += u64::from(taken.is_some());
                                let lost = Barrier::answer(0, Verdict::Lost);
                                drop(taken);
                                link.conn.push(Header::side(Kind::Barrier), &lost);
                                self.client_dirty(slot);
                            } else if let (Some(payload), Some(on)) = (taken, on) {
                                self.counters.frames_in += 1;
                                let before = self.counters.requests_in;
                                if let Err(error) =
                                    self.requests(slot, &payload, link.conn.own_frame(), &on, look)
                                {
                                    self.clients[slot].as_mut().expect("as before").banned = true;
                                    return Err(End::Malformed(format!("request: {error}")));
                                }
                                let count = self.counters.requests_in - before;
                                // Behind the number that is waited for and the request's own.
                                if let (Some(cause), 1.., Some(tag)) = (cause, count, payload.get(16..18)) {
                                    let tag = u16::from_le_bytes([tag[0], tag[1]]);
                                    self.trace(cause, Input::Requests(tag, count), now);
                                }
                            }
                        }
                        Kind::Beat => acknowledged(&mut client.stream, &header)?,
                        Kind::Barrier => {
                            let answer = self.barrier(slot, payload);
                            let answer = answer.map_err(|e| End::Malformed(format!("barrier: {e}")))?;
                            if let Some(answer) = answer {
                                link.conn.push(Header::side(Kind::Barrier), &answer);
                                self.client_dirty(slot);
                            }
                        }
                        Kind::Bye => {
                            client.banned = true; // nothing comes of this session any more
                            return Err(End::Closed);
                        }
                        kind => return Err(End::Malformed(format!("unexpected {kind:?} from a client"))),
                    }
                    let stream = &mut self.clients[slot].as_mut().expect("as before").stream;
                    if stream.untold() > ACK_BYTES {
                        let beat = stream.beat(self.pressed);
                        link.conn.push(beat, &[]);
                        self.client_dirty(slot);
                    }
                }
                (With::Tool, Kind::Ask) => {
                    self.questions.push((number, String::from_utf8_lossy(payload).into_owned()));
                }
                (With::Tool, Kind::Beat) => {}
                (With::Tool, Kind::Bye) => return Err(End::Closed),
                (with, kind) => return Err(End::Malformed(format!("unexpected {kind:?} from {with:?}"))),
            }
            link.conn.consume(used);
            // However much a tool asks, the node works between two answers.
            if header.kind == Kind::Ask {
                return Ok(true);
            }
            // Smaller ticks keep the disks at work while this node takes the next requests. They cost a tenth more CPU, in wake-ups.
            let enough = self.inputs >= REQUESTS_AT_ONCE && !self.outside.forgets();
            // Rules hear that a client has given up before they get its next request.
            if matches!(link.with, With::Client(_)) && (enough || self.watched.any_gone()) {
                return Ok(true);
            }
        }
    }

    /// A frame of requests: the lowest number that the client still waits for, then number, tag, length and
    /// arguments of each.
    fn requests<L: Onlooker>(
        &mut self,
        slot: usize,
        payload: &[u8],
        frame: Option<&Bytes>,
        on: &Points,
        look: &mut L,
    ) -> Result<(), WireError> {
        let latest = self.latest_number();
        let client = self.clients[slot].as_mut().expect("a link's client is known");
        let mut input = Reader::new(payload);
        let _waited_for = word(&mut input)?;
        if client.seen_for != self.counters.steps {
            client.seen_for = self.counters.steps;
            client.seen.clear();
        }
        while !input.rest().is_empty() {
            let number = word(&mut input)?;
            let tag = u16::from_le_bytes(input.take(2)?.try_into().expect("two bytes"));
            let len = u32::from_le_bytes(input.take(4)?.try_into().expect("four bytes"));
            let args = input.take(len as usize)?;
            let req = Req { session: client.session, number };
            if tag >= HEARD {
                self.watched.told(req, tag);
                continue;
            }
            if number > latest {
                return Err(WireError::Invalid("number: the client's clock is minutes ahead of most nodes'"));
            }
            let resend = *self.config.resend.get(usize::from(tag)).ok_or(WireError::UnknownTag(tag))?;
            // A tick takes it once. Later ones take it again: what it was told may have died with whoever said it.
            if resend {
                // Nearly always they count up.
                let after_all = client.seen.last().is_none_or(|last| *last < number);
                match if after_all { Err(client.seen.len()) } else { client.seen.binary_search(&number) } {
                    Ok(_) => continue,
                    Err(at) => client.seen.insert(at, number),
                }
            }
            look.request(tag, req, args);
            let mut read = Reader::within(args, frame);
            self.node.request(tag, req, &mut read)?;
            if let Some(&gone) = self.config.gone.get(&tag) {
                let message = crate::node::gone(gone, req, &args[..args.len() - read.rest().len()]);
                self.watched.taken(req, (message, on.clone()), self.config.limits.queue_bytes / 4);
            }
            if let Some(speculation) = &mut self.speculation {
                speculation.on.unite(on);
                speculation.journal.request(tag, req, args, on);
            }
            self.counters.requests_in += 1;
            self.inputs += 1;
        }
        Ok(())
    }

    /// Closes a link that is out of the table, for a reason.
    #[cold]
    fn end(
        &mut self,
        number: usize,
        mut link: Link<O::Sock>,
        end: End,
        now: Duration,
    ) -> Result<(), Exit<O::Error>> {
        let mut by = None;
        let at = link.conn.sock.other_end().map(tracing::field::display);
        match end {
            End::Closed => {}
            End::Malformed(reason) => {
                self.counters.malformed += 1;
                if self.may_complain(now) {
                    let so_far = self.counters.malformed;
                    tracing::warn!(node = %self.name(), from = ?link.with, at, so_far, "connection closed: {reason}");
                }
                if let With::Greeted(peer) = link.with {
                    self.note_refusal(peer, reason.clone());
                }
                self.counters.malformed_reason = reason;
            }
            End::Refused(peer, refusal) => {
                if refusal != Refusal::Noted {
                    self.refused(&refusal);
                }
                if let Some(peer) = peer.filter(|_| !matches!(refusal, Refusal::Stopping | Refusal::Noted)) {
                    self.note_refusal(peer, format!("it is told: {refusal}"));
                }
                // Whoever waits to join asks again and again.
                let is_routine = matches!(refusal, Refusal::Stopping | Refusal::Absent | Refusal::Noted)
                    || refusal == Refusal::Forgotten && self.is_waiting();
                if !is_routine && self.may_complain(now) {
                    let from = peer
                        .and_then(|peer| self.config.names.get(peer as usize))
                        .map(tracing::field::display);
                    tracing::warn!(node = %self.name(), at, from, so_far = self.counters.refused, "handshake refused; the other side is told: {refusal}");
                }
                link.conn.push(Header::side(Kind::Reject), &refusal.encode());
                let _ = link.conn.flush(None, now);
            }
            End::RefusedBy(peer, refusal) => by = Some((peer, refusal)),
        }
        self.closed(number, link, now);
        match by {
            Some((peer, refusal)) => self.refused_by(peer, refusal),
            None => Ok(()),
        }
    }

    /// Whether there may be a line about a connection that was turned away: strangers could fill the disk with them.
    fn may_complain(&mut self, now: Duration) -> bool {
        let may = now >= self.complain_at;
        if may {
            self.complain_at = now + Duration::from_secs(1);
        }
        may
    }

    /// What tools have asked since the last call, each with the number of its connection: see [`Host::answer`].
    pub fn questions(&mut self) -> Vec<(usize, String)> {
        std::mem::take(&mut self.questions)
    }

    /// Answers a tool, with one or more frames.
    pub fn answer(&mut self, number: usize, frames: &[Vec<u8>], now: Duration) {
        let Some(Some(link)) = self.links.get_mut(number) else { return };
        if link.with != With::Tool {
            return; // it is gone, and somebody else has its number
        }
        for frame in frames {
            link.conn.push(Header::side(Kind::Tell), frame);
        }
        self.flush(number, now);
    }
}

/// Takes a sequenced frame: the payload that it ends, if that is news.
#[inline]
fn fresh<'a>(
    stream: &mut Stream,
    header: &Header,
    payload: &'a [u8],
    used: usize,
) -> Result<Option<Cow<'a, [u8]>>, End> {
    acknowledged(stream, header)?;
    match stream.accept(header.seq, used) {
        Accept::New => Ok(stream.whole(header, payload)),
        Accept::Duplicate => Ok(None),
        Accept::Gap => Err(FrameError::Sequence.into()),
    }
}

fn acknowledged(stream: &mut Stream, header: &Header) -> Result<(), End> {
    match stream.acked(header.ack) {
        true => Ok(()),
        false => Err(End::Malformed("acknowledges what was not sent".into())),
    }
}

fn word(input: &mut Reader<'_>) -> Result<u64, WireError> {
    Ok(u64::from_le_bytes(input.take(8)?.try_into().expect("eight bytes")))
}
