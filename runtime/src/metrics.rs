//! A node's statistics, the health problems that they indicate, and their export to Prometheus.
//!
//! Tools also read statistics from nodes of other versions. Fields that such a node lacks keep their defaults.
//!
//! # Prometheus metrics
//! The manual's page on monitoring lists the main gauges. Each number in [`Counters`] is exported as
//! `anabranch_NAME_total`, and resets at each start. There are also:
//! - `process_cpu_seconds_total`, `process_resident_memory_bytes` and `anabranch_uptime_seconds`;
//! - `anabranch_queued_peak`, the largest queue for one peer, in bytes;
//! - `anabranch_peer_pressed` and `anabranch_peer_awaited`, which are 1 if the peer signals backpressure, or if outputs
//!   await its WAL.
//!
//! `anabranch_table_rows` omits views and state machines. With replicas, only the primary reports it.
//!
//! # Responses and latencies
//! The label `outcome` is `reply`, `refusal` or `redirect`. These metrics also reset when a replica becomes the primary
//! or steps down. A latency is the time from taking a request until releasing its response. Nothing is sampled. Buckets
//! range from 100 µs to 10 s. The difference between `anabranch_responses_total` and the histogram's `_count` is the
//! number of unknown latencies.
//! - A response is counted at the node that sends it. If another node took the request, the latency is unknown, unless
//!   the responding node took the client's requests just before and after it.
//! - If several nodes respond, or a retry gets another response, each response counts, from the first attempt at that
//!   node.
//! - If the rules respond after the client has timed out and sent further requests, the latency may be unknown.
//! - A request without a response, or whose response is rolled back, counts only in `requests_in`.
//! - If a client's open requests span over 1,000 rounds of the event loop, similar latencies are merged, and may be
//!   about 20% too high.

mod responses;

pub use anabranch_core::host::{Counters, Responses};
pub use anabranch_core::replica::ReplicaStatus;
pub use responses::ResponseStats;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::time::{Duration, Instant};

/// Delays longer than this are reported.
const SLOW_MS: u64 = 2000;
/// A peer with this many bytes queued is far behind.
const FAR_BEHIND: u64 = 32 << 20;
/// A disk that takes this long for one write counts as hung.
const HANGS_MS: u64 = 5000;

/// The [`HealthProblem::with`] of a slow or hung disk.
pub const DISK: &str = "the disk";
/// The [`HealthProblem::with`] of a node that accepts no requests.
pub const REQUESTS: &str = "requests";

/// A node's state, as reported to tools.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStats {
    /// The node's name, such as `participant.2`.
    pub node: String,
    /// The program's fingerprint, as listed under `compatible` in a deployment file.
    pub version: String,
    /// The current incarnation.
    pub incarnation: u64,
    /// Whether the node has connected to all its peers.
    pub ready: bool,
    /// Whether the node waits for the nodes that share its fate, and has run no tick since it started.
    pub waiting: bool,
    /// How long the node has been running.
    pub uptime_ms: u64,
    /// The clock that its rules see, in milliseconds since the Unix epoch.
    pub clock_ms: u64,
    /// CPU time in user mode: of the whole process, or of the node's thread if it is embedded in another program.
    pub cpu_user_us: u64,
    /// CPU time in the kernel.
    pub cpu_system_us: u64,
    /// If the deployment has `workers`: the address of the node's worker. All nodes of its host report the same process.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worker: Option<std::net::SocketAddr>,
    /// The CPU time of that worker's thread, for all its nodes.
    #[serde(skip_serializing_if = "is_zero")]
    pub worker_cpu_us: u64,
    /// The CPU time of the node's worker while a measurement slowed it.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "is_zero")]
    pub slowed_cpu_ns: u64,
    /// The process's resident memory.
    pub rss_bytes: u64,
    /// The memory limit with the least room left, if the system reports any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemoryStats>,
    /// The process id.
    pub pid: u32,
    /// This node's view of its peers.
    pub peers: Vec<PeerStats>,
    /// The names of the empty member slots.
    pub absent: Vec<String>,
    /// The fencing coordinator, which fences silent nodes, if there is one.
    pub arbiter: Option<String>,
    /// How long the oldest held output has waited for durability: of this node's WAL and, under speculative durability,
    /// of its peers'.
    pub lag_ms: u64,
    /// The disk under its WAL, if it has one.
    pub disk: Option<DiskStats>,
    /// Whether the node applies backpressure, because too much data waits for a peer or the disk. No node accepts
    /// requests then.
    pub pressed: bool,
    /// Whether the node has reached its limit of client connections.
    pub crowded: bool,
    /// Under speculative durability, whether the node's uncommitted data has reached its limit.
    pub full: bool,
    /// Under speculative durability, whether the node is stalled because its program broke its own rules in a state
    /// that may be rolled back.
    pub in_doubt: bool,
    /// External functions whose calls keep failing.
    pub failing: Vec<CallStats>,
    /// Why the node cannot serve: the rows of `alarm`, or the members of its group that it waits for.
    pub alarms: Vec<String>,
    /// Problems that need attention although the node serves: the rows of `warning`.
    pub warnings: Vec<String>,
    /// Present if the node is a replica. The other fields describe the replicated node only at its primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replica: Option<ReplicaStatus>,
    /// The node's counters.
    pub counters: Counters,
    /// The responses to each request that the node's role responds to, by outcome.
    pub responses: Vec<ResponseStats>,
    /// The number of rows of each table.
    pub table_rows: BTreeMap<String, u64>,
}

