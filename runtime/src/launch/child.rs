//! The process of a node or of a host, which runs under a supervisor or by itself.

use super::nodes::{Nodes, Notice, Report};
use super::spec::Spec;
use crate::deploy::{Deployment, NodeProcess};
use crate::driver::Exit;
use crate::monitor::Boards;
use crate::start::{self, Site, StartError};
use crate::worker::Worker;
use crate::{logging, monitor};
use anabranch_core::node::{NodeIndex, Protocol};
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

/// Runs a process under a supervisor, which controls it over standard input and output. Returns the exit code. `find`
/// looks up this program's protocols by name.
pub fn child(find: impl Fn(&str) -> Option<Arc<dyn Protocol>>) -> i32 {
    let why = match launched(&find) {
        Ok(Exit::Stopped) => return 0,
        Ok(exit) => {
            match &exit {
                Exit::Evicted { .. } => print_line("behind"),
                _ if exit.has_left() => print_line("left"),
                _ => {}
            }
            exit.to_string()
        }
        // The supervisor adds the name.
        Err(error) => error.downcast_ref().map_or_else(|| error.to_string(), StartError::without_node),
    };
    logging::flush();
    print_line(&format!("failed {}", one_line(&why)));
    1
}

fn launched(find: &dyn Fn(&str) -> Option<Arc<dyn Protocol>>) -> Result<Exit, Box<dyn std::error::Error>> {
    let mut lines = BufReader::new(io::stdin()).lines().map_while(Result::ok);
    let spec = lines.next().ok_or("the supervisor has exited")?;
    let spec: Spec =
        serde_json::from_str(&spec).map_err(|error| format!("not started by a supervisor: {error}"))?;
    let protocol =
        find(&spec.protocol).ok_or_else(|| format!("this program has no protocol `{}`", spec.protocol))?;
    let deployment = spec.deployment(protocol.as_ref()).ok_or("the supervisor runs a different version")?;
    let (process, given) = (
        &spec.process,
        BTreeMap::from_iter(deployment.nodes().into_iter().zip(deployment.given_addresses())),
    );
    let timeout = Duration::from_secs(if spec.has_run { 5 } else { 0 });
    // Set the name that `top` shows, where the system allows it.
    let _ = std::fs::write("/proc/self/comm", &process.name);
    let boards = start_monitor(&deployment, process, spec.monitor)?;
    let (mut listeners, mut bound) = (Vec::new(), BTreeMap::new());
    for nodes in &process.workers {
        let address = given[&nodes[0]];
        let listener = bind_with_retries(&deployment, &process.name, address, timeout)?;
        let at = start::bound(&listener, address)?.to_string();
        bound.extend(nodes.iter().map(|node| (*node, at.clone())));
        listeners.push(listener);
    }
    print_line(&format!("listening {}", Vec::from_iter(bound.into_values()).join(" ")));
    // The supervisor may stop this process while it waits for another node's address.
    let Some(peers) = lines.next() else { return Ok(Exit::Stopped) };
    let peers = peers.strip_prefix("peers ").ok_or("the supervisor runs a different version")?;
    let peers: Vec<SocketAddr> = peers.split(' ').map(str::parse).collect::<Result<_, _>>()?;
    let (site, (notify, notices)) = (Site::new(protocol, deployment, &peers, process, false)?, channel());
    let workers = start_workers(&site, process, listeners)?;
    let mut nodes = Nodes::new(site, workers, boards, notify.clone(), spec.incarnation, spec.has_run);
    // The supervisor reports why a node is down.
    nodes.gives_up = true;
    // The end of standard input stops the nodes.
    std::thread::spawn(move || {
        for factor in lines.filter_map(|line| line.strip_prefix("slow ")?.parse().ok()) {
            crate::slow::set(factor);
            let _ = notify.send(Notice::Slowed);
        }
        let _ = notify.send(Notice::Stop);
    });
    let report = |report: Report<'_>| match report {
        Report::Runs => print_line("runs"),
        Report::Ready(node) => print_line(&format!("ready {}", node.0)),
        Report::Reset => print_line("reset"),
        Report::Down(node, why, after) => {
            print_line(&format!("down {} {} {}", node.0, after.as_secs(), one_line(why)));
        }
    };
    Ok(nodes.run(&notices, &report)?)
}

fn start_monitor(
    deployment: &Deployment,
    process: &NodeProcess,
    address: Option<SocketAddr>,
) -> io::Result<Boards> {
    if deployment.workers.is_none() {
        logging::name(&process.name);
    }
    monitor::start(address, process.nodes().into_iter().map(|node| deployment.node_name(node)))
}

