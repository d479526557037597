//! Finds the durable state that one part copies to another.
//!
//! The rewriter feeds such a copy with `r_to_part(..) @ me <~ new r(..)`, as a `logged` message. Recovered rows are not
//! `new`, so the runtime needs to know these copies: it refuses a version whose copy would lack such rows.

use super::{durable_head, forwards, sent_to_self};
use crate::expand::logged::channels;
use crate::ir::summary::mentions;
use crate::ir::{Literal, Protocol, RelId, RelationKind, RoleId, Rule, Version};
use crate::print::rule_text;
use std::collections::BTreeSet;

/// A table or view of which another part keeps a durable copy.
#[derive(Clone, Debug, PartialEq, Eq)]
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

/// The durable copies of `written`. Catalogs store a hash of `rules`, as they are printed from its expansion `plain`.
pub fn durable_copies(written: &Protocol, plain: &Protocol) -> Vec<DurableCopy> {
    let channels = channels(written);
    let fed_by = |rule: &Rule| {
        let [Literal::Atom(atom)] = &rule.body[..] else { return None };
        let message =
            sent_to_self(rule).filter(|_| atom.version == Version::New && forwards(rule, atom.rel))?;
        let channel = channels.iter().find(|one| (one.message, one.sender) == (message, rule.role))?;
        if written.relation(message).role == Some(rule.role) || !reaches_durable_table(written, message) {
            return None;
        }
        let source = written.relation(atom.rel);
        let id = plain.relations.iter().position(|r| (r.role, &r.name) == (source.role, &source.name))?;
        let (stored, rules) = derivation(plain, RelId(id as u32));
        Some(DurableCopy {
            role: rule.role,
            source: source.name.clone(),
            outbox: channel.outbox(),
            stored,
            rules,
        })
    };
    written.rules.iter().filter_map(fed_by).collect()
}

/// Whether rules pass the rows of `message` on unchanged, until they are in a durable table.
fn reaches_durable_table(p: &Protocol, message: RelId) -> bool {
    let (mut seen, mut pending) = (BTreeSet::from([message]), vec![message]);
    while let Some(rel) = pending.pop() {
        for rule in p.rules.iter().filter(|rule| forwards(rule, rel)) {
            if durable_head(p, rule).is_some() {
                return true;
            }
            pending.extend(rule.head.relation().filter(|next| seen.insert(*next)));
        }
    }
    false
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
