//! Connections: accepting, dialling, handshakes, closing.
//!
//! Of two nodes, the one with the higher number dials. A connection that replaces an older one with the same
//! node or client closes the older one. A node that has joined or moved dials the higher ones, too, only to tell them so: they may have
//! been away, and know nobody else who is still there. Any node dials higher ones that it misses, now and then, to hear whether it has moved.

use super::conn::{Conn, Sock as _};
use super::{Client, Exit, Host, Link, Outside, PATIENCE, Peer, WARN_EVERY, With};
use crate::session::attach;
use crate::session::extent::{Extent, Life};
use crate::session::frame::{Header, Kind};
use crate::session::hello::{Hello, Refusal, Welcome, Who, address_hash};
use crate::session::stream::Stream;
use std::io;
use std::time::Duration;

const FIRST_BACKOFF: Duration = Duration::from_millis(10);
pub(super) const LAST_BACKOFF: Duration = Duration::from_secs(1);
/// Connections that there is room for beside one for each node and those of clients: nodes and tools come as strangers, too.
pub const STRANGERS: usize = 64;
/// While room lacks, the system's queue moves on by about one connection in this time. Linux keeps 4096 in it, so the last
/// is accepted long before it gives up, however little room there is.
const TURN: Duration = Duration::from_micros(250);

impl<O: Outside> Host<O> {
    /// Whether another connection may be accepted. If there are as many as there may be, the oldest that is neither a node's nor a client's has
    /// to go, once it has had its time. Until then whoever comes waits in the system's queue: if he were refused, strangers that come again and
    /// again would take every place that gets free.
    pub fn make_room(&mut self, now: Duration) -> bool {
        let others = self.strangers.len() + self.tools.len();
        if others + self.guests < self.config.guests.saturating_add(self.peers.len() + STRANGERS) {
            return true;
        }
        // Of the kind that there are more of: whoever looks into a flood is not swept away by it.
        let crowd = if self.tools.len() > self.strangers.len() { &self.tools } else { &self.strangers };
        let time = PATIENCE.min(TURN * others as u32);
        let had_time = |(opened, _): &&(Duration, usize)| now >= self.awake_at.max(*opened) + time;
        let Some(&(_, number)) = crowd.first().filter(had_time) else { return false };
        if now >= self.crowded_at {
            self.crowded_at = now + WARN_EVERY;
            tracing::warn!(
                node = %self.name(),
                "unidentified connections (neither node nor client) have reached the limit, so the \
                 oldest are closed: find out what opens them, or raise the limit of open files"
            );
        }
        self.refused(&Refusal::Full);
        self.close(number, now);
        true
    }

    /// Somebody connects, for whom there is [room](Host::make_room). `open` gives the socket, and is told the connection's number. Gives that
    /// number.
    pub fn accept(
        &mut self,
        now: Duration,
        open: impl FnOnce(&mut O, usize) -> io::Result<O::Sock>,
    ) -> io::Result<usize> {
        let number = self.link_number();
        let sock = open(&mut self.outside, number).inspect_err(|_| self.free.push(number))?;
        let link = Link {
            conn: Conn::new(sock, now),
            with: With::Stranger,
            readable: false,
            opened: now,
            waited: 0,
        };
        self.strangers.insert((now, number));
        self.links[number] = Some(Box::new(link));
        Ok(number)
    }

    fn link_number(&mut self) -> usize {
        self.free.pop().unwrap_or_else(|| {
            self.links.push(None);
            self.links.len() - 1
        })
    }

    /// The socket of a connection.
    pub fn socket(&mut self, number: usize) -> Option<&mut O::Sock> {
        self.links.get_mut(number)?.as_mut().map(|link| &mut link.conn.sock)
    }

