//! Why a client cannot reach a node, or cannot send a request at all.

use crate::host::conn::WrongPeer;
use crate::link::frame::FrameError;
use crate::link::hello::Refusal;
use crate::wire::WireError;
use std::borrow::Cow;
use std::io;
use std::sync::Arc;

/// Why a connection to a node has failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LinkError {
    /// The socket failed.
    #[error("{0}")]
    Io(#[source] Arc<io::Error>),
    /// The node sent an invalid frame.
    #[error("{0}")]
    Frame(#[from] FrameError),
    /// The node sent an invalid payload.
    #[error("{0}")]
    Wire(#[from] WireError),
    /// The other side is not the node that was dialled.
    #[error("{0}")]
    WrongPeer(#[from] WrongPeer),
    /// The node rejected the handshake, or ended the session.
    #[error("{0}")]
    Refused(Box<Refusal>),
    /// The node broke the rules of the connection, as described.
    #[error("{0}")]
    Violation(Cow<'static, str>),
    /// The node shut down.
    #[error("the node stopped")]
    Stopped,
    /// The node has stopped sending heartbeats.
    #[error("silent for too long")]
    Silent,
    /// The first attempt to connect has not ended yet.
    #[error("no response")]
    NoResponse,
}

impl LinkError {
    pub(super) const fn violation(what: &'static str) -> LinkError {
        LinkError::Violation(Cow::Borrowed(what))
    }
}

impl From<io::Error> for LinkError {
    fn from(error: io::Error) -> LinkError {
        LinkError::Io(Arc::new(error))
    }
}

/// Why a request can never be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdmitError {
    /// The arguments do not fit in a frame.
    #[error("{bytes} bytes of arguments exceed the frame limit, which leaves {room}")]
    TooLarge {
        /// The size of the arguments.
        bytes: usize,
        /// The largest size that fits.
        room: usize,
    },
    /// The protocol is sharded, and the request has no key.
    #[error("the request has no key (see `Machine::key`), so no shard takes it")]
    NoKey,
    /// The request names a shard that does not exist.
    #[error("there is no shard {shard}: the deployment has {shards}, counted from 0")]
    NoSuchShard {
        /// The number in the request.
        shard: u64,
        /// The number of shards.
        shards: u32,
    },
}
