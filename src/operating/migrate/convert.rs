//! Converts the snapshot and the WAL records of one node.
//!
//! A format 2 snapshot has no tags. It holds the row count and the rows of each table, then the next slot, the snapshot
//! and the pending commands of each state machine, all in declaration order.
//!
//! WAL records have the same layout in both formats, and are converted entry by entry. They are not folded into the
//! snapshot, because a node delivers the durable events in them again after a restart.
//!
//! # Tags
//! A WAL entry names its relation by a tag, the position among *all* relations of the program. A new message or view
//! therefore changes the tags of unchanged durable relations, and format 2 does not store which tag was which. Unless
//! the tags are known, this module searches for the assignments of tags to relations that keep the declaration order
//! and decode the whole WAL. It converts the WAL only if there is exactly one.

use super::relation::{Kind, Relation};
use crate::exit::Result;
use anabranch::core::code::{PUT, read_log};
use anabranch::core::node::Node;
use anabranch::core::wal::format2::Contents;
use anabranch::core::wal::{SnapshotChunks, push_tick};
use anabranch::core::wire::{Reader, WireError};
use anyhow::{anyhow, bail};
use std::collections::BTreeMap;

/// For each format 2 tag, the position of its relation among the durable relations of the role.
type Tags = BTreeMap<u64, usize>;

const MISMATCH_HELP: &str = "migrate with a program that declares the durable relations exactly as the old \
                             program did, and change them afterwards";

/// Converts format 2 contents to the current format. `relations` are those of `role`, in declaration order.
pub fn convert(role: &str, relations: &[Relation], old: &Contents) -> Result<Contents> {
    let mut new = Contents { incarnation: old.incarnation, ..Contents::default() };
    if let Some((tick, body)) = &old.snapshot {
        new.snapshot = Some((*tick, convert_snapshot(relations, body)?));
    }
    let records: std::result::Result<Vec<_>, WireError> =
        old.records.iter().map(|(_, body)| ticks_of(body)).collect();
    let records = records.map_err(mismatch)?;
    let tags = find_tags(role, relations, &records.concat())?;
    for ((tick, _), ticks) in old.records.iter().zip(records) {
        let mut body = Vec::new();
        for changes in ticks {
            let (mut input, mut out) = (Reader::new(changes), Vec::new());
            while !input.is_empty() {
                let (tag, operation) = read_log(&mut input).map_err(mismatch)?;
                convert_row(&relations[tags[&tag]], operation, &mut input, &mut out)?;
            }
            push_tick(&mut body, &mut out);
        }
        new.records.push((*tick, body));
    }
    Ok(new)
}

/// Recovers a new node from converted contents, as a start would.
pub fn replay(node: &mut dyn Node, contents: &Contents) -> std::result::Result<(), WireError> {
    if let Some((_, body)) = &contents.snapshot {
        node.restore(SnapshotChunks::from(body.clone()))?;
    }
    for (_, body) in &contents.records {
        for changes in ticks_of(body)? {
            node.replay(&mut Reader::new(changes))?;
        }
    }
    Ok(())
}

fn mismatch(error: WireError) -> anyhow::Error {
    anyhow!("the data does not match the durable relations of this program: {error}\n  help: {MISMATCH_HELP}")
}

/// Splits a WAL record into the changes of its ticks.
fn ticks_of(record: &[u8]) -> std::result::Result<Vec<&[u8]>, WireError> {
    let (mut input, mut ticks) = (Reader::new(record), Vec::new());
    while !input.is_empty() {
        let length = u32::from_le_bytes(input.array()?);
        ticks.push(input.take(length as usize)?);
    }
    Ok(ticks)
}

fn convert_row(relation: &Relation, operation: u8, input: &mut Reader<'_>, out: &mut Vec<u8>) -> Result<()> {
    let row = relation.decode(operation, input).map_err(mismatch)?;
    relation.encode(operation, row, out)
}

/// Converts a row count and that many rows.
fn convert_rows(relation: &Relation, input: &mut Reader<'_>, out: &mut Vec<u8>) -> Result<()> {
    let rows = input.varint().map_err(mismatch)?;
    // Such rows take no bytes, so the end of the input would not stop the loop.
    if relation.columns.is_empty() && rows > 1 {
        return Err(mismatch(WireError::Invalid("row count")));
    }
    (0..rows).try_for_each(|_| convert_row(relation, PUT, input, out))
}

