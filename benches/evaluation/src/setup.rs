//! Local deployments of original and scaled protocols, without durability.

use crate::catalog::PARTITIONS;
use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch::launch::LaunchOptions;
use anabranch_measure::deployed::NODE;
use anabranch_measure::{Deployed, Workload, WorkloadFile};
use anyhow::Result;
use std::path::Path;
use std::sync::Arc;

#[derive(Clone, Copy)]
pub struct Scaled {
    pub protocol: &'static dyn Protocol,
    /// The text of its deployment file, of which only the numbers of instances and partitions are used.
    pub file: &'static str,
}

/// An original protocol and its scaled protocol.
#[derive(Clone, Copy)]
pub struct Pair {
    pub name: &'static str,
    pub original: &'static dyn Protocol,
    pub scaled: Scaled,
    /// The text of a workload file.
    pub workload: &'static str,
}

impl Pair {
    /// The original, with the instances of the scaled protocol.
    pub fn original(&self) -> Result<Setup> {
        let scaled = self.planned("original", self.scaled)?;
        let kept = scaled
            .deployment
            .roles
            .iter()
            .zip(scaled.protocol.role_infos)
            .filter(|(_, info)| info.whole.is_none());
        let instances: Vec<u32> = kept.map(|(role, _)| role.instances).collect();
        Ok(Setup {
            protocol: self.original,
            deployment: Deployment::local(self.original, &instances),
            ..scaled
        })
    }

    /// A scaled protocol with the partitions of its plan.
    pub fn planned(&self, label: &str, Scaled { protocol, file }: Scaled) -> Result<Setup> {
        let roles = Deployment::parse(Path::new(protocol.name), file, protocol)?.roles;
        let instances: Vec<u32> = roles.iter().map(|role| role.instances).collect();
        let mut deployment = Deployment::local(protocol, &instances);
        deployment.roles = roles;
        Ok(Setup { label: label.to_owned(), protocol, deployment, workload: self.workload.to_owned() })
    }

    /// The original, then the scaled protocol with each of [`PARTITIONS`].
    pub fn series(&self) -> Result<Vec<Setup>> {
        let mut series = vec![self.original()?];
        let unit = if self.scaled.protocol.is_sharded { "shard" } else { "partition" };
        for partitions in PARTITIONS {
            let label = anabranch::core::count(partitions as usize, unit);
            let mut setup = self.planned(&label, self.scaled)?;
            for role in setup.deployment.roles.iter_mut().filter(|role| role.partitions > 1) {
                role.partitions = partitions;
            }
            series.push(setup);
        }
        Ok(series)
    }
}

/// A deployment that is ready to start.
pub struct Setup {
    pub label: String,
    pub protocol: &'static dyn Protocol,
    pub deployment: Deployment,
    pub workload: String,
}

impl Setup {
    pub fn nodes(&self) -> u32 {
        self.deployment.layout().nodes()
    }

    /// Gives every role this number of partitions, as a sharded protocol needs.
    pub fn with_shards(mut self, shards: u32) -> Setup {
        self.deployment.roles.iter_mut().for_each(|role| role.partitions = shards);
        self
    }

    /// Replaces the workload's uniform distributions by another one of workload files.
    pub fn with_keys(self, distribution: &str) -> Setup {
        Setup { workload: self.workload.replace("uniform =", &format!("{distribution} =")), ..self }
    }

    pub fn workload(&self) -> Result<Workload> {
        let file = WorkloadFile::parse(&self.workload)?;
        Ok(file.workload(self.protocol, &self.deployment.layout())?)
    }

    /// Starts the nodes' processes, and loads the keys. They stop when the result is dropped, or when this process exits.
    pub fn launch(&self) -> Result<Deployed> {
        let options = LaunchOptions::this_program(&[NODE])?;
        let mut deployed = Deployed::launch_with(
            &self.label,
            Arc::new(self.protocol),
            self.deployment.clone(),
            self.workload()?,
            options,
        )?;
        deployed.prepare()?;
        Ok(deployed)
    }
}
