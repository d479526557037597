//! The handshake: identifies both sides, checks that their programs are compatible, and exchanges stream positions.
//!
//! The dialling side sends a [`Hello`]. The accepting side responds with a [`Welcome`], or with a [`Refusal`] and
//! closes. Incompatible programs, different layouts, and clients of another deployment are refused here.

use super::directory::Directory;
use super::extent::Extent;
use super::version::{Version, is_name};
use crate::wire::Reader;
use std::fmt;

/// The identity of the dialling side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialler {
    /// A node, by its index.
    Node(u32),
    /// A client, by its session.
    Client(u64),
    /// A tool that asks for counters or tables.
    Tool,
}

/// The dialling side's handshake message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The deployment's id, which outsiders do not know, or 0 if it has none.
    pub deployment: u64,
    /// The sender's program version.
    pub version: Version,
    /// Hash of the layout.
    pub layout: u64,
    /// A node's [`Config::durability`](crate::host::Config::durability). 0 for clients and tools.
    pub durability: u64,
    /// A node's [`Config::archive`](crate::host::Config::archive). 0 for clients and tools.
    pub archive: u64,
    /// The [`address_hash`] of the address that a node believes it has. For a client, its clock in microseconds
    /// since 1970 if its request numbers are timestamps. Otherwise 0.
    pub at: u64,
    /// The directory entry of a node that has joined or moved. A peer that missed the change would refuse the node, or
    /// dial the wrong address.
    pub slot: Directory,
    /// The end of a node's WAL.
    pub extent: Extent,
    /// The sender.
    pub from: Dialler,
    /// The index of the node that the sender wants to reach.
    pub to: u32,
    /// A node's incarnation number, which increases with each start. 0 for clients and tools.
    pub incarnation: u64,
    /// The boot id: a number that no other incarnation of the sender has.
    pub boot: u64,
    /// The boot id of the receiver that the sender's stream is bound to, or 0 if there is none yet.
    pub peer_boot: u64,
    /// How many frames of that stream have arrived.
    pub received: u64,
}

/// The accepting side's handshake response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// The incarnation number of the accepting node.
    pub incarnation: u64,
    /// The boot id: a number that no other incarnation of the accepting node has.
    pub boot: u64,
    /// The boot id that the accepting node has for the dialling side.
    pub peer_boot: u64,
    /// How many frames have arrived from that incarnation of the dialling side.
    pub received: u64,
    /// The end of the accepting node's WAL. Sent only to nodes.
    pub extent: Extent,
}

