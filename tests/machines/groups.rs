//! Scaled protocols with TLS, each process in its own network namespace under a loop that only restarts it. Under load,
//! single members of groups that share fate are killed, paused and partitioned. Sharded MultiPaxos runs on three hosts
//! with two workers each. Those hosts are also restarted gracefully, and killed all at once.
//!
//! ```text
//! cargo test --test machines -- --faults 201 --seed 7
//! cargo test --test machines -- --faults 21 --protocol two_pc_scaled --partitions 5 --fault kill
//! cargo test --test machines -- --faults 100 --protocol multi_paxos_sharded
//! cargo test --test machines -- --faults 100 --protocol partitioned_store --grow    # or ledger_scaled, or two_pc
//! ```
//!
//! The run fails if a history is wrong, if an acknowledged write is lost, if a node exits by itself, if the deployment
//! does not serve after a fault, or if MultiPaxos does not serve during the fault of one machine.
//! `--durability speculative` changes the durability of the deployments without shards or [`replicas`].

mod replicas;

use crate::{Shared, commits, kv, must, network, option, program, sh, transfers, writes, written};
use crate::{ledger::ledger_scaled, store::partitioned_store};
use anabranch::control::Control;
use anabranch::core::node::{NodeIndex, Protocol, fate_groups};
use anabranch::deploy::Deployment;
use anabranch_protocols::multi_paxos::multi_paxos_scaled::multi_paxos_scaled;
use anabranch_protocols::multi_paxos::multi_paxos_sharded::multi_paxos_sharded;
use anabranch_protocols::two_pc::{two_pc, two_pc_scaled::two_pc_scaled};
use anabranch_verifier::random::Rng;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

/// The last two are only for hosts with workers.
const FAULTS: [&str; 5] = ["kill", "pause", "partition", "restart", "kill-all"];
/// The durations of faults. The last one outlasts the timeout of a silent connection.
const LENGTHS_MS: [u64; 6] = [0, 100, 300, 300, 1500, 6000];

/// Runs clients until the run is over, checks what they were told, and returns a report.
type Load = fn(&dyn Protocol, &Deployment, &Arc<Shared>, u64) -> String;

struct Case {
    name: &'static str,
    protocol: &'static dyn Protocol,
    program: PathBuf,
    instances: &'static [u32],
    loads: &'static [Load],
    /// Whether each instance number has a host with two workers. Otherwise each node has a machine.
    has_workers: bool,
    /// Whether each node has a replica on each of three hosts instead.
    has_replicas: bool,
}

fn number(name: &str, default: u64) -> u64 {
    option(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} wants a number")))
}

pub fn test() {
    if let Err(missing) = sh("which ip nft nsenter && unshare --net true") {
        assert!(option("--faults").is_none(), "this machine cannot do it: {missing}");
        return eprintln!("SKIPPED: it takes root, `ip`, `nft` and `nsenter`: {missing}");
    }
    let case = |name, protocol, program, instances, loads, hosts: (bool, bool)| {
        let (has_workers, has_replicas) = hosts;
        Case { name, protocol, program, instances, loads, has_workers, has_replicas }
    };
    let (alone, workers, replicas) = ((false, false), (true, false), (true, true));
    let own = || std::env::current_exe().expect("this program");
    let (commit, store): (&[Load], &[Load]) = (&[commits::load], &[writes::load, kv::load]);
    let mut cases = vec![
        case("two_pc_scaled", two_pc_scaled::protocol(), program(), &[1, 3], commit, alone),
        case("written", written::two_pc_scaled::protocol(), own(), &[1, 3], commit, alone),
        case("multi_paxos_scaled", multi_paxos_scaled::protocol(), program(), &[2, 3, 3], &[kv::load], alone),
        case("multi_paxos_sharded", multi_paxos_sharded::protocol(), program(), &[3, 3, 3], store, workers),
        case("ledger_scaled", ledger_scaled::protocol(), own(), &[1], &[transfers::load], replicas),
        case("partitioned_store", partitioned_store::protocol(), own(), &[1], store, replicas),
        case("two_pc", two_pc::protocol(), program(), &[1, 3], commit, replicas),
    ];
    let names = Vec::from_iter(cases.iter().map(|case| case.name));
    cases.retain(|case| option("--protocol").is_none_or(|name| name == case.name));
    assert!(!cases.is_empty(), "--protocol wants one of {names:?}");
    for (index, case) in cases.iter().enumerate() {
        let (count, usual) = (cases.len() as u64, if case.has_replicas { 3 } else { 6 });
        let mut cluster = Cluster::new(case, index);
        cluster.run(number("--faults", count * usual).div_ceil(count) as usize, index);
        let (dir, wrong) = (cluster.dir.clone(), cluster.shared.wrong.lock().unwrap().join("\n"));
        drop(cluster);
        assert!(wrong.is_empty(), "{}: {wrong}\nsee {}", case.name, dir.display());
        std::fs::remove_dir_all(dir).expect("its nodes have exited");
    }
}

