//! One replica: what its parts and its primary share, and the primary's WAL.
//!
//! One command is in flight at a time, as one fsync is for a WAL on disk. Its records are durable once the replica's
//! own standby has applied it.

use super::leader::Leader;
use super::part::Parts;
use super::standby::{Command, State, catalog_hash, lock, unreadable};
use anabranch::Bytes;
use anabranch::core::link::extent::Extent;
use anabranch::core::machine::PIECE;
use anabranch::core::node::{Node, Protocol};
use anabranch::core::replica::{
    Bug, Duty, Notes, PROPOSER, Promoted, Replica, ReplicaSetup, ReplicaStatus, STANDBY, Slots,
};
use anabranch::core::wal::Catalog;
use anabranch::core::wire::{Reader, move_bytes};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

pub struct Member {
    pub setup: ReplicaSetup,
    /// The encoded catalog of this program.
    pub catalog: Bytes,
    shared: Mutex<Shared>,
    /// The proposer has something to decide or to submit.
    pub is_due: AtomicBool,
    /// The standby is sending or receiving a snapshot.
    pub is_transferring: AtomicBool,
    /// The standby must make its [spare node](State::spare), or drop it.
    pub is_spare_due: AtomicBool,
}

/// Whoever needs both this lock and that of the standby's state takes this one second.
#[derive(Default)]
pub struct Shared {
    state: Weak<Mutex<State>>,
    pub progress: Progress,
    /// By role: whether the part runs, and is not recovering from a lost disk.
    pub healthy: [bool; 3],
    pub removed: Slots,
    pub is_stopping: bool,
    pub has_spare: bool,
    /// Present while this replica runs the node.
    pub wal: Option<Wal>,
    pub leader: Leader,
    /// For [`Bug::EarlyTakeover`].
    pub outdated: Option<Box<dyn Node>>,
}

/// How far the standby is.
#[derive(Clone, Copy, Default)]
pub struct Progress {
    pub epoch: u64,
    pub record: u64,
    /// The member slot, the token and the hash of the catalog of the epoch's primary.
    pub primary: Option<(u8, u64, u64)>,
}

/// The WAL of a primary.
#[derive(Default)]
pub struct Wal {
    epoch: u64,
    /// The last record that was appended, that an output waits for, that was submitted, and that is committed.
    appended: u64,
    wanted: u64,
    submitted: u64,
    committed: u64,
    delivered: u64,
    /// What is not yet submitted.
    bytes: Vec<u8>,
    notes: Vec<(String, String)>,
    /// The command in flight.
    pub command: Option<Command>,
    /// A later epoch has begun.
    pub is_fenced: bool,
}

impl Wal {
    fn has_next(&self) -> bool {
        self.command.is_none() && self.wanted > self.submitted
    }

    /// Makes the next command, if one is due. Returns whether it was.
    pub fn seal(&mut self) -> bool {
        let has_next = self.has_next();
        if has_next {
            let (notes, bytes) = (std::mem::take(&mut self.notes), std::mem::take(&mut self.bytes).into());
            let (epoch, first, last, delivered) =
                (self.epoch, self.submitted + 1, self.appended, self.delivered);
            (self.command, self.submitted) =
                (Some(Command::Records { epoch, first, last, delivered, notes, bytes }), last);
        }
        has_next
    }
}

fn take_spare(state: &mut State) -> Box<dyn Node> {
    state.spare.take().unwrap_or_else(|| state.node.fork().unwrap_or_else(unreadable))
}

impl Member {
    pub fn new(setup: ReplicaSetup) -> Member {
        let catalog = Catalog::of(&*setup.protocol, setup.node.position.role).encode().into();
        let (shared, is_due, is_transferring, is_spare_due) = Default::default();
        Member { setup, catalog, shared, is_due, is_transferring, is_spare_due }
    }

    pub fn shared(&self) -> MutexGuard<'_, Shared> {
        lock(&self.shared)
    }

    pub fn has(&self, bug: Bug) -> bool {
        self.setup.bug == Some(bug)
    }

    pub fn empty_node(&self) -> Box<dyn Node> {
        self.setup.protocol.node(self.setup.node.clone())
    }

    pub fn wake_primary(&self) {
        (self.setup.wake)(None);
    }

    fn wake_proposer(&self) {
        if !self.is_due.swap(true, Ordering::AcqRel) {
            (self.setup.wake)(Some(PROPOSER));
        }
    }

    /// Makes `state` the standby's, if it `replaces` another or there is none.
    pub fn adopt(&self, state: &Arc<Mutex<State>>, replaces: bool) {
        if replaces || self.state().is_none() {
            self.shared().state = Arc::downgrade(state);
            self.advance(&lock(state));
        }
    }

    /// Records that a part has ended.
    pub fn lose(&self, role: u16) {
        let mut shared = self.shared();
        shared.healthy[usize::from(role)] = false;
        match role {
            PROPOSER => shared.leader.reset(),
            STANDBY => shared.state = Weak::new(),
            _ => {}
        }
        self.wake_primary();
    }

    pub fn state(&self) -> Option<Arc<Mutex<State>>> {
        self.shared().state.upgrade()
    }

    /// Replays a little of the standby's backlog. Returns whether more can be replayed.
    pub fn catch_up(&self) -> bool {
        let Some(state) = self.state() else { return false };
        let state = &mut *lock(&state);
        state.node.catch_up(PIECE, &mut state.events).unwrap_or_else(unreadable)
    }

    /// Makes or drops the spare node. That takes long, so it runs in a round of the standby.
    pub fn update_spare(&self) {
        let Some(state) = self.state() else { return };
        let (mut state, is_wanted) = (lock(&state), self.shared().leader.wants_spare());
        state.spare = is_wanted.then(|| take_spare(&mut state));
        let mut shared = self.shared();
        shared.has_spare = is_wanted;
        shared.leader.report_at = 0;
        self.wake_proposer();
    }

    /// Records the standby's progress. A standby that recovers passes through its earlier states again.
    pub fn advance(&self, state: &State) {
        let shared = &mut *self.shared();
        let is_news = state.epoch != shared.progress.epoch;
        if is_news {
            let primary = state.primary.as_ref().map(|it| (it.slot, it.token, catalog_hash(&it.catalog)));
            shared.progress = Progress { epoch: state.epoch, record: 0, primary };
            self.wake_proposer();
        }
        shared.progress.record = state.record;
        if let Some(wal) = &mut shared.wal {
            let is_ours = state.epoch == wal.epoch || self.has(Bug::Unfenced);
            wal.is_fenced |= !is_ours && state.epoch > wal.epoch;
            if is_ours && state.record >= wal.submitted {
                (wal.committed, wal.command) = (wal.submitted, None);
            }
            if wal.has_next() {
                self.wake_proposer();
            }
        }
        if is_news || shared.wal.is_some() {
            self.wake_primary();
        }
    }

    fn with_wal<T: Default>(&self, work: impl FnOnce(&mut Wal) -> T) -> T {
        self.shared().wal.as_mut().map(work).unwrap_or_default()
    }
}

