//! The client's receive path: handshakes, responses and redirects.

use super::{
    ACK_BYTES, CallError, Client, HEARD, LinkError, OVERDUE, Phase, QUICK_REDIRECTS, REDIRECT_PAUSE, Remote,
    Ticket, nanos,
};
use crate::data::Bytes;
use crate::host::conn::{Fill, Sock};
use crate::host::upgrade::NOT_TAKEN;
use crate::link::attach;
use crate::link::directory::Directory;
use crate::link::frame::{FrameError, Header, Kind};
use crate::link::hello::{Dialler, Hello, Refusal, Welcome};
use crate::link::placement::Placement;
use crate::link::points::MAX_DEPENDENCY_HEADER;
use crate::link::stream::Accept;
use crate::node::NodeIndex;
use crate::wire::{Reader, WireError};
use std::borrow::Cow;
use std::time::Duration;

impl<S: Sock> Client<S> {
    /// Handles readiness of a node's socket.
    pub fn ready(&mut self, node: usize, now: Duration) {
        let session = self.windows[self.window_of(node as u32)].session;
        let Some(remote) = &mut self.remotes[node] else { return };
        let Some(conn) = &mut remote.conn else { return };
        if remote.phase == Phase::Dialled {
            match conn.sock.connected() {
                Ok(true) => {
                    let hello = Hello {
                        archive: 0,
                        deployment: self.deployment,
                        version: self.version.clone(),
                        layout: self.layout_hash,
                        durability: 0,
                        at: self
                            .epoch
                            .filter(|_| self.numbers_are_timestamps)
                            .map_or(0, |epoch| (epoch + now).as_micros() as u64),
                        slot: Default::default(),
                        extent: Default::default(),
                        from: Dialler::Client(session),
                        to: node as u32,
                        incarnation: 0,
                        boot: session,
                        peer_boot: remote.boot.unwrap_or(0),
                        received: remote.stream.received(),
                    };
                    let pressed = self.follows && self.thread.is_none();
                    conn.push(Header { pressed, ..Header::hello(&mut self.handshakes) }, &hello.encode());
                    remote.phase = Phase::HelloSent;
                    if conn.flush(None, now).is_err() {
                        return self.broken(node, now);
                    }
                }
                Ok(false) => return,
                Err(error) => {
                    remote.problem = Some(error.into());
                    return self.broken(node, now);
                }
            }
        }
        loop {
            let Some(remote) = &mut self.remotes[node] else { return };
            let Some(conn) = &mut remote.conn else { return };
            let fill = conn.fill(1 << 20, now);
            let problem = match (self.frames(node, now), fill) {
                (Ok(()), Ok(Fill::Drained)) => break,
                (Ok(()), Ok(Fill::More)) => continue,
                (Ok(()), Ok(Fill::Closed)) => None,
                (Ok(()), Err(error)) => Some(LinkError::from(error)),
                (Err(problem), _) => Some(problem),
            };
            if let Some(remote) = &mut self.remotes[node] {
                remote.problem = problem.or(remote.problem.take());
            }
            return self.broken(node, now);
        }
        if let Some(remote) = &mut self.remotes[node] {
            remote.dirty |= remote.conn.as_ref().is_some_and(|conn| conn.blocked);
        }
    }

