//! The keys of a deployment file that concern how nodes are installed and started, and not the nodes themselves.

use super::{Parser, Resources, Table, entries, table_of};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;

/// The longest name of an installation. Kubernetes limits the names that are derived from it.
const MAX_NAME: usize = 40;

/// How the nodes of a deployment are installed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Installation {
    /// `installation`: names units, containers, Kubernetes objects and directories.
    pub name: Option<String>,
    /// `[environment]`: variables for node processes that do not have them already.
    pub environment: BTreeMap<String, String>,
    /// `subnet` of `[compose]`: the first address, and the length of the prefix.
    pub subnet: Option<(Ipv4Addr, u32)>,
    /// `[gateway]`: the HTTP gateway that deployment targets run.
    pub gateway: Option<GatewaySettings>,
    /// `publish` of `[compose]`.
    pub publish: Publish,
    /// `[resources]`: the limits of every process.
    pub resources: Resources,
    /// `[roles.NAME.resources]`, by role.
    pub role_resources: BTreeMap<String, Resources>,
}

/// Where Compose publishes the nodes' ports on its host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Publish {
    /// The target chooses.
    #[default]
    Default,
    /// No port is published.
    Off,
    /// The first worker is published at this address, and the others at the following ports.
    From(SocketAddrV4),
}

/// The settings of the HTTP gateway. Paths are relative to the deployment file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GatewaySettings {
    /// `HOST:PORT`, as written. The name may resolve only at the target.
    pub listen: String,
    /// The file with the token that clients must send.
    pub token_file: Option<PathBuf>,
    /// The PEM certificate chain for HTTPS.
    pub tls_cert: Option<PathBuf>,
    /// Its private key.
    pub tls_key: Option<PathBuf>,
    /// Whether it needs no token, even outside loopback.
    pub insecure: bool,
}

impl GatewaySettings {
    /// The parts of [`GatewaySettings::listen`]. The port is 0 if it is invalid.
    pub fn host_and_port(&self) -> (&str, u16) {
        let (host, port) = self.listen.rsplit_once(':').unwrap_or_default();
        (host.trim_matches(['[', ']']), port.parse().unwrap_or(0))
    }
}

impl Installation {
    /// A valid name that resembles the text. A valid name is returned unchanged.
    pub fn name_from(text: &str) -> String {
        let name = text.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let prefix = if name.starts_with(|c: char| c.is_ascii_alphabetic()) { "" } else { "n" };
        let name = format!("{prefix}{}", name.trim_end_matches('-'));
        if name.len() <= MAX_NAME {
            return name;
        }
        // Long names often differ only at their ends.
        format!(
            "{}-{:08x}",
            &name[..MAX_NAME - 9],
            anabranch_core::data::StableHasher::of_text(0, &name) as u32
        )
    }
}

