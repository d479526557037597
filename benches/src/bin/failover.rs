//! Measures how long clients of MultiPaxos wait when a node fails. The nodes are local processes under closed-loop
//! load. In each round, one node is killed or stopped, or its disk hangs, and then it recovers.
//!
//! Each round reports the longest time without a response, the time until throughput was back at 80%, the throughput
//! from one second after the fault, and the number of elections. `--node none` injects no fault, and only counts
//! elections.
//!
//! `--node proxy` runs `multi_paxos_scaled` with two partitions, and picks a proxy of the leader.
//!
//! `--fault hang` gives each node its own file system and freezes that, which requires root.

use anabranch::client::{CallError, LoadClient, LoadOptions};
use anabranch::control::Control;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::launch::{Cluster, LaunchOptions, child};
use anabranch_benches::measure::{Shape, Workload};
use anabranch_multi_paxos::{multi_paxos, multi_paxos_scaled::multi_paxos_scaled};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::io::{Error, Result};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

const USAGE: &str = "usage: failover [--node leader|proxy|none|NAME] [--fault kill|stop|hang] [--rounds N] [--clients N] [--seconds S]";
const PROPOSERS: u32 = 2;

fn protocol(is_scaled: bool) -> Arc<dyn Protocol> {
    if is_scaled { Arc::new(multi_paxos_scaled::protocol()) } else { Arc::new(multi_paxos::protocol()) }
}

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Kill,
    Stop,
    Hang,
}

/// A file system that is mounted at a node's data directory until this value is dropped.
struct Disk(PathBuf);

impl Disk {
    fn mount(folder: PathBuf) -> Result<Disk> {
        let disk = Disk(folder);
        disk.sh(
            r#"mkdir -p "$0"; truncate -s 2G "$0.img"; mkfs.ext4 -q "$0.img"; mount -o loop "$0.img" "$0""#,
        )?;
        Ok(disk)
    }

