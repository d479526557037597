//! The first step of a round: reading frames from nodes, clients and tools into the node's inbox.
//!
//! A payload of messages is delivered whole or not at all. In a client's frame, the requests before a malformed one
//! count, and nothing more is taken from that client. Malformed input closes its connection, is counted and logged with
//! the reason, and affects nothing else.
//!
//! A round may stop inside a client's frame (`quota.rs`). The frame is acknowledged only once all of it is taken.

use super::conn::{Conn, Fill, Sock as _};
use super::connect::End;
use super::links::{Link, With};
use super::{Environment, Exit, HEARD, Host, HostObserver, Input};
use crate::data::Bytes;
use crate::id::Req;
use crate::link::directory::Directory;
use crate::link::frame::{Cause, FrameError, Header, Kind};
use crate::link::hello::Refusal;
use crate::link::points::{Barrier, MAX_DEPENDENCY_HEADER, Points, Verdict};
use crate::link::stream::{Accept, Stream};
use crate::wire::{Reader, WireError};
use std::borrow::Cow;
use std::io::ErrorKind;
use std::time::Duration;

/// The longest frame before a completed handshake.
const STRANGER_BYTES: usize = 16 << 10;
/// The rounds for which a traced frame waits for an empty inbox. A busy node may never have one.
const TRACE_WAITS: u32 = 64;
/// The bytes received after which an acknowledgement is sent, even without other output.
pub(super) const ACK_BYTES: usize = 256 << 10;
/// At a node with a WAL: the number of inputs after which a client's remaining frames wait for the next round.
const REQUESTS_AT_ONCE: u64 = 256;

/// Why no more requests are taken from a client.
struct Rejected(End);

impl From<WireError> for Rejected {
    #[cold]
    fn from(error: WireError) -> Rejected {
        Rejected(End::Malformed(format!("request: {error}")))
    }
}

impl From<Refusal> for Rejected {
    #[cold]
    fn from(refusal: Refusal) -> Rejected {
        Rejected(End::Refused(None, refusal))
    }
}

/// The next frame of a connection.
struct Frame<'a, S> {
    conn: &'a Conn<S>,
    header: Header,
    payload: &'a [u8],
    /// The length of the whole frame.
    used: usize,
    /// The cause, if the frame is traced.
    cause: Option<Cause>,
}

impl<'a, S> Frame<'a, S> {
    /// Accepts a sequenced frame. Returns the payload that it completes, unless it is a duplicate.
    #[inline]
    fn accept(&self, stream: &mut Stream) -> Result<Option<Cow<'a, [u8]>>, End> {
        self.acknowledge(stream)?;
        match stream.accept(self.header.seq, self.used) {
            Accept::New => Ok(stream.whole(&self.header, self.payload)),
            Accept::Duplicate => Ok(None),
            Accept::Gap => Err(FrameError::Sequence.into()),
        }
    }

    #[inline]
    fn acknowledge(&self, stream: &mut Stream) -> Result<(), End> {
        match stream.acked(self.header.ack) {
            true => Ok(()),
            false => Err(End::Malformed("acknowledges what was not sent".into())),
        }
    }
}

impl<O: Environment> Host<O> {
    /// Reports that a connection's socket is ready: it may hold more input, and may be `writable`.
    pub fn ready(&mut self, number: usize, writable: bool, now: Duration) {
        let Some(link) = self.net.links.get_mut(number) else { return };
        if let With::Dialled(peer) = link.with() {
            match link.conn.sock.connected() {
                Ok(true) => self.send_hello(number, peer, now),
                Ok(false) => return,
                Err(error) => {
                    tracing::debug!(node = %self.config.name(), peer = %self.config.name_of(peer), %error, "cannot connect");
                    return self.close(number, now);
                }
            }
        }
        self.net.links.mark_readable(number);
        if writable && self.net.links.get_mut(number).is_some_and(|link| link.conn.blocked) {
            self.flush(number, now);
        }
    }

    /// The queries of tools since the last call, each with the number of its connection for [`Host::answer`].
    pub fn questions(&mut self) -> Vec<(usize, String)> {
        std::mem::take(&mut self.questions)
    }

