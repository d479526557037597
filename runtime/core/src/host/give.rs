//! Handing out what ticks produced: into streams, held until the log is stable, then one write each.

use super::{Exit, Held, Host, Link, Outside, PATIENCE, SPARED, With, waiting_helps};
use crate::code::{Nodes, append};
use crate::data::Bytes;
use crate::log::push_tick;
use crate::node::{Answer, Batch, Reply};
use crate::session::frame::{Cause, Kind, Tail};
use crate::session::points::Points;
use crate::wire::{Reader, empty};
use std::io;
use std::time::Duration;

/// Frames are closed when they have grown to this, whatever the limit.
const FRAME_SOFT: usize = 1 << 20;

impl<O: Outside> Host<O> {
    /// Moves a tick's output into the open frames and the round's log record.
    pub(super) fn collect(&mut self) {
        let soft = FRAME_SOFT.min(self.config.limits.frame_bytes) - self.cause.map_or(0, |_| Cause::LEN);
        for i in 0..self.out.dirty.len() {
            let to = self.out.dirty[i].0;
            let mut batch = std::mem::take(&mut self.out.batches[to as usize]);
            if self.address(to, &batch.bytes, batch.ends.len()) {
                let stream = &mut self.peers[to as usize].stream;
                if stream.has_room(batch.bytes.len(), soft) {
                    stream.payload(Kind::Messages).extend_from_slice(&batch.bytes);
                } else {
                    let mut start = 0;
                    for &end in &batch.ends {
                        let message = &batch.bytes[start..end as usize];
                        start = end as usize;
                        self.counters.frames_out += stream.put(Kind::Messages, message, soft, self.pressed);
                    }
                }
            }
            batch.bytes.clear();
            batch.ends.clear();
            self.out.batches[to as usize] = batch;
        }
        self.out.dirty.clear();
        if let Some(shared) = self.out.shared.as_mut().filter(|shared| !shared.is_empty()) {
            std::mem::take(shared).into_iter().for_each(|(to, run)| self.share(to, run, soft));
        }

        while let Some(session) = self.out.flooded.pop() {
            self.ban(session);
        }
        let replies = std::mem::take(&mut self.out.replies);
        replies.chunk_by(|a, b| a.req.session == b.req.session).for_each(|replies| self.reply(replies, soft));
        self.out.replies = replies;
        self.out.replies.clear();

        if !self.out.log.is_empty() {
            if !self.outside.forgets() {
                // Several ticks share a record: outputs wait for all of them together anyway.
                push_tick(&mut self.record, &mut self.out.log);
            }
            empty(&mut self.out.log);
        }
        if !self.out.events.ends.is_empty() {
            if self.outside.listens() {
                let before = self.events.bytes.len() as u32;
                self.events.bytes.extend_from_slice(&self.out.events.bytes);
                self.events.ends.extend(self.out.events.ends.iter().map(|end| before + end));
            }
            self.out.events.bytes.clear();
            self.out.events.ends.clear();
        }
        if !self.out.calls.ends.is_empty() {
            append(&mut self.out.calls, &mut self.calls);
        }
    }

    /// Counts messages to a node. Its own it takes; for those to another one it gets the stream ready, and says so.
    #[inline(always)]
    fn address(&mut self, to: u32, messages: &[u8], count: usize) -> bool {
        if to == self.config.me {
            self.counters.messages_self += count as u64;
            self.self_count += count as u64;
            self.self_inbox.extend_from_slice(messages);
            return false;
        }
        self.counters.messages_out += count as u64;
        let stream = &mut self.peers[to as usize].stream;
        if stream.open_len() == 0 {
            self.dirty_peers.push(to);
        }
        if let Some(speculation) = self.speculation.as_mut().filter(|speculation| speculation.with(to)) {
            speculation.ahead.sends(messages);
            self.counters.frames_out += stream.headed(&self.head, self.pressed);
        } else {
            self.counters.frames_out += stream.caused_by(self.cause, self.pressed);
        }
        true
    }

