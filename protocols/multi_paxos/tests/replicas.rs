//! Roles with `replicas`, over TCP and with nodes in this process.

use crate::counter::runtime;
use anabranch::Bytes;
use anabranch::calls::{Function, equip};
use anabranch::client::{CallError, Client};
use anabranch::control::Control;
use anabranch::core::machine::Machine;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch::replace::replace_replica;
use anabranch_test_support::TempDir;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

// Each number passes a timer, a call, a message and a state machine, and becomes a durable event.
anabranch::protocol! {
    protocol tally;
    use crate::replicas::Sum;
    role front;
    role back;
    request add(n: u64) -> () at front;
    request total() -> (sum: u64, slots: u64) at back;
    call double(n: u64) -> (twice: u64) at front;
    message count(req: Req, twice: u64) to back;
    at front {
        durable table open(n: u64 => req: Req);
        open(n, req) <= add(req, n);
        timer pause(n: u64) after 1ms while open(n, _);
        double(n) <~ pause(n);
        on double.done(n, twice), open(n, req) {
            count(req, twice) @ b <~ back(b);
            open(n, _) <-;
        }
        on double.failed(..) {}
    }
    at back {
        durable table counted(twice: u64);
        durable event noted(twice: u64);
        durable machine log(slot: u64, command: u64) -> (done: u64) = Sum;
        on count(req, twice), old log.next(slot) {
            counted(twice) <=;
            noted(twice) <=;
            log(slot, twice) <=;
            reply add(req) <~;
        }
        view sum(=> sum(twice)) <= counted(twice);
        reply total(req, sum[].unwrap_or(0), slots) <~ total(req), log.next(slots);
    }
}

#[derive(Clone, Debug, Default)]
pub struct Sum(u64);

impl Machine for Sum {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, _slot: u64, command: &u64) -> u64 {
        self.0 += command;
        self.0
    }
    fn save(&self) -> Bytes {
        self.0.to_le_bytes().to_vec().into()
    }
    fn load(image: &[u8]) -> Option<Sum> {
        Some(Sum(u64::from_le_bytes(image.try_into().ok()?)))
    }
}

mod first {
    anabranch::protocol! {
        protocol shop;
        role store;
        request put(key: u64) -> () at store;
        request size() -> (rows: u64) at store;
        at store {
            durable table entries(key: u64 => n: u64);
            entries(key, 1) <+ put(_, key);
            reply put(req) <~ put(req, _);
            view rows(=> sum(n)) <= entries(_, n);
            reply size(req, rows[].unwrap_or(0)) <~ size(req);
        }
    }
}

mod second {
    anabranch::protocol! {
        protocol shop;
        role store;
        request put(key: u64) -> () at store;
        request size() -> (rows: u64) at store;
        at store {
            durable table entries(key: u64 => extra: u64 = 1000, n: u64);
            entries(key, 0, 1) <+ put(_, key);
            reply put(req) <~ put(req, _);
            view rows(=> sum(n + extra)) <= entries(_, extra, n);
            reply size(req, rows[].unwrap_or(0)) <~ size(req);
        }
    }
}

const STORE: NodeIndex = NodeIndex(0);

pub fn replicated(protocol: &dyn Protocol, data: &TempDir) -> Deployment {
    anabranch_multi_paxos::replicas::provide();
    let mut deployment = Deployment::local(protocol, &vec![1; protocol.roles.len()]).durable_in(data);
    deployment.limits.snapshot_bytes = 4096;
    protocol.roles.iter().fold(deployment, |deployment, role| deployment.with_replicas(role, 3))
}

