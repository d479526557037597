//! Sends requests to one HTTP function, with a concurrency limit and a timeout.

use super::error::ExchangeError;
use crate::ctx::Yielder;
use anabranch_http::{Endpoint, Received};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout};

/// Maximum size of a response.
const RESPONSE_BYTES: usize = 16 << 20;
/// The most requests in flight to one function. Small servers have a short backlog, and a client that overflows it
/// retries only after seconds.
const MAX_IN_FLIGHT: usize = 64;
/// A request that has waited this long for a slot lets the node's other functions run.
const YIELD_AFTER: Duration = Duration::from_secs(5);
/// The timeout of a function that asks for no other. A longer request ends its turn after this time, and goes on in the
/// next one, because nodes and workers limit the duration of a turn.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The longest timeout that a function can ask for, in seconds.
const LONGEST_TIMEOUT: f64 = 7.0 * 86_400.0;
/// The longest `Retry-After` that is obeyed.
const LONGEST_PAUSE: Duration = Duration::from_secs(3600);

/// A request that fails after this long has reached its function. One that fails sooner has probably found it down.
const RUNNING_AFTER: Duration = Duration::from_secs(5);

/// Why a request got no response from its function.
pub(super) struct NoResponse {
    pub error: ExchangeError,
    /// Whether the function has probably run, and has outlasted a time limit.
    pub has_run: bool,
}

/// The endpoint of an HTTP function.
pub(crate) struct RemoteFunction {
    pub endpoint: Arc<Endpoint>,
    slots: Semaphore,
    limits: Mutex<RequestedLimits>,
}

/// What the function or its host has asked for.
struct RequestedLimits {
    /// The timeout of a request, in seconds.
    seconds: f64,
    not_before: Option<Instant>,
}

impl RemoteFunction {
    pub fn new(endpoint: Arc<Endpoint>) -> RemoteFunction {
        let limits = Mutex::new(RequestedLimits { seconds: TIMEOUT.as_secs_f64(), not_before: None });
        RemoteFunction { endpoint, slots: Semaphore::new(MAX_IN_FLIGHT), limits }
    }

    /// Sets the timeout of later requests.
    pub(crate) fn set_timeout(&self, seconds: f64) {
        if seconds > 0.0 && seconds <= LONGEST_TIMEOUT {
            self.limits().seconds = seconds;
        }
    }

    /// Posts the request that `json` writes for the current timeout.
    pub(super) async fn post(
        &self,
        json: impl FnOnce(f64) -> String,
        yielder: &Yielder,
    ) -> Result<Received, NoResponse> {
        let mut slot = pin!(async {
            let slot = self.slots.acquire().await.expect("nobody closes it");
            let pause = || self.limits().not_before.filter(|until| *until > Instant::now());
            while let Some(until) = pause() {
                sleep_until(until).await;
            }
            slot
        });
        let _slot = loop {
            match timeout(YIELD_AFTER, &mut slot).await {
                Ok(slot) => break slot,
                Err(_) => yielder.yield_turn().await,
            }
        };
        let (seconds, began) = (self.limits().seconds, Instant::now());
        let post = self.endpoint.post(json(seconds), RESPONSE_BYTES);
        let mut response = pin!(timeout(Duration::from_secs_f64(seconds), post));
        let response = loop {
            match timeout(TIMEOUT, &mut response).await {
                Ok(response) => break response,
                Err(_) => yielder.yield_in_flight().await,
            }
        };
        let is_late = began.elapsed() >= RUNNING_AFTER;
        let received = response.map_err(|_| {
            let remedy = "; if a step needs longer, raise the function's `step_timeout`";
            NoResponse { error: ExchangeError::TimedOut { seconds, remedy }, has_run: true }
        })?;
        let received = received.map_err(|error| NoResponse { error: error.into(), has_run: is_late })?;
        if let Some(pause) = received.retry_after() {
            self.limits().not_before = Some(Instant::now() + pause.min(LONGEST_PAUSE));
        }
        if matches!((received.status(), is_late), (504 | 524, _) | (502 | 503, true)) {
            let (status, seconds) = (self.endpoint.describe(&received), began.elapsed().as_secs());
            let remedy = "if the step needs longer, raise the proxy's time limit, or divide the step";
            return Err(NoResponse {
                error: ExchangeError::Status(format!("{status}; a proxy gave up after {seconds}s: {remedy}")),
                has_run: true,
            });
        }
        Ok(received)
    }

    fn limits(&self) -> MutexGuard<'_, RequestedLimits> {
        self.limits.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
