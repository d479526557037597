//! Starts nodes: binds their sockets, recovers their state, and builds their drivers.

use crate::calls::{self, Calling};
use crate::data_dir::{self, Sampler, Store, StoreError};
use crate::deploy::names::Names;
use crate::deploy::{Deployment, Durability, NodeProcess, Syncs, directory};
use crate::driver::{Driver, Exit, Remote, Setting};
use crate::observe::{EventFile, Observer, Subscription};
use crate::traces::Traces;
use crate::transport::channel::{Security, TlsError};
use crate::worker::{Station, Worker};
use anabranch_core::host::{Config, STRANGERS, SpeculationConfig};
use anabranch_core::link::directory::Directory;
use anabranch_core::link::hello::Dialler;
use anabranch_core::node::{Ids, Node, NodeIndex, NodePosition, Protocol, Setup};
use anabranch_core::wal::{Catalog, RebuildError};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::net::{SocketAddr, TcpListener};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::{fmt, io};

/// On a worker with more nodes, each round finds the caches cold, and housekeeping is much of an idle node's cost.
const MANY_NODES: usize = 64;

/// Why a node or a cluster could not be started.
#[derive(thiserror::Error)]
pub enum StartError {
    /// The deployment does not match the protocol. Has one message per problem.
    #[error("{}", .0.join("\n"))]
    Invalid(Vec<String>),
    /// The node's address is already in use.
    #[error(
        "{node}: the port of {address} is in use: stop what listens there, or choose another port under \
         `addresses` (or none, for a free one)"
    )]
    PortInUse {
        /// The node's name.
        node: String,
        /// Its address.
        address: SocketAddr,
    },
    /// Binding the node's address failed for another reason.
    #[error("{node}: cannot listen at {address}: {error}")]
    Bind {
        /// The node's name.
        node: String,
        /// Its address.
        address: SocketAddr,
        /// The reason.
        #[source]
        error: io::Error,
    },
    /// The node's durable state cannot be read or written.
    #[error("{node}: {error}")]
    Store {
        /// The node's name.
        node: String,
        /// The reason.
        #[source]
        error: StoreError,
    },
    /// The node's certificate cannot be used.
    #[error("{node}: {error}")]
    Tls {
        /// The node's name.
        node: String,
        /// The reason.
        #[source]
        error: TlsError,
    },
    /// A node's process exited, or sent unexpected output, before it was ready.
    #[error("{node}: {reason}")]
    Process {
        /// The node's name.
        node: String,
        /// A description of the failure.
        reason: String,
    },
    /// These nodes did not connect to their peers in time.
    #[error("not ready in time: {}", .0.join(", "))]
    NotReady(Vec<String>),
    /// An operating system error.
    #[error("{0}")]
    Io(#[from] io::Error),
}

impl StartError {
    /// The message without the node's name, for those who add it themselves.
    pub(crate) fn without_node(&self) -> String {
        use StartError::{Bind, PortInUse, Process, Store, Tls};
        let text = self.to_string();
        match self {
            PortInUse { node, .. }
            | Bind { node, .. }
            | Store { node, .. }
            | Tls { node, .. }
            | Process { node, .. } => text[node.len() + 2..].to_string(),
            _ => text,
        }
    }
}

/// Same as `Display`, because a `main` that returns this error prints it with `Debug`.
impl fmt::Debug for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Listens at a node's address in the deployment, which may stand for a host name.
pub(crate) fn listen(
    deployment: &Deployment,
    node: &str,
    address: SocketAddr,
) -> Result<TcpListener, StartError> {
    let failed = |error| StartError::Process {
        node: node.into(),
        reason: format!("it cannot listen: {error}\n  help: correct its `addresses`, or the name service"),
    };
    bind(node, deployment.listen_address(address).map_err(failed)?)
}

/// The address of a node that [listens](listen) for `address`, with the port that it has got.
pub(crate) fn bound(listener: &TcpListener, address: SocketAddr) -> io::Result<SocketAddr> {
    if address.port() == 0 { listener.local_addr() } else { Ok(address) }
}

/// Listens on `address`. Port 0 means any free port.
pub(crate) fn bind(node: &str, address: SocketAddr) -> Result<TcpListener, StartError> {
    let bound = if address.port() == 0 { bind_free(address) } else { listen_at(address) };
    // The default backlog is 128, and a client that overflows it retries only after a second.
    let bound =
        bound.and_then(|listener| socket2::SockRef::from(&listener).listen(i32::MAX).map(|()| listener));
    bound.map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => StartError::PortInUse { node: node.to_string(), address },
        _ => StartError::Bind { node: node.to_string(), address, error },
    })
}

