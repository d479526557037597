//! `anabranch status`: shows all nodes of a deployment on one screen, and explains each problem.

pub(super) mod groups;
mod hosts;

use crate::Protocols;
use crate::args::{Format, Status};
use crate::deployment::{file_of, has_program, running};
use crate::exit::{Exit, Result, describe, usage};
use crate::operating::deploy::warnings::without_durability;
use crate::table::{self, columns};
use anabranch::client::ConnectError;
use anabranch::control::{Control, QueryError};
use anabranch::core::link::directory::Directory;
use anabranch::core::node::{NodeIndex, Protocol, shard_of, shards};
use anabranch::deploy::{Deployment, Running, parse_duration};
use anabranch::metrics::{DISK, NodeStats, PeerStats, REQUESTS, ReplicaStatus, size, time};
use groups::Group;
use hosts::{Cpu, Rounds};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The interval for polling nodes and redrawing the screen.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A node that has not responded for this long is reported as silent.
const SILENT: Duration = Duration::from_secs(3);
/// A node's clock is reported if it differs from this machine's by more than this.
const SKEW: Duration = Duration::from_secs(60);
/// With `workers`, the most nodes and the most problems on the screen.
const MAX_LINES: usize = 24;
/// With `workers`, the most nodes that are named for one problem.
const MAX_NAMES: usize = 6;

type Response = Result<NodeStats>;
/// By node or replica.
type Seen = BTreeMap<NodeIndex, LastSeen>;

