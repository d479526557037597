//! The responses of version 2, and where each command is allowed.

use super::ASK;
use crate::failure::Failure;
use serde::Deserialize;
use serde_json::{Value, json};

/// A response.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Reply {
    pub version: u64,
    pub performed: Option<Performed>,
    /// Parsed one at a time, so that an error in a later command does not lose the performed step.
    #[serde(default)]
    pub commands: Vec<Value>,
    /// The size that the arguments and the records may reach.
    pub most_bytes: Option<usize>,
}

/// An external step that the function performed during the request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Performed {
    pub step: String,
    #[serde(default)]
    value: Value,
    error: Option<String>,
    detail: Option<Value>,
    /// The attempt has failed, and the step is to be attempted again after this many seconds.
    pub retry: Option<f64>,
}

/// The pauses of a step's retry policy, in seconds.
#[derive(Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Policy {
    delay: f64,
    factor: f64,
    max_delay: f64,
}

impl Policy {
    /// The pause after an attempt that follows `failed` others.
    pub fn pause(self, failed: u64) -> f64 {
        (self.delay * self.factor.powf(failed as f64)).min(self.max_delay)
    }
}

impl Performed {
    pub fn record(self) -> Value {
        let failure = self.error.map(|message| Failure { message, detail: self.detail });
        completed(json!({ "step": self.step }), failure.map_or(Ok(self.value), Err))
    }
}

impl Reply {
    /// A step name and a description, for display.
    pub fn summary(self) -> (String, String) {
        match self.performed {
            Some(Performed { step, error: Some(message), .. }) => (step, format!("the error {message:?}")),
            Some(Performed { step, value, .. }) => (step, value.to_string()),
            None => {
                let names: Vec<&str> =
                    self.commands.iter().filter_map(|command| command["do"].as_str()).collect();
                (ASK.to_string(), format!("next: {}", names.join(", ")))
            }
        }
    }
}

/// Adds a value or a final error to the record of a step, which is an object.
pub(super) fn completed(mut record: Value, outcome: Result<Value, Failure>) -> Value {
    match outcome {
        Ok(value) => record["value"] = value,
        Err(Failure { message, detail }) => {
            record["error"] = Value::String(message);
            detail.into_iter().for_each(|detail| record["detail"] = detail);
        }
    }
    record
}

#[derive(Deserialize)]
#[serde(tag = "do", rename_all = "lowercase", deny_unknown_fields)]
pub(super) enum Command {
    Run { step: String, retry: Option<Policy> },
    Get { table: String, key: Value },
    Put { table: String, key: Value, value: Value },
    Add { table: String, key: Value, amount: i64 },
    Replace { table: String, key: Value, expected: Value, value: Value },
    Sleep { seconds: f64 },
    Signal { name: String, within: Option<f64>, repeat: Option<bool> },
    Call { function: String, arguments: Value },
    Spawn { function: String, arguments: Value },
    Join { run: String },
    Cancel { run: String },
    First { of: Vec<String>, repeat: Option<bool> },
    Mark { name: String },
    Transaction,
    Commit,
    Abort,
    Timeout { seconds: f64 },
    Uninterrupted,
    End,
    Return { value: Value },
    Fail { error: String, detail: Option<Value> },
    Cancelled,
}

/// The innermost construct around a function's next command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    Top,
    /// A `timeout` or `uninterrupted` block.
    Block,
    /// A transaction that this function began.
    Transaction,
    /// The transaction of this function's caller.
    Callee,
}

impl Position {
    pub(crate) fn in_transaction(self) -> bool {
        matches!(self, Position::Transaction | Position::Callee)
    }
}

impl Command {
    /// The reason why the command is not allowed at `position`, if there is one.
    pub fn refusal(&self, position: Position) -> Option<&'static str> {
        let (refused, why) = match self {
            Command::Get { .. }
            | Command::Put { .. }
            | Command::Add { .. }
            | Command::Replace { .. }
            | Command::Call { .. }
            | Command::Mark { .. }
            | Command::Transaction => return None,
            Command::Commit | Command::Abort => {
                (position != Position::Transaction, "this function has no open transaction")
            }
            Command::Return { .. } | Command::Fail { .. } => {
                (position == Position::Transaction, "commit or abort the open transaction first")
            }
            Command::End => {
                (position != Position::Block, "the innermost open block is no `timeout` or `uninterrupted`")
            }
            _ => (
                position.in_transaction(),
                "a transaction, including its callees, may only use tables and call functions; \
                 move this step before or after the transaction",
            ),
        };
        refused.then_some(why)
    }

    /// The fields by which a replayed function recognises this command in `steps`.
    pub fn label(&self) -> Value {
        let named = |step: &str| json!({ "step": step });
        let keyed = |step: &str, key: Value| json!({ "step": step, "key": key });
        match self {
            Command::Run { step, .. } => named(step),
            Command::Get { table, key } => keyed(&format!("get {table}"), key.clone()),
            Command::Put { table, key, .. } => keyed(&format!("put {table}"), key.clone()),
            Command::Add { table, key, .. } => keyed(&format!("add {table}"), key.clone()),
            Command::Replace { table, key, .. } => keyed(&format!("replace {table}"), key.clone()),
            Command::Sleep { .. } => named("sleep"),
            Command::Signal { name, .. } => named(&format!("signal {name}")),
            Command::Call { function, .. } => named(&format!("call {function}")),
            Command::Spawn { function, .. } => named(&format!("spawn {function}")),
            Command::Join { run } => keyed("join", json!(run)),
            Command::Cancel { run } => keyed("cancel", json!(run)),
            Command::First { of, .. } => keyed("first", json!(of)),
            Command::Mark { name } => json!({ "mark": name }),
            Command::Transaction => named("transaction"),
            Command::Commit => named("commit"),
            Command::Abort => named("abort"),
            Command::Timeout { .. } => named("timeout"),
            Command::Uninterrupted => named("uninterrupted"),
            Command::End => named("end"),
            // The last command is never replayed.
            Command::Return { .. } | Command::Fail { .. } | Command::Cancelled => Value::Null,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(command: &Value, position: Position) -> Option<&'static str> {
        Command::deserialize(command).expect("a command").refusal(position)
    }

    #[test]
    fn a_transaction_does_nothing_that_it_could_not_undo() {
        for command in [
            json!({ "do": "run", "step": "charge" }),
            json!({ "do": "sleep", "seconds": 1 }),
            json!({ "do": "signal", "name": "approved" }),
            json!({ "do": "spawn", "function": "other", "arguments": null }),
        ] {
            assert_eq!(refusal(&command, Position::Top), None);
            assert!(refusal(&command, Position::Transaction).is_some(), "{command}");
            assert!(refusal(&command, Position::Callee).is_some(), "{command}");
        }
    }

    #[test]
    fn only_the_function_that_began_a_transaction_ends_it() {
        let (commit, finish) = (json!({ "do": "commit" }), json!({ "do": "return", "value": 1 }));
        assert_eq!(refusal(&commit, Position::Transaction), None);
        assert!(refusal(&commit, Position::Callee).is_some());
        assert_eq!(refusal(&finish, Position::Callee), None);
        assert!(refusal(&finish, Position::Transaction).is_some());
    }
}
