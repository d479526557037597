//! A request of a script. Its arguments may contain placeholders for parts of earlier responses.

use crate::eval::symbol::symbol;
use anabranch_core::data::TextError;
use anabranch_core::value::Value;
use std::cmp::Ordering;

/// A request that a client makes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Call {
    /// The request's name.
    pub request: String,
    /// The instance that the request is sent to.
    pub at: u32,
    /// The arguments, without the `Req`.
    pub args: Vec<Value>,
}

/// A request does not fit the protocol or its layout.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RequestError {
    /// The protocol has no request of this name.
    #[error("there is no request `{0}`")]
    Unknown(String),
    /// The text of the arguments does not parse.
    #[error("the arguments of `{request}` do not match {expected}: {source}")]
    Arguments {
        /// The request, as written.
        request: String,
        /// The types of its arguments.
        expected: String,
        /// The parser's error.
        source: TextError,
    },
    /// The request cannot be sent as it is. For example, it names an instance or a response that does not exist.
    #[error("{0}")]
    Invalid(String),
}

/// The name of the symbol that stands for a part of a response.
const PLACEHOLDER: &str = "told";

/// A placeholder for an argument, or a part of one, that the client takes from an earlier response.
///
/// `operation` counts the client's own operations from 0. `path` selects the value: first a column of the response,
/// then positions in tuples, lists (modulo their length) or variants. The content of an option is at position 0. An
/// empty path selects the first id. If there is no such value, `otherwise` is used.
pub fn response_part(operation: usize, path: &[u32], otherwise: Value) -> Value {
    let path = path.iter().map(|n| Value::Int(i128::from(*n))).collect();
    symbol(PLACEHOLDER, vec![Value::Int(operation as i128), Value::List(path), otherwise])
}

/// The operation, path and fallback of a placeholder made by [`response_part`].
pub(crate) fn reference(value: &Value) -> Option<(u32, &[Value], &Value)> {
    match value {
        Value::Variant(u32::MAX, name, parts) if **name == *PLACEHOLDER => match &parts[..] {
            [Value::Int(operation), Value::List(path), otherwise] => {
                Some((*operation as u32, path, otherwise))
            }
            _ => None,
        },
        _ => None,
    }
}

/// Whether a value contains a placeholder for a part of a response.
pub(crate) fn has_placeholder(value: &Value) -> bool {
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
            Ordering::Greater => Some(symbol(PLACEHOLDER, parts)),
        }
    };
    let mut rest = [&calls[..gone], &calls[gone + 1..]].concat();
    rest.iter_mut().flat_map(|call| &mut call.args).for_each(|arg| *arg = replaced(arg, &mut renumbered));
    rest
}

/// Fills in a call's placeholders with the values that `find` returns, or else with their fallbacks.
pub(crate) fn filled(call: &Call, find: &mut dyn FnMut(u32, &[Value]) -> Option<Value>) -> Call {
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
