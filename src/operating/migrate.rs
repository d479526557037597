//! `anabranch migrate`: converts data directories from storage format 2 to the current format.
//!
//! The command locks, reads, converts and validates the data of all selected nodes before it changes any file.
//! [`format2`] then replaces the files of one node after the other, in a way that survives a crash.

mod convert;
#[cfg(feature = "protocols")]
mod library;
mod relation;

use crate::Protocols;
use crate::args::Migrate;
use crate::deployment::{load, nodes};
use crate::exit::{Exit, Result, print_line, usage, with_help};
use anabranch::core::count;
use anabranch::core::disk::Disk;
use anabranch::core::node::Purpose;
use anabranch::core::node::{NodePosition, Protocol, Setup};
use anabranch::core::wal::format2::{self, BACKUP_SUFFIX, Contents, Found, Owner};
use anabranch::core::wal::{Catalog, Identity};
use anabranch::deploy::Deployment;
use anabranch::wal::FsDisk;
use anyhow::{Context, anyhow, bail};
use relation::{Kind, Relation};
use std::fmt::Display;

/// Runs the subcommand.
pub fn run(args: &Migrate, protocols: &Protocols) -> Result {
    let (protocol, deployment) = load(&args.deployment, protocols)?;
    let mut locked = Vec::new();
    for position in selected_positions(args, &deployment)? {
        locked.push((position, lock(&deployment, position)?));
    }

    let mut prepared = Vec::new();
    for (position, mut disk) in locked {
        let found = format2::read(&mut disk).with_context(|| deployment.node_name(position))?;
        let converted = match found {
            Found::Empty => return Err(no_data(&deployment, position)),
            Found::Current => None,
            Found::Format2(owner, old) => Some(prepare(args, protocol, &deployment, position, &owner, &old)?),
        };
        prepared.push((position, disk, converted));
    }

    for (position, disk, converted) in &mut prepared {
        let node = deployment.node_name(*position);
        let Some(contents) = converted else {
            // An interrupted run may have left its last rename unsynced.
            disk.sync_dir().with_context(|| deployment.node_name(*position))?;
            print_line(&format!("{node}: already has the current format"));
            continue;
        };
        let identity = Identity {
            deployment: deployment.name.clone(),
            protocol: protocol.name.to_string(),
            node: node.clone(),
            catalog: Catalog::of(protocol, position.role).encode(),
        };
        format2::install(disk, &identity, contents).with_context(|| node.clone()).map_err(|error| {
            with_help(error, "fix the cause and run this command again; the format 2 files are intact")
        })?;
        let snapshot = if contents.snapshot.is_some() { "a snapshot and " } else { "" };
        let records = count(contents.records.len(), "WAL record");
        let backup = deployment.node_dir(*position).join(format!("*{BACKUP_SUFFIX}"));
        print_line(&format!("{node}: migrated {snapshot}{records}; backup: {}", backup.display()));
    }
    Ok(Exit::Ok)
}

fn failure(deployment: &Deployment, position: NodePosition, message: impl Display) -> anyhow::Error {
    anyhow!("{}: {message}", deployment.node_name(position))
}

fn no_data(deployment: &Deployment, position: NodePosition) -> anyhow::Error {
    let help = "use the deployment file that wrote the data, with the same instances and partitions; if this node's \
                data is on another machine, name the nodes of this one: `anabranch migrate DEPLOYMENT.toml NODE...`";
    let directory = deployment.node_dir(position);
    failure(deployment, position, format!("there is no data in {}\n  help: {help}", directory.display()))
}

fn selected_positions(args: &Migrate, deployment: &Deployment) -> Result<Vec<NodePosition>> {
    let mut selected = if args.nodes.is_empty() { nodes(deployment, None)? } else { Vec::new() };
    for name in &args.nodes {
        selected.extend(nodes(deployment, Some(name.as_str()))?);
    }
    selected.sort_unstable();
    selected.dedup();
    let layout = deployment.layout();
    Ok(selected.into_iter().filter_map(|node| layout.position(node)).collect())
}

/// Opens a data directory. Running nodes of both formats hold the lock that this takes.
fn lock(deployment: &Deployment, position: NodePosition) -> Result<FsDisk> {
    let directory = deployment.node_dir(position);
    if !directory.is_dir() {
        return Err(no_data(deployment, position));
    }
    FsDisk::open(&directory).map_err(|error| {
        let help = if error.op == "lock" { "\n  help: stop all nodes and their supervisor" } else { "" };
        failure(deployment, position, format!("{error}{help}"))
    })
}

/// Converts the data of one node in memory, and checks that the node can recover from the result.
fn prepare(
    args: &Migrate,
    protocol: &dyn Protocol,
    deployment: &Deployment,
    position: NodePosition,
    owner: &Owner,
    old: &Contents,
) -> Result<Contents> {
    if owner.protocol != protocol.name || owner.position != position {
        let NodePosition { role, instance, partition } = owner.position;
        let message = format!(
            "{} belongs to another node: protocol `{}`, role {role}, instance {instance}, partition {partition}\n  \
             help: use the deployment file that wrote the data, and keep the order of the roles",
            deployment.node_dir(position).display(),
            owner.protocol
        );
        return Err(failure(deployment, position, message));
    }
    check_deployment(deployment)?;
    let relations = match library_relations(protocol, deployment, owner)? {
        Some(relations) => relations,
        None => user_relations(args, protocol, deployment, owner)?,
    };
    let role = protocol.roles[usize::from(position.role)];
    let new = convert::convert(role, &relations, old).with_context(|| deployment.node_name(position))?;
    let setup = Setup { params: deployment.params.clone(), ..Setup::first(deployment.layout(), position) };
    convert::replay(protocol.node(setup).as_mut(), &new).with_context(|| {
        format!("{}: this program cannot recover from the converted data", deployment.node_name(position))
    })?;
    Ok(new)
}

