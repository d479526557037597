//! `anabranch init`: allows the first start of a deployment's nodes on this machine.

use crate::Protocols;
use crate::args::Init;
use crate::deployment::{load, node_or_replica};
use crate::exit::{Exit, Result, usage};
use anabranch::Refusal;
use anabranch::client::ConnectError;
use anabranch::control::{Control, QueryError};
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::Deployment;
use anabranch::members::ask_all;
use anyhow::bail;
use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::time::Duration;

/// Runs the subcommand.
pub fn run(args: &Init, protocols: &Protocols) -> Result {
    let (protocol, deployment) = load(&args.deployment, protocols)?;
    let chosen = chosen_nodes(protocol, &deployment, &args.nodes)?;
    let new = Vec::from_iter(
        anabranch::founders(protocol, &deployment).into_iter().filter(|node| chosen.contains(node)),
    );
    let names = Vec::from_iter(new.iter().map(|node| deployment.node_name(*node)));
    let here = new.iter().find(|node| anabranch::has_run(&deployment, **node));
    let here = here.map(|node| {
        format!("{} has already run in {}", deployment.node_name(*node), deployment.data_dir.display())
    });
    if let Some(why) = here.or_else(|| evidence_of_earlier_run(protocol, &deployment, &new)) {
        let replicas = deployment.has_replicas().then_some(
            "\n  help: a replica joins a group that has run by `anabranch place --running`, or by `anabranch replace` \
             if it is a member already",
        );
        bail!(
            "{why}; nothing was changed\n  \
             help: `init` is only for a first start. For a node that has lost its data, run `anabranch replace`; for \
             more shards or partitions, `anabranch rescale`; for a new role, name only its nodes{}",
            replicas.unwrap_or_default()
        );
    }
    anabranch::found(protocol, &deployment, &new)?;
    match names.is_empty() {
        true => println!("no node of this machine needs `init`"),
        false if deployment.workers.is_some() => {
            println!("{} may start with empty state", anabranch::core::count(names.len(), "node"));
        }
        false => println!("{} may start with empty state", names.join(", ")),
    }
    Ok(Exit::Ok)
}

/// The nodes that `names` mean, or else those with an address of this machine.
pub(super) fn chosen_nodes(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    names: &[String],
) -> Result<BTreeSet<NodeIndex>> {
    let processes = deployment.processes(protocol);
    let nodes_of = |name: &String| match processes.iter().find(|process| process.name == *name) {
        Some(process) => Ok(process.nodes()),
        None => node_or_replica(deployment, name).map(|node| vec![node]),
    };
    if !names.is_empty() {
        return Ok(BTreeSet::from_iter(names.iter().map(nodes_of).collect::<Result<Vec<_>>>()?.concat()));
    }
    let located = deployment.located();
    let is_here = |node: &NodeIndex| located.get(node).is_none_or(|at| UdpSocket::bind((at.ip(), 0)).is_ok());
    if !deployment.present_nodes().iter().any(is_here) {
        return Err(usage(
            "no node has an address of this machine\n  help: name the nodes that will run here",
        ));
    }
    Ok(deployment.nodes().into_iter().filter(is_here).collect())
}

/// What a running node knows against these nodes, or the groups of these replicas, being new.
fn evidence_of_earlier_run(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    new: &[NodeIndex],
) -> Option<String> {
    let peers = if new.is_empty() { Vec::new() } else { deployment.present_nodes() };
    let new = BTreeSet::from_iter(new.iter().map(|node| deployment.node_name(node.logical())));
    let ask = |peer: NodeIndex| {
        let mut control = Control::connect_within(protocol, deployment, peer, Duration::from_secs(1))?;
        let mut met = control.met()?;
        if peer.slot().is_some() && control.stats()?.replica.is_some_and(|status| status.epoch > 0) {
            met.push(deployment.node_name(peer.logical()));
        }
        Ok(met)
    };
    ask_all(deployment, &peers, ask).into_iter().find_map(|(peer, met)| {
        let name = deployment.node_name(peer);
        match met {
            Ok(met) => met
                .iter()
                .find(|node| new.contains(*node))
                .map(|node| format!("{name} has seen {node} run before")),
            Err(QueryError::Connect(ConnectError::Refused { refusal: Refusal::Layout, .. })) => {
                Some(format!("the node at the address of {name} runs with other numbers of nodes"))
            }
            Err(_) => None,
        }
    })
}
