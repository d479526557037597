//! Simulated nodes: the production [host](anabranch_core::host) with a simulated disk and application, and its crashes.

use super::event_loop::{Event, World};
use super::faults::{Kind, Point};
use super::net::{Sock, Written};
use super::shadow::INTERPRETER;
use super::workers::Member;
use crate::random::Rng;
use crate::workload::{BEGIN_MS, Pool};
use anabranch_core::disk::{Crash, SimDisk};
use anabranch_core::host::{
    Config, Environment, Exit, GroupPolicy, Host, HostObserver, Pace, SpeculationConfig,
};
use anabranch_core::id::Req;
use anabranch_core::link::extent::Extent;
use anabranch_core::node::{Batch, Broken, CallInfo, Node, NodeIndex, Outbox, TickArgs, TimerRow, fate_of};
use anabranch_core::wal::{Batch as Records, Catalog, Log, LogError, LogOptions, claim};
use anabranch_core::wire::Reader;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::io;
use std::time::Duration;

/// Number of ticks after which a macro-step is assumed not to terminate.
const ENDLESS: u32 = 10_000;

/// Heartbeats are infrequent: they cost events, and nothing here needs many.
pub(super) const PACE: Pace =
    Pace { housekeeping: Duration::from_millis(500), beat: Duration::from_millis(2000) };

/// The faster heartbeats for runs that fence nodes after `CUT_OFF` of silence.
const CLOSE_PACE: Pace = Pace { housekeeping: Duration::from_millis(50), beat: Duration::from_millis(50) };
const CUT_OFF: Duration = Duration::from_millis(150);

/// Interval at which speculating nodes flush records that no output waits for.
const SETTLE: Duration = Duration::from_millis(10);

/// One write to the disk: a group commit.
struct Group {
    records: Records,
    /// A snapshot to write: the last record that it covers, that record's round, and its bytes.
    image: Option<(u64, u64, Vec<u8>)>,
}

/// The simulated environment of a running host.
pub(super) struct Shell {
    log: Log<SimDisk>,
    records: Records,
    /// Groups that wait for the disk, and the one that is being written.
    waiting: VecDeque<Group>,
    flushing: Option<Group>,
    stable: u64,
    /// On a worker with other nodes, the journal makes most records durable before `log` has them.
    pub(super) member: Option<Member>,
    rounds: u64,
    snapshot_bytes: u64,
    /// An injected bug: every record is reported as durable at once.
    early: bool,
    /// Nodes that the host is dialling, with the connection's number.
    pub(crate) dialled: Vec<(u32, usize)>,
    /// Connections that the host has closed.
    pub closed: Vec<Sock>,
    durable_events: Vec<Batch>,
    called: Vec<Batch>,
}

impl Shell {
    fn durable_record(&self) -> u64 {
        self.member.as_ref().map_or(self.stable, |member| member.journal.borrow().durable(member.token))
    }

    /// The record up to which the journal needs the node's own WAL to be written.
    fn must_write(&self) -> u64 {
        self.member.as_ref().map_or(0, |member| member.journal.borrow().must_write(member.token))
    }

    /// Whether the node's own WAL has something to write now.
    fn wants_flush(&self) -> bool {
        let most_bytes = self.member.as_ref().map_or(0, |member| member.most_bytes);
        !self.waiting.is_empty() || self.records.bytes().len() > most_bytes || self.must_write() > self.stable
    }

    /// For a member of a journal: the most records that its own WAL can have after a crash now.
    pub(super) fn own_records(&self) -> Option<u64> {
        self.member.as_ref()?;
        Some(self.flushing.as_ref().map_or(self.stable, |group| group.records.next() - 1))
    }

    /// Commits all records to the node's own WAL, which then needs no journal.
    pub(super) fn detach(&mut self) -> Result<(), LogError> {
        for group in self.flushing.take().into_iter().chain(self.waiting.drain(..)) {
            self.log.commit(&group.records)?;
        }
        self.log.commit(&self.records.take(None))?;
        self.log.detach()
    }
}

impl Environment for Shell {
    type Sock = Sock;
    type Error = LogError;

