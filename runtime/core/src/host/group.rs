//! What a group that shares fate does while a member is missing, and after a member has lost its disk.
//!
//! By default the other members keep working. A member *halts* instead if that would do harm:
//! - In a group with a sequencer, no step ends without all members. Partitions would queue inputs, or keep rows that
//!   only a step deletes, without bound.
//! - A node that takes all requests of its instance cannot serve them without its parts. If clients can fail over, it
//!   must not keep another instance from taking over.
//!
//! A halted node behaves as at the restart barrier: it runs no tick, skips messages and refuses clients. It keeps its
//! state and sessions, so to the protocol it is only slow.

use super::{Environment, Host};
use crate::node::{Layout, NodeIndex, Protocol, TableRouting};
use std::time::Duration;

/// How long a group with a sequencer works without a member.
const SEQUENCER_TIMEOUT: Duration = Duration::from_secs(2);
/// A node may close its connections with members when it resumes, and does not halt while they reopen.
pub(super) const RECONNECT: Duration = Duration::from_secs(1);

/// How the nodes of a role treat the other members of their group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupPolicy {
    has_sequencer: bool,
    /// The node takes all requests of its instance, and clients retry them at any instance.
    fails_over: bool,
    is_replaced_alone: bool,
}

impl GroupPolicy {
    /// The policy of a role's nodes.
    pub fn of(protocol: &dyn Protocol, layout: &Layout, role: u16) -> GroupPolicy {
        let infos = protocol.role_infos;
        let whole = |role: u16| infos[usize::from(role)].whole.unwrap_or(role);
        if !infos[usize::from(role)].shares_fate {
            return GroupPolicy::default();
        }
        let is_member = |other: &u16| infos[usize::from(*other)].shares_fate && whole(*other) == whole(role);
        let members = Vec::from_iter((0..infos.len() as u16).filter(is_member));
        let has_sequencer = members.iter().any(|&member| protocol.role(member).is_sequencer);
        let requests = Vec::from_iter(protocol.requests.iter().filter(|request| request.role == role));
        GroupPolicy {
            has_sequencer,
            fails_over: layout.roles[usize::from(role)].partitions == 1
                && !requests.is_empty()
                && requests.iter().all(|request| request.resend && request.by.is_none()),
            is_replaced_alone: !has_sequencer && is_divided_by_key(protocol, &members),
        }
    }

    /// Whether the other members keep their durable state when one member has lost its own.
    pub fn is_replaced_alone(&self) -> bool {
        self.is_replaced_alone
    }
}

/// Whether all durable state of these roles is in one of them, and each row is in the partition of its key. No rule
/// then joins the rows of two partitions, so the loss of one concerns only its keys.
fn is_divided_by_key(protocol: &dyn Protocol, roles: &[u16]) -> bool {
    let durable = Vec::from_iter(protocol.logged.iter().filter(|relation| roles.contains(&relation.role)));
    let is_keyed = |tag: u16| {
        let table = protocol.tables.iter().find(|table| table.tag == tag && table.durable);
        table.map_or(protocol.events.iter().any(|event| event.tag == tag), |table| {
            table.ghost || matches!(table.routing, TableRouting::By(_))
        })
    };
    // `logged` messages, such as those of `carry`, connect the rows of several partitions.
    durable.iter().all(|one| one.role == durable[0].role && is_keyed(one.tag) && !one.purpose.is_of_channel())
        // Rules that recover from a loss expect all of the instance's state to be gone.
        && !roles.iter().any(|&role| protocol.role(role).reads_replaced)
        && !protocol.copies.iter().any(|copy| roles.contains(&copy.role))
}

impl<O: Environment> Host<O> {
    /// Sets how the node treats the other members of its group. By default it never halts, and rejects a member that
    /// was replaced without it.
    pub fn set_group_policy(&mut self, policy: GroupPolicy) {
        self.barrier.policy = policy;
    }

    /// The members for lack of which the node has halted.
    pub fn missing_members(&self) -> Vec<NodeIndex> {
        Vec::from_iter(self.disconnected_members().filter(|_| self.barrier.is_halted()).map(NodeIndex))
    }

    fn disconnected_members(&self) -> impl Iterator<Item = u32> {
        self.barrier.others().filter(|&member| self.net.links.connection(member).is_none())
    }

    /// Halts or resumes the node, according to its policy.
    pub(super) fn review_group(&mut self, now: Duration) {
        let (policy, roles, me) = (self.barrier.policy, &self.config.roles, self.config.me);
        if self.is_waiting() || self.shutdown.is_some() || !policy.has_sequencer && !policy.fails_over {
            return;
        }
        let can_take_over = |peer: u32| {
            roles[peer as usize] == roles[me as usize] && self.net.links.connection(peer).is_some()
        };
        let yields = policy.fails_over && self.net.peers.numbers().any(can_take_over);
        let is_overdue = |member: u32| {
            let since = self.net.heard_at(member).max(self.clock.resumed_at());
            self.barrier.is_halted() || now.saturating_sub(since) > SEQUENCER_TIMEOUT
        };
        let must_halt =
            self.disconnected_members().any(|member| yields || policy.has_sequencer && is_overdue(member));
        if must_halt && self.barrier.halt(now) {
            self.close_clients(now);
        } else if !must_halt && self.barrier.is_halted() {
            self.pass_barrier(now);
        }
    }
}
