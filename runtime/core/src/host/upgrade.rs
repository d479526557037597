//! A node's part in an upgrade with [additions](crate::link::additions).
//!
//! **Invariant.** A node takes a request that the old version cannot read only once every node of its shard, and every
//! standby, was last seen with another version. From then on the additions are *in use*: the node tells its peers, and
//! all of them refuse the old version.
//!
//! A stream always has its sender's tags, because its frames may go to a later incarnation of the receiver. If
//! additions have shifted the tags of old messages, the receiver translates them.

use super::connect::End;
use super::links::Link;
use super::membership::Membership;
use super::peers::Peers;
use super::{Config, Environment, Host};
use crate::link::additions::{Additions, with, without};
use crate::link::frame::{Header, Kind};
use crate::link::hello::{Dialler, Refusal};
use crate::link::version::Version;
use crate::wire::{Reader, WireError, put_varint};
use std::collections::BTreeMap;
use std::time::Duration;

/// The kind of the response to a request that the node does not take yet.
pub(super) const NOT_TAKEN: u8 = 3;

/// The flags in the first byte of an `Upgrade` frame. The sender's inserted tags follow, if the receiver is older.
const STANDBYS_UPGRADED: u8 = 1;
const IN_USE: u8 = 2;

#[derive(Default)]
pub(super) struct Upgrade {
    /// By peer: its fingerprint, if its handshake had one, and whether it and its standbys have the additions.
    peers: BTreeMap<u32, (Option<u64>, bool)>,
    /// For each peer whose tags differ: those that it has inserted, and those that this node has.
    shifts: BTreeMap<u32, [Vec<u16>; 2]>,
    /// This node's flags, and those that its peers have been sent.
    flags: u8,
    announced: u8,
}

impl Upgrade {
    /// Whether new requests are taken without a check.
    #[inline]
    pub fn is_in_use(&self) -> bool {
        self.flags & IN_USE != 0
    }

    /// Whether the node may take a new request. If so, the additions are in use.
    #[cold]
    pub fn begin_use(&mut self, peers: &Peers, members: &Membership) -> bool {
        let is_upgraded = |peer: u32| self.peers.get(&peer).is_some_and(|&(_, is_upgraded)| is_upgraded);
        let mut others = peers.numbers().filter(|&peer| members.is_peer(peer) && !members.is_absent(peer));
        if self.flags & STANDBYS_UPGRADED != 0 && others.all(is_upgraded) {
            self.flags |= IN_USE;
        }
        self.is_in_use()
    }

    /// Whether the messages of any peer must be [translated](Upgrade::translate).
    #[inline]
    pub fn has_shifts(&self) -> bool {
        !self.shifts.is_empty()
    }

    /// A peer's messages with this node's tags, unless they have those already.
    #[cold]
    pub fn translate(
        &self,
        peer: u32,
        messages: &[u8],
        config: &Config,
    ) -> Result<Option<Vec<u8>>, WireError> {
        let Some([theirs, ours]) = self.shifts.get(&peer) else { return Ok(None) };
        let (mut input, mut out) = (Reader::new(messages), Vec::with_capacity(messages.len()));
        while !input.is_empty() {
            let sent = u16::try_from(input.varint()?).unwrap_or(u16::MAX);
            let (tag, row) = (with(ours, without(theirs, sent)), input.rest());
            let columns = config.messages.get(&tag).filter(|_| !theirs.contains(&sent));
            columns
                .ok_or(WireError::UnknownTag(sent))?
                .iter()
                .try_for_each(|column| column.skip(&mut input))?;
            put_varint(tag.into(), &mut out);
            out.extend_from_slice(&row[..row.len() - input.rest().len()]);
        }
        Ok(Some(out))
    }

    /// Handles a peer's `Upgrade` frame.
    #[cold]
    pub fn on_notice(&mut self, peer: u32, payload: &[u8], config: &Config) -> Result<(), End> {
        let Some((&flags, (tags, []))) =
            payload.split_first().map(|(flags, tags)| (flags, tags.as_chunks::<2>()))
        else {
            return Err(End::Malformed("malformed upgrade notice".into()));
        };
        if !tags.is_empty() {
            self.shifts.entry(peer).or_default()[0] =
                tags.iter().map(|tag| u16::from_le_bytes(*tag)).collect();
        }
        // The flags of another version concern other additions.
        if let Some((fingerprint, is_upgraded)) = self.peers.get_mut(&peer)
            && *fingerprint == Some(config.version.fingerprint)
        {
            *is_upgraded = flags & STANDBYS_UPGRADED != 0;
            self.flags |= flags & IN_USE;
        }
        Ok(())
    }
}

