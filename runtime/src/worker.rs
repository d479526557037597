//! A worker: a thread with one poller and one port, which runs the rounds of some nodes.
//!
//! A turn polls the network once, runs a round of each node that has work, and then starts one fsync and writes once to
//! each other worker. One thread does all of this, without tasks, because at low load each extra wake-up costs more
//! than the tick.
//!
//! Without `workers` or replicas in the deployment, a worker has one node, whose connections are plain sockets and whose WAL has
//! its own fsyncs.
//!
//! **Invariant.** Only ticks run on this thread. Recovery, the snapshot of a large state and the closing of a WAL run
//! on other threads, so that they delay no other node.

mod event_loop;
mod gate;
mod trunks;

use crate::driver::{Driver, Exit, Next, Remote};
use crate::wal::journal::SharedJournal;
use crate::wal::{OpenError, WalOptions};
use anabranch_core::link::directory::Directory;
use anabranch_core::node::NodeIndex;
use event_loop::EventLoop;
use mio::{Poll, Registry, Token, Waker};
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard};
use std::thread::JoinHandle;
use trunks::Trunks;

/// A token holds the owner of a socket, and the owner's number for it. An owner is a node's slot, or one of these.
const HALF: u32 = usize::BITS / 2;
const INBOX: usize = (1 << HALF) - 1;
const GATE: usize = INBOX - 1;
const TRUNKS: usize = INBOX - 2;

pub(crate) fn token(owner: usize, number: usize) -> Token {
    Token(owner << HALF | number)
}

/// Starts a thread that may run a node's code, with the stack of a main thread.
pub(crate) fn spawn<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    std::thread::Builder::new().name(name.into()).stack_size(8 << 20).spawn(work)
}

/// Receives a node's exit. If it is dropped instead, the worker has failed.
struct OnExit(Option<Box<dyn FnOnce(Exit) + Send>>);

impl OnExit {
    fn call(&mut self, exit: Exit) {
        self.0.take().into_iter().zip([exit]).for_each(|(on_exit, exit)| on_exit(exit));
    }
}

impl Drop for OnExit {
    fn drop(&mut self) {
        self.call(Exit::Io(io::Error::other("its worker has failed, or no thread can be started")));
    }
}

/// Each message but the last two names a slot.
enum Message {
    Run(usize, Box<Driver>, OnExit),
    /// The end of a round on another thread.
    Back(usize, Box<Driver>, Next),
    Wake(usize),
    /// Why the node does not run.
    Down(usize, String),
    /// The number of slots has grown.
    Slots(usize),
    Shutdown,
}

/// How other threads reach a worker. Messages to one that has ended are dropped.
pub(crate) struct Inbox {
    messages: Sender<Message>,
    waker: Waker,
}

impl Inbox {
    fn send(&self, message: Message) {
        let _ = self.messages.send(message);
        let _ = self.waker.wake();
    }

    pub fn run(&self, slot: usize, driver: Driver, on_exit: Box<dyn FnOnce(Exit) + Send>) {
        self.send(Message::Run(slot, Box::new(driver), OnExit(Some(on_exit))));
    }

    pub fn wake(&self, slot: usize) {
        self.send(Message::Wake(slot));
    }
}

/// What the nodes of a worker dial with.
pub(crate) struct Network {
    /// The worker's address in the deployment.
    pub address: SocketAddr,
    pub registry: Registry,
    /// Present if the deployment has `workers` or replicas.
    pub trunks: Option<Trunks>,
}

/// What a worker's nodes use of it, from any thread.
pub(crate) struct Station {
    /// Each node's *slot*, and its name. Slots are numbered from 0, and a replica that moves here gets the next ones.
    nodes: RwLock<BTreeMap<NodeIndex, (usize, String)>>,
    pub network: Network,
    /// Starts a replica with empty state in this process, or says why that is impossible.
    pub on_join: OnceLock<Box<dyn Fn(NodeIndex, Directory) -> Result<(), String> + Send + Sync>>,
    inbox: Arc<Inbox>,
    journal: Mutex<Option<Arc<SharedJournal>>>,
}

