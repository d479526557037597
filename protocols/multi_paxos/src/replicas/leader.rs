//! Decides which replica is the primary, and which replicas vote.
//!
//! The leader of MultiPaxos takes over as the primary, or transfers its leadership to a member that is fitter. Safety
//! depends on none of these decisions: a takeover and a change of members are commands in the log.

use super::member::{Member, Shared};
use super::standby::{Command, Primary, catalog_hash};
use anabranch::Data;
use anabranch::core::replica::{Bug, Duty, ReplicaStatus, SLOTS, STANDBY, Slots};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// All times are in milliseconds. Replicas report to each other at this interval.
const REPORT: u64 = 100;
/// A replica is live for this long after a report. It is named as the primary, or made one, only within `FRESH`.
const LIVE: u64 = 350;
const FRESH: u64 = 220;
/// A command or a transfer of leadership is repeated after this time.
const RETRY: u64 = 300;
/// A primary serves this long at most while its successor makes a spare node, which is kept twice as long.
const PREPARE: u64 = 1000;
/// The preferred member must keep up for this long before the primary hands over to it.
const STABLE: u64 = 10_000;

/// How a replica is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Report {
    /// The sender's clock. It comes first, so that the later of two reports is the greater.
    sent_at: u64,
    epoch: u64,
    record: u64,
    /// The hash of its program's catalog, and the program's fingerprint.
    catalog: u64,
    version: u64,
    is_healthy: bool,
    is_primary: bool,
    is_stopping: bool,
    /// The member that is asked to make a spare node, and whether the sender has one.
    successor: Option<u8>,
    has_spare: bool,
}

/// What the proposer's tables show.
#[derive(Clone, Default)]
pub struct Group {
    /// By member slot: the last report, and when it arrived.
    pub reports: [Option<(u64, Report)>; SLOTS as usize],
    /// The members whose acceptor and standby vote, and those of which either does.
    pub voting: Slots,
    pub partly_voting: Slots,
    pub is_changing: bool,
    /// The owner of the highest ballot.
    pub top: Option<u8>,
}

/// A request to the proposer.
pub enum Order {
    Report(Report),
    Submit(Command),
    Transfer(u8),
    /// Adds these voting members, or removes them.
    Membership(Slots, bool),
}

#[derive(Default)]
pub struct Leader {
    now: u64,
    group: Group,
    /// The round of the ballot with which the proposer leads, and since when it has.
    leading: Option<(u64, u64)>,
    pub report_at: u64,
    retry_at: u64,
    /// The standby's last record at the previous three reports, oldest first.
    recent: [u64; 3],
    /// By member slot: since when it has been able to take over.
    fit_since: [Option<u64>; SLOTS as usize],
    /// When a majority was last heard from.
    confirmed_at: u64,
    is_confirmed: bool,
    has_seen_primary: bool,
    /// The attempt to take over that is in progress, the epoch that it last tried to end, and the number of attempts.
    pub token: Option<u64>,
    previous: Option<u64>,
    attempts: u64,
    /// The member to which the primary hands over, and then transfers its leadership.
    successor: Option<u8>,
    /// Until when the primary waits for its successor's spare node.
    hand_over_at: u64,
    /// Until when this replica expects to take over.
    spare_until: u64,
}

impl Leader {
    /// Forgets what a proposer that has ended knew.
    pub fn reset(&mut self) {
        *self = Leader { attempts: self.attempts, ..Leader::default() };
    }

    pub fn report_soon(&mut self) {
        (self.report_at, self.retry_at) = (0, 0);
    }

    pub fn promoted(&mut self) {
        (self.token, self.previous, self.successor, self.has_seen_primary) = (None, None, None, true);
        self.spare_until = 0;
        self.report_soon();
    }

    /// Whether the tables must be read although no report is due, because something waits for them.
    pub fn is_waiting(&self) -> bool {
        self.leading.is_some() && (!self.is_confirmed || self.successor.is_some())
    }

    pub fn wants_spare(&self) -> bool {
        self.now < self.spare_until
    }

    /// Records the round of the ballot with which the proposer leads. Returns whether that has changed.
    pub fn lead(&mut self, round: Option<u64>, now: u64) -> bool {
        let has_changed = self.leading.map(|(round, _)| round) != round;
        if has_changed {
            (self.leading, self.retry_at) = (round.map(|round| (round, now)), 0);
        }
        has_changed
    }

