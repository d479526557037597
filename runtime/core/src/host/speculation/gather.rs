//! Decides when the next fsync starts, so that clients that have fallen out of step share one again.
//!
//! A request that arrives during an fsync waits for that one and for its own. If its fsync starts at once, the clients
//! of the first group come back during it, and wait twice in turn: the two groups never merge. So on a slow disk a node
//! waits briefly for the next demand after an fsync, as in anticipatory disk scheduling (Iyer and Druschel 2001). If
//! none comes, it tries less and less often. A wrong guess costs only time.

use std::time::Duration;

/// A shorter fsync is not worth a wait: it takes about as long as a client needs to come back.
const SLOW: Duration = Duration::from_micros(500);
/// The most fsyncs that start without a wait after one was in vain.
const MOST_SKIPS: u32 = 256;

pub(super) struct Gather {
    longest_wait: Duration,
    /// When the fsync in flight started.
    started: Option<Duration>,
    /// The end of the current wait, and the last record that was wanted when it began.
    wait: Option<(Duration, u64)>,
    /// The waits that are yet to be skipped, and their number after the last wait.
    skips: u32,
    backoff: u32,
}

impl Gather {
    pub fn new(longest_wait: Duration) -> Gather {
        Gather { longest_wait, started: None, wait: None, skips: 0, backoff: 0 }
    }

    /// When the current wait ends.
    pub fn deadline(&self) -> Option<Duration> {
        self.wait.map(|(until, _)| until)
    }

    /// Called in every round without an fsync in flight, with the last unsynced record that something waits for.
    /// Returns whether an fsync starts.
    pub fn starts(&mut self, requested: Option<u64>, now: Duration) -> bool {
        let took = self.started.take().map(|started| now.saturating_sub(started));
        let Some(requested) = requested else { return false };
        if let Some(took) = took.filter(|took| *took >= SLOW) {
            match self.skips.checked_sub(1) {
                Some(skips) => self.skips = skips,
                None => self.wait = Some((now + self.longest_wait.min(took / 2), requested)),
            }
        }
        if let Some((until, before)) = self.wait {
            if requested == before && now < until {
                return false;
            }
            self.backoff =
                if requested > before { self.backoff / 2 } else { MOST_SKIPS.min(2 * self.backoff + 1) };
            self.skips = if requested > before { 0 } else { self.backoff };
        }
        (self.wait, self.started) = (None, Some(now));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_request_that_missed_an_fsync_shares_the_next_with_the_clients_that_come_back() {
        let mut gather = Gather::new(5 * MS);
        assert!(gather.starts(Some(1), MS), "an idle disk starts at once");
        assert!(!gather.starts(Some(2), 5 * MS));
        assert_eq!(gather.deadline(), Some(7 * MS));
        assert!(gather.starts(Some(3), 6 * MS));
        assert_eq!(gather.deadline(), None);
    }

    #[test]
    fn nothing_waits_for_a_fast_disk_or_a_lone_client() {
        let mut gather = Gather::new(5 * MS);
        assert!((1..100).all(|record| gather.starts(Some(record.into()), record * MS / 10)));
        for record in 100..200 {
            assert!(!gather.starts(None, record * 4 * MS));
            assert!(gather.starts(Some(record.into()), record * 4 * MS));
        }
    }

    #[test]
    fn waits_in_vain_are_bounded_and_become_rare() {
        let (mut gather, mut now, mut waits) = (Gather::new(5 * MS), Duration::ZERO, 0);
        for record in 0..1000 {
            now += 100 * MS;
            if !gather.starts(Some(record), now) {
                assert_eq!(gather.deadline(), Some(now + 5 * MS));
                (now, waits) = (now + 5 * MS, waits + 1);
                assert!(gather.starts(Some(record), now));
            }
        }
        assert!((1..15).contains(&waits), "{waits}");
    }
}
