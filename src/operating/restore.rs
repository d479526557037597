//! `anabranch restore`: founds the data directories of this machine's nodes from an archive or a surviving replica.

use super::backup::report;
use super::init::chosen_nodes;
use crate::Protocols;
use crate::args::Restore;
use crate::deployment::{load, names};
use crate::exit::{Exit, Result, usage, with_help};
use anabranch::backup::{archive_survivors, may_survive, restore};
use anabranch::core::count;
use anabranch::core::node::NodeIndex;
use anyhow::bail;

/// More nodes are counted instead of named.
const MOST_NAMES: usize = 12;

/// Runs the subcommand.
pub fn run(args: &Restore, protocols: &Protocols) -> Result {
    let (protocol, deployment) = load(&args.deployment, protocols)?;
    let archive = args.archive.clone().unwrap_or_else(|| deployment.data_dir.join("from-replica.backup"));
    let again = format!("anabranch restore {} {}", args.deployment.display(), archive.display());
    let chosen = chosen_nodes(protocol, &deployment, &args.nodes)?;
    let mut survivors = Vec::new();
    for name in &args.from_replica {
        let nodes = chosen_nodes(protocol, &deployment, std::slice::from_ref(name))?;
        let is_host = deployment.find(name).is_none();
        survivors
            .extend(nodes.into_iter().filter(|&node| !is_host || may_survive(protocol, &deployment, node)));
    }
    if !args.from_replica.is_empty() {
        if survivors.is_empty() {
            return Err(usage(format!("there is no replica on {}", args.from_replica.join(", "))));
        }
        if archive.exists() {
            bail!(
                "{} already exists\n  help: to complete an interrupted run, run `{again}`. If the file is left over \
                 from an earlier failure, move it away",
                archive.display()
            );
        }
        archive_survivors(protocol, &deployment, &survivors, &archive)?;
    }
    let (manifest, here, elsewhere) = match restore(protocol, &deployment, &archive, &chosen) {
        Err(error) if !survivors.is_empty() => return Err(with_help(error, &format!("then run `{again}`"))),
        restored => restored?,
    };
    let list = |nodes: &[NodeIndex]| match nodes.len() {
        1..=MOST_NAMES => names(&deployment, nodes),
        other => count(other, "node"),
    };
    report(&archive, "has", &manifest);
    println!("restored {} in {}", list(&here), deployment.data_dir.display());
    if !elsewhere.is_empty() {
        println!("run `anabranch restore` with this archive on the hosts of {} too", list(&elsewhere));
    }
    Ok(Exit::Ok)
}
