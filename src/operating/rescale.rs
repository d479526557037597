//! `anabranch rescale`: changes the partitions, the plan, the shards or the replicas of a deployment, and keeps its data.

mod partitions;

use super::conversion::{Change, Task};
use crate::Protocols;
use crate::args::{Deploy, Format, Rescale};
use crate::deployment::load;
use crate::exit::{Exit, Result};
use crate::operating::platform;
use anabranch::rescale::{Host, Stopped};

/// Runs the subcommand.
pub fn run(args: &Rescale, protocols: &Protocols) -> Result {
    if args.agent {
        let (protocol, deployment) = load(&args.deployment, protocols)?;
        anabranch::rescale::serve(protocol, &deployment)?;
        return Ok(Exit::Ok);
    }
    if !args.partitions.is_empty() {
        return partitions::run(args, protocols);
    }
    let new = args.to.as_ref().unwrap_or(&args.deployment);
    let change = Change::read(&args.deployment, new, args.target, protocols)?;
    let task = Task { change: &change, args };
    let Some(target) = args.target else {
        let (protocol, deployment) = (change.protocol, &change.deployment);
        return task.perform(vec![Host::local(protocol, deployment, &deployment.data_dir, None)], &Stopped);
    };
    let deploy = Deploy {
        deployment: new.clone(),
        nodes: Vec::new(),
        target: args.target,
        out: args.out.clone(),
        check: false,
        stop: false,
        ssh: args.ssh.clone(),
        image: args.image.clone(),
        format: args.format,
        log: Format::Text,
    };
    platform::rescale(&deploy, target, &task)
}
