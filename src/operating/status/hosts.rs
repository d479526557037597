//! `status` of a deployment with `workers`, which may have thousands of nodes in a few processes.

use super::{LastSeen, POLL_INTERVAL, Row, SILENT, Seen, State};
use crate::table::{self, columns};
use anabranch::client::{ConnectError, LinkError};
use anabranch::control::{Control, QueryError};
use anabranch::core::link::directory::Directory;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::Deployment;
use anabranch::members::ask_all;
use anabranch::metrics::{NodeStats, size};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Instant;

/// Polls all nodes in rounds, instead of with a thread for each.
pub(super) struct Rounds {
    file: PathBuf,
    protocol: &'static dyn Protocol,
    deployment: Deployment,
    controls: BTreeMap<(NodeIndex, SocketAddr), Control>,
    /// Whether the limit of open files allows keeping a connection to each node.
    keeps_controls: bool,
    next: Instant,
}

impl Rounds {
    pub fn new(file: PathBuf, protocol: &'static dyn Protocol, deployment: Deployment) -> Rounds {
        let needed = 2 * deployment.nodes().len() as u64;
        let keeps_controls = anabranch::raise_file_limit().is_none_or(|most| most > needed);
        Rounds { file, protocol, deployment, controls: BTreeMap::new(), keeps_controls, next: Instant::now() }
    }

    /// Waits until the next round is due, and asks each node once. Returns whether `seen` is complete: all rates are
    /// known, and no node turned out to be at another address.
    pub fn poll(&mut self, moved: &Mutex<Directory>, seen: &mut Seen) -> bool {
        std::thread::sleep(self.next.saturating_duration_since(Instant::now()));
        self.next = Instant::now() + POLL_INTERVAL;
        // A restarted supervisor may have chosen other ports.
        if let Ok(loaded) = Deployment::load_running(&self.file, self.protocol)
            && loaded.addresses().is_some()
            && loaded.layout().nodes() == self.deployment.layout().nodes()
        {
            self.deployment = loaded;
        }
        let mut moved = moved.lock().expect("the lock is not poisoned");
        self.deployment.follow(&moved);
        let (protocol, deployment, keeps) = (self.protocol, &self.deployment, self.keeps_controls);
        let located = deployment.located();
        seen.retain(|node, _| located.contains_key(node));
        let key = |node: NodeIndex| (node, located[&node]);
        let kept = Mutex::new(std::mem::take(&mut self.controls));
        let ask = |node: NodeIndex| {
            let control = kept.lock().expect("the lock is not poisoned").remove(&key(node));
            let connect = || Control::connect_within(protocol, deployment, node, SILENT);
            let mut control = control.map_or_else(connect, Ok)?;
            Ok((control.directory()?.changes(), control.stats()?, keeps.then_some(control)))
        };
        let nodes = Vec::from_iter(located.keys().copied());
        let (responses, mut has_moves) = (ask_all(deployment, &nodes, ask), false);
        for (node, response) in responses {
            let new = || LastSeen { name: deployment.node_name(node), ..LastSeen::default() };
            let seen = seen.entry(node).or_insert_with(new);
            match response {
                Ok((changes, stats, control)) => {
                    has_moves |= !moved.merge(&changes).is_empty();
                    self.controls.extend(control.map(|control| (key(node), control)));
                    seen.take(Ok(stats));
                }
                // The last statistics stay, because their age is the length of the silence.
                Err(error) if is_timeout(&error) => {
                    seen.response.take_if(|(_, response)| response.is_err());
                    (seen.rate, seen.cpu) = (None, None);
                }
                Err(error) => seen.take(Err(error.into())),
            }
        }
        for process in deployment.processes(protocol) {
            for node in process.nodes() {
                seen.entry(node).and_modify(|seen| seen.host = Some(process.name.clone()));
            }
        }
        let lacks_rate = |seen: &LastSeen| {
            seen.rate.is_none() && matches!(&seen.response, Some((at, Ok(_))) if at.elapsed() < SILENT)
        };
        !has_moves && !seen.values().any(lacks_rate)
    }
}

