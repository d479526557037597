//! What a settled step shows: outputs, alarms, the tables of the original, and rows that are not where their routing says.
//!
//! Two protocols generate different ids for the same thing. So each id gets a *canonical name* in the step in which it is
//! first seen, which depends only on the rows that contain it.

use super::State;
use crate::engine::Row;
use crate::eval::ty::Ty;
use crate::model::World;
use crate::model::local::TickOut;
use crate::tick_values::hash;
use crate::workload::call::replaced;
use anabranch_core::id::Id;
use anabranch_core::value::Value;
use anabranch_lang::ir::{
    Combination, Lattice, Reconstruction, RelId, Relation, RoleId, Routing, TableSource,
};
use std::collections::{BTreeMap, BTreeSet};

/// The `node` of canonical ids.
const CANONICAL: u32 = u32::MAX;

/// One part of an observation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(in crate::equivalence) enum Aspect {
    /// Whether a node stops.
    Stop,
    /// The rows of a table, named `role.table`, that are in another partition than their routing says.
    Misplaced(String),
    /// The first response to the request of a step: `refused` or `redirected` if it is no reply, and then its values.
    Response(u32),
    /// The rows of a call or durable event.
    Effect(String),
    /// The texts of an instance's `alarm` or `warning`: those at any time of the step, or at its end.
    Alarm { of: String, is_final: bool },
    /// A [`TableSource`], by its index, at an instance.
    Table(usize, u32),
}

/// The rows of each aspect that has some.
pub(in crate::equivalence) type Observation = BTreeMap<Aspect, BTreeSet<Row>>;

/// The nodes that hold one table of one instance, each with its relation.
struct Table {
    aspect: Aspect,
    how: Reconstruction,
    holders: Vec<(usize, RelId)>,
    /// The initial value of a variable that is shared out.
    initial: i128,
}

/// Observes the nodes of one world.
pub(in crate::equivalence) struct Observer {
    tables: Vec<Table>,
    /// By node: its alarms and warnings, each with a name that all parts of the instance share.
    alarms: Vec<Vec<(RelId, String)>>,
    /// The tables whose routing names one partition for each row, by node.
    routed: Vec<(usize, RelId, Aspect)>,
}

impl Observer {
    /// Creates the observer of the original, or else of the rewritten protocol.
    pub fn new(world: &mut World, sources: &[TableSource], is_original: bool, with_alarms: bool) -> Observer {
        let (p, first) = (world.system.protocol.clone(), world.first().locals);
        let own = |node: usize| {
            let role = RoleId(world.positions[node].role.into());
            (0..)
                .map(RelId)
                .zip(&p.relations)
                .filter(move |(_, r)| r.role == Some(role))
                .map(move |r| (role, r))
        };
        let mut tables = BTreeMap::new();
        for (number, source) in sources.iter().enumerate() {
            let roles = if is_original { std::slice::from_ref(&source.role) } else { &source.holders };
            for (node, position) in world.positions.iter().enumerate() {
                let found = own(node)
                    .find(|(role, (_, r))| r.name == source.table && roles.contains(&p.role(*role).name));
                let Some((_, (rel, _))) =
                    found.filter(|_| !matches!(source.how, Reconstruction::Impossible(_)))
                else {
                    continue;
                };
                let table = tables.entry((number, position.instance)).or_insert_with(|| Table {
                    aspect: Aspect::Table(number, position.instance),
                    how: source.how.clone(),
                    holders: Vec::new(),
                    initial: rows(world, first[node], rel).find_map(|row| integer(row)).unwrap_or(0),
                });
                table.holders.push((node, rel));
            }
        }
        let alarms = |node: usize| {
            let alarms = own(node).filter(|(_, (_, relation))| with_alarms && relation.is_alarm());
            let name = |role, r: &Relation| {
                format!("`{}` of {}.{}", r.name, p.role(p.family(role)).name, world.positions[node].instance)
            };
            alarms.map(|(role, (rel, relation))| (rel, name(role, relation))).collect()
        };
        let routed = |node: usize| {
            let tables = own(node).filter(|(_, (_, r))| {
                r.is_table() && matches!(r.routing, Some(Routing::By(_) | Routing::To(_)))
            });
            let aspect = |role, r: &Relation| Aspect::Misplaced(format!("{}.{}", p.role(role).name, r.name));
            Vec::from_iter(tables.map(|(role, (rel, r))| (node, rel, aspect(role, r))))
        };
        Observer {
            routed: (0..world.positions.len()).flat_map(routed).collect(),
            tables: tables.into_values().collect(),
            alarms: (0..world.positions.len()).map(alarms).collect(),
        }
    }

