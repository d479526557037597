//! The steps of a trace.

use super::Peer;
use crate::history::value::as_json;
use anabranch_core::value::Value;
use serde::{Deserialize, Serialize};
use std::fmt;

/// One event of a run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Step {
    /// When, in virtual microseconds since the run began.
    pub time_us: u64,
    /// The event.
    pub what: What,
}

/// What happened.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum What {
    /// A client starts an operation. The request's transmission to a node is a separate [`What::Send`].
    Invoke {
        /// The client.
        client: usize,
        /// The operation's number, unique in the run.
        op: u64,
        /// The request, as text.
        request: Fact,
        /// Its arguments, for the history: a tuple, the one argument, or `()`.
        #[serde(with = "as_json")]
        args: Value,
    },
    /// A client's operation ends.
    Return {
        /// The client.
        client: usize,
        /// The operation's number.
        op: u64,
        /// The outcome.
        answer: Answer,
    },
    /// A message is sent. Requests and replies are messages too.
    Send {
        /// The message's number, unique in the run.
        message: u64,
        /// The sender.
        from: Peer,
        /// The receiver.
        to: Peer,
        /// The message's content.
        fact: Fact,
    },
    /// A message arrives: it is in the receiver's inbox.
    Deliver {
        /// The message's number.
        message: u64,
    },
    /// A message is lost.
    Drop {
        /// The message's number.
        message: u64,
        /// The reason, such as `crash` or `partition`.
        why: String,
    },
    /// A message is duplicated.
    Duplicate {
        /// The number of the original message.
        message: u64,
        /// The number of the copy.
        copy: u64,
    },
    /// A node runs a tick.
    Tick(TickStep),
    /// A timer's row fires: it is in the node's inbox.
    Fire {
        /// The node.
        node: usize,
        /// The timer and its row.
        timer: Fact,
    },
    /// A node crashes.
    Crash {
        /// The node.
        node: usize,
        /// The incarnation that ends.
        incarnation: u64,
        /// Descriptions of what the crash lost, such as `2 log records` or `3 messages`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        lost: Vec<String>,
    },
    /// A node restarts.
    Restart {
        /// The node.
        node: usize,
        /// The incarnation that begins.
        incarnation: u64,
        /// The rows recovered from disk.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        durable: Vec<Fact>,
    },
    /// A tick's WAL record is written, but not yet durable.
    Append {
        /// The node.
        node: usize,
        /// The record's number in the node's WAL.
        record: u64,
        /// The durable changes in it.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        changes: Vec<Change>,
    },
    /// Under speculative durability, a record depends on other nodes' WAL records, which may still be lost.
    Rests {
        /// The node.
        node: usize,
        /// The record's number; its [`What::Append`] comes next.
        record: u64,
        /// The last record of each other node that this record depends on.
        on: Vec<LogRecord>,
    },
    /// A node rolls back to a record, because its later records depend on records that another node lost.
    Undo {
        /// The node.
        node: usize,
        /// The last record that is kept.
        record: u64,
    },
    /// An fsync of the WAL begins.
    Flush {
        /// The node.
        node: usize,
        /// The last record that the fsync covers.
        upto: u64,
    },
    /// An fsync of the WAL completes.
    Stable {
        /// The node.
        node: usize,
        /// All records up to this one are durable.
        upto: u64,
    },
    /// The network is partitioned.
    Cut {
        /// The partition's number, unique in the run.
        cut: u64,
        /// The senders that cannot reach `to`.
        from: Vec<Peer>,
        /// The receivers that `from` cannot reach.
        to: Vec<Peer>,
        /// Whether the opposite direction is blocked too.
        both_ways: bool,
    },
    /// A network partition heals.
    Heal {
        /// The partition's number.
        cut: u64,
    },
    /// Any other notable event, such as clock skew, a slow node, or the end of all faults.
    Note {
        /// The node or client concerned, if any.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        at: Option<Peer>,
        /// The note.
        text: String,
    },
    /// A property does not hold, or a node stops with a broken invariant.
    Violation {
        /// The property's name.
        property: String,
        /// A description of the violation.
        text: String,
        /// The nodes whose state shows the violation.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        nodes: Vec<usize>,
        /// The facts that show the violation.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        facts: Vec<Fact>,
    },
}

/// A tick.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TickStep {
    /// The node.
    pub node: usize,
    /// The node's incarnation.
    pub incarnation: u64,
    /// The tick's number within the incarnation, from 0.
    pub tick: u64,
    /// Whether the tick directly follows the previous one, without new input.
    #[serde(default)]
    pub deferred: bool,
    /// The messages, requests and timer rows that the tick received.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<Fact>,
    /// Facts that did not hold at the end of the previous tick: events, and new rows of tables and views.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub derived: Vec<Derived>,
    /// Rows that held in the tick before and are gone, with the rules that deleted them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gone: Vec<Derived>,
    /// All other rows of state, if the writer kept them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<Fact>,
    /// The numbers of the messages that the tick derived. They may be sent later, once the WAL is durable: their
    /// [`What::Send`] gives the time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sends: Vec<u64>,
    /// The tick's responses to clients.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replies: Vec<Reply>,
}

/// A fact with the rules that derived it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Derived {
    /// The fact.
    pub fact: Fact,
    /// Rules that derived it, if the writer knows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<RuleRef>,
}

/// A reference to a rule, by its source location.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct RuleRef {
    /// `file:line`.
    pub place: String,
    /// The rule's text, or its beginning.
    pub text: String,
}

/// A response that a tick produced.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reply {
    /// The operation that the response belongs to, if it is one of this run's.
    pub op: Option<u64>,
    /// The response as text: `commit(true)`, `refused: …`, `redirect to replica.1`.
    pub text: String,
}

/// How an operation ends for its client.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The operation succeeded.
    Ok {
        /// The response's columns, for the history: a tuple, the single column, or `()`.
        #[serde(with = "as_json")]
        value: Value,
        /// The response's columns, as text.
        text: String,
    },
    /// The operation did not happen and never will.
    Fail {
        /// The reason.
        error: String,
    },
    /// The protocol refused the request.
    Refused {
        /// The error, for the history.
        #[serde(with = "as_json")]
        value: Value,
        /// The error, as text.
        error: String,
    },
    /// The client stopped waiting, and the outcome is unknown.
    Unknown {
        /// The reason.
        error: String,
    },
}

/// A record of a node's WAL.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct LogRecord {
    /// The node.
    pub node: usize,
    /// The record's number.
    pub record: u64,
}

/// A change of a durable table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Change {
    /// True if the row was inserted, and false if it was deleted.
    pub added: bool,
    /// The row.
    pub fact: Fact,
}

/// A row of a relation, as text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Fact {
    /// The relation's name.
    pub relation: String,
    /// Its columns.
    pub row: Vec<String>,
}

impl Fact {
    /// Creates a fact from a relation's name and its columns as text.
    pub fn new(relation: impl Into<String>, row: impl IntoIterator<Item = impl Into<String>>) -> Fact {
        Fact { relation: relation.into(), row: row.into_iter().map(Into::into).collect() }
    }
}

impl fmt::Display for Fact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({})", self.relation, self.row.join(", "))
    }
}

impl fmt::Display for RuleRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, self.text)
    }
}
