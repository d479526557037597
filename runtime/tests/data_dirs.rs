//! Data directories that are opened by another version of the program, lost, or restored from the wrong copy.

use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::{Deployment, Durability};
use anabranch::embed::LocalCluster;
use anabranch::replace::{ReplaceError, replace};
use anabranch::{StartError, StoreError};
use anabranch_test_support::TempDir;
use std::sync::Arc;
use std::time::{Duration, Instant};

mod first {
    anabranch::protocol! {
        protocol shop;
        role front;
        role store;
        request put(key: u64, value: u32) -> () at store;
        request get(key: u64) -> (value: Option<u32>) at store;
        at front {
            table incarnations(n: u64);
            event up(n: u64);
            up(n) <= start(n);
            incarnations(n) <= up(n);
        }
        at store {
            durable table stock(key: u64 => value: u32);
            durable table seen(key: u64);
            durable var puts(n: u64) = 0;
            stock(key, max(value)) <+ put(_, key, value);
            seen(key) <= put(_, key, _);
            puts(n + count(req)) <+ put(req, ..), puts(n);
            reply put(req) <~ put(req, ..);
            reply get(req, stock[key]) <~ get(req, key);
        }
    }
}

mod second {
    anabranch::protocol! {
        protocol shop;
        role auditor;
        role front;
        role store;
        request put(key: u64, value: u64) -> () at store;
        request get(key: u64) -> (found: Option<(u64, String)>) at store;
        at front {
            table incarnations(n: u64);
            event up(n: u64);
            up(n) <= start(n);
            incarnations(n) <= up(n);
        }
        at store {
            drop seen;
            durable table lost(n: u64);
            durable var puts(n: u64, since: u64) = (0, 77);
            durable table stock(key: u64 => value: u64, note: String = String::from("from before"));
            lost(n) <= start(n), replaced();
            stock(key, max(value), String::from("new")) <+ put(_, key, value);
            puts(n + count(req), since) <+ put(req, ..), puts(n, since);
            reply put(req) <~ put(req, ..);
            reply get(req, stock[key]) <~ get(req, key);
        }
    }
}

mod parted {
    anabranch::protocol! {
        protocol halves;
        role store, partitioned, shares fate;
        request put(key: u64) -> () at store routed by key;
        at store {
            durable table seen(key: u64) routed by key;
            seen(key) <= put(_, key);
            reply put(req) <~ put(req, _);
            table lost(n: u64);
            lost(n) <= start(n), replaced();
        }
    }
}

mod rerouted {
    anabranch::protocol! {
        protocol halves;
        role store, partitioned, shares fate;
        request put(key: u64) -> () at store routed by key / 2;
        at store {
            durable table seen(key: u64) routed by key / 2;
            seen(key) <= put(_, key);
            reply put(req) <~ put(req, _);
        }
    }
}

