//! A service under load goes from its original protocol to a scaled one, and then to twice the partitions or shards.
//!
//! Each node has its own host, with TLS and group commit, and clients use the gateway. The command is killed at each of
//! its steps, in the second rescale together with its agents. The test needs root.

use crate::hosts::Hosts;
use crate::load::{CLIENTS, Load, Operation, Outcome, Workload, post};
use crate::{eventually, must, network, protocol};
use anabranch::control::Control;
use anabranch::core::node::NodeIndex;
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch_verifier::check::{Model, Verdict, commit::atomic_commit, linear};
use anabranch_verifier::history::{History, Recorder};
use anabranch_verifier::random::Rng;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

pub const TESTS: [(&str, fn()); 3] =
    [("story::two_pc", two_pc), ("story::multi_paxos", multi_paxos), ("story::bank", bank)];

const STEPS: [&str; 9] = [
    "uploading",
    "checking",
    "draining",
    "stopping",
    "exporting",
    "importing",
    "switching",
    "releasing",
    "starting",
];

struct Story {
    protocols: [&'static str; 2],
    /// The instances of each original role.
    roles: &'static [(&'static str, u32)],
    settings: &'static str,
    workload: Workload,
    /// Runs under load before each rescale, with the name of the running deployment.
    before: fn(&mut Hosts, &str),
}

impl Story {
    /// Returns what the clients were told, and the hosts, where the deployment `four` runs.
    fn run(&self) -> Option<(Vec<Operation>, Hosts)> {
        let [original, scaled] = self.protocols;
        let mut hosts = Hosts::new(original)?;
        for (name, protocol, partitions) in [("one", original, 1), ("two", scaled, 2), ("four", scaled, 4)] {
            hosts.file(name, protocol, self.roles, partitions, self.settings);
        }
        hosts.run("one", "deploy one.toml --target ssh").unwrap();
        let (load, mut rng) = (Load::start(self.workload), Rng::part(2, 0));
        for (old, new) in [("one", "two"), ("two", "four")] {
            let rescale = format!("rescale {old}.toml --to {new}.toml --target ssh");
            load.is_served();
            // The hosts are a moment into moving their directories, and no new node has started.
            assert!(hosts.kill_at(new, &rescale, "switching", Duration::from_millis(2)));
            hosts.run(new, &format!("{rescale} --undo")).unwrap();
            load.is_served();

            (self.before)(&mut hosts, old);
            for step in STEPS {
                hosts.kill_at(new, &rescale, step, Duration::from_millis(rng.below(10) as u64));
                if old == "two" {
                    hosts.kill(|host| usize::from(host) % 2 == step.len() % 2, "--agent");
                }
            }
            // All hosts but the gateway's crash while the new nodes start.
            hosts.kill(|host| old == "two" && host > 2, "");
            hosts.run(new, &rescale).unwrap();
            load.is_served();
            let said = hosts.run(new, &format!("{rescale} --undo")).unwrap_err();
            assert!(said.contains("has started with the new data"), "{said}");
        }
        load.is_served();
        let operations = load.finish();
        let count = |outcome: Outcome| operations.iter().filter(|one| one.outcome == outcome).count();
        println!(
            "{} requests: {} not sent, {} unknown",
            operations.len(),
            count(Outcome::NotSent),
            count(Outcome::Unknown)
        );
        Some((operations, hosts))
    }
}

/// The number of rows of a table at all nodes of a role.
fn rows(deployment: &Deployment, role: &str, table: &str) -> usize {
    let nodes = (0..deployment.layout().nodes())
        .map(NodeIndex)
        .filter(|node| deployment.node_name(*node).starts_with(role));
    let control = |node| Control::connect(protocol(&deployment.protocol).unwrap(), deployment, node).unwrap();
    nodes.map(|node| control(node).rows(table).unwrap().len()).sum()
}

/// Cuts a partition of `participant.1` off until `participant.0` has transactions in doubt, and crashes its host.
fn leave_in_doubt(hosts: &mut Hosts, running: &str) {
    let address = hosts.address("participant", 1, 0);
    must(&network::isolate(&hosts.namespace(&address), &address));
    let deployment = hosts.load(running);
    eventually("transactions are in doubt", || rows(&deployment, "participant.0", "prepared") >= CLIENTS / 2);
    hosts.kill(|host| address.ends_with(&format!(".{host}")), "");
    must(&network::heal(&hosts.namespace(&address)));
}

