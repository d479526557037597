//! The edge: sockets of Redis clients on one side, the log on the other.
//!
//! What clients have sent goes to a free *lane*, as one command of the log. A client has at most one unit in flight
//! in each shard, since two could change places on their way; so its pipeline keeps its [`Order`].
//!
//! A lane is a client of the deployment, with one request open at a time: replicas remember outcomes for as long as a session's
//! requests follow each other without a break, and these may be long.
//!
//! Units that change nothing have lanes of their own, to replicas that answer without a place in the log.

use crate::kv::{Command, Outcome, Unit};
use crate::resp::REQUEST_BYTES;
use crate::session::{Ended, Next, Order, Session};
use anabranch::Bytes;
use anabranch::Data;
use anabranch::client::{CallError, Client, ConnectError};
use anabranch::core::node::Protocol;
use anabranch::core::wire::Reader;
use anabranch::deploy::Deployment;
use bytes::{Buf, BytesMut};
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

/// Batches under way at once: while one is put in order, the next is carried out.
const LANES: usize = 4;
/// A batch that is longer takes no further unit: replicas keep many of them.
const BATCH_BYTES: usize = 256 << 10;
/// Units that are longer than a batch have so much under way, or go alone. More would only wait in queues between the nodes, where
/// it holds up other clients, and makes a leader seem to be stuck.
const LONG_BYTES: usize = LANES * BATCH_BYTES;
/// The least `frame_bytes` that has room for every batch.
pub const FRAME_BYTES: usize = REQUEST_BYTES + 4 * BATCH_BYTES;
/// Units wait for others for so long at most: a lane may be held up by a node that has died.
const GATHER: Duration = Duration::from_millis(5);
/// If units have waited for lanes for so long when a batch fails, they fail with it.
const BACKLOG: Duration = Duration::from_secs(1);
/// Room for what a socket has, at least.
const READ_BYTES: usize = 64 << 10;
/// What a client may send ahead while it takes no replies.
const AHEAD_BYTES: usize = 8 * REQUEST_BYTES;
/// Input that is shorter keeps no room for more: most clients are silent most of the time.
const SHORT_BYTES: usize = 4 << 10;
/// What all clients may have here, in requests that are not taken and replies that are not sent. Beyond it, those go who have more than
/// their share; so there is never twice as much.
const ALL_BYTES: usize = 1 << 30;
/// A replica that may have the copy for a backup is waited for so long.
const OTHER_REPLICA: Duration = Duration::from_secs(1);
/// The most clients at a time.
const CLIENTS: usize = 10_000;

/// Where batches are put in order and carried out: one at a time.
pub trait Lane: Send + 'static {
    /// Has an encoded [`Command`] carried out.
    fn submit(&mut self, command: Bytes) -> impl Future<Output = Result<Outcome, CallError<Bytes>>> + Send;
}

/// All lanes.
pub struct Lanes<L> {
    /// To the log.
    pub log: Vec<L>,
    /// For what changes nothing; without any, that goes to the log too.
    pub reads: Vec<L>,
}

/// A lane to a deployment.
pub struct Remote {
    client: Client,
    request: u16,
    /// How many seats of replicas may be asked the same: none for the log, which would execute it again.
    replicas: u32,
}

impl Lane for Remote {
    async fn submit(&mut self, command: Bytes) -> Result<Outcome, CallError<Bytes>> {
        let ask = async |client: &Client| {
            let answer = client.call_raw(self.request, command.clone(), None).await?;
            Outcome::decode(&mut Reader::shared(&answer))
                .map_err(|error| CallError::Unknown(format!("the response is malformed: {error}")))
        };
        let (mut outcome, mut replicas) = (ask(&self.client).await?, 0..self.replicas);
        // A client stays with the replica that answered last.
        while outcome.lacks_copy()
            && let Some(replica) = replicas.next()
        {
            outcome =
                ask(&self.client.clone().at(replica).with_timeout(OTHER_REPLICA)).await.unwrap_or(outcome);
        }
        Ok(outcome)
    }
}

