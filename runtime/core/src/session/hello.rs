//! Handshakes: who is there, whether the two programs understand each other, and how far each stream is.
//!
//! The dialling side sends a [`Hello`]; the accepting side answers with a [`Welcome`], or with a reason and
//! closes. Two different programs, two layouts, or a client of another deployment never get further.

use super::directory::Directory;
use super::extent::Extent;
use super::version::{Version, is_name};
use crate::wire::Reader;
use std::fmt;

/// Who dials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    /// A node, by its dense number.
    Node(u32),
    /// A client, by its session.
    Client(u64),
    /// A tool that asks for counters or tables.
    Tool,
}

/// The dialling side's introduction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The deployment's id, which strangers do not know; 0 if it has none.
    pub deployment: u64,
    /// Its program.
    pub version: Version,
    /// Hash of the layout.
    pub layout: u64,
    /// Of a node: [`Config::durability`](crate::host::Config::durability). Else 0.
    pub durability: u64,
    /// Of a node: the [`address_hash`] of where it takes itself to be. Else 0.
    pub at: u64,
    /// Of a node that has joined or moved: its own entry in the directory. Who missed that would refuse it, or look for it elsewhere.
    pub seat: Directory,
    /// Of a node: how far its log goes.
    pub extent: Extent,
    /// Who says so.
    pub from: Who,
    /// The node that it means to reach.
    pub to: u32,
    /// Which start of the node this is: later ones have larger numbers. 0 for clients and tools.
    pub incarnation: u64,
    /// A number that no other incarnation of the sender has.
    pub boot: u64,
    /// The incarnation that its stream is with, 0 for none yet, and how much of it has arrived.
    pub peer_boot: u64,
    /// How many frames of that stream have arrived.
    pub received: u64,
}

/// The accepting side's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// Which start of the accepting node this is.
    pub incarnation: u64,
    /// A number that no other incarnation of the accepting node has.
    pub boot: u64,
    /// The incarnation that it takes the dialling side to be.
    pub peer_boot: u64,
    /// How many frames of that one's stream have arrived.
    pub received: u64,
    /// For a node: how far the log of the accepting one goes.
    pub extent: Extent,
}

/// Why a connection is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The other side runs another program, or another version of it.
    Fingerprint {
        /// Ours.
        expected: u64,
        /// Theirs.
        found: u64,
    },
    /// Another version may take part, but the two do not agree on a message or a request.
    Message {
        /// Its name.
        name: String,
    },
    /// The other side has another number of instances or partitions.
    Layout,
    /// The address belongs to another node.
    Seat {
        /// The node that was meant.
        meant: u32,
        /// The node that it is.
        is: u32,
    },
    /// The other side fell so far behind that messages to it were dropped: it must start anew.
    GivenUp,
    /// The same, unless it has begun since: then they were lost with the life before. The connection stays.
    Dropped {
        /// So long ago at least; not 0.
        ago_ms: u64,
    },
    /// Bytes that are no introduction.
    Malformed,
    /// The node is about to stop or reset, or is not yet open to clients.
    Stopping,
    /// The other side belongs to another deployment.
    Deployment,
    /// A later start of the same node is known, or a longer log.
    Superseded,
    /// Another process serves as this node, and is connected.
    Double,
    /// The node has as many connections as it may have.
    Full,
    /// The certificate is not that of whom the greeting speaks for.
    Right(Who),
    /// The two would not mean the same by *certain*.
    Durability,
    /// The deployment has no such node now.
    Absent,
    /// The deployment has the node at another address now.
    Moved,
    /// The client's session was forgotten: what it had asked may have been done or not.
    Forgotten,
    /// No fault: what the greeting says of its seat was taken over, and of the two nodes the higher one dials next.
    Noted,
    /// The two share fate, and only one of them has given up its state.
    ReplacedAlone,
    /// The two share fate, and the other side has met an earlier life of this one: it must start anew.
    Outlived,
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
                 `{name}`: they cannot serve together. Stop all nodes before starting any node of the new \
                 version"
            ),
            Refusal::Layout => {
                f.write_str("the other side has another number of nodes: use one deployment file for all")
            }
            Refusal::Seat { meant, is } => {
                write!(
                    f,
                    "another node is at this address (number {is} of the deployment, counted from 0, and not {meant}): use the same `addresses` everywhere"
                )
            }
            Refusal::GivenUp | Refusal::Dropped { .. } => f.write_str(
                "this node fell too far behind and messages to it were dropped: it must be restarted",
            ),
            Refusal::Malformed => f.write_str("malformed handshake"),
            Refusal::ReplacedAlone => f.write_str(
                "the two nodes share fate, and only one was replaced: stop the other one, run \
                 `anabranch replace` for it on its host, and start it",
            ),
            Refusal::Outlived => f.write_str("the two nodes share fate, and only one was restarted: the other must be restarted too"),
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
                    Who::Node(node) => format!("node {node}"),
                    Who::Client(_) => "a client".to_string(),
                    Who::Tool => "an operator".to_string(),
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

impl Who {
    fn encode(self) -> (u64, u64) {
        match self {
            Who::Node(index) => (0, u64::from(index)),
            Who::Client(session) => (1, session),
            Who::Tool => (2, 0),
        }
    }

    fn decode(kind: u64, who: u64) -> Option<Who> {
        match kind {
            0 => Some(Who::Node(u32::try_from(who).ok()?)),
            1 => Some(Who::Client(who)),
            2 => Some(Who::Tool),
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
        // So greetings of clients are those of earlier versions.
        let more = [self.durability, self.at, self.extent.epoch, self.extent.record];
        if more != [0; 4] || !self.seat.is_empty() {
            bytes.extend(words(&more));
            bytes.extend(self.seat.to_string().bytes());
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
        let from = Who::decode(kind, who)?;
        let to = u32::try_from(to).ok()?;
        let ([durability, at, epoch, record], seat) = match rest.rest() {
            [] => ([0; 4], Directory::default()),
            rest => {
                let (words, seat) = rest.split_at_checked(4 * 8)?;
                (unwords(words)?, Directory::decode(seat, u32::MAX)?)
            }
        };
        Some(Hello {
            deployment,
            version,
            layout,
            durability,
            at,
            seat,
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
            Refusal::Fingerprint { expected, found } => (1, expected, found),
            Refusal::Layout => (2, 0, 0),
            Refusal::Seat { meant, is } => (3, meant.into(), is.into()),
            Refusal::GivenUp => (4, 0, 0),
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
        };
        words(&[code, a, b])
    }

    /// Reads the wire form; what cannot be read is `Malformed`.
    pub fn decode(bytes: &[u8]) -> Refusal {
        if let Some((head, name)) = bytes.split_at_checked(24)
            && unwords(head) == Some([12, 0, 0])
            && let Some(name) = std::str::from_utf8(name).ok().filter(|name| is_name(name))
        {
            return Refusal::Message { name: name.to_string() };
        }
        match unwords(bytes) {
            // Seen from here, what the other side expected is what it has.
            Some([1, expected, found]) => Refusal::Fingerprint { expected: found, found: expected },
            Some([2, ..]) => Refusal::Layout,
            Some([3, meant, is]) => Refusal::Seat { meant: meant as u32, is: is as u32 },
            Some([4, 0, _]) => Refusal::GivenUp,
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
            Some([11, kind, who]) => Who::decode(kind, who).map_or(Refusal::Malformed, Refusal::Right),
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
