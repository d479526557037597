//! Applies the steps of a plan.

use super::origin::in_source;
use super::{Plan, Rewrite};
use crate::analysis::{Violation, fate};
use crate::split_message::split_message;
use crate::{
    Justification, Moved, Outcome, Refusal, Rewritten, carry, cohash, hoist, naming, partial, shard,
};
use anabranch_lang::diag::Diagnostic;
use anabranch_lang::effects;
use anabranch_lang::ir::{Head, Protocol, RelId, Relation, RelationKind, Role, RoleId};
use anabranch_lang::keys::{Keys, Span};
use anabranch_lang::print::print;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fmt;

/// The result of applying a plan to a protocol.
#[derive(Clone, Debug)]
pub struct Derivation {
    /// The name of the original protocol.
    pub original: String,
    /// The steps that were taken.
    pub steps: Vec<Applied>,
    /// The result, under the plan's name.
    pub protocol: Protocol,
}

/// Each step with its assumptions, then the resulting roles. `{:#}` also lists the preconditions that were checked.
impl fmt::Display for Derivation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, step) in self.steps.iter().enumerate() {
            writeln!(f, "{}. {}", n + 1, step.justification.title)?;
            if f.alternate() {
                for evidence in &step.justification.established {
                    writeln!(f, "   {:<12} {}", evidence.item.name, evidence.because)?;
                }
            }
            for assumption in &step.justification.assumptions {
                writeln!(f, "   {:<12} {assumption}", "assumes")?;
            }
        }
        let p = &self.protocol;
        let divided = if p.is_sharded() { " (sharded)" } else { " (partitioned)" };
        let role = |role: &Role| {
            let part = role.part_of.map_or(String::new(), |whole| format!(" of {}", p.role(whole).name));
            format!("{}{part}{}", role.name, if role.partitioned { divided } else { "" })
        };
        let roles: Vec<String> = p.roles.iter().map(role).collect();
        shard::consequences(p).iter().try_for_each(|sentence| writeln!(f, "   {sentence}"))?;
        writeln!(f, "{}: {}", p.name, roles.join(", "))
    }
}

/// A step that was taken.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The rewrite.
    pub rewrite: Rewrite,
    /// Why it is sound.
    pub justification: Justification,
    /// The canonical text before it.
    pub before: String,
    /// The canonical text after it.
    pub after: String,
}

/// A step that was refused.
#[derive(Clone, Debug)]
pub struct RefusedStep {
    /// Which step of the plan, from 0.
    pub step: usize,
    /// The text that the refusal's source locations refer to; `None` for the original protocol's own file.
    pub text: Option<String>,
    /// The reason.
    pub refusal: Box<Refusal>,
}

/// Applies a plan. If a step is refused only because of arithmetic in an `on` block, that arithmetic is
/// [hoisted](crate::hoist) first, as an additional step.
///
/// # Errors
/// The first step that is refused, with the rule that prevents it.
pub fn apply(original: &Protocol, plan: &Plan) -> Result<Derivation, RefusedStep> {
    let written: Vec<Rewrite> = plan.steps.iter().map(|step| step.rewrite.clone()).collect();
    // The comparison of sharded protocols has no faults, so it would not test the other steps.
    if let Some(step) =
        written.iter().position(|step| matches!(step, Rewrite::Shard(_))).filter(|_| written.len() > 1)
    {
        let against = Violation::new("whole", original.place, "`shard` must be the only step of its plan")
            .help("remove the other steps: more shards gain more than they would");
        return Err(RefusedStep { step, text: None, refusal: against.refuse(shard::NAME) });
    }
    let (steps, mut protocol) = apply_in_order(original, &written).or_else(|stuck| {
        let hoists = hoists(original, &written[..=stuck.step]);
        let all = [&hoists[..], &written].concat();
        match (!hoists.is_empty()).then(|| apply_in_order(original, &all)) {
            Some(Ok(done)) => Ok(done),
            Some(Err(later))
                if later.step > stuck.step + hoists.len() || stuck.refusal.item.name == "block" =>
            {
                let later = in_source(original, &all, later);
                Err(RefusedStep { step: later.step.saturating_sub(hoists.len()).max(stuck.step), ..later })
            }
            _ => Err(in_source(original, &written, stuck)),
        }
    })?;
    protocol.name.clone_from(&plan.name);
    Ok(Derivation { original: original.name.clone(), steps, protocol })
}

