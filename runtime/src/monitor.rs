//! Monitors the nodes of a process from a separate thread, which logs health problems and serves HTTP.
//!
//! The event loop publishes its statistics a few times per second and is never queried, so neither a slow reader nor a
//! flood of connections can block it. Stale statistics show that the loop has stalled.
//! - `/metrics` is for Prometheus.
//! - `/live` fails if the loop has stalled, which only a restart fixes.
//! - `/ready` fails until the node has recovered and connected to its peers, and while its disk hangs.
//! - `/ready?spare` also succeeds while the node's member slot is empty, since the deployment then lacks nothing.
//!
//! A probe succeeds if it does for each node.

pub(crate) mod http;

use crate::metrics::{HealthProblem, NodeStats, NotReady, time};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The minimum interval between publications, and that for a ready node on a shared worker, which may have hundreds.
const EVERY: Duration = Duration::from_millis(250);
const RARELY: Duration = Duration::from_secs(1);
/// How often the monitor checks the statistics.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A problem is logged after this many consecutive checks, since a full queue is often transient.
const LASTS: u32 = 6;
/// An event loop that has published nothing for this long has stalled.
const STUCK: Duration = Duration::from_secs(10);

/// The statistics that a node's event loop last published.
#[derive(Default)]
pub(crate) struct Board {
    node: String,
    /// Why the node does not run, unless it is recovering.
    down: Mutex<Option<String>>,
    last: Mutex<Option<(Instant, Arc<NodeStats>)>>,
    /// The node's member slot is empty.
    is_vacant: AtomicBool,
}

impl Board {
    /// Publishes statistics, and returns the time at which the next are due.
    #[cold]
    pub fn publish(&self, now: Duration, stats: impl FnOnce() -> NodeStats) -> Duration {
        // Never block the event loop on a reader.
        let Ok(mut last) = self.last.try_lock() else { return now };
        let (_, stats) = last.insert((Instant::now(), Arc::new(stats())));
        now + if stats.worker.is_some() && stats.serves().is_ok() { RARELY } else { EVERY }
    }

    pub(crate) fn set_vacant(&self, is_vacant: bool) {
        self.is_vacant.store(is_vacant, Ordering::Relaxed);
    }

    /// The node resets, or is `down` for a reason: it is live but not ready until its next incarnation publishes.
    pub fn clear(&self, down: Option<String>) {
        *self.down.lock().unwrap_or_else(PoisonError::into_inner) = down;
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Whether `/ready` would succeed.
    pub fn is_ready(&self) -> bool {
        self.loop_state().ready().is_ok()
    }

    fn loop_state(&self) -> LoopState {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner).clone();
        match last {
            None => self
                .down
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clone()
                .map_or(LoopState::Recovering, LoopState::Down),
            Some((at, stats)) if at.elapsed() >= STUCK => LoopState::Stuck(at.elapsed(), stats),
            Some((_, stats)) if self.is_vacant.load(Ordering::Relaxed) => LoopState::Vacant(stats),
            Some((_, stats)) => LoopState::Running(stats),
        }
    }
}

/// The state of a node's event loop.
#[derive(Clone)]
enum LoopState {
    /// The loop has not started: the node is replaying its WAL.
    Recovering,
    /// Its process will start the node again.
    Down(String),
    Running(Arc<NodeStats>),
    /// The loop runs, and the node's member slot is empty.
    Vacant(Arc<NodeStats>),
    /// The loop has stalled for this long, since it published these statistics.
    Stuck(Duration, Arc<NodeStats>),
}

impl LoopState {
    fn problems(&self) -> Vec<HealthProblem> {
        match self {
            LoopState::Recovering | LoopState::Down(_) => Vec::new(),
            LoopState::Running(stats) | LoopState::Vacant(stats) => stats.health_problems(),
            // Keep the last problems: none is known to be resolved.
            LoopState::Stuck(_, stats) => {
                let stuck = HealthProblem::new("the loop", self.live().unwrap_err().0);
                [stats.health_problems(), vec![stuck]].concat()
            }
        }
    }

