//! A new version of a program keeps the stored rows, or refuses to start.

use anabranch::client::Client;
use anabranch::core::code;
use anabranch::core::machine::Machine;
use anabranch::core::node::{Protocol, Setup};
use anabranch::core::value::Value;
use anabranch::core::wal::{self, Catalog, Identity, Log, LogOptions};
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch::rescale::{rescale, rescale_roles};
use anabranch::{Bytes, Data, preflight};
use anabranch_test_support::TempDir;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

// Versions of the protocol `shop`, whose `put` stores a number under a key, and whose `get` returns it or 0.

mod first {
    anabranch::protocol! {
        protocol shop;
        role store, partitioned;
        request put(key: u64, n: u64) -> () at store routed by key;
        request get(key: u64) -> (n: u64) at store routed by key;
        at store {
            durable table entries(key: u64 => n: u64, twice: u64) routed by key;
            entries(key, max(n), max(n * 2)) <+ put(_, key, n), if n < 1000;
            reply get(req, entries[key].map_or(0, |row| row.0)) <~ get(req, key);
            reply put(req) <~ put(req, ..);
        }
    }
}

mod other_table {
    anabranch::protocol! {
        protocol shop;
        role store, partitioned;
        request put(key: u64, n: u64) -> () at store routed by key;
        request get(key: u64) -> (n: u64) at store routed by key;
        at store {
            durable table orders(key: u64 => n: u64) routed by key;
            orders(key, max(n)) <+ put(_, key, n);
            reply get(req, orders[key].unwrap_or(0)) <~ get(req, key);
            reply put(req) <~ put(req, ..);
        }
    }
}

mod fewer_columns {
    anabranch::protocol! {
        protocol shop;
        role store, partitioned;
        request put(key: u64, n: u64) -> () at store routed by key;
        request get(key: u64) -> (n: u64) at store routed by key;
        at store {
            durable table entries(key: u64 => n: u64) routed by key;
            entries(key, max(n)) <+ put(_, key, n);
            reply get(req, entries[key].unwrap_or(0)) <~ get(req, key);
            reply put(req) <~ put(req, ..);
        }
    }
}

mod migrated {
    anabranch::protocol! {
        protocol shop;
        role store, partitioned;
        request put(key: u64, n: u64) -> () at store routed by key;
        request get(key: u64) -> (n: u64) at store routed by key;
        at store {
            rename entries to orders;
            rename orders.n to amount;
            drop orders.twice;
            durable table orders(key: u64 => amount: u64) routed by key;
            orders(key, max(n)) <+ put(_, key, n);
            reply get(req, orders[key].unwrap_or(0)) <~ get(req, key);
            reply put(req) <~ put(req, ..);
        }
    }
}

mod dropped {
    anabranch::protocol! {
        protocol shop;
        role store, partitioned;
        request put(key: u64, n: u64) -> () at store routed by key;
        request get(key: u64) -> (n: u64) at store routed by key;
        at store {
            drop entries;
            reply get(req, 0) <~ get(req, _);
            reply put(req) <~ put(req, ..);
        }
    }
}

mod graph {
    anabranch::protocol! {
        protocol shop;
        role store, partitioned;
        request put(key: u64, n: u64) -> () at store routed by key;
        request get(key: u64) -> (n: u64) at store routed by key;
        at store {
            durable table edge(from: u64, to: u64) routed to partition;
            view path(from: u64, to: u64);
            path(from, to) <= edge(from, to);
            path(from, to) <= path(from, via), edge(via, to);
            edge(key, n) <= put(_, key, n);
            edge(key, to) <- get(_, key), edge(key, to);
            reply get(req, count(to)) <~ get(req, key), path(key, to);
            reply put(req) <~ put(req, ..);
        }
    }
}

