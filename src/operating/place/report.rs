//! What `place` prints: the hosts' shares, and how a deployment that has run gets to its new addresses.

use super::{Change, addresses};
use crate::args::Format;
use crate::table::{columns, row};
use anabranch::core::node::{NodeIndex, NodePosition};
use anabranch::core::replica::SLOTS;
use anabranch::deploy::DeploymentFile;
use anabranch::replace::has_disk;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// All nodes and replicas, each with its index in [`Change::new`].
fn positions(change: &Change<'_>) -> Vec<(usize, NodeIndex, NodePosition)> {
    let nodes = change.deployment.nodes().into_iter().enumerate();
    nodes.filter_map(|(at, node)| Some((at, node, change.deployment.position(node)?))).collect()
}

/// Prints a line of progress.
pub(super) fn event(format: Format, event: &str, message: &str) {
    let json = serde_json::json!({ "event": event, "message": message }).to_string();
    println!("{}", if format == Format::Json { json.as_str() } else { message });
}

/// Prints a line for each host, and warns of each role whose instances share hosts.
pub(super) fn summary(change: &Change<'_>) {
    let Change { protocol, deployment, hosts, new, .. } = change;
    let mut shares = vec![(0usize, 0u64, BTreeSet::new()); hosts.len()];
    let (mut instances, mut shared) = (BTreeMap::new(), BTreeMap::<u16, BTreeSet<&str>>::new());
    for (node, _, position) in positions(change) {
        let ((host, port), role) = (new[node], &deployment.roles[usize::from(position.role)]);
        let (nodes, weight, ports) = &mut shares[host];
        *nodes += 1;
        *weight += u64::from(deployment.workers.as_ref().map_or(1, |workers| workers.weight(&role.name)));
        ports.insert(port);
        let (whole, shard) =
            (protocol.whole(position.role), protocol.is_sharded.then_some(position.partition));
        if role.replicas == 1
            && position.instance < role.instances - role.spare
            && *instances.entry((whole, shard, host)).or_insert(position.instance) != position.instance
        {
            shared.entry(whole).or_default().insert(&hosts[host].0);
        }
    }
    let total: u64 = shares.iter().map(|(_, weight, _)| weight).sum();
    let threads = if deployment.workers.is_some() { "workers" } else { "processes" };
    let mut rows = vec![row(["host", "nodes", threads, "load", "ports"])];
    for (host, (nodes, weight, ports)) in hosts.iter().zip(shares) {
        let ports = Vec::from_iter(ports);
        let ranges = ports.chunk_by(|one, next| one + 1 == *next).map(|range| match range {
            [first, .., last] => format!("{first}-{last}"),
            _ => range[0].to_string(),
        });
        let (ranges, load) =
            (Vec::from_iter(ranges).join(","), format!("{}%", (100 * weight + total / 2) / total));
        rows.push(vec![host.0.clone(), nodes.to_string(), ports.len().to_string(), load, ranges]);
    }
    print!("{}", columns(&rows));
    for role in deployment.roles.iter().filter(|_| deployment.has_replicas()) {
        let fate = ["fail with their hosts", "survive the loss of any host", "survive the loss of two hosts"];
        println!("the nodes of `{}` {}", role.name, fate[role.replicas as usize / 2]);
    }
    for (role, hosts) in shared {
        let role = &deployment.roles[usize::from(role)];
        eprintln!(
            "warning: instances of `{}` share {}, so they fail together\n  help: name {} hosts to separate them",
            role.name,
            Vec::from_iter(hosts).join(", "),
            role.instances - role.spare
        );
    }
}

/// Prints the steps for a deployment that may have run. `copy` is the old file, if that had addresses.
pub(super) fn steps(change: &Change<'_>, original: &DeploymentFile, copy: Option<&Path>) {
    let Change { protocol, deployment, hosts, old, new } = change;
    let (mut moves, mut resized) = (BTreeMap::<_, Vec<String>>::new(), BTreeSet::new());
    let stale = Vec::from_iter(deployment.roles.iter().map(|role| addresses::is_resized(original, role)));
    let (path, mut regroups, mut changes_ports) = (original.path().display(), false, false);
    // Without addresses, the nodes ran on this machine.
    let ran_here = |node: NodeIndex| deployment.node_dir(node).is_dir();
    for (at, node, position) in positions(change) {
        changes_ports |= old.get(&node).is_some_and(|(_, port)| *port != new[at].1);
        if node.slot().is_none() && has_disk(*protocol, deployment, position).is_err() {
            continue;
        }
        let (role, to) = (&deployment.roles[usize::from(position.role)], &hosts[new[at].0]);
        if stale[usize::from(position.role)] {
            resized.insert(&role.name);
            continue;
        }
        let members = (0..SLOTS).filter(|&slot| old.contains_key(&node.replica(slot))).count();
        if members > 0 {
            regroups |= members != role.replicas as usize || old.get(&node).is_none_or(|it| !it.0.is(to));
            continue;
        }
        let from = match old.get(&node) {
            Some((from, _)) if from.is(to) => continue,
            Some((from, _)) if !from.is_loopback() || to.is_loopback() => from.0.as_str(),
            _ if to.is_loopback() || (!old.contains_key(&node) && !ran_here(node)) => continue,
            _ => "this machine",
        };
        let name = deployment.node_name(node) + if node.slot().is_some() { "*" } else { "" };
        moves.entry((from, &to.0)).or_default().push(name);
    }
    for role in &resized {
        println!(
            "`{role}` had addresses for another number of nodes: if it has data, run `anabranch rescale`"
        );
    }
    if regroups {
        println!(
            "replicas join or leave their groups: if the deployment has run, do not run `init`, but `anabranch place \
             {path} --running` while a majority of each group's present replicas runs"
        );
    }
    // A rescale moves the data of all roles.
    let is_rescaled = !resized.is_empty() && deployment.has_replicas();
    if is_rescaled || moves.is_empty() && (copy.is_none() || (regroups && !changes_ports)) {
        return;
    }
    println!("if the deployment has run:");
    match copy {
        Some(copy) => println!(
            "  1. Stop all nodes gracefully, as by `anabranch deploy {} --target ssh --stop`.",
            copy.display()
        ),
        None => println!("  1. Stop all nodes gracefully."),
    }
    if moves.is_empty() {
        println!("  2. Leave all data directories where they are.");
    } else {
        println!(
            "  2. Move these directories of `data_dir`, each with its file NODE.directory if it has one:"
        );
        for ((from, to), nodes) in moves {
            println!("       from {from} to {to}: {}", nodes.join(" "));
        }
        if hosts.iter().all(|host| host.is_loopback()) {
            println!("     Hosts on loopback that share one `data_dir` need no move.");
        }
        if deployment.workers.is_some() {
            println!("     After a crash, also copy the contents of `journals`.");
        }
        println!("     If a node returns to a host on which it has run, delete `origin` in its directory.");
    }
    println!("  3. Start the nodes, as by `anabranch deploy {path} --target ssh`. Do not run `init`.");
    println!("  4. Give clients the new addresses.");
    println!(
        "an address from `member add` or `member move` overrides the file: if such a node has a new address, announce it \
         with `anabranch member move {path} NODE HOST:PORT` once the other nodes run"
    );
}
