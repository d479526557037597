//! The deployment file of a scaled protocol: the original's settings, with the plan's numbers of nodes.

use crate::exit::{CommandError, Result};
use crate::source;
use anabranch_lang::ir::{Protocol, Relation, RoleId};
use anabranch_rewriter::plan::{Derivation, Plan, emit};
use std::path::{Component, Path, PathBuf};
use toml::{Table, Value};

/// The original's deployment file.
pub struct DeploymentFile {
    /// The directory against which the file's relative paths are resolved.
    directory: PathBuf,
    table: Table,
}

impl DeploymentFile {
    /// The given file; or else `deployment.toml` or `PROTOCOL.toml` of the source's crate, if it deploys the protocol.
    pub fn find(source: &Path, protocol: &str, given: Option<&Path>) -> Result<Option<DeploymentFile>> {
        let source = source.canonicalize().unwrap_or_default();
        let root = source.ancestors().find(|directory| directory.join("Cargo.toml").exists());
        let own = root
            .into_iter()
            .flat_map(|root| ["deployment", protocol].map(|name| root.join(format!("{name}.toml"))));
        for path in given.map(PathBuf::from).into_iter().chain(own.filter(|path| path.exists())) {
            let table = source::read_normalized(&path)?.parse::<Table>();
            let table = table.map_err(|error| CommandError::usage(format!("{}: {error}", path.display())))?;
            if table.get("protocol").and_then(Value::as_str) == Some(protocol) {
                let directory = std::path::absolute(&path).unwrap_or_default().with_file_name("");
                return Ok(Some(DeploymentFile { directory, table }));
            }
            if given.is_some() {
                return Err(CommandError::usage(format!("{} does not deploy `{protocol}`", path.display())));
            }
        }
        Ok(None)
    }

    pub fn params(&self) -> Option<&Table> {
        self.table.get("params")?.as_table()
    }

