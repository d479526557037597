//! What a program has appended since the version that it upgrades from, as listed under `added` in the deployment file.
//!
//! Without these additions, the program has the messages and requests of the old version. It announces those in its
//! handshakes, so the old version verifies the list, and needs to know nothing of the new one.

mod reach;

use super::hello::Dialler;
use super::version::{Version, between_nodes};
use crate::data::Schema;
use crate::node::{Descriptor, MessageInfo, RequestInfo};
use crate::wire::Reader;
use std::collections::BTreeSet;

/// The requests, messages, durable tables and enum variants that the old version lacks.
#[derive(Clone)]
pub struct Additions {
    /// A variant is named as in `Op::Stat`.
    names: BTreeSet<String>,
    /// The fingerprints of the old versions.
    older: Vec<u64>,
    /// The messages and requests as the old version has them.
    old: Descriptor,
    /// The sorted tags that were inserted, if that has changed the tag of an old message.
    inserted: Vec<u16>,
    /// The old requests whose arguments may contain an added variant.
    widened: Vec<u16>,
}

impl Additions {
    /// `None` if nothing is `added`, or if `protocol` is the old version, which may read the same deployment file.
    pub fn new(protocol: &Descriptor, added: &[String], compatible: &[u64]) -> Option<Additions> {
        let is_old =
            || compatible.contains(&protocol.fingerprint) && !added.iter().any(|name| has(protocol, name));
        if added.is_empty() || is_old() {
            return None;
        }
        let names = BTreeSet::from_iter(added.iter().cloned());
        let (requests, mut old_requests): (Vec<RequestInfo>, Vec<RequestInfo>) =
            protocol.requests.iter().cloned().partition(|request| names.contains(request.name));
        let (messages, mut old_messages): (Vec<MessageInfo>, Vec<MessageInfo>) =
            between_nodes(protocol).cloned().partition(|message| names.contains(message.name));
        let tags = requests.iter().flat_map(|request| request.gone.into_iter().chain([request.tag]));
        let mut inserted = Vec::from_iter(tags.chain(messages.iter().map(|message| message.tag)));
        inserted.sort_unstable();
        if old_messages.iter().all(|message| without(&inserted, message.tag) == message.tag) {
            inserted.clear();
        }
        for message in &mut old_messages {
            message.tag = without(&inserted, message.tag);
            message.columns.iter_mut().for_each(|(_, schema)| narrow(schema, &names));
        }
        let mut widened = Vec::new();
        for request in &mut old_requests {
            let args = request.args.clone();
            let columns = request.args.iter_mut().chain(&mut request.reply).map(|(_, schema)| schema);
            columns.chain(&mut request.error).for_each(|schema| narrow(schema, &names));
            widened.extend((args != request.args).then_some(request.tag));
        }
        let older = compatible.iter().copied().filter(|&other| other != protocol.fingerprint).collect();
        let old = Descriptor { requests: old_requests, messages: old_messages, ..Descriptor::default() };
        Some(Additions { names, older, old, inserted, widened })
    }

    /// Why `protocol` cannot run beside the old version, with the remedy. `None` if it can.
    pub fn problem(&self, protocol: &Descriptor) -> Option<String> {
        if self.older.is_empty() {
            return Some(
                "`added` needs the old version under `compatible`\n  help: after an upgrade, remove both"
                    .into(),
            );
        }
        if let Some(name) = self.names.iter().find(|name| !has(protocol, name)) {
            return Some(format!(
                "`added` lists `{name}`, which is not a request, a message, a durable table, or a variant that is \
                 sent or stored\n  help: write a variant as `Enum::Variant`; a new `logged` or `ordered` message \
                 needs a full stop"
            ));
        }
        let last = self.old.requests.iter().max_by_key(|request| request.tag);
        let declared = protocol.requests.iter().map(|request| (request.name, request.tag));
        let mut declared = declared.chain(between_nodes(protocol).map(|message| (message.name, message.tag)));
        if let Some(last) = last
            && let Some((name, _)) = declared.find(|&(name, tag)| self.names.contains(name) && tag < last.tag)
        {
            return Some(format!(
                "`added` lists `{name}`, which is declared before the old request `{}`\n  \
                 help: declare new requests and messages last",
                last.name
            ));
        }
        for variants in schemas(protocol).flat_map(enums) {
            let is_added = |name: &String| self.names.contains(name);
            if let Some([new, old]) =
                variants.windows(2).find(|pair| is_added(&pair[0]) && !is_added(&pair[1]))
            {
                return Some(format!(
                    "`added` lists `{new}`, which is declared before the old variant `{old}`\n  \
                     help: declare new variants last"
                ));
            }
        }
        let why = reach::check(protocol, &self.names).err()?;
        Some(format!(
            "this upgrade needs a full stop: {why}\n  help: let only new requests cause what `added` lists; or remove \
             `added` and `compatible`, and stop all nodes before you start the new version"
        ))
    }

