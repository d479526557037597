//! Deployments: how many nodes, where they listen, with which parameters, durable or not.
//!
//! A deployment comes from a TOML file ([`Deployment::load`]) or is made in code ([`Deployment::local`]).
//! Addresses may be missing: a launcher then chooses free ports on the loopback interface and writes
//! them into a *running file* beside the deployment file, where `call` and `inspect` find them.
//! Deliberately absent: how to start processes (see `launch`), other machines.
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
//!     // Every mistake has its line, and says what to do.
//!     let file = file.replace("greeter", "greater");
//!     let mistakes = Deployment::parse(Path::new("hello.toml"), &file, hello::protocol()).unwrap_err();
//!     assert!(mistakes.to_string().contains("there is no role `greater`"));
//!     Ok(())
//! }
//! ```

pub(crate) mod directory;
mod file;
mod param;
mod running;

pub use file::{DeployError, DeployErrors, Installation};
pub use param::{duration_text, parse_duration, parse_param};
pub use running::Running;

pub use crate::traces::TraceOptions;

pub use anabranch_core::host::Limits;
use anabranch_core::node::{Layout, NodeIndex, Protocol, RoleLayout, Seat};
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
    /// Its name, which the folders of its nodes bear: as given, or that of its installation or file, or the protocol's.
    pub name: String,
    /// The protocol's name.
    pub protocol: String,
    /// Where it was read from.
    pub file: Option<PathBuf>,
    /// Roles, in the protocol's order.
    pub roles: Vec<RoleDeployment>,
    /// Parameters that were given; the others take their defaults. Durations are milliseconds.
    pub params: BTreeMap<String, Value>,
    /// Whether durable tables are written to disk.
    pub durability: Durability,
    /// Where nodes keep their logs: one folder per node in it.
    pub data_dir: PathBuf,
    /// The deployment file of the logs in which nodes keep their folders; those in `data_dir` are copies then.
    pub storage: Option<PathBuf>,
    /// Where nodes append the rows of durable events as text, a file per node; nowhere if not given.
    pub events_dir: Option<PathBuf>,
    /// Bounds.
    pub limits: Limits,
    /// When logs are synced.
    pub syncs: Syncs,
    /// Other versions of the program, by fingerprint, that may take part if their messages agree: for the time of an upgrade.
    pub compatible: Vec<u64>,
    /// Traces of single requests; none if not given.
    pub traces: Option<TraceOptions>,
    /// Where the first node of each host serves metrics and health over HTTP; nowhere if not given.
    pub monitor: Option<SocketAddr>,
    /// The folder with certificates, if connections are encrypted.
    pub tls: Option<PathBuf>,
    /// Nodes may be within reach of other machines although nothing is encrypted.
    pub insecure: bool,
}

/// One role of a deployment.
#[derive(Clone, Debug, PartialEq)]
pub struct RoleDeployment {
    /// The role's name.
    pub name: String,
    /// Instances: what `role.len()` says.
    pub instances: u32,
    /// Partitions of each instance.
    pub partitions: u32,
    /// Where its nodes listen, instance by instance, partition by partition; empty: free loopback ports.
    pub addresses: Vec<SocketAddr>,
    /// Under speculative durability: what its nodes do, if somebody has decided ([`Deployment::speculates`]).
    pub durability: Option<Durability>,
    /// So many of the instances, the last ones, are not there at the beginning: there is room for nodes that join.
    pub spare: u32,
}

/// When logs are synced, beside when somebody waits for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Syncs {
    /// Under speculative durability: records that nobody waits for are synced after so long.
    pub every: Duration,
    /// Under speculative durability: a node that is silent for so long is cut off, and the others go on without what only it knows.
    /// `None`: they wait for it.
    pub cut_off: Option<Duration>,
    /// Every sync takes so much longer than the disk does: for experiments.
    pub delay: Duration,
}

impl Default for Syncs {
    fn default() -> Syncs {
        Syncs { every: Duration::from_millis(10), cut_off: None, delay: Duration::ZERO }
    }
}

/// What becomes of writes to durable tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Durability {
    /// Nothing is written: a crash loses durable tables too. For measurements and tests.
    Off,
    /// Logged; outputs wait until the log is stable; many ticks share a sync.
    GroupCommit,
    /// Logged; messages between nodes leave at once, and what leaves the system waits until all that it rests on is stable.
    Speculative,
}

