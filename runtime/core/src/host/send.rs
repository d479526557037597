//! The last step of a round: moving the outputs of ticks into streams, and writing once to each destination.

use super::backpressure::Cluster;
use super::links::{Link, With};
use super::{Environment, Exit, Host};
use crate::code::Nodes;
use crate::data::Bytes;
use crate::link::frame::{Cause, Kind, Tail};
use crate::link::points::Points;
use crate::node::{Answer, Batch, Reply};
use std::io;
use std::time::Duration;

/// A frame is closed when it has grown to this length, even if the limit is higher.
const FRAME_SOFT: usize = 1 << 20;

impl<O: Environment> Host<O> {
    /// Moves a tick's outputs into the open frames and the round's WAL record.
    pub(super) fn collect(&mut self) {
        let soft =
            FRAME_SOFT.min(self.config.limits.frame_bytes) - self.tracer.cause().map_or(0, |_| Cause::LEN);
        for i in 0..self.out.dirty.len() {
            let to = self.out.dirty[i].0;
            let mut batch = std::mem::take(&mut self.out.batches[to as usize]);
            if self.address(to, &batch.bytes, batch.ends.len()) {
                let stream = &mut self.net.peers[to].stream;
                if stream.has_room(batch.bytes.len(), soft) {
                    stream.payload(Kind::Messages).extend_from_slice(&batch.bytes);
                } else {
                    let (mut start, pressed) = (0, self.backpressure.has_backpressure());
                    for &end in &batch.ends {
                        let message = &batch.bytes[start..end as usize];
                        start = end as usize;
                        self.counters.frames_out += stream.put(Kind::Messages, message, soft, pressed);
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

        self.durability.collect(&mut self.out, &self.outside);
    }

    /// Counts messages to a node, and queues them if that is this node. Otherwise prepares the peer's stream, and
    /// returns true.
    #[inline(always)]
    fn address(&mut self, to: u32, messages: &[u8], count: usize) -> bool {
        if to == self.config.me {
            self.counters.messages_self += count as u64;
            self.steps.own_count += count as u64;
            self.steps.own.extend_from_slice(messages);
            return false;
        }
        self.counters.messages_out += count as u64;
        // A node of another shard is never connected.
        let Some(peer) = self.net.peers.get(to) else { return false };
        if peer.stream.open_len() == 0 {
            self.net.peers.mark_dirty(to);
        }
        let (stream, pressed) = (&mut self.net.peers[to].stream, self.backpressure.has_backpressure());
        if let Some(speculation) = self.speculation.as_mut().filter(|speculation| speculation.with(to)) {
            speculation.ahead.sends(messages);
            self.counters.frames_out += stream.headed(&self.steps.head, pressed);
        } else {
            self.counters.frames_out += stream.caused_by(self.tracer.cause(), pressed);
        }
        true
    }

    /// Puts one run of messages into the streams of several nodes, without copying it.
    #[cold]
    fn share(&mut self, to: Nodes, run: Batch, soft: usize) {
        // A payload is as many whole messages as a frame holds, or one message that takes several frames.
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
                let (stream, pressed) =
                    (&mut self.net.peers[to].stream, self.backpressure.has_backpressure());
                for pieces in &payloads {
                    self.counters.frames_out += stream.put_shared(Kind::Messages, pieces, soft, pressed);
                }
            }
        }
    }

    /// Moves the responses to one client into its open frame.
    fn reply(&mut self, replies: &[Reply], soft: usize) {
        // The responses wait for a client that has not connected yet, or reconnects.
        let slot = self.net.clients.open(replies[0].req.session, self.clock.now());
        let (client, pressed) = (&mut self.net.clients[slot], self.backpressure.has_backpressure());
        if client.banned {
            return;
        }
        let stream = &mut client.stream;
        client.timing.respond(replies, stream.end());
        // Responses from before the client asked for speculation must wait, and so must all that follow them.
        client.at_once |= client.speculates && stream.open_len() == 0 && !stream.holds();
        if client.at_once {
            self.counters.frames_out += stream.headed(&self.steps.head, pressed);
        }
        for reply in replies {
            let kind = reply.answer.kind();
            let bytes = match &reply.answer {
                Answer::Reply(bytes) | Answer::Refuse(bytes) => bytes,
                Answer::Redirect(instance) => &Bytes::copy_from_slice(&instance.to_le_bytes()),
            };
            let rest = u64::from(reply.request) | u64::from(kind) << 16 | u64::from(bytes.len() as u32) << 24;
            let words = (u128::from(reply.req.number) | u128::from(rest) << 64).to_le_bytes();
            let head = &words[..15];
            let tag = usize::from(reply.request);
            client.waits |= kind == 2 || !self.config.early_answers.get(tag).is_some_and(|early| *early);
            if stream.has_room(head.len() + bytes.len(), soft) {
                let payload = stream.payload(Kind::Replies);
                // Whole words are written, since a load that spans two recent stores would stall.
                payload.extend_from_slice(&words);
                payload.pop();
                bytes.append_to(payload);
                continue;
            }
            self.counters.frames_out += stream.put(Kind::Replies, head, soft, pressed);
            self.counters.frames_out += stream.continue_message(Kind::Replies, bytes, soft, pressed);
        }
        self.counters.replies_out += replies.len() as u64;
        self.net.clients.mark_dirty(slot);
    }

    /// Ends the session of a client whose responses a tick has omitted. Its requests then end as *unknown*.
    #[cold]
    fn ban(&mut self, session: u64) {
        tracing::warn!(
            node = %self.config.name(),
            "dropped a client that asked for more responses at once than the node can buffer: the client \
             should keep fewer requests in flight"
        );
        let slot = self.net.clients.open(session, self.clock.now());
        self.net.clients[slot].banned = true;
        if let Some(link) = self.net.clients[slot].link {
            self.close(link, self.clock.now());
        }
    }

    /// Ends a round: appends its record, closes its frames, releases what is durable, and writes.
    pub(super) fn send(&mut self, now: Duration) -> Result<(), Exit<O::Error>> {
        if let Some(shutdown) = &mut self.shutdown
            && (!self.net.peers.dirty().is_empty() || self.net.clients.dirty_len() > 0)
        {
            shutdown.last_output = now;
        }
        self.commit(now).map_err(Exit::Outside)?;
        if self.net.clients.dirty_len() > 0 {
            self.count_released();
        }
        if self.speculation.is_some() {
            self.exchange_positions(now);
        }
        self.update_backpressure(now);
        // A write costs more than the tick, and delays later writes. So the smaller group goes first, and works
        // meanwhile.
        if self.net.clients.dirty_len() < self.net.peers.dirty().len() {
            self.write_to_clients(now);
        }
        for index in 0..self.net.peers.dirty().len() {
            if let Some(link) = self.net.links.route(self.net.peers.dirty()[index]) {
                self.flush(link, now);
            }
        }
        self.net.peers.clear_dirty();
        self.write_to_clients(now);
        Ok(())
    }

    /// Counts the responses that the round has released. The clock is read at most once.
    fn count_released(&mut self) {
        let mut now = None;
        self.net.clients.each_dirty(|client| {
            let released = client.stream.released();
            if client.timing.has_released(released) {
                let now = *now.get_or_insert_with(|| self.outside.clock().as_micros() as u64);
                self.latencies.release(&mut client.timing, released, now);
            }
        });
    }

    #[inline]
    fn write_to_clients(&mut self, now: Duration) {
        for index in 0..self.net.clients.dirty_len() {
            if let Some(link) = self.net.clients.clean(index) {
                self.flush(link, now);
            }
        }
        self.net.clients.clear_dirty();
    }

    /// Appends the round's record, and releases or holds its outputs.
    fn commit(&mut self, now: Duration) -> Result<(), O::Error> {
        self.durability.append(
            &self.net,
            &mut self.outside,
            self.speculation.as_deref_mut(),
            &mut self.counters,
        );
        let early_calls = self.durability.start_early_calls(&self.config, &mut self.outside);
        // Only now is the record known that the frames depend on.
        self.close_frames();
        // `early` responses leave now, unless they follow one that waits, or another incarnation may have taken over.
        if self.speculation.is_none() && !self.outside.contested() {
            self.net.clients.each_dirty(|client| {
                if !client.waits {
                    client.stream.release_all();
                }
            });
        }
        let mut durable = self.outside.durable()?;
        if let Some(speculation) = &mut self.speculation {
            durable = speculation.acknowledged(durable, &mut self.net);
            speculation.end_round(self.counters.rounds, early_calls, &self.durability, &mut self.net);
        }
        if self.durability.advance(durable) {
            self.backpressure.disk_advanced(now);
        }
        if self.durability.is_caught_up() && self.speculation.as_ref().is_none_or(|s| s.on.is_empty()) {
            return self.durability.release_round(self.tracer.take_spans(), &mut self.net, &mut self.outside);
        }
        self.hold(now)
    }

    #[inline(never)]
    fn hold(&mut self, now: Duration) -> Result<(), O::Error> {
        let on = self.speculation.as_ref().map_or(Points::default(), |speculation| speculation.on.clone());
        // An fsync starts only when something waits for it. Other records are included in a later one.
        if self.durability.hold(self.counters.rounds, on, self.tracer.take_spans(), &self.net, now) {
            match &mut self.speculation {
                Some(speculation) => speculation.wait_for_state(self.durability.changed(), &mut self.net),
                None => self.outside.sync(),
            }
        }
        let is_certain =
            |on: &Points| self.speculation.as_ref().is_none_or(|speculation| speculation.certain(on));
        self.durability.release_held(is_certain, &mut self.net, &mut self.outside)
    }

    pub(super) fn close_frames(&mut self) {
        let (pressed, changed) = (self.backpressure.has_backpressure(), self.durability.changed());
        let position =
            if self.speculation.is_some() { self.durability.durable() } else { self.durability.appended() };
        self.net.peers.each_dirty(|peer, stream| {
            if stream.open_len() > 0 {
                if self.speculation.as_ref().is_some_and(|speculation| speculation.with(peer)) {
                    stream.depends_on(changed);
                }
                stream.durable = position;
                stream.close(pressed);
                self.counters.frames_out += 1;
            }
        });
        self.net.clients.each_dirty(|client| {
            if client.stream.open_len() > 0 {
                if client.at_once {
                    client.stream.depends_on(changed);
                }
                client.stream.close(pressed);
                self.counters.frames_out += 1;
            }
        });
    }

    /// Under speculation: announces this node's durable position, and asks for those of other nodes.
    #[inline(never)]
    fn exchange_positions(&mut self, now: Duration) {
        let Some(speculation) = &mut self.speculation else { return };
        let durable = self.durability.durable();
        self.counters.cut_off += speculation.apply_cuts(durable, now);
        speculation.announce_ends(durable, &self.members, &self.clock, &mut self.net);
        speculation.announce_durable(durable, &mut self.net);
        speculation.answer_barriers(durable, &mut self.net);
        speculation.settle(self.durability.appended(), now, &mut self.net, &mut self.outside);
    }

    fn update_backpressure(&mut self, now: Duration) {
        let (before, unsynced, full) =
            (self.has_backpressure(), self.outside.unsynced_bytes(), self.is_full());
        let cluster = Cluster { config: &self.config, net: &self.net, members: &self.members };
        let longest = self.backpressure.update(&cluster, unsynced, full, now);
        self.counters.queued_peak = self.counters.queued_peak.max(longest as u64);
        self.counters.pressed_rounds += u64::from(self.has_backpressure());
        if before != self.has_backpressure() {
            self.announce_backpressure();
        }
    }

    #[cold]
    fn announce_backpressure(&mut self) {
        for peer in self.net.peers.numbers() {
            if let Some(link) = self.net.links.connection_mut(peer) {
                link.conn.push(self.net.peers[peer].stream.beat(self.backpressure.has_backpressure()), &[]);
                self.net.peers.mark_dirty(peer);
            }
        }
    }

    /// Writes the released output of a connection, and closes the connection if that fails.
    pub(super) fn flush(&mut self, number: usize, now: Duration) {
        let Some(mut link) = self.net.links.take(number) else { return };
        match self.flush_link(&mut link, now) {
            Ok(()) => self.net.links.put_back(link),
            Err(_) => self.closed(*link, now),
        }
    }

    /// Writes the released output of a connection that is checked out.
    pub(super) fn flush_link(&mut self, link: &mut Link<O::Sock>, now: Duration) -> io::Result<()> {
        // Nothing may come to depend on an incarnation that the fencing coordinator does not know and so could not
        // fence, or on a data directory that peers may still refuse.
        let unheard = self.speculation.as_ref().filter(|speculation| speculation.is_unheard());
        let stream = match link.with() {
            With::Node(peer) if unheard.is_some_and(|speculation| speculation.with(peer)) => None,
            With::Node(peer) => Some(&mut self.net.peers[peer].stream),
            With::Client(slot) => {
                let client = self.net.clients.get_mut(slot);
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