    /// Runs a script in which `$0` is the data directory.
    fn sh(&self, script: &str) -> Result<()> {
        let output = Command::new("sh").args(["-ec", script]).arg(&self.0).output()?;
        let failed = || format!("`{script}` failed: {}", String::from_utf8_lossy(&output.stderr));
        output.status.success().then_some(()).ok_or_else(|| Error::other(failed()))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = self.sh(r#"fsfreeze -u "$0" || true; umount -l "$0""#);
    }
}

struct Run {
    /// Dropped before `cluster`, because a process that waits for a frozen disk cannot be killed.
    disks: Vec<Disk>,
    cluster: Cluster,
    protocol: Arc<dyn Protocol>,
    client: LoadClient,
    workload: Workload,
    clients: usize,
    next: u64,
    /// The number of requests without a response.
    failed: usize,
}

fn main() -> Result<()> {
    if std::env::args().nth(1).is_some_and(|arg| arg == "node") {
        std::process::exit(child(|name| Some(protocol(name == "multi_paxos_scaled"))));
    }
    let (mut node, mut rounds, mut clients, mut seconds, mut fault) =
        ("leader".to_owned(), 20, 32, 2.0, Fault::Kill);
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        let value = args.next().ok_or_else(|| Error::other(USAGE))?;
        let wrong = |_| Error::other(format!("{arg} wants a number; {USAGE}"));
        match arg.as_str() {
            "--node" => node = value,
            "--fault" if value == "kill" => fault = Fault::Kill,
            "--fault" if value == "stop" => fault = Fault::Stop,
            "--fault" if value == "hang" => fault = Fault::Hang,
            "--rounds" => rounds = value.parse().map_err(wrong)?,
            "--clients" => clients = value.parse().map_err(wrong)?,
            "--seconds" => seconds = value.parse().map_err(|_| Error::other(USAGE))?,
            _ => return Err(Error::other(USAGE)),
        }
    }
    if rounds == 0 || seconds <= 1.0 {
        return Err(Error::other(format!("it takes a round of more than a second; {USAGE}")));
    }
    let folder = std::env::temp_dir().join(format!("failover-{}", std::process::id()));
    let protocol = protocol(node == "proxy");
    let mut deployment = Deployment::local(protocol.as_ref(), &[PROPOSERS, 3, 3]).durable_in(&folder);
    if node == "proxy" {
        deployment = deployment.with_partitions("proxy", 2).with_partitions("acceptor", 2);
    }
    let mount = |node| Disk::mount(folder.join(deployment.node_name(NodeIndex(node))));
    let nodes = (0..deployment.layout().nodes()).filter(|_| fault == Fault::Hang);
    let disks = nodes.map(mount).collect::<Result<_>>()?;
    let options = LaunchOptions::this_program(&["node"])?;
    let cluster =
        Cluster::launch(protocol.clone(), deployment, options, &mut |_| {}).map_err(Error::other)?;
    let client = LoadClient::connect(protocol.as_ref(), cluster.deployment(), LoadOptions::default());
    let workload = Workload::new(protocol.as_ref(), &cluster.deployment().layout(), &[], &Shape::default());
    let (client, workload) = (client.map_err(Error::other)?, workload.map_err(Error::other)?);
    let mut run = Run { disks, cluster, protocol, client, workload, clients, next: 0, failed: 0 };
    let length = Duration::from_secs_f64(seconds);
    run.load(Duration::from_secs(1))?;
    println!("round  node          before/s  after/s  silent ms  at 80% after ms  elections");
    let (mut silent, mut back, mut kept, mut ballot) = (Vec::new(), Vec::new(), Vec::new(), run.ballot()?);
    for round in 1..=rounds {
        let victim = run.find(&node)?;
        let before = run.load(Duration::from_secs(1))?.len();
        let start = Instant::now();
        if let Some(victim) = victim {
            run.disturb(victim, fault)?;
        }
        let answers = run.load(length)?;
        let name = victim.map_or("none".into(), |victim| run.cluster.deployment().node_name(victim));
        if let Some(victim) = victim {
            run.restore(victim, fault)?;
        }
        let at = |t: &Instant| t.saturating_duration_since(start).as_millis() as u64;
        let times: Vec<u64> = answers.iter().map(at).collect();
        let marks = [&[0], &times[..], &[length.as_millis() as u64]].concat();
        silent.push(marks.windows(2).map(|two| two[1].saturating_sub(two[0])).max().expect("two marks"));
        back.push(recovered(&times, before as f64 * 0.8, length));
        let after = (times.iter().filter(|t| **t >= 1000).count() as f64 / (seconds - 1.0)) as usize;
        kept.push(100 * after / before.max(1));
        let last = std::mem::replace(&mut ballot, run.ballot()?);
        let (silent, back, elections) = (silent[round - 1], back[round - 1], ballot - last);
        if node == "leader" && fault != Fault::Hang && elections == 0 && after > 0 {
            return Err(Error::other("clients are answered, and no election was seen: the count is wrong"));
        }
        println!("{round:>5}  {name:<12} {before:>9} {after:>8} {silent:>10} {back:>16} {elections:>10}");
    }
    for (what, mut all) in [("silent", silent), ("at 80% after", back)] {
        all.sort_unstable();
        println!("{what}: median {} ms, worst {} ms", all[all.len() / 2], all[all.len() - 1]);
    }
    kept.sort_unstable();
    println!(
        "throughput from a second after the fault on: median {}%, worst {}%",
        kept[kept.len() / 2],
        kept[0]
    );
    println!("{} requests of {} had no answer", run.failed, run.next);
    drop(run);
    std::fs::remove_dir_all(&folder)
}

/// The milliseconds until `rate` is sustained for half a second, or the length of the run if it never is.
fn recovered(times: &[u64], rate: f64, length: Duration) -> u64 {
    let end = length.as_millis() as u64;
    let reached = |from: &u64| {
        let within = times.partition_point(|t| *t < from + 500) - times.partition_point(|t| t < from);
        within as f64 >= rate / 2.0
    };
    (0..end.saturating_sub(500)).step_by(20).find(reached).unwrap_or(end)
}