impl<O: Environment> Host<O> {
    /// This node's additions, if the program with this fingerprint lacks them.
    fn missing_at(&self, fingerprint: Option<u64>) -> Option<&Additions> {
        self.config.added.as_ref().filter(|added| added.is_older(fingerprint))
    }

    /// The version in this node's `Hello`, or the one that it compares with the `Hello` of another fingerprint.
    pub(super) fn version_for(&self, fingerprint: Option<u64>) -> Version {
        let (own, me) = (&self.config.version, Dialler::Node(self.config.me));
        self.missing_at(fingerprint).map_or_else(|| own.clone(), |added| added.announced(own, me))
    }

    /// Refuses an older peer if additions are in use, or if its release cannot translate tags.
    pub(super) fn admit_version(&self, fingerprint: Option<u64>) -> Result<(), Refusal> {
        match self.missing_at(fingerprint) {
            Some(added)
                if self.upgrade.is_in_use() || fingerprint.is_none() && !added.inserted().is_empty() =>
            {
                Err(Refusal::Message { name: added.name() })
            }
            _ => Ok(()),
        }
    }

    /// Records a peer's completed handshake. It has a fingerprint only during an upgrade.
    pub(super) fn met_version(&mut self, link: &mut Link<O::Sock>, peer: u32, fingerprint: Option<u64>) {
        let missing = self.missing_at(fingerprint).map(|added| added.inserted().to_vec());
        let is_later = missing.is_none() && fingerprint != Some(self.config.version.fingerprint);
        self.upgrade.peers.insert(peer, (fingerprint, is_later));
        self.upgrade.shifts.remove(&peer);
        if let Some(ours) = missing.filter(|ours| !ours.is_empty()) {
            self.upgrade.shifts.insert(peer, [Vec::new(), ours]);
        }
        if fingerprint.is_some() {
            link.conn.push(Header::side(Kind::Upgrade), &self.notice(fingerprint));
        }
    }

    fn notice(&self, fingerprint: Option<u64>) -> Vec<u8> {
        let flags = if self.config.added.is_some() { self.upgrade.flags } else { STANDBYS_UPGRADED };
        let tags = self.missing_at(fingerprint).map_or(&[][..], Additions::inserted);
        [flags].into_iter().chain(tags.iter().flat_map(|tag| tag.to_le_bytes())).collect()
    }

    /// Looks at the standbys' versions, and tells the peers of any change.
    pub(super) fn review_upgrade(&mut self, now: Duration) {
        let Some(added) = &self.config.added else { return };
        let is_behind = self.outside.replica_versions().into_iter().any(|version| added.is_older(version));
        let flags = (self.upgrade.flags & IN_USE) | if is_behind { 0 } else { STANDBYS_UPGRADED };
        self.upgrade.flags = flags;
        if std::mem::replace(&mut self.upgrade.announced, flags) == flags {
            return;
        }
        for (peer, (fingerprint, _)) in self.upgrade.peers.clone() {
            if self.admit_version(fingerprint).is_err() {
                self.disconnect(peer, now);
            } else if fingerprint.is_some() {
                let notice = self.notice(fingerprint);
                self.net.notify(peer, Kind::Upgrade, &notice);
            }
        }
    }

    /// Tells a client that these requests, given by number and tag, were not taken.
    #[cold]
    pub(super) fn decline(&mut self, slot: usize, requests: &[(u64, u16)]) {
        let (client, pressed) = (&mut self.net.clients[slot], self.backpressure.has_backpressure());
        if client.at_once {
            self.counters.frames_out += client.stream.headed(&self.steps.head, pressed);
        }
        for (number, tag) in requests {
            let response = [&number.to_le_bytes()[..], &tag.to_le_bytes(), &[NOT_TAKEN], &[0; 4]].concat();
            self.counters.frames_out +=
                client.stream.put(Kind::Replies, &response, self.config.limits.frame_bytes, pressed);
        }
        client.waits = true;
        self.net.clients.mark_dirty(slot);
    }
}