fn apply_in_order(
    original: &Protocol,
    rewrites: &[Rewrite],
) -> Result<(Vec<Applied>, Protocol), RefusedStep> {
    let mut protocol = original.clone();
    let mut steps: Vec<Applied> = Vec::new();
    for (n, rewrite) in rewrites.iter().enumerate() {
        // The previous step's result is already printed.
        let before = steps.last().map_or_else(|| print(original), |last| last.after.clone());
        let stuck = |refusal| RefusedStep { step: n, text: (n > 0).then(|| before.clone()), refusal };
        let rewritten = apply_rewrite(&protocol, rewrite).map_err(stuck)?;
        // Parse the printed text, so that the next refusal's locations refer to the text that it is shown with.
        let after = print(&rewritten.protocol);
        protocol = anabranch_lang::reparse(&after)
            .map_err(|errors| stuck(crate::split::no_protocol(&protocol, &errors).refuse(rewrite.name())))?;
        steps.push(Applied {
            rewrite: rewrite.clone(),
            justification: rewritten.justification,
            before,
            after,
        });
    }
    Ok((steps, protocol))
}

/// For each role, a step that hoists the arithmetic of the blocks whose rules these steps name or move.
fn hoists(original: &Protocol, steps: &[Rewrite]) -> Vec<Rewrite> {
    let heads = steps.iter().flat_map(|step| match step {
        Rewrite::Naming(naming) => vec![naming.head.clone()],
        Rewrite::Split(_, cut) => cut.heads.iter().map(|h| h.head.clone()).collect(),
        _ => Vec::new(),
    });
    let heads: BTreeSet<String> = heads.collect();
    let of_role = |role: &Role| {
        let calculates = heads.iter().filter(|head| !hoist::blocks(original, &role.name, head).is_empty());
        let heads: Vec<Moved> = calculates.map(|head| Moved { head: head.clone(), rule: None }).collect();
        (!heads.is_empty()).then(|| Rewrite::hoist(&role.name, heads))
    };
    original.roles.iter().filter_map(of_role).collect()
}

/// Applies one rewrite, and checks the placement of its result. Each arithmetic error then does what it did before. A panic is refused as a bug.
pub fn apply_rewrite(p: &Protocol, rewrite: &Rewrite) -> Outcome {
    Trials::on(p).apply(rewrite)
}

/// A protocol on which several rewrites are tried. Its arithmetic is [pinned](effects::pinned) once for all of them,
/// since that takes longer than most refusals.
pub(crate) struct Trials<'p> {
    pub p: &'p Protocol,
    pinned: OnceCell<Protocol>,
}

impl<'p> Trials<'p> {
    pub fn on(p: &'p Protocol) -> Trials<'p> {
        Trials { p, pinned: OnceCell::new() }
    }

    /// See [`apply_rewrite`].
    pub fn apply(&self, rewrite: &Rewrite) -> Outcome {
        let apply = || {
            let pinned = self.pinned.get_or_init(|| effects::pinned(self.p));
            let done = rewritten(pinned, rewrite)?;
            let protocol = crate::obligations::stops_only_as_before(pinned, &done.protocol)
                .and_then(|()| super::placement::placed(self.p, effects::unpinned(&done.protocol)));
            Ok(Rewritten { protocol: protocol.map_err(|why| why.refuse(rewrite.name()))?, ..done })
        };
        caught(apply)
            .unwrap_or_else(|panic| Err(crate::split::bug(self.p, &panic.to_string()).refuse(rewrite.name())))
    }
}

/// A panic of the rewriter, with its message.
#[derive(Debug, thiserror::Error)]
#[error("the rewriter panicked: {0}")]
pub(super) struct Panicked(String);

pub(super) fn caught<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).map_err(|panic| {
        let text =
            panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        Panicked(text.unwrap_or_default().to_owned())
    })
}

