//! Deployments: a protocol's nodes, with their addresses, parameters and durability.
//!
//! A deployment is read from a TOML file ([`Deployment::load`]) or built in code ([`Deployment::local`]). If it has no
//! addresses, the supervisor picks free loopback ports. It writes them to a *running file* next to the deployment file,
//! where `call` and `inspect` find them. This module does not start processes (see `launch`) or manage other machines.
//!
//! ```
//! use anabranch::deploy::Deployment;
//! use std::path::Path;
//!
//! anabranch::protocol! {
//!     protocol hello;
//!     role greeter;
//!     request greet(name: String) -> (text: String) at greeter;
//!     at greeter {
//!         reply greet(req, format!("hello, {name}")) <~ greet(req, name);
//!     }
//! }
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let file = "protocol = \"hello\"\n[roles.greeter]\ninstances = 3\n";
//!     let deployment = Deployment::parse(Path::new("hello.toml"), file, hello::protocol())?;
//!     assert_eq!(deployment.layout().nodes(), 3);
//!
//!     // Each error has a line number, and says what to do.
//!     let file = file.replace("greeter", "greater");
//!     let mistakes = Deployment::parse(Path::new("hello.toml"), &file, hello::protocol()).unwrap_err();
//!     assert!(mistakes.to_string().contains("there is no role `greater`"));
//!     Ok(())
//! }
//! ```

pub(crate) mod directory;
mod document;
mod error;
mod file;
pub(crate) mod names;
mod param;
#[doc(hidden)]
pub mod placement;
pub(crate) mod replicas;
mod running;
mod secret;
mod workers;

pub use document::DeploymentFile;
pub use error::{DeployError, DeployErrorKind, DeployErrors};
pub use file::{GatewaySettings, Installation, Publish, Resources};
pub use param::{ParamError, parse_duration, parse_param};
pub use running::Running;
pub use secret::Secret;
pub use workers::{NodeProcess, Workers};

pub use crate::traces::TraceOptions;

pub use anabranch_core::host::Limits;
use anabranch_core::link::additions::Additions;
use anabranch_core::node::{Layout, NodeIndex, NodePosition, Protocol, RoleLayout};
use anabranch_core::replica::{Slots, letter};
use anabranch_core::value::Value;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A deployment of one protocol.
#[derive(Clone, Debug, PartialEq)]
pub struct Deployment {
    /// The deployment's name, which its data directories record. Defaults to the name of the installation, the file or
    /// the protocol.
    pub name: String,
    /// The protocol's name.
    pub protocol: String,
    /// The file that the deployment was read from.
    pub file: Option<PathBuf>,
    /// Roles, in the protocol's order.
    pub roles: Vec<RoleDeployment>,
    /// If set, the nodes of a host share a process, and those with the same address share a thread.
    pub workers: Option<Workers>,
    /// Explicitly set parameters; the others have their defaults. Durations are in milliseconds.
    pub params: BTreeMap<String, Value>,
    /// Whether durable tables are written to disk.
    pub durability: Durability,
    /// The parent of the nodes' data directories.
    pub data_dir: PathBuf,
    /// The deployment file of the log service that stores the nodes' state. If set, `data_dir` holds only copies.
    pub storage: Option<PathBuf>,
    /// If set, each node appends its durable events as text to its own file in this directory.
    pub events_dir: Option<PathBuf>,
    /// Resource limits.
    pub limits: Limits,
    /// When WALs are fsynced.
    pub syncs: Syncs,
    /// Fingerprints of other versions of the program that may connect during an upgrade, if their messages are
    /// compatible.
    pub compatible: Vec<u64>,
    /// The requests, messages, durable tables and enum variants (`Op::Stat`) that those versions lack.
    pub added: Vec<String>,
    /// Request tracing, if enabled.
    pub traces: Option<TraceOptions>,
    /// If set, the first node of each host serves metrics and health checks over HTTP at this address.
    pub monitor: Option<SocketAddr>,
    /// The directory with the certificates, if connections use TLS.
    pub tls: Option<PathBuf>,
    /// What connections must prove if there is no TLS.
    pub secret: Secret,
    /// Without TLS: admits every process, and allows addresses that other machines can reach.
    pub insecure: bool,
    /// In a [deployment of parts](Deployment::of_parts): the name of the replicated node.
    #[doc(hidden)]
    pub group: Option<String>,
}

