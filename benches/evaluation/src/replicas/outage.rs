//! How long clients wait when the primary fails or stops, or a replica joins. Each replica is a process with its own
//! `data_dir`, as on separate hosts, and without a supervisor, so that SIGTERM stops it gracefully.

use super::stores::in_rules::protocol;
use crate::Context;
use crate::findings::{Status, thousands};
use crate::peers::programs::{are_installed, output};
use crate::peers::server::{Server, free_ports};
use anabranch::client::{LoadClient, LoadOptions};
use anabranch::control::Control;
use anabranch::core::{data::Data, node::NodeIndex, replica::ReplicaStatus};
use anabranch::deploy::{Deployment, NodeProcess};
use anyhow::{Context as _, Result, anyhow, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use serde_json::json;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

const STORE: NodeIndex = NodeIndex(0);
/// The member slot of the replica that joins.
const JOINER: u8 = 3;
/// The load lasts this long before an event, and after it.
const MARGIN: Duration = Duration::from_secs(1);

/// The group id of the first replica while it may be cut off. Packet filters find its sockets by it.
const GROUP: u32 = 4242;

/// What happens to the primary, unless a replica joins.
#[derive(Clone, Copy, PartialEq)]
enum Event {
    Signal(Signal),
    CutOff,
    Join,
}

const FAILOVER: &str = "`replicas = 3`: no response to 32 clients";

pub fn failover(context: &mut Context<'_>) -> Result<()> {
    let (killed, paused) = (Event::Signal(Signal::SIGKILL), Event::Signal(Signal::SIGSTOP));
    run(context, FAILOVER, 32, &[("The primary is killed", killed), ("The primary is paused", paused)])
}

/// Runs on a thread with a network namespace of its own, so that its packet filters affect nothing else.
pub fn cut_off(context: &mut Context<'_>) -> Result<()> {
    let in_namespace = || {
        if let Err(error) = unshare(CloneFlags::CLONE_NEWNET) {
            context.findings.status = Status::Skipped(format!("a network namespace needs root: {error}"));
        } else if are_installed(context, &["nft", "setpriv"]) {
            output(Command::new("ip").args(["link", "set", "lo", "up"]))?;
            run(context, FAILOVER, 32, &[("The primary is cut off", Event::CutOff)])?;
        }
        Ok(())
    };
    std::thread::scope(|scope| scope.spawn(in_namespace).join().expect("it does not panic"))
}

pub fn handover(context: &mut Context<'_>) -> Result<()> {
    let events =
        [("The primary gets SIGTERM", Event::Signal(Signal::SIGTERM)), ("A replica joins", Event::Join)];
    run(context, "`replicas = 3`: no response to 4 clients", 4, &events)
}

/// The filters that drop all packets of the first replica, which listens at `port`.
fn filters(port: u16) -> String {
    format!(
        "table inet cut {{
            set ports {{ type inet_service; flags dynamic; elements = {{ {port} }}; }}
            chain out {{ type filter hook output priority 0; meta skgid {GROUP} add @ports {{ tcp sport }}; }}
            chain in {{ type filter hook input priority 0; tcp sport @ports drop; tcp dport @ports drop; }}
        }}"
    )
}

/// The deployment as the replica in `slot` knows it. In that of the joiner, it has the place of the third founder.
fn deployment(root: &Path, ports: &[u16], slot: u8) -> Deployment {
    let mut deployment = Deployment::local(protocol(), &[1]).with_replicas("store", 3).durable_in(root);
    let located =
        |slot: u8| (STORE.replica(slot), SocketAddr::from(([127, 0, 0, 1], ports[usize::from(slot)])));
    deployment.set_located(&[0, 1, slot.max(2)].map(located).into());
    deployment.data_dir.push(slot.to_string());
    deployment
}

/// Runs a replica as a [`Server`], whose working directory is in the root of the data.
pub fn serve(slot: u8, ports: &[u16]) -> Result<()> {
    let (deployment, replica) = (deployment(&std::fs::canonicalize("..")?, ports, slot), STORE.replica(slot));
    std::fs::create_dir_all(&deployment.data_dir)?;
    if slot != JOINER {
        anabranch::found(protocol(), &deployment, &[replica])?;
    }
    let process = NodeProcess { name: deployment.node_name(replica), workers: vec![vec![replica]] };
    anabranch::launch::run_node(Arc::new(protocol()), &deployment, &process, None)?;
    Ok(())
}

struct Hosts<'a> {
    root: &'a Path,
    ports: [u16; 4],
    servers: [Option<Server>; 4],
    is_filtered: bool,
}

