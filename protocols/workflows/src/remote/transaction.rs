//! A transaction of an HTTP function. Its callees run as part of the caller's run, and share its [`Tx`].

use super::command::{Position, completed};
use super::invocation::{Action, Invocation, outcome};
use super::row;
use crate::ctx::Ctx;
use crate::failure::{Failure, final_error};
use crate::step::{Job, Op, Place, Write};
use crate::tx::Tx;
use anabranch::Bytes;
use serde_json::Value;

/// A callee or a nested transaction. If it fails, its own writes are undone and its caller continues.
struct Level {
    /// The length of the undo log when the level began.
    savepoint: usize,
    /// The callee, with the label of the call.
    callee: Option<(Invocation, Value)>,
}

/// For each write, the row and its previous value.
type UndoLog = Vec<(Place, Option<Bytes>)>;

/// Executes commands until `root` commits or aborts. Dropping the future aborts too.
pub(super) async fn run(ctx: &mut Ctx, root: &mut Invocation) {
    let mut tx = ctx.begin();
    let mut levels: Vec<Level> = Vec::new();
    let mut undo = UndoLog::new();
    loop {
        let in_callee = levels.last().is_some_and(|level| level.callee.is_some());
        let position = if in_callee { Position::Callee } else { Position::Transaction };
        let (action, label) = current(&mut levels, root).next(tx.ctx(), position).await;
        let record = match action {
            Action::Row(place, op) => {
                let result = apply(&mut tx, &mut undo, place, op).await;
                completed(label, result)
            }
            Action::Call(function, arguments) => {
                let arguments = function.arguments.decode(&arguments).unwrap_or_default();
                let callee = Invocation::new(tx.ctx(), function, arguments);
                levels.push(Level { savepoint: undo.len(), callee: Some((callee, label)) });
                continue;
            }
            Action::Return(result) => {
                let Some(Level { savepoint, callee: Some((callee, call)) }) = levels.pop() else {
                    unreachable!("only a callee may return inside a transaction")
                };
                if final_error(&result).is_some() {
                    roll_back(&mut tx, &mut undo, savepoint).await;
                }
                completed(call, outcome(&callee.function, &result))
            }
            Action::Mark => label,
            Action::Transaction => {
                levels.push(Level { savepoint: undo.len(), callee: None });
                completed(label, Ok(Value::Null))
            }
            Action::Commit | Action::Abort => {
                let (commits, record) = (matches!(action, Action::Commit), completed(label, Ok(Value::Null)));
                let Some(level) = levels.pop() else {
                    if commits {
                        tx.commit().await;
                    }
                    root.record(record);
                    return;
                };
                if !commits {
                    roll_back(&mut tx, &mut undo, level.savepoint).await;
                }
                record
            }
            _ => unreachable!("other commands are refused inside a transaction"),
        };
        current(&mut levels, root).record(record);
    }
}

/// The invocation whose command is next.
fn current<'a>(levels: &'a mut [Level], root: &'a mut Invocation) -> &'a mut Invocation {
    match levels.iter_mut().rev().find_map(|level| level.callee.as_mut()) {
        Some((callee, _)) => callee,
        None => root,
    }
}

async fn apply(tx: &mut Tx<'_>, undo: &mut UndoLog, place: Place, op: Op) -> Result<Value, Failure> {
    let before = tx.read(&place).await;
    let job = Job { owner: tx.ctx().owner(), at: 0, op };
    let (given, write) = job.apply(before.clone());
    let after = match write {
        Write::Keep => return row::outcome(&job.op, given),
        Write::Put(value) => Some(value),
        Write::Remove => None,
    };
    undo.push((place.clone(), before));
    tx.write(place, after).await;
    row::outcome(&job.op, given)
}

async fn roll_back(tx: &mut Tx<'_>, undo: &mut UndoLog, savepoint: usize) {
    let mut undone = undo.split_off(savepoint);
    while let Some((place, before)) = undone.pop() {
        tx.write(place, before).await;
    }
}
