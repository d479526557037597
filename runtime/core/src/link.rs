//! Sessions: reliable delivery between two incarnations over connections that may break. No sockets, no clock.
//!
//! - [`frame`]: the frames sent over a connection;
//! - [`hello`]: the handshake, with identity, program version and stream positions;
//! - [`directory`]: cluster membership and node addresses;
//! - [`version`]: which versions of a program may run together;
//! - [`additions`]: what a new version has appended, and whether it can run beside the old one;
//! - [`stream`]: one end of a two-way stream, with sequence numbers, acknowledgements, resending and deduplication;
//! - [`points`]: the unsynced WAL records that a frame depends on;
//! - `attach`: binds a stream to the incarnation that the handshake reveals;
//! - [`Eviction`]: whether a receiver was evicted.
//!
//! **Guarantees.** Between two live incarnations, each frame arrives exactly once and in order, across any number of
//! connections. If either side crashes, any of the frames in flight may be lost, but none arrives twice: frames that
//! the dead incarnation may have seen are dropped, and the others go to its successor. An acknowledgement means that a
//! live incarnation has received a frame, not that the frame is durable. A crash may still lose it, as the model
//! allows.
//!
//! **Freedom from deadlock.** Messages may flow in cycles (A to B to A), so a node that stopped receiving until its own
//! messages were received could wait for itself. Drivers must follow these rules:
//! 1. A node always accepts frames from other nodes. It may pause for its own tick or disk, which wait for no other
//!    node, but never because a queue to another node is long.
//! 2. Outgoing frames go into the receiver's stream, which never rejects them.
//! 3. While the stream to any *connected* receiver exceeds a limit, or the disk is behind, the node accepts no new
//!    requests. It signals this backpressure (`pressed`) to the other nodes, which accept none either, for as long as
//!    the receiver or the disk makes progress and they hear from the node.
//!
//! By rule 1, every written frame is accepted in finite time. So streams to connected receivers drain and backpressure
//! ends, whatever cycles the messages form. Once requests stop, nodes send only the consequences of earlier inputs. The
//! limit therefore bounds memory for every program whose requests have finitely many consequences.
//!
//! **Eviction.** Backpressure does not cover disconnected receivers (waiting for them would let a minority stall a
//! quorum), timers that send to them, or programs whose messages multiply without end. At a second, larger limit the
//! sender *evicts* the receiver: it drops the queued frames and rejects the receiver's incarnation, which must exit.
//! The protocol sees this as a crash of the receiver, which loses the messages in flight to it. Dropping silently would
//! violate the model, because the receiver would continue without the messages.
//!
//! [`Eviction`] tracks this. After a drop, the known incarnation is rejected, and frames sent after the rejection go to its
//! successor. An incarnation that the sender has never met is told how long ago the drop was, and exits unless it
//! started later. Otherwise a node that was down for long under load could never rejoin. If most nodes of a role would
//! have to exit, the sender exits instead, since its own crash loses the same messages.

pub mod additions;
mod attach;
pub mod directory;
pub mod extent;
pub mod frame;
pub mod hello;
pub mod mux;
pub mod placement;
pub mod points;
pub(crate) mod search;
pub mod stream;
pub mod version;

pub use attach::{Eviction, attach};
