//! Runs the shims and the collector, either as threads that share one storage connection, or as separate processes.
//!
//! # One service for each storage
//! A single-process service exits within three seconds if a second one starts, or if its storage is emptied or
//! exported. With `file:`, the second does not start. A process and a deployment only warn, and delete each other's
//! versions: stop one and restart the other.
//!
//! The collector must run when a storage is first used, and after an export, because it writes the identifier
//! `anabranch/name`. A shim that finds none, or another than most nodes, takes no transactions. Copies of a storage
//! share its identifier, so if nodes disagree, compare their `ANABRANCH_STORAGE` before you restart any. If the storage
//! was swapped under a running shim, the affected keys return 502 until they are written again or all nodes are
//! restarted.
//!
//! # Failures
//! - Do not restart a node while its clock is behind its last start.
//! - An empty member slot stops garbage collection, as a node that is down does.
//! - A shim that cannot read the storage stops beginning transactions after some seconds. When Redis is full, commits
//!   wait for garbage collection.
//! - A commit in flight during a Redis crash is rewritten from its shim's memory. If the shim no longer has it, its
//!   keys return 502 until they are written again.
//! - A shim that hears neither the collector nor some other shim polls the storage every two seconds. The commits of a
//!   shim that restarts immediately may become visible only when the collector is back.
//! - A shim that was paused or partitioned during an export commits nothing more. Its commit in flight does not count,
//!   provided that it reaches the storage within a day.
//!
//! # Memory
//! Each key ever written takes about 2 KB on every node, 8 KB if it has 900 bytes, and 22 KB if transactions write a
//! hundred such keys. The cache may take twice its size with values above 100 KiB. Large writes take five times their
//! size while committing, and three times per reader. A program that embeds the service should allocate with mimalloc,
//! as the command does.

use crate::client::{self, Client};
use crate::storage::{self, Answer, Change, Retrying, Storage};
use crate::versions::{Versions, protocol};
use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch::{Bytes, StartError};
use std::collections::BTreeMap;
use std::io::{self, Error, ErrorKind};
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;

/// The default size of the version cache, in bytes.
pub const CACHE: usize = 256 << 20;

/// How long [`Service::client`] waits for the shims to load the commit records.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A running service.
pub struct Service {
    cluster: LocalCluster,
    versions: Arc<Versions>,
}

/// Opens the storage. The connection runs on its own thread, so that it does not depend on the caller's runtime.
///
/// Like [`storage::open`], it refuses settings that can lose commits.
pub fn connect(url: &str) -> io::Result<Arc<dyn Storage>> {
    connect_with(url, false)
}

/// Like [`connect`], but only warns of settings that can lose commits.
pub fn connect_lossy(url: &str) -> io::Result<Arc<dyn Storage>> {
    connect_with(url, true)
}

fn connect_with(url: &str, allows_loss: bool) -> io::Result<Arc<dyn Storage>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (sender, receiver) = channel();
    let url = url.to_string();
    std::thread::Builder::new().name("storage".into()).spawn(move || {
        runtime.block_on(async {
            let opened = storage::open_with(&url, allows_loss).await;
            let is_open = opened.is_ok();
            // The caller is blocked on the receiver, so the send cannot fail.
            let _ = sender.send(opened);
            if is_open {
                std::future::pending::<()>().await;
            }
        });
    })?;
    receiver.recv().unwrap_or_else(|_| Err(io::Error::other("the thread of the connection has ended")))
}

/// The environment variable that gives the storage URL to nodes that run as processes.
pub const STORAGE: &str = "ANABRANCH_STORAGE";

/// The protocol for nodes that run as processes, on one host or several. Each node connects on first use to `url` or,
/// if that is `None`, to the URL in [`STORAGE`].
pub fn processes(url: Option<String>) -> &'static dyn Protocol {
    let storage = Arc::new(LazyStorage { url, opened: OnceCell::new() });
    protocol(&Arc::new(Versions::new(Arc::new(Retrying::new(storage)), CACHE)))
}

/// A storage that connects on first use. If connecting fails, the next call tries again.
struct LazyStorage {
    url: Option<String>,
    opened: OnceCell<Arc<dyn Storage>>,
}

