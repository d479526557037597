//! Opening and closing connections, and the handshake that decides which incarnations may talk.
//!
//! Of two nodes, the one with the higher number dials. A new connection with a node or client closes the older one.
//!
//! A node that has joined or moved also dials the higher-numbered nodes, only to tell them so: they may have been down,
//! and know no other node that is still there. Every node periodically dials the higher-numbered nodes that it has no
//! connection with, to learn whether it has itself been moved.

use super::conn::Sock as _;
use super::links::{Link, With};
use super::{DEPLOYMENT, Environment, Exit, Host, Throttle, WARN_EVERY};
use crate::link::attach;
use crate::link::extent::{Extent, PeerIncarnation};
use crate::link::frame::{FrameError, Header, Kind};
use crate::link::hello::{Dialler, Hello, Refusal, Welcome, address_hash};
use crate::node::NodeIndex;
use std::io;
use std::time::Duration;

/// The least interval between warnings about refused connections, which could otherwise fill the disk.
const REFUSALS_EVERY: Duration = Duration::from_secs(1);

/// Why a connection ends.
pub(super) enum End {
    /// The other side closed it, or it broke.
    Closed,
    Malformed(String),
    /// This node refuses the handshake, and tells the other side, which may be a peer.
    Refused(Option<u32>, Refusal),
    /// The peer refuses the handshake.
    RefusedBy(u32, Refusal),
}

impl From<FrameError> for End {
    fn from(error: FrameError) -> End {
        End::Malformed(error.to_string())
    }
}

/// What is carried from one handshake to the next.
#[derive(Default)]
pub(super) struct Handshakes {
    /// The number of handshakes that this node has started.
    sent: u64,
    /// An evicted peer has returned while [most of its role are behind](super::backpressure::Cluster::most_are_behind).
    must_exit: bool,
    crowding_warning: Throttle,
    refusal_warning: Throttle,
}

impl Handshakes {
    /// Whether this node must exit in place of the peers whose messages it has dropped.
    #[inline]
    pub(crate) fn must_exit(&self) -> bool {
        self.must_exit
    }
}

impl<O: Environment> Host<O> {
    /// Returns whether another connection may be accepted. At the limit, the oldest connection of neither a node nor a
    /// client is closed, once it has had time for a handshake. Until then new connections wait in the listen queue: if
    /// they were refused, a flood would take every place that becomes free.
    pub fn make_room(&mut self, now: Duration) -> bool {
        if self.net.links.has_room(self.config.guests) {
            return true;
        }
        let Some(number) = self.net.links.evictable(now, self.clock.resumed_at()) else { return false };
        if self.handshakes.crowding_warning.allows(now, WARN_EVERY) {
            tracing::warn!(
                node = %self.config.name(),
                "unidentified connections (neither node nor client) have reached the limit, so the \
                 oldest are closed: find out what opens them, or raise the limit of open files"
            );
        }
        self.count_refusal(&Refusal::Full);
        self.close(number, now);
        true
    }

    /// Accepts a connection for which there is [room](Host::make_room), and returns its number. `open` gets that
    /// number, and returns the socket.
    pub fn accept(
        &mut self,
        now: Duration,
        open: impl FnOnce(&mut O, usize) -> io::Result<O::Sock>,
    ) -> io::Result<usize> {
        self.net.links.accept(now, |number| open(&mut self.outside, number))
    }

    /// The socket of a connection.
    pub fn socket(&mut self, number: usize) -> Option<&mut O::Sock> {
        self.net.links.get_mut(number).map(|link| &mut link.conn.sock)
    }

    pub(super) fn dial(&mut self, peer: u32, now: Duration) {
        let open = |to, number| self.outside.dial(to, number);
        if let Err(error) = self.net.links.dial(peer, self.members.directory(), now, open) {
            tracing::debug!(node = %self.config.name(), peer = %self.config.name_of(peer), %error, "cannot dial");
        }
    }