    /// Dials a node.
    pub(super) fn dial(&mut self, peer: u32, now: Duration) {
        let state = &mut self.peers[peer as usize];
        state.backoff = (state.backoff * 2).clamp(FIRST_BACKOFF, LAST_BACKOFF);
        state.dial_at = Some(now + state.backoff);
        let number = self.link_number();
        match self.outside.dial(peer, number) {
            Ok(sock) => {
                let conn = Conn::new(sock, now);
                let with = With::Dialled(peer);
                self.links[number] =
                    Some(Box::new(Link { conn, with, readable: false, opened: now, waited: 0 }));
                self.peers[peer as usize].dial_at = None;
                self.peers[peer as usize].link = Some(number);
            }
            Err(error) => {
                self.free.push(number);
                tracing::debug!(node = %self.name(), peer = %self.peer_name(peer), %error, "cannot dial");
            }
        }
    }

    #[cold]
    pub(super) fn greet(&mut self, number: usize, peer: u32, now: Duration) {
        let state = &self.peers[peer as usize];
        let hello = Hello {
            deployment: self.config.deployment,
            version: self.config.version.clone(),
            layout: self.config.layout,
            durability: self.config.durability,
            at: self.config.address.map_or(0, address_hash),
            seat: self.config.directory.greeting(self.config.me),
            extent: self.extent(),
            from: Who::Node(self.config.me),
            to: peer,
            incarnation: self.config.incarnation,
            boot: self.config.boot,
            peer_boot: state.boot.unwrap_or(0),
            received: state.stream.received(),
        };
        let link = self.links[number].as_mut().expect("the link is open");
        link.with = With::Greeted(peer);
        link.conn.push(Header::greeting(&mut self.greetings), &hello.encode());
        self.flush(number, now);
    }

    /// The number of the last greeting that was taken from whoever sends this one, if he is known.
    pub(super) fn last_greeting(&mut self, hello: &Hello) -> Option<&mut u64> {
        let (boot, number) = match hello.from {
            Who::Node(node) => {
                self.peers.get_mut(node as usize).map(|peer| (peer.boot, &mut peer.greeting))?
            }
            Who::Client(session) => {
                let client = self.clients[*self.sessions.get(&session)?].as_mut()?;
                (client.boot, &mut client.greeting)
            }
            Who::Tool => return None,
        };
        (boot == Some(hello.boot)).then_some(number)
    }

