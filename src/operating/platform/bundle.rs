//! The deployment file for a target, and the files that it refers to.

use super::Site;
use super::gateway::{self, Gateway};
use crate::deployment::read_file;
use crate::exit::{Result, usage};
use anabranch::core::node::NodeIndex;
use anabranch::deploy::{DeploymentFile, Secret};
use anyhow::Context;
use std::fs::Permissions;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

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
    pub client: DeploymentFile,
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

    /// The bundle for processes in containers, each with its own host name or IP address.
    pub fn for_containers(site: &Site<'_>, hosts: &[String]) -> Result<Bundle> {
        let placed = |hosts: &[String]| {
            let mut file = site.source.clone();
            set_addresses(site, &mut file, site.container_addresses(hosts).into_iter());
            file.set(&["monitor", "listen"], "[::]:9100");
            file
        };
        // Names of services do not resolve on this machine.
        let numeric = (0..)
            .zip(hosts)
            .map(|(i, host)| host.parse().unwrap_or(Ipv4Addr::from_bits(0x0a53_000a + i)).to_string());
        placed(&numeric.collect::<Vec<_>>()).resolve(site.protocol).map_err(|mut all| {
            // The line numbers refer to generated text that the user has not seen.
            all.errors.iter_mut().for_each(|error| error.line = 0);
            usage(format!("{all}\n  note: the nodes get their addresses from the target"))
        })?;
        Bundle::new(site, placed(hosts), "/data", "/tls", false)
    }

    fn new(
        site: &Site<'_>,
        mut file: DeploymentFile,
        data: &str,
        tls: &str,
        reaches_loopback: bool,
    ) -> Result<Bundle> {
        // The default is the name of the file, which changes here.
        file.set(&["name"], &site.deployment.name);
        change(&mut file, "storage", &format!("log://{STORAGE}"));
        change(&mut file, "tls", "tls");
        // Containers have TLS or are `insecure`.
        site.deployment.create_secret()?;
        let secrets =
            Vec::from_iter(site.deployment.secret_file().map(|file| (SECRET.to_string(), file.into())));
        file.remove(&["secret"]);
        if !secrets.is_empty() {
            file.set(&["secret"], SECRET);
        }
        let (client, gateway) = (for_clients(file.clone()), Gateway::of(site, &file)?);
        file.remove(&["gateway"]);
        file.remove(&["compose", "publish"]);
        remove_resources(&mut file);
        file.set(&["data_dir"], data);
        change(&mut file, "events_dir", &format!("{data}/events"));
        change(&mut file, "tls", tls);
        if file.get(&["traces"]).is_some() {
            file.set(&["traces", "dir"], format!("{data}/traces"));
        }
        let texts = vec![("deployment.toml", file.canonical().to_string())];
        let mut bundle =
            Bundle { texts, client, tls: site.deployment.tls.clone(), storage_tls: None, secrets, gateway };
        if let Some(path) = &site.deployment.storage {
            bundle.add_storage(path, reaches_loopback)?;
        }
        Ok(bundle)
    }

    /// Adds the log service's deployment file, since nodes are its clients. The file is not resolved, because its
    /// host names may resolve only at the target.
    fn add_storage(&mut self, path: &Path, reaches_loopback: bool) -> Result<()> {
        let mut file = for_clients(read_file(path)?.canonical());
        let is_loopback =
            |host: &str| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        for name in file.keys(&["roles"]) {
            let hosts = hosts_of(&file, &name);
            if hosts.is_empty() || !reaches_loopback && hosts.into_iter().any(is_loopback) {
                return Err(usage(format!(
                    "{}: the role `{name}` of the log service has no `addresses` that the nodes can reach\n  \
                     help: deploy the log service first, and name the `client.toml` of that installation in `storage`",
                    path.display()
                )));
            }
        }
        let (name, directory) = (file.name().to_string(), path.with_file_name(""));
        file.set(&["name"], &name);
        let secret = file
            .string(&["secret"])
            .map_or_else(|| Secret::file_in(&directory, &name), |secret| directory.join(secret));
        file.remove(&["secret"]);
        if file.get(&["tls"]).is_none()
            && file.get(&["insecure"]).and_then(|item| item.as_bool()) != Some(true)
        {
            self.secrets.push((STORAGE_SECRET.into(), secret));
            file.set(&["secret"], STORAGE_SECRET);
        }
        // A client looks in `data_dir` for nodes that have moved, and must not find the files of this deployment's
        // nodes.
        file.set(&["data_dir"], "storage-data");
        self.storage_tls = file.string(&["tls"]).map(|tls| directory.join(tls));
        change(&mut file, "tls", STORAGE_TLS);
        self.texts.push((STORAGE, file.canonical().to_string()));
        Ok(())
    }

    /// The certificates and secrets that `nodes` need: their paths in the bundle, and on this machine.
    pub fn certificates(&self, site: &Site<'_>, nodes: &[NodeIndex]) -> Vec<(String, PathBuf)> {
        self.certificates_of(site.certificate_holders(nodes))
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
        site.put("client.toml", &client_text(&self.client))?;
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
            anabranch::private::ignore_in_git(directory, &["*"]).with_context(unwritten(directory))?;
        }
        // Containers mount these directories, and run as another user.
        for directory in
            ["gateway", STORAGE_TLS].map(|name| site.out().join(name)).iter().filter(|it| it.is_dir())
        {
            std::fs::set_permissions(directory, Permissions::from_mode(0o755))
                .with_context(unwritten(directory))?;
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
pub(super) fn for_clients(mut file: DeploymentFile) -> DeploymentFile {
    file.retain(&[], |key| !["environment", "data_dir", "events_dir", "compose", "gateway"].contains(&key));
    remove_resources(&mut file);
    file
}

/// The text of a result of [`for_clients`].
pub(super) fn client_text(file: &DeploymentFile) -> String {
    let mut file = file.canonical();
    file.set_heading(CLIENT_HEADING);
    file.to_string()
}

/// Only targets read these settings, and programs of earlier releases would refuse them.
fn remove_resources(file: &mut DeploymentFile) {
    file.remove(&["resources"]);
    for role in file.keys(&["roles"]) {
        file.remove(&["roles", &role, "resources"]);
    }
}

/// Gives the nodes of a deployment file these addresses, in order.
pub(super) fn set_addresses(
    site: &Site<'_>,
    file: &mut DeploymentFile,
    mut addresses: impl Iterator<Item = String>,
) {
    for role in &site.deployment.roles {
        file.set_role_addresses(role, addresses.by_ref().take(role.size()));
    }
}

/// The hosts in the `addresses` of a role, as they are written.
pub(super) fn hosts_of<'f>(file: &'f DeploymentFile, role: &str) -> Vec<&'f str> {
    let addresses = file.addresses(role).into_iter();
    addresses.filter_map(|address| Some(address.rsplit_once(':')?.0.trim_matches(['[', ']']))).collect()
}

/// Sets `key` only if it is already present.
fn change(file: &mut DeploymentFile, key: &str, text: &str) {
    if file.get(&[key]).is_some() {
        file.set(&[key], text);
    }
}

pub(super) fn is_same_file(one: &Path, other: &Path) -> bool {
    one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
}

/// Copies a file, and returns its contents.
pub(super) fn copy(from: &Path, to: &Path, mode: u32) -> Result<Vec<u8>> {
    let bytes = std::fs::read(from).with_context(|| format!("{} cannot be read", from.display()))?;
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
    write().with_context(unwritten(path))
}

fn unwritten(path: &Path) -> impl Fn() -> String {
    move || format!("{} cannot be written", path.display())
}
