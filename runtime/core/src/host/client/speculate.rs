//! Speculative client sessions: responses arrive before they are committed.
//!
//! The client attaches the dependencies of its responses to later requests, and a barrier tells it whether they
//! committed. Before it sends a request to a node, it announces that it speculates, and learns whether the node does.
//! It does not track WAL positions itself; it asks the nodes.

use super::{CallError, Client, Completion, HEARD, LEFT, Phase};
use crate::host::conn::Sock;
use crate::link::frame::{Cause, Header, Kind};
use crate::link::hello::Refusal;
use crate::link::points::{Barrier, Point, Points, Verdict, push_head};
use crate::wire::WireError;
use std::collections::BTreeMap;
use std::time::Duration;

/// The state of a speculative session.
#[derive(Default)]
pub(super) struct Thread {
    /// The dependencies of its responses that may still be lost.
    on: Points,
    /// Watched requests that would be pending again if their responses were rolled back. Maps request number and node
    /// to the response's dependencies.
    pub unsure: BTreeMap<(u64, u32), Points>,
    /// Whether a dependency was lost.
    lost: bool,
    /// Barriers that have no verdict yet.
    waiting: Vec<Barrier>,
    /// The node to ask next.
    turn: usize,
}

/// The limit on `Thread::unsure`. A node watches a limited number of requests per client, and must not drop a pending
/// one in favour of those answered long ago.
const UNSURE: usize = 1024;

impl Thread {
    /// Notes the response to a watched request. Returns the request, if any, whose node should now be sent `HEARD`.
    pub fn heard(&mut self, request: (u64, u32)) -> Option<(u64, u32)> {
        if self.on.is_empty() {
            return Some(request);
        }
        self.unsure.insert(request, self.on.clone());
        (self.unsure.len() > UNSURE).then(|| self.unsure.pop_first())?.map(|(oldest, _)| oldest)
    }
}

impl<S: Sock> Client<S> {
    /// Makes the session speculative: responses arrive immediately, but may be rolled back. Call it before the client
    /// connects.
    pub fn speculate(&mut self) {
        self.thread = Some(Thread::default());
    }

    /// Asks whether all responses so far are committed. The result appears in [`Client::passed`]. `number` must be
    /// nonzero and new.
    pub fn barrier(&mut self, number: u64) {
        match &mut self.thread {
            Some(thread) if thread.lost => self.passed.push((number, false)),
            Some(thread) if !thread.on.is_empty() => {
                thread.waiting.push(Barrier { number, on: thread.on.clone() });
                self.ask_barriers();
            }
            _ => self.passed.push((number, true)),
        }
    }

    /// Stops polling for a barrier whose result is no longer needed.
    pub fn abandon_barrier(&mut self, number: u64) {
        self.thread.iter_mut().for_each(|thread| thread.waiting.retain(|barrier| barrier.number != number));
    }

    /// Adds `on` to the session's dependencies, as if a response had carried them. Returns all its dependencies.
    pub fn depend_on(&mut self, on: &Points) -> Points {
        let Some(thread) = &mut self.thread else { return Points::default() };
        thread.on.unite(on);
        let all = thread.on.clone();
        self.lose_orphans();
        all
    }

    /// Treats the dependencies as lost if no node can confirm them: one is on a node that no longer speculates, or the
    /// deployment was rescaled.
    pub(super) fn lose_orphans(&mut self) {
        let Some(thread) = &self.thread else { return };
        let present = |node: usize| self.remotes.get(node)?.as_ref().filter(|remote| !remote.absent);
        let certain = |node: usize| present(node).map(|remote| remote.certain);
        let all = (0..self.remotes.len()).filter_map(present);
        // Nodes that a rescale has removed send no refusal.
        let rescaled = all.clone().any(|remote| remote.refusal == Some(Refusal::Layout))
            && all.clone().all(|remote| remote.problem.is_some());
        let nobody = rescaled || all.map(|remote| remote.certain).min() == Some(true);
        let orphan = |point: &Point| nobody || certain(point.node as usize) == Some(true);
        if thread.on.iter().any(orphan) {
            self.lose();
        }
    }

