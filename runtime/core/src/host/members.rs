//! Nodes that come, leave and move while the others serve.
//!
//! Somebody decides ([`Host::change`]); from there the [directory](crate::session::directory) goes to everybody. What is
//! sent to an empty seat is dropped: to the protocol there is a node that is down.
//!
//! **Nothing that is sent to a live node is dropped.** A newcomer is live to others from the moment at which one of them lets it
//! in. Whoever does has told everybody before whom it is connected to, and tells the others as they connect, each time before any
//! message. So no message that comes of the newcomer overtakes the word that it is there. A node that starts with an
//! old deployment file drops nothing until it has heard from others who there is. One way remains: a client that was answered because of
//! the newcomer may ask a node that has not read the word yet, and what that one sends at once may be dropped.

use super::{Exit, Host, Link, Outside, PATIENCE, With};
use crate::session::Fate;
use crate::session::directory::Directory;
use crate::session::frame::{Header, Kind};
use crate::session::hello::Refusal;
use std::net::SocketAddr;
use std::time::Duration;

/// Who supersedes a node whose seat was changed.
pub const DEPLOYMENT: &str = "the deployment";

impl<O: Outside> Host<O> {
    /// Which seats are empty, and where nodes are that have moved.
    pub fn directory(&self) -> &Directory {
        &self.config.directory
    }

    /// Lets a node be at another address from the next round on, or nowhere: `None`. The process that had its seat is out
    /// of date then. Fails with the reason if that cannot be.
    pub fn change(&mut self, node: u32, address: Option<SocketAddr>) -> Result<(), String> {
        if node as usize >= self.peers.len() {
            return Err(format!("there is no node {node}"));
        }
        if address.is_none() && self.speculation.as_ref().is_some_and(|speculation| speculation.with(node)) {
            return self.retire(node);
        }
        let met = self.last_met(node).map_or(0, |life| life.incarnation);
        let incarnation = if node == self.config.me { self.config.incarnation } else { met };
        let mut directory = self.next_directory();
        let now_at = directory.entry(node).map(|entry| entry.address);
        if now_at != Some(address) {
            directory.set(node, address, incarnation, self.clock_ms);
            self.news.merge(&directory.changes());
        }
        Ok(())
    }

    /// The directory as it will be from the next round on.
    pub fn next_directory(&self) -> Directory {
        let mut directory = self.config.directory.clone();
        directory.merge(&self.news);
        directory
    }

    /// Whether it has met all nodes that there are.
    pub(super) fn has_met_all(&self) -> bool {
        let me = self.config.me as usize;
        self.peers.iter().enumerate().all(|(i, peer)| i == me || peer.absent || peer.boot.is_some())
    }

    /// Tells whoever has just connected what was ever changed.
    pub(super) fn introduce_directory(&self, link: &mut Link<O::Sock>) {
        let changes = self.config.directory.changes();
        if !changes.is_empty() && link.with != With::Tool {
            link.conn.push(Header::side(Kind::Directory), changes.to_string().as_bytes());
        }
    }

    /// Takes over what was heard, and passes it on before anything else.
    #[cold]
    pub(super) fn take_news(&mut self, now: Duration) -> Result<(), Exit<O::Error>> {
        let news = std::mem::take(&mut self.news);
        let changed = self.config.directory.merge(&news);
        if changed.is_empty() {
            return Ok(());
        }
        self.outside.moved(&self.config.directory).map_err(Exit::Outside)?;
        self.tell_directory(now);
        self.speculation.iter_mut().for_each(|speculation| speculation.follow(&self.config.directory));
        let (me, mut left) = (self.config.me, false);
        for seat in changed {
            match seat == me {
                true => left = self.config.directory.is_absent(me),
                false if self.peers[seat as usize].foreign => {}
                false => self.reseat(seat, now),
            }
        }
        for (peer, state) in
            (0..).zip(&mut self.peers).filter(|(_, state)| state.link.is_none() && !state.foreign)
        {
            state.dial_at = state.dial_at.or(self.config.dials(peer).then_some(now));
        }
        self.ready |= self.has_met_all();
        // Its folder was left behind, and its starts must not outnumber those of the node, which may move back.
        left |= !self.misplaced && self.config.is_misplaced() && !self.config.replaced;
        self.see_place();
        match left || self.config.incarnation < self.config.directory.since(me) {
            true => Err(Exit::Superseded { by: DEPLOYMENT.into() }),
            false => Ok(()),
        }
    }

    /// A process at an address that its node has left must not act as the node, not even towards those who have not heard of the move. One that
    /// begins with such a directory waits: it may have come with its data folder from there, and hears next that it has moved here.
    pub(super) fn see_place(&mut self) {
        let was = std::mem::replace(&mut self.misplaced, self.config.is_misplaced());
        if self.misplaced && !was {
            tracing::warn!(node = %self.name(), "this node stays idle unless it learns of a later move: {}", Refusal::Moved);
        }
    }

    fn tell_directory(&mut self, now: Duration) {
        let text = self.config.directory.changes().to_string();
        for number in 0..self.links.len() {
            let Some(link) = &mut self.links[number] else { continue };
            if !matches!(link.with, With::Node(_) | With::Client(_)) {
                continue;
            }
            link.conn.push(Header::side(Kind::Directory), text.as_bytes());
            self.flush(number, now);
            // Messages could overtake it in the queue. The next connection begins with it.
            if self.links[number].as_ref().is_some_and(|link| link.conn.blocked) {
                self.close(number, now);
            }
        }
    }

    /// A node has come, left or moved: whoever was connected as this one has to introduce itself again.
    fn reseat(&mut self, peer: u32, now: Duration) {
        if let Some(number) = self.peers[peer as usize].link {
            self.close(number, now);
        }
        let absent = self.config.directory.is_absent(peer);
        let state = &mut self.peers[peer as usize];
        (state.absent, state.heard_at) = (absent, now);
        (state.backoff, state.refusal) = (Duration::ZERO, None);
        state.dial_at = self.config.dials(peer).then_some(now);
        self.house_at = now;
        tracing::info!(
            node = %self.name(), peer = %self.peer_name(peer),
            "{}", if absent { "a node has left the deployment" } else { "a node has joined the deployment, or moved" }
        );
    }

    /// Drops what waits for an empty seat. Whoever takes it has not been there to miss anything.
    pub(super) fn drop_for_absent(&mut self, peer: u32, now: Duration) {
        let informed = self.informed_at.is_some_and(|at| now.saturating_sub(at) >= PATIENCE);
        // The nodes of an instance get their seats one after the other, and no restart would account for a loss among them.
        let follows = self.shares_fate(peer);
        let state = &mut self.peers[peer as usize];
        if !state.absent || !informed || follows {
            return;
        }
        if state.stream.queued() == 0 {
            return;
        }
        match state.boot {
            // Its process may live on, if nobody who decided had met it: it must not come back without what is dropped.
            Some(boot) => state.fate.give_up(&mut state.stream, Some(boot), now),
            None => {
                state.stream.drop_outgoing();
                state.fate = Fate::default();
            }
        }
        self.forget_held(peer);
    }
}
