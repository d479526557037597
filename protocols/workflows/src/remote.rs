//! Functions behind HTTP, in any language. `docs/workflows-protocol.md` specifies the main messages, and this
//! comment the optional ones.
//!
//! Such a function keeps no state. Each request carries its arguments and its steps so far, and the response says what
//! comes next. To the engine, it is a Rust function that records each response as a step and then executes it through a
//! [`Ctx`]. So replay sends no requests, and both kinds of functions have the same guarantees.
//!
//! # Apps and connections
//! An app must list its functions within 15 seconds and 1 MiB. The service asks every second until all apps have
//! responded, then every minute, and whenever it meets an unknown name. If two apps list one name, neither runs it;
//! `FUNCTION=URL` takes precedence. Each process sends a function at most 64 concurrent HTTP/1.1 requests, with
//! `User-Agent: anabranch/VERSION`, and follows no redirect.
//!
//! A function can call only functions that its own process knows, including Rust functions. A Rust parent receives a
//! final error as `Err` if its result type is `Result<_, String>`, and otherwise keeps failing. Restart workers after
//! each `deploy` if the deployment file has no `addresses`.
//!
//! # Further fields of a request
//! - `version` is the highest that the service supports.
//! - `revision` is 2. Revision 1 lacks the `retry` of `run`. A service that omits the field also lacks `list`,
//!   `detail`, `retry`, `repeat`, `mark`, `late`, `most_bytes`, the headers, and the other fields below.
//! - `timeout` is how many seconds the service waits for the response.
//! - `replayed`: the code that follows this many steps, markers included, has not run yet. Earlier code can suppress
//!   its log output.
//! - `failed`, `bytes`, `history` and `skipped` are described below.
//!
//! # Details of commands
//! - `fail`, and an `error` in `performed`, may have any JSON as `detail`, which is copied into the record.
//! - Integers have at most 64 bits, and the order of an object's keys is not kept. A negative time has passed already.
//! - With `"repeat": true`, `signal` takes the next value that was sent with `?repeat`, and `first` waits for that
//!   value without taking it. Neither sees a value sent without `?repeat`.
//! - After a command that a transaction does not allow, the run fails and holds its locks. A callee has its caller's
//!   `key`.
//! - In a request without `perform`, `id` derives from the position instead of the step's name. If changed code does
//!   not perform the old first step in that request, it must save the `id` for that step, as the Python package does in
//!   a marker.
//!
//! # Response headers
//! - `anabranch-timeout: SECONDS` sets `timeout` for this function's later requests, up to seven days.
//! - `anabranch-cached: N` says that the function has cached the first N records. The default is 0.
//! - `anabranch-no-effect: true` says that this request attempted no external step.
//! - `Retry-After`, with status 429 or 503, pauses all requests to this function, for at most an hour.
//!
//! If `timeout` or `skipped` does not suit the function, it executes nothing, and responds with status 409 and the
//! first two headers as needed. The service adapts the request and resends it at once, up to three times. After a
//! second 409, it skips no records.
//!
//! # Retry policies
//! If `perform` named the step, a failed attempt may add `"retry": SECONDS` to `performed`. The service adds no record
//! and ignores the commands. After that delay, it asks again with the same `id`, and with the number of attempts as
//! `failed`. Cancellation waits for the last attempt; a time limit does not.
//!
//! `run` may announce the policy, as in `"retry": {"delay": 1, "factor": 2, "max_delay": 60}`. The service then also
//! counts these as failed attempts, and pauses by that policy: no response within `timeout`; status 504 or 524; and
//! status 502 or 503, or a broken connection, after at least 5 seconds. Once `failed` reaches the policy's number of
//! attempts, the function must not perform the step. It responds with an `error` in `performed`, which says that the
//! last attempt may have had its effect.
//!
//! # Cancelling a failing function
//! Outside `uninterrupted`, a cancellation replaces a failing request, and the function is asked again with
//! `{"cancelled": true}`. If its code fails just before that record, it should handle the cancellation instead. After
//! the function's last step, the record changes nothing. A request with `perform` is never replaced. One with only
//! `id`, or inside a `timeout` block, is replaced if its response has `anabranch-no-effect`.
//!
//! # Long histories
//! `bytes` is the size of the arguments and all records as JSON. Each `"` and `\` counts twice, and each record adds
//! one byte. From 4096 bytes, requests have an identifier `history`, under which records are only appended. A function
//! may cache them, and send `anabranch-cached` in every response. `steps` then omits the first `skipped` records.
//!
//! If its host limits requests, a function puts the largest `bytes` that it accepts in every response, as `most_bytes`.
//! A record of 1024 bytes or more that would exceed the limit gets an `error` and `"detail": {"unrecordable": true}` in
//! place of its outcome, although the command was executed. The function must keep `performed` and smaller records
//! within the limit itself.
//!
//! # Version 1
//! A response without `version` has version 1, as in `examples/elsewhere/order.py`. Each request then has an `id` and
//! no `perform`, and each response is one step, recorded as in version 2:
//! - `{"step": "charge", "value": …}` reports an effect, performed with the idempotency key `id`.
//! - `{"sleep": 3.5}` and `{"signal": "approved", "within": 60}` wait; `within` is optional.
//! - `{"result": …}` and `{"cancelled": true}` end the run.
//!
//! `{"cancelled": true}` in `steps` may replace any step, even a compensating one. A run can move to version 2 at any
//! request, but not back.

