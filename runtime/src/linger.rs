//! Looking for what is about to come, instead of sleeping: waking a thread takes tens of microseconds, and finds its caches cold.

use std::time::{Duration, Instant};

/// How long a thread looks: enough for a function that stays within the process, and for the sync of a fast disk.
const TIME: Duration = Duration::from_micros(400);
/// So many finds are remembered. A look in vain costs two of them.
const CREDIT: u32 = 16;
/// Without any, one in so many waits is tried.
const TRY: u32 = 64;

/// One kind of wait. It goes on lingering for as long as that mostly succeeds, so a slow disk or function costs next to no CPU time.
#[derive(Default)]
pub(crate) struct Linger {
    credit: u32,
    skipped: u32,
}

impl Linger {
    /// Looks again and again, and lets other threads run in between. `None`: sleep.
    pub fn until<T>(&mut self, mut look: impl FnMut() -> Option<T>) -> Option<T> {
        if self.credit == 0 {
            self.skipped = (self.skipped + 1) % TRY;
            if self.skipped != 1 {
                return None;
            }
        }
        let begun = Instant::now();
        loop {
            if let Some(found) = look() {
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
    fn what_never_comes_is_seldom_looked_for() {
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
