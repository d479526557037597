//! Injects random faults into MultiPaxos on three emulated machines, while clients write and read. Each machine is a
//! network namespace with its own disk, where `anabranch deploy` runs a proposer, an acceptor and a replica.
//!
//! ```text
//! cargo test --release --test machines -- --minutes 60 --seed 7
//! cargo test --test machines -- --program target/release/anabranch          # another build of the same version
//! ```
//!
//! The faults are killed and paused processes; hung, full and lost disks; partitions and packet loss; nodes that are
//! started twice; and garbage sent to the nodes' ports. Usually one machine is faulty, and occasionally two. Each fault
//! is logged. The seed determines the faults' timing, but not the nodes' behaviour. The run fails if
//!
//! - the clients' history is not linearizable, or an acknowledged write is missing at the end,
//! - no request gets a response for [`TIMEOUT`] although at most one machine is faulty,
//! - a node exits although its machine had no fault,
//! - not all nodes are ready again after the last fault.
//!
//! [`groups`] does the same for scaled protocols, with a machine for each node, and for hosts with workers or replicas.
//!
//! The test needs root, `nft`, `mkfs.ext4` and `fsfreeze`, and is skipped without them. It cleans up after itself.

mod commits;
mod groups;
mod kv;
#[path = "../cases/ledger_scaled.rs"]
#[rustfmt::skip] // `tests/rewritten.rs` compares it with the output of the command.
mod ledger;
mod network;
#[path = "../../runtime/tests/support/soak.rs"]
mod soak;
mod store;
mod transfers;
mod writes;
/// The output of `cargo demo`.
mod written;

use anabranch::control::Control;
use anabranch::core::node::NodeIndex;
use anabranch::deploy::Deployment;
use anabranch_protocols::multi_paxos::multi_paxos;
use anabranch_protocols::two_pc::acceptable;
use anabranch_verifier::random::Rng;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

const MACHINES: usize = 3;
const ROLES: [&str; 3] = ["proposer", "acceptor", "replica"];
const CLIENTS: usize = 16;
/// The longest allowed time without any response while at most one machine is faulty.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a machine still counts as faulty after a fault has ended.
const RECOVERY: Duration = Duration::from_secs(10);

fn main() -> ExitCode {
    // This binary is also the program of the protocols that the library lacks.
    let subcommands = ["node", "certify", "init", "replace", "place"];
    if std::env::args().nth(1).is_some_and(|word| subcommands.contains(&word.as_str())) {
        let (store, bank) = (store::partitioned_store::protocol(), ledger::ledger_scaled::protocol());
        return anabranch_cli::run(&[written::two_pc_scaled::protocol(), store, bank]);
    }
    network::unshare();
    soak::run("machines", &["--program", "--minutes", "--seed", "--faults"], true, || {
        if option("--faults").is_none() {
            test();
        }
        if option("--minutes").is_none() {
            groups::test();
        }
    });
    ExitCode::SUCCESS
}

fn option(name: &str) -> Option<String> {
    std::env::args().skip_while(|arg| arg != name).nth(1)
}

fn program() -> PathBuf {
    option("--program").unwrap_or(env!("CARGO_BIN_EXE_anabranch").into()).into()
}

fn test() {
    let minutes =
        option("--minutes").map_or(0.2, |text| text.parse::<f64>().expect("--minutes wants a number"));
    let seed = option("--seed").map_or(1, |text| text.parse().expect("--seed wants a number"));
    if let Err(missing) = sh("which ip nft mkfs.ext4 fsfreeze nsenter && unshare --net true && losetup -f") {
        eprintln!(
            "SKIPPED: it takes root, and `ip`, `nft`, `mkfs.ext4`, `fsfreeze` and `nsenter`: {missing}"
        );
        assert!(option("--minutes").is_none(), "this machine cannot do it");
        return;
    }
    let world = World::new(&program());
    let wrong = world.run(Duration::from_secs_f64(minutes * 60.0), seed);
    if !wrong.is_empty() {
        // Keep the logs and data directories for debugging.
        println!("\nWRONG:\n{}\nsee {}", wrong.join("\n"), world.dir.display());
        drop(world);
        std::process::exit(1);
    }
    let dir = world.dir.clone();
    drop(world);
    std::fs::remove_dir_all(dir).expect("all that used it has ended");
}

