//! The catalog: the schema of WAL records, which lists a role's durable relations by name and columns.
//!
//! A record identifies relations by tag, and stores rows without names or types. So each segment and snapshot stores
//! the catalog that it was written with. A program with a different catalog translates records as it reads them: it
//! matches relations and columns by name, and keeps the bytes of values unchanged. Nothing is converted on disk; the
//! next snapshot replaces the old files.

mod convert;
mod copies;
mod migrations;
mod purpose;

pub(crate) use convert::Defaults;
pub use convert::RowConversion;
pub use migrations::Migrations;

use super::RebuildError;
use crate::code::{PUT, log, read_log};
use crate::data::Schema;
use crate::node::{Protocol, Purpose};
use crate::wire::{Reader, WireError, put_varint};
use std::collections::{BTreeMap, BTreeSet};

/// The durable relations of a role.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Catalog {
    /// Names of the protocol's roles, which addresses refer to by number.
    roles: Vec<String>,
    relations: Vec<Relation>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Relation {
    pub name: String,
    pub tag: u64,
    /// How many columns the record of a deletion has.
    pub key: usize,
    pub columns: Vec<(String, Schema)>,
}

/// One entry of a record or snapshot.
pub(super) struct Entry<'a> {
    /// The index of its relation.
    pub relation: usize,
    pub key: &'a [u8],
    /// `None` for a deletion.
    pub row: Option<&'a [u8]>,
}

/// Rows that must not be dropped, but that the new program cannot hold: their encoded keys, by error message. The
/// second field is the message for a row with an unknown enum variant, after which nothing is translated.
#[derive(Default)]
pub(super) struct Missed(BTreeMap<String, BTreeSet<Vec<u8>>>, Option<String>);

impl Missed {
    /// Fails if any such row exists.
    pub fn check(self) -> Result<(), RebuildError> {
        let dropped = self.0.into_iter().filter(|(_, keys)| !keys.is_empty()).map(|(why, _)| why);
        let problems = Vec::from_iter(dropped.chain(self.1));
        if problems.is_empty() { Ok(()) } else { Err(RebuildError::Changed(problems)) }
    }
}

/// Given a relation and a column index, returns the encoded default for rows that were written without that column.
pub(super) type Firsts<'a> = dyn Fn(&str, usize) -> Option<Vec<u8>> + 'a;

impl Catalog {
    /// The catalog of one role of a protocol.
    pub fn of(protocol: &dyn Protocol, role: u16) -> Catalog {
        let relations = protocol.logged.iter().filter(|logged| logged.role == role);
        let relations = relations.map(|logged| Relation {
            name: logged.name.to_string(),
            tag: logged.tag.into(),
            key: logged.key,
            columns: logged.columns.iter().map(|(name, schema)| (name.to_string(), schema.clone())).collect(),
        });
        let relations: Vec<Relation> = relations.chain(copies::markers(protocol, role)).collect();
        let roles = match relations.is_empty() {
            true => Vec::new(),
            false => protocol.roles.iter().map(|role| role.to_string()).collect(),
        };
        Catalog { roles, relations }
    }

    /// Whether the role has no durable relations.
    pub fn is_empty(&self) -> bool {
        self.relations.is_empty()
    }

