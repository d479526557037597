//! The first bytes of a connection to a worker, which say what the connection is for.
//!
//! A client or a tool names a node. The worker responds with one byte, and then hands the connection to that node.
//! Another worker asks for a [shared connection](anabranch_core::link::mux), and gets no response.

use anabranch_core::host::Sock;
use std::io::{self, ErrorKind, IoSlice};

pub(crate) const MAGIC: &[u8; 8] = b"ANAWORK1";
pub(crate) const LENGTH: usize = 24;
/// The responses. A refusal is followed by its reason, as text.
pub(crate) const ACCEPTED: u8 = 0xa6;
pub(crate) const REFUSED: u8 = 0xa7;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Preamble {
    Node(u32),
    /// The connection's random id, which is not 0, and the hash of the dialling worker's address.
    Shared {
        id: u64,
        from: u64,
    },
}

impl Preamble {
    pub fn encode(self) -> Vec<u8> {
        let (id, word) = match self {
            Preamble::Node(node) => (0, node.into()),
            Preamble::Shared { id, from } => (id, from),
        };
        [*MAGIC, id.to_le_bytes(), u64::to_le_bytes(word)].concat()
    }

    /// The caller has checked [`MAGIC`].
    pub fn decode(bytes: &[u8; LENGTH]) -> Preamble {
        let words = bytes.as_chunks::<8>().0;
        match [words[1], words[2]].map(u64::from_le_bytes) {
            [0, node] => Preamble::Node(node as u32),
            [id, from] => Preamble::Shared { id, from },
        }
    }
}

/// A client's side of the exchange. It may write more before the response arrives.
pub(crate) struct Introduction(Vec<u8>);

impl Introduction {
    pub fn new(node: u32) -> Introduction {
        Introduction(Preamble::Node(node).encode())
    }

    pub fn is_sent(&self) -> bool {
        self.0.is_empty()
    }

    pub fn send(&mut self, socket: &mut impl Sock) -> io::Result<()> {
        while !self.is_sent() {
            let count = socket.write(&[IoSlice::new(&self.0)])?;
            self.0.drain(..count.max(1));
        }
        Ok(())
    }

    /// Reads the response. On a non-blocking socket this fails with `WouldBlock` until it has arrived.
    pub fn finish(&mut self, socket: &mut impl Sock) -> io::Result<()> {
        self.send(socket)?;
        let mut buffer = [0; 2048];
        match (socket.read(&mut buffer[..1])?, buffer[0]) {
            (1, ACCEPTED) => Ok(()),
            (1, REFUSED) => {
                let length = socket.read(&mut buffer).unwrap_or(0);
                let reason = String::from_utf8_lossy(&buffer[..length]).replace(char::is_control, " ");
                Err(io::Error::new(ErrorKind::ConnectionRefused, reason))
            }
            _ => Err(io::Error::new(
                ErrorKind::ConnectionAborted,
                "no worker responded: its process is stopping, or its deployment file lacks `workers` or `replicas`",
            )),
        }
    }
}
