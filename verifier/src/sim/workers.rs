//! Workers: which nodes share one, their production [`Journal`], and the crashes that stop all of them at once.
//!
//! Each worker is simulated as a host of its own, and is identified by its first node. Without workers, each node is
//! the only one of its worker.

use super::event_loop::{Event, World};
use super::faults::{Kind, Point};
use super::plan::Plan;
use crate::random::Rng;
use anabranch_core::disk::{Crash, SimDisk};
use anabranch_core::wal::journal::{self, Journal, LONG_GROUP, Token};
use anabranch_core::wal::{Batch, Identity, Log, LogError, LogOptions};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

/// What happened on workers, in one or several runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct WorkerCounts {
    /// Power failures of workers that had a journal.
    pub power_failures: u64,
    /// Recoveries from a journal that another power failure interrupted.
    pub interrupted_recoveries: u64,
    /// Recovered records that only a journal had.
    pub recovered_records: u64,
    /// Nodes that left their journal while the worker continued.
    pub lone_exits: u64,
    /// Checkpoints that trimmed a journal.
    pub checkpoints: u64,
    /// Groups of records that bypassed a journal because of their length.
    pub long_groups: u64,
    /// Shared connections that broke while both sides had channels.
    pub broken_connections: u64,
}

impl WorkerCounts {
    pub(super) fn merge(&mut self, other: WorkerCounts) {
        self.power_failures += other.power_failures;
        self.interrupted_recoveries += other.interrupted_recoveries;
        self.recovered_records += other.recovered_records;
        self.lone_exits += other.lone_exits;
        self.checkpoints += other.checkpoints;
        self.long_groups += other.long_groups;
        self.broken_connections += other.broken_connections;
    }
}

impl fmt::Display for WorkerCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} power failures, {} records recovered from journals, {} checkpoints, {} broken shared connections",
            self.power_failures, self.recovered_records, self.checkpoints, self.broken_connections
        )
    }
}

/// The worker of each node.
pub(super) fn placement(plan: &Plan) -> Vec<u32> {
    let mut firsts = BTreeMap::new();
    let worker = |node: u32| match plan.workers {
        0 => node,
        count => {
            let drawn = Rng::part(plan.seed, 30 << 32 | u64::from(node)).below(count as usize);
            *firsts.entry(drawn).or_insert(node)
        }
    };
    (0..plan.layout.nodes()).map(worker).collect()
}

/// A running node's share of its worker's journal.
pub(super) struct Member {
    pub journal: Rc<RefCell<Journal>>,
    pub token: Token,
    /// The node writes its own WAL once it has more bytes of records than this.
    pub most_bytes: usize,
}

/// The simulator's state for one worker, which outlives the worker's processes.
#[derive(Default)]
pub(super) struct Worker {
    /// `None` while the worker is down, and if it has only one node.
    writer: Option<Writer>,
    /// The disk of the previous process's journal.
    previous: SimDisk,
    crash_count: u32,
    /// No node of the worker starts before this time.
    pub up_us: u64,
}

/// The journal of one process, with its I/O.
struct Writer {
    name: String,
    disk: SimDisk,
    log: Log<SimDisk>,
    journal: Rc<RefCell<Journal>>,
    nodes: BTreeMap<Token, u32>,
    in_flight: Option<Job>,
    /// The last record that the current checkpoint covers.
    checkpoint: Option<u64>,
    checkpoint_bytes: u64,
}

enum Job {
    Commit(Batch),
    /// Discards the records up to this one.
    Trim(u64),
}

impl Writer {
    /// Thresholds are small, so that crashes also happen during checkpoints and long groups.
    fn new(name: String, rng: &mut Rng) -> Writer {
        let (disk, options) = (SimDisk::new(), LogOptions { segment_bytes: 4000, reserve_bytes: 500 });
        let (_, log) =
            Log::open(disk.clone(), &journal::identity(&name), options).expect("the disk is empty");
        let journal = Rc::new(RefCell::new(Journal::new(*rng.pick(&[80, 150, 400, LONG_GROUP]))));
        let (nodes, checkpoint_bytes) = (BTreeMap::new(), *rng.pick(&[300, 1500, 6000]));
        Writer { name, disk, log, journal, nodes, in_flight: None, checkpoint: None, checkpoint_bytes }
    }