/// Why a connection is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The other side runs another program, or another version of it.
    Fingerprint {
        /// This side's fingerprint.
        expected: u64,
        /// The other side's fingerprint.
        found: u64,
    },
    /// The versions are declared compatible, but disagree on a message or a request.
    Message {
        /// The name of that message or request.
        name: String,
    },
    /// The other side has another number of instances or partitions.
    Layout,
    /// The address belongs to another node.
    WrongNode {
        /// The intended node.
        meant: u32,
        /// The node at that address.
        is: u32,
    },
    /// The refused node was evicted: it fell so far behind that messages to it were dropped. It must restart.
    Evicted,
    /// Like `Evicted`, unless the node started after the drop, so that the messages were lost with its previous
    /// incarnation. The connection stays open.
    Dropped {
        /// A lower bound on the time since the drop. Never 0.
        ago_ms: u64,
    },
    /// The handshake could not be decoded.
    Malformed,
    /// The node is about to stop or reset, or is not yet open to clients.
    Stopping,
    /// The other side belongs to another deployment.
    Deployment,
    /// A later incarnation of the same node is known, or a longer WAL.
    Superseded,
    /// Another process serves as this node, and is connected.
    Double,
    /// The node has reached its connection limit.
    Full,
    /// The certificate does not belong to the identity that the handshake claims.
    Right(Dialler),
    /// The two nodes have different durability settings, so they would disagree on what is committed.
    Durability,
    /// The node is not a member of the deployment.
    Absent,
    /// The node has moved to another address.
    Moved,
    /// The client's session has expired. Its open requests may or may not have been executed.
    Forgotten,
    /// Not an error: the directory entry in the handshake was adopted. The node with the higher index dials next.
    Noted,
    /// The two nodes share fate, and only one of them was replaced.
    ReplacedAlone,
    /// The two nodes share fate, and the other side has met an earlier incarnation of this one. The other side must
    /// restart.
    Outlived,
    /// The client's clock is too far from that of most nodes.
    Clock {
        /// How far it is ahead; negative if it is behind.
        ahead_ms: i64,
    },
    /// The two nodes have different values for an `agreed` parameter.
    Params,
    /// The two nodes were restored from different archives.
    Archive,
    /// The node's state machine differs from that of another replica.
    Diverged,
    /// One side does not prove the deployment's secret.
    Secret,
    /// The replica is not its node's primary, or is about to hand over.
    Standby {
        /// The primary's member slot, if the replica knows it.
        primary: Option<u8>,
        /// The changes to the group's member slots.
        replicas: Directory,
    },
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Fingerprint { expected, found } => write!(
                f,
                "the other side runs another protocol, or another version of it (fingerprint {found:016x}, here {expected:016x}): \
                 build both from the same source; or, for the time of an upgrade, write `compatible = [\"{found:016x}\"]` into \
                 the deployment file here"
            ),
            Refusal::Message { name } => write!(
                f,
                "the other side runs another version of the protocol, and the two do not agree on \
                 `{name}`: they cannot serve together. If the new version only appends requests, messages and enum \
                 variants, list them all under `added` in its deployment file. Otherwise, or once a new request \
                 has been served, stop all nodes before starting any node of the other version"
            ),
            Refusal::Layout => {
                f.write_str("the other side has another number of nodes: use one deployment file for all")
            }
            Refusal::WrongNode { meant, is } => {
                write!(
                    f,
                    "another node is at this address (number {is} of the deployment, counted from 0, and not {meant}): use the same `addresses` everywhere"
                )
            }
            Refusal::Evicted | Refusal::Dropped { .. } => f.write_str(
                "this node fell too far behind and messages to it were dropped: it must be restarted",
            ),
            Refusal::Malformed => f.write_str("malformed handshake"),
            Refusal::ReplacedAlone => f.write_str(
                "the two nodes share fate, and only one was replaced: stop the other one, run \
                 `anabranch replace` for it on its host, and start it",
            ),
            Refusal::Outlived => f.write_str("the two nodes share fate, and only one was restarted: the other must be restarted too"),
            Refusal::Clock { ahead_ms } => write!(
                f,
                "the client's clock is {:.1} s {} that of most nodes: set the clocks right, and restart what had the wrong time",
                ahead_ms.unsigned_abs() as f64 / 1000.0,
                if *ahead_ms > 0 { "ahead of" } else { "behind" }
            ),
            Refusal::Params => f.write_str(
                "the deployment files of the two nodes differ in an `agreed` parameter, such as `acceptors`: give all \
                 nodes the `[params]` with which the deployment was first started",
            ),
            Refusal::Archive => f.write_str(
                "the two nodes were restored from different archives, so their states do not fit together: restore all \
                 hosts from the same one",
            ),
            Refusal::Diverged => f.write_str("the node's state machine has diverged: see `anabranch status`"),
            Refusal::Secret => f.write_str(
                "the two sides do not have the same secret: this user must be able to read the nodes' file `NAME.secret`, \
                 beside the deployment file or where its `secret` says; and both sides need the same `tls` and `insecure`",
            ),
            Refusal::Standby { primary: Some(_), .. } => f.write_str("another replica is its primary"),
            Refusal::Standby { primary: None, .. } => {
                f.write_str("it has no primary: `anabranch status` shows whether a majority of its replicas runs")
            }
            Refusal::Noted => f.write_str("it has noted where this node is"),
            Refusal::Stopping => f.write_str("the node is stopping, or waits for the nodes that share its fate"),
            Refusal::Deployment => {
                f.write_str("the other side belongs to another deployment of this protocol: check the addresses")
            }
            Refusal::Superseded => f.write_str(
                "this process must exit: its data directory lacks writes that the node has made, or a \
                 later incarnation of the node has started, perhaps elsewhere. If the node has no data \
                 directory, its clock may have been ahead at an earlier start",
            ),
            Refusal::Double => f.write_str(
                "another process serves as this node already: was it started twice? Stop one of them",
            ),
            Refusal::Full => f.write_str(
                "the node has as many connections as its limit of open files allows: close some, or raise the limit",
            ),
            Refusal::Durability => f.write_str(
                "the deployment files of the two nodes differ in a `durability`, or only one has a \
                 `cut_off`: give all nodes the same file; to change these settings, stop all nodes first",
            ),
            Refusal::Absent => f.write_str(
                "this node is not a member of the deployment: add it with `anabranch member add`; if it \
                 was removed, stop it; otherwise compare `spare` in the deployment files",
            ),
            Refusal::Moved => f.write_str(
                "`anabranch member` has given the node another address: stop this process, or, if it \
                 runs at the new location, write the new address into its deployment file",
            ),
            Refusal::Forgotten => f.write_str(
                "this client was disconnected for a minute, or did not read its responses, so its \
                 session expired: it starts a new session",
            ),
            Refusal::Right(who) => {
                let holder = match who {
                    Dialler::Node(node) => format!("node {node}"),
                    Dialler::Client(_) => "a client".to_string(),
                    Dialler::Tool => "an operator".to_string(),
                };
                write!(
                    f,
                    "the certificate is not that of {holder}, whose rights are asked for: use the file that \
                     `anabranch certify` wrote for it"
                )
            }
        }
    }
}

