//! Properties along a run: told of changes, it looks only at what they can have completed.

use super::solve::Driver;
use super::{NodeState, Properties, Violation, Witness};
use crate::engine::{Facts, Row};
use anabranch_core::node::Seat;
use anabranch_lang::ir::*;
use std::collections::{BTreeMap, BTreeSet};

/// What came to a relation of a node and what went.
#[derive(Clone, Debug)]
pub struct Change {
    /// The node's number.
    pub node: usize,
    /// One of [`Properties::reads`].
    pub rel: RelId,
    /// Rows that were not there, in order.
    pub came: Vec<Row>,
    /// Rows that are there no more.
    pub went: Vec<Row>,
}

/// The rows that properties read, of all nodes, along one run.
pub struct Monitor<'p> {
    properties: &'p Properties,
    seats: Vec<Seat>,
    rows: Vec<Facts>,
    /// `sometimes` and `eventually` that held, with their first witness.
    held: BTreeMap<usize, Witness>,
    /// Whether faults have stopped: before that, no `eventually` counts.
    calm: bool,
    /// See [`Monitor::holding`].
    holding: BTreeSet<usize>,
    /// See [`Monitor::holds_of_nothing`].
    of_nothing: BTreeSet<usize>,
    /// By property, which of its positive atoms have matched some row, as bits.
    matched: Vec<u64>,
    /// Those that have not, by relation: property, bit and atom.
    open: BTreeMap<RelId, Vec<(usize, u64, &'p Atom)>>,
    /// Nodes of whose rows it has not been told yet.
    untold: BTreeSet<usize>,
    /// The shards that have received a request.
    used_shards: BTreeSet<u32>,
    /// By `eventually` and shard: how it has held there, as [`Monitor::holding`] counts that.
    by_shard: BTreeMap<(usize, u32), Witness>,
}

