//! Connections between nodes on workers: production [`Channel`]s, multiplexed over one link for each pair of workers.

use super::event_loop::World;
use super::net::Sock;
use anabranch_core::link::mux::{Channel, Event, Mux};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::rc::Rc;
use std::time::Duration;

/// What nodes have written to channels, for the trace: sender, receiver and bytes.
pub(super) type Writes = Rc<RefCell<Vec<(u32, u32, Vec<u8>)>>>;

/// A node's end of a channel.
#[derive(Debug)]
pub(super) struct ChannelEnd {
    pub channel: Channel,
    node: u32,
    peer: u32,
    writes: Writes,
}

impl ChannelEnd {
    pub fn write(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
        let count = anabranch_core::host::Sock::write(&mut self.channel, from)?;
        let mut bytes = Vec::with_capacity(count);
        from.iter().for_each(|slice| bytes.extend_from_slice(slice));
        bytes.truncate(count);
        self.writes.borrow_mut().push((self.node, self.peer, bytes));
        Ok(count)
    }
}

/// A shared connection. Its arrays are indexed like the directions of its link, by the sending side.
pub(super) struct Shared {
    ends: [Mux; 2],
    /// The nodes whose new channels have not arrived yet, in order.
    diallers: [VecDeque<u32>; 2],
    /// A broken connection is kept until its nodes have read to the end of their channels.
    pub is_broken: bool,
}

impl World<'_> {
    /// Opens the channel that `node` has dialled with socket `number`.
    pub(super) fn open_channel(&mut self, link: u32, node: u32, peer: u32, number: usize) {
        let side = self.side_towards(node, peer);
        let link = &mut self.links[link as usize];
        if !link.is_up() {
            let ends = [Mux::new(side == 0, None), Mux::new(side == 1, None)];
            link.shared.push(Shared { ends, diallers: Default::default(), is_broken: false });
        }
        let shared = link.shared.last_mut().expect("the link is up");
        shared.diallers[side].push_back(node);
        let channel = shared.ends[side].open(peer, (node, number));
        let sock = self.homes[node as usize].running.as_mut().and_then(|running| running.socket(number));
        let end = ChannelEnd { channel, node, peer, writes: self.channel_writes.clone() };
        *sock.expect("it was just made") = Sock::of_channel(end);
    }

    /// The links of a node's worker with all workers, itself included.
    pub(super) fn shared_links(&self, node: u32) -> Vec<u32> {
        let (own, workers) =
            (self.worker(node), (0..self.nodes()).filter(|&other| self.worker(other) == other));
        workers.filter_map(|other| self.link_of(own, other)).collect()
    }

    /// Puts the output of a node's worker on the network. Returns whether any node had written to a channel.
    pub(super) fn carry_channels(&mut self, node: u32) -> bool {
        if self.plan.workers == 0 {
            return false;
        }
        let wrote = self.trace_channels();
        self.shared_links(node).into_iter().for_each(|link| self.pump(link));
        wrote
    }

    /// Adds the writes to channels to the run's hash and trace. Returns whether there were any.
    pub(super) fn trace_channels(&mut self) -> bool {
        let writes = self.channel_writes.take();
        for (from, to, bytes) in &writes {
            self.fold(bytes.len() as u64 ^ u64::from(*from) << 32 ^ u64::from(*to) << 40);
            self.trace_written(*from, *to, bytes);
        }
        !writes.is_empty()
    }

    /// Delivers bytes that `side` of a link has sent.
    pub(super) fn receive_shared(&mut self, link: u32, side: usize, bytes: &[u8]) {
        let Some(shared) = self.links[link as usize].shared.last() else { return };
        if let Err(error) = shared.ends[1 - side].receive(bytes) {
            self.violation("wire", format!("a shared connection is malformed: {error}"));
        }
    }

    /// Ends all channels of a link.
    pub(super) fn break_shared(&mut self, link: u32) {
        let last = self.links[link as usize].shared.last_mut();
        let Some(shared) = last.filter(|shared| !shared.is_broken) else { return };
        shared.is_broken = true;
        self.outcome.workers.broken_connections +=
            u64::from(shared.ends.iter().all(|end| end.channels() > 0));
        shared.ends.iter().for_each(Mux::close);
        self.pump(link);
    }

    /// Passes the events of a link's channels to their nodes, and sends the output of both ends.
    pub(super) fn pump(&mut self, link: u32) {
        let mut all = std::mem::take(&mut self.links[link as usize].shared);
        for shared in &mut all {
            for side in 0..2 {
                loop {
                    let mut events = Vec::new();
                    shared.ends[side].events(&mut events);
                    events
                        .into_iter()
                        .for_each(|event| self.on_channel(event, &mut shared.diallers[1 - side]));
                    if shared.is_broken || !self.send_shared(link, side, &shared.ends[side]) {
                        break;
                    }
                }
            }
        }
        all.retain(|shared| !shared.is_broken || shared.ends.iter().any(|end| end.channels() > 0));
        self.links[link as usize].shared = all;
        self.trace_channels();
    }

    /// Sends a packet, which may end anywhere in a frame. Returns whether there was any output.
    fn send_shared(&mut self, link: u32, side: usize, end: &Mux) -> bool {
        let rng = &mut self.homes[self.links[link as usize].directions[side].from as usize].rng;
        let (may_split, mut packet) = (self.plan.vary.batches, Vec::new());
        let Ok(_) = end.send(|bytes| {
            let count = if may_split && rng.percent(15) { rng.within(1, bytes.len()) } else { bytes.len() };
            packet.extend_from_slice(&bytes[..count]);
            Ok::<_, Infallible>(count)
        });
        let has_output = !packet.is_empty();
        if has_output {
            self.put_shared(link, side, packet);
        }
        has_output
    }

    fn on_channel(&mut self, event: Event, diallers: &mut VecDeque<u32>) {
        let now = Duration::from_micros(self.now_us);
        match event {
            Event::Opened(node, channel) => {
                let peer = diallers.pop_front().expect("a node has opened the channel");
                // Dropping the channel refuses it.
                let Some(running) = &mut self.homes[node as usize].running else { return };
                let end = ChannelEnd { channel, node, peer, writes: self.channel_writes.clone() };
                let accepted = running.accept(now, |_, number| {
                    end.channel.accept((node, number));
                    Ok(Sock::of_channel(end))
                });
                // The channel's own event would only come with the link's next packet.
                running.ready(accepted.expect("there is a socket"), true, now);
                self.wake(node);
            }
            Event::Ready((node, number)) => {
                let Some(running) = &mut self.homes[node as usize].running else { return };
                running.ready(number, true, now);
                self.wake(node);
            }
        }
    }
}
