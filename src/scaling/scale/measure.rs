//! The jobs of `scale` that need compiled protocols: profiling, comparing and measuring on this machine.

use super::hosts;
use super::manifest::Main;
use super::package::Package;
use super::program::Program;
use super::stored::Stored;
use super::worker::{Aborted, Worker};
use crate::exit::Result;
use crate::scaling::rewrite::choose::Chosen;
use crate::scaling::rewrite::{Original, deployment};
use anabranch::deploy::DeploymentFile;
use anabranch_lang::ir::RoleId;
use anabranch_lang::ir::TableSource;
use anabranch_measure::worker::{Availability, Compared, Experiment, Job, Outages, Profiled, WorkerMessage};
use anabranch_measure::{Gains, WorkloadFile};
use anabranch_rewriter::plan::profile::{Input, Profile, Timed, Values};
use anabranch_rewriter::plan::search::{Prediction, Sizes};
use anabranch_rewriter::plan::{Derivation, Plan, emit};
use anabranch_rewriter::routing::is_input;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Settings that concern other machines, or files of the real deployment.
const NOT_LOCAL: [&str; 10] = [
    "name",
    "data_dir",
    "storage",
    "events_dir",
    "tls",
    "compatible",
    "added",
    "traces",
    "monitor",
    "workers",
];

/// The original with its workload.
pub struct Bench<'a> {
    pub original: &'a Original,
    pub package: &'a Package,
    pub workload: &'a WorkloadFile,
    pub sizes: Sizes,
    /// The load of `--clients`.
    pub clients: Option<usize>,
    /// The directory of `--out`.
    pub out: &'a Path,
}

