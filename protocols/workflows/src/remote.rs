//! Functions behind HTTP, in any language. `docs/workflows-protocol.md` specifies the messages.
//!
//! Such a function keeps no state. Each request carries its arguments and its steps so far, and the response says what
//! comes next. To the engine, it is a Rust function that records each response as a step and then executes it through a
//! [`Ctx`]. So replay sends no requests, and both kinds of functions have the same guarantees.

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
