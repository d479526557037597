//! Migrates the samples of format 2, and checks their contents.

use super::*;

/// Returns the rows that `participant.1` delivered to the application.
fn check_two_pc(name: &str, owed_at: &str) -> String {
    let sample = Sample::format2(name);
    sample.run(&["migrate", FILE]);
    settles(&sample, owed_at)
}

/// Checks that the transactions in doubt are decided as they were before.
pub fn settles(sample: &Sample, owed_at: &str) -> String {
    let nodes: Vec<String> = sample.nodes().into_keys().collect();
    let _supervisor = sample.deploy(FILE);
    for (role, table) in [("participant", "prepared"), (owed_at, "owed")] {
        for node in nodes.iter().filter(|node| node.starts_with(role)) {
            let is_empty = || {
                let rows = sample.run(&["inspect", FILE, node.as_str(), table, "--format", "json"]);
                serde_json::from_str::<Value>(&rows).unwrap()["count"] == 0
            };
            eventually(&format!("`{table}` of {node} is empty"), is_empty);
        }
    }
    assert!(sample.call(FILE, &["commit", "\"new\""]).contains("true"));

    let events = |prefix: &str| -> String {
        let all = files(&sample.root.join("events")).into_iter();
        let selected = all.filter(|(name, _)| name.starts_with(prefix));
        String::from_utf8_lossy(&selected.flat_map(|(_, bytes)| bytes).collect::<Vec<u8>>()).into_owned()
    };
    for payload in (0..8).map(|i| format!("\"owed {i}\"")).chain(["\"new\"".to_string()]) {
        eventually(&format!("{payload} is applied"), || events("participant.1").contains(&payload));
    }
    assert!(!events("participant").contains("undecided"));
    events("participant.1")
}

#[test]
fn two_pc() {
    let events = check_two_pc("two_pc", "coordinator");
    assert!(events.contains("\"done 19\""), "durable events in the WAL are delivered again: {events}");
}

#[test]
fn two_pc_scaled() {
    check_two_pc("two_pc_scaled", "coordinator");
}

#[test]
fn two_pc_ender() {
    check_two_pc("two_pc_ender", "ender");
}

fn check_multi_paxos(name: &str) {
    let sample = Sample::format2(name);
    sample.run(&["migrate", FILE]);
    has_all_values(&sample);
}

pub fn has_all_values(sample: &Sample) {
    let _supervisor = sample.deploy(FILE);
    sample.call(FILE, &["submit", r#"Put("new", "written")"#]);
    let mut expected: Vec<_> = (0..42).map(|i| (format!("key {i}"), format!("\"value {i}\""))).collect();
    let others = [("deleted", "None"), ("swapped", "yes"), ("chosen", "not executed"), ("new", "written")];
    expected.extend(others.map(|(key, value)| (key.to_string(), value.to_string())));
    for (key, value) in expected {
        for replica in ["0", "1", "2"] {
            let command = format!("Get({key:?})");
            let reply = sample.call(FILE, &["read", command.as_str(), "--at", replica]);
            assert!(reply.contains(&value), "{key} at replica.{replica}: {reply}");
        }
    }
}

#[test]
fn multi_paxos() {
    check_multi_paxos("multi_paxos");
}

#[test]
fn multi_paxos_scaled() {
    check_multi_paxos("multi_paxos_scaled");
}

#[test]
fn multi_paxos_without_snapshots() {
    let sample = Sample::unpack("9982fdd5/paxos_wal_only.tar.xz", &["data"], "data");
    sample.run(&["migrate", "paxos.toml"]);
    let _supervisor = sample.deploy("paxos.toml");
    assert!(sample.call("paxos.toml", &["submit", r#"Get("colour")"#]).contains("green"));
}

#[test]
fn keeps_a_backup_and_is_idempotent() {
    let sample = Sample::format2("two_pc");
    let before = sample.nodes();
    let printed = sample.run(&["migrate", FILE, "participant.1"]);
    assert!(printed.contains("participant.1/*.format2"), "{printed}");
    assert!(sample.nodes()["participant.0"] == before["participant.0"], "only the named node changes");

    let printed = sample.run(&["migrate", FILE]);
    assert!(printed.contains("participant.1: already has the current format"), "{printed}");
    let after = sample.nodes();
    for (node, old) in &before {
        assert_backed_up(old, &after[node]);
    }
    sample.run(&["migrate", FILE]);
    assert!(sample.nodes() == after, "a repeated migration changed files");
}

#[test]
fn a_node_names_the_command() {
    let sample = Sample::format2("two_pc");
    let protocol = anabranch_protocols::two_pc::two_pc::protocol();
    let deployment = anabranch::deploy::Deployment::load(&sample.root.join(FILE), protocol).unwrap();
    let started = anabranch::embed::LocalCluster::start(std::sync::Arc::new(protocol), deployment);
    let Err(error) = started else { panic!("the nodes started on format 2") };
    assert!(error.to_string().contains("run `anabranch migrate DEPLOYMENT.toml`"), "{error}");
    sample.run(&["migrate", FILE]);
}
