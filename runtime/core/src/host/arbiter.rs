//! Fencing under speculative durability: lets the other nodes continue without the WAL tail of a silent node.
//!
//! One node is the fencing coordinator, or *arbiter*. The others report their durable WAL positions to it, and no
//! record is committed until the arbiter has acknowledged it. The arbiter can therefore end a silent node's WAL at its
//! last report at any time, without contradicting a response. The decision (a *cut*) is durable in the arbiter's own
//! WAL before it is announced. To the other nodes, the fenced node has crashed and lost its later records. When the
//! fenced node returns and learns of the cut, it discards those records and restarts.
//!
//! - A node with a hung disk blocks others as a silent node does. It asks to be fenced by sending an empty report.
//! - A restarted arbiter fences only nodes that have reported to it since, because only those nodes know what its
//!   previous incarnation acknowledged. It also does not know whether fenced nodes have returned, because returns are
//!   not logged.
//! - An arbiter that was replaced while it was partitioned has fenced all other nodes, and may announce that to a node
//!   that is unaware of the replacement. So no node ever discards acknowledged records, whichever node announces the
//!   cut.
//! - A node that leaves permanently records the end of its own WAL in the [directory](crate::session::directory).

use super::speculate::{Speculation, about};
use super::{Exit, Host, Outside};
use crate::session::directory::Directory;
use crate::session::frame::Kind;
use crate::session::points::{Known, Points, WHOLE, push_end};
use crate::wire::{Reader, WireError};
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
    Forgets,
    /// Outgoing frames carry the dependencies that the state had before the latest messages.
    Order,
    /// The node accepts messages that depend on lost records.
    Void,
    /// The node accepts results of calls that it made in a state that was rolled back.
    Answers,
    /// The node ignores that it was fenced. As the arbiter, it acknowledges reports from fenced incarnations.
    Stale,
    /// The node treats the WAL position of a peer's new incarnation as that of the old one.
    Mixed,
}

/// A node's fencing state, both as a reporting node and as the arbiter.
pub(super) struct Arbiter {
    /// The arbiter, if there is one. `decides` is true if it is this node.
    node: Option<u32>,
    pub decides: bool,
    /// The fencing timeout: a node that is silent for this long is fenced.
    after: Duration,
    /// The last record of this WAL that the arbiter has acknowledged in this incarnation.
    vouched: Option<u64>,
    /// The last record known to be acknowledged in any incarnation.
    pub kept: u64,
    /// Peers that believe this node was fenced before `kept`, each with the boot id of the process that said so.
    misled: BTreeMap<u32, Option<u64>>,
    /// The record after which this node was fenced.
    pub ends_at: Option<u64>,
    /// Others may consider this node fenced, but it has nothing to discard. It must tell the arbiter where its earlier
    /// incarnations ended.
    explains: bool,
    /// The arbiter believes in a refuted cut, and must adopt this node's incarnation ends instead.
    corrects: bool,
    /// Since when this node's disk has had pending writes, and the durable position at that time.
    busy: Option<(Duration, u64)>,
    /// Nodes that have asked to be fenced.
    stuck: BTreeSet<u32>,
    /// Nodes whose current incarnation has reported to this incarnation of the arbiter, and when each was last heard.
    heard: BTreeMap<u32, Duration>,
    /// Fenced nodes that do not know it yet. For those in `pending`, the decision is not yet durable.
    cuts: BTreeMap<u32, Known>,
    pending: Vec<u32>,
    /// The cuts known only from the arbiter's WAL. Those nodes may have returned and written more.
    recalled: BTreeSet<u32>,
    /// By node: how often this incarnation has fenced it, and when it last did.
    times: BTreeMap<u32, (u64, Duration)>,
}

