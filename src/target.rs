//! `anabranch deploy --target`: generates from a deployment file what service managers and container engines need.
//!
//! Those systems place, start and restart the nodes. Only [`ssh`] does so itself. Each target gets a [`bundle`] of
//! files, with the addresses and directories that apply there, and a script that installs or [`update`]s the nodes.

mod bundle;
mod compose;
mod kubernetes;
mod ssh;
mod systemd;
mod update;

use crate::args::{Deploy, Target};
use crate::deployment::{file_of, installation};
use crate::exit::{CommandError, Exit, Result};
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::{Deployment, Installation};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::path::{Path, PathBuf};
use toml::Table;

/// The port of every node in a container, where each node has its own IP address.
const PORT: u16 = 7000;

/// Writes the files of a target.
pub fn write(args: &Deploy, target: Target, protocol: &dyn Protocol, deployment: &Deployment) -> Result {
    if args.stop && target != Target::Ssh {
        let message = "`--stop` works only with `--target ssh`; for other targets, stop the nodes with their service manager";
        return Err(CommandError::usage(message));
    }
    let site = Site {
        args,
        protocol,
        deployment,
        installation: installation(&args.deployment)?,
        source: bundle::read_table(&file_of(&args.deployment))?,
        program: std::env::current_exe().map_err(|e| CommandError::failure(e.to_string()))?,
        instances: instances(protocol, deployment),
    };
    if site.installation.name.is_none() && !args.stop {
        let name = if target == Target::Ssh { deployment.name.clone() } else { site.name() };
        eprintln!(
            "note: this installation is named `{name}`, and replaces any other of that name. For a separate one, with \
             its own data, write `installation = \"NAME\"` in the deployment file"
        );
    }
    match target {
        Target::Ssh => ssh::run(&site)?,
        Target::Systemd => systemd::write(&site)?,
        Target::Compose => compose::write(&site)?,
        Target::Kubernetes => kubernetes::write(&site)?,
    }
    Ok(Exit::Ok)
}

/// What the original protocol sees as one node: an instance of a role, with all its parts and partitions.
pub(crate) struct Instance {
    /// The original role, not one of its parts.
    pub role: u16,
    /// The instance's name, as in `acceptor.1`.
    pub name: String,
    pub nodes: Vec<NodeIndex>,
}

/// All instances, ordered by role.
pub(crate) fn instances(protocol: &dyn Protocol, deployment: &Deployment) -> Vec<Instance> {
    let (layout, infos) = (deployment.layout(), protocol.role_infos());
    let mut all: BTreeMap<(u16, u32), Vec<NodeIndex>> = BTreeMap::new();
    for seat in (0..layout.nodes()).filter_map(|node| layout.seat(NodeIndex(node))) {
        let whole = infos[usize::from(seat.role)].whole.unwrap_or(seat.role);
        all.entry((whole, seat.instance)).or_default().push(layout.index(seat));
    }
    let name = |role: u16, number| format!("{}.{number}", protocol.roles()[usize::from(role)]);
    all.into_iter()
        .map(|((role, number), nodes)| Instance { role, name: name(role, number), nodes })
        .collect()
}

/// A machine that `addresses` names.
struct Host {
    /// The host name as written in `addresses`.
    name: String,
    nodes: Vec<NodeIndex>,
}

impl Host {
    /// The nodes of an instance that are on this host.
    fn share(&self, instance: &Instance) -> Vec<NodeIndex> {
        self.nodes.iter().copied().filter(|node| instance.nodes.contains(node)).collect()
    }
}

/// The inputs that all targets share.
struct Site<'a> {
    args: &'a Deploy,
    protocol: &'a dyn Protocol,
    deployment: &'a Deployment,
    installation: Installation,
    /// The deployment file as it is written.
    source: Table,
    program: PathBuf,
    instances: Vec<Instance>,
}