fn rewritten(p: &Protocol, rewrite: &Rewrite) -> Outcome {
    if p.is_sharded() {
        let against = Violation::new("whole", p.place, format!("`{}` is already sharded", p.name));
        return Err(against.help("give its deployment more shards instead").refuse(rewrite.name()));
    }
    let mut done = match rewrite {
        // No rule changes, so nothing below applies. In particular, responses stay `early`.
        Rewrite::Shard(step) => return shard::shard(p, step),
        // It separates no rules, so nothing below applies.
        Rewrite::Hoist(step) => return hoist::hoist(p, step),
        // All rules stay in their nodes, and messages keep their keys.
        Rewrite::SplitMessage(step) => {
            let done = split_message(p, step)?;
            crate::obligations::keeps_types(p, &done.protocol).map_err(|why| why.refuse(rewrite.name()))?;
            return Ok(done);
        }
        Rewrite::Naming(step) => naming(p, step),
        Rewrite::Split(decoupling, cut) => decoupling.apply(p, cut),
        Rewrite::Cohash { role, key, assume } => {
            cohash::assuming(p, find(p, role, cohash::NAME)?, key, *assume)
        }
        Rewrite::Carry { role, key, assume } => carry::carry(p, find(p, role, carry::NAME)?, key, *assume),
        Rewrite::Partial { role, key, sequencer } => {
            partial::partial(p, find(p, role, partial::NAME)?, key, sequencer)
        }
    }?;
    for keeps in
        [fate::keeps_durable_state, crate::obligations::keeps_types, crate::obligations::keeps_inputs_whole]
    {
        keeps(p, &done.protocol).map_err(|why| why.refuse(rewrite.name()))?;
    }
    if !matches!(rewrite, Rewrite::Carry { .. }) {
        declare_keys(p, &mut done.protocol);
    }
    if !matches!(rewrite, Rewrite::Naming(_))
        && let Some(role) = rewrite.role()
    {
        disable_early_responses(p, role, &mut done.protocol);
    }
    Ok(done)
}

/// An `early` response is sound if its node can only lose the state behind it as a whole. Parts lose state separately,
/// so their responses must wait for durability.
fn disable_early_responses(before: &Protocol, divided: &str, after: &mut Protocol) {
    for rule in before.rules.iter().filter(|rule| before.role(rule.role).name == divided) {
        if let Head::Reply { rel, .. } | Head::Refuse { rel, .. } = rule.head {
            let name = &before.relation(rel).name;
            for relation in after.relations.iter_mut().filter(|relation| relation.name == *name) {
                if let RelationKind::Request(request) = &mut relation.kind {
                    request.early = false;
                }
            }
        }
    }
}

/// Declares the keys that the rules imply for new crossing messages, so that the receiver's evaluation plan can use
/// them. Only keys that hold for all time qualify, since facts of different ticks may meet at the receiver.
fn declare_keys(before: &Protocol, after: &mut Protocol) {
    let known = |name: &str| before.relations.iter().any(|r| r.name == name);
    let new = |r: &Relation| r.kind == RelationKind::Message && r.key.is_none() && !known(&r.name);
    let messages: Vec<usize> = (0..after.relations.len()).filter(|i| new(&after.relations[*i])).collect();
    if messages.is_empty() {
        return;
    }
    let keys = Keys::of(after);
    let found: Vec<Option<usize>> =
        messages.iter().map(|i| keys.leading(RelId(*i as u32), Span::Ever)).collect();
    for (message, key) in messages.into_iter().zip(found) {
        after.relations[message].key = key;
    }
}

/// A role by its name.
fn find(p: &Protocol, name: &str, rewrite: &'static str) -> Result<RoleId, Box<Refusal>> {
    let found = p.roles.iter().position(|r| r.name == name);
    found.map(|i| RoleId(i as u32)).ok_or_else(|| {
        let names: Vec<String> = p.roles.iter().map(|r| format!("`{}`", r.name)).collect();
        let diagnostic = Diagnostic::error("role", p.place.0, format!("there is no role `{name}`"))
            .help(format!("the roles are {}", names.join(", ")));
        Box::new(Refusal::new(crate::Item { rewrite, name: "role" }, diagnostic))
    })
}
