//! Checks the settings of deployment files, and reports all problems at once, each with its line and a suggested fix.
//!
//! ```toml
//! protocol = "two_pc"
//! name = "orders"                      # recorded in data directories; defaults to `installation`, or the file's name
//! installation = "orders"              # names units, containers and Kubernetes objects
//! durability = "group-commit"          # or "speculative", or "off"
//! data_dir = "data"                    # relative to this file
//! storage = "log://logs.toml"          # keeps nodes' state in that log service; `data_dir` then has copies
//! events_dir = "events"                # optional: durable events as text, one file per node
//! compatible = ["0123456789abcdef"]    # other versions that may connect during an upgrade
//! added = ["stat", "Op::Stat"]         # what those versions lack
//! workers = 16                         # a host's nodes share a process, with a thread for each of their ports
//! tls = "tls"                          # certificates of `anabranch certify`; or `insecure = true`, or loopback only
//! secret = "orders.secret"             # without TLS, what connections must prove; this is the default
//!
//! [roles.coordinator]
//! instances = 1
//!
//! [roles.participant]
//! instances = 3
//! addresses = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]   # default: free ports
//! durability = "group-commit"          # under speculative durability, if this role should not speculate
//! spare = 1                            # the last instance joins later, with `anabranch member add`
//!
//! [roles.ender]                        # optional: a part of `coordinator`, with the same instances
//! weight = 40                          # with `workers`: a node's relative CPU time, for placement; default 1
//! replicas = 3                         # each node fails over among 3 or 5 replicas; a part defaults to its role's
//! partitions = 5                       # per instance, if the role is partitioned; default 1
//!
//! [params]
//! patience = "500ms"
//!
//! [limits]
//! frame_bytes = 16_777_216
//!
//! [syncs]                              # fsyncs of the WALs
//! every = "10ms"                       # under speculative durability, for records that no output waits for
//! cut_off = "5s"                       # under speculative durability, fences a node that is silent this long
//! delay = "10ms"                       # extra latency per fsync, for experiments; default 0
//!
//! [traces]                             # optional: traces requests across nodes
//! one_in = 1000                        # default: only explicitly requested traces
//! dir = "traces"                       # one file per node
//!
//! [monitor]                            # optional: metrics and health checks over HTTP
//! listen = "127.0.0.1:9100"            # for the first node of a host; the others use the next ports
//! ```

mod installation;
mod ports;
mod replicas;
mod resources;

pub use installation::{GatewaySettings, Installation, Publish};
pub use resources::Resources;

use super::error::{DeployError, DeployErrorKind, DeployErrors};
use super::param::{self, kind};
use super::{
    Deployment, DeploymentFile, Durability, Limits, RoleDeployment, Secret, Syncs, TraceOptions, Workers,
};
use anabranch_core::node::Protocol;
use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;
use toml_edit::{Item, Key, TableLike};

impl DeploymentFile {
    /// The deployment of `protocol` that the file describes, after all checks that need no running node.
    pub fn resolve(&self, protocol: &dyn Protocol) -> Result<Deployment, DeployErrors> {
        // Stop here if the file is for another protocol: any further errors would mislead.
        self.check(|parser, top| {
            if let Some(other) = self.protocol_name().filter(|name| *name != protocol.name) {
                let message = format!("this deployment is of protocol `{other}`, not of `{}`", protocol.name);
                let help = format!("a program that uses it needs the module `{other}`");
                parser.error(top.get("protocol").and_then(Item::span), message, Some(help));
            }
        })?;
        self.check(|parser, top| parser.deployment(top, self, protocol))
    }

    /// The settings that concern how nodes are installed. The other settings are not checked.
    pub fn installation(&self) -> Result<Installation, DeployErrors> {
        self.check(|parser, top| parser.installation(top))
    }

    /// Runs `parse` on the top-level table, and fails if it reports any error.
    fn check<T>(&self, parse: impl FnOnce(&mut Parser<'_>, Table<'_>) -> T) -> Result<T, DeployErrors> {
        let mut parser = Parser { text: self.document.raw(), errors: Vec::new(), resolved: BTreeMap::new() };
        let parsed = parse(&mut parser, self.document.as_table());
        if parser.errors.is_empty() { Ok(parsed) } else { Err(DeployErrors::new(self.path(), parser.errors)) }
    }
}