/// One role of a deployment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RoleDeployment {
    /// The role's name.
    pub name: String,
    /// The number of instances: the value of `role.len()`.
    pub instances: u32,
    /// Partitions of each instance.
    pub partitions: u32,
    /// The nodes' addresses, ordered by instance, by partition and by replica. If empty, free loopback ports are used.
    pub addresses: Vec<SocketAddr>,
    /// Under speculative durability, overrides whether this role speculates ([`Deployment::speculates`]).
    pub durability: Option<Durability>,
    /// The number of instances, counted from the last, whose member slots start empty so that nodes can join later.
    pub spare: u32,
    /// The number of replicas of each node: 3 or 5, or 1 for a role that is not replicated.
    pub replicas: u32,
    /// For each node, the member slots of its replicas. If empty, they have the first slots.
    #[doc(hidden)]
    pub slots: Vec<Slots>,
}

/// When WALs are fsynced, in addition to whenever an output waits for a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Syncs {
    /// Under speculative durability, the delay after which records that no output waits for are fsynced.
    pub every: Duration,
    /// Under speculative durability, a node that is silent for this long is fenced, and the others continue without the
    /// writes that only it has. With `None`, they wait for the node.
    pub cut_off: Option<Duration>,
    /// Extra latency added to every fsync, for experiments.
    pub delay: Duration,
}

impl Default for Syncs {
    fn default() -> Syncs {
        Syncs { every: Duration::from_millis(10), cut_off: None, delay: Duration::ZERO }
    }
}

/// How writes to durable tables are persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Durability {
    /// Nothing is written: a crash loses durable tables too. For measurements and tests.
    Off,
    /// Outputs wait until the WAL is durable. Many ticks share one fsync.
    GroupCommit,
    /// Messages between nodes are sent immediately. Outputs that leave the system wait until all writes that they
    /// depend on are durable.
    Speculative,
}

impl Deployment {
    /// A deployment on this machine, with free loopback ports, no durability, and one partition per instance.
    ///
    /// `instances` has a number for each role, in the protocol's order. It may omit all the roles that are parts of
    /// other roles.
    pub fn local(protocol: &dyn Protocol, instances: &[u32]) -> Deployment {
        let infos = protocol.role_infos;
        let wholes: Vec<usize> = (0..infos.len()).filter(|&i| infos[i].whole.is_none()).collect();
        let mut all = vec![0; infos.len()];
        if instances.len() == infos.len() {
            all.copy_from_slice(instances);
        } else {
            let name = protocol.name;
            assert_eq!(wholes.len(), instances.len(), "one number per role of {name} that is no part");
            wholes.iter().zip(instances).for_each(|(&role, &n)| all[role] = n);
        }
        for (role, info) in infos.iter().enumerate() {
            if let Some(whole) = info.whole {
                all[role] = all[usize::from(whole)];
            }
        }
        let role = |(name, &instances): (&&str, &u32)| RoleDeployment::new(name, instances);
        Deployment {
            name: protocol.name.to_string(),
            protocol: protocol.name.to_string(),
            file: None,
            roles: protocol.roles.iter().zip(&all).map(role).collect(),
            workers: None,
            params: BTreeMap::new(),
            durability: Durability::Off,
            data_dir: PathBuf::from("data"),
            storage: None,
            events_dir: None,
            limits: Limits::default(),
            syncs: Syncs::default(),
            compatible: Vec::new(),
            added: Vec::new(),
            traces: None,
            monitor: None,
            tls: None,
            secret: Secret::Memory(crate::private::random_text()),
            insecure: false,
            group: None,
        }
    }

    /// A hash of the name. Nodes and clients of different deployments reject each other.
    pub(crate) fn id(&self) -> u64 {
        anabranch_core::data::StableHasher::of_text(3, &self.name)
    }

    /// An error message if listening on `address` would expose an unencrypted node to other machines.
    pub(crate) fn exposes(&self, address: SocketAddr) -> Option<String> {
        (self.needs_secret() && !address.ip().is_loopback()).then(|| {
            let address = self.written_address(address);
            format!(
                "other machines can reach {address}, and nothing is encrypted\n  \
                 help: write `tls = \"tls\"` and run `anabranch certify`; or `insecure = true`, if \
                 everyone who can reach it may read and change everything"
            )
        })
    }