mod apps;
mod command;
mod error;
mod function;
mod history;
mod invocation;
mod row;
mod transaction;
mod version1;
mod version2;

pub use apps::Apps;
pub(crate) use error::DiscoveryError;
pub(crate) use function::RemoteFunction;

use crate::ctx::Ctx;
use crate::error::ValueError;
use crate::failure::final_error;
use crate::replay::{Definition, Running, Workflow};
use crate::signature::Signature;
use anabranch::json::Json;
use anabranch::{Bytes, Data, kept};
use anabranch_http::{Endpoint, EndpointError};
use command::Reply;
use invocation::Invocation;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// The name of the step that asks a function what comes next.
const ASK: &str = "ask";

/// A recorded response. Stored runs hold a fingerprint of this type, so it must not change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
enum Said {
    /// The function has finished with this result.
    Done(Json),
    /// The function has performed the named external step, with this result. The name [`VERSION_2`] marks a whole
    /// [`Reply`].
    Did(String, Json),
    /// The function sleeps for this number of milliseconds.
    Sleep(u64),
    /// The function waits for a signal, with a timeout in milliseconds; 0 means no timeout.
    Signal(String, u64),
    /// The function has ended as cancelled.
    Cancelled,
}

/// A step name that no function of version 1 may use.
const VERSION_2: &str = "\0version 2";

impl Said {
    /// The response, if it has version 2.
    fn reply(&self) -> Option<Reply> {
        match self {
            Said::Did(name, Json(text)) if name == VERSION_2 => serde_json::from_str(text).ok(),
            _ => None,
        }
    }
}

impl<A: Data, R: Data> Workflow<A, R> {
    /// Defines this workflow as an HTTP function at `url`.
    ///
    /// # Errors
    /// If the URL does not begin with `http://` or `https://` and a host. HTTPS needs the feature `tls`.
    pub fn at(self, url: &str) -> Result<Definition, EndpointError> {
        Ok(self.at_endpoint(Arc::new(Endpoint::new(url, None)?)))
    }

    /// Like [`at`](Workflow::at), for a URL with a token or a private certificate authority.
    pub fn at_endpoint(self, endpoint: Arc<Endpoint>) -> Definition {
        let signature = self.signature(Some(RemoteFunction::new(endpoint)));
        let function = signature.clone();
        let begin = move |ctx: Ctx, arguments: &Bytes| begin(ctx, function.clone(), arguments);
        Definition::new(signature, Box::new(begin)).accepts_any_signal()
    }
}

/// Begins an execution of an HTTP function.
pub(crate) fn begin(ctx: Ctx, function: Arc<Signature>, arguments: &Bytes) -> Result<Running, ValueError> {
    let arguments = function.arguments.decode(arguments)?;
    Ok(Box::pin(run(ctx, function, arguments)))
}

/// The name under which a run receives the value number `index` of a signal that is sent repeatedly.
pub(crate) fn repeated(signal: &str, index: u64) -> String {
    format!("{signal}\x1e{index}")
}

/// A run has version 1 until its function first responds in version 2.
async fn run(mut ctx: Ctx, function: Arc<Signature>, arguments: Value) -> Bytes {
    let mut invocation = Invocation::new(&ctx, function, arguments);
    let ended = version1::run(&mut ctx, &mut invocation).await;
    match ended {
        Some(result) => result,
        None => version2::run(&mut ctx, &mut invocation).await,
    }
}

/// Converts a time in a response to milliseconds. A negative time is a deadline that has passed, and becomes 0.
fn millis(seconds: f64) -> u64 {
    (seconds.max(0.0) * 1000.0).ceil() as u64
}

/// Formats a recorded step of an HTTP function for display, as a name and a value. Returns `None` for any other step.
pub fn describe_step(step: &str, value: &[u8]) -> Option<(String, String)> {
    if let Ok(Json(text)) = kept::decode::<Json>(value) {
        return Some((step.into(), text));
    }
    if let Some(message) = final_error(value) {
        return Some((step.into(), format!("the error {message:?}")));
    }
    // The name of a step on a row ends with `OWNER.TABLE`.
    if step.contains('.')
        && let Ok(number) = kept::decode::<i64>(value)
    {
        return Some((step.into(), number.to_string()));
    }
    let recorded = kept::decode::<Said>(value).ok()?;
    if let Some(reply) = recorded.reply() {
        return Some(reply.summary());
    }
    let next = |text: String| (ASK.to_string(), text);
    Some(match recorded {
        Said::Did(name, Json(value)) => (name, value),
        Said::Done(Json(result)) => next(format!("the result {result}")),
        Said::Sleep(ms) => next(format!("to sleep {:?}", Duration::from_millis(ms))),
        Said::Signal(name, _) => next(format!("to wait for {name}")),
        Said::Cancelled => next("to be over".into()),
    })
}