/// Runs the subcommand.
pub fn run(args: &Status, protocols: &Protocols) -> Result {
    let wait = match &args.wait {
        None => Some(0),
        Some(text) => parse_duration(text),
    };
    let wait = wait
        .map(Duration::from_millis)
        .ok_or_else(|| usage("`--wait` takes a duration\n  help: write it as 30s or 5min"))?;
    let start = Instant::now();
    let (protocol, deployment) = loop {
        let (protocol, deployment) = running(&args.deployment, protocols)?;
        if deployment.addresses().is_some() {
            break (protocol, deployment);
        }
        // Automatically chosen ports are known only once all nodes are listening.
        if start.elapsed() >= wait {
            return Err(ConnectError::NoAddresses.into());
        }
        std::thread::sleep(Duration::from_millis(50));
    };
    let ((sender, receiver), moved) =
        (channel(), Arc::new(Mutex::new(deployment.directory().unwrap_or_default())));
    let mut rounds = deployment
        .workers
        .is_some()
        .then(|| Rounds::new(file_of(&args.deployment), protocol, deployment.clone()));
    // Without workers, use a thread per node and address, so that a node that hangs does not delay the others.
    let directory = || moved.lock().expect("the lock is not poisoned").clone();
    let follow = |seen: &mut Seen| {
        let (directory, mut deployment) = (directory(), deployment.clone());
        deployment.follow(&directory);
        let mut before = std::mem::take(seen);
        for node in deployment.nodes() {
            let at = directory.address(node.0);
            let begin = || {
                let (path, sender, moved) = (file_of(&args.deployment), sender.clone(), moved.clone());
                std::thread::spawn(move || poll(&path, protocol, node, at, &moved, &sender));
                LastSeen { name: deployment.node_name(node), at, ..LastSeen::default() }
            };
            seen.insert(node, before.remove(&node).filter(|old| old.at == at).unwrap_or_else(begin));
        }
    };
    let mut seen = Seen::new();
    if rounds.is_none() {
        follow(&mut seen);
    }
    let began = Instant::now();
    let mut out = std::io::stdout();
    loop {
        let until = Instant::now() + if args.watch { POLL_INTERVAL } else { SILENT };
        if let Some(rounds) = &mut rounds {
            // One round finds the nodes that have moved, and two more give their rates.
            for _ in 0..3 {
                if rounds.poll(&moved, &mut seen) || args.watch {
                    break;
                }
            }
        }
        while rounds.is_none()
            && let Ok((node, at, response)) =
                receiver.recv_timeout(until.saturating_duration_since(Instant::now()))
        {
            // Ignore responses from a node's old address, where a process may still be running.
            if let Some(seen) = seen.get_mut(&node).filter(|seen| seen.at == at) {
                seen.take(response);
            }
            follow(&mut seen);
            // Computing a rate needs two responses.
            if !args.watch && seen.values().all(|seen| seen.rate.is_some() || seen.failed()) {
                break;
            }
        }
        let subsets = seen.values().map(|seen| Running::path_for_subset(&args.deployment, &seen.name));
        let supervisors = subsets.chain([args.deployment.clone()]).filter_map(|file| Running::read(&file));
        let mut down: BTreeMap<_, _> =
            supervisors.filter(Running::is_live).flat_map(|running| running.down).collect();
        let (directory, mut ordered) = (directory(), Vec::from_iter(&seen));
        ordered.sort_by_key(|(node, _)| node.logical());
        let absent = ordered.iter().filter(|(node, _)| directory.is_absent(node.0));
        let absent = BTreeSet::from_iter(absent.map(|(_, seen)| seen.name.clone()));
        let rows = present(ordered.iter().map(|(_, seen)| seen.row(began)).collect(), &absent);
        // A supervisor notices and records a node's exit only after a short delay.
        let supervisor = Running::read(&args.deployment).filter(Running::is_live);
        let how = supervisor.map(|it| {
            format!(
                "its supervisor (process {}) has not reported the cause yet; if the node \
                joined after the supervisor started, start it yourself",
                it.supervisor_pid
            )
        });
        let program = || {
            has_program(&args.deployment).then(|| "see its program's log output for the cause".to_string())
        };
        if let Some(how) = how.or_else(program) {
            let gone = |row: &&Row| matches!(row.state, State::Unreachable(_));
            rows.iter().filter(gone).for_each(|row| _ = down.entry(row.name.clone()).or_insert(how.clone()));
        }
        let problems = problems(&rows, &down);
        let healthy = is_healthy(&rows, &problems);
        if !healthy && start.elapsed() < wait {
            continue;
        }
        let problems = with_nodes_of_instances(problems, protocol, &deployment);
        if let Some(warning) = without_durability(protocol, &deployment).filter(|_| !args.watch) {
            eprintln!("warning: {warning}");
        }
        let groups = groups::of(&rows);
        let text = match args.format {
            Format::Json => rows.iter().map(|row| row.json(&problems, &groups)).collect(),
            Format::Text => screen(protocol.name, &rows, &problems),
        };
        // Draw over the previous screen, because clearing it first would flicker.
        let text = match args.watch && args.format == Format::Text && out.is_terminal() {
            true => format!("\x1b[H{}\x1b[J", text.replace('\n', "\x1b[K\n")),
            false => text,
        };
        let written = out.write_all(text.as_bytes()).and_then(|()| out.flush());
        if !args.watch || written.is_err() {
            return Ok(if healthy { Exit::Ok } else { Exit::Violation });
        }
    }
}

/// Polls a node until the receiver of `sender` is dropped, or the node's address is no longer `at` (`None` means the
/// address in the deployment file). `moved` collects the membership changes that any node has reported.
fn poll(
    path: &Path,
    protocol: &'static dyn Protocol,
    node: NodeIndex,
    at: Option<SocketAddr>,
    moved: &Mutex<Directory>,
    sender: &Sender<(NodeIndex, Option<SocketAddr>, Response)>,
) {
    let moved = || moved.lock().expect("the lock is not poisoned");
    let mut control: Option<Control> = None;
    loop {
        let began = Instant::now();
        let mut query = || -> Response {
            let mut connected = match control.take() {
                Some(control) => control,
                None => {
                    // Reload the addresses, because a restarted supervisor may have chosen other ports.
                    let mut deployment = Deployment::load_running(path, protocol)?;
                    deployment.follow(&moved());
                    Control::connect(protocol, &deployment, node)?
                }
            };
            let reported = connected.directory()?;
            // Merge only changes, not the node's deployment file: a wrong `spare` there would hide running nodes.
            moved().merge(&reported.changes());
            let stats = connected.stats()?;
            control = Some(connected);
            Ok(stats)
        };
        let response = query();
        let pause = if response.is_ok() { POLL_INTERVAL } else { POLL_INTERVAL / 2 };
        if sender.send((node, at, response)).is_err() || moved().address(node.0) != at {
            return;
        }
        std::thread::sleep(pause.saturating_sub(began.elapsed()));
    }
}