    /// Fails if the node should be killed.
    fn live(&self) -> Result<(), NotReady> {
        match self {
            LoopState::Recovering | LoopState::Down(_) | LoopState::Running(_) | LoopState::Vacant(_) => {
                Ok(())
            }
            LoopState::Stuck(since, _) => {
                let time = time(since.as_millis() as u64);
                Err(NotReady(format!("the node has stalled for {time}: kill it, and start it again")))
            }
        }
    }

    /// Fails if the node is not ready to serve.
    fn ready(&self) -> Result<(), NotReady> {
        self.live()?;
        match self {
            LoopState::Running(stats) | LoopState::Vacant(stats) => stats.serves(),
            LoopState::Down(why) => Err(NotReady(why.clone())),
            _ => Err(NotReady("it is recovering from its WAL".into())),
        }
    }
}

/// The boards of a process's nodes.
#[derive(Clone, Default)]
pub(crate) struct Boards(Arc<Mutex<Vec<Arc<Board>>>>);

impl Boards {
    /// Returns the board that `node` publishes to.
    pub fn of(&self, node: String) -> Arc<Board> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = all.iter().find(|board| board.node == node).cloned();
        known.unwrap_or_else(|| all.push_mut(Arc::new(Board { node, ..Board::default() })).clone())
    }

    /// Reports a node again.
    pub fn add(&self, board: &Arc<Board>) {
        self.remove(&board.node);
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(board.clone());
    }

    /// Stops reporting a replica that has moved to another process.
    pub fn remove(&self, node: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).retain(|board| board.node != node);
    }

    fn all(&self) -> Vec<Arc<Board>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Starts the monitor thread for `nodes`. Serves HTTP if `address` is given.
pub(crate) fn start(address: Option<SocketAddr>, nodes: impl Iterator<Item = String>) -> io::Result<Boards> {
    let boards = Boards(Arc::new(Mutex::new(
        nodes.map(|node| Arc::new(Board { node, ..Board::default() })).collect(),
    )));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let seen = boards.clone();
    std::thread::Builder::new().name("monitor".into()).spawn(move || {
        if let Some(address) = address {
            runtime.spawn(http::serve(address, seen.clone()));
        }
        runtime.block_on(async {
            let mut logs = BTreeMap::<String, ProblemLog>::new();
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                for board in seen.all() {
                    let problem_log = logs.entry(board.node.clone()).or_default();
                    let problems = board.loop_state().problems();
                    let (lasting, over) = problem_log.update(&problems);
                    lasting.iter().for_each(|problem| tracing::warn!(node = %board.node, "{}", problem.text));
                    over.iter().for_each(|with| tracing::info!(node = %board.node, "healthy again: {with}"));
                }
            }
        })
    })?;
    Ok(boards)
}

/// Tracks problems, so that each is logged once when it persists and once when it ends.
#[derive(Default)]
struct ProblemLog(BTreeMap<String, u32>);

impl ProblemLog {
    /// Returns the problems that have just become persistent, and the subjects of those that have ended.
    fn update<'t>(&mut self, problems: &'t [HealthProblem]) -> (Vec<&'t HealthProblem>, Vec<String>) {
        let (mut lasting, mut over) = (Vec::new(), Vec::new());
        for problem in problems {
            let seen = self.0.entry(problem.with.clone()).or_default();
            *seen = (*seen + 1).min(LASTS + 1);
            if *seen == LASTS {
                lasting.push(problem);
            }
        }
        self.0.retain(|with, seen| {
            let lasts = problems.iter().any(|problem| problem.with == *with);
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
        let mut problem_log = ProblemLog::default();
        let problem = [HealthProblem::new("the disk", "hangs".into())];
        let mut looks = |problems: &[HealthProblem], times: u32| {
            let mut logged = Vec::new();
            for _ in 0..times {
                let (lasting, over) = problem_log.update(problems);
                logged.extend(lasting.iter().map(|problem| problem.text.clone()));
                logged.extend(over.iter().map(|with| format!("over: {with}")));
            }
            logged
        };
        assert!(looks(&problem, LASTS - 1).is_empty() && looks(&[], 3).is_empty(), "it was short");
        assert_eq!(looks(&problem, 3 * LASTS), ["hangs"]);
        assert_eq!(looks(&[], 3), ["over: the disk"]);
    }
}
