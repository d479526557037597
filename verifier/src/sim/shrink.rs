//! Shrinks a failing run: removes requests, faults, nodes and then sources of nondeterminism ([`Vary`]), as long as the
//! same property fails. It tries to remove halves first, then smaller parts (delta debugging: Zeller, Hildebrandt,
//! *Simplifying and isolating failure-inducing input*, IEEE TSE 28(2), 2002).
//!
//! A smaller run gets different delays, so each candidate is tried with several seeds, and with its faults shifted in
//! time.
//!
//! The budget counts the events of all candidates and the rows passed to their properties, not time, so the result is
//! the same on every machine. The coarsest parts (clients, kinds of faults) are removed first. A candidate is stopped
//! once it runs clearly longer than the best run, since it would be no smaller.

use super::faults::{Fault, FaultKind, Kind, Point, Tally};
use super::plan::{Ask, Plan, Vary};
use super::tester::Tester;
use super::{Outcome, Violation};
use crate::random::Rng;
use anabranch_core::node::{Layout, NodePosition};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A small failing run.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The run.
    pub plan: Plan,
    /// The run's violation.
    pub violation: Violation,
    /// Events until the violation.
    pub events: u64,
    /// Messages until the violation.
    pub messages: u64,
    /// Faults that happened in the run.
    pub faults: Tally,
    /// The number of runs that shrinking took.
    pub runs: usize,
    /// The budget that shrinking used, in events.
    pub work: u64,
    /// The wall-clock time that shrinking took.
    pub took: Duration,
}

/// Extra events that a candidate may take beyond the best run. A later failure is no smaller, but a shorter wait may
/// cost some retries.
const SLACK: u64 = 500;

/// The number of rows passed to properties that cost as much as one event. A candidate's properties are evaluated after
/// each macro-step, which dominates the time if tables are large.
const ROWS_PER_EVENT: u64 = 8;

/// The number of extra seeds per candidate in each phase: few at first, and more once those stop helping.
const OTHER_SEEDS: [u64; 4] = [2, 12, 60, 240];

struct Search<'a> {
    tester: &'a Tester,
    property: String,
    best: Shrunk,
    runs: usize,
    /// The remaining budget, in events.
    left: u64,
    /// See [`OTHER_SEEDS`].
    seeds: u64,
    began: Instant,
    budget: u64,
    /// Called with each smaller run.
    smaller: &'a dyn Fn(&Shrunk),
}

/// Returns the smallest run found that violates a property as `outcome` does. All candidates together take at most
/// `budget` events.
///
/// # Panics
/// If `outcome` has no violation.
pub fn shrink(
    tester: &Tester,
    plan: &Plan,
    outcome: &Outcome,
    budget: u64,
    smaller: &dyn Fn(&Shrunk),
) -> Shrunk {
    let began = Instant::now();
    let best = Shrunk::of(plan.clone(), outcome);
    let property = best.violation.property.clone();
    let mut search =
        Search { tester, property, best, runs: 0, left: budget, seeds: 0, began, budget, smaller };
    // Rerun with properties evaluated after every macro-step. That may find this violation, or another one, earlier.
    let close = search.run_candidate(plan, outcome.events + SLACK);
    if close.violation.is_some() {
        search.best = Shrunk::of(plan.clone(), &close);
        search.property = search.best.violation.property.clone();
    }
    search.drop_late_faults();
    // Try without duplicate messages first: counting derivations costs more than everything else.
    let mut plan = search.best.plan.clone();
    if std::mem::replace(&mut plan.vary.repeats, false) {
        search.seeds = OTHER_SEEDS[0];
        search.try_seeds(&plan);
    }
    for seeds in OTHER_SEEDS {
        search.seeds = seeds;
        search.converge();
        if search.try_synchronized_clients() {
            search.converge();
        }
    }
    search.record_cost();
    search.best
}

impl Shrunk {
    fn of(plan: Plan, outcome: &Outcome) -> Shrunk {
        Shrunk {
            plan,
            violation: outcome.violation.clone().expect("something is wrong"),
            events: outcome.events,
            messages: outcome.messages,
            faults: outcome.faults.clone(),
            runs: 0,
            work: 0,
            took: Duration::ZERO,
        }
    }
}

