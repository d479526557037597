//! Deployment files and the protocols that they name.

use crate::Protocols;
use crate::exit::{OrUsage, Result, usage};
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::{Deployment, DeploymentFile, Installation, NodeProcess};
use anyhow::{Context, bail};
use std::fs::{File, TryLockError};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Reads a file as text.
pub fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("{} cannot be read", path.display()))
}

/// Wraps a static protocol in the `Arc` that the runtime expects.
pub fn shared(protocol: &'static dyn Protocol) -> Arc<dyn Protocol> {
    Arc::new(protocol)
}

/// Looks up a protocol by name.
pub fn named(protocols: &Protocols, name: &str) -> Result<&'static dyn Protocol> {
    const OWN_CRATE: &str = "for your own protocols, run `cargo run --` in their crate, or `cargo anabranch` for `verify` and `bench`";
    protocols.iter().copied().find(|p| p.name == name).ok_or_else(|| {
        let all: Vec<&str> = protocols.iter().map(|p| p.name).collect();
        let help = match all.is_empty() {
            _ if std::path::Path::new(name).is_file() => {
                "this command takes the name of a compiled protocol, \
                not a file; `anabranch new` creates a crate for the file's rules"
                    .to_string()
            }
            true => OWN_CRATE.to_string(),
            false => {
                format!("available protocols: {}; {OWN_CRATE}", all.join(", "))
            }
        };
        usage(format!("this program has no protocol `{name}`\n  help: {help}"))
    })
}

/// The file in which the targets keep the token that they generate for a gateway.
pub fn token_file(path: &Path, deployment: &Deployment) -> PathBuf {
    anabranch::deploy::Secret::file_in(&path.with_file_name(""), &deployment.name).with_extension("token")
}

/// The deployment file for `path`. If `path` is the data directory of a workflow program, this is the file in it that
/// holds the address of the program's node.
pub fn file_of(path: &Path) -> PathBuf {
    if path.is_dir() { path.join("workflows.toml") } else { path.to_path_buf() }
}

/// Whether a running program uses the data directory that `path` is or belongs to. Such a program locks the deployment
/// file. The file alone proves nothing, because in a copied directory it names the original's node.
pub fn has_program(path: &Path) -> bool {
    File::open(file_of(path))
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Reads the deployment file for `path`, and checks only its syntax.
pub fn read_file(path: &Path) -> Result<DeploymentFile> {
    let path = &file_of(path);
    DeploymentFile::parse(path, &read(path)?).or_usage()
}

/// Reads a deployment file, and finds the protocol of this program that it names.
pub fn load(path: &Path, protocols: &Protocols) -> Result<(&'static dyn Protocol, Deployment)> {
    resolve(&read_file(path)?, protocols)
}

/// Like [`load`] for a file that has been read.
pub fn resolve(file: &DeploymentFile, protocols: &Protocols) -> Result<(&'static dyn Protocol, Deployment)> {
    let protocol = protocol_of(file, protocols)?;
    Ok((protocol, file.resolve(protocol).or_usage()?))
}

/// Like [`load`] for a running deployment, with the addresses at which its nodes currently run.
pub fn running(path: &Path, protocols: &Protocols) -> Result<(&'static dyn Protocol, Deployment)> {
    if path.is_dir() && file_of(path).is_file() && !has_program(path) {
        let help = "start the program, and pass its own data directory, not a copy";
        bail!("no running program uses the data directory {}\n  help: {help}", path.display());
    }
    let file = read_file(path)?;
    let protocol = protocol_of(&file, protocols)?;
    Ok((protocol, file.resolve_running(protocol).or_usage()?))
}

/// Reads the installation settings of a deployment file.
pub(crate) fn installation(path: &Path) -> Result<Installation> {
    read_file(path)?.installation().or_usage()
}

/// Sets the variables of the file's `[environment]` that this process lacks, by executing the program again. A process
/// that may have threads cannot safely change its own environment.
pub(crate) fn enter_environment(path: &Path) -> Result<()> {
    let mut missing = installation(path)?.environment;
    missing.retain(|name, _| std::env::var_os(name).is_none());
    if missing.is_empty() {
        return Ok(());
    }
    let failed = "this program cannot be started with its `[environment]`";
    let mut words = std::env::args_os();
    let mut command = std::process::Command::new(std::env::current_exe().context(failed)?);
    Err(command.arg0(words.next().unwrap_or_default()).args(words).envs(missing).exec()).context(failed)
}

/// The protocol of this program that the file names.
pub(crate) fn protocol_of(file: &DeploymentFile, protocols: &Protocols) -> Result<&'static dyn Protocol> {
    match file.protocol_name() {
        Some(name) => named(protocols, name)
            .with_context(|| format!("{}:{}", file.path().display(), file.line(&["protocol"]).unwrap_or(1))),
        // Use any protocol: the full parse then reports the error in the file, with its line.
        None => match protocols {
            [first, ..] => Ok(*first),
            [] => Err(usage("this program has no protocols")),
        },
    }
}

/// The process that `name` means: a host of a deployment with `workers`, or a node.
pub(crate) fn process(protocol: &dyn Protocol, deployment: &Deployment, name: &str) -> Result<NodeProcess> {
    let mut all = deployment.processes(protocol);
    if let Some(found) = all.iter().position(|process| process.name == name.trim_matches(['[', ']'])) {
        return Ok(all.swap_remove(found));
    }
    if deployment.workers.is_some() && deployment.find(name).is_none() {
        let hosts = Vec::from_iter(all.iter().map(|process| &*process.name)).join(", ");
        return Err(usage(format!(
            "there is no host or node `{name}`\n  help: the hosts in `addresses` are {hosts}"
        )));
    }
    let node = node_or_replica(deployment, name)?;
    Ok(all.into_iter().find(|process| process.nodes().contains(&node)).expect("each node has a process"))
}

/// The node or replica called `name`, or all nodes of the layout if `name` is `None`.
pub fn nodes(deployment: &Deployment, name: Option<&str>) -> Result<Vec<NodeIndex>> {
    let Some(name) = name else { return Ok((0..deployment.layout().nodes()).map(NodeIndex).collect()) };
    let all = deployment.nodes();
    let node = deployment.find(name).filter(|node| node.slot().is_none() || all.contains(node));
    node.map(|node| vec![node]).ok_or_else(|| {
        usage(format!("there is no node `{name}`\n  help: the nodes are {}", names(deployment, &all)))
    })
}

/// What runs under `name`: a replica, or a node without replicas.
pub(crate) fn node_or_replica(deployment: &Deployment, name: &str) -> Result<NodeIndex> {
    let node = nodes(deployment, Some(name))?[0];
    let replicas = deployment.replicas_of(node);
    if replicas.contains(&node) {
        return Ok(node);
    }
    Err(usage(format!("{name} has replicas\n  help: name one of {}", names(deployment, &replicas))))
}

/// The names of `nodes`, separated by commas.
pub(crate) fn names(deployment: &Deployment, nodes: &[NodeIndex]) -> String {
    Vec::from_iter(nodes.iter().map(|&node| deployment.node_name(node))).join(", ")
}
