//! Deployment files: valid settings, and errors with their positions.

use super::mock::*;
use crate::deploy::{Deployment, Durability};
use anabranch_core::data::Schema;
use anabranch_core::node::{NodeIndex, ParamInfo};
use anabranch_core::value::Value;
use std::path::Path;

fn protocol() -> Mock<Echo> {
    let param = |name, ty, schema, default| ParamInfo { name, ty, schema, default };
    let mut protocol = Mock::new(Echo, &["coordinator", "participant"]);
    protocol.params = vec![
        param("patience", "Duration", U64, Some(Value::Int(500))),
        param("faults", "u8", Schema::Int { signed: false, bits: 8 }, None),
        param("label", "Option<String>", Schema::Option(Box::new(Schema::Str)), Some(Value::Option(None))),
    ];
    protocol
}

fn parse(text: &str) -> Result<Deployment, String> {
    Deployment::parse(Path::new("dir/two.toml"), text, &protocol()).map_err(|e| e.to_string())
}

const GOOD: &str = r#"protocol = "mock"
durability = "off"
data_dir = "data"

[roles.coordinator]
instances = 1

[roles.participant]
instances = 2
addresses = ["127.0.0.1:7001", "127.0.0.1:7002"]

[params]
patience = "2s"
faults = 3
"#;

#[test]
fn a_whole_file() {
    let deployment = parse(GOOD).expect("good");
    assert_eq!(deployment.layout().nodes(), 3);
    assert_eq!(deployment.durability, Durability::Off);
    assert_eq!(deployment.data_dir, Path::new("dir/data"));
    assert_eq!(deployment.params["patience"], Value::Int(2000));
    assert_eq!(deployment.params["faults"], Value::Int(3));
    assert!(!deployment.params.contains_key("label"));
    assert_eq!(deployment.addresses(), None, "the coordinator's is not known");
    let position = deployment.find_node("participant.1").expect("a seat");
    assert_eq!((position.role, position.instance), (1, 1));
    assert_eq!(deployment.find_node("participant.2"), None);
}

#[test]
fn other_machines_may_reach_what_is_encrypted_or_meant_to_be_open() {
    let wide = GOOD.replace("127.0.0.1:7002", "10.0.0.7:7002");
    let encrypted = parse(&format!("tls = \"certificates\"\n{wide}")).expect("encrypted");
    assert_eq!(encrypted.tls.as_deref(), Some(Path::new("dir/certificates")));
    assert!(parse(&format!("insecure = true\n{wide}")).expect("meant").insecure);
    assert!(parse(&format!("insecure = false\n{wide}")).is_err());
}

#[test]
fn other_versions_are_named() {
    let with = |line: &str| parse(&format!("{line}\n{GOOD}"));
    let good = with("compatible = [\"00000000000000ff\", \"0123456789abcdef\"]").expect("good");
    assert_eq!(good.compatible, [255, 0x0123_4567_89ab_cdef]);
    assert_eq!(
        with("compatible = [\"ff\"]").expect_err("too short"),
        "dir/two.toml:1:15: \"ff\" is no version\n  help: `anabranch status` shows which version each node runs"
    );
}

#[test]
fn some_instances_join_later() {
    let deployment = parse(&GOOD.replace("instances = 2", "instances = 2\nspare = 1")).expect("good");
    assert!(deployment.is_spare(NodeIndex(2)));
    assert_eq!(deployment.present_nodes(), [NodeIndex(0), NodeIndex(1)]);
    assert_eq!(deployment.layout().nodes(), 3, "they have their seats");
    check(
        "instances = 1",
        "instances = 1\nspare = 1",
        "dir/two.toml:7:9: all 1 instances of `coordinator` are spare\n  help: `instances` counts those that join later, too",
    );
}

#[test]
fn servers_and_nodes_have_different_ports() {
    let remote = GOOD.replace("127.0.0.1:7001", "10.0.0.1:7001").replace("127.0.0.1:7002", "10.0.0.2:7002");
    let node = "needs the port of a node of `participant`";
    for (file, lines, expected) in [
        (GOOD, "monitor.listen = '127.0.0.1:6999'", Some("1:18: `[monitor]` needs the port of a node")),
        (GOOD, "monitor.listen = '0.0.0.0:7002'", Some(node)),
        (GOOD, "monitor.listen = '127.0.0.1:6998'", None),
        (GOOD, "monitor.listen = '127.0.0.1:7000'\nworkers = 2", None),
        (GOOD, "gateway.listen = '0.0.0.0:7002'", Some(node)),
        (GOOD, "gateway.listen = '127.0.0.2:7002'", None),
        (GOOD, "gateway.listen = '127.0.0.1:82'\nmonitor.listen = '127.0.0.1:80'", Some("of `[gateway]`")),
        (remote.as_str(), "monitor.listen = '0.0.0.0:7000'", None),
        (remote.as_str(), "monitor.listen = '0.0.0.0:7002'", Some(node)),
    ] {
        match (parse(&format!("{lines}\ninsecure = true\n{file}")).err(), expected) {
            (Some(errors), Some(expected)) => assert!(errors.contains(expected), "{errors}"),
            (errors, _) => assert_eq!(errors.as_deref(), expected, "{lines}"),
        }
    }
}