    /// The features of `anabranch-cli` that these settings need.
    pub fn features(&self) -> Vec<&'static str> {
        let all = [("tls", "tls"), ("storage", "log-storage"), ("gateway", "gateway")];
        all.into_iter().filter(|(key, _)| self.table.contains_key(*key)).map(|(_, feature)| feature).collect()
    }

    /// The directories with the nodes' data and keys.
    pub fn private_directories(&self) -> Vec<PathBuf> {
        let named = |key: &str| self.table.get(key).and_then(Value::as_str);
        let all = [named("data_dir").or(Some("data")), named("events_dir"), named("tls")];
        let all = all.into_iter().flatten().map(|path| resolved(&self.directory.join(path)));
        all.filter(|path| !resolved(&self.directory).starts_with(path)).collect()
    }

    /// The number under `key` in a role's table.
    pub fn number(&self, role: &str, key: &str) -> Option<u32> {
        self.role(role)?.get(key)?.as_integer()?.try_into().ok()
    }

    fn role(&self, role: &str) -> Option<&Table> {
        self.table.get("roles")?.get(role)?.as_table()
    }

    /// Adapts the settings to a scaled protocol, for a file in the directory `out`. `planned` has the numbers of nodes.
    fn carry_over(&self, scaled: &Protocol, planned: &Table, out: &Path) -> Table {
        let mut table = self.table.clone();
        let text = |table: &Table, key: &str| table.get(key).and_then(Value::as_str).map(str::to_owned);
        // The scaled nodes would reject the original's data, so use other locations. In log storage, the deployment's
        // name determines the location.
        if text(&table, "protocol").as_ref() != Some(&scaled.name) {
            let data = text(&table, "data_dir").unwrap_or("data".into());
            table.insert("data_dir".into(), format!("{}-{}", data.trim_end_matches('/'), scaled.name).into());
            if let Some(name) = text(&table, "installation") {
                let name = anabranch::deploy::Installation::name_from(&format!("{name}-scaled"));
                table.insert("installation".into(), name.into());
            }
            if let Some(name) = text(&table, "name").filter(|_| table.contains_key("storage")) {
                table.insert("name".into(), format!("{name}-scaled").into());
            }
        }
        table.insert("protocol".into(), scaled.name.clone().into());
        for (key, scheme) in [("tls", ""), ("secret", ""), ("storage", "log://")] {
            if let Some(path) = text(&table, key).as_deref().and_then(|path| path.strip_prefix(scheme))
                && Path::new(path).is_relative()
            {
                table.insert(
                    key.into(),
                    format!("{scheme}{}", relative(out, &self.directory.join(path)).display()).into(),
                );
            }
        }
        let gateway = table.get_mut("gateway").and_then(Value::as_table_mut).into_iter().flatten();
        for (_, file) in gateway.filter(|(key, _)| *key != "listen") {
            if let Some(path) = file.as_str().filter(|path| Path::new(path).is_relative()) {
                *file = relative(out, &self.directory.join(path)).display().to_string().into();
            }
        }
        table.insert("roles".into(), self.roles(scaled, planned).into());
        table
    }

    fn roles(&self, scaled: &Protocol, planned: &Table) -> Table {
        let planned = |role: &str| {
            planned.get("roles").and_then(|roles| roles.get(role)?.as_table().cloned()).unwrap_or_default()
        };
        let number =
            |role: &str, key: &str| planned(role).get(key).and_then(Value::as_integer).unwrap_or(1) as usize;
        let all = self.table.get("roles").and_then(Value::as_table).into_iter().flatten();
        let ports = all
            .flat_map(|(role, _)| self.addresses(role))
            .filter_map(|address| address.rsplit_once(':')?.1.parse().ok());
        let mut port: u32 = ports.max().unwrap_or(0);
        let mut roles = Table::new();
        for (id, role) in (0..).map(RoleId).zip(&scaled.roles) {
            let whole = &scaled.role(scaled.family(id)).name;
            let mut table = self.role(&role.name).cloned().unwrap_or_default();
            table.extend(planned(&role.name));
            if let Some(durability) = self.role(whole).and_then(|whole| whole.get("durability")) {
                table.entry("durability").or_insert(durability.clone());
            }
            // New nodes get free ports on the host of their instance, until the user assigns machines.
            let (own, hosts) = (self.addresses(&role.name), self.addresses(whole));
            let of_instance = |addresses: &[&str], role: &str, instance: usize| {
                let size = self.number(role, "partitions").unwrap_or(1).max(1) as usize;
                addresses
                    .chunks(size)
                    .nth(instance)
                    .unwrap_or_default()
                    .iter()
                    .map(ToString::to_string)
                    .collect::<Vec<_>>()
            };
            let mut addresses = Vec::new();
            for instance in (0..number(whole, "instances")).filter(|_| !hosts.is_empty()) {
                let known = of_instance(&own, &role.name, instance);
                let first =
                    of_instance(&hosts, whole, instance).into_iter().next().unwrap_or(hosts[0].into());
                let host = first.rsplit_once(':').map_or(&*first, |(host, _)| host);
                addresses.extend((0..number(&role.name, "partitions")).map(|partition| {
                    known.get(partition).cloned().unwrap_or_else(|| {
                        port += 1;
                        format!("{host}:{port}")
                    })
                }));
            }
            table.extend((!addresses.is_empty()).then(|| ("addresses".to_owned(), addresses.into())));
            roles.extend((!table.is_empty()).then(|| (role.name.clone(), table.into())));
        }
        roles
    }

    fn addresses(&self, role: &str) -> Vec<&str> {
        let list = self.role(role).and_then(|role| role.get("addresses")?.as_array());
        list.into_iter().flatten().filter_map(Value::as_str).collect()
    }
}

/// The text of the deployment file that is written to the directory `out`.
pub fn scaled(original: Option<&DeploymentFile>, derivation: &Derivation, plan: &Plan, out: &Path) -> String {
    let planned = emit::deployment(derivation, plan);
    let Some((original, table)) = original.zip(planned.parse::<Table>().ok()) else { return planned };
    let heading = planned.lines().next().unwrap_or_default();
    format!("{heading}\n{}", original.carry_over(&derivation.protocol, &table, out))
}

/// The manual steps that remain after a deployment file was carried over.
pub fn notes(original: Option<&DeploymentFile>) -> Vec<&'static str> {
    let Some(DeploymentFile { table, .. }) = original else { return Vec::new() };
    let mut roles = table.get("roles").and_then(Value::as_table).into_iter().flatten();
    let notes = [
        (
            roles.any(|(_, role)| role.get("addresses").is_some()),
            "new nodes have the host of their instance: give each a machine",
        ),
        (table.contains_key("tls"), "new nodes need certificates: run `certify` for this file"),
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
