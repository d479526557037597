//! A running Anabranch deployment as a target.

use super::process::{NodeProcess, Usage};
use super::{Outcome, Recorder, Shape, Target, Workload};
use anabranch::client::{CallError, Completion, ConnectError, LoadClient, LoadOptions};
use anabranch::control::Control;
use anabranch::core::data::Schema;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::sessions::REMEMBERED;
use anabranch::deploy::Deployment;
use anabranch::launch::{Cluster, LaunchOptions};
use anabranch::members::Survey;
use std::collections::BTreeMap;
use std::io::{Error, Result};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The argument that makes a program run as a node. See [`maybe_node`].
pub const NODE: &str = "deployed-node";
/// The maximum number of logical clients per session, since state machines remember only that many of its requests.
pub(crate) const SESSION: usize = REMEMBERED as usize;

/// How long a running node may take to complete a handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs as a node and exits if the command line asks for that. Otherwise returns.
pub fn maybe_node(find: impl Fn(&str) -> Option<Arc<dyn Protocol>>) {
    if std::env::args().nth(1).is_some_and(|a| a == NODE) {
        std::process::exit(anabranch::launch::child(find));
    }
}

/// A running deployment with known addresses. It stops the nodes only if it launched them.
pub struct Deployed {
    name: String,
    protocol: Arc<dyn Protocol>,
    deployment: Deployment,
    pub(crate) workload: Workload,
    nodes: Vec<(NodeProcess, Control)>,
    /// Stops the nodes when dropped.
    cluster: Option<Cluster>,
    /// Whether the nodes may be on other hosts, where their process ids mean nothing here.
    is_remote: bool,
    /// The tags of the requests whose response is one `bool`.
    boolean: Vec<u16>,
}

impl Deployed {
    /// Connects to every node's control port.
    pub fn new(
        name: &str,
        protocol: Arc<dyn Protocol>,
        deployment: Deployment,
        workload: Workload,
    ) -> Result<Deployed> {
        let mut nodes = Vec::new();
        for index in (0..deployment.layout().nodes()).map(NodeIndex) {
            let mut control =
                Control::connect(protocol.as_ref(), &deployment, index).map_err(Error::other)?;
            let stats = control.stats().map_err(Error::other)?;
            nodes.push((NodeProcess { name: stats.node, pid: stats.pid }, control));
        }
        Ok(Deployed {
            name: name.to_owned(),
            boolean: boolean(protocol.as_ref()),
            protocol,
            deployment,
            workload,
            nodes,
            cluster: None,
            is_remote: false,
        })
    }

    /// Connects to a deployment that runs on any hosts. All nodes that have joined it must be ready.
    pub fn attach(
        name: &str,
        protocol: Arc<dyn Protocol>,
        deployment: &Deployment,
        workload: Workload,
    ) -> Result<Deployed> {
        let deployment = Survey::take(protocol.as_ref(), deployment).deployment().clone();
        let ask = |node| {
            let mut control = Control::connect(protocol.as_ref(), &deployment, node)?;
            control.stats().map(|stats| (stats, control))
        };
        let answers: Vec<_> = (0..deployment.layout().nodes()).map(NodeIndex).map(ask).collect();
        let members = answers.iter().flatten().filter(|(stats, _)| stats.ready);
        let absent: Vec<String> = members.flat_map(|(stats, _)| stats.absent.clone()).collect();
        let mut nodes = Vec::new();
        for (node, answer) in (0..).map(|node| deployment.node_name(NodeIndex(node))).zip(answers) {
            if !absent.contains(&node) {
                let (stats, control) = answer.map_err(Error::other)?;
                stats.serves().map_err(|why| Error::other(format!("{node} is not ready: {why}")))?;
                nodes.push((NodeProcess { name: node, pid: stats.pid }, control));
            }
        }
        Ok(Deployed {
            name: name.to_owned(),
            boolean: boolean(protocol.as_ref()),
            protocol,
            deployment,
            workload,
            nodes,
            cluster: None,
            is_remote: true,
        })
    }

    /// Starts a process per node, with the protocol's first request as the workload. The nodes run the current
    /// executable, which must call [`maybe_node`] first.
    pub fn launch(name: &str, protocol: Arc<dyn Protocol>, deployment: Deployment) -> Result<Deployed> {
        let workload = Workload::new(protocol.as_ref(), &deployment.layout(), &[], &Shape::default());
        let options = LaunchOptions::this_program(&[NODE])?;
        Deployed::launch_with(name, protocol, deployment, workload.map_err(Error::other)?, options)
    }

    /// Starts a process per node with the given command, and loads it with a workload.
    pub fn launch_with(
        name: &str,
        protocol: Arc<dyn Protocol>,
        deployment: Deployment,
        workload: Workload,
        options: LaunchOptions,
    ) -> Result<Deployed> {
        if !cfg!(target_os = "linux") {
            return Err(Error::other("measuring needs Linux: the CPU time of nodes is read from /proc"));
        }
        let cluster =
            Cluster::launch(protocol.clone(), deployment, options, &mut |_| {}).map_err(Error::other)?;
        let deployment = cluster.deployment().clone();
        let mut deployed = Deployed::new(name, protocol, deployment, workload)?;
        deployed.cluster = Some(cluster);
        Ok(deployed)
    }

