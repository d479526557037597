//! Version 2 of the protocol: executes a function's commands outside transactions.

use super::command::{Policy, Position, completed};
use super::invocation::{Action, Invocation, Permit, outcome};
use super::{ASK, Said, millis, repeated, row, transaction};
use crate::ctx::{Awaited, Ctx, Interrupt, interruptible};
use crate::failure::Failure;
use crate::replay::{Scope, locked};
use crate::signature::Signature;
use crate::step::{CANCEL, Given, Text, is_child};
use anabranch::Bytes;
use anabranch::json::Json;
use serde_json::{Value, json};
use std::time::Duration;

/// Returns the function's result or final error.
pub(super) async fn run(ctx: &mut Ctx, invocation: &mut Invocation) -> Bytes {
    let state = ctx.state();
    // For each open block, the scope around it. The function ends its blocks itself, even after an interruption.
    let mut blocks: Vec<Scope> = Vec::new();
    loop {
        let scope = ctx.scope();
        let step = async {
            match invocation.next(ctx, position(&blocks)).await {
                (last @ (Action::Return(_) | Action::Cancelled), _) => return Some(last),
                (action, label) => execute(ctx, invocation, &mut blocks, action, label).await,
            }
            None
        };
        let record = match interruptible(&state, step).await {
            Ok(None) => continue,
            Ok(Some(Action::Return(result))) => return result,
            Ok(Some(_)) => return ctx.end_as_cancelled().await,
            Err(Interrupt::Cancelled) => json!({ "cancelled": true }),
            Err(Interrupt::TimedOut(timed_out)) => {
                let block = blocks.iter().rposition(|outer| outer.limit != scope.limit);
                let id = timed_out.unknown.or(invocation.retried.map(|(id, _)| id));
                json!({ "timed_out": block, "id": id.map(|id| id.to_string()) })
            }
        };
        // The interrupted step may have entered another scope.
        ctx.enter(scope);
        invocation.interrupt(record);
    }
}

fn position(blocks: &[Scope]) -> Position {
    if blocks.is_empty() { Position::Top } else { Position::Block }
}

/// Executes a command, and records it unless it is interrupted.
async fn execute(
    ctx: &mut Ctx,
    invocation: &mut Invocation,
    blocks: &mut Vec<Scope>,
    action: Action,
    mut label: Value,
) {
    let result: Result<Value, Failure> = match action {
        Action::Run(name, policy) => return perform(ctx, invocation, &name, policy, position(blocks)).await,
        Action::Transaction => {
            invocation.record(completed(label, Ok(Value::Null)));
            return transaction::run(ctx, invocation).await;
        }
        Action::Row(place, op) => {
            let verb = label["step"].as_str().and_then(|step| step.split(' ').next()).unwrap_or_default();
            let name = format!("{verb} {}", place.table);
            let (_, given) = ctx.touch_row(&name, place, op.clone()).await;
            row::outcome(&op, given)
        }
        Action::Sleep(time) => {
            ctx.sleep(time).await;
            Ok(Value::Null)
        }
        Action::Signal { name, within, is_repeated } => {
            let value = signal(ctx, invocation, name, within, is_repeated).await;
            if value.is_none() {
                label["late"] = true.into();
            }
            Ok(value.unwrap_or_default())
        }
        Action::Mark => return invocation.record(label),
        Action::Call(function, arguments) => {
            let key = ctx.begin_run(function.name, arguments).await;
            wait(ctx, "join", key, &function).await
        }
        Action::Spawn(function, arguments) => {
            let key = ctx.begin_run(function.name, arguments).await.to_string();
            invocation.children.insert(key.clone(), function);
            Ok(Value::String(key))
        }
        Action::Join(key, function) => wait(ctx, "join", Text::from(key), &function).await,
        Action::Cancel(key, function) => wait(ctx, CANCEL, Text::from(key), &function).await,
        Action::First { names, is_repeated } => {
            let mail = |name: String| {
                Mail(if is_repeated && !is_child(&name) { next_of(invocation, &name) } else { name })
            };
            let names: Vec<Mail> = names.into_iter().map(mail).collect();
            let awaited: Vec<&dyn Awaited> = names.iter().map(|name| name as &dyn Awaited).collect();
            let index = ctx.first(&awaited).await;
            Ok(Value::from(index))
        }
        Action::Timeout(time) => {
            let until = ctx.deadline(time).await;
            let outer = ctx.scope();
            let limit = Some(outer.limit.map_or(until, |limit| limit.min(until)));
            blocks.push(ctx.enter(Scope { limit, ..outer }));
            Ok(Value::Null)
        }
        Action::Uninterrupted => {
            blocks.push(ctx.enter(Scope::UNINTERRUPTED));
            Ok(Value::Null)
        }
        Action::End => {
            ctx.enter(blocks.pop().unwrap_or_default());
            Ok(Value::Null)
        }
        Action::Commit | Action::Abort => unreachable!("these commands are refused outside a transaction"),
        Action::Return(_) | Action::Cancelled => unreachable!("these commands end the run"),
    };
    invocation.record(completed(label, result));
}