    /// Has the streams of several nodes share a run of messages.
    #[cold]
    fn share(&mut self, to: Nodes, run: Batch, soft: usize) {
        // As many whole messages as a frame holds, or one that takes several.
        let (all, mut payloads, mut start) = (Bytes::from(run.bytes), Vec::new(), 0);
        for (at, &end) in run.ends.iter().enumerate() {
            if run.ends.get(at + 1).is_none_or(|&next| next as usize - start > soft) {
                let pieces = all[start..end as usize].chunks(soft);
                payloads.push(Vec::from_iter(pieces.map(|piece| Tail::new(all.slice_ref(piece)))));
                start = end as usize;
            }
        }
        for to in to.iter() {
            if self.address(to, &all, run.ends.len()) {
                let stream = &mut self.peers[to as usize].stream;
                for pieces in &payloads {
                    self.counters.frames_out += stream.put_shared(Kind::Messages, pieces, soft, self.pressed);
                }
            }
        }
    }

    /// Moves answers to one client into its open frame.
    fn reply(&mut self, replies: &[Reply], soft: usize) {
        // A client that has not come by yet, or comes back, finds its answers.
        let slot = match self.sessions.get(&replies[0].req.session) {
            Some(&slot) => slot,
            None => self.client(replies[0].req.session, self.now),
        };
        let client = self.clients[slot].as_mut().expect("a session's client is known");
        if client.banned {
            return;
        }
        let stream = &mut client.stream;
        // Answers that were made before it said that it speculates have to wait, and all behind them.
        client.at_once |= client.speculates && stream.open_len() == 0 && !stream.holds();
        if client.at_once {
            self.counters.frames_out += stream.headed(&self.head, self.pressed);
        }
        for reply in replies {
            let (kind, bytes) = match &reply.answer {
                Answer::Reply(bytes) => (0u8, bytes),
                Answer::Refuse(bytes) => (1, bytes),
                Answer::Redirect(instance) => (2, &Bytes::copy_from_slice(&instance.to_le_bytes())),
            };
            let rest = u64::from(reply.request) | u64::from(kind) << 16 | u64::from(bytes.len() as u32) << 24;
            let words = (u128::from(reply.req.number) | u128::from(rest) << 64).to_le_bytes();
            let head = &words[..15];
            let tag = usize::from(reply.request);
            client.waits |= kind == 2 || !self.config.early_answers.get(tag).is_some_and(|early| *early);
            if stream.has_room(head.len() + bytes.len(), soft) {
                let payload = stream.payload(Kind::Replies);
                payload.extend_from_slice(head);
                bytes.append_to(payload);
                continue;
            }
            self.counters.frames_out += stream.put(Kind::Replies, head, soft, self.pressed);
            self.counters.frames_out += stream.go_on(Kind::Replies, bytes, soft, self.pressed);
        }
        self.counters.replies_out += replies.len() as u64;
        self.client_dirty(slot);
    }

    /// Ends a client's session, since a tick has left out answers to it. It then knows that it does not know.
    #[cold]
    fn ban(&mut self, session: u64) {
        tracing::warn!(
            node = %self.name(),
            "dropped a client that asked for more responses at once than the node can buffer: the client \
             should keep fewer requests in flight"
        );
        let slot = self.client(session, self.now);
        let client = self.clients[slot].as_mut().expect("a session's client is known");
        client.banned = true;
        if let Some(link) = client.link {
            self.close(link, self.now);
        }
    }

    /// Notes that a client's connection has something to write.
    pub(super) fn client_dirty(&mut self, slot: usize) {
        let client = self.clients[slot].as_mut().expect("a link's client is known");
        if !client.dirty {
            client.dirty = true;
            self.dirty_clients.push(slot);
        }
    }

