//! Transcript tests: a commented script of requests, deliveries, message losses, timers and crashes, with the nodes'
//! recorded behaviour below each step.
//!
//! ```text
//! # One participant never receives the transaction.
//! > deploy coordinator=1 participant=2 patience=500ms
//!
//! > request commit("pay") at coordinator.0
//! coordinator.0
//!   m1 prepare(coordinator.0, id1, b"pay") to participant.0
//!   m2 prepare(coordinator.0, id1, b"pay") to participant.1
//!
//! > drop m2
//! > deliver
//! …
//! ```
//!
//! Lines that start with `> ` are steps, and lines that start with `#` are comments. The lines below a step record what
//! the nodes did. [`check`] runs the steps and compares the output, or records it if `ANABRANCH_UPDATE=1` is set.
//!
//! The compiled nodes run without a network, disk or clock, so a transcript is the same on every machine. Ids, requests
//! and messages are named in order of appearance (`id1`, `r1`, `m1`). The messages of one tick are sorted, since their
//! order has no meaning.
//!
//! ```
//! anabranch::protocol! {
//!     protocol hello;
//!     role greeter;
//!     request greet(name: String) -> (text: String) at greeter;
//!     at greeter {
//!         reply greet(req, format!("hello, {name}")) <~ greet(req, name);
//!     }
//! }
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let steps = "> deploy greeter=1\n> request greet(\"Ada\") at greeter.0\n";
//!     let output = anabranch::transcript::run(hello::protocol(), steps)?;
//!     assert!(output.ends_with("greeter.0\n  reply r1 (\"hello, Ada\")\n"));
//!     Ok(())
//! }
//! ```
//!
//! | Step | Effect |
//! |---|---|
//! | `deploy role=3 … param=value …` | Creates all nodes. Parameters are written as in deployment files. |
//! | `request name(args) at node` | Sends a client request. |
//! | `request r1 at node` | Retries the request `r1`. |
//! | `gone r1` | Notifies the node that the client of `r1` has gone. |
//! | `deliver` | Delivers messages one at a time, oldest first, until none is in flight. |
//! | `deliver m1 m2 …` | Delivers these messages, one at a time. |
//! | `deliver name`, `deliver to node`, `deliver from node` | Delivers the matching messages now in flight, one at a time. |
//! | `together …` | Like `deliver`, but each node receives its messages in one tick. |
//! | `drop …` | Loses messages, selected as for `deliver` (by default, all). |
//! | `answer c1 (args)`, `answer c1` | Completes the call `c1` with this result, or with its model's. |
//! | `fail c1 "why"` | Fails the call `c1`. |
//! | `pass 500ms` | Advances time, and fires the timer rows that are due, node by node. |
//! | `fire node timer` | Fires all pending rows of one timer, due or not. |
//! | `crash node`, `restart node` | The node loses its volatile state. Messages in flight stay in flight. |
//! | `replace node` | Restarts the node without its durable state. |
//! | `show node table` | Prints a table or view. |
//! | `waiting node` | Prints the pending timer rows. |
//! | `pending` | Prints the messages in flight. |

mod script;
mod text;
mod world;

use anabranch_core::node::Protocol;
use anabranch_core::saved;
use script::{Line, single_spaced, split};
use std::path::Path;
use world::World;

/// A step that cannot be executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct TranscriptError {
    /// The step's line number, starting at 1.
    pub line: usize,
    /// A description of the error.
    pub message: String,
}

/// Runs a script, and returns it with the nodes' behaviour below each step. Any previously recorded output is replaced.
pub fn run(protocol: &'static dyn Protocol, script: &str) -> Result<String, TranscriptError> {
    let script = &saved::normalize(script);
    let shown = split(script).filter_map(|(_, line)| match line {
        Line::Step(text) if text.starts_with("show") => text.split_whitespace().last().map(String::from),
        _ => None,
    });
    let mut world = World::new(protocol, shown.collect());
    let mut out = String::new();
    for (number, line) in split(script) {
        match line {
            Line::Keep(text) => out += text,
            Line::Step(text) => {
                let lines = world.step(number, &single_spaced(text))?;
                out += &format!("> {text}\n");
                out.extend(lines.into_iter().map(|l| l + "\n"));
                continue;
            }
        }
        out.push('\n');
    }
    Ok(out)
}

/// Runs the transcript at `path`, relative to the package, and panics if the nodes' behaviour differs from it. If
/// `ANABRANCH_UPDATE` is set, updates the file instead.
pub fn check(protocol: &'static dyn Protocol, path: impl AsRef<Path>) {
    let path = path.as_ref();
    let shown = path.display();
    let file = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) => panic!("{shown} cannot be read: {error}"),
    };
    let expected = saved::normalize(&file);
    let got = match run(protocol, &expected) {
        Ok(text) => text,
        Err(error) => panic!("{shown}: {error}"),
    };
    if got.lines().map(single_spaced).eq(expected.lines().map(single_spaced)) {
        return;
    }
    if std::env::var_os("ANABRANCH_UPDATE").is_some_and(|v| !v.is_empty()) {
        if let Err(error) = std::fs::write(path, saved::like(&file, &got)) {
            panic!("{shown} cannot be written: {error}");
        }
        return;
    }
    panic!(
        "{shown} says something else than the nodes do:\n{}\nIf this is as it should be, record it: ANABRANCH_UPDATE=1 cargo test",
        difference(&expected, &got)
    );
}

/// The first lines that differ, with context.
fn difference(expected: &str, got: &str) -> String {
    let (old, new): (Vec<&str>, Vec<&str>) = (expected.lines().collect(), got.lines().collect());
    let same = old.iter().zip(&new).take_while(|(a, b)| a == b).count();
    let (old_rest, new_rest) = (&old[same..], &new[same..]);
    let tail = old_rest.iter().rev().zip(new_rest.iter().rev()).take_while(|(a, b)| a == b).count();
    let mut out = format!("line {}:\n", same + 1);
    let mut list = |sign: &str, lines: &[&str]| {
        for line in lines.iter().take(12) {
            out += &format!("{sign} {line}\n");
        }
        if lines.len() > 12 {
            out += &format!("{sign} … {} more lines\n", lines.len() - 12);
        }
    };
    list(" ", &old[same.saturating_sub(3)..same]);
    list("-", &old_rest[..old_rest.len() - tail]);
    list("+", &new_rest[..new_rest.len() - tail]);
    out
}
