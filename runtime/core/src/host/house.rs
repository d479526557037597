//! Periodic housekeeping, a few times a second: heartbeats, timeouts, eviction, dialling, snapshots and graceful
//! shutdown.

use super::links::LAST_BACKOFF;
use super::{Exit, Host, Limits, Outside, PATIENCE, Peer, With, waiting_helps};
use crate::session::frame::{Header, Kind};
use crate::session::hello::Refusal;
use crate::session::stream::Stream;
use std::time::Duration;

/// A connection that is silent for this long counts as broken.
pub(super) const SILENT: Duration = Duration::from_secs(5);
/// How long responses are kept for a disconnected client.
const CLIENT_GRACE: Duration = Duration::from_secs(60);
/// The longest interval between saves of the peers' WAL positions. They are also saved when a peer connects or is lost.
const MET_EVERY: Duration = Duration::from_secs(60);
/// A graceful shutdown waits until the node has been idle for `QUIET`, and for its outputs for at most `LAST_WAIT`.
const QUIET: Duration = Duration::from_millis(60);
const LAST_WAIT: Duration = Duration::from_secs(3);
/// See [`Host::has_finished`].
const LAST_WORK: Duration = Duration::from_secs(1);

impl<O: Outside> Host<O> {
    #[cold]
    pub(super) fn house(&mut self, now: Duration) -> Result<(), Exit<O::Error>> {
        self.house_at = now + self.config.pace.look;
        // No peer dials the old process of a node that has moved. To find out, the process dials the peers that should
        // dial it.
        let asks = self.config.address.is_some() && now >= self.ask_at;
        if asks {
            self.ask_at = now + SILENT;
        }
        for peer in 0..self.peers.len() as u32 {
            let state = &self.peers[peer as usize];
            let is_missed = peer > self.config.me && state.link.is_none() && !state.absent;
            if self.stopping.is_none() && (asks && is_missed || state.dial_at.is_some_and(|at| at <= now)) {
                self.dial(peer, now);
            }
            self.give_up(peer, now)?;
        }
        for number in 0..self.links.len() {
            self.beat(number, now);
        }
        self.forget_clients(now);
        if now >= self.met_at {
            self.keep_met(now);
        }
        self.cut_off_silent(now);
        if let Some(speculation) = &mut self.speculation {
            speculation.assure();
            speculation.note_kept(self.changed);
        }
        if self.speculation.is_none() && self.appended > self.stable {
            // No output may be waiting for these records, so nothing else would request the fsync.
            self.outside.sync();
        }
        self.snapshot_if_due();
        Ok(())
    }

    /// Resumes after the process was suspended, or after a long tick. Peers could not receive during the pause, so
    /// their eviction timers are moved. Each pause still counts a little against them, so that a node whose rounds are
    /// all long does not keep messages forever.
    #[cold]
    pub(super) fn awake(&mut self, now: Duration, paused: Duration) {
        self.awake_at = now;
        for peer in &mut self.peers {
            (peer.moved_at, peer.little_at) = (now, peer.little_at + paused);
        }
    }

    fn keep_met(&mut self, now: Duration) {
        // Save more often at first: only its first records distinguish a young WAL from an empty one.
        self.met_at = now + now.saturating_sub(self.awake_at).clamp(PATIENCE, MET_EVERY);
        let lives = (0..).zip(&self.peers).map(|(peer, state)| (peer, state.life));
        let lives = lives.filter(|(_, life)| life.incarnation > 0).collect();
        if lives != self.config.met {
            self.config.met = lives;
            self.outside.met(&self.config.met);
        }
    }