/// Like [`TcpListener::bind`]. `[::]` stands for all addresses of both families, even on a machine without IPv6.
pub fn listen_at(address: SocketAddr) -> io::Result<TcpListener> {
    if !address.is_ipv6() || !address.ip().is_unspecified() {
        return TcpListener::bind(address);
    }
    let Ok(socket) = socket2::Socket::new(socket2::Domain::IPV6, socket2::Type::STREAM, None) else {
        return TcpListener::bind((std::net::Ipv4Addr::UNSPECIFIED, address.port()));
    };
    socket.set_only_v6(false)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(i32::MAX).map(|()| socket.into())
}

/// Binds a free port below the ephemeral range. A restarting node must find its port free, and connecting to that port
/// meanwhile must not connect a socket to itself.
fn bind_free(address: SocketAddr) -> io::Result<TcpListener> {
    const PORTS: std::ops::Range<u64> = 20_000..32_000;
    let mut draw = crate::transport::fresh_boot();
    for _ in 0..100 {
        let port = PORTS.start + draw % (PORTS.end - PORTS.start);
        match TcpListener::bind(SocketAddr::new(address.ip(), port as u16)) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                draw = crate::transport::fresh_boot();
            }
            other => return other,
        }
    }
    TcpListener::bind(address)
}

/// Validates a deployment before any node starts.
pub(crate) fn check(protocol: &dyn Protocol, deployment: &Deployment) -> Result<(), StartError> {
    let mut problems = deployment.check(protocol);
    for role in deployment.roles.iter().filter(|role| role.instances == 0) {
        problems.push(format!("`{}` has zero instances", role.name));
    }
    problems.extend(calls::check(protocol));
    if problems.is_empty() { Ok(()) } else { Err(StartError::Invalid(problems)) }
}

/// A node's certificate, if its deployment is encrypted.
pub(crate) fn security(deployment: &Deployment, node: NodeIndex) -> Result<Security, StartError> {
    Security::new(deployment, Dialler::Node(node.0))
        .map_err(|error| StartError::Tls { node: deployment.node_name(node), error })
}

/// What the nodes of one process share.
pub(crate) struct Site {
    pub protocol: Arc<dyn Protocol>,
    pub deployment: Deployment,
    /// Of all nodes, by number.
    pub names: Arc<[String]>,
    addresses: Arc<[SocketAddr]>,
    /// Whether the process has other work than these nodes.
    is_embedded: bool,
    /// The most connections of clients at one worker.
    guests: usize,
}

impl Site {
    /// `process` has the nodes that run here.
    pub fn new(
        protocol: Arc<dyn Protocol>,
        deployment: Deployment,
        addresses: &[SocketAddr],
        process: &NodeProcess,
        is_embedded: bool,
    ) -> Result<Site, StartError> {
        let guests = room_for_clients(&deployment, process, addresses)?;
        let (names, addresses) = (deployment.node_names().into(), addresses.into());
        Ok(Site { protocol, deployment, names, addresses, is_embedded, guests })
    }

    /// Starts the worker of `nodes`, which share an address.
    pub fn worker(&self, listener: TcpListener, nodes: &[NodeIndex]) -> io::Result<Worker> {
        let (address, guests) =
            (self.addresses[nodes[0].0 as usize], self.deployment.workers.as_ref().map(|_| self.guests));
        let name = guests.map_or_else(
            || self.names[nodes[0].0 as usize].clone(),
            |_| format!("worker {}", address.port()),
        );
        Worker::spawn(&name, listener, address, nodes.to_vec(), guests)
    }

    /// Fails if a node that has run has lost its data directory. `has_run` is what the caller knows of that.
    pub fn check_present(&self, node: NodeIndex, has_run: bool) -> Result<(), StartError> {
        let position = self.deployment.layout().position(node).expect("a node of the layout");
        data_dir::check_present(self.protocol.as_ref(), &self.deployment, position, has_run)
            .map_err(|error| StartError::Store { node: self.names[node.0 as usize].clone(), error })
    }

    /// Builds a node's driver, and recovers the node from its WAL if it has one. `incarnation` is used only for nodes
    /// without a WAL.
    pub fn start(
        &self,
        worker: &Arc<Station>,
        node: NodeIndex,
        incarnation: u64,
        observer: Option<Box<dyn Observer>>,
    ) -> Result<Driver, StartError> {
        let position = self.deployment.layout().position(node).expect("a node of the layout");
        let start = AssertUnwindSafe(|| driver(self, worker, position, incarnation, observer));
        catch_unwind(start).unwrap_or_else(|panic| {
            let (node, reason) = (self.names[node.0 as usize].clone(), Exit::panicked(&*panic).to_string());
            Err(StartError::Process { node, reason })
        })
    }
}