impl Deployment {
    /// A deployment on this machine with free loopback ports, without durability and with one partition each:
    /// `instances` by role, in the protocol's order, or those of the roles only that are parts of none.
    pub fn local(protocol: &dyn Protocol, instances: &[u32]) -> Deployment {
        let infos = protocol.role_infos();
        let wholes: Vec<usize> = (0..infos.len()).filter(|&i| infos[i].whole.is_none()).collect();
        let mut all = vec![0; infos.len()];
        if instances.len() == infos.len() {
            all.copy_from_slice(instances);
        } else {
            let name = protocol.name();
            assert_eq!(wholes.len(), instances.len(), "one number per role of {name} that is no part");
            wholes.iter().zip(instances).for_each(|(&role, &n)| all[role] = n);
        }
        for (role, info) in infos.iter().enumerate() {
            if let Some(whole) = info.whole {
                all[role] = all[usize::from(whole)];
            }
        }
        let role = |(name, &instances): (&&str, &u32)| RoleDeployment {
            name: name.to_string(),
            instances,
            partitions: 1,
            addresses: Vec::new(),
            durability: None,
            spare: 0,
        };
        Deployment {
            name: protocol.name().to_string(),
            protocol: protocol.name().to_string(),
            file: None,
            roles: protocol.roles().iter().zip(&all).map(role).collect(),
            params: BTreeMap::new(),
            durability: Durability::Off,
            data_dir: PathBuf::from("data"),
            storage: None,
            events_dir: None,
            limits: Limits::default(),
            syncs: Syncs::default(),
            compatible: Vec::new(),
            traces: None,
            monitor: None,
            tls: None,
            insecure: false,
        }
    }

    /// The name as a number: nodes and clients of different deployments do not talk.
    pub(crate) fn id(&self) -> u64 {
        anabranch_core::data::StableHasher::of_text(3, &self.name)
    }

    /// Why no node may be at an address, if none may.
    pub(crate) fn exposes(&self, address: SocketAddr) -> Option<String> {
        (self.tls.is_none() && !self.insecure && !address.ip().is_loopback()).then(|| {
            format!(
                "other machines can reach {address}, and nothing is encrypted\n  \
                 help: write `tls = \"tls\"` and run `anabranch certify`; or `insecure = true`, if \
                 everyone who can reach it may read and change everything"
            )
        })
    }

    /// Reads and checks a deployment file: everything that can be told without starting a node.
    pub fn load(path: &Path, protocol: &dyn Protocol) -> Result<Deployment, DeployErrors> {
        file::load(path, protocol)
    }

