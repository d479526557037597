//! The deployment file for a target, and the files that it refers to.

use super::gateway::{self, Gateway};
use super::{PORT, Site};
use crate::deployment::read;
use crate::exit::{CommandError, Result};
use anabranch::core::node::NodeIndex;
use anabranch::deploy::{Deployment, Secret};
use std::fs::Permissions;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use toml::{Table, Value};

/// The deployment file of the log service, and the directory with the certificates for it.
pub(super) const STORAGE: &str = "storage.toml";
pub(super) const STORAGE_TLS: &str = "storage-tls";

/// The deployment's secret, and that of the log service.
const SECRET: &str = "keys/secret";
const STORAGE_SECRET: &str = "keys/storage.secret";

/// The directories that hold keys.
pub(super) const PRIVATE: [&str; 4] = ["tls", STORAGE_TLS, "keys", "gateway"];

/// The first line of a deployment file for clients.
pub(crate) const CLIENT_HEADING: &str = "# For clients and tools. The nodes have another deployment file.\n";

/// The files of an installation, by their paths relative to its deployment file.
pub(super) struct Bundle {
    /// The configuration of every node.
    pub texts: Vec<(&'static str, String)>,
    /// The deployment file for clients and operators.
    pub client: Table,
    /// Where the certificates of the deployment and of its log service are on this machine.
    pub tls: Option<PathBuf>,
    pub storage_tls: Option<PathBuf>,
    /// The secrets of those that have no TLS: their paths in the bundle, and on this machine.
    secrets: Vec<(String, PathBuf)>,
    pub gateway: Option<Gateway>,
}

impl Bundle {
    /// The bundle for nodes at the deployment file's addresses, with their data in the directory `data`.
    pub fn for_hosts(site: &Site<'_>, data: &str) -> Result<Bundle> {
        let is_local =
            site.deployment.addresses().into_iter().flatten().all(|address| address.ip().is_loopback());
        Bundle::new(site, site.source.clone(), data, "tls", is_local || site.hosts()?.len() == 1)
    }

    /// The bundle for nodes in containers, each with its own host name or IP address.
    pub fn for_containers(site: &Site<'_>, hosts: &[String]) -> Result<Bundle> {
        let placed = |hosts: &[String]| {
            let mut table = site.source.clone();
            set_addresses(site, &mut table, hosts.iter().map(|host| format!("{host}:{PORT}")));
            inner(&mut table, "monitor").insert("listen".into(), "[::]:9100".into());
            table
        };
        // Names of services do not resolve on this machine.
        let numeric = (0..)
            .zip(hosts)
            .map(|(i, host)| host.parse().unwrap_or(Ipv4Addr::from_bits(0x0a53_000a + i)).to_string());
        let checked = placed(&numeric.collect::<Vec<_>>()).to_string();
        Deployment::parse(&site.args.deployment, &checked, site.protocol).map_err(|mut all| {
            // The line numbers refer to generated text that the user has not seen.
            all.errors.iter_mut().for_each(|error| error.line = 0);
            CommandError::usage(format!("{all}\n  note: the nodes get their addresses from the target"))
        })?;
        Bundle::new(site, placed(hosts), "/data", "/tls", false)
    }

    fn new(
        site: &Site<'_>,
        mut table: Table,
        data: &str,
        tls: &str,
        reaches_loopback: bool,
    ) -> Result<Bundle> {
        // The default is the name of the file, which changes here.
        table.insert("name".into(), site.deployment.name.as_str().into());
        change(&mut table, "storage", &format!("log://{STORAGE}"));
        change(&mut table, "tls", "tls");
        // Containers have TLS or are `insecure`.
        site.deployment.create_secret().map_err(|error| CommandError::failure(error.to_string()))?;
        let secrets =
            Vec::from_iter(site.deployment.secret_file().map(|file| (SECRET.to_string(), file.into())));
        table.remove("secret");
        table.extend(secrets.iter().map(|_| ("secret".to_string(), SECRET.into())));
        let (client, gateway) = (for_clients(table.clone()), Gateway::of(site, &table)?);
        table.remove("gateway");
        table.get_mut("compose").and_then(Value::as_table_mut).map(|compose| compose.remove("publish"));
        remove_resources(&mut table);
        table.insert("data_dir".into(), data.into());
        change(&mut table, "events_dir", &format!("{data}/events"));
        change(&mut table, "tls", tls);
        if let Some(traces) = table.get_mut("traces").and_then(Value::as_table_mut) {
            traces.insert("dir".into(), format!("{data}/traces").into());
        }
        let texts = vec![("deployment.toml", table.to_string())];
        let mut bundle =
            Bundle { texts, client, tls: site.deployment.tls.clone(), storage_tls: None, secrets, gateway };
        if let Some(file) = &site.deployment.storage {
            bundle.add_storage(file, reaches_loopback)?;
        }
        Ok(bundle)
    }

