//! The log over TCP, with nodes in this process. Clients continue while leaders and stores crash.

use anabranch::Bytes;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch_log::groups::{Consumer, log_of, results};
use anabranch_log::{LogError, Logs, log};
use anabranch_test_support::fresh_path;
use std::path::PathBuf;
use std::sync::Arc;

const LEADERS: u32 = 3;

fn cluster(name: &str) -> (LocalCluster, PathBuf) {
    let directory = fresh_path(&format!("log-{name}"));
    let protocol: Arc<dyn Protocol> = Arc::new(log::protocol());
    let deployment = Deployment::local(protocol.as_ref(), &[LEADERS, 3]).durable_in(&directory);
    (LocalCluster::start(protocol, deployment).expect("start"), directory)
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime")
}

fn record(n: u64) -> Vec<Bytes> {
    vec![Bytes::from(format!("record {n}"))]
}

#[test]
fn a_tail_follows_while_each_node_dies_once() {
    let (mut cluster, directory) = cluster("tail");
    runtime().block_on(async {
        let logs = Logs::connect(cluster.deployment()).await.expect("connect");
        let mut writer = logs.writer("events").await.expect("an epoch");
        let mut tail = logs.tail("events", 0);
        let mut n = 0;
        for down in 0..LEADERS {
            // One host runs a leader and a store.
            cluster.crash(NodeIndex(down));
            cluster.crash(NodeIndex(LEADERS + down));
            for _ in 0..5 {
                writer.append(record(n)).await.expect("a majority is there");
                let batch = tail.next().await.expect("stores are there");
                assert_eq!(*batch.records, record(n), "in order, each once");
                n += 1;
            }
            assert_eq!(logs.end("events").await, Ok(writer.next()), "one of the two has told the tail");
            cluster.restart(NodeIndex(down)).expect("restart");
            cluster.restart(NodeIndex(LEADERS + down)).expect("restart");
        }
    });
    cluster.stop();
    let _ = std::fs::remove_dir_all(&directory);
}

#[test]
fn a_later_writer_fences_the_earlier_one() {
    let (cluster, directory) = cluster("fence");
    runtime().block_on(async {
        let logs = Logs::connect(cluster.deployment()).await.expect("connect");
        assert_eq!(logs.append("w", 0, record(0)).await, Ok(0));
        let mut old = logs.writer("w").await.expect("an epoch");
        old.append(record(1)).await.expect("the only writer");
        let mut new = logs.writer("w").await.expect("an epoch");
        assert!(new.epoch() > old.epoch());
        assert!(matches!(old.append(record(2)).await, Err(LogError::Sealed(_))));
        assert!(matches!(logs.append("w", 0, record(2)).await, Err(LogError::Sealed(_))));
        let last = new.append(record(3)).await.expect("the only writer");
        let mut tail = logs.tail("w", 0);
        for n in [0, 1, 3] {
            assert_eq!(*tail.next().await.expect("stores are there").records, record(n));
        }
        // Offsets have no gaps, and trimmed entries are gone.
        assert_eq!(last, 4);
        while logs.trim("w", 3).await.expect("stores are there") < 3 {}
        let batch =
            logs.last("w", new.next()).await.expect("stores are there").expect("the last one is kept");
        assert_eq!((batch.offset, &*batch.records), (4, &record(3)));
        // A store that has not heard of the trim yet still serves the first entry.
        let mut late = logs.tail("w", 0);
        let offset = late.next().await.expect("stores are there").offset;
        assert_eq!((tail.trimmed(), late.trimmed()), (0, offset.min(3)));
    });
    cluster.stop();
    let _ = std::fs::remove_dir_all(&directory);
}