/// A node's view of one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerStats {
    /// The peer's name.
    pub node: String,
    /// Whether there is a connection to it.
    pub connected: bool,
    /// The time since anything was last received from the peer.
    pub silent_ms: u64,
    /// Bytes that the peer has not acknowledged.
    pub queued_bytes: u64,
    /// Whether the peer applies backpressure, and this node honours it.
    pub pressed: bool,
    /// Whether the peer was evicted: messages to it were dropped, so it must restart.
    pub given_up: bool,
    /// Under speculative durability, whether outputs wait for the peer's WAL.
    pub awaited: bool,
    /// Whether the peer is the fencing coordinator, without which no response is released.
    pub arbiter: bool,
    /// Whether the peer is fenced. Only the fencing coordinator reports this.
    pub cut_off: bool,
    /// Whether the peer has reported to the fencing coordinator that its disk hangs.
    pub stuck: bool,
    /// Why the handshake was rejected, if either side gave a reason.
    pub refusal: Option<String>,
}

/// The state of the disk under a node's WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskStats {
    /// Bytes that are not yet durable. Outputs that depend on them are held.
    pub waiting_bytes: u64,
    /// How long the write in flight has taken so far.
    pub busy_ms: u64,
    /// Whether the WAL is stored in the log service (`storage`).
    pub in_log: bool,
}

/// A limit on the memory of a node's process, cgroup or machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryStats {
    /// The limit.
    pub limit_bytes: u64,
    /// The use by all processes under the limit, without the page cache.
    pub used_bytes: u64,
}

/// Calls of one name that keep failing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CallStats {
    /// The call's name.
    pub call: String,
    /// How long all calls have been failing.
    pub failing_ms: u64,
    /// The last error.
    pub why: String,
}

/// A health problem of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthProblem {
    /// The problem's subject, such as a peer's name. It identifies the problem for as long as that lasts.
    pub with: String,
    /// A description, with advice.
    pub text: String,
    /// Equal for the problems of several nodes that differ at most in how long a peer has been out of reach.
    pub key: String,
}

impl HealthProblem {
    pub(crate) fn new(with: &str, text: String) -> HealthProblem {
        HealthProblem { with: with.to_string(), key: text.clone(), text }
    }
}

impl PeerStats {
    /// The consequence of this peer being unreachable, as a clause to append to a message. May be empty.
    pub fn outage_consequence(&self) -> &'static str {
        match self {
            PeerStats { arbiter: true, connected: true, silent_ms: ..SLOW_MS, .. } => {
                "; it is the fencing coordinator, and fences no node in the meantime; responses that \
                 depend on its last changes wait for it"
            }
            PeerStats { arbiter: true, .. } => {
                "; it is the fencing coordinator, so responses that depend on changes of speculative nodes wait for it"
            }
            PeerStats { cut_off: true, stuck: true, .. } => {
                "; it was fenced because its disk hung, and the other nodes continue without its last \
                 changes: check the device under its data directory, or the log service of its `storage`"
            }
            PeerStats { cut_off: true, .. } => {
                "; it was fenced, and the other nodes continue from the position that it last reported"
            }
            PeerStats { awaited: true, .. } => "; responses that depend on its last changes wait for it",
            _ => "",
        }
    }
}

