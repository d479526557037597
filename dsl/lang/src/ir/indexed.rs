//! Finds rules by relation and by block, so that a pass over all relations does not scan all rules for each.

use super::query::atoms;
use super::{GroupId, Protocol, RelId, Rule, RuleId};
use std::collections::BTreeMap;
use std::ops::Deref;

/// A protocol with indexes of its rules. Every list of rules is in the protocol's order.
pub(crate) struct Indexed<'p> {
    protocol: &'p Protocol,
    heads: Vec<Vec<RuleId>>,
    readers: Vec<Vec<RuleId>>,
    blocks: BTreeMap<GroupId, Vec<RuleId>>,
}

impl<'p> Indexed<'p> {
    pub(crate) fn new(protocol: &'p Protocol) -> Indexed<'p> {
        let mut heads: Vec<Vec<RuleId>> = vec![Vec::new(); protocol.relations.len()];
        let mut readers = heads.clone();
        let mut blocks: BTreeMap<GroupId, Vec<RuleId>> = BTreeMap::new();
        for (id, rule) in (0..).map(RuleId).zip(&protocol.rules) {
            if let Some(rel) = rule.head.relation() {
                heads[rel.index()].push(id);
            }
            for (atom, _) in atoms(&rule.body) {
                if readers[atom.rel.index()].last() != Some(&id) {
                    readers[atom.rel.index()].push(id);
                }
            }
            if let Some((block, _)) = rule.on {
                blocks.entry(block).or_default().push(id);
            }
        }
        Indexed { protocol, heads, readers, blocks }
    }

    pub(crate) fn rule(&self, id: RuleId) -> &'p Rule {
        &self.protocol.rules[id.index()]
    }

    /// The rules whose head names a relation, with any operator.
    pub(crate) fn with_head(&self, rel: RelId) -> impl Iterator<Item = &'p Rule> + Clone {
        self.lookup(self.ids_with_head(rel))
    }

    /// The ids of [`Indexed::with_head`].
    pub(crate) fn ids_with_head(&self, rel: RelId) -> &[RuleId] {
        &self.heads[rel.index()]
    }

    /// The rules whose body has an atom of a relation, of any version and sign. Lookups do not count.
    pub(crate) fn with_atom(&self, rel: RelId) -> impl Iterator<Item = &'p Rule> + Clone {
        self.lookup(self.ids_with_atom(rel))
    }

    /// The ids of [`Indexed::with_atom`].
    pub(crate) fn ids_with_atom(&self, rel: RelId) -> &[RuleId] {
        &self.readers[rel.index()]
    }

    /// The rules of an `on` block; none for `None`.
    pub(crate) fn in_block(&self, block: Option<GroupId>) -> impl Iterator<Item = &'p Rule> + Clone {
        self.lookup(block.and_then(|block| self.blocks.get(&block)).map_or(&[][..], Vec::as_slice))
    }

    fn lookup(&self, ids: &[RuleId]) -> impl Iterator<Item = &'p Rule> + Clone {
        let rules: &'p [Rule] = &self.protocol.rules;
        ids.iter().map(move |id| &rules[id.index()])
    }
}

impl Deref for Indexed<'_> {
    type Target = Protocol;

    fn deref(&self) -> &Protocol {
        self.protocol
    }
}
