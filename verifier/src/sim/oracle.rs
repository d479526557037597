//! The checks of a run: the protocol's properties, that requests get responses, and the user's own checks.

use super::Violation;
use super::client::{Call, End as CallEnd};
use super::plan::Plan;
use super::shapes::{Shapes, single};
use crate::engine::Row;
use crate::history::{History, Recorder};
use crate::property::{Change, Monitor, Properties};
use anabranch_core::node::{Layout, Node, NodeIndex, NodePosition};
use anabranch_core::value::Value;
use anabranch_core::wire::Reader;
use anabranch_lang::ir::{PropertyKind, RelId};
use std::collections::{BTreeMap, BTreeSet};

/// A check in addition to the protocol's properties. Each run gets a new instance.
pub trait Check {
    /// The name under which a violation is reported.
    fn name(&self) -> &'static str;
    /// How long the run must continue before [`Check::end`] is called, once faults have stopped and clients are done.
    /// The run ends earlier if nothing is left to happen.
    fn rest_us(&self) -> u64 {
        0
    }
    /// The requests that the check covers. A campaign is vacuous if one of them never got a response.
    fn requests(&self) -> &[&'static str] {
        &[]
    }
    /// Whether the check also covers every other request that was sent.
    fn is_about_all(&self) -> bool {
        false
    }
    /// Called when a node delivers a durable event to the application.
    fn on_event(&mut self, _node: u32, _event: &str, _row: &[Value]) {}
    /// Called at the end of the run. Returns an error for a violation.
    fn end(&mut self, end: &RunEnd<'_>) -> Result<(), String>;
}

/// A node that is fenced within this time after a request was sent may have lost that request.
const IN_FLIGHT_US: u64 = 1_000_000;

/// The finished run, as passed to checks.
pub struct RunEnd<'a> {
    /// The run's plan.
    pub plan: &'a Plan,
    /// The clients' requests and their outcomes, in order of invocation.
    pub calls: &'a [Call],
    /// Schemas for decoding arguments and responses.
    pub shapes: &'a Shapes,
}

impl RunEnd<'_> {
    /// A call's arguments.
    pub fn args(&self, call: &Call) -> Vec<Value> {
        self.shapes.args(call.tag, &call.args)
    }
    /// The columns of a call's response, if it got one.
    pub fn reply(&self, call: &Call) -> Option<Vec<Value>> {
        match &call.end {
            CallEnd::Ok(bytes) => Some(self.shapes.reply(call.tag, bytes)),
            _ => None,
        }
    }
    /// Fails unless the protocol has these requests. A check of a misspelt request would always pass.
    fn has_requests(&self, names: &[&str]) -> Result<(), String> {
        let is_unknown = |name: &&&str| self.shapes.requests.iter().flatten().all(|r| r.name != **name);
        names
            .iter()
            .find(is_unknown)
            .map_or(Ok(()), |name| Err(format!("there is no request `{name}` to check")))
    }
    /// The history of the run.
    pub fn history(&self) -> History {
        history(self.plan, self.calls, self.shapes)
    }
}

/// Converts calls into a history in Jepsen's format.
pub fn history(plan: &Plan, calls: &[Call], shapes: &Shapes) -> History {
    let mut moments: Vec<(u64, u8, usize)> = Vec::new();
    for (i, call) in calls.iter().enumerate() {
        moments.push((call.invoked_us, 1, i));
        if call.end != CallEnd::Open {
            moments.push((call.ended_us, 0, i));
        }
    }
    // At equal times, responses sort first, so that a client's next request follows the end of its previous one.
    moments.sort_unstable();
    let mut recorder = Recorder::new(plan.clients.len());
    for (at, kind, i) in moments {
        let call = &calls[i];
        let client = call.client as usize;
        if kind == 1 {
            let args = shapes.args(call.tag, &call.args);
            recorder.invoke(client, at, shapes.request(call.tag).name, single(args));
            continue;
        }
        match &call.end {
            CallEnd::Ok(bytes) => recorder.ok(client, at, single(shapes.reply(call.tag, bytes))),
            CallEnd::Refused(why) => recorder.refuse(client, at, why, shapes.error(call.tag, &call.refusal)),
            CallEnd::NotSent(why) => recorder.fail(client, at, why),
            CallEnd::Unknown(why) => recorder.info(client, at, why),
            CallEnd::Open => {}
        }
    }
    recorder.finish()
}