    /// Encodes the catalog for the disk.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(self.roles.len() as u64, &mut out);
        self.roles.iter().for_each(|role| put_text(role, &mut out));
        put_varint(self.relations.len() as u64, &mut out);
        for relation in &self.relations {
            put_text(&relation.name, &mut out);
            put_varint(relation.tag, &mut out);
            put_varint(relation.key as u64, &mut out);
            put_fields(&relation.columns, &mut out);
        }
        out
    }

    /// The inverse of [`Catalog::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Catalog, WireError> {
        let input = &mut Reader::new(bytes);
        let roles = many(input, text)?;
        let relations = many(input, |input| {
            let (name, tag, key) = (text(input)?, input.varint()?, input.varint()? as usize);
            let columns = fields(input)?;
            let fits = key <= columns.len();
            fits.then_some(Relation { name, tag, key, columns }).ok_or(WireError::Invalid("catalog"))
        })?;
        if input.is_empty() { Ok(Catalog { roles, relations }) } else { Err(WireError::Trailing) }
    }

    /// Reads the columns of an entry.
    pub(super) fn entry<'a>(
        &self,
        tag: u64,
        operation: u8,
        input: &mut Reader<'a>,
    ) -> Result<Entry<'a>, WireError> {
        let relation = self.relations.iter().position(|relation| relation.tag == tag);
        let relation = relation.ok_or(WireError::Invalid("table in a WAL record"))?;
        let (keys, values) = self.relations[relation].columns.split_at(self.relations[relation].key);
        let start = input.rest();
        keys.iter().try_for_each(|(_, schema)| schema.skip(input))?;
        let (key, mut row) = (&start[..start.len() - input.rest().len()], None);
        if operation == PUT {
            values.iter().try_for_each(|(_, schema)| schema.skip(input))?;
            row = Some(&start[..start.len() - input.rest().len()]);
        }
        Ok(Entry { relation, key, row })
    }

    /// Builds the translation from this catalog to `other`, or lists all incompatibilities. `stranded` gives the
    /// reason, if any, why a table must be empty. `is_elsewhere` says whether another node has a table's rows too.
    pub(super) fn translation(
        &self,
        other: &Catalog,
        migrations: &Migrations,
        firsts: &Firsts<'_>,
        stranded: &dyn Fn(&str) -> Option<String>,
        is_elsewhere: &dyn Fn(&str) -> bool,
    ) -> Result<Translation, Vec<String>> {
        let (mut problems, mut dropped, mut relations) = (Vec::new(), Vec::new(), BTreeMap::new());
        for old in self.relations.iter().filter(|old| old.tag != copies::MARKER) {
            let (name, found) = (&old.name, other.relations.iter().find(|new| new.name == old.name));
            let mut missed = found
                .is_none()
                .then(|| other.misses(name, self.purpose(name)))
                .flatten()
                .or_else(|| stranded(name));
            if found.is_none() {
                dropped.push(format!("`{name}` is dropped"));
                let may_drop = matches!(self.purpose(name), Purpose::Receipts(_))
                    || migrations.drops(name, None)
                    || is_elsewhere(name);
                missed = missed.or_else(|| (!may_drop).then(|| migrations::undeclared(name, None)));
            }
            let is_gone =
                |column: &&String| found.is_some_and(|new| new.columns.iter().all(|(n, _)| n != *column));
            let gone = Vec::from_iter(old.columns.iter().map(|(column, _)| column).filter(is_gone));
            dropped.extend(gone.iter().map(|column| format!("`{name}.{column}` is dropped")));
            let undeclared = gone.into_iter().find(|column| !migrations.drops(name, Some(column)));
            let undeclared = undeclared.map(|column| migrations::undeclared(name, Some(column)));
            let before = problems.len();
            let mut new = found.map(|new| self.relation(old, other, new, firsts, &mut problems));
            // A generated table holds rows of others as tuples, so its type changes with theirs. It is usually empty.
            if problems.len() > before && self.purpose(name).is_in_flight() {
                problems.truncate(before);
                new = None;
                missed = Some(format!(
                    "`{name}` has messages in flight, whose columns this version changes: run all nodes with the \
                     earlier version, without clients, and stop them gracefully"
                ));
            }
            if problems.len() > before {
                // A renamed column also looks new, and `rename` is then the remedy for both.
                problems.splice(before..before, undeclared.clone());
            }
            let columns = old.columns.iter().map(|(_, schema)| schema.clone()).collect();
            relations.insert(old.tag, Old { columns, key: old.key, missed: missed.or(undeclared), new });
        }
        if problems.is_empty() { Ok(Translation { relations, dropped }) } else { Err(problems) }
    }

    /// Why the rows of a relation that this catalog lacks must not be dropped. The compiler generates these relations, so
    /// their removal is not the user's decision.
    fn misses(&self, name: &str, purpose: Purpose) -> Option<String> {
        match purpose {
            Purpose::Outbox(_) => Some(format!(
                "`{name}` has undelivered `logged` messages, and this version has no such message: run \
                 all nodes with the earlier version, without clients, and stop them gracefully. If the \
                 receiver has been removed, keep the message and a rule that sends it"
            )),
            Purpose::MachineParts(machine) if self.has_machine(&machine) => Some(format!(
                "the state machine `{machine}` has received a snapshot in parts, and this version has no \
                 `{name}`: keep a rule that writes it"
            )),
            _ => None,
        }
    }

    fn relation(
        &self,
        old: &Relation,
        other: &Catalog,
        new: &Relation,
        firsts: &Firsts<'_>,
        problems: &mut Vec<String>,
    ) -> New {
        let (mut columns, mut narrowed) = (Vec::new(), Vec::new());
        for (at, (name, schema)) in new.columns.iter().enumerate() {
            match old.columns.iter().position(|(n, _)| n == name) {
                Some(from) if self.fits(&old.columns[from].1, other, schema, true) => {
                    if !self.fits(&old.columns[from].1, other, schema, false) {
                        let why = format!(
                            "column `{name}` of `{}` was written with enum variants that its type `{schema}` \
                             lacks: run a version that has them",
                            new.name
                        );
                        narrowed.push((from, schema.clone(), why));
                    }
                    columns.push(Source::Kept(from));
                }
                Some(from) => problems.push(format!(
                    "column `{name}` of `{}` was `{}` and is `{schema}`: keep its type, or add a column with another name",
                    new.name, old.columns[from].1
                )),
                None => match firsts(&new.name, at) {
                    Some(first) => columns.push(Source::First(first)),
                    None => problems.push(format!(
                        "column `{name}` of `{}` is new, and existing rows have no value for it: declare \
                         an initial value, as in `{name}: {schema} = …`",
                        new.name
                    )),
                },
            }
        }
        // The old key columns must stay the key: distinct rows must stay distinct, and deletions record only the key.
        let mut keys: Vec<usize> = columns.iter().take(new.key).filter_map(Source::kept).collect();
        keys.sort_unstable();
        if columns.len() == new.columns.len() && !keys.into_iter().eq(0..old.key) {
            let names: Vec<&str> = old.columns[..old.key].iter().map(|(name, _)| name.as_str()).collect();
            problems.push(format!(
                "the key of `{}` was ({}): keep these columns in it, and add only new ones, or add a table with the new key",
                new.name,
                names.join(", ")
            ));
        }
        New { tag: new.tag, key: new.key, columns, narrowed }
    }

    /// Whether type `new` decodes every value of type `old` from the same bytes: it is the same type, a wider integer,
    /// or an enum with variants appended. If it `may_narrow`, it may lack the last variants of an enum.
    fn fits(&self, old: &Schema, other: &Catalog, new: &Schema, may_narrow: bool) -> bool {
        let fits = |old: &Schema, new: &Schema| self.fits(old, other, new, may_narrow);
        let all = |old: &[(String, Schema)], new: &[(String, Schema)]| {
            let same =
                |((a, old), (b, new)): (&(String, Schema), &(String, Schema))| a == b && fits(old, new);
            old.len() == new.len() && old.iter().zip(new).all(same)
        };
        match (old, new) {
            (Schema::Int { signed: s, bits: old }, Schema::Int { signed, bits: new }) => {
                s == signed && (old == new || (16..=64).contains(old) && (*old..=64).contains(new))
            }
            (Schema::Addr(old), Schema::Addr(new)) => {
                self.roles.get(usize::from(*old)) == other.roles.get(usize::from(*new))
            }
            (Schema::Tuple(old), Schema::Tuple(new)) => {
                old.len() == new.len() && old.iter().zip(new).all(|(old, new)| fits(old, new))
            }
            (Schema::Option(old), Schema::Option(new)) | (Schema::List(old), Schema::List(new)) => {
                fits(old, new)
            }
            (Schema::Struct(_, old), Schema::Struct(_, new)) => all(old, new),
            (Schema::Enum(_, old), Schema::Enum(_, new)) => {
                let same = |((a, old), (b, new)): (&Variant, &Variant)| a == b && all(old, new);
                (may_narrow || old.len() <= new.len()) && old.iter().zip(new).all(same)
            }
            (old, new) => old == new,
        }
    }
}

