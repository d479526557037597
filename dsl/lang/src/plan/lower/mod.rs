//! Lowering: from the checked rules of a role to its plan.
//!
//! The stages are:
//! 1. Rules become logical rules (`logical`, `translate`, `heads`), with hidden relations where needed (`hidden`).
//! 2. [`super::facts::removable`] decides which relations can lose rows.
//! 3. Rules over state become delta pipelines (`views`), and rules driven by events become steps (`steps`).
//! 4. The analyses in [`super::facts`] add the facts that make the plan cheap to run.
//!
//! The protocol must have passed all checks. Lowering panics on unbound variables or an unstratified program.

mod bounds;
mod builder;
mod fuse;
mod heads;
mod hidden;
pub(crate) mod inline;
pub(crate) mod logical;
mod order;
mod ranges;
mod slots;
mod steps;
#[doc(hidden)]
pub mod translate;
mod views;

pub(crate) use builder::index_of;
#[doc(hidden)]
pub use builder::is_event;
pub(crate) use steps::aggregate;

use super::facts;
use super::step::RolePlan;
use crate::ir;
use builder::Builder;
use logical::Lit;
use std::collections::BTreeMap;

/// The plan of a role.
///
/// # Panics
/// If the protocol did not pass the checks.
pub fn lower(protocol: &ir::Protocol, role: ir::RoleId) -> RolePlan {
    let mut b = Builder::new(protocol, role);
    b.timers();
    for (id, rule) in protocol.rules_of(role) {
        b.rule(id, rule);
    }
    for rule in b.rules.clone() {
        for lit in &rule.body {
            if let Lit::Atom(a) = lit {
                let track = &mut b.relations[a.rel.index()].track;
                track.new |= a.version == super::Version::New;
                track.old |= a.version == super::Version::Old;
            }
        }
    }
    facts::removable::decide(&mut b.relations, &b.rules, &b.standing);
    let views = views::views(&mut b);
    let steps = steps::steps(&mut b, &views);
    let mut plan = RolePlan {
        role,
        relations: b.relations,
        of: b.of,
        init: views.init,
        units: views.units,
        recursive: views.recursive,
        standing: views.standing,
        steps,
        sends: BTreeMap::new(),
        answers: BTreeMap::new(),
    };
    facts::decide(protocol, &mut plan, &b.rules, &b.keys);
    builder::primaries(&mut plan.relations);
    // Fusing and inlining renumber variables. One that is bound twice would compile, and give wrong rows.
    for p in facts::distinct::pipelines_mut(&mut plan.steps) {
        for tail in &p.tails {
            let bound = fuse::bound_before_head(p, tail);
            let once = |slot: &super::Slot| bound.iter().filter(|other| *other == slot).count() == 1;
            assert!(bound.iter().chain(&tail.emit.slots()).all(once), "a variable is bound once");
        }
    }
    plan
}