    pub(super) fn note_alarms(&self, world: &World, state: &mut State, node: usize) {
        state.outputs.extend(self.alarms(world, state.locals[node], node, false));
    }

    fn alarms(&self, world: &World, local: u32, node: usize, is_final: bool) -> Vec<(Aspect, Row)> {
        let texts = |(rel, of): &(RelId, String)| {
            Vec::from_iter(
                rows(world, local, *rel).map(|row| (Aspect::Alarm { of: of.clone(), is_final }, row.clone())),
            )
        };
        self.alarms[node].iter().flat_map(texts).collect()
    }

    pub(super) fn note_outputs(&self, world: &World, state: &mut State, tick: &TickOut) {
        let replies = tick.answered.iter().map(|(_, attempt, answer)| {
            let response = world.answers.get(*answer);
            (
                attempt,
                [Vec::from_iter(response.refused.then(|| word("refused"))), response.values.clone()].concat(),
            )
        });
        let redirects = tick
            .redirected
            .iter()
            .map(|(_, attempt, to)| (attempt, vec![word("redirected"), Value::Int((*to).into())]));
        for (attempt, row) in replies.chain(redirects) {
            let step = world.op_of(*attempt);
            if state.answered >> step & 1 == 0 {
                state.answered |= 1 << step;
                state.outputs.insert((Aspect::Response(step), row));
            }
        }
        for (rel, row) in &tick.effects {
            state
                .outputs
                .insert((Aspect::Effect(world.system.protocol.relation(*rel).name.clone()), row.clone()));
        }
    }

    /// Ends a step.
    pub(super) fn observe(&self, world: &World, mut state: State) -> (State, Observation) {
        let mut facts = Vec::from_iter(std::mem::take(&mut state.outputs));
        state.inputs.clear();
        if state.has_stopped {
            return (state, [(Aspect::Stop, [Vec::new()].into())].into());
        }
        facts.extend(
            (0..state.locals.len()).flat_map(|node| self.alarms(world, state.locals[node], node, true)),
        );
        for table in &self.tables {
            facts.extend(table.rows(world, &state).into_iter().map(|row| (table.aspect.clone(), row)));
        }
        for (node, rel, aspect) in &self.routed {
            let is_elsewhere = |row: &&Row| {
                world.system.receivers(*rel, world.positions[*node].instance, row) != [*node as u32]
            };
            facts.extend(
                rows(world, state.locals[*node], *rel)
                    .filter(is_elsewhere)
                    .map(|row| (aspect.clone(), row.clone())),
            );
        }
        name_new_ids(&facts, &mut state.ids);
        let mut seen = Observation::new();
        for (aspect, row) in facts {
            seen.entry(aspect).or_default().insert(if state.ids.is_empty() {
                row
            } else {
                canonical(&row, &state.ids)
            });
        }
        (state, seen)
    }
}

