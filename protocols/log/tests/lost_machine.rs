//! Nodes that keep their data directories in logs lose no state when a host and its disk are lost.

use anabranch::core::disk::Disk;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::{Deployment, Durability};
use anabranch::embed::LocalCluster;
use anabranch::members::{Change, ChangeError, Survey};
use anabranch::wal::FsDisk;
use anabranch_log::disk::LogDisk;
use anabranch_log::{LogError, Logs, log};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);

anabranch::protocol! {
    // A single node, with no replication in its rules.
    /// One node, and not a word about replication.
    protocol till;
    role clerk;
    request add(cents: u64) -> (total: u64) at clerk;
    request look() -> (total: u64) at clerk;
    at clerk {
        durable var total(cents: u64) = 0;
        total(t + sum(n)) <+ add(_, n), total(t);
        reply add(req, t + n) <~ add(req, n), total(t);     // its only client sends one request at a time
        reply look(req, t) <~ look(req), total(t);
    }
}

anabranch::protocol! {
    // The same total, kept behind a front end.
    /// The same behind a desk.
    protocol bank;
    role desk;
    role vault;
    request add(cents: u64) -> (total: u64, served: u64) at desk;
    message put(req: Req, cents: u64) to vault;
    message has(req: Req, total: u64) to desk;
    at desk {
        durable var served(n: u64) = 0;
        served(n + 1) <+ add(..), served(n);
        put(req, n) @ v <~ add(req, n), vault(v);
        reply add(req, t, n) <~ has(req, t), served(n);
    }
    at vault {
        durable var total(cents: u64) = 0;
        total(t + sum(n)) <+ put(_, n), total(t);
        has(req, t + n) @ d <~ put(req, n), total(t), desk(d);
    }
}

/// Starts three leaders and three stores, with their data under `directory`.
fn logs(directory: &Path) -> LocalCluster {
    let _ = std::fs::remove_dir_all(directory);
    let protocol: Arc<dyn Protocol> = Arc::new(log::protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[3, 3]).durable_in(&directory.join("logs"));
    LocalCluster::start(protocol, deployment).expect("start")
}

fn directory(name: &str) -> PathBuf {
    std::env::temp_dir().join(format!("anabranch-disk-{name}-{}", std::process::id()))
}

/// Writes the deployment file of a running cluster.
fn file_of(cluster: &LocalCluster, directory: &Path) -> PathBuf {
    let deployment = cluster.deployment();
    let mut text = format!("protocol = 'log'\nname = '{0}'\nsecret = 'logs/{0}.secret'\n", deployment.name);
    for role in &deployment.roles {
        let addresses: Vec<String> = role.addresses.iter().map(|address| format!("\"{address}\"")).collect();
        text += &format!(
            "[roles.{}]\ninstances = {}\naddresses = [{}]\n",
            role.name,
            role.instances,
            addresses.join(", ")
        );
    }
    let file = directory.join("logs.toml");
    std::fs::write(&file, text).expect("a file");
    file
}

/// Returns a directory, a log service in it, and a deployment whose nodes store their state in that service.
fn in_logs(name: &str, protocol: &dyn Protocol, instances: &[u32]) -> (PathBuf, LocalCluster, Deployment) {
    anabranch_log::disk::provide();
    let directory = directory(name);
    let logs = logs(&directory);
    let mut deployment = Deployment::local(protocol, instances).durable_in(&directory.join("data"));
    deployment.storage = Some(file_of(&logs, &directory));
    (directory, logs, deployment)
}

#[test]
fn the_local_copy_is_kept_if_its_log_is_lost() {
    let directory = directory("copy");
    let cluster = logs(&directory);
    // Each attempt leaves an entry in the log.
    for machine in ["here", "there"] {
        let mut copy = FsDisk::open(&directory.join(machine)).expect("a folder");
        copy.create("node").unwrap();
        let error = LogDisk::open(cluster.deployment().clone(), "node", copy).err().expect("it is refused");
        assert!(error.to_string().contains("that log is empty"), "{error}");
        assert!(directory.join(machine).join("node").exists());
    }
    drop(cluster);
    std::fs::remove_dir_all(directory).unwrap();
}

