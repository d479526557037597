//! A blocking client for tools, which queries a running node's counters and tables.

use crate::client::{ConnectError, is_rejected_certificate};
use crate::deploy::Deployment;
use crate::deploy::names::Names;
use crate::metrics::NodeStats;
use crate::transport::channel::{ReadWrite, Security};
use crate::transport::fresh_boot;
use anabranch_core::data::Schema;
use anabranch_core::link::directory::{Directory, InvalidEntry};
use anabranch_core::link::frame::{self, Header, Kind};
use anabranch_core::link::hello::{self, Dialler, Hello, Refusal};
use anabranch_core::link::version::Version;
use anabranch_core::node::{NodeIndex, NodePosition, Protocol};
use anabranch_core::value::Value;
use anabranch_core::wire::Reader;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Why a query failed.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    /// The connection to the node failed.
    #[error("{0}")]
    Connect(#[source] ConnectError),
    /// A process listens at the node's address, but the TLS handshake with it failed.
    #[error("{node}: {source}")]
    Handshake {
        /// The node's name and address.
        node: String,
        /// The reason.
        source: io::Error,
    },
    /// The node rejected the query, for this reason.
    #[error("{0}")]
    Declined(String),
    /// The response could not be decoded.
    #[error("malformed response ({0}): check whether another program has its port")]
    Malformed(#[source] Box<dyn std::error::Error + Send + Sync>),
}

impl QueryError {
    /// Whether a certificate is missing or was rejected. Such an error does not show that the node is down.
    pub fn concerns_certificate(&self) -> bool {
        match self {
            QueryError::Connect(error) => error.concerns_certificate(),
            QueryError::Handshake { source, .. } => is_rejected_certificate(source),
            _ => false,
        }
    }
}

impl From<io::Error> for QueryError {
    fn from(error: io::Error) -> QueryError {
        let late = matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut);
        let late = late.then(|| io::Error::new(io::ErrorKind::TimedOut, "no response in time"));
        QueryError::Connect(ConnectError::Io(late.unwrap_or(error)))
    }
}

/// The default response timeout.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A connection to one node.
pub struct Control {
    socket: Box<dyn ReadWrite>,
    input: Vec<u8>,
    tables: Vec<(String, Schema)>,
}

impl Control {
    /// Connects to a node or a replica of a running deployment. For a node with replicas, that is its primary.
    pub fn connect(
        protocol: &dyn Protocol,
        deployment: &Deployment,
        node: NodeIndex,
    ) -> Result<Control, QueryError> {
        Control::connect_within(protocol, deployment, node, TIMEOUT)
    }

