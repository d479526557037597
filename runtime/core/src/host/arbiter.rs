//! Nodes that fall silent are cut off, so that the others can go on without what only they know.
//!
//! One node is the *arbiter*. The others report to it how far their logs are on their disks, and nothing is certain before the arbiter has
//! vouched for it. So it can say of a silent node at any time where its log ends for everybody, and nobody was told anything that comes of
//! what is behind that. The decision is in the arbiter's own log before anybody hears of it. To the others the node has died then, and has
//! lost what was not on its disk. When it comes back and learns of this, it gives that up, and starts again.
//!
//! A node whose disk hangs holds others up as one that is silent does. It asks to be cut off, by an empty report.
//!
//! An arbiter that has started again cuts off only who has reported to it since: what was vouched for before, only the node itself
//! still knows. Nor does it know whether those whom it had cut off have come back, since a return is in no log.
//!
//! An arbiter that was replaced while it was out of reach has cut off everybody, and may tell a node that knows no better. So no node gives up
//! records that were vouched for, whoever says so.
//!
//! Who leaves for good says itself where its log ends, in the [directory](crate::session::directory).

use super::speculate::{Speculation, about};
use super::{Exit, Host, Outside};
use crate::session::directory::Directory;
use crate::session::frame::Kind;
use crate::session::points::{Known, Points, WHOLE, push_end};
use crate::wire::{Reader, WireError};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// For so long a warning says that a node was cut off once more.
const LATELY: Duration = Duration::from_secs(600);

const MISLED: &str = "ignores this node, because a fencing coordinator that has since been replaced fenced this node: \
     stop the old coordinator if it is still running, restart this node, and then restart the node that \
     ignores it";

/// A rule that a node breaks on purpose: for tests of the verifier.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Breach {
    /// It forgets what its state rests on.
    Forgets,
    /// What it sends says what its state rested on before it took the last messages.
    Order,
    /// It takes messages that rest on something lost.
    Void,
    /// It takes answers to calls that it made in a void state.
    Answers,
    /// It does not believe that it was cut off, and as the arbiter it vouches for reports of such lives.
    Stale,
    /// It takes what is said of a node's new life for news of the old one.
    Mixed,
}

/// What a node has to do with the arbiter, or as such.
pub(super) struct Arbiter {
    /// Who it is, if there is one, and whether this node is.
    node: Option<u32>,
    pub decides: bool,
    /// A node is cut off that is silent for so long.
    after: Duration,
    /// How far the arbiter has vouched for this log in this life.
    vouched: Option<u64>,
    /// The same in any life, as far as is known.
    pub kept: u64,
    /// Nodes that take this one for cut off before that, each with the process that has said so.
    misled: BTreeMap<u32, Option<u64>>,
    /// This node was cut off there.
    pub ends_at: Option<u64>,
    /// It may be taken to be cut off, and has nothing to give up: the arbiter has to hear where its earlier lives ended.
    explains: bool,
    /// The arbiter believes in a cut that is refuted, and has to take these ends instead.
    corrects: bool,
    /// Since when this disk has been at work, and how far it had come then.
    busy: Option<(Duration, u64)>,
    /// Nodes that have asked to be cut off.
    stuck: BTreeSet<u32>,
    /// Nodes that have reported to this one in this life of both, and when that life was last heard.
    heard: BTreeMap<u32, Duration>,
    /// Nodes that were cut off and do not know it yet; of the last ones the decision is not on the disk.
    cuts: BTreeMap<u32, Known>,
    pending: Vec<u32>,
    /// Those of them that it knows of from its log alone: they may have come back, and have written more.
    recalled: BTreeSet<u32>,
    /// By node: how often this life has cut it off, and when last.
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

    /// Who has to vouch for this node's log, if anybody.
    pub fn other(&self) -> Option<u32> {
        self.node.filter(|_| !self.decides)
    }

    /// Whether this node has cut off another one, which has not come back since.
    pub fn has_cut_off(&self, node: u32) -> bool {
        self.cuts.contains_key(&node) && !self.pending.contains(&node) && !self.recalled.contains(&node)
    }

    /// A node stops in good order: that it is cut off next is no sign of a fault.
    pub fn stops(&mut self, node: u32) {
        self.times.remove(&node);
    }

    /// A life of a node is over. The next one is not cut off before it has reported: nobody knows how far its log goes.
    pub fn has_ended(&mut self, node: u32) {
        self.heard.remove(&node);
    }

    /// Whether the last that a node has reported is that its disk hangs.
    pub fn is_stuck(&self, node: u32) -> bool {
        self.stuck.contains(&node)
    }

    /// Whether nobody may hear of this node's log yet.
    pub fn is_unheard(&self) -> bool {
        self.other().is_some() && self.vouched.is_none()
    }

    /// Whether a record of this log is on its disk, and only the arbiter's word is missing.
    pub fn awaited(&self, record: u64, on_disk: u64) -> Option<u32> {
        self.other().filter(|_| record <= on_disk && self.vouched.is_none_or(|upto| record > upto))
    }

    /// Something is said of this node's own log, which stands like this. Whether that is the arbiter's first word for it in this life.
    pub fn own(&mut self, mut own: Known, said: &Known) -> bool {
        if self.other().is_none() {
            return false;
        }
        own.stable = u64::MAX;
        // Anybody passes ends on. Only the arbiter speaks without them.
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

    /// Where a node is to be cut off, if that is decided and not on the disk.
    pub fn pending(&self, node: u32) -> Option<&Known> {
        self.cuts.get(&node).filter(|_| self.pending.contains(&node))
    }

    /// Its log has ends of a node, of which the last may be a cut.
    pub fn recall(&mut self, node: u32, ends: Known) {
        if self.decides {
            self.cuts.insert(node, ends);
            self.recalled.insert(node);
        }
    }
}

impl Speculation {
    /// Whether what is said of this node's log would take records from it that clients may have been told of.
    pub fn is_refuted(&self, said: &Known) -> bool {
        said.cuts(&self.known[self.me as usize]).is_some_and(|record| record < self.arbiter.kept)
    }