#[test]
fn the_log_of_a_running_node_is_trimmed_and_still_has_all() {
    let (directory, logs, mut deployment) = in_logs("trims", till::protocol(), &[1]);
    deployment.limits.snapshot_bytes = 2048;
    let name = format!("disks/{}/clerk.0", deployment.name);
    let mut cluster = LocalCluster::start(Arc::new(till::protocol()), deployment).expect("start");
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let client = till::Client::connect(cluster.deployment()).await.unwrap().with_timeout(TIMEOUT);
        let (logs, mut total) = (Logs::connect(logs.deployment()).await.unwrap(), 0);
        while total % 100 != 0 || logs.read(&name, 0, false).await.unwrap().first < 500 {
            total = client.add(1).await.unwrap();
            assert!(total < 3000, "nothing is trimmed");
        }
        cluster.restart(NodeIndex(0)).unwrap();
        let client = till::Client::connect(cluster.deployment()).await.unwrap().with_timeout(TIMEOUT);
        assert_eq!(client.look().await, Ok(total));
    });
    drop((cluster, logs));
    std::fs::remove_dir_all(directory).unwrap();
}

#[test]
fn writes_fit_the_frames_of_the_log() {
    let directory = directory("frames");
    let mut deployment = Deployment::local(log::protocol(), &[1, 1]);
    deployment.limits.frame_bytes = 1024;
    let cluster = LocalCluster::start(Arc::new(log::protocol()), deployment).expect("start");
    let open = |machine| {
        LogDisk::open(cluster.deployment().clone(), "node", FsDisk::open(&directory.join(machine))?)
    };
    let (mut disk, bytes) = (open("here").unwrap(), (0..5000).map(|n| n as u8).collect::<Vec<_>>());
    disk.create("node").unwrap();
    disk.write("node", 0, &bytes).and_then(|()| disk.sync("node")).unwrap();
    assert_eq!(open("there").unwrap().read("node"), Ok(bytes));
    std::fs::remove_dir_all(directory).unwrap();
}

#[test]
fn the_local_copy_is_kept_if_its_log_was_rolled_back() {
    let directory = directory("back");
    let cluster = logs(&directory);
    let open = |log, machine| {
        LogDisk::open(cluster.deployment().clone(), log, FsDisk::open(&directory.join(machine))?)
    };
    for (log, writes) in [("old", 1), ("new", 5)] {
        let mut disk = open(log, log).expect("logs are there");
        disk.create("node").unwrap();
        (0..writes)
            .try_for_each(|at| disk.write("node", at, &log.as_bytes()[..1]).and_then(|()| disk.sync("node")))
            .unwrap();
    }
    let mut running = open("old", "elsewhere").expect("logs are there");
    for _ in 0..3 {
        let error = open("old", "new").err().expect("it is refused");
        assert!(error.to_string().contains("shorter than it was"), "{error}");
    }
    assert_eq!(std::fs::read(directory.join("new/node")).unwrap(), b"nnnnn");
    running.write("node", 0, b"r").and_then(|()| running.sync("node")).expect("it was not fenced");
    let error = open("new", "old").err().expect("so is one that is longer");
    assert!(error.to_string().contains("not the one that the node last wrote to"), "{error}");
    drop(cluster);
    std::fs::remove_dir_all(directory).unwrap();
}

#[test]
fn opening_a_directory_on_another_host_fences_its_last_owner() {
    let directory = directory("folder");
    let cluster = logs(&directory);
    let open = |machine: &str| {
        let cache = FsDisk::open(&directory.join(machine)).expect("a folder");
        LogDisk::open(cluster.deployment().clone(), "node", cache)
    };
    let mut here = open("here").expect("logs are there");
    here.create("a.tmp").unwrap();
    here.write("a.tmp", 0, b"hello world").unwrap();
    here.write("a.tmp", 6, b"there").unwrap();
    here.rename("a.tmp", "a").unwrap();
    here.create("b").unwrap();
    here.sync("a").unwrap();
    here.remove("b").unwrap();
    here.sync_dir().unwrap();
    here.write("a", 0, b"HELLO").unwrap();

    let mut there = open("there").expect("logs are there");
    assert_eq!(there.read("a").unwrap(), b"hello there", "what was synced, and nothing later");
    assert!(there.read("b").is_err());
    let fenced = here.sync("a").expect_err("another one has the folder");
    assert!(fenced.to_string().contains("taken over"), "{fenced}");
    while here.beside().unwrap().check().is_ok() {
        std::thread::yield_now();
    }
    there.write("a", 0, b"Hello").unwrap();
    there.sync("a").unwrap();
    drop((here, there));
    assert_eq!(open("here").expect("logs are there").read("a").unwrap(), b"Hello there");
    cluster.stop();
    let _ = std::fs::remove_dir_all(&directory);
}

