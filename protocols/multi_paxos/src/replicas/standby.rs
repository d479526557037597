//! The state machine of a group: a node that never ticks, and replays the WAL records of its primaries.
//!
//! **Invariant.** It accepts records only from the primary of the current epoch, and only in sequence. So a takeover
//! fences all earlier primaries, and any command may be submitted again.

use super::member::Member;
use super::replayed::{Numbered, Replayed};
use anabranch::core::code::{PUT, log};
use anabranch::core::data::StableHasher;
use anabranch::core::machine::{Machine, Pieces, whole};
use anabranch::core::node::{Broken, Node};
use anabranch::core::replica::{Bug, Notes};
use anabranch::core::wal::{Loader, RebuildError, SnapshotChunks, Upgrade, replay_records};
use anabranch::core::wire::{Reader, WireError};
use anabranch::{Bytes, Data, Req};
use std::cell::RefCell;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

/// What a group agrees on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Command {
    /// Starts the higher `epoch`, unless another one has followed `previous`.
    Takeover { previous: u64, epoch: u64, primary: Arc<Primary> },
    /// The WAL records from `first` to `last`, with new notes. Durable events up to `delivered` may be forgotten.
    Records { epoch: u64, first: u64, last: u64, delivered: u64, notes: Vec<(String, String)>, bytes: Bytes },
}

impl Command {
    /// Whether a standby accepts it in the epoch `current`, after `record`.
    pub fn follows(&self, current: u64, record: u64) -> bool {
        match self {
            Command::Takeover { previous, .. } => *previous == current,
            Command::Records { epoch, first, .. } => *epoch == current && *first == record + 1,
        }
    }

    pub fn weight(&self) -> u64 {
        128 + if let Command::Records { bytes, .. } = self { bytes.len() as u64 } else { 0 }
    }
}

/// Commands have no responses. A primary learns their fate from its own standby.
pub type Outcome = ();

/// The primary of an epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Primary {
    pub slot: u8,
    /// Identifies the attempt to take over.
    pub token: u64,
    /// The encoded catalog of its records.
    pub catalog: Bytes,
}

/// Identifies an encoded catalog.
pub fn catalog_hash(catalog: &[u8]) -> u64 {
    let mut hasher = StableHasher::new(0);
    hasher.bytes(catalog);
    hasher.finish()
}

/// The start of a snapshot. The node's own snapshot follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Header {
    /// The encoded catalog of the node's snapshot, of `events` and of `backlog`.
    pub catalog: Bytes,
    /// The current epoch, which is its primary's incarnation. Before the first takeover there is no primary.
    pub epoch: u64,
    pub primary: Option<Primary>,
    /// The epoch in which the group was founded.
    pub origin: u64,
    /// The last record.
    pub record: u64,
    pub notes: Vec<(String, String)>,
    /// The durable events that may not have been delivered, as WAL entries, by the last record of their command.
    pub events: Vec<(u64, Bytes)>,
    /// The records that the node's snapshot lacks, numbered in the same way.
    pub backlog: Vec<(u64, Bytes)>,
}

pub struct State {
    pub node: Replayed,
    /// A copy of `node` that also replays the records. It lets a handover end without a fork.
    pub spare: Option<Box<dyn Node>>,
    pub epoch: u64,
    pub primary: Option<Primary>,
    pub origin: u64,
    pub record: u64,
    pub notes: Notes,
    pub events: Numbered,
    /// From the primary's catalog to this program's.
    upgrade: Arc<Upgrade>,
    /// Encodes the node for a lagging replica. The result keeps the node frozen, so that the backlog completes it.
    encoder: Option<JoinHandle<(Replayed, SnapshotChunks)>>,
    /// In a copy: what stands for the node, once it has been encoded.
    encoded: Option<SnapshotChunks>,
}

pub struct Standby {
    member: Arc<Member>,
    /// The member reads it too, to start a primary.
    state: Arc<Mutex<State>>,
    /// A copy serves only to write a snapshot, and executes no commands.
    is_copy: bool,
    /// Present while the node's snapshot arrives. The header takes effect once the node is complete.
    loading: Option<(Header, Loader)>,
}