    #[cold]
    pub(super) fn send_hello(&mut self, number: usize, peer: u32, now: Duration) {
        let state = &self.net.peers[peer];
        let hello = Hello {
            deployment: self.config.deployment,
            version: self.version_for(None),
            layout: self.config.layout,
            durability: self.config.durability,
            archive: self.config.archive,
            at: self.config.address.map_or(0, address_hash),
            slot: self.directory().handshake_entry(self.config.me),
            extent: self.extent(),
            from: Dialler::Node(self.config.me),
            to: peer,
            incarnation: self.config.incarnation,
            boot: self.config.boot,
            peer_boot: state.boot.unwrap_or(0),
            received: state.stream.received(),
        };
        let link = self.net.links.get_mut(number).expect("the connection is open");
        link.handshake_sent(peer);
        let durable = self.config.agreed_params;
        let header = Header { durable, pressed: true, ..Header::hello(&mut self.handshakes.sent) };
        link.conn.push(header, &hello.encode());
        self.flush(number, now);
    }

    /// Handles a `Hello` from an unidentified connection, or the `Welcome` of a node that was dialled.
    #[cold]
    pub(super) fn on_handshake(
        &mut self,
        link: &mut Link<O::Sock>,
        header: &Header,
        payload: &[u8],
        now: Duration,
    ) -> Result<(), End> {
        if let With::HelloSent(peer) = link.with() {
            return self
                .on_welcome(link, peer, header, payload, now)
                .map_err(|why| End::Refused(Some(peer), why));
        }
        let hello = Hello::decode(payload).ok_or(End::Refused(None, Refusal::Malformed))?;
        let from = if let Dialler::Node(from) = hello.from { Some(from) } else { None };
        // A delayed handshake must not replace the connection of a later one.
        if self.last_handshake(&hello).is_some_and(|last| (1..=*last).contains(&header.ack)) {
            return Err(End::Closed);
        }
        if let Err(why) = self.on_hello(link, &hello, header, now) {
            if why == Refusal::Layout && header.pressed {
                self.offer_placement(link, &hello);
            }
            return Err(End::Refused(from, why));
        }
        self.last_handshake(&hello).into_iter().for_each(|last| *last = header.ack);
        self.flush_link(link, now).map_err(|_| End::Closed)
    }

    /// Tells a client of this deployment where the nodes are now.
    fn offer_placement(&self, link: &mut Link<O::Sock>, hello: &Hello) {
        if matches!(hello.from, Dialler::Client(_))
            && link.conn.sock.permits(hello.from).is_ok()
            && hello.deployment == self.config.deployment
            && let Some(placement) = self.outside.placement()
        {
            link.conn.push(Header::side(Kind::Directory), &placement.encode());
        }
    }

    /// The number of the last accepted handshake from the same incarnation, if there was one.
    fn last_handshake(&mut self, hello: &Hello) -> Option<&mut u64> {
        let (boot, number) = match hello.from {
            Dialler::Node(node) => {
                self.net.peers.get_mut(node).map(|peer| (peer.boot, &mut peer.handshake))?
            }
            Dialler::Client(session) => {
                let client = self.net.clients.get_mut(self.net.clients.find(session)?)?;
                (client.boot, &mut client.handshake)
            }
            Dialler::Tool => return None,
        };
        (boot == Some(hello.boot)).then_some(number)
    }

    fn on_hello(
        &mut self,
        link: &mut Link<O::Sock>,
        hello: &Hello,
        header: &Header,
        now: Duration,
    ) -> Result<(), Refusal> {
        let (config, params) = (&self.config, header.durable);
        let admitted = self.version_for(Some(hello.version.fingerprint)).admits(&hello.version, hello.from);
        let is_upgrading = !config.version.compatible.is_empty() || !hello.version.compatible.is_empty();
        let fingerprint = (is_upgrading && header.pressed).then_some(hello.version.fingerprint);
        // A standby may run another version than the primary, which decides.
        let referral = self.referral().filter(|_| hello.from != Dialler::Tool);
        if referral.is_none() || hello.layout != config.layout {
            admitted?;
        }
        // With another layout the sender's number means another node, so its certificate is not to blame.
        if hello.layout != config.layout {
            return Err(Refusal::Layout);
        }
        link.conn.sock.permits(hello.from)?;
        if hello.to != config.me {
            return Err(Refusal::WrongNode { meant: hello.to, is: config.me });
        }
        if hello.deployment != config.deployment {
            return Err(Refusal::Deployment);
        }
        if params != 0 && config.agreed_params != 0 && params != config.agreed_params {
            return Err(Refusal::Params);
        }
        if hello.archive != 0 && config.archive != 0 && hello.archive != config.archive {
            return Err(Refusal::Archive);
        }
        referral.map_or(Ok(()), Err)?;
        // Tools are always admitted, since they are how an operator finds out what is wrong.
        if self.shutdown.is_some() && hello.from != Dialler::Tool {
            return Err(Refusal::Stopping);
        }
        let (received, extent) = match hello.from {
            Dialler::Tool => {
                self.net.links.identify(link, With::Tool);
                (0, Extent::default())
            }
            Dialler::Node(from) => {
                // A node that dials a higher-numbered one only announces its address.
                if from > self.config.me {
                    self.admit_version(fingerprint)?;
                }
                self.admit_node(link, from, hello, now)?
            }
            Dialler::Client(session) => (self.admit_client(link, session, hello, now)?, Extent::default()),
        };
        let (incarnation, boot) = (self.config.incarnation, self.config.boot);
        let welcome = Welcome { incarnation, boot, peer_boot: hello.boot, received, extent };
        let durable = if is_upgrading { self.config.version.fingerprint } else { 0 };
        link.conn.push(Header { durable, ..Header::side(Kind::Welcome) }, &welcome.encode());
        if let Dialler::Node(from) = hello.from {
            self.met_version(link, from, fingerprint);
        }
        self.send_preamble(link, now);
        Ok(())
    }