    /// Ends a round: closes its frames, logs its record, releases what is stable, and writes.
    pub(super) fn give(&mut self, now: Duration) -> Result<(), Exit<O::Error>> {
        self.log_round(now)?;
        if self.speculation.is_some() {
            self.pass_on_logs(now);
        }
        let before = self.pressed;
        self.pressed = self.under_pressure(now);
        if self.pressed {
            self.counters.pressed_rounds += 1;
        }
        if before != self.pressed {
            self.tell_pressure();
        }
        // A write costs more than the tick, and later ones wait for it. So the smaller group goes first, and works meanwhile.
        if self.dirty_clients.len() < self.dirty_peers.len() {
            self.write_to_clients(now);
        }
        let mut dirty = std::mem::take(&mut self.dirty_peers);
        for &peer in &dirty {
            if let Some(link) = self.peers[peer as usize].link {
                self.flush(link, now);
            }
        }
        dirty.clear();
        self.dirty_peers = dirty;
        self.write_to_clients(now);
        Ok(())
    }

    #[inline]
    fn write_to_clients(&mut self, now: Duration) {
        if self.dirty_clients.is_empty() {
            return;
        }
        let mut dirty = std::mem::take(&mut self.dirty_clients);
        for &slot in &dirty {
            let Some(client) = &mut self.clients[slot] else { continue };
            client.dirty = false;
            if let Some(link) = client.link {
                self.flush(link, now);
            }
        }
        dirty.clear();
        self.dirty_clients = dirty;
    }

    /// Where nodes speculate: tells and asks how far logs are stable.
    #[inline(never)]
    fn pass_on_logs(&mut self, now: Duration) {
        self.settle_cuts(now);
        self.tell_ends(now);
        self.tell_stable();
        self.answer_barriers();
        self.settle(now);
    }

    fn log_round(&mut self, now: Duration) -> Result<(), Exit<O::Error>> {
        if !self.dirty_peers.is_empty() || !self.dirty_clients.is_empty() {
            self.quiet_since = now;
        }
        let peers = self.dirty_peers.iter().map(|&peer| &self.peers[peer as usize].stream);
        let clients =
            self.dirty_clients.iter().filter_map(|&slot| Some(&self.clients[slot].as_ref()?.stream));
        let leaves = !self.events.ends.is_empty()
            || !self.calls.ends.is_empty()
            || peers.chain(clients).any(|stream| stream.open_len() > 0);
        let changes = !self.record.is_empty() || leaves && self.outside.contested();
        let notes = self.speculation.as_ref().is_some_and(|speculation| speculation.writes());
        if changes || notes {
            if let Some(speculation) = &mut self.speculation {
                speculation.note(&mut self.record, self.appended + 1, &self.config.names);
            }
            self.counters.log_records += 1;
            self.counters.log_bytes += self.record.len() as u64;
            self.appended = self.outside.append(&mut self.record);
            empty(&mut self.record);
            if changes {
                self.changed = self.appended;
            }
        }
        self.call_early();
        // Only now is it known on which record they rest.
        self.close_frames();
        self.answer_early();
        let on_disk = self.outside.stable().map_err(Exit::Outside)?;
        let stable = self.counts(on_disk);
        if stable > self.stable {
            (self.stable, self.stable_at) = (stable, now);
        }
        self.speculate();
        let nothing = Points::default();
        let on = self.speculation.as_ref().map_or(&nothing, |speculation| &speculation.on);
        if self.held.is_empty() && self.changed <= stable && on.is_empty() {
            // Nothing waits.
            for &peer in &self.dirty_peers {
                self.peers[peer as usize].stream.release_all();
            }
            for &slot in &self.dirty_clients {
                if let Some(client) = &mut self.clients[slot] {
                    client.stream.release_all();
                    client.waits = false;
                }
            }
            self.spans.drain(..).for_each(|span| self.outside.traced(&span));
            return self.tell_round();
        }
        self.hold(on.clone(), now);
        self.release()
    }

