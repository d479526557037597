//! The host: all the logic of a node, and of a client, without I/O.
//!
//! Everything that keeps a node safe among others is decided here. [`Environment`] supplies the network, the WAL and
//! the application, and time is an argument. The TCP runtime and the simulator are shells around the same host, so the
//! simulator tests the code that is deployed.
//!
//! A [`Host::round`] reads a bounded amount of input (`receive.rs`), runs a macro-step on it (`step.rs`), and writes
//! once to each destination (`send.rs`). What arrives meanwhile is the next round's batch, so batching adapts to the
//! load, up to a bound on a tick's time (`quota.rs`). Handshakes are in `connect.rs`, and periodic work is in
//! `housekeeping.rs`.
//!
//! These steps coordinate components, each of which states its invariant: `links`, `peers`, `clients`, `backpressure`,
//! `durability`, `membership`, `barrier`, `group`, `replicas`, `primary`, `trace`, `latency`, `speculation`
//! and `upgrade`.
//!
//! Under light load a round finds the CPU caches cold, and its cost follows the amount of code that it runs through. So
//! what few rounds need is kept out of line, with `#[cold]`.

mod backpressure;
mod barrier;
pub mod client;
mod clients;
mod clock;
mod config;
mod conn;
mod connect;
mod counters;
mod cut;
mod durability;
mod environment;
mod exit;
mod gone;
mod group;
mod housekeeping;
mod latency;
mod links;
mod membership;
mod network;
mod peers;
mod primary;
mod quota;
mod receive;
mod replicas;
mod send;
mod shard;
mod speculation;
mod step;
mod trace;
mod upgrade;

pub use backpressure::PROGRESS_TIMEOUT;
pub use config::{Config, Limits, Pace};
pub use conn::{Fill, Sock, WrongPeer, append_by};
pub use counters::Counters;
pub use cut::Cut;
pub use environment::{Environment, HostObserver};
pub use exit::Exit;
pub use gone::{HEARD, LEFT};
pub use group::GroupPolicy;
pub use latency::Responses;
pub use links::STRANGERS;
pub use membership::{DEPLOYMENT, MembershipError};
pub use speculation::{Breach, SpeculationConfig};
pub use trace::{Input, Span};

use crate::link::directory::Directory;
use crate::link::points::Point;
use crate::node::{Node, NodeIndex, Outbox};
use backpressure::{Backpressure, Cluster};
use barrier::Barrier;
use clock::{Clock, Throttle};
use durability::Durability;
use membership::Membership;
use network::Network;
use speculation::Speculation;
use std::net::SocketAddr;
use std::time::Duration;

/// The timer rows that fire in one macro-step.
const TIMERS_AT_ONCE: usize = 4096;
/// How often a warning about a lasting condition is repeated.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// A node, with everything that it needs in order to run among others.
pub struct Host<O: Environment> {
    config: Config,
    /// The network, the WAL and the application.
    pub outside: O,
    counters: Counters,
    latencies: latency::Latencies,
    clock: Clock,

    node: Box<dyn Node>,
    out: Outbox,
    steps: step::Steps,
    quota: quota::Quota,
    watched: gone::Watched,

    net: Network<O::Sock>,
    members: Membership,
    barrier: Barrier,
    backpressure: Backpressure,
    durability: Durability,
    replicas: replicas::Replicas,
    standing: primary::Standing,
    tracer: trace::Tracer,
    upgrade: upgrade::Upgrade,
    speculation: Option<Box<Speculation>>,

    handshakes: connect::Handshakes,
    /// Queries of tools, with the numbers of their connections.
    questions: Vec<(usize, String)>,
    shutdown: Option<housekeeping::Shutdown>,
    is_paused: bool,
    is_frozen: bool,
    housekeeping_at: Duration,
    /// When clocks and histories are sent next.
    gossip_at: Duration,
}

