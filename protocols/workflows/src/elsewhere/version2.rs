//! Version 2 of the protocol: executes a function's commands outside transactions.

use super::command::{Position, completed};
use super::invocation::{Action, Invocation, Permit, outcome};
use super::{ASK, Said, row, transaction, version1};
use crate::ctx::{Awaited, Ctx, Interrupt, interruptible};
use crate::replay::{Scope, locked};
use crate::signature::Signature;
use crate::step::{CANCEL, Given, Text};
use anabranch::Bytes;
use serde_json::{Value, json};
use std::time::Duration;

/// Returns the function's result or final error.
pub(super) async fn run(ctx: &mut Ctx, invocation: &mut Invocation) -> Bytes {
    let past = ctx.past();
    // For each open block, the scope around it. The function ends its blocks itself, even after an interruption.
    let mut blocks: Vec<Scope> = Vec::new();
    loop {
        let (action, label) = invocation.next(ctx, position(&blocks)).await;
        let action = match action {
            Action::Return(result) => return result,
            Action::Cancelled => return ctx.give_up().await,
            action => action,
        };
        let ended = interruptible(&past, execute(ctx, invocation, &mut blocks, action, label)).await;
        match ended {
            Ok(()) => {}
            Err(Interrupt::Cancelled) => invocation.interrupt(json!({ "cancelled": true })),
            Err(Interrupt::TimedOut(timed_out)) => {
                let limit = ctx.scope().limit;
                let block = blocks.iter().rposition(|outer| outer.limit != limit);
                let id = timed_out.unknown.map(|id| id.to_string());
                invocation.interrupt(json!({ "timed_out": block, "id": id }));
            }
        }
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
    label: Value,
) {
    let result: Result<Value, String> = match action {
        Action::Run(name) => return perform(ctx, invocation, &name, position(blocks)).await,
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
        Action::Signal(name, within) => Ok(version1::signal(ctx, &name, within).await),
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
        Action::First(names) => {
            let names: Vec<Mail> = names.into_iter().map(Mail).collect();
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
async fn perform(ctx: &mut Ctx, invocation: &mut Invocation, name: &str, position: Position) {
    let (asked, way) = (&*invocation, ctx.way(ASK));
    let said: Said =
        ctx.run(name, move |id| asked.ask(Permit::Step(name.to_string(), id), position, way)).await;
    let reply = said.reply().unwrap_or_default();
    if reply.performed.is_none() {
        // The function was changed, and does something else first. The step must keep its idempotency key.
        locked(&ctx.past()).did_not(name);
    }
    invocation.accept(reply);
}

/// Waits for the end of a child. If this step cancelled the child, the value is null.
async fn wait(ctx: &mut Ctx, step: &str, key: Text, function: &Signature) -> Result<Value, String> {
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
