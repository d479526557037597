//! Nodes that share fate: faults during their restart barrier, and checks that they behave as one node.

use super::event_loop::World;
use super::faults::{Fault, FaultKind, Faults, Kind, Point};
use crate::random::Rng;
use anabranch_core::node::{Layout, NodeIndex, Protocol, fate_groups};

/// The name under which violations are reported.
const FATE: &str = "fate";
/// Time without faults in which a group must pass its restart barrier.
const CONVERGES_US: u64 = 30_000_000;

/// A barrier takes a few redials, of 10 ms and more.
const BARRIER_US: u64 = 40_000;

/// Follows some restarts of members with a pause, a partition or a crash in the same group, if that kind is allowed.
/// Faults at independent times would seldom hit a barrier.
pub(super) fn disturb_barriers(
    protocol: &dyn Protocol,
    layout: &Layout,
    allowed: &Faults,
    faults: &mut Vec<Fault>,
    rng: &mut Rng,
) {
    let groups = fate_groups(protocol.role_infos, layout);
    for index in 0..faults.len() {
        let FaultKind::Crash { node, .. } = faults[index].what else { continue };
        let Some(group) = groups.iter().find(|group| group.contains(&NodeIndex(node))) else { continue };
        let (node, other) = (rng.pick(group).0, rng.pick(group).0);
        let for_us = 1000 + rng.word() % (4 * BARRIER_US);
        let what = match rng.below(6) {
            0 => FaultKind::Slow { node, by_us: for_us, for_us },
            1 => FaultKind::Crash { node, point: Point::Now, power: false, down_us: for_us / 4 },
            2 | 3 if node != other => {
                let (both, broken) = (rng.percent(50), rng.percent(50));
                FaultKind::Partition { from: vec![node], to: vec![other], both, broken, for_us }
            }
            _ => continue,
        };
        let fault = Fault { at_us: faults[index].ends_us() + rng.word() % BARRIER_US, what };
        if allowed.kinds().any(|kind: Kind| kind == fault.kind()) {
            faults.push(fault);
        }
    }
    faults.sort_by_key(|fault| fault.at_us);
}

impl World<'_> {
    /// Checks, before `node` ticks, that no running member of its group has ticked beside another incarnation of
    /// `node`.
    pub(super) fn check_fate(&mut self, node: u32) {
        if self.homes[node as usize].ticked_beside.is_some() {
            return;
        }
        let group = self.fates.iter().find(|group| group.contains(&NodeIndex(node))).cloned();
        let mut beside = Vec::new();
        for NodeIndex(member) in group.unwrap_or_default() {
            let Some(theirs) = &mut self.homes[member as usize].ticked_beside else { continue };
            if theirs.contains(&node) {
                let (new, old) = (self.place(node), self.place(member));
                return self.violation(
                    FATE,
                    format!("{new} serves again, but {old}, which shares its fate, has not restarted"),
                );
            }
            theirs.push(node);
            beside.push(member);
        }
        self.homes[node as usize].ticked_beside = Some(beside);
    }

    /// A node that waits at its restart barrier.
    pub(super) fn waiting_node(&self) -> Option<u32> {
        let waits =
            |node: &u32| self.homes[*node as usize].running.as_ref().is_some_and(|host| host.is_waiting());
        self.fates.iter().flatten().map(|node| node.0).find(waits)
    }

    /// Reports a group that is stuck at its barrier. Called at the end of a run in which some node has been waiting or
    /// down ever since the faults stopped.
    pub(super) fn check_convergence(&mut self) {
        if self.now_us > self.plan.calm_us + CONVERGES_US
            && let Some(node) = self.waiting_node()
        {
            let text =
                format!("{} still waits for its group, long after faults have stopped", self.place(node));
            self.violation(FATE, text);
        }
    }
}
