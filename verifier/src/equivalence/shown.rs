//! Histories as clients see them: what can be compared between two protocols.

use crate::world::{History, World};
use anabranch_core::id::Id;
use anabranch_core::value::Value;
use anabranch_lang::ir::RoleId;
use std::collections::BTreeMap;
use std::fmt::Write;

/// An operation as its client sees it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Seen {
    /// Refused or not, and what was said; ids by order of appearance, addresses by name.
    pub told: Option<(bool, Vec<Value>)>,
    /// Whether it was taken.
    pub taken: bool,
    /// Whether its client still waits, or would still ask: it has no answer, and has not given up.
    pub waits: bool,
    /// The operations that had ended before, as bits.
    pub after: u64,
}

/// A history as clients see it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Shown(pub Vec<Seen>);

impl Shown {
    /// What clients see of a world's history.
    pub fn of(world: &World, history: &History) -> Shown {
        Shown::naming(world, history, &mut BTreeMap::new())
    }

    /// The same, with the ids' numbers.
    pub fn naming(world: &World, history: &History, ids: &mut BTreeMap<Id, i128>) -> Shown {
        let seen = history.0.iter().map(|operation| {
            let told = world
                .given(operation)
                .map(|given| (given.refused, given.values.iter().map(|v| named(world, v, ids)).collect()));
            let waits = told.is_none() && !operation.unknown;
            Seen { told, taken: operation.taken, waits, after: operation.after }
        });
        Shown(seen.collect())
    }

    /// Whether the other history is this one with some operations begun earlier or ended later.
    ///
    /// An operation that here was not even taken, there taken but not answered, counts as asked last of all.
    /// In a finite history an answer may still be on its way; in a complete one only a crash can keep it, and who waits
    /// for ever there waits for ever here: to give up is something else.
    pub fn permits(&self, other: &Shown, complete: bool) -> bool {
        let fits = |here: &Seen, there: &Seen| {
            (here.told == there.told || !complete && there.told.is_none())
                && (!complete || here.waits || !there.waits)
                && (!here.taken || there.taken && there.after & !here.after == 0)
        };
        let all = |here: &[Seen]| here.iter().zip(&other.0).all(|(here, there)| fits(here, there));
        all(&self.0) || !complete && self.told_as(other).is_some_and(|here| all(&here))
    }

    /// The same for somebody who has heard as little as the other: ids have numbers in the order of their appearance, so they may be others
    /// then. None if it makes no difference.
    fn told_as(&self, other: &Shown) -> Option<Vec<Seen>> {
        let ids = |seen: &Seen| seen.told.iter().flat_map(|(_, values)| values).any(holds_id);
        let unheard = |(here, there): (&Seen, &Seen)| there.told.is_none() && ids(here);
        if !self.0.iter().zip(&other.0).any(unheard) {
            return None;
        }
        let mut known = Vec::new();
        let mut told = self.0.clone();
        for (here, there) in told.iter_mut().zip(&other.0) {
            match &mut here.told {
                Some((_, values)) if there.told.is_some() => {
                    values.iter_mut().for_each(|value| renumber(value, &mut known));
                }
                told => *told = None,
            }
        }
        Some(told)
    }

    /// How much there is to tell.
    pub fn size(&self) -> usize {
        self.0.iter().map(|s| usize::from(s.taken) + usize::from(s.told.is_some())).sum()
    }

    /// What everybody was told.
    fn answers(&self) -> Vec<&Option<(bool, Vec<Value>)>> {
        self.0.iter().map(|s| &s.told).collect()
    }

    /// In words, an operation per line.
    pub fn tell(&self, world: &World) -> String {
        let mut out = String::new();
        let mut number = 0;
        for (client, script) in world.scope.clients.iter().enumerate() {
            for call in script {
                let seen = &self.0[number];
                let args: Vec<String> = call.args.iter().map(|v| format!("{v:?}")).collect();
                let told = match &seen.told {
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
                    "  #{number} client.{client}: {}({}) -> {told}{order}",
                    call.request,
                    args.join(", ")
                );
                number += 1;
            }
        }
        out
    }
}

/// Whether a value that [`named`] has made has ids in it.
pub fn holds_id(value: &Value) -> bool {
    match value {
        Value::Tuple(items) => items.first() == Some(&Value::str("id")) || items.iter().any(holds_id),
        Value::List(items) | Value::Variant(_, _, items) => items.iter().any(holds_id),
        Value::Option(Some(item)) => holds_id(item),
        _ => false,
    }
}

/// Gives the ids in such a value other numbers, in the order of their appearance.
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

/// A value with ids by number and addresses by name.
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

/// The first id that was printed into a text, with what stands before and behind it.
fn printed_id(text: &str) -> Option<(&str, Id, &str)> {
    text.match_indices('#').find_map(|(at, _)| {
        let (route, rest) = text[at + 1..].split_once('.')?;
        let (node, rest) = rest.split_once('.')?;
        let (serial, after) = rest.split_at(rest.bytes().take(16).take_while(u8::is_ascii_hexdigit).count());
        // A version such as #1.2.3 is none: the counter of an id alone has ten digits.
        if serial.len() < 10 {
            return None;
        }
        let (route, serial) = (u32::from_str_radix(route, 16).ok()?, u64::from_str_radix(serial, 16).ok()?);
        Some((&text[..at], Id { route, node: node.parse().ok()?, serial }, after))
    })
}

/// What everybody was told.
type Answers = Vec<Option<(bool, Vec<Value>)>>;

/// Histories by answers; of each kind only those that no other permits.
#[derive(Default)]
pub struct Strongest(BTreeMap<Answers, Vec<Shown>>);

impl FromIterator<Shown> for Strongest {
    fn from_iter<I: IntoIterator<Item = Shown>>(histories: I) -> Strongest {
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
    /// Whether one of them permits a history.
    pub fn permits(&self, other: &Shown, complete: bool) -> bool {
        let key: Vec<_> = other.answers().into_iter().cloned().collect();
        let same = self.0.get(&key).is_some_and(|same| same.iter().any(|h| h.permits(other, complete)));
        same || !complete && self.0.values().flatten().any(|h| h.permits(other, false))
    }
}