    /// Whether its arbiter was ever replaced.
    pub fn had_other_arbiter(&self) -> bool {
        let ends = self.arbiter.other().map_or(&[][..], |arbiter| &self.known[arbiter as usize].ends);
        ends.iter().any(|(_, record)| *record == WHOLE)
    }

    /// What this node reports to the arbiter.
    pub fn report(&self, ends: bool) -> Vec<u8> {
        let own = &self.known[self.me as usize];
        let ends = if ends { own.ends.clone() } else { Vec::new() };
        about(self.me, &Known { incarnation: own.incarnation, stable: self.on_disk, ends })
    }

    /// Another node reports. Gives what there is to say to it.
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
            return Ok(None); // it hears of that when it is certain
        }
        let vouches = |said: &Known| about(peer, &Known { ends: Vec::new(), ..said.clone() });
        // How far a log has grown does not say whether its node knows of the cut: it may be on its way there.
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

    /// A node is to be cut off.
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

    /// Takes over where the logs of nodes ended that have left for good.
    pub fn follow(&mut self, directory: &Directory) {
        for node in 0..self.known.len() as u32 {
            let ends = directory.entry(node).map_or(Vec::new(), |entry| entry.ends);
            // They say nothing of later lives, though a move may have ended some.
            if let Some(&(last, _)) = ends.last().filter(|_| node != self.me) {
                self.left[node as usize] = ends.clone();
                self.learn(node, Known { incarnation: last.saturating_add(1), stable: 0, ends });
            }
        }
    }
}

impl<O: Outside> Host<O> {
    /// The name of the arbiter, if this node has one or is it.
    pub fn arbiter(&self) -> Option<&str> {
        Some(&self.config.names[self.speculation.as_ref()?.arbiter.node? as usize])
    }

    /// How far this log counts whose disk is so far: reports that, where somebody has to vouch for it.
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

    /// Asks to be cut off if this disk has got nowhere for as long as a node may be silent.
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

    /// Cuts off who has been silent for too long, or whose disk has. It counts when it is on the disk.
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
            // A later life ends nobody's wait before it has reported, and may end before that, again and again.
            if state.life.incarnation == speculation.known[peer as usize].incarnation {
                *last = heard_at;
            }
            let silent = now.saturating_sub(self.awake_at.max(*last));
            if (arbiter.is_stuck(peer) || silent >= arbiter.after) && !state.absent {
                speculation.cut_off(peer);
            }
        }
    }

    /// Acts on decisions that are on the disk.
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
            // The log has this end.
            speculation.ends.writes = false;
            tracing::warn!(
                node = %self.name(), peer = %self.peer_name(node),
                "fenced the peer after record {record} of its WAL, because {why}: the other nodes \
                 continue without its later changes"
            );
            self.counters.cut_off += 1;
        }
    }

    /// Another node believes in a cut that is refuted. Only a later life of this one can say where that life has ended instead: to the arbiter
    /// first, and to all once that has vouched for it.
    pub(super) fn refute(&mut self, peer: u32, said: &Known) {
        let boot = self.peers[peer as usize].boot;
        let Some(speculation) = &mut self.speculation else { return };
        if said.incarnation <= self.config.incarnation {
            speculation.arbiter.corrects |= speculation.arbiter.other() == Some(peer);
        } else if speculation.arbiter.misled.insert(peer, boot) != Some(boot) {
            tracing::error!(node = %self.name(), "{} {MISLED}", self.peer_name(peer));
        }
    }

    /// What there is to say of such nodes, and of repeated cuts.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let misled = self.speculation.iter().flat_map(|speculation| &speculation.arbiter.misled);
        misled
            .filter(|(peer, boot)| {
                self.peers[**peer as usize].boot == **boot && !self.peers[**peer as usize].absent
            })
            .map(|(peer, _)| format!("{} {MISLED}", self.peer_name(*peer)))
            .chain(self.repeated_cuts())
    }

    /// What there is to say if this node is the arbiter, and keeps cutting off the same ones.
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

    /// Whether this node was cut off: it ends.
    pub(super) fn was_cut_off(&self) -> Result<(), Exit<O::Error>> {
        match self.speculation.as_ref().and_then(|speculation| speculation.arbiter.ends_at) {
            Some(record) => Err(Exit::CutOff { record }),
            None => Ok(()),
        }
    }

    /// A node is to leave for good on whose log others may rest. It has to say where that ends, unless it was cut off.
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

    /// Nobody will have this seat whose node's log ended there.
    fn vacate(&mut self, node: u32, ends: Vec<(u64, u64)>) {
        let incarnation = ends.last().map_or(0, |(last, _)| *last);
        let mut directory = self.next_directory();
        directory.leave(node, incarnation, ends, self.clock_ms);
        self.news.merge(&directory.changes());
    }

    /// This node leaves as soon as all that it has written counts.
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

/// Reads what is said of a log.
pub(super) fn read(said: &[u8]) -> Result<(u32, Known), WireError> {
    let mut input = Reader::new(said);
    let node = u32::try_from(input.varint()?).map_err(|_| WireError::Invalid("a node that there is not"))?;
    Ok((node, Known::decode(input.rest())?))
}
