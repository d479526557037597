//! Scaled protocols with TLS, each node in its own network namespace under a loop that only restarts it. Under load,
//! single members of groups that share fate are killed, paused and partitioned.
//!
//! ```text
//! cargo test --test machines -- --faults 201 --seed 7
//! cargo test --test machines -- --faults 21 --protocol two_pc_scaled --partitions 5 --fault kill
//! ```
//!
//! The run fails if a history is wrong, if a node exits by itself, if the deployment does not serve after a fault, or
//! if MultiPaxos does not serve during one. `--durability speculative` changes the deployments' durability.

use crate::{Shared, commits, kv, must, network, option, program, sh, written};
use anabranch::control::Control;
use anabranch::core::node::{NodeIndex, Protocol, fate_groups};
use anabranch::deploy::Deployment;
use anabranch_protocols::multi_paxos::multi_paxos_scaled::multi_paxos_scaled;
use anabranch_protocols::two_pc::two_pc_scaled::two_pc_scaled;
use anabranch_verifier::random::Rng;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

const FAULTS: [&str; 3] = ["kill", "pause", "partition"];
/// The durations of faults. The last one outlasts the timeout of a silent connection.
const LENGTHS_MS: [u64; 6] = [0, 100, 300, 300, 1500, 6000];

struct Case {
    name: &'static str,
    protocol: &'static dyn Protocol,
    program: PathBuf,
    instances: &'static [u32],
    /// Whether it is MultiPaxos, and not two-phase commit.
    is_replicated: bool,
}

fn number(name: &str, default: u64) -> u64 {
    option(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} wants a number")))
}

pub fn test() {
    if let Err(missing) = sh("which ip nft nsenter && unshare --net true") {
        assert!(option("--faults").is_none(), "this machine cannot do it: {missing}");
        return eprintln!("SKIPPED: it takes root, `ip`, `nft` and `nsenter`: {missing}");
    }
    let commit =
        |name, protocol, program| Case { name, protocol, program, instances: &[1, 3], is_replicated: false };
    let mut cases = vec![
        commit("two_pc_scaled", two_pc_scaled::protocol(), program()),
        commit("written", written::two_pc_scaled::protocol(), std::env::current_exe().expect("this program")),
        Case {
            name: "multi_paxos_scaled",
            protocol: multi_paxos_scaled::protocol(),
            program: program(),
            instances: &[2, 3, 3],
            is_replicated: true,
        },
    ];
    cases.retain(|case| option("--protocol").is_none_or(|name| name == case.name));
    assert!(!cases.is_empty(), "--protocol wants two_pc_scaled, written or multi_paxos_scaled");
    let faults = number("--faults", 18).div_ceil(cases.len() as u64);
    for (index, case) in cases.iter().enumerate() {
        let mut cluster = Cluster::new(case, index);
        cluster.run(faults as usize, number("--seed", 1) + index as u64);
        let (dir, wrong) = (cluster.dir.clone(), cluster.shared.wrong.lock().unwrap().join("\n"));
        drop(cluster);
        assert!(wrong.is_empty(), "{}: {wrong}\nsee {}", case.name, dir.display());
        std::fs::remove_dir_all(dir).expect("its nodes have exited");
    }
}

/// A network namespace with one node.
struct Machine {
    name: String,
    net: String,
    address: String,
    command: Command,
    process: Option<Child>,
    /// Whether the node is prevented from restarting.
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

