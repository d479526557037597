//! Detects that the `replicated` state machines of a role have diverged.
//!
//! The instances send each other points of their [histories](History), and the number of their *opponents*: the
//! instances whose points contradict their own. A replica
//! - serves as long as each of its opponents has more opponents than it has;
//! - has *diverged* once its opponents are a majority. It then runs no more ticks, and discards messages, until it is
//!   replaced;
//! - is otherwise *in dispute*, and refuses clients. It still ticks, so that another replica can catch up and decide.

use super::{Environment, Host};
use crate::data::Data;
use crate::machine::History;
use std::collections::BTreeMap;
use std::time::Duration;

/// A report is a heartbeat whose payload is this prefix and a [`Report`].
const PREFIX: &[u8] = b"histories";

/// The number of the sender's opponents, and the range and some points of each of its histories.
type Report = (u64, Vec<((u64, u64), Vec<(u64, u64)>)>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Standing {
    #[default]
    Sound,
    Disputed,
    Diverged,
}

/// What is known of another instance.
#[derive(Default)]
struct Other {
    boot: Option<u64>,
    ranges: Vec<(u64, u64)>,
    opponents: u64,
    /// The index of a state machine, and a range of slots in which the two differ.
    contradiction: Option<(usize, (u64, u64))>,
}

#[derive(Default)]
pub(super) struct Replicas {
    others: BTreeMap<u32, Other>,
    standing: Standing,
    opponents: u64,
}

impl Replicas {
    pub fn new(has_diverged: bool) -> Replicas {
        Replicas {
            standing: if has_diverged { Standing::Diverged } else { Standing::Sound },
            ..Replicas::default()
        }
    }

    #[inline]
    pub fn is_sound(&self) -> bool {
        self.standing == Standing::Sound
    }

    #[inline]
    pub fn has_diverged(&self) -> bool {
        self.standing == Standing::Diverged
    }
}

impl<O: Environment> Host<O> {
    /// The other members that run the same state machines as this node.
    fn other_replicas(&self) -> impl Iterator<Item = u32> {
        let roles = &self.config.roles;
        self.peers().map(|peer| peer.0).filter(move |&peer| {
            roles[peer as usize] == roles[self.config.me as usize]
                && peer.abs_diff(self.config.me).is_multiple_of(self.config.partitions)
                && !self.members.is_absent(peer)
        })
    }

    fn histories(&self) -> Vec<&History> {
        // A speculating node may still roll its state machine back.
        if self.replicas.has_diverged() || self.speculation.is_some() {
            Vec::new()
        } else {
            self.node.histories()
        }
    }

    /// The heartbeat payload for a peer, if it is another replica.
    pub(super) fn history_report(&self, peer: u32) -> Option<Vec<u8>> {
        let histories = self.other_replicas().any(|other| other == peer).then(|| self.histories())?;
        if histories.is_empty() && self.replicas.is_sound() {
            return None;
        }
        let theirs = |at: usize| self.replicas.others.get(&peer)?.ranges.get(at).copied();
        let entry =
            |(at, own): (usize, &History)| (own.range(), own.points(theirs(at).unwrap_or(own.range())));
        let report: Report =
            (self.replicas.opponents, histories.into_iter().enumerate().map(entry).collect());
        let mut payload = PREFIX.to_vec();
        report.encode(&mut payload);
        Some(payload)
    }

    /// Compares histories, if a heartbeat's payload is a report.
    pub(super) fn on_history_report(&mut self, peer: u32, payload: &[u8], now: Duration) {
        let Some(Ok((opponents, theirs))) = payload.strip_prefix(PREFIX).map(Report::decode_all) else {
            return;
        };
        let (own, boot) = (self.histories(), self.net.peers[peer].boot);
        let before = self.replicas.others.get(&peer).filter(|other| other.boot == boot);
        let is_covered = |&(at, (_, end)): &(usize, (u64, u64))| {
            own.get(at)
                .zip(theirs.get(at))
                .is_some_and(|(own, (theirs, _))| own.range().0.max(theirs.0) < end)
        };
        let contradiction = before.and_then(|other| other.contradiction).filter(is_covered).or_else(|| {
            // Versions with different numbers of state machines cannot match them up.
            let mut pairs = own.iter().zip(&theirs).enumerate().filter(|_| own.len() == theirs.len());
            pairs.find_map(|(at, (own, (_, points)))| Some((at, own.contradiction(points)?)))
        });
        if before.is_none_or(|other| (other.contradiction, other.opponents) != (contradiction, opponents)) {
            (self.housekeeping_at, self.gossip_at) = (now, now);
        }
        let ranges = theirs.into_iter().map(|(range, _)| range).collect();
        self.replicas.others.insert(peer, Other { boot, ranges, opponents, contradiction });
    }

    fn opponents(&self) -> impl Iterator<Item = (u32, &Other)> {
        let known = self.other_replicas().filter_map(|peer| Some((peer, self.replicas.others.get(&peer)?)));
        known.filter(|(_, other)| other.contradiction.is_some())
    }

    /// Decides whether this replica may serve.
    pub(super) fn review_replicas(&mut self, now: Duration) {
        if self.replicas.others.is_empty() || self.replicas.has_diverged() {
            return;
        }
        let count = self.opponents().count();
        let standing = match self.opponents().all(|(_, other)| other.opponents > count as u64) {
            _ if 2 * count > self.other_replicas().count() + 1 => Standing::Diverged,
            true => Standing::Sound,
            false => Standing::Disputed,
        };
        self.replicas.opponents = count as u64;
        if std::mem::replace(&mut self.replicas.standing, standing) == standing {
            return;
        }
        if let Some(alarm) = self.divergence_alarm() {
            tracing::error!(node = %self.config.name(), "{alarm}");
            self.close_clients(now);
        }
        if standing == Standing::Diverged {
            self.outside.diverged();
        }
    }

    /// Why this replica refuses clients, if it does.
    pub fn divergence_alarm(&self) -> Option<String> {
        let describe = |(peer, other): (u32, &Other)| {
            let (_, (first, end)) = other.contradiction?;
            Some(format!("{} (slots {first} to {})", self.config.name_of(peer), end - 1))
        };
        let opponents = Vec::from_iter(self.opponents().filter_map(describe)).join(", ");
        let causes = "look for an old copy of a data directory, a state machine that is not deterministic, or \
                      programs that differ";
        match self.replicas.standing {
            Standing::Sound => None,
            Standing::Disputed => Some(format!(
                "it does not respond, because its state machine has diverged from that of {opponents}; {causes}. \
                 Start the other replicas, so that a majority decides, or `anabranch replace` the wrong one"
            )),
            Standing::Diverged => Some(format!(
                "it does not respond, because its state machine has diverged from those of the majority; {causes}. \
                 Then stop it, and run `anabranch replace`"
            )),
        }
    }
}
