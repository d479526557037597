//! The jobs that `scale` sends to a worker, and the worker's responses.

use crate::Profiled;
use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch::launch::LaunchOptions;
use anabranch_measure::{Deployed, Gains, Sweep, WorkloadFile, gains};
use anabranch_verifier::equivalence::check::{Judgement, Options, TableSource, of_compiled};
use anabranch_verifier::equivalence::progress;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const ROUNDS: usize = 6;
const RUN: Duration = Duration::from_millis(200);

/// A job.
#[derive(Debug, Serialize, Deserialize)]
pub enum Job {
    /// Profile the first deployment, whose protocol was compiled with probes.
    Profile(Measuring),
    /// Measure all deployments against the first, also with this number of clients.
    Measure(Measuring, Option<usize>),
    /// Compare the compiled protocols of the first two deployments.
    Compare {
        /// Only their protocols and params are used.
        deployments: Measuring,
        /// The number of states to explore.
        budget: usize,
        /// Whether nodes may crash.
        crashes: bool,
        /// Where the second keeps the tables of the first, as [`TableSource::words`].
        tables: Vec<Vec<String>>,
    },
}

/// Deployments under a workload.
#[derive(Debug, Serialize, Deserialize)]
pub struct Measuring {
    /// For each deployment, its protocol and the text of its file.
    pub deployments: Vec<(String, String)>,
    /// The text of the workload file.
    pub workload: String,
    /// An empty directory for the nodes' data.
    pub directory: PathBuf,
}

/// A line of a worker's output.
#[derive(Debug, Serialize, Deserialize)]
pub enum Said {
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
    pub(crate) fn run(&self, protocols: &[&'static dyn Protocol]) -> Result<Said, String> {
        match self {
            Job::Profile(measuring) => crate::profile::profile(measuring, protocols).map(Said::Profiled),
            Job::Measure(measuring, clients) => measure(measuring, protocols, *clients).map(Said::Measured),
            Job::Compare { deployments, budget, crashes, tables } => {
                let ((original, deployment), (scaled, _)) =
                    (deployments.parse(0, protocols)?, deployments.parse(1, protocols)?);
                let tables = tables.iter().map(|words| TableSource::from_words(words)).collect();
                let wanted = Options {
                    budget: *budget,
                    crashes: (!crashes).then_some(0),
                    tables,
                    ..Options::default()
                };
                let compare = || of_compiled(original, scaled, &deployment.params, &wanted);
                let checked = progress::watch(|text| crate::say(&Said::Progress(text)), compare)?;
                let verdict = match checked.judgement() {
                    Judgement::Matched => Verdict::Matched,
                    Judgement::Different => Verdict::Different,
                    Judgement::Incomplete | Judgement::Vacuous => Verdict::Incomplete,
                };
                Ok(Said::Compared(Compared {
                    verdict,
                    covered: checked.covered(),
                    report: checked.to_string(),
                }))
            }
        }
    }
}

impl Measuring {
    pub(crate) fn parse(
        &self,
        number: usize,
        protocols: &[&'static dyn Protocol],
    ) -> Result<(&'static dyn Protocol, Deployment), String> {
        let (name, text) = self.deployments.get(number).ok_or("the job lacks a deployment")?;
        let protocol = protocols.iter().find(|protocol| protocol.name() == name);
        let protocol = *protocol.ok_or_else(|| format!("the crate's program has no protocol `{name}`"))?;
        let deployment = Deployment::parse(&self.directory.join("deployment.toml"), text, protocol);
        Ok((
            protocol,
            deployment.map_err(|errors| format!("the deployment to measure is not valid:\n{errors}"))?,
        ))
    }

    pub(crate) fn workload(&self) -> Result<WorkloadFile, String> {
        WorkloadFile::parse(&self.workload)
    }

    /// Starts a deployment with empty state. `probes` are the nodes' further arguments.
    pub(crate) fn launch(
        &self,
        number: usize,
        protocols: &[&'static dyn Protocol],
        probes: &[&str],
    ) -> Result<(&'static dyn Protocol, Deployed), String> {
        let (protocol, mut deployment) = self.parse(number, protocols)?;
        deployment.data_dir =
            self.directory.join(format!("data-{number}-{}", probes.first().unwrap_or(&"plain")));
        deployment.file = None;
        let workload = self
            .workload()?
            .workload(protocol, &deployment.layout())
            .map_err(|e| format!("the workload: {e}"))?;
        let options = LaunchOptions::this_program(&[&["node"], probes].concat());
        let deployed = options.and_then(|options| {
            Deployed::launch_with(protocol.name(), Arc::new(protocol), deployment, workload, options)
        });
        Ok((protocol, deployed.map_err(|error| format!("`{}` does not start: {error}", protocol.name()))?))
    }
}

fn measure(
    measuring: &Measuring,
    protocols: &[&'static dyn Protocol],
    clients: Option<usize>,
) -> Result<Gains, String> {
    let progress = |text: &str| crate::say(&Said::Progress(text.into()));
    let launch = |number| measuring.launch(number, protocols, &[]).map(|(_, deployed)| deployed);
    let mut running: Vec<Deployed> =
        (0..measuring.deployments.len()).map(launch).collect::<Result<_, _>>()?;
    progress("loading keys");
    let sweep = Sweep { clients: Vec::from_iter(clients), rounds: ROUNDS, duration: RUN };
    let prepared = running.iter_mut().try_for_each(|deployed| deployed.prepare().map(drop));
    prepared.and_then(|()| gains(&mut running, &sweep, progress)).map_err(|error| error.to_string())
}