    fn frames(&mut self, node: usize, now: Duration) -> Result<(), LinkError> {
        loop {
            let Some(remote) = &mut self.remotes[node] else { return Ok(()) };
            let Some(conn) = &mut remote.conn else { return Ok(()) };
            let limit = self.frame_bytes + MAX_DEPENDENCY_HEADER;
            let Some((header, payload, used)) = conn.frame(limit)? else {
                return Ok(());
            };
            match (remote.phase, header.kind) {
                (Phase::HelloSent, Kind::Welcome) => {
                    conn.sock.verify(node as u32)?;
                    let welcome =
                        Welcome::decode(payload).ok_or(LinkError::violation("malformed handshake"))?;
                    conn.consume(used);
                    let fingerprint = Some(header.durable).filter(|&fingerprint| fingerprint != 0);
                    remote.is_older = self.added.as_ref().is_some_and(|added| added.is_older(fingerprint));
                    self.welcomed(node, welcome, now)?;
                    continue;
                }
                (Phase::Met | Phase::Up, Kind::Directory) => {
                    let received = Directory::decode(payload, self.layout.nodes())
                        .ok_or(LinkError::violation("malformed directory"))?;
                    conn.consume(used);
                    self.learn(&received, now);
                    continue;
                }
                (Phase::HelloSent, Kind::Directory) => {
                    let placement =
                        Placement::decode(payload).ok_or(LinkError::violation("malformed placement"))?;
                    conn.consume(used);
                    self.offered(placement);
                    continue;
                }
                (_, Kind::Reject) => {
                    let refusal = Refusal::decode(payload);
                    // Under another layout or plan, the node at this address may have another name.
                    if !matches!(refusal, Refusal::Layout | Refusal::Fingerprint { .. }) {
                        conn.sock.verify(node as u32)?;
                    }
                    let problem = LinkError::Refused(Box::new(refusal.clone()));
                    conn.consume(used);
                    match refusal {
                        Refusal::Standby { primary, replicas } => {
                            self.directory.merge(&replicas.of_group(NodeIndex(node as u32)));
                            remote.search.iter_mut().for_each(|search| search.referred(primary));
                            remote.is_leaving = remote.phase == Phase::Up;
                            if remote.is_leaving {
                                continue;
                            }
                        }
                        Refusal::Stopping => {}
                        // The node no longer knows this session, so start a new one.
                        Refusal::Forgotten | Refusal::Malformed if remote.boot.is_some() => {
                            self.lost(node, now)
                        }
                        // The node has ended the session. A retry would be refused too.
                        Refusal::Clock { .. } if remote.phase == Phase::Up => {
                            for ticket in self.tickets(self.window_of(node as u32)) {
                                if self.pending_mut(ticket).is_some_and(|p| p.sent && p.node == node as u32) {
                                    self.complete(ticket, Err(CallError::Unknown(problem.to_string())));
                                }
                            }
                            self.lost(node, now);
                        }
                        refusal => remote.refusal = Some(refusal),
                    }
                    return Err(problem);
                }
                (Phase::Met | Phase::Up, Kind::Barrier) => {
                    let payload = payload.to_vec();
                    conn.consume(used);
                    self.answered(node, &payload)?;
                    continue;
                }
                (Phase::Met | Phase::Up, Kind::Replies) => {
                    if !remote.stream.acked(header.ack) {
                        return Err(LinkError::violation("acknowledges what was not sent"));
                    }
                    match remote.stream.accept(header.seq, used) {
                        Accept::New => {
                            let dependencies = conn.dependencies()?;
                            if let Some(payload) = remote.stream.whole(&header, payload) {
                                let payload = match (payload, conn.own_frame()) {
                                    (Cow::Borrowed(part), Some(frame)) => frame.slice_ref(part),
                                    (payload, _) => payload.into_owned().into(),
                                };
                                self.add_dependencies(node, dependencies);
                                self.replies(self.window_of(node as u32), &payload, now)?;
                            }
                        }
                        Accept::Duplicate => {}
                        Accept::Gap => return Err(FrameError::Sequence.into()),
                    }
                }
                (Phase::Met | Phase::Up, Kind::Beat) => {
                    remote.clock.read(payload, now.as_millis() as u64);
                    if !remote.stream.acked(header.ack) {
                        return Err(LinkError::violation("acknowledges what was not sent"));
                    }
                }
                (_, Kind::Bye) if remote.is_leaving => {
                    self.handed_over(node, header.ack, now);
                    return Err(LinkError::Stopped);
                }
                (_, Kind::Bye) => return Err(LinkError::Stopped),
                (phase, kind) => {
                    return Err(LinkError::Violation(format!("unexpected {kind:?} while {phase:?}").into()));
                }
            }
            let Some(Remote { conn: Some(conn), stream, dirty, .. }) = &mut self.remotes[node] else {
                return Ok(());
            };
            conn.consume(used);
            if stream.unacknowledged_bytes() > ACK_BYTES {
                let beat = stream.beat(false);
                conn.push(beat, &[]);
                *dirty = true;
            }
        }
    }

    fn welcomed(&mut self, node: usize, welcome: Welcome, now: Duration) -> Result<(), LinkError> {
        let session = self.windows[self.window_of(node as u32)].session;
        let remote = self.remotes[node].as_mut().expect("it answered");
        if remote.last_boot.is_some_and(|boot| boot != welcome.boot) {
            if welcome.incarnation <= remote.incarnation {
                self.nodes_restored();
            }
            self.lost(node, now);
        }
        let remote = self.remotes[node].as_mut().expect("it answered");
        let knows_us = welcome.peer_boot == session;
        if !knows_us || !attach(&mut remote.boot, &mut remote.stream, welcome.boot, true, welcome.received) {
            self.lost(node, now);
            return Err(LinkError::violation("malformed handshake"));
        }
        remote.backoff = Duration::ZERO;
        remote.search.iter_mut().for_each(|search| search.found());
        (remote.problem, remote.refusal, remote.clock) = (None, None, Default::default());
        (remote.incarnation, remote.last_boot) = (welcome.incarnation, Some(welcome.boot));
        if self.thread.is_some() {
            return self.introduce(node, now);
        }
        self.up(node);
        Ok(())
    }

