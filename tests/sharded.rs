//! Sharded MultiPaxos and the sharded log over TCP, with a process for each node.

mod kills;

use crate::workdir::{Server, Workdir};
use anabranch::Bytes;
use anabranch::core::data::Data;
use anabranch::core::id::Req;
use anabranch::core::node::{Protocol, partition_of};
use anabranch::core::wire::Reader;
use anabranch::deploy::Deployment;
use anabranch_protocols::multi_paxos::kv::{Command, Outcome};
use anabranch_protocols::multi_paxos::multi_paxos_sharded::multi_paxos_sharded as paxos;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinSet;

const SHARDS: u32 = 2;
const PAXOS: &[(&str, u32)] = &[("proposer", 2), ("acceptor", 3), ("replica", 3)];
const LOG: &[(&str, u32)] = &[("leader", 2), ("store", 3)];
const READY: &str = "anabranch status d.toml --wait 2min";

/// A deployment `d.toml` with two shards, on its own loopback addresses.
struct Cluster {
    // Declared first, so that the nodes are killed before their directory is removed.
    running: BTreeMap<String, Server>,
    names: Vec<String>,
    dir: Workdir,
}

impl Cluster {
    fn new(net: u8, protocol: &str, roles: &[(&str, u32)], settings: &str) -> Cluster {
        let (mut text, mut names) = (format!("protocol = '{protocol}'\n{settings}\n"), Vec::new());
        for (role, instances) in roles {
            let first = names.len();
            names.extend((0..instances * SHARDS).map(|n| format!("{role}.{}.{}", n / SHARDS, n % SHARDS)));
            let addresses =
                Vec::from_iter((first..names.len()).map(|n| format!("127.79.{net}.{}:7000", n + 1)));
            text += &format!("roles.{role}.instances = {instances}\nroles.{role}.partitions = {SHARDS}\n");
            text += &format!("roles.{role}.addresses = {addresses:?}\n");
        }
        let dir = Workdir::new();
        dir.write("d.toml", &text);
        Cluster { running: BTreeMap::new(), names, dir }
    }

    fn started(mut self) -> Cluster {
        self.names.clone().iter().for_each(|node| self.start(node));
        self.dir.run(READY);
        self
    }

    fn start(&mut self, node: &str) {
        self.running.insert(node.into(), self.dir.serve(node, &format!("anabranch node d.toml {node}")));
    }

    fn kill(&mut self, node: &str) {
        self.running.remove(node).unwrap();
    }