impl Parser<'_> {
    pub(super) fn installation(&mut self, top: Table<'_>) -> Installation {
        let compose = top.get("compose").and_then(|found| self.table(found));
        compose.into_iter().for_each(|table| self.known(table, "[compose]", &["subnet", "publish"]));
        let roles = table_of(top, "roles").into_iter().flat_map(entries);
        let roles = roles.filter_map(|(name, role)| Some((name.get(), role.as_table_like()?)));
        let roles = Vec::from_iter(roles);
        for (name, role) in roles.iter().filter(|_| top.contains_key("workers")) {
            if let Some((key, _)) = role.get_key_value("resources") {
                let message = format!(
                    "`{name}` cannot have `resources`: with `workers`, its nodes share a process with others"
                );
                self.error(
                    key.span(),
                    message,
                    Some("set the limits of each host's process under `[resources]`".into()),
                );
            }
        }
        Installation {
            name: self.installation_name(top),
            environment: self.environment(top),
            subnet: compose.and_then(|table| self.subnet(table)),
            gateway: self.gateway(top),
            publish: compose.map_or(Publish::Default, |table| self.publish(table)),
            resources: self.resources(top),
            role_resources: roles
                .into_iter()
                .map(|(name, role)| (name.to_string(), self.resources(role)))
                .collect(),
        }
    }

    fn publish(&mut self, compose: Table<'_>) -> Publish {
        let Some(found) = compose.get("publish") else { return Publish::Default };
        let first = found.as_str().and_then(|text| text.parse::<SocketAddrV4>().ok());
        if let Some(first) = first.filter(|first| first.port() != 0) {
            return Publish::From(first);
        }
        if found.as_bool() != Some(false) {
            let help = "write the first node's address, as in \"127.0.0.1:17000\", or `false`";
            self.error(found.span(), "`publish` is not an IPv4 address with a port", Some(help.into()));
        }
        Publish::Off
    }

    fn gateway(&mut self, top: Table<'_>) -> Option<GatewaySettings> {
        let section = top.get("gateway")?;
        let table = self.table(section)?;
        self.known(table, "[gateway]", &["listen", "token_file", "tls_cert", "tls_key", "insecure"]);
        let insecure = table.get("insecure").is_some_and(|found| self.boolean(found));
        let mut text = |key: &str| table.get(key).and_then(|found| self.string(found));
        let listen = text("listen").unwrap_or_default().to_string();
        let [token_file, tls_cert, tls_key] =
            ["token_file", "tls_cert", "tls_key"].map(|key| text(key).map(PathBuf::from));
        let gateway = GatewaySettings { listen, token_file, tls_cert, tls_key, insecure };
        let (host, port) = gateway.host_and_port();
        if host.is_empty()
            || port == 0
            || !host.chars().all(|c| c.is_ascii_alphanumeric() || ".:-_".contains(c))
        {
            let span = table.get("listen").unwrap_or(section).span();
            self.error(
                span,
                "`[gateway]` has no address to listen at",
                Some("write `listen = \"127.0.0.1:8080\"`".into()),
            );
        }
        if gateway.tls_cert.is_some() != gateway.tls_key.is_some() {
            self.error(section.span(), "`[gateway]` needs both `tls_cert` and `tls_key`, or neither", None);
        }
        Some(gateway)
    }

    fn installation_name(&mut self, top: Table<'_>) -> Option<String> {
        let found = top.get("installation")?;
        let name = self.string(found)?;
        let valid = Installation::name_from(name);
        if valid != name {
            let help = format!(
                "use up to {MAX_NAME} lowercase letters, digits and inner hyphens, a letter first, as in {valid:?}"
            );
            self.error(found.span(), format!("{name:?} cannot name an installation"), Some(help));
        }
        Some(valid)
    }

    fn environment(&mut self, top: Table<'_>) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::new();
        for (key, found) in
            top.get("environment").and_then(|found| self.table(found)).into_iter().flat_map(entries)
        {
            let (name, value) = (key.get(), self.string(found).unwrap_or_default());
            if name.is_empty() || name.contains(['=', '\0']) || value.contains('\0') {
                let help = "give it a name without `=`, and use no NUL character";
                self.error(
                    key.span(),
                    format!("{name:?} cannot be an environment variable"),
                    Some(help.into()),
                );
            }
            variables.insert(name.to_string(), value.to_string());
        }
        variables
    }

    fn subnet(&mut self, compose: Table<'_>) -> Option<(Ipv4Addr, u32)> {
        let found = compose.get("subnet")?;
        let text = self.string(found)?;
        let parsed = text.split_once('/').and_then(|(first, bits)| first.parse().ok().zip(bits.parse().ok()));
        let subnet = parsed.filter(|(first, bits): &(Ipv4Addr, u32)| {
            (8..=28).contains(bits) && first.to_bits() << bits == 0
        });
        if subnet.is_none() {
            let help = "write its first IPv4 address and a prefix of 8 to 28 bits, as in \"10.90.0.0/24\"";
            self.error(found.span(), format!("{text:?} is not a subnet"), Some(help.into()));
        }
        subnet
    }
}