    /// Reads a deployment file, and runs all checks that need no running node.
    pub fn load(path: &Path, protocol: &dyn Protocol) -> Result<Deployment, DeployErrors> {
        DeploymentFile::read(path)?.resolve(protocol)
    }

    /// Like [`Deployment::load`], from text. `path` appears in messages, and is the base of relative paths.
    pub fn parse(path: &Path, text: &str, protocol: &dyn Protocol) -> Result<Deployment, DeployErrors> {
        DeploymentFile::parse(path, text)?.resolve(protocol)
    }

    /// Sets a parameter; durations are milliseconds.
    pub fn with_param(mut self, name: &str, value: Value) -> Deployment {
        self.params.insert(name.to_string(), value);
        self
    }

    /// Sets the number of partitions of a role's instances. Panics if there is no such role.
    pub fn with_partitions(mut self, role: &str, partitions: u32) -> Deployment {
        let found = self.roles.iter_mut().find(|r| r.name == role);
        found.unwrap_or_else(|| panic!("there is no role `{role}`")).partitions = partitions;
        self
    }

    /// Enables group commit, with the nodes' data directories under `data_dir`. A secret that has no file yet is kept
    /// there too.
    pub fn durable_in(mut self, data_dir: &Path) -> Deployment {
        if let Secret::Memory(_) = self.secret {
            self.secret = Secret::File(Secret::file_in(data_dir, &self.name));
        }
        self.durability = Durability::GroupCommit;
        self.data_dir = data_dir.to_path_buf();
        self
    }

    /// Whether each node speculates, by [`NodeIndex`].
    ///
    /// By default, roles whose votes are counted stay under group commit: a quorum can proceed without a node whose
    /// disk hangs, but work that depends on that node's last records cannot. Roles with state machines also stay under
    /// group commit. [`RoleDeployment::durability`] overrides these defaults.
    pub fn speculates(&self, protocol: &dyn Protocol) -> Vec<bool> {
        let role = |(number, role): (usize, &RoleDeployment)| {
            let info = &protocol.role_infos[number];
            let speculates = self.durability == Durability::Speculative
                && match role.durability {
                    Some(own) => own == Durability::Speculative,
                    None => !info.has_machine && !info.votes,
                };
            vec![speculates; (role.instances * role.partitions) as usize]
        };
        self.roles.iter().enumerate().flat_map(role).collect()
    }

    /// The name of the fencing coordinator that must acknowledge this node's WAL, if any.
    pub(crate) fn fencing_coordinator_of(
        &self,
        protocol: &dyn Protocol,
        position: NodePosition,
    ) -> Option<String> {
        let (fencing_coordinator, me) = (self.fencing_coordinator(protocol)?, self.layout().index(position));
        (self.speculates(protocol)[me.0 as usize] && me != fencing_coordinator)
            .then(|| self.node_name(fencing_coordinator))
    }

    /// The fencing coordinator, which fences silent nodes, if there is one.
    pub(crate) fn fencing_coordinator(&self, protocol: &dyn Protocol) -> Option<NodeIndex> {
        self.syncs.cut_off?;
        self.speculates(protocol)
            .iter()
            .position(|&speculates| speculates)
            .map(|first| NodeIndex(first as u32))
    }

    /// [`Config::durability`](anabranch_core::host::Config::durability) of its nodes.
    pub(crate) fn durability_hash(&self, protocol: &dyn Protocol) -> u64 {
        let (nodes, off) = (self.speculates(protocol), self.durability == Durability::Off);
        if !nodes.contains(&true) {
            return off.into();
        }
        let mut hasher = anabranch_core::data::StableHasher::new(self.syncs.cut_off.is_some().into());
        nodes.into_iter().for_each(|speculates| hasher.word(speculates.into()));
        hasher.finish() | 2
    }

    /// The names of the `agreed` parameters, and the hashes of their values.
    pub(crate) fn agreed_params(&self, protocol: &dyn Protocol) -> Vec<(&'static str, u64)> {
        let hashed = |param: anabranch_core::node::ParamInfo| {
            let mut hasher = anabranch_core::data::StableHasher::new(7);
            self.params.get(param.name).or(param.default.as_ref())?.stable_hash(&mut hasher);
            Some((param.name, hasher.finish() | 1))
        };
        let names = protocol.agreed_params;
        protocol
            .params
            .clone()
            .into_iter()
            .filter(|param| names.contains(&param.name))
            .filter_map(hashed)
            .collect()
    }