/// The latest response of a node.
#[derive(Default)]
struct LastSeen {
    name: String,
    /// The node's host, if the deployment has `workers`.
    host: Option<String>,
    /// The address that is polled, if the node has joined or moved.
    at: Option<SocketAddr>,
    response: Option<(Instant, Response)>,
    /// Requests per second between the last two responses.
    rate: Option<u64>,
    cpu: Option<Cpu>,
}

impl LastSeen {
    fn failed(&self) -> bool {
        matches!(self.response, Some((_, Err(_))))
    }

    fn take(&mut self, response: Response) {
        let now = Instant::now();
        (self.rate, self.cpu) = match (&self.response, &response) {
            (Some((_, Ok(before))), Ok(after)) if self.host.is_some() => hosts::usage(before, after).unzip(),
            (Some((then, Ok(before))), Ok(after)) if before.pid == after.pid => {
                let requests = after.counters.requests_in.saturating_sub(before.counters.requests_in);
                (Some((requests as f64 / (now - *then).as_secs_f64()).round() as u64), None)
            }
            _ => (None, None),
        };
        self.response = Some((now, response));
    }

    fn row(&self, began: Instant) -> Row {
        let state = match &self.response {
            Some((at, Ok(stats))) if at.elapsed() < SILENT => State::Up(Box::new(stats.clone())),
            Some((_, Err(error))) => match error.downcast_ref::<QueryError>() {
                Some(QueryError::Connect(ConnectError::Unreachable { node, reason })) => match &self.host {
                    Some(host) => hosts::unreachable(host, reason),
                    None => State::Unreachable(format!("no connection to {node}: {reason}")),
                },
                _ => State::Down(describe(error)),
            },
            other => State::Silent(other.as_ref().map_or(began, |(at, _)| *at).elapsed()),
        };
        Row { name: self.name.clone(), host: self.host.clone(), state, rate: self.rate, cpu: self.cpu }
    }
}

/// A node's row in the output.
struct Row {
    name: String,
    host: Option<String>,
    state: State,
    rate: Option<u64>,
    cpu: Option<Cpu>,
}

enum State {
    Up(Box<NodeStats>),
    /// The node has not responded for this long.
    Silent(Duration),
    /// There is no connection to the node, which may need a start.
    Unreachable(String),
    /// The node's worker runs, and gives this reason why the node does not.
    Stopped(String),
    /// The node cannot be queried for another reason.
    Down(String),
}

/// Removes the rows of empty member slots, according to the newest membership that any node knows. If all slots of a
/// role are empty, the deployment cannot work, so those rows are kept and shown as down.
fn present(mut rows: Vec<Row>, absent: &BTreeSet<String>) -> Vec<Row> {
    let role = |row: &Row| row.name.split('.').next().unwrap_or_default().to_string();
    let occupied: BTreeSet<String> =
        rows.iter().filter(|row| !absent.contains(&row.name)).map(role).collect();
    for row in rows.iter_mut().filter(|row| !occupied.contains(&role(row))) {
        row.state = State::Down(
            "all member slots of its role are empty: add a node with `anabranch member add`".into(),
        );
    }
    rows.retain(|row| !absent.contains(&row.name) || !occupied.contains(&role(row)));
    rows
}

