//! `anabranch place`: writes all addresses of a deployment file, for a list of hosts.

mod addresses;
mod report;

use crate::Protocols;
use crate::args;
use crate::deployment::{protocol_of, read_file};
use crate::exit::{Exit, OrUsage, Result, usage};
use addresses::Host;
use anabranch::core::node::Protocol;
use anabranch::deploy::placement::{self, Place};
use anabranch::deploy::{Deployment, DeploymentFile};
use anyhow::Context;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const FIRST_PORT: u16 = 7000;

/// The old and the new addresses of a deployment's nodes.
struct Change<'a> {
    protocol: &'a dyn Protocol,
    /// It has no addresses.
    deployment: Deployment,
    hosts: Vec<Host>,
    /// By node number: the host and the port, if the file has them.
    old: Vec<Option<(Host, u16)>>,
    /// By node number: the index of the host, and the port.
    new: Vec<(usize, u16)>,
}

/// Runs the subcommand.
pub fn run(args: &args::Place, protocols: &Protocols) -> Result {
    let (hosts, original) = (addresses::hosts(&args.hosts)?, read_file(&args.deployment)?);
    let (protocol, mut file) = (protocol_of(&original, protocols)?, original.clone());
    if let Some(workers) = args.workers {
        file.set(&["workers"], i64::from(workers));
    }
    let deployment = without_addresses(&file, &original, protocol)?;
    let old = Vec::from_iter(deployment.roles.iter().flat_map(|role| addresses::present(&original, role)));
    let mut change = Change { protocol, deployment, hosts, old, new: Vec::new() };
    let keeps_workers = file.number(&["workers"]) == original.number(&["workers"]);
    change.new = change.choose(&file, args.port, keeps_workers)?;

    let mut written = change.new.iter().map(|(host, port)| format!("{}:{port}", change.hosts[*host].0));
    for role in &change.deployment.roles {
        let own = Vec::from_iter(written.by_ref().take((role.instances * role.partitions) as usize));
        addresses::write(&mut file, role, &own);
    }
    let is_protected = change.deployment.tls.is_some() || change.deployment.insecure;
    let needs_tls = !is_protected && !change.hosts.iter().all(Host::is_loopback);
    if needs_tls {
        file.set(&["tls"], "tls");
    }

    report::summary(&change);
    let path = file.path().display();
    if file.to_string() == original.to_string() {
        println!("{path} is unchanged");
        return Ok(Exit::Ok);
    }
    let copy = change.old.iter().any(Option::is_some).then(|| path_of_copy(file.path()));
    if args.dry_run {
        println!("dry run: nothing was written");
    } else {
        if let Some(copy) = &copy {
            keep_copy(&original, copy).with_context(|| format!("{} cannot be written", copy.display()))?;
            println!("kept the old file as {}", copy.display());
        }
        file.write().with_context(|| format!("{path} cannot be written"))?;
        println!("written: {path}");
    }
    if needs_tls {
        println!(
            "other machines can reach these hosts, so the file gets `tls = \"tls\"`: run `anabranch certify {path}`"
        );
    }
    report::steps(&change, &original, copy.as_deref());
    Ok(Exit::Ok)
}

/// Resolves `file` without the settings that may need the name service. Errors have the lines of `original`.
fn without_addresses(
    file: &DeploymentFile,
    original: &DeploymentFile,
    protocol: &dyn Protocol,
) -> Result<Deployment> {
    let mut bare = file.clone();
    for role in file.keys(&["roles"]) {
        bare.remove(&["roles", &role, "addresses"]);
    }
    if let Some(port) = addresses::listen_port(file, "monitor") {
        bare.set(&["monitor", "listen"], format!("127.0.0.1:{port}"));
    }
    let resolved = bare.resolve(protocol).map_err(|mut all| {
        let (edited, original) = (bare.to_string(), original.to_string());
        for error in all.errors.iter_mut().filter(|error| error.line > 0) {
            let text = edited.lines().nth(error.line - 1);
            let earlier = edited.lines().take(error.line - 1).filter(|line| Some(*line) == text).count();
            let mut same = (1..).zip(original.lines()).filter(|(_, line)| Some(*line) == text);
            error.line = same.nth(earlier).map_or(0, |(number, _)| number);
        }
        all
    });
    resolved.or_usage()
}

