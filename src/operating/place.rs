//! `anabranch place`: writes all addresses of a deployment file, for a list of hosts.

mod addresses;
mod report;
mod running;

use crate::Protocols;
use crate::args::{self, Format};
use crate::deployment::{protocol_of, read_file};
use crate::exit::{Exit, OrUsage, Result, usage};
use addresses::Host;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::placement::{self, Place};
use anabranch::deploy::{Deployment, DeploymentFile, parse_duration};
use anyhow::{Context, ensure};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

const FIRST_PORT: u16 = 7000;

/// The old and the new addresses of a deployment's nodes.
struct Change<'a> {
    protocol: &'a dyn Protocol,
    /// It has no addresses.
    deployment: Deployment,
    hosts: Vec<Host>,
    /// The hosts and ports that the file has.
    old: BTreeMap<NodeIndex, (Host, u16)>,
    /// In the order of [`Deployment::nodes`]: the index of the host, and the port.
    new: Vec<(usize, u16)>,
}

/// Runs the subcommand.
pub fn run(args: &args::Place, protocols: &Protocols) -> Result {
    let (hosts, mut file) = (addresses::hosts(&args.hosts)?, read_file(&args.deployment)?);
    let protocol = protocol_of(&file, protocols)?;
    if !args.running {
        return rewrite(args, protocol, hosts, &file).map(|_| Exit::Ok);
    }
    let timeout = parse_duration(&args.timeout)
        .ok_or_else(|| usage("`--timeout` takes a duration\n  help: write it as 30s or 5min"))?;
    if file.resolve(protocol).is_ok_and(|deployment| deployment.lacks_addresses("").is_some()) {
        let deployment = file.resolve_running(protocol).or_usage()?;
        let help = "start it with `deploy`, before any change of `replicas`";
        ensure!(deployment.lacks_addresses("").is_none(), "the file has no addresses\n  help: {help}");
        deployment.roles.iter().for_each(|role| file.set_role_addresses(role, &role.addresses));
    }
    let file = if hosts.is_empty() { file } else { rewrite(args, protocol, hosts, &file)? };
    running::Groups::new(protocol, &file)?.converge(args, Duration::from_millis(timeout))
}

