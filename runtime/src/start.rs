//! Starts nodes: binds their sockets, recovers their state, and builds their drivers.

mod replicas;

use crate::calls::{self, Calling};
use crate::data_dir::{self, Sampler, Store, StoreError};
use crate::deploy::names::Names;
use crate::deploy::{Deployment, Durability, NodeProcess, Syncs, directory};
use crate::driver::{Driver, Exit, Remote, Setting};
use crate::observe::{EventFile, Observer, Subscription};
use crate::replicas::{Local, with_parts};
use crate::traces::Traces;
use crate::transport::channel::{Security, TlsError};
use crate::worker::{Station, Worker};
use anabranch_core::host::{Config, STRANGERS, SpeculationConfig};
use anabranch_core::link::directory::Directory;
use anabranch_core::link::hello::Dialler;
use anabranch_core::node::{Ids, Node, NodeIndex, NodePosition, Protocol, Setup};
use anabranch_core::replica::Slots;
use anabranch_core::wal::{Catalog, RebuildError};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::net::{SocketAddr, TcpListener};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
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
    problems
        .extend(crate::replicas::replication().err().filter(|_| deployment.has_replicas()).map(String::from));
    if problems.is_empty() { Ok(()) } else { Err(StartError::Invalid(problems)) }
}

/// A node's certificate, if its deployment is encrypted.
pub(crate) fn security(deployment: &Deployment, node: NodeIndex) -> Result<Security, StartError> {
    Security::new(deployment, Dialler::Node(node.0))
        .map_err(|error| StartError::Tls { node: deployment.node_name(node), error })
}

