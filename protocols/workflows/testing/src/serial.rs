//! Checks whether transactions are strictly serializable, from the results that clients observed.

use crate::Run;
use anabranch::core::value::Value;
use anabranch_verifier::check::Verdict;
use anabranch_verifier::check::serial::{Consistency, check};
use anabranch_verifier::history::{Event, History, Kind, Process};

/// An operation on a row that holds an append-only list. Each value identifies its writer, and the list gives the write
/// order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Appends a value (second field) to a row (first field). The value must be unique within that row.
    Append(String, String),
    /// Reads a row, and finds these values.
    Read(String, Vec<String>),
}

/// A transaction's operations, and the real-time interval of its run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transaction {
    requested_us: u64,
    responded_us: Option<u64>,
    steps: Vec<Operation>,
}

impl<A, R> Run<A, R> {
    /// Describes a transaction of this run. It took effect between the run's first request and its first result. If no
    /// client received a result, it took effect at any later time, or never.
    pub fn transaction(&self, steps: Vec<Operation>) -> Transaction {
        Transaction { requested_us: self.requested_us, responded_us: self.responded_us, steps }
    }
}

/// Searches for a serial order of the transactions that explains all reads and respects real time.
///
/// # Errors
/// If there is none. The message names the conflicting transactions.
pub fn strictly_serializable(transactions: impl IntoIterator<Item = Transaction>) -> Result<(), String> {
    match check(&history(transactions.into_iter().collect()), Consistency::Strict) {
        Verdict::Ok => Ok(()),
        verdict => Err(verdict.to_string()),
    }
}

/// Makes each transaction a separate process, so that only real time orders them.
fn history(transactions: Vec<Transaction>) -> History {
    let mut moments: Vec<(u64, Kind, usize)> = Vec::new();
    for (i, transaction) in transactions.iter().enumerate() {
        moments.push((transaction.requested_us, Kind::Invoke, i));
        moments.extend(transaction.responded_us.map(|at| (at, Kind::Ok, i)));
    }
    // At equal times, invocations sort first, so that the two transactions count as concurrent.
    moments.sort_unstable();
    let event = |(index, (time_us, kind, i)): (usize, (u64, Kind, usize))| Event {
        index,
        time_us,
        process: Process(i as u64),
        kind,
        f: "txn".into(),
        value: Value::List(transactions[i].steps.iter().map(step).collect()),
        error: None,
        refusal: None,
    };
    History { events: moments.into_iter().enumerate().map(event).collect() }
}

fn step(operation: &Operation) -> Value {
    match operation {
        Operation::Append(row, value) => {
            Value::tuple([Value::str("append"), Value::str(row), Value::str(value)])
        }
        Operation::Read(row, values) => {
            let values = values.iter().map(|value| Value::str(value)).collect();
            Value::tuple([Value::str("r"), Value::str(row), Value::List(values)])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn txn(requested_us: u64, responded_us: u64, steps: Vec<Operation>) -> Transaction {
        Transaction { requested_us, responded_us: Some(responded_us), steps }
    }
    fn append(row: &str, value: &str) -> Operation {
        Operation::Append(row.into(), value.into())
    }
    fn read(row: &str, values: &[&str]) -> Operation {
        Operation::Read(row.into(), values.iter().map(|value| value.to_string()).collect())
    }
    fn both(value: &str) -> Vec<Operation> {
        vec![append("hotel", value), append("flight", value)]
    }

    #[test]
    fn a_serial_history_is_accepted() {
        let look = |seen: &[&str]| vec![read("hotel", seen), read("flight", seen)];
        let all = [
            txn(0, 9, both("a")),
            txn(1, 9, both("b")),
            txn(2, 9, look(&["b"])),
            txn(10, 11, look(&["b", "a"])),
        ];
        assert_eq!(strictly_serializable(all), Ok(()));
    }

    #[test]
    fn read_skew_is_found() {
        let half = vec![read("hotel", &["a"]), read("flight", &[])];
        let found = strictly_serializable([txn(0, 9, both("a")), txn(1, 9, half)]).expect_err("read skew");
        assert!(found.starts_with("G-single read skew"), "{found}");
    }

    #[test]
    fn two_orders_of_writes_are_found() {
        let looks = vec![read("hotel", &["a", "b"]), read("flight", &["b", "a"])];
        let all = [txn(0, 9, both("a")), txn(0, 9, both("b")), txn(10, 11, looks)];
        let found = strictly_serializable(all).expect_err("write cycle");
        assert!(found.starts_with("G0 write cycle"), "{found}");
    }

    #[test]
    fn a_stale_read_is_found() {
        let late = vec![read("hotel", &[]), read("flight", &[])];
        assert!(strictly_serializable([txn(0, 5, both("a")), txn(6, 9, late)]).is_err());
    }

    #[test]
    fn an_unacknowledged_transaction_may_or_may_not_commit() {
        let unknown = Transaction { requested_us: 0, responded_us: None, steps: both("a") };
        for seen in [&["a"][..], &[]] {
            let look = vec![read("hotel", seen), read("flight", seen)];
            assert_eq!(strictly_serializable([unknown.clone(), txn(6, 9, look)]), Ok(()));
        }
    }
}
