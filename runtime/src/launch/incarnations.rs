//! The incarnations of a node within one process.
//!
//! When a node that shares its fate restarts, the host ends the incarnation. The next one is started by the code that
//! starts a node after a crash, so only the listening socket and the monitor outlive a reset.

use crate::data_dir::{self, StoreError};
use crate::deploy::Deployment;
use crate::driver::{Driver, Exit, Remote};
use crate::monitor::Board;
use crate::start::{self, StartError};
use anabranch_core::node::{NodePosition, Protocol};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Lets other threads reach whichever incarnation is running.
#[derive(Clone, Default)]
pub(super) struct Handle(Arc<Mutex<Current>>);

#[derive(Default)]
struct Current {
    remote: Option<Remote>,
    stopping: bool,
}

impl Handle {
    /// Asks for a graceful stop, which also applies to an incarnation that is just starting.
    pub fn stop(&self) {
        let mut current = self.lock();
        current.stopping = true;
        current.remote.iter().for_each(Remote::stop);
    }

    pub fn wake(&self) {
        self.lock().remote.iter().for_each(Remote::wake);
    }

    /// Whether an incarnation has finished its recovery.
    pub fn has_started(&self) -> bool {
        self.lock().remote.is_some()
    }

    /// Whether the node has connected to all its peers.
    pub fn is_ready(&self) -> bool {
        self.lock().remote.as_ref().is_some_and(Remote::ready)
    }

    fn attach(&self, remote: Remote) {
        let mut current = self.lock();
        if current.stopping {
            remote.stop();
        }
        current.remote = Some(remote);
    }

    fn lock(&self) -> MutexGuard<'_, Current> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The state that all incarnations in a process share.
pub(super) struct Incarnations<'a> {
    pub protocol: &'a Arc<dyn Protocol>,
    pub deployment: &'a Deployment,
    pub position: NodePosition,
    pub listener: TcpListener,
    pub addresses: Vec<SocketAddr>,
    pub board: Arc<Board>,
    pub handle: Handle,
    /// The number of the current incarnation, unless a WAL counts them.
    pub number: u64,
}

impl Incarnations<'_> {
    /// Recovers the node. If it is not founded, waits for that, for as long as `timeout` allows.
    pub(crate) fn start_when_founded(&self, timeout: Duration) -> Result<Driver, StartError> {
        let (began, mut warn_after) = (Instant::now(), Duration::from_secs(1));
        loop {
            match self.start() {
                Err(StartError::Store { error: error @ StoreError::NotFounded { .. }, .. })
                    if began.elapsed() < timeout =>
                {
                    if timeout == Duration::MAX && began.elapsed() >= warn_after {
                        tracing::warn!("waiting: {error}");
                        warn_after += Duration::from_secs(60);
                    }
                    std::thread::sleep(
                        (began.elapsed() / 4).clamp(Duration::from_millis(10), Duration::from_millis(500)),
                    );
                }
                started => return started,
            }
        }
    }

    fn start(&self) -> Result<Driver, StartError> {
        let (listener, addresses) = (self.listener.try_clone()?, self.addresses.clone());
        let mut driver = start::driver(
            self.protocol,
            self.deployment,
            self.position,
            listener,
            addresses,
            self.number,
            false,
            None,
        )?;
        driver.with_board(self.board.clone());
        self.handle.attach(driver.remote());
        Ok(driver)
    }

    /// Runs the node until it exits for another reason than a reset. `on_reset` is called before each new incarnation.
    pub fn run(mut self, mut driver: Driver, on_reset: impl Fn()) -> Result<Exit, StartError> {
        let node = self.deployment.node_name(self.position);
        let mut earliest = Instant::now();
        loop {
            let exit = driver.run();
            if !matches!(exit, Exit::Outlived { .. }) {
                return Ok(exit);
            }
            tracing::warn!(%node, "{exit}");
            self.board.clear();
            if self.deployment.durability == crate::deploy::Durability::Off {
                // The next process takes its number from the clock's seconds, so resets must not count faster.
                earliest += Duration::from_secs(1);
                std::thread::sleep(earliest.saturating_duration_since(Instant::now()));
            }
            self.number += 1;
            on_reset();
            data_dir::check_present(self.protocol.as_ref(), self.deployment, self.position, true)
                .map_err(|error| StartError::Store { node: node.clone(), error })?;
            driver = self.start()?;
        }
    }
}
