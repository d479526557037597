//! Monitors a node from a separate thread, which logs health problems and serves HTTP.
//!
//! The event loop publishes its statistics a few times per second and is never queried, so neither a slow reader nor a
//! flood of connections can block it. Stale statistics show that the loop has stalled.
//! - `/metrics` is for Prometheus.
//! - `/live` fails if the loop has stalled, which only a restart fixes.
//! - `/ready` fails until the node has recovered and connected to its peers, and while its disk hangs.
//! - `/ready?spare` also succeeds while the node's member slot is empty, since the deployment then lacks nothing.

pub(crate) mod http;

use crate::metrics::{HealthProblem, NodeStats, NotReady, time};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The minimum interval between publications.
const EVERY: Duration = Duration::from_millis(250);
/// How often the monitor checks the statistics.
const LOOK: Duration = Duration::from_millis(500);
/// A problem is logged after this many consecutive checks, since a full queue is often transient.
const LASTS: u32 = 6;
/// An event loop that has published nothing for this long has stalled.
const STUCK: Duration = Duration::from_secs(10);

/// The statistics that a node's event loop last published.
#[derive(Default)]
pub(crate) struct Board {
    last: Mutex<Option<(Instant, NodeStats)>>,
    /// The node's member slot is empty.
    is_vacant: AtomicBool,
}

impl Board {
    /// Publishes statistics, and returns the time at which the next are due.
    #[cold]
    pub fn publish(&self, now: Duration, stats: impl FnOnce() -> NodeStats) -> Duration {
        // Never block the event loop on a reader.
        let Ok(mut last) = self.last.try_lock() else { return now };
        *last = Some((Instant::now(), stats()));
        now + EVERY
    }

    pub fn set_vacant(&self, is_vacant: bool) {
        self.is_vacant.store(is_vacant, Ordering::Relaxed);
    }

    /// The node resets: it is live but not ready until its next event loop publishes.
    pub fn clear(&self) {
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Whether `/ready` would succeed.
    pub fn is_ready(&self) -> bool {
        self.look().ready().is_ok()
    }

    fn look(&self) -> Look {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner).clone();
        match last {
            None => Look::Recovers,
            Some((at, stats)) if at.elapsed() >= STUCK => Look::Stuck(at.elapsed(), Box::new(stats)),
            Some((_, stats)) if self.is_vacant.load(Ordering::Relaxed) => Look::Vacant(Box::new(stats)),
            Some((_, stats)) => Look::Turns(Box::new(stats)),
        }
    }
}

/// The state of a node's event loop.
enum Look {
    /// The loop has not started: the node is replaying its WAL.
    Recovers,
    Turns(Box<NodeStats>),
    /// The loop runs, and the node's member slot is empty.
    Vacant(Box<NodeStats>),
    /// The loop has stalled for this long, since it published these statistics.
    Stuck(Duration, Box<NodeStats>),
}

impl Look {
    fn troubles(&self) -> Vec<HealthProblem> {
        match self {
            Look::Recovers => Vec::new(),
            Look::Turns(stats) | Look::Vacant(stats) => stats.health_problems(),
            // Keep the last problems: none is known to be resolved.
            Look::Stuck(_, stats) => {
                let stuck = HealthProblem { with: "the loop".into(), text: self.live().unwrap_err().0 };
                [stats.health_problems(), vec![stuck]].concat()
            }
        }
    }

    /// Fails if the node should be killed.
    fn live(&self) -> Result<(), NotReady> {
        match self {
            Look::Recovers | Look::Turns(_) | Look::Vacant(_) => Ok(()),
            Look::Stuck(since, _) => {
                let time = time(since.as_millis() as u64);
                Err(NotReady(format!("the node has stalled for {time}: kill it, and start it again")))
            }
        }
    }

    /// Fails if the node is not ready to serve.
    fn ready(&self) -> Result<(), NotReady> {
        self.live()?;
        match self {
            Look::Turns(stats) | Look::Vacant(stats) => stats.serves(),
            _ => Err(NotReady("it is recovering from its WAL".into())),
        }
    }
}

/// Starts the monitor thread, and returns the board that the event loop publishes to. Serves HTTP if `address` is
/// given.
pub(crate) fn start(address: Option<SocketAddr>) -> io::Result<Arc<Board>> {
    let board = Arc::new(Board::default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let seen = board.clone();
    std::thread::Builder::new().name("monitor".into()).spawn(move || {
        if let Some(address) = address {
            runtime.spawn(http::serve(address, seen.clone()));
        }
        runtime.block_on(async {
            let mut told = Told::default();
            loop {
                tokio::time::sleep(LOOK).await;
                let troubles = seen.look().troubles();
                let (lasting, over) = told.look(&troubles);
                lasting.iter().for_each(|trouble| tracing::warn!("{}", trouble.text));
                over.iter().for_each(|with| tracing::info!("healthy again: {with}"));
            }
        })
    })?;
    Ok(board)
}

/// Tracks problems, so that each is logged once when it persists and once when it ends.
#[derive(Default)]
struct Told(BTreeMap<String, u32>);

impl Told {
    /// Returns the problems that have just become persistent, and the subjects of those that have ended.
    fn look<'t>(&mut self, troubles: &'t [HealthProblem]) -> (Vec<&'t HealthProblem>, Vec<String>) {
        let (mut lasting, mut over) = (Vec::new(), Vec::new());
        for trouble in troubles {
            let seen = self.0.entry(trouble.with.clone()).or_default();
            *seen = (*seen + 1).min(LASTS + 1);
            if *seen == LASTS {
                lasting.push(trouble);
            }
        }
        self.0.retain(|with, seen| {
            let lasts = troubles.iter().any(|trouble| trouble.with == *with);
            if !lasts && *seen >= LASTS {
                over.push(with.clone());
            }
            lasts
        });
        (lasting, over)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_logged_when_it_persists_and_when_it_ends() {
        let mut told = Told::default();
        let trouble = [HealthProblem { with: "the disk".into(), text: "hangs".into() }];
        let mut looks = |troubles: &[HealthProblem], times: u32| {
            let mut said = Vec::new();
            for _ in 0..times {
                let (lasting, over) = told.look(troubles);
                said.extend(lasting.iter().map(|trouble| trouble.text.clone()));
                said.extend(over.iter().map(|with| format!("over: {with}")));
            }
            said
        };
        assert!(looks(&trouble, LASTS - 1).is_empty() && looks(&[], 3).is_empty(), "it was short");
        assert_eq!(looks(&trouble, 3 * LASTS), ["hangs"]);
        assert_eq!(looks(&[], 3), ["over: the disk"]);
    }
}
