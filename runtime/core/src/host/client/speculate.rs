//! Answers at once: what they rest on goes with the next requests, and a barrier says whether it is certain.
//!
//! A client that speculates makes itself known to each node, and learns whether that one does, before it asks anything. It keeps no account of
//! logs itself: nodes know.

use super::{CallError, Client, Completion, HEARD, LEFT, Phase};
use crate::host::conn::Sock;
use crate::session::frame::{Cause, Header, Kind};
use crate::session::hello::Refusal;
use crate::session::points::{Barrier, Point, Points, Verdict, push_head};
use crate::wire::WireError;
use std::collections::BTreeMap;
use std::time::Duration;

/// What a client that speculates has heard.
#[derive(Default)]
pub(super) struct Thread {
    /// What its answers rest on, as far as it may be lost.
    on: Points,
    /// Watched requests whose answers may be taken back, so that they would wait again: by number and node, what the answer rests on.
    pub unsure: BTreeMap<(u64, u32), Points>,
    /// Some of it was.
    lost: bool,
    /// Barriers without an answer.
    waiting: Vec<Barrier>,
    /// Which node is asked next.
    turn: usize,
}

/// A node watches only so much of a client, and must not drop a request that waits for those that were answered long ago.
const UNSURE: usize = 1024;

impl Thread {
    /// A watched request has its answer. Gives the one whose node is to be told so now, if any.
    pub fn heard(&mut self, request: (u64, u32)) -> Option<(u64, u32)> {
        if self.on.is_empty() {
            return Some(request);
        }
        self.unsure.insert(request, self.on.clone());
        (self.unsure.len() > UNSURE).then(|| self.unsure.pop_first())?.map(|(oldest, _)| oldest)
    }
}

impl<S: Sock> Client<S> {
    /// Hears answers at once from now on, though they may be taken back. Before it connects.
    pub fn speculate(&mut self) {
        self.thread = Some(Thread::default());
    }

    /// Asks whether all answers so far are certain: [`Client::passed`] will say. `number` is not 0, and new each time.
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

    /// Asks no more for a barrier, since nobody waits for it.
    pub fn abandon_barrier(&mut self, number: u64) {
        self.thread.iter_mut().for_each(|thread| thread.waiting.retain(|barrier| barrier.number != number));
    }

    /// Rests on these from now on, too, as if it had been told. Gives all that it rests on.
    pub fn rest_on(&mut self, on: &Points) -> Points {
        let Some(thread) = &mut self.thread else { return Points::default() };
        thread.on.unite(on);
        let all = thread.on.clone();
        self.lose_orphans();
        all
    }

    /// If it rests on a node that speculates no more, or the nodes were rescaled, nobody can say whether that stands.
    pub(super) fn lose_orphans(&mut self) {
        let Some(thread) = &self.thread else { return };
        let present = |node: usize| self.remotes.get(node)?.as_ref().filter(|remote| !remote.absent);
        let certain = |node: usize| present(node).map(|remote| remote.certain);
        let all = (0..self.remotes.len()).filter_map(present);
        // Those that a rescale has removed refuse nothing.
        let rescaled = all.clone().any(|remote| remote.refusal == Some(Refusal::Layout))
            && all.clone().all(|remote| remote.problem.is_some());
        let nobody = rescaled || all.map(|remote| remote.certain).min() == Some(true);
        let orphan = |point: &Point| nobody || certain(point.node as usize) == Some(true);
        if thread.on.iter().any(orphan) {
            self.lose();
        }
    }

    /// Asks one of the nodes that speculate, each time another one, beginning with the one that answered last.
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

    /// Makes itself known to a node that has agreed to talk.
    pub(super) fn introduce(&mut self, node: usize, now: Duration) -> Result<(), String> {
        let remote = self.remotes[node].as_mut().expect("it answered");
        remote.phase = Phase::Met;
        let Some(conn) = &mut remote.conn else { return Ok(()) };
        conn.push(Header::side(Kind::Barrier), &Barrier::default().encode());
        conn.flush(None, now).map_err(|error| error.to_string())
    }

    /// A node says what has become of a barrier, or what it is itself.
    pub(super) fn answered(&mut self, node: usize, said: &[u8]) -> Result<(), WireError> {
        let (number, verdict) = Barrier::answered(said)?;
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
                self.tell_node(node, number, HEARD);
            }
        }
        Ok(())
    }

    /// Nodes run on earlier copies of their folders. They will have the same incarnations and records once more, with other things in them.
    pub(super) fn went_back(&mut self) {
        if self.thread.as_ref().is_some_and(|thread| !thread.on.is_empty()) {
            self.lose();
        }
    }

    /// Something is lost that an answer rested on: whatever is open may have been asked for nothing.
    fn lose(&mut self) {
        let Some(thread) = &mut self.thread else { return };
        thread.lost = true;
        self.passed.extend(thread.waiting.drain(..).map(|waits| (waits.number, false)));
        for (number, node) in std::mem::take(&mut thread.unsure).into_keys() {
            self.tell_node(node, number, LEFT);
        }
        for ticket in self.all_tickets() {
            let why = "an earlier response was rolled back".to_string();
            self.complete(ticket, Err(CallError::Unknown(why)));
        }
    }

    /// Whether an earlier answer was taken back, so that nothing more is asked: then the request has ended.
    pub(super) fn is_void(&mut self, token: u64) -> bool {
        let void = self.thread.as_ref().is_some_and(|thread| thread.lost);
        if void {
            let why = "an earlier response was rolled back: start over".to_string();
            self.done.push(Completion { token, outcome: Err(CallError::NotSent(why)) });
        }
        void
    }

    /// An answer has come that rests on a record of its node, and on points of others.
    pub(super) fn rests_on(&mut self, node: usize, (record, on): (u64, Points)) {
        let Some(thread) = &mut self.thread else { return };
        let incarnation = self.remotes[node].as_ref().map_or(0, |remote| remote.incarnation);
        thread.on.unite(&on);
        if record > 0 {
            thread.on.add(Point { node: node as u32, incarnation, record });
        }
        thread.turn = node;
    }

    /// The dependency header of a request; none if it may not go there, since the node takes only what is certain.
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