/// Replaces one line of the good file and compares the errors.
fn check(line: &str, by: &str, expect: &str) {
    assert!(GOOD.contains(line), "{line}");
    let errors = parse(&GOOD.replacen(line, by, 1)).err().unwrap_or_default();
    assert_eq!(errors, expect, "\nafter {line:?} became {by:?}");
}

#[test]
fn errors_have_their_positions() {
    check(
        "[roles.coordinator]",
        "[roles.cordinator]",
        "dir/two.toml:5:2: the role `coordinator` is missing\n  help: add `[roles.coordinator]` with `instances = 1`\n\
         dir/two.toml:5:8: there is no role `cordinator`\n  help: mock has the roles `coordinator`, `participant`",
    );
    check(
        "instances = 1",
        "instances = 0",
        "dir/two.toml:6:13: `coordinator` has zero instances\n  help: every role needs at least one instance",
    );
    check(
        "\"127.0.0.1:7002\"",
        "\"127.0.0.1:7001\"",
        "dir/two.toml:10:32: `participant.1` has the same address as `participant.0`: 127.0.0.1:7001\n  help: give every node an address of its own, or set `workers` to let them share a thread",
    );
    check(
        "\"127.0.0.1:7002\"",
        "\"localhost\"",
        "dir/two.toml:10:32: \"localhost\" is not an address with a port\n  help: write it as \"127.0.0.1:7001\"",
    );
    check(
        "\"127.0.0.1:7002\"",
        "\"10.0.0.7:7002\"",
        "dir/two.toml:10:32: other machines can reach 10.0.0.7:7002, and nothing is encrypted\n  help: write `tls = \"tls\"` \
         and run `anabranch certify`; or `insecure = true`, if everyone who can reach it may read and change everything",
    );
    check(
        "instances = 2",
        "instances = 3",
        "dir/two.toml:10:13: 2 addresses for 3 instances of `participant`\n  help: give one address per instance, or none for free loopback ports",
    );
    check(
        "patience = \"2s\"",
        "patience = 2",
        "dir/two.toml:13:12: param `patience: Duration`: expected a duration, found an integer\n  help: write it as \"500ms\" or \"2s\"",
    );
    check(
        "faults = 3\n",
        "",
        "dir/two.toml:12:1: the param `faults: u8` has no default and is missing\n  help: add `faults = …` under `[params]`",
    );
    check(
        "faults = 3",
        "faults = 300",
        "dir/two.toml:14:10: param `faults: u8`: 300 does not fit: the type holds 0 to 255",
    );
    check(
        "faults = 3",
        "faults = 3\nfuse = 1",
        "dir/two.toml:15:1: there is no param `fuse`\n  help: mock has the params `patience`, `faults`, `label`",
    );
    check(
        "durability = \"off\"",
        "durability = \"on\"",
        "dir/two.toml:2:14: unknown durability \"on\"\n  help: choose \"group-commit\" or \"speculative\" or \"off\"",
    );
    check(
        "protocol = \"mock\"",
        "protocol = \"paxos\"",
        "dir/two.toml:1:12: this deployment is of protocol `paxos`, not of `mock`\n  help: a program that uses it needs the module `paxos`",
    );
    check(
        "instances = 1",
        "instances = 1\npartitions = 4",
        "dir/two.toml:7:14: `coordinator` is not partitioned: 4 partitions are not possible\n  help: leave `partitions` out",
    );
    check(
        "faults = 3",
        "faults = ",
        "dir/two.toml:14:10: string values must be quoted, expected literal string",
    );
    check(
        "faults = 3",
        "faults = 3\n[syncs]\nevery = \"soon\"",
        "dir/two.toml:16:9: \"soon\" is not a duration\n  help: write it as \"10ms\"",
    );
    check("instances = 1", "instances = 101", "dir/two.toml:5:2: `require node.len() <= 100` does not hold");
    check(
        "data_dir = \"data\"",
        "datadir = \"data\"",
        "dir/two.toml:3:1: unknown key `datadir`\n  help: this file may hold `protocol`, `name`, `durability`, `data_dir`, `storage`, `events_dir`, `tls`, `secret`, `insecure`, `workers`, `roles`, `params`, `limits`, `syncs`, `monitor`, `compatible`, `added`, `traces`, `installation`, `environment`, `compose`, `gateway`, `resources`",
    );
}

#[test]
fn independent_mistakes_are_reported_together() {
    let text = GOOD.replace("instances = 1", "instances = 0").replace("faults = 3", "faults = \"many\"");
    assert_eq!(
        parse(&text).expect_err("two mistakes"),
        "dir/two.toml:6:13: `coordinator` has zero instances\n  help: every role needs at least one instance\n\
         dir/two.toml:14:10: param `faults: u8`: expected an integer, found a string"
    );
}

#[test]
fn a_queue_holds_several_requests() {
    let with = |limits: &str| parse(&GOOD.replace("faults = 3", &format!("faults = 3\n[limits]\n{limits}")));
    let error = with("queue_bytes = 262144").map(drop).expect_err("one request is more");
    assert!(error.contains("make it 67108864 at least"), "{error}");
    with("queue_bytes = 67108864").expect("four of them");
}

#[test]
fn a_missing_file() {
    let error = Deployment::load(Path::new("no/such.toml"), &protocol()).expect_err("missing");
    assert!(error.to_string().starts_with("no/such.toml: cannot be read: "), "{error}");
}
