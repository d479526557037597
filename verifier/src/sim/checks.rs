//! Checks that come with the simulator, beside a protocol's own properties.

use super::check::{Check, RunEnd};
use super::client::End;
use super::tester::CheckMaker;
use anabranch_core::value::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Atomic commitment, seen from outside: what was answered "committed" every node applies, what was answered
/// "aborted" none does, and of what nobody knows either all do or none.
///
/// Requests and applications are matched by a column (the payload). Those with equal ones are counted, for which another column must tell
/// them apart. Applications are durable events: they count once stable, and survive crashes.
pub struct AtomicCommit {
    request: &'static str,
    event: &'static str,
    column: usize,
    role: &'static str,
    applied: BTreeMap<Value, BTreeSet<(u32, Vec<Value>)>>,
}

impl AtomicCommit {
    /// For a request whose first argument is the payload and whose first answer column says whether it was
    /// committed; `event` has the payload in `column`, and is told by each instance of `role`.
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

    fn rest_us(&self) -> u64 {
        30_000_000 // whoever is in doubt asks again within ten seconds, and may be unlucky
    }

    fn told(&mut self, node: u32, event: &str, row: &[Value]) {
        if event == self.event {
            self.applied.entry(row[self.column].clone()).or_default().insert((node, row.to_vec()));
        }
    }

    fn end(&mut self, end: &RunEnd<'_>) -> Result<(), String> {
        end.has_requests(&[self.request])?;
        let role = end.shapes.roles().iter().position(|r| *r == self.role);
        let role = role.ok_or_else(|| format!("there is no role `{}` to check", self.role))?;
        let nodes = end.plan.layout.roles[role].instances;
        // By payload: who asked first, and how often it was committed, aborted, and unknown.
        let mut outcomes: BTreeMap<Value, (_, [u32; 3])> = BTreeMap::new();
        for call in end.calls.iter().filter(|call| end.shapes.request(call.tag).name == self.request) {
            let outcome = match (&call.end, end.reply(call)) {
                (End::Ok(_), Some(reply)) => usize::from(reply.first() != Some(&Value::Bool(true))),
                (End::Fail(_), _) => 1,
                _ => 2,
            };
            outcomes.entry(end.args(call).remove(0)).or_insert((call.client, [0; 3])).1[outcome] += 1;
        }
        for (payload, (client, [committed, aborted, unknown])) in outcomes {
            let applied = self.applied.get(&payload).into_iter().flatten();
            let appliers = applied.clone().map(|(node, _)| node).collect::<BTreeSet<_>>().len() as u32;
            // A node that applies twice does not make up for one that never does.
            let by = if appliers < nodes { appliers } else { applied.count() as u32 };
            if by.is_multiple_of(nodes) && (committed * nodes..=(committed + unknown) * nodes).contains(&by) {
                continue;
            }
            let told = |what| {
                format!(
                    "client.{client} was told that {payload:?} is {what}, but {by} of {nodes} nodes applied it"
                )
            };
            return Err(match (committed, aborted, unknown) {
                (1, 0, 0) => told("committed"),
                (0, 1, 0) => told("aborted"),
                (0, 0, 1) => format!(
                    "{payload:?} is applied by {by} of {nodes} nodes, though nothing was in their way any more"
                ),
                _ if by < nodes => format!(
                    "{payload:?} was committed {committed} times and perhaps {unknown} more, but {by} of {nodes} nodes applied it"
                ),
                _ => format!(
                    "{payload:?} was committed {committed} times and perhaps {unknown} more, but the {nodes} nodes applied it {by} times in all"
                ),
            });
        }
        Ok(())
    }
}
