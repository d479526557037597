//! Runs the nodes of `benches/peers/hydro`, under the load generator of the hand-written baseline.

use crate::baseline::drive::Clients;
use crate::baseline::{self, Logic, Out};
use anabranch_measure::{NodeProcess, Recorder, Target};
use anyhow::{Result, ensure};
use std::io::{self, BufRead, BufReader};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// How long responses may take after the end of a measurement.
const TIMEOUT: Duration = Duration::from_secs(10);

pub struct Hydro {
    /// The coordinator comes first, so that it stops before it can lose a connection.
    nodes: Vec<Node>,
    /// The coordinator accepts only one client connection, so all measurements share it.
    connection: TcpStream,
}

impl Hydro {
    pub fn start(program: &Path) -> Result<Hydro> {
        let participant = |i: u32| {
            Node::start(
                format!("participant.{i}"),
                Command::new(program).arg("participant").arg(i.to_string()),
            )
        };
        let mut nodes = (0..3).map(participant).collect::<Result<Vec<_>>>()?;
        let addresses = nodes.iter().map(|node| &node.address);
        let coordinator =
            Node::start("coordinator.0".into(), Command::new(program).arg("coordinator").args(addresses))?;
        let connection = TcpStream::connect(&coordinator.address)?;
        nodes.insert(0, coordinator);
        Ok(Hydro { nodes, connection })
    }
}

impl Target for Hydro {
    fn name(&self) -> String {
        "Hydro".into()
    }

    fn nodes(&self) -> Vec<NodeProcess> {
        self.nodes.iter().map(|node| NodeProcess { name: node.name.clone(), pid: node.child.id() }).collect()
    }

    fn drive(&mut self, recorder: &mut Recorder) -> io::Result<()> {
        let deadline = Instant::now() + recorder.warm_up + recorder.duration + TIMEOUT;
        let mut load = WithDeadline { clients: Clients::new(recorder), deadline };
        baseline::run(&mut load, vec![self.connection.try_clone()?], None)?;
        if load.clients.finished() {
            Ok(())
        } else {
            Err(io::Error::other("Hydro's coordinator does not respond"))
        }
    }
}

struct Node {
    name: String,
    address: String,
    child: Child,
}

impl Node {
    fn start(name: String, command: &mut Command) -> Result<Node> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let line = child.stdout.take().and_then(|stdout| BufReader::new(stdout).lines().next()?.ok());
        let node = Node { name, address: line.unwrap_or_default(), child };
        ensure!(!node.address.is_empty(), "Hydro's {} printed no address", node.name);
        Ok(node)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// By themselves, the baseline's clients would wait indefinitely for a node that has failed.
struct WithDeadline<'a> {
    clients: Clients<'a>,
    deadline: Instant,
}

impl Logic for WithDeadline<'_> {
    fn take(&mut self, from: usize, bytes: &[u8], out: &mut Out) -> usize {
        self.clients.take(from, bytes, out)
    }

    fn end_round(&mut self, now: Instant, out: &mut Out) -> Option<Duration> {
        self.clients.end_round(now, out);
        Some(self.deadline.saturating_duration_since(now))
    }

    fn finished(&self) -> bool {
        self.clients.finished() || Instant::now() >= self.deadline
    }
}
