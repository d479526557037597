//! Applies a program's `rename` and `drop` statements to a stored catalog.

use super::Catalog;
use crate::node::{Migration, Protocol};

/// The migrations of one role and its parts.
#[derive(Default)]
pub struct Migrations {
    declared: Vec<Migration>,
    /// The durable relations of the new program.
    current: Vec<&'static str>,
}

impl Migrations {
    /// Those of the role with this name, or of the role that it is a part of.
    pub fn of(protocol: &dyn Protocol, role: &str) -> Migrations {
        let whole = protocol.roles.iter().zip(protocol.role_infos).find(|(name, _)| **name == role);
        let whole =
            whole.and_then(|(_, info)| info.whole).map_or(role, |whole| protocol.roles[usize::from(whole)]);
        let declared = protocol.migrations.iter().filter(|migration| migration.role == whole);
        Migrations {
            declared: declared.copied().collect(),
            current: protocol.logged.iter().map(|l| l.name).collect(),
        }
    }

    /// Whether a relation, or one of its columns, is dropped on purpose.
    pub(super) fn drops(&self, relation: &str, column: Option<&str>) -> bool {
        self.declared.iter().any(|m| m.to.is_none() && m.relation == owner(relation) && m.column == column)
    }

    /// Renames relations and then columns, unless the new name is taken. Returns a message for each.
    pub(in crate::wal) fn rename(&self, catalog: &mut Catalog) -> Vec<String> {
        let (relations, columns): (Vec<&Migration>, _) =
            self.declared.iter().partition(|m| m.column.is_none());
        let mut done = Vec::new();
        for &Migration { relation: from, column, to, .. } in relations.into_iter().chain(columns) {
            let Some(to) = to.filter(|to| column.is_some() || catalog.find(to).is_none()) else { continue };
            for relation in &mut catalog.relations {
                let Some(rest) = relation.name.strip_prefix(from) else { continue };
                let renamed = format!("{to}{rest}");
                // The tables through which another part gets its copy are named after the original.
                let is_channel = rest.starts_with("_to_") && self.current.contains(&&*renamed);
                match column {
                    None if owner(&relation.name) == from
                        || is_channel && !self.current.contains(&&*relation.name) =>
                    {
                        done.push(format!("`{}` is renamed to `{renamed}`", relation.name));
                        relation.name = renamed;
                    }
                    Some(column)
                        if rest.is_empty() && relation.columns.iter().all(|(name, _)| name != to) =>
                    {
                        for (name, _) in relation.columns.iter_mut().filter(|(name, _)| name == column) {
                            done.push(format!("`{from}.{column}` is renamed to `{to}`"));
                            *name = to.into();
                        }
                    }
                    _ => {}
                }
            }
        }
        done
    }

    /// The catalog without what is dropped on purpose.
    pub(in crate::wal) fn without_dropped(&self, mut catalog: Catalog) -> Catalog {
        catalog.relations.retain(|relation| !self.drops(&relation.name, None));
        for relation in &mut catalog.relations {
            let is_kept = |(column, _): &(String, _)| !self.drops(&relation.name, Some(column));
            relation.key = relation.columns[..relation.key].iter().filter(|column| is_kept(column)).count();
            relation.columns.retain(is_kept);
        }
        catalog
    }
}

/// The name that declares a relation: `kv` for `kv.load`.
fn owner(relation: &str) -> &str {
    relation.split('.').next().unwrap_or(relation)
}

/// The refusal for a relation or column that has rows, and is neither declared, renamed nor dropped.
pub(super) fn undeclared(relation: &str, column: Option<&str>) -> String {
    let (name, what) = match column {
        Some(column) => (format!("{relation}.{column}"), "column"),
        None => (owner(relation).to_string(), "durable"),
    };
    format!(
        "this version has no {what} `{name}`, whose data would be lost. In the role's `at` block, write \
         `rename {name} to NEW_NAME;` to keep it, or `drop {name};` to discard it"
    )
}