impl Hosts<'_> {
    fn start(&mut self, slot: u8) -> Result<()> {
        let (at, ports) = (usize::from(slot), self.ports.map(|port| port.to_string()).join(" "));
        self.servers[at] = None;
        let (mut program, mut args) = (std::env::current_exe()?, format!("replica-node {slot} {ports}"));
        if self.is_filtered && slot == 0 {
            args = format!("--regid {GROUP} --keep-groups /proc/{}/exe {args}", std::process::id());
            program = "setpriv".into();
        }
        let server = Server::start(self.root, self.ports[at], &program, &args)?;
        self.servers[at].insert(server).wait_until_listening()
    }

    fn control(&self, slot: u8) -> Result<Control> {
        Ok(Control::connect(protocol(), &deployment(self.root, &self.ports, slot), STORE.replica(slot))?)
    }

    fn status(&self, slot: u8) -> Result<ReplicaStatus> {
        self.control(slot)?.stats()?.replica.context("the node is not a replica")
    }

    fn first(&self) -> &Server {
        self.servers[0].as_ref().expect("the first replica has started")
    }

    /// Waits until the founders are the only voting members, all have caught up, and the first is the primary. It is the
    /// preferred member, so the group then makes no handover by itself.
    fn settle(&self) -> Result<()> {
        self.first().wait_until(|| {
            let all = [self.status(0)?, self.status(1)?, self.status(2)?];
            ensure!(all.iter().all(|it| it.is_healthy && it.lag == 0 && it.voting.len() == 3), "{all:?}");
            let primary = all[0].primary.context("there is no primary")?;
            if primary != 0 {
                self.control(primary)?.hand_over(Some(0))?;
            }
            ensure!(all[0].is_primary, "the first replica does not become the primary");
            Ok(())
        })
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(nix::unistd::Pid::from_raw(self.first().pid()?), signal)?)
    }

    /// Returns once another replica is the primary, or the new one votes.
    fn disturb(&mut self, event: Event) -> Result<()> {
        if let Event::Signal(signal) = event {
            self.signal(signal)?;
        } else if event == Event::CutOff {
            output(Command::new("nft").arg(filters(self.ports[0])))?;
        } else {
            self.start(JOINER)?;
            let address = SocketAddr::from(([127, 0, 0, 1], self.ports[usize::from(JOINER)]));
            let directory = self.control(0)?.set_replica(JOINER, Some(address))?;
            let replica = STORE.replica(JOINER);
            self.first().wait_until(|| Ok(self.control(JOINER)?.join(replica, &directory)?))?;
        }
        self.first().wait_until(|| {
            let status = self.status(1)?;
            let has_failed_over = status.primary.is_some_and(|slot| slot != 0);
            ensure!(
                if event == Event::Join { status.voting.contains(JOINER) } else { has_failed_over },
                "{status:?}"
            );
            Ok(())
        })
    }

    fn restore(&mut self, event: Event) -> Result<()> {
        match event {
            Event::Signal(Signal::SIGSTOP) => self.signal(Signal::SIGCONT)?,
            Event::Signal(_) => self.start(0)?,
            Event::CutOff => _ = output(Command::new("nft").arg("delete table inet cut"))?,
            Event::Join => {
                self.control(self.status(0)?.primary.unwrap_or(0))?.set_replica(JOINER, None)?;
                self.settle()?;
                self.servers[usize::from(JOINER)] = None;
                std::fs::remove_dir_all(self.root.join(JOINER.to_string()))?;
            }
        }
        self.settle()
    }
}

/// Writes the keys in turn, from closed-loop clients, until `ends` holds for the number of writes. Returns the longest
/// time without a response. Every write must succeed.
fn write(client: &mut LoadClient, rows: u64, clients: usize, ends: impl Fn(u64) -> bool) -> Result<Duration> {
    let (mut sent, mut last, mut longest, mut done) = (0, Instant::now(), Duration::ZERO, Vec::new());
    while !ends(sent) || client.open() > 0 {
        while !ends(sent) && client.open() < clients && !client.is_backlogged() {
            let (key, mut args) = (format!("{:016}", sent % rows), Vec::new());
            (anabranch::Bytes::from(key), anabranch::Bytes::from(vec![sent as u8; 256])).encode(&mut args);
            // The store has one partition, so any route fits.
            client.submit(protocol().requests[0].tag, &args, Some(0), sent);
            sent += 1;
        }
        client.poll(Duration::from_millis(100), &mut done)?;
        for completion in done.drain(..) {
            completion.outcome.map_err(|error| anyhow!("a write failed: {error:?}"))?;
            longest = longest.max(std::mem::replace(&mut last, Instant::now()).elapsed());
        }
    }
    Ok(longest)
}

fn run(
    context: &mut Context<'_>,
    title: &'static str,
    clients: usize,
    events: &[(&str, Event)],
) -> Result<()> {
    let is_filtered = events.iter().any(|(_, event)| *event == Event::CutOff);
    for rows in [100_000, 1_000_000] {
        context.progress.step(&format!("loading {rows} rows"));
        let data = context.options.data_directory()?;
        let mut hosts =
            Hosts { root: data.path(), ports: free_ports()?, servers: Default::default(), is_filtered };
        (0..JOINER).try_for_each(|slot| hosts.start(slot))?;
        let founders = deployment(hosts.root, &hosts.ports, 0);
        let mut client = LoadClient::connect(protocol(), &founders, LoadOptions::default())?;
        write(&mut client, rows, 1024, |sent| sent >= rows)?;
        hosts.settle()?;
        for &(name, event) in events {
            context.progress.step(name);
            let mut silent_ms = Vec::<u64>::new();
            for _ in 0..context.options.effort().store_rounds {
                let until = Instant::now() + MARGIN;
                write(&mut client, rows, clients, |_| Instant::now() >= until)?;
                let silent = std::thread::scope(|scope| {
                    let disturbance =
                        scope.spawn(|| hosts.disturb(event).inspect(|_| std::thread::sleep(MARGIN)));
                    let silent = write(&mut client, rows, clients, |_| disturbance.is_finished());
                    disturbance.join().expect("it does not panic").and(silent)
                });
                // A paused process must be continued even after an error.
                let restored = hosts.restore(event);
                silent_ms.push(silent?.as_millis() as u64);
                restored?;
            }
            context.findings.measurements.push(json!({ "event": name, "rows": rows, "ms": silent_ms }));
            silent_ms.sort_unstable();
            let ms = |at: usize| format!("{} ms", silent_ms[at]);
            let (median, worst) = (ms(silent_ms.len() / 2), ms(silent_ms.len() - 1));
            let rows = thousands(rows as f64);
            let cells = [("Event", name.into()), ("Rows", rows), ("Median", median), ("Worst", worst)];
            context.findings.row(title, cells);
        }
    }
    Ok(())
}