/// Runs shell commands, and returns their output.
fn sh(commands: &str) -> Result<String, String> {
    let output = Command::new("sh").args(["-c", commands]).output().map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    match output.status.success() {
        true => Ok(text),
        false => Err(format!("{commands}: {text}{}", String::from_utf8_lossy(&output.stderr))),
    }
}

fn must(commands: &str) -> String {
    sh(commands).unwrap_or_else(|error| panic!("{error}"))
}

/// The state that the clients and the fault injector share.
struct Shared {
    began: Instant,
    over: AtomicBool,
    /// The time after which no new fault starts, in milliseconds.
    until: AtomicU64,
    answered: AtomicU64,
    /// By client: the time of its last response, in milliseconds.
    answered_at: [AtomicU64; CLIENTS],
    longest_gap_ms: AtomicU64,
    /// The number of acknowledged [`writes`], transfers or commits.
    written: AtomicU64,
    /// The time until which more than one machine counts as faulty, in milliseconds.
    faulty_until: AtomicU64,
    wrong: Mutex<Vec<String>>,
}

impl Shared {
    fn new() -> Arc<Shared> {
        Arc::new(Shared {
            began: Instant::now(),
            over: AtomicBool::new(false),
            until: AtomicU64::new(0),
            answered: AtomicU64::new(0),
            answered_at: Default::default(),
            longest_gap_ms: AtomicU64::new(0),
            written: AtomicU64::new(0),
            faulty_until: AtomicU64::new(0),
            wrong: Mutex::new(Vec::new()),
        })
    }
    fn now(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }
    /// Records the time of a response.
    fn answer(&self, client: usize) {
        let now = self.now();
        self.longest_gap_ms.fetch_max(now - self.answered_at[client].swap(now, Relaxed), Relaxed);
    }
    fn log(&self, what: &str) {
        println!("{:>8.1} s  {what}", self.now() as f64 / 1000.0);
    }
    fn wrong(&self, what: String) {
        self.log(&format!("WRONG: {what}"));
        self.wrong.lock().unwrap().push(what);
    }
}

struct Machine {
    /// The name of the network namespace.
    net: String,
    address: String,
    /// The mount point of the disk.
    dir: PathBuf,
    supervisor: Option<Child>,
    log_reader: Option<JoinHandle<()>>,
    /// The process id of each node by name, as the supervisor reports them.
    nodes: Arc<Mutex<BTreeMap<String, String>>>,
    /// The end of the machine's latest fault, in milliseconds. It may be in the future.
    faulty_until: Arc<AtomicU64>,
}

struct World {
    program: PathBuf,
    dir: PathBuf,
    bridge: String,
    machines: Mutex<Vec<Machine>>,
    shared: Arc<Shared>,
}

