//! What is asked of a run: the protocol's own properties, that requests end, and checks of the user's.

use super::Violation;
use super::client::{Call, End as CallEnd};
use super::plan::Plan;
use super::shapes::{Shapes, single};
use crate::engine::Row;
use crate::history::{History, Recorder};
use crate::property::{Change, Monitor, Properties};
use anabranch_core::node::{Layout, Node, NodeIndex, Seat};
use anabranch_core::value::Value;
use anabranch_core::wire::Reader;
use anabranch_lang::ir::{PropertyKind, RelId};
use std::collections::{BTreeMap, BTreeSet};

/// A check besides the protocol's properties. One is made for every run.
pub trait Check {
    /// What a violation is reported as.
    fn name(&self) -> &'static str;
    /// For how long after faults have stopped and clients are done the world must go on before [`Check::end`] is
    /// fair. (It ends earlier if nothing is left to happen.)
    fn rest_us(&self) -> u64 {
        0
    }
    /// The requests that it is about. A campaign in which one of them was never answered is vacuous.
    fn requests(&self) -> &[&'static str] {
        &[]
    }
    /// Whether that holds of all others, too, if they were asked.
    fn is_about_all(&self) -> bool {
        false
    }
    /// A node has told the application a durable event.
    fn told(&mut self, _node: u32, _event: &str, _row: &[Value]) {}
    /// The run is over: what is wrong, if anything.
    fn end(&mut self, end: &RunEnd<'_>) -> Result<(), String>;
}

/// A node that is cut off so soon after a request was made may have had it.
const UNDER_WAY_US: u64 = 1_000_000;

/// A run's end, for checks.
pub struct RunEnd<'a> {
    /// The run.
    pub plan: &'a Plan,
    /// What clients asked and were told, by time of asking.
    pub calls: &'a [Call],
    /// For reading arguments and answers.
    pub shapes: &'a Shapes,
}

impl RunEnd<'_> {
    /// A call's arguments.
    pub fn args(&self, call: &Call) -> Vec<Value> {
        self.shapes.args(call.tag, &call.args)
    }
    /// The columns of a call's answer, if it was answered.
    pub fn reply(&self, call: &Call) -> Option<Vec<Value>> {
        match &call.end {
            CallEnd::Ok(bytes) => Some(self.shapes.reply(call.tag, bytes)),
            _ => None,
        }
    }
    /// An error unless the protocol has these requests: a check of one that is misspelt would always pass.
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

/// Calls as a history in Jepsen's form.
pub fn history(plan: &Plan, calls: &[Call], shapes: &Shapes) -> History {
    let mut moments: Vec<(u64, u8, usize)> = Vec::new();
    for (i, call) in calls.iter().enumerate() {
        moments.push((call.invoked_us, 1, i));
        if call.end != CallEnd::Open {
            moments.push((call.ended_us, 0, i));
        }
    }
    // At one time answers come first: then a client's next request is after its last one's end.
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
            CallEnd::Fail(why) => recorder.fail(client, at, why),
            CallEnd::Unknown(why) => recorder.info(client, at, why),
            CallEnd::Open => {}
        }
    }
    recorder.finish()
}

