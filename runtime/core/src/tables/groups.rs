//! The groups of an aggregated event. They are filled within a tick, read once, and cleared.

use super::positions::Positions;
use super::row::{Row, hash_row};

/// Accumulators by group, in order of first contribution.
#[derive(Debug)]
pub struct EventGroups<G, A> {
    groups: Vec<(G, A)>,
    index: Positions,
}

super::clone_container!(EventGroups<G, A> { [groups], index });

impl<G, A> Default for EventGroups<G, A> {
    fn default() -> Self {
        EventGroups { groups: Vec::new(), index: Positions::default() }
    }
}

impl<G: Row, A: Default> EventGroups<G, A> {
    /// The accumulator of a group.
    #[inline]
    pub fn group(&mut self, group: G) -> &mut A {
        let groups = &mut self.groups;
        // Most aggregates have one group, or get their rows group by group.
        if let Some(last) = groups.len().checked_sub(1).filter(|&last| groups[last].0 == group) {
            return &mut self.groups[last].1;
        }
        let hash_at = |at: u32, columns| hash_row(&groups[at as usize].0, columns);
        let hash = hash_row(&group, self.index.catch_up(groups.len(), &hash_at));
        match self.index.find_or_add(hash, |&at| groups[at as usize].0 == group, &hash_at) {
            Some(at) => &mut self.groups[at].1,
            None => &mut self.groups.push_mut((group, A::default())).1,
        }
    }
    /// The accumulator of a group, if the group exists.
    pub fn get(&self, group: &G) -> Option<&A> {
        let groups = &self.groups;
        let at =
            self.index.find(hash_row(group, self.index.columns()), |&at| groups[at as usize].0 == *group)?;
        Some(&groups[at].1)
    }
    /// All groups.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &(G, A)> {
        self.groups.iter()
    }
    /// All groups, mutably.
    #[inline]
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut (G, A)> {
        self.groups.iter_mut()
    }
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }
    /// Removes all groups, and keeps the memory.
    #[inline]
    pub fn clear(&mut self) {
        super::clear(&mut self.groups);
        self.index.clear();
    }
}
