//! Groups that share fate, with a loopback address and a data directory for each member as if on its own host.

use crate::workdir::{Server, Workdir};
use std::collections::BTreeMap;

const NODES: [&str; 4] = ["coordinator.0.0", "coordinator.0.1", "broadcaster.0", "participant.0"];
const COMMIT: &str = "anabranch call client/d.toml commit pay --timeout 1min";
const PUT: &str = r#"anabranch call client/d.toml submit 'Put("key", "value")' --timeout 1min"#;
const READY: &str = "anabranch status client/d.toml --wait 1min";

fn hosts(net: u8, settings: &str) -> Workdir {
    let at = |host: u8| format!("'127.78.{net}.{host}:7000'");
    let text = format!(
        "protocol = 'two_pc_scaled'\nsecret = '../d.secret'\nparams.patience = '1min'\n{settings}\n\
         roles.coordinator = {{ instances = 1, partitions = 2, addresses = [{}, {}] }}\n\
         roles.broadcaster.addresses = [{}]\nroles.participant = {{ instances = 1, addresses = [{}] }}\n",
        at(1),
        at(2),
        at(3),
        at(4)
    );
    let dir = Workdir::new();
    NODES.iter().chain(&["client"]).for_each(|host| dir.write(&format!("{host}/d.toml"), &text));
    NODES.iter().for_each(|node| init(&dir, node));
    dir
}

fn init(dir: &Workdir, node: &str) {
    dir.run(&format!("anabranch init {node}/d.toml {node}"));
}

fn start(dir: &Workdir, node: &str) -> Server {
    dir.serve(node, &format!("anabranch node {node}/d.toml {node}"))
}

/// The process id and the incarnation of a node.
fn process_and_incarnation(dir: &Workdir, node: &str) -> [u64; 2] {
    let status = dir.run(&format!("{READY} --format json 2>/dev/null"));
    let mut rows = status.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let row = rows.find(|row| row["stats"]["node"] == node).unwrap();
    ["pid", "incarnation"].map(|key| row["stats"][key].as_u64().unwrap())
}

#[test]
fn survivors_reset_within_their_processes() {
    for (net, durability) in (1..).zip(["group-commit", "speculative", "off"]) {
        let dir = hosts(net, &format!("durability = '{durability}'"));
        let [first, _second, _participant] = [0, 1, 3].map(|node| start(&dir, NODES[node]));
        let waits = "waits for nodes that share its fate: broadcaster.0;";
        dir.until("anabranch status client/d.toml", waits);
        dir.until("cat coordinator.0.0.log", waits);
        let _part = dir.serve("deploy", "anabranch deploy broadcaster.0/d.toml broadcaster.0");
        let incarnations = || [1, 2, 3].map(|node| process_and_incarnation(&dir, NODES[node]));
        let [second, part, participant] = incarnations();
        assert_eq!(dir.run(COMMIT), "committed = true\n");

        drop(first);
        let _first = start(&dir, NODES[0]);
        assert_eq!(
            incarnations(),
            [[second[0], second[1] + 1], [part[0], part[1] + 1], participant],
            "{durability}"
        );
        assert_eq!(dir.run(COMMIT), "committed = true\n");
        assert_eq!(dir.read("deploy.log").contains("one lost disk"), durability != "off");
    }
}

#[test]
fn one_member_moves_while_the_others_run() {
    let dir = hosts(4, "");
    let [_first, second, _part, _participant] = NODES.map(|node| start(&dir, node));
    dir.run(READY);
    drop(second);
    dir.until("anabranch member move client/d.toml coordinator.0.1 127.78.4.9:7000 && echo moved!", "moved!");
    dir.write("coordinator.0.1/d.toml", &dir.read("client/d.toml").replace("4.2:", "4.9:"));
    let _second = start(&dir, NODES[1]);
    assert_eq!(process_and_incarnation(&dir, NODES[0])[1], 2);
    assert_eq!(dir.run(COMMIT), "committed = true\n");
}

fn replace(node: &str) -> String {
    format!("anabranch replace {node}/d.toml {node}")
}

