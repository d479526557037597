//! Clients that wait no longer: the event `request.gone`.
//!
//! A request whose `gone` a rule reads is *watched* from the moment it is taken, until its client says that it has an answer ([`HEARD`]), from whichever node.
//! If the client says that it has given up ([`LEFT`]), or its connection ends, the node gets the event, in a later macro-step than the request. The client
//! stops waiting when the connection ends, too, so the event is never wrong for long.

use super::{Host, Onlooker, Outside};
use crate::id::Req;
use std::collections::BTreeMap;

/// In place of a request's tag: the client has an answer to the request of this number.
pub const HEARD: u16 = u16::MAX - 1;
/// The same: it waits no longer for this node.
pub const LEFT: u16 = u16::MAX;
/// What a watched request counts for besides its message.
const OVERHEAD: usize = 64;

/// The requests that a node watches, each with the message that says that its client has gone.
#[derive(Default)]
pub(super) struct Watched {
    sessions: BTreeMap<u64, Session>,
    /// Those of which the node is to hear.
    gone: BTreeMap<Req, Vec<u8>>,
}

#[derive(Default)]
struct Session {
    waiting: BTreeMap<u64, Vec<u8>>,
    bytes: usize,
}

impl Watched {
    /// A request is taken. A client that never says what became of its requests has `most` bytes of them watched, the latest.
    pub fn taken(&mut self, req: Req, message: Vec<u8>, most: usize) {
        self.gone.remove(&req);
        self.end(req);
        let session = self.sessions.entry(req.session).or_default();
        session.bytes += message.len() + OVERHEAD;
        session.waiting.insert(req.number, message);
        while session.bytes > most
            && let Some((_, oldest)) = session.waiting.pop_first()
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

    fn end(&mut self, req: Req) -> Option<Vec<u8>> {
        let session = self.sessions.get_mut(&req.session)?;
        let message = session.waiting.remove(&req.number)?;
        session.bytes -= message.len() + OVERHEAD;
        Some(message)
    }
}

impl<O: Outside> Host<O> {
    /// Puts into the node's inbox who has gone. The node has worked on all that it took before.
    #[cold]
    pub(super) fn tell_gone<L: Onlooker>(&mut self, look: &mut L) {
        for message in std::mem::take(&mut self.watched.gone).into_values() {
            look.gone(&message);
            self.hand(&message).expect("it holds what the node has read as a request");
        }
    }
}
