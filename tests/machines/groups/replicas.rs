//! Protocols with `replicas`, on hosts with workers. Faults hit a host with a primary, and last until each group has
//! a primary elsewhere and every client is served. `--grow` then moves the replicas with `place --running`.

use super::Cluster;
use crate::{must, network, option, sh};
use anabranch::control::Control;
use anabranch::core::node::NodeIndex;
use anabranch::core::replica::{ReplicaStatus, Slots};
use anabranch::core::value::Value;
use anabranch::deploy::{Deployment, DeploymentFile};
use anabranch_verifier::random::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::process::{Child, Command};
use std::sync::atomic::Ordering::Relaxed;

const FAULTS: [&str; 6] = ["kill", "pause", "partition", "one-sided", "restart", "lost-disk"];
const LENGTH_MS: u64 = 1500;

/// A running `anabranch place`. Dropping it kills the command.
struct Place(Child);

impl Place {
    fn is_done(&mut self) -> bool {
        let status = self.0.try_wait().expect("a child");
        status.inspect(|status| assert!(status.success(), "`place` has failed, see above")).is_some()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Cluster<'_> {
    /// Injects `faults`, beginning with the kind `first`.
    pub(super) fn fail_replicas(&mut self, faults: usize, first: usize, seed: u64) {
        self.wait_whole();
        let (mut rng, mut figures) = (Rng::part(seed, 1000), BTreeMap::<String, (u64, u64, u64)>::new());
        for turn in 0..faults {
            let fault = option("--fault").unwrap_or(FAULTS[(first + turn) % FAULTS.len()].into());
            // Every other round hits the first node, which in two-phase commit is the coordinator.
            let is_first = (turn / FAULTS.len()).is_multiple_of(2);
            let node = if is_first { NodeIndex(0) } else { *rng.pick(&self.groups()) };
            let (primary, _) = self.wait_for("a group has no primary", |cluster| cluster.primary(node, &[]));
            let (writes, gap_ms) = self.inject(&fault, &[self.host_of(primary)]);
            let sum = figures.entry(fault).or_default();
            *sum = (sum.0 + 1, sum.1 + writes, sum.2.max(gap_ms));
        }
        if std::env::args().any(|arg| arg == "--grow") {
            self.grow();
        }
        for (fault, (count, writes, gap_ms)) in figures {
            println!("{count} × {fault}: {writes} writes acknowledged meanwhile, longest gap {gap_ms} ms");
        }
        // A host's process restarts a node that panics.
        sh(&format!("! grep panicked {}/*.log", self.dir.display())).expect("no node panics");
    }

    /// Returns the number of writes that were acknowledged during the fault, and the longest gap of any client.
    fn inject(&mut self, fault: &str, hosts: &[usize]) -> (u64, u64) {
        assert!(FAULTS.contains(&fault), "--fault wants one of {FAULTS:?}");
        hosts.iter().for_each(|&host| self.set_fault(host, fault, true));
        let (end, before) = (self.shared.now() + LENGTH_MS, self.shared.written.load(Relaxed));
        // Polling would slow the failover down.
        self.pass(LENGTH_MS / 2);
        for node in self.groups() {
            self.wait_for("a group does not fail over", |cluster| cluster.primary(node, hosts));
        }
        self.wait_all_served("it does not serve during the fault");
        if self.case.name == "two_pc" {
            let open = self.wait_for("a group has no primary", |cluster| cluster.open_transactions(hosts));
            self.wait("transactions stay in doubt during the fault", |cluster| {
                cluster.open_transactions(hosts).is_some_and(|still| still.is_disjoint(&open))
            });
        }
        self.pass(end.saturating_sub(self.shared.now()));
        let writes = self.shared.written.load(Relaxed) - before;
        hosts.iter().for_each(|&host| self.set_fault(host, fault, false));
        (writes, self.wait_whole())
    }

    fn set_fault(&mut self, host: usize, fault: &str, is_on: bool) {
        let machine = &mut self.machines[host];
        let (net, file) = (machine.net.clone(), self.dir.join(&machine.name).join("d.toml"));
        let with_clients = format!("{{ {}, {}.254 }}", machine.address, self.subnet);
        self.shared.log(&format!("{fault} of {} {}", machine.name, if is_on { "begins" } else { "ends" }));
        match (fault, is_on) {
            // The clients still reach the host, but the other hosts do not.
            ("one-sided", true) => _ = must(&network::isolate(&net, &with_clients)),
            ("one-sided", false) => machine.set_fault("partition", false),
            ("lost-disk", true) => {
                machine.set_fault("kill", true);
                std::fs::remove_dir_all(file.with_file_name("data")).expect("the host has data");
            }
            ("lost-disk", false) => {
                let (program, file) = (self.case.program.display(), file.display());
                let names = machine.nodes.iter().map(|&replica| self.deployment.node_name(replica));
                let replace = format!("nsenter --net=/run/netns/{net} {program} replace {file}");
                for name in Vec::from_iter(names) {
                    // It refuses while the rest of the group is in an election, which a busy machine can cause.
                    self.wait("`replace` keeps refusing", |_| {
                        sh(&format!("{replace} {name}")).inspect_err(|error| println!("{error}")).is_ok()
                    });
                }
                self.machines[host].set_fault("kill", false);
            }
            _ => machine.set_fault(fault, is_on),
        }
    }

    /// Three hosts become five and then four. Three replicas become five and then three.
    fn grow(&mut self) {
        self.place(0..5, 3, true);
        self.set_fault(0, "kill", true);
        self.set_fault(0, "partition", true);
        self.place(1..5, 3, false);
        self.place(1..6, 5, false);
        // No host of the clients' deployment file is left.
        self.inject("kill", &[1, 2]);
        self.place(1..6, 3, false);
        self.inject("kill", &[self.host_of(self.deployment.nodes()[0])]);
    }

    /// Runs `place --running`, and starts the new hosts once it has rewritten the file.
    fn place(&mut self, hosts: std::ops::Range<usize>, replicas: u32, is_interrupted: bool) {
        let (path, protocol) = (self.dir.join("d.toml"), self.case.protocol);
        let mut file = DeploymentFile::read(&path).expect("as written");
        for role in &self.deployment.roles {
            file.set(&["roles", &role.name, "replicas"], i64::from(replicas));
        }
        file.write().expect("a deployment file");
        let names = Vec::from_iter(hosts.clone().map(|host| format!("{}.{}", self.subnet, host + 1)));
        self.shared.log(&format!("place {replicas} replicas on {}", names.join(", ")));
        let (before, mut command) = (self.shared.written.load(Relaxed), Command::new(&self.case.program));
        command.arg("place").arg(&path).args(&names).arg("--running");
        let mut place = Place(command.spawn().expect("the program starts"));
        self.wait_for("`place` does not rewrite the file", |cluster| {
            let (is_done, new) = (place.is_done(), Deployment::load(&path, protocol).ok());
            new.filter(|new| is_done || new.located() != cluster.deployment.located())
        });
        for name in &names[self.machines.len() - hosts.start..] {
            self.add_machine(name.clone(), Vec::new());
        }
        if is_interrupted {
            self.wait("`place` moves no replica", |cluster| {
                let mut primaries = cluster.groups().into_iter().flat_map(|node| cluster.primary(node, &[]));
                primaries.any(|(_, status)| status.present != Slots::first(replicas))
            });
            assert!(!place.is_done(), "`place` has ended before it could be killed");
            drop(place);
            self.wait_all_served("it does not serve after `place` was killed");
            place = Place(command.spawn().expect("the program starts"));
        }
        self.wait("`place` does not end", |_| place.is_done());
        self.deployment = Deployment::load(&path, protocol).expect("as `place` wrote it");
        let (located, writes) = (self.deployment.located(), self.shared.written.load(Relaxed) - before);
        assert_eq!(located.len(), self.groups().len() * replicas as usize);
        for (host, machine) in self.machines.iter_mut().enumerate() {
            let here = located.iter().filter(|(_, address)| address.ip().to_string() == machine.address);
            machine.nodes = here.map(|(&replica, _)| replica).collect();
            assert_eq!(machine.nodes.is_empty(), !hosts.contains(&host), "the replicas of {}", machine.name);
            std::fs::copy(&path, self.dir.join(&machine.name).join("d.toml")).expect("the host's file");
        }
        let gap_ms = self.wait_whole();
        self.shared.log(&format!("placed: {writes} writes acknowledged meanwhile, longest gap {gap_ms} ms"));
    }

    /// Waits until exactly the replicas of the deployment file vote, all are live, and all clients are served. Returns
    /// the longest time between two responses to one client, since the last call.
    fn wait_whole(&mut self) -> u64 {
        self.wait_ready(&self.deployment.nodes());
        for (node, slots) in self.groups().into_iter().zip(self.deployment.groups()) {
            self.wait("a group lacks a replica, or has too many", |cluster| {
                cluster.primary(node, &[]).is_some_and(|(_, it)| it.voting == slots && it.live == slots)
            });
        }
        self.wait_all_served("it does not serve");
        self.shared.longest_gap_ms.swap(0, Relaxed)
    }

    /// Waits for new writes, and until each client has had a response to a request that it sends from now on.
    fn wait_all_served(&mut self, otherwise: &str) {
        for _ in 0..2 {
            let since = self.shared.now();
            self.wait_served(otherwise);
            self.wait(otherwise, |it| it.shared.answered_at.iter().all(|at| at.load(Relaxed) > since));
        }
    }

    fn groups(&self) -> Vec<NodeIndex> {
        (0..self.deployment.layout().nodes()).map(NodeIndex).collect()
    }

    fn host_of(&self, replica: NodeIndex) -> usize {
        self.machines.iter().position(|machine| machine.nodes.contains(&replica)).expect("it has a host")
    }

    /// The primary of a node, unless it is on one of the `faulty` hosts.
    fn primary(&self, node: NodeIndex, faulty: &[usize]) -> Option<(NodeIndex, ReplicaStatus)> {
        let replicas = self.deployment.replicas_of(node).into_iter();
        replicas.filter(|&replica| !faulty.contains(&self.host_of(replica))).find_map(|replica| {
            let stats = Control::connect(self.case.protocol, &self.deployment, replica).ok()?.stats().ok()?;
            Some((replica, stats.replica.filter(|status| status.is_primary)?))
        })
    }

    /// The transactions of two-phase commit that are prepared, or whose commit is not acknowledged.
    fn open_transactions(&self, faulty: &[usize]) -> Option<BTreeSet<Value>> {
        let mut open = BTreeSet::new();
        for node in self.groups() {
            let (primary, _) = self.primary(node, faulty)?;
            let mut control = Control::connect(self.case.protocol, &self.deployment, primary).ok()?;
            for row in control.rows(if node.0 == 0 { "owed" } else { "prepared" }).ok()? {
                let Value::Tuple(columns) = row else { unreachable!("a row") };
                open.insert(columns[0].clone());
            }
        }
        Some(open)
    }
}