impl<O: Environment> Host<O> {
    /// A host for a node that is ready for its first tick. `now` is monotonic time from any origin, here and elsewhere.
    pub fn new(
        mut config: Config,
        node: Box<dyn Node>,
        mut outside: O,
        now: Duration,
    ) -> Result<Host<O>, O::Error> {
        let appended = outside.durable()?;
        let members = Membership::new(&mut config, now);
        let speculation = config.speculates.take().map(|speculates| {
            Box::new(Speculation::new(speculates, &config, members.directory(), &*node, appended))
        });
        let accepted = speculation.as_ref().is_none_or(|speculation| !speculation.fencing.is_unheard());
        Ok(Host {
            outside,
            counters: Counters::default(),
            latencies: latency::Latencies::default(),
            clock: Clock::new(config.shard, now),
            node,
            out: Outbox::default(),
            steps: step::Steps::new(config.boot),
            quota: quota::Quota::new(config.requests_per_round),
            watched: gone::Watched::default(),
            net: Network {
                links: links::Links::new(&config, &members, now),
                peers: peers::Peers::new(config.shard, std::mem::take(&mut config.met), now),
                clients: clients::Clients::default(),
            },
            members,
            barrier: Barrier::new(&config),
            backpressure: Backpressure::new(config.shard, now),
            durability: Durability::new(appended, config.stateless, accepted),
            replicas: replicas::Replicas::new(config.has_diverged),
            standing: primary::Standing::Serving,
            tracer: trace::Tracer::default(),
            upgrade: upgrade::Upgrade::default(),
            speculation,
            handshakes: connect::Handshakes::default(),
            questions: Vec::new(),
            shutdown: None,
            is_paused: false,
            is_frozen: false,
            housekeeping_at: now,
            gossip_at: now,
            config,
        })
    }

    /// Runs a round: reads input, ticks, appends to the WAL and writes. Rules see `clock_ms` as the time.
    pub fn round<L: HostObserver>(
        &mut self,
        now: Duration,
        clock_ms: u64,
        observer: &mut L,
    ) -> Result<(), Exit<O::Error>> {
        let paused = self.clock.advance(now, clock_ms, self.config.pace.housekeeping);
        if !paused.is_zero() {
            self.backpressure.resumed(now, paused);
        }
        self.counters.rounds += 1;
        self.receive(now, observer)?;
        if let Some(member) = self.barrier.restarted_member() {
            return Err(Exit::Outlived { fellow: self.config.name_of(member).into() });
        }
        if self.handshakes.must_exit() {
            return Err(Exit::Evicted { by: None });
        }
        if self.members.has_news() {
            self.adopt_directory(now)?;
        }
        if self.barrier.is_waiting() {
            self.advance_barrier(now);
        }
        let timed =
            self.quota.end_reading().map(|requests| (requests, self.steps.inputs, self.outside.clock()));
        self.step(clock_ms, observer)?;
        if let Some((requests, inputs, began)) = timed {
            let took = self.outside.clock().saturating_sub(began);
            let (writes, waiting) = (self.net.peers.dirty().len(), self.net.links.readable_len());
            self.quota.adapt(requests, &quota::Round { took, inputs, writes, waiting });
        }
        self.send(now)?;
        if let Some(speculation) = self.speculation.as_mut().filter(|_| self.members.is_leaving()) {
            speculation.leave(&mut self.members, &self.durability, &mut self.net, clock_ms);
        }
        if now >= self.housekeeping_at {
            self.housekeeping(now)?;
        } else if self.speculation.as_ref().is_some_and(|speculation| speculation.has_grown(now)) {
            self.compact_journal();
        }
        Ok(())
    }

    /// How long the shell may sleep if no input arrives.
    pub fn idle(&mut self, now: Duration, clock_ms: u64) -> Duration {
        let suspended = self.is_suspended();
        let has_work = self.steps.has_work() || self.watched.any_gone() || self.node.has_input();
        if has_work && !suspended || self.members.has_news() || self.may_read(now) {
            return Duration::ZERO;
        }
        let mut wait = self.housekeeping_at.saturating_sub(now);
        if self.shutdown.is_some() {
            wait = wait.min(Duration::from_millis(10));
        }
        if let Some(due) = self.node.next_due_ms()
            && !suspended
            && !self.holds_timers()
        {
            wait = wait.min(Duration::from_millis(due.saturating_sub(clock_ms)));
        }
        if let Some(at) = self.speculation.as_ref().and_then(|speculation| speculation.settle_at()) {
            wait = wait.min(at.saturating_sub(now));
        }
        wait
    }

    /// Moves a node to `address` from the next round on, or removes it if that is `None`. This supersedes the process
    /// that had the member slot.
    pub fn change(&mut self, node: u32, address: Option<SocketAddr>) -> Result<(), MembershipError> {
        if node as usize >= self.config.names.len() {
            return Err(MembershipError::NoSuchNode(node));
        }
        if let Some(speculation) = self.speculation.as_ref().filter(|s| address.is_none() && s.with(node)) {
            return speculation.remove(node, &mut self.members, self.clock.wall_ms());
        }
        let met = self
            .net
            .peers
            .last_incarnation(node, self.directory())
            .map_or(0, |last_known| last_known.incarnation);
        let incarnation = if node == self.config.me { self.config.incarnation } else { met };
        self.members.set(node, address, incarnation, self.clock.wall_ms());
        Ok(())
    }