fn two_pc() {
    let story = Story {
        protocols: ["two_pc", "two_pc_scaled"],
        roles: &[("coordinator", 1), ("participant", 2)],
        settings: "params.patience = '10min'",
        workload: |client, number, rng| {
            (
                "commit",
                json!({ "payload": format!("{}-{client}-{number}", if rng.percent(10) { "no" } else { "yes" }) }),
            )
        },
        before: leave_in_doubt,
    };
    let Some((operations, hosts)) = story.run() else { return };
    let deployment = hosts.load("four");
    for (role, table) in [("coordinator", "active"), ("participant", "prepared"), ("coordinator", "owed")] {
        eventually(&format!("`{table}` is empty"), || rows(&deployment, role, table) == 0);
    }
    let applied = [0, 1].map(|participant| {
        let events = must(&format!(
            "cat {}/*/anabranch/one/data/events/participant.{participant}.*",
            hosts.dir.display()
        ));
        BTreeSet::from_iter(events.lines().filter_map(|line| line.rsplit('"').nth(1)).map(String::from))
    });
    // The checker does not depend on times.
    let mut history = Recorder::new(1);
    let mut record = |name: &str, args: Value, outcome: Option<bool>| {
        history.invoke(0, 0, name, args);
        match outcome {
            Some(committed) => history.ok(0, 0, Value::Bool(committed)),
            None => history.info(0, 0, "no response"),
        }
    };
    for (number, operation) in (0..).zip(&operations) {
        let payload = operation.arguments["payload"].as_str().unwrap();
        let outcome = match &operation.outcome {
            Outcome::Response(reply) => reply["committed"].as_bool(),
            Outcome::NotSent => Some(false),
            Outcome::Unknown => None,
        };
        record("commit", Value::Int(number), outcome);
        for (participant, payloads) in (0..).zip(&applied) {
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
type Access = (&'static str, String, i128, fn(&serde_json::Value) -> Option<Value>);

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

/// A request that must get a response, once the load has ended.
fn insist(name: &'static str, arguments: serde_json::Value) -> Operation {
    let operation = post(0, name, arguments);
    assert!(matches!(operation.outcome, Outcome::Response(_)), "{operation:?}");
    operation
}

fn multi_paxos() {
    const KEYS: usize = 24;
    let story = Story {
        protocols: ["multi_paxos", "multi_paxos_sharded"],
        roles: &[("proposer", 1), ("acceptor", 3), ("replica", 1)],
        settings: "",
        workload: |client, number, rng| {
            let (key, value) =
                (format!("key {}", rng.below(KEYS)), (1 + client + number * CLIENTS).to_string());
            (
                "submit",
                json!({ "command": if rng.percent(50) { json!({ "Get": key }) } else { json!({ "Put": [key, value] }) } }),
            )
        },
        before: |_, _| {},
    };
    let Some((mut operations, _hosts)) = story.run() else { return };
    operations
        .extend((0..KEYS).map(|key| insist("submit", json!({ "command": { "Get": format!("key {key}") } }))));
    let access = |operation: &Operation| -> Option<Access> {
        let earlier = |reply: &serde_json::Value| {
            let text = reply["outcome"]["Value"].as_str().map_or("0", |text| text.trim_matches(['b', '"']));
            Some(Value::Int(text.parse().unwrap()))
        };
        let command = &operation.arguments["command"];
        Some(match command["Get"].as_str() {
            Some(key) => ("read", key.into(), 0, earlier),
            None => (
                "swap",
                command["Put"][0].as_str()?.into(),
                command["Put"][1].as_str()?.parse().ok()?,
                earlier,
            ),
        })
    };
    assert_eq!(linear::check(&Registers, &history(&operations, access)), Verdict::Ok);
}

/// Even clients have two accounts of their own, whose history is checked. The others contend for four accounts.
fn bank() {
    let story = Story {
        protocols: ["ledger", "ledger_scaled"],
        roles: &[("bank", 1)],
        settings: "",
        workload: |client, _, rng| {
            let mut accounts = [format!("first of {client}"), format!("second of {client}")];
            if client % 2 == 1 {
                accounts = [(); 2].map(|()| format!("shared {}", rng.below(4)));
            } else if rng.percent(30) {
                return ("balance", json!({ "account": accounts[0] }));
            }
            accounts.rotate_left(rng.below(2));
            ("transfer", json!({ "from": accounts[0], "to": accounts[1], "amount": 1 + rng.below(20) }))
        },
        before: |_, _| {},
    };
    let Some((mut operations, _hosts)) = story.run() else { return };
    let own = (0..CLIENTS)
        .step_by(2)
        .map(|client| vec![format!("first of {client}"), format!("second of {client}")]);
    for accounts in own.chain([Vec::from_iter((0..4).map(|n| format!("shared {n}")))]) {
        let balances =
            Vec::from_iter(accounts.iter().map(|account| insist("balance", json!({ "account": account }))));
        let amount = |read: &Operation| {
            if let Outcome::Response(reply) = &read.outcome { reply["amount"].as_i64() } else { None }
        };
        assert_eq!(
            balances.iter().map(amount).sum::<Option<i64>>(),
            Some(100 * accounts.len() as i64),
            "{balances:?}"
        );
        operations.extend(balances);
    }
    let access = |operation: &Operation| -> Option<Access> {
        let first = |member: &str| {
            operation.arguments[member].as_str().filter(|name| name.starts_with("first")).map(String::from)
        };
        let done = |reply: &serde_json::Value| (reply["done"] == true).then_some(Value::Unit);
        match (
            first("account"),
            first("from"),
            first("to"),
            operation.arguments["amount"].as_i64().map(i128::from),
        ) {
            (Some(account), ..) => Some(("read", account, 0, |reply| {
                Some(Value::Int(i128::from(reply["amount"].as_i64()?) - 100))
            })),
            (_, Some(account), _, Some(amount)) => Some(("add", account, -amount, done)),
            (_, _, Some(account), Some(amount)) => Some(("add", account, amount, done)),
            _ => None,
        }
    };
    assert_eq!(linear::check(&Registers, &history(&operations, access)), Verdict::Ok);
}
