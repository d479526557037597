//! Describes a difference as the clients' requests and responses, with the responses that the original allows.

use super::history::{ClientHistory, named};
use crate::model::{Move, Operation, World};
use anabranch_core::id::Id;
use anabranch_core::value::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

/// A response, as represented in [`ClientHistory`].
type SeenResponse = Option<(bool, Vec<Value>)>;

/// Describes a run of the new protocol as its clients saw it.
///
/// `permitted` holds the original's histories of the same kind (finite or complete), if known. The description then
/// names the response that the original cannot give, and those that it can. `sampled` means that `permitted` comes
/// from a sample of runs only.
pub(crate) fn conversation(
    derived: &mut World,
    base: &str,
    moves: &[Move],
    complete: bool,
    permitted: Option<&[ClientHistory]>,
    sampled: bool,
) -> String {
    let own = derived.system.protocol.name.clone();
    let (lines, shown) = lines(derived, moves);
    let state = super::shrink::replay(derived, moves).1;
    let last = derived.history(state.history).clone();
    let waits = |operation: usize| shown.0[operation].response.is_none() && !last.0[operation].unknown;
    let unanswered =
        (0..shown.0.len()).find(|&operation| complete && shown.0[operation].taken && waits(operation));
    let odd = permitted.and_then(|all| odd(all, &shown, complete, unanswered));
    let mut out = String::new();
    for line in &lines {
        match (&odd, line) {
            (Some((operation, could)), Line::Response(index, text)) if operation == index => {
                // With a single client, it is clear whose response is meant.
                if derived.scope.clients.len() > 1 {
                    let _ = writeln!(out, "  {text}");
                }
                let width = base.len().max(own.len()) + 2;
                let _ = writeln!(
                    out,
                    "      {:width$} {:18} {}",
                    format!("`{base}`"),
                    if sampled { "always answered:" } else { "could only answer:" },
                    could.join(" or ")
                );
                let _ = writeln!(
                    out,
                    "      {:width$} answers:           {}",
                    format!("`{own}`"),
                    answer(&shown.0[*index].response)
                );
            }
            (_, Line::Response(_, text) | Line::Other(text)) => {
                let _ = writeln!(out, "  {text}");
            }
        }
    }
    let unanswered = (0..shown.0.len()).any(waits);
    match &odd {
        Some((operation, could)) if shown.0[*operation].response.is_none() => {
            let asked = derived.operation_name(*operation);
            let _ = writeln!(out, "  nothing more happens, and {asked} is never answered");
            let _ = writeln!(out, "      `{base}` would answer: {}", could.join(" or "));
        }
        Some(_) => {}
        None if complete && unanswered => {
            let _ = writeln!(out, "  nothing more happens");
            let _ = writeln!(out, "      `{base}` never ends in this state");
        }
        None => {
            let _ = writeln!(out, "      `{base}` never gives this combination of responses");
        }
    }
    out
}

/// Lists the client events and crashes of a run, one per line.
pub(super) fn events(world: &mut World, moves: &[Move]) -> String {
    let mut out = String::new();
    for Line::Response(_, text) | Line::Other(text) in lines(world, moves).0 {
        let _ = writeln!(out, "  {text}");
    }
    out
}

/// Finds the operation whose response the original cannot give together with the other responses, and up to four
/// responses that it can give instead. `unanswered` is the first operation for which a client waits forever.
fn odd(
    permitted: &[ClientHistory],
    shown: &ClientHistory,
    complete: bool,
    unanswered: Option<usize>,
) -> Option<(usize, Vec<String>)> {
    // Try the latest response first, because earlier ones are usually correct. An operation that waits forever
    // also blocks the operations after it.
    let mut places: Vec<usize> =
        (0..shown.0.len()).rev().filter(|i| shown.0[*i].response.is_some()).collect();
    places.sort_by_key(|i| std::cmp::Reverse(shown.0[*i].after.count_ones()));
    let instead = |shown: &ClientHistory, i: usize, complete: bool| {
        let mut could = BTreeSet::new();
        for history in permitted {
            let mut other = shown.clone();
            for (j, (other, here)) in other.0.iter_mut().zip(&history.0).enumerate() {
                if other.response.is_none() && unanswered == Some(i) {
                    other.clone_from(here);
                } else if j == i {
                    other.response.clone_from(&here.response);
                }
            }
            if other.0[i].response.is_some() && history.permits(&other, complete) {
                could.insert(answer(&other.0[i].response));
            }
        }
        (!could.is_empty()).then(|| (i, could.into_iter().take(4).collect()))
    };
    let alone = unanswered.iter().chain(&places).find_map(|i| instead(shown, *i, complete));
    // If several responses are wrong, find the first one by truncating the history after it.
    alone.or_else(|| {
        let (mut cut, mut first) = (shown.clone(), None);
        for i in places {
            if permitted.iter().any(|history| history.permits(&cut, false)) {
                break;
            }
            first = instead(&cut, i, false);
            cut.0[i].response = None;
        }
        first
    })
}

