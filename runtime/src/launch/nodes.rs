//! The nodes of one process, and their incarnations within it.
//!
//! A node is reset when a node that shares its fate restarts. With `workers`, it is also restarted after any other exit
//! of its own, by the [policy](super::supervisor) for processes. Each incarnation is started by the code that starts a
//! node after a crash, so only the worker and the monitor outlive it.

mod joins;

use super::supervisor::{Order, Supervisor};
use crate::data_dir::StoreError;
use crate::deploy::Durability;
use crate::driver::{Driver, Exit, Remote};
use crate::monitor::{Board, Boards};
use crate::start::{Site, StartError};
use crate::wal::journal;
use crate::worker::{self, Station, Worker};
use anabranch_core::link::directory::Directory;
use anabranch_core::node::{NodeIndex, fate_of};
use anabranch_core::replica::PARTS;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};

/// The most nodes that recover at once. Each takes a thread.
const STARTS_AT_ONCE: usize = 64;
/// How long a graceful stop waits for nodes that are still recovering. Recovery may be interrupted at any point.
const RECOVERY_GRACE: Duration = Duration::from_secs(2);
/// After a failure that ends the process, how long the other nodes may take to leave their journals.
const FAILURE_GRACE: Duration = Duration::from_secs(5);
/// How long a node waits to be founded before that is reported.
const UNFOUNDED: Duration = Duration::from_secs(3);

/// What other threads tell [`Nodes::run`].
pub(super) enum Notice {
    Started(NodeIndex, Box<Result<Driver, StartError>>),
    Exited(NodeIndex, Exit),
    /// A replica is to start with empty state, in the group that has this directory.
    Join(NodeIndex, Directory),
    /// The process has been slowed.
    Slowed,
    Stop,
}

/// What [`Nodes::run`] reports.
pub(super) enum Report<'a> {
    /// All nodes have opened their data directories.
    Runs,
    /// A node has connected to all its peers, or is ready without some of them.
    Ready(NodeIndex),
    /// The highest incarnation number of the process has grown by one.
    Reset,
    /// With `workers`: a node has exited or cannot start, for this reason, and is restarted after this time.
    Down(NodeIndex, &'a str, Duration),
}

enum State {
    Down,
    Due(Instant),
    Starting,
    Running(Remote),
}

struct Slot {
    station: Arc<Station>,
    board: Arc<Board>,
    state: State,
    /// The number of the next incarnation, unless a WAL counts them, and when that may start.
    incarnation: u64,
    earliest: Instant,
    /// Whether the node is known to have opened its data directory.
    has_run: bool,
    is_ready: bool,
    /// It is being stopped, because a node that shares its fate is down.
    is_stopping: bool,
    /// When to report next that it waits to be founded.
    warn_at: Duration,
}

pub(super) struct Nodes {
    site: Arc<Site>,
    workers: Vec<Worker>,
    slots: BTreeMap<NodeIndex, Slot>,
    supervisor: Supervisor,
    boards: Boards,
    /// The replicas that join once their parts have stopped.
    joins: BTreeMap<NodeIndex, Directory>,
    notices: Sender<Notice>,
    began: Instant,
    highest: u64,
    /// Whether a node in a process of its own exits if it is not founded.
    pub gives_up: bool,
    stopping_since: Option<Instant>,
    /// The exit that ends the process.
    failure: Option<Exit>,
}

impl Nodes {
    /// `incarnation` and `has_run` apply to each node.
    pub fn new(
        site: Site,
        workers: Vec<Worker>,
        boards: Boards,
        notices: Sender<Notice>,
        incarnation: u64,
        has_run: bool,
    ) -> Nodes {
        let stations = Vec::from_iter(workers.iter().map(|worker| worker.station.clone()));
        let mut nodes = Nodes {
            site: Arc::new(site),
            workers,
            slots: BTreeMap::new(),
            supervisor: Supervisor::new([]),
            boards,
            joins: BTreeMap::new(),
            notices,
            began: Instant::now(),
            highest: incarnation,
            gives_up: false,
            stopping_since: None,
            failure: None,
        };
        nodes.add(
            stations.iter().flat_map(|at| at.indices().into_iter().map(move |node| (node, at))).collect(),
            has_run,
        );
        nodes.accept_joins();
        nodes
    }

