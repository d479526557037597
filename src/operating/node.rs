//! `anabranch node`: runs one node of a deployment, or with `workers` one host.

use crate::Protocols;
use crate::args::{Format, Node};
use crate::deployment::{enter_environment, load, process, shared};
use crate::exit::{Exit, Result, usage};
use anabranch::launch;
use anabranch::logging::{self, LogFormat};
use anyhow::anyhow;
use std::time::UNIX_EPOCH;

/// Runs the subcommand until SIGINT or SIGTERM, or until the node's supervisor releases it.
pub fn run(args: &Node, protocols: &Protocols) -> Result {
    args.deployment.as_deref().map_or(Ok(()), enter_environment)?;
    start_logs(args.log)?;
    let (Some(file), Some(name)) = (&args.deployment, &args.node) else { launched(protocols) };
    let (protocol, deployment) = load(file, protocols)?;
    let process = process(protocol, &deployment, name)?;
    // Kubernetes cannot run `init` on a volume before its pod, so at the first installation its pods get a deadline.
    let deadline = std::env::var("ANABRANCH_INIT_UNTIL").ok().and_then(|seconds| seconds.parse().ok());
    if deadline.is_some_and(|seconds| UNIX_EPOCH.elapsed().is_ok_and(|now| now.as_secs() < seconds)) {
        anabranch::found(protocol, &deployment, &process.nodes())?;
    }
    let exited = launch::run_node(shared(protocol), &deployment, &process, args.listen);
    logging::flush();
    match exited? {
        anabranch::Exit::Stopped => Ok(Exit::Ok),
        broken @ anabranch::Exit::Broken(_) => Err(Exit::Violation.error(format!("{name}: {broken}"))),
        other => Err(anyhow!("{name}: {other}")),
    }
}

/// Starts logging to standard error.
pub(crate) fn start_logs(format: Format) -> Result<()> {
    let format = if format == Format::Json { LogFormat::Json } else { LogFormat::Text };
    let filter = std::env::var("RUST_LOG").unwrap_or_else(|_| "info".into());
    logging::start(format, &filter).map_err(|error| {
        usage(format!("RUST_LOG={filter:?}: {error}\n  help: write it as debug, or warn,anabranch=info"))
    })?;
    // Logging installs its own panic hook, so install the hook for broken pipes again.
    crate::exit_on_broken_pipe();
    Ok(())
}

/// Runs the node that the supervisor specifies, until the supervisor releases it.
pub(crate) fn launched(protocols: &Protocols) -> ! {
    let find = |name: &str| protocols.iter().copied().find(|p| p.name == name).map(shared);
    // The supervisor interprets this exit code, which is more detailed than those of `Exit`.
    std::process::exit(launch::child(find))
}