    /// A stranger introduces itself on a link that is out of the table.
    #[cold]
    pub(super) fn introduced(
        &mut self,
        number: usize,
        link: &mut Link<O::Sock>,
        hello: &Hello,
        now: Duration,
    ) -> Result<(), Refusal> {
        let config = &self.config;
        config.version.admits(&hello.version, hello.from)?;
        // With another layout its number means another node, and its certificate is not to blame.
        if hello.layout != config.layout {
            return Err(Refusal::Layout);
        }
        link.conn.sock.permits(hello.from)?;
        if hello.to != config.me {
            return Err(Refusal::Seat { meant: hello.to, is: config.me });
        }
        if hello.deployment != config.deployment {
            return Err(Refusal::Deployment);
        }
        if self.stopping.is_some() && hello.from != Who::Tool {
            return Err(Refusal::Stopping);
        }
        let full = self.guests >= config.guests;
        let knows_us = hello.peer_boot == config.boot;
        let (mut received, mut extent) = (0, Extent::default());
        match hello.from {
            // Whoever looks for what is wrong gets in.
            Who::Tool => {
                self.tools.extend(self.strangers.take(&(link.opened, number)));
                link.with = With::Tool;
            }
            Who::Node(from) => {
                // Earlier versions greet with all that they know of their seat.
                let seat = hello.seat.greeting(from);
                if from == config.me || self.peers.get(from as usize).is_none_or(|peer| peer.foreign) {
                    return Err(Refusal::Malformed);
                }
                if from < config.me || seat.entry(from) > config.directory.entry(from) {
                    let ours = config.directory.change_of(from);
                    // Whoever waits for an empty seat is not the one that has left it.
                    let waits = ours.is_absent(from) && hello.incarnation >= ours.since(from);
                    if ours.entry(from) > seat.entry(from) && !waits {
                        link.conn.push(Header::side(Kind::Directory), ours.to_string().as_bytes());
                    }
                    self.news.merge(&seat);
                    // The peer is up, so there is no need to wait for the backoff.
                    if let Some(dial_at) =
                        self.peers[from as usize].dial_at.as_mut().filter(|_| from < config.me)
                    {
                        *dial_at = now;
                    }
                    return Err(Refusal::Noted);
                }
                if hello.durability != self.config.durability {
                    return Err(Refusal::Durability);
                }
                // Started once more where it was, it would be a later life than the one that its folder begins at the new place.
                if hello.at != 0
                    && self.config.directory.address(from).is_some_and(|at| address_hash(at) != hello.at)
                {
                    let seat = self.config.directory.change_of(from).to_string();
                    link.conn.push(Header::side(Kind::Directory), seat.as_bytes());
                    return Err(Refusal::Moved);
                }
                self.known(from, hello.boot, hello.incarnation, hello.extent, now)?;
                if let Some(old) = self.peers[from as usize].link.take() {
                    self.close(old, now);
                }
                received = self.attach(from, hello.boot, knows_us, hello.received)?;
                extent = self.extent();
                self.met(from, number, now);
                self.strangers.remove(&(link.opened, number));
                link.with = With::Node(from);
            }
            Who::Client(session) => {
                // To clients, a waiting node is down. One that had a session with an earlier incarnation learns that it is lost.
                if self.is_waiting() {
                    return Err(if hello.peer_boot == 0 { Refusal::Stopping } else { Refusal::Forgotten });
                }
                if full {
                    return Err(Refusal::Full);
                }
                // What it did not see acknowledged may have been taken all the same, and would be done twice.
                // A late answer opens a forgotten session again, without that account.
                let known = self.sessions.get(&session).and_then(|&slot| self.clients[slot].as_ref());
                if knows_us && known.is_none_or(|client| client.boot.is_none()) {
                    return Err(Refusal::Forgotten);
                }
                let slot = self.client(session, now);
                let client = self.clients[slot].as_mut().expect("a known client");
                if client.banned {
                    return Err(Refusal::Malformed);
                }
                if let Some(old) = client.link.take() {
                    self.close(old, now);
                }
                let client = self.clients[slot].as_mut().expect("a known client");
                if !attach(&mut client.boot, &mut client.stream, hello.boot, knows_us, hello.received) {
                    return Err(Refusal::Malformed);
                }
                received = client.stream.received();
                client.link = Some(number);
                self.strangers.remove(&(link.opened, number));
                self.guests += 1;
                link.with = With::Client(slot);
            }
        }
        let (incarnation, boot) = (self.config.incarnation, self.config.boot);
        let welcome = Welcome { incarnation, boot, peer_boot: hello.boot, received, extent };
        link.conn.push(Header::side(Kind::Welcome), &welcome.encode());
        self.introduce(link, now);
        Ok(())
    }

    /// A node that was greeted agrees.
    #[cold]
    pub(super) fn welcomed(
        &mut self,
        number: usize,
        link: &mut Link<O::Sock>,
        peer: u32,
        payload: &[u8],
        now: Duration,
    ) -> Result<(), Refusal> {
        let welcome = Welcome::decode(payload).ok_or(Refusal::Malformed)?;
        if welcome.peer_boot != self.config.boot {
            return Err(Refusal::Malformed);
        }
        self.known(peer, welcome.boot, welcome.incarnation, welcome.extent, now)?;
        self.attach(peer, welcome.boot, true, welcome.received)?;
        link.with = With::Node(peer);
        self.introduce(link, now);
        self.met(peer, number, now);
        Ok(())
    }

