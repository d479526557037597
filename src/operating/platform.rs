//! `anabranch deploy --target`: generates from a deployment file what service managers and container engines need.
//!
//! Those systems place, start and restart the nodes. Only [`ssh`] does so itself. Each target gets a [`bundle`] of
//! files, with the addresses and directories that apply there, and a script that installs or [`update`]s the nodes.

mod bundle;
mod compose;
mod gateway;
mod kubernetes;
mod manual;
mod replicas;
mod ssh;
mod systemd;
mod update;
mod workers;

pub(crate) use bundle::CLIENT_HEADING;

use crate::args::{Deploy, Target};
use crate::deployment::read_file;
use crate::exit::{Exit, OrUsage, Result, usage};
use crate::operating::conversion::Task;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::{Deployment, DeploymentFile, Installation, NodeProcess, Resources};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};
use std::net::{IpAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

/// The port of the first worker in a container. The others get the following ports.
const PORT: u16 = 7000;

/// Writes the files of a target.
pub fn write(args: &Deploy, target: Target, protocol: &dyn Protocol, deployment: &Deployment) -> Result {
    if (args.stop || !args.nodes.is_empty()) && target != Target::Ssh {
        let message = "`--stop` and names of nodes work only with `--target ssh`\n  \
            help: for other targets, use `sh update.sh stop`, or their service manager";
        return Err(usage(message));
    }
    let site = Site::new(args, protocol, deployment, &read_file(&args.deployment)?)?;
    site.refuse_dropping_workers()?;
    if site.installation.name.is_none() && !args.stop {
        let name = if target == Target::Ssh { deployment.name.clone() } else { site.name() };
        eprintln!(
            "note: this installation is named `{name}`, and replaces any other of that name. For a separate one, with \
             its own data, write `installation = \"NAME\"` in the deployment file"
        );
    }
    match target {
        Target::Ssh => ssh::run(&site)?,
        Target::Systemd => drop(systemd::write(&site)?),
        Target::Compose => drop(compose::write(&site)?),
        Target::Kubernetes => drop(kubernetes::write(&site)?),
    }
    Ok(Exit::Ok)
}

/// Rescales a deployment at a target, or writes a script for that.
pub fn rescale(args: &Deploy, target: Target, task: &Task<'_>) -> Result {
    let change = task.change;
    let mut site = Site::new(args, change.protocol, &change.deployment, &change.new)?;
    site.is_rescale = true;
    let tls = change.deployment.tls.iter().filter(|_| task.args.volumes.is_none());
    let holders = change.deployment.certificate_holders();
    let mut certificates = tls.flat_map(|tls| holders.iter().map(|holder| tls.join(format!("{holder}.pem"))));
    if let Some(missing) = certificates.find(|file| !file.exists()) {
        return Err(usage(format!(
            "{} is missing, so nothing was changed\n  help: run `anabranch certify {}`, with the `tls` directory of the old deployment",
            missing.display(),
            change.new.path().display()
        )));
    }
    match target {
        Target::Ssh | Target::Compose if task.args.volumes.is_some() => {
            Err(usage("`--volumes` is only for `--target systemd` and `kubernetes`"))
        }
        Target::Ssh => ssh::rescale(&site, task),
        Target::Compose => compose::rescale(&site, task),
        Target::Systemd | Target::Kubernetes => manual::rescale(&site, target, task),
    }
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
    let (layout, infos) = (deployment.layout(), protocol.role_infos);
    let mut all: BTreeMap<(u16, u32), Vec<NodeIndex>> = BTreeMap::new();
    for position in (0..layout.nodes()).filter_map(|node| layout.position(NodeIndex(node))) {
        let whole = infos[usize::from(position.role)].whole.unwrap_or(position.role);
        all.entry((whole, position.instance)).or_default().push(layout.index(position));
    }
    let name = |role: u16, number| format!("{}.{number}", protocol.roles[usize::from(role)]);
    all.into_iter()
        .map(|((role, number), nodes)| Instance { role, name: name(role, number), nodes })
        .collect()
}

/// The nodes that a rolling update restarts together: an instance, a replica, or with `workers` a host's process.
struct Batch {
    name: String,
    nodes: Vec<NodeIndex>,
}

/// A machine that `addresses` names.
struct Host {
    /// The host name as written in `addresses`.
    name: String,
    nodes: Vec<NodeIndex>,
    has_gateway: bool,
}

impl Host {
    /// The nodes of a batch that are on this host.
    fn nodes_of(&self, batch: &Batch) -> Vec<NodeIndex> {
        self.nodes.iter().copied().filter(|node| batch.nodes.contains(node)).collect()
    }
}

/// The inputs that all targets share.
struct Site<'a> {
    args: &'a Deploy,
    protocol: &'a dyn Protocol,
    deployment: &'a Deployment,
    installation: Installation,
    /// The deployment file as it is written.
    source: DeploymentFile,
    program: PathBuf,
    instances: Vec<Instance>,
    /// Each gets a unit, container or pod.
    processes: Vec<NodeProcess>,
    batches: Vec<Batch>,
    /// The files are for a rescale, so `update.sh` must not be run alone.
    is_rescale: bool,
}

