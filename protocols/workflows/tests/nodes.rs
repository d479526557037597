//! `kill -9` of nodes, workers and an HTTP function's server at random moments, while clients start runs.
//!
//! Each node stores runs and rows, runs functions, and decides the transactions of its runs. Money moves between rows
//! on all nodes. The total must never change, each external payment must happen once, and every run must finish.
//!
//! ```text
//! cargo test -p anabranch-workflows --test nodes                       # 5 rounds
//! cargo test -p anabranch-workflows --test nodes -- --rounds 200 --seed 7
//! ```
//!
//! The test does not use libtest's harness, because this program is also the node, the worker and the HTTP function.

#[path = "../../../runtime/tests/support/soak.rs"]
mod soak;

use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::launch::{Cluster, LaunchOptions, child};
use anabranch_test_support::TempDir;
use anabranch_verifier::random::Rng;
use anabranch_workflows::{Ctx, Table, Workflow, Workflows, protocol};
use serde_json::json;
use std::collections::BTreeSet;
use std::future::{pending, ready};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

const NODES: u32 = 3;
const CLIENTS: u64 = 16;

const ACCOUNTS: u64 = 8;
const START: i64 = 100;
const MONEY: Table<u64, i64> = Table::new("money");
const TRANSFER: Workflow<(u64, u64, i64), bool> = Workflow::new("transfer");
const AUDIT: Workflow<(), Vec<i64>> = Workflow::new("audit");
/// An HTTP function.
const PAY: Workflow<u64, u64> = Workflow::new("pay");

/// A function that only workers have.
const CHARGE: Workflow<u64, i64> = Workflow::new("charge");
const CHARGES: Table<String, i64> = Table::new("charges");
const WORKERS: usize = 2;

async fn transfer(mut ctx: Ctx, (from, to, cents): (u64, u64, i64)) -> bool {
    let mut tx = ctx.begin();
    let left = tx.get(MONEY, from).await.unwrap_or(START) - cents;
    tx.put(MONEY, from, left).await;
    let sum = tx.get(MONEY, to).await.unwrap_or(START) + cents;
    tx.put(MONEY, to, sum).await;
    if left < 0 {
        return false;
    }
    tx.commit().await;
    true
}

async fn audit(mut ctx: Ctx, _: ()) -> Vec<i64> {
    let mut tx = ctx.begin();
    let mut all = Vec::new();
    for account in 0..ACCOUNTS {
        all.push(tx.get(MONEY, account).await.unwrap_or(START));
    }
    all
}

fn functions(port: &str) -> Arc<dyn Protocol> {
    let pay = PAY.at(&format!("http://127.0.0.1:{port}/")).expect("an address");
    Arc::new(protocol([TRANSFER.is(transfer), AUDIT.is(audit), pay]))
}

/// A worker process. Its function pays like the HTTP function, and counts the executions of the steps around the
/// payment.
fn worker(directory: PathBuf, addresses: &[String]) {
    // The secret is in the directory of the nodes.
    let mut deployment = nodes(protocol([])).durable_in(&directory.with_file_name("data"));
    let charge = move |mut ctx: Ctx, _: u64| {
        let (directory, key) = (directory.clone(), ctx.key());
        async move {
            ctx.add(CHARGES, &key, 1).await;
            ctx.run("pay", |id| ready(std::fs::write(directory.join(id.to_string()), &key))).await;
            let mut tx = ctx.begin();
            tx.update(CHARGES, &key, |n| *n += 1).await;
            tx.commit().await;
            ctx.add(CHARGES, &key, 1).await
        }
    };
    deployment.set_addresses(&Vec::from_iter(addresses.iter().map(|at| at.parse().expect("an address"))));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let workflows = Workflows::connect(&deployment).await.expect("connect");
        workflows.work([CHARGE.is(charge)], pending()).await.expect("connect");
    });
}

fn nodes(protocol: &dyn Protocol) -> Deployment {
    Deployment::local(protocol, &[1]).with_partitions("shard", NODES)
}

