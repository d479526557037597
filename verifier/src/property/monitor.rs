//! Checks properties incrementally during a run. It receives changes, and examines only the matches that they can
//! complete.

use super::solve::Driver;
use super::{NodeState, Properties, Violation, Witness};
use crate::engine::{Facts, Row};
use anabranch_core::node::NodePosition;
use anabranch_lang::ir::*;
use std::collections::{BTreeMap, BTreeSet};

/// The rows inserted into and removed from one relation of a node.
#[derive(Clone, Debug)]
pub struct Change {
    /// The node's number.
    pub node: usize,
    /// One of [`Properties::reads`].
    pub rel: RelId,
    /// The inserted rows, in sorted order.
    pub(crate) inserted: Vec<Row>,
    /// The removed rows.
    pub deleted: Vec<Row>,
}

/// Tracks, during one run, the rows of all nodes that properties read.
pub struct Monitor<'p> {
    properties: &'p Properties,
    positions: Vec<NodePosition>,
    rows: Vec<Facts>,
    /// The `sometimes` and `eventually` properties that have held, with their first witness.
    held: BTreeMap<usize, Witness>,
    /// Whether faults have stopped. Until then, no `eventually` is evaluated.
    calm: bool,
    /// See [`Monitor::holding`].
    holding: BTreeSet<usize>,
    /// See [`Monitor::holds_initially`].
    of_nothing: BTreeSet<usize>,
    /// For each property, a bit set of the positive atoms that have matched some row.
    matched: Vec<u64>,
    /// The atoms that have not matched yet, by relation: property, bit and atom.
    open: BTreeMap<RelId, Vec<(usize, u64, &'p Atom)>>,
    /// The nodes whose rows have not been reported yet.
    unreported: BTreeSet<usize>,
    /// The shards that have received a request.
    used_shards: BTreeSet<u32>,
    /// For each `eventually` and shard, a witness if it holds there in the sense of [`Monitor::holding`].
    by_shard: BTreeMap<(usize, u32), Witness>,
}

