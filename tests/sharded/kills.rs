//! Random nodes are killed under load. `KILLS=100` runs the long campaign.

use super::{Cluster, LOG, PAXOS, READY, paxos, runtime};
use anabranch::Bytes;
use anabranch::client::{CallError, Client};
use anabranch::core::value::Value;
use anabranch_log::Logs;
use anabranch_verifier::check::{Verdict, linear};
use anabranch_verifier::history::Recorder;
use anabranch_verifier::random::Rng;
use anabranch_verifier::sim::kv::{Store, commands_and_reads};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::{JoinSet, LocalSet};
use tokio::time::sleep;

const CLIENTS: usize = 6;

/// Each client repeats `step` while nodes are killed. Three are down at a time, so a shard may lose its majority.
async fn under_kills(cluster: &mut Cluster, step: impl AsyncFn(usize, &mut Rng) + 'static) {
    let (step, is_over, mut clients) = (Rc::new(step), Rc::new(Cell::new(false)), JoinSet::new());
    for client in 0..CLIENTS {
        let (step, is_over) = (step.clone(), is_over.clone());
        clients.spawn_local(async move {
            let mut rng = Rng::new(client as u64);
            while !is_over.get() {
                step(client, &mut rng).await;
                sleep(Duration::from_millis(5)).await;
            }
        });
    }
    let (mut rng, mut down) = (Rng::new(7), VecDeque::new());
    for _ in 0..std::env::var("KILLS").map_or(12, |kills| kills.parse().unwrap()) {
        sleep(Duration::from_millis(400)).await;
        let node = cluster.running.keys().nth(rng.below(cluster.running.len())).unwrap().clone();
        cluster.kill(&node);
        down.push_back(node);
        if down.len() > 3 {
            cluster.start(&down.pop_front().unwrap());
        }
    }
    down.iter().for_each(|node| cluster.start(node));
    is_over.set(true);
    clients.join_all().await;
    cluster.dir.run(READY);
}

#[test]
fn multi_paxos_is_linearizable() {
    let mut cluster = Cluster::new(6, "multi_paxos_sharded", PAXOS, "").started();
    let history = Rc::new(RefCell::new(Recorder::new(CLIENTS)));
    let (began, count) = (Instant::now(), Cell::new(0));
    LocalSet::new().block_on(&runtime(), async {
        let client =
            Client::connect(paxos::protocol(), &cluster.deployment(paxos::protocol())).await.unwrap();
        let (client, history) = (client.with_timeout(Duration::from_secs(60)), history.clone());
        let call = Rc::new(async move |number: usize, request: &str, args: &[Value]| {
            let now = || began.elapsed().as_micros() as u64;
            history.borrow_mut().invoke(number, now(), "submit", args[0].clone());
            let (result, mut history) = (client.call(request, args).await, history.borrow_mut());
            match &result {
                Ok(Value::Tuple(reply)) => history.ok(number, now(), reply[0].clone()),
                Err(CallError::NotSent(why)) => history.fail(number, now(), why),
                other => history.info(number, now(), &format!("{other:?}")),
            }
            result.is_ok()
        });
        let (calls, commands) = (call.clone(), commands_and_reads());
        let step = async move |number, rng: &mut Rng| {
            let (request, args) = commands(rng, count.replace(count.get() + 1));
            calls(number, &request, &args).await;
        };
        under_kills(&mut cluster, step).await;
        // The last reads show whether an acknowledged write was lost.
        for key in ["a", "b", "c", "d"] {
            let get = Value::Variant(0, "Get".into(), [Value::Bytes(key.into())].into());
            assert!(call(0, "submit", &[get]).await);
        }
    });
    let history = history.borrow().history().clone();
    println!("{} events", history.events.len());
    assert!(history.events.len() > 100);
    let verdict = linear::check(&Store, &history);
    assert!(matches!(verdict, Verdict::Ok), "{verdict}");
}

#[test]
fn the_log_keeps_acknowledged_records_in_order() {
    let mut cluster = Cluster::new(7, "log_sharded", LOG, "").started();
    // For each log and offset: the record, and the times at which its append started and returned.
    let appended = Rc::new(RefCell::new(BTreeMap::new()));
    LocalSet::new().block_on(&runtime(), async {
        let logs =
            Logs::connect(&anabranch_log::load_running(&cluster.dir.path("d.toml")).unwrap()).await.unwrap();
        let (names, writers, noted, count) =
            (super::log_names(), logs.clone(), appended.clone(), Cell::new(0));
        let step = async move |_, rng: &mut Rng| {
            let (log, began) = (&names[rng.below(2)], Instant::now());
            let record = Bytes::from(count.replace(count.get() + 1).to_string());
            if let Ok(offset) = writers.append(log, 0, vec![record.clone()]).await {
                let other = noted.borrow_mut().insert((log.clone(), offset), (record, began, Instant::now()));
                assert!(other.is_none(), "two appends got offset {offset} of {log}");
            }
        };
        under_kills(&mut cluster, step).await;

        for log in super::log_names() {
            let (_, end) = logs.seal(&log).await.unwrap();
            let (mut next, mut stored) = (0, BTreeMap::new());
            while next < end {
                let page = logs.read(&log, next, true).await.unwrap();
                stored.extend(page.batches.into_iter().map(|batch| (batch.offset, batch.records)));
                next = page.next;
            }
            let appended = appended.borrow();
            let (mut latest_start, mut count) = (None, 0);
            for ((_, offset), (record, began, returned)) in appended.iter().filter(|(at, _)| at.0 == log) {
                assert_eq!(
                    stored.get(offset).map(|records| &records[..]),
                    Some(std::slice::from_ref(record))
                );
                assert!(latest_start <= Some(*returned), "offset {offset} of {log} is after a later append");
                (latest_start, count) = (latest_start.max(Some(*began)), count + 1);
            }
            println!("{log}: {count} appends");
            assert!(count > 10);
        }
    });
}