/// The HTTP function's server. It writes a file for each payment, named by the idempotency key.
fn serve_function(port: &str, directory: &Path) -> std::io::Result<()> {
    for stream in TcpListener::bind(format!("127.0.0.1:{port}"))?.incoming() {
        let (stream, directory) = (stream?, directory.to_path_buf());
        // Ignores errors, because the caller may be killed during the request.
        std::thread::spawn(move || drop(answer(stream, &directory)));
    }
    Ok(())
}

fn answer(stream: TcpStream, directory: &Path) -> std::io::Result<()> {
    let (mut reader, mut length) = (BufReader::new(&stream), 0);
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        match line.trim().to_lowercase().split_once(':') {
            Some(("content-length", value)) => length = value.trim().parse().unwrap_or(0),
            Some(_) => {}
            None if line.trim().is_empty() => break,
            None => {}
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    let request: serde_json::Value = serde_json::from_slice(&body)?;
    let text = |name: &str| request[name].as_str().unwrap_or_default().to_string();
    let response = match request["steps"].get(0) {
        None => {
            std::fs::write(directory.join(text("id")), text("key"))?;
            json!({ "step": "pay", "value": request["arguments"] })
        }
        Some(paid) => json!({ "result": paid["value"] }),
    };
    let response = response.to_string();
    write!(
        &stream,
        "HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{response}",
        response.len()
    )
}

fn main() {
    let args: Vec<String> = std::env::args().collect();
    match &args[1..] {
        [what, port, ..] if what == "node" => {
            std::process::exit(child(|name| (name == "workflows").then(|| functions(port))));
        }
        [what, port, directory] if what == "elsewhere" => {
            return serve_function(port, directory.as_ref()).expect("a port");
        }
        [what, directory, addresses @ ..] if what == "worker" => return worker(directory.into(), addresses),
        _ => {}
    }
    soak::run("nodes", &["--rounds", "--seed"], false, test);
}

fn test() {
    let args: Vec<String> = std::env::args().collect();
    let option =
        |name: &str| args.iter().position(|arg| arg == name).and_then(|i| args.get(i + 1)?.parse().ok());
    let directory = TempDir::new("workflows-kill");
    std::fs::create_dir_all(directory.join("paid")).expect("a folder");
    run(&directory, option("--rounds").unwrap_or(5), Rng::new(option("--seed").unwrap_or(1)));
    // After a failure, the directory is kept for debugging.
}

#[derive(Default)]
struct Done {
    /// The numbers of successful `transfer` runs, and of `audit`, `pay` and `charge` runs.
    ended: [AtomicU64; 4],
    over: AtomicBool,
}

/// Executes one run after another, and retries each request until it has the result.
async fn client(workflows: Arc<Workflows>, done: Arc<Done>, client: u64) {
    let mut random = Rng::new(client);
    for n in 0.. {
        if done.over.load(Ordering::Relaxed) {
            return;
        }
        let key = format!("{client}-{n}");
        let kind = match random.below(5) {
            0 => {
                let all = workflows.run(AUDIT, &key, ()).await.expect("a result");
                let right = all.iter().sum::<i64>() == ACCOUNTS as i64 * START && all.iter().all(|n| *n >= 0);
                assert!(right, "money was made or lost: {all:?}");
                Some(1)
            }
            1 => {
                assert_eq!(workflows.run(PAY, &key, n).await, Ok(n));
                Some(2)
            }
            2 => {
                assert_eq!(workflows.run(CHARGE, &key, n).await, Ok(3));
                Some(3)
            }
            _ => {
                let (from, by) = (random.word() % ACCOUNTS, 1 + random.word() % (ACCOUNTS - 1));
                let args = (from, (from + by) % ACCOUNTS, random.below(60) as i64);
                workflows.run(TRANSFER, &key, args).await.expect("a result").then_some(0)
            }
        };
        if let Some(kind) = kind {
            done.ended[kind].fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn begin(port: &str, paid: &Path) -> Child {
    let program = std::env::current_exe().expect("this program");
    Command::new(program).args(["elsewhere", port]).arg(paid).spawn().expect("a process")
}

fn run(directory: &Path, rounds: u64, mut random: Rng) {
    let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
    let port = free.expect("a port").port().to_string();
    let paid: PathBuf = directory.join("paid");
    let mut other = begin(&port, &paid);
    let protocol = functions(&port);
    let mut deployment = nodes(protocol.as_ref()).durable_in(&directory.join("data"));
    for (name, ms) in [("first_pause", 20), ("longest_pause", 200)] {
        deployment = deployment.with_param(name, Value::Int(ms));
    }
    // Small enough to cause occasional snapshots.
    deployment.limits.snapshot_bytes = 1 << 20;
    let options = LaunchOptions::this_program(&["node", &port]).expect("this program");
    let mut cluster = Cluster::launch(protocol, deployment, options, &mut |_| {}).expect("launch");
    let addresses = cluster.deployment().addresses().expect("they run");
    let worker = || {
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.arg("worker").arg(&paid).args(addresses.iter().map(ToString::to_string));
        command.spawn().expect("a process")
    };
    let mut workers = [(); WORKERS].map(|()| worker());
    let done = Arc::new(Done::default());
    let (deployment, seen) = (cluster.deployment().clone(), done.clone());
    let clients = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let workflows = Arc::new(Workflows::connect(&deployment).await.expect("connect"));
            let mut all = tokio::task::JoinSet::new();
            (0..CLIENTS).for_each(|n| drop(all.spawn(client(workflows.clone(), seen.clone(), n))));
            while let Some(ended) = all.join_next().await {
                ended.expect("what they are told is right");
            }
        });
    });

    let (began, mut killed) = (Instant::now(), 0);
    let wait = |ms| std::thread::sleep(Duration::from_millis(ms));
    for round in 1..=rounds {
        wait(50 + random.word() % 250);
        let victims: Vec<NodeIndex> = (0..NODES).filter(|_| random.below(3) == 0).map(NodeIndex).collect();
        let functions_too = victims.is_empty() || random.below(4) == 0;
        if functions_too {
            other.kill().and_then(|()| other.wait()).expect("it is gone");
        }
        victims.iter().for_each(|&node| cluster.kill(node));
        killed += victims.len() + usize::from(functions_too);
        wait(random.word() % 150);
        if functions_too {
            other = begin(&port, &paid);
        }
        victims.iter().for_each(|&node| cluster.restart(node).expect("restart"));
        victims.iter().for_each(|&node| cluster.wait_ready(node).expect("ready"));
        if random.below(4) == 0 {
            let mut gone = std::mem::replace(&mut workers[random.word() as usize % WORKERS], worker());
            gone.kill().and_then(|()| gone.wait()).expect("it is gone");
            killed += 1;
        }
        let ended = cluster.ended();
        assert!(ended.is_empty(), "round {round}: nodes ended by themselves: {ended:?}");
        assert!(!clients.is_finished(), "round {round}: a client was told something wrong");
    }
    done.over.store(true, Ordering::Relaxed);
    clients.join().expect("what they are told is right");
    let [moved, audits, pays, charges] = [0, 1, 2, 3].map(|kind| done.ended[kind].load(Ordering::Relaxed));
    println!(
        "{rounds} rounds in {:.1} s, {killed} kills: {moved} transfers, {audits} audits, {pays} payments elsewhere, {charges} by workers",
        began.elapsed().as_secs_f64()
    );
    let files = std::fs::read_dir(&paid).expect("a folder").map(|file| file.expect("a file").path());
    let payers: Vec<String> = files.map(|file| std::fs::read_to_string(file).expect("a file")).collect();
    let once: BTreeSet<&String> = payers.iter().collect();
    assert_eq!((payers.len() as u64, once.len()), (pays + charges, payers.len()), "each has paid once");
    assert!(moved > 0 && audits > 0 && pays > 0 && charges > 0, "nothing was done");
    for mut process in workers.into_iter().chain([other]) {
        process.kill().and_then(|()| process.wait()).expect("it is gone");
    }
    for ended in cluster.stop(Duration::from_secs(10)) {
        assert!(ended.orderly, "{ended:?}");
    }
}
