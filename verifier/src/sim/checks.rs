//! Ready-made checks for the simulator, in addition to a protocol's own properties.

use super::client::End;
use super::oracle::{Check, RunEnd};
use super::tester::CheckMaker;
use anabranch_core::node::NodeIndex;
use anabranch_core::value::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Checks atomic commitment from the clients' point of view. Every node applies a transaction reported as committed,
/// and no node applies one reported as aborted. If the outcome is unknown, all nodes apply it or none does.
///
/// A node applies a transaction by emitting a durable event, which counts once it is fsynced and so survives crashes.
/// Requests and events are matched by one column, the payload. Events with equal payloads are counted, so another
/// column must distinguish them.
pub struct AtomicCommit {
    request: &'static str,
    event: &'static str,
    column: usize,
    role: &'static str,
    /// By payload and node.
    applied: BTreeMap<Value, BTreeMap<u32, BTreeSet<Vec<Value>>>>,
}

impl AtomicCommit {
    /// Creates the check. The first argument of `request` is the payload, and the first column of its response says
    /// whether it committed. Each instance of `role` emits `event`, with the payload in `column`.
    pub fn maker(
        request: &'static str,
        event: &'static str,
        column: usize,
        role: &'static str,
    ) -> CheckMaker {
        Arc::new(move || Box::new(AtomicCommit { request, event, column, role, applied: BTreeMap::new() }))
    }
}

impl Check for AtomicCommit {
    fn name(&self) -> &'static str {
        "atomic_commit"
    }

    fn requests(&self) -> &[&'static str] {
        std::slice::from_ref(&self.request)
    }

    fn rest_us(&self) -> u64 {
        30_000_000 // a node in doubt retries within ten seconds, and may need several attempts
    }

    fn on_event(&mut self, node: u32, event: &str, row: &[Value]) {
        if event == self.event {
            self.applied
                .entry(row[self.column].clone())
                .or_default()
                .entry(node)
                .or_default()
                .insert(row.to_vec());
        }
    }

    fn end(&mut self, end: &RunEnd<'_>) -> Result<(), String> {
        let role = end.shapes.roles().iter().position(|r| *r == self.role);
        let role = role.ok_or_else(|| format!("there is no role `{}` to check", self.role))?;
        let nodes = end.plan.layout.roles[role].instances;
        // For each payload: the first client that sent it, and the counts of committed, aborted and unknown outcomes.
        let mut outcomes: BTreeMap<Value, (_, [u32; 3])> = BTreeMap::new();
        for call in end.calls.iter().filter(|call| end.shapes.request(call.tag).name == self.request) {
            let outcome = match (&call.end, end.reply(call)) {
                (End::Ok(_), Some(reply)) => usize::from(reply.first() != Some(&Value::Bool(true))),
                (End::Refused(_) | End::NotSent(_), _) => 1,
                _ => 2,
            };
            outcomes.entry(end.args(call).remove(0)).or_insert((call.client, [0; 3])).1[outcome] += 1;
        }
        if let Some(payload) = self.applied.keys().find(|payload| !outcomes.contains_key(payload)) {
            return Err(format!("{payload:?} was applied, but no client requested it"));
        }
        for (payload, (client, [committed, aborted, unknown])) in outcomes {
            let mut times = vec![0; nodes as usize];
            for (node, rows) in self.applied.get(&payload).into_iter().flatten() {
                let position = end.plan.layout.position(NodeIndex(*node)).expect("it has told");
                times.get_mut(position.instance as usize).into_iter().for_each(|n| *n += rows.len() as u32);
            }
            let by = times.iter().filter(|n| **n > 0).count();
            if times.iter().all(|n| *n == times[0] && (committed..=committed + unknown).contains(n)) {
                continue;
            }
            let describe = |what| {
                format!(
                    "client.{client} was told that {payload:?} is {what}, but {by} of {nodes} nodes applied it"
                )
            };
            return Err(match (committed, aborted, unknown, times.iter().all(|n| *n <= 1)) {
                (1, 0, 0, true) => describe("committed"),
                (0, 1, 0, _) => describe("aborted"),
                (0, 0, 1, true) => format!(
                    "{payload:?} is applied by {by} of {nodes} nodes, although all faults had stopped"
                ),
                _ => format!(
                    "{payload:?} was committed {committed} times and perhaps {unknown} more, but the nodes applied it {times:?} times"
                ),
            });
        }
        Ok(())
    }
}
