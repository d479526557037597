//! Finds the primary of a replicated node, by dialling its replicas in turn.
//!
//! A standby refuses the handshake, and names the primary if it hears from one. A replica that is silent, as when it is
//! paused or partitioned, is avoided for a while, because each attempt to reach it takes a timeout.

use super::directory::Directory;
use crate::node::NodeIndex;
use crate::replica::{SLOTS, Slots};
use std::time::Duration;

/// A primary sends a heartbeat about three times as often.
pub(crate) const SILENT_PRIMARY: Duration = Duration::from_millis(300);
/// The first timeout for a handshake. Standbys may name a failed primary for as long.
const HANDSHAKE: Duration = Duration::from_millis(200);
/// How long a silent replica is dialled only if a standby names it.
const AVOID: Duration = Duration::from_secs(2);

/// The search for one node's primary.
#[derive(Clone, Debug, Default)]
pub(crate) struct Search {
    /// The member slots in the deployment file.
    slots: Slots,
    /// The slot that was dialled last, and the one to dial next if there is a reason for that.
    last: u8,
    hint: Option<u8>,
    /// By slot: when it last timed out.
    silent_at: [Option<Duration>; SLOTS as usize],
    /// Since the primary was last reached.
    attempts: u32,
    timeouts: u32,
}

impl Search {
    /// `None` for a node without replicas.
    pub fn new(slots: Option<&Slots>) -> Option<Box<Search>> {
        let slots = *slots.filter(|slots| !slots.is_empty())?;
        Some(Box::new(Search { slots, last: SLOTS - 1, ..Search::default() }))
    }

    /// A search that starts with the replica that this one dialled last.
    pub fn another(&self) -> Box<Search> {
        let mut search = self.clone();
        search.found();
        Box::new(search)
    }

    /// The replica of `node` to dial now.
    pub fn next(&mut self, node: u32, directory: &Directory, now: Duration) -> NodeIndex {
        let slots = directory.replicas(NodeIndex(node), self.slots);
        let was_silent =
            |slot: u8, within| self.silent_at[usize::from(slot)].is_some_and(|at| now < at + within);
        let turn = (1..=SLOTS).map(|step| (self.last + step) % SLOTS).filter(|&slot| slots.contains(slot));
        let hint = self.hint.filter(|&slot| slots.contains(slot) && !was_silent(slot, HANDSHAKE));
        let next =
            hint.or_else(|| turn.clone().find(|&slot| !was_silent(slot, AVOID))).or(turn.clone().next());
        (self.last, self.hint, self.attempts) = (next.unwrap_or(0), None, self.attempts.saturating_add(1));
        NodeIndex(node).replica(self.last)
    }

    /// The last replica is the primary.
    pub fn found(&mut self) {
        *self = Search { slots: self.slots, last: self.last, hint: Some(self.last), ..Search::default() };
    }

    /// The last replica is a standby.
    pub fn referred(&mut self, primary: Option<u8>) {
        self.hint = primary;
    }

    /// The last replica has timed out.
    pub fn silent(&mut self, now: Duration) {
        (self.silent_at[usize::from(self.last)], self.hint) = (Some(now), None);
        self.timeouts = self.timeouts.saturating_add(1);
    }

    /// The timeout for a handshake. It grows, since the network may be slow.
    pub fn timeout(&self) -> Duration {
        HANDSHAKE * (1 << (self.timeouts / 3).min(4))
    }

    /// The delay before the next attempt: short for as long as a failover takes.
    pub fn pause(&self) -> Duration {
        Duration::from_millis(if self.attempts < 100 { self.attempts.min(15).into() } else { 100 })
    }
}