    /// The layout that nodes see.
    pub fn layout(&self) -> Arc<Layout> {
        let size = |r: &RoleDeployment| RoleLayout { instances: r.instances, partitions: r.partitions };
        Arc::new(Layout { roles: self.roles.iter().map(size).collect() })
    }

    /// The addresses of [all nodes](Deployment::nodes), if they are all known. Without replicas, they are by
    /// [`NodeIndex`].
    pub fn addresses(&self) -> Option<Vec<SocketAddr>> {
        let all: Vec<SocketAddr> = self.roles.iter().flat_map(|r| r.addresses.iter().copied()).collect();
        (all.len() == self.roles.iter().map(RoleDeployment::size).sum::<usize>()).then_some(all)
    }

    /// An error message if a node's address is not fixed. `who` needs the addresses, as in "nodes on several hosts".
    pub fn lacks_addresses(&self, who: &str) -> Option<String> {
        let is_open = |role: &&RoleDeployment| {
            role.addresses.is_empty() || role.addresses.iter().any(|address| address.port() == 0)
        };
        let names = Vec::from_iter(self.roles.iter().filter(is_open).map(|role| &*role.name));
        let first = names.first()?;
        Some(format!(
            "{who} need all `addresses` in the deployment file, which has none for {}\n  \
             help: give one for each node under `[roles.{first}]`, as in `addresses = [\"10.0.0.1:7000\"]`, \
             or let `anabranch place` write them",
            file::list(&names)
        ))
    }

    /// Sets all addresses, in the order of [`Deployment::nodes`].
    pub fn set_addresses(&mut self, addresses: &[SocketAddr]) {
        let mut rest = addresses.iter().copied();
        for role in &mut self.roles {
            role.addresses = rest.by_ref().take(role.size()).collect();
        }
        assert!(self.addresses().is_some(), "as many addresses as nodes");
    }

    /// The names that need their own TLS certificates: `client`, `operator`, and each node.
    pub fn certificate_holders(&self) -> Vec<String> {
        let nodes = (0..self.layout().nodes()).map(|i| self.node_name(NodeIndex(i)));
        ["client", "operator"].into_iter().map(String::from).chain(nodes).collect()
    }

    /// Returns the deployment's problems, such as a violated `require`, invalid parameters, or nodes exposed without
    /// TLS.
    pub fn check(&self, protocol: &dyn Protocol) -> Vec<String> {
        if let Some(problem) = too_many_nodes(&self.roles) {
            return vec![problem];
        }
        let mut problems = protocol.check(&self.layout(), &self.params);
        problems.extend(
            self.roles.iter().flat_map(|role| &role.addresses).find_map(|&address| self.exposes(address)),
        );
        self.check_replicas(protocol, &mut problems);
        problems.extend(self.additions(protocol).and_then(|added| added.problem(protocol.descriptor())));
        if protocol.is_sharded && self.durability == Durability::Speculative {
            problems.push(
                "a sharded protocol cannot use speculative durability, which makes all nodes depend on each other\n  \
                 help: write `durability = \"group-commit\"`"
                    .into(),
            );
        }
        for (role, info) in self.roles.iter().zip(protocol.role_infos) {
            let name = &role.name;
            if role.durability.is_some() && self.durability != Durability::Speculative {
                problems.push(format!(
                    "`{name}` has a durability of its own, but the deployment is not speculative\n  help: leave it out, or \
                     write `durability = \"speculative\"` for all"
                ));
            }
            if role.partitions == 0 {
                problems.push(format!("`{name}` has zero partitions"));
            } else if role.partitions > 1 && !info.partitioned {
                problems.push(format!(
                    "`{name}` is not partitioned: {} partitions are not possible",
                    role.partitions
                ));
            }
            if let Some(whole) = info.whole.map(|whole| &self.roles[usize::from(whole)])
                && whole.instances != role.instances
            {
                problems.push(format!(
                    "`{name}` is a part of `{}` and has its {} instances, not {}",
                    whole.name, whole.instances, role.instances
                ));
            }
        }
        problems
    }

