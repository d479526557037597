//! `anabranch backup`: writes the durable state of a running deployment to an archive, or verifies one.

use crate::Protocols;
use crate::args::Backup;
use crate::deployment::running;
use crate::exit::{Exit, Result, describe, usage};
use crate::operating::member::members;
use anabranch::backup::{BackupError, Manifest, take, verify};
use anabranch::core::count;
use anabranch::core::node::NodeIndex;
use anabranch::deploy::Deployment;
use anabranch::logging::timestamp;
use std::path::Path;

/// Runs the subcommand.
pub fn run(args: &Backup, protocols: &Protocols) -> Result {
    match (&args.verify, &args.deployment, &args.archive) {
        (Some(archive), ..) => {
            let manifest = verify(archive).map_err(|error| match error {
                BackupError::Failed { .. } => anyhow::Error::from(error),
                _ => Exit::Violation.mark(error),
            })?;
            report(archive, "is intact, and has", &manifest);
        }
        (None, Some(file), Some(archive)) => {
            let (protocol, deployment) = running(file, protocols)?;
            let voters = |deployment: &Deployment, node: NodeIndex| {
                members(protocol, deployment, node, None).map_err(|error| describe(&error))
            };
            report(archive, "has", &take(protocol, &deployment, archive, &voters)?);
        }
        _ => return Err(usage("name a deployment file and an archive")),
    }
    Ok(Exit::Ok)
}

/// Prints what an archive holds.
pub(super) fn report(archive: &Path, has: &str, manifest: &Manifest) {
    let (nodes, created) = (count(manifest.nodes(), "node"), timestamp(manifest.created));
    println!("{} {has} {nodes} of `{}`, saved at {created}", archive.display(), manifest.deployment);
    manifest.warnings.iter().for_each(|warning| println!("warning: {warning}"));
}