/// Why a node is not ready to serve.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NotReady(pub(crate) String);

impl NodeStats {
    /// Checks that the node is ready to serve. `/ready`, the metrics and `status` use this.
    pub fn serves(&self) -> Result<(), NotReady> {
        let away = self.peers.iter().filter(|peer| !peer.connected);
        let away: Vec<&str> = away.map(|peer| &*peer.node).collect();
        // One unhealthy node must not keep all nodes that start later from becoming ready.
        let goes_without = self.uptime_ms >= SLOW_MS && 2 * away.len() <= self.peers.len();
        if !self.ready && !goes_without && !self.waiting {
            return Err(NotReady(format!(
                "it has not connected to all other nodes yet: {}",
                away.join(", ")
            )));
        }
        if self.hangs() {
            return Err(NotReady("its disk hangs".into()));
        }
        self.alarms.first().map_or(Ok(()), |why| Err(NotReady(why.clone())))
    }

    /// Whether the node's disk hangs.
    pub fn hangs(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.busy_ms >= HANGS_MS)
    }

    /// The health problems that this node observes.
    pub fn health_problems(&self) -> Vec<HealthProblem> {
        let mut troubles = Vec::new();
        let mut report = |with: &str, text: String| troubles.push(HealthProblem::new(with, text));
        if self.crowded {
            let text = "it refuses new clients, because it has reached its limit of open files: raise the \
                 limit, or find out what holds the connections";
            report("its clients", text.into());
        }
        let disk = self.disk.clone().unwrap_or_default();
        if disk.busy_ms >= SLOW_MS {
            let (bytes, time) = (size(disk.waiting_bytes), time(disk.busy_ms));
            let text = match disk.in_log {
                true => format!(
                    "the log service of its `storage` has not finished a write for {time}, and {bytes} \
                     wait: check the `status` of that deployment, that this machine reaches it at the \
                     same addresses, and that its stores have their latest data directories"
                ),
                false => format!(
                    "its disk has not finished a write for {time}, and {bytes} wait: check the device \
                     under its data directory; if the device hangs, kill the node, and start it on a disk \
                     that works"
                ),
            };
            report(DISK, text);
        }
        for CallStats { call, failing_ms, why } in &self.failing {
            if *failing_ms >= SLOW_MS {
                let time = time(*failing_ms);
                report(
                    &format!("calls of `{call}`"),
                    format!("all calls of `{call}` have failed for {time}: {why}"),
                );
            }
        }
        for why in self.alarms.iter().chain(&self.warnings) {
            report(&format!("cleared \"{why}\""), why.clone());
        }
        if self.in_doubt {
            let text = "its program broke its own rules in a state that may be rolled back: the node stalls \
                 until the nodes that it depends on confirm that state or roll it back";
            report("its program", text.into());
        }
        if let Some(name) = self.arbiter.as_ref().filter(|arbiter| self.absent.contains(arbiter)) {
            let text = "the fencing coordinator, has been removed, and responses that depend on changes of \
                 speculative nodes wait for it: add it again";
            report(name, format!("{name}, {text} (`anabranch replace`, `anabranch member add`)"));
        }
        self.peer_problems(&mut troubles);
        let mut report = |with: &str, text: String| troubles.push(HealthProblem::new(with, text));
        self.backpressure_problem(disk.waiting_bytes, &mut report);
        troubles
    }

    fn peer_problems(&self, problems: &mut Vec<HealthProblem>) {
        // Without the fencing coordinator no WAL commits, so do not blame the peers' disks.
        let away = |peer: &PeerStats| !peer.connected || peer.silent_ms >= SLOW_MS;
        let unvouched = self.peers.iter().any(|peer| peer.arbiter && away(peer));
        for peer in &self.peers {
            let name = &peer.node;
            let mut report = |with: &str, text: String| problems.push(HealthProblem::new(with, text));
            if peer.given_up {
                let text = format!(
                    "{name} fell too far behind, or had been removed, and messages to it are dropped \
                     until it restarts: if it is running, it exits when the two nodes reconnect; if this \
                     applies to most nodes of a role, this node exits instead"
                );
                report(name, text);
            } else if (!peer.connected || peer.awaited) && peer.silent_ms >= SLOW_MS {
                let unknown = "check that it is running, and that the network connects the two nodes";
                let (time, why) = (time(peer.silent_ms), peer.refusal.as_deref().unwrap_or(unknown));
                let cause = format!("{why}{}", peer.outage_consequence());
                problems.push(HealthProblem {
                    with: name.clone(),
                    text: format!("{name} has been out of reach for {time}: {cause}"),
                    key: format!("{name} is out of reach: {cause}"),
                });
            } else if peer.connected && peer.awaited && self.lag_ms >= SLOW_MS && (peer.arbiter || !unvouched)
            {
                let time = time(self.lag_ms);
                report(
                    name,
                    format!(
                        "responses have waited for {time} for {name} to report its WAL durable: check that node"
                    ),
                );
            } else if peer.connected && peer.queued_bytes >= FAR_BEHIND && !self.pressed && !self.full {
                report(
                    name,
                    format!(
                        "{name} is far behind, and its backpressure is ignored: check its link, disk and CPU"
                    ),
                );
            }
        }
    }

    fn backpressure_problem(&self, unsynced: u64, report: &mut impl FnMut(&str, String)) {
        let slowest = self.peers.iter().filter(|peer| peer.connected).max_by_key(|peer| peer.queued_bytes);
        let queued = slowest.map_or(0, |peer| peer.queued_bytes);
        match (self.pressed, slowest, self.peers.iter().find(|peer| peer.pressed)) {
            _ if self.full => {
                let text = "it accepts no requests, because its speculative data has reached `queue_bytes`: \
                     check which node is unreachable or has a slow disk";
                report(REQUESTS, text.into());
            }
            (true, Some(peer), _) if queued > unsynced => {
                let alike = self.peers.iter().filter(|peer| peer.connected && 2 * peer.queued_bytes > queued);
                let alike: Vec<&str> = alike.map(|peer| &*peer.node).collect();
                let (name, bytes) = (&peer.node, size(queued));
                let why = match alike.len() {
                    1 => format!("{name} is slow: {bytes} wait for it"),
                    _ => format!(
                        "up to {bytes} wait for each of {}: its own link may be slow",
                        alike.join(", ")
                    ),
                };
                report(REQUESTS, format!("no requests are accepted (backpressure), since {why}"));
            }
            (true, ..) => {
                let bytes = size(unsynced);
                report(
                    REQUESTS,
                    format!(
                        "no requests are accepted (backpressure), since its disk is slow: {bytes} wait for it"
                    ),
                );
            }
            (false, _, Some(peer)) => {
                let name = &peer.node;
                report(
                    REQUESTS,
                    format!(
                        "no requests are accepted (backpressure), since {name} waits for a slow node or \
                         disk: that node reports the cause if it persists"
                    ),
                );
            }
            (false, _, None) => {}
        }
    }

    /// The statistics in the Prometheus text format.
    pub(crate) fn prometheus(&self) -> String {
        let mut out = String::new();
        let mut put = |name: &str, kind: &str, rows: &[(&str, &dyn Display)]| {
            let _ = writeln!(out, "# TYPE {name} {kind}");
            for (peer, value) in rows {
                // Node names consist of identifiers and numbers, and need no escaping.
                let peer = if peer.is_empty() { String::new() } else { format!(",peer=\"{peer}\"") };
                let _ = writeln!(out, "{name}{{node=\"{}\"{peer}}} {value}", self.node);
            }
        };
        let seconds = |ms: u64| ms as f64 / 1e3;
        put(
            "process_cpu_seconds_total",
            "counter",
            &[("", &seconds((self.cpu_user_us + self.cpu_system_us) / 1000))],
        );
        put("process_resident_memory_bytes", "gauge", &[("", &self.rss_bytes)]);
        put("anabranch_ready", "gauge", &[("", &u8::from(self.serves().is_ok()))]);
        put("anabranch_waiting", "gauge", &[("", &u8::from(self.waiting))]);
        put("anabranch_incarnation", "gauge", &[("", &self.incarnation)]);
        put("anabranch_uptime_seconds", "gauge", &[("", &seconds(self.uptime_ms))]);
        put("anabranch_pressed", "gauge", &[("", &u8::from(self.pressed))]);
        put("anabranch_alarms", "gauge", &[("", &self.alarms.len())]);
        put("anabranch_warnings", "gauge", &[("", &self.warnings.len())]);
        put("anabranch_lag_seconds", "gauge", &[("", &seconds(self.lag_ms))]);
        if let Some(memory) = &self.memory {
            put("anabranch_memory_limit_bytes", "gauge", &[("", &memory.limit_bytes)]);
            put("anabranch_memory_used_bytes", "gauge", &[("", &memory.used_bytes)]);
        }
        if let Some(disk) = &self.disk {
            put("anabranch_disk_waiting_bytes", "gauge", &[("", &disk.waiting_bytes)]);
            put("anabranch_disk_busy_seconds", "gauge", &[("", &seconds(disk.busy_ms))]);
        }
        if let Some(replica) = &self.replica {
            put("anabranch_replica_primary", "gauge", &[("", &u8::from(replica.is_primary))]);
            put("anabranch_replica_epoch", "gauge", &[("", &replica.epoch)]);
            put("anabranch_replica_lag_records", "gauge", &[("", &replica.lag)]);
            put("anabranch_replica_voting_members", "gauge", &[("", &replica.voting.len())]);
            // A replica that joins does not count until it votes, so that the two counts give the tolerance.
            let live = replica.voting.iter().filter(|&slot| replica.live.contains(slot)).count();
            put("anabranch_replica_live_members", "gauge", &[("", &live)]);
        }
        let mut of_peers = |name: &str, value: &dyn Fn(&PeerStats) -> f64| {
            let values: Vec<f64> = self.peers.iter().map(value).collect();
            let rows = self.peers.iter().zip(&values);
            let rows: Vec<(&str, &dyn Display)> =
                rows.map(|(peer, v)| (&*peer.node, v as &dyn Display)).collect();
            put(name, "gauge", &rows);
        };
        of_peers("anabranch_peer_connected", &|peer| f64::from(u8::from(peer.connected)));
        of_peers("anabranch_peer_silent_seconds", &|peer| seconds(peer.silent_ms));
        of_peers("anabranch_peer_queued_bytes", &|peer| peer.queued_bytes as f64);
        of_peers("anabranch_peer_pressed", &|peer| f64::from(u8::from(peer.pressed)));
        of_peers("anabranch_peer_awaited", &|peer| f64::from(u8::from(peer.awaited)));
        // A new counter needs no change here.
        let counters = serde_json::to_value(&self.counters).expect("counters are plain data");
        for (name, value) in counters.as_object().into_iter().flatten() {
            let Some(value) = value.as_u64() else { continue };
            match name.strip_suffix("_peak") {
                Some(_) => put(&format!("anabranch_{name}"), "gauge", &[("", &value)]),
                None => put(&format!("anabranch_{name}_total"), "counter", &[("", &value)]),
            }
        }
        responses::prometheus(&self.node, &self.responses, &mut out);
        out.push_str("# TYPE anabranch_table_rows gauge\n");
        for (table, rows) in &self.table_rows {
            let _ = writeln!(out, "anabranch_table_rows{{node=\"{}\",table=\"{table}\"}} {rows}", self.node);
        }
        out
    }
}

