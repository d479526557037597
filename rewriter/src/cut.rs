//! A cut: the rules of a role that move into a new part.

use std::fmt;
use std::str::FromStr;

/// The arguments of a decoupling: the rules with these heads leave the role for a new part.
///
/// All rules of a head that is local to the role (a table, view, event or state machine) move together. Rules that send
/// a message or a response may be picked individually. Timers, messages, requests and unwritten relations move too, if
/// only moved rules read them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Cut {
    /// The role to split, which may itself be a part.
    pub role: String,
    /// The new part's name.
    pub part: String,
    /// The heads that move.
    pub heads: Vec<Moved>,
    /// Allows an upstream part that is neither monotone nor functional: see [`crate::asymmetric()`].
    pub general: bool,
    /// Applies the mechanism without checking its precondition. The result may be wrong. The soundness campaigns use
    /// this to test that the verifier finds the difference.
    #[doc(hidden)]
    pub force: bool,
}

/// A head whose rules move: `decide` (all of them) or `decide#1` (the second one, in the order of the protocol).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Moved {
    /// The name of the relation. For responses, the request's name; for a whole state machine, the machine's name.
    pub head: String,
    /// The index among the role's rules with this head, from 0; `None` for all.
    pub rule: Option<usize>,
}

impl Cut {
    /// Creates a cut from heads in the syntax of [`Moved`].
    ///
    /// # Panics
    /// If a head is malformed. For user input, parse each head separately.
    pub fn new(role: &str, part: &str, heads: &[&str]) -> Cut {
        let heads = heads.iter().map(|h| h.parse().expect("a head is a name, perhaps with `#` and a number"));
        Cut { role: role.into(), part: part.into(), heads: heads.collect(), general: false, force: false }
    }
    /// Sets [`Cut::general`].
    pub fn generally(mut self) -> Cut {
        self.general = true;
        self
    }
    /// Skips the precondition.
    #[doc(hidden)]
    pub fn forced(mut self) -> Cut {
        self.force = true;
        self
    }
}

impl fmt::Display for Moved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.rule {
            Some(n) => write!(f, "{}#{n}", self.head),
            None => f.write_str(&self.head),
        }
    }
}

/// The error for a string that is not a valid rule head.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("`{0}` is not a rule head: write a relation's name, or `name#1` for its second rule")]
pub struct BadHead(
    /// The text.
    pub String,
);

impl FromStr for Moved {
    type Err = BadHead;
    fn from_str(text: &str) -> Result<Moved, BadHead> {
        let (head, rule) = match text.split_once('#') {
            None => (text, None),
            Some((head, n)) => (head, Some(n.trim().parse().map_err(|_| BadHead(text.into()))?)),
        };
        let head = head.trim();
        if head.is_empty() || head.contains(char::is_whitespace) {
            return Err(BadHead(text.into()));
        }
        Ok(Moved { head: head.into(), rule })
    }
}
