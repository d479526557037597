//! Putting responses into a tick's outbox.

use crate::data::Bytes;
use crate::id::Req;
use crate::node::{Answer, Outbox, Reply};
use std::fmt::Debug;

/// Encodes the responses of a tick. Long responses share one buffer, so that a tick allocates once for all of them.
///
/// Small requests can cause arbitrarily large responses. Once the buffer exceeds [`Answers::MAX_BUFFER`] bytes, a
/// session that is due another long response gets no further responses ([`Outbox::flooded`]).
#[derive(Clone, Debug, Default)]
pub struct Answers {
    bytes: Vec<u8>,
    /// For each response whose bytes are still in the buffer: its index in `Outbox::replies`, its start and its end.
    placeholders: Vec<(usize, usize, usize)>,
}

impl Answers {
    /// The buffer size above which long responses are dropped.
    const MAX_BUFFER: usize = 1 << 30;
    /// Responses up to this length are sent even if the buffer exceeds `MAX_BUFFER`.
    const MAX_SHORT_RESPONSE: usize = 4 << 10;
    /// The longest buffer that is reused for the next tick.
    const MAX_REUSED_BUFFER: usize = 1 << 20;

    /// Responds to `req` with a reply. `request` is the tag of the request's type.
    #[inline]
    pub fn reply(&mut self, out: &mut Outbox, req: Req, request: u16, encode: impl FnOnce(&mut Vec<u8>)) {
        if let Some(bytes) = self.encode(out, req, encode) {
            out.replies.push(Reply { req, request, answer: Answer::Reply(bytes) });
        }
    }
    /// Responds to `req` with a refusal.
    #[inline]
    pub fn refuse(&mut self, out: &mut Outbox, req: Req, request: u16, encode: impl FnOnce(&mut Vec<u8>)) {
        if let Some(bytes) = self.encode(out, req, encode) {
            out.replies.push(Reply { req, request, answer: Answer::Refuse(bytes) });
        }
    }
    /// Encodes a response. Returns its bytes if they fit inline, or else an empty placeholder that `finish` replaces.
    /// Returns `None` if there is no room.
    #[inline]
    fn encode(&mut self, out: &mut Outbox, req: Req, encode: impl FnOnce(&mut Vec<u8>)) -> Option<Bytes> {
        let start = self.bytes.len();
        if start > Answers::MAX_BUFFER && out.flooded.contains(&req.session) {
            return None;
        }
        encode(&mut self.bytes);
        let length = self.bytes.len() - start;
        if length <= Bytes::IN_PLACE {
            let short = Bytes::copy_from_slice(&self.bytes[start..]);
            self.bytes.truncate(start);
            return Some(short);
        }
        if start > Answers::MAX_BUFFER && length > Answers::MAX_SHORT_RESPONSE {
            self.bytes.truncate(start);
            out.flooded.push(req.session);
            return None;
        }
        self.placeholders.push((out.replies.len(), start, self.bytes.len()));
        Some(Bytes::new())
    }
    /// Fills in the bytes of the tick's long responses.
    #[inline]
    pub fn finish(&mut self, out: &mut Outbox) {
        if !self.placeholders.is_empty() {
            self.complete(out);
        }
    }
    fn complete(&mut self, out: &mut Outbox) {
        let whole = match self.bytes.len() > Answers::MAX_REUSED_BUFFER {
            true => std::mem::take(&mut self.bytes).into(),
            false => Bytes::copy_from_slice(&self.bytes),
        };
        for (at, start, end) in self.placeholders.drain(..) {
            match &mut out.replies[at].answer {
                Answer::Reply(bytes) | Answer::Refuse(bytes) => *bytes = whole.slice_ref(&whole[start..end]),
                Answer::Redirect(_) => unreachable!("a redirect has no bytes"),
            }
        }
        self.bytes.clear();
    }
}

/// Redirects a client to another instance.
#[inline]
pub fn redirect(out: &mut Outbox, req: Req, request: u16, instance: u32) {
    out.replies.push(Reply { req, request, answer: Answer::Redirect(instance) });
}
