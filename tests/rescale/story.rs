//! A service under load goes from its original protocol to a scaled one, and then to twice the partitions or shards.
//!
//! Each node has its own host, with TLS and group commit, and clients use the gateway. The command is killed at each of
//! its steps, in the second rescale together with its agents. The test needs root.

use crate::checks::{self, Access};
use crate::hosts::{GATEWAY, Hosts};
use crate::load::{CLIENTS, Load, Operation, Outcome, Workload, retry_until_answered};
use crate::{eventually, must, network, protocol};
use anabranch::control::Control;
use anabranch::core::node::NodeIndex;
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch_verifier::random::Rng;
use serde_json::json;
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

struct Scenario {
    protocols: [&'static str; 2],
    /// The instances of each original role.
    roles: &'static [(&'static str, u32)],
    settings: &'static str,
    workload: Workload,
    /// Runs under load before each rescale, with the name of the running deployment.
    before: fn(&mut Hosts, &str),
}

impl Scenario {
    /// Returns what the clients were told, and the hosts, where the deployment `four` runs.
    fn run(&self) -> Option<(Vec<Operation>, Hosts)> {
        let [original, scaled] = self.protocols;
        let mut hosts = Hosts::new(original)?;
        for (name, protocol, partitions) in [("one", original, 1), ("two", scaled, 2), ("four", scaled, 4)] {
            hosts.file(name, protocol, self.roles, partitions, self.settings);
        }
        hosts.run("one", "deploy one.toml --target ssh").unwrap();
        let (load, mut rng) = (Load::start(&[GATEWAY], self.workload), Rng::part(2, 0));
        for (old, new) in [("one", "two"), ("two", "four")] {
            let rescale = format!("rescale {old}.toml --to {new}.toml --target ssh");
            load.is_served();
            if old == "two" {
                refuses_hosts_that_disagree(&mut hosts, self.roles, &rescale);
            }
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
            let printed = hosts.run(new, &format!("{rescale} --undo")).unwrap_err();
            assert!(printed.contains("has started with the new data"), "{printed}");
        }
        load.is_served();
        Some((load.finish(), hosts))
    }
}

/// Makes one host's node list claim other numbers of partitions, as after a start with the wrong deployment file.
fn refuses_hosts_that_disagree(hosts: &mut Hosts, roles: &[(&str, u32)], rescale: &str) {
    let (role, instances) = roles[roles.len() - 1];
    let address = hosts.address(role, 0, 0);
    let list = hosts.dir.join(address).join("anabranch/one/data/nodes");
    let text = std::fs::read_to_string(&list).unwrap();
    std::fs::write(&list, format!("{text}{role}: {instances} instances with 3 partitions each\n")).unwrap();
    let printed = hosts.run("four", rescale).unwrap_err();
    assert!(printed.contains("disagree") && printed.contains("Nothing was changed"), "{printed}");
    std::fs::write(&list, text).unwrap();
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
    let scenario = Scenario {
        protocols: ["two_pc", "two_pc_scaled"],
        roles: &[("coordinator", 1), ("participant", 2)],
        settings: "params.patience = '10min'",
        workload: checks::commits,
        before: leave_in_doubt,
    };
    let Some((operations, hosts)) = scenario.run() else { return };
    let deployment = hosts.load("four");
    for (role, table) in [("coordinator", "active"), ("participant", "prepared"), ("coordinator", "owed")] {
        eventually(&format!("`{table}` is empty"), || rows(&deployment, role, table) == 0);
    }
    let applied = [0, 1].map(|participant| {
        let events = must(&format!(
            "cat {}/*/anabranch/one/data/events/participant.{participant}.*",
            hosts.dir.display()
        ));
        checks::payloads(&events)
    });
    checks::check_commits(&operations, &applied);
}

fn multi_paxos() {
    let scenario = Scenario {
        protocols: ["multi_paxos", "multi_paxos_sharded"],
        roles: &[("proposer", 1), ("acceptor", 3), ("replica", 1)],
        settings: "",
        workload: checks::commands,
        before: |_, _| {},
    };
    let Some((operations, _hosts)) = scenario.run() else { return };
    checks::check_commands(operations, GATEWAY);
}

/// Even clients have two accounts of their own, whose history is checked. The others contend for four accounts.
fn bank() {
    let scenario = Scenario {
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
    let Some((mut operations, _hosts)) = scenario.run() else { return };
    let own = (0..CLIENTS)
        .step_by(2)
        .map(|client| vec![format!("first of {client}"), format!("second of {client}")]);
    for accounts in own.chain([Vec::from_iter((0..4).map(|n| format!("shared {n}")))]) {
        let balances = Vec::from_iter(
            accounts
                .iter()
                .map(|account| retry_until_answered(GATEWAY, "balance", json!({ "account": account }))),
        );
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
    checks::assert_linearizable(&operations, access);
}