    fn heard(&self, slot: u8, within: u64) -> Option<&Report> {
        let (at, report) = self.group.reports.get(usize::from(slot))?.as_ref()?;
        (self.now <= at + within).then_some(report)
    }
}

impl Shared {
    fn report(&self, member: &Member) -> Report {
        Report {
            sent_at: self.leader.now,
            epoch: self.progress.epoch,
            record: self.progress.record,
            catalog: catalog_hash(&member.catalog),
            version: member.setup.protocol.descriptor().fingerprint,
            is_healthy: self.healthy == [true; 3],
            is_primary: self.wal.as_ref().is_some_and(|wal| !wal.is_fenced) && self.leader.is_confirmed,
            is_stopping: self.is_stopping,
            successor: self.leader.successor.filter(|_| self.wal.is_some()),
            has_spare: self.has_spare,
        }
    }

    /// Records the proposer's tables.
    pub fn observe(&mut self, member: &Member, group: Group, now: u64) {
        let (slot, was_paused) = (member.setup.slot, now > self.leader.now + LIVE / 2);
        (self.leader.now, self.leader.group) = (now, group);
        self.leader.group.reports[usize::from(slot)] = Some((now, self.report(member)));
        let leader = &mut self.leader;
        let heard = Slots::from_iter((0..SLOTS).filter(|&other| leader.heard(other, LIVE).is_some()));
        // After a pause of its own, the proposer may not have read the reports yet.
        let has_majority = leader.group.voting.tolerance(heard) >= 0
            || was_paused && leader.is_confirmed && now < leader.confirmed_at + 100 * LIVE;
        if !was_paused && has_majority {
            leader.confirmed_at = now;
        }
        leader.is_confirmed = has_majority && leader.group.top == Some(slot);
        if leader.group.top != Some(slot) && self.wal.is_none() {
            leader.successor =
                leader.successor.filter(|_| self.progress.primary.is_some_and(|it| it.0 == slot));
        }
        let primary = self.primary(member).and_then(|primary| self.leader.heard(primary, FRESH));
        let is_successor = primary.map(|report| report.successor == Some(slot));
        self.leader.has_seen_primary |= is_successor.is_some();
        if is_successor == Some(true) {
            self.leader.spare_until = now + 2 * PREPARE;
        }
        if self.leader.wants_spare() != self.has_spare {
            member.is_spare_due.store(true, Ordering::Relaxed);
            (member.setup.wake)(Some(STANDBY));
        }
        let leader = &mut self.leader;
        if leader.successor.is_some_and(|to| leader.heard(to, LIVE).is_none_or(|report| report.has_spare)) {
            leader.hand_over_at = 0;
        }
    }

    /// The member slot of the current epoch's primary, if it is known to run.
    fn primary(&self, member: &Member) -> Option<u8> {
        let (slot, ..) = self.progress.primary?;
        let runs = match slot == member.setup.slot {
            true => self.report(member).is_primary,
            // A new primary reports only once it has started.
            false => self
                .leader
                .heard(slot, FRESH)
                .is_some_and(|it| it.is_primary || it.epoch < self.progress.epoch),
        };
        runs.then_some(slot)
    }

    /// The report of a member that may become the primary. Its catalog must be that of the epoch or of a majority,
    /// because standbys that run an earlier version cannot hold the rows of a later one.
    fn fit(&self, slot: u8) -> Option<&Report> {
        let (leader, voting) = (&self.leader, self.leader.group.voting);
        let report = leader.heard(slot, FRESH).filter(|it| it.is_healthy && !it.is_stopping)?;
        let is_alike = |&other: &u8| leader.heard(other, LIVE).is_some_and(|it| it.catalog == report.catalog);
        let is_readable = self.progress.primary.is_none_or(|(.., catalog)| catalog == report.catalog)
            || voting.tolerance(voting.iter().filter(is_alike).collect()) >= 0;
        (is_readable && voting.contains(slot) && !self.removed.contains(slot)).then_some(report)
    }

