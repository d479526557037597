//! Where the incarnations of nodes have ended. That decides what is lost, so all have to agree on it, whatever becomes of any one folder.
//!
//! A node that starts says nothing of its log until the others have accepted its folder: an old copy looks like one that a crash has cut short,
//! and whoever believed it would give up what clients were told. Who hears of an end passes it on, and writes it into its own log: else one
//! node might have gone back, and another never hear why, when the folder that says so is lost.

use super::arbiter::{Breach, read};
use super::links::LAST_BACKOFF;
use super::speculate::{Speculation, about};
use super::{Host, Link, Outside, With};
use crate::log::{Note, push_note};
use crate::session::extent::Extent;
use crate::session::frame::{Header, Kind};
use crate::session::points::Known;
use crate::wire::WireError;
use std::collections::BTreeSet;
use std::time::Duration;

/// Nodes that have not judged a folder after so long are down, or out of reach.
const TRIAL: Duration = LAST_BACKOFF.saturating_mul(2);

/// What a node has yet to say and to write of ends.
#[derive(Default)]
pub(super) struct Ends {
    /// Some that could refuse this node's folder have not met it.
    pub on_trial: bool,
    /// Nodes of which there is a new end to tell: this one itself when its trial is over, or the arbiter has first vouched for it.
    pub untold: BTreeSet<u32>,
    /// The record that holds all ends of others; whether there has to be a newer one.
    noted: u64,
    pub writes: bool,
    /// How far that record says that this log was vouched for.
    kept: u64,
    /// The note that an image waits for; `None`: the next one. Newer ones may come faster than they get stable.
    awaited: Option<u64>,
}

impl Ends {
    /// Whether all that is known of them is in a log that is stable so far.
    pub fn are_stable(&self, stable: u64) -> bool {
        !self.writes && self.noted <= stable
    }
}

impl Speculation {
    /// Whether nobody may hear of this node's log yet.
    pub fn is_unheard(&self) -> bool {
        self.ends.on_trial || self.arbiter.is_unheard()
    }

    /// Whether this node was replaced, and may have yet to say so. Till then it drops the messages of those who rest on its lost log, as one
    /// that is down, so no client may find it alive.
    pub fn hides_a_loss(&self) -> bool {
        let own = &self.known[self.me as usize];
        self.is_unheard() && own.ends.iter().any(|&(upto, _)| own.is_replaced(upto))
    }

    /// Takes over what this node's log says of the ends of others, and how far it was vouched for.
    pub fn recall(&mut self, notes: &[(String, Vec<u8>)], names: &[String]) {
        for (name, said) in notes {
            let Ok((number, said)) = read(said) else { continue };
            if *name == names[self.me as usize] {
                self.arbiter.kept = self.arbiter.kept.max(said.stable);
            }
            // Nodes have other numbers when a deployment has grown or shrunk.
            let same =
                |node: &u32| if name.is_empty() { *node == number } else { names[*node as usize] == *name };
            let Some(node) = self.others().find(same) else { continue };
            // It may have died before it went back itself.
            self.learn(node, said.clone());
            self.arbiter.recall(node, said);
        }
        self.ends.writes = false;
    }

    /// The other nodes that take part.
    fn others(&self) -> impl Iterator<Item = u32> {
        (0..self.nodes.len() as u32).filter(|&node| node != self.me && self.with(node))
    }

    /// Adds all ends to the record with this number, if they are due.
    pub fn note_ends(&mut self, record: &mut Vec<u8>, number: u64, names: &[String]) {
        if !std::mem::take(&mut self.ends.writes) {
            return;
        }
        for node in self.others() {
            let known = self.arbiter.pending(node).unwrap_or(&self.known[node as usize]);
            if !known.ends.is_empty() {
                push_note(record, &Note::Ends(names[node as usize].clone(), about(node, known)));
            }
        }
        if self.had_other_arbiter() {
            self.ends.kept = self.arbiter.kept;
            let kept = Known { stable: self.arbiter.kept, ..Known::default() };
            push_note(record, &Note::Ends(names[self.me as usize].clone(), about(self.me, &kept)));
        }
        (self.ends.noted, self.wanted) = (number, number);
        self.ends.awaited.get_or_insert(number);
    }

    /// From time to time: has the log say how far its changes are vouched for, where a cut of a replaced arbiter may yet turn up.
    pub fn note_kept(&mut self, changed: u64) {
        self.ends.writes |= self.ends.kept < self.arbiter.kept.min(changed) && self.had_other_arbiter();
    }