/// What is wrong at one node.
struct Problem {
    node: String,
    text: String,
    /// Problems with the same key are shown on one line.
    key: String,
}

type Problems = Vec<Problem>;

impl Row {
    fn stats(&self) -> Option<&NodeStats> {
        match &self.state {
            State::Up(stats) => Some(stats),
            _ => None,
        }
    }

    /// The name of the node that this is a replica of. Only the names of replicas end in a letter.
    fn group(&self) -> Option<&str> {
        self.name.strip_suffix(|last: char| last.is_ascii_lowercase())
    }

    fn replica(&self) -> Option<&ReplicaStatus> {
        self.stats()?.replica.as_ref()
    }

    fn is_primary(&self) -> bool {
        self.replica().is_some_and(|status| status.is_primary)
    }

    fn ready(&self) -> bool {
        self.stats().is_some_and(|stats| stats.serves().is_ok())
    }

    fn word(&self) -> &'static str {
        match &self.state {
            State::Up(stats) if !stats.alarms.is_empty() => "ALARM",
            State::Up(_) if self.ready() => "ready",
            State::Up(stats) if stats.hangs() => "HANGS",
            State::Up(_) => "starting",
            State::Silent(_) => "SILENT",
            State::Unreachable(_) | State::Stopped(_) | State::Down(_) => "DOWN",
        }
    }

    fn json(&self, problems: &Problems, groups: &BTreeMap<&str, Group>) -> String {
        let own = problems.iter().filter(|one| one.node == self.name || Some(&*one.node) == self.group());
        let problems = Vec::from_iter(own.map(|one| one.text.as_str()));
        let mut value = json!({
            "node": self.name, "state": self.word().to_lowercase(), "requests_per_s": self.rate,
            "troubles": problems, "stats": self.stats(),
        });
        if let Some(host) = &self.host {
            value["host"] = json!(host);
        }
        if let Some(group) = self.group() {
            value["replica_of"] = json!(group);
            value["primary"] = json!(groups[group].primary);
        }
        format!("{value}\n")
    }
}