    /// Queues what the other side has to know before any message.
    fn introduce(&mut self, link: &mut Link<O::Sock>, now: Duration) {
        self.introduce_drop(link, now);
        self.introduce_directory(link);
        self.introduce_log(link);
        self.introduce_clock(link);
        if let With::Node(peer) = link.with
            && let Some(confirmation) = self.confirmation(peer)
        {
            link.conn.push(self.peers[peer as usize].stream.beat(self.pressed), &confirmation);
        }
    }

    /// Tells a node, before any message, if some were dropped that it may have been there for.
    fn introduce_drop(&self, link: &mut Link<O::Sock>, now: Duration) {
        let With::Node(peer) = link.with else { return };
        let Peer { fate, boot, .. } = &self.peers[peer as usize];
        if let Some(notice) = boot.and_then(|boot| fate.notice(boot, now)) {
            link.conn.push(Header::side(Kind::Reject), &notice.encode());
        }
    }

    /// Whether a crash of this node accounts for messages that were dropped so long ago. The word's own delay only makes that seem later.
    pub(super) fn has_crashed_since(&self, ago_ms: u64, now: Duration) -> bool {
        // This holds for a group too: no other member ticks beside this incarnation before it has started.
        self.config.incarnation > 1 && now.saturating_sub(self.began_at) < Duration::from_millis(ago_ms)
    }

    /// The last life of a node that was met, unless that may have been a process at an address that the node had left already.
    pub(super) fn last_met(&self, peer: u32) -> Option<Life> {
        let (life, directory) = (self.peers[peer as usize].life, &self.config.directory);
        let counts = life.seat >= directory.version(peer) || life.incarnation < directory.since(peer);
        (life.incarnation > 0 && counts).then_some(life)
    }

    pub(super) fn shares_fate(&self, peer: u32) -> bool {
        self.config.fate.iter().any(|node| node.0 == peer)
    }

    /// How far its log goes. What it has written before anybody took it does not make up for what it may lack.
    fn extent(&self) -> Extent {
        let on_trial = self.speculation.as_ref().is_some_and(|speculation| speculation.ends.on_trial);
        match self.informed_at.filter(|_| !on_trial) {
            Some(_) => Extent { record: self.appended, ..self.config.extent },
            None => self.config.extent,
        }
    }

    /// Takes a life for that of the node, unless the node was started again since, or runs twice, or was given up, or lacks what it had.
    fn known(
        &mut self,
        peer: u32,
        boot: u64,
        incarnation: u64,
        extent: Extent,
        now: Duration,
    ) -> Result<(), Refusal> {
        if incarnation < self.config.directory.since(peer) {
            return Err(Refusal::Superseded);
        }
        if self.peers[peer as usize].absent {
            return Err(Refusal::Absent);
        }
        // If this node had been replaced with it, it would not know of its earlier folder.
        let is_replaced = (1..extent.epoch).contains(&self.peers[peer as usize].life.stable.epoch);
        // Members on different hosts are replaced one after the other, and the first one may have met the old state of the next.
        let has_state = self.config.extent.epoch > 0 && !(self.config.replaced && self.is_waiting());
        if is_replaced && has_state && self.shares_fate(peer) {
            return Err(Refusal::ReplacedAlone);
        }
        let last = self.last_met(peer);
        if let Some(last) = last.filter(|last| last.boot != boot) {
            let lately = |link: &Link<O::Sock>| now.saturating_sub(link.conn.last_heard) < 2 * PATIENCE;
            if incarnation == last.incarnation && self.connection(peer).is_some_and(lately) {
                return Err(Refusal::Double);
            }
            // Each start is a later one to the folder in which it begins. So one with the same number began in another folder.
            let earlier =
                incarnation < last.incarnation || incarnation == last.incarnation && !self.outside.forgets();
            // One that is fenced may have appended more than its successor, and none of it counts.
            let has_more = last.stable.lacks(extent) && !self.outside.contested();
            // A folder that begins among lives which the node has had would use their ids and numbers again.
            let repeats =
                last.stable.epoch > 0 && (last.stable.epoch + 1..=last.incarnation).contains(&extent.epoch);
            if extent.lacks(last.stable) || earlier && !has_more || repeats {
                return Err(Refusal::Superseded);
            }
            // Points name incarnations, so its next start has to do.
            if earlier && self.speculation.is_some() {
                return Err(Refusal::GivenUp);
            }
        }
        // The same if a later one is known from logs, and is more than the one that follows a cut.
        if self
            .speculation
            .as_ref()
            .is_some_and(|s| incarnation.saturating_add(1) < s.known[peer as usize].incarnation)
        {
            return Err(Refusal::GivenUp);
        }
        self.yields |= self.peers[peer as usize].fate.is_given_up(Some(boot)) && self.is_outnumbered(peer);
        // Streams and sequencers count on it that no message passes from one life of theirs into another.
        let has_restarted = self.peers[peer as usize].boot.is_some_and(|met| met != boot);
        if has_restarted && self.shares_fate(peer) && !self.is_waiting() {
            self.outlived = Some(peer);
        }
        if self.yields || self.outlived.is_some() {
            return Err(Refusal::Stopping);
        }
        let state = &mut self.peers[peer as usize];
        state.fate.admit(state.boot, boot)?;
        let before = last.map(|last| last.stable).filter(|stable| stable.epoch == extent.epoch);
        let stable = before.unwrap_or(Extent { record: 0, ..extent });
        state.life = Life { incarnation, boot, seat: self.config.directory.version(peer), stable };
        self.met_at = now;
        Ok(())
    }

