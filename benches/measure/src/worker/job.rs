//! The jobs that `scale` sends to a worker, and the worker's responses.

use super::{JobError, Profiled};
use crate::{Deployed, Gains, Sweep, Target, WorkloadFile, gains, slowed, sweep};
use anabranch::core::node::Protocol;
use anabranch::deploy::{Deployment, placement};
use anabranch::launch::LaunchOptions;
use anabranch_verifier::equivalence::comparison::{Judgement, Options, TableSource, of_compiled};
use anabranch_verifier::equivalence::progress;
use anabranch_verifier::model::system::rules_of;
use anabranch_verifier::workload::{Request, parse_requests};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const ROUNDS: usize = 6;
/// With more workers than this for each core, nodes are so slow that half of the rounds must do.
const MANY_WORKERS_PER_CORE: usize = 12;
const RUN: Duration = Duration::from_millis(200);

/// A job.
#[derive(Debug, Serialize, Deserialize)]
pub enum Job {
    /// Profile the first deployment, whose protocol was compiled with probes.
    Profile(Experiment),
    /// Measure all deployments against the first, also with this number of clients.
    Measure(Experiment, Option<usize>),
    /// Compare the compiled protocols of the first two deployments.
    Compare {
        /// Only their protocols and params are used.
        deployments: Experiment,
        /// The number of states to explore.
        budget: usize,
        /// Whether nodes may crash.
        crashes: bool,
        /// Where the second keeps the tables of the first, as [`TableSource::words`].
        tables: Vec<Vec<String>>,
        /// The texts of `--ask`.
        asks: Vec<String>,
    },
}

/// Deployments under a workload.
#[derive(Debug, Serialize, Deserialize)]
pub struct Experiment {
    /// For each deployment, its protocol and the text of its file.
    pub deployments: Vec<(String, String)>,
    /// The text of the workload file.
    pub workload: String,
    /// An empty directory for the nodes' data.
    pub directory: PathBuf,
    /// The number of loopback hosts on which the deployments with `workers` are placed.
    pub hosts: Option<usize>,
}

/// A line of a worker's output.
#[derive(Debug, Serialize, Deserialize)]
pub enum WorkerMessage {
    /// A progress message. Any other variant is the last line.
    Progress(String),
    /// Why the job failed.
    Failed(String),
    /// The result of [`Job::Profile`].
    Profiled(Profiled),
    /// The result of [`Job::Measure`].
    Measured(Gains),
    /// The result of [`Job::Compare`].
    Compared(Compared),
}

/// A comparison of compiled protocols.
#[derive(Debug, Serialize, Deserialize)]
pub struct Compared {
    /// Its verdict.
    pub verdict: Verdict,
    /// What it covered, in one line.
    pub covered: String,
    /// The report that `verify --against` prints.
    pub report: String,
}

/// The verdict of a comparison.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Verdict {
    /// No difference was found.
    Matched,
    /// Clients can tell the two apart.
    Different,
    /// Too little could be compared.
    Incomplete,
}