    fn dial(&mut self, node: u32, link: usize) -> io::Result<Sock> {
        self.dialled.push((node, link));
        Ok(Sock::default())
    }
    fn hang_up(&mut self, sock: Sock) {
        self.closed.push(sock);
    }
    fn is_volatile(&self) -> bool {
        false
    }
    fn append(&mut self, record: &mut Vec<u8>) -> u64 {
        self.rounds += 1;
        let start = self.records.bytes().len();
        let number = self.records.push(self.rounds, record, self.stable);
        if let Some(member) = &self.member {
            member.journal.borrow_mut().append(member.token, number, &self.records.bytes()[start..]);
        }
        number
    }
    fn sync(&mut self) {
        if let Some(member) = &self.member {
            member.journal.borrow_mut().sync(member.token);
        }
    }
    fn durable(&mut self) -> Result<u64, LogError> {
        Ok(if self.early { self.records.next() - 1 } else { self.durable_record() })
    }
    fn unsynced_bytes(&self) -> usize {
        if let Some(member) = &self.member {
            return member.journal.borrow().unsynced_bytes(member.token);
        }
        let groups = self.waiting.iter().chain(&self.flushing);
        self.records.bytes().len() + groups.map(|group| group.records.bytes().len()).sum::<usize>()
    }
    /// Thresholds are small, so that crashes also happen during a snapshot, which is rare on real disks.
    fn wants_snapshot(&self, incoming: u64) -> bool {
        let image = |group: &Group| group.image.is_some();
        incoming < u64::MAX
            && self.log.since_snapshot() > self.snapshot_bytes
            && !self.waiting.iter().chain(&self.flushing).any(image)
    }
    fn snapshot(&mut self, node: &dyn Node, record: u64) {
        let image = node.image();
        let round = self.rounds - (self.records.next() - 1 - record);
        let image = Some((record, round, image));
        self.waiting.push_back(Group { records: self.records.take(None), image });
    }
    fn has_subscriber(&self) -> bool {
        true
    }
    fn deliver_events(&mut self, events: &Batch) -> Result<(), LogError> {
        self.durable_events.push(events.clone());
        Ok(())
    }
    fn call(&mut self, calls: &Batch) {
        self.called.push(calls.clone());
    }
}

/// The simulator's state for one node, which outlives the node's incarnations.
pub(super) struct Home {
    /// The running incarnation. `None` while the node is down, and taken out temporarily during its rounds.
    pub running: Option<Box<Host<Shell>>>,
    pub(crate) boot: u64,
    pub incarnation: u64,
    /// Counts crashes, so that events for an earlier incarnation can be recognized.
    pub(crate) crash_count: u32,
    /// Once this incarnation has ticked: the members of its group that have ticked while it ran.
    pub(crate) ticked_beside: Option<Vec<u32>>,
    pub disk: SimDisk,
    /// From a crash of its worker to its restart: the most records that the node has without the journal.
    pub(super) own_records: Option<u64>,
    /// Connections with something to read.
    pub ready: Vec<u32>,
    pub written: Written,
    pub(crate) round_at: Option<u64>,
    /// Whether the last tick deferred another one.
    deferred: bool,
    /// Some due timers did not fire.
    left_over: bool,
    /// External calls started in this incarnation.
    calls: u64,
    /// A pending crash: its crash point, whether it is a power loss, and the downtime.
    pub(crate) pending_crash: Option<(Point, bool, u64)>,
    /// Active faults, each as (end time, extra delay).
    pub slow: Option<(u64, u64)>,
    pub(crate) disk_slow: Option<(u64, u64)>,
    pub reorder: Option<(u64, u64)>,
    /// The node's clock: a virtual time, the clock's reading at that time, and its drift in parts per thousand.
    pub clock: (u64, u64, i64),
    pub rng: Rng,
    /// The RNG of this incarnation.
    seeds: Rng,
    snapshot_bytes: u64,
}

impl Home {
    pub fn new(seed: u64, number: u32) -> Home {
        let mut rng = Rng::part(seed, 2 << 32 | u64::from(number));
        let snapshot_bytes = [300, 2000, 10_000, u64::MAX][rng.below(4)];
        Home {
            running: None,
            boot: 0,
            incarnation: 0,
            crash_count: 0,
            ticked_beside: None,
            disk: SimDisk::new(),
            own_records: None,
            ready: Vec::new(),
            written: Written::default(),
            round_at: None,
            deferred: false,
            left_over: false,
            calls: 0,
            pending_crash: None,
            slow: None,
            disk_slow: None,
            reorder: None,
            clock: TRUE_CLOCK,
            seeds: rng.clone(),
            rng,
            snapshot_bytes,
        }
    }

    pub(crate) fn clock_us(&self, now_us: u64) -> u64 {
        let (since, reading_us, rate) = self.clock;
        let passed = now_us - since;
        reading_us + passed.saturating_add_signed(passed as i64 * rate / 1000)
    }

    /// The virtual time at which the node's clock reads `clock_us`.
    fn when(&self, clock_us: u64) -> u64 {
        let (since, reading_us, rate) = self.clock;
        since + (clock_us.saturating_sub(reading_us) as u128 * 1000 / (1000 + rate) as u128) as u64 + 1
    }
}

/// A [`Home::clock`] that no fault has touched.
const TRUE_CLOCK: (u64, u64, i64) = (0, BEGIN_MS * 1000, 0);

/// The simulator's hooks into a node's round.
struct Observer<'w, 'a> {
    world: &'w mut World<'a>,
    node: u32,
}

