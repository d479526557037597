//! Reads request bodies, and bounds the memory of all bodies that a server holds at once.

use crate::{HttpResponse, Refusal, STALLED};
use http_body_util::{BodyExt, Full};
use hyper::StatusCode;
use hyper::body::{Body, Bytes, Incoming};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// A body of up to this many bytes is not counted, so that large ones cannot hold it up. The number of connections
/// bounds those.
const SMALL: usize = 16 << 10;
/// The bytes of all larger request bodies, unless a single one may be larger.
const REQUESTS: usize = 64 << 20;
/// The bytes of all larger responses, likewise. A response cannot be refused, so there is more room.
const RESPONSES: usize = 256 << 20;
/// How long a body waits for room.
const ROOM_TIMEOUT: Duration = Duration::from_secs(10);
/// The most bytes of a refused body that are read and discarded before the connection is closed.
const MAX_DISCARDED: usize = 1 << 30;

pub(crate) struct Memory {
    /// Both count kilobytes.
    requests: Arc<Semaphore>,
    responses: Arc<Semaphore>,
}

/// Bytes that count against a limit for as long as they exist.
struct Counted<T> {
    bytes: T,
    _room: Option<OwnedSemaphorePermit>,
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Counted<T> {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

/// The permits for some bytes. A body above the limit takes all room.
fn kilobytes(bytes: usize, limit: usize) -> u32 {
    (bytes.min(limit) >> 10) as u32
}

impl Memory {
    pub fn new() -> Memory {
        let [requests, responses] = [REQUESTS, RESPONSES].map(|bytes| Arc::new(Semaphore::new(bytes >> 10)));
        Memory { requests, responses }
    }

    /// Reads a complete body of at most `max_bytes` bytes.
    pub async fn read(&self, mut body: Incoming, max_bytes: usize) -> Result<Bytes, Refusal> {
        let broken = |why: String| (StatusCode::BAD_REQUEST, format!("the body did not arrive: {why}"));
        let too_long = || (StatusCode::PAYLOAD_TOO_LARGE, format!("a body has at most {max_bytes} bytes"));
        let length = body.size_hint().exact().map(|length| usize::try_from(length).unwrap_or(usize::MAX));
        let mut refusal = length.filter(|length| *length > max_bytes).map(|_| too_long());
        let (mut buffer, mut room, mut read) = (Vec::new(), None, 0);
        let stalled = |_| broken(format!("nothing came for {STALLED:?}"));
        while read <= MAX_DISCARDED.max(max_bytes)
            && let Some(frame) = timeout(STALLED, body.frame()).await.map_err(stalled)?
        {
            let Ok(data) = frame.map_err(|error| broken(error.to_string()))?.into_data() else { continue };
            read += data.len();
            if refusal.is_none() && read > max_bytes {
                (refusal, buffer, room) = (Some(too_long()), Vec::new(), None);
            }
            if refusal.is_none() && read > SMALL && room.is_none() {
                let permits = self
                    .requests
                    .clone()
                    .acquire_many_owned(kilobytes(length.unwrap_or(max_bytes), REQUESTS));
                room = timeout(ROOM_TIMEOUT, permits).await.ok().and_then(Result::ok);
                let why = "other large requests take the memory for bodies: try again later";
                match room {
                    Some(_) => buffer.reserve_exact(length.unwrap_or(read) - buffer.len()),
                    None => refusal = Some((StatusCode::SERVICE_UNAVAILABLE, why.into())),
                }
            }
            if refusal.is_none() {
                buffer.extend_from_slice(&data);
            }
        }
        match (refusal, room) {
            (Some(refusal), _) => Err(refusal),
            (None, None) => Ok(buffer.into()),
            (None, room) => Ok(Bytes::from_owner(Counted { bytes: buffer, _room: room })),
        }
    }

    /// Counts a response until it is written. Returns `None` if clients that do not read have taken the room.
    pub async fn hold(&self, response: HttpResponse) -> Option<HttpResponse> {
        if response.body().size_hint().lower() <= SMALL as u64 {
            return Some(response);
        }
        let (head, body) = response.into_parts();
        let bytes = body.collect().await.ok()?.to_bytes();
        let room = self.responses.clone().try_acquire_many_owned(kilobytes(bytes.len(), RESPONSES)).ok()?;
        Some(HttpResponse::from_parts(
            head,
            Full::new(Bytes::from_owner(Counted { bytes, _room: Some(room) })),
        ))
    }
}
