//! `kill -9` of shims, of the collector and of the storage server at random moments, while clients write and read.
//!
//! Each writer has two keys, and writes the same number to both, so readers must always find equal numbers. Once all
//! processes are back, every shim must return a version at least as new as the last acknowledged one.
//!
//! ```text
//! cargo test -p anabranch-read-atomic --features postgres --test kill                       # 5 rounds with Redis, 5 with PostgreSQL
//! cargo test -p anabranch-read-atomic --features postgres --test kill -- --rounds 100 --seed 7
//! ```
//!
//! `--postgres` skips Redis. The test does not use libtest's harness, because this program is also the node process. It
//! needs Debian's `redis-server` and `postgresql`.

#[path = "../../../runtime/tests/support/soak.rs"]
mod soak;

mod servers;

use anabranch::core::node::{NodeIndex, Protocol, instance_of};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::launch::{Cluster, LaunchOptions, child};
use anabranch::{Bytes, Data};
use anabranch_read_atomic::client::{Client, Error};
use anabranch_read_atomic::service::processes;
use anabranch_test_support::Rng;
use servers::{Durable, Postgres, Redis};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const SHIMS: u32 = 3;
const WRITERS: usize = 16;
const READERS: usize = 4;

fn main() {
    let args: Vec<String> = std::env::args().collect();
    if args.get(1).is_some_and(|arg| arg == "node") {
        std::process::exit(child(|name| (name == "read_atomic").then(|| protocol(&args[2]))));
    }
    soak::run("kill", &["--rounds", "--seed", "--postgres"], false, test);
}

fn test() {
    let args: Vec<String> = std::env::args().collect();
    let option =
        |name: &str| args.iter().position(|arg| arg == name).and_then(|i| args.get(i + 1)?.parse().ok());
    let (rounds, seed) = (option("--rounds").unwrap_or(5), option("--seed").unwrap_or(1));
    if !args.iter().any(|arg| arg == "--postgres")
        && let Some(server) = Redis::start("kill")
    {
        run(server, rounds, Rng(seed));
    }
    if cfg!(feature = "postgres")
        && let Some(server) = Postgres::start("kill")
    {
        run(server, rounds, Rng(seed));
    }
}

fn protocol(url: &str) -> Arc<dyn Protocol> {
    Arc::new(processes(Some(url.to_string())))
}

/// The state shared by the clients.
#[derive(Default)]
struct Known {
    /// The time of each writer's newest acknowledged commit.
    newest: [AtomicU64; WRITERS],
    committed: AtomicU64,
    unknown: AtomicU64,
    read: AtomicU64,
    wrong: Mutex<Option<String>>,
    over: AtomicBool,
}

impl Known {
    fn check(&self) {
        let wrong = self.wrong.lock().expect("nobody panics with it").clone();
        assert!(wrong.is_none(), "{}", wrong.unwrap_or_default());
    }
}

fn keys(writer: usize) -> [String; 2] {
    ["a", "b"].map(|side| format!("{side}{writer}"))
}

async fn write_once(client: &Client, writer: usize, n: u64) -> Result<u64, Error> {
    let transaction = client.begin().await?;
    for key in keys(writer) {
        transaction.put(&key, n.to_string()).await?;
    }
    transaction.commit().await
}

/// The result of reading a writer's two keys.
#[derive(Debug)]
struct Read {
    /// Both numbers.
    numbers: [Option<Bytes>; 2],
    /// The time of the older version.
    at: u64,
    /// The shim that served the reads.
    shim: u32,
}

async fn read_once(client: &Client, writer: usize) -> Result<Read, Error> {
    let transaction = client.begin().await?;
    let shim = instance_of(transaction.id().0.route(), SHIMS);
    let [a, b] = keys(writer);
    let (a, b) = (transaction.find(&a).await?, transaction.find(&b).await?);
    // If the abort fails, the transaction times out.
    let _ = transaction.abort().await;
    Ok(Read { numbers: [a.value, b.value], at: a.version.0.min(b.version.0), shim })
}