impl HostObserver for Observer<'_, '_> {
    fn messages<'b>(&mut self, from: u32, messages: &'b [u8]) -> Cow<'b, [u8]> {
        self.world.taken_now(self.node, from, messages)
    }
    fn taken(&mut self, from: u32, messages: u32) {
        self.world.passed(self.node, from, messages);
    }
    fn request(&mut self, tag: u16, req: Req, args: &[u8]) {
        let Home { crash_count, seeds, .. } = &mut self.world.homes[self.node as usize];
        let (node, crash_count) = (self.node, *crash_count);
        if self.world.plan.runtime.asks_twice && seeds.percent(10) {
            let again = Event::Again { node, crash_count, tag, req, args: args.to_vec() };
            self.world.schedule(self.world.now_us + 1000, again);
        }
        self.world.requested(node, tag, req, args);
    }
    fn gone(&mut self, message: &[u8]) {
        self.world.trace_answer(self.node, message);
        self.world.received(self.node, self.node, message);
    }
    fn fire(&mut self, node: &mut dyn Node, now_ms: u64, noted: &mut Vec<TimerRow>) -> usize {
        if node.next_due_ms().is_none_or(|due| due > now_ms) {
            return 0;
        }
        let home = &mut self.world.homes[self.node as usize];
        let some = self.world.plan.vary.timers && home.seeds.percent(25);
        let mut fired = 0;
        for row in node.waiting().into_iter().filter(|row| row.due_ms <= now_ms) {
            let home = &mut self.world.homes[self.node as usize];
            if some && home.seeds.percent(50) {
                home.left_over = true;
            } else if node.fire(row.timer, &row.row) {
                fired += 1;
                self.world.trace_fired(self.node, row.timer, &row.row);
                if let Some(shadow) = &mut self.world.shadow {
                    shadow.fired(self.node, row.timer, &row.row);
                }
                noted.push(row);
            }
        }
        fired
    }
    fn seed(&mut self) -> Option<u64> {
        Some(self.world.homes[self.node as usize].seeds.word())
    }
    fn before(&mut self, node: &dyn Node) {
        self.world.check_fate(self.node);
        let incarnation = self.world.homes[self.node as usize].incarnation;
        if let Some(copies) = &mut self.world.copies {
            copies.before(self.node, incarnation, node);
        }
    }
    fn after(&mut self, args: &TickArgs, result: &Result<(), Broken>, out: &mut Outbox, node: &dyn Node) {
        let (world, number) = (&mut *self.world, self.node);
        if world.outcome.violation.is_some() {
            return;
        }
        world.outcome.ticks += 1;
        if let Some(shadow) = &mut world.shadow
            && let Some(difference) = shadow.tick(number, args, result, out, node)
        {
            let help = "unless the key of a message was violated or a function is not pure, this is a bug in Anabranch: please report it. `--compare 0` runs without the interpreter";
            return world.violation(INTERPRETER, format!("{}: {difference}\n{help}", world.place(number)));
        }
        if result.is_err() {
            return world.trace_broken(number);
        }
        world.copy(number, args, node, out);
        world.fold(world.now_us ^ u64::from(number) << 48);
        let deferred = std::mem::replace(&mut world.homes[number as usize].deferred, node.deferred());
        world.trace_tick(number, node, out, deferred);
    }
    fn undone(&mut self, record: u64) {
        self.world.trace_undone(self.node, record);
    }
    fn stepped(&mut self, node: &dyn Node) {
        self.world.sample(self.node, Some(node), false);
    }
}