impl Search<'_> {
    /// Applies all reductions until none makes progress.
    fn converge(&mut self) {
        loop {
            let before = self.size();
            self.drop_late_faults();
            self.compress_time();
            self.fewer_clients();
            self.fewer_kinds();
            self.fewer_requests();
            self.fewer_faults();
            self.fewer_nodes();
            self.simplify();
            if self.size() >= before || self.left == 0 {
                return;
            }
        }
    }

    /// The size of the best run: the plan's parts first, then the number of messages.
    fn size(&self) -> (usize, u64) {
        let plan = &self.best.plan;
        let nodes = plan.layout.nodes() as usize;
        let Vary { delays, batches, timers, forgets, uneven, repeats, speculates, cuts_off, .. } = plan.vary;
        let vary =
            [delays, batches, timers, forgets, uneven, repeats, speculates, cuts_off, plan.vary.beat_us > 0];
        let varying = vary.into_iter().filter(|v| *v).count() + usize::from(plan.workers > 0);
        (10 * (plan.requests() + plan.faults.len() + nodes) + varying, self.best.messages)
    }

    /// Runs a plan for at most `events` events, with properties evaluated after every macro-step, and charges the budget.
    /// If the failure is a difference from the interpreter, runs the whole plan against the interpreter instead.
    fn run_candidate(&mut self, plan: &Plan, events: u64) -> Outcome {
        let outcome = match self.property == super::shadow::INTERPRETER {
            true => self.tester.run_compared(plan),
            false => self.tester.run_closely_for(plan, events.min(self.left)),
        };
        self.runs += 1;
        self.left -= (outcome.events + outcome.checking_cost / ROWS_PER_EVENT).min(self.left);
        outcome
    }

    /// Runs a candidate, and makes it the best run if it still fails.
    fn try_one(&mut self, plan: Plan) -> bool {
        if self.left == 0 || !self.tester.allows(&plan.layout) {
            return false;
        }
        let outcome = self.run_candidate(&plan, self.best.events + self.best.events / 4 + SLACK);
        let fails = outcome.violation.as_ref().is_some_and(|v| v.property == self.property);
        if fails {
            self.best = Shrunk::of(plan, &outcome);
            self.record_cost();
            (self.smaller)(&self.best);
        }
        fails
    }

    /// Records the cost of shrinking so far.
    fn record_cost(&mut self) {
        self.best.runs = self.runs;
        self.best.work = self.budget - self.left;
        self.best.took = self.began.elapsed();
    }

    /// Like `try_one`, with several seeds. Every second attempt also shifts the faults in time.
    fn try_seeds(&mut self, plan: &Plan) -> bool {
        (0..=self.seeds).any(|n| {
            let mut plan = Plan { seed: plan.seed + n, ..plan.clone() };
            if n % 2 == 1 {
                let mut rng = Rng::part(plan.seed, 7);
                for fault in &mut plan.faults {
                    fault.at_us = fault.at_us / 2 + rng.word() % fault.at_us.max(1);
                }
                plan.faults.sort_by_key(|fault| fault.at_us);
                plan.calm();
            }
            self.try_one(plan)
        })
    }

    /// Tries to compress the run in time.
    fn compress_time(&mut self) {
        for _ in 0..3 {
            let mut plan = self.best.plan.clone();
            plan.clients.iter_mut().flatten().for_each(|ask| ask.think_us /= 4);
            plan.faults.iter_mut().for_each(|fault| fault.at_us /= 4);
            plan.vary.beat_us = (plan.vary.beat_us / 4).next_multiple_of(1000);
            plan.calm();
            if !self.try_seeds(&plan) {
                return;
            }
        }
    }

    /// Tries to replace all faults by synchronized clients. A fault may only have delayed requests so that they met in
    /// one tick.
    fn try_synchronized_clients(&mut self) -> bool {
        let mut plan = Plan { faults: Vec::new(), ..self.best.plan.clone() };
        plan.calm();
        !self.best.plan.faults.is_empty()
            && [10_000, 1_000_000].into_iter().any(|beat_us| {
                plan.vary.beat_us = beat_us;
                self.try_seeds(&plan)
            })
    }

    /// Removes the faults that start after the violation.
    fn drop_late_faults(&mut self) {
        let end = self.best.violation.time_us;
        let mut plan = self.best.plan.clone();
        let before = plan.faults.len();
        plan.faults.retain(|fault| fault.at_us <= end);
        if plan.faults.len() < before {
            plan.calm();
            self.try_one(plan);
        }
    }

    /// Removes clients with all their requests: half of them at a time, then fewer.
    fn fewer_clients(&mut self) {
        let make = |plan: &Plan, kept: &[usize]| {
            let gone = (0..plan.clients.len()).rev().filter(|client| !kept.contains(client));
            gone.fold(plan.clone(), |plan, client| without_place(&plan, plan.layout.nodes() + client as u32))
        };
        // A run needs at least one client.
        let count = |plan: &Plan| plan.clients.len() - 1;
        self.remove_parts(count, &|plan, kept| {
            let last = plan.clients.len() - 1;
            make(plan, &[kept, &[last]].concat())
        });
    }

    /// Removes all faults of one kind at a time.
    fn fewer_kinds(&mut self) {
        for kind in Kind::ALL {
            let mut plan = self.best.plan.clone();
            plan.faults.retain(|fault| fault.kind() != kind);
            if plan.faults.len() < self.best.plan.faults.len() {
                plan.calm();
                self.try_seeds(&plan);
            }
        }
    }

    fn fewer_faults(&mut self) {
        let make = |plan: &Plan, kept: &[usize]| {
            let faults: Vec<Fault> = kept.iter().map(|&i| plan.faults[i].clone()).collect();
            let mut plan = Plan { faults, ..plan.clone() };
            plan.calm();
            plan
        };
        self.remove_parts(|plan| plan.faults.len(), &make);
        // A pending crash is cancelled when all faults have ended. Extend it, so that no other fault stays only to
        // delay that.
        let waits =
            |fault: &Fault| matches!(fault.what, FaultKind::Crash { point, .. } if point != Point::Now);
        let longer = |plan: &Plan, kept: &[usize]| {
            let mut fewer = make(plan, kept);
            for fault in fewer.faults.iter_mut().filter(|fault| waits(fault)) {
                if let FaultKind::Crash { down_us, .. } = &mut fault.what {
                    *down_us = plan.calm_us.saturating_sub(fault.at_us).max(*down_us);
                }
            }
            fewer.calm();
            fewer
        };
        if self.best.plan.faults.iter().any(waits) {
            self.remove_parts(|plan| plan.faults.len(), &longer);
        }
    }

    fn fewer_requests(&mut self) {
        let make = |plan: &Plan, kept: &[usize]| {
            let mut clients: Vec<Vec<Ask>> = Vec::with_capacity(plan.clients.len());
            let mut number = 0;
            for script in &plan.clients {
                let mut waited = 0;
                let mut rest = Vec::new();
                for ask in script {
                    // Keep the times of the later requests.
                    waited += ask.think_us;
                    if kept.binary_search(&number).is_ok() {
                        rest.push(Ask { think_us: std::mem::take(&mut waited), ..ask.clone() });
                    }
                    number += 1;
                }
                clients.push(rest);
            }
            Plan { clients, ..plan.clone() }
        };
        self.remove_parts(Plan::requests, &make);
        // Remove clients that have no requests.
        let plan = self.best.plan.clone();
        for client in (0..plan.clients.len()).rev() {
            if self.best.plan.clients[client].is_empty() && self.best.plan.clients.len() > 1 {
                let place = plan.layout.nodes() + client as u32;
                let smaller = without_place(&self.best.plan, place);
                self.try_seeds(&smaller);
            }
        }
    }

    /// Removes as many parts as possible: half of them at a time, then fewer.
    fn remove_parts(&mut self, count: fn(&Plan) -> usize, make: &dyn Fn(&Plan, &[usize]) -> Plan) {
        let mut size = count(&self.best.plan);
        while size > 0 && self.left > 0 {
            let mut at = 0;
            while at < count(&self.best.plan) {
                let kept: Vec<usize> =
                    (0..count(&self.best.plan)).filter(|i| !(at..at + size).contains(i)).collect();
                if !self.try_seeds(&make(&self.best.plan, &kept)) {
                    at += size;
                }
            }
            size /= 2;
        }
    }

    /// Removes instances, trying the fewest first. Keys map to instances by their count, so a run may fail with one
    /// instance and pass with two.
    fn fewer_nodes(&mut self) {
        for role in 0..self.best.plan.layout.roles.len() {
            let mut smaller = vec![self.best.plan.clone()];
            while let Some(plan) = smaller.last().filter(|plan| plan.layout.roles[role].instances > 1) {
                smaller.push(without_last(plan, role));
            }
            // A request that names a removed instance could fail for that reason alone.
            let shapes = &self.tester.shapes;
            let is_whole = |plan: &&Plan| {
                let mut args = plan.clients.iter().flatten().flat_map(|ask| shapes.args(ask.tag, &ask.args));
                args.all(|arg| plan.layout.has_all(&arg, shapes.roles()).is_ok())
            };
            let mut fewest = smaller[1..].iter().rev().filter(is_whole);
            let _ = fewest.any(|plan| self.left > 0 && self.try_seeds(plan));
        }
    }

    /// Switches off workers and each source of nondeterminism ([`Vary`]), and simplifies faults.
    fn simplify(&mut self) {
        if self.best.plan.workers > 0 {
            self.try_seeds(&Plan { workers: 0, ..self.best.plan.clone() });
        }
        let mut plan = self.best.plan.clone();
        if std::mem::take(&mut plan.vary.beat_us) > 0 {
            self.try_seeds(&plan);
        }
        for part in 0..8 {
            let mut plan = self.best.plan.clone();
            let vary = &mut plan.vary;
            let all = [
                &mut vary.speculates,
                &mut vary.cuts_off,
                &mut vary.repeats,
                &mut vary.uneven,
                &mut vary.delays,
                &mut vary.batches,
                &mut vary.timers,
                &mut vary.forgets,
            ];
            let part = all.into_iter().nth(part);
            if part.is_some_and(|part| std::mem::replace(part, false)) {
                self.try_seeds(&plan);
            }
        }
        // Use fixed arguments instead of values from earlier responses.
        for client in 0..self.best.plan.clients.len() {
            for i in 0..self.best.plan.clients[client].len() {
                if self.best.plan.clients[client][i].after.is_some() {
                    let mut plan = self.best.plan.clone();
                    plan.clients[client][i].after = None;
                    self.try_one(plan);
                }
            }
        }
        for i in 0..self.best.plan.faults.len() {
            let fault = self.best.plan.faults[i].clone();
            for what in simpler_faults(&fault.what) {
                let mut plan = self.best.plan.clone();
                plan.faults[i].what = what;
                plan.calm();
                if self.try_one(plan) {
                    break;
                }
            }
        }
    }
}

