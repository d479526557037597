//! Proves that a node sends and stores no addition until it takes a new request.
//!
//! This is a least fixpoint of two facts: which relations may have rows, and which added variants those rows may
//! contain. It starts from old requests, old messages and stored rows, which contain none. A rule counts unless it needs
//! a relation without rows, or matches a variant that its relation cannot contain.

use super::enums;
use crate::data::Schema;
use crate::link::version::between_nodes;
use crate::node::{Derivation, Descriptor, Term};
use std::collections::{BTreeMap, BTreeSet};

/// An added variant, and whether a rule names it. Otherwise Rust code may return it.
type Variant = (String, bool);

struct Reach<'a> {
    protocol: &'a Descriptor,
    added: &'a BTreeSet<String>,
    /// By tag: the input that can give the relation a row.
    causes: BTreeMap<u16, &'static str>,
    /// The variants that a relation may contain, and why.
    held: BTreeMap<(u16, Variant), String>,
}

/// Fails with the reason if an addition may be sent or stored.
pub(super) fn check(protocol: &Descriptor, added: &BTreeSet<String>) -> Result<(), String> {
    let messages = between_nodes(protocol).map(|message| (message.tag, message.name));
    let shared = BTreeMap::from_iter(messages.chain(protocol.logged.iter().map(|it| (it.tag, it.name))));
    let requests = BTreeMap::from_iter(protocol.requests.iter().map(|request| (request.tag, request.name)));
    let inputs = shared.iter().chain(&requests).map(|(&tag, &name)| (tag, name));
    let causes = inputs.filter(|(_, name)| !added.contains(*name)).collect();
    let mut reach = Reach { protocol, added, causes, held: BTreeMap::new() };
    loop {
        let before = reach.causes.len() + reach.held.len();
        for one in protocol.derivations {
            let Some(cause) = reach.cause(one) else { continue };
            let place = one.rule.and_then(|rule| protocol.rule_places.get(rule));
            let (head, place) = (one.name, place.map_or(String::new(), |place| format!(" at {place}")));
            let (is_shared, is_response) = (shared.contains_key(&one.head), requests.contains_key(&one.head));
            if is_response && added.contains(head) {
                continue;
            } else if is_shared && added.contains(head) {
                return Err(format!("`{cause}` can cause `{head}`{place}"));
            }
            let mut found = Vec::new();
            let origin = format!("{place}, after `{cause}`");
            one.values.iter().for_each(|(schema, term)| reach.produce(term, &schema(), &origin, &mut found));
            for (variant, why) in found {
                // A client that cannot read a response reports an unknown outcome, so doubt is tolerable there.
                if is_shared || is_response && variant.1 {
                    return Err(format!("{why}, and it can reach `{head}`{place}"));
                } else if !is_response {
                    reach.held.entry((one.head, variant)).or_insert(why);
                }
            }
            reach.causes.entry(one.head).or_insert(cause);
        }
        if reach.causes.len() + reach.held.len() == before {
            return Ok(());
        }
    }
}

impl Reach<'_> {
    /// An input that can make a derivation fire, if there is one.
    fn cause(&self, one: &Derivation) -> Option<&'static str> {
        let may_match = |&(relation, schema, name): &(u16, fn() -> Schema, &str)| {
            let is_meant = |variant: &String| variant.rsplit("::").next() == Some(name);
            let meant = Vec::from_iter(enums(&schema()).into_iter().flatten().filter(is_meant));
            let is_held =
                |variant: &String| self.held.keys().any(|(at, held)| *at == relation && held.0 == *variant);
            meant.is_empty() || meant.iter().any(|variant| !self.added.contains(variant) || is_held(variant))
        };
        if !one.needs.iter().all(|need| self.causes.contains_key(need)) || !one.patterns.iter().all(may_match)
        {
            return None;
        }
        let is_timer = self.protocol.timers.iter().any(|timer| timer.tag == one.head);
        Some(one.needs.first().filter(|_| !is_timer).map_or(one.name, |need| self.causes[need]))
    }

    /// Finds the added variants that `term`, of the type `schema`, may contain.
    fn produce(&self, term: &Term, schema: &Schema, origin: &str, found: &mut Vec<(Variant, String)>) {
        let possible =
            Vec::from_iter(enums(schema).into_iter().flatten().filter(|name| self.added.contains(name)));
        let doubts = |what: &str| {
            let doubt =
                |name: &String| ((name.clone(), false), format!("{what} may return `{name}`{origin}"));
            Vec::from_iter(possible.iter().map(doubt))
        };
        match *term {
            Term::Read(relation) => {
                let held =
                    self.held.iter().filter(|((at, held), _)| *at == relation && possible.contains(&held.0));
                found.extend(held.map(|((_, held), why)| (held.clone(), why.clone())));
            }
            Term::Opaque(what) => found.extend(doubts(what)),
            Term::Any(terms) => terms.iter().for_each(|term| self.produce(term, schema, origin, found)),
            Term::Build(name, fields) => {
                if let Schema::Enum(own, _) = schema
                    && let Some(variant) = self.added.get(&format!("{own}::{name}"))
                {
                    found.push(((variant.clone(), true), format!("`{variant}` is constructed{origin}")));
                }
                let types = field_types(schema, name);
                let typed = fields.iter().map(|(field, term)| {
                    Some((term, types.as_ref()?.iter().find(|(known, _)| known == field)?.1))
                });
                match typed.collect::<Option<Vec<_>>>().filter(|_| types.is_some()) {
                    Some(typed) => {
                        typed.into_iter().for_each(|(term, ty)| self.produce(term, ty, origin, found))
                    }
                    None if name == ".." => found.extend(doubts("`unwrap_or_default`")),
                    None => found.extend(doubts(&format!("`{name}`"))),
                }
            }
        }
    }
}

/// The fields of the constructor `name`, unless the type has no such constructor.
fn field_types<'s>(schema: &'s Schema, name: &str) -> Option<Vec<(String, &'s Schema)>> {
    let fields = match (schema, name) {
        (Schema::Tuple(items), "()") => {
            return Some(items.iter().enumerate().map(|(at, item)| (at.to_string(), item)).collect());
        }
        (Schema::Option(item), "Some" | "None" | "..") | (Schema::List(item), "[]" | "..") => {
            return Some(vec![("0".into(), &**item)]);
        }
        (Schema::Struct(own, fields), _) if own == name => fields,
        (Schema::Enum(_, variants), _) => &variants.iter().find(|(variant, _)| variant == name)?.1,
        _ => return None,
    };
    Some(fields.iter().map(|(field, schema)| (field.clone(), schema)).collect())
}
