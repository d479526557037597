//! What a host needs from its shell: the environment, and an optional observer.

use super::{Sock, Span, TIMERS_AT_ONCE};
use crate::id::Req;
use crate::link::directory::Directory;
use crate::link::extent::PeerIncarnation;
use crate::link::placement::Placement;
use crate::node::{Batch, Broken, Node, Outbox, TickArgs, TimerRow};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

/// The environment of a host: the network, the WAL and the application.
pub trait Environment {
    /// A connection.
    type Sock: Sock;
    /// A failure that stops the node.
    type Error;

    /// Starts to connect to another node, or to [a replica](crate::node::NodeIndex::replica) of it. `link` is the
    /// connection's number for [`Host::ready`](super::Host::ready).
    fn dial(&mut self, node: u32, link: usize) -> io::Result<Self::Sock>;
    /// Disposes of a closed connection.
    fn hang_up(&mut self, _sock: Self::Sock) {}
    /// Nodes have joined, left or moved. From now on, and after a restart, they must be dialled by this directory.
    fn moved(&mut self, _directory: &Directory) -> Result<(), Self::Error> {
        Ok(())
    }
    /// The layout and the current addresses, for clients that have outdated ones.
    fn placement(&self) -> Option<Placement> {
        None
    }
    /// Saves the peers' last known incarnations for [`Config::met`](super::Config::met). Nothing waits for the write.
    fn met(&mut self, _incarnations: &BTreeMap<u32, PeerIncarnation>) {}

    /// Records for [`Config::has_diverged`](super::Config::has_diverged) that a majority contradicts this replica.
    fn diverged(&mut self) {}

    /// The last known fingerprint of each replica of this node, if it has replicas.
    fn replica_versions(&self) -> Vec<Option<u64>> {
        Vec::new()
    }

    /// Whether the node runs without a WAL.
    fn is_volatile(&self) -> bool;
    /// Whether another incarnation may have taken over the storage unnoticed. Outputs that change nothing then still
    /// wait for a record, whose durability proves that none had.
    fn contested(&self) -> bool {
        false
    }
    /// Appends a round's record to the WAL, and returns its number, counted from 1. It may take the bytes.
    fn append(&mut self, record: &mut Vec<u8>) -> u64;
    /// Starts to make all appended records durable. Storage that does so by itself needs no implementation.
    fn sync(&mut self) {}
    /// The last durable record.
    fn durable(&mut self) -> Result<u64, Self::Error>;
    /// The bytes that are appended but not durable.
    fn unsynced_bytes(&self) -> usize;
    /// Whether the WAL has grown enough for a snapshot. The `incoming` bytes
    /// ([`Node::incoming_snapshot_bytes`]) do not count, because a snapshot would write them again.
    fn wants_snapshot(&self, incoming: u64) -> bool;
    /// Replaces the records up to `record` by a snapshot of `node`, which is in the state after that record.
    fn snapshot(&mut self, node: &dyn Node, record: u64);

    /// Whether the application subscribes to durable events.
    fn has_subscriber(&self) -> bool;
    /// Delivers durable events. The application is responsible for them once this returns.
    fn deliver_events(&mut self, events: &Batch) -> Result<(), Self::Error>;

    /// Whether traces are collected.
    fn traces(&self) -> bool {
        false
    }
    /// The time within a round, for traces, latencies and measuring the cost of work.
    fn clock(&self) -> Duration {
        Duration::ZERO
    }
    /// The outputs of a traced macro-step have been released.
    fn traced(&mut self, _span: &Span) {}
    /// Starts calls of external functions ([`Outbox::calls`]). They are numbered from 0 in the order in which they
    /// start. A result, if there is one, is passed to [`Host::answered`](super::Host::answered) with that number.
    fn call(&mut self, calls: &Batch);
}

/// Observes a host, and may choose among the behaviours that the language permits. Deployed nodes use `()`.
///
/// A speculating node replays its journal without the observer, which must then change neither messages nor the outputs
/// of ticks.
pub trait HostObserver {
    /// Whether every message of a tick must be in its receiver's batch. If not, long broadcasts are not copied for each
    /// receiver.
    const READS_BATCHES: bool = true;

    /// Messages have arrived from a node, which may be this one. Returns the messages to deliver now.
    fn messages<'a>(&mut self, _from: u32, messages: &'a [u8]) -> Cow<'a, [u8]> {
        Cow::Borrowed(messages)
    }
    /// This number of messages was delivered.
    fn taken(&mut self, _from: u32, _messages: u32) {}
    /// The node takes a request.
    fn request(&mut self, _tag: u16, _req: Req, _args: &[u8]) {}
    /// The node takes the message that a client has gone.
    fn gone(&mut self, _message: &[u8]) {}
    /// Puts timer rows into the node's inbox, and returns their number. If they are not all that are due, it must list
    /// them in `fired`.
    fn fire(&mut self, node: &mut dyn Node, now_ms: u64, _fired: &mut Vec<TimerRow>) -> usize {
        match node.next_due_ms().is_some_and(|due| due <= now_ms) {
            true => node.fire_due(now_ms, TIMERS_AT_ONCE),
            false => 0,
        }
    }
    /// Overrides the seed of the next tick.
    fn seed(&mut self) -> Option<u64> {
        None
    }
    /// A tick is about to run.
    fn before(&mut self, _node: &dyn Node) {}
    /// A tick has run, and the host has not read its outputs yet.
    fn after(&mut self, _args: &TickArgs, _result: &Result<(), Broken>, _out: &mut Outbox, _node: &dyn Node) {
    }
    /// The node has rolled back to the state after this WAL record.
    fn undone(&mut self, _record: u64) {}
    /// A macro-step has ended.
    fn stepped(&mut self, _node: &dyn Node) {}
}

impl HostObserver for () {
    const READS_BATCHES: bool = false;
}