/// Simpler variants of a fault, the simplest first.
fn simpler_faults(what: &FaultKind) -> Vec<FaultKind> {
    let mut all = Vec::new();
    match what.clone() {
        FaultKind::Crash { node, point, power, down_us } => {
            if point != Point::Now {
                all.push(FaultKind::Crash { node, point: Point::Now, power: false, down_us });
            }
            if power {
                all.push(FaultKind::Crash { node, point, power: false, down_us });
            }
        }
        FaultKind::Replace { node, down_us } => {
            all.push(FaultKind::Crash { node, point: Point::Now, power: false, down_us });
        }
        FaultKind::Hold { message, from, to, for_us } if from.len() * to.len() > 1 => {
            for (from, to) in from.iter().flat_map(|&from| to.iter().map(move |&to| (vec![from], vec![to]))) {
                all.push(FaultKind::Hold { message: message.clone(), from, to, for_us });
            }
        }
        FaultKind::Partition { from, to, both, broken, for_us } => {
            // Minimize both sides of the partition.
            for i in 0..to.len() {
                if to.len() > 1 {
                    let mut to = to.clone();
                    to.remove(i);
                    all.push(FaultKind::Partition { from: from.clone(), to, both, broken, for_us });
                }
            }
            for i in 0..from.len() {
                if from.len() > 1 {
                    let mut from = from.clone();
                    from.remove(i);
                    all.push(FaultKind::Partition { from, to: to.clone(), both, broken, for_us });
                }
            }
        }
        _ => {}
    }
    all
}

