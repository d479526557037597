//! Traces: what happened in a run, using the protocol's own names, for printing and for diagrams.
//!
//! A trace is for people. It is produced by a replay, and holds nothing that a replay needs. Relations and values are
//! stored as text, so that a saved trace can be read without the protocol. Only clients' requests and responses keep
//! their values, for [`Trace::history`].
//!
//! The writer must keep these invariants, which [`Trace::problems`] checks:
//! - Steps are in the order in which they happened, and `time_us` never decreases.
//! - Each message number is introduced once, by a [`What::Send`] or a [`What::Duplicate`].
//! - Nodes are indices into [`Trace::nodes`], and clients are numbers below [`Trace::clients`].

mod history;
mod print;
mod step;
mod wellformed;

pub use print::Detail;
pub use step::{Answer, Change, Derived, Fact, LogRecord, Reply, RuleRef, Step, TickStep, What};

use serde::{Deserialize, Serialize};
use std::fmt;

/// The record of a run.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Trace {
    /// The protocol's name.
    pub protocol: String,
    /// Free-text notes on the run, one line each: seed, options, why it was kept.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub about: Vec<String>,
    /// The nodes.
    pub nodes: Vec<NodeName>,
    /// How many clients there are.
    pub clients: usize,
    /// What happened.
    pub steps: Vec<Step>,
}

/// A node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeName {
    /// Its role.
    pub role: String,
    /// The instance number.
    pub instance: u32,
    /// The partition number, if the role has several partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.role, self.instance)?;
        self.partition.map_or(Ok(()), |p| write!(f, ".{p}"))
    }
}

/// A node or a client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Peer {
    /// Position in [`Trace::nodes`].
    Node(usize),
    /// A client's number.
    Client(usize),
}

impl Trace {
    /// A peer's name.
    pub fn name(&self, peer: Peer) -> String {
        match peer {
            Peer::Node(n) => self.nodes.get(n).map_or_else(|| format!("node {n}"), |node| node.to_string()),
            Peer::Client(c) => format!("client.{c}"),
        }
    }

    /// All sends of the message `name`, as (time, receiver, fact).
    pub fn sent<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (u64, Peer, &'a Fact)> {
        self.steps.iter().filter_map(move |step| match &step.what {
            What::Send { fact, to, .. } if fact.relation == name => Some((step.time_us, *to, fact)),
            _ => None,
        })
    }

    /// As JSON, one step per line.
    pub fn to_json(&self) -> String {
        let steps: Vec<String> = self
            .steps
            .iter()
            .map(|s| serde_json::to_string(s).expect("steps hold nothing that JSON lacks"))
            .collect();
        let head = serde_json::json!({
            "protocol": self.protocol, "about": self.about, "nodes": self.nodes, "clients": self.clients,
        })
        .to_string();
        format!("{},\"steps\":[\n{}\n]}}\n", &head[..head.len() - 1], steps.join(",\n"))
    }

    /// Reads what [`Trace::to_json`] wrote.
    pub fn from_json(text: &str) -> Result<Trace, serde_json::Error> {
        serde_json::from_str(&anabranch_core::saved::normalize(text))
    }
}