impl World {
    fn new(program: &Path) -> World {
        let id = std::process::id();
        let dir = std::env::temp_dir().join(format!("anabranch-faults-{id}"));
        let (bridge, subnet) = (format!("af{id}"), format!("10.83.{}", id % 256));
        let file = dir.join("kv.toml");
        std::fs::create_dir_all(&dir).expect("a directory for the run");
        let mut text = String::from(
            "protocol = \"multi_paxos\"\ntls = \"tls\"\n[params]\nkeep = 2000\n[limits]\nsnapshot_bytes = 1000000\n",
        );
        for (port, role) in ROLES.iter().enumerate() {
            let all: Vec<String> = (1..=MACHINES).map(|i| format!("\"{subnet}.{i}:700{port}\"")).collect();
            text += &format!("[roles.{role}]\ninstances = {MACHINES}\naddresses = [{}]\n", all.join(", "));
        }
        std::fs::write(&file, text).expect("a deployment file");
        must(&format!("{} certify {}", program.display(), file.display()));
        // From here on, `drop` removes whatever has been created.
        let world = World {
            program: program.into(),
            dir: dir.clone(),
            bridge: bridge.clone(),
            machines: Mutex::new(Vec::new()),
            shared: Shared::new(),
        };
        network::add_bridge(&bridge, &subnet);
        for i in 0..MACHINES {
            let (net, disk) = (format!("{bridge}-{i}"), dir.join(format!("m{i}")));
            let (address, at) = (format!("{subnet}.{}", i + 1), disk.display());
            world.machines.lock().unwrap().push(Machine {
                net: net.clone(),
                address: address.clone(),
                dir: disk.clone(),
                supervisor: None,
                log_reader: None,
                nodes: Arc::default(),
                faulty_until: Arc::default(),
            });
            network::add_machine(&net, &bridge, &address);
            must(&format!(
                "set -e; mkdir {at}; truncate -s 400M {at}.img; mkfs.ext4 -q -m 0 {at}.img; mount -o loop {at}.img {at}
                 cp -r {} {} {at}/",
                file.display(),
                dir.join("tls").display(),
            ));
            let nodes = ROLES.map(|role| format!("{role}.{i}")).join(" ");
            must(&format!("{} init {at}/kv.toml {nodes}", world.program.display()));
        }
        world
    }

