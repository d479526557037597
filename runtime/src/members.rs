//! Membership changes, as made by `anabranch member`: nodes join, leave and move while the others serve.
//!
//! A change is sent to one running node, which propagates it to the others ([`anabranch_core::link::directory`]).

use crate::control::{Control, QueryError};
use crate::data_dir;
use crate::deploy::Deployment;
use crate::metrics::{DISK, NodeStats};
use crate::replace::replaced_together;
use anabranch_core::data::Schema;
use anabranch_core::link::directory::Directory;
use anabranch_core::node::{NodeIndex, Protocol, RequestInfo, shard_of, shards};
use anabranch_core::replica::SLOTS;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

/// A change to a node's member slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// The node joins at this address.
    Add(SocketAddr),
    /// The node leaves.
    Remove,
    /// The node moves to this address.
    Move(SocketAddr),
}

/// Why a change was not made.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The deployment does not allow the change. The message says what to do.
    Impossible(String),
    /// No node accepted the change.
    NotAccepted(String),
    /// The change was requested, but no node has confirmed it. It may still take effect.
    Pending,
    /// A concurrent change put the node at this address, or removed it (`None`).
    Otherwise(Option<SocketAddr>),
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChangeError::Impossible(why) => f.write_str(why),
            ChangeError::NotAccepted(error) => write!(f, "no node accepted the change: {error}"),
            ChangeError::Pending => f.write_str(
                "no node has confirmed the change yet, but it may still take effect\n  \
                 help: keep the node running, fix the problems that `status` reports, and run this \
                 command again. A speculative node may have to wait for its disk and the fencing \
                 coordinator before it leaves",
            ),
            ChangeError::Otherwise(Some(address)) => {
                write!(f, "a concurrent membership change put the node at {address}")
            }
            ChangeError::Otherwise(None) => f.write_str("a concurrent membership change removed the node"),
        }
    }
}

/// A node that does not respond within this time counts as unreachable.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// How many nodes of one worker [`ask_all`] asks at once.
const LANES: usize = 8;

/// Calls `ask` for all `nodes` concurrently, and returns the results in their order.
///
/// Each worker gets at most `LANES` threads, and a thread ends at its first slow failure. So a silent worker costs one
/// timeout however many nodes it has, and its remaining nodes count as timed out.
pub fn ask_all<T: Send>(
    deployment: &Deployment,
    nodes: &[NodeIndex],
    ask: impl Fn(NodeIndex) -> Result<T, QueryError> + Sync,
) -> Vec<(NodeIndex, Result<T, QueryError>)> {
    // Callers keep the connections.
    crate::start::raise_file_limit();
    let (located, mut workers) = (deployment.located(), BTreeMap::<_, Vec<NodeIndex>>::new());
    for &node in nodes {
        workers
            .entry((located.get(&node), deployment.workers.is_none().then_some(node)))
            .or_default()
            .push(node);
    }
    let queues = Vec::from_iter(workers.into_values().map(|nodes| (nodes.len(), Mutex::new(nodes))));
    let lane = &|queue: &Mutex<Vec<NodeIndex>>| {
        let next = || queue.lock().expect("the lock is not poisoned").pop();
        let (mut responses, mut is_silent) = (Vec::new(), false);
        while !is_silent && let Some(node) = next() {
            let (began, response) = (Instant::now(), ask(node));
            is_silent = response.is_err() && began.elapsed() >= Duration::from_secs(1);
            responses.push((node, response));
        }
        responses
    };
    let mut responses: BTreeMap<_, _> = std::thread::scope(|scope| {
        let lanes = queues.iter().flat_map(|(nodes, queue)| std::iter::repeat_n(queue, LANES.min(*nodes)));
        let threads = Vec::from_iter(lanes.map(|queue| scope.spawn(move || lane(queue))));
        threads.into_iter().flat_map(|thread| thread.join().expect("it does not panic")).collect()
    });
    let unasked = || Err(QueryError::from(io::Error::from(ErrorKind::TimedOut)));
    nodes.iter().map(|&node| (node, responses.remove(&node).unwrap_or_else(unasked))).collect()
}

