//! Client-visible histories, in a form that can be compared between two protocols.

use crate::model::{History, World};
use anabranch_core::id::Id;
use anabranch_core::value::Value;
use anabranch_lang::ir::RoleId;
use std::collections::BTreeMap;
use std::fmt::Write;

/// An operation as its client sees it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ClientOperation {
    /// The response: whether it is a refusal, and its values as normalized by [`named`].
    pub response: Option<(bool, Vec<Value>)>,
    /// Whether a node received the request.
    pub taken: bool,
    /// Whether the client still waits, or has yet to send the request: it has no response and has not timed out.
    pub waits: bool,
    /// Bit set of the operations that had ended before this request was received.
    pub after: u64,
}

/// A history as clients see it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ClientHistory(pub Vec<ClientOperation>);

impl ClientHistory {
    /// Extracts the client-visible part of a world's history.
    pub fn of(world: &World, history: &History) -> ClientHistory {
        ClientHistory::naming(world, history, &mut BTreeMap::new())
    }

    /// Like [`ClientHistory::of`], but records the number of each id in `ids`.
    pub fn naming(world: &World, history: &History, ids: &mut BTreeMap<Id, i128>) -> ClientHistory {
        let seen = history.0.iter().map(|operation| {
            let response = world
                .given(operation)
                .map(|given| (given.refused, given.values.iter().map(|v| named(world, v, ids)).collect()));
            let waits = response.is_none() && !operation.unknown;
            ClientOperation { response, taken: operation.taken, waits, after: operation.after }
        });
        ClientHistory(seen.collect())
    }

    /// Whether `other` equals this history, except that some operations may begin earlier or end later.
    ///
    /// A request that was never received here, but is received and unanswered in `other`, counts as sent last.
    /// In a finite history, a response may still be in flight. In a `complete` history, only a crash can suppress
    /// a response, and a client that waits forever in `other` must also wait forever here: a timeout does not match.
    pub(crate) fn permits(&self, other: &ClientHistory, complete: bool) -> bool {
        let fits = |here: &ClientOperation, there: &ClientOperation| {
            (here.response == there.response || !complete && there.response.is_none())
                && (!complete || here.waits || !there.waits)
                && (!here.taken || there.taken && there.after & !here.after == 0)
        };
        let all = |here: &[ClientOperation]| here.iter().zip(&other.0).all(|(here, there)| fits(here, there));
        all(&self.0) || !complete && self.with_responses_of(other).is_some_and(|here| all(&here))
    }

    /// This history without the responses that `other` lacks. Ids are numbered in order of appearance, so the
    /// remaining ones are renumbered. Returns `None` if no omitted response contains an id.
    fn with_responses_of(&self, other: &ClientHistory) -> Option<Vec<ClientOperation>> {
        let ids = |seen: &ClientOperation| seen.response.iter().flat_map(|(_, values)| values).any(holds_id);
        let is_unreceived =
            |(here, there): (&ClientOperation, &ClientOperation)| there.response.is_none() && ids(here);
        if !self.0.iter().zip(&other.0).any(is_unreceived) {
            return None;
        }
        let mut known = Vec::new();
        let mut operations = self.0.clone();
        for (here, there) in operations.iter_mut().zip(&other.0) {
            match &mut here.response {
                Some((_, values)) if there.response.is_some() => {
                    values.iter_mut().for_each(|value| renumber(value, &mut known));
                }
                response => *response = None,
            }
        }
        Some(operations)
    }

    /// The number of received requests plus the number of responses.
    pub fn size(&self) -> usize {
        self.0.iter().map(|s| usize::from(s.taken) + usize::from(s.response.is_some())).sum()
    }

    /// The response of each operation.
    fn answers(&self) -> Vec<&Option<(bool, Vec<Value>)>> {
        self.0.iter().map(|s| &s.response).collect()
    }

    /// Formats the history, one operation per line.
    pub fn describe(&self, world: &World) -> String {
        let mut out = String::new();
        let mut number = 0;
        for (client, script) in world.scope.clients.iter().enumerate() {
            for call in script {
                let seen = &self.0[number];
                let args: Vec<String> = call.args.iter().map(|v| format!("{v:?}")).collect();
                let response = match &seen.response {
                    None if seen.taken => "no response".to_string(),
                    None => "not received".to_string(),
                    Some((refused, values)) => {
                        let values: Vec<String> = values.iter().map(|v| format!("{v:?}")).collect();
                        format!("{}({})", if *refused { "refused " } else { "" }, values.join(", "))
                    }
                };
                let before: Vec<String> =
                    (0..64).filter(|i| seen.after >> i & 1 == 1).map(|i| format!("#{i}")).collect();
                let order =
                    if before.is_empty() { String::new() } else { format!(", after {}", before.join(" ")) };
                let _ = writeln!(
                    out,
                    "  #{number} client.{client}: {}({}) -> {response}{order}",
                    call.request,
                    args.join(", ")
                );
                number += 1;
            }
        }
        out
    }
}