struct Parser<'t> {
    text: &'t str,
    errors: Vec<DeployError>,
    /// The well-formed `addresses` of all roles, by their text.
    resolved: BTreeMap<String, SocketAddr>,
}

/// In the addresses of a node's replicas: an empty member slot.
pub(super) const VACANT: &str = "-";

/// The maximum number of instances of a role, and of partitions of an instance.
const MAX_COUNT: u64 = 10_000;

const KEYS: &[&str] = &[
    "protocol",
    "name",
    "durability",
    "data_dir",
    "storage",
    "events_dir",
    "tls",
    "secret",
    "insecure",
    "workers",
    "roles",
    "params",
    "limits",
    "syncs",
    "monitor",
    "compatible",
    "added",
    "traces",
    "installation",
    "environment",
    "compose",
    "gateway",
    "resources",
];

type Table<'a> = &'a dyn TableLike;

/// The bytes of a key or a value in the text. An error without a span is reported at the start of the file.
type Span = Option<Range<usize>>;

impl Parser<'_> {
    fn report(&mut self, kind: DeployErrorKind, span: Span, message: String, help: Option<String>) {
        let error = DeployError::at(self.text, span.unwrap_or_default().start, kind, message);
        self.errors.push(DeployError { help, ..error });
    }

    fn error(&mut self, span: Span, message: impl Into<String>, help: Option<String>) {
        self.report(DeployErrorKind::Invalid, span, message.into(), help);
    }

    fn too_many(&mut self, span: Span, message: String) {
        self.report(DeployErrorKind::TooManyNodes, span, message, None);
    }

    fn deployment(&mut self, top: Table<'_>, file: &DeploymentFile, protocol: &dyn Protocol) -> Deployment {
        let path = file.path();
        self.known(top, "this file", KEYS);
        match top.get("protocol") {
            Some(name) => _ = self.string(name),
            None => {
                let help = format!("add `protocol = \"{}\"`", protocol.name);
                self.error(None, "the protocol is not named", Some(help));
            }
        }
        let all = [
            ("group-commit", Durability::GroupCommit),
            ("speculative", Durability::Speculative),
            ("off", Durability::Off),
        ];
        let durability = self.durability(top, &all).unwrap_or(Durability::GroupCommit);
        self.installation(top);
        let name = top.get("name").and_then(|found| self.string(found)).unwrap_or(file.name());
        let data_dir = top.get("data_dir").and_then(|found| self.string(found)).unwrap_or("data");
        let storage = top.get("storage").and_then(|found| self.storage(found, protocol, durability));
        let events_dir = top.get("events_dir").and_then(|found| self.string(found));
        let tls = top.get("tls").and_then(|found| self.string(found));
        let insecure = top.get("insecure").is_some_and(|found| self.boolean(found));
        let base = path.parent().unwrap_or(Path::new(""));
        let secret = top.get("secret").and_then(|found| self.string(found));
        let secret = Secret::File(secret.map_or_else(|| Secret::file_in(base, name), |file| base.join(file)));
        let written = Vec::from_iter(addresses(top).map(|(_, text)| text));
        self.resolved =
            super::names::resolve(path, &written).into_iter().map(|(text, at)| (text.into(), at)).collect();
        let mut roles = self.roles(top, protocol);
        if let Some(problem) = super::too_many_nodes(&roles) {
            self.too_many(top.get("roles").and_then(Item::span), problem);
            roles.clear();
        }
        let params = self.params(top, protocol);
        let limits = self.limits(top);
        let syncs = self.syncs(top);
        let workers = self.workers(top);
        let nodes = roles.iter().map(|role| role.size() as u32).sum();
        let monitor = self.monitor(top, if workers.is_some() { 1 } else { nodes });
        let (compatible, added) = (self.compatible(top), self.added(top));
        let traces = self.traces(top, base);
        let deployment = Deployment {
            name: name.to_string(),
            protocol: protocol.name.to_string(),
            file: Some(path.to_path_buf()),
            roles,
            workers,
            params,
            durability,
            data_dir: base.join(data_dir),
            storage: storage.map(|file| base.join(file)),
            events_dir: events_dir.map(|dir| base.join(dir)),
            limits,
            syncs,
            compatible,
            added,
            traces,
            monitor,
            tls: tls.map(|dir| base.join(dir)),
            secret,
            insecure,
            group: None,
        };
        self.duplicates(top, &deployment);
        self.servers(top, &deployment);
        if self.errors.is_empty() {
            for message in deployment.check(protocol) {
                let mention = |name: &str| message.find(&format!("`{name}`"));
                let sections = ["params", "roles"].into_iter().filter_map(|section| table_of(top, section));
                let named = sections.flat_map(entries);
                let place = named
                    .filter_map(|(name, _)| Some((mention(name.get())?, name.span())))
                    .min_by_key(|(at, _)| *at);
                let address = addresses(top).find(|(_, text)| message.contains(text));
                let span = (top.get("added").filter(|_| message.contains("`added`")).and_then(Item::span))
                    .or(place.and_then(|(_, span)| span))
                    .or(address.and_then(|(span, _)| span))
                    .or(top.get("roles").and_then(Item::span));
                self.error(span, message, None);
            }
        }
        deployment
    }

    /// Parses the key `durability`, which must be one of `all`.
    fn durability(&mut self, table: Table<'_>, all: &[(&str, Durability)]) -> Option<Durability> {
        let found = table.get("durability")?;
        let text = self.string(found)?;
        let known = all.iter().find(|(name, _)| *name == text).map(|(_, durability)| *durability);
        if known.is_none() {
            let names: Vec<String> = all.iter().map(|(name, _)| format!("{name:?}")).collect();
            let help = Some(format!("choose {}", names.join(" or ")));
            self.error(found.span(), format!("unknown durability {text:?}"), help);
        }
        known
    }

    fn roles(&mut self, top: Table<'_>, protocol: &dyn Protocol) -> Vec<RoleDeployment> {
        let names = protocol.roles;
        let given = match top.get("roles") {
            Some(found) => self.table(found),
            None => None,
        };
        if let Some(given) = given {
            for (name, _) in entries(given).filter(|(name, _)| !names.contains(&name.get())) {
                let help = format!("{} has the roles {}", protocol.name, list(names));
                self.error(name.span(), format!("there is no role `{}`", name.get()), Some(help));
            }
        }
        let infos = protocol.role_infos;
        let mut roles = Vec::from_iter(names.iter().map(|name| RoleDeployment::new(name, 1)));
        // A part has the instances of the role that it was split from, so parse those roles first.
        let mut order: Vec<usize> = (0..names.len()).collect();
        order.sort_by_key(|&i| infos[i].whole.is_some());
        for i in order {
            let (name, info) = (names[i], infos[i]);
            let mut role = roles[i].clone();
            let whole = info.whole.map(|whole| names[usize::from(whole)]);
            if let Some(whole) = info.whole {
                role.instances = roles[usize::from(whole)].instances;
                role.spare = roles[usize::from(whole)].spare;
                role.replicas = roles[usize::from(whole)].replicas;
            }
            match given.and_then(|table| table.get_key_value(name)) {
                Some((key, found)) => {
                    if let Some(table) = self.table(found) {
                        self.role(key, table, &mut role, whole, info.partitioned);
                    }
                }
                None if whole.is_some() => {}
                None => {
                    let span = top.get("roles").and_then(Item::span);
                    let help = format!("add `[roles.{name}]` with `instances = 1`");
                    self.error(span, format!("the role `{name}` is missing"), Some(help));
                }
            }
            roles[i] = role;
        }
        roles
    }

    /// Parses `instances` of a role that is not a part.
    fn instances(&mut self, key: &Key, table: Table<'_>, role: &mut RoleDeployment) {
        match table.get("instances") {
            None => self.error(key.span(), format!("`instances` of `{}` is missing", role.name), None),
            Some(found) => match self.integer(found) {
                Some(0) => {
                    let help = Some("every role needs at least one instance".into());
                    self.error(found.span(), format!("`{}` has zero instances", role.name), help);
                }
                Some(n) if n > MAX_COUNT => self
                    .too_many(found.span(), format!("{n} instances are too many: the limit is {MAX_COUNT}")),
                Some(n) => role.instances = n as u32,
                None => {}
            },
        }
    }

    /// Parses `partitions` of a role.
    fn partitions(&mut self, table: Table<'_>, role: &mut RoleDeployment, partitioned: bool) {
        let Some(found) = table.get("partitions") else { return };
        match self.integer(found) {
            Some(0) => {
                let help = Some("every instance has at least one partition".into());
                self.error(found.span(), format!("`{}` has zero partitions", role.name), help);
            }
            Some(n) if n > MAX_COUNT => {
                self.too_many(found.span(), format!("{n} partitions are too many: the limit is {MAX_COUNT}"))
            }
            Some(n) if n > 1 && !partitioned => {
                let help = Some("leave `partitions` out".into());
                self.error(
                    found.span(),
                    format!("`{}` is not partitioned: {n} partitions are not possible", role.name),
                    help,
                );
            }
            Some(n) => role.partitions = n as u32,
            None => {}
        }
    }

    /// `spare` of a role: how many of its instances join later.
    fn spare(&mut self, table: Table<'_>, role: &mut RoleDeployment, whole: Option<&str>) {
        let Some(found) = table.get("spare") else { return };
        let Some(n) = self.integer(found) else { return };
        if let Some(whole) = whole {
            let message = format!("`{}` is a part of `{whole}` and joins with it", role.name);
            return self.error(found.span(), message, Some(format!("set `spare` of `{whole}`")));
        }
        if n >= role.instances.into() {
            let message = format!("all {} instances of `{}` are spare", role.instances, role.name);
            let help = "`instances` counts those that join later, too".to_string();
            return self.error(found.span(), message, Some(help));
        }
        role.spare = n as u32;
    }

    fn role(
        &mut self,
        key: &Key,
        table: Table<'_>,
        role: &mut RoleDeployment,
        whole: Option<&str>,
        partitioned: bool,
    ) {
        self.known(
            table,
            "a role",
            &[
                "instances",
                "partitions",
                "replicas",
                "addresses",
                "durability",
                "spare",
                "weight",
                "resources",
            ],
        );
        let all = [("group-commit", Durability::GroupCommit), ("speculative", Durability::Speculative)];
        role.durability = self.durability(table, &all);
        match (whole, table.get("instances")) {
            (None, _) => self.instances(key, table, role),
            (Some(whole), Some(found)) => {
                let help = Some(format!("set `instances` of `{whole}`, and here `partitions` if anything"));
                let message = format!("`{}` is a part of `{whole}` and has its instances", role.name);
                self.error(found.span(), message, help);
            }
            (Some(_), None) => {}
        }
        self.partitions(table, role, partitioned);
        self.spare(table, role, whole);
        if let Some(replicas) = table.get("replicas").and_then(|found| self.integer(found)) {
            role.replicas = replicas.try_into().unwrap_or(u32::MAX);
        }
        let Some(found) = table.get("addresses") else { return };
        let Some(items) = array_items(found) else {
            self.error(
                found.span(),
                format!("expected an array of addresses, found {}", kind(found.type_name())),
                None,
            );
            return;
        };
        if role.replicas > 1 {
            return self.groups(found, &items, role);
        }
        if items.len() != role.instances as usize * role.partitions as usize {
            let (n, of, name) = (items.len(), role.instances, &role.name);
            let (message, per) = match role.partitions {
                1 => (format!("{n} addresses for {of} instances of `{name}`"), "instance"),
                p => (
                    format!("{n} addresses for {of} instances of `{name}` with {p} partitions each"),
                    "partition of each instance",
                ),
            };
            let help = Some(format!("give one address per {per}, or none for free loopback ports"));
            self.error(found.span(), message, help);
        }
        role.addresses = items.iter().filter_map(|item| self.address(item)).collect();
    }

    fn address(&mut self, item: &Item) -> Option<SocketAddr> {
        let text = self.string(item)?;
        let address = self.resolved.get(text).copied();
        if address.is_none() {
            let help = Some("write it as \"127.0.0.1:7001\"".into());
            self.error(item.span(), format!("{text:?} is not an address with a port"), help);
        }
        address
    }

    /// Parses `workers`, and the `weight` of each role.
    fn workers(&mut self, top: Table<'_>) -> Option<Workers> {
        let mut positive = |key: &str, found: &Item, most: u64| {
            let number = self.integer(found)?;
            if !(1..=most).contains(&number) {
                let help = Some(format!("write a number from 1 to {most}"));
                self.error(found.span(), format!("`{key}` cannot be {number}"), help);
            }
            Some(number.clamp(1, most) as u32)
        };
        let roles = table_of(top, "roles").into_iter().flat_map(entries);
        let weights = roles.filter_map(|(name, role)| {
            Some((
                name.get().to_string(),
                positive("weight", role.as_table_like()?.get("weight")?, 1_000_000)?,
            ))
        });
        let weights = weights.collect();
        Some(Workers { per_host: positive("workers", top.get("workers")?, 1024)?, weights })
    }

    /// With `workers`, only the replicas of one node need different addresses.
    fn duplicates(&mut self, top: Table<'_>, deployment: &Deployment) {
        let (mut seen, mut nodes) = (BTreeMap::new(), deployment.nodes().into_iter());
        for role in &deployment.roles {
            let place = table_of(top, "roles").and_then(|roles| roles.get(role.name.as_str()));
            let spans = place.into_iter().flat_map(role_addresses).map(|(span, _)| span);
            let nodes = Vec::from_iter(nodes.by_ref().take(role.size()));
            for ((&address, node), span) in role.addresses.iter().zip(nodes).zip(spans) {
                let key = (address, top.contains_key("workers").then_some(node.logical()));
                let Some(other) = seen.insert(key, node).filter(|_| address.port() != 0) else { continue };
                let help = match other.logical() == node.logical() {
                    true => "give each replica of a node another host",
                    false => {
                        "give every node an address of its own, or set `workers` to let them share a thread"
                    }
                };
                let [name, other] = [node, other].map(|node| deployment.node_name(node));
                let address = deployment.written_address(address);
                self.error(
                    span,
                    format!("`{name}` has the same address as `{other}`: {address}"),
                    Some(help.into()),
                );
            }
        }
    }

    fn params(
        &mut self,
        top: Table<'_>,
        protocol: &dyn Protocol,
    ) -> BTreeMap<String, anabranch_core::value::Value> {
        let infos = &protocol.params;
        let mut params = BTreeMap::new();
        let given = match top.get("params") {
            Some(found) => self.table(found),
            None => None,
        };
        for (name, found) in given.into_iter().flat_map(entries) {
            let Ok(value) = found.clone().into_value() else { continue };
            let info = param::named(protocol, name.get()).map_err(|wrong| (name.span(), wrong));
            match info.and_then(|info| param::typed(&info, &value).map_err(|wrong| (found.span(), wrong))) {
                Ok(value) => _ = params.insert(name.get().to_string(), value),
                Err((span, wrong)) => self.error(span, wrong.message, wrong.help),
            }
        }
        for info in infos.iter().filter(|info| info.default.is_none()) {
            if !given.is_some_and(|table| table.contains_key(info.name)) {
                let span = top.get("params").and_then(Item::span);
                let help = format!("add `{} = …` under `[params]`", info.name);
                self.error(
                    span,
                    format!("the param `{}: {}` has no default and is missing", info.name, info.ty),
                    Some(help),
                );
            }
        }
        params
    }

    fn limits(&mut self, top: Table<'_>) -> Limits {
        let mut limits = Limits::default();
        let Some(table) = top.get("limits").and_then(|found| self.table(found)) else { return limits };
        let names = ["batch_bytes", "frame_bytes", "pressure_bytes", "queue_bytes", "snapshot_bytes"];
        self.known(table, "[limits]", &names);
        for (name, found) in table.iter() {
            let Some(n) = self.integer(found) else { continue };
            if n < 1024 {
                self.error(found.span(), format!("{n} is too small"), Some("at least 1024".into()));
            }
            let size = usize::try_from(n).unwrap_or(usize::MAX);
            match name {
                "batch_bytes" => limits.batch_bytes = size,
                "frame_bytes" => limits.frame_bytes = size.min(u32::MAX as usize / 2),
                "pressure_bytes" => limits.pressure_bytes = size,
                "queue_bytes" => limits.queue_bytes = size,
                "snapshot_bytes" => limits.snapshot_bytes = n,
                _ => {}
            }
        }
        // Otherwise a few requests would make this node evict all its peers, however fast they are.
        let least = limits.frame_bytes.max(limits.pressure_bytes).max(limits.batch_bytes).saturating_mul(4);
        if let Some(found) = top.get("limits").filter(|_| limits.queue_bytes < least) {
            let help = format!(
                "make it {least} at least, four times the greatest of `frame_bytes`, `pressure_bytes` and `batch_bytes`"
            );
            self.error(
                found.span(),
                "`queue_bytes` is so small that healthy nodes would be evicted",
                Some(help),
            );
        }
        limits
    }

    fn syncs(&mut self, top: Table<'_>) -> Syncs {
        let mut syncs = Syncs::default();
        let Some(table) = top.get("syncs").and_then(|found| self.table(found)) else { return syncs };
        self.known(table, "[syncs]", &["every", "cut_off", "delay"]);
        for (name, found) in table.iter() {
            let Some(text) = self.string(found) else { continue };
            let Some(time) = anabranch_core::data::parse_duration(text) else {
                let help = Some("write it as \"10ms\"".into());
                self.error(found.span(), format!("{text:?} is not a duration"), help);
                continue;
            };
            match name {
                "every" => syncs.every = time,
                "cut_off" if time < Duration::from_secs(1) => {
                    let help = "a healthy node may be silent for half a second: write \"1s\" or more";
                    self.error(found.span(), format!("{text:?} is too short"), Some(help.into()));
                }
                "cut_off" => syncs.cut_off = Some(time),
                "delay" => syncs.delay = time,
                _ => {}
            }
        }
        syncs
    }

    fn compatible(&mut self, top: Table<'_>) -> Vec<u64> {
        let Some(found) = top.get("compatible") else { return Vec::new() };
        let Some(items) = array_items(found) else {
            let message = format!("expected an array of versions, found {}", kind(found.type_name()));
            self.error(found.span(), message, Some("write it as [\"0123456789abcdef\"]".into()));
            return Vec::new();
        };
        let mut versions = Vec::new();
        for item in &items {
            let Some(text) = self.string(item) else { continue };
            match u64::from_str_radix(text, 16) {
                Ok(version) if text.len() == 16 => versions.push(version),
                _ => {
                    let help = Some("`anabranch status` shows which version each node runs".into());
                    self.error(item.span(), format!("{text:?} is no version"), help);
                }
            }
        }
        versions
    }

    fn added(&mut self, top: Table<'_>) -> Vec<String> {
        let Some(found) = top.get("added") else { return Vec::new() };
        let Some(items) = array_items(found) else {
            let message = format!("expected an array of names, found {}", kind(found.type_name()));
            self.error(found.span(), message, Some("write it as [\"stat\", \"Op::Stat\"]".into()));
            return Vec::new();
        };
        items.iter().filter_map(|item| self.string(item).map(String::from)).collect()
    }

    fn traces(&mut self, top: Table<'_>, base: &Path) -> Option<TraceOptions> {
        let table = top.get("traces").and_then(|found| self.table(found))?;
        self.known(table, "[traces]", &["one_in", "dir"]);
        let one_in = table.get("one_in").and_then(|found| self.integer(found)).unwrap_or(0);
        let dir = table.get("dir").and_then(|found| self.string(found)).unwrap_or("traces");
        Some(TraceOptions { one_in, dir: base.join(dir) })
    }

    fn monitor(&mut self, top: Table<'_>, nodes: u32) -> Option<SocketAddr> {
        let table = top.get("monitor").and_then(|found| self.table(found))?;
        self.known(table, "[monitor]", &["listen"]);
        let found = table.get("listen")?;
        let text = self.string(found)?;
        match resolve(text) {
            Some(address) if u32::from(address.port()) + nodes <= 1 << 16 && address.port() > 0 => {
                Some(address)
            }
            _ => {
                let help = Some(format!("write it as \"127.0.0.1:9100\", with {nodes} ports from there on"));
                self.error(found.span(), format!("{text:?} is not an address to listen at"), help);
                None
            }
        }
    }

    fn known(&mut self, table: Table<'_>, whose: &str, names: &[&str]) {
        for (key, _) in entries(table).filter(|(key, _)| !names.contains(&key.get())) {
            let help = format!("{whose} may hold {}", list(names));
            self.error(key.span(), format!("unknown key `{}`", key.get()), Some(help));
        }
    }

    fn string<'a>(&mut self, found: &'a Item) -> Option<&'a str> {
        let text = found.as_str();
        if text.is_none() {
            self.error(found.span(), format!("expected a string, found {}", kind(found.type_name())), None);
        }
        text
    }

    /// Parses `log://FILE`. The log service itself must use local disks, or it could depend on itself to start.
    fn storage<'a>(
        &mut self,
        found: &'a Item,
        protocol: &dyn Protocol,
        durability: Durability,
    ) -> Option<&'a str> {
        let text = self.string(found)?;
        let file = text.strip_prefix("log://").filter(|file| !file.is_empty());
        let problem = match file {
            None => format!("{text:?} is no storage"),
            Some(_) if ["log", "log_sharded"].contains(&protocol.name) => {
                "the log service keeps its own data directories on local disks, not in another log service"
                    .to_string()
            }
            Some(_) if durability == Durability::Off => {
                "with `durability = \"off\"` nothing is stored".to_string()
            }
            Some(_) => return file,
        };
        let help = match file {
            None => {
                "write `storage = \"log://FILE\"`, with the deployment file of the log service; or leave it out"
            }
            Some(_) => "leave `storage` out",
        };
        self.error(found.span(), problem, Some(help.into()));
        None
    }

    fn boolean(&mut self, found: &Item) -> bool {
        let value = found.as_bool();
        if value.is_none() {
            let message = format!("expected true or false, found {}", kind(found.type_name()));
            self.error(found.span(), message, None);
        }
        value.unwrap_or_default()
    }

    fn integer(&mut self, found: &Item) -> Option<u64> {
        let integer = found.as_integer();
        let n = integer.and_then(|i| u64::try_from(i).ok());
        if n.is_none() {
            let what = integer.map_or(kind(found.type_name()).to_string(), |i| i.to_string());
            self.error(found.span(), format!("expected a natural number, found {what}"), None);
        }
        n
    }

    fn table<'a>(&mut self, found: &'a Item) -> Option<Table<'a>> {
        let table = found.as_table_like();
        if table.is_none() {
            self.error(found.span(), format!("expected a table, found {}", kind(found.type_name())), None);
        }
        table
    }
}