impl Arbiter {
    pub fn new(me: u32, nodes: &[bool], cut_off: Option<Duration>) -> Arbiter {
        let first = nodes.iter().position(|&speculates| speculates).map(|first| first as u32);
        let node = cut_off.and(first);
        Arbiter {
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

    /// The arbiter that must acknowledge this node's WAL, if there is one and it is another node.
    pub fn other(&self) -> Option<u32> {
        self.node.filter(|_| !self.decides)
    }

    /// Whether this node has fenced `node`, and `node` has not returned since.
    pub fn has_cut_off(&self, node: u32) -> bool {
        self.cuts.contains_key(&node) && !self.pending.contains(&node) && !self.recalled.contains(&node)
    }

    /// Notes that `node` stops gracefully, so that fencing it next does not indicate a fault.
    pub fn stops(&mut self, node: u32) {
        self.times.remove(&node);
    }

    /// Notes that an incarnation of `node` has ended. The next one is not fenced before it reports, because its WAL
    /// position is unknown.
    pub fn has_ended(&mut self, node: u32) {
        self.heard.remove(&node);
    }

    /// Whether the last report of `node` said that its disk hangs.
    pub fn is_stuck(&self, node: u32) -> bool {
        self.stuck.contains(&node)
    }

    /// Whether the arbiter has yet to acknowledge this incarnation. Until then, no peer may learn of this WAL.
    pub fn is_unheard(&self) -> bool {
        self.other().is_some() && self.vouched.is_none()
    }

    /// Returns the arbiter if `record` is durable and lacks only the arbiter's acknowledgement.
    pub fn awaited(&self, record: u64, on_disk: u64) -> Option<u32> {
        self.other().filter(|_| record <= on_disk && self.vouched.is_none_or(|upto| record > upto))
    }

    /// Handles a statement about this node's own WAL, whose actual state is `own`. Returns whether it is the arbiter's
    /// first acknowledgement in this incarnation.
    pub fn own(&mut self, mut own: Known, said: &Known) -> bool {
        if self.other().is_none() {
            return false;
        }
        own.stable = u64::MAX;
        // Any peer may forward incarnation ends. Only the arbiter sends a statement without them.
        if !said.ends.is_empty() {
            self.ends_at = said.cuts(&own).into_iter().chain(self.ends_at).min();
            self.explains = true;
            return false;
        }
        let before = self.vouched;
        if said.incarnation == own.incarnation {
            self.vouched = before.max(Some(said.stable));
            self.kept = self.kept.max(said.stable);
        }
        before.is_none() && self.vouched.is_some()
    }

    /// The cut of `node`, if it is decided but not yet durable.
    pub fn pending(&self, node: u32) -> Option<&Known> {
        self.cuts.get(&node).filter(|_| self.pending.contains(&node))
    }

    /// Restores the incarnation ends of `node` from this node's WAL. The last of them may be a cut.
    pub fn recall(&mut self, node: u32, ends: Known) {
        if self.decides {
            self.cuts.insert(node, ends);
            self.recalled.insert(node);
        }
    }
}

impl Speculation {
    /// Whether `said` would cut this node's WAL before acknowledged records, which clients may have observed.
    pub fn is_refuted(&self, said: &Known) -> bool {
        said.cuts(&self.known[self.me as usize]).is_some_and(|record| record < self.arbiter.kept)
    }

    /// Whether this node's arbiter was ever replaced.
    pub fn had_other_arbiter(&self) -> bool {
        let ends = self.arbiter.other().map_or(&[][..], |arbiter| &self.known[arbiter as usize].ends);
        ends.iter().any(|(_, record)| *record == WHOLE)
    }

    /// Encodes this node's report to the arbiter.
    pub fn report(&self, ends: bool) -> Vec<u8> {
        let own = &self.known[self.me as usize];
        let ends = if ends { own.ends.clone() } else { Vec::new() };
        about(self.me, &Known { incarnation: own.incarnation, stable: self.on_disk, ends })
    }

    /// Handles a report from `peer`. Returns the response, if there is one.
    pub fn reported(
        &mut self,
        peer: u32,
        report: &[u8],
        now: Duration,
    ) -> Result<Option<Vec<u8>>, WireError> {
        if report.is_empty() {
            self.arbiter.stuck.insert(peer);
            return Ok(None);
        }
        let (node, said) = read(report)?;
        if node != peer {
            return Err(WireError::Invalid("the report of another node"));
        }
        if self.arbiter.pending.contains(&peer) {
            return Ok(None); // the peer learns of the cut once it is durable
        }
        let vouches = |said: &Known| about(peer, &Known { ends: Vec::new(), ..said.clone() });
        // A WAL position does not show whether the node knows of the cut, since its WAL may not have reached the cut
        // yet.
        let unaware = said.ends.is_empty() && self.arbiter.cuts.contains_key(&peer);
        if unaware || self.known[peer as usize].cuts(&said).is_some() {
            let known = &self.known[peer as usize];
            return Ok(Some(if self.breaks(Breach::Stale) { vouches(&said) } else { about(peer, known) }));
        }
        self.arbiter.cuts.remove(&peer);
        self.arbiter.stuck.remove(&peer);
        self.learn(peer, said);
        self.arbiter.heard.insert(peer, now);
        Ok(Some(vouches(&self.known[peer as usize])))
    }

    /// Decides to fence `node`. The decision is pending until it is durable.
    fn cut_off(&mut self, node: u32) {
        let Known { incarnation, stable, ends } = &self.known[node as usize];
        let (mut ends, next, stable) = (ends.clone(), incarnation + 1, *stable);
        push_end(&mut ends, *incarnation, stable);
        self.arbiter.cuts.insert(node, Known { incarnation: next, stable: 0, ends });
        self.arbiter.heard.remove(&node);
        self.arbiter.recalled.remove(&node);
        self.arbiter.pending.push(node);
        self.ends.writes = true;
    }

    /// Learns from the directory where the WALs of permanently removed nodes ended.
    pub fn follow(&mut self, directory: &Directory) {
        for node in 0..self.known.len() as u32 {
            let ends = directory.entry(node).map_or(Vec::new(), |entry| entry.ends);
            // These ends say nothing about later incarnations, although a move may have ended some.
            if let Some(&(last, _)) = ends.last().filter(|_| node != self.me) {
                self.left[node as usize] = ends.clone();
                self.learn(node, Known { incarnation: last.saturating_add(1), stable: 0, ends });
            }
        }
    }
}

impl<O: Outside> Host<O> {
    /// The name of the arbiter (the fencing coordinator), which may be this node. `None` if there is none.
    pub fn arbiter(&self) -> Option<&str> {
        Some(&self.config.names[self.speculation.as_ref()?.arbiter.node? as usize])
    }

    /// Reports the durable position `on_disk` to the arbiter, if there is one. Returns the last record that is both
    /// durable and acknowledged.
    pub(super) fn counts(&mut self, on_disk: u64) -> u64 {
        let Some(speculation) = &mut self.speculation else { return on_disk };
        let grew = std::mem::replace(&mut speculation.on_disk, on_disk) < on_disk;
        let Some(arbiter) = speculation.arbiter.other() else { return on_disk };
        let corrects = std::mem::take(&mut speculation.arbiter.corrects);
        let explains = std::mem::take(&mut speculation.arbiter.explains) || corrects;
        if (grew || explains) && !speculation.ends.on_trial {
            let report = speculation.report(explains);
            if corrects {
                self.tell_node(arbiter as usize, Kind::Stable, &report);
            }
            self.tell_node(arbiter as usize, Kind::Report, &report);
        }
        let vouched = self.speculation.as_ref().and_then(|speculation| speculation.arbiter.vouched);
        vouched.unwrap_or(0).min(on_disk)
    }

    /// Asks to be fenced if this node's disk has made no progress for the fencing timeout.
    fn report_stuck(&mut self, now: Duration) {
        let Some(speculation) = &mut self.speculation else { return };
        let arbiter = &mut speculation.arbiter;
        let Some(other) = arbiter.other() else { return };
        let same = arbiter.busy.filter(|(_, upto)| *upto == speculation.on_disk);
        arbiter.busy =
            (speculation.written > speculation.on_disk).then(|| same.unwrap_or((now, speculation.on_disk)));
        if arbiter
            .busy
            .is_some_and(|(since, _)| now.saturating_sub(since.max(self.awake_at)) >= arbiter.after)
        {
            self.tell_node(other as usize, Kind::Report, &[]);
        }
    }

    /// Fences the peers that have been silent for too long or whose disks hang. A decision takes effect once it is
    /// durable.
    pub(super) fn cut_off_silent(&mut self, now: Duration) {
        self.report_stuck(now);
        for peer in 0..self.peers.len() as u32 {
            let heard_at =
                self.connection(peer).map_or(self.peers[peer as usize].heard_at, |l| l.conn.last_heard);
            let Some(speculation) = &mut self.speculation else { return };
            let (arbiter, state) = (&mut speculation.arbiter, &self.peers[peer as usize]);
            if !arbiter.decides {
                return;
            }
            let Some(last) = arbiter.heard.get_mut(&peer) else { continue };
            // Only the known incarnation counts as heard. A later one unblocks no peer until it reports, and may crash
            // repeatedly before that.
            if state.life.incarnation == speculation.known[peer as usize].incarnation {
                *last = heard_at;
            }
            let silent = now.saturating_sub(self.awake_at.max(*last));
            if (arbiter.is_stuck(peer) || silent >= arbiter.after) && !state.absent {
                speculation.cut_off(peer);
            }
        }
    }

    /// Applies the fencing decisions that have become durable.
    pub(super) fn settle_cuts(&mut self, now: Duration) {
        while let Some(speculation) = &mut self.speculation
            && speculation.ends.are_stable(self.stable)
            && !speculation.arbiter.pending.is_empty()
        {
            let arbiter = &mut speculation.arbiter;
            let node = arbiter.pending.remove(0);
            let (cut, times) = (arbiter.cuts[&node].clone(), arbiter.times.entry(node).or_default());
            *times = (times.0 + 1, now);
            let why = if arbiter.is_stuck(node) { "its disk hangs" } else { "it is silent" };
            let record = cut.end(cut.incarnation - 1);
            speculation.learn(node, cut);
            // The WAL already contains this end.
            speculation.ends.writes = false;
            tracing::warn!(
                node = %self.name(), peer = %self.peer_name(node),
                "fenced the peer after record {record} of its WAL, because {why}: the other nodes \
                 continue without its later changes"
            );
            self.counters.cut_off += 1;
        }
    }

    /// Handles a peer that believes in a refuted cut. Only a later incarnation of this node can say where the
    /// incarnation really ended: first to the arbiter, and to all peers once the arbiter has acknowledged it.
    pub(super) fn refute(&mut self, peer: u32, said: &Known) {
        let boot = self.peers[peer as usize].boot;
        let Some(speculation) = &mut self.speculation else { return };
        if said.incarnation <= self.config.incarnation {
            speculation.arbiter.corrects |= speculation.arbiter.other() == Some(peer);
        } else if speculation.arbiter.misled.insert(peer, boot) != Some(boot) {
            tracing::error!(node = %self.name(), "{} {MISLED}", self.peer_name(peer));
        }
    }

    /// Warnings about peers that wrongly consider this node fenced, and about repeatedly fenced nodes.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let misled = self.speculation.iter().flat_map(|speculation| &speculation.arbiter.misled);
        misled
            .filter(|(peer, boot)| {
                self.peers[**peer as usize].boot == **boot && !self.peers[**peer as usize].absent
            })
            .map(|(peer, _)| format!("{} {MISLED}", self.peer_name(*peer)))
            .chain(self.repeated_cuts())
    }

    /// On the arbiter: warnings about nodes that it has fenced more than once.
    fn repeated_cuts(&self) -> impl Iterator<Item = String> {
        let times = self.speculation.iter().flat_map(|speculation| &speculation.arbiter.times);
        let times = times.filter(|(node, _)| !self.peers[**node as usize].absent);
        times.filter(|(_, (times, at))| *times > 1 && self.now < *at + LATELY).map(|(&node, _)| {
            format!(
                "it has fenced {} more than once: check that node's log output, and whether its disk \
                 writes or pauses take longer than `cut_off` (a start can, because it waits 2 s for an \
                 unreachable node)",
                self.peer_name(node)
            )
        })
    }

    /// Returns an error if this node was fenced and must exit.
    pub(super) fn was_cut_off(&self) -> Result<(), Exit<O::Error>> {
        match self.speculation.as_ref().and_then(|speculation| speculation.arbiter.ends_at) {
            Some(record) => Err(Exit::CutOff { record }),
            None => Ok(()),
        }
    }

    /// Permanently removes `node`, whose WAL others may depend on. The node itself must say where its WAL ends, unless
    /// it was fenced.
    pub(super) fn retire(&mut self, node: u32) -> Result<(), String> {
        let name = self.peer_name(node).to_string();
        let Some(speculation) = &mut self.speculation else { return Ok(()) };
        let arbiter = &speculation.arbiter;
        if arbiter.node == Some(node) {
            return Err(format!(
                "{name} cannot be removed: it is the fencing coordinator, which decides where the WAL of \
                 a silent node ends; to run it elsewhere, use `member move`"
            ));
        }
        if node == self.config.me {
            self.leaves = true;
            return Ok(());
        }
        if let Some(cut) = arbiter.cuts.get(&node).filter(|_| arbiter.has_cut_off(node)) {
            let ends = cut.ends.clone();
            self.vacate(node, ends);
            return Ok(());
        }
        Err(format!(
            "{name} cannot be removed while it is down: other nodes may depend on its WAL, and only it \
             knows where that WAL ends. Start the node once more, then remove it. Before that start, run \
             `anabranch member move` if its machine is lost, and `anabranch replace` if its disk is lost"
        ))
    }

    /// Empties the member slot of `node`, and records `ends` as the ends of its incarnations.
    fn vacate(&mut self, node: u32, ends: Vec<(u64, u64)>) {
        let incarnation = ends.last().map_or(0, |(last, _)| *last);
        let mut directory = self.next_directory();
        directory.leave(node, incarnation, ends, self.clock_ms);
        self.news.merge(&directory.changes());
    }

    /// Leaves the cluster as soon as all records of this node are committed.
    #[cold]
    pub(super) fn leave(&mut self) {
        if self.config.directory.is_absent(self.config.me) {
            return;
        }
        if self.stable < self.appended {
            return self.wait_for(self.appended, &Points::default());
        }
        let Some(speculation) = &self.speculation else { return };
        let own = &speculation.known[self.config.me as usize];
        let (mut ends, incarnation) = (own.ends.clone(), own.incarnation);
        push_end(&mut ends, incarnation, self.appended);
        self.vacate(self.config.me, ends);
    }
}

/// Decodes a statement about a WAL: the node, and what is known of its WAL.
pub(super) fn read(said: &[u8]) -> Result<(u32, Known), WireError> {
    let mut input = Reader::new(said);
    let node = u32::try_from(input.varint()?).map_err(|_| WireError::Invalid("a node that there is not"))?;
    Ok((node, Known::decode(input.rest())?))
}
