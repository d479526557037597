//! The simulated network: connections and partitions.
//!
//! An endpoint (`place` in the code) is a node or a client. Of two endpoints, the one with the higher number dials.
//! Bytes travel in order, in the chunks in which they were written. When a connection breaks, a prefix of the chunks in
//! flight arrives and the rest is lost. The hosts at both ends interpret the bytes and resume their sessions.
//!
//! On workers, a link between nodes stands for a pair of workers, and carries their [channels](super::channels).

use super::channels::{ChannelEnd, Shared};
use super::event_loop::{Event, World};
use super::faults::Kind;
use crate::random::Rng;
use anabranch_core::host;
use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::rc::Rc;
use std::time::Duration;

/// The connection number of channels and of the packets that carry them.
const SHARED: u32 = u32::MAX;

/// A packet on a connection.
#[derive(Clone, Debug)]
enum Packet {
    /// A request to connect.
    Open,
    /// The connection was accepted.
    Accepted,
    /// The connection was refused, because the node is down.
    Refused,
    Data(Vec<u8>),
    /// The connection was closed.
    Close,
    /// Bytes of the link's shared connection.
    Shared(Vec<u8>),
}

/// One end of a connection, owned by a host or a client.
#[derive(Debug, Default)]
pub(super) struct Sock {
    connection: u32,
    /// Whether it is connected, once that is known.
    open: Option<bool>,
    /// The chunks that have arrived. `read` is the number of bytes already read from the first.
    input: VecDeque<Vec<u8>>,
    read: usize,
    /// The number of chunks that may be read before the next round.
    pub(crate) may_read: usize,
    closed: bool,
    output: Vec<u8>,
    /// For a node's socket: the set in which it flags pending output, and the peer to flag.
    notes: Option<(Written, u32)>,
    /// Between nodes on workers: the channel that replaces the buffers above.
    channel: Option<ChannelEnd>,
}

/// A bit set of the endpoints (modulo 64) to which a node may have written. Most rounds write to at most one.
#[derive(Clone, Debug, Default)]
pub(super) struct Written(Rc<Cell<u64>>);

impl Sock {
    /// A client's socket, which may read all input at once.
    pub(crate) fn eager() -> Sock {
        Sock { may_read: usize::MAX, ..Sock::default() }
    }
    pub fn of_channel(end: ChannelEnd) -> Sock {
        Sock { connection: SHARED, channel: Some(end), ..Sock::default() }
    }
    /// The number of unread chunks.
    pub fn waiting(&self) -> usize {
        self.input.len()
    }
    /// Whether the peer has closed the connection.
    pub fn ends(&self) -> bool {
        self.closed
    }
}

impl host::Sock for Sock {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if let Some(end) = &mut self.channel {
            return host::Sock::read(&mut end.channel, into);
        }
        let mut got = 0;
        while self.may_read > 0 && got < into.len() {
            let Some(piece) = self.input.front() else { break };
            let n = (piece.len() - self.read).min(into.len() - got);
            into[got..got + n].copy_from_slice(&piece[self.read..self.read + n]);
            (got, self.read) = (got + n, self.read + n);
            if self.read == piece.len() {
                self.input.pop_front();
                self.read = 0;
                self.may_read -= 1;
            }
        }
        match got {
            0 if self.closed && self.input.is_empty() => Ok(0),
            0 => Err(ErrorKind::WouldBlock.into()),
            got => Ok(got),
        }
    }
    fn write(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
        if let Some(end) = &mut self.channel {
            return end.write(from);
        }
        if let Some((Written(places), to)) = &self.notes {
            places.set(places.get() | 1 << (to % 64));
        }
        from.iter().for_each(|slice| self.output.extend_from_slice(slice));
        Ok(from.iter().map(|slice| slice.len()).sum())
    }
    fn connected(&mut self) -> io::Result<bool> {
        if let Some(end) = &mut self.channel {
            return host::Sock::connected(&mut end.channel);
        }
        match self.open {
            Some(false) => Err(ErrorKind::ConnectionRefused.into()),
            open => Ok(open.is_some()),
        }
    }
}

/// A connection. `ends` has its socket number at the lower and at the higher endpoint.
pub(super) struct Connection {
    link: u32,
    ends: [Option<usize>; 2],
}

/// One direction of a link.
pub(super) struct Direction {
    pub from: u32,
    pub to: u32,
    /// Packets in flight. Each has an arrival scheduled, or is stalled by a partition.
    flight: VecDeque<(u32, Packet)>,
    stalled: u32,
    /// The arrival time of the last packet, which later packets must not overtake.
    last_us: u64,
    /// An active delay fault: its end time, and the maximum extra delay.
    pub lag: Option<(u64, u64)>,
    /// The factor by which this direction's latency exceeds the usual one.
    far: u64,
    rng: Rng,
}