/// Formats a number of bytes, such as `5 MiB`.
pub fn size(bytes: u64) -> String {
    match bytes {
        0..0x400 => format!("{bytes} B"),
        0x400..0x10_0000 => format!("{} KiB", bytes >> 10),
        0x10_0000..0x2_8000_0000 => format!("{} MiB", bytes >> 20),
        _ => format!("{} GiB", bytes >> 30),
    }
}

/// Parses a whole number of `MiB`, `GiB`, `MB` or `GB`.
pub fn parse_size(text: &str) -> Option<u64> {
    let units = [("MiB", 1 << 20), ("GiB", 1 << 30), ("MB", 1_000_000), ("GB", 1_000_000_000)];
    units.into_iter().find_map(|(unit, size): (&str, u64)| {
        text.strip_suffix(unit)?.trim_end().parse::<u32>().ok().map(|count| u64::from(count) * size)
    })
}

/// Formats a duration, such as `3 min`.
pub fn time(ms: u64) -> String {
    match ms / 1000 {
        s @ 0..120 => format!("{s} s"),
        s @ 120..7200 => format!("{} min", s / 60),
        s @ 7200..172_800 => format!("{} h", s / 3600),
        s => format!("{} days", s / 86_400),
    }
}

fn is_zero(n: &u64) -> bool {
    *n == 0
}