    /// Responds to a tool with one or more frames.
    pub fn answer(&mut self, number: usize, frames: &[Vec<u8>], now: Duration) {
        // If the tool has gone, another connection may have its number.
        let Some(link) = self.net.links.get_mut(number).filter(|link| link.with() == With::Tool) else {
            return;
        };
        frames.iter().for_each(|frame| link.conn.push(Header::side(Kind::QueryReply), frame));
        self.flush(number, now);
    }

    /// Whether a connection has input that may be read now.
    pub(super) fn may_read(&self, now: Duration) -> bool {
        if !self.net.links.any_readable() {
            return false;
        }
        let admits = self.admits_requests(now);
        self.net.links.readable().any(|link| link.is_none_or(|link| self.reads(link, admits)))
    }

    /// Whether a connection may be read. Peers always are, unless the disk is so far behind that memory would run out.
    fn reads(&self, link: &Link<O::Sock>, admits_requests: bool) -> bool {
        let limits = &self.config.limits;
        match link.with() {
            With::Client(_) | With::Node(_) if self.durability.blocks_input() || self.is_frozen => false,
            // The host's own responses must not pile up for a receiver that does not read.
            With::Client(_) | With::Tool if link.conn.unsent() > limits.batch_bytes => false,
            With::Client(_) => admits_requests,
            With::Node(_) => {
                !self.backpressure.is_behind() || self.outside.unsynced_bytes() < limits.queue_bytes
            }
            _ => true,
        }
    }

    fn admits_requests(&self, now: Duration) -> bool {
        !self.is_suspended()
            && !self.members.may_be_misconfigured()
            && !self.speculation.as_ref().is_some_and(|speculation| speculation.hides_a_loss())
            && self.shutdown.is_none()
            && !self.is_paused
            && (self.config.request_time.is_none() || self.clock.agreed_ms().is_some())
            && self.backpressure.admits(&self.cluster(), now)
    }

    /// Reads each connection that may have input, once and up to a bound.
    pub(super) fn receive<L: HostObserver>(
        &mut self,
        now: Duration,
        observer: &mut L,
    ) -> Result<(), Exit<O::Error>> {
        if !self.net.links.any_readable() {
            return Ok(());
        }
        let admits = self.admits_requests(now);
        let (queue, mut spent_by) = (self.net.links.begin_reading(), None);
        for &number in &queue {
            let Some(mut link) = self.net.links.take(number) else { continue };
            if !self.reads(&link, admits && spent_by.is_none()) {
                self.net.links.skipped(link);
                continue;
            }
            match self.read(&mut link, now, observer) {
                Ok(more) => self.net.links.was_read(link, more),
                Err(end) => self.end(*link, end, now)?,
            }
            spent_by = spent_by.or(self.quota.is_nearly_spent().then_some(number));
        }
        self.net.links.end_reading(queue, self.tracer.take_deferred(), spent_by);
        Ok(())
    }

    /// Reads a connection that is checked out, and returns whether it may have more input.
    fn read<L: HostObserver>(
        &mut self,
        link: &mut Link<O::Sock>,
        now: Duration,
        observer: &mut L,
    ) -> Result<bool, End> {
        self.counters.reads += 1;
        let fill = link.conn.fill(self.config.limits.batch_bytes, now);
        // Frames that arrived before the connection ended still count.
        let waits = self.frames(link, now, observer)?;
        match fill {
            Ok(Fill::Drained) => Ok(waits),
            Ok(Fill::More) => Ok(true),
            // The next read finds the end again.
            Ok(Fill::Closed) if waits => Ok(true),
            Ok(Fill::Closed) => Err(End::Closed),
            // The other end has the wrong certificate, or does not use TLS.
            Err(error) if error.kind() == ErrorKind::InvalidData => Err(End::Malformed(error.to_string())),
            Err(error) => {
                tracing::debug!(node = %self.config.name(), %error, "connection broke");
                Err(End::Closed)
            }
        }
    }