/// What the nodes of one process share.
#[derive(Clone)]
pub(crate) struct Site {
    pub protocol: Arc<dyn Protocol>,
    pub deployment: Arc<Deployment>,
    /// Of all nodes of the layout, by number. A replicated node has the address of its first replica.
    pub names: Arc<[String]>,
    addresses: Arc<[SocketAddr]>,
    pub groups: Arc<[Slots]>,
    /// The address of each node that runs.
    pub located: Arc<BTreeMap<NodeIndex, SocketAddr>>,
    /// The replicas that have started here.
    locals: Arc<Mutex<BTreeMap<NodeIndex, std::sync::Weak<Local>>>>,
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
        let located = Vec::from_iter(deployment.nodes().into_iter().zip(addresses.iter().copied()));
        let firsts =
            located.chunk_by(|one, other| one.0.logical() == other.0.logical()).map(|group| group[0].1);
        Ok(Site {
            protocol,
            names: deployment.node_names().into(),
            addresses: firsts.collect(),
            groups: deployment.groups().into(),
            located: Arc::new(located.into_iter().collect()),
            locals: Arc::default(),
            deployment: Arc::new(deployment),
            is_embedded,
            guests,
        })
    }

    /// The name of a node, of a replica, or of a part of one.
    pub fn name(&self, node: NodeIndex) -> String {
        self.deployment.node_name(node)
    }

    /// Starts the worker of `nodes`, which share an address.
    pub fn worker(&self, listener: TcpListener, nodes: &[NodeIndex]) -> io::Result<Worker> {
        let (address, guests) =
            (self.located[&nodes[0]], self.deployment.is_multiplexed().then_some(self.guests));
        let name = match self.deployment.workers {
            Some(_) => format!("worker {}", address.port()),
            None => self.name(nodes[0]),
        };
        let nodes = nodes.iter().copied().flat_map(with_parts).map(|node| (node, self.name(node)));
        Worker::spawn(&name, listener, address, nodes.collect(), guests)
    }

    /// Fails if a node that has run has lost its data directory. `has_run` is what the caller knows of that.
    pub fn check_present(&self, node: NodeIndex, has_run: bool) -> Result<(), StartError> {
        // The parts of a replica always have state, which they check when they start.
        let Some(position) = self.deployment.layout().position(node) else { return Ok(()) };
        data_dir::check_present(self.protocol.as_ref(), &self.deployment, position, has_run)
            .map_err(|error| StartError::Store { node: self.name(node), error })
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
        let start = AssertUnwindSafe(|| match (node.slot(), node.part_role()) {
            (Some(_), Some(role)) => self.start_part(worker, node, role),
            (Some(_), None) => self.start_replica(worker, node, observer),
            (None, _) => {
                let position = self.deployment.layout().position(node).expect("a node of the layout");
                let security = security(&self.deployment, node)?;
                let (config, setting, state) =
                    prepare(self, worker, (node, position), security, incarnation, observer)?;
                Driver::new(config, setting, state).map_err(|exit| self.unstarted(node, exit))
            }
        });
        catch_unwind(start).unwrap_or_else(|panic| Err(self.unstarted(node, Exit::panicked(&*panic))))
    }

    fn unstarted(&self, node: NodeIndex, exit: Exit) -> StartError {
        match exit {
            Exit::Store(error) => StartError::Store { node: self.name(node), error },
            Exit::Io(error) => StartError::Io(error),
            other => StartError::Process { node: self.name(node), reason: other.to_string() },
        }
    }

    /// The arguments for creating an incarnation of a node, and the number of ids that it skips.
    fn setup(&self, position: NodePosition, incarnation: u64, replaced: bool) -> (Setup, u64) {
        let (layout, params, salt) =
            (self.deployment.layout(), self.deployment.params.clone(), RandomState::new().hash_one(0));
        // Half of the counter's 40 bits' range stays free.
        (
            Setup {
                layout,
                position,
                params,
                incarnation,
                replaced,
                ids: Ids::Counted { name: salt as u16 },
            },
            salt >> 25,
        )
    }

    /// The settings of a host that do not depend on a data directory.
    fn config(&self, position: NodePosition, incarnation: u64) -> Config {
        let (protocol, deployment, boot) =
            (&*self.protocol, &self.deployment, crate::transport::fresh_boot());
        let mut config =
            Config::new(protocol, &deployment.layout(), position, self.names.clone(), incarnation, boot);
        (config.limits, config.guests, config.replicas) =
            (deployment.limits, self.guests, self.groups.clone());
        (config.deployment, config.durability) = (deployment.id(), deployment.durability_hash(protocol));
        config.version.compatible = deployment.compatible.clone();
        config.added = deployment.additions(protocol);
        let agreed = deployment.agreed_params(protocol).into_iter();
        config.agreed_params = agreed.fold(0, |all: u64, (_, hash)| all.rotate_left(7) ^ hash);
        config
    }

    /// The setting of a driver without a data directory. `node` is its index on the worker.
    fn setting(
        &self,
        worker: &Arc<Station>,
        (node, position): (NodeIndex, NodePosition),
        name: String,
        security: Security,
        directory: &Directory,
    ) -> io::Result<Setting> {
        let (protocol, deployment, mut addresses) =
            (&self.protocol, &*self.deployment, self.addresses.clone());
        if !directory.changes().is_empty() {
            directory::move_to(directory, Arc::make_mut(&mut addresses));
        }
        let traces = deployment
            .traces
            .as_ref()
            .map(|options| Traces::new(protocol, &deployment.name, &name, &options.dir));
        let replica = Some(node).filter(|node| node.slot().is_some() && node.part_role().is_none());
        Ok(Setting {
            protocol: protocol.clone(),
            position,
            layout: deployment.layout(),
            addresses,
            groups: self.groups.clone(),
            located: self.located.clone(),
            names: Names::of(deployment),
            drain: crate::rescale::drain::Drain::new(protocol.as_ref(), deployment, position),
            directory: deployment
                .directory_file(replica.unwrap_or(deployment.layout().index(position)), self.names.clone()),
            security,
            is_embedded: self.is_embedded,
            has_workers: deployment.workers.is_some(),
            worker: worker.clone(),
            remote: worker.remote(node),
            store: None,
            replica: None,
            sampler: Sampler::default(),
            calling: None,
            subscription: None,
            traces: traces.transpose()?,
            name,
        })
    }

    /// Starts the thread for the calls of an incarnation, if its role makes any.
    fn calling(&self, position: NodePosition, name: &str, remote: Remote) -> io::Result<Option<Calling>> {
        Calling::start(&self.protocol, position, self.deployment.id(), name, move || remote.wake())
    }
}

