//! Workloads for two-phase commit and MultiPaxos, and the checks of their histories.

use crate::load::{CLIENTS, Operation, Outcome, retry_until_answered};
use anabranch::core::value::Value;
use anabranch_verifier::check::{Model, Verdict, commit::atomic_commit, linear};
use anabranch_verifier::history::{History, Recorder};
use anabranch_verifier::random::Rng;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::json;
use std::collections::BTreeSet;

const KEYS: usize = 24;

/// A text as `Bytes` in the gateway's JSON.
fn bytes(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// The inverse of [`bytes`].
pub fn text(json: &serde_json::Value) -> Option<String> {
    String::from_utf8(BASE64_STANDARD.decode(json.as_str()?).unwrap()).ok()
}

/// Transactions with distinct payloads, a tenth of which the participants refuse.
pub fn commits(client: usize, number: usize, rng: &mut Rng) -> (&'static str, serde_json::Value) {
    (
        "commit",
        json!({ "payload": bytes(&format!("{}-{client}-{number}", if rng.percent(10) { "no" } else { "yes" })) }),
    )
}

/// The payloads in a participant's files of events.
pub fn payloads(events: &str) -> BTreeSet<String> {
    events.lines().filter_map(|line| line.rsplit('"').nth(1)).map(String::from).collect()
}

/// Checks what clients were told against what two participants have `applied`.
pub fn check_commits(operations: &[Operation], applied: &[BTreeSet<String>; 2]) {
    // The checker does not depend on times.
    let mut history = Recorder::new(1);
    let mut record = |name: &str, args: Value, outcome: Option<bool>| {
        history.invoke(0, 0, name, args);
        match outcome {
            Some(committed) => history.ok(0, 0, Value::Bool(committed)),
            None => history.info(0, 0, "no response"),
        }
    };
    for (number, operation) in (0..).zip(operations) {
        let payload = &text(&operation.arguments["payload"]).unwrap();
        let outcome = match &operation.outcome {
            Outcome::Response(reply) => reply["committed"].as_bool(),
            Outcome::NotSent => Some(false),
            Outcome::Unknown => None,
        };
        record("commit", Value::Int(number), outcome);
        for (participant, payloads) in (0..).zip(applied) {
            let args = Value::tuple([Value::Int(number), Value::Int(participant)]);
            record("vote", args.clone(), Some(!payload.starts_with("no")));
            record("decide", args, Some(payloads.contains(payload)));
        }
    }
    assert!(
        applied[0].len() > 100 && applied[0] == applied[1],
        "{:?}",
        applied[0].symmetric_difference(&applied[1])
    );
    assert_eq!(atomic_commit(&history.finish()), Verdict::Ok);
}

/// Independent integer registers. An operation has a register and an operand, and returns the earlier value or nothing.
struct Registers;

impl Model for Registers {
    type State = i128;

    fn initial(&self) -> i128 {
        0
    }
    fn key(&self, _: &str, args: &Value) -> Option<Value> {
        args.columns().first().cloned()
    }
    fn apply(&self, state: &i128, name: &str, args: &Value) -> Option<(i128, Value)> {
        let [_, Value::Int(operand)] = args.columns() else { return None };
        Some(match name {
            "swap" => (*operand, Value::Int(*state)),
            "add" => (state + operand, Value::Unit),
            _ => (*state, Value::Int(*state)),
        })
    }
}

/// An operation on a register, and its result from a response. A result of `None` means that it was not executed.
pub type Access = (&'static str, String, i128, fn(&serde_json::Value) -> Option<Value>);

#[track_caller]
pub fn assert_linearizable(operations: &[Operation], access: impl Fn(&Operation) -> Option<Access>) {
    assert_eq!(linear::check(&Registers, &history(operations, access)), Verdict::Ok);
}

fn history(operations: &[Operation], access: impl Fn(&Operation) -> Option<Access>) -> History {
    let mut events = Vec::new();
    for (operation, access) in operations.iter().filter_map(|operation| Some((operation, access(operation)?)))
    {
        events.extend([
            (operation.began, true, operation, access.clone()),
            (operation.ended, false, operation, access),
        ]);
    }
    events.sort_by_key(|(at, ..)| *at);
    let (mut recorder, start) = (Recorder::new(CLIENTS), events[0].0);
    for (at, is_invocation, operation, (name, register, operand, result)) in events {
        let (client, time) = (operation.client, (at - start).as_micros() as u64);
        match &operation.outcome {
            _ if is_invocation => recorder.invoke(
                client,
                time,
                name,
                Value::tuple([Value::str(&register), Value::Int(operand)]),
            ),
            Outcome::Response(reply) if result(reply).is_some() => {
                recorder.ok(client, time, result(reply).unwrap())
            }
            Outcome::Unknown => recorder.info(client, time, "unknown"),
            _ => recorder.fail(client, time, "not executed"),
        }
    }
    recorder.finish()
}

/// Reads, and writes of distinct values.
pub fn commands(client: usize, number: usize, rng: &mut Rng) -> (&'static str, serde_json::Value) {
    let (key, value) =
        (bytes(&format!("key {}", rng.below(KEYS))), bytes(&(1 + client + number * CLIENTS).to_string()));
    (
        "submit",
        json!({ "command": if rng.percent(50) { json!({ "Get": key }) } else { json!({ "Put": [key, value] }) } }),
    )
}

/// Reads all keys once more, and checks the history.
pub fn check_commands(mut operations: Vec<Operation>, gateway: &str) {
    let read = |key| {
        retry_until_answered(gateway, "submit", json!({ "command": { "Get": bytes(&format!("key {key}")) } }))
    };
    operations.extend((0..KEYS).map(read));
    let access = |operation: &Operation| -> Option<Access> {
        let earlier = |reply: &serde_json::Value| {
            Some(Value::Int(text(&reply["outcome"]["Value"]).map_or(0, |text| text.parse().unwrap())))
        };
        let command = &operation.arguments["command"];
        Some(match command["Get"].as_str() {
            Some(key) => ("read", key.into(), 0, earlier),
            None => {
                ("swap", command["Put"][0].as_str()?.into(), text(&command["Put"][1])?.parse().ok()?, earlier)
            }
        })
    };
    assert_linearizable(&operations, access);
}
