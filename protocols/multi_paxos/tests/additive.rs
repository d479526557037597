//! A rolling upgrade under load that appends a request, a message and an enum variant.

use crate::counter::runtime;
use crate::replicas::{replicated, until};
use anabranch::Data;
use anabranch::client::{CallError, Client};
use anabranch::control::Control;
use anabranch::core::node::NodeIndex;
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch_test_support::TempDir;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

// The additions shift the tags of the messages that implement `logged`, and those of all durable tables.
mod first {
    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, anabranch::Data)]
    pub enum Op {
        Put(u64),
        Touch,
    }

    anabranch::protocol! {
        protocol shop;
        use crate::additive::first::Op;
        role front;
        role back;
        request run(op: Op) -> () at front;
        message job(req: Req, op: Op) to back logged;
        at front {
            job(req, op) @ b <~ run(req, op), back(b);
        }
        at back {
            durable table done(op: Op);
            done(op) <= job(_, op);
            reply run(req) <~ job(req, _);
        }
    }
}

mod second {
    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, anabranch::Data)]
    pub enum Op {
        Put(u64),
        Touch,
        Mark,
    }

    anabranch::protocol! {
        protocol shop;
        use crate::additive::second::Op;
        role front;
        role back;
        request run(op: Op) -> () at front;
        message job(req: Req, op: Op) to back logged;
        request list() -> (ops: Vec<Op>) at front;
        message ask(req: Req) to back;
        at front {
            job(req, op) @ b <~ run(req, op), back(b);
            ask(req) @ b <~ list(req), back(b);
        }
        at back {
            durable table done(op: Op);
            done(op) <= job(_, op);
            reply run(req) <~ job(req, _);
            event all(req => collect(op)) <= ask(req), done(op);
            reply list(req, all[req].unwrap_or_default()) <~ ask(req);
        }
    }
}

/// Repeats a request until it gets a reply, or until it is not sent because of the upgrade.
async fn call(client: &Client, name: &str, args: &[Value]) -> Option<Value> {
    for _ in 0..60 {
        match client.call(name, args).await {
            Ok(reply) => return Some(reply),
            Err(CallError::NotSent(why)) if why.contains("upgraded") => return None,
            Err(_) => {}
        }
    }
    panic!("`{name}` gets no response");
}

/// Repeats a new request until the nodes have learned that all are upgraded.
async fn taken(client: &Client, name: &str, args: &[Value]) -> Value {
    for _ in 0..3000 {
        if let Some(reply) = call(client, name, args).await {
            return reply;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("`{name}` is never taken");
}

fn roll(deployment: Deployment) {
    let (old, new) = (first::shop::protocol(), second::shop::protocol());
    let added = ["list", "ask", "Op::Mark"].map(String::from).to_vec();
    let deployment = Deployment { compatible: vec![old.fingerprint], added, ..deployment };
    assert_eq!(deployment.check(new), Vec::<String>::new());
    let mut cluster = LocalCluster::start(Arc::new(old), deployment).expect("start");
    let (deployment, timeout) = (cluster.deployment().clone(), Duration::from_secs(1));

    // An old client stores consecutive keys throughout.
    let shared = Arc::new((AtomicU64::new(0), AtomicBool::new(false), deployment.clone()));
    let (stored, is_done, _) = &*shared;
    let for_load = shared.clone();
    let load = std::thread::spawn(move || {
        let (stored, is_done, deployment) = &*for_load;
        runtime().block_on(async {
            let client = Client::connect(old, deployment).await.expect("connect").with_timeout(timeout);
            while !is_done.load(SeqCst) {
                call(&client, "run", &[first::Op::Put(stored.load(SeqCst)).to_value()])
                    .await
                    .expect("it is old");
                stored.fetch_add(1, SeqCst);
            }
        });
    });
    let progress = async || {
        let goal = stored.load(SeqCst) + 10;
        until("the old client", || (stored.load(SeqCst) >= goal).then_some(())).await;
    };

    runtime().block_on(async {
        let client = Client::connect(new, &deployment).await.expect("connect").with_timeout(timeout);
        let mark = [second::Op::Mark.to_value()];
        cluster.upgrade(Arc::new(new));
        for node in [0, 1].map(NodeIndex) {
            let replicas = deployment.replicas_of(node);
            for (at, &replica) in replicas.iter().enumerate() {
                progress().await;
                assert!(call(&client, "run", &[second::Op::Touch.to_value()]).await.is_some());
                assert_eq!(call(&client, "run", &mark).await, None);
                assert_eq!(call(&client, "list", &[]).await, None);
                assert!(replicas.iter().all(|&replica| !cluster.ended(replica)));
                cluster.stop_node(replica);
                cluster.restart(replica).expect("restart");
                cluster.wait_ready(Duration::from_secs(30)).expect("ready");
                // The last old replica must follow a new primary.
                let is_new_primary = || {
                    let primary = cluster.primary(node)?;
                    if primary == replicas[2] {
                        Control::connect(new, &deployment, primary).ok()?.hand_over(replica.slot()).ok()?;
                    }
                    (primary != replicas[2]).then_some(())
                };
                if at == 1 {
                    until("a new primary", is_new_primary).await;
                }
            }
        }
        taken(&client, "run", &mark).await;
        progress().await;
        is_done.store(true, SeqCst);
        load.join().expect("the old client works");
        let all = (0..stored.load(SeqCst)).map(second::Op::Put).chain([second::Op::Touch, second::Op::Mark]);
        assert_eq!(taken(&client, "list", &[]).await, Value::tuple([Vec::from_iter(all).to_value()]));
    });
}

#[test]
fn new_requests_wait_for_all_nodes() {
    let data = TempDir::new("additive");
    roll(Deployment::local(first::shop::protocol(), &[1, 1]).durable_in(&data));
}

#[test]
fn new_requests_wait_for_all_standbys() {
    let data = TempDir::new("additive-replicas");
    roll(replicated(first::shop::protocol(), &data));
}
