//! Warnings about valid deployments that tolerate fewer failures, or apply fewer settings, than the operator may expect.

use crate::args::Target;
use crate::operating::platform::{Instance, instances};
use anabranch::core::node::{Protocol, fate_groups};
use anabranch::deploy::{Deployment, Durability, Installation, NodeProcess, Resources};
use anabranch::replace::{has_disk, replaced_together};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The warnings for a deployment, each with its remedy.
pub(super) fn of(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    installation: &Installation,
    target: Option<Target>,
) -> Vec<String> {
    let mut present = instances(protocol, deployment);
    present.retain(|instance| !deployment.is_spare(instance.nodes[0]));
    let mut warnings = Vec::new();
    warnings.extend(without_durability(protocol, deployment));
    // Containers get other addresses.
    if !matches!(target, Some(Target::Compose | Target::Kubernetes)) {
        warnings.extend(deployment.unresolved_hosts().iter().map(|host| {
            format!(
                "the name `{host}` does not resolve, so its nodes are unreachable until it does\n  \
                 help: check `addresses` and the name service"
            )
        }));
    }
    warnings.extend(too_many_workers(protocol, deployment));
    warnings.extend(replicas_on_one_host(deployment, target));
    let mut limits = installation.role_resources.values().chain([&installation.resources]);
    if matches!(target, None | Some(Target::Ssh)) && limits.any(|limits| *limits != Resources::default()) {
        warnings.push(
            "the limits under `resources` are not applied\n  help: use `--target systemd`, `compose` or `kubernetes`".into(),
        );
    }
    for role in present.chunk_by(|one, other| one.role == other.role) {
        warnings.extend(unreplicated_group(protocol, deployment, role));
        warnings.extend(shared_hosts(protocol, deployment, role, target));
    }
    warnings
}

/// A warning if the protocol has durable state, which the deployment does not store.
pub(crate) fn without_durability(protocol: &dyn Protocol, deployment: &Deployment) -> Option<String> {
    let first = protocol.logged.first().filter(|_| deployment.durability == Durability::Off)?;
    Some(format!(
        "`durability` is off, so `{}` and all other durable state is lost when a node exits\n  \
         help: remove `durability = \"off\"` from the deployment file",
        first.name
    ))
}

fn too_many_workers(protocol: &dyn Protocol, deployment: &Deployment) -> Vec<String> {
    let Some(most) = deployment.workers.as_ref().map(|workers| workers.per_host as usize) else {
        return Vec::new();
    };
    let warning = |host: NodeProcess| {
        format!(
            "{} has {} ports in `addresses`, and so as many workers, although `workers` is {most}\n  \
             help: run `anabranch place` with the hosts, or raise `workers`",
            host.name,
            host.workers.len()
        )
    };
    deployment.processes(protocol).into_iter().filter(|host| host.workers.len() > most).map(warning).collect()
}

fn unreplicated_group(protocol: &dyn Protocol, deployment: &Deployment, role: &[Instance]) -> Option<String> {
    let (layout, first) = (deployment.layout(), &role[0]);
    let group = fate_groups(protocol.role_infos, &layout)
        .into_iter()
        .find(|group| first.nodes.contains(&group[0]))?;
    let is_durable = group
        .iter()
        .filter(|&&node| deployment.replicas_of(node) == [node])
        .filter_map(|&node| layout.position(node))
        .any(|position| has_disk(protocol, deployment, position).is_ok());
    // Several instances may also be shards, which cannot restore each other.
    let recovers = |part: u16| protocol.whole(part) == first.role && protocol.role(part).reads_replaced;
    let is_replicated =
        role.len() > 1 && (protocol.role(first.role).votes || (0..protocol.roles.len() as u16).any(recovers));
    let loss = match replaced_together(protocol, deployment, group[0]).len() {
        1 => "the state of its partition",
        _ => "the state of all of them",
    };
    (is_durable && !is_replicated).then(|| {
        format!(
            "{} nodes of {} share fate and have no replica: one lost disk discards {loss}\n  \
             help: give their roles `replicas = 3`, or keep their data in the replicated log, with \
             `storage = \"log://FILE\"`",
            group.len(),
            first.name
        )
    })
}

fn replicas_on_one_host(deployment: &Deployment, target: Option<Target>) -> Option<String> {
    // Containers get other addresses.
    if matches!(target, Some(Target::Compose | Target::Kubernetes)) {
        return None;
    }
    let mut seen = BTreeMap::new();
    let mut remote = deployment.located().into_iter().filter(|(_, at)| !at.ip().is_loopback());
    remote.find_map(|(replica, at)| {
        let other = seen.insert((replica.logical(), at.ip()), replica)?;
        Some(format!(
            "{} and {} are on one host, at {}: if that host fails, their group loses several replicas at once\n  \
             help: run `anabranch place` with a host for each replica",
            deployment.node_name(other),
            deployment.node_name(replica),
            deployment.written_address(at)
        ))
    })
}

fn shared_hosts(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    role: &[Instance],
    target: Option<Target>,
) -> Vec<String> {
    let Some(addresses) = deployment.addresses().filter(|_| protocol.role(role[0].role).votes) else {
        return Vec::new();
    };
    let names_hosts = match target {
        Some(Target::Kubernetes) => deployment.workers.is_some(),
        Some(target) => matches!(target, Target::Ssh | Target::Systemd),
        None => {
            addresses.iter().any(|address| address.ip() != addresses[0].ip() || !address.ip().is_loopback())
        }
    };
    let mut hosts: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
    let located = deployment.located();
    for instance in role.iter().filter(|_| names_hosts) {
        // A node with replicas outlives any one host.
        for address in
            instance.nodes.iter().filter(|node| node.slot().is_none()).filter_map(|node| located.get(node))
        {
            hosts.entry(address.ip()).or_default().insert(&instance.name);
        }
    }
    hosts.retain(|_, instances| instances.len() > 1);
    let warning = |(ip, instances): (IpAddr, _)| {
        // The hosts of `place` may be labels, which do not resolve.
        let (host, help) =
            match addresses.iter().find(|address| address.ip() == ip && deployment.workers.is_some()) {
                Some(&address) => (
                    deployment.written_address(address).rsplit_once(':').unwrap_or_default().0.to_string(),
                    format!("run `anabranch place` with at least {} hosts", role.len()),
                ),
                None => (ip.to_string(), "give each instance hosts of its own in `addresses`".to_string()),
            };
        format!(
            "{host} holds nodes of {}: if that host fails, their role loses several votes at once\n  \
             help: {help}",
            Vec::from_iter::<BTreeSet<&str>>(instances).join(" and ")
        )
    };
    hosts.into_iter().map(warning).collect()
}
