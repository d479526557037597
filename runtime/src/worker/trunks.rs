//! Trunks: the TCP connections between workers, each of which carries the [channels](anabranch_core::link::mux) of
//! many nodes.
//!
//! A trunk proves nothing by itself; each channel has its own TLS session or proof of the secret. So an accepted trunk
//! is a stranger, with tight limits, until a node has passed its handshake on it. From then on it also carries the
//! channels in the other direction. If two workers dial each other at once, the trunk with the higher id stays.

use super::{TRUNKS, token};
use crate::transport::preamble::Preamble;
use crate::transport::{Tcp, fresh_boot};
use anabranch_core::host::{STRANGERS, Sock};
use anabranch_core::link::hello::address_hash;
use anabranch_core::link::mux::{Channel, Event, Mux, Owner};
use mio::net::TcpStream;
use mio::{Interest, Registry};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A trunk is closed if it is silent or a stranger for this long. Its channels have heartbeats.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The most that one turn reads from a trunk.
const READ_BYTES: usize = 256 << 10;

/// Where a channel comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Local,
    Trunk(usize),
}

struct Trunk {
    socket: Tcp,
    mux: Mux,
    id: u64,
    /// The hash of the other worker's address: the one that was dialled, or the one that it claims.
    peer: u64,
    is_dialled: bool,
    /// Of a dialled trunk, until it is connected.
    preamble: Option<Vec<u8>>,
    /// Of a stranger: the channels that it has opened.
    stranger: Option<usize>,
    /// When it was first seen, or when something last arrived, unless it is a stranger.
    heard_at: Option<Duration>,
    is_readable: bool,
    /// The other side has closed it, so a short read does not mean that nothing follows.
    is_ending: bool,
    is_blocked: bool,
}

impl Trunk {
    fn read(&mut self, buffer: &mut [u8], now: Duration) -> io::Result<()> {
        if let Some(preamble) = &self.preamble {
            if !self.socket.connected()? {
                self.is_readable = false;
                return Ok(());
            }
            // A new socket has room for this.
            io::Write::write_all(&mut self.socket.0, preamble)?;
            self.preamble = None;
        }
        match self.socket.read(buffer) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => {
                self.is_readable = count == buffer.len() || self.is_ending;
                self.heard_at = self.heard_at.filter(|_| self.stranger.is_some()).or(Some(now));
                self.mux
                    .receive(&buffer[..count])
                    .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.is_readable = false,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        if self.preamble.is_none() && !self.is_blocked {
            self.is_blocked = !self.mux.send(|bytes| match self.socket.write(&[IoSlice::new(bytes)]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
                written => written,
            })?;
        }
        // Refusals would pile up for a stranger that does not read.
        if self.is_blocked && self.stranger.is_some() { Err(ErrorKind::WriteZero.into()) } else { Ok(()) }
    }
}

#[derive(Default)]
struct State {
    trunks: BTreeMap<usize, Trunk>,
    /// Those that were closed, until their nodes have read the rest.
    closed: Vec<Mux>,
    buffer: Vec<u8>,
    warn_at: Duration,
}

impl State {
    /// Runs `work` on each trunk, and closes those for which it fails. Returns the last error about their input.
    fn each(
        &mut self,
        mut work: impl FnMut(&mut Trunk) -> io::Result<()>,
    ) -> Option<(io::Error, SocketAddr)> {
        let mut malformed = None;
        self.trunks.retain(|_, trunk| {
            let Err(error) = work(trunk) else { return true };
            if error.kind() == ErrorKind::InvalidData {
                malformed = trunk.socket.other_end().map(|at| (error, at));
            }
            trunk.mux.close();
            self.closed.push(trunk.mux.clone());
            false
        });
        malformed
    }

