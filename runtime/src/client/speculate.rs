//! Answers at once, which may be taken back.
//!
//! Under speculative durability a client waits for its answers until they are certain. A program that has several things to ask, one after the
//! other, can ask them all first and wait once:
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
//! What `run` gives is wrapped: only [`Unsure::barrier`] opens it.

use super::{Client, ConnectError};
use std::fmt;

/// Work whose answers come at once. What they rest on goes with the next requests, to whichever node: if an answer is taken back, so is all that
/// was asked for because of it. Clones are the same thread.
#[derive(Clone)]
pub struct Thread(pub(super) Client);

/// Something that rests on answers which may be taken back. It says nothing about itself, so that it reaches nobody by accident.
#[must_use = "the response may be rolled back until `barrier` confirms it"]
pub struct Unsure<T> {
    pub(super) value: T,
    pub(super) thread: Thread,
}

/// An answer was taken back, since a node has lost what it rested on. What was asked in this thread may have been done all the same, as after
/// [`CallError::Unknown`](super::CallError::Unknown). Nothing more is asked in it: begin another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Undone;

impl fmt::Display for Undone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a response was rolled back, because a node lost changes that it depended on: start over")
    }
}
impl std::error::Error for Undone {}

impl Client {
    /// Begins a thread of work whose answers come at once, with connections of its own. Where nodes do not speculate, answers are certain when
    /// they come. Within a thread's work it gives that same thread.
    pub async fn speculate(&self) -> Result<Thread, ConnectError> {
        Ok(Thread(if self.lease.is_some() { self.clone() } else { self.quick().await? }))
    }
}

impl Thread {
    /// Lets work ask what it wants. It must not tell anybody what it hears. The client that it is given asks nothing once it is done.
    pub async fn run<W: Future>(&self, work: impl FnOnce(Client) -> W) -> Unsure<W::Output> {
        Unsure { value: self.0.lend(work).await, thread: self.clone() }
    }
}

impl<T> Unsure<T> {
    /// Goes on with what there is.
    pub async fn then<W: Future>(self, work: impl FnOnce(Client, T) -> W) -> Unsure<W::Output> {
        let Unsure { value, thread } = self;
        Unsure { value: thread.0.lend(|client| work(client, value)).await, thread }
    }

    /// Waits until everything that was answered so far in this thread is certain, and gives the value; or says that something was taken back. That
    /// takes as long as a node is away on whose log it rests.
    pub async fn barrier(self) -> Result<T, Undone> {
        match self.thread.0.barrier().await {
            Ok(true) => Ok(self.value),
            // Nobody is left who could say.
            Ok(false) | Err(_) => Err(Undone),
        }
    }
}