    fn deployment(&self, protocol: &dyn Protocol) -> Deployment {
        Deployment::load_running(&self.dir.path("d.toml"), protocol).unwrap()
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Finds a key that is routed to `shard`. `arguments` builds the request's arguments from a key.
fn key_in<A: Data>(shard: u32, protocol: &dyn Protocol, request: &str, arguments: fn(&str) -> A) -> String {
    let route = protocol.requests.iter().find(|it| it.name == request).unwrap().route.unwrap();
    let is_in_shard = |key: &String| {
        let mut bytes = Vec::new();
        arguments(key).encode(&mut bytes);
        partition_of(route(Req { session: 0, number: 0 }, &mut Reader::new(&bytes)).unwrap(), SHARDS) == shard
    };
    (0..).map(|n| format!("key{n}")).find(is_in_shard).unwrap()
}

fn paxos_keys() -> [Bytes; 2] {
    [0, 1].map(|shard| {
        key_in(shard, paxos::protocol(), "submit", |key| Command::Get(key.to_owned().into())).into()
    })
}

fn log_names() -> [String; 2] {
    let protocol = anabranch_log::protocol_named("log_sharded").unwrap();
    [0, 1].map(|shard| key_in(shard, protocol, "end", str::to_owned))
}

#[test]
fn a_shard_without_a_majority_delays_only_its_own_keys() {
    let mut cluster = Cluster::new(1, "multi_paxos_sharded", PAXOS, "").started();
    let [stalled, served] = paxos_keys();
    runtime().block_on(async {
        let client = paxos::Client::connect(&cluster.deployment(paxos::protocol())).await.unwrap();
        let client = client.with_timeout(Duration::from_secs(120));
        ["acceptor.0.0", "acceptor.1.0"].iter().for_each(|node| cluster.kill(node));
        // More requests than fit into a client's window.
        let mut waiting = JoinSet::new();
        for _ in 0..4200 {
            let (client, key) = (client.clone(), stalled.clone());
            waiting.spawn(async move { client.submit(Command::Get(key)).await });
        }
        for n in 0..50u8 {
            let before = client.submit(Command::Put(served.clone(), vec![n].into())).await.unwrap();
            assert_eq!(before, Outcome::Value(n.checked_sub(1).map(|n| vec![n].into())));
        }
        assert!(waiting.try_join_next().is_none());
        cluster.start("acceptor.0.0");
        assert!(waiting.join_all().await.iter().all(|outcome| *outcome == Ok(Outcome::Value(None))));
    });
}

#[test]
fn operators_change_members_and_replace_disks() {
    let roles = [("proposer", 1), ("acceptor", 4), ("replica", 3)];
    let settings = "insecure = true\nparams.acceptors = 3\nroles.acceptor.spare = 1";
    let mut cluster = Cluster::new(2, "multi_paxos_sharded", &roles, settings).started();
    let keys = paxos_keys().map(|key| String::from_utf8(key.to_vec()).unwrap());
    let submit = |command: String| format!("anabranch call d.toml submit '{command}' --timeout 1min");
    for key in &keys {
        cluster.dir.run(&submit(format!("Put(\"{key}\", \"kept\")")));
    }

    let status = cluster.dir.run(&format!("{READY} --format json"));
    let rows = status.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let mut links = 0;
    for stats in rows.map(|row| row["stats"].clone()).filter(|stats| stats.is_object()) {
        for peer in stats["peers"].as_array().unwrap() {
            let [ours, theirs] =
                [&stats["node"], &peer["node"]].map(|name| name.as_str().unwrap().chars().last());
            assert_eq!(ours, theirs, "links stay within a shard: {stats}");
            links += 1;
        }
    }
    assert!(links >= 2 * 7 * 6, "{status}");

    cluster
        .dir
        .fails("anabranch member add d.toml acceptor.3.0 0.0.0.0:7000", "could not reach acceptor.3.1");
    cluster.dir.run(&format!("anabranch member add d.toml acceptor.3; {READY}"));
    cluster.dir.run(&format!("anabranch member remove d.toml acceptor.0; {READY}"));
    for shard in 0..SHARDS {
        let printed = cluster.dir.run(&format!("anabranch call d.toml membership '[]' '[]' true {shard}"));
        assert!(printed.contains("acceptors = [acceptor.1, acceptor.2, acceptor.3]"), "{printed}");
    }

    cluster.kill("acceptor.1.1");
    cluster.dir.run("rm -r data/acceptor.1.1; anabranch replace d.toml acceptor.1.1");
    cluster.start("acceptor.1.1");
    cluster.dir.run(READY);
    // Each shard's majority now needs the node that joined, and shard 1's also needs the replaced node.
    ["acceptor.2.0", "acceptor.2.1"].iter().for_each(|node| cluster.kill(node));
    for key in &keys {
        let printed = cluster.dir.run(&submit(format!("Get(\"{key}\")")));
        assert!(printed.contains("kept"), "{printed}");
    }
}

#[test]
fn the_sharded_log_serves_the_command_and_storage() {
    let mut cluster = Cluster::new(3, "log_sharded", LOG, "").started();
    let logs = log_names();
    for log in &logs {
        assert_eq!(cluster.dir.run(&format!("anabranch log append d.toml {log} first")), "0\n");
        assert_eq!(cluster.dir.run(&format!("anabranch log read d.toml {log}")), "0\tfirst\n");
    }

    let paxos = "protocol = 'multi_paxos'\nstorage = 'log://d.toml'\ndata_dir = 'copies'\n\
         roles.proposer = { instances = 1, addresses = ['127.79.3.101:7000'] }\n\
         roles.acceptor = { instances = 1, addresses = ['127.79.3.102:7000'] }\n\
         roles.replica = { instances = 1, addresses = ['127.79.3.103:7000'] }";
    cluster.dir.write("paxos.toml", paxos);
    cluster.dir.run("anabranch init paxos.toml");
    for (command, response) in [("Put(\"k\", \"kept\")", "None"), ("Get(\"k\")", "kept")] {
        let serve = |node| cluster.dir.serve(node, &format!("anabranch node paxos.toml {node}"));
        let nodes = ["proposer.0", "acceptor.0", "replica.0"].map(serve);
        cluster.dir.run("anabranch status paxos.toml --wait 2min");
        let printed =
            cluster.dir.run(&format!("anabranch call paxos.toml submit '{command}' --timeout 1min"));
        assert!(printed.contains(response), "{printed}");
        drop(nodes);
        cluster.dir.run("rm -r copies");
    }

    cluster.kill("store.0.1");
    cluster.dir.run("rm -r data/store.0.1; anabranch replace d.toml store.0.1");
    cluster.start("store.0.1");
    cluster.dir.run(READY);
    // Shard 0 has no majority, and shard 1's majority needs the replaced store.
    ["store.1.0", "store.2.0", "store.1.1"].iter().for_each(|node| cluster.kill(node));
    cluster.dir.until(&format!("anabranch log append d.toml {} second && echo done!", logs[1]), "done!");
    let printed = cluster.dir.run(&format!("anabranch log read d.toml {}", logs[1]));
    assert!(printed.starts_with("0\tfirst\n") && printed.contains("\tsecond\n"), "{printed}");
}

#[test]
fn every_target_has_all_shards() {
    for (protocol, roles) in [("multi_paxos_sharded", PAXOS), ("log_sharded", LOG)] {
        let Cluster { dir, names, .. } =
            Cluster::new(4, protocol, roles, "installation = 'shop'\ntls = 'keys'");
        dir.run("anabranch certify d.toml");
        for target in ["systemd", "compose", "kubernetes"] {
            dir.run(&format!("anabranch deploy d.toml --target {target} --out {target}"));
            let written = dir.run(&format!("find {target} -type f -size -200k -exec cat {{}} +"));
            assert!(names.iter().all(|node| written.contains(node)), "{target}: {written}");
        }
    }
}

#[test]
fn settings_that_shards_cannot_have_are_refused() {
    let Cluster { dir, .. } = Cluster::new(5, "log_sharded", LOG, "durability = 'speculative'");
    dir.fails("anabranch deploy d.toml", "sharded");
    dir.write("d.toml", "protocol = 'log_sharded'\nroles.leader = { instances = 2, partitions = 2 }\nroles.store = { instances = 3, partitions = 3 }");
    dir.fails("anabranch deploy d.toml", "partitions");
}

#[test]
fn rewrite_offers_sharding_and_writes_nothing_untested() {
    let dir = Workdir::new();
    let rewrite = format!(
        "anabranch rewrite {}/examples/raft/src/lib.rs --auto --nodes 15",
        env!("CARGO_MANIFEST_DIR")
    );
    let (_, printed) = dir.attempt(&format!("{rewrite} --out plain"));
    assert!(printed.contains("--assume commute") && printed.contains("`Store::key`"), "{printed}");
    dir.fails(&format!("{rewrite} --assume commute --out out"), "--assume commute` compiles both protocols");
    assert!(!dir.path("out").exists());
    dir.run(&format!("{rewrite} --assume commute --check none --out out"));
    assert!(dir.read("out/raft_sharded.rs").contains("Guarantees hold for each key"));
    dir.run("anabranch check out/raft_sharded.rs; anabranch graph out/raft_sharded.rs; anabranch explain out/raft_sharded.rs");
}
