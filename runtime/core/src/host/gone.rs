//! Clients that wait no longer: the event `request.gone`.
//!
//! A request whose `gone` a rule reads is *watched* from the moment it is taken, until its client says that it has an answer ([`HEARD`]), from whichever node.
//! If the client says that it has given up ([`LEFT`]), or its connection ends, the node gets the event, in a later macro-step than the request. The client
//! stops waiting when the connection ends, too, so the event is never wrong for long.
//!
//! Under speculation the event rests on what its request did, and a client says [`HEARD`] only of answers that are certain.

use super::{Host, Onlooker, Outside};
use crate::id::Req;
use crate::session::points::Points;
use std::collections::BTreeMap;

/// In place of a request's tag: the client has an answer to the request of this number.
pub const HEARD: u16 = u16::MAX - 1;
/// The same: it waits no longer for this node.
pub const LEFT: u16 = u16::MAX;
/// What a watched request counts for besides its message.
const OVERHEAD: usize = 64;

/// The message that says that a request's client has gone, and what the request rests on.
type Gone = (Vec<u8>, Points);

/// The requests that a node watches.
#[derive(Default)]
pub(super) struct Watched {
    sessions: BTreeMap<u64, Session>,
    /// Those of which the node is to hear.
    gone: BTreeMap<Req, Gone>,
}

#[derive(Default)]
struct Session {
    waiting: BTreeMap<u64, Gone>,
    bytes: usize,
}

impl Watched {
    /// A request is taken. A client that never says what became of its requests has `most` bytes of them watched, the latest.
    pub fn taken(&mut self, req: Req, (message, on): Gone, most: usize) {
        // A repeat may be void where the first one stands.
        let on = self.gone.remove(&req).or(self.end(req)).map_or(on, |(_, first)| first);
        let session = self.sessions.entry(req.session).or_default();
        session.bytes += message.len() + OVERHEAD;
        session.waiting.insert(req.number, (message, on));
        while session.bytes > most
            && let Some((_, (oldest, _))) = session.waiting.pop_first()
        {
            session.bytes -= oldest.len() + OVERHEAD;
        }
    }

    /// Its client says [`HEARD`] or [`LEFT`].
    pub fn told(&mut self, req: Req, word: u16) {
        if let Some(message) = self.end(req).filter(|_| word == LEFT) {
            self.gone.insert(req, message);
        }
    }

    /// A client's connection has ended.
    pub fn disconnected(&mut self, session: u64) {
        let waiting = self.sessions.remove(&session).unwrap_or_default().waiting;
        self.gone.extend(waiting.into_iter().map(|(number, message)| (Req { session, number }, message)));
    }

    /// Whether the node is to hear of any.
    pub fn any_gone(&self) -> bool {
        !self.gone.is_empty()
    }

    fn end(&mut self, req: Req) -> Option<Gone> {
        let session = self.sessions.get_mut(&req.session)?;
        let (message, on) = session.waiting.remove(&req.number)?;
        session.bytes -= message.len() + OVERHEAD;
        Some((message, on))
    }
}

impl<O: Outside> Host<O> {
    /// Puts into the node's inbox who has gone. The node has worked on all that it took before.
    #[cold]
    pub(super) fn tell_gone<L: Onlooker>(&mut self, look: &mut L) {
        for (message, on) in std::mem::take(&mut self.watched.gone).into_values() {
            let on = match &self.speculation {
                Some(speculation) => speculation.rests(self.config.me, 0, (0, on)),
                None => Some(on),
            };
            let Some(on) = on else { continue };
            look.gone(&message);
            self.hand_on(&message, on).expect("it holds what the node has read as a request");
        }
    }
}
