//! `anabranch deploy --target ssh`: runs the nodes on the hosts in `addresses`, using the ordinary `ssh` command.
//!
//! Serving instances are restarted one at a time, with all their parts, each once the previous one is ready again. The
//! same command therefore performs a rolling update to a new program or deployment file. It stops at the first instance
//! that fails to become ready. With `workers`, hosts take the place of instances. Otherwise, each replica restarts alone.

mod moved;
mod remote;
mod rescale;

pub(super) use rescale::rescale;

use super::bundle::{self, Bundle};
use super::{Batch, Site, update};
use crate::exit::{Result, describe, usage};
use anabranch::control::Control;
use anabranch::core::node::NodeIndex;
use anabranch::core::replica::Slots;
use anabranch::metrics::NodeStats;
use anyhow::{anyhow, bail};
use remote::Remote;
use std::time::{Duration, Instant};

/// How long nodes may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts the nodes on their hosts, or stops them.
pub(super) fn run(site: &Site<'_>) -> Result<()> {
    let mut hosts: Vec<Remote<'_>> = site.hosts()?.into_iter().map(|host| Remote::new(site, host)).collect();
    let (chosen, is_all) = (chosen(site)?, site.args.nodes.is_empty());
    hosts.retain(|remote| is_all || chosen.iter().any(|batch| !remote.host.nodes_of(batch).is_empty()));
    if site.args.stop {
        return stop(site, &hosts, (!is_all).then_some(&chosen));
    }
    let bundle = Bundle::for_hosts(site, "data")?;
    write_for_clients(site, &bundle)?;
    let mut unreachable = Vec::new();
    hosts.retain(|host| host.reach().map_err(|error| unreachable.push(describe(&error))).is_ok());
    // Nothing is stopped before every host has the new files, and the new program has accepted its data.
    hosts.iter_mut().try_for_each(Remote::lock)?;
    hosts.iter_mut().try_for_each(|host| host.upload(&bundle, "rm -rf previous"))?;
    moved::check(site, &hosts)?;
    hosts.iter().try_for_each(Remote::check_data)?;
    let is_compatible = hosts.iter().all(|host| runs_compatible_version(site, host));
    let is_new = hosts.iter().all(|host| !host.is_used);
    if !unreachable.is_empty() {
        return Err(start_stopped(
            if is_compatible && !is_new { &hosts } else { &[] },
            &chosen,
            &unreachable,
        ));
    }
    if !is_compatible && !is_all {
        let help = "name no nodes, which restarts all of them, or use the running version";
        return Err(usage(format!("the running version is not compatible with this one\n  help: {help}")));
    }
    if !is_compatible {
        println!("the running version is not compatible with this one: stopping all nodes first");
        stop(site, &hosts, None)?;
    }
    if is_new && is_all {
        hosts.iter().try_for_each(Remote::init)?;
    }
    // Restart the instances that are down first: that costs no availability, and the others may be waiting for them.
    let ready = Vec::from_iter(
        chosen.iter().flat_map(|one| one.nodes.iter().copied()).filter(|&node| is_ready(site, node)),
    );
    let is_whole = |nodes: &[NodeIndex]| nodes.iter().all(|node| ready.contains(node));
    // A host serves as long as one of its nodes does.
    let serves = |one: &&Batch| match site.has_workers() {
        true => one.nodes.iter().any(|node| ready.contains(node)),
        false => is_whole(&one.nodes),
    };
    let (mut up, down): (Vec<&Batch>, Vec<&Batch>) = chosen.iter().copied().partition(serves);
    up.sort_by_key(|one| {
        one.nodes.iter().all(|node| ready.contains(node) || site.deployment.is_spare(*node))
    });
    // A spare node is not ready until it has joined.
    let has_joined =
        |node: &NodeIndex| site.instances.iter().any(|one| one.nodes.contains(node) && is_whole(&one.nodes));
    let is_awaited = |node: &NodeIndex| !site.deployment.is_spare(*node) || has_joined(node);
    for step in [&down[..]].into_iter().chain(up.chunks(1)) {
        let mut serving = step.iter().copied().filter(serves).flat_map(|one| &one.nodes);
        serving.try_for_each(|&node| check_group(site, node))?;
        let stopped: Vec<_> = hosts.iter_mut().map(|host| host.stop(step)).collect::<Result<_>>()?;
        let started = Instant::now();
        for (host, batches) in hosts.iter().zip(&stopped) {
            host.start(batches)?;
        }
        for (remote, batches) in hosts.iter().zip(&stopped) {
            let mut nodes: Vec<NodeIndex> =
                batches.iter().flat_map(|one| remote.host.nodes_of(one)).filter(is_awaited).collect();
            wait(site, remote, &nodes, started)?;
            for node in nodes.extract_if(.., |node| !is_member(site, *node)) {
                let (host, name) = (&remote.host.name, site.deployment.node_name(node));
                println!("{host}: {name} is not a voting member; `anabranch place --running` adds it");
            }
            if !nodes.is_empty() {
                println!("{}: {} ready", remote.host.name, site.node_names(&nodes).join(", "));
            }
        }
    }
    hosts.iter().filter(|_| is_all).try_for_each(restart_gateway)
}

