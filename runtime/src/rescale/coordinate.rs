//! The coordinator: takes all hosts through the steps of a rescale, or back.
//!
//! It stores nothing. Each run derives from the hosts' journals where an interrupted run has ended. Until one host
//! moves its old directories, a run starts from the beginning. From then on it only completes the switch.

use super::agent::{Agent, Report, Step};
use super::error::{RescaleError, Result, SupervisorError, refused};
use super::in_parallel;
use super::journal::{Journal, Phase};
use super::link::Link;
use super::members::Members;
use super::plan::{Plan, Planner};
use super::read::OldNode;
use super::replicas::{self, directories_of, split};
use super::transfer::{self, Piece};
use crate::deploy::Deployment;
use anabranch_core::data::StableHasher;
use anabranch_core::link::hello::layout_hash;
use anabranch_core::node::Protocol;
use anabranch_core::replica::letter;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// How many hosts send rows at once. The coordinator holds a batch of each.
const SENDERS: usize = 8;

/// The processes of a deployment. Each method may be called again after an interruption.
pub trait Service {
    /// Reports that a step begins.
    fn announce(&self, _step: &str) {}
    /// Whether nodes may be running, so that they have to drain.
    fn is_running(&self) -> bool;
    /// Stops all old nodes, and waits until they have exited.
    fn stop_old(&self) -> std::result::Result<(), SupervisorError>;
    /// Starts the old nodes that are not running.
    fn start_old(&self) -> std::result::Result<(), SupervisorError>;
    /// Stops any new nodes.
    fn stop_new(&self) -> std::result::Result<(), SupervisorError>;
    /// Starts the new nodes, and waits until they are ready.
    fn start_new(&self) -> std::result::Result<(), SupervisorError>;
}

/// A deployment whose nodes the user stops and starts.
pub struct Stopped;

impl Service for Stopped {
    fn is_running(&self) -> bool {
        false
    }
    fn stop_old(&self) -> std::result::Result<(), SupervisorError> {
        Ok(())
    }
    fn start_old(&self) -> std::result::Result<(), SupervisorError> {
        Ok(())
    }
    fn stop_new(&self) -> std::result::Result<(), SupervisorError> {
        Ok(())
    }
    fn start_new(&self) -> std::result::Result<(), SupervisorError> {
        Ok(())
    }
}

/// One `data_dir`, with the new nodes and replicas that will use it.
pub struct Host<'a> {
    new: Vec<String>,
    agent: Access<'a>,
}

enum Access<'a> {
    Local(Mutex<Agent<'a>>),
    Remote(Arc<Mutex<Link>>, Option<PathBuf>),
}

impl<'a> Host<'a> {
    /// A `data_dir` on this machine, for the nodes `new`, or for all nodes.
    pub fn local(
        protocol: &'a dyn Protocol,
        deployment: &'a Deployment,
        data_dir: &Path,
        new: Option<Vec<String>>,
    ) -> Self {
        let agent = Access::Local(Mutex::new(Agent::new(protocol, deployment, data_dir)));
        let all = || deployment.nodes().into_iter().map(|node| deployment.node_name(node)).collect();
        Host { new: new.unwrap_or_else(all), agent }
    }

    /// A `data_dir` of the process at the other end of `link`. `None` is the one in its deployment file.
    pub fn remote(link: Arc<Mutex<Link>>, data_dir: Option<PathBuf>, new: Vec<String>) -> Self {
        Host { new, agent: Access::Remote(link, data_dir) }
    }

    fn run(&self, step: Step, pieces: Vec<Piece>) -> Result<(Report, Vec<Piece>)> {
        match &self.agent {
            Access::Local(agent) => agent.lock().expect("a panic ends the rescale").run(step, pieces),
            Access::Remote(link, data_dir) => {
                link.lock().expect("a panic ends the rescale").run(data_dir, step, pieces)
            }
        }
    }
}

/// What a conversion did.
#[derive(Debug, Default)]
pub struct Converted {
    /// The number of rows, by new node and table.
    pub rows: BTreeMap<String, BTreeMap<String, usize>>,
    /// The number of rows that changed their partition, by new role.
    pub moved: BTreeMap<String, usize>,
}

/// The old deployment as the hosts have read it, and the plan for it.
struct Survey {
    plan: Plan,
    /// By host: all its old data directories, and the nodes whose rows it has read, if those count.
    found: Vec<Vec<String>>,
    sources: Vec<Vec<String>>,
}