impl Station {
    fn nodes(&self) -> RwLockReadGuard<'_, BTreeMap<NodeIndex, (usize, String)>> {
        self.nodes.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn slot(&self, node: NodeIndex) -> usize {
        self.nodes().get(&node).expect("a node of this worker").0
    }

    /// The number of slots.
    pub fn len(&self) -> usize {
        self.nodes().len()
    }

    /// The nodes, with the parts of replicas.
    pub fn indices(&self) -> Vec<NodeIndex> {
        self.nodes().keys().copied().collect()
    }

    /// Gives a slot to another node.
    pub fn add(&self, node: NodeIndex, name: String) {
        let mut nodes = self.nodes.write().unwrap_or_else(PoisonError::into_inner);
        let slot = nodes.len();
        nodes.entry(node).or_insert((slot, name));
        self.inbox.send(Message::Slots(nodes.len()));
    }

    fn current_journal(&self) -> MutexGuard<'_, Option<Arc<SharedJournal>>> {
        self.journal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A handle for the next incarnation of a node.
    pub fn remote(&self, node: NodeIndex) -> Remote {
        Remote::new(self.inbox.clone(), self.slot(node))
    }

    /// The journal, and the node's slot, unless the node is alone.
    pub fn journal(
        &self,
        node: NodeIndex,
        data_dir: &Path,
        options: WalOptions,
    ) -> Result<Option<(Arc<SharedJournal>, usize)>, OpenError> {
        let mut journal = self.current_journal();
        if self.len() > 1 && journal.as_ref().is_none_or(|journal| journal.lock().failed.is_some()) {
            let all = self.nodes().clone();
            let nodes = Vec::from_iter(all.values().map(|(_, name)| &**name));
            let inbox = self.inbox.clone();
            let wake = Box::new(move || _ = inbox.waker.wake());
            *journal = Some(Arc::new(SharedJournal::create(data_dir, &nodes, options, wake)?));
        }
        Ok(journal.clone().map(|journal| (journal, self.slot(node))))
    }

    /// Sets what clients are told while a node does not run.
    pub fn report_down(&self, node: NodeIndex, why: String) {
        self.inbox.send(Message::Down(self.slot(node), why));
    }
}

/// A running worker. Dropping it ends the nodes that still run as a crash would, and closes its port.
pub(crate) struct Worker {
    pub station: Arc<Station>,
    thread: Option<JoinHandle<()>>,
}

impl Worker {
    /// Starts a worker without running nodes. `guests` is the most connections of clients that it takes, if the
    /// deployment has `workers` or replicas.
    pub fn spawn(
        name: &str,
        listener: TcpListener,
        address: SocketAddr,
        nodes: Vec<(NodeIndex, String)>,
        guests: Option<usize>,
    ) -> io::Result<Worker> {
        let (poll, (messages, received)) = (Poll::new()?, channel());
        let inbox = Arc::new(Inbox { messages, waker: Waker::new(poll.registry(), token(INBOX, 0))? });
        let trunks = guests.map(|_| poll.registry().try_clone().map(Trunks::new)).transpose()?;
        let network = Network { address, registry: poll.registry().try_clone()?, trunks };
        let nodes = RwLock::new((0..).zip(nodes).map(|(slot, (node, name))| (node, (slot, name))).collect());
        let station =
            Arc::new(Station { nodes, network, on_join: OnceLock::new(), inbox, journal: Mutex::default() });
        let event_loop = EventLoop::new(station.clone(), poll, listener, received, guests.unwrap_or(0))?;
        Ok(Worker { station, thread: Some(spawn(name, || event_loop.run())?) })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.station.inbox.send(Message::Shutdown);
        let _ = self.thread.take().map(JoinHandle::join);
        *self.station.current_journal() = None;
    }
}