/// Like [`Control::connect`]. If that fails, asks the other nodes whether `node` or its replicas have moved.
pub fn connect(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    node: NodeIndex,
) -> Result<Control, QueryError> {
    Control::connect(protocol, deployment, node).or_else(|error| {
        let survey = Survey::of_shard(protocol, deployment, node);
        if survey.runs(node) { Control::connect(protocol, survey.deployment(), node) } else { Err(error) }
    })
}

/// The protocol's `membership` request, if the protocol tracks voting members of `role` (or of the role that `role` is
/// a part of) instead of counting member slots.
///
/// The request takes a list of addresses for each such role, and whether to add or remove them.
pub fn membership(protocol: &dyn Protocol, role: u16) -> Option<RequestInfo> {
    let list =
        Schema::List(Box::new(Schema::Addr(protocol.role_infos[usize::from(role)].whole.unwrap_or(role))));
    let counts = |request: &RequestInfo| request.args.iter().any(|(_, schema)| *schema == list);
    protocol.requests.iter().find(|request| request.name == "membership").cloned().filter(counts)
}

/// A deployment's membership and health, as reported by the nodes that are reachable.
///
/// It queries every replica. For a node with replicas, it reports what the primary does.
pub struct Survey<'a> {
    protocol: &'a dyn Protocol,
    deployment: Deployment,
    directory: Directory,
    answers: BTreeMap<NodeIndex, Result<(Control, NodeStats), QueryError>>,
    /// The pairs (receiver, sender) of nodes that communicated during [`Survey::watch`].
    heard: Option<BTreeSet<(NodeIndex, NodeIndex)>>,
}

