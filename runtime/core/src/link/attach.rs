//! Resumes or restarts a stream after a handshake, depending on the peer's incarnation. Also tracks eviction.

use super::hello::Refusal;
use super::stream::Stream;
use std::time::Duration;

/// Binds `stream` to the peer's current incarnation. Returns false if the two sides' states contradict each other; the
/// connection must then be closed.
///
/// `boot` is the boot id that the stream was bound to, and `theirs` the peer's current one. `knows_us` says whether the
/// peer's state refers to our incarnation, and `received` how much of our stream it has.
#[must_use]
pub fn attach(
    boot: &mut Option<u64>,
    stream: &mut Stream,
    theirs: u64,
    knows_us: bool,
    received: u64,
) -> bool {
    if *boot == Some(theirs) {
        if knows_us {
            return stream.resume(received);
        }
        // Either the peer never got our side of the handshake, and so has received nothing, or it has forgotten us.
        if stream.untouched() {
            return stream.resume(0);
        }
    }
    stream.restart();
    *boot = Some(theirs);
    stream.resume(if knows_us { received } else { 0 })
}

/// The eviction state of a receiver. See the [module documentation](super).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Eviction {
    /// When frames were last dropped, if no incarnation of the receiver has been told yet.
    dropped: Option<Duration>,
    /// The boot id of the incarnation that missed frames.
    refused: Option<u64>,
    /// An incarnation that may have missed frames, and when they were dropped.
    suspect: Option<(u64, Duration)>,
}

impl Eviction {
    /// Evicts a receiver and drops its queued frames. `connected` is its boot id if it is connected, and so can be told
    /// immediately.
    pub fn evict(&mut self, stream: &mut Stream, connected: Option<u64>, now: Duration) {
        stream.drop_outgoing();
        self.dropped = connected.is_none().then_some(now);
        self.refused = connected.or(self.refused);
    }

    /// Whether the receiver is evicted and must restart. `known` is the boot id of the incarnation that was met last.
    pub(crate) fn is_evicted(&self, known: Option<u64>) -> bool {
        self.dropped.is_some() || self.refused.is_some() && self.refused == known
    }

    /// Admits or rejects an incarnation that wants to connect.
    pub fn admit(&mut self, known: Option<u64>, theirs: u64) -> Result<(), Refusal> {
        match self.dropped.take() {
            Some(_) if known == Some(theirs) => self.refused = known,
            Some(at) => self.suspect = Some((theirs, at)),
            None => {}
        }
        if self.refused == Some(theirs) { Err(Refusal::Evicted) } else { Ok(()) }
    }

    /// The notice that an admitted incarnation must get before any message. Only that incarnation knows whether it was
    /// running at the time of the drop.
    pub fn notice(&self, theirs: u64, now: Duration) -> Option<Refusal> {
        let (_, at) = self.suspect.filter(|(boot, _)| *boot == theirs)?;
        Some(Refusal::Dropped { ago_ms: now.saturating_sub(at).as_millis() as u64 })
    }
}