impl Run {
    /// Runs closed-loop load for `length`, and returns the times of the responses.
    fn load(&mut self, length: Duration) -> Result<Vec<Instant>> {
        let (until, mut answers, mut done) = (Instant::now() + length, Vec::new(), Vec::new());
        while Instant::now() < until {
            while self.client.open() < self.clients && !self.client.is_backlogged() {
                let request = self.workload.nth(self.next);
                self.client.submit(request.tag, &request.args, request.route, self.next);
                self.next += 1;
            }
            self.client.poll(until.saturating_duration_since(Instant::now()), &mut done)?;
            for completion in done.drain(..) {
                match completion.outcome {
                    Ok(_) | Err(CallError::Refused(_)) => answers.push(Instant::now()),
                    Err(_) => self.failed += 1,
                }
            }
        }
        Ok(answers)
    }

    fn rows(&self, node: u32, table: &str) -> Result<Vec<Value>> {
        let mut control =
            Control::connect(self.protocol.as_ref(), self.cluster.deployment(), NodeIndex(node))
                .map_err(Error::other)?;
        control.rows(table).map_err(Error::other)
    }

    /// Finds a node by name. `leader` means the current leader, and `proxy` one of its proxies.
    fn find(&mut self, name: &str) -> Result<Option<NodeIndex>> {
        if name == "none" {
            return Ok(None);
        }
        if name == "proxy" {
            let leader = self.find("leader")?.map_or(0, |leader| leader.0);
            return self.find(&format!("proxy.{leader}.0"));
        }
        loop {
            for node in 0..self.cluster.deployment().layout().nodes() {
                let found = match name {
                    "leader" => node < PROPOSERS && !self.rows(node, "leading")?.is_empty(),
                    _ => self.cluster.deployment().node_name(NodeIndex(node)) == name,
                };
                if found {
                    return Ok(Some(NodeIndex(node)));
                }
            }
            if name != "leader" {
                return Err(Error::other(format!("there is no node `{name}`; {USAGE}")));
            }
            self.load(Duration::from_millis(100))?;
        }
    }

    /// The highest ballot round that any running proposer has seen.
    fn ballot(&self) -> Result<i128> {
        let known = (0..PROPOSERS).filter_map(|node| self.rows(node, "top").ok());
        known
            .flatten()
            .filter_map(|row| round(&row))
            .max()
            .ok_or_else(|| Error::other("no proposer tells its ballot"))
    }

    fn disturb(&mut self, victim: NodeIndex, fault: Fault) -> Result<()> {
        match fault {
            Fault::Kill => self.cluster.kill(victim),
            Fault::Stop => self.signal(victim, Signal::SIGSTOP)?,
            Fault::Hang => self.disks[victim.0 as usize].sh(r#"fsfreeze -f "$0""#)?,
        }
        Ok(())
    }

    fn restore(&mut self, victim: NodeIndex, fault: Fault) -> Result<()> {
        match fault {
            Fault::Kill => {
                self.cluster.restart(victim).map_err(Error::other)?;
                self.cluster.wait_ready(victim).map_err(Error::other)?;
            }
            Fault::Stop => self.signal(victim, Signal::SIGCONT)?,
            Fault::Hang => self.disks[victim.0 as usize].sh(r#"fsfreeze -u "$0""#)?,
        }
        self.load(Duration::from_secs(1)).map(drop)
    }

    fn signal(&self, victim: NodeIndex, signal: Signal) -> Result<()> {
        let pid = self.cluster.pid(victim).ok_or_else(|| Error::other("the node has ended"))?;
        Ok(kill(Pid::from_raw(pid as i32), signal)?)
    }
}

/// The round of the ballot in a row of `top`.
fn round(row: &Value) -> Option<i128> {
    let Value::Tuple(columns) = row else { return None };
    let [Value::Tuple(ballot)] = &columns[..] else { return None };
    let [_members, Value::Int(round), _whose, _majority] = &ballot[..] else { return None };
    Some(*round)
}