/// Formats a response.
pub fn answer(response: &SeenResponse) -> String {
    let Some((refused, values)) = response else { return "nothing".into() };
    let values: Vec<String> = values.iter().map(plainly).collect();
    match (refused, values.is_empty()) {
        (true, _) => format!("refused, {}", values.join(", ")),
        (false, true) => "done".into(),
        (false, false) => values.join(", "),
    }
}

/// Formats a value returned by [`named`].
pub(super) fn plainly(value: &Value) -> String {
    let all = |items: &[Value]| items.iter().map(plainly).collect::<Vec<_>>().join(", ");
    match value {
        Value::Tuple(items) => match &items[..] {
            [Value::Str(kind), Value::Int(n)] if **kind == *"id" => format!("id {}", n + 1),
            items => format!("({})", all(items)),
        },
        Value::List(items) => format!("[{}]", all(items)),
        Value::Option(Some(item)) => format!("Some({})", plainly(item)),
        Value::Variant(_, name, items) if !items.is_empty() => format!("{name}({})", all(items)),
        plain => format!("{plain:?}"),
    }
}

enum Line {
    /// The response to the operation with this index.
    Response(usize, String),
    /// Any other event.
    Other(String),
}

/// Returns the client events, crashes and pauses of a run in order, and its history.
fn lines(world: &mut World, moves: &[Move]) -> (Vec<Line>, ClientHistory) {
    let mut out = Vec::new();
    let last = super::shrink::replay(world, moves).1;
    let mut ids = BTreeMap::new();
    let shown = ClientHistory::naming(world, world.history(last.history), &mut ids);
    let mut state = world.first();
    for chosen in moves {
        let Some(next) = world.make(&state, chosen).and_then(|moved| moved.state.ok()) else { break };
        let (before, after) = (world.history(state.history).clone(), world.history(next.history).clone());
        let flights = if let Move::Tick { flights, .. } = chosen { &flights[..] } else { &[] };
        let mut asked: Vec<_> = flights.iter().map(|flight| *world.messages.get(flight.message)).collect();
        asked.sort_unstable();
        asked.dedup();
        for message in asked {
            let (fact, client) =
                (world.facts.get(message.fact), (message.from as usize).checked_sub(world.positions.len()));
            let (Some(client), Some(Value::Req(req))) = (client, fact.row.first()) else { continue };
            let op = world.op_of(req.number as u32 - 1) as usize;
            if before.0[world.offsets[client] + op].taken {
                continue;
            }
            let args: Vec<String> =
                fact.row[1..].iter().map(|v| plainly(&named(world, v, &mut ids))).collect();
            let request = format!("{}({})", world.system.protocol.relation(fact.rel).name, args.join(", "));
            out.push(Line::Other(match state.clients[client].op as usize == op {
                true => format!("client.{client} asks {request}"),
                false => format!("{request} arrives after client.{client} has timed out"),
            }));
        }
        for (number, (was, is)) in before.0.iter().zip(&after.0).enumerate() {
            let client = world.offsets.partition_point(|first| *first <= number) - 1;
            if was.response.is_none() && is.response.is_some() {
                out.push(Line::Response(
                    number,
                    format!("client.{client} is answered: {}", answer(&response_of(world, is, &mut ids))),
                ));
            }
            if !was.unknown && is.unknown && was.response.is_none() {
                let request = &world.scope.clients[client][number - world.offsets[client]].request;
                out.push(Line::Other(match is.taken {
                    true => format!("client.{client} times out: the outcome is unknown"),
                    false => {
                        format!(
                            "client.{client} asks `{request}`, and times out before any node has received it"
                        )
                    }
                }));
            }
        }
        match chosen {
            Move::Crash { node, lost } => {
                let lost = if *lost == 0 { "" } else { "; responses in flight are lost" };
                out.push(Line::Other(format!(
                    "{} crashes and restarts{lost}",
                    world.system.node_name(*node)
                )));
            }
            Move::Tick { node, crash: Some(_), .. } => {
                out.push(Line::Other(format!("{} crashes and restarts", world.system.node_name(*node))));
            }
            Move::Pause => out.push(Line::Other(format!("{} ms pass", world.scope.pause))),
            _ => {}
        }
        state = next;
    }
    (out, shown)
}

fn response_of(world: &World, operation: &Operation, ids: &mut BTreeMap<Id, i128>) -> SeenResponse {
    let given = world.given(operation)?;
    Some((given.refused, given.values.iter().map(|v| named(world, v, ids)).collect()))
}

impl World {
    /// Names an operation by its request and its client.
    fn operation_name(&self, number: usize) -> String {
        let client = self.offsets.partition_point(|first| *first <= number) - 1;
        let call = &self.scope.clients[client][number - self.offsets[client]];
        format!("`{}` of client.{client}", call.request)
    }
}