    /// Returns how much of the peer's stream has arrived, and this node's WAL position.
    fn admit_node(
        &mut self,
        link: &mut Link<O::Sock>,
        from: u32,
        hello: &Hello,
        now: Duration,
    ) -> Result<(u64, Extent), Refusal> {
        // Some releases send all that they know of their member slot.
        let slot = hello.slot.handshake_entry(from);
        if !self.members.is_peer(from) {
            return Err(Refusal::Malformed);
        }
        let directory = self.members.directory();
        if from < self.config.me || slot.entry(from) > directory.entry(from) {
            let ours = directory.change_of(from);
            // A node that waits for an empty member slot is not the one that has left it.
            let waits = ours.is_absent(from) && hello.incarnation >= ours.since(from);
            if ours.entry(from) > slot.entry(from) && !waits {
                link.conn.push(Header::side(Kind::Directory), ours.to_string().as_bytes());
            }
            self.members.learn(&slot);
            if from < self.config.me {
                self.net.links.dial_now(from, now);
            }
            return Err(Refusal::Noted);
        }
        if hello.durability != self.config.durability {
            return Err(Refusal::Durability);
        }
        // A restart at the old address would be a later incarnation than the first one at the new address.
        if hello.at != 0 && directory.address(from).is_some_and(|at| address_hash(at) != hello.at) {
            link.conn.push(Header::side(Kind::Directory), directory.change_of(from).to_string().as_bytes());
            return Err(Refusal::Moved);
        }
        self.admit_incarnation(from, hello.boot, hello.incarnation, hello.extent, now)?;
        if let Some(old) = self.net.links.detach(from) {
            self.close(old, now);
        }
        let received =
            self.resume_stream(from, hello.boot, hello.peer_boot == self.config.boot, hello.received)?;
        let extent = self.extent();
        self.connected(link, from, now);
        Ok((received, extent))
    }

    /// Returns how much of the client's stream has arrived.
    fn admit_client(
        &mut self,
        link: &mut Link<O::Sock>,
        session: u64,
        hello: &Hello,
        now: Duration,
    ) -> Result<u64, Refusal> {
        // To clients, a waiting node is down. One that had a session with an earlier incarnation learns that it is
        // lost.
        if self.is_waiting() {
            return Err(if hello.peer_boot == 0 { Refusal::Stopping } else { Refusal::Forgotten });
        }
        if self.barrier.is_halted() {
            return Err(Refusal::Stopping);
        }
        if !self.replicas.is_sound() {
            return Err(Refusal::Diverged);
        }
        if self.config.numbers_are_timestamps && hello.at != 0 {
            self.clock.check_client(hello.at)?;
        }
        if self.is_crowded() {
            return Err(Refusal::Full);
        }
        // Without the old stream, unacknowledged requests that were taken would be executed twice. A late response may
        // have reopened a forgotten session, without that stream.
        let knows_us = hello.peer_boot == self.config.boot;
        let clients = &mut self.net.clients;
        if knows_us && clients.find(session).is_none_or(|slot| clients[slot].boot.is_none()) {
            return Err(Refusal::Forgotten);
        }
        let slot = clients.open(session, now);
        if clients[slot].banned {
            return Err(Refusal::Malformed);
        }
        if let Some(old) = clients[slot].link.take() {
            self.close(old, now);
        }
        let client = &mut self.net.clients[slot];
        if !attach(&mut client.boot, &mut client.stream, hello.boot, knows_us, hello.received) {
            return Err(Refusal::Malformed);
        }
        client.link = Some(link.number());
        self.net.links.identify(link, With::Client(slot));
        Ok(client.stream.received())
    }