impl<'a> Survey<'a> {
    /// Queries all nodes in parallel, then queries again any node that the responses place at another address.
    pub fn take(protocol: &'a dyn Protocol, deployment: &Deployment) -> Survey<'a> {
        Survey::of(protocol, deployment, None)
    }

    /// Like [`Survey::take`], but queries only the shard of `node`. All other nodes count as unreachable.
    pub fn of_shard(protocol: &'a dyn Protocol, deployment: &Deployment, node: NodeIndex) -> Survey<'a> {
        Survey::of(protocol, deployment, Some(node))
    }

    fn of(protocol: &'a dyn Protocol, deployment: &Deployment, shard: Option<NodeIndex>) -> Survey<'a> {
        let directory = deployment.directory().unwrap_or_default();
        let mut survey = Survey {
            protocol,
            deployment: deployment.clone(),
            directory,
            answers: BTreeMap::new(),
            heard: None,
        };
        let mut tried = BTreeSet::new();
        loop {
            survey.deployment.follow(&survey.directory);
            // If no node responded, try the empty slots too: all initial members may have left.
            let nobody = !tried.is_empty() && survey.answers.values().all(Result::is_err);
            let slots = survey.deployment.nodes().into_iter();
            let slots = slots.filter(|&node| shard.is_none_or(|one| survey.share_shard(one, node)));
            let asked = slots.filter(|node| nobody || !survey.directory.is_absent(node.0));
            let located = survey.deployment.located();
            let nodes: Vec<NodeIndex> =
                asked.filter(|&node| tried.insert((node, located.get(&node).copied()))).collect();
            if nodes.is_empty() {
                survey.answers.retain(|node, _| !survey.directory.is_absent(node.0));
                if survey.answers.values().any(Result::is_err) {
                    survey.refresh();
                }
                return survey;
            }
            let deployment = &survey.deployment;
            let ask = |node: NodeIndex| {
                let mut control = Control::connect_within(protocol, deployment, node, RESPONSE_TIMEOUT)?;
                Ok((control.directory()?, control.stats()?, control))
            };
            for (node, answer) in ask_all(deployment, &nodes, ask) {
                answer.iter().for_each(|(heard, ..)| _ = survey.directory.merge(heard));
                survey.answers.insert(node, answer.map(|(_, stats, control)| (control, stats)));
            }
        }
    }

    /// Fetches the statistics again. Those taken before waiting for an unreachable node are stale, and may still show a
    /// node that had just stopped as alive.
    fn refresh(&mut self) {
        let running = self.answers.extract_if(.., |_, answer| answer.is_ok());
        let controls = BTreeMap::from_iter(running.filter_map(|(node, answer)| Some((node, answer.ok()?.0))));
        let nodes = Vec::from_iter(controls.keys().copied());
        let controls = Mutex::new(controls);
        let ask = |node: NodeIndex| {
            let control = controls.lock().expect("the lock is not poisoned").remove(&node);
            let mut control: Control = control.expect("each node is asked once");
            control.stats().map(|stats| (control, stats))
        };
        self.answers.extend(ask_all(&self.deployment, &nodes, ask));
    }

    /// Waits until all responding nodes have received a new message from each other, for at most a few seconds. Nodes
    /// take a while to detect a broken link, and no state should be discarded in reliance on a link that has just
    /// failed.
    pub fn watch(&mut self) {
        if self.heard.is_some() {
            return;
        }
        let (began, mut heard) = (Instant::now(), BTreeSet::new());
        loop {
            let since = began.elapsed();
            self.refresh();
            let running: Vec<NodeIndex> = self.present().filter(|&node| self.runs(node)).collect();
            let pairs = running.iter().flat_map(|&one| running.iter().map(move |&other| (one, other)));
            let (mut all, shards) = (true, shards(self.protocol, &self.deployment.layout()));
            let linked = pairs
                .filter(|&(one, other)| one != other && shard_of(one, shards) == shard_of(other, shards));
            for (one, other) in linked {
                let name = self.deployment.node_name(other);
                let mut peers = self.stats(one).into_iter().flat_map(|stats| &stats.peers);
                if peers.any(|peer| {
                    peer.node == name && peer.connected && u128::from(peer.silent_ms) < since.as_millis()
                }) {
                    heard.insert((one, other));
                }
                all &= heard.contains(&(one, other));
            }
            if all || since >= RESPONSE_TIMEOUT {
                self.heard = Some(heard);
                return;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Whether a node has ever left or moved from this member slot.
    pub fn had_node(&self, node: NodeIndex) -> bool {
        self.directory.since(node.0) > 0
    }

    /// The deployment, with its nodes' current addresses.
    pub fn deployment(&self) -> &Deployment {
        &self.deployment
    }

    /// The membership, merged from all responses.
    pub(crate) fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Whether a node responds.
    pub fn runs(&self, node: NodeIndex) -> bool {
        self.stats(node).is_some()
    }

    /// The first failure of a certificate. The survey then cannot tell which nodes run.
    pub fn certificate_error(&self) -> Option<&QueryError> {
        self.answers
            .values()
            .filter_map(|answer| answer.as_ref().err())
            .find(|error| error.concerns_certificate())
    }

    /// A node that must be replaced together with this one, and still has its state. One that waits at the restart
    /// barrier does not count.
    pub fn survivor(&self, node: NodeIndex) -> Option<String> {
        let mut group = replaced_together(self.protocol, &self.deployment, node).into_iter();
        let serves = |other| self.stats(other).is_some_and(|stats| !stats.waiting);
        group.find(|&other| other != node && serves(other)).map(|other| self.deployment.node_name(other))
    }

    /// If `node` speculates, describes a speculating peer that may not know all that the others know about where WALs
    /// have ended.
    ///
    /// Without `node`'s data directory, such a peer would treat as durable everything that `node` wrote, or has fenced.
    pub fn uninformed_peer(&mut self, node: NodeIndex) -> Option<String> {
        let speculates = self.deployment.speculates(self.protocol);
        if !speculates[node.0 as usize] {
            return None;
        }
        let together = replaced_together(self.protocol, &self.deployment, node);
        let takes_part =
            |other: &NodeIndex| speculates[other.0 as usize] && *other != node && !together.contains(other);
        let others: Vec<NodeIndex> = self.present().filter(takes_part).collect();
        self.watch();
        let sick = others
            .iter()
            .map(|&other| (other, self.runs(other), self.writes(other)))
            .find(|(.., writes)| !writes);
        let name = |node: &NodeIndex| self.deployment.node_name(*node);
        if let Some((sick, runs, _)) = sick {
            let why = if runs { "cannot write to its disk" } else { "does not respond" };
            return Some(format!("{} {why}", name(&sick)));
        }
        let mut pairs = others.iter().flat_map(|one| others.iter().map(move |other| (one, other)));
        let (one, other) = pairs.find(|(one, other)| one != other && self.is_unheard(**one, **other))?;
        Some(format!("{} receives nothing from {}", name(one), name(other)))
    }

    /// Whether `one` received nothing from `other` during [`Survey::watch`].
    fn is_unheard(&self, one: NodeIndex, other: NodeIndex) -> bool {
        self.heard.as_ref().is_some_and(|heard| !heard.contains(&(one, other)))
    }

    /// Describes an unhealthy node that has the same role and partition as one of the parts of `node`'s instance.
    ///
    /// Returns `None` for a stopped deployment, whose health is unknown. If the protocol has voting `members`, only
    /// those are considered.
    pub fn unhealthy_counterpart(&mut self, node: NodeIndex, members: Option<&[u32]>) -> Option<String> {
        if self.is_stopped() {
            return None;
        }
        self.watch();
        let fellows: Vec<NodeIndex> =
            self.parts(node).into_iter().flat_map(|part| self.fellows(part)).collect();
        let layout = self.deployment.layout();
        let counts = |other: &NodeIndex| {
            members
                .zip(layout.position(*other))
                .is_none_or(|(members, position)| members.contains(&position.instance))
        };
        fellows.into_iter().filter(counts).find_map(|other| {
            let name = self.deployment.node_name(other);
            let Some(stats) = self.stats(other) else { return Some(format!("{name} does not respond")) };
            if let Some(alarm) = stats.alarms.first() {
                return Some(format!("{name} raises an alarm: {alarm}"));
            }
            let well = self.works(other, node) && self.writes(other);
            (!well).then(|| format!("{name} cannot write to its disk, or does not reach the others"))
        })
    }

    /// Describes another unreachable node, if it or `node` is the only instance of its role.
    ///
    /// A role's only instance may be the only node that knows which others are up to date, and it can recover that only
    /// from them.
    pub fn down_together(&self, node: NodeIndex) -> Option<String> {
        let (layout, own) = (self.deployment.layout(), self.instance(node));
        let is_only = |node| {
            layout
                .position(node)
                .is_some_and(|position| layout.roles[usize::from(position.role)].instances == 1)
        };
        let mut down = self.away(node).into_iter().filter(|other| !own.contains(other));
        let other = down.find(|&other| !self.is_stopped() && (is_only(node) || is_only(other)))?;
        Some(format!(
            "{} does not respond either, and one of the two nodes is the only instance of its role: the \
             other nodes may continue from an older state",
            self.deployment.node_name(other)
        ))
    }

    /// If `node` votes, and the other voters are too few to restore its state, returns their number and the size of a
    /// majority. `members` are the protocol's voting members, if it tracks them.
    pub fn lacks_majority(&self, node: NodeIndex, members: Option<&[u32]>) -> Option<(usize, usize)> {
        let layout = self.deployment.layout();
        let position = |node| layout.position(node).expect("a node of the layout");
        let role = position(node).role;
        let others = self.fellows(node).into_iter().map(|other| position(other).instance);
        let (others, all) = match members {
            Some(members) if members.contains(&position(node).instance) => {
                (others.filter(|other| members.contains(other)).count(), members.len())
            }
            None if self.protocol.role(role).uses_majority => {
                (others.count(), layout.roles[usize::from(role)].instances as usize)
            }
            _ => return None,
        };
        (others <= all / 2).then_some((others, all / 2 + 1))
    }

    /// The statistics of a node or a replica, if it responds.
    pub fn stats(&self, node: NodeIndex) -> Option<&NodeStats> {
        Some(&self.answers.get(&self.responder(node))?.as_ref().ok()?.1)
    }

    /// The primary of `node` if it has one, and otherwise `node` itself.
    fn responder(&self, node: NodeIndex) -> NodeIndex {
        let epoch = |replica: NodeIndex| {
            let status = self.answers.get(&replica)?.as_ref().ok()?.1.replica.as_ref()?;
            (status.is_primary && node.slot().is_none()).then_some((status.epoch, replica))
        };
        (0..SLOTS).filter_map(|slot| epoch(node.replica(slot))).max().map_or(node, |(_, primary)| primary)
    }

    /// Whether `node`'s disk is healthy, and it reaches at least half of the responding nodes of each role, not
    /// counting `without`.
    fn works(&self, node: NodeIndex, without: NodeIndex) -> bool {
        let Some(stats) = self.stats(node) else { return false };
        let troubles = stats.health_problems();
        let troubled = |with: &str| troubles.iter().any(|trouble| trouble.with == with);
        let others: Vec<NodeIndex> =
            self.peers(node).filter(|&other| other != without && self.runs(other)).collect();
        let cut = |&&other: &&NodeIndex| {
            troubled(&self.deployment.node_name(other))
                || self.is_unheard(node, other)
                || self.is_unheard(other, node)
        };
        let layout = self.deployment.layout();
        let role = |node: &NodeIndex| layout.position(*node).map(|position| position.role);
        let mut roles = others.chunk_by(|one, other| role(one) == role(other));
        !troubled(DISK) && roles.all(|role| 2 * role.iter().filter(cut).count() <= role.len())
    }

    /// Whether `node`'s disk accepts a write, which an idle node would not know. If not, the node counts as
    /// unreachable.
    pub fn writes(&mut self, node: NodeIndex) -> bool {
        let node = self.responder(node);
        if let Some(Ok((control, _))) = self.answers.get_mut(&node)
            && let Err(error) = control.probe()
        {
            self.answers.insert(node, Err(error));
        }
        self.runs(node)
    }

    /// The peers of `node` that are unreachable.
    fn away(&self, node: NodeIndex) -> Vec<NodeIndex> {
        self.peers(node).filter(|&other| !self.runs(other)).collect()
    }

    fn alone(&self, node: NodeIndex) -> String {
        let name = self.deployment.node_name(node);
        format!(
            "{name} was not removed: no other node of its role is healthy and reachable\n  \
             help: fix the problems that `status` reports"
        )
    }

    /// The other members with the same role and partition as `node`.
    fn fellows(&self, node: NodeIndex) -> Vec<NodeIndex> {
        let layout = self.deployment.layout();
        let part = |node| layout.position(node).map(|position| (position.role, position.partition));
        self.present().filter(|&other| other != node && part(other) == part(node)).collect()
    }

    fn present(&self) -> impl Iterator<Item = NodeIndex> {
        (0..self.deployment.layout().nodes()).filter(|&node| !self.directory.is_absent(node)).map(NodeIndex)
    }

    /// Whether two nodes are in the same shard, and therefore communicate. Always true unless the protocol is sharded.
    pub fn share_shard(&self, one: NodeIndex, other: NodeIndex) -> bool {
        let shards = shards(self.protocol, &self.deployment.layout());
        shard_of(one.logical(), shards) == shard_of(other.logical(), shards)
    }

    /// The other nodes that are present in a node's shard.
    fn peers(&self, node: NodeIndex) -> impl Iterator<Item = NodeIndex> {
        self.present().filter(move |&other| other != node && self.share_shard(node, other))
    }

    /// The nodes of a node's [instance](Survey::instance) in its shard.
    fn parts(&self, node: NodeIndex) -> Vec<NodeIndex> {
        self.instance(node).into_iter().filter(|&other| self.share_shard(node, other)).collect()
    }

    /// Whether `change` is already in effect. Applying it again then does nothing, so a failed command is safe to
    /// retry.
    pub fn is_done(&self, node: NodeIndex, change: Change) -> bool {
        match change {
            Change::Add(address) => {
                !self.directory.is_absent(node.0) && self.deployment.address(node) == Some(address)
            }
            // Ignore the deployment file, which may have been edited first.
            Change::Move(address) => self.directory.address(node.0) == Some(address),
            Change::Remove => self.directory.is_absent(node.0),
        }
    }

    /// Runs the checks of [`Survey::change`] without changing anything, for callers that have other steps to take
    /// first.
    pub fn check(&self, node: NodeIndex, change: Change) -> Result<(), ChangeError> {
        if !self.peers(node).any(|other| self.runs(other)) {
            let mut errors =
                self.answers.iter().filter(|(other, _)| **other != node && self.share_shard(node, **other));
            let error = errors.find_map(|(_, answer)| answer.as_ref().err());
            return Err(ChangeError::NotAccepted(
                error.map_or("there is no other node".into(), QueryError::to_string),
            ));
        }
        if self.is_done(node, change) {
            return Ok(());
        }
        self.allows(node, change).and_then(|()| self.spares(node, change))
    }

    /// Fails unless every majority of `node`'s role contains another node that is reachable.
    ///
    /// Otherwise the node's old process, if restarted, could form a majority with nodes that have not learned of the
    /// move, and decide independently of the new process. Roles with two instances are assumed not to vote.
    pub fn check_move_is_fenced(&self, node: NodeIndex) -> Result<(), ChangeError> {
        let fellows = self.fellows(node);
        let away = fellows.iter().filter(|&&other| !self.runs(other));
        let away: Vec<String> = away.map(|&other| self.deployment.node_name(other)).collect();
        if fellows.len() < 2 || 2 * (away.len() + 1) <= fellows.len() + 1 {
            return Ok(());
        }
        Err(ChangeError::Impossible(format!(
            "{} cannot be notified, and could form a majority of the role with {} at its old address\n  \
             help: start the unreachable nodes first; or make sure that the moved node never starts at \
             its old address again, and pass `--old-is-gone`",
            away.join(", "),
            self.deployment.node_name(node)
        )))
    }

    /// Moves a node whose state is in the log service, while no node is running. The node announces the move when it
    /// starts.
    pub fn move_offline(mut self, node: NodeIndex, address: SocketAddr) -> Result<(), ChangeError> {
        self.allows(node, Change::Move(address))?;
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.directory.set(node.0, Some(address), 0, now.as_millis() as u64);
        self.place(node, address, &self.directory.change_of(node.0))
    }

    /// Allows a node whose state is in the log service to start only at `address`.
    fn place(
        &self,
        node: NodeIndex,
        address: SocketAddr,
        unannounced: &Directory,
    ) -> Result<(), ChangeError> {
        let position = self.deployment.layout().position(node).expect("a node of the layout");
        data_dir::place(&self.deployment, position, address, unannounced)
            .map_err(|error| ChangeError::NotAccepted(error.to_string()))
    }

    /// All nodes of the instance that a node belongs to: the partitions of its role, and those of the role's other
    /// parts.
    pub fn instance(&self, node: NodeIndex) -> Vec<NodeIndex> {
        let (layout, roles) = (self.deployment.layout(), self.protocol.role_infos);
        let whole = |role: u16| roles[usize::from(role)].whole.unwrap_or(role);
        let instance = |node| layout.position(node).map(|position| (whole(position.role), position.instance));
        (0..layout.nodes()).map(NodeIndex).filter(|&other| instance(other) == instance(node)).collect()
    }

    /// Whether no node responds.
    pub fn is_stopped(&self) -> bool {
        self.answers.values().all(Result::is_err)
    }

    /// Makes a change, and waits up to `timeout` until all reachable nodes know of it. Returns the nodes that do not
    /// know yet, which learn of it when they reconnect.
    pub fn change(
        mut self,
        node: NodeIndex,
        change: Change,
        timeout: Duration,
    ) -> Result<Vec<NodeIndex>, ChangeError> {
        if change == Change::Remove {
            self.watch();
        }
        self.check(node, change)?;
        let address = match change {
            Change::Add(address) | Change::Move(address) => Some(address),
            Change::Remove => None,
        };
        address.map_or(Ok(()), |address| self.place(node, address, &Directory::default()))?;
        if self.is_done(node, change) {
            return Ok(self.away(node));
        }
        // If peers may depend on the node's WAL, only the node can report where it ends, or the fencing coordinator if
        // the node was fenced.
        let speculates = self.deployment.speculates(self.protocol);
        let retires = change == Change::Remove && speculates[node.0 as usize];
        let fellows = self.fellows(node);
        let mut stays = None;
        if change == Change::Remove {
            stays = fellows.iter().copied().find(|&other| self.works(other, node) && self.writes(other));
            stays.ok_or_else(|| ChangeError::Impossible(self.alone(node)))?;
        }
        let mut deciders: Vec<NodeIndex> = self.peers(node).collect();
        if retires {
            deciders.retain(|other| speculates[other.0 as usize]);
            deciders.insert(0, node);
        } else {
            // Concurrent commands for one role pick the same node, which serialises them. A primary comes last,
            // because its standbys do not record the change.
            let is_replicated = |other| self.responder(other) != other;
            deciders.sort_by_key(|&other| {
                (!self.works(other, node), is_replicated(other), fellows.contains(&other))
            });
        }
        let mut outcome = Err(QueryError::Declined("no node that can decide the change is reachable".into()));
        for decider in deciders {
            let decider = self.responder(decider);
            // A node whose disk hangs would apply the change at some unknown later time.
            if !self.writes(decider) {
                continue;
            }
            let Some(Ok((control, _))) = self.answers.get_mut(&decider) else { continue };
            outcome = control.set_member_slot(node, address, stays);
            // Only some nodes can decide a speculating node's removal, so try the next.
            if outcome.is_ok() || !retires {
                break;
            }
        }
        let mut late = self.away(node);
        outcome.map_err(|error| match error {
            QueryError::Declined(why) => ChangeError::NotAccepted(why),
            _ => ChangeError::Pending,
        })?;

        let before = self.directory.version(node.0);
        let until = Instant::now() + timeout;
        let mut known = false;
        let peers = BTreeSet::from_iter(self.peers(node).map(|other| self.responder(other)));
        for (other, answer) in self.answers.into_iter().filter(|(other, _)| peers.contains(other)) {
            let Ok((mut control, _)) = answer else { continue };
            loop {
                match control.directory().map(|heard| heard.entry(node.0)) {
                    Ok(Some(entry)) if entry.version > before => match entry.address == address {
                        true => {
                            known = true;
                            break;
                        }
                        false => return Err(ChangeError::Otherwise(entry.address)),
                    },
                    Ok(_) if Instant::now() < until => std::thread::sleep(Duration::from_millis(20)),
                    // The node has exited meanwhile, or is partitioned.
                    Ok(_) | Err(_) => {
                        late.push(other);
                        break;
                    }
                }
            }
        }
        if known { Ok(late) } else { Err(ChangeError::Pending) }
    }

    /// Checks that a change is valid for the current membership.
    fn allows(&self, node: NodeIndex, change: Change) -> Result<(), ChangeError> {
        let Survey { protocol, deployment, directory, .. } = self;
        let name = deployment.node_name(node);
        match (change, directory.is_absent(node.0)) {
            (Change::Add(_), false) => {
                return impossible(format!(
                    "{name} is already a member, at another address\n  \
                     help: to change its address, use `member move`; to add another node, its role needs \
                     a `spare` instance in the deployment file"
                ));
            }
            (Change::Move(_), true) => {
                return impossible(format!("{name} is not a member\n  help: add it with `member add`"));
            }
            (Change::Add(address) | Change::Move(address), _) => {
                deployment.exposes(address).map_or(Ok(()), impossible)?;
                let mut located = deployment.located();
                located.retain(|&other, at| other != node && *at == address && !directory.is_absent(other.0));
                let has_it = located.into_keys().next();
                // With `workers`, the nodes at one address share a thread.
                let Some(other) = has_it.filter(|_| deployment.workers.is_none()) else { return Ok(()) };
                return impossible(format!("{address} is the address of {}", deployment.node_name(other)));
            }
            (Change::Remove, _) => {}
        }
        let layout = deployment.layout();
        let role = layout.position(node).expect("a node of the layout").role;
        let instances = layout.roles[usize::from(role)].instances;
        let partitions = layout.roles[usize::from(role)].partitions;
        let first = layout.first(role);
        let whole = |instance: &u32| {
            let mut nodes = (0..partitions).map(|partition| first + instance * partitions + partition);
            nodes.all(|other| other != node.0 && !directory.is_absent(other))
        };
        let rest = (0..instances).filter(whole).count() as u32;
        let needs = match protocol.role(role).uses_majority {
            true if rest <= instances / 2 => "a majority of them",
            false if rest == 0 => "one",
            _ => return Ok(()),
        };
        impossible(format!(
            "without {name} there would be {rest} of {instances} instances, and the protocol needs \
             {needs}\n  \
             help: add another instance first, or move this one with `member move`"
        ))
    }

    /// Checks that the other nodes can continue without the process that a change stops.
    fn spares(&self, node: NodeIndex, change: Change) -> Result<(), ChangeError> {
        let name = self.deployment.node_name(node);
        let mut peers = self.present().filter_map(|other| self.stats(other)).flat_map(|stats| &stats.peers);
        let heard = peers.any(|peer| {
            peer.node == name && peer.connected && peer.silent_ms < RESPONSE_TIMEOUT.as_millis() as u64
        });
        let is_whole = |other| self.parts(other).into_iter().all(|part| self.runs(part));
        match change {
            Change::Remove if !self.fellows(node).into_iter().any(|other| self.works(other, node)) => {
                impossible(self.alone(node))
            }
            // A healthy counterpart for each part is not enough: they may belong to different instances.
            Change::Remove if !self.fellows(node).into_iter().any(is_whole) => impossible(format!(
                "{name} was not removed: no other instance of its role is running with all its parts\n  \
                 help: fix the problems that `status` reports"
            )),
            // Only the protocol knows whether the node is needed, so leave stopping it to the operator.
            Change::Move(_) if (self.runs(node) || heard) && self.deployment.workers.is_some() => {
                impossible(format!(
                    "{name} is still running\n  \
                     help: check with `status` that the other hosts can work without its host, stop its host's \
                     process gracefully, and then move the node"
                ))
            }
            Change::Move(_) if self.runs(node) || heard => impossible(format!(
                "{name} is still running\n  \
                 help: check with `status` that the other nodes can work without it, stop it, and then \
                 move it"
            )),
            _ => Ok(()),
        }
    }
}

fn impossible(why: String) -> Result<(), ChangeError> {
    Err(ChangeError::Impossible(why))
}
