//! Work that runs a few times a second: dialling, heartbeats, timeouts, evictions and snapshots. Also the graceful
//! shutdown.

use super::links::With;
use super::primary::Standing;
use super::{Environment, Exit, Host};
use crate::link::Eviction;
use crate::link::frame::{Header, Kind};
use crate::link::hello::Refusal;
use std::time::Duration;

/// A graceful shutdown ends when the node has had no output for this long.
const QUIET: Duration = Duration::from_millis(60);
/// It ends after this time at the latest.
const LAST_WAIT: Duration = Duration::from_secs(3);
/// See [`Host::has_finished`].
const LAST_WORK: Duration = Duration::from_secs(1);

/// A graceful shutdown in progress.
#[derive(Clone, Copy)]
pub(super) struct Shutdown {
    since: Duration,
    pub(crate) last_output: Duration,
}

impl<O: Environment> Host<O> {
    #[cold]
    pub(super) fn housekeeping(&mut self, now: Duration) -> Result<(), Exit<O::Error>> {
        self.housekeeping_at = now + self.config.pace.housekeeping;
        // No peer dials a process that its node has moved away from, so the process asks the peers that should.
        let probes = self.config.address.is_some() && self.net.links.take_probe(now);
        for peer in self.net.peers.numbers() {
            let is_missed = peer > self.config.me
                && self.net.links.route(peer).is_none()
                && !self.members.is_absent(peer);
            let dials = self.shutdown.is_none() && self.standing == Standing::Serving;
            if dials && (probes && is_missed || self.net.links.is_dial_due(peer, now)) {
                self.dial(peer, now);
            }
            self.drop_for_absent(peer, now);
            if self.backpressure.must_evict(peer, &self.cluster(), self.clock.resumed_at(), now) {
                self.evict(peer, now)?;
            }
        }
        self.review_replicas(now);
        self.review_upgrade(now);
        if now >= self.gossip_at {
            self.gossip_at = now + self.config.pace.beat;
            self.gossip(now);
        }
        self.net.links.numbers().for_each(|number| self.heartbeat(number, now));
        self.review_group(now);
        self.drop_clients(now);
        if self.net.peers.is_save_due(now) {
            self.save_incarnations(now);
        }
        if let Some(speculation) = &mut self.speculation {
            // A frozen node does not read its peers, so they only seem silent.
            if !self.is_frozen {
                speculation.fence_silent(&self.members, &self.clock, &mut self.net);
            }
            speculation.note_progress(self.durability.changed());
            self.compact_journal();
            return Ok(());
        }
        if self.durability.appended() > self.durability.durable() {
            // No output may be waiting for these records, so nothing else would request the fsync.
            self.outside.sync();
        }
        // A suspended node may not have run the tick that delivers the durable events that it has recovered.
        if !self.outside.is_volatile()
            && self.outside.wants_snapshot(self.node.incoming_snapshot_bytes())
            && self.durability.prepare_snapshot()
            && !self.is_suspended()
            // After a restart, only the WAL shows where replicas differ.
            && self.replicas.is_sound()
        {
            self.outside.snapshot(&*self.node, self.durability.appended());
            self.counters.snapshots += 1;
        }
        Ok(())
    }

    /// Sends clocks and histories, to those who need them. This replaces their idle heartbeats.
    fn gossip(&mut self, now: Duration) {
        let keeps_time = self.config.request_time.is_some();
        if !keeps_time && self.replicas.is_sound() && self.node.histories().is_empty() {
            return;
        }
        let reading =
            |time_ms: Option<u64>| time_ms.filter(|_| keeps_time).map(|ms| ms.to_le_bytes().to_vec());
        for number in self.net.links.numbers() {
            let with =
                self.net.links.get_mut(number).filter(|link| !link.conn.blocked).map(|link| link.with());
            let (payloads, stream) = match with {
                Some(With::Node(peer)) => (
                    [reading(Some(self.clock.wall_ms())), self.history_report(peer)],
                    &mut self.net.peers[peer].stream,
                ),
                Some(With::Client(slot)) if let Some(client) = self.net.clients.get_mut(slot) => {
                    ([reading(self.clock.agreed_ms()), None], &mut client.stream)
                }
                _ => continue,
            };
            let Some(link) = self.net.links.get_mut(number).filter(|_| payloads != [None, None]) else {
                continue;
            };
            let beat = Header {
                durable: self.durability.durable(),
                ..stream.beat(self.backpressure.has_backpressure())
            };
            payloads.iter().flatten().for_each(|payload| link.conn.push(beat, payload));
            self.flush(number, now);
        }
    }

