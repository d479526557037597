//! Remote workers, which run functions in other processes, and may join or leave at any time.
//!
//! A remote worker is a client. It polls each node for turns, and reports the outcome of each. The rules only forward
//! these requests to [`RemoteWorkers`], which holds the pending calls for functions that the node's program lacks. None of
//! this is durable: a lost turn counts as failed, and is retried like any other.

use crate::replay::{MAX_SUSPENDED, TURN_TIMEOUT, Worker};
use crate::rules::workflows::Client;
use crate::service::PAUSE;
use crate::step::{NO_WORKER, Next, Report, Text, Told, Turn, WORKER_GONE, without_mark};
use anabranch::calls::panic_message;
use anabranch::client::{CallError, ConnectError};
use anabranch::core::node::{NodeIndex, instance_of, partition_of};
use anabranch::deploy::Deployment;
use anabranch::{Data, kept};
use std::collections::hash_map::RandomState;
use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

/// The long-poll timeout: an idle worker gets an empty response after this time, and polls again.
const POLL: Duration = Duration::from_secs(1);
/// A worker that has not polled for this long is considered dead.
const WORKER_TIMEOUT: Duration = Duration::from_secs(3);
/// A worker whose thread has been blocked for this long returns the turns that it has not begun.
const BLOCKED: Duration = Duration::from_secs(2);
/// The shortest and longest retry delay, in milliseconds, of a run without a worker. Such runs retry at one per
/// millisecond.
const RETRY_DELAYS: (u64, u64) = (1000, 60_000);

fn random() -> u64 {
    RandomState::new().hash_one(0)
}

/// The remote workers known to a node's process.
#[derive(Default)]
pub(crate) struct RemoteWorkers(Mutex<Registry>);

#[derive(Default)]
struct Registry {
    workers: BTreeMap<u64, RemoteWorker>,
    /// The turns in flight, by number: the worker's ID, and the channel to the waiting call.
    open: HashMap<u64, (u64, oneshot::Sender<Result<Next, String>>)>,
    /// The worker of each run's last turn. Only that worker may resume its suspended function. There are two
    /// generations, the newer first.
    last_workers: [HashMap<(Text, u64), u64>; 2],
    /// The latest retry time assigned to a run without a worker.
    last_retry_at: u64,
}

/// A node's view of a remote worker.
struct RemoteWorker {
    functions: Vec<Text>,
    last_heard: Instant,
    /// The number of its turns in flight, and when it was last assigned one.
    load: (usize, Instant),
    /// Assigned turns that it has not fetched yet.
    waiting: Vec<(u64, Turn)>,
    /// The number and the turns of the last poll that was served, in case that poll is repeated.
    last_response: (u64, Vec<(u64, Turn)>),
    /// The number of its latest poll.
    last_poll: u64,
    wake: Arc<Notify>,
}

impl Registry {
    fn last_worker(&self, turn: &Turn) -> Option<u64> {
        let run = || (turn.run.clone(), turn.born);
        self.last_workers.iter().filter(|all| !all.is_empty()).find_map(|all| all.get(&run())).copied()
    }

    fn set_last_worker(&mut self, run: (Text, u64), worker: Option<u64>) {
        self.last_workers.iter_mut().for_each(|all| _ = all.remove(&run));
        let [later, before] = &mut self.last_workers;
        if later.len() >= MAX_SUSPENDED {
            *before = std::mem::take(later);
        }
        later.extend(worker.map(|worker| (run, worker)));
    }

    /// Removes the workers that have timed out, which fails their turns.
    fn expire(&mut self) {
        let before = self.workers.len();
        self.workers.retain(|_, RemoteWorker { last_heard, load: (turns, _), functions, .. }| {
            let is_alive = last_heard.elapsed() < WORKER_TIMEOUT;
            if !is_alive && *turns > 0 {
                tracing::warn!(
                    ?functions,
                    "a worker is silent, or this node stalled: the worker's {turns} steps are reassigned"
                );
            }
            is_alive
        });
        if self.workers.len() < before {
            let workers = &self.workers;
            self.open.retain(|_, (worker, _)| workers.contains_key(worker));
            // A removed worker may return without having received its last turn.
            self.last_workers.iter_mut().for_each(|all| all.retain(|_, worker| workers.contains_key(worker)));
        }
    }

    /// Assigns a turn to a worker. If there is no suitable worker, returns the turn's outcome as `Err`.
    fn assign(&mut self, turn: Turn) -> Result<(u64, oneshot::Receiver<Result<Next, String>>), Box<Next>> {
        self.expire();
        let run = (turn.run.clone(), turn.born);
        let id = match &turn.told {
            Told::All(function, ..) => {
                let candidates =
                    self.workers.iter().filter(|(_, worker)| worker.functions.contains(function));
                let Some((&id, _)) = candidates.min_by_key(|(_, worker)| worker.load) else {
                    self.set_last_worker(run, None);
                    self.last_retry_at =
                        (self.last_retry_at + 1).clamp(turn.now + RETRY_DELAYS.0, turn.now + RETRY_DELAYS.1);
                    let why = format!("{NO_WORKER} `{function}`");
                    return Err(Next::Fails(why, self.last_retry_at).into());
                };
                id
            }
            _ => self.last_worker(&turn).ok_or(Next::Forgotten)?,
        };
        let worker = self.workers.get_mut(&id).filter(|w| !w.functions.is_empty()).ok_or(Next::Forgotten)?;
        // Turn numbers are random, because a worker may report to a node that has restarted since.
        let (number, (sender, done)) = (random(), oneshot::channel());
        worker.load = (worker.load.0 + 1, Instant::now());
        worker.waiting.push((number, turn));
        worker.wake.notify_waiters();
        self.open.insert(number, (id, sender));
        self.set_last_worker(run, Some(id));
        Ok((number, done))
    }

