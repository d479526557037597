//! Reports the progress of a long comparison.

use std::cell::RefCell;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The time before the first report, and between reports.
const INTERVAL: Duration = Duration::from_secs(5);

thread_local! {
    /// The progress of the comparison on this thread. Set only inside [`watch`].
    static POSITION: RefCell<Option<Arc<Mutex<String>>>> = const { RefCell::new(None) };
}

/// Runs `work`, and calls `report` every five seconds with the progress of the [comparison](super::comparison) that it runs.
pub fn watch<T>(report: impl Fn(String) + Send, work: impl FnOnce() -> T) -> T {
    let (position, began) = (Arc::new(Mutex::new("preparing".to_string())), Instant::now());
    let outer = POSITION.replace(Some(position.clone()));
    let result = std::thread::scope(|scope| {
        // Dropping the sender ends the thread, also in a panic.
        let (_working, ended) = channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let position = position.lock().map(|text| text.clone()).unwrap_or_default();
                report(format!("comparing, {} s: {position}", began.elapsed().as_secs()));
            }
        });
        work()
    });
    POSITION.set(outer);
    result
}

pub(super) fn note(position: impl FnOnce() -> String) {
    POSITION.with_borrow(|shared| {
        if let Some(Ok(mut text)) = shared.as_ref().map(|shared| shared.lock()) {
            *text = position();
        }
    });
}