/// A rescale to the program `protocol`, with the layout of `deployment`.
pub struct Rescaling<'a> {
    protocol: &'a dyn Protocol,
    deployment: &'a Deployment,
    from: String,
    hosts: Vec<Host<'a>>,
    rerouted: Vec<String>,
    written: Option<BTreeMap<String, u32>>,
    foreign_rows: super::ForeignRows,
}

impl<'a> Rescaling<'a> {
    /// `from` is the name of the old protocol. `hosts` include those that have only old nodes.
    pub fn new(
        protocol: &'a dyn Protocol,
        deployment: &'a Deployment,
        from: &str,
        hosts: Vec<Host<'a>>,
    ) -> Self {
        Rescaling {
            protocol,
            deployment,
            from: from.into(),
            hosts,
            rerouted: Vec::new(),
            written: None,
            foreign_rows: Default::default(),
        }
    }

    /// Routes the rows of these roles again, even if the same rescale has finished before or there is no data.
    pub fn reroute(&mut self, roles: Vec<String>) {
        self.rerouted = roles;
    }

    /// Gives the partitions of the roles in the old deployment file, for hosts without a node list.
    pub fn with_old_partitions(self, written: BTreeMap<String, u32>) -> Self {
        Rescaling { written: Some(written), ..self }
    }

    /// Sets what may happen to data that is in another shard than its key.
    pub fn foreign_rows(self, foreign_rows: super::ForeignRows) -> Self {
        Rescaling { foreign_rows, ..self }
    }

    fn id(&self) -> String {
        let (protocol, layout) = (self.protocol, layout_hash(&self.deployment.layout()));
        let slots =
            String::from_iter(self.deployment.groups().iter().map(|slots| format!("{:02x}", slots.0)));
        let groups =
            (!slots.is_empty()).then(|| format!(" with replicas {:016x}", StableHasher::of_text(0, &slots)));
        format!(
            "{} to {} {:016x} {layout:016x}{}",
            self.from,
            protocol.name,
            protocol.fingerprint,
            groups.unwrap_or_default()
        )
    }

    /// Runs a step on all hosts at once. Agents in this process take turns, since each may hold a node's state.
    fn each(&self, step: impl Fn(usize) -> Step + Sync) -> Result<Vec<Report>> {
        let hosts = Vec::from_iter(self.hosts.iter().enumerate());
        let is_local = self.hosts.iter().any(|host| matches!(host.agent, Access::Local(_)));
        let threads = if is_local { 1 } else { usize::MAX };
        in_parallel(threads, hosts, |(index, host)| Ok(host.run(step(index), Vec::new())?.0))
    }

    /// The hosts' journals of this rescale, and a new node that has started. Fails if another rescale is unfinished.
    fn journals(&self) -> Result<(Vec<Option<Journal>>, Option<String>)> {
        let (id, mut journals, mut started) = (self.id(), Vec::new(), None);
        for report in self.each(|_| Step::State)? {
            if let Some(other) =
                report.journal.as_ref().filter(|other| other.id != id && other.phase < Phase::Released)
            {
                return refused(format!(
                    "another rescale ({}) was interrupted\n  help: run its command again, or with `--undo`",
                    other.id
                ));
            }
            let journal = report.journal.filter(|journal| journal.id == id);
            started = started.or(report.started.filter(|_| journal.is_some()));
            journals.push(journal);
        }
        Ok((journals, started))
    }

    /// Checks that the data can be converted, without changing anything.
    pub fn check(&self) -> Result<()> {
        self.dry_run().map(drop)
    }

    fn dry_run(&self) -> Result<Survey> {
        let survey = self.survey(false)?;
        self.each(|host| Step::Check(survey.plan.clone(), survey.sources[host].clone()))?;
        Ok(survey)
    }