/// What a node reports of its process and its thread.
#[derive(Clone, Copy)]
pub(crate) struct Usage {
    pub cpu_us: (u64, u64),
    pub thread_cpu_us: u64,
    pub rss_bytes: u64,
}

impl Usage {
    /// If the node `is_embedded` in another program, only the CPU time of this thread counts.
    pub fn now(is_embedded: bool) -> Usage {
        let (user, system) = cpu_us(true);
        Usage { cpu_us: cpu_us(is_embedded), thread_cpu_us: user + system, rss_bytes: rss_bytes() }
    }

    /// Like [`Usage::now`], but the nodes of a worker share a reading, which costs more than their other statistics.
    pub fn recent(is_embedded: bool) -> Usage {
        thread_local!(static LAST: Cell<Option<(Instant, Usage)>> = Cell::default());
        let last = LAST.get().filter(|(at, _)| at.elapsed() < Duration::from_millis(200));
        let (at, usage) = last.unwrap_or_else(|| (Instant::now(), Usage::now(is_embedded)));
        LAST.set(Some((at, usage)));
        usage
    }
}

/// User and system CPU time in microseconds: of this process, or of this thread alone. Only Linux reports it for
/// a thread; elsewhere it is always that of the process.
pub fn cpu_us(thread: bool) -> (u64, u64) {
    use nix::sys::resource::{UsageWho, getrusage};
    let who = match thread {
        #[cfg(target_os = "linux")]
        true => UsageWho::RUSAGE_THREAD,
        _ => UsageWho::RUSAGE_SELF,
    };
    let Ok(usage) = getrusage(who) else { return (0, 0) };
    let us = |t: nix::sys::time::TimeVal| (t.tv_sec() as u64) * 1_000_000 + t.tv_usec() as u64;
    (us(usage.user_time()), us(usage.system_time()))
}