    /// Starts a machine's supervisor, and a thread that reads its events.
    fn launch(&self, i: usize) {
        let machine = &mut self.machines.lock().unwrap()[i];
        let log = |what: &str| {
            let path = self.dir.join(format!("m{i}.{what}"));
            File::options().create(true).append(true).open(path).expect("a log")
        };
        let mut supervisor = Command::new("nsenter")
            .arg(format!("--net=/run/netns/{}", machine.net))
            .arg(&self.program)
            .args(["deploy", "--format", "json"])
            .arg(machine.dir.join("kv.toml"))
            .args(ROLES.map(|role| format!("{role}.{i}")))
            .process_group(0) // Ctrl-C is for this program
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log("log"))
            .spawn()
            .expect("the program starts");
        let lines = BufReader::new(supervisor.stdout.take().expect("piped")).lines().map_while(Result::ok);
        let (nodes, faulty_until, shared, mut events) =
            (machine.nodes.clone(), machine.faulty_until.clone(), self.shared.clone(), log("events"));
        machine.supervisor = Some(supervisor);
        machine.log_reader = Some(spawn(move || {
            for line in lines {
                let _ = writeln!(events, "{} {line}", shared.now());
                let event: serde_json::Value = serde_json::from_str(&line).expect("an object a line");
                let text = |name: &str| event[name].as_str().unwrap_or_default().to_string();
                match &*text("event") {
                    "listening" => _ = nodes.lock().unwrap().insert(text("node"), event["pid"].to_string()),
                    "ended" => {
                        nodes.lock().unwrap().remove(&text("node"));
                        let message = format!("{} ended: {}", text("node"), text("how"));
                        match faulty_until.load(Relaxed) + RECOVERY.as_millis() as u64 > shared.now() {
                            true => shared.log(&message),
                            false => shared.wrong(format!("{message}, and nothing was done to it")),
                        }
                    }
                    _ => {}
                }
            }
        }));
    }

    /// Stops a machine's supervisor, and with it its nodes.
    fn end(&self, i: usize, signal: &str) {
        let machine = &mut self.machines.lock().unwrap()[i];
        if let Some(mut supervisor) = machine.supervisor.take() {
            let _ = sh(&format!("kill -{signal} {}", supervisor.id()));
            let _ = supervisor.wait();
            // The supervisor's output is closed when the last node has exited.
            let _ = machine.log_reader.take().expect("heard since it began").join();
            machine.nodes.lock().unwrap().clear();
        }
    }

    fn run(&self, length: Duration, seed: u64) -> Vec<String> {
        println!("seed {seed}: {} minutes in {}", length.as_secs_f64() / 60.0, self.dir.display());
        (0..MACHINES).for_each(|i| self.launch(i));
        let (file, shared) = (self.dir.join("kv.toml"), self.shared.clone());
        let status = format!("{} status {}", self.program.display(), file.display());
        must(&format!("{status} --wait 1min"));
        let deployment = Deployment::load(&file, multi_paxos::protocol()).expect("as written");
        let clients = {
            let (deployment, shared) = (deployment.clone(), shared.clone());
            spawn(move || kv::load(multi_paxos::protocol(), &deployment, &shared, seed))
        };
        shared.until.store(shared.now() + length.as_millis() as u64, Relaxed);
        let interrupted = shared.clone();
        spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            if runtime.block_on(tokio::signal::ctrl_c()).is_ok() {
                interrupted.log("interrupted: stopping gracefully");
                interrupted.until.store(0, Relaxed);
            }
        });
        self.inject_faults(&deployment, seed);
        shared.log("no more faults");
        if let Err(error) = sh(&format!("{status} --wait 2min")) {
            shared.wrong(format!("not all nodes recovered: {error}"));
        }
        shared.over.store(true, Relaxed);
        match clients.join() {
            Ok(report) => println!("{report}"),
            Err(_) => shared.wrong("the clients failed, see above".into()),
        }
        std::mem::take(&mut *shared.wrong.lock().unwrap())
    }

    /// Injects and heals faults until the time is up.
    fn inject_faults(&self, deployment: &Deployment, seed: u64) {
        let (shared, mut rng) = (&self.shared, Rng::part(seed, 1000));
        // For each active fault: when to heal it, its machine, and the command that heals it.
        let mut repairs: Vec<(u64, usize, String)> = Vec::new();
        // A node that has lost its disk and has not recovered yet.
        let mut lost: Option<(usize, &str, u64)> = None;
        while shared.now() < shared.until.load(Relaxed) || !repairs.is_empty() || lost.is_some() {
            sleep(Duration::from_millis(100));
            let (now, until) = (shared.now(), shared.until.load(Relaxed));
            while let Some(due) = repairs.iter().position(|repair| repair.0 <= now) {
                let (_, i, repair) = repairs.swap_remove(due);
                shared.log(&format!("m{i}: over: {repair}"));
                match &*repair {
                    "launch" => self.launch(i),
                    // The process may have exited in the meantime.
                    repair => _ = sh(repair),
                }
            }
            if let Some((i, role, since)) = lost {
                self.mark_faulty(i, now);
                if has_recovered(deployment, i, role) {
                    shared.log(&format!("m{i}: {role}.{i} has recovered"));
                    lost = None;
                } else if now > since + 180_000 {
                    return shared.wrong(format!("{role}.{i} does not recover"));
                }
            }
            if now >= until || !rng.percent(5) {
                continue;
            }
            // Most faults hit one machine, which is chosen again every minute. A few hit any machine.
            let i = match rng.percent(15) {
                true => rng.below(MACHINES),
                false => Rng::part(seed, 2000 + now / 60_000).below(MACHINES),
            };
            let (role, length) = (*rng.pick(&ROLES), [300, 2000, 8000, 20_000][rng.below(4)]);
            let (net, dir, address, pid, up) = {
                let machine = &self.machines.lock().unwrap()[i];
                let pid = machine.nodes.lock().unwrap().get(&format!("{role}.{i}")).cloned();
                (
                    machine.net.clone(),
                    machine.dir.display().to_string(),
                    machine.address.clone(),
                    pid.unwrap_or_default(),
                    machine.supervisor.is_some(),
                )
            };
            let from = &self.machines.lock().unwrap()[rng.below(MACHINES)].address.clone();
            let nft = |rule: &str| network::filter(&net, rule);
            let whole = network::heal(&net);
            let (what, command, repair) = match rng.below(13) {
                0 | 1 if !pid.is_empty() => {
                    (format!("{role}.{i} is killed"), format!("kill -9 {pid}"), String::new())
                }
                2 | 3 if !pid.is_empty() => (
                    format!("{role}.{i} is stopped"),
                    format!("kill -STOP {pid}"),
                    format!("kill -CONT {pid}"),
                ),
                4 => ("is cut off".into(), network::isolate(&net, &address), whole),
                5 if *from != address => {
                    (format!("hears nothing of {from}"), nft(&format!("ip saddr {from} drop")), whole)
                }
                6 => {
                    let percent = [3, 20, 60][rng.below(3)];
                    (
                        format!("loses {percent}% of all packets"),
                        nft(&format!("numgen random mod 100 < {percent} drop")),
                        whole,
                    )
                }
                7 => ("its disk hangs".into(), format!("fsfreeze -f {dir}"), format!("fsfreeze -u {dir}")),
                8 => (
                    "its disk is full".into(),
                    format!(
                        "fallocate -l $(($(df --output=avail -B1 {dir} | tail -1) * 9 / 10)) {dir}/full
                         dd if=/dev/zero bs=64k status=none >> {dir}/full 2>/dev/null; test -s {dir}/full"
                    ),
                    format!("rm {dir}/full"),
                ),
                9 if up && !repairs.iter().any(|repair| repair.1 == i) => {
                    shared.log(&format!("m{i}: the supervisor is killed"));
                    self.mark_faulty(i, now + length);
                    self.end(i, "KILL");
                    repairs.push((now + length, i, "launch".into()));
                    continue;
                }
                // Never lose two disks at once: operators must replace nodes one at a time.
                10 if up && lost.is_none() && !repairs.iter().any(|repair| repair.1 == i) => {
                    shared.log(&format!("m{i}: {role}.{i} loses its data directory and is replaced"));
                    self.mark_faulty(i, now + 20_000);
                    self.end(i, "TERM");
                    must(&format!("rm -r {dir}/data/{role}.{i}"));
                    self.launch(i);
                    sleep(Duration::from_millis(rng.below(3000) as u64));
                    if let Err(error) =
                        sh(&format!("{} replace --force {dir}/kv.toml {role}.{i}", self.program.display()))
                    {
                        shared.wrong(format!("a lost data directory cannot be replaced: {error}"));
                    }
                    self.mark_faulty(i, shared.now());
                    lost = Some((i, role, now));
                    continue;
                }
                11 => {
                    let port = 7000 + rng.below(3);
                    shared.log(&format!("m{i}: garbage is sent to port {port}"));
                    let mut rng = Rng::new(rng.word());
                    spawn(move || send_garbage(&format!("{address}:{port}"), &mut rng));
                    continue;
                }
                // Start the node on a second machine too, from a copy of the deployment file with another address.
                12 if !pid.is_empty() => {
                    let (other, at) = {
                        let machine = &self.machines.lock().unwrap()[(i + 1) % MACHINES];
                        (machine.net.clone(), machine.address.clone())
                    };
                    shared.log(&format!("m{i}: {role}.{i} is started a second time, at {at}"));
                    let twin = self.dir.join(format!("twin-{now}"));
                    let (own, twin, program) = (self.dir.display(), twin.display(), self.program.display());
                    let port = 7000 + ROLES.iter().position(|name| *name == role).expect("a role");
                    let start = format!(
                        "mkdir {twin} && cp -r {own}/tls {twin}/ && sed 's/{address}:{port}/{at}:7100/' {own}/kv.toml > {twin}/kv.toml
                         timeout 10 nsenter --net=/run/netns/{other} {program} node {twin}/kv.toml {role}.{i} 2>&1 | tail -n 1"
                    );
                    let shared = shared.clone();
                    spawn(move || {
                        shared
                            .log(&format!("the second {role}.{i}: {}", sh(&start).unwrap_or_default().trim()))
                    });
                    continue;
                }
                _ => continue,
            };
            // Skip a fault that is already active, because the first repair would end both. Also skip a second disk
            // fault, because a hung disk accepts no changes.
            let busy = |(_, at, other): &(u64, usize, String)| {
                *at == i && (*other == repair || other.contains(&dir) && repair.contains(&dir))
            };
            if !repair.is_empty() && repairs.iter().any(busy) {
                continue;
            }
            let length = if repair.is_empty() { 0 } else { length };
            self.mark_faulty(i, now + length);
            match sh(&command) {
                Ok(_) => shared.log(&format!("m{i}: {what}, for {:.1} s", length as f64 / 1000.0)),
                Err(error) => shared.log(&format!("m{i}: could not be done: {error}")),
            }
            if !repair.is_empty() {
                repairs.push((shared.now() + length, i, repair));
            }
        }
    }

    /// Marks machine `i` as faulty until `until`. While two machines are faulty, no responses are required.
    fn mark_faulty(&self, i: usize, until: u64) {
        let machines = self.machines.lock().unwrap();
        machines[i].faulty_until.fetch_max(until, Relaxed);
        let mut ends: Vec<u64> = machines.iter().map(|machine| machine.faulty_until.load(Relaxed)).collect();
        ends.sort_unstable();
        let both = ends[MACHINES - 2] + RECOVERY.as_millis() as u64;
        if both > self.shared.now() {
            self.shared.faulty_until.fetch_max(both, Relaxed);
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        let made = self.machines.lock().unwrap().len();
        for i in 0..made {
            let (net, dir) = {
                let machine = &self.machines.lock().unwrap()[i];
                for pid in machine.nodes.lock().unwrap().values() {
                    let _ = sh(&format!("kill -CONT {pid}"));
                }
                (machine.net.clone(), machine.dir.display().to_string())
            };
            let _ = sh(&format!("fsfreeze -u {dir}"));
            self.end(i, "TERM");
            let _ = sh(&format!(
                "mkdir {dir}.kept; cp -r {dir}/data {dir}.kept/; umount {dir} && rmdir {dir} && rm {dir}.img; ip netns del {net}"
            ));
        }
        let _ = sh(&format!("ip link del {}", self.bridge));
    }
}