impl Dialler {
    fn encode(self) -> (u64, u64) {
        match self {
            Dialler::Node(index) => (0, u64::from(index)),
            Dialler::Client(session) => (1, session),
            Dialler::Tool => (2, 0),
        }
    }

    fn decode(kind: u64, who: u64) -> Option<Dialler> {
        match kind {
            0 => Some(Dialler::Node(u32::try_from(who).ok()?)),
            1 => Some(Dialler::Client(who)),
            2 => Some(Dialler::Tool),
            _ => None,
        }
    }
}

const MAGIC: u64 = u64::from_le_bytes(*b"anabran3");

impl Hello {
    /// The wire form.
    pub fn encode(&self) -> Vec<u8> {
        let (kind, who) = self.from.encode();
        let to = u64::from(self.to);
        let mut bytes = words(&[
            MAGIC,
            self.deployment,
            self.layout,
            kind,
            who,
            to,
            self.incarnation,
            self.boot,
            self.peer_boot,
            self.received,
        ]);
        self.version.encode(&mut bytes);
        // The rest is optional, so that a client's handshake stays readable for nodes that do not know these fields.
        let more = [self.durability, self.at, self.extent.epoch, self.extent.record];
        if more != [0; 4] || !self.slot.is_empty() || self.archive != 0 {
            bytes.extend(words(&more));
            if self.archive != 0 {
                // No text begins with a zero.
                bytes.push(0);
                bytes.extend(words(&[self.archive]));
            }
            bytes.extend(self.slot.to_string().bytes());
        }
        bytes
    }

    /// Reads the wire form; `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Hello> {
        let (head, rest) = bytes.split_at_checked(10 * 8)?;
        let [magic, deployment, layout, kind, who, to, incarnation, boot, peer_boot, received] =
            unwords(head)?;
        if magic != MAGIC {
            return None;
        }
        let mut rest = Reader::new(rest);
        let version = Version::decode(&mut rest)?;
        let from = Dialler::decode(kind, who)?;
        let to = u32::try_from(to).ok()?;
        let ([durability, at, epoch, record], [archive], slot) = match rest.rest() {
            [] => ([0; 4], [0], Directory::default()),
            rest => {
                let (words, rest) = rest.split_at_checked(4 * 8)?;
                let (archive, slot) = match rest {
                    [0, rest @ ..] => rest.split_at_checked(8)?,
                    _ => (&[0; 8][..], rest),
                };
                (unwords(words)?, unwords(archive)?, Directory::decode(slot, u32::MAX)?)
            }
        };
        Some(Hello {
            deployment,
            version,
            layout,
            durability,
            archive,
            at,
            slot,
            extent: Extent { epoch, record },
            from,
            to,
            incarnation,
            boot,
            peer_boot,
            received,
        })
    }
}

impl Welcome {
    /// The wire form.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = words(&[MAGIC, self.incarnation, self.boot, self.peer_boot, self.received]);
        if self.extent != Extent::default() {
            bytes.extend(words(&[self.extent.epoch, self.extent.record]));
        }
        bytes
    }

    /// Reads the wire form; `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Welcome> {
        let (head, rest) = bytes.split_at_checked(5 * 8)?;
        let [magic, incarnation, boot, peer_boot, received] = unwords(head)?;
        let [epoch, record] = if rest.is_empty() { [0; 2] } else { unwords(rest)? };
        let extent = Extent { epoch, record };
        (magic == MAGIC).then_some(Welcome { incarnation, boot, peer_boot, received, extent })
    }
}