impl<'p> Monitor<'p> {
    /// A monitor of nodes that hold nothing yet.
    pub fn new(properties: &'p Properties, seats: Vec<Seat>) -> Monitor<'p> {
        let rows = vec![Facts::new(); seats.len()];
        let mut open: BTreeMap<RelId, Vec<_>> = BTreeMap::new();
        for (i, property) in properties.protocol().invariants.iter().enumerate() {
            for (bit, atom) in properties.asks(property) {
                open.entry(atom.rel).or_default().push((i, bit, atom));
            }
        }
        let read = |seat: &Seat| {
            let mut roles =
                properties.reads().iter().filter_map(|rel| properties.protocol().relation(*rel).role);
            roles.any(|role| role.index() == usize::from(seat.role))
        };
        let mut monitor = Monitor {
            properties,
            of_nothing: BTreeSet::new(),
            untold: (0..seats.len()).filter(|node| read(&seats[*node])).collect(),
            seats,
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

    /// Says which rows nodes have before any input: the first values of variables.
    pub fn begins_with(&mut self, rows: impl Fn(Seat) -> Facts) {
        let properties = self.properties;
        let once = |i: &usize| matches!(properties.of(*i).1, PropertyKind::Eventually { always: false, .. });
        for i in (0..properties.len()).filter(once) {
            let first = Vec::from_iter(self.seats.iter().map(|seat| (*seat, rows(*seat))));
            let states = Vec::from_iter(first.iter().map(|(seat, rows)| NodeState { seat: *seat, rows }));
            self.of_nothing.extend(properties.holds(i, &states).map(|_| i));
        }
    }

    /// Whether it is a plain `eventually` that holds without any rows but those, as "nothing is left to do" does before the work has begun.
    pub fn holds_of_nothing(&self, property: usize) -> bool {
        self.of_nothing.contains(&property)
    }

    /// Whether a property would take a node that has not begun for an empty one.
    fn lacks_nodes(&self, property: usize) -> bool {
        let mut body = self.properties.protocol().invariants[property].body.iter();
        !self.untold.is_empty()
            && (self.properties.adds_up(property)
                || body.any(|l| matches!(l, Literal::Atom(atom) if atom.negated)))
    }

    /// Faults have stopped: from here on `eventually` counts, beginning with what is now.
    pub fn calm(&mut self) {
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

    /// A node has received a request.
    pub(crate) fn requested(&mut self, node: usize) {
        self.used_shards.insert(self.seats[node].partition);
    }

    /// How an `eventually` of a sharded protocol holds, if it does in every shard that is used: now, or else at any time so far.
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

    /// `eventually` that hold as far as is known: those with `always`, or that hold of nothing, now; others at some time since faults have stopped.
    pub fn holding(&self) -> &BTreeSet<usize> {
        &self.holding
    }

    /// By property, which of its positive atoms have matched some row ([`Properties::unasked`]).
    pub fn matched(&self) -> &[u64] {
        &self.matched
    }

    /// `sometimes` and `eventually` that have held in some state so far.
    pub fn held(&self) -> &BTreeMap<usize, Witness> {
        &self.held
    }

    /// Whether a property's body holds now.
    pub fn holds(&self, property: usize) -> Option<Witness> {
        self.properties.holds(property, &self.states())
    }

    /// Some of what a property's counts and sums go through, for people.
    pub fn counted(&self, property: usize) -> Option<String> {
        self.properties.counted(property, &self.states(), &[])
    }

    /// The condition that keeps a property's body from holding now, if it is one, for people.
    pub fn obstacle(&self, property: usize) -> Option<String> {
        self.properties.obstacle(property, &self.states())
    }

    fn states(&self) -> Vec<NodeState<'_>> {
        self.seats.iter().zip(&self.rows).map(|(seat, rows)| NodeState { seat: *seat, rows }).collect()
    }

    /// A node's state after a macro-step: at least its relations in [`Properties::reads`], others are ignored.
    /// Returns each `never` that a new or missing row makes hold, with one witness.
    ///
    /// All other nodes are taken to be as they were last told of: if some of them have run since, tell of all of
    /// them in one call of [`Monitor::states_are`].
    pub fn tick(&mut self, node: usize, rows: &Facts) -> Vec<Violation> {
        self.states_are([(node, rows)])
    }

    /// The states of some nodes, all of one moment. They are taken over together before any property is asked:
    /// a new state beside another node's old one is a state that never was.
    pub fn states_are<'f>(&mut self, nodes: impl IntoIterator<Item = (usize, &'f Facts)>) -> Vec<Violation> {
        let none = BTreeSet::new();
        let mut changes = Vec::new();
        for (node, rows) in nodes {
            for rel in self.properties.reads() {
                let before = self.rows[node].get(rel).unwrap_or(&none);
                let after = rows.get(rel).unwrap_or(&none);
                let came = after.difference(before).cloned().collect();
                let went = before.difference(after).cloned().collect();
                changes.push(Change { node, rel: *rel, came, went });
            }
        }
        self.changed(changes)
    }

    /// How many rows a relation of a node has.
    pub fn count(&self, node: usize, rel: RelId) -> usize {
        self.rows[node].get(&rel).map_or(0, BTreeSet::len)
    }

    /// The same as [`Monitor::states_are`] for who knows what has changed.
    pub fn changed(&mut self, changes: impl IntoIterator<Item = Change>) -> Vec<Violation> {
        let mut added: Vec<(usize, RelId, Vec<Row>)> = Vec::new();
        let mut removed = BTreeSet::new();
        // What holds from the start is completed by no change.
        let mut first = false;
        for Change { node, rel, came, went } in changes {
            first |= self.untold.remove(&node) && self.untold.is_empty();
            if came.is_empty() && went.is_empty() {
                continue;
            }
            let rows = self.rows[node].entry(rel).or_default();
            went.iter().for_each(|row| _ = rows.remove(row));
            rows.extend(came.iter().cloned());
            if !went.is_empty() {
                removed.insert(rel);
            }
            if !came.is_empty() {
                added.push((node, rel, came));
            }
        }
        if added.is_empty() && removed.is_empty() && !first {
            return Vec::new();
        }
        for (node, rel, rows) in &added {
            let Some(open) = self.open.get_mut(rel) else { continue };
            open.retain(|(property, bit, atom)| {
                let fits = rows.iter().any(|row| self.properties.fits(atom, self.seats[*node], row));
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
                PropertyKind::Eventually { always, .. } => (true, always || self.holds_of_nothing(i)),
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
            // A row that went can complete a body only through a negated atom; any row through a sum or a count.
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
