//! Fencing under speculative durability: lets the other nodes continue without the WAL tail of a silent node.
//!
//! One node is the fencing coordinator. The others report their durable WAL positions to it, and no
//! record is committed until the coordinator has acknowledged it. The coordinator can therefore end a silent node's WAL
//! at its last report at any time, without contradicting a response. The decision (a *cut*) is durable in the
//! coordinator's own WAL before it is announced. To the other nodes, the fenced node has crashed and lost its later
//! records. When the fenced node returns and learns of the cut, it discards those records and restarts.
//!
//! - A node with a hung disk blocks others as a silent node does. It asks to be fenced by sending an empty report.
//! - A restarted coordinator fences only nodes that have reported to it since, because only those nodes know what its
//!   previous incarnation acknowledged. It also does not know whether fenced nodes have returned, because returns are
//!   not logged.
//! - A fencing coordinator that was replaced while it was partitioned has fenced all other nodes, and may announce that
//!   to a node that is unaware of the replacement. So no node ever discards acknowledged records, whichever node
//!   announces the cut.
//! - A node that leaves permanently records the end of its own WAL in the [directory](crate::link::directory).

use super::{Speculation, about, read};
use crate::host::clock::Clock;
use crate::host::conn::Sock;
use crate::host::durability::Durability;
use crate::host::membership::{Membership, MembershipError};
use crate::host::network::Network;
use crate::host::peers::Peers;
use crate::link::directory::Directory;
use crate::link::frame::Kind;
use crate::link::points::{ALL_RECORDS, Points, WalStatus, push_end};
use crate::wire::WireError;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long the warning about a repeatedly fenced node lasts.
const LATELY: Duration = Duration::from_secs(600);

const MISLED: &str = "ignores this node, because a fencing coordinator that has since been replaced fenced this node: \
     stop the old coordinator if it is still running, restart this node, and then restart the node that \
     ignores it";

/// A bug that can be injected into speculation, to test the verifier.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Breach {
    /// The node forgets the dependencies of its state.
    #[serde(rename = "Forgets")]
    ForgetDependencies,
    /// Outgoing frames carry the dependencies that the state had before the latest messages.
    #[serde(rename = "Order")]
    SendOldDependencies,
    /// The node accepts messages that depend on lost records.
    #[serde(rename = "Void")]
    AcceptLostDependencies,
    /// The node accepts results of calls that it made in a state that was rolled back.
    #[serde(rename = "Answers")]
    AcceptRolledBackResults,
    /// The node ignores that it was fenced. As the coordinator, it acknowledges reports from fenced incarnations.
    #[serde(rename = "Stale")]
    IgnoreFencing,
    /// The node treats the WAL position of a peer's new incarnation as that of the old one.
    #[serde(rename = "Mixed")]
    ConfuseIncarnations,
}

/// A node's fencing state, both as a reporting node and as the coordinator.
pub(in crate::host) struct Fencing {
    /// The coordinator, if there is one. `decides` is true if it is this node.
    node: Option<u32>,
    pub decides: bool,
    /// The fencing timeout: a node that is silent for this long is fenced.
    after: Duration,
    /// The last record of this WAL that the coordinator has acknowledged in this incarnation.
    vouched: Option<u64>,
    /// The last record known to be acknowledged in any incarnation.
    pub kept: u64,
    /// Peers that believe this node was fenced before `kept`, each with the boot id of the process that said so.
    misled: BTreeMap<u32, Option<u64>>,
    /// The record after which this node was fenced.
    pub(crate) ends_at: Option<u64>,
    /// Others may consider this node fenced, but it has nothing to discard. It must tell the coordinator where its
    /// earlier incarnations ended.
    explains: bool,
    /// The coordinator believes in a refuted cut, and must adopt this node's incarnation ends instead.
    corrects: bool,
    /// Since when this node's disk has had pending writes, and the durable position at that time.
    busy: Option<(Duration, u64)>,
    /// Nodes that have asked to be fenced.
    stuck: BTreeSet<u32>,
    /// Nodes whose current incarnation has reported to this incarnation of the coordinator, and when each was last
    /// heard.
    heard: BTreeMap<u32, Duration>,
    /// Fenced nodes that do not know it yet. For those in `pending`, the decision is not yet durable.
    cuts: BTreeMap<u32, WalStatus>,
    pending: Vec<u32>,
    /// The cuts known only from the coordinator's WAL. Those nodes may have returned and written more.
    recalled: BTreeSet<u32>,
    /// By node: how often this incarnation has fenced it, and when it last did.
    times: BTreeMap<u32, (u64, Duration)>,
}

