//! Sends requests to one HTTP function, with a concurrency limit and a timeout.

use super::error::ExchangeError;
use crate::ctx::Way;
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
const AT_ONCE: usize = 64;
/// A request that has waited this long for a slot lets the node's other functions run.
const TURN: Duration = Duration::from_secs(5);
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
pub(super) struct Unanswered {
    pub error: ExchangeError,
    /// Whether the function has probably run, and has outlasted a time limit.
    pub has_run: bool,
}

/// The endpoint of an HTTP function.
pub(crate) struct Remote {
    pub endpoint: Arc<Endpoint>,
    slots: Semaphore,
    wishes: Mutex<Wishes>,
}

/// What the function or its host has asked for.
struct Wishes {
    /// The timeout of a request, in seconds.
    seconds: f64,
    not_before: Option<Instant>,
}

impl Remote {
    pub fn new(endpoint: Arc<Endpoint>) -> Remote {
        let wishes = Mutex::new(Wishes { seconds: TIMEOUT.as_secs_f64(), not_before: None });
        Remote { endpoint, slots: Semaphore::new(AT_ONCE), wishes }
    }

    /// Sets the timeout of later requests.
    pub fn set_timeout(&self, seconds: f64) {
        if seconds > 0.0 && seconds <= LONGEST_TIMEOUT {
            self.wishes().seconds = seconds;
        }
    }

    /// Posts the request that `json` writes for the current timeout.
    pub(super) async fn post(
        &self,
        json: impl FnOnce(f64) -> String,
        way: &Way,
    ) -> Result<Received, Unanswered> {
        let mut slot = pin!(async {
            let slot = self.slots.acquire().await.expect("nobody closes it");
            let pause = || self.wishes().not_before.filter(|until| *until > Instant::now());
            while let Some(until) = pause() {
                sleep_until(until).await;
            }
            slot
        });
        let _slot = loop {
            match timeout(TURN, &mut slot).await {
                Ok(slot) => break slot,
                Err(_) => way.give().await,
            }
        };
        let (seconds, began) = (self.wishes().seconds, Instant::now());
        let post = self.endpoint.post(json(seconds), RESPONSE_BYTES);
        let mut response = pin!(timeout(Duration::from_secs_f64(seconds), post));
        let response = loop {
            match timeout(TIMEOUT, &mut response).await {
                Ok(response) => break response,
                Err(_) => way.give_in_flight().await,
            }
        };
        let is_late = began.elapsed() >= RUNNING_AFTER;
        let received = response.map_err(|_| {
            let remedy = "; if a step needs longer, raise the function's `step_timeout`";
            Unanswered { error: ExchangeError::TimedOut { seconds, remedy }, has_run: true }
        })?;
        let received = received.map_err(|error| Unanswered { error: error.into(), has_run: is_late })?;
        if let Some(pause) = received.retry_after() {
            self.wishes().not_before = Some(Instant::now() + pause.min(LONGEST_PAUSE));
        }
        if matches!((received.status(), is_late), (504 | 524, _) | (502 | 503, true)) {
            let (status, seconds) = (self.endpoint.describe(&received), began.elapsed().as_secs());
            let remedy = "if the step needs longer, raise the proxy's time limit, or divide the step";
            return Err(Unanswered {
                error: ExchangeError::Status(format!("{status}; a proxy gave up after {seconds}s: {remedy}")),
                has_run: true,
            });
        }
        Ok(received)
    }

    fn wishes(&self) -> MutexGuard<'_, Wishes> {
        self.wishes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