    fn on_welcome(
        &mut self,
        link: &mut Link<O::Sock>,
        peer: u32,
        header: &Header,
        payload: &[u8],
        now: Duration,
    ) -> Result<(), Refusal> {
        let welcome = Welcome::decode(payload).ok_or(Refusal::Malformed)?;
        if welcome.peer_boot != self.config.boot {
            return Err(Refusal::Malformed);
        }
        let fingerprint = Some(header.durable).filter(|&fingerprint| fingerprint != 0);
        self.admit_version(fingerprint)?;
        self.admit_incarnation(peer, welcome.boot, welcome.incarnation, welcome.extent, now)?;
        self.resume_stream(peer, welcome.boot, true, welcome.received)?;
        self.connected(link, peer, now);
        self.met_version(link, peer, fingerprint);
        self.send_preamble(link, now);
        Ok(())
    }

    /// Queues what the other side must know before any message.
    fn send_preamble(&mut self, link: &mut Link<O::Sock>, now: Duration) {
        let peer = if let With::Node(peer) = link.with() { Some(peer) } else { None };
        // Messages were dropped that this incarnation may have been there to receive.
        if let Some(state) = peer.map(|peer| &self.net.peers[peer])
            && let Some(notice) = state.boot.and_then(|boot| state.fate.notice(boot, now))
        {
            link.conn.push(Header::side(Kind::Reject), &notice.encode());
        }
        let changes = self.directory().changes();
        if !changes.is_empty() && link.with() != With::Tool {
            link.conn.push(Header::side(Kind::Directory), changes.to_string().as_bytes());
        }
        if let (With::Client(slot), Some(_), Some(ms)) =
            (link.with(), self.config.request_time, self.clock.agreed_ms())
        {
            link.conn.push(
                self.net.clients[slot].stream.beat(self.backpressure.has_backpressure()),
                &ms.to_le_bytes(),
            );
        }
        let Some(peer) = peer else { return };
        if let Some(speculation) = &self.speculation {
            speculation.send_positions(link, self.durability.durable());
        }
        let clock = self.config.numbers_are_timestamps.then(|| self.clock.wall_ms().to_le_bytes().to_vec());
        let confirmation = self.barrier.confirmation(peer, &self.net.peers, &self.members);
        for payload in [clock, confirmation, self.history_report(peer)].into_iter().flatten() {
            link.conn.push(self.net.peers[peer].stream.beat(self.backpressure.has_backpressure()), &payload);
        }
    }

    /// The WAL position for a handshake. Records from before any peer accepted this data directory do not count: they
    /// cannot make up for records that it may lack.
    fn extent(&self) -> Extent {
        let on_trial = self.speculation.as_ref().is_some_and(|speculation| speculation.ends.on_trial);
        match self.members.is_informed() && !on_trial {
            true => Extent { record: self.durability.appended(), ..self.config.extent },
            false => self.config.extent,
        }
    }

