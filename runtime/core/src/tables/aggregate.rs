//! Aggregated views: each group has an accumulator, from which its row is computed. *Settling* a group recomputes that
//! row.

use super::map::Map;
use std::hash::Hash;

#[derive(Clone, Debug)]
struct Slot<A, O> {
    /// The number of rule matches in the group. With none, the group has no row.
    support: i64,
    state: A,
    /// The row as it was settled last.
    shown: Option<O>,
    dirty: bool,
}

/// Groups by the head's plain columns `G`, with accumulators `A` and aggregated columns `O`.
#[derive(Debug)]
pub struct Aggregated<G, A, O> {
    groups: Map<G, Slot<A, O>>,
    /// Without plain columns there is at most one group, which is stored here instead.
    only: Option<(G, Slot<A, O>)>,
    dirty: Vec<G>,
    visible: usize,
}

super::clone_container!(Aggregated<G, A, O> { [dirty], groups, only, visible });

impl<G, A, O> Default for Aggregated<G, A, O> {
    fn default() -> Self {
        Aggregated { groups: Map::default(), only: None, dirty: Vec::new(), visible: 0 }
    }
}

impl<G: Hash + Eq + Clone, A: Default + Clone, O: Clone + PartialEq> Aggregated<G, A, O> {
    /// A group's accumulators, for adding a rule match (`sign` 1) or retracting one (−1).
    #[inline]
    pub fn change(&mut self, group: G, sign: i64) -> &mut A {
        let dirty = &mut self.dirty;
        let empty = || Slot { support: 0, state: A::default(), shown: None, dirty: false };
        let slot = match const { size_of::<G>() } {
            0 => &mut self.only.get_or_insert_with(|| (group.clone(), empty())).1,
            _ => self.groups.get_or_insert_with(group.clone(), empty),
        };
        if !slot.dirty {
            slot.dirty = true;
            dirty.push(group);
        }
        slot.support += sign;
        &mut slot.state
    }
    /// Whether anything may have to be settled.
    #[inline]
    pub fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }
    /// Takes the groups that may have to be settled. Hand the vector back to [`Aggregated::recycle`].
    #[inline]
    pub fn take_dirty(&mut self) -> Vec<G> {
        std::mem::take(&mut self.dirty)
    }
    /// Keeps a vector's memory for the next tick.
    #[inline]
    pub fn recycle(&mut self, mut groups: Vec<G>) {
        groups.clear();
        if self.dirty.is_empty() {
            self.dirty = groups;
        }
    }
    /// Settles a group, whose row `value` computes. Returns the old and the new row if they differ.
    #[inline]
    pub fn settle(
        &mut self,
        group: &G,
        value: impl FnOnce(&A) -> Option<O>,
    ) -> Option<(Option<O>, Option<O>)> {
        let mut change = None;
        let visible = &mut self.visible;
        let stays = |slot: &mut Slot<A, O>| {
            assert!(slot.support >= 0, "an aggregate lost more than it was given");
            slot.dirty = false;
            let row = if slot.support > 0 { value(&slot.state) } else { None };
            if row != slot.shown {
                *visible += usize::from(row.is_some());
                let old = std::mem::replace(&mut slot.shown, row.clone());
                *visible -= usize::from(old.is_some());
                change = Some((old, row));
            }
            slot.support > 0
        };
        match const { size_of::<G>() } {
            0 => _ = self.only.take_if(|only| !stays(&mut only.1)),
            _ => _ = self.groups.update_or_remove(group, stays),
        }
        change
    }
    /// A group's aggregated columns as settled last.
    #[inline]
    pub fn get(&self, group: &G) -> Option<&O> {
        self.only.as_ref().map(|only| &only.1).or_else(|| self.groups.get(group))?.shown.as_ref()
    }
    /// All rows as last settled, in arbitrary order.
    pub fn iter(&self) -> impl Iterator<Item = (&G, &O)> {
        let only = self.only.iter().map(|(group, slot)| (group, slot));
        only.chain(self.groups.iter()).filter_map(|(group, slot)| Some((group, slot.shown.as_ref()?)))
    }
    /// The number of rows as settled last.
    #[inline]
    pub fn len(&self) -> usize {
        self.visible
    }
    /// Whether there are no rows.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.visible == 0
    }
    /// Removes all groups.
    pub fn clear(&mut self) {
        self.groups.clear();
        self.only = None;
        self.dirty.clear();
        self.visible = 0;
    }
}