impl Fencing {
    pub fn new(me: u32, nodes: &[bool], cut_off: Option<Duration>) -> Fencing {
        let first = nodes.iter().position(|&speculates| speculates).map(|first| first as u32);
        let node = cut_off.and(first);
        Fencing {
            node,
            decides: node == Some(me),
            after: cut_off.unwrap_or(Duration::MAX),
            vouched: None,
            kept: 0,
            misled: BTreeMap::new(),
            ends_at: None,
            explains: false,
            corrects: false,
            busy: None,
            stuck: BTreeSet::new(),
            heard: BTreeMap::new(),
            cuts: BTreeMap::new(),
            pending: Vec::new(),
            recalled: BTreeSet::new(),
            times: BTreeMap::new(),
        }
    }

    pub fn node(&self) -> Option<u32> {
        self.node
    }

    /// The coordinator that must acknowledge this node's WAL, if there is one and it is another node.
    pub fn other(&self) -> Option<u32> {
        self.node.filter(|_| !self.decides)
    }

    /// Whether this node has fenced `node`, and `node` has not returned since.
    pub(crate) fn has_cut_off(&self, node: u32) -> bool {
        self.cuts.contains_key(&node) && !self.pending.contains(&node) && !self.recalled.contains(&node)
    }

    /// Notes that `node` stops gracefully, so that fencing it next does not indicate a fault.
    pub fn stops(&mut self, node: u32) {
        self.times.remove(&node);
    }

    /// Notes that an incarnation of `node` has ended. The next one is not fenced before it reports, because its WAL
    /// position is unknown.
    pub(crate) fn has_ended(&mut self, node: u32) {
        self.heard.remove(&node);
    }

    /// Whether the last report of `node` said that its disk hangs.
    pub fn is_stuck(&self, node: u32) -> bool {
        self.stuck.contains(&node)
    }

    /// Whether the coordinator has yet to acknowledge this incarnation. Until then, no peer may learn of this WAL.
    pub fn is_unheard(&self) -> bool {
        self.other().is_some() && self.vouched.is_none()
    }

    /// Returns the coordinator if `record` is durable and lacks only the coordinator's acknowledgement.
    pub fn awaited(&self, record: u64, on_disk: u64) -> Option<u32> {
        self.other().filter(|_| record <= on_disk && self.vouched.is_none_or(|upto| record > upto))
    }

    /// Handles a statement about this node's own WAL, whose actual state is `own`. Returns whether it is the
    /// coordinator's first acknowledgement in this incarnation.
    pub fn own(&mut self, mut own: WalStatus, reported: &WalStatus) -> bool {
        if self.other().is_none() {
            return false;
        }
        own.durable = u64::MAX;
        // Any peer may forward incarnation ends. Only the coordinator sends a statement without them.
        if !reported.ends.is_empty() {
            self.ends_at = reported.cuts(&own).into_iter().chain(self.ends_at).min();
            self.explains = true;
            return false;
        }
        let before = self.vouched;
        if reported.incarnation == own.incarnation {
            self.vouched = before.max(Some(reported.durable));
            self.kept = self.kept.max(reported.durable);
        }
        before.is_none() && self.vouched.is_some()
    }

    /// The cut of `node`, if it is decided but not yet durable.
    pub fn pending(&self, node: u32) -> Option<&WalStatus> {
        self.cuts.get(&node).filter(|_| self.pending.contains(&node))
    }

    /// Restores the incarnation ends of `node` from this node's WAL. The last of them may be a cut.
    pub(crate) fn recall(&mut self, node: u32, ends: WalStatus) {
        if self.decides {
            self.cuts.insert(node, ends);
            self.recalled.insert(node);
        }
    }
}

impl Speculation {
    /// Whether `reported` would cut this node's WAL before acknowledged records, which clients may have observed.
    pub fn is_refuted(&self, reported: &WalStatus) -> bool {
        reported.cuts(&self.known[self.me as usize]).is_some_and(|record| record < self.fencing.kept)
    }

    /// Whether this node's coordinator was ever replaced.
    pub(crate) fn had_other_coordinator(&self) -> bool {
        let ends = self.fencing.other().map_or(&[][..], |coordinator| &self.known[coordinator as usize].ends);
        ends.iter().any(|(_, record)| *record == ALL_RECORDS)
    }

    /// Encodes this node's report to the coordinator.
    pub fn report(&self, ends: bool) -> Vec<u8> {
        let own = &self.known[self.me as usize];
        let ends = if ends { own.ends.clone() } else { Vec::new() };
        about(self.me, &WalStatus { incarnation: own.incarnation, durable: self.on_disk, ends })
    }