    /// Replaces the workload.
    pub fn with_workload(mut self, workload: Workload) -> Deployed {
        self.workload = workload;
        self
    }

    /// Opens a client session. Keeps waiting for a node that is throttled and busy, while its process is alive.
    pub(crate) fn session(&self) -> Result<LoadClient> {
        let until = Instant::now() + CONNECT_TIMEOUT;
        loop {
            match LoadClient::connect(self.protocol.as_ref(), &self.deployment, LoadOptions::default()) {
                Err(ConnectError::Unreachable { .. }) if !self.is_remote && Instant::now() < until => {
                    if let Some((node, _)) = self.nodes.iter().find(|(node, _)| Usage::of(node.pid).is_none())
                    {
                        return Err(Error::other(format!("{} exited during the measurement", node.name)));
                    }
                }
                other => return other.map_err(Error::other),
            }
        }
    }

    pub(crate) fn replies_bool(&self, tag: u16) -> bool {
        self.boolean.contains(&tag)
    }

    /// The deployment, with the nodes' actual addresses.
    pub fn deployment(&self) -> &Deployment {
        &self.deployment
    }

    /// Stops the nodes, if they were launched here.
    pub fn stop(&mut self) {
        self.nodes.clear();
        if let Some(cluster) = self.cluster.take() {
            cluster.stop(Duration::from_secs(5));
        }
    }
}

impl Target for Deployed {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn nodes(&self) -> Vec<NodeProcess> {
        self.nodes.iter().map(|n| n.0.clone()).collect()
    }

    fn drive(&mut self, recorder: &mut Recorder) -> Result<()> {
        let sessions = 0..recorder.clients.div_ceil(SESSION);
        let mut sessions: Vec<LoadClient> = sessions.map(|_| self.session()).collect::<Result<_>>()?;
        recorder.begin();
        let mut issued = vec![Instant::now(); recorder.clients];
        let mut done: Vec<Completion> = Vec::new();
        let mut next = 0;
        let mut submit = |session: &mut LoadClient, token: usize| {
            let request = self.workload.nth(next);
            next += 1;
            session.submit(request.tag, &request.args, request.route, token as u64);
        };
        for token in 0..recorder.clients {
            submit(&mut sessions[token / SESSION], token);
        }
        // With several sessions, only the first one blocks, and only briefly.
        let patience =
            if sessions.len() == 1 { Duration::from_millis(100) } else { Duration::from_micros(200) };
        let (mut is_answered, mut unsent) = (false, None);
        while sessions.iter().any(|session| session.open() > 0) {
            for (i, session) in sessions.iter_mut().enumerate() {
                session.poll(if i == 0 { patience } else { Duration::ZERO }, &mut done)?;
                let now = Instant::now();
                for completion in done.drain(..) {
                    let token = completion.token as usize;
                    recorder.ended(issued[token], now, outcome(&completion));
                    match completion.outcome {
                        Ok(_) | Err(CallError::Refused(_)) => is_answered = true,
                        Err(CallError::NotSent(why)) => unsent = Some(why),
                        Err(_) => {}
                    }
                    if recorder.running() {
                        issued[token] = now;
                        submit(session, token);
                    }
                }
                recorder.at(now);
            }
        }
        match unsent.filter(|_| !is_answered) {
            Some(why) => Err(Error::other(format!("no request to `{}` could be sent: {why}", self.name))),
            None => Ok(()),
        }
    }

    fn reported_usage(&mut self) -> Result<Option<Vec<Usage>>> {
        let report = |(node, control): &mut (NodeProcess, Control)| {
            let lost = |error| {
                Error::other(format!(
                    "{} restarted or became unreachable during the measurement: {error}",
                    node.name
                ))
            };
            let stats = control.stats().map_err(lost)?;
            Ok(Usage {
                cpu_ns: 1000 * (stats.cpu_user_us + stats.cpu_system_us),
                user_ticks: stats.cpu_user_us,
                system_ticks: stats.cpu_system_us,
                wakeups: stats.counters.rounds,
                preemptions: 0,
                rss_kib: stats.rss_bytes / 1024,
            })
        };
        self.is_remote.then(|| self.nodes.iter_mut().map(report).collect()).transpose()
    }

    fn counters(&mut self) -> BTreeMap<String, BTreeMap<String, u64>> {
        let mut all = BTreeMap::new();
        for (node, control) in &mut self.nodes {
            let Ok(stats) = control.stats() else { continue };
            // Take every numeric counter, so that a new one needs no change here.
            let Ok(serde_json::Value::Object(counters)) = serde_json::to_value(&stats.counters) else {
                continue;
            };
            let numbers = counters.into_iter().filter_map(|(k, v)| Some((k, v.as_u64()?)));
            all.insert(node.name.clone(), numbers.collect());
        }
        all
    }
}

fn boolean(protocol: &dyn Protocol) -> Vec<u16> {
    let requests = protocol.requests();
    requests
        .iter()
        .filter(|request| matches!(request.reply[..], [(_, Schema::Bool)]))
        .map(|request| request.tag)
        .collect()
}

pub(crate) fn outcome(completion: &Completion) -> Outcome {
    match &completion.outcome {
        Ok(_) => Outcome::Answered,
        Err(CallError::Refused(_)) => Outcome::Refused,
        // An unsent request counts as a failure too, so that the figures do not hide it.
        Err(_) => Outcome::Unknown,
    }
}