async fn write(client: Client, known: Arc<Known>, writer: usize) {
    for n in 1.. {
        if known.over.load(Ordering::Relaxed) {
            return;
        }
        match write_once(&client, writer, n).await {
            Ok(at) => {
                known.newest[writer].fetch_max(at, Ordering::Relaxed);
                known.committed.fetch_add(1, Ordering::Relaxed);
            }
            Err(Error::OutcomeUnknown(_)) => {
                known.unknown.fetch_add(1, Ordering::Relaxed);
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

async fn read(client: Client, known: Arc<Known>, reader: usize) {
    for n in reader.. {
        if known.over.load(Ordering::Relaxed) {
            return;
        }
        match read_once(&client, n % WRITERS).await {
            Ok(Read { numbers: [a, b], .. }) if a != b => {
                let wrong = format!("half of an update: {a:?} and {b:?} of writer {}", n % WRITERS);
                known.wrong.lock().expect("nobody panics with it").get_or_insert(wrong);
            }
            Ok(_) => {
                known.read.fetch_add(1, Ordering::Relaxed);
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Waits until every shim returns the acknowledged versions, or newer ones.
fn wait_until_visible(deployment: &Deployment, known: &Known, round: u64) {
    runtime().block_on(async {
        let client = Client::connect(deployment).await.expect("connect");
        let mut writers = tokio::task::JoinSet::new();
        for (writer, newest) in known.newest.iter().enumerate() {
            let (client, acknowledged) = (client.clone(), newest.load(Ordering::Relaxed));
            writers.spawn(async move {
                let (began, mut right) = (Instant::now(), BTreeSet::new());
                // Each read goes to a random shim.
                while right.len() < SHIMS as usize {
                    let seen = read_once(&client, writer).await;
                    assert!(
                        began.elapsed() < Duration::from_secs(120),
                        "round {round}: writer {writer} was told of a commit at {acknowledged}, and this is read: {seen:?}"
                    );
                    right.extend(seen.ok().filter(|read| read.at >= acknowledged).map(|read| read.shim));
                }
            });
        }
        while let Some(ended) = writers.join_next().await {
            ended.expect("no panic");
        }
    });
}

fn run(mut server: impl Durable, rounds: u64, mut random: Rng) {
    let url = server.url();
    let protocol = protocol(&url);
    let mut deployment = Deployment::local(protocol.as_ref(), &[SHIMS, 1]);
    // Short intervals keep garbage collection running throughout.
    for (name, ms) in [("gossip_every", 50), ("survey_every", 200), ("retention", 500), ("remember", 2000)] {
        deployment = deployment.with_param(name, Value::Int(ms));
    }
    let options = LaunchOptions::this_program(&["node", &url]).expect("this program");
    let mut cluster = Cluster::launch(protocol, deployment, options, &mut |_| {}).expect("launch");
    let known = Arc::new(Known::default());
    let (deployment, seen) = (cluster.deployment().clone(), known.clone());
    let clients = std::thread::spawn(move || {
        runtime().block_on(async {
            let client = Client::connect(&deployment).await.expect("connect");
            let mut all = tokio::task::JoinSet::new();
            (0..WRITERS).for_each(|writer| drop(all.spawn(write(client.clone(), seen.clone(), writer))));
            (0..READERS).for_each(|reader| drop(all.spawn(read(client.clone(), seen.clone(), reader))));
            while let Some(ended) = all.join_next().await {
                ended.expect("no panic");
            }
        });
    });

    let began = Instant::now();
    let wait = |ms| std::thread::sleep(Duration::from_millis(ms));
    for round in 1..=rounds {
        wait(50 + random.below(450));
        let mut victims: Vec<NodeIndex> =
            (0..=SHIMS).filter(|_| random.below(3) == 0).map(NodeIndex).collect();
        let storage = victims.is_empty() || random.below(4) == 0;
        if storage {
            server.kill();
        }
        victims.iter().for_each(|&node| cluster.kill(node));
        wait(random.below(200));
        if storage {
            server.restart();
        }
        for &node in &victims {
            cluster.restart(node).expect("restart");
        }
        for node in victims.drain(..) {
            cluster.wait_ready(node).expect("ready");
        }
        let ended = cluster.ended();
        assert!(ended.is_empty(), "round {round}: nodes ended by themselves: {ended:?}");
        known.check();
        if round % 10 == 0 || round == rounds {
            wait_until_visible(cluster.deployment(), &known, round);
        }
    }
    known.over.store(true, Ordering::Relaxed);
    clients.join().expect("no panic");
    known.check();
    let [committed, unknown, read] =
        [&known.committed, &known.unknown, &known.read].map(|n| n.load(Ordering::Relaxed));
    println!(
        "{rounds} rounds in {:.1} s: {committed} commits, {unknown} unclear to their client; {read} reads saw no half",
        began.elapsed().as_secs_f64()
    );
    assert!(committed > 0 && read > 0, "nothing was done");
    for ended in cluster.stop(Duration::from_secs(10)) {
        assert!(ended.orderly, "{ended:?}");
    }
}