    /// Whether all live standbys can hold a member's rows. An upgrade thus moves the primary last.
    fn suits_all(&self, slot: u8) -> bool {
        let catalog = self.leader.heard(slot, LIVE).map(|report| report.catalog);
        let mut live = (0..SLOTS).filter_map(|other| self.leader.heard(other, LIVE));
        catalog == self.progress.primary.map(|(.., catalog)| catalog)
            || live.all(|other| other.is_stopping || Some(other.catalog) == catalog)
    }

    /// The member that is the primary if all are healthy.
    fn preferred(&self, member: &Member) -> Option<u8> {
        let members = Slots(self.leader.group.voting.0 & !self.removed.0);
        members.iter().cycle().nth(member.setup.turn as usize % members.len().max(1))
    }

    /// The other member that is best suited to take over.
    fn best(&self, member: &Member) -> Option<u8> {
        let (others, preferred) =
            ((0..SLOTS).filter(|&slot| slot != member.setup.slot), self.preferred(member));
        let rank = |slot: u8| {
            let (report, keeps_up) = (self.fit(slot)?, self.leader.fit_since[usize::from(slot)].is_some());
            let is_preferred = keeps_up && Some(slot) == preferred;
            Some(((self.suits_all(slot), is_preferred, report.epoch, report.record), slot))
        };
        others.filter_map(rank).max().map(|(_, slot)| slot)
    }

    pub fn hand_over(&mut self, member: &Member, to: Option<u8>) {
        if self.wal.is_some() && self.leader.successor.is_none() {
            let to = to.filter(|&slot| slot != member.setup.slot && self.fit(slot).is_some());
            self.leader.successor = to.or_else(|| self.best(member));
            self.leader.hand_over_at = self.leader.successor.map_or(0, |_| self.leader.now + PREPARE);
        }
    }

    pub fn may_stop(&self, member: &Member) -> bool {
        self.wal.is_none() && (self.leader.leading.is_none() || self.best(member).is_none())
    }

    pub fn duty(&self, member: &Member) -> Duty {
        let leader = &self.leader;
        let leaves = (leader.successor.is_some() || self.is_stopping) && leader.now >= leader.hand_over_at;
        match &self.wal {
            Some(_) if leaves => Duty::HandOver(leader.successor),
            Some(wal) if wal.is_fenced => Duty::Standby(self.primary(member)),
            Some(_) if leader.is_confirmed || member.has(Bug::Unfenced) || member.has(Bug::StaleReads) => {
                Duty::Serve
            }
            Some(_) => Duty::Halt,
            None if leader.is_confirmed && !self.is_stopping && self.has_taken_over() => Duty::Promote,
            None => Duty::Standby(self.primary(member).or(leader.successor)),
        }
    }

    fn has_taken_over(&self) -> bool {
        self.progress.primary.is_some_and(|(_, token, _)| Some(token) == self.leader.token)
    }

    pub fn status(&self, member: &Member) -> ReplicaStatus {
        let (own, primary) = (self.report(member), self.primary(member));
        let is_live = |&slot: &u8| self.leader.heard(slot, LIVE).is_some_and(|it| it.is_healthy);
        let ahead = primary.and_then(|slot| self.leader.heard(slot, LIVE));
        ReplicaStatus {
            is_primary: own.is_primary,
            primary,
            epoch: own.epoch,
            record: own.record,
            lag: ahead.map_or(0, |primary| primary.record.saturating_sub(own.record)),
            is_healthy: own.is_healthy,
            voting: self.leader.group.voting,
            live: (0..SLOTS).filter(is_live).collect(),
            ..ReplicaStatus::default()
        }
    }

    pub fn versions(&self) -> Vec<Option<u64>> {
        let group = &self.leader.group;
        let version = |slot: u8| group.reports[usize::from(slot)].map(|(_, report)| report.version);
        // Until the proposer knows the members, any slot may have one.
        let is_member = |&slot: &u8| {
            group.partly_voting.is_empty()
                || group.partly_voting.contains(slot)
                || version(slot).is_some() && !self.removed.contains(slot)
        };
        (0..SLOTS).filter(is_member).map(version).collect()
    }