    /// Accepts an incarnation as the peer's current one, unless the peer has restarted since, runs twice, was evicted,
    /// or lacks records that it had.
    fn admit_incarnation(
        &mut self,
        peer: u32,
        boot: u64,
        incarnation: u64,
        extent: Extent,
        now: Duration,
    ) -> Result<(), Refusal> {
        if incarnation < self.directory().since(peer) {
            return Err(Refusal::Superseded);
        }
        if self.members.is_absent(peer) {
            return Err(Refusal::Absent);
        }
        let state = &self.net.peers[peer];
        // If this node had been replaced with the peer, it would not know the peer's earlier data directory.
        let is_replaced = (1..extent.epoch).contains(&state.last_known.durable.epoch);
        // Members on different hosts are replaced one after the other, and the first one may have met the old state of
        // the next.
        let has_state = self.config.extent.epoch > 0 && !(self.config.replaced && self.is_waiting());
        if is_replaced && has_state && self.barrier.includes(peer) && !self.barrier.policy.is_replaced_alone()
        {
            return Err(Refusal::ReplacedAlone);
        }
        let last = self.net.peers.last_incarnation(peer, self.directory());
        if let Some(last) = last.filter(|last| last.boot != boot) {
            let is_responsive = self.net.links.connection(peer).is_some_and(|link| link.is_responsive(now));
            if incarnation == last.incarnation && is_responsive {
                return Err(Refusal::Double);
            }
            // Each start in a data directory has a greater number. So the same number means another directory.
            let earlier = incarnation < last.incarnation
                || incarnation == last.incarnation && !self.outside.is_volatile();
            // A fenced incarnation may have appended more than its successor, and none of that counts.
            let has_more = last.durable.lacks(extent) && !self.outside.contested();
            // A directory that starts among the node's past incarnations would reuse their ids and numbers.
            let reuses =
                last.durable.epoch > 0 && (last.durable.epoch + 1..=last.incarnation).contains(&extent.epoch);
            if extent.lacks(last.durable) || earlier && !has_more || reuses {
                return Err(Refusal::Superseded);
            }
            // Dependencies name incarnations, so the peer must restart with a greater number.
            if earlier && self.speculation.is_some() {
                return Err(Refusal::Evicted);
            }
        }
        if self.speculation.as_ref().is_some_and(|speculation| speculation.knows_later(peer, incarnation)) {
            return Err(Refusal::Evicted);
        }
        self.handshakes.must_exit |=
            state.fate.is_evicted(Some(boot)) && self.cluster().most_are_behind(peer);
        if state.boot.is_some_and(|met| met != boot) {
            self.barrier.peer_restarted(peer);
        }
        if self.handshakes.must_exit || self.barrier.restarted_member().is_some() {
            return Err(Refusal::Stopping);
        }
        let state = &mut self.net.peers[peer];
        state.fate.admit(state.boot, boot)?;
        let before = last.map(|last| last.durable).filter(|durable| durable.epoch == extent.epoch);
        let durable = before.unwrap_or(Extent { record: 0, ..extent });
        state.last_known = PeerIncarnation {
            incarnation,
            boot,
            slot_version: self.members.directory().version(peer),
            durable,
        };
        self.net.peers.save_soon(now);
        Ok(())
    }

    /// Attaches the stream to an incarnation, and returns how much of the peer's stream has arrived.
    ///
    /// If the two sides disagree on what was exchanged, neither can tell what was lost. The peer is then evicted, so
    /// that it restarts instead of being refused for ever.
    fn resume_stream(&mut self, peer: u32, boot: u64, knows_us: bool, received: u64) -> Result<u64, Refusal> {
        self.barrier.reconnected(peer);
        let state = &mut self.net.peers[peer];
        if state.boot != Some(boot) {
            self.backpressure.restarted(peer);
        }
        if attach(&mut state.boot, &mut state.stream, boot, knows_us, received) {
            return Ok(state.stream.received());
        }
        state.fate.evict(&mut state.stream, Some(boot), self.clock.now());
        self.durability.forget_peer(peer);
        let (node, peer) = (self.config.name(), self.config.name_of(peer));
        tracing::error!(%node, %peer, "the peer disagrees about which messages were exchanged, and must restart");
        Err(Refusal::Evicted)
    }

    fn connected(&mut self, link: &mut Link<O::Sock>, peer: u32, now: Duration) {
        self.net.links.identify(link, With::Node(peer));
        self.backpressure.connected(peer, now);
        self.clock.reconnected(peer);
        self.members.connected(&self.net.peers, now);
        self.net.peers[peer].refusal = None;
        // The peer learns at once whether this node applies backpressure.
        self.net.peers.mark_dirty(peer);
    }

    /// Handles a peer's refusal. A notice of dropped messages is ignored if a crash of this node accounts for them.
    #[cold]
    pub(super) fn on_reject(&self, peer: u32, payload: &[u8], now: Duration) -> Result<(), End> {
        // The notice's own delay only makes the drop seem later. This holds for a group too: no other member ticks
        // beside this incarnation before it has started.
        let uptime = now.saturating_sub(self.clock.started_at());
        match Refusal::decode(payload) {
            Refusal::Dropped { ago_ms }
                if self.config.incarnation > 1 && uptime < Duration::from_millis(ago_ms) =>
            {
                Ok(())
            }
            refusal => Err(End::RefusedBy(peer, refusal)),
        }
    }

