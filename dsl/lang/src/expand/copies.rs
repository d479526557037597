//! Finds the durable state that one part copies to another.
//!
//! The rewriter feeds such a copy with `r_to_part(..) @ me <~ new r(..)`, as a `logged` message. Recovered rows are not
//! `new`, so the runtime needs to know these copies: it refuses a version whose copy would lack such rows.

use crate::ir::summary::mentions;
use crate::ir::{Literal, Protocol, RelId, RelationKind, RoleId, Rule, Version};
use crate::print::rule_text;
use std::collections::BTreeSet;

/// A table or view of which another part keeps a durable copy.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DurableCopy {
    /// The role that has the original.
    pub role: RoleId,
    /// The name of the original.
    pub source: String,
    /// The table in which that role keeps rows until the receiver acknowledges them.
    pub outbox: String,
    /// The relations in the WAL from which the original is derived, or the original itself.
    pub stored: BTreeSet<String>,
    /// The rules of the views that derive it; none for a table.
    pub rules: BTreeSet<String>,
}

/// The durable copies of an expanded protocol.
pub fn durable_copies(p: &Protocol) -> Vec<DurableCopy> {
    p.rules.iter().filter_map(|rule| fed_by(p, rule)).collect()
}

fn fed_by(p: &Protocol, rule: &Rule) -> Option<DurableCopy> {
    let [Literal::Atom(atom)] = &rule.body[..] else { return None };
    let (message, _) = p.relation(rule.head.relation()?).name.rsplit_once("_out")?;
    let (source, outbox) = (p.relation(atom.rel).name.clone(), format!("{message}_log_kept"));
    let is_copy = atom.version == Version::New
        && message.starts_with(&format!("{}_to_", source.replace('.', "_")))
        && p.relations.iter().any(|relation| relation.name == outbox && relation.role == Some(rule.role));
    is_copy.then(|| {
        let (stored, rules) = derivation(p, atom.rel);
        DurableCopy { role: rule.role, source, outbox, stored, rules }
    })
}

/// The durable relations that a relation depends on through views, and the rules of those views.
fn derivation(p: &Protocol, source: RelId) -> (BTreeSet<String>, BTreeSet<String>) {
    let (mut stored, mut rules) = (BTreeSet::new(), BTreeSet::new());
    let (mut seen, mut pending) = (BTreeSet::from([source]), vec![source]);
    while let Some(id) = pending.pop() {
        let relation = p.relation(id);
        match relation.kind {
            RelationKind::View => {
                for rule in p.rules.iter().filter(|rule| rule.head.relation() == Some(id)) {
                    rules.insert(rule_text(p, rule));
                    pending
                        .extend(mentions(rule).iter().map(|read| read.rel).filter(|read| seen.insert(*read)));
                }
            }
            RelationKind::MachineNext(machine) => {
                let inputs = p.machines[machine.index()].writes();
                stored.extend(inputs.iter().map(|input| p.relation(*input).name.clone()));
            }
            _ => stored.extend(relation.durable.then(|| relation.name.clone())),
        }
    }
    (stored, rules)
}