    /// Lets the round's outputs wait for its record, and for these of other nodes.
    #[inline(never)]
    fn hold(&mut self, on: Points, now: Duration) {
        let (peers, clients) = (&self.peers, &self.clients);
        // An acknowledgement makes a peer dirty, too, and waits for nothing.
        let outside = self.dirty_peers.iter().filter(|&&peer| peers[peer as usize].stream.holds());
        let held_back = |client: &&super::Client| !client.at_once && client.stream.holds();
        let held = Held {
            round: self.counters.rounds,
            at: now,
            record: self.changed,
            on,
            peers: outside.map(|&p| (p, peers[p as usize].stream.mark())).collect(),
            clients: self
                .dirty_clients
                .iter()
                .filter_map(|&c| Some((c, clients[c].as_ref().filter(held_back)?.stream.mark())))
                .collect(),
            events: std::mem::take(&mut self.events),
            calls: std::mem::take(&mut self.calls),
            spans: std::mem::take(&mut self.spans),
        };
        let leaves = [&held.events, &held.calls].iter().any(|batch| !batch.ends.is_empty());
        if !held.peers.is_empty() || !held.clients.is_empty() || leaves || !held.spans.is_empty() {
            // A disk works when something waits for it: records that nothing waits for lie in the sync of a later one.
            match self.speculation {
                Some(_) => self.wait_for(held.record, &held.on),
                None => self.outside.sync(),
            }
            self.held.push_back(held);
        }
    }

    /// Begins the calls that need not wait for the disk: a crash that loses what they rest on ends them, too. Where nodes speculate, a
    /// node may lose that without a crash, so their answers rest on the same.
    fn call_early(&mut self) {
        if self.calls.ends.is_empty() || self.config.early.is_empty() {
            return;
        }
        let calls = std::mem::take(&mut self.calls);
        let (mut early, mut start) = (Batch::default(), 0);
        for &end in &calls.ends {
            let row = &calls.bytes[start..end as usize];
            start = end as usize;
            let tag = Reader::new(row).varint().expect("a call's row begins with its tag");
            let batch = match self.config.early.iter().any(|early| u64::from(*early) == tag) {
                true => &mut early,
                false => &mut self.calls,
            };
            batch.bytes.extend_from_slice(row);
            batch.ends.push(batch.bytes.len() as u32);
        }
        if !early.ends.is_empty() {
            let first = self.calls_begun;
            self.call(&early);
            if let Some(speculation) = &mut self.speculation {
                let rests = Some((self.counters.rounds, speculation.on.clone()));
                speculation.early.extend((first..self.calls_begun).map(|call| (call, rests.clone())));
            }
        }
    }

    /// Lets answers leave that need not wait for the disk, unless others to the same client do. Where another start of the node may have
    /// taken its place, all wait.
    fn answer_early(&mut self) {
        if self.speculation.is_some() || self.outside.contested() {
            return;
        }
        for &slot in &self.dirty_clients {
            if let Some(client) = self.clients[slot].as_mut().filter(|client| !client.waits) {
                client.stream.release_all();
            }
        }
    }

    fn call(&mut self, calls: &Batch) {
        self.calls_begun += calls.ends.len() as u64;
        self.outside.call(calls);
    }

    /// Closes the round's frames.
    pub(super) fn close_frames(&mut self) {
        for &peer in &self.dirty_peers {
            let stream = &mut self.peers[peer as usize].stream;
            if stream.open_len() > 0 {
                if self.speculation.as_ref().is_some_and(|speculation| speculation.with(peer)) {
                    stream.rests_on(self.changed);
                }
                stream.stable = if self.speculation.is_some() { self.stable } else { self.appended };
                stream.close(self.pressed);
                self.counters.frames_out += 1;
            }
        }
        for &slot in &self.dirty_clients {
            let Some(client) = &mut self.clients[slot] else { continue };
            if client.stream.open_len() > 0 {
                if client.at_once {
                    client.stream.rests_on(self.changed);
                }
                client.stream.close(self.pressed);
                self.counters.frames_out += 1;
            }
        }
    }

