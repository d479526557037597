//! The RESP proxy: accepts Redis clients, and submits their commands to the replicated log in batches.
//!
//! - A [`Unit`] is a run of commands from one client. A client has at most one unit in flight per shard, because two
//!   could be reordered. This preserves the [`Order`] of its pipeline.
//! - A free [`Lane`] takes the waiting units, and submits them as one log command.
//! - Each lane is a client of the deployment with one request in flight at a time. Replicas keep a session's outcomes
//!   as long as its requests overlap, and outcomes can be large.
//! - Read-only units have separate lanes to the replicas, which respond without using a log slot.
//!
//! # Shards
//! `SHARD` returns their number. `TIME` and keyless transactions go to the selected shard, by default 0. Commands that
//! apply to a whole shard are not allowed in transactions. With [`Order::Shard`], no command is reordered across a
//! transaction, `WATCH` or a connection command. If one shard's outcome is unknown, the connection closes after the
//! replies that precede that shard's first command, and later commands in other shards may have been executed.
//!
//! # Limits on clients
//! - Idle and unauthenticated connections count towards the limit, which `ulimit -n` may lower.
//! - An incomplete request may have 8 MiB and 2²⁰ words, an inline command 64 KiB, and a request before authentication
//!   16 KiB. `HINCRBY` and `HINCRBYFLOAT` take 64 KiB less. A transaction's 8 MiB include its watched keys.
//! - A client with 64 MiB of unread replies gets backpressure. Beyond 1 GiB in flight, connections above their share
//!   are closed.
//! - A reply to `MGET` or `HMGET` has at most 64 MiB, but one to `KEYS *` can be as large as the data. Once a batch's
//!   replies exceed 64 MiB, reads, `GETEX`, `SPOP` and a `SET … GET` that changes nothing get `-TRYAGAIN`. In a
//!   transaction they are executed, and their replies become `-ERR`.
//! - Short writes overtake queued writes above 256 KiB.

mod memory;

pub use memory::MaxMemory;

use crate::kv::{Command, Outcome, Unit};
use crate::placement::Placement;
use crate::resp::REQUEST_BYTES;
use crate::session::{Ended, Next, Order, Session};
use anabranch::Bytes;
use anabranch::Data;
use anabranch::client::{CallError, Client, ConnectError};
use anabranch::core::node::Protocol;
use anabranch::core::wire::Reader;
use anabranch::deploy::Deployment;
use bytes::{Buf, BytesMut};
use memory::Gauge;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::ReadHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// Number of batches in flight, so that ordering one batch overlaps with executing another.
const LANES: usize = 4;
/// A batch of this size takes no further unit, because replicas keep many batches in memory.
const BATCH_BYTES: usize = 256 << 10;
/// Limit on the bytes in flight in units that exceed [`BATCH_BYTES`]. A unit above this limit is sent alone. More data
/// would only queue between the nodes, where it delays other clients and makes the leader appear stalled.
const LONG_BYTES: usize = LANES * BATCH_BYTES;
/// The smallest `frame_bytes` that fits every batch.
pub const FRAME_BYTES: usize = REQUEST_BYTES + 4 * BATCH_BYTES;
/// The longest time that a unit waits for its batch to fill. A dead node may be blocking one of the lanes.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// When a batch fails, the queued units fail too if they have waited this long for a lane.
const BACKLOG: Duration = Duration::from_secs(1);
/// Minimum free buffer space for a socket read.
const READ_BYTES: usize = 64 << 10;
/// Limit on the input buffered for a client that is not reading its replies.
const AHEAD_BYTES: usize = 8 * REQUEST_BYTES;
/// An input buffer with less data than this releases its spare capacity, because most clients are usually idle.
const SHORT_BYTES: usize = 4 << 10;
/// Memory budget for the unprocessed requests and unsent replies of all clients. Above it, clients that exceed their
/// share are disconnected, so the total stays below twice the budget.
const ALL_BYTES: usize = 1 << 30;
/// Timeout for asking another replica whether it has a backup's snapshot.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of concurrent clients.
const CLIENTS: usize = 10_000;

/// A connection that submits one batch at a time for ordering and execution.
pub trait Lane: Send + 'static {
    /// Submits an encoded [`Command`], and returns its outcome.
    fn submit(&mut self, command: Bytes) -> impl Future<Output = Result<Outcome, CallError<Bytes>>> + Send;
    /// The time for the next batch, in milliseconds since 1970. By default, for a store without nodes, this machine's.
    fn now(&mut self) -> impl Future<Output = Result<u64, CallError<Bytes>>> + Send {
        std::future::ready(Ok(
            SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
        ))
    }
}