    /// Confirms a changed view, and passes the restart barrier if all members have confirmed it.
    #[cold]
    pub(super) fn advance_barrier(&mut self, now: Duration) {
        if self.shutdown.is_none() && self.barrier.confirm(&mut self.net, &self.members) {
            tracing::debug!(node = %self.config.name(), "all nodes that share its fate have confirmed this start");
            self.pass_barrier(now);
        }
    }

    pub(super) fn pass_barrier(&mut self, now: Duration) {
        self.barrier.pass(now).into_iter().for_each(|peer| self.disconnect(peer, now));
    }

    /// Adopts the changes of membership, and passes them on before anything else.
    #[cold]
    pub(super) fn adopt_directory(&mut self, now: Duration) -> Result<(), Exit<O::Error>> {
        let changed = self.members.adopt_news();
        if changed.is_empty() {
            return Ok(());
        }
        self.outside.moved(self.members.directory()).map_err(Exit::Outside)?;
        let text = self.directory().changes().to_string();
        for number in self.net.links.numbers() {
            let link = self.net.links.get_mut(number);
            let Some(link) = link.filter(|link| matches!(link.with(), With::Node(_) | With::Client(_)))
            else {
                continue;
            };
            link.conn.push(Header::side(Kind::Directory), text.as_bytes());
            self.flush(number, now);
            // Messages could overtake a queued directory. The next connection begins with it.
            if self.net.links.get_mut(number).is_some_and(|link| link.conn.blocked) {
                self.close(number, now);
            }
        }
        self.speculation.iter_mut().for_each(|speculation| speculation.follow(self.members.directory()));
        for &peer in &changed {
            if self.members.is_peer(peer) {
                self.reset_peer(peer, now);
            }
        }
        self.net.links.schedule_missing(&self.members, now);
        match self.members.is_superseded(&changed, &self.net.peers, &self.config) {
            true => Err(Exit::Superseded { by: DEPLOYMENT.into() }),
            false => Ok(()),
        }
    }

    /// A peer has joined, left or moved, so the process in its member slot needs a new handshake.
    fn reset_peer(&mut self, peer: u32, now: Duration) {
        self.disconnect(peer, now);
        (self.net.peers[peer].heard_at, self.net.peers[peer].refusal) = (now, None);
        self.net.links.reschedule(peer, &self.members, now);
        self.housekeeping_at = now;
        let event = match self.members.is_absent(peer) {
            true => "a node has left the deployment",
            false => "a node has joined the deployment, or moved",
        };
        tracing::info!(node = %self.config.name(), peer = %self.config.name_of(peer), "{event}");
    }

    pub(super) fn disconnect(&mut self, peer: u32, now: Duration) {
        if let Some(number) = self.net.links.route(peer) {
            self.close(number, now);
        }
    }

    pub(super) fn close_clients(&mut self, now: Duration) {
        let links = Vec::from_iter(self.net.clients.iter().filter_map(|client| client.link));
        links.into_iter().for_each(|link| self.close(link, now));
    }

    /// Closes a connection. The content of its stream waits for the next one.
    pub(super) fn close(&mut self, number: usize, now: Duration) {
        if let Some(link) = self.net.links.take(number) {
            self.closed(*link, now);
        }
    }

    /// Closes a connection that is checked out.
    #[cold]
    pub(super) fn closed(&mut self, link: Link<O::Sock>, now: Duration) {
        self.counters.bytes_in += link.conn.bytes_in;
        self.counters.bytes_out += link.conn.bytes_out;
        if let Some(peer) = self.net.links.release(&link, &self.members, now) {
            self.backpressure.disconnected(peer);
        }
        if let With::Node(peer) = link.with() {
            self.counters.broken_links += 1;
            if self.barrier.includes(peer) {
                // The node may have to halt.
                self.housekeeping_at = now;
            }
            self.net.peers.save_soon(now);
            let state = &mut self.net.peers[peer];
            state.heard_at = link.conn.last_heard;
            if state.stream.overdue() > self.config.limits.pressure_bytes || state.is_evicted() {
                self.backpressure.lagged(peer, now);
            }
        } else if let With::Client(slot) = link.with()
            && let Some(client) = self.net.clients.get_mut(slot)
        {
            self.watched.disconnected(client.id);
            client.disconnected(link.number(), now);
        }
        if let Some(at) = self.net.links.next_dial().filter(|_| !self.standing.is_suspended()) {
            self.housekeeping_at = self.housekeeping_at.min(at);
        }
        self.outside.hang_up(link.conn.sock);
    }