/// A network namespace with one process.
struct Machine {
    name: String,
    nodes: Vec<NodeIndex>,
    net: String,
    address: String,
    command: Command,
    process: Option<Child>,
    /// Whether the process is prevented from restarting.
    is_off: bool,
}

impl Machine {
    /// One iteration of the machine's restart loop, which knows nothing of other nodes.
    fn supervise(&mut self, shared: &Shared) {
        if self.process.take_if(|process| process.try_wait().expect("a child").is_some()).is_some() {
            shared.wrong(format!("{} exited by itself", self.name));
        }
        if self.process.is_none() && !self.is_off {
            self.process = Some(self.command.spawn().expect("the program starts"));
        }
    }

    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Waits for the process to exit after SIGTERM.
    fn expect_graceful_exit(&mut self) {
        let deadline = Instant::now() + Duration::from_secs(90);
        while let Some(process) = &mut self.process {
            if let Some(status) = process.try_wait().expect("a child") {
                assert!(status.success(), "{} does not stop gracefully: {status}", self.name);
                self.process = None;
            }
            assert!(Instant::now() < deadline, "{} does not stop", self.name);
            sleep(Duration::from_millis(20));
        }
    }

    fn set_fault(&mut self, fault: &str, is_on: bool) {
        let signal = |name: &str| {
            self.process.iter().for_each(|process| _ = must(&format!("kill -{name} {}", process.id())))
        };
        match (fault, is_on) {
            ("kill" | "kill-all", _) => {
                self.kill();
                self.is_off = is_on;
            }
            ("restart", _) => {
                signal("TERM");
                self.expect_graceful_exit();
                self.is_off = is_on;
            }
            ("pause", true) => signal("STOP"),
            ("pause", false) => signal("CONT"),
            ("partition", true) => _ = must(&network::isolate(&self.net, &self.address)),
            ("partition", false) => _ = must(&network::heal(&self.net)),
            _ => panic!("--fault wants one of {FAULTS:?}"),
        }
    }
}

struct Cluster<'a> {
    case: &'a Case,
    dir: PathBuf,
    bridge: String,
    subnet: String,
    deployment: Deployment,
    machines: Vec<Machine>,
    shared: Arc<Shared>,
    /// With workers: the incarnation of each node in each process, and the most snapshots that one of them has taken.
    incarnations: BTreeMap<(u32, NodeIndex), u64>,
    snapshots: u64,
}