/// Whether a node that lost its data directory has recovered its state.
fn has_recovered(deployment: &Deployment, i: usize, role: &str) -> bool {
    let node = ROLES.iter().position(|name| *name == role).expect("a role") * MACHINES + i;
    let Ok(mut control) = Control::connect(multi_paxos::protocol(), deployment, NodeIndex(node as u32))
    else {
        return false;
    };
    match role {
        "acceptor" => control.rows("back").is_ok_and(|rows| !rows.is_empty()),
        "replica" => control.rows("lost").is_ok_and(|rows| rows.is_empty()),
        _ => true,
    }
}

/// Sends random bytes to a node's port, like a port scanner.
fn send_garbage(address: &str, rng: &mut Rng) {
    let mut kept = Vec::new();
    for _ in 0..100 {
        let Ok(mut socket) = TcpStream::connect(address) else { continue };
        let _ = socket.set_read_timeout(Some(Duration::from_millis(20)));
        let mut bytes: Vec<u8> = (0..rng.below(3000)).map(|_| rng.word() as u8).collect();
        if rng.percent(50) {
            // The start of a TLS handshake.
            bytes.splice(0..0, [22, 3, 1, rng.below(64) as u8, rng.word() as u8, 1]);
        }
        let _ = socket.write_all(&bytes);
        let _ = socket.read(&mut [0; 100]);
        kept.push(socket);
    }
}
