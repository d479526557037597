//! A node's connections together with its sessions: what the other components need in order to send.

use super::clients::Clients;
use super::conn::Sock;
use super::links::Links;
use super::peers::Peers;
use crate::link::frame::{Header, Kind};
use std::time::Duration;

pub(super) struct Network<S> {
    pub links: Links<S>,
    pub peers: Peers,
    pub clients: Clients,
}

impl<S: Sock> Network<S> {
    /// Queues a control frame for a peer, outside its stream. Returns whether the peer is connected.
    pub fn notify(&mut self, peer: u32, kind: Kind, payload: &[u8]) -> bool {
        let Some(link) = self.links.connection_mut(peer) else { return false };
        link.conn.push(Header::side(kind), payload);
        self.peers.mark_dirty(peer);
        true
    }

    /// When something last arrived from a peer.
    pub(crate) fn heard_at(&self, peer: u32) -> Duration {
        let earlier = self.peers.get(peer).map_or(Duration::ZERO, |peer| peer.heard_at);
        self.links.connection(peer).map_or(earlier, |link| link.conn.last_heard)
    }

    /// Whether every open connection has taken all released output.
    pub(crate) fn is_flushed(&self) -> bool {
        let unwritten = |peer| self.links.route(peer).is_some() && self.peers[peer].stream.unwritten() > 0;
        !self.peers.numbers().any(unwritten)
            && self.clients.iter().all(|client| client.link.is_none() || client.stream.unwritten() == 0)
            && self.links.iter().all(|link| !link.conn.blocked)
    }
}