mod growing_graph {
    anabranch::protocol! {
        protocol shop;
        role store, partitioned;
        request put(key: u64, n: u64) -> () at store routed by key;
        request get(key: u64) -> (n: u64) at store routed by key;
        at store {
            durable table edge(from: u64, to: u64) routed to partition;
            view path(from: u64, to: u64);
            path(from, to) <= edge(from, to);
            path(from, to) <= path(from, via), edge(via, to);
            edge(key, n) <= put(_, key, n);
            reply get(req, count(to)) <~ get(req, key), path(key, to);
            reply put(req) <~ put(req, ..);
        }
    }
}

const KEYS: u64 = 20;

fn deployment(protocol: &dyn Protocol, partitions: u32, dir: &Path) -> Deployment {
    Deployment::local(protocol, &[1]).with_partitions("store", partitions).durable_in(dir)
}

/// Starts the nodes, calls `request` with each key and `more`, and returns the responses, or why a node did not start.
fn each_key(
    protocol: &'static dyn Protocol,
    deployment: &Deployment,
    request: &str,
    more: impl Fn(u64) -> Option<u64>,
) -> Result<Vec<Value>, String> {
    let cluster =
        LocalCluster::start(Arc::new(protocol), deployment.clone()).map_err(|error| error.to_string())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (client, mut responses) =
            (Client::connect(protocol, cluster.deployment()).await.unwrap(), Vec::new());
        for key in 0..KEYS {
            let args = Vec::from_iter([key].into_iter().chain(more(key)).map(|n| Value::Int(n.into())));
            responses.extend_from_slice(client.call(request, &args).await.unwrap().columns());
        }
        Ok(responses)
    })
}

fn fill(protocol: &'static dyn Protocol, deployment: &Deployment) {
    each_key(protocol, deployment, "put", |key| Some(key + 1)).unwrap();
}

/// The number of keys that have the value which [`fill`] gave them.
fn found(protocol: &'static dyn Protocol, deployment: &Deployment) -> Result<u64, String> {
    let responses = each_key(protocol, deployment, "get", |_| None)?;
    Ok((1..).zip(responses).filter(|(n, response)| *response == Value::Int(*n)).count() as u64)
}

#[track_caller]
fn assert_refused(protocol: &'static dyn Protocol, deployment: &Deployment, words: &str) {
    let problems = preflight(protocol, deployment);
    assert!(problems.iter().any(|(_, error)| error.to_string().contains(words)), "{problems:?}");
    let error = found(protocol, deployment).unwrap_err();
    assert!(error.contains(words), "{error}");
}

#[test]
fn rows_are_not_dropped_unasked() {
    let (dir, old) = (TempDir::new("upgrades-unasked"), first::shop::protocol());
    let deployment = deployment(old, 2, &dir);
    fill(old, &deployment);
    for (new, words) in [
        (other_table::shop::protocol(), "`drop entries;`"),
        (fewer_columns::shop::protocol(), "`drop entries.twice;`"),
    ] {
        assert_refused(new, &deployment, words);
        let error = rescale(new, &deployment, "store", 3).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
        assert_eq!(found(old, &deployment), Ok(KEYS));
    }
}

#[test]
fn an_empty_table_needs_no_migration() {
    let (dir, old) = (TempDir::new("upgrades-empty"), first::shop::protocol());
    let deployment = deployment(old, 1, &dir);
    assert_eq!(found(old, &deployment), Ok(0));
    assert_eq!(found(other_table::shop::protocol(), &deployment), Ok(0));
}

#[test]
fn renamed_tables_and_columns_keep_their_rows() {
    let (old, new) = (first::shop::protocol(), migrated::shop::protocol());
    for partitions in [2, 3] {
        let dir = TempDir::new("upgrades-renamed");
        let before = deployment(old, 2, &dir);
        fill(old, &before);
        assert!(preflight(new, &before).is_empty());
        if partitions != 2 {
            rescale(new, &before, "store", partitions).unwrap();
        }
        // The first start translates the WAL, and the second reads what that one wrote.
        for _ in 0..2 {
            assert_eq!(found(new, &deployment(new, partitions, &dir)), Ok(KEYS));
        }
    }
}

