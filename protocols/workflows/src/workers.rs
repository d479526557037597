//! Remote workers, which run functions in other processes, and may join or leave at any time.
//!
//! A remote worker is a client. It polls each node for turns, and reports the outcome of each. The rules only forward
//! these requests to [`Elsewhere`], which holds the pending calls for functions that the node's program lacks. None of
//! this is durable: a lost turn counts as failed, and is retried like any other.

use crate::replay::{KEPT, TURN_TIMEOUT, Worker};
use crate::rules::workflows::Client;
use crate::service::PAUSE;
use crate::step::{NO_WORKER, Next, Report, Text, Told, Turn, WORKER_GONE, shown};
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
const SILENT: Duration = Duration::from_secs(3);
/// A worker whose thread has been blocked for this long returns the turns that it has not begun.
const BLOCKED: Duration = Duration::from_secs(2);
/// The shortest and longest retry delay, in milliseconds, of a run without a worker. Such runs retry at one per
/// millisecond.
const LOOKS: (u64, u64) = (1000, 60_000);

fn random() -> u64 {
    RandomState::new().hash_one(0)
}

/// The remote workers known to a node's process.
#[derive(Default)]
pub(crate) struct Elsewhere(Mutex<Known>);

#[derive(Default)]
struct Known {
    workers: BTreeMap<u64, Remote>,
    /// The turns in flight, by number: the worker's ID, and the channel to the waiting call.
    open: HashMap<u64, (u64, oneshot::Sender<Result<Next, String>>)>,
    /// The worker of each run's last turn. Only that worker may resume its suspended function. There are two
    /// generations, the newer first.
    keepers: [HashMap<(Text, u64), u64>; 2],
    /// The latest retry time assigned to a run without a worker.
    looks_at: u64,
}

/// A node's view of a remote worker.
struct Remote {
    functions: Vec<Text>,
    heard: Instant,
    /// The number of its turns in flight, and when it was last assigned one.
    load: (usize, Instant),
    /// Assigned turns that it has not fetched yet.
    waiting: Vec<(u64, Turn)>,
    /// The number and the turns of the last poll that was served, in case that poll is repeated.
    told: (u64, Vec<(u64, Turn)>),
    /// The number of its latest poll.
    asked: u64,
    wake: Arc<Notify>,
}

impl Known {
    fn keeper(&self, turn: &Turn) -> Option<u64> {
        let run = || (turn.run.clone(), turn.born);
        self.keepers.iter().filter(|all| !all.is_empty()).find_map(|all| all.get(&run())).copied()
    }

    fn keep(&mut self, run: (Text, u64), worker: Option<u64>) {
        self.keepers.iter_mut().for_each(|all| _ = all.remove(&run));
        let [later, before] = &mut self.keepers;
        if later.len() >= KEPT {
            *before = std::mem::take(later);
        }
        later.extend(worker.map(|worker| (run, worker)));
    }

    /// Removes the workers that have timed out, which fails their turns.
    fn expire(&mut self) {
        let before = self.workers.len();
        self.workers.retain(|_, Remote { heard, load: (turns, _), functions, .. }| {
            let is_there = heard.elapsed() < SILENT;
            if !is_there && *turns > 0 {
                tracing::warn!(
                    ?functions,
                    "a worker is silent, or this node stalled: the worker's {turns} steps are reassigned"
                );
            }
            is_there
        });
        if self.workers.len() < before {
            let workers = &self.workers;
            self.open.retain(|_, (worker, _)| workers.contains_key(worker));
            // A removed worker may return without having received its last turn.
            self.keepers.iter_mut().for_each(|all| all.retain(|_, worker| workers.contains_key(worker)));
        }
    }

    /// Assigns a turn to a worker. If there is no suitable worker, returns the turn's outcome as `Err`.
    fn give(&mut self, turn: Turn) -> Result<(u64, oneshot::Receiver<Result<Next, String>>), Box<Next>> {
        self.expire();
        let run = (turn.run.clone(), turn.born);
        let id = match &turn.told {
            Told::All(function, ..) => {
                let able = self.workers.iter().filter(|(_, worker)| worker.functions.contains(function));
                let Some((&id, _)) = able.min_by_key(|(_, worker)| worker.load) else {
                    self.keep(run, None);
                    self.looks_at = (self.looks_at + 1).clamp(turn.now + LOOKS.0, turn.now + LOOKS.1);
                    let why = format!("{NO_WORKER} `{function}`");
                    return Err(Next::Fails(why, self.looks_at).into());
                };
                id
            }
            _ => self.keeper(&turn).ok_or(Next::Forgotten)?,
        };
        let worker = self.workers.get_mut(&id).filter(|w| !w.functions.is_empty()).ok_or(Next::Forgotten)?;
        // Turn numbers are random, because a worker may report to a node that has restarted since.
        let (number, (did, done)) = (random(), oneshot::channel());
        worker.load = (worker.load.0 + 1, Instant::now());
        worker.waiting.push((number, turn));
        worker.wake.notify_waiters();
        self.open.insert(number, (id, did));
        self.keep(run, Some(id));
        Ok((number, done))
    }

    /// Removes a turn that has completed or was abandoned.
    fn close(&mut self, number: u64) -> Option<oneshot::Sender<Result<Next, String>>> {
        let (id, did) = self.open.remove(&number)?;
        self.workers.entry(id).and_modify(|worker| worker.load.0 -= 1);
        Some(did)
    }
}

/// A guard that closes a turn even if its call is dropped.
struct Open<'e>(&'e Elsewhere, u64);

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.known().close(self.1);
    }
}

impl Elsewhere {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a remote worker had the run's last turn.
    pub fn keeps(&self, turn: &Turn) -> bool {
        self.known().keeper(turn).is_some()
    }