    /// Sends the waiting barriers to one speculating node. Nodes are tried round robin, starting with the last to
    /// respond.
    pub(super) fn ask_barriers(&mut self) {
        let Some(thread) = self.thread.as_mut().filter(|thread| !thread.waiting.is_empty()) else { return };
        let (first, nodes) = (thread.turn, self.remotes.len());
        for node in (0..nodes).map(|i| (first + i) % nodes) {
            if let Some(remote) = &mut self.remotes[node]
                && let (Some(conn), Phase::Up, false) = (&mut remote.conn, remote.phase, remote.certain)
            {
                for barrier in &thread.waiting {
                    conn.push(Header::side(Kind::Barrier), &barrier.encode());
                }
                (remote.dirty, thread.turn) = (true, node + 1);
                return;
            }
        }
    }

    /// After the handshake, tells a node that this client speculates.
    pub(super) fn introduce(&mut self, node: usize, now: Duration) -> Result<(), super::LinkError> {
        let remote = self.remotes[node].as_mut().expect("it answered");
        remote.phase = Phase::Met;
        let Some(conn) = &mut remote.conn else { return Ok(()) };
        conn.push(Header::side(Kind::Barrier), &Barrier::default().encode());
        Ok(conn.flush(None, now)?)
    }

    /// Handles a node's verdict on a barrier. For barrier 0, the verdict says whether the node speculates.
    pub(super) fn answered(&mut self, node: usize, received: &[u8]) -> Result<(), WireError> {
        let (number, verdict) = Barrier::answered(received)?;
        let Some(thread) = &mut self.thread else { return Err(WireError::Invalid("barrier")) };
        if verdict == Verdict::Lost {
            self.lose();
        } else if number == 0 {
            let remote = self.remotes[node].as_mut().expect("it answered");
            remote.certain = verdict == Verdict::Certain;
            if remote.phase == Phase::Met {
                self.up(node);
            }
            self.lose_orphans();
        } else if let Some(at) = thread.waiting.iter().position(|waits| waits.number == number) {
            let passed = thread.waiting.remove(at).on;
            thread.on.retain(|point| !passed.cover(point));
            self.passed.push((number, true));
            let mut sure = Vec::new();
            thread.unsure.retain(|request, on| {
                on.retain(|point| !passed.cover(point));
                sure.extend(on.is_empty().then_some(*request));
                !on.is_empty()
            });
            for (number, node) in sure {
                self.notify_node(node, number, HEARD);
            }
        }
        Ok(())
    }

    /// Handles nodes that were restored from a backup. They will reuse incarnation and record numbers for other
    /// contents.
    pub(super) fn nodes_restored(&mut self) {
        if self.thread.as_ref().is_some_and(|thread| !thread.on.is_empty()) {
            self.lose();
        }
    }

    /// Handles the loss of a dependency: fails all barriers and open requests, which may be based on a rolled-back
    /// response.
    fn lose(&mut self) {
        let Some(thread) = &mut self.thread else { return };
        thread.lost = true;
        self.passed.extend(thread.waiting.drain(..).map(|waits| (waits.number, false)));
        for (number, node) in std::mem::take(&mut thread.unsure).into_keys() {
            self.notify_node(node, number, LEFT);
        }
        for ticket in self.all_tickets() {
            let why = "an earlier response was rolled back".to_string();
            self.complete(ticket, Err(CallError::Unknown(why)));
        }
    }

    /// Whether an earlier response was rolled back. If so, completes the request `token` as not sent.
    pub(super) fn is_rolled_back(&mut self, token: u64) -> bool {
        let void = self.thread.as_ref().is_some_and(|thread| thread.lost);
        if void {
            let why = "an earlier response was rolled back: start over".to_string();
            self.done.push(Completion { token, outcome: Err(CallError::NotSent(why)) });
        }
        void
    }

    /// Adds the dependencies of a response: a record of the responding node, and points of other nodes.
    pub(super) fn add_dependencies(&mut self, node: usize, (record, on): (u64, Points)) {
        let Some(thread) = &mut self.thread else { return };
        let incarnation = self.remotes[node].as_ref().map_or(0, |remote| remote.incarnation);
        thread.on.unite(&on);
        if record > 0 {
            thread.on.add(Point { node: node as u32, incarnation, record });
        }
        thread.turn = node;
    }

    /// The dependency header for a request to `node`. `None` if the request has dependencies and the node does not
    /// speculate.
    pub(super) fn head(&self, node: u32, cause: Option<Cause>) -> Option<Vec<u8>> {
        let mut head = cause.map_or(Vec::new(), |cause| cause.bytes().to_vec());
        if let Some(thread) = self.thread.as_ref().filter(|thread| !thread.on.is_empty()) {
            let remote = self.remotes[node as usize].as_ref()?;
            if remote.certain {
                return None;
            }
            push_head(&thread.on, &mut head);
        }
        Some(head)
    }
}
