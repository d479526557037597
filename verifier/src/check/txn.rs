//! Parses a history as transactions, and resolves each read to the transaction that wrote the value.
//!
//! A transaction is an operation `txn`. Its argument is a list of steps, and its response is the same list with the
//! values read filled in. A step is an enum variant, or a tuple that starts with a name: `append(k, v)`, `w(k, v)` or
//! `r(k, seen)`. A history has either lists or registers, not both. A register read returns an `Option` or the plain
//! value. A list read returns a `Vec`, or `None` for an empty list. The operations `put(k, v)`, `write(v)`,
//! `append(k, v)`, `get(k)` and `read` are transactions of one step.
//!
//! Every written value must be unique for its key, so that a read identifies its writer (Adya 1999 assumes version
//! numbers; Kingsbury and Alvaro 2020 recover them this way). Otherwise the verdict is *undecided*.
//!
//! Every checker forbids the anomalies that are visible within one transaction, so they are detected here: reads of a
//! value that was never written, that a failed transaction wrote (G1a) or that its own writer overwrote (G1b), and
//! reads that contradict the transaction's own earlier steps.
//!
//! A transaction with an unknown outcome counts as committed if one of its writes was read, and is ignored otherwise.

use super::{Verdict, Violation, operations};
use crate::history::{History, Operation, Outcome, Process};
use anabranch_core::value::Value;
use std::collections::{BTreeMap, BTreeSet};

mod direct;
mod parse;

/// A step of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Micro {
    /// Appends to a list.
    Append(Value, Value),
    /// Sets a register.
    Write(Value, Value),
    /// Reads a key: all elements of a list, or at most one value of a register. `None` if the result is unknown.
    Read(Value, Option<Vec<Value>>),
}

/// A transaction.
#[derive(Clone, Debug)]
pub struct Txn {
    /// The operation in the history.
    pub op: Operation,
    /// The steps. If the transaction completed successfully, reads include their results.
    pub steps: Vec<Micro>,
}

/// The kind of object that the keys hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shape {
    /// Lists that are appended to.
    Lists,
    /// Registers that are overwritten.
    Registers,
}

/// An external read: what a transaction saw of a key, apart from its own writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Read {
    /// The reader, as an index into [`Facts::txns`].
    pub by: usize,
    /// The key.
    pub key: Value,
    /// The writer of the version that was read. `None` for the initial version.
    pub from: Option<usize>,
    /// All transactions whose writes the read saw. For a list, this includes the writers before `from`.
    pub writers: std::collections::BTreeSet<usize>,
    /// The value that was read, as text.
    pub(crate) saw: String,
}

/// A history of transactions, with reads resolved to their writers.
#[derive(Debug)]
pub struct Facts {
    /// Lists or registers.
    pub shape: Shape,
    /// The committed transactions, in order of invocation.
    pub txns: Vec<Txn>,
    /// All external reads, in the order of their transactions.
    pub reads: Vec<Read>,
    /// By transaction: the last value that it wrote to each key.
    pub writes: Vec<BTreeMap<Value, Value>>,
    /// For each list key, the writers in version order, as far as reads revealed it.
    pub orders: BTreeMap<Value, Vec<usize>>,
    /// For each list key, the committed writers whose versions were never read. They come after all others.
    pub unseen: BTreeMap<Value, Vec<usize>>,
    /// Maps (key, value) to its writer, as an index into `txns`. Failed transactions are omitted.
    writer: BTreeMap<(Value, Value), usize>,
}

impl Facts {
    /// Parses a history. The error is a verdict that needs no further checking.
    pub fn of(history: &History) -> Result<Facts, Verdict> {
        let ops = operations(history)?;
        let (shape, all) = parse::parse(ops)?;
        direct::facts(shape, all)
    }

    /// The transaction that wrote `value` to `key`.
    pub fn writer(&self, key: &Value, value: &Value) -> Option<usize> {
        self.writer.get(&(key.clone(), value.clone())).copied()
    }

    /// The transactions that wrote to `key`.
    pub fn writers<'a>(&'a self, key: &'a Value) -> impl Iterator<Item = usize> + 'a {
        (0..self.txns.len()).filter(|&t| self.writes[t].contains_key(key))
    }

    /// A transaction's short name, such as `T[3]`, from the index of its invocation.
    pub fn name(&self, txn: usize) -> String {
        format!("T[{}]", self.txns[txn].op.invoked)
    }

    /// The process of a transaction.
    pub fn process(&self, txn: usize) -> Process {
        self.txns[txn].op.process
    }

    /// Returns one line for each transaction, which lists its steps.
    pub fn describe(&self, txns: &BTreeSet<usize>) -> Vec<String> {
        txns.iter().map(|&t| format!("{} = {}", self.name(t), self.txns[t])).collect()
    }

    /// Builds a violation whose explanation lists the steps of `txns`, followed by `because`.
    pub fn violation(&self, anomaly: &str, txns: &BTreeSet<usize>, because: Vec<String>) -> Verdict {
        let mut lines = self.describe(txns);
        lines.extend(because);
        Verdict::Violated(Violation {
            anomaly: anomaly.to_owned(),
            because: lines,
            operations: txns.iter().map(|&t| self.txns[t].op.invoked).collect(),
        })
    }
}

/// `p3: append(x, 1) r(y) -> [2]`.
impl std::fmt::Display for Txn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "process {}:", self.op.process.0)?;
        for step in &self.steps {
            match step {
                Micro::Append(k, v) => write!(f, " append({k:?}, {v:?})")?,
                Micro::Write(k, v) => write!(f, " w({k:?}, {v:?})")?,
                Micro::Read(k, None) => write!(f, " r({k:?})")?,
                Micro::Read(k, Some(seen)) => write!(f, " r({k:?}) -> {seen:?}")?,
            }
        }
        match self.op.outcome {
            Outcome::Ok(_) => Ok(()),
            Outcome::Failed => f.write_str(", failed"),
            Outcome::Unknown => f.write_str(", outcome unknown"),
        }
    }
}
