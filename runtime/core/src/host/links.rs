//! The table of connections, and the schedule for dialling peers.
//!
//! **Invariant.** Each connection number is free, in the table, or checked out by [`Links::take`] until it is put back
//! or released. The sets of unidentified and tool connections, the count of clients and each peer's route agree with
//! what the open connections are [`With`].

use super::conn::{Conn, Sock};
use super::membership::Membership;
use super::shard::ByNode;
use super::{Config, PROGRESS_TIMEOUT};
use crate::link::directory::Directory;
use crate::link::search::{SILENT_PRIMARY, Search};
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

const FIRST_BACKOFF: Duration = Duration::from_millis(10);
pub(super) const LAST_BACKOFF: Duration = Duration::from_secs(1);
/// A connection that is silent for this long counts as broken.
pub(super) const SILENT: Duration = Duration::from_secs(5);
/// Room for connections besides those of peers and clients. Nodes and tools are unidentified until their handshake.
pub const STRANGERS: usize = 64;
/// While the table is full, the listen queue advances by about one connection in this time. Linux queues 4096, so the
/// last one is accepted long before it times out, however small the table is.
const TURN: Duration = Duration::from_micros(250);

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum With {
    /// Accepted, with no handshake yet.
    Stranger,
    /// Connecting to a node.
    Dialled(u32),
    /// Connected to a node that has not accepted the handshake yet.
    HelloSent(u32),
    Node(u32),
    /// A client, by its slot in [`Clients`](super::clients::Clients).
    Client(usize),
    Tool,
}

pub(super) struct Link<S> {
    pub conn: Conn<S>,
    /// The rounds for which the next frame, a traced one, has waited.
    pub(crate) trace_waits: u32,
    number: usize,
    with: With,
    /// The socket may hold more input.
    readable: bool,
    opened: Duration,
}

impl<S> Link<S> {
    pub fn number(&self) -> usize {
        self.number
    }

    pub fn with(&self) -> With {
        self.with
    }

    /// Whether something has arrived recently enough for the other end to count as alive.
    pub(crate) fn is_responsive(&self, now: Duration) -> bool {
        now.saturating_sub(self.conn.last_heard) < 2 * PROGRESS_TIMEOUT
    }

    /// Whether the connection, or its handshake, has timed out. Silence before `resumed_at` does not count.
    pub(crate) fn has_timed_out(&self, now: Duration, resumed_at: Duration) -> bool {
        let silent = now.saturating_sub(self.conn.last_heard.max(resumed_at)) > SILENT;
        match self.with {
            With::Stranger | With::Dialled(_) | With::HelloSent(_) => {
                silent || now.saturating_sub(self.opened) > SILENT
            }
            With::Node(_) => silent,
            // A client with unread input is held back by this node.
            With::Client(_) => silent && !self.readable,
            With::Tool => false,
        }
    }

    /// Records that the handshake was sent to the node that was dialled.
    pub(crate) fn handshake_sent(&mut self, peer: u32) {
        self.with = With::HelloSent(peer);
    }
}

/// The connection to a peer, or the schedule for dialling it.
struct Route {
    /// The connection to the peer, which may still be in its handshake.
    link: Option<usize>,
    dial_at: Option<Duration>,
    backoff: Duration,
    /// Present if the peer has replicas.
    search: Option<Box<Search>>,
}

impl Route {
    fn pause(&self) -> Duration {
        self.search.as_ref().map_or(self.backoff.max(FIRST_BACKOFF), |search| search.pause())
    }
}

pub(super) struct Links<S> {
    table: Vec<Option<Box<Link<S>>>>,
    free: Vec<usize>,
    /// Unidentified connections, by opening time and number.
    strangers: BTreeSet<(Duration, usize)>,
    /// Connections of tools, likewise.
    tools: BTreeSet<(Duration, usize)>,
    /// The number of clients' connections.
    clients: usize,
    /// Connections whose socket or buffer may hold more input, in the order in which they are read.
    readable: Vec<usize>,
    routes: ByNode<Route>,
    /// The number of nodes in the deployment.
    nodes: usize,
    /// When this node next dials the higher-numbered nodes that it has no connection with.
    probe_at: Duration,
}

impl<S: Sock> Links<S> {
    pub fn new(config: &Config, members: &Membership, now: Duration) -> Links<S> {
        let route = |peer| Route {
            link: None,
            dial_at: members.dials(peer).then_some(now),
            backoff: Duration::ZERO,
            search: Search::new(config.replicas.get(peer as usize)),
        };
        Links {
            table: Vec::new(),
            free: Vec::new(),
            strangers: BTreeSet::new(),
            tools: BTreeSet::new(),
            clients: 0,
            readable: Vec::new(),
            routes: ByNode::new(config.shard, route),
            nodes: config.names.len(),
            // Otherwise a whole group would wait for the backoff of the nodes that dial this one.
            probe_at: if config.fate.len() > 1 { now } else { now + SILENT },
        }
    }