    /// Drops clients that are gone or do not read their responses.
    fn forget_clients(&mut self, now: Duration) {
        let mut gone = Vec::new();
        // A client that does not read may queue a quarter of a peer's limit. All such clients together may queue the
        // whole limit.
        let most = self.config.limits.queue_bytes;
        let waits = self.clients.iter().flatten().map(|client| client.stream.overdue()).filter(|n| *n > 0);
        let (all, count) = waits.fold((0, 1), |(all, count), n| (all + n, count + 1));
        let share = if all > most { most / count } else { most / 4 };
        for slot in 0..self.clients.len() {
            let Some(client) = &mut self.clients[slot] else { continue };
            let (waiting, acked, link) = (client.stream.overdue(), client.stream.acked_seq(), client.link);
            if waiting == 0 || client.read.0 != acked {
                client.read = (acked, now);
            }
            let reads = link.is_some() && now.saturating_sub(client.read.1) < SILENT;
            // A client that reads gets more room, since it may be a proxy for many others.
            let room = if reads { 4 * most } else { share.min(most / 4) };
            let flooded = waiting > room;
            if flooded && let Some(link) = link {
                let mib = waiting >> 20;
                tracing::warn!(node = %self.name(), "dropped a client that left {mib} MiB of responses unread");
                self.close(link, now);
            }
            let Some(client) = &self.clients[slot] else { continue };
            let late = client.link.is_none() && now.saturating_sub(client.lost_at) > CLIENT_GRACE;
            if flooded || late || client.link.is_none() && client.banned {
                self.sessions.remove(&client.session);
                self.clients[slot] = None;
                gone.push(slot);
            }
        }
        if gone.is_empty() {
            return;
        }
        // The slots may be reused by other clients, whose outputs wait for other records.
        let stays = |slot: usize| gone.binary_search(&slot).is_err();
        for held in &mut self.held {
            held.clients.retain(|&(slot, _)| stays(slot));
        }
        self.dirty_clients.retain(|&slot| stays(slot));
        if let Some(speculation) = &mut self.speculation {
            speculation.barriers.retain(|&(slot, ..)| stays(slot));
        }
        self.free_clients.extend(gone);
    }

    fn beat(&mut self, number: usize, now: Duration) {
        let Some(link) = &mut self.links[number] else { return };
        let silent = now.saturating_sub(link.conn.last_heard.max(self.awake_at));
        let in_handshake = matches!(link.with, With::Stranger | With::Dialled(_) | With::Greeted(_));
        // A client under backpressure, or a tool, may be silent.
        let held_back = link.readable && matches!(link.with, With::Client(_));
        let dead = silent > SILENT && !held_back && link.with != With::Tool;
        if dead || (in_handshake && now.saturating_sub(link.opened) > SILENT) {
            tracing::debug!(node = %self.config.names[self.config.me as usize], with = ?link.with, "connection silent: closed");
            return self.close(number, now);
        }
        let idle = now.saturating_sub(link.conn.last_wrote) > self.config.pace.beat;
        let stream = match link.with {
            With::Node(peer) => &mut self.peers[peer as usize].stream,
            With::Client(slot) => match &mut self.clients[slot] {
                Some(client) => &mut client.stream,
                None => return,
            },
            _ => return,
        };
        if !link.conn.blocked && (idle || stream.untold() > 0) {
            // Include the durable position, so that peers also detect the loss of records that only clients were told
            // about.
            let beat = Header { stable: self.stable, ..stream.beat(self.pressed) };
            link.conn.push(beat, &[]);
            self.flush(number, now);
        }
    }

    /// Evicts a peer that fell too far behind: drops its queued frames and rejects its incarnation. Frames that wait
    /// for a WAL do not count against it.
    fn give_up(&mut self, peer: u32, now: Duration) -> Result<(), Exit<O::Error>> {
        self.drop_for_absent(peer, now);
        let Peer { stream, boot, moved_at, little_at, .. } = &self.peers[peer as usize];
        let Limits { queue_bytes, pressure_bytes, .. } = self.config.limits;
        let connected = self.connection(peer).and(*boot);
        // After this node has stalled or started, peers have no connection to it until they next dial.
        let moved_at = if connected.is_some() { *moved_at } else { self.awake_at + LAST_BACKOFF };
        // A burst may be of any size, because backpressure blocks new requests while it drains.
        let catches_up = pressure_bytes < queue_bytes && waiting_helps(now, moved_at, *little_at);
        if catches_up || stream.overdue() <= queue_bytes {
            return Ok(());
        }
        if connected.is_some() && self.is_outnumbered(peer) {
            return Err(Exit::GivenUp { by: None });
        }
        let state = &mut self.peers[peer as usize];
        let (link, again) = (state.link, state.fate.is_given_up(state.boot));
        state.fate.give_up(&mut state.stream, connected, now);
        if !again {
            self.counters.given_up += 1;
            let (node, peer) = (self.name(), self.peer_name(peer));
            tracing::error!(%node, %peer, "a peer fell too far behind and was evicted: messages to it are dropped until the peer \
                 or this node restarts");
        }
        self.forget_held(peer);
        if let Some(number) = link {
            if let (Some(Some(link)), Some(_)) = (self.links.get_mut(number), connected) {
                link.conn.push(Header::side(Kind::Reject), &Refusal::GivenUp.encode());
                let _ = link.conn.flush(None, now);
            }
            self.close(number, now);
        }
        Ok(())
    }