    fn set_fault(&mut self, fault: &str, is_on: bool) {
        let signal = |name: &str| {
            self.process.iter().for_each(|process| _ = must(&format!("kill -{name} {}", process.id())))
        };
        match (fault, is_on) {
            ("kill", _) => {
                self.kill();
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
    deployment: Deployment,
    machines: Vec<Machine>,
    shared: Arc<Shared>,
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
        let mut cluster =
            Cluster { case, dir, bridge, deployment, machines: Vec::new(), shared: Shared::new() };
        network::add_bridge(&cluster.bridge, &subnet);
        for node in 0..cluster.deployment.layout().nodes() {
            let name = cluster.deployment.node_name(NodeIndex(node));
            let (net, address) = (format!("{}-{node}", cluster.bridge), format!("{subnet}.{}", node + 1));
            must(&format!(
                "cd {at}; mkdir {name}; cp --parents d.toml tls/authority.pem tls/{name}.pem {name}"
            ));
            must(&format!("{} init {at}/{name}/d.toml {name}", cluster.case.program.display()));
            let mut command = Command::new("nsenter");
            command.arg(format!("--net=/run/netns/{net}")).arg(&case.program).args([
                "node",
                &format!("{at}/{name}/d.toml"),
                &name,
            ]);
            command.stderr(File::create(format!("{at}/{name}.log")).expect("a log file"));
            let machine = cluster.machines.push_mut(Machine {
                name,
                net,
                address,
                command,
                process: None,
                is_off: false,
            });
            network::add_machine(&machine.net, &cluster.bridge, &machine.address);
        }
        cluster
    }

    fn run(&mut self, faults: usize, seed: u64) {
        println!("{}: {} nodes, {faults} faults, seed {seed}", self.case.name, self.machines.len());
        self.wait_ready(&Vec::from_iter((0..self.machines.len() as u32).map(NodeIndex)));
        let (protocol, deployment, shared) =
            (self.case.protocol, self.deployment.clone(), self.shared.clone());
        let load = if self.case.is_replicated { kv::load } else { commits::load };
        let clients = spawn(move || load(protocol, &deployment, &shared, seed));
        self.wait_served("it does not serve");
        let groups = fate_groups(protocol.role_infos, &self.deployment.layout());
        let (mut rng, mut recoveries) = (Rng::part(seed, 1000), Vec::new());
        for turn in 0..faults {
            let fault = option("--fault").unwrap_or(FAULTS[turn % FAULTS.len()].into());
            let group = rng.pick(&groups);
            let (node, length) = (rng.pick(group).0 as usize, *rng.pick(&LENGTHS_MS));
            self.shared.log(&format!("{fault} {} for {length} ms", self.machines[node].name));
            self.machines[node].set_fault(&fault, true);
            self.pass(length);
            if self.case.is_replicated && length > 1000 {
                self.wait_served("it does not serve during the fault");
            }
            self.machines[node].set_fault(&fault, false);
            let healed = Instant::now();
            // A restarted member is ready only once the whole group has reset.
            self.wait_ready(&[NodeIndex(node as u32)]);
            self.wait_served("it does not serve after the fault");
            recoveries.extend((fault == "kill").then(|| healed.elapsed().as_millis()));
            self.wait_ready(group);
            self.pass(rng.below(300) as u64);
        }
        self.shared.over.store(true, Relaxed);
        println!("{}", clients.join().expect("the clients failed, see above"));
        recoveries.sort_unstable();
        if let Some((median, longest)) = recoveries.get(recoveries.len() / 2).zip(recoveries.last()) {
            println!(
                "from a member's restart until its group serves: median {median} ms, at most {longest} ms"
            );
        }
    }

    /// Runs the restart loops until a condition holds.
    fn wait(&mut self, otherwise: &str, holds: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(90);
        loop {
            self.machines.iter_mut().for_each(|machine| machine.supervise(&self.shared));
            if holds(self) {
                return;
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
    }

    /// Waits for more successful requests than can have been in flight.
    fn wait_served(&mut self, otherwise: &str) {
        let enough = self.shared.answered.load(Relaxed) + 2 * crate::CLIENTS as u64;
        self.wait(otherwise, |cluster| cluster.shared.answered.load(Relaxed) >= enough);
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
    let (name, durability) = (case.protocol.name, option("--durability").unwrap_or("group-commit".into()));
    let mut text = format!(
        "protocol = '{name}'\ndurability = '{durability}'\ntls = 'tls'\nevents_dir = '{dir}/events'\n"
    );
    let mut addresses = (1..).map(|host| format!("{subnet}.{host}:7000"));
    for (role, info) in
        Deployment::local(case.protocol, case.instances).roles.iter().zip(case.protocol.role_infos)
    {
        let partitions = if info.partitioned { number("--partitions", 2) as u32 } else { 1 };
        let own = Vec::from_iter(addresses.by_ref().take((role.instances * partitions) as usize));
        text += &format!("[roles.{}]\npartitions = {partitions}\naddresses = {own:?}\n", role.name);
        text.extend(info.whole.is_none().then(|| format!("instances = {}\n", role.instances)));
    }
    text
}
