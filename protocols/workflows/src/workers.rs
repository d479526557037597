//! Workers in other processes, which come and go.
//!
//! Such a worker is a client. It asks each node for turns, again and again, and says what came of each. The rules only pass both on, to
//! [`Elsewhere`], where the calls wait whose function the node's own program lacks. Nothing of this is durable: a turn that is lost
//! has failed, and is tried again as any other.

use crate::replay::{KEPT, PATIENCE, Worker};
use crate::rules::workflows::Client;
use crate::service::PAUSE;
use crate::step::{NO_WORKER, Next, Report, Text, Told, Turn, WORKER_GONE, shown};
use anabranch::calls::panicked;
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

/// A worker for which there is nothing to do is told so after this time, and asks again.
const POLL: Duration = Duration::from_secs(1);
/// One that has not asked for so long is gone.
const SILENT: Duration = Duration::from_secs(3);
/// A worker that has begun nothing for so long gives its turns back.
const BLOCKED: Duration = Duration::from_secs(2);
/// Runs without a worker look for one after so many milliseconds. If they are many, one looks in each millisecond, for which it waits so long at most.
const LOOKS: (u64, u64) = (1000, 60_000);

fn random() -> u64 {
    RandomState::new().hash_one(0)
}

/// The workers that a node's process has heard of.
#[derive(Default)]
pub(crate) struct Elsewhere(Mutex<Known>);

#[derive(Default)]
struct Known {
    workers: BTreeMap<u64, Remote>,
    /// Turns that are not over, by number: who has it, and who waits for it.
    open: HashMap<u64, (u64, oneshot::Sender<Result<Next, String>>)>,
    /// Who had a run's last turn: nobody else may go on with a function that it has kept. The later runs, and those before them.
    keepers: [HashMap<(Text, u64), u64>; 2],
    /// When the last run without a worker will look for one.
    looks_at: u64,
}

/// A worker, as a node sees it.
struct Remote {
    functions: Vec<Text>,
    heard: Instant,
    /// How many turns it has, and when it was last given one.
    load: (usize, Instant),
    /// Those that it has yet to ask for.
    waiting: Vec<(u64, Turn)>,
    /// Its last question that was answered with some, and these.
    told: (u64, Vec<(u64, Turn)>),
    /// The number of its last question.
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

    /// Forgets who is silent, which ends the wait for its turns.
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
            // It may come back, and lack what it was told last.
            self.keepers.iter_mut().for_each(|all| all.retain(|_, worker| workers.contains_key(worker)));
        }
    }

    /// Gives a turn to a worker; or says what comes of it, if there is none.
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
        // A worker may answer a node that has been restarted since.
        let (number, (did, done)) = (random(), oneshot::channel());
        worker.load = (worker.load.0 + 1, Instant::now());
        worker.waiting.push((number, turn));
        worker.wake.notify_waiters();
        self.open.insert(number, (id, did));
        self.keep(run, Some(id));
        Ok((number, done))
    }

    /// A turn is over, or nobody waits for it any more.
    fn close(&mut self, number: u64) -> Option<oneshot::Sender<Result<Next, String>>> {
        let (id, did) = self.open.remove(&number)?;
        self.workers.entry(id).and_modify(|worker| worker.load.0 -= 1);
        Some(did)
    }
}

/// Ends a turn also if its call is dropped.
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

    /// Whether one of them had the run's last turn.
    pub fn keeps(&self, turn: &Turn) -> bool {
        self.known().keeper(turn).is_some()
    }

    /// Has one of them say what a function does next.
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

    /// Hears a worker. Gives its next turns, if it asks for some.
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

/// Works for the nodes of a deployment until it is told to stop.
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
    // A function that blocks its thread must not make the worker look gone.
    std::thread::Builder::new().name("worker".into()).spawn(move || _ = ends.send(runtime.block_on(talk)))?;
    let mut ended = pin!(async { ended.await.expect("the thread says how it ends") });
    tokio::select! {
        () = stop => stops.send_replace(true),
        ended = &mut ended => return ended,
    };
    ended.await
}

/// Comes back when nobody can change the value any more.
async fn dropped(mut value: watch::Receiver<bool>) {
    while value.changed().await.is_ok() {}
}

/// Each node's name, with a number that is routed to it.
fn lanes(deployment: &Deployment) -> Vec<(String, u64)> {
    let layout = deployment.layout();
    let size = &layout.roles[0];
    let seats = (0..layout.nodes()).filter_map(|node| layout.seat(NodeIndex(node)));
    let lane = |seat: anabranch::core::node::Seat| {
        let goes = |lane: &u64| {
            let route = lane.route();
            (instance_of(route, size.instances), partition_of(route.into(), size.partitions))
                == (seat.instance, seat.partition)
        };
        (deployment.seat_name(seat), (0..u64::MAX).find(goes).expect("some key lies on each node"))
    };
    seats.map(lane).collect()
}

/// A worker's dealings with one node.
struct Lane {
    client: Client,
    node: String,
    lane: u64,
    /// A report that is longer may not fit into a frame.
    most: usize,
    worker: Arc<Worker>,
    /// Where functions run.
    functions: Handle,
}

/// Ends a task when it is dropped.
struct Aborts(AbortHandle);

impl Drop for Aborts {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Lane {
    /// Asks for turns, and carries them out. Who stops, or cannot run anything, offers no function, and keeps the turns that it has begun.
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

    /// Begins a turn, and gives what tells the node of its end.
    fn turn(&self, number: u64, turn: Turn) -> impl Future<Output = ()> + use<> {
        let (now, (begins, begun)) = (turn.now, oneshot::channel());
        let next = self.worker.clone().advance(turn);
        // A turn that was given back does not begin.
        let task = self
            .functions
            .spawn(async move { if begins.send(()).is_ok() { next.await } else { Ok(Next::Forgotten) } });
        let (aborts, Lane { client, lane, most, .. }) = (Aborts(task.abort_handle()), self);
        let (client, lane, most) = (client.clone(), *lane, *most);
        async move {
            let mut next = match timeout(BLOCKED, begun).await {
                Err(_) => Ok(Next::Fails("another function blocks the thread of its worker".into(), now)),
                Ok(_) => match timeout(PATIENCE, task).await {
                    Ok(Ok(next)) => next,
                    Ok(Err(error)) => {
                        Err(error.try_into_panic().map_or("its worker ends".into(), |p| panicked(&*p)))
                    }
                    Err(_) => Err(format!("no response within {PATIENCE:?}")),
                },
            };
            drop(aborts);
            // After that the node has given this worker up.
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
