//! Starts nodes from durable rows, as after an upgrade or a `rescale`.
//!
//! An earlier version of the rules may have written the rows, so they satisfy only what the declarations say: keys, and the
//! equations after `where`. Each goes to the durable tables of its name, in the partitions that their routings name.

use crate::engine::{Facts, Row};
use crate::model::World;
use crate::random::Rng;
use crate::routing;
use crate::workload::call::replaced;
use crate::workload::{Call, Requests};
use anabranch_core::data::Schema;
use anabranch_core::id::Req;
use anabranch_core::value::Value;
use anabranch_lang::ir::{Protocol, RelId, Relation, RelationKind, RoleId, Routing};

/// The most rows of a table at one instance, and the attempts to generate each.
const ROWS: usize = 4;
const ATTEMPTS: usize = 20;

/// A row of the original.
#[derive(Clone, Debug)]
pub(in crate::equivalence) struct StoredRow {
    pub instance: u32,
    pub table: RelId,
    pub row: Row,
}

impl StoredRow {
    /// Makes a request concern this row: most arguments get the value of a column of their type.
    pub fn lend(&self, call: &mut Call, tables: &[&(RelId, Vec<Schema>)], values: &Requests, rng: &mut Rng) {
        let (Some(kind), Some((_, schemas))) = (
            values.all.iter().position(|r| r.name == call.request),
            tables.iter().find(|(table, _)| *table == self.table),
        ) else {
            return;
        };
        let mut columns = Vec::from_iter(schemas.iter().zip(&self.row));
        columns.sort_by_cached_key(|_| rng.word());
        for ((_, schema), arg) in values.all[kind].args.iter().zip(&mut call.args) {
            if let Some(at) =
                columns.iter().position(|(other, _)| *other == schema).filter(|_| rng.percent(90))
            {
                *arg = columns.remove(at).1.clone();
            }
        }
        values.shorten(kind, &mut call.args);
    }
}

/// The durable tables of `p` that take the rows of a table of the original.
fn holders<'p>(
    p: &'p Protocol,
    base: &'p Protocol,
    table: RelId,
) -> impl Iterator<Item = (RelId, &'p Relation)> {
    let (table, family) =
        (base.relation(table), |p: &'p Protocol, role: RoleId| &p.role(p.family(role)).name);
    (0..).map(RelId).zip(&p.relations).filter(move |(_, r)| {
        r.durable
            && r.is_table()
            && r.name == table.name
            && r.role.map(|role| family(p, role)) == table.role.map(|role| family(base, role))
    })
}

/// Whether both protocols say where the rows of a durable table of the original belong.
pub(in crate::equivalence) fn has_place(base: &Protocol, derived: &Protocol, table: RelId) -> bool {
    [base, derived].into_iter().all(|p| {
        let is_routed = |r: &Relation| {
            r.columns.len() == base.relation(table).columns.len()
                && (r.role.is_some_and(|role| !p.role(role).partitioned)
                    || !matches!(r.routing, None | Some(Routing::Own)))
        };
        holders(p, base, table).next().is_some() && holders(p, base, table).all(|(_, r)| is_routed(r))
    })
}

/// Random rows for some of the tables. `worlds` has the original first.
pub(in crate::equivalence) fn generate(
    worlds: [&World; 2],
    tables: &[&(RelId, Vec<Schema>)],
    values: &Requests,
    rng: &mut Rng,
) -> Vec<StoredRow> {
    let (base, mut all) = (&*worlds[0].system.protocol, Vec::<StoredRow>::new());
    // No client of the comparison has this session.
    let earlier = |value: &Value| match value {
        Value::Req(req) => Some(Value::Req(Req { session: 1 << 20, ..*req })),
        _ => None,
    };
    for (table, schemas) in tables.iter().copied() {
        let relation = base.relation(*table);
        let key = match relation.kind {
            RelationKind::Var(_) => 0,
            _ => relation
                .key
                .or(relation.columns.iter().position(|c| c.lattice.is_some()))
                .unwrap_or(schemas.len()),
        };
        let is_possible = |row: &Row| {
            worlds.iter().all(|world| {
                holders(&world.system.protocol, base, *table).all(|(rel, _)| keeps_equations(world, rel, row))
            })
        };
        for instance in
            0..relation.role.map_or(0, |role| worlds[0].system.layout.roles[role.index()].instances)
        {
            for number in 0..rng.below(ROWS + 1) as u32 {
                let mut column = |schema| replaced(&values.value(schema, rng, number), &mut { earlier });
                let Some(row) =
                    (0..ATTEMPTS).map(|_| schemas.iter().map(&mut column).collect()).find(is_possible)
                else {
                    continue;
                };
                if !all.iter().any(|old| {
                    (old.instance, old.table) == (instance, *table) && old.row[..key] == row[..key]
                }) {
                    all.push(StoredRow { instance, table: *table, row });
                }
            }
        }
    }
    all
}

fn keeps_equations(world: &World, rel: RelId, row: &Row) -> bool {
    let (system, mut equations) = (&world.system, world.system.protocol.relation(rel).equations.iter());
    equations.all(|e| {
        routing::value(&system.protocol, &*system.leaves, &system.layout, rel, e, row)
            == Some(Value::Bool(true))
    })
}

/// The state of each node once it has recovered its rows. `None` if the engines cannot start from given rows.
pub(in crate::equivalence) fn recovered(
    world: &mut World,
    base: &Protocol,
    rows: &[StoredRow],
) -> Option<Vec<u32>> {
    let mut durable = vec![Facts::new(); world.positions.len()];
    for StoredRow { instance, table, row } in rows {
        for (rel, _) in holders(&world.system.protocol, base, *table) {
            for node in world.system.receivers(rel, *instance, row) {
                durable[node as usize].entry(rel).or_default().insert(row.clone());
            }
        }
    }
    durable.iter().enumerate().map(|(node, facts)| world.recovered(node, facts)).collect()
}
