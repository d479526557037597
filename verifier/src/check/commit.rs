//! Atomic commitment: all decisions on a transaction agree, and responses to clients match the decision.
//!
//! The history has these operations, whose first argument names the transaction:
//! - `commit(txn, …) -> bool`: a client's request, and whether the transaction committed. *Fail* means that it did not
//!   commit and never will;
//! - `vote(txn, participant) -> bool`: a participant votes once. The `ok` may directly follow the invocation;
//! - `decide(txn, participant) -> bool`: a participant or the coordinator decides to commit or abort.
//!
//! The checker requires that no two decisions differ (even at one participant), that nothing commits after a *no* vote,
//! and that responses agree with the decisions and each other. It does not check that a decision is ever taken
//! (liveness), or that a transaction commits if nothing fails (an abort is always allowed).

use super::{Verdict, Violation, operations};
use crate::history::{History, Operation, Outcome};
use anabranch_core::value::Value;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
struct Txn<'a> {
    commit: Vec<&'a Operation>,
    abort: Vec<&'a Operation>,
    against: Vec<&'a Operation>,
    is_asked: bool,
    is_decided: bool,
}

/// Checks all transactions of a history. Operations with other names are ignored.
pub fn atomic_commit(history: &History) -> Verdict {
    let ops = match operations(history) {
        Ok(ops) => ops,
        Err(verdict) => return verdict,
    };
    let mut txns: BTreeMap<&Value, Txn> = BTreeMap::new();
    let known = Vec::from_iter(ops.iter().filter(|op| ["commit", "vote", "decide"].contains(&op.f.as_str())));
    if known.is_empty() && !ops.is_empty() {
        return Verdict::undecided("no operation is called `commit`, `vote` or `decide`");
    }
    let names: BTreeSet<&Value> = known.iter().map(|op| first(&op.args)).collect();
    for op in known {
        // A transaction's name may itself be a tuple, and be the only argument.
        let name = if names.contains(&op.args) { &op.args } else { first(&op.args) };
        let txn = txns.entry(name).or_default();
        txn.is_asked |= op.f == "commit";
        txn.is_decided |= op.f == "decide";
        match (&op.outcome, op.f.as_str()) {
            (Outcome::Ok(Value::Bool(true)), "vote") => {}
            (Outcome::Ok(Value::Bool(false)), "vote") => txn.against.push(op),
            (Outcome::Ok(Value::Bool(true)), _) => txn.commit.push(op),
            (Outcome::Ok(Value::Bool(false)), _) => txn.abort.push(op),
            // A refused client knows that nothing happened, which counts as an abort. A failed `decide` is no decision.
            (Outcome::Failed, "commit") => txn.abort.push(op),
            (Outcome::Unknown | Outcome::Failed, _) => {}
            (Outcome::Ok(other), _) => {
                return Verdict::undecided(format!("{op} answers {other:?} instead of true or false"));
            }
        }
    }
    for (name, txn) in &txns {
        if let (Some(yes), Some(no)) = (txn.commit.first(), txn.abort.first()) {
            let decided = |ops: &[&Operation]| ops.iter().any(|op| op.f == "decide");
            let anomaly = match (decided(&txn.commit), decided(&txn.abort)) {
                (true, true) => "split decision",
                (false, false) => "contradicting answers",
                _ => "answer contradicts decision",
            };
            let describe =
                |ops: &[&Operation]| ops.iter().map(|op| op.to_string()).collect::<Vec<_>>().join("; ");
            return bad(
                anomaly,
                vec![
                    format!("transaction {name:?} is committed: {}", describe(&txn.commit)),
                    format!("and it is aborted: {}", describe(&txn.abort)),
                ],
                &[yes, no],
            );
        }
        if let (Some(yes), Some(no)) = (txn.commit.first(), txn.against.first()) {
            let because = vec![format!("transaction {name:?} is committed by {yes}, although {no} is a no")];
            return bad("commit against a vote", because, &[yes, no]);
        }
    }
    let any = |holds: fn(&Txn) -> bool| txns.values().any(holds);
    if any(|txn| txn.is_asked && !txn.commit.is_empty())
        && any(|txn| txn.is_decided)
        && !any(|txn| txn.is_asked && txn.is_decided)
    {
        return Verdict::undecided(
            "no `decide` names a transaction as a `commit` does, so no answer was checked",
        );
    }
    Verdict::Ok
}

fn first(args: &Value) -> &Value {
    match args {
        Value::Tuple(items) => items.first().unwrap_or(args),
        other => other,
    }
}

fn bad(anomaly: &str, because: Vec<String>, ops: &[&Operation]) -> Verdict {
    let operations = ops.iter().map(|op| op.invoked).collect();
    Verdict::Violated(Violation { anomaly: anomaly.into(), because, operations })
}