/// Refuses a deployment that cannot be the one that wrote the data. Format 2 does not store the number of nodes.
fn check_deployment(deployment: &Deployment) -> Result<()> {
    let help = "migrate with the deployment file that wrote the data";
    if deployment.storage.is_some() || deployment.roles.iter().any(|role| role.spare > 0) {
        let message = format!("deployments of format 2 have neither `storage` nor `spare`\n  help: {help}");
        return Err(usage(message));
    }
    let is_node_name = |name: &str| {
        name.split_once('.').is_some_and(|(role, numbers)| {
            deployment.roles.iter().any(|known| known.name == role)
                && numbers.split('.').all(|number| number.parse::<u32>().is_ok())
        })
    };
    for entry in std::fs::read_dir(&deployment.data_dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_node_name(&name) && deployment.find_node(&name).is_none() {
            let path = entry.path();
            let message = format!("{} is not a node of this deployment\n  help: {help}", path.display());
            return Err(usage(message));
        }
    }
    // Where all nodes run on this machine, each has a directory here, whether or not it was selected.
    let is_local =
        deployment.roles.iter().flat_map(|role| &role.addresses).all(|address| address.ip().is_loopback());
    let layout = deployment.layout();
    let mut positions = nodes(deployment, None)?.into_iter().filter_map(|node| layout.position(node));
    if let Some(position) = positions.find(|position| is_local && !deployment.node_dir(*position).is_dir()) {
        return Err(usage(format!(
            "{} does not exist, so this deployment may have more nodes than the one that wrote the data\n  \
             help: {help}; if this node has lost its disk, create the directory empty and name the other nodes",
            deployment.node_dir(position).display()
        )));
    }
    Ok(())
}

#[cfg(feature = "protocols")]
use library::relations as library_relations;

#[cfg(not(feature = "protocols"))]
fn library_relations(_: &dyn Protocol, _: &Deployment, _: &Owner) -> Result<Option<Vec<Relation>>> {
    Ok(None)
}

/// The relations of a role, assuming that format 2 stored them as this program declares them.
fn user_relations(
    args: &Migrate,
    protocol: &dyn Protocol,
    deployment: &Deployment,
    owner: &Owner,
) -> Result<Vec<Relation>> {
    if !args.relations_unchanged {
        return Err(usage(format!(
            "format 2 stores no schema, so this command cannot check that the data matches `{}`\n  help: if the durable \
             relations have the same order, columns and types as in the program that wrote the data, add \
             `--relations-unchanged`",
            protocol.name
        )));
    }
    check_supported(protocol, deployment)?;
    let mut relations = Relation::all(protocol, owner.position.role);
    if owner.fingerprint == relation::format2_fingerprint(protocol) {
        relations.iter_mut().for_each(|relation| relation.derive_tag(protocol));
    }
    for text in &args.tags {
        let (role, name, tag) = parse_tag(protocol, text).ok_or_else(|| {
            let help = "write it as in `--tag leader.next=8`";
            usage(format!("`--tag {text}` names no durable relation and tag\n  help: {help}"))
        })?;
        if role == owner.position.role
            && let Some(relation) = relations.iter_mut().find(|relation| relation.name == name)
        {
            relation.tag = Some(tag);
        }
    }
    Ok(relations)
}

/// Parses `ROLE.RELATION=TAG`.
fn parse_tag<'a>(protocol: &dyn Protocol, text: &'a str) -> Option<(u16, &'a str, u64)> {
    let (path, tag) = text.split_once('=')?;
    let (role, name) = path.split_once('.')?;
    let role = protocol.roles.iter().position(|known| *known == role)? as u16;
    let exists = protocol.logged.iter().any(|info| info.role == role && info.name == name);
    exists.then_some((role, name, tag.parse().ok()?))
}

/// Refuses programs whose format 2 data would decode, but would have another meaning in the current runtime.
fn check_supported(protocol: &dyn Protocol, deployment: &Deployment) -> Result<()> {
    let channel = protocol.logged.iter().find_map(|info| match &info.purpose {
        Purpose::Outbox(channel) => Some(channel),
        _ => None,
    });
    if let Some((message, _)) = channel.and_then(|channel| channel.rsplit_once("_log")) {
        bail!(
            "`{message}` is a `logged` message, and the format 2 outboxes of such messages cannot be migrated\n  help: \
             read the rows with `inspect` of the old program, and write them to a new deployment"
        );
    }
    let infos = protocol.role_infos;
    let whole = |role: u16| infos[usize::from(role)].whole.unwrap_or(role);
    for (role, size) in (0u16..).zip(&deployment.roles) {
        let has_state = |part: u16| Relation::all(protocol, part).iter().any(|r| r.kind != Kind::Event);
        let mut parts = (0..infos.len() as u16).filter(|part| whole(*part) == whole(role));
        let name = &size.name;
        if size.instances > 1 && protocol.role(role).is_chosen_by_key && parts.any(has_state) {
            bail!(
                "`{name}.of(key)` and requests `by` a key choose other instances of `{name}` than they did with format 2, \
                 so the stored rows would not be found\n  help: `{name}.at(u64::from(anabranch::Data::route(&key)))` \
                 chooses the old instance; use it instead of `of`, and `redirect` to it instead of `by`"
            );
        }
    }
    Ok(())
}