    fn frame_limit(&self, with: With) -> usize {
        match with {
            With::Stranger | With::Dialled(_) | With::HelloSent(_) => STRANGER_BYTES,
            With::Node(_) => self.config.limits.frame_bytes + MAX_DEPENDENCY_HEADER,
            With::Client(slot) if self.net.clients.get(slot).is_some_and(|client| client.speculates) => {
                self.config.limits.frame_bytes + MAX_DEPENDENCY_HEADER
            }
            With::Client(_) | With::Tool => self.config.limits.frame_bytes,
        }
    }

    /// Handles the buffered frames of a connection, and returns whether some must wait for the next round.
    fn frames<L: HostObserver>(
        &mut self,
        link: &mut Link<O::Sock>,
        now: Duration,
        observer: &mut L,
    ) -> Result<bool, End> {
        loop {
            let with = link.with();
            let Some((header, payload, used)) = link.conn.frame(self.frame_limit(with))? else {
                return Ok(false);
            };
            let mut cause = None;
            if matches!(header.kind, Kind::Messages | Kind::Requests) {
                // The first macro-step takes no input. A frozen node reads such a frame only behind a handshake.
                if self.counters.steps == 0 && !self.is_suspended() || self.is_frozen {
                    return Ok(true);
                }
                if header.kind == Kind::Requests && self.quota.is_nearly_spent() {
                    return Ok(true);
                }
                cause = link
                    .conn
                    .cause()
                    .filter(|_| link.trace_waits < TRACE_WAITS && self.traces(header.kind, now));
                if cause.is_some() && (self.node.has_input() || !self.steps.own.is_empty()) {
                    self.tracer.defer(link.number());
                    link.trace_waits += 1;
                    return Ok(true);
                }
                if self.tracer.has_pending() {
                    return Ok(true);
                }
                link.trace_waits = 0;
            }
            let frame = Frame { conn: &link.conn, header, payload, used, cause };
            match (with, header.kind) {
                (With::Stranger, Kind::Hello) | (With::HelloSent(_), Kind::Welcome) => {
                    let payload = payload.to_vec();
                    link.conn.consume(used);
                    self.on_handshake(link, &header, &payload, now)?;
                    continue;
                }
                (With::HelloSent(peer) | With::Node(peer), Kind::Reject) => {
                    self.on_reject(peer, payload, now)?
                }
                (With::HelloSent(_) | With::Node(_), Kind::Directory) => {
                    let changes = Directory::decode(payload, self.config.names.len() as u32);
                    self.members.learn(&changes.ok_or_else(|| End::Malformed("malformed directory".into()))?);
                }
                // The sender may be a process that its node has left behind. The next round decides.
                (With::Node(peer), _) if self.members.has_news_of(peer) => return Ok(true),
                (With::Node(peer), Kind::Upgrade) => self.upgrade.on_notice(peer, payload, &self.config)?,
                // These messages are lost with this node, like those that arrive a moment later.
                (With::Node(_), Kind::Messages) if self.has_finished() => {}
                // Without acknowledgements, the senders would apply backpressure.
                (With::Node(peer), Kind::Messages) if self.replicas.has_diverged() => {
                    frame.accept(&mut self.net.peers[peer].stream)?;
                }
                (With::Node(peer), Kind::Messages) if self.barrier.is_closed() => self.barrier.skipped(peer),
                (With::Node(peer), kind) => {
                    self.backpressure.heard(peer, header.pressed, header.ack, now);
                    let position = &mut self.net.peers[peer].last_known.durable.record;
                    *position = header.durable.max(*position);
                    if kind == Kind::Messages {
                        self.on_messages(peer, &frame, now, observer)?;
                    } else {
                        for response in self.on_peer_control(peer, &frame, now)? {
                            link.conn.push(Header::side(Kind::Durable), &response);
                            self.net.peers.mark_dirty(peer);
                        }
                    }
                    let stream = &mut self.net.peers[peer].stream;
                    if stream.unacknowledged_bytes() > ACK_BYTES {
                        link.conn.push(stream.beat(self.backpressure.has_backpressure()), &[]);
                        self.net.peers.mark_dirty(peer);
                    }
                }
                (With::Client(slot), _) => {
                    if let Some(verdict) = self.on_client_frame(slot, &frame, now, observer)? {
                        link.conn.push(Header::side(Kind::Barrier), &verdict);
                        self.net.clients.mark_dirty(slot);
                    }
                    let stream = &mut self.net.clients[slot].stream;
                    if header.kind == Kind::Requests && header.seq > stream.received() {
                        return Ok(true);
                    }
                    if stream.unacknowledged_bytes() > ACK_BYTES {
                        link.conn.push(stream.beat(self.backpressure.has_backpressure()), &[]);
                        self.net.clients.mark_dirty(slot);
                    }
                }
                (With::Tool, Kind::Ask) => {
                    self.questions.push((link.number(), String::from_utf8_lossy(payload).into_owned()));
                    link.conn.consume(used);
                    // However much a tool asks, the node works between two queries.
                    return Ok(true);
                }
                (With::Tool, Kind::Beat) => {}
                (With::Tool, Kind::Bye) => return Err(End::Closed),
                (with, kind) => return Err(End::Malformed(format!("unexpected {kind:?} from {with:?}"))),
            }
            link.conn.consume(used);
            // Smaller ticks keep the disks busy while this node takes the next requests, at a tenth more CPU in
            // wake-ups.
            let enough = self.steps.inputs >= REQUESTS_AT_ONCE && !self.outside.is_volatile();
            // Rules learn that a client has given up before they get its next request.
            if matches!(with, With::Client(_)) && (enough || self.watched.any_gone()) {
                return Ok(true);
            }
        }
    }