#[test]
fn a_table_is_dropped_on_purpose() {
    let (dir, old) = (TempDir::new("upgrades-dropped"), first::shop::protocol());
    let deployment = deployment(old, 1, &dir);
    fill(old, &deployment);
    assert_eq!(found(dropped::shop::protocol(), &deployment), Ok(0));
}

#[test]
fn a_recursive_view_does_not_keep_the_results_of_deleted_rows() {
    let (dir, old) = (TempDir::new("upgrades-recursive"), graph::shop::protocol());
    let deployment = deployment(old, 1, &dir);
    fill(old, &deployment);
    found(old, &deployment).unwrap();
    assert_refused(growing_graph::shop::protocol(), &deployment, "keep a rule that can delete from it");
}

/// Each stands for an edit of a Rust function, which leaves the fingerprint as it is.
static ROUTE_IS_EDITED: AtomicBool = AtomicBool::new(false);
static KEY_IS_EDITED: AtomicBool = AtomicBool::new(false);

fn tenant(key: u64) -> u64 {
    key + u64::from(ROUTE_IS_EDITED.load(SeqCst))
}

mod by_function {
    anabranch::protocol! {
        protocol shop;
        use crate::upgrades::tenant;
        role store, partitioned;
        request put(key: u64, n: u64) -> () at store routed by tenant(key);
        request get(key: u64) -> (n: u64) at store routed by tenant(key);
        at store {
            durable table entries(key: u64 => n: u64) routed by tenant(key);
            entries(key, max(n)) <+ put(_, key, n);
            reply put(req) <~ put(req, ..);
            reply get(req, entries[key].unwrap_or(0)) <~ get(req, key);
        }
    }
}

#[test]
fn an_edited_routing_function_is_refused_until_rows_have_moved() {
    let (dir, protocol) = (TempDir::new("upgrades-function"), by_function::shop::protocol());
    let deployment = deployment(protocol, 4, &dir);
    fill(protocol, &deployment);
    ROUTE_IS_EDITED.store(true, SeqCst);
    assert_refused(protocol, &deployment, "--partitions store=4");
    rescale(protocol, &deployment, "store", 4).unwrap();
    assert_eq!(found(protocol, &deployment), Ok(KEYS));
}

/// Stores a number under a key, or reads it. With `RETAINS`, it can remove the keys of other shards.
#[derive(Clone, Default)]
pub struct Numbers<const RETAINS: bool>(BTreeMap<u64, u64>);

fn key_of<const RETAINS: bool>(key: u64) -> Bytes {
    (key + u64::from(!RETAINS && KEY_IS_EDITED.load(SeqCst))).to_string().into()
}

macro_rules! numbers {
    ($version:ident, $retains:literal, $($retain:item)?) => {
        impl Machine for Numbers<$retains> {
            type Command = (u64, Option<u64>);
            type Output = u64;
            fn apply(&mut self, _: u64, &(key, new): &Self::Command) -> u64 {
                new.and_then(|new| self.0.insert(key, new)).or(self.0.get(&key).copied()).unwrap_or(0)
            }
            fn key(command: &Self::Command) -> Option<Bytes> {
                Some(key_of::<$retains>(command.0))
            }
            fn save(&self) -> Bytes {
                let mut image = Vec::new();
                Vec::from_iter(self.0.clone()).encode(&mut image);
                image.into()
            }
            fn load(image: &[u8]) -> Option<Self> {
                Vec::decode_all(image).ok().map(|rows: Vec<(u64, u64)>| Numbers(rows.into_iter().collect()))
            }
            $($retain)?
        }

        mod $version {
            pub type Store = super::Numbers<$retains>;

            anabranch::protocol! {
                protocol shop;
                use crate::upgrades::$version::Store;
                sharded;
                role store;
                request submit(command: (u64, Option<u64>)) -> (n: u64) at store
                    routed by anabranch::core::machine::key::<Store>(&command);
                at store {
                    durable machine kv(slot: u64, command: (u64, Option<u64>)) -> (done: u64) = Store;
                    event turn(choose(req)) <= submit(req, _);
                    kv(slot, command) <= turn(req), submit(req, command), old kv.next(slot);
                    reply submit(req, n) <~ turn(req), kv.done(_, n);
                }
            }
        }
    };
}