/// Lanes to a deployment that runs, or is about to.
pub async fn connect(
    protocol: &'static dyn Protocol,
    deployment: &Deployment,
) -> Result<Lanes<Remote>, ConnectError> {
    let requests = protocol.requests();
    let tag = |name: &str| requests.iter().find(|request| request.name == name).map(|request| request.tag);
    let replicas =
        deployment.roles.iter().find(|role| role.name == "replica").map_or(0, |role| role.instances);
    let read = tag("read");
    let lane = |deployment: Deployment, request: u16, number: u32| async move {
        let replicas = if Some(request) == read { replicas } else { 0 };
        loop {
            // Replicas share the reads.
            match Client::connect_at(protocol, &deployment, number).await {
                // Nodes with much on their disks take a while. Each attempt does, too.
                Err(error @ ConnectError::Unreachable { .. }) if number == 0 => {
                    tracing::warn!("{error}; trying again")
                }
                Err(ConnectError::Unreachable { .. }) => {}
                client => return client.map(|client| Remote { client, request, replicas }),
            }
        }
    };
    // Side by side, since each waits a second for a node that is silent.
    let begin = |request: Option<u16>| -> JoinSet<_> {
        (0..LANES as u32).filter_map(|number| Some(lane(deployment.clone(), request?, number))).collect()
    };
    let (log, reads) = (begin(Some(tag("submit").expect("the RESP proxy accepts commands"))), begin(read));
    Ok(Lanes {
        log: log.join_all().await.into_iter().collect::<Result<_, _>>()?,
        reads: reads.join_all().await.into_iter().collect::<Result<_, _>>()?,
    })
}

/// Serves Redis clients, for ever, with lanes to each group of nodes that has a share of the keys. `durable` is what clients hear if
/// they ask, the password what they must say first.
pub async fn serve(
    listener: TcpListener,
    shards: Vec<Lanes<impl Lane>>,
    durable: bool,
    password: Option<Arc<[u8]>>,
) {
    serve_in_order(listener, shards, durable, password, Order::default()).await;
}