    /// Removes a turn that has completed or was abandoned.
    fn close(&mut self, number: u64) -> Option<oneshot::Sender<Result<Next, String>>> {
        let (id, sender) = self.open.remove(&number)?;
        self.workers.entry(id).and_modify(|worker| worker.load.0 -= 1);
        Some(sender)
    }
}

/// A guard that closes a turn even if its call is dropped.
struct OpenTurn<'e>(&'e RemoteWorkers, u64);

impl Drop for OpenTurn<'_> {
    fn drop(&mut self) {
        self.0.registry().close(self.1);
    }
}

impl RemoteWorkers {
    fn registry(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a remote worker had the run's last turn.
    pub fn has_run(&self, turn: &Turn) -> bool {
        self.registry().last_worker(turn).is_some()
    }

    /// Runs a turn on a remote worker, and returns the function's next action.
    pub async fn advance(&self, turn: Turn) -> Result<Next, String> {
        let now = turn.now;
        let (number, mut done) = match self.registry().assign(turn) {
            Ok(assigned) => assigned,
            Err(next) => return Ok(*next),
        };
        let _open = OpenTurn(self, number);
        loop {
            match timeout(POLL / 4, &mut done).await {
                Ok(Ok(next)) => return next,
                Ok(Err(_)) => return Ok(Next::Fails(WORKER_GONE.into(), now)),
                Err(_) => self.registry().expire(),
            }
        }
    }

    /// Handles a worker's report. For a poll, returns the worker's next turns.
    pub async fn meet(&self, report: Report) -> Vec<(u64, Turn)> {
        let (id, poll_number, functions) = match report {
            Report::Ready(id, poll_number, functions) => (id, poll_number, functions),
            Report::Did(number, next) => {
                if let Some(sender) = self.registry().close(number) {
                    _ = sender.send(Arc::unwrap_or_clone(next));
                }
                return Vec::new();
            }
        };
        let (now, is_leaving) = (Instant::now(), functions.is_empty());
        let wake = {
            let mut registry = self.registry();
            registry.expire();
            let (waiting, last_response, wake) = Default::default();
            let new = RemoteWorker {
                functions: Vec::new(),
                last_heard: now,
                load: (0, now),
                waiting,
                last_response,
                last_poll: 0,
                wake,
            };
            let worker = registry.workers.entry(id).or_insert(new);
            if poll_number < worker.last_poll {
                return Vec::new();
            }
            (worker.functions, worker.last_heard, worker.last_poll) = (functions, now, poll_number);
            worker.wake.clone()
        };
        let take = || {
            let mut registry = self.registry();
            let worker = registry.workers.get_mut(&id).filter(|worker| worker.last_poll == poll_number)?;
            if worker.last_response.0 != poll_number || worker.last_response.1.is_empty() {
                worker.last_response = (poll_number, std::mem::take(&mut worker.waiting));
            }
            Some(worker.last_response.1.clone())
        };
        let woken = wake.notified();
        match take() {
            Some(turns) if turns.is_empty() && !is_leaving => {
                let _ = timeout(POLL, woken).await;
                take().unwrap_or_default()
            }
            turns => turns.unwrap_or_default(),
        }
    }
}

/// Runs turns for the nodes of a deployment until `stop` completes.
pub(crate) async fn work(
    deployment: &Deployment,
    worker: Worker,
    stop: impl Future<Output = ()>,
) -> Result<(), ConnectError> {
    let (deployment, worker, functions) = (deployment.clone(), Arc::new(worker), Handle::current());
    let ((stops, stopping), (ends, ended)) = (watch::channel(false), oneshot::channel());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let poll_nodes = async move {
        let client = Client::connect(&deployment).await?.with_timeout(WORKER_TIMEOUT);
        let (mut nodes, max_report_bytes) = (JoinSet::new(), deployment.limits.frame_bytes / 2);
        for (node, lane) in lanes(&deployment) {
            let (client, worker, functions) = (client.clone(), worker.clone(), functions.clone());
            nodes.spawn(
                Lane { client, node, lane, max_report_bytes, worker, functions }.work(stopping.clone()),
            );
        }
        tokio::select! {
            _ = nodes.join_all() => {}
            () = dropped(stopping) => {}
        }
        Ok(())
    };
    // Polls from a separate thread, so that a function that blocks its own thread does not make the worker appear dead.
    std::thread::Builder::new()
        .name("worker".into())
        .spawn(move || _ = ends.send(runtime.block_on(poll_nodes)))?;
    let mut ended = pin!(async { ended.await.expect("the thread says how it ends") });
    tokio::select! {
        () = stop => stops.send_replace(true),
        ended = &mut ended => return ended,
    };
    ended.await
}

/// Returns once the sender has been dropped.
async fn dropped(mut value: watch::Receiver<bool>) {
    while value.changed().await.is_ok() {}
}

/// Returns each node's name, with a lane number that routes to that node.
fn lanes(deployment: &Deployment) -> Vec<(String, u64)> {
    let layout = deployment.layout();
    let size = &layout.roles[0];
    let lane = |node: NodeIndex| {
        let position = layout.position(node)?;
        let routes_to_node = |lane: &u64| {
            let route = lane.route();
            (instance_of(route, size.instances), partition_of(route.into(), size.partitions))
                == (position.instance, position.partition)
        };
        let lane = (0..u64::MAX).find(routes_to_node).expect("some key lies on each node");
        Some((deployment.node_name(node), lane))
    };
    (0..layout.nodes()).map(NodeIndex).filter_map(lane).collect()
}

/// A worker's connection to one node.
struct Lane {
    client: Client,
    node: String,
    lane: u64,
    /// A report above this size may not fit into a frame.
    max_report_bytes: usize,
    worker: Arc<Worker>,
    /// The runtime on which functions run.
    functions: Handle,
}

/// A guard that aborts a task when it is dropped.
struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Lane {
    /// Polls for turns, and runs them. A stopping or blocked worker offers no functions, but keeps the turns that it
    /// has begun.
    async fn work(self, stopping: watch::Receiver<bool>) {
        let (id, mut poll_number, mut turns) = (random(), 1, JoinSet::new());
        let probe = || (self.functions.spawn(async {}), Instant::now());
        let (mut probed, mut last_warning) = (probe(), None);
        loop {
            while turns.try_join_next().is_some() {}
            if probed.0.is_finished() {
                probed = probe();
            }
            let (stops, blocked) =
                (*stopping.borrow(), !probed.0.is_finished() && probed.1.elapsed() > BLOCKED);
            let functions = if stops || blocked { Vec::new() } else { self.worker.functions() };
            let warning = match self.client.work(self.lane, Report::Ready(id, poll_number, functions)).await {
                Ok(assigned) => {
                    poll_number += 1;
                    assigned.into_iter().for_each(|(number, turn)| _ = turns.spawn(self.turn(number, turn)));
                    blocked
                        .then(|| "a function blocks its thread: put that into `spawn_blocking`".to_string())
                }
                Err(why) => Some(why.to_string()),
            };
            if let Some(why) = warning.as_ref().filter(|_| warning != last_warning) {
                tracing::warn!(node = self.node, "a worker takes no work of a node, and keeps trying: {why}");
            }
            last_warning = warning;
            if stops && turns.is_empty() {
                return;
            }
            if stops || last_warning.is_some() {
                sleep(PAUSE).await;
            }
        }
    }

    /// Starts a turn. The returned future reports its outcome to the node.
    fn turn(&self, number: u64, turn: Turn) -> impl Future<Output = ()> + use<> {
        let (now, (begins, begun)) = (turn.now, oneshot::channel());
        let next = self.worker.clone().advance(turn);
        // A turn that was already returned to the node must not start.
        let task = self
            .functions
            .spawn(async move { if begins.send(()).is_ok() { next.await } else { Ok(Next::Forgotten) } });
        let (abort_guard, Lane { client, lane, max_report_bytes, .. }) =
            (AbortOnDrop(task.abort_handle()), self);
        let (client, lane, max_report_bytes) = (client.clone(), *lane, *max_report_bytes);
        async move {
            let mut next = match timeout(BLOCKED, begun).await {
                Err(_) => Ok(Next::Fails("another function blocks the thread of its worker".into(), now)),
                Ok(_) => match timeout(TURN_TIMEOUT, task).await {
                    Ok(Ok(next)) => next,
                    Ok(Err(error)) => {
                        Err(error.try_into_panic().map_or("its worker ends".into(), |p| panic_message(&*p)))
                    }
                    Err(_) => Err(format!("no response within {TURN_TIMEOUT:?}")),
                },
            };
            drop(abort_guard);
            // After this time, the node considers the worker dead.
            let until = Instant::now() + WORKER_TIMEOUT * 2;
            while Instant::now() < until {
                match client.work(lane, Report::Did(number, next.clone().into())).await {
                    Ok(_) => return,
                    Err(CallError::NotSent(_)) if kept::encode(&next).len() > max_report_bytes => {
                        let what = match &next {
                            Ok(Next::Step(name, ..)) => format!("the step `{}`", without_mark(name)),
                            Ok(Next::Done(_)) => "its result".into(),
                            _ => "its error".into(),
                        };
                        let bytes = kept::encode(&next).len();
                        next = Err(format!(
                            "{what} has {bytes} bytes, too many for a worker to send (`frame_bytes` of a deployment)"
                        ));
                    }
                    Err(_) => sleep(PAUSE).await,
                }
            }
        }
    }
}