impl<'a> Cluster<'a> {
    fn new(case: &'a Case, index: usize) -> Cluster<'a> {
        let id = std::process::id();
        let (bridge, subnet) = (format!("ag{index}{id}"), format!("10.{}.{}", 85 + index, id % 256));
        let dir = std::env::temp_dir().join(format!("anabranch-{}-{id}", case.name));
        let (file, at) = (dir.join("d.toml"), dir.display().to_string());
        std::fs::create_dir_all(&dir).expect("a directory for the run");
        std::fs::write(&file, deployment_file(case, &subnet, &at)).expect("a deployment file");
        must(&format!("{} certify {at}/d.toml", case.program.display()));
        let deployment = Deployment::load(&file, case.protocol).expect("as written");
        // From here on `drop` removes whatever exists.
        let mut cluster = Cluster {
            case,
            dir,
            bridge,
            subnet,
            deployment,
            machines: Vec::new(),
            shared: Shared::new(),
            incarnations: BTreeMap::new(),
            snapshots: 0,
        };
        network::add_bridge(&cluster.bridge, &cluster.subnet);
        for process in cluster.deployment.processes(case.protocol) {
            cluster.add_machine(process.name.clone(), process.nodes());
        }
        // `init` asks the other nodes, and would wait for machines that do not exist yet.
        for Machine { name, .. } in &cluster.machines {
            must(&format!("{} init {at}/{name}/d.toml {name}", case.program.display()));
        }
        cluster
    }

    /// Creates a machine with the next address, and copies the deployment file to it.
    fn add_machine(&mut self, name: String, nodes: Vec<NodeIndex>) {
        let (i, at) = (self.machines.len(), self.dir.display().to_string());
        let (net, address) = (format!("{}-{i}", self.bridge), format!("{}.{}", self.subnet, i + 1));
        let own = nodes.iter().map(|&node| format!(" tls/{}.pem", self.deployment.node_name(node)));
        let certificates = match self.case.has_replicas {
            // Any replica may move here, and `replace` runs here.
            true => "tls/*.pem".to_string(),
            false => format!("tls/authority.pem{}", String::from_iter(own)),
        };
        must(&format!("cd {at}; mkdir {name}; cp --parents d.toml {certificates} {name}"));
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{net}")).arg(&self.case.program);
        command.args(["node", &format!("{at}/{name}/d.toml"), &name]);
        command.stderr(File::create(format!("{at}/{name}.log")).expect("a log file"));
        let machine = Machine { name, nodes, net, address, command, process: None, is_off: false };
        let machine = self.machines.push_mut(machine);
        network::add_machine(&machine.net, &self.bridge, &machine.address);
    }

    /// Runs the case with this `index` under load.
    fn run(&mut self, faults: usize, index: usize) {
        let (protocol, seed) = (self.case.protocol, number("--seed", 1) + index as u64);
        println!("{}: {} machines, {faults} faults, seed {seed}", self.case.name, self.machines.len());
        self.wait_ready(&self.deployment.nodes());
        let loads = Vec::from_iter(self.case.loads.iter().map(|&load| {
            let (deployment, shared) = (self.deployment.clone(), self.shared.clone());
            spawn(move || load(protocol, &deployment, &shared, seed))
        }));
        self.wait_served("it does not serve");
        match self.case.has_replicas {
            // Two cases with three faults each then cover all kinds.
            true => self.fail_replicas(faults, 3 * index, seed),
            false => self.fail_members(faults, seed),
        }
        self.shared.over.store(true, Relaxed);
        for clients in loads {
            println!("{}", clients.join().expect("the clients failed, see above"));
        }
    }

    fn fail_members(&mut self, faults: usize, seed: u64) {
        let Case { protocol, has_workers, .. } = *self.case;
        let (groups, kinds) = match has_workers {
            true => (vec![self.deployment.nodes()], &FAULTS[..]),
            false => (fate_groups(protocol.role_infos, &self.deployment.layout()), &FAULTS[..3]),
        };
        let (mut rng, mut recoveries) = (Rng::part(seed, 1000), Vec::new());
        for turn in 0..faults {
            let fault = option("--fault").unwrap_or(kinds[turn % kinds.len()].into());
            let group = rng.pick(&groups);
            let node = *rng.pick(group);
            // With workers, 30 turns give each fault each length, and the first partition is the longest.
            let length =
                if has_workers { LENGTHS_MS[(turn + 3) % LENGTHS_MS.len()] } else { *rng.pick(&LENGTHS_MS) };
            let is_total = fault == "kill-all";
            let is_hit = |machine: &&mut Machine| is_total || machine.nodes.contains(&node);
            let names =
                Vec::from_iter(self.machines.iter_mut().filter(is_hit).map(|machine| machine.name.clone()));
            self.shared.log(&format!("{fault} {} for {length} ms", names.join(", ")));
            if is_total {
                self.shared.faulty_until.store(u64::MAX, Relaxed);
                // Signal all processes before waiting for any.
                for process in self.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
                    process.kill().expect("a child");
                }
            }
            self.machines.iter_mut().filter(is_hit).for_each(|machine| machine.set_fault(&fault, true));
            self.pass(length);
            if self.case.name.starts_with("multi_paxos") && length > 1000 && !is_total {
                self.wait_served("it does not serve during the fault");
            }
            self.machines.iter_mut().filter(is_hit).for_each(|machine| machine.set_fault(&fault, false));
            let healed = Instant::now();
            // A restarted member is ready only once the whole group has reset.
            self.wait_ready(&[node]);
            self.wait_served("it does not serve after the fault");
            recoveries.extend((fault == "kill").then(|| healed.elapsed().as_millis()));
            self.wait_ready(group);
            self.shared.faulty_until.store(0, Relaxed);
            self.pass(rng.below(300) as u64);
        }
        assert!(!has_workers || faults < FAULTS.len() || self.snapshots > 0, "no node has taken a snapshot");
        recoveries.sort_unstable();
        if let Some((median, longest)) = recoveries.get(recoveries.len() / 2).zip(recoveries.last()) {
            println!(
                "from a member's restart until its group serves: median {median} ms, at most {longest} ms"
            );
        }
    }