    /// `trims_early` is an injected bug.
    fn next_job(&mut self, trims_early: bool) -> Option<Job> {
        let mut journal = self.journal.borrow_mut();
        if self.checkpoint.is_none() && self.log.since_snapshot() > self.checkpoint_bytes {
            self.checkpoint = Some(self.log.durable());
            if !trims_early {
                journal.begin_checkpoint();
            }
        }
        if let Some(record) = self.checkpoint.take_if(|_| journal.lagging().next().is_none()) {
            return Some(Job::Trim(record));
        }
        let (mut body, mut batch) = (Vec::new(), self.log.batch());
        journal.begin_write(&mut body).then(|| {
            batch.push(0, &mut body, self.log.durable());
            Job::Commit(batch)
        })
    }

    fn run(&mut self, job: &Job) -> Result<(), LogError> {
        match job {
            Job::Commit(batch) => self.log.commit(batch).map(|_| self.log.mark()),
            Job::Trim(record) => self.log.snapshot_at(*record, 0, &[]),
        }
    }
}

impl World<'_> {
    /// The worker of a node. A client stands for itself.
    pub(super) fn worker(&self, place: u32) -> u32 {
        self.placement.get(place as usize).copied().unwrap_or(place)
    }

    fn nodes_of(&self, worker: u32) -> Vec<u32> {
        (0..self.nodes()).filter(|&node| self.worker(node) == worker).collect()
    }

    /// The two sides of a partition, with whole workers. Each worker is on the side of its first node that has one.
    /// `None` if that leaves a side empty.
    pub(super) fn whole_workers(&self, from: &[u32], to: &[u32]) -> Option<[Vec<u32>; 2]> {
        if self.plan.workers == 0 {
            return Some([from.to_vec(), to.to_vec()]);
        }
        let first = |place: u32| {
            from.iter().chain(to).filter(|&&named| self.worker(named) == self.worker(place)).min()
        };
        let sides: [Vec<u32>; 2] = [from, to].map(|side| {
            (0..self.places())
                .filter(|&place| first(place).is_some_and(|named| side.contains(named)))
                .collect()
        });
        (!sides.iter().any(Vec::is_empty)).then_some(sides)
    }

    /// Attaches a starting node's WAL to its worker's journal, if the worker has several nodes.
    pub(super) fn join(&mut self, node: u32, log: &mut Log<SimDisk>) -> Result<Option<Member>, LogError> {
        let number = self.worker(node);
        let nodes = self.nodes_of(number);
        if nodes.len() == 1 {
            return Ok(None);
        }
        if self.workers[number as usize].writer.is_none() {
            let names = Vec::from_iter(nodes.iter().map(|&node| self.place(node)));
            self.trace_note(format!("the worker of {} starts", names.join(", ")));
        }
        let (home, worker) = (&mut self.homes[node as usize], &mut self.workers[number as usize]);
        let name = format!("{number}-{}", worker.crash_count);
        let writer = worker.writer.get_or_insert_with(|| Writer::new(name, &mut home.rng));
        let token = writer.journal.borrow_mut().join(log.durable());
        writer.nodes.insert(token, node);
        home.disk.set_journal(&writer.name, writer.disk.clone());
        log.attach(&writer.name, token)?;
        let most_bytes = *home.rng.pick(&[500, 4000, usize::MAX]);
        Ok(Some(Member { journal: writer.journal.clone(), token, most_bytes }))
    }

    /// If the run has power failures, one sometimes interrupts a node's recovery from a journal.
    pub(super) fn interrupt_recovery(&mut self, node: u32, identity: &Identity, options: LogOptions) {
        let home = &mut self.homes[node as usize];
        let loses_power = || self.plan.faults.iter().any(|fault| fault.kind() == Kind::Power);
        if home.own_records.is_none() || !loses_power() || !home.rng.percent(30) {
            return;
        }
        let (disk, crash) = (home.disk.clone(), Crash::Power(home.rng.word()));
        disk.crash_after(home.rng.below(30) as u64);
        if let Ok((_, mut log)) = Log::open(disk.clone(), identity, options) {
            let _ = self.join(node, &mut log);
        }
        disk.restart(crash);
        self.workers[self.worker(node) as usize].previous.restart(crash);
        self.outcome.workers.interrupted_recoveries += 1;
        self.trace_note(format!("a power failure interrupts the recovery of {}", self.place(node)));
    }

    /// Makes the data directory of a node that exits alone independent of the journal.
    pub(super) fn leave(&mut self, node: u32) {
        let home = &mut self.homes[node as usize];
        let Some(running) = &mut home.running else { return };
        let Some(member) = running.outside.member.take() else { return };
        match (running.outside.detach(), home.pending_crash) {
            (Ok(()), _) => {
                member.journal.borrow_mut().leave(member.token);
                self.outcome.workers.lone_exits += 1;
                self.write_journal(node);
            }
            // The crash has interrupted a snapshot, so the process is already gone.
            (Err(_), Some((_, power, down_us))) => self.crash_worker(node, power, down_us),
            (Err(error), None) => self.violation("log", format!("{}: {error}", self.place(node))),
        }
    }

    /// Starts the writes that the journal of a node's worker needs: its own next one, and those for a checkpoint.
    pub(super) fn write_journal(&mut self, node: u32) {
        let (worker, bugs, now) = (self.worker(node), self.plan.runtime, self.now_us);
        let Worker { writer: Some(writer), crash_count, .. } = &mut self.workers[worker as usize] else {
            return;
        };
        let (crash_count, was_idle) = (*crash_count, writer.in_flight.is_none());
        if was_idle {
            writer.in_flight = writer.next_job(bugs.trims_journal_early);
        }
        let has_begun = was_idle && writer.in_flight.is_some();
        let mut early = Vec::new();
        if bugs.reports_journal_early {
            writer.journal.borrow_mut().end_write(|token| early.push(writer.nodes[&token]));
        }
        let lagging = Vec::from_iter(writer.journal.borrow().lagging().map(|token| writer.nodes[&token]));
        early.into_iter().for_each(|node| self.wake(node));
        if has_begun {
            // The journal suffers from the disk faults of all its nodes.
            let is_faulty = |node: &u32| {
                let home = &self.homes[*node as usize];
                matches!(home.pending_crash, Some((Point::Flushing, ..)))
                    || home.disk_slow.is_some_and(|(until, _)| now < until)
            };
            let faulty = self.nodes_of(worker).into_iter().find(is_faulty);
            let took = self.begin_fsync(faulty.unwrap_or(node));
            self.schedule(now + took, Event::Journaled { worker, crash_count });
        }
        lagging.into_iter().for_each(|node| self.begin_flush(node));
    }

    /// Completes the current write of a worker's journal, unless the worker has crashed since.
    pub(super) fn journaled(&mut self, worker: u32, crash_count: u32) {
        let state = &mut self.workers[worker as usize];
        let Some(writer) = state.writer.as_mut().filter(|_| state.crash_count == crash_count) else { return };
        let Some(job) = writer.in_flight.take() else { return };
        if let Err(error) = writer.run(&job) {
            return self.violation("log", format!("the journal of {}: {error}", self.place(worker)));
        }
        self.outcome.workers.checkpoints += u64::from(matches!(job, Job::Trim(_)));
        let mut woken = Vec::new();
        writer.journal.borrow_mut().end_write(|token| woken.push(writer.nodes[&token]));
        woken.into_iter().for_each(|node| self.advanced(node));
        self.write_journal(worker);
    }

    /// Stops all nodes of a node's worker at once, and tears their writes in flight.
    pub(super) fn crash_worker(&mut self, node: u32, power: bool, down_us: u64) {
        let number = self.worker(node);
        let (worker, rng) = (&mut self.workers[number as usize], &mut self.homes[node as usize].rng);
        worker.crash_count += 1;
        worker.up_us = self.now_us + down_us;
        if let Some(mut writer) = worker.writer.take() {
            if let Some(job) = writer.in_flight.take() {
                writer.disk.crash_after(rng.below(if matches!(job, Job::Trim(_)) { 12 } else { 4 }) as u64);
                let _ = writer.run(&job);
            }
            writer.disk.restart(if power { Crash::Power(rng.word()) } else { Crash::Process });
            worker.previous = writer.disk;
            self.outcome.workers.power_failures += u64::from(power);
        }
        for node in self.nodes_of(number) {
            let home = &mut self.homes[node as usize];
            match &home.running {
                Some(running) => home.own_records = running.outside.own_records(),
                None if power => _ = home.disk.restart(Crash::Power(home.rng.word())),
                None => {}
            }
            self.stop(node, power, down_us);
        }
        self.shared_links(node).into_iter().for_each(|link| self.break_link(link));
        self.outcome.faults.count(if power { Kind::Power } else { Kind::Crash });
    }
}
