//! `anabranch backup` and `anabranch restore`, on deployments that run in this process.
//!
//! It runs without libtest's harness, since this program is also the `anabranch` command of the tested protocols.

#[path = "cases/ledger_scaled.rs"]
#[rustfmt::skip] // `tests/rewritten.rs` compares it with the output of the command.
mod scaled;

use anabranch::Bytes;
use anabranch::core::node::Protocol;
use anabranch::deploy::{Deployment, Running};
use anabranch::embed::LocalCluster;
use anabranch_protocols::multi_paxos::kv::{Command, Outcome};
use anabranch_protocols::multi_paxos::multi_paxos;
use libtest_mimic::{Arguments, Trial};
use scaled::ledger_scaled;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;

/// Makes this program the command.
const AS_COMMAND: &str = "BACKUP_TEST_COMMAND";
/// Only keeps a failing test from hanging.
const TIMEOUT: Duration = Duration::from_secs(60);

const BANK: &str = "roles.bank = { instances = 1, partitions = 3 }";
const REPLICATED_BANK: &str = "roles.bank = { instances = 1, partitions = 2, replicas = 3 }";
const PAXOS: &str = "roles.proposer.instances = 3\nroles.acceptor.instances = 3\nroles.replica.instances = 3";

fn main() -> ExitCode {
    if std::env::var_os(AS_COMMAND).is_some() {
        return anabranch_cli::run(&[ledger_scaled::protocol(), multi_paxos::protocol()]);
    }
    anabranch_multi_paxos::replicas::provide();
    let tests: [(&str, fn()); 9] = [
        ("transfers_are_conserved", || back_up_under_load(BANK, None)),
        ("transfers_are_conserved_on_workers", || back_up_under_load(&format!("workers = 2\n{BANK}"), None)),
        ("transfers_are_conserved_under_speculation", || {
            back_up_under_load(&format!("durability = 'speculative'\n{BANK}"), None)
        }),
        ("transfers_are_conserved_with_a_replica_down", || {
            back_up_under_load(REPLICATED_BANK, Some("bank.0.0a"))
        }),
        ("nothing_is_overwritten_or_restored_from_damage", nothing_is_overwritten_or_restored_from_damage),
        ("multi_paxos_is_backed_up_without_a_minority", multi_paxos_is_backed_up_without_a_minority),
        ("nodes_from_different_archives_refuse_each_other", nodes_from_different_archives_refuse_each_other),
        ("multi_paxos_is_founded_from_a_survivor", multi_paxos_is_founded_from_a_survivor),
        ("a_group_is_founded_from_a_survivor", a_group_is_founded_from_a_survivor),
    ];
    let trial = |(name, test): (&str, fn())| {
        Trial::test(name, move || {
            test();
            Ok(())
        })
    };
    let arguments = Arguments { test_threads: Some(1), ..Arguments::from_args() };
    libtest_mimic::run(&arguments, tests.map(trial).into()).exit_code()
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

/// A directory with the deployment file `d.toml`.
struct Site {
    dir: tempfile::TempDir,
    protocol: &'static dyn Protocol,
}

impl Site {
    fn new(protocol: &'static dyn Protocol, settings: &str) -> Site {
        let site = Site { dir: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), protocol };
        let text = format!("protocol = '{}'\nlimits.snapshot_bytes = 8192\n{settings}\n", protocol.name);
        fs::write(site.path("d.toml"), text).unwrap();
        site
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    fn start(&self) -> LocalCluster {
        let deployment = Deployment::load(&self.path("d.toml"), self.protocol).unwrap();
        let cluster = LocalCluster::start(Arc::new(self.protocol), deployment).unwrap();
        let (supervisor_pid, addresses) = (std::process::id(), cluster.deployment().addresses().unwrap());
        Running { supervisor_pid, addresses, ..Running::default() }.write(&self.path("d.toml")).unwrap();
        cluster
    }

    fn command(&self, line: &str) -> std::process::Command {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command.env(AS_COMMAND, "").current_dir(&self.dir).args(line.split(' '));
        command
    }

    /// Runs the command, and checks its exit code and that its output has `words`.
    #[track_caller]
    fn run(&self, line: &str, code: i32, words: &str) {
        let output = self.command(line).output().unwrap();
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.code() == Some(code) && printed.contains(words), "{line}\n{printed}");
    }

    /// Restores an archive of this site at a new one.
    fn restored(&self, archive: &str, settings: &str) -> Site {
        let site = Site::new(self.protocol, settings);
        fs::copy(self.path(archive), site.path("archive")).unwrap();
        site.run("restore d.toml archive", 0, "restored");
        site
    }

    fn lose(&self, directories: &[&str]) {
        directories.iter().for_each(|name| fs::remove_dir_all(self.path("data").join(name)).unwrap());
    }
}