    /// Rescales, or completes an interrupted run. Returns `None` if the data is already converted.
    /// `accepted` is called once the check has passed, before anything changes.
    pub fn run(&self, service: &dyn Service, accepted: &dyn Fn() -> Result<()>) -> Result<Option<Converted>> {
        let (mut journals, _) = self.journals()?;
        if journals.iter().flatten().any(|journal| journal.is_undoing) {
            self.undo(service)?;
            journals = self.journals()?.0;
        }
        let phases =
            Vec::from_iter(journals.iter().map(|journal| journal.as_ref().map(|journal| journal.phase)));
        let is_switching =
            phases.iter().flatten().any(|phase| (Phase::Retiring..Phase::Finished).contains(phase));
        // The same layout with other hosts is another rescale.
        let is_done = |(journal, host): (&Option<Journal>, &Host<'_>)| {
            journal.as_ref().is_some_and(|own| {
                let new = BTreeSet::from_iter(host.new.iter().flat_map(|name| directories_of(name)));
                own.phase == Phase::Finished && own.new.iter().all(|node| new.contains(node))
            })
        };
        let is_finished = self.rerouted.is_empty() && journals.iter().zip(&self.hosts).all(is_done);
        let mut converted = None;
        if is_switching && phases.iter().any(|phase| *phase < Some(Phase::Imported)) {
            return refused(
                "some hosts have switched, and another has lost its journal\n  help: restore its `data_dir`, or undo the \
                 rescale with `--undo`"
                    .into(),
            );
        } else if !is_switching && !is_finished {
            service.announce("checking");
            let survey = self.dry_run()?;
            accepted()?;
            converted =
                Some(self.convert(service, &survey).map_err(|error| self.after_undoing(error, service))?);
        } else {
            accepted()?;
        }
        service.announce("switching");
        self.each(|_| Step::Switch)?;
        service.announce("releasing");
        self.each(|_| Step::Release)?;
        service.announce("starting");
        service.start_new().map_err(RescaleError::Supervisor)?;
        self.each(|_| Step::Finish)?;
        Ok(converted)
    }

    /// Stops the nodes, and stages the new data directories.
    fn convert(&self, service: &dyn Service, running: &Survey) -> Result<Converted> {
        service.announce("draining");
        self.each(|_| Step::Freeze(self.id()))?;
        if service.is_running() && !running.plan.drained.is_empty() {
            let tables =
                |node: &str| (node.into(), running.plan.drained.get(node).cloned().unwrap_or_default());
            // Any replica may be the primary, which reports under the name of the node.
            let nodes = |host: usize| {
                let groups = running.found[host].iter().filter_map(|name| Some(split(name)?.0));
                BTreeSet::from_iter(groups.chain(running.sources[host].iter().map(String::as_str)))
            };
            // A host that is idle at first may get more messages from one that is not.
            for _ in 0..2 {
                self.each(|host| Step::Drain(nodes(host).into_iter().map(tables).collect()))?;
            }
        }
        service.announce("stopping");
        service.stop_old().map_err(RescaleError::Supervisor)?;
        service.announce("exporting");
        let Survey { plan, found, sources } = self.survey(true)?;
        self.each(|host| {
            let others = self.hosts.iter().enumerate().filter(|(other, _)| *other != host);
            Step::Export {
                plan: plan.clone(),
                old: sources[host].clone(),
                new: self.hosts[host].new.clone(),
                elsewhere: others.flat_map(|(_, other)| other.new.clone()).collect(),
            }
        })?;
        service.announce("importing");
        in_parallel(SENDERS, Vec::from_iter(0..self.hosts.len()), |host| self.forward(host))?;
        let imported = self.each(|host| Step::Import {
            plan: plan.clone(),
            old: found[host].clone(),
            new: self.hosts[host].new.clone(),
        })?;
        let mut converted = Converted::default();
        for report in imported {
            converted.rows.extend(report.rows);
            report
                .moved
                .into_iter()
                .for_each(|(role, moved)| *converted.moved.entry(role).or_default() += moved);
        }
        Ok(converted)
    }

    /// Passes the rows that `sender` has exported to the other hosts that need them, one batch at a time.
    fn forward(&self, sender: usize) -> Result<()> {
        let others = self.hosts.iter().enumerate().filter(|(other, _)| *other != sender);
        let others = Vec::from_iter(others.map(|(_, host)| (host, transfer::nodes(&host.new))));
        loop {
            let (_, batch) = self.hosts[sender].run(Step::Send, Vec::new())?;
            if batch.is_empty() {
                return Ok(());
            }
            for (host, nodes) in &others {
                let share = Vec::from_iter(batch.iter().filter(|piece| piece.chunk.is_for(nodes)).cloned());
                if !share.is_empty() {
                    host.run(Step::Receive, share)?;
                }
            }
        }
    }

