//! Spreads a busy client's requests over the instances of a role, if [any instance](crate::node::Descriptor::spread_requests)
//! can respond to them.
//!
//! Nodes pay for each batch: a replica of MultiPaxos exchanges nine messages to confirm a batch of reads. So requests go
//! to one instance in *runs*, and a client with less than a run in flight keeps its instance.

use super::{Client, Remote};
use crate::host::conn::Sock;
use std::time::Duration;

/// The number of consecutive requests that go to one instance.
const RUN: usize = 256;
/// An instance that was late gets no run for this many times its delay, which bounds the share of time that a slow
/// instance costs the client.
const AVOID_FACTOR: u32 = 32;
const LONGEST_AVOIDANCE: Duration = Duration::from_secs(10);

/// A window's current run.
#[derive(Default)]
pub(super) struct Run {
    /// How far its instance is after the preferred one.
    offset: u32,
    length: usize,
}

impl<S: Sock> Client<S> {
    /// The instance for the next request of a window.
    #[inline]
    pub(super) fn spread(&mut self, window: usize, role: u16, partition: u32, now: Duration) -> u32 {
        if self.windows[window].run.length >= RUN && self.open >= RUN {
            self.begin_run(window, role, partition, now);
        }
        let window = &mut self.windows[window];
        window.run.length = window.run.length.saturating_add(1);
        let role = usize::from(role);
        (window.preferred[role] + window.run.offset) % self.layout.roles[role].instances
    }

    /// Moves to the next instance that responds promptly, if there is one.
    #[cold]
    fn begin_run(&mut self, window: usize, role: u16, partition: u32, now: Duration) {
        let instances = self.layout.roles[usize::from(role)].instances;
        let preferred = self.windows[window].preferred[usize::from(role)];
        let current = self.windows[window].run.offset;
        let is_prompt = |remote: &Remote<S>| {
            remote.takes()
                && !remote.absent
                && !remote.is_overdue(self.pace, now)
                && remote.avoided_until <= now
        };
        let next = (1..instances).map(|step| (current + step) % instances).find(|offset| {
            let node = self.node(role, (preferred + offset) % instances, partition);
            self.remotes[node as usize].as_ref().is_some_and(is_prompt)
        });
        self.windows[window].run = Run { offset: next.unwrap_or(current), length: 0 };
    }

    /// Records that a response from `node` was late by `delay`. Heartbeats do not show that: a replica that catches up
    /// sends them too.
    #[cold]
    pub(super) fn avoid(&mut self, node: u32, delay: Duration, now: Duration) {
        let remote = self.remote(node);
        let until = now + delay.saturating_mul(AVOID_FACTOR).min(LONGEST_AVOIDANCE);
        remote.avoided_until = remote.avoided_until.max(until);
    }
}
