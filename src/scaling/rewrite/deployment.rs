//! The deployment file of a scaled protocol: the original's settings, with the plan's numbers of nodes.

use crate::deployment::read_file;
use crate::exit::{Result, usage};
use anabranch::core::replica::{SLOTS, Slots};
use anabranch::deploy::{DeploymentFile, Installation, RoleDeployment};
use anabranch_lang::ir::{Protocol, Relation, Role, RoleId};
use anabranch_rewriter::plan::{Derivation, Plan, emit};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};
use toml_edit::Value;

/// The original's deployment file.
pub struct OriginalDeployment {
    /// The directory against which the file's relative paths are resolved.
    directory: PathBuf,
    file: DeploymentFile,
}

impl OriginalDeployment {
    /// The given file; or else `deployment.toml` or `PROTOCOL.toml` of the source's crate, if it deploys the protocol.
    pub fn find(source: &Path, protocol: &str, given: Option<&Path>) -> Result<Option<OriginalDeployment>> {
        let source = source.canonicalize().unwrap_or_default();
        let root = source.ancestors().find(|directory| directory.join("Cargo.toml").exists());
        let own = root
            .into_iter()
            .flat_map(|root| ["deployment", protocol].map(|name| root.join(format!("{name}.toml"))));
        for path in given.map(PathBuf::from).into_iter().chain(own.filter(|path| path.exists())) {
            let file = read_file(&path)?.canonical();
            if file.protocol_name() == Some(protocol) {
                let directory = std::path::absolute(file.path()).unwrap_or_default().with_file_name("");
                return Ok(Some(OriginalDeployment { directory, file }));
            }
            if given.is_some() {
                return Err(usage(format!("{} does not deploy `{protocol}`", path.display())));
            }
        }
        Ok(None)
    }

    /// The value of a param, without the spaces around it.
    pub fn param(&self, name: &str) -> Option<Value> {
        Some(self.file.get(&["params", name])?.clone().into_value().ok()?.decorated("", ""))
    }

    /// All params, ordered by name.
    pub fn params(&self) -> Vec<(String, Value)> {
        let with_value = |name: String| self.param(&name).map(|value| (name, value));
        self.file.keys(&["params"]).into_iter().filter_map(with_value).collect()
    }