    /// Handles a report from `peer`. Returns the response, if there is one.
    pub fn reported(
        &mut self,
        peer: u32,
        report: &[u8],
        now: Duration,
    ) -> Result<Option<Vec<u8>>, WireError> {
        if report.is_empty() {
            self.fencing.stuck.insert(peer);
            return Ok(None);
        }
        let (node, reported) = read(report)?;
        if node != peer {
            return Err(WireError::Invalid("the report of another node"));
        }
        if self.fencing.pending.contains(&peer) {
            return Ok(None); // the peer learns of the cut once it is durable
        }
        let vouches = |reported: &WalStatus| about(peer, &WalStatus { ends: Vec::new(), ..reported.clone() });
        // A WAL position does not show whether the node knows of the cut, since its WAL may not have reached the cut
        // yet.
        let unaware = reported.ends.is_empty() && self.fencing.cuts.contains_key(&peer);
        if unaware || self.known[peer as usize].cuts(&reported).is_some() {
            let known = &self.known[peer as usize];
            return Ok(Some(if self.breaks(Breach::IgnoreFencing) {
                vouches(&reported)
            } else {
                about(peer, known)
            }));
        }
        self.fencing.cuts.remove(&peer);
        self.fencing.stuck.remove(&peer);
        self.learn(peer, reported);
        self.fencing.heard.insert(peer, now);
        Ok(Some(vouches(&self.known[peer as usize])))
    }

    /// Decides to fence `node`. The decision is pending until it is durable.
    fn cut_off(&mut self, node: u32) {
        let WalStatus { incarnation, durable, ends } = &self.known[node as usize];
        let (mut ends, next, durable) = (ends.clone(), incarnation + 1, *durable);
        push_end(&mut ends, *incarnation, durable);
        self.fencing.cuts.insert(node, WalStatus { incarnation: next, durable: 0, ends });
        self.fencing.heard.remove(&node);
        self.fencing.recalled.remove(&node);
        self.fencing.pending.push(node);
        self.ends.writes = true;
    }

    /// Learns from the directory where the WALs of permanently removed nodes ended.
    pub fn follow(&mut self, directory: &Directory) {
        for node in 0..self.known.len() as u32 {
            let ends = directory.entry(node).map_or(Vec::new(), |entry| entry.ends);
            // These ends say nothing about later incarnations, although a move may have ended some.
            if let Some(&(last, _)) = ends.last().filter(|_| node != self.me) {
                self.left[node as usize] = ends.clone();
                self.learn(node, WalStatus { incarnation: last.saturating_add(1), durable: 0, ends });
            }
        }
    }

    /// Reports the durable position `on_disk` to the coordinator, if there is one. Returns the last record that is both
    /// durable and acknowledged.
    pub fn acknowledged<S: Sock>(&mut self, on_disk: u64, net: &mut Network<S>) -> u64 {
        let grew = std::mem::replace(&mut self.on_disk, on_disk) < on_disk;
        let Some(coordinator) = self.fencing.other() else { return on_disk };
        let corrects = std::mem::take(&mut self.fencing.corrects);
        let explains = std::mem::take(&mut self.fencing.explains) || corrects;
        if (grew || explains) && !self.ends.on_trial {
            let report = self.report(explains);
            if corrects {
                net.notify(coordinator, Kind::Durable, &report);
            }
            net.notify(coordinator, Kind::Report, &report);
        }
        self.fencing.vouched.unwrap_or(0).min(on_disk)
    }

    /// On the coordinator: fences the peers that have been silent for too long, or whose disks hang. A decision takes
    /// effect once it is durable. On another node: asks to be fenced if its disk has made no progress for as long.
    pub(crate) fn fence_silent<S: Sock>(
        &mut self,
        members: &Membership,
        clock: &Clock,
        net: &mut Network<S>,
    ) {
        let (now, timeout) = (clock.now(), self.fencing.after);
        let has_expired = |since: Duration| now.saturating_sub(since.max(clock.resumed_at())) >= timeout;
        if let Some(coordinator) = self.fencing.other() {
            let same = self.fencing.busy.filter(|(_, upto)| *upto == self.on_disk);
            self.fencing.busy = (self.written > self.on_disk).then(|| same.unwrap_or((now, self.on_disk)));
            if self.fencing.busy.is_some_and(|(since, _)| has_expired(since)) {
                net.notify(coordinator, Kind::Report, &[]);
            }
        }
        if !self.fencing.decides {
            return;
        }
        for peer in net.peers.numbers() {
            let Some(last) = self.fencing.heard.get_mut(&peer) else { continue };
            // Only the known incarnation counts as heard. A later one unblocks no peer until it reports, and may crash
            // repeatedly before that.
            if net.peers[peer].last_known.incarnation == self.known[peer as usize].incarnation {
                *last = net.heard_at(peer);
            }
            if (has_expired(*last) || self.fencing.is_stuck(peer)) && !members.is_absent(peer) {
                self.cut_off(peer);
            }
        }
    }