impl Table {
    fn rows(&self, world: &World, state: &State) -> Vec<Row> {
        let (p, each) = (&world.system.protocol, self.holders.iter());
        let each = Vec::from_iter(
            each.map(|(node, rel)| BTreeSet::from_iter(rows(world, state.locals[*node], *rel))),
        );
        let (relation, all) =
            (p.relation(self.holders[0].1), each.iter().flatten().map(|row| (*row).clone()));
        let Reconstruction::Shares(combination) = self.how else {
            let differ = self.how == Reconstruction::Copy && each.iter().any(|rows| *rows != each[0]);
            return merged(relation, all)
                .into_iter()
                .chain(differ.then(|| vec![word("the copies differ")]))
                .collect();
        };
        let sum = || {
            all.clone()
                .filter_map(|row| integer(&row))
                .fold(self.initial, |sum, n| sum.saturating_add(n - self.initial))
        };
        let total = match (combination, Ty::parse(&relation.columns[0].ty, p)) {
            (Combination::Max, _) => return Vec::from_iter(all.max()),
            (Combination::Min, _) => return Vec::from_iter(all.min()),
            (Combination::WrappingSum, Ty::Int(width)) => width.wrap(sum()),
            (Combination::SaturatingSum, Ty::Int(width)) => sum().min(width.max()),
            _ => sum(),
        };
        vec![vec![Value::Int(total)]]
    }
}

/// The rows of a relation in a node's state.
fn rows(world: &World, local: u32, rel: RelId) -> impl Iterator<Item = &Row> {
    let facts = world.locals.key(local).rows.iter().map(|fact| world.facts.get(*fact));
    facts.filter(move |fact| fact.rel == rel).map(|fact| &fact.row)
}

/// Merges the rows of a lattice table that have the same key.
fn merged(table: &Relation, rows: impl Iterator<Item = Row>) -> Vec<Row> {
    let Some(key) = table.columns.iter().position(|column| column.lattice.is_some()) else {
        return rows.collect();
    };
    let mut by_key: BTreeMap<Row, Row> = BTreeMap::new();
    for row in rows {
        let known = by_key.entry(row[..key].to_vec()).or_insert_with(|| row.clone());
        for ((old, new), column) in known.iter_mut().zip(row).zip(&table.columns) {
            if (new > *old) == (column.lattice == Some(Lattice::Max)) {
                *old = new;
            }
        }
    }
    by_key.into_values().collect()
}

fn integer(row: &[Value]) -> Option<i128> {
    if let [Value::Int(n)] = row { Some(*n) } else { None }
}

/// A value that is printed as this text.
fn word(text: &str) -> Value {
    Value::Variant(0, text.into(), [].into())
}

fn with_ids(row: &[Value], mut other: impl FnMut(Id) -> Id) -> Row {
    let mut rename =
        |value: &Value| if let Value::Id(id) = value { Some(Value::Id(other(*id))) } else { None };
    row.iter().map(|value| replaced(value, &mut rename)).collect()
}

/// Replaces the known ids by their canonical names.
pub(super) fn canonical(row: &[Value], ids: &[Id]) -> Row {
    let name = |number: usize| Id { route: 0, node: CANONICAL, serial: number as u64 };
    with_ids(row, |id| ids.iter().position(|known| *known == id).map_or(id, name))
}

/// The inverse of [`canonical`].
pub(super) fn actual(row: &[Value], ids: &[Id]) -> Row {
    with_ids(row, |id| ids.get(id.serial as usize).filter(|_| id.node == CANONICAL).copied().unwrap_or(id))
}

/// Appends the ids that have no name yet, ordered by a hash of the rows in which each occurs.
fn name_new_ids(facts: &[(Aspect, Row)], ids: &mut Vec<Id>) {
    let mut new: BTreeMap<Id, BTreeSet<usize>> = BTreeMap::new();
    for (number, (_, row)) in facts.iter().enumerate() {
        with_ids(row, |id| {
            if !ids.contains(&id) {
                new.entry(id).or_default().insert(number);
            }
            id
        });
    }
    loop {
        let signature = |(own, occurrences): (&Id, &BTreeSet<usize>)| {
            let blank = |id: Id| Id { route: 0, node: 0, serial: u64::from(id == *own) };
            let shape = |row: &Row| {
                with_ids(&canonical(row, ids), |id| if id.node == CANONICAL { id } else { blank(id) })
            };
            let rows =
                occurrences.iter().map(|number| (&facts[*number].0, hash(&shape(&facts[*number].1), 0)));
            (BTreeSet::from_iter(rows), *own)
        };
        let Some((_, first)) = new.iter().map(signature).min() else { return };
        new.remove(&first);
        ids.push(first);
    }
}
