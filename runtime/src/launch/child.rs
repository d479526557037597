//! The node process, which runs under a supervisor or by itself.

use super::incarnations::{Handle, Incarnations};
use super::spec::Spec;
use crate::deploy::Deployment;
use crate::driver::Exit;
use crate::monitor::Board;
use crate::start::{self, StartError};
use crate::{data_dir, logging, monitor};
use anabranch_core::node::{NodePosition, Protocol};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Runs one node under a supervisor, which controls it over standard input and output. Returns the exit code. `find`
/// looks up this program's protocols by name.
pub fn child(find: impl Fn(&str) -> Option<Arc<dyn Protocol>>) -> i32 {
    let why = match launched(&find) {
        Ok(Exit::Stopped) => return 0,
        Ok(exit) => {
            match &exit {
                Exit::Evicted { .. } => print_line("behind"),
                Exit::Superseded { by } if by == anabranch_core::host::DEPLOYMENT => print_line("left"),
                _ => {}
            }
            exit.to_string()
        }
        Err(error) => error.to_string(),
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
    let position = deployment.find_node(&spec.node_name).ok_or("the supervisor runs a different version")?;
    let address = start::address_of(&deployment, &deployment.layout(), position);
    let timeout = Duration::from_secs(if spec.has_run { 5 } else { 0 });
    logging::name(&spec.node_name);
    // Set the name that `top` shows, where the system allows it.
    let _ = std::fs::write("/proc/self/comm", &spec.node_name);
    let board = monitor::start(spec.monitor)?;
    let listener = bind_with_retries(&deployment, &spec.node_name, address, timeout)
        .map_err(|e| without_name(&e, &spec.node_name))?;
    let at = start::bound(&listener, address)?;
    print_line(&format!("listening {at}"));
    // The supervisor may stop this node while it waits for another node's address.
    let Some(peers) = lines.next() else { return Ok(Exit::Stopped) };
    let peers = peers.strip_prefix("peers ").ok_or("the supervisor runs a different version")?;
    let peers: Result<Vec<SocketAddr>, _> = peers.split(' ').map(str::parse).collect();
    let peers = peers?;
    data_dir::check_present(protocol.as_ref(), &deployment, position, spec.has_run)?;
    let handle = Handle::default();
    let node = Incarnations {
        protocol: &protocol,
        deployment: &deployment,
        position,
        listener,
        addresses: peers,
        board: board.clone(),
        handle: handle.clone(),
        number: spec.incarnation,
    };
    // The supervisor reports why a node is down, so do not wait for long.
    let driver =
        node.start_when_founded(Duration::from_secs(3)).map_err(|e| without_name(&e, &spec.node_name))?;
    print_line("runs");
    // The end of standard input stops the node.
    let stopper = handle.clone();
    std::thread::spawn(move || {
        for factor in lines.filter_map(|line| line.strip_prefix("slow ")?.parse().ok()) {
            crate::slow::set(factor);
            stopper.wake();
        }
        stopper.stop();
    });
    when_ready(handle, board, || print_line("ready"));
    Ok(node.run(driver, || print_line("reset")).map_err(|e| without_name(&e, &spec.node_name))?)
}

/// Calls `notify` once the node has connected to all its peers, or is ready without some of them.
fn when_ready(handle: Handle, board: Arc<Board>, notify: impl FnOnce() + Send + 'static) {
    std::thread::spawn(move || {
        // This is usually quick, but may never happen if most nodes are down.
        let mut pause = Duration::from_millis(1);
        while !handle.is_ready() && !board.is_ready() {
            std::thread::sleep(pause);
            pause = (pause * 5 / 4).min(Duration::from_millis(200));
        }
        notify();
    });
}

/// Runs one node until SIGINT or SIGTERM. The deployment must have all addresses.
///
/// The node binds its address in the deployment, or `listen` if traffic to that address arrives elsewhere. A node
/// without a WAL takes its incarnation from the clock.
pub fn run_node(
    protocol: Arc<dyn Protocol>,
    deployment: &Deployment,
    position: NodePosition,
    listen: Option<SocketAddr>,
) -> Result<Exit, StartError> {
    // As process 1 of a container, the node would ignore signals that have no handler.
    let handle = Handle::default();
    stop_on_signals(handle.clone())?;
    start::check(protocol.as_ref(), deployment)?;
    let name = deployment.node_name(position);
    if let Some(problem) = deployment.lacks_addresses("nodes that are started singly") {
        return Err(StartError::Invalid(vec![problem]));
    }
    let deployment = &Deployment { secret: deployment.create_secret()?, ..deployment.clone() };
    let addresses = deployment.addresses().unwrap_or_default();
    logging::name(&name);
    let board = monitor::start(deployment.monitor_address(deployment.layout().index(position)))?;
    let own = addresses[deployment.layout().index(position).0 as usize];
    let listener =
        listen.map_or_else(|| start::listen(deployment, &name, own), |at| start::bind(&name, at))?;
    let node = Incarnations {
        protocol: &protocol,
        deployment,
        position,
        listener,
        addresses,
        board: board.clone(),
        handle: handle.clone(),
        number: clock_incarnation(),
    };
    let driver = node.start_when_founded(Duration::MAX)?;
    when_ready(handle, board, || tracing::info!("ready"));
    node.run(driver, || {})
}

fn stop_on_signals(handle: Handle) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (interrupt, terminate) = {
        use tokio::signal::unix::{SignalKind, signal};
        let _guard = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    std::thread::spawn(move || {
        runtime.block_on(async move {
            let (mut interrupt, mut terminate) = (interrupt, terminate);
            let mut asked = false;
            loop {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                // Exit on the second signal: a hung disk or a lost log service would block forever. As in a crash, no
                // acknowledged write is lost.
                if asked {
                    std::process::exit(3);
                }
                // Recovery may take long, and may be interrupted at any point.
                if !handle.has_started() {
                    std::process::exit(0);
                }
                asked = true;
                handle.stop();
            }
        });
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

/// Strips the node's name from an error message, since the supervisor adds it.
fn without_name(error: &StartError, name: &str) -> String {
    let text = error.to_string();
    text.strip_prefix(&format!("{name}: ")).map(str::to_string).unwrap_or(text)
}

fn one_line(text: &str) -> String {
    text.lines().map(str::trim).collect::<Vec<_>>().join("; ")
}

fn print_line(line: &str) {
    let mut out = io::stdout().lock();
    // If the supervisor is gone, standard input has closed too, which stops the node.
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}