/// Lists each problem once: a node that is down is reported for itself, not for every peer that cannot reach it. `down`
/// has the exit cause of each node that a supervisor is restarting.
fn problems(rows: &[Row], down: &BTreeMap<String, String>) -> Problems {
    let groups = groups::of(rows);
    let mut problems = Vec::from_iter(groups.iter().flat_map(|(name, group)| {
        group.problems().map(move |text| Problem {
            node: name.to_string(),
            text: text.into(),
            key: text.into(),
        })
    }));
    let hangs =
        |row: &Row| row.stats().is_some_and(|stats| stats.health_problems().iter().any(|t| t.with == DISK));
    let has_hung_disk = rows.iter().any(hangs);
    let mut absent =
        BTreeSet::from_iter(rows.iter().filter(|row| row.stats().is_none()).map(|row| &*row.name));
    absent.extend(groups.iter().filter(|(_, group)| group.primary.is_none()).map(|(name, _)| *name));
    let mut views = BTreeMap::<&str, Vec<&PeerStats>>::new();
    for peer in rows.iter().filter_map(Row::stats).flat_map(|stats| &stats.peers) {
        views.entry(peer.node.as_str()).or_default().push(peer);
    }
    for row in rows {
        let is_out = row.stats().is_none() || hangs(row);
        let seen = views.get(row.name.as_str()).filter(|_| is_out).into_iter().flatten().copied();
        let awaited = seen
            .max_by_key(|peer| (peer.arbiter, peer.cut_off, peer.awaited))
            .map_or("", PeerStats::outage_consequence);
        let is_spared = row.stats().is_none() && row.group().is_some_and(|group| groups[group].serves);
        let awaited = if is_spared { "; its group still serves" } else { awaited };
        let mut report_as = |text: String, key: String| {
            problems.push(Problem { node: row.name.clone(), text: text + awaited, key: key + awaited });
        };
        let mut report = |text: String| report_as(text.clone(), text);
        match (&row.state, down.get(&row.name)) {
            (State::Stopped(why), _) => {
                report(format!("it is down, and its host's process retries it: {why}"))
            }
            // The node may have restarted since, or another program may have its port.
            (State::Down(error), Some(how)) => {
                report(format!("{error}; it has not been ready since it last exited: {how}"));
            }
            (State::Unreachable(_), Some(how)) => {
                report(format!("it exited, and is being restarted: {how}"));
            }
            (State::Down(error), None) => report(error.clone()),
            (State::Unreachable(error), None) => {
                let what = if row.host.is_some() { "its process" } else { "the node" };
                report(format!("{error}; start {what}, or check its supervisor's log output"));
            }
            // Another program may have the node's port.
            (State::Silent(_), Some(how)) => {
                report(format!(
                    "no response (a disk may hang, or another program may have its port); it has not been ready \
                     since it last exited: {how}"
                ));
            }
            (State::Silent(since), None) => {
                let since = time(since.as_millis() as u64);
                let what = if row.host.is_some() { "its host's process" } else { "it" };
                report(format!(
                    "no response for {since}: its process is suspended or hangs, perhaps on its disk or \
                     `storage`, or it is partitioned from this machine; if other nodes cannot reach it either, \
                     kill {what}"
                ));
            }
            (State::Up(stats), _) => {
                let known = |with: &str| absent.contains(with);
                // A node that waits for a hung disk makes other nodes wait too, so report only the disk.
                let waits = |peer: &&PeerStats| peer.connected && !peer.given_up && has_hung_disk;
                let follows = |with: &str| stats.peers.iter().filter(waits).any(|peer| peer.node == with);
                // Only the node that starts the backpressure knows its cause, so omit the nodes that obey it.
                let asked = |with: &str| with == REQUESTS && !stats.pressed && !stats.full;
                let own = stats.health_problems().into_iter();
                let own = own.filter(|t| !known(&t.with) && !follows(&t.with) && !asked(&t.with));
                own.for_each(|t| report_as(t.text, t.key));
                skewed(stats.clock_ms).into_iter().for_each(|text| report_as(text.clone(), text));
            }
        }
    }
    problems
}

/// Lists the nodes of a scaled instance in the problems that begin with its name, since rules know only instances.
fn with_nodes_of_instances(
    mut problems: Problems,
    protocol: &dyn Protocol,
    deployment: &Deployment,
) -> Problems {
    let instances = crate::operating::platform::instances(protocol, deployment);
    for Problem { node, text, key } in &mut problems {
        let Some((first, rest)) = text.split_once(' ') else { continue };
        let Some(instance) = instances.iter().find(|one| one.name == first && one.nodes.len() > 1) else {
            continue;
        };
        // A replica's warnings begin with the name of its own node, which may equal that of the instance.
        let Some(own) = deployment.find(node) else { continue };
        if own.slot().is_some() && deployment.node_name(own.logical()) == first {
            continue;
        }
        let shards = shards(protocol, &deployment.layout());
        let shard = |node: NodeIndex| shard_of(node.logical(), shards);
        let nodes = instance.nodes.iter().filter(|node| shard(**node) == shard(own));
        let names = Vec::from_iter(nodes.map(|node| deployment.node_name(*node)));
        *text = format!("{first} ({}) {rest}", names.join(", "));
        key.push_str(&names.concat());
    }
    problems
}

/// Whether all nodes are ready and have no problems. Warnings do not count, because they can persist, and a rolling
/// upgrade waits for this condition.
fn is_healthy(rows: &[Row], problems: &Problems) -> bool {
    let warnings = rows.iter().filter_map(Row::stats).flat_map(|stats| &stats.warnings);
    let warns = |text: &String| warnings.clone().any(|raised| raised == text);
    rows.iter().all(Row::ready) && problems.iter().all(|one| warns(&one.text))
}