numbers!(whole, false,);
numbers!(
    pruned,
    true,
    fn retain(&mut self, owns: impl Fn(&[u8]) -> bool) {
        self.0.retain(|key, _| owns(&key_of::<true>(*key)));
    }
);

/// Sets each key to its successor. Returns the number of keys that already had that value.
fn submit_all(protocol: &'static dyn Protocol, deployment: &Deployment) -> Result<usize, String> {
    let cluster =
        LocalCluster::start(Arc::new(protocol), deployment.clone()).map_err(|error| error.to_string())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (client, mut found) = (Client::connect(protocol, cluster.deployment()).await.unwrap(), 0);
        for key in 0..KEYS {
            let call =
                async |new: Option<u64>| client.call("submit", &[(key, new).to_value()]).await.unwrap();
            found += usize::from(call(None).await.columns() == [(key + 1).to_value()]);
            call(Some(key + 1)).await;
        }
        Ok(found)
    })
}

#[test]
fn a_state_machine_is_cloned_whole_only_if_asked_and_its_keys_must_not_change() {
    let (dir, protocol) = (TempDir::new("upgrades-whole"), whole::shop::protocol());
    let (two, four) = (deployment(protocol, 2, &dir), deployment(protocol, 4, &dir));
    assert_eq!(submit_all(protocol, &two), Ok(0));
    let error = rescale(protocol, &two, "store", 4).unwrap_err().to_string();
    assert!(
        error.contains("implement `Machine::retain`") && error.contains("--keep-foreign-rows"),
        "{error}"
    );
    rescale_roles(protocol, &two, &[("store", 4)], true).unwrap();

    KEY_IS_EDITED.store(true, SeqCst);
    assert!(!preflight(protocol, &four).is_empty());
    assert!(submit_all(protocol, &four).unwrap_err().contains("`Machine::key` has changed"));
    KEY_IS_EDITED.store(false, SeqCst);
    assert_eq!(submit_all(protocol, &four), Ok(KEYS as usize));
}

#[test]
fn the_clones_of_a_state_machine_keep_only_their_own_keys() {
    let (dir, protocol) = (TempDir::new("upgrades-pruned"), pruned::shop::protocol());
    let (one, four) = (deployment(protocol, 1, &dir), deployment(protocol, 4, &dir));
    assert_eq!(submit_all(protocol, &one), Ok(0));
    rescale(protocol, &one, "store", 4).unwrap();
    let stored = |partition| {
        let position = four.find_node(&format!("store.0.{partition}")).unwrap();
        let (mut disk, mut node) = (
            anabranch::wal::FsDisk::open(&four.node_dir(position)).unwrap(),
            protocol.node(Setup::first(four.layout(), position)),
        );
        let identity = wal::owner(&mut disk).unwrap();
        let recovered = wal::read(&mut disk, &identity).unwrap();
        recovered.rebuild(protocol, 0, &mut *node).unwrap();
        let mut length = 0;
        node.snapshot(&mut |piece| length += piece.len());
        length
    };
    // A key and its number take a byte each.
    let bytes: usize = (0..4).map(stored).sum();
    assert!(bytes < 2 * 2 * KEYS as usize, "{bytes}");
    assert_eq!(submit_all(protocol, &four), Ok(KEYS as usize));
}