pub(super) struct View<'a> {
    pub(crate) now_us: u64,
    pub layout: &'a Layout,
}

/// All checks of one run.
pub(super) struct Checks<'p> {
    shapes: &'p Shapes,
    properties: Option<&'p Properties>,
    monitor: Option<Monitor<'p>>,
    /// By role: relations that properties read, with their names.
    reads: Vec<Vec<(RelId, String)>>,
    ghosts: bool,
    /// Properties are evaluated when a node has run this number of macro-steps.
    every: u32,
    /// For each node, the macro-steps since the last evaluation.
    passed: Vec<u32>,
    /// For each node, its rows at the last evaluation: one list for each entry of `reads`.
    seen: Vec<Vec<Vec<Value>>>,
    own: Vec<Box<dyn Check>>,
    /// The requests that must be answered.
    answers: Vec<&'static str>,
    /// Times at which fenced nodes exited. These crashes are not in the plan.
    pub(crate) cut_off_us: Vec<u64>,
    /// When the last node stopped by a fault restarted. A crash that waits for a crash point ends later than planned.
    pub(crate) back_us: u64,
    timeout_us: u64,
    /// The part of `timeout_us` that must pass even if every `eventually` holds.
    least_us: u64,
    /// Rows passed to properties, as a measure of the cost of checking.
    pub(crate) checking_cost: u64,
    /// The time since which each `eventually` has held.
    since_us: BTreeMap<usize, u64>,
    /// The `eventually` properties without `always` that are satisfied, and need not hold any longer.
    met: BTreeSet<usize>,
    /// Whether faults have stopped, and properties have been evaluated since.
    pub(crate) is_calm: bool,
    /// The time at which faults had stopped and clients were done. `u64::MAX` until then.
    pub rest_us: u64,
}