impl Change<'_> {
    /// Chooses each node's host and port. Unless `keeps_workers`, nodes that stay on their hosts get new ports too.
    fn choose(
        &self,
        file: &DeploymentFile,
        first: Option<u16>,
        keeps_workers: bool,
    ) -> Result<Vec<(usize, u16)>> {
        let servers = addresses::server_ports(file, self.old.len());
        let log = self.deployment.storage.as_ref().and_then(|path| DeploymentFile::read(path).ok());
        let log = log.as_ref().map(addresses::all_ports).unwrap_or_default();
        let lowest = self.old.iter().flatten().map(|(_, port)| *port).min();
        let usable = (first.or(lowest.filter(|port| *port != 0)).unwrap_or(FIRST_PORT)..=u16::MAX)
            .filter(|port| !servers.contains(port) && !log.contains(port));
        let keeps_ports = keeps_workers && (first.is_none() || lowest == usable.clone().next());

        // Each port belongs to a slot of its host: a worker, or a node if there are no workers.
        let has_workers = self.deployment.workers.is_some();
        let present = Vec::from_iter(self.old.iter().map(|old| {
            let (host, port) = old.as_ref()?;
            let is_kept = keeps_ports && *port != 0 && !servers.contains(port);
            Some((self.hosts.iter().position(|new| new.is(host))?, is_kept.then_some(*port)))
        }));
        let kept =
            BTreeSet::from_iter(present.iter().flatten().filter_map(|&(host, port)| Some((host, port?))));
        let kept = Vec::from_iter(kept);
        let rank = |host: usize, port: u16| kept.partition_point(|&other| other < (host, port));
        let previous = Vec::from_iter(present.iter().map(|&present| {
            let (host, port) = present?;
            Some(Place { host, worker: port.map_or(usize::MAX, |port| rank(host, port) - rank(host, 0)) })
        }));
        let places = placement::place(self.protocol, &self.deployment, self.hosts.len(), &previous);
        let slot = |node: usize| (places[node].host, if has_workers { places[node].worker } else { node });

        let (mut ports, mut taken) = (BTreeMap::new(), BTreeSet::new());
        for (node, place) in places.iter().enumerate() {
            if let Some((host, Some(port))) = present[node]
                && host == place.host
                && (!has_workers || previous[node] == Some(*place))
                && taken.insert((host, port))
            {
                ports.insert(slot(node), port);
            }
        }
        let mut unused = vec![usable; self.hosts.len()];
        for (host, index) in BTreeSet::from_iter((0..places.len()).map(slot)) {
            if let Entry::Vacant(entry) = ports.entry((host, index)) {
                let port = unused[host].find(|&port| !taken.contains(&(host, port)));
                let host = &self.hosts[host].0;
                entry.insert(port.ok_or_else(|| {
                    usage(format!("{host} has too few ports for its nodes\n  help: choose a lower `--port`"))
                })?);
            }
        }
        Ok((0..places.len()).map(|node| (places[node].host, ports[&slot(node)])).collect())
    }
}

/// A new name for the old file. An earlier copy is never replaced, since it may be the one that the nodes run with.
fn path_of_copy(path: &Path) -> PathBuf {
    let mut paths = (1..=u32::MAX).map(|number| path.with_extension(format!("old-{number}.toml")));
    paths.find(|path| path.symlink_metadata().is_err()).expect("a directory has fewer files")
}

fn keep_copy(original: &DeploymentFile, path: &Path) -> Result<()> {
    // This gives the copy the original's permissions, which `write` keeps.
    std::fs::copy(original.path(), path)?;
    let mut copy = DeploymentFile::parse(path, &original.to_string())?;
    // The default is the name of the file.
    if copy.name() != original.name() {
        copy.set(&["name"], original.name());
    }
    Ok(copy.write()?)
}
