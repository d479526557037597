//! `anabranch member`: adds, removes and moves nodes while the other nodes keep serving.

use crate::Protocols;
use crate::args::{Format, Member, MemberCommand};
use crate::deployment::{nodes, running};
use crate::exit::{Exit, Result, usage, with_help};
use crate::operating::deploy::runtime;
use anabranch::client::{CallError, Client};
use anabranch::core::data::Schema;
use anabranch::core::node::{NodeIndex, Protocol, shard_of, shards};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::members::{Change, ChangeError, Survey, membership};
use anyhow::{Context, anyhow, bail};
use serde_json::json;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

/// How long nodes may take to learn of a change.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Added to an error if a node cannot be removed after other nodes of its instance already were.
const PARTLY_REMOVED: &str = "\n  \
    note: part of its instance was already removed, so `deploy` may not start the rest: start the stopped nodes \
    with `anabranch node`, then run this command again";

/// Runs the subcommand.
pub fn run(args: &Member, protocols: &Protocols) -> Result {
    let (MemberCommand::Add { member, .. }
    | MemberCommand::Remove { member }
    | MemberCommand::Move { member, .. }) = &args.command;
    let (protocol, deployment) = running(&member.deployment, protocols)?;
    // A change without an address applies to all nodes of an instance, which may be named as a whole.
    let is_whole =
        matches!(args.command, MemberCommand::Add { address: None, .. } | MemberCommand::Remove { .. });
    let first =
        Some(format!("{}.0", member.node)).filter(|first| is_whole && deployment.find_node(first).is_some());
    let node = nodes(&deployment, Some(first.as_ref().unwrap_or(&member.node))).map_err(
        |error| match args.command {
            MemberCommand::Add { .. } => {
                let help = "a node can join only in a member slot of the deployment file; reserve slots with \
                `spare` there, or with `--spare` when creating a `kv` store";
                with_help(error, help)
            }
            _ => error,
        },
    )?[0];
    let mut survey = Survey::take(protocol, &deployment);
    let deployment = survey.deployment().clone();
    // The protocol sees an instance as one member, so all its parts and partitions join and leave together. Each of
    // them can move separately.
    let change_of = |one: NodeIndex| match &args.command {
        MemberCommand::Add { address: Some(address), .. } if one == node => resolve(address).map(Change::Add),
        MemberCommand::Add { .. } => in_file(&deployment, one).map(Change::Add),
        MemberCommand::Remove { .. } => Ok(Change::Remove),
        MemberCommand::Move { address, .. } => resolve(address).map(Change::Move),
    };
    let all = match args.command {
        MemberCommand::Move { .. } => vec![node],
        _ => survey.instance(node),
    };
    if let Some(one) = all.iter().chain([&node]).find(|&&one| deployment.replicas_of(one) != [one]) {
        return Err(usage(format!(
            "{} has replicas, which `member` does not change\n  help: move them with `anabranch place --running`",
            deployment.node_name(one.logical())
        )));
    }
    let failed = |one: NodeIndex, error, note: &str| match error {
        ChangeError::Impossible(why) => usage(format!("{why}{note}")),
        error => anyhow!("{}: {error}{note}", deployment.node_name(one)),
    };
    // Break a circular dependency: the node cannot start before the move, and a normal move needs a running node.
    if let MemberCommand::Move { address, old_is_gone: true, .. } = &args.command
        && deployment.storage.is_some()
        && survey.is_stopped()
    {
        let (name, address) = (&member.node, resolve(address)?);
        survey.move_offline(node, address).map_err(|error| failed(node, error, ""))?;
        match member.format {
            Format::Json => println!("{}", json!({ "node": name, "address": address, "late": [] })),
            Format::Text => println!(
                "{name} can start at {address}, and will then notify the other nodes: write the new address into all deployment files"
            ),
        }
        return Ok(Exit::Ok);
    }
    if matches!(args.command, MemberCommand::Remove { .. }) {
        survey.watch();
    }
    // Check every step before making any change.
    let mut steps = Vec::new();
    for &one in &all {
        let change = change_of(one)?;
        let is_partly_done = change == Change::Remove
            && all.iter().any(|&other| other != one && survey.is_done(other, change));
        survey
            .check(one, change)
            .map_err(|error| failed(one, error, if is_partly_done { PARTLY_REMOVED } else { "" }))?;
        steps.push((one, change, outcome(&survey, one, change)));
    }
    check_one_network(&deployment, &steps)?;
    let (requested, mut is_untracked, mut note) = (change_of(node)?, false, "");
    let mut members = None;
    if requested == Change::Remove {
        members = set_voting(protocol, &deployment, node, false)?;
        is_untracked = members.is_none();
        if !is_untracked {
            note = "\n  \
                note: the node is no longer a voting member: run this command again to finish, or `member add` \
                to restore its vote";
            survey = Survey::take(protocol, &deployment);
        }
    }
    if matches!(args.command, MemberCommand::Move { old_is_gone: false, .. })
        && !survey.is_done(node, requested)
    {
        survey.check_move_is_fenced(node).map_err(|error| failed(node, error, ""))?;
    }
    let (mut survey, mut late) = (Some(survey), Vec::<NodeIndex>::new());
    for &(one, change, _) in &steps {
        let survey = survey.take().unwrap_or_else(|| Survey::of_shard(protocol, &deployment, one));
        late.retain(|other| !survey.share_shard(one, *other));
        late.extend(survey.change(one, change, TIMEOUT).map_err(|error| failed(one, error, note))?);
        if change == Change::Remove {
            note = PARTLY_REMOVED;
        }
    }
    if let Change::Add(_) = requested {
        let all: Vec<NodeIndex> = steps.iter().map(|(one, ..)| *one).collect();
        let now = admit(protocol, &deployment, node, &all)?;
        for (one, change, text) in steps.iter_mut().filter(|(one, ..)| now.runs(*one)) {
            *text = outcome(&now, *one, *change);
        }
    }
    late.retain(|other| steps.iter().all(|(one, ..)| one != other));
    let late: Vec<String> = late.into_iter().map(|node| deployment.node_name(node)).collect();
    for (one, change, text) in steps {
        let name = deployment.node_name(one);
        let address = match change {
            Change::Add(at) | Change::Move(at) => Some(at),
            Change::Remove => None,
        };
        match member.format {
            Format::Json => println!("{}", json!({ "node": name, "address": address, "late": late })),
            Format::Text => println!("{name} {text}"),
        }
    }
    if matches!(member.format, Format::Text) {
        if is_untracked {
            println!(
                "the protocol treats the removed node as down: anything that needs all nodes of its role fails \
                 or waits until `member add` fills the member slot"
            );
        }
        if let Some(left @ 1..=2) = members {
            println!(
                "voting members left in this role: {left}, too few to tolerate a failure; add one with `member add`"
            );
        }
        if !late.is_empty() {
            println!("unreachable, will be notified when they return: {}", late.join(", "));
        }
    }
    Ok(Exit::Ok)
}