    /// Runs the restart loops until a condition holds.
    fn wait(&mut self, otherwise: &str, mut holds: impl FnMut(&Self) -> bool) {
        self.wait_for(otherwise, |cluster| holds(cluster).then_some(()));
    }

    fn wait_for<T>(&mut self, otherwise: &str, mut find: impl FnMut(&Self) -> Option<T>) -> T {
        let deadline = Instant::now() + Duration::from_secs(90);
        loop {
            self.machines.iter_mut().for_each(|machine| machine.supervise(&self.shared));
            if let Some(found) = find(self) {
                return found;
            }
            assert!(Instant::now() < deadline, "{}: {otherwise}; see {}", self.case.name, self.dir.display());
            sleep(Duration::from_millis(20));
        }
    }

    fn pass(&mut self, ms: u64) {
        let end = self.shared.now() + ms;
        self.wait("the clock has stopped", |cluster| cluster.shared.now() >= end);
    }

    fn wait_ready(&mut self, nodes: &[NodeIndex]) {
        self.wait("not all nodes become ready", |cluster| {
            let stats = |node| Control::connect(cluster.case.protocol, &cluster.deployment, node)?.stats();
            nodes.iter().all(|&node| stats(node).is_ok_and(|stats| stats.ready))
        });
        // A replica's incarnation changes with each failover.
        if self.case.has_workers && !self.case.has_replicas {
            nodes.iter().for_each(|&node| self.check_incarnation(node));
        }
    }

    /// A host's process restarts a node that exits, so only the node's incarnation shows the exit.
    fn check_incarnation(&mut self, node: NodeIndex) {
        let control = Control::connect(self.case.protocol, &self.deployment, node);
        let stats = control.and_then(|mut control| control.stats()).expect("the node is ready");
        self.snapshots = self.snapshots.max(stats.counters.snapshots);
        let earlier = self.incarnations.insert((stats.pid, node), stats.incarnation);
        if earlier.is_some_and(|earlier| earlier != stats.incarnation) {
            self.shared.wrong(format!("{} exited by itself", stats.node));
        }
    }

    /// Waits for more successful requests than can have been in flight.
    fn wait_served(&mut self, otherwise: &str) {
        let counts = |shared: &Shared| [&shared.answered, &shared.written].map(|count| count.load(Relaxed));
        let enough = counts(&self.shared).map(|count| count + 2 * crate::CLIENTS as u64);
        self.wait(otherwise, |cluster| {
            let [answered, written] = counts(&cluster.shared);
            answered >= enough[0] && (written >= enough[1] || !cluster.case.has_workers)
        });
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        for machine in &mut self.machines {
            machine.kill();
            let _ = sh(&format!("ip netns del {}", machine.net));
        }
        let _ = sh(&format!("ip link del {}", self.bridge));
    }
}

fn deployment_file(case: &Case, subnet: &str, dir: &str) -> String {
    let durability = option("--durability").filter(|_| !case.protocol.is_sharded && !case.has_replicas);
    let (name, durability) = (case.protocol.name, durability.unwrap_or("group-commit".into()));
    let mut text = format!(
        "protocol = '{name}'\ndurability = '{durability}'\ntls = 'tls'\nevents_dir = '{dir}/events'\n"
    );
    if case.has_workers {
        text += "workers = 2\nlimits.snapshot_bytes = 4096\n";
        text += if case.has_replicas { "" } else { "params.keep = 500\n" };
    }
    let mut addresses = (1..).map(|host| format!("{subnet}.{host}:7000"));
    for (role, info) in
        Deployment::local(case.protocol, case.instances).roles.iter().zip(case.protocol.role_infos)
    {
        let partitions = number("--partitions", if case.has_workers { 4 } else { 2 }) as u32;
        let partitions = if info.partitioned { partitions } else { 1 };
        let address = |node: u32| match case.has_workers {
            true => format!("{subnet}.{}:{}", 1 + node / partitions, 7000 + node % partitions % 2),
            false => addresses.next().expect("they do not end"),
        };
        let replicas = |node: u32| [1, 2, 3].map(|host| format!("{subnet}.{host}:{}", 7000 + node % 2));
        let nodes = 0..role.instances * partitions;
        text += &format!("[roles.{}]\npartitions = {partitions}\n", role.name);
        text += &match case.has_replicas {
            true => format!("replicas = 3\naddresses = {:?}\n", Vec::from_iter(nodes.map(replicas))),
            false => format!("addresses = {:?}\n", Vec::from_iter(nodes.map(address))),
        };
        text.extend(info.whole.is_none().then(|| format!("instances = {}\n", role.instances)));
    }
    text
}