fn start_workers(site: &Site, process: &NodeProcess, listeners: Vec<TcpListener>) -> io::Result<Vec<Worker>> {
    listeners
        .into_iter()
        .zip(&process.workers)
        .map(|(listener, nodes)| site.worker(listener, nodes))
        .collect()
}

/// Runs one process of a deployment until SIGINT or SIGTERM. The deployment must have all addresses. After any other
/// exit than [`Exit::Stopped`], the caller must end the process.
///
/// Each worker binds its address in the deployment, or `listen` if traffic to that address arrives elsewhere. With
/// `workers`, each keeps its port. A node without a WAL takes its incarnation from the clock.
pub fn run_node(
    protocol: Arc<dyn Protocol>,
    deployment: &Deployment,
    process: &NodeProcess,
    listen: Option<SocketAddr>,
) -> Result<Exit, StartError> {
    // As process 1 of a container, the node would ignore signals that have no handler.
    let (notify, notices) = channel();
    stop_on_signals(notify.clone())?;
    start::check(protocol.as_ref(), deployment)?;
    if let Some(problem) = deployment.lacks_addresses("nodes that are started singly") {
        return Err(StartError::Invalid(vec![problem]));
    }
    let deployment = Deployment { secret: deployment.create_secret()?, ..deployment.clone() };
    let (addresses, is_shared) = (deployment.addresses().unwrap_or_default(), deployment.workers.is_some());
    let boards = start_monitor(&deployment, process, deployment.monitor_address(process.workers[0][0]))?;
    let located = deployment.located();
    let bind = |nodes: &Vec<NodeIndex>| match (listen, located[&nodes[0]]) {
        (Some(at), own) if is_shared => start::bind(&process.name, SocketAddr::new(at.ip(), own.port())),
        (Some(at), _) => start::bind(&process.name, at),
        (None, own) => start::listen(&deployment, &process.name, own),
    };
    let listeners = process.workers.iter().map(bind).collect::<Result<_, _>>()?;
    let site = Site::new(protocol, deployment, &addresses, process, false)?;
    let (workers, deployment) = (start_workers(&site, process, listeners)?, site.deployment.clone());
    let name = |node: NodeIndex| is_shared.then(|| tracing::field::display(deployment.node_name(node)));
    let report = |report: Report<'_>| match report {
        Report::Runs | Report::Reset => {}
        Report::Ready(node) => tracing::info!(node = name(node), "ready"),
        Report::Down(node, why, after) => {
            tracing::error!(node = name(node), "is down, and starts again in {} s: {why}", after.as_secs());
        }
    };
    Nodes::new(site, workers, boards, notify, clock_incarnation(), false).run(&notices, &report)
}

fn stop_on_signals(notify: Sender<Notice>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (interrupt, terminate) = {
        use tokio::signal::unix::{SignalKind, signal};
        let _guard = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    std::thread::spawn(move || {
        runtime.block_on(async move {
            let (mut interrupt, mut terminate) = (interrupt, terminate);
            for _ in 0..2 {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                let _ = notify.send(Notice::Stop);
            }
            // Exit on the second signal: a hung disk or a lost log service would block forever. As in a crash, no
            // acknowledged write is lost.
            std::process::exit(3);
        })
    });
    Ok(())
}

/// The incarnation of a node without a WAL: the seconds since the start of 2025. Ids keep only its lowest 24 bits, but
/// peers reject an incarnation that is not higher than the last.
pub(super) fn clock_incarnation() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    now.as_secs().saturating_sub(1_735_689_600).max(1)
}

/// A restarted node may find its port still taken for a moment.
fn bind_with_retries(
    deployment: &Deployment,
    node: &str,
    address: SocketAddr,
    timeout: Duration,
) -> Result<TcpListener, StartError> {
    let until = Instant::now() + timeout;
    loop {
        match start::listen(deployment, node, address) {
            Err(StartError::PortInUse { .. }) if Instant::now() < until => {
                std::thread::sleep(Duration::from_millis(50));
            }
            other => return other,
        }
    }
}

fn one_line(text: &str) -> String {
    text.lines().map(str::trim).collect::<Vec<_>>().join("; ")
}

fn print_line(line: &str) {
    let mut out = io::stdout().lock();
    // If the supervisor is gone, standard input has closed too, which stops the node.
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}