impl<'p> Checks<'p> {
    pub fn new(
        shapes: &'p Shapes,
        properties: Option<&'p Properties>,
        layout: &Layout,
        own: Vec<Box<dyn Check>>,
        every: u32,
        answers: Vec<&'static str>,
    ) -> Checks<'p> {
        let positions = (0..layout.nodes()).filter_map(|n| layout.position(NodeIndex(n))).collect();
        let mut reads = vec![Vec::new(); layout.roles.len()];
        let mut timeout_us = own.iter().map(|check| check.rest_us()).max().unwrap_or(0).max(50_000);
        let (mut least_us, mut ghosts) = (timeout_us, false);
        if let Some(properties) = properties {
            for &rel in properties.reads() {
                let relation = properties.protocol().relation(rel);
                ghosts |= relation.ghost;
                if let Some(role) = relation.role {
                    reads[role.index()].push((rel, relation.name.clone()));
                }
            }
            for i in 0..properties.len() {
                if let PropertyKind::Eventually { within_ms, always } = properties.of(i).1 {
                    // With `always`, the property must also have time to stop holding.
                    timeout_us = timeout_us.max(within_ms * 1000 * (1 + u64::from(always)));
                    least_us = least_us.max(within_ms * 2000 * u64::from(always));
                }
            }
        }
        let monitor = properties.filter(|p| !p.is_empty()).map(|p| Monitor::new(p, positions));
        let passed = vec![0; layout.nodes() as usize];
        let seen = vec![Vec::new(); passed.len()];
        Checks {
            shapes,
            properties,
            monitor,
            reads,
            ghosts,
            every,
            passed,
            seen,
            own,
            answers,
            cut_off_us: Vec::new(),
            back_us: 0,
            timeout_us,
            least_us,
            checking_cost: 0,
            since_us: BTreeMap::new(),
            met: BTreeSet::new(),
            is_calm: false,
            rest_us: u64::MAX,
        }
    }

    /// Passes the nodes' initial states to the properties.
    pub fn begin(&mut self, fresh: impl Fn(NodePosition) -> Box<dyn Node>) {
        let Some(monitor) = &mut self.monitor else { return };
        monitor.begins_with(|position| {
            let mut node = fresh(position);
            // Views are empty until `begin`.
            node.trace(true);
            node.begin();
            let rows = |name: &str| node.rows(name).into_iter().flatten().map(items).collect();
            self.reads[usize::from(position.role)].iter().map(|(rel, name)| (*rel, rows(name))).collect()
        });
    }

    pub(crate) fn wants_ghosts(&self) -> bool {
        self.ghosts
    }

    /// How long the run continues once clients are done and faults have stopped.
    pub(crate) fn timeout_us(&self) -> u64 {
        self.timeout_us
    }

    /// Whether a node stores all relations that properties read. If not (views that no rule probes), it must be traced.
    pub(crate) fn sees(&self, role: u16, node: &dyn Node) -> bool {
        self.reads[usize::from(role)].iter().all(|(_, name)| node.some_rows(name, 0, 0).is_some())
    }

    /// Counts a macro-step of a node, and returns whether to evaluate properties. `now` instead requests an immediate
    /// evaluation, for example because the node's state is about to be lost.
    pub fn due(&mut self, number: u32, now: bool) -> bool {
        if self.monitor.is_none() {
            return false;
        }
        // An `eventually` without `always` may hold for only one macro-step.
        let now_or_never = self.is_calm && self.awaits();
        let passed = &mut self.passed[number as usize];
        *passed += u32::from(!now);
        *passed >= self.every || (now || now_or_never) && *passed > 0
    }

    /// Whether some `eventually` without `always` does not hold yet.
    fn awaits(&self) -> bool {
        let Some(properties) = self.properties else { return false };
        (0..properties.len()).any(|i| !self.since_us.contains_key(&i) && self.met_from_us(i) < u64::MAX)
    }

    /// The time from which a single state satisfies an `eventually`. A property that holds in the initial state counts
    /// only later, because it may hold while the work is still in flight.
    fn met_from_us(&self, property: usize) -> u64 {
        let (Some(properties), Some(monitor)) = (self.properties, &self.monitor) else { return u64::MAX };
        let PropertyKind::Eventually { within_ms, always: false } = properties.of(property).1 else {
            return u64::MAX;
        };
        if monitor.holds_initially(property) { self.rest_us.saturating_add(within_ms * 1000 / 2) } else { 0 }
    }

    /// Whether the run must continue at `now_us`, after clients are done and faults have stopped.
    pub fn needs(&self, now_us: u64) -> bool {
        let is_open = |i: usize| !self.met.contains(&i) && self.met_from_us(i) < u64::MAX;
        now_us - self.rest_us <= self.least_us || (0..self.properties.map_or(0, Properties::len)).any(is_open)
    }

    /// Evaluates properties on the current state of all nodes that have run since the last evaluation.
    ///
    /// Updating only one node would combine its state with stale states of others, into a global state that never
    /// existed. A node that is down keeps its last state, as if it were slow and crashed only when it restarts.
    pub fn look<'n>(
        &mut self,
        view: &View<'_>,
        nodes: impl Iterator<Item = Option<&'n dyn Node>>,
    ) -> Option<Violation> {
        let monitor = self.monitor.as_mut()?;
        let mut changes: Vec<Change> = Vec::new();
        for (number, node) in nodes.enumerate() {
            let Some(node) = node.filter(|_| self.passed[number] > 0) else { continue };
            self.passed[number] = 0;
            let position = view.layout.position(NodeIndex(number as u32))?;
            let reads = &self.reads[usize::from(position.role)];
            self.seen[number].resize(reads.len(), Vec::new());
            for ((rel, name), seen) in reads.iter().zip(&mut self.seen[number]) {
                let rows = node.some_rows(name, 0, usize::MAX);
                let rows = rows.expect("nodes that do not keep a relation are traced");
                let [inserted, deleted] = difference(seen, &rows);
                *seen = rows;
                changes.push(Change { node: number, rel: *rel, inserted, deleted });
            }
        }
        let checking_cost: Vec<_> = changes.iter().map(|change| (change.node, change.rel)).collect();
        let violation = monitor.changed(changes).into_iter().next();
        self.checking_cost +=
            checking_cost.into_iter().map(|(node, rel)| monitor.count(node, rel) as u64).sum::<u64>();
        self.hold(view.now_us);
        let violation = violation?;
        let nodes = violation.witness.rows.iter().map(|held| view.layout.index(held.position).0).collect();
        Some(Violation {
            property: violation.name.clone(),
            text: violation.message,
            time_us: view.now_us,
            nodes,
        })
    }

    /// Records that faults have stopped and all nodes are up. Call this right after evaluating properties.
    pub fn calm(&mut self, now_us: u64) {
        self.is_calm = true;
        self.monitor.iter_mut().for_each(Monitor::faults_stopped);
        self.hold(now_us);
    }

    /// Records that the last evaluated state is still the state at `now_us`.
    pub fn hold(&mut self, now_us: u64) {
        let Some(monitor) = &self.monitor else { return };
        let met = Vec::from_iter(monitor.holding().iter().filter(|i| now_us >= self.met_from_us(**i)));
        self.met.extend(met);
        self.since_us.retain(|i, _| monitor.holding().contains(i) || self.met.contains(i));
        monitor.holding().iter().for_each(|i| _ = self.since_us.entry(*i).or_insert(now_us));
    }

    /// By property, which of its atoms some row has matched.
    pub fn matched(&self) -> Vec<u64> {
        self.monitor.as_ref().map(|m| m.matched().to_vec()).unwrap_or_default()
    }

    /// A node has received a request.
    pub fn requested(&mut self, node: u32) {
        self.monitor.iter_mut().for_each(|monitor| monitor.requested(node as usize));
    }

    pub(crate) fn durable_event(&mut self, node: u32, bytes: &[u8]) {
        if self.own.is_empty() {
            return;
        }
        if let Ok((info, row)) = self.shapes.event(&mut Reader::new(bytes)) {
            self.own.iter_mut().for_each(|check| check.on_event(node, info.name, &row));
        }
    }

    /// Properties that held in some state, by their place in the protocol's list.
    pub fn held(&self) -> Vec<usize> {
        self.monitor.iter().flat_map(|m| m.held().keys().copied()).collect()
    }

    pub fn end(&mut self, view: &View<'_>, plan: &Plan, calls: &[Call], busy: bool) -> Option<Violation> {
        let wrong = |property: &str, text: String| {
            Some(Violation { property: property.to_string(), text, time_us: view.now_us, nodes: Vec::new() })
        };
        if busy {
            return wrong("answered", "clients were not done when the run ended".into());
        }
        let end = RunEnd { plan, calls, shapes: self.shapes };
        for check in &mut self.own {
            if let Err(text) = end.has_requests(check.requests()).and_then(|()| check.end(&end)) {
                return wrong(check.name(), text);
            }
        }
        if !self.answers.is_empty() {
            // Find a request that got no response although no fault obstructed it for the client's whole timeout.
            let late = calls.iter().find(|call| {
                let waited =
                    call.ended_us - call.invoked_us.max(plan.calm_us).max(self.back_us).min(call.ended_us);
                let hit = |at: &u64| (call.invoked_us..call.invoked_us + IN_FLIGHT_US).contains(at);
                let ended =
                    matches!(call.end, CallEnd::Unknown(_) | CallEnd::Refused(_) | CallEnd::NotSent(_));
                let request = self.shapes.request(call.tag);
                let owed = self.answers.contains(&request.name);
                owed && ended && waited >= plan.overdue_us(request.resend) && !self.cut_off_us.iter().any(hit)
            });
            if let Some(call) = late {
                let request = self.shapes.request(call.tag);
                let args =
                    self.shapes.texts(&request.args, &self.shapes.args(call.tag, &call.args)).join(", ");
                let name = request.name;
                return wrong(
                    "answered",
                    format!(
                        "`{name}({args})`, which client.{} sent at {:.3} ms, got no response, although no fault blocked it for {} s (`--may-wait {name}` allows that)",
                        call.client,
                        call.invoked_us as f64 / 1e3,
                        plan.overdue_us(request.resend) as f64 / 1e6
                    ),
                );
            }
        }
        // If a run's state stayed speculative after the faults, the campaign is reported as vacuous instead.
        let properties = self.properties.filter(|_| self.is_calm || !plan.vary.speculates)?;
        for i in 0..properties.len() {
            let (name, PropertyKind::Eventually { within_ms, always }) = properties.of(i) else { continue };
            let late = |since: &u64| since.saturating_sub(self.rest_us) > within_ms * 1000;
            if self.since_us.get(&i).is_none_or(late) {
                let how = if always { "did not start to hold permanently" } else { "did not hold" };
                let text = format!("`{name}` {how} within {within_ms} ms after faults had stopped");
                let instead = match self.since_us.get(&i) {
                    Some(since) => format!(", but only after {} ms", (since - self.rest_us) / 1000),
                    None => {
                        let obstacle = self.monitor.as_ref().and_then(|monitor| monitor.obstacle(i));
                        obstacle.map_or(String::new(), |why| format!(": {why}"))
                            + &self.left(properties, i, view.layout)
                    }
                };
                return wrong(name, text + &instead);
            }
        }
        None
    }

    /// Whether an `eventually` must be evaluated before the idle interval `idle_us`: the interval is long, or contains
    /// one of the property's deadlines.
    pub(crate) fn is_timed(&self, idle_us: std::ops::Range<u64>) -> bool {
        let Some(properties) = self.properties else { return false };
        (0..properties.len()).any(|i| {
            let PropertyKind::Eventually { within_ms, .. } = properties.of(i).1 else { return false };
            idle_us.end > idle_us.start + 100_000
                || idle_us.contains(&self.met_from_us(i))
                || idle_us.contains(&self.rest_us.saturating_add(within_ms * 1000))
        })
    }

    /// Describes the final rows that a property counts, or else some of the rows that it reads.
    fn left(&self, properties: &Properties, property: usize, layout: &Layout) -> String {
        if let Some(counted) = self.monitor.as_ref().and_then(|monitor| monitor.counted(property)) {
            return format!("; at the end it counts {counted}");
        }
        let (mut rows, mut all) = (Vec::new(), 0);
        for (number, seen) in self.seen.iter().enumerate() {
            let Some(position) = layout.position(NodeIndex(number as u32)) else { continue };
            for ((rel, _), seen) in self.reads[usize::from(position.role)].iter().zip(seen) {
                let some = properties.some(property, *rel, position, seen.iter());
                all += if some.is_empty() { 0 } else { seen.len() };
                rows.extend(some);
            }
        }
        rows.truncate(5);
        if all > rows.len() {
            rows.push(format!("and {} more rows", all - rows.len()));
        }
        if rows.is_empty() { String::new() } else { format!("; at the end the rows are {}", rows.join(", ")) }
    }
}

/// Returns the rows added and removed between two unordered lists of a relation's rows. Nearly all rows keep their
/// position, so the common prefix and suffix are skipped first.
fn difference(before: &[Value], after: &[Value]) -> [Vec<Row>; 2] {
    let both = before.iter().zip(after);
    let head = both.take_while(|(a, b)| a == b).count();
    let both = before[head..].iter().rev().zip(after[head..].iter().rev());
    let tail = both.take_while(|(a, b)| a == b).count();
    let [old, new] =
        [before, after].map(|rows| rows[head..rows.len() - tail].iter().collect::<BTreeSet<_>>());
    // A list may contain a row twice.
    let only = |these: &BTreeSet<&Value>, those: &BTreeSet<&Value>, all: &[Value]| {
        let rows = these.difference(those).filter(|row| !all.contains(row));
        rows.map(|row| items((*row).clone())).collect()
    };
    [only(&new, &old, before), only(&old, &new, after)]
}

pub(super) fn items(value: Value) -> Row {
    match value {
        Value::Tuple(items) => items.to_vec(),
        Value::Unit => Vec::new(),
        other => vec![other],
    }
}
