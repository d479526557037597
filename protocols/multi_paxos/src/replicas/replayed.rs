//! The node of a standby, which is encoded without being copied.
//!
//! A clone shares the node, and *freezes* it: while another thread encodes the node, new records wait in a backlog.
//! The encoding goes to a file, so a slow reader does not keep the node frozen.

use super::member::Member;
use super::standby::{lock, take_events};
use anabranch::Bytes;
use anabranch::core::node::Node;
use anabranch::core::wal::{SnapshotChunks, replay_records};
use anabranch::core::wire::WireError;
use std::collections::VecDeque;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, PoisonError, TryLockError};
use std::time::Duration;

/// Records, or the entries of their durable events, by the last record of their command.
pub type Numbered = VecDeque<(u64, Bytes)>;

/// A node, and the records that it has yet to replay.
#[derive(Clone)]
pub struct Replayed {
    shared: Arc<Shared>,
    pub backlog: Numbered,
}

struct Shared {
    node: Mutex<Box<dyn Node>>,
    /// A node is not `Sync`, so the thread that holds it makes the fork that another thread needs.
    wants_fork: Mutex<Option<Sender<Box<dyn Node>>>>,
}

impl Shared {
    fn serve_fork(&self, node: &dyn Node) {
        if let Some(waiter) = lock(&self.wants_fork).take() {
            // The receiver waits until it has the fork.
            let _ = waiter.send(node.fork());
        }
    }
}

impl Replayed {
    pub fn new(node: Box<dyn Node>) -> Replayed {
        let shared = Shared { node: Mutex::new(node), wants_fork: Mutex::new(None) };
        Replayed { shared: Arc::new(shared), backlog: Numbered::new() }
    }

    /// The node without the backlog, unless it is frozen.
    pub fn node(&mut self) -> Option<&mut dyn Node> {
        Some(&mut **Arc::get_mut(&mut self.shared)?.node.get_mut().unwrap_or_else(PoisonError::into_inner))
    }

    /// Replays about `bytes` of the backlog, unless the node is frozen, and adds its durable events to `events`.
    /// Returns whether more can be replayed.
    pub fn catch_up(&mut self, mut bytes: usize, events: &mut Numbered) -> Result<bool, WireError> {
        while let Some((last, records)) = self.backlog.front().filter(|_| bytes > 0).cloned() {
            let Some(node) = self.node() else { return Ok(false) };
            replay_records(&records, node)?;
            events.extend(take_events(node)?.map(|entries| (last, entries)));
            self.backlog.pop_front();
            bytes = bytes.saturating_sub(records.len());
        }
        Ok(!self.backlog.is_empty())
    }

    /// Replays the whole backlog into another node, and returns its durable events.
    pub fn replay_into(&self, node: &mut dyn Node) -> Result<Option<Bytes>, WireError> {
        self.backlog.iter().try_for_each(|(_, records)| replay_records(records, node))?;
        take_events(node)
    }

    /// An independent node that has replayed the backlog. This does not wait for an encoding to end.
    pub fn fork(&self) -> Result<Box<dyn Node>, WireError> {
        let (waiter, forks) = channel();
        *lock(&self.shared.wants_fork) = Some(waiter);
        loop {
            match self.shared.node.try_lock() {
                Ok(node) => self.shared.serve_fork(&**node),
                Err(TryLockError::Poisoned(node)) => self.shared.serve_fork(&**node.into_inner()),
                Err(TryLockError::WouldBlock) => {}
            }
            if let Ok(mut fork) = forks.recv_timeout(Duration::from_millis(1)) {
                return self.replay_into(&mut *fork).map(|_| fork);
            }
        }
    }

    /// The snapshot of the node without the backlog.
    pub fn encode(&self, member: &Member) -> SnapshotChunks {
        let node = &**lock(&self.shared.node);
        let write = |put: &mut dyn FnMut(&[u8])| {
            node.snapshot(&mut |piece| {
                self.shared.serve_fork(node);
                put(piece);
            });
        };
        // On a full disk, memory is the only place. The WAL reports that disk.
        member.setup.spool.as_ref().and_then(|dir| anabranch::wal::spool(dir, write).ok()).unwrap_or_else(
            || {
                let mut pieces = Vec::new();
                write(&mut |piece| pieces.push(piece.to_vec()));
                pieces.into_iter().collect()
            },
        )
    }
}