    /// Whether the log still has all ends when the records up to one are gone.
    pub fn outlives(&mut self, record: u64, stable: u64) -> bool {
        let any = self.others().any(|node| !self.known[node as usize].ends.is_empty());
        self.ends.writes |= any && self.ends.noted <= record;
        if self.ends.awaited.is_some_and(|note| note <= record) {
            self.ends.awaited = (!self.ends.writes).then_some(self.ends.noted);
        }
        self.ends.are_stable(stable) || self.ends.awaited.is_some_and(|note| record < note && note <= stable)
    }
}

impl<O: Outside> Host<O> {
    /// Tells a node that has just been met how this one's log stands, and which ends it knows.
    pub(super) fn introduce_log(&self, link: &mut Link<O::Sock>) {
        let (With::Node(peer), Some(speculation)) = (link.with, &self.speculation) else { return };
        if !speculation.with(peer) {
            return;
        }
        link.conn.push(Header::side(Kind::Stable), &speculation.say(self.stable, true));
        for node in speculation.others() {
            let known = &speculation.known[node as usize];
            if !known.ends.is_empty() {
                link.conn.push(Header::side(Kind::Stable), &about(node, known));
            }
        }
        if speculation.arbiter.other() == Some(peer) && !speculation.ends.on_trial {
            link.conn.push(Header::side(Kind::Report), &speculation.report(true));
        }
    }

    /// Takes in what another node says of a log, mostly its own.
    pub(super) fn hear_log(&mut self, from: u32, said: &[u8]) -> Result<(), WireError> {
        let (node, said) = read(said)?;
        if node as usize >= self.peers.len() {
            return Err(WireError::Invalid("a node that there is not"));
        }
        // Others may have taken a folder that this node would refuse.
        let refused = self.last_met(node).filter(|_| !said.ends.is_empty()).is_some_and(|life| {
            let began = Extent::of(&said.ends);
            let since = if said.incarnation == life.incarnation { said.stable } else { 0 };
            Extent { record: began.record.max(since), ..began }.lacks(life.stable)
        });
        let Some(speculation) = self.speculation.as_mut().filter(|_| !refused) else { return Ok(()) };
        if node == speculation.me && speculation.breaks(Breach::Stale) && !said.ends.is_empty() {
            return Ok(());
        }
        if node != speculation.me {
            speculation.learn(node, said);
            self.remember_stable(node);
        } else if self.config.extent != Extent::default() && speculation.is_refuted(&said) {
            self.refute(from, &said);
        } else if speculation.arbiter.own(speculation.known[node as usize].clone(), &said) {
            // Nobody knows more of its own, but whether others count on it.
            speculation.ends.untold.insert(node);
        }
        Ok(())
    }

    /// A folder of this node will have to have all that was heard to be stable.
    pub(super) fn remember_stable(&mut self, node: u32) {
        let Some(speculation) = &self.speculation else { return };
        let (known, life) = (&speculation.known[node as usize], &mut self.peers[node as usize].life);
        if known.incarnation == life.incarnation {
            life.stable.record = life.stable.record.max(known.stable);
        }
    }

    /// Tells all nodes that speculate of ends that are new.
    pub(super) fn tell_ends(&mut self, now: Duration) {
        let judged = self.ready || now >= self.began_at.max(self.awake_at) + TRIAL && !self.is_odd_one_out();
        let Some(speculation) = &mut self.speculation else { return };
        if speculation.ends.on_trial && judged {
            speculation.ends.on_trial = false;
            speculation.ends.untold.insert(speculation.me);
            if let Some(arbiter) = speculation.arbiter.other() {
                let report = speculation.report(true);
                self.tell_node(arbiter as usize, Kind::Report, &report);
            }
        }
        while let Some(speculation) = &mut self.speculation
            && let Some(node) = speculation.ends.untold.pop_first()
        {
            let own = node == speculation.me;
            let said = match own {
                true => speculation.say(self.stable, true),
                false => about(node, &speculation.known[node as usize]),
            };
            for peer in speculation.others().collect::<Vec<_>>() {
                self.tell_node(peer as usize, Kind::Stable, &said);
            }
            // Answers to those that speculate have waited for it.
            for slot in 0..self.clients.len() {
                if own && self.clients[slot].is_some() {
                    self.client_dirty(slot);
                }
            }
        }
    }
}