impl World<'_> {
    /// Schedules a round of `node` soon.
    pub(super) fn wake(&mut self, node: u32) {
        let (now, vary) = (self.now_us, self.plan.vary.delays);
        let home = &mut self.homes[node as usize];
        let mut wait = if vary { 5 + home.rng.word() % 60 } else { 20 };
        if let Some((until, by)) = home.slow
            && now < until
        {
            wait += if vary { by / 2 + home.rng.word() % by.max(1) } else { by };
        }
        self.round_by(node, (now + wait).next_multiple_of(self.plan.vary.gather_us()));
    }

    /// When a node's next timer is due.
    pub(super) fn next_timer_us(&mut self, node: u32) -> Option<u64> {
        let home = &mut self.homes[node as usize];
        let due_us = home.running.as_mut()?.next_due_ms()?.checked_mul(1000)?;
        (due_us > home.clock_us(self.now_us)).then(|| home.when(due_us))
    }

    fn round_by(&mut self, node: u32, at: u64) {
        let home = &mut self.homes[node as usize];
        if home.running.is_some() && home.round_at.is_none_or(|earlier| at < earlier) {
            home.round_at = Some(at);
            let crash_count = home.crash_count;
            self.schedule(at, Event::Round { node, crash_count });
        }
    }

    /// A starting node reads its host's clock. Half of the time a skewed clock has been corrected, so `now_ms()` goes
    /// back.
    fn correct_clock(&mut self, node: u32, incarnation: u64) {
        let (now, home) = (self.now_us, &mut self.homes[node as usize]);
        let ahead_ms = home.clock_us(now).saturating_sub(TRUE_CLOCK.1 + now) / 1000;
        if ahead_ms > 0
            && Rng::part(self.plan.seed, 7 << 32 | u64::from(node) << 16 | incarnation).percent(50)
        {
            home.clock = TRUE_CLOCK;
            self.trace_note(format!(
                "the clock of {} was corrected: it goes back by {ahead_ms} ms",
                self.place(node)
            ));
        }
    }

    /// Starts a node, the first time or after a crash.
    pub(super) fn start(&mut self, node: u32) {
        let identity = self.identity(node);
        let options = LogOptions { segment_bytes: 20_000, reserve_bytes: 500 };
        let disk = self.homes[node as usize].disk.clone();
        // Failed starts use up incarnation numbers, so nodes that share fate may have different numbers.
        let last = self.homes[node as usize].incarnation;
        let skips = last > 0
            && self.fates.iter().any(|group| group.contains(&NodeIndex(node)))
            && Rng::part(self.plan.seed, 21 << 32 | u64::from(node) << 16 | last).percent(30);
        self.interrupt_recovery(node, &identity, options);
        let (mut recovered, mut log) =
            match Log::open_from(disk, &identity, options, if skips { last + 2 } else { 0 }) {
                Ok(opened) => opened,
                Err(error) => {
                    return self.violation("recovery", format!("{}: {error}", self.place(node)));
                }
            };
        if let Some(own) = self.homes[node as usize].own_records.take() {
            self.outcome.workers.recovered_records += log.durable().saturating_sub(own);
        }
        let member = match self.join(node, &mut log) {
            Ok(member) => member,
            Err(error) => return self.violation("log", format!("{}: {error}", self.place(node))),
        };
        if self.plan.runtime.loses_a_record {
            recovered.records.pop();
        }
        let (incarnation, tick, replaced) = (recovered.incarnation, recovered.tick, recovered.replaced);
        let mut ends = recovered.ends.clone();
        let mut compiled = self.new_node(node, incarnation, replaced);
        let (protocol, role) = (self.protocol, self.role(node));
        let rebuilt = match self.plan.vary.role_speculates(role) {
            true => recovered.rebuild_past(protocol, role, &mut *compiled).map(|(_, past)| Some(past)),
            false => recovered.rebuild(protocol, role, &mut *compiled).map(|_| None),
        };
        let past = match rebuilt {
            Ok(past) => past,
            Err(error) => {
                let text = format!("{} cannot read its WAL: {error}", self.place(node));
                return self.violation("recovery", text);
            }
        };
        if let Some(shadow) = &mut self.shadow {
            shadow.start(node, incarnation);
            shadow.recovered(node, tick, replaced, &*compiled);
        }
        compiled.begin();
        self.correct_clock(node, incarnation);
        let home = &mut self.homes[node as usize];
        home.incarnation = incarnation;
        home.boot = (u64::from(node) + 1) << 32 | incarnation;
        home.seeds = Rng::part(self.plan.seed, 3 << 32 | u64::from(node) << 16 | incarnation);
        (home.deferred, home.left_over, home.calls) = (false, false, 0);
        home.ready.clear();
        let shell = Shell {
            records: log.batch(),
            stable: log.durable(),
            member,
            log,
            waiting: VecDeque::new(),
            flushing: None,
            rounds: tick,
            snapshot_bytes: home.snapshot_bytes,
            early: self.plan.runtime.releases_early,
            dialled: Vec::new(),
            closed: Vec::new(),
            durable_events: Vec::new(),
            called: Vec::new(),
        };
        let position = self.plan.layout.position(NodeIndex(node)).expect("a node of the layout");
        let (layout, names) = (&self.plan.layout, self.names.clone());
        let mut config = Config::new(self.protocol, layout, position, names, incarnation, home.boot);
        config.endless = ENDLESS;
        config.requests_per_round =
            Some(self.plan.vary.requests_per_tick).filter(|&n| n > 0 && self.plan.vary.batches);
        config.stateless = Catalog::of(self.protocol, position.role).is_empty();
        let is_fencing_coordinator = self.plan.vary.cuts_off
            && (0..self.nodes()).find(|&n| self.plan.vary.role_speculates(self.role(n))) == Some(node);
        // Leave the extent unset if a bug is injected into the runtime, so that the bug becomes visible to clients.
        if (!config.stateless || is_fencing_coordinator)
            && !self.plan.runtime.releases_early
            && self.plan.runtime.breach.is_none()
        {
            config.extent = Extent::of(&ends);
        }
        config.pace = if self.plan.vary.cuts_off { CLOSE_PACE } else { PACE };
        if let Some(past) = past {
            if self.plan.runtime.hides_losses {
                ends.iter_mut().for_each(|(_, record)| *record = u64::MAX);
            }
            let nodes = (0..self.nodes()).map(|n| self.plan.vary.role_speculates(self.role(n))).collect();
            config.speculates = Some(SpeculationConfig {
                nodes,
                ends,
                past: Some(past),
                every: SETTLE,
                cut_off: self.plan.vary.cuts_off.then_some(CUT_OFF),
                breach: self.plan.runtime.breach,
            });
        }
        let policy = GroupPolicy::of(self.protocol, &self.plan.layout, self.role(node));
        let home = &mut self.homes[node as usize];
        match Host::new(config, compiled, shell, Duration::from_micros(self.now_us)) {
            Ok(mut host) => {
                host.set_group_policy(policy);
                if self.skips_barrier {
                    host.skip_barrier();
                }
                home.running = Some(Box::new(host));
            }
            Err(error) => return self.violation("log", format!("{}: {error}", self.place(node))),
        }
        self.trace_start(node, incarnation);
        self.wake(node);
    }

    /// Crashes a running node. On a worker, some crashes are panics of that node, and the others stop the whole worker.
    pub(super) fn crash(&mut self, node: u32, power: bool, down_us: u64) {
        if self.plan.workers > 0 && (power || self.homes[node as usize].rng.percent(70)) {
            self.crash_worker(node, power, down_us);
        } else {
            self.exit(node, power, down_us);
        }
    }

    /// Stops only this node. Those that share its fate continue until they meet its next incarnation.
    fn exit(&mut self, node: u32, power: bool, down_us: u64) {
        self.leave(node);
        if self.homes[node as usize].running.is_some() {
            self.outcome.faults.count(if power { Kind::Power } else { Kind::Crash });
        }
        self.stop(node, power, down_us);
        self.carry_channels(node);
    }

    /// Ends a node's incarnation at once, and schedules the next one.
    pub(super) fn stop(&mut self, node: u32, power: bool, down_us: u64) {
        self.sample(node, None, true);
        self.trace_channels();
        let home = &mut self.homes[node as usize];
        let Some(mut running) = home.running.take() else { return };
        home.crash_count += 1;
        home.ticked_beside = None;
        home.round_at = None;
        home.pending_crash = None;
        home.ready.clear();
        let seed = home.rng.word();
        if let Some(group) = running.outside.flushing.take() {
            // The write was in flight, so any part of it may have reached the disk.
            home.disk.crash_after(home.rng.below(4) as u64);
            let _ = running.outside.log.commit(&group.records);
        }
        let held = running.held();
        self.outcome.undone += running.counted().undone;
        drop(running);
        home.disk.restart(if power { Crash::Power(seed) } else { Crash::Process });
        let incarnation = self.homes[node as usize].incarnation;
        self.trace_crash(node, incarnation, held);
        if let Some(shadow) = &mut self.shadow {
            shadow.crash(node);
        }
        // A shared connection outlives a node.
        let first = if self.plan.workers > 0 { self.nodes() } else { 0 };
        for other in first..self.places() {
            if let Some(link) = self.link_of(node, other) {
                self.break_link(link);
            }
        }
        self.went_down();
        self.schedule(self.now_us + down_us.max(100), Event::Restart { node });
    }

    /// Wipes the disks of a node and of the nodes that share its fate. They restart empty, as after
    /// `anabranch replace`.
    pub(super) fn replace(&mut self, node: u32, down_us: u64) {
        let fellows = fate_of(self.protocol.role_infos, &self.plan.layout, NodeIndex(node));
        for NodeIndex(member) in fellows {
            self.exit(member, false, down_us);
            let (identity, is_reported) = (self.identity(member), !self.plan.runtime.hides_losses);
            let home = &mut self.homes[member as usize];
            home.disk = SimDisk::new();
            // The real command skips many incarnation numbers. Skip one here, since fencing refers to the next
            // incarnation.
            let last = home.incarnation + u64::from(self.plan.vary.cuts_off);
            claim(&mut home.disk, &identity, last, is_reported).expect("an empty disk takes a file");
        }
        self.outcome.faults.count(Kind::Replace);
        self.trace_note(format!(
            "the disk of {} is lost: the node restarts with empty state",
            self.place(node)
        ));
    }

    /// Crashes the node if a pending crash waits for `point`. Returns whether it did.
    fn strikes(&mut self, node: u32, point: Point) -> bool {
        match self.homes[node as usize].pending_crash {
            Some((doom, power, down_us)) if doom == point => {
                self.crash(node, power, down_us);
                true
            }
            _ => false,
        }
    }

    /// Runs a round of a node, which processes all or part of its input.
    pub(super) fn round(&mut self, node: u32) {
        let now = self.now_us;
        let home = &mut self.homes[node as usize];
        home.round_at = None;
        home.left_over = false;
        if home.slow.is_some_and(|(until, _)| now < until) {
            self.outcome.faults.count(Kind::Slow);
        }
        let Some(mut running) = home.running.take() else { return };
        self.may_read(node, &mut running);
        let clock_ms = self.homes[node as usize].clock_us(now) / 1000;
        let before = running.outside.rounds;
        let result = running.round(Duration::from_micros(now), clock_ms, &mut Observer { world: self, node });
        let (rounds, record) = (running.outside.rounds, running.outside.records.next() - 1);
        self.outcome.workers.long_groups +=
            u64::from(rounds > before && running.outside.must_write() == record);
        let durable_events = std::mem::take(&mut running.outside.durable_events);
        let called = std::mem::take(&mut running.outside.called);
        let lost = running.lost_rule().map(str::to_owned);
        self.homes[node as usize].running = Some(running);
        durable_events.iter().for_each(|events| self.deliver_events(node, events));
        called.iter().for_each(|calls| self.called(node, calls));
        if let Some(rule) = lost {
            let place = self.place(node);
            return self
                .violation("no-value", format!("{place}: {}", crate::engine::arithmetic_error(&rule)));
        }
        if self.outcome.violation.is_some() {
            return;
        }
        match result {
            Ok(()) => {}
            Err(Exit::Broken(broken)) => {
                return self.violation("broken", format!("{}: {broken}", self.place(node)));
            }
            Err(Exit::Outside(error)) => {
                return self.violation("log", format!("{}: {error}", self.place(node)));
            }
            Err(Exit::Differs) => {
                return self
                    .violation("repeated", format!("{}: {}", self.place(node), Exit::<LogError>::Differs));
            }
            Err(exit @ Exit::Fenced { record }) => {
                self.trace_note(format!("{} exits: {exit}", self.place(node)));
                self.outcome.cut_off += 1;
                self.checks.cut_off_us.push(self.now_us);
                self.leave(node);
                let shell = self.homes[node as usize].running.as_mut().map(|running| &mut running.outside);
                let ended = shell.map_or(Ok(()), |shell| {
                    shell.flushing = None;
                    shell.log.end_at(record)
                });
                if let Err(error) = ended {
                    return self.violation("log", format!("{}: {error}", self.place(node)));
                }
                return self.exit(node, false, 1000);
            }
            Err(exit @ Exit::Superseded { .. }) => {
                return self.violation(
                    "log",
                    format!("{} has its own data directory, but: {exit}", self.place(node)),
                );
            }
            Err(exit @ Exit::Outlived { .. }) => {
                self.trace_note(format!("{} resets: {exit}", self.place(node)));
                // A reset that fencing may have caused is also an unplanned crash.
                if !self.checks.cut_off_us.is_empty() {
                    self.checks.cut_off_us.push(self.now_us);
                }
                return self.exit(node, false, 0);
            }
            Err(exit @ Exit::Evicted { .. }) => {
                self.trace_note(format!("{} exits: {exit}", self.place(node)));
                return self.exit(node, false, 1000);
            }
        }
        if rounds > before {
            if let Some(shadow) = &mut self.shadow {
                shadow.logged(node, rounds);
            }
            self.trace_appended(node, record);
        }
        if self.plan.vary.speculates {
            self.sample(node, None, true);
        }
        if self.strikes(node, Point::Unwritten) {
            return;
        }
        self.begin_flush(node);
        self.write_journal(node);
        if self.carry(node) && self.strikes(node, Point::Sent) {
            return;
        }
        self.next_round(node);
    }

    /// Decides how much of its pending input a node may read in this round.
    fn may_read(&mut self, node: u32, running: &mut Host<Shell>) {
        let home = &mut self.homes[node as usize];
        let mut ready = std::mem::take(&mut home.ready);
        let vary = self.plan.vary.batches;
        let all = !vary || home.rng.percent(60);
        if vary && ready.len() > 1 {
            let by = home.rng.below(ready.len());
            ready.rotate_left(by);
        }
        for (i, &connection) in ready.iter().enumerate() {
            let Some(number) = self.end(connection, node) else { continue };
            let Some(sock) = running.socket(number) else { continue };
            let waiting = sock.waiting();
            let home = &mut self.homes[node as usize];
            let some = if all { waiting } else { home.rng.below(waiting + 1).max(usize::from(i == 0)) };
            sock.may_read = some;
            // A node sees the end of a connection only after all data on it.
            if some < waiting || sock.ends() && waiting > 0 {
                home.ready.push(connection);
            }
            running.ready(number, false, Duration::from_micros(self.now_us));
        }
    }

    fn next_round(&mut self, node: u32) {
        let now = self.now_us;
        let home = &mut self.homes[node as usize];
        let clock_us = home.clock_us(now);
        let Some(running) = &mut home.running else { return };
        let idle = running.idle(Duration::from_micros(now), clock_us / 1000).as_micros() as u64;
        if !home.ready.is_empty() || idle == 0 && !home.left_over {
            return self.wake(node);
        }
        let at = match idle {
            0 => now + 500 + home.rng.word() % 20_000, // a due timer was skipped, and fires later
            _ => home.when(clock_us + idle).max(now + 1).next_multiple_of(self.plan.vary.gather_us()),
        };
        self.round_by(node, at);
    }

    /// Returns the incoming messages that a node receives now. The others are held or delayed.
    fn taken_now<'b>(&mut self, node: u32, from: u32, messages: &'b [u8]) -> Cow<'b, [u8]> {
        if self.plan.vary.speculates {
            self.received(node, from, messages);
            return Cow::Borrowed(messages);
        }
        match self.hold(node, from, messages) {
            Some(others) => Cow::Owned(self.in_any_order(node, from, &others).into_owned()),
            None => self.in_any_order(node, from, messages),
        }
    }

    fn in_any_order<'b>(&mut self, node: u32, from: u32, messages: &'b [u8]) -> Cow<'b, [u8]> {
        let (now, vary) = (self.now_us, self.plan.vary.batches);
        let home = &mut self.homes[node as usize];
        let crash_count = home.crash_count;
        let later = |by: u64, bytes: &[u8]| {
            (now + by, Event::Late { node, crash_count, from, bytes: bytes.to_vec() })
        };
        if from == node {
            // A node's messages to itself arrive at once, or sometimes after other events.
            if vary && home.seeds.percent(20) {
                let (at, event) = later(1 + home.rng.word() % 200, messages);
                self.schedule(at, event);
                return Cow::Borrowed(&[]);
            }
        } else if self.plan.runtime.takes_twice && home.rng.percent(10) {
            let (at, event) = later(1 + home.rng.word() % 3000, messages);
            self.schedule(at, event);
        }
        let home = &mut self.homes[node as usize];
        let taken = match home.reorder {
            Some((until, by)) if now < until => {
                let mut taken = Vec::new();
                for message in self.shapes.split(messages).unwrap_or_default() {
                    let home = &mut self.homes[node as usize];
                    if home.rng.percent(70) {
                        let (at, event) = later(home.rng.word() % by.max(1), message);
                        self.outcome.faults.count(Kind::Reorder);
                        self.schedule(at, event);
                    } else {
                        taken.extend_from_slice(message);
                    }
                }
                Cow::Owned(taken)
            }
            _ => self.apart(node, from, messages),
        };
        self.received(node, from, &taken);
        taken
    }

    /// Reports received messages to the trace and the interpreter, and checks their keys.
    fn received(&mut self, node: u32, from: u32, messages: &[u8]) {
        self.trace_taken(node, from, messages);
        if let Some(shadow) = &mut self.shadow {
            shadow.messages(node, messages);
        }
        let (shapes, mut input) = (self.shapes, Reader::new(messages));
        let shard = anabranch_core::node::shard_of(anabranch_core::node::NodeIndex(node), self.shards);
        while !self.keyed.is_empty()
            && let Ok((info, row)) = shapes.message(&mut input)
        {
            let Some((key, known)) = self.keyed.get_mut(info.name) else { continue };
            let first = known.entry((shard, row[..*key].to_vec())).or_insert_with(|| row.clone());
            if *first != row {
                let text =
                    format!("`{}` came with two values for a key: {first:?}, and now {row:?}", info.name);
                self.violation("broken", text);
            }
        }
    }

    fn passed(&mut self, node: u32, from: u32, messages: u32) {
        let nodes = self.nodes();
        self.outcome.coverage.passed(nodes, from, node);
        self.outcome.messages += u64::from(messages);
    }

    /// Delivers messages that were delayed outside their connection.
    pub(super) fn late(&mut self, node: u32, from: u32, messages: &[u8]) {
        self.received(node, from, messages);
        let Some(running) = &mut self.homes[node as usize].running else { return };
        match running.hand(messages) {
            Ok(count) => self.passed(node, from, count),
            Err(error) => {
                let text = format!("{} cannot read a message: {error}", self.place(node));
                self.violation("wire", text);
            }
        }
        self.wake(node);
    }

    /// Delivers the result of an external call.
    pub(super) fn answer(&mut self, node: u32, call: u64, bytes: &[u8]) {
        let Some(mut running) = self.homes[node as usize].running.take() else { return };
        let taken = running.answered(call, bytes);
        self.homes[node as usize].running = Some(running);
        match taken {
            Ok(true) => {
                self.received(node, node, bytes);
                self.passed(node, node, 1);
            }
            Ok(false) => {}
            Err(error) => {
                let text = format!("{} cannot read a response: {error}", self.place(node));
                return self.violation("wire", text);
            }
        }
        self.wake(node);
    }

    /// Simulates a node's external calls. While faults are active, some calls fail, at once or by timeout. The others
    /// return the result of the function's model, or else a random value of the result type.
    fn called(&mut self, node: u32, calls: &Batch) {
        let (now, calm, shapes, protocol) = (self.now_us, self.plan.calm_us, self.shapes, self.protocol);
        let functions = protocol.functions.as_deref();
        let mut start = 0;
        for &end in &calls.ends {
            let row = &calls.bytes[start..end as usize];
            start = end as usize;
            let read = CallInfo::of(&shapes.calls, row);
            let (call, key, args) = read.expect("a node makes the calls that it declares");
            let home = &mut self.homes[node as usize];
            let (crash_count, rng) = (home.crash_count, &mut home.rng);
            let mut takes_us = 50 + rng.word() % 5000;
            let modelled = functions.and_then(|functions| functions.model(call.name, args));
            let luck = rng.below(20);
            if luck < 3 && now < calm {
                self.outcome.faults.count(Kind::Call);
            }
            let result = match (luck, modelled) {
                (0 | 1, _) if now < calm => Err("the connection broke".to_string()),
                (2, _) if now < calm => {
                    let bounds = functions.map(|functions| functions.bounds(call.name));
                    let within = bounds.map_or(30_000_000, |bounds| bounds.within.as_micros() as u64);
                    takes_us = within.min(calm - now);
                    Err("no response in time".to_string())
                }
                (_, Some(modelled)) => modelled,
                (_, None) => {
                    let layout = &self.plan.layout;
                    let pool =
                        self.results.get_or_insert_with(|| Pool::new(&shapes.constants, layout.clone()));
                    let mut bytes = Vec::new();
                    for (_, schema) in &call.reply {
                        let number = rng.below(1000) as u32;
                        let value = pool.generate(schema, rng, number);
                        schema.encode(&value, &mut bytes).expect("a value of its shape");
                    }
                    Ok(bytes)
                }
            };
            let bytes = call.answer(key, result.as_deref().map_err(String::as_str));
            self.fold(now ^ takes_us << 20);
            self.trace_answer(node, &bytes);
            let home = &mut self.homes[node as usize];
            let call = home.calls;
            home.calls += 1;
            self.schedule(now + takes_us, Event::Answer { node, crash_count, call, bytes });
        }
    }

    /// Delivers a request a second time, as an injected bug.
    pub(super) fn again(&mut self, node: u32, tag: u16, req: Req, args: &[u8]) {
        self.requested(node, tag, req, args);
        if let Some(running) = &mut self.homes[node as usize].running {
            running.ask(tag, req, args).expect("it was read once");
            self.wake(node);
        }
    }

    fn requested(&mut self, node: u32, tag: u16, req: Req, args: &[u8]) {
        let Some(client) = self.clients.iter().position(|c| c.has_sent(req)) else { return };
        let call = self.clients[client].call(req).unwrap_or(0);
        self.checks.requested(node);
        let taken = &mut self.taken[client];
        if taken.0 != call {
            *taken = (call, Vec::new());
        }
        taken.1.push(req.number);
        if !self.shapes.request(tag).resend && taken.1.len() > 1 {
            let text = format!(
                "`{}` of client.{client} is received again by {}, although it is not declared `resend`",
                self.shapes.request(tag).name,
                self.place(node)
            );
            return self.violation("once", text);
        }
        let nodes = self.nodes();
        self.passed(node, nodes + client as u32, 1);
        self.trace_requested(node, client, req);
        if let Some(shadow) = &mut self.shadow {
            shadow.request(node, tag, req, args);
        }
    }

    /// Starts a write of the node's own WAL, if one is due.
    pub(super) fn begin_flush(&mut self, node: u32) {
        let home = &mut self.homes[node as usize];
        let Some(running) = &mut home.running else { return };
        let shell = &mut running.outside;
        if shell.flushing.is_some() || !shell.wants_flush() {
            return;
        }
        let rest = |records: &mut Records| Group { records: records.take(None), image: None };
        let group = shell.waiting.pop_front().unwrap_or_else(|| rest(&mut shell.records));
        let upto = group.records.next() - 1;
        shell.flushing = Some(group);
        let crash_count = home.crash_count;
        let took = self.begin_fsync(node);
        self.trace_flush(node, upto);
        self.schedule(self.now_us + took, Event::Flushed { node, crash_count });
    }

    /// Returns the duration of an fsync under the node's faults, and schedules a crash that waits for one.
    pub(super) fn begin_fsync(&mut self, node: u32) -> u64 {
        let (now, vary) = (self.now_us, self.plan.vary.delays);
        let home = &mut self.homes[node as usize];
        let mut took = if vary { 60 + home.seeds.word() % 600 } else { 300 };
        if vary && home.seeds.below(20) == 0 {
            took += home.seeds.word() % 8000;
        }
        let slow = home.disk_slow.filter(|&(until, _)| now < until);
        if let Some((_, by)) = slow {
            took += if vary { home.seeds.word() % by.max(1) } else { by };
            self.outcome.faults.count(Kind::Disk);
        }
        let home = &mut self.homes[node as usize];
        if let Some((Point::Flushing, power, down_us)) = home.pending_crash {
            home.pending_crash = None;
            let crash_count = home.crash_count;
            self.schedule(now + took / 2, Event::PendingCrash { node, crash_count, power, down_us });
        }
        took
    }

    /// Completes the node's current disk write.
    pub(super) fn flushed(&mut self, node: u32) {
        let home = &mut self.homes[node as usize];
        let Some(running) = &mut home.running else { return };
        let shell = &mut running.outside;
        let Some(group) = shell.flushing.take() else { return };
        let mut done = shell.log.commit(&group.records);
        if let (Ok(_), Some((record, round, image))) = (&done, group.image) {
            let dies = home.pending_crash.is_some_and(|(point, ..)| point == Point::Released);
            if dies {
                // Crash in the middle of the snapshot.
                home.disk.crash_after(home.rng.below(12) as u64);
            }
            let kept = shell.log.snapshot_at(record, round, &image);
            if !dies {
                done = kept.map(|()| shell.log.durable());
            }
        }
        match done {
            Ok(stable) => shell.stable = stable,
            Err(error) => return self.violation("log", format!("{}: {error}", self.place(node))),
        }
        shell.log.mark();
        if let Some(member) = &shell.member {
            member.journal.borrow_mut().written(member.token, shell.stable);
        }
        self.advanced(node);
    }

    /// Runs a round of a node whose records have become durable.
    pub(super) fn advanced(&mut self, node: u32) {
        let Some(running) = &self.homes[node as usize].running else { return };
        let stable = running.outside.durable_record();
        self.trace_stable(node, stable);
        if self.strikes(node, Point::Flushed) {
            return;
        }
        self.round(node);
        self.strikes(node, Point::Released);
    }
}

/// Reads one response from a frame: request number, kind and content.
pub(super) fn answer<'a>(input: &mut Reader<'a>) -> (u64, u8, &'a [u8]) {
    let mut take = |n: usize| input.take(n).expect("nodes write whole answers");
    let number = u64::from_le_bytes(take(8).try_into().expect("eight bytes"));
    let _tag = take(2);
    let kind = take(1)[0];
    let len = u32::from_le_bytes(take(4).try_into().expect("four bytes"));
    (number, kind, take(len as usize))
}
