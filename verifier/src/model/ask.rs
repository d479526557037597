//! Client requests, whose arguments may contain parts of earlier responses.

use super::intern::Facts;
use super::state::ClientState;
use super::{System, World};
use crate::workload::call::filled;
use crate::workload::{Call, RequestError};
use anabranch_core::value::Value;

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
    ) -> Result<Ask, RequestError> {
        let mut needs = Vec::new();
        let plain = filled(call, &mut |operation, _| {
            needs.push(operation);
            None
        });
        if needs.iter().any(|earlier| *earlier as usize >= op) {
            return Err(RequestError::Invalid(format!(
                "`{}` uses a part of a response that has not arrived yet",
                call.request
            )));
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
            let (_, answer) = asking.responses.iter().find(|(earlier, _)| *earlier == operation)?;
            let given = answers.get(*answer);
            if given.refused { None } else { part(&given.values, path).cloned() }
        });
        let asked = self.system.call(client, asking.op as usize, &call, &mut self.facts);
        Some(asked.expect("the call was validated with its fallback values"))
    }
}