/// The batches that the command line names, directly or by an instance or node in them. All of them by default.
fn chosen<'a>(site: &'a Site<'a>) -> Result<Vec<&'a Batch>> {
    let mut nodes = Vec::new();
    for name in &site.args.nodes {
        let batch = site.batches.iter().find(|one| one.name == *name).map(|one| &one.nodes);
        match site.instances.iter().find(|one| one.name == *name).map(|one| &one.nodes).or(batch) {
            Some(named) => nodes.extend(named),
            None => nodes.extend(crate::deployment::nodes(site.deployment, Some(name))?),
        }
    }
    let is_named = |node: &NodeIndex| nodes.contains(node) || nodes.contains(&node.logical());
    let is_chosen = |one: &&Batch| nodes.is_empty() || one.nodes.iter().any(is_named);
    Ok(site.batches.iter().filter(is_chosen).collect())
}

/// Starts what is not running on `hosts`, because other hosts are `unreachable`: a restart could then cost a majority.
/// Returns the error that says so.
fn start_stopped(hosts: &[Remote<'_>], chosen: &[&Batch], unreachable: &[String]) -> anyhow::Error {
    let mut problems = unreachable.to_vec();
    for remote in hosts {
        let here = Vec::from_iter(chosen.iter().copied().filter(|one| !remote.host.nodes_of(one).is_empty()));
        let gateway = || if remote.had_gateway { Ok(()) } else { restart_gateway(remote) };
        problems.extend(remote.start(&here).and_then(|()| gateway()).err().map(|error| describe(&error)));
    }
    let started =
        if hosts.is_empty() { "" } else { "; those that were stopped on the other hosts were started" };
    anyhow!(
        "not all hosts can be reached, so no running node was updated{started}\n  {}\n  \
         help: run this command again once they are back, or `member move` their nodes",
        problems.join("\n  ")
    )
}

/// Stops a host's gateway, and starts the new one if it belongs there.
fn restart_gateway(remote: &Remote<'_>) -> Result<()> {
    if remote.had_gateway || remote.host.has_gateway {
        remote.restart_gateway()?;
    }
    if let Some(gateway) = remote.site.installation.gateway.as_ref().filter(|_| remote.host.has_gateway) {
        eprintln!("{}: the gateway listens at {}", remote.host.name, gateway.listen);
    }
    Ok(())
}

/// Stops some batches, or everything, on all hosts that can be reached.
fn stop(site: &Site<'_>, hosts: &[Remote<'_>], only: Option<&Vec<&Batch>>) -> Result<()> {
    let mut problems = Vec::new();
    for remote in hosts {
        let (stopped, nodes) = match only {
            None => (remote.stop_all(), remote.host.nodes.clone()),
            Some(some) => {
                (remote.stop_some(some), some.iter().flat_map(|one| remote.host.nodes_of(one)).collect())
            }
        };
        match stopped {
            Ok(()) => println!("{}: {} stopped", remote.host.name, site.node_names(&nodes).join(", ")),
            Err(error) => problems.push(describe(&error)),
        }
    }
    match problems.is_empty() {
        true => Ok(()),
        false => Err(anyhow!("nodes may still run on these hosts:\n  {}", problems.join("\n  "))),
    }
}