impl<'a> Site<'a> {
    fn new(
        args: &'a Deploy,
        protocol: &'a dyn Protocol,
        deployment: &'a Deployment,
        file: &DeploymentFile,
    ) -> Result<Site<'a>> {
        let instances = instances(protocol, deployment);
        let processes = workers::processes(protocol, deployment, file, args.target)?;
        let mut batches =
            Vec::from_iter(processes.iter().map(|one| Batch { name: one.name.clone(), nodes: one.nodes() }));
        if deployment.workers.is_none() {
            batches.retain(|one| one.nodes[0].slot().is_some());
            let replicated = BTreeSet::from_iter(batches.iter().map(|one| one.nodes[0].logical()));
            for one in &instances {
                let nodes =
                    Vec::from_iter(one.nodes.iter().copied().filter(|node| !replicated.contains(node)));
                batches.extend((!nodes.is_empty()).then(|| Batch { name: one.name.clone(), nodes }));
            }
        }
        let site = Site {
            args,
            protocol,
            deployment,
            installation: file.installation().or_usage()?,
            source: file.clone(),
            program: std::env::current_exe()?,
            instances,
            processes,
            batches,
            is_rescale: false,
        };
        if !args.stop {
            site.check_replicas()?;
        }
        Ok(site)
    }

    fn name(&self) -> String {
        self.installation
            .name
            .clone()
            .unwrap_or_else(|| self.deployment.protocol.replace('_', "-").to_lowercase())
    }

    fn nodes(&self) -> Vec<NodeIndex> {
        self.deployment.nodes()
    }

    fn node_names(&self, nodes: &[NodeIndex]) -> Vec<String> {
        nodes.iter().map(|&node| self.deployment.node_name(node)).collect()
    }

    /// The names of the processes that run `nodes`, which must include all nodes of those processes.
    fn process_names(&self, nodes: &[NodeIndex]) -> Vec<&str> {
        let runs = |process: &&NodeProcess| nodes.contains(&process.workers[0][0]);
        self.processes.iter().filter(runs).map(|process| &*process.name).collect()
    }

    /// The address of each node in a container. `hosts` has the host name or IP address of each process.
    fn container_addresses(&self, hosts: &[String]) -> Vec<String> {
        let mut addresses = BTreeMap::new();
        for (process, host) in self.processes.iter().zip(hosts) {
            for (nodes, port) in process.workers.iter().zip(u32::from(PORT)..) {
                addresses.extend(nodes.iter().map(|&node| (node, format!("{host}:{port}"))));
            }
        }
        self.nodes().iter().filter_map(|node| addresses.remove(node)).collect()
    }

    /// The names of those of `nodes` that need `init`, as words of a command.
    fn founders(&self, nodes: &[NodeIndex]) -> String {
        let mut founders = anabranch::founders(self.protocol, self.deployment);
        founders.retain(|node| nodes.contains(node));
        self.node_names(&founders).join(" ")
    }

    /// The limits of a role's nodes. A part inherits those of the role that it was split from.
    fn resources(&self, role: u16) -> Resources {
        let whole = self.protocol.role_infos[usize::from(role)].whole;
        let own = |role: u16| self.installation.role_resources.get(self.protocol.roles[usize::from(role)]);
        let chain = [Some(role), whole].into_iter().flatten().filter_map(own);
        chain.chain([&self.installation.resources]).fold(Resources::default(), |all, next| all.or(*next))
    }

    /// The limits of a process. With `workers`, no role has limits of its own.
    fn resources_of(&self, process: &NodeProcess) -> Resources {
        self.resources(self.deployment.position(process.workers[0][0]).expect("a node of the layout").role)
    }

    fn hosts(&self) -> Result<Vec<Host>> {
        if let Some(problem) = self.deployment.lacks_addresses("nodes on several machines") {
            return Err(usage(problem));
        }
        let resolved = self.deployment.addresses().unwrap_or_default();
        let names = self.deployment.roles.iter().flat_map(|role| bundle::hosts_of(&self.source, &role.name));
        let mut hosts = BTreeMap::new();
        for ((node, address), name) in self.nodes().into_iter().zip(resolved).zip(names) {
            hosts
                .entry(address.ip())
                .or_insert_with(|| Host { name: name.into(), nodes: Vec::new(), has_gateway: false })
                .nodes
                .push(node);
        }
        let mut hosts = Vec::from_iter(hosts.into_values());
        if let Some(gateway) = &self.installation.gateway {
            // A gateway that listens on all interfaces, or only on loopback, runs on the first host.
            let name = gateway.host_and_port().0;
            let is_local = ip_of(name).is_some_and(|ip| ip.is_unspecified() || ip.is_loopback());
            let index = find_host(&hosts, name)
                .or(is_local.then_some(0))
                .unwrap_or_else(|| add_host(&mut hosts, name));
            hosts[index].has_gateway = true;
        }
        Ok(hosts)
    }

    /// The hosts, followed by those that only the `old` deployment file names.
    fn hosts_with_old(&self, old: &DeploymentFile) -> Result<Vec<Host>> {
        let mut hosts = self.hosts()?;
        let names = old.keys(&["roles"]).into_iter().flat_map(|role| bundle::hosts_of(old, &role));
        let listen = old.string(&["gateway", "listen"]).and_then(|listen| listen.rsplit_once(':'));
        let gateway = listen.map(|(host, _)| host.trim_matches(['[', ']']));
        let gateway =
            gateway.filter(|name| !ip_of(name).is_some_and(|ip| ip.is_unspecified() || ip.is_loopback()));
        for name in names.chain(gateway) {
            find_host(&hosts, name).unwrap_or_else(|| add_host(&mut hosts, name));
        }
        Ok(hosts)
    }

    /// Prints how to install the files, unless a rescale does that.
    fn print_instructions(&self, text: &str) {
        if !self.is_rescale {
            println!("{text}");
        }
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
        self.put("Dockerfile", &self.fill(include_str!("platform/Dockerfile"), &[]))?;
        // The directory also holds private keys.
        self.put(".dockerignore", &format!("*\n!{}\n", self.program_name()))?;
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(program);
        bundle.texts.iter().for_each(|(_, text)| hasher.write(text.as_bytes()));
        bundle.gateway.iter().for_each(|gateway| hasher.write(gateway.text.as_bytes()));
        for (_, path) in bundle.certificates(self, &self.nodes()) {
            // Hash only the certificate, which precedes the private key.
            let text = std::fs::read_to_string(path).unwrap_or_default();
            hasher.write(text.split("PRIVATE KEY").next().unwrap_or_default().as_bytes());
        }
        let image = match self.args.image.as_deref().unwrap_or(&self.name()) {
            // A cluster keeps the image that it has pulled under a tag, so a new program needs a new tag.
            given
                if self.args.image.is_some()
                    && (self.args.target != Some(Target::Kubernetes) || given.contains('@')) =>
            {
                given.into()
            }
            given if given.rsplit('/').next().is_some_and(|name| name.contains(':')) => {
                format!("{given}-{program:016x}")
            }
            given => format!("{given}:{program:016x}"),
        };
        Ok((image, format!("{:016x}", hasher.finish())))
    }

    /// Fills the `{placeholders}` of a template. Placeholders within the values are not expanded.
    fn fill(&self, template: &str, values: &[(&str, &str)]) -> String {
        let (name, program) = (self.name(), self.program_name());
        let common = [
            ("name", &*name),
            ("program", &program),
            ("protocol", &self.deployment.protocol),
            ("check_placement", self.if_workers("\n    check_placement")),
            // With replicas, `replicas.sh.in` defines `wait_ready`, and passes its own options to `status`.
            ("wait_ready", self.if_replicas("status", "wait_ready")),
            ("wait", self.if_replicas(r#""$@""#, r#"--wait "${WAIT:-300}s""#)),
        ];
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
            return Err(usage(format!("{} would be overwritten\n  help: {help}", path.display())));
        }
        bundle::replace(&path, text.as_bytes(), 0o644)?;
        eprintln!("written: {}", path.display());
        Ok(())
    }
}

fn ip_of(host: &str) -> Option<IpAddr> {
    Some((host, 0).to_socket_addrs().ok()?.next()?.ip())
}

fn find_host(hosts: &[Host], name: &str) -> Option<usize> {
    let ip = ip_of(name);
    hosts.iter().position(|host| host.name == name || ip.is_some() && ip_of(&host.name) == ip)
}

/// Adds a host without nodes, and returns its index.
fn add_host(hosts: &mut Vec<Host>, name: &str) -> usize {
    hosts.push(Host { name: name.into(), nodes: Vec::new(), has_gateway: false });
    hosts.len() - 1
}

/// Quotes `text` as one word of a shell command.
fn shell_word(text: &str) -> String {
    let quoted = shlex::Quoter::new().allow_nul(true).quote(text);
    quoted.expect("only NUL bytes are refused").into_owned()
}

/// Quotes `text` as a YAML scalar.
fn yaml_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