    fn tell_round(&mut self) -> Result<(), Exit<O::Error>> {
        if !self.events.ends.is_empty() {
            self.outside.tell(&self.events).map_err(Exit::Outside)?;
            self.events.bytes.clear();
            self.events.ends.clear();
        }
        if !self.calls.ends.is_empty() {
            let mut calls = std::mem::take(&mut self.calls);
            self.call(&calls);
            calls.bytes.clear();
            calls.ends.clear();
            self.calls = calls;
        }
        Ok(())
    }

    /// Lets everything leave that waits for records that are stable.
    #[inline(never)]
    fn release(&mut self) -> Result<(), Exit<O::Error>> {
        while let Some(held) = self.held.front()
            && held.record <= self.stable
            && self.speculation.as_ref().is_none_or(|speculation| speculation.certain(&held.on))
        {
            let held = self.held.pop_front().expect("there is a front");
            if !held.events.ends.is_empty() {
                self.outside.tell(&held.events).map_err(Exit::Outside)?;
            }
            held.spans.iter().for_each(|span| self.outside.traced(span));
            if !held.calls.ends.is_empty() {
                self.call(&held.calls);
            }
            for (peer, mark) in held.peers {
                self.peers[peer as usize].stream.release(mark);
                self.dirty_peers.push(peer);
            }
            for (slot, mark) in held.clients {
                let Some(client) = &mut self.clients[slot] else { continue };
                client.stream.release(mark);
                client.waits = client.stream.holds();
                self.client_dirty(slot);
            }
        }
        self.dirty_peers.sort_unstable();
        self.dirty_peers.dedup();
        Ok(())
    }

    /// Takes a snapshot if the log has grown enough. What records tell the application must have been told before they may
    /// be forgotten: where that is so at hardly any time, nothing is read until it is. A node that stands still may not have had the
    /// tick that tells what it has recovered.
    pub(super) fn snapshot_if_due(&mut self) {
        if self.speculation.is_some() {
            return self.advance();
        }
        if self.outside.forgets() || !self.outside.wants_snapshot(self.node.coming_bytes()) {
            return;
        }
        let untold = |events: &Batch| !events.ends.is_empty();
        self.telling = untold(&self.events) || self.held.iter().any(|held| untold(&held.events));
        if !self.telling && !self.stands_still() {
            self.outside.snapshot(&*self.node, self.appended);
            self.counters.snapshots += 1;
        }
    }

    /// Whether a connected node is slow, or the disk is. Nodes out of reach do not hold the others up, nor does whoever
    /// makes no progress, or does not catch up for all of it: waiting would not help.
    fn under_pressure(&mut self, now: Duration) -> bool {
        let limit = self.config.limits.pressure_bytes;
        // Once pressed, the queues must fall to half before it ends.
        let limit = if self.pressed { limit / 2 } else { limit };
        let (mut longest, mut slow) = (0, false);
        for number in 0..self.peers.len() {
            let peer = &mut self.peers[number];
            if peer.link.is_none() {
                continue;
            }
            longest = longest.max(peer.stream.queued());
            let much = peer.lacks_more_than(limit);
            if !much {
                (peer.moved_at, peer.little_at) = (now, now);
            }
            let since = peer.waited_since.take();
            if (much || peer.pressed) && self.connection(number as u32).is_some() {
                slow |= self.bears_with(number, since, now) && much;
            }
        }
        self.counters.queued_peak = self.counters.queued_peak.max(longest as u64);
        let unstable = self.outside.unstable_bytes();
        if unstable == 0 {
            self.stable_at = now;
        }
        if unstable <= limit {
            self.little_at = now;
        }
        // So is a node that cannot forget what it took, since another one's log is behind.
        self.behind = unstable > limit || self.is_full();
        slow || self.behind && waiting_helps(now, self.stable_at, self.little_at)
    }