pub async fn until<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    for _ in 0..3000 {
        if let Some(found) = found() {
            return found;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("waited in vain for {what}");
}

/// The primary, once all its members are live.
async fn healthy(protocol: &dyn Protocol, cluster: &LocalCluster, node: NodeIndex) -> NodeIndex {
    let primary = || {
        let primary = cluster.primary(node)?;
        let status = Control::connect(protocol, cluster.deployment(), primary).ok()?.stats().ok()?.replica?;
        (status.live == status.voting).then_some(primary)
    };
    until("a healthy group", primary).await
}

/// Repeats a request until it gets a response.
async fn call(client: &Client, name: &str, args: &[Value]) -> Value {
    for _ in 0..20 {
        match client.call(name, args).await {
            Ok(reply) => return reply,
            Err(error) => assert!(matches!(error, CallError::Unknown(_)), "{error}"),
        }
    }
    panic!("`{name}` gets no response");
}

fn number(n: u64) -> Value {
    Value::Int(n.into())
}

#[test]
fn timers_calls_messages_events_and_state_machines_fail_over() {
    let double = Function::new("double", |_, n: u64| async move { Ok::<u64, String>(2 * n) });
    let (protocol, data) =
        (Arc::new(equip(tally::protocol(), [double])) as Arc<dyn Protocol>, TempDir::new("tally"));
    let deployment = Deployment { events_dir: Some(data.join("events")), ..replicated(&*protocol, &data) };
    let mut cluster = LocalCluster::start(protocol.clone(), deployment).expect("start");
    let primaries = [0, 1].map(|node| cluster.primary(NodeIndex(node)).and_then(NodeIndex::slot));
    assert!(primaries.iter().all(Option::is_some), "{primaries:?}");
    runtime().block_on(async {
        let client = Client::connect(&*protocol, cluster.deployment()).await.expect("connect");
        let client = client.with_timeout(Duration::from_secs(3));
        for (round, node) in (0..).zip([1, 0, 1].map(NodeIndex)) {
            let primary = healthy(&*protocol, &cluster, node).await;
            // The first primary loses its event file, so it must exit before its group forgets any event.
            let file = data.join("events").join(cluster.deployment().node_name(primary) + ".events");
            if round == 0 {
                std::fs::remove_file(file).expect("its event file");
            }
            for n in 20 * round..20 * round + 20 {
                call(&client, "add", &[number(n)]).await;
            }
            until("the primary's exit", || (round > 0 || cluster.ended(primary)).then_some(())).await;
            cluster.crash(primary);
            let Value::Tuple(total) = call(&client, "total", &[]).await else { panic!("a reply is a tuple") };
            assert_eq!(total[0], number((0..20 * round + 20).map(|n| 2 * n).sum()));
            assert!(total[1] >= number(20 * round + 20), "{total:?}");
            cluster.restart(primary).expect("restart");
        }
    });
    let files = std::fs::read_dir(data.join("events")).expect("the events").flatten();
    let text: String = files.map(|file| std::fs::read_to_string(file.path()).expect("readable")).collect();
    assert_eq!(BTreeSet::from_iter(text.lines()).len(), 60);
}

#[test]
fn a_graceful_stop_fails_no_request_and_lost_disks_are_replaced() {
    let (protocol, data) = (Arc::new(first::shop::protocol()) as Arc<dyn Protocol>, TempDir::new("handover"));
    let mut cluster = LocalCluster::start(protocol.clone(), replicated(&*protocol, &data)).expect("start");
    let (deployment, mut rows) = (cluster.deployment().clone(), 0);
    let client = runtime();
    let connected = client.block_on(Client::connect(&*protocol, &deployment)).expect("connect");
    // In the end, no replica has the disk with which the group was founded.
    for replica in deployment.replicas_of(STORE) {
        let primary = client.block_on(healthy(&*protocol, &cluster, STORE));
        let mut control = Control::connect(&*protocol, &deployment, primary).expect("connect");
        let least = control.stats().expect("statistics").replica.expect("a replica").next_incarnation;
        if replica != primary {
            control.hand_over(replica.slot()).expect("asked");
            client.block_on(until("the handover", || cluster.primary(STORE).filter(|now| *now != primary)));
        }
        let stop = std::thread::spawn(move || (cluster.stop_node(replica), cluster).1);
        while !stop.is_finished() || rows % 50 > 0 {
            client.block_on(connected.call("put", &[number(rows)])).expect("a response");
            rows += 1;
        }
        cluster = stop.join().expect("it stops");
        std::fs::remove_dir_all(deployment.node_dir(replica)).expect("its data directory");
        assert!(cluster.restart(replica).is_err_and(|error| error.to_string().contains("replace")));
        cluster.crash(replica);
        replace_replica(&deployment, replica, least).expect("replace");
        cluster.restart(replica).expect("restart");
    }
    client.block_on(healthy(&*protocol, &cluster, STORE));
    drop(cluster);
    let _cluster = LocalCluster::start(protocol, deployment).expect("start");
    assert_eq!(client.block_on(call(&connected, "size", &[])), Value::tuple([number(rows)]));
}

#[test]
fn a_rolling_upgrade_adds_a_column() {
    let (old, new, data) = (first::shop::protocol(), second::shop::protocol(), TempDir::new("upgrade"));
    let mut cluster = LocalCluster::start(Arc::new(old), replicated(old, &data)).expect("start");
    let deployment =
        Deployment { compatible: vec![old.fingerprint, new.fingerprint], ..cluster.deployment().clone() };
    runtime().block_on(async {
        let (client, mut rows) = (Client::connect(old, &deployment).await.expect("connect"), 0);
        let mut put = async || {
            for key in rows..rows + 200 {
                call(&client, "put", &[number(key)]).await;
            }
            rows += 200;
        };
        put().await;
        cluster.upgrade(Arc::new(new));
        let mut sizes = Vec::new();
        for replica in deployment.replicas_of(STORE) {
            cluster.stop_node(replica);
            cluster.restart(replica).expect("restart");
            cluster.wait_ready(Duration::from_secs(30)).expect("ready");
            put().await;
            sizes.push(call(&client, "size", &[]).await);
        }
        // One upgraded replica is no majority, so it must not have become the primary.
        assert_eq!(sizes[0], Value::tuple([number(400)]));
        let rows_with_default = [400, 600].map(|old| Value::tuple([number(800 + 1000 * old)]));
        assert!(rows_with_default.contains(&sizes[2]), "{sizes:?}");
    });
}