    /// Whether a frame with a cause is traced. At a suspended node it would wait for an empty inbox for ever, and block
    /// the frames behind it.
    #[cold]
    fn traces(&self, kind: Kind, now: Duration) -> bool {
        !self.is_suspended()
            && self.outside.traces()
            && (kind != Kind::Requests || self.tracer.takes_request(now))
    }

    #[inline(always)]
    fn on_messages<L: HostObserver>(
        &mut self,
        peer: u32,
        frame: &Frame<O::Sock>,
        now: Duration,
        observer: &mut L,
    ) -> Result<(), End> {
        let state = &mut self.net.peers[peer];
        let mut on = Some(Points::default());
        if let Some(speculation) = &self.speculation {
            let declared = frame.conn.dependencies().map_err(|error| End::Malformed(error.to_string()))?;
            on = speculation.dependencies(peer, state.last_known.incarnation, declared);
            // The peer resends the frame, by which time other nodes may have reported durable records.
            if on.as_ref().is_some_and(|on| speculation.has_no_room_for(on)) {
                return Err(End::Closed);
            }
        }
        let Some(mut payload) = frame.accept(&mut state.stream)? else { return Ok(()) };
        if self.upgrade.has_shifts() {
            match self.upgrade.translate(peer, &payload, &self.config) {
                Ok(Some(translated)) => payload = Cow::Owned(translated),
                Ok(None) => {}
                Err(error) => {
                    state.stream.unaccept();
                    return Err(End::Malformed(format!("message: {error}")));
                }
            }
        }
        self.counters.frames_in += 1;
        self.counters.void += u64::from(on.is_none());
        let messages = if on.is_some() { observer.messages(peer, &payload) } else { Cow::Borrowed(&[][..]) };
        let count = match self.node.deliver(&mut Reader::within(&messages, frame.conn.own_frame())) {
            Ok(count) => count,
            Err(error) => {
                state.stream.unaccept();
                return Err(End::Malformed(format!("message: {error}")));
            }
        };
        if let (1.., Some(on), Some(speculation)) = (count, on, &mut self.speculation) {
            speculation.took_messages(&messages, on);
        }
        observer.taken(peer, count);
        self.counters.messages_in += u64::from(count);
        self.steps.inputs += u64::from(count);
        if let (Some(cause), 1..) = (frame.cause, count) {
            let tag = Reader::new(&messages).varint().unwrap_or_default();
            self.tracer.received(cause, Input::Messages(tag as u16, count.into()), now);
        }
        Ok(())
    }

