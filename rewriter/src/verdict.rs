//! What a rewrite answers: the new protocol and why it may stand for the old one, or why not.

use anabranch_lang::diag::Diagnostic;
use anabranch_lang::ir::{Protocol, RuleId};
use std::fmt;

/// A rewrite's answer.
pub type Outcome = Result<Rewritten, Box<Refusal>>;

/// A rewritten protocol.
#[derive(Clone, Debug)]
pub struct Rewritten {
    /// The new protocol: complete, ready to be printed and checked again.
    pub protocol: Protocol,
    /// Why it may stand for the old one.
    pub justification: Justification,
}

/// One item of a rewrite's precondition, as numbered in the rewrite's documentation: `functional.one-atom`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Item {
    /// The rewrite: `functional`.
    pub rewrite: &'static str,
    /// The item: `one-atom`.
    pub name: &'static str,
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.rewrite, self.name)
    }
}

/// Why a rewrite holds.
#[derive(Clone, Debug, Default)]
pub struct Justification {
    /// What was done, in one line: `functional: split announcer off coordinator`.
    pub title: String,
    /// Every item of the precondition, with what establishes it.
    pub established: Vec<Evidence>,
    /// What was taken on trust.
    pub assumptions: Vec<Assumption>,
}

/// What establishes one item of a precondition.
#[derive(Clone, Debug)]
pub struct Evidence {
    /// The item.
    pub item: Item,
    /// In words.
    pub because: String,
    /// The rules of the *old* protocol that it rests on.
    pub rules: Vec<RuleId>,
}

/// What cannot be proved from the rules, and must be true for the rewrite to be right.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Assumption {
    /// Properties were verified at the base: the result lacks them.
    Unchecked {
        /// What they read, and cannot be partitioned.
        state: String,
        /// Why not, as what is said of it.
        why: &'static str,
        /// Their names.
        properties: Vec<String>,
    },
    /// A function named in rules has no effects, depends on its arguments alone, and has a value for all of them.
    Pure {
        /// The function's path as written.
        function: String,
    },
    /// Columns of a relation determine the others, over all time.
    Key {
        /// The relation.
        relation: String,
        /// The determining columns, by name.
        columns: Vec<String>,
        /// It is an event, and a key comes once: not at two instances, nor after a crash again, nor with an equal row.
        once: bool,
        /// What it is needed for.
        because: String,
    },
    /// Nobody goes by how soon a timer fires: its time seems to begin later or earlier than it did.
    Timer {
        /// The timer.
        name: String,
    },
    /// Each key of a role may have a clock of its own.
    Clocks {
        /// The role.
        role: String,
    },
    /// A crash of a role may concern some of its keys only.
    Crashes {
        /// The role.
        role: String,
    },
    /// A rule answers a request once, or always alike.
    Answers {
        /// The rule's text.
        rule: String,
    },
    /// A `forget` rule may take rows that were written after its event.
    Late {
        /// The rule's text.
        rule: String,
    },
    /// Anything else, in words.
    Other(String),
}

const COMMUTE: &str = "requests with different keys commute";

impl Assumption {
    /// What [`shard`](crate::shard) assumes of a key. It is [`Assumption::Other`], because a new variant would break programs that match on
    /// this type.
    pub fn commute(key: &str) -> Assumption {
        Assumption::Other(format!(
            "{COMMUTE}, where the key is {key}: the original is linearizable, and a response depends only on requests with the same key. \
             Shards also crash separately, and each has its own clocks"
        ))
    }

    /// Whether it is an [`Assumption::commute`].
    pub fn is_commute(&self) -> bool {
        matches!(self, Assumption::Other(text) if text.starts_with(COMMUTE))
    }
}

impl fmt::Display for Assumption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Assumption::Unchecked { state, why, properties } => write!(
                f,
                "the original protocol was verified: `{state}` {why}, so the properties that read it are left out ({})",
                properties.join(", ")
            ),
            Assumption::Pure { function } => write!(f, "`{function}` is pure, and does not panic"),
            Assumption::Key { relation, columns, because, .. } => {
                write!(
                    f,
                    "`{relation}` has at most one row for each ({}) over all time: {because}",
                    columns.join(", ")
                )
            }
            Assumption::Timer { name } => {
                write!(
                    f,
                    "nothing depends on how soon `{name}` fires: the parts learn of its start or its end at different times"
                )
            }
            Assumption::Clocks { role } => write!(
                f,
                "nothing depends on the order of clock readings that `{role}` takes for inputs with different keys: each partition has its own clock"
            ),
            Assumption::Crashes { role } => write!(
                f,
                "it is acceptable that a crash of `{role}` loses the volatile state of only some keys, and `start` fires for those while the others continue"
            ),
            Assumption::Answers { rule } => {
                write!(f, "`{rule}` answers a request only once, or always with the same response")
            }
            Assumption::Late { rule } => write!(
                f,
                "`{rule}` is harmless if it sees its event late and reads rows written since then; `verify` does not test this"
            ),
            Assumption::Other(text) => f.write_str(text),
        }
    }
}

/// Why a rewrite does not hold, or could not be shown to.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// The item of the precondition that fails.
    pub item: Item,
    /// The report: primary place on the rule that prevents it, notes on the other rules involved, and what would help.
    pub diagnostic: Diagnostic,
}