impl Replica for Member {
    fn parts(self: Arc<Self>) -> Arc<dyn Protocol> {
        Arc::new(Parts(self))
    }

    fn inspect(&self, look: &mut dyn FnMut(&dyn Node, &Notes)) {
        if let Some(state) = self.state() {
            let (state, empty) = (&mut *lock(&state), self.empty_node());
            look(state.node.node().map_or(&*empty, |node| &*node), &state.notes);
        }
    }

    fn may_stall(&self) -> bool {
        self.is_transferring.load(Ordering::Relaxed) || self.is_spare_due.load(Ordering::Relaxed)
    }

    fn status(&self) -> ReplicaStatus {
        self.shared().status(self)
    }

    fn versions(&self) -> Vec<Option<u64>> {
        self.shared().versions()
    }

    fn set_removed(&self, slots: Slots) {
        self.shared().removed = slots;
    }

    fn hand_over(&self, to: Option<u8>) {
        let mut shared = self.shared();
        shared.hand_over(self, to);
        shared.leader.report_at = 0;
        self.wake_proposer();
    }

    fn stop(&self) -> bool {
        let mut shared = self.shared();
        if !std::mem::replace(&mut shared.is_stopping, true) {
            shared.hand_over(self, None);
            shared.leader.report_soon();
            self.wake_proposer();
            self.wake_primary();
        }
        shared.may_stop(self)
    }

    fn duty(&self) -> Duty {
        self.shared().duty(self)
    }

    fn promote(&self) -> Option<Promoted> {
        let state = self.state()?;
        let mut state = lock(&state);
        let token = self.shared().leader.token;
        state.primary.as_ref().filter(|primary| Some(primary.token) == token)?;
        let mut node = take_spare(&mut state);
        let has_events = !self.setup.protocol.events.is_empty();
        let later = has_events.then(|| {
            let mut partial = self.empty_node();
            partial.set_restoring(true);
            state.node.replay_into(&mut *partial).unwrap_or_else(unreadable)
        });
        for entries in state.events.iter().map(|(_, entries)| entries).chain(&later.flatten()) {
            node.replay(&mut Reader::new(entries)).expect("a node reads its own events");
        }
        let (mut shared, record) = (self.shared(), state.record);
        shared.leader.promoted();
        shared.has_spare = false;
        let (appended, submitted, committed) = (record, record, record);
        shared.wal = Some(Wal { epoch: state.epoch, appended, submitted, committed, ..Wal::default() });
        self.wake_proposer();
        let node = shared.outdated.take().unwrap_or(node);
        Some(Promoted { node, incarnation: state.epoch, extent: Extent { epoch: state.origin + 1, record } })
    }

    fn resign(&self) {
        let mut shared = self.shared();
        shared.wal = None;
        shared.leader.report_soon();
        self.wake_proposer();
    }

    fn append(&self, record: &mut Vec<u8>) -> u64 {
        self.with_wal(|wal| {
            move_bytes(record, &mut wal.bytes);
            wal.appended += 1;
            wal.appended
        })
    }

    fn sync(&self) {
        let has_next = self.with_wal(|wal| {
            wal.wanted = wal.appended;
            wal.has_next()
        });
        if has_next {
            self.wake_proposer();
        }
    }

    fn durable(&self) -> u64 {
        self.with_wal(|wal| match self.setup.bug {
            Some(Bug::EarlyCommit) => wal.submitted,
            Some(Bug::StaleReads)
                if wal.bytes.is_empty() && wal.command.as_ref().is_none_or(|it| it.weight() == 128) =>
            {
                wal.appended
            }
            _ => wal.committed,
        })
    }

    fn unsynced_bytes(&self) -> usize {
        self.with_wal(|wal| wal.bytes.len() + wal.command.as_ref().map_or(0, Command::weight) as usize)
    }

    fn note(&self, name: &str, text: String) {
        self.with_wal(|wal| wal.notes.push((name.into(), text)));
    }

    fn forget_events(&self, record: u64) {
        self.with_wal(|wal| wal.delivered = wal.delivered.max(record));
    }
}