#[test]
fn intact_partitions_keep_their_decisions() {
    let dir = hosts(5, "events_dir = 'events'");
    let [first, second, part, participant] = NODES.map(|node| start(&dir, node));
    dir.run(&format!("{READY}; {COMMIT}"));
    dir.until("cat participant.0/events/*", "pay");
    // The participant votes while the coordinator is paused, and is paused in turn before the decisions arrive.
    let signal = |name: &str, node: &Server| dir.run(&format!("kill -{name} {}", node.0.id()));
    signal("STOP", &participant);
    let _calls =
        Vec::from_iter((0..16).map(|n| dir.serve("calls", &COMMIT.replace("pay", &format!("pay{n}")))));
    let count = |node: &str, table: &str| {
        let printed = dir.run(&format!("anabranch inspect client/d.toml {node} {table} --format json"));
        serde_json::from_str::<serde_json::Value>(&printed).unwrap()["count"].as_u64().unwrap() as usize
    };
    while count(NODES[0], "active") + count(NODES[1], "active") < 16 {}
    signal("STOP", &first);
    signal("STOP", &second);
    signal("CONT", &participant);
    while count(NODES[3], "prepared") < 16 {}
    signal("STOP", &participant);
    signal("CONT", &first);
    signal("CONT", &second);
    while count(NODES[0], "owed") + count(NODES[1], "owed") < 16 {}
    let intact = count(NODES[1], "owed");
    drop((participant, part, first));

    let printed = dir.run(&format!("rm -r {}/data; {} --force", NODES[0], replace(NODES[0])));
    assert!(
        printed.contains("keep their data: coordinator.0.1") && !printed.contains("--force"),
        "{printed}"
    );
    let _restarted = [0, 2, 3].map(|node| start(&dir, NODES[node]));
    dir.run(READY);
    while count(NODES[3], "prepared") > 0 {}
    // Events may repeat after a restart.
    dir.until("echo \"[$(sort -u participant.0/events/* | wc -l)]\"", &format!("[{}]", 1 + intact));
    assert_eq!(dir.run(COMMIT), "committed = true\n");
}

#[test]
fn requests_avoid_a_dead_partition() {
    let dir = hosts(6, "");
    let [first, _second, _part, _participant] = NODES.map(|node| start(&dir, node));
    dir.run(READY);
    drop(first);
    assert_eq!(dir.run(&format!("for _ in $(seq 12); do {COMMIT}; done")), "committed = true\n".repeat(12));
}

#[test]
fn a_rejected_certificate_does_not_count_as_a_stopped_node() {
    let dir = hosts(8, "tls = '../tls'");
    dir.run("anabranch certify client/d.toml");
    let [first, _second, _part, _participant] = NODES.map(|node| start(&dir, node));
    dir.run(READY);
    drop(first);
    dir.write("other/client/d.toml", &dir.read("client/d.toml"));
    dir.run(&format!("anabranch certify other/client/d.toml; rm -r {}/data", NODES[0]));
    for change in
        ["cp other/tls/operator.pem tls", "cp tls/client.pem tls/operator.pem", "rm tls/operator.pem"]
    {
        dir.fails(&format!("{change}; {} --force", replace(NODES[0])), "the other nodes cannot be checked");
    }
    assert!(!dir.path(&format!("{}/data", NODES[0])).exists());
}

/// Starts scaled MultiPaxos with two partitions. Each node has its own loopback address and directory.
fn paxos(net: u8) -> (Workdir, BTreeMap<String, Server>) {
    let (mut text, mut nodes) =
        ("protocol = 'multi_paxos_scaled'\nsecret = '../d.secret'\n".to_string(), Vec::new());
    for (role, instances, partitions) in
        [("proposer", 2, 1), ("acceptor", 3, 2), ("replica", 1, 1), ("proxy", 2, 2), ("arbiter", 3, 1)]
    {
        let mut addresses = Vec::new();
        for node in 0..instances * partitions {
            let partition = if partitions > 1 { format!(".{}", node % partitions) } else { String::new() };
            nodes.push(format!("{role}.{}{partition}", node / partitions));
            addresses.push(format!("127.78.{net}.{}:7000", nodes.len()));
        }
        text += &format!("[roles.{role}]\npartitions = {partitions}\naddresses = {addresses:?}\n");
        text.extend((!["proxy", "arbiter"].contains(&role)).then(|| format!("instances = {instances}\n")));
    }
    let dir = Workdir::new();
    nodes
        .iter()
        .map(|node| &**node)
        .chain(["client"])
        .for_each(|host| dir.write(&format!("{host}/d.toml"), &text));
    nodes.iter().for_each(|node| init(&dir, node));
    let running = nodes.into_iter().map(|node| (node.clone(), start(&dir, &node))).collect();
    dir.run(&format!("{READY}; {PUT}"));
    (dir, running)
}