#[test]
fn a_large_table_is_merged_from_segments_that_another_version_wrote() {
    let (dir, old, new) =
        (TempDir::new("upgrades-large"), first::shop::protocol(), migrated::shop::protocol());
    let deployment = deployment(old, 1, &dir);
    fill(old, &deployment);
    let position = deployment.find_node("store.0").unwrap();
    let disk = || anabranch::wal::FsDisk::open(&deployment.node_dir(position)).unwrap();
    let identity = Identity { catalog: Catalog::of(old, 0).encode(), ..wal::owner(&mut disk()).unwrap() };

    let options = LogOptions { segment_bytes: 1 << 20, reserve_bytes: 0 };
    let (mut log, tag) = (Log::open(disk(), &identity, options).unwrap().1, old.logged[0].tag.into());
    let mut rows = BTreeMap::from_iter((0..KEYS).map(|key| (key, key + 1)));
    for round in 0..30 {
        let (mut batch, mut changes, mut record) = (log.batch(), Vec::new(), Vec::new());
        for step in round * 10_000..(round + 1) * 10_000 {
            let key = KEYS + step * 7919 % 200_003;
            if step % 5 == 0 {
                code::log(&mut changes, tag, code::DELETE);
                key.encode(&mut changes);
                rows.remove(&key);
            } else {
                code::log(&mut changes, tag, code::PUT);
                (key, step, 0u64).encode(&mut changes);
                rows.insert(key, step);
            }
        }
        wal::push_tick(&mut record, &mut changes);
        batch.push(1000 + round, &mut record, log.durable());
        log.commit(&batch).unwrap();
    }
    log.close().unwrap();
    assert!(!wal::read(&mut disk(), &identity).unwrap().segments.is_empty(), "long segments stay on disk");

    // The migration makes a snapshot due.
    while wal::read(&mut disk(), &identity).unwrap().snapshot.is_none() {
        assert_eq!(found(new, &deployment), Ok(KEYS));
    }
    let mut node = new.node(Setup::first(deployment.layout(), position));
    let changes = wal::read(&mut disk(), &identity).unwrap().rebuild(new, 0, &mut *node);
    assert_eq!(changes, Ok(Vec::new()), "nothing of the other version is left");
    let expected = rows.into_iter().map(|row| row.to_value());
    assert!(node.rows("orders").unwrap().into_iter().eq(expected));
}

mod dependent {
    anabranch::protocol! {
        protocol shop;
        role store;
        request put(key: u64, n: u64) -> () at store;
        request get(key: u64) -> (n: u64) at store;
        at store {
            durable table keys(key: u64);
            durable table numbers(key: u64 => n: u64);
            view lacking(key) <= keys(key), !numbers(key, _);
            view both(key: u64 => n: u64);
            both(key, n) <= keys(key), numbers(key, n);
            // This panics if `lacking` ever has a row.
            both(key, numbers[key].unwrap()) <= lacking(key);
            keys(key) <+ put(_, key, _);
            numbers(key, max(n)) <+ put(_, key, n);
            reply get(req, both[key].unwrap_or(0)) <~ get(req, key);
            reply put(req) <~ put(req, ..);
        }
    }
}

#[test]
fn a_negation_is_not_evaluated_on_half_a_snapshot() {
    let protocol = dependent::shop::protocol();
    let deployment = Deployment::local(protocol, &[1]);
    let mut node = protocol.node(Setup::first(deployment.layout(), deployment.find_node("store.0").unwrap()));
    let upgrade = wal::Upgrade::new(&Catalog::of(protocol, 0).encode(), protocol, 0, &*node).unwrap();
    let mut loader = wal::Loader::new(Arc::new(upgrade));
    for (table, columns) in [("keys", &[1u64][..]), ("numbers", &[1, 7])] {
        let (relation, mut entry) = (protocol.logged.iter().find(|it| it.name == table).unwrap(), Vec::new());
        code::log(&mut entry, relation.tag.into(), code::PUT);
        columns.iter().for_each(|column| column.encode(&mut entry));
        assert_eq!(loader.load(&entry, &mut *node), Ok(entry.len()));
    }
    loader.finish(&mut *node).unwrap();
    assert_eq!(node.rows("both"), Some(vec![(1u64, 7u64).to_value()]));
}