    /// Whether a node that is slow, or says that it is pressed, is waited for. That counts against it if others can do without it.
    #[cold]
    fn bears_with(&mut self, number: usize, since: Option<Duration>, now: Duration) -> bool {
        let (spare, passed_over) = (self.is_spare(number), self.is_passed_over(number, now));
        let votes = self.config.votes[usize::from(self.config.roles[number])];
        let peer = &mut self.peers[number];
        if passed_over || !votes && peer.has_lagged(now) || !waiting_helps(now, peer.moved_at, peer.little_at)
        {
            return false;
        }
        if spare {
            // A pause of this node is no fault of that one.
            let waited = since.map_or(Duration::ZERO, |since| now.saturating_sub(since).min(PATIENCE));
            (peer.owes_until, peer.waited_since) = (peer.owes_until.max(now) + SPARED * waited, Some(now));
            if peer.owes_until > now + SPARED * PATIENCE {
                peer.lagged_at = Some(now);
                let (node, peer) = (self.name(), self.peer_name(number as u32));
                tracing::warn!(%node, %peer, "a peer's backpressure has delayed requests, and is ignored for the next minute: the \
                     peer is slow, or waits for a slow node");
            }
        }
        true
    }

    /// Whether a node has been slow lately, and others can do without it.
    pub(super) fn is_passed_over(&self, number: usize, now: Duration) -> bool {
        self.peers[number].has_lagged(now) && self.is_spare(number)
    }

    /// Whether a node votes, and most of its role keep up.
    fn is_spare(&self, number: usize) -> bool {
        let super::Config { roles, votes, me, limits, .. } = &self.config;
        let all =
            (0..roles.len()).filter(|&other| roles[other] == roles[number] && !self.peers[other].absent);
        let keeps_up = |&other: &usize| {
            let peer = &self.peers[other];
            let well = self.connection(other as u32).is_some()
                && !peer.pressed
                && !peer.lacks_more_than(limits.pressure_bytes / 2);
            other != number && (well || other == *me as usize)
        };
        votes[usize::from(roles[number])] && 2 * all.clone().filter(keeps_up).count() > all.count()
    }

    /// Whether it keeps as much as it may of what is not certain.
    pub fn is_full(&self) -> bool {
        let waiting = |peer: &super::Peer| peer.stream.queued() - peer.stream.due();
        self.speculation.as_ref().is_some_and(|speculation| {
            speculation.journal.len() + self.peers.iter().map(waiting).sum::<usize>()
                > self.config.limits.queue_bytes
        })
    }

    #[cold]
    fn tell_pressure(&mut self) {
        for peer in 0..self.peers.len() {
            let state = &mut self.peers[peer];
            let Some(number) = state.link else { continue };
            let Some(link) = &mut self.links[number] else { continue };
            if matches!(link.with, With::Node(_)) {
                let beat = state.stream.beat(self.pressed);
                link.conn.push(beat, &[]);
                self.dirty_peers.push(peer as u32);
            }
        }
    }

    /// Writes what a link's connection and stream have; closes it if that fails.
    pub(super) fn flush(&mut self, number: usize, now: Duration) {
        let Some(mut link) = self.links.get_mut(number).and_then(Option::take) else { return };
        match self.flush_link(&mut link, now) {
            Ok(()) => self.links[number] = Some(link),
            Err(_) => self.closed(number, *link, now),
        }
    }

    /// The same for a link that is out of the table, which stays open.
    pub(super) fn flush_link(&mut self, link: &mut Link<O::Sock>, now: Duration) -> io::Result<()> {
        // Nobody may come to rest on a life that the arbiter has not heard of: it could not cut that off. Nor on a folder that may be refused.
        let unheard = self.speculation.as_ref().filter(|speculation| speculation.is_unheard());
        let stream = match link.with {
            With::Node(peer) if unheard.is_some_and(|speculation| speculation.with(peer)) => None,
            With::Node(peer) => Some(&mut self.peers[peer as usize].stream),
            With::Client(slot) => {
                let client = self.clients[slot].as_mut();
                client
                    .filter(|client| unheard.is_none() || !client.speculates)
                    .map(|client| &mut client.stream)
            }
            _ => None,
        };
        self.counters.writes += 1;
        link.conn.flush(stream, now)
    }
}