pub(super) struct View<'a> {
    pub now_us: u64,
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
    /// Look when a node has had so many macro-steps.
    every: u32,
    /// By node: macro-steps since the last look.
    passed: Vec<u32>,
    /// By node, its rows at the last look: a list for each of `reads`.
    seen: Vec<Vec<Vec<Value>>>,
    own: Vec<Box<dyn Check>>,
    /// The requests that must be answered.
    answers: Vec<&'static str>,
    /// When nodes ended that were cut off: crashes that no plan has.
    pub cut_off_us: Vec<u64>,
    /// When the last node came back that a fault had stopped. A crash that waits for a point lasts longer than was planned.
    pub back_us: u64,
    patience_us: u64,
    /// The part of it that is needed even if every `eventually` holds.
    least_us: u64,
    /// Rows that properties were shown: what looking costs.
    pub looked: u64,
    /// Since when each `eventually` holds.
    since_us: BTreeMap<usize, u64>,
    /// Those without `always` that need not hold any longer.
    met: BTreeSet<usize>,
    /// Whether faults have stopped, and properties were looked at since.
    pub is_calm: bool,
    /// When faults had stopped and clients were done; the end of time before that.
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
        let seats = (0..layout.nodes()).filter_map(|n| layout.seat(NodeIndex(n))).collect();
        let mut reads = vec![Vec::new(); layout.roles.len()];
        let mut patience_us = own.iter().map(|check| check.rest_us()).max().unwrap_or(0).max(50_000);
        let (mut least_us, mut ghosts) = (patience_us, false);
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
                    // What is to stay must have time to go.
                    patience_us = patience_us.max(within_ms * 1000 * (1 + u64::from(always)));
                    least_us = least_us.max(within_ms * 2000 * u64::from(always));
                }
            }
        }
        let monitor = properties.filter(|p| !p.is_empty()).map(|p| Monitor::new(p, seats));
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
            patience_us,
            least_us,
            looked: 0,
            since_us: BTreeMap::new(),
            met: BTreeSet::new(),
            is_calm: false,
            rest_us: u64::MAX,
        }
    }

    /// Shows properties the nodes as they are before their first start.
    pub fn begin(&mut self, fresh: impl Fn(Seat) -> Box<dyn Node>) {
        let Some(monitor) = &mut self.monitor else { return };
        monitor.begins_with(|seat| {
            let mut node = fresh(seat);
            // Views have no rows before.
            node.trace(true);
            node.begin();
            let rows = |name: &str| node.rows(name).into_iter().flatten().map(items).collect();
            self.reads[usize::from(seat.role)].iter().map(|(rel, name)| (*rel, rows(name))).collect()
        });
    }

    pub fn wants_ghosts(&self) -> bool {
        self.ghosts
    }

    /// How long to go on once clients are done and faults have stopped.
    pub fn patience_us(&self) -> u64 {
        self.patience_us
    }

    /// Whether a node keeps all that properties read; else it has to be traced (views that no rule probes).
    pub fn sees(&self, role: u16, node: &dyn Node) -> bool {
        self.reads[usize::from(role)].iter().all(|(_, name)| node.some_rows(name, 0, 0).is_some())
    }

    /// A node had a macro-step, or what it was is about to be lost (`now`): whether it is time to look.
    pub fn due(&mut self, number: u32, now: bool) -> bool {
        if self.monitor.is_none() {
            return false;
        }
        // What is to hold once may do so for one macro-step.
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

    /// From when on one state is enough for an `eventually`. What holds of nothing may do so while the work is still on its way to a node.
    fn met_from_us(&self, property: usize) -> u64 {
        let (Some(properties), Some(monitor)) = (self.properties, &self.monitor) else { return u64::MAX };
        let PropertyKind::Eventually { within_ms, always: false } = properties.of(property).1 else {
            return u64::MAX;
        };
        if monitor.holds_of_nothing(property) { self.rest_us.saturating_add(within_ms * 1000 / 2) } else { 0 }
    }

    /// Whether the world has to go on at this time, after clients were done and faults had stopped.
    pub fn needs(&self, now_us: u64) -> bool {
        let is_open = |i: usize| !self.met.contains(&i) && self.met_from_us(i) < u64::MAX;
        now_us - self.rest_us <= self.least_us || (0..self.properties.map_or(0, Properties::len)).any(is_open)
    }

    /// Looks at all nodes that have run since the last look, as they are now, between two macro-steps.
    ///
    /// Not at one of them alone: beside what another was some macro-steps ago it may show what never was. A node
    /// that is down is as it was before: a slow one, whose crash comes when it is back.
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
            let seat = view.layout.seat(NodeIndex(number as u32))?;
            let reads = &self.reads[usize::from(seat.role)];
            self.seen[number].resize(reads.len(), Vec::new());
            for ((rel, name), seen) in reads.iter().zip(&mut self.seen[number]) {
                let rows = node.some_rows(name, 0, usize::MAX);
                let rows = rows.expect("nodes that do not keep a relation are traced");
                let [came, went] = difference(seen, &rows);
                *seen = rows;
                changes.push(Change { node: number, rel: *rel, came, went });
            }
        }
        let looked: Vec<_> = changes.iter().map(|change| (change.node, change.rel)).collect();
        let violation = monitor.changed(changes).into_iter().next();
        self.looked += looked.into_iter().map(|(node, rel)| monitor.count(node, rel) as u64).sum::<u64>();
        self.hold(view.now_us);
        let violation = violation?;
        let nodes = violation.witness.rows.iter().map(|held| view.layout.index(held.seat).0).collect();
        Some(Violation {
            property: violation.name.clone(),
            text: violation.message,
            time_us: view.now_us,
            nodes,
        })
    }

    /// Faults have stopped, and all nodes are up. Properties have just been looked at.
    pub fn calm(&mut self, now_us: u64) {
        self.is_calm = true;
        self.monitor.iter_mut().for_each(Monitor::calm);
        self.hold(now_us);
    }

    /// The state that was looked at last is that of this time.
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

    pub fn told(&mut self, node: u32, bytes: &[u8]) {
        if self.own.is_empty() {
            return;
        }
        if let Ok((info, row)) = self.shapes.event(&mut Reader::new(bytes)) {
            self.own.iter_mut().for_each(|check| check.told(node, info.name, &row));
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
            // Nothing was in the way for as long as a client waits at all.
            let late = calls.iter().find(|call| {
                let waited =
                    call.ended_us - call.invoked_us.max(plan.calm_us).max(self.back_us).min(call.ended_us);
                let hit = |at: &u64| (call.invoked_us..call.invoked_us + UNDER_WAY_US).contains(at);
                let ended = matches!(call.end, CallEnd::Unknown(_) | CallEnd::Fail(_));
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
        // A run whose state was never certain again makes the campaign vacuous.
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

    /// Whether an `eventually` needs a look before a time in which nothing happens: it is long, or the property's own time ends in it.
    pub fn is_timed(&self, still_us: std::ops::Range<u64>) -> bool {
        let Some(properties) = self.properties else { return false };
        (0..properties.len()).any(|i| {
            let PropertyKind::Eventually { within_ms, .. } = properties.of(i).1 else { return false };
            still_us.end > still_us.start + 100_000
                || still_us.contains(&self.met_from_us(i))
                || still_us.contains(&self.rest_us.saturating_add(within_ms * 1000))
        })
    }

    /// Rows that a property counts, or else some that it reads, as they are in the end.
    fn left(&self, properties: &Properties, property: usize, layout: &Layout) -> String {
        if let Some(counted) = self.monitor.as_ref().and_then(|monitor| monitor.counted(property)) {
            return format!("; at the end it counts {counted}");
        }
        let (mut rows, mut all) = (Vec::new(), 0);
        for (number, seen) in self.seen.iter().enumerate() {
            let Some(seat) = layout.seat(NodeIndex(number as u32)) else { continue };
            for ((rel, _), seen) in self.reads[usize::from(seat.role)].iter().zip(seen) {
                let some = properties.some(property, *rel, seat, seen.iter());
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

/// What came and what went between two lists of a relation's rows, whose order means nothing. Nearly all rows stay where they
/// were, so most of the work is to see that both lists begin and end alike.
fn difference(before: &[Value], after: &[Value]) -> [Vec<Row>; 2] {
    let both = before.iter().zip(after);
    let head = both.take_while(|(a, b)| a == b).count();
    let both = before[head..].iter().rev().zip(after[head..].iter().rev());
    let tail = both.take_while(|(a, b)| a == b).count();
    let [old, new] =
        [before, after].map(|rows| rows[head..rows.len() - tail].iter().collect::<BTreeSet<_>>());
    // A list may name a row twice.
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
