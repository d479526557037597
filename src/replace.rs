//! `anabranch replace`: a node whose durable state is lost begins again.

use crate::Protocols;
use crate::args::{Format, Replace};
use crate::deployment::{load, nodes};
use crate::exit::{CommandError, Exit, Result};
use anabranch::control::Control;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::Deployment;
use anabranch::replace::{ReplaceError, replace};
use serde_json::json;

/// Runs the command.
pub fn run(args: &Replace, protocols: &Protocols) -> Result {
    let (protocol, deployment) = load(&args.deployment, protocols)?;
    let index = nodes(&deployment, Some(&args.node))?[0];
    // The lock of its folder tells only of this machine.
    if Control::connect(protocol, &deployment, index).is_ok() {
        return Err(CommandError::failure(format!(
            "{} runs\n  help: if its state is to be given up, stop it, and run this on its machine",
            deployment.node_name(index)
        )));
    }
    begin_anew(protocol, &deployment, index, args.format)
}

/// Replaces a node of a deployment, and reports.
pub(crate) fn begin_anew(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    index: NodeIndex,
    format: Format,
) -> Result {
    let node = deployment.node_name(index);
    let seat = deployment.layout().seat(index).expect("an index of this layout");
    let kept = replace(protocol, deployment, seat).map_err(|error| match error {
        ReplaceError::Nothing { .. } => CommandError::usage(error.to_string()),
        error => CommandError::failure(format!("{node}: {error}")),
    })?;
    match format {
        Format::Json => println!("{}", json!({ "node": node, "kept": kept })),
        Format::Text => {
            println!("{node} begins without its state when it is started next");
            if let Some(kept) = kept {
                println!("what was in its folder: {}", kept.display());
            }
        }
    }
    Ok(Exit::Ok)
}