impl Site<'_> {
    fn name(&self) -> String {
        self.installation
            .name
            .clone()
            .unwrap_or_else(|| self.deployment.protocol.replace('_', "-").to_lowercase())
    }

    fn nodes(&self) -> Vec<NodeIndex> {
        (0..self.deployment.layout().nodes()).map(NodeIndex).collect()
    }

    fn node_names(&self, nodes: &[NodeIndex]) -> Vec<String> {
        nodes.iter().map(|&node| self.deployment.node_name(node)).collect()
    }

    fn hosts(&self) -> Result<Vec<Host>> {
        let known = self.deployment.addresses().filter(|all| all.iter().all(|address| address.port() != 0));
        let resolved = known.ok_or_else(|| {
            CommandError::usage(
                "nodes on several machines need `addresses` in the deployment file\n  \
                 help: give each role one per node, as in \"10.0.0.1:7000\"",
            )
        })?;
        let roles = self.deployment.roles.iter().filter_map(|role| self.source.get("roles")?.get(&role.name));
        let mut hosts = BTreeMap::new();
        for ((node, address), name) in
            self.nodes().into_iter().zip(resolved).zip(roles.flat_map(bundle::hosts_of))
        {
            hosts
                .entry(address.ip())
                .or_insert_with(|| Host { name: name.into(), nodes: Vec::new() })
                .nodes
                .push(node);
        }
        Ok(hosts.into_values().collect())
    }

    fn out(&self) -> &Path {
        self.args.out.as_deref().expect("targets that write files require `--out`")
    }

    fn program_name(&self) -> String {
        self.program.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// Copies this program to the output, and returns its hash.
    fn put_program(&self) -> Result<u64> {
        let bytes = bundle::copy(&self.program, &self.out().join(self.program_name()), 0o755)?;
        let mut hasher = DefaultHasher::new();
        hasher.write(&bytes);
        Ok(hasher.finish())
    }

    /// Writes the Dockerfile of an image with this program. Returns the image's name, and a hash that changes whenever
    /// containers have to be replaced.
    fn put_image(&self, bundle: &bundle::Bundle) -> Result<(String, String)> {
        let program = self.put_program()?;
        self.put("Dockerfile", &self.fill(include_str!("target/Dockerfile"), &[]))?;
        // The directory also holds private keys.
        self.put(".dockerignore", &format!("*\n!{}\n", self.program_name()))?;
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(program);
        bundle.texts.iter().for_each(|(_, text)| hasher.write(text.as_bytes()));
        for (_, path) in bundle.certificates(self, &self.nodes()) {
            // Hash only the certificate, which precedes the private key.
            let text = std::fs::read_to_string(path).unwrap_or_default();
            hasher.write(text.split("PRIVATE KEY").next().unwrap_or_default().as_bytes());
        }
        let image = self.args.image.clone().unwrap_or_else(|| format!("{}:{program:016x}", self.name()));
        Ok((image, format!("{:016x}", hasher.finish())))
    }

    /// Fills the `{placeholders}` of a template. Placeholders within the values are not expanded.
    fn fill(&self, template: &str, values: &[(&str, &str)]) -> String {
        let (name, program) = (self.name(), self.program_name());
        let common = [("name", &*name), ("program", &program), ("protocol", &self.deployment.protocol)];
        let mut pieces = template.split('{');
        let mut text = pieces.next().unwrap_or_default().to_string();
        for piece in pieces {
            let filled = piece.split_once('}').and_then(|(hole, rest)| {
                values.iter().chain(&common).find(|(name, _)| *name == hole).map(|(_, value)| [*value, rest])
            });
            text.extend(filled.unwrap_or(["{", piece]));
        }
        text
    }

    fn put(&self, file: &str, text: &str) -> Result<()> {
        let path = self.out().join(file);
        let sources = [&self.deployment.file, &self.deployment.storage];
        if sources.into_iter().flatten().any(|source| bundle::is_same_file(source, &path)) {
            let help = "choose another directory with `--out`";
            return Err(CommandError::usage(format!(
                "{} would be overwritten\n  help: {help}",
                path.display()
            )));
        }
        bundle::replace(&path, text.as_bytes(), 0o644)?;
        eprintln!("written: {}", path.display());
        Ok(())
    }
}

/// Quotes `text` as one word of a shell command.
fn shell_word(text: &str) -> String {
    let is_plain =
        !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "@:/._-".contains(c));
    if is_plain { text.into() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Quotes `text` as a YAML scalar.
fn yaml_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
