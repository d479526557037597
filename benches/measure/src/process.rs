//! A process's resource usage, read from `/proc` so that nodes need not cooperate.
//!
//! The total CPU time comes from the process's CPU clock, which counts nanoseconds and includes threads that have
//! exited, such as a node's snapshot threads. The split into user and system time comes from `stat`, which counts ticks
//! of 10 ms. Context switches are counted for live threads only.

use serde::Serialize;
use std::ops::Sub;

/// A node, or a worker with several nodes, and the process that runs it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeProcess {
    /// The node's name, such as `coordinator.0`, or the worker's address.
    pub name: String,
    /// Its process.
    pub pid: u32,
}

impl NodeProcess {
    /// False once the process has exited, even if it is not yet reaped.
    pub(crate) fn is_alive(&self) -> bool {
        std::fs::read_link(format!("/proc/{}/exe", self.pid)).is_ok()
    }
}

/// A process's resource usage. Subtract two readings to get the usage in between.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize)]
pub struct Usage {
    /// Time on a CPU, in nanoseconds.
    pub cpu_ns: u64,
    /// CPU time in user mode, in clock ticks.
    pub user_ticks: u64,
    /// CPU time in the kernel, in clock ticks.
    pub system_ticks: u64,
    /// Voluntary context switches: the process slept and was woken.
    pub wakeups: u64,
    /// Involuntary context switches: the process was preempted.
    pub preemptions: u64,
    /// Resident memory in KiB: a level, not a difference.
    pub rss_kib: u64,
}

impl Usage {
    /// Reads a process's usage. Returns `None` if it has exited, and on systems other than Linux.
    pub fn of(pid: u32) -> Option<Usage> {
        let mut usage = Usage { cpu_ns: cpu_ns(pid)?, ..Usage::default() };
        for task in std::fs::read_dir(format!("/proc/{pid}/task")).ok()? {
            let dir = task.ok()?.path();
            // A thread may exit between listing and reading.
            let Ok(status) = std::fs::read_to_string(dir.join("status")) else { continue };
            usage.wakeups += field(&status, "voluntary_ctxt_switches:")?;
            usage.preemptions += field(&status, "nonvoluntary_ctxt_switches:")?;
        }
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        usage.rss_kib = field(&status, "VmRSS:").unwrap_or(0);
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The name in parentheses may hold spaces; the state comes first after it, utime and stime are the 12th and 13th.
        let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
        if fields.next()? == "Z" {
            return None; // a zombie: it has exited, but is not yet reaped
        }
        let mut fields = fields.skip(10);
        usage.user_ticks = fields.next()?.parse().ok()?;
        usage.system_ticks = fields.next()?.parse().ok()?;
        Some(usage)
    }

    /// The fraction of the CPU time that was spent in user mode, estimated from the tick counters.
    pub(crate) fn user_share(&self) -> f64 {
        let ticks = self.user_ticks + self.system_ticks;
        if ticks == 0 { 0.5 } else { self.user_ticks as f64 / ticks as f64 }
    }
}

#[cfg(target_os = "linux")]
pub(crate) fn cpu_ns(pid: u32) -> Option<u64> {
    let clock =
        nix::time::ClockId::pid_cpu_clock_id(nix::unistd::Pid::from_raw(pid.try_into().ok()?)).ok()?;
    Some(std::time::Duration::from(clock.now().ok()?).as_nanos() as u64)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn cpu_ns(_pid: u32) -> Option<u64> {
    None
}

fn field(status: &str, name: &str) -> Option<u64> {
    status
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .and_then(|rest| rest.split_ascii_whitespace().next()?.parse().ok())
}

impl Sub for Usage {
    type Output = Usage;
    fn sub(self, before: Usage) -> Usage {
        Usage {
            cpu_ns: self.cpu_ns.saturating_sub(before.cpu_ns),
            user_ticks: self.user_ticks.saturating_sub(before.user_ticks),
            system_ticks: self.system_ticks.saturating_sub(before.system_ticks),
            wakeups: self.wakeups.saturating_sub(before.wakeups),
            preemptions: self.preemptions.saturating_sub(before.preemptions),
            rss_kib: self.rss_kib,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_keeps_what_ended_threads_used_and_an_absent_process_has_none() {
        let before = Usage::of(std::process::id()).unwrap();
        let work = move || {
            let mut x = 1u64;
            while Usage::of(std::process::id()).unwrap().cpu_ns < before.cpu_ns + 5_000_000 {
                for _ in 0..100_000 {
                    x = std::hint::black_box(x.wrapping_mul(3));
                }
            }
        };
        std::thread::spawn(work).join().unwrap();
        let used = Usage::of(std::process::id()).unwrap() - before;
        assert!(used.cpu_ns >= 5_000_000 && used.rss_kib > 0);
        assert_eq!(Usage::of(u32::MAX), None);
    }

    #[test]
    fn fields_are_found_by_their_whole_name() {
        let status = "VmRSS:\t  123 kB\nvoluntary_ctxt_switches:\t7\nnonvoluntary_ctxt_switches:\t9\n";
        assert_eq!(field(status, "voluntary_ctxt_switches:"), Some(7));
        assert_eq!(field(status, "nonvoluntary_ctxt_switches:"), Some(9));
        assert_eq!(field(status, "VmRSS:"), Some(123));
        assert_eq!(field(status, "VmSwap:"), None);
    }
}