/// Lets the function perform an external step. Its response also holds the commands that follow.
async fn perform(
    ctx: &mut Ctx,
    invocation: &mut Invocation,
    name: &str,
    policy: Option<Policy>,
    position: Position,
) {
    let (state, scope) = (ctx.state(), ctx.scope());
    for attempt in 1.. {
        let (this, yielder, id) = (&*invocation, ctx.yielder(ASK), locked(&state).id(name));
        let ask = move |id| this.ask(Permit::Step(name.to_string(), id, policy), position, false, yielder);
        let recorded: Said = ctx.run(name, ask).await;
        let reply = recorded.reply().unwrap_or_default();
        let Some(seconds) = reply.performed.as_ref().and_then(|performed| performed.retry) else {
            if reply.performed.is_none() {
                // The function was changed, and does something else first. The step must keep its idempotency key.
                locked(&state).uncount_completed(name);
            }
            invocation.accept(reply);
            break;
        };
        // A failed attempt may have had its effect, so cancellation waits for the last one. Time limits do not.
        invocation.retried = Some((id, attempt));
        ctx.enter(Scope { defers_cancel: true, ..scope });
        let pause = Duration::from_millis(millis(seconds));
        ctx.wait(&format!("retry of {name}"), Text::default(), pause).await;
        locked(&state).uncount_completed(name);
    }
    ctx.enter(scope);
}

/// The name of the next value of a signal that is sent repeatedly.
fn next_of(invocation: &Invocation, signal: &str) -> String {
    repeated(signal, invocation.received.get(signal).copied().unwrap_or(0))
}

/// A signal's value, or `None` after `within`. A time of zero is no limit.
async fn signal(
    ctx: &mut Ctx,
    invocation: &mut Invocation,
    name: String,
    within: Duration,
    is_repeated: bool,
) -> Option<Value> {
    let (step, mail) =
        (format!("signal {name}"), if is_repeated { next_of(invocation, &name) } else { name.clone() });
    let (at, given) = ctx.wait(&step, mail.into(), within).await;
    if given == Given::Late {
        return None;
    }
    let Json(text) = ctx.value(at, &step, given).await;
    let mut value: Value = serde_json::from_str(&text).unwrap_or_default();
    if !is_repeated {
        return Some(value);
    }
    *invocation.received.entry(name).or_default() += 1;
    Some(value.get_mut("value").map(Value::take).unwrap_or_default())
}

/// Waits for the end of a child. If this step cancelled the child, the value is null.
async fn wait(ctx: &mut Ctx, step: &str, key: Text, function: &Signature) -> Result<Value, Failure> {
    let (_, given) = ctx.wait(step, key, Duration::ZERO).await;
    match given {
        Given::Value(result) => outcome(function, &result),
        _ => Ok(Value::Null),
    }
}

/// The name of a signal, or the key of a child.
struct Mail(String);

impl Awaited for Mail {
    fn mail(&self) -> &str {
        &self.0
    }
}