    /// Adopts changes of membership from the next round on.
    pub fn learn(&mut self, changes: &Directory) {
        self.members.learn(changes);
    }

    /// Injects a bug for tests of the simulator: the node ticks without waiting for its group.
    #[doc(hidden)]
    pub fn skip_barrier(&mut self) {
        self.barrier.pass(self.clock.now());
    }

    /// Whether the node runs no ticks, for now or for good.
    fn is_suspended(&self) -> bool {
        self.members.is_retired()
            || self.barrier.is_closed()
            || self.standing.is_suspended()
            || self.replicas.has_diverged()
            || self.is_in_doubt()
            || self.has_finished()
            || self.is_frozen
    }

    fn cluster(&self) -> Cluster<'_, O::Sock> {
        Cluster { config: &self.config, net: &self.net, members: &self.members }
    }
}

/// The state of a host, for status reports and for the simulator.
impl<O: Environment> Host<O> {
    /// The node.
    pub fn node(&self) -> &dyn Node {
        &*self.node
    }

    /// Whether a round at `now` does the periodic work, which includes snapshots.
    pub fn is_housekeeping_due(&self, now: Duration) -> bool {
        now >= self.housekeeping_at
    }

    /// When the next timer is due, by the node's clock.
    pub fn next_due_ms(&mut self) -> Option<u64> {
        self.node.next_due_ms()
    }

    /// Whether the node has met all peers, and does not wait for its group.
    pub fn is_ready(&self) -> bool {
        self.members.has_met_all() && !self.is_waiting()
    }

    /// Whether the node waits for the nodes that share its fate, and has therefore run no tick.
    pub fn is_waiting(&self) -> bool {
        self.barrier.is_waiting()
    }

    /// The members that a waiting node is not connected to. If it is connected to all, the members that have not
    /// confirmed its view.
    pub fn awaited_members(&self) -> Vec<NodeIndex> {
        self.barrier.awaited(&self.net, &self.members)
    }

    /// The empty member slots, and the addresses of nodes that have moved.
    pub fn directory(&self) -> &Directory {
        self.members.directory()
    }

    /// The directory as it will be from the next round on.
    pub fn next_directory(&self) -> Directory {
        self.members.next_directory()
    }

    /// The counters, including the traffic of open connections.
    pub fn counted(&self) -> Counters {
        let mut counters = self.counters.clone();
        for link in self.net.links.iter() {
            counters.bytes_in += link.conn.bytes_in;
            counters.bytes_out += link.conn.bytes_out;
        }
        counters
    }

    /// The released replies, refusals and redirects for the request with this tag.
    pub fn responses(&self, tag: u16) -> [Responses; 3] {
        self.latencies.of(tag)
    }

    /// The last rule that had an arithmetic error.
    pub fn lost_rule(&self) -> Option<&str> {
        Some(&*self.counters.no_value_rule).filter(|rule| !rule.is_empty())
    }

    /// How long the oldest held output has waited for WALs.
    pub fn lag(&self, now: Duration) -> Duration {
        self.durability.oldest_held().map_or(Duration::ZERO, |(at, _)| now.saturating_sub(at))
    }

    /// The number of rounds whose outputs wait for WALs.
    pub fn held(&self) -> usize {
        self.durability.held_rounds()
    }

    /// Whether the node has as many clients as it has room for.
    pub fn is_crowded(&self) -> bool {
        self.net.links.clients() >= self.config.guests
    }

    /// Whether this node applies backpressure, so that no node takes requests.
    pub fn has_backpressure(&self) -> bool {
        self.backpressure.has_backpressure()
    }

    /// Whether the journal and the held messages of a speculating node have reached their limit.
    pub fn is_full(&self) -> bool {
        self.speculation.as_ref().is_some_and(|speculation| {
            let held: usize =
                self.net.peers.iter().map(|(_, peer)| peer.stream.queued() - peer.stream.due()).sum();
            speculation.journal.len() + held > self.config.limits.queue_bytes
        })
    }

    /// Whether the program has broken its own rules in a state that may yet be rolled back.
    pub fn is_in_doubt(&self) -> bool {
        self.speculation.as_ref().is_some_and(|speculation| speculation.is_in_doubt())
    }