impl Job {
    pub(crate) fn run(&self, protocols: &[&'static dyn Protocol]) -> Result<WorkerMessage, JobError> {
        match self {
            Job::Profile(experiment) => {
                super::profile::profile(experiment, protocols).map(WorkerMessage::Profiled)
            }
            Job::Measure(experiment, clients) => {
                measure(experiment, protocols, *clients).map(WorkerMessage::Measured)
            }
            Job::Compare { deployments, budget, crashes, tables, asks } => {
                let ((original, deployment), (scaled, _)) =
                    (deployments.parse(0, protocols)?, deployments.parse(1, protocols)?);
                let tables = tables.iter().map(|words| TableSource::from_words(words)).collect();
                let rules = rules_of(original, &deployment.params).map_err(JobError::verifier)?;
                let options = Options {
                    examples: parse_requests(&rules, &Request::all(original), asks, 1)
                        .map_err(JobError::verifier)?,
                    budget: *budget,
                    crashes: (!crashes).then_some(0),
                    tables,
                    ..Options::default()
                };
                let compare = || of_compiled(original, scaled, &deployment.params, &options);
                let checked = progress::watch(|text| super::send(&WorkerMessage::Progress(text)), compare)
                    .map_err(JobError::verifier)?;
                let verdict = match checked.judgement() {
                    Judgement::Matched => Verdict::Matched,
                    Judgement::Different => Verdict::Different,
                    Judgement::Incomplete | Judgement::Vacuous => Verdict::Incomplete,
                };
                Ok(WorkerMessage::Compared(Compared {
                    verdict,
                    covered: checked.covered(),
                    report: checked.to_string(),
                }))
            }
        }
    }
}

impl Experiment {
    pub(crate) fn parse(
        &self,
        number: usize,
        protocols: &[&'static dyn Protocol],
    ) -> Result<(&'static dyn Protocol, Deployment), JobError> {
        let (name, text) = self.deployments.get(number).ok_or(JobError::NoDeployment)?;
        let protocol = protocols.iter().find(|protocol| protocol.name == name);
        let protocol = *protocol.ok_or_else(|| JobError::NoProtocol(name.clone()))?;
        let mut deployment = Deployment::parse(&self.directory.join("deployment.toml"), text, protocol)?;
        if let Some(hosts) = self.hosts.filter(|_| deployment.workers.is_some()) {
            let address = |place: placement::Place| {
                SocketAddr::from((Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + place.host as u32), 0))
            };
            let places = placement::place(protocol, &deployment, hosts, &[]);
            let mut addresses = Vec::from_iter(places.iter().copied().map(address));
            // Without ports, each member slot would get workers of its own, so a host would have more than its cores.
            if deployment.has_replicas() && deployment.roles.iter().all(|r| r.replicas as usize <= hosts) {
                let mut listeners = BTreeMap::new();
                for (at, place) in addresses.iter_mut().zip(places) {
                    let listener = listeners.entry(place).or_insert_with(|| TcpListener::bind(*at).ok());
                    *at = listener.as_ref().and_then(|bound| bound.local_addr().ok()).unwrap_or(*at);
                }
            }
            deployment.set_addresses(&addresses);
        }
        Ok((protocol, deployment))
    }

    pub(crate) fn workload(&self) -> Result<WorkloadFile, JobError> {
        Ok(WorkloadFile::parse(&self.workload)?)
    }

    /// Starts a deployment with empty state. `probes` are the nodes' further arguments.
    pub(crate) fn launch(
        &self,
        number: usize,
        protocols: &[&'static dyn Protocol],
        probes: &[&str],
    ) -> Result<(&'static dyn Protocol, Deployed), JobError> {
        let (protocol, mut deployment) = self.parse(number, protocols)?;
        deployment.data_dir =
            self.directory.join(format!("data-{number}-{}", probes.first().unwrap_or(&"plain")));
        deployment.file = None;
        let workload = self.workload()?.workload(protocol, &deployment.layout())?;
        let options = LaunchOptions::this_program(&[&["node"], probes].concat());
        let deployed = options.and_then(|options| {
            Deployed::launch_with(protocol.name, Arc::new(protocol), deployment, workload, options)
        });
        Ok((protocol, deployed.map_err(|error| JobError::Start(protocol.name, error))?))
    }
}

fn measure(
    experiment: &Experiment,
    protocols: &[&'static dyn Protocol],
    clients: Option<usize>,
) -> Result<Gains, JobError> {
    let progress = |text: &str| super::send(&WorkerMessage::Progress(text.into()));
    let launch = |number| experiment.launch(number, protocols, &[]).map(|(_, deployed)| deployed);
    let mut running: Vec<Deployed> =
        (0..experiment.deployments.len()).map(launch).collect::<Result<_, _>>()?;
    progress("loading keys");
    let has_many = |deployed: &Deployed| deployed.nodes().len() > MANY_WORKERS_PER_CORE * slowed::cores();
    let rounds = if experiment.hosts.is_some() && running.iter().any(has_many) { ROUNDS / 2 } else { ROUNDS };
    let extent = Sweep { clients: Vec::from_iter(clients), rounds, duration: RUN };
    let prepared = running.iter_mut().try_for_each(|deployed| deployed.prepare().map(drop));
    let mut measured =
        prepared.and_then(|()| gains(&mut running, &extent, progress)).map_err(JobError::Run)?;
    let fits = |deployed: &Deployed| {
        deployed.deployment().workers.as_ref().is_some_and(|w| w.per_host as usize <= slowed::cores())
    };
    if experiment.hosts == Some(1) && running.iter().all(fits) {
        progress("at full speed");
        sweep::add_as_run(&mut running, &extent, &mut measured.gains).map_err(JobError::Run)?;
    }
    Ok(measured)
}
