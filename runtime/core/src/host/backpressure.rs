//! Backpressure: when a node stops taking requests, and when it evicts a slow peer.
//!
//! Messages between nodes are always accepted, so a cycle of messages cannot deadlock. Only the source is throttled: a
//! node whose peer or disk is slow is *pressed*, and says so in its frames. While any node is pressed, no node takes
//! requests.
//!
//! **Invariant.** Backpressure lasts only while waiting helps. These delay no request:
//! - a peer or disk that has made no progress for [`PROGRESS_TIMEOUT`], or has not caught up after [`CATCH_UP`];
//! - a peer that has not been heard for a while;
//! - a minority of a voting role, for more than a tenth of the time. By catching up between pauses, it would otherwise
//!   set the pace of all nodes.
//!
//! If too much is queued for such a peer, it is evicted: the queue is dropped, and that incarnation is refused from then
//! on. To the protocol this is a crash of the peer. A single long message does not count as falling behind.

use super::conn::Sock;
use super::links::LAST_BACKOFF;
use super::membership::Membership;
use super::network::Network;
use super::shard::{ByNode, Shard};
use super::{Config, Limits};
use std::time::Duration;

/// A peer or disk that makes no progress for this long no longer delays requests.
pub const PROGRESS_TIMEOUT: Duration = Duration::from_millis(500);
/// Nor does one whose backlog stays large for this long: it is slower than the rest of the system.
const CATCH_UP: Duration = Duration::from_secs(5);
/// How long a peer that has lagged is not waited for. Otherwise each of its incarnations would delay all nodes.
const PENALTY: Duration = Duration::from_secs(60);
/// A dispensable peer is waited for during one part in this many of the time, and for [`PROGRESS_TIMEOUT`] at a stretch.
const WAIT_SHARE: u32 = 10;

/// The progress of a peer or of the disk.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// The last time that it advanced, or had nothing to do.
    advanced_at: Duration,
    /// The last time that its backlog was small.
    backlog_small_at: Duration,
}

impl Progress {
    #[inline]
    fn at(now: Duration) -> Progress {
        Progress { advanced_at: now, backlog_small_at: now }
    }

    #[inline]
    fn waiting_helps(&self, now: Duration) -> bool {
        now.saturating_sub(self.advanced_at) < PROGRESS_TIMEOUT
            && now.saturating_sub(self.backlog_small_at) < CATCH_UP
    }
}

#[derive(Default)]
struct Receiver {
    /// The peer says that it is pressed.
    pressed: bool,
    /// The last frame that the peer has acknowledged.
    acked: u64,
    progress: Progress,
    /// When a connection last ended with a large backlog, or the peer was last waited for too often.
    lagged_at: Option<Duration>,
    /// Since when this dispensable peer is waited for, as far as `repaid_at` does not include that yet.
    waited_since: Option<Duration>,
    /// When the peer will have made up for the waiting: see [`WAIT_SHARE`].
    repaid_at: Duration,
}

impl Receiver {
    fn has_lagged(&self, now: Duration) -> bool {
        self.lagged_at.is_some_and(|at| now < at + PENALTY)
    }
}

/// What backpressure reads of the host.
pub(super) struct Cluster<'a, S> {
    pub config: &'a Config,
    pub net: &'a Network<S>,
    pub members: &'a Membership,
}

impl<S: Sock> Cluster<'_, S> {
    /// The present nodes of a peer's role.
    fn role_of(&self, peer: u32) -> impl Iterator<Item = u32> + Clone {
        let roles = &self.config.roles;
        let same = move |other: &u32| roles[*other as usize] == roles[peer as usize];
        self.config.shard.numbers().filter(same).filter(|&other| !self.members.is_absent(other))
    }

    fn votes(&self, peer: u32) -> bool {
        self.config.votes[usize::from(self.config.roles[peer as usize])]
    }

    /// Whether most nodes of a peer's role, and more than one, are far behind. This node then exits instead of evicting
    /// them: its crash accounts for the dropped messages as well, and one bad network link must not stop a majority.
    pub(crate) fn most_are_behind(&self, peer: u32) -> bool {
        let is_behind = |other: &u32| {
            let other = &self.net.peers[*other];
            other.is_evicted() || other.stream.overdue() > self.config.limits.queue_bytes / 2
        };
        let behind = self.role_of(peer).filter(is_behind).count();
        behind > 1 && 2 * behind > self.role_of(peer).count()
    }
}