    /// The features of `anabranch-cli` that these settings need.
    pub fn features(&self) -> Vec<&'static str> {
        let all = [("tls", "tls"), ("storage", "log-storage"), ("gateway", "gateway")];
        all.into_iter()
            .filter(|(key, _)| self.file.get(&[key]).is_some())
            .map(|(_, feature)| feature)
            .chain(self.replicas().into_values().any(|n| n > 1).then_some("replicas"))
            .collect()
    }

    /// The number of replicas, by role that sets it. Loading the deployment reports a wrong one.
    pub fn replicas(&self) -> BTreeMap<String, u32> {
        let of_role = |role: String| self.number(&role, "replicas").map(|n| (role, n.clamp(1, SLOTS.into())));
        self.file.keys(&["roles"]).into_iter().filter_map(of_role).collect()
    }

    /// The directories with the nodes' data and keys.
    pub fn private_directories(&self) -> Vec<PathBuf> {
        let named = |key: &str| self.file.string(&[key]);
        let all = [named("data_dir").or(Some("data")), named("events_dir"), named("tls")];
        let all = all.into_iter().flatten().map(|path| resolved(&self.directory.join(path)));
        all.filter(|path| !resolved(&self.directory).starts_with(path)).collect()
    }

    /// The number under `key` in a role's table.
    pub fn number(&self, role: &str, key: &str) -> Option<u32> {
        self.file.number(&["roles", role, key])
    }

    /// Adapts the settings to a scaled protocol, for a file in the directory `out`.
    fn carry_over(&self, derivation: &Derivation, plan: &Plan, out: &Path) -> DeploymentFile {
        let (old, mut new, scaled) = (&self.file, self.file.clone(), &derivation.protocol);
        // The scaled nodes would reject the original's data, so use other locations. In log storage, the deployment's
        // name determines the location.
        if old.protocol_name() != Some(scaled.name.as_str()) {
            let data = old.string(&["data_dir"]).unwrap_or("data");
            new.set(&["data_dir"], format!("{}-{}", data.trim_end_matches('/'), scaled.name));
            if let Some(name) = old.string(&["installation"]) {
                new.set(&["installation"], Installation::name_from(&format!("{name}-scaled")));
            }
            if let Some(name) = old.string(&["name"]).filter(|_| old.get(&["storage"]).is_some()) {
                new.set(&["name"], format!("{name}-scaled"));
            }
        }
        new.set(&["protocol"], &scaled.name);
        let mut rebase = |keys: &[&str], scheme: &str| {
            let path = old.string(keys).and_then(|path| path.strip_prefix(scheme));
            if let Some(path) = path.filter(|path| Path::new(path).is_relative()) {
                new.set(keys, format!("{scheme}{}", relative(out, &self.directory.join(path)).display()));
            }
        };
        rebase(&["tls"], "");
        rebase(&["secret"], "");
        rebase(&["storage"], "log://");
        for key in old.keys(&["gateway"]).iter().filter(|key| *key != "listen") {
            rebase(&["gateway", key], "");
        }
        new.retain(&["roles"], |name| scaled.roles.iter().any(|role| role.name == name));
        set_sizes(&mut new, derivation, plan);
        self.place_nodes(&mut new, derivation, plan);
        new.canonical()
    }

    /// Gives parts the durability and weight of their role. New nodes get free ports on the hosts of their instance, until
    /// the user assigns machines. On a host that has all its `workers`, they join those in turn.
    fn place_nodes(&self, new: &mut DeploymentFile, derivation: &Derivation, plan: &Plan) {
        let (old, scaled, instances) = (&self.file, &derivation.protocol, emit::instances(derivation, plan));
        let all = old.keys(&["roles"]).into_iter().flat_map(|role| old.addresses(&role));
        let mut used = BTreeSet::from_iter(all.map(str::to_owned));
        let mut port: u32 =
            used.iter().filter_map(|address| address.rsplit_once(':')?.1.parse().ok()).max().unwrap_or(0);
        let setting = |role: &str| self.number(role, "replicas");
        let placement = |(id, role): (RoleId, &Role)| {
            let whole = &scaled.role(scaled.family(id)).name;
            let replicas = setting(&role.name).or(setting(whole)).unwrap_or(1);
            let partitions = emit::partitions(scaled, plan, role);
            RoleDeployment { partitions, replicas, ..RoleDeployment::new(&role.name, instances[whole]) }
        };
        let nodes = (0..).map(RoleId).zip(&scaled.roles).map(|role| placement(role).size()).sum();
        let mut reserved = old.server_ports(nodes);
        // The monitor takes a port for each node, so its range may grow over nodes of the original, which then move.
        let overrun = &reserved - &old.server_ports(used.len());
        let is_overrun = |address: &str| {
            let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
            port.is_some_and(|port| overrun.contains(&port))
        };
        let log = old.string(&["storage"]).and_then(|storage| storage.strip_prefix("log://"));
        let log = log.and_then(|path| DeploymentFile::read(&self.directory.join(path)).ok());
        reserved.extend(log.iter().flat_map(DeploymentFile::all_ports));
        let mut further_address = |host: &str, siblings: &[String]| {
            port += 1;
            while u16::try_from(port).is_ok_and(|port| reserved.contains(&port)) {
                port += 1;
            }
            let mut on_host =
                Vec::from_iter(used.iter().filter(|address| address.starts_with(&format!("{host}:"))));
            let is_full = old.number(&["workers"]).is_some_and(|most| on_host.len() >= most as usize);
            // The replicas of a node never share a worker.
            on_host.retain(|address| !siblings.contains(*address));
            if is_full && !on_host.is_empty() {
                return on_host[port as usize % on_host.len()].clone();
            }
            used.insert(format!("{host}:{port}"));
            format!("{host}:{port}")
        };
        let of_instance = |role: &str, instance: usize| {
            let size = self.number(role, "partitions").unwrap_or(1).max(1) as usize;
            old.groups(role).chunks(size).nth(instance).unwrap_or_default().to_vec()
        };
        for (id, role) in (0..).map(RoleId).zip(&scaled.roles) {
            let whole = &scaled.role(scaled.family(id)).name;
            let durability = |role: &str| old.string(&["roles", role, "durability"]);
            if let Some(durability) = durability(&role.name).or(durability(whole)) {
                new.set(&["roles", &role.name, "durability"], durability);
            }
            if let Some(weight) = self.number(&role.name, "weight").or(self.number(whole, "weight")) {
                new.set(&["roles", &role.name, "weight"], i64::from(weight));
            }
            let mut placed = placement((id, role));
            let RoleDeployment { partitions, replicas, .. } = placed;
            // The hosts of its role do not fit a part with another number of replicas.
            let model = if replicas == setting(whole).unwrap_or(1) { whole } else { &role.name };
            let Some(fallback) = old.groups(model).into_iter().next() else { continue };
            let mut addresses: Vec<String> = Vec::new();
            for instance in 0..instances[whole] as usize {
                let known = of_instance(&role.name, instance);
                let first = of_instance(model, instance).into_iter().next().unwrap_or(fallback.clone());
                for partition in 0..partitions as usize {
                    let (group, start) = (known.get(partition).unwrap_or(&first), addresses.len());
                    placed.slots.push(Slots::from_iter(
                        (0..SLOTS).zip(group).filter_map(|(slot, at)| at.map(|_| slot)),
                    ));
                    for address in group.iter().copied().flatten() {
                        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
                        let address = match partition < known.len() && !is_overrun(address) {
                            true => address.to_owned(),
                            false => further_address(host, &addresses[start..]),
                        };
                        addresses.push(address);
                    }
                }
            }
            new.set_role_addresses(&placed, addresses);
        }
    }
}

