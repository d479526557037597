//! Sends requests to one HTTP function, with a concurrency limit and a timeout.

use crate::ctx::Way;
use anabranch_http::{Endpoint, Received};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Maximum size of a response.
const RESPONSE_BYTES: usize = 16 << 20;
/// The most requests in flight to one function. Small servers have a short backlog, and a client that overflows it
/// retries only after seconds.
const AT_ONCE: usize = 64;
/// A request that has waited this long for a slot lets the node's other functions run.
const TURN: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(60);

/// The endpoint of an HTTP function.
pub(crate) struct Remote {
    pub endpoint: Arc<Endpoint>,
    slots: Semaphore,
}

impl Remote {
    pub fn new(endpoint: Arc<Endpoint>) -> Remote {
        Remote { endpoint, slots: Semaphore::new(AT_ONCE) }
    }

    pub async fn post(&self, json: String, way: Way) -> Result<Received, String> {
        let mut slot = pin!(self.slots.acquire());
        let _slot = loop {
            match timeout(TURN, &mut slot).await {
                Ok(slot) => break slot.expect("nobody closes it"),
                Err(_) => way.give().await,
            }
        };
        let response = timeout(TIMEOUT, self.endpoint.post(json, RESPONSE_BYTES)).await;
        response.map_err(|_| format!("no response within {TIMEOUT:?}"))?
    }
}
