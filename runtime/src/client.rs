//! Clients, which send requests to a deployment and report each outcome as done, not done or unknown.
//!
//! A client has a *session*, identified by a random number. It connects to every node that receives or responds to its
//! requests, since a response may come from any of them.
//! - A broken connection is resumed without loss while the node keeps running.
//! - If the node is gone, or the response is overdue, a request declared `resend` is retried at another instance with
//!   the same request number.
//! - If the node is gone, any other request fails with [`CallError::Unknown`]: it may or may not have been executed.
//! - If the node has replicas, the client finds its primary, also after a failover.
//! - After a rescale of the same program, the client learns the new partitions and addresses from any node that it
//!   still reaches.
//!
//! `protocol!` generates a typed wrapper around [`Client`], with a method for each request:
//!
//! ```no_run
//! use anabranch::client::CallError;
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
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     // Of a deployment that `anabranch deploy hello.toml` runs.
//!     let deployment = Deployment::load_running(Path::new("hello.toml"), hello::protocol())?;
//!     let client = hello::Client::connect(&deployment).await?;
//!     match client.greet("Ada".to_string()).await {
//!         Ok(text) => println!("{text}"),
//!         Err(CallError::Unknown(why)) => println!("perhaps it was done: {why}"),
//!         Err(not_done) => println!("{not_done}"),
//!     }
//!     Ok(())
//! }
//! ```
//!
//! [`Client`] is for applications: it is asynchronous, and runs on the caller's tokio runtime. [`LoadClient`] is for
//! load generators: it runs thousands of logical clients in one single-threaded event loop.

mod load;
mod participant;
mod session;
mod speculate;

pub use anabranch_core::host::client::{CallError, Completion, LinkError};
pub use load::{LoadClient, LoadOptions};
pub use participant::{Participant, ParticipantError, State};
pub use session::Client;
pub use speculate::{RolledBack, SpeculativeSession, Uncommitted};

use crate::deploy::Deployment;
use crate::deploy::names::Names;
use crate::slow::Clock;
use crate::transport::channel::{Channel, Security, TlsError};
use anabranch_core::host::client as core;
use anabranch_core::host::{Sock, WrongPeer};
use anabranch_core::link::directory::Directory;
use anabranch_core::link::hello::{Dialler, Refusal};
use anabranch_core::link::placement::Placement;
use anabranch_core::node::{NodeIndex, Protocol};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Why a client could not connect.
#[derive(thiserror::Error)]
pub enum ConnectError {
    /// The nodes' addresses are unknown: the deployment is not running, or was not started from here.
    #[error(
        "the deployment gives no addresses: is it running? (`anabranch deploy` writes them beside the file)"
    )]
    NoAddresses,
    /// A node rejected this client's handshake.
    #[error("{node} refuses: {refusal}")]
    Refused {
        /// The node's name.
        node: String,
        /// The reason that the node gave.
        refusal: Refusal,
    },
    /// No node of a role could be reached in time.
    #[error("{node} cannot be reached: {reason}")]
    Unreachable {
        /// The node that was tried.
        node: String,
        /// The error of the last attempt.
        #[source]
        reason: LinkError,
    },
    /// The client's or the operator's certificate cannot be used.
    #[error("{0}")]
    Tls(#[from] TlsError),
    /// An operating system error.
    #[error("{0}")]
    Io(#[from] std::io::Error),
}

impl ConnectError {
    /// Whether a certificate or the secret is missing or was rejected. Such an error does not show that a node is down.
    pub fn concerns_certificate(&self) -> bool {
        match self {
            ConnectError::Tls(_)
            | ConnectError::Refused { refusal: Refusal::Right(_) | Refusal::Secret, .. }
            | ConnectError::Unreachable { reason: LinkError::WrongPeer(_), .. } => true,
            ConnectError::Unreachable { reason: LinkError::Io(error), .. } => is_rejected_certificate(error),
            ConnectError::Io(error) => is_rejected_certificate(error),
            _ => false,
        }
    }
}

/// Whether a socket failed because one side rejected the other's certificate.
pub(crate) fn is_rejected_certificate(error: &std::io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<WrongPeer>())
}