/// [`serve`] with a choice of the order in which pipelined commands take effect.
pub async fn serve_in_order(
    listener: TcpListener,
    shards: Vec<Lanes<impl Lane>>,
    durable: bool,
    password: Option<Arc<[u8]>>,
    order: Order,
) {
    let several = shards.len() > 1;
    let store = |(number, lanes)| {
        Store::new(lanes, if several { format!(" in group {number}") } else { String::new() })
    };
    let stores: Arc<[Store]> = shards.into_iter().enumerate().map(store).collect();
    let (mut clients, room) = (0, Arc::new(Room { most: most_clients(stores.len()), ..Room::default() }));
    loop {
        match listener.accept().await {
            Ok((socket, _)) => {
                let Some(share) = Share::of(&room) else {
                    // Who cannot be told at once is not told.
                    let full = b"-ERR max number of clients reached\r\n";
                    let _ = socket.into_std().and_then(|mut socket| io::Write::write(&mut socket, full));
                    continue;
                };
                clients += 1;
                let session = Session::new(clients, durable).with_password(password.clone());
                let (session, stores) = (session.with_shards(stores.len()).with_order(order), stores.clone());
                tokio::spawn(async move {
                    if let Err(error) = converse(socket, session, &stores, share).await {
                        tracing::debug!("a client's connection broke: {error}");
                    }
                });
            }
            Err(error) => {
                tracing::warn!("a client cannot be accepted: {error}");
                // Too many files are open, perhaps: some are closed soon.
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// How many clients there may be, by the limit of open files, which is raised as far as it may be. Without room beside them nobody
/// could be told that there is none, and a node that comes back could not be reached.
fn most_clients(stores: usize) -> usize {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return CLIENTS };
    let files = match setrlimit(Resource::RLIMIT_NOFILE, hard, hard) {
        Ok(()) => hard,
        Err(_) => soft,
    };
    // Each lane has a connection to each node, and there are few of them.
    let others = 128 * stores + 64;
    CLIENTS.min(usize::try_from(files).unwrap_or(CLIENTS).saturating_sub(others).max(16))
}

/// The memory that clients may take.
#[derive(Default)]
struct Room {
    /// How many clients there may be.
    most: usize,
    clients: AtomicUsize,
    bytes: AtomicUsize,
}

/// What one client has of it.
struct Share {
    room: Arc<Room>,
    bytes: usize,
}

impl Share {
    /// For one more client, if there may be one.
    fn of(room: &Arc<Room>) -> Option<Share> {
        if room.clients.load(Relaxed) >= room.most {
            return None;
        }
        room.clients.fetch_add(1, Relaxed);
        Some(Share { room: room.clone(), bytes: 0 })
    }

    /// Says how much the client has now. An error if it has to go.
    fn hold(&mut self, bytes: usize) -> io::Result<()> {
        self.room.bytes.fetch_add(bytes, Relaxed);
        let all = self.room.bytes.fetch_sub(self.bytes, Relaxed) - self.bytes;
        self.bytes = bytes;
        // Silent clients keep the larger shares of a time when there were fewer. So the last half is shared by all who may come.
        let shares =
            if all > ALL_BYTES / 2 * 3 { 2 * self.room.most } else { self.room.clients.load(Relaxed) };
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
        self.room.bytes.fetch_sub(self.bytes, Relaxed);
        self.room.clients.fetch_sub(1, Relaxed);
    }
}

/// Where units go.
struct Store {
    /// For messages: which group it is, if there are several. Their nodes have the same names.
    place: String,
    log: Arc<Queue>,
    reads: Option<Arc<Queue>>,
    /// What is left of [`LONG_BYTES`].
    room: Semaphore,
    /// Backups take one lane at a time: one that looks for its copy waits for each replica that is away.
    backups: Semaphore,
    /// How many long units have failed.
    failed: AtomicUsize,
}

impl Store {
    fn new(lanes: Lanes<impl Lane>, place: String) -> Store {
        let store = Store {
            place,
            reads: (!lanes.reads.is_empty()).then(Arc::default),
            log: Arc::default(),
            room: Semaphore::new(LONG_BYTES),
            backups: Semaphore::new(1),
            failed: AtomicUsize::new(0),
        };
        for lane in lanes.log {
            tokio::spawn(work(store.log.clone(), lane, store.place.clone()));
        }
        for (queue, lane) in store.reads.iter().cycle().zip(lanes.reads) {
            tokio::spawn(work(queue.clone(), lane, store.place.clone()));
        }
        store
    }

    async fn submit(&self, unit: Unit) -> Result<Bytes, CallError<Bytes>> {
        if let (false, Some(reads)) = (unit.writes, &self.reads) {
            let _turn = if unit.backup { Some(self.backups.acquire().await) } else { None };
            match reads.submit(unit.clone()).await {
                // Something is due, and goes in the order of commands.
                Err(CallError::Refused(_)) => {}
                // What changes nothing may be asked once more, whatever became of it.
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
        let _room = self.room.acquire_many(unit.commands.len().min(LONG_BYTES) as u32).await;
        // Or each would wait out its time limit, one after the other.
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
    news: Notify,
    /// Whether the last batch got no answer.
    fails: AtomicBool,
}

#[derive(Default)]
struct Waiting {
    jobs: Vec<Job>,
    /// Of their commands.
    bytes: usize,
    /// When they go, however few they are.
    until: Option<Instant>,
    /// Units that lanes have taken, and have no answer for.
    under_way: usize,
}

struct Job {
    unit: Unit,
    answer: oneshot::Sender<Result<Bytes, CallError<Bytes>>>,
}

impl Waiting {
    /// A batch costs a dozen messages and three syncs, however short it is. So beside others that are under way it is worth them
    /// only if it is as large; alone it goes at once.
    fn are_enough(&self) -> bool {
        self.jobs.len() >= self.under_way || self.bytes >= BATCH_BYTES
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
        self.under_way += count;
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
            if waiting.until.is_none() || waiting.are_enough() {
                waiting.until.get_or_insert_with(|| Instant::now() + GATHER);
                self.news.notify_one();
            }
        }
        answered.await.unwrap_or_else(|_| Err(CallError::Unknown("no answer came".into())))
    }

    /// A batch got no answer. Those behind it would each wait out a time limit of their own, long after their clients have gone.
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

    /// The next batch's units, for a lane that has ended so many.
    async fn next(&self, ended: usize) -> Vec<Job> {
        self.waiting().under_way -= ended;
        loop {
            let until = {
                let mut waiting = self.waiting();
                if waiting.until.is_some_and(|until| waiting.are_enough() || until <= Instant::now()) {
                    let jobs = waiting.take();
                    if waiting.until.is_some() {
                        self.news.notify_one();
                    }
                    return jobs;
                }
                waiting.until
            };
            match until {
                Some(until) => drop(timeout_at(until, self.news.notified()).await),
                None => self.news.notified().await,
            }
        }
    }
}

/// What a lane does all its life.
async fn work(queue: Arc<Queue>, mut lane: impl Lane, place: String) {
    let mut taken = 0;
    loop {
        let jobs = queue.next(taken).await;
        taken = jobs.len();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let outcome = lane.submit(Command::encoded(now, jobs.iter().map(|job| &job.unit))).await;
        if let Err(CallError::Unknown(why) | CallError::NotSent(why)) = &outcome {
            if !queue.fails.swap(true, Relaxed) {
                tracing::warn!(
                    "the store does not respond{place}, so commands fail: {why}; see `anabranch status`"
                );
            }
            queue.fail_backlog();
        } else if queue.fails.swap(false, Relaxed) {
            tracing::info!("the store responds again{place}");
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
            // A client that went away does not care.
            let _ = job.answer.send(answer);
        }
    }
}

/// For so long the input of a client is thrown away that was told its last error.
const LINGER: Duration = Duration::from_secs(1);

/// Serves one client until it goes, or until nobody knows whether what it asked for was done.
async fn converse(
    mut socket: TcpStream,
    mut session: Session,
    stores: &[Store],
    mut share: Share,
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let (mut input, mut spent) = (BytesMut::new(), 0);
    loop {
        let (used, next) = session.take(&input);
        input.advance(used);
        // What was used keeps its memory, which no share counts.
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
                let ended = carry_out(session.units(), stores).await;
                if !session.all_ended(&ended) {
                    // An error would say that it was not done. What came before has its replies.
                    return send(&mut socket, &mut session, &mut input, &mut share).await;
                }
                // The rest of the pipeline may take many rounds, and a client that hears nothing for long sends it again.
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
                // With input unread the connection would be reset, and a client that still sends would not learn why.
                socket.shutdown().await?;
                let _ =
                    tokio::time::timeout(LINGER, tokio::io::copy(&mut socket, &mut tokio::io::sink())).await;
                return Ok(());
            }
        }
    }
}

/// Submits units to their shards at the same time, and gives how each has ended, with its shard.
async fn carry_out(mut units: Vec<Unit>, stores: &[Store]) -> Vec<(usize, Ended)> {
    let one = async |unit: Unit| {
        let (shard, store @ Store { place, .. }) = (unit.shard, &stores[unit.shard]);
        let ended = match store.submit(unit).await {
            Ok(replies) => Ended::Done(replies),
            Err(CallError::NotSent(why)) => Ended::NotDone(place.clone(), why),
            Err(CallError::Refused(_)) => Ended::NotDone(place.clone(), "the log refuses it".into()),
            Err(CallError::Unknown(why)) => {
                tracing::warn!("a client's connection is closed, since an outcome is unknown{place}: {why}");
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

/// Waits for input; false at its end. There is room for a whole unit, since a pipeline that is read in two parts goes through the
/// log twice.
async fn receive(reader: &mut ReadHalf<'_>, input: &mut BytesMut) -> io::Result<bool> {
    reader.readable().await?;
    input.reserve(READ_BYTES);
    Ok(reader.read_buf(input).await? > 0)
}

/// Sends replies, and receives meanwhile: a client may take none before it has sent all that it has to say.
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
    // One long reply is no reason to keep room for others.
    replies.shrink_to(READ_BYTES);
    share.hold(kept + input.len())
}