    /// The version that `who` announces instead of its `own`.
    pub fn announced(&self, own: &Version, who: Dialler) -> Version {
        let (fingerprint, compatible) = (own.fingerprint, own.compatible.clone());
        Version { fingerprint, compatible, whole: Some(own.digest(who)), ..Version::of(&self.old, who) }
    }

    /// Whether the program with this fingerprint lacks the additions. `None` stands for a release that does not know
    /// about additions.
    pub(crate) fn is_older(&self, fingerprint: Option<u64>) -> bool {
        fingerprint.is_none_or(|fingerprint| self.older.contains(&fingerprint))
    }

    /// Whether the old version could not read this request.
    #[cold]
    pub(crate) fn is_new(&self, tag: u16, args: &[u8]) -> bool {
        let Some(old) = self.old.requests.iter().find(|request| request.tag == tag) else { return true };
        let mut input = Reader::new(args);
        self.widened.contains(&tag) && old.args.iter().any(|(_, schema)| schema.skip(&mut input).is_err())
    }

    /// The sorted tags that were inserted before old messages.
    pub(crate) fn inserted(&self) -> &[u16] {
        &self.inserted
    }

    /// A name for [`Refusal::Message`](super::hello::Refusal::Message).
    pub(crate) fn name(&self) -> String {
        self.names.first().and_then(|name| name.split("::").next()).unwrap_or_default().into()
    }
}

/// What `tag` was before the sorted tags were `inserted`.
pub(crate) fn without(inserted: &[u16], tag: u16) -> u16 {
    tag.saturating_sub(inserted.partition_point(|&new| new < tag) as u16)
}

/// The inverse of [`without`].
pub(crate) fn with(inserted: &[u16], tag: u16) -> u16 {
    inserted.iter().fold(tag, |tag, &new| tag.saturating_add(u16::from(new <= tag)))
}

fn has(protocol: &Descriptor, name: &str) -> bool {
    protocol.requests.iter().any(|request| request.name == name)
        || between_nodes(protocol).any(|message| message.name == name)
        || protocol.logged.iter().any(|relation| relation.name == name)
        || schemas(protocol).flat_map(enums).flatten().any(|variant| variant == name)
}

/// The types of all that is sent or stored.
fn schemas(protocol: &Descriptor) -> impl Iterator<Item = &Schema> {
    let columns = (protocol.requests.iter().flat_map(|request| [&request.args, &request.reply]))
        .chain(between_nodes(protocol).map(|message| &message.columns))
        .chain(protocol.logged.iter().map(|relation| &relation.columns));
    columns
        .flatten()
        .map(|(_, schema)| schema)
        .chain(protocol.requests.iter().flat_map(|request| &request.error))
}

/// For each enum within a type, the names of its variants.
fn enums(schema: &Schema) -> Vec<Vec<String>> {
    match schema {
        Schema::Tuple(items) => items.iter().flat_map(enums).collect(),
        Schema::Option(item) | Schema::List(item) => enums(item),
        Schema::Struct(_, fields) => fields.iter().flat_map(|(_, field)| enums(field)).collect(),
        Schema::Enum(name, variants) => {
            let own = Vec::from_iter(variants.iter().map(|(variant, _)| format!("{name}::{variant}")));
            let fields = variants.iter().flat_map(|(_, fields)| fields);
            fields.flat_map(|(_, field)| enums(field)).chain([own]).collect()
        }
        _ => Vec::new(),
    }
}

/// Removes the `added` variants from a type.
fn narrow(schema: &mut Schema, added: &BTreeSet<String>) {
    match schema {
        Schema::Tuple(items) => items.iter_mut().for_each(|item| narrow(item, added)),
        Schema::Option(item) | Schema::List(item) => narrow(item, added),
        Schema::Struct(_, fields) => fields.iter_mut().for_each(|(_, field)| narrow(field, added)),
        Schema::Enum(name, variants) => {
            variants.retain(|(variant, _)| !added.contains(&format!("{name}::{variant}")));
            variants.iter_mut().flat_map(|(_, fields)| fields).for_each(|(_, field)| narrow(field, added));
        }
        _ => {}
    }
}
