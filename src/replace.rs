//! `anabranch replace`: allows a node that lost its durable state to restart with empty state.

use crate::Protocols;
use crate::args::{Format, Replace};
use crate::deployment::{load, nodes, running};
use crate::exit::{CommandError, Exit, Result};
use crate::member::members;
use anabranch::core::node::{NodeIndex, Protocol, fate_of, votes};
use anabranch::members::Survey;
use anabranch::replace::{BRIEF_START, durable_members, has_disk, has_state, replace};
use serde_json::json;
use std::time::{Duration, Instant};

/// Runs the subcommand.
pub fn run(args: &Replace, protocols: &Protocols) -> Result {
    let (protocol, deployment) = load(&args.deployment, protocols)?;
    let index = nodes(&deployment, Some(&args.node))?[0];
    let seat = deployment.layout().seat(index).expect("an index of this layout");
    // Check that the node has durable state before telling the user to stop other nodes.
    let group = fate_of(&protocol.role_infos(), &deployment.layout(), index).into_iter();
    has_disk(protocol, &deployment, seat).map_err(|error| {
        let mut seats = group.clone().filter_map(|node| deployment.layout().seat(node));
        let keeper = seats
            .find(|seat| has_disk(protocol, &deployment, *seat).is_ok())
            .map(|seat| deployment.seat_name(seat));
        let help = keeper.map(|name| {
            format!("\n  help: to restart the whole instance with empty state, replace {name}, which has durable state")
        });
        CommandError::usage(format!("{error}{}", help.unwrap_or_default()))
    })?;
    let reached = running(&args.deployment, protocols).map_or_else(|_| deployment.clone(), |(_, it)| it);
    let mut survey = Survey::take(protocol, &reached);
    let began = Instant::now();
    while !survey.runs(index) && survey.survivor(index).is_some() && began.elapsed() < BRIEF_START {
        std::thread::sleep(Duration::from_millis(100));
        survey = Survey::take(protocol, &reached);
    }
    let name = deployment.node_name(index);
    // The lock on the data directory detects only a node on this machine.
    if survey.runs(index) {
        let help = "to discard its state, stop the node and run this command on its machine; if a supervisor \
            restarts it immediately, move its data directory away";
        return Err(CommandError::failure(format!("{name} is still running\n  help: {help}")));
    }
    if let Some(other) = survey.survivor(index) {
        let help = "stop that node too: both must restart together with empty state";
        return Err(CommandError::failure(format!(
            "{other} is still running, and shares fate with {name}\n  help: {help}"
        )));
    }
    if !args.force
        && let Some((why, first)) = hindrance(protocol, &mut survey, index)
    {
        return Err(CommandError::failure(format!(
            "{name} was not replaced, because {why}\n  \
             help: if too many nodes lose their state, the protocol may stop permanently. Start {name} with its \
             data directory, or first {first}. If the data directory is definitely lost, pass `--force`"
        )));
    }
    let kept = replace(protocol, &deployment, seat)
        .map_err(|error| CommandError::failure(format!("{name}: {error}")))?;
    let with: Vec<String> =
        group.filter(|other| *other != index).map(|other| deployment.node_name(other)).collect();
    let (_, elsewhere) = durable_members(protocol, &deployment, seat);
    let elsewhere: Vec<String> = elsewhere.into_iter().map(|seat| deployment.seat_name(seat)).collect();
    match args.format {
        Format::Json => {
            println!("{}", json!({ "node": name, "kept": kept, "with": with, "elsewhere": elsewhere }))
        }
        Format::Text => {
            println!("{name} will start with empty state the next time it is started");
            if !with.is_empty() {
                println!("so must the nodes that share fate with it: {}", with.join(", "));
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

/// Why the other nodes may be unable to restore the state of `node`, and how to fix that.
fn hindrance(
    protocol: &'static dyn Protocol,
    survey: &mut Survey,
    node: NodeIndex,
) -> Option<(String, &'static str)> {
    let seat = survey.deployment().layout().seat(node).expect("an index of this layout");
    if survey.is_stopped() && (votes(protocol, seat.role) || has_state(survey.deployment(), seat)) {
        let why = "no node of this deployment responds, so none can confirm that its state is recoverable";
        return Some((why.into(), "check that this is the right deployment file and start the other nodes"));
    }
    if let Some(why) = survey.uninformed_peer(node) {
        return Some((format!("{why}, and may keep state that the other nodes have discarded"), "fix that"));
    }
    if survey.deployment().roles[usize::from(seat.role)].instances == 1
        && has_state(survey.deployment(), seat)
    {
        let why = "its data directory is not empty, and its role has no other instance to recover from";
        return Some((why.into(), "find out why it does not start"));
    }
    // A running node need not be a voting member, and a voting member need not have a member slot.
    let members = members(protocol, survey.deployment(), node, None);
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
