//! A worker's listening socket, and the accepted connections that have not yet said what they are for.

use super::{GATE, token};
use crate::transport::preamble::{self, LENGTH, MAGIC, Preamble};
use anabranch_core::host::STRANGERS;
use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Registry};
use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

/// The number of the listener among the gate's sockets.
const LISTENER: usize = STRANGERS;
/// The delay before `accept` is retried after an error.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);
/// The delay before `accept` is retried when there is no room for a connection.
const ROOM_AGAIN: Duration = Duration::from_millis(4);
/// A silent connection keeps its place for this long, even if others wait.
const GRACE: Duration = Duration::from_millis(20);

pub(super) struct Gate {
    listener: TcpListener,
    /// When to accept next. The poller is edge-triggered, and does not report pending connections again.
    pub accept_at: Option<Duration>,
    /// The connections without a complete preamble, and when each was accepted.
    waiting: Vec<Option<(TcpStream, Duration)>>,
    /// The connections for the worker to pass on. One without a preamble is from a deployment without `workers`.
    pub arrived: Vec<(TcpStream, Option<Preamble>)>,
}

impl Gate {
    pub fn new(listener: std::net::TcpListener, registry: &Registry) -> io::Result<Gate> {
        listener.set_nonblocking(true)?;
        let mut listener = TcpListener::from_std(listener);
        registry.register(&mut listener, token(GATE, LISTENER), Interest::READABLE)?;
        let waiting = (0..STRANGERS).map(|_| None).collect();
        Ok(Gate { listener, accept_at: None, waiting, arrived: Vec::new() })
    }

    /// Handles an event of the poller.
    pub fn ready(&mut self, number: usize, registry: &Registry) {
        match number {
            LISTENER => self.accept_at = Some(Duration::ZERO),
            _ => self.read_preamble(number, registry),
        }
    }

    /// The next connection, if there is one and the caller `has_room`.
    #[cold]
    pub fn accept(&mut self, has_room: bool, now: Duration) -> Option<TcpStream> {
        self.accept_at = Some(now + ROOM_AGAIN);
        match has_room.then(|| self.listener.accept())? {
            Ok((socket, _)) => return Some(socket),
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.accept_at = None,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => self.failed(&error, now),
        }
        None
    }

    /// For example, the process is out of file descriptors. Open connections keep working.
    pub fn failed(&mut self, error: &io::Error, now: Duration) {
        tracing::warn!(%error, "a connection could not be accepted: is the limit of open files too low?");
        self.accept_at = Some(now + ACCEPT_AGAIN);
    }

    /// Accepts connections that begin with a preamble. A new one may displace the oldest that is still silent.
    #[cold]
    pub fn accept_with_preambles(&mut self, registry: &Registry, now: Duration) {
        while self.arrived.len() < STRANGERS {
            let since = |number: &usize| self.waiting[*number].as_ref().map(|(_, at)| *at);
            let number = (0..STRANGERS).min_by_key(since).unwrap_or_default();
            let has_room = since(&number).is_none_or(|at| now >= at + GRACE);
            let Some(mut socket) = self.accept(has_room, now) else { return };
            if let Err(error) = registry.register(&mut socket, token(GATE, number), Interest::READABLE) {
                return self.failed(&error, now);
            }
            self.waiting[number] = Some((socket, now));
            self.read_preamble(number, registry);
        }
        self.accept_at = Some(now);
    }

    fn read_preamble(&mut self, number: usize, registry: &Registry) {
        let Some((mut socket, at)) = self.waiting[number].take() else { return };
        let mut bytes = [0; LENGTH];
        let preamble = match socket.peek(&mut bytes) {
            Ok(0) => return,
            Ok(count) if bytes[..count].iter().zip(MAGIC).any(|(found, expected)| found != expected) => None,
            Ok(LENGTH) if socket.read_exact(&mut bytes).is_ok() => Some(Preamble::decode(&bytes)),
            Err(error) if error.kind() != ErrorKind::WouldBlock => return,
            _ => return self.waiting[number] = Some((socket, at)),
        };
        if registry.deregister(&mut socket).is_ok() {
            self.arrived.push((socket, preamble));
        }
    }
}

/// Tells a client that its node takes the connection. Returns false if the client has gone.
pub(super) fn confirm(socket: &mut TcpStream) -> bool {
    socket.write_all(&[preamble::ACCEPTED]).is_ok()
}

/// Tells a client why its node does not take the connection.
pub(super) fn refuse(mut socket: TcpStream, reason: &str) {
    // Closing a socket with unread bytes would reset the connection.
    let _ = socket.read(&mut [0; 4096]);
    let _ = socket.write_all(&[&[preamble::REFUSED], reason.as_bytes()].concat());
}