    /// Adds the log service's deployment file, since nodes are its clients. The file is read as plain TOML, because its
    /// host names may resolve only at the target.
    fn add_storage(&mut self, file: &Path, reaches_loopback: bool) -> Result<()> {
        let mut table = for_clients(parse_table(file, &read(file)?)?);
        let is_loopback =
            |host: &str| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        for (name, role) in table.get("roles").and_then(Value::as_table).into_iter().flatten() {
            if hosts_of(role).next().is_none() || !reaches_loopback && hosts_of(role).any(is_loopback) {
                return Err(CommandError::usage(format!(
                    "{}: the role `{name}` of the log service has no `addresses` that the nodes can reach\n  \
                     help: deploy the log service first, and name the `client.toml` of that installation in `storage`",
                    file.display()
                )));
            }
        }
        let stem = || Value::from(&*file.file_stem().unwrap_or_default().to_string_lossy());
        let name = table.get("installation").cloned().unwrap_or_else(stem);
        let name = table.entry("name").or_insert(name).as_str().unwrap_or_default().to_string();
        let (directory, secret) = (file.with_file_name(""), table.remove("secret"));
        if !table.contains_key("tls") && table.get("insecure") != Some(&true.into()) {
            let named = secret.as_ref().and_then(Value::as_str).map(|secret| directory.join(secret));
            self.secrets
                .push((STORAGE_SECRET.into(), named.unwrap_or_else(|| Secret::file_in(&directory, &name))));
            table.insert("secret".into(), STORAGE_SECRET.into());
        }
        // A client looks in `data_dir` for nodes that have moved, and must not find the files of this deployment's
        // nodes.
        table.insert("data_dir".into(), "storage-data".into());
        self.storage_tls =
            table.get("tls").and_then(Value::as_str).map(|tls| file.with_file_name("").join(tls));
        change(&mut table, "tls", STORAGE_TLS);
        self.texts.push((STORAGE, table.to_string()));
        Ok(())
    }

    /// The certificates and secrets that `nodes` need: their paths in the bundle, and on this machine.
    pub fn certificates(&self, site: &Site<'_>, nodes: &[NodeIndex]) -> Vec<(String, PathBuf)> {
        self.certificates_of(site.node_names(nodes))
    }

    fn certificates_of(&self, holders: Vec<String>) -> Vec<(String, PathBuf)> {
        let mut files = self.secrets.clone();
        for (to, from, holders) in
            [("tls", &self.tls, holders), (STORAGE_TLS, &self.storage_tls, vec!["client".into()])]
        {
            for holder in ["authority".to_string()].into_iter().chain(holders) {
                files.extend(
                    from.as_ref()
                        .map(|from| (format!("{to}/{holder}.pem"), from.join(format!("{holder}.pem")))),
                );
            }
        }
        files
    }