    /// The same from text; `path` is for messages and as the base of relative paths.
    pub fn parse(path: &Path, text: &str, protocol: &dyn Protocol) -> Result<Deployment, DeployErrors> {
        file::parse(path, text, protocol)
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

    /// Makes durable tables durable, under a folder.
    pub fn durable_in(mut self, data_dir: &Path) -> Deployment {
        self.durability = Durability::GroupCommit;
        self.data_dir = data_dir.to_path_buf();
        self
    }

    /// By node, whether it speculates.
    ///
    /// Where votes of a role are counted, the others can do without a node whose disk hangs; but what rests on that
    /// node's last records cannot. So such roles stay under group commit, and so do those with machines, unless the deployment says otherwise.
    pub fn speculates(&self, protocol: &dyn Protocol) -> Vec<bool> {
        let role = |(number, role): (usize, &RoleDeployment)| {
            let replicated = || {
                runs_machine(protocol.text(), &role.name)
                    || anabranch_core::node::votes(protocol, number as u16)
            };
            let speculates = self.durability == Durability::Speculative
                && match role.durability {
                    Some(own) => own == Durability::Speculative,
                    None => !replicated(),
                };
            vec![speculates; (role.instances * role.partitions) as usize]
        };
        self.roles.iter().enumerate().flat_map(role).collect()
    }

    /// The name of the node that has to vouch for this one's log, if any.
    pub(crate) fn arbiter_of(&self, protocol: &dyn Protocol, seat: Seat) -> Option<String> {
        let (arbiter, me) = (self.arbiter(protocol)?, self.layout().index(seat));
        (self.speculates(protocol)[me.0 as usize] && me != arbiter).then(|| self.node_name(arbiter))
    }

    /// The node that cuts off silent ones, if any does.
    pub(crate) fn arbiter(&self, protocol: &dyn Protocol) -> Option<NodeIndex> {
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

    /// The layout that nodes see.
    pub fn layout(&self) -> Arc<Layout> {
        let size = |r: &RoleDeployment| RoleLayout { instances: r.instances, partitions: r.partitions };
        Arc::new(Layout { roles: self.roles.iter().map(size).collect() })
    }

    /// All addresses by [`NodeIndex`], if they are all known.
    pub fn addresses(&self) -> Option<Vec<SocketAddr>> {
        let all: Vec<SocketAddr> = self.roles.iter().flat_map(|r| r.addresses.iter().copied()).collect();
        (all.len() == self.layout().nodes() as usize).then_some(all)
    }

    /// Fixes all addresses, by [`NodeIndex`].
    pub fn set_addresses(&mut self, addresses: &[SocketAddr]) {
        let mut rest = addresses.iter().copied();
        for role in &mut self.roles {
            role.addresses = rest.by_ref().take((role.instances * role.partitions) as usize).collect();
        }
        assert!(self.addresses().is_some(), "as many addresses as nodes");
    }

    /// Whoever has a certificate of its own where connections are encrypted: clients, operators, and each node.
    pub fn holders(&self) -> Vec<String> {
        let nodes = (0..self.layout().nodes()).map(|i| self.node_name(NodeIndex(i)));
        ["client", "operator"].into_iter().map(String::from).chain(nodes).collect()
    }

    /// Problems that the protocol itself finds: `require`, parameters; and nodes that are open to everybody.
    pub fn check(&self, protocol: &dyn Protocol) -> Vec<String> {
        if let Some(problem) = too_many_nodes(&self.roles) {
            return vec![problem];
        }
        let mut problems = protocol.check(&self.layout(), &self.params);
        problems.extend(
            self.roles.iter().flat_map(|role| &role.addresses).find_map(|&address| self.exposes(address)),
        );
        if protocol.is_sharded() && self.durability == Durability::Speculative {
            problems.push(
                "a sharded protocol cannot use speculative durability, which makes all nodes depend on each other\n  \
                 help: write `durability = \"group-commit\"`"
                    .into(),
            );
        }
        for (role, info) in self.roles.iter().zip(protocol.role_infos()) {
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

    /// A node's name, as in `participant.2`.
    pub fn node_name(&self, index: NodeIndex) -> String {
        match self.layout().seat(index) {
            Some(seat) => self.seat_name(seat),
            None => format!("node {}", index.0),
        }
    }

    /// The same for a seat.
    pub fn seat_name(&self, seat: Seat) -> String {
        self.layout().seat_name(&self.roles[usize::from(seat.role)].name, seat)
    }

    /// The inverse of [`Deployment::seat_name`].
    pub fn find_seat(&self, name: &str) -> Option<Seat> {
        let layout = self.layout();
        (0..layout.nodes())
            .filter_map(|i| layout.seat(NodeIndex(i)))
            .find(|&seat| self.seat_name(seat) == name)
    }

    /// Where a node that is started by itself serves metrics and health over HTTP: on each host the first node at the
    /// port of [`Deployment::monitor`], the others at the following ones.
    pub fn monitor_address(&self, index: NodeIndex) -> Option<SocketAddr> {
        let (first, addresses) = (self.monitor?, self.addresses()?);
        let host = addresses[index.0 as usize].ip();
        let before = addresses[..index.0 as usize].iter().filter(|address| address.ip() == host).count();
        Some(SocketAddr::new(first.ip(), first.port() + before as u16))
    }

    /// The folder of a node's log.
    pub fn node_dir(&self, seat: Seat) -> PathBuf {
        self.data_dir.join(self.seat_name(seat))
    }
}

/// The most nodes of a deployment: instances times partitions, over all roles.
const MAX_NODES: u64 = 50_000;

/// The problem, if roles have more than [`MAX_NODES`] nodes. Their layout must not be used then: its sums may overflow.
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

/// Whether the rules of a role declare a machine.
fn runs_machine(text: &str, role: &str) -> bool {
    let begin = format!("at {role} {{");
    let mut own = text.lines().skip_while(|line| *line != begin).take_while(|line| *line != "}");
    own.any(|line| {
        let line = line.trim_start();
        line.strip_prefix("durable ").unwrap_or(line).starts_with("machine ")
    })
}

/// The name that a certificate gives its holder, as a host's.
pub fn certificate_name(holder: &str) -> String {
    format!("{holder}.anabranch")
}