fn crash(cluster: &mut LocalCluster, node: &str) {
    let node = cluster.deployment().find(node).unwrap();
    cluster.crash(node);
}

/// Each transfer has two accounts of its own.
fn accounts(transfer: usize) -> [String; 2] {
    [format!("payer {transfer}"), format!("payee {transfer}")]
}

async fn connect(deployment: &Deployment) -> ledger_scaled::Client {
    ledger_scaled::Client::connect(deployment).await.unwrap().with_timeout(TIMEOUT)
}

async fn transfer(client: &ledger_scaled::Client, number: usize) -> bool {
    let [from, to] = accounts(number);
    client.transfer(from, to, 7).await == Ok(true)
}

/// Reads the accounts of a transfer twice, since one that was in flight at the cut may complete between two reads.
async fn balances(client: ledger_scaled::Client, number: usize) -> (usize, (i64, i64)) {
    let ([from, to], mut before) = (accounts(number), None);
    for _ in 0..20 {
        let payer = client.balance(from.clone()).await.ok();
        let now = payer.zip(client.balance(to.clone()).await.ok());
        if let Some(both) = now.filter(|_| now == before) {
            return (number, both);
        }
        before = now;
    }
    panic!("the accounts of transfer {number} cannot be read");
}

/// Checks that each of the first `started` transfers is complete or absent, and that no `acknowledged` one is absent.
fn audit(cluster: &LocalCluster, started: usize, acknowledged: &[usize]) {
    let all = block_on(async {
        let client = connect(cluster.deployment()).await;
        JoinSet::from_iter((0..started).map(|number| balances(client.clone(), number))).join_all().await
    });
    for (number, balances) in all {
        let is_absent = balances == (100, 100) && !acknowledged.contains(&number);
        assert!(balances == (93, 107) || is_absent, "transfer {number} left {balances:?}");
    }
}

#[derive(Default)]
struct Load {
    started: AtomicUsize,
    acknowledged: Mutex<Vec<usize>>,
    is_over: AtomicBool,
}