    /// Connects the stream with an incarnation; gives how much of the other's has arrived.
    ///
    /// If the two accounts of what was exchanged contradict each other, nobody can say what was lost: then the other node is
    /// given up, so that it starts anew, instead of being refused for ever.
    fn attach(&mut self, peer: u32, boot: u64, knows_us: bool, received: u64) -> Result<u64, Refusal> {
        let name = self.name().to_string();
        if let Some(waiting) = &mut self.waiting {
            waiting.confirmed.remove(&peer);
        }
        let state = &mut self.peers[peer as usize];
        if state.boot != Some(boot) {
            state.acked = 0;
        }
        if attach(&mut state.boot, &mut state.stream, boot, knows_us, received) {
            return Ok(state.stream.received());
        }
        state.fate.give_up(&mut state.stream, Some(boot), self.now);
        self.forget_held(peer);
        let peer = self.peer_name(peer);
        tracing::error!(node = %name, %peer, "the peer disagrees about which messages were exchanged, and must restart");
        Err(Refusal::GivenUp)
    }

    fn met(&mut self, peer: u32, number: usize, now: Duration) {
        let state = &mut self.peers[peer as usize];
        state.link = Some(number);
        (state.dial_at, state.backoff) = (None, Duration::ZERO);
        state.pressed = false;
        (state.moved_at, state.little_at) = (now, now);
        state.refusal = None;
        self.informed_at = self.informed_at.or(Some(now));
        self.ready |= self.has_met_all();
        // It learns at once whether requests are held back.
        self.dirty_peers.push(peer);
    }

    /// The client with a session, new or known; gives its number.
    pub(super) fn client(&mut self, session: u64, now: Duration) -> usize {
        if let Some(&slot) = self.sessions.get(&session) {
            return slot;
        }
        let client = Client {
            session,
            stream: Stream::default(),
            link: None,
            boot: None,
            greeting: 0,
            seen: Vec::new(),
            seen_for: 0,
            banned: false,
            lost_at: now,
            read: (0, now),
            dirty: false,
            speculates: false,
            at_once: false,
            waits: false,
        };
        let slot = self.free_clients.pop().unwrap_or_else(|| {
            self.clients.push(None);
            self.clients.len() - 1
        });
        self.clients[slot] = Some(client);
        self.sessions.insert(session, slot);
        slot
    }