    /// What `protocol` has appended since the versions under `compatible`, if anything.
    #[doc(hidden)]
    pub fn additions(&self, protocol: &dyn Protocol) -> Option<Additions> {
        Additions::new(protocol.descriptor(), &self.added, &self.compatible)
    }

    /// A node's name, as in `participant.2`. A letter follows for a replica, as in `participant.2b`.
    pub fn node_name(&self, node: impl NodeRef) -> String {
        node.name_in(self)
    }

    /// The inverse of [`Deployment::node_name`], for the nodes of the layout.
    pub fn find_node(&self, name: &str) -> Option<NodePosition> {
        let layout = self.layout();
        let is_it = |position: &NodePosition| self.node_name(*position) == name;
        if self.group.is_some() {
            return (0..layout.nodes()).filter_map(|i| layout.position(NodeIndex(i))).find(is_it);
        }
        let mut words = name.split('.');
        let role = words.next().and_then(|role| self.roles.iter().position(|known| known.name == role))?;
        let (instance, partition) =
            (words.next()?.parse().ok()?, words.next().map_or(Ok(0), str::parse).ok()?);
        let exists = instance < self.roles[role].instances && partition < self.roles[role].partitions;
        Some(NodePosition { role: role as u16, instance, partition })
            .filter(|position| exists && is_it(position))
    }

    /// The address at which an individually started node serves metrics and health checks over HTTP. The first node of
    /// each host uses the port of [`Deployment::monitor`], and the others use the following ports, unless they share its
    /// process.
    pub(crate) fn monitor_address(&self, index: NodeIndex) -> Option<SocketAddr> {
        let (first, addresses) = (self.monitor?, self.addresses()?);
        if self.workers.is_some() {
            return Some(first);
        }
        let at = self.nodes().iter().position(|node| *node == index)?;
        let before = addresses[..at].iter().filter(|address| address.ip() == addresses[at].ip()).count();
        Some(SocketAddr::new(first.ip(), first.port() + before as u16))
    }

    /// A node's data directory.
    pub fn node_dir(&self, node: impl NodeRef) -> PathBuf {
        self.data_dir.join(self.node_name(node))
    }
}

/// Identifies a node of a deployment: a [`NodeIndex`] or a [`NodePosition`].
pub trait NodeRef {
    /// See [`Deployment::node_name`].
    fn name_in(self, deployment: &Deployment) -> String;
}

impl NodeRef for NodePosition {
    fn name_in(self, deployment: &Deployment) -> String {
        match &deployment.group {
            Some(node) => {
                format!("{node}{}{}", letter(self.instance as u8), replicas::SUFFIXES[usize::from(self.role)])
            }
            None => deployment.layout().node_name(&deployment.roles[usize::from(self.role)].name, self),
        }
    }
}

impl NodeRef for NodeIndex {
    fn name_in(self, deployment: &Deployment) -> String {
        let Some(position) = deployment.position(self) else { return format!("node {}", self.0) };
        let mut name = position.name_in(deployment);
        name.extend(self.slot().map(letter));
        name + self.part_role().and_then(|role| replicas::SUFFIXES.get(usize::from(role))).unwrap_or(&"")
    }
}

/// The maximum number of nodes in a deployment: instances times partitions, summed over all roles.
const MAX_NODES: u64 = 50_000;

/// An error message if `roles` have more than [`MAX_NODES`] nodes. Their layout must not be used then: its sums may
/// overflow.
pub(crate) fn too_many_nodes(roles: &[RoleDeployment]) -> Option<String> {
    let size = |role: &RoleDeployment| u64::from(role.instances) * u64::from(role.partitions);
    let nodes = roles.iter().map(size).fold(0, u64::saturating_add);
    let largest = roles.iter().max_by_key(|role| size(role))?;
    (nodes > MAX_NODES).then(|| {
        format!(
            "this deployment has {nodes} nodes, more than the limit of {MAX_NODES}\n  \
             help: reduce `instances` or `partitions` of `{}`",
            largest.name
        )
    })
}

/// The DNS name in the certificate of `holder`.
pub fn certificate_name(holder: &str) -> String {
    format!("{holder}.anabranch")
}