impl LazyStorage {
    async fn storage(&self) -> io::Result<&Arc<dyn Storage>> {
        let open = || async {
            let wrong = |why: String| Error::new(ErrorKind::InvalidInput, why);
            let named = self.url.clone().or_else(|| std::env::var(STORAGE).ok());
            let url = named.ok_or_else(|| {
                wrong(format!(
                    "no storage is named\n  help: set {STORAGE} to its URL for every node, as in redis://HOST"
                ))
            })?;
            let runtime = Handle::try_current()
                .map_err(|_| wrong("a simulated node cannot connect to storage".into()))?;
            runtime.spawn_blocking(move || connect(&url)).await.map_err(Error::other)?
        };
        self.opened.get_or_try_init(open).await
    }
}

impl Storage for LazyStorage {
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>> {
        Box::pin(async move { self.storage().await?.read(names).await })
    }
    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        Box::pin(async move { self.storage().await?.change(changes).await })
    }
    fn list(&self, prefix: String, after: String, limit: usize) -> Answer<'_, Vec<String>> {
        Box::pin(async move { self.storage().await?.list(prefix, after, limit).await })
    }
}

impl Service {
    /// Starts `shims` shims and a collector over `storage`, with a cache of `cache` bytes.
    pub fn start(storage: Arc<dyn Storage>, shims: u32, cache: usize) -> Result<Service, StartError> {
        Service::start_with(storage, shims, cache, |deployment| deployment)
    }

    /// Like [`start`](Self::start), but `change` can adjust the deployment, for example its parameters.
    pub fn start_with(
        storage: Arc<dyn Storage>,
        shims: u32,
        cache: usize,
        change: impl FnOnce(Deployment) -> Deployment,
    ) -> Result<Service, StartError> {
        let versions = Arc::new(Versions::new(Arc::new(Retrying::new(storage)), cache));
        let protocol: Arc<dyn Protocol> = Arc::new(protocol(&versions));
        let mut deployment = change(Deployment::local(protocol.as_ref(), &[shims, 1]));
        let cores = std::thread::available_parallelism().map_or(1, usize::from) as u32;
        let has_free_ports = deployment.roles.iter().all(|role| role.addresses.is_empty());
        if deployment.workers.is_none() && has_free_ports && deployment.layout().nodes() > cores {
            deployment = deployment.with_workers(cores);
        }
        Ok(Service { cluster: LocalCluster::start(protocol, deployment)?, versions })
    }

    /// Returns a client once the shims have loaded the commit records and accept transactions.
    pub async fn client(&self) -> Result<Client, client::Error> {
        let connected = Client::connect(self.deployment()).await;
        let client = connected.map_err(|error| client::Error::Unavailable(error.to_string()))?;
        let began = Instant::now();
        loop {
            match client.begin().await {
                Ok(transaction) => return transaction.abort().await.map(|()| client),
                Err(client::Error::Unavailable(_) | client::Error::Storage(_))
                    if began.elapsed() < START_TIMEOUT => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// The deployment that clients connect to.
    pub fn deployment(&self) -> &Deployment {
        self.cluster.deployment()
    }

    /// The service's access to the storage, with its counters.
    pub fn versions(&self) -> &Arc<Versions> {
        &self.versions
    }

    /// The CPU time that each shim has used so far, including its calls. Empty if the operating system does not report
    /// it.
    pub fn cpu(&self) -> Vec<Duration> {
        let mut used = BTreeMap::new();
        for thread in std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
            let read = |file| std::fs::read_to_string(thread.path().join(file)).unwrap_or_default();
            // A shim's threads are named like `shim.0` and `shim.0.calls`.
            let name = read("comm").trim_end().trim_end_matches(".calls").to_string();
            let spent = read("schedstat").split(' ').next().and_then(|ns| ns.parse().ok());
            if let Some(ns) = spent.filter(|_| name.starts_with("shim.")) {
                *used.entry(name).or_default() += Duration::from_nanos(ns);
            }
        }
        used.into_values().collect()
    }

    /// The nodes: shims, then the collector.
    pub fn nodes(&mut self) -> &mut LocalCluster {
        &mut self.cluster
    }
}
