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

/// More than a deployment has nodes. A socket's token holds its session and its node.
const NODES: usize = 1 << 20;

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
    /// One for each session. They have the same clock.
    cores: Vec<Core<Tcp>>,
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
        let mut client = LoadClient {
            cores: vec![Core::new(protocol, deployment)?],
            poll: Poll::new()?,
            events: Events::with_capacity(1024),
            options,
            batch_at: None,
        };
        loop {
            if let Some(connected) = client.cores[0].connected(options.connect_timeout) {
                return connected.map(|()| client);
            }
            client.turn(Duration::from_millis(20))?;
        }
    }

    /// Spreads later requests over `count` sessions, each with its own connections, as that many applications would. A
    /// request's token selects its session. No request may be in flight.
    pub fn set_sessions(&mut self, count: usize) -> Result<(), ConnectError> {
        let now = self.now();
        self.cores.drain(count.clamp(1, self.cores.len())..).for_each(|mut core| core.client.bye(now));
        while self.cores.len() < count {
            let first = &self.cores[0];
            self.cores.push(first.another(first.clock, first.epoch)?);
        }
        Ok(())
    }

    /// Makes the client's clock, and so its timeouts and retries, `factor` times slower than normal. See
    /// [`Cluster::slow_down`](crate::launch::Cluster::slow_down).
    pub fn slow_down(&mut self, factor: u32) {
        let mut clock = self.cores[0].clock;
        clock.set_factor(factor.max(1));
        self.cores.iter_mut().for_each(|core| core.clock = clock);
    }

    /// Whether each session is connected to all nodes that receive or respond to requests.
    pub fn is_connected(&self) -> bool {
        self.cores.iter().all(|core| core.client.unreachable().is_none())
    }

    /// The number of the first session: `Req::session` of its requests.
    pub fn session(&self) -> u64 {
        self.cores[0].client.session()
    }

    /// The number of requests in flight.
    pub fn open(&self) -> usize {
        self.cores.iter().map(|core| core.client.open()).sum()
    }

    /// Whether the caller should stop submitting until some requests complete: too much data waits to be written, or a
    /// retry of an old request would no longer be recognised as a duplicate.
    pub fn is_backlogged(&self) -> bool {
        self.cores.iter().any(|core| core.client.is_backlogged())
    }

    /// Queues a request; [`LoadClient::poll`] writes it. `route` is the route of the argument named
    /// by `by`, for requests that have one. The timeouts of all requests between two polls start with the first of them.
    ///
    /// Unlike [`Client`](super::Client), this client never holds a request back. If state machines deduplicate requests
    /// with [`Sessions`](anabranch_core::sessions::Sessions), keep at most half of
    /// [`REMEMBERED`](anabranch_core::sessions::REMEMBERED) requests in flight.
    pub fn submit(&mut self, tag: u16, args: &[u8], route: Option<u64>, token: u64) {
        let now = *self.batch_at.get_or_insert_with(|| self.cores[0].now());
        let session = token as u32 % self.cores.len() as u32;
        self.cores[session as usize].client.submit(tag, args, route, token, self.options.timeout, now);
    }

    /// Writes the submitted requests, waits up to `timeout` for responses, and appends the completed requests to
    /// `done`. Returns immediately if some have already completed.
    pub fn poll(&mut self, timeout: Duration, done: &mut Vec<Completion>) -> io::Result<()> {
        let (until, before) = (Instant::now() + timeout, done.len());
        loop {
            let wait = match self.cores.iter().all(|core| core.client.done.is_empty()) {
                true => until.saturating_duration_since(Instant::now()),
                false => Duration::ZERO,
            };
            self.turn(wait)?;
            for core in &mut self.cores {
                match done.is_empty() {
                    true => std::mem::swap(done, &mut core.client.done),
                    false => done.append(&mut core.client.done),
                }
            }
            if done.len() > before || Instant::now() >= until {
                return Ok(());
            }
        }
    }

    fn now(&self) -> Duration {
        self.cores[0].now()
    }

    fn turn(&mut self, mut wait: Duration) -> io::Result<()> {
        self.batch_at = None;
        let (registry, now) = (self.poll.registry(), self.now());
        for (session, core) in self.cores.iter_mut().enumerate() {
            core.dial(|node, address| {
                let (mut socket, token) = (TcpStream::connect(address)?, Token(session * NODES + node));
                registry.register(&mut socket, token, Interest::READABLE | Interest::WRITABLE)?;
                Ok(Tcp(socket))
            });
            core.client.flush(now);
            wait = wait.min(core.clock.real(core.client.next_alarm().saturating_sub(now)));
        }
        match self.poll.poll(&mut self.events, Some(wait)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            other => other?,
        }
        let now = self.now();
        for Token(token) in self.events.iter().map(|event| event.token()) {
            self.cores[token / NODES].client.ready(token % NODES, now);
        }
        self.cores.iter_mut().for_each(|core| core.client.alarms(now));
        Ok(())
    }
}

impl Drop for LoadClient {
    fn drop(&mut self) {
        let now = self.now();
        self.cores.iter_mut().for_each(|core| core.client.bye(now));
    }
}