    /// Runs a turn on a remote worker, and returns the function's next action.
    pub async fn advance(&self, turn: Turn) -> Result<Next, String> {
        let now = turn.now;
        let (number, mut done) = match self.known().give(turn) {
            Ok(given) => given,
            Err(next) => return Ok(*next),
        };
        let _open = Open(self, number);
        loop {
            match timeout(POLL / 4, &mut done).await {
                Ok(Ok(next)) => return next,
                Ok(Err(_)) => return Ok(Next::Fails(WORKER_GONE.into(), now)),
                Err(_) => self.known().expire(),
            }
        }
    }

    /// Handles a worker's report. For a poll, returns the worker's next turns.
    pub async fn meet(&self, report: Report) -> Vec<(u64, Turn)> {
        let (id, question, functions) = match report {
            Report::Ready(id, question, functions) => (id, question, functions),
            Report::Did(number, next) => {
                if let Some(did) = self.known().close(number) {
                    _ = did.send(Arc::unwrap_or_clone(next));
                }
                return Vec::new();
            }
        };
        let (now, leaves) = (Instant::now(), functions.is_empty());
        let wake = {
            let mut known = self.known();
            known.expire();
            let (waiting, told, wake) = Default::default();
            let new =
                Remote { functions: Vec::new(), heard: now, load: (0, now), waiting, told, asked: 0, wake };
            let worker = known.workers.entry(id).or_insert(new);
            if question < worker.asked {
                return Vec::new();
            }
            (worker.functions, worker.heard, worker.asked) = (functions, now, question);
            worker.wake.clone()
        };
        let take = || {
            let mut known = self.known();
            let worker = known.workers.get_mut(&id).filter(|worker| worker.asked == question)?;
            if worker.told.0 != question || worker.told.1.is_empty() {
                worker.told = (question, std::mem::take(&mut worker.waiting));
            }
            Some(worker.told.1.clone())
        };
        let woken = wake.notified();
        match take() {
            Some(turns) if turns.is_empty() && !leaves => {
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
    let talk = async move {
        let client = Client::connect(&deployment).await?.with_timeout(SILENT);
        let (mut nodes, most) = (JoinSet::new(), deployment.limits.frame_bytes / 2);
        for (node, lane) in lanes(&deployment) {
            let (client, worker, functions) = (client.clone(), worker.clone(), functions.clone());
            nodes.spawn(Lane { client, node, lane, most, worker, functions }.work(stopping.clone()));
        }
        tokio::select! {
            _ = nodes.join_all() => {}
            () = dropped(stopping) => {}
        }
        Ok(())
    };
    // Polls from a separate thread, so that a function that blocks its own thread does not make the worker appear dead.
    std::thread::Builder::new().name("worker".into()).spawn(move || _ = ends.send(runtime.block_on(talk)))?;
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
    let seats = (0..layout.nodes()).filter_map(|node| layout.seat(NodeIndex(node)));
    let lane = |seat: anabranch::core::node::NodePosition| {
        let goes = |lane: &u64| {
            let route = lane.route();
            (instance_of(route, size.instances), partition_of(route.into(), size.partitions))
                == (seat.instance, seat.partition)
        };
        (deployment.seat_name(seat), (0..u64::MAX).find(goes).expect("some key lies on each node"))
    };
    seats.map(lane).collect()
}

/// A worker's connection to one node.
struct Lane {
    client: Client,
    node: String,
    lane: u64,
    /// A report above this size may not fit into a frame.
    most: usize,
    worker: Arc<Worker>,
    /// The runtime on which functions run.
    functions: Handle,
}

/// A guard that aborts a task when it is dropped.
struct Aborts(AbortHandle);

impl Drop for Aborts {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Lane {
    /// Polls for turns, and runs them. A stopping or blocked worker offers no functions, but keeps the turns that it
    /// has begun.
    async fn work(self, stopping: watch::Receiver<bool>) {
        let (id, mut question, mut turns) = (random(), 1, JoinSet::new());
        let probe = || (self.functions.spawn(async {}), Instant::now());
        let (mut probed, mut said) = (probe(), None);
        loop {
            while turns.try_join_next().is_some() {}
            if probed.0.is_finished() {
                probed = probe();
            }
            let (stops, blocked) =
                (*stopping.borrow(), !probed.0.is_finished() && probed.1.elapsed() > BLOCKED);
            let functions = if stops || blocked { Vec::new() } else { self.worker.functions() };
            let trouble = match self.client.work(self.lane, Report::Ready(id, question, functions)).await {
                Ok(given) => {
                    question += 1;
                    given.into_iter().for_each(|(number, turn)| _ = turns.spawn(self.turn(number, turn)));
                    blocked
                        .then(|| "a function blocks its thread: put that into `spawn_blocking`".to_string())
                }
                Err(why) => Some(why.to_string()),
            };
            if let Some(why) = trouble.as_ref().filter(|_| trouble != said) {
                tracing::warn!(node = self.node, "a worker takes no work of a node, and keeps trying: {why}");
            }
            said = trouble;
            if stops && turns.is_empty() {
                return;
            }
            if stops || said.is_some() {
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
        let (aborts, Lane { client, lane, most, .. }) = (Aborts(task.abort_handle()), self);
        let (client, lane, most) = (client.clone(), *lane, *most);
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
            drop(aborts);
            // After this time, the node considers the worker dead.
            let until = Instant::now() + SILENT * 2;
            while Instant::now() < until {
                match client.work(lane, Report::Did(number, next.clone().into())).await {
                    Ok(_) => return,
                    Err(CallError::NotSent(_)) if kept::encode(&next).len() > most => {
                        let what = match &next {
                            Ok(Next::Step(name, ..)) => format!("the step `{}`", shown(name)),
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
