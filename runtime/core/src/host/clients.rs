//! The sessions with clients, on the node's side.
//!
//! **Invariant.** A session has one slot, from its first handshake or response until [`Clients::remove`]. Every client
//! with new output is in the dirty list once, until the round's write.

use super::latency::Timing;
use super::links::SILENT;
use crate::link::stream::Stream;
use rustc_hash::FxHashMap;
use std::ops::{Index, IndexMut, Range};
use std::time::Duration;

/// How long responses are kept for a disconnected client.
const GRACE: Duration = Duration::from_secs(60);

/// A client that is connected, or was recently.
#[derive(Default)]
pub(super) struct Session {
    pub id: u64,
    pub stream: Stream,
    pub timing: Timing,
    pub link: Option<usize>,
    /// The boot id and number of the last accepted handshake.
    pub boot: Option<u64>,
    pub handshake: u64,
    /// The client sent something malformed, asked for too much, or ended its session.
    pub(crate) banned: bool,
    /// The client wants speculative responses, and its requests carry their dependencies.
    pub speculates: bool,
    /// Responses carry their dependencies, and are sent without waiting for the WAL.
    pub at_once: bool,
    /// One of the unsent responses waits for the WAL.
    pub waits: bool,
    /// The sorted numbers of the `resend` requests that the macro-step after `seen_for` steps has taken.
    seen: Vec<u64>,
    seen_for: u64,
    disconnected_at: Duration,
    /// The last frame that the client acknowledged, and when it last read or had nothing to read.
    read: (u64, Duration),
    dirty: bool,
}

impl Session {
    /// Starts a frame of requests for the macro-step that follows `steps` earlier ones.
    #[inline]
    pub(crate) fn begin_frame(&mut self, steps: u64) {
        if self.seen_for != steps {
            self.seen_for = steps;
            self.seen.clear();
        }
    }

    /// Records a `resend` request, and returns whether the macro-step already has it.
    #[inline]
    pub(crate) fn is_duplicate(&mut self, number: u64) -> bool {
        // Numbers nearly always increase.
        let is_last = self.seen.last().is_none_or(|last| *last < number);
        let found = if is_last { Err(self.seen.len()) } else { self.seen.binary_search(&number) };
        found.inspect_err(|&at| self.seen.insert(at, number)).is_ok()
    }

    pub fn disconnected(&mut self, link: usize, now: Duration) {
        if self.link == Some(link) {
            (self.link, self.disconnected_at) = (None, now);
        }
    }

    /// Records the client's progress, and returns whether it is connected and has read recently.
    pub(crate) fn keeps_reading(&mut self, now: Duration) -> bool {
        let acked = self.stream.acked_seq();
        if self.stream.overdue() == 0 || self.read.0 != acked {
            self.read = (acked, now);
        }
        self.link.is_some() && now.saturating_sub(self.read.1) < SILENT
    }

    /// Whether the client is disconnected, and cannot or did not come back.
    pub(crate) fn has_expired(&self, now: Duration) -> bool {
        self.link.is_none() && (self.banned || now.saturating_sub(self.disconnected_at) > GRACE)
    }
}

#[derive(Default)]
pub(super) struct Clients {
    slots: Vec<Option<Session>>,
    free: Vec<usize>,
    by_id: FxHashMap<u64, usize>,
    dirty: Vec<usize>,
}

impl Clients {
    pub fn slots(&self) -> Range<usize> {
        0..self.slots.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Session> {
        self.slots.iter().flatten()
    }

    #[inline]
    pub fn get(&self, slot: usize) -> Option<&Session> {
        self.slots[slot].as_ref()
    }

    #[inline]
    pub fn get_mut(&mut self, slot: usize) -> Option<&mut Session> {
        self.slots[slot].as_mut()
    }

    #[inline]
    pub fn find(&self, id: u64) -> Option<usize> {
        self.by_id.get(&id).copied()
    }

    /// The slot of a session, which is created if it is unknown.
    #[inline]
    pub fn open(&mut self, id: u64, now: Duration) -> usize {
        self.find(id).unwrap_or_else(|| self.create(id, now))
    }

    #[cold]
    fn create(&mut self, id: u64, now: Duration) -> usize {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(Session { id, disconnected_at: now, read: (0, now), ..Session::default() });
        self.by_id.insert(id, slot);
        slot
    }

    /// Forgets the sessions in these slots. The caller must drop every other reference to the slots.
    pub fn remove(&mut self, slots: &[usize]) {
        for session in slots.iter().filter_map(|&slot| self.slots[slot].take()) {
            self.by_id.remove(&session.id);
        }
        self.dirty.retain(|&slot| self.slots[slot].is_some());
        self.free.extend(slots);
    }

    #[inline]
    pub(crate) fn mark_dirty(&mut self, slot: usize) {
        if !std::mem::replace(&mut self[slot].dirty, true) {
            self.dirty.push(slot);
        }
    }

    #[inline]
    pub(crate) fn dirty_len(&self) -> usize {
        self.dirty.len()
    }

    /// The clients with new output, and their slots.
    #[inline]
    pub fn dirty(&self) -> impl Iterator<Item = (usize, &Session)> {
        self.dirty.iter().filter_map(|&slot| Some((slot, self.get(slot)?)))
    }

    #[inline]
    pub(crate) fn each_dirty(&mut self, mut visit: impl FnMut(&mut Session)) {
        for &slot in &self.dirty {
            if let Some(session) = &mut self.slots[slot] {
                visit(session);
            }
        }
    }

    /// Marks the `index`th dirty client as written, and returns its connection.
    #[inline]
    pub fn clean(&mut self, index: usize) -> Option<usize> {
        let session = self.slots[self.dirty[index]].as_mut()?;
        session.dirty = false;
        session.link
    }

    /// Ends the round's write, after [`Clients::clean`] for each dirty client.
    #[inline]
    pub(crate) fn clear_dirty(&mut self) {
        self.dirty.clear();
    }
}

impl Index<usize> for Clients {
    type Output = Session;

    #[inline]
    fn index(&self, slot: usize) -> &Session {
        self.get(slot).expect("a slot in use has a session")
    }
}

impl IndexMut<usize> for Clients {
    #[inline]
    fn index_mut(&mut self, slot: usize) -> &mut Session {
        self.get_mut(slot).expect("a slot in use has a session")
    }
}