    /// Marks a node as ready for requests.
    pub(super) fn up(&mut self, node: usize) {
        let remote = self.remote(node as u32);
        (remote.phase, remote.dirty) = (Phase::Up, true);
        self.send_waiting(node as u32);
    }

    /// Decodes a payload of responses. Each has a number, tag, kind, length and content.
    fn replies(&mut self, window: usize, payload: &Bytes, now: Duration) -> Result<(), WireError> {
        let mut input = Reader::within(payload, Some(payload));
        self.windows[window].answered_at = now;
        self.windows[window].response_bytes =
            self.windows[window].response_bytes.saturating_add(payload.len());
        while !input.rest().is_empty() {
            let [number @ .., _, _, kind, a, b, c, d] = input.array::<15>()?;
            let ticket = Ticket { window, number: u64::from_le_bytes(number) };
            let len = u32::from_le_bytes([a, b, c, d]);
            let content = input.take_bytes(len as usize)?;
            match kind {
                0 => {
                    if let Some(pending) = self.pending_mut(ticket) {
                        let (tag, node, tries) = (pending.tag, pending.node, pending.tries);
                        let took = nanos(now).saturating_sub(nanos(pending.since));
                        let usual_ns = &mut self.windows[window].usual_ns;
                        let overdue_ns = OVERDUE * *usual_ns;
                        *usual_ns = (7 * *usual_ns + took) / 8;
                        if tries > 0 {
                            // The last node tried is probably the leader.
                            self.prefer(tag, node);
                        } else if took > overdue_ns {
                            self.avoid(node, Duration::from_nanos(took - overdue_ns), now);
                        }
                    }
                    self.complete(ticket, Ok(content));
                }
                1 => self.complete(ticket, Err(CallError::Refused(content))),
                2 => {
                    let instance = u32::from_le_bytes(
                        content[..].try_into().map_err(|_| WireError::Invalid("redirect"))?,
                    );
                    self.redirected(ticket, instance, now);
                }
                NOT_TAKEN => self.await_upgrade(ticket),
                _ => return Err(WireError::Invalid("answer")),
            }
        }
        Ok(())
    }

    fn prefer(&mut self, tag: u16, node: u32) {
        let role = self.kinds[usize::from(tag)].as_ref().expect("a known request").role;
        let position = self.layout.position(NodeIndex(node)).expect("a known node");
        if position.role == role {
            let window = self.window_of(node);
            self.windows[window].preferred[usize::from(role)] = position.instance;
            self.windows[window].run = Default::default();
        }
    }

    /// Follows a redirect. A `resend` request keeps its number, so that a late response to it still counts. Any other
    /// request gets a new number, so that duplicate redirects, from any node, are followed only once.
    fn redirected(&mut self, mut ticket: Ticket, instance: u32, now: Duration) {
        let Some(pending) = self.pending_mut(ticket) else { return };
        let (tag, asked, resend) = (pending.tag, pending.node, pending.resend);
        self.notify(ticket, HEARD);
        if !resend {
            ticket = self.renumber(ticket);
        }
        let args = self.pending_mut(ticket).expect("queued").args.clone();
        let role = self.kinds[usize::from(tag)].as_ref().expect("a known request").role;
        let last = self.layout.roles[usize::from(role)].instances - 1;
        let partition = self.partition(tag, ticket, &args).expect("they fitted before");
        let node = self.node(role, instance.min(last), partition);
        let pending = self.pending_mut(ticket).expect("queued");
        (pending.node, pending.sent) = (node, false);
        pending.tries += 1;
        // The redirecting node may not have noticed yet that the target is dead.
        let patient =
            pending.tries > QUICK_REDIRECTS || node == asked || self.remote(node).phase != Phase::Up;
        self.prefer(tag, node);
        match patient {
            true => self.retry_at(ticket, now + REDIRECT_PAUSE),
            false => self.send(ticket),
        }
    }
}