    /// Whether a majority of the nodes of `peer`'s role, and at least two, are far behind. The sender then exits
    /// instead of evicting them: its crash accounts for the dropped messages equally well, and a node with a bad link
    /// must not force a majority to exit.
    pub(super) fn is_outnumbered(&self, peer: u32) -> bool {
        let roles = &self.config.roles;
        let all = self
            .peers
            .iter()
            .zip(roles)
            .filter(|(other, role)| !other.absent && **role == roles[peer as usize]);
        let is_behind = |Peer { fate, boot, stream, .. }: &Peer| {
            fate.is_given_up(*boot) || stream.overdue() > self.config.limits.queue_bytes / 2
        };
        let behind = all.clone().filter(|(other, _)| is_behind(other)).count();
        behind > 1 && 2 * behind > all.count()
    }

    /// Starts a graceful shutdown. See [`Host::drained`].
    pub fn stop(&mut self, now: Duration) {
        if self.stopping.is_none() {
            (self.stopping, self.quiet_since) = (Some(now), now);
        }
    }

    /// Whether a speculating node that is shutting down has stopped taking messages and doing work. Otherwise busy
    /// peers would keep its state from committing, and would then wait for its last records until it returns.
    pub(super) fn has_finished(&self) -> bool {
        self.speculation.is_some()
            && self.stopping.is_some_and(|since| self.now.saturating_sub(since) >= LAST_WORK)
    }

    /// During a graceful shutdown: whether all outputs have been sent. If so, it closes the connections gracefully.
    #[inline]
    pub fn drained(&mut self, now: Duration) -> bool {
        self.stopping.is_some_and(|since| self.has_drained(since, now))
    }

    #[cold]
    fn has_drained(&mut self, since: Duration, now: Duration) -> bool {
        let written = |stream: &Stream| stream.unwritten() == 0;
        let peers = self.peers.iter().all(|peer| peer.link.is_none() || written(&peer.stream));
        let clients =
            self.clients.iter().flatten().all(|client| client.link.is_none() || written(&client.stream));
        let sent = self.links.iter().flatten().all(|link| !link.conn.blocked);
        let idle = self.held.is_empty() && self.is_certain();
        let quiet = self.self_inbox.is_empty()
            && !self.node.has_input()
            && now.saturating_sub(self.quiet_since) > QUIET;
        let quiet = quiet || self.has_finished() || self.is_waiting();
        // Other nodes that are shutting down need the arbiter to acknowledge their last records.
        let needed = self.speculation.as_ref().is_some_and(|speculation| {
            let waits = |peer: u32| speculation.with(peer) && self.connection(peer).is_some();
            speculation.arbiter.decides && (0..self.peers.len() as u32).any(waits)
        });
        let done = peers && clients && sent && idle && quiet && !needed;
        if !done && now.saturating_sub(since) < LAST_WAIT {
            if let Some(on) = self.speculation.as_ref().map(|speculation| speculation.on.clone()) {
                self.wait_for(self.appended, &on);
            }
            return false;
        }
        if !self.is_certain() {
            tracing::warn!(node = %self.name(), "exiting while its last changes are still speculative, and other nodes may wait for \
                 them: restart it with the same `durability` and `cut_off`");
        }
        self.make_certain();
        self.keep_met(now);
        for number in 0..self.links.len() {
            if let Some(mut link) = self.links[number].take() {
                // Peers that depend on this WAL cannot ask for its position later.
                self.introduce_log(&mut link);
                link.conn.push(Header { stable: self.stable, ..Header::side(Kind::Bye) }, &[]);
                self.links[number] = Some(link);
                self.flush(number, now);
            }
        }
        true
    }
}
