//! Meeting the other side: the same incarnation as last time, or another.

use super::hello::Refusal;
use super::stream::Stream;
use std::time::Duration;

/// Connects a stream with the incarnation that the other side is. `boot` is the incarnation that the stream
/// was with, `theirs` the one that it is; `knows_us` says whether their account is of our incarnation, and
/// `received` how much of our stream they have. False if the two accounts contradict each other: then the
/// connection must be closed.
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
        // It never got our side of the handshake, so it has had nothing; or it forgot us.
        if stream.untouched() {
            return stream.resume(0);
        }
    }
    stream.restart();
    *boot = Some(theirs);
    stream.resume(if knows_us { received } else { 0 })
}

/// Whether a receiver was given up: see the [module](super).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Fate {
    /// When something was last dropped, if nobody has been told.
    dropped: Option<Duration>,
    /// The incarnation that has missed something.
    refused: Option<u64>,
    /// The one that may have, and when that was dropped.
    suspect: Option<(u64, Duration)>,
}

impl Fate {
    /// Gives a receiver up and drops what waits for it. `connected` is its incarnation, if it is connected
    /// (and can be told at once).
    pub fn give_up(&mut self, stream: &mut Stream, connected: Option<u64>, now: Duration) {
        stream.drop_outgoing();
        self.dropped = connected.is_none().then_some(now);
        self.refused = connected.or(self.refused);
    }

    /// Whether the receiver has to start anew. `known` is the incarnation that was met last.
    pub fn is_given_up(&self, known: Option<u64>) -> bool {
        self.dropped.is_some() || self.refused.is_some() && self.refused == known
    }

    /// Decides on an incarnation that wants to connect.
    pub fn admit(&mut self, known: Option<u64>, theirs: u64) -> Result<(), Refusal> {
        match self.dropped.take() {
            Some(_) if known == Some(theirs) => self.refused = known,
            Some(at) => self.suspect = Some((theirs, at)),
            None => {}
        }
        if self.refused == Some(theirs) { Err(Refusal::GivenUp) } else { Ok(()) }
    }

    /// What an incarnation that was admitted has to be told before any message: it alone knows whether it was alive at a drop.
    pub fn notice(&self, theirs: u64, now: Duration) -> Option<Refusal> {
        let (_, at) = self.suspect.filter(|(boot, _)| *boot == theirs)?;
        Some(Refusal::Dropped { ago_ms: now.saturating_sub(at).as_millis() as u64 })
    }
}