/// Removes the last instance of a role. Its crashes move to the first instance, which may now have its keys.
fn without_last(plan: &Plan, role: usize) -> Plan {
    let sizes = plan.layout.roles[role];
    let place = |instance| plan.layout.index(NodePosition { role: role as u16, instance, partition: 0 }).0;
    let (first, last) = (place(0), place(sizes.instances - 1));
    let mut smaller = plan.clone();
    for fault in &mut smaller.faults {
        if let FaultKind::Crash { node, .. } = &mut fault.what
            && (last..last + sizes.partitions).contains(node)
        {
            *node -= last - first;
        }
    }
    let smaller =
        (last..last + sizes.partitions).rev().fold(smaller, |plan, place| without_place(&plan, place));
    let mut roles = plan.layout.roles.clone();
    roles[role].instances -= 1;
    Plan { layout: Arc::new(Layout { roles }), ..smaller }
}

/// Removes a node or client: drops the faults that affect it, and renumbers the others. For a node, the caller must
/// update the layout. A *place* is an index that counts all nodes first, and then the clients.
fn without_place(plan: &Plan, gone: u32) -> Plan {
    let mut plan = plan.clone();
    let nodes = plan.layout.nodes();
    if gone >= nodes {
        plan.clients.remove((gone - nodes) as usize);
    }
    let moved = |place: &mut u32| {
        let stays = *place != gone;
        *place -= u32::from(*place > gone);
        stays
    };
    plan.faults.retain_mut(|fault| match &mut fault.what {
        FaultKind::Crash { node, .. }
        | FaultKind::Slow { node, .. }
        | FaultKind::Reorder { node, .. }
        | FaultKind::Skew { node, .. }
        | FaultKind::Disk { node, .. }
        | FaultKind::Replace { node, .. } => moved(node),
        FaultKind::Break { a, b } | FaultKind::Delay { from: a, to: b, .. } => {
            let (a, b) = (moved(a), moved(b));
            a && b
        }
        FaultKind::Partition { from, to, .. } | FaultKind::Hold { from, to, .. } => {
            from.retain_mut(moved);
            to.retain_mut(moved);
            !from.is_empty() && !to.is_empty()
        }
    });
    plan.calm();
    plan
}