    /// Supervises further nodes, which are due at once.
    fn add(&mut self, nodes: BTreeMap<NodeIndex, &Arc<Station>>, has_run: bool) {
        let layout = self.site.deployment.layout();
        // The parts of a replica stop together, which unlocks their data directories for `replace`.
        let local_members = |&node: &NodeIndex| match node.part_role() {
            Some(_) => PARTS.map(|role| node.part(role)).to_vec(),
            None => Vec::from_iter(
                fate_of(self.site.protocol.role_infos, &layout, node)
                    .into_iter()
                    .filter(|member| nodes.contains_key(member)),
            ),
        };
        self.supervisor.add(BTreeSet::from_iter(nodes.keys().map(local_members)));
        for (node, station) in nodes {
            let slot = Slot {
                station: station.clone(),
                board: if node.whole() == node {
                    self.boards.of(self.site.name(node))
                } else {
                    Arc::default()
                },
                state: State::Down,
                incarnation: self.highest,
                earliest: self.began,
                has_run,
                is_ready: false,
                is_stopping: false,
                warn_at: UNFOUNDED,
            };
            self.slots.insert(node, slot);
        }
    }

    /// Runs the nodes until they are stopped, or the process must exit.
    pub fn run(
        mut self,
        notices: &Receiver<Notice>,
        report: &dyn Fn(Report<'_>),
    ) -> Result<Exit, StartError> {
        let ended = self.supervise(notices, report);
        if matches!(ended, Ok(Exit::Stopped)) {
            self.workers.clear();
            journal::remove_unused(&self.site.deployment.data_dir);
        }
        // Otherwise some nodes may wait for a disk that hangs.
        std::mem::forget(self.workers);
        ended
    }

    fn supervise(
        &mut self,
        notices: &Receiver<Notice>,
        report: &dyn Fn(Report<'_>),
    ) -> Result<Exit, StartError> {
        let mut pause = Duration::from_millis(1);
        loop {
            if let Some(since) = self.stopping_since {
                let is_busy = |slot: &Slot| match slot.state {
                    State::Running(_) => self.failure.is_none() || since.elapsed() < FAILURE_GRACE,
                    State::Starting => since.elapsed() < RECOVERY_GRACE,
                    State::Down | State::Due(_) => false,
                };
                if !self.slots.values().any(is_busy) {
                    return Ok(self.failure.take().unwrap_or(Exit::Stopped));
                }
            } else {
                self.advance_joins(report);
                self.start_due(report)?;
                self.report_ready(report);
            }
            // Readiness is polled. It usually comes quickly, but never if most nodes are down.
            let is_settled = self.stopping_since.is_none()
                && self.joins.is_empty()
                && self.slots.values().all(|slot| slot.is_ready);
            let first = notices.recv_timeout(if is_settled { Duration::from_hours(1) } else { pause }).ok();
            pause = first
                .as_ref()
                .map_or(pause * 5 / 4, |_| Duration::from_millis(1))
                .min(Duration::from_millis(200));
            for notice in first.into_iter().chain(notices.try_iter()) {
                match notice {
                    Notice::Started(node, started) => self.started(node, *started, report)?,
                    Notice::Exited(node, exit) => self.exited(node, exit, report),
                    Notice::Join(replica, directory) => _ = self.joins.insert(replica, directory),
                    Notice::Slowed => self.remotes().for_each(Remote::wake),
                    Notice::Stop => {
                        self.stopping_since.get_or_insert_with(Instant::now);
                        self.remotes().for_each(Remote::stop);
                    }
                }
            }
        }
    }

    fn remotes(&self) -> impl Iterator<Item = &Remote> {
        self.slots
            .values()
            .filter_map(|slot| if let State::Running(remote) = &slot.state { Some(remote) } else { None })
    }

    fn slot(&mut self, node: NodeIndex) -> &mut Slot {
        self.slots.get_mut(&node).expect("a node of this process")
    }

    fn start_due(&mut self, report: &dyn Fn(Report<'_>)) -> Result<(), StartError> {
        let now = Instant::now();
        for order in self.supervisor.orders(now - self.began) {
            match order {
                Order::Start(node) => self.slot(node).state = State::Due(now),
                Order::Stop(node) => match &self.slots[&node].state {
                    State::Running(remote) => {
                        remote.abort();
                        self.slot(node).is_stopping = true;
                    }
                    State::Starting => self.slot(node).is_stopping = true,
                    State::Down | State::Due(_) => self.stopped_with_group(node),
                },
            }
        }
        let starting = self.slots.values().filter(|slot| matches!(slot.state, State::Starting)).count();
        let is_due = |(node, slot): &(&NodeIndex, &mut Slot)| {
            matches!(slot.state, State::Due(at) if at.max(slot.earliest) <= now)
                && !self.joins.contains_key(&node.whole())
        };
        for (&node, slot) in self.slots.iter_mut().filter(is_due).take(STARTS_AT_ONCE - starting) {
            if slot.incarnation > self.highest {
                self.highest = slot.incarnation;
                report(Report::Reset);
            }
            let (site, station, notices) = (self.site.clone(), slot.station.clone(), self.notices.clone());
            let (incarnation, has_run) = (slot.incarnation, slot.has_run);
            worker::spawn("recovery", move || {
                let started = site
                    .check_present(node, has_run)
                    .and_then(|()| site.start(&station, node, incarnation, None));
                let _ = notices.send(Notice::Started(node, Box::new(started)));
            })?;
            slot.state = State::Starting;
        }
        Ok(())
    }

    fn report_ready(&mut self, report: &dyn Fn(Report<'_>)) {
        let is_down = |(node, slot): (&NodeIndex, &Slot)| {
            (!matches!(slot.state, State::Running(_))).then(|| node.whole())
        };
        let down = BTreeSet::from_iter(self.slots.iter().filter_map(is_down));
        for (&node, slot) in
            self.slots.iter_mut().filter(|(node, slot)| !slot.is_ready && !down.contains(node))
        {
            slot.is_ready =
                matches!(&slot.state, State::Running(remote) if remote.ready() || slot.board.is_ready());
            if slot.is_ready && node.whole() == node {
                report(Report::Ready(node));
            }
        }
    }

    fn started(
        &mut self,
        node: NodeIndex,
        started: Result<Driver, StartError>,
        report: &dyn Fn(Report<'_>),
    ) -> Result<(), StartError> {
        let (notices, waited, is_shared) = (self.notices.clone(), self.began.elapsed(), self.is_shared());
        let (is_stopping, gives_up) =
            (self.stopping_since.is_some(), self.gives_up && !is_shared && node.slot().is_none());
        let slot = self.slots.get_mut(&node).expect("a node of this process");
        match started {
            Ok(mut driver) => {
                if node.whole() == node {
                    driver.with_board(slot.board.clone());
                }
                slot.board.clear(None);
                let remote = driver.run(move |exit| _ = notices.send(Notice::Exited(node, exit)));
                if slot.is_stopping {
                    remote.abort();
                } else if is_stopping {
                    remote.stop();
                }
                (slot.state, slot.has_run) = (State::Running(remote), true);
                if self.slots.values().all(|slot| slot.has_run) {
                    report(Report::Runs);
                }
            }
            Err(_) if slot.is_stopping => self.stopped_with_group(node),
            Err(error @ StartError::Store { error: StoreError::NotMember(_), .. }) => {
                slot.state = State::Due(Instant::now() + Duration::from_secs(60));
                self.retire(node, error.without_node());
            }
            Err(error @ StartError::Store { error: StoreError::NotFounded { .. }, .. })
                if !gives_up || waited < UNFOUNDED =>
            {
                let pause = (waited / 4).clamp(Duration::from_millis(10), Duration::from_millis(500));
                slot.state = State::Due(Instant::now() + pause);
                let why = error.without_node();
                if waited >= slot.warn_at && node.part_role().is_none_or(|role| role == PARTS[0]) {
                    slot.warn_at = waited + Duration::from_secs(60);
                    match is_shared {
                        true => report(Report::Down(node.whole(), &why, Duration::from_secs(1))),
                        false => tracing::warn!("waiting: {why}"),
                    }
                }
                if is_shared || node.slot().is_some() {
                    self.publish_down(node, why);
                }
            }
            Err(error) if is_shared => self.down(node, error.without_node(), false, report),
            Err(error) => return Err(error),
        }
        if !self.slots.values().any(|slot| matches!(slot.state, State::Starting)) {
            journal::remove_unused(&self.site.deployment.data_dir);
        }
        Ok(())
    }

    fn exited(&mut self, node: NodeIndex, exit: Exit, report: &dyn Fn(Report<'_>)) {
        let (is_volatile, is_shared) = (self.site.deployment.durability == Durability::Off, self.is_shared());
        let slot = self.slots.get_mut(&node).expect("a node of this process");
        (slot.state, slot.is_ready, slot.incarnation) = (State::Down, false, slot.incarnation + 1);
        if is_volatile {
            // The next process takes its number from the clock's seconds, so restarts must not count faster.
            slot.earliest += Duration::from_secs(1);
        }
        slot.board.clear(None);
        match exit {
            _ if self.failure.is_some() => {}
            Exit::Store(_) | Exit::Io(_) if is_shared => {
                tracing::error!(node = %self.site.name(node), "all nodes of this process exit: {exit}");
                self.fail(exit);
            }
            _ if slot.is_stopping => self.stopped_with_group(node),
            // A part that was stopped for a join, or whose replica was removed, learns at its next start what to do.
            _ if node.part_role().is_some()
                && (exit.has_left() || self.joins.contains_key(&node.whole())) =>
            {
                slot.state = State::Due(Instant::now());
            }
            Exit::Stopped => {}
            Exit::Outlived { .. } => {
                slot.state = State::Due(Instant::now());
                tracing::warn!(node = %self.site.name(node), "{exit}");
            }
            _ if !is_shared => self.fail(exit),
            _ => {
                if exit.has_left() {
                    self.supervisor.left(node);
                }
                self.down(node, exit.to_string(), matches!(exit, Exit::Evicted { .. }), report);
            }
        }
    }

    /// Ends the process. The other nodes exit as in a crash, but write their own WALs, since the journal may be lost.
    fn fail(&mut self, exit: Exit) {
        self.remotes().for_each(Remote::abort);
        (self.stopping_since, self.failure) = (Some(Instant::now()), Some(exit));
    }

    fn is_shared(&self) -> bool {
        self.site.deployment.workers.is_some()
    }

    fn down(&mut self, node: NodeIndex, why: String, is_evicted: bool, report: &dyn Fn(Report<'_>)) {
        self.slot(node).state = State::Down;
        let restart = self.supervisor.ended(node, is_evicted, self.began.elapsed());
        self.slot(node.whole()).is_ready = false;
        report(Report::Down(node.whole(), &why, restart.map_or(Duration::ZERO, |restart| restart.after)));
        self.publish_down(node, why);
    }

    fn stopped_with_group(&mut self, node: NodeIndex) {
        let slot = self.slot(node);
        (slot.state, slot.is_stopping) = (State::Down, false);
        self.supervisor.ended(node, false, self.began.elapsed());
        if node.part_role().is_none() {
            self.publish_down(node, "it shares fate with a node that is down".into());
        }
    }

    /// Tells tools and probes why a node does not run.
    fn publish_down(&self, node: NodeIndex, why: String) {
        if let Some(role) = node.part_role()
            && let Ok(local) = self.site.local(&self.slots[&node].station, node.whole())
        {
            local.known().down[usize::from(role)] = Some(why.clone());
        }
        self.slots[&node].board.clear(Some(why.clone()));
        self.slots[&node].station.report_down(node, why);
    }
}