fn table_of<'a>(top: Table<'a>, name: &str) -> Option<Table<'a>> {
    top.get(name)?.as_table_like()
}

/// The entries of a table, with keys that know their spans.
fn entries(table: Table<'_>) -> impl Iterator<Item = (&Key, &Item)> {
    table.iter().filter_map(move |(key, _)| table.get_key_value(key))
}

/// The values of an array as [`Item`]s, which the parser's methods take.
fn array_items(found: &Item) -> Option<Vec<Item>> {
    Some(found.as_array()?.iter().cloned().map(Item::Value).collect())
}

/// All addresses in the file, as text with their spans.
fn addresses(top: Table<'_>) -> impl Iterator<Item = (Span, &str)> {
    table_of(top, "roles").into_iter().flat_map(entries).flat_map(|(_, role)| role_addresses(role))
}

/// The addresses of a role's nodes or replicas.
pub(super) fn role_addresses(role: &Item) -> impl Iterator<Item = (Span, &str)> {
    let listed =
        role.as_table_like().and_then(|role| role.get("addresses")?.as_array()).into_iter().flatten();
    let items = listed.flat_map(|item| item.as_array().into_iter().flatten().chain([item]));
    items.filter_map(|item| Some((item.span(), item.as_str().filter(|text| *text != VACANT)?)))
}

fn resolve(text: &str) -> Option<SocketAddr> {
    text.parse().ok().or_else(|| text.to_socket_addrs().ok()?.next())
}

pub(super) fn list(names: &[&str]) -> String {
    names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}