    fn save_incarnations(&mut self, now: Duration) {
        if let Some(incarnations) = self.net.peers.unsaved(now, self.clock.resumed_at()) {
            self.outside.met(incarnations);
        }
    }

    /// Drops the clients that have gone, or do not read their responses.
    fn drop_clients(&mut self, now: Duration) {
        // A client that does not read may queue a quarter of a peer's limit, and all such clients the whole limit.
        let limit = self.config.limits.queue_bytes;
        let backlogs =
            self.net.clients.iter().map(|client| client.stream.overdue()).filter(|bytes| *bytes > 0);
        let (all, count) = backlogs.fold((0, 1), |(all, count), bytes| (all + bytes, count + 1));
        let share = if all > limit { (limit / count).min(limit / 4) } else { limit / 4 };
        let mut dropped = Vec::new();
        for slot in self.net.clients.slots() {
            let Some(client) = self.net.clients.get_mut(slot) else { continue };
            // A client that reads gets more room, since it may be a proxy for many others.
            let room = if client.keeps_reading(now) { 4 * limit } else { share };
            let backlog = client.stream.overdue();
            if let Some(link) = client.link.filter(|_| backlog > room) {
                let mib = backlog >> 20;
                tracing::warn!(node = %self.config.name(), "dropped a client that left {mib} MiB of responses unread");
                self.close(link, now);
            }
            if backlog > room || self.net.clients[slot].has_expired(now) {
                dropped.push(slot);
            }
        }
        if !dropped.is_empty() {
            self.net.clients.remove(&dropped);
            self.durability.forget_clients(&dropped);
            self.speculation.iter_mut().for_each(|speculation| speculation.forget_clients(&dropped));
        }
    }

    /// Closes a connection that has timed out, or sends a heartbeat on one that is idle or owes an acknowledgement.
    fn heartbeat(&mut self, number: usize, now: Duration) {
        let is_given_up = self.net.links.give_up_replica(number, now, self.clock.resumed_at());
        let Some(link) = self.net.links.get_mut(number) else { return };
        if is_given_up || link.has_timed_out(now, self.clock.resumed_at()) {
            tracing::debug!(node = %self.config.name(), with = ?link.with(), "connection silent: closed");
            return self.close(number, now);
        }
        let idle = now.saturating_sub(link.conn.last_wrote) > self.config.pace.beat;
        let stream = match link.with() {
            With::Node(peer) => &mut self.net.peers[peer].stream,
            With::Client(slot) if let Some(client) = self.net.clients.get_mut(slot) => &mut client.stream,
            _ => return,
        };
        if !link.conn.blocked && (idle || stream.unacknowledged_bytes() > 0) {
            // With the durable position, peers also detect the loss of records that only clients have observed.
            let beat = Header {
                durable: self.durability.durable(),
                ..stream.beat(self.backpressure.has_backpressure())
            };
            link.conn.push(beat, &[]);
            self.flush(number, now);
        }
    }

    /// Drops the messages for an empty member slot. A node that takes the slot later was not there to miss them.
    fn drop_for_absent(&mut self, peer: u32, now: Duration) {
        let state = &mut self.net.peers[peer];
        // The nodes of a group get their slots one after the other, and no restart would account for a loss among them.
        if !self.members.may_drop_for(peer, now) || self.barrier.includes(peer) || state.stream.queued() == 0
        {
            return;
        }
        match state.boot {
            // The process may still run, if the node that removed it had not met it. It must not return without these.
            Some(boot) => state.fate.evict(&mut state.stream, Some(boot), now),
            None => {
                state.stream.drop_outgoing();
                state.fate = Eviction::default();
            }
        }
        self.durability.forget_peer(peer);
    }