type Variant = (String, Vec<(String, Schema)>);

/// Converts WAL entries from one catalog to another.
#[derive(Debug)]
pub(super) struct Translation {
    relations: BTreeMap<u64, Old>,
    /// A message for each relation or column that the new catalog drops.
    pub dropped: Vec<String>,
}

#[derive(Debug)]
struct Old {
    columns: Vec<Schema>,
    key: usize,
    /// See [`Missed`].
    missed: Option<String>,
    new: Option<New>,
}

#[derive(Debug)]
struct New {
    tag: u64,
    key: usize,
    columns: Vec<Source>,
    /// The old columns whose new types lack enum variants: each with that type, and the error for such a value.
    narrowed: Vec<(usize, Schema, String)>,
}

#[derive(Debug)]
enum Source {
    Kept(usize),
    First(Vec<u8>),
}

impl Source {
    fn kept(&self) -> Option<usize> {
        if let Source::Kept(column) = self { Some(*column) } else { None }
    }
}

impl Translation {
    /// Translates the entries of a record or snapshot. Unless `certain`, the record may be rolled back, so its
    /// deletions do not remove rows from `missed`.
    pub fn entries(&self, bytes: &[u8], certain: bool, missed: &mut Missed) -> Result<Vec<u8>, WireError> {
        let (mut input, mut out) = (Reader::new(bytes), Vec::new());
        while !input.is_empty() && missed.1.is_none() {
            let (tag, operation) = read_log(&mut input)?;
            let old = self.relations.get(&tag).ok_or(WireError::Invalid("table in a WAL record"))?;
            let n = if operation == PUT { old.columns.len() } else { old.key };
            let mut row = Vec::with_capacity(n);
            for schema in &old.columns[..n] {
                let before = input.rest();
                schema.skip(&mut input)?;
                row.push(&before[..before.len() - input.rest().len()]);
            }
            if let Some(why) = &old.missed {
                let (keys, key) = (missed.0.entry(why.clone()).or_default(), row[..old.key].concat());
                _ = if operation == PUT { keys.insert(key) } else { certain && keys.remove(&key) };
            }
            let Some(new) = &old.new else { continue };
            for (column, schema, why) in &new.narrowed {
                if row.get(*column).is_some_and(|value| schema.skip(&mut Reader::new(value)).is_err()) {
                    missed.1 = Some(why.clone());
                    return Ok(Vec::new());
                }
            }
            log(&mut out, new.tag, operation);
            for source in &new.columns[..if operation == PUT { new.columns.len() } else { new.key }] {
                out.extend_from_slice(match source {
                    Source::Kept(column) => row[*column],
                    Source::First(first) => first,
                });
            }
        }
        Ok(out)
    }
}

