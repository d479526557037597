//! Detecting and reporting rows that violate a key.
//!
//! Generated code calls these functions, and a [`Broken`] error stops the node. `rule` and `rules` are source locations.

use crate::node::Broken;
use crate::tables::machine::Unfed;
use crate::tables::map::hash_of;
use hashbrown::HashTable;
use std::fmt::Debug;
use std::hash::Hash;

/// The error for two different rows with the same key.
#[cold]
pub fn conflict(relation: &str, key: &dyn Debug, rules: &[&str]) -> Broken {
    let message = match rules {
        [] => format!("two rows of `{relation}` for the key {key:?}"),
        _ => format!("two rows of `{relation}` for the key {key:?}, by the rules at {}", rules.join(" and ")),
    };
    Broken { message }
}

/// The error for a rule that derives a different row for an existing key. `values` holds the non-key columns of the
/// existing row and of the new row.
#[cold]
pub fn conflict_at(
    relation: &str,
    key: &dyn Debug,
    values: [&[&dyn Debug]; 2],
    rule: &str,
    rules: &[&str],
) -> Broken {
    let others: Vec<&str> = rules.iter().copied().filter(|r| *r != rule).collect();
    let [old, new] = values.map(format_columns);
    let mut message = format!(
        "the rule at {rule} gives `{relation}` another row for the key {key:?}: {new}, where it has {old}"
    );
    if !others.is_empty() {
        message += &format!("; it is written at {} too", others.join(" and "));
    }
    Broken { message }
}

/// The error for two rows of one tick with the same key. `values` holds their non-key columns.
#[cold]
pub fn conflict_of(relation: &str, key: &dyn Debug, values: [&[&dyn Debug]; 2], rules: &[&str]) -> Broken {
    let [one, other] = values.map(format_columns);
    Broken { message: format!("{}: {one} and {other}", conflict(relation, key, rules).message) }
}

/// Formats columns for an error message. Truncates each, since a column may hold megabytes.
fn format_columns(columns: &[&dyn Debug]) -> String {
    let one = |column: &&dyn Debug| {
        let text = format!("{column:?}");
        text.char_indices().nth(100).map_or(text.clone(), |(end, _)| format!("{}…", &text[..end]))
    };
    format!("({})", columns.iter().map(one).collect::<Vec<_>>().join(", "))
}

/// The error for a command that a state machine could not accept.
#[cold]
pub fn unfed(why: Unfed, machine: &str, slot: u64, rules: &[&str]) -> Broken {
    match why {
        Unfed::Conflict => conflict(machine, &slot, rules),
        Unfed::Later => Broken {
            message: format!(
                "the command for slot {slot} of `{machine}` is of a later version of the program: upgrade this node"
            ),
        },
    }
}

/// The indices of two different rows with the same key, if there are any.
pub fn find_conflict<'a, R: Eq, K: Hash + Eq>(
    rows: &'a [R],
    key: impl Fn(&'a R) -> K,
) -> Option<(usize, usize)> {
    if rows.len() < 2 {
        return None;
    }
    let hash_at: &dyn Fn(&usize) -> u64 = &|&i| hash_of(&key(&rows[i]));
    let mut index: HashTable<usize> = HashTable::with_capacity(rows.len());
    for (at, row) in rows.iter().enumerate() {
        let hash = hash_of(&key(row));
        match index.find(hash, |&i| key(&rows[i]) == key(row)) {
            Some(&i) if rows[i] != *row => return Some((i, at)),
            Some(_) => {}
            None => drop(index.insert_unique(hash, at, hash_at)),
        }
    }
    None
}