/// The link between two endpoints.
pub(super) struct Link {
    /// Direction 0 goes from the lower endpoint to the higher one.
    pub(crate) directions: [Direction; 2],
    /// Incremented whenever the link's connections break.
    epoch: u32,
    /// Connections that are neither broken nor closed at both ends.
    open: Vec<u32>,
    /// Between workers: the shared connections. All but the last are broken.
    pub shared: Vec<Shared>,
}

impl Link {
    pub fn new(seed: u64, low: u32, high: u32, number: u32, uneven: bool) -> Link {
        let direction = |from, to, side: u64| {
            let number = u64::from(number) << 1 | side;
            let far = [1, 1, 4, 16, 64][Rng::part(seed, 6 << 32 | number).below(5)];
            Direction {
                from,
                to,
                flight: VecDeque::new(),
                stalled: 0,
                last_us: 0,
                lag: None,
                far: if uneven { far } else { 1 },
                rng: Rng::part(seed, 1 << 32 | number),
            }
        };
        let directions = [direction(low, high, 0), direction(high, low, 1)];
        Link { directions, epoch: 0, open: Vec::new(), shared: Vec::new() }
    }

    /// Whether the link has an open connection.
    pub fn is_up(&self) -> bool {
        !self.open.is_empty() || self.shared.last().is_some_and(|shared| !shared.is_broken)
    }

    fn side(&self, place: u32) -> usize {
        usize::from(place == self.directions[1].from)
    }
}