fn put_text(text: &str, out: &mut Vec<u8>) {
    put_varint(text.len() as u64, out);
    out.extend_from_slice(text.as_bytes());
}

fn put_fields(fields: &[(String, Schema)], out: &mut Vec<u8>) {
    put_varint(fields.len() as u64, out);
    for (name, schema) in fields {
        put_text(name, out);
        put_schema(schema, out);
    }
}

fn put_schema(schema: &Schema, out: &mut Vec<u8>) {
    match schema {
        Schema::Unit => out.push(0),
        Schema::Bool => out.push(1),
        Schema::Int { signed, bits } => out.extend([2, u8::from(*signed), *bits]),
        Schema::Duration => out.push(3),
        Schema::Str => out.push(4),
        Schema::Bytes => out.push(5),
        Schema::Addr(role) => {
            out.push(6);
            put_varint(u64::from(*role), out);
        }
        Schema::Id => out.push(7),
        Schema::Req => out.push(8),
        Schema::Tuple(items) => {
            out.push(9);
            put_varint(items.len() as u64, out);
            items.iter().for_each(|item| put_schema(item, out));
        }
        Schema::Option(item) => {
            out.push(10);
            put_schema(item, out);
        }
        Schema::List(item) => {
            out.push(11);
            put_schema(item, out);
        }
        Schema::Struct(name, fields) => {
            out.push(12);
            put_text(name, out);
            put_fields(fields, out);
        }
        Schema::Enum(name, variants) => {
            out.push(13);
            put_text(name, out);
            put_varint(variants.len() as u64, out);
            for (name, fields) in variants {
                put_text(name, out);
                put_fields(fields, out);
            }
        }
    }
}

fn text(input: &mut Reader<'_>) -> Result<String, WireError> {
    let len = input.length()?;
    String::from_utf8(input.take(len)?.to_vec()).map_err(|_| WireError::Invalid("catalog"))
}

/// Decodes a length-prefixed list.
fn many<T>(
    input: &mut Reader<'_>,
    mut one: impl FnMut(&mut Reader<'_>) -> Result<T, WireError>,
) -> Result<Vec<T>, WireError> {
    (0..input.length()?).map(|_| one(input)).collect()
}

fn fields(input: &mut Reader<'_>) -> Result<Vec<(String, Schema)>, WireError> {
    many(input, |input| Ok((text(input)?, schema(input)?)))
}

fn schema(input: &mut Reader<'_>) -> Result<Schema, WireError> {
    Ok(match input.byte()? {
        0 => Schema::Unit,
        1 => Schema::Bool,
        2 => Schema::Int { signed: input.byte()? != 0, bits: input.byte()? },
        3 => Schema::Duration,
        4 => Schema::Str,
        5 => Schema::Bytes,
        6 => Schema::Addr(u16::try_from(input.varint()?).map_err(|_| WireError::Invalid("catalog"))?),
        7 => Schema::Id,
        8 => Schema::Req,
        9 => Schema::Tuple(many(input, schema)?),
        10 => Schema::Option(Box::new(schema(input)?)),
        11 => Schema::List(Box::new(schema(input)?)),
        12 => Schema::Struct(text(input)?, fields(input)?),
        13 => Schema::Enum(text(input)?, many(input, |input| Ok((text(input)?, fields(input)?)))?),
        _ => return Err(WireError::Invalid("catalog")),
    })
}