/// Sets the plan's numbers of instances and partitions.
fn set_sizes(file: &mut DeploymentFile, derivation: &Derivation, plan: &Plan) {
    for (role, size) in emit::sizes(derivation, plan) {
        for (key, number) in [("instances", size.instances), ("partitions", size.partitions)] {
            number.into_iter().for_each(|number| file.set(&["roles", role, key], i64::from(number)));
        }
    }
}

/// The deployment file that is written to the directory `out`.
pub fn scaled(
    original: Option<&OriginalDeployment>,
    derivation: &Derivation,
    plan: &Plan,
    out: &Path,
) -> DeploymentFile {
    let name = &derivation.protocol.name;
    let mut file = match original {
        Some(original) => original.carry_over(derivation, plan, out),
        None => {
            let mut file = DeploymentFile::new(&out.join(format!("{name}.toml")), name);
            file.set(&["durability"], "group-commit");
            // Nodes refuse the original protocol's data directories.
            file.set(&["data_dir"], format!("data-{name}"));
            set_sizes(&mut file, derivation, plan);
            file
        }
    };
    file.set_heading(&format!("# Written by `anabranch rewrite` from the plan of `{name}`.\n"));
    file
}

/// The text of a result of [`scaled`]. If it sets no params, comments name those that the user must set.
pub fn text(file: &DeploymentFile, scaled: &Protocol) -> String {
    let required =
        scaled.params.iter().filter(|param| param.default.is_none() && file.get(&["params"]).is_none());
    let comments = String::from_iter(
        required
            .map(|param| format!("# {} = ...    ({}; it has no default)\n", param.name, param.ty.stream())),
    );
    if comments.is_empty() { file.to_string() } else { format!("{file}\n[params]\n{comments}") }
}

/// The manual steps that remain after a deployment file was carried over.
pub fn notes(file: &DeploymentFile) -> Vec<&'static str> {
    let notes = [
        (
            file.keys(&["roles"]).iter().any(|role| file.get(&["roles", role, "addresses"]).is_some()),
            "new nodes have the host of their instance: give each a machine, or run `place`",
        ),
        (file.get(&["tls"]).is_some(), "new nodes need certificates: run `certify` for this file"),
    ];
    notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note).collect()
}

/// Says whether and how a scaled protocol can take over the data of a running original.
pub fn takeover(scaled: &Protocol) -> String {
    let is_output = |relation: &&Relation| relation.call.is_some() || relation.durable && relation.is_event();
    let has_state = scaled.relations.iter().any(|relation| relation.durable && relation.call.is_none())
        || scaled.machines.iter().any(|machine| machine.durable);
    let command = format!("`rescale ORIGINAL.toml --to {}.toml`", scaled.name);
    match scaled.relations.iter().find(is_output) {
        _ if !has_state => "Nothing is durable, so there is no data to take over.".into(),
        Some(output) if scaled.is_sharded() => format!(
            "It cannot take over the original's data, and its number of shards is fixed: shards start as clones, and each \
             could repeat `{}`.",
            output.name
        ),
        None if scaled.is_sharded() => format!(
            "{command} clones the original's data into each shard. The number of shards can later be multiplied, but not \
             reduced."
        ),
        _ if scaled.relations.iter().any(|relation| relation.delivery.logged) => format!(
            "{command} moves the original's data to the new nodes. A later rescale first waits for the `logged` messages \
             in flight."
        ),
        _ => format!("{command} moves the original's data to the new nodes."),
    }
}

/// `path` relative to `directory`.
pub fn relative(directory: &Path, path: &Path) -> PathBuf {
    let (directory, path) = (resolved(directory), resolved(path));
    let shared = directory.components().zip(path.components()).take_while(|(a, b)| a == b).count();
    if shared <= 1 {
        return path;
    }
    let up = directory.components().skip(shared).map(|_| Component::ParentDir);
    let found: PathBuf = up.chain(path.components().skip(shared)).collect();
    if found.as_os_str().is_empty() { ".".into() } else { found }
}

/// An absolute path without symbolic links. The file need not exist yet.
pub fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
    let existing =
        path.ancestors().find_map(|start| Some((start.canonicalize().ok()?, path.strip_prefix(start).ok()?)));
    existing
        .map_or_else(|| path.clone(), |(start, rest)| start.components().chain(rest.components()).collect())
}
