//! TCP sockets for the [host](anabranch_core::host), and the generator of boot ids. The core's
//! [`session`](anabranch_core::link) defines what is sent, and how streams survive broken connections.

pub(crate) mod channel;
pub(crate) mod preamble;
mod proof;
#[cfg_attr(not(feature = "tls"), path = "transport/plain.rs")]
pub(crate) mod tls;

use anabranch_core::host::{Fill, Sock};
use anabranch_core::link::hello::{Dialler, Refusal};
use anabranch_core::link::mux;
use std::io::{self, ErrorKind, IoSlice};
use std::sync::Arc;

/// A node's connection, or a load client's.
#[derive(Debug)]
pub(crate) struct Tcp(pub mio::net::TcpStream);

impl Sock for Tcp {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        io::Read::read(&mut self.0, into)
    }
    fn append(&mut self, to: &mut Vec<u8>) -> io::Result<Fill> {
        let room = to.capacity() - to.len();
        Ok(Fill::of(rustix::io::read(&self.0, rustix::buffer::spare_capacity(to))?, room))
    }
    fn write(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
        crate::slow::pay();
        match from {
            [one] => io::Write::write(&mut self.0, one),
            _ => io::Write::write_vectored(&mut self.0, from),
        }
    }
    fn connected(&mut self) -> io::Result<bool> {
        let up = connected(self.0.take_error()?, self.0.peer_addr())?;
        if up {
            // Without `TCP_NODELAY` the connection still works, only more slowly.
            let _ = self.0.set_nodelay(true);
        }
        Ok(up)
    }
    fn other_end(&self) -> Option<std::net::SocketAddr> {
        self.0.peer_addr().ok()
    }
}

/// A node's end of a connection.
pub(crate) enum Socket {
    /// A connection of its own. A worker counts those that it has accepted by their clones of one `Arc`.
    Own(Tcp, #[expect(dead_code, reason = "only counted")] Option<Arc<()>>),
    Shared(mux::Channel),
}

impl Socket {
    #[inline(always)]
    fn sock(&mut self) -> &mut dyn Sock {
        match self {
            Socket::Own(tcp, _) => tcp,
            Socket::Shared(channel) => channel,
        }
    }
}

impl Sock for Socket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.sock().read(into)
    }
    fn append(&mut self, to: &mut Vec<u8>) -> io::Result<Fill> {
        self.sock().append(to)
    }
    fn write(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
        self.sock().write(from)
    }
    fn connected(&mut self) -> io::Result<bool> {
        self.sock().connected()
    }
    fn permits(&self, who: Dialler) -> Result<(), Refusal> {
        if let Socket::Shared(channel) = self { channel.permits(who) } else { Ok(()) }
    }
    fn other_end(&self) -> Option<std::net::SocketAddr> {
        match self {
            Socket::Own(tcp, _) => tcp.other_end(),
            Socket::Shared(channel) => channel.other_end(),
        }
    }
}

/// Whether a non-blocking connect has succeeded, given the socket's pending error and its peer address.
pub(crate) fn connected(
    error: Option<io::Error>,
    peer: io::Result<std::net::SocketAddr>,
) -> io::Result<bool> {
    match (error, peer) {
        (Some(error), _) => Err(error),
        (None, Ok(_)) => Ok(true),
        (None, Err(error)) if error.kind() == ErrorKind::NotConnected => Ok(false),
        (None, Err(error)) => Err(error),
    }
}

/// A boot id that no other incarnation has: a hash of the time and the process.
pub(crate) fn fresh_boot() -> u64 {
    use anabranch_core::data::StableHasher;
    use std::sync::atomic::{AtomicU64, Ordering};
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    let mut hasher = StableHasher::new(now.as_nanos() as u64);
    hasher.word(u64::from(std::process::id()));
    hasher.word(COUNT.fetch_add(1, Ordering::Relaxed));
    // Stack addresses differ between machines that start in the same nanosecond with the same pid.
    hasher.word(std::ptr::from_ref(&hasher) as u64);
    hasher.finish().max(1)
}
