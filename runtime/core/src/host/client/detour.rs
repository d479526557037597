//! Detours around a dead partition. If a request is routed by its `Req`, the client can choose its partition by
//! skipping request numbers.
//!
//! **Invariant.** Only a request that no node has executed gets another number.

use super::{Client, Phase, Remote, Ticket};
use crate::host::conn::Sock;
use crate::id::Req;
use crate::node::NodeIndex;
use crate::wire::Reader;
use std::time::Duration;

/// How many numbers are tried, for each partition of the role.
const TRIES: u64 = 16;

impl<S: Sock> Client<S> {
    /// Whether a node has failed to connect, or has missed a heartbeat.
    #[inline]
    pub(super) fn has_failed(&self, node: u32, now: Duration) -> bool {
        self.remotes[node as usize].as_ref().is_some_and(|remote| match remote.phase {
            Phase::Up => remote.is_overdue(self.pace, now),
            _ => remote.problem.is_some(),
        })
    }

    /// Skips numbers until the next request would go to a live partition of the instance of `failed`, and returns that
    /// node. Changes nothing if there is none.
    #[cold]
    pub(super) fn detour(&mut self, tag: u16, args: &[u8], failed: u32, now: Duration) -> Option<u32> {
        let position = self.layout.position(NodeIndex(failed)).filter(|_| !self.is_sharded)?;
        let route = self.kinds[usize::from(tag)].as_ref()?.route?;
        let (session, next) = (self.windows[0].session, self.windows[0].next_number());
        let [one, other] =
            [next, next + 1].map(|number| route(Req { session, number }, &mut Reader::new(args)));
        let partitions = self.layout.roles[usize::from(position.role)].partitions;
        let tries = if one == other { 0 } else { TRIES * u64::from(partitions) };
        let (skipped, node) = (0..tries).find_map(|skipped| {
            let partition = self.partition(tag, Ticket { window: 0, number: next + skipped }, args)?;
            let node = self.node(position.role, position.instance, partition);
            let is_live = self.remotes[node as usize].as_ref().is_some_and(Remote::takes);
            (is_live && !self.has_failed(node, now)).then_some((skipped, node))
        })?;
        let window = &mut self.windows[0];
        window.pending.extend((0..skipped).map(|_| None));
        window.advance();
        Some(node)
    }

    /// Sends the requests that wait for a failed node to live partitions, where that is possible.
    pub(super) fn detour_waiting(&mut self, failed: u32, now: Duration) {
        for number in self.remote(failed).waiting.clone() {
            let ticket = self.ticket(failed, number);
            let Some(pending) = self.pending_mut(ticket) else { continue };
            if pending.node != failed || pending.sent || pending.resend && pending.tries > 0 {
                continue;
            }
            let (tag, args) = (pending.tag, pending.args.clone());
            let Some(node) = self.detour(tag, &args, failed, now) else { continue };
            let ticket = self.renumber(ticket);
            let pending = self.pending_mut(ticket).expect("queued");
            pending.node = node;
            if pending.resend {
                self.schedule_retry(ticket, now);
            }
            self.send(ticket);
        }
    }

    /// Gives an open request the next number.
    pub(super) fn renumber(&mut self, ticket: Ticket) -> Ticket {
        let window = &mut self.windows[ticket.window];
        let pending = window.slot(ticket.number).and_then(Option::take).expect("an open request");
        window.advance();
        let number = window.next_number();
        window.queue(pending);
        Ticket { number, ..ticket }
    }
}
