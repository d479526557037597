//! Time dilation, with which measurements give each node the equivalent of a machine of its own.
//!
//! In a process that is slowed by a factor S, a thread sleeps for S − 1 times the CPU time that it has used, before it
//! sends or waits. The clock runs S times slower, and the disk and external calls take S times as long. About S such
//! nodes fit on one core without delaying each other. Only a node's supervisor can slow it.

use nix::time::ClockId;
use std::cell::Cell;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Shorter sleeps are too inexact, so a smaller debt is carried forward.
const LEAST_SLEEP_NS: i64 = 50_000;
/// The limit on the credit for sleeping too long. After a stall, more would let the node run unslowed for a while.
const MOST_CREDIT_NS: i64 = 2_000_000;

static FACTOR: AtomicU32 = AtomicU32::new(1);

#[derive(Clone, Copy, Default)]
struct Account {
    /// The thread's CPU time up to which it has been charged.
    charged_to: Option<Duration>,
    /// The sleep that the thread owes. It is negative after a sleep that was too long.
    debt_ns: i64,
    charged: Duration,
    slept: Duration,
}

thread_local! {
    static ACCOUNT: Cell<Account> = Cell::default();
}

/// Slows this process.
pub(crate) fn set(factor: u32) {
    FACTOR.store(factor.max(1), Relaxed);
}

#[inline]
pub(crate) fn factor() -> u32 {
    FACTOR.load(Relaxed)
}

/// Whether this process is a node that a measurement has slowed.
pub fn is_slowed() -> bool {
    factor() > 1
}

/// Sleeps for the CPU time that this thread has used, if the process is slowed.
#[inline]
pub(crate) fn pay() {
    if is_slowed() {
        sleep_off_debt();
    }
}

fn thread_cpu() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Duration::from).unwrap_or_default()
}

#[cold]
fn sleep_off_debt() {
    let (mut account, mut cpu) = (ACCOUNT.get(), thread_cpu());
    let used = cpu.saturating_sub(account.charged_to.unwrap_or(cpu));
    account.charged += used;
    account.debt_ns += used.as_nanos() as i64 * i64::from(factor() - 1);
    if account.debt_ns > LEAST_SLEEP_NS {
        let began = Instant::now();
        std::thread::sleep(Duration::from_nanos(account.debt_ns as u64));
        let slept = began.elapsed();
        account.slept += slept;
        account.debt_ns = (account.debt_ns - slept.as_nanos() as i64).max(-MOST_CREDIT_NS);
        // A node that is not slowed would not spend CPU time on this sleep.
        cpu = thread_cpu();
    }
    ACCOUNT.set(Account { charged_to: Some(cpu), ..account });
}

/// Does work that belongs to the measurement, and is therefore not charged.
pub(crate) fn exempt<T>(work: impl FnOnce() -> T) -> T {
    pay();
    let result = work();
    ACCOUNT.set(Account { charged_to: is_slowed().then(thread_cpu), ..ACCOUNT.get() });
    result
}

/// The CPU time that this thread has used while slowed, without that of its sleeps.
pub(crate) fn charged() -> Duration {
    ACCOUNT.get().charged
}

/// How long this thread has slept for its CPU time.
pub(crate) fn slept() -> Duration {
    ACCOUNT.get().slept
}

/// The additional wait after an operation outside the process that `took` this long.
pub(crate) fn delay(took: Duration) -> Duration {
    took * (factor() - 1)
}

/// The time since an arbitrary origin. Unlike `Instant` on Linux, it includes suspension, so that a time of day that is
/// derived from it stays right.
#[inline]
fn uptime() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = nix::time::ClockId::CLOCK_BOOTTIME;
    #[cfg(not(target_os = "linux"))]
    let clock = nix::time::ClockId::CLOCK_MONOTONIC;
    clock.now().expect("every system has this clock").into()
}

/// A monotonic clock that can be slowed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// When the factor was set, and what the clock read then.
    since: Duration,
    base: Duration,
    factor: u32,
}

impl Clock {
    /// A clock that starts at zero, and runs in real time.
    pub fn start() -> Clock {
        Clock { since: uptime(), base: Duration::ZERO, factor: 1 }
    }

    #[inline]
    pub fn now(&self) -> Duration {
        let real = uptime().saturating_sub(self.since);
        self.base + if self.factor == 1 { real } else { real / self.factor }
    }

    #[inline]
    pub(crate) fn set_factor(&mut self, factor: u32) {
        if factor != self.factor {
            *self = Clock { base: self.now(), since: uptime(), factor };
        }
    }

    /// The real time in which this clock advances by `time`.
    #[inline]
    pub fn real(&self, time: Duration) -> Duration {
        if self.factor == 1 { time } else { time.saturating_mul(self.factor) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slowed_clock_continues_from_its_reading() {
        let hour = Duration::from_hours(1);
        let mut clock = Clock { base: hour, ..Clock::start() };
        let began = Instant::now();
        clock.set_factor(1000);
        let slowed_at = clock.now();
        std::thread::sleep(Duration::from_millis(5));
        let advanced = clock.now() - slowed_at;
        assert!(slowed_at >= hour && !advanced.is_zero() && clock.real(advanced) <= began.elapsed());
    }
}
