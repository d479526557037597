//! Speculative sessions, whose responses arrive immediately but may be rolled back.
//!
//! Under speculative durability, a normal client waits until each response is committed. A program with a sequence of
//! requests can instead send them all, and wait once:
//!
//! ```no_run
//! # async fn order(client: &anabranch::client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let thread = client.speculate().await?;
//! let receipt = thread
//!     .run(async |client| {
//!         client.call("reserve", &[]).await?;
//!         client.call("pay", &[]).await
//!     })
//!     .await;
//! println!("{:?}", receipt.barrier().await??);
//! # Ok(())
//! # }
//! ```
//!
//! `run` returns an [`Uncommitted`], which only [`Uncommitted::barrier`] unwraps.
//!
//! - Other deployments count as external side effects. A role under group commit accepts a session's request only after
//!   a barrier.
//! - A barrier also returns [`RolledBack`] after a rescale, and if a node that it depends on was replaced or has
//!   stopped speculating.
//! - A lost disk rolls nothing back: the other nodes keep what they received from a replaced node.

use super::{Client, ConnectError};

/// A speculative session, whose responses arrive immediately but may be rolled back. Clones share the session.
///
/// Each request carries the dependencies of the earlier responses, whichever node it goes to. If a response is rolled
/// back, so is every request that followed from it.
#[derive(Clone)]
pub struct SpeculativeSession(pub(super) Client);

/// A value that depends on responses which may be rolled back. It cannot be printed or compared, so it cannot leak by
/// accident.
#[must_use = "the response may be rolled back until `barrier` confirms it"]
pub struct Uncommitted<T> {
    pub(super) value: T,
    pub(super) thread: SpeculativeSession,
}

/// A response was rolled back, because a node lost writes that it depended on.
///
/// The session's requests may still have taken effect, as after [`CallError::Unknown`](super::CallError::Unknown). The
/// session sends no more requests: start a new one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a response was rolled back, because a node lost changes that it depended on: start over")]
pub struct RolledBack;

impl Client {
    /// Starts a speculative session, with its own connections. Responses from nodes that do not speculate are committed
    /// when they arrive. Called within [`SpeculativeSession::run`], it returns that same session.
    pub async fn speculate(&self) -> Result<SpeculativeSession, ConnectError> {
        Ok(SpeculativeSession(if self.lease.is_some() { self.clone() } else { self.quick().await? }))
    }
}

impl SpeculativeSession {
    /// Runs `work` in this session. `work` must have no external side effects, since its responses may be rolled back.
    /// The client that it receives stops working when `work` finishes.
    pub async fn run<W: Future>(&self, work: impl FnOnce(Client) -> W) -> Uncommitted<W::Output> {
        Uncommitted { value: self.0.lend(work).await, thread: self.clone() }
    }
}

impl<T> Uncommitted<T> {
    /// Runs more work on the uncommitted value, in the same session.
    pub async fn then<W: Future>(self, work: impl FnOnce(Client, T) -> W) -> Uncommitted<W::Output> {
        let Uncommitted { value, thread } = self;
        Uncommitted { value: thread.0.lend(|client| work(client, value)).await, thread }
    }

    /// Waits until all of the session's responses so far are committed, and returns the value. Returns [`RolledBack`] if
    /// one was rolled back. Keeps waiting while a node that the session depends on is down.
    pub async fn barrier(self) -> Result<T, RolledBack> {
        match self.thread.0.barrier().await {
            Ok(true) => Ok(self.value),
            // After an error, the client's task is gone and cannot confirm the responses.
            Ok(false) | Err(_) => Err(RolledBack),
        }
    }
}