    /// Whether the current state can no longer be rolled back. Without speculation that is always so.
    pub fn is_certain(&self) -> bool {
        let is_durable = self.durability.durable() >= self.durability.appended();
        self.speculation.as_ref().is_none_or(|speculation| speculation.on.is_empty() && is_durable)
    }

    /// The records of other nodes that the state depends on, and that may still be lost.
    pub fn dependencies(&self) -> impl Iterator<Item = &Point> {
        self.speculation.iter().flat_map(|speculation| speculation.on.iter())
    }

    /// The nodes whose WALs delay this node's next responses, or have delayed responses for long.
    pub fn waits_for(&self) -> impl Iterator<Item = u32> {
        self.speculation
            .iter()
            .flat_map(|speculation| speculation.awaited(&self.durability, self.clock.now()))
    }

    /// After a graceful shutdown under a fencing coordinator: the last record, if the fencing coordinator has
    /// acknowledged all of them.
    pub fn settled(&self) -> Option<u64> {
        self.speculation.as_ref().and_then(|speculation| speculation.settled())
    }

    /// The name of the fencing coordinator (the fencing coordinator), which may be this node.
    pub fn fencing_coordinator(&self) -> Option<&str> {
        Some(self.config.name_of(self.speculation.as_ref()?.fencing.node()?))
    }

    /// Warnings about peers that wrongly consider this node fenced, and about repeatedly fenced nodes.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.speculation.iter().flat_map(|s| s.warnings(&self.net.peers, &self.members, self.clock.now()))
    }

    /// The other nodes of this node's shard.
    pub fn peers(&self) -> impl Iterator<Item = NodeIndex> {
        self.net.peers.numbers().filter(|&node| self.members.is_peer(node)).map(NodeIndex)
    }

    /// Whether this node, or an earlier incarnation, has met that one with a WAL.
    pub fn has_met(&self, NodeIndex(node): NodeIndex) -> bool {
        self.net.peers.get(node).is_some_and(|peer| peer.last_known.durable.epoch > 0)
    }

    /// The highest incarnation that this node has, or knows of any peer.
    pub fn highest_incarnation(&self) -> u64 {
        self.net
            .peers
            .iter()
            .map(|(_, peer)| peer.last_known.incarnation)
            .fold(self.config.incarnation, u64::max)
    }

    /// The status of another node.
    pub fn peer(&self, NodeIndex(node): NodeIndex, now: Duration) -> PeerStatus<'_> {
        let (peer, connected) = (self.net.peers.get(node), self.net.links.connection(node).is_some());
        let fencing = self.speculation.as_ref().map(|speculation| &speculation.fencing);
        PeerStatus {
            name: self.config.name_of(node),
            connected,
            silent: now.saturating_sub(self.net.heard_at(node)),
            queued: peer.map_or(0, |peer| peer.stream.due()),
            pressed: self.backpressure.delays(node, &self.cluster(), now),
            given_up: !connected && peer.is_some_and(peers::Peer::is_evicted),
            awaited: self.waits_for().any(|other| other == node),
            is_fencing_coordinator: fencing.is_some_and(|fencing| fencing.other() == Some(node)),
            cut_off: fencing.is_some_and(|fencing| fencing.has_cut_off(node)),
            stuck: fencing.is_some_and(|fencing| fencing.is_stuck(node)),
            absent: self.members.is_absent(node),
            refusal: peer.and_then(|peer| peer.refusal.as_deref()),
        }
    }
}

/// The status of a peer, as one node sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerStatus<'a> {
    /// The peer's name.
    pub name: &'a str,
    /// Whether there is a connection to the peer.
    pub connected: bool,
    /// The time since anything arrived from the peer.
    pub silent: Duration,
    /// The bytes that the peer has not acknowledged.
    pub queued: usize,
    /// The peer applies backpressure.
    pub pressed: bool,
    /// The peer was evicted: messages to it were dropped, so it must restart.
    pub given_up: bool,
    /// Responses wait for the peer's WAL, under speculative durability.
    pub awaited: bool,
    /// The peer is the fencing coordinator.
    pub is_fencing_coordinator: bool,
    /// This node, the fencing coordinator, has fenced the peer.
    pub cut_off: bool,
    /// The peer has told this node, the fencing coordinator, that its disk hangs.
    pub stuck: bool,
    /// The peer's member slot is empty.
    pub absent: bool,
    /// The reason for the last refused handshake since the last accepted one.
    pub refusal: Option<&'a str>,
}
