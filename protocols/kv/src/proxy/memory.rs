//! Decides whether a shard is full, so that sessions refuse the commands that add data.
//!
//! The RESP proxy decides before it proposes a command, so replicas with different limits cannot diverge. It compares
//! the store's own estimate of its data, because the resident memory need not shrink when keys are deleted.
//!
//! The estimate counts all keys and values, 150 bytes for each key, field, member and expiry time, and 300 for each
//! hash or set. It is read every 20 ms while clients write, so writes can overshoot the limit. While a shard is full,
//! the proxy sends `TIME` through the log every second, so that keys expire.
//!
//! The default limit is at least an eighth of a replica's memory limit. A local store divides that among its replicas.

use super::Queue;
use crate::commands::Op;
use crate::kv::Unit;
use anabranch::Data;
use anabranch::metrics::size;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, sleep, timeout};

/// The pause between measurements while clients write.
const BUSY_INTERVAL: Duration = Duration::from_millis(20);
/// The pause between measurements of a full shard, in which keys may expire or other proxies may delete.
const FULL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time that a write's reply waits for a measurement.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long the lowest limit applies after a replica reported it. Replicas with higher limits respond in between.
const LOWEST_FOR: Duration = Duration::from_secs(60);
/// What a replica needs besides its data: recent commands, WAL buffers and queues.
const BASE_BYTES: u64 = 200_000_000;

/// The size of a shard's data from which it refuses writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MaxMemory {
    /// Writes are never refused.
    Unlimited,
    /// This many bytes.
    Bytes(u64),
    /// Follows from the replicas' memory limits.
    Detected {
        /// The number of replicas that share a machine or cgroup.
        per_host: u32,
        /// The number of replicas in a process.
        per_process: u32,
    },
}

impl MaxMemory {
    /// The result for a replica with these limits of its host and of its process.
    fn bytes(self, host: u64, process: u64) -> u64 {
        match self {
            MaxMemory::Unlimited => u64::MAX,
            MaxMemory::Bytes(bytes) => bytes,
            MaxMemory::Detected { per_host, per_process } => {
                let share = (host / u64::from(per_host.max(1))).min(process / u64::from(per_process.max(1)));
                // A replica that receives a state holds it beside the old one.
                (share.saturating_sub(BASE_BYTES) / 2).max(share / 8)
            }
        }
    }
}

/// Measures one shard.
pub(super) struct Gauge {
    max: MaxMemory,
    label: String,
    reads: Arc<Queue>,
    is_full: Arc<AtomicBool>,
    written: Notify,
    /// The lowest recent limit, and when it was reported. The lock also keeps measurements in order.
    lowest: Mutex<(u64, Instant)>,
}

impl Gauge {
    /// Starts the task that keeps `is_full` up to date.
    pub fn start(
        max: MaxMemory,
        label: String,
        log: Arc<Queue>,
        reads: Arc<Queue>,
        is_full: Arc<AtomicBool>,
    ) -> Arc<Gauge> {
        let lowest = Mutex::new((u64::MAX, Instant::now()));
        let gauge = Arc::new(Gauge { max, label, reads, is_full, written: Notify::new(), lowest });
        tokio::spawn(gauge.clone().watch(log));
        gauge
    }

    async fn watch(self: Arc<Gauge>, log: Arc<Queue>) {
        loop {
            self.measure().await;
            if self.is_full.load(Relaxed) {
                sleep(FULL_INTERVAL).await;
                // Keys expire only when a command passes through the log. The lane reports a failure.
                let _ = log.submit(unit(Op::Time)).await;
            } else {
                sleep(BUSY_INTERVAL).await;
                self.written.notified().await;
            }
        }
    }

    /// Call this before the reply to a write. In a full shard, the client's next command then sees what it has freed.
    pub async fn after_write(&self) {
        self.written.notify_one();
        if self.is_full.load(Relaxed) {
            let _ = timeout(TIMEOUT, self.measure()).await;
        }
    }

    /// Changes nothing if no replica responds, or if its version lacks the command.
    async fn measure(&self) {
        let mut lowest = self.lowest.lock().await;
        let Ok(reply) = self.reads.submit(unit(Op::Memory)).await else { return };
        let Ok((data, host, process)) = <(u64, u64, u64)>::decode_all(&reply) else { return };
        let max = self.max.bytes(host, process);
        if max <= lowest.0 || lowest.1.elapsed() >= LOWEST_FOR {
            *lowest = (max, Instant::now());
        }
        let (is_full, label) = (data > lowest.0, &self.label);
        match (self.is_full.swap(is_full, Relaxed), is_full) {
            (false, true) => tracing::warn!(
                "writes are refused{label}, because the data takes more than {}: delete keys, give the replicas \
                 more memory, or set `--maxmemory`",
                size(lowest.0)
            ),
            (true, false) => tracing::info!("writes are accepted again{label}"),
            _ => {}
        }
    }
}

fn unit(op: Op) -> Unit {
    let mut unit = Unit::default();
    unit.push(op, &[]);
    unit
}
