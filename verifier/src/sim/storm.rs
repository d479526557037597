//! Storms: runs that delay ("hold") messages by name.
//!
//! A network partition stops heartbeats together with data, so the protocol notices it. The worst bugs appear when the
//! protocol notices nothing: for example, a member is considered up to date while data for it is still in flight.
//! Holding all names at once would stop all progress, so each run holds a different subset, as in swarm testing.

use super::event_loop::{Event, World};
use super::faults::{Fault, FaultKind, Kind};
use crate::random::Rng;
use anabranch_core::node::{Layout, NodeIndex, Protocol};
use anabranch_core::wire::Reader;

/// The percentage of message names that a run holds.
const CHOSEN: usize = 40;
/// Average number of holds per chosen name, each on some links and for up to half of the run. With only a few short
/// holds, a retry usually gets through.
const TIMES: f64 = 10.0;

/// Generates the holds for a run of length `span_us`. A `rate` of 2 gives twice the usual number.
pub(super) fn generate(
    protocol: &dyn Protocol,
    layout: &Layout,
    rate: f64,
    span_us: u64,
    rng: &mut Rng,
) -> Vec<Fault> {
    // Retry, because with few message names often none is chosen.
    (0..20)
        .map(|_| choose(protocol, layout, rate, span_us, rng))
        .find(|holds| !holds.is_empty())
        .unwrap_or_default()
}

fn choose(protocol: &dyn Protocol, layout: &Layout, rate: f64, span_us: u64, rng: &mut Rng) -> Vec<Fault> {
    let all: Vec<u32> = (0..layout.nodes()).collect();
    let mut holds = Vec::new();
    for info in &protocol.messages {
        let takes =
            |node: &u32| layout.position(NodeIndex(*node)).is_some_and(|position| position.role == info.role);
        let receivers: Vec<u32> = all.iter().copied().filter(takes).collect();
        if receivers.is_empty() || !rng.percent(CHOSEN) {
            continue;
        }
        for _ in 0..rng.within(0, (2.0 * TIMES * rate).ceil() as usize) {
            let (mut from, mut to) = (all.clone(), receivers.clone());
            if to.len() == 1 || rng.percent(30) {
                from = vec![*rng.pick(&from)];
            } else if rng.percent(80) {
                to = vec![*rng.pick(&to)];
            }
            let [at_us, for_us] = [span_us, span_us / 2].map(|most| rng.word() % most.max(1));
            holds
                .push(Fault { at_us, what: FaultKind::Hold { message: info.name.into(), from, to, for_us } });
        }
    }
    holds
}

impl World<'_> {
    /// Delays the messages that an active fault holds, and returns the others. `None` if no hold applies to this link.
    pub(super) fn hold(&mut self, node: u32, sender: u32, messages: &[u8]) -> Option<Vec<u8>> {
        self.holds.retain(|fault| fault.ends_us() > self.now_us);
        let held = self.holds.iter().filter_map(|&fault| match &fault.what {
            FaultKind::Hold { message, from, to, .. } if from.contains(&sender) && to.contains(&node) => {
                Some((message.as_str(), fault.ends_us()))
            }
            _ => None,
        });
        let held = Some(held.collect::<Vec<_>>()).filter(|held| !held.is_empty())?;
        let (mut others, mut input) = (Vec::new(), Reader::new(messages));
        while !input.is_empty() {
            let rest = input.rest();
            let (info, _) = self.shapes.message(&mut input).expect("a node has written it");
            let bytes = &rest[..rest.len() - input.rest().len()];
            match held.iter().filter(|(name, _)| *name == info.name).map(|(_, until)| *until).max() {
                None => others.extend_from_slice(bytes),
                Some(until) => {
                    self.outcome.faults.count(Kind::Hold);
                    let home = &mut self.homes[node as usize];
                    // Release some early, so that messages of the same name also overtake each other.
                    let sooner =
                        if home.rng.percent(20) { home.rng.word() % (until - self.now_us) } else { 0 };
                    let crash_count = home.crash_count;
                    self.schedule(
                        until - sooner,
                        Event::Held { node, crash_count, from: sender, bytes: bytes.to_vec() },
                    );
                }
            }
        }
        Some(others)
    }

    /// Delivers a held message. A later incarnation receives it only once it has started, and only if it does not share
    /// fate with the sender.
    pub(super) fn release(&mut self, node: u32, crash_count: u32, from: u32, message: &[u8]) {
        let home = &self.homes[node as usize];
        let both = |group: &Vec<NodeIndex>| [node, from].iter().all(|one| group.contains(&NodeIndex(*one)));
        let has_started = || home.running.as_ref().is_some_and(|running| running.counted().steps > 0);
        if home.crash_count == crash_count || from != node && !self.fates.iter().any(both) && has_started() {
            self.late(node, from, message);
        }
    }
}