/// Whether a value returned by [`named`] contains an id.
pub(crate) fn holds_id(value: &Value) -> bool {
    match value {
        Value::Tuple(items) => items.first() == Some(&Value::str("id")) || items.iter().any(holds_id),
        Value::List(items) | Value::Variant(_, _, items) => items.iter().any(holds_id),
        Value::Option(Some(item)) => holds_id(item),
        _ => false,
    }
}

/// Renumbers the ids in a value returned by [`named`], in order of appearance.
fn renumber(value: &mut Value, known: &mut Vec<Value>) {
    match value {
        Value::Tuple(items) if items.first() == Some(&Value::str("id")) => {
            let found = known.iter().position(|id| *id == items[1]);
            let number = found.unwrap_or(known.len());
            if found.is_none() {
                known.push(items[1].clone());
            }
            *items = [Value::str("id"), Value::Int(number as i128)].into();
        }
        Value::Tuple(items) | Value::List(items) | Value::Variant(_, _, items) => {
            let mut all = items.to_vec();
            all.iter_mut().for_each(|item| renumber(item, known));
            *items = all.into();
        }
        Value::Option(Some(item)) => renumber(item, known),
        _ => {}
    }
}

/// Normalizes a value: replaces ids with numbers in order of appearance, and addresses with names.
pub fn named(world: &World, value: &Value, ids: &mut BTreeMap<Id, i128>) -> Value {
    let mut all = |items: &[Value]| -> Vec<Value> { items.iter().map(|v| named(world, v, ids)).collect() };
    match value {
        Value::Id(id) => {
            let next = ids.len() as i128;
            Value::tuple([Value::str("id"), Value::Int(*ids.entry(*id).or_insert(next))])
        }
        Value::Str(text) => match printed_id(text) {
            Some((before, id, after)) => {
                Value::List(all(&[Value::str(before), Value::Id(id), Value::str(after)]).into())
            }
            None => value.clone(),
        },
        Value::Addr(role, instance) => {
            let protocol = &world.system.protocol;
            let family = protocol.family(RoleId(u32::from(*role)));
            Value::Variant(*instance, format!("{}.{instance}", protocol.role(family).name).into(), [].into())
        }
        Value::Tuple(items) => Value::Tuple(all(items).into()),
        Value::List(items) => Value::List(all(items).into()),
        Value::Option(Some(item)) => Value::Option(Some(Box::new(named(world, item, ids)))),
        Value::Variant(index, name, items) => Value::Variant(*index, name.clone(), all(items).into()),
        plain => plain.clone(),
    }
}

/// Finds the first id that is formatted into a string, and returns it with the text before and after it.
fn printed_id(text: &str) -> Option<(&str, Id, &str)> {
    text.match_indices('#').find_map(|(at, _)| {
        let (route, rest) = text[at + 1..].split_once('.')?;
        let (node, rest) = rest.split_once('.')?;
        let (serial, after) = rest.split_at(rest.bytes().take(16).take_while(u8::is_ascii_hexdigit).count());
        // A version such as #1.2.3 is not an id: the counter of an id alone has ten digits.
        if serial.len() < 10 {
            return None;
        }
        let (route, serial) = (u32::from_str_radix(route, 16).ok()?, u64::from_str_radix(serial, 16).ok()?);
        Some((&text[..at], Id { route, node: node.parse().ok()?, serial }, after))
    })
}

/// The response of each operation.
type Answers = Vec<Option<(bool, Vec<Value>)>>;

/// Histories grouped by their responses. Each group keeps only the histories that no other in the group permits.
#[derive(Default)]
pub(crate) struct Strongest(BTreeMap<Answers, Vec<ClientHistory>>);

impl FromIterator<ClientHistory> for Strongest {
    fn from_iter<I: IntoIterator<Item = ClientHistory>>(histories: I) -> Strongest {
        let mut all = Strongest::default();
        for history in histories {
            let key = history.answers().into_iter().cloned().collect();
            let same = all.0.entry(key).or_default();
            if !same.iter().any(|h| h.permits(&history, true)) {
                same.retain(|h| !history.permits(h, true));
                same.push(history);
            }
        }
        all
    }
}

impl Strongest {
    /// Whether any of these histories permits `other`.
    pub(crate) fn permits(&self, other: &ClientHistory, complete: bool) -> bool {
        let key: Vec<_> = other.answers().into_iter().cloned().collect();
        let same = self.0.get(&key).is_some_and(|same| same.iter().any(|h| h.permits(other, complete)));
        same || !complete && self.0.values().flatten().any(|h| h.permits(other, false))
    }
}
