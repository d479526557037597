//! `anabranch replace`: a node whose durable state is lost begins again.

use crate::Protocols;
use crate::args::{Format, Replace};
use crate::deployment::{load, nodes, running};
use crate::exit::{CommandError, Exit, Result};
use crate::member::members;
use anabranch::core::node::{NodeIndex, Protocol, fate_of, votes};
use anabranch::members::Survey;
use anabranch::replace::{BRIEF_START, has_disk, has_state, replace};
use serde_json::json;
use std::time::{Duration, Instant};

/// Runs the command.
pub fn run(args: &Replace, protocols: &Protocols) -> Result {
    let (protocol, deployment) = load(&args.deployment, protocols)?;
    let index = nodes(&deployment, Some(&args.node))?[0];
    let seat = deployment.layout().seat(index).expect("an index of this layout");
    // Before anybody is told to stop other nodes.
    let group = fate_of(&protocol.role_infos(), &deployment.layout(), index).into_iter();
    has_disk(protocol, &deployment, seat).map_err(|error| {
        let mut seats = group.clone().filter_map(|node| deployment.layout().seat(node));
        let keeper = seats
            .find(|seat| has_disk(protocol, &deployment, *seat).is_ok())
            .map(|seat| deployment.seat_name(seat));
        let help = keeper.map(|name| {
            format!("\n  help: for its whole instance to begin anew, name {name}, which has a disk")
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
    // The lock of its folder tells only of this machine.
    if survey.runs(index) {
        let help = "if its state is to be given up, stop it (where it is started again at once: move its folder away), and run this on its machine";
        return Err(CommandError::failure(format!("{name} runs\n  help: {help}")));
    }
    if let Some(other) = survey.survivor(index) {
        let help = "stop it: both begin without their state, and together";
        return Err(CommandError::failure(format!(
            "{other} runs, and shares the fate of {name}\n  help: {help}"
        )));
    }
    if !args.force
        && let Some((why, first)) = hindrance(protocol, &mut survey, index)
    {
        return Err(CommandError::failure(format!(
            "{name} stays as it is, since {why}\n  help: too many nodes without their state may stop the protocol for good. Start {name} \
             with its folder, or {first} first; if the folder is lost for certain, say `--force`"
        )));
    }
    let kept = replace(protocol, &deployment, seat)
        .map_err(|error| CommandError::failure(format!("{name}: {error}")))?;
    let with: Vec<String> =
        group.filter(|other| *other != index).map(|other| deployment.node_name(other)).collect();
    match args.format {
        Format::Json => println!("{}", json!({ "node": name, "kept": kept, "with": with })),
        Format::Text => {
            println!("{name} begins without its state when it is started next");
            if !with.is_empty() {
                println!("so do those that share its fate: {}", with.join(", "));
                println!(
                    "if one of them has its folder on another machine, run this there, too, before any of them starts"
                );
            }
            if let Some(kept) = kept {
                println!("what was in its folder: {}", kept.display());
            }
        }
    }
    Ok(Exit::Ok)
}

/// Why the others may be unable to give a node its state back, and what mends that.
fn hindrance(
    protocol: &'static dyn Protocol,
    survey: &mut Survey,
    node: NodeIndex,
) -> Option<(String, &'static str)> {
    let seat = survey.deployment().layout().seat(node).expect("an index of this layout");
    if survey.is_stopped() && (votes(protocol, seat.role) || has_state(survey.deployment(), seat)) {
        let why = "no node of this deployment answers, so none says that they can do without its state";
        return Some((why.into(), "start the others, or see whether this is the right file,"));
    }
    if let Some(why) = survey.uninformed(node) {
        return Some((format!("{why}, and may keep what the others have given up"), "mend that"));
    }
    if survey.deployment().roles[usize::from(seat.role)].instances == 1
        && has_state(survey.deployment(), seat)
    {
        let why = "its folder is not empty, and its role has no other instance that could have the same";
        return Some((why.into(), "see why it does not start,"));
    }
    // Who runs need not count, and who counts need not have a seat.
    let members = members(protocol, survey.deployment(), node, None);
    if let Some(why) = survey.sick_fellow(node, members.as_ref().ok().and_then(Option::as_deref)) {
        return Some((why, "mend that"));
    }
    let members = match members {
        Ok(members) => members,
        Err(why) => return Some((format!("no leader says who votes ({why})"), "mend what `status` says")),
    };
    if let Some(why) = survey.down_together(node) {
        return Some((why, "start that"));
    }
    let (others, majority) = survey.lacks_majority(node, members.as_deref())?;
    Some((
        format!("a majority is {majority}, and without it {others} would vote"),
        "have another one count, which takes a majority with this one,",
    ))
}