impl Load {
    async fn transfers(self: Arc<Load>, client: ledger_scaled::Client) {
        while !self.is_over.load(SeqCst) {
            let number = self.started.fetch_add(1, SeqCst);
            if transfer(&client, number).await {
                self.acknowledged.lock().unwrap().push(number);
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Waits for further transfers, and returns all acknowledged ones.
    fn progress(&self) -> Vec<usize> {
        let acknowledged = || self.acknowledged.lock().unwrap().clone();
        let (goal, began) = (acknowledged().len() + 50, std::time::Instant::now());
        while acknowledged().len() < goal {
            assert!(began.elapsed() < TIMEOUT, "the deployment does not serve");
            std::thread::sleep(Duration::from_millis(5));
        }
        acknowledged()
    }
}

fn back_up_under_load(settings: &str, down: Option<&str>) {
    let (site, load) = (Site::new(ledger_scaled::protocol(), settings), Arc::new(Load::default()));
    let mut cluster = site.start();
    let (deployment, shared) = (cluster.deployment().clone(), load.clone());
    let clients = std::thread::spawn(move || {
        block_on(async {
            let client = connect(&deployment).await.with_timeout(Duration::from_secs(2));
            JoinSet::from_iter((0..8).map(|_| shared.clone().transfers(client.clone()))).join_all().await;
        })
    });
    let mut backups = Vec::new();
    for archive in ["first", "second"] {
        let acknowledged = load.progress();
        site.run(&format!("backup d.toml {archive}"), 0, "saved at");
        backups.push((archive, load.started.load(SeqCst), acknowledged));
        down.into_iter().filter(|_| archive == "first").for_each(|node| crash(&mut cluster, node));
    }
    load.progress();
    load.is_over.store(true, SeqCst);
    clients.join().unwrap();
    cluster.stop();
    for (archive, started, acknowledged) in backups {
        site.run(&format!("backup --verify {archive}"), 0, "is intact");
        let copy = site.restored(archive, settings);
        let cluster = copy.start();
        audit(&cluster, started, &acknowledged);
        assert!(block_on(async { transfer(&connect(cluster.deployment()).await, usize::MAX).await }));
        cluster.stop();
    }
}

fn nothing_is_overwritten_or_restored_from_damage() {
    let site = Site::new(ledger_scaled::protocol(), BANK);
    let mut cluster = site.start();
    assert!(block_on(async { transfer(&connect(cluster.deployment()).await, 0).await }));
    site.run("backup d.toml archive", 0, "has 3 nodes");
    assert_eq!(fs::metadata(site.path("archive")).unwrap().permissions().mode() & 0o777, 0o600);
    site.run("backup d.toml archive", 3, "already exists");
    crash(&mut cluster, "bank.0.1");
    site.run("backup d.toml incomplete", 3, "could not recover its state");
    assert!(!site.path("incomplete").exists());
    cluster.stop();
    site.run("restore d.toml archive", 3, "already has data");

    let (copy, intact) = (Site::new(site.protocol, BANK), fs::read(site.path("archive")).unwrap());
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 1;
    for damaged in [&flipped[..], &intact[..intact.len() - 9]] {
        fs::write(copy.path("archive"), damaged).unwrap();
        copy.run("backup --verify archive", 1, "is damaged");
        copy.run("restore d.toml archive", 3, "is damaged");
        assert!(!copy.path("data/nodes").exists());
    }

    // A second run completes the directories that an interrupted one has not reached, or has left half written.
    fs::write(copy.path("archive"), &intact).unwrap();
    copy.run("restore d.toml archive bank.0.0 bank.0.1", 0, "on the hosts of bank.0.2");
    fs::rename(copy.path("data/bank.0.1/restored"), copy.path("data/bank.0.1/restoring")).unwrap();
    let deployment = Deployment::load(&copy.path("d.toml"), copy.protocol).unwrap();
    let refusal = LocalCluster::start(Arc::new(copy.protocol), deployment).err().unwrap().to_string();
    assert!(refusal.contains("`anabranch restore` was interrupted"), "{refusal}");
    copy.lose(&["bank.0.0"]);
    copy.run("restore d.toml archive", 0, "restored");
    copy.run("restore d.toml archive", 0, "restored");
    let cluster = copy.start();
    audit(&cluster, 1, &[0]);
    cluster.stop();
    copy.run("restore d.toml archive", 3, "already has data");

    // Restored nodes reject a node of the former deployment, even before they have met its successor.
    let copy = site.restored("archive", BANK);
    copy.lose(&["bank.0.2"]);
    fs::rename(site.path("data/bank.0.2"), copy.path("data/bank.0.2")).unwrap();
    let mut deploy = std::process::Command::new(std::env::current_exe().unwrap());
    let deploy = deploy.env(AS_COMMAND, "").current_dir(&copy.dir).args(["deploy", "d.toml"]);
    let mut supervisor = deploy.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let (marker, began) = (copy.path("data/bank.0.2/superseded"), std::time::Instant::now());
    while !marker.exists() && began.elapsed() < TIMEOUT {
        std::thread::sleep(Duration::from_millis(20));
    }
    supervisor.kill().unwrap();
    supervisor.wait().unwrap();
    assert!(marker.exists());
}

/// Writes a key of MultiPaxos, and returns its previous value.
fn put(cluster: &LocalCluster, value: u8) -> Option<u8> {
    let command = Command::Put(Bytes::copy_from_slice(b"key"), Bytes::copy_from_slice(&[value]));
    let outcome = block_on(async {
        let client = multi_paxos::Client::connect(cluster.deployment()).await.unwrap();
        client.with_timeout(TIMEOUT).submit(command).await.unwrap()
    });
    let Outcome::Value(previous) = outcome else { panic!("{outcome:?}") };
    previous.map(|bytes| bytes[0])
}

fn multi_paxos_is_backed_up_without_a_minority() {
    let site = Site::new(multi_paxos::protocol(), PAXOS);
    let mut cluster = site.start();
    put(&cluster, 1);
    ["proposer.0", "acceptor.0", "replica.0"].into_iter().for_each(|node| crash(&mut cluster, node));
    put(&cluster, 2);
    site.run("backup d.toml archive", 0, "acceptor.0 did not take part");
    put(&cluster, 3);
    cluster.stop();
    let copy = site.restored("archive", PAXOS);
    let cluster = copy.start();
    assert_eq!(put(&cluster, 4), Some(2));
    cluster.stop();
}

fn nodes_from_different_archives_refuse_each_other() {
    let site = Site::new(multi_paxos::protocol(), PAXOS);
    let cluster = site.start();
    for value in [1, 2] {
        put(&cluster, value);
        site.run(&format!("backup d.toml {value}"), 0, "");
    }
    cluster.stop();
    fs::remove_dir_all(site.path("data")).unwrap();
    site.run("restore d.toml 1 replica.0", 0, "restored");
    let others = "proposer.0 proposer.1 proposer.2 acceptor.0 acceptor.1 acceptor.2 replica.1 replica.2";
    site.run(&format!("restore d.toml 2 {others}"), 0, "restored");
    let (mut supervisor, start) = (site.command("deploy d.toml").spawn().unwrap(), std::time::Instant::now());
    let is_refused = || {
        let status = site.command("status d.toml").output().unwrap();
        String::from_utf8_lossy(&status.stdout).contains("restored from different archives")
    };
    let is_refused =
        std::iter::repeat_with(is_refused).take_while(|_| start.elapsed() < TIMEOUT).any(|it| it);
    // Its nodes exit with it.
    supervisor.kill().and_then(|()| supervisor.wait()).unwrap();
    assert!(is_refused);
}

fn multi_paxos_is_founded_from_a_survivor() {
    let site = Site::new(multi_paxos::protocol(), PAXOS);
    let mut cluster = site.start();
    crash(&mut cluster, "replica.0");
    put(&cluster, 1);
    // Once replica.2 is the only one left, a response shows that it has executed the command.
    crash(&mut cluster, "replica.1");
    put(&cluster, 2);
    cluster.stop();
    site.lose(&["acceptor.0", "acceptor.1", "replica.1"]);
    site.run("restore d.toml --from-replica acceptor.2", 3, "does not have the state of a group");
    site.run("restore d.toml --from-replica replica.2", 0, "later writes are missing");
    assert!(site.path("data/replica.2/lost-1/node").exists());
    let cluster = site.start();
    assert_eq!((put(&cluster, 3), put(&cluster, 4)), (Some(2), Some(3)));
    cluster.stop();
}

fn a_group_is_founded_from_a_survivor() {
    let site = Site::new(ledger_scaled::protocol(), "roles.bank = { instances = 1, replicas = 3 }");
    let cluster = site.start();
    assert!(block_on(async { transfer(&connect(cluster.deployment()).await, 0).await }));
    let deployment = cluster.deployment();
    let survivor = deployment.node_name(cluster.primary(deployment.find("bank.0").unwrap()).unwrap());
    cluster.stop();
    for lost in ["bank.0a", "bank.0b", "bank.0c"].into_iter().filter(|replica| *replica != survivor) {
        site.lose(&[lost, &format!("{lost}.acceptor"), &format!("{lost}.proposer")]);
    }
    site.run(&format!("restore d.toml --from-replica {survivor}"), 0, "later writes are missing");
    let cluster = site.start();
    audit(&cluster, 1, &[0]);
    assert!(block_on(async { transfer(&connect(cluster.deployment()).await, 1).await }));
    cluster.stop();
}