impl World<'_> {
    /// The link between two endpoints, if they can communicate.
    pub(super) fn link_of(&self, a: u32, b: u32) -> Option<u32> {
        let number = self.link_at[(a * self.places() + b) as usize];
        (number != u32::MAX).then_some(number)
    }

    /// The direction of their link in which `from` sends to `to`.
    pub(super) fn side_towards(&self, from: u32, to: u32) -> usize {
        usize::from((self.worker(from), from) > (self.worker(to), to))
    }

    fn is_cut(&self, from: u32, to: u32) -> bool {
        self.cut[(from * self.places() + to) as usize] > 0
    }

    /// An endpoint's socket number for a connection.
    pub(super) fn end(&self, connection: u32, place: u32) -> Option<usize> {
        let connection = &self.connections[connection as usize];
        connection.ends[self.links[connection.link as usize].side(place)]
    }

    fn sock(&mut self, place: u32, connection: u32) -> Option<&mut Sock> {
        let (number, nodes) = (self.end(connection, place)?, self.nodes());
        let sock = match self.homes.get_mut(place as usize) {
            Some(home) => home.running.as_mut()?.socket(number),
            None => self.clients[(place - nodes) as usize].core.socket(number),
        };
        sock.filter(|sock| sock.connection == connection)
    }

    fn put(&mut self, connection: u32, from: u32, packet: Packet) {
        let link = self.connections[connection as usize].link;
        self.transmit(link, self.links[link as usize].side(from), connection, packet);
    }

    pub(super) fn put_shared(&mut self, link: u32, side: usize, bytes: Vec<u8>) {
        self.transmit(link, side, SHARED, Packet::Shared(bytes));
    }

    /// Sends a packet, and schedules its arrival.
    fn transmit(&mut self, link: u32, side: usize, connection: u32, packet: Packet) {
        let (now, vary) = (self.now_us, self.plan.vary.delays);
        let state = &mut self.links[link as usize];
        let epoch = state.epoch;
        let direction = &mut state.directions[side];
        let mut delay = 300;
        if vary {
            delay = 80 + direction.rng.word() % 400;
            if direction.rng.below(16) == 0 {
                delay += direction.rng.word() % 3000;
            }
        }
        delay *= direction.far;
        let lagged = direction.lag.filter(|&(until, _)| now < until);
        if let Some((_, by)) = lagged {
            delay += if vary { direction.rng.word() % by.max(1) } else { by };
        }
        let at = (now + delay).max(direction.last_us + 1);
        direction.last_us = at;
        direction.flight.push_back((connection, packet));
        if lagged.is_some() {
            self.outcome.faults.count(Kind::Delay);
        }
        self.schedule(at, Event::Arrive { link, side: side as u8, epoch });
    }

    /// Delivers the first packet in flight in one direction of a link.
    pub(super) fn arrive(&mut self, link: u32, side: usize, epoch: u32) {
        let state = &mut self.links[link as usize];
        if state.epoch != epoch {
            return;
        }
        let (from, to) = (state.directions[side].from, state.directions[side].to);
        if self.is_cut(from, to) {
            self.links[link as usize].directions[side].stalled += 1;
            self.cut_felt(from, to);
            return;
        }
        let Some((connection, packet)) = self.links[link as usize].directions[side].flight.pop_front() else {
            return;
        };
        let now = Duration::from_micros(self.now_us);
        match packet {
            Packet::Open => {
                let notes = Some((self.homes[to as usize].written.clone(), from));
                let Some(running) = self.homes[to as usize].running.as_mut() else {
                    return self.put(connection, to, Packet::Refused);
                };
                let sock = Sock { connection, open: Some(true), notes, ..Sock::default() };
                let number = running.accept(now, |_, _| Ok(sock)).expect("there is a socket");
                self.connections[connection as usize].ends[0] = Some(number);
                self.put(connection, to, Packet::Accepted);
                self.carry(to);
            }
            Packet::Accepted | Packet::Refused => {
                let open = matches!(packet, Packet::Accepted);
                let Some(sock) = self.sock(to, connection) else { return };
                sock.open = Some(open);
                self.touch(to, connection);
            }
            Packet::Data(bytes) => {
                if to >= self.nodes() {
                    self.client_hears(to, from, &bytes);
                }
                if let Some(sock) = self.sock(to, connection) {
                    sock.input.push_back(bytes);
                    self.readable(to, connection);
                }
            }
            Packet::Shared(bytes) => {
                self.receive_shared(link, side, &bytes);
                self.pump(link);
            }
            Packet::Close => {
                if let Some(sock) = self.sock(to, connection) {
                    sock.closed = true;
                    self.readable(to, connection);
                }
            }
        }
    }

    /// Notifies an endpoint that a connection has input.
    fn readable(&mut self, place: u32, connection: u32) {
        if place >= self.nodes() {
            return self.touch(place, connection);
        }
        let ready = &mut self.homes[place as usize].ready;
        if !ready.contains(&connection) {
            ready.push(connection);
        }
        self.wake(place);
    }

    /// Notifies an endpoint at once that a connection's state has changed.
    fn touch(&mut self, place: u32, connection: u32) {
        let Some(number) = self.end(connection, place) else { return };
        let now = Duration::from_micros(self.now_us);
        match self.homes.get_mut(place as usize) {
            Some(home) => {
                if let Some(running) = &mut home.running {
                    running.ready(number, true, now);
                    self.carry(place);
                    self.wake(place);
                }
            }
            None => self.client_looks(place, number),
        }
    }

    /// Opens a connection that `from`, the higher endpoint, has dialled with socket `number`.
    fn open(&mut self, from: u32, to: u32, number: usize) {
        let Some(link) = self.link_of(from, to) else { return };
        if self.plan.workers > 0 && from < self.nodes() {
            return self.open_channel(link, from, to, number);
        }
        let connection = self.connections.len() as u32;
        self.connections.push(Connection { link, ends: [None, Some(number)] });
        self.links[link as usize].open.push(connection);
        let (nodes, notes) =
            (self.nodes(), self.homes.get(from as usize).map(|home| (home.written.clone(), to)));
        let sock = match self.homes.get_mut(from as usize) {
            Some(home) => home.running.as_mut().and_then(|running| running.socket(number)),
            None => self.clients[(from - nodes) as usize].core.socket(number),
        };
        let sock = sock.expect("it was just made");
        (sock.connection, sock.notes) = (connection, notes);
        self.put(connection, from, Packet::Open);
    }

    /// Puts an endpoint's output on the network, including its dials and closes. Returns whether it had written any
    /// data.
    pub(super) fn carry(&mut self, place: u32) -> bool {
        let mut wrote = false;
        let places = self.homes.get(place as usize).map_or(u64::MAX, |home| home.written.0.take());
        for other in (0..self.places()).filter(|other| places >> (other % 64) & 1 == 1) {
            let Some(link) = self.link_of(place, other) else { continue };
            for i in (0..self.links[link as usize].open.len()).rev() {
                let connection = self.links[link as usize].open[i];
                let written = self.sock(place, connection).map(|sock| std::mem::take(&mut sock.output));
                match written {
                    Some(bytes) => wrote |= self.send(connection, place, other, bytes),
                    // A client closes a connection by dropping its socket.
                    None if place >= self.nodes() => self.shut(connection, place),
                    None => {}
                }
            }
        }
        if place >= self.nodes() {
            for node in self.client_dials(place) {
                self.open(place, node as u32, node);
            }
            return wrote;
        }
        let Some(running) = &mut self.homes[place as usize].running else { return wrote };
        let (closed, dialled) =
            (std::mem::take(&mut running.outside.closed), std::mem::take(&mut running.outside.dialled));
        // Dropping a channel closes it.
        for sock in closed.into_iter().filter(|sock| sock.channel.is_none()) {
            let connection = &self.connections[sock.connection as usize];
            let link = &self.links[connection.link as usize];
            let other = link.directions[link.side(place)].to;
            wrote |= self.send(sock.connection, place, other, sock.output);
            self.shut(sock.connection, place);
        }
        for (peer, number) in dialled {
            self.open(place, peer, number);
        }
        self.carry_channels(place) || wrote
    }

    fn send(&mut self, connection: u32, from: u32, to: u32, bytes: Vec<u8>) -> bool {
        let link = self.connections[connection as usize].link;
        if bytes.is_empty() || !self.links[link as usize].open.contains(&connection) {
            return false;
        }
        self.fold(bytes.len() as u64 ^ u64::from(from) << 32 ^ u64::from(to) << 40);
        self.fold(u64::from(u32::from_le_bytes(bytes[24..28].try_into().expect("a frame's header"))));
        if from >= self.nodes() {
            self.client_sent(from, to, &bytes);
        }
        if self.tracer.is_some() {
            self.trace_written(from, to, &bytes);
        }
        self.put(connection, from, Packet::Data(bytes));
        true
    }

    /// Closes one end of a connection.
    fn shut(&mut self, connection: u32, place: u32) {
        let link = self.connections[connection as usize].link;
        let state = &mut self.links[link as usize];
        let side = state.side(place);
        let known = self.connections[connection as usize].ends[side].take().is_some();
        let Some(at) = state.open.iter().position(|&open| open == connection) else { return };
        if self.connections[connection as usize].ends == [None; 2] {
            state.open.remove(at);
        }
        if known {
            self.put(connection, place, Packet::Close);
        }
    }

    /// Breaks all connections of a link. A prefix of the data in flight still arrives.
    pub(super) fn break_link(&mut self, link: u32) {
        let state = &mut self.links[link as usize];
        state.epoch += 1;
        let open = std::mem::take(&mut state.open);
        for side in 0..2 {
            let direction = &mut self.links[link as usize].directions[side];
            let (from, to) = (direction.from, direction.to);
            let arrive = direction.rng.below(direction.flight.len() + 1);
            direction.last_us = self.now_us;
            direction.stalled = 0;
            let mut flight = std::mem::take(&mut direction.flight);
            if to >= self.nodes() || self.is_cut(from, to) {
                flight.clear();
            }
            flight.truncate(arrive);
            for (connection, packet) in flight {
                if let Packet::Shared(bytes) = &packet {
                    self.receive_shared(link, side, bytes);
                    continue;
                }
                let (Packet::Data(bytes), Some(sock)) = (packet, self.sock(to, connection)) else { break };
                sock.input.push_back(bytes);
            }
            for &connection in &open {
                if let Some(sock) = self.sock(to, connection) {
                    (sock.closed, sock.open) = (true, sock.open.or(Some(false)));
                    self.readable(to, connection);
                }
            }
        }
        self.break_shared(link);
    }

    /// Partitions the network.
    pub(super) fn cut(&mut self, from: &[u32], to: &[u32], both: bool, broken: bool) {
        let places = self.places();
        let pairs = from.iter().flat_map(|&a| to.iter().map(move |&b| (a, b)));
        for (a, b) in pairs {
            self.cut[(a * places + b) as usize] += 1;
            if both {
                self.cut[(b * places + a) as usize] += 1;
            }
            if let Some(link) = self.link_of(a, b)
                && broken
                && self.links[link as usize].is_up()
            {
                self.cut_felt(a, b);
                self.break_link(link);
            }
        }
    }

    /// Heals a partition, and resumes the stalled packets.
    pub(super) fn heal(&mut self, from: &[u32], to: &[u32], both: bool) {
        let places = self.places();
        let pairs = from.iter().flat_map(|&a| to.iter().map(move |&b| (a, b)));
        for (a, b) in pairs {
            self.cut[(a * places + b) as usize] -= 1;
            if both {
                self.cut[(b * places + a) as usize] -= 1;
            }
            let Some(link) = self.link_of(a, b) else { continue };
            for side in 0..2 {
                let direction = &self.links[link as usize].directions[side];
                if self.is_cut(direction.from, direction.to) {
                    continue;
                }
                let state = &mut self.links[link as usize];
                let epoch = state.epoch;
                let direction = &mut state.directions[side];
                for _ in 0..std::mem::take(&mut direction.stalled) {
                    let at = (self.now_us + 100 + direction.rng.word() % 500).max(direction.last_us + 1);
                    direction.last_us = at;
                    self.heap.push(super::event_loop::Entry::new(
                        at,
                        &mut self.number,
                        Event::Arrive { link, side: side as u8, epoch },
                    ));
                }
            }
        }
    }

    fn cut_felt(&mut self, from: u32, to: u32) {
        for cut in &mut self.cuts {
            let one = cut.from.contains(&from) && cut.to.contains(&to);
            let back = cut.both && cut.from.contains(&to) && cut.to.contains(&from);
            if (one || back) && !std::mem::replace(&mut cut.has_blocked, true) {
                self.outcome.faults.count(if cut.both { Kind::Partition } else { Kind::Oneway });
            }
        }
    }
}