    /// Drops the messages for a peer that has fallen too far behind, and refuses its incarnation from now on.
    fn evict(&mut self, peer: u32, now: Duration) -> Result<(), Exit<O::Error>> {
        let connected = self.net.links.connection(peer).and(self.net.peers[peer].boot);
        if connected.is_some() && self.cluster().most_are_behind(peer) {
            return Err(Exit::Evicted { by: None });
        }
        let state = &mut self.net.peers[peer];
        if !state.is_evicted() {
            self.counters.given_up += 1;
            let (node, peer) = (self.config.name(), self.config.name_of(peer));
            tracing::error!(%node, %peer, "a peer fell too far behind and was evicted: messages to it are dropped until the peer \
                 or this node restarts");
        }
        state.fate.evict(&mut state.stream, connected, now);
        self.durability.forget_peer(peer);
        if let Some(link) = self.net.links.connection_mut(peer).filter(|_| connected.is_some()) {
            link.conn.push(Header::side(Kind::Reject), &Refusal::Evicted.encode());
            let _ = link.conn.flush(None, now);
        }
        self.disconnect(peer, now);
        Ok(())
    }

    /// Stops or resumes taking requests. The node still exchanges messages with its peers.
    pub fn pause_requests(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// Starts a graceful shutdown. See [`Host::drained`].
    pub fn stop(&mut self, now: Duration) {
        self.shutdown.get_or_insert(Shutdown { since: now, last_output: now });
    }

    /// Whether a speculating node that is shutting down has stopped taking messages and running ticks. Otherwise busy
    /// peers would keep its state from becoming certain, and would then wait for its last records until it returns.
    pub(super) fn has_finished(&self) -> bool {
        self.speculation.is_some()
            && self
                .shutdown
                .is_some_and(|shutdown| self.clock.now().saturating_sub(shutdown.since) >= LAST_WORK)
    }

    /// During a graceful shutdown: whether all outputs have been sent. If so, it also ends the sessions.
    #[inline]
    pub fn drained(&mut self, now: Duration) -> bool {
        self.shutdown.is_some_and(|shutdown| self.has_drained(shutdown, now))
    }

    #[cold]
    fn has_drained(&mut self, Shutdown { since, last_output }: Shutdown, now: Duration) -> bool {
        let quiet =
            self.steps.own.is_empty() && !self.node.has_input() && now.saturating_sub(last_output) > QUIET;
        // Other nodes that are shutting down need the fencing coordinator to acknowledge their last records.
        let needed = self.speculation.as_ref().is_some_and(|speculation| {
            let waits = |peer: u32| speculation.with(peer) && self.net.links.connection(peer).is_some();
            speculation.fencing.decides && self.net.peers.numbers().any(waits)
        });
        let is_certain = self.is_certain();
        let done = self.net.is_flushed()
            && self.held() == 0
            && is_certain
            && (quiet || self.has_finished() || self.barrier.is_closed())
            && !needed;
        if !done && now.saturating_sub(since) < LAST_WAIT {
            if let Some(speculation) = &mut self.speculation {
                speculation.wait_for_state(self.durability.appended(), &mut self.net);
            }
            return false;
        }
        if !is_certain {
            tracing::warn!(node = %self.config.name(), "exiting while its last changes are still speculative, and other nodes may wait for \
                 them: restart it with the same `durability` and `cut_off`");
        } else if let Some(speculation) = &mut self.speculation {
            speculation.seal(&mut self.durability, &mut self.outside);
        }
        self.save_incarnations(now);
        for number in self.net.links.numbers() {
            let Some(link) = self.net.links.get_mut(number) else { continue };
            let durable = self.durability.durable();
            // Peers that depend on this WAL cannot ask for its position later.
            self.speculation.iter().for_each(|speculation| speculation.send_positions(link, durable));
            link.conn.push(Header { durable, ..Header::side(Kind::Bye) }, &[]);
            self.flush(number, now);
        }
        true
    }
}