impl<'p> Monitor<'p> {
    /// Creates a monitor for nodes that have no rows yet.
    pub fn new(properties: &'p Properties, positions: Vec<NodePosition>) -> Monitor<'p> {
        let rows = vec![Facts::new(); positions.len()];
        let mut open: BTreeMap<RelId, Vec<_>> = BTreeMap::new();
        for (i, property) in properties.protocol().invariants.iter().enumerate() {
            for (bit, atom) in properties.asks(property) {
                open.entry(atom.rel).or_default().push((i, bit, atom));
            }
        }
        let read = |position: &NodePosition| {
            let mut roles =
                properties.reads().iter().filter_map(|rel| properties.protocol().relation(*rel).role);
            roles.any(|role| role.index() == usize::from(position.role))
        };
        let mut monitor = Monitor {
            properties,
            of_nothing: BTreeSet::new(),
            unreported: (0..positions.len()).filter(|node| read(&positions[*node])).collect(),
            positions,
            rows,
            held: BTreeMap::new(),
            calm: false,
            holding: BTreeSet::new(),
            matched: vec![0; properties.len()],
            open,
            used_shards: BTreeSet::new(),
            by_shard: BTreeMap::new(),
        };
        monitor.begins_with(|_| Facts::new());
        monitor
    }

    /// Supplies the rows that nodes have before any input: the initial values of variables.
    pub(crate) fn begins_with(&mut self, rows: impl Fn(NodePosition) -> Facts) {
        let properties = self.properties;
        let once = |i: &usize| matches!(properties.of(*i).1, PropertyKind::Eventually { always: false, .. });
        for i in (0..properties.len()).filter(once) {
            let first = Vec::from_iter(self.positions.iter().map(|position| (*position, rows(*position))));
            let states =
                Vec::from_iter(first.iter().map(|(position, rows)| NodeState { position: *position, rows }));
            self.of_nothing.extend(properties.holds(i, &states).map(|_| i));
        }
    }

    /// Whether the property is an `eventually` without `always` that already holds in the initial state, as "no work is
    /// left" does.
    pub(crate) fn holds_initially(&self, property: usize) -> bool {
        self.of_nothing.contains(&property)
    }

    /// Whether evaluating a property now would mistake a node that has not reported yet for an empty one.
    fn lacks_nodes(&self, property: usize) -> bool {
        let mut body = self.properties.protocol().invariants[property].body.iter();
        !self.unreported.is_empty()
            && (self.properties.adds_up(property)
                || body.any(|l| matches!(l, Literal::Atom(atom) if atom.negated)))
    }

    /// Records that faults have stopped. `eventually` properties are evaluated from now on, starting with the current
    /// state.
    pub(crate) fn faults_stopped(&mut self) {
        self.calm = true;
        let eventually = |i: &usize| matches!(self.properties.of(*i).1, PropertyKind::Eventually { .. });
        let judged = (0..self.properties.len()).filter(eventually).filter(|i| !self.lacks_nodes(*i));
        let (judged, mut by_shard) = (Vec::from_iter(judged), std::mem::take(&mut self.by_shard));
        let witness = |i| match self.properties.shards() {
            1 => self.holds(i),
            _ => self.in_all_shards(i, true, &self.states(), &mut by_shard),
        };
        let held: Vec<_> = judged
            .iter()
            .copied()
            .zip(judged.iter().copied().map(witness))
            .filter_map(|(i, w)| Some((i, w?)))
            .collect();
        self.by_shard = by_shard;
        self.holding = held.iter().map(|(i, _)| *i).collect();
        self.held.extend(held);
    }

    /// Records that a node has received a request.
    pub(crate) fn requested(&mut self, node: usize) {
        self.used_shards.insert(self.positions[node].partition);
    }

    /// A witness for an `eventually` of a sharded protocol, if it holds in every used shard. With `now` it must hold in
    /// the current state; otherwise at any time so far.
    fn in_all_shards(
        &self,
        property: usize,
        now: bool,
        states: &[NodeState<'_>],
        by_shard: &mut BTreeMap<(usize, u32), Witness>,
    ) -> Option<Witness> {
        let is_used = |shard: &u32| self.used_shards.is_empty() || self.used_shards.contains(shard);
        let shards = Vec::from_iter((0..self.properties.shards()).filter(is_used));
        for &shard in &shards {
            match self.properties.holds_in(shard, property, states) {
                Some(witness) => _ = by_shard.insert((property, shard), witness),
                None if now => _ = by_shard.remove(&(property, shard)),
                None => {}
            }
        }
        shards
            .iter()
            .map(|shard| by_shard.get(&(property, *shard)))
            .collect::<Option<Vec<_>>>()?
            .pop()
            .cloned()
    }

    /// The `eventually` properties known to hold. One that has `always`, or that
    /// [holds initially](Monitor::holds_initially), must hold now. Any other must have held at some time since faults
    /// stopped.
    pub(crate) fn holding(&self) -> &BTreeSet<usize> {
        &self.holding
    }

    /// For each property, a bit set of the positive atoms that have matched some row ([`Properties::unmatched_atoms`]).
    pub fn matched(&self) -> &[u64] {
        &self.matched
    }

    /// The `sometimes` and `eventually` properties that have held in some state so far.
    pub fn held(&self) -> &BTreeMap<usize, Witness> {
        &self.held
    }

    /// Whether a property's body holds now.
    pub fn holds(&self, property: usize) -> Option<Witness> {
        self.properties.holds(property, &self.states())
    }

    /// Describes some of the rows that a property's counts and sums range over.
    pub fn counted(&self, property: usize) -> Option<String> {
        self.properties.counted(property, &self.states(), &[])
    }

    /// Describes the `if` condition that keeps a property's body from holding now, if the cause is a condition.
    pub fn obstacle(&self, property: usize) -> Option<String> {
        self.properties.obstacle(property, &self.states())
    }

    fn states(&self) -> Vec<NodeState<'_>> {
        self.positions
            .iter()
            .zip(&self.rows)
            .map(|(position, rows)| NodeState { position: *position, rows })
            .collect()
    }

    /// Reports a node's state after a macro-step. `rows` must include its relations in [`Properties::reads`]; others
    /// are ignored. Returns each `never` that an inserted or removed row violates, with one witness.
    ///
    /// All other nodes are assumed to be as last reported. If some of them have run meanwhile, report all of them in
    /// one call of [`Monitor::states_are`].
    pub fn tick(&mut self, node: usize, rows: &Facts) -> Vec<Violation> {
        self.states_are([(node, rows)])
    }

    /// Reports the states of several nodes at one moment. All are updated before any property is checked, because one
    /// node's new state together with another's old state may never have existed.
    pub fn states_are<'f>(&mut self, nodes: impl IntoIterator<Item = (usize, &'f Facts)>) -> Vec<Violation> {
        let none = BTreeSet::new();
        let mut changes = Vec::new();
        for (node, rows) in nodes {
            for rel in self.properties.reads() {
                let before = self.rows[node].get(rel).unwrap_or(&none);
                let after = rows.get(rel).unwrap_or(&none);
                let inserted = after.difference(before).cloned().collect();
                let deleted = before.difference(after).cloned().collect();
                changes.push(Change { node, rel: *rel, inserted, deleted });
            }
        }
        self.changed(changes)
    }

    /// How many rows a relation of a node has.
    pub fn count(&self, node: usize, rel: RelId) -> usize {
        self.rows[node].get(&rel).map_or(0, BTreeSet::len)
    }

    /// Like [`Monitor::states_are`], for a caller that knows the changes.
    pub fn changed(&mut self, changes: impl IntoIterator<Item = Change>) -> Vec<Violation> {
        let mut added: Vec<(usize, RelId, Vec<Row>)> = Vec::new();
        let mut removed = BTreeSet::new();
        // No change triggers a body that holds from the start, so check everything once all nodes have reported.
        let mut first = false;
        for Change { node, rel, inserted, deleted } in changes {
            first |= self.unreported.remove(&node) && self.unreported.is_empty();
            if inserted.is_empty() && deleted.is_empty() {
                continue;
            }
            let rows = self.rows[node].entry(rel).or_default();
            deleted.iter().for_each(|row| _ = rows.remove(row));
            rows.extend(inserted.iter().cloned());
            if !deleted.is_empty() {
                removed.insert(rel);
            }
            if !inserted.is_empty() {
                added.push((node, rel, inserted));
            }
        }
        if added.is_empty() && removed.is_empty() && !first {
            return Vec::new();
        }
        for (node, rel, rows) in &added {
            let Some(open) = self.open.get_mut(rel) else { continue };
            open.retain(|(property, bit, atom)| {
                let fits = rows.iter().any(|row| self.properties.fits(atom, self.positions[*node], row));
                self.matched[*property] |= if fits { *bit } else { 0 };
                !fits
            });
        }
        self.look(&added, &removed, first)
    }

    fn look(
        &mut self,
        added: &[(usize, RelId, Vec<Row>)],
        removed: &BTreeSet<RelId>,
        first: bool,
    ) -> Vec<Violation> {
        let properties = self.properties;
        let (mut holding, mut by_shard) =
            (std::mem::take(&mut self.holding), std::mem::take(&mut self.by_shard));
        let states = self.states();
        let mut violations = Vec::new();
        let mut held = Vec::new();
        for i in 0..properties.len() {
            let (_, kind) = properties.of(i);
            let (eventually, always) = match kind {
                PropertyKind::Eventually { always, .. } => (true, always || self.holds_initially(i)),
                _ => (false, false),
            };
            if eventually && !self.calm
                || kind != PropertyKind::Never && !always && self.held.contains_key(&i)
            {
                continue;
            }
            let body = &properties.protocol().invariants[i].body;
            let atoms = || {
                body.iter().enumerate().filter_map(|(k, l)| match l {
                    Literal::Atom(atom) => Some((k, atom)),
                    _ => None,
                })
            };
            if self.lacks_nodes(i) {
                continue;
            }
            // A removed row can complete a body only through a negated atom. Any change can do so through a sum or a
            // count.
            let whole = first
                || always
                || atoms().any(|(_, a)| a.negated && removed.contains(&a.rel))
                || !atoms().any(|(_, a)| !a.negated && properties.reads().contains(&a.rel))
                || properties.adds_up(i);
            let witness = if eventually && properties.shards() > 1 {
                self.in_all_shards(i, always, &states, &mut by_shard)
            } else if whole {
                properties.holds(i, &states)
            } else {
                let drivers = atoms().filter(|(_, a)| !a.negated).flat_map(|(k, a)| {
                    let rows = added.iter().filter(move |(_, rel, _)| *rel == a.rel);
                    rows.flat_map(move |(node, _, rows)| rows.iter().map(move |row| (k, *node, row)))
                });
                let mut drivers = drivers;
                drivers.find_map(|(atom, node, row)| {
                    properties.solve(i, &states, Some(Driver { atom, node, row }))
                })
            };
            if always && witness.is_none() {
                holding.remove(&i);
            } else if eventually && witness.is_some() {
                holding.insert(i);
            }
            match (witness, kind) {
                (None, _) => {}
                (Some(witness), PropertyKind::Never) => {
                    violations.push(properties.violation(i, witness, &states))
                }
                (Some(witness), _) => held.push((i, witness)),
            }
        }
        drop(states);
        (self.holding, self.by_shard) = (holding, by_shard);
        self.held.extend(held);
        violations
    }
}