/// Writes the file with addresses on `hosts`, and returns it.
fn rewrite(
    args: &args::Place,
    protocol: &dyn Protocol,
    hosts: Vec<Host>,
    original: &DeploymentFile,
) -> Result<DeploymentFile> {
    let mut file = original.clone();
    if let Some(workers) = args.workers {
        file.set(&["workers"], i64::from(workers));
    }
    let deployment = without_addresses(&file, original, protocol)?;
    let old = addresses::present(original, &deployment);
    let mut change = Change { protocol, deployment, hosts, old, new: Vec::new() };
    change.check(original, args.running).or_usage()?;
    let keeps_workers = file.number(&["workers"]) == original.number(&["workers"]);
    change.choose(&mut file, args, keeps_workers)?;
    if args.running && file.to_string() != original.to_string() {
        // An earlier change may be incomplete, so start from the members that run.
        let mut groups = running::Groups::new(protocol, &file)?;
        groups.earlier.extend(change.old.clone());
        change.old = groups.members()?;
        change.choose(&mut file, args, keeps_workers)?;
    }
    let is_protected = change.deployment.tls.is_some() || change.deployment.insecure;
    let needs_tls = !is_protected && !change.hosts.iter().all(Host::is_loopback);
    if needs_tls {
        file.set(&["tls"], "tls");
    }

    if args.format == Format::Text {
        report::summary(&change);
    }
    let path = original.path().display();
    if file.to_string() == original.to_string() {
        report::event(args.format, "unchanged", &format!("{path} is unchanged"));
        return Ok(file);
    }
    let copy = (!change.old.is_empty()).then(|| path_of_copy(file.path()));
    if args.dry_run {
        println!("dry run: nothing was written");
    } else {
        if let Some(copy) = &copy {
            keep_copy(original, copy).with_context(|| format!("{} cannot be written", copy.display()))?;
            report::event(args.format, "kept", &format!("kept the old file as {}", copy.display()));
        }
        file.write().with_context(|| format!("{path} cannot be written"))?;
        report::event(args.format, "written", &format!("written: {path}"));
    }
    if needs_tls {
        println!(
            "other machines can reach these hosts, so the file gets `tls = \"tls\"`: run `anabranch certify {path}`"
        );
    }
    if !args.running {
        report::steps(&change, original, copy.as_deref());
    }
    Ok(file)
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
    if let Some(port) = file.listen_port("monitor") {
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
    /// Refuses hosts that cannot take the nodes.
    fn check(&self, original: &DeploymentFile, is_running: bool) -> Result<()> {
        let help = "help: make that change without `--running`, while the deployment is stopped";
        for role in &self.deployment.roles {
            let (name, count) = (&role.name, role.replicas as usize);
            ensure!(count <= self.hosts.len(), "the replicas of `{name}` need {count} different hosts");
            let is_resized = is_running && addresses::is_resized(original, role);
            ensure!(!is_resized, "`{name}` has addresses for another number of nodes\n  {help}");
        }
        for (&node, (host, _)) in self.old.iter().filter(|(node, _)| is_running && node.slot().is_none()) {
            let (name, stays) = (self.deployment.node_name(node), self.hosts.iter().any(|it| it.is(host)));
            ensure!(stays, "{name} has no replicas, so it cannot leave {}\n  {help}", host.0);
        }
        Ok(())
    }

    /// Chooses and sets all addresses. Unless `keeps_workers`, nodes that stay on their hosts get new ports too.
    fn choose(&mut self, file: &mut DeploymentFile, args: &args::Place, keeps_workers: bool) -> Result<()> {
        let (servers, first) = (file.server_ports(self.deployment.nodes().len()), args.port);
        let log = self.deployment.storage.as_ref().and_then(|path| DeploymentFile::read(path).ok());
        let log = log.as_ref().map(DeploymentFile::all_ports).unwrap_or_default();
        let lowest = self.old.values().map(|(_, port)| *port).min();
        let usable = (first.or(lowest.filter(|port| *port != 0)).unwrap_or(FIRST_PORT)..=u16::MAX)
            .filter(|port| !servers.contains(port) && !log.contains(port));
        let keeps_ports = keeps_workers && (first.is_none() || lowest == usable.clone().next());

        // Each port belongs to a slot of its host: a worker, or a node if there are no workers.
        let has_workers = self.deployment.workers.is_some();
        let present = BTreeMap::from_iter(self.old.iter().filter_map(|(&node, (host, port))| {
            let is_kept = args.running || (keeps_ports && *port != 0 && !servers.contains(port));
            Some((node, (self.hosts.iter().position(|new| new.is(host))?, is_kept.then_some(*port))))
        }));
        let kept = BTreeSet::from_iter(present.values().filter_map(|&(host, port)| Some((host, port?))));
        let kept = Vec::from_iter(kept);
        let rank = |host: usize, port: u16| kept.partition_point(|&other| other < (host, port));
        let at = |&(host, port): &(usize, Option<u16>)| Place {
            host,
            worker: port.map_or(usize::MAX, |port| rank(host, port) - rank(host, 0)),
        };
        let previous = BTreeMap::from_iter(self.old.keys().map(|&node| (node, present.get(&node).map(at))));
        let (deployment, hosts) = (&mut self.deployment, self.hosts.len());
        let mut places = placement::rearrange(self.protocol, deployment, hosts, &previous, args.running);
        let nodes = self.deployment.nodes();
        // A running process starts no further workers, and nothing moves between its workers.
        for (node, place) in nodes.iter().zip(&mut places).filter(|_| args.running) {
            let workers = rank(place.host + 1, 0) - rank(place.host, 0);
            let old = present.get(node).map(at).filter(|old| old.host == place.host);
            place.worker =
                old.map_or(place.worker.checked_rem(workers).unwrap_or(place.worker), |it| it.worker);
        }
        let slot = |node: usize| (places[node].host, if has_workers { places[node].worker } else { node });

        let (mut ports, mut taken) = (BTreeMap::new(), BTreeSet::new());
        for (node, place) in places.iter().enumerate() {
            if let Some((host, Some(port))) = present.get(&nodes[node]).copied()
                && host == place.host
                && (!has_workers || at(&(host, Some(port))) == *place)
                && taken.insert((host, port))
            {
                ports.insert(slot(node), port);
            }
        }
        // A replica that leaves has its port until others have joined.
        for &(host, port) in kept.iter().filter(|_| self.deployment.has_replicas()) {
            taken.insert((host, port));
            ports.extend(has_workers.then_some(((host, at(&(host, Some(port))).worker), port)));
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
        self.new = (0..places.len()).map(|node| (places[node].host, ports[&slot(node)])).collect();
        let mut written = self.new.iter().map(|(host, port)| format!("{}:{port}", self.hosts[*host].0));
        for role in &self.deployment.roles {
            addresses::write(file, role, &Vec::from_iter(written.by_ref().take(role.size())));
        }
        Ok(())
    }
}

/// A new name for the old file. An earlier copy is never replaced, since it may be the one that the nodes run with.
fn path_of_copy(path: &Path) -> PathBuf {
    copies(path).find(|path| path.symlink_metadata().is_err()).expect("a directory has fewer files")
}

fn copies(path: &Path) -> impl Iterator<Item = PathBuf> {
    (1..=u32::MAX).map(move |number| path.with_extension(format!("old-{number}.toml")))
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