/// Same as `Display`, because a `main` that returns this error prints it with `Debug`.
impl fmt::Debug for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A client's [core](core::Client), with the addresses and the clock that both kinds of client need.
pub(crate) struct Core<S> {
    pub client: core::Client<Channel<S>>,
    security: Security,
    deployment: Deployment,
    addresses: Arc<BTreeMap<NodeIndex, SocketAddr>>,
    hosts: Names,
    clock: Clock,
    /// The Unix time at which the clock read zero.
    epoch: Duration,
    /// The connection timeout.
    timeout: Duration,
}

impl<S: Sock> Core<S> {
    fn new(protocol: &dyn Protocol, deployment: &Deployment) -> Result<Core<S>, ConnectError> {
        let addresses =
            Arc::new(deployment.addresses().map(|_| deployment.located()).ok_or(ConnectError::NoAddresses)?);
        let layout = deployment.layout();
        let names: Vec<String> = (0..layout.nodes()).map(|i| deployment.node_name(NodeIndex(i))).collect();
        let (frame_bytes, session) = (deployment.limits.frame_bytes, crate::transport::fresh_boot());
        let mut client = core::Client::new(
            protocol,
            layout,
            &names,
            deployment.id(),
            frame_bytes,
            session,
            Duration::ZERO,
        );
        client.set_compatible(&deployment.compatible, deployment.additions(protocol));
        client.set_replicas(&deployment.groups());
        client.follow_rescales();
        client.trace(deployment.traces.as_ref().map_or(0, |traces| traces.one_in));
        let (clock, epoch) =
            (Clock::start(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
        client.number_by_time(epoch);
        client.learn(&deployment.directory()?, Duration::ZERO);
        let security = Security::new(deployment, Dialler::Client(session))?;
        let (deployment, timeout) = (deployment.clone(), Duration::from_secs(10));
        let hosts = Names::of(&deployment);
        Ok(Core { client, security, deployment, addresses, hosts, clock, epoch, timeout })
    }

    /// The current address of a node or a replica.
    fn address(&self, node: NodeIndex) -> std::io::Result<SocketAddr> {
        let moved = self.client.directory().address(node.0);
        match moved {
            Some(address) if node.slot().is_none() => Ok(address),
            _ => crate::replicas::locate(node, &self.addresses, moved),
        }
    }

    /// Creates a speculative client of the same deployment, with a new session.
    fn speculative(&self) -> Result<Core<S>, ConnectError> {
        let mut core =
            self.another(Clock::start(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())?;
        core.client.speculate();
        Ok(core)
    }

    /// Creates a client of the same deployment, with a new session.
    fn another(&self, clock: Clock, epoch: Duration) -> Result<Core<S>, ConnectError> {
        let session = crate::transport::fresh_boot();
        let mut client = self.client.another(session);
        client.number_by_time(epoch);
        let security = Security::new(&self.deployment, Dialler::Client(session))?;
        let (deployment, addresses) = (self.deployment.clone(), self.addresses.clone());
        let (hosts, timeout) = (self.hosts.clone(), self.timeout);
        Ok(Core { client, security, deployment, addresses, hosts, clock, epoch, timeout })
    }

    /// The time since the client was created.
    fn now(&self) -> Duration {
        self.clock.now()
    }

    /// Opens the connections that are due.
    fn dial(&mut self, mut connect: impl FnMut(usize, SocketAddr) -> std::io::Result<S>) {
        let now = self.now();
        if let Some(placement) = self.client.take_placement() {
            self.follow(placement, now);
        }
        for node in self.client.dials(now) {
            let to = self.client.next_replica(node, now);
            let address = self.address(to).and_then(|address| self.hosts.next(address));
            let channel = address.and_then(|at| self.security.dialled(connect(node, at)?, to.0, at));
            self.client.dialled(node, channel, now);
        }
    }

    /// Adopts the partitions and addresses of a rescaled deployment.
    #[cold]
    fn follow(&mut self, mut placement: Placement, now: Duration) {
        let known = self.deployment.addresses().unwrap_or_default();
        placement.addresses = published(&known, &placement.addresses).unwrap_or(placement.addresses);
        let mut deployment = self.deployment.clone();
        let sizes = deployment.roles.iter_mut().zip(&placement.layout.roles);
        sizes.for_each(|(role, size)| role.partitions = size.partitions);
        deployment.set_groups(&placement.replicas);
        deployment.set_addresses(&placement.addresses);
        // The certificates of the new nodes have other names.
        match Security::new(&deployment, Dialler::Client(self.client.session())) {
            Ok(security) => self.security = security,
            Err(error) => return tracing::warn!("the client cannot follow the rescaled deployment: {error}"),
        }
        let spares = (0..placement.layout.nodes()).filter(|&node| deployment.is_spare(NodeIndex(node)));
        self.client.follow(&placement, &deployment.node_names(), &Directory::without(spares), now);
        (self.addresses, self.deployment) = (Arc::new(deployment.located()), deployment);
    }

    /// Whether enough nodes have accepted the handshake. Returns `None` while that is undecided.
    fn connected(&self, timeout: Duration) -> Option<Result<(), ConnectError>> {
        let waited = self.now();
        match self.client.connected() {
            Err((node, refusal)) => {
                Some(Err(ConnectError::Refused { node: self.deployment.node_name(node), refusal }))
            }
            // The remaining nodes may connect later.
            Ok((_, true)) => Some(Ok(())),
            Ok((true, _))
                if self.client.has_tried_all() || waited > Duration::from_secs(1).min(timeout / 2) =>
            {
                Some(Ok(()))
            }
            Ok(_) if waited > timeout => Some(Err(self.unreachable())),
            Ok(_) => None,
        }
    }

    fn unreachable(&self) -> ConnectError {
        let (node, reason) = self.client.unreachable().unwrap_or((NodeIndex(0), LinkError::NoResponse));
        let addresses =
            self.deployment.replicas_of(node).into_iter().filter_map(|node| self.address(node).ok());
        let address = Vec::from_iter(addresses.map(|address| self.hosts.show(address))).join(", ");
        ConnectError::Unreachable {
            node: format!("{} at {address}", self.deployment.node_name(node)),
            reason,
        }
    }
}

/// The published ports of the `offered` nodes, if the `known` nodes were reached through such ports.
///
/// Compose gives each process an address of its own, with consecutive ports for its workers. It publishes the workers
/// on consecutive ports of the host, in the order of their first nodes. The nodes do not know those ports.
fn published(known: &[SocketAddr], offered: &[SocketAddr]) -> Option<Vec<SocketAddr>> {
    let (first, lowest) = (known.first()?, offered.iter().map(SocketAddr::port).min()?);
    let consecutive = |addresses: &[SocketAddr]| -> Option<Vec<SocketAddr>> {
        let mut ports = BTreeMap::new();
        let publish = |worker: &SocketAddr| {
            let next = usize::from(first.port()) + ports.len();
            Some(SocketAddr::new(first.ip(), u16::try_from(*ports.entry(*worker).or_insert(next)).ok()?))
        };
        addresses.iter().map(publish).collect()
    };
    let is_container = |address: &SocketAddr| {
        address.ip() != first.ip()
            && (address.port() == lowest
                || offered.contains(&SocketAddr::new(address.ip(), address.port() - 1)))
    };
    (consecutive(known)? == known && offered.iter().all(is_container)).then(|| consecutive(offered))?
}