    /// Closes a link; what its stream holds waits for the next one.
    pub(super) fn close(&mut self, number: usize, now: Duration) {
        let Some(link) = self.links.get_mut(number).and_then(Option::take) else { return };
        self.closed(number, *link, now);
    }

    /// The same for a link that is out of the table.
    #[cold]
    pub(super) fn closed(&mut self, number: usize, link: Link<O::Sock>, now: Duration) {
        self.counters.bytes_in += link.conn.bytes_in;
        self.counters.bytes_out += link.conn.bytes_out;
        self.free.push(number);
        let config = &self.config;
        let lost = |peer: u32, state: &mut Peer| {
            if state.link == Some(number) {
                state.link = None;
                state.pressed = false;
                if config.dials(peer) {
                    state.dial_at = Some(now + state.backoff.max(FIRST_BACKOFF));
                }
            }
        };
        match link.with {
            With::Stranger => _ = self.strangers.remove(&(link.opened, number)),
            With::Tool => _ = self.tools.remove(&(link.opened, number)),
            With::Dialled(peer) | With::Greeted(peer) => lost(peer, &mut self.peers[peer as usize]),
            With::Node(peer) => {
                self.counters.broken_links += 1;
                self.met_at = now;
                let state = &mut self.peers[peer as usize];
                state.heard_at = link.conn.last_heard;
                if state.stream.overdue() > config.limits.pressure_bytes || state.fate.is_given_up(state.boot)
                {
                    state.lagged_at = Some(now);
                }
                lost(peer, state);
            }
            With::Client(slot) => {
                self.guests -= 1;
                if let Some(client) = &self.clients[slot] {
                    self.watched.disconnected(client.session);
                }
                if let Some(client) = &mut self.clients[slot]
                    && client.link == Some(number)
                {
                    client.link = None;
                    client.lost_at = now;
                }
            }
        }
        // Whoever is to be dialled again is not kept waiting.
        if let Some(at) = self.peers.iter().filter_map(|peer| peer.dial_at).min() {
            self.house_at = self.house_at.min(at);
        }
        self.outside.hang_up(link.conn.sock);
    }

    /// Another node refuses to talk: says so once, and tries again later.
    pub(super) fn refused_by(&mut self, peer: u32, refusal: Refusal) -> Result<(), Exit<O::Error>> {
        if refusal == Refusal::Noted {
            return Ok(());
        }
        self.refused(&refusal);
        let by = self.peer_name(peer).to_string();
        match refusal {
            Refusal::GivenUp | Refusal::Dropped { .. } => return Err(Exit::GivenUp { by: Some(by) }),
            Refusal::Superseded => return Err(Exit::Superseded { by }),
            // Only versions without the restart barrier send this.
            Refusal::Outlived if !self.is_waiting() => return Err(Exit::Outlived { fellow: by }),
            _ => {}
        }
        // A member that resets is back at once.
        if refusal != Refusal::Stopping || !self.shares_fate(peer) {
            self.peers[peer as usize].backoff = LAST_BACKOFF;
        }
        if refusal != Refusal::Stopping && self.note_refusal(peer, format!("it says: {refusal}")) {
            tracing::error!(node = %self.name(), peer = %by, "refused: {refusal}");
        }
        Ok(())
    }

    /// Keeps why a connection with a node has come to nothing, unless another one works. Gives whether that is news.
    pub(super) fn note_refusal(&mut self, peer: u32, why: String) -> bool {
        let unmet = (peer as usize) < self.peers.len() && self.connection(peer).is_none();
        unmet && self.peers[peer as usize].refusal.replace(why.clone()) != Some(why)
    }

    /// What was held for the log is gone with the rest.
    pub(super) fn forget_held(&mut self, peer: u32) {
        for held in &mut self.held {
            held.peers.retain(|&(p, _)| p != peer);
        }
    }
}