/// The resident memory of this process in bytes, or 0 if it is unavailable.
pub fn rss_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:")).unwrap_or("");
    line.split_whitespace().next().and_then(|n| n.parse::<u64>().ok()).unwrap_or(0) * 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(node: &str) -> PeerStats {
        PeerStats { node: node.into(), connected: true, ..PeerStats::default() }
    }

    #[test]
    fn troubles_name_their_cause() {
        let well =
            NodeStats { node: "a.0".into(), peers: vec![peer("b.0"), peer("b.1")], ..NodeStats::default() };
        let check = |change: &dyn Fn(&mut NodeStats), expect: &[(&str, &str)]| {
            let mut stats = well.clone();
            change(&mut stats);
            let found = stats.health_problems();
            assert_eq!(found.len(), expect.len(), "{found:?}");
            for (trouble, (with, text)) in found.iter().zip(expect) {
                assert!(trouble.with == *with && trouble.text.contains(text), "{trouble:?}");
            }
        };
        check(&|_| {}, &[]);
        let hung = |stats: &mut NodeStats| {
            stats.disk = Some(DiskStats { waiting_bytes: 5 << 20, busy_ms: 12_345, in_log: false });
            stats.pressed = true;
        };
        let fails = |stats: &mut NodeStats| {
            let failing =
                |call: &str, failing_ms| CallStats { call: call.into(), failing_ms, why: "full".into() };
            stats.failing = vec![failing("read", 100), failing("write", 9000)];
        };
        check(&fails, &[("calls of `write`", "for 9 s: full")]);
        check(&hung, &[("the disk", "for 12 s, and 5 MiB wait"), ("requests", "its disk is slow")]);
        let slow = |stats: &mut NodeStats| {
            stats.peers[1].queued_bytes = 9 << 20;
            stats.pressed = true;
        };
        check(&slow, &[("requests", "since b.1 is slow: 9 MiB")]);
        let all = |stats: &mut NodeStats| {
            slow(stats);
            stats.peers[0].queued_bytes = 8 << 20;
        };
        check(&all, &[("requests", "each of b.0, b.1: its own link")]);
        check(&|stats| stats.peers[1].queued_bytes = 40 << 20, &[("b.1", "far behind")]);
        check(&|stats| stats.peers[0].pressed = true, &[("requests", "since b.0 waits")]);
        let gone = |stats: &mut NodeStats| {
            stats.peers[0] = PeerStats { silent_ms: 3 * 60_000, connected: false, ..peer("b.0") };
            stats.peers[1].given_up = true;
        };
        check(&gone, &[("b.0", "out of reach for 3 min"), ("b.1", "until it restarts")]);
        let waits = |stats: &mut NodeStats| {
            stats.lag_ms = 5000;
            stats.peers[1].awaited = true;
        };
        check(&waits, &[("b.1", "waited for 5 s for b.1")]);
        let unvouched = |stats: &mut NodeStats| {
            waits(stats);
            stats.peers[0] = PeerStats { silent_ms: 5000, connected: false, arbiter: true, ..peer("b.0") };
        };
        check(&unvouched, &[("b.0", "it is the fencing coordinator")]);
        let left =
            |stats: &mut NodeStats| (stats.arbiter, stats.absent) = (Some("c.0".into()), vec!["c.0".into()]);
        check(&left, &[("c.0", "the fencing coordinator, has been removed")]);
        check(&|stats| stats.alarms = vec!["no leader".into()], &[("cleared \"no leader\"", "no leader")]);
    }

    #[test]
    fn a_node_is_ready_without_a_minority() {
        let down = PeerStats { connected: false, silent_ms: 9000, ..peer("b.1") };
        let mut stats = NodeStats { peers: vec![peer("b.0"), down], ..NodeStats::default() };
        assert!(stats.serves().is_err(), "the other one may be starting");
        stats.uptime_ms = 9000;
        stats.counters.refused_reason = "of somebody else".into();
        assert_eq!(stats.serves(), Ok(()));
        assert!(!stats.health_problems()[0].text.contains("somebody else"));
        stats.peers[1].refusal = Some("another version".into());
        assert!(stats.serves().is_ok() && stats.health_problems()[0].text.ends_with("9 s: another version"));
        stats.peers[0].connected = false;
        assert!(stats.serves().is_err(), "it has met nobody");
    }

    #[test]
    fn prometheus_format() {
        let mut responses = Responses { count: 9, sum_us: 20_500_000, ..Responses::default() };
        (responses.buckets[0], responses.buckets[2], responses.buckets[16]) = (1, 2, 1);
        let stats = NodeStats {
            node: "a.0".into(),
            responses: vec![ResponseStats { request: "put".into(), outcome: "reply".into(), responses }],
            memory: Some(MemoryStats { limit_bytes: 8, used_bytes: 6 }),
            table_rows: [("kept".to_string(), 5)].into(),
            peers: vec![PeerStats { queued_bytes: 7, ..peer("b.0") }],
            counters: Counters { requests_in: 3, queued_peak: 9, ..Counters::default() },
            replica: Some(ReplicaStatus { lag: 4, ..ReplicaStatus::default() }),
            ..NodeStats::default()
        };
        let text = stats.prometheus();
        for line in [
            "# TYPE anabranch_requests_in_total counter\nanabranch_requests_in_total{node=\"a.0\"} 3\n",
            "# TYPE anabranch_queued_peak gauge\nanabranch_queued_peak{node=\"a.0\"} 9\n",
            "anabranch_peer_queued_bytes{node=\"a.0\",peer=\"b.0\"} 7\n",
            "anabranch_memory_limit_bytes{node=\"a.0\"} 8\n",
            "anabranch_memory_used_bytes{node=\"a.0\"} 6\n",
            "anabranch_replica_lag_records{node=\"a.0\"} 4\n",
            "anabranch_responses_total{node=\"a.0\",request=\"put\",outcome=\"reply\"} 9\n",
            "seconds_bucket{node=\"a.0\",request=\"put\",outcome=\"reply\",le=\"0.0005\"} 3\n",
            "seconds_bucket{node=\"a.0\",request=\"put\",outcome=\"reply\",le=\"+Inf\"} 4\n",
            "seconds_sum{node=\"a.0\",request=\"put\",outcome=\"reply\"} 20.5\n",
            "seconds_count{node=\"a.0\",request=\"put\",outcome=\"reply\"} 4\n",
            "anabranch_table_rows{node=\"a.0\",table=\"kept\"} 5\n",
        ] {
            assert!(text.contains(line), "{text}");
        }
        let typed =
            text.lines().filter(|line| line.starts_with("# TYPE")).collect::<std::collections::BTreeSet<_>>();
        assert_eq!(typed.len(), text.matches("# TYPE").count(), "each metric has one block");
    }
}