    fn close_if(&mut self, is_doomed: impl Fn(&Trunk) -> bool) {
        self.each(|trunk| if is_doomed(trunk) { Err(ErrorKind::TimedOut.into()) } else { Ok(()) });
    }
}

/// A worker's trunks, and the channels between its own nodes.
pub(crate) struct Trunks {
    registry: Registry,
    state: Mutex<State>,
    /// The dialling and the accepting end of the channels within the worker.
    local: [Mux; 2],
}

impl Trunks {
    pub(super) fn new(registry: Registry) -> Trunks {
        let state = State { buffer: vec![0; READ_BYTES], ..State::default() };
        Trunks { registry, state: Mutex::new(state), local: [true, false].map(|dials| Mux::new(dials, None)) }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a channel to a node of this worker.
    pub fn open_local(&self, node: u32, owner: Owner) -> Channel {
        self.local[0].open(node, owner)
    }

    /// Opens a channel to a node of the worker at `to`, and a trunk if there is none. `from` is this worker's address.
    pub fn open(&self, from: SocketAddr, to: SocketAddr, node: u32, owner: Owner) -> io::Result<Channel> {
        let (mut state, peer) = (self.lock(), address_hash(to));
        let routes = state.trunks.values().filter(|trunk| trunk.peer == peer && trunk.stranger.is_none());
        if let Some(trunk) = routes.max_by_key(|trunk| trunk.id) {
            return Ok(trunk.mux.open(node, owner));
        }
        let (id, mux) = (fresh_boot(), Mux::new(true, Some(to)));
        let preamble = Preamble::Shared { id, from: address_hash(from) }.encode();
        self.add(&mut state, TcpStream::connect(to)?, mux.clone(), id, peer, Some(preamble))?;
        Ok(mux.open(node, owner))
    }

    /// Takes an accepted connection whose preamble has been read.
    pub(super) fn accept(&self, socket: TcpStream, id: u64, from: u64) -> io::Result<()> {
        let mut state = self.lock();
        let strangers = state.trunks.values().filter(|trunk| trunk.stranger.is_some());
        if strangers.clone().count() >= STRANGERS {
            let oldest = strangers.map(|trunk| (trunk.heard_at.unwrap_or(Duration::MAX), trunk.id)).min();
            state.close_if(|trunk| trunk.stranger.is_some() && oldest.is_some_and(|(_, id)| id == trunk.id));
        }
        socket.set_nodelay(true)?;
        let mux = Mux::new(false, socket.peer_addr().ok());
        self.add(&mut state, socket, mux, id, from, None)
    }

    fn add(
        &self,
        state: &mut State,
        mut socket: TcpStream,
        mux: Mux,
        id: u64,
        peer: u64,
        preamble: Option<Vec<u8>>,
    ) -> io::Result<()> {
        let number = (0..).find(|number| !state.trunks.contains_key(number)).unwrap_or_default();
        self.registry.register(
            &mut socket,
            token(TRUNKS, number),
            Interest::READABLE | Interest::WRITABLE,
        )?;
        let is_dialled = preamble.is_some();
        let trunk = Trunk {
            socket: Tcp(socket),
            mux,
            id,
            peer,
            is_dialled,
            preamble,
            stranger: (!is_dialled).then_some(0),
            heard_at: None,
            is_readable: false,
            is_ending: false,
            is_blocked: false,
        };
        state.trunks.insert(number, trunk);
        Ok(())
    }

    /// Notes an event of the poller.
    pub(super) fn ready(&self, number: usize, event: &mio::event::Event) {
        if let Some(trunk) = self.lock().trunks.get_mut(&number) {
            (trunk.is_readable, trunk.is_blocked) = (true, trunk.is_blocked && !event.is_writable());
            trunk.is_ending |= event.is_read_closed();
        }
    }

    /// Reads each trunk once, and closes those that are of no use. Returns whether any may have more input.
    pub(super) fn read(&self, now: Duration) -> bool {
        let state = &mut *self.lock();
        let (mut buffer, mut has_more, mut admitted) = (std::mem::take(&mut state.buffer), false, Vec::new());
        let malformed = state.each(|trunk| {
            if trunk.stranger.is_some() && trunk.mux.authenticated().is_some() {
                trunk.stranger = None;
                admitted.push((trunk.peer, trunk.id));
            }
            if trunk.is_readable {
                trunk.read(&mut buffer, now)?;
                has_more |= trunk.is_readable;
            }
            let is_late = now > *trunk.heard_at.get_or_insert(now) + TIMEOUT;
            if is_late || trunk.mux.is_exhausted() { Err(ErrorKind::TimedOut.into()) } else { Ok(()) }
        });
        state.buffer = buffer;
        for (peer, id) in admitted {
            state.close_if(|trunk| trunk.is_dialled && trunk.peer == peer && trunk.id < id);
        }
        if let Some((error, at)) = malformed.filter(|_| now >= state.warn_at) {
            state.warn_at = now + TIMEOUT;
            tracing::warn!(%at, "connection closed: {error}");
        }
        has_more
    }

    /// Writes once to each trunk that has output.
    pub(super) fn write(&self) {
        self.lock().each(Trunk::write);
    }

    /// Delivers what the worker's nodes have sent to each other. Returns whether there was anything.
    pub(super) fn carry_local(&self) -> bool {
        let mut has_carried = false;
        for (from, to) in [(0, 1), (1, 0)] {
            let deliver = |bytes: &[u8]| {
                has_carried = true;
                self.local[to].receive(bytes).map(|()| bytes.len())
            };
            self.local[from].send(deliver).expect("a worker reads its own frames");
        }
        has_carried
    }

    /// Appends the events of all channels to `all`. `scratch` is an empty buffer.
    pub(super) fn events(&self, all: &mut Vec<(Source, Event)>, scratch: &mut Vec<Event>) {
        let state = &mut *self.lock();
        state.closed.retain(|mux| mux.channels() > 0);
        let local = self.local.iter().map(|mux| (Source::Local, mux));
        let open = state.trunks.iter().map(|(number, trunk)| (Source::Trunk(*number), &trunk.mux));
        for (source, mux) in
            local.chain(open).chain(state.closed.iter().map(|mux| (Source::Trunk(usize::MAX), mux)))
        {
            mux.events(scratch);
            all.extend(scratch.drain(..).map(|event| (source, event)));
        }
    }

    /// Whether a node may be given another channel from `source`. The others are opened again later.
    pub(super) fn admits(&self, source: Source) -> bool {
        let Source::Trunk(number) = source else { return true };
        self.lock().trunks.get_mut(&number).is_some_and(|trunk| {
            trunk.stranger.iter_mut().for_each(|opened| *opened += 1);
            trunk.stranger <= Some(STRANGERS)
        })
    }
}
