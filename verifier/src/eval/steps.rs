//! Counts the steps of the evaluator, so that a budget can include them, and bounds those of one function call.
//!
//! The counters belong to the thread: an engine evaluates on the thread that runs it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

/// Within [`limited`], a call of a function takes at most this many steps, including the calls that it makes.
const STEPS_A_CALL: u64 = 2000;
const NO_DEADLINE: u64 = u64::MAX;

thread_local! {
    static TAKEN: Cell<u64> = const { Cell::new(0) };
    /// The count at which the outermost call in progress is abandoned.
    static DEADLINE: Cell<u64> = const { Cell::new(NO_DEADLINE) };
    /// The functions that were abandoned. `None` outside of [`limited`].
    static EXPENSIVE: RefCell<Option<BTreeSet<String>>> = const { RefCell::new(None) };
}

/// The steps that this thread has taken.
pub(crate) fn taken() -> u64 {
    TAKEN.get()
}

/// Runs `work` with a bound on the steps of each call. Also returns the functions that exceeded the bound.
pub(crate) fn limited<T>(work: impl FnOnce() -> T) -> (T, BTreeSet<String>) {
    let outer = EXPENSIVE.replace(Some(BTreeSet::new()));
    let result = work();
    (result, EXPENSIVE.replace(outer).unwrap_or_default())
}

/// Takes some steps. Returns false if the call in progress cannot afford them, and must be abandoned.
pub(super) fn take(steps: u64) -> bool {
    let taken = TAKEN.get() + steps;
    let affordable = taken <= DEADLINE.get();
    // Steps that are refused are not charged. A deadline of 0 refuses all further ones.
    if affordable {
        TAKEN.set(taken)
    } else {
        DEADLINE.set(0)
    }
    affordable
}

/// Runs the body of a function. Returns `None` if the call was abandoned. That depends only on the outermost function
/// and its arguments, so equal calls behave the same in all nodes and protocols.
pub(super) fn call<T>(function: &str, body: impl FnOnce() -> T) -> Option<T> {
    let outermost = DEADLINE.get() == NO_DEADLINE && EXPENSIVE.with_borrow(Option::is_some);
    if outermost {
        DEADLINE.set(TAKEN.get() + STEPS_A_CALL);
    }
    let result = body();
    let abandoned = DEADLINE.get() == 0;
    if outermost {
        DEADLINE.set(NO_DEADLINE);
        if abandoned {
            EXPENSIVE.with_borrow_mut(|all| all.as_mut().map(|all| all.insert(function.to_string())));
        }
    }
    (!abandoned).then_some(result)
}
