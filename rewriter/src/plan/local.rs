//! The *local* steps of a derivation: those which promise that every tick of a node stays the same.

use super::{Applied, Derivation, Rewrite};
use crate::cohash::params;
use crate::split_message;
use anabranch_lang::ir::{Head, Protocol, RoleId, Rule};
use std::collections::BTreeSet;

/// A role before and after `hoist`, `naming`, `split_message` or the fixing of params.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LocalStep {
    /// Its index in [`Derivation::steps`].
    pub step: usize,
    /// What it does, such as: `hoist`.
    pub name: String,
    /// The role that it changes.
    pub role: String,
    /// The protocol before it.
    pub before: Protocol,
    /// The protocol after it.
    pub after: Protocol,
}

impl Derivation {
    /// The local steps, for `anabranch_verifier::validation`. A partitioning has one if it fixes params.
    pub fn local_steps(&self) -> Vec<LocalStep> {
        let of_step = |(number, step)| {
            local(number, step).into_iter().chain(of_message(number, step).unwrap_or_default())
        };
        self.steps.iter().enumerate().flat_map(of_step).collect()
    }

    /// The params that the steps have fixed to their defaults.
    pub fn fixed_params(&self) -> Vec<String> {
        let steps = self.steps.iter().filter(|step| fixes_params(step)).filter_map(protocols);
        steps.flat_map(|(before, after)| params::fixed_by(&before, &after)).collect()
    }
}

fn fixes_params(step: &Applied) -> bool {
    step.justification.established.iter().any(|evidence| evidence.item.name == params::ITEM)
}

/// [`apply`](super::apply) has parsed both texts already, so this fails only for a step that was made by hand.
fn protocols(step: &Applied) -> Option<(Protocol, Protocol)> {
    anabranch_lang::reparse(&step.before).ok().zip(anabranch_lang::reparse(&step.after).ok())
}

fn local(number: usize, step: &Applied) -> Option<LocalStep> {
    let is_local = matches!(step.rewrite, Rewrite::Naming(_) | Rewrite::Hoist(_));
    let (before, mut after) = (is_local || fixes_params(step)).then(|| protocols(step))??;
    let (role, mut name) = (step.rewrite.role()?.to_owned(), format!("`{}`", step.rewrite.name()));
    if !is_local {
        let fixed = params::fixed_by(&before, &after);
        let id = RoleId(before.roles.iter().position(|r| r.name == role)? as u32);
        (name, after) = (format!("fixing `{}`", fixed.join("`, `")), params::fix(&before, id, &fixed));
    }
    Some(LocalStep { step: number, name, role, before, after })
}

/// `split_message` changes the receiver and each sender. Their ticks stay the same, except for the message's name.
fn of_message(number: usize, step: &Applied) -> Option<Vec<LocalStep>> {
    let Rewrite::SplitMessage(split) = &step.rewrite else { return None };
    let (before, after) = protocols(step)?;
    let after = split_message::rejoined(&before, &after, split)?;
    let sends = |rule: &&Rule| matches!(rule.head, Head::Send { rel, .. } if before.relation(rel).name == split.message);
    let senders = before.rules.iter().filter(sends).map(|rule| before.role(rule.role).name.clone());
    let roles = BTreeSet::from_iter(senders.chain([split.role.clone()]));
    let name = format!("`{}`", split_message::NAME);
    let of_role = |role| LocalStep {
        step: number,
        name: name.clone(),
        role,
        before: before.clone(),
        after: after.clone(),
    };
    Some(roles.into_iter().map(of_role).collect())
}
