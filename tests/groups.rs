//! A group that shares fate, with a loopback address and a data directory for each member as if on its own host.

use crate::workdir::{Server, Workdir};

const NODES: [&str; 4] = ["coordinator.0.0", "coordinator.0.1", "broadcaster.0", "participant.0"];
const COMMIT: &str = "anabranch call client/d.toml commit pay --timeout 1min";
const READY: &str = "anabranch status client/d.toml --wait 1min";

fn hosts(net: u8, settings: &str) -> Workdir {
    let at = |host: u8| format!("'127.78.{net}.{host}:7000'");
    let text = format!(
        "protocol = 'two_pc_scaled'\nparams.patience = '1min'\n{settings}\n\
         roles.coordinator = {{ instances = 1, partitions = 2, addresses = [{}, {}] }}\n\
         roles.broadcaster.addresses = [{}]\nroles.participant = {{ instances = 1, addresses = [{}] }}\n",
        at(1),
        at(2),
        at(3),
        at(4)
    );
    let dir = Workdir::new();
    NODES.iter().chain(&["client"]).for_each(|host| dir.write(&format!("{host}/d.toml"), &text));
    dir
}

fn start(dir: &Workdir, node: &str) -> Server {
    dir.serve(node, &format!("anabranch node {node}/d.toml {node}"))
}

/// The process id and the incarnation of a node.
fn process_and_incarnation(dir: &Workdir, node: &str) -> [u64; 2] {
    let status = dir.run(&format!("{READY} --format json"));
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
        let lives = || [1, 2, 3].map(|node| process_and_incarnation(&dir, NODES[node]));
        let [second, part, participant] = lives();
        assert_eq!(dir.run(COMMIT), "committed = true\n");

        drop(first);
        let _first = start(&dir, NODES[0]);
        assert_eq!(
            lives(),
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

#[test]
fn a_group_is_replaced_host_by_host() {
    for (net, lost, other) in [(5, NODES[0], NODES[1]), (6, NODES[1], NODES[0])] {
        let dir = hosts(net, "");
        let [one, two, part, _participant] = [lost, other, NODES[2], NODES[3]].map(|node| start(&dir, node));
        dir.run(&format!("{READY}; {COMMIT}"));
        dir.until(&format!("cat {other}/data/{other}/met"), lost);
        drop(one);
        let replace = |node: &str| format!("anabranch replace {node}/d.toml {node}");
        dir.fails(&format!("rm -r {lost}/data; {}", replace(lost)), "is still running, and shares fate");
        drop((two, part));
        let said = dir.run(&replace(lost));
        assert!(
            said.contains(&format!("{other} --force")) && !dir.path(&format!("{lost}/data/{other}")).exists(),
            "{said}"
        );

        let [_one, two, _part] = [lost, other, NODES[2]].map(|node| start(&dir, node));
        dir.until("anabranch status client/d.toml", "only one was replaced");
        drop(two);
        dir.run(&format!("{} --force", replace(other)));
        let _two = start(&dir, other);
        dir.run(READY);
        assert_eq!(dir.run(COMMIT), "committed = true\n");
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