fn is_timeout(error: &QueryError) -> bool {
    let kind = match error {
        QueryError::Connect(ConnectError::Io(error)) => error.kind(),
        QueryError::Connect(ConnectError::Unreachable { reason: LinkError::Io(error), .. }) => error.kind(),
        _ => return false,
    };
    matches!(kind, ErrorKind::TimedOut | ErrorKind::WouldBlock)
}

/// The state of a node on `host` that cannot be reached.
pub(super) fn unreachable(host: &str, reason: &LinkError) -> State {
    match reason {
        // The operating system's refusals have a code, and those of a worker have a text.
        LinkError::Io(error)
            if error.kind() == ErrorKind::ConnectionRefused && error.raw_os_error().is_none() =>
        {
            State::Stopped(reason.to_string())
        }
        _ => State::Unreachable(format!("no connection to the host {host}: {reason}")),
    }
}

/// The CPU usage of a node's process and of its worker, in percent of one core.
#[derive(Clone, Copy)]
pub(super) struct Cpu {
    process: u64,
    worker: u64,
}

/// The requests per second and the CPU usage between two responses of one incarnation. The node's own clock gives the
/// interval, because a round records all its responses at its end.
pub(super) fn usage(before: &NodeStats, after: &NodeStats) -> Option<(u64, Cpu)> {
    let is_same = (before.pid, before.incarnation) == (after.pid, after.incarnation);
    let ms = after.uptime_ms.checked_sub(before.uptime_ms).filter(|ms| is_same && *ms > 0)?;
    let per_second = |counter: fn(&NodeStats) -> u64| {
        (counter(after).saturating_sub(counter(before)) as f64 * 1e3 / ms as f64).round() as u64
    };
    let process = per_second(|stats| stats.cpu_user_us + stats.cpu_system_us) / 10_000;
    let worker = per_second(|stats| stats.worker_cpu_us) / 10_000;
    Some((per_second(|stats| stats.counters.requests_in), Cpu { process, worker }))
}

/// The memory of all processes, each counted once.
pub(super) fn memory(rows: &[Row]) -> u64 {
    let processes =
        rows.iter().filter_map(|row| Some((row.host.as_ref().unwrap_or(&row.name), row.stats()?.rss_bytes)));
    BTreeMap::from_iter(processes).into_values().sum()
}

/// A table with a line for each host.
pub(super) fn host_table(rows: &[Row]) -> String {
    let mut hosts = BTreeMap::<_, Vec<&Row>>::new();
    rows.iter().for_each(|row| hosts.entry(row.host.clone().unwrap_or_default()).or_default().push(row));
    let mut lines =
        vec![table::row(["host", "nodes ready", "workers", "requests/s", "CPU", "busiest worker", "memory"])];
    let has_replicas = rows.iter().any(|row| row.group().is_some());
    lines[0].extend(table::row(["primaries", "largest lag"]).into_iter().filter(|_| has_replicas));
    for (host, rows) in hosts {
        let ready = rows.iter().filter(|row| row.ready()).count();
        let mut line = vec![host, format!("{ready} of {}", rows.len())];
        if let Some(stats) = rows.iter().find_map(|row| row.stats()) {
            let workers = BTreeSet::from_iter(rows.iter().filter_map(|row| row.stats()?.worker));
            let measured = rows.iter().filter_map(|row| Some((row.cpu?, row.stats()?.worker?.port())));
            let busiest = measured.max_by_key(|(cpu, _)| cpu.worker);
            line.extend([
                workers.len().to_string(),
                rows.iter().filter_map(|row| row.rate).sum::<u64>().to_string(),
                busiest.map_or("?".into(), |(cpu, _)| format!("{}%", cpu.process)),
                busiest.map_or("?".into(), |(cpu, port)| format!("{}% (port {port})", cpu.worker)),
                size(stats.rss_bytes),
            ]);
            if let Some(lag) = rows.iter().filter_map(|row| row.replica()).map(|status| status.lag).max() {
                let primaries = rows.iter().filter(|row| row.is_primary()).count();
                line.extend([primaries.to_string(), anabranch::core::count(lag as usize, "record")]);
            }
        }
        lines.push(line);
    }
    columns(&lines)
}