    pub fn numbers(&self) -> std::ops::Range<usize> {
        0..self.table.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Link<S>> {
        self.table.iter().flatten().map(|link| &**link)
    }

    pub fn get_mut(&mut self, number: usize) -> Option<&mut Link<S>> {
        self.table.get_mut(number)?.as_deref_mut()
    }

    /// Checks a connection out of the table.
    pub fn take(&mut self, number: usize) -> Option<Box<Link<S>>> {
        self.table.get_mut(number)?.take()
    }

    pub fn put_back(&mut self, link: Box<Link<S>>) {
        let number = link.number;
        self.table[number] = Some(link);
    }

    pub fn clients(&self) -> usize {
        self.clients
    }

    pub(crate) fn has_room(&self, max_clients: usize) -> bool {
        let open = self.strangers.len() + self.tools.len() + self.clients;
        open < max_clients.saturating_add(self.nodes + STRANGERS)
    }

    /// The oldest connection of neither a node nor a client, once it has had time for a handshake. It is of the more
    /// numerous kind, so that a flood does not displace the tool that investigates it.
    pub(crate) fn evictable(&self, now: Duration, resumed_at: Duration) -> Option<usize> {
        let crowd = if self.tools.len() > self.strangers.len() { &self.tools } else { &self.strangers };
        let time = PROGRESS_TIMEOUT.min(TURN * (self.strangers.len() + self.tools.len()) as u32);
        crowd.first().filter(|(opened, _)| now >= resumed_at.max(*opened) + time).map(|&(_, number)| number)
    }

    /// Adds an incoming connection. `open` gets the connection's number.
    pub fn accept(&mut self, now: Duration, open: impl FnOnce(usize) -> io::Result<S>) -> io::Result<usize> {
        let number = self.open(With::Stranger, now, open)?;
        self.strangers.insert((now, number));
        Ok(number)
    }

    /// Adds an outgoing connection, or schedules the next attempt. `open` gets the peer or one of its replicas, and the
    /// connection's number.
    pub fn dial(
        &mut self,
        peer: u32,
        directory: &Directory,
        now: Duration,
        open: impl FnOnce(u32, usize) -> io::Result<S>,
    ) -> io::Result<()> {
        let route = &mut self.routes[peer];
        route.backoff = (route.backoff * 2).clamp(FIRST_BACKOFF, LAST_BACKOFF);
        route.dial_at = Some(now + route.pause());
        let to = route.search.as_mut().map_or(peer, |search| search.next(peer, directory, now).0);
        let number = self.open(With::Dialled(peer), now, |number| open(to, number))?;
        let route = &mut self.routes[peer];
        (route.link, route.dial_at) = (Some(number), None);
        Ok(())
    }

    fn open(
        &mut self,
        with: With,
        now: Duration,
        open: impl FnOnce(usize) -> io::Result<S>,
    ) -> io::Result<usize> {
        let number = self.free.pop().unwrap_or_else(|| {
            self.table.push(None);
            self.table.len() - 1
        });
        let conn = Conn::new(open(number).inspect_err(|_| self.free.push(number))?, now);
        self.put_back(Box::new(Link { conn, trace_waits: 0, number, with, readable: false, opened: now }));
        Ok(number)
    }

    /// Records the completed handshake of a connection that is checked out.
    pub fn identify(&mut self, link: &mut Link<S>, with: With) {
        let stranger = self.strangers.take(&(link.opened, link.number));
        link.with = with;
        match with {
            With::Tool => self.tools.extend(stranger),
            With::Client(_) => self.clients += 1,
            With::Node(peer) => {
                let route = &mut self.routes[peer];
                (route.link, route.dial_at, route.backoff) = (Some(link.number), None, Duration::ZERO);
                route.search.iter_mut().for_each(|search| search.found());
            }
            With::Stranger | With::Dialled(_) | With::HelloSent(_) => {
                unreachable!("a handshake identifies the other end")
            }
        }
    }

    /// Frees the number of a connection that is checked out. If it was the route to a peer, returns that peer.
    pub fn release(&mut self, link: &Link<S>, members: &Membership, now: Duration) -> Option<u32> {
        self.free.push(link.number);
        match link.with {
            With::Stranger => _ = self.strangers.remove(&(link.opened, link.number)),
            With::Tool => _ = self.tools.remove(&(link.opened, link.number)),
            With::Client(_) => self.clients -= 1,
            With::Dialled(peer) | With::HelloSent(peer) | With::Node(peer) => {
                let route = &mut self.routes[peer];
                route.link.take_if(|number| *number == link.number)?;
                if members.dials(peer) {
                    route.dial_at = Some(now + route.pause());
                }
                return Some(peer);
            }
        }
        None
    }

    /// The number of the connection to a peer, which may still be in its handshake.
    pub fn route(&self, peer: u32) -> Option<usize> {
        self.routes.get(peer)?.link
    }

    /// The connection to a peer that has completed its handshake.
    pub fn connection(&self, peer: u32) -> Option<&Link<S>> {
        self.table[self.route(peer)?].as_deref().filter(|link| link.with == With::Node(peer))
    }

    pub(crate) fn connection_mut(&mut self, peer: u32) -> Option<&mut Link<S>> {
        self.get_mut(self.route(peer)?).filter(|link| link.with == With::Node(peer))
    }

    /// Returns the connection that a new one replaces. Closing it then does not schedule a dial.
    pub(crate) fn detach(&mut self, peer: u32) -> Option<usize> {
        self.routes[peer].link.take()
    }

    pub(crate) fn is_dial_due(&self, peer: u32, now: Duration) -> bool {
        self.routes[peer].dial_at.is_some_and(|at| at <= now)
    }

    pub(crate) fn next_dial(&self) -> Option<Duration> {
        self.routes.iter().filter_map(|(_, route)| route.dial_at).min()
    }

    /// Moves a scheduled dial forward, because the peer is known to be up.
    pub(crate) fn dial_now(&mut self, peer: u32, now: Duration) {
        self.routes[peer].dial_at.iter_mut().for_each(|at| *at = now);
    }

    /// Records that a standby of the peer has named this primary.
    pub(crate) fn referred(&mut self, peer: u32, primary: Option<u8>) {
        self.routes[peer].search.iter_mut().for_each(|search| search.referred(primary));
    }

    /// Whether a connection to a replica has timed out. The next attempt then goes to another replica.
    pub(crate) fn give_up_replica(&mut self, number: usize, now: Duration, resumed_at: Duration) -> bool {
        let Some(Some(link)) = self.table.get(number) else { return false };
        let (With::Dialled(peer) | With::HelloSent(peer) | With::Node(peer)) = link.with else {
            return false;
        };
        let Some(search) = &mut self.routes[peer].search else { return false };
        let timeout = if link.with == With::Node(peer) { SILENT_PRIMARY } else { search.timeout() };
        let is_silent = !link.readable && now > link.conn.last_heard.max(resumed_at) + timeout;
        if is_silent {
            search.silent(now);
        }
        is_silent
    }

    /// Sets the longest backoff, because the peer has refused the handshake.
    pub(crate) fn back_off(&mut self, peer: u32) {
        self.routes[peer].backoff = LAST_BACKOFF;
    }

    /// Restarts the schedule of a peer that has joined, left or moved.
    pub fn reschedule(&mut self, peer: u32, members: &Membership, now: Duration) {
        let route = &mut self.routes[peer];
        (route.backoff, route.dial_at) = (Duration::ZERO, members.dials(peer).then_some(now));
    }

    /// Schedules a dial for each peer that needs one and has neither a connection nor a schedule.
    pub(crate) fn schedule_missing(&mut self, members: &Membership, now: Duration) {
        for (peer, route) in self.routes.iter_mut().filter(|(_, route)| route.link.is_none()) {
            route.dial_at = route.dial_at.or(members.dials(peer).then_some(now));
        }
    }

    /// Whether it is time to dial the higher-numbered nodes. If so, schedules the next time.
    pub(crate) fn take_probe(&mut self, now: Duration) -> bool {
        let due = now >= self.probe_at;
        if due {
            self.probe_at = now + SILENT;
        }
        due
    }

    pub(crate) fn mark_readable(&mut self, number: usize) {
        if let Some(link) = self.get_mut(number).filter(|link| !link.readable) {
            link.readable = true;
            self.readable.push(number);
        }
    }

    pub(crate) fn any_readable(&self) -> bool {
        !self.readable.is_empty()
    }

    pub(crate) fn readable_len(&self) -> usize {
        self.readable.len()
    }

    /// The read queue. An entry is `None` if its connection has closed.
    pub fn readable(&self) -> impl Iterator<Item = Option<&Link<S>>> {
        self.readable.iter().map(|&number| self.table[number].as_deref())
    }

    /// Takes the read queue. Each connection returns through [`Links::skipped`] or [`Links::was_read`], or is released.
    pub(crate) fn begin_reading(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.readable)
    }

    /// Puts back a connection that may not be read in this round.
    pub fn skipped(&mut self, link: Box<Link<S>>) {
        self.readable.push(link.number);
        self.put_back(link);
    }

    /// Puts back a connection that was read, and queues it again if it may have `more` input.
    pub(crate) fn was_read(&mut self, mut link: Box<Link<S>>, more: bool) {
        link.readable = more;
        if more {
            self.readable.push(link.number);
        }
        self.put_back(link);
    }

    /// Orders the next round's queue, and reuses the memory of the old `queue`. The connection `last`, which has had
    /// its turn, moves to the back, and `first` to the front.
    pub(crate) fn end_reading(&mut self, queue: Vec<usize>, first: Option<usize>, last: Option<usize>) {
        if let Some(at) = last.and_then(|last| self.readable.iter().position(|&number| number == last)) {
            self.readable[at..].rotate_left(1);
        }
        if let Some(at) = first.and_then(|first| self.readable.iter().position(|&number| number == first)) {
            self.readable.swap(0, at);
        }
        if self.readable.is_empty() {
            self.readable = queue;
            self.readable.clear();
        }
    }
}
