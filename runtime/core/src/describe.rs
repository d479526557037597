//! Builds the descriptions of a protocol's relations from constant tables.
//!
//! Generated code holds only the tables. Code that builds each description in place takes far longer to compile.

use crate::data::Schema;
use crate::node::{Equation, MessageInfo, TableInfo, TableRouting, TimerInfo};

/// The names of columns, each with the function that gives its schema.
pub type Columns = &'static [(&'static str, fn() -> Schema)];

/// A relation's name, tag, role and columns.
pub type Relation = (&'static str, u16, u16, Columns);

/// The names and schemas of columns.
pub fn columns(columns: Columns) -> Vec<(&'static str, Schema)> {
    columns.iter().map(|(name, schema)| (*name, schema())).collect()
}

/// Describes messages or durable events. Each comes with its declaration.
pub fn messages(all: &[(Relation, &'static str)]) -> Vec<MessageInfo> {
    let info = |&((name, tag, role, of), declaration): &(Relation, &'static str)| MessageInfo {
        name,
        declaration,
        tag,
        role,
        columns: columns(of),
    };
    all.iter().map(info).collect()
}

/// Describes timers.
pub fn timers(all: &[Relation]) -> Vec<TimerInfo> {
    all.iter().map(|&(name, tag, role, of)| TimerInfo { name, tag, role, columns: columns(of) }).collect()
}

/// A table or view, whether it is durable, whether it is a ghost, its routing and its equations.
type Table = (Relation, bool, bool, TableRouting, &'static [Equation]);

/// Describes tables and views.
pub fn tables(all: &[Table]) -> Vec<TableInfo> {
    let info = |&((name, tag, role, of), durable, ghost, routing, equations): &Table| TableInfo {
        name,
        tag,
        role,
        durable,
        ghost,
        routing,
        equations,
        columns: columns(of),
    };
    all.iter().map(info).collect()
}