    /// Writes all files to the output directory.
    pub fn write(&self, site: &Site<'_>) -> Result<()> {
        self.texts.iter().try_for_each(|(name, text)| site.put(name, text))?;
        site.put("client.toml", &format!("{CLIENT_HEADING}{}", self.client))?;
        self.gateway.iter().try_for_each(|gateway| site.put(gateway::FILE, &gateway.text))?;
        let (found, missing): (Vec<_>, Vec<_>) = self
            .certificates_of(site.deployment.certificate_holders())
            .into_iter()
            .chain(self.gateway.iter().flat_map(|gateway| gateway.secrets.clone()))
            .partition(|(_, from)| from.exists());
        for (name, from) in found {
            copy(&from, &site.out().join(&name), if is_private(&name) { 0o600 } else { 0o644 })?;
        }
        for directory in PRIVATE.map(|name| site.out().join(name)).iter().filter(|it| it.is_dir()) {
            anabranch::private::ignore_in_git(directory, &["*"]).map_err(unwritten(directory))?;
        }
        // Containers mount these directories, and run as another user.
        for directory in
            ["gateway", STORAGE_TLS].map(|name| site.out().join(name)).iter().filter(|it| it.is_dir())
        {
            std::fs::set_permissions(directory, Permissions::from_mode(0o755))
                .map_err(unwritten(directory))?;
        }
        if let Some((_, first)) = missing.first() {
            let help = "run `anabranch certify`, and then this command again";
            eprintln!("warning: certificates are missing, such as {}\n  help: {help}", first.display());
        }
        Ok(())
    }
}

/// Whether a certificate file holds a private key.
pub(super) fn is_private(name: &str) -> bool {
    !name.ends_with("/authority.pem")
}

/// Removes the settings that concern only nodes from a deployment file.
pub(super) fn for_clients(mut table: Table) -> Table {
    table.retain(|key, _| !["environment", "data_dir", "events_dir", "compose", "gateway"].contains(&key));
    remove_resources(&mut table);
    table
}

/// Only targets read these settings, and programs of earlier releases would refuse them.
fn remove_resources(table: &mut Table) {
    table.remove("resources");
    let roles = table.get_mut("roles").and_then(Value::as_table_mut).into_iter().flatten();
    roles.filter_map(|(_, role)| role.as_table_mut()).for_each(|role| drop(role.remove("resources")));
}

/// Gives the nodes of a deployment file these addresses, in order.
pub(super) fn set_addresses(site: &Site<'_>, table: &mut Table, mut addresses: impl Iterator<Item = String>) {
    for role in &site.deployment.roles {
        let own = Vec::from_iter(addresses.by_ref().take((role.instances * role.partitions) as usize));
        // A part of another role may have been left out.
        inner(inner(table, "roles"), &role.name).insert("addresses".into(), own.into());
    }
}

/// The hosts in the `addresses` of a role's table, as they are written.
pub(super) fn hosts_of(role: &Value) -> impl Iterator<Item = &str> {
    let addresses = role.get("addresses").and_then(Value::as_array).into_iter().flatten();
    addresses.filter_map(|address| Some(address.as_str()?.rsplit_once(':')?.0.trim_matches(['[', ']'])))
}

pub(super) fn parse_table(path: &Path, text: &str) -> Result<Table> {
    let table = anabranch::core::saved::normalize(text).parse();
    table.map_err(|error| CommandError::usage(format!("{}: {error}", path.display())))
}

/// Sets `key` only if it is already present.
fn change(table: &mut Table, key: &str, text: &str) {
    table.get_mut(key).into_iter().for_each(|value| *value = text.into());
}

/// The subtable `name`, which is created if necessary.
fn inner<'t>(table: &'t mut Table, name: &str) -> &'t mut Table {
    let value = table.entry(name).or_insert_with(|| Table::new().into());
    value.as_table_mut().expect("the file was checked")
}

pub(super) fn is_same_file(one: &Path, other: &Path) -> bool {
    one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
}

/// Copies a file, and returns its contents.
pub(super) fn copy(from: &Path, to: &Path, mode: u32) -> Result<Vec<u8>> {
    let bytes = std::fs::read(from)
        .map_err(|e| CommandError::failure(format!("{} cannot be read: {e}", from.display())))?;
    if !is_same_file(from, to) {
        replace(to, &bytes, mode)?;
    }
    Ok(bytes)
}

/// Writes a new file in place of the old one, which a running container may have mounted or another user may own.
pub(super) fn replace(path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    let write = || {
        std::fs::create_dir_all(path.with_file_name(""))?;
        let _ = std::fs::remove_file(path);
        let mut file = std::fs::File::options().write(true).create_new(true).mode(mode).open(path)?;
        // The umask must not hide the file from the user that nodes run as.
        file.set_permissions(Permissions::from_mode(mode))?;
        file.write_all(bytes)
    };
    write().map_err(unwritten(path))
}

fn unwritten(path: &Path) -> impl Fn(std::io::Error) -> CommandError {
    move |error| CommandError::failure(format!("{} cannot be written: {error}", path.display()))
}
