//! The result of a rewrite: the new protocol with its justification, or a refusal.

use anabranch_lang::diag::Diagnostic;
use anabranch_lang::ir::{Protocol, Reconstruction, RuleId};
use std::fmt;

/// The result of a rewrite.
pub type Outcome = Result<Rewritten, Box<Refusal>>;

/// A rewritten protocol.
#[derive(Clone, Debug)]
pub struct Rewritten {
    /// The new protocol: complete, ready to be printed and checked again.
    pub protocol: Protocol,
    /// Why it may replace the original.
    pub justification: Justification,
    /// The names of the inputs that now wait at a sequencer, until it has frozen all partitions.
    pub queued_inputs: Vec<String>,
}

/// One item of a rewrite's precondition, as named in the rewrite's documentation: `functional.one-atom`.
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

/// Why a rewrite is sound.
#[derive(Clone, Debug, Default)]
pub struct Justification {
    /// What was done, in one line: `functional: split announcer off coordinator`.
    pub title: String,
    /// Every item of the precondition, with its evidence.
    pub established: Vec<Evidence>,
    /// The assumptions that could not be checked.
    pub assumptions: Vec<Assumption>,
    /// The tables of a partitioned role that are not the union of its partitions' rows.
    pub tables: Vec<(String, Reconstruction)>,
}

/// The evidence for one item of a precondition.
#[derive(Clone, Debug)]
pub struct Evidence {
    /// The item.
    pub item: Item,
    /// Why the item holds.
    pub because: String,
    /// The rules of the *original* protocol that the evidence depends on.
    pub rules: Vec<RuleId>,
}

/// A condition that the rewrite needs for soundness, and that cannot be proved from the rules.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Assumption {
    /// Some properties were verified on the original protocol. The result omits them.
    Unchecked {
        /// The state that they read, which cannot be partitioned.
        state: String,
        /// Why it cannot, as a phrase that follows the name of the state.
        why: &'static str,
        /// The names of the properties.
        properties: Vec<String>,
    },
    /// A function that rules call has no side effects, depends only on its arguments, and returns for all of them.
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
        /// The relation is an event, and each key occurs only once: not at two instances, not again after a crash, and
        /// not even with an equal row.
        once: bool,
        /// Why the rewrite needs this.
        because: String,
    },
    /// Nothing depends on how soon a timer fires: it may appear to start earlier or later than in the original.
    Timer {
        /// The timer.
        name: String,
    },
    /// Each key of a role may have a clock of its own.
    Clocks {
        /// The role.
        role: String,
    },
    /// A crash of a role may affect only some of its keys.
    Crashes {
        /// The role.
        role: String,
    },
    /// A rule responds to a request only once, or always with the same response.
    Answers {
        /// The rule's text.
        rule: String,
    },
    /// It is harmless if a `forget` rule deletes rows that were written after its event.
    Late {
        /// The rule's text.
        rule: String,
    },
    /// A sum that clients can make large does not overflow, in any partition or in total.
    Overflow {
        /// The variable, view or event.
        total: String,
    },
    /// What [`shard`](crate::shard) assumes: requests with different keys commute.
    Commute {
        /// The key.
        key: String,
    },
    /// Any other assumption, as text.
    Other(String),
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
            Assumption::Overflow { total } => {
                write!(f, "`{total}` does not overflow, in any partition or in total")
            }
            Assumption::Commute { key } => write!(
                f,
                "requests with different keys commute, where the key is {key}: the original is linearizable, and a response depends only on \
                 requests with the same key. Shards also crash separately, and each has its own clocks"
            ),
            Assumption::Other(text) => f.write_str(text),
        }
    }
}

/// Why a rewrite is unsound, or could not be shown to be sound.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// The item of the precondition that fails.
    pub item: Item,
    /// The report. It points at the rule that prevents the rewrite, labels the other rules involved, and suggests a
    /// fix.
    pub diagnostic: Diagnostic,
    /// The name of the relation that cannot be routed by the key, if that is the cause.
    pub(crate) unrouted: Option<String>,
    /// Whether that relation has no column to route by, so that no other key would help.
    pub(crate) is_keyless: bool,
    /// Whether the suggested fix itself warns that it changes behaviour.
    pub(crate) help_warns: bool,
}

impl Refusal {
    pub(crate) fn new(item: Item, diagnostic: Diagnostic) -> Refusal {
        Refusal { item, diagnostic, unrouted: None, is_keyless: false, help_warns: false }
    }

    /// Whether the cause is a bug in the rewriter, and not a precondition.
    pub fn is_bug(&self) -> bool {
        self.item.name == "bug"
    }
}
