//! The restart policy: decides when nodes are started and stopped, without touching processes or clocks.
//!
//! - A node that exits is always restarted: a full disk or a busy port may clear, and only another attempt can tell.
//! - The first restart is immediate, and further ones back off exponentially. The backoff resets after a node has run
//!   for a while. It also resets after an eviction, since the node would fall behind again during a pause.
//! - Local nodes that share fate are stopped and started together. The restart barrier does not depend on that, but it
//!   unlocks their data directories for `anabranch replace` while one of them cannot start.
//! - Groups do not affect each other.
//!
//! Times are relative to any origin that the caller chooses.

use anabranch_core::node::NodeIndex;
use std::time::Duration;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LAST_PAUSE: Duration = Duration::from_secs(30);
/// A node that ran this long had started successfully, so its backoff is reset.
const RUNS_WELL: Duration = Duration::from_secs(60);

/// The restart policy's state for all nodes of a deployment.
pub(crate) struct Supervisor {
    groups: Vec<Group>,
}

struct Group {
    nodes: Vec<(NodeIndex, Status)>,
    state: State,
    /// The number of consecutive exits within [`RUNS_WELL`] of a start.
    failures: u32,
    /// Whether the last exit was an eviction. A single eviction does not count as a failure.
    given_up: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Status {
    Exited,
    Running,
    /// The node was ordered to stop.
    Stopping,
}

#[derive(Clone, Copy)]
enum State {
    /// The group was started at `since`.
    Up { since: Duration },
    /// The group is to be started at `until`, once all its nodes have exited.
    Down { until: Duration },
}

/// An action on a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Order {
    Start(NodeIndex),
    Stop(NodeIndex),
}

/// The restart that is planned after a node exits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Restart {
    /// The delay before the restart.
    pub after: Duration,
    /// The nodes that share its fate, which are stopped and restarted with it.
    pub with: Vec<NodeIndex>,
}

impl Supervisor {
    /// Each of `groups` is a set of nodes that share fate, or a single node. All are due to start immediately.
    pub fn new(groups: impl IntoIterator<Item = Vec<NodeIndex>>) -> Supervisor {
        let mut supervisor = Supervisor { groups: Vec::new() };
        supervisor.add(groups);
        supervisor
    }

    /// Adds further groups.
    pub fn add(&mut self, groups: impl IntoIterator<Item = Vec<NodeIndex>>) {
        let group = |nodes: Vec<NodeIndex>| Group {
            nodes: nodes.into_iter().map(|node| (node, Status::Exited)).collect(),
            state: State::Down { until: Duration::ZERO },
            failures: 0,
            given_up: false,
        };
        self.groups.extend(groups.into_iter().map(group));
    }

    /// The actions that are due. Each is returned only once.
    pub fn orders(&mut self, now: Duration) -> Vec<Order> {
        let mut orders = Vec::new();
        for group in &mut self.groups {
            let State::Down { until } = group.state else { continue };
            for (node, status) in group.nodes.iter_mut().filter(|(_, status)| *status == Status::Running) {
                *status = Status::Stopping;
                orders.push(Order::Stop(*node));
            }
            if until <= now && group.nodes.iter().all(|(_, status)| *status == Status::Exited) {
                group.state = State::Up { since: now };
                for (node, status) in &mut group.nodes {
                    *status = Status::Running;
                    orders.push(Order::Start(*node));
                }
            }
        }
        orders
    }

    /// A node was removed, or moved to another host. Its exits no longer stop the rest of its group.
    pub fn left(&mut self, node: NodeIndex) {
        let has_it =
            |group: &&mut Group| group.nodes.len() > 1 && group.nodes.iter().any(|(n, _)| *n == node);
        let Some(group) = self.groups.iter_mut().find(has_it) else { return };
        let alone = Group { nodes: group.nodes.extract_if(.., |(n, _)| *n == node).collect(), ..*group };
        self.groups.push(alone);
    }

    /// Records that a node exited or failed to start. Returns the planned restart, unless one is already planned for
    /// its group.
    pub fn ended(&mut self, node: NodeIndex, given_up: bool, now: Duration) -> Option<Restart> {
        let group = self.groups.iter_mut().find(|group| group.nodes.iter().any(|(n, _)| *n == node))?;
        group.nodes.iter_mut().filter(|(n, _)| *n == node).for_each(|(_, status)| *status = Status::Exited);
        let State::Up { since } = group.state else { return None };
        let again = std::mem::replace(&mut group.given_up, given_up);
        if given_up && !again || now.saturating_sub(since) >= RUNS_WELL {
            group.failures = 0;
        }
        let after = pause(group.failures);
        group.failures += 1;
        group.state = State::Down { until: now + after };
        Some(Restart { after, with: group.nodes.iter().map(|(n, _)| *n).filter(|n| *n != node).collect() })
    }
}