    /// Applies the fencing decisions that have become durable, and returns their number.
    pub(crate) fn apply_cuts(&mut self, durable: u64, now: Duration) -> u64 {
        let mut count = 0;
        while self.ends.are_durable(durable) && !self.fencing.pending.is_empty() {
            let fencing = &mut self.fencing;
            let node = fencing.pending.remove(0);
            let (cut, times) = (fencing.cuts[&node].clone(), fencing.times.entry(node).or_default());
            *times = (times.0 + 1, now);
            let why = if fencing.is_stuck(node) { "its disk hangs" } else { "it is silent" };
            let record = cut.end(cut.incarnation - 1);
            self.learn(node, cut);
            // The WAL already contains this end.
            self.ends.writes = false;
            tracing::warn!(
                node = %self.name(self.me), peer = %self.name(node),
                "fenced the peer after record {record} of its WAL, because {why}: the other nodes \
                 continue without its later changes"
            );
            count += 1;
        }
        count
    }

    /// Handles a peer that believes in a refuted cut. Only a later incarnation of this node can say where the
    /// incarnation really ended: first to the coordinator, and to all peers once the coordinator has acknowledged it.
    pub(super) fn refute(&mut self, peer: u32, boot: Option<u64>, reported: &WalStatus) {
        if reported.incarnation <= self.known[self.me as usize].incarnation {
            self.fencing.corrects |= self.fencing.other() == Some(peer);
        } else if self.fencing.misled.insert(peer, boot) != Some(boot) {
            tracing::error!(node = %self.name(self.me), "{} {MISLED}", self.name(peer));
        }
    }

    /// Warnings about peers that wrongly consider this node fenced, and about repeatedly fenced nodes.
    pub fn warnings(&self, peers: &Peers, members: &Membership, now: Duration) -> Vec<String> {
        let misled = self.fencing.misled.iter();
        let misled = misled.filter(|&(&peer, &boot)| peers[peer].boot == boot && !members.is_absent(peer));
        let repeated = self.fencing.times.iter();
        let repeated = repeated
            .filter(|&(&node, &(times, at))| times > 1 && now < at + LATELY && !members.is_absent(node));
        let repeated = repeated.map(|(&node, _)| {
            format!(
                "it has fenced {} more than once: check that node's log output, and whether its disk \
                 writes or pauses take longer than `cut_off` (a start can, because it waits 2 s for an \
                 unreachable node)",
                self.name(node)
            )
        });
        misled.map(|(&peer, _)| format!("{} {MISLED}", self.name(peer))).chain(repeated).collect()
    }

    /// Permanently removes `node`, whose WAL others may depend on. The node itself must say where its WAL ends, unless
    /// it was fenced.
    pub fn remove(&self, node: u32, members: &mut Membership, clock_ms: u64) -> Result<(), MembershipError> {
        let (name, fencing) = (self.name(node), &self.fencing);
        if fencing.node == Some(node) {
            return Err(MembershipError::FencingCoordinator(name.to_string()));
        }
        if node == self.me {
            members.begin_leaving();
            return Ok(());
        }
        if let Some(cut) = fencing.cuts.get(&node).filter(|_| fencing.has_cut_off(node)) {
            members.vacate(node, cut.ends.clone(), clock_ms);
            return Ok(());
        }
        Err(MembershipError::Down(name.to_string()))
    }

    /// Leaves the cluster as soon as all records of this node are committed.
    #[cold]
    pub fn leave<S: Sock>(
        &mut self,
        members: &mut Membership,
        durability: &Durability,
        net: &mut Network<S>,
        clock_ms: u64,
    ) {
        if members.directory().is_absent(self.me) {
            return;
        }
        if durability.durable() < durability.appended() {
            return self.wait_for(durability.appended(), &Points::default(), net);
        }
        let WalStatus { incarnation, mut ends, .. } = self.known[self.me as usize].clone();
        push_end(&mut ends, incarnation, durability.appended());
        members.vacate(self.me, ends, clock_ms);
    }
}