    /// Handles a peer's frame that holds no messages. Returns the payloads of the `Stable` frames that respond to it.
    #[inline(never)]
    fn on_peer_control(
        &mut self,
        peer: u32,
        frame: &Frame<O::Sock>,
        now: Duration,
    ) -> Result<Vec<Vec<u8>>, End> {
        let payload = frame.payload;
        let responses = match (frame.header.kind, &mut self.speculation) {
            (Kind::Beat, _) => {
                frame.acknowledge(&mut self.net.peers[peer].stream)?;
                let had_time = self.clock.agreed_ms().is_some();
                self.clock.on_heartbeat(peer, payload, &self.config, &self.members);
                if self.config.request_time.is_some() && had_time != self.clock.agreed_ms().is_some() {
                    (self.housekeeping_at, self.gossip_at) = (now, now);
                }
                self.barrier.on_heartbeat(peer, payload);
                self.on_history_report(peer, payload, now);
                Ok(Vec::new())
            }
            (Kind::Bye, speculation) => {
                speculation.iter_mut().for_each(|speculation| speculation.fencing.stops(peer));
                return Err(End::Closed);
            }
            // A speculating node sends `Stable` before any message.
            (Kind::Durable | Kind::Report | Kind::Wait, None) => {
                return Err(End::Refused(Some(peer), Refusal::Durability));
            }
            (Kind::Durable, Some(speculation)) => speculation
                .on_position(peer, payload, &self.config, &self.members, &mut self.net.peers)
                .map(|()| Vec::new()),
            (Kind::Report, Some(speculation)) => {
                let response = speculation.reported(peer, payload, now);
                speculation.remember_position(peer, &mut self.net.peers);
                response.map(Vec::from_iter)
            }
            (Kind::Wait, Some(speculation)) => speculation.on_wait(peer, payload, self.durability.durable()),
            (kind, _) => return Err(End::Malformed(format!("unexpected {kind:?} from a node"))),
        };
        responses.map_err(|error| End::Malformed(format!("log: {error}")))
    }

    /// Handles a client's frame. Returns the payload of the `Barrier` frame that responds to it, if one does.
    #[inline(always)]
    fn on_client_frame<L: HostObserver>(
        &mut self,
        slot: usize,
        frame: &Frame<O::Sock>,
        now: Duration,
        observer: &mut L,
    ) -> Result<Option<Vec<u8>>, End> {
        let client = &mut self.net.clients[slot];
        match frame.header.kind {
            // The limit on frames bounds what clients send.
            Kind::Requests if frame.header.more => {
                client.banned = true;
                Err(End::Malformed("a request that takes several frames".into()))
            }
            Kind::Requests => self.on_requests(slot, frame, now, observer),
            Kind::Beat => frame.acknowledge(&mut client.stream).map(|()| None),
            Kind::Barrier => {
                let barrier =
                    Barrier::decode(frame.payload).map_err(|e| End::Malformed(format!("barrier: {e}")))?;
                Ok(match &mut self.speculation {
                    Some(speculation) => speculation.on_barrier(slot, barrier, now, &mut self.net),
                    // This node's responses are certain, and it knows nothing of other nodes.
                    None => (barrier.number == 0).then(|| Barrier::answer(0, Verdict::Certain)),
                })
            }
            Kind::Bye => {
                client.banned = true;
                Err(End::Closed)
            }
            kind => Err(End::Malformed(format!("unexpected {kind:?} from a client"))),
        }
    }

