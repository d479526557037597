//! Measures how long clients of MultiPaxos wait when a node fails. The nodes are local processes.

use anabranch::client::{CallError, LoadClient, LoadOptions};
use anabranch::control::Control;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::launch::{Cluster, LaunchOptions};
use anabranch_measure::deployed::NODE;
use anabranch_measure::{Shape, Workload};
use anabranch_multi_paxos::{multi_paxos, multi_paxos_scaled::multi_paxos_scaled};
use anyhow::{Context, Result, bail};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

const PROPOSERS: u32 = 2;

/// MultiPaxos, or its compartmentalized form.
fn protocol(is_scaled: bool) -> Arc<dyn Protocol> {
    if is_scaled { Arc::new(multi_paxos_scaled::protocol()) } else { Arc::new(multi_paxos::protocol()) }
}

/// What happens to the node.
#[derive(Clone, Copy)]
pub enum Fault {
    /// Its process is killed.
    Kill,
    /// Its process is paused.
    Stop,
}

/// The figures of one fault.
pub struct Round {
    /// The longest time without a response.
    pub silent_ms: u64,
    /// The time until throughput was back at 80%.
    pub recovered_ms: u64,
}

/// A durable deployment under closed-loop load.
pub struct Run {
    cluster: Cluster,
    protocol: Arc<dyn Protocol>,
    client: LoadClient,
    workload: Workload,
    clients: usize,
    node: String,
    fault: Fault,
    ballot: i128,
    /// The number of requests so far.
    next: u64,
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
    /// Starts the nodes in `directory`. `node` is a node's name, `leader`, or `proxy` (of the leader, in
    /// `multi_paxos_scaled` with two partitions).
    pub fn start(directory: &Path, node: &str, fault: Fault, clients: usize) -> Result<Run> {
        let protocol = protocol(node == "proxy");
        let mut deployment = Deployment::local(protocol.as_ref(), &[PROPOSERS, 3, 3]).durable_in(directory);
        if node == "proxy" {
            deployment = deployment.with_partitions("proxy", 2).with_partitions("acceptor", 2);
        }
        let options = LaunchOptions::this_program(&[NODE])?;
        let cluster = Cluster::launch(protocol.clone(), deployment, options, &mut |_| {})?;
        let client = LoadClient::connect(protocol.as_ref(), cluster.deployment(), LoadOptions::default())?;
        let workload =
            Workload::new(protocol.as_ref(), &cluster.deployment().layout(), &[], &Shape::default())?;
        let node = node.to_owned();
        let mut run = Run { cluster, protocol, client, workload, clients, node, fault, ballot: 0, next: 0 };
        run.load(Duration::from_secs(1))?;
        run.ballot = run.ballot()?;
        Ok(run)
    }

    /// Injects the fault for `length`, which must exceed a second, and lets the node recover.
    pub fn round(&mut self, length: Duration) -> Result<Round> {
        let victim = self.find(&self.node.clone())?;
        let before = self.load(Duration::from_secs(1))?.len();
        let start = Instant::now();
        self.inject(victim)?;
        let responses = self.load(length)?;
        self.restore(victim)?;
        let times =
            Vec::from_iter(responses.iter().map(|t| t.saturating_duration_since(start).as_millis() as u64));
        let marks = [&[0], &times[..], &[length.as_millis() as u64]].concat();
        let is_serving = times.iter().any(|ms| *ms >= 1000);
        let ballot = self.ballot()?;
        let elections = ballot - std::mem::replace(&mut self.ballot, ballot);
        if self.node == "leader" && elections == 0 && is_serving {
            bail!("clients are answered, and no election was seen: the count is wrong");
        }
        Ok(Round {
            silent_ms: marks.windows(2).map(|two| two[1].saturating_sub(two[0])).max().expect("two marks"),
            recovered_ms: recovered(&times, before as f64 * 0.8, length),
        })
    }

    /// Runs closed-loop load for `length`, and returns the times of the responses.
    fn load(&mut self, length: Duration) -> Result<Vec<Instant>> {
        let (until, mut responses, mut done) = (Instant::now() + length, Vec::new(), Vec::new());
        while Instant::now() < until {
            while self.client.open() < self.clients && !self.client.is_backlogged() {
                let request = self.workload.nth(self.next);
                self.client.submit(request.tag, &request.args, request.route, self.next);
                self.next += 1;
            }
            self.client.poll(until.saturating_duration_since(Instant::now()), &mut done)?;
            for completion in done.drain(..) {
                if let Ok(_) | Err(CallError::Refused(_)) = completion.outcome {
                    responses.push(Instant::now());
                }
            }
        }
        Ok(responses)
    }

    fn rows(&self, node: u32, table: &str) -> Result<Vec<Value>> {
        let mut control =
            Control::connect(self.protocol.as_ref(), self.cluster.deployment(), NodeIndex(node))?;
        Ok(control.rows(table)?)
    }

    /// Finds a node by name. `leader` means the current leader, and `proxy` one of its proxies.
    fn find(&mut self, name: &str) -> Result<NodeIndex> {
        if name == "proxy" {
            let leader = self.find("leader")?.0;
            return self.find(&format!("proxy.{leader}.0"));
        }
        loop {
            for node in 0..self.cluster.deployment().layout().nodes() {
                let found = match name {
                    "leader" => node < PROPOSERS && !self.rows(node, "leading")?.is_empty(),
                    _ => self.cluster.deployment().node_name(NodeIndex(node)) == name,
                };
                if found {
                    return Ok(NodeIndex(node));
                }
            }
            if name != "leader" {
                bail!("there is no node `{name}`");
            }
            self.load(Duration::from_millis(100))?;
        }
    }

    /// The highest ballot round that any running proposer has seen.
    fn ballot(&self) -> Result<i128> {
        let known = (0..PROPOSERS).filter_map(|node| self.rows(node, "top").ok());
        known.flatten().filter_map(|row| round(&row)).max().context("no proposer reports its ballot")
    }

    fn inject(&mut self, victim: NodeIndex) -> Result<()> {
        match self.fault {
            Fault::Kill => self.cluster.kill(victim),
            Fault::Stop => self.signal(victim, Signal::SIGSTOP)?,
        }
        Ok(())
    }

    fn restore(&mut self, victim: NodeIndex) -> Result<()> {
        match self.fault {
            Fault::Kill => {
                self.cluster.restart(victim)?;
                self.cluster.wait_ready(victim)?;
            }
            Fault::Stop => self.signal(victim, Signal::SIGCONT)?,
        }
        self.load(Duration::from_secs(1)).map(drop)
    }

    fn signal(&self, victim: NodeIndex, signal: Signal) -> Result<()> {
        let pid = self.cluster.pid(victim).context("the node has exited")?;
        Ok(kill(Pid::from_raw(pid as i32), signal)?)
    }
}

/// The round of the ballot in a row of `top`.
fn round(row: &Value) -> Option<i128> {
    let Value::Tuple(columns) = row else { return None };
    let [Value::Tuple(ballot)] = &columns[..] else { return None };
    let [_members, Value::Int(round), _proposer, _majority] = &ballot[..] else { return None };
    Some(*round)
}