fn driver(
    site: &Site,
    worker: &Arc<Station>,
    position: NodePosition,
    incarnation: u64,
    observer: Option<Box<dyn Observer>>,
) -> Result<Driver, StartError> {
    let Site { protocol, deployment, names, guests, .. } = site;
    // From here on, untrusted input can choose table keys, so seed the hashes with a secret.
    anabranch_core::tables::seed_hashes(RandomState::new().hash_one(0));
    let (layout, name) = (deployment.layout(), deployment.node_name(position));
    let security = security(deployment, layout.index(position))?;
    let (hosts, index, mut addresses) =
        (Names::of(deployment), layout.index(position), site.addresses.clone());
    // A supervisor may have read the file while the node's name did not resolve, or had another address.
    let address = hosts.locate(addresses[index.0 as usize]).unwrap_or(addresses[index.0 as usize]);
    let failed = |error| StartError::Store { node: name.clone(), error };
    let remote = worker.remote(index);
    let waker = |remote: Remote| move || remote.wake();
    let mut unannounced = Directory::default();
    let mut opened = match deployment.durability {
        Durability::Off => {
            let node_dir = deployment.node_dir(position);
            if node_dir.join("node").exists() {
                tracing::warn!(
                    node = %name,
                    "starts with empty state, because `durability` is off: its data in {} is neither read nor changed", node_dir.display()
                );
            }
            None
        }
        Durability::GroupCommit | Durability::Speculative => {
            let is_here = || data_dir::check_place(deployment, position, address);
            is_here().map_err(failed)?;
            let journal = |options| worker.journal(index, &deployment.data_dir, names, options);
            let store = Store::open(
                protocol.as_ref(),
                deployment,
                position,
                names.clone(),
                waker(remote.clone()),
                journal,
            );
            let store = store.map_err(failed)?;
            // Check again: this process may have stalled while the node was moved.
            unannounced = is_here().map_err(failed)?;
            Some(store)
        }
    };
    let incarnation = opened.as_ref().map_or(incarnation, |store| store.incarnation());
    let salt = RandomState::new().hash_one(&name);
    let setup = Setup {
        layout: layout.clone(),
        position,
        params: deployment.params.clone(),
        incarnation,
        replaced: opened.as_ref().is_some_and(Store::replaced),
        ids: Ids::Counted { name: salt as u16 },
    };
    let mut node = protocol.node(setup);
    // Half of the counter's 40 bits' range stays free.
    node.skip_ids(salt >> 25);
    let own = deployment.speculates(protocol.as_ref())[layout.index(position).0 as usize];
    if !own {
        node.record_histories();
    }
    let (speculates, sampler) = match &mut opened {
        Some(store) => {
            recover(protocol.as_ref(), deployment, position, store, node.as_mut()).map_err(failed)?
        }
        None => Default::default(),
    };
    if opened.is_none() {
        node.without_log();
    }
    node.begin();
    protocol.functions.as_deref().inspect(|functions| functions.recovered(&*node));
    let observer = match (observer, &deployment.events_dir) {
        (None, Some(node_dir)) => Some(event_file(protocol.as_ref(), node_dir, &name, opened.as_mut())?),
        (observer, _) => observer,
    };
    let boot = crate::transport::fresh_boot();
    let mut config = Config::new(protocol.as_ref(), &layout, position, names.clone(), incarnation, boot);
    (config.limits, config.speculates, config.guests) = (deployment.limits, speculates, *guests);
    config.durability = deployment.durability_hash(protocol.as_ref());
    config.version.compatible = deployment.compatible.clone();
    if worker.nodes.len() > MANY_NODES {
        config.pace.housekeeping *= 2;
    }
    config.deployment = deployment.id();
    let agreed = deployment.agreed_params(protocol.as_ref()).into_iter();
    config.agreed_params = agreed.fold(0, |all: u64, (_, hash)| all.rotate_left(7) ^ hash);
    config.address = Some(address);
    if let Some(store) = &opened {
        (config.replaced, config.met, config.extent) = (store.replaced(), store.met(), store.extent());
        config.has_diverged = store.has_diverged();
        config.stateless = Catalog::of(protocol.as_ref(), position.role).is_empty();
    }
    config.directory = deployment.directory()?;
    config.directory.merge(&unannounced);
    if !config.directory.changes().is_empty() {
        directory::move_to(&config.directory, Arc::make_mut(&mut addresses));
    }
    if config.directory.is_absent(layout.index(position).0) {
        tracing::info!(node = %name, "waiting to be added with `anabranch member add`");
    }
    let traces = match &deployment.traces {
        Some(options) => Some(Traces::new(protocol, &deployment.name, &name, &options.dir)?),
        None => None,
    };
    if let Some(store) = &mut opened {
        store.keep_program(&data_dir::Program::of(protocol.as_ref(), position.role)).map_err(failed)?;
        store.mark_in_use().map_err(failed)?;
        store.keep_numbers(own).map_err(failed)?;
    }
    let setting = Setting {
        protocol: protocol.clone(),
        position,
        layout: layout.clone(),
        addresses,
        names: hosts,
        drain: crate::rescale::drain::Drain::new(protocol.as_ref(), deployment, position),
        directory: deployment.directory_file(position, names.clone()),
        security,
        is_embedded: site.is_embedded,
        worker: worker.clone(),
        store: opened,
        sampler,
        calling: Calling::start(protocol, position, deployment.id(), &name, waker(remote.clone()))?,
        remote,
        subscription: observer.map(|observer| Subscription::new(protocol.as_ref(), position, observer)),
        traces,
    };
    Driver::new(config, setting, node).map_err(|exit| match exit {
        Exit::Store(error) => failed(error),
        Exit::Io(error) => StartError::Io(error),
        other => StartError::Process { node: name.clone(), reason: other.to_string() },
    })
}

