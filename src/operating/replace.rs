//! `anabranch replace`: allows a node that lost its durable state to restart with empty state.

mod replica;

use crate::Protocols;
use crate::args::{Format, Replace};
use crate::deployment::{load, node_or_replica, read_file, running};
use crate::exit::{Exit, Result, usage};
use crate::operating::member::members;
use crate::operating::platform::CLIENT_HEADING;
use anabranch::client::ConnectError;
use anabranch::core::node::{NodeIndex, Protocol, fate_of};
use anabranch::deploy::Deployment;
use anabranch::members::Survey;
use anabranch::replace::{BRIEF_START, durable_members, has_disk, has_state, replace, replaced_together};
use anyhow::{Context, anyhow, bail};
use serde_json::json;
use std::fmt::Display;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

/// Runs the subcommand.
pub fn run(args: &Replace, protocols: &Protocols) -> Result {
    let (protocol, deployment) = load(&args.deployment, protocols)?;
    let reached = running(&args.deployment, protocols).map_or_else(|_| deployment.clone(), |(_, it)| it);
    let index = node_or_replica(&reached, &args.node)?;
    if index.slot().is_some() {
        return replica::run(args, protocol, &reached, index);
    }
    let position = deployment.layout().position(index).expect("an index of this layout");
    // Check that the node has durable state before telling the user to stop other nodes.
    let group = fate_of(protocol.role_infos, &deployment.layout(), index).into_iter();
    has_disk(protocol, &deployment, position).map_err(|error| {
        let mut positions = group.clone().filter_map(|node| deployment.layout().position(node));
        let durable_node = positions
            .find(|position| has_disk(protocol, &deployment, *position).is_ok())
            .map(|position| deployment.node_name(position));
        let help = durable_node.map(|name| {
            format!("\n  help: to restart the whole instance with empty state, replace {name}, which has durable state")
        });
        usage(format!("{error}{}", help.unwrap_or_default()))
    })?;
    let mut survey = Survey::take(protocol, &reached);
    let name = deployment.node_name(index);
    check_host(&args.deployment, survey.deployment(), index)?;
    if let Some(error) = survey.certificate_error() {
        return Err(without_certificate(&name, error));
    }
    let began = Instant::now();
    while !survey.runs(index) && survey.survivor(index).is_some() && began.elapsed() < BRIEF_START {
        std::thread::sleep(Duration::from_millis(100));
        survey = Survey::take(protocol, &reached);
    }
    let shares_process = deployment.workers.is_some();
    // The lock on the data directory detects only a node on this machine.
    if survey.runs(index) {
        let help = match shares_process {
            true => {
                "to discard its state, stop its host's process and run this command there; if a supervisor \
                restarts that process immediately, move the node's data directory away"
            }
            false => {
                "to discard its state, stop the node and run this command on its machine; if a supervisor \
                restarts it immediately, move its data directory away"
            }
        };
        bail!("{name} is still running\n  help: {help}");
    }
    if let Some(other) = survey.survivor(index) {
        let stop = if shares_process { "stop the process of its host" } else { "stop that node too" };
        let help = format!("{stop}: both must restart together with empty state");
        bail!("{other} is still running, and shares fate with {name}\n  help: {help}");
    }
    let members =
        (!args.force && !survey.is_stopped()).then(|| members(protocol, survey.deployment(), index, None));
    if let Some(Err(why)) = &members
        && why.downcast_ref::<ConnectError>().is_some_and(ConnectError::concerns_certificate)
    {
        return Err(without_certificate(&name, why));
    }
    if !args.force
        && let Some((why, first)) = obstacle(protocol, &mut survey, index, members.unwrap_or(Ok(None)))
    {
        bail!(
            "{name} was not replaced, because {why}\n  \
             help: if too many nodes lose their state, the protocol may stop permanently. Start {name} with its \
             data directory, or first {first}. If the data directory is definitely lost, pass `--force`"
        );
    }
    if !args.force && cannot_recover(protocol, &deployment, position.role) {
        bail!(
            "{name} was not replaced, because no rule of its role reads `replaced()`: it would forget what the \
             other instances rely on, and they may diverge\n  \
             help: start {name} with its data directory. If the protocol tolerates the loss, or you accept it, pass \
             `--force`. A role with `replicas` survives a lost disk without such a rule"
        );
    }
    let (here, elsewhere) = durable_members(protocol, &deployment, position);
    if let Some(other) =
        here.iter().chain(&elsewhere).find(|it| deployment.roles[usize::from(it.role)].replicas > 1)
    {
        bail!(
            "{name} was not replaced, because its state is consistent only with that of {}, which has replicas\n  \
             help: start {name} with its data directory, or restore a backup of both",
            deployment.node_name(*other)
        );
    }
    let elsewhere: Vec<String> =
        elsewhere.into_iter().map(|position| deployment.node_name(position)).collect();
    let intact = here.into_iter().filter(|other| *other != position && has_state(&deployment, *other));
    let intact = Vec::from_iter(intact.map(|other| deployment.node_name(other)).chain(elsewhere.clone()));
    if !args.force && !intact.is_empty() {
        bail!(
            "{name} was not replaced, because these members of its group would lose their intact data with it: {}\n  \
             note: their state is consistent only with that of {name}. All other checks have passed\n  \
             help: start {name} with its data directory. If that is definitely lost, pass `--force`",
            intact.join(", ")
        );
    }
    let kept = replace(protocol, &deployment, position).with_context(|| name.clone())?;
    let together = replaced_together(protocol, &deployment, index);
    let (with, others): (Vec<_>, Vec<_>) =
        group.filter(|other| *other != index).partition(|other| together.contains(other));
    let [with, others] =
        [with, others].map(|nodes| Vec::from_iter(nodes.into_iter().map(|node| deployment.node_name(node))));
    match args.format {
        Format::Json => {
            println!("{}", json!({ "node": name, "kept": kept, "with": with, "elsewhere": elsewhere }))
        }
        Format::Text => {
            println!("{name} will start with empty state the next time it is started");
            if shares_process {
                println!("if its host's process is running, that happens within 30 s");
            }
            if !with.is_empty() {
                println!("so must the nodes that share fate with it: {}", with.join(", "));
            }
            if !others.is_empty() {
                println!("the nodes that share fate with it keep their data: {}", others.join(", "));
            }
            if !elsewhere.is_empty() {
                println!(
                    "the group waits until these are replaced too; unless that is done, stop each and run on its host:"
                );
            }
            for other in elsewhere {
                println!("  anabranch replace {} {other} --force", args.deployment.display());
            }
            if let Some(kept) = kept {
                println!("the old contents of its data directory are kept in {}", kept.display());
            }
        }
    }
    Ok(Exit::Ok)
}