#[test]
fn a_group_with_a_sequencer_is_replaced_host_by_host() {
    let (dir, mut nodes) = paxos(9);
    let [lost, others @ ..] = ["acceptor.0.0", "acceptor.0.1", "arbiter.0"];
    others.iter().for_each(|other| dir.until(&format!("cat {other}/data/{other}/met"), lost));
    nodes.remove(lost);
    dir.fails(&format!("rm -r {lost}/data; {}", replace(lost)), "is still running, and shares fate");
    nodes.retain(|node, _| !others.contains(&&**node));
    dir.until(&replace(lost), "would lose their intact data with it: acceptor.0.1, arbiter.0");
    assert!(dir.run(&format!("{} --force", replace(lost))).contains("arbiter.0 --force"));

    nodes.extend([lost, others[0], others[1]].map(|node| (node.into(), start(&dir, node))));
    dir.until("anabranch status client/d.toml", "only one was replaced");
    for other in others {
        nodes.remove(other);
        dir.run(&format!("{} --force", replace(other)));
    }
    nodes.extend(others.map(|node| (node.into(), start(&dir, node))));
    dir.run(&format!("{READY}; {PUT}"));
}

#[test]
fn a_group_with_a_sequencer_halts_without_a_member() {
    let (dir, mut nodes) = paxos(10);
    let status = "anabranch status client/d.toml";
    for dead in ["arbiter.0", "acceptor.0.0"] {
        nodes.remove(dead);
        dir.until(status, &format!("it takes no work without these nodes, which share its fate: {dead};"));
        let votes = || dir.run("anabranch inspect client/d.toml acceptor.0.1 voted");
        let before = votes();
        dir.run(&format!("for _ in $(seq 12); do {PUT}; done"));
        assert_eq!(votes(), before);
        dir.until(status, "acceptor.0 (acceptor.0.0, acceptor.0.1, arbiter.0) is a voting member");
        nodes.insert(dead.into(), start(&dir, dead));
        dir.run(READY);
    }

    // A member that was only out of reach resumes the group without a restart.
    let (paused, before) = (nodes["arbiter.0"].0.id(), process_and_incarnation(&dir, "acceptor.0.1"));
    dir.run(&format!("kill -STOP {paused}"));
    dir.until(status, "it takes no work");
    dir.run(&format!("{PUT}; kill -CONT {paused}"));
    assert_eq!(process_and_incarnation(&dir, "acceptor.0.1"), before);
    nodes.remove("arbiter.1");
    dir.run(PUT);
}

#[test]
fn a_proposer_without_a_proxy_yields() {
    let (dir, mut nodes) = paxos(11);
    for instance in [0, 1] {
        let proxy = format!("proxy.{instance}.1");
        nodes.remove(&proxy);
        dir.until("anabranch status client/d.toml", &format!("proposer.{instance}: it takes no work"));
        dir.run(&format!("{PUT}; {PUT}"));
        nodes.insert(proxy.clone(), start(&dir, &proxy));
        dir.run(READY);
    }
}

#[test]
fn bench_loads_a_running_deployment() {
    let dir = hosts(7, "environment.RUST_LOG = 'debug'");
    let bench = "anabranch bench two_pc_scaled --deployment client/d.toml --running --clients 8 --out out";
    dir.fails(bench, "coordinator.0.0");
    let nodes =
        NODES.map(|node| dir.serve(node, &format!("env -u RUST_LOG anabranch node {node}/d.toml {node}")));
    dir.run(&format!("{READY}; {bench}"));
    let report: serde_json::Value = serde_json::from_str(&dir.read("out/two_pc_scaled.json")).unwrap();
    let measured = report["runs"]["runs"][0]["nodes"].as_array().unwrap_or_else(|| panic!("{report}"));
    for node in &nodes {
        assert!(
            measured.iter().any(|one| one["pid"] == node.0.id() && one["cpu_us"].as_f64() > Some(0.0)),
            "{report}"
        );
    }
    assert!(
        dir.read("broadcaster.0.log").contains("have confirmed this start"),
        "`[environment]` sets the log level"
    );
}
