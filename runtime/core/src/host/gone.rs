//! The event `request.gone`: a client no longer waits for its response.
//!
//! If a rule reads a request's `gone`, the request is *watched* from its delivery until the client reports a response
//! from any node ([`HEARD`]). If the client reports that it has given up ([`LEFT`]), or its connection ends, the node
//! gets the event, in a later macro-step than the request. The client also stops waiting when the connection ends, so
//! the event is never wrong for long.
//!
//! Under speculation the event has its request's dependencies, and a client reports only responses that are certain.

use crate::id::Req;
use crate::link::points::Points;
use std::collections::BTreeMap;

/// In place of a request's tag: the client has a response to the request with this number.
pub const HEARD: u16 = u16::MAX - 1;
/// In place of a request's tag: the client no longer waits for this node to respond to it.
pub const LEFT: u16 = u16::MAX;
/// The bytes that a watched request is charged besides its message.
const OVERHEAD: usize = 64;

/// The message for the event `gone`, and the request's dependencies.
type Gone = (Vec<u8>, Points);

/// The requests that a node watches.
#[derive(Default)]
pub(super) struct Watched {
    sessions: BTreeMap<u64, Session>,
    /// The events that are yet to be delivered.
    gone: BTreeMap<Req, Gone>,
}

#[derive(Default)]
struct Session {
    waiting: BTreeMap<u64, Gone>,
    bytes: usize,
}

impl Watched {
    /// Watches a request. Of a client that never reports back, only the latest `most` bytes of requests are watched.
    pub fn watch(&mut self, req: Req, (message, on): Gone, most: usize) {
        // A retry may be rolled back while the first attempt is not.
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

    /// Handles the notice [`HEARD`] or [`LEFT`].
    pub(crate) fn on_notice(&mut self, req: Req, notice: u16) {
        if let Some(message) = self.end(req).filter(|_| notice == LEFT) {
            self.gone.insert(req, message);
        }
    }

    /// A client's connection has ended.
    pub fn disconnected(&mut self, session: u64) {
        let waiting = self.sessions.remove(&session).unwrap_or_default().waiting;
        self.gone.extend(waiting.into_iter().map(|(number, message)| (Req { session, number }, message)));
    }

    #[inline]
    pub(crate) fn any_gone(&self) -> bool {
        !self.gone.is_empty()
    }

    pub(crate) fn take_gone(&mut self) -> impl Iterator<Item = Gone> + use<> {
        std::mem::take(&mut self.gone).into_values()
    }

    fn end(&mut self, req: Req) -> Option<Gone> {
        let session = self.sessions.get_mut(&req.session)?;
        let (message, on) = session.waiting.remove(&req.number)?;
        session.bytes -= message.len() + OVERHEAD;
        Some((message, on))
    }
}
