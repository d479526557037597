//! `replace` of a replica, which then recovers from the rest of its group.

use super::{check_host, without_certificate};
use crate::args::{Format, Replace};
use crate::deployment::names;
use crate::exit::{Exit, Result};
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::replica::Slots;
use anabranch::deploy::Deployment;
use anabranch::members::Survey;
use anabranch::replace::replace_replica;
use anyhow::{Context, bail};
use serde_json::json;

pub(super) fn run(
    args: &Replace,
    protocol: &dyn Protocol,
    deployment: &Deployment,
    replica: NodeIndex,
) -> Result {
    let (name, mut survey) = (&args.node, Survey::of_shard(protocol, deployment, replica));
    let group = survey.deployment().replicas_of(replica);
    if !group.contains(&replica) {
        bail!("{name} is not a member of its group\n  help: add it with `anabranch place --running`");
    }
    check_host(&args.deployment, survey.deployment(), replica)?;
    if let Some(error) = survey.certificate_error() {
        return Err(without_certificate(name, error));
    }
    let writable = Vec::from_iter(group.iter().copied().filter(|&one| one != replica && survey.writes(one)));
    let status = |one: NodeIndex| survey.stats(one)?.replica.as_ref();
    // A replica whose parts cannot start still responds.
    let is_healthy = |one: NodeIndex| status(one).is_some_and(|status| status.is_healthy);
    if !args.force && is_healthy(replica) {
        bail!("{name} is running, and healthy\n  help: to discard its state, stop its process first");
    }
    let others = Vec::from_iter(
        writable
            .into_iter()
            .filter(|&one| is_healthy(one) && survey.stats(one).is_some_and(|it| !it.hangs())),
    );
    let latest =
        others.iter().filter_map(|&one| status(one)).max_by_key(|it| (it.epoch, it.is_primary, it.record));
    let has_majority = latest.is_some_and(|latest| {
        let live = others.iter().filter_map(|one| one.slot()).filter(|&slot| latest.live.contains(slot));
        latest.voting.tolerance(Slots::from_iter(live)) >= 0
    });
    if !args.force && !has_majority {
        bail!(
            "{name} was not replaced, because the rest of its group is no healthy majority (healthy: {})\n  \
             help: if too many replicas lose their state, the group stops permanently. Start {name} with its data \
             directories, or first start the other replicas. If a majority has lost its data, run `anabranch \
             restore`. If only this replica has, `--force` skips this check",
            if others.is_empty() { "none".into() } else { names(deployment, &others) }
        );
    }
    let least = group.iter().filter_map(|&one| status(one)).map(|it| it.next_incarnation).max().unwrap_or(0);
    let kept = replace_replica(survey.deployment(), replica, least).with_context(|| name.clone())?;
    match args.format {
        Format::Json => println!("{}", json!({ "node": name, "kept": kept, "with": [], "elsewhere": [] })),
        Format::Text => {
            println!("{name} will recover its state from its group, within 30 s if its process is running");
            if let Some(kept) = kept {
                println!("the old contents of its data directory are kept in {}", kept.display());
            }
        }
    }
    Ok(Exit::Ok)
}