/// Refuses to add some nodes of an instance at loopback addresses, and others elsewhere. The published ports in a
/// client's file would give such a mix, and the nodes could not reach each other.
fn check_one_network(deployment: &Deployment, steps: &[(NodeIndex, Change, String)]) -> Result<()> {
    let added = |is_loopback: bool| {
        steps.iter().find_map(|(node, change, _)| match change {
            Change::Add(at) if at.ip().is_loopback() == is_loopback => {
                Some(format!("{} at {at}", deployment.node_name(*node)))
            }
            _ => None,
        })
    };
    let (Some(local), Some(other)) = (added(true), added(false)) else { return Ok(()) };
    Err(usage(format!(
        "{other} could not reach {local}, which joins with it\n  \
         help: write the addresses at which the nodes reach each other into the deployment file; under Compose, set \
         `publish = false`"
    )))
}

/// Makes an instance that has its member slots a voting member, if the protocol tracks voting members. Waits until all
/// its nodes run: a stopped voter would use up fault tolerance, and after `replace` it could not stand in for another.
fn admit(
    protocol: &'static dyn Protocol,
    deployment: &Deployment,
    node: NodeIndex,
    instance: &[NodeIndex],
) -> Result<Survey<'static>> {
    let role = deployment.layout().position(node).expect("a node of the layout").role;
    let until = Instant::now() + TIMEOUT;
    loop {
        let survey = Survey::take(protocol, deployment);
        let tracks_voters = membership(protocol, role).is_some();
        let Some(stopped) = instance.iter().find(|one| tracks_voters && !survey.runs(**one)) else {
            return set_voting(protocol, deployment, node, true).map(|_| survey);
        };
        if Instant::now() >= until {
            let start = match deployment.workers {
                Some(_) => {
                    "write its address into the deployment file, restart its host's process with that file"
                }
                None => "start the node",
            };
            bail!(
                "{} has its member slot, but was not made a voting member, because {} is not running{}\n  \
                 help: {start}, then run this command again. If the slot was used before, run `anabranch \
                 replace` first. To fix a wrong address, run `member move` and then `replace`",
                deployment.node_name(node),
                deployment.node_name(*stopped),
                in_file(survey.deployment(), *stopped).map_or(String::new(), |at| format!(" at {at}"))
            );
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Describes the state of `node` after `change`, given the survey from before the change.
fn outcome(survey: &Survey, node: NodeIndex, change: Change) -> String {
    let (done, on_disk) = (survey.is_done(node, change), survey.deployment().storage.is_none());
    let text = match change {
        Change::Add(at) | Change::Move(at) if done && survey.runs(node) => {
            return format!("is running at {at}");
        }
        Change::Add(at) if survey.had_node(node) && on_disk => {
            format!(
                "can join at {at} once it is started; its member slot was used before, so run `anabranch \
                 replace` first, unless you already have"
            )
        }
        Change::Add(at) => format!("can join at {at} once it is started"),
        Change::Move(at) if on_disk => {
            format!("has moved to {at}: start it there, with its data directory or after `anabranch replace`")
        }
        Change::Move(at) => format!("has moved to {at}: start it there"),
        Change::Remove if done => "has no member slot, and is not a voting member".into(),
        Change::Remove => "has left".into(),
    };
    match change != Change::Remove && survey.deployment().workers.is_some() {
        true => text + "; a host's process runs it only if it was started with that address in its file",
        false => text,
    }
}

/// Adds the instance of `node` to the voting members, or removes it. Returns the role's new number of voting members,
/// or `None` if the protocol does not track them.
fn set_voting(
    protocol: &'static dyn Protocol,
    deployment: &Deployment,
    node: NodeIndex,
    joins: bool,
) -> Result<Option<usize>> {
    let state = if joins {
        "has its member slot, but may not be a voting member yet"
    } else {
        "keeps its member slot"
    };
    let members = members(protocol, deployment, node, Some(joins))
        .with_context(|| format!("{} {state}", deployment.node_name(node)))
        .map_err(|error| with_help(error, "fix that, then run this command again"))?;
    Ok(members.map(|all| all.len()))
}

/// The voting members of the role of `node`, or `None` if the protocol does not track them.
///
/// If `joins` is given, the node's instance first joins (`true`) or leaves (`false`) in every shard. The result is that
/// of the node's own shard.
pub fn members(
    protocol: &'static dyn Protocol,
    deployment: &Deployment,
    node: NodeIndex,
    joins: Option<bool>,
) -> Result<Option<Vec<u32>>> {
    let position = deployment.layout().position(node).expect("a node of the layout");
    let role = protocol.role_infos[usize::from(position.role)].whole.unwrap_or(position.role);
    let list = Schema::List(Box::new(Schema::Addr(role)));
    let Some(request) = membership(protocol, role) else { return Ok(None) };
    let own = joins.map(|_| Value::Addr(role, position.instance));
    let arguments = |shard: u32| {
        let argument = |(_, schema): &(&str, Schema)| match schema {
            Schema::Bool => Value::Bool(joins.unwrap_or(true)),
            Schema::Int { .. } => Value::Int(shard.into()),
            _ => Value::List(own.iter().filter(|_| *schema == list).cloned().collect()),
        };
        Vec::from_iter(request.args.iter().map(argument))
    };
    let shards = shards(protocol, &deployment.layout());
    let home = shard_of(node, shards);
    let others = (0..shards).filter(|shard| joins.is_some() && *shard != home);
    let timeout = if joins.is_some() { 2 * TIMEOUT } else { TIMEOUT };
    let response = runtime()?.block_on(async {
        let client = Client::connect(protocol, deployment).await?;
        let (client, mut response) = (client.with_timeout(timeout), Value::Unit);
        for shard in others.chain([home]) {
            let place = if shards > 1 { format!("in shard {shard}, ") } else { String::new() };
            response = client.call(request.name, &arguments(shard)).await.map_err(|error| match error {
                CallError::Refused(Value::Str(why)) => anyhow!("{place}{why}"),
                error => anyhow!("{place}{error}"),
            })?;
        }
        anyhow::Ok(response)
    })?;
    Ok(Some(instances(&response, role)))
}

/// The instances of `role` whose addresses occur in `value`.
fn instances(value: &Value, role: u16) -> Vec<u32> {
    match value {
        Value::Addr(of, instance) if *of == role => vec![*instance],
        Value::Tuple(items) | Value::List(items) => {
            items.iter().flat_map(|item| instances(item, role)).collect()
        }
        _ => Vec::new(),
    }
}

fn resolve(text: &str) -> Result<SocketAddr> {
    let found = text.to_socket_addrs().ok().and_then(|mut all| all.next()).filter(|at| at.port() != 0);
    found.ok_or_else(|| {
        let help = "write it as 10.0.0.7:7000";
        usage(format!("{text:?} is not an address with a port\n  help: {help}"))
    })
}

fn in_file(deployment: &Deployment, node: NodeIndex) -> Result<SocketAddr> {
    let found = deployment.address(node).filter(|at| at.port() != 0);
    found.ok_or_else(|| {
        let name = deployment.node_name(node);
        usage(format!(
            "the deployment file has no address for {name}\n  help: add the address there, or pass it after the node's name"
        ))
    })
}