impl Refusal {
    /// The wire form.
    pub fn encode(&self) -> Vec<u8> {
        let (code, a, b) = match *self {
            Refusal::Message { ref name } => {
                return words(&[12, 0, 0]).into_iter().chain(name.bytes()).collect();
            }
            Refusal::Standby { primary, ref replicas } => {
                let head = words(&[24, primary.map_or(u64::MAX, u64::from), 0]);
                return [head, replicas.to_string().into_bytes()].concat();
            }
            Refusal::Fingerprint { expected, found } => (1, expected, found),
            Refusal::Layout => (2, 0, 0),
            Refusal::WrongNode { meant, is } => (3, meant.into(), is.into()),
            Refusal::Evicted => (4, 0, 0),
            Refusal::Dropped { ago_ms } => (4, ago_ms, 0),
            Refusal::Malformed => (5, 0, 0),
            Refusal::Stopping => (6, 0, 0),
            Refusal::Deployment => (7, 0, 0),
            Refusal::Superseded => (8, 0, 0),
            Refusal::Double => (9, 0, 0),
            Refusal::Full => (10, 0, 0),
            Refusal::Right(who) => {
                let (kind, who) = who.encode();
                (11, kind, who)
            }
            Refusal::Durability => (13, 0, 0),
            Refusal::Absent => (14, 0, 0),
            Refusal::Forgotten => (15, 0, 0),
            Refusal::Moved => (16, 0, 0),
            Refusal::Noted => (17, 0, 0),
            Refusal::ReplacedAlone => (18, 0, 0),
            Refusal::Outlived => (19, 0, 0),
            Refusal::Clock { ahead_ms } => (20, ahead_ms as u64, 0),
            Refusal::Params => (21, 0, 0),
            Refusal::Diverged => (22, 0, 0),
            Refusal::Secret => (23, 0, 0),
            Refusal::Archive => (25, 0, 0),
        };
        words(&[code, a, b])
    }

    /// Reads the wire form. Input that cannot be decoded gives `Malformed`.
    pub fn decode(bytes: &[u8]) -> Refusal {
        if let Some((head, name)) = bytes.split_at_checked(24)
            && unwords(head) == Some([12, 0, 0])
            && let Some(name) = std::str::from_utf8(name).ok().filter(|name| is_name(name))
        {
            return Refusal::Message { name: name.to_string() };
        }
        if let Some((head, replicas)) = bytes.split_at_checked(24)
            && let Some([24, primary, 0]) = unwords(head)
            && let Some(replicas) = Directory::decode(replicas, u32::MAX)
        {
            return Refusal::Standby { primary: primary.try_into().ok(), replicas };
        }
        match unwords(bytes) {
            // Swap the two, because the sender's `expected` is its own fingerprint.
            Some([1, expected, found]) => Refusal::Fingerprint { expected: found, found: expected },
            Some([2, ..]) => Refusal::Layout,
            Some([3, meant, is]) => Refusal::WrongNode { meant: meant as u32, is: is as u32 },
            Some([4, 0, _]) => Refusal::Evicted,
            Some([4, ago_ms, _]) => Refusal::Dropped { ago_ms },
            Some([6, ..]) => Refusal::Stopping,
            Some([7, ..]) => Refusal::Deployment,
            Some([8, ..]) => Refusal::Superseded,
            Some([9, ..]) => Refusal::Double,
            Some([10, ..]) => Refusal::Full,
            Some([13, ..]) => Refusal::Durability,
            Some([14, ..]) => Refusal::Absent,
            Some([15, ..]) => Refusal::Forgotten,
            Some([16, ..]) => Refusal::Moved,
            Some([17, ..]) => Refusal::Noted,
            Some([18, ..]) => Refusal::ReplacedAlone,
            Some([19, ..]) => Refusal::Outlived,
            Some([20, ahead_ms, _]) => Refusal::Clock { ahead_ms: ahead_ms as i64 },
            Some([21, ..]) => Refusal::Params,
            Some([22, ..]) => Refusal::Diverged,
            Some([23, ..]) => Refusal::Secret,
            Some([25, ..]) => Refusal::Archive,
            Some([11, kind, who]) => Dialler::decode(kind, who).map_or(Refusal::Malformed, Refusal::Right),
            _ => Refusal::Malformed,
        }
    }
}

fn words(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|w| w.to_le_bytes()).collect()
}

fn unwords<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    let (words, rest) = bytes.as_chunks::<8>();
    let words: [[u8; 8]; N] = words.try_into().ok()?;
    rest.is_empty().then(|| words.map(u64::from_le_bytes))
}

/// An address as a number, for handshakes.
#[doc(hidden)]
pub fn address_hash(address: std::net::SocketAddr) -> u64 {
    crate::data::StableHasher::of_text(2, &address.to_string())
}

/// A layout's hash, for handshakes.
pub fn layout_hash(layout: &crate::node::Layout) -> u64 {
    let mut hasher = crate::data::StableHasher::new(1);
    for role in &layout.roles {
        hasher.word(role.instances.into());
        hasher.word(role.partitions.into());
    }
    hasher.finish()
}