    #[inline(always)]
    fn on_requests<L: HostObserver>(
        &mut self,
        slot: usize,
        frame: &Frame<O::Sock>,
        now: Duration,
        observer: &mut L,
    ) -> Result<Option<Vec<u8>>, End> {
        let client = &mut self.net.clients[slot];
        let mut on = Some(Points::default());
        if let (true, Some(speculation)) = (client.speculates, &self.speculation) {
            let (_, declared) =
                frame.conn.dependencies().map_err(|error| End::Malformed(error.to_string()))?;
            on = speculation.dependencies(self.config.me, 0, (0, declared));
            if on.as_ref().is_some_and(|on| speculation.has_no_room_for(on)) {
                return Err(End::Closed);
            }
        }
        let payload = frame.accept(&mut client.stream)?;
        let taken = if payload.is_some() { client.stream.take_offset() } else { 0 };
        let Some(on) = on else {
            self.counters.void += u64::from(payload.is_some());
            return Ok(Some(Barrier::answer(0, Verdict::Lost)));
        };
        let Some(payload) = payload else { return Ok(None) };
        let before = self.counters.requests_in;
        match self.requests(slot, &payload, taken, frame.conn.own_frame(), &on, observer) {
            Ok(0) => self.counters.frames_in += 1,
            Ok(left) => self.net.clients[slot].stream.pause(payload.len() - left, frame.used),
            Err(Rejected(end)) => {
                self.net.clients[slot].banned = true;
                return Err(end);
            }
        }
        let count = self.counters.requests_in - before;
        // The first tag follows two numbers: the lowest open one, and the first request's.
        if let (Some(cause), 1.., Some(tag)) = (frame.cause, count, payload.get(16..18)) {
            self.tracer.received(cause, Input::Requests(u16::from_le_bytes([tag[0], tag[1]]), count), now);
        }
        Ok(None)
    }

    /// Delivers a payload of requests: the lowest number that the client still waits for, then the number, tag, length
    /// and arguments of each request. Earlier rounds have `taken` its first bytes. Returns the bytes that must wait for
    /// the next round.
    fn requests<L: HostObserver>(
        &mut self,
        slot: usize,
        payload: &[u8],
        taken: usize,
        frame: Option<&Bytes>,
        on: &Points,
        observer: &mut L,
    ) -> Result<usize, Rejected> {
        let latest = if self.config.numbers_are_timestamps { self.clock.latest_number() } else { u64::MAX };
        let client = &mut self.net.clients[slot];
        let mut input = Reader::new(payload);
        client.timing.forget_before(u64::from_le_bytes(input.array()?));
        input.take(taken.saturating_sub(size_of::<u64>()))?;
        let arrived = self.latencies.arrival(self.counters.rounds, || self.outside.clock());
        client.begin_frame(self.counters.steps);
        let (added, mut declined) =
            (self.config.added.as_ref().filter(|_| !self.upgrade.is_in_use()), Vec::new());
        while !input.rest().is_empty() && !self.quota.is_spent() {
            let [number @ .., tag_low, tag_high, a, b, c, d] = input.array::<14>()?;
            let (number, tag) = (u64::from_le_bytes(number), u16::from_le_bytes([tag_low, tag_high]));
            let len = u32::from_le_bytes([a, b, c, d]);
            let args = input.take(len as usize)?;
            let req = Req { session: client.id, number };
            if tag >= HEARD {
                self.watched.on_notice(req, tag);
                continue;
            }
            if number > latest {
                self.clock.check_client(number)?;
            }
            if let Some(request_time) = self.config.request_time {
                self.clock.check_claim(request_time(tag, args))?;
            }
            let resend = *self.config.resend.get(usize::from(tag)).ok_or(WireError::UnknownTag(tag))?;
            if let Some(added) = added
                && added.is_new(tag, args)
                && !self.upgrade.begin_use(&self.net.peers, &self.members)
            {
                declined.push((number, tag));
                continue;
            }
            // A tick takes a request once. Later ticks take it again, since the response may have been lost in a crash.
            if resend && client.is_duplicate(number) {
                continue;
            }
            observer.request(tag, req, args);
            let mut read = Reader::within(args, frame);
            self.node.request(tag, req, &mut read)?;
            if let Some(&gone) = self.config.gone.get(&tag) {
                let message = crate::node::gone(gone, req, &args[..args.len() - read.rest().len()]);
                self.watched.watch(req, (message, on.clone()), self.config.limits.queue_bytes / 4);
            }
            if let Some(speculation) = &mut self.speculation {
                speculation.took_request(tag, req, args, on);
            }
            client.timing.take(number, arrived);
            self.counters.requests_in += 1;
            self.steps.inputs += 1;
            self.quota.take();
        }
        if !declined.is_empty() {
            self.decline(slot, &declined);
        }
        Ok(input.rest().len())
    }
}