#[test]
fn a_group_goes_on_where_its_last_consumer_was_done() {
    let (cluster, directory) = cluster("group");
    runtime().block_on(async {
        let logs = Logs::connect(cluster.deployment()).await.expect("connect");
        for n in 0..4 {
            logs.append("orders", 0, record(n)).await.expect("append");
        }
        let mut first = Consumer::join(&logs, "orders", "bills").await.expect("join");
        let one = first.next().await.expect("events");
        first.done(&one, vec![Bytes::from("bill 0")]).await.expect("done");
        let two = first.next().await.expect("events");
        assert_eq!(*two.records, record(1));
        // A second consumer joins before the first has finished its batch.
        let mut second = Consumer::join(&logs, "orders", "bills").await.expect("join");
        let again = second.next().await.expect("events");
        assert_eq!(again, two, "taken again, since nobody was done with it");
        second.done(&again, vec![Bytes::from("bill 1")]).await.expect("done");
        assert!(matches!(first.done(&two, vec![Bytes::from("bill 1")]).await, Err(LogError::Sealed(_))));
        // Each result is written once.
        let mut bills = logs.tail(&log_of("orders", "bills"), 0);
        for n in 0..2 {
            let batch = bills.next().await.expect("results");
            assert_eq!(results(&batch), [Bytes::from(format!("bill {n}"))]);
        }
    });
    cluster.stop();
    let _ = std::fs::remove_dir_all(&directory);
}

/// Starts a call, and drops its future.
async fn dropped<T>(call: impl Future<Output = T>) {
    tokio::select! {
        biased;
        _ = call => panic!("it takes a round trip"),
        () = std::future::ready(()) => {}
    }
}

async fn trim(logs: &Logs, log: &str, below: u64) {
    while logs.trim(log, below).await.expect("stores are there") < below {}
    // Reads rotate over the stores, and one may not have the trim yet.
    for _ in 0..6 {
        while logs.read(log, 0, false).await.expect("stores are there").first < below {}
    }
}

#[test]
fn a_batch_in_doubt_is_not_appended_again_after_a_trim() {
    let (cluster, directory) = cluster("doubt");
    runtime().block_on(async {
        let logs = Logs::connect(cluster.deployment()).await.expect("connect");
        let mut writer = logs.writer("w").await.expect("an epoch");
        dropped(writer.append(record(1))).await;
        let there = logs.tail("w", 0).next().await.expect("it was sent");
        trim(&logs, "w", there.offset + 1).await;
        for _ in 0..2 {
            assert!(matches!(writer.append(record(1)).await, Err(LogError::Unknown(_))));
        }
        assert_eq!(writer.append(record(2)).await, Ok(there.offset + 1));
    });
    cluster.stop();
    let _ = std::fs::remove_dir_all(&directory);
}

#[test]
fn a_group_is_done_with_each_batch_once() {
    let (cluster, directory) = cluster("once");
    runtime().block_on(async {
        let logs = Logs::connect(cluster.deployment()).await.expect("connect");
        for n in 0..3 {
            logs.append("t", 0, record(n)).await.expect("append");
        }
        assert!(Consumer::join(&logs, "t", "g/h").await.is_err(), "that is the log of `h` on `t/g`");
        let mut consumer = Consumer::join(&logs, "t", "g").await.expect("join");
        let (one, two) = (consumer.next().await.expect("events"), consumer.next().await.expect("events"));
        dropped(consumer.done(&one, record(10))).await;
        let mut last = 0;
        for (events, n) in [(&one, 11), (&two, 20), (&two, 21), (&one, 12)] {
            last = consumer.done(events, record(n)).await.expect("done");
        }
        let mut written = logs.tail("t/g", 0);
        assert_eq!(results(&written.next().await.expect("results")), record(10));
        let second = written.next().await.expect("results");
        assert_eq!((results(&second), second.offset), (&record(20)[..], last));

        let mut next = Consumer::join(&logs, "t", "g").await.expect("join");
        assert_eq!(next.done(&two, record(22)).await, Ok(last));

        trim(&logs, "t/g", last + 1).await;
        assert!(Consumer::join(&logs, "t", "g").await.is_err(), "it would take all again");
        let mut consumer = Consumer::join_at(&logs, "t", "g", 2).await.expect("join");
        assert_eq!(*consumer.next().await.expect("events").records, record(2));

        trim(&logs, "t", two.offset).await;
        let mut late = Consumer::join(&logs, "t", "late").await.expect("join");
        let error = late.next().await.expect_err("it would miss events").to_string();
        assert!(error.contains("were trimmed before this group consumed them"), "{error}");
        let mut late = Consumer::join_at(&logs, "t", "late", 0).await.expect("join");
        assert_eq!(*late.next().await.expect("events").records, record(1));
    });
    cluster.stop();
    let _ = std::fs::remove_dir_all(&directory);
}