thread_local! {
    /// The replica whose standby is running on this thread. A [`Machine`] is created without arguments.
    static MEMBER: RefCell<Option<Arc<Member>>> = const { RefCell::new(None) };
}

/// Runs `work`, in which any standby that is created belongs to `member`.
pub fn within<T>(member: &Arc<Member>, work: impl FnOnce() -> T) -> T {
    let outer = MEMBER.replace(Some(member.clone()));
    let result = work();
    MEMBER.set(outer);
    result
}

/// Starts to encode the node for a lagging replica. Returns whether its snapshot can be taken without a pause.
pub fn prepare_snapshot() -> bool {
    let member = MEMBER.with_borrow(Clone::clone).filter(|member| member.setup.spool.is_some());
    let Some((state, member)) = member.and_then(|member| Some((member.state()?, member))) else {
        return true;
    };
    let mut state = lock(&state);
    if state.encoder.is_none() {
        let node = state.node.clone();
        let encode = move || (node.clone(), node.encode(&member));
        state.encoder = std::thread::Builder::new().name("snapshot".into()).spawn(encode).ok();
    }
    state.encoder.as_ref().is_none_or(JoinHandle::is_finished)
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Takes the durable events that a node has replayed, as WAL entries.
pub fn take_events(node: &mut dyn Node) -> Result<Option<Bytes>, WireError> {
    let (events, mut entries, mut start) = (node.take_replayed_events(), Vec::new(), 0);
    for end in events.ends {
        let mut row = Reader::new(&events.bytes[std::mem::replace(&mut start, end as usize)..start]);
        log(&mut entries, row.varint()?, PUT);
        entries.extend_from_slice(row.rest());
    }
    Ok((!entries.is_empty()).then(|| entries.into()))
}

/// Stops the standby. Any other action would make it differ from the others.
pub fn unreadable<T>(error: impl Into<RebuildError>) -> T {
    let error = error.into();
    let message = format!(
        "its group has data that this program cannot hold: {error}\n  \
         help: run the version of the program that the group's primary runs, or a later one"
    );
    std::panic::resume_unwind(Box::new(Broken { message }))
}

impl Standby {
    fn upgrade(&self, written: &[u8]) -> Result<Upgrade, RebuildError> {
        let setup = &self.member.setup;
        Upgrade::new(written, &*setup.protocol, setup.node.position.role, &*self.member.empty_node())
    }

    fn execute(&self, state: &mut State, command: &Command) -> Result<(), RebuildError> {
        let current = match command {
            Command::Records { epoch, .. } if self.member.has(Bug::Unfenced) => *epoch,
            _ => state.epoch,
        };
        match command {
            _ if !command.follows(current, state.record) => {}
            Command::Takeover { epoch, primary, .. } => {
                state.upgrade = Arc::new(self.upgrade(&primary.catalog)?);
                (state.epoch, state.primary) = (*epoch, Some(Primary::clone(primary)));
            }
            Command::Records { last, delivered, notes, bytes, .. } => {
                let records = state.upgrade.records(bytes)?;
                if let Some(spare) = &mut state.spare {
                    replay_records(&records, &mut **spare)?;
                    spare.take_replayed_events();
                }
                state.record = *last;
                state.notes.extend(notes.iter().cloned());
                while state.events.pop_front_if(|(record, _)| *record <= *delivered).is_some() {}
                state.node.backlog.push_back((*last, records));
                state.node.catch_up(2 * bytes.len() + 1, &mut state.events)?;
            }
        }
        Ok(())
    }

    /// Completes the state of a node that has been loaded.
    fn complete(&self, header: Header) -> Result<(), RebuildError> {
        let (upgrade, state) = (self.upgrade(&header.catalog)?, &mut *lock(&self.state));
        for (record, entries) in &header.events {
            state.events.push_back((*record, upgrade.entries(entries)?.into_owned().into()));
        }
        for (record, records) in &header.backlog {
            state.node.backlog.push_back((*record, upgrade.records(records)?));
        }
        if let Some(primary) = &header.primary {
            state.upgrade = Arc::new(self.upgrade(&primary.catalog)?);
        }
        (state.epoch, state.primary, state.origin) = (header.epoch, header.primary, header.origin);
        (state.record, state.notes) = (header.record, header.notes.into_iter().collect());
        state.node.catch_up(usize::MAX, &mut state.events)?;
        Ok(())
    }
}

impl Default for Standby {
    fn default() -> Standby {
        let member = MEMBER.with_borrow(Clone::clone).expect("only a replica's part creates a standby");
        let (spare, primary, notes, events, upgrade, encoder, encoded) = Default::default();
        let (node, epoch, origin, record) = (Replayed::new(member.empty_node()), 0, 0, 0);
        let state =
            State { node, spare, epoch, primary, origin, record, notes, events, upgrade, encoder, encoded };
        let standby = Standby { member, state: Arc::new(Mutex::new(state)), is_copy: false, loading: None };
        standby.member.adopt(&standby.state, false);
        standby
    }
}

impl Clone for Standby {
    fn clone(&self) -> Standby {
        let state = lock(&self.state);
        let (primary, notes, events) = (state.primary.clone(), state.notes.clone(), state.events.clone());
        let (node, upgrade, encoded) = (state.node.clone(), state.upgrade.clone(), state.encoded.clone());
        let state =
            State { node, spare: None, primary, notes, events, upgrade, encoder: None, encoded, ..*state };
        Standby {
            member: self.member.clone(),
            state: Arc::new(Mutex::new(state)),
            is_copy: true,
            loading: None,
        }
    }
}

impl Machine for Standby {
    type Command = Option<(Req, Command)>;
    type Output = Option<(Req, Outcome)>;

    fn apply(&mut self, _slot: u64, command: &Self::Command) -> Self::Output {
        let mut state = lock(&self.state);
        self.execute(&mut state, &command.as_ref()?.1).unwrap_or_else(unreadable);
        self.member.advance(&state);
        None
    }

    fn save(&self) -> Bytes {
        whole(self.pieces())
    }

    fn pieces(&self) -> (usize, impl Pieces + use<>) {
        let (mut state, mut head) = (lock(&self.state), Vec::new());
        let header = Header {
            catalog: self.member.catalog.clone(),
            epoch: state.epoch,
            primary: state.primary.clone(),
            origin: state.origin,
            record: state.record,
            notes: state.notes.clone().into_iter().collect(),
            events: state.events.clone().into(),
            backlog: state.node.backlog.clone().into(),
        };
        header.encode(&mut head);
        let mut all = SnapshotChunks::from(head);
        let prepared = state.encoder.take().and_then(|encoder| encoder.join().ok()).map(|(_, chunks)| chunks);
        let node = prepared.or(state.encoded.take()).unwrap_or_else(|| state.node.encode(&self.member));
        if self.is_copy {
            // The original may go on while the file is read.
            let backlog = std::mem::take(&mut state.node.backlog);
            (state.node, state.encoded) = (Replayed::new(self.member.empty_node()), Some(node.clone()));
            state.node.backlog = backlog;
        }
        all.append(node);
        (all.length(), std::iter::from_fn(move || all.next_piece().unwrap_or_else(unreadable)))
    }

    fn load(image: &[u8]) -> Option<Standby> {
        Standby::default().load_rest(0, image)
    }

    /// `save` cannot reproduce the consumed bytes, so a standby writes no snapshot while it receives one.
    fn load_some(&mut self, at: usize, bytes: &[u8]) -> usize {
        let mut input = Reader::new(bytes);
        if at == 0 {
            let Ok(header) = Header::decode(&mut input) else { return 0 };
            let loader = Loader::new(Arc::new(self.upgrade(&header.catalog).unwrap_or_else(unreadable)));
            self.loading = Some((header, loader));
        }
        let mut state = lock(&self.state);
        let Some(((_, loader), node)) = self.loading.as_mut().zip(state.node.node()) else { return 0 };
        bytes.len() - input.rest().len() + loader.load(input.rest(), node).unwrap_or_else(unreadable)
    }

    fn load_rest(mut self, at: usize, rest: &[u8]) -> Option<Standby> {
        (self.load_some(at, rest) == rest.len()).then_some(())?;
        let (header, loader) = self.loading.take()?;
        loader.finish(lock(&self.state).node.node()?).unwrap_or_else(unreadable);
        self.complete(header).unwrap_or_else(unreadable);
        self.member.adopt(&self.state, true);
        Some(self)
    }
}
