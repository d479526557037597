//! Client requests, whose arguments may contain parts of earlier responses.

use super::intern::Facts;
use super::state::ClientState;
use super::{Call, System, World};
use crate::eval::symbol::symbol;
use anabranch_core::value::Value;
use std::cmp::Ordering;

/// The name of the symbol that stands for a part of a response.
const TOLD: &str = "told";

/// A placeholder for an argument, or a part of one, that the client takes from an earlier response.
///
/// `operation` counts the client's own operations from 0. `path` selects the value: first a column of the response,
/// then positions in tuples, lists (modulo their length) or variants. The content of an option is at position 0. An
/// empty path selects the first id. If there is no such value, `otherwise` is used.
pub fn told(operation: usize, path: &[u32], otherwise: Value) -> Value {
    let path = path.iter().map(|n| Value::Int(i128::from(*n))).collect();
    symbol(TOLD, vec![Value::Int(operation as i128), Value::List(path), otherwise])
}

/// The operation, path and fallback of a placeholder made by [`told`].
pub(crate) fn reference(value: &Value) -> Option<(u32, &[Value], &Value)> {
    match value {
        Value::Variant(u32::MAX, name, parts) if **name == *TOLD => match &parts[..] {
            [Value::Int(operation), Value::List(path), otherwise] => {
                Some((*operation as u32, path, otherwise))
            }
            _ => None,
        },
        _ => None,
    }
}

/// Whether a value contains a placeholder for a part of a response.
pub(crate) fn is_told(value: &Value) -> bool {
    fill(value, &mut |_, _| None) != *value
}

/// Removes request `gone` from one client's requests. Placeholders that refer to its response become their fallbacks.
pub(crate) fn without(calls: &[Call], gone: usize) -> Vec<Call> {
    let mut renumbered = |part: &Value| {
        let (operation, path, otherwise) = reference(part)?;
        let parts = vec![Value::Int(i128::from(operation) - 1), Value::List(path.into()), otherwise.clone()];
        match (operation as usize).cmp(&gone) {
            Ordering::Less => None,
            Ordering::Equal => Some(otherwise.clone()),
            Ordering::Greater => Some(symbol(TOLD, parts)),
        }
    };
    let mut rest = [&calls[..gone], &calls[gone + 1..]].concat();
    rest.iter_mut().flat_map(|call| &mut call.args).for_each(|arg| *arg = replaced(arg, &mut renumbered));
    rest
}

/// A request in a client's script.
pub(crate) struct Ask {
    call: Call,
    /// The earlier operations whose responses this request uses.
    needs: Vec<u32>,
    /// The receiving node and the fact, if the request uses no earlier response.
    fixed: Option<(u32, u32)>,
    /// Whether the request is declared `resend`.
    pub resend: bool,
}

impl Ask {
    pub fn new(
        system: &System,
        client: usize,
        op: usize,
        call: &Call,
        facts: &mut Facts,
    ) -> Result<Ask, String> {
        let mut needs = Vec::new();
        let plain = filled(call, &mut |operation, _| {
            needs.push(operation);
            None
        });
        if needs.iter().any(|earlier| *earlier as usize >= op) {
            return Err(format!("`{}` uses a part of a response that has not arrived yet", call.request));
        }
        // Also validate a request with placeholders, using the fallbacks, so that it cannot fail later.
        let asked = system.call(client, op, &plain, facts)?;
        let fixed = needs.is_empty().then_some(asked);
        Ok(Ask { call: call.clone(), needs, fixed, resend: !system.is_asked_once(facts.get(asked.1).rel) })
    }

    /// Whether this request uses a part of the response to `operation`.
    pub fn needs(&self, operation: u32) -> bool {
        self.needs.contains(&operation)
    }

    /// The fact, if it is the same in every run.
    pub fn fact(&self) -> Option<u32> {
        self.fixed.map(|(_, fact)| fact)
    }
}

/// Fills in a call's placeholders with the values that `find` returns, or else with their fallbacks.
fn filled(call: &Call, find: &mut dyn FnMut(u32, &[Value]) -> Option<Value>) -> Call {
    Call { args: call.args.iter().map(|v| fill(v, find)).collect(), ..call.clone() }
}

fn fill(value: &Value, find: &mut dyn FnMut(u32, &[Value]) -> Option<Value>) -> Value {
    replaced(value, &mut |part| {
        let (operation, path, otherwise) = reference(part)?;
        Some(find(operation, path).unwrap_or_else(|| otherwise.clone()))
    })
}

/// Copies a value, replacing each part for which `other` returns a replacement.
pub(crate) fn replaced(value: &Value, other: &mut dyn FnMut(&Value) -> Option<Value>) -> Value {
    if let Some(other) = other(value) {
        return other;
    }
    let mut all = |items: &[Value]| -> Vec<Value> { items.iter().map(|v| replaced(v, other)).collect() };
    match value {
        Value::Tuple(items) => Value::Tuple(all(items).into()),
        Value::List(items) => Value::List(all(items).into()),
        Value::Option(Some(item)) => Value::Option(Some(Box::new(replaced(item, other)))),
        Value::Variant(place, name, items) => Value::Variant(*place, name.clone(), all(items).into()),
        plain => plain.clone(),
    }
}

/// The value that `path` selects.
fn part<'v>(values: &'v [Value], path: &[Value]) -> Option<&'v Value> {
    let Some((Value::Int(first), rest)) = path.split_first() else { return first_id(values) };
    within(values.get(usize::try_from(*first).ok()?)?, rest)
}

fn within<'v>(found: &'v Value, rest: &[Value]) -> Option<&'v Value> {
    match (rest, found) {
        ([], _) => Some(found),
        ([Value::Int(item), rest @ ..], Value::List(items)) => {
            within(&items[(*item as usize).checked_rem(items.len())?], rest)
        }
        (_, Value::Tuple(items) | Value::Variant(_, _, items)) => part(items, rest),
        (_, Value::Option(Some(item))) => part(std::slice::from_ref(&**item), rest),
        _ => None,
    }
}

fn first_id(values: &[Value]) -> Option<&Value> {
    values.iter().find_map(|value| match value {
        Value::Id(_) => Some(value),
        Value::Tuple(items) | Value::List(items) | Value::Variant(_, _, items) => first_id(items),
        Value::Option(Some(item)) => first_id(std::slice::from_ref(item)),
        _ => None,
    })
}

impl World {
    /// The receiving node and the fact of a client's current request, or `None` if the client has finished.
    pub(crate) fn asked(&mut self, client: usize, asking: &ClientState) -> Option<(u32, u32)> {
        let ask = self.calls[client].get(asking.op as usize)?;
        if ask.fixed.is_some() {
            return ask.fixed;
        }
        let answers = &self.answers;
        let call = filled(&ask.call, &mut |operation, path| {
            let (_, answer) = asking.told.iter().find(|(earlier, _)| *earlier == operation)?;
            let given = answers.get(*answer);
            if given.refused { None } else { part(&given.values, path).cloned() }
        });
        let asked = self.system.call(client, asking.op as usize, &call, &mut self.facts);
        Some(asked.expect("the call was validated with its fallback values"))
    }
}
