//! The cone of a cut: the downstream rules and relations that depend on crossing facts. The rest of the downstream part
//! depends only on its own inputs.
//!
//! A rule whose only event is a timer counts as outside the cone, even if the timer's rows are inside: the original
//! fires a row exactly when the rewritten protocol does. Each rewrite must check that such a rule reads nothing else of
//! the cone.

use super::sides::{Side, Sides};
use super::violation::Violation;
use super::walk::{Form, Mention};
use anabranch_lang::ir::{Head, Literal, RelId, RelationKind, RuleId};
use std::collections::BTreeSet;

/// The rules and relations of the downstream side that depend on crossing facts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cone {
    /// Relations that cross or depend on crossing facts, including timers whose rows do.
    pub relations: BTreeSet<RelId>,
    /// Rules that read one of these relations, except the rules in `timed`.
    pub rules: BTreeSet<RuleId>,
    /// Rules whose only event is a timer whose rows are in the cone.
    pub timed: BTreeSet<RuleId>,
}

impl Cone {
    /// The cone of a cut on its downstream side.
    pub fn of(s: &Sides<'_>) -> Cone {
        let down = s.up.other();
        let mut cone = Cone::default();
        cone.relations.extend(s.crossings.iter().filter(|c| c.to == down).map(|c| c.rel));
        loop {
            let before = (cone.relations.len(), cone.rules.len(), cone.timed.len());
            for (rel, _) in s.relations.iter().filter(|(_, side)| **side == down) {
                if s.timer_reads(*rel).iter().any(|m| cone.relations.contains(&m.rel)) {
                    cone.relations.insert(*rel);
                }
                // A machine's outputs depend on all its inputs.
                if let Some(m) = s.p.machines.iter().find(|m| m.outputs().contains(rel))
                    && m.inputs().iter().any(|r| cone.relations.contains(r))
                {
                    cone.relations.insert(*rel);
                }
            }
            for id in s.rules_on(down) {
                let reads = s.reads(id);
                if !reads.iter().any(|m| cone.relations.contains(&m.rel)) {
                    continue;
                }
                if timer_of(s, id).is_some_and(|t| cone.relations.contains(&t)) {
                    cone.timed.insert(id);
                    continue;
                }
                cone.rules.insert(id);
                // A `forget` rule may see its events late or never, so the relation that it deletes from does not join
                // the cone.
                if matches!(s.rule(id).head, Head::Delete { forget: true, .. }) {
                    continue;
                }
                cone.relations.extend(super::walk::changes(s.p, s.rule(id)));
            }
            if before == (cone.relations.len(), cone.rules.len(), cone.timed.len()) {
                return cone;
            }
        }
    }
}

/// The timer that is a rule's only event, if any.
pub(crate) fn timer_of(s: &Sides<'_>, id: RuleId) -> Option<RelId> {
    let reads = s.reads(id);
    let mut events = reads.iter().filter(|m| m.drives(s.p));
    let first = events.next()?;
    let timer = matches!(s.relation(first.rel).kind, RelationKind::Timer(_))
        && matches!(first.form, Form::Atom { .. });
    (timer && events.next().is_none() && s.side(first.rel) == s.rules.get(&id).copied()).then_some(first.rel)
}

/// The downstream side, which contains the cone.
pub fn down(s: &Sides<'_>) -> Side {
    s.up.other()
}

/// A `forget` rule may run late, but not early. Checks that it does not depend on the absence of facts that may be in
/// flight.
pub(crate) fn forgets_early(
    s: &Sides<'_>,
    cone: &Cone,
    id: RuleId,
    item: &'static str,
) -> Result<(), Violation> {
    let drives = |literal: &&Literal| {
        super::walk::body_mentions(std::slice::from_ref(*literal)).iter().any(|m| m.drives(s.p))
    };
    if s.rule(id).body.iter().filter(drives).count() > 1 {
        return Err(Violation::new(
            "one-atom",
            s.rule(id).place,
            "two events from different ticks may be joined here",
        )
        .here("one of them is late")
        .help("let a `forget` rule have one event"));
    }
    let absent = |m: &Mention<'_>| !matches!(m.form, Form::Atom { negated: false, .. });
    let Some(m) = s.reads(id).into_iter().find(|m| absent(m) && cone.relations.contains(&m.rel)) else {
        return Ok(());
    };
    Err(Violation::new(
        item,
        m.place,
        format!("`{}` may be in flight, so its absence cannot justify a `forget`", s.name(m.rel)),
    )
    .here("read here")
    .label(s.rule(id).place, "in this rule")
    .help("base the `forget` on rows that are present"))
}
