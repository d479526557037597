//! Where the incarnations of nodes have ended in their WALs. That decides which records are lost, so all nodes must
//! agree on it, whatever happens to any one data directory.
//!
//! A restarted node announces nothing about its WAL until its peers have accepted its data directory. An old copy looks
//! like a WAL that a crash has truncated, and a peer that believed it would roll back acknowledged writes.
//!
//! A node that learns of an end forwards it, and writes it to its own WAL. Otherwise one node might have rolled back,
//! and another never learn why, if the data directory that records the end is lost.

use super::{Breach, Speculation, about, read};
use crate::host::Config;
use crate::host::clock::Clock;
use crate::host::conn::Sock;
use crate::host::links::{LAST_BACKOFF, Link, With};
use crate::host::membership::Membership;
use crate::host::network::Network;
use crate::host::peers::Peers;
use crate::link::extent::Extent;
use crate::link::frame::{Header, Kind};
use crate::link::points::WalStatus;
use crate::wal::{Note, push_note};
use crate::wire::WireError;
use std::collections::BTreeSet;
use std::time::Duration;

/// A peer that has not checked a data directory within this time is down or unreachable.
const TRIAL: Duration = LAST_BACKOFF.saturating_mul(2);

/// The incarnation ends that a node has yet to announce or to write.
#[derive(Default)]
pub(in crate::host) struct Ends {
    /// Some peers that could refuse this node's data directory have not met it yet.
    pub(crate) on_trial: bool,
    /// The nodes with a new end. That includes this node when its trial ends, or the fencing coordinator first
    /// acknowledges it.
    pub(super) unannounced: BTreeSet<u32>,
    /// The record that holds all ends of other nodes, and whether a newer one is needed.
    noted: u64,
    pub(super) writes: bool,
    /// The position up to which the fencing coordinator has acknowledged this WAL, according to that record.
    kept: u64,
    /// The record that a snapshot waits for, or `None` for the next one. Newer ones may come faster than fsyncs.
    awaited: Option<u64>,
}

impl Ends {
    /// Whether all known ends are in the WAL up to the position `durable`.
    pub(super) fn are_durable(&self, durable: u64) -> bool {
        !self.writes && self.noted <= durable
    }
}

impl Speculation {
    /// Whether no peer may learn of this node's WAL yet.
    pub fn is_unheard(&self) -> bool {
        self.ends.on_trial || self.fencing.is_unheard()
    }

    /// Whether this node was replaced, and may not have announced that yet. Until then it drops messages that depend on
    /// its lost WAL, as if it were down, so no client may find it alive.
    pub(crate) fn hides_a_loss(&self) -> bool {
        let own = &self.known[self.me as usize];
        self.is_unheard() && own.ends.iter().any(|&(upto, _)| own.is_replaced(upto))
    }

    /// Restores from this node's WAL the ends of other nodes, and the fencing coordinator's last acknowledgement.
    pub(super) fn recall(&mut self, notes: &[(String, Vec<u8>)]) {
        for (name, statement) in notes {
            let Ok((number, reported)) = read(statement) else { continue };
            if name == self.name(self.me) {
                self.fencing.kept = self.fencing.kept.max(reported.durable);
            }
            // Nodes have other numbers after a deployment has grown or shrunk.
            let same = |node: &u32| if name.is_empty() { *node == number } else { self.name(*node) == name };
            let Some(node) = self.others().find(same) else { continue };
            // This node may have crashed before it rolled back.
            self.learn(node, reported.clone());
            self.fencing.recall(node, reported);
        }
        self.ends.writes = false;
    }

    /// The other nodes that speculate.
    fn others(&self) -> impl Iterator<Item = u32> {
        (0..self.nodes.len() as u32).filter(|&node| node != self.me && self.with(node))
    }

    /// Adds all ends to the record with this number, if they are due.
    pub(super) fn note_ends(&mut self, record: &mut Vec<u8>, number: u64) {
        if !std::mem::take(&mut self.ends.writes) {
            return;
        }
        for node in self.others() {
            let known = self.fencing.pending(node).unwrap_or(&self.known[node as usize]);
            if !known.ends.is_empty() {
                push_note(record, &Note::Ends(self.name(node).into(), about(node, known)));
            }
        }
        if self.had_other_coordinator() {
            self.ends.kept = self.fencing.kept;
            let kept = WalStatus { durable: self.fencing.kept, ..WalStatus::default() };
            push_note(record, &Note::Ends(self.name(self.me).into(), about(self.me, &kept)));
        }
        (self.ends.noted, self.requested) = (number, number);
        self.ends.awaited.get_or_insert(number);
    }

