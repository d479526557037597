//! A client for load generators: one thread, one event loop, no runtime.
//!
//! ```text
//! loop {
//!     client.poll(timeout, &mut done)?;          // one write per node, one wait, then reads
//!     for completion in done.drain(..) { … client.submit(…, completion.token) }
//! }
//! ```

use super::{Completion, ConnectError, Core};
use crate::deploy::Deployment;
use crate::transport::Tcp;
use anabranch_core::node::Protocol;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use std::io;
use std::time::{Duration, Instant};

/// The timeouts of a [`LoadClient`].
#[derive(Clone, Copy, Debug)]
pub struct LoadOptions {
    /// How long to wait for a response.
    pub timeout: Duration,
    /// How long to try to connect.
    pub connect_timeout: Duration,
}

impl Default for LoadOptions {
    fn default() -> LoadOptions {
        LoadOptions { timeout: Duration::from_secs(10), connect_timeout: Duration::from_secs(10) }
    }
}

/// A single-threaded client for load generators, which keeps many requests in flight without an async runtime.
pub struct LoadClient {
    core: Core<Tcp>,
    poll: Poll,
    events: Events,
    options: LoadOptions,
    /// When the first request since the last poll was submitted. Reading the clock costs as much as a request.
    batch_at: Option<Duration>,
}

impl LoadClient {
    /// Connects to all nodes that receive or respond to requests. At least one node of each such role must be
    /// reachable.
    pub fn connect(
        protocol: &dyn Protocol,
        deployment: &Deployment,
        options: LoadOptions,
    ) -> Result<LoadClient, ConnectError> {
        let core = Core::new(protocol, deployment)?;
        let mut client = LoadClient {
            core,
            poll: Poll::new()?,
            events: Events::with_capacity(64),
            options,
            batch_at: None,
        };
        loop {
            if let Some(connected) = client.core.connected(options.connect_timeout) {
                return connected.map(|()| client);
            }
            client.turn(Duration::from_millis(20))?;
        }
    }

    /// The session's number: `Req::session` of all its requests.
    pub fn session(&self) -> u64 {
        self.core.client.session()
    }

    /// The number of requests in flight.
    pub fn open(&self) -> usize {
        self.core.client.open()
    }

    /// Whether the caller should stop submitting until some requests complete: too much data waits to be written, or a
    /// retry of an old request would no longer be recognised as a duplicate.
    pub fn is_backlogged(&self) -> bool {
        self.core.client.is_backlogged()
    }

    /// Queues a request; [`LoadClient::poll`] writes it. `route` is the route of the argument named
    /// by `by`, for requests that have one. The timeouts of all requests between two polls start with the first of them.
    ///
    /// Unlike [`Client`](super::Client), this client never holds a request back. If state machines deduplicate requests
    /// with [`Sessions`](anabranch_core::sessions::Sessions), keep at most
    /// [`REMEMBERED`](anabranch_core::sessions::REMEMBERED) requests in flight.
    pub fn submit(&mut self, tag: u16, args: &[u8], route: Option<u64>, token: u64) {
        let now = *self.batch_at.get_or_insert_with(|| self.core.now());
        self.core.client.submit(tag, args, route, token, self.options.timeout, now);
    }

    /// Writes the submitted requests, waits up to `timeout` for responses, and appends the completed requests to
    /// `done`. Returns immediately if some have already completed.
    pub fn poll(&mut self, timeout: Duration, done: &mut Vec<Completion>) -> io::Result<()> {
        let until = Instant::now() + timeout;
        loop {
            let now = Instant::now();
            let wait = if self.core.client.done.is_empty() {
                until.saturating_duration_since(now)
            } else {
                Duration::ZERO
            };
            self.turn(wait)?;
            if !self.core.client.done.is_empty() {
                match done.is_empty() {
                    true => std::mem::swap(done, &mut self.core.client.done),
                    false => done.append(&mut self.core.client.done),
                }
                return Ok(());
            }
            if Instant::now() >= until {
                return Ok(());
            }
        }
    }

    fn turn(&mut self, wait: Duration) -> io::Result<()> {
        self.batch_at = None;
        let registry = self.poll.registry();
        self.core.dial(|node, address| {
            let mut socket = TcpStream::connect(address)?;
            registry.register(&mut socket, Token(node), Interest::READABLE | Interest::WRITABLE)?;
            Ok(Tcp(socket))
        });
        let now = self.core.now();
        self.core.client.flush(now);
        let wait = wait.min(self.core.client.next_alarm().saturating_sub(now));
        match self.poll.poll(&mut self.events, Some(wait)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            other => other?,
        }
        let now = self.core.now();
        for event in self.events.iter() {
            self.core.client.ready(event.token().0, now);
        }
        self.core.client.alarms(now);
        Ok(())
    }
}

impl Drop for LoadClient {
    fn drop(&mut self) {
        let now = self.core.now();
        self.core.client.bye(now);
    }
}