/// Writes the bundle to `--out`, or else only the file for clients, beside the deployment file.
fn write_for_clients(site: &Site<'_>, bundle: &Bundle) -> Result<()> {
    if site.args.out.is_some() {
        return bundle.write(site);
    }
    let (mut file, path) =
        (bundle::for_clients(site.source.clone()), site.args.deployment.with_extension("client.toml"));
    file.set(&["name"], &site.deployment.name);
    if let (Some(secret), None) = (site.deployment.secret_file(), file.string(&["secret"])) {
        file.set(&["secret"], &*secret.file_name().unwrap_or_default().to_string_lossy());
    }
    match bundle::replace(&path, bundle::client_text(&file).as_bytes(), 0o644) {
        Ok(()) => eprintln!("written: {}", path.display()),
        Err(error) => eprintln!("warning: {}\n  help: choose a directory with `--out`", describe(&error)),
    }
    Ok(())
}

fn runs_compatible_version(site: &Site<'_>, remote: &Remote<'_>) -> bool {
    let own = update::stamp(site);
    remote.stamps.iter().all(|stamp| update::are_compatible(&own, stamp))
}

fn stats(site: &Site<'_>, node: NodeIndex) -> Option<NodeStats> {
    Control::connect(site.protocol, site.deployment, node).and_then(|mut control| control.stats()).ok()
}

fn is_ready(site: &Site<'_>, node: NodeIndex) -> bool {
    stats(site, node).is_some_and(|stats| stats.ready)
}

/// The voting members of a replica's group, if one of its replicas is ready.
fn voters(site: &Site<'_>, replica: NodeIndex) -> Option<Slots> {
    replica.slot()?;
    let status = |other| stats(site, other).filter(|stats| stats.ready)?.replica;
    let mut all = site.deployment.replicas_of(replica).into_iter().filter_map(status);
    all.find(|status| status.is_healthy).map(|status| status.voting)
}

/// False for a replica that waits to be added to its group, or has been removed. It does not become ready.
fn is_member(site: &Site<'_>, node: NodeIndex) -> bool {
    voters(site, node).zip(node.slot()).is_none_or(|(voters, slot)| voters.contains(slot))
}

/// Fails if `node` is a replica, and another voting member of its group is down or is not in the deployment file.
fn check_group(site: &Site<'_>, node: NodeIndex) -> Result<()> {
    let mut group = voters(site, node).unwrap_or_default().iter().map(|slot| node.replica(slot));
    let Some(other) = group.find(|&other| other != node && !is_ready(site, other)) else { return Ok(()) };
    let [node, other] = [node, other].map(|replica| site.deployment.node_name(replica));
    bail!(
        "{node} was not restarted, because {other} votes in its group and is not ready\n  \
         help: repair {other}, or if it is no longer in `addresses`, run `anabranch place --running`. Then deploy again"
    )
}

fn wait(site: &Site<'_>, remote: &Remote<'_>, nodes: &[NodeIndex], started: Instant) -> Result<()> {
    // An older process at the node's address belongs to another installation.
    let is_ours =
        |stats: NodeStats| stats.ready && u128::from(stats.uptime_ms) <= started.elapsed().as_millis();
    let until = Instant::now() + READY_TIMEOUT;
    let is_late = |node: &NodeIndex| !stats(site, *node).is_some_and(is_ours) && is_member(site, *node);
    while let Some(node) = nodes.iter().copied().find(is_late) {
        if Instant::now() > until {
            bail!(
                "{} on {} is not ready after {} s, so no further {} was restarted\n  \
                 help: if you have changed an address, run `member move` first, or stop all nodes with `--stop`. \
                 The log output is in `{}/log` on that host\n{}",
                site.deployment.node_name(node),
                remote.host.name,
                READY_TIMEOUT.as_secs(),
                if site.has_workers() { "host" } else { "instance" },
                remote.directory,
                remote.log_tail().unwrap_or_default().trim_end()
            );
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(())
}
