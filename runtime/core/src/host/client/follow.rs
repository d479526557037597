//! Following a rescale: the client adopts the [`Placement`] that a node has offered.
//!
//! **Invariant.** A request reaches only nodes whose layout is the one that routed it, since the handshake compares
//! layouts. A request that may have been executed is not sent again under the new layout.

use super::{CallError, Client, Phase, Remote, To, Window, shard_session};
use crate::host::conn::Sock;
use crate::link::directory::Directory;
use crate::link::hello::layout_hash;
use crate::link::placement::Placement;
use crate::node::NodeIndex;
use std::sync::Arc;
use std::time::Duration;

impl<S: Sock> Client<S> {
    /// Makes the client ask for the nodes' placement if its own layout is outdated. The caller must then poll
    /// [`Client::take_placement`]. A speculative session never asks, because its dependencies name nodes by index.
    pub fn follow_rescales(&mut self) {
        self.follows = true;
    }

    /// Records a node's placement, if it differs from the client's layout only in partitions.
    pub(super) fn offered(&mut self, placement: Placement) {
        let (ours, theirs) = (&self.layout.roles, &placement.layout.roles);
        let is_uniform = theirs.iter().all(|role| role.partitions == theirs[0].partitions);
        if ours.iter().map(|role| role.instances).eq(theirs.iter().map(|role| role.instances))
            && (is_uniform || !self.is_sharded)
        {
            self.offer = Some(placement);
        }
    }

    /// The placement to [`Client::follow`], once no node accepts the current layout. One misconfigured node must not
    /// take a client away from the others.
    #[inline]
    pub fn take_placement(&mut self) -> Option<Placement> {
        self.offer.as_ref()?;
        if self.remotes.iter().flatten().any(|remote| remote.phase == Phase::Up) {
            self.offer = None;
        }
        if self.has_tried_all() { self.offer.take() } else { None }
    }

    /// Switches to a new layout, whose nodes have these `names` and this `directory`. Requests that were never sent
    /// are routed again, and the others end as unknown.
    pub fn follow(&mut self, placement: &Placement, names: &[String], directory: &Directory, now: Duration) {
        let mut unsent = Vec::new();
        for ticket in self.all_tickets() {
            let Some(pending) = self.windows[ticket.window].slot(ticket.number).and_then(Option::take) else {
                continue;
            };
            self.open -= 1;
            if pending.sent || pending.resend && pending.tries > 0 {
                let why = "the deployment was rescaled before a response arrived".to_string();
                self.done
                    .push(super::Completion { token: pending.token, outcome: Err(CallError::Unknown(why)) });
                continue;
            }
            let by_key = self.kinds[usize::from(pending.tag)].as_ref().is_some_and(|kind| kind.by);
            let instance = self.layout.position(NodeIndex(pending.node)).map(|position| position.instance);
            let to = instance.filter(|_| by_key).or(pending.named).map_or(To::Any, To::Instance);
            unsent.push((pending, to));
        }
        self.windows.iter_mut().for_each(Window::advance);

        let old = std::mem::replace(&mut self.layout, Arc::new(placement.layout.clone()));
        let is_known = |role: u16| self.remotes.get(old.first(role) as usize).is_some_and(Option::is_some);
        let remote = |(node, name): (u32, &String)| {
            let position = self.layout.position(NodeIndex(node)).expect("a name per node");
            let absent = directory.is_absent(node);
            is_known(position.role).then(|| Remote { absent, ..Remote::new(name.clone(), now) })
        };
        self.remotes = (0..).zip(names).map(remote).collect();
        self.set_replicas(&placement.replicas);
        (self.layout_hash, self.directory) = (layout_hash(&self.layout), directory.clone());
        if self.is_sharded {
            // A shard that is new to this client has a new session. Its state may know the sessions of its parent.
            let (shards, first) = (self.layout.roles[0].partitions, &self.windows[0]);
            let fresh =
                |shard| Window::new(shard_session(first.session, shard), first.preferred.clone(), first.turn);
            let more = Vec::from_iter((self.windows.len() as u32..shards).map(fresh));
            self.windows.extend(more);
            self.windows.truncate(shards as usize);
        }
        for (pending, to) in unsent {
            let timeout = pending.deadline.saturating_sub(now);
            self.submit_shared(pending.tag, pending.args, to, pending.token, timeout, now);
        }
    }
}