    /// The requests that are due at the proposer.
    pub fn orders(&mut self, member: &Member, now: u64, order: &mut dyn FnMut(Order)) {
        if now >= self.leader.report_at {
            self.leader.report_at = now + REPORT;
            order(Order::Report(Report { sent_at: now, ..self.report(member) }));
            if self.leader.leading.is_some() {
                self.review(member, now, order);
            }
        }
        let (is_late, has_taken_over) = (now >= self.leader.retry_at, self.has_taken_over());
        let next = match &mut self.wal {
            _ if self.leader.leading.is_none() && !member.has(Bug::Unfenced) => None,
            Some(wal) => (wal.seal() || is_late).then(|| wal.command.clone().map(Order::Submit)).flatten(),
            None if self.leader.leading.is_none() || has_taken_over && !self.is_stopping => None,
            None if is_late || self.leader.previous.is_some_and(|epoch| epoch != self.progress.epoch) => {
                self.succeed(member, now)
            }
            None => None,
        };
        if let Some(next) = next {
            self.leader.retry_at = now + RETRY;
            order(next);
        }
    }

    /// For a leader that is not the primary: takes over, or lets another member do that.
    fn succeed(&mut self, member: &Member, now: u64) -> Option<Order> {
        let (slot, since) = (member.setup.slot, self.leader.leading?.1);
        let position = |slot: u8| self.fit(slot).map(|report| (report.epoch, report.record));
        let is_slow = |best: &u8| {
            position(slot).is_none()
                || self.leader.token.is_some() && now >= since + RETRY && position(*best) > position(slot)
        };
        // At a start, that saves a handover.
        let first = self.preferred(member).filter(|&first| {
            first != slot
                && self.suits_all(first)
                && !self.leader.has_seen_primary
                && now < since + RETRY
                && position(first) >= position(slot)
        });
        let to = self.leader.successor.filter(|_| self.leader.retry_at == 0).or(first);
        if let Some(to) = to.filter(|&to| self.fit(to).is_some()).or(self.best(member).filter(is_slow)) {
            self.leader.previous = None;
            return Some(Order::Transfer(to));
        }
        self.fit(slot)?;
        let leader = &mut self.leader;
        if leader.token.is_none() {
            leader.attempts += 1;
            leader.token = Some(member.setup.boot.wrapping_add(leader.attempts));
        }
        (leader.previous, leader.successor) = (Some(self.progress.epoch), None);
        let primary = Arc::new(Primary { slot, token: leader.token?, catalog: member.catalog.clone() });
        let (previous, least) = (self.progress.epoch, member.setup.node.incarnation);
        Some(Order::Submit(Command::Takeover { previous, epoch: least.max(previous + 1), primary }))
    }

    /// The leader's periodic work: it spreads the primaries, and adjusts the voting members.
    fn review(&mut self, member: &Member, now: u64, order: &mut dyn FnMut(Order)) {
        let [oldest, older, last] = self.leader.recent;
        self.leader.recent = [older, last, self.progress.record];
        for slot in 0..SLOTS {
            let keeps_up = self.fit(slot).is_some_and(|report| report.record >= oldest);
            let since = &mut self.leader.fit_since[usize::from(slot)];
            *since = keeps_up.then(|| since.unwrap_or(now));
        }
        let (leader, group) = (&self.leader, &self.leader.group);
        let is_stable = |&slot: &u8| {
            let since = leader.fit_since[usize::from(slot)].zip(leader.leading);
            slot != member.setup.slot && since.is_some_and(|(fit, (_, leads))| now >= fit.max(leads) + STABLE)
        };
        let has_caught_up =
            |&slot: &u8| leader.heard(slot, FRESH).is_some_and(|it| it.is_healthy && !it.is_stopping);
        let joins = (0..SLOTS)
            .filter(has_caught_up)
            .find(|&slot| !Slots(group.voting.0 | self.removed.0).contains(slot));
        let leaves = Slots(group.partly_voting.0 & self.removed.0).iter().next();
        match (joins, leaves) {
            _ if group.is_changing => {}
            (Some(slot), _) => order(Order::Membership(Slots::from_iter([slot]), true)),
            (_, Some(slot)) if group.partly_voting.len() > 3 => {
                order(Order::Membership(Slots::from_iter([slot]), false))
            }
            _ if let Some(to) = self.preferred(member).filter(|to| is_stable(to) && self.suits_all(*to)) => {
                self.hand_over(member, Some(to));
            }
            _ => {}
        }
    }
}