/// Recovers a node or a part. `node` is its index on the worker, and `position` its place in the site's deployment.
fn prepare(
    site: &Site,
    worker: &Arc<Station>,
    (node, position): (NodeIndex, NodePosition),
    security: Security,
    incarnation: u64,
    observer: Option<Box<dyn Observer>>,
) -> Result<(Config, Setting, Box<dyn Node>), StartError> {
    let (Site { protocol, names, .. }, deployment) = (site, &*site.deployment);
    // From here on, untrusted input can choose table keys, so seed the hashes with a secret.
    anabranch_core::tables::seed_hashes(RandomState::new().hash_one(0));
    let (index, name) = (deployment.layout().index(position), deployment.node_name(position));
    // A supervisor may have read the file while the node's name did not resolve, or had another address.
    let address = site.addresses[index.0 as usize];
    let address = Names::of(deployment).locate(address).unwrap_or(address);
    let failed = |error| StartError::Store { node: name.clone(), error };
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
            let journal = |options| worker.journal(node, &deployment.data_dir, options);
            let remote = worker.remote(node);
            let store = Store::open(
                protocol.as_ref(),
                deployment,
                position,
                names.clone(),
                move || remote.wake(),
                journal,
            );
            let store = store.map_err(failed)?;
            // Check again: this process may have stalled while the node was moved.
            unannounced = is_here().map_err(failed)?;
            Some(store)
        }
    };
    let incarnation = opened.as_ref().map_or(incarnation, |store| store.incarnation());
    let (setup, skipped) = site.setup(position, incarnation, opened.as_ref().is_some_and(Store::replaced));
    let mut state = protocol.node(setup);
    state.skip_ids(skipped);
    let own = deployment.speculates(protocol.as_ref())[index.0 as usize];
    if !own {
        state.record_histories();
    }
    let (speculates, sampler) = match &mut opened {
        Some(store) => {
            recover(protocol.as_ref(), deployment, position, store, state.as_mut()).map_err(failed)?
        }
        None => Default::default(),
    };
    if opened.is_none() {
        state.without_log();
    }
    state.begin();
    protocol.functions.as_deref().inspect(|functions| functions.recovered(&*state));
    let (subscription, event_file) = subscribe(site, position, &name, observer)?;
    let mut config = site.config(position, incarnation);
    (config.speculates, config.address) = (speculates, Some(address));
    if worker.len() > MANY_NODES {
        config.pace.housekeeping *= 2;
    }
    if let Some(store) = &mut opened {
        (config.replaced, config.met, config.extent) = (store.replaced(), store.met(), store.extent());
        (config.has_diverged, config.archive) = (store.has_diverged(), store.archive());
        config.stateless = Catalog::of(protocol.as_ref(), position.role).is_empty();
        event_file.into_iter().for_each(|file| store.sync_before_snapshots(file));
    }
    config.directory = deployment.directory()?;
    config.directory.merge(&unannounced);
    if config.directory.is_absent(index.0) {
        tracing::info!(node = %name, "waiting to be added with `anabranch member add`");
    }
    let setting = site.setting(worker, (node, position), name.clone(), security, &config.directory)?;
    if let Some(store) = &mut opened {
        store.keep_program(&data_dir::Program::of(protocol.as_ref(), position.role)).map_err(failed)?;
        store.mark_in_use().map_err(failed)?;
        store.keep_numbers(own).map_err(failed)?;
    }
    let calling = site.calling(position, &name, setting.remote.clone())?;
    Ok((config, Setting { store: opened, sampler, calling, subscription, ..setting }, state))
}

/// The receiver of a node's durable events: `observer`, or else a file in `events_dir`. Also returns that file, if it
/// must be fsynced before the node forgets events.
fn subscribe(
    site: &Site,
    position: NodePosition,
    name: &str,
    mut observer: Option<Box<dyn Observer>>,
) -> io::Result<(Option<Subscription>, Option<Arc<std::fs::File>>)> {
    let mut unsynced = None;
    if let (None, Some(dir)) = (&observer, &site.deployment.events_dir) {
        let events = EventFile::open(&dir.join(format!("{name}.events")), &*site.protocol)?;
        unsynced = events.unsynced();
        observer = Some(Box::new(events));
    }
    Ok((observer.map(|observer| Subscription::new(&*site.protocol, position, observer)), unsynced))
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
    let strangers = if deployment.is_multiplexed() { 2 * STRANGERS + 2 * PER_NODE } else { STRANGERS };
    let nodes = process.nodes().into_iter().flat_map(with_parts).count();
    let further = if deployment.durability == Durability::Off { 0 } else { nodes - 1 };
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