impl Bench<'_> {
    /// Profiles the original.
    pub fn profile(&self) -> Result<Stored> {
        let profiled = self.profile_with(&Worker::build(&self.program("profiled", None), false)?)?;
        Ok(Stored::new(&self.original.base, self.setting(), self.package.features.clone(), profiled))
    }

    /// A worker without probes reports no figures for rules.
    pub fn profile_with(&self, worker: &Worker) -> Result<Profiled> {
        let job = |directory| Job::Profile(self.measuring(vec![self.unchanged()], directory));
        worker.run(
            job,
            |output| if let WorkerMessage::Profiled(profiled) = output { Some(profiled) } else { None },
        )
    }

    /// A checksum of what a profile depends on, apart from the rules and the Rust code.
    pub fn setting(&self) -> String {
        let inputs = self.original.base.relations.iter().filter(|relation| is_input(relation));
        let inputs = Vec::from_iter(inputs.map(|relation| (&relation.name, relation.columns.len())));
        let (workload, features) = (self.workload.text(), &self.package.features);
        crate::generated::checksum(&format!("{workload}{}{inputs:?}{features:?}", self.unchanged()))
    }

    /// Builds the original and the scaled protocol into one program. See [`Worker::build`].
    pub fn build(&self, derivation: &Derivation, must_unwind: bool) -> Result<Worker> {
        let rules = emit::rust(derivation, None);
        let purpose = if must_unwind { "compared" } else { "measured" };
        Worker::build(&self.program(purpose, Some((&derivation.protocol.name, &rules))), must_unwind)
    }

    /// Compares the compiled protocols. The comparison catches the panics of the user's functions, so if one of them
    /// aborts the worker, another worker is built.
    pub fn compare(
        &self,
        worker: &Worker,
        chosen: &Chosen,
        budget: usize,
        crashes: bool,
    ) -> Result<Compared> {
        let compare = |worker: &Worker| {
            let both = vec![self.unchanged(), self.local(&chosen.derivation, &chosen.found.plan)];
            let tables =
                chosen.derivation.tables(&self.original.base).iter().map(TableSource::words).collect();
            let job = |directory| Job::Compare {
                deployments: self.measuring(both, directory),
                budget,
                crashes,
                tables,
                asks: self.original.asks.0.clone(),
            };
            worker.run(job, |output| {
                if let WorkerMessage::Compared(compared) = output { Some(compared) } else { None }
            })
        };
        match compare(worker) {
            Err(error) if error.is::<Aborted>() => {
                println!(
                    "A panic aborted the comparison. Building everything again with `panic = \"unwind\"`, to compare only."
                );
                compare(&self.build(&chosen.derivation, true)?)
            }
            compared => compared,
        }
    }

    /// Measures the original, whose prediction is `before`, and the scaled protocol with the partitions of each prediction.
    pub fn measure(
        &self,
        worker: &Worker,
        before: &Prediction,
        chosen: &Chosen,
        counts: &[Prediction],
    ) -> Result<Gains> {
        let scaled = counts.iter().map(|count| {
            self.on_hosts(self.local(&chosen.derivation, &resized(&chosen.found.plan, count)), count)
        });
        let all = std::iter::once(self.on_hosts(self.unchanged(), before)).chain(scaled).collect();
        let job = |directory| Job::Measure(self.measuring(all, directory), self.clients);
        worker.run(job, |output| if let WorkerMessage::Measured(gains) = output { Some(gains) } else { None })
    }

    /// Estimates the failures that stop the original, and those that stop the plan's deployment.
    pub fn outages(&self, worker: &Worker, before: &Prediction, chosen: &Chosen) -> Result<Vec<Outages>> {
        let scaled = self.local(&chosen.derivation, &chosen.found.plan);
        let both =
            vec![self.on_hosts(self.unchanged(), before), self.on_hosts(scaled, &chosen.found.prediction)];
        worker.outages(|directory| Availability { availability_of: self.measuring(both, directory) })
    }

    /// Lets the nodes of a deployment share the hosts of `--hosts`, if that is given.
    pub fn on_hosts(&self, mut file: DeploymentFile, prediction: &Prediction) -> DeploymentFile {
        if let Some(shared) = self.sizes.hosts {
            hosts::share(&mut file, shared, prediction);
        }
        file
    }

    /// The durability that is measured.
    pub fn durability(&self) -> String {
        durability(&self.unchanged()).to_owned()
    }

    fn program<'a>(&'a self, purpose: &str, scaled: Option<(&'a str, &'a str)>) -> Program<'a> {
        let Bench { original, package, out, .. } = self;
        Program {
            original,
            package,
            name: format!("{}-{purpose}", package.name),
            out,
            main: Main::Worker,
            scaled,
        }
    }

    fn measuring(&self, deployments: Vec<DeploymentFile>, directory: PathBuf) -> Experiment {
        let named =
            |file: DeploymentFile| (file.protocol_name().unwrap_or_default().to_owned(), file.to_string());
        Experiment {
            deployments: deployments.into_iter().map(named).collect(),
            workload: self.workload.text().into(),
            directory,
            hosts: self.sizes.hosts.map(|hosts| hosts.count as usize),
        }
    }

    /// The original's deployment on this machine.
    fn unchanged(&self) -> DeploymentFile {
        let (base, mut plan) = (&self.original.base, Plan::default());
        for role in &base.roles {
            let size = plan.roles.entry(role.name.clone()).or_default();
            size.instances = self.sizes.instances.get(&role.name).copied();
            size.partitions = Some(self.sizes.partitions.get(&role.name).copied().unwrap_or(1));
        }
        self.local(
            &Derivation {
                original: base.name.clone(),
                steps: Vec::new(),
                protocol: self.original.as_deployed(),
            },
            &plan,
        )
    }

    /// A plan's deployment on this machine, with the workload's durability and a process for each node.
    fn local(&self, derivation: &Derivation, plan: &Plan) -> DeploymentFile {
        let mut file =
            deployment::scaled(self.original.deployment.as_ref(), derivation, plan, Path::new("."));
        file.retain(&[], |key| !NOT_LOCAL.contains(&key));
        // Replicas need group commit.
        if let Some(durability) = self.workload.durability().filter(|_| !self.sizes.has_replicas()) {
            file.set(&["durability"], durability);
        }
        let speculates = durability(&file) == "speculative";
        file.retain(&["syncs"], |key| speculates || key == "delay");
        for role in file.keys(&["roles"]) {
            file.retain(&["roles", &role], |key| key != "addresses" && (speculates || key != "durability"));
        }
        file.canonical()
    }

    /// Sums the nodes' figures by instance.
    pub fn summed(&self, profiled: &Profiled) -> Profile {
        let base = &self.original.base;
        let instances = self.sizes.instances.values().copied().max().unwrap_or(1).max(2) as usize;
        let add = |figures: &mut Vec<f64>, instance: usize, figure: f64| {
            figures.resize(instances, 0.0);
            figures[instance] += figure;
        };
        let mut profile = Profile {
            firings: vec![Vec::new(); base.rules.len()],
            durable: self.durability() != "off",
            ..Profile::default()
        };
        for relation in base.relations.iter().filter(|relation| is_input(relation)) {
            let columns = profiled.columns.get(&relation.name).into_iter().flatten();
            let columns =
                columns.map(|column| Values { commonest: column.commonest, bytes: column.bytes }).collect();
            profile.inputs.insert(relation.name.clone(), Input { received: Vec::new(), columns });
        }
        let mut timed: BTreeMap<&[usize], Vec<f64>> = BTreeMap::new();
        for node in &profiled.nodes {
            add(profile.cpu_ns.entry(node.role.clone()).or_default(), node.instance, node.cpu_ns);
            for (rule, firings) in node.firings.iter().filter(|(rule, _)| **rule < base.rules.len()) {
                add(&mut profile.firings[*rule], node.instance, *firings);
            }
            for (rules, ns) in
                node.times.iter().filter(|(rules, _)| rules.iter().all(|rule| *rule < base.rules.len()))
            {
                add(timed.entry(rules).or_default(), node.instance, *ns);
            }
            for (name, input) in &mut profile.inputs {
                node.rows
                    .get(name)
                    .into_iter()
                    .for_each(|rows| add(&mut input.received, node.instance, *rows));
            }
        }
        profile.timed = timed.into_iter().map(|(rules, ns)| Timed { rules: rules.to_vec(), ns }).collect();
        profile.count_messages(base);
        let [hottest, keyless] = profiled.command_keys();
        profile.hottest_command_key = hottest.max(keyless);
        profile
    }
}

/// A plan with the partitions of a prediction.
pub fn resized(plan: &Plan, prediction: &Prediction) -> Plan {
    let mut plan = plan.clone();
    for role in &prediction.roles {
        plan.roles.entry(role.role.clone()).or_default().partitions = role.partitions;
    }
    plan
}

/// The durability of a deployment file.
pub fn durability(file: &DeploymentFile) -> &str {
    file.string(&["durability"]).unwrap_or("group-commit")
}

/// The partitions per instance of a role in a plan's deployment.
pub fn partitions(derivation: &Derivation, plan: &Plan, role: RoleId) -> u32 {
    emit::partitions(&derivation.protocol, plan, derivation.protocol.role(role))
}

/// The number of nodes of a plan's deployment. Each replica counts as one.
pub fn nodes(derivation: &Derivation, plan: &Plan, sizes: &Sizes) -> u32 {
    let (p, instances) = (&derivation.protocol, emit::instances(derivation, plan));
    let of_role = |role| {
        instances[&p.role(p.family(role)).name]
            .saturating_mul(partitions(derivation, plan, role))
            .saturating_mul(sizes.replicas_of(p, role))
    };
    (0..p.roles.len() as u32).map(RoleId).map(of_role).fold(0, u32::saturating_add)
}