fn convert_snapshot(relations: &[Relation], body: &[u8]) -> Result<Vec<u8>> {
    let of_kind = |kind: Kind| relations.iter().filter(move |relation| relation.kind == kind);
    let (mut input, mut out) = (Reader::new(body), Vec::new());
    for table in of_kind(Kind::Table) {
        convert_rows(table, &mut input, &mut out)?;
    }
    for (snapshot, commands) in of_kind(Kind::MachineSnapshot).zip(of_kind(Kind::Command)) {
        convert_row(snapshot, PUT, &mut input, &mut out)?;
        convert_rows(commands, &mut input, &mut out)?;
    }
    if input.is_empty() { Ok(out) } else { Err(mismatch(WireError::Trailing)) }
}

/// Finds the only assignment of tags that decodes the changes of all `ticks`.
fn find_tags(role: &str, relations: &[Relation], ticks: &[&[u8]]) -> Result<Tags> {
    let mut known = Tags::new();
    for (position, relation) in relations.iter().enumerate() {
        let Some(tag) = relation.tag else { continue };
        if !keeps_order(&known, tag, position) {
            bail!("tag {tag} of `{}` contradicts the order of the declarations", relation.name);
        }
        known.insert(tag, position);
    }
    let mut found = Vec::new();
    search(relations, &known, &[], ticks, &mut found);
    match &found[..] {
        [] => Err(mismatch(WireError::Invalid("WAL entry"))),
        [only] => Ok(only.clone()),
        [first, second, ..] => {
            let differing = first.iter().find_map(|(tag, one)| {
                let other = second.get(tag).filter(|other| *other != one)?;
                Some((tag, relations[*one].name, relations[*other].name))
            });
            let (tag, one, other) =
                differing.expect("the search branches on a tag that both assignments have");
            Err(anyhow!(
                "tag {tag} in the WAL is ambiguous: its rows fit both `{one}` and `{other}`\n  help: name the relation that \
                 the old program wrote, as in `--tag {role}.{one}={tag}`; `inspect` of the old program shows the rows"
            ))
        }
    }
}

/// Whether a tag can belong to the relation at `position`. Tags grow by at least 1 from one relation to the next.
fn keeps_order(tags: &Tags, tag: u64, position: usize) -> bool {
    tags.iter().all(|(&other_tag, &other)| {
        other != position
            && (other_tag < tag) == (other < position)
            && other_tag.abs_diff(tag) >= other.abs_diff(position) as u64
    })
}

/// Adds to `found` the extensions of `tags` that decode `current` and then all `later` ticks. Stops at two.
fn search<'a>(
    relations: &[Relation],
    tags: &Tags,
    current: &'a [u8],
    mut later: &[&'a [u8]],
    found: &mut Vec<Tags>,
) {
    let mut input = Reader::new(current);
    loop {
        if input.is_empty() {
            let Some((&next, rest)) = later.split_first() else { break };
            (input, later) = (Reader::new(next), rest);
            continue;
        }
        let entry = input.rest();
        let Ok((tag, operation)) = read_log(&mut input) else { return };
        let Some(&position) = tags.get(&tag) else {
            for position in 0..relations.len() {
                if found.len() < 2 && keeps_order(tags, tag, position) {
                    let mut extended = tags.clone();
                    extended.insert(tag, position);
                    search(relations, &extended, entry, later, found);
                }
            }
            return;
        };
        if relations[position].decode(operation, &mut input).is_err() {
            return;
        }
    }
    found.push(tags.clone());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operating::migrate::relation::Column;
    use anabranch::core::code::log;
    use anabranch::core::data::Data;

    fn variables(names: &[&'static str]) -> Vec<Relation> {
        let variable = |&name: &&'static str| Relation {
            name,
            kind: Kind::Table,
            tag: None,
            key: 0,
            columns: vec![Column::plain(u64::schema())],
            target: None,
        };
        names.iter().map(variable).collect()
    }

    /// Searches the tags of a WAL that has one entry for each of `tags`.
    fn assignment(relations: &[Relation], tags: &[u64]) -> Result<Tags> {
        let mut changes = Vec::new();
        for tag in tags {
            log(&mut changes, *tag, PUT);
            5u64.encode(&mut changes);
        }
        find_tags("leader", relations, &[changes.as_slice()])
    }

    #[test]
    fn the_declaration_order_determines_the_tags() {
        let relations = variables(&["a", "b"]);
        assert_eq!(assignment(&relations, &[12, 9, 12]).unwrap(), Tags::from([(9, 0), (12, 1)]));
        assert!(assignment(&relations, &[9, 10, 11]).unwrap_err().to_string().contains("does not match"));
    }

    #[test]
    fn an_ambiguous_tag_is_refused_until_it_is_named() {
        let mut relations = variables(&["a", "b"]);
        assert!(assignment(&relations, &[9]).unwrap_err().to_string().contains("`--tag leader.a=9`"));
        relations[1].tag = Some(9);
        assert_eq!(assignment(&relations, &[9]).unwrap(), Tags::from([(9, 1)]));
    }
}