    /// Closes a connection that is checked out, and reports the reason.
    #[cold]
    pub(super) fn end(
        &mut self,
        mut link: Link<O::Sock>,
        end: End,
        now: Duration,
    ) -> Result<(), Exit<O::Error>> {
        let at = link.conn.sock.other_end().map(tracing::field::display);
        match end {
            End::Closed => {}
            End::Malformed(reason) => {
                self.counters.malformed += 1;
                if self.handshakes.refusal_warning.allows(now, REFUSALS_EVERY) {
                    let so_far = self.counters.malformed;
                    tracing::warn!(node = %self.config.name(), from = ?link.with(), at, so_far, "connection closed: {reason}");
                }
                if let With::HelloSent(peer) = link.with() {
                    self.note_refusal(peer, reason.clone());
                }
                self.counters.malformed_reason = reason;
            }
            End::Refused(_, referral @ Refusal::Standby { .. }) => {
                link.conn.push(Header::side(Kind::Reject), &referral.encode());
                let _ = link.conn.flush(None, now);
            }
            End::RefusedBy(peer, Refusal::Standby { primary, replicas }) => {
                self.members.learn(&replicas.of_group(NodeIndex(peer)));
                self.net.links.referred(peer, primary);
            }
            End::Refused(peer, refusal) => {
                if refusal != Refusal::Noted {
                    self.count_refusal(&refusal);
                }
                if let Some(peer) = peer.filter(|_| !matches!(refusal, Refusal::Stopping | Refusal::Noted)) {
                    self.note_refusal(peer, format!("it is told: {refusal}"));
                }
                // A node that waits to join retries all the time.
                let is_routine = matches!(
                    refusal,
                    Refusal::Stopping | Refusal::Absent | Refusal::Noted | Refusal::Diverged
                ) || refusal == Refusal::Forgotten && self.is_waiting();
                if !is_routine && self.handshakes.refusal_warning.allows(now, REFUSALS_EVERY) {
                    let from = peer
                        .and_then(|peer| self.config.names.get(peer as usize))
                        .map(tracing::field::display);
                    tracing::warn!(node = %self.config.name(), at, from, so_far = self.counters.refused, "handshake refused; the other side is told: {refusal}");
                }
                link.conn.push(Header::side(Kind::Reject), &refusal.encode());
                let _ = link.conn.flush(None, now);
            }
            End::RefusedBy(peer, refusal) => {
                self.closed(link, now);
                return self.refused_by(peer, refusal);
            }
        }
        self.closed(link, now);
        Ok(())
    }

    /// Exits if the refusal demands it. Otherwise logs it once, and retries later.
    fn refused_by(&mut self, peer: u32, refusal: Refusal) -> Result<(), Exit<O::Error>> {
        if refusal == Refusal::Noted {
            return Ok(());
        }
        self.count_refusal(&refusal);
        let by = self.config.name_of(peer).to_string();
        match refusal {
            Refusal::Evicted | Refusal::Dropped { .. } => return Err(Exit::Evicted { by: Some(by) }),
            Refusal::Superseded => return Err(Exit::Superseded { by }),
            // Only versions without the restart barrier send this.
            Refusal::Outlived if !self.is_waiting() => return Err(Exit::Outlived { fellow: by }),
            _ => {}
        }
        // A member that resets is back at once.
        if refusal != Refusal::Stopping || !self.barrier.includes(peer) {
            self.net.links.back_off(peer);
        }
        if refusal != Refusal::Stopping && self.note_refusal(peer, format!("it says: {refusal}")) {
            tracing::error!(node = %self.config.name(), peer = %by, "refused: {refusal}");
        }
        Ok(())
    }

    fn count_refusal(&mut self, refusal: &Refusal) {
        self.counters.refused += 1;
        self.counters.refused_reason = refusal.to_string();
        self.members.refused(refusal);
    }

    /// Records why a connection with a peer has failed, unless another one works. Returns whether the reason is new.
    fn note_refusal(&mut self, peer: u32, why: String) -> bool {
        let unconnected = self.net.peers.get(peer).is_some() && self.net.links.connection(peer).is_none();
        unconnected && self.net.peers[peer].refusal.replace(why.clone()) != Some(why)
    }
}
