//! Ways to scale that change no single role: shards of the whole protocol, and more instances.

use super::Outlook;
use crate::analysis::rust::calls_method;
use crate::plan::traffic::broadcasts;
use crate::plan::{Rewrite, file};
use crate::routing::spaced;
use crate::shard::{self, Shard, ShardKey};
use anabranch_lang::ir::{Head, Protocol, RelationKind, RoleId};

/// A way to scale, with what the user must accept for it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Alternative {
    /// A one-line description.
    pub title: String,
    /// The option or setting that does it.
    pub how: String,
    /// What it changes or assumes.
    pub caution: String,
    /// The step of a plan, if it is a rewrite.
    pub step: Option<String>,
}

/// The alternatives for these roles. `shard` is offered only if one of them cannot be partitioned.
pub fn alternatives(p: &Protocol, roles: &[Outlook]) -> Vec<Alternative> {
    let is_stuck = |role: &Outlook| {
        !role.partitioned && !role.options.iter().any(|option| option.partitions() && option.verdict.is_ok())
    };
    let ids = (0..)
        .map(RoleId)
        .zip(&p.roles)
        .filter(|(_, role)| role.part_of.is_none() && roles.iter().any(|o| o.role == role.name));
    let shards = roles.iter().any(is_stuck).then(|| shards(p)).flatten();
    shards.into_iter().chain(ids.filter_map(|(id, _)| instances(p, id))).collect()
}

fn shards(p: &Protocol) -> Option<Alternative> {
    let accepted = |step: Shard| shard::shard(p, &step).ok().map(|done| (step, done));
    let (step, done) = shard::candidates(p).into_iter().map(Shard::by).find_map(accepted)?;
    let by = match &step.key {
        ShardKey::Machine(machine) => format!("`Machine::key` of the commands of `{machine}`"),
        ShardKey::Argument(name) => format!("`{name}`"),
    };
    let assumed = Vec::from_iter(done.justification.assumptions.iter().map(ToString::to_string));
    Some(Alternative {
        title: format!("shard the whole protocol by {by}"),
        how: "pass `--assume commute` to `scale` or `rewrite --auto`".into(),
        caution: format!("guarantees then hold for each key only; it assumes that {}", assumed.join("; ")),
        step: Some(file::write_step(&Rewrite::Shard(step))),
    })
}

/// More instances help if every input of a role goes to the one instance that a value selects.
fn instances(p: &Protocol, role: RoleId) -> Option<Alternative> {
    let name = &p.role(role).name;
    let is_own = |of: Option<RoleId>| of.is_some_and(|of| p.family(of) == role);
    let mut spread = Vec::new();
    for relation in p.relations.iter().filter(|relation| is_own(relation.role)) {
        if let RelationKind::Request(request) = &relation.kind {
            spread.push(format!("`{}` by `{}`", relation.name, relation.columns[request.by?].name));
        }
    }
    for rule in &p.rules {
        let Head::Send { rel, to, .. } = &rule.head else { continue };
        let to_text = spaced(to.tokens.stream());
        let selects = !to.vars.is_empty()
            && ["of", "at"].iter().any(|method| calls_method(to.tokens.stream(), name, method));
        let text = format!("`{}` to `{to_text}`", p.relation(*rel).name);
        if is_own(p.relation(*rel).role) && broadcasts(p, rule) && p.family(rule.role) == role {
            return None;
        } else if is_own(p.relation(*rel).role) && selects && !spread.contains(&text) {
            spread.push(text);
        }
    }
    let with = |n: u32| p.forbids(&p.permitted_instances(&[(name.clone(), n)].into(), |_| 1)).is_none();
    let first = spread.first().filter(|_| (1..=16).filter(|n| with(*n)).count() > 1)?;
    Some(Alternative {
        title: format!("run more instances of {name}, over which its inputs are spread ({first})"),
        how: format!(
            "raise `instances` under `[roles.{name}]` in the deployment, or `instances.{name}` in the workload"
        ),
        caution: "keys then belong to other instances, so choose the number before the deployment has data"
            .into(),
        step: None,
    })
}

/// The alternatives as a section of the page; empty if there are none.
pub fn alternatives_text(all: &[Alternative]) -> String {
    let entry = |a: &Alternative| {
        format!("\n  -  {}\n     how       {}\n     caution   {}\n", a.title, a.how, a.caution)
    };
    let entries: String = all.iter().map(entry).collect();
    if entries.is_empty() { entries } else { format!("\nOther ways to scale:\n{entries}") }
}