/// The lanes to one shard.
pub struct Lanes<L> {
    /// Lanes to the replicated log.
    pub log: Vec<L>,
    /// Lanes for read-only units. If there are none, reads go through the log too.
    pub reads: Vec<L>,
}

/// A lane to a deployment.
pub struct Remote {
    client: Client,
    request: u16,
    /// Number of replica slots that may be sent the same request. Zero for a log lane, where a resend would execute
    /// twice.
    replicas: u32,
    /// The place that the shard must have.
    pub(crate) placement: Option<Placement>,
    /// The nodes' incarnations now, and when the placement was last verified. A shard may come back empty.
    incarnations: u64,
    verified_incarnations: Option<u64>,
}

impl Lane for Remote {
    async fn submit(&mut self, command: Bytes) -> Result<Outcome, CallError<Bytes>> {
        if let Some(placement) =
            self.placement.filter(|_| self.verified_incarnations != Some(self.incarnations))
        {
            placement.verify(self).await?;
            self.verified_incarnations = Some(self.incarnations);
        }
        self.send(command).await
    }

    async fn now(&mut self) -> Result<u64, CallError<Bytes>> {
        for _ in 0..500 {
            if let Some((now, incarnations)) = self.client.agreed_time_ms().await {
                self.incarnations = incarnations;
                return Ok(now);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Err(CallError::NotSent("no node has heard the time from a majority: see `anabranch status`".into()))
    }
}

impl Remote {
    pub(crate) async fn send(&mut self, command: Bytes) -> Result<Outcome, CallError<Bytes>> {
        let ask = async |client: &Client| {
            let answer = client.call_raw(self.request, command.clone(), None).await?;
            Outcome::decode(&mut Reader::shared(&answer))
                .map_err(|error| CallError::Unknown(format!("the response is malformed: {error}")))
        };
        let (mut outcome, mut replicas) = (ask(&self.client).await?, 0..self.replicas);
        // A client with one request in flight sticks to its replica, so the others must be addressed explicitly.
        while outcome.lacks_copy()
            && let Some(replica) = replicas.next()
        {
            outcome =
                ask(&self.client.clone().at(replica).with_timeout(REPLICA_TIMEOUT)).await.unwrap_or(outcome);
        }
        Ok(outcome)
    }
}

/// Opens lanes to a deployment. Keeps retrying while its nodes are unreachable.
pub async fn connect(
    protocol: &'static dyn Protocol,
    deployment: &Deployment,
) -> Result<Lanes<Remote>, ConnectError> {
    let requests = &protocol.requests;
    let tag = |name: &str| requests.iter().find(|request| request.name == name).map(|request| request.tag);
    let replicas =
        deployment.roles.iter().find(|role| role.name == "replica").map_or(0, |role| role.instances);
    let read = tag("read");
    let lane = |deployment: Deployment, request: u16, number: u32| async move {
        let replicas = if Some(request) == read { replicas } else { 0 };
        loop {
            // Spreads the reads over the replicas.
            match Client::connect_at(protocol, &deployment, number).await {
                // Nodes with a lot of data start slowly. Each attempt takes time, so the loop needs no sleep.
                Err(error @ ConnectError::Unreachable { .. }) if number == 0 => {
                    tracing::warn!("{error}; trying again")
                }
                Err(ConnectError::Unreachable { .. }) => {}
                client => {
                    return client.map(|client| Remote {
                        client,
                        request,
                        replicas,
                        placement: None,
                        incarnations: 0,
                        verified_incarnations: None,
                    });
                }
            }
        }
    };
    // Connects concurrently, because each lane waits a second for an unresponsive node.
    let begin = |request: Option<u16>| -> JoinSet<_> {
        (0..LANES as u32).filter_map(|number| Some(lane(deployment.clone(), request?, number))).collect()
    };
    let (log, reads) = (begin(Some(tag("submit").expect("the RESP proxy accepts commands"))), begin(read));
    Ok(Lanes {
        log: log.join_all().await.into_iter().collect::<Result<_, _>>()?,
        reads: reads.join_all().await.into_iter().collect::<Result<_, _>>()?,
    })
}

/// Serves Redis clients forever. `shards` holds the lanes to each shard. `durable` is reported by
/// `CONFIG GET appendonly`. If `password` is set, clients must authenticate first.
pub async fn serve(
    listener: TcpListener,
    shards: Vec<Lanes<impl Lane>>,
    durable: bool,
    password: Option<Arc<[u8]>>,
) {
    serve_in_order(listener, shards, durable, password, Order::default(), MaxMemory::Unlimited).await;
}

/// [`serve`] with a choice of the order in which pipelined commands take effect, and a limit on each shard's data. The
/// limit needs [read lanes](Lanes::reads).
pub async fn serve_in_order(
    listener: TcpListener,
    shards: Vec<Lanes<impl Lane>>,
    durable: bool,
    password: Option<Arc<[u8]>>,
    order: Order,
    max_memory: MaxMemory,
) {
    let several = shards.len() > 1;
    let store = |(number, lanes)| {
        Shard::new(lanes, if several { format!(" in group {number}") } else { String::new() }, max_memory)
    };
    let shard_queues: Arc<[Shard]> = shards.into_iter().enumerate().map(store).collect();
    let full: Arc<[_]> = shard_queues.iter().map(|shard| shard.is_full.clone()).collect();
    let (mut clients, usage) =
        (0, Arc::new(Usage { max_clients: max_clients(shard_queues.len()), ..Usage::default() }));
    loop {
        match listener.accept().await {
            Ok((socket, _)) => {
                let Some(share) = Share::of(&usage) else {
                    // Best effort: the write does not block.
                    let full = b"-ERR max number of clients reached\r\n";
                    let _ = socket.into_std().and_then(|mut socket| io::Write::write(&mut socket, full));
                    continue;
                };
                clients += 1;
                let session = Session::new(clients, durable)
                    .with_password(password.clone())
                    .with_full_flags(full.clone());
                let (session, shard_queues) =
                    (session.with_shards(shard_queues.len()).with_order(order), shard_queues.clone());
                tokio::spawn(async move {
                    if let Err(error) = serve_client(socket, session, &shard_queues, share).await {
                        tracing::debug!("a client's connection broke: {error}");
                    }
                });
            }
            Err(error) => {
                tracing::warn!("a client cannot be accepted: {error}");
                // The process may be out of file descriptors. Waits for some to be closed.
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Raises the limit on open files as far as allowed, and derives the maximum number of clients from it. Some
/// descriptors are reserved, to reject further clients with an error and to reconnect to restarted nodes.
fn max_clients(shards: usize) -> usize {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return CLIENTS };
    let files = match setrlimit(Resource::RLIMIT_NOFILE, hard, hard) {
        Ok(()) => hard,
        Err(_) => soft,
    };
    // Each lane has a connection to each node, and a shard has few nodes.
    let others = 128 * shards + 64;
    CLIENTS.min(usize::try_from(files).unwrap_or(CLIENTS).saturating_sub(others).max(16))
}

/// Tracks the number of clients and their total memory use.
#[derive(Default)]
struct Usage {
    /// Maximum number of clients.
    max_clients: usize,
    clients: AtomicUsize,
    bytes: AtomicUsize,
}

/// One client's part of the memory budget.
struct Share {
    usage: Arc<Usage>,
    bytes: usize,
}

impl Share {
    /// Admits a new client, or returns `None` if there are too many.
    fn of(usage: &Arc<Usage>) -> Option<Share> {
        if usage.clients.load(Relaxed) >= usage.max_clients {
            return None;
        }
        usage.clients.fetch_add(1, Relaxed);
        Some(Share { usage: usage.clone(), bytes: 0 })
    }

    /// Records the client's current memory use. Returns an error if the client must be disconnected.
    fn hold(&mut self, bytes: usize) -> io::Result<()> {
        self.usage.bytes.fetch_add(bytes, Relaxed);
        let all = self.usage.bytes.fetch_sub(self.bytes, Relaxed) - self.bytes;
        self.bytes = bytes;
        // Idle clients keep the larger shares that they got when there were fewer clients. So above 1.5 times the
        // budget, the remaining half is divided by the maximum number of clients.
        let shares = if all > ALL_BYTES / 2 * 3 {
            2 * self.usage.max_clients
        } else {
            self.usage.clients.load(Relaxed)
        };
        if all > ALL_BYTES && bytes >= ALL_BYTES / shares.max(1) {
            let why = "clients have too much data in flight here, and this one more than its share";
            tracing::warn!("a client's connection is closed: {why}");
            return Err(io::Error::other(why));
        }
        Ok(())
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.usage.bytes.fetch_sub(self.bytes, Relaxed);
        self.usage.clients.fetch_sub(1, Relaxed);
    }
}

/// The queues of one shard.
struct Shard {
    /// Names the shard in messages if there are several, because node names are the same in all shards.
    label: String,
    log: Arc<Queue>,
    reads: Option<Arc<Queue>>,
    /// The unused part of [`LONG_BYTES`].
    long_budget: Semaphore,
    /// Limits backups to one lane at a time, because the search for a snapshot waits for each replica that is down.
    backups: Semaphore,
    /// Number of long units that have failed.
    failed: AtomicUsize,
    is_full: Arc<AtomicBool>,
    gauge: Option<Arc<Gauge>>,
}

impl Shard {
    fn new(lanes: Lanes<impl Lane>, label: String, max_memory: MaxMemory) -> Shard {
        let mut store = Shard {
            label,
            reads: (!lanes.reads.is_empty()).then(Arc::default),
            log: Arc::default(),
            long_budget: Semaphore::new(LONG_BYTES),
            backups: Semaphore::new(1),
            failed: AtomicUsize::new(0),
            is_full: Arc::default(),
            gauge: None,
        };
        store.gauge = store.reads.clone().filter(|_| max_memory != MaxMemory::Unlimited).map(|reads| {
            Gauge::start(max_memory, store.label.clone(), store.log.clone(), reads, store.is_full.clone())
        });
        for lane in lanes.log {
            tokio::spawn(run_lane(store.log.clone(), lane, store.label.clone()));
        }
        for (queue, lane) in store.reads.iter().cycle().zip(lanes.reads) {
            tokio::spawn(run_lane(queue.clone(), lane, store.label.clone()));
        }
        store
    }

    async fn submit(&self, unit: Unit) -> Result<Bytes, CallError<Bytes>> {
        let gauge = self.gauge.as_ref().filter(|_| unit.writes);
        let replies = self.execute(unit).await;
        if let Some(gauge) = gauge {
            gauge.after_write().await;
        }
        replies
    }

    async fn execute(&self, unit: Unit) -> Result<Bytes, CallError<Bytes>> {
        if let (false, Some(reads)) = (unit.writes, &self.reads) {
            let _turn = if unit.backup { Some(self.backups.acquire().await) } else { None };
            match reads.submit(unit.clone()).await {
                // A key is due to expire, and expiry must happen in log order.
                Err(CallError::Refused(_)) => {}
                // A read is safe to retry whatever its outcome, so it is reported as not sent.
                Err(CallError::Unknown(why)) => {
                    let needs =
                        "a read needs a leader and a majority of acceptors, too: see `anabranch status`";
                    return Err(CallError::NotSent(format!("{why}; {needs}")));
                }
                answered => return answered,
            }
        }
        if unit.commands.len() <= BATCH_BYTES {
            return self.log.submit(unit).await;
        }
        let failed = self.failed.load(Relaxed);
        let _permit = self.long_budget.acquire_many(unit.commands.len().min(LONG_BYTES) as u32).await;
        // Fails fast. Otherwise the waiting units would time out one after another.
        if self.failed.load(Relaxed) > failed {
            return Err(CallError::NotSent(
                "a long command before it got no answer: see `anabranch status`".into(),
            ));
        }
        self.log.submit(unit).await.inspect_err(|_| _ = self.failed.fetch_add(1, Relaxed))
    }
}

/// Units that wait for a lane.
#[derive(Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    wakeup: Notify,
    /// Whether the last batch got no response.
    is_failing: AtomicBool,
}

#[derive(Default)]
struct Waiting {
    jobs: Vec<Job>,
    /// Total size of the commands in `jobs`.
    bytes: usize,
    /// The deadline at which `jobs` are sent, however few they are.
    until: Option<Instant>,
    /// Number of units in flight on lanes.
    in_flight: usize,
}

struct Job {
    unit: Unit,
    answer: oneshot::Sender<Result<Bytes, CallError<Bytes>>>,
}

impl Waiting {
    /// Whether to send a batch now. Even a small batch costs a dozen messages and three fsyncs, so it waits until it
    /// has as many units as are in flight. With nothing in flight, it is sent at once.
    fn is_batch_ready(&self) -> bool {
        self.jobs.len() >= self.in_flight || self.bytes >= BATCH_BYTES
    }

    fn take(&mut self) -> Vec<Job> {
        let mut bytes = 0;
        let fits = |job: &&Job| {
            let fits = bytes < BATCH_BYTES && (bytes == 0 || !job.unit.backup && !self.jobs[0].unit.backup);
            bytes += if fits { job.unit.commands.len() } else { 0 };
            fits
        };
        let count = self.jobs.iter().take_while(fits).count();
        self.bytes -= bytes;
        self.in_flight += count;
        self.until = self.until.filter(|_| count < self.jobs.len());
        self.jobs.drain(..count).collect()
    }
}

impl Queue {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn submit(&self, unit: Unit) -> Result<Bytes, CallError<Bytes>> {
        let (answer, answered) = oneshot::channel();
        {
            let mut waiting = self.waiting();
            waiting.bytes += unit.commands.len();
            waiting.jobs.push(Job { unit, answer });
            if waiting.until.is_none() || waiting.is_batch_ready() {
                waiting.until.get_or_insert_with(|| Instant::now() + BATCH_DELAY);
                self.wakeup.notify_one();
            }
        }
        answered.await.unwrap_or_else(|_| Err(CallError::Unknown("no answer came".into())))
    }

    /// Fails the queued units after a batch got no response. Otherwise their batches would time out one after another,
    /// long after the clients have disconnected.
    fn fail_backlog(&self) {
        let mut waiting = self.waiting();
        if waiting.until.take_if(|until| until.elapsed() >= BACKLOG).is_some() {
            waiting.bytes = 0;
            for job in waiting.jobs.drain(..) {
                let why = "commands before it got no answer: see `anabranch status`";
                let _ = job.answer.send(Err(CallError::NotSent(why.into())));
            }
        }
    }

    /// Waits for the units of the next batch. `ended` is the number of units that the calling lane has just completed.
    async fn next(&self, ended: usize) -> Vec<Job> {
        self.waiting().in_flight -= ended;
        loop {
            let until = {
                let mut waiting = self.waiting();
                if waiting.until.is_some_and(|until| waiting.is_batch_ready() || until <= Instant::now()) {
                    let jobs = waiting.take();
                    if waiting.until.is_some() {
                        self.wakeup.notify_one();
                    }
                    return jobs;
                }
                waiting.until
            };
            match until {
                Some(until) => drop(timeout_at(until, self.wakeup.notified()).await),
                None => self.wakeup.notified().await,
            }
        }
    }
}

/// The main loop of a lane: takes a batch, submits it, and distributes the replies.
async fn run_lane(queue: Arc<Queue>, mut lane: impl Lane, label: String) {
    let mut taken = 0;
    loop {
        let jobs = queue.next(taken).await;
        taken = jobs.len();
        let outcome = match lane.now().await {
            Ok(now) => lane.submit(Command::encoded(now, jobs.iter().map(|job| &job.unit))).await,
            Err(error) => Err(error),
        };
        if let Err(CallError::Unknown(why) | CallError::NotSent(why)) = &outcome {
            if !queue.is_failing.swap(true, Relaxed) {
                tracing::warn!(
                    "the store does not respond{label}, so commands fail: {why}; see `anabranch status`"
                );
            }
            queue.fail_backlog();
        } else if queue.is_failing.swap(false, Relaxed) {
            tracing::info!("the store responds again{label}");
        }
        let mut start = 0;
        for (at, job) in jobs.into_iter().enumerate() {
            let answer = match &outcome {
                Ok(Outcome { replies, ends }) => {
                    let end = ends.get(at).map_or(usize::MAX, |end| *end as usize);
                    let own = replies.get(start..end).map(|own| replies.slice_ref(own));
                    start = end;
                    own.ok_or_else(|| CallError::Unknown("the outcome is malformed".into()))
                }
                Err(error) => Err(error.clone()),
            };
            // The client may have disconnected.
            let _ = job.answer.send(answer);
        }
    }
}

/// How long a client's input is read and discarded after its final reply, before the connection is closed.
const LINGER: Duration = Duration::from_secs(1);

/// Serves one client until it disconnects, or until the outcome of one of its commands is unknown.
async fn serve_client(
    mut socket: TcpStream,
    mut session: Session,
    shard_queues: &[Shard],
    mut share: Share,
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let (mut input, mut spent) = (BytesMut::new(), 0);
    loop {
        let (used, next) = session.take(&input);
        input.advance(used);
        // Consumed input still occupies the buffer's allocation, which the client's share does not count.
        spent += used;
        if input.len() < SHORT_BYTES.max(spent) {
            (input, spent) = (BytesMut::from(&input[..]), 0);
        }
        match next {
            Next::Read => {
                let known = input.len();
                send(&mut socket, &mut session, &mut input, &mut share).await?;
                if input.len() == known {
                    if !receive(&mut socket.split().0, &mut input).await? {
                        return Ok(());
                    }
                    share.hold(input.len() + session.bytes())?;
                }
            }
            Next::Submit => {
                share.hold(input.len() + session.bytes())?;
                let ended = submit_all(session.units(), shard_queues).await;
                if !session.all_ended(&ended) {
                    // Closes without a reply, because an error would mean "not executed". Earlier replies are still
                    // sent.
                    return send(&mut socket, &mut session, &mut input, &mut share).await;
                }
                // Sends replies early: the rest of the pipeline may take many rounds, and a client that times out
                // resends it.
                if !input.is_empty()
                    && let Ok(sent) = socket.try_write(&session.out.bytes)
                {
                    session.out.bytes.drain(..sent);
                }
            }
            Next::Send => {
                send(&mut socket, &mut session, &mut input, &mut share).await?;
                tokio::task::yield_now().await;
            }
            Next::Close => {
                send(&mut socket, &mut session, &mut input, &mut share).await?;
                // Closing with unread input would reset the connection, and a client that is still sending would miss
                // the error.
                socket.shutdown().await?;
                let _ =
                    tokio::time::timeout(LINGER, tokio::io::copy(&mut socket, &mut tokio::io::sink())).await;
                return Ok(());
            }
        }
    }
}

/// Submits units to their shards concurrently. Returns the shard and the result of each.
async fn submit_all(mut units: Vec<Unit>, shard_queues: &[Shard]) -> Vec<(usize, Ended)> {
    let one = async |unit: Unit| {
        let (shard, store @ Shard { label, .. }) = (unit.shard, &shard_queues[unit.shard]);
        let ended = match store.submit(unit).await {
            Ok(replies) => Ended::Done(replies),
            Err(CallError::NotSent(why)) => Ended::NotDone(label.clone(), why),
            Err(CallError::Refused(_)) => Ended::NotDone(label.clone(), "the log refuses it".into()),
            Err(CallError::Unknown(why)) => {
                tracing::warn!("a client's connection is closed, since an outcome is unknown{label}: {why}");
                Ended::Unknown
            }
        };
        (shard, ended)
    };
    if units.len() == 1 {
        return vec![one(units.remove(0)).await];
    }
    let (mut open, mut all) = (Vec::from_iter(units.into_iter().map(|unit| Box::pin(one(unit)))), Vec::new());
    std::future::poll_fn(|cx| {
        open.retain_mut(|unit| unit.as_mut().poll(cx).map(|ended| all.push(ended)).is_pending());
        if open.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    all
}

/// Waits for input, and returns false at end of stream. Reserves room for a whole unit, because a pipeline that is read
/// in two parts needs two rounds through the log.
async fn receive(reader: &mut ReadHalf<'_>, input: &mut BytesMut) -> io::Result<bool> {
    reader.readable().await?;
    input.reserve(READ_BYTES);
    Ok(reader.read_buf(input).await? > 0)
}

/// Sends replies, and keeps receiving meanwhile: a client may not read until it has written its whole pipeline.
async fn send(
    socket: &mut TcpStream,
    session: &mut Session,
    input: &mut BytesMut,
    share: &mut Share,
) -> io::Result<()> {
    let (mut reader, mut writer) = socket.split();
    let (kept, replies) = (session.bytes(), &mut session.out.bytes);
    let (mut sent, mut more) = (0, true);
    while sent < replies.len() {
        share.hold(kept + replies.len() + input.len())?;
        tokio::select! {
            biased;
            written = writer.write(&replies[sent..]) => sent += written?,
            read = receive(&mut reader, input), if more && input.len() < AHEAD_BYTES => more = read?,
        }
    }
    replies.clear();
    // Releases the capacity left over from a long reply. Shrinking would copy the part that stays.
    if replies.capacity() > READ_BYTES {
        *replies = Vec::new();
    }
    share.hold(kept + input.len())
}