/// Opens the file that receives a node's durable events.
fn event_file(
    protocol: &dyn Protocol,
    node_dir: &std::path::Path,
    node: &str,
    store: Option<&mut Store>,
) -> Result<Box<dyn Observer>, StartError> {
    let events = EventFile::open(&node_dir.join(format!("{node}.events")), protocol)?;
    if let (Some(store), Some(file)) = (store, events.unsynced()) {
        store.sync_before_snapshots(file);
    }
    Ok(Box::new(events))
}

/// Recovers `node` from its WAL. Returns the settings of speculation, if the node speculates, and its sampler.
fn recover(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    position: NodePosition,
    store: &mut Store,
    node: &mut dyn Node,
) -> Result<(Option<SpeculationConfig>, Sampler), StoreError> {
    let (layout, nodes) = (deployment.layout(), deployment.speculates(protocol));
    let own = nodes[layout.index(position).0 as usize];
    let recovered = store.recover(protocol, position, node, own)?;
    let partitions = layout.roles[usize::from(position.role)].partitions;
    let sampler = store.check_routing(protocol, position, partitions, node)?;
    // Fail if a record depends on a node that no longer speculates, since that node cannot confirm it.
    let records = recovered.iter().flat_map(|(past, _)| &past.records);
    if records.flat_map(|(_, on)| on.iter()).any(|point| nodes.get(point.node as usize) == Some(&false)) {
        return Err(StoreError::Rebuild(RebuildError::Uncertain));
    }
    let Syncs { every, cut_off, .. } = deployment.syncs;
    let config =
        |(past, ends)| SpeculationConfig { nodes, ends, past: Some(past), every, cut_off, breach: None };
    Ok((recovered.map(config), sampler))
}

/// Raises this process's limit of open files to its maximum, and returns the limit.
pub fn raise_file_limit() -> Option<nix::sys::resource::rlim_t> {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).ok()?;
    Some(setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard))
}

/// Raises the limit of open files, and returns how many clients may connect to each worker. Descriptors are reserved
/// for all other kinds of connection, so that the WALs can always open a file.
fn room_for_clients(
    deployment: &Deployment,
    process: &NodeProcess,
    addresses: &[SocketAddr],
) -> Result<usize, StartError> {
    /// Descriptors for a WAL, the event loops and the program's own files, and for the WAL of each further node.
    const OWN: usize = 56;
    const PER_NODE: usize = 6;
    const FEWEST_CLIENTS: usize = 16;
    let Some(most) = raise_file_limit() else { return Ok(usize::MAX) };
    let (peers, workers) = (BTreeSet::from_iter(addresses).len(), process.workers.len());
    // A worker's strangers may wait for their preambles, or be trunks.
    let strangers = if deployment.workers.is_some() { 2 * STRANGERS + 2 * PER_NODE } else { STRANGERS };
    let further = if deployment.durability == Durability::Off { 0 } else { process.nodes().len() - 1 };
    let reserved =
        OWN + PER_NODE * further + workers * (2 * peers + strangers) + crate::monitor::http::CONNECTIONS;
    let room = usize::try_from(most).unwrap_or(usize::MAX).saturating_sub(reserved) / workers;
    if room < FEWEST_CLIENTS {
        let least = reserved + workers * FEWEST_CLIENTS;
        let reason = format!(
            "it may open {most} files, and needs {least} at least: raise the limit (`ulimit -n`, `LimitNOFILE`)"
        );
        return Err(StartError::Process { node: process.name.clone(), reason });
    }
    Ok(room)
}