/// Describes a node's clock skew, if the node reports its clock and the skew exceeds [`SKEW`]. Leases and state
/// machines that keep sessions depend on clocks.
fn skewed(clock_ms: u64) -> Option<String> {
    let (off, how) = match SystemTime::now().duration_since(UNIX_EPOCH + Duration::from_millis(clock_ms)) {
        Ok(off) => (off, "behind"),
        Err(ahead) => (ahead.duration(), "ahead of"),
    };
    let time = time(off.as_millis() as u64);
    (clock_ms > 0 && off > SKEW).then(|| {
        format!(
            "its clock is {time} {how} this machine's: correct the wrong clock and restart the nodes on that \
             machine; if you set a clock back under `durability = \"off\"`, first wait for as long as it was \
             ahead"
        )
    })
}

fn screen(protocol: &str, rows: &[Row], problems: &Problems) -> String {
    let up: Vec<&NodeStats> = rows.iter().filter_map(Row::stats).collect();
    let versions: BTreeSet<&str> = up.iter().map(|stats| &*stats.version).collect();
    let mixed = versions.len() > 1;
    // During an upgrade, each row shows its own version instead.
    let version = versions.first().filter(|_| !mixed).map_or(String::new(), |v| format!(", version {v}"));
    let arbiter = up.iter().find_map(|stats| stats.arbiter.as_ref());
    let arbiter = arbiter.map_or(String::new(), |node| format!(", fencing coordinator {node}"));
    let mut out = format!(
        "{protocol}: {} of {} nodes ready, {} requests/s, {}{version}{arbiter}\n",
        rows.iter().filter(|row| row.ready()).count(),
        rows.len(),
        rows.iter().filter_map(|row| row.rate).sum::<u64>(),
        size(hosts::memory(rows)),
    );
    let groups = groups::of(rows);
    if !groups.is_empty() {
        let serving = groups.values().filter(|group| group.serves).count();
        out += &format!("{serving} of {} groups of replicas serve\n", groups.len());
    }
    out += "\n";
    let has_workers = rows.iter().any(|row| row.host.is_some());
    let [max_lines, max_names] = if has_workers { [MAX_LINES, MAX_NAMES] } else { [usize::MAX; 2] };
    let listed = Vec::from_iter(rows.iter().filter(|row| rows.len() <= max_lines || !row.ready()));
    if has_workers {
        out += &hosts::host_table(rows);
        out += if listed.is_empty() { "" } else { "\n" };
    }
    let mut lines = vec![table::row([
        "node",
        "state",
        "incarnation",
        "uptime",
        "requests/s",
        "backlog",
        "not fsynced",
        if has_workers { "host" } else { "memory" },
    ])];
    lines[0].extend(mixed.then(|| "version".to_string()));
    lines[0].extend((!groups.is_empty()).then(|| "replica".to_string()));
    for row in listed.iter().take(max_lines) {
        let mut line = vec![row.name.clone(), row.word().to_string()];
        if let Some(stats) = row.stats() {
            // The backlog: bytes that peers keep for this node until it acknowledges them.
            let name = row.group().filter(|_| row.is_primary()).unwrap_or(&row.name);
            let kept = up.iter().flat_map(|stats| &stats.peers).filter(|peer| peer.node == name);
            line.extend([
                row.replica().map_or(stats.incarnation, |status| status.epoch).to_string(),
                time(stats.uptime_ms),
                row.rate.map_or("?".into(), |rate| rate.to_string()),
                size(kept.map(|peer| peer.queued_bytes).max().unwrap_or(0)),
                stats.disk.as_ref().map_or("-".into(), |disk| size(disk.waiting_bytes)),
                row.host.clone().unwrap_or_else(|| size(stats.rss_bytes)),
            ]);
            line.extend(mixed.then(|| stats.version.clone()));
            line.extend(row.replica().map(groups::duty));
        }
        lines.push(line);
    }
    if !listed.is_empty() {
        out += &columns(&lines);
    }
    if listed.len() > max_lines {
        out += &format!("  and {} more that are not ready\n", listed.len() - max_lines);
    }
    if !problems.is_empty() {
        out += "\n";
    }
    let mut merged: Vec<(Vec<&str>, &Problem)> = Vec::new();
    for problem in problems {
        match merged.iter_mut().find(|(_, before)| before.key == problem.key) {
            Some((nodes, _)) => nodes.push(&problem.node),
            None => merged.push((vec![problem.node.as_str()], problem)),
        }
    }
    for (nodes, Problem { text, .. }) in merged.iter().take(max_lines) {
        let each = if nodes.len() > 1 && text.starts_with("it") { "each of " } else { "" };
        let (named, rest) = nodes.split_at(nodes.len().min(max_names));
        let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        out += &format!("{each}{}{more}: {text}\n", named.join(", "));
    }
    if merged.len() > max_lines {
        out += &format!("and {} more; `--format json` lists all problems\n", merged.len() - max_lines);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch::metrics::DiskStats;

    fn up(name: &str, peers: &[(&str, bool, u64)]) -> Row {
        let peer = |&(node, connected, queued_bytes): &(&str, bool, u64)| PeerStats {
            node: node.into(),
            connected,
            queued_bytes,
            silent_ms: if connected { 0 } else { 9000 },
            ..PeerStats::default()
        };
        let stats = NodeStats {
            node: name.into(),
            version: "0123456789abcdef".into(),
            incarnation: 2,
            ready: true,
            uptime_ms: 150_000,
            rss_bytes: 5 << 20,
            peers: peers.iter().map(peer).collect(),
            disk: Some(DiskStats::default()),
            ..NodeStats::default()
        };
        Row { name: name.into(), state: State::Up(Box::new(stats)), rate: Some(70), host: None, cpu: None }
    }

    fn down(name: &str, state: State) -> Row {
        Row { state, rate: None, ..up(name, &[]) }
    }

    #[test]
    fn thousands_of_nodes_on_workers_fit_on_a_screen() {
        let row = |n: usize| Row { host: Some(format!("db{}", n % 2)), ..up(&format!("a.{n}"), &[]) };
        let mut rows = Vec::from_iter((0..2048).map(row));
        let text = screen("p", &rows, &problems(&rows, &BTreeMap::new()));
        assert!(text.contains("requests/s, 10 MiB,") && text.lines().count() == 5, "{text}");
        for row in rows.iter_mut().step_by(2) {
            row.state = State::Unreachable("no connection to db0".into());
        }
        let text = screen("p", &rows, &problems(&rows, &BTreeMap::new()));
        assert!(text.contains("a.10 and 1018 more: no connection to db0; start its process"), "{text}");
        assert!(text.contains(" 0 of 1024") && text.lines().count() < 40, "{text}");
    }

    #[test]
    fn a_removed_node_is_not_reported_as_down() {
        let gone = down("b.1", State::Unreachable("no connection to b.1".into()));
        let rows = present(vec![up("a.0", &[]), up("b.0", &[]), gone], &BTreeSet::from(["b.1".into()]));
        assert_eq!(rows.iter().map(|row| &*row.name).collect::<Vec<_>>(), ["a.0", "b.0"]);
        assert!(problems(&rows, &BTreeMap::new()).is_empty());
        // The last node of a role is still reported.
        let rows = present(vec![up("a.0", &[]), up("b.0", &[])], &BTreeSet::from(["b.0".into()]));
        assert!(!is_healthy(&rows, &problems(&rows, &BTreeMap::new())));
    }

    #[test]
    fn clock_skew_and_blocked_responses_are_reported() {
        let mut one = up("a.0", &[("b.0", false, 0)]);
        if let State::Up(stats) = &mut one.state {
            (stats.clock_ms, stats.peers[0].awaited) = (1000, true);
        }
        let silent = down("b.0", State::Silent(SILENT));
        let [Problem { text: clock, .. }, Problem { text: waits, .. }] =
            &problems(&[one, silent], &BTreeMap::new())[..]
        else {
            panic!("two")
        };
        assert!(
            clock.contains("days behind")
                && waits.ends_with("; responses that depend on its last changes wait for it"),
            "{clock}; {waits}"
        );
    }

    #[test]
    fn backpressure_is_reported_by_the_node_that_knows_its_cause() {
        let mut rows =
            [up("a.0", &[("b.0", true, 0)]), up("b.0", &[("a.0", true, 0), ("b.1", true, 9 << 20)])];
        let [State::Up(asked), State::Up(asks)] = rows.each_mut().map(|row| &mut row.state) else {
            panic!("up")
        };
        (asked.peers[0].pressed, asks.pressed) = (true, true);
        let [Problem { node, text, .. }] = &problems(&rows, &BTreeMap::new())[..] else { panic!("one") };
        assert!(node == "b.0" && text.contains("b.1 is slow"), "{node}: {text}");
    }

    #[test]
    fn a_warning_is_shown_and_fails_nothing() {
        for alarms in [vec![], vec!["no leader".to_string()]] {
            let mut rows = [up("a.0", &[])];
            if let State::Up(stats) = &mut rows[0].state {
                (stats.warnings, stats.alarms) = (vec!["it grows".into()], alarms.clone());
            }
            let problems = problems(&rows, &BTreeMap::new());
            assert!(screen("p", &rows, &problems).contains("a.0: it grows"));
            assert_eq!(is_healthy(&rows, &problems), alarms.is_empty());
        }
    }

    #[test]
    fn the_screen_names_each_problem_once() {
        let rows = [
            up("a.0", &[("b.0", true, 3000), ("b.1", false, 0)]),
            up("b.0", &[("a.0", true, 0), ("b.1", false, 0)]),
            down("b.1", State::Unreachable("no connection to b.1".into())),
        ];
        let down = BTreeMap::from([("b.1".to_string(), "no space is left".to_string())]);
        let text = screen("p", &rows, &problems(&rows, &down));
        let expect = "\
p: 2 of 3 nodes ready, 140 requests/s, 10 MiB, version 0123456789abcdef

  node  state  incarnation  uptime  requests/s  backlog  not fsynced  memory
  a.0   ready  2            2 min   70          0 B      0 B          5 MiB
  b.0   ready  2            2 min   70          2 KiB    0 B          5 MiB
  b.1   DOWN

b.1: it exited, and is being restarted: no space is left
";
        assert_eq!(text, expect);

        let cut = [up("a.0", &[("b.0", false, 0)]), up("a.1", &[("b.0", false, 0)]), up("b.0", &[])];
        assert!(
            screen("p", &cut, &problems(&cut, &BTreeMap::new()))
                .contains("\na.0, a.1: b.0 has been out of reach")
        );

        // During an upgrade.
        let mut newer = up("b.0", &[]);
        if let State::Up(stats) = &mut newer.state {
            stats.version = "fedcba9876543210".into();
        }
        let expect = "\
p: 2 of 2 nodes ready, 140 requests/s, 10 MiB

  node  state  incarnation  uptime  requests/s  backlog  not fsynced  memory  version
  a.0   ready  2            2 min   70          0 B      0 B          5 MiB   0123456789abcdef
  b.0   ready  2            2 min   70          0 B      0 B          5 MiB   fedcba9876543210
";
        assert_eq!(screen("p", &[up("a.0", &[]), newer], &Vec::new()), expect);
    }
}