/// Whether a role has several instances with durable state, and no rule that recovers it. Mere variables count only
/// at a role that votes: elsewhere they are counters, such as a proposer's ballot.
fn cannot_recover(protocol: &dyn Protocol, deployment: &Deployment, role: u16) -> bool {
    let recovers =
        |part: u16| protocol.whole(part) == protocol.whole(role) && protocol.role(part).reads_replaced;
    let has_tables = protocol.logged.iter().any(|relation| relation.role == role && relation.key > 0);
    (has_tables || protocol.role(role).has_machine || protocol.role(role).votes)
        && deployment.roles[usize::from(role)].instances > 1
        && !(0..protocol.roles.len() as u16).any(recovers)
}

fn without_certificate(node: &str, error: impl Display) -> anyhow::Error {
    anyhow!(
        "{node} was not replaced, because the other nodes cannot be checked: {error}\n  \
         help: this command needs valid files `operator.pem`, `client.pem` and `authority.pem` in the `tls` directory. \
         Copy them from where you ran `certify`, and delete the first two afterwards"
    )
}

/// Fails if the node's data directory is evidently not on this machine.
fn check_host(file: &Path, deployment: &Deployment, node: NodeIndex) -> Result<()> {
    let address = deployment.address(node);
    // Behind address translation, a node's own host does not have its address.
    let is_remote =
        |address: &SocketAddr| UdpSocket::bind((address.ip(), 0)).is_err() && !deployment.data_dir.exists();
    let why = match address.filter(is_remote) {
        _ if read_file(file)?.heading().starts_with(CLIENT_HEADING) => {
            format!("{} is for clients", file.display())
        }
        Some(address) => format!(
            "this machine has neither its address, {}, nor the directory {}",
            deployment.written_address(address),
            deployment.data_dir.display()
        ),
        None => return Ok(()),
    };
    Err(usage(format!(
        "{} was not replaced, because {why}\n  \
         help: run this command on the node's host, with the deployment file that the node runs from",
        deployment.node_name(node)
    )))
}

/// Why the other nodes may be unable to restore the state of `node`, and how to fix that. `members` are the voting
/// members, if the protocol tracks them.
fn obstacle(
    protocol: &'static dyn Protocol,
    survey: &mut Survey,
    node: NodeIndex,
    members: Result<Option<Vec<u32>>>,
) -> Option<(String, &'static str)> {
    let position = survey.deployment().layout().position(node).expect("an index of this layout");
    if survey.is_stopped() && (protocol.role(position.role).votes || has_state(survey.deployment(), position))
    {
        let why = "no node of this deployment responds, so none can confirm that its state is recoverable";
        return Some((why.into(), "check that this is the right deployment file and start the other nodes"));
    }
    if let Some(why) = survey.uninformed_peer(node) {
        return Some((format!("{why}, and may keep state that the other nodes have discarded"), "fix that"));
    }
    if survey.deployment().roles[usize::from(position.role)].instances == 1
        && has_state(survey.deployment(), position)
    {
        let why = "its data directory is not empty, and its role has no other instance to recover from";
        return Some((why.into(), "find out why it does not start"));
    }
    // A running node need not be a voting member, and a voting member need not have a member slot.
    if let Some(why) = survey.unhealthy_counterpart(node, members.as_ref().ok().and_then(Option::as_deref)) {
        return Some((why, "fix that"));
    }
    let members = match members {
        Ok(members) => members,
        Err(why) => {
            return Some((
                format!("no leader reports the voting members ({why})"),
                "fix the problems that `status` reports",
            ));
        }
    };
    if let Some(why) = survey.down_together(node) {
        return Some((why, "start that node"));
    }
    let (others, majority) = survey.lacks_majority(node, members.as_deref())?;
    Some((
        format!("a majority is {majority}, and only {others} would vote without this node"),
        "add another voting member (which needs a majority that includes this node)",
    ))
}