/// The backoff after `failures` earlier consecutive failures.
fn pause(failures: u32) -> Duration {
    match failures {
        0 => Duration::ZERO,
        n => FIRST_PAUSE.saturating_mul(1 << (n - 1).min(16)).min(LAST_PAUSE),
    }
}

#[cfg(test)]
mod tests {
    use super::Order::{Start, Stop};
    use super::*;

    #[test]
    fn a_node_that_has_left_does_not_stop_its_group() {
        let (first, second, now) = (NodeIndex(0), NodeIndex(1), Duration::ZERO);
        let mut supervisor = Supervisor::new([vec![first, second]]);
        supervisor.orders(now);
        supervisor.left(first);
        supervisor.ended(first, false, now);
        assert_eq!(supervisor.orders(FIRST_PAUSE), [Start(first)]);
        assert_eq!(supervisor.orders(LAST_PAUSE), []);
    }

    const A: NodeIndex = NodeIndex(0);
    const B: NodeIndex = NodeIndex(1);
    const C: NodeIndex = NodeIndex(2);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Reports a node's exit, and returns the backoff in seconds.
    fn ends(supervisor: &mut Supervisor, node: NodeIndex, now: u64) -> Option<u64> {
        supervisor.ended(node, false, at(now)).map(|restart| restart.after.as_secs())
    }

    #[test]
    fn each_node_is_started_again_and_no_other_is_touched() {
        let mut s = Supervisor::new([vec![A], vec![B], vec![C]]);
        assert_eq!(s.orders(at(0)), [Start(A), Start(B), Start(C)]);
        assert_eq!(s.orders(at(1)), []);
        // Two nodes exit at once.
        assert_eq!((ends(&mut s, A, 5), ends(&mut s, C, 5)), (Some(0), Some(0)));
        assert_eq!(s.orders(at(5)), [Start(A), Start(C)]);
        assert_eq!(s.orders(at(5)), []);
    }

    #[test]
    fn pauses_grow_until_a_node_has_run_well() {
        let mut s = Supervisor::new([vec![A], vec![B]]);
        s.orders(at(0));
        let mut now = 0;
        let mut pauses = Vec::new();
        for _ in 0..8 {
            let pause = ends(&mut s, A, now).expect("it ran");
            if pause > 0 {
                assert_eq!(s.orders(at(now + pause - 1)), [], "not before its time");
            }
            now += pause;
            assert_eq!(s.orders(at(now)), [Start(A)]);
            pauses.push(pause);
        }
        assert_eq!(pauses, [0, 1, 2, 4, 8, 16, 30, 30]);
        assert_eq!(ends(&mut s, B, now), Some(0), "the other is judged by itself");
        assert_eq!(ends(&mut s, A, now + 59), Some(30));
        s.orders(at(now + 89));
        assert_eq!(ends(&mut s, A, now + 89 + 60), Some(0));
    }

    #[test]
    fn a_first_eviction_has_no_backoff() {
        let mut s = Supervisor::new([vec![A]]);
        for (given_up, pause) in [(false, 0), (false, 1), (true, 0), (true, 1), (true, 2)] {
            s.orders(at(u64::MAX / 2));
            assert_eq!(s.ended(A, given_up, at(0)).map(|restart| restart.after), Some(at(pause)));
        }
    }

    #[test]
    fn nodes_that_share_fate_start_when_all_have_ended() {
        let mut s = Supervisor::new([vec![A, C], vec![B]]);
        assert_eq!(s.orders(at(0)), [Start(A), Start(C), Start(B)]);
        assert_eq!(s.ended(C, false, at(9)), Some(Restart { after: at(0), with: vec![A] }));
        assert_eq!(s.orders(at(9)), [Stop(A)]);
        assert_eq!(s.orders(at(99)), [], "one of the old ones still runs");
        assert_eq!(s.ended(A, false, at(99)), None, "it was told to");
        assert_eq!(s.orders(at(99)), [Start(A), Start(C)]);
        // Both exit on their own: that counts as one restart and one failure.
        assert_eq!((ends(&mut s, A, 100), ends(&mut s, C, 100)), (Some(1), None));
        assert_eq!(s.orders(at(100)), []);
        assert_eq!(s.orders(at(101)), [Start(A), Start(C)]);
    }
}
