//! Clients: requests from outside, with an outcome that is never a guess.
//!
//! A client has a *session*: a random number, under which it connects to every node that takes or answers
//! its requests, since answers may come from any of them. A broken connection is resumed without loss as
//! long as the node lives. If the node is gone, or no answer comes for long, requests declared `resend` go to
//! another instance under the same number; if the node is gone, all others end as [`CallError::Unknown`], since they
//! may or may not have been done.
//!
//! `protocol!` makes a typed client over [`Client`], with a method for each request:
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
//! [`Client`] is for programs: asynchronous, on the caller's tokio runtime. [`LoadClient`] is for load
//! generators: one thread, one event loop, thousands of logical clients.

mod load;
mod participant;
mod session;
mod speculate;

pub use anabranch_core::host::client::{CallError, Completion};
pub use load::{LoadClient, LoadOptions};
pub use participant::{Participant, ParticipantError, State};
pub use session::Client;
pub use speculate::{Thread, Undone, Unsure};

use crate::deploy::Deployment;
use crate::transport::channel::{Channel, Security, TlsError};
use anabranch_core::host::Sock;
use anabranch_core::host::client as core;
use anabranch_core::node::{NodeIndex, Protocol};
use anabranch_core::session::hello::{Refusal, Who};
use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Why a client could not connect.
pub enum ConnectError {
    /// The deployment does not say where its nodes are: it does not run, or was not launched from here.
    NoAddresses,
    /// A node refuses to talk to this client.
    Refused {
        /// The node.
        node: String,
        /// Its reason.
        refusal: Refusal,
    },
    /// No node of a role could be reached in time.
    Unreachable {
        /// The node that was tried.
        node: String,
        /// What the last attempt gave.
        reason: String,
    },
    /// The client's or the operator's certificate cannot be used.
    Tls(TlsError),
    /// The operating system failed.
    Io(std::io::Error),
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConnectError::NoAddresses => {
                f.write_str("the deployment gives no addresses: is it running? (`anabranch deploy` writes them beside the file)")
            }
            ConnectError::Refused { node, refusal } => write!(f, "{node} refuses: {refusal}"),
            ConnectError::Unreachable { node, reason } => write!(f, "{node} cannot be reached: {reason}"),
            ConnectError::Tls(error) => write!(f, "{error}"),
            ConnectError::Io(error) => write!(f, "{error}"),
        }
    }
}
impl std::error::Error for ConnectError {}

/// In words, too: a `main` that returns it prints this.
impl fmt::Debug for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<TlsError> for ConnectError {
    fn from(error: TlsError) -> ConnectError {
        ConnectError::Tls(error)
    }
}

impl From<std::io::Error> for ConnectError {
    fn from(error: std::io::Error) -> ConnectError {
        ConnectError::Io(error)
    }
}

/// The [core](core::Client) of a client with what its shells need besides: where nodes are, and the time.
pub(crate) struct Core<S> {
    pub client: core::Client<Channel<S>>,
    security: Security,
    deployment: Deployment,
    addresses: Vec<SocketAddr>,
    began: Instant,
    /// How long it may take to connect.
    patience: Duration,
}

impl<S: Sock> Core<S> {
    fn new(protocol: &dyn Protocol, deployment: &Deployment) -> Result<Core<S>, ConnectError> {
        let addresses = deployment.addresses().ok_or(ConnectError::NoAddresses)?;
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
        client.get_on_with(&deployment.compatible);
        client.trace(deployment.traces.as_ref().map_or(0, |traces| traces.one_in));
        client.number_by_time(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
        client.learn(&deployment.directory()?, Duration::ZERO);
        let security = Security::new(deployment, Who::Client(session))?;
        let (deployment, patience) = (deployment.clone(), Duration::from_secs(10));
        Ok(Core { client, security, deployment, addresses, began: Instant::now(), patience })
    }

    /// Where a node is, which may have moved.
    fn address(&self, node: usize) -> SocketAddr {
        self.client.directory().address(node as u32).unwrap_or(self.addresses[node])
    }

    /// A new client of the same deployment, which speculates.
    fn another(&self) -> Result<Core<S>, ConnectError> {
        let session = crate::transport::fresh_boot();
        let mut client = self.client.another(session);
        client.number_by_time(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
        client.speculate();
        let security = Security::new(&self.deployment, Who::Client(session))?;
        let (deployment, addresses) = (self.deployment.clone(), self.addresses.clone());
        Ok(Core { client, security, deployment, addresses, began: Instant::now(), patience: self.patience })
    }

    /// The time since the client began.
    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Dials whom it is time to dial.
    fn dial(&mut self, mut connect: impl FnMut(usize, SocketAddr) -> std::io::Result<S>) {
        let now = self.now();
        for node in self.client.dials(now) {
            let socket = connect(node, self.address(node));
            let channel = socket.and_then(|socket| self.security.dialled(socket, node as u32));
            self.client.dialled(node, channel, now);
        }
    }

    /// Whether enough nodes agree to talk by now: `None` while that is open.
    fn connected(&self, patience: Duration) -> Option<Result<(), ConnectError>> {
        let waited = self.now();
        match self.client.connected() {
            Err((node, refusal)) => {
                Some(Err(ConnectError::Refused { node: self.deployment.node_name(node), refusal }))
            }
            // Those that are late may join later.
            Ok((_, true)) => Some(Ok(())),
            Ok((true, _))
                if self.client.has_tried_all() || waited > Duration::from_secs(1).min(patience / 2) =>
            {
                Some(Ok(()))
            }
            Ok(_) if waited > patience => Some(Err(self.unreachable())),
            Ok(_) => None,
        }
    }

    fn unreachable(&self) -> ConnectError {
        let (node, reason) = self.client.unreachable().unwrap_or((NodeIndex(0), "no response".into()));
        let address = self.address(node.0 as usize);
        ConnectError::Unreachable {
            node: format!("{} at {address}", self.deployment.node_name(node)),
            reason,
        }
    }
}