    /// Like [`Control::connect`], with a timeout for each response.
    pub fn connect_within(
        protocol: &dyn Protocol,
        deployment: &Deployment,
        node: NodeIndex,
        timeout: Duration,
    ) -> Result<Control, QueryError> {
        let name = deployment.node_name(node);
        let (id, layout, to) = match node.part_role().zip(node.slot()) {
            Some((role, slot)) => {
                let layout = deployment.of_parts(node).layout();
                let to = layout.index(NodePosition { role, instance: slot.into(), partition: 0 });
                (deployment.id() ^ deployment.group_id(node), layout, to)
            }
            None => (deployment.id(), deployment.layout(), node.logical()),
        };
        deployment.addresses().ok_or(QueryError::Connect(ConnectError::NoAddresses))?;
        let replicas = deployment.replicas_of(node);
        if node.slot().is_none() && replicas != [node] {
            return Control::of_primary(protocol, deployment, &replicas, timeout);
        }
        let found = deployment.position(node).zip(deployment.address(node.whole()));
        let (position, address) = found.ok_or_else(|| QueryError::Declined(format!("there is no {name}")))?;
        let names = Names::of(deployment);
        let (located, address) = (names.all(address), names.show(address));
        let security = Security::new(deployment, Dialler::Tool).map_err(|e| QueryError::Connect(e.into()))?;
        let unreachable = |error: io::Error| {
            QueryError::Connect(ConnectError::Unreachable {
                node: format!("{name} at {address}"),
                reason: error.into(),
            })
        };
        let connect = |at: &SocketAddr| TcpStream::connect_timeout(at, Duration::from_secs(3));
        let socket = located
            .and_then(|all| {
                all[1..].iter().fold(connect(&all[0]), |first, at| first.or_else(|e| connect(at).or(Err(e))))
            })
            .map_err(unreachable)?;
        socket.set_read_timeout(Some(timeout))?;
        // A process is listening, so do not report the node as not running.
        let socket = security.blocking(socket, node.0).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => {
                QueryError::Handshake { node: format!("{name} at {address}"), source: error }
            }
            _ => unreachable(error),
        })?;
        let of_role = protocol.tables.iter().filter(|t| t.role == position.role);
        let tables = of_role.map(|t| {
            (t.name.to_string(), Schema::Tuple(t.columns.clone().into_iter().map(|c| c.1).collect()))
        });
        let mut control = Control { socket, input: Vec::new(), tables: tables.collect() };
        let hello = Hello {
            archive: 0,
            deployment: id,
            version: Version::new(protocol, Dialler::Tool),
            layout: hello::layout_hash(&layout),
            durability: 0,
            at: 0,
            slot: Default::default(),
            extent: Default::default(),
            from: Dialler::Tool,
            to: to.0,
            incarnation: 0,
            boot: fresh_boot(),
            peer_boot: 0,
            received: 0,
        };
        control.send(Kind::Hello, &hello.encode())?;
        match control.receive()? {
            (Kind::Welcome, _) => Ok(control),
            (Kind::Reject, payload) => {
                let refusal = Refusal::decode(&payload);
                Err(QueryError::Connect(ConnectError::Refused { node: name, refusal }))
            }
            (kind, _) => Err(QueryError::Malformed(format!("{kind:?}").into())),
        }
    }

    /// Asks the replicas in turn, each briefly.
    fn of_primary(
        protocol: &dyn Protocol,
        deployment: &Deployment,
        replicas: &[NodeIndex],
        timeout: Duration,
    ) -> Result<Control, QueryError> {
        let mut outcome = None;
        for &replica in replicas {
            let asked =
                Control::connect_within(protocol, deployment, replica, timeout.min(Duration::from_secs(1)));
            match asked.and_then(|mut control| control.stats()) {
                Ok(stats) if stats.replica.as_ref().is_some_and(|status| status.is_primary) => {
                    return Control::connect_within(protocol, deployment, replica, timeout);
                }
                Ok(_) => {
                    let name = deployment.node_name(replica.logical());
                    outcome =
                        Some(QueryError::Declined(format!("{name} has no primary: see `anabranch status`")));
                }
                Err(error) => _ = outcome.get_or_insert(error),
            }
        }
        Err(outcome.expect("a group has replicas"))
    }

    /// At a primary: gives a member slot of its group to a new replica at `address`, or empties the slot. Returns the
    /// group's membership directory. The new replica must then [join](Control::join).
    pub fn set_replica(&mut self, slot: u8, address: Option<SocketAddr>) -> Result<Directory, QueryError> {
        let address = address.map_or("-".to_string(), |address| address.to_string());
        self.ask_directory(&format!("replica {slot} {address}"))
    }

    /// Makes the process of this node start `replica` with empty state, at the address that its group's `directory`
    /// gives it. That happens in the background, and once for each [assignment](Control::set_replica) of the slot.
    pub fn join(&mut self, replica: NodeIndex, directory: &Directory) -> Result<(), QueryError> {
        self.ask(&format!("join {} {}", replica.0, directory.of_group(replica))).map(drop)
    }

    /// Asks a primary to hand over to the replica in a member slot, or else to the best one.
    pub fn hand_over(&mut self, to: Option<u8>) -> Result<(), QueryError> {
        self.ask(&format!("hand-over {}", to.map_or("-".into(), |slot| slot.to_string()))).map(drop)
    }

    /// The node's counters.
    pub fn stats(&mut self) -> Result<NodeStats, QueryError> {
        let (_, answer) = self.ask("stats")?;
        serde_json::from_slice(&answer).map_err(|error| QueryError::Malformed(error.into()))
    }

    /// The rows of a table or view, sorted. A large table is read in chunks, so that the node does not stall. Rows may
    /// be missing if the table changes meanwhile.
    pub fn rows(&mut self, table: &str) -> Result<Vec<Value>, QueryError> {
        self.read(table, "rows", "whole")
    }

    /// Like [`Control::rows`], but truncates long byte strings for display.
    pub fn rows_in_brief(&mut self, table: &str) -> Result<Vec<Value>, QueryError> {
        self.read(table, "rows", "brief")
    }

    /// Like [`Control::rows`], but only the rows whose first columns equal `key`. The node looks up the whole key of a
    /// table. Otherwise it may have to scan, in chunks.
    pub fn find(&mut self, table: &str, key: &[Value]) -> Result<Vec<Value>, QueryError> {
        let mut bytes = Vec::new();
        if let Some((_, Schema::Tuple(columns))) = self.tables.iter().find(|(name, _)| name == table) {
            let fits = key.len() <= columns.len()
                && columns.iter().zip(key).all(|(column, value)| column.encode(value, &mut bytes).is_ok());
            if !fits {
                return Err(QueryError::Declined(format!("the key does not fit the columns of `{table}`")));
            }
        }
        self.read(table, "find", &hex::encode(bytes))
    }

    /// Whether a table or view has rows.
    pub fn has_rows(&mut self, table: &str) -> Result<bool, QueryError> {
        let schema = self.tables.iter().find(|(name, _)| name == table).map(|(_, schema)| schema);
        let question = format!("rows {table} 0 {:016x} brief", Schema::fingerprint("", schema));
        Ok(!self.ask(&question)?.1.is_empty())
    }

    fn read(&mut self, table: &str, query: &str, argument: &str) -> Result<Vec<Value>, QueryError> {
        let schema = self.tables.iter().find(|(name, _)| name == table).map(|(_, schema)| schema.clone());
        let (mut rows, mut skip) = (Vec::new(), 0);
        loop {
            // The node may run another version, with a different row schema.
            let shape = Schema::fingerprint("", &schema);
            let (more, part) = self.ask(&format!("{query} {table} {skip} {shape:016x} {argument}"))?;
            let schema = schema
                .as_ref()
                .ok_or_else(|| QueryError::Declined(format!("there is no table `{table}`")))?;
            let found = part.split_last_chunk::<8>().filter(|_| query == "find");
            let mut input = Reader::new(found.map_or(&part[..], |(rows, _)| rows));
            while !input.rest().is_empty() {
                rows.push(schema.decode(&mut input).map_err(|error| QueryError::Malformed(error.into()))?);
            }
            if !more {
                rows.sort_unstable();
                rows.dedup();
                return Ok(rows);
            }
            skip = found.map_or(rows.len() as u64, |(_, examined)| u64::from_le_bytes(*examined));
        }
    }

    /// The node's view of the membership: the empty member slots, and the addresses of nodes that have moved.
    pub fn directory(&mut self) -> Result<Directory, QueryError> {
        self.ask_directory("directory")
    }

    fn ask_directory(&mut self, question: &str) -> Result<Directory, QueryError> {
        let (_, answer) = self.ask(question)?;
        let text = String::from_utf8_lossy(&answer);
        text.parse().map_err(|error: InvalidEntry| QueryError::Malformed(error.into()))
    }

    /// The names of the nodes that this one has seen running with a data directory.
    pub fn met(&mut self) -> Result<Vec<String>, QueryError> {
        Ok(String::from_utf8_lossy(&self.ask("met")?.1).split_whitespace().map(String::from).collect())
    }

    /// Assigns a new address to `node`'s member slot, or empties the slot if `address` is `None`. Fails if the node
    /// `stays` has left. See [`Survey::change`](crate::members::Survey::change).
    pub(crate) fn set_member_slot(
        &mut self,
        node: NodeIndex,
        address: Option<SocketAddr>,
        stays: Option<NodeIndex>,
    ) -> Result<(), QueryError> {
        let address = address.map_or("-".to_string(), |address| address.to_string());
        let stays = stays.map_or(String::new(), |stays| format!(" {}", stays.0));
        self.ask(&format!("seat {} {address}{stays}", node.0)).map(drop)
    }

    /// Makes the node write to its disk, without changing its state.
    pub fn probe(&mut self) -> Result<(), QueryError> {
        self.ask("probe").map(drop)
    }

    /// Sends a query. Returns whether more data follows, and the response.
    fn ask(&mut self, question: &str) -> Result<(bool, Vec<u8>), QueryError> {
        self.send_query(question)?;
        self.response()
    }

    /// The first half of [`Control::ask`], so that one thread can query many nodes at once.
    pub(crate) fn send_query(&mut self, question: &str) -> Result<(), QueryError> {
        Ok(self.send(Kind::Ask, question.as_bytes())?)
    }

    /// The second half of [`Control::ask`].
    pub(crate) fn response(&mut self) -> Result<(bool, Vec<u8>), QueryError> {
        loop {
            let (kind, payload) = self.receive()?;
            match (kind, payload.split_first()) {
                (Kind::QueryReply, Some((&code @ (0 | 1), answer))) => {
                    return Ok((code == 1, answer.to_vec()));
                }
                (Kind::QueryReply, Some((2, message))) => {
                    return Err(QueryError::Declined(String::from_utf8_lossy(message).into_owned()));
                }
                (Kind::Beat, _) => {}
                (Kind::Bye, _) => {
                    return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "it is stopping").into());
                }
                (kind, _) => return Err(QueryError::Malformed(format!("{kind:?}").into())),
            }
        }
    }

    fn send(&mut self, kind: Kind, payload: &[u8]) -> io::Result<()> {
        let mut bytes = Vec::new();
        frame::push(&mut bytes, Header::side(kind), payload);
        self.socket.write_all(&bytes)
    }

    fn receive(&mut self) -> Result<(Kind, Vec<u8>), QueryError> {
        loop {
            // No frame limit: one row may combine data from several requests, each within the limit.
            let parsed =
                frame::parse(&self.input, usize::MAX).map_err(|e| QueryError::Malformed(e.into()))?;
            if let Some((header, payload, used)) = parsed {
                let found = (header.kind, payload.to_vec());
                self.input.drain(..used);
                return Ok(found);
            }
            let mut chunk = [0; 16 * 1024];
            match self.socket.read(&mut chunk)? {
                0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                n => self.input.extend_from_slice(&chunk[..n]),
            }
        }
    }
}