/// A temporary data directory.
struct DataDir(TempDir);
impl DataDir {
    fn new(name: &str) -> DataDir {
        DataDir(TempDir::new(&format!("folders-{name}")))
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime")
}

fn rows(cluster: &LocalCluster, protocol: &dyn Protocol, node: &str, table: &str) -> Vec<Value> {
    let position = cluster.deployment().find_node(node).expect("a node");
    let index = cluster.deployment().layout().index(position);
    let control = anabranch::control::Control::connect(protocol, cluster.deployment(), index);
    control.and_then(|mut control| control.rows(table)).expect("rows")
}

fn number(n: i128) -> Value {
    Value::tuple([Value::Int(n)])
}

#[test]
fn a_data_directory_outlives_a_change_of_the_program() {
    let dir = DataDir::new("upgrade");
    let old: Arc<dyn Protocol> = Arc::new(first::shop::protocol());
    let new: Arc<dyn Protocol> = Arc::new(second::shop::protocol());
    let before = Deployment::local(old.as_ref(), &[1, 1]).durable_in(&dir.0);
    let after = Deployment::local(new.as_ref(), &[1, 1, 1]).durable_in(&dir.0);
    let cluster = LocalCluster::start(old.clone(), before.clone()).expect("the first version starts");
    runtime().block_on(async {
        let client = first::shop::Client::connect(cluster.deployment()).await.expect("connect");
        for key in 0..20 {
            client.put(key, 10 * key as u32).await.expect("put");
        }
    });
    drop(cluster);
    // The first start translates the old WAL. Later starts read the snapshot that replaced it.
    for incarnation in 0..3 {
        let cluster = LocalCluster::start(new.clone(), after.clone()).expect("the second version starts");
        runtime().block_on(async {
            let client = second::shop::Client::connect(cluster.deployment()).await.expect("connect");
            let was = Some((30, String::from("from before")));
            assert_eq!(client.get(3).await.expect("get"), was, "life {incarnation}");
            client.put(100 + incarnation, 1 << 40).await.expect("put");
            let is = Some((1 << 40, String::from("new")));
            assert_eq!(client.get(100).await.expect("get"), is, "life {incarnation}");
        });
        let puts = rows(&cluster, new.as_ref(), "store.0", "puts");
        assert_eq!(puts, [Value::tuple([Value::Int(21 + i128::from(incarnation)), Value::Int(77)])]);
        assert!(rows(&cluster, new.as_ref(), "store.0", "lost").is_empty());
    }
    // A downgrade fails, and changes nothing.
    let Err(StartError::Store { node, error }) = LocalCluster::start(old, before) else {
        panic!("the first version cannot read a `u64` as `u32`")
    };
    let text = error.to_string();
    assert!(node == "store.0" && text.contains("column `value` of `stock` was `u64` and is `u32`"), "{text}");
    LocalCluster::start(new, after).expect("the second version starts again");
}

#[test]
fn a_lost_data_directory_blocks_the_start_until_replace() {
    let dir = DataDir::new("lost");
    let protocol: Arc<dyn Protocol> = Arc::new(second::shop::protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[1, 1, 1]).durable_in(&dir.0);
    let start = || LocalCluster::start(protocol.clone(), deployment.clone());
    let cluster = start().expect("the first start makes the folders");
    let store = deployment.find_node("store.0").expect("a node");
    let error = replace(protocol.as_ref(), &deployment, store).expect_err("it runs").to_string();
    assert!(error.ends_with("uses this data directory"), "{error}");
    drop(cluster);

    for node in ["store.0", "front.0"] {
        std::fs::remove_dir_all(dir.0.join(node)).expect("the disk is lost");
    }
    for _ in 0..2 {
        let Err(StartError::Store { error: error @ StoreError::Gone { .. }, .. }) = start() else {
            panic!("a store without its state does not start")
        };
        assert!(error.to_string().contains("run `anabranch replace DEPLOYMENT store.0`"), "{error}");
    }
    let front = deployment.find_node("front.0").expect("a node");
    let nothing = replace(protocol.as_ref(), &deployment, front).expect_err("it needs none");
    assert!(matches!(nothing, ReplaceError::Nothing { .. }), "{nothing}");
    assert_eq!(replace(protocol.as_ref(), &deployment, store).expect("replaced"), None);

    // The protocol sees `replaced()` only once, because the node has written state after that.
    let mut lost = Vec::new();
    for _ in 0..2 {
        let cluster = start().expect("starts without its state");
        lost = rows(&cluster, protocol.as_ref(), "store.0", "lost");
        assert_eq!(lost.len(), 1);
        // Both incarnations are higher than the lost ones.
        let incarnations = rows(&cluster, protocol.as_ref(), "front.0", "incarnations");
        assert!(
            lost[0] > number(1_000_000) && incarnations[0] > number(1_000_000),
            "{lost:?} {incarnations:?}"
        );
    }
    let front_starts = || rows(&start().expect("starts"), protocol.as_ref(), "front.0", "incarnations");
    let before = front_starts();
    std::fs::remove_dir_all(dir.0.join("front.0")).expect("lost once more");
    assert!(front_starts() > before);
    // `replace` sets existing state aside instead of deleting it.
    let kept = replace(protocol.as_ref(), &deployment, store).expect("replaced").expect("kept");
    assert!(kept.join("node").exists());
    let cluster = start().expect("starts");
    let again = rows(&cluster, protocol.as_ref(), "store.0", "lost");
    assert!(again.len() == 1 && again[0] > lost[0], "{again:?} after {lost:?}");
}

/// The fencing coordinator has no durable rows, but it stores its decisions.
#[test]
fn a_fencing_coordinator_does_not_start_without_its_data_directory() {
    let dir = DataDir::new("arbiter");
    let protocol: Arc<dyn Protocol> = Arc::new(first::shop::protocol());
    let mut deployment = Deployment::local(protocol.as_ref(), &[1, 1]).durable_in(&dir.0);
    deployment.durability = Durability::Speculative;
    deployment.syncs.cut_off = Some(Duration::from_secs(60));
    let start = || LocalCluster::start(protocol.clone(), deployment.clone());
    drop(start().expect("the first start makes the folders"));
    std::fs::remove_dir_all(dir.0.join("front.0")).expect("the disk is lost");
    assert!(matches!(start(), Err(StartError::Store { error: StoreError::Gone { .. }, .. })));
    replace(protocol.as_ref(), &deployment, deployment.find_node("front.0").expect("a node"))
        .expect("replaced");
    start().expect("it starts");
}

/// Otherwise writes to its open files would succeed, and it would acknowledge data that no restart finds.
#[test]
fn a_node_ends_whose_data_directory_is_removed_under_it() {
    let dir = DataDir::new("removed");
    let protocol: Arc<dyn Protocol> = Arc::new(first::shop::protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[1, 1]).durable_in(&dir.0);
    let store = deployment.layout().index(deployment.find_node("store.0").expect("a node"));
    let mut cluster = LocalCluster::start(protocol, deployment).expect("it starts");
    std::fs::remove_dir_all(dir.0.join("store.0")).expect("removed");
    while !cluster.ended(store) {
        std::thread::sleep(Duration::from_millis(20));
    }
    let why = cluster.crash(store).expect("it ran").to_string();
    assert!(why.contains("removed, replaced or truncated while the node was running"), "{why}");
}

#[test]
fn local_state_is_not_abandoned_for_log_storage() {
    let dir = DataDir::new("original");
    let protocol: Arc<dyn Protocol> = Arc::new(first::shop::protocol());
    let mut deployment = Deployment::local(protocol.as_ref(), &[1, 1]).durable_in(&dir.0);
    drop(LocalCluster::start(protocol.clone(), deployment.clone()).expect("it starts"));
    deployment.storage = Some(dir.0.join("logs.toml"));
    let error = LocalCluster::start(protocol, deployment).map(drop).expect_err("its state would be lost");
    assert!(matches!(error, StartError::Store { error: StoreError::Original(_), .. }), "{error}");
}

#[test]
fn peers_reject_a_node_that_also_lost_the_node_list() {
    let dir = DataDir::new("unnoticed");
    let protocol: Arc<dyn Protocol> = Arc::new(second::shop::protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[1, 1, 1]).durable_in(&dir.0);
    let mut cluster = LocalCluster::start(protocol.clone(), deployment.clone()).expect("start");
    let store = deployment.find_node("store.0").expect("a node");
    let index = deployment.layout().index(store);
    cluster.wait_ready(Duration::from_secs(20)).expect("all meet");
    cluster.crash(index);
    // Simulate an unmounted volume that also holds the node list.
    let (own, volume) = (dir.0.join("store.0"), dir.0.join("volume"));
    std::fs::rename(&own, &volume).expect("the disk is lost");
    std::fs::remove_file(dir.0.join("nodes")).expect("the list too");
    cluster.restart(index).expect("it takes this for its first start");
    let until = Instant::now() + Duration::from_secs(20);
    while !cluster.ended(index) {
        assert!(Instant::now() < until, "the others know another life");
        std::thread::sleep(Duration::from_millis(2));
    }
    for _ in 0..2 {
        let Err(StartError::Store { error: error @ StoreError::Superseded { .. }, .. }) =
            cluster.restart(index)
        else {
            panic!("it does not try until its lives have caught up")
        };
        assert!(error.to_string().contains("`anabranch replace DEPLOYMENT store.0`"), "{error}");
    }
    let refused = dir.0.join("refused");
    std::fs::rename(&own, &refused).and_then(|()| std::fs::rename(&volume, &own)).expect("it turns up");
    cluster.restart(index).expect("it is not taken for another deployment's");
    cluster.wait_ready(Duration::from_secs(20)).expect("all meet");
    cluster.crash(index);
    std::fs::remove_dir_all(&own).and_then(|()| std::fs::rename(&refused, &own)).expect("lost for good");
    replace(protocol.as_ref(), &deployment, store).expect("replaced");
    cluster.restart(index).expect("starts");
    cluster.wait_ready(Duration::from_secs(20)).expect("all meet");
    assert_eq!(rows(&cluster, protocol.as_ref(), "store.0", "lost").len(), 1);
}

/// The copy is from the node's last incarnation, and is restarted until it has had more starts than the original.
#[test]
fn a_copy_that_lacks_writes_is_refused_however_often_it_is_tried() {
    let dir = DataDir::new("copied");
    let protocol: Arc<dyn Protocol> = Arc::new(first::shop::protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[1, 1]).durable_in(&dir.0);
    let mut cluster = LocalCluster::start(protocol.clone(), deployment).expect("start");
    let [own, copy, whole] = ["store.0", "copy", "whole"].map(|name| dir.0.join(name));
    std::fs::create_dir(&copy).expect("made");
    for file in std::fs::read_dir(&own).expect("it runs").flatten() {
        // Temporary files may be gone by now.
        let _ = std::fs::copy(file.path(), copy.join(file.file_name()));
    }
    runtime().block_on(async {
        let client = first::shop::Client::connect(cluster.deployment()).await.expect("connect");
        client.put(1, 10).await.expect("put");
    });
    let (front, store) = (NodeIndex(0), NodeIndex(1));
    cluster.stop_node(store);
    std::fs::rename(&own, &whole).and_then(|()| std::fs::rename(&copy, &own)).expect("restored");
    let copied = cluster.restart(store).expect_err("the copy was made while it ran");
    assert!(matches!(copied, StartError::Store { error: StoreError::Copied { .. }, .. }), "{copied}");
    std::fs::remove_file(own.join("in-use")).expect("confirmed by mistake");
    for _ in 0..3 {
        cluster.restart(store).expect("nothing in its folder tells");
        let until = Instant::now() + Duration::from_secs(20);
        while !cluster.ended(store) {
            assert!(Instant::now() < until, "it serves");
            std::thread::sleep(Duration::from_millis(2));
        }
        std::fs::remove_file(own.join("superseded")).expect("it has noted why it ended");
    }
    // A peer that remembers nothing accepts the copy, and then the original, which has had fewer starts.
    cluster.stop_node(front);
    std::fs::remove_file(dir.0.join("front.0/met")).expect("it has met a node");
    [front, store].into_iter().for_each(|node| cluster.restart(node).expect("starts"));
    cluster.wait_ready(Duration::from_secs(20)).expect("they meet");
    cluster.crash(store);
    std::fs::rename(&own, &copy).and_then(|()| std::fs::rename(&whole, &own)).expect("found");
    cluster.restart(store).expect("starts");
    cluster.wait_ready(Duration::from_secs(20)).expect("the other takes it");
    assert_eq!(rows(&cluster, protocol.as_ref(), "store.0", "seen"), [number(1)]);
}

/// The data directory is a link to another disk, and the node list is damaged.
#[test]
fn a_replaced_node_stays_on_its_disk() {
    let dir = DataDir::new("linked");
    let protocol: Arc<dyn Protocol> = Arc::new(parted::halves::protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[1]).durable_in(&dir.0);
    let start = || LocalCluster::start(protocol.clone(), deployment.clone()).expect("starts");
    drop(start());
    let position = deployment.layout().position(NodeIndex(0)).expect("a node");
    let (link, volume) = (deployment.node_dir(position), dir.0.join("volume"));
    std::fs::rename(&link, &volume).expect("it has run");
    std::os::unix::fs::symlink(&volume, &link).expect("a link");
    let mut nodes = std::fs::read(dir.0.join("nodes")).expect("it has run");
    nodes[0] |= 0x80;
    std::fs::write(dir.0.join("nodes"), nodes).expect("it is there");
    assert_eq!(
        replace(protocol.as_ref(), &deployment, position).expect("replaced"),
        Some(link.join("lost-1"))
    );
    assert_eq!(rows(&start(), protocol.as_ref(), &deployment.node_name(position), "lost").len(), 1);
    assert!(link.is_symlink() && volume.join("node").exists() && volume.join("lost-1/node").exists());
    // With a damaged node list, any node may have run before.
    std::fs::write(dir.0.join("nodes"), [0xff, 0, 7]).expect("it is there");
    std::fs::remove_file(&link).expect("the disk is lost");
    let error = LocalCluster::start(protocol.clone(), deployment.clone()).err().expect("it does not start");
    assert!(error.to_string().contains("the node's state is gone"), "{error}");
}

/// Two deployments have the same name, and a node of one is restored from the other.
#[test]
fn a_directory_of_a_deployment_with_the_same_name_is_refused() {
    let dirs = [DataDir::new("staging"), DataDir::new("production")];
    let protocol: Arc<dyn Protocol> = Arc::new(parted::halves::protocol());
    let deployment = |i: usize| Deployment::local(protocol.as_ref(), &[1]).durable_in(&dirs[i].0);
    let start = |i| LocalCluster::start(protocol.clone(), deployment(i)).map(drop);
    (0..2).for_each(|i| start(i).expect("starts"));
    let position = deployment(0).layout().position(NodeIndex(0)).expect("a node");
    let [foreign, own] = [0, 1].map(|i| deployment(i).node_dir(position));
    std::fs::remove_dir_all(&own).and_then(|()| std::fs::rename(foreign, &own)).expect("they have run");
    let error = start(1).expect_err("it does not start").to_string();
    assert!(error.contains("is not the data directory that the node has used here"), "{error}");
    std::fs::remove_file(own.join("origin")).expect("as the message says");
    start(1).expect("somebody has decided so");
}

/// A copy of all data directories runs as a separate deployment, and then a node of the original is restored from it.
#[test]
fn a_data_directory_of_a_copy_that_has_run_is_refused() {
    let protocol: Arc<dyn Protocol> = Arc::new(first::shop::protocol());
    for node in ["store.0", "front.0"] {
        let dir = DataDir::new("diverged");
        let [original, copy] = ["original", "copy"].map(|name| dir.0.join(name));
        let deployment = |data| Deployment::local(protocol.as_ref(), &[1, 1]).durable_in(data);
        let start = |data| LocalCluster::start(protocol.clone(), deployment(data)).map(drop);
        start(&original).expect("starts");
        std::process::Command::new("cp").arg("-r").args([&original, &copy]).status().expect("copied");
        start(&copy).expect("a whole copy starts");
        std::fs::remove_dir_all(original.join(node)).expect("lost");
        std::fs::rename(copy.join(node), original.join(node)).expect("restored");
        let error = start(&original).expect_err("it does not start");
        assert!(matches!(error, StartError::Store { error: StoreError::Foreign { .. }, .. }), "{error}");
    }
}

/// The lost volume reappears, and is mounted over the directory that `replace` prepared. Later it goes missing again.
#[test]
fn an_unused_replacement_expires() {
    let dir = DataDir::new("covered");
    let protocol: Arc<dyn Protocol> = Arc::new(second::shop::protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[1, 1, 1]).durable_in(&dir.0);
    let start = || LocalCluster::start(protocol.clone(), deployment.clone()).map(drop);
    let moved = |from: &str, to: &str| std::fs::rename(dir.0.join(from), dir.0.join(to)).expect("moved");
    start().expect("starts");
    moved("store.0", "volume");
    replace(protocol.as_ref(), &deployment, deployment.find_node("store.0").expect("a node"))
        .expect("replaced");
    moved("store.0", "beneath");
    moved("volume", "store.0");
    start().expect("it has all that it had");
    moved("store.0", "volume");
    moved("beneath", "store.0");
    assert!(matches!(start(), Err(StartError::Store { error: StoreError::Gone { .. }, .. })));
}

/// The protocol sees them as one node, which has either all its state or none.
#[test]
fn nodes_that_share_fate_are_replaced_together() {
    let dir = DataDir::new("together");
    let protocol: Arc<dyn Protocol> = Arc::new(parted::halves::protocol());
    let mut deployment = Deployment::local(protocol.as_ref(), &[1]).durable_in(&dir.0);
    deployment.roles[0].partitions = 2;
    let start = || LocalCluster::start(protocol.clone(), deployment.clone()).expect("starts");
    let lost = |cluster: &LocalCluster| {
        ["store.0.0", "store.0.1"].map(|node| rows(cluster, protocol.as_ref(), node, "lost").len())
    };
    assert_eq!(lost(&start()), [0, 0]);
    std::fs::remove_dir_all(dir.0.join("store.0.1")).expect("the disk is lost");
    let position = deployment.find_node("store.0.1").expect("a node");
    assert_eq!(replace(protocol.as_ref(), &deployment, position).expect("replaced"), None);
    assert!(dir.0.join("store.0.0/lost-1").join("node").exists(), "what the other knew is kept");
    assert_eq!(lost(&start()), [1, 1]);
}

#[test]
fn a_version_with_another_routing_starts_once_rows_have_moved() {
    let dir = DataDir::new("rerouted");
    let before: Arc<dyn Protocol> = Arc::new(parted::halves::protocol());
    let after: Arc<dyn Protocol> = Arc::new(rerouted::halves::protocol());
    let deployment = Deployment::local(before.as_ref(), &[1]).with_partitions("store", 2).durable_in(&dir.0);
    let cluster = LocalCluster::start(before, deployment.clone()).expect("starts");
    runtime().block_on(async {
        let client = parted::halves::Client::connect(cluster.deployment()).await.expect("connect");
        for key in 0..20 {
            client.put(key).await.expect("put");
        }
    });
    drop(cluster);
    let start = || LocalCluster::start(after.clone(), deployment.clone()).map(drop);
    let error = start().expect_err("rows would not be found").to_string();
    assert!(error.contains("rescale DEPLOYMENT --partitions store=2"), "{error}");
    anabranch::rescale::rescale(after.as_ref(), &deployment, "store", 2).expect("as the message says");
    start().expect("starts");
}

mod mistaken {
    anabranch::protocol! {
        protocol shop;
        role front;
        role store;
        at store {
            durable table seen(key: bool);
            seen(true) <= start(_);
        }
    }
}

#[test]
fn a_rejected_version_does_not_prevent_a_downgrade() {
    let dir = DataDir::new("rollback");
    let old: Arc<dyn Protocol> = Arc::new(first::shop::protocol());
    let deployment = Deployment::local(old.as_ref(), &[1, 1]).durable_in(&dir.0);
    for key in 0..3 {
        let cluster = LocalCluster::start(old.clone(), deployment.clone()).expect("the first version starts");
        assert_eq!(rows(&cluster, old.as_ref(), "store.0", "seen").len() as u64, key);
        runtime().block_on(async {
            let client = first::shop::Client::connect(cluster.deployment()).await.expect("connect");
            client.put(key, 0).await.expect("put");
        });
        drop(cluster);
        let refused = LocalCluster::start(Arc::new(mistaken::shop::protocol()), deployment.clone());
        assert!(matches!(refused, Err(StartError::Store { .. })));
    }
}

fn copy(from: &std::path::Path, to: &std::path::Path) {
    assert!(
        std::process::Command::new("cp").arg("-a").args([from, to]).status().expect("it starts").success()
    );
}

/// No peer knows better, and the whole `data_dir` is restored.
#[test]
fn only_a_copy_after_a_graceful_stop_starts_by_itself() {
    let protocol: Arc<dyn Protocol> = Arc::new(parted::halves::protocol());
    for is_graceful in [true, false] {
        let dir = DataDir::new("restored");
        let [data, backup] = ["data", "backup"].map(|name| dir.0.join(name));
        let deployment = Deployment::local(protocol.as_ref(), &[1]).durable_in(&data);
        let start = || LocalCluster::start(protocol.clone(), deployment.clone());
        let mut cluster = start().expect("starts");
        _ = if is_graceful { cluster.stop_node(NodeIndex(0)) } else { cluster.crash(NodeIndex(0)) };
        copy(&data, &backup);
        drop(start().expect("the original starts, also after a crash"));
        std::fs::remove_dir_all(&data).and_then(|()| std::fs::rename(&backup, &data)).expect("restored");
        if !is_graceful {
            let error = start().map(drop).expect_err("it may lack writes").to_string();
            assert!(error.contains("anabranch replace") && error.contains("`in-use`"), "{error}");
            let node = deployment.node_dir(deployment.layout().position(NodeIndex(0)).expect("a node"));
            std::fs::remove_file(node.join("in-use")).expect("as the message says");
        }
        start().expect("starts");
    }
}

mod numbered {
    anabranch::protocol! {
        protocol orders;
        role shop;
        request order(card: u64) -> (id: Id) at shop;
        at shop {
            durable table owed(id: Id => card: u64);
            event asked(card, req) <= order(req, card);
            event begin(id: Id, card: u64, req: Req);
            begin(unique(), card, req) <= asked(card, req);
            on begin(id, card, req) { owed(id, card) <=; reply order(req, id) <~; }
        }
    }
}

#[test]
fn ids_differ_after_a_restore_and_in_another_deployment() {
    let dir = DataDir::new("ids");
    let protocol = numbered::orders::protocol();
    let [data, backup, other] = ["data", "backup", "other"].map(|name| dir.0.join(name));
    let order = |data| {
        let deployment = Deployment::local(protocol, &[1]).durable_in(data);
        let cluster = LocalCluster::start(Arc::new(protocol), deployment).expect("starts");
        runtime().block_on(async {
            let client = numbered::orders::Client::connect(cluster.deployment()).await.expect("connect");
            client.order(4111).await.expect("order")
        })
    };
    let first = order(&data);
    copy(&data, &backup);
    let ids = std::collections::BTreeSet::from([first, order(&data), order(&backup), order(&other)]);
    assert_eq!(ids.len(), 4, "{ids:?}");
}