    /// Has the hosts read their data directories, and makes the plan.
    fn survey(&self, is_stopped: bool) -> Result<Survey> {
        let inventories =
            Vec::from_iter(self.each(|_| Step::List(self.from.clone()))?.into_iter().map(|r| r.inventory));
        let members = Members::merge(inventories.iter().flat_map(|inventory| &inventory.membership));
        let mut found = Vec::from_iter(inventories.into_iter().map(|inventory| inventory.nodes));
        if self.deployment.storage.is_some() {
            // Several hosts may have a copy of the same state, and only one may open it.
            let mut seen = BTreeSet::new();
            found.iter_mut().for_each(|nodes| nodes.retain(|node| seen.insert(node.clone())));
        }
        if found.iter().all(Vec::is_empty) && self.rerouted.is_empty() {
            return refused(format!(
                "the deployment `{}` of `{}` has no data directory\n  help: name the old file first, and check its `name`, \
                 `installation` and `data_dir`, and the `--target`",
                self.deployment.name, self.from
            ));
        }
        let heard = self.each(|host| {
            let replicas = found[host].iter().filter_map(|name| split(name));
            let replicas =
                BTreeSet::from_iter(replicas.map(|(node, slot)| format!("{node}{}", letter(slot))));
            Step::ReadReplicas {
                from: self.from.clone(),
                replicas: replicas.into_iter().collect(),
                is_stopped,
            }
        })?;
        let old_replicas = Vec::from_iter(heard.into_iter().map(|report| report.old_replicas));
        let tails = replicas::choose(&old_replicas, &members, is_stopped)?;
        let reports = self.each(|host| {
            let nodes = found[host].iter().filter(|node| split(node).is_none() && !members.has_left(node));
            let (nodes, tails) = (nodes.cloned().collect(), tails[host].clone());
            Step::Read { from: self.from.clone(), nodes, tails, is_stopped }
        })?;
        let placed = reports
            .into_iter()
            .enumerate()
            .flat_map(|(host, report)| report.nodes.into_iter().map(move |node| OldNode { host, ..node }));
        let nodes = Vec::from_iter(placed);
        let (protocol, deployment, from, rerouted) =
            (self.protocol, self.deployment, &*self.from, &*self.rerouted);
        let mut plan = Planner {
            protocol,
            deployment,
            from,
            rerouted,
            written: self.written.as_ref(),
            members: &members,
            nodes: &nodes,
            foreign_rows: self.foreign_rows,
            is_stopped,
        }
        .plan()?;
        // The new parts then reject an old replica that has missed the rescale.
        plan.incarnation =
            old_replicas.iter().flatten().map(|it| it.incarnation).fold(plan.incarnation, u64::max);
        let mut sources = vec![Vec::new(); self.hosts.len()];
        let is_latest = |node: &&OldNode| {
            nodes.iter().all(|other| other.node != node.node || other.incarnation <= node.incarnation)
        };
        nodes.iter().filter(is_latest).for_each(|node| sources[node.host].push(node.node.clone()));
        Ok(Survey { plan, found, sources })
    }

    /// Undoes a conversion that has failed, and returns the error to report.
    fn after_undoing(&self, error: RescaleError, service: &dyn Service) -> RescaleError {
        // The first attempt may only find out that a link has broken.
        match self.undo(service).or_else(|_| self.undo(service)) {
            Ok(()) => error,
            Err(undo) => RescaleError::NotUndone { source: Box::new(error), undo: Box::new(undo) },
        }
    }

    /// Returns to the old data directories and nodes. Fails if a new node has started.
    pub fn undo(&self, service: &dyn Service) -> Result<()> {
        let (journals, mut started) = self.journals()?;
        if journals.iter().all(Option::is_none) {
            return refused("these files name no rescale that could be undone".into());
        }
        // While some hosts are only frozen, a finished journal is left over from an equal rescale.
        let phase = |host: usize| journals[host].as_ref().map(|journal| journal.phase);
        let is_early = journals.iter().flatten().any(|own| own.phase == Phase::Frozen && !own.is_undoing);
        let is_ours = |host: usize| phase(host).is_some_and(|phase| phase < Phase::Finished || !is_early);
        let each = |step: fn() -> Step| self.each(|host| if is_ours(host) { step() } else { Step::State });
        started = started.filter(|_| !is_early);
        if started.is_none() {
            each(|| Step::CheckUndo)?;
        }
        if started.is_none()
            && (0..journals.len()).any(|host| is_ours(host) && phase(host) >= Some(Phase::Switched))
        {
            each(|| Step::Refreeze)?;
            service.stop_new().map_err(RescaleError::Supervisor)?;
            started = self.journals()?.1;
            if started.is_some() {
                self.each(|_| Step::Release)?;
                service.start_new().map_err(RescaleError::Supervisor)?;
            }
        }
        if let Some(node) = started {
            return refused(format!(
                "{node} has started with the new data, so the old data is outdated\n  \
                 help: complete the rescale by running it without `--undo`, and then rescale back"
            ));
        }
        service.announce("undoing");
        each(|| Step::BeginUndo)?;
        each(|| Step::Restore)?;
        each(|| Step::Thaw)?;
        service.start_old().map_err(RescaleError::Supervisor)?;
        each(|| Step::Forget).map(drop)
    }
}
