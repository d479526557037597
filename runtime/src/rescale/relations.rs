//! What a rescale needs to know about durable relations: which hold data, where their rows belong, and their initial values.

use anabranch_core::code::items;
use anabranch_core::data::Schema;
use anabranch_core::node::{Node, NodePosition, Protocol, Setup, TableInfo, TableRouting, partition_of};
use anabranch_core::value::Value;

use crate::deploy::Deployment;

/// The durable tables of a role, except those of `logged` messages.
pub(super) fn data_tables(protocol: &dyn Protocol, role: u16) -> Vec<TableInfo> {
    let is_data = |table: &&TableInfo| {
        let is_of_channel =
            protocol.logged.iter().any(|one| one.tag == table.tag && one.purpose.is_of_channel());
        table.role == role && table.durable && !table.ghost && !is_of_channel
    };
    protocol.tables.iter().filter(is_data).cloned().collect()
}

/// A table in which `node` has rows that belong to other partitions. A change of routing moves most rows, so a sample
/// suffices.
pub(crate) fn misplaced(
    protocol: &dyn Protocol,
    position: NodePosition,
    partitions: u32,
    node: &dyn Node,
) -> Option<&'static str> {
    let has_strays = |table: &&TableInfo| {
        let TableRouting::By(route) = table.routing else { return false };
        let rows = node.some_rows(table.name, 0, 10_000).unwrap_or_default();
        rows.iter().filter_map(route).any(|by| partition_of(by, partitions) != position.partition)
    };
    data_tables(protocol, position.role).iter().find(has_strays).map(|table| table.name)
}

/// A table in which `node` has a row that breaks an equation, with that equation. All rows are tested.
pub(crate) fn broken_equation(
    protocol: &dyn Protocol,
    role: u16,
    node: &dyn Node,
) -> Option<(&'static str, &'static str)> {
    for table in data_tables(protocol, role).iter().filter(|table| !table.equations.is_empty()) {
        for page in pages(node, table.name).into_iter().flatten() {
            if let Some(equation) =
                table.equations.iter().find(|equation| !page.iter().all(|row| equation.holds(row)))
            {
                return Some((table.name, equation.text));
            }
        }
    }
    None
}

/// The rows of a table or view, some at a time. `None` if the node does not list them.
pub(super) fn pages<'a>(node: &'a dyn Node, name: &'a str) -> Option<impl Iterator<Item = Vec<Value>> + 'a> {
    const LEAST: usize = 1 << 14;
    let mut listed = 0;
    node.some_rows(name, 0, 1)?;
    Some(std::iter::from_fn(move || {
        // Pages grow, so that skipping takes linear time in total.
        let page = node.some_rows(name, listed, LEAST.max(listed / 16)).filter(|page| !page.is_empty())?;
        listed += page.len();
        Some(page)
    }))
}

/// A node with empty state.
pub(super) fn empty_node(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    position: NodePosition,
) -> Box<dyn Node> {
    protocol.node(Setup { params: deployment.params.clone(), ..Setup::first(deployment.layout(), position) })
}

/// The values of columns that stored rows lack: the declared default, or else a variable's initial value.
pub(super) struct InitialValues(Vec<(&'static str, &'static str, &'static str, Value)>);

impl InitialValues {
    /// Those of an instance.
    pub fn of(protocol: &dyn Protocol, deployment: &Deployment, instance: u32) -> InitialValues {
        let mut all = Vec::new();
        for relation in &protocol.logged {
            let last = deployment.roles[usize::from(relation.role)].instances.saturating_sub(1);
            let position = NodePosition { role: relation.role, instance: instance.min(last), partition: 0 };
            let rows = match relation.key {
                0 => empty_node(protocol, deployment, position).rows(relation.name).unwrap_or_default(),
                _ => Vec::new(),
            };
            let row = rows.first().and_then(|row| items(row, relation.columns.len()));
            for (at, ((column, _), first)) in relation.columns.iter().zip(&relation.firsts).enumerate() {
                let (role, value) = (protocol.roles[usize::from(relation.role)], row.map(|row| &row[at]));
                all.extend(
                    first.as_ref().or(value).map(|value| (role, relation.name, *column, value.clone())),
                );
            }
        }
        InitialValues(all)
    }

    /// The value of a column. Prefers the relation of `role`, which the new program may lack.
    pub fn get(&self, role: &str, relation: &str, column: &str) -> Option<&Value> {
        let named = self.0.iter().filter(|(_, name, of, _)| (*name, *of) == (relation, column));
        named.min_by_key(|(holder, ..)| *holder != role).map(|(.., value)| value)
    }

    /// Like [`InitialValues::get`], in the wire form.
    pub fn encoded(&self, role: &str, relation: &str, column: &str, schema: &Schema) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        schema.encode(self.get(role, relation, column)?, &mut out).ok().map(|()| out)
    }
}