    /// Asks for a record of the fencing coordinator's last acknowledgement, if a cut by a replaced fencing coordinator
    /// may yet turn up.
    pub(super) fn note_kept(&mut self, changed: u64) {
        self.ends.writes |= self.ends.kept < self.fencing.kept.min(changed) && self.had_other_coordinator();
    }

    /// Whether the WAL still holds all ends when a snapshot replaces the records up to `record`.
    pub(super) fn keeps_ends_after(&mut self, record: u64, durable: u64) -> bool {
        let any = self.others().any(|node| !self.known[node as usize].ends.is_empty());
        self.ends.writes |= any && self.ends.noted <= record;
        if self.ends.awaited.is_some_and(|note| note <= record) {
            self.ends.awaited = (!self.ends.writes).then_some(self.ends.noted);
        }
        self.ends.are_durable(durable)
            || self.ends.awaited.is_some_and(|note| record < note && note <= durable)
    }

    /// Queues this node's WAL position, and all known ends, on a peer's connection.
    pub(crate) fn send_positions<S: Sock>(&self, link: &mut Link<S>, durable: u64) {
        let With::Node(peer) = link.with() else { return };
        if !self.with(peer) {
            return;
        }
        link.conn.push(Header::side(Kind::Durable), &self.position(durable, true));
        for node in self.others() {
            let known = &self.known[node as usize];
            if !known.ends.is_empty() {
                link.conn.push(Header::side(Kind::Durable), &about(node, known));
            }
        }
        if self.fencing.other() == Some(peer) && !self.ends.on_trial {
            link.conn.push(Header::side(Kind::Report), &self.report(true));
        }
    }

    /// Handles a peer's statement about a WAL, which is usually its own.
    pub(crate) fn on_position(
        &mut self,
        from: u32,
        payload: &[u8],
        config: &Config,
        members: &Membership,
        peers: &mut Peers,
    ) -> Result<(), WireError> {
        let (node, reported) = read(payload)?;
        if node as usize >= self.nodes.len() {
            return Err(WireError::Invalid("a node that there is not"));
        }
        // Other nodes may have accepted a data directory that this node would refuse.
        let last = peers.last_incarnation(node, members.directory());
        let refused = last.filter(|_| !reported.ends.is_empty()).is_some_and(|last_known| {
            let began = Extent::of(&reported.ends);
            let since = if reported.incarnation == last_known.incarnation { reported.durable } else { 0 };
            Extent { record: began.record.max(since), ..began }.lacks(last_known.durable)
        });
        if refused || node == self.me && self.breaks(Breach::IgnoreFencing) && !reported.ends.is_empty() {
            return Ok(());
        }
        if node != self.me {
            self.learn(node, reported);
            self.remember_position(node, peers);
        } else if config.extent != Extent::default() && self.is_refuted(&reported) {
            self.refute(from, peers[from].boot, &reported);
        } else if self.fencing.own(self.known[node as usize].clone(), &reported) {
            // The only news about a node's own WAL is whether other nodes may depend on it.
            self.ends.unannounced.insert(node);
        }
        Ok(())
    }

    /// Requires every later data directory of `node` to hold the records that it has reported as durable.
    pub(crate) fn remember_position(&self, node: u32, peers: &mut Peers) {
        let Some(peer) = peers.get_mut(node) else { return };
        let (known, last_known) = (&self.known[node as usize], &mut peer.last_known);
        if known.incarnation == last_known.incarnation {
            last_known.durable.record = last_known.durable.record.max(known.durable);
        }
    }

    /// Ends this node's trial if that is due, and sends new ends to all speculating peers.
    pub(crate) fn announce_ends<S: Sock>(
        &mut self,
        durable: u64,
        members: &Membership,
        clock: &Clock,
        net: &mut Network<S>,
    ) {
        let timed_out = || clock.now() >= clock.resumed_at() + TRIAL && !members.may_be_misconfigured();
        if self.ends.on_trial && (members.has_met_all() || timed_out()) {
            self.ends.on_trial = false;
            self.ends.unannounced.insert(self.me);
            if let Some(coordinator) = self.fencing.other() {
                net.notify(coordinator, Kind::Report, &self.report(true));
            }
        }
        while let Some(node) = self.ends.unannounced.pop_first() {
            let own = node == self.me;
            let statement =
                if own { self.position(durable, true) } else { about(node, &self.known[node as usize]) };
            self.others().for_each(|peer| _ = net.notify(peer, Kind::Durable, &statement));
            // Responses to speculating clients have waited for this announcement.
            for slot in net.clients.slots() {
                if own && net.clients.get(slot).is_some() {
                    net.clients.mark_dirty(slot);
                }
            }
        }
    }
}
