//! A ledger that `carry` has partitioned conserves its money, and leaves no account locked.
//!
//! It runs without libtest's harness, since this program is also the node process. `KILLS=100` and `SEEDS=N` run longer campaigns.

#[path = "cases/ledger_scaled.rs"]
#[rustfmt::skip] // `tests/rewritten.rs` compares it with the output of the command.
mod scaled;
#[path = "cases/ledger_next_scaled.rs"]
#[rustfmt::skip]
mod with_new_column;

use anabranch::core::data::Data;
use anabranch::core::node::{Layout, NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch::launch::{Cluster, LaunchOptions, child};
use anabranch_verifier::random::Rng;
use anabranch_verifier::sim::{Ask, Check, Faults, RunEnd, Shape, Tester, Workload};
use libtest_mimic::{Arguments, Trial};
use scaled::ledger_scaled::{Client, protocol};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const ACCOUNTS: usize = 6;
const PARTITIONS: u32 = 3;
const MONEY: i64 = 100 * ACCOUNTS as i64;

fn main() {
    if std::env::args().nth(1).is_some_and(|arg| arg == "node") {
        std::process::exit(child(|_| Some(Arc::new(protocol()) as Arc<dyn Protocol>)));
    }
    let tests: [(&str, fn()); 3] = [
        ("in_the_simulator", in_the_simulator),
        ("under_kills", under_kills),
        ("a_table_gains_a_column", a_table_gains_a_column),
    ];
    let trial = |(name, test): (&str, fn())| {
        Trial::test(name, move || {
            test();
            Ok(())
        })
    };
    libtest_mimic::run(&Arguments::from_args(), tests.map(trial).into()).exit();
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

fn account(number: usize) -> String {
    format!("account {number}")
}

/// The client with this number reads all balances after the other clients have finished.
struct Audit(u32);

impl Check for Audit {
    fn name(&self) -> &'static str {
        "audit"
    }
    fn end(&mut self, end: &RunEnd<'_>) -> Result<(), String> {
        let read =
            end.calls.iter().filter(|call| call.client == self.0).map(|call| match end.reply(call)?[..] {
                [Value::Int(amount)] => Some(amount),
                _ => None,
            });
        match read.collect::<Option<Vec<i128>>>() {
            Some(all) if all.len() == ACCOUNTS && all.iter().sum::<i128>() == MONEY.into() => Ok(()),
            other => Err(format!("the balances are {other:?}")),
        }
    }
}

fn a_table_gains_a_column() {
    let dir = tempfile::TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let versions: [&'static dyn Protocol; 2] = [protocol(), with_new_column::ledger_scaled::protocol()];
    for (round, version) in (1..).zip(versions) {
        let deployment =
            Deployment::local(version, &[1]).with_partitions("bank", PARTITIONS).durable_in(dir.path());
        let cluster = LocalCluster::start(Arc::new(version), deployment).unwrap();
        runtime.block_on(async {
            let client = anabranch::client::Client::connect(version, cluster.deployment()).await.unwrap();
            for other in 1..ACCOUNTS {
                client
                    .call("transfer", &[account(other).to_value(), account(0).to_value(), Value::Int(1)])
                    .await
                    .unwrap();
            }
            let balance = client.call("balance", &[account(0).to_value()]).await.unwrap();
            assert_eq!(balance.columns(), [Value::Int(100 + round * (ACCOUNTS as i128 - 1))]);
        });
        // The last rows return after their response.
        std::thread::sleep(Duration::from_secs(2));
        cluster.stop();
    }
}

fn in_the_simulator() {
    let mut layout = Layout::of(&[1]);
    layout.roles[0].partitions = PARTITIONS;
    let shape = Shape { clients: 8, requests: 80, faults: Faults::all(), ..Shape::default() };
    let tester = Tester::new(protocol(), layout.clone(), Default::default()).unwrap();
    let tester = tester.with_check(Arc::new(move || Box::new(Audit(shape.clients))));
    let request = |rng: &mut Rng, _| {
        let [a, b] = [(); 2].map(|()| Value::str(&account(rng.below(ACCOUNTS))));
        match rng.below(5) {
            0 => ("swap".to_string(), vec![a, b]),
            1 => ("balance".to_string(), vec![a]),
            _ => ("transfer".to_string(), vec![a, b, Value::Int(rng.below(60) as i128)]),
        }
    };
    let workload = Workload::of(protocol(), Arc::new(layout), Arc::new(request));
    let tag = protocol().requests.iter().find(|request| request.name == "balance").unwrap().tag;
    for seed in 0..setting("SEEDS", 60) {
        let mut plan = tester.plan(&shape, &workload, seed);
        let read = |number| {
            let mut args = Vec::new();
            account(number).encode(&mut args);
            Ask {
                tag,
                args,
                after: None,
                think_us: if number == 0 { plan.calm_us + plan.settle_us } else { 0 },
            }
        };
        plan.clients.push((0..ACCOUNTS).map(read).collect());
        plan.settle_us *= 2;
        let outcome = tester.run(&plan);
        assert!(outcome.violation.is_none(), "seed {seed}: {:?}", outcome.violation);
    }
}

fn under_kills() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut deployment = Deployment::local(protocol(), &[1]).durable_in(directory.path());
    deployment.roles[0].partitions = PARTITIONS;
    let options = LaunchOptions::this_program(&["node"]).unwrap();
    let mut cluster = Cluster::launch(Arc::new(protocol()), deployment, options, &mut |_| {}).unwrap();
    let (deployment, is_over) = (cluster.deployment().clone(), Arc::new(AtomicBool::new(false)));
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();

    let transfers = async |client: Client, seed: u64, is_over: Arc<AtomicBool>| {
        let (mut rng, mut done) = (Rng::new(seed), 0);
        while !is_over.load(Ordering::Relaxed) {
            let [from, to] = [(); 2].map(|()| account(rng.below(ACCOUNTS)));
            done += u64::from(client.transfer(from, to, rng.below(60) as i64).await == Ok(true));
        }
        done
    };
    let load = std::thread::spawn({
        let (deployment, is_over) = (deployment.clone(), is_over.clone());
        move || {
            runtime().block_on(async {
                let client =
                    Client::connect(&deployment).await.unwrap().with_timeout(Duration::from_millis(500));
                let clients = (0..16).map(|seed| transfers(client.clone(), seed, is_over.clone()));
                tokio::task::JoinSet::from_iter(clients).join_all().await.into_iter().sum::<u64>()
            })
        }
    });
    let mut rng = Rng::new(1);
    for _ in 0..setting("KILLS", 15) {
        std::thread::sleep(Duration::from_millis(200 + rng.below(200) as u64));
        let node = NodeIndex(rng.below(PARTITIONS as usize) as u32);
        cluster.kill(node);
        cluster.restart(node).unwrap();
        cluster.wait_ready(node).unwrap();
    }
    is_over.store(true, Ordering::Relaxed);
    let done = load.join().unwrap();
    println!("{done} transfers");
    assert!(done > 0);

    runtime().block_on(async {
        let client = Client::connect(&deployment).await.unwrap().with_timeout(Duration::from_secs(60));
        let balances = async || {
            let mut all = Vec::new();
            for number in 0..ACCOUNTS {
                all.push(client.balance(account(number)).await.expect("the account is not locked"));
            }
            all
        };
        // A transfer whose client timed out may still be in flight. Two equal readings show that none ran between them.
        let (mut before, mut now) = (Vec::new(), balances().await);
        while before != now {
            (before, now) = (now, balances().await);
        }
        assert_eq!(now.iter().sum::<i64>(), MONEY, "{now:?}");
    });
    cluster.stop(Duration::from_secs(10));
}