pub(super) struct Backpressure {
    pressed: bool,
    /// The disk or the journal is behind, so this node takes no requests, whatever other nodes do.
    behind: bool,
    disk: Progress,
    receivers: ByNode<Receiver>,
}

impl Backpressure {
    pub fn new(shard: Shard, now: Duration) -> Backpressure {
        let receivers = ByNode::new(shard, |_| Receiver::default());
        Backpressure { pressed: false, behind: false, disk: Progress::at(now), receivers }
    }

    #[inline]
    pub fn has_backpressure(&self) -> bool {
        self.pressed
    }

    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.behind
    }

    /// Records the header of a peer's frame.
    #[inline]
    pub fn heard(&mut self, peer: u32, pressed: bool, acked: u64, now: Duration) {
        let receiver = &mut self.receivers[peer];
        receiver.pressed = pressed;
        if acked > receiver.acked {
            (receiver.acked, receiver.progress.advanced_at) = (acked, now);
        }
    }

    /// Records that a new incarnation of the peer starts its session.
    pub fn restarted(&mut self, peer: u32) {
        self.receivers[peer].acked = 0;
    }

    pub fn connected(&mut self, peer: u32, now: Duration) {
        let receiver = &mut self.receivers[peer];
        (receiver.pressed, receiver.progress) = (false, Progress::at(now));
    }

    pub fn disconnected(&mut self, peer: u32) {
        self.receivers[peer].pressed = false;
    }

    /// Records that a connection ended with a large backlog.
    pub fn lagged(&mut self, peer: u32, now: Duration) {
        self.receivers[peer].lagged_at = Some(now);
    }

    #[inline]
    pub(crate) fn disk_advanced(&mut self, now: Duration) {
        self.disk.advanced_at = now;
    }

    /// Excuses the peers for a pause of this node, in which they could receive nothing. Each pause still counts a
    /// little, so that a node whose every round is long does not keep messages for ever.
    #[cold]
    pub fn resumed(&mut self, now: Duration, paused: Duration) {
        for (_, Receiver { progress, .. }) in self.receivers.iter_mut() {
            *progress = Progress { advanced_at: now, backlog_small_at: progress.backlog_small_at + paused };
        }
    }

    /// Whether neither this node nor a peer delays requests.
    #[inline]
    pub(crate) fn admits<S: Sock>(&self, cluster: &Cluster<S>, now: Duration) -> bool {
        let delays = |(peer, receiver): (u32, &Receiver)| receiver.pressed && self.delays(peer, cluster, now);
        !self.pressed && !self.behind && !self.receivers.iter().any(delays)
    }

    /// Whether the peer's backpressure keeps this node from taking requests.
    pub fn delays<S: Sock>(&self, peer: u32, cluster: &Cluster<S>, now: Duration) -> bool {
        self.receivers.get(peer).is_some_and(|receiver| receiver.pressed)
            && cluster.net.links.connection(peer).is_some_and(|link| link.is_responsive(now))
            && !(self.receivers[peer].has_lagged(now) && self.is_dispensable(peer, cluster))
    }

    /// Decides at the end of a round whether this node is pressed, from the peers' backlogs, the `unsynced` bytes of
    /// the WAL, and whether the speculation journal is full. Returns the longest queue of a peer.
    #[inline]
    pub fn update<S: Sock>(
        &mut self,
        cluster: &Cluster<S>,
        unsynced: usize,
        full: bool,
        now: Duration,
    ) -> usize {
        let limit = cluster.config.limits.pressure_bytes;
        // Once pressed, the queues must fall to half before it ends.
        let limit = if self.pressed { limit / 2 } else { limit };
        let (mut longest, mut slow) = (0, false);
        for (number, peer) in cluster.net.peers.iter() {
            if cluster.net.links.route(number).is_none() {
                continue;
            }
            longest = longest.max(peer.stream.queued());
            let (large, receiver) = (peer.backlog_exceeds(limit), &mut self.receivers[number]);
            if !large {
                receiver.progress = Progress::at(now);
            }
            let since = receiver.waited_since.take();
            if (large || receiver.pressed) && cluster.net.links.connection(number).is_some() {
                slow |= self.waits_for(number, since, cluster, now) && large;
            }
        }
        if unsynced == 0 {
            self.disk.advanced_at = now;
        }
        if unsynced <= limit {
            self.disk.backlog_small_at = now;
        }
        self.behind = unsynced > limit || full;
        self.pressed = slow || self.behind && self.disk.waiting_helps(now);
        longest
    }

    /// Whether a slow or pressed peer is waited for. The waiting is charged to a dispensable peer.
    #[cold]
    fn waits_for<S: Sock>(
        &mut self,
        peer: u32,
        since: Option<Duration>,
        cluster: &Cluster<S>,
        now: Duration,
    ) -> bool {
        let dispensable = self.is_dispensable(peer, cluster);
        let receiver = &mut self.receivers[peer];
        let is_ignored = receiver.has_lagged(now) && (dispensable || !cluster.votes(peer));
        if is_ignored || !receiver.progress.waiting_helps(now) {
            return false;
        }
        if dispensable {
            // A pause of this node is not the peer's fault.
            let waited =
                since.map_or(Duration::ZERO, |since| now.saturating_sub(since).min(PROGRESS_TIMEOUT));
            receiver.repaid_at = receiver.repaid_at.max(now) + WAIT_SHARE * waited;
            receiver.waited_since = Some(now);
            if receiver.repaid_at > now + WAIT_SHARE * PROGRESS_TIMEOUT {
                receiver.lagged_at = Some(now);
                let (node, peer) = (cluster.config.name(), cluster.config.name_of(peer));
                tracing::warn!(%node, %peer, "a peer's backpressure has delayed requests, and is ignored for the next minute: the \
                     peer is slow, or waits for a slow node");
            }
        }
        true
    }

    /// Whether the peer's role votes, and a majority of it keeps up without the peer.
    fn is_dispensable<S: Sock>(&self, peer: u32, cluster: &Cluster<S>) -> bool {
        let Cluster { config, net, .. } = cluster;
        let keeps_up = |&other: &u32| {
            let healthy = net.links.connection(other).is_some()
                && !self.receivers[other].pressed
                && !net.peers[other].backlog_exceeds(config.limits.pressure_bytes / 2);
            other != peer && (healthy || other == config.me)
        };
        let role = cluster.role_of(peer);
        cluster.votes(peer) && 2 * role.clone().filter(keeps_up).count() > role.count()
    }

    /// Whether the peer has fallen too far behind. Output that still waits for a WAL is not the peer's fault.
    pub(crate) fn must_evict<S: Sock>(
        &self,
        peer: u32,
        cluster: &Cluster<S>,
        resumed_at: Duration,
        now: Duration,
    ) -> bool {
        let Limits { queue_bytes, pressure_bytes, .. } = cluster.config.limits;
        let (state, mut progress) = (&cluster.net.peers[peer], self.receivers[peer].progress);
        if cluster.net.links.connection(peer).and(state.boot).is_none() {
            // After this node has started or resumed, a peer has no connection until it next dials.
            progress.advanced_at = resumed_at + LAST_BACKOFF;
        }
        // A burst may be of any length, because no requests are taken while it lasts.
        let catches_up = pressure_bytes < queue_bytes && progress.waiting_helps(now);
        !catches_up && state.stream.overdue() > queue_bytes
    }
}
