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

/// How a load client behaves.
#[derive(Clone, Copy, Debug)]
pub struct LoadOptions {
    /// How long to wait for an answer.
    pub timeout: Duration,
    /// How long to try to connect.
    pub connect_timeout: Duration,
}

impl Default for LoadOptions {
    fn default() -> LoadOptions {
        LoadOptions { timeout: Duration::from_secs(10), connect_timeout: Duration::from_secs(10) }
    }
}

/// A client for many requests at once.
pub struct LoadClient {
    core: Core<Tcp>,
    poll: Poll,
    events: Events,
    options: LoadOptions,
    /// When the first request since the last poll was submitted. Reading the clock costs as much as a request.
    batch_at: Option<Duration>,
}

impl LoadClient {
    /// Connects to all nodes that take or answer requests; every role must have one that can be reached.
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

    /// Requests that have not ended.
    pub fn open(&self) -> usize {
        self.core.client.open()
    }

    /// Whether no more should be submitted until some have ended: too much waits to be written, or the repeat of an old request would not be
    /// recognised any more.
    pub fn clogged(&self) -> bool {
        self.core.client.clogged()
    }

    /// Queues a request; [`LoadClient::poll`] writes it. `route` is the route of the argument named
    /// by `by`, for requests that have one. The timeouts of all requests between two polls start with the first of them.
    ///
    /// Unlike a [`Client`](super::Client) it holds nothing back: where machines remember sessions
    /// ([`Sessions`](anabranch_core::sessions::Sessions)), no more than [`REMEMBERED`](anabranch_core::sessions::REMEMBERED)
    /// requests should be open at once.
    pub fn submit(&mut self, tag: u16, args: &[u8], route: Option<u64>, token: u64) {
        let now = *self.batch_at.get_or_insert_with(|| self.core.now());
        self.core.client.submit(tag, args, route, token, self.options.timeout, now);
    }

    /// Writes what was submitted, waits for answers, and appends the requests that ended. Returns at once
    /// if some have ended already.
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
