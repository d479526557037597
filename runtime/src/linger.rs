//! Adaptive busy-waiting. Waking a sleeping thread takes tens of microseconds, and finds its caches cold.

use std::time::{Duration, Instant};

/// How long to spin: enough for an in-process function, or an fsync on a fast disk.
const TIME: Duration = Duration::from_micros(400);
/// The maximum credit. A successful spin earns one, and a failed spin costs two.
const CREDIT: u32 = 16;
/// Without credit, only one wait in this many spins.
const TRY: u32 = 64;

/// The spin state of one kind of wait. It keeps spinning only while that mostly succeeds, so a slow disk or function
/// costs almost no CPU time.
#[derive(Default)]
pub(crate) struct Linger {
    credit: u32,
    skipped: u32,
}

impl Linger {
    /// Calls `poll` repeatedly, yielding in between. Returns `None` if the caller should sleep instead.
    pub fn until<T>(&mut self, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
        // A slowed thread would pay for its spinning as if it were work.
        if crate::slow::is_slowed() {
            return None;
        }
        if self.credit == 0 {
            self.skipped = (self.skipped + 1) % TRY;
            if self.skipped != 1 {
                return None;
            }
        }
        let begun = Instant::now();
        loop {
            if let Some(found) = poll() {
                self.credit = CREDIT.min(self.credit + 1);
                return Some(found);
            }
            if begun.elapsed() >= TIME {
                self.credit = self.credit.saturating_sub(2);
                return None;
            }
            std::thread::yield_now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_spins_become_rare() {
        let mut linger = Linger::default();
        assert!((0..100).all(|_| linger.until(|| Some(())).is_some()));
        let mut looks = || {
            let mut looked = false;
            linger.until::<()>(|| {
                looked = true;
                None
            });
            looked
        };
        assert_eq!((0..CREDIT / 2 + 2 * TRY).filter(|_| looks()).count() as u32, CREDIT / 2 + 2);
    }
}