#[test]
fn a_node_whose_machine_is_lost_goes_on_elsewhere() {
    let protocol: Arc<dyn Protocol> = Arc::new(till::protocol());
    let (directory, logs, deployment) = in_logs("node", protocol.as_ref(), &[1]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    let mut cluster = LocalCluster::start(protocol, deployment).expect("start");
    runtime.block_on(async {
        let client = till::Client::connect(cluster.deployment()).await.expect("connect");
        for n in 1..=10 {
            assert_eq!(client.add(5).await, Ok(5 * n));
        }
        cluster.crash(NodeIndex(0));
        std::fs::remove_dir_all(directory.join("data")).expect("the machine's disk");
        cluster.restart(NodeIndex(0)).expect("restart");
        let client = till::Client::connect(cluster.deployment()).await.expect("connect");
        assert_eq!(client.look().await, Ok(50));
        assert_eq!(client.add(5).await, Ok(55));
    });
    cluster.stop();
    logs.stop();
    let _ = std::fs::remove_dir_all(&directory);
}

#[test]
fn a_start_at_the_old_address_does_not_fence_a_node_that_has_moved() {
    let protocol: Arc<dyn Protocol> = Arc::new(bank::protocol());
    let (directory, logs, deployment) = in_logs("moved", protocol.as_ref(), &[1, 1]);
    let mut cluster = LocalCluster::start(protocol.clone(), deployment).expect("start");
    let (deployment, vault) = (cluster.deployment().clone(), NodeIndex(1));
    let old = deployment.addresses().expect("it runs")[1];
    let move_to = |address| {
        let moved =
            || Survey::take(protocol.as_ref(), &deployment).change(vault, Change::Move(address), TIMEOUT);
        // Retry until the desk has noticed that the vault is down.
        while let Err(error) = moved() {
            assert!(matches!(error, ChangeError::Impossible(_)), "{error}");
        }
    };
    cluster.crash(vault);
    move_to("127.0.0.9:9".parse().expect("an address"));

    let (name, cache) =
        (format!("disks/{}/vault.0", deployment.name), FsDisk::open(&directory.join("there")));
    let mut successor =
        LogDisk::open(logs.deployment().clone(), &name, cache.unwrap()).expect("logs are there");
    let refused = cluster.restart(vault).expect_err("it is elsewhere").to_string();
    assert!(refused.contains("has moved to 127.0.0.9:9"), "{refused}");
    successor.create("x.tmp").and_then(|()| successor.sync("x.tmp")).expect("the folder is still its own");

    move_to(old);
    cluster.restart(vault).expect("it has moved back");

    // While no node runs, move the vault back after another move, which is the last that the data directory records.
    cluster.crash(vault);
    move_to("127.0.0.9:9".parse().expect("an address"));
    cluster.crash(NodeIndex(0));
    let move_offline = |address| Survey::take(protocol.as_ref(), &deployment).move_offline(vault, address);
    move_offline(deployment.addresses().expect("it ran")[0]).expect_err("the desk is there");
    move_offline(old).expect("logs are there");
    [NodeIndex(0), vault].into_iter().for_each(|node| cluster.restart(node).expect("restart"));
    cluster.wait_ready(TIMEOUT).expect("the two meet");
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime").block_on(async {
        let logs = Logs::connect(logs.deployment()).await.expect("connect");
        assert!(matches!(logs.trim(&name, 1).await, Err(LogError::NotDone(_))));
        assert!(matches!(logs.append(&name, 0, vec!["x".into()]).await, Err(LogError::NotDone(_))));
        assert!(matches!(logs.seal(&name).await, Err(LogError::NotDone(_))));
    });
    cluster.stop();
    logs.stop();
    let _ = std::fs::remove_dir_all(&directory);
}

/// The arbiter has no failover: it is restarted on another host.
#[test]
fn the_arbiter_of_speculation_can_live_in_a_log() {
    let protocol: Arc<dyn Protocol> = Arc::new(bank::protocol());
    let (directory, logs, mut deployment) = in_logs("arbiter", protocol.as_ref(), &[1, 1]);
    deployment.durability = Durability::Speculative;
    deployment.syncs.cut_off = Some(Duration::from_secs(60));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    let mut cluster = LocalCluster::start(protocol, deployment.clone()).expect("start");
    runtime.block_on(async {
        for (round, node) in (0..).zip([0, 1, 0, 0].map(NodeIndex)) {
            let client = bank::Client::connect(cluster.deployment()).await.expect("connect");
            for n in 10 * round + 1..=10 * round + 10 {
                assert_eq!(client.add(5).await, Ok((5 * n, n)));
            }
            cluster.crash(node);
            let disk = deployment.node_dir(deployment.layout().position(node).expect("a node"));
            std::fs::remove_dir_all(disk).expect("the machine's disk");
            cluster.restart(node).expect("restart");
        }
    });
    cluster.stop();
    logs.stop();
    let _ = std::fs::remove_dir_all(&directory);
}
